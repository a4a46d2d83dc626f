//! Rows of the routing table. Snapshots and query results both use these row types.
//!
//! A *group* is a primary and its replicas. In `sync` mode, its *in-sync* replicas have every
//! acknowledged write. In `async` mode, they lag by at most the *lag limit* (the `lag_ms` option).
//! The other replicas are *learners* (unrelated to Raft learners).
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::group::position::ReplicaPosition;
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
    /// Each group whose primary is on the node switches over to another replica. The node can still
    /// win an election if its replica has the highest position, but it loses a tie to a replica on
    /// an active node that is not draining.
    Evacuating,
    /// The node is being decommissioned: it is evacuated, and its replicas migrate to other nodes.
    Decommissioning,
    /// The node is decommissioned. No process can register under its name until an operator
    /// restores the node.
    Decommissioned,
}

impl NodeState {
    /// Returns the lowercase name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Active => "active",
            NodeState::Evacuating => "evacuating",
            NodeState::Decommissioning => "decommissioning",
            NodeState::Decommissioned => "decommissioned",
        }
    }
}

/// Identifies the process that is registered under a node's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ProcessIdentity {
    /// Random ID of the process. It changes on a restart, but not when the same process opens a new
    /// session.
    pub id: u64,
    /// Identifies the current boot of the machine and the PID namespace; 0 if unknown.
    pub namespace: u64,
    /// Operating system process ID (PID) within that namespace. A later process on the same machine
    /// uses the PID to verify that the registered process has exited.
    pub pid: u32,
}

/// The last error of one of a host's callbacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CallbackError {
    /// Name of the callback.
    pub callback: String,
    /// The group for which it was called; empty if none.
    pub group: String,
    /// The error message.
    pub message: String,
    /// False if the callback has since succeeded for that group, or is no longer needed.
    pub is_failing: bool,
}

/// What a node declares when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeSpec {
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Relative capacity; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups with a replica on this node; 0 for no limit.
    pub max_groups: u32,
    /// Maximum number of shard ranges in a migration from or to this node; 0 for no limit.
    pub max_ranges: u32,
    /// The only group that the node can join, if its host cannot migrate shards. Empty for a host
    /// that can migrate shards.
    pub only_group: String,
    /// Time that the node has to record its promotion after it is elected, in ms.
    pub promotion_timeout_ms: u64,
    /// The node's process.
    pub process: ProcessIdentity,
    /// True if the node belongs to no group and may have data. It is then never assigned to a group
    /// automatically.
    pub has_data: bool,
    /// True while the process is draining or closing. It then transfers its primary roles.
    pub is_draining: bool,
    /// The last error of each callback that has ever failed in this process.
    pub errors: Vec<CallbackError>,
}

impl NodeSpec {
    /// Returns whether the host implements the callbacks that copy and delete shards.
    pub fn stores_shards(&self) -> bool {
        self.only_group.is_empty()
    }
}

/// A node that can store replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeRow {
    /// Node name, which is the name of its session.
    pub name: String,
    /// Session under which the node is registered; 0 after the session has ended.
    pub session: SessionId,
    /// What the node declared when it last registered.
    pub spec: NodeSpec,
    /// Administrative state.
    pub state: NodeState,
    /// Former groups whose data the node has yet to delete. The node cannot rejoin a group before
    /// it has deleted that group's data.
    pub drops: Vec<String>,
    /// Table revision at which the row last changed, ignoring changes to its callback errors.
    pub rev: u64,
}

impl NodeRow {
    /// Returns the node's zone; empty if it has none.
    pub fn zone(&self) -> &str {
        self.spec.labels.get("zone").map_or("", String::as_str)
    }

    /// Returns whether the node has yet to delete the data of its former replica of `group`.
    pub fn is_dropping(&self, group: &str) -> bool {
        self.drops.iter().any(|name| name == group)
    }
}

