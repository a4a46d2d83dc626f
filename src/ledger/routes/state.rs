//! [`Routes`]: the routing table's state machine, a component of the ledger.
//!
//! A *group* is a set of replicas that store the same shards. Its primary is the holder of the
//! group's lock, which goes to the eligible waiter with the lowest *rank*. After a forced recovery,
//! the table is *frozen*: it accepts only corrections until an operator confirms it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::bounds::{check_bytes, check_count};
use super::super::component::{Component, ComponentContext, Eligibility, QueryContext};
use super::super::issued_leases::RequiredLock;
use super::super::rejection::Rejection;
use super::op::{
    PrimaryOp, RetainedData, RouteCommand, RouteOp, RouteOutcome, RoutePage, RouteQuery,
    RouteQueryResult, RouteRejection,
};
use super::placement::Placement;
use super::row::{
    FinishedMigration, GroupReplica, GroupRow, Migration, MigrationKind, MigrationOutcome,
    MigrationStep, NodeRow, NodeState, PageCursor, RouteRow, RouteSettings, ShardRange,
};
use super::table::RouteTable;
use super::{
    BALANCER_KEY, COMMAND_NODES_MAX, GROUP_NAME_MAX, MISSING_MAX, NODE_LABELS_MAX, NODE_TEXT_MAX,
    NOTE_MAX, RANGES_MAX, REPLICAS_MAX, ROUTES_WATCH_KEY, group_lock_key, group_of,
};
use crate::base::codec;
use crate::base::ids::NODE_ID_MAX;
use crate::base::mutant::mutant;
use crate::base::{Error, Key, Result, SessionId};

/// Maximum number of entries in the change log.
const CHANGE_LOG_MAX: usize = 4_096;
/// A page ends with the row that brings it to this size, in bytes. Even with that row, it fits
/// within a client's message size limit.
const PAGE_BYTES: usize = 256 << 10;
/// Maximum size of a response to `RouteQuery::Changes`.
const CHANGES_BYTES: usize = 512 << 10;
/// Added to the election rank of a replica on an evacuated node, so that it ranks last.
const EVACUATED_RANK: u32 = 1 << 16;
/// A forced recovery adds this to the revision. It exceeds the number of changes that the recovery
/// can have lost, so no revision is reused.
pub const RECOVERY_REVISIONS: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RouteKey {
    Settings,
    Node(String),
    Group(u32),
    Migration(u64),
    Finished(u64),
    Shards(ShardRange),
}

/// The routing table and a log of its recent changes.
#[derive(Debug, Default)]
pub struct Routes {
    pub(super) table: RouteTable,
    /// Change log for incremental reads: the revision and key of each changed row, oldest first.
    changes: VecDeque<(u64, RouteKey)>,
    /// `changes` contains every change after this revision.
    floor: u64,
}

/// Context of one operation on the table. Tracks the rows that the operation changes.
pub(super) struct RouteChange<'a> {
    routes: &'a mut Routes,
    /// Ledger time, in ms.
    pub(super) now: u64,
    /// The table's new revision if the operation changes anything.
    rev: u64,
    changed: bool,
    /// Group locks whose waiters may have become eligible.
    group_locks: BTreeSet<Key>,
}

