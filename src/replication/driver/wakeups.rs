//! [`Wakeups`]: which state machines the next poll has to step.
//!
//! A server may have thousands of groups, and most events concern one of them. A group is *woken*
//! by a result of its own calls, a change to a row that it reads, or the timer that its last step
//! has asked for. Writers wake nobody: a primary looks at them at intervals.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::LocalTime;
use crate::ledger::replication::{ReplicationTable, TableRow};
use crate::replication::context::SharedInput;

#[derive(Debug, Default)]
pub(super) struct Wakeups {
    /// The woken groups. A name may have no state machine.
    groups: BTreeSet<String>,
    wakes_all_groups: bool,
    /// True if the registration may be out of date, or a state machine may be missing or done.
    is_node_woken: bool,
    node_timer: Option<LocalTime>,
    timers: BTreeMap<String, LocalTime>,
    /// The same timers, earliest first.
    queue: BTreeSet<(LocalTime, String)>,
    waiters: BTreeMap<SharedInput, BTreeSet<String>>,
}

impl Wakeups {
    pub(super) fn wake_group(&mut self, group: &str) {
        if !self.groups.contains(group) {
            self.groups.insert(group.to_owned());
        }
    }

    pub(super) fn wake_node(&mut self) {
        self.is_node_woken = true;
    }

    /// Wakes the node, and the groups of one of its hosts.
    pub(super) fn wake_host(&mut self, host: Option<&str>) {
        self.wake_node();
        match host {
            Some(group) => self.wake_group(group),
            None => self.wakes_all_groups = true,
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.wake_host(None);
    }

    /// Wakes up to `limit` of the groups that are waiting for `input`.
    pub(super) fn wake_waiters(&mut self, input: SharedInput, limit: usize) {
        if let Some(waiters) = self.waiters.get_mut(&input) {
            self.groups.extend(std::iter::from_fn(|| waiters.pop_first()).take(limit));
        }
    }

    /// Wakes the groups of the node `name` that read any of `rows`, which are about to be applied
    /// to `table`. A read of a scope repeats rows that have not changed.
    pub(super) fn wake_readers(&mut self, rows: &[TableRow], table: &ReplicationTable, name: &str) {
        self.wake_node();
        self.wake_waiters(SharedInput::TableRevision, usize::MAX);
        // A scope shows the end of a migration only by omitting it.
        let mut ids = Vec::from_iter(table.migrations.values().flat_map(|row| row.groups()));
        for row in rows {
            match row {
                TableRow::Settings(settings) if *settings == table.settings => {}
                TableRow::Settings(_) | TableRow::Shards(..) => self.wake_all(),
                TableRow::Node(node) if table.nodes.get(&node.name) == Some(node) => {}
                TableRow::Node(node) => self.wake_groups_of(&node.name, table, name),
                TableRow::NodeDeleted(node) => self.wake_groups_of(node, table, name),
                TableRow::Group(group) => self.wake_group(&group.name),
                TableRow::GroupDeleted(id) => ids.push(*id),
                TableRow::Migration(row) => ids.extend(row.groups()),
                TableRow::MigrationDeleted(_) | TableRow::Finished(_) | TableRow::Revision(_) => {}
            }
        }
        for group in ids.iter().filter_map(|id| table.groups.get(id)) {
            self.wake_group(&group.name);
        }
    }

    fn wake_groups_of(&mut self, node: &str, table: &ReplicationTable, name: &str) {
        if node == name {
            return self.wake_all();
        }
        for group in table.groups_of(node).filter(|group| group.replica(name).is_some()) {
            self.wake_group(&group.name);
        }
    }

    /// Returns the groups to step at `now`. `all` lists the node's groups.
    pub(super) fn due_groups<'a>(
        &mut self,
        now: LocalTime,
        all: impl Iterator<Item = &'a String>,
    ) -> &BTreeSet<String> {
        if std::mem::take(&mut self.wakes_all_groups) {
            self.groups.extend(all.cloned());
        }
        while self.queue.first().is_some_and(|(at, _)| *at <= now) {
            self.groups.extend(self.queue.pop_first().map(|(_, group)| group));
        }
        &self.groups
    }

    /// Like [`Wakeups::due_groups`], for a caller that is about to step them.
    pub(super) fn take_due_groups<'a>(
        &mut self,
        now: LocalTime,
        all: impl Iterator<Item = &'a String>,
    ) -> BTreeSet<String> {
        self.due_groups(now, all);
        std::mem::take(&mut self.groups)
    }

    pub(super) fn take_is_node_due(&mut self, now: LocalTime) -> bool {
        let has_expired = self.node_timer.take_if(|at| *at <= now).is_some();
        std::mem::take(&mut self.is_node_woken) || has_expired
    }

    pub(super) fn set_node_timer(&mut self, at: Option<LocalTime>) {
        self.node_timer = at;
    }

    /// Replaces what a group is waiting for.
    pub(super) fn sleep(&mut self, group: &str, until: Option<LocalTime>, inputs: &[SharedInput]) {
        if self.timers.get(group).copied() != until {
            if let Some((name, at)) = self.timers.remove_entry(group) {
                self.queue.remove(&(at, name));
            }
            self.timers.extend(until.map(|at| (group.to_owned(), at)));
        }
        self.queue.extend(until.map(|at| (at, group.to_owned())));
        for waiters in self.waiters.values_mut() {
            waiters.remove(group);
        }
        for input in inputs {
            self.waiters.entry(*input).or_default().insert(group.to_owned());
        }
    }

    /// Returns when the next step is due.
    pub(super) fn next_time(&self, now: LocalTime) -> Option<LocalTime> {
        if self.is_node_woken || self.wakes_all_groups || !self.groups.is_empty() {
            return Some(now);
        }
        self.queue.first().map(|(at, _)| *at).into_iter().chain(self.node_timer).min()
    }
}
