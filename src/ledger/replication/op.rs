//! Replication table operations, queries and their results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::issued_leases::RequiredLock;
use super::{
    AbortReason, ExitLock, GroupConfig, GroupId, GroupProgress, LeaseLapse, LogPosition, NodeSpec,
    PageCursor, ProcessObservation, ReplicaChange, ReplicaId, ReplicaPosition, ReplicationMode,
    SettingsConflict, ShardOwner, ShardRange, TableRow, TableScope, TopologyPage, TopologyQuery,
};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{LedgerTime, Token};

/// A replica's report of its log position.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PositionReport {
    /// Group ID.
    #[n(0)]
    pub group: GroupId,
    /// The position.
    #[n(1)]
    pub position: ReplicaPosition,
    /// The election round ([`super::GroupRow::round`]) in which the replica detached (stopped
    /// replicating). The replica read its position after detaching. `None` if the report does not
    /// count in an election.
    #[n(2)]
    pub detached_in: Option<u64>,
    /// True if the replica has lost records or started a resynchronization since its last report.
    #[n(3)]
    pub has_regressed: bool,
    /// True if the process has detached in order to shut down.
    #[n(4)]
    pub is_final: bool,
    /// From a primary: a position that covers its clients' writes, without later keep-alive
    /// records.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub written: Option<LogPosition>,
    /// The epoch of the primary that the host cannot reach.
    #[n(6)]
    pub link_down_in: Option<Token>,
    /// The last epoch whose lease the replica gave up because its host had failed.
    #[n(7)]
    pub failed_in: Option<Token>,
    /// The last epoch in which the replica has closed its gate permanently.
    #[n(8)]
    pub ended_in: Option<Token>,
    /// True if the ledger renews the node's session too slowly for a promotion to succeed.
    #[n(9)]
    pub is_ledger_slow: bool,
    /// The host that has the position.
    #[n(10)]
    pub replica_id: ReplicaId,
    /// From a `sync` primary: how long each replica took to confirm a recent write.
    #[n(11)]
    pub confirmation_times: BTreeMap<ReplicaId, Duration>,
    /// True if the node opens no gate, because its clock is slower than the ledger's.
    #[n(12)]
    pub is_clock_slow: bool,
    /// True if the node knows at first hand that the primary serves on promises.
    #[n(13)]
    pub is_failsafe_in_use: bool,
    /// From a primary whose writes deserve a warning.
    #[cbor(n(14), decode_with = "tagged::optional")]
    pub slow_writes: Option<SlowWrites>,
    /// From a primary: true while its switchover waits for a long write.
    #[n(15)]
    pub is_awaiting_writes: bool,
    /// `None` from a primary, and if the host does not say how far it has applied its log.
    #[cbor(n(16), decode_with = "tagged::optional")]
    pub apply: Option<ApplyProgress>,
    /// `Some(true)` if the host refuses new clients, and otherwise `None`.
    #[n(17)]
    pub refuses_clients: Option<bool>,
}

/// How far a replica has applied the log that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ApplyProgress {
    /// The offset up to which the log is applied.
    #[n(0)]
    pub applied: u64,
    /// How long the replica has had the oldest record that it has not applied.
    #[n(1)]
    pub lag: Duration,
    /// True if the replica can apply the rest within the group's `switchover_timeout`.
    #[n(2)]
    pub is_ready: bool,
}

/// Slow writes that are no fault of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SlowWrites {
    /// An ordinary write takes this long in its storage.
    #[n(0)]
    Ordinary(#[n(0)] Duration),
    /// Its only request has outlasted `failure_timeout`.
    #[n(1)]
    Unfinished,
}

impl PositionReport {
    /// Returns a report of nothing but a position.
    pub fn new(group: GroupId, position: ReplicaPosition) -> PositionReport {
        PositionReport {
            group,
            position,
            detached_in: None,
            has_regressed: false,
            is_final: false,
            written: None,
            link_down_in: None,
            failed_in: None,
            ended_in: None,
            is_ledger_slow: false,
            replica_id: ReplicaId::default(),
            confirmation_times: BTreeMap::new(),
            is_clock_slow: false,
            is_failsafe_in_use: false,
            slow_writes: None,
            is_awaiting_writes: false,
            apply: None,
            refuses_clients: None,
        }
    }
}

