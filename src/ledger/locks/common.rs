//! State shared by all stripes: parameters, sessions, the token counter, the record budget,
//! multi-key requests and the earliest deadline.
//!
//! The *record budget* is the `max_locks` limit on the number of records.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering::*};
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::DefaultHashBuilder;

use crate::base::sync::lock;
use crate::base::{FeatureLevel, Key, KeyRef, SessionId, Token};

use super::super::command::{LockMode, Spec};
use super::super::component::{Eligibility, LockEffect};
use super::super::components::Components;
use super::super::decisions::Decision;
use super::super::event::Event;
use super::super::outcome::Outcome;
use super::super::params::Params;
use super::super::recovery::RecoveryFloors;
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::session::Sessions;
use super::slab::{AMOUNT_MAX, HashedKey, PackedKey};
use super::watch_registry::WatchRegistry;

/// Sentinel for "no deadline".
pub(crate) const NEVER: u64 = u64::MAX;

/// Aligns a frequently written value to its own cache lines, to avoid false sharing with
/// neighbouring read-mostly fields.
#[repr(align(128))]
pub(crate) struct CachePadded<T>(pub(crate) T);

/// A waiting multi-key request. Key `i` is queued with ticket `first + i`, where `first` is the
/// request's first ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyGroup {
    pub(crate) session: SessionId,
    pub(crate) req: u64,
    pub(crate) keys: Vec<Key>,
}

pub(crate) struct CommonState {
    pub(crate) params: Params,
    /// True if several threads use the ledger concurrently. A condition that one thread has just
    /// checked may then no longer hold.
    pub(crate) concurrent: bool,
    pub(crate) sessions: Sessions,
    /// The watches on this copy of the ledger. Not part of the replicated state.
    pub(crate) watch_registry: Arc<WatchRegistry>,
    hasher: DefaultHashBuilder,
    seeds: [u64; 3],
    /// Waiting multi-key requests, by first ticket.
    groups: Mutex<BTreeMap<u64, KeyGroup>>,
    /// The last token or ticket issued. Tokens and tickets share this counter, so all grants and
    /// waiters are in one total order.
    counter: CachePadded<AtomicU64>,
    /// The part of `max_locks` that no stripe has reserved. Each grant or waiter uses one unit.
    budget: CachePadded<AtomicU64>,
    /// Number of units that a stripe reserves from `budget` at a time.
    batch: u64,
    next_deadline: CachePadded<AtomicU64>,
    pub(crate) components: Components,
    pub(crate) floors: RecoveryFloors,
    /// The feature level, whose rules apply.
    pub(crate) level: FeatureLevel,
    /// What the components have decided during the current entry. Always empty if `concurrent` is
    /// set, because such a ledger has no log.
    pub(crate) decisions: Mutex<Vec<Decision>>,
    /// Unix time minus ledger time, in ms, modulo 2^64. Every log entry sets it anew.
    pub(super) wall_offset_ms: AtomicU64,
}

impl CommonState {
    pub(crate) fn new(params: Params, stripes: usize, concurrent: bool) -> CommonState {
        let hasher = DefaultHashBuilder::default();
        CommonState {
            params,
            concurrent,
            sessions: Sessions::new(),
            watch_registry: Arc::default(),
            seeds: [0u64, 1, 2].map(|n| hasher.hash_one(n) | 1),
            hasher,
            groups: Mutex::default(),
            counter: CachePadded(AtomicU64::new(0)),
            budget: CachePadded(AtomicU64::new(params.max_locks)),
            batch: (params.max_locks / (4 * stripes as u64)).clamp(1, 64),
            next_deadline: CachePadded(AtomicU64::new(NEVER)),
            components: Components::default(),
            floors: RecoveryFloors::default(),
            level: FeatureLevel::CURRENT,
            decisions: Mutex::default(),
            wall_offset_ms: AtomicU64::new(0),
        }
    }

    /// Sets the Unix time that corresponds to the ledger time `now`. Both are in ms.
    pub(crate) fn set_wall_clock(&self, now: u64, unix_ms: u64) {
        self.wall_offset_ms.store(unix_ms.wrapping_sub(now), Relaxed);
    }

