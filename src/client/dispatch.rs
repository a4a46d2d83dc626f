//! [`RequestDispatcher`]: batches client operations, and retries them across members. It runs on
//! the background thread of the *link* ([`super::ClusterLink`]), the client's connection to the
//! cluster. While all goes well, [`super::first_attempts`] does the work instead.
//!
//! When a request times out or its connection breaks, the client cannot tell whether the operation
//! was applied. A retry must not apply it twice, so operations fall into three groups:
//!
//! - Idempotent operations, such as session renewals, are simply resent.
//! - Any other operation that belongs to a session gets a per-session sequence number on
//!   submission. The ledger remembers recent results by that number and returns the stored result
//!   for a duplicate. If the result has been discarded, the ledger does not apply the operation
//!   again, and may report that the outcome is unknown.
//! - A non-idempotent operation without a session is sent at most once. If that attempt fails, the
//!   caller gets [`Status::Unavailable`] and the outcome is unknown.
//!
//! Operations in the first two groups are resent to the next member after a connection failure or
//! an `Unavailable` result, and are *hedged* (also sent to a second member) if a member is slow
//! (see [`super::hedging`]). The first conclusive result completes the operation, and later results
//! are ignored. An operation that reaches its deadline fails with `Unavailable`, and its outcome is
//! unknown. The same holds if a member rejects a retry before the ledger has seen it, for example
//! because a permission was revoked: that rejection says nothing about the earlier attempts.
//!
//! Before the client uses a connection, it *attaches* its sessions to that connection by presenting
//! their session secrets. The member pushes the sessions' events, such as a granted or lost lock,
//! and the client accepts them only from the attached connection. Events may be lost while the
//! client switches connections, so [`SessionListener::reconnected`] is called after each switch.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::first_attempts::FirstAttempts;
use super::hedging::{HedgedCall, Progress};
use super::latency::ResponseLatency;
use super::targets::{MemberTargets, TargetId};
use super::wire::{
    self, CALL, ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, Member, SessionEvent,
};
use crate::base::sync::lock;
use crate::base::{Error, Result, Rng, SeededRng, SessionId, Status, task};
use crate::ledger::{Op, Outcome, REQUEST_NAMES_MAX, Rejection, Request};
use crate::net::{self, Connection, ConnectionClass, Net, Party};

/// Approximate maximum size of a batch, in bytes.
const BATCH_BYTES: usize = 256 << 10;
/// Normal limit on in-flight batches. At the limit, operations accumulate into the next batch.
pub(super) const BATCHES_IN_FLIGHT: usize = 4;
/// Minimum interval between extra batches. Each normal batch occupies one of [`BATCHES_IN_FLIGHT`]
/// *slots*. If no slot becomes free within the interval, an extra batch is sent without a slot,
/// because waiting longer would add up to a round trip to each operation.
const BATCH_INTERVAL: Duration = Duration::from_millis(3);
/// How long a request waits for an address to connect before trying the next one. The connection
/// attempt continues in the background.
const CONNECT_WAIT: Duration = Duration::from_millis(100);
/// Maximum delay between retries.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(30);
/// Minimum interval between DNS lookups for further member addresses.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);

/// Completion callback, which receives the operation as it was sent and its result. The callback
/// runs at most once and must not block. It runs on the link's thread, or on a thread that submits
/// an operation, waits for one, or closes the link.
pub type RequestCallback = Box<dyn FnOnce(Request, Result<Outcome>) + Send>;

/// Receives a link's events. Its methods run on the link's thread and must not block.
pub trait SessionListener: Send + Sync + 'static {
    /// Returns this process's sessions, each with the secret that it was opened with.
    fn sessions(&self) -> Vec<(SessionId, u128)>;
    /// Handles session and watch events.
    fn events(&self, events: Vec<SessionEvent>);
    /// Called when a connection to `member` closes.
    fn disconnected(&self, member: &str) {
        let _ = member;
    }
    /// Called repeatedly while the members refuse to reconnect this client.
    fn refused(&self, error: &Error) {
        let _ = error;
    }
    /// Called after the sessions are attached to a new connection. Events that occurred while the
    /// link was disconnected are not redelivered.
    fn reconnected(&self);
}

