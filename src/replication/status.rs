//! The status model of groups, servers, shards and migrations. The APIs, the status page, the
//! statements and the command all show these types, and [`TableView`] builds all of them.
//!
//! The JSON field names and the codes of the enums are public API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::context::GroupPrimary;
use super::explain::is_down;
use crate::base::LedgerTime;
use crate::base::json::{millis, optional_micros, optional_millis};
use crate::ledger::replication::{
    CallbackError, EventSummary, ExitDetection, GroupCounts, GroupId, GroupPhase, GroupProgress,
    GroupReplica, GroupRow, GroupSettings, HostStage, LogPosition, Migration, MigrationKind,
    MigrationOutcome, MigrationStep, NodeRow, NodeState, ProgressPage, ReplicaPosition,
    ReplicationMode, ReplicationTable, ShardRange, format_ranges,
};

/// Whether a group has a primary, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// A primary has been promoted, and holds the lease or serves on promises.
    Serving,
    /// The group has such a primary, but that cannot serve or cannot acknowledge writes.
    Failing,
    /// The primary has lost its lease, and resumes unless an election starts first.
    Suspended,
    /// A replica has been chosen, and is being promoted.
    Promoting,
    /// The group is electing a primary.
    #[default]
    Electing,
    /// The reports so far allow no safe election, or all servers are down.
    Blocked,
    /// No election is held until an operator confirms the replication table.
    Frozen,
}

impl GroupState {
    /// All states.
    pub const ALL: [GroupState; 7] = [
        GroupState::Serving,
        GroupState::Failing,
        GroupState::Suspended,
        GroupState::Promoting,
        GroupState::Electing,
        GroupState::Blocked,
        GroupState::Frozen,
    ];

    /// Returns the stable code, as it appears in JSON and SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            GroupState::Serving => "serving",
            GroupState::Failing => "failing",
            GroupState::Suspended => "suspended",
            GroupState::Promoting => "promoting",
            GroupState::Electing => "electing",
            GroupState::Blocked => "blocked",
            GroupState::Frozen => "frozen",
        }
    }
}

/// Whether a group keeps serving while the ledger is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailsafeState {
    /// The group has one replica, or one of its servers has no `failsafe_listen`.
    #[default]
    Off,
    /// A replica's promise is missing, or the group has no primary.
    Unarmed,
    /// The primary receives the promises of all other replicas.
    Armed,
    /// The primary has no lease from the ledger, and serves on promises.
    InUse,
}

impl FailsafeState {
    /// Returns the stable code, as it appears in JSON and SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            FailsafeState::Off => "off",
            FailsafeState::Unarmed => "unarmed",
            FailsafeState::Armed => "armed",
            FailsafeState::InUse => "in_use",
        }
    }
}

/// A replica's standing in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// The replica is the primary.
    Primary,
    /// The replica is in sync and proven.
    InSync,
    /// The replica has not completed its first synchronization.
    Syncing,
    /// The replica is in the in-sync set, but may have lost records.
    Unproven,
    /// The replica is not in the in-sync set.
    OutOfSync,
    /// The server has no session, or has not been heard from since before a failover.
    Down,
    /// The replica has no known position.
    #[default]
    Unknown,
}

impl ReplicaState {
    /// Returns the stable code, as it appears in JSON and SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicaState::Primary => "primary",
            ReplicaState::InSync => "in_sync",
            ReplicaState::Syncing => "syncing",
            ReplicaState::Unproven => "unproven",
            ReplicaState::OutOfSync => "out_of_sync",
            ReplicaState::Down => "down",
            ReplicaState::Unknown => "unknown",
        }
    }
}

/// Formats the state for people, such as `in sync`.
impl std::fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.as_str().replace('_', " "))
    }
}

/// What a replica last reported about its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaData {
    /// The log ends at [`ReplicaStatus::position`].
    Known,
    /// The replica has no data.
    Empty,
    /// A full resynchronization is replacing the data.
    Resyncing,
    /// The replica has data, but cannot determine its offset.
    Unknown,
    /// The replica's process has not reported, or the ledger is unavailable.
    #[default]
    Unreported,
}

impl ReplicaData {
    /// Returns the stable code, as it appears in JSON and SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicaData::Known => "known",
            ReplicaData::Empty => "empty",
            ReplicaData::Resyncing => "resyncing",
            ReplicaData::Unknown => "unknown",
            ReplicaData::Unreported => "unreported",
        }
    }
}