/// An operation on the replication table.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationOp {
    /// Registers the calling session's node, or updates its row.
    #[n(0)]
    Join {
        /// What the node declares. It is boxed so that it does not enlarge every lock request.
        #[n(0)]
        spec: Box<NodeSpec>,
        /// The lock of the previously registered process, if the caller has proven its exit.
        #[cbor(n(1), decode_with = "tagged::optional")]
        exited: Option<ExitLock>,
    },
    /// Clears the registration of the process with this ID.
    #[n(1)]
    Leave(#[n(0)] u64),
    /// Records that the calling node has deleted its data for the named group, which the node has
    /// left.
    #[n(2)]
    Dropped {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// The group's entry in [`super::NodeRow::drops`]. A delayed operation must not cancel a
        /// later deletion.
        #[n(1)]
        rev: u64,
    },
    /// Records the calling node's log positions.
    #[n(3)]
    Report {
        /// ID of the reporting process.
        #[n(0)]
        process: u64,
        /// Sequence number of the report. It increases with each report of the process, so that the
        /// ledger can ignore a delayed report.
        #[n(1)]
        seq: u64,
        /// Table revision that the node has seen.
        #[n(2)]
        seen_rev: u64,
        /// One report per group.
        #[n(3)]
        reports: Vec<PositionReport>,
    },
    /// Starts an election in a group whose lease is free.
    #[n(4)]
    OpenElection {
        /// Group ID.
        #[n(0)]
        group: GroupId,
        /// The group's `round` (the table revision at which its current phase started), as the
        /// caller saw it. The operation does nothing if the round has changed.
        #[n(1)]
        round: u64,
        /// True if the ledger has recently been slow to answer the caller. A winner that has not
        /// been promoted is then not blamed.
        #[n(2)]
        is_ledger_slow: bool,
    },
    /// Executes a command from an operator or the rebalancer.
    #[n(5)]
    Command {
        /// The command.
        #[n(0)]
        command: ReplicationCommand,
        /// The table revision on which the command is based; `None` skips the check. The command is
        /// rejected if a row that it names has changed since that revision.
        #[n(1)]
        expected: Option<u64>,
        /// True if the command may endanger the data or the service of a group, like `--force`.
        #[n(2)]
        force: bool,
    },
    /// Applies a change proposed by a group's primary.
    #[n(6)]
    Primary {
        /// The group's lock and the primary's epoch. Only `Promoted` requires that the lock is
        /// held.
        #[n(0)]
        lock: RequiredLock,
        /// The change.
        #[n(1)]
        step: PrimaryOp,
    },
    /// Executes a command from the elected rebalancer. Only `Migrate`, `ChangeReplica`,
    /// `Switchover` and `Abort` are allowed.
    #[n(7)]
    Rebalance {
        /// The [`super::BALANCER_KEY`] lock and its holder's token.
        #[n(0)]
        lock: RequiredLock,
        /// The command.
        #[n(1)]
        command: ReplicationCommand,
        /// Revision on which the command is based, as in [`ReplicationOp::Command`].
        #[n(2)]
        expected: u64,
    },
    /// Records what a member has found out about a server on its machine. No client may send it.
    #[n(8)]
    Observe(#[n(0)] ProcessObservation),
}

/// Definition of a new group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupSpec {
    /// Group name, with the same syntax as a node ID.
    #[n(0)]
    pub name: String,
    /// Nodes of the initial replicas, in order of preference for becoming primary.
    #[n(1)]
    pub replicas: Vec<String>,

    /// The first primary: the replica whose existing data replaces that of the other replicas. If
    /// no replica is named, the group elects a primary only once every replica has reported that it
    /// has no data.
    #[n(2)]
    pub primary: Option<String>,
    /// The settings that differ from their defaults.
    #[n(3)]
    pub config: GroupConfig,
}

impl GroupSpec {
    /// Defines a group with default settings and no data.
    pub fn new(name: &str, replicas: impl IntoIterator<Item = impl Into<String>>) -> GroupSpec {
        let replicas = replicas.into_iter().map(Into::into).collect();
        GroupSpec { name: name.to_owned(), replicas, ..GroupSpec::default() }
    }
}

