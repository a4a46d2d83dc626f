//! Migrations, which move replicas between nodes or shards between groups: their rows, and the
//! steps that both kinds share.

use std::time::Duration;

use serde::Serialize;

use super::change::TableChange;
use super::op::ChangeResult;
use super::{
    GroupId, GroupPhase, GroupReplica, GroupRow, MIGRATIONS_MAX, ReplicationOutcome,
    ReplicationRejection, ShardRange,
};
use crate::base::tagged::{Decode, Encode};
use crate::base::{LedgerTime, Token};

/// A change to the replicas of a group. Each string is the name of a node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicaChange {
    /// Adds a replica.
    #[n(0)]
    Add(#[n(0)] String),
    /// Removes a replica.
    #[n(1)]
    Remove(#[n(0)] String),
    /// Adds a replica, and removes another once the new one is in sync.
    #[n(2)]
    Replace {
        /// The replica to remove.
        #[n(0)]
        old: String,
        /// The replica to add.
        #[n(1)]
        new: String,
    },
}

impl ReplicaChange {
    /// Returns the node that receives a replica.
    pub fn added(&self) -> Option<&str> {
        match self {
            ReplicaChange::Add(new) | ReplicaChange::Replace { new, .. } => Some(new),
            ReplicaChange::Remove(_) => None,
        }
    }

    /// Returns the node whose replica is removed.
    pub fn removed(&self) -> Option<&str> {
        match self {
            ReplicaChange::Remove(old) | ReplicaChange::Replace { old, .. } => Some(old),
            ReplicaChange::Add(_) => None,
        }
    }
}

/// What a migration moves.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MigrationKind {
    /// Shards move from one group to another. The migration copies the data, *fences* the shards
    /// (pauses writes to them), and then *cuts over* (makes the target group their owner).
    #[n(0)]
    Shards {
        /// The shards, in ascending order.
        #[n(0)]
        ranges: Vec<ShardRange>,
        /// ID of the source group.
        #[n(1)]
        from: GroupId,
        /// ID of the target group.
        #[n(2)]
        to: GroupId,
    },
    /// A replica is added, removed or replaced.
    #[n(1)]
    Replica {
        /// Group ID.
        #[n(0)]
        group: GroupId,
        /// The change.
        #[n(1)]
        change: ReplicaChange,
    },
}

/// Current step of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationStep {
    /// Shard migration: the data is being copied while the source still accepts writes.
    #[n(0)]
    Copy,
    /// Shard migration: writes are paused while the remaining writes are copied.
    #[n(1)]
    Fence,
    /// Shard migration: the target owns the shards, and the source is deleting its copy.
    #[n(2)]
    Cleanup,
    /// Replica migration: the new replica is catching up.
    #[n(3)]
    CatchUp,
    /// Replica migration: the new replica is in sync, and the old one is being removed.
    #[n(4)]
    Replace,
    /// Replica migration: the migration was aborted after the new replica had joined the in-sync
    /// set. The new replica is being removed again.
    #[n(5)]
    Rollback,
}

impl MigrationStep {
    /// Returns the step's name as it appears in events and reports.
    pub fn as_str(self) -> &'static str {
        match self {
            MigrationStep::Copy => "copy",
            MigrationStep::Fence => "fence",
            MigrationStep::Cleanup => "cleanup",
            MigrationStep::CatchUp => "catch_up",
            MigrationStep::Replace => "replace",
            MigrationStep::Rollback => "rollback",
        }
    }
}

