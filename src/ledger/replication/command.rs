//! Dispatches the commands of operators and of the rebalancer, and the proposals of primaries.

use super::backlog::Sweep;
use super::change::TableChange;
use super::op::ChangeResult;
use super::{
    FailureKind, GroupId, GroupRow, Migration, MigrationStep, NodeState, PrimaryOp,
    ReplicationCommand, ReplicationRejection, group_of,
};
use crate::base::SessionId;
use crate::ledger::history::HistoryKind;
use crate::ledger::issued_leases::RequiredLock;

impl TableChange<'_> {
    /// Executes a command. If `expected` is set, the command is rejected if a row that it names has
    /// changed since that revision. For a shard migration, `has_primary` is true if the target
    /// group has a primary.
    pub(super) fn execute(
        &mut self,
        command: &ReplicationCommand,
        expected: Option<u64>,
        has_primary: bool,
    ) -> ChangeResult {
        if let Some(expected) = expected
            && let Some(rev) = self.latest_revision(command).filter(|rev| *rev > expected)
        {
            return Err(ReplicationRejection::Changed { rev });
        }
        if let ReplicationCommand::Switchover { group, node }
        | ReplicationCommand::AcceptLoss { group, node: Some(node) }
        | ReplicationCommand::Failover { group, to: Some(node), .. } = command
            && self.table().group(group).is_some_and(|row| self.table().is_forbidden(row, node))
        {
            return Err(ReplicationRejection::NotPermitted);
        }
        match command {
            ReplicationCommand::DefineShards { number, owners } => {
                self.define_shards(*number, owners)
            }
            ReplicationCommand::CreateGroup { spec, token_jump } => {
                self.create_group(spec, *token_jump)
            }
            ReplicationCommand::AlterGroup { group, config } => self.alter_group(group, config),
            ReplicationCommand::DropGroup(group) => self.drop_group(group),
            ReplicationCommand::Migrate { ranges, to, max_pause } => {
                self.migrate_shards(ranges, to, *max_pause, has_primary)
            }
            ReplicationCommand::ChangeReplica { group, change } => {
                self.change_replica(group, change)
            }
            ReplicationCommand::Switchover { group, node } => {
                let group = self.find_group(group)?;
                let progress = self.replication.progress.get(&group.id);
                if group.incumbent().is_some_and(|primary| primary.node != *node)
                    && group.successor.as_ref() != Some(node)
                    && progress.is_some_and(|progress| progress.is_lease_too_short(&group))
                    && !self.is_forced
                {
                    return Err(ReplicationRejection::LeaseTooShort);
                }
                self.request_switchover(group, node)
            }
            ReplicationCommand::Evacuate(node) => self.set_state(node, NodeState::Evacuating),
            ReplicationCommand::Restore(node) => self.set_state(node, NodeState::Active),
            ReplicationCommand::Decommission(nodes) => self.decommission(nodes),
            ReplicationCommand::Abort(id) => self.abort(*id),
            ReplicationCommand::AcceptLoss { group, node } => {
                self.accept_loss(group, node.as_deref())
            }
            ReplicationCommand::Failover { group, to, epoch } => {
                self.fail_over(group, to.as_ref(), *epoch)
            }
            ReplicationCommand::Pause(group) => self.set_paused(group, true),
            ReplicationCommand::Resume(group) => self.set_paused(group, false),
            ReplicationCommand::Balance(on) => {
                if self.table().settings.balance != *on {
                    self.settings().balance = *on;
                }
                Ok(self.done())
            }
            ReplicationCommand::Assign { .. } | ReplicationCommand::Confirm
                if !self.table().settings.frozen =>
            {
                Err(ReplicationRejection::NotFrozen)
            }
            ReplicationCommand::Assign { ranges, to } => self.assign(ranges, to),
            ReplicationCommand::Confirm => {
                self.unfreeze();
                // The replicas may have reported already.
                self.replication.backlog.sweep = Some(Sweep::Groups(GroupId::default()));
                Ok(self.done())
            }
        }
    }

    /// Returns the highest revision of the rows that a command names; `None` if it names none.
    fn latest_revision(&self, command: &ReplicationCommand) -> Option<u64> {
        let table = self.table();
        let group = |name: &str| table.group(name).map(|group| group.rev);
        let node = |name: &str| table.nodes.get(name).map(|node| node.rev);
        match command {
            ReplicationCommand::Migrate { ranges, to, .. } => {
                let owner = ranges.first().and_then(|range| table.owner(range.first));
                let from = owner.and_then(|owner| table.groups.get(&owner)).map(|group| group.rev);
                from.max(group(to))
            }
            ReplicationCommand::ChangeReplica { group: name, change } => {
                group(name).max(change.added().and_then(node)).max(change.removed().and_then(node))
            }
            ReplicationCommand::Switchover { group: name, node: new } => group(name).max(node(new)),
            ReplicationCommand::AcceptLoss { group: name, node: new }
            | ReplicationCommand::Failover { group: name, to: new, .. } => {
                group(name).max(new.as_deref().and_then(node))
            }
            ReplicationCommand::Pause(name) | ReplicationCommand::Resume(name) => group(name),
            ReplicationCommand::DropGroup(name) | ReplicationCommand::Assign { to: name, .. } => {
                group(name)
            }
            ReplicationCommand::AlterGroup { group: name, .. } => group(name),
            ReplicationCommand::Evacuate(name) | ReplicationCommand::Restore(name) => node(name),
            ReplicationCommand::Decommission(names) => {
                names.iter().filter_map(|name| node(name)).max()
            }
            ReplicationCommand::Abort(id) => table.migrations.get(id).map(|row| row.rev),
            ReplicationCommand::DefineShards { .. }
            | ReplicationCommand::CreateGroup { .. }
            | ReplicationCommand::Balance(_)
            | ReplicationCommand::Confirm => None,
        }
    }

    /// Applies an operation from `session`. `lock_check` tells whether it holds `lock`.
    pub(super) fn apply_primary_op(
        &mut self,
        lock: &RequiredLock,
        lock_check: Result<(), ReplicationRejection>,
        session: SessionId,
        step: &PrimaryOp,
    ) -> ChangeResult {
        let mut group = self.find_group(group_of(&lock.key).unwrap_or_default())?;
        // An election ends the epoch before it depends on the row, so the primary needs no lease.
        if !group.is_primary_session(session, lock.token) {
            lock_check?;
        }
        match step {
            PrimaryOp::Promoted { lease_ttl } => {
                self.record_promotion(group, session, lock.token, *lease_ttl)
            }
            // The lock's holder is the primary only from its promotion until its handover or
            // deposal.
            _ if group.incumbent().is_none() => Err(ReplicationRejection::Stale),
            // If the group's row has changed, a replica may have restarted or been excluded after
            // the primary saw it catch up.
            PrimaryOp::Admit { rev, .. }
            | PrimaryOp::ConfirmMembership { rev, .. }
            | PrimaryOp::HandOver { rev, .. }
            | PrimaryOp::SetPromisers { rev, .. }
                if group.rev != *rev =>
            {
                Err(ReplicationRejection::Changed { rev: group.rev })
            }
            PrimaryOp::Migrate { id, step } => {
                self.advance_migration(*id, step, &group, lock.token)
            }
            PrimaryOp::Abort { id, reason, note } => {
                let Ok(row) = self.owned_migration(*id, &group) else { return Ok(self.done()) };
                if !matches!(
                    row.step,
                    MigrationStep::Copy | MigrationStep::Fence | MigrationStep::CatchUp
                ) {
                    return Err(ReplicationRejection::PastCutover);
                }
                self.roll_back(
                    Migration { note: Some(note.clone()), primary_epoch: Some(lock.token), ..row },
                    *reason,
                );
                Ok(self.done())
            }
            PrimaryOp::Admit { node, .. } => self.admit(group, node),
            PrimaryOp::Exclude { node } => self.exclude(group, node),
            PrimaryOp::RemoveReplica(id) => self.remove_replica(*id, group),
            PrimaryOp::ConfirmMembership { holders, .. } => self.confirm_membership(group, holders),
            PrimaryOp::RequestSwitchover(node) => {
                let outcome = self.request_switchover(group.clone(), node)?;
                if group.successor.as_ref() != Some(node) && !group.is_last_primary(node) {
                    let reason = self.why_handing_over(&group);
                    let kind = HistoryKind::SwitchoverRequested;
                    self.record_switchover(&group, kind, node.clone(), reason);
                }
                Ok(outcome)
            }
            PrimaryOp::ReportLapse(lapse) => self.record_lapse(&group, *lapse),
            PrimaryOp::HandOver { position, last_write, pause, .. } => {
                self.hand_over(group, *position, *last_write, *pause)
            }
            PrimaryOp::CancelSwitchover(reason) => {
                if let Some(successor) = group.successor.take() {
                    group.record_failure(&successor, FailureKind::SlowCatchUp, self.now);
                    let kind = HistoryKind::SwitchoverFailed;
                    self.record_switchover(&group, kind, successor, reason.clone());
                    self.put_group(GroupRow { switchover_error: Some(reason.clone()), ..group });
                }
                Ok(self.done())
            }
            PrimaryOp::RaiseFloor { position, is_final, has_writes } => {
                self.secure_writes(group, *position, *is_final, *has_writes)
            }
            PrimaryOp::SetFault(fault) => {
                self.put_group(GroupRow { primary_fault: fault.clone(), ..group });
                Ok(self.done())
            }
            PrimaryOp::Resume => self.resume(group, session),
            PrimaryOp::SetPromisers { promisers, .. } => self.set_promisers(group, promisers),
            PrimaryOp::StepDown => self.step_down(group),
        }
    }
}
