//! The part of a [`NodeReport`] from which the cluster's status is built.
//!
//! This process's report is converted directly. Another member's report arrives as JSON and is read
//! leniently, because another version may omit fields, add fields or add codes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::base::json;
use crate::gate::{DenialReason, GateMode, GatePhase, GateStatus};
use crate::net::{ChainLink, ClientCertificate, NextRenewal, Revocations, SecurityMode};
use crate::node::{
    ClusterRole, ClusterStatus, EngineKind, EventLevel, EventScope, LedgerLease, MemberHealth,
    NodeReport, NodeStatus, ProcessInfo,
};

/// See [`crate::node::NodeReport`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedNode {
    pub status: ReportedStatus,
    pub now_ms: u64,
    #[serde(rename = "fsync_p99_us", with = "json::optional_micros")]
    pub fsync_p99: Option<Duration>,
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
    #[serde(deserialize_with = "or_default")]
    pub level: EventLevel,
    pub text: String,
    #[serde(deserialize_with = "or_default")]
    pub scope: EventScope,
}

/// See [`crate::node::NodeStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedStatus {
    pub version: Option<String>,
    pub level: Option<u16>,
    pub ledger_level: Option<(u16, String)>,
    pub decision_digests: BTreeMap<u64, String>,
    pub node_id: String,
    #[serde(deserialize_with = "or_default")]
    pub engine: EngineKind,
    pub poisoned: Option<String>,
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
    #[serde(deserialize_with = "or_default")]
    pub mode: Option<GateMode>,
    #[serde(deserialize_with = "or_default")]
    pub phase: Option<GatePhase>,
    #[serde(deserialize_with = "or_default")]
    pub reason: Option<DenialReason>,
    pub epoch: u64,
    #[serde(rename = "remaining_ms", with = "json::millis")]
    pub remaining: Duration,
    #[serde(rename = "ttl_ms", with = "json::millis")]
    pub ttl: Duration,
    pub in_flight: u64,
    #[serde(deserialize_with = "or_default")]
    pub rejected: Vec<(DenialReason, u64)>,
    pub rejected_recent: u64,
    pub rejected_1h: u64,
    pub passed_recent: u64,
    pub uncertain: u64,
    #[serde(rename = "recent_min_remaining_us", with = "json::optional_micros")]
    pub recent_min_remaining: Option<Duration>,
    #[serde(rename = "min_remaining_us", with = "json::optional_micros")]
    pub min_remaining: Option<Duration>,
}

/// See [`crate::node::ClusterStatus`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedCluster {
    pub cluster_id: String,
    #[serde(deserialize_with = "or_default")]
    pub role: Option<ClusterRole>,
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
    #[serde(deserialize_with = "or_default")]
    pub health: MemberHealth,
}

/// Network status within a [`ReportedCluster`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedNet {
    #[serde(deserialize_with = "or_default")]
    pub security: Option<SecurityMode>,
    pub connections: usize,
    pub rejected: BTreeMap<String, u64>,
    pub certificate_expires_s: Option<i64>,
    #[serde(deserialize_with = "or_default")]
    pub certificate_link: Option<ChainLink>,
    #[serde(deserialize_with = "or_default")]
    pub certificate_renewal: Option<NextRenewal>,
    #[serde(deserialize_with = "or_default")]
    pub client_certificates: Vec<ClientCertificate>,
    pub reload_error: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub revocations: Option<Revocations>,
}

impl ReportedNet {
    /// Returns `None` if the member has no certificate.
    pub fn next_renewal(&self) -> Option<NextRenewal> {
        let link = self.certificate_link.unwrap_or(ChainLink::Leaf);
        let of_older_member = |expires_s| NextRenewal::of_unknown_lifetime(link, expires_s);
        self.certificate_renewal.or(self.certificate_expires_s.map(of_older_member))
    }
}

impl ReportedNode {
    /// Parses another member's report. Returns `None` if it is malformed.
    pub fn parse(report: &[u8]) -> Option<ReportedNode> {
        serde_json::from_slice(report)
            .inspect_err(|error| tracing::debug!(%error, "cannot parse a member's report"))
            .ok()
    }

    /// Returns whether the node is the Raft leader.
    pub fn is_leader(&self) -> bool {
        self.status
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.role == Some(ClusterRole::Leader))
    }
}

/// Reads a field that holds a code. An unknown code loses only that field, not the whole report.
fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    input: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(input)?).unwrap_or_default())
}

