//! The session table. Every acquisition checks its session, so lookups are lock-free.
//!
//! A session's liveness is a single atomic word. It holds either the time of the last renewal, or
//! the reason and time of termination. Renewal and termination both update the word under
//! the index's mutex. A racing renewal therefore either precedes the termination or fails, and all
//! threads observe the same order.
//!
//! A terminated session keeps its slot until all its records have been removed, which may take
//! several log entries, because each entry removes a limited number. A session ID combines the slot
//! index with a serial number, so a stale ID never matches a reused slot.
//!
//! A session's *secret* is a random value that proves ownership of the session. A session is
//! *superseded* when a new session takes it over, or when its owner fails to confirm the revocation
//! of a gate's lease.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::*};
use std::sync::{Mutex, MutexGuard, OnceLock};

use crate::base::codec::{Decode, Encode};
use crate::base::sync::lock;
use crate::base::{SessionId, work};

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::outcome::{Outcome, TerminationReason, WaitAbortReason};
use super::session_names::SessionNames;

/// Number of low bits of a session ID that hold the slot index. The rest is a serial number.
const SLOT_BITS: u32 = 24;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;
/// Number of low bits of a slot index that select the slot within its page.
///
/// The table is a fixed-depth radix tree. Pages are allocated on first use and never move. If a
/// snapshot's session IDs are scattered, each session needs a page of its own. Pages are therefore
/// small, which bounds the memory needed to load a snapshot.
const PAGE_BITS: u32 = 6;
const PAGE: usize = 1 << PAGE_BITS;
const BRANCH_BITS: u32 = 9;
const BRANCH: usize = 1 << BRANCH_BITS;
const BRANCHES: usize = 1 << (SLOT_BITS - BRANCH_BITS - PAGE_BITS);
/// Maximum number of cancelled request IDs that a session retains, in order to reject a request
/// that arrives after its cancellation.
const CANCELLED_MAX: usize = 64;

/// Set in [`SessionSlot::liveness`] when the session has terminated. The other bits hold the
/// termination time, or are all ones if the session was closed.
const TERMINATED: u64 = 1 << 63;
const CLOSED: u64 = u64::MAX;
/// Set together with [`TERMINATED`] if the session was superseded.
const SUPERSEDED: u64 = 1 << 62;

/// A session's state, decoded from its atomic word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionLiveness {
    /// Live, and last renewed at this time.
    Renewed(u64),
    /// Expired at this time.
    Expired(u64),
    /// Superseded at this time.
    Superseded(u64),
    Closed,
}

impl SessionLiveness {
    /// Returns when the session expired or was superseded; 0 if it is live or closed.
    pub(crate) fn terminated_at(self) -> u64 {
        match self {
            SessionLiveness::Expired(at) | SessionLiveness::Superseded(at) => at,
            SessionLiveness::Renewed(_) | SessionLiveness::Closed => 0,
        }
    }

    pub(crate) fn from_word(word: u64) -> SessionLiveness {
        match word {
            CLOSED => SessionLiveness::Closed,
            w if w & (TERMINATED | SUPERSEDED) == TERMINATED | SUPERSEDED => {
                SessionLiveness::Superseded(w & !(TERMINATED | SUPERSEDED))
            }
            w if w & TERMINATED != 0 => SessionLiveness::Expired(w & !TERMINATED),
            w => SessionLiveness::Renewed(w),
        }
    }
}

#[repr(align(64))]
pub(crate) struct SessionSlot {
    id: AtomicU64,
    liveness: AtomicU64,
    /// Bitmap of the stripes that may contain records of this session. Stripe `n` maps to bit
    /// `n % 64`. Bits are never cleared during the session's lifetime.
    stripe_mask: AtomicU64,
    ttl: AtomicU32,
    /// Renewing the session also extends grants. This is a lower bound on their TTLs, in ms.
    min_ttl: AtomicU32,
    /// The length of `details.cancelled`, so that acquisitions can skip the mutex when that list is
    /// empty.
    cancelled: AtomicU32,
    /// Index of the session's name in [`SessionNames`].
    name: AtomicU32,
    details: Mutex<SessionDetails>,
}

/// Rarely accessed session fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionDetails {
    pub(crate) secret: u128,
    pub(crate) name: String,
    pub(crate) outcomes: OutcomeCache,
    pub(crate) cancelled: Vec<u64>,
    /// When a terminated session was last renewed. The timers of its grants depend on it.
    last_renewal: u64,
}

