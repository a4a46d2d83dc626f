//! [`BatchQueue`]: work of many groups that shares one call to the ledger.

use std::collections::BTreeMap;

use crate::ledger::replication::REPORTS_MAX;

/// Number of places in a batch that go to the oldest entries, so that no group starves.
const OLDEST_MIN: usize = REPORTS_MAX / 8;

#[derive(Debug)]
struct Entry<V> {
    ticket: u64,
    is_blocking: bool,
    value: V,
}

/// One entry per group, in the order of their arrival. An entry is *blocking* if an election or a
/// switchover awaits it, and then overtakes the others.
#[derive(Debug)]
pub(super) struct BatchQueue<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    last_ticket: u64,
}

impl<K, V> Default for BatchQueue<K, V> {
    fn default() -> BatchQueue<K, V> {
        BatchQueue { entries: BTreeMap::new(), last_ticket: 0 }
    }
}

impl<K: Ord + Clone, V> BatchQueue<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the ticket of the newest entry. Tickets increase.
    pub(super) fn last_ticket(&self) -> u64 {
        self.last_ticket
    }

    /// Returns a group's ticket and entry.
    pub(super) fn get(&self, group: &K) -> Option<(u64, &V)> {
        self.entries.get(group).map(|entry| (entry.ticket, &entry.value))
    }

    /// Adds an entry, or replaces the group's entry in its place. Returns the ticket.
    pub(super) fn put(&mut self, group: K, value: V, is_blocking: bool) -> u64 {
        self.last_ticket += 1;
        let (ticket, was_blocking) = match self.entries.get(&group) {
            Some(entry) => (entry.ticket, entry.is_blocking),
            None => (self.last_ticket, false),
        };
        let is_blocking = is_blocking || was_blocking;
        self.entries.insert(group, Entry { ticket, is_blocking, value });
        ticket
    }

    pub(super) fn remove(&mut self, group: &K) {
        self.entries.remove(group);
    }

    /// Removes up to [`REPORTS_MAX`] entries, and returns them with their tickets.
    pub(super) fn take_batch(&mut self) -> Vec<(K, u64, V)> {
        let mut order = Vec::from_iter(&self.entries);
        order.sort_by_key(|(_, entry)| entry.ticket);
        if let Some(rest) = order.get_mut(OLDEST_MIN..) {
            rest.sort_by_key(|(_, entry)| !entry.is_blocking);
        }
        let groups = Vec::from_iter(order.into_iter().take(REPORTS_MAX).map(|(k, _)| k.clone()));
        let entries = groups.iter().filter_map(|group| self.entries.remove_entry(group));
        entries.map(|(group, entry)| (group, entry.ticket, entry.value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the groups in `batches` batches, if each group queues again as soon as it is served.
    fn served(is_blocking: impl Fn(usize) -> bool, batches: usize) -> BTreeSet<usize> {
        let (mut queue, mut served) = (BatchQueue::default(), BTreeSet::new());
        for _ in 0..batches {
            (0..4 * REPORTS_MAX).for_each(|group| _ = queue.put(group, (), is_blocking(group)));
            served.extend(queue.take_batch().into_iter().map(|(group, ..)| group));
        }
        served
    }

    #[test]
    fn busy_groups_take_turns() {
        assert_eq!(served(|_| false, 4).len(), 4 * REPORTS_MAX);
    }

    #[test]
    fn blocking_entries_go_first_but_starve_nobody() {
        let last = 4 * REPORTS_MAX - 1;
        assert!(served(|group| group == last, 1).contains(&last));
        assert_eq!(served(|group| group < 2 * REPORTS_MAX, 32).len(), 4 * REPORTS_MAX);
    }
}
