//! The status model. Its JSON form is the schema of `GET /status`. Fields may be added but are
//! never removed. Unknown values are null or omitted.
//!
//! "This process" is the process that serves the status request.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::alerts::{Alert, AlertLevel};
use crate::base::code::code_enum;
use crate::base::json;
use crate::catalog::CatalogHostRow;
use crate::gate::{DenialReason, GateMode};
use crate::ledger::schedules::ScheduleProblem;
use crate::node::{
    ClientCertificate, EngineKind, EventLevel, LeaseState, MemberHealth, NextRenewal, ProcessInfo,
};
use crate::orchestrator::RunState;
use crate::replication::{GroupService, GroupState, GroupStatus};
use crate::status::{GroupHistory, NodeCallbackError};

/// Schema version.
pub const SCHEMA: u32 = 1;

/// Status of one process, or of the whole cluster as seen from that process.
#[derive(Clone, Debug, Default, Serialize)]
pub struct StatusView {
    /// Always [`SCHEMA`].
    pub schema: u32,
    /// The cluster's name, or the node ID if there is no cluster.
    pub cluster_id: String,
    /// Node ID of this process.
    pub node_id: String,
    /// Library version of this process.
    pub version: String,
    /// Where this process's ledger is.
    pub engine: EngineKind,
    /// Wall-clock time of this process, in Unix milliseconds.
    pub now_ms: u64,
    /// The oldest release that can read the ledger. The cluster cannot be downgraded below that
    /// release. This value advances when an upgrade is finished.
    pub oldest_release: Option<String>,
    /// Whether all members were queried.
    pub whole_cluster: bool,
    /// The Raft leader, if it can reach a quorum.
    pub leader: Option<String>,
    /// The highest Raft term that a member has reported.
    pub term: Option<u64>,
    /// Whether the ledger was read. If not, `locks`, `schedules`, `hosts` and `migrations` are
    /// empty because they are unknown, and `gates` may be incomplete. Reading the ledger requires a
    /// quorum and, for a client, the `read` permission on all keys.
    pub ledger_known: bool,
    /// The error of the read that has failed. No read is tried without a leader.
    #[serde(skip)]
    pub ledger_error: Option<crate::base::Error>,
    /// Whether a member withheld its report because this client may not read all keys.
    #[serde(skip)]
    pub reports_forbidden: bool,
    /// The `tenure` command with the options that connect it to this cluster. Null for a standalone
    /// node, which the command cannot reach.
    pub command: Option<String>,
    /// Whether the cluster requires TLS, so that `command` also needs a client certificate.
    pub tls: bool,
    /// Human-readable health summary.
    pub health: HealthRow,
    /// Ledger counts.
    pub counts: CountsRow,
    /// Number of scheduled runs per final state, since the ledger was created.
    pub runs: BTreeMap<String, u64>,
    /// Active alerts, most severe first.
    pub alerts: Vec<Alert>,
    /// Cluster members.
    pub members: Vec<MemberRow>,
    /// The gates of the members and of this process, and the gate leases that the ledger records
    /// for other servers. Excludes standby gates, whose lease another server holds.
    pub gates: Vec<GateRow>,
    /// Whether the ledger may record more gate leases than `gates` lists.
    pub gates_truncated: bool,
    /// The gates of replica groups that the members and this process have reported, each under its
    /// group's name. They only raise alerts, and are not in `gates`.
    #[serde(skip)]
    pub group_gates: Vec<GateRow>,
    /// Locks, longest wait queue first. Like the counts, the list omits the library's own locks.
    pub locks: Vec<LockRow>,
    /// The first 200 schedules.
    pub schedules: Vec<ScheduleRow>,
    /// The problems by schedule ID, also of schedules beyond those listed. They appear as alerts.
    #[serde(skip)]
    pub schedule_problems: BTreeMap<String, Vec<ScheduleProblem>>,
    /// For each schedule, the time since which all its targets have succeeded, in Unix ms.
    pub schedule_last_success_ms: BTreeMap<String, Option<i64>>,
    /// The 200 least healthy replica groups, sorted by name. Null if the groups cannot be read, for
    /// example without a quorum. A server then lists its own groups, as far as it knows their
    /// state.
    pub groups: Option<Vec<GroupStatus>>,
    /// The health of each of those groups, by name.
    pub group_health: BTreeMap<String, GroupHealth>,
    /// Without a leader, the 200 least healthy groups in this member's copy of the ledger.
    pub last_known: Option<LastKnownGroups>,
    /// The counters of the 1,000 least healthy groups, and the timeline of each listed group. Empty
    /// if the ledger cannot be read.
    pub group_histories: BTreeMap<String, GroupHistory>,
    /// The last error of each host callback on each node: the callbacks that are still failing,
    /// then past errors, up to a total of 200. Null if the errors cannot be read.
    pub callback_errors: Option<Vec<NodeCallbackError>>,
    /// Shard placement, or null if no shards are defined.
    pub shards: Option<ShardMap>,
    /// Hosts that use the catalog.
    pub hosts: Vec<CatalogHostRow>,
    /// Shard and replica migrations in progress.
    pub migrations: Vec<MigrationRow>,
    /// Recent events, newest first: Unix time in milliseconds, level and text.
    pub events: Vec<(u64, EventLevel, String)>,
}