pub(super) struct PendingOperation {
    pub request: Request,
    pub deadline: Instant,
    pub done: RequestCallback,
    /// Number of times that the operation has been sent.
    pub attempts: u32,
}

impl PendingOperation {
    pub fn complete(self, result: Result<Outcome>) {
        debug_assert!(
            self.attempts <= 1 || self.request.is_idempotent(),
            "an operation that is unsafe to retry is sent once"
        );
        (self.done)(self.request, result);
    }
}

#[derive(Default)]
pub(super) struct OperationQueue {
    pub waiting: VecDeque<PendingOperation>,
    pub in_flight: usize,
    /// Last sequence number assigned in each session.
    pub last_seq: HashMap<SessionId, u64>,
    pub close_error: Option<Error>,
    pub first_attempts: FirstAttempts,
}

impl OperationQueue {
    /// Assigns a sequence number to a non-idempotent session operation, so that the ledger can
    /// deduplicate retries. Numbers must be assigned in send order.
    pub fn assign_seq(&mut self, request: &mut Request) {
        if request.session.0 != 0 && !request.is_idempotent() {
            request.seq = self.next_seq(request.session);
        }
    }

    pub fn next_seq(&mut self, session: SessionId) -> u64 {
        let last = self.last_seq.entry(session).or_default();
        *last += 1;
        *last
    }
}

/// State shared between the link's thread and its callers.
pub(super) struct RequestDispatcher {
    pub timeout: Duration,
    pub listener: Arc<dyn SessionListener>,
    pub queue: Mutex<OperationQueue>,
    pub submitted: Notify,
    /// Notified when [`FirstAttempts`] needs its timer earlier.
    pub timer_changed: Notify,
    /// Held while a borrower completes operations, so that closing can wait for it.
    pub completing: Mutex<()>,
    /// The runtime of the link's thread.
    pub runtime: OnceLock<Handle>,
    pub targets: Mutex<MemberTargets>,
    pub net: OnceLock<Net>,
    /// ID of the connection whose events are accepted, or 0 for none. This field is set when
    /// attaching starts, whereas `ready` is set when attaching has finished.
    pub attached: AtomicU64,
    /// ID of the connection to which all sessions are attached, or 0 for none. Must be reset before
    /// `attached` switches to another connection, because the old connection's events are dropped
    /// from then on.
    pub ready: AtomicU64,
    /// Incremented whenever a session is opened on a connection other than `ready`.
    pub opened_elsewhere: AtomicU64,
    pub attaching: tokio::sync::Mutex<()>,
    pub is_reconnecting: AtomicBool,
    pub slots: Arc<Semaphore>,
    pub latency: Mutex<ResponseLatency>,
    /// Source of retry jitter.
    pub rng: Mutex<SeededRng>,
    /// The Raft term and member list, as last reported by a member.
    pub members: Mutex<(u64, Vec<Member>)>,
}

/// A failure to obtain a usable connection.
pub(super) struct ConnectError {
    /// The member address (*target*) to fail over from, or `None` if the member may be healthy.
    pub target: Option<TargetId>,
    /// `None` if the connection attempt is still in progress.
    pub cause: Option<Error>,
}

impl ConnectError {
    fn at(target: TargetId, cause: Error) -> ConnectError {
        ConnectError { target: Some(target), cause: Some(cause) }
    }

    fn transient(cause: &'static str) -> ConnectError {
        ConnectError { target: None, cause: Some(unavailable(cause)) }
    }
}

#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

pub(super) fn unavailable(reason: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Status::Unavailable, reason)
}

pub(super) fn peer_name(connection: &Connection) -> String {
    match &connection.remote().hello.party {
        Party::Node(name) | Party::Client(name) => name.clone(),
    }
}

