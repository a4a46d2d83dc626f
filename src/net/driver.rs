//! A connection's *driver*, which reads and writes the byte stream, and the task that runs it.
//!
//! On a client, the thread of a caller may *borrow* the driver to write its request or to read its
//! response, which saves the wake-ups of the task's thread. A borrower never blocks, and leaves
//! everything unusual to the task: a full socket, an error, a timer, or any frame but a response.
//! It polls the stream with the task's waker, so the task hears of whatever remains. The task never
//! waits for a borrower either. It is woken when the driver is returned.
//!
//! A *budgeted* connection is an incoming connection from a non-member. Its buffers count against
//! the memory budget shared by all clients.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite as _};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::base::codec::EnvelopeKind;
use crate::base::{Error, Result, Status, task};

use super::connection::{
    Buffer, Connection, ConnectionCore, ConnectionSide, IncomingRequest, InputTurn, OutstandingCall,
};
use super::frame::{self, Frame, Method};
use super::now;
use super::transport::{Duplex, InputWatch};

/// Minimum and maximum buffer space reserved for one read, in bytes.
const READ_MIN: usize = 16 << 10;
const READ_MAX: usize = 256 << 10;
/// Maximum number of reads per poll, so that a busy connection does not starve the others.
const READS_PER_POLL: usize = 16;
/// An empty buffer releases its memory if its capacity exceeds this many bytes.
const RETAINED_CAPACITY: usize = 1 << 20;
/// Replaces [`RETAINED_CAPACITY`] on client connections. It is smaller because there may be
/// thousands of them.
const RETAINED_CAPACITY_CLIENT: usize = READ_MIN;
/// What TLS buffers for a peer that does not read, in bytes.
const TLS_BUFFER_BYTES: usize = 64 << 10;
/// The memory of a request's task, without the handler's future.
const TASK_BYTES: usize = 1 << 10;
/// Chunk size for responses that do not fit in one frame, in bytes.
const CHUNK_BYTES: usize = 128 << 10;

pub(super) struct ConnectionDriver {
    core: Arc<ConnectionCore>,
    stream: Box<dyn Duplex>,
    input: BytesMut,
    /// A frame that a borrower has left to the task. It precedes `input`.
    left_frame: Option<Frame>,
    /// The greatest length of `input` since it was allocated.
    input_peak: usize,
    /// Set while the handler makes the input wait.
    input_turn: Option<InputTurn>,
    writing: Vec<u8>,
    /// Maximum capacity that an empty buffer retains, in bytes.
    retained_capacity: usize,
    written: usize,
    flushed: bool,
    last_received: Instant,
    timer: Pin<Box<Sleep>>,
}

/// Who runs the driver.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    Task,
    Borrower,
}

/// The task of a connection. The connection ends when it is dropped.
pub(super) struct ConnectionTask(Arc<ConnectionCore>);

impl ConnectionTask {
    pub fn new(
        core: Arc<ConnectionCore>,
        stream: Box<dyn Duplex>,
        input_watch: Option<Weak<dyn InputWatch>>,
    ) -> ConnectionTask {
        let driver = Box::new(ConnectionDriver::new(core.clone(), stream));
        let mut state = core.state();
        (state.idle_driver, state.input_watch) = (Some(driver), input_watch);
        drop(state);
        ConnectionTask(core)
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.0.state();
        let Some(mut driver) = state.idle_driver.take() else {
            (state.is_poll_due, state.driver) = (true, Some(cx.waker().clone()));
            return state
                .close_reason
                .clone()
                .map_or(Poll::Pending, |error| Poll::Ready(Err(error)));
        };
        // Frames queued during this poll are written in it, so queuing them need not wake the task.
        state.driver = None;
        drop(state);
        let polled = driver.poll_io(cx);
        self.0.state().idle_driver = Some(driver);
        self.0.handler.input_received();
        polled
    }

