//! [`Ledger`]: the whole replicated state. Entries go in, answers and events come out.

use std::convert::Infallible;
use std::sync::Arc;

use crate::base::codec::{Decode, Encode};
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Key, SessionId, Token};

use super::bounds::entries;
use super::clock::{LedgerTime, ReplicatedClock, Stamp};
use super::command::{LogEntry, Op, Request};
use super::event::Event;
use super::key_range::KeyRange;
use super::locks::all_stripes::{AllStripes, stripe_of};
use super::locks::common::{Common, NEVER, OpContext, OpTime};
use super::locks::query;
use super::locks::stripe::Stripe;
use super::locks::watch_registry::WatchRegistry;
use super::offices::PromiseInfo;
use super::outcome::Outcome;
use super::params::Params;
use super::reads::{Query, QueryResult};
use super::rights::{ClientUsage, RightsTable};
use super::view::{
    BusiestLocks, KeyPattern, LedgerCounts, LockView, SessionGrant, SessionInfo, SessionStanding,
    WatchStart,
};
use super::view::{GrantId, GrantStatus};
use super::{HashedKey, schedules};

/// Number by which a recovery raises the last token: more tokens than can have been granted by
/// entries that the state lacks.
const RECOVERY_STEP: u64 = 1 << 32;
/// Number by which a recovery raises the number of sessions, for the same reason.
const RECOVERY_SESSIONS: u64 = 1 << 28;

/// Position of an entry in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogId {
    /// Term of the entry in the log.
    pub term: u64,
    /// Index of the entry in the log.
    pub index: u64,
}

/// The replicated state. Used by one thread at a time.
pub struct Ledger {
    pub(super) common: Common,
    pub(super) stripes: Vec<Stripe>,
    pub(super) clock: ReplicatedClock,
    pub(super) applied: LogId,
    pub(super) generation: u64,
    /// Highest level of the operations that were applied.
    pub(super) level: FeatureLevel,
}

impl std::fmt::Debug for Ledger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ledger")
            .field("applied", &self.applied)
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}

impl Ledger {
    /// Makes an empty ledger.
    pub fn new(params: Params) -> Ledger {
        Ledger::with_stripes(params, 1)
    }

    /// Makes an empty ledger that keeps its locks in `stripes` stripes (rounded up to a power of
    /// two). Its behaviour does not depend on their number.
    pub fn with_stripes(params: Params, stripes: usize) -> Ledger {
        let count = stripes.clamp(1, 1 << 16).next_power_of_two();
        Ledger {
            common: Common::new(params, count, false),
            stripes: (0..count).map(Stripe::new).collect(),
            clock: ReplicatedClock::default(),
            applied: LogId::default(),
            generation: 0,
            level: FeatureLevel::FIRST,
        }
    }

    /// Applies the log's entry at `at`: moves the clock, ends a slice of what has run out, then
    /// applies the operations in order. Appends one outcome for each operation to `outcomes`,
    /// and everything else that happened to `events`.
    pub fn apply(
        &mut self,
        at: LogId,
        entry: &LogEntry,
        outcomes: &mut Vec<Outcome>,
        events: &mut Vec<Event>,
    ) {
        debug_assert!(at.index > self.applied.index, "entries are applied once, in order");
        self.applied = at;
        self.level = entry.ops.iter().map(|r| r.op.since()).fold(self.level, FeatureLevel::max);
        let (before, params) = (self.clock.now(), self.common.params);
        self.clock.advance(&entry.stamp, at.term, params.max_step_ms);
        let now = self.clock.now();
        debug_assert!(
            now - before <= params.max_step_ms,
            "one entry moves the clock by one step at most"
        );
        debug_assert!(now == before || entry.stamp.term == at.term, "stale stamps add no time");
        let mut world = AllStripes {
            stripes: &mut self.stripes,
            cx: OpContext::new(&self.common, OpTime::At(now), true),
        };
        if world.cx.common.nearest() <= now {
            world.expire();
        }
        outcomes.reserve(entry.ops.len());
        for request in &entry.ops {
            let tokens = world.cx.common.last_token();
            let outcome = world.execute(request);
            if let Outcome::Granted { token, remaining_ms, .. } = outcome {
                debug_assert!(
                    token.0 <= world.cx.common.last_token(),
                    "I-05: the token was issued"
                );
                debug_assert!(
                    remaining_ms <= u64::from(params.max_ttl_ms),
                    "no lease exceeds the maximum TTL"
                );
            }
            outcomes.push(outcome);
            debug_assert!(world.cx.common.last_token() >= tokens, "I-05: tokens strictly increase");
        }
        debug_assert!(!world.cx.escalated, "no operation is left undone");
        events.append(&mut world.cx.events);
    }

