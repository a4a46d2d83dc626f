//! [`TableChange`]: how an operation changes the replication table, and what it causes elsewhere.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::common::CommonState;
use super::super::component::ComponentContext;
use super::super::history::HistoryEvent;
use super::super::locks::LockEffect;
use super::super::sessions::Sessions;
use super::backlog::Task;
use super::state::ReplicationState;
use super::topology::{ALL_GROUPS_TOPIC, topics_of};
use super::{
    FinishedMigration, GroupId, GroupPhase, GroupProgress, GroupRow, Migration, MigrationKind,
    MigrationOutcome, MigrationStep, NodeRow, REPLICAS_MAX, ReplicationOutcome,
    ReplicationRejection, ReplicationTable, ShardRange, TableRow, TableSettings, cost,
    group_lock_key,
};
#[cfg(test)]
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::{FeatureLevel, Key, LedgerTime, SessionId, Token};
use crate::ledger::Decision;

/// Maximum number of entries in the change log.
const CHANGE_LOG_MAX: usize = 4_096;
/// Number of a group's replica hosts that are notified even if they are spares. Any further spares
/// poll the table.
const NOTIFIED_HOSTS_MAX: usize = 2 * REPLICAS_MAX;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RowKey {
    Settings,
    Node(String),
    Group(GroupId),
    Migration(u64),
    Finished(u64),
    Shards(ShardRange),
    /// The [`super::GroupTopology`] of the group with this name, which other rows determine.
    Topology(String),
}

/// The effects of an operation on other parts of the ledger.
#[derive(Default)]
pub(super) struct TableEffects {
    /// Group locks that the ledger may now be able to grant to a waiting replica.
    group_locks: BTreeSet<Key>,
    /// Group locks whose holder must give them up.
    revoked_locks: Vec<Key>,
    /// Group locks, each with a session whose process has exited.
    pub(super) released_locks: Vec<(Key, SessionId)>,
    pub(super) events: Vec<HistoryEvent>,
    /// The nodes whose [`super::TableScope`] has changed, and the topics of group watches.
    changed_topics: BTreeSet<String>,
}

impl TableEffects {
    pub(super) fn apply(self, cx: &mut ComponentContext<'_>) {
        let released = self.released_locks.into_iter();
        cx.lock_effects.extend(released.map(|(key, session)| LockEffect::Release(key, session)));
        cx.lock_effects.extend(self.revoked_locks.into_iter().map(LockEffect::Revoke));
        cx.lock_effects.extend(self.group_locks.into_iter().map(LockEffect::Recheck));
        cx.history_events.extend(self.events);
        cx.changed_topics.extend(self.changed_topics);
    }
}

fn roles(group: &GroupRow) -> Decision {
    let in_sync = group.replicas.iter().filter(|replica| replica.in_sync);
    Decision::Group {
        name: group.name.clone(),
        elected: match &group.phase {
            GroupPhase::Elected(choice) => Some(choice.node.clone()),
            GroupPhase::Electing | GroupPhase::Serving => None,
        },
        primary: group.primary().map(|primary| (primary.node.clone(), primary.epoch)),
        in_sync: in_sync.map(|replica| replica.node.clone()).collect(),
    }
}

/// What an operation on the table uses of the rest of the ledger.
pub(super) struct LedgerAccess<'a> {
    pub(super) common: &'a mut CommonState,
    pub(super) sessions: &'a Sessions,
}

impl ComponentContext<'_> {
    pub(super) fn ledger(&mut self) -> LedgerAccess<'_> {
        LedgerAccess { common: self.common, sessions: self.sessions }
    }
}

/// Context of one operation on the table. Tracks the rows that the operation changes.
pub(super) struct TableChange<'a> {
    pub(super) replication: &'a mut ReplicationState,
    pub(super) now: LedgerTime,
    /// The table's new revision if the operation changes anything.
    pub(super) rev: u64,
    /// `None` in a dry run.
    ledger: Option<LedgerAccess<'a>>,
    /// True if an operator has forced the command.
    pub(super) is_forced: bool,
    changed: bool,
    /// The groups whose invariants to check, because their row or reports may have changed.
    touched: BTreeSet<GroupId>,
    /// The groups that the operation has unsettled, and has not tried to settle yet.
    pub(super) unsettled: Vec<GroupId>,
    /// The weight at which the operation postpones what it can; see `cost`.
    pub(super) budget: Duration,
    /// The weight of the work so far.
    spent: Duration,
    pub(super) effects: TableEffects,
}

