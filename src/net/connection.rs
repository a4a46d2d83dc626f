//! An established connection, which carries many requests at a time and events. Its task is in
//! [`super::driver`].
//!
//! The dialler sends requests and the acceptor answers them; both send events. Everything that
//! a peer can make this side hold is bounded: requests in progress, unread bytes, and bytes
//! that wait to be sent.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::base::codec::EnvelopeKind;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};

use super::breaker::CircuitBreaker;
use super::budget::MemoryBudget;
use super::frame::{self, Method};
use super::hello::{ConnectionClass, ConnectionRefusal, Hello};
use super::now;
use super::tls::Certificate;

/// Unsent bytes up to which [`Connection::responses_sent`] does not wait.
const BACKLOG: usize = 64 << 10;

/// Limits of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of bytes that wait to be sent. Above it, new calls and events fail and
    /// answers wait.
    pub out_bytes: usize,
    /// Maximum number of bytes in received requests that handlers still hold. Above it, nothing
    /// more is read.
    pub in_bytes: usize,
    /// Maximum number of requests in progress.
    pub in_flight: usize,
    /// Time without any received data after which the dialler sends a ping.
    pub ping_after: Duration,
    /// Time without any received data after which the connection is closed.
    pub dead_after: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            out_bytes: 16 << 20,
            in_bytes: 16 << 20,
            in_flight: 4096,
            ping_after: Duration::from_secs(2),
            dead_after: Duration::from_secs(6),
        }
    }
}

/// The future of an answer. One that is longer than the payload cap of the connection's class is
/// sent in parts. Only a caller that has raised [`CallOptions::answer_cap`] takes it.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes>> + Send>>;

/// Handler of incoming requests and events. Its methods are called on the connection's task and
/// must not block.
pub trait ConnectionHandler: Send + Sync + 'static {
    /// The largest payload, in bytes, of a request or event of `method`; 0 refuses the method.
    fn cap(&self, class: ConnectionClass, method: Method) -> usize {
        let _ = method;
        class.payload_cap()
    }

    /// Answers a request. The future is dropped when the caller gives up or the connection
    /// ends. Work that must not stop half way needs a task of its own.
    fn handle(&self, from: Connection, request: IncomingRequest) -> ResponseFuture;

    /// Handles an event. The events of one connection come in order.
    fn event(&self, from: &Connection, method: Method, body: Bytes) {
        let _ = (from, method, body);
    }

    /// Checks that a client with a certificate may have one more connection. Called in the
    /// handshake.
    ///
    /// # Errors
    /// The refusal.
    fn admit_client(&self, client: &str) -> std::result::Result<(), ConnectionRefusal> {
        let _ = client;
        Ok(())
    }

    /// Called when a connection has passed the handshake.
    fn opened(&self, connection: &Connection) {
        let _ = connection;
    }

    /// Called when a connection has ended; `why` is the reason.
    fn closed(&self, connection: &Connection, why: &Error) {
        let _ = (connection, why);
    }
}

/// A received request.
#[derive(Debug)]
pub struct IncomingRequest {
    /// Method that is called.
    pub method: Method,
    /// Payload of the request. It counts against the connection's unread bytes until the
    /// request is dropped.
    pub body: Bytes,
    _charge: UnreadBytesGuard,
}

impl IncomingRequest {
    pub(super) fn new(core: &Arc<ConnectionCore>, method: Method, body: Bytes) -> IncomingRequest {
        let bytes = body.len();
        core.state().unread += bytes;
        IncomingRequest { method, body, _charge: UnreadBytesGuard { core: core.clone(), bytes } }
    }
}

#[derive(Debug)]
struct UnreadBytesGuard {
    core: Arc<ConnectionCore>,
    bytes: usize,
}

impl Drop for UnreadBytesGuard {
    fn drop(&mut self) {
        self.core.taken(self.bytes);
    }
}

/// Identity of the other end of a connection.
#[derive(Clone, Debug)]
pub struct RemoteIdentity {
    /// Hello of the other end, checked in the handshake.
    pub hello: Hello,
    /// Address of the other end, as the transport shows it.
    pub address: String,
    /// Certificate of the other end; `None` without TLS.
    pub certificate: Option<Certificate>,
}

/// End of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionSide {
    /// The end that connected. It sends requests.
    Dialler,
    /// The end that accepted. It answers requests.
    Acceptor,
}

pub(super) struct OutstandingCall {
    /// Most bytes of the answer that may still come.
    pub cap: usize,
    /// Parts of the answer that have arrived.
    pub parts: BytesMut,
    pub answer: oneshot::Sender<Result<Bytes>>,
}

