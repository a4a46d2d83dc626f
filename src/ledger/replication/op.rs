//! Routing table operations, queries and their results.

use std::time::Duration;

use super::super::issued_leases::RequiredLock;
use super::{
    AbortReason, GroupConfig, GroupId, GroupProgress, LogPosition, NodeSpec, PageCursor,
    ReplicaChange, ReplicaPosition, ReplicationMode, RouteRow, SettingsConflict, ShardRange,
};
use crate::base::codec::{Decode, Encode};
use crate::base::{LedgerTime, Token};

/// A replica's report of its log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PositionReport {
    /// Group ID.
    pub group: GroupId,
    /// The position.
    pub position: ReplicaPosition,
    /// The election round ([`super::GroupRow::round`]) in which the replica detached (stopped
    /// replicating). The replica read its position after detaching. `None` if the report does not
    /// count in an election.
    pub detached_in: Option<u64>,
    /// True if the replica has lost records or started a resynchronization since its last report.
    pub has_regressed: bool,
}

/// An operation on the routing table.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOp {
    /// Registers the calling session's node, or updates its row.
    Join {
        /// What the node declares.
        spec: NodeSpec,
        /// ID of the previously registered process, if the caller has verified that the previous
        /// process has exited.
        exited: Option<u64>,
    },
    /// Clears the registration of the process with this ID.
    Leave(u64),
    /// Records that the calling node has deleted its data for the named group, which the node has
    /// left.
    Dropped(String),
    /// Records the calling node's log positions.
    Report {
        /// ID of the reporting process.
        process: u64,
        /// Sequence number of the report. It increases with each report of the process, so that the
        /// ledger can ignore a delayed report.
        seq: u64,
        /// Table revision that the node has seen.
        seen_rev: u64,
        /// One report per group.
        reports: Vec<PositionReport>,
    },
    /// Starts an election in a group whose lease is free.
    OpenElection {
        /// Group ID.
        group: GroupId,
        /// The group's `round` (the table revision at which its current phase started), as the
        /// caller saw it. The operation does nothing if the round has changed.
        round: u64,
    },
    /// Executes a command from an operator or the rebalancer.
    Command {
        /// The command.
        command: RouteCommand,
        /// The table revision on which the command is based; `None` skips the check. The command is
        /// rejected if a row that it names has changed since that revision.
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

    /// The first primary: the replica whose existing data replaces that of the other replicas. If
    /// no replica is named, the group elects a primary only once every replica has reported that it
    /// has no data.
    pub primary: Option<String>,
    /// Unassigned shards to assign to the new group.
    pub shards: Vec<ShardRange>,
    /// The settings that differ from their defaults.
    pub config: GroupConfig,
}

impl GroupSpec {
    /// Defines a group with default settings, no data and no shards.
    pub fn new(name: &str, replicas: impl IntoIterator<Item = impl Into<String>>) -> GroupSpec {
        let replicas = replicas.into_iter().map(Into::into).collect();
        GroupSpec { name: name.to_owned(), replicas, ..GroupSpec::default() }
    }
}

