//! Rows of the routing table. Snapshots, pages and change lists all use these row types.
//!
//! A *group* is a set of replicas that store the same shards. Its *in-sync* replicas have every
//! acknowledged write, and the others are *learners* (unrelated to Raft learners).
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner).

use std::collections::BTreeMap;

use serde::Serialize;

use crate::base::codec::{Decode, Encode};
use crate::base::{SessionId, Token};

/// An inclusive range of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
pub struct ShardRange {
    /// The first shard.
    pub first: u32,
    /// The last shard, inclusive.
    pub last: u32,
}

impl ShardRange {
    /// Returns the shards in the range.
    pub fn shards(self) -> std::ops::RangeInclusive<u32> {
        self.first..=self.last
    }

    /// Returns whether two ranges overlap.
    pub fn overlaps(self, other: ShardRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// Administrative state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node may become primary and may receive new replicas.
    #[default]
    Active,
    /// The node transfers its primary roles, and becomes primary only if no other replica can.
    Evacuating,
    /// The node is being decommissioned: it is evacuated, and its replicas migrate to other nodes.
    Decommissioning,
    /// The node is decommissioned. Its name cannot register again until an operator restores it.
    Decommissioned,
}

/// A node that can store replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct NodeRow {
    /// Node name, which is the name of its session.
    pub name: String,
    /// Session under which the node is registered; 0 after the session has ended.
    pub session: SessionId,
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Relative capacity; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups with a replica on this node; 0 for no limit.
    pub max_groups: u32,
    /// Random ID of the node's process.
    pub process: u64,
    /// Administrative state.
    pub state: NodeState,
    /// Table revision at which the row last changed.
    pub rev: u64,
}

impl NodeRow {
    /// Returns the node's zone; empty if it has none.
    pub fn zone(&self) -> &str {
        self.labels.get("zone").map_or("", String::as_str)
    }
}

/// A replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupReplica {
    /// Name of the node.
    pub node: String,
    /// Session under which the replica is active. 0 until the node has seen its assignment, and
    /// after the session has ended.
    pub session: SessionId,
    /// True if the replica has every acknowledged write. Otherwise it is a learner.
    pub in_sync: bool,
}

/// A replica group: nodes that store the same shards and replicate them among themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupRow {
    /// Group ID. IDs start at 1 and are never reused.
    pub number: u32,
    /// Name of the group.
    pub name: String,
    /// The replicas, in order of preference for becoming primary.
    pub replicas: Vec<GroupReplica>,
    /// Target number of replicas.
    pub size: u32,
    /// Minimum number of in-sync replicas required to acknowledge writes.
    pub min_in_sync: u32,
    /// True if replicas acknowledge a write only after persisting it. Otherwise a replica whose
    /// process restarts rejoins as a learner.
    pub durable: bool,
    /// Target node of a pending switchover; empty if none.
    pub successor: String,
    /// Table revision at which the row last changed.
    pub rev: u64,
}

impl GroupRow {
    /// Returns the replica on `node`.
    pub fn replica(&self, node: &str) -> Option<&GroupReplica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the number of in-sync replicas.
    pub fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.in_sync).count()
    }
}

/// What a migration moves.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationKind {
    /// Shards move from one group to another.
    Shards {
        /// The shards, in ascending order.
        ranges: Vec<ShardRange>,
        /// ID of the source group.
        from: u32,
        /// ID of the target group.
        to: u32,
    },
    /// A replica is added, removed or replaced.
    Replica {
        /// Group ID.
        group: u32,
        /// Node of the replica to add; empty for none.
        node: String,
        /// Node of the replica to remove; empty for none.
        replaces: String,
    },
}

/// Current step of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationStep {
    /// Shard migration: the data is being copied while the source still accepts writes.
    Copy,
    /// Shard migration: writes are paused while the remaining writes are copied.
    Fence,
    /// Shard migration: the target owns the shards, and the source is deleting its copy.
    Cleanup,
    /// Replica migration: the new replica is catching up.
    CatchUp,
    /// Replica migration: the new replica is in sync, and the old one is being removed.
    Replace,
    /// Replica migration: aborted after the new replica joined the in-sync set, so that replica is
    /// being removed again.
    Rollback,
}

