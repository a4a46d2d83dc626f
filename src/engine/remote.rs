//! The client engine, for a process that uses a cluster without being a member. It forwards
//! operations to a member and receives events for its own sessions.
//!
//! # Reconnection
//!
//! Members do not buffer events, so a disconnected client can miss a grant, the loss of a lock or a
//! watch update. After each reconnect the client resynchronizes:
//!
//! 1. It registers its watches again. Each watch receives the current state and reports how that
//!    differs from the last state it saw.
//! 2. It resends every waiting acquire with its original sequence number. The ledger deduplicates
//!    the request, so the lock is not acquired twice, and the response gives the wait's status.
//! 3. It checks every grant that it believes it holds with a linearizable read, and reports a grant
//!    that no longer exists as lost.
//!
//! A `Queued` response can race with a reconnect, and so miss step 2. Each acquire therefore
//! records the connection count at submission, and is resent if the count has changed.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak, mpsc};
use std::time::Duration;

use super::backend::GRANTS_PER_QUERY;
use super::delivery::OutcomeDelivery;
use super::raft::{late_end, waits};
use super::{
    Backend, ClusterEngine, Completion, EngineKind, EventSink, GrantsCompletion, KeyWatch,
    LedgerReader, LocalRead, SessionRequestId,
};
use crate::base::interrupt::receive_within;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::client::{
    ClientQuery, ClientQueryResult, ClientRequest, ClusterLink, ClusterLinkOptions,
    ClusterLinkStatus, Member, MemberReport, SessionEvent, SessionListener,
};
use crate::ledger::{
    Event, GrantId, GrantStatus, HolderChange, KeyPattern, LedgerCounts, LockView, Op, Outcome,
    Query, QueryResult, Refusal, Request, TerminationReason, WatchStart, entries,
};
use crate::net::AdminCommand;

/// Delay before retrying a resent acquire or a grant check while the cluster is unavailable.
const AGAIN: Duration = Duration::from_secs(1);
/// Delay before retrying a failed watch registration.
const WATCH_RETRY: Duration = Duration::from_millis(100);
/// Maximum number of locks per response.
const PAGE: usize = 1_024;

#[derive(Default)]
struct OwnedSession {
    /// The secret with which the session was opened. Proves ownership after a reconnect.
    secret: u128,
    /// Grants that this process believes the session holds.
    held: HashMap<Token, Key>,
}

#[derive(Default)]
struct ClientEngineState {
    sessions: HashMap<SessionId, OwnedSession>,
    /// Acquires that are queued in the cluster, as originally sent.
    waits: HashMap<SessionRequestId, Request>,
    /// The subset of `waits` with a resend in progress.
    repeated: HashSet<SessionRequestId>,
    /// Incremented on every reconnect.
    connections: u64,
    /// Partially received initial states of watches.
    begins: HashMap<KeyPattern, Vec<HolderChange>>,
    /// Patterns that are being registered or removed at the member. The flag is set if the desired
    /// state may have changed since the request was sent.
    reconciling: HashMap<KeyPattern, bool>,
    /// Revision of the last change. Assigned locally, because revisions from different members are
    /// not comparable.
    revision: u64,
}

impl ClientEngineState {
    fn number(&mut self, mut change: HolderChange) -> HolderChange {
        self.revision += 1;
        change.revision = self.revision;
        change
    }

