//! Operator reports: this process's state, the other members' reports, and a ledger overview.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Node;
use super::context::NodeContext;
use super::core::NodeCore;
use super::history::RecentEvent;
use super::ledger_events::LedgerEvent;
use super::ledger_leases::{self, LedgerLease};
use super::options::{Contenders, contenders};
use super::reader::{read_groups, read_primaries};
use super::rpc::{self, NodeCall};
use super::shards::{GroupStatus, format_ranges};
use super::status::{self, NodeStatus};
use super::table_feed::{TableUpdate, read_table};
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::DurationSummary;
use crate::base::sync::lock;
use crate::base::{Clock, Error, Key, Result, Status};
use crate::client::MemberReport;
use crate::consensus::{MemberResponse, RaftMetrics};
use crate::engine::{CallOrigin, ClusterEngine, LedgerReader, LocalLedger, RaftEngine};
use crate::ledger::catalog::CatalogHostRow;
use crate::ledger::routes::{
    CallbackError, GroupReplica, GroupRow, Migration, MigrationKind, RouteTable,
};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{HistoryRecord, OrchestratorStatus, Schedule, ScheduleInfo};
use crate::ledger::{BusiestLocks, PAGE_MAX, Permission, Query, QueryResult};

/// Maximum number of gates in a report sent to another process.
const REPORT_GATES_MAX: usize = 500;
/// Maximum number of schedules in an overview.
const OVERVIEW_SCHEDULES_MAX: u32 = 200;
/// Maximum number of history records per schedule.
const OVERVIEW_RECORDS_MAX: u32 = 12;
/// Maximum number of upcoming ticks (scheduled fire times) per schedule, in addition to the next
/// one.
const OVERVIEW_TICKS_MAX: usize = 48;
/// Maximum length of `RouteOverview::groups`. This is also the largest shard count for which the
/// overview lists the owner of each shard.
const OVERVIEW_GROUPS_MAX: usize = 64;
/// Maximum number of group statuses, and of callback errors, in an overview.
const OVERVIEW_STATUSES_MAX: usize = 200;
const DAY_MS: i64 = 86_400_000;

/// One process's report for operators.
#[derive(Clone, Debug, Serialize)]
pub struct NodeReport {
    /// The node's status.
    pub status: NodeStatus,
    /// The process's wall clock time, in Unix ms.
    pub now_ms: u64,
    /// p99 log fsync latency over the last one to two minutes, in microseconds, rounded up. The 4
    /// slowest samples are always excluded as outliers, so this is `None` with 4 samples or fewer.
    pub fsync_p99_us: Option<u64>,
    /// Set while the disk has too little space for new sessions and locks.
    pub disk_full: bool,
    /// Why the `ops_listen` endpoint is not serving probes, if it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ops_listen_error: Option<String>,
    /// Names of the catalog objects for which the host has been validating a schema change for
    /// longer than half of `request_timeout_ms`.
    pub hung_checks: Vec<String>,
    /// Recent events, oldest first.
    pub events: Vec<RecentEvent>,
    /// The gate leases in this node's copy of the ledger, or `None` if it has no copy.
    pub leases: Option<Vec<LedgerLease>>,
    /// Details of the process.
    pub process: ProcessInfo,
}

/// Details of a process that operators need as arguments of diagnostic commands.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessInfo {
    /// Process ID.
    pub pid: u32,
    /// Absolute path of `data_dir`, or empty if the setting is unset.
    pub data_dir: String,
    /// Absolute path of `tls_ca`, or empty.
    pub tls_ca: String,
    /// Absolute path of `tls_cert`, or empty.
    pub tls_cert: String,
}

impl ProcessInfo {
    fn of(context: &NodeContext) -> ProcessInfo {
        let path = |setting| {
            let path = std::path::absolute(context.config.get(setting).unwrap_or_default());
            path.map(|path| path.display().to_string()).unwrap_or_default()
        };
        ProcessInfo {
            pid: std::process::id(),
            data_dir: path("data_dir"),
            tls_ca: path("tls_ca"),
            tls_cert: path("tls_cert"),
        }
    }
}