impl StatusView {
    /// Returns the groups that are known.
    pub fn known_groups(&self) -> impl Iterator<Item = &GroupStatus> {
        self.groups.iter().flatten()
    }

    /// Returns the `limit` least healthy of those, sorted by name.
    pub fn worst_groups(&self, limit: usize) -> Vec<&GroupStatus> {
        let mut groups = Vec::from_iter(self.known_groups());
        groups.sort_by_key(|group| super::group_alerts::condition(group));
        groups.truncate(limit);
        groups.sort_by_key(|group| &group.name);
        groups
    }

    /// Returns whether this process is a member or a client of a cluster.
    pub fn is_cluster(&self) -> bool {
        matches!(self.engine, EngineKind::Member | EngineKind::Client)
    }
}

/// Replica groups whose state may have changed since.
#[derive(Clone, Debug, Serialize)]
pub struct LastKnownGroups {
    /// Time since this member last applied a change, or has started.
    #[serde(rename = "age_ms", with = "json::millis")]
    pub age: Duration,
    /// The groups, sorted by name.
    pub groups: Vec<GroupStatus>,
}

/// Human-readable health summary.
#[derive(Clone, Debug, Default, Serialize)]
pub struct HealthRow {
    /// Severity of the headline.
    pub level: AlertLevel,
    /// One or two short sentences.
    pub headline: String,
    /// Explanation.
    pub text: String,
}

/// Human-readable health of a replica group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupHealth {
    /// Severity.
    pub level: AlertLevel,
    /// Whether the group acknowledges writes; see [`GroupService::as_str`].
    pub text: &'static str,
}

/// Ledger counts. All are null while there is no quorum.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CountsRow {
    /// Number of granted locks.
    pub locks: Option<u64>,
    /// Number of requests waiting for a lock.
    pub waiting: Option<u64>,
    /// Number of active scheduled runs.
    pub runs: Option<u64>,
    /// Number of schedules.
    pub schedules: Option<u64>,
    /// Number of replica groups.
    pub groups: Option<u64>,
    /// The same by condition, including the groups that the status does not list.
    pub group_totals: Option<GroupTotals>,
    /// Last fencing token issued.
    pub last_token: Option<u64>,
}

/// Numbers of replica groups.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupTotals {
    /// The groups in each state.
    pub states: BTreeMap<&'static str, u64>,
    /// The groups that can acknowledge writes.
    pub serving: u64,
    /// The groups with fewer replicas in sync than their size.
    pub under_replicated: u64,
}

impl GroupTotals {
    pub(super) fn of(groups: &[GroupStatus]) -> GroupTotals {
        let mut totals = GroupTotals::default();
        totals.states.extend(GroupState::ALL.iter().map(|state| (state.as_str(), 0)));
        for group in groups {
            *totals.states.entry(group.state.as_str()).or_default() += 1;
            totals.serving += u64::from(group.service() == GroupService::Serving);
            totals.under_replicated += u64::from(super::group_alerts::is_under_replicated(group));
        }
        totals
    }
}

code_enum! {
    /// A member's role in Raft.
    #[derive(Default)]
    pub enum MemberRole {
        /// The leader.
        Leader = "leader",
        /// A voter other than the leader.
        #[default]
        Voter = "voter",
        /// A member that does not vote.
        Learner = "learner",
    }
}