/// The role that this node's host currently has in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRole {
    /// The group does not exist, or has no replica on this node.
    #[default]
    Unassigned,
    /// The host neither follows a primary nor is one.
    Detached,
    /// The host follows a primary.
    Replica,
    /// The host is the primary. Only a permit shows that it may write.
    Primary,
}

impl ReplicaRole {
    /// Returns the stable code, as it appears in JSON and SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicaRole::Unassigned => "unassigned",
            ReplicaRole::Detached => "detached",
            ReplicaRole::Replica => "replica",
            ReplicaRole::Primary => "primary",
        }
    }
}

/// The stable code of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCode {
    /// The replication table is frozen after a forced recovery.
    Frozen,
    /// The primary has lost its lease, and no election has started yet.
    LeaseLost,
    /// An election is in progress.
    Electing,
    /// The chosen replica is being promoted.
    Promoting,
    /// The election needs the positions of more replicas.
    MissingReports,
    /// No reporting replica has reached the group's floor.
    BehindFloor,
    /// The group is new and has data, so an operator must name its first primary.
    NeedsFirstPrimary,
    /// The replica that an operator has named would overwrite a better copy.
    BetterCopy,
    /// The replicas that have the data are unhealthy or have priority 0.
    NoEligibleReplica,
    /// Automatic failover and repair are suspended.
    Paused,
    /// The primary cannot serve.
    PrimaryFailing,
    /// An ordinary write takes seconds on the primary, or its only request does not finish.
    PrimarySlow,
    /// A host reports itself unhealthy.
    ReplicaUnhealthy,
    /// A replica reports that it cannot reach the primary.
    LinkDown,
    /// An in-sync replica has exceeded the lag limit, or delays `sync` writes by half of it.
    ReplicaLagging,
    /// A replica that could be elected has an apply lag above the group's `switchover_timeout`.
    ReplicaNotReady,
    /// A host reports that it refuses new clients.
    RefusingClients,
    /// A replica is not in the in-sync set.
    ReplicaOutOfSync,
    /// A replica has restarted or lost records, and has not caught up.
    ReplicaUnproven,
    /// An in-sync replica has no session.
    ReplicaDown,
    /// A replica has not completed its first synchronization.
    ReplicaSyncing,
    /// A switchover is in progress.
    SwitchingOver,
    /// The group is below its target size, and no migration is adding a replica.
    TooFewReplicas,
    /// A host callback is failing.
    CallbackFailing,
    /// A server has data, but no group.
    UnassignedData,
    /// A server must give up a primary role, but no replica can take it.
    NoSuccessor,
    /// A server that is being decommissioned still has a replica.
    Decommissioning,
    /// The ledger has rejected this process's registration.
    RegistrationRejected,
    /// A migration is in progress.
    Migrating,
    /// A running replica sends no promises, or only some servers have `failsafe_listen`.
    FailsafeUnarmed,
    /// The primary cannot renew its lease, and serves on promises.
    FailsafeInUse,
    /// The group is removed once a server confirms that its primary has stopped.
    Dropping,
    /// The cluster answers so slowly that a new primary may be unable to keep its lease.
    LeaseTooShort,
    /// A server's clock is slower than the Raft leader's, so that server opens no gate.
    ClocksDisagree,
}

/// One reason why a group, a server or a migration is unhealthy or waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The kind of problem, for programs.
    pub code: ProblemCode,
    /// The details, for operators.
    pub message: String,
    /// The command that resolves the problem, if there is one. `message` says what it would lose.
    pub command: Option<String>,
}

/// A [`Problem`] with its subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// What has the problem, such as `group g1`.
    pub subject: String,
    /// The problem.
    #[serde(flatten)]
    pub problem: Problem,
}