    fn granted(&mut self, request: &Request, first: Token) {
        let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) else {
            return;
        };
        match &request.op {
            Op::Acquire { key, .. } => drop(held.insert(first, key.clone())),
            Op::AcquireAll { keys, .. } => {
                held.extend((0..).zip(keys).map(|(i, key)| (Token(first.0 + i), key.clone())))
            }
            _ => {}
        }
    }

    /// Updates the local session and grant state from an operation's outcome.
    fn note(&mut self, request: &Request, outcome: &Outcome) {
        match (outcome, &request.op) {
            (
                Outcome::Session { id, .. } | Outcome::TakenOver { id, .. },
                Op::OpenSession { nonce, .. } | Op::TakeOver { nonce, .. },
            ) => self.sessions.entry(*id).or_default().secret = *nonce,
            (Outcome::Granted { token, .. }, _) => self.granted(request, *token),
            (Outcome::Released | Outcome::NotHolder { .. }, Op::Release { token, .. }) => {
                if let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) {
                    held.remove(token);
                }
            }
            (Outcome::ReleasedMany { .. }, Op::ReleaseAll) => {
                if let Some(OwnedSession { held, .. }) = self.sessions.get_mut(&request.session) {
                    held.clear();
                }
            }
            (Outcome::Closed, _) => drop(self.sessions.remove(&request.session)),
            _ => {}
        }
    }
}

struct ClientEngineCore {
    delivery: OutcomeDelivery,
    kept: Mutex<ClientEngineState>,
    link: OnceLock<Weak<ClusterLink>>,
}

impl ClientEngineCore {
    fn kept(&self) -> MutexGuard<'_, ClientEngineState> {
        // Mutex poisoning can be ignored: single insertions and removals leave the maps consistent.
        lock(&self.kept)
    }

    fn answer(&self, op: SessionRequestId, answer: Result<Outcome>) {
        self.kept().waits.remove(&op);
        self.delivery.answer(op, answer);
        self.delivery.deliver();
    }

    /// Handles the response to a waiting acquire. `connections` is the connection count at the time
    /// the request was submitted.
    fn asked(
        self: &Arc<ClientEngineCore>,
        op: SessionRequestId,
        request: Request,
        answer: Result<Outcome>,
        connections: u64,
    ) {
        match answer {
            // Check that it is still parked: the event that completes the wait may arrive first.
            Ok(Outcome::Queued { .. }) if self.delivery.is_parked(op) => {
                let mut kept = self.kept();
                drop(kept.waits.insert(op, request));
                let is_old = kept.connections != connections;
                drop(kept);
                if is_old {
                    // The event may have been sent on the previous connection and lost.
                    self.ask_again(op);
                }
            }
            Ok(Outcome::Queued { .. }) => {}
            // Outcome unknown. Report an error, so that the session releases the lock in case it
            // was granted.
            Ok(Outcome::Refused(Refusal::Forgotten)) => {
                self.answer(op, Err(Refusal::Forgotten.into()))
            }
            answer => {
                if let Ok(outcome) = &answer
                    && self.delivery.is_parked(op)
                {
                    self.kept().note(&request, outcome);
                }
                self.answer(op, answer);
            }
        }
    }

    /// Resends a waiting acquire with its original sequence number, to learn the status of the
    /// wait. Does nothing if a resend is already in progress.
    fn ask_again(self: &Arc<ClientEngineCore>, op: SessionRequestId) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let mut kept = self.kept();
        let Some(request) = kept.waits.get(&op).cloned() else { return };
        if !kept.repeated.insert(op) {
            return;
        }
        let (connections, front) = (kept.connections, self.clone());
        drop(kept);
        link.submit(
            request,
            Box::new(move |request, answer| {
                if !matches!(&answer, Err(e) if e.status() == Status::Unavailable) {
                    front.kept().repeated.remove(&op);
                    front.asked(op, request, answer, connections);
                } else if let Some(link) = front.link.get().and_then(Weak::upgrade) {
                    link.after(AGAIN, move || {
                        front.kept().repeated.remove(&op);
                        front.ask_again(op);
                    });
                }
            }),
        );
    }

    /// Reports a grant as lost if it is held locally but not in the ledger.
    fn compare(self: &Arc<ClientEngineCore>, grant: GrantId, status: GrantStatus) {
        let GrantId { session, key, token } = grant;
        if status == GrantStatus::Held {
            return;
        }
        let forgotten =
            self.kept().sessions.get_mut(&session).and_then(|own| own.held.remove(&token));
        if forgotten.is_some() {
            // The event with the real reason was missed.
            let why = TerminationReason::Forced;
            self.delivery.post(vec![Event::Lost { session, key, token, why }]);
            self.delivery.deliver();
        }
    }

    /// Compares grants with the ledger. Retries until the cluster responds.
    fn verify_grants(self: &Arc<ClientEngineCore>, mut grants: Vec<GrantId>) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let kept = self.kept();
        grants.retain(|grant| kept.sessions.contains_key(&grant.session));
        drop(kept);
        if grants.is_empty() {
            return;
        }
        let (front, query) = (self.clone(), ClientQuery::Ledger(Query::Grants(grants.clone())));
        link.query_later(query, move |response| {
            if let Ok(ClientQueryResult::Ledger(QueryResult::Grants(statuses))) = response {
                let results = grants.into_iter().zip(statuses);
                return results.for_each(|(grant, status)| front.compare(grant, status));
            }
            tracing::debug!(?response, "cannot verify grants; retrying");
            if let Some(link) = front.link.get().and_then(Weak::upgrade) {
                link.after(AGAIN, move || front.verify_grants(grants));
            }
        });
    }
}

