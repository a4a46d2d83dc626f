//! The steps of a shard migration, which the primaries of its two groups propose.

use crate::base::Token;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    GroupId, GroupReplica, GroupRow, Migration, MigrationKind, MigrationOp, MigrationOutcome,
    MigrationStep, ReplicaPosition, ReplicationMode, ReplicationRejection,
};

impl TableChange<'_> {
    /// Applies a step that the primary of `group` proposes.
    pub(crate) fn advance_migration(
        &mut self,
        id: u64,
        step: &MigrationOp,
        group: &GroupRow,
        epoch: Token,
    ) -> ChangeResult {
        let primary_epoch = Some(epoch);
        match step {
            MigrationOp::AcknowledgeFence { attempt } => {
                let is_fenced = |row: &&Migration| {
                    (row.target(), row.step, row.attempt)
                        == (group.id, MigrationStep::Fence, *attempt)
                };
                let row = self.table().migrations.get(&id).filter(is_fenced).cloned();
                let row = row.ok_or(ReplicationRejection::Stale)?;
                self.put_migration(Migration { target_epoch: primary_epoch, ..row });
                Ok(self.done())
            }
            MigrationOp::Fence { attempt } => {
                let row = self.owned_migration(id, group)?;
                match row.step {
                    MigrationStep::Copy if row.attempt == *attempt => {
                        self.put_progress(Migration {
                            step: MigrationStep::Fence,
                            primary_epoch,
                            ..row
                        });
                        Ok(self.done())
                    }
                    MigrationStep::Fence if row.attempt == *attempt => Ok(self.done()),
                    _ => Err(ReplicationRejection::Stale),
                }
            }
            MigrationOp::Unfence { attempt, note } => {
                let row = self.owned_migration(id, group)?;
                match row.step {
                    MigrationStep::Fence if row.attempt == *attempt => {
                        let step = MigrationStep::Copy;
                        let attempt = attempt + 1;
                        self.put_migration(Migration {
                            step,
                            attempt,
                            primary_epoch,
                            target_epoch: None,
                            note: Some(note.clone()),
                            ..row
                        });
                        Ok(self.done())
                    }
                    MigrationStep::Copy if row.attempt.checked_sub(1) == Some(*attempt) => {
                        Ok(self.done())
                    }
                    _ => Err(ReplicationRejection::Stale),
                }
            }
            MigrationOp::Cutover { attempt, target_epoch, position, pause } => {
                let row = self.check_cutover(id, *attempt, *target_epoch, group)?;
                let Some(mut row) = row else { return Ok(self.done()) };
                let MigrationKind::Shards { ranges, to, .. } = &row.kind else {
                    return Err(ReplicationRejection::Stale);
                };
                for range in ranges {
                    self.set_owner(*range, *to);
                }
                row.position = Some(*position);
                row.pause = Some(*pause);
                row.primary_epoch = primary_epoch;
                row.target_epoch = Some(*target_epoch);
                self.put_progress(Migration { step: MigrationStep::Cleanup, ..row });
                Ok(self.done())
            }
            MigrationOp::Progress { copied, total } => {
                let row = self.owned_migration(id, group)?;
                self.put_progress(Migration {
                    copied: *copied,
                    total: *total,
                    note: None,
                    primary_epoch,
                    ..row
                });
                Ok(self.done())
            }
            MigrationOp::CleanupDone => {
                let Ok(row) = self.owned_migration(id, group) else { return Ok(self.done()) };
                if row.step != MigrationStep::Cleanup {
                    return Err(ReplicationRejection::Stale);
                }
                self.finish_migration(row, MigrationOutcome::Done);
                Ok(self.done())
            }
        }
    }

    /// Validates a cutover. Returns the migration, or `None` if the cutover has already happened.
    fn check_cutover(
        &self,
        id: u64,
        attempt: u32,
        target_epoch: Token,
        group: &GroupRow,
    ) -> Result<Option<Migration>, ReplicationRejection> {
        let Ok(row) = self.owned_migration(id, group) else {
            let finished = self.table().finished_migration(id);
            return match finished.map(|finished| finished.end) {
                Some(MigrationOutcome::Done) => Ok(None),
                _ => Err(ReplicationRejection::Stale),
            };
        };
        if row.attempt != attempt {
            return Err(ReplicationRejection::Stale);
        }
        match row.step {
            MigrationStep::Cleanup => return Ok(None),
            MigrationStep::Fence => {}
            _ => return Err(ReplicationRejection::Stale),
        }
        if self.table().inconsistency(&row).is_some() {
            return Err(ReplicationRejection::SeveralGroups);
        }
        // The copy was confirmed by the target group's primary at `target_epoch`. If that group has
        // failed over since, its new primary has not confirmed the copy.
        let target = self.table().groups.get(&row.target()).and_then(GroupRow::primary);
        let current =
            target.filter(|promotion| !promotion.is_revoked).map(|promotion| promotion.epoch);
        if current != Some(target_epoch) {
            return Err(ReplicationRejection::NotPrimary { current });
        }
        if row.target_epoch != Some(target_epoch) {
            return Err(ReplicationRejection::Stale);
        }
        if !self.has_imports_on_all_replicas(row.target()) {
            return Err(ReplicationRejection::DegradedTarget);
        }
        Ok(Some(row))
    }

    /// Each copied batch has waited for the in-sync replicas or, in `async` mode, for the floor. A
    /// replica that was admitted a moment ago can still be behind the floor.
    fn has_imports_on_all_replicas(&self, id: GroupId) -> bool {
        let Some((group, progress)) =
            self.table().groups.get(&id).zip(self.replication.progress.get(&id))
        else {
            return false;
        };
        let has_floor = |replica: &GroupReplica| {
            progress.position(&replica.node).and_then(ReplicaPosition::log) >= progress.floor
        };
        group.is_fully_replicated()
            && (group.settings.mode == ReplicationMode::Sync
                || group.replicas.iter().all(has_floor))
    }
}
