//! Executes the commands that change the routing table. They come from operators and from the
//! *rebalancer*, which plans migrations automatically.
//!
//! A *group* is a primary and its replicas. A replica outside the group's in-sync set is a
//! *learner* (unrelated to Raft learners).
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner).

use std::collections::BTreeSet;

use super::group::placement::Placement;
use super::op::{
    GroupChange, GroupSpec, RouteCommand, RouteOpResult, RouteOutcome, RouteRejection,
};
use super::row::{
    AbortReason, ElectionBasis, GroupPhase, GroupReplica, GroupRow, Migration, MigrationKind,
    MigrationOutcome, MigrationStep, NodeRow, NodeState, ReplicationMode, ShardRange,
};
use super::state::RouteChange;
use super::{GROUPS_MAX, MIGRATIONS_MAX, REPLICAS_MAX, SHARDS_MAX};
use crate::base::mutant::mutant;
use crate::base::{NodeId, Token};

impl RouteChange<'_> {
    /// Executes a command. If `expected` is set, the command is rejected if a row that it names has
    /// changed since that revision. For a shard migration, `has_primary` is true if the target
    /// group has a primary. `next_id` allocates a migration ID.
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
            RouteCommand::AlterGroup(change) => self.alter_group(change),
            RouteCommand::DropGroup(group) => self.drop_group(group),
            RouteCommand::Migrate { ranges, to, budget_ms } => {
                self.migrate_shards(ranges, to, *budget_ms, has_primary, next_id)
            }
            RouteCommand::ChangeReplica { group, node, replaces } => {
                self.change_replica(group, node, replaces, next_id)
            }
            RouteCommand::Switchover { group, node } => {
                self.request_switchover(self.find_group(group)?, node)
            }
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

    /// Assigns shards to the group that has their data, after a forced recovery (a restart of the
    /// cluster from an outdated state). Aborts the migrations of these shards, because the
    /// recovered table may not show how far the migrations had progressed.
    fn assign(&mut self, ranges: &[ShardRange], to: &str) -> RouteOpResult {
        let group = self.find_shard_group(to)?.number;
        if ranges.iter().any(|range| range.last >= self.table().settings.shards) {
            return Err(RouteRejection::NoShard);
        }
        // Also abort migrations that are past cutover. The cleanup step of such a migration would
        // delete the data at the source group, which may be the group that now receives the shards.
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
            RouteCommand::AlterGroup(change) => group(&change.group),
            RouteCommand::Evacuate(name) | RouteCommand::Restore(name) => node(name),
            RouteCommand::Decommission(names) => names.iter().filter_map(|name| node(name)).max(),
            RouteCommand::Abort(id) => table.migrations.get(id).map(|row| row.rev),
            RouteCommand::DefineShards(_)
            | RouteCommand::CreateGroup(_)
            | RouteCommand::Balance(_)
            | RouteCommand::Confirm => None,
        }
    }

    /// Returns a group that can own shards.
    fn find_shard_group(&self, name: &str) -> Result<GroupRow, RouteRejection> {
        let group = self.find_group(name)?;
        if self.table().can_own_shards(&group) { Ok(group) } else { Err(RouteRejection::WrongHost) }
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
                && spec.mode == existing.mode
                && spec.durable.is_none_or(|durable| durable == existing.durable);
            if !same {
                return Err(RouteRejection::Exists);
            }
            // The group exists with the same settings, so this is a retry. Assign only the shards
            // that have no owner; shards that have since migrated to other groups stay there.
            if !spec.ranges.is_empty() && !table.can_own_shards(existing) {
                return Err(RouteRejection::WrongHost);
            }
            if spec.ranges.iter().any(|range| range.last >= table.settings.shards) {
                return Err(RouteRejection::NoShard);
            }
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
            || !spec.primary.is_empty() && !names.contains(&spec.primary)
        {
            return Err(RouteRejection::NoReplica);
        }
        let placement = Placement::new(table, []);
        let has_shards = !spec.ranges.is_empty();
        let replica = |name: &String| self.new_replica(name, &spec.name, has_shards, &placement);
        let replicas = spec.replicas.iter().map(replica).collect::<Result<Vec<_>, _>>()?;
        if has_shards && self.owner_of(&spec.ranges)? != 0 {
            return Err(RouteRejection::InUse);
        }
        let is_sync = spec.mode == ReplicationMode::Sync;
        let size = if spec.size == 0 { replicas.len() as u32 } else { spec.size };
        let default_min = if is_sync { size.div_ceil(2) } else { 1 };
        let row = GroupRow {
            number: table.settings.last_group + 1,
            name: spec.name.clone(),
            replicas,
            size,
            min_in_sync: if spec.min_in_sync == 0 { default_min } else { spec.min_in_sync },
            mode: spec.mode,
            durable: spec.durable.unwrap_or(is_sync),
            basis: match spec.primary.as_str() {
                "" => ElectionBasis::AllEmpty,
                primary => ElectionBasis::FirstPrimary(primary.to_owned()),
            },
            ..GroupRow::default()
        };
        check_settings(&row)?;
        let number = row.number;
        self.settings().last_group = number;
        self.set_phase(row, GroupPhase::Electing);
        for range in &spec.ranges {
            self.set_owner(*range, number);
        }
        Ok(self.done())
    }

    /// Returns a new learner for `group` on the node `name`. Fails if that node cannot join the
    /// group.
    fn new_replica(
        &self,
        name: &str,
        group: &str,
        has_shards: bool,
        placement: &Placement<'_>,
    ) -> Result<GroupReplica, RouteRejection> {
        let node = self.table().nodes.get(name).filter(|node| node.session.0 != 0);
        let node = node.ok_or(RouteRejection::NoNode)?;
        if node.state != NodeState::Active {
            return Err(RouteRejection::NotActive);
        }
        if !node.spec.stores_shards() && (has_shards || node.spec.only_group != group) {
            return Err(RouteRejection::WrongHost);
        }
        let has_capacity = placement.has_capacity(node);
        if node.is_dropping(group) || !has_capacity && !node.drops.is_empty() {
            return Err(RouteRejection::StillDropping);
        }
        if !has_capacity {
            return Err(RouteRejection::NodeFull);
        }
        let (node, session) = (name.to_owned(), node.session);
        Ok(GroupReplica { node, session, in_sync: false, unproven_rev: self.rev })
    }

    fn alter_group(&mut self, change: &GroupChange) -> RouteOpResult {
        let old = self.find_group(&change.group)?;
        let row = GroupRow {
            size: change.size.unwrap_or(old.size),
            min_in_sync: change.min_in_sync.unwrap_or(old.min_in_sync),
            unclean_election: change.unclean_election.unwrap_or(old.unclean_election),
            trust_restarted_disks: change
                .trust_restarted_disks
                .unwrap_or(old.trust_restarted_disks),
            ..old.clone()
        };
        check_settings(&row)?;
        if row.min_in_sync > old.min_in_sync && row.in_sync() < row.min_in_sync as usize {
            // The group would have fewer in-sync replicas than `min_in_sync`, which would stop all
            // writes.
            return Err(RouteRejection::TooFewInSync);
        }
        if row != old {
            self.put_group(row);
            self.evaluate_election(old.number);
        }
        Ok(self.done())
    }

    fn drop_group(&mut self, name: &str) -> RouteOpResult {
        let Some(group) = self.table().group(name).cloned() else { return Ok(self.done()) };
        let number = group.number;
        let uses_group = |row: &Migration| row.group() == number || row.target() == number;
        let in_use =
            self.table().owned(number) != 0 || self.table().migrations.values().any(uses_group);
        if in_use && !mutant!("group-in-use-dropped") {
            return Err(RouteRejection::InUse);
        }
        self.remove_group(number);
        group.replicas.iter().for_each(|replica| self.release_replica(&replica.node, &group));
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
            copied: 0,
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
        let to = self.find_shard_group(to)?;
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
        let source = self.table().groups.get(&from).unwrap_or(&to);
        let max = self.table().max_ranges(source).min(self.table().max_ranges(&to));
        if ranges.len() > max {
            return Err(RouteRejection::TooManyRanges { max: max as u32 });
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
        let outcome = self.start_migration(kind, MigrationStep::Copy, next_id(), budget_ms)?;
        self.record_migrated(to.number, ranges);
        self.record_migrated(from, ranges);
        Ok(outcome)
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
                    // Repeating the command during a rollback resumes the replacement. An operator
                    // needs this if, for example, the old replica was lost after the abort.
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
        let (table, number) = (self.table(), row.number);
        let has_shards = table.owned(number) != 0 || table.imports(number).next().is_some();
        let replica = self.new_replica(node, group, has_shards, &Placement::new(table, []))?;
        if row.replicas.len() >= REPLICAS_MAX {
            return Err(RouteRejection::Full);
        }
        if !row.previous_members.is_empty() {
            return Err(RouteRejection::MembershipChanging);
        }
        if row.epoch.0 == 0 {
            // The group has never had a primary. The new replica would have no primary to catch up
            // with, and could win the first election.
            return Err(RouteRejection::NoPrimary);
        }
        let outcome = self.start_migration(kind, MigrationStep::CatchUp, next_id(), 0)?;
        row.set_replicas([row.replicas.as_slice(), &[replica]].concat());
        self.put_group(row);
        Ok(outcome)
    }

    pub(super) fn request_switchover(&mut self, mut row: GroupRow, node: &str) -> RouteOpResult {
        let replica = row.replica(node).ok_or(RouteRejection::NoReplica)?;
        let number = row.number;
        match (&row.phase, &row.basis) {
            (GroupPhase::Serving, _) if row.primary == node && row.successor.is_empty() => {}
            (GroupPhase::Serving, _) if !replica.in_sync => return Err(RouteRejection::NotInSync),
            (GroupPhase::Serving, _) if !self.table().is_primary_candidate(replica) => {
                return Err(RouteRejection::NotActive);
            }
            (GroupPhase::Serving, _) if row.successor == node => {}
            (GroupPhase::Serving, _) => {
                // A switchover to the current primary cancels the pending switchover request.
                row.successor = if row.primary == node { String::new() } else { node.to_owned() };
                row.switchover_error.clear();
                self.put_group(row);
            }
            (GroupPhase::Elected(elect), _) if elect.node == node => {}
            (GroupPhase::Electing, ElectionBasis::AllEmpty | ElectionBasis::FirstPrimary(_)) => {
                row.basis = ElectionBasis::FirstPrimary(node.to_owned());
                self.put_group(row);
                self.evaluate_election(number);
            }
            _ => return Err(RouteRejection::NoPrimary),
        }
        Ok(self.done())
    }

    fn set_state(&mut self, name: &str, state: NodeState) -> RouteOpResult {
        let node = self.table().nodes.get(name).cloned().ok_or(RouteRejection::NoNode)?;
        if state == NodeState::Evacuating && node.state != NodeState::Active {
            // The node is already being evacuated, or is being or has been decommissioned.
            // Decommissioning includes evacuation.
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
            // The node is not running and has no replicas, so remove its row. The node will
            // register again, as active, when it starts.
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
            MigrationStep::CatchUp if self.is_learner_elected(&row) => {
                Err(RouteRejection::IsPrimary)
            }
            MigrationStep::Copy | MigrationStep::Fence | MigrationStep::CatchUp => {
                self.roll_back(row, AbortReason::Requested);
                Ok(self.done())
            }
        }
    }

    /// Returns whether an election has chosen the learner that a migration has added.
    fn is_learner_elected(&self, row: &Migration) -> bool {
        let phase = self.table().groups.get(&row.group()).map(|group| &group.phase);
        matches!(
            (&row.kind, phase),
            (MigrationKind::Replica { node, .. }, Some(GroupPhase::Elected(elect)))
                if elect.node == *node
        )
    }

    /// Aborts a migration that has not yet changed a shard's owner or the in-sync set, and removes
    /// the learner that it added, if any.
    pub(super) fn roll_back(&mut self, row: Migration, reason: AbortReason) {
        if let MigrationKind::Replica { group, node, .. } = &row.kind
            && let Some(mut group) = self.table().groups.get(group).cloned()
        {
            let is_removed = |r: &GroupReplica| r.node == *node && !r.in_sync;
            if group.replicas.iter().any(is_removed) {
                // In `async` mode, `set_replicas` overwrites `previous_members`. That is safe even
                // if the membership change that added the learner is still in progress. Removing
                // the learner restores the previous membership, so the two memberships merely trade
                // places, and an election still needs reports from both.
                let remaining = group.replicas.iter().filter(|r| !is_removed(r)).cloned();
                group.set_replicas(remaining.collect());
                self.put_group(group.clone());
                self.release_replica(node, &group);
                self.evaluate_election(group.number);
            }
        }
        self.finish_migration(row, MigrationOutcome::Aborted(reason));
    }
}

/// Checks that a group's settings are consistent with each other.
fn check_settings(group: &GroupRow) -> Result<(), RouteRejection> {
    let max_in_sync = if group.mode == ReplicationMode::Sync { group.size } else { 1 };
    let is_valid = (1..=REPLICAS_MAX as u32).contains(&group.size)
        && (1..=max_in_sync).contains(&group.min_in_sync)
        && (group.durable || !group.trust_restarted_disks);
    if is_valid { Ok(()) } else { Err(RouteRejection::InvalidSettings) }
}

/// Returns the number of in-sync replicas, not counting the replica on the given node.
pub(super) fn in_sync_without(group: &GroupRow, node: &str) -> usize {
    group.replicas.iter().filter(|replica| replica.in_sync && replica.node != node).count()
}
