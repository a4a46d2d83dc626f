//! The client engine, for a process that uses a cluster without being a member. It forwards
//! operations to a member and receives events for its own sessions.
//!
//! An acquire that has to wait gets the response `Queued`, and its result arrives later as an
//! event. Until then, its completion callback is parked: stored under the request's ID.
//!
//! # Reconnection
//!
//! Members do not buffer events, so a disconnected client can miss a grant, the loss of a lock or a
//! watch update. After each reconnect the client resynchronizes:
//!
//! 1. It registers its watches again. Each watch receives the current state and reports the
//!    differences from the last state that it saw.
//! 2. It checks with a linearizable read which of its waiting acquires are still queued, and
//!    resends the others with their original sequence numbers. The ledger deduplicates such a
//!    request, so the lock is not acquired twice, and the response says how the wait has ended.
//! 3. It checks every grant that it believes it holds with a linearizable read, and reports a grant
//!    that no longer exists as lost.
//!
//! Step 2 covers only acquires that are already known to be waiting. If the `Queued` response to an
//! acquire arrives after the reconnect, step 2 has missed that acquire. The client therefore
//! records its number of reconnects when it submits an acquire. If that number has changed when
//! `Queued` arrives, the acquire is checked.
//!
//! A slow cluster makes its clients change their member. A reconnect must therefore cost no write
//! for anything that is unchanged, or the clients would slow the cluster down further.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak, mpsc};
use std::time::Duration;

use super::backend::{GRANTS_PER_QUERY, Receipt, wait_id};
use super::delivery::OutcomeDelivery;
use super::{
    Backend, ClusterEngine, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead,
    QueryCompletion, SessionRequestId,
};
use crate::base::interrupt::receive_within;
use crate::base::response_reader::ResponseReader;
use crate::base::sync::lock;
use crate::base::{Error, Key, LedgerLimit, Result, SessionId, Status, Token};
use crate::client::{
    ClientQuery, ClientQueryResult, ClientRequest, ClusterLink, ClusterLinkOptions,
    ClusterLinkStatus, Member, MemberReport, SessionEvent, SessionListener,
};
use crate::ledger::{
    Event, GrantId, GrantStatus, HolderChange, KeyPattern, LedgerCounts, LockView, Op, Outcome,
    Query, QueryResult, Rejection, Request, TerminationReason, WaitId, WatchStart,
};
use crate::net::AdminCommand;

/// Delay before retrying a resent acquire or a check while the cluster is unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying a failed watch registration.
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
struct OwnedSession {
    /// The secret with which the session was opened. Proves ownership after a reconnect.
    secret: u128,
    /// Grants that this process believes the session holds.
    held: HashMap<Token, HeldGrant>,
}

struct HeldGrant {
    key: Key,
    /// ID of the request that received the grant.
    req: u64,
}

#[derive(Default)]
struct ClientEngineState {
    sessions: HashMap<SessionId, OwnedSession>,
    /// Acquires that are queued in the cluster, as originally sent.
    waits: HashMap<SessionRequestId, Request>,
    /// Acquires that may wait, but have no response yet. Their grant can overtake that response.
    unanswered: HashMap<SessionRequestId, Request>,
    /// The subset of `waits` with a resend in progress.
    resending: HashSet<SessionRequestId>,
    /// Incremented on every reconnect.
    connection_count: u64,
    /// Partially received initial states of watches.
    initial_states: HashMap<KeyPattern, Vec<HolderChange>>,
    /// Patterns for which a `Watch` or `Unwatch` request to the member is in flight. The flag is
    /// set if a local watch on the pattern may have been opened or closed since that request was
    /// sent. Another request is then needed.
    reconciling: HashMap<KeyPattern, bool>,
    /// Revision (sequence number) of the last watch update. Assigned locally, because revisions
    /// from different members are not comparable.
    revision: u64,
}

impl ClientEngineState {
    fn assign_revision(&mut self, mut change: HolderChange) -> HolderChange {
        self.revision += 1;
        change.revision = self.revision;
        change
    }