    #[inline(always)]
    pub(crate) fn hash_key<'k>(&self, key: KeyRef<'k>) -> HashedKey<'k> {
        match key.words() {
            Some(words) => HashedKey { hash: self.hash_words(words), words, key },
            None => HashedKey { hash: self.hasher.hash_one(key.as_bytes()), words: [0; 3], key },
        }
    }

    pub(crate) fn hash_name(&self, name: &PackedKey) -> u64 {
        match name {
            PackedKey::Short(words) => self.hash_words(*words),
            PackedKey::Long(bytes) => self.hasher.hash_one(&**bytes),
            PackedKey::Vacant => 0,
        }
    }

    /// Hashes a short key with two folded multiplications and secret seeds, as in wyhash.
    #[inline]
    fn hash_words(&self, [a, b, c]: [u64; 3]) -> u64 {
        let fold = |x: u64, y: u64| {
            let product = u128::from(x) * u128::from(y);
            product as u64 ^ (product >> 64) as u64
        };
        let [s, t, u] = self.seeds;
        fold(fold(a ^ s, b ^ t) ^ c, u)
    }

    /// Allocates `n` consecutive tokens or tickets and returns the first.
    #[inline]
    pub(crate) fn allocate_tokens(&self, n: u64) -> u64 {
        let first = self.counter.0.fetch_add(n, Relaxed) + 1;
        debug_assert!(first < 1 << 63, "tokens stay below 2^63");
        first
    }

    pub(crate) fn last_token(&self) -> u64 {
        self.counter.0.load(Relaxed)
    }

    pub(crate) fn raise_last_token(&self, last: u64) {
        self.counter.0.fetch_max(last, Relaxed);
    }

    pub(crate) fn set_last_token(&self, last: u64) {
        self.counter.0.store(last, Relaxed);
    }

    /// Reserves at least `at_least` units from the record budget. If `self.batch` is larger,
    /// reserves up to that many. Returns the number reserved, or 0 if fewer than `at_least` remain.
    #[cold]
    pub(crate) fn reserve_capacity(&self, at_least: u64) -> u64 {
        let mut reserved = 0;
        let wanted = at_least.max(self.batch);
        let _ = self.budget.0.fetch_update(AcqRel, Acquire, |available| {
            reserved = if available >= at_least { available.min(wanted) } else { 0 };
            (reserved != 0).then(|| available - reserved)
        });
        reserved
    }

    pub(crate) fn release_capacity(&self, n: u64) {
        self.budget.0.fetch_add(n, AcqRel);
    }

    pub(crate) fn batch(&self) -> u64 {
        self.batch
    }

    pub(crate) fn groups(&self) -> MutexGuard<'_, BTreeMap<u64, KeyGroup>> {
        lock(&self.groups)
    }

    /// Returns the first ticket of the multi-key request that owns `ticket`.
    pub(crate) fn group_of(&self, ticket: u64) -> Option<u64> {
        self.groups().range(..=ticket).next_back().map(|(first, _)| *first)
    }

    /// Registers a deadline. Returns whether it is the new earliest deadline.
    #[inline]
    pub(crate) fn register_deadline(&self, at: u64) -> bool {
        // The plain load avoids writing to the shared cache line in the common case.
        at < self.next_deadline.0.load(Relaxed) && at < self.next_deadline.0.fetch_min(at, AcqRel)
    }

    pub(crate) fn next_deadline(&self) -> u64 {
        self.next_deadline.0.load(Acquire)
    }

    pub(crate) fn set_next_deadline(&self, at: u64) {
        self.next_deadline.0.store(at, Release);
    }

    /// Fast path that renews a session without visiting its locks.
    ///
    /// A grant can have a shorter TTL than its session. Returns `None` if such a grant may have
    /// expired since the last renewal. A renewal must not revive the grant, so the caller must
    /// retry with access to all stripes.
    pub(crate) fn renew_session(&self, session: SessionId, now: u64) -> Option<Outcome> {
        let slot = self.sessions.find(session);
        if slot
            .is_some_and(|slot| Sessions::time_since_renewal(slot, now) > u64::from(slot.min_ttl()))
        {
            return None;
        }
        Some(match self.sessions.renew(session, now) {
            Some(remaining_ms) => Outcome::Renewed { remaining_ms, clock_ms: now },
            None => Outcome::Rejected(Rejection::NoSession),
        })
    }

    /// Returns whether a session may be granted a lock whose key is reserved (starts with
    /// `tenure/`). Every component of the ledger, such as the replication table, is consulted, and
    /// the most restrictive result applies.
    #[cold]
    pub(crate) fn eligibility(&self, key: &Key, session: SessionId) -> Eligibility {
        let rules =
            self.components.all().map(|component| lock(component).eligibility(key, session));
        rules.max().unwrap_or(Eligibility::Unrestricted)
    }

    /// Returns whether a session is currently ineligible for a lock.
    pub(crate) fn excludes(&self, key: &Key, session: SessionId) -> bool {
        key.is_reserved() && self.eligibility(key, session) == Eligibility::Excluded
    }

    /// Returns the number of open sessions and the last token.
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.sessions.index().open, self.last_token())
    }

    /// Validates the grant parameters of a request, independently of the state.
    #[inline]
    pub(crate) fn check_spec(&self, spec: &Spec) -> Result<(), Rejection> {
        let p = &self.params;
        if !(p.min_ttl_ms..=p.max_ttl_ms).contains(&spec.ttl_ms) {
            return Err(Rejection::Invalid(InvalidField::Ttl));
        }
        if spec.lock_delay_ms > p.max_ttl_ms {
            return Err(Rejection::Invalid(InvalidField::LockDelay));
        }
        if let LockMode::Semaphore { units, limit } = spec.mode
            && (units == 0 || units > limit || limit > AMOUNT_MAX)
        {
            return Err(Rejection::Invalid(InvalidField::Units));
        }
        if spec.metadata.len() > p.max_metadata as usize {
            return Err(Rejection::Limit {
                kind: LimitKind::MetadataBytes,
                max: u64::from(p.max_metadata),
            });
        }
        Ok(())
    }
}

