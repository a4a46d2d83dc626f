//! The session table. Every acquisition checks its session, so lookups are lock-free.
//!
//! A session's liveness is a single atomic word. It holds either the time of the last renewal, or
//! the reason and time of termination. Renewal and termination both update the word by
//! compare-and-swap. A racing renewal therefore either precedes the termination or fails, and all
//! threads observe the same order.
//!
//! A terminated session keeps its slot until all its records have been removed, which may take
//! several batches. A session ID combines the slot index with a serial number, so a stale ID never
//! matches a reused slot.

use crate::base::mutant::mutant;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::*};
use std::sync::{Mutex, MutexGuard, OnceLock};

use crate::base::codec::{Decode, Encode};
use crate::base::sync::lock;
use crate::base::{SessionId, work};

use super::super::clock::HIDDEN_MS;
use super::super::outcome::{Outcome, TerminationReason, WaitEnd};
use super::session_names::SessionNames;

/// Number of low bits of a session ID that hold the slot index. The rest is a serial number.
const SLOT_BITS: u32 = 24;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;
/// Number of low bits of a slot index that select the slot within its page.
///
/// The table is a fixed-depth radix tree. Pages are allocated on first use and never move. They are
/// small because each session in a snapshot can force one page allocation, whatever its ID (I-30).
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
const ENDED: u64 = 1 << 63;
const CLOSED: u64 = u64::MAX;
/// Set together with [`ENDED`] if the session was superseded.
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
    pub(crate) fn ended_at(self) -> u64 {
        match self {
            SessionLiveness::Expired(at) | SessionLiveness::Superseded(at) => at,
            SessionLiveness::Renewed(_) | SessionLiveness::Closed => 0,
        }
    }

    pub(crate) fn from_word(word: u64) -> SessionLiveness {
        match word {
            CLOSED => SessionLiveness::Closed,
            w if w & (ENDED | SUPERSEDED) == ENDED | SUPERSEDED => {
                SessionLiveness::Superseded(w & !(ENDED | SUPERSEDED))
            }
            w if w & ENDED != 0 => SessionLiveness::Expired(w & !ENDED),
            w => SessionLiveness::Renewed(w),
        }
    }
}

#[repr(align(64))]
pub(crate) struct SessionSlot {
    id: AtomicU64,
    life: AtomicU64,
    /// Bitmap of the stripes that may contain records of this session. Stripe `n` maps to bit
    /// `n % 64`. Bits are never cleared during the session's lifetime.
    places: AtomicU64,
    ttl: AtomicU32,
    /// Lower bound on the TTLs of the grants that this session's renewals extend, in ms.
    shortest: AtomicU32,
    /// The length of `details.cancelled`, so that acquisitions can skip the mutex when it is empty.
    cancelled: AtomicU32,
    /// Index of the session's name in [`SessionNames`].
    name: AtomicU32,
    body: Mutex<SessionDetails>,
}

/// Rarely accessed session fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionDetails {
    pub(crate) nonce: u128,
    pub(crate) name: String,
    pub(crate) window: AnswerWindow,
    pub(crate) cancelled: Vec<u64>,
}

/// A session's bounded cache of outcomes, used to deduplicate retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AnswerWindow {
    /// The highest sequence number evicted from the cache.
    floor: u64,
    /// Sorted by sequence number.
    answers: Vec<RememberedAnswer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct RememberedAnswer {
    seq: u64,
    req: u64,
    outcome: Outcome,
}

/// The result of looking up a sequence number in the outcome cache.
pub(crate) enum AnswerLookup {
    New,
    Answered(Outcome),
    Forgotten,
}

impl AnswerWindow {
    pub(crate) fn look(&self, seq: u64) -> AnswerLookup {
        if mutant!("retry-applied-again") {
            return AnswerLookup::New;
        }
        match self.answers.binary_search_by_key(&seq, |a| a.seq) {
            Ok(at) => self
                .answers
                .get(at)
                .map_or(AnswerLookup::New, |a| AnswerLookup::Answered(a.outcome)),
            Err(_) if seq <= self.floor => AnswerLookup::Forgotten,
            Err(_) => AnswerLookup::New,
        }
    }

