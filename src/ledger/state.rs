//! [`Ledger`]: the complete replicated state. It applies log entries and produces outcomes and
//! events.

use std::sync::Arc;

use crate::base::codec::{self, Decode, Encode};
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Key, LedgerLimit, LedgerTime, SessionId, Token};

use super::acl::{AclTable, ClientUsage};
use super::bounds::limit_to_usize;
use super::clock::{ReplicatedClock, Stamp};
use super::command::{LogEntry, Op, Request};
use super::decisions::{Decision, DecisionDigest};
use super::event::Event;
use super::issued_leases::IssuedLeaseInfo;
use super::key_range::KeyRange;
use super::locks::all_stripes::{AllStripes, stripe_of};
use super::locks::common::{CommonState, NEVER, OpContext, OpTime};
use super::locks::query;
use super::locks::stripe::Stripe;
use super::locks::watch_registry::WatchRegistry;
use super::outcome::Outcome;
use super::params::Params;
use super::reads::{PAGE_MAX, Query, QueryResult};
use super::replication::ReplicationTable;
use super::view::{
    BusiestLocks, GrantId, GrantStatus, HolderChange, KeyPattern, LedgerCounts, LockView,
    OldestHolder, SessionAuth, SessionGrant, SessionInfo, WatchStart,
};
use super::{HashedKey, schedules};

/// The size at which a page of locks ends, in bytes.
const PAGE_BYTES: usize = 768 << 10;
/// What a holder or a waiter adds to a page at least, even if it has expired and is left out.
const RECORD_BYTES: usize = 64;

