//! Secondary indexes of the lock table. They keep the cost of operations and queries at O(log N).
//! Snapshots omit the indexes, because they can be rebuilt from the records.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::{Key, SessionId, Token};

use super::super::key_range::KeyRange;
use super::super::sessions::Slot;
use super::slab::{LockRecord, NONE};
use super::table::LockTable;

/// The holders of a lock to which an operation applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HolderSelection {
    All,
    Only(Token),
    /// Those whose token is at most this one.
    UpTo(Token),
}

impl From<Option<Token>> for HolderSelection {
    fn from(token: Option<Token>) -> HolderSelection {
        token.map_or(HolderSelection::All, HolderSelection::Only)
    }
}

/// The number of keys at which they get an ordered index. Sorting fewer for a query costs no more
/// than a full page does, while the index would double the cost of a lock.
const ORDERED_AT: usize = 4_096;

#[derive(Default)]
pub(super) struct LockIndex {
    /// Entries in key order; `None` until the table has had [`ORDERED_AT`] keys.
    keys: Option<BTreeMap<Key, u32>>,
    /// Keys that have waiters, grouped by queue length, longest first.
    pub(super) queues: BTreeMap<Reverse<u32>, BTreeMap<Key, ()>>,
    /// Total length of all queues.
    pub(super) waiting: u64,
    /// Grants that were added to a key that already had a holder, by token.
    by_token: BTreeMap<u64, u32>,
    /// A second index of the grants in `by_token`, by entry, owner, request ID and token.
    by_request: BTreeMap<(u32, Slot, u64, u64), u32>,
    /// The waiters, with the same map key as `by_request`.
    pub(super) waiters: BTreeMap<(u32, Slot, u64, u64), u32>,
    /// The number of waiters, by entry and by the index of their session's name.
    pub(super) waiters_by_name: BTreeMap<(u32, u32), u32>,
    /// The classes of short grants, by owner and TTL.
    pub(super) classes: BTreeMap<(Slot, u32), Class>,
}

/// Each grant of a class, as (start of the TTL, token, record).
type Class = BTreeSet<(u64, u64, u32)>;

impl LockIndex {
    pub(super) fn add_waiter(&mut self, record: u32, r: &LockRecord, name: u32) {
        self.waiters.insert((r.entry, r.owner, r.req, r.id), record);
        *self.waiters_by_name.entry((r.entry, name)).or_default() += 1;
    }

    pub(super) fn remove_waiter(&mut self, r: &LockRecord, name: u32) {
        self.waiters.remove(&(r.entry, r.owner, r.req, r.id));
        match self.waiters_by_name.get_mut(&(r.entry, name)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.waiters_by_name.remove(&(r.entry, name)),
        }
    }

    pub(super) fn add_co_holder(&mut self, record: u32, r: &LockRecord) {
        self.by_token.insert(r.id, record);
        self.by_request.insert((r.entry, r.owner, r.req, r.id), record);
    }

    pub(super) fn remove_co_holder(&mut self, r: &LockRecord) {
        self.by_token.remove(&r.id);
        self.by_request.remove(&(r.entry, r.owner, r.req, r.id));
    }
}

impl LockTable {
    #[inline(always)]
    pub(super) fn index_key(&mut self, entry: u32) {
        if let Some(keys) = &mut self.index.keys {
            keys.extend(self.entries[entry].name.key().map(|key| (key, entry)));
        } else if self.table.has_reached(ORDERED_AT) {
            self.index.keys = Some(self.unordered_entries().collect());
        }
    }

    #[inline(always)]
    pub(super) fn unindex_key(&mut self, entry: u32) {
        if let Some(keys) = &mut self.index.keys
            && let Some(key) = self.entries[entry].name.key()
        {
            keys.remove(&key);
        }
    }

    fn unordered_entries(&self) -> impl Iterator<Item = (Key, u32)> {
        let with_key = |&entry: &u32| Some((self.entries[entry].name.key()?, entry));
        self.table.tables().flatten().filter_map(with_key)
    }

    /// Iterates over the keys in a range, in order, with their entries.
    pub(super) fn entries_in<'a>(
        &'a self,
        range: &'a KeyRange<'_>,
    ) -> Box<dyn Iterator<Item = (Key, u32)> + 'a> {
        if let Some(keys) = &self.index.keys {
            return Box::new(range.scan(keys).map(|(key, &entry)| (key.clone(), entry)));
        }
        let in_range = self.unordered_entries().filter(|(key, _)| range.contains(key));
        Box::new(in_range.collect::<BTreeMap<Key, u32>>().into_iter())
    }

    /// Records that the length of a key's queue has changed.
    pub(super) fn index_queue(&mut self, entry: u32, old: u32, new: u32) {
        let Some(key) = self.entries[entry].name.key() else { return };
        let LockIndex { queues, waiting, .. } = &mut self.index;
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
    #[inline(always)]
    pub(super) fn find_holder(&self, entry: u32, token: u64) -> Option<u32> {
        match self.entries[entry].first_holder {
            NONE => None,
            first if self.records[first].id == token => Some(first),
            _ => {
                self.index.by_token.get(&token).copied().filter(|&r| self.records[r].entry == entry)
            }
        }
    }

    /// Returns the oldest grant on `entry` that belongs to request `req` of `session`, or else its
    /// waiter.
    pub(super) fn find_request(&self, entry: u32, session: SessionId, req: u64) -> Option<u32> {
        let owner = Slot::of(session);
        let is_own = |&at: &u32| (self.records[at].owner, self.records[at].req) == (owner, req);
        let first_in = |index: &BTreeMap<(u32, Slot, u64, u64), u32>| {
            let mut own = index.range((entry, owner, req, 0)..=(entry, owner, req, u64::MAX));
            own.next().map(|(_, &record)| record)
        };
        let first_holder = self.holders(entry).next().filter(is_own);
        first_holder
            .or_else(|| first_in(&self.index.by_request))
            .or_else(|| first_in(&self.index.waiters))
    }

    /// Returns the selected grants on `entry`.
    pub(super) fn select_holders(&self, entry: u32, selection: HolderSelection) -> Vec<u32> {
        match selection {
            HolderSelection::All => self.holders(entry).collect(),
            HolderSelection::Only(token) => self.find_holder(entry, token.0).into_iter().collect(),
            HolderSelection::UpTo(max) => {
                self.holders(entry).filter(|&record| self.records[record].id <= max.0).collect()
            }
        }
    }
}
