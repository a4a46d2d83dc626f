//! Readiness of a node: whether it should get work at present.

use std::sync::atomic::Ordering::SeqCst;

use super::Node;
use crate::base::sync::lock;
use crate::engine::ClusterEngine;
use crate::ledger::routes::NodeState;

/// Reason for which a node should get no work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The node is closed or poisoned, or belongs to the parent of this process.
    Ended,
    /// The node hands over what it has, see [`Node::drain`], or an operator has ordered that.
    Draining,
    /// An operator takes the node out of service for good: its groups of shards move away.
    Decommissioned,
    /// The member has no vote yet, because it is still catching up.
    Learner,
    /// The node knows no leader that a majority answers, or gets no answer from the cluster.
    NoMajority,
}

impl Node {
    /// Returns the reasons for which this node should get no work; none if it is ready. Asks no
    /// other node, and works in every state.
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
