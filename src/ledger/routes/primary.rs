//! Operations that a group's primary proposes: migration steps and changes to the in-sync set.
//!
//! A *group* is a set of replicas that store the same shards. Its *in-sync* replicas have every
//! acknowledged write, and the others are *learners* (unrelated to Raft learners). The primary's
//! *epoch* is the fencing token of the group's lock.
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner).

use super::super::component::LockHolder;
use super::super::issued_leases::RequiredLock;
use super::command::in_sync_without;
use super::group_of;
use super::op::{PrimaryOp, RouteOpResult, RouteRejection};
use super::row::{
    AbortReason, GroupRow, Migration, MigrationKind, MigrationOutcome, MigrationStep, NodeRow,
    NodeState,
};
use super::state::RouteChange;
use crate::base::mutant::mutant;
use crate::base::{SessionId, Token};

impl RouteChange<'_> {
    /// Applies an operation from a group's primary: the node `name`, which holds `lock`. For a
    /// cutover, `target` is the current primary of the target group.
    pub(super) fn apply_primary_op(
        &mut self,
        lock: &RequiredLock,
        name: &str,
        step: &PrimaryOp,
        target: Option<LockHolder>,
        is_alive: &dyn Fn(SessionId) -> bool,
    ) -> RouteOpResult {
        let group = group_of(&lock.key).and_then(|group| self.table().group(group));
        let group = group.cloned().ok_or(RouteRejection::NoGroup)?;
        let primary_epoch = lock.token;
        match step {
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
            PrimaryOp::Progress { id, bytes, total, note } => {
                let row = self.owned_migration(*id, &group)?;
                let (bytes, total, note) = (*bytes, *total, note.clone());
                self.put_progress(Migration { bytes, total, note, primary_epoch, ..row });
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
            PrimaryOp::Admit { node, session, rev } => {
                // If the group's row has changed since the primary proposed this admission, the
                // replica may have been excluded in between and may have missed writes.
                if group.rev != *rev && !mutant!("stale-admission-accepted") {
                    return Err(RouteRejection::Stale);
                }
                self.admit(group, node, *session, is_alive)
            }
            PrimaryOp::Exclude { node } => self.exclude(group, name, node),
            PrimaryOp::RemoveReplica(id) => self.remove_replica(*id, group, name),
            PrimaryOp::ClearSuccessor => {
                if !group.successor.is_empty() {
                    self.put_group(GroupRow { successor: String::new(), ..group });
                }
                Ok(self.done())
            }
        }
    }

    fn put_progress(&mut self, row: Migration) {
        let progress_ms = self.now;
        self.put_migration(Migration { progress_ms, ..row });
    }

    /// Returns migration `id` if this group's primary drives it.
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
        Ok(Some(row))
    }

    fn admit(
        &mut self,
        mut group: GroupRow,
        node: &str,
        session: SessionId,
        is_alive: &dyn Fn(SessionId) -> bool,
    ) -> RouteOpResult {
        let replica = group.replicas.iter_mut().find(|m| m.node == node && m.session == session);
        let replica = replica.ok_or(RouteRejection::NoReplica)?;
        if session.0 == 0 || !is_alive(session) {
            return Err(RouteRejection::NoNode);
        }
        if !std::mem::replace(&mut replica.in_sync, true) {
            self.put_group(group.clone());
        }
        self.finish_catch_up(group.number, node);
        Ok(self.done())
    }

    /// Advances the migration that added `replica`, now that this replica is in sync.
    pub(super) fn finish_catch_up(&mut self, group: u32, replica: &str) {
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

    fn exclude(&mut self, mut group: GroupRow, primary: &str, node: &str) -> RouteOpResult {
        if node == primary {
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
        debug_assert!(group.in_sync() >= group.min_in_sync as usize, "the write quorum remains");
        self.put_group(group);
        Ok(self.done())
    }

    fn remove_replica(&mut self, id: u64, mut group: GroupRow, primary: &str) -> RouteOpResult {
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
        if removed == primary {
            return Err(RouteRejection::IsPrimary);
        }
        if in_sync_without(&group, &removed) < group.min_in_sync as usize {
            return Err(RouteRejection::TooFewInSync);
        }
        group.replicas.retain(|replica| replica.node != removed);
        self.put_group(group);
        self.finish_migration(row, outcome);
        self.finish_decommission(&removed);
        Ok(self.done())
    }

    /// Called after a node has lost a replica. Does nothing while the node has other replicas.
    /// Otherwise, a decommissioning node becomes decommissioned, and an active node without a
    /// session is deleted from the table.
    pub(super) fn finish_decommission(&mut self, name: &str) {
        if self.table().groups_of(name).next().is_some() {
            return;
        }
        let Some(node) = self.table().nodes.get(name).cloned() else { return };
        match node.state {
            NodeState::Decommissioning => {
                self.put_node(NodeRow { state: NodeState::Decommissioned, ..node })
            }
            NodeState::Active if node.session.0 == 0 => self.remove_node(node.name),
            _ => {}
        }
    }
}