/// One member's response to [`Node::member_reports`].
#[derive(Clone, Debug, Default)]
pub struct MemberReportResult {
    /// The member's node ID. For an unreachable member, the ID is looked up by `address` in the
    /// member list, and is empty if the address is not listed.
    pub name: String,
    /// Address that was queried.
    pub address: String,
    /// Round-trip time, or `None` if the member is unreachable.
    pub round_trip: Option<Duration>,
    /// The member's [`NodeReport`], as JSON whose fields depend on the member's Tenure version.
    /// `None` if the member is unreachable, runs a version without reports, did not send the report
    /// in time, or denies this client access.
    pub report: Option<Value>,
    /// Whether the member withheld the report because this client lacks the permission to read it.
    pub forbidden: bool,
    /// The Raft term, if the member reported to this client that it is the leader. This field needs
    /// no permission, unlike `report`. Always `None` if the caller is a member.
    pub leader_term: Option<u64>,
    /// Why the member is unreachable. Empty if it responded.
    pub error: String,
}

/// Process statistics that are exposed only as metrics.
#[derive(Clone, Debug, Default)]
pub struct NodeMetrics {
    /// Log fsync latency, or `None` if the node has no log.
    pub syncs: Option<DurationSummary>,
    /// Latency of successful lock requests that were allowed to wait.
    pub acquires: DurationSummary,
    /// Delay from a schedule's tick to the start of its run on this node, or `None` without an
    /// orchestrator.
    pub start_lags: Option<DurationSummary>,
    /// Count of lost locks by reason.
    pub lost: BTreeMap<&'static str, u64>,
    /// Raft statistics, or `None` unless the node is a member.
    pub raft: Option<RaftMetrics>,
    /// Count of client operations that have failed on this member, by status name.
    pub rejected_operations: BTreeMap<&'static str, u64>,
}

/// Lock in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct BusyLock {
    /// Name of the lock.
    pub key: Key,
    /// Holders and waiters.
    pub contenders: Contenders,
    /// TTL of the first grant, or zero if the lock is not held.
    pub ttl: Duration,
}

/// Schedule in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct ScheduleOverview {
    /// The schedule with its runs.
    pub state: ScheduleInfo,
    /// The latest history records, oldest first.
    pub records: Vec<HistoryRecord>,
    /// Up to 49 upcoming ticks in Unix ms: the next one, and any others within a day.
    pub next_ticks: Vec<i64>,
    /// Why no node can execute this schedule's runs. Empty if some node can.
    pub blocked_reason: String,
}

/// A group of nodes that replicate the same shards, in a [`RouteOverview`].
#[derive(Clone, Debug, Default)]
pub struct GroupOverview {
    /// Name of the group.
    pub name: String,
    /// The group's primary, if any.
    pub primary: Option<String>,
    /// Names of the group's replicas.
    pub replicas: Vec<String>,
    /// Target number of replicas.
    pub size: u32,
    /// Number of shards that the group owns.
    pub shards: u32,
}

/// A shard or replica migration in a [`RouteOverview`].
#[derive(Clone, Debug, Default)]
pub struct MigrationOverview {
    /// Migration ID.
    pub id: u64,
    /// The migrating shards, such as `0-4095`. Empty for a replica migration.
    pub shards: String,
    /// Source group or replica. Empty if there is none.
    pub from: String,
    /// Destination group or replica. Empty if there is none.
    pub to: String,
    /// Current step. A shard migration has `copy`, `fence` (writes are paused for the final copy)
    /// and `cleanup`. A replica migration has `catch_up`, `replace` and `rollback`.
    pub step: &'static str,
    /// Amount of existing data copied so far, in the host's own unit.
    pub copied: u64,
    /// Estimated total amount, in the same unit; 0 if unknown.
    pub total: u64,
    /// Time since the migration was requested.
    pub age: Duration,
    /// Time since the last progress.
    pub idle: Duration,
    /// Status message from the primary. May be empty.
    pub note: String,
}