#[derive(Default)]
pub(super) struct ConnectionState {
    pub out: Vec<u8>,
    pub driver: Option<Waker>,
    pub room: VecDeque<Waker>,
    pub last_id: u64,
    pub asked: BTreeMap<u64, OutstandingCall>,
    pub serving: BTreeMap<u64, AbortHandle>,
    pub unread: usize,
    pub stalled: bool,
    pub ended: Option<Error>,
}

pub(super) struct ConnectionCore {
    pub number: u64,
    pub side: ConnectionSide,
    pub class: ConnectionClass,
    pub remote: RemoteIdentity,
    pub limits: ConnectionLimits,
    pub service: Arc<dyn ConnectionHandler>,
    /// Budget against which the bytes of a client's connection count; `None` for other connections.
    budget: Option<Arc<MemoryBudget>>,
    /// Breaker that learns whether the other end answers; `None` for connections whose calls
    /// always pass.
    pub breaker: Option<Arc<CircuitBreaker>>,
    buffered: AtomicUsize,
    answers: AtomicUsize,
    state: Mutex<ConnectionState>,
    over: watch::Sender<bool>,
}

impl fmt::Debug for ConnectionCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Connection({} {:?} {:?} {})",
            self.number, self.side, self.class, self.remote.hello.party
        )
    }
}

impl ConnectionCore {
    pub fn new(
        number: u64,
        side: ConnectionSide,
        remote: RemoteIdentity,
        limits: ConnectionLimits,
        service: Arc<dyn ConnectionHandler>,
        budget: Option<Arc<MemoryBudget>>,
        breaker: Option<Arc<CircuitBreaker>>,
    ) -> Arc<ConnectionCore> {
        let (over, state) = (watch::Sender::new(false), Mutex::default());
        let (buffered, answers) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(ConnectionCore {
            number,
            side,
            class: remote.hello.class,
            remote,
            limits,
            service,
            budget,
            breaker,
            buffered,
            answers,
            state,
            over,
        })
    }

    /// Returns whether the connection's bytes count against the budget of clients.
    pub fn is_budgeted(&self) -> bool {
        self.budget.is_some()
    }

    /// Number of bytes that this connection holds of the budget of clients.
    pub fn held(&self) -> usize {
        self.buffered.load(Relaxed) + self.answers.load(Relaxed)
    }

    /// Counts the bytes in the connection's buffers: `own` of its task, and those of `state`.
    pub fn count(&self, state: &ConnectionState, own: usize) {
        let Some(budget) = &self.budget else { return };
        let now = if state.ended.is_some() { 0 } else { own + state.out.len() + state.unread };
        budget.change(self.buffered.swap(now, Relaxed), now);
    }

    /// Counts an answer that waits for room, until the guard is dropped.
    pub fn hold(self: &Arc<ConnectionCore>, bytes: usize) -> HeldAnswer {
        if let Some(budget) = &self.budget {
            self.answers.fetch_add(bytes, Relaxed);
            budget.change(0, bytes);
        }
        HeldAnswer { core: self.clone(), bytes }
    }

