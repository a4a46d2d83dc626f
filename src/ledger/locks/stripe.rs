//! [`Stripe`]: one partition of the lock table, with the records and timers of its keys.
//!
//! A single-key operation depends only on its stripe and an [`OpContext`], and never accesses
//! another stripe. However, if a multi-key request is waiting for the key, the operation needs all
//! stripes. If the caller does not hold them, the operation changes nothing and calls
//! [`OpContext::escalate`]. The caller then retries with all stripes held.
//!
//! Hot-path functions are `#[inline(always)]`, because a call would cost as much as their bodies.
//!
//! A *session list* links one session's records in this stripe.

use std::collections::BTreeSet;

use hashbrown::HashTable;

use crate::base::SessionId;

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::outcome::TerminationReason;
use super::common::OpContext;
use super::index::StripeIndex;
use super::key_table::KeyTable;
use super::session::{SessionLiveness, SessionSlot, Sessions, termination_reasons};
use super::slab::{
    GATE, GrantTerms, HashedKey, InlineSlab, KeyDetails, KeyEntry, LockRecord, MANUAL, NONE,
    PackedKey, SessionRecords, Slab, WAITING,
};
use super::timer::{ExpiryTarget, LockTimer};

/// Empty session lists are kept for reuse by the session's next lock. The empty lists are freed
/// once their number exceeds `IDLE_LISTS + total / 2`, where `total` counts all lists.
const IDLE_LISTS: u32 = 16;

/// The session and request ID of a request.
#[derive(Clone, Copy)]
pub(crate) struct RequestOrigin {
    pub(crate) session: SessionId,
    pub(crate) req: u64,
    /// [`super::slab::OUTCOME_CACHED`] if the session caches the outcome.
    pub(crate) flags: u8,
}

/// A [`RequestOrigin`] whose session slot has been looked up.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) session: SessionId,
    pub(crate) slot: &'a SessionSlot,
    pub(crate) req: u64,
    pub(crate) flags: u8,
}

/// One stripe of the lock table. Hot fields come first.
///
/// Each grant or waiter uses one unit of the `max_locks` budget. Stripes reserve units in batches,
/// so most operations do not touch the shared counter.
#[derive(Default)]
#[repr(C)]
pub(crate) struct Stripe {
    /// Maps key hashes to indexes in `entries`.
    pub(crate) table: KeyTable,
    /// The most recently used session list. One session often issues most of the requests.
    hot: u32,
    /// Number of empty session lists.
    idle: u32,
    /// Budget units that are reserved but unused.
    pub(crate) spare: u64,
    /// Budget units in use.
    pub(crate) used: u64,
    pub(crate) entries: Slab<KeyEntry>,
    pub(crate) records: Slab<LockRecord>,
    pub(crate) lists: InlineSlab<SessionRecords>,
    pub(crate) number: usize,
    /// Maps session slots to indexes in `lists`.
    by_slot: HashTable<u32>,
    pub(crate) key_details: Slab<KeyDetails>,
    pub(crate) timers: BTreeSet<LockTimer>,
    pub(in crate::ledger) index: StripeIndex,
}