    /// Runs until the connection closes.
    pub async fn run(self) {
        if let Err(error) = std::future::poll_fn(|cx| self.poll(cx)).await {
            self.0.state().close_reason.get_or_insert(error);
        }
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.finish();
        self.0.update_charge(&self.0.state(), 0);
    }
}

impl Connection {
    /// Returns the means to wait for input, if this connection's driver can be borrowed.
    pub fn input_watch(&self) -> Option<Arc<dyn InputWatch>> {
        self.0.state().input_watch.as_ref()?.upgrade()
    }

    /// Writes the queued frames on this thread if possible, and otherwise has the task write them.
    pub fn flush(&self) {
        self.borrow_driver(|_, _| Ok(()));
    }

    /// Receives the responses that have arrived, on this thread if possible. Calls no handler but
    /// [`super::ConnectionHandler::cap`] and those that measure the input.
    pub fn receive_responses(&self) {
        self.borrow_driver(|driver, cx| driver.read(cx, Runner::Borrower));
    }

    fn borrow_driver(
        &self,
        work: impl FnOnce(&mut ConnectionDriver, &mut Context<'_>) -> Result<()>,
    ) {
        let mut state = self.0.state();
        let waker = state.driver.clone().filter(|_| state.input_watch.is_some());
        let Some((waker, mut driver)) =
            waker.and_then(|waker| Some((waker, state.idle_driver.take()?)))
        else {
            return state.wake_driver();
        };
        drop(state);
        let cx = &mut Context::from_waker(&waker);
        let run = AssertUnwindSafe(|| {
            work(&mut driver, cx)?;
            match driver.poll_write(cx) {
                Poll::Ready(result) => result,
                Poll::Pending => Ok(()),
            }
        });
        let result = catch_unwind(run).unwrap_or_else(|_| Err(Status::Panic.into()));
        let mut state = self.0.state();
        if let Err(error) = result {
            state.close_reason.get_or_insert(error);
        }
        let is_closed = state.close_reason.is_some();
        if std::mem::take(&mut state.is_poll_due) || is_closed || driver.left_frame.is_some() {
            waker.wake();
        }
        // The task may have ended already, and then nobody would drop the driver.
        if !is_closed {
            state.idle_driver = Some(driver);
        }
    }
}

impl ConnectionDriver {
    fn new(core: Arc<ConnectionCore>, stream: Box<dyn Duplex>) -> ConnectionDriver {
        let last_received = now();
        let timer = Box::pin(sleep_until(last_received + core.limits.ping_after));
        let retained_capacity =
            if core.is_budgeted() { RETAINED_CAPACITY_CLIENT } else { RETAINED_CAPACITY };
        ConnectionDriver {
            core,
            stream,
            input: BytesMut::new(),
            left_frame: None,
            input_peak: 0,
            input_turn: None,
            writing: Vec::new(),
            retained_capacity,
            written: 0,
            flushed: true,
            last_received,
            timer,
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let failed = |core: &ConnectionCore, e: &std::io::Error| {
            Error::new(
                Status::Unavailable,
                format!("cannot send to {}: {e}", core.remote.hello.party),
            )
        };
        loop {
            if self.written == self.writing.len() {
                self.writing.clear();
                self.writing.shrink_to(self.retained_capacity);
                self.written = 0;
                let mut state = self.core.state();
                std::mem::swap(&mut self.writing, &mut state.out);
                if self.writing.is_empty() {
                    drop(state);
                    if self.flushed {
                        return Poll::Ready(Ok(()));
                    }
                    std::task::ready!(Pin::new(&mut self.stream).poll_flush(cx))
                        .map_err(|e| failed(&self.core, &e))?;
                    self.flushed = true;
                    continue;
                }
                self.core.announce_space(state);
                self.flushed = false;
            }
            let chunk = &self.writing[self.written..];
            match std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, chunk)) {
                Ok(0) => {
                    return Poll::Ready(Err(failed(
                        &self.core,
                        &std::io::ErrorKind::WriteZero.into(),
                    )));
                }
                Ok(n) => self.written += n,
                Err(e) => return Poll::Ready(Err(failed(&self.core, &e))),
            }
        }
    }