/// The last error of a host callback on one node, in a [`RouteOverview`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeCallbackError {
    /// Name of the node.
    pub node: String,
    /// The error.
    #[serde(flatten)]
    pub error: CallbackError,
}

/// Replica groups and shards of the host's database, in a [`LedgerOverview`].
#[derive(Clone, Debug, Default)]
pub struct RouteOverview {
    /// Number of shards; 0 if none are defined.
    pub shards: u32,
    /// For each shard, the index of its owner in `groups`. Empty if there are more than 64 shards.
    pub owners: Vec<Option<usize>>,
    /// The first 64 groups.
    pub groups: Vec<GroupOverview>,
    /// Total number of groups.
    pub group_count: u64,
    /// The status of up to 200 groups, sorted by name. If there are more groups, the least healthy
    /// ones are listed.
    pub statuses: Vec<GroupStatus>,
    /// Up to 200 callback errors. Callbacks that are still failing come first.
    pub callback_errors: Vec<NodeCallbackError>,
    /// Migrations in progress.
    pub migrations: Vec<MigrationOverview>,
}

/// An operator's summary of the ledger, read from this node's copy, which may be stale.
#[derive(Clone, Debug, Default)]
pub struct LedgerOverview {
    /// Number of grants.
    pub held: u64,
    /// Number of waiting requests, or `None` on a lock service.
    pub waiting: Option<u64>,
    /// Last fencing token issued.
    pub last_token: u64,
    /// The locks with the longest queues. Includes uncontended locks if there are few locks.
    pub busiest: Vec<BusyLock>,
    /// Status of the orchestrator; `None` if it cannot be read.
    pub orchestrator: Option<OrchestratorStatus>,
    /// The first 200 schedules.
    pub schedules: Vec<ScheduleOverview>,
    /// The groups and shards; `None` if they cannot be read.
    pub routes: Option<RouteOverview>,
    /// The ledger's event history, oldest first.
    pub events: Vec<LedgerEvent>,
    /// The catalog hosts: the processes that have opened the schema catalog.
    pub hosts: Vec<CatalogHostRow>,
}

/// State cached between operator requests.
#[derive(Default)]
pub(super) struct OperationsState {
    /// Copy of the routing table.
    routes: Mutex<RouteTable>,
    /// Wall clock time minus ledger time. `None` until first measured.
    pub(super) wall_clock_offset_ms: Mutex<Option<u64>>,
    /// Per-node state of the modules that are built on top of `node`, keyed by type.
    attached: Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
}

fn build_report(core: &NodeCore) -> NodeReport {
    let context = &core.context;
    let storage = context.storage();
    NodeReport {
        status: status::of(core),
        now_ms: context.clock.realtime_ns() / NS_PER_MS,
        fsync_p99_us: storage.as_ref().and_then(|s| s.sync_times.recent_p99_us()),
        disk_full: storage.is_some_and(|s| s.is_full),
        ops_listen_error: context.ops_listen_error.get().and_then(|failure| lock(failure).clone()),
        hung_checks: super::catalog::hung_checks(context),
        events: context.history.recent(),
        leases: ledger_leases::read(context),
        process: ProcessInfo::of(context),
    }
}

/// Handles the report RPC.
pub(super) fn handle_call(core: &NodeCore, origin: &CallOrigin) -> Result<Vec<u8>> {
    if let CallOrigin::Client { name, acl } = origin {
        acl.require(name.as_deref(), Permission::Read, b"")?;
    }
    let mut report = build_report(core);
    report.status.gates.truncate(REPORT_GATES_MAX);
    serde_json::to_vec(&report)
        .map_err(|e| Error::new(Status::Internal, format!("cannot encode the report: {e}")))
}

/// Operator reports.
impl Node {
    /// Registers the variable in which the `ops_listen` server records its error, so that the
    /// node's report can include the error.
    pub(crate) fn report_ops_listen(&self, failure: Arc<Mutex<Option<String>>>) {
        let _ = self.0.context.ops_listen_error.set(failure);
    }