    /// Answers a query. Remaining times are as of the last entry that was applied.
    pub fn query(&self, query: &Query) -> QueryResult {
        match query {
            Query::Lock(key) => QueryResult::Lock(self.lock(key)),
            Query::Locks { prefix, after, limit } => {
                QueryResult::Locks(self.locks(prefix, after.as_ref(), entries(*limit)))
            }
            Query::Sessions => QueryResult::Sessions(self.sessions()),
            Query::Counts => QueryResult::Counts(self.counts()),
            Query::Held { session, limit } => {
                QueryResult::Held(self.first_grants(*session, entries(*limit)))
            }
            Query::Grants(grants) => {
                QueryResult::Grants(grants.iter().map(|grant| self.grant_status(grant)).collect())
            }
            Query::Component(query) => {
                QueryResult::Component(self.common.query_component(query, self.clock_ms()))
            }
            Query::Busiest { prefix, limit } => {
                QueryResult::Busiest(self.busiest(prefix, entries(*limit)))
            }
        }
    }

    /// Returns the rights of clients.
    pub(crate) fn rights(&self) -> Arc<RightsTable> {
        lock(&self.common.components.rights).table()
    }

    /// Returns the use that the sessions of this name make of the ledger.
    pub(crate) fn usage(&self, name: &str) -> ClientUsage {
        self.common.sessions.names().usage(name)
    }

    /// Returns the registry of the keys that are watched on this replica.
    pub fn watched(&self) -> &Arc<WatchRegistry> {
        &self.common.watched
    }

    /// Takes over the watches of the ledger that this one replaces.
    pub fn watch_as(&mut self, before: &Ledger) {
        self.common.watched = before.common.watched.clone();
    }

    /// Returns the present holders of these keys, as the start of a watch.
    pub fn watch_start(&self, pattern: &KeyPattern) -> WatchStart {
        self.limited_watch_start(pattern, usize::MAX)
    }

    /// As [`Ledger::watch_start`], but stops after `limit` keys per stripe.
    pub(crate) fn limited_watch_start(&self, pattern: &KeyPattern, limit: usize) -> WatchStart {
        let changes = match pattern {
            KeyPattern::Key(key) => {
                let (stripe, probe) = self.locate(key);
                vec![stripe.change(&self.cx(), &probe)]
            }
            KeyPattern::Prefix(prefix) => {
                self.stripes.iter().flat_map(|s| s.changes(&self.cx(), prefix, limit)).collect()
            }
        };
        WatchStart { floor: self.common.watched.revision(), changes }
    }

