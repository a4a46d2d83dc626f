//! [`ClusterLink`]: a client's connection to its cluster. It uses one member at a time, prefers the
//! leader, and fails over if that member stops responding.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::dispatch::{
    BATCHES_IN_FLIGHT, PendingOperation, RequestCallback, RequestDispatcher, SessionListener, now,
    peer_name, unavailable,
};
use super::latency::ResponseLatency;
use super::survey::MemberReport;
use super::targets::MemberTargets;
use super::wire::{
    self, ClientQuery, ClientQueryResult, ClientRequest, EVENTS, MEMBERS_CHANGED, Member,
};
use crate::base::interrupt::{receive, uninterruptible};
use crate::base::process::BlockedSignals;
use crate::base::response_reader::ResponseReader;
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::timekeeping::TimingCriticalGuard;
use crate::base::{Error, Result, Rng, SeededRng, SessionId, Status, process, task};
use crate::ledger::{Op, Request};
use crate::net::{
    self, Admission, Connection, ConnectionClass, ConnectionHandler, ConnectionRejection, Hello,
    Method, Net, NetStatus, Party, PartyRole, ResponseFuture, Secret, Transport, TransportSecurity,
};

/// Send queue limit, in operations. Session renewals are exempt.
const QUEUED_MAX: usize = 65_536;

/// Options for [`ClusterLink::open`].
pub struct ClusterLinkOptions {
    /// Cluster name.
    pub cluster: String,
    /// Client name of this process.
    pub name: String,
    /// Random ID that distinguishes this link from others with the same client name.
    pub instance_id: u128,
    /// Initial member addresses. Must not be empty.
    pub addresses: Vec<String>,
    /// Transport for the connections.
    pub transport: Arc<dyn Transport>,
    /// Transport security mode.
    pub security: TransportSecurity,
    /// Secret shared with the members, for plaintext connections.
    pub secret: Option<Arc<Secret>>,
    /// Circuit breaker settings for unresponsive members.
    pub breaker: net::BreakerSettings,
    /// Source of backoff jitter and authentication nonces.
    pub rng: Box<dyn Rng>,
    /// Request timeout: the maximum time for an operation to complete, including retries.
    pub timeout: Duration,
}

/// Status of a link.
#[derive(Clone, Debug)]
pub struct ClusterLinkStatus {
    /// Name and address of the current member, or `None` if disconnected.
    pub member: Option<(String, String)>,
    /// Known member addresses.
    pub addresses: Vec<String>,
    /// Number of operations in the send queue.
    pub waiting: usize,
    /// Number of in-flight operations.
    pub in_flight: usize,
    /// Network status.
    pub net: NetStatus,
}

/// Handles events pushed by a member. The reference to the request dispatcher is weak to avoid a
/// cycle: the dispatcher owns the network, which owns this handler.
struct EventHandler(Weak<RequestDispatcher>);

impl ConnectionHandler for EventHandler {
    fn handle(&self, _from: Connection, _request: net::IncomingRequest) -> ResponseFuture {
        Box::pin(async {
            Err(Error::new(Status::InvalidArgument, "clients do not serve requests"))
        })
    }

    fn event(&self, from: &Connection, method: Method, body: Bytes) {
        let Some(dispatcher) = self.0.upgrade() else { return };
        match method {
            _ if from.id() != dispatcher.attached.load(SeqCst) => {}
            EVENTS => match wire::decode_events(&body) {
                Ok(events) => dispatcher.listener.events(events),
                Err(error) => from.close(error),
            },
            MEMBERS_CHANGED => dispatcher.refresh_members(from.clone()),
            _ => {}
        }
    }

    fn input_received(&self) {
        if let Some(dispatcher) = self.0.upgrade() {
            dispatcher.collect_responses();
        }
    }

    fn closed(&self, connection: &Connection, _reason: &Error) {
        let Some(dispatcher) = self.0.upgrade() else { return };
        dispatcher.collect_responses();
        dispatcher.listener.disconnected(&peer_name(connection));
        if dispatcher.attached.compare_exchange(connection.id(), 0, SeqCst, SeqCst).is_ok() {
            dispatcher.reconnect();
        }
    }
}

struct MemberAdmission;

impl Admission for MemberAdmission {
    fn admit(&self, hello: &Hello) -> std::result::Result<(), ConnectionRejection> {
        match &hello.party {
            Party::Node(_) => Ok(()),
            Party::Client(_) => Err(ConnectionRejection::new(
                net::ConnectionRejectionReason::NotAllowed,
                format!("{} is not a member", hello.party),
            )),
        }
    }
}

