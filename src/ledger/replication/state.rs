//! [`ReplicationState`]: the replication table's state machine, a component of the ledger.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::super::acl::{AclTable, Caller, Permission};
use super::super::common::CommonState;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::history::{HistoryEvent, HistoryKind};
use super::super::issued_leases::RequiredLock;
use super::super::locks::{Eligibility, LockChange, LockEffect};
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::super::sessions::Sessions;
use super::backlog::{GroupBacklog, Sweep, Task, UnsettledGroup};
use super::topology::{ALL_GROUPS_TOPIC, topics_of};
use super::{
    FinishedMigration, GroupId, GroupPhase, GroupProgress, GroupRow, GroupSet, Migration,
    MigrationKind, MigrationOutcome, MigrationStep, NodeRow, ProcessIdentity, ProgressPage,
    PromiseUse, REPLICAS_MAX, REPLICATION_WATCH_KEY, REPORTS_MAX, ReplicaId, ReplicationCommand,
    ReplicationOp, ReplicationOutcome, ReplicationQuery, ReplicationQueryResult,
    ReplicationRejection, ReplicationTable, ShardRange, TableRow, TableSettings, cost,
    group_lock_key, group_of, limits,
};
#[cfg(test)]
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Key, LedgerTime, Result, SessionId, Token};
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

/// The replication table, a log of its recent changes, and the replicas' positions.
#[derive(Debug, Default)]
pub struct ReplicationState {
    pub(super) table: ReplicationTable,
    /// Reported positions, by group ID.
    pub(super) progress: BTreeMap<GroupId, GroupProgress>,
    pub(super) backlog: GroupBacklog,
    /// Change log for incremental reads: the revision and key of each changed row, oldest first.
    pub(super) changes: VecDeque<(u64, RowKey)>,
    /// `changes` contains every change after this revision.
    pub(super) compacted_rev: u64,
    /// The end of the last period in which the ledger clock may have missed real time.
    pub(super) clock_paused_at: Option<LedgerTime>,
}

