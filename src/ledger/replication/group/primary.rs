//! Operations that a group's primary proposes: changes to its replicas and in-sync set, and
//! switchovers.

use std::time::Duration;

use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    AbortReason, FailureKind, GroupId, GroupPhase, GroupRow, LogPosition, Migration,
    MigrationOutcome, MigrationStep, PrimaryElect, PromotionCause, ReplicaPosition,
    ReplicationRejection,
};

impl TableChange<'_> {
    pub(crate) fn hand_over(
        &mut self,
        mut group: GroupRow,
        position: LogPosition,
        last_write: Option<LogPosition>,
        pause: Duration,
    ) -> ChangeResult {
        let successor = group.successor.as_ref().and_then(|node| group.replica(node));
        let successor = successor.ok_or(ReplicationRejection::NoReplica)?;
        let elect = PrimaryElect {
            node: successor.node.clone(),
            session: successor.session,
            position: ReplicaPosition::At(position),
            cause: PromotionCause::Switchover { pause },
            since: self.now,
        };
        self.end_writes(&group, last_write.unwrap_or(position), last_write.is_some());
        if group.primary_fault.is_some() {
            group.record_primary_failure(FailureKind::Interrupted, self.now);
            group.back_off(self.now);
        }
        self.set_phase(group, GroupPhase::Elected(elect));
        Ok(self.done())
    }

    /// Records the last write of a primary that gives up its role. If its successor fails, no
    /// replica without that write may take its place.
    fn end_writes(&mut self, group: &GroupRow, written: LogPosition, has_writes: bool) {
        let progress = self.progress(group.id);
        progress.epochs.end_writes(written, has_writes);
        progress.move_floor((!group.has_complete_replica()).then_some(written));
    }

    /// Makes the floor cover the writes of a primary that is closing.
    pub(crate) fn secure_writes(
        &mut self,
        group: GroupRow,
        position: LogPosition,
        is_final: bool,
        has_writes: bool,
    ) -> ChangeResult {
        if is_final {
            self.end_writes(&group, position, has_writes);
        } else {
            self.progress(group.id).move_floor(Some(position));
        }
        // A new revision makes the replicas report at short intervals.
        self.put_group(group);
        Ok(self.done())
    }

    pub(crate) fn confirm_membership(
        &mut self,
        mut group: GroupRow,
        holders: &[String],
    ) -> ChangeResult {
        let behind: Vec<String> =
            group.replica_names().into_iter().filter(|node| !holders.contains(node)).collect();
        if 2 * behind.len() >= group.replicas.len() {
            // At least half of the replicas lack some log records from before the membership
            // change. An `async` election needs reports from only half of the replicas, so these
            // replicas could elect a primary that lacks those records. Mark them as unproven, so
            // that the election does not count their reports toward that half. The change can then
            // complete without waiting for them, and the repair of a degraded group can continue.
            for node in behind {
                group.mark_unproven(&node, self.rev);
            }
        }
        self.put_group(GroupRow { previous_members: None, ..group });
        Ok(self.done())
    }

    pub(crate) fn admit(&mut self, mut group: GroupRow, node: &str) -> ChangeResult {
        group.replica_mut(node).ok_or(ReplicationRejection::NoReplica)?.admit();
        let id = group.id;
        self.put_group(group);
        self.finish_catch_up(id, node);
        Ok(self.done())
    }

    /// Advances the migration that added `replica`, now that this replica is in sync.
    pub(crate) fn finish_catch_up(&mut self, group: GroupId, replica: &str) {
        let Some(row) = self.table().replica_migration(group).cloned() else { return };
        let Some(change) = row.replica_change() else { return };
        if row.step != MigrationStep::CatchUp || change.added() != Some(replica) {
            return;
        }
        if change.removed().is_none() {
            self.finish_migration(row, MigrationOutcome::Done);
        } else {
            self.put_progress(Migration { step: MigrationStep::Replace, ..row });
        }
    }

    pub(crate) fn exclude(&mut self, mut group: GroupRow, node: &str) -> ChangeResult {
        if group.is_last_primary(node) {
            return Err(ReplicationRejection::IsPrimary);
        }
        let enough = group.in_sync_without(node) >= group.settings.min_in_sync as usize;
        let Some(replica) = group.replica_mut(node).filter(|replica| replica.in_sync) else {
            return Ok(self.done());
        };
        if !enough {
            return Err(ReplicationRejection::TooFewInSync);
        }
        replica.in_sync = false;
        self.raise_floor(&group);
        self.put_group(group);
        Ok(self.done())
    }

    pub(crate) fn remove_replica(&mut self, id: u64, mut group: GroupRow) -> ChangeResult {
        let Ok(row) = self.owned_migration(id, &group) else { return Ok(self.done()) };
        let removed = row.departing().ok_or(ReplicationRejection::Stale)?.to_owned();
        let outcome = match row.step {
            MigrationStep::Rollback => MigrationOutcome::Aborted(AbortReason::Requested),
            _ => MigrationOutcome::Done,
        };
        if group.is_last_primary(&removed) {
            return Err(ReplicationRejection::IsPrimary);
        }
        if group.in_sync_without(&removed) < group.settings.min_in_sync as usize {
            return Err(ReplicationRejection::TooFewInSync);
        }
        if group.previous_members.is_some() {
            return Err(ReplicationRejection::MembershipChanging);
        }
        group.set_replicas(group.replicas.iter().filter(|r| r.node != removed).cloned().collect());
        self.put_group(group.clone());
        self.finish_migration(row, outcome);
        self.release_replica(&removed, &group);
        Ok(self.done())
    }
}