impl MigrationStep {
    /// Returns the step's name as it appears in events and reports.
    pub(crate) fn as_str(self) -> &'static str {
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
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct Migration {
    /// Migration ID. Later migrations have higher IDs.
    pub id: u64,
    /// What is being migrated.
    pub kind: MigrationKind,
    /// Current step.
    pub step: MigrationStep,
    /// Number of the current cutover attempt, starting at 0.
    pub attempt: u32,
    /// Epoch of the primary that last updated the row.
    pub primary_epoch: Token,
    /// Epoch of the target's primary at cutover.
    pub target_epoch: Token,
    /// Source log position up to which the target has all writes.
    pub position: u64,
    /// Bytes copied so far.
    pub bytes: u64,
    /// Total bytes to copy, as estimated by the host.
    pub total: u64,
    /// Maximum write pause of the first cutover attempt, in ms; 0 for the source's `pause_ms`
    /// option.
    pub budget_ms: u32,
    /// Duration of the write pause at cutover, in microseconds.
    pub pause_us: u64,
    /// Ledger time at which the migration started, in ms.
    pub started_ms: u64,
    /// Ledger time of the last progress, in ms.
    pub progress_ms: u64,
    /// Human-readable status from the primary; empty if none.
    pub note: String,
    /// Table revision at which the row last changed.
    pub rev: u64,
}

impl Migration {
    /// Returns whether the migration can still be aborted: the source still owns the shards, or the
    /// old replica has not been removed.
    pub fn is_abortable(&self) -> bool {
        self.step != MigrationStep::Cleanup
    }

    /// Returns the ID of the group whose primary drives the migration.
    pub fn group(&self) -> u32 {
        match self.kind {
            MigrationKind::Shards { from, .. } => from,
            MigrationKind::Replica { group, .. } => group,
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
    Requested,
    /// The migration made no progress for too long.
    Stalled,
    /// The target is unreachable or has no primary.
    Unreachable,
    /// The remaining writes could not be copied within the maximum pause: the write rate is too
    /// high, or a single write takes too long.
    PauseExceeded,
    /// The host rejected the copy.
    Rejected,
}

/// Outcome of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationOutcome {
    /// The migration completed.
    Done,
    /// The migration was aborted and rolled back.
    Aborted(AbortReason),
}

/// A finished migration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct FinishedMigration {
    /// Final state of the migration.
    #[serde(flatten)]
    pub row: Migration,
    /// Outcome.
    pub end: MigrationOutcome,
    /// Ledger time at which the migration finished, in ms.
    pub ended_ms: u64,
}

/// Table-wide settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct RouteSettings {
    /// Number of shards; 0 until defined.
    pub shards: u32,
    /// True if the rebalancer balances load automatically.
    pub balance: bool,
    /// Highest group ID issued so far.
    pub last_group: u32,
    /// True from a forced recovery until an operator confirms the table. Meanwhile no group has a
    /// primary, and nothing is migrated or deleted.
    pub frozen: bool,
}

/// A row, or a tombstone for a deleted row.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteRow {
    /// The settings.
    Settings(RouteSettings),
    /// A node.
    Node(NodeRow),
    /// A group.
    Group(GroupRow),
    /// A migration in progress.
    Migration(Migration),
    /// A finished migration.
    Finished(FinishedMigration),
    /// A shard range and the ID of the group that owns it; 0 if unassigned.
    Shards(ShardRange, u32),
    /// Tombstone for a node that is no longer registered.
    NodeDeleted(String),
    /// Tombstone for a deleted group.
    GroupDeleted(u32),
    /// Tombstone for a migration that is no longer in progress.
    MigrationDeleted(u64),
    /// The table's revision. This is the last row of a snapshot.
    Revision(u64),
}

/// Pagination cursor: the position after which a page starts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PageCursor {
    /// After this node.
    Node(String),
    /// After this group.
    Group(u32),
    /// After this migration in progress.
    Migration(u64),
    /// After this finished migration.
    Finished(u64),
    /// After this shard.
    Shard(u32),
}