/// A session's bounded cache of outcomes, used to deduplicate retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutcomeCache {
    /// The highest sequence number evicted from the cache.
    floor: u64,
    /// Sorted by sequence number.
    entries: Vec<CachedOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct CachedOutcome {
    seq: u64,
    req: u64,
    outcome: Outcome,
}

/// The result of looking up a sequence number in the outcome cache.
pub(crate) enum OutcomeLookup {
    New,
    Cached(Outcome),
    Evicted,
}

impl OutcomeCache {
    pub(crate) fn lookup(&self, seq: u64) -> OutcomeLookup {
        match self.entries.binary_search_by_key(&seq, |entry| entry.seq) {
            Ok(at) => self
                .entries
                .get(at)
                .map_or(OutcomeLookup::New, |entry| OutcomeLookup::Cached(entry.outcome)),
            Err(_) if seq <= self.floor => OutcomeLookup::Evicted,
            Err(_) => OutcomeLookup::New,
        }
    }

    pub(crate) fn insert(&mut self, seq: u64, req: u64, outcome: Outcome, capacity: usize) {
        let at = self.entries.partition_point(|entry| entry.seq < seq);
        debug_assert!(
            seq > self.floor && self.entries.get(at).is_none_or(|entry| entry.seq != seq),
            "a sequenced request is applied once"
        );
        self.entries.insert(at, CachedOutcome { seq, req, outcome });
        if self.entries.len() > capacity {
            self.floor = self.floor.max(self.entries.remove(0).seq);
        }
    }

    /// Replaces a cached `Queued` outcome with the final one, which later retries then receive.
    fn replace_queued(&mut self, req: u64, outcome: Outcome) {
        for cached in &mut self.entries {
            if cached.req == req && matches!(cached.outcome, Outcome::Queued { .. }) {
                cached.outcome = outcome;
            }
        }
    }
}

