//! An established connection, which multiplexes concurrent requests and one-way events. Its I/O
//! task, the driver, is in [`super::driver`].
//!
//! The dialler, the side that opened the connection, sends requests. The other side, the acceptor,
//! responds. Both sides can send events. Every resource that a peer can consume is bounded:
//! in-flight requests, unprocessed request bytes, and the send buffer.
//!
//! Each connection carries one *class* of traffic, such as log appends, and the class sets the
//! *payload cap*, the maximum message size. Incoming connections from non-members also share the
//! *client memory budget*, a limit on the total size of their buffers.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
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
use super::driver::ConnectionDriver;
use super::frame::{self, Method};
use super::hello::{ConnectionClass, ConnectionRejection, Hello};
use super::tls::SignedCertificate;
use super::transport::InputWatch;

/// [`Connection::responses_sent`] waits while more than this many bytes are unsent.
const BACKLOG: usize = 64 << 10;

/// Per-connection limits.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Send buffer limit, in bytes. When the buffer is full, new calls and events fail and
    /// responses wait.
    pub out_bytes: usize,
    /// Maximum total size of the requests that handlers still hold, in bytes. Reading pauses above
    /// this limit.
    pub in_bytes: usize,
    /// Maximum number of in-flight requests.
    pub in_flight: usize,
    /// The dialler sends a ping after receiving no data for this long.
    pub ping_after: Duration,
    /// The connection is closed after receiving no data for this long.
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

/// A future that resolves to a response. A response larger than the connection class's payload cap
/// is sent in chunks. To accept such a response, the caller must raise
/// [`super::CallOptions::response_cap`].
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes>> + Send>>;

/// A future that resolves when a connection may process more input.
pub type InputTurn = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Handles incoming requests and events. Its methods run on the connection's task and must not
/// block.
pub trait ConnectionHandler: Send + Sync + 'static {
    /// Returns the maximum payload size, in bytes, of a request or event for `method`. A limit of 0
    /// rejects every non-empty payload.
    fn cap(&self, class: ConnectionClass, method: Method) -> usize {
        let _ = method;
        class.payload_cap()
    }

    /// Handles a request. The future is dropped if the caller cancels or the connection closes, so
    /// work that is not cancellation-safe must run in its own task.
    fn handle(&self, from: Connection, request: IncomingRequest) -> ResponseFuture;

    /// Handles an event. Events on one connection are delivered in order.
    fn event(&self, from: &Connection, method: Method, body: Bytes) {
        let _ = (from, method, body);
    }

    /// Called after the connection's task has received input, which may have answered calls.
    fn input_received(&self) {}

    /// Returns a future if the connection must wait before it processes more input. It keeps
    /// sending meanwhile.
    fn input_turn(&self, connection: &Connection) -> Option<InputTurn> {
        let _ = connection;
        None
    }

    /// Reports the time spent on receiving data, or on handling one frame.
    fn input_processed(&self, connection: &Connection, elapsed: Duration) {
        let _ = (connection, elapsed);
    }

    /// Decides whether a client that presented a certificate may open another connection. Called
    /// during the handshake.
    ///
    /// # Errors
    /// The rejection to send to the client.
    fn admit_client(&self, client: &str) -> std::result::Result<(), ConnectionRejection> {
        let _ = client;
        Ok(())
    }

    /// Called after a connection completes the handshake.
    fn opened(&self, connection: &Connection) {
        let _ = connection;
    }

    /// Called after a connection closes.
    fn closed(&self, connection: &Connection, reason: &Error) {
        let _ = (connection, reason);
    }
}

/// A received request.
#[derive(Debug)]
pub struct IncomingRequest {
    /// The method being called.
    pub method: Method,
    /// Request payload. It counts against [`ConnectionLimits::in_bytes`] until the request is
    /// dropped.
    pub body: Bytes,
    _charge: RequestBytesReservation,
}

impl IncomingRequest {
    pub(super) fn new(core: &Arc<ConnectionCore>, method: Method, body: Bytes) -> IncomingRequest {
        let bytes = body.len();
        core.state().request_bytes += bytes;
        IncomingRequest {
            method,
            body,
            _charge: RequestBytesReservation { core: core.clone(), bytes },
        }
    }
}