/// The state of one replica, in a [`GroupStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReplicaStatus {
    /// Name of the node.
    pub node: String,
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// The replica's standing in the group.
    pub state: ReplicaState,
    /// True if the node has a session.
    pub alive: bool,
    /// True if the primary relies on the replica's promises. It is not part of the JSON.
    #[serde(skip)]
    pub promising: bool,
    /// True if gossip reports the node as unreachable. This is only a hint, and changes no other
    /// field. It expires after two session TTLs.
    pub unreachable: bool,
    /// True if the replica is in the in-sync set.
    pub in_sync: bool,
    /// False after a restart, a resynchronization or a rollback, until the replica has caught up.
    pub proven: bool,
    /// The server's priority in elections.
    pub priority: u32,
    /// Why the host reports itself unhealthy.
    pub unhealthy: Option<String>,
    /// True if the host reports that it cannot reach the primary.
    pub link_down: bool,
    /// What the replica last reported.
    pub data: ReplicaData,
    /// The end of the replica's log; `None` unless `data` is `known`.
    pub position: Option<LogPosition>,
    /// Age of the oldest client write that the replica lacks; `None` if unknown.
    #[serde(rename = "lag_ms", with = "optional_millis")]
    pub lag: Option<Duration>,
    /// The primary's offset minus the replica's; `None` if either is unknown or their epochs
    /// differ.
    pub lag_offset: Option<u64>,
    /// How long the replica has had the oldest record that it has not applied; `None` if its host
    /// does not say.
    #[serde(rename = "apply_lag_ms", with = "optional_millis")]
    pub apply_lag: Option<Duration>,
    /// How long a recent write of a `sync` group has waited for the replica; `None` if none has.
    #[serde(rename = "confirmation_time_us", with = "optional_micros")]
    pub confirmation_time: Option<Duration>,
    /// The last error of each host callback on the node. Errors that concern other groups are
    /// omitted.
    pub errors: Vec<CallbackError>,
}

/// A failover that had no bound on the lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LossStatus {
    /// Time since the failover.
    #[serde(rename = "age_ms", with = "millis")]
    pub age: Duration,
    /// Why there was no bound.
    pub reason: &'static str,
}

/// How often, and how long ago on the ledger clock, the events occurred that raise alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentEvents {
    /// The totals since the group was created.
    pub counts: GroupCounts,
    /// The last three failovers, newest first.
    pub failovers: Vec<Duration>,
    /// The last failover that may have lost writes within a bound.
    pub bounded_loss: Option<Duration>,
    /// The end of the last period in which the primary served on promises.
    pub failsafe_use: Option<Duration>,
}

impl RecentEvents {
    fn new(events: &EventSummary, now: LedgerTime) -> RecentEvents {
        RecentEvents {
            counts: events.counts,
            failovers: events.failovers.iter().map(|at| now - *at).collect(),
            bounded_loss: events.bounded_loss.map(|at| now - at),
            failsafe_use: events.failsafe_use.map(|at| now - at),
        }
    }
}

/// The state of a replica group. Positions come from the replicas' last reports. By default, a
/// replica reports about every 1.25 s while its position is changing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// Name of the group.
    pub name: String,
    /// Whether the group is serving, and if not, why.
    pub state: GroupState,
    /// The primary, unless there is none or it is suspended.
    pub primary: Option<String>,
    /// Where requests are routed, even if nothing confirms that this server still serves on
    /// promises. It is not part of the JSON.
    #[serde(skip)]
    pub presumed_primary: Option<GroupPrimary>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// TTL of the primary's lease. It differs from the setting if that was altered after the
    /// promotion.
    #[serde(rename = "primary_lease_ttl_ms", with = "optional_millis")]
    pub primary_lease_ttl: Option<Duration>,
    /// Whether the group keeps serving while the ledger is unavailable.
    pub failsafe: FailsafeState,
    /// Who would notice the exit of the primary's process; `None` without a primary.
    pub exit_detection: Option<ExitDetection>,
    /// No replica behind this position is elected automatically.
    pub floor: Option<LogPosition>,
    /// If the primary fails, at most the writes of this long are lost. `None` before the first
    /// promotion.
    #[serde(rename = "max_loss_ms", with = "optional_millis")]
    pub max_loss: Option<Duration>,
    /// Target of the pending switchover.
    pub successor: Option<String>,
    /// True while automatic failover and repair are suspended.
    pub paused: bool,
    /// Why the primary cannot serve.
    pub primary_fault: Option<String>,
    /// The last failover that had no bound on the lost writes.
    pub last_loss: Option<LossStatus>,
    /// A summary of the group's history. It is not part of the JSON.
    #[serde(skip)]
    pub recent: RecentEvents,
    /// Number of shards that the group owns.
    pub shards: u32,
    /// The settings. In JSON, each is a field of the group.
    #[serde(flatten)]
    pub settings: GroupSettings,
    /// The names of the unsafe options that are enabled.
    pub unsafe_options: Vec<&'static str>,
    /// Table revision at which the group last changed.
    pub rev: u64,
    /// The replicas, including the primary.
    pub replicas: Vec<ReplicaStatus>,
    /// The reasons why the group is unhealthy; empty if it is healthy.
    pub problems: Vec<Problem>,
}

