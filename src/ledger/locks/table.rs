//! [`LockTable`]: the keys, records and timers of all locks.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::hash_table::Entry as Bucket;

use crate::base::{KeyRef, SessionId};

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::context::OpContext;
use super::super::outcome::TerminationReason;
use super::super::sessions::{RecordList, Session, SessionLiveness, Sessions, Slot};
use super::index::LockIndex;
use super::key_table::{KeyHasher, KeyTable};
use super::multi_key::KeyGroup;
use super::slab::{
    GATE, GrantTerms, KeyDetails, KeyEntry, LockRecord, MANUAL, NONE, PackedKey, Slab,
};
use super::timer::LockTimer;

/// The session and request ID of a request.
#[derive(Clone, Copy)]
pub(crate) struct Requester {
    pub(crate) session: SessionId,
    pub(crate) req: u64,
    /// [`super::slab::OUTCOME_CACHED`] if the session caches the outcome.
    pub(crate) flags: u8,
}

#[derive(Default)]
pub(crate) struct LockTable {
    pub(super) entries: Slab<KeyEntry>,
    pub(super) key_details: Slab<KeyDetails>,
    pub(super) records: Slab<LockRecord>,
    /// The number of grants and waiters.
    pub(super) record_count: u64,
    /// Waiting multi-key requests, by first ticket.
    pub(super) groups: BTreeMap<u64, KeyGroup>,
    pub(super) timers: BTreeSet<LockTimer>,
    hasher: KeyHasher,
    /// Maps key hashes to indexes in `entries`.
    pub(super) table: KeyTable,
    pub(super) index: LockIndex,
}

impl LockTable {
    // ---- lookup --------------------------------------------------------------------------------

    /// Returns a key's entry.
    pub(super) fn find(&self, key: KeyRef<'_>) -> Option<u32> {
        let hashed = self.hasher.hash_key(key);
        let table = self.table.for_hash(hashed.hash);
        table.find(hashed.hash, |&e| hashed.is(&self.entries[e].name)).copied()
    }