impl From<NodeReport> for ReportedNode {
    fn from(report: NodeReport) -> ReportedNode {
        let events = report.events.into_iter().map(|event| ReportedEvent {
            at_ms: event.at_ms,
            level: event.level,
            text: event.text,
            scope: event.scope,
        });
        ReportedNode {
            status: report.status.into(),
            now_ms: report.now_ms,
            fsync_p99: report.fsync_p99,
            disk_full: report.disk_full,
            ops_listen_error: report.ops_listen_error,
            hung_checks: report.hung_checks,
            events: events.collect(),
            leases: report.leases,
            process: report.process,
        }
    }
}

impl From<NodeStatus> for ReportedStatus {
    fn from(status: NodeStatus) -> ReportedStatus {
        ReportedStatus {
            version: Some(status.version.to_owned()),
            level: Some(status.level),
            ledger_level: status.ledger_level.map(|(level, release)| (level, release.to_owned())),
            decision_digests: status.decision_digests,
            node_id: status.node_id,
            engine: status.engine,
            poisoned: status.poisoned,
            unsafe_options: status.unsafe_options,
            sessions: status.sessions,
            skipped_entries: status.skipped_entries,
            gates: status.gates.into_iter().map(ReportedGate::from).collect(),
            cluster: status.cluster.map(ReportedCluster::from),
        }
    }
}

impl From<GateStatus> for ReportedGate {
    fn from(gate: GateStatus) -> ReportedGate {
        ReportedGate {
            name: gate.name,
            mode: Some(gate.mode),
            phase: Some(gate.phase),
            reason: gate.reason,
            epoch: gate.epoch,
            remaining: Duration::from_millis(gate.remaining_ms),
            ttl: Duration::from_millis(gate.ttl_ms),
            in_flight: gate.in_flight,
            rejected: gate.rejected,
            rejected_recent: gate.rejected_recent,
            rejected_1h: gate.rejected_1h,
            passed_recent: gate.passed_recent,
            uncertain: gate.uncertain,
            recent_min_remaining: gate.recent_min_remaining_us.map(Duration::from_micros),
            min_remaining: gate.min_remaining_us.map(Duration::from_micros),
        }
    }
}

impl From<ClusterStatus> for ReportedCluster {
    fn from(cluster: ClusterStatus) -> ReportedCluster {
        let members = cluster.members.into_iter().map(|member| ReportedMember {
            name: member.name,
            address: member.address,
            voter: member.voter,
            log_end: member.log_end,
            health: member.health,
        });
        ReportedCluster {
            cluster_id: cluster.cluster_id,
            role: Some(cluster.role),
            leader: cluster.leader,
            term: cluster.term,
            leader_changes: cluster.leader_changes,
            members: members.collect(),
            log: ReportedLog { applied_end: cluster.log.applied_end },
            waiting_reason: cluster.waiting_reason,
            net: cluster.net.map(|net| ReportedNet {
                security: Some(net.security),
                connections: net.connections,
                rejected: net.rejected,
                certificate_expires_s: net.certificate_expires_s,
                certificate_link: net.certificate_link,
                certificate_renewal: net.certificate_renewal,
                client_certificates: net.client_certificates,
                reload_error: net.reload_error,
                revocations: net.revocations,
            }),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::Config;
    use crate::node::Node;

    #[test]
    fn report_reads_the_same_locally_and_on_another_member() {
        let node = Node::open(&Config::new()).unwrap();
        let gate = node.gate("g", &Config::new()).unwrap();
        assert!(gate.enter().is_err());
        let report = node.report();
        let remote = ReportedNode::parse(&serde_json::to_vec(&report).unwrap()).unwrap();
        assert_eq!(format!("{remote:?}"), format!("{:?}", ReportedNode::from(report)));
    }

    #[test]
    fn certificates_of_an_older_member_still_become_due() {
        let report = br#"{"status": {"cluster": {"net": {"certificate_expires_s": 1300000,
            "client_certificates": [{"name": "db", "expires_s": 1200000, "link": "leaf"}]}}}}"#;
        let net = ReportedNode::parse(report).unwrap().status.cluster.unwrap().net.unwrap();
        assert!(!net.next_renewal().unwrap().due);
        assert!(net.client_certificates[0].renewal().due);
    }

    #[test]
    fn unknown_codes_and_fields_do_not_hide_the_rest_of_a_report() {
        let report = br#"{"added": 1, "status": {
            "gates": [{"phase": "new", "reason": "new", "rejected": [["new", 1]], "epoch": 3}],
            "cluster": {"role": "new", "term": 4, "members": [{"health": "new"}]}}}"#;
        let status = ReportedNode::parse(report).unwrap().status;
        assert_eq!((status.gates[0].phase, status.gates[0].epoch), (None, 3));
        let cluster = status.cluster.unwrap();
        assert_eq!((cluster.role, cluster.term), (None, 4));
        assert_eq!(cluster.members[0].health, MemberHealth::Unknown);
    }
}