    /// Returns this process's report. Contacts no other node, and works in any node state.
    pub fn report(&self) -> NodeReport {
        build_report(&self.0.core)
    }

    /// Requests a report from each other member individually, waiting up to `timeout`. A client
    /// queries all members.
    ///
    /// # Errors
    /// [`crate::base::Status::Misuse`] if the node is not part of a cluster;
    /// [`crate::base::Status::WouldDeadlock`] inside a callback.
    pub fn member_reports(&self, timeout: Duration) -> Result<Vec<MemberReportResult>> {
        let call = rpc::encode(&NodeCall::Report)?;
        Ok(match self.cluster_engine()? {
            ClusterEngine::Member(engine) => engine
                .consensus()
                .call(None, call, timeout)?
                .into_iter()
                .map(MemberReportResult::from)
                .collect(),
            ClusterEngine::Client(engine) => from_survey(engine.survey(call, timeout)?),
        })
    }

    /// Returns the addresses at which clients reach the members, sorted by member name. The list is
    /// empty if the node is not part of a cluster.
    pub(crate) fn client_addresses(&self) -> Vec<String> {
        let by_name: BTreeMap<String, String> = match self.cluster_engine() {
            Ok(ClusterEngine::Member(engine)) => {
                engine.status().members.into_iter().map(|m| (m.name, m.client_address)).collect()
            }
            Ok(ClusterEngine::Client(engine)) => {
                engine.known_members().1.into_iter().map(|m| (m.name, m.address)).collect()
            }
            Err(_) => BTreeMap::new(),
        };
        by_name.into_values().collect()
    }

    /// Returns the statistics that are exposed only as metrics.
    pub fn metrics(&self) -> NodeMetrics {
        let context = &self.0.context;
        let cluster = context.engine.as_cluster().filter(|_| !context.is_forked());
        let member = cluster.and_then(|cluster| cluster.member());
        NodeMetrics {
            raft: member.map(|member| member.consensus().metrics()),
            rejected_operations: member.map(RaftEngine::rejected_operations).unwrap_or_default(),
            syncs: context.storage().map(|s| s.sync_times.summary()),
            acquires: context.acquire_latency.summary(),
            start_lags: context.subsystems.start_lags(),
            lost: context.history.loss_counts(),
        }
    }

    /// Returns up to `limit` locks whose names start with `prefix`, longest queue first. Reads this
    /// node's copy of the ledger, which may be stale.
    ///
    /// # Errors
    /// The common errors; [`crate::base::Status::Unsupported`] on a lock service.
    pub fn busiest_locks(&self, prefix: &[u8], limit: usize) -> Result<Vec<BusyLock>> {
        self.0.context.check()?;
        Ok(busiest(&LocalLedger(&self.0.context.engine), prefix, limit)?.1)
    }