/// A replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupReplica {
    /// Name of the node.
    pub node: String,
    /// Session under which the node is registered; 0 after the session has ended.
    pub session: SessionId,
    /// True if the replica is in the in-sync set. Otherwise it is a learner.
    pub in_sync: bool,
    /// Table revision at which the replica last restarted, resynchronized or lost records; 0 if the
    /// primary has seen it catch up since.
    pub unproven_rev: u64,
}

impl GroupReplica {
    /// Returns whether the replica is known to still have every record that it has confirmed.
    pub fn is_proven(&self) -> bool {
        self.unproven_rev == 0
    }
}

/// When a group acknowledges a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationMode {
    /// A write is acknowledged once all in-sync replicas have it. A failover loses no acknowledged
    /// write.
    #[default]
    Sync,
    /// A write is acknowledged immediately. A failover can lose the latest writes, which span at
    /// most the lag limit plus one lease TTL.
    Async,
}

impl ReplicationMode {
    /// Returns `sync` or `async`.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicationMode::Sync => "sync",
            ReplicationMode::Async => "async",
        }
    }
}

/// How a replica was chosen to become primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PromotionCause {
    /// The replica won an election.
    Election {
        /// Upper bound on the time span of the lost writes, in ms; `None` if there is no bound.
        max_loss_ms: Option<u64>,
    },
    /// The previous primary handed over to the replica.
    Switchover {
        /// How long writes had been paused at the handover, in microseconds.
        pause_us: u64,
    },
}

/// A replica that has been chosen as primary and has not been promoted yet.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PrimaryElect {
    /// Name of the node.
    pub node: String,
    /// The only session that can acquire the group's lock; 0 if the replica's session or data has
    /// changed since the replica was chosen, or if it was not promoted in time.
    pub session: SessionId,
    /// The replica's position when it was chosen.
    pub position: ReplicaPosition,
    /// How it was chosen.
    pub cause: PromotionCause,
    /// Ledger time at which it was chosen, in ms.
    pub since_ms: u64,
}

/// The phase of a group's failover cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum GroupPhase {
    /// There is no primary. The replicas detach and report their positions.
    #[default]
    Electing,
    /// A replica has been chosen. It acquires the lease and then makes its database server the
    /// primary.
    Elected(PrimaryElect),
    /// [`GroupRow::primary`] has been promoted, and the other replicas follow it.
    Serving,
}

/// The rule by which a group's next primary is elected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ElectionBasis {
    /// The replica with the highest position wins, once enough replicas have reported.
    #[default]
    Positions,
    /// The group is new. A replica is elected once all replicas have reported that they are empty.
    AllEmpty,
    /// The group is new, and an operator has named the replica that has its data.
    FirstPrimary(String),
    /// An operator has named a replica, and accepts the loss of the writes that it lacks.
    AcceptedLoss(String),
    /// Like `Positions`, but an operator or `unclean_election` has accepted a data loss since the
    /// last promotion. The next failover event therefore reports no bound on the lost writes.
    Unclean,
}