/// One snapshot part of [`ReplicationState`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationImage {
    /// Rows of the table.
    #[n(0)]
    Rows(#[n(0)] Vec<TableRow>),
    /// Reported positions.
    #[n(1)]
    Progress(#[n(0)] Vec<GroupProgress>),
    /// Timers and postponed work, each with the time at which it is due.
    #[n(2)]
    Tasks(#[n(0)] Vec<(LedgerTime, Task)>),
    /// The groups that have yet to be settled.
    #[n(3)]
    Unsettled(#[n(0)] Vec<(GroupId, UnsettledGroup)>),
    /// The pass over the table that is in progress.
    #[n(4)]
    Sweep(#[n(0)] Sweep),
    /// The end of the ledger clock's last pause.
    #[n(5)]
    ClockPause(#[n(0)] LedgerTime),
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
    fn apply(self, cx: &mut ComponentContext<'_>) {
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
struct LedgerAccess<'a> {
    common: &'a mut CommonState,
    sessions: &'a Sessions,
}

impl ComponentContext<'_> {
    fn ledger(&mut self) -> LedgerAccess<'_> {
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

    fn set_budget(&mut self, budget: Duration) {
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
    pub(in crate::ledger) fn table(&self) -> &ReplicationTable {
        &self.table
    }

    #[cfg(feature = "cluster")]
    pub(in crate::ledger) fn table_mut(&mut self) -> &mut ReplicationTable {
        &mut self.table
    }

    /// Records the ledger's new feature level in a table that is in use.
    pub(in crate::ledger) fn set_level(&mut self, level: FeatureLevel, now: LedgerTime) {
        if self.table.rev != 0 {
            self.change(now, None, |change| change.settings().level = level);
        }
    }

    /// Brings the table in line with a new ACL.
    pub(in crate::ledger) fn apply_acl(&mut self, acl: &AclTable, cx: &mut ComponentContext<'_>) {
        if self.table.rev == 0 {
            return;
        }
        let update = |change: &mut TableChange<'_>| {
            change.set_budget(cost::EXPIRY_BUDGET);
            change.replication.backlog.sweep = Some(Sweep::Servers(String::new()));
            change.sweep(acl);
            // Otherwise the sweep has just done this.
            if change.replication.backlog.has_outdated_permissions() {
                change.invalidate_copies();
            }
        };
        self.change(LedgerTime::from_millis(cx.now), Some(cx.ledger()), update).1.apply(cx);
    }

    fn work_off_backlog(&mut self, budget: Duration, cx: &mut ComponentContext<'_>) {
        let acl = cx.peers.acl().server_table();
        let work = |change: &mut TableChange<'_>| {
            change.set_budget(budget);
            change.work_off_backlog(&acl);
        };
        self.change(LedgerTime::from_millis(cx.now), Some(cx.ledger()), work).1.apply(cx);
    }

    /// Freezes the table after a forced recovery. The recovered table may lack changes that hosts
    /// have already executed.
    fn freeze(&mut self, recovery: Recovery) {
        self.table.rev = recovery.advance(self.table.rev);
        self.table.settings.frozen = true;
        let rev = self.table.rev;
        for node in self.table.nodes.values_mut() {
            // In the lost changes, the node may have deleted data or rejoined a former group. Its
            // pending deletions may thus be wrong, so discard them.
            node.spec.process = ProcessIdentity::default();
            debug_assert!(node.watcher.is_none(), "all sessions have ended");
            node.drops.clear();
            node.changed_rev = rev;
            for host in &mut node.spec.hosts {
                host.id = ReplicaId::default();
                host.position = None;
            }
        }
        for group in self.table.groups.values_mut() {
            group.phase = GroupPhase::Electing;
            group.round = rev;
            group.rev = rev;
            group.changed_rev = rev;
            group.lease = None;
            group.is_dropping = false;
            group.revoke();
            // Failsafe may have been armed in the lost changes.
            let mut servers = group.replicas.iter().filter_map(|r| self.table.nodes.get(&r.node));
            if let Some(promotion) = &mut group.last_promotion
                && servers.any(|node| node.spec.failsafe.is_some())
            {
                promotion.promises = PromiseUse::Possible;
            }
            group.successor = None;
            // Discard an operator's choice of primary, because the chosen replica may no longer
            // have the same data.
            group.choice = None;
            group.primary_fault = None;
            // The in-sync set may be out of date, so the election needs a report from every
            // replica. Marking all replicas as in sync and unproven has that effect.
            for replica in &mut group.replicas {
                replica.in_sync = group.last_promotion.is_some();
                replica.unproven_rev = Some(rev);
            }
        }
        for progress in self.progress.values_mut() {
            let group = progress.group;
            let floor = progress.floor;
            let events = progress.events.after_recovery();
            // Any replica may have been promoted in the changes that were lost, so the epoch
            // history is void.
            *progress = GroupProgress { group, floor, events, ..Default::default() };
        }
        self.backlog = GroupBacklog::default();
        // The nodes' cached copies of the table may contain the lost changes. Force the nodes to
        // read the whole table again.
        self.changes.clear();
        self.compacted_rev = rev;
    }

    /// Returns whether an operation must be rejected because the table is frozen.
    fn is_frozen_for(&self, op: &ReplicationOp) -> bool {
        // The operator needs the positions of the running servers in order to confirm the table.
        let is_allowed = matches!(
            op,
            ReplicationOp::Join { .. }
                | ReplicationOp::Leave(_)
                | ReplicationOp::Observe(_)
                | ReplicationOp::Report { .. }
                | ReplicationOp::Command {
                    command: ReplicationCommand::Confirm | ReplicationCommand::Assign { .. },
                    ..
                }
        );
        self.table.settings.frozen && !is_allowed
    }

    /// Runs an operation, and increments the revision if it changes a row.
    fn change<R>(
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

impl Component for ReplicationState {
    type Op = ReplicationOp;
    type Outcome = ReplicationOutcome;
    type Query = ReplicationQuery;
    type QueryResult = ReplicationQueryResult;
    type Image = ReplicationImage;

    fn check(op: &ReplicationOp) -> Result<()> {
        limits::check_op(op)
    }

    fn is_idempotent(op: &ReplicationOp) -> bool {
        // A retry would restart a migration that has finished in the meantime.
        !matches!(
            op,
            ReplicationOp::Command {
                command: ReplicationCommand::Migrate { .. }
                    | ReplicationCommand::ChangeReplica { .. },
                ..
            } | ReplicationOp::Rebalance { .. }
        )
    }

    fn overwrites(op: &ReplicationOp) -> bool {
        matches!(op, ReplicationOp::Command { .. })
    }

    fn grows_state(op: &ReplicationOp) -> bool {
        // Failover and work in progress must be able to finish even when disk space is low.
        match op {
            ReplicationOp::Command { command, .. } => !matches!(
                command,
                ReplicationCommand::AlterGroup { .. }
                    | ReplicationCommand::DropGroup(_)
                    | ReplicationCommand::Switchover { .. }
                    | ReplicationCommand::Evacuate(_)
                    | ReplicationCommand::Restore(_)
                    | ReplicationCommand::Abort(_)
                    | ReplicationCommand::AcceptLoss { .. }
                    | ReplicationCommand::Failover { .. }
                    | ReplicationCommand::Pause(_)
                    | ReplicationCommand::Resume(_)
                    | ReplicationCommand::Confirm
            ),
            ReplicationOp::Join { .. } | ReplicationOp::Rebalance { .. } => true,
            _ => false,
        }
    }

    fn feature_level(op: &ReplicationOp) -> FeatureLevel {
        // These matches have no wildcard, so that a new operation must state its level.
        let command = match op {
            ReplicationOp::Command { command, .. } | ReplicationOp::Rebalance { command, .. } => {
                command
            }
            ReplicationOp::Join { .. }
            | ReplicationOp::Leave(_)
            | ReplicationOp::Dropped { .. }
            | ReplicationOp::Report { .. }
            | ReplicationOp::OpenElection { .. }
            | ReplicationOp::Primary { .. }
            | ReplicationOp::Observe(_) => return FeatureLevel::FIRST,
        };
        match command {
            ReplicationCommand::CreateGroup { spec, .. } => spec.config.feature_level(),
            ReplicationCommand::AlterGroup { config, .. } => config.feature_level(),
            ReplicationCommand::DefineShards { .. }
            | ReplicationCommand::DropGroup(_)
            | ReplicationCommand::Migrate { .. }
            | ReplicationCommand::ChangeReplica { .. }
            | ReplicationCommand::Switchover { .. }
            | ReplicationCommand::Evacuate(_)
            | ReplicationCommand::Restore(_)
            | ReplicationCommand::Decommission(_)
            | ReplicationCommand::Abort(_)
            | ReplicationCommand::AcceptLoss { .. }
            | ReplicationCommand::Balance(_)
            | ReplicationCommand::Assign { .. }
            | ReplicationCommand::Confirm
            | ReplicationCommand::Failover { .. }
            | ReplicationCommand::Pause(_)
            | ReplicationCommand::Resume(_) => FeatureLevel::FIRST,
        }
    }

    fn required_lock(op: &ReplicationOp) -> Option<&RequiredLock> {
        match op {
            ReplicationOp::Primary { lock, .. } | ReplicationOp::Rebalance { lock, .. } => {
                Some(lock)
            }
            _ => None,
        }
    }

    fn locks_read(&self, op: &ReplicationOp) -> Vec<Key> {
        let group = match op {
            ReplicationOp::Command { command: ReplicationCommand::Migrate { to, .. }, .. }
            | ReplicationOp::Rebalance {
                command: ReplicationCommand::Migrate { to, .. }, ..
            } => Some(to.as_str()),

            ReplicationOp::OpenElection { group, .. } => Some(self.table.group_name(*group)),
            _ => None,
        };
        group.and_then(group_lock_key).into_iter().collect()
    }

    fn cost(&self, op: &ReplicationOp) -> Duration {
        self.estimate(op)
    }

    fn apply(
        &mut self,
        op: &ReplicationOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<ReplicationOutcome, Rejection> {
        if self.is_frozen_for(op) {
            return Ok(ReplicationOutcome::Rejected(ReplicationRejection::Frozen));
        }
        if matches!(op, ReplicationOp::Command { .. } | ReplicationOp::Rebalance { .. })
            && self.backlog.has_outdated_permissions()
        {
            return Ok(ReplicationOutcome::Rejected(ReplicationRejection::ApplyingAcl));
        }
        let now = cx.now;
        let rev = self.table.rev;
        let requester = cx.requester.as_ref().map(|(session, name)| (*session, name.as_str()));
        let requester = requester.ok_or(Rejection::NoSession);
        // The holder of the lock in `locks_read`.
        let holder = cx.lock_holders.first().copied().flatten();
        let is_alive = |session: SessionId| cx.sessions.is_alive(session, now);
        let lock_check = cx.lock_check.map_err(|token| ReplicationRejection::NotPrimary {
            // The lock table reports a free lock as the default token.
            current: (token != Token::default()).then_some(token),
        });
        let ledger = LedgerAccess { common: cx.common, sessions: cx.sessions };
        let acl = || cx.peers.acl().server_table();
        let client = cx.caller.map(|caller| caller.name.as_deref());
        let (result, effects) = self.change(LedgerTime::from_millis(now), Some(ledger), |change| {
            Ok(match op {
                ReplicationOp::Join { spec, exited } => {
                    let kind = cx.caller.map(Caller::kind);
                    change.join(requester?, (kind, &acl()), spec, *exited, &is_alive)
                }
                ReplicationOp::Observe(observation) => {
                    change.observe(requester.ok().map(|(session, _)| session), observation)
                }
                ReplicationOp::Leave(process) => change.leave(requester?.1, *process),
                ReplicationOp::Dropped { group, rev } => {
                    change.record_drop(requester?.1, group, *rev)
                }
                ReplicationOp::Report { process, seq, seen_rev, reports } => {
                    change.report(requester?, *process, *seq, *seen_rev, reports)
                }
                ReplicationOp::OpenElection { group, round, is_ledger_slow } => {
                    change.open_election(*group, *round, holder.is_some(), *is_ledger_slow)
                }
                ReplicationOp::Command { command, expected, force } => {
                    change.is_forced = *force;
                    change.execute(command, *expected, holder.is_some())
                }
                ReplicationOp::Rebalance { command, expected, .. } => lock_check.and_then(|()| {
                    let groups = client
                        .map_or_else(GroupSet::all, |name| acl().groups(name, Permission::Serve));
                    change.table().check_rebalance(&groups, command)?;
                    change.execute(command, Some(*expected), holder.is_some())
                }),
                ReplicationOp::Primary { lock, step } => {
                    change.apply_primary_op(lock, lock_check, requester?.0, step)
                }
            })
        });
        debug_assert!(
            matches!(result, Ok(Ok(_))) || self.table.rev == rev,
            "a rejected operation must change nothing"
        );
        effects.apply(cx);
        result.map(|outcome| outcome.unwrap_or_else(ReplicationOutcome::Rejected))
    }

    fn query_level(query: &ReplicationQuery) -> FeatureLevel {
        match query {
            ReplicationQuery::Page(_)
            | ReplicationQuery::Changes(_)
            | ReplicationQuery::Revision
            | ReplicationQuery::Progress(_)
            | ReplicationQuery::Scope(_)
            | ReplicationQuery::Topologies(_) => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &ReplicationQuery, cx: &QueryContext<'_>) -> ReplicationQueryResult {
        let clock = LedgerTime::from_millis(cx.now);
        match query {
            ReplicationQuery::Page(after) => {
                ReplicationQueryResult::Rows(self.page(after.as_ref(), clock))
            }
            ReplicationQuery::Changes(since) => self.changes_after(*since, clock),
            ReplicationQuery::Revision => self.changes_after(self.table.rev, clock),
            ReplicationQuery::Scope(scope) => match self.table.rows_in(scope) {
                Some(rows) => self.changed_rows(rows, clock),
                None => ReplicationQueryResult::Compacted,
            },
            ReplicationQuery::Topologies(query) => self.topologies(query, &GroupSet::all()),
            ReplicationQuery::Progress(groups) => {
                let groups = groups.iter().take(REPORTS_MAX).filter_map(|g| self.progress.get(g));
                let rev = self.table.rev;
                let mut groups = Vec::from_iter(groups.cloned());
                groups.sort_by_key(|progress| progress.group);
                ReplicationQueryResult::Progress(ProgressPage { rev, clock, groups })
            }
        }
    }

    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        self.work_off_backlog(Duration::MAX, cx);
        for group in self.table.groups.values() {
            let mut event =
                group.event(HistoryKind::Recovered, Some(recovery.description().into()));
            self.add_group_state(&mut event);
            cx.history_events.push(event);
        }
        self.freeze(recovery);
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        if self.table.rev == 0 {
            return Ok(());
        }
        split(self.progress.values().cloned(), REPORTS_MAX, |part| {
            out(ReplicationImage::Progress(part))
        })?;
        self.backlog.write_snapshot(out)?;
        self.clock_paused_at
            .into_iter()
            .try_for_each(|at| out(ReplicationImage::ClockPause(at)))?;
        let mut after = None;
        loop {
            let page = self.page(after.as_ref(), LedgerTime::default());
            out(ReplicationImage::Rows(page.rows))?;
            match page.next {
                Some(cursor) => after = Some(cursor),
                None => {
                    return out(ReplicationImage::Rows(vec![TableRow::Revision(self.table.rev)]));
                }
            }
        }
    }

    fn load_snapshot_part(&mut self, image: Self::Image) {
        match image {
            ReplicationImage::Rows(rows) => rows.into_iter().for_each(|row| self.table.put(row)),
            ReplicationImage::Progress(groups) => {
                self.progress.extend(groups.into_iter().map(|progress| (progress.group, progress)));
            }
            ReplicationImage::Tasks(tasks) => self.backlog.tasks.extend(tasks),
            ReplicationImage::Unsettled(groups) => self.backlog.unsettled.extend(groups),
            ReplicationImage::Sweep(sweep) => self.backlog.sweep = Some(sweep),
            ReplicationImage::ClockPause(at) => self.clock_paused_at = Some(at),
        }
        // Snapshots omit the change log, so lagging readers must read the whole table.
        self.compacted_rev = self.table.rev;
    }

    fn eligibility(&self, lock: &Key, session: SessionId) -> Eligibility {
        let Some(name) = group_of(lock) else { return Eligibility::Unrestricted };
        let Some(group) = self.table.group(name) else { return Eligibility::Excluded };
        let chosen = match &group.phase {
            GroupPhase::Elected(elect) => elect.session,
            GroupPhase::Serving => group.incumbent().and_then(|promotion| promotion.resumer),
            GroupPhase::Electing => None,
        };
        if chosen == Some(session) { Eligibility::Chosen } else { Eligibility::Excluded }
    }

    fn tracks(&self, lock: &Key) -> bool {
        group_of(lock).is_some()
    }

    fn lock_changed(&mut self, lock: &Key, what: LockChange, cx: &mut ComponentContext<'_>) {
        let Some(name) = group_of(lock) else { return };
        let now = LedgerTime::from_millis(cx.now);
        self.change(now, Some(cx.ledger()), |change| change.on_lock_change(name, what)).1.apply(cx);
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((REPLICATION_WATCH_KEY, self.table.rev))
    }

    fn deadline(&self) -> Option<u64> {
        self.backlog.deadline().map(LedgerTime::as_millis)
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        self.work_off_backlog(cost::EXPIRY_BUDGET, cx);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        if self.table.node_of(session).is_some() {
            self.backlog.tasks.insert((LedgerTime::from_millis(cx.now), Task::Session(session)));
        }
    }

    fn session_cost(&self, session: SessionId) -> Duration {
        self.table.node_of(session).map_or(Duration::ZERO, |_| cost::VISIT)
    }
}

impl ReplicationTable {
    /// Dry run: returns the table that would result from a command at time `now`, by the ledger's
    /// own rules. The target group of a shard migration is assumed to have a primary.
    ///
    /// # Errors
    /// The reason for which the ledger, or [`ReplicationTable::check_decommission`], would reject
    /// the command.
    pub fn dry_run(
        &self,
        command: &ReplicationCommand,
        now: LedgerTime,
    ) -> std::result::Result<ReplicationTable, ReplicationRejection> {
        if let ReplicationCommand::Decommission(nodes) = command {
            self.check_decommission(nodes)?;
        }
        let mut replication =
            ReplicationState { table: self.clone(), ..ReplicationState::default() };
        let (outcome, _) =
            replication.change(now, None, |change| change.execute(command, None, true));
        outcome.map(|_| replication.table)
    }
}
