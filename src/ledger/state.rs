//! [`Ledger`]: the complete replicated state. It applies log entries and produces outcomes and
//! events.

use std::convert::Infallible;
use std::sync::Arc;

use crate::base::codec::{self, Decode, Encode};
use crate::base::{FeatureLevel, Key, KeyRef, LedgerLimit, LedgerTime, SessionId, Token};

use super::acl::AclTable;
use super::bounds::{PAGE_MAX, limit_to_usize};
use super::clock::{ReplicatedClock, Stamp};
use super::command::{LogEntry, Op, Request};
use super::common::{CommonState, NEVER};
use super::component::QueryContext;
use super::components::Components;
use super::context::OpContext;
use super::decisions::{Decision, DecisionDigest};
use super::event::Event;
use super::executor::Executor;
use super::issued_leases::IssuedLeaseInfo;
use super::key_range::KeyRange;
use super::locks::LockTable;
use super::outcome::Outcome;
use super::params::Params;
use super::reads::{Query, QueryResult};
use super::replication::ReplicationTable;
use super::schedules;
use super::sessions::Sessions;
use super::spec::Spec;
use super::token_clock::CLOCK_TOKENS;
use super::view::{
    BusiestLocks, ClientUsage, FirstHolder, GrantId, GrantStatus, HolderChange, KeyPattern,
    LastIssued, LedgerCounts, LockView, OldestHolder, SessionAuth, SessionInfo, WatchStart,
};
use super::watch_registry::WatchRegistry;

/// The size at which a page of locks ends, in bytes.
const PAGE_BYTES: usize = 768 << 10;
/// What a holder or a waiter adds to a page at least, even if it has expired and is left out.
const RECORD_BYTES: usize = 64;

/// Maximum number of keys in one part of a watch's initial state.
const WATCH_PAGE_KEYS: usize = 16_384;
/// The size at which such a part ends, in bytes.
const WATCH_PAGE_BYTES: usize = 4 << 20;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogId {
    /// The entry's Raft term.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

/// The replicated state machine.
pub struct Ledger {
    pub(super) sessions: Sessions,
    pub(super) locks: LockTable,
    /// The groups, the schedules, the catalog, the ACL and the other components.
    pub(super) components: Components,
    /// The parameters, the feature level and the token counter.
    pub(super) common: CommonState,
    pub(super) clock: ReplicatedClock,
    pub(super) applied: LogId,
    pub(super) generation: u64,
    pub(super) decision_digest: DecisionDigest,
}

/// Returns the earliest deadline in the parts of a ledger, or [`NEVER`]. The result is 0 while a
/// terminated session awaits cleanup.
pub(super) fn earliest_deadline(
    locks: &LockTable,
    sessions: &Sessions,
    components: &Components,
) -> u64 {
    let deadlines = components.all().map(|component| component.deadline());
    let deadlines = deadlines.chain([locks.next_deadline(), sessions.next_deadline()]);
    deadlines.flatten().min().unwrap_or(NEVER)
}

/// While this is set, it collects the entries that any ledger applies, by index.
#[cfg(test)]
pub(crate) static RECORDED_ENTRIES: std::sync::Mutex<
    Option<std::collections::BTreeMap<u64, (LogId, LogEntry)>>,
> = std::sync::Mutex::new(None);

impl std::fmt::Debug for Ledger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ledger")
            .field("applied", &self.applied)
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}

impl Ledger {
    /// Creates an empty ledger at the feature level of this build.
    pub fn new(params: Params) -> Ledger {
        Ledger {
            sessions: Sessions::default(),
            locks: LockTable::default(),
            components: Components::default(),
            common: CommonState::new(params),
            clock: ReplicatedClock::default(),
            applied: LogId::default(),
            generation: 0,
            decision_digest: DecisionDigest::default(),
        }
    }

    /// Creates an empty ledger at a given feature level.
    pub fn at_level(params: Params, level: FeatureLevel) -> Ledger {
        let mut ledger = Ledger::new(params);
        ledger.common.level = level;
        ledger
    }

