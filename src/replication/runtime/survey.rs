//! Finds the primaries without a quorum, by asking the servers.
//!
//! A member that reaches no quorum cannot tell whether the cluster is down, or has gone on without
//! it. Its copy of the replication table is current in the first case, and may name a deposed
//! primary in the second. Only a server whose gate is open is certain to be the primary.
//!
//! A request is a group's name. The response is the epoch, as 8 big-endian bytes.

use std::time::Duration;

use super::RoutingSnapshot;
use super::core::ReplicationState;
use crate::base::{Result, Status, Token};
use crate::engine::LocalLedger;
use crate::node::Node;
use crate::node::server_links::{RequestKind, Target};
use crate::replication::{GroupPrimary, GroupStatus};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A group, as a member knows it without a quorum.
#[derive(Clone, Debug)]
pub struct SurveyedGroup {
    /// The status in the member's copy of the ledger, which may be out of date.
    pub last_known: GroupStatus,
    /// The server that has just confirmed that it accepts writes.
    pub serving: Option<GroupPrimary>,
}

pub(super) fn answer(state: &ReplicationState, request: &[u8]) -> Result<Vec<u8>> {
    let gate = str::from_utf8(request).ok().and_then(|group| state.gates.get(group));
    Ok(gate.ok_or(Status::NotFound)?.check()?.to_be_bytes().to_vec())
}

pub(super) fn run(node: &Node) -> Result<Vec<SurveyedGroup>> {
    let ledger = LocalLedger(&node.0.context.engine);
    let snapshot = RoutingSnapshot::read(node, &ledger)?;
    let statuses = snapshot.groups(&ledger, snapshot.table.groups.values())?;

    let (mut asked, mut requests) = (Vec::new(), Vec::new());
    for (index, status) in statuses.iter().enumerate() {
        for replica in &status.replicas {
            let server = snapshot.table.nodes.get(&replica.node);
            let Some(endpoint) = server.and_then(|row| row.spec.failsafe.clone()) else { continue };
            let target = Target { address: endpoint.address, identity: endpoint.identity };
            requests.push((target, status.name.clone().into_bytes()));
            asked.push((index, replica.node.clone()));
        }
    }
    let responses = node.ask_servers(RequestKind::Epoch, requests, RESPONSE_TIMEOUT)?;

    let unconfirmed = |last_known| SurveyedGroup { last_known, serving: None };
    let mut groups: Vec<_> = statuses.into_iter().map(unconfirmed).collect();
    for ((index, node), response) in asked.into_iter().zip(responses) {
        let Some(bytes) = response.and_then(|bytes| bytes.try_into().ok()) else { continue };
        let epoch = Token(u64::from_be_bytes(bytes));
        // The responses are not simultaneous, so a switchover can fall between two of them.
        let serving = &mut groups[index].serving;
        if serving.as_ref().is_none_or(|other| other.epoch < epoch) {
            *serving = Some(GroupPrimary { node, epoch });
        }
    }
    Ok(groups)
}