/// A migration in progress.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Migration {
    /// Migration ID. Later migrations have higher IDs.
    #[n(0)]
    pub id: u64,
    /// What is being migrated.
    #[n(1)]
    pub kind: MigrationKind,
    /// Current step.
    #[n(2)]
    pub step: MigrationStep,
    /// Number of the current cutover attempt, starting at 0.
    #[n(3)]
    pub attempt: u32,
    /// Epoch of the primary that last updated the row.
    #[n(4)]
    pub primary_epoch: Option<Token>,
    /// Epoch of the target's primary that has acknowledged the current write pause.
    #[n(5)]
    pub target_epoch: Option<Token>,
    /// Source log offset up to which the target had all writes at the cutover.
    #[n(6)]
    pub position: Option<u64>,
    /// Amount of existing data copied so far, in the host's own unit.
    #[n(7)]
    pub copied: u64,
    /// Estimated total amount of existing data, in the same unit.
    #[n(8)]
    pub total: u64,
    /// Maximum write pause of the first cutover attempt. `None` selects the `pause` option of the
    /// source group's primary.
    #[n(9)]
    pub max_pause: Option<Duration>,
    /// Duration of the write pause at cutover.
    #[n(10)]
    pub pause: Option<Duration>,
    /// Ledger time at which the migration started.
    #[n(11)]
    pub started_at: LedgerTime,
    /// Ledger time of the last progress.
    #[n(12)]
    pub progress_at: LedgerTime,
    /// Human-readable status from the primary.
    #[n(13)]
    pub note: Option<String>,
    /// Table revision at which the row last changed.
    #[n(14)]
    pub rev: u64,
}

impl Migration {
    /// Returns whether the migration can still be aborted: the source still owns the shards, or the
    /// old replica has not been removed.
    pub fn is_abortable(&self) -> bool {
        self.step != MigrationStep::Cleanup
    }

    /// Returns the ID of the group whose primary drives the migration.
    pub fn group(&self) -> GroupId {
        match self.kind {
            MigrationKind::Shards { from, .. } => from,
            MigrationKind::Replica { group, .. } => group,
        }
    }

    /// Returns the ID of the group that receives the shards or the replica.
    pub fn target(&self) -> GroupId {
        match self.kind {
            MigrationKind::Shards { to, .. } => to,
            MigrationKind::Replica { group, .. } => group,
        }
    }

    /// Returns the IDs of the source and the target, which are the same in a replica migration.
    pub fn groups(&self) -> [GroupId; 2] {
        [self.group(), self.target()]
    }

    /// Returns the change that a replica migration makes.
    pub fn replica_change(&self) -> Option<&ReplicaChange> {
        match &self.kind {
            MigrationKind::Shards { .. } => None,
            MigrationKind::Replica { change, .. } => Some(change),
        }
    }

    /// Returns the node whose replica the current step removes.
    pub fn departing(&self) -> Option<&str> {
        match self.step {
            MigrationStep::Replace => self.replica_change()?.removed(),
            MigrationStep::Rollback => self.replica_change()?.added(),
            _ => None,
        }
    }

    /// Returns the migrating shards; empty for a replica migration.
    pub fn ranges(&self) -> &[ShardRange] {
        match &self.kind {
            MigrationKind::Shards { ranges, .. } => ranges,
            MigrationKind::Replica { .. } => &[],
        }
    }
}

/// Reason for aborting a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AbortReason {
    /// A command aborted the migration.
    #[n(0)]
    Requested,
    /// The migration made no progress for too long.
    #[n(1)]
    Stalled,
    /// The target is unreachable or has no primary.
    #[n(2)]
    Unreachable,
    /// The remaining writes could not be copied within the maximum pause: the write rate is too
    /// high, or a single write takes too long.
    #[n(3)]
    PauseExceeded,
    /// The host rejected the copy.
    #[n(4)]
    Rejected,
}

/// Outcome of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationOutcome {
    /// The migration completed.
    #[n(0)]
    Done,
    /// The migration was aborted and rolled back.
    #[n(1)]
    Aborted(#[n(0)] AbortReason),
}

/// A finished migration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FinishedMigration {
    /// Final state of the migration.
    #[n(0)]
    pub row: Migration,
    /// Outcome.
    #[n(1)]
    pub end: MigrationOutcome,
    /// Ledger time at which the migration finished.
    #[n(2)]
    pub ended_at: LedgerTime,
}