impl SessionSlot {
    fn empty() -> SessionSlot {
        SessionSlot {
            id: AtomicU64::new(0),
            liveness: AtomicU64::new(CLOSED),
            stripe_mask: AtomicU64::new(0),
            ttl: AtomicU32::new(0),
            min_ttl: AtomicU32::new(0),
            cancelled: AtomicU32::new(0),
            name: AtomicU32::new(0),
            details: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> SessionId {
        SessionId(self.id.load(Acquire))
    }

    /// Returns the index of the session's name in [`SessionNames`].
    #[inline]
    pub(crate) fn name_index(&self) -> u32 {
        self.name.load(Relaxed)
    }

    #[inline]
    pub(crate) fn liveness(&self) -> SessionLiveness {
        SessionLiveness::from_word(self.liveness.load(Acquire))
    }

    #[inline]
    pub(crate) fn ttl(&self) -> u32 {
        self.ttl.load(Relaxed)
    }

    /// Returns when the session was opened or last renewed.
    pub(super) fn last_renewal(&self) -> u64 {
        let SessionLiveness::Renewed(at) = self.liveness() else {
            return self.details().last_renewal;
        };
        at
    }

    /// Returns when the session expires unless it is renewed; 0 if it has terminated.
    #[inline]
    pub(crate) fn deadline(&self) -> u64 {
        match self.liveness() {
            SessionLiveness::Renewed(at) => at + u64::from(self.ttl()) + ROUNDING_MARGIN_MS,
            SessionLiveness::Expired(_)
            | SessionLiveness::Superseded(_)
            | SessionLiveness::Closed => 0,
        }
    }

    /// Returns whether the session is live at `now`, without marking an overdue session as expired.
    #[inline]
    pub(crate) fn is_alive(&self, now: u64) -> bool {
        now < self.deadline()
    }

    #[inline]
    pub(crate) fn min_ttl(&self) -> u32 {
        self.min_ttl.load(Acquire)
    }

    #[inline]
    pub(crate) fn update_min_ttl(&self, ttl: u32) {
        if ttl < self.min_ttl.load(Relaxed) {
            self.min_ttl.fetch_min(ttl, AcqRel);
        }
    }

    #[inline]
    pub(crate) fn mark_stripe(&self, stripe: usize) {
        let bit = 1u64 << (stripe & 63);
        if self.stripe_mask.load(Relaxed) & bit == 0 {
            self.stripe_mask.fetch_or(bit, AcqRel);
        }
    }

    #[inline]
    pub(crate) fn may_use_stripe(&self, stripe: usize) -> bool {
        self.stripe_mask.load(Acquire) & (1u64 << (stripe & 63)) != 0
    }

    pub(crate) fn details(&self) -> MutexGuard<'_, SessionDetails> {
        // Ignoring poisoning is safe. A thread that panics under this mutex also holds a stripe
        // lock, and a poisoned stripe lock makes the whole engine fail.
        lock(&self.details)
    }

    /// Returns whether the request was cancelled before it arrived.
    #[inline]
    pub(crate) fn was_cancelled(&self, req: u64) -> bool {
        self.cancelled.load(Relaxed) != 0 && self.is_in_cancelled_list(req)
    }

    #[cold]
    fn is_in_cancelled_list(&self, req: u64) -> bool {
        self.details().cancelled.contains(&req)
    }

    pub(crate) fn record_cancelled(&self, req: u64) {
        let mut details = self.details();
        if !details.cancelled.contains(&req) {
            if details.cancelled.len() == CANCELLED_MAX {
                details.cancelled.remove(0);
            }
            details.cancelled.push(req);
            self.cancelled.store(details.cancelled.len() as u32, Relaxed);
        }
    }

    pub(crate) fn record_outcome(&self, req: u64, outcome: Outcome) {
        self.details().outcomes.replace_queued(req, outcome);
    }
}

/// A terminated session that awaits cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TerminatedSession(pub(crate) SessionId);

/// Mutex-protected session bookkeeping, needed only to open, terminate and expire sessions.
#[derive(Default)]
pub(crate) struct SessionIndex {
    /// Freed slots that can be reused.
    free: BinaryHeap<Reverse<u32>>,
    /// Sorted ranges of slots that were unused in the restored snapshot.
    gaps: VecDeque<Range<u32>>,
    /// The first slot that has never been used.
    pub(super) next_slot: u32,
    pub(crate) serial: u64,
    pub(crate) open: u64,
    by_secret: BTreeMap<u128, SessionId>,
    /// The deadlines of the sessions that have not terminated.
    timers: BTreeSet<(u64, SessionId)>,
    pub(crate) terminated: VecDeque<TerminatedSession>,
}

type SlotPage = Box<[SessionSlot; PAGE]>;

type SlotBranch = Box<[OnceLock<SlotPage>; BRANCH]>;

pub(crate) struct Sessions {
    branches: [OnceLock<SlotBranch>; BRANCHES],
    index: Mutex<SessionIndex>,
    names: Mutex<SessionNames>,
}

/// Splits a slot index into (branch, page within the branch, offset within the page).
fn split_slot_index(slot: u32) -> (usize, usize, usize) {
    let slot = slot as usize;
    (slot >> (BRANCH_BITS + PAGE_BITS), slot >> PAGE_BITS & (BRANCH - 1), slot & (PAGE - 1))
}

/// Maps a session's final state to the reasons reported for its grants and for its waiters.
pub(crate) fn termination_reasons(
    liveness: SessionLiveness,
) -> (TerminationReason, WaitAbortReason) {
    match liveness {
        SessionLiveness::Closed => (TerminationReason::Closed, WaitAbortReason::SessionClosed),
        SessionLiveness::Superseded(_) => {
            (TerminationReason::Superseded, WaitAbortReason::SessionExpired)
        }
        SessionLiveness::Expired(_) | SessionLiveness::Renewed(_) => {
            (TerminationReason::SessionExpired, WaitAbortReason::SessionExpired)
        }
    }
}

impl Sessions {
    pub(crate) fn new() -> Sessions {
        Sessions {
            branches: [const { OnceLock::new() }; BRANCHES],
            index: Mutex::default(),
            names: Mutex::default(),
        }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, SessionIndex> {
        lock(&self.index)
    }

    /// Locks and returns the resource usage per session name.
    pub(crate) fn names(&self) -> MutexGuard<'_, SessionNames> {
        lock(&self.names)
    }

    #[inline]
    pub(crate) fn slot_index(id: SessionId) -> u32 {
        (id.0 & SLOT_MASK) as u32
    }

    /// Returns the slot at this index, if its page is allocated.
    #[inline]
    pub(crate) fn at(&self, slot: u32) -> Option<&SessionSlot> {
        work::count();
        let (branch, page, offset) = split_slot_index(slot);
        self.branches.get(branch)?.get()?.get(page)?.get()?.get(offset)
    }