/// A cluster member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberRow {
    /// Node ID.
    pub name: String,
    /// Address used by the other members.
    pub address: String,
    /// The member's role.
    pub role: MemberRole,
    /// Unknown if the member was not queried, or there is no leader to report on it.
    pub state: MemberHealth,
    /// The state according to the leader, whether or not this process reaches the member.
    #[serde(skip)]
    pub state_at_leader: MemberHealth,
    /// Why the member is not healthy, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Round-trip time of the status query, which is zero for this process.
    #[serde(rename = "rtt_us", with = "json::optional_micros")]
    pub round_trip: Option<Duration>,
    /// Time since an unreachable member last responded to a status query of this process.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "unreachable_ms", with = "json::optional_millis")]
    pub unreachable_for: Option<Duration>,
    /// Replication lag in log entries.
    pub behind: Option<u64>,
    /// See [`crate::node::NodeReport::fsync_p99`].
    #[serde(rename = "fsync_p99_us", with = "json::optional_micros")]
    pub fsync_p99: Option<Duration>,
    /// Whether the member's disk is too full to accept new sessions and locks.
    pub disk_full: bool,
    /// Why the member cannot listen on its `ops_listen` address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ops_listen_error: Option<String>,
    /// See [`crate::node::NodeReport::hung_checks`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hung_checks: Vec<String>,
    /// Seconds until the member's certificate expires. Negative if it has expired.
    pub certificate_expires_s: Option<i64>,
    /// The certificate in the member's chain that must be renewed next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_renewal: Option<NextRenewal>,
    /// The member's clients whose certificates have expired or expire next.
    #[serde(skip)]
    pub client_certificates: Vec<ClientCertificate>,
    /// Why the member could not reload its changed certificate files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reload_error: Option<String>,
    /// The member's list of revoked certificates.
    #[serde(skip)]
    pub revocations: Option<crate::node::Revocations>,
    /// Library version.
    pub version: Option<String>,
    /// Feature level of that version: a number that increases with each release that adds
    /// operations or messages.
    pub level: Option<u16>,
    /// The member's wall clock, in Unix ms.
    #[serde(skip)]
    pub now_ms: Option<u64>,
    /// Feature level of the member's ledger.
    #[serde(skip)]
    pub ledger_level: Option<u16>,
    /// See [`crate::node::NodeStatus::decision_digests`].
    #[serde(skip)]
    pub decision_digests: BTreeMap<u64, String>,
    /// Number of open gates.
    pub gates: usize,
    /// Why the member is poisoned and rejects all calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poisoned: Option<String>,
    /// Number of log entries skipped because they could not be decoded.
    pub skipped_entries: u64,
    /// Unsafe options that are enabled.
    pub unsafe_options: Vec<String>,
    /// The member's PID and file paths, which alerts insert into their suggested commands.
    #[serde(skip)]
    pub process: ProcessInfo,
}

impl MemberRow {
    /// Returns whether the member responded and replicates the log.
    pub fn is_healthy(&self) -> bool {
        self.state == MemberHealth::Healthy
    }

    /// Returns whether the member responded, but does not replicate the log or cannot commit.
    pub fn is_lagging(&self) -> bool {
        self.state == MemberHealth::Lagging
    }

    /// Returns whether the member was queried and did not respond.
    pub fn is_unreachable(&self) -> bool {
        self.state == MemberHealth::Unreachable
    }
}

code_enum! {
    /// A gate's phase, as far as this process can tell.
    #[derive(Default)]
    pub enum ObservedPhase {
        /// The gate admits writes.
        Open = "open",
        /// The gate is waiting for its last writes to finish.
        Draining = "draining",
        /// The gate rejects writes.
        Closed = "closed",
        /// The server is unreachable, or is a client. Clients do not report their gates.
        #[default]
        Unknown = "unknown",
    }
}

/// Why a gate is not open, or why its phase is unknown. `Display` writes the stable code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PhaseReason {
    /// The gate's own reason.
    Denied(DenialReason),
    /// The server does not respond.
    Unreachable,
    /// The server holds the lease, but does not report its gates.
    NotReported,
    /// The ledger may be out of date.
    NoQuorum,
    /// No server holds the lease.
    NoHolder,
}