    /// Stops verifying a grant that the host is giving up. Otherwise a reconnect before the
    /// response would report the grant as lost.
    fn record_request(&mut self, request: &Request) {
        let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) else {
            return;
        };
        match &request.op {
            Op::Release { key, token }
                if held.get(token).is_some_and(|grant| grant.key == *key) =>
            {
                held.remove(token);
            }
            Op::Cancel { req, .. } => held.retain(|_, grant| grant.req != *req),
            _ => {}
        }
    }

    fn record_grant(&mut self, request: &Request, first: Token) {
        let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) else {
            return;
        };
        let (keys, req) = match &request.op {
            Op::Acquire { key, req, .. } => (std::slice::from_ref(key), *req),
            Op::AcquireAll { keys, req, .. } => (keys.as_slice(), *req),
            _ => return,
        };
        for (token, key) in (first.0..).zip(keys) {
            held.insert(Token(token), HeldGrant { key: key.clone(), req });
        }
    }

    /// Updates the local session and grant state from an operation's outcome.
    fn record_outcome(&mut self, request: &Request, outcome: &Outcome) {
        match (outcome, &request.op) {
            (
                Outcome::Session { id, .. } | Outcome::TakenOver { id, .. },
                Op::OpenSession { secret, .. } | Op::TakeOver { secret, .. },
            ) => self.sessions.entry(*id).or_default().secret = *secret,
            (Outcome::Granted { token, .. }, _) => self.record_grant(request, *token),
            (Outcome::Released, Op::HandOver { token, .. }) => {
                if let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) {
                    held.remove(token);
                }
            }
            (Outcome::Closed, _) => drop(self.sessions.remove(&request.session)),
            _ => {}
        }
    }
}

struct ClientEngineCore {
    delivery: OutcomeDelivery,
    state: Mutex<ClientEngineState>,
    link: OnceLock<Weak<ClusterLink>>,
}

