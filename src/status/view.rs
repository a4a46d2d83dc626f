//! JSON schema of `GET /status`. Fields may be added but are never removed. Unknown values are null
//! or omitted.
//!
//! "This process" is the process that serves the status request.

use std::collections::BTreeMap;

use serde::Serialize;

use super::alerts::{Alert, AlertLevel};
use crate::catalog::CatalogHostRow;
use crate::node::ProcessInfo;
use crate::replication::GroupStatus;
use crate::status::NodeCallbackError;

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
    /// Engine type: `memory`, `durable`, `raft`, `client` or `lock_service`.
    pub engine: String,
    /// Wall-clock time of this process, in Unix milliseconds.
    pub now_ms: u64,
    /// The oldest release that can read the ledger. The cluster cannot be downgraded below that
    /// release. This value advances when an operation from a newer release is used.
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
    /// Locks, longest wait queue first.
    pub locks: Vec<LockRow>,
    /// Schedules.
    pub schedules: Vec<ScheduleRow>,
    /// The replica groups, sorted by name. If there are more than 200, only the 200 least healthy
    /// groups are listed. Null if the groups cannot be read, for example without a quorum.
    pub groups: Option<Vec<GroupStatus>>,
    /// The last error of each host callback on each node: up to 200 errors, starting with the
    /// callbacks that are still failing. Null if the errors cannot be read.
    pub callback_errors: Option<Vec<NodeCallbackError>>,
    /// Shard placement, or null if no shards are defined.
    pub shards: Option<ShardMap>,
    /// Hosts that use the catalog.
    pub hosts: Vec<CatalogHostRow>,
    /// Shard and replica migrations in progress.
    pub migrations: Vec<MigrationRow>,
    /// Recent events, newest first: Unix time in milliseconds, level and text.
    pub events: Vec<(u64, String, String)>,
}

impl StatusView {
    /// Returns the groups that are known.
    pub fn known_groups(&self) -> impl Iterator<Item = &GroupStatus> {
        self.groups.iter().flatten()
    }

    /// Returns whether this process is a member or a client of a cluster.
    pub fn is_cluster(&self) -> bool {
        matches!(self.engine.as_str(), "raft" | "client")
    }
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

/// Ledger counts. All are null while there is no quorum.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CountsRow {
    /// Number of granted locks.
    pub locks: Option<u64>,
    /// Number of requests waiting for a lock.
    pub waiting: Option<u64>,
    /// Number of active scheduled runs.
    pub runs: Option<u64>,
    /// Number of replica groups.
    pub groups: Option<u64>,
    /// Last fencing token issued.
    pub last_token: Option<u64>,
}

/// A cluster member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberRow {
    /// Node ID.
    pub name: String,
    /// Address used by the other members.
    pub address: String,
    /// `leader`, `voter` or `learner`.
    pub role: String,
    /// `healthy`, `lagging`, `unreachable`, or `unknown` if the member was not queried or there is
    /// no leader to report on it. See [`crate::node::MemberHealth`].
    pub state: String,
    /// Why the member is not healthy, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Round-trip time of the status query in microseconds, or 0 for this process.
    pub rtt_us: Option<u64>,
    /// Milliseconds since an unreachable member last responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable_ms: Option<u64>,
    /// Replication lag in log entries.
    pub behind: Option<u64>,
    /// See [`crate::node::NodeReport::fsync_p99_us`].
    pub fsync_p99_us: Option<u64>,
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
    /// Why the member could not reload its changed certificate files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reload_error: Option<String>,
    /// Library version.
    pub version: Option<String>,
    /// Feature level of that version: a number that increases with each release that adds
    /// operations or messages.
    pub level: Option<u16>,
    /// Number of open gates.
    pub gates: usize,
    /// Why the member is poisoned and rejects all calls. Empty if it is not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub poisoned: String,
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
        self.state == "healthy"
    }

    /// Returns whether the member responded, but does not replicate the log or cannot commit.
    pub fn is_lagging(&self) -> bool {
        self.state == "lagging"
    }

    /// Returns whether the member was queried and did not respond.
    pub fn is_unreachable(&self) -> bool {
        self.state == "unreachable"
    }
}

