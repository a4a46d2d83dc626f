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

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

use crate::base::account::{Account, Charge, Holding};
use crate::base::codec::EnvelopeKind;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status, watch};

use super::breaker::CircuitBreaker;
use super::budget::MemoryBudget;
use super::driver::ConnectionDriver;
use super::frame::{self, Method};
use super::hello::{ConnectionClass, ConnectionRejection, Hello};
use super::tls::SignedCertificate;
use super::transport::InputWatch;

/// [`Connection::responses_sent`] waits while more than this many bytes are unsent.
const BACKLOG: usize = 64 << 10;
/// Replaces [`ConnectionLimits::in_bytes`] while a client strains the memory budget. It allows a
/// few small requests, so that one slow request does not hold up a renewal.
const STRAINED_IN_BYTES: usize = 8 << 10;

/// Per-connection limits.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Send buffer limit, in bytes. When the buffer is full, new calls and events fail and
    /// responses wait.
    pub out_bytes: usize,
    /// Maximum total size of a non-member's unanswered requests, in bytes. Reading pauses above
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
    /// Request payload. Its size is charged until the request has been answered.
    pub body: Bytes,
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
    /// Whether a task may be waiting for [`ConnectionCore::space`].
    pub is_space_awaited: bool,
    pub last_id: u64,
    pub outstanding: BTreeMap<u64, OutstandingCall>,
    pub serving: BTreeMap<u64, AbortHandle>,
    request_bytes: usize,
    response_bytes: usize,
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
    /// See [`Connection::charge_to`].
    account: OnceLock<Arc<Account>>,
    buffered: AtomicUsize,
    state: Mutex<ConnectionState>,
    /// Notified as the send buffer drains. Unlike a list of wakers, it forgets a cancelled task.
    space: Notify,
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
        Arc::new(ConnectionCore {
            id,
            side,
            class: remote.hello.class,
            remote,
            limits,
            handler,
            budget,
            breaker,
            account: OnceLock::new(),
            buffered: AtomicUsize::new(0),
            state,
            space: Notify::new(),
            closed,
        })
    }

    /// Returns whether this connection is subject to the client memory budget.
    pub fn is_budgeted(&self) -> bool {
        self.budget.is_some()
    }

    /// Returns the bytes that this connection has charged to the client memory budget.
    pub fn charged_bytes(&self) -> usize {
        let state = self.state();
        self.buffered.load(Relaxed) + state.request_bytes + state.response_bytes
    }

    fn change_charge(&self, before: usize, after: usize) {
        if let Some(budget) = &self.budget {
            budget.change(self.account.get().map(Arc::as_ref), before, after);
        }
    }

    /// Updates the charge for the send buffer in `state`, and for `driver_bytes`, the I/O task's
    /// own buffers.
    pub fn update_charge(&self, state: &ConnectionState, driver_bytes: usize) {
        if self.is_budgeted() {
            let is_open = state.close_reason.is_none();
            let charge = if is_open { driver_bytes + state.out.len() } else { 0 };
            self.change_charge(self.buffered.swap(charge, Relaxed), charge);
        }
    }

    /// Charges a buffer to the client memory budget, if this connection is subject to it.
    pub fn charge(self: &Arc<Self>, buffer: Buffer, bytes: usize) -> Option<BufferCharge> {
        self.is_budgeted().then(|| {
            *self.state().bytes_of(buffer) += bytes;
            self.change_charge(0, bytes);
            BufferCharge { core: self.clone(), buffer, bytes }
        })
    }

    /// Returns whether the connection must answer requests before it accepts more. If so, the end
    /// of the next request wakes the driver.
    pub fn pause_if_full(&self) -> bool {
        let Some(budget) = &self.budget else { return false };
        let is_strained = self.account.get().is_some_and(|account| budget.is_strained_by(account));
        let limit = if is_strained { STRAINED_IN_BYTES } else { self.limits.in_bytes };
        let mut state = self.state();
        state.is_read_paused = state.request_bytes > limit;
        state.is_read_paused
    }

    /// Makes the tasks that wait for the send buffer check it again.
    pub fn announce_space(&self, mut state: MutexGuard<'_, ConnectionState>) {
        if std::mem::take(&mut state.is_space_awaited) {
            drop(state);
            self.space.notify_waiters();
        }
    }

    pub fn state(&self) -> MutexGuard<'_, ConnectionState> {
        // Only code in `net` runs under this lock. Handlers never run under it, so a handler panic
        // cannot leave the state inconsistent.
        lock(&self.state)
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
        let driver = state.idle_driver.take();
        // The charge has ended, and handles may keep the state alive for a while.
        state.out = Vec::new();
        self.announce_space(state);
        drop(driver);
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
        loop {
            let changed = {
                let mut state = self.state();
                if let Some(error) = &state.close_reason {
                    return Err(error.clone());
                }
                if condition(&state) {
                    return Ok(());
                }
                state.is_space_awaited = true;
                // It receives `notify_waiters` from its creation on, so no change is missed.
                self.space.notified()
            };
            changed.await;
        }
    }
}

/// Memory that a connection's requests hold outside its own buffers.
#[derive(Clone, Copy)]
pub(super) enum Buffer {
    /// A request that has not been answered.
    Request,
    /// A response that waits for space in the send buffer.
    Response,
}

impl ConnectionState {
    fn bytes_of(&mut self, buffer: Buffer) -> &mut usize {
        match buffer {
            Buffer::Request => &mut self.request_bytes,
            Buffer::Response => &mut self.response_bytes,
        }
    }
}

/// Counts against the client memory budget until it is dropped.
pub(super) struct BufferCharge {
    core: Arc<ConnectionCore>,
    buffer: Buffer,
    bytes: usize,
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.core.change_charge(self.bytes, 0);
        let mut state = self.core.state();
        *state.bytes_of(self.buffer) -= self.bytes;
        match self.buffer {
            Buffer::Request if state.is_read_paused => state.wake_driver(),
            Buffer::Request => {}
            // `responses_sent` also counts these bytes.
            Buffer::Response => self.core.announce_space(state),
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
        self.0.wait_until(|state| state.out.len() + state.response_bytes <= BACKLOG).await
    }

    /// Charges the connection's buffers to an account, and returns the charge for the connection
    /// itself. Call this once, from [`ConnectionHandler::opened`].
    pub(crate) fn charge_to(&self, account: Arc<Account>) -> Charge {
        self.0.account.get_or_init(|| account).charge([(Holding::Connections, 1)])
    }

    /// Charges memory that a request needs beyond its payload, until the result is dropped.
    pub(crate) fn charge_request(&self, bytes: usize) -> impl Send + use<> {
        self.0.charge(Buffer::Request, bytes)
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
