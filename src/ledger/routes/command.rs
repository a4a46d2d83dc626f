//! Node registration, and commands from operators and the rebalancer.
//!
//! A *group* is a set of replicas that store the same shards. Its *in-sync* replicas have every
//! acknowledged write, and the others are *learners* (unrelated to Raft learners). A replica is
//! *activated* when the table records its node's session for it, and only then can it become
//! primary.
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner).

use std::collections::BTreeSet;

use super::op::{
    GroupSpec, RetainedData, RouteCommand, RouteOpResult, RouteOutcome, RouteRejection,
};
use super::placement::Placement;
use super::row::{
    AbortReason, GroupReplica, GroupRow, Migration, MigrationKind, MigrationOutcome, MigrationStep,
    NodeRow, NodeState, ShardRange,
};
use super::state::RouteChange;
use super::{GROUPS_MAX, MIGRATIONS_MAX, NODES_MAX, SHARDS_MAX};
use crate::base::mutant::mutant;
use crate::base::{NodeId, SessionId, Token};

impl RouteChange<'_> {
    /// Registers a node under its session. Its replicas in groups that changed after revision
    /// `seen_rev` are not activated yet, because the node may still be about to delete the data of
    /// an earlier replica of the same group.
    pub(super) fn join(
        &mut self,
        node: NodeRow,
        seen_rev: u64,
        data: &RetainedData,
    ) -> RouteOpResult {
        let existing = self.table().nodes.get(&node.name);
        if existing.is_none() && self.table().nodes.len() >= NODES_MAX {
            return Err(RouteRejection::Full);
        }
        let (state, rev) =
            existing.map_or_else(Default::default, |existing| (existing.state, existing.rev));
        if state == NodeState::Decommissioned {
            return Err(RouteRejection::Decommissioned);
        }
        let same_process = existing.is_some_and(|existing| existing.process == node.process);
        let node = NodeRow { state, rev, ..node };
        let is_known = existing == Some(&node);
        let groups: Vec<GroupRow> = self.table().groups_of(&node.name).cloned().collect();
        for group in groups {
            let mut changed = group.clone();
            for replica in changed.replicas.iter_mut().filter(|m| m.node == node.name) {
                // A restarted replica still has all acknowledged writes only if the group is
                // durable and the data is still on disk. Otherwise it becomes a learner.
                let has_data = same_process || group.durable && data.includes(group.number);
                replica.in_sync &= has_data || mutant!("restarted-replica-stays-in-sync");
                if group.rev <= seen_rev {
                    replica.session = node.session;
                } else if !same_process {
                    replica.session = SessionId(0);
                }
            }
            if changed != group {
                self.put_group(changed);
            }
        }
        if !is_known {
            self.put_node(node);
        }
        Ok(self.done())
    }

    /// Executes a command. `has_primary` is whether the target group of a shard migration has a
    /// primary. `next_id` allocates a migration ID.
    pub(super) fn execute(
        &mut self,
        command: &RouteCommand,
        expected: Option<u64>,
        has_primary: bool,
        next_id: &dyn Fn() -> u64,
    ) -> RouteOpResult {
        if let Some(expected) = expected
            && let Some(rev) = self.latest_revision(command).filter(|rev| *rev > expected)
        {
            return Err(RouteRejection::Changed { rev });
        }
        match command {
            RouteCommand::DefineShards(shards) => self.define_shards(*shards),
            RouteCommand::CreateGroup(group) => self.create_group(group),
            RouteCommand::DropGroup(group) => self.drop_group(group),
            RouteCommand::Migrate { ranges, to, budget_ms } => {
                self.migrate_shards(ranges, to, *budget_ms, has_primary, next_id)
            }
            RouteCommand::ChangeReplica { group, node, replaces } => {
                self.change_replica(group, node, replaces, next_id)
            }
            RouteCommand::Switchover { group, node } => self.request_switchover(group, node),
            RouteCommand::Evacuate(node) => self.set_state(node, NodeState::Evacuating),
            RouteCommand::Restore(node) => self.set_state(node, NodeState::Active),
            RouteCommand::Decommission(nodes) => self.decommission(nodes),
            RouteCommand::Abort(id) => self.abort(*id),
            RouteCommand::AcceptLoss { group, node } => self.accept_loss(group, node),
            RouteCommand::Balance(on) => {
                if self.table().settings.balance != *on {
                    self.settings().balance = *on;
                }
                Ok(self.done())
            }
            RouteCommand::Assign { .. } | RouteCommand::Confirm
                if !self.table().settings.frozen =>
            {
                Err(RouteRejection::NotFrozen)
            }
            RouteCommand::Assign { ranges, to } => self.assign(ranges, to),
            RouteCommand::Confirm => {
                self.settings().frozen = false;
                Ok(self.done())
            }
        }
    }

    /// Assigns shards to the group that has their data, after a forced recovery. Aborts their
    /// migrations, because the table may not show their actual progress.
    fn assign(&mut self, ranges: &[ShardRange], to: &str) -> RouteOpResult {
        let group = self.find_group(to)?.number;
        if ranges.iter().any(|range| range.last >= self.table().settings.shards) {
            return Err(RouteRejection::NoShard);
        }
        // Include migrations past cutover: their cleanup would delete the data at the source.
        let overlaps =
            |row: &&Migration| row.ranges().iter().any(|a| ranges.iter().any(|b| a.overlaps(*b)));
        let overlapping: Vec<Migration> =
            self.table().migrations.values().filter(overlaps).cloned().collect();
        for row in overlapping {
            self.finish_migration(row, MigrationOutcome::Aborted(AbortReason::Requested));
        }
        for range in ranges {
            self.set_owner(*range, group);
        }
        Ok(self.done())
    }

    /// Returns the highest revision of the rows that a command names; `None` if it names none.
    fn latest_revision(&self, command: &RouteCommand) -> Option<u64> {
        let table = self.table();
        let group = |name: &str| table.group(name).map(|group| group.rev);
        let node = |name: &str| table.nodes.get(name).map(|node| node.rev);
        match command {
            RouteCommand::Migrate { ranges, to, .. } => {
                let owner = ranges.first().and_then(|range| table.owner(range.first));
                let from = owner.and_then(|owner| table.groups.get(&owner)).map(|group| group.rev);
                from.max(group(to))
            }
            RouteCommand::ChangeReplica { group: name, node: new, replaces } => {
                group(name).max(node(new)).max(node(replaces))
            }
            RouteCommand::Switchover { group: name, node: new }
            | RouteCommand::AcceptLoss { group: name, node: new } => group(name).max(node(new)),
            RouteCommand::DropGroup(name) | RouteCommand::Assign { to: name, .. } => group(name),
            RouteCommand::Evacuate(name) | RouteCommand::Restore(name) => node(name),
            RouteCommand::Decommission(names) => names.iter().filter_map(|name| node(name)).max(),
            RouteCommand::Abort(id) => table.migrations.get(id).map(|row| row.rev),
            RouteCommand::DefineShards(_)
            | RouteCommand::CreateGroup(_)
            | RouteCommand::Balance(_)
            | RouteCommand::Confirm => None,
        }
    }

    fn find_group(&self, group: &str) -> Result<GroupRow, RouteRejection> {
        self.table().group(group).cloned().ok_or(RouteRejection::NoGroup)
    }

    fn define_shards(&mut self, shards: u32) -> RouteOpResult {
        let existing = self.table().settings.shards;
        if existing == shards && shards != 0 {
            return Ok(self.done());
        }
        if existing != 0 || shards == 0 || shards > SHARDS_MAX {
            return Err(RouteRejection::Defined { shards: existing });
        }
        self.define(shards);
        Ok(self.done())
    }

    /// Returns the ID of the group that owns all these shards; 0 if they are unassigned.
    fn owner_of(&self, ranges: &[ShardRange]) -> Result<u32, RouteRejection> {
        let mut owner = None;
        for (_, group) in self.table().parts(ranges) {
            if *owner.get_or_insert(group) != group && !mutant!("shards-of-several-groups") {
                return Err(RouteRejection::SeveralGroups);
            }
        }
        if ranges.iter().any(|range| range.last >= self.table().settings.shards) {
            return Err(RouteRejection::NoShard);
        }
        owner.ok_or(RouteRejection::NoShard)
    }

    fn create_group(&mut self, spec: &GroupSpec) -> RouteOpResult {
        let table = self.table();
        if let Some(existing) = table.group(&spec.name) {
            let same = existing.replicas.iter().map(|m| &m.node).eq(&spec.replicas)
                && [0, existing.size].contains(&spec.size)
                && [0, existing.min_in_sync].contains(&spec.min_in_sync)
                && spec.durable == existing.durable;
            if !same {
                return Err(RouteRejection::Exists);
            }
            // A retry: shards that have migrated to other groups in the meantime stay there.
            let number = existing.number;
            let free: Vec<ShardRange> =
                table.parts(&spec.ranges).filter(|(_, owner)| *owner == 0).map(|p| p.0).collect();
            free.into_iter().for_each(|range| self.set_owner(range, number));
            return Ok(self.done());
        }
        if table.groups.len() >= GROUPS_MAX || table.settings.last_group == u32::MAX {
            return Err(RouteRejection::Full);
        }
        let names: BTreeSet<&String> = spec.replicas.iter().collect();
        if NodeId::new(&spec.name).is_err()
            || names.is_empty()
            || names.len() != spec.replicas.len()
        {
            return Err(RouteRejection::NoReplica);
        }
        let (placement, mut replicas) = (Placement::new(table, []), Vec::new());
        for name in &spec.replicas {
            let node = table.nodes.get(name).filter(|node| node.session.0 != 0);
            let node = node.ok_or(RouteRejection::NoNode)?;
            if node.state != NodeState::Active {
                return Err(RouteRejection::NotActive);
            }
            if !placement.has_capacity(node) {
                return Err(RouteRejection::NodeFull);
            }
            // A new group has no data, so all its replicas start in sync.
            replicas.push(GroupReplica {
                node: name.clone(),
                session: node.session,
                in_sync: true,
            });
        }
        if !spec.ranges.is_empty() && self.owner_of(&spec.ranges)? != 0 {
            return Err(RouteRejection::InUse);
        }
        let size = if spec.size == 0 { replicas.len() as u32 } else { spec.size };
        let min_in_sync = if spec.min_in_sync == 0 { size.div_ceil(2) } else { spec.min_in_sync };
        if min_in_sync as usize > replicas.len() || min_in_sync > size {
            return Err(RouteRejection::TooFewInSync);
        }
        let settings = self.settings();
        settings.last_group += 1;
        let number = settings.last_group;
        self.put_group(GroupRow {
            number,
            name: spec.name.clone(),
            replicas,
            size,
            min_in_sync,
            durable: spec.durable,
            successor: String::new(),
            rev: 0,
        });
        for range in &spec.ranges {
            self.set_owner(*range, number);
        }
        Ok(self.done())
    }

    fn drop_group(&mut self, name: &str) -> RouteOpResult {
        let Some(group) = self.table().group(name).cloned() else { return Ok(self.done()) };
        let number = group.number;
        let uses_group = |row: &Migration| match row.kind {
            MigrationKind::Shards { from, to, .. } => from == number || to == number,
            MigrationKind::Replica { group, .. } => group == number,
        };
        let in_use =
            self.table().owned(number) != 0 || self.table().migrations.values().any(uses_group);
        if in_use && !mutant!("group-in-use-dropped") {
            return Err(RouteRejection::InUse);
        }
        self.remove_group(number);
        group.replicas.iter().for_each(|replica| self.finish_decommission(&replica.node));
        Ok(self.done())
    }

    fn start_migration(
        &mut self,
        kind: MigrationKind,
        step: MigrationStep,
        id: u64,
        budget_ms: u32,
    ) -> RouteOpResult {
        if self.table().migrations.len() >= MIGRATIONS_MAX {
            return Err(RouteRejection::Full);
        }
        let now = self.now;
        self.put_migration(Migration {
            id,
            kind,
            step,
            attempt: 0,
            primary_epoch: Token(0),
            target_epoch: Token(0),
            position: 0,
            bytes: 0,
            total: 0,
            budget_ms,
            pause_us: 0,
            started_ms: now,
            progress_ms: now,
            note: String::new(),
            rev: 0,
        });
        Ok(RouteOutcome::Migrating { id })
    }

    fn migrate_shards(
        &mut self,
        ranges: &[ShardRange],
        to: &str,
        budget_ms: u32,
        has_primary: bool,
        next_id: &dyn Fn() -> u64,
    ) -> RouteOpResult {
        let to = self.find_group(to)?;
        let from = self.owner_of(ranges)?;
        if from == to.number {
            return Ok(self.done());
        }
        // Unassigned shards need no migration.
        if from == 0 {
            for range in ranges {
                self.set_owner(*range, to.number);
            }
            return Ok(self.done());
        }
        if let Some(active) =
            self.table().shard_migration(ranges).filter(|_| !mutant!("shard-migrated-twice"))
        {
            let same = matches!(&active.kind, MigrationKind::Shards { ranges: r, to: t, .. }
                if r == ranges && *t == to.number);
            let id = active.id;
            return if same {
                Ok(RouteOutcome::Migrating { id })
            } else {
                Err(RouteRejection::Busy { id })
            };
        }
        if !has_primary {
            return Err(RouteRejection::NoPrimary);
        }
        if to.in_sync() < to.min_in_sync as usize {
            return Err(RouteRejection::TooFewInSync);
        }
        let is_decommissioning = |replica: &GroupReplica| {
            let node = self.table().nodes.get(&replica.node);
            node.is_none_or(|node| {
                matches!(node.state, NodeState::Decommissioning | NodeState::Decommissioned)
            })
        };
        if to.replicas.iter().all(is_decommissioning) {
            return Err(RouteRejection::NotActive);
        }
        let kind = MigrationKind::Shards { ranges: ranges.to_vec(), from, to: to.number };
        self.start_migration(kind, MigrationStep::Copy, next_id(), budget_ms)
    }

    fn change_replica(
        &mut self,
        group: &str,
        node: &str,
        replaces: &str,
        next_id: &dyn Fn() -> u64,
    ) -> RouteOpResult {
        let mut row = self.find_group(group)?;
        if let Some(active) = self.table().replica_migration(row.number) {
            let same = matches!(&active.kind, MigrationKind::Replica { node: n, replaces: r, .. }
                if n == node && r == replaces);
            let id = active.id;
            return if same {
                if active.step == MigrationStep::Rollback {
                    // Resume the aborted replacement, for example because the old replica is lost.
                    self.put_migration(Migration {
                        step: MigrationStep::Replace,
                        ..active.clone()
                    });
                }
                Ok(RouteOutcome::Migrating { id })
            } else {
                Err(RouteRejection::Busy { id })
            };
        }
        if !replaces.is_empty() && row.replica(replaces).is_none() {
            return if row.replica(node).is_some() {
                Ok(self.done())
            } else {
                Err(RouteRejection::NoReplica)
            };
        }
        let kind = MigrationKind::Replica {
            group: row.number,
            node: node.to_owned(),
            replaces: replaces.to_owned(),
        };
        if node.is_empty() {
            if replaces.is_empty() {
                return Err(RouteRejection::NoReplica);
            }
            if in_sync_without(&row, replaces) < row.min_in_sync as usize {
                return Err(RouteRejection::TooFewInSync);
            }
            return self.start_migration(kind, MigrationStep::Replace, next_id(), 0);
        }
        if row.replica(node).is_some() {
            return if replaces.is_empty() { Ok(self.done()) } else { Err(RouteRejection::Exists) };
        }
        let new = self.table().nodes.get(node).filter(|new| new.session.0 != 0);
        let new = new.ok_or(RouteRejection::NoNode)?;
        if new.state != NodeState::Active {
            return Err(RouteRejection::NotActive);
        }
        if !Placement::new(self.table(), []).has_capacity(new) {
            return Err(RouteRejection::NodeFull);
        }
        if row.replicas.len() >= super::REPLICAS_MAX {
            return Err(RouteRejection::Full);
        }
        let session = new.session;
        let outcome = self.start_migration(kind, MigrationStep::CatchUp, next_id(), 0)?;
        // The replica stays inactive until its node has seen this row and sends `Join` again.
        let inactive = !mutant!("replica-activated-early");
        let session = if inactive { SessionId(0) } else { session };
        let node = node.to_owned();
        row.replicas.push(GroupReplica { node, session, in_sync: false });
        self.put_group(row);
        Ok(outcome)
    }

    fn request_switchover(&mut self, group: &str, node: &str) -> RouteOpResult {
        let mut row = self.find_group(group)?;
        let replica = row.replica(node).ok_or(RouteRejection::NoReplica)?;
        if !replica.in_sync {
            return Err(RouteRejection::NoReplica);
        }
        if !self.table().is_primary_candidate(replica) {
            return Err(RouteRejection::NotActive);
        }
        if row.successor != node {
            row.successor = node.to_owned();
            self.put_group(row);
        }
        Ok(self.done())
    }

    fn set_state(&mut self, name: &str, state: NodeState) -> RouteOpResult {
        let node = self.table().nodes.get(name).cloned().ok_or(RouteRejection::NoNode)?;
        if state == NodeState::Evacuating && node.state != NodeState::Active {
            // Decommissioning already implies evacuation.
            return if node.state == NodeState::Decommissioned {
                Err(RouteRejection::Decommissioned)
            } else {
                Ok(self.done())
            };
        }
        if node.state == state {
            return Ok(self.done());
        }
        if state == NodeState::Active
            && node.session.0 == 0
            && self.table().groups_of(name).next().is_none()
        {
            // The node will register again when it starts.
            self.remove_node(node.name);
        } else {
            self.put_node(NodeRow { state, ..node });
        }
        Ok(self.done())
    }

    fn decommission(&mut self, names: &[String]) -> RouteOpResult {
        let removed: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let mut nodes = Vec::new();
        for name in &removed {
            nodes.push(self.table().nodes.get(*name).cloned().ok_or(RouteRejection::NoNode)?);
        }
        let is_decommissioning = |node: &NodeRow| node.state == NodeState::Decommissioning;
        if self
            .table()
            .nodes
            .values()
            .any(|n| is_decommissioning(n) && !removed.contains(n.name.as_str()))
        {
            return Err(RouteRejection::DecommissionInProgress);
        }
        let (_, unplaceable) =
            Placement::new(self.table(), removed.iter().copied()).plan_replacements();
        if let Some(first) = unplaceable.first() {
            return Err(RouteRejection::TooFewNodes {
                group: first.number,
                count: unplaceable.len() as u32,
            });
        }
        for node in nodes {
            let empty = self.table().groups_of(&node.name).next().is_none();
            let state = if empty { NodeState::Decommissioned } else { NodeState::Decommissioning };
            if node.state != state && node.state != NodeState::Decommissioned {
                self.put_node(NodeRow { state, ..node });
            }
        }
        Ok(self.done())
    }

    fn abort(&mut self, id: u64) -> RouteOpResult {
        let Some(row) = self.table().migrations.get(&id).cloned() else {
            return if self.table().history.iter().any(|finished| finished.row.id == id) {
                Ok(self.done())
            } else {
                Err(RouteRejection::Stale)
            };
        };
        match row.step {
            MigrationStep::Cleanup => Err(RouteRejection::PastCutover),
            MigrationStep::Rollback => Ok(self.done()),
            MigrationStep::Replace => {
                let MigrationKind::Replica { node, .. } = &row.kind else {
                    return Err(RouteRejection::Stale);
                };
                if node.is_empty() {
                    self.finish_migration(row, MigrationOutcome::Aborted(AbortReason::Requested));
                } else {
                    // The new replica is in sync and may be primary by now, so it cannot simply be
                    // removed here. The group's primary completes the rollback with
                    // `RemoveReplica`.
                    self.put_migration(Migration { step: MigrationStep::Rollback, ..row });
                }
                Ok(self.done())
            }
            MigrationStep::Copy | MigrationStep::Fence | MigrationStep::CatchUp => {
                self.roll_back(row, AbortReason::Requested);
                Ok(self.done())
            }
        }
    }

    /// Aborts a migration that has not yet changed a shard's owner or the in-sync set, and removes
    /// the learner that it added, if any.
    pub(super) fn roll_back(&mut self, row: Migration, reason: AbortReason) {
        if let MigrationKind::Replica { group, node, .. } = &row.kind
            && let Some(mut group) = self.table().groups.get(group).cloned()
        {
            group.replicas.retain(|replica| replica.node != *node || replica.in_sync);
            self.put_group(group);
            self.finish_decommission(node);
        }
        self.finish_migration(row, MigrationOutcome::Aborted(reason));
    }

    fn accept_loss(&mut self, group: &str, node: &str) -> RouteOpResult {
        let mut row = self.find_group(group)?;
        if row.replicas.iter().any(|replica| replica.in_sync && replica.session.0 != 0) {
            // An in-sync replica is alive, so there is no need to lose data.
            let done = row.replica(node).is_some_and(|replica| replica.in_sync);
            return if done { Ok(self.done()) } else { Err(RouteRejection::InUse) };
        }
        if row.replica(node).is_none_or(|replica| replica.session.0 == 0) {
            return Err(RouteRejection::NoReplica);
        }
        for replica in &mut row.replicas {
            replica.in_sync = replica.node == node;
        }
        let number = row.number;
        self.put_group(row);
        self.finish_catch_up(number, node);
        Ok(self.done())
    }
}

/// Returns the number of in-sync replicas, not counting the replica on the given node.
pub(super) fn in_sync_without(group: &GroupRow, node: &str) -> usize {
    group.replicas.iter().filter(|replica| replica.in_sync && replica.node != node).count()
}