/// Whether a group acknowledges writes, as far as the cluster knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupService {
    /// The group has no primary.
    NoPrimary,
    /// The primary has reported a fault.
    CannotServe,
    /// Too few replicas are running and in sync to confirm a write.
    CannotAcknowledge,
    /// Nothing is known to prevent a write.
    Serving,
}

impl GroupService {
    /// Returns the words for people.
    pub fn as_str(self) -> &'static str {
        match self {
            GroupService::NoPrimary => "no primary",
            GroupService::CannotServe => "cannot serve",
            GroupService::CannotAcknowledge => "cannot acknowledge writes",
            GroupService::Serving => "serving",
        }
    }
}

impl GroupStatus {
    /// Returns whether the group acknowledges writes. Every presentation of the status uses this.
    pub fn service(&self) -> GroupService {
        if self.primary.is_none() {
            GroupService::NoPrimary
        } else if self.primary_fault.is_some() {
            GroupService::CannotServe
        } else if self.confirming_count() < self.settings.min_in_sync as usize {
            GroupService::CannotAcknowledge
        } else {
            GroupService::Serving
        }
    }

    /// Returns the number of replicas, including the primary, that are running and in the in-sync
    /// set. With failsafe, a server can be running although it has no session.
    pub fn confirming_count(&self) -> usize {
        let is_running =
            |r: &ReplicaStatus| r.alive || r.promising || r.state == ReplicaState::Primary;
        self.replicas.iter().filter(|replica| replica.in_sync && is_running(replica)).count()
    }

    /// Returns the number of replicas, including the primary, that are known to be running and to
    /// have the group's data. This may be less than the size of the in-sync set.
    pub fn in_sync_count(&self) -> usize {
        let states = self.replicas.iter().map(|replica| replica.state);
        states.filter(|state| matches!(state, ReplicaState::Primary | ReplicaState::InSync)).count()
    }

    /// Returns the messages of all problems on one line; `None` if the group is healthy.
    pub fn problem_summary(&self) -> Option<String> {
        let messages: Vec<&str> = self.problems.iter().map(|p| p.message.as_str()).collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

/// A range of shards that have the same owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RangeStatus {
    /// The shards.
    #[serde(flatten)]
    pub shards: ShardRange,
    /// The group that owns them; `None` if they are unassigned.
    pub group: Option<String>,
    /// The servers that have a replica of that group.
    pub replicas: Vec<String>,
    /// The group's primary, if it has one.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// Address at which the host's clients reach the primary.
    pub address: Option<String>,
    /// ID of a migration that includes some of the shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<u64>,
}

/// A *server*: a node that has registered to store replicas. If it has several replica hosts,
/// `address`, `modes`, `position` and `priority` are those of the first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ServerStatus {
    /// Name of the node.
    pub name: String,
    /// Table revision at which the node last changed.
    pub rev: u64,
    /// Address at which the host's clients reach the node.
    pub address: String,
    /// Address at which the node answers requests for promises.
    pub failsafe_address: Option<String>,
    /// Who would notice the exit of the node's process.
    pub exit_detection: ExitDetection,
    /// Whether the node is in service, evacuated or decommissioned.
    pub state: NodeState,
    /// True if the node has a session.
    pub alive: bool,
    /// The replication modes that the host supports.
    pub modes: Vec<ReplicationMode>,
    /// The node's relative capacity; an ordinary node has 1000.
    pub weight: u32,
    /// Maximum number of groups in which the node stores a replica.
    pub max_groups: Option<u32>,
    /// The node's labels, such as its zone.
    pub labels: BTreeMap<String, String>,
    /// The groups in which the node has a replica.
    pub groups: Vec<String>,
    /// The groups in which the node is the primary.
    pub primary_of: Vec<String>,
    /// The groups that the node has left, but whose data it has not deleted yet.
    pub dropping: Vec<String>,
    /// True if the node has data that belongs to no group.
    pub has_data: bool,
    /// The end of that data's log, if the host has a single log.
    pub position: Option<LogPosition>,
    /// The server's priority in elections.
    pub priority: u32,
    /// Why the host reports itself unhealthy.
    pub unhealthy: Option<String>,
    /// True while the node's process is draining or closing.
    pub draining: bool,
    /// The last error of each of the host's callbacks on this node.
    pub errors: Vec<CallbackError>,
    /// Random ID of the registered process. It changes when the server restarts.
    pub process: u64,
}