    fn poll_input_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.input_turn.is_none() {
            self.input_turn = self.core.handler.input_turn(&Connection(self.core.clone()));
        }
        if let Some(turn) = &mut self.input_turn {
            std::task::ready!(turn.as_mut().poll(cx));
            self.input_turn = None;
        }
        Poll::Ready(())
    }

    fn record_input(&self, start: Instant) {
        self.core.handler.input_processed(&Connection(self.core.clone()), start.elapsed());
    }

    fn next_frame(&mut self) -> Result<Option<Frame>> {
        if let Some(frame) = self.left_frame.take() {
            return Ok(Some(frame));
        }
        let core = &self.core;
        frame::decode(&mut self.input, |kind, id, method| cap(core, kind, id, method)).map_err(
            |e| {
                let party = &core.remote.hello.party;
                Error::new(e.status(), format!("invalid frame from {party}: {}", e.message()))
            },
        )
    }

    /// Dispatches the complete frames in the buffer. Is pending while the handler makes them wait,
    /// while the unanswered requests are too large, or if a borrower must leave a frame to the
    /// task.
    fn poll_dispatch(&mut self, cx: &mut Context<'_>, runner: Runner) -> Poll<Result<()>> {
        loop {
            std::task::ready!(self.poll_input_turn(cx));
            if self.core.pause_if_full() {
                return Poll::Pending;
            }
            let start = now();
            let Some(frame) = self.next_frame()? else { return Poll::Ready(Ok(())) };
            if runner == Runner::Borrower && frame.kind != EnvelopeKind::NetResponse {
                self.left_frame = Some(frame);
                return Poll::Pending;
            }
            dispatch_frame(&self.core, frame)?;
            self.record_input(start);
        }
    }

    /// Reads and dispatches frames until no input is available or [`READS_PER_POLL`] is reached.
    fn read(&mut self, cx: &mut Context<'_>, runner: Runner) -> Result<()> {
        if self.poll_dispatch(cx, runner)?.is_pending() {
            return Ok(());
        }
        // Clients get fewer reads per poll, so that they cannot delay traffic between members.
        for _ in 0..if self.core.is_budgeted() { 2 } else { READS_PER_POLL } {
            // Grow the buffer with the data actually received, not with a frame's declared length.
            self.input.reserve(self.input.len().clamp(READ_MIN, READ_MAX));
            let start = now();
            let Poll::Ready(read) = pin!(self.stream.read_buf(&mut self.input)).poll(cx) else {
                return Ok(());
            };
            let party = &self.core.remote.hello.party;
            match read {
                Ok(0) => {
                    return Err(Error::new(
                        Status::Unavailable,
                        format!("{party} closed the connection"),
                    ));
                }
                Ok(_) => {
                    self.input_peak = self.input_peak.max(self.input.len());
                    self.last_received = now();
                    self.core
                        .breaker
                        .iter()
                        .for_each(|breaker| breaker.record_received(self.last_received));
                    self.record_input(start);
                    if self.poll_dispatch(cx, runner)?.is_pending() {
                        return Ok(());
                    }
                }
                Err(e) => {
                    return Err(Error::new(
                        Status::Unavailable,
                        format!("cannot receive from {party}: {e}"),
                    ));
                }
            }
        }
        // More input may be available. Yield to other tasks, but schedule another poll.
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Result<()> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let idle = self.last_received.elapsed();
            let limits = &self.core.limits;
            if self.core.state().is_read_paused || self.input_turn.is_some() {
                // This side has paused reading, so the lack of input is not the peer's fault.
                self.last_received = now();
            } else if idle >= limits.dead_after {
                return Err(Error::new(
                    Status::Unavailable,
                    format!("no data from {} for {idle:?}", self.core.remote.hello.party),
                ));
            } else if idle >= limits.ping_after && self.core.side == ConnectionSide::Dialler {
                self.core.send_control(&mut self.core.state(), EnvelopeKind::NetPing, 0, &[]);
            }
            let next = limits
                .ping_after
                .min(limits.dead_after.saturating_sub(idle))
                .max(Duration::from_millis(1));
            self.timer.as_mut().reset(now() + next);
        }
        Ok(())
    }

    /// Frees the memory of frames that have been dispatched. The buffer's capacity does not show
    /// that memory, and one byte of the next frame would keep all of it.
    fn trim_input(&mut self) {
        if self.input_peak > self.retained_capacity && self.input.len() <= self.input_peak / 2 {
            self.input = BytesMut::from(&self.input[..]);
            self.input_peak = self.input.len();
        }
    }

    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        loop {
            self.poll_timer(cx)?;
            self.read(cx, Runner::Task)?;
            // Write after reading, because reading often queues an immediate reply.
            let blocked = self.poll_write(cx)?.is_pending();
            self.trim_input();
            let unsent = self.writing.len() + if blocked { TLS_BUFFER_BYTES } else { 0 };
            let mut state = self.core.state();
            self.core.update_charge(&state, self.input.len() + unsent);
            if let Some(error) = &state.close_reason {
                return Poll::Ready(Err(error.clone()));
            }
            if blocked || state.out.is_empty() {
                state.driver = Some(cx.waker().clone());
                let was_paused = state.is_read_paused;
                drop(state);
                // A request that ended during this poll had no waker to resume the input with.
                if was_paused && !self.core.pause_if_full() {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        }
    }
}