    pub fn state(&self) -> MutexGuard<'_, ConnectionState> {
        // Only code of this module and its siblings runs under the lock, never a handler, so a
        // panic cannot leave the state half changed.
        lock(&self.state)
    }

    /// Records that a handler has dropped a request of `bytes` bytes. Reading resumes if it had
    /// stopped.
    pub fn taken(&self, bytes: usize) {
        let mut state = self.state();
        state.unread = state.unread.saturating_sub(bytes);
        if state.stalled && state.unread <= self.limits.in_bytes {
            state.stalled = false;
            wake(state.driver.as_ref());
        }
    }

    /// Queues a frame, or fails if too many bytes wait to be sent.
    pub fn send(
        &self,
        state: &mut ConnectionState,
        kind: EnvelopeKind,
        id: u64,
        method: Method,
        payload: &[u8],
    ) -> Result<()> {
        if let Some(error) = &state.ended {
            return Err(error.clone());
        }
        if !self.has_room(state, payload.len()) {
            return Err(Error::new(
                Status::Unavailable,
                format!(
                    "{} bytes wait to be sent to {}, limit {}",
                    state.out.len(),
                    self.remote.hello.party,
                    self.limits.out_bytes
                ),
            ));
        }
        frame::encode_into(kind, id, method, payload, &mut state.out)?;
        wake(state.driver.as_ref());
        Ok(())
    }

    pub fn has_room(&self, state: &ConnectionState, bytes: usize) -> bool {
        state.out.is_empty() || state.out.len() + bytes <= self.limits.out_bytes
    }

    /// Queues a small frame that the protocol requires, without the limit of
    /// [`ConnectionCore::send`]. A peer that reads nothing loses the connection.
    pub fn send_control(
        &self,
        state: &mut ConnectionState,
        kind: EnvelopeKind,
        id: u64,
        payload: &[u8],
    ) {
        if state.ended.is_some() {
            return;
        }
        if state.out.len() > 2 * self.limits.out_bytes {
            state.ended = Some(Error::new(
                Status::Unavailable,
                format!("{} takes no data", self.remote.hello.party),
            ));
        } else if let Err(error) = frame::encode_into(kind, id, Method(0), payload, &mut state.out)
        {
            state.ended = Some(error);
        }
        wake(state.driver.as_ref());
    }

    pub fn end(&self, why: Error) {
        let mut state = self.state();
        state.ended.get_or_insert(why);
        wake(state.driver.as_ref());
    }

    /// Ends the connection when its task has ended. Waiting calls fail, and the handler is told.
    pub fn finish(self: &Arc<ConnectionCore>) {
        let mut state = self.state();
        let why = state
            .ended
            .get_or_insert_with(|| Error::new(Status::Unavailable, "the connection's task ended"))
            .clone();
        let (asked, serving) =
            (std::mem::take(&mut state.asked), std::mem::take(&mut state.serving));
        let room = std::mem::take(&mut state.room);
        drop(state);
        room.into_iter().for_each(Waker::wake);
        if let Some(breaker) = &self.breaker
            && !asked.is_empty()
            && why.status() == Status::Unavailable
        {
            breaker.failed();
        }
        // Their callers learn the reason from the state.
        drop(asked);
        serving.into_values().for_each(|task| task.abort());
        self.over.send_replace(true);
        self.service.closed(&Connection(self.clone()), &why);
    }

    /// Waits until `bytes` more may be queued.
    pub async fn wait_for_room(&self, bytes: usize) -> Result<()> {
        self.wait_until(|state| self.has_room(state, bytes)).await
    }

    /// Waits for a condition that becomes true as output is written.
    async fn wait_until(&self, condition: impl Fn(&ConnectionState) -> bool) -> Result<()> {
        std::future::poll_fn(|cx| {
            let mut state = self.state();
            if let Some(error) = &state.ended {
                return std::task::Poll::Ready(Err(error.clone()));
            }
            if condition(&state) {
                return std::task::Poll::Ready(Ok(()));
            }
            if !state.room.iter().any(|waker| waker.will_wake(cx.waker())) {
                state.room.push_back(cx.waker().clone());
            }
            std::task::Poll::Pending
        })
        .await
    }
}

/// An answer that waits for room. Its bytes count against the budget of clients until this is
/// dropped.
pub(super) struct HeldAnswer {
    core: Arc<ConnectionCore>,
    bytes: usize,
}

impl Drop for HeldAnswer {
    fn drop(&mut self) {
        if let Some(budget) = &self.core.budget {
            self.core.answers.fetch_sub(self.bytes, Relaxed);
            budget.change(self.bytes, 0);
            let waiting = std::mem::take(&mut self.core.state().room);
            waiting.into_iter().for_each(Waker::wake);
        }
    }
}

pub(super) fn wake(waker: Option<&Waker>) {
    if let Some(waker) = waker {
        waker.wake_by_ref();
    }
}

/// Options of a request.
#[derive(Clone, Copy, Debug)]
pub struct CallOptions {
    /// Method to call.
    pub method: Method,
    /// Maximum time to wait for the answer.
    pub timeout: Duration,
    /// Largest answer that is accepted, bytes; `None` for the class's payload cap.
    pub answer_cap: Option<usize>,
}

impl CallOptions {
    /// Options with the payload cap of the connection's class.
    pub fn new(method: Method, timeout: Duration) -> CallOptions {
        CallOptions { method, timeout, answer_cap: None }
    }
}

/// An established connection. Clones are the same connection; dropping all of them does not close
/// it.
#[derive(Clone, Debug)]
pub struct Connection(pub(super) Arc<ConnectionCore>);

impl Connection {
    /// Returns the identity of the other end.
    pub fn remote(&self) -> &RemoteIdentity {
        &self.0.remote
    }

    /// Returns the number of the connection, which no other connection of the same
    /// [`super::Net`] has.
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// Returns whether the connection is open.
    pub fn is_open(&self) -> bool {
        self.0.state().ended.is_none()
    }