pub(super) fn new_dispatcher(
    options: &ClusterLinkOptions,
    listener: Arc<dyn SessionListener>,
) -> Arc<RequestDispatcher> {
    Arc::new(RequestDispatcher {
        timeout: options.timeout,
        listener,
        queue: Mutex::default(),
        submitted: Notify::new(),
        timer_changed: Notify::new(),
        completing: Mutex::default(),
        runtime: OnceLock::new(),
        targets: Mutex::new(MemberTargets::new(options.addresses.clone())),
        net: OnceLock::new(),
        attached: AtomicU64::new(0),
        ready: AtomicU64::new(0),
        opened_elsewhere: AtomicU64::new(0),
        attaching: tokio::sync::Mutex::new(()),
        is_reconnecting: AtomicBool::new(false),
        slots: Arc::new(Semaphore::new(BATCHES_IN_FLIGHT)),
        latency: Mutex::new(ResponseLatency::new(options.timeout)),
        rng: Mutex::new(SeededRng::new(options.instance_id as u64)),
        members: Mutex::default(),
    })
}

pub(super) fn open_net(
    options: ClusterLinkOptions,
    dispatcher: &Arc<RequestDispatcher>,
) -> Result<Net> {
    let hello = Hello {
        protocol: net::PROTOCOL,
        protocol_min: net::PROTOCOL_MIN,
        cluster: options.cluster,
        incarnation: 0,
        party: Party::Client(options.name),
        role: PartyRole::Client,
        disk_id: 0,
        instance_id: options.instance_id,
        class: ConnectionClass::Client,
        to: None,
        address: process::label(),
        has_acl_file: crate::base::codec::AppendedFlag(false),
    };
    let settings = net::NetSettings {
        backoff_max: Duration::from_millis(200),
        connect_timeout: Duration::from_secs(1),
        secret: options.secret,
        breaker: options.breaker,
        ..net::NetSettings::default()
    };
    drop(dispatcher.runtime.set(Handle::current()));
    let service = Arc::new(EventHandler(Arc::downgrade(dispatcher)));
    let (transport, security, rng) = (options.transport, options.security, options.rng);
    Net::new(net::NetSetup {
        transport,
        security,
        hello,
        settings,
        handler: service,
        admission: Arc::new(MemberAdmission),
        rng,
    })
}

/// Body of the link's thread. Sends the thread's runtime to `started`, and runs until `stopped`
/// receives a value or its sender is dropped.
async fn serve(
    options: ClusterLinkOptions,
    dispatcher: Arc<RequestDispatcher>,
    started: mpsc::Sender<Result<Handle>>,
    stopped: oneshot::Receiver<()>,
) {
    let net = match open_net(options, &dispatcher) {
        Ok(net) => net,
        Err(error) => return drop(started.send(Err(error))),
    };
    drop(dispatcher.net.set(net.clone()));
    drop(task::spawn(dispatcher.clone().run()));
    drop(task::spawn(dispatcher.clone().hand_over_overdue()));
    drop(task::spawn(dispatcher.clone().resolve_on_failure()));
    drop(started.send(Ok(Handle::current())));
    drop(stopped.await);
    dispatcher.close(&Status::Closed.into());
    net.close().await;
}

/// A client's link to its cluster. Thread-safe, but blocking methods must not be called from the
/// link's own thread.
pub struct ClusterLink {
    dispatcher: Arc<RequestDispatcher>,
    runtime: Handle,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    thread: Mutex<Option<JoinHandle>>,
    closed: AtomicBool,
}

impl std::fmt::Debug for ClusterLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterLink")
            .field("addresses", &self.dispatcher.targets().addresses())
            .finish_non_exhaustive()
    }
}

impl ClusterLink {
    /// Opens a link and starts its background thread. Does not wait for a connection to a member.
    ///
    /// # Errors
    /// [`Status::Io`] if the thread or its runtime cannot be created.
    pub fn open(
        options: ClusterLinkOptions,
        listener: Arc<dyn SessionListener>,
    ) -> Result<ClusterLink> {
        let dispatcher = new_dispatcher(&options, listener);
        let (sender, receiver) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread_dispatcher = dispatcher.clone();
        let thread = process::spawn("tenure-client", move || {
            #[cfg(test)]
            if crate::base::simulated_thread::is_enabled() {
                return crate::base::simulated_thread::block_on(serve(
                    options,
                    thread_dispatcher,
                    sender,
                    stopped,
                ));
            }
            let runtime = match tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .thread_name("tenure-block")
                .build()
            {
                Ok(runtime) => runtime,
                Err(e) => {
                    return drop(
                        sender.send(Err(Error::io("cannot start the client runtime", &e))),
                    );
                }
            };
            let timekeeping = TimingCriticalGuard::enter();
            runtime.block_on(serve(options, thread_dispatcher, sender, stopped));
            drop(timekeeping);
            runtime.shutdown_background();
        })?;
        let runtime = uninterruptible(|| receive(&receiver))
            .unwrap_or_else(|_| Err(Error::new(Status::Panic, "the client thread panicked")))?;
        Ok(ClusterLink {
            dispatcher,
            runtime,
            stop: Mutex::new(Some(stop)),
            thread: Mutex::new(Some(thread)),
            closed: AtomicBool::new(false),
        })
    }

