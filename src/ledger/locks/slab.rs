//! Slab storage for the lock table's records, which reference each other by index.
//!
//! A *record* is a grant or a waiting request. A grant's ID is its fencing token, and a waiter's ID
//! is its *ticket*, which gives its arrival order. A *lock-delay* keeps a key unavailable for a
//! while after its holder has lost it.

use std::ops::{Index, IndexMut};

use crate::base::codec::{Decode, Encode};
use crate::base::key::RESERVED;
use crate::base::{Key, KeyRef, work};

use super::super::sessions::Slot;
use super::super::spec::{LockMode, RenewalMode, Spec};

/// The null index.
pub(crate) const NONE: u32 = u32::MAX;

/// An item stored in a slab. Vacant slots form an intrusive free list.
pub(crate) trait SlabItem: Default {
    fn next_vacant(&mut self) -> &mut u32;
}

/// Number of slots in each chunk of a slab.
const CHUNK: usize = 128;

/// Builds an array on the heap. `Box::new` would build it on the stack, which may be a host's.
pub(super) fn boxed_array<T: Default, const N: usize>() -> Box<[T; N]> {
    let items: Box<[T]> = std::iter::repeat_with(T::default).take(N).collect();
    items.try_into().unwrap_or_else(|_| unreachable!("the slice has N items"))
}

/// A slab allocator with stable indexes.
///
/// Freed slots are reused in LIFO order, because they are likely to be in the CPU cache. The slab
/// grows by adding chunks, so that growth copies no items, which would stall the consensus thread.
pub(crate) struct Slab<T> {
    free: u32,
    len: u32,
    chunks: Vec<Box<[T; CHUNK]>>,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { free: NONE, len: 0, chunks: Vec::new() }
    }
}

impl<T: SlabItem> Slab<T> {
    #[inline]
    pub(crate) fn allocate(&mut self) -> u32 {
        if self.free == NONE {
            return self.grow();
        }
        let at = self.free;
        self.free = *self[at].next_vacant();
        at
    }

    #[cold]
    fn grow(&mut self) -> u32 {
        if self.len as usize == self.chunks.len() * CHUNK {
            self.chunks.push(boxed_array());
        }
        self.len += 1;
        self.len - 1
    }

    #[inline]
    pub(crate) fn release(&mut self, at: u32) {
        *self[at].next_vacant() = std::mem::replace(&mut self.free, at);
    }

    /// Iterates over the slots, occupied or vacant.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        (0..self.len).map(|at| &self[at])
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, at: u32) -> &T {
        work::count();
        &self.chunks[at as usize / CHUNK][at as usize % CHUNK]
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    #[inline(always)]
    fn index_mut(&mut self, at: u32) -> &mut T {
        &mut self.chunks[at as usize / CHUNK][at as usize % CHUNK]
    }
}

/// A session's grant of a key, or the session's place in the key's wait queue. Occupies one cache
/// line.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct LockRecord {
    /// The grant's token or the waiter's ticket; 0 if the slot is vacant.
    pub(crate) id: u64,
    /// [`LockRecord::ttl_start`] for a grant, and [`LockRecord::wait_deadline`] for a waiter. A
    /// record needs only one of them, so they share a field to keep it within its cache line.
    pub(crate) ttl_start_or_deadline: u64,
    pub(crate) req: u64,
    /// When the record's timer fires; 0 if there is no timer.
    pub(crate) timer_at: u64,
    details: Option<Box<LockRecordDetails>>,
    pub(crate) ttl: u32,
    /// The upper 8 bits hold the flags. The lower 24 bits hold the number of semaphore units.
    amount_flags: u32,
    pub(crate) entry: u32,
    pub(crate) owner: Slot,
    /// The next record of the same session.
    pub(crate) next_in_list: u32,
    pub(crate) prev_in_list: u32,
}

/// Out-of-line fields, which a plain exclusive grant does not need.
struct LockRecordDetails {
    meta: Box<[u8]>,
    /// When the record was granted or queued; [`AT_UNSET`] if equal to
    /// [`LockRecord::ttl_start_or_deadline`].
    at: u64,
    delay: u32,
    revocation: Option<Revocation>,
    /// The next record in the key's holder list or wait queue.
    next: u32,
    prev: u32,
}

/// Progress of a forced revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Revocation {
    /// The grant is revoked at time `at`, unless its holder releases it first.
    Scheduled { at: u64 },
    /// A gate's lease was revoked. The holder must confirm the revocation by releasing the lease
    /// before `timeout`.
    Unconfirmed { timeout: u64 },
}

impl Revocation {
    /// Returns the ledger time at which the revocation next needs action, in ms.
    pub(crate) fn due(self) -> u64 {
        match self {
            Revocation::Scheduled { at } | Revocation::Unconfirmed { timeout: at } => at,
        }
    }
}