/// The state of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MigrationStatus {
    /// Migration ID.
    pub id: u64,
    /// Table revision at which the migration last changed.
    pub rev: u64,
    /// What is being migrated.
    #[serde(flatten)]
    pub subject: MigrationSubject,
    /// The current step.
    pub step: MigrationStep,
    /// Number of the current cutover attempt, starting at 0.
    pub attempt: u32,
    /// Amount of data copied so far, in the host's unit.
    pub copied: u64,
    /// Estimated total amount of data, as the host last reported it.
    pub total: u64,
    /// How long the cutover paused writes.
    #[serde(rename = "pause_us", with = "optional_micros")]
    pub pause: Option<Duration>,
    /// How long the migration has run.
    #[serde(rename = "age_ms", with = "millis")]
    pub age: Duration,
    /// How long the migration has run without progress.
    #[serde(rename = "idle_ms", with = "millis")]
    pub idle: Duration,
    /// Explanation for operators.
    pub note: Option<String>,
    /// The outcome, once the migration has finished.
    pub end: Option<MigrationOutcome>,
}

/// What a migration moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum MigrationSubject {
    /// Shards move from one group to another.
    Shards {
        /// The shards.
        shards: Vec<ShardRange>,
        /// The source group.
        from: String,
        /// The target group.
        to: String,
    },
    /// A group gains, loses or replaces a replica.
    Replica {
        /// The group.
        group: String,
        /// The node that is added.
        replica: Option<String>,
        /// The node that is removed.
        replaces: Option<String>,
    },
}

impl MigrationSubject {
    /// Returns the shards that move, such as `0-4095,5000`.
    pub fn shards(&self) -> Option<String> {
        match self {
            MigrationSubject::Shards { shards, .. } => Some(format_ranges(shards)),
            MigrationSubject::Replica { .. } => None,
        }
    }

    /// Returns the source group, or the server whose replica is removed.
    pub fn source(&self) -> Option<&str> {
        match self {
            MigrationSubject::Shards { from, .. } => Some(from),
            MigrationSubject::Replica { replaces, .. } => replaces.as_deref(),
        }
    }

    /// Returns the target group, or the server that receives a replica.
    pub fn target(&self) -> Option<&str> {
        match self {
            MigrationSubject::Shards { to, .. } => Some(to),
            MigrationSubject::Replica { replica, .. } => replica.as_deref(),
        }
    }
}

/// The migrations that the replication table knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Migrations {
    /// The migrations in progress, oldest first.
    pub open: Vec<MigrationStatus>,
    /// The most recently finished migrations, in the order in which they finished.
    pub ended: Vec<MigrationStatus>,
}

/// The replication table and the groups' primaries at one time.
#[derive(Clone, Copy)]
pub(crate) struct TableView<'a> {
    pub(crate) table: &'a ReplicationTable,
    /// The primaries, by group name.
    pub(crate) primaries: &'a BTreeMap<String, GroupPrimary>,
}