/// A gate on one server, or a gate lease that no server holds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GateRow {
    /// Name of the gate.
    pub name: String,
    /// The server that owns the gate. Empty for a lease without a holder.
    pub node: String,
    /// `open`, `draining`, `closed`, or `unknown` if the server is unreachable or is a client of
    /// the cluster. Clients do not report their gates to other processes.
    pub phase: String,
    /// State of the lease according to the ledger: `held` (by this server), `free` or `unknown`.
    pub lease: String,
    /// Key of the lease, if the ledger records it.
    pub lease_key: Option<String>,
    /// The first 8 servers that are waiting for the lease, in queue order.
    pub candidates: Vec<String>,
    /// Severity of the gate's state. It is `ok` only if the gate is known to be open.
    pub level: AlertLevel,
    /// Why the gate is not open, or why its phase is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Epoch of the current or most recent lease.
    pub epoch: u64,
    /// Milliseconds until the lease expires, assuming no renewal after the last known one.
    pub remaining_ms: u64,
    /// Lease TTL in milliseconds, or 0 if it is unknown.
    pub ttl_ms: u64,
    /// Writes in flight.
    pub in_flight: Option<u64>,
    /// Writes rejected in the last hour.
    pub rejected_1h: Option<u64>,
    /// Writes rejected in the last one to two minutes.
    pub rejected_recent: u64,
    /// Writes admitted without a lease (log-only mode) in the last one to two minutes.
    pub passed_recent: u64,
    /// The least time that was left on the lease when a renewal arrived, in milliseconds. Covers
    /// the last one to two minutes.
    pub min_remaining_ms: Option<u64>,
    /// `block-write`, or the name of an unsafe mode. Empty if unknown.
    pub mode: String,
    /// Whether a recent renewal arrived with less than a third of the TTL remaining.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renewal_late: bool,
}

impl GateRow {
    /// Returns whether the server may write.
    pub fn is_open(&self) -> bool {
        self.phase == "open"
    }

    /// Returns whether this server is the current writer. That is the case if its gate is open or
    /// draining. If the gate's state is unknown, the server counts as the writer if it holds the
    /// lease.
    pub(super) fn is_active(&self) -> bool {
        match self.phase.as_str() {
            "open" | "draining" => true,
            "unknown" => self.lease == "held",
            _ => false,
        }
    }
}

/// A lock and its wait queue.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LockRow {
    /// Name of the lock, in the text form of [`crate::base::escape::escape`].
    pub key: String,
    /// The first holder, or empty if the lock is not held.
    pub holder: String,
    /// Metadata of the grant.
    pub metadata: String,
    /// Fencing token of the grant.
    pub token: u64,
    /// For example `exclusive`, `shared by 4` or `semaphore 2 of 3`.
    pub mode: String,
    /// Remaining time of the grant in milliseconds.
    pub remaining_ms: u64,
    /// TTL of the grant in milliseconds.
    pub ttl_ms: u64,
    /// Milliseconds since the lock was granted.
    pub held_ms: u64,
    /// The first 100 waiters in queue order: name, metadata and milliseconds waited.
    pub waiters: Vec<(String, String, u64)>,
}

/// A schedule's upcoming ticks.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum NextTicks {
    /// Tick times within the next day, in Unix milliseconds.
    Times(Vec<i64>),
    /// Used for a schedule with too many ticks per day to list.
    Every {
        /// Interval between ticks in milliseconds.
        every_ms: i64,
    },
}

/// An active run of a schedule.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RunRow {
    /// The server executing the run.
    pub node: String,
    /// Progress from 0 to 1.
    pub progress: f64,
    /// Milliseconds since the run started.
    pub for_ms: u64,
}

/// A schedule.
#[derive(Clone, Debug, Serialize)]
pub struct ScheduleRow {
    /// Schedule ID.
    pub id: String,
    /// Human-readable description of when the schedule fires.
    pub fires: String,
    /// `one node`, `each node` or `each target`.
    pub scope: String,
    /// Comma-separated task names.
    pub tasks: String,
    /// Upcoming ticks.
    pub next: NextTicks,
    /// Milliseconds until the next tick, if it is more than a day away.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub far_ms: Option<i64>,
    /// Results of recent runs, oldest first: `succeeded`, `failed`, `lost`, `missed` or `skipped`.
    pub history: Vec<String>,
    /// Human-readable duration of the last run that started.
    pub last: String,
    /// The active run, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<RunRow>,
    /// The pause note, if the schedule is paused or disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// The last run's error, if it did not succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Exact final state of the last run, such as `timed_out` or `stuck`. Empty if there is none.
    pub last_state: String,
    /// Why no worker can execute the schedule's runs. Empty if one can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub blocked_reason: String,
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
    /// Column names, if the columns are groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Each column's primary, as an index into `members`.
    pub owner: Vec<Option<usize>>,
    /// For each column, the nodes that store its shards, as indexes into `members`.
    pub replicas: Vec<Vec<usize>>,
    /// The highest replication factor of any group.
    pub copies: u32,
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