/// Sentinel for [`LockRecordDetails::at`]: the time equals
/// [`LockRecord::ttl_start_or_deadline`].
const AT_UNSET: u64 = u64::MAX;

impl SlabItem for LockRecord {
    fn next_vacant(&mut self) -> &mut u32 {
        &mut self.next_in_list
    }
}

pub(crate) const SHARED: u8 = 1;
pub(crate) const SEMAPHORE: u8 = 2;
const KIND: u8 = SHARED | SEMAPHORE;
pub(crate) const MANUAL: u8 = 4;
pub(crate) const WAITING: u8 = 16;
pub(crate) const GROUP: u8 = 32;
/// The session caches the outcome of this record's request.
pub(crate) const OUTCOME_CACHED: u8 = 64;
/// The record is a gate's lease; see [`RenewalMode::Gate`].
pub(crate) const GATE: u8 = 128;

/// Maximum semaphore capacity.
pub(crate) const AMOUNT_MAX: u32 = (1 << 24) - 1;

impl LockRecord {
    /// Initializes a record in a vacant slot. The record is not yet linked into any list.
    ///
    /// The fields are written in place, because building the record elsewhere and copying it would
    /// dominate the cost.
    #[inline]
    pub(crate) fn init(
        &mut self,
        id: u64,
        ttl_start_or_deadline: u64,
        req: u64,
        entry: u32,
        owner: Slot,
        terms: &GrantTerms<'_>,
    ) {
        (self.id, self.ttl_start_or_deadline, self.req) = (id, ttl_start_or_deadline, req);
        self.ttl = terms.ttl;
        self.amount_flags = terms.amount & AMOUNT_MAX | u32::from(terms.flags) << 24;
        (self.entry, self.owner) = (entry, owner);
        if terms.delay != 0 || !terms.meta.is_empty() {
            self.add_details(terms);
        }
    }

    #[cold]
    fn add_details(&mut self, terms: &GrantTerms<'_>) {
        let details = self.details();
        (details.delay, details.meta) = (terms.delay, terms.meta.into());
    }

    fn details(&mut self) -> &mut LockRecordDetails {
        self.details.get_or_insert_with(|| {
            Box::new(LockRecordDetails {
                meta: Box::default(),
                at: AT_UNSET,
                delay: 0,
                revocation: None,
                next: NONE,
                prev: NONE,
            })
        })
    }

    #[inline]
    pub(crate) fn vacate(&mut self) {
        self.id = 0;
        self.details = None;
    }

    #[inline]
    pub(crate) fn flags(&self) -> u8 {
        (self.amount_flags >> 24) as u8
    }

    #[inline]
    pub(crate) fn is(&self, flag: u8) -> bool {
        self.flags() & flag != 0
    }

    pub(crate) fn clear(&mut self, flags: u8) {
        self.amount_flags &= !(u32::from(flags) << 24);
    }

    #[inline]
    pub(crate) fn kind(&self) -> u8 {
        self.flags() & KIND
    }

    #[inline]
    pub(crate) fn amount(&self) -> u32 {
        self.amount_flags & AMOUNT_MAX
    }

    pub(crate) fn mode(&self, limit: u32) -> LockMode {
        match self.kind() {
            SHARED => LockMode::Shared,
            SEMAPHORE => LockMode::Semaphore { units: self.amount(), limit },
            _ => LockMode::Exclusive,
        }
    }

    #[inline]
    pub(crate) fn delay(&self) -> u32 {
        self.details.as_ref().map_or(0, |r| r.delay)
    }

    pub(crate) fn revocation(&self) -> Option<Revocation> {
        self.details.as_ref()?.revocation
    }

    pub(crate) fn set_revocation(&mut self, revocation: Revocation) {
        self.details().revocation = Some(revocation);
    }

    /// Returns whether this is a revoked gate lease that its holder has not released yet.
    pub(crate) fn awaits_confirmation(&self) -> bool {
        matches!(self.revocation(), Some(Revocation::Unconfirmed { .. }))
    }

    pub(crate) fn set_meta(&mut self, meta: &[u8]) {
        if !meta.is_empty() || self.details.is_some() {
            self.details().meta = meta.into();
        }
    }

    pub(crate) fn meta(&self) -> &[u8] {
        self.details.as_ref().map_or(&[], |r| &r.meta)
    }

    /// For a grant: returns the time from which its TTL is measured.
    #[inline(always)]
    pub(crate) fn ttl_start(&self) -> u64 {
        self.ttl_start_or_deadline
    }

    /// For a waiter: returns the time at which it gives up.
    #[inline(always)]
    pub(crate) fn wait_deadline(&self) -> u64 {
        self.ttl_start_or_deadline
    }