impl TableView<'_> {
    pub(crate) fn is_primary(&self, group: &GroupRow, node: &str) -> bool {
        self.primaries.get(&group.name).is_some_and(|primary| primary.node == node)
    }

    /// Returns a group's status. `unreachable` names the servers that gossip cannot reach.
    pub(crate) fn group(
        &self,
        group: &GroupRow,
        page: &ProgressPage,
        unreachable: &BTreeSet<String>,
    ) -> GroupStatus {
        let progress = page.group(group.id);
        let primary = self.primaries.get(&group.name);
        let promotion = primary.and(group.last_promotion.as_ref());
        let replica = |replica| self.replica(group, replica, page, unreachable);
        let mut status = GroupStatus {
            name: group.name.clone(),
            state: self.group_state(group, progress),
            primary: primary.map(|primary| primary.node.clone()),
            epoch: primary.map(|primary| primary.epoch.0),
            presumed_primary: group.primary().map(GroupPrimary::from),
            primary_lease_ttl: promotion.map(|promotion| promotion.lease_ttl),
            failsafe: self.failsafe_state(group),
            exit_detection: primary
                .and_then(|primary| self.table.nodes.get(&primary.node))
                .map(NodeRow::exit_detection),
            floor: progress.and_then(|progress| progress.floor),
            max_loss: group.max_loss_in_crash(),
            successor: group.successor.clone(),
            paused: group.is_paused,
            primary_fault: primary.and(group.primary_fault.clone()),
            last_loss: group.last_loss.map(|loss| LossStatus {
                age: page.clock - loss.at,
                reason: loss.rule.loss_reason(),
            }),
            recent: progress.map(|p| RecentEvents::new(&p.events, page.clock)).unwrap_or_default(),
            shards: self.table.owned(group.id),
            settings: group.settings,
            unsafe_options: group.settings.unsafe_options(),
            rev: group.rev,
            replicas: group.replicas.iter().map(replica).collect(),
            problems: self.group_problems(group, page),
        };
        if status.state == GroupState::Serving && status.service() != GroupService::Serving {
            status.state = GroupState::Failing;
        }
        status
    }

    fn failsafe_state(&self, group: &GroupRow) -> FailsafeState {
        let is_armed = group.is_armed() && self.primaries.contains_key(&group.name);
        if is_armed && group.lease.is_none() {
            FailsafeState::InUse
        } else if !self.table.has_failsafe(group) {
            FailsafeState::Off
        } else if is_armed {
            FailsafeState::Armed
        } else {
            FailsafeState::Unarmed
        }
    }

    fn group_state(&self, group: &GroupRow, progress: Option<&GroupProgress>) -> GroupState {
        let is_blocked = |progress| self.table.election_blocker(group, progress).is_some();
        match group.phase {
            GroupPhase::Serving if self.primaries.contains_key(&group.name) => GroupState::Serving,
            GroupPhase::Serving if group.is_down() => GroupState::Blocked,
            GroupPhase::Serving if group.incumbent().is_some() => GroupState::Suspended,
            GroupPhase::Elected(_) => GroupState::Promoting,
            GroupPhase::Electing if self.table.settings.frozen => GroupState::Frozen,
            GroupPhase::Electing if progress.is_some_and(is_blocked) => GroupState::Blocked,
            GroupPhase::Electing | GroupPhase::Serving => GroupState::Electing,
        }
    }

    fn replica(
        &self,
        group: &GroupRow,
        replica: &GroupReplica,
        page: &ProgressPage,
        unreachable: &BTreeSet<String>,
    ) -> ReplicaStatus {
        let node = &replica.node;
        let progress = page.group(group.id);
        let reported = progress.and_then(|progress| progress.position(node));
        let position = reported.and_then(ReplicaPosition::log);
        let offsets = progress.and_then(|progress| progress.primary_position).zip(position);
        let errors = self.table.nodes.get(node).into_iter().flat_map(|node| &node.spec.errors);
        let errors = errors.filter(|e| e.group.as_ref().is_none_or(|name| *name == group.name));
        ReplicaStatus {
            node: node.clone(),
            address: self.table.address(group, node).to_owned(),
            state: match reported {
                _ if self.is_primary(group, node) => ReplicaState::Primary,
                _ if is_down(replica, progress) => ReplicaState::Down,
                _ if !replica.in_sync => ReplicaState::OutOfSync,
                _ if !replica.is_proven() => ReplicaState::Unproven,
                Some(ReplicaPosition::At(_)) => ReplicaState::InSync,
                // All replicas of a new group start in the in-sync set, before they have any data.
                Some(ReplicaPosition::Empty | ReplicaPosition::Resyncing) => ReplicaState::Syncing,
                Some(ReplicaPosition::Unknown { .. }) | None => ReplicaState::Unknown,
            },
            alive: replica.session.is_some(),
            unreachable: unreachable.contains(node),
            in_sync: replica.in_sync,
            promising: group.relies_on_promises(replica),
            proven: replica.is_proven(),
            priority: self.table.priority(group, node),
            unhealthy: self.table.unhealthy(group, node).map(str::to_owned),
            link_down: replica.is_link_down && replica.session.is_some(),
            data: match reported {
                Some(ReplicaPosition::At(_)) => ReplicaData::Known,
                Some(ReplicaPosition::Empty) => ReplicaData::Empty,
                Some(ReplicaPosition::Resyncing) => ReplicaData::Resyncing,
                Some(ReplicaPosition::Unknown { .. }) => ReplicaData::Unknown,
                None => ReplicaData::Unreported,
            },
            position,
            lag: progress.and_then(|progress| progress.lag(group, node, page.clock)),
            lag_offset: offsets
                .filter(|(primary, own)| primary.epoch == own.epoch)
                .map(|(primary, own)| primary.offset.saturating_sub(own.offset)),
            apply_lag: replica.session.and(progress).and_then(|p| p.apply_lag(node)),
            confirmation_time: self.confirmation_time(group, node, page),
            errors: errors.cloned().collect(),
        }
    }

    pub(super) fn confirmation_time(
        &self,
        group: &GroupRow,
        node: &str,
        page: &ProgressPage,
    ) -> Option<Duration> {
        page.group(group.id)?.confirmation_time(group, self.table.host(group, node)?.id, page.clock)
    }

    pub(crate) fn ranges(&self) -> Vec<RangeStatus> {
        self.table.ranges(0).map(|(shards, owner)| self.range(shards, owner)).collect()
    }

    fn range(&self, shards: ShardRange, owner: Option<GroupId>) -> RangeStatus {
        let group = owner.and_then(|owner| self.table.groups.get(&owner));
        let primary = group.and_then(|group| self.primaries.get(&group.name));
        RangeStatus {
            shards,
            group: group.map(|group| group.name.clone()),
            replicas: group.map(GroupRow::replica_names).unwrap_or_default(),
            primary: primary.map(|primary| primary.node.clone()),
            epoch: primary.map(|primary| primary.epoch.0),
            address: group
                .zip(primary)
                .map(|(group, primary)| self.table.address(group, &primary.node).to_owned()),
            migration: self.table.shard_migration(&[shards]).map(|row| row.id),
        }
    }

    pub(crate) fn servers(&self) -> Vec<ServerStatus> {
        self.table.nodes.values().map(|node| self.server(node)).collect()
    }

    fn server(&self, node: &NodeRow) -> ServerStatus {
        let spec = &node.spec;
        let host = spec.open_hosts().chain(&spec.hosts).next().cloned().unwrap_or_default();
        let primary_of = self.primaries.iter().filter(|(_, primary)| primary.node == node.name);
        ServerStatus {
            name: node.name.clone(),
            rev: node.rev,
            address: host.address,
            failsafe_address: spec.failsafe.as_ref().map(|endpoint| endpoint.address.clone()),
            exit_detection: node.exit_detection(),
            state: node.state,
            alive: node.session.is_some(),
            modes: host.modes,
            weight: spec.weight,
            max_groups: spec.max_groups,
            labels: spec.labels.clone(),
            groups: self.table.groups_of(&node.name).map(|group| group.name.clone()).collect(),
            primary_of: primary_of.map(|(group, _)| group.clone()).collect(),
            dropping: node.drops.keys().cloned().collect(),
            has_data: spec.hosts.iter().any(|host| host.has_data),
            position: host.position.and_then(ReplicaPosition::log),
            priority: host.priority,
            unhealthy: node
                .session
                .and_then(|_| spec.open_hosts().find_map(|host| host.unhealthy.clone())),
            draining: spec.open_hosts().any(|host| host.stage == HostStage::Draining),
            errors: spec.errors.clone(),
            process: spec.process.id,
        }
    }

    pub(crate) fn migrations(&self, now: LedgerTime) -> Migrations {
        let open = self.table.migrations.values().map(|row| self.migration(row, now));
        let ended = self.table.history.iter().map(|finished| MigrationStatus {
            end: Some(finished.end),
            ..self.migration(&finished.row, finished.ended_at)
        });
        Migrations { open: open.collect(), ended: ended.collect() }
    }

    fn migration(&self, row: &Migration, now: LedgerTime) -> MigrationStatus {
        let name = |group: &GroupId| self.table.group_name(*group).to_owned();
        let subject = match &row.kind {
            MigrationKind::Shards { ranges, from, to } => {
                MigrationSubject::Shards { shards: ranges.clone(), from: name(from), to: name(to) }
            }
            MigrationKind::Replica { group, change } => MigrationSubject::Replica {
                group: name(group),
                replica: change.added().map(str::to_owned),
                replaces: change.removed().map(str::to_owned),
            },
        };
        MigrationStatus {
            id: row.id,
            rev: row.rev,
            subject,
            step: row.step,
            attempt: row.attempt,
            copied: row.copied,
            total: row.total,
            pause: row.pause,
            age: now - row.started_at,
            idle: now - row.progress_at,
            note: row.note.clone(),
            end: None,
        }
    }
}