    /// Submits an operation. `done` is called once with the result, within the request timeout. If
    /// the link is closed while the operation is in flight, `done` may be dropped without a call.
    ///
    /// An operation that must wait for a lock completes as soon as it joins the lock's wait queue.
    /// The outcome of the wait arrives later as an event.
    pub fn submit(&self, mut request: Request, done: RequestCallback) {
        if let Err(error) = request.admit() {
            return done(request, Err(error));
        }
        let mut queue = self.dispatcher.queue();
        let rejection = match &queue.close_error {
            Some(error) => error.clone(),
            None if queue.waiting.len() >= QUEUED_MAX && request.op != Op::RenewSession => {
                Error::new(
                    Status::Limit,
                    format!(
                        "cannot queue the operation: the send queue is full \
                         ({QUEUED_MAX} operations)"
                    ),
                )
            }
            None => {
                queue.assign_seq(&mut request);
                let is_renewal = request.op == Op::RenewSession;
                let deadline = now() + self.dispatcher.timeout;
                let pending = PendingOperation { request, deadline, done, attempts: 0 };
                if is_renewal {
                    // Renewals jump the queue, so that a backlog cannot make leases expire.
                    queue.waiting.push_front(pending);
                } else if queue.waiting.is_empty() && queue.in_flight == 0 {
                    // No other operation could share the batch. While this thread writes to the
                    // connection, a signal handler would hold up the link's thread.
                    let _blocked = BlockedSignals::new();
                    return self.dispatcher.start_batch(queue, vec![pending], None);
                } else {
                    queue.waiting.push_back(pending);
                }
                drop(queue);
                return self.dispatcher.submitted.notify_one();
            }
        };
        drop(queue);
        done(request, Err(rejection));
    }

    /// Returns the means for a waiting thread to read the responses to operations itself.
    pub(crate) fn response_reader(&self) -> Arc<dyn ResponseReader> {
        Arc::new(self.dispatcher.clone())
    }

    /// Reserves a sequence number for an operation that the caller is about to submit.
    pub fn next_seq(&self, session: SessionId) -> u64 {
        self.dispatcher.queue().next_seq(session)
    }

    /// Discards the counter that numbers a session's operations. Call this after the session has
    /// closed or expired.
    pub fn forget_session(&self, session: SessionId) {
        self.dispatcher.queue().last_seq.remove(&session);
    }

