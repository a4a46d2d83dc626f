//! Commands that the driver issues, and their results.

use std::time::Duration;

use crate::base::{Error, Moment, Token};
use crate::ledger::replication::{
    AbortReason, FailsafeEndpoint, GroupId, MigrationStep, ProgressPage, ReplicaPosition,
    ReplicationOp, ReplicationOutcome, ShardRange,
};

/// ID of a command that expects a result.
pub type CallId = u64;

/// Tells the host which shards to copy from one group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardCopy {
    /// Migration ID. Later migrations have higher IDs.
    pub id: u64,
    /// The shards to copy.
    pub ranges: Vec<ShardRange>,
    /// Name of the source group.
    pub from: String,
    /// Epoch of the source's primary, which sends the copy.
    pub epoch: Token,
    /// Name of the target group.
    pub to: String,
    /// Node name of the target group's primary.
    pub target: String,
    /// Address at which the host's clients reach the target's primary.
    pub address: String,
    /// Epoch of the target's primary.
    pub target_epoch: Token,
}

/// Progress of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Amount of existing data copied so far, in any unit. It must increase as the copy proceeds.
    pub copied: u64,
    /// Estimated total amount of existing data, in the same unit.
    pub total: u64,
    /// The offset in the source's log up to which the target has confirmed all writes to the
    /// shards; `None` until the target has the existing data. The offset must also advance past log
    /// records that belong to other shards.
    pub offset: Option<u64>,
    /// True if the target is reachable.
    pub reachable: bool,
}

/// How a copy ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyOutcome {
    /// The target owns the shards.
    Completed,
    /// The migration was aborted, and the source keeps the shards.
    Aborted,
    /// This node is no longer the source's primary. The next primary may resume the migration.
    Interrupted,
}

impl CopyOutcome {
    /// Returns `completed`, `aborted` or `interrupted`.
    pub fn as_str(self) -> &'static str {
        match self {
            CopyOutcome::Completed => "completed",
            CopyOutcome::Aborted => "aborted",
            CopyOutcome::Interrupted => "interrupted",
        }
    }
}

/// The primary that a replica is to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Name of the primary's node.
    pub node: String,
    /// The primary's address.
    pub address: String,
    /// Identifies this replica until it is closed. In `sync` mode, the replica sends this ID to the
    /// primary, whose host passes the ID to `confirmed` when it records the replica's
    /// confirmations. The node name is not sufficient, because a cloned server has the same name.
    pub replica_id: u64,
}

/// What a host answers when it is asked for its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostReport {
    /// The end of the local log.
    pub position: ReplicaPosition,
    /// The offset up to which the log is applied, from a host that stores records before it applies
    /// them. A planned switchover waits until its successor can apply the rest in time.
    pub applied: Option<u64>,
    /// True if the server refuses new clients, for example at its limit of connections. That raises
    /// an alert, and has no other effect.
    pub refuses_clients: bool,
}

impl From<ReplicaPosition> for HostReport {
    fn from(position: ReplicaPosition) -> HostReport {
        HostReport { position, applied: None, refuses_clients: false }
    }
}

/// A call to the host. `replication::runtime::ReplicaHost` and `ShardHost` describe the callbacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostCall {
    /// Return the end of the local log.
    Position {
        /// The group; `None` to ask about data that belongs to no group.
        group: Option<String>,
    },
    /// Replicate from a primary, or detach.
    Follow {
        /// The group.
        group: String,
        /// The primary; `None` to detach.
        primary: Option<Upstream>,
        /// Epoch of the group's last promoted primary.
        epoch: Option<Token>,
    },
    /// Become primary.
    Promote {
        /// The group.
        group: String,
        /// The new epoch.
        epoch: Token,
    },
    /// Start or resume copying shards.
    CopyBegin(ShardCopy),
    /// Return the progress of a copy.
    CopyPoll(ShardCopy),
    /// Succeed once the target has confirmed the copy up to `offset`.
    CopyFinish {
        /// The copy.
        copy: ShardCopy,
        /// Offset in the source's log.
        offset: u64,
    },
    /// Release the source's resources for a copy.
    CopyEnd(ShardCopy, CopyOutcome),
    /// Delete the data of shards that a group does not own.
    DropShards {
        /// The group.
        group: String,
        /// The shards.
        ranges: Vec<ShardRange>,
    },
    /// Delete all data of a group that no longer has a replica on this node.
    DropGroup {
        /// The group.
        group: String,
    },
    /// Measure the node's load for the rebalancer.
    Load,
}

