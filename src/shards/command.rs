//! Commands that the shard driver issues, and their results.
//!
//! The *driver* is a state machine without I/O; the node executes its commands. A *group* is a set
//! of replicas that store the same shards. A *migration* copies shards to another group, and its
//! *cutover* transfers their ownership. Just before the cutover the shards are *fenced*, and new
//! writes to them are *parked* (held for a later retry).

use crate::base::{Error, Token};
use crate::ledger::routes::{
    AbortReason, MigrationStep, PrimaryOp, RetainedData, RouteOutcome, ShardRange,
};

/// ID of a command that expects a result.
pub type CallId = u64;

/// Describes to the host a copy of shards from one group to another.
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
    /// The target's primary.
    pub target: String,
    /// Address at which the host's clients reach the target's primary.
    pub address: String,
    /// Epoch of the target's primary.
    pub target_epoch: Token,
}

/// Progress of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Bytes copied so far.
    pub done: u64,
    /// Estimated total bytes to copy.
    pub total: u64,
    /// Bytes written at the source that have not reached the target yet.
    pub lag: u64,
    /// True if the target is reachable.
    pub reachable: bool,
}

/// A group's replication state, as seen by its primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// Last position in the primary's log.
    pub position: u64,
    /// Position that each replica has acknowledged, in the order of `replicas` in the
    /// [`HostCall::Replication`] call.
    pub acked: Vec<u64>,
}

/// A call to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostCall {
    /// Start replicating a group from its primary. Must not block.
    Follow {
        /// The group.
        group: String,
        /// The group's primary.
        primary: String,
        /// Address at which the host's clients reach the primary.
        address: String,
        /// The primary's epoch.
        epoch: Token,
    },
    /// Prepare to become primary: apply all received log entries, and wait for the other replicas
    /// to acknowledge them. A timeout means "not yet", and the call is retried.
    Lead {
        /// The group.
        group: String,
        /// The new epoch.
        epoch: Token,
        /// Timeout of the call, in ms.
        timeout_ms: u64,
    },
    /// Return the replication state.
    Replication {
        /// The group.
        group: String,
        /// The replicas whose acknowledged positions to return.
        replicas: Vec<String>,
    },
    /// Start or resume copying shards. Replaces an earlier copy with the same migration ID. Data
    /// that an earlier migration left on the target must not become part of the copy.
    CopyBegin(ShardCopy),
    /// Return the progress of a copy.
    CopyPoll(ShardCopy),
    /// Wait until all in-sync replicas of the target have acknowledged the copy up to `position`.
    CopyFinish {
        /// The copy.
        copy: ShardCopy,
        /// Position in the source's log.
        position: u64,
        /// Timeout of the call, in ms.
        timeout_ms: u64,
    },
    /// Release the source's resources for a copy. Also called after a successful cutover, so it
    /// must not delete data on the target.
    CopyCancel(ShardCopy),
    /// Retry the requests that were parked while these shards were fenced.
    Unpark {
        /// The shards.
        ranges: Vec<ShardRange>,
    },
    /// Delete the data of shards that a group does not own.
    DropShards {
        /// The group.
        group: String,
        /// The shards.
        ranges: Vec<ShardRange>,
        /// Keep data copied by a migration whose ID is above this one.
        upto: u64,
    },
    /// Delete all data of a group that no longer has a replica on this node.
    DropGroup {
        /// The group.
        group: String,
    },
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
    /// Human-readable explanation; empty if none.
    pub note: String,
}

/// A command for the node to execute. The result of a command that has a [`CallId`] must be passed
/// to [`super::ShardDriver::on_result`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverCommand {
    /// Campaign for a group's lock.
    Campaign {
        /// The group.
        group: String,
    },
    /// Release a group's lock and stop campaigning.
    Withdraw {
        /// The group.
        group: String,
    },
    /// Refresh the table with a linearizable read.
    Refresh(CallId),
    /// Register the node under its current session.
    Register {
        /// Call ID.
        call: CallId,
        /// Table revision up to which the node has seen its replica assignments.
        seen_rev: u64,
        /// Groups whose data the host has.
        data: RetainedData,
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
        /// Epoch of the lease.
        epoch: Token,
    },
    /// Release a lease without opening the gate, and campaign again after a backoff.
    Decline {
        /// The group.
        group: String,
        /// Epoch of the lease.
        epoch: Token,
    },
    /// Switchover: drain a group's gate and transfer the lease to another replica. Succeeds once
    /// this node no longer holds the lease, whoever acquires it. A timeout means that writes are
    /// still in flight, and the gate stays closed. After any other failure the gate remains open.
    Switchover {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// The intended successor.
        to: String,
    },
    /// Wait for a grace period: until all writes currently in flight have finished.
    WaitGracePeriod {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// Timeout, in ms.
        timeout_ms: u64,
    },
    /// Call the host.
    Host(CallId, HostCall),
    /// Propose a change to the group's rows.
    Propose {
        /// Call ID.
        call: CallId,
        /// The group.
        group: String,
        /// Epoch under which the change is proposed.
        epoch: Token,
        /// The change.
        op: PrimaryOp,
    },
    /// Notify the host of a migration event, and log it.
    Report(MigrationNotice),
}

/// Result of a command.
#[derive(Clone, Debug)]
pub enum CallResult {
    /// The command succeeded.
    Done,
    /// Result of [`HostCall::Replication`].
    Replication(Replication),
    /// Result of [`HostCall::CopyPoll`].
    Copy(CopyProgress),
    /// Result of [`DriverCommand::Propose`] or [`DriverCommand::Register`].
    Proposed(RouteOutcome),
    /// The command failed.
    Failed(Error),
}