impl ClientEngineCore {
    /// Forwards watch events to the local watches. Only one thread calls this, which preserves
    /// event order. The state lock is released first, because watch callbacks run from here.
    fn watch_told(self: &Arc<Self>, news: SessionEvent) {
        let watches = self.delivery.watches();
        let mut kept = self.kept();
        let (pattern, wanted) = match news {
            SessionEvent::WatchBegins(pattern, part, last) => {
                kept.begins.entry(pattern.clone()).or_default().extend(part);
                if !last {
                    return;
                }
                let changes = kept.begins.remove(&pattern).unwrap_or_default();
                let changes: Vec<HolderChange> =
                    changes.into_iter().map(|change| kept.number(change)).collect();
                let start = WatchStart { floor: kept.revision, changes };
                drop(kept);
                let wanted = watches.begin_only(&pattern, &start);
                (pattern, wanted)
            }
            SessionEvent::WatchTells(pattern, part) => {
                let changes: Vec<HolderChange> =
                    part.into_iter().map(|change| kept.number(change)).collect();
                drop(kept);
                let wanted = changes.iter().all(|change| watches.feed_only(&pattern, change));
                (pattern, wanted)
            }
            _ => return,
        };
        if !wanted {
            self.reconcile_watch(pattern);
        }
    }

    /// Registers a pattern at the member if it is watched here, and removes it otherwise. The open
    /// watches are the desired state: the request is retried until the member confirms or rejects
    /// it.
    fn reconcile_watch(self: &Arc<Self>, pattern: KeyPattern) {
        let mut kept = self.kept();
        if let Some(is_outdated) = kept.reconciling.get_mut(&pattern) {
            *is_outdated = true;
            return;
        }
        kept.reconciling.insert(pattern.clone(), false);
        drop(kept);
        self.send_watch_state(pattern, false);
    }

    fn send_watch_state(self: &Arc<Self>, pattern: KeyPattern, is_retry: bool) {
        let Some(link) = self.link.get().and_then(Weak::upgrade) else { return };
        let is_watched = self.delivery.watches().is_watched(&pattern);
        let request = if is_watched { ClientRequest::Watch } else { ClientRequest::Unwatch };
        let front = self.clone();
        link.ask_later(request(pattern.clone()), move |response| {
            match response {
                Ok(()) => {}
                Err(error) if is_rejection(&error) => {
                    if is_watched {
                        front.delivery.watches().end_only(&pattern, &error);
                    }
                }
                Err(error) => {
                    if is_watched && !is_retry {
                        tracing::info!(?pattern, %error, "cannot register a watch; retrying");
                    }
                    if let Some(link) = front.link.get().and_then(Weak::upgrade) {
                        link.after(WATCH_RETRY, move || front.send_watch_state(pattern, true));
                    }
                    return;
                }
            }
            let is_outdated = front.kept().reconciling.remove(&pattern) == Some(true);
            if is_outdated || front.delivery.watches().is_watched(&pattern) != is_watched {
                front.reconcile_watch(pattern);
            }
        });
    }
}

