//! The commands of `tenure group` and `tenure server`.

use super::progress::HOST_REPORTS;
use crate::base::FeatureLevel;
use crate::ledger::history::HistoryKind;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    GROUPS_MAX, GroupConfig, GroupId, GroupPhase, GroupProgress, GroupReplica, GroupRow,
    GroupSettings, GroupSpec, Migration, MigrationKind, MigrationOutcome, MigrationStep, NodeRow,
    NodeState, OperatorChoice, PromiseUse, REPLICAS_MAX, ReplicaChange, ReplicationMode,
    ReplicationOutcome, ReplicationRejection,
};

impl TableChange<'_> {
    pub(crate) fn create_group(&mut self, spec: &GroupSpec, token_jump: u64) -> ChangeResult {
        let table = self.table();
        if let Some(existing) = table.group(&spec.name) {
            return match existing.difference(spec) {
                _ if existing.is_dropping => Err(ReplicationRejection::Dropping),
                None => match &spec.primary {
                    // The retry overrides a better copy that has blocked the election.
                    Some(primary) if self.is_forced && existing.last_promotion.is_none() => {
                        self.name_primary(existing.clone(), primary)
                    }
                    _ => Ok(self.done()),
                },
                Some(_) => Err(ReplicationRejection::Exists),
            };
        }
        if table.groups.len() >= GROUPS_MAX || table.settings.groups_created == u32::MAX {
            return Err(ReplicationRejection::Full);
        }
        let hosts =
            spec.replicas.iter().filter_map(|name| table.nodes.get(name)?.spec.host(&spec.name));
        let some_lack = |mode| hosts.clone().any(|host| !host.modes.contains(&mode));
        let some_have = |mode| hosts.clone().any(|host| host.modes.contains(&mode));
        // The mode can never be changed, so one odd server must not decide it.
        if self.level() >= FeatureLevel(2)
            && !spec.config.has_mode()
            && let Some(mode) =
                ReplicationMode::ALL.iter().find(|&&mode| some_lack(mode) && some_have(mode))
        {
            return Err(ReplicationRejection::UnsupportedMode(*mode));
        }
        let mode = if some_lack(ReplicationMode::Sync) {
            ReplicationMode::Async
        } else {
            ReplicationMode::Sync
        };
        let id = GroupId(table.settings.groups_created + 1);
        let first_primary =
            spec.primary.as_ref().and_then(|name| table.nodes.get(name)?.spec.host(&spec.name));
        let mut row = GroupRow {
            id,
            name: spec.name.clone(),
            settings: GroupSettings::new(&spec.config, mode, spec.replicas.len() as u32),
            chosen_persistence: spec.config.value("persistence"),
            created_as: Box::new(spec.clone()),
            is_adopted: first_primary.is_some_and(|host| host.has_data),
            choice: spec
                .primary
                .clone()
                .map(|node| OperatorChoice::Primary { node, is_forced: self.is_forced }),
            ..GroupRow::default()
        };
        row.settings.check().map_err(ReplicationRejection::InvalidSettings)?;

        for name in &spec.replicas {
            row.replicas.push(self.new_replica(name, &row, false)?);
        }
        let shards = self.initial_shards(&row)?;
        let mut progress = GroupProgress { group: id, ..GroupProgress::default() };
        for node in table.nodes_of(&row) {
            progress.replicas.entry(node.name.clone()).or_default().last_known =
                node.spec.host(&row.name).and_then(|host| host.position);
        }
        if let Some(primary) = &spec.primary {
            self.check_choice(&row, &progress, primary)?;
        }
        *self.progress(id) = progress;
        if self.table().settings.groups_created == 0 {
            self.jump_tokens(self.last_token(), token_jump);
        }
        self.settings().groups_created += 1;
        self.set_phase(row, GroupPhase::Electing);
        if let Some(range) = shards {
            self.set_owner(range, id);
        }
        Ok(self.done())
    }

    /// Returns a new replica for `group` on the node `name`. Fails if that node cannot join the
    /// group.
    fn new_replica(
        &self,
        name: &str,
        group: &GroupRow,
        has_shards: bool,
    ) -> Result<GroupReplica, ReplicationRejection> {
        let node = self.table().nodes.get(name).filter(|node| node.session.is_some());
        let node = node.ok_or(ReplicationRejection::NoNode)?;
        if node.state != NodeState::Active {
            return Err(ReplicationRejection::NotActive);
        }
        if !node.may_replicate(&group.name) {
            return Err(ReplicationRejection::NotPermitted);
        }
        if has_shards && !node.spec.stores_shards() {
            return Err(ReplicationRejection::WrongHost);
        }
        node.spec.check_supports(&group.name, &group.settings)?;
        let load = self.table().replica_count(name) + node.drops.len();
        let has_capacity = load < node.spec.capacity();
        if node.is_dropping(&group.name) || !has_capacity && !node.drops.is_empty() {
            return Err(ReplicationRejection::StillDropping);
        }
        if !has_capacity {
            return Err(ReplicationRejection::NodeFull);
        }
        Ok(GroupReplica {
            node: name.to_owned(),
            session: node.session_in(&group.name),
            is_joining: group.promise_use() == PromiseUse::Possible,
            unproven_rev: Some(self.rev),
            ..GroupReplica::default()
        })
    }

    pub(crate) fn alter_group(&mut self, name: &str, config: &GroupConfig) -> ChangeResult {
        let mut row = self.find_group(name)?;
        let old = row.settings;
        let new = old.with(config);
        let chosen_persistence = config.value("persistence").or(row.chosen_persistence);
        if new == old && chosen_persistence == row.chosen_persistence {
            return Ok(self.done());
        }
        new.check().map_err(ReplicationRejection::InvalidSettings)?;
        if new.min_in_sync > old.min_in_sync && row.in_sync() < new.min_in_sync as usize {
            // The group would have fewer in-sync replicas than `min_in_sync`, which would stop all
            // writes.
            return Err(ReplicationRejection::TooFewInSync);
        }
        if new.lease_ttl > old.lease_ttl {
            self.table()
                .nodes_of(&row)
                .try_for_each(|node| node.spec.check_supports(name, &new))?;
        }
        // The bound only grows within an epoch, because the replicas may already lag by the old
        // limit. A bound of zero does not depend on the lag.
        if let Some(promotion) = &mut row.last_promotion
            && !promotion.max_loss.is_zero()
        {
            promotion.max_loss = promotion.max_loss.max(new.max_loss(promotion.lease_ttl));
        }
        row.settings = new;
        row.chosen_persistence = chosen_persistence;
        let id = row.id;
        self.put_group(row);
        self.evaluate_election(id);
        Ok(self.done())
    }

    pub(crate) fn drop_group(&mut self, name: &str) -> ChangeResult {
        let Some(group) = self.table().group(name).cloned() else { return Ok(self.done()) };
        let id = group.id;
        let table = self.table();
        let in_use = table.owned(id) != 0
            || table.replica_migration(id).is_some()
            || table.shard_migrations().any(|row| row.groups().contains(&id));
        if in_use {
            return Err(ReplicationRejection::InUse);
        }
        // A group that is about to complete a failover counts as serving.
        let is_serving =
            group.phase != GroupPhase::Electing || self.progress(id).enough_since.is_some();
        let is_running = group.replicas.iter().any(|replica| replica.session.is_some());
        if is_serving && is_running && !self.is_forced {
            return Err(ReplicationRejection::HasPrimary);
        }
        if group.may_still_serve(self.progress(id)) && !self.is_forced {
            return Err(ReplicationRejection::MayBeServing);
        }
        self.depose(GroupRow { is_dropping: true, ..group })
    }

    /// Removes a group that is being dropped. The lock keeps a new group of the same name from
    /// overlapping the old primary's lease, but not its promises. So this waits for proof that
    /// those have ended, for as long as a server could give it.
    pub(super) fn finish_drop(&mut self, group: &GroupRow) {
        let can_prove = group.replicas.iter().any(|r| r.session.is_some() && !r.is_joining);
        if can_prove && group.may_be_promised(self.progress(group.id)) {
            return;
        }
        self.record(group, group.event(HistoryKind::GroupDropped, None));
        self.remove_group(group.id);
        group.replicas.iter().for_each(|replica| self.release_replica(&replica.node, group));
    }

    pub(crate) fn change_replica(&mut self, group: &str, change: &ReplicaChange) -> ChangeResult {
        let mut row = self.find_group(group)?;
        if let Some(active) = self.table().replica_migration(row.id) {
            let same = active.replica_change() == Some(change);
            let id = active.id;
            return if same {
                if active.step == MigrationStep::Rollback {
                    // Repeating the command during a rollback resumes the replacement. An operator
                    // needs this if, for example, the old replica was lost after the abort.
                    let step = MigrationStep::Replace;
                    self.put_migration(Migration { step, ..active.clone() });
                }
                Ok(ReplicationOutcome::Migrating { id })
            } else {
                Err(ReplicationRejection::Busy { id })
            };
        }
        if change.removed().is_some_and(|old| row.replica(old).is_none()) {
            if self.is_completed(&row, change) {
                return Ok(self.done());
            }
            return Err(ReplicationRejection::NoReplica);
        }
        let kind = MigrationKind::Replica { group: row.id, change: change.clone() };
        let node = match change {
            ReplicaChange::Remove(old) => {
                if row.in_sync_without(old) < row.settings.min_in_sync as usize {
                    return Err(ReplicationRejection::TooFewInSync);
                }
                let id = self.next_migration_id();
                return self.start_migration(kind, MigrationStep::Replace, id, None);
            }
            ReplicaChange::Add(new) if row.replica(new).is_some() => return Ok(self.done()),
            ReplicaChange::Add(new) | ReplicaChange::Replace { new, .. } => new,
        };
        if row.replica(node).is_some() {
            return Err(ReplicationRejection::Exists);
        }
        let table = self.table();
        let id = row.id;
        let has_shards = table.owned(id) != 0 || table.imports(id).next().is_some();
        let replica = self.new_replica(node, &row, has_shards)?;
        if row.replicas.len() >= REPLICAS_MAX {
            return Err(ReplicationRejection::Full);
        }
        if row.previous_members.is_some() {
            return Err(ReplicationRejection::MembershipChanging);
        }
        if row.last_promotion.is_none() {
            // The group has never had a primary. The new replica would have no primary to catch up
            // with, and could win the first election.
            return Err(ReplicationRejection::NoPrimary);
        }
        self.check_overwrite(&row, node)?;
        let id = self.next_migration_id();
        let outcome = self.start_migration(kind, MigrationStep::CatchUp, id, None)?;
        row.set_replicas([row.replicas.as_slice(), &[replica]].concat());
        self.put_group(row);
        Ok(outcome)
    }

    /// Returns whether `change` is the last one that the group has completed.
    fn is_completed(&self, group: &GroupRow, change: &ReplicaChange) -> bool {
        let finished = self.table().history.iter().rev();
        let mut done =
            finished.filter(|f| f.end == MigrationOutcome::Done && f.row.group() == group.id);
        done.find_map(|finished| finished.row.replica_change()) == Some(change)
    }

    pub(crate) fn request_switchover(&mut self, mut row: GroupRow, node: &str) -> ChangeResult {
        let replica = row.replica(node).ok_or(ReplicationRejection::NoReplica)?;
        let is_forced = self.is_forced && self.level() >= HOST_REPORTS;
        let adds_force = is_forced && row.is_switchover_forced.is_none();
        match &row.phase {
            GroupPhase::Serving if row.incumbent().is_none() => {
                return Err(ReplicationRejection::NoPrimary);
            }
            // A switchover to the current primary withdraws the pending request.
            GroupPhase::Serving if row.is_last_primary(node) => {
                if row.successor.take().is_some() {
                    row.switchover_error = Some("the request was withdrawn".to_owned());
                    self.put_group(row);
                }
            }
            GroupPhase::Serving if !replica.in_sync => return Err(ReplicationRejection::NotInSync),
            GroupPhase::Serving if !self.table().is_eligible(&row, node) => {
                return Err(ReplicationRejection::NotEligible);
            }
            GroupPhase::Serving if !self.table().is_primary_candidate(&row, replica) => {
                return Err(ReplicationRejection::NotActive);
            }
            GroupPhase::Serving if row.successor.as_deref() == Some(node) && !adds_force => {}
            GroupPhase::Serving => {
                row.successor = Some(node.to_owned());
                row.is_switchover_forced = is_forced.then_some(true);
                row.switchover_error = None;
                self.put_group(row);
            }
            GroupPhase::Elected(elect) if elect.node == node => {}
            GroupPhase::Electing if row.is_new() => {
                return self.name_primary(row, node);
            }
            _ => return Err(ReplicationRejection::NoPrimary),
        }
        Ok(self.done())
    }

    pub(crate) fn set_state(&mut self, name: &str, state: NodeState) -> ChangeResult {
        let node = self.table().nodes.get(name).cloned().ok_or(ReplicationRejection::NoNode)?;
        if state == NodeState::Evacuating && node.state != NodeState::Active {
            // The node is already being evacuated, or is being or has been decommissioned.
            // Decommissioning includes evacuation.
            return if node.state == NodeState::Decommissioned {
                Err(ReplicationRejection::Decommissioned)
            } else {
                Ok(self.done())
            };
        }
        if node.state == state {
            return Ok(self.done());
        }
        if state == NodeState::Active
            && node.session.is_none()
            && self.table().groups_of(name).next().is_none()
        {
            // The node is not running and has no replicas, so remove its row. The node will
            // register again, as active, when it starts.
            self.remove_node(name);
        } else {
            self.put_node(NodeRow { state, ..node });
        }
        Ok(self.done())
    }

    pub(crate) fn decommission(&mut self, names: &[String]) -> ChangeResult {
        self.table().may_decommission(names)?;
        let mut has_changed = false;
        for name in names {
            let is_empty = self.table().replica_count(name) == 0;
            let state =
                if is_empty { NodeState::Decommissioned } else { NodeState::Decommissioning };
            let is_due =
                |node: &NodeRow| node.state != state && node.state != NodeState::Decommissioned;
            if self.table().nodes.get(name).is_some_and(is_due)
                && let Some(node) = self.edit_node(name)
            {
                node.state = state;
                has_changed = true;
            }
        }
        // That costs less than to find the servers of these nodes' groups.
        if has_changed {
            self.notify_all_hosts();
        }
        Ok(self.done())
    }
}

/// The part of a [`GroupSpec`] that does not match an existing group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpecDifference {
    Replicas,
    Primary,
    Settings,
}

impl GroupRow {
    /// Returns `None` if `spec` is a retry: it is identical to the request that created the group,
    /// and no later command has overridden it.
    pub(crate) fn difference(&self, spec: &GroupSpec) -> Option<SpecDifference> {
        // No `..`, so that a new field cannot be left out of the comparison.
        let GroupSpec { name: _, replicas, primary, config } = spec;
        let original = &self.created_as;
        if *replicas != original.replicas || *replicas != self.replica_names() {
            return Some(SpecDifference::Replicas);
        }
        if *primary != original.primary {
            return Some(SpecDifference::Primary);
        }
        if let Some(primary) = primary
            && self.last_promotion.is_none()
            && self.named_primary() != Some(primary)
        {
            return Some(SpecDifference::Primary);
        }
        if *config != original.config || self.settings.with(config) != self.settings {
            return Some(SpecDifference::Settings);
        }
        None
    }
}