    /// Returns a summary of the ledger that lists at most `locks` locks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn ledger_overview(&self, locks: usize) -> Result<LedgerOverview> {
        let context = &self.0.context;
        context.check()?;
        let ledger = LocalLedger(&context.engine);
        let counts = ledger.counts()?;
        let (waiting, busiest) = busiest(&ledger, b"", locks).ok().unzip();
        let orchestrator = ledger.orchestrator_status().ok();
        let schedules = orchestrator.as_ref().map(|status| schedules(context, &ledger, status));
        Ok(LedgerOverview {
            held: counts.locks.saturating_sub(waiting.unwrap_or(0)),
            waiting,
            last_token: counts.last_token,
            busiest: busiest.unwrap_or_default(),
            schedules: schedules.unwrap_or_default(),
            orchestrator,
            routes: self.routes(&ledger).ok(),
            events: self.read_events(&ledger, 0).unwrap_or_default().events,
            hosts: super::catalog::read_hosts(&ledger).unwrap_or_default(),
        })
    }

    fn routes(&self, ledger: &LocalLedger<'_>) -> Result<RouteOverview> {
        let mut table = lock(&self.0.operations.routes);
        let clock_ms = match read_table(ledger, table.rev, RouteTable::put)? {
            TableUpdate::Changes(page) => {
                page.rows.into_iter().for_each(|row| table.put(row));
                table.rev = page.rev;
                page.clock_ms
            }
            TableUpdate::Copy(copy, page) => {
                *table = copy;
                table.rev = page.rev;
                page.clock_ms
            }
        };
        let primaries = read_primaries(ledger, table.groups.values())?;
        let has_primary = |group: &GroupRow| primaries.contains(&group.number);
        let mut listed: Vec<&GroupRow> = table.groups.values().collect();
        listed.sort_by_cached_key(|group| (has_primary(group), !is_degraded_or_unsafe(group)));
        listed.truncate(OVERVIEW_STATUSES_MAX);
        let mut callback_errors = callback_errors(&table);
        callback_errors.truncate(OVERVIEW_STATUSES_MAX);
        let groups = table.groups.values().take(OVERVIEW_GROUPS_MAX).map(|group| GroupOverview {
            name: group.name.clone(),
            primary: has_primary(group).then(|| group.primary.clone()),
            replicas: group.members(),
            size: group.size,
            shards: table.owned(group.number),
        });
        let shards = table.settings.shards;
        let group_index =
            |owner: u32| table.groups.keys().take(OVERVIEW_GROUPS_MAX).position(|n| *n == owner);
        let listed_shards = if shards as usize <= OVERVIEW_GROUPS_MAX { 0..shards } else { 0..0 };
        Ok(RouteOverview {
            shards,
            owners: listed_shards.map(|shard| table.owner(shard).and_then(group_index)).collect(),
            groups: groups.collect(),
            group_count: table.groups.len() as u64,
            statuses: read_groups(ledger, &table, listed, &primaries)?,
            callback_errors,
            migrations: table
                .migrations
                .values()
                .map(|row| migration_overview(&table, row, clock_ms))
                .collect(),
        })
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.0.context.clock
    }

    /// Returns this node's value of type `T`, creating the value on first use. Modules built on top
    /// of `node` keep their per-node state in such values.
    pub(crate) fn attached<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut attached = lock(&self.0.operations.attached);
        let state = attached.entry(TypeId::of::<T>()).or_insert_with(|| Arc::<T>::default());
        state.clone().downcast().unwrap_or_default()
    }
}

impl From<MemberResponse> for MemberReportResult {
    fn from(peer: MemberResponse) -> MemberReportResult {
        let (name, address) = (peer.name, peer.address);
        match peer.result {
            Ok((report, round_trip)) => MemberReportResult {
                name,
                address,
                round_trip: Some(round_trip),
                report: serde_json::from_slice(&report).ok(),
                ..MemberReportResult::default()
            },
            Err(error) => MemberReportResult {
                name,
                address,
                error: error.message().to_owned(),
                ..MemberReportResult::default()
            },
        }
    }
}

/// Converts the responses that a client received when it queried all members. Only the address of
/// an unreachable member is known, so its name is looked up in the member list of the respondent
/// with the highest Raft term.
fn from_survey(surveyed: Vec<(String, Result<MemberReport>)>) -> Vec<MemberReportResult> {
    let latest =
        surveyed.iter().filter_map(|(_, result)| result.as_ref().ok()).max_by_key(|m| m.term);
    let names: BTreeMap<String, String> = latest
        .into_iter()
        .flat_map(|member| &member.members)
        .map(|member| (member.address.clone(), member.name.clone()))
        .collect();
    let convert = |(address, result): (String, Result<MemberReport>)| match result {
        Ok(member) => MemberReportResult {
            leader_term: (member.members.iter().any(|m| m.leader && m.name == member.name))
                .then_some(member.term),
            name: member.name,
            address,
            round_trip: Some(member.round_trip),
            forbidden: member.report.as_ref().is_err_and(|e| e.status() == Status::Forbidden),
            report: member.report.ok().and_then(|report| serde_json::from_slice(&report).ok()),
            error: String::new(),
        },
        Err(error) => MemberReportResult {
            name: names.get(&address).cloned().unwrap_or_default(),
            address,
            error: error.message().to_owned(),
            ..MemberReportResult::default()
        },
    };
    surveyed.into_iter().map(convert).collect()
}