/// A replica group: nodes that replicate one log among themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupRow {
    /// Group ID. IDs start at 1 and are never reused.
    pub number: u32,
    /// Name of the group.
    pub name: String,
    /// The replicas. An election chooses the replica with the highest position. It breaks a tie by
    /// preferring, in this order: a replica on an available node, the last primary, an in-sync
    /// replica, and the replica that is earlier in this list.
    pub replicas: Vec<GroupReplica>,
    /// Target number of replicas.
    pub size: u32,
    /// Minimum number of in-sync replicas required to acknowledge writes; 1 in `async` mode.
    pub min_in_sync: u32,
    /// When a write is acknowledged.
    pub mode: ReplicationMode,
    /// True if replicas confirm and report only what they have persisted.
    pub durable: bool,
    /// Unsafe option: if no safe election is possible, elect the furthest replica anyway.
    pub unclean_election: bool,
    /// Unsafe option: if no safe election is possible, assume that restarted replicas have lost no
    /// records.
    pub trust_restarted_disks: bool,
    /// The phase of the failover cycle.
    pub phase: GroupPhase,
    /// The *round*: the table revision at which the current phase started. It distinguishes this
    /// phase from earlier ones of the same kind.
    pub round: u64,
    /// The rule for the next election.
    pub basis: ElectionBasis,
    /// The last replica that was promoted; empty if none was.
    pub primary: String,
    /// Epoch of that promotion; 0 if there was none.
    pub epoch: Token,
    /// Upper bound on the time span of the writes that are lost if that primary fails, in ms.
    pub max_loss_ms: u64,
    /// In `async` mode, the group's replicas before the current membership change (the addition or
    /// removal of a replica); empty if no change is in progress.
    pub previous_members: Vec<String>,
    /// The smallest range that covers the shards of all past and current migrations into or out of
    /// the group. A replica may have data for shards that its group does not own. A migration can
    /// have left such data only inside this range. Outside the range, such data predates the group
    /// and is never deleted.
    pub migrated: Option<ShardRange>,
    /// Target node of a pending switchover; empty if none.
    pub successor: String,
    /// Why the last switchover failed; empty if it did not.
    pub switchover_error: String,
    /// Table revision at which the row last changed.
    pub rev: u64,
}

impl GroupRow {
    /// Returns the replica on `node`.
    pub fn replica(&self, node: &str) -> Option<&GroupReplica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the node names of the replicas.
    pub fn members(&self) -> Vec<String> {
        self.replicas.iter().map(|replica| replica.node.clone()).collect()
    }

    /// Returns the number of in-sync replicas.
    pub fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.in_sync).count()
    }

    /// Returns the promoted primary if the phase is `Serving`. Its lease may have just expired; to
    /// rule that out, compare the token of the group's lock with [`GroupRow::epoch`].
    pub fn serving(&self) -> Option<&str> {
        (self.phase == GroupPhase::Serving).then_some(&self.primary)
    }

    pub(super) fn mark_unproven(&mut self, node: &str, rev: u64) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.node == node) {
            replica.unproven_rev = rev;
        }
        self.void_election_of(node);
        if matches!(&self.basis, ElectionBasis::AcceptedLoss(named) if named == node) {
            // The operator chose this replica for the data that it had then. That data may have
            // changed, so discard the choice.
            self.basis = ElectionBasis::Unclean;
        }
    }

    /// Prevents the promotion of `node` if it has been elected. Called when the node's session or
    /// data has changed, because the election validated only the earlier state.
    pub(super) fn void_election_of(&mut self, node: &str) {
        if let GroupPhase::Elected(elect) = &mut self.phase
            && elect.node == node
        {
            elect.session = SessionId(0);
        }
    }

    /// Replaces the replicas, which starts a membership change in `async` mode.
    pub(super) fn set_replicas(&mut self, replicas: Vec<GroupReplica>) {
        if self.mode == ReplicationMode::Async && self.epoch.0 != 0 {
            self.previous_members = self.members();
        }
        self.replicas = replicas;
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
    /// Replica migration: the migration was aborted after the new replica had joined the in-sync
    /// set. The new replica is being removed again.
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
    /// Epoch of the target's primary that has acknowledged the current write pause; 0 if none has.
    pub target_epoch: Token,
    /// Source log offset up to which the target has all writes.
    pub position: u64,
    /// Amount of existing data copied so far, in the host's own unit.
    pub copied: u64,
    /// Estimated total amount of existing data, in the same unit.
    pub total: u64,
    /// Maximum write pause of the first cutover attempt, in ms. 0 selects the `pause_ms` option of
    /// the source group's primary.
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

    /// Returns the ID of the group that receives the shards or the replica.
    pub fn target(&self) -> u32 {
        match self.kind {
            MigrationKind::Shards { to, .. } => to,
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
    /// Set by a forced recovery (a restart of the cluster from a state that lacks later log
    /// entries), and cleared when an operator confirms the table. While it is set, no group has a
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