impl fmt::Display for PhaseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PhaseReason::Denied(reason) => reason.fmt(f),
            PhaseReason::Unreachable => f.pad("unreachable"),
            PhaseReason::NotReported => f.pad("not reported"),
            PhaseReason::NoQuorum => f.pad("no quorum"),
            PhaseReason::NoHolder => f.pad("no holder"),
        }
    }
}

impl Serialize for PhaseReason {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

/// A gate on one server, or a gate lease that no server holds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GateRow {
    /// Name of the gate.
    pub name: String,
    /// The server that owns the gate; `None` for a lease without a holder.
    pub node: Option<String>,
    /// Whether the gate admits writes.
    pub phase: ObservedPhase,
    /// State of the lease. If it is held, this server is the holder.
    pub lease: LeaseState,
    /// Key of the lease, if the ledger records it.
    pub lease_key: Option<String>,
    /// The first 8 servers that are waiting for the lease, in queue order.
    pub candidates: Vec<String>,
    /// Severity of the gate's state. It is `ok` only if the gate is known to be open.
    pub level: AlertLevel,
    /// Why the gate is not open, or why its phase is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<PhaseReason>,
    /// Epoch of the current or most recent lease.
    pub epoch: Option<u64>,
    /// Time until the lease expires, assuming no renewal after the last known one.
    #[serde(rename = "remaining_ms", with = "json::millis")]
    pub remaining: Duration,
    /// Lease TTL, if known.
    #[serde(rename = "ttl_ms", with = "json::optional_millis")]
    pub ttl: Option<Duration>,
    /// Writes in flight.
    pub in_flight: Option<u64>,
    /// Writes rejected in the last hour.
    pub rejected_1h: Option<u64>,
    /// Writes rejected in the last one to two minutes.
    pub rejected_recent: u64,
    /// Writes admitted without a lease (log-only mode) in the last one to two minutes.
    pub passed_recent: u64,
    /// The least time that was left on the lease when a renewal arrived. Covers
    /// the last one to two minutes.
    #[serde(rename = "min_remaining_ms", with = "json::optional_millis")]
    pub min_remaining: Option<Duration>,
    /// The gate's mode, if known.
    pub mode: Option<GateMode>,
    /// Whether a recent renewal arrived with less than a third of the TTL remaining.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renewal_late: bool,
}

impl GateRow {
    /// Returns whether the server may write.
    pub fn is_open(&self) -> bool {
        self.phase == ObservedPhase::Open
    }

    /// Returns whether this server is the current writer. That is the case if its gate is open or
    /// draining. If the gate's state is unknown, the server counts as the writer if it holds the
    /// lease.
    pub(super) fn is_active(&self) -> bool {
        match self.phase {
            ObservedPhase::Open | ObservedPhase::Draining => true,
            ObservedPhase::Unknown => self.lease == LeaseState::Held,
            ObservedPhase::Closed => false,
        }
    }
}

/// A lock and its wait queue.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LockRow {
    /// Name of the lock, in the text form of [`crate::base::escape::escape`].
    pub key: String,
    /// The first holder. Without one, the fields that describe the grant are `None` too.
    pub holder: Option<String>,
    /// Metadata of the grant.
    pub metadata: Option<String>,
    /// Fencing token of the grant.
    pub token: Option<u64>,
    /// For example `exclusive`, `shared by 4` or `semaphore 2 of 3`.
    pub mode: Option<String>,
    /// Remaining time of the grant.
    #[serde(rename = "remaining_ms", with = "json::optional_millis")]
    pub remaining: Option<Duration>,
    /// TTL of the grant, if known.
    #[serde(rename = "ttl_ms", with = "json::optional_millis")]
    pub ttl: Option<Duration>,
    /// Time since the lock was granted.
    #[serde(rename = "held_ms", with = "json::optional_millis")]
    pub held_for: Option<Duration>,
    /// Remaining lock-delay, during which the lock is granted to nobody.
    #[serde(rename = "delay_ms", with = "json::millis")]
    pub delay: Duration,
    /// The first 100 waiters, in queue order.
    pub waiters: Vec<WaiterRow>,
    /// Number of waiters.
    pub waiter_count: usize,
    /// The first 100 holders, oldest first.
    pub holders: Vec<HolderRow>,
    /// Number of holders.
    pub holder_count: usize,
}

