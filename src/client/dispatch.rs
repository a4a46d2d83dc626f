//! [`RequestDispatcher`]: sends the operations of a link to a member in batches, takes the
//! answers, and repeats operations with another member.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::hedging::{HedgedCall, Progress};
use super::targets::{MemberTargets, TargetId};
use super::wire::{
    self, CALL, ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, Member, SessionEvent,
};
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status};
use crate::ledger::{Op, Outcome, Refusal, Request};
use crate::net::{self, Connection, ConnectionClass, Net, Party};

/// Approximate maximum size of the operations in one message, bytes.
const BATCH_BYTES: usize = 256 << 10;
/// Number of batches that are normally in flight. Meanwhile operations accumulate for the next one.
pub(super) const UNDER_WAY: usize = 4;
/// Interval at which further batches are sent while responses are slow. Waiting for a free slot
/// would add up to a round trip to each operation.
const BATCH_INTERVAL: Duration = Duration::from_millis(3);
/// Time that a request waits for an address to connect before it tries the next one. The connection
/// attempt itself continues in the background.
const CONNECT_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of sessions that are attached by one message.
const SHOWN_AT_ONCE: usize = 16_384;
/// Pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(20);
/// Minimum time before a request is also sent to another member.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(200);

/// Called once with an operation, as it was sent, and its result. Called on the link's thread
/// or on the thread that submitted the operation. Must not block.
pub type RequestCallback = Box<dyn FnOnce(Request, Result<Outcome>) + Send>;

/// Receiver of a link's events. Its methods are called on the link's thread, and must not
/// block.
pub trait SessionListener: Send + Sync + 'static {
    /// Returns the sessions of this process, each with the number with which it was opened.
    fn sessions(&self) -> Vec<(SessionId, u128)>;
    /// Takes events of the sessions and watches.
    fn news(&self, news: Vec<SessionEvent>);
    /// Called when a connection to this member has ended.
    fn disconnected(&self, member: &str) {
        let _ = member;
    }
    /// Called when the link uses another connection. Events from the time without a connection
    /// are missing.
    fn reconnected(&self);
}

/// An operation that is not answered yet.
pub(super) struct PendingOperation {
    pub request: Request,
    pub deadline: Instant,
    pub done: RequestCallback,
}

impl PendingOperation {
    fn tell(self, result: Result<Outcome>) {
        (self.done)(self.request, result);
    }
}

#[derive(Default)]
pub(super) struct OperationQueue {
    pub waiting: VecDeque<PendingOperation>,
    pub under_way: usize,
    /// Number of the last operation that was numbered, for each session.
    pub numbers: HashMap<SessionId, u64>,
    pub ended: Option<Error>,
}

impl OperationQueue {
    /// Numbers an operation that must not be applied twice, so that its session recognizes a
    /// repetition. Operations must be numbered in the order in which they are sent.
    pub fn number(&mut self, request: &mut Request) {
        if request.session.0 != 0 && !request.may_repeat() {
            let last = self.numbers.entry(request.session).or_default();
            *last += 1;
            request.seq = *last;
        }
    }
}

/// State that the link's thread shares with the users of the link.
pub(super) struct RequestDispatcher {
    pub timeout: Duration,
    pub listener: Arc<dyn SessionListener>,
    pub queue: Mutex<OperationQueue>,
    pub stirred: Notify,
    pub targets: Mutex<MemberTargets>,
    pub net: OnceLock<Net>,
    /// Number of the connection whose events are accepted; 0 for none.
    pub attached: AtomicU64,
    /// Number of the connection to which all sessions are attached; 0 for none. Events of
    /// another connection are not accepted, so this is reset before `attached` changes to
    /// another one.
    pub ready: AtomicU64,
    /// Number of times that sessions were opened over another connection than `ready`.
    pub opened_elsewhere: AtomicU64,
    pub attaching: tokio::sync::Mutex<()>,
    pub is_reconnecting: AtomicBool,
    pub slots: Arc<Semaphore>,
    /// Recent peak of the response time. Rises at once and decays slowly.
    pub latency: Mutex<Duration>,
    /// The term and the members, as a member last reported them.
    pub members: Mutex<(u64, Vec<Member>)>,
}

/// A failure to obtain a usable connection.
pub(super) struct ConnectError {
    /// The address to leave; `None` if the member may be healthy.
    pub target: Option<TargetId>,
    /// `None` if the address is still being connected to.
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

pub(super) fn unavailable(why: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Status::Unavailable, why)
}