    /// Applies the log entry at position `at`.
    ///
    /// Advances the clock, expires one batch of overdue items, then applies the operations in
    /// order. Appends one outcome per operation to `outcomes`, and all notifications to `events`.
    /// Changes of holders are among those if `watches` matches their keys.
    pub fn apply(
        &mut self,
        at: LogId,
        entry: &LogEntry,
        watches: Option<&mut WatchRegistry>,
        outcomes: &mut Vec<Outcome>,
        events: &mut Vec<Event>,
    ) {
        let (first_token, first_event) = (self.common.last_token, events.len());
        let params = self.common.params;
        self.begin_entry(at, entry);
        let mut executor = self.executor(watches, events);
        executor.expire();
        outcomes.reserve(entry.ops.len());
        for (position, request) in entry.ops.iter().enumerate() {
            let tokens = executor.cx.common.last_token;
            let outcome = executor.execute(request);
            let common = &mut executor.cx.common;
            if let Outcome::Granted { token, remaining_ms, .. } = outcome {
                debug_assert!(
                    token.0 <= common.last_token,
                    "a granted token must not exceed the last issued token"
                );
                debug_assert!(
                    remaining_ms <= u64::from(params.max_ttl_ms),
                    "a lease must not exceed the maximum TTL"
                );
            }
            debug_assert!(common.last_token >= tokens, "the token counter must not decrease");
            common.decisions.extend(Decision::of_outcome(position, request.session, outcome));
            outcomes.push(outcome);
        }
        self.record_decisions(first_token, &events[first_event..]);
    }

    /// Moves the position, the level, the clock and the token counter to those of an entry.
    #[inline(always)]
    pub(super) fn begin_entry(&mut self, at: LogId, entry: &LogEntry) {
        debug_assert!(at.index > self.applied.index, "entries must be applied once, in order");
        // The bootstrap of a temporary cluster has left the counter at 0, so that it starts at 1.
        let starts_at_one = self.applied == LogId::default() && self.common.last_token == 0;
        self.applied = at;
        #[cfg(test)]
        if let Some(entries) = &mut *crate::base::sync::lock(&RECORDED_ENTRIES) {
            entries.insert(at.index, (at, entry.clone()));
        }
        for request in &entry.ops {
            self.raise_level(request.op.feature_level());
        }
        self.common.decisions.clear();
        let (before, max_step_ms) = (self.clock.now(), self.common.params.max_step_ms);
        if !self.clock.is_anchored_by(at.term, entry.stamp.instance_id) {
            self.components.replication.record_clock_pause(LedgerTime::from_millis(before));
            if !starts_at_one {
                self.common.raise_tokens_to(entry.unix_ms);
            }
        }
        self.clock.advance(&entry.stamp, at.term, max_step_ms);
        let now = self.clock.now();
        debug_assert!(
            now - before <= max_step_ms,
            "an entry must not advance the clock by more than max_step_ms"
        );
        debug_assert!(now == before || entry.stamp.term == at.term, "a stale stamp added time");
        if now - before == max_step_ms {
            self.components.replication.record_clock_pause(LedgerTime::from_millis(now));
        }
        self.common.set_wall_clock(now, entry.unix_ms);
    }