/// A command that changes groups, shards or nodes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteCommand {
    /// Sets the number of shards, which cannot be changed afterwards.
    DefineShards(u32),
    /// Creates a group.
    CreateGroup(GroupSpec),
    /// Changes the settings of a group.
    AlterGroup {
        /// Name of the group.
        group: String,
        /// The new values.
        config: GroupConfig,
    },
    /// Deletes a group that owns no shards.
    DropGroup(String),
    /// Migrates shards to a group.
    Migrate {
        /// The shards, in ascending order. All must have the same owner, or all be unassigned.
        ranges: Vec<ShardRange>,
        /// Name of the target group.
        to: String,
        /// See [`super::Migration::max_pause`].
        max_pause: Option<Duration>,
    },
    /// Adds, removes or replaces a replica of a group.
    ChangeReplica {
        /// Name of the group.
        group: String,
        /// The change.
        change: ReplicaChange,
    },
    /// Requests a switchover to an in-sync replica. In a group that has never had a primary, names
    /// the first primary instead.
    Switchover {
        /// Name of the group.
        group: String,
        /// Node that is to become primary.
        node: String,
    },
    /// Evacuates a node: each group whose primary is on the node switches over to another replica.
    /// From then on, the node loses ties in elections; see [`super::NodeState::Evacuating`].
    Evacuate(String),
    /// Makes an evacuated or decommissioned node active again.
    Restore(String),
    /// Decommissions nodes: their primary roles and replicas move to other nodes.
    Decommission(Vec<String>),
    /// Aborts the migration with this ID.
    Abort(u64),
    /// Makes a replica the primary of a group whose election is blocked, like Kafka's unclean
    /// leader election. The writes that this replica lacks are lost.
    AcceptLoss {
        /// Name of the group.
        group: String,
        /// Node of the replica.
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
    /// Records that the elected replica has promoted its host: the database server now acts as
    /// primary.
    Promoted {
        /// TTL with which the replica holds the lease.
        lease_ttl: Duration,
    },
    /// Advances a shard migration.
    Migrate {
        /// Migration ID.
        id: u64,
        /// The step.
        step: MigrationOp,
    },
    /// Aborts a migration before its cutover.
    Abort {
        /// Migration ID.
        id: u64,
        /// Reason for the abort.
        reason: AbortReason,
        /// Human-readable explanation.
        note: String,
    },
    /// Adds a caught-up replica to the in-sync set, and marks it as proven (see
    /// [`super::GroupReplica::is_proven`]).
    Admit {
        /// Node of the replica.
        node: String,
        /// Revision of the group's row on which the primary based this admission. The admission is
        /// rejected if the row has changed since.
        rev: u64,
    },
    /// Removes a replica from the in-sync set, so that writes no longer wait for it.
    Exclude {
        /// Node of the replica.
        node: String,
    },
    /// Removes a replica for the migration with this ID: the old replica, or the new one if the
    /// migration was aborted.
    RemoveReplica(u64),
    /// Completes a membership change (the addition or removal of a replica) in `async` mode. During
    /// the change, an election also needs position reports from half of the replicas that the group
    /// had before the change. This operation lifts that requirement.
    ConfirmMembership {
        /// The replicas that have all log records from before the membership change.
        holders: Vec<String>,
        /// Revision of the group's row, as for `Admit`.
        rev: u64,
    },
    /// Requests a switchover to the replica on this node.
    RequestSwitchover(String),
    /// Completes a switchover: the primary has drained its gate, and the successor has caught up.
    HandOver {
        /// The primary's final position.
        position: LogPosition,
        /// How long writes have been paused.
        pause: Duration,
        /// Revision of the group's row, as for `Admit`.
        rev: u64,
    },
    /// Abandons a switchover. The string is the reason.
    CancelSwitchover(String),
    /// Raises the group's floor ([`GroupProgress::floor`]) to the primary's position. A primary
    /// proposes this when it shuts down without a successor.
    RaiseFloor {
        /// The primary's position.
        position: LogPosition,
        /// False if writes were still in flight, in which case the position may not cover them.
        is_final: bool,
    },
}

/// A step of a shard migration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MigrationOp {
    /// Fences the migrating shards, which pauses writes to them.
    Fence {
        /// Cutover attempt number.
        attempt: u32,
    },
    /// Acknowledges that the source group has paused writes to the migrating shards. The target
    /// group's primary proposes this, and from then on does not redirect requests for the migrating
    /// shards to the source.
    AcknowledgeFence {
        /// Cutover attempt number.
        attempt: u32,
    },
    /// Abandons a cutover attempt, so that writes resume at the source.
    Unfence {
        /// Cutover attempt number.
        attempt: u32,
        /// Human-readable reason.
        note: String,
    },
    /// Cuts over: transfers ownership of the shards to the target group.
    Cutover {
        /// Cutover attempt number.
        attempt: u32,
        /// Epoch of the target primary that confirmed the copy.
        target_epoch: Token,
        /// Source log offset up to which the target has all writes.
        position: u64,
        /// Duration of the write pause.
        pause: Duration,
    },
    /// Records the progress of a migration and restarts the migration's stall timeout.
    Progress {
        /// Amount of existing data copied so far.
        copied: u64,
        /// Estimated total amount of existing data.
        total: u64,
    },
    /// Completes a migration after the source has deleted its copy.
    CleanupDone,
}

