//! Operations that a group's primary proposes: migration steps, changes to the in-sync set, and
//! switchovers.
//!
//! A *group* is a primary and its replicas. The primary's *epoch* is the fencing token of the
//! group's lock. A shard migration copies the data, *fences* the shards (pauses writes to them),
//! and then *cuts over* (makes the target group their owner).

use super::position::{LogPosition, ReplicaPosition};
use crate::base::mutant::mutant;
use crate::base::{SessionId, Token};
use crate::ledger::component::LockHolder;
use crate::ledger::history::HistoryKind;
use crate::ledger::issued_leases::RequiredLock;
use crate::ledger::replication::command::in_sync_without;
use crate::ledger::replication::group_of;
use crate::ledger::replication::op::{PrimaryOp, RouteOpResult, RouteRejection};
use crate::ledger::replication::row::{
    AbortReason, GroupPhase, GroupRow, Migration, MigrationKind, MigrationOutcome, MigrationStep,
    PrimaryElect, PromotionCause, ReplicationMode,
};
use crate::ledger::replication::state::RouteChange;

impl RouteChange<'_> {
    /// Applies an operation from `session`, which holds the group lock `lock`. For a cutover,
    /// `target` is the holder of the target group's lock.
    pub(crate) fn apply_primary_op(
        &mut self,
        lock: &RequiredLock,
        session: SessionId,
        step: &PrimaryOp,
        target: Option<LockHolder>,
    ) -> RouteOpResult {
        let mut group = self.find_group(group_of(&lock.key).unwrap_or_default())?;
        let primary_epoch = lock.token;
        match step {
            PrimaryOp::Promoted { max_loss_ms } => {
                self.record_promotion(group, (session, primary_epoch), *max_loss_ms)
            }
            // The lock's holder is the primary only from its promotion until its handover.
            _ if group.phase != GroupPhase::Serving => Err(RouteRejection::Stale),
            // If the group's row has changed, a replica may have restarted or been excluded after
            // the primary saw it catch up.
            PrimaryOp::Admit { rev, .. }
            | PrimaryOp::ConfirmMembership { rev, .. }
            | PrimaryOp::HandOver { rev, .. }
                if group.rev != *rev && !mutant!("stale-admission-accepted") =>
            {
                Err(RouteRejection::Changed { rev: group.rev })
            }
            PrimaryOp::AcknowledgeFence { id, attempt } => {
                let is_fenced = |row: &&Migration| {
                    (row.target(), row.step, row.attempt)
                        == (group.number, MigrationStep::Fence, *attempt)
                };
                let row = self.table().migrations.get(id).filter(is_fenced).cloned();
                let row = row.ok_or(RouteRejection::Stale)?;
                self.put_migration(Migration { target_epoch: primary_epoch, ..row });
                Ok(self.done())
            }
            PrimaryOp::Fence { id, attempt } => {
                let row = self.owned_migration(*id, &group)?;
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
                    _ => Err(RouteRejection::Stale),
                }
            }
            PrimaryOp::Unfence { id, attempt, note } => {
                let row = self.owned_migration(*id, &group)?;
                match row.step {
                    MigrationStep::Fence if row.attempt == *attempt => {
                        let (step, attempt) = (MigrationStep::Copy, attempt + 1);
                        self.put_migration(Migration {
                            step,
                            attempt,
                            primary_epoch,
                            target_epoch: Token(0),
                            note: note.clone(),
                            ..row
                        });
                        Ok(self.done())
                    }
                    MigrationStep::Copy if row.attempt.checked_sub(1) == Some(*attempt) => {
                        Ok(self.done())
                    }
                    _ => Err(RouteRejection::Stale),
                }
            }
            PrimaryOp::Cutover { id, attempt, target_epoch, position, pause_us } => {
                let row = self.check_cutover(*id, *attempt, *target_epoch, &group, target)?;
                let Some(mut row) = row else { return Ok(self.done()) };
                let MigrationKind::Shards { ranges, to, .. } = &row.kind else {
                    return Err(RouteRejection::Stale);
                };
                for range in ranges {
                    self.set_owner(*range, *to);
                }
                (row.position, row.pause_us) = (*position, *pause_us);
                (row.primary_epoch, row.target_epoch) = (primary_epoch, *target_epoch);
                self.put_progress(Migration { step: MigrationStep::Cleanup, ..row });
                Ok(self.done())
            }
            PrimaryOp::Progress { id, copied, total, note } => {
                let row = self.owned_migration(*id, &group)?;
                let (copied, total, note) = (*copied, *total, note.clone());
                self.put_progress(Migration { copied, total, note, primary_epoch, ..row });
                Ok(self.done())
            }
            PrimaryOp::CleanupDone(id) => {
                let Ok(row) = self.owned_migration(*id, &group) else { return Ok(self.done()) };
                if row.step != MigrationStep::Cleanup {
                    return Err(RouteRejection::Stale);
                }
                self.finish_migration(row, MigrationOutcome::Done);
                Ok(self.done())
            }
            PrimaryOp::Abort { id, reason, note } => {
                let Ok(row) = self.owned_migration(*id, &group) else { return Ok(self.done()) };
                if !matches!(
                    row.step,
                    MigrationStep::Copy | MigrationStep::Fence | MigrationStep::CatchUp
                ) {
                    return Err(RouteRejection::PastCutover);
                }
                self.roll_back(Migration { note: note.clone(), primary_epoch, ..row }, *reason);
                Ok(self.done())
            }
            PrimaryOp::Admit { node, .. } => self.admit(group, node),
            PrimaryOp::Exclude { node } => self.exclude(group, node),
            PrimaryOp::RemoveReplica(id) => self.remove_replica(*id, group),
            PrimaryOp::ConfirmMembership { holders, .. } => self.confirm_membership(group, holders),
            PrimaryOp::RequestSwitchover(node) => self.request_switchover(group, node),
            PrimaryOp::HandOver { position, pause_us, .. } => {
                self.hand_over(group, *position, *pause_us)
            }
            PrimaryOp::CancelSwitchover(reason) => {
                let successor = std::mem::take(&mut group.successor);
                if !successor.is_empty() {
                    let (kind, reason) = (HistoryKind::SwitchoverFailed, reason.clone());
                    self.record_event(&group, kind, (&successor, primary_epoch), reason.clone());
                    self.put_group(GroupRow { switchover_error: reason, ..group });
                }
                Ok(self.done())
            }
            PrimaryOp::RaiseFloor { position, is_final } => {
                let progress = self.progress(group.number);
                progress.floor = progress.floor.max(Some(*position));
                if *is_final {
                    // The next primary will have every write.
                    self.put_group(GroupRow { max_loss_ms: 0, ..group });
                }
                Ok(self.done())
            }
        }
    }

    fn hand_over(
        &mut self,
        group: GroupRow,
        position: LogPosition,
        pause_us: u64,
    ) -> RouteOpResult {
        let successor = group.replica(&group.successor).ok_or(RouteRejection::NoReplica)?;
        let elect = PrimaryElect {
            node: successor.node.clone(),
            session: successor.session,
            position: ReplicaPosition::At(position),
            cause: PromotionCause::Switchover { pause_us },
            since_ms: self.now,
        };
        if group.mode == ReplicationMode::Async {
            // If the successor fails before its promotion, no lagging replica may take its place.
            // Raising the floor prevents that, because no replica behind the floor is elected
            // automatically.
            let progress = self.progress(group.number);
            progress.floor = progress.floor.max(Some(position));
        }
        self.set_phase(group, GroupPhase::Elected(elect));
        Ok(self.done())
    }

    fn confirm_membership(&mut self, mut group: GroupRow, holders: &[String]) -> RouteOpResult {
        let behind: Vec<String> =
            group.members().into_iter().filter(|node| !holders.contains(node)).collect();
        if 2 * behind.len() >= group.replicas.len() {
            // At least half of the replicas lack some log records from before the membership
            // change. An `async` election needs reports from only half of the replicas, so these
            // replicas could elect a primary that lacks those records. Mark them as unproven, so
            // that the election does not count their reports toward that half. The change can then
            // complete without waiting for them, and the repair of a degraded group can continue.
            for node in behind {
                group.mark_unproven(&node, self.rev);
                self.progress(group.number).replicas.entry(node).or_default().before_restart = None;
            }
        }
        self.put_group(GroupRow { previous_members: Vec::new(), ..group });
        Ok(self.done())
    }

    fn put_progress(&mut self, row: Migration) {
        let progress_ms = self.now;
        self.put_migration(Migration { progress_ms, ..row });
    }

    /// Returns migration `id` if the primary of `group` drives that migration.
    fn owned_migration(&self, id: u64, group: &GroupRow) -> Result<Migration, RouteRejection> {
        let row = self.table().migrations.get(&id).filter(|row| row.group() == group.number);
        row.cloned().ok_or(RouteRejection::Stale)
    }

    /// Validates a cutover. Returns the migration, or `None` if the cutover has already happened.
    fn check_cutover(
        &self,
        id: u64,
        attempt: u32,
        target_epoch: Token,
        group: &GroupRow,
        target: Option<LockHolder>,
    ) -> Result<Option<Migration>, RouteRejection> {
        let Ok(row) = self.owned_migration(id, group) else {
            let finished = self.table().history.iter().find(|finished| finished.row.id == id);
            return match finished.map(|finished| finished.end) {
                Some(MigrationOutcome::Done) => Ok(None),
                _ => Err(RouteRejection::Stale),
            };
        };
        let same = row.attempt == attempt || mutant!("stale-attempt-cuts-over");
        match row.step {
            MigrationStep::Cleanup if same => return Ok(None),
            MigrationStep::Fence if same => {}
            _ => return Err(RouteRejection::Stale),
        }
        if self.table().inconsistency(&row).is_some() {
            return Err(RouteRejection::SeveralGroups);
        }
        // The copy was confirmed by the target group's primary at `target_epoch`. If that group has
        // failed over since, its new primary has not confirmed the copy.
        let current = target.map_or(Token(0), |primary| primary.token);
        if current != target_epoch && !mutant!("cutover-with-stale-target-epoch") {
            return Err(RouteRejection::NotPrimary { current });
        }
        if row.target_epoch != target_epoch && !mutant!("cutover-with-stale-target-epoch") {
            return Err(RouteRejection::Stale);
        }
        Ok(Some(row))
    }

    fn admit(&mut self, mut group: GroupRow, node: &str) -> RouteOpResult {
        let replica = group.replicas.iter_mut().find(|replica| replica.node == node);
        let replica = replica.ok_or(RouteRejection::NoReplica)?;
        (replica.in_sync, replica.unproven_rev) = (true, 0);
        let number = group.number;
        self.progress(number).replicas.entry(node.to_owned()).or_default().before_restart = None;
        self.put_group(group);
        self.finish_catch_up(number, node);
        Ok(self.done())
    }

    /// Advances the migration that added `replica`, now that this replica is in sync.
    pub(crate) fn finish_catch_up(&mut self, group: u32, replica: &str) {
        let Some(row) = self.table().replica_migration(group).cloned() else { return };
        let MigrationKind::Replica { node, replaces, .. } = &row.kind else { return };
        if row.step != MigrationStep::CatchUp || node != replica {
            return;
        }
        if replaces.is_empty() {
            self.finish_migration(row, MigrationOutcome::Done);
        } else {
            self.put_progress(Migration { step: MigrationStep::Replace, ..row });
        }
    }

    fn exclude(&mut self, mut group: GroupRow, node: &str) -> RouteOpResult {
        if node == group.primary {
            return Err(RouteRejection::IsPrimary);
        }
        let enough = in_sync_without(&group, node) >= group.min_in_sync as usize;
        let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) else {
            return Ok(self.done());
        };
        if !replica.in_sync {
            return Ok(self.done());
        }
        if !enough && !mutant!("too-few-in-sync") {
            return Err(RouteRejection::TooFewInSync);
        }
        replica.in_sync = false;
        self.raise_floor(&group);
        self.put_group(group);
        Ok(self.done())
    }

    fn remove_replica(&mut self, id: u64, mut group: GroupRow) -> RouteOpResult {
        let Ok(row) = self.owned_migration(id, &group) else { return Ok(self.done()) };
        let MigrationKind::Replica { node, replaces, .. } = &row.kind else {
            return Err(RouteRejection::Stale);
        };
        let (removed, outcome) = match row.step {
            MigrationStep::Replace => (replaces.clone(), MigrationOutcome::Done),
            MigrationStep::Rollback => {
                (node.clone(), MigrationOutcome::Aborted(AbortReason::Requested))
            }
            _ => return Err(RouteRejection::Stale),
        };
        if removed == group.primary {
            return Err(RouteRejection::IsPrimary);
        }
        if in_sync_without(&group, &removed) < group.min_in_sync as usize {
            return Err(RouteRejection::TooFewInSync);
        }
        if !group.previous_members.is_empty() {
            return Err(RouteRejection::MembershipChanging);
        }
        group.set_replicas(group.replicas.iter().filter(|r| r.node != removed).cloned().collect());
        self.put_group(group.clone());
        self.finish_migration(row, outcome);
        self.release_replica(&removed, &group);
        Ok(self.done())
    }
}