/// A holder of a lock.
#[derive(Clone, Debug, Serialize)]
pub struct HolderRow {
    /// Name of the session.
    pub name: String,
    /// Fencing token of the grant.
    pub token: u64,
    /// Time since the lock was granted.
    #[serde(rename = "held_ms", with = "json::millis")]
    pub held_for: Duration,
}

/// A request that waits for a lock. In JSON, it is `[name, metadata, milliseconds waited]`.
#[derive(Clone, Debug)]
pub struct WaiterRow {
    /// Name of the session.
    pub name: String,
    /// Metadata of the request.
    pub metadata: String,
    /// Time since the request was queued.
    pub waited: Duration,
}

impl Serialize for WaiterRow {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        (&self.name, &self.metadata, self.waited.as_millis() as u64).serialize(out)
    }
}

/// A schedule's upcoming ticks.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum NextTicks {
    /// Tick times within the next day, in Unix milliseconds. If there are more than 48, the list
    /// has at most one in every 15 minutes.
    Times(Vec<i64>),
    /// Used for an interval schedule with too many ticks per day to list.
    Every {
        /// Interval between ticks.
        #[serde(rename = "every_ms", with = "json::millis")]
        interval: Duration,
    },
}

/// An active run of a schedule.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RunRow {
    /// The server executing the run.
    pub node: String,
    /// Progress from 0 to 1.
    pub progress: f64,
    /// Time since the run started.
    #[serde(rename = "for_ms", with = "json::millis")]
    pub age: Duration,
}

code_enum! {
    /// Where a schedule runs at each tick.
    pub enum ScheduleScope {
        /// Once in the cluster.
        OneNode = "one node",
        /// Once on every worker.
        EachNode = "each node",
        /// Once for every target.
        EachTarget = "each target",
    }
}

/// A schedule.
#[derive(Clone, Debug, Serialize)]
pub struct ScheduleRow {
    /// Schedule ID.
    pub id: String,
    /// Human-readable description of when the schedule fires.
    pub fires: String,
    /// How many runs each tick starts.
    pub scope: ScheduleScope,
    /// Comma-separated task names.
    pub tasks: String,
    /// The next tick, in Unix milliseconds.
    pub next_ms: Option<i64>,
    /// Upcoming ticks.
    pub next: NextTicks,
    /// Time until the next tick, if it is more than a day away.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "far_ms", with = "json::optional_millis")]
    pub distant_tick: Option<Duration>,
    /// Results of recent runs, oldest first: `succeeded`, `failed`, `lost`, `missed` or `skipped`.
    pub history: Vec<RunState>,
    /// Human-readable duration of the last run that started.
    pub last: String,
    /// The active run, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<RunRow>,
    /// The pause note, if the schedule is paused or disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Exact final state of the last run.
    pub last_state: Option<RunState>,
    /// What is wrong now; empty if the schedule is healthy.
    pub problems: Vec<ScheduleProblem>,
}

/// The placement of shards on nodes, which the status page draws as a grid. Each column is one
/// shard, or one group if there are more than 64 shards.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ShardMap {
    /// Names of the nodes that store replicas. Despite the field's name, they need not be Raft
    /// members.
    pub members: Vec<String>,
    /// Number of shards.
    pub count: u32,
    /// Whether some groups have no column.
    pub truncated: bool,
    /// Column names, if the columns are groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Each column's primary, as an index into `members`.
    pub owner: Vec<Option<usize>>,
    /// For each column, the nodes that store its shards, as indexes into `members`.
    pub replicas: Vec<Vec<usize>>,
    /// Maps each migrating column to its destination, as an index into `members`.
    pub moving: BTreeMap<usize, usize>,
    /// Index into `members` of a node that is down or unreachable, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<usize>,
}

/// A migration of shards, or of one replica of a group.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MigrationRow {
    /// Migration ID.
    pub id: u64,
    /// Shard ranges such as `7` or `0-4095`, or `replica` for a replica migration.
    pub shard: String,
    /// Source group or node.
    pub from: String,
    /// Destination group or node.
    pub to: String,
    /// Current step: `copy`, `fence` or `cleanup` for shards, and `catch_up`, `replace` or
    /// `rollback` for a replica.
    pub step: &'static str,
    /// Progress of the step, from 0 to 1.
    pub progress: f64,
    /// Milliseconds since the migration was requested.
    pub for_ms: u64,
    /// Explanation.
    pub text: String,
    /// Whether the migration has made no progress for a minute.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stuck: bool,
}