impl ClientEngineCore {
    fn state(&self) -> MutexGuard<'_, ClientEngineState> {
        // Mutex poisoning can be ignored: single insertions and removals leave the maps consistent.
        lock(&self.state)
    }

    fn complete(&self, op: SessionRequestId, result: Result<Outcome>) {
        self.state().waits.remove(&op);
        self.delivery.complete(op, result);
        self.delivery.deliver();
    }

    /// Handles the response to a waiting acquire. `connection_count` is the number of reconnects at
    /// the time the request was submitted.
    fn on_acquire_response(
        self: &Arc<ClientEngineCore>,
        op: SessionRequestId,
        request: Request,
        result: Result<Outcome>,
        connection_count: u64,
    ) {
        self.state().unanswered.remove(&op);
        match result {
            // Check that the callback is still parked, because the event that completes the wait
            // may arrive before this response.
            Ok(Outcome::Queued { .. }) if self.delivery.is_parked(op) => {
                let mut state = self.state();
                drop(state.waits.insert(op, request));
                let connection = state.connection_count;
                drop(state);
                if connection != connection_count {
                    // The event that ends the wait may have been lost with the previous connection.
                    self.verify_waits(vec![op], connection);
                }
            }
            Ok(Outcome::Queued { .. }) => {}
            // The ledger has discarded this request's result, so the outcome is unknown. Report an
            // error, so that the session releases the lock in case it was granted.
            Ok(Outcome::Rejected(Rejection::OutcomeEvicted)) => {
                self.complete(op, Err(Rejection::OutcomeEvicted.into()))
            }
            result => {
                if let Ok(outcome) = &result
                    && self.delivery.is_parked(op)
                {
                    self.state().record_outcome(&request, outcome);
                }
                self.complete(op, result);
            }
        }
    }

    /// Resends those of the waiting acquires `ops` that are no longer queued in the ledger. Retries
    /// until the cluster responds, or until a connection after `connection` checks them anew.
    fn verify_waits(self: &Arc<ClientEngineCore>, ops: Vec<SessionRequestId>, connection: u64) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let state = self.state();
        let with_wait = |op: SessionRequestId| {
            let key = requested_keys(state.waits.get(&op)?).first()?.clone();
            Some((op, WaitId { session: op.session, key, req: op.req }))
        };
        let (ops, waits): (Vec<_>, Vec<_>) = ops.into_iter().filter_map(with_wait).unzip();
        if state.connection_count != connection || ops.is_empty() {
            return;
        }
        drop(state);
        let core = self.clone();
        link.query_async(
            ClientQuery::Ledger(Query::Waits(waits)),
            move |response| match response {
                Ok(ClientQueryResult::Ledger(QueryResult::Waits(are_queued))) => {
                    let ended = ops.into_iter().zip(are_queued).filter(|(_, is_queued)| !is_queued);
                    ended.for_each(|(op, _)| core.resend_acquire(op));
                }
                Err(error) if error.status() == Status::Unavailable => {
                    if let Some(link) = core.link.get().and_then(Weak::upgrade) {
                        link.retry_within(RETRY_DELAY, move || core.verify_waits(ops, connection));
                    }
                }
                // During an upgrade, a member may not know the query yet.
                _ => ops.into_iter().for_each(|op| core.resend_acquire(op)),
            },
        );
    }

    /// Resends a waiting acquire with its original sequence number, to learn the status of the
    /// wait. Does nothing if a resend is already in progress.
    fn resend_acquire(self: &Arc<ClientEngineCore>, op: SessionRequestId) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let mut state = self.state();
        let Some(request) = state.waits.get(&op).cloned() else { return };
        debug_assert!(request.is_idempotent(), "a resent acquire must not join the queue twice");
        if !state.resending.insert(op) {
            return;
        }
        let (connection_count, core) = (state.connection_count, self.clone());
        drop(state);
        link.submit(
            request,
            Box::new(move |request, result| {
                if !matches!(&result, Err(e) if e.status() == Status::Unavailable) {
                    core.state().resending.remove(&op);
                    let result = request.result_of_retry(result);
                    core.on_acquire_response(op, request, result, connection_count);
                } else if let Some(link) = core.link.get().and_then(Weak::upgrade) {
                    link.retry_within(RETRY_DELAY, move || {
                        core.state().resending.remove(&op);
                        core.resend_acquire(op);
                    });
                }
            }),
        );
    }

    /// Reports a grant as lost if it is recorded as held in this process, but no longer exists in
    /// the ledger.
    fn reconcile_grant(self: &Arc<ClientEngineCore>, grant: GrantId, status: GrantStatus) {
        let GrantId { session, key, token } = grant;
        if status == GrantStatus::Held {
            return;
        }
        let removed =
            self.state().sessions.get_mut(&session).and_then(|owned| owned.held.remove(&token));
        if removed.is_some() {
            // The event with the real reason was missed, so report the loss as a forced release.
            let reason = TerminationReason::Forced;
            self.delivery.post(vec![Event::Lost { session, key, token, reason }]);
            self.delivery.deliver();
        }
    }

    /// Checks that `grants` still exist in the ledger, and reports missing grants as lost. Retries
    /// until the cluster responds, or until a connection after `connection` checks them anew.
    fn verify_grants(self: &Arc<ClientEngineCore>, mut grants: Vec<GrantId>, connection: u64) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let state = self.state();
        if state.connection_count != connection {
            return;
        }
        grants.retain(|grant| state.sessions.contains_key(&grant.session));
        drop(state);
        if grants.is_empty() {
            return;
        }
        let (core, query) = (self.clone(), ClientQuery::Ledger(Query::Grants(grants.clone())));
        link.query_async(query, move |response| {
            if let Ok(ClientQueryResult::Ledger(QueryResult::Grants(statuses))) = response {
                let results = grants.into_iter().zip(statuses);
                return results.for_each(|(grant, status)| core.reconcile_grant(grant, status));
            }
            tracing::debug!(?response, "cannot verify grants; retrying");
            if let Some(link) = core.link.get().and_then(Weak::upgrade) {
                link.retry_within(RETRY_DELAY, move || core.verify_grants(grants, connection));
            }
        });
    }
}

impl ClientEngineCore {
    /// Forwards watch events to the local watches. Only one thread calls this, which preserves
    /// event order. The state lock is released first, because watch callbacks run from here.
    fn on_watch_event(self: &Arc<Self>, event: SessionEvent) {
        let watches = self.delivery.watches();
        let mut state = self.state();
        let (pattern, is_watched) = match event {
            SessionEvent::WatchInitialState(pattern, chunk, last) => {
                state.initial_states.entry(pattern.clone()).or_default().extend(chunk);
                if !last {
                    return;
                }
                let changes = state.initial_states.remove(&pattern).unwrap_or_default();
                let changes: Vec<HolderChange> =
                    changes.into_iter().map(|change| state.assign_revision(change)).collect();
                let start = WatchStart { floor: state.revision, changes };
                drop(state);
                let is_watched = watches.start_pattern(&pattern, &start);
                (pattern, is_watched)
            }
            SessionEvent::WatchChanges(pattern, chunk) => {
                let changes: Vec<HolderChange> =
                    chunk.into_iter().map(|change| state.assign_revision(change)).collect();
                drop(state);
                let is_watched =
                    changes.iter().all(|change| watches.feed_pattern(&pattern, change));
                (pattern, is_watched)
            }
            _ => return,
        };
        if !is_watched {
            self.reconcile_watch(pattern);
        }
    }