#[derive(Debug)]
struct RequestBytesReservation {
    core: Arc<ConnectionCore>,
    bytes: usize,
}

impl Drop for RequestBytesReservation {
    fn drop(&mut self) {
        self.core.release_request_bytes(self.bytes);
    }
}

/// Identity of a connection's peer.
#[derive(Clone, Debug)]
pub struct RemoteIdentity {
    /// The peer's *hello*: the handshake message in which the peer identified itself. The handshake
    /// has validated it.
    pub hello: Hello,
    /// The peer's address, as reported by the transport.
    pub address: String,
    /// The peer's certificate, or `None` without TLS.
    pub certificate: Option<SignedCertificate>,
}

/// Which side of a connection this process is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionSide {
    /// The side that initiated the connection. It sends requests.
    Dialler,
    /// The side that accepted the connection. It serves requests.
    Acceptor,
}

pub(super) struct OutstandingCall {
    /// Number of further response bytes that the caller accepts.
    pub cap: usize,
    /// Response chunks received so far.
    pub chunks: BytesMut,
    pub response: oneshot::Sender<Result<Bytes>>,
}

#[derive(Default)]
pub(super) struct ConnectionState {
    pub out: Vec<u8>,
    pub driver: Option<Waker>,
    pub space_waiters: VecDeque<Waker>,
    pub last_id: u64,
    pub outstanding: BTreeMap<u64, OutstandingCall>,
    pub serving: BTreeMap<u64, AbortHandle>,
    pub request_bytes: usize,
    pub is_read_paused: bool,
    pub close_reason: Option<Error>,
    /// The stream and its buffers, while no thread is using them.
    pub idle_driver: Option<Box<ConnectionDriver>>,
    /// Whether the task has been polled while another thread had the driver.
    pub is_poll_due: bool,
    /// Set if other threads may use the driver.
    pub input_watch: Option<Weak<dyn InputWatch>>,
}

impl ConnectionState {
    pub fn wake_driver(&self) {
        if let Some(waker) = &self.driver {
            waker.wake_by_ref();
        }
    }
}

pub(super) struct ConnectionCore {
    pub id: u64,
    pub side: ConnectionSide,
    pub class: ConnectionClass,
    pub remote: RemoteIdentity,
    pub limits: ConnectionLimits,
    pub handler: Arc<dyn ConnectionHandler>,
    /// The client memory budget, or `None` if this connection is exempt from it.
    budget: Option<Arc<MemoryBudget>>,
    /// The circuit breaker to notify of received data and failures, if this connection has a
    /// breaker.
    pub breaker: Option<Arc<CircuitBreaker>>,
    buffered: AtomicUsize,
    response_bytes: AtomicUsize,
    state: Mutex<ConnectionState>,
    closed: watch::Sender<bool>,
}

impl fmt::Debug for ConnectionCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Connection({} {:?} {:?} {})",
            self.id, self.side, self.class, self.remote.hello.party
        )
    }
}

impl ConnectionCore {
    pub fn new(
        id: u64,
        side: ConnectionSide,
        remote: RemoteIdentity,
        limits: ConnectionLimits,
        handler: Arc<dyn ConnectionHandler>,
        budget: Option<Arc<MemoryBudget>>,
        breaker: Option<Arc<CircuitBreaker>>,
    ) -> Arc<ConnectionCore> {
        let (closed, state) = (watch::Sender::new(false), Mutex::default());
        let (buffered, response_bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(ConnectionCore {
            id,
            side,
            class: remote.hello.class,
            remote,
            limits,
            handler,
            budget,
            breaker,
            buffered,
            response_bytes,
            state,
            closed,
        })
    }

    /// Returns whether this connection is subject to the client memory budget.
    pub fn is_budgeted(&self) -> bool {
        self.budget.is_some()
    }

    /// Returns the bytes that this connection has charged to the client memory budget.
    pub fn charged_bytes(&self) -> usize {
        self.buffered.load(Relaxed) + self.response_bytes.load(Relaxed)
    }

    /// Updates the bytes that this connection counts against the memory budget shared by all
    /// clients. The total is the size of the buffers in `state` plus `driver_bytes`, the I/O task's
    /// own buffers.
    pub fn update_charge(&self, state: &ConnectionState, driver_bytes: usize) {
        let Some(budget) = &self.budget else { return };
        let charge = if state.close_reason.is_some() {
            0
        } else {
            driver_bytes + state.out.len() + state.request_bytes
        };
        budget.change(self.buffered.swap(charge, Relaxed), charge);
    }

    /// Charges a response to the client memory budget while the response waits for send buffer
    /// space. Dropping the returned guard removes the charge.
    pub fn charge_response(self: &Arc<ConnectionCore>, bytes: usize) -> ResponseCharge {
        if let Some(budget) = &self.budget {
            self.response_bytes.fetch_add(bytes, Relaxed);
            budget.change(0, bytes);
        }
        ResponseCharge { core: self.clone(), bytes }
    }

    pub fn state(&self) -> MutexGuard<'_, ConnectionState> {
        // Only code in `net` runs under this lock. Handlers never run under it, so a handler panic
        // cannot leave the state inconsistent.
        lock(&self.state)
    }