    /// Returns the grants of a session, ordered by token.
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
        let (stripe, probe) = self.locate(&grant.key);
        stripe.grant_status(&self.cx(), &probe, grant)
    }

    /// Returns the position of the last entry that was applied.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// Returns the ledger's parameters.
    pub fn params(&self) -> &Params {
        &self.common.params
    }

    /// Returns the reading of the ledger's clock, ms.
    pub fn clock_ms(&self) -> u64 {
        self.clock.now()
    }

    /// Returns the reading of the ledger's clock, with the run to which it belongs.
    pub fn clock_reading(&self) -> LedgerTime {
        self.clock.reading()
    }

    /// Returns the stamp from which the next step of the clock counts. Time passes only between
    /// stamps of one process in one term.
    pub fn anchor(&self) -> Stamp {
        self.clock.anchor()
    }

    /// Returns a lower bound of the next time at which something may run out, on the ledger's
    /// clock. At or before [`Ledger::clock_ms`] when another tick is needed now; `None` when
    /// nothing can run out.
    pub fn next_deadline(&self) -> Option<u64> {
        match self.common.nearest() {
            NEVER => None,
            at if self.common.sessions.index().dying.is_empty() => Some(at),
            _ => Some(0),
        }
    }

    /// Returns the feature level that a release needs to read the ledger.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Returns how many times the ledger was recovered by force.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Prepares a state that may lack the latest entries for use after a forced recovery.
    ///
    /// Every later token is above `known` by at least `steps` times 2^32, and so above every token
    /// that can have been granted by those entries; the same holds for the numbers of sessions. All
    /// sessions end. A lock that was held gets a lock-delay as long as its longest lease, and its
    /// own lock-delay after that.
    /// The table of shards is frozen until an operator confirms it, and hosts of the catalog replace
    /// what they have.
    pub fn recover(&mut self, known: u64, steps: u64) {
        self.generation += 1;
        self.common.set_last_token(self.common.last_token().max(known) + steps * RECOVERY_STEP);
        self.common.sessions.index().serial += RECOVERY_SESSIONS;
        // Nobody knows how long ago the last lease was renewed, so no time has passed since.
        self.clock.interrupt();
        let mut world = AllStripes {
            stripes: &mut self.stripes,
            cx: OpContext::new(&self.common, OpTime::At(self.clock.now()), true),
        };
        world.end_all_sessions();
        lock(&self.common.components.routes).freeze();
        lock(&self.common.components.catalog).recover();
        lock(&self.common.components.gossip).recover();
    }

    /// Makes every later token larger than `last`.
    pub(crate) fn begin_after(&self, last: Token) {
        self.common.set_last_token(self.common.last_token().max(last.0));
    }

    /// Makes every token larger than all that a lost ledger can have granted, of whose tokens `last`
    /// is known. For a ledger that has granted nothing yet.
    pub(crate) fn succeed(&self, last: u64) {
        self.begin_after(Token(last.min(1 << 62) + RECOVERY_STEP));
    }

    /// Returns the longest time for which any lease can outlive its last renewal, ms: the longest
    /// ttl of a session.
    pub fn longest_lease_ms(&self) -> u64 {
        self.sessions().iter().map(|session| u64::from(session.ttl_ms)).max().unwrap_or(0)
    }

    /// Returns a lower bound of the TTLs that a session's renewals extend, ms; 0 for an unknown
    /// one.
    pub fn shortest_ttl_ms(&self, session: SessionId) -> u32 {
        self.common.sessions.find(session).map_or(0, |slot| slot.shortest())
    }

    /// Returns the stripe that has `key`, and the key with its hash.
    fn locate<'k>(&self, key: &'k Key) -> (&Stripe, HashedKey<'k>) {
        let probe = self.common.hash_key(key.borrowed());
        (&self.stripes[stripe_of(probe.hash, self.stripes.len())], probe)
    }

    fn cx(&self) -> OpContext<'_> {
        OpContext::new(&self.common, OpTime::At(self.clock.now()), false)
    }

    /// Returns a lock with its holders, its waiters and its lock-delay; `None` when it has none
    /// of them.
    pub fn lock(&self, key: &Key) -> Option<LockView> {
        let (stripe, probe) = self.locate(key);
        stripe.lock_info(&mut self.cx(), &probe)
    }

    /// Returns the largest token that was ever granted.
    pub fn last_token(&self) -> Token {
        Token(self.common.last_token())
    }

    /// Returns whether releasing this grant is sure to end it: `session` owns it, and cannot take
    /// it once more meanwhile, as it could a reentrant one. The time is not checked, because a grant
    /// that has run out does not block the lock either.
    pub fn frees(&self, key: &Key, session: SessionId, token: Token) -> bool {
        let (stripe, probe) = self.locate(key);
        stripe.frees(&self.cx(), &probe, session, token)
    }

    /// Returns whether a request was made before, so that it has no second effect.
    pub(crate) fn was_made(&self, request: &Request) -> bool {
        match &request.op {
            Op::OpenSession { nonce, .. } | Op::TakeOver { nonce, .. } => {
                self.common.sessions.knows_nonce(*nonce)
            }
            _ => self.was_asked(request.session, request.seq),
        }
    }

    /// Returns whether the session has made a request with this number before. Repeating such a
    /// request changes nothing.
    pub fn was_asked(&self, session: SessionId, seq: u64) -> bool {
        self.common.sessions.was_asked(session, seq)
    }

    /// Returns the locks whose names begin with `prefix` and come after `after`, in the order of
    /// their bytes. Looks at the first `limit` such names, so it returns at most `limit` locks.
    pub fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Vec<LockView> {
        self.locks_in(&KeyRange::prefix(prefix).after(after), limit)
    }

    /// As [`Ledger::locks`], for the keys in a range.
    pub(super) fn locks_in(&self, range: &KeyRange<'_>, limit: usize) -> Vec<LockView> {
        let keys = |after: Option<&Key>, limit: usize| {
            let rest = range.clone().after(after);
            let keys = self.stripes.iter().flat_map(|s| s.keys(&rest, limit)).collect();
            Ok::<_, Infallible>(query::page(keys, limit))
        };
        let Ok(locks) = query::first_locks(limit, keys, |key| Ok(self.lock(key)));
        locks
    }

    /// Returns the locks that most requests wait for, of those whose names begin with `prefix`.
    pub fn busiest(&self, prefix: &[u8], limit: usize) -> BusiestLocks {
        let keys: u64 = self.stripes.iter().map(Stripe::key_count).sum();
        let all = keys <= query::FEW_LOCKS || !prefix.is_empty();
        let parts = self.stripes.iter().map(|stripe| stripe.busiest(prefix, limit, all));
        let (waiting, keys) = query::join_busiest(parts, limit);
        let lock = |key: &Key| {
            let (stripe, probe) = self.locate(key);
            Some((self.lock(key)?, stripe.first_ttl(&probe)))
        };
        BusiestLocks { waiting, locks: keys.iter().filter_map(lock).collect() }
    }

    /// Returns the offices whose names begin with `prefix` and the promises to their holders, by
    /// name, at most `limit` of them.
    pub fn promises(&self, prefix: &[u8], limit: usize) -> Vec<PromiseInfo> {
        lock(&self.common.components.offices).infos(
            &KeyRange::prefix(prefix),
            limit,
            self.clock.now(),
        )
    }

    /// Returns the standing of a session for a caller who shows `secret`, the nonce with which
    /// the session was opened.
    pub fn standing(&self, session: SessionId, secret: Option<u128>) -> SessionStanding {
        self.common.sessions.standing(session, secret, self.clock.now())
    }

    /// Returns the living sessions, ordered by number.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.common.sessions.infos(self.clock.now())
    }

    /// Calls `look` with the orchestrator's state.
    pub fn orch<R>(&self, look: impl FnOnce(&schedules::OrchestratorState) -> R) -> R {
        look(&lock(&self.common.components.schedules))
    }

    /// Answers a query of the orchestrator's state.
    #[cfg(test)]
    pub fn ask(&self, query: &schedules::OrchQuery) -> schedules::OrchQueryResult {
        lock(&self.common.components.schedules).ask(query, self.clock.now())
    }

    /// Returns the ledger's counts.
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
