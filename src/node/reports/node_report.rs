//! Operator reports: this process's state, and the other members' reports.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ledger_leases::{self, LedgerLease};
use super::parsed_report::ReportedNode;
use super::recent_events::RecentEvent;
use super::status::{self, NodeStatus};
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::DurationSummary;
use crate::base::rejections::Rejections;
use crate::base::sync::lock;
use crate::base::{Clock, CollectTree, Error, Result, Status, json};
use crate::client::MemberReport;
use crate::consensus::{MemberResponse, RaftMetrics};
use crate::engine::{CallOrigin, ClusterEngine, RaftEngine};
use crate::ledger::Permission;
use crate::node::Node;
use crate::node::context::NodeContext;
use crate::node::core::NodeCore;
use crate::node::rpc::{self, NodeCall};

/// Maximum number of gates in a report sent to another process.
const REPORT_GATES_MAX: usize = 500;

/// One process's report for operators.
#[derive(Clone, Debug, Serialize)]
pub struct NodeReport {
    /// The node's status.
    pub status: NodeStatus,
    /// The process's wall clock time, in Unix ms.
    pub now_ms: u64,
    /// p99 log fsync latency over the last one to two minutes, rounded up. The 4
    /// slowest samples are always excluded as outliers, so this is `None` with 4 samples or fewer.
    #[serde(rename = "fsync_p99_us", with = "json::optional_micros")]
    pub fsync_p99: Option<Duration>,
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
    /// Absolute path of `data_dir`.
    pub data_dir: Option<String>,
    /// Absolute path of `tls_ca`.
    pub tls_ca: Option<String>,
    /// Absolute path of `tls_cert`.
    pub tls_cert: Option<String>,
    /// Absolute path of `tls_revoked`.
    pub tls_revoked: Option<String>,
}

impl ProcessInfo {
    fn of(context: &NodeContext) -> ProcessInfo {
        let path = |setting| {
            context.config.get(setting).ok().filter(|path| !path.is_empty()).map(str::to_owned)
        };
        ProcessInfo {
            pid: std::process::id(),
            data_dir: path("data_dir"),
            tls_ca: path("tls_ca"),
            tls_cert: path("tls_cert"),
            tls_revoked: path("tls_revoked"),
        }
    }
}

/// One member's response to [`Node::member_reports`].
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberReportResult {
    /// The member's node ID. For an unreachable member, the ID is looked up by `address` in the
    /// member list, and is empty if the address is not listed.
    pub name: String,
    /// Address that was queried.
    pub address: String,
    /// Round-trip time, or `None` if the member is unreachable.
    pub round_trip: Option<Duration>,
    /// The member's [`NodeReport`].
    /// `None` if the member is unreachable, runs a version without reports, did not send the report
    /// in time, or denies this client access.
    pub report: Option<ReportedNode>,
    /// Whether the member withheld the report because this client lacks the permission to read it.
    pub forbidden: bool,
    /// The Raft term, if the member reported to this client that it is the leader. This field needs
    /// no permission, unlike `report`. Always `None` if the caller is a member.
    pub leader_term: Option<u64>,
    /// Why the member is unreachable.
    pub error: Option<String>,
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
    /// Count of the calls of [`Node::record_rejection`], by reason.
    pub rejected_credentials: Vec<(&'static str, u64)>,
}

/// State cached between operator requests.
#[derive(Default)]
pub(crate) struct OperationsState {
    /// Per-node state of the modules that are built on top of `node`, keyed by type.
    attached: Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    rejected_credentials: Rejections<&'static str>,
}

fn build_report(core: &NodeCore) -> NodeReport {
    let context = &core.context;
    let storage = context.storage();
    NodeReport {
        status: status::of(core),
        now_ms: context.clock.realtime_ns() / NS_PER_MS,
        fsync_p99: storage
            .as_ref()
            .and_then(|s| s.sync_times.recent_p99_us())
            .map(Duration::from_micros),
        disk_full: storage.is_some_and(|s| s.is_full),
        ops_listen_error: context.ops_listen_error.get().and_then(|failure| lock(failure).clone()),
        hung_checks: context.subsystems.hung_checks(),
        events: context.history.recent(),
        leases: ledger_leases::read(context),
        process: ProcessInfo::of(context),
    }
}

/// Handles the report RPC.
pub(in crate::node) fn handle_call(core: &NodeCore, origin: &CallOrigin) -> Result<Vec<u8>> {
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
    pub(crate) fn member_reports(&self, timeout: Duration) -> Result<Vec<MemberReportResult>> {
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
            Ok(ClusterEngine::Member(engine)) => engine
                .status()
                .members
                .into_iter()
                .map(|m| (m.name, m.client_address))
                .collect_tree(),
            Ok(ClusterEngine::Client(engine)) => {
                engine.known_members().1.into_iter().map(|m| (m.name, m.address)).collect_tree()
            }
            Err(_) => BTreeMap::new(),
        };
        by_name.into_values().collect()
    }

    /// Returns the statistics that are exposed only as metrics.
    pub fn metrics(&self) -> NodeMetrics {
        let context = &self.0.context;
        let cluster = if context.is_forked() { None } else { context.engine.as_cluster() };
        let member = cluster.and_then(|cluster| cluster.member());
        NodeMetrics {
            raft: member.map(|member| member.consensus().metrics()),
            rejected_operations: member.map(RaftEngine::rejected_operations).unwrap_or_default(),
            rejected_credentials: self.0.operations.rejected_credentials.counts(),
            syncs: context.storage().map(|s| s.sync_times.summary()),
            acquires: context.acquire_latency.summary(),
            start_lags: context.subsystems.start_lags(),
            lost: context.history.loss_counts(),
        }
    }

    /// Records that a service of this process has rejected a password or token from `address`.
    /// The metrics count it under `reason`, and `message` is logged at a bounded rate.
    pub fn record_rejection(
        &self,
        reason: &'static str,
        address: Option<SocketAddr>,
        message: &str,
    ) {
        if let Some(count) = self.0.operations.rejected_credentials.record(reason) {
            tracing::warn!(
                reason,
                address = address.map(tracing::field::display),
                count,
                "{message}"
            );
        }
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
                report: ReportedNode::parse(&report),
                ..MemberReportResult::default()
            },
            Err(error) => MemberReportResult {
                name,
                address,
                error: Some(error.message().to_owned()),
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
        .collect_tree();
    let convert = |(address, result): (String, Result<MemberReport>)| match result {
        Ok(member) => MemberReportResult {
            leader_term: (member.members.iter().any(|m| m.leader && m.name == member.name))
                .then_some(member.term),
            name: member.name,
            address,
            round_trip: Some(member.round_trip),
            forbidden: member.report.as_ref().is_err_and(|e| e.status() == Status::Forbidden),
            report: member.report.ok().and_then(|report| ReportedNode::parse(&report)),
            error: None,
        },
        Err(error) => MemberReportResult {
            name: names.get(&address).cloned().unwrap_or_default(),
            address,
            error: Some(error.message().to_owned()),
            ..MemberReportResult::default()
        },
    };
    surveyed.into_iter().map(convert).collect()
}