impl HostCall {
    /// Returns the name of the callback, and the group for which it is called.
    pub fn name_and_group(&self) -> (&'static str, Option<&str>) {
        match self {
            HostCall::Position { group } => ("position", group.as_deref()),
            HostCall::Follow { group, .. } => ("follow", Some(group)),
            HostCall::Promote { group, .. } => ("promote", Some(group)),
            HostCall::CopyBegin(copy) => ("copy_begin", Some(&copy.from)),
            HostCall::CopyPoll(copy) => ("copy_poll", Some(&copy.from)),
            HostCall::CopyFinish { copy, .. } => ("copy_finish", Some(&copy.from)),
            HostCall::CopyEnd(copy, _) => ("copy_end", Some(&copy.from)),
            HostCall::DropShards { group, .. } => ("drop_shards", Some(group)),
            HostCall::DropGroup { group } => ("drop_group", Some(group)),
            HostCall::Load => ("load", None),
        }
    }

    /// Returns whether the call counts as failed once it misses its deadline. If this returns
    /// false, as for `follow`, the driver keeps waiting and accepts the late result.
    pub(super) fn fails_at_deadline(&self) -> bool {
        matches!(
            self,
            HostCall::Position { .. }
                | HostCall::Promote { .. }
                | HostCall::CopyBegin(_)
                | HostCall::CopyPoll(_)
                | HostCall::CopyFinish { .. }
        )
    }
}

/// A migration event, for logs and event subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationEvent {
    /// A new primary has resumed the migration at this step.
    Resumed(MigrationStep),
    /// The source has deleted its copy, which completes the migration.
    CleanedUp,
    /// The migration was aborted.
    Aborted(AbortReason),
}

/// Notification of a migration event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationNotice {
    /// Migration ID.
    pub id: u64,
    /// The event.
    pub event: MigrationEvent,
    /// Human-readable explanation.
    pub note: Option<String>,
}

/// A command for the node to execute. The result of a command that has a [`CallId`] must be passed
/// to [`super::ReplicationDriver::on_result`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverCommand {
    /// Campaign for a group's lock.
    Campaign {
        /// The group.
        group: String,
        /// TTL of the lease.
        ttl: Duration,
    },
    /// Close a group's gate, release its lock after the last write in flight, and stop campaigning.
    Withdraw {
        /// The group.
        group: String,
        /// True if the lock need not wait for the writes, because none can be acknowledged.
        is_deposed: bool,
    },
    /// Notify a group's gate that another node is primary.
    Observe {
        /// The group.
        group: String,
        /// The primary's epoch.
        epoch: Token,
        /// The primary.
        node: String,
    },
    /// Open a group's gate under a newly acquired lease.
    Open {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// The primary's epoch.
        epoch: Token,
        /// Token of the lease. It is higher than `epoch` if the primary resumes, in which case a
        /// drained gate stays closed.
        token: Token,
    },
    /// Keep a group's gate open on promises, unless it is drained.
    Extend {
        /// The group.
        group: String,
        /// The primary's epoch.
        epoch: Token,
        /// TTL of the promises.
        ttl: Duration,
        /// When the request for the oldest promise was sent.
        sent: Moment,
    },
    /// Send a request to another server's [`super::ReplicationDriver::answer`].
    RequestPromises {
        /// Call ID.
        call: CallId,
        /// The server. The call must fail if the peer has another identity.
        to: FailsafeEndpoint,
        /// The message.
        request: Vec<u8>,
        /// Timeout.
        timeout: Duration,
    },
    /// Make a linearizable read, to learn whether the ledger responds.
    Ping(CallId),
    /// Stop admitting writes at a group's gate, and wait for the writes in flight. The lease stays
    /// valid, and the gate stays closed whatever the result.
    Drain {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// Timeout.
        timeout: Duration,
    },
    /// Admit writes again after a `Drain`.
    Resume {
        /// The group.
        group: String,
    },
    /// Release the lease of a drained gate, and continue to campaign.
    Release {
        /// The group.
        group: String,
    },
    /// Wait for a grace period: until all writes currently in flight have finished.
    WaitGracePeriod {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// Timeout.
        timeout: Duration,
    },
    /// Call the host.
    Host(CallId, HostCall),
    /// Submit an operation to the ledger under the node's session.
    Submit(CallId, ReplicationOp),
    /// Read the reported positions of the groups with these IDs, with linearizable reads. If that
    /// takes several queries, the result carries the table revision of the first query.
    ReadProgress(CallId, Vec<GroupId>),
    /// Notify the host of a migration event, and log it.
    Report(MigrationNotice),
}

/// Result of a command.
#[derive(Clone, Debug)]
pub enum CallResult {
    /// The command succeeded.
    Done,
    /// Result of [`HostCall::Position`].
    Position(HostReport),
    /// Result of [`HostCall::CopyPoll`].
    Copy(CopyProgress),
    /// Result of [`DriverCommand::Submit`].
    Submitted(ReplicationOutcome),
    /// Result of [`DriverCommand::ReadProgress`].
    Progress(ProgressPage),
    /// Result of [`DriverCommand::RequestPromises`].
    Promises {
        /// A time before the request was sent.
        sent: Moment,
        /// The message.
        response: Vec<u8>,
    },
    /// The command failed. For a host call, `Status::Again` means that the host has not finished
    /// yet.
    Failed(Error),
}
