//! [`Wakeups`]: which state machines the next poll has to step.
//!
//! A server may have thousands of groups, and most events concern one of them. A group is *woken*
//! by a result of its own calls, a change to a row that it reads, or the timer that its last step
//! has asked for. Writers and the requests for promises wake nobody. A group takes a *look* at them
//! at intervals, which is far cheaper than a step, and is woken only if that finds something. The
//! inputs of a healthy group also need less than a step; see [`FollowUp`].

use std::collections::{BTreeMap, BTreeSet};

use super::slots::{ReplicaSlots, SlotId};
use crate::base::LocalTime;
use crate::ledger::replication::{ReplicationTable, TableRow};
use crate::replication::context::{FollowUp, SharedInput};

#[derive(Debug, Default)]
pub(super) struct Wakeups {
    groups: BTreeSet<SlotId>,
    /// The groups that need a look, or whose timer for a step has expired.
    expired: BTreeSet<SlotId>,
    /// The groups that only have to report a position.
    advanced: BTreeSet<SlotId>,
    wakes_all_groups: bool,
    /// True if the registration may be out of date, or a state machine may be missing or done.
    is_node_woken: bool,
    node_timer: Option<LocalTime>,
    timers: BTreeMap<SlotId, LocalTime>,
    /// The same timers, earliest first.
    queue: BTreeSet<(LocalTime, SlotId)>,
    waiters: BTreeMap<SharedInput, BTreeSet<SlotId>>,
}

impl Wakeups {
    pub(super) fn wake(&mut self, id: SlotId) {
        self.groups.insert(id);
    }

    pub(super) fn follow_up(&mut self, id: SlotId, follow_up: FollowUp) {
        match follow_up {
            FollowUp::Nothing => {}
            FollowUp::Look => _ = self.expired.insert(id),
            FollowUp::Report => _ = self.advanced.insert(id),
            FollowUp::Step => self.wake(id),
        }
    }

    pub(super) fn take_advanced(&mut self) -> BTreeSet<SlotId> {
        std::mem::take(&mut self.advanced)
    }

    /// Wakes a group, if it has a slot.
    pub(super) fn wake_group(&mut self, group: &str, slots: &ReplicaSlots) {
        self.groups.extend(slots.id(group));
    }

    pub(super) fn wake_node(&mut self) {
        self.is_node_woken = true;
    }

    /// Wakes the node, and the groups of one of its hosts.
    pub(super) fn wake_host(&mut self, host: Option<&str>, slots: &ReplicaSlots) {
        self.wake_node();
        match host {
            Some(group) => self.wake_group(group, slots),
            None => self.wakes_all_groups = true,
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.wake_node();
        self.wakes_all_groups = true;
    }

    /// Wakes up to `limit` of the groups that are waiting for `input`.
    pub(super) fn wake_waiters(&mut self, input: SharedInput, limit: usize) {
        if let Some(waiters) = self.waiters.get_mut(&input) {
            self.groups.extend(std::iter::from_fn(|| waiters.pop_first()).take(limit));
        }
    }

    /// Wakes the groups of the node `name` that read any of `rows`, which are about to be applied
    /// to `table`. A read of a scope repeats rows that have not changed.
    pub(super) fn wake_readers(
        &mut self,
        rows: &[TableRow],
        table: &ReplicationTable,
        name: &str,
        slots: &ReplicaSlots,
    ) {
        self.wake_waiters(SharedInput::TableRevision, usize::MAX);
        // A migration's tombstone does not name its groups.
        let mut ids = Vec::from_iter(table.migrations.values().flat_map(|row| row.groups()));
        for row in rows {
            match row {
                TableRow::Settings(settings) if *settings == table.settings => {}
                TableRow::Settings(_) | TableRow::Shards(..) => self.wake_all(),
                TableRow::Node(node) if table.nodes.get(&node.name) == Some(node) => {}
                TableRow::Node(node) => self.wake_groups_of(&node.name, table, name, slots),
                TableRow::NodeDeleted(node) => self.wake_groups_of(node, table, name, slots),
                TableRow::Group(group) => self.wake_group(&group.name, slots),
                TableRow::GroupDeleted(id) => ids.push(*id),
                TableRow::Migration(row) => ids.extend(row.groups()),
                TableRow::MigrationDeleted(_) | TableRow::Finished(_) | TableRow::Revision(_) => {}
            }
        }
        for group in ids.iter().filter_map(|id| table.groups.get(id)) {
            self.wake_group(&group.name, slots);
        }
    }

    fn wake_groups_of(
        &mut self,
        node: &str,
        table: &ReplicationTable,
        name: &str,
        slots: &ReplicaSlots,
    ) {
        if node == name {
            return self.wake_all();
        }
        for group in table.groups_of(node).filter(|group| group.replica(name).is_some()) {
            self.wake_group(&group.name, slots);
        }
    }

    /// Returns the groups that are woken, or whose timer has expired at `now`.
    pub(super) fn due_groups(
        &mut self,
        now: LocalTime,
        slots: &ReplicaSlots,
    ) -> impl Iterator<Item = SlotId> + use<'_> {
        self.collect(now, slots);
        self.groups.union(&self.expired).copied()
    }

    /// Returns the woken groups, and those whose timer has expired at `now`.
    pub(super) fn take_due_groups(
        &mut self,
        now: LocalTime,
        slots: &ReplicaSlots,
    ) -> (BTreeSet<SlotId>, BTreeSet<SlotId>) {
        self.collect(now, slots);
        (std::mem::take(&mut self.groups), std::mem::take(&mut self.expired))
    }

    fn collect(&mut self, now: LocalTime, slots: &ReplicaSlots) {
        if std::mem::take(&mut self.wakes_all_groups) {
            self.groups.extend(slots.ids());
        }
        while self.queue.first().is_some_and(|(at, _)| *at <= now) {
            self.expired.extend(self.queue.pop_first().map(|(_, id)| id));
        }
    }

    pub(super) fn take_is_node_due(&mut self, now: LocalTime) -> bool {
        let has_expired = self.node_timer.take_if(|at| *at <= now).is_some();
        std::mem::take(&mut self.is_node_woken) || has_expired
    }

    pub(super) fn set_node_timer(&mut self, at: Option<LocalTime>) {
        self.node_timer = at;
    }

    pub(super) fn set_timer(&mut self, id: SlotId, at: Option<LocalTime>) {
        let previous = match at {
            Some(at) => self.timers.insert(id, at),
            None => self.timers.remove(&id),
        };
        if let Some(previous) = previous {
            self.queue.remove(&(previous, id));
        }
        self.queue.extend(at.map(|at| (at, id)));
    }

    /// Replaces what a group is waiting for.
    pub(super) fn sleep(&mut self, id: SlotId, until: Option<LocalTime>, inputs: &[SharedInput]) {
        self.set_timer(id, until);
        for waiters in self.waiters.values_mut() {
            waiters.remove(&id);
        }
        for input in inputs {
            self.waiters.entry(*input).or_default().insert(id);
        }
    }

    /// Returns when the next step or look is due.
    pub(super) fn next_time(&self, now: LocalTime) -> Option<LocalTime> {
        let has_due_group =
            [&self.groups, &self.expired, &self.advanced].iter().any(|set| !set.is_empty());
        if self.is_node_woken || self.wakes_all_groups || has_due_group {
            return Some(now);
        }
        self.queue.first().map(|(at, _)| *at).into_iter().chain(self.node_timer).min()
    }
}
