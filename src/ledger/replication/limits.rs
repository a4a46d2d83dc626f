//! Size limits of routing table operations, checked before an operation enters the Raft log.

use std::collections::BTreeMap;

use super::super::bounds::{check_bytes, check_count};
use super::op::{PrimaryOp, RouteCommand, RouteOp};
use super::row::{NodeSpec, ShardRange};
use super::{
    BALANCER_KEY, CALLBACK_ERRORS_MAX, COMMAND_NODES_MAX, GROUP_NAME_MAX, NODE_LABELS_MAX,
    NODE_TEXT_MAX, NOTE_MAX, RANGES_MAX, REPLICAS_MAX, REPORTS_MAX,
};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, Result};

pub(super) fn check_op(op: &RouteOp) -> Result<()> {
    match op {
        RouteOp::Join { spec, .. } => spec.check(),
        RouteOp::Dropped(group) => check_bytes("group", group, GROUP_NAME_MAX),
        RouteOp::Report { reports, .. } => check_count("reports", reports.len(), REPORTS_MAX),
        RouteOp::Leave(_) | RouteOp::OpenElection { .. } => Ok(()),
        RouteOp::Command { command, .. } => check_command(command),
        RouteOp::Primary { step, .. } => check_primary_op(step),
        RouteOp::Rebalance { lock, command, .. } => {
            let is_allowed = matches!(
                command,
                RouteCommand::Migrate { .. }
                    | RouteCommand::ChangeReplica { .. }
                    | RouteCommand::Switchover { .. }
                    | RouteCommand::Abort(_)
            );
            if !is_allowed || lock.key.as_bytes() != BALANCER_KEY {
                return Err(Error::invalid(
                    "command",
                    "the rebalancer may only migrate shards, change a replica, switch over or \
                     abort a migration, and must use the rebalancer lock",
                ));
            }
            check_command(command)
        }
    }
}

impl NodeSpec {
    /// Checks the size limits of a registration.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the field.
    pub fn check(&self) -> Result<()> {
        check_bytes("address", &self.address, NODE_TEXT_MAX)?;
        check_bytes("group", &self.only_group, GROUP_NAME_MAX)?;
        check_count("errors", self.errors.len(), CALLBACK_ERRORS_MAX)?;
        let mut texts = self.errors.iter().flat_map(|e| [&e.callback, &e.group, &e.message]);
        texts.try_for_each(|text| check_bytes("errors", text, NOTE_MAX))?;
        check_labels(&self.labels)
    }
}

/// Checks that shard ranges are within the limit, well-formed, ascending and disjoint.
fn check_ranges(ranges: &[ShardRange]) -> Result<()> {
    check_count("shards", ranges.len(), RANGES_MAX)?;
    let disjoint = ranges.windows(2).all(|pair| pair[0].last < pair[1].first);
    if !disjoint || ranges.iter().any(|range| range.first > range.last) {
        return Err(Error::invalid("shards", "ranges must be ascending and must not overlap"));
    }
    Ok(())
}

fn check_command(command: &RouteCommand) -> Result<()> {
    let name = |field: &str, name: &str| check_bytes(field, name, NODE_ID_MAX);
    match command {
        RouteCommand::CreateGroup(group) => {
            check_bytes("group", &group.name, GROUP_NAME_MAX)?;
            check_count("replicas", group.replicas.len(), REPLICAS_MAX)?;
            group.replicas.iter().try_for_each(|node| name("replicas", node))?;
            name("primary", &group.primary)?;
            check_ranges(&group.ranges)
        }
        RouteCommand::AlterGroup(change) => name("group", &change.group),
        RouteCommand::Migrate { ranges, to, .. } => {
            name("to", to)?;
            check_ranges(ranges)
        }
        RouteCommand::ChangeReplica { group, node, replaces } => {
            name("group", group)?;
            name("replica", node)?;
            name("replaces", replaces)
        }
        RouteCommand::Switchover { group, node } | RouteCommand::AcceptLoss { group, node } => {
            name("group", group)?;
            name("node", node)
        }
        RouteCommand::DropGroup(group) => name("group", group),
        RouteCommand::Evacuate(node) | RouteCommand::Restore(node) => name("node", node),
        RouteCommand::Decommission(nodes) => {
            check_count("nodes", nodes.len(), COMMAND_NODES_MAX)?;
            nodes.iter().try_for_each(|node| name("nodes", node))
        }
        RouteCommand::Assign { ranges, to } => {
            name("to", to)?;
            check_ranges(ranges)
        }
        RouteCommand::DefineShards(_)
        | RouteCommand::Abort(_)
        | RouteCommand::Balance(_)
        | RouteCommand::Confirm => Ok(()),
    }
}

fn check_primary_op(step: &PrimaryOp) -> Result<()> {
    match step {
        PrimaryOp::Unfence { note, .. }
        | PrimaryOp::Progress { note, .. }
        | PrimaryOp::Abort { note, .. }
        | PrimaryOp::CancelSwitchover(note) => check_bytes("note", note, NOTE_MAX),
        PrimaryOp::Admit { node, .. }
        | PrimaryOp::Exclude { node }
        | PrimaryOp::RequestSwitchover(node) => check_bytes("node", node, NODE_ID_MAX),
        PrimaryOp::ConfirmMembership { holders, .. } => {
            check_count("holders", holders.len(), REPLICAS_MAX)?;
            holders.iter().try_for_each(|node| check_bytes("holders", node, NODE_ID_MAX))
        }
        PrimaryOp::Fence { .. }
        | PrimaryOp::Cutover { .. }
        | PrimaryOp::CleanupDone(_)
        | PrimaryOp::RemoveReplica(_)
        | PrimaryOp::Promoted { .. }
        | PrimaryOp::AcknowledgeFence { .. }
        | PrimaryOp::HandOver { .. }
        | PrimaryOp::RaiseFloor { .. } => Ok(()),
    }
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<()> {
    check_count("labels", labels.len(), NODE_LABELS_MAX)?;
    labels
        .iter()
        .flat_map(|(name, value)| [name, value])
        .try_for_each(|text| check_bytes("labels", text, NODE_TEXT_MAX))
}
