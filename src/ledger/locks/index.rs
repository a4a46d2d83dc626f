//! Secondary indexes of a stripe. The indexes keep the cost of operations and queries at O(log N).
//! Snapshots omit the indexes, because they can be rebuilt from the records.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::Key;

use super::common::OpContext;
use super::slab::{LockRecord, NONE};
use super::stripe::Stripe;

#[derive(Default)]
pub(crate) struct StripeIndex {
    /// Entries in key order. This index avoids full scans, which would stall the consensus (Raft)
    /// thread. A ledger that is shared between threads has no consensus thread. Such a ledger
    /// leaves the index empty, because index updates would slow down every acquisition.
    pub(super) keys: BTreeMap<Key, u32>,
    /// Keys that have waiters, grouped by queue length, longest first.
    pub(super) queues: BTreeMap<Reverse<u32>, BTreeMap<Key, ()>>,
    /// Total length of all queues.
    pub(in crate::ledger) waiting: u64,
    /// Grants that were added to a key that already had a holder, by token.
    by_token: BTreeMap<u64, u32>,
    /// A second index of the grants in `by_token`. The map key is (entry, list, request ID, token).
    /// `list` identifies the session: it is the index of the session's record list.
    by_request: BTreeMap<(u32, u32, u64, u64), u32>,
    /// The waiters, with the same map key as `by_request`.
    pub(super) waiters: BTreeMap<(u32, u32, u64, u64), u32>,
    /// The number of waiters, by entry and by the index of their session's name.
    pub(super) waiters_by_name: BTreeMap<(u32, u32), u32>,
    /// The classes of short grants, by list and TTL.
    pub(super) classes: BTreeMap<(u32, u32), Class>,
}

/// Each grant of a class, as (start of the TTL, token, record).
type Class = BTreeSet<(u64, u64, u32)>;

impl StripeIndex {
    pub(super) fn add_waiter(&mut self, record: u32, r: &LockRecord, name: u32) {
        self.waiters.insert((r.entry, r.list, r.req, r.id), record);
        *self.waiters_by_name.entry((r.entry, name)).or_default() += 1;
    }

    pub(super) fn remove_waiter(&mut self, r: &LockRecord, name: u32) {
        self.waiters.remove(&(r.entry, r.list, r.req, r.id));
        match self.waiters_by_name.get_mut(&(r.entry, name)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.waiters_by_name.remove(&(r.entry, name)),
        }
    }

    pub(super) fn add_co_holder(&mut self, record: u32, r: &LockRecord) {
        self.by_token.insert(r.id, record);
        self.by_request.insert((r.entry, r.list, r.req, r.id), record);
    }

    pub(super) fn remove_co_holder(&mut self, r: &LockRecord) {
        self.by_token.remove(&r.id);
        self.by_request.remove(&(r.entry, r.list, r.req, r.id));
    }
}

impl Stripe {
    #[inline(never)]
    pub(super) fn index_key(&mut self, cx: &OpContext<'_>, entry: u32) {
        let entries = &self.entries;
        self.index.keys.extend(entries[entry].name.key().map(|key| (key, entry)));
        self.table.split_if_large(|&e| cx.common.hash_name(&entries[e].name));
    }

    #[inline(never)]
    pub(super) fn unindex_key(&mut self, entry: u32) {
        if let Some(key) = self.entries[entry].name.key() {
            self.index.keys.remove(&key);
        }
    }

    /// Records that the length of a key's queue has changed.
    pub(super) fn index_queue(&mut self, entry: u32, old: u32, new: u32) {
        let Some(key) = self.entries[entry].name.key() else { return };
        let StripeIndex { queues, waiting, .. } = &mut self.index;
        *waiting = *waiting + u64::from(new) - u64::from(old);
        if let Some(keys) = queues.get_mut(&Reverse(old)) {
            keys.remove(&key);
            if keys.is_empty() {
                queues.remove(&Reverse(old));
            }
        }
        if new != 0 {
            queues.entry(Reverse(new)).or_default().insert(key, ());
        }
    }

    /// Returns the grant on `entry` whose token is `token`.
    pub(crate) fn find_holder(&self, entry: u32, token: u64) -> Option<u32> {
        match self.entries[entry].first_holder {
            NONE => None,
            first if self.records[first].id == token => Some(first),
            _ => {
                self.index.by_token.get(&token).copied().filter(|&r| self.records[r].entry == entry)
            }
        }
    }

    /// Returns the oldest grant on `entry` that belongs to request `req`. `list` is the index of
    /// the requesting session's record list.
    pub(super) fn find_holder_by_request(&self, entry: u32, list: u32, req: u64) -> Option<u32> {
        match self.entries[entry].first_holder {
            NONE => None,
            first if (self.records[first].list, self.records[first].req) == (list, req) => {
                Some(first)
            }
            _ => {
                let all_tokens = (entry, list, req, 0)..=(entry, list, req, u64::MAX);
                self.index.by_request.range(all_tokens).next().map(|(_, &record)| record)
            }
        }
    }

    /// Returns the grant on `entry` with this token, or all grants on `entry` if `token` is `None`.
    pub(super) fn select_holders(&self, entry: u32, token: Option<u64>) -> Vec<u32> {
        if let Some(token) = token {
            return self.find_holder(entry, token).into_iter().collect();
        }
        let valid = |record: u32| (record != NONE).then_some(record);
        std::iter::successors(valid(self.entries[entry].first_holder), |&r| {
            valid(self.records[r].next())
        })
        .collect()
    }
}