impl RouteChange<'_> {
    pub(super) fn table(&self) -> &RouteTable {
        &self.routes.table
    }

    fn log_change(&mut self, key: RouteKey) {
        self.changed = true;
        self.routes.changes.push_back((self.rev, key));
        while self.routes.changes.len() > CHANGE_LOG_MAX {
            if let Some((rev, _)) = self.routes.changes.pop_front() {
                self.routes.floor = rev;
            }
        }
    }

    pub(super) fn settings(&mut self) -> &mut RouteSettings {
        self.log_change(RouteKey::Settings);
        &mut self.routes.table.settings
    }

    /// Sets the number of shards. All start unassigned.
    pub(super) fn define(&mut self, shards: u32) {
        let settings = RouteSettings { shards, ..*self.settings() };
        self.routes.table.put(RouteRow::Settings(settings));
    }

    pub(super) fn put_node(&mut self, row: NodeRow) {
        self.log_change(RouteKey::Node(row.name.clone()));
        for group in self.routes.table.groups_of(&row.name) {
            self.group_locks.extend(group_lock_key(&group.name));
        }
        self.routes.table.put(RouteRow::Node(NodeRow { rev: self.rev, ..row }));
    }

    pub(super) fn remove_node(&mut self, name: String) {
        self.routes.table.nodes.remove(&name);
        self.log_change(RouteKey::Node(name));
    }

    pub(super) fn put_group(&mut self, row: GroupRow) {
        let table = self.table();
        debug_assert!(
            (1..=table.settings.last_group).contains(&row.number),
            "the group ID was issued"
        );
        debug_assert!(
            table.group(&row.name).is_none_or(|existing| existing.number == row.number),
            "group names are unique"
        );
        debug_assert!(!row.replicas.is_empty(), "a group has replicas");
        debug_assert!(
            row.replicas.iter().all(|replica| table.nodes.contains_key(&replica.node)),
            "replicas are on registered nodes"
        );
        debug_assert!((1..=row.size).contains(&row.min_in_sync), "the write quorum is reachable");
        self.log_change(RouteKey::Group(row.number));
        self.group_locks.extend(group_lock_key(&row.name));
        self.routes.table.put(RouteRow::Group(GroupRow { rev: self.rev, ..row }));
    }

    pub(super) fn remove_group(&mut self, number: u32) {
        debug_assert!(self.table().owned(number) == 0, "a deleted group has no shards");
        self.log_change(RouteKey::Group(number));
        self.routes.table.put(RouteRow::GroupDeleted(number));
    }

    pub(super) fn put_migration(&mut self, row: Migration) {
        debug_assert!(
            matches!(row.kind, MigrationKind::Shards { .. })
                == matches!(
                    row.step,
                    MigrationStep::Copy | MigrationStep::Fence | MigrationStep::Cleanup
                ),
            "the step fits the kind of migration"
        );
        if let Some(existing) = self.table().migrations.get(&row.id) {
            debug_assert!(existing.kind == row.kind, "a migration's kind never changes");
            debug_assert!(existing.attempt <= row.attempt, "attempt numbers never decrease");
            debug_assert!(existing.is_abortable() || !row.is_abortable(), "a cutover is final");
            debug_assert!(
                existing.step != MigrationStep::Copy || row.is_abortable(),
                "a fence precedes the cutover"
            );
        }
        self.log_change(RouteKey::Migration(row.id));
        self.routes.table.put(RouteRow::Migration(Migration { rev: self.rev, ..row }));
    }

    pub(super) fn finish_migration(&mut self, row: Migration, end: MigrationOutcome) {
        debug_assert!(self.table().migrations.contains_key(&row.id), "a migration finishes once");
        self.log_change(RouteKey::Migration(row.id));
        self.log_change(RouteKey::Finished(row.id));
        self.routes.table.migrations.remove(&row.id);
        let row = Migration { rev: self.rev, ..row };
        self.routes.table.add_to_history(FinishedMigration { row, end, ended_ms: self.now });
    }

    pub(super) fn set_owner(&mut self, range: ShardRange, group: u32) {
        debug_assert!(self.table().groups.contains_key(&group), "the owner of a shard exists");
        debug_assert!(range.last < self.table().settings.shards, "the shards exist");
        self.log_change(RouteKey::Shards(range));
        self.routes.table.set_owner(range, group);
    }

    /// Returns the result of a successful operation.
    pub(super) fn done(&self) -> RouteOutcome {
        RouteOutcome::Done { rev: if self.changed { self.rev } else { self.routes.table.rev } }
    }
}