    /// Returns when the record was granted or queued.
    pub(crate) fn at(&self) -> u64 {
        self.details
            .as_ref()
            .map(|r| r.at)
            .filter(|at| *at != AT_UNSET)
            .unwrap_or(self.ttl_start_or_deadline)
    }

    /// Sets [`LockRecord::ttl_start_or_deadline`] without changing [`LockRecord::at`].
    pub(crate) fn set_ttl_start_or_deadline(&mut self, time: u64) {
        let at = self.at();
        if at != time {
            self.details().at = at;
        }
        self.ttl_start_or_deadline = time;
    }

    /// Resets both `ttl_start_or_deadline` and `at` to `now`.
    pub(crate) fn restart(&mut self, now: u64) {
        if let Some(details) = &mut self.details {
            details.at = AT_UNSET;
        }
        self.ttl_start_or_deadline = now;
    }

    /// Returns the next record in the holder list or wait queue.
    #[inline]
    pub(crate) fn next(&self) -> u32 {
        self.details.as_ref().map_or(NONE, |r| r.next)
    }

    #[inline]
    pub(crate) fn prev(&self) -> u32 {
        self.details.as_ref().map_or(NONE, |r| r.prev)
    }

    pub(crate) fn set_next(&mut self, next: u32) {
        if next != self.next() {
            self.details().next = next;
        }
    }

    pub(crate) fn set_prev(&mut self, prev: u32) {
        if prev != self.prev() {
            self.details().prev = prev;
        }
    }
}

/// A request's grant parameters, in the representation that records use.
#[derive(Clone, Copy)]
pub(crate) struct GrantTerms<'a> {
    pub(crate) ttl: u32,
    pub(crate) delay: u32,
    pub(crate) amount: u32,
    pub(crate) limit: u32,
    pub(crate) flags: u8,
    pub(crate) meta: &'a [u8],
}

impl<'a> GrantTerms<'a> {
    pub(crate) fn kind(&self) -> u8 {
        self.flags & KIND
    }

    #[inline]
    pub(crate) fn of(spec: &'a Spec, extra_flags: u8) -> GrantTerms<'a> {
        let (kind, amount, limit) = match spec.mode {
            LockMode::Exclusive => (0, 1, 0),
            LockMode::Shared => (SHARED, 1, 0),
            LockMode::Semaphore { units, limit } => (SEMAPHORE, units, limit),
        };
        let renewal = match spec.renew {
            RenewalMode::Session => 0,
            RenewalMode::Manual => MANUAL,
            RenewalMode::Gate => GATE,
        };
        GrantTerms {
            ttl: spec.ttl_ms,
            delay: spec.lock_delay_ms,
            amount,
            limit,
            flags: kind | renewal | extra_flags,
            meta: &spec.metadata,
        }
    }
}

/// A key as stored in the lock table. Short keys are stored as `u64` words, because loading a word
/// that was just written as bytes causes a store-forwarding stall.
#[derive(Default)]
pub(crate) enum PackedKey {
    #[default]
    Vacant,
    Short([u64; 3]),
    Long(Box<[u8]>),
}

/// The reserved key prefix, as it appears in the first word of a short key.
const RESERVED_WORD: u64 = u64::from_le_bytes(*b"tenure/\0");
/// Selects the bytes of the first word to compare with [`RESERVED_WORD`].
const RESERVED_MASK: u64 = (1 << (8 * RESERVED.len())) - 1;

impl PackedKey {
    /// Equivalent to [`Key::is_reserved`].
    #[inline]
    pub(crate) fn is_reserved(&self) -> bool {
        match self {
            PackedKey::Short([first, ..]) => first & RESERVED_MASK == RESERVED_WORD,
            PackedKey::Long(bytes) => bytes.starts_with(RESERVED),
            PackedKey::Vacant => false,
        }
    }

    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            PackedKey::Vacant => None,
            PackedKey::Short(words) => Some(Key::from_words(*words)),
            PackedKey::Long(bytes) => Key::new(bytes).ok(),
        }
    }
}

/// A lookup key with its precomputed hash.
#[derive(Clone, Copy)]
pub(crate) struct HashedKey<'k> {
    pub(crate) hash: u64,
    /// The packed form of a short key; all zeros for a long key.
    pub(crate) words: [u64; 3],
    pub(crate) key: KeyRef<'k>,
}

impl HashedKey<'_> {
    #[inline]
    pub(crate) fn is(&self, name: &PackedKey) -> bool {
        match name {
            PackedKey::Short(words) => *words == self.words,
            PackedKey::Long(bytes) => self.words == [0; 3] && **bytes == *self.key.as_bytes(),
            PackedKey::Vacant => false,
        }
    }

    #[inline]
    pub(crate) fn name(&self) -> PackedKey {
        if self.words == [0; 3] {
            PackedKey::Long(self.key.as_bytes().into())
        } else {
            PackedKey::Short(self.words)
        }
    }
}