/// A command that changes groups, shards or nodes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationCommand {
    /// Declares the shards and their owners, once.
    #[n(0)]
    DefineShards {
        /// Number of shards.
        #[n(0)]
        number: u32,
        /// The owner of every shard. If it is empty, the first group of shard hosts owns them all.
        #[n(1)]
        owners: Vec<ShardOwner>,
    },
    /// Creates a group.
    #[n(1)]
    CreateGroup {
        /// The definition.
        #[n(0)]
        spec: GroupSpec,
        /// A random number, at most [`super::TOKEN_JUMP_MAX`]. A cluster's first group skips up
        /// to that many tokens, so that another cluster is unlikely to issue the same epochs.
        #[n(1)]
        token_jump: u64,
    },
    /// Changes the settings of a group.
    #[n(2)]
    AlterGroup {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// The new values.
        #[n(1)]
        config: GroupConfig,
    },
    /// Deletes a group that owns no shards.
    #[n(3)]
    DropGroup(#[n(0)] String),
    /// Migrates shards to a group.
    #[n(4)]
    Migrate {
        /// The shards, in ascending order. All must have the same owner.
        #[n(0)]
        ranges: Vec<ShardRange>,
        /// Name of the target group.
        #[n(1)]
        to: String,
        /// See [`super::Migration::max_pause`].
        #[n(2)]
        max_pause: Option<Duration>,
    },
    /// Adds, removes or replaces a replica of a group.
    #[n(5)]
    ChangeReplica {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// The change.
        #[n(1)]
        change: ReplicaChange,
    },
    /// Requests a switchover to an in-sync replica. In a group that has never had a primary, names
    /// the first primary instead.
    #[n(6)]
    Switchover {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// Node that is to become primary.
        #[n(1)]
        node: String,
    },
    /// Evacuates a node: each group whose primary is on the node switches over to another replica.
    /// From then on, the node loses ties in elections; see [`super::NodeState::Evacuating`].
    #[n(7)]
    Evacuate(#[n(0)] String),
    /// Makes an evacuated or decommissioned node active again.
    #[n(8)]
    Restore(#[n(0)] String),
    /// Decommissions nodes: their primary roles and replicas move to other nodes.
    #[n(9)]
    Decommission(#[n(0)] Vec<String>),
    /// Aborts the migration with this ID.
    #[n(10)]
    Abort(#[n(0)] u64),
    /// Makes a replica the primary of a group whose election is blocked, like Kafka's unclean
    /// leader election. The writes that this replica lacks are lost.
    #[n(11)]
    AcceptLoss {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// Node of the replica; `None` selects the best running copy.
        #[n(1)]
        node: Option<String>,
    },
    /// Enables or disables automatic load balancing.
    #[n(12)]
    Balance(#[n(0)] bool),
    /// Reassigns shards without migrating data. Allowed only to correct a frozen table.
    #[n(13)]
    Assign {
        /// The shards, in ascending order.
        #[n(0)]
        ranges: Vec<ShardRange>,
        /// Name of the group that has their data.
        #[n(1)]
        to: String,
    },
    /// Confirms that a frozen table is correct, and unfreezes it.
    #[n(14)]
    Confirm,
    /// Deposes a group's primary without its cooperation.
    #[n(15)]
    Failover {
        /// Name of the group.
        #[n(0)]
        group: String,
        /// Node that is to become primary.
        #[n(1)]
        to: Option<String>,
        /// Epoch of the primary. The command does nothing if there has been another promotion.
        #[n(2)]
        epoch: Token,
    },
    /// Suspends the automatic failover and repair of a group.
    #[n(16)]
    Pause(#[n(0)] String),
    /// Ends a `Pause`.
    #[n(17)]
    Resume(#[n(0)] String),
}

#[cfg(any(test, tenure_fuzz, tenure_cost))]
impl ReplicationCommand {
    /// Creates a group whose epochs are predictable.
    pub(crate) fn create_group(spec: GroupSpec) -> ReplicationCommand {
        ReplicationCommand::CreateGroup { spec, token_jump: 0 }
    }
}

/// A change that a group's primary proposes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PrimaryOp {
    /// Records that the elected replica has promoted its host: the database server now acts as
    /// primary.
    #[n(0)]
    Promoted {
        /// TTL with which the replica holds the lease.
        #[n(0)]
        lease_ttl: Duration,
    },
    /// Advances a shard migration.
    #[n(1)]
    Migrate {
        /// Migration ID.
        #[n(0)]
        id: u64,
        /// The step.
        #[n(1)]
        step: MigrationOp,
    },
    /// Aborts a migration before its cutover.
    #[n(2)]
    Abort {
        /// Migration ID.
        #[n(0)]
        id: u64,
        /// Reason for the abort.
        #[n(1)]
        reason: AbortReason,
        /// Human-readable explanation.
        #[n(2)]
        note: String,
    },
    /// Adds a caught-up replica to the in-sync set, and marks it as proven (see
    /// [`super::GroupReplica::is_proven`]).
    #[n(3)]
    Admit {
        /// Node of the replica.
        #[n(0)]
        node: String,
        /// Revision of the group's row on which the primary based this admission. The admission is
        /// rejected if the row has changed since.
        #[n(1)]
        rev: u64,
    },
    /// Removes a replica from the in-sync set, so that writes no longer wait for it.
    #[n(4)]
    Exclude {
        /// Node of the replica.
        #[n(0)]
        node: String,
    },
    /// Removes a replica for the migration with this ID: the old replica, or the new one if the
    /// migration was aborted.
    #[n(5)]
    RemoveReplica(#[n(0)] u64),
    /// Completes a membership change (the addition or removal of a replica) in `async` mode. During
    /// the change, an election also needs position reports from half of the replicas that the group
    /// had before the change. This operation lifts that requirement.
    #[n(6)]
    ConfirmMembership {
        /// The replicas that have all log records from before the membership change.
        #[n(0)]
        holders: Vec<String>,
        /// Revision of the group's row, as for `Admit`.
        #[n(1)]
        rev: u64,
    },
    /// Requests a switchover to the replica on this node.
    #[n(7)]
    RequestSwitchover(#[n(0)] String),
    /// Completes a switchover: the primary has drained its gate, and the successor has caught up.
    #[n(8)]
    HandOver {
        /// The primary's final position.
        #[n(0)]
        position: LogPosition,
        /// How long writes have been paused.
        #[n(1)]
        pause: Duration,
        /// Revision of the group's row, as for `Admit`.
        #[n(2)]
        rev: u64,
        /// Like [`PositionReport::written`]; `None` if no write has finished in this epoch.
        #[cbor(n(3), decode_with = "tagged::optional")]
        last_write: Option<LogPosition>,
    },
    /// Abandons a switchover. The string is the reason.
    #[n(9)]
    CancelSwitchover(#[n(0)] String),
    /// Raises the group's floor ([`GroupProgress::floor`]) to the primary's position. A primary
    /// proposes this when it shuts down.
    #[n(10)]
    RaiseFloor {
        /// The primary's position.
        #[n(0)]
        position: LogPosition,
        /// False if writes were still in flight, in which case the position may not cover them.
        #[n(1)]
        is_final: bool,
        /// False if no write has finished in the primary's epoch.
        #[n(2)]
        has_writes: bool,
    },
    /// Sets [`super::GroupRow::primary_fault`]; `None` if the primary has recovered.
    #[n(11)]
    SetFault(#[n(0)] Option<String>),
    /// Deposes the primary, which cannot serve, if another replica can take over.
    #[n(12)]
    StepDown,
    /// Allows the primary, whose lease has lapsed, to acquire the group's lock once more.
    #[n(13)]
    Resume,
    /// Records which replicas send promises, and that the gate can no longer be open on promises
    /// without that of every replica in the row.
    #[n(14)]
    SetPromisers {
        /// The replicas whose promise is valid.
        #[n(0)]
        promisers: Vec<String>,
        /// Revision of the group's row, as for `Admit`.
        #[n(1)]
        rev: u64,
    },
    /// Records a lapse of the lease in the history. The ledger cannot observe its own outages.
    #[n(15)]
    ReportLapse(#[n(0)] LeaseLapse),
}

/// A step of a shard migration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MigrationOp {
    /// Fences the migrating shards, which pauses writes to them.
    #[n(0)]
    Fence {
        /// Cutover attempt number.
        #[n(0)]
        attempt: u32,
    },
    /// Acknowledges that the source group has paused writes to the migrating shards. The target
    /// group's primary proposes this, and from then on does not redirect requests for the migrating
    /// shards to the source.
    #[n(1)]
    AcknowledgeFence {
        /// Cutover attempt number.
        #[n(0)]
        attempt: u32,
    },
    /// Abandons a cutover attempt, so that writes resume at the source.
    #[n(2)]
    Unfence {
        /// Cutover attempt number.
        #[n(0)]
        attempt: u32,
        /// Human-readable reason.
        #[n(1)]
        note: String,
    },
    /// Cuts over: transfers ownership of the shards to the target group.
    #[n(3)]
    Cutover {
        /// Cutover attempt number.
        #[n(0)]
        attempt: u32,
        /// Epoch of the target primary that confirmed the copy.
        #[n(1)]
        target_epoch: Token,
        /// Source log offset up to which the target has all writes.
        #[n(2)]
        position: u64,
        /// Duration of the write pause.
        #[n(3)]
        pause: Duration,
    },
    /// Records the progress of a migration and restarts the migration's stall timeout.
    #[n(4)]
    Progress {
        /// Amount of existing data copied so far.
        #[n(0)]
        copied: u64,
        /// Estimated total amount of existing data.
        #[n(1)]
        total: u64,
    },
    /// Completes a migration after the source has deleted its copy.
    #[n(5)]
    CleanupDone,
}

/// Reason for rejecting an operation. A rejected operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationRejection {
    /// A row has changed since the revision on which the command is based.
    #[n(0)]
    Changed {
        /// Current revision of that row.
        #[n(0)]
        rev: u64,
    },
    /// The caller is not the primary, or the lock holder, under the token that it sent. A cutover
    /// is also rejected in this way if the target group's primary has changed.
    #[n(1)]
    NotPrimary {
        /// Token of the lock's current holder.
        #[n(0)]
        current: Option<Token>,
    },
    /// The migration or the group is no longer in the state that the operation assumes.
    #[n(2)]
    Stale,
    /// A migration in progress involves the same shards, or changes the same group's replicas.
    #[n(3)]
    Busy {
        /// ID of that migration.
        #[n(0)]
        id: u64,
    },
    /// The command's shards belong to more than one group.
    #[n(4)]
    SeveralGroups,
    /// The shards are already defined.
    #[n(5)]
    AlreadyDefined,
    /// No such shard.
    #[n(6)]
    NoShard,
    /// No such group.
    #[n(7)]
    NoGroup,
    /// The node is not registered or has no live session.
    #[n(8)]
    NoNode,
    /// The node is not active, or the target of a switchover is down or draining.
    #[n(9)]
    NotActive,
    /// The node has reached its maximum number of groups.
    #[n(10)]
    NodeFull,
    /// The node has been decommissioned.
    #[n(11)]
    Decommissioned,
    /// Another process with a live session is registered under the node's name.
    #[n(12)]
    NameInUse,
    /// The node has yet to delete the data of a former replica. Either that replica belonged to the
    /// requested group, or its data occupies the capacity that the new replica needs.
    #[n(13)]
    StillDropping,
    /// The node is configured to join only a different group, or its host cannot store shards.
    #[n(14)]
    WrongHost,
    /// The migration has more shard ranges than one of its nodes supports.
    #[n(15)]
    TooManyRanges {
        /// The lowest limit among those nodes.
        #[n(0)]
        max: u32,
    },
    /// The previous membership change of the group is still in progress.
    #[n(16)]
    MembershipChanging,
    /// The settings of the group contradict each other.
    #[n(17)]
    InvalidSettings(#[n(0)] SettingsConflict),
    /// A host does not support this mode.
    #[n(18)]
    UnsupportedMode(#[n(0)] ReplicationMode),
    /// A node's session TTL is shorter than this lease TTL.
    #[n(19)]
    LeaseOutlastsSession(#[n(0)] Duration),
    /// The group has a primary, or can elect one without losing data.
    #[n(20)]
    HasPrimary,
    /// The replica is not in sync.
    #[n(21)]
    NotInSync,
    /// The group has no such replica.
    #[n(22)]
    NoReplica,
    /// The node already has a replica of the group, or a group with this name exists with different
    /// replicas or settings.
    #[n(23)]
    Exists,
    /// The group has no primary.
    #[n(24)]
    NoPrimary,
    /// The group would have fewer than `min_in_sync` in-sync replicas.
    #[n(25)]
    TooFewInSync,
    /// Too few nodes would remain to place the replicas of some groups. Only
    /// [`super::ReplicationTable::check_decommission`] finds that.
    #[n(26)]
    TooFewNodes,
    /// Other nodes are being decommissioned.
    #[n(27)]
    DecommissionInProgress,
    /// The group to delete has shards or a migration.
    #[n(28)]
    InUse,
    /// The migration has already cut over.
    #[n(29)]
    PastCutover,
    /// The replica is the group's primary.
    #[n(30)]
    IsPrimary,
    /// A size limit of the table has been reached.
    #[n(31)]
    Full,
    /// The table is frozen until an operator confirms it.
    #[n(32)]
    Frozen,
    /// The table is not frozen.
    #[n(33)]
    NotFrozen,
    /// The command would discard a better copy of the group's data, and is not forced.
    #[n(34)]
    BetterCopy,
    /// No replica can take over within the loss that the command allows.
    #[n(35)]
    NoSuccessor,
    /// The node is unhealthy, or has priority 0.
    #[n(36)]
    NotEligible,
    /// The group is paused.
    #[n(37)]
    Paused,
    /// The group is being dropped.
    #[n(38)]
    Dropping,
    /// The rebalancer or a server lacks the `serve` permission on a group.
    #[n(39)]
    NotPermitted,
    /// The last primary may be serving on promises, and the command is not forced.
    #[n(40)]
    MayBeServing,
    /// A replica of a migration's target is down, out of sync or lacks copied data.
    #[n(41)]
    DegradedTarget,
    /// A group that has data of its own would own no shards, so a migration could erase that data.
    #[n(42)]
    UndeclaredData,
    /// An empty group would own shards whose data may be in an adopted group.
    #[n(43)]
    EmptyOwner,
    /// The ledger is too slow for the lease of a successor, and the command is not forced.
    #[n(44)]
    LeaseTooShort,
    /// The ledger is still applying a new ACL to the servers. The command can be repeated shortly.
    #[n(45)]
    ApplyingAcl,
    /// The shards to assign have too many owners or migrations for one command.
    #[n(46)]
    AssignmentTooLarge,
}

/// Result of an operation on the replication table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationOutcome {
    /// The operation is complete.
    #[n(0)]
    Done {
        /// Table revision after the operation.
        #[n(0)]
        rev: u64,
    },
    /// A migration is in progress.
    #[n(1)]
    Migrating {
        /// Migration ID.
        #[n(0)]
        id: u64,
    },
    /// The operation was rejected and changed nothing.
    #[n(2)]
    Rejected(#[n(0)] ReplicationRejection),
}

pub(super) type ChangeResult = Result<ReplicationOutcome, ReplicationRejection>;

/// A query of the replication table.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationQuery {
    /// One page of rows, in a fixed order, starting after the cursor; `None` for the first page.
    #[n(0)]
    Page(#[cbor(n(0), decode_with = "tagged::optional")] Option<PageCursor>),
    /// Rows that have changed after this revision.
    #[n(1)]
    Changes(#[n(0)] u64),
    /// An empty page, which carries the table's revision.
    #[n(2)]
    Revision,
    /// The reported positions of the groups with these IDs, at most
    /// [`REPORTS_MAX`](super::REPORTS_MAX).
    #[n(3)]
    Progress(#[n(0)] Vec<GroupId>),
    /// The changed rows that a node's replica hosts need.
    #[n(4)]
    Scope(#[n(0)] TableScope),
    /// The primaries and replicas that a group watch reports.
    #[n(5)]
    Topologies(#[n(0)] TopologyQuery),
}

/// The reported positions of some groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ProgressPage {
    /// Table revision at the time of the read.
    #[n(0)]
    pub rev: u64,
    /// Ledger time of the read.
    #[n(1)]
    pub clock: LedgerTime,
    /// One entry for each requested group that exists, sorted by ID.
    #[n(2)]
    pub groups: Vec<GroupProgress>,
}

impl ProgressPage {
    /// Returns the positions of one group.
    pub fn group(&self, id: GroupId) -> Option<&GroupProgress> {
        self.groups.get(self.groups.binary_search_by_key(&id, |progress| progress.group).ok()?)
    }
}

/// A set of rows read from the replication table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TablePage {
    /// Table revision at which the rows were read.
    #[n(0)]
    pub rev: u64,
    /// Ledger time of the read.
    #[n(1)]
    pub clock: LedgerTime,
    /// The rows.
    #[n(2)]
    pub rows: Vec<TableRow>,
    /// Cursor for the next page; `None` on the last page.
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub next: Option<PageCursor>,
}

/// Result of a [`ReplicationQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationQueryResult {
    /// One page, or all requested changes.
    #[n(0)]
    Rows(#[n(0)] TablePage),
    /// The changes are too old or too large to return. The caller must read the whole table.
    #[n(1)]
    Compacted,
    /// Reported positions.
    #[n(2)]
    Progress(#[n(0)] ProgressPage),
    /// Primaries and replicas.
    #[n(3)]
    Topologies(#[n(0)] TopologyPage),
}