/// Returns the maximum payload size accepted for a frame, in bytes.
fn cap(core: &ConnectionCore, kind: EnvelopeKind, id: u64, method: Method) -> usize {
    match kind {
        EnvelopeKind::NetResponse | EnvelopeKind::NetResponsePart => {
            core.state().outstanding.get(&id).map_or(core.class.payload_cap(), |call| call.cap)
        }
        _ => core.handler.cap(core.class, method).min(core.class.payload_cap()),
    }
}

fn dispatch_frame(core: &Arc<ConnectionCore>, frame: Frame) -> Result<()> {
    let Frame { kind, id, method, payload } = frame;
    match (kind, core.side) {
        (EnvelopeKind::NetRequest, ConnectionSide::Acceptor) => {
            let mut state = core.state();
            if id <= state.last_id {
                return Err(Error::new(
                    Status::DataCorrupt,
                    format!(
                        "request ID {id} is out of order: the previous ID was {}",
                        state.last_id
                    ),
                ));
            }
            state.last_id = id;
            if state.serving.len() >= core.limits.in_flight {
                let error = Error::new(
                    Status::Unavailable,
                    format!(
                        "the limit of {} requests in flight has been reached",
                        core.limits.in_flight
                    ),
                );
                core.send_control(
                    &mut state,
                    EnvelopeKind::NetFailure,
                    id,
                    &frame::encode_error(&error),
                );
                return Ok(());
            }
            drop(state);
            serve(core, id, IncomingRequest { method, body: payload });
        }
        (EnvelopeKind::NetResponsePart, ConnectionSide::Dialler) => {
            if let Some(call) = core.state().outstanding.get_mut(&id) {
                // Cannot underflow: `frame::decode` has checked the payload size against this cap.
                call.cap -= payload.len();
                call.chunks.extend_from_slice(&payload);
            }
        }
        (EnvelopeKind::NetResponse, ConnectionSide::Dialler) => {
            let call = core.state().outstanding.remove(&id);
            if let Some(OutstandingCall { mut chunks, response, .. }) = call {
                let body = if chunks.is_empty() {
                    payload
                } else {
                    chunks.extend_from_slice(&payload);
                    chunks.freeze()
                };
                drop(response.send(Ok(body)));
            }
        }
        (EnvelopeKind::NetFailure, ConnectionSide::Dialler) => {
            let error = frame::decode_error(&payload);
            let call = core.state().outstanding.remove(&id);
            if let Some(call) = call {
                drop(call.response.send(Err(error)));
            }
        }
        (EnvelopeKind::NetCancel, _) => {
            let task = core.state().serving.remove(&id);
            if let Some(task) = task {
                task.abort();
            }
        }
        (EnvelopeKind::NetEvent, _) => {
            core.handler.event(&Connection(core.clone()), method, payload)
        }
        (EnvelopeKind::NetPing, _) => {
            core.send_control(&mut core.state(), EnvelopeKind::NetPong, 0, &[])
        }
        (EnvelopeKind::NetPong, _) => {}
        (kind, side) => {
            return Err(Error::new(
                Status::DataCorrupt,
                format!("unexpected {kind:?} frame on the {side:?} side"),
            ));
        }
    }
    Ok(())
}