/// A key that has a holder, a waiter or a lock-delay.
pub(crate) struct KeyEntry {
    pub(crate) name: PackedKey,
    /// The first holder's record.
    pub(crate) first_holder: u32,
    /// Index of the [`KeyDetails`]; [`NONE`] until the key needs details.
    pub(crate) details: u32,
}

impl Default for KeyEntry {
    fn default() -> KeyEntry {
        KeyEntry { name: PackedKey::Vacant, first_holder: NONE, details: NONE }
    }
}

impl SlabItem for KeyEntry {
    fn next_vacant(&mut self) -> &mut u32 {
        &mut self.first_holder
    }
}

/// Additional state for a key that has had multiple holders, semaphore units, waiters or a
/// lock-delay.
pub(crate) struct KeyDetails {
    pub(crate) entry: u32,
    pub(crate) last_holder: u32,
    /// Number of grants.
    pub(crate) holders: u32,
    /// Number of semaphore units in use.
    pub(crate) used: u32,
    /// The semaphore's capacity. Valid only while `semaphore_users` is nonzero.
    pub(crate) limit: u32,
    /// Number of semaphore holders and waiters.
    pub(crate) semaphore_users: u32,
    pub(crate) first_waiter: u32,
    pub(crate) last_waiter: u32,
    pub(crate) waiting: u32,
    /// Number of waiters that belong to multi-key requests.
    pub(crate) groups: u32,
    /// When the lock-delay expires; 0 if there is none.
    pub(crate) delay_until: u64,
    /// The token of the grant whose loss started the lock-delay. The token orders timers that have
    /// the same deadline.
    pub(crate) delay_id: u64,
    /// The index of the session name that the lock-delay is charged to, or [`NONE`].
    pub(crate) delay_owner: u32,
    pub(crate) timer_at: u64,
}

impl KeyDetails {
    pub(crate) fn delay_owner(&self) -> Option<u32> {
        (self.delay_owner != NONE).then_some(self.delay_owner)
    }
}

impl Default for KeyDetails {
    fn default() -> KeyDetails {
        KeyDetails {
            entry: NONE,
            last_holder: NONE,
            holders: 0,
            used: 0,
            limit: 0,
            semaphore_users: 0,
            first_waiter: NONE,
            last_waiter: NONE,
            waiting: 0,
            groups: 0,
            delay_until: 0,
            delay_id: 0,
            delay_owner: NONE,
            timer_at: 0,
        }
    }
}

impl SlabItem for KeyDetails {
    fn next_vacant(&mut self) -> &mut u32 {
        &mut self.entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_lock_fits_its_size_budget() {
        assert!(size_of::<LockRecord>() <= 64, "{}", size_of::<LockRecord>());
        assert!(size_of::<KeyEntry>() <= 40, "{}", size_of::<KeyEntry>());
    }

    #[test]
    fn slots_are_reused_in_lifo_order() {
        let mut slab = Slab::<KeyDetails>::default();
        let (a, b, c) = (slab.allocate(), slab.allocate(), slab.allocate());
        slab.release(a);
        slab.release(c);
        assert_eq!((slab.allocate(), slab.allocate(), slab.allocate()), (c, a, 3));
        assert_ne!(b, c);
    }

    #[test]
    fn slot_indexes_are_contiguous() {
        let mut slab = Slab::<KeyDetails>::default();
        for expected in 0..1_000 {
            let at = slab.allocate();
            assert_eq!(at, expected);
            slab[at].used = expected;
        }
        assert!(slab.iter().map(|x| x.used).eq(0..1_000));
        assert!((0..1_000).all(|n| slab[n].used == n));
    }

    #[test]
    fn renewal_preserves_the_grant_time() {
        let terms =
            GrantTerms { ttl: 1, delay: 0, amount: AMOUNT_MAX, limit: 0, flags: 0xff, meta: b"m" };
        let mut r = LockRecord::default();
        r.init(9, 100, 3, 1, Slot::default(), &terms);
        assert_eq!((r.at(), r.amount(), r.flags(), r.meta()), (100, AMOUNT_MAX, 0xff, &b"m"[..]));
        r.set_ttl_start_or_deadline(150);
        r.set_ttl_start_or_deadline(170);
        assert_eq!((r.at(), r.ttl_start_or_deadline), (100, 170));
        r.restart(200);
        assert_eq!((r.at(), r.ttl_start_or_deadline), (200, 200));
        r.clear(WAITING | GROUP);
        r.amount_flags = r.amount_flags & !AMOUNT_MAX | 5;
        assert_eq!((r.flags(), r.amount()), (!(WAITING | GROUP), 5));
    }
}
