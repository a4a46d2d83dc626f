//! The session table.
//!
//! A client may crash or become unreachable while it holds a lock. Every grant therefore belongs to
//! a session, which the client must renew within its TTL. When a session terminates, its grants and
//! waiting requests are removed. Sessions and lock-delays follow the model of Chubby (Burrows,
//! 2006).
//!
//! A terminated session keeps its slot until all its records have been removed, which may take
//! several log entries, because each entry removes a limited number. A session ID combines the slot
//! index with a serial number, so a stale ID never matches a reused slot.
//!
//! A session's *secret* is a random value that proves ownership of the session. A session is
//! *superseded* when a new session takes it over, or when its owner fails to confirm the revocation
//! of a gate's lease.

mod names;
mod outcomes;
mod query;
mod session;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::ops::{Index, IndexMut, Range};

use crate::base::{SessionId, work};

use names::SessionNames;
#[cfg(feature = "cluster")]
pub(super) use outcomes::OutcomeCache;
pub(super) use outcomes::OutcomeLookup;
pub(super) use session::{RecordList, Session, SessionDetails, SessionLiveness};

/// Number of low bits of a session ID that hold the slot index. The rest is a serial number.
const SLOT_BITS: u32 = 24;
const SLOT_MASK: u64 = (1 << SLOT_BITS) - 1;
/// Number of slots in a page. If a snapshot's session IDs are scattered, each session needs a page
/// of its own. Pages are therefore small, which bounds the memory needed to load a snapshot.
const PAGE: usize = 64;

/// The place of a session in the table. It takes half the space of a [`SessionId`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot(u32);

impl Slot {
    pub(crate) fn of(id: SessionId) -> Slot {
        Slot((id.0 & SLOT_MASK) as u32)
    }
}

/// The sessions that are live, or have terminated and await cleanup.
#[derive(Default)]
pub(crate) struct Sessions {
    /// Allocated on first use.
    pages: Vec<Option<Box<[Option<Session>; PAGE]>>>,
    /// The terminated sessions, in the order in which they are cleaned up.
    pub(super) terminated: VecDeque<SessionId>,
    /// The serial number of the last session.
    pub(super) serial: u64,
    count: u64,
    /// Freed slots that can be reused.
    free: BinaryHeap<Reverse<u32>>,
    /// Sorted ranges of slots that were unused in the restored snapshot.
    gaps: VecDeque<Range<u32>>,
    /// The first slot that has never been used.
    next_slot: u32,
    by_secret: BTreeMap<u128, SessionId>,
    /// The deadlines of the sessions that have not terminated.
    timers: BTreeSet<(u64, SessionId)>,
    pub(super) names: SessionNames,
}

impl Sessions {
    #[inline(always)]
    fn at(&self, Slot(slot): Slot) -> Option<&Session> {
        work::count();
        self.pages.get(slot as usize / PAGE)?.as_ref()?[slot as usize % PAGE].as_ref()
    }

    #[inline(always)]
    fn at_mut(&mut self, Slot(slot): Slot) -> Option<&mut Option<Session>> {
        Some(&mut self.pages.get_mut(slot as usize / PAGE)?.as_mut()?[slot as usize % PAGE])
    }

    /// Returns a session that is live or awaits cleanup.
    #[inline(always)]
    pub(super) fn find(&self, id: SessionId) -> Option<&Session> {
        self.at(Slot::of(id)).filter(|session| session.id == id)
    }

    /// Returns a session that is live at `now`. Marks an overdue session as expired.
    #[inline(always)]
    pub(super) fn find_alive(&mut self, id: SessionId, now: u64) -> Option<&Session> {
        if self.find(id)?.is_alive(now) {
            return self.find(id);
        }
        self.check_expiry(id, now);
        None
    }

    /// Returns whether a session of the table is live at `now`. Marks it as expired if it is
    /// overdue.
    pub(super) fn check_expiry(&mut self, id: SessionId, now: u64) -> bool {
        let deadline = self[id].deadline();
        if deadline <= now {
            self.terminate(id, SessionLiveness::Expired(deadline));
        }
        now < deadline
    }

    /// Closes a session at its owner's request. Returns false if it had already terminated.
    pub(super) fn close(&mut self, id: SessionId) -> bool {
        self.terminate(id, SessionLiveness::Closed)
    }