/// The ledger time of an operation, in ms. `Lazy` reads the clock on first use, because some
/// operations, such as an uncontended release, never need the time.
pub(crate) enum OpTime<'a> {
    At(u64),
    Lazy(&'a dyn Fn() -> u64),
}

/// The context of one operation: the current time, whether the caller holds all stripes, and the
/// accumulated side effects.
pub(crate) struct OpContext<'a> {
    pub(crate) common: &'a CommonState,
    pub(crate) now: OpTime<'a>,
    /// True if the caller has access to all stripes, which multi-key requests require.
    pub(crate) has_all_stripes: bool,
    pub(crate) events: Vec<Event>,
    /// Multi-key requests to process, by first ticket. Each request is at the head of the wait
    /// queue of one of its keys. Either that key is now available to the request, or the request
    /// must be aborted.
    pub(crate) ready: Vec<u64>,
    /// Changes to locks that components have requested.
    pub(crate) lock_effects: Vec<LockEffect>,
    /// How many more grants and waiters the operation may create or remove on behalf of other
    /// requests. See the `budget` module.
    pub(crate) budget: u32,
    /// Set if the operation registered a new earliest deadline.
    pub(crate) has_earlier_deadline: bool,
    /// Set if the operation registered a deadline that has already passed.
    pub(crate) overdue: bool,
    /// Set if the operation must be retried with access to all stripes. In that case it has changed
    /// nothing, and its outcome must be ignored.
    pub(crate) escalated: bool,
}

impl<'a> OpContext<'a> {
    #[inline]
    pub(crate) fn new(
        common: &'a CommonState,
        now: OpTime<'a>,
        has_all_stripes: bool,
    ) -> OpContext<'a> {
        OpContext {
            common,
            now,
            has_all_stripes,
            events: Vec::new(),
            ready: Vec::new(),
            lock_effects: Vec::new(),
            budget: u32::MAX,
            has_earlier_deadline: false,
            overdue: false,
            escalated: false,
        }
    }

    #[inline]
    pub(crate) fn now(&mut self) -> u64 {
        match self.now {
            OpTime::At(now) => now,
            OpTime::Lazy(read) => {
                let now = read();
                self.now = OpTime::At(now);
                now
            }
        }
    }

    /// Requests a retry with access to all stripes. Returns a placeholder outcome.
    #[cold]
    pub(crate) fn escalate(&mut self) -> Outcome {
        debug_assert!(!self.has_all_stripes, "cannot escalate: all stripes are already held");
        self.escalated = true;
        Outcome::Ticked
    }

    /// Returns whether the operation has no side effects to deliver. If so, the context owns no
    /// heap memory.
    #[inline]
    pub(crate) fn has_no_effects(&self) -> bool {
        !self.has_earlier_deadline
            && self.events.capacity() == 0
            && self.ready.capacity() == 0
            && self.lock_effects.capacity() == 0
    }

    pub(crate) fn cached_now(&self) -> Option<u64> {
        match self.now {
            OpTime::At(now) => Some(now),
            OpTime::Lazy(_) => None,
        }
    }
}

pub(crate) fn reject(rejection: Rejection) -> Outcome {
    Outcome::Rejected(rejection)
}

pub(crate) fn granted(token: u64, remaining_ms: u64) -> Outcome {
    Outcome::Granted { token: Token(token), remaining_ms }
}