    /// Returns a session's slot if the session is live or awaits cleanup.
    #[inline]
    pub(crate) fn find(&self, id: SessionId) -> Option<&SessionSlot> {
        self.at(Self::slot_index(id)).filter(|s| id.0 != 0 && s.id() == id)
    }

    /// Returns whether the session has already used this sequence number.
    pub(crate) fn has_seen_seq(&self, id: SessionId, seq: u64) -> bool {
        seq != 0
            && self.find(id).is_some_and(|slot| {
                !matches!(slot.details().outcomes.lookup(seq), OutcomeLookup::New)
            })
    }

    /// Returns a session's slot if the session is live at `now`. Marks an overdue session as
    /// expired.
    #[inline]
    pub(crate) fn find_alive(&self, id: SessionId, now: u64) -> Option<&SessionSlot> {
        let slot = self.find(id)?;
        if slot.is_alive(now) || self.check_expiry(slot, now) { Some(slot) } else { None }
    }

    /// Returns whether the session in `slot` is live at `now`. Marks an overdue session as expired.
    #[cold]
    pub(crate) fn check_expiry(&self, slot: &SessionSlot, now: u64) -> bool {
        loop {
            let word = slot.liveness.load(Acquire);
            let SessionLiveness::Renewed(at) = SessionLiveness::from_word(word) else {
                return false;
            };
            let deadline = at + u64::from(slot.ttl()) + ROUNDING_MARGIN_MS;
            if now < deadline {
                return true;
            }
            // The CAS fails if another thread has renewed or terminated the session; then recheck.
            if self.try_terminate(slot, word, TERMINATED | deadline) {
                return false;
            }
        }
    }

    /// Closes a session at its owner's request. Returns false if the session had already
    /// terminated.
    pub(crate) fn close(&self, slot: &SessionSlot) -> bool {
        self.terminate(slot, CLOSED)
    }

    /// Marks a session as superseded. Returns false if it had already terminated.
    pub(crate) fn supersede(&self, slot: &SessionSlot, now: u64) -> bool {
        self.terminate(slot, TERMINATED | SUPERSEDED | now)
    }

    fn terminate(&self, slot: &SessionSlot, to: u64) -> bool {
        loop {
            let word = slot.liveness.load(Acquire);
            if !matches!(SessionLiveness::from_word(word), SessionLiveness::Renewed(_)) {
                return false;
            }
            if self.try_terminate(slot, word, to) {
                return true;
            }
        }
    }

    fn try_terminate(&self, slot: &SessionSlot, from: u64, to: u64) -> bool {
        debug_assert!(from & TERMINATED == 0 && to & TERMINATED != 0, "a session terminates once");
        // Lock first, so that a thread that holds the `SessionIndex` mutex never sees a terminated
        // session that is missing from `terminated`.
        let mut index = self.index();
        let deadline = slot.deadline();
        let succeeded = slot.liveness.compare_exchange(from, to, AcqRel, Acquire).is_ok();
        if succeeded {
            slot.details().last_renewal = from;
            index.timers.remove(&(deadline, slot.id()));
            index.terminated.push_back(TerminatedSession(slot.id()));
        }
        succeeded
    }

    /// Renews a session for one TTL from `now`. Returns its remaining TTL in ms, or `None` if it
    /// has terminated.
    pub(crate) fn renew(&self, id: SessionId, now: u64) -> Option<u64> {
        let slot = self.find_alive(id, now)?;
        let mut index = self.index();
        // Another thread may since have terminated the session, and even have reused its slot.
        let SessionLiveness::Renewed(at) = self.find(id)?.liveness() else { return None };
        // A concurrent renewal may have stored a later time. Never move the deadline backwards.
        let next = now.max(at);
        index.timers.remove(&(slot.deadline(), id));
        slot.liveness.store(next, Release);
        index.timers.insert((slot.deadline(), id));
        Some(next + u64::from(slot.ttl()) - now)
    }

    /// Returns whether this session was ever opened, even if it has since terminated.
    pub(crate) fn was_opened(&self, id: SessionId) -> bool {
        id.0 != 0 && id.0 >> SLOT_BITS <= self.index().serial
    }