impl SessionListener for Arc<ClientEngineCore> {
    fn sessions(&self) -> Vec<(SessionId, u128)> {
        self.kept().sessions.iter().map(|(id, own)| (*id, own.secret)).collect()
    }

    fn news(&self, received: Vec<SessionEvent>) {
        let mut events = Vec::with_capacity(received.len());
        let mut kept = self.kept();
        for event in received {
            match &event {
                SessionEvent::Granted(session, req, token, _) => {
                    if let Some(request) =
                        kept.waits.remove(&SessionRequestId { session: *session, req: *req })
                    {
                        kept.granted(&request, *token);
                    }
                }
                SessionEvent::WaitEnded(session, req, _) => {
                    drop(kept.waits.remove(&SessionRequestId { session: *session, req: *req }))
                }
                SessionEvent::Lost(session, _, token, _) => {
                    if let Some(OwnedSession { held, .. }) = kept.sessions.get_mut(session) {
                        held.remove(token);
                    }
                }
                SessionEvent::RevokeRequested(..) => {}
                SessionEvent::WatchBegins(..) | SessionEvent::WatchTells(..) => {
                    drop(kept);
                    self.watch_told(event);
                    kept = self.kept();
                    continue;
                }
                SessionEvent::SessionEnded(session, _) => {
                    kept.sessions.remove(session);
                    if let Some(link) = self.link.get().and_then(Weak::upgrade) {
                        link.forget(*session);
                    }
                }
            }
            events.extend(event.into_event());
        }
        drop(kept);
        self.delivery.post(events);
        self.delivery.deliver();
    }

    fn disconnected(&self, member: &str) {
        self.delivery.sink().disconnected(member);
    }

    fn reconnected(&self) {
        self.kept().begins.clear();
        for pattern in self.delivery.watches().patterns() {
            self.reconcile_watch(pattern);
        }
        let mut kept = self.kept();
        kept.connections += 1;
        let asked: Vec<SessionRequestId> = kept.waits.keys().copied().collect();
        let held = kept.sessions.iter().flat_map(|(&session, own)| {
            own.held.iter().map(move |(&token, key)| GrantId { session, key: key.clone(), token })
        });
        let held: Vec<GrantId> = held.collect();
        drop(kept);
        asked.into_iter().for_each(|op| self.ask_again(op));
        for page in held.chunks(GRANTS_PER_QUERY) {
            self.verify_grants(page.to_vec());
        }
    }
}

/// A client of a cluster. Methods may be called from any thread except those that run completion
/// and event callbacks.
pub struct ClientEngine {
    link: Arc<ClusterLink>,
    front: Arc<ClientEngineCore>,
    cluster: String,
    timeout: Duration,
}

impl std::fmt::Debug for ClientEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientEngine").field("link", &self.link).finish_non_exhaustive()
    }
}

impl LedgerReader for ClientEngine {
    /// Lock listings are paginated. Each page is a consistent snapshot, but the listing is not.
    fn query(&self, query: Query) -> Result<QueryResult> {
        match query {
            Query::Locks { .. } => read_in_pages(query, |query| self.ledger(query)),
            Query::Held { session, .. } => {
                let result = self.ledger(query)?;
                if let QueryResult::Held(held) = &result
                    && let Some(own) = self.front.kept().sessions.get_mut(&session)
                {
                    own.held.extend(held.iter().map(|grant| (grant.token, grant.key.clone())));
                }
                Ok(result)
            }
            query => self.ledger(query),
        }
    }
}