    /// Marks a session as superseded. Returns false if it had already terminated.
    pub(super) fn supersede(&mut self, id: SessionId, now: u64) -> bool {
        self.terminate(id, SessionLiveness::Superseded(now))
    }

    fn terminate(&mut self, id: SessionId, end: SessionLiveness) -> bool {
        let session = &mut self[id];
        let SessionLiveness::Renewed(renewed_at) = session.liveness else { return false };
        let deadline = session.deadline();
        (session.liveness, session.details.last_renewal) = (end, renewed_at);
        self.timers.remove(&(deadline, id));
        self.terminated.push_back(id);
        true
    }

    /// Renews a live session for one TTL from `now`.
    pub(super) fn renew(&mut self, id: SessionId, now: u64) {
        debug_assert!(self[id].is_alive(now), "a renewal never revives a session");
        self.timers.remove(&(self[id].deadline(), id));
        self[id].liveness = SessionLiveness::Renewed(now);
        self.timers.insert((self[id].deadline(), id));
    }

    /// Returns the session with this secret, if it is live or awaits cleanup.
    pub(super) fn with_secret(&self, secret: u128) -> Option<SessionId> {
        self.by_secret.get(&secret).copied()
    }

    /// Opens a session. Always uses the lowest free slot, so that a member restored from a snapshot
    /// assigns the same IDs as the other members.
    pub(super) fn open(&mut self, secret: u128, name: &str, ttl: u32, now: u64) -> SessionId {
        self.serial += 1;
        let id = SessionId(self.serial << SLOT_BITS | u64::from(self.lowest_free()));
        let details = SessionDetails { secret, name: name.to_owned(), ..SessionDetails::default() };
        self.insert(id, SessionLiveness::Renewed(now), ttl, details);
        id
    }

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

    fn insert(
        &mut self,
        id: SessionId,
        liveness: SessionLiveness,
        ttl: u32,
        details: SessionDetails,
    ) {
        self.count += 1;
        self.by_secret.insert(details.secret, id);
        let name_index = self.names.add_session(&details.name, id);
        let session =
            Session { id, liveness, ttl, min_ttl: ttl, name_index, records: None, details };
        if let SessionLiveness::Renewed(_) = liveness {
            self.timers.insert((session.deadline(), id));
        }
        let slot = Slot::of(id).0 as usize;
        if self.pages.len() <= slot / PAGE {
            self.pages.resize_with(slot / PAGE + 1, || None);
        }
        let page = self.pages[slot / PAGE].get_or_insert_with(|| Box::new([const { None }; PAGE]));
        debug_assert!(page[slot % PAGE].is_none(), "a slot has one session");
        page[slot % PAGE] = Some(session);
    }

    /// Restores a session from a snapshot. Returns false if its slot is taken.
    pub(super) fn restore(
        &mut self,
        id: SessionId,
        liveness: SessionLiveness,
        ttl: u32,
        details: SessionDetails,
    ) -> bool {
        let is_free = self.at(Slot::of(id)).is_none();
        if is_free {
            self.insert(id, liveness, ttl, details);
        }
        is_free
    }

    /// Rebuilds the free-slot bookkeeping. Call this after the last [`Sessions::restore`].
    pub(super) fn finish_restore(&mut self, serial: u64, terminated: Vec<SessionId>) {
        for Slot(slot) in Vec::from_iter(self.iter().map(|session| Slot::of(session.id))) {
            if slot > self.next_slot {
                self.gaps.push_back(self.next_slot..slot);
            }
            self.next_slot = slot + 1;
        }
        self.serial = serial;
        self.terminated = terminated.into();
    }

    /// Frees the slot of a terminated session that has no records left.
    pub(super) fn remove(&mut self, id: SessionId) {
        let Some(session) = self.at_mut(Slot::of(id)).and_then(Option::take) else { return };
        debug_assert!(session.id == id, "a session is removed once");
        debug_assert!(session.deadline() == 0, "a live session is never removed");
        debug_assert!(session.records.is_none(), "no grant or wait outlives its session");
        self.names.remove_session(session.name_index, id);
        if self.by_secret.get(&session.details.secret) == Some(&id) {
            self.by_secret.remove(&session.details.secret);
        }
        self.count -= 1;
        self.free.push(Reverse(Slot::of(id).0));
    }

