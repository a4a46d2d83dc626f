//! Routing table operations, queries and their results.
//!
//! A *group* is a set of replicas that store the same shards. Its *in-sync* replicas have every
//! acknowledged write, and the others are *learners* (unrelated to Raft learners). A replica is
//! *activated* when the table records its node's session for it, and only then can it become
//! primary.
//!
//! A shard migration copies the data, *fences* the shards (pauses writes to them), and then *cuts
//! over* (makes the target group their owner). After a forced recovery, the table is *frozen*: it
//! accepts only corrections until an operator confirms it.

use std::collections::BTreeMap;

use super::super::issued_leases::RequiredLock;
use super::row::{AbortReason, PageCursor, RouteRow, ShardRange};
use crate::base::codec::{Decode, Encode};
use crate::base::{SessionId, Token};

/// The groups whose data is still on a node's disk. Only the groups in which the node is in sync
/// matter.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RetainedData {
    /// No groups.
    Nothing,
    /// All groups except those with these IDs, at most [`MISSING_MAX`](super::MISSING_MAX).
    AllExcept(Vec<u32>),
}

impl RetainedData {
    /// Returns whether the host has the data of a group.
    pub fn includes(&self, group: u32) -> bool {
        matches!(self, RetainedData::AllExcept(missing) if !missing.contains(&group))
    }
}

/// An operation on the routing table.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOp {
    /// Registers the calling session's node, or updates its row.
    Join {
        /// Address at which the host's clients reach the node.
        address: String,
        /// Node labels.
        labels: BTreeMap<String, String>,
        /// Relative capacity; an ordinary node has 1000.
        weight: u32,
        /// Maximum number of groups with a replica on this node; 0 for no limit.
        max_groups: u32,
        /// Random process ID, which distinguishes a restart from a new session.
        process: u64,
        /// Table revision that the node has seen. Its replicas in groups that changed after this
        /// revision are not activated yet: the node may be about to delete the data of an earlier
        /// replica of the same group.
        seen_rev: u64,
        /// The groups whose data the host still has. In any other group, a restarted process
        /// rejoins as a learner, because its disk may have been replaced.
        data: RetainedData,
    },
    /// Executes a command from an operator or the rebalancer.
    Command {
        /// The command.
        command: RouteCommand,
        /// If set, the command is rejected if a row that it names has changed since this revision.
        expected: Option<u64>,
    },
    /// Applies a change proposed by a group's primary.
    Primary {
        /// The group's lock and the primary's epoch.
        lock: RequiredLock,
        /// The change.
        step: PrimaryOp,
    },
    /// Executes a command from the elected rebalancer. Only `Migrate`, `ChangeReplica`,
    /// `Switchover` and `Abort` are allowed.
    Rebalance {
        /// The [`super::BALANCER_KEY`] lock and its holder's token.
        lock: RequiredLock,
        /// The command.
        command: RouteCommand,
        /// Revision on which the command is based, as in [`RouteOp::Command`].
        expected: u64,
    },
}

/// Definition of a new group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupSpec {
    /// Group name, with the same syntax as a node ID.
    pub name: String,
    /// Nodes of the initial replicas, in order of preference for becoming primary.
    pub replicas: Vec<String>,
    /// Target number of replicas; 0 for the length of `replicas`.
    pub size: u32,
    /// Minimum number of in-sync replicas required to acknowledge writes; 0 for half of `size`,
    /// rounded up.
    pub min_in_sync: u32,
    /// True if replicas acknowledge a write only after persisting it.
    pub durable: bool,
    /// Unassigned shards to assign to the new group.
    pub ranges: Vec<ShardRange>,
}

/// A command that changes groups, shards or nodes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteCommand {
    /// Sets the number of shards, which cannot be changed afterwards.
    DefineShards(u32),
    /// Creates a group.
    CreateGroup(GroupSpec),
    /// Deletes a group that owns no shards.
    DropGroup(String),
    /// Migrates shards to a group.
    Migrate {
        /// The shards, in ascending order. All must have the same owner, or all be unassigned.
        ranges: Vec<ShardRange>,
        /// Name of the target group.
        to: String,
        /// Maximum write pause of the first cutover attempt, in ms; 0 for the source's `pause_ms`
        /// option.
        budget_ms: u32,
    },
    /// Adds, removes or replaces a replica of a group.
    ChangeReplica {
        /// Name of the group.
        group: String,
        /// Node of the replica to add; empty for none.
        node: String,
        /// Node of the replica to remove; empty for none.
        replaces: String,
    },
    /// Requests a switchover to an in-sync replica.
    Switchover {
        /// Name of the group.
        group: String,
        /// Node that is to become primary.
        node: String,
    },
    /// Evacuates a node: it transfers its primary roles, and from then on becomes primary only if
    /// no other replica can.
    Evacuate(String),
    /// Makes a node active again.
    Restore(String),
    /// Decommissions nodes: their primary roles and replicas move to other nodes.
    Decommission(Vec<String>),
    /// Aborts the migration with this ID.
    Abort(u64),
    /// Makes a learner the only in-sync replica after all in-sync replicas are lost, like Kafka's
    /// unclean leader election. Acknowledged writes may be lost.
    AcceptLoss {
        /// Name of the group.
        group: String,
        /// Node of the learner.
        node: String,
    },
    /// Enables or disables automatic load balancing.
    Balance(bool),
    /// Reassigns shards without migrating data. Allowed only to correct a frozen table.
    Assign {
        /// The shards, in ascending order.
        ranges: Vec<ShardRange>,
        /// Name of the group that has their data.
        to: String,
    },
    /// Confirms that a frozen table is correct, and unfreezes it.
    Confirm,
}