impl Routes {
    /// Freezes the table after a forced recovery, which may have lost changes that hosts have
    /// already executed.
    pub(in crate::ledger) fn freeze(&mut self) {
        self.table.rev += RECOVERY_REVISIONS;
        self.table.settings.frozen = true;
        for node in self.table.nodes.values_mut() {
            // The process may have deleted data since, so treat its next `Join` as a restart.
            node.process = 0;
        }
        // Cached copies may have seen different changes at the same revisions. Force a full read.
        self.changes.clear();
        self.floor = self.table.rev;
    }

    /// Returns whether an operation must be rejected because the table is frozen.
    fn is_frozen_for(&self, op: &RouteOp) -> bool {
        let is_allowed = matches!(
            op,
            RouteOp::Command { command: RouteCommand::Confirm | RouteCommand::Assign { .. }, .. }
        );
        self.table.settings.frozen && !is_allowed
    }

    /// Runs an operation. Returns its result and the locks whose waiters may have become eligible.
    fn change<R>(
        &mut self,
        now: u64,
        action: impl FnOnce(&mut RouteChange<'_>) -> R,
    ) -> (R, Vec<Key>) {
        let rev = self.table.rev + 1;
        let mut change =
            RouteChange { routes: self, now, rev, changed: false, group_locks: BTreeSet::new() };
        let result = action(&mut change);
        let (changed, group_locks) = (change.changed, change.group_locks);
        if changed {
            self.table.rev = rev;
        }
        (result, group_locks.into_iter().collect())
    }

    /// Clears references to terminated sessions. If the node of such a session is in the `Active`
    /// state and has no replicas, deletes the node's row.
    fn remove_dead_sessions(&mut self, is_alive: &dyn Fn(SessionId) -> bool, now: u64) {
        let dead = |node: &&NodeRow| node.session.0 != 0 && !is_alive(node.session);
        let dead: Vec<NodeRow> = self.table.nodes.values().filter(dead).cloned().collect();
        self.change(now, |change| {
            for mut node in dead {
                node.session = SessionId(0);
                let groups: Vec<GroupRow> = change.table().groups_of(&node.name).cloned().collect();
                if groups.is_empty() && node.state == NodeState::Active {
                    change.remove_node(node.name);
                    continue;
                }
                change.put_node(node.clone());
                for mut group in groups {
                    for replica in group.replicas.iter_mut().filter(|m| m.node == node.name) {
                        replica.session = SessionId(0);
                    }
                    change.put_group(group);
                }
            }
        });
    }

    /// Returns the current state of each row that changed after revision `since`.
    fn changes_after(&self, since: u64, clock_ms: u64) -> RouteQueryResult {
        if since < self.floor || since > self.table.rev {
            return RouteQueryResult::Compacted;
        }
        let later = self.changes.iter().rev().take_while(|(rev, _)| *rev > since);
        let keys: BTreeSet<&RouteKey> = later.map(|(_, key)| key).collect();
        let (mut rows, mut length) = (Vec::new(), 0);
        for row in keys.into_iter().flat_map(|key| self.rows_of(key)) {
            length += codec::length(&row);
            if length > CHANGES_BYTES {
                return RouteQueryResult::Compacted;
            }
            rows.push(row);
        }
        RouteQueryResult::Rows(RoutePage { rev: self.table.rev, clock_ms, rows, next: None })
    }

    fn rows_of(&self, key: &RouteKey) -> Vec<RouteRow> {
        let table = &self.table;
        vec![match key {
            RouteKey::Settings => RouteRow::Settings(table.settings),
            RouteKey::Node(name) => table.nodes.get(name).map_or_else(
                || RouteRow::NodeDeleted(name.clone()),
                |row| RouteRow::Node(row.clone()),
            ),
            RouteKey::Group(number) => table
                .groups
                .get(number)
                .map_or(RouteRow::GroupDeleted(*number), |row| RouteRow::Group(row.clone())),
            RouteKey::Migration(id) => table
                .migrations
                .get(id)
                .map_or(RouteRow::MigrationDeleted(*id), |row| RouteRow::Migration(row.clone())),
            RouteKey::Finished(id) => {
                let finished = table.history.iter().filter(|record| record.row.id == *id);
                return finished.cloned().map(RouteRow::Finished).collect();
            }
            RouteKey::Shards(range) => {
                let parts = table.parts(std::slice::from_ref(range));
                return parts.map(|(part, group)| RouteRow::Shards(part, group)).collect();
            }
        }]
    }

    /// Returns all rows after the cursor, in a fixed order, each with its own cursor.
    fn rows_after(
        &self,
        after: Option<&PageCursor>,
    ) -> impl Iterator<Item = (RouteRow, PageCursor)> {
        let table = &self.table;
        let section = |cursor: &PageCursor| match cursor {
            PageCursor::Node(_) => 1,
            PageCursor::Group(_) => 2,
            PageCursor::Migration(_) => 3,
            PageCursor::Finished(_) => 4,
            PageCursor::Shard(_) => 5,
        };
        let at = after.map_or(0, section);
        let settings = (at == 0)
            .then(|| (RouteRow::Settings(table.settings), PageCursor::Node(String::new())));
        let node = match after {
            Some(PageCursor::Node(name)) => name.as_str(),
            _ => "",
        };
        let nodes = (at <= 1).then(|| {
            use std::ops::Bound::{Excluded, Unbounded};
            let rows = table.nodes.range::<str, _>((Excluded(node), Unbounded));
            rows.map(|(name, row)| (RouteRow::Node(row.clone()), PageCursor::Node(name.clone())))
        });
        let group = match after {
            Some(PageCursor::Group(number)) => number.saturating_add(1),
            _ => 0,
        };
        let groups = (at <= 2).then(|| {
            let rows = table.groups.range(group..);
            rows.map(|(number, row)| (RouteRow::Group(row.clone()), PageCursor::Group(*number)))
        });
        let first_migration = match after {
            Some(PageCursor::Migration(id)) => id.saturating_add(1),
            _ => 0,
        };
        let migrations = (at <= 3).then(|| {
            let rows = table.migrations.range(first_migration..);
            rows.map(|(id, row)| (RouteRow::Migration(row.clone()), PageCursor::Migration(*id)))
        });
        // The history is ordered by finish time, not by ID.
        let finished = match after {
            Some(PageCursor::Finished(id)) => {
                table.history.iter().position(|r| r.row.id == *id).map_or(0, |at| at + 1)
            }
            _ => 0,
        };
        let history = (at <= 4).then(|| {
            let rows = table.history.iter().skip(finished);
            rows.map(|row| (RouteRow::Finished(row.clone()), PageCursor::Finished(row.row.id)))
        });
        let shard = match after {
            Some(PageCursor::Shard(shard)) => shard.saturating_add(1),
            _ => 0,
        };
        let shards = table.ranges(shard).filter(|(_, group)| *group != 0);
        let shards = shards
            .map(|(range, group)| (RouteRow::Shards(range, group), PageCursor::Shard(range.last)));
        settings
            .into_iter()
            .chain(nodes.into_iter().flatten())
            .chain(groups.into_iter().flatten())
            .chain(migrations.into_iter().flatten())
            .chain(history.into_iter().flatten())
            .chain(shards)
    }

    fn page(&self, after: Option<&PageCursor>, clock_ms: u64) -> RoutePage {
        let mut page = RoutePage { rev: self.table.rev, clock_ms, ..RoutePage::default() };
        let mut length = 0;
        for (row, cursor) in self.rows_after(after) {
            length += codec::length(&row);
            page.rows.push(row);
            if length >= PAGE_BYTES {
                page.next = Some(cursor);
                break;
            }
        }
        page
    }

    /// Describes each group that a decommission command would leave with too few nodes.
    fn rejections(&self, command: &RouteCommand) -> Vec<String> {
        let RouteCommand::Decommission(nodes) = command else { return Vec::new() };
        let mut placement = Placement::new(&self.table, nodes.iter().map(String::as_str));
        let describe = |group: &GroupRow| {
            format!("too few nodes remain for group {} ({} replicas)", group.name, group.size)
        };
        placement.plan_replacements().1.into_iter().map(describe).collect()
    }
}

/// Checks that shard ranges are within the limit, well-formed, ascending and disjoint.
fn check_ranges(ranges: &[ShardRange]) -> Result<()> {
    check_count("shards", ranges.len(), RANGES_MAX)?;
    let disjoint = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    if !disjoint || ranges.iter().any(|range| range.first > range.last) {
        return Err(Error::invalid("shards", "ranges must be ascending and must not overlap"));
    }
    Ok(())
}

fn check_command(command: &RouteCommand) -> Result<()> {
    let name = |field: &str, name: &str| check_bytes(field, name, NODE_ID_MAX);
    match command {
        RouteCommand::CreateGroup(group) => {
            check_bytes("group", &group.name, GROUP_NAME_MAX)?;
            check_count("replicas", group.replicas.len(), REPLICAS_MAX)?;
            group.replicas.iter().try_for_each(|node| name("replicas", node))?;
            check_ranges(&group.ranges)
        }
        RouteCommand::Migrate { ranges, to, .. } => {
            name("to", to)?;
            check_ranges(ranges)
        }
        RouteCommand::ChangeReplica { group, node, replaces } => {
            name("group", group)?;
            name("replica", node)?;
            name("replaces", replaces)
        }
        RouteCommand::Switchover { group, node } | RouteCommand::AcceptLoss { group, node } => {
            name("group", group)?;
            name("node", node)
        }
        RouteCommand::DropGroup(group) => name("group", group),
        RouteCommand::Evacuate(node) | RouteCommand::Restore(node) => name("node", node),
        RouteCommand::Decommission(nodes) => {
            check_count("nodes", nodes.len(), COMMAND_NODES_MAX)?;
            nodes.iter().try_for_each(|node| name("nodes", node))
        }
        RouteCommand::Assign { ranges, to } => {
            name("to", to)?;
            check_ranges(ranges)
        }
        RouteCommand::DefineShards(_)
        | RouteCommand::Abort(_)
        | RouteCommand::Balance(_)
        | RouteCommand::Confirm => Ok(()),
    }
}

fn check_primary_op(step: &PrimaryOp) -> Result<()> {
    match step {
        PrimaryOp::Unfence { note, .. }
        | PrimaryOp::Progress { note, .. }
        | PrimaryOp::Abort { note, .. } => check_bytes("note", note, NOTE_MAX),
        PrimaryOp::Admit { node, .. } | PrimaryOp::Exclude { node } => {
            check_bytes("node", node, NODE_ID_MAX)
        }
        PrimaryOp::Fence { .. }
        | PrimaryOp::Cutover { .. }
        | PrimaryOp::CleanupDone(_)
        | PrimaryOp::RemoveReplica(_)
        | PrimaryOp::ClearSuccessor => Ok(()),
    }
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<()> {
    check_count("labels", labels.len(), NODE_LABELS_MAX)?;
    labels
        .iter()
        .flat_map(|(name, value)| [name, value])
        .try_for_each(|text| check_bytes("labels", text, NODE_TEXT_MAX))
}

impl Component for Routes {
    type Op = RouteOp;
    type Outcome = RouteOutcome;
    type Query = RouteQuery;
    type QueryResult = RouteQueryResult;
    type Image = Vec<RouteRow>;

    fn check(op: &RouteOp) -> Result<()> {
        match op {
            RouteOp::Join { address, labels, data, .. } => {
                check_bytes("address", address, NODE_TEXT_MAX)?;
                if let RetainedData::AllExcept(missing) = data {
                    check_count("missing groups", missing.len(), MISSING_MAX)?;
                }
                check_labels(labels)
            }
            RouteOp::Command { command, .. } => check_command(command),
            RouteOp::Primary { step, .. } => check_primary_op(step),
            RouteOp::Rebalance { lock, command, .. } => {
                let is_allowed = matches!(
                    command,
                    RouteCommand::Migrate { .. }
                        | RouteCommand::ChangeReplica { .. }
                        | RouteCommand::Switchover { .. }
                        | RouteCommand::Abort(_)
                );
                if !is_allowed || lock.key.as_bytes() != BALANCER_KEY {
                    return Err(Error::invalid("command", "not a valid rebalancer command"));
                }
                check_command(command)
            }
        }
    }

    fn is_idempotent(op: &RouteOp) -> bool {
        // A retry would restart a migration that has finished in the meantime.
        !matches!(
            op,
            RouteOp::Command {
                command: RouteCommand::Migrate { .. } | RouteCommand::ChangeReplica { .. },
                ..
            } | RouteOp::Rebalance { .. }
        )
    }

    fn grows_state(op: &RouteOp) -> bool {
        // Work in progress must be able to finish even when disk space is low.
        !matches!(op, RouteOp::Primary { .. })
    }

    fn required_lock(op: &RouteOp) -> Option<&RequiredLock> {
        match op {
            RouteOp::Primary { lock, .. } | RouteOp::Rebalance { lock, .. } => Some(lock),
            RouteOp::Join { .. } | RouteOp::Command { .. } => None,
        }
    }

    fn locks_read(&self, op: &RouteOp) -> Vec<Key> {
        let group = match op {
            RouteOp::Command { command: RouteCommand::Migrate { to, .. }, .. }
            | RouteOp::Rebalance { command: RouteCommand::Migrate { to, .. }, .. } => {
                Some(to.as_str())
            }
            RouteOp::Primary { step: PrimaryOp::Cutover { id, .. }, .. } => {
                self.table.migrations.get(id).map(|row| self.target_of(row))
            }
            _ => None,
        };
        group.and_then(group_lock_key).into_iter().collect()
    }

    fn apply(
        &mut self,
        op: &RouteOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<RouteOutcome, Rejection> {
        if self.is_frozen_for(op) {
            return Ok(RouteOutcome::Rejected(RouteRejection::Frozen));
        }
        let (now, requester, rev) = (cx.now, cx.requester.clone(), self.table.rev);
        let target_primary = cx.lock_holders.first().copied().flatten();
        let is_alive = |session: SessionId| cx.ledger.is_session_alive(session, now);
        let next_id = || cx.ledger.next_token().0;
        let (result, group_locks) = self.change(now, |change| match op {
            RouteOp::Join { address, labels, weight, max_groups, process, seen_rev, data } => {
                let Some((session, name)) = requester else { return Err(Rejection::NoSession) };
                let node = NodeRow {
                    name,
                    session,
                    address: address.clone(),
                    labels: labels.clone(),
                    weight: (*weight).max(1),
                    max_groups: *max_groups,
                    process: *process,
                    ..NodeRow::default()
                };
                Ok(change.join(node, *seen_rev, data))
            }
            RouteOp::Command { command, expected } => {
                Ok(change.execute(command, *expected, target_primary.is_some(), &next_id))
            }
            RouteOp::Rebalance { command, expected, .. } => match cx.lock_check {
                Ok(()) => {
                    Ok(change.execute(command, Some(*expected), target_primary.is_some(), &next_id))
                }
                Err(current) => Ok(Err(RouteRejection::NotPrimary { current })),
            },
            RouteOp::Primary { lock, step } => {
                let Some((_, name)) = requester else { return Err(Rejection::NoSession) };
                if let Err(current) = cx.lock_check
                    && !mutant!("stale-primary-accepted")
                {
                    return Ok(Err(RouteRejection::NotPrimary { current }));
                }
                Ok(change.apply_primary_op(lock, &name, step, target_primary, &is_alive))
            }
        });
        debug_assert!(
            matches!(result, Ok(Ok(_))) || self.table.rev == rev,
            "a rejected operation changes nothing"
        );
        cx.locks_to_recheck.extend(group_locks);
        result.map(|outcome| outcome.unwrap_or_else(RouteOutcome::Rejected))
    }

    fn query(&self, query: &RouteQuery, cx: &QueryContext<'_>) -> RouteQueryResult {
        match query {
            RouteQuery::Page(after) => RouteQueryResult::Rows(self.page(after.as_ref(), cx.now)),
            RouteQuery::Changes(since) => self.changes_after(*since, cx.now),
            RouteQuery::Rejections(command) => RouteQueryResult::Messages(self.rejections(command)),
            RouteQuery::Revision => self.changes_after(self.table.rev, cx.now),
        }
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        if self.table.rev == 0 {
            return Ok(());
        }
        let mut after = None;
        loop {
            let page = self.page(after.as_ref(), 0);
            out(page.rows)?;
            match page.next {
                Some(cursor) => after = Some(cursor),
                None => return out(vec![RouteRow::Revision(self.table.rev)]),
            }
        }
    }

    fn load_snapshot_part(&mut self, image: Self::Image) {
        for row in image {
            self.table.put(row);
        }
        // Snapshots omit the change log, so lagging readers must read the whole table.
        self.floor = self.table.rev;
    }

    fn eligibility(&self, lock: &Key, session: SessionId) -> Eligibility {
        let Some(name) = group_of(lock) else { return Eligibility::Unrestricted };
        if self.table.settings.frozen {
            return Eligibility::Excluded;
        }
        let Some(group) = self.table.group(name) else { return Eligibility::Excluded };
        let mut replicas = group.replicas.iter();
        let is_eligible = |replica: &GroupReplica| {
            (replica.in_sync || mutant!("learner-becomes-primary")) && replica.session == session
        };
        let Some(position) = replicas.position(is_eligible).filter(|_| session.0 != 0) else {
            return Eligibility::Excluded;
        };
        let (replica, position) = (&group.replicas[position], position as u32 + 1);
        Eligibility::Rank(match self.table.is_primary_candidate(replica) {
            true if replica.node == group.successor => 0,
            true => position,
            // An evacuated node becomes primary only if no other replica can.
            false => EVACUATED_RANK + position,
        })
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((ROUTES_WATCH_KEY, self.table.rev))
    }

    fn references_dead_session(&self, is_alive: &dyn Fn(SessionId) -> bool) -> bool {
        self.table.nodes.values().any(|node| node.session.0 != 0 && !is_alive(node.session))
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.remove_dead_sessions(&|session| ledger.is_session_alive(session, now), now);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.remove_dead_sessions(&|other| other != session, cx.now);
    }
}

impl RouteTable {
    /// Dry run: returns the table that would result from a command, using the ledger's own rules.
    /// `has_primary` is whether the target group of a shard migration has a primary.
    ///
    /// # Errors
    /// The reason for which the ledger would reject the command.
    pub fn dry_run(
        &self,
        command: &RouteCommand,
        has_primary: bool,
        now_ms: u64,
    ) -> std::result::Result<RouteTable, RouteRejection> {
        let mut routes = Routes { table: self.clone(), ..Routes::default() };
        let existing =
            self.migrations.keys().chain(self.history.iter().map(|finished| &finished.row.id));
        let next = existing.max().map_or(1, |latest| latest + 1);
        let (outcome, _) =
            routes.change(now_ms, |change| change.execute(command, None, has_primary, &|| next));
        outcome.map(|_| routes.table)
    }
}

impl Routes {
    fn target_of(&self, row: &Migration) -> &str {
        match row.kind {
            MigrationKind::Shards { to, .. } => self.table.group_name(to),
            MigrationKind::Replica { group, .. } => self.table.group_name(group),
        }
    }
}