pub(super) fn name_of(connection: &Connection) -> String {
    match &connection.remote().hello.party {
        Party::Node(name) | Party::Client(name) => name.clone(),
    }
}

/// Returns whether an operation may wait in the cluster after its answer.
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

    fn take(&self) -> Vec<PendingOperation> {
        let mut queue = self.queue();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(next) = queue.waiting.front() {
            bytes += next.request.weight();
            if !batch.is_empty() && (batch.len() >= wire::OPERATIONS_MAX || bytes > BATCH_BYTES) {
                break;
            }
            batch.extend(queue.waiting.pop_front());
        }
        queue.under_way += batch.len();
        batch
    }

    /// Returns how long a request waits for one member before it is also sent to the next.
    pub fn hedge_delay(&self) -> Duration {
        let measured = (*lock(&self.latency) * 3 / 2).min(self.timeout * 2 / 3);
        (self.timeout / 3).max(measured).max(HEDGE_DELAY_MIN)
    }

    pub fn record_latency(&self, sample: Duration) {
        let mut latency = lock(&self.latency);
        *latency = sample.max((*latency * 7 + sample) / 8);
    }

    /// Returns the connection in use, with all sessions attached, and its address.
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
        if self.ready.load(SeqCst) != connection.number() {
            // In a task of its own: the caller stops waiting if an earlier attempt succeeds, and a
            // half-finished attachment would drop the events of both connections.
            let (shared, connection) = (self.clone(), connection.clone());
            let attached = tokio::spawn(async move { shared.attach(target, &connection).await });
            attached.await.map_err(|_| ConnectError::transient("the client is closing"))??;
        }
        Ok((target, connection))
    }

    /// Attaches the sessions to some member in the background. A client that sends no requests must
    /// still learn of its losses.
    pub fn reconnect(self: &Arc<RequestDispatcher>) {
        if self.is_reconnecting.swap(true, SeqCst) {
            return;
        }
        let shared = self.clone();
        drop(tokio::spawn(async move {
            let is_detached =
                || shared.attached.load(SeqCst) == 0 || shared.ready.load(SeqCst) == 0;
            while shared.queue().ended.is_none() && is_detached() {
                if let Err(failed) = shared.connection().await {
                    failed.target.into_iter().for_each(|target| shared.targets().leave(target));
                }
                if is_detached() {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            shared.is_reconnecting.store(false, SeqCst);
        }));
    }

    /// Attaches all sessions to a connection.
    async fn attach(
        self: &Arc<RequestDispatcher>,
        target: TargetId,
        connection: &Connection,
    ) -> std::result::Result<(), ConnectError> {
        let limit = self.hedge_delay();
        let Ok(_one) = tokio::time::timeout(limit, self.attaching.lock()).await else {
            return Err(ConnectError::transient("another call is still attaching the sessions"));
        };
        if self.ready.load(SeqCst) == connection.number() {
            return Ok(());
        }
        if self.targets().current_id() != target {
            // A call that waited for this one has failed there, or has found the leader.
            return Err(ConnectError::transient("another member is in use by now"));
        }
        // Events of the previous connection are not accepted any more. If that connection is
        // used again, the sessions must be attached to it anew.
        self.ready.store(0, SeqCst);
        // Before the request, so that no event that follows the answer is missed.
        self.attached.store(connection.number(), SeqCst);
        loop {
            let elsewhere = self.opened_elsewhere.load(SeqCst);
            if let Err(error) = self.show(connection, self.listener.sessions(), limit).await {
                self.attached.store(0, SeqCst);
                // Before the next call tries the same.
                self.targets().leave(target);
                self.reconnect();
                return Err(ConnectError::at(target, error));
            }
            if self.opened_elsewhere.load(SeqCst) == elsewhere {
                break;
            }
        }
        self.ready.store(connection.number(), SeqCst);
        self.listener.reconnected();
        self.learn(connection.clone());
        Ok(())
    }

    /// Attaches sessions to a connection.
    async fn show(
        &self,
        connection: &Connection,
        mut sessions: Vec<(SessionId, u128)>,
        limit: Duration,
    ) -> Result<()> {
        loop {
            let rest = sessions.split_off(sessions.len().min(SHOWN_AT_ONCE));
            self.ask(connection, &ClientRequest::Attach { sessions }, limit).await?;
            if rest.is_empty() {
                return Ok(());
            }
            sessions = rest;
        }
    }

    /// Asks for the term and the members, in the background.
    fn learn(self: &Arc<RequestDispatcher>, connection: Connection) {
        let shared = self.clone();
        drop(tokio::spawn(async move {
            let answer = shared
                .ask(&connection, &ClientRequest::Query(ClientQuery::Members), shared.timeout)
                .await;
            if let Ok(ClientResponse {
                query_result: Some(ClientQueryResult::Members(term, members)),
                ..
            }) = answer
            {
                if !members.is_empty() {
                    shared
                        .targets()
                        .set_members(members.iter().map(|m| m.address.clone()).collect());
                }
                *lock(&shared.members) = (term, members);
            }
        }));
    }

    /// Sends a request and returns the answer. An answer that is too long for one message is asked
    /// for once more, in parts.
    pub async fn ask(
        &self,
        connection: &Connection,
        ask: &ClientRequest,
        limit: Duration,
    ) -> Result<ClientResponse> {
        let options = net::CallOptions::new(CALL, limit);
        let answer = match (connection.call(options, &wire::encode_request(ask)?).await, ask) {
            (Err(error), ClientRequest::Query(query)) if error.status() == Status::Limit => {
                let long = wire::encode_request(&ClientRequest::LongQuery(query.clone()))?;
                let options =
                    net::CallOptions { answer_cap: Some(wire::LONG_ANSWER_MAX), ..options };
                connection.call(options, &long).await
            }
            (answer, _) => answer,
        };
        wire::decode_response(&answer?)
    }

    /// Changes to the leader once there is a connection to it. `leader` is the address that the
    /// member at `from` has reported.
    fn prefer(self: &Arc<RequestDispatcher>, leader: Option<String>, from: &Connection) {
        let Some(net) = self.net.get() else { return };
        let name = name_of(from);
        let members = lock(&self.members);
        let known = members.1.iter().any(|m| {
            m.leader && leader.as_ref().map_or(m.name == name, |address| m.address == *address)
        });
        drop(members);
        if !known {
            self.learn(from.clone());
        }
        if let Some(leader) = leader {
            self.targets().prefer(net, leader);
        }
    }

    /// Sends operations until all are answered or their deadlines have passed.
    pub async fn deliver(self: Arc<RequestDispatcher>, batch: Vec<PendingOperation>) {
        // An attempt is tagged with the positions of its operations. Answered ones become `None`.
        let mut batch: Vec<Option<PendingOperation>> = batch.into_iter().map(Some).collect();
        let mut call = HedgedCall::<Vec<usize>>::new(self.clone());
        let mut was_sent = false;
        while let Some(deadline) = batch.iter().flatten().map(|p| p.deadline).min() {
            match call.next(deadline).await {
                Progress::Deadline => {
                    let error = call.timed_out("; whether it was done is not known");
                    let now = now();
                    self.fail_where(&mut batch, &error, |p| p.deadline <= now);
                }
                Progress::Connected(connection) => {
                    self.refuse_unreadable(&mut batch, &connection);
                    // An operation that is not idempotent keeps waiting for its first attempt.
                    let selected = batch.iter().enumerate().filter_map(|(position, pending)| {
                        let pending =
                            pending.as_ref().filter(|p| !was_sent || p.request.may_repeat())?;
                        Some((position, pending.request.clone()))
                    });
                    let (positions, ops): (Vec<_>, Vec<_>) = selected.unzip();
                    let last = batch.iter().flatten().map(|p| p.deadline).max();
                    if let Some(last) = last.filter(|_| !ops.is_empty()) {
                        let timeout_ms = last.saturating_duration_since(now()).as_millis() as u64;
                        call.send(
                            positions,
                            connection,
                            ClientRequest::Run { ops, timeout_ms },
                            last,
                        );
                        was_sent = true;
                    }
                }
                Progress::Finished(positions, connection, response) => {
                    let response = response.and_then(|response| {
                        if response.results.len() == positions.len() {
                            return Ok(response);
                        }
                        Err(Error::new(
                            Status::Internal,
                            "a member answered less than it was asked",
                        ))
                    });
                    let retry = match response {
                        Ok(response) => self.settle(&mut batch, &positions, response, &connection),
                        Err(error) => {
                            // The member may have executed the operations all the same.
                            let text =
                                format!("{}; whether it was done is not known", error.message());
                            for &position in &positions {
                                let one = &mut batch[position..=position];
                                let unknown = unavailable(text.clone());
                                self.fail_where(one, &unknown, |p| !p.request.may_repeat());
                            }
                            Some(error)
                        }
                    };
                    retry.into_iter().for_each(|error| call.failed(error));
                }
            }
        }
    }

    /// Delivers the results of one attempt. Returns the error of operations that must be retried.
    fn settle(
        self: &Arc<RequestDispatcher>,
        batch: &mut [Option<PendingOperation>],
        positions: &[usize],
        response: ClientResponse,
        from: &Connection,
    ) -> Option<Error> {
        let (mut retry, mut answered) = (None, Vec::with_capacity(positions.len()));
        for (&position, result) in positions.iter().zip(response.results) {
            // Another attempt may have been faster.
            let Some(PendingOperation { request, .. }) = &batch[position] else { continue };
            let result = match result.map_err(Error::from) {
                // The session knows how to end a wait, and how to release a lock again.
                Ok(Outcome::Refused(Refusal::Forgotten))
                    if !may_wait(request) && !matches!(request.op, Op::Release { .. }) =>
                {
                    Err(Refusal::Forgotten.into())
                }
                Err(error) if error.status() == Status::Unavailable && request.may_repeat() => {
                    retry = Some(error);
                    continue;
                }
                result => result,
            };
            answered.extend(batch[position].take().map(|pending| (pending, result)));
        }
        self.queue().under_way -= answered.len();
        let opens = |outcome: &Outcome| {
            matches!(outcome, Outcome::Session { .. } | Outcome::TakenOver { .. })
        };
        let opened = answered.iter().any(|(_, result)| result.as_ref().is_ok_and(opens));
        answered.into_iter().for_each(|(pending, result)| pending.tell(result));
        if opened && self.ready.load(SeqCst) != from.number() {
            // Another connection is in use by now, and the new session is not attached to it.
            self.opened_elsewhere.fetch_add(1, SeqCst);
            self.ready.store(0, SeqCst);
            self.reconnect();
        }
        if retry.is_none() {
            self.prefer(response.leader, from);
        }
        retry
    }

    /// Fails the operations that the member's release cannot decode. One of them would make it
    /// reject the whole message.
    fn refuse_unreadable(&self, batch: &mut [Option<PendingOperation>], to: &Connection) {
        let level = to.remote().hello.level();
        let newest = batch.iter().flatten().map(|p| p.request.op.since()).max();
        if let Some(newest) = newest.filter(|newest| *newest > level) {
            self.fail_where(batch, &newest.missing_on(&name_of(to)), |p| {
                p.request.op.since() > level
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
            self.queue().under_way -= 1;
            pending.tell(Err(error.clone()));
        }
    }

    /// Sends an idempotent request until a member answers it or the request timeout expires.
    pub async fn ask_any(
        self: Arc<RequestDispatcher>,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        let deadline = now() + self.timeout;
        let mut call = HedgedCall::new(self);
        loop {
            match call.next(deadline).await {
                Progress::Deadline => return Err(call.timed_out("")),
                Progress::Connected(connection) => {
                    call.send((), connection, request.clone(), deadline)
                }
                Progress::Finished((), _, Err(error)) if error.status() == Status::Unavailable => {
                    call.failed(error);
                }
                Progress::Finished((), _, response) => return response,
            }
        }
    }

    pub async fn query(
        self: Arc<RequestDispatcher>,
        query: ClientQuery,
    ) -> Result<ClientQueryResult> {
        let nothing = || Error::new(Status::Internal, "a member answered a query without a result");
        self.ask_any(ClientRequest::Query(query)).await?.query_result.ok_or_else(nothing)
    }

    pub async fn pump(self: Arc<RequestDispatcher>) {
        loop {
            while !self.queue().waiting.is_empty() {
                let slot = self.next_slot().await;
                let batch = self.take();
                let shared = self.clone();
                drop(tokio::spawn(async move {
                    shared.deliver(batch).await;
                    drop(slot);
                }));
            }
            self.stirred.notified().await;
        }
    }

    /// Waits until the next batch may be sent. Returns its slot, if one became free in time.
    async fn next_slot(&self) -> Option<OwnedSemaphorePermit> {
        loop {
            let interval = BATCH_INTERVAL.max(*lock(&self.latency) / 16);
            match tokio::time::timeout(interval, self.slots.clone().acquire_owned()).await {
                Ok(slot) => return slot.ok(),
                Err(_) if self.queue().under_way < wire::OPERATIONS_MAX => return None,
                Err(_) => {}
            }
        }
    }

    pub fn end(&self, why: &Error) {
        let mut queue = self.queue();
        queue.ended.get_or_insert_with(|| why.clone());
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        waiting.into_iter().for_each(|p| p.tell(Err(why.clone())));
    }
}