    /// Runs a query and blocks for the result. A [`ClientQuery::Ledger`] result is at least as
    /// recent as the start of this call.
    ///
    /// # Errors
    /// [`Status::Unavailable`], [`Status::Closed`].
    pub fn query(&self, query: ClientQuery) -> Result<ClientQueryResult> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.query_async(query, move |result| drop(sender.send(result)));
        // Runtime shutdown drops the task and its sender, so this cannot block forever.
        receive(&receiver)?
    }

    /// Non-blocking version of [`ClusterLink::query`]. Calls `done` on the link's thread, unless
    /// the link closes first.
    pub fn query_async(
        &self,
        query: ClientQuery,
        done: impl FnOnce(Result<ClientQueryResult>) + Send + 'static,
    ) {
        let dispatcher = self.dispatcher.clone();
        drop(task::spawn_on(&self.runtime, async move { done(dispatcher.query(query).await) }));
    }

    /// Queries every member individually, with a timeout of `timeout` each, and returns the reports
    /// by address. Members discovered in the responses are queried too. Each member also receives
    /// `payload` as a [`ClientQuery::Call`]. Blocks until all queries have finished.
    ///
    /// # Errors
    /// [`Status::Closed`].
    pub fn survey(
        &self,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<(String, Result<MemberReport>)>> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let dispatcher = self.dispatcher.clone();
        drop(task::spawn_on(&self.runtime, async move {
            drop(sender.send(dispatcher.survey(payload, timeout).await))
        }));
        receive(&receiver)
    }

    /// Downloads a snapshot that contains every operation acknowledged before this call, and
    /// returns its chunks. Blocks.
    ///
    /// # Errors
    /// [`Status::Forbidden`], [`Status::Unavailable`], [`Status::Closed`].
    pub fn download_snapshot(&self) -> Result<Vec<Vec<u8>>> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let download = self.dispatcher.clone().download_snapshot();
        drop(task::spawn_on(&self.runtime, async move { drop(sender.send(download.await)) }));
        receive(&receiver)?
    }

    /// Like [`ClusterLink::query`], but also returns the query's duration. The member read the
    /// result at some point during the query, so the duration is an upper bound on the time since
    /// that read.
    ///
    /// # Errors
    /// Same as [`ClusterLink::query`].
    pub fn query_timed(&self, query: ClientQuery) -> Result<(ClientQueryResult, Duration)> {
        let started = now();
        let result = self.query(query)?;
        Ok((result, now().saturating_duration_since(started)))
    }

    /// Sends a request that returns no data, and blocks until it has been executed. The request may
    /// be retried or hedged, so it can execute more than once.
    ///
    /// # Errors
    /// [`Status::Unavailable`], [`Status::Closed`], or the error with which the cluster rejects the
    /// request.
    pub fn send(&self, request: ClientRequest) -> Result<()> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.send_async(request, move |result| drop(sender.send(result)));
        receive(&receiver)?
    }

    /// Non-blocking version of [`ClusterLink::send`]. Calls `done` on the link's thread, unless the
    /// link closes first.
    pub fn send_async(
        &self,
        request: ClientRequest,
        done: impl FnOnce(Result<()>) + Send + 'static,
    ) {
        let dispatcher = self.dispatcher.clone();
        drop(task::spawn_on(&self.runtime, async move {
            done(dispatcher.send_with_retries(request).await.map(drop))
        }));
    }

    /// Runs `callback` on the link's thread after `delay`, unless the link closes first.
    pub fn after(&self, delay: Duration, callback: impl FnOnce() + Send + 'static) {
        drop(task::spawn_on(&self.runtime, async move {
            tokio::time::sleep(delay).await;
            callback();
        }));
    }

    /// Like [`ClusterLink::after`], but shortens the delay by some [jitter](Rng::jitter).
    pub fn retry_within(&self, limit: Duration, callback: impl FnOnce() + Send + 'static) {
        self.after(self.dispatcher.jitter(limit), callback);
    }

    /// Returns the cached Raft term and member list, as last reported by a member.
    pub fn members(&self) -> (u64, Vec<Member>) {
        lock(&self.dispatcher.members).clone()
    }

    /// Returns each unreachable address with its last connection error.
    pub fn failures(&self) -> Vec<(String, Error)> {
        self.dispatcher.targets().failures()
    }

    /// Returns why no member can be connected to, if all of them have been tried.
    pub fn error(&self) -> Option<Error> {
        self.dispatcher.targets().error()
    }

    /// Returns the connection to which the sessions are attached.
    fn attached(&self) -> Option<Connection> {
        let attached = self.dispatcher.attached.load(SeqCst);
        self.dispatcher.net.get()?.connections().into_iter().find(|c| c.id() == attached)
    }

    /// Returns the name of the current member, or `None` if disconnected.
    pub fn member(&self) -> Option<String> {
        self.attached().map(|connection| peer_name(&connection))
    }

    /// Fails over if the current member is `name`, which the caller suspects is unreachable.
    /// In-flight requests are retried as they would be after a broken connection.
    pub fn fail_over_from(&self, name: &str) {
        if let Some(net) = self.dispatcher.net.get()
            && let Some(connection) = self.attached().filter(|c| peer_name(c) == name)
        {
            self.dispatcher.targets().fail_over_from_connection(net, &connection);
            connection.close(unavailable(format!("other members report {name} as unreachable")));
        }
    }

    /// Returns the link's status.
    pub fn status(&self) -> Option<ClusterLinkStatus> {
        let net = self.dispatcher.net.get()?;
        let member = self.attached().map(|c| (peer_name(&c), c.remote().address.clone()));
        let queue = self.dispatcher.queue();
        let (waiting, in_flight) = (queue.waiting.len(), queue.in_flight);
        drop(queue);
        Some(ClusterLinkStatus {
            member,
            addresses: self.dispatcher.targets().addresses(),
            waiting,
            in_flight,
            net: net.status(),
        })
    }

    /// Returns the link's runtime, which shuts down when the link closes. It has a single thread,
    /// which tasks must not block.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns the link's network endpoint.
    pub fn endpoint(&self) -> Option<Net> {
        self.dispatcher.net.get().cloned()
    }

    /// Closes the link and joins its thread. Operations still in the send queue fail with
    /// [`Status::Closed`].
    pub fn close(&self) {
        if self.closed.swap(true, SeqCst) {
            return;
        }
        self.dispatcher.close(&Status::Closed.into());
        if let Some(stop) = lock(&self.stop).take() {
            // This fails only if the thread has already exited.
            let _ = stop.send(());
        }
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            drop(thread.join());
        }
    }
}

impl Drop for ClusterLink {
    fn drop(&mut self) {
        self.close();
    }
}