    /// Records that a handler dropped a request of `bytes` bytes. Resumes paused reading once usage
    /// is back within the limit.
    pub fn release_request_bytes(&self, bytes: usize) {
        let mut state = self.state();
        state.request_bytes = state.request_bytes.saturating_sub(bytes);
        if state.is_read_paused && state.request_bytes <= self.limits.in_bytes {
            state.is_read_paused = false;
            state.wake_driver();
        }
    }

    /// Queues a frame without waking the driver. Fails if the send buffer is full.
    pub fn queue(
        &self,
        state: &mut ConnectionState,
        kind: EnvelopeKind,
        id: u64,
        method: Method,
        payload: &[u8],
    ) -> Result<()> {
        if let Some(error) = &state.close_reason {
            return Err(error.clone());
        }
        if !self.has_space(state, payload.len()) {
            return Err(Error::new(
                Status::Unavailable,
                format!(
                    "the send buffer is full: {} bytes are queued for {} (limit {} bytes)",
                    state.out.len(),
                    self.remote.hello.party,
                    self.limits.out_bytes
                ),
            ));
        }
        frame::encode_into(kind, id, method, payload, &mut state.out)
    }

    pub fn has_space(&self, state: &ConnectionState, bytes: usize) -> bool {
        // An empty buffer accepts any frame. Otherwise a frame above the limit could never be sent.
        state.out.is_empty() || state.out.len() + bytes <= self.limits.out_bytes
    }

    /// Queues a small control frame, bypassing the limit of [`ConnectionCore::queue`]. If the
    /// backlog exceeds twice that limit, the peer is not reading and the connection is closed.
    pub fn send_control(
        &self,
        state: &mut ConnectionState,
        kind: EnvelopeKind,
        id: u64,
        payload: &[u8],
    ) {
        if state.close_reason.is_some() {
            return;
        }
        if state.out.len() > 2 * self.limits.out_bytes {
            state.close_reason = Some(Error::new(
                Status::Unavailable,
                format!("{} is not reading from the connection", self.remote.hello.party),
            ));
        } else if let Err(error) = frame::encode_into(kind, id, Method(0), payload, &mut state.out)
        {
            state.close_reason = Some(error);
        }
        state.wake_driver();
    }

    pub fn close(&self, reason: Error) {
        let mut state = self.state();
        state.close_reason.get_or_insert(reason);
        state.wake_driver();
    }

    /// Cleans up after the connection's task exits: fails outstanding calls, aborts running
    /// requests and notifies the handler.
    pub fn finish(self: &Arc<ConnectionCore>) {
        let mut state = self.state();
        let reason = state
            .close_reason
            .get_or_insert_with(|| Error::new(Status::Unavailable, "the connection task exited"))
            .clone();
        let (outstanding, serving) =
            (std::mem::take(&mut state.outstanding), std::mem::take(&mut state.serving));
        let space_waiters = std::mem::take(&mut state.space_waiters);
        let driver = state.idle_driver.take();
        drop(state);
        drop(driver);
        space_waiters.into_iter().for_each(Waker::wake);
        if let Some(breaker) = &self.breaker
            && !outstanding.is_empty()
            && reason.status() == Status::Unavailable
        {
            breaker.record_failure();
        }
        // Dropping the senders wakes the callers, which read the error from `state.close_reason`.
        drop(outstanding);
        serving.into_values().for_each(|task| task.abort());
        self.closed.send_replace(true);
        self.handler.closed(&Connection(self.clone()), &reason);
    }

