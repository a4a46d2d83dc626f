//! The cluster section of a node's status.

use std::collections::BTreeMap;

use serde::Serialize;

use super::status::{AclMode, NodeStatus};
use crate::base::code::code_enum;
use crate::client::Member;
use crate::engine::{ClientEngine, ClusterEngine, RaftEngine};
use crate::net::{NetStatus, SecurityMode};
use crate::node::core::NodeCore;

/// Positions in a member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LogStatus {
    /// Index after the last entry of the log.
    pub end: u64,
    /// Index after the last entry applied.
    pub applied_end: u64,
    /// Index after the last entry that was purged from the log after a snapshot.
    pub purged_end: u64,
}

/// Counts of operations that have not reached the log yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PendingStatus {
    /// Operations waiting to be proposed.
    pub waiting: usize,
    /// Operations whose proposal is in progress.
    pub in_progress: usize,
}

code_enum! {
    /// A node's own view of its role in the cluster.
    pub enum ClusterRole {
        /// The Raft leader.
        Leader = "leader",
        /// A voter other than the leader.
        Follower = "follower",
        /// A member that does not vote.
        Learner = "learner",
        /// The node has not joined a cluster yet.
        Joining = "none",
        /// A client, which has no copy of the ledger.
        Client = "client",
    }
}

/// A member's or client's view of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub cluster_id: String,
    /// This node's role.
    pub role: ClusterRole,
    /// The leader's node ID, if known.
    pub leader: Option<String>,
    /// Current Raft term.
    pub term: u64,
    /// Number of leaders that this member has seen since it was opened; 0 on a client.
    pub leader_changes: u64,
    /// The members.
    pub members: Vec<Member>,
    /// Positions in this member's log.
    pub log: LogStatus,
    /// Operations that have not reached the log yet.
    pub pending: PendingStatus,
    /// The other members that reject this member. Each entry holds a node ID and the reason for the
    /// rejection. Normally empty.
    pub rejected_by: BTreeMap<String, String>,
    /// For each node, the index after the last log entry that the node is known to have persisted.
    /// A node that restarts with a shorter log has lost data and is rejected.
    pub persisted_log_ends: BTreeMap<String, u64>,
    /// Why this node has not bootstrapped or joined a cluster yet. `None` once it is a member.
    pub waiting_reason: Option<String>,
    /// Member that a client is connected to.
    pub connected_to: Option<String>,
    /// Network status. `security` is `tls`, `loopback` or the unsafe option `insecure`. `rejected`
    /// counts rejected connections and messages by reason.
    pub net: Option<NetStatus>,
}

pub(in crate::node) fn cluster(id: &str, engine: &RaftEngine) -> ClusterStatus {
    let status = engine.status();
    let is_leader = |name: &str| status.leader.as_deref() == Some(name);
    let members: Vec<Member> = status
        .members
        .iter()
        .map(|m| Member {
            name: m.name.clone(),
            address: m.address.clone(),
            voter: m.voter,
            leader: is_leader(&m.name),
            log_end: m.log_end,
            health: m.health,
        })
        .collect();
    let role = match members.iter().find(|m| m.name == id) {
        _ if status.is_leader => ClusterRole::Leader,
        Some(own) if own.voter => ClusterRole::Follower,
        Some(_) => ClusterRole::Learner,
        None => ClusterRole::Joining,
    };
    let mut net = engine.net();
    if let Some(net) = &mut net {
        net.rejected.extend(
            status.rejected_messages.into_iter().map(|(reason, count)| (reason.to_owned(), count)),
        );
    }
    ClusterStatus {
        cluster_id: engine.cluster().to_owned(),
        role,
        leader: status.leader,
        term: status.term,
        leader_changes: status.leader_changes,
        members,
        log: LogStatus {
            end: status.log_end,
            applied_end: status.applied_end,
            purged_end: status.purged_end,
        },
        pending: PendingStatus { waiting: status.pending.0, in_progress: status.pending.1 },
        rejected_by: status.rejections,
        persisted_log_ends: status.recorded_progress,
        waiting_reason: status.waiting_reason,
        connected_to: None,
        net,
    }
}

fn client(engine: &ClientEngine) -> ClusterStatus {
    let (term, members) = engine.known_members();
    let link = engine.status();
    ClusterStatus {
        cluster_id: engine.cluster().to_owned(),
        role: ClusterRole::Client,
        leader: members.iter().find(|m| m.leader).map(|m| m.name.clone()),
        term,
        leader_changes: 0,
        members,
        log: LogStatus { end: 0, applied_end: 0, purged_end: 0 },
        pending: link.as_ref().map_or(PendingStatus { waiting: 0, in_progress: 0 }, |l| {
            PendingStatus { waiting: l.waiting, in_progress: l.in_flight }
        }),
        rejected_by: BTreeMap::new(),
        persisted_log_ends: BTreeMap::new(),
        waiting_reason: None,
        connected_to: link.as_ref().and_then(|l| l.member.clone()).map(|(name, _)| name),
        net: link.map(|l| l.net),
    }
}

/// Adds the cluster, gossip and ACL sections to the status of a member or client.
pub(super) fn add_to(status: &mut NodeStatus, core: &NodeCore) {
    let context = &core.context;
    if context.is_forked() {
        return;
    }
    let Some(engine) = context.engine.as_cluster() else { return };
    let cluster = match engine {
        ClusterEngine::Member(engine) => cluster(context.id.as_str(), engine),
        ClusterEngine::Client(engine) => client(engine),
    };
    if cluster.net.as_ref().is_some_and(|net| net.security == SecurityMode::Insecure) {
        status.unsafe_options.push("insecure=true: cluster traffic is not encrypted".to_owned());
    }
    status.cluster = Some(cluster);
    status.gossip = core.peers.get().map(|peers| peers.status());
    let allows_all = engine.member().map(|member| member.client_acl().allows_all());
    status.acl = allows_all.map(|all| if all { AclMode::All } else { AclMode::ByName });
}