    /// Registers a pattern at the member if this process watches the pattern, and otherwise
    /// unregisters the pattern. The request is retried until the member confirms or rejects it.
    /// Each retry checks again whether the pattern is watched.
    fn reconcile_watch(self: &Arc<Self>, pattern: KeyPattern) {
        let mut state = self.state();
        if let Some(is_outdated) = state.reconciling.get_mut(&pattern) {
            *is_outdated = true;
            return;
        }
        state.reconciling.insert(pattern.clone(), false);
        drop(state);
        self.send_watch_state(pattern, false);
    }

    fn send_watch_state(self: &Arc<Self>, pattern: KeyPattern, is_retry: bool) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let is_watched = self.delivery.watches().is_watched(&pattern);
        let request = if is_watched { ClientRequest::Watch } else { ClientRequest::Unwatch };
        let core = self.clone();
        link.send_async(request(pattern.clone()), move |response| {
            match response {
                Ok(()) => {}
                Err(error) if is_rejection(&error) => {
                    if is_watched {
                        core.delivery.watches().fail_pattern(&pattern, &error);
                    }
                }
                Err(error) => {
                    if is_watched && !is_retry {
                        tracing::info!(?pattern, %error, "cannot register a watch; retrying");
                    }
                    if let Some(link) = core.link.get().and_then(Weak::upgrade) {
                        link.retry_within(WATCH_RETRY_DELAY, move || {
                            core.send_watch_state(pattern, true)
                        });
                    }
                    return;
                }
            }
            let is_outdated = core.state().reconciling.remove(&pattern) == Some(true);
            if is_outdated || core.delivery.watches().is_watched(&pattern) != is_watched {
                core.reconcile_watch(pattern);
            }
        });
    }
}

impl SessionListener for Arc<ClientEngineCore> {
    fn sessions(&self) -> Vec<(SessionId, u128)> {
        self.state().sessions.iter().map(|(id, owned)| (*id, owned.secret)).collect()
    }

    fn events(&self, received: Vec<SessionEvent>) {
        let mut events = Vec::with_capacity(received.len());
        let mut state = self.state();
        for event in received {
            match &event {
                SessionEvent::Granted(session, req, token, _) => {
                    let op = SessionRequestId { session: *session, req: *req };
                    if let Some(request) =
                        state.waits.remove(&op).or_else(|| state.unanswered.remove(&op))
                    {
                        state.record_grant(&request, *token);
                    }
                }
                SessionEvent::WaitEnded(session, req, _) => {
                    drop(state.waits.remove(&SessionRequestId { session: *session, req: *req }))
                }
                SessionEvent::Lost(session, _, token, _) => {
                    if let Some(OwnedSession { held, .. }) = state.sessions.get_mut(session) {
                        held.remove(token);
                    }
                }
                SessionEvent::RevokeRequested(..) => {}
                SessionEvent::WatchInitialState(..) | SessionEvent::WatchChanges(..) => {
                    drop(state);
                    self.on_watch_event(event);
                    state = self.state();
                    continue;
                }
                SessionEvent::SessionEnded(session, _) => {
                    state.sessions.remove(session);
                    if let Some(link) = self.link.get().and_then(Weak::upgrade) {
                        link.forget_session(*session);
                    }
                }
            }
            events.extend(event.into_event());
        }
        drop(state);
        self.delivery.post(events);
        self.delivery.deliver();
    }

    fn disconnected(&self, member: &str) {
        self.delivery.sink().disconnected(member);
    }

    fn refused(&self, error: &Error) {
        let watches = self.delivery.watches();
        for pattern in watches.patterns() {
            watches.fail_pattern(&pattern, error);
        }
    }

    fn reconnected(&self) {
        self.state().initial_states.clear();
        for pattern in self.delivery.watches().patterns() {
            self.reconcile_watch(pattern);
        }
        let mut state = self.state();
        state.connection_count += 1;
        let waiting: Vec<SessionRequestId> = state.waits.keys().copied().collect();
        let held = state.sessions.iter().flat_map(|(&session, owned)| {
            owned.held.iter().map(move |(&token, grant)| GrantId {
                session,
                key: grant.key.clone(),
                token,
            })
        });
        let held: Vec<GrantId> = held.collect();
        let connection = state.connection_count;
        drop(state);
        for page in waiting.chunks(GRANTS_PER_QUERY) {
            self.verify_waits(page.to_vec(), connection);
        }
        for page in held.chunks(GRANTS_PER_QUERY) {
            self.verify_grants(page.to_vec(), connection);
        }
    }
}