impl ClientEngine {
    fn ledger(&self, query: Query) -> Result<QueryResult> {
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
        let (timeout, cluster) = (options.timeout, options.cluster.clone());
        let front = Arc::new(ClientEngineCore {
            delivery: OutcomeDelivery::new(sink),
            kept: Mutex::default(),
            link: OnceLock::new(),
        });
        let link = Arc::new(ClusterLink::open(options, Arc::new(front.clone()))?);
        drop(front.link.set(Arc::downgrade(&link)));
        let core = Arc::downgrade(&front);
        front.delivery.watches().on_unwatched(Box::new(move |pattern| {
            if let Some(core) = core.upgrade() {
                core.reconcile_watch(pattern.clone());
            }
        }));
        Ok(ClientEngine { link, front, cluster, timeout })
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(super) fn runtime(&self) -> &tokio::runtime::Handle {
        self.link.runtime()
    }

    /// Returns the connection status.
    pub fn status(&self) -> Option<ClusterLinkStatus> {
        self.link.status()
    }

    /// Returns the name of the connected member, or `None` if disconnected.
    pub fn member_in_use(&self) -> Option<String> {
        self.link.member()
    }

    /// See [`ClusterLink::leave_member`].
    pub fn leave_member(&self, name: &str) {
        self.link.leave_member(name);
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
        limit: Duration,
    ) -> Result<Vec<(String, Result<MemberReport>)>> {
        self.link.survey(payload, limit)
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
        self.link.ask(ClientRequest::Admin(command))
    }
}

impl Backend for ClientEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Client
    }

    fn submit(&self, request: &Request, done: Completion) {
        let front = self.front.clone();
        let Some((op, wait_ms)) = waits(request) else {
            let note = move |request: Request, answer: Result<Outcome>| {
                if let Ok(outcome) = &answer {
                    front.kept().note(&request, outcome);
                }
                done(answer);
            };
            return self.link.submit(request.clone(), Box::new(note));
        };
        front.delivery.park(op, done);
        let connections = front.kept().connections;
        let limit = Duration::from_millis(wait_ms).saturating_add(self.timeout);
        self.link.submit(
            request.clone(),
            Box::new(move |request, answer| {
                let waits = wait_ms != u64::MAX && matches!(answer, Ok(Outcome::Queued { .. }));
                front.asked(op, request, answer, connections);
                if let Some(link) = front.link.get().and_then(Weak::upgrade).filter(|_| waits) {
                    link.after(limit, move || front.answer(op, Err(late_end())));
                }
            }),
        );
    }

    fn close(&self) {
        self.link.close();
        self.front.delivery.end(&Status::Closed.into());
        self.front.delivery.deliver();
    }

    fn query_local(&self, query: &Query) -> Result<LocalRead<QueryResult>> {
        let (mut oldest, mut longest) = (u64::MAX, Duration::ZERO);
        let value = read_in_pages(query.clone(), |query| {
            match self.link.query_timed(ClientQuery::LocalLedger(query))? {
                (ClientQueryResult::LocalLedger(value, applied, age_ms), took) => {
                    oldest = oldest.min(applied);
                    longest = longest.max(took + Duration::from_millis(age_ms));
                    Ok(value)
                }
                (other, _) => Err(unexpected(&other)),
            }
        })?;
        Ok(LocalRead { value, applied: oldest, age: longest })
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        match self.link.query_timed(ClientQuery::Local(key.clone()))? {
            (ClientQueryResult::Local(value, applied, age_ms), took) => {
                Ok(LocalRead { value, applied, age: took + Duration::from_millis(age_ms) })
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    fn lock_within(&self, key: &Key, limit: Duration) -> Option<LockView> {
        if limit.is_zero() {
            return None;
        }
        let (tell, told) = mpsc::sync_channel(1);
        let done = move |answer| drop(tell.send(answer));
        self.link.query_later(ClientQuery::Local(key.clone()), done);
        match receive_within(&told, limit) {
            Ok(Ok(ClientQueryResult::Local(lock, ..))) => lock,
            _ => None,
        }
    }

    /// Counts only this process's own sessions, grants and waits.
    fn local_counts(&self) -> Result<LedgerCounts> {
        let kept = self.front.kept();
        let held = || kept.sessions.values().flat_map(|own| &own.held);
        let waiting = kept.waits.values().filter_map(|request| match &request.op {
            Op::Acquire { key, .. } => Some(std::slice::from_ref(key)),
            Op::AcquireAll { keys, .. } => Some(keys.as_slice()),
            _ => None,
        });
        let keys: HashSet<&Key> =
            held().map(|(_, key)| key).chain(waiting.clone().flatten()).collect();
        Ok(LedgerCounts {
            sessions: kept.sessions.len() as u64,
            keys: keys.len() as u64,
            locks: (held().count() + waiting.map(<[Key]>::len).sum::<usize>()) as u64,
            last_token: held().map(|(token, _)| token.0).max().unwrap_or(0),
            clamped: 0,
        })
    }

    /// After a reconnect the watch reports the net change, and misses changes that were undone.
    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.front.delivery.watches().open(pattern, |pattern| {
            // The member sends the initial state as events, before its response.
            self.link.ask(ClientRequest::Watch(pattern.clone()))?;
            Ok(WatchStart::default())
        })
    }

    fn watch_later(&self, pattern: KeyPattern) -> Result<Option<KeyWatch>> {
        let watch = self.front.delivery.watches().open(pattern, |pattern| {
            self.front.reconcile_watch(pattern.clone());
            Ok(WatchStart::default())
        });
        watch.map(Some)
    }

    fn query_grants(&self, grants: Vec<GrantId>, done: GrantsCompletion) {
        self.link.query_later(ClientQuery::Ledger(Query::Grants(grants)), move |response| {
            done(response.and_then(|result| match result {
                ClientQueryResult::Ledger(QueryResult::Grants(statuses)) => Ok(statuses),
                other => Err(unexpected(&other)),
            }));
        });
    }

    fn as_cluster(&self) -> Option<ClusterEngine<'_>> {
        Some(ClusterEngine::Client(self))
    }
}