impl TableChange<'_> {
    pub(super) fn table(&self) -> &ReplicationTable {
        &self.replication.table
    }

    /// Returns the feature level whose rules apply.
    pub(super) fn level(&self) -> FeatureLevel {
        self.ledger.as_ref().map_or(self.table().settings.level, |ledger| ledger.common.level)
    }

    pub(super) fn spend(&mut self, weight: Duration) {
        self.spent += weight;
    }

    pub(super) fn set_budget(&mut self, budget: Duration) {
        self.budget = self.ledger.as_ref().map_or(budget, |l| l.common.params.scale(budget));
    }

    pub(super) fn has_budget(&self) -> bool {
        self.spent < self.budget
    }

    fn decide(&mut self, decision: Decision) {
        if let Some(ledger) = &mut self.ledger {
            ledger.common.decide(decision);
        }
    }

    pub(super) fn last_token(&self) -> Token {
        Token(self.ledger.as_ref().map_or(0, |ledger| ledger.common.last_token))
    }

    pub(super) fn skip_tokens(&mut self, last: Token) {
        if let Some(ledger) = &mut self.ledger {
            ledger.common.skip_tokens(last);
        }
    }

    /// Skips a random `distance` beyond the token `from`; see `CommonState::jump_tokens`.
    pub(super) fn jump_tokens(&mut self, from: Token, distance: u64) {
        if let Some(ledger) = &mut self.ledger {
            ledger.common.jump_tokens(from, distance, self.now.as_millis());
        }
    }

    /// See `CommonState::catch_up_tokens`.
    pub(super) fn catch_up_tokens(&mut self) {
        if let Some(ledger) = &mut self.ledger {
            ledger.common.catch_up_tokens(self.now.as_millis());
        }
    }

    /// Allocates the ID of a migration.
    pub(super) fn next_migration_id(&mut self) -> u64 {
        match &mut self.ledger {
            Some(ledger) => ledger.common.next_token().0,
            None => self.table().last_migration_id().map_or(1, |last| last + 1),
        }
    }

    pub(super) fn renewed_at(&self, session: SessionId) -> Option<LedgerTime> {
        self.ledger.as_ref()?.sessions.renewed_at(session)
    }

    pub(super) fn find_group(
        &self,
        name: &str,
    ) -> std::result::Result<GroupRow, ReplicationRejection> {
        let group = self.table().group(name).ok_or(ReplicationRejection::NoGroup)?;
        if group.is_dropping { Err(ReplicationRejection::Dropping) } else { Ok(group.clone()) }
    }

    /// Returns the reported positions of an existing group.
    pub(super) fn progress(&mut self, group: GroupId) -> &mut GroupProgress {
        self.touch(group);
        let new = || GroupProgress { group, ..GroupProgress::default() };
        self.replication.progress.entry(group).or_insert_with(new)
    }

    /// Sets or clears the time at which [`TableChange::on_timer`] is called for a group.
    pub(super) fn set_timer(&mut self, group: GroupId, timer: Option<LedgerTime>) {
        if let Some(old) = std::mem::replace(&mut self.progress(group).timer, timer) {
            self.replication.backlog.tasks.remove(&(old, Task::Timer(group)));
        }
        self.replication.backlog.tasks.extend(timer.map(|at| (at, Task::Timer(group))));
    }

    fn log_change(&mut self, key: RowKey) {
        self.changed = true;
        self.replication.changes.push_back((self.rev, key));
        while self.replication.changes.len() > CHANGE_LOG_MAX {
            if let Some((rev, _)) = self.replication.changes.pop_front() {
                self.replication.compacted_rev = rev;
            }
        }
    }

    /// Notifies the replica hosts of a group.
    pub(super) fn notify_hosts(&mut self, id: GroupId) {
        // Only a new revision notifies anyone.
        self.changed = true;
        let (table, topics) = (&self.replication.table, &mut self.effects.changed_topics);
        let Some(group) = table.groups.get(&id) else { return };
        let mut hosts = table.replica_hosts(&group.name);
        topics.extend(hosts.by_ref().take(NOTIFIED_HOSTS_MAX).cloned());
        if hosts.next().is_some() {
            topics.extend(group.replica_names());
        }
    }

    /// Notifies the watches of a group whose topology has changed.
    pub(super) fn notify_watches(&mut self, group: &str) {
        for topic in topics_of(group) {
            // A topic comes with those of all shorter prefixes.
            if !self.effects.changed_topics.insert(topic) {
                break;
            }
        }
        self.log_change(RowKey::Topology(group.to_owned()));
    }

    pub(super) fn notify_all_hosts(&mut self) {
        let nodes = self.replication.table.nodes.values().filter(|node| !node.spec.stores_shards());
        self.effects.changed_topics.extend(nodes.map(|node| node.name.clone()));
    }

    /// Makes all clients read the table again, because they may now see other rows.
    pub(super) fn invalidate_copies(&mut self) {
        self.changed = true;
        self.notify_all_hosts();
        self.effects.changed_topics.insert(ALL_GROUPS_TOPIC.to_owned());
        self.replication.changes.clear();
        self.replication.compacted_rev = self.rev;
    }

    /// Ends a freeze.
    pub(super) fn unfreeze(&mut self) {
        self.settings().frozen = false;
        self.notify_all_hosts();
    }

    /// Grants a group's lock after the operation, if a session that waits for it has become
    /// eligible.
    pub(super) fn recheck_lock(&mut self, group: &GroupRow) {
        self.spend(cost::lock_effect(group));
        self.effects.group_locks.extend(group_lock_key(&group.name));
    }

    /// Revokes a group's lease after the operation.
    pub(super) fn revoke_lock(&mut self, group: &GroupRow) {
        self.spend(cost::lock_effect(group));
        self.effects.revoked_locks.extend(group_lock_key(&group.name));
    }

    pub(super) fn settings(&mut self) -> &mut TableSettings {
        self.log_change(RowKey::Settings);
        &mut self.replication.table.settings
    }

    /// Sets the number of shards.
    pub(super) fn define(&mut self, shards: u32) {
        let settings = TableSettings { shards, ..*self.settings() };
        self.replication.table.put(TableRow::Settings(settings));
    }

    pub(super) fn put_node(&mut self, row: NodeRow) {
        self.put_node_unversioned(NodeRow { rev: self.rev, ..row });
    }

    /// Like [`TableChange::put_node`], but keeps the row's own revision.
    pub(super) fn put_node_unversioned(&mut self, row: NodeRow) {
        let name = row.name.clone();
        self.spend(cost::server(&row));
        self.log_node_change(&name);
        let row = NodeRow { changed_rev: self.rev, ..row };
        if let Some(old) = self.replication.table.put_node(row) {
            self.update_replicas(&old);
        }
    }

    fn log_node_change(&mut self, name: &str) {
        self.log_change(RowKey::Node(name.to_owned()));
        self.effects.changed_topics.insert(name.to_owned());
    }

    /// Returns a node's row for a change in place, of which its groups are not told. Its sessions
    /// and the groups of its hosts are indexed, and must not change.
    pub(super) fn edit_node(&mut self, name: &str) -> Option<&mut NodeRow> {
        self.log_node_change(name);
        let node = self.replication.table.nodes.get_mut(name)?;
        (node.rev, node.changed_rev) = (self.rev, self.rev);
        Some(node)
    }

    pub(super) fn remove_node(&mut self, name: &str) {
        if let Some(node) = self.replication.table.remove_node(name) {
            self.spend(cost::server(&node));
            self.log_node_change(name);
        }
    }

    /// Changes a group's row in place, and leaves the events and the notifications until the group
    /// is settled. `edit` must keep the members, and must not make any session eligible.
    pub(super) fn edit_group(
        &mut self,
        id: GroupId,
        edit: impl FnOnce(&mut GroupRow, &mut GroupProgress),
    ) {
        let ReplicationState { table, progress, backlog, .. } = &mut *self.replication;
        let Some(group) = table.groups.get_mut(&id) else { return };
        let recorded = &mut backlog.unsettle(id, self.now).recorded;
        recorded.get_or_insert_with(|| Box::new(group.clone()));
        let new = || GroupProgress { group: id, ..GroupProgress::default() };
        edit(group, progress.entry(id).or_insert_with(new));
        let is_logged = group.changed_rev == self.rev;
        (group.rev, group.changed_rev) = (self.rev, self.rev);
        self.spent += cost::edit(group);
        self.unsettled.push(id);
        self.touch(id);
        if !is_logged {
            self.log_change(RowKey::Group(id));
        }
    }

    fn touch(&mut self, id: GroupId) {
        if cfg!(debug_assertions) {
            self.touched.insert(id);
        }
    }

    pub(super) fn put_group(&mut self, mut row: GroupRow) {
        let table = self.table();
        row.settings.persistence = table.persistence(&row);
        debug_assert!(
            (1..=table.settings.groups_created).contains(&row.id.0),
            "the group ID must have been issued"
        );
        debug_assert!(
            table.group(&row.name).is_none_or(|existing| existing.id == row.id),
            "group names must be unique"
        );
        if matches!(row.phase, GroupPhase::Elected(_)) {
            self.recheck_lock(&row);
            #[cfg(test)]
            if SimulatedRelease::current().has_new_rule(self.level()) {
                self.skip_tokens(Token(self.last_token().0 + SimulatedRelease::SKIPPED_TOKENS));
            }
        }
        self.progress(row.id).replicas.retain(|node, _| row.replica(node).is_some());
        self.put_group_unversioned(GroupRow { rev: self.rev, ..row });
    }

    /// Like [`TableChange::put_group`], but keeps the row's own revision, so that the operations
    /// which expect that revision still apply.
    pub(super) fn put_group_unversioned(&mut self, row: GroupRow) {
        let id = row.id;
        self.log_change(RowKey::Group(id));
        self.touch(id);
        self.spend(cost::group(&row));
        let old =
            self.replication.table.put_group(GroupRow { changed_rev: self.rev, ..row.clone() });
        let unsettled = self.replication.backlog.unsettled.get_mut(&id);
        let recorded = unsettled.and_then(|unsettled| unsettled.recorded.take());
        if recorded.is_some() || old.as_ref().is_none_or(|old| !old.has_topology_of(&row)) {
            self.notify_watches(&row.name);
        }
        self.record_group(recorded.as_deref().or(old.as_ref()), &row);
        self.notify_hosts(id);
    }

    /// Records the decision and the events by which a group's row has changed.
    pub(super) fn record_group(&mut self, old: Option<&GroupRow>, new: &GroupRow) {
        let decision = roles(new);
        if old.map(roles).as_ref() != Some(&decision) {
            self.decide(decision);
        }
        if let Some(old) = old {
            self.record_row_change(old, new);
        }
    }

    /// Records that a migration moves `ranges` into or out of a group. The row's revision does not
    /// change, because the rebalancer bases several commands on one table revision. A newer row
    /// revision would make the ledger reject the remaining commands.
    pub(super) fn record_migrated(&mut self, id: GroupId, ranges: &[ShardRange]) {
        let Some(mut group) = self.table().groups.get(&id).cloned() else { return };
        let span = |a: ShardRange, b: ShardRange| ShardRange {
            first: a.first.min(b.first),
            last: a.last.max(b.last),
        };
        let migrated = ranges.iter().copied().chain(group.migrated).reduce(span);
        if std::mem::replace(&mut group.migrated, migrated) != migrated {
            self.put_group_unversioned(group);
        }
    }

    pub(super) fn remove_group(&mut self, id: GroupId) {
        debug_assert!(self.table().owned(id) == 0, "a deleted group must own no shards");
        self.log_change(RowKey::Group(id));
        let name = self.table().group_name(id).to_owned();
        self.notify_watches(&name);
        self.notify_hosts(id);
        self.set_timer(id, None);
        self.replication.backlog.remove(id);
        self.replication.progress.remove(&id);
        self.replication.table.put(TableRow::GroupDeleted(id));
    }

    pub(super) fn put_migration(&mut self, row: Migration) {
        debug_assert!(
            matches!(row.kind, MigrationKind::Shards { .. })
                == matches!(
                    row.step,
                    MigrationStep::Copy | MigrationStep::Fence | MigrationStep::Cleanup
                ),
            "the step must belong to this kind of migration"
        );
        if let Some(existing) = self.table().migrations.get(&row.id) {
            debug_assert!(existing.kind == row.kind, "a migration's kind must not change");
            debug_assert!(existing.attempt <= row.attempt, "attempt numbers must not decrease");
            debug_assert!(existing.is_abortable() || !row.is_abortable(), "a cutover is final");
            debug_assert!(
                existing.step != MigrationStep::Copy || row.is_abortable(),
                "the shards must be fenced before the cutover"
            );
        }
        self.log_change(RowKey::Migration(row.id));
        self.notify_hosts(row.group());
        self.replication.table.put(TableRow::Migration(Migration { rev: self.rev, ..row }));
    }

    pub(super) fn finish_migration(&mut self, row: Migration, end: MigrationOutcome) {
        debug_assert!(self.table().migrations.contains_key(&row.id), "migration finished twice");
        self.log_change(RowKey::Migration(row.id));
        self.log_change(RowKey::Finished(row.id));
        self.notify_hosts(row.group());
        self.record_migration(&row, end);
        self.replication.table.remove_migration(row.id);
        let row = Migration { rev: self.rev, ..row };
        self.replication.table.add_to_history(FinishedMigration { row, end, ended_at: self.now });
    }

    pub(super) fn set_owner(&mut self, range: ShardRange, group: GroupId) {
        debug_assert!(self.table().groups.contains_key(&group), "a shard's owner must exist");
        debug_assert!(range.last < self.table().settings.shards, "the shards must exist");
        self.log_change(RowKey::Shards(range));
        self.replication.table.set_owner(range, group);
        let name = self.table().group_name(group).to_owned();
        self.decide(Decision::Owner(range.first, range.last, name));
    }

    /// Returns the result of a successful operation.
    pub(super) fn done(&self) -> ReplicationOutcome {
        ReplicationOutcome::Done {
            rev: if self.changed { self.rev } else { self.replication.table.rev },
        }
    }
}

