//! Readiness: whether a node should currently receive work.

use std::sync::atomic::Ordering::SeqCst;

use super::Node;
use crate::base::sync::lock;
use crate::engine::ClusterEngine;
use crate::ledger::routes::NodeState;

/// Why a node should not receive work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The node is closed or poisoned, or this process is a forked child.
    Ended,
    /// The node is draining, through [`Node::drain`] or an operator command.
    Draining,
    /// An operator is permanently removing the node, and its shard groups are migrating away.
    Decommissioned,
    /// The member is still catching up and cannot vote yet.
    Learner,
    /// The node knows of no leader with a quorum, or the cluster is not responding.
    NoMajority,
}

impl Node {
    /// Returns the reasons why this node should not receive work, or an empty list if it is ready.
    /// Contacts no other node, and works in any node state.
    pub fn not_ready(&self) -> Vec<NotReady> {
        let context = &self.0.context;
        if context.check().is_err() {
            return vec![NotReady::Ended];
        }
        let (is_learner, is_led) = match context.engine.as_cluster() {
            Some(ClusterEngine::Member(engine)) => {
                let status = engine.status();
                let me = status.members.iter().find(|m| m.name == context.id.as_str());
                (me.is_some_and(|m| !m.voter), status.is_led)
            }
            _ => (false, true),
        };
        let duty = *lock(&context.shard_duty);
        let is_draining = context.draining.load(SeqCst) || duty == Some(NodeState::Draining);
        let answers = !context.engine.needs_quorum() || self.0.session.state.is_answered();
        let reasons = [
            (is_draining, NotReady::Draining),
            (matches!(duty, Some(NodeState::Leaving | NodeState::Gone)), NotReady::Decommissioned),
            (is_learner, NotReady::Learner),
            (!is_led || !answers, NotReady::NoMajority),
        ];
        reasons.into_iter().filter_map(|(holds, reason)| holds.then_some(reason)).collect()
    }
}