/// A client of a cluster. Methods may be called from any thread except those that run completion
/// and event callbacks.
pub struct ClientEngine {
    link: Arc<ClusterLink>,
    reader: Arc<dyn ResponseReader>,
    core: Arc<ClientEngineCore>,
    cluster: String,
}

impl std::fmt::Debug for ClientEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientEngine").field("link", &self.link).finish_non_exhaustive()
    }
}

impl LedgerReader for ClientEngine {
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            Query::Held { session, .. } => {
                let result = self.query_ledger(query)?;
                if let QueryResult::Held(held) = &result
                    && let Some(owned) = self.core.state().sessions.get_mut(&session)
                {
                    for grant in held {
                        owned.held.insert(
                            grant.token,
                            HeldGrant { key: grant.key.clone(), req: grant.req },
                        );
                    }
                }
                Ok(result)
            }
            query => self.query_ledger(query),
        }
    }
}

impl ClientEngine {
    fn query_ledger(&self, query: Query) -> Result<QueryResult> {
        match self.link.query(ClientQuery::Ledger(query))? {
            ClientQueryResult::Ledger(result) => Ok(result),
            other => Err(unexpected(&other)),
        }
    }

    /// Starts connecting to the cluster. Does not wait for a member to respond.
    ///
    /// # Errors
    /// Same as [`ClusterLink::open`].
    pub fn open(options: ClusterLinkOptions, sink: Arc<dyn EventSink>) -> Result<ClientEngine> {
        let cluster = options.cluster.clone();
        let core = Arc::new(ClientEngineCore {
            delivery: OutcomeDelivery::new(sink),
            state: Mutex::default(),
            link: OnceLock::new(),
        });
        let link = Arc::new(ClusterLink::open(options, Arc::new(core.clone()))?);
        drop(core.link.set(Arc::downgrade(&link)));
        let weak_core = Arc::downgrade(&core);
        core.delivery.watches().on_unwatched(Box::new(move |pattern| {
            if let Some(core) = weak_core.upgrade() {
                core.reconcile_watch(pattern.clone());
            }
        }));
        Ok(ClientEngine { reader: link.response_reader(), link, core, cluster })
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(super) fn runtime(&self) -> &tokio::runtime::Handle {
        self.link.runtime()
    }

    pub(super) fn endpoint(&self) -> Option<crate::net::Net> {
        self.link.endpoint()
    }

    /// Returns the connection status.
    pub fn status(&self) -> Option<ClusterLinkStatus> {
        self.link.status()
    }

    /// Returns the name of the connected member, or `None` if disconnected.
    pub fn current_member(&self) -> Option<String> {
        self.link.member()
    }

    /// See [`ClusterLink::fail_over_from`].
    pub fn fail_over_from(&self, name: &str) {
        self.link.fail_over_from(name);
    }

    /// Returns the unreachable member addresses, each with its error.
    pub fn failures(&self) -> Vec<(String, Error)> {
        self.link.failures()
    }

    /// Returns the cached Raft term and member list, without contacting the cluster.
    pub fn known_members(&self) -> (u64, Vec<Member>) {
        self.link.members()
    }

    /// Fetches one member's view of the Raft term and member list.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if no member responds.
    pub fn members(&self) -> Result<(u64, Vec<Member>)> {
        match self.link.query(ClientQuery::Members)? {
            ClientQueryResult::Members(term, members) => Ok((term, members)),
            other => Err(unexpected(&other)),
        }
    }

    /// See [`ClusterLink::survey`].
    ///
    /// # Errors
    /// [`Status::Closed`].
    pub fn survey(
        &self,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<(String, Result<MemberReport>)>> {
        self.link.survey(payload, timeout)
    }

    /// See [`ClusterLink::download_snapshot`].
    pub(super) fn download_snapshot(&self) -> Result<Vec<Vec<u8>>> {
        self.link.download_snapshot()
    }

    /// See [`super::Engine::call_cluster`].
    pub(super) fn call(&self, payload: Vec<u8>) -> Result<Vec<u8>> {
        match self.link.query(ClientQuery::Call(payload))? {
            ClientQueryResult::Call(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends an administrative command to the Raft leader.
    ///
    /// # Errors
    /// The cluster's error if it rejects the command, or [`Status::Unavailable`].
    pub fn admin(&self, command: AdminCommand) -> Result<()> {
        self.link.send(ClientRequest::Admin(command))
    }
}

impl Backend for ClientEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Client
    }

    fn submit(&self, request: &Request, done: Completion) {
        if wait_id(request).is_some() {
            return self.submit_wait(request, Box::new(()), done);
        }
        let core = self.core.clone();
        core.state().record_request(request);
        let on_result = move |request: Request, result: Result<Outcome>| {
            if let Ok(outcome) = &result {
                core.state().record_outcome(&request, outcome);
            }
            done(result);
        };
        self.link.submit(request.clone(), Box::new(on_result));
    }

    fn submit_wait(&self, request: &Request, receipt: Receipt, done: Completion) {
        let Some(op) = wait_id(request) else { return self.submit(request, done) };
        let core = self.core.clone();
        core.delivery.park(op, done);
        core.state().unanswered.insert(op, request.clone());
        let connection_count = core.state().connection_count;
        self.link.submit(
            request.clone(),
            Box::new(move |request, result| {
                core.on_acquire_response(op, request, result, connection_count);
                drop(receipt);
            }),
        );
    }

    fn response_reader(&self) -> Option<&Arc<dyn ResponseReader>> {
        Some(&self.reader)
    }

    fn next_seq(&self, session: SessionId) -> u64 {
        self.link.next_seq(session)
    }

    fn link_error(&self) -> Option<Error> {
        self.link.error()
    }

    fn close(&self) {
        self.link.close();
        self.core.delivery.close(&Status::Closed.into());
        self.core.delivery.deliver();
    }

    fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        match self.link.query_timed(ClientQuery::LocalLedger(query.clone()))? {
            (ClientQueryResult::LocalLedger(value, applied, age_ms), elapsed) => {
                Ok(LocalRead { value, applied, age: elapsed + Duration::from_millis(age_ms) })
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        match self.link.query_timed(ClientQuery::Local(key.clone()))? {
            (ClientQueryResult::Local(value, applied, age_ms), elapsed) => {
                Ok(LocalRead { value, applied, age: elapsed + Duration::from_millis(age_ms) })
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    fn lock_with_timeout(&self, key: &Key, timeout: Duration) -> Option<LockView> {
        if timeout.is_zero() {
            return None;
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = move |result| drop(sender.send(result));
        self.link.query_async(ClientQuery::Local(key.clone()), done);
        match receive_within(&receiver, timeout) {
            Ok(Ok(ClientQueryResult::Local(lock, ..))) => lock,
            _ => None,
        }
    }

    /// Counts only this process's own sessions, grants and waits.
    fn local_counts(&self) -> Result<LedgerCounts> {
        let state = self.core.state();
        let held = || state.sessions.values().flat_map(|owned| &owned.held);
        let waiting = state.waits.values().map(requested_keys);
        let keys: HashSet<&Key> =
            held().map(|(_, grant)| &grant.key).chain(waiting.clone().flatten()).collect();
        Ok(LedgerCounts {
            sessions: state.sessions.len() as u64,
            keys: keys.len() as u64,
            locks: (held().count() + waiting.map(<[Key]>::len).sum::<usize>()) as u64,
            last_token: held().map(|(token, _)| token.0).max().unwrap_or(0),
            clamped: 0,
        })
    }

    /// After a reconnect, the watch reports only how the current state differs from the last
    /// reported state. It misses a change that was made and undone while disconnected.
    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.core.delivery.watches().open(pattern, |pattern| {
            // The member sends the initial state as events, before its response.
            self.link.send(ClientRequest::Watch(pattern.clone()))?;
            Ok(WatchStart::default())
        })
    }

    fn watch_async(&self, pattern: KeyPattern) -> Result<Option<KeyWatch>> {
        let watch = self.core.delivery.watches().open(pattern, |pattern| {
            self.core.reconcile_watch(pattern.clone());
            Ok(WatchStart::default())
        });
        watch.map(Some)
    }

    fn query_async(&self, query: Query, done: QueryCompletion) {
        self.link.query_async(ClientQuery::Ledger(query), move |response| {
            done(response.and_then(|result| match result {
                ClientQueryResult::Ledger(result) => Ok(result),
                other => Err(unexpected(&other)),
            }));
        });
    }

    fn finish_upgrade(&self) -> Result<()> {
        self.admin(AdminCommand::FinishUpgrade)
    }

    fn raise_limit(&self, limit: LedgerLimit, value: u64) -> Result<()> {
        self.admin(AdminCommand::RaiseLimit { limit, value })
    }

    fn as_cluster(&self) -> Option<ClusterEngine<'_>> {
        Some(ClusterEngine::Client(self))
    }
}

/// Returns the locks that a request asks for.
fn requested_keys(request: &Request) -> &[Key] {
    match &request.op {
        Op::Acquire { key, .. } => std::slice::from_ref(key),
        Op::AcquireAll { keys, .. } => keys,
        _ => &[],
    }
}

/// Returns whether an error is about the request itself, so that a retry would fail too.
fn is_rejection(error: &Error) -> bool {
    matches!(error.status(), Status::Forbidden | Status::Limit | Status::InvalidArgument)
}

fn unexpected(result: &ClientQueryResult) -> Error {
    Error::new(Status::Internal, format!("unexpected query result: {result:?}"))
}

/// Tests of races between responses, events and client reconnection.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::engine::tests::client::{TestClient, acquire, connect, key};
    use crate::engine::tests::raft::RaftTestCluster;
    use crate::server::watches::PATTERNS_MAX;
    use crate::waiting::{LIMIT, wait_until};

    #[test]
    fn wait_completes_after_its_event_is_lost_in_a_reconnect() {
        let cluster = RaftTestCluster::new(1);
        let member = cluster.open(0).unwrap();
        let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
        let other = TestClient::new(connect(&cluster, "c2", &[0]), 2);
        let token = other.try_acquire("k", 1).unwrap();
        let session = client.session;
        let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
        let (sender, receiver) = mpsc::channel();
        let queued = Box::new(move |request, result| drop(sender.send((request, result))));
        client.engine.link.submit(request, queued);
        let (request, result) = receiver.recv_timeout(*LIMIT).unwrap();
        assert!(matches!(result, Ok(Outcome::Queued { .. })), "{result:?}");
        other.run(Op::Release { key: key("k"), token }).unwrap();
        // No completion callback is registered for the request yet, so the `Granted` event
        // completes nothing. This simulates an event that was lost in a reconnect.
        let is_grant = |event: &Event| matches!(event, Event::Granted { req: 2, .. });
        wait_until("the Granted event", || client.events.0.lock().unwrap().iter().any(is_grant));
        let (core, op) = (&client.engine.core, SessionRequestId { session, req: 2 });
        let (sender, receiver) = mpsc::channel();
        core.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
        let previous_count = core.state().connection_count;
        core.reconnected();
        core.on_acquire_response(op, request, result, previous_count);
        let granted = receiver.recv_timeout(*LIMIT).unwrap();
        assert!(matches!(granted, Ok(Outcome::Granted { .. })), "{granted:?}");
        // A wait also completes if the cluster has discarded its result.
        let (sender, receiver) = mpsc::channel();
        core.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
        let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
        core.on_acquire_response(
            op,
            request,
            Ok(Outcome::Rejected(Rejection::OutcomeEvicted)),
            previous_count,
        );
        let forgotten = receiver.recv_timeout(*LIMIT).unwrap();
        assert_eq!(forgotten.unwrap_err().status(), Status::Unavailable);
        drop(member);
    }

    #[test]
    fn reconnect_resends_only_the_waits_that_have_ended() {
        let cluster = RaftTestCluster::new(1);
        let _member = cluster.open(0).unwrap();
        let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
        let other = TestClient::new(connect(&cluster, "c2", &[0]), 2);
        let (core, session) = (&client.engine.core, client.session);
        let count = GRANTS_PER_QUERY as u64 + 2;
        let name = |req: u64| format!("k{req}");
        let keys = Vec::from_iter((1..=count).map(|req| key(&name(req))));
        let tokens = Vec::from_iter((1..=count).map(|req| other.try_acquire(&name(req), req)));
        let (sender, receiver) = mpsc::channel();
        for req in 1..=count {
            let op = match acquire(&name(req), Some(u64::MAX), req) {
                Op::Acquire { spec, wait_ms, .. } if req == 2 => {
                    Op::AcquireAll { keys: keys[1..3].to_vec(), spec, wait_ms, req }
                }
                op => op,
            };
            let sender = sender.clone();
            let done = Box::new(move |result| drop(sender.send((req, result))));
            client.engine.submit(&Request { session, seq: 0, op }, done);
        }
        wait_until("all waits are queued", || core.state().waits.len() as u64 == count);
        // The client misses the grant of the first lock, because it has forgotten the wait.
        let op = SessionRequestId { session, req: 1 };
        let request = core.state().waits.remove(&op).unwrap();
        other.run(Op::Release { key: keys[0].clone(), token: tokens[0].unwrap() }).unwrap();
        assert!(matches!(receiver.recv_timeout(*LIMIT), Ok((1, Ok(Outcome::Granted { .. })))));
        core.delivery.park(op, Box::new(move |result| drop(sender.send((1, result)))));
        core.state().waits.insert(op, request);
        // Spoil the other requests, so that a resend would end their waits with a rejection.
        for request in core.state().waits.values_mut() {
            match &mut request.op {
                Op::Acquire { req: 1, .. } => {}
                Op::Acquire { spec, .. } | Op::AcquireAll { spec, .. } => {
                    (request.seq, spec.ttl_ms) = (client.engine.next_seq(session), 0);
                }
                _ => unreachable!(),
            }
        }

        core.reconnected();
        assert!(matches!(receiver.recv_timeout(*LIMIT), Ok((1, Ok(Outcome::Granted { .. })))));
        // The response to a resend would arrive before that of a later operation.
        client.engine.lock(&keys[0]).unwrap();
        client.try_acquire("last", count + 1).unwrap();
        assert!(receiver.try_recv().is_err(), "a wait that is still queued was resent");
        assert_eq!(core.state().waits.len() as u64, count - 1);
    }

    #[test]
    fn closing_a_client_closes_its_watches() {
        let cluster = RaftTestCluster::new(1);
        let (engine, _) = connect(&cluster, "c1", &[0]);
        let watch = engine.watch_async(KeyPattern::Key(key("k"))).unwrap().unwrap();
        engine.close();
        assert_eq!(watch.try_next().unwrap_err().status(), Status::Closed);
    }

    #[test]
    fn watch_above_the_pattern_limit_receives_no_initial_state() {
        let cluster = RaftTestCluster::new(1);
        let _member = cluster.open(0).unwrap();
        let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
        client.try_acquire("k", 1).unwrap();
        let pattern = |n: usize| KeyPattern::Key(key(&n.to_string()));
        let _watches: Vec<_> =
            (0..PATTERNS_MAX).map(|n| client.engine.watch(pattern(n)).unwrap()).collect();
        let rejected = client.engine.watch_async(KeyPattern::Key(key("k"))).unwrap().unwrap();
        assert_eq!(rejected.next(Some(*LIMIT)).unwrap_err().status(), Status::Limit);
        // A second watch of the same pattern does not count against the limit.
        client.engine.watch(pattern(0)).unwrap();
    }

    #[test]
    fn grant_that_overtakes_its_response_is_recorded() {
        let cluster = RaftTestCluster::new(1);
        let (engine, _) = connect(&cluster, "c1", &[0]);
        let session = SessionId(7);
        engine.core.state().sessions.insert(session, OwnedSession::default());
        // Run on the link's thread, so that the request cannot time out in between.
        let (sender, receiver) = mpsc::channel();
        let engine = Arc::new(engine);
        let shared = engine.clone();
        engine.link.after(Duration::ZERO, move || {
            shared.submit(
                &Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) },
                Box::new(drop),
            );
            shared.core.events(vec![SessionEvent::Granted(session, 2, Token(9), 1_000)]);
            drop(shared);
            sender.send(()).unwrap();
        });
        receiver.recv_timeout(*LIMIT).unwrap();
        assert_eq!(engine.local_counts().unwrap().last_token, 9);
    }

    #[test]
    fn grant_is_not_verified_once_the_host_gives_it_up() {
        let (session, token) = (SessionId(7), Token(9));
        for (op, remaining) in [
            (Op::Release { key: key("k"), token }, 0),
            (Op::Release { key: key("other"), token }, 1),
            (Op::Cancel { keys: vec![key("k")], req: 2 }, 0),
            (Op::Cancel { keys: vec![key("k")], req: 3 }, 1),
        ] {
            let mut state = ClientEngineState::default();
            state.sessions.insert(session, OwnedSession::default());
            state.record_grant(&Request { session, seq: 0, op: acquire("k", None, 2) }, token);
            state.record_request(&Request { session, seq: 0, op });
            assert_eq!(state.sessions[&session].held.len(), remaining);
        }
    }
}