impl ReplicationState {
    /// Runs an operation, and increments the revision if it changes a row.
    pub(super) fn change<R>(
        &mut self,
        now: LedgerTime,
        ledger: Option<LedgerAccess<'_>>,
        action: impl FnOnce(&mut TableChange<'_>) -> R,
    ) -> (R, TableEffects) {
        let rev = self.table.rev + 1;
        let (effects, is_dry_run) = (TableEffects::default(), ledger.is_none());
        let mut change = TableChange {
            replication: self,
            now,
            rev,
            ledger,
            is_forced: false,
            changed: false,
            touched: BTreeSet::new(),
            unsettled: Vec::new(),
            budget: Duration::ZERO,
            spent: Duration::ZERO,
            effects,
        };
        change.set_budget(cost::OPERATION_BUDGET);
        let result = action(&mut change);
        change.settle_own_groups();
        // An unused table has no rows, so it gets its level with its first change.
        let level = change.level();
        if change.changed && change.table().settings.level != level {
            change.settings().level = level;
        }
        let TableChange { changed, touched, effects, .. } = change;
        if changed {
            self.table.rev = rev;
        }
        // A dry run has no reports.
        if cfg!(debug_assertions) && !is_dry_run {
            for group in touched.iter().filter_map(|id| self.table.groups.get(id)) {
                group.check(&self.table, &self.progress[&group.id]);
            }
        }
        (result, effects)
    }
}