    /// Waits until the send buffer has space for `bytes` more bytes.
    pub async fn wait_for_space(&self, bytes: usize) -> Result<()> {
        self.wait_until(|state| self.has_space(state, bytes)).await
    }

    /// Waits until `condition` holds. The condition is rechecked as the send buffer drains.
    async fn wait_until(&self, condition: impl Fn(&ConnectionState) -> bool) -> Result<()> {
        std::future::poll_fn(|cx| {
            let mut state = self.state();
            if let Some(error) = &state.close_reason {
                return std::task::Poll::Ready(Err(error.clone()));
            }
            if condition(&state) {
                return std::task::Poll::Ready(Ok(()));
            }
            if !state.space_waiters.iter().any(|waker| waker.will_wake(cx.waker())) {
                state.space_waiters.push_back(cx.waker().clone());
            }
            std::task::Poll::Pending
        })
        .await
    }
}

/// Charges a response to the client memory budget while the response waits for send buffer space.
pub(super) struct ResponseCharge {
    core: Arc<ConnectionCore>,
    bytes: usize,
}

impl Drop for ResponseCharge {
    fn drop(&mut self) {
        if let Some(budget) = &self.core.budget {
            self.core.response_bytes.fetch_sub(self.bytes, Relaxed);
            budget.change(self.bytes, 0);
            // `responses_sent` also counts these bytes, so its waiters must recheck.
            let waiting = std::mem::take(&mut self.core.state().space_waiters);
            waiting.into_iter().for_each(Waker::wake);
        }
    }
}

/// A handle to an established connection. Clones share the connection, and dropping every handle
/// does not close it.
#[derive(Clone, Debug)]
pub struct Connection(pub(super) Arc<ConnectionCore>);

impl Connection {
    /// Returns the peer's identity.
    pub fn remote(&self) -> &RemoteIdentity {
        &self.0.remote
    }

    /// Returns the connection ID, which is unique within its [`super::Net`].
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns whether the connection is open.
    pub fn is_open(&self) -> bool {
        self.0.state().close_reason.is_none()
    }

    /// Closes the connection immediately. Outstanding calls fail with `reason`.
    pub fn close(&self, reason: Error) {
        self.0.close(reason);
    }

    /// Waits until the connection is closed, and returns the reason.
    pub async fn closed(&self) -> Error {
        // Waiting fails only if the channel's sender is dropped, and `self` keeps the sender alive.
        let _ = self.0.closed.subscribe().wait_for(|closed| *closed).await;
        self.0.state().close_reason.clone().unwrap_or_else(|| Status::Closed.into())
    }

    /// Returns the number of in-flight requests, incoming and outgoing.
    pub fn in_flight(&self) -> usize {
        let state = self.0.state();
        state.outstanding.len() + state.serving.len()
    }

    /// Waits until nearly all earlier responses on this connection have been written. Handlers call
    /// this method before building a large response, so that unread responses do not accumulate.
    ///
    /// # Errors
    /// The close reason, if the connection is closed.
    pub async fn responses_sent(&self) -> Result<()> {
        self.0
            .wait_until(|state| state.out.len() + self.0.response_bytes.load(Relaxed) <= BACKLOG)
            .await
    }

    /// Queues a one-way event. Delivery is not acknowledged.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the send buffer is full, [`Status::Limit`] if `body` is too
    /// large, or the close reason if the connection is closed.
    pub fn send_event(&self, method: Method, body: &[u8]) -> Result<()> {
        let mut state = self.0.state();
        self.0.queue(&mut state, EnvelopeKind::NetEvent, 0, method, body)?;
        state.wake_driver();
        Ok(())
    }

    /// Queues a ping. The reply proves that the peer process is running.
    pub(super) fn ping(&self) {
        self.0.send_control(&mut self.0.state(), EnvelopeKind::NetPing, 0, &[]);
    }
}