    /// Iterates over the sessions in the order of their slots.
    fn iter(&self) -> impl Iterator<Item = &Session> {
        self.pages.iter().flatten().flat_map(|page| page.iter().flatten())
    }

    /// Returns all sessions, sorted by ID.
    pub(super) fn ids(&self) -> Vec<SessionId> {
        let mut ids: Vec<SessionId> = self.iter().map(|session| session.id).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns an ID that no session so far exceeds, and that every later session does.
    pub(super) fn max_id(&self) -> SessionId {
        SessionId(self.serial << SLOT_BITS | SLOT_MASK)
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the next session expiry; 0 while a terminated session awaits cleanup.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        if !self.terminated.is_empty() {
            return Some(0);
        }
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the session with the earliest deadline, if that deadline is at or before `now`.
    pub(super) fn due(&self, now: u64) -> Option<(u64, SessionId)> {
        self.timers.first().copied().filter(|(at, _)| *at <= now)
    }
}

/// Indexing is for a session that must be in the table, such as the owner of a record.
impl Index<Slot> for Sessions {
    type Output = Session;

    #[inline(always)]
    fn index(&self, slot: Slot) -> &Session {
        let Some(session) = self.at(slot) else { unreachable!("the session is in the table") };
        session
    }
}

impl IndexMut<Slot> for Sessions {
    #[inline(always)]
    fn index_mut(&mut self, slot: Slot) -> &mut Session {
        let Some(Some(session)) = self.at_mut(slot) else {
            unreachable!("the session is in the table")
        };
        session
    }
}

impl Index<SessionId> for Sessions {
    type Output = Session;

    #[inline(always)]
    fn index(&self, id: SessionId) -> &Session {
        debug_assert!(self.find(id).is_some(), "the session is in the table");
        &self[Slot::of(id)]
    }
}

impl IndexMut<SessionId> for Sessions {
    #[inline(always)]
    fn index_mut(&mut self, id: SessionId) -> &mut Session {
        debug_assert!(self.find(id).is_some(), "the session is in the table");
        &mut self[Slot::of(id)]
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
        sessions.pages.iter().flatten().count()
    }

    fn close_and_remove(sessions: &mut Sessions, id: SessionId) {
        sessions.close(id);
        sessions.remove(id);
    }

    fn restore(sessions: &mut Sessions, id: SessionId) {
        let details = SessionDetails { secret: id.0.into(), ..SessionDetails::default() };
        assert!(sessions.restore(id, SessionLiveness::Renewed(5), 1_000, details));
    }

    #[test]
    fn session_allocates_one_page_regardless_of_its_id() {
        let mut sessions = Sessions::default();
        let id = SessionId(1 << SLOT_BITS | SLOT_MASK);
        restore(&mut sessions, id);
        sessions.finish_restore(1, Vec::new());
        assert_eq!(pages(&sessions), 1);
        assert_eq!(sessions.gaps.len(), 1, "the unused slots are stored as one range");
        assert_eq!(sessions.find(id).unwrap().id, id);
        assert_eq!(sessions.ids(), [id]);
        assert_eq!(Slot::of(sessions.open(2, "", 1_000, 5)), Slot(0));
        assert_eq!(pages(&sessions), 2);
    }

    #[test]
    fn lowest_free_slot_is_allocated_first() {
        let mut original = Sessions::default();
        let opened: Vec<SessionId> = (0..200).map(|n| original.open(n, "", 1_000, 5)).collect();
        for id in opened.iter().filter(|id| matches!(Slot::of(**id).0, 3 | 7 | 8 | 70..=130)) {
            close_and_remove(&mut original, *id);
        }
        let mut restored = Sessions::default();
        for id in original.ids() {
            restore(&mut restored, id);
        }
        restored.finish_restore(200, Vec::new());
        for n in 0..70 {
            // Free a slot that lies between the gaps of the restored table.
            if n == 2 {
                close_and_remove(&mut original, opened[20]);
                close_and_remove(&mut restored, opened[20]);
            }
            assert_eq!(
                original.open(1_000 + n, "", 1_000, 5),
                restored.open(1_000 + n, "", 1_000, 5),
                "the restored table assigns the same IDs"
            );
        }
    }
}