    pub(crate) fn remember(&mut self, seq: u64, req: u64, outcome: Outcome, window: usize) {
        let at = self.answers.partition_point(|a| a.seq < seq);
        debug_assert!(
            seq > self.floor && self.answers.get(at).is_none_or(|a| a.seq != seq),
            "a sequenced request is applied once"
        );
        self.answers.insert(at, RememberedAnswer { seq, req, outcome });
        if self.answers.len() > window {
            self.floor = self.floor.max(self.answers.remove(0).seq);
        }
    }

    /// Replaces a cached `Queued` outcome with the final one, which later retries then receive.
    fn replace_queued(&mut self, req: u64, outcome: Outcome) {
        for answer in &mut self.answers {
            if answer.req == req && matches!(answer.outcome, Outcome::Queued { .. }) {
                answer.outcome = outcome;
            }
        }
    }
}

impl SessionSlot {
    fn empty() -> SessionSlot {
        SessionSlot {
            id: AtomicU64::new(0),
            life: AtomicU64::new(CLOSED),
            places: AtomicU64::new(0),
            ttl: AtomicU32::new(0),
            shortest: AtomicU32::new(0),
            cancelled: AtomicU32::new(0),
            name: AtomicU32::new(0),
            body: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> SessionId {
        SessionId(self.id.load(Acquire))
    }

    /// Returns the index of the session's name in [`SessionNames`].
    #[inline]
    pub(crate) fn name_number(&self) -> u32 {
        self.name.load(Relaxed)
    }

    #[inline]
    pub(crate) fn life(&self) -> SessionLiveness {
        SessionLiveness::from_word(self.life.load(Acquire))
    }

    #[inline]
    pub(crate) fn ttl(&self) -> u32 {
        self.ttl.load(Relaxed)
    }

    /// Returns when the session expires unless it is renewed; 0 if it has terminated.
    #[inline]
    pub(crate) fn deadline(&self) -> u64 {
        match self.life() {
            SessionLiveness::Renewed(at) if mutant!("session-expires-early") => {
                at + u64::from(self.ttl()) * 9 / 10
            }
            SessionLiveness::Renewed(at) => at + u64::from(self.ttl()) + HIDDEN_MS,
            SessionLiveness::Expired(_)
            | SessionLiveness::Superseded(_)
            | SessionLiveness::Closed => 0,
        }
    }

    /// Returns whether the session is live at `now`, without marking an overdue session as expired.
    #[inline]
    pub(crate) fn lives(&self, now: u64) -> bool {
        now < self.deadline()
    }

    #[inline]
    pub(crate) fn shortest(&self) -> u32 {
        self.shortest.load(Acquire)
    }

    #[inline]
    pub(crate) fn note_ttl(&self, ttl: u32) {
        if ttl < self.shortest.load(Relaxed) {
            self.shortest.fetch_min(ttl, AcqRel);
        }
    }

    #[inline]
    pub(crate) fn note_place(&self, stripe: usize) {
        let bit = 1u64 << (stripe & 63);
        if self.places.load(Relaxed) & bit == 0 {
            self.places.fetch_or(bit, AcqRel);
        }
    }

    #[inline]
    pub(crate) fn may_be_in(&self, stripe: usize) -> bool {
        self.places.load(Acquire) & (1u64 << (stripe & 63)) != 0
    }

    pub(crate) fn body(&self) -> MutexGuard<'_, SessionDetails> {
        // Ignoring poisoning is safe: a panic under this mutex also happens under a stripe lock,
        // which poisons the whole engine.
        lock(&self.body)
    }

    /// Returns whether the request was cancelled before it arrived.
    #[inline]
    pub(crate) fn was_cancelled(&self, req: u64) -> bool {
        self.cancelled.load(Relaxed) != 0 && self.remembers_cancelled(req)
    }

    #[cold]
    fn remembers_cancelled(&self, req: u64) -> bool {
        self.body().cancelled.contains(&req)
    }

    pub(crate) fn remember_cancelled(&self, req: u64) {
        let mut body = self.body();
        if !body.cancelled.contains(&req) {
            if body.cancelled.len() == CANCELLED_MAX {
                body.cancelled.remove(0);
            }
            body.cancelled.push(req);
            self.cancelled.store(body.cancelled.len() as u32, Relaxed);
        }
    }

    pub(crate) fn record_outcome(&self, req: u64, outcome: Outcome) {
        self.body().window.replace_queued(req, outcome);
    }
}

/// A terminated session that awaits cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct EndedSession(pub(crate) SessionId);

/// Mutex-protected session bookkeeping, needed only to open, terminate and expire sessions.
#[derive(Default)]
pub(crate) struct SessionIndex {
    /// Freed slots that can be reused.
    free: BinaryHeap<Reverse<u32>>,
    /// Sorted ranges of slots that were unused in the restored snapshot.
    gaps: VecDeque<Range<u32>>,
    next_slot: u32,
    pub(crate) serial: u64,
    pub(crate) open: u64,
    by_nonce: HashMap<u128, SessionId>,
    /// Min-heap of (deadline, session ID). Renewals do not update it, so each deadline is a lower
    /// bound that is rechecked against the slot when it is due.
    timers: BinaryHeap<Reverse<(u64, u64)>>,
    pub(crate) dying: VecDeque<EndedSession>,
}

type SlotPage = Box<[SessionSlot; PAGE]>;

type SlotBranch = Box<[OnceLock<SlotPage>; BRANCH]>;

pub(crate) struct Sessions {
    branches: [OnceLock<SlotBranch>; BRANCHES],
    index: Mutex<SessionIndex>,
    names: Mutex<SessionNames>,
}

/// Splits a slot index into (branch, page within the branch, offset within the page).
fn place(slot: u32) -> (usize, usize, usize) {
    let slot = slot as usize;
    (slot >> (BRANCH_BITS + PAGE_BITS), slot >> PAGE_BITS & (BRANCH - 1), slot & (PAGE - 1))
}

/// Maps a session's final state to the reasons reported for its grants and for its waiters.
pub(crate) fn end_reasons(life: SessionLiveness) -> (TerminationReason, WaitEnd) {
    match life {
        SessionLiveness::Closed => (TerminationReason::Closed, WaitEnd::SessionClosed),
        SessionLiveness::Superseded(_) => (TerminationReason::Superseded, WaitEnd::SessionExpired),
        SessionLiveness::Expired(_) | SessionLiveness::Renewed(_) => {
            (TerminationReason::SessionExpired, WaitEnd::SessionExpired)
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
    pub(crate) fn slot_number(id: SessionId) -> u32 {
        (id.0 & SLOT_MASK) as u32
    }

    /// Returns the slot at this index, if its page is allocated.
    #[inline]
    pub(crate) fn at(&self, slot: u32) -> Option<&SessionSlot> {
        work::count();
        let (branch, page, within) = place(slot);
        self.branches.get(branch)?.get()?.get(page)?.get()?.get(within)
    }

    /// Returns a session's slot if the session is live or awaits cleanup.
    #[inline]
    pub(crate) fn find(&self, id: SessionId) -> Option<&SessionSlot> {
        self.at(Self::slot_number(id)).filter(|s| id.0 != 0 && s.id() == id)
    }

    /// Returns whether the session has already used this sequence number.
    pub(crate) fn was_asked(&self, id: SessionId, seq: u64) -> bool {
        seq != 0
            && self
                .find(id)
                .is_some_and(|slot| !matches!(slot.body().window.look(seq), AnswerLookup::New))
    }

    /// Returns a session's slot if the session is live at `now`. Expires it if it is overdue.
    #[inline]
    pub(crate) fn living(&self, id: SessionId, now: u64) -> Option<&SessionSlot> {
        let slot = self.find(id)?;
        if slot.lives(now) || self.judge(slot, now) { Some(slot) } else { None }
    }

    /// Returns whether the session in `slot` is live at `now`. Expires it if it is overdue.
    #[cold]
    pub(crate) fn judge(&self, slot: &SessionSlot, now: u64) -> bool {
        loop {
            let word = slot.life.load(Acquire);
            let SessionLiveness::Renewed(at) = SessionLiveness::from_word(word) else {
                return false;
            };
            let deadline = at + u64::from(slot.ttl()) + HIDDEN_MS;
            if now < deadline {
                return true;
            }
            // The CAS fails if another thread has renewed or terminated the session; then recheck.
            if self.end(slot, word, ENDED | deadline) {
                return false;
            }
        }
    }

    /// Closes a session at its owner's request. Returns false if it had already terminated.
    pub(crate) fn close(&self, slot: &SessionSlot) -> bool {
        self.end_now(slot, CLOSED)
    }

    /// Marks a session as superseded. Returns false if it had already terminated.
    pub(crate) fn supersede(&self, slot: &SessionSlot, now: u64) -> bool {
        self.end_now(slot, ENDED | SUPERSEDED | now)
    }

    fn end_now(&self, slot: &SessionSlot, to: u64) -> bool {
        loop {
            let word = slot.life.load(Acquire);
            if !matches!(SessionLiveness::from_word(word), SessionLiveness::Renewed(_)) {
                return false;
            }
            if self.end(slot, word, to) {
                return true;
            }
        }
    }

    fn end(&self, slot: &SessionSlot, from: u64, to: u64) -> bool {
        debug_assert!(from & ENDED == 0 && to & ENDED != 0, "a session terminates once");
        // Lock first, so that holders of the index never see a terminated session that is missing
        // from `terminated`.
        let mut index = self.index();
        let ended = slot.life.compare_exchange(from, to, AcqRel, Acquire).is_ok();
        if ended {
            index.dying.push_back(EndedSession(slot.id()));
        }
        ended
    }

    /// Renews a session for one TTL from `now`. Returns its remaining TTL in ms, or `None` if it
    /// has terminated.
    pub(crate) fn renew(&self, id: SessionId, now: u64) -> Option<u64> {
        let slot = self.find(id)?;
        loop {
            if !slot.lives(now) && !self.judge(slot, now) {
                return None;
            }
            let word = slot.life.load(Acquire);
            let SessionLiveness::Renewed(at) = SessionLiveness::from_word(word) else {
                return None;
            };
            // A concurrent renewal may have stored a later time. Never move the deadline backwards.
            let next = now.max(at);
            if slot.life.compare_exchange(word, next, AcqRel, Acquire).is_ok() {
                // Another thread may have freed the slot and reused it for a new session since the
                // lookup.
                return (slot.id() == id).then(|| next + u64::from(slot.ttl()) - now);
            }
        }
    }

    /// Returns whether this session was ever opened, even if it has since terminated.
    pub(crate) fn was_opened(&self, id: SessionId) -> bool {
        id.0 != 0 && id.0 >> SLOT_BITS <= self.index().serial
    }

    /// Returns the time since the session's last renewal, in ms; 0 if it has terminated.
    pub(crate) fn gap(slot: &SessionSlot, now: u64) -> u64 {
        match slot.life() {
            SessionLiveness::Renewed(at) => now.saturating_sub(at),
            SessionLiveness::Expired(_)
            | SessionLiveness::Superseded(_)
            | SessionLiveness::Closed => 0,
        }
    }

    /// Returns whether a session with this secret is live or awaits cleanup.
    pub(crate) fn knows_nonce(&self, nonce: u128) -> bool {
        self.index().by_nonce.contains_key(&nonce)
    }

    /// Returns the session with this secret, if it is live at `now`.
    pub(crate) fn by_nonce(&self, nonce: u128, now: u64) -> Option<SessionId> {
        let id = self.index().by_nonce.get(&nonce).copied()?;
        self.living(id, now).map(|_| id)
    }

    /// Opens a session and returns its ID and deadline. Always uses the lowest free slot, so that a
    /// replica restored from a snapshot assigns the same IDs.
    pub(crate) fn open(&self, nonce: u128, name: &str, ttl: u32, now: u64) -> (SessionId, u64) {
        let mut index = self.index();
        let slot = index.lowest_free();
        debug_assert!(self.at(slot).is_none_or(|free| free.id().0 == 0), "a slot has one session");
        index.serial += 1;
        let id = SessionId(index.serial << SLOT_BITS | u64::from(slot));
        let body = SessionDetails { nonce, name: name.to_owned(), ..SessionDetails::default() };
        let deadline = self.fill(&mut index, id, now, ttl, body);
        (id, deadline)
    }

    fn fill(
        &self,
        index: &mut SessionIndex,
        id: SessionId,
        life: u64,
        ttl: u32,
        body: SessionDetails,
    ) -> u64 {
        let (branch, page, within) = place(Self::slot_number(id));
        let branch =
            self.branches[branch].get_or_init(|| Box::new([const { OnceLock::new() }; BRANCH]));
        let page =
            branch[page].get_or_init(|| Box::new(std::array::from_fn(|_| SessionSlot::empty())));
        let slot = &page[within];
        index.open += 1;
        index.by_nonce.insert(body.nonce, id);
        slot.cancelled.store(body.cancelled.len() as u32, Relaxed);
        slot.name.store(self.names().add_session(&body.name, id), Relaxed);
        *slot.body() = body;
        slot.ttl.store(ttl, Relaxed);
        slot.shortest.store(ttl, Relaxed);
        slot.places.store(0, Relaxed);
        slot.life.store(life, Release);
        // Store the ID last: it publishes the initialized slot to lock-free readers in `find`.
        slot.id.store(id.0, Release);
        let deadline = slot.deadline();
        if deadline != 0 {
            index.timers.push(Reverse((deadline, id.0)));
        }
        deadline
    }

    /// Restores a session from a snapshot.
    pub(crate) fn restore(&self, id: SessionId, life: u64, ttl: u32, body: SessionDetails) {
        let mut index = self.index();
        self.fill(&mut index, id, life, ttl, body);
    }

    /// Rebuilds the free-slot bookkeeping. Call this after the last [`Sessions::restore`].
    pub(crate) fn restored(&self, serial: u64, dying: Vec<EndedSession>) {
        let mut index = self.index();
        let mut used: Vec<u32> = index.by_nonce.values().map(|id| Self::slot_number(*id)).collect();
        used.extend(dying.iter().map(|d| Self::slot_number(d.0)));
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
        index.dying = dying.into();
    }

    /// Returns the raw value of [`SessionSlot::liveness`], for snapshots.
    pub(crate) fn life_word(slot: &SessionSlot) -> u64 {
        slot.life.load(Acquire)
    }

    /// Frees the slot of a terminated session that has no records left.
    pub(crate) fn clear(&self, id: SessionId) {
        let mut index = self.index();
        let number = Self::slot_number(id);
        if let Some(slot) = self.at(number) {
            debug_assert!(slot.id() == id, "a session is cleared once");
            debug_assert!(slot.deadline() == 0, "a live session is never cleared");
            slot.id.store(0, Release);
            let body = std::mem::take(&mut *slot.body());
            self.names().remove_session(slot.name_number(), id);
            if index.by_nonce.get(&body.nonce) == Some(&id) {
                index.by_nonce.remove(&body.nonce);
            }
            index.open -= 1;
            index.free.push(Reverse(number));
        }
    }

    /// Returns all sessions that are live or await cleanup, sorted by ID.
    pub(crate) fn all(&self) -> Vec<SessionId> {
        let _none_is_opened_meanwhile = self.index();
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

    /// Returns a lower bound on the next session expiry; 0 while a terminated session awaits
    /// cleanup.
    pub(crate) fn nearest(&self) -> Option<u64> {
        if !self.dying.is_empty() {
            return Some(0);
        }
        self.timers.peek().map(|Reverse((at, _))| *at)
    }

    /// Returns the session with the earliest deadline, if that deadline is at or before `now`.
    /// Reschedules the timers of sessions that have been renewed.
    pub(crate) fn due(&mut self, sessions: &Sessions, now: u64) -> Option<(u64, SessionId)> {
        while let Some(&Reverse((at, id))) = self.timers.peek() {
            if at > now {
                return None;
            }
            let id = SessionId(id);
            match sessions.find(id).map_or(0, SessionSlot::deadline) {
                // The timer is stale: termination has already queued the session in `terminated`.
                0 => drop(self.timers.pop()),
                deadline if deadline > at => {
                    self.timers.pop();
                    self.timers.push(Reverse((deadline, id.0)));
                }
                _ => return Some((at, id)),
            }
        }
        None
    }
}

#[cfg(test)]
#[path = "session_test.rs"]
mod tests;
