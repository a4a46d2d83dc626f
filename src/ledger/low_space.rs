//! The requests that the leader still accepts while its disk space is low.
//!
//! Requests that grow the state are rejected, with two exceptions. A retry adds nothing. And a node
//! in the replication table must be able to return after a restart: otherwise its groups would stay
//! down for as long as the disk is full. What such a node adds replaces what its previous process
//! had.

use super::command::{Op, Request};
use super::components::ComponentOp;
use super::gossip::GossipOp;
use super::replication::{ReplicationOp, group_of};
use super::state::Ledger;

/// Maximum number of sessions of a returning node. The sessions of its crashed processes count
/// until they expire.
const SESSIONS_PER_NODE_MAX: u64 = 16;

impl Ledger {
    /// Returns whether `request` must be rejected while disk space is low.
    pub(crate) fn needs_space(&self, request: &Request) -> bool {
        request.op.grows_state() && !self.is_retry(request) && !self.restores_replica(request)
    }

    fn restores_replica(&self, request: &Request) -> bool {
        let name = match &request.op {
            Op::OpenSession { name, .. } => name,
            _ => self.sessions.name_of(request.session).unwrap_or_default(),
        };
        let replication = &self.components.replication;
        let table = replication.table();
        if !table.nodes.contains_key(name) {
            return false;
        }
        match &request.op {
            Op::OpenSession { .. } => self.usage(name).sessions < SESSIONS_PER_NODE_MAX,
            Op::Acquire { key, .. } => {
                let group = group_of(key).and_then(|group| table.group(group));
                group.is_some_and(|group| group.replica(name).is_some())
            }
            Op::Component(op) => is_registration(op),
            Op::Client(client) => is_registration(&client.op),
            _ => false,
        }
    }
}

fn is_registration(op: &ComponentOp) -> bool {
    matches!(
        op,
        ComponentOp::Replication(ReplicationOp::Join { .. })
            | ComponentOp::Gossip(GossipOp::Join { .. })
    )
}