/// A change that a group's primary proposes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PrimaryOp {
    /// Fences the migrating shards, which pauses writes to them.
    Fence {
        /// Migration ID.
        id: u64,
        /// Cutover attempt number.
        attempt: u32,
    },
    /// Abandons a cutover attempt, so that writes resume at the source.
    Unfence {
        /// Migration ID.
        id: u64,
        /// Cutover attempt number.
        attempt: u32,
        /// Human-readable reason.
        note: String,
    },
    /// Cuts over: transfers ownership of the shards to the target group.
    Cutover {
        /// Migration ID.
        id: u64,
        /// Cutover attempt number.
        attempt: u32,
        /// Epoch of the target primary that confirmed the copy.
        target_epoch: Token,
        /// Source log position up to which the target has all writes.
        position: u64,
        /// Duration of the write pause, in microseconds.
        pause_us: u64,
    },
    /// Records the progress of a migration and resets its stall timer.
    Progress {
        /// Migration ID.
        id: u64,
        /// Bytes copied so far.
        bytes: u64,
        /// Total bytes to copy.
        total: u64,
        /// Human-readable status.
        note: String,
    },
    /// Completes a migration after the source has deleted its copy.
    CleanupDone(u64),
    /// Aborts a migration before its cutover.
    Abort {
        /// Migration ID.
        id: u64,
        /// Reason for the abort.
        reason: AbortReason,
        /// Human-readable explanation.
        note: String,
    },
    /// Admits a learner to the in-sync set.
    Admit {
        /// Node of the learner.
        node: String,
        /// The node's session.
        session: SessionId,
        /// Revision of the group's row on which the primary based this admission. The admission is
        /// rejected if the row has changed since.
        rev: u64,
    },
    /// Removes a replica from the in-sync set, so that writes no longer wait for it.
    Exclude {
        /// Node of the replica.
        node: String,
    },
    /// Removes the replica that this migration replaces or, after an abort, the one that it added.
    RemoveReplica(u64),
    /// Clears the group's switchover request, which has completed or been abandoned.
    ClearSuccessor,
}

/// Reason for rejecting an operation. A rejected operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteRejection {
    /// A row has changed since the revision on which the command is based.
    Changed {
        /// Current revision of that row.
        rev: u64,
    },
    /// The caller does not hold the required lock under this token or, for a cutover, the target
    /// group's primary has changed.
    NotPrimary {
        /// Token of the lock's current holder; 0 if none.
        current: Token,
    },
    /// The migration is at a different step or attempt, or no longer exists.
    Stale,
    /// A migration in progress involves the same shards, or changes the same group's replicas.
    Busy {
        /// ID of that migration.
        id: u64,
    },
    /// The command's shards belong to more than one group.
    SeveralGroups,
    /// The number of shards is already defined, or the requested number is out of range.
    Defined {
        /// Current number of shards; 0 if not defined.
        shards: u32,
    },
    /// No such shard.
    NoShard,
    /// No such group.
    NoGroup,
    /// The node is not registered or has no live session.
    NoNode,
    /// The node is not active.
    NotActive,
    /// The node has reached its maximum number of groups.
    NodeFull,
    /// The node has been decommissioned.
    Decommissioned,
    /// The group has no such replica, or the replica is not in sync.
    NoReplica,
    /// The node already has a replica of the group, or a different group has this name.
    Exists,
    /// The target group has no primary.
    NoPrimary,
    /// The group would have fewer than `min_in_sync` in-sync replicas.
    TooFewInSync,
    /// Too few nodes would remain to place the replicas of some groups.
    TooFewNodes {
        /// ID of the first such group.
        group: u32,
        /// Number of such groups.
        count: u32,
    },
    /// Other nodes are being decommissioned.
    DecommissionInProgress,
    /// The group to delete has shards or a migration, the shards for a new group already have an
    /// owner, or `AcceptLoss` names a group that has a live in-sync replica.
    InUse,
    /// The migration has already cut over.
    PastCutover,
    /// The replica is the group's primary.
    IsPrimary,
    /// A size limit of the table has been reached.
    Full,
    /// The table is frozen until an operator confirms it.
    Frozen,
    /// The table is not frozen.
    NotFrozen,
}

/// Result of an operation on the routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOutcome {
    /// The operation is complete.
    Done {
        /// Table revision after the operation.
        rev: u64,
    },
    /// A migration is in progress.
    Migrating {
        /// Migration ID.
        id: u64,
    },
    /// The operation was rejected and changed nothing.
    Rejected(RouteRejection),
}

pub(super) type RouteOpResult = Result<RouteOutcome, RouteRejection>;

/// A query of the routing table.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteQuery {
    /// One page of rows, in a fixed order, starting after the cursor; `None` for the first page.
    Page(Option<PageCursor>),
    /// Rows that have changed after this revision.
    Changes(u64),
    /// Human-readable descriptions of the groups that a command would leave with too few nodes.
    Rejections(RouteCommand),
    /// An empty page, which carries the table's revision.
    Revision,
}

/// A set of rows read from the routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RoutePage {
    /// Table revision at which the rows were read.
    pub rev: u64,
    /// Ledger time of the read, in ms.
    pub clock_ms: u64,
    /// The rows.
    pub rows: Vec<RouteRow>,
    /// Cursor for the next page; `None` on the last page.
    pub next: Option<PageCursor>,
}

/// Result of a [`RouteQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteQueryResult {
    /// One page, or all requested changes.
    Rows(RoutePage),
    /// The changes are too old or too large to return. The caller must read the whole table.
    Compacted,
    /// Human-readable messages.
    Messages(Vec<String>),
}