    /// Returns the session that owns a record.
    #[inline(always)]
    pub(super) fn owner<'s>(&self, sessions: &'s Sessions, record: u32) -> &'s Session {
        &sessions[self.records[record].owner]
    }

    #[inline(always)]
    pub(super) fn key_details(&self, entry: u32) -> Option<&KeyDetails> {
        match self.entries[entry].details {
            NONE => None,
            at => Some(&self.key_details[at]),
        }
    }

    /// Returns a key's details, allocating them on first use.
    pub(super) fn key_details_mut(&mut self, entry: u32) -> &mut KeyDetails {
        let mut at = self.entries[entry].details;
        if at == NONE {
            at = self.key_details.allocate();
            let first = self.entries[entry].first_holder;
            let holders = u32::from(first != NONE);
            self.key_details[at] =
                KeyDetails { entry, last_holder: first, holders, ..KeyDetails::default() };
            self.entries[entry].details = at;
        }
        &mut self.key_details[at]
    }

    /// Returns when and why a grant will terminate unless it is renewed.
    #[inline(always)]
    pub(super) fn deadline(&self, sessions: &Sessions, record: u32) -> (u64, TerminationReason) {
        let r = &self.records[record];
        let owner = &sessions[r.owner];
        let SessionLiveness::Renewed(renewed) = owner.liveness else {
            return (owner.liveness.terminated_at(), owner.liveness.loss_reason());
        };
        let from = if r.is(MANUAL) { r.ttl_start() } else { r.ttl_start().max(renewed) };
        let own = from + u64::from(r.ttl) + ROUNDING_MARGIN_MS;
        let (at, reason) = if own < owner.deadline() {
            (own, TerminationReason::Expired)
        } else {
            (owner.deadline(), TerminationReason::SessionExpired)
        };
        match r.revocation() {
            // A revocation brings the deadline forward, except for a gate's lease: the gate may
            // admit writes until the lease expires. See the `revocation` module.
            Some(revocation) if revocation.due() < at && !r.is(GATE) => {
                (revocation.due(), TerminationReason::Revoked)
            }
            _ => (at, reason),
        }
    }

    /// Returns when and why a grant terminated, or `None` if it is still valid.
    #[inline(always)]
    pub(super) fn termination(
        &self,
        cx: &OpContext<'_>,
        record: u32,
    ) -> Option<(u64, TerminationReason)> {
        Some(self.deadline(cx.sessions, record)).filter(|(at, _)| *at <= cx.now)
    }

    /// Returns a grant's remaining TTL as reported to its holder, in ms. Excludes
    /// [`ROUNDING_MARGIN_MS`].
    #[inline(always)]
    pub(super) fn remaining(&self, sessions: &Sessions, now: u64, record: u32) -> u64 {
        self.deadline(sessions, record).0.saturating_sub(now + ROUNDING_MARGIN_MS)
    }

    // ---- allocation ----------------------------------------------------------------------------

    /// Returns whether `max_locks` allows `count` more records.
    pub(super) fn has_room_for(&self, cx: &OpContext<'_>, count: u64) -> bool {
        self.record_count + count <= cx.common.params.max_locks
    }

    /// Creates a record for `requester` on `entry` and appends it to the session's list. The caller
    /// must link the record to the key.
    #[inline(always)]
    pub(super) fn create_record(
        &mut self,
        cx: &mut OpContext<'_>,
        requester: Requester,
        entry: u32,
        id: u64,
        now: u64,
        terms: GrantTerms<'_>,
    ) -> u32 {
        debug_assert!(self.has_room_for(cx, 1), "the records do not exceed max_locks");
        self.record_count += 1;
        let record = self.records.allocate();
        let terms = GrantTerms { flags: terms.flags | requester.flags, ..terms };
        let owner = Slot::of(requester.session);
        self.records[record].init(id, now, requester.req, entry, owner, &terms);
        let session = &mut cx.sessions[owner];
        self.append_to_session(session, record);
        let name_index = session.name_index;
        cx.sessions.names.add_record(name_index, self.key_bytes(entry) + terms.meta.len() as u64);
        record
    }

    /// Appends a record to its session's list. The record must have the largest ID so far.
    #[inline(always)]
    pub(super) fn append_to_session(&mut self, session: &mut Session, record: u32) {
        let prev = session.records.map_or(NONE, |list| list.last);
        let r = &mut self.records[record];
        (r.prev_in_list, r.next_in_list) = (prev, NONE);
        if prev != NONE {
            self.records[prev].next_in_list = record;
        }
        let first = session.records.map_or(record, |list| list.first);
        session.records = Some(RecordList { first, last: record });
    }

    /// Unlinks a record from its session's list.
    #[inline(always)]
    pub(super) fn unlink_from_session(&mut self, session: &mut Session, record: u32) {
        let LockRecord { next_in_list: next, prev_in_list: prev, .. } = self.records[record];
        let Some(mut list) = session.records else { unreachable!("a record is in its list") };
        debug_assert!((prev == NONE) == (list.first == record), "a session's list has one head");
        debug_assert!((next == NONE) == (list.last == record), "a session's list has one tail");
        if prev == NONE {
            list.first = next;
        } else {
            self.records[prev].next_in_list = next;
        }
        if next == NONE {
            list.last = prev;
        } else {
            self.records[next].prev_in_list = prev;
        }
        session.records = (list.first != NONE).then_some(list);
    }

    /// Frees a record that is already unlinked from its key.
    #[inline(always)]
    pub(super) fn discard(&mut self, cx: &mut OpContext<'_>, record: u32) {
        debug_assert!(self.records[record].id != 0, "a record is freed once");
        self.untrack(cx, record);
        let session = &mut cx.sessions[self.records[record].owner];
        self.unlink_from_session(session, record);
        let name_index = session.name_index;
        let r = &self.records[record];
        let extra_bytes = self.key_bytes(r.entry) + r.meta().len() as u64;
        cx.sessions.names.remove_record(name_index, extra_bytes);
        self.records[record].vacate();
        self.records.release(record);
        self.record_count -= 1;
    }

    /// Returns a key's entry, creating it if necessary. Also returns whether the entry is new.
    pub(super) fn entry_for(&mut self, key: KeyRef<'_>) -> (u32, bool) {
        let LockTable { entries, hasher, table, .. } = self;
        let hashed = hasher.hash_key(key);
        let same = |&e: &u32| hashed.is(&entries[e].name);
        let rehash = |&e: &u32| hasher.hash_name(&entries[e].name);
        let bucket = match table.for_hash_mut(hashed.hash).entry(hashed.hash, same, rehash) {
            Bucket::Occupied(bucket) => return (*bucket.get(), false),
            Bucket::Vacant(bucket) => bucket,
        };
        let entry = entries.allocate();
        bucket.insert(entry);
        entries[entry] = KeyEntry { name: hashed.name(), first_holder: NONE, details: NONE };
        table.split_if_large(|&e| hasher.hash_name(&entries[e].name));
        self.index_key(entry);
        (entry, true)
    }

    /// Removes a key's entry if it has no holders, waiters or lock-delay.
    pub(super) fn remove_if_unused(&mut self, entry: u32) {
        let KeyEntry { ref name, first_holder, details } = self.entries[entry];
        if matches!(name, PackedKey::Vacant) {
            return;
        }
        self.debug_check_key(entry);
        let is_awaited = |x: &KeyDetails| x.first_waiter != NONE || x.delay_until != 0;
        if first_holder != NONE || self.key_details(entry).is_some_and(is_awaited) {
            return;
        }
        let hash = self.hasher.hash_name(name);
        if let Ok(bucket) = self.table.for_hash_mut(hash).find_entry(hash, |&e| e == entry) {
            bucket.remove();
        }
        self.unindex_key(entry);
        self.entries[entry].name = PackedKey::Vacant;
        self.entries.release(entry);
        if details != NONE {
            self.key_details.release(details);
        }
    }

    /// Returns the capacity of the key table.
    #[cfg(test)]
    pub(crate) fn key_capacity(&self) -> usize {
        self.table.tables().map(hashbrown::HashTable::capacity).sum()
    }
}