/// Returns whether the operation can remain queued for a lock after its response is sent.
fn may_wait(request: &Request) -> bool {
    matches!(
        &request.op,
        Op::Acquire { wait_ms: Some(_), .. } | Op::AcquireAll { wait_ms: Some(_), .. }
    )
}

impl RequestDispatcher {
    pub fn queue(&self) -> MutexGuard<'_, OperationQueue> {
        // No callback runs under this lock.
        lock(&self.queue)
    }

    pub fn targets(&self) -> MutexGuard<'_, MemberTargets> {
        lock(&self.targets)
    }

    /// Sends the queued renewals, without a slot and apart from the other operations. A member
    /// answers a batch as a whole, and only its renewals skip the member's backlog.
    fn send_renewals(self: &Arc<RequestDispatcher>) {
        let mut queue = self.queue();
        let count = queue.waiting.partition_point(|next| next.request.op == Op::RenewSession);
        let batch = Vec::from_iter(queue.waiting.drain(..count.min(wire::OPERATIONS_MAX)));
        self.start_batch(queue, batch, None);
    }

    /// Sends the oldest queued operations.
    fn send_next_batch(self: &Arc<RequestDispatcher>, slot: Option<OwnedSemaphorePermit>) {
        let mut queue = self.queue();
        let (mut batch, mut bytes, mut names) = (Vec::new(), 0, 0);
        while let Some(next) = queue.waiting.front() {
            bytes += next.request.encoded_len();
            names += next.request.names_to_check();
            let is_large = bytes > BATCH_BYTES || names > REQUEST_NAMES_MAX;
            if !batch.is_empty() && (batch.len() >= wire::OPERATIONS_MAX || is_large) {
                break;
            }
            batch.extend(queue.waiting.pop_front());
        }
        self.start_batch(queue, batch, slot);
    }

    /// Runs `work` on the link's thread, unless the link closes first.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = self.runtime.get() {
            drop(task::spawn_on(runtime, work));
        }
    }

    pub fn latency(&self) -> MutexGuard<'_, ResponseLatency> {
        lock(&self.latency)
    }

    /// See [`Rng::jitter`].
    pub fn jitter(&self, limit: Duration) -> Duration {
        lock(&self.rng).jitter(limit)
    }

    /// Returns the current target (the member address in use) and its connection. Attaches all
    /// sessions to the connection if necessary.
    pub async fn connection(
        self: &Arc<RequestDispatcher>,
    ) -> std::result::Result<(TargetId, Connection), ConnectError> {
        let net =
            self.net.get().ok_or_else(|| ConnectError::transient("the client is starting"))?;
        let (target, peer) = self.targets().current(net);
        let connecting = peer.connection(ConnectionClass::Client, CONNECT_WAIT * 2);
        let Ok(connected) = tokio::time::timeout(CONNECT_WAIT, connecting).await else {
            return Err(ConnectError { target: Some(target), cause: None });
        };
        let connection = connected.map_err(|error| ConnectError::at(target, error))?;
        if self.ready.load(SeqCst) != connection.id() {
            // Attach in a separate task. The caller drops this future if an earlier attempt of its
            // request succeeds. If that cancelled the attach halfway, the client would lose the
            // events of both the old and the new connection.
            let (dispatcher, connection) = (self.clone(), connection.clone());
            let attached = task::spawn(async move { dispatcher.attach(target, &connection).await });
            attached.await.map_err(|_| ConnectError::transient("the client is closing"))??;
        }
        Ok((target, connection))
    }

    /// Reattaches the sessions to any reachable member, in the background. This must not wait for
    /// the next request, because even an idle client needs the events that report a lost lock or
    /// session.
    pub fn reconnect(self: &Arc<RequestDispatcher>) {
        if self.is_reconnecting.swap(true, SeqCst) {
            return;
        }
        let dispatcher = self.clone();
        drop(task::spawn(async move {
            let is_detached =
                || dispatcher.attached.load(SeqCst) == 0 || dispatcher.ready.load(SeqCst) == 0;
            while dispatcher.queue().close_error.is_none() && is_detached() {
                if let Err(failed) = dispatcher.connection().await {
                    failed
                        .target
                        .into_iter()
                        .for_each(|target| dispatcher.targets().fail_over(target));
                    let error = dispatcher.targets().error();
                    if let Some(error) = error.filter(|error| error.status() == Status::Refused) {
                        dispatcher.listener.refused(&error);
                    }
                }
                if is_detached() {
                    tokio::time::sleep(dispatcher.jitter(RETRY_DELAY)).await;
                }
            }
            dispatcher.is_reconnecting.store(false, SeqCst);
        }));
    }

    /// Attaches all sessions to a connection.
    async fn attach(
        self: &Arc<RequestDispatcher>,
        target: TargetId,
        connection: &Connection,
    ) -> std::result::Result<(), ConnectError> {
        let timeout = self.latency().longest_wait();
        let Ok(_guard) = tokio::time::timeout(timeout, self.attaching.lock()).await else {
            return Err(ConnectError::transient("another call is still attaching the sessions"));
        };
        if self.ready.load(SeqCst) == connection.id() {
            return Ok(());
        }
        if self.targets().current_id() != target {
            // While we waited for the mutex, another call failed over or switched to the leader.
            return Err(ConnectError::transient("the client has switched to another member"));
        }
        // The previous connection's events are about to be dropped, so reusing that connection will
        // require attaching the sessions again.
        self.ready.store(0, SeqCst);
        // Set before sending the request, so that no event that follows the response is missed.
        self.attached.store(connection.id(), SeqCst);
        loop {
            let opened_before = self.opened_elsewhere.load(SeqCst);
            if let Err(error) =
                self.send_attach(connection, self.listener.sessions(), timeout).await
            {
                self.attached.store(0, SeqCst);
                // Fail over before releasing the mutex, so that the next caller skips this member.
                self.targets().fail_over(target);
                self.reconnect();
                return Err(ConnectError::at(target, error));
            }
            // Repeat if a session was opened on another connection meanwhile. That session may have
            // been missing from the list just sent.
            if self.opened_elsewhere.load(SeqCst) == opened_before {
                break;
            }
        }
        self.ready.store(connection.id(), SeqCst);
        self.listener.reconnected();
        self.refresh_members(connection.clone());
        Ok(())
    }

    /// Sends `Attach` requests for `sessions`, in chunks.
    async fn send_attach(
        &self,
        connection: &Connection,
        mut sessions: Vec<(SessionId, u128)>,
        timeout: Duration,
    ) -> Result<()> {
        loop {
            let rest = sessions.split_off(sessions.len().min(wire::OPERATIONS_MAX));
            self.send(connection, &ClientRequest::Attach { sessions }, timeout).await?;
            if rest.is_empty() {
                return Ok(());
            }
            sessions = rest;
        }
    }

    /// Refreshes the cached term and member list in the background.
    pub fn refresh_members(self: &Arc<RequestDispatcher>, connection: Connection) {
        let dispatcher = self.clone();
        self.spawn(async move {
            let response = dispatcher
                .send(&connection, &ClientRequest::Query(ClientQuery::Members), dispatcher.timeout)
                .await;
            if let Ok(ClientResponse {
                query_result: Some(ClientQueryResult::Members(term, mut members)),
                ..
            }) = response
            {
                // Do not cache health: the cache is not refreshed when a member's health changes.
                members.iter_mut().for_each(|member| member.health = net::MemberHealth::Unknown);
                if !members.is_empty() {
                    dispatcher
                        .targets()
                        .set_members(members.iter().map(|m| m.address.clone()).collect());
                }
                *lock(&dispatcher.members) = (term, members);
            }
        });
    }

    /// Resolves the configured DNS names, and adds each resulting address as a target. A connection
    /// to the name itself reaches only one of these addresses, and the node there may accept
    /// connections but be unable to serve requests.
    pub async fn resolve_targets(&self) {
        let Some(net) = self.net.get() else { return };
        let configured = self.targets().configured();
        let resolved = join_all(configured.iter().map(|address| net.resolve(address))).await;
        let records = resolved.into_iter().flatten().filter(|records| records.len() > 1);
        self.targets().add_all(records.flatten());
    }

    /// Calls [`RequestDispatcher::resolve_targets`] whenever failover has tried the last target.
    pub async fn resolve_on_failure(self: Arc<RequestDispatcher>) {
        let exhausted = self.targets().exhausted();
        loop {
            exhausted.notified().await;
            self.resolve_targets().await;
            tokio::time::sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// Sends a request and returns the response. If a query's response exceeds the message size
    /// limit, the query is retried once as a `LongQuery`, whose response is chunked.
    ///
    /// A query that the member's release cannot decode fails with [`Status::Unsupported`], and is
    /// not sent.
    pub async fn send(
        &self,
        connection: &Connection,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse> {
        if let ClientRequest::Query(ClientQuery::Ledger(query) | ClientQuery::LocalLedger(query)) =
            request
            && query.feature_level() > connection.remote().hello.level()
        {
            return Err(query.feature_level().unsupported_error(&peer_name(connection)));
        }
        let options = net::CallOptions::new(CALL, timeout);
        let response =
            match (connection.call(options, &wire::encode_request(request)?).await, request) {
                (Err(error), ClientRequest::Query(query)) if error.status() == Status::Limit => {
                    let long = wire::encode_request(&ClientRequest::LongQuery(query.clone()))?;
                    let options =
                        net::CallOptions { response_cap: Some(wire::LONG_RESPONSE_MAX), ..options };
                    connection.call(options, &long).await
                }
                (response, _) => response,
            };
        wire::decode_response(&response?)
    }

    /// Switches to the leader if a connection to it is already open, and otherwise starts
    /// connecting to the leader. `leader` is the leader address reported by the member at the other
    /// end of `from`.
    pub fn prefer_leader(self: &Arc<RequestDispatcher>, leader: Option<String>, from: &Connection) {
        let Some(net) = self.net.get() else { return };
        let name = peer_name(from);
        let members = lock(&self.members);
        let is_cached = members.1.iter().any(|m| {
            m.leader && leader.as_ref().map_or(m.name == name, |address| m.address == *address)
        });
        drop(members);
        if !is_cached {
            self.refresh_members(from.clone());
        }
        if let Some(leader) = leader {
            self.targets().prefer(net, leader);
        }
    }

    /// Sends and retries a batch until every operation has completed or reached its deadline.
    pub async fn send_batch(self: Arc<RequestDispatcher>, batch: Vec<PendingOperation>) {
        let hedge_delay = self.latency().hedge_delay();
        let call = HedgedCall::new(self.clone(), hedge_delay);
        self.finish_batch(batch, call).await;
    }

    /// Each attempt of `call` is tagged with the indexes of the operations that it sends.
    pub async fn finish_batch(
        self: Arc<RequestDispatcher>,
        batch: Vec<PendingOperation>,
        mut call: HedgedCall<Vec<usize>>,
    ) {
        // A completed operation is replaced by `None`.
        let mut batch: Vec<Option<PendingOperation>> = batch.into_iter().map(Some).collect();
        while let Some(deadline) = batch.iter().flatten().map(|p| p.deadline).min() {
            match call.next(deadline).await {
                Progress::Deadline => {
                    let error = call.timeout_error("; outcome unknown");
                    let now = now();
                    self.fail_where(&mut batch, &error, |p| p.deadline <= now);
                }
                Progress::Connected(connection) => {
                    self.reject_unsupported(&mut batch, &connection);
                    // Never resend an operation that is unsafe to retry. Such an operation keeps
                    // waiting for the response to its first attempt. (`is_idempotent` is also true
                    // for an operation with a sequence number.)
                    let selected =
                        batch.iter_mut().enumerate().filter_map(|(position, pending)| {
                            let pending = pending
                                .as_mut()
                                .filter(|p| p.attempts == 0 || p.request.is_idempotent())?;
                            pending.attempts += 1;
                            Some((position, pending.request.clone()))
                        });
                    let (positions, ops): (Vec<_>, Vec<_>) = selected.unzip();
                    let latest_deadline = batch.iter().flatten().map(|p| p.deadline).max();
                    if let Some(latest_deadline) = latest_deadline.filter(|_| !ops.is_empty()) {
                        let timeout_ms =
                            latest_deadline.saturating_duration_since(now()).as_millis() as u64;
                        call.send(
                            positions,
                            connection,
                            ClientRequest::Run { ops, timeout_ms },
                            latest_deadline,
                        );
                    }
                }
                Progress::Finished(positions, connection, response) => {
                    let response = response.and_then(|response| {
                        if response.results.len() == positions.len() {
                            return Ok(response);
                        }
                        Err(Error::new(
                            Status::Internal,
                            "the member returned the wrong number of results",
                        ))
                    });
                    let retry = match response {
                        Ok(response) => {
                            self.apply_response(&mut batch, &positions, response, &connection)
                        }
                        Err(error) => {
                            // The member may still have executed the operations.
                            let text = format!("{}; outcome unknown", error.message());
                            for &position in &positions {
                                let slot = &mut batch[position..=position];
                                let unknown = unavailable(text.clone());
                                self.fail_where(slot, &unknown, |p| !p.request.is_idempotent());
                            }
                            Some(error)
                        }
                    };
                    retry.into_iter().for_each(|error| call.record_error(error));
                }
            }
        }
    }

    /// Completes the operations for which one attempt returned a final result. Returns an error if
    /// any operation must be retried.
    fn apply_response(
        self: &Arc<RequestDispatcher>,
        batch: &mut [Option<PendingOperation>],
        positions: &[usize],
        response: ClientResponse,
        from: &Connection,
    ) -> Option<Error> {
        let (mut retry, mut completed) = (None, Vec::with_capacity(positions.len()));
        for (&position, result) in positions.iter().zip(response.results) {
            // A concurrent attempt may already have completed this operation.
            let Some(PendingOperation { request, attempts, .. }) = &batch[position] else {
                continue;
            };
            let result = match result.map_err(Error::from) {
                // `OutcomeEvicted` means that the ledger has discarded the result of the first
                // attempt, and is normally an error. For an acquire that may wait and for a
                // release, the outcome is passed on unchanged, because the session can recover by
                // cancelling the wait or repeating the release.
                Ok(Outcome::Rejected(Rejection::OutcomeEvicted))
                    if !may_wait(request) && !matches!(request.op, Op::Release { .. }) =>
                {
                    Err(Rejection::OutcomeEvicted.into())
                }
                Err(error) if error.status() == Status::Unavailable && request.is_idempotent() => {
                    retry = Some(error);
                    continue;
                }
                result if *attempts > 1 => request.result_of_retry(result),
                result => result,
            };
            completed.extend(batch[position].take().map(|pending| (pending, result)));
        }
        self.queue().in_flight -= completed.len();
        let opens_session = |outcome: &Outcome| {
            matches!(outcome, Outcome::Session { .. } | Outcome::TakenOver { .. })
        };
        let opened = completed.iter().any(|(_, result)| result.as_ref().is_ok_and(opens_session));
        completed.into_iter().for_each(|(pending, result)| pending.complete(result));
        if opened && self.ready.load(SeqCst) != from.id() {
            // The link has switched connections, and the new session is not attached to the current
            // connection.
            self.opened_elsewhere.fetch_add(1, SeqCst);
            self.ready.store(0, SeqCst);
            self.reconnect();
        }
        if retry.is_none() {
            self.prefer_leader(response.leader, from);
        }
        retry
    }

    /// Fails operations that are too new for the member's release (its feature level). A single
    /// undecodable operation would make the member reject the whole batch.
    fn reject_unsupported(&self, batch: &mut [Option<PendingOperation>], to: &Connection) {
        let level = to.remote().hello.level();
        let newest = batch.iter().flatten().map(|p| p.request.op.feature_level()).max();
        if let Some(newest) = newest.filter(|newest| *newest > level) {
            self.fail_where(batch, &newest.unsupported_error(&peer_name(to)), |p| {
                p.request.op.feature_level() > level
            });
        }
    }

    fn fail_where(
        &self,
        batch: &mut [Option<PendingOperation>],
        error: &Error,
        has_failed: impl Fn(&PendingOperation) -> bool,
    ) {
        for pending in batch.iter_mut().filter_map(|slot| slot.take_if(|p| has_failed(p))) {
            self.queue().in_flight -= 1;
            if pending.attempts == 0 {
                pending.complete(Err(error.clone()));
            } else {
                pending.complete(Err(error.clone().after_unknown_outcome()));
            }
        }
    }

    /// Retries an idempotent request until a member responds or the request timeout expires.
    pub async fn send_with_retries(
        self: Arc<RequestDispatcher>,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        Ok(self.find_responder(request).await?.1)
    }

    /// Like [`RequestDispatcher::send_with_retries`], but also returns the connection to the member
    /// that responded.
    pub async fn find_responder(
        self: Arc<RequestDispatcher>,
        request: ClientRequest,
    ) -> Result<(Connection, ClientResponse)> {
        let deadline = now() + self.timeout;
        let hedge_delay = match request {
            ClientRequest::Query(
                ClientQuery::Ledger(_) | ClientQuery::LocalLedger(_) | ClientQuery::Local(_),
            ) => self.latency().hedge_delay(),
            // Other requests, such as a membership change, may be slow on a healthy member.
            _ => self.latency().longest_wait(),
        };
        let mut call = HedgedCall::new(self, hedge_delay);
        let mut attempts = 0;
        loop {
            match call.next(deadline).await {
                Progress::Deadline => return Err(call.timeout_error("")),
                Progress::Connected(connection) => {
                    attempts += 1;
                    call.send((), connection, request.clone(), deadline)
                }
                Progress::Finished((), _, Err(error)) if error.status() == Status::Unavailable => {
                    call.record_error(error);
                }
                Progress::Finished((), _, Err(error))
                    if attempts > 1 && matches!(request, ClientRequest::Admin(_)) =>
                {
                    return Err(net::AdminCommand::error_of_retry(error));
                }
                Progress::Finished((), connection, response) => return Ok((connection, response?)),
            }
        }
    }

    pub async fn query(
        self: Arc<RequestDispatcher>,
        query: ClientQuery,
    ) -> Result<ClientQueryResult> {
        let missing_result =
            || Error::new(Status::Internal, "the member's response has no query result");
        self.send_with_retries(ClientRequest::Query(query))
            .await?
            .query_result
            .ok_or_else(missing_result)
    }

    pub async fn run(self: Arc<RequestDispatcher>) {
        loop {
            while !self.queue().waiting.is_empty() {
                let slot = self.next_slot().await;
                self.send_renewals();
                self.send_next_batch(slot);
            }
            self.submitted.notified().await;
        }
    }

    /// Waits until the next batch may be sent. Returns `None` if the batch is to be sent without a
    /// slot, because none became free in time.
    async fn next_slot(self: &Arc<RequestDispatcher>) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = self.slots.clone().try_acquire_owned() {
            return Some(slot);
        }
        loop {
            let interval = BATCH_INTERVAL.max(self.latency().peak().unwrap_or_default() / 16);
            match tokio::time::timeout(interval, self.slots.clone().acquire_owned()).await {
                Ok(slot) => return slot.ok(),
                Err(_) if self.queue().in_flight < wire::OPERATIONS_MAX => return None,
                Err(_) => self.send_renewals(),
            }
        }
    }

    pub fn close(&self, reason: &Error) {
        let mut queue = self.queue();
        queue.close_error.get_or_insert_with(|| reason.clone());
        let waiting = std::mem::take(&mut queue.waiting);
        let sent = std::mem::take(&mut queue.first_attempts);
        drop(queue);
        sent.recall_loan();
        waiting.into_iter().for_each(|p| p.complete(Err(reason.clone())));
        drop(sent);
        drop(lock(&self.completing));
    }
}