fn busiest(ledger: &LocalLedger<'_>, prefix: &[u8], limit: usize) -> Result<(u64, Vec<BusyLock>)> {
    let result = ledger
        .query(Query::Busiest { prefix: prefix.to_vec(), limit: PAGE_MAX.min(limit as u64) })?;
    let QueryResult::Busiest(BusiestLocks { waiting, locks }) = result else {
        return Ok((0, Vec::new()));
    };
    let locks = locks.into_iter().map(|(view, ttl_ms)| BusyLock {
        key: view.key.clone(),
        contenders: contenders(view),
        ttl: Duration::from_millis(ttl_ms.into()),
    });
    Ok((waiting, locks.collect()))
}

fn schedules(
    context: &NodeContext,
    ledger: &LocalLedger<'_>,
    status: &OrchestratorStatus,
) -> Vec<ScheduleOverview> {
    if status.schedules == 0 {
        return Vec::new();
    }
    let now_ms = (context.clock.realtime_ns() / NS_PER_MS) as i64;
    let overview = |state: ScheduleInfo| ScheduleOverview {
        records: ledger
            .schedule_history(&state.definition.id, OVERVIEW_RECORDS_MAX)
            .unwrap_or_default(),
        next_ticks: next_ticks(&state.definition, now_ms),
        blocked_reason: status.unschedulable.get(&state.definition.id).cloned().unwrap_or_default(),
        state,
    };
    ledger.list_schedules("", OVERVIEW_SCHEDULES_MAX).into_iter().flatten().map(overview).collect()
}

/// Returns a schedule's next tick, and any others within a day.
pub(crate) fn next_ticks(schedule: &Schedule, now_ms: i64) -> Vec<i64> {
    let Ok(calendar) = Calendar::new(schedule) else { return Vec::new() };
    let ticks = std::iter::successors(calendar.next(now_ms), |tick| {
        calendar.next(*tick).filter(|next| *next < now_ms + DAY_MS)
    });
    ticks.take(OVERVIEW_TICKS_MAX + 1).collect()
}

/// Returns whether a group is under-replicated or has an unsafe option enabled.
fn is_degraded_or_unsafe(group: &GroupRow) -> bool {
    let is_current = |r: &&GroupReplica| r.session.0 != 0 && r.in_sync && r.is_proven();
    group.replicas.iter().filter(is_current).count() < group.size as usize
        || group.unclean_election
        || group.trust_restarted_disks
}

/// Returns the callback errors of all nodes. Callbacks that are still failing come first. Nodes
/// without a group are included, because such a node may be failing to delete the data of its
/// former group.
pub(super) fn callback_errors(table: &RouteTable) -> Vec<NodeCallbackError> {
    let mut errors = Vec::new();
    for node in table.nodes.values() {
        let row = |error| NodeCallbackError { node: node.name.clone(), error };
        errors.extend(node.spec.errors.iter().cloned().map(row));
    }
    errors.sort_by_key(|row| !row.error.is_failing);
    errors
}

pub(super) fn migration_overview(
    table: &RouteTable,
    row: &Migration,
    clock_ms: u64,
) -> MigrationOverview {
    let (shards, from, to) = match &row.kind {
        MigrationKind::Shards { ranges, from, to } => {
            let name = |group: &u32| table.group_name(*group).to_owned();
            (format_ranges(ranges), name(from), name(to))
        }
        MigrationKind::Replica { node, replaces, .. } => {
            (String::new(), replaces.clone(), node.clone())
        }
    };
    let since = |at_ms: u64| Duration::from_millis(clock_ms.saturating_sub(at_ms));
    MigrationOverview {
        id: row.id,
        shards,
        from,
        to,
        step: row.step.as_str(),
        copied: row.copied,
        total: row.total,
        age: since(row.started_ms),
        idle: since(row.progress_ms),
        note: row.note.clone(),
    }
}