fn slot_hash(slot: u32) -> u64 {
    u64::from(slot).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Stripe {
    pub(crate) fn new(number: usize) -> Stripe {
        Stripe { number, hot: NONE, ..Stripe::default() }
    }

    // ---- lookup --------------------------------------------------------------------------------

    #[inline]
    pub(crate) fn find(&self, hashed: &HashedKey<'_>) -> Option<u32> {
        self.table
            .for_hash(hashed.hash)
            .find(hashed.hash, |&e| hashed.is(&self.entries[e].name))
            .copied()
    }

    pub(crate) fn slot_of<'a>(&self, cx: &OpContext<'a>, record: u32) -> Option<&'a SessionSlot> {
        cx.common.sessions.at(self.lists[self.records[record].list].slot)
    }

    pub(crate) fn session_of(&self, cx: &OpContext<'_>, record: u32) -> SessionId {
        self.slot_of(cx, record).map_or(SessionId(0), SessionSlot::id)
    }

    pub(crate) fn key_details(&self, entry: u32) -> Option<&KeyDetails> {
        match self.entries[entry].details {
            NONE => None,
            at => Some(&self.key_details[at]),
        }
    }

    /// Returns a key's details, allocating them on first use.
    pub(crate) fn key_details_mut(&mut self, entry: u32) -> &mut KeyDetails {
        let mut at = self.entries[entry].details;
        if at == NONE {
            at = self.key_details.allocate();
            let first = self.entries[entry].first_holder;
            // The slab slot's timer may still be in `timers`, so `timer_at` must survive
            // slot reuse.
            let timer_at = self.key_details[at].timer_at;
            let holders = u32::from(first != NONE);
            self.key_details[at] = KeyDetails {
                entry,
                last_holder: first,
                holders,
                timer_at,
                ..KeyDetails::default()
            };
            self.entries[entry].details = at;
        }
        &mut self.key_details[at]
    }

    /// Returns whether any multi-key request is waiting for this key.
    pub(crate) fn has_waiting_groups(&self, entry: u32) -> bool {
        self.key_details(entry).is_some_and(|x| x.groups != 0)
    }

    /// Returns when and why a grant will terminate unless it is renewed.
    #[inline]
    pub(crate) fn deadline(record: &LockRecord, slot: &SessionSlot) -> (u64, TerminationReason) {
        let liveness = slot.liveness();
        let SessionLiveness::Renewed(renewed) = liveness else {
            return (liveness.terminated_at(), termination_reasons(liveness).0);
        };
        let session_expiry = renewed + u64::from(slot.ttl()) + ROUNDING_MARGIN_MS;
        let from = if record.is(MANUAL) {
            record.ttl_start_or_deadline
        } else {
            record.ttl_start_or_deadline.max(renewed)
        };
        let own = from + u64::from(record.ttl) + ROUNDING_MARGIN_MS;
        let (at, reason) = if own < session_expiry {
            (own, TerminationReason::Expired)
        } else {
            (session_expiry, TerminationReason::SessionExpired)
        };
        match record.revocation() {
            // A revocation brings the deadline forward, except for a gate's lease: the gate may
            // admit writes until the lease expires. See the `revocation` module.
            Some(revocation) if revocation.due() < at && !record.is(GATE) => {
                (revocation.due(), TerminationReason::Revoked)
            }
            _ => (at, reason),
        }
    }

    /// Returns when and why a grant terminated, or `None` if it is still valid at `now`.
    pub(crate) fn termination(
        &self,
        cx: &OpContext<'_>,
        record: u32,
        now: u64,
    ) -> Option<(u64, TerminationReason)> {
        let (at, reason) = Self::deadline(&self.records[record], self.slot_of(cx, record)?);
        (at <= now).then_some((at, reason))
    }

    /// Returns a grant's remaining TTL as reported to its holder, in ms. Excludes
    /// [`ROUNDING_MARGIN_MS`].
    pub(crate) fn remaining(&self, cx: &OpContext<'_>, record: u32, now: u64) -> u64 {
        self.slot_of(cx, record).map_or(0, |slot| {
            Self::deadline(&self.records[record], slot).0.saturating_sub(now + ROUNDING_MARGIN_MS)
        })
    }

    /// Returns the session's first record in this stripe.
    pub(crate) fn first_record_of(&self, session: SessionId) -> Option<u32> {
        let slot = Sessions::slot_index(session);
        let list = *self.by_slot.find(slot_hash(slot), |&l| self.lists[l].slot == slot)?;
        let first = self.lists[list].first;
        (first != NONE).then_some(first)
    }

    // ---- allocation ----------------------------------------------------------------------------

    /// Ensures that this stripe has reserved capacity for `n` more records under `max_locks`.
    /// Returns false if too little capacity is left.
    pub(crate) fn reserve(&mut self, cx: &OpContext<'_>, n: u64) -> bool {
        if self.spare < n {
            self.spare += cx.common.reserve_capacity(n - self.spare);
        }
        self.spare >= n
    }

    /// Returns the session's record list in this stripe, creating it if necessary.
    #[inline]
    pub(crate) fn list_for(
        &mut self,
        cx: &OpContext<'_>,
        slot_index: u32,
        slot: &SessionSlot,
    ) -> u32 {
        if self.hot != NONE && self.lists[self.hot].slot == slot_index {
            if self.lists[self.hot].first == NONE {
                self.idle -= 1;
                slot.mark_stripe(self.number);
            }
            return self.hot;
        }
        self.find_list(cx, slot_index, slot)
    }

    /// Slow path of [`Stripe::list_for`]. It is taken if the most recently used list (`hot`)
    /// belongs to another session.
    fn find_list(&mut self, cx: &OpContext<'_>, slot_index: u32, slot: &SessionSlot) -> u32 {
        let at =
            match self.by_slot.find(slot_hash(slot_index), |&l| self.lists[l].slot == slot_index) {
                Some(&at) => {
                    if self.lists[at].first == NONE {
                        self.idle -= 1;
                    }
                    at
                }
                None => {
                    if self.idle > IDLE_LISTS + self.by_slot.len() as u32 / 2 {
                        self.drop_idle_lists();
                    }
                    let at = self.lists.allocate();
                    self.lists[at] = SessionRecords { slot: slot_index, first: NONE, last: NONE };
                    let lists = &self.lists;
                    self.by_slot
                        .insert_unique(slot_hash(slot_index), at, |&l| slot_hash(lists[l].slot));
                    at
                }
            };
        debug_assert!(cx.common.sessions.at(slot_index).is_some());
        slot.mark_stripe(self.number);
        self.hot = at;
        at
    }

    fn drop_idle_lists(&mut self) {
        let lists = &mut self.lists;
        self.by_slot.retain(|&mut at| {
            let keep = lists[at].first != NONE;
            if !keep {
                lists[at].slot = NONE;
                lists.release(at);
            }
            keep
        });
        (self.idle, self.hot) = (0, NONE);
    }

    /// Creates a record for `requester` on `entry` and appends it to the session's list. The caller
    /// must link the record to the key.
    #[inline(always)]
    pub(crate) fn create_record(
        &mut self,
        cx: &OpContext<'_>,
        requester: &Requester<'_>,
        entry: u32,
        id: u64,
        now: u64,
        terms: GrantTerms<'_>,
    ) -> u32 {
        debug_assert!(self.spare > 0);
        self.spare -= 1;
        self.used += 1;
        if !cx.common.concurrent {
            cx.common.sessions.names().add_record(requester.slot.name_index());
        }
        let list = self.list_for(cx, Sessions::slot_index(requester.session), requester.slot);
        let at = self.records.allocate();
        let own = &mut self.lists[list];
        let prev = std::mem::replace(&mut own.last, at);
        if prev == NONE {
            own.first = at;
        }
        let new_record = &mut self.records[at];
        let terms = GrantTerms { flags: terms.flags | requester.flags, ..terms };
        new_record.init(id, now, requester.req, entry, list, &terms);
        new_record.prev_in_list = prev;
        if prev != NONE {
            self.records[prev].next_in_list = at;
        }
        at
    }

    /// Unlinks a record from its session's list.
    #[inline(always)]
    pub(crate) fn unlink_from_session(&mut self, record: u32) {
        let LockRecord { list, next_in_list: next, prev_in_list: prev, .. } = self.records[record];
        let own = &mut self.lists[list];
        debug_assert!((prev == NONE) == (own.first == record), "a session's list has one head");
        debug_assert!((next == NONE) == (own.last == record), "a session's list has one tail");
        if prev == NONE {
            own.first = next;
        }
        if next == NONE {
            own.last = prev;
        }
        if own.first == NONE {
            self.idle += 1;
        }
        if prev != NONE {
            self.records[prev].next_in_list = next;
        }
        if next != NONE {
            self.records[next].prev_in_list = prev;
        }
    }

    /// Moves a record to the end of its session's list. The record has just received a new token,
    /// which is the largest ID so far, and the list must stay sorted by ID.
    pub(crate) fn move_to_list_end(&mut self, record: u32) {
        self.unlink_from_session(record);
        let list = self.records[record].list;
        let prev = std::mem::replace(&mut self.lists[list].last, record);
        self.records[record].prev_in_list = prev;
        self.records[record].next_in_list = NONE;
        if prev == NONE {
            self.lists[list].first = record;
            self.idle -= 1;
        } else {
            debug_assert!(
                self.records[prev].id < self.records[record].id,
                "records are in ID order"
            );
            self.records[prev].next_in_list = record;
        }
    }

    /// Frees a record that is already unlinked from its key, and releases its budget unit.
    #[inline(always)]
    pub(crate) fn discard(&mut self, cx: &mut OpContext<'_>, record: u32) {
        if !cx.common.concurrent
            && let Some(slot) = self.slot_of(cx, record)
        {
            cx.common.sessions.names().remove_record(slot.name_index());
            self.untrack(cx, record);
        }
        debug_assert!(self.records[record].id != 0, "a record is freed once");
        self.unlink_from_session(record);
        self.records.clear_and_release(record, LockRecord::vacate);
        self.used -= 1;
        self.spare += 1;
        // Keep at least one batch of budget units, so that alternating acquires and releases do not
        // touch the shared counter.
        if self.spare > 2 * cx.common.batch() {
            self.spare -= cx.common.batch();
            cx.common.release_capacity(cx.common.batch());
        }
    }

    pub(crate) fn new_entry(&mut self, cx: &OpContext<'_>, hashed: &HashedKey<'_>) -> u32 {
        let entry = self.entries.allocate();
        self.entries[entry] = KeyEntry { name: hashed.name(), first_holder: NONE, details: NONE };
        let entries = &self.entries;
        self.table
            .for_hash_mut(hashed.hash)
            .insert_unique(hashed.hash, entry, |&e| cx.common.hash_name(&entries[e].name));
        if !cx.common.concurrent {
            self.index_key(cx, entry);
        }
        entry
    }

    /// Returns a key's entry, creating it if necessary.
    pub(crate) fn entry_for(&mut self, cx: &OpContext<'_>, hashed: &HashedKey<'_>) -> u32 {
        self.find(hashed).unwrap_or_else(|| self.new_entry(cx, hashed))
    }

    /// Removes a key's entry if it has no holders, waiters or lock-delay.
    pub(crate) fn remove_if_unused(&mut self, cx: &OpContext<'_>, entry: u32) {
        if matches!(self.entries[entry].name, PackedKey::Vacant) {
            return;
        }
        self.debug_check_key(entry);
        let KeyEntry { first_holder, details, .. } = self.entries[entry];
        if first_holder != NONE
            || (details != NONE
                && (self.key_details[details].first_waiter != NONE
                    || self.key_details[details].delay_until != 0))
        {
            return;
        }
        let hash = cx.common.hash_name(&self.entries[entry].name);
        if !cx.common.concurrent {
            self.unindex_key(entry);
        }
        self.remove_entry(hash, entry);
        if details != NONE {
            self.key_details.release(details);
        }
    }

    fn remove_entry(&mut self, hash: u64, entry: u32) {
        if let Ok(bucket) = self.table.for_hash_mut(hash).find_entry(hash, |&e| e == entry) {
            bucket.remove();
        }
        self.entries[entry].name = PackedKey::Vacant;
        self.entries.release(entry);
    }

    // ---- timers --------------------------------------------------------------------------------

    /// Arms a grant's expiry timer. A grant needs no timer if it is renewed with its session and
    /// its TTL is at least the session's TTL, because the session's timer then covers the grant.
    #[inline]
    pub(crate) fn arm_grant_timer(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        slot: &SessionSlot,
    ) {
        if !cx.common.concurrent {
            return self.track_grant(cx, record, slot);
        }
        let r = &self.records[record];
        if !r.is(MANUAL) {
            if r.ttl >= slot.ttl() {
                return;
            }
            slot.update_min_ttl(r.ttl);
        }
        let own = r.ttl_start_or_deadline + u64::from(r.ttl) + ROUNDING_MARGIN_MS;
        self.arm(cx, ExpiryTarget::Record(record), own);
    }

    /// Arms a timer, unless the target already has one that fires at or before `at`.
    #[inline]
    pub(crate) fn arm(&mut self, cx: &mut OpContext<'_>, target: ExpiryTarget, at: u64) {
        let timer_at = *self.timer_at(target);
        if timer_at == 0 || at < timer_at {
            self.set_timer(cx, target, at);
        }
    }

    fn set_timer(&mut self, cx: &mut OpContext<'_>, target: ExpiryTarget, at: u64) {
        self.disarm(cx, target);
        *self.timer_at(target) = at;
        self.timers.insert(self.timer(target, at));
        cx.has_earlier_deadline |= cx.common.register_deadline(at);
        cx.overdue |= cx.cached_now().is_some_and(|now| at <= now);
    }

    /// Restores a record from a snapshot and links it to its key.
    pub(crate) fn restore_record(
        &mut self,
        cx: &mut OpContext<'_>,
        requester: &Requester<'_>,
        entry: u32,
        id: u64,
        at: u64,
        terms: GrantTerms<'_>,
    ) -> u32 {
        let record = self.create_record(cx, requester, entry, id, at, terms);
        if terms.limit != 0 {
            self.add_semaphore_user(entry, terms.limit);
        }
        if terms.flags & WAITING == 0 {
            self.add_holder(entry, record)
        } else {
            self.join_queue(cx, entry, record)
        }
        record
    }

    /// Returns the capacity of the key table.
    #[cfg(test)]
    pub(crate) fn key_capacity(&self) -> usize {
        self.table.tables().map(HashTable::capacity).sum()
    }
}