/// Maximum number of keys in one part of a watch's initial state.
pub(crate) const WATCH_PAGE_KEYS: usize = 16_384;
/// The size at which such a part ends, in bytes.
pub(crate) const WATCH_PAGE_BYTES: usize = 4 << 20;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogId {
    /// The entry's Raft term.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

/// The replicated state machine. Only one thread may use it at a time.
pub struct Ledger {
    pub(super) common: CommonState,
    pub(super) stripes: Vec<Stripe>,
    pub(super) clock: ReplicatedClock,
    pub(super) applied: LogId,
    /// See [`Ledger::level_raised_at`].
    pub(super) level_raised_at: Option<u64>,
    pub(super) generation: u64,
    pub(super) decision_digest: DecisionDigest,
    /// The decisions of the last entry, sorted.
    last_decisions: Vec<Decision>,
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
        Ledger::with_stripes(params, 1)
    }

    /// Creates an empty ledger at a given feature level.
    pub fn at_level(params: Params, level: FeatureLevel) -> Ledger {
        let mut ledger = Ledger::new(params);
        ledger.common.level = level;
        ledger
    }

    /// Creates an empty ledger whose lock table has `stripes` stripes, rounded up to a power of
    /// two. The stripe count does not affect behaviour.
    pub fn with_stripes(params: Params, stripes: usize) -> Ledger {
        let count = stripes.clamp(1, 1 << 16).next_power_of_two();
        Ledger {
            common: CommonState::new(params, count, false),
            stripes: (0..count).map(Stripe::new).collect(),
            clock: ReplicatedClock::default(),
            applied: LogId::default(),
            level_raised_at: None,
            generation: 0,
            decision_digest: DecisionDigest::default(),
            last_decisions: Vec::new(),
        }
    }

    /// Applies the log entry at position `at`.
    ///
    /// Advances the clock, expires one batch of overdue items, then applies the operations in
    /// order. Appends one outcome per operation to `outcomes`, and all notifications to `events`.
    pub fn apply(
        &mut self,
        at: LogId,
        entry: &LogEntry,
        outcomes: &mut Vec<Outcome>,
        events: &mut Vec<Event>,
    ) {
        debug_assert!(at.index > self.applied.index, "entries must be applied once, in order");
        self.applied = at;
        #[cfg(test)]
        if let Some(entries) = &mut *lock(&RECORDED_ENTRIES) {
            entries.insert(at.index, (at, entry.clone()));
        }
        for request in &entry.ops {
            self.raise_level(request.op.feature_level(), Some(at.index));
        }
        // A forced recovery decides outside any entry, and a snapshot does not keep that list.
        lock(&self.common.decisions).clear();
        self.last_decisions.clear();
        let first_token = self.common.last_token();
        let (before, params) = (self.clock.now(), self.common.params);
        self.clock.advance(&entry.stamp, at.term, params.max_step_ms);
        let now = self.clock.now();
        debug_assert!(
            now - before <= params.max_step_ms,
            "an entry must not advance the clock by more than max_step_ms"
        );
        debug_assert!(now == before || entry.stamp.term == at.term, "a stale stamp added time");
        self.common.set_wall_clock(now, entry.unix_ms);
        let mut all_stripes = AllStripes {
            stripes: &mut self.stripes,
            cx: OpContext::new(&self.common, OpTime::At(now), true),
        };
        if all_stripes.cx.common.next_deadline() <= now {
            all_stripes.expire();
        }
        outcomes.reserve(entry.ops.len());
        for (position, request) in entry.ops.iter().enumerate() {
            let tokens = all_stripes.cx.common.last_token();
            let outcome = all_stripes.execute(request);
            if let Outcome::Granted { token, remaining_ms, .. } = outcome {
                debug_assert!(
                    token.0 <= all_stripes.cx.common.last_token(),
                    "a granted token must not exceed the last issued token"
                );
                debug_assert!(
                    remaining_ms <= u64::from(params.max_ttl_ms),
                    "a lease must not exceed the maximum TTL"
                );
            }
            self.last_decisions.extend(Decision::of_outcome(position, request.session, outcome));
            outcomes.push(outcome);
            debug_assert!(
                all_stripes.cx.common.last_token() >= tokens,
                "the token counter must not decrease"
            );
        }
        debug_assert!(
            !all_stripes.cx.escalated,
            "an operation requested access to all stripes, which it already had"
        );
        self.last_decisions.extend(all_stripes.cx.events.iter().filter_map(Decision::of_event));
        events.append(&mut all_stripes.cx.events);
        self.record_decisions(first_token);
    }

    fn record_decisions(&mut self, first_token: u64) {
        let decisions = &mut self.last_decisions;
        decisions.append(&mut lock(&self.common.decisions));
        if self.common.last_token() != first_token {
            decisions.push(Decision::LastToken(self.common.last_token()));
        }
        // Hosts do not depend on the order within an entry.
        decisions.sort_unstable();
        if !decisions.is_empty() {
            self.decision_digest.add(self.applied.index, decisions);
        }
    }

    /// Returns the decisions of the last entry, sorted.
    #[cfg(test)]
    pub(crate) fn last_decisions(&self) -> &[Decision] {
        &self.last_decisions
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
            Query::Sessions { start } => self.common.sessions.page(*start, self.clock.now()),
            Query::Counts => QueryResult::Counts(self.counts()),
            Query::Held { session, limit } => {
                QueryResult::Held(self.first_grants(*session, limit_to_usize(*limit)))
            }
            Query::Grants(grants) => {
                QueryResult::Grants(grants.iter().map(|grant| self.grant_status(grant)).collect())
            }
            Query::Component(query) => {
                QueryResult::Component(self.common.query_component(query, self.clock.now()))
            }
            Query::Busiest { prefix, limit } => {
                QueryResult::Busiest(self.busiest(prefix, limit_to_usize(*limit)))
            }
        }
    }

    /// Returns the client ACL.
    pub(crate) fn acl(&self) -> Arc<AclTable> {
        lock(&self.common.components.acl).table()
    }

    /// Returns the ACL of the last [`super::AclOp::SetDefault`].
    pub(crate) fn default_acl(&self) -> Option<Arc<AclTable>> {
        lock(&self.common.components.acl).default_table()
    }

    /// Returns the combined resource usage of all sessions with this name.
    pub(crate) fn usage(&self, name: &str) -> ClientUsage {
        self.common.sessions.names().usage(name)
    }

    /// Returns the number of requests in a lock's wait queue.
    pub(crate) fn queue_length(&self, key: &Key) -> u64 {
        let (stripe, hashed) = self.locate(key);
        let details = stripe.find(&hashed).and_then(|entry| stripe.key_details(entry));
        details.map_or(0, |details| details.waiting.into())
    }

    /// Returns the number of requests in a lock's wait queue whose session has this name.
    pub(crate) fn waiters_named(&self, key: &Key, name: &str) -> u64 {
        let (stripe, hashed) = self.locate(key);
        let name_index = self.common.sessions.names().index_of(name);
        name_index.map_or(0, |name_index| stripe.count_waiters(&hashed, name_index))
    }

    /// Returns the registry of the watches on this copy of the ledger.
    pub fn watch_registry(&self) -> &Arc<WatchRegistry> {
        &self.common.watch_registry
    }

    /// Adopts the watch registry of `previous`, the ledger that `self` replaces.
    pub fn inherit_watches(&mut self, previous: &Ledger) {
        self.common.watch_registry = previous.common.watch_registry.clone();
    }

    /// Returns the initial state for a watch: the current holders of the matching keys.
    pub fn watch_start(&self, pattern: &KeyPattern) -> WatchStart {
        WatchStart::join(|after| self.watch_page(pattern, after))
    }

    /// Returns a part of [`Ledger::watch_start`], and the cursor of the next part if there is one.
    /// The parts are in key order only if the ledger has one stripe.
    pub(crate) fn watch_page(
        &self,
        pattern: &KeyPattern,
        after: Option<&Key>,
    ) -> (WatchStart, Option<Key>) {
        let (cx, floor) = (self.cx(), self.common.watch_registry.revision());
        let range = match pattern {
            KeyPattern::Key(key) => {
                let (stripe, hashed) = self.locate(key);
                return (WatchStart { floor, changes: vec![stripe.change(&cx, &hashed)] }, None);
            }
            KeyPattern::Prefix(prefix) => KeyRange::prefix(prefix).after(after),
        };
        let (mut changes, mut bytes, mut next) = (Vec::<HolderChange>::new(), 0, None);
        for change in self.stripes.iter().flat_map(|stripe| stripe.changes(&cx, &range)) {
            if changes.len() == WATCH_PAGE_KEYS || bytes > WATCH_PAGE_BYTES {
                next = changes.last().map(|last| last.key.clone());
                break;
            }
            bytes += change.size();
            changes.push(change);
        }
        changes.retain(|change| change.holder.is_some());
        (WatchStart { floor, changes }, next)
    }

    /// Returns a session's grants, sorted by token.
    #[cfg(test)]
    pub fn held_by(&self, session: SessionId) -> Vec<SessionGrant> {
        self.first_grants(session, usize::MAX)
    }

    fn first_grants(&self, session: SessionId, limit: usize) -> Vec<SessionGrant> {
        let mut held: Vec<_> =
            self.stripes.iter().flat_map(|s| s.held_by(session, limit)).collect();
        held.sort_unstable_by_key(|h| h.token);
        held.truncate(limit);
        held
    }

    /// Returns the status of a grant as of the last applied entry.
    pub fn grant_status(&self, grant: &GrantId) -> GrantStatus {
        let (stripe, hashed) = self.locate(&grant.key);
        stripe.grant_status(&self.cx(), &hashed, grant)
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
        super::component::LedgerAccess::unix_ms(&self.common, self.clock_ms())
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
    pub fn next_deadline(&self) -> Option<u64> {
        match self.common.next_deadline() {
            NEVER => None,
            at if self.common.sessions.index().terminated.is_empty() => Some(at),
            _ => Some(0),
        }
    }

    /// Returns the ledger's feature level. Its rules apply, and older releases cannot read the
    /// ledger.
    pub fn level(&self) -> FeatureLevel {
        self.common.level
    }

    /// Returns the index of the entry that last raised the level. Replaying the entries before it
    /// needs the rules of an earlier level.
    pub fn level_raised_at(&self) -> Option<u64> {
        self.level_raised_at
    }

    /// Raises a limit, unless it is already that high.
    pub(crate) fn raise_limit(&mut self, limit: LedgerLimit, value: u64) {
        let before = self.common.params.max_locks;
        self.common.params.raise(limit, value);
        self.common.release_capacity(self.common.params.max_locks - before);
    }

    /// Raises the feature level, unless it is already that high. `index` is that of the current
    /// entry; `None` if no entry has followed the rules of the previous level.
    pub(crate) fn raise_level(&mut self, level: FeatureLevel, index: Option<u64>) {
        if level > self.common.level {
            self.level_raised_at = index;
            self.common.level = level;
            let now = LedgerTime::from_millis(self.clock.now());
            lock(&self.common.components.replication).set_level(level, now);
        }
    }

    /// Ensures that all future tokens exceed `last`.
    pub(crate) fn advance_tokens_past(&self, last: Token) {
        self.common.set_last_token(self.common.last_token().max(last.0));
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
        self.common.sessions.find(session).map_or(0, |slot| slot.min_ttl())
    }

    /// Hashes `key` and returns its stripe together with the hashed key.
    pub(super) fn locate<'k>(&self, key: &'k Key) -> (&Stripe, HashedKey<'k>) {
        let hashed = self.common.hash_key(key.borrowed());
        (&self.stripes[stripe_of(hashed.hash, self.stripes.len())], hashed)
    }

    fn cx(&self) -> OpContext<'_> {
        OpContext::new(&self.common, OpTime::At(self.clock.now()), false)
    }

    /// Returns a lock's holders, waiters and lock-delay, or `None` if it has none of these.
    pub fn lock(&self, key: &Key) -> Option<LockView> {
        let (stripe, hashed) = self.locate(key);
        stripe.lock_info(&mut self.cx(), &hashed)
    }

    /// Returns a lock's oldest holder, or `None` if it is not held.
    pub fn oldest_holder(&self, key: &Key) -> Option<OldestHolder> {
        let (stripe, hashed) = self.locate(key);
        stripe.oldest_holder(&mut self.cx(), &hashed)
    }

    /// Returns the largest token issued so far.
    pub fn last_token(&self) -> Token {
        Token(self.common.last_token())
    }

    /// Returns whether `session` owns this grant, in which case a release is certain to remove the
    /// grant. The leader can then acknowledge the release before applying it. Expiry is not
    /// checked, because a released grant and an expired grant both stop blocking the lock.
    pub fn owns_grant(&self, key: &Key, session: SessionId, token: Token) -> bool {
        let (stripe, hashed) = self.locate(key);
        stripe.owns_grant(&self.cx(), &hashed, session, token)
    }

    /// Returns whether the request repeats an earlier request. The ledger does not apply such a
    /// retry.
    pub(crate) fn is_retry(&self, request: &Request) -> bool {
        match &request.op {
            Op::OpenSession { secret, .. } | Op::TakeOver { secret, .. } => {
                self.common.sessions.with_secret(*secret).is_some()
            }
            _ => self.has_seen_seq(request.session, request.seq),
        }
    }

    /// Returns whether the session has already used this sequence number. Repeating such a request
    /// has no effect.
    pub fn has_seen_seq(&self, session: SessionId, seq: u64) -> bool {
        self.common.sessions.has_seen_seq(session, seq)
    }

    /// Returns up to `limit` locks whose keys start with `prefix` and sort after `after`, in
    /// bytewise key order. Unlike [`Query::Locks`], this visits every key with the prefix.
    pub fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Vec<LockView> {
        let keys = self.first_keys(&KeyRange::prefix(prefix).after(after), usize::MAX);
        keys.iter().filter_map(|key| self.lock(key)).take(limit).collect()
    }

    fn first_keys(&self, range: &KeyRange<'_>, limit: usize) -> Vec<Key> {
        query::page(self.stripes.iter().flat_map(|s| s.keys(range, limit)).collect(), limit)
    }

    /// Executes [`Query::Locks`] on the keys in `range`.
    pub(super) fn page_of_locks(&self, range: &KeyRange<'_>, limit: u64) -> QueryResult {
        let limit = limit_to_usize(limit.min(PAGE_MAX));
        let mut keys = self.first_keys(range, limit);
        let (locks, visited) = self.first_views(&keys);
        let has_more = visited < keys.len() || visited == limit;
        keys.truncate(visited);
        QueryResult::Locks(locks, keys.pop().filter(|_| has_more))
    }

    /// Describes locks until a page is full. Also returns how many of the keys it has visited.
    fn first_views(&self, keys: &[Key]) -> (Vec<LockView>, usize) {
        let (mut locks, mut bytes, mut visited) = (Vec::new(), 0, 0);
        while let Some(key) = keys.get(visited).filter(|_| bytes < PAGE_BYTES) {
            let (stripe, hashed) = self.locate(key);
            let details = stripe.find(&hashed).and_then(|entry| stripe.key_details(entry));
            let records = details.map_or(1, |details| details.holders + details.waiting);
            let lock = self.lock(key);
            bytes += codec::length(&lock).max(records as usize * RECORD_BYTES);
            locks.extend(lock);
            visited += 1;
        }
        (locks, visited)
    }

    /// Returns the locks with the most waiters among the keys that start with `prefix`.
    pub fn busiest(&self, prefix: &[u8], limit: usize) -> BusiestLocks {
        let keys: u64 = self.stripes.iter().map(Stripe::key_count).sum();
        let all = keys <= query::LIST_ALL_THRESHOLD || !prefix.is_empty();
        let parts = self.stripes.iter().map(|stripe| stripe.busiest(prefix, limit, all));
        let (waiting, keys) = query::merge_busiest(parts, limit);
        let with_ttl = |lock: LockView| {
            let (stripe, hashed) = self.locate(&lock.key);
            let ttl_ms = stripe.first_ttl(&hashed);
            (lock, ttl_ms)
        };
        BusiestLocks {
            waiting,
            locks: self.first_views(&keys).0.into_iter().map(with_ttl).collect(),
        }
    }

    /// Returns up to `limit` of the leases that a granter has issued, sorted by name. Only names
    /// that start with `prefix` match.
    pub fn issued_leases(&self, prefix: &[u8], limit: usize) -> Vec<IssuedLeaseInfo> {
        lock(&self.common.components.issued_leases).infos(
            &KeyRange::prefix(prefix),
            limit,
            self.clock.now(),
        )
    }

    /// Authenticates a session: reports whether it is live, and whether `secret` is correct.
    pub fn authenticate(&self, session: SessionId, secret: Option<u128>) -> SessionAuth {
        self.common.sessions.authenticate(session, secret, self.clock.now())
    }

    /// Returns all live sessions, sorted by ID.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.common.sessions.infos(self.clock.now())
    }

    /// Calls `read` with the orchestrator state.
    pub fn with_orchestrator<R>(&self, read: impl FnOnce(&schedules::OrchestratorState) -> R) -> R {
        read(&lock(&self.common.components.schedules))
    }

    /// Calls `read` with the replication table.
    pub(crate) fn with_table<R>(&self, read: impl FnOnce(&ReplicationTable) -> R) -> R {
        read(lock(&self.common.components.replication).table())
    }

    /// Executes a typed query.
    #[cfg(test)]
    pub fn read<Q: super::queries::TypedQuery>(&self, query: Q) -> crate::base::Result<Q::Output> {
        query.execute(|query| Ok(self.query(&query)))
    }

    /// Executes an orchestrator query.
    #[cfg(test)]
    pub fn query_orchestrator(&self, query: &schedules::OrchQuery) -> schedules::OrchQueryResult {
        lock(&self.common.components.schedules).execute_query(query, self.clock.now())
    }

    /// Returns the ledger statistics.
    pub fn counts(&self) -> LedgerCounts {
        LedgerCounts {
            sessions: self.common.sessions.index().open,
            keys: self.stripes.iter().map(Stripe::key_count).sum(),
            locks: self.stripes.iter().map(Stripe::lock_count).sum(),
            last_token: self.common.last_token(),
            clamped: self.clock.clamped(),
        }
    }
}