    /// Closes the connection at once. Calls that wait for an answer fail with `why`.
    pub fn close(&self, why: Error) {
        self.0.end(why);
    }

    /// Waits until the connection has ended, and returns the reason.
    pub async fn closed(&self) -> Error {
        // The sender lives in the core that `self` keeps alive, so waiting cannot fail.
        let _ = self.0.over.subscribe().wait_for(|over| *over).await;
        self.0.state().ended.clone().unwrap_or_else(|| Status::Closed.into())
    }

    /// Number of requests in progress, in both directions.
    pub fn in_flight(&self) -> usize {
        let state = self.0.state();
        state.asked.len() + state.serving.len()
    }

    /// Waits until the earlier responses of this connection have nearly all been written. A handler
    /// calls it before it builds a large response, so that unread responses do not accumulate.
    ///
    /// # Errors
    /// The reason why the connection has ended.
    pub async fn responses_sent(&self) -> Result<()> {
        self.0.wait_until(|state| state.out.len() + self.0.answers.load(Relaxed) <= BACKLOG).await
    }

    /// Queues an event. Its delivery is not confirmed.
    ///
    /// # Errors
    /// [`Status::Unavailable`] when too many bytes wait to be sent, [`Status::Limit`] when
    /// `body` is too large, or the reason why the connection has ended.
    pub fn send_event(&self, method: Method, body: &[u8]) -> Result<()> {
        self.0.send(&mut self.0.state(), EnvelopeKind::NetEvent, 0, method, body)
    }

    fn begin(&self, state: &mut ConnectionState) -> Result<u64> {
        if self.0.side == ConnectionSide::Acceptor {
            return Err(Error::new(Status::Misuse, "only the end that dialled asks"));
        }
        if state.asked.len() >= self.0.limits.in_flight {
            return Err(Error::new(
                Status::Unavailable,
                format!(
                    "{} requests to {} are in progress, which is the limit",
                    self.0.limits.in_flight, self.0.remote.hello.party
                ),
            ));
        }
        Ok(state.last_id + 1)
    }

    /// Sends a request and waits for the answer. Dropping the future cancels the request on
    /// both sides.
    ///
    /// # Errors
    /// The error that the other side returned; [`Status::Unavailable`] when no answer came in
    /// time or a limit of this side is reached; [`Status::Limit`] when `body` is too large;
    /// [`Status::Misuse`] on the side that accepted the connection; or the reason why the
    /// connection has ended.
    pub async fn call(&self, ask: CallOptions, body: &[u8]) -> Result<Bytes> {
        let (id, mut answer) = {
            let mut state = self.0.state();
            let id = self.begin(&mut state)?;
            self.0.send(&mut state, EnvelopeKind::NetRequest, id, ask.method, body)?;
            state.last_id = id;
            let (sender, receiver) = oneshot::channel();
            let cap = ask.answer_cap.unwrap_or(self.0.class.payload_cap());
            state.asked.insert(id, OutstandingCall { cap, parts: BytesMut::new(), answer: sender });
            (id, receiver)
        };
        let _cancel = CancelOnDrop { core: &self.0, id };
        let (sent, breaker) = (now(), self.0.breaker.as_ref());
        let first = if breaker.is_some() { ask.timeout / 2 } else { ask.timeout };
        let mut answered = tokio::time::timeout(first, &mut answer).await;
        if answered.is_err() && breaker.is_some() {
            // A process that is only slow answers this.
            self.ping();
            answered = tokio::time::timeout(ask.timeout - first, &mut answer).await;
        }
        match answered {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => {
                Err(self.0.state().ended.clone().unwrap_or_else(|| Status::Closed.into()))
            }
            Err(_) => {
                breaker.iter().for_each(|breaker| breaker.timed_out(sent));
                Err(Error::new(
                    Status::Unavailable,
                    format!(
                        "no answer from {} within {} ms",
                        self.0.remote.hello.party,
                        ask.timeout.as_millis()
                    ),
                ))
            }
        }
    }

    /// Queues a ping. Its answer shows that the process at the other end runs.
    pub(super) fn ping(&self) {
        self.0.send_control(&mut self.0.state(), EnvelopeKind::NetPing, 0, &[]);
    }
}

struct CancelOnDrop<'a> {
    core: &'a Arc<ConnectionCore>,
    id: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = self.core.state();
        if state.asked.remove(&self.id).is_some() {
            self.core.send_control(&mut state, EnvelopeKind::NetCancel, self.id, &[]);
        }
    }
}