impl TableChange<'_> {
    pub(super) fn start_migration(
        &mut self,
        kind: MigrationKind,
        step: MigrationStep,
        id: u64,
        max_pause: Option<Duration>,
    ) -> ChangeResult {
        if matches!(kind, MigrationKind::Shards { .. })
            && self.table().migrations.len() >= MIGRATIONS_MAX
        {
            return Err(ReplicationRejection::Full);
        }
        let now = self.now;
        self.put_migration(Migration {
            id,
            kind,
            step,
            attempt: 0,
            primary_epoch: None,
            target_epoch: None,
            position: None,
            copied: 0,
            total: 0,
            max_pause,
            pause: None,
            started_at: now,
            progress_at: now,
            note: None,
            rev: self.rev,
        });
        Ok(ReplicationOutcome::Migrating { id })
    }

    pub(super) fn abort(&mut self, id: u64) -> ChangeResult {
        let Some(row) = self.table().migrations.get(&id).cloned() else {
            return match self.table().finished_migration(id).map(|finished| finished.end) {
                Some(MigrationOutcome::Aborted(_)) => Ok(self.done()),
                Some(MigrationOutcome::Done) => Err(ReplicationRejection::PastCutover),
                None => Err(ReplicationRejection::Stale),
            };
        };
        match row.step {
            MigrationStep::Cleanup => Err(ReplicationRejection::PastCutover),
            MigrationStep::Rollback => Ok(self.done()),
            MigrationStep::Replace => {
                if matches!(row.replica_change(), Some(ReplicaChange::Remove(_))) {
                    self.finish_migration(row, MigrationOutcome::Aborted(AbortReason::Requested));
                } else {
                    // The new replica is in sync and may be primary by now, so it cannot simply be
                    // removed here. The group's primary completes the rollback with
                    // `RemoveReplica`.
                    self.put_migration(Migration { step: MigrationStep::Rollback, ..row });
                }
                Ok(self.done())
            }
            MigrationStep::CatchUp if self.is_new_replica_elected(&row) => {
                Err(ReplicationRejection::IsPrimary)
            }
            MigrationStep::Copy | MigrationStep::Fence | MigrationStep::CatchUp => {
                if let Some(node) = row.replica_change().and_then(ReplicaChange::added)
                    && let Some(group) = self.table().groups.get(&row.group())
                {
                    self.check_removal(group, node)?;
                }
                self.roll_back(row, AbortReason::Requested);
                Ok(self.done())
            }
        }
    }

    /// Returns whether an election has chosen the replica that a migration has added.
    fn is_new_replica_elected(&self, row: &Migration) -> bool {
        let phase = self.table().groups.get(&row.group()).map(|group| &group.phase);
        let added = row.replica_change().and_then(ReplicaChange::added);
        matches!(phase, Some(GroupPhase::Elected(elect)) if added == Some(&elect.node))
    }

    /// Aborts a migration that has not yet changed a shard's owner or the in-sync set, and removes
    /// the replica that it added, if any.
    pub(super) fn roll_back(&mut self, row: Migration, reason: AbortReason) {
        if let MigrationKind::Replica { group, change } = &row.kind
            && let Some(node) = change.added()
            && let Some(mut group) = self.table().groups.get(group).cloned()
        {
            let is_removed = |r: &GroupReplica| r.node == *node && !r.in_sync;
            if group.replicas.iter().any(is_removed) {
                // In `async` mode, `set_replicas` overwrites `previous_members`. That is safe even
                // if the membership change that added the replica is still in progress. Removing
                // the replica restores the previous membership, so the two memberships merely trade
                // places, and an election still needs reports from both.
                let remaining = group.replicas.iter().filter(|r| !is_removed(r)).cloned();
                group.set_replicas(remaining.collect());
                self.put_group(group.clone());
                self.release_replica(node, &group);
                self.evaluate_election(group.id);
            }
        }
        self.finish_migration(row, MigrationOutcome::Aborted(reason));
    }

    pub(super) fn put_progress(&mut self, row: Migration) {
        let progress_at = self.now;
        self.put_migration(Migration { progress_at, ..row });
    }

    /// Returns migration `id` if the primary of `group` drives that migration.
    pub(super) fn owned_migration(
        &self,
        id: u64,
        group: &GroupRow,
    ) -> Result<Migration, ReplicationRejection> {
        let row = self.table().migrations.get(&id).filter(|row| row.group() == group.id);
        row.cloned().ok_or(ReplicationRejection::Stale)
    }
}