/// Executes a query through `ask`. Lock listings are paginated, and the page size is halved
/// whenever a page exceeds the response size limit.
///
/// # Errors
/// The errors of `ask`.
pub(super) fn read_in_pages(
    query: Query,
    mut ask: impl FnMut(Query) -> Result<QueryResult>,
) -> Result<QueryResult> {
    let Query::Locks { prefix, mut after, limit } = query else { return ask(query) };
    let (mut found, mut at_once): (Vec<LockView>, _) = (Vec::new(), PAGE);
    while found.len() < entries(limit) {
        let wanted = at_once.min(entries(limit) - found.len());
        let (prefix, after_last) = (prefix.clone(), after.clone());
        let page = match ask(Query::Locks { prefix, after: after_last, limit: wanted as u64 }) {
            Err(error) if error.status() == Status::Limit && wanted > 1 => {
                at_once = wanted / 2;
                continue;
            }
            Ok(QueryResult::Locks(page)) => page,
            other => return other,
        };
        let is_last = page.len() < wanted;
        after = page.last().map(|lock| lock.key.clone());
        found.extend(page);
        if is_last {
            break;
        }
    }
    Ok(QueryResult::Locks(found))
}

/// Returns whether an error is about the request itself, so that a retry would fail too.
fn is_rejection(error: &Error) -> bool {
    matches!(error.status(), Status::Forbidden | Status::Limit | Status::InvalidArgument)
}

fn unexpected(result: &ClientQueryResult) -> Error {
    Error::new(Status::Internal, format!("unexpected query result: {result:?}"))
}

#[cfg(test)]
#[path = "remote_test.rs"]
mod tests;