/// Removes a request from the in-flight set when its task exits, for any reason. Sends an error
/// response if the task panicked.
struct RequestGuard {
    core: Arc<ConnectionCore>,
    id: u64,
    responded: bool,
}

impl RequestGuard {
    fn done(mut self) {
        self.responded = true;
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.core.state();
        // A cancelled request has already been removed.
        if state.serving.remove(&self.id).is_some() && !self.responded {
            let error = Error::new(Status::Internal, "the request handler panicked");
            self.core.send_control(
                &mut state,
                EnvelopeKind::NetFailure,
                self.id,
                &frame::encode_error(&error),
            );
        }
    }
}

/// Sends all but the last chunk of a response that does not fit in one frame. Each chunk waits
/// until the send buffer is nearly empty, so that small responses can interleave with the chunks.
///
/// # Errors
/// The close reason, if the connection is closed.
async fn send_chunks(core: &ConnectionCore, id: u64, body: &mut Bytes) -> Result<()> {
    if body.len() <= core.class.payload_cap() {
        return Ok(());
    }
    while body.len() > CHUNK_BYTES {
        core.wait_for_space(core.limits.out_bytes.saturating_sub(CHUNK_BYTES)).await?;
        let (chunk, mut state) = (body.split_to(CHUNK_BYTES), core.state());
        let (kind, method) = (EnvelopeKind::NetResponsePart, Method(0));
        frame::encode_into(kind, id, method, &chunk, &mut state.out)?;
        state.wake_driver();
    }
    Ok(())
}

fn serve(core: &Arc<ConnectionCore>, id: u64, request: IncomingRequest) {
    let (from, length) = (Connection(core.clone()), request.body.len());
    let reply = core.handler.handle(from, request);
    // The handler keeps the request in some form until it responds.
    let charge = core.charge(Buffer::Request, length + size_of_val(&*reply) + TASK_BYTES);
    let guard = RequestGuard { core: core.clone(), id, responded: false };
    // Hold the lock until the task is registered in `state.serving`. Otherwise the task could
    // finish first, and its entry would never be removed.
    let mut state = core.state();
    let task = task::spawn(async move {
        let _charge = charge;
        let mut response = reply.await;
        let core = guard.core.clone();
        if let Ok(body) = &mut response {
            let _charge = core.charge(Buffer::Response, body.len());
            if send_chunks(&core, id, body).await.is_err()
                || core.wait_for_space(body.len()).await.is_err()
            {
                return;
            }
        }
        let mut state = core.state();
        match response {
            Ok(body) => {
                if let Err(error) = frame::encode_into(
                    EnvelopeKind::NetResponse,
                    id,
                    Method(0),
                    &body,
                    &mut state.out,
                ) {
                    core.send_control(
                        &mut state,
                        EnvelopeKind::NetFailure,
                        id,
                        &frame::encode_error(&error),
                    );
                } else {
                    state.wake_driver();
                }
            }
            Err(error) => core.send_control(
                &mut state,
                EnvelopeKind::NetFailure,
                id,
                &frame::encode_error(&error),
            ),
        }
        drop(state);
        guard.done();
    });
    state.serving.insert(id, task.abort_handle());
}