/// Reason for rejecting an operation. A rejected operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteRejection {
    /// A row has changed since the revision on which the command is based.
    Changed {
        /// Current revision of that row.
        rev: u64,
    },
    /// The caller does not hold the required lock under the token that it sent. A cutover is also
    /// rejected in this way if the target group's primary has changed.
    NotPrimary {
        /// Token of the lock's current holder.
        current: Option<Token>,
    },
    /// The migration or the group is no longer in the state that the operation assumes.
    Stale,
    /// A migration in progress involves the same shards, or changes the same group's replicas.
    Busy {
        /// ID of that migration.
        id: u64,
    },
    /// The command's shards belong to more than one group.
    SeveralGroups,
    /// The number of shards is already defined.
    AlreadyDefined,
    /// No such shard.
    NoShard,
    /// No such group.
    NoGroup,
    /// The node is not registered or has no live session.
    NoNode,
    /// The node is not active, or the target of a switchover is down or draining.
    NotActive,
    /// The node has reached its maximum number of groups.
    NodeFull,
    /// The node has been decommissioned.
    Decommissioned,
    /// Another process with a live session is registered under the node's name.
    NameInUse,
    /// The node has yet to delete the data of a former replica. Either that replica belonged to the
    /// requested group, or its data occupies the capacity that the new replica needs.
    StillDropping,
    /// The node is configured to join only a different group, or its host cannot store shards.
    WrongHost,
    /// The migration has more shard ranges than one of its nodes supports.
    TooManyRanges {
        /// The lowest limit among those nodes.
        max: u32,
    },
    /// The previous membership change of the group is still in progress.
    MembershipChanging,
    /// The settings of the group contradict each other.
    InvalidSettings(SettingsConflict),
    /// A host does not support this mode.
    UnsupportedMode(ReplicationMode),
    /// A node's session TTL is shorter than this lease TTL.
    LeaseOutlastsSession(Duration),
    /// The group has a primary, or can elect one without losing data.
    HasPrimary,
    /// The replica is not in sync.
    NotInSync,
    /// The group has no such replica.
    NoReplica,
    /// The node already has a replica of the group, or a group with this name exists with different
    /// replicas or settings.
    Exists,
    /// The group has no primary.
    NoPrimary,
    /// The group would have fewer than `min_in_sync` in-sync replicas.
    TooFewInSync,
    /// Too few nodes would remain to place the replicas of some groups.
    TooFewNodes,
    /// Other nodes are being decommissioned.
    DecommissionInProgress,
    /// The group to delete has shards or a migration, or the shards for a new group already have an
    /// owner.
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
    /// An empty page, which carries the table's revision.
    Revision,
    /// The reported positions of the groups with these IDs, at most
    /// [`REPORTS_MAX`](super::REPORTS_MAX).
    Progress(Vec<GroupId>),
}

/// The reported positions of some groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ProgressPage {
    /// Table revision at the time of the read.
    pub rev: u64,
    /// Ledger time of the read.
    pub clock: LedgerTime,
    /// One entry for each requested group that exists.
    pub groups: Vec<GroupProgress>,
}

impl ProgressPage {
    /// Returns the positions of one group.
    pub fn group(&self, id: GroupId) -> Option<&GroupProgress> {
        self.groups.iter().find(|progress| progress.group == id)
    }
}

/// A set of rows read from the routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RoutePage {
    /// Table revision at which the rows were read.
    pub rev: u64,
    /// Ledger time of the read.
    pub clock: LedgerTime,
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
    /// Reported positions.
    Progress(ProgressPage),
}