    /// Returns the time since the session's last renewal, in ms; 0 if it has terminated.
    pub(crate) fn time_since_renewal(slot: &SessionSlot, now: u64) -> u64 {
        match slot.liveness() {
            SessionLiveness::Renewed(at) => now.saturating_sub(at),
            SessionLiveness::Expired(_)
            | SessionLiveness::Superseded(_)
            | SessionLiveness::Closed => 0,
        }
    }

    /// Returns the session with this secret, if it is live or awaits cleanup.
    pub(crate) fn with_secret(&self, secret: u128) -> Option<SessionId> {
        self.index().by_secret.get(&secret).copied()
    }

    /// Returns the session with this secret, if it is live at `now`.
    pub(crate) fn by_secret(&self, secret: u128, now: u64) -> Option<SessionId> {
        let id = self.with_secret(secret)?;
        self.find_alive(id, now).map(|_| id)
    }

    /// Opens a session and returns its ID and deadline. Always uses the lowest free slot, so that a
    /// member restored from a snapshot assigns the same IDs as the other members.
    pub(crate) fn open(&self, secret: u128, name: &str, ttl: u32, now: u64) -> (SessionId, u64) {
        let mut index = self.index();
        let slot = index.lowest_free();
        debug_assert!(self.at(slot).is_none_or(|free| free.id().0 == 0), "a slot has one session");
        index.serial += 1;
        let id = SessionId(index.serial << SLOT_BITS | u64::from(slot));
        let details = SessionDetails { secret, name: name.to_owned(), ..SessionDetails::default() };
        let deadline = self.init_slot(&mut index, id, now, ttl, details);
        (id, deadline)
    }

    fn init_slot(
        &self,
        index: &mut SessionIndex,
        id: SessionId,
        liveness: u64,
        ttl: u32,
        details: SessionDetails,
    ) -> u64 {
        let (branch, page, offset) = split_slot_index(Self::slot_index(id));
        let branch =
            self.branches[branch].get_or_init(|| Box::new([const { OnceLock::new() }; BRANCH]));
        let page =
            branch[page].get_or_init(|| Box::new(std::array::from_fn(|_| SessionSlot::empty())));
        let slot = &page[offset];
        index.open += 1;
        index.by_secret.insert(details.secret, id);
        slot.cancelled.store(details.cancelled.len() as u32, Relaxed);
        slot.name.store(self.names().add_session(&details.name, id), Relaxed);
        *slot.details() = details;
        slot.ttl.store(ttl, Relaxed);
        slot.min_ttl.store(ttl, Relaxed);
        slot.stripe_mask.store(0, Relaxed);
        slot.liveness.store(liveness, Release);
        // Store the ID last: it publishes the initialized slot to lock-free readers in `find`.
        slot.id.store(id.0, Release);
        let deadline = slot.deadline();
        if deadline != 0 {
            index.timers.insert((deadline, id));
        }
        deadline
    }

    /// Restores a session from a snapshot.
    pub(crate) fn restore(&self, id: SessionId, liveness: u64, ttl: u32, details: SessionDetails) {
        let mut index = self.index();
        self.init_slot(&mut index, id, liveness, ttl, details);
    }

    /// Rebuilds the free-slot bookkeeping. Call this after the last [`Sessions::restore`].
    pub(crate) fn finish_restore(&self, serial: u64, terminated: Vec<TerminatedSession>) {
        let mut index = self.index();
        let mut used: Vec<u32> = index.by_secret.values().map(|id| Self::slot_index(*id)).collect();
        used.extend(terminated.iter().map(|d| Self::slot_index(d.0)));
        used.sort_unstable();
        used.dedup();
        (index.next_slot, index.gaps, index.free) = (0, VecDeque::new(), BinaryHeap::new());
        for slot in used {
            if slot > index.next_slot {
                let gap = index.next_slot..slot;
                index.gaps.push_back(gap);
            }
            index.next_slot = slot + 1;
        }
        index.serial = serial;
        index.terminated = terminated.into();
    }

    /// Returns the raw value of [`SessionSlot::liveness`], for snapshots.
    pub(crate) fn liveness_word(slot: &SessionSlot) -> u64 {
        slot.liveness.load(Acquire)
    }

    /// Frees the slot of a terminated session that has no records left.
    pub(crate) fn clear(&self, id: SessionId) {
        let mut index = self.index();
        let slot_index = Self::slot_index(id);
        if let Some(slot) = self.at(slot_index) {
            debug_assert!(slot.id() == id, "a session is cleared once");
            debug_assert!(slot.deadline() == 0, "a live session is never cleared");
            slot.id.store(0, Release);
            let details = std::mem::take(&mut *slot.details());
            self.names().remove_session(slot.name_index(), id);
            if index.by_secret.get(&details.secret) == Some(&id) {
                index.by_secret.remove(&details.secret);
            }
            index.open -= 1;
            index.free.push(Reverse(slot_index));
        }
    }