    #[inline(always)]
    pub(super) fn executor<'a>(
        &'a mut self,
        watches: Option<&'a mut WatchRegistry>,
        events: &'a mut Vec<Event>,
    ) -> Executor<'a> {
        let cx = OpContext {
            now: self.clock.now(),
            common: &mut self.common,
            sessions: &mut self.sessions,
            components: &mut self.components,
            watches: watches.filter(|watches| !watches.is_empty()),
            events,
            ready: Vec::new(),
            lock_effects: Vec::new(),
            budget: u32::MAX,
        };
        Executor { locks: &mut self.locks, cx }
    }

    pub(super) fn record_decisions(&mut self, first_token: u64, events: &[Event]) {
        let CommonState { decisions, last_token, .. } = &mut self.common;
        decisions.extend(events.iter().filter_map(Decision::of_event));
        if *last_token != first_token {
            decisions.push(Decision::LastToken(*last_token));
        }
        // Hosts do not depend on the order within an entry.
        decisions.sort_unstable();
        if !decisions.is_empty() {
            self.decision_digest.add(self.applied.index, decisions);
        }
    }

    /// Sets the clock of a ledger that has no log to `now`, in ms. The step has no limit. The
    /// entries of such a ledger have the default stamp, which leaves the clock as it is.
    #[inline(always)]
    pub(crate) fn advance_clock_to(&mut self, now: u64) {
        self.clock.advance_to(now);
    }

    /// For a ledger that has no log: does what an entry with one [`Op::Acquire`] that does not wait
    /// would do, without the cost of building the entry.
    #[inline(always)]
    pub(crate) fn try_acquire(
        &mut self,
        (session, req): (SessionId, u64),
        key: KeyRef<'_>,
        spec: &Spec,
        watches: &mut WatchRegistry,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut executor = self.executor(Some(watches), events);
        executor.expire();
        executor.try_acquire(session, key, spec, req)
    }

    /// Like [`Ledger::try_acquire`], for [`Op::Release`].
    #[inline(always)]
    pub(crate) fn release(
        &mut self,
        session: SessionId,
        key: KeyRef<'_>,
        token: Token,
        watches: &mut WatchRegistry,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut executor = self.executor(Some(watches), events);
        executor.expire();
        executor.release(session, key, token)
    }

    /// Returns the decisions of the last entry, sorted.
    #[cfg(test)]
    pub(crate) fn last_decisions(&self) -> &[Decision] {
        &self.common.decisions
    }

    /// Returns the digest of all decisions so far.
    pub fn decision_digest(&self) -> DecisionDigest {
        self.decision_digest
    }

    /// Executes a query. Remaining times are relative to the last applied entry.
    pub fn query(&self, query: &Query) -> QueryResult {
        match query {
            Query::Lock(key) => QueryResult::Lock(self.lock(key)),
            Query::Holder(key) => QueryResult::Holder(self.oldest_holder(key)),
            Query::Locks { prefix, after, limit } => {
                self.page_of_locks(&KeyRange::prefix(prefix).after(after.as_ref()), *limit)
            }
            Query::Sessions { start } => {
                let (sessions, next) = self.sessions.page(*start, self.clock.now());
                QueryResult::Sessions(sessions, next)
            }
            Query::Counts => QueryResult::Counts(self.counts()),
            Query::LastIssued => QueryResult::LastIssued(LastIssued {
                max_token: self.last_token(),
                max_session: self.sessions.max_id(),
                level: self.level(),
                unix_ms: self.last_unix_ms(),
            }),
            Query::Held { session, limit } => QueryResult::Held(self.locks.held_by(
                &self.sessions,
                *session,
                limit_to_usize(*limit),
            )),
            Query::Grants(grants) => {
                QueryResult::Grants(grants.iter().map(|grant| self.grant_status(grant)).collect())
            }
            Query::Waits(waits) => {
                let is_queued = |wait| self.locks.is_queued(&self.sessions, self.clock.now(), wait);
                QueryResult::Waits(waits.iter().map(is_queued).collect())
            }
            Query::Component(query) => {
                let cx = QueryContext {
                    now: self.clock.now(),
                    sessions: &self.sessions,
                    awaits_confirmation: self.components.replication.table().settings.frozen,
                    token_floor: self.common.floors.token,
                };
                QueryResult::Component(self.components.query(query, &cx))
            }
            Query::Busiest { prefix, limit } => {
                QueryResult::Busiest(self.busiest(prefix, limit_to_usize(*limit)))
            }
        }
    }

    /// Returns the client ACL.
    pub(crate) fn acl(&self) -> Arc<AclTable> {
        self.components.acl.table()
    }

    /// Returns the ACL of the last [`super::AclOp::SetDefault`].
    pub(crate) fn default_acl(&self) -> Option<Arc<AclTable>> {
        self.components.acl.default_table()
    }

    /// Returns the combined resource usage of all sessions with this name.
    pub(crate) fn usage(&self, name: &str) -> ClientUsage {
        self.sessions.names.usage(name)
    }

    /// Returns the number of requests in a lock's wait queue.
    pub(crate) fn queue_length(&self, key: &Key) -> u64 {
        self.locks.queue_length(key).into()
    }

    /// Returns the number of requests in a lock's wait queue whose session has this name.
    pub(crate) fn waiters_named(&self, key: &Key, name: &str) -> u64 {
        let name_index = self.sessions.names.index_of(name);
        name_index.map_or(0, |name_index| self.locks.count_waiters(key, name_index))
    }

    /// Returns the initial state for a watch: the current holders of the matching keys.
    pub fn watch_start(&self, watches: &WatchRegistry, pattern: &KeyPattern) -> WatchStart {
        let page = |after: Option<&Key>| Ok(self.watch_page(watches, pattern, after));
        let Ok::<_, Infallible>(start) = WatchStart::join(page);
        start
    }

    /// Returns a part of [`Ledger::watch_start`], and the cursor of the next part if there is one.
    pub(crate) fn watch_page(
        &self,
        watches: &WatchRegistry,
        pattern: &KeyPattern,
        after: Option<&Key>,
    ) -> (WatchStart, Option<Key>) {
        let floor = watches.revision();
        let range = match pattern {
            KeyPattern::Key(key) => {
                // A component's watch key lets watches report changes to that component.
                let placeholder = self.components.revision_of(key).map(FirstHolder::of_revision);
                let holder = placeholder.or_else(|| self.locks.watched_holder(&self.sessions, key));
                let change = HolderChange { revision: floor, key: key.clone(), holder };
                return (WatchStart { floor, changes: vec![change] }, None);
            }
            KeyPattern::Prefix(prefix) => KeyRange::prefix(prefix).after(after),
        };
        let (mut changes, mut bytes, mut next) = (Vec::<HolderChange>::new(), 0, None);
        for (key, holder) in self.locks.watched_holders(&self.sessions, &range) {
            if changes.len() == WATCH_PAGE_KEYS || bytes > WATCH_PAGE_BYTES {
                next = changes.last().map(|last| last.key.clone());
                break;
            }
            let change = HolderChange { revision: floor, key, holder };
            bytes += change.size();
            changes.push(change);
        }
        changes.retain(|change| change.holder.is_some());
        (WatchStart { floor, changes }, next)
    }

    /// Returns a session's grants, sorted by token.
    #[cfg(test)]
    pub fn held_by(&self, session: SessionId) -> Vec<super::view::SessionGrant> {
        self.locks.held_by(&self.sessions, session, usize::MAX)
    }

    /// Returns the status of a grant as of the last applied entry.
    pub fn grant_status(&self, grant: &GrantId) -> GrantStatus {
        match self.locks.grant_status(&self.sessions, grant) {
            Some(status) => status,
            None if grant.token.0 > self.common.last_token => GrantStatus::Unknown,
            None => GrantStatus::Ended,
        }
    }

    /// Returns the position of the last applied entry.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Returns the ledger's parameters.
    pub fn params(&self) -> &Params {
        &self.common.params
    }

    /// Returns the ledger time, in ms.
    pub fn clock_ms(&self) -> u64 {
        self.clock.now()
    }

    /// Returns the wall time of the last entry that was applied, in Unix ms. A snapshot does not
    /// have it, so the result is far in the past until the next entry.
    pub(crate) fn last_unix_ms(&self) -> u64 {
        self.common.unix_ms(self.clock_ms())
    }

    /// Returns the *anchor*: the latest leader timestamp that the ledger clock has accepted. The
    /// next log entry advances the clock by the difference between the entry's timestamp and the
    /// anchor, but only if both timestamps come from the same process and Raft term.
    pub fn anchor(&self) -> Stamp {
        self.clock.anchor()
    }

    /// Returns a lower bound on the next expiry, in ledger time, or `None` if nothing can expire. A
    /// value at or before [`Ledger::clock_ms`] means that items are already overdue, so another log
    /// entry (such as an `Op::Tick`) is needed immediately to expire them.
    #[inline]
    pub fn next_deadline(&self) -> Option<u64> {
        match self.common.next_deadline {
            NEVER => None,
            at if self.sessions.terminated.is_empty() => Some(at),
            _ => Some(0),
        }
    }

    /// Returns the ledger's feature level. Its rules apply, and older releases cannot read the
    /// ledger.
    pub fn level(&self) -> FeatureLevel {
        self.common.level
    }

    /// Raises a limit, unless it is already that high.
    pub(crate) fn raise_limit(&mut self, limit: LedgerLimit, value: u64) {
        self.common.params.raise(limit, value);
    }

    /// Raises the feature level, unless it is already that high.
    pub(crate) fn raise_level(&mut self, level: FeatureLevel) {
        if level > self.common.level {
            if self.common.level < CLOCK_TOKENS && level >= CLOCK_TOKENS {
                // The next entry then counts as a new leader's. Tokens thus become large while the
                // operator is watching, and not in some later failover.
                self.clock.reset_anchor();
            }
            self.common.level = level;
            let now = LedgerTime::from_millis(self.clock.now());
            self.components.replication.set_level(level, now);
        }
    }

    /// Ensures that all future tokens exceed `last`.
    pub(crate) fn advance_tokens_past(&mut self, last: Token) {
        self.common.skip_tokens(last);
    }

    /// Returns the longest time that any lease can outlive its last renewal, in ms. This is the
    /// largest session TTL.
    pub fn longest_lease_ms(&self) -> u64 {
        self.sessions().iter().map(|session| u64::from(session.ttl_ms)).max().unwrap_or(0)
    }

    /// Returns the minimum of the session's TTL and the TTLs of the grants that are renewed
    /// together with the session, in ms. The result can be too low, because it does not rise when a
    /// grant is released. Returns 0 for an unknown session.
    pub fn shortest_ttl_ms(&self, session: SessionId) -> u32 {
        self.sessions.find(session).map_or(0, |session| session.min_ttl)
    }

    /// Returns a lock's holders, waiters and lock-delay, or `None` if it has none of these.
    pub fn lock(&self, key: &Key) -> Option<LockView> {
        self.locks.lock_view(&self.sessions, self.clock.now(), key)
    }

    /// Returns a lock's oldest holder, or `None` if it is not held.
    pub fn oldest_holder(&self, key: &Key) -> Option<OldestHolder> {
        self.locks.oldest_holder(&self.sessions, self.clock.now(), key)
    }

    /// Returns the largest token issued so far.
    pub fn last_token(&self) -> Token {
        Token(self.common.last_token)
    }

    /// Returns whether `session` owns this grant, in which case a release is certain to remove the
    /// grant. The leader can then acknowledge the release before applying it. Expiry is not
    /// checked, because a released grant and an expired grant both stop blocking the lock.
    pub fn owns_grant(&self, key: &Key, session: SessionId, token: Token) -> bool {
        let grant = GrantId { session, key: key.clone(), token };
        self.locks.grant_status(&self.sessions, &grant).is_some()
    }

    /// Returns whether any request is queued for a lock, even one that has expired.
    pub fn has_waiters(&self, key: &Key) -> bool {
        self.locks.queue_length(key) > 0
    }

    /// Returns whether the request repeats an earlier request. The ledger does not apply such a
    /// retry.
    pub(crate) fn is_retry(&self, request: &Request) -> bool {
        match &request.op {
            Op::OpenSession { secret, .. } | Op::TakeOver { secret, .. } => {
                self.sessions.with_secret(*secret).is_some()
            }
            _ => self.has_seen_seq(request.session, request.seq),
        }
    }

    /// Returns whether the session has already used this sequence number. Repeating such a request
    /// has no effect.
    pub fn has_seen_seq(&self, session: SessionId, seq: u64) -> bool {
        self.sessions.has_seen_seq(session, seq)
    }

    /// Returns up to `limit` locks whose keys start with `prefix` and sort after `after`, in
    /// bytewise key order. Unlike [`Query::Locks`], this visits every key with the prefix.
    pub fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Vec<LockView> {
        let keys = self.locks.keys(&KeyRange::prefix(prefix).after(after), usize::MAX);
        keys.iter().filter_map(|key| self.lock(key)).take(limit).collect()
    }

    /// Executes [`Query::Locks`] on the keys in `range`.
    pub(super) fn page_of_locks(&self, range: &KeyRange<'_>, limit: u64) -> QueryResult {
        let limit = limit_to_usize(limit.min(PAGE_MAX));
        let (locks, last) =
            first_views(self.locks.views_in(&self.sessions, self.clock.now(), range), limit);
        QueryResult::Locks(locks, last)
    }

    /// Returns the locks with the most waiters among the keys that start with `prefix`.
    pub fn busiest(&self, prefix: &[u8], limit: usize) -> BusiestLocks {
        let keys = self.locks.busiest(prefix, limit);
        let with_ttl = |lock: LockView| {
            let ttl_ms = self.locks.first_ttl(&lock.key);
            (lock, ttl_ms)
        };
        let view = |key: Key| {
            let (records, lock) = (self.locks.records_of_key(&key), self.lock(&key));
            (key, records, lock)
        };
        let (locks, _) = first_views(keys.into_iter().map(view), limit);
        let locks = locks.into_iter().map(with_ttl).collect();
        BusiestLocks { waiting: self.locks.waiter_count(), locks }
    }

    /// Returns up to `limit` of the leases that a granter has issued, sorted by name. Only names
    /// that start with `prefix` match.
    pub fn issued_leases(&self, prefix: &[u8], limit: usize) -> Vec<IssuedLeaseInfo> {
        self.components.issued_leases.infos(&KeyRange::prefix(prefix), limit, self.clock.now())
    }

    /// Authenticates a session: reports whether it is live, and whether `secret` is correct.
    pub fn authenticate(&self, session: SessionId, secret: Option<u128>) -> SessionAuth {
        self.sessions.authenticate(session, secret, self.clock.now())
    }

    /// Returns all live sessions, sorted by ID.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.sessions.infos(self.clock.now())
    }

    /// Calls `read` with the orchestrator state.
    pub fn with_orchestrator<R>(&self, read: impl FnOnce(&schedules::OrchestratorState) -> R) -> R {
        read(&self.components.schedules)
    }

    /// Calls `read` with the replication table.
    pub(crate) fn with_table<R>(&self, read: impl FnOnce(&ReplicationTable) -> R) -> R {
        read(self.components.replication.table())
    }

    /// Executes a typed query.
    #[cfg(test)]
    pub fn read<Q: super::queries::TypedQuery>(&self, query: Q) -> crate::base::Result<Q::Output> {
        query.execute(|query| Ok(self.query(&query)))
    }

    /// Executes an orchestrator query.
    #[cfg(test)]
    pub fn query_orchestrator(&self, query: &schedules::OrchQuery) -> schedules::OrchQueryResult {
        self.components.schedules.execute_query(query, self.clock.now())
    }

    /// Returns the ledger statistics.
    pub fn counts(&self) -> LedgerCounts {
        LedgerCounts {
            sessions: self.sessions.count(),
            keys: self.locks.key_count(),
            locks: self.locks.record_count(),
            last_token: self.common.last_token,
            clamped: self.clock.clamped(),
        }
    }
}

/// Collects locks until a page is full, and then also returns the last key that it has visited.
fn first_views(
    views: impl Iterator<Item = (Key, u32, Option<LockView>)>,
    limit: usize,
) -> (Vec<LockView>, Option<Key>) {
    let (mut locks, mut bytes) = (Vec::new(), 0);
    for (visited, (key, records, lock)) in (1..=limit).zip(views) {
        bytes += codec::length(&lock).max(records as usize * RECORD_BYTES);
        locks.extend(lock);
        if visited == limit || bytes >= PAGE_BYTES {
            return (locks, Some(key));
        }
    }
    (locks, None)
}
