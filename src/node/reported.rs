//! Lenient deserialization of member reports. A member running another version may omit or add
//! fields.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::node::{LedgerLease, MemberHealth, ProcessInfo};

/// See [`crate::node::NodeReport`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedNode {
    pub status: ReportedStatus,
    pub now_ms: u64,
    pub fsync_p99_us: Option<u64>,
    pub disk_full: bool,
    pub ops_listen_error: Option<String>,
    pub hung_checks: Vec<String>,
    pub events: Vec<ReportedEvent>,
    pub leases: Option<Vec<LedgerLease>>,
    pub process: ProcessInfo,
}

/// See [`crate::node::RecentEvent`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedEvent {
    pub at_ms: u64,
    pub level: String,
    pub text: String,
    pub scope: String,
}

/// See [`crate::node::NodeStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedStatus {
    pub version: String,
    pub level: Option<u16>,
    pub ledger_level: Option<(u16, String)>,
    pub node_id: String,
    pub engine: String,
    pub poisoned: String,
    pub unsafe_options: Vec<String>,
    pub sessions: u64,
    pub skipped_entries: u64,
    pub gates: Vec<ReportedGate>,
    pub cluster: Option<ReportedCluster>,
}

/// See [`crate::gate::GateStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedGate {
    pub name: String,
    pub mode: String,
    pub phase: String,
    pub reason: Option<String>,
    pub epoch: u64,
    pub remaining_ms: u64,
    pub ttl_ms: u64,
    pub in_flight: u64,
    pub rejected: Vec<(String, u64)>,
    pub rejected_recent: u64,
    pub rejected_1h: u64,
    pub passed_recent: u64,
    pub uncertain: u64,
    pub recent_min_remaining_us: Option<u64>,
    pub min_remaining_us: Option<u64>,
}

/// See [`crate::node::ClusterStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedCluster {
    pub cluster_id: String,
    pub role: String,
    pub leader: Option<String>,
    pub term: u64,
    pub leader_changes: u64,
    pub members: Vec<ReportedMember>,
    pub log: ReportedLog,
    pub waiting_reason: Option<String>,
    pub net: Option<ReportedNet>,
}

/// See [`crate::node::LogStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedLog {
    pub applied_end: u64,
}

/// See [`crate::node::Member`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedMember {
    pub name: String,
    pub address: String,
    pub voter: bool,
    pub log_end: Option<u64>,
    pub health: MemberHealth,
}

/// Network status within a [`ReportedCluster`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedNet {
    pub security: String,
    pub connections: u64,
    pub rejected: BTreeMap<String, u64>,
    pub certificate_expires_s: Option<i64>,
    pub reload_error: Option<String>,
}

impl ReportedNode {
    /// Parses a report. A malformed report is treated as empty.
    pub fn parse(report: Value) -> ReportedNode {
        serde_json::from_value(report).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot parse a member's report");
            ReportedNode::default()
        })
    }

    /// Returns whether the node is the Raft leader.
    pub fn is_leader(&self) -> bool {
        self.status.cluster.as_ref().is_some_and(|cluster| cluster.role == "leader")
    }
}