    /// Returns all sessions that are live or await cleanup, sorted by ID.
    pub(crate) fn all(&self) -> Vec<SessionId> {
        let _index_guard = self.index();
        let pages = self
            .branches
            .iter()
            .filter_map(OnceLock::get)
            .flat_map(|b| b.iter())
            .filter_map(OnceLock::get);
        let mut ids: Vec<SessionId> =
            pages.flat_map(|p| p.iter()).map(SessionSlot::id).filter(|id| id.0 != 0).collect();
        ids.sort_unstable();
        ids
    }
}

impl SessionIndex {
    fn lowest_free(&mut self) -> u32 {
        let cleared = self.free.peek().map_or(u32::MAX, |Reverse(n)| *n);
        match self.gaps.front_mut() {
            Some(gap) if gap.start < cleared => {
                let slot = gap.start;
                gap.start += 1;
                if gap.start == gap.end {
                    self.gaps.pop_front();
                }
                slot
            }
            _ => self.free.pop().map_or_else(
                || {
                    self.next_slot += 1;
                    self.next_slot - 1
                },
                |Reverse(n)| n,
            ),
        }
    }

    /// Returns the next session expiry; 0 while a terminated session awaits cleanup.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if !self.terminated.is_empty() {
            return Some(0);
        }
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the session with the earliest deadline, if that deadline is at or before `now`.
    pub(crate) fn due(&self, now: u64) -> Option<(u64, SessionId)> {
        self.timers.first().copied().filter(|(at, _)| *at <= now)
    }
}

/// Tests that session slots are allocated lazily, and that a restored table assigns the same slots
/// as the original.
///
/// The session table stores each session in a *slot*, and allocates slots one *page* at a time. A
/// *gap* is a range of slots that were unused in a restored snapshot.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn pages(sessions: &Sessions) -> usize {
        sessions
            .branches
            .iter()
            .filter_map(OnceLock::get)
            .flat_map(|b| b.iter())
            .filter(|p| p.get().is_some())
            .count()
    }

    fn close_and_clear(sessions: &Sessions, id: SessionId) {
        sessions.close(sessions.find(id).unwrap());
        sessions.clear(id);
    }

    fn details(secret: u128) -> SessionDetails {
        SessionDetails { secret, ..SessionDetails::default() }
    }

    #[test]
    fn session_allocates_one_page_regardless_of_its_id() {
        let sessions = Sessions::new();
        let id = SessionId(1 << SLOT_BITS | SLOT_MASK);
        sessions.restore(id, 5, 1_000, details(1));
        sessions.finish_restore(1, Vec::new());
        assert_eq!(pages(&sessions), 1);
        assert_eq!(sessions.index().gaps.len(), 1, "the unused slots are stored as one range");
        assert_eq!(sessions.find(id).unwrap().id(), id);
        assert_eq!(sessions.all(), [id]);
        let (first, _) = sessions.open(2, "", 1_000, 5);
        assert_eq!(Sessions::slot_index(first), 0);
        assert_eq!(pages(&sessions), 2);
    }

    #[test]
    fn lowest_free_slot_is_allocated_first() {
        let original = Sessions::new();
        let opened: Vec<SessionId> = (0..200).map(|n| original.open(n, "", 1_000, 5).0).collect();
        for id in
            opened.iter().filter(|id| matches!(Sessions::slot_index(**id), 3 | 7 | 8 | 70..=130))
        {
            close_and_clear(&original, *id);
        }
        let restored = Sessions::new();
        for id in original.all() {
            restored.restore(id, 5, 1_000, details(u128::from(Sessions::slot_index(id))));
        }
        restored.finish_restore(200, Vec::new());
        for n in 0..70 {
            // Free a slot that lies between the gaps of the restored table.
            if n == 2 {
                close_and_clear(&original, opened[20]);
                close_and_clear(&restored, opened[20]);
            }
            assert_eq!(
                original.open(1_000 + n, "", 1_000, 5),
                restored.open(1_000 + n, "", 1_000, 5),
                "the restored table assigns the same IDs"
            );
        }
    }
}
