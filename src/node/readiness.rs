//! Readiness: whether a node should currently receive work.

use std::sync::atomic::Ordering::SeqCst;

use super::Node;
use super::context::NodeContext;
use super::gate::group_of_gate;
use crate::base::sync::lock;
use crate::engine::ClusterEngine;
use crate::ledger::replication::NodeState;

/// Why a node should not receive work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The node is closed or poisoned, or this process is a forked child.
    Closed,
    /// The node is draining, through [`Node::drain`] or an operator command. This does not apply
    /// while the node has to keep admitting writes, because its handover waits for a long one.
    Draining,
    /// An operator is permanently removing the node, and its replicas are being migrated to other
    /// nodes.
    Decommissioned,
    /// The member is still catching up and cannot vote yet.
    Learner,
    /// The node knows of no leader with a quorum, or the cluster is not responding. This does not
    /// apply while failsafe keeps one of the node's groups serving.
    NoQuorum,
    /// The node's replicas cannot catch up before other servers have started.
    NoPrimary,
    /// None of the node's replicas has its group's data and keeps receiving it.
    NotReplicating,
}

impl NodeContext {
    /// Returns whether the node is being taken out of service, by a drain or by an operator's
    /// command.
    pub(crate) fn is_leaving_service(&self) -> bool {
        self.draining.load(SeqCst)
            || lock(&self.shard_node_state).is_some_and(|state| state != NodeState::Active)
    }
}

impl Node {
    /// Returns whether `gate` belongs to a group whose primary is this node, and cannot store
    /// writes.
    pub(crate) fn is_unwritable(&self, gate: &str) -> bool {
        let groups = lock(&self.0.context.unwritable_groups);
        group_of_gate(gate).is_some_and(|group| groups.contains(group))
    }

    /// Returns false while the node's session cannot be renewed.
    pub(crate) fn is_cluster_responding(&self) -> bool {
        !self.0.context.engine.needs_quorum() || self.0.session.state.is_responding()
    }

    /// Returns the reasons why this node should not receive work, or an empty list if it is ready.
    /// Contacts no other node, and works in any node state.
    pub fn not_ready(&self) -> Vec<NotReady> {
        let context = &self.0.context;
        if context.check().is_err() {
            return vec![NotReady::Closed];
        }
        let (is_learner, has_leader) = match context.engine.as_cluster() {
            Some(ClusterEngine::Member(engine)) => {
                let status = engine.status();
                (status.has_leader && !status.is_voter, status.has_leader)
            }
            _ => (false, true),
        };
        let shard_state = *lock(&context.shard_node_state);
        // The other writes must keep coming while a handover waits for a long one.
        let is_awaiting_writes =
            || self.0.core.gates.is_awaiting_writes() || context.subsystems.is_awaiting_writes();
        let is_leaving = context.is_leaving_service() && !is_awaiting_writes();
        let is_draining =
            context.draining.load(SeqCst) || shard_state == Some(NodeState::Evacuating);
        let is_decommissioned =
            matches!(shard_state, Some(NodeState::Decommissioning | NodeState::Decommissioned));
        let has_quorum = has_leader && self.is_cluster_responding();
        let reasons = [
            (is_leaving && is_draining, NotReady::Draining),
            (is_leaving && is_decommissioned, NotReady::Decommissioned),
            (is_learner, NotReady::Learner),
            (!has_quorum && !context.subsystems.serve_without_quorum(), NotReady::NoQuorum),
        ];
        let reasons = reasons.into_iter().filter_map(|(applies, reason)| applies.then_some(reason));
        reasons.chain(context.subsystems.not_ready()).collect()
    }

    /// If this node is still waiting to bootstrap or join a cluster, returns the reason for the
    /// wait.
    pub(crate) fn waiting_reason(&self) -> Option<String> {
        let context = &self.0.context;
        context.check().ok()?;
        context.engine.as_cluster()?.member()?.status().waiting_reason
    }
}
