//! Validation of replication table operations for all front ends, done before an operation enters
//! the Raft log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::bounds::{check_bytes, check_count};
use super::{
    BALANCER_KEY, CALLBACK_ERRORS_MAX, COMMAND_NODES_MAX, DECLARED_RANGES_MAX, GROUP_NAME_MAX,
    GroupSpec, HostSpec, MigrationOp, NODE_LABELS_MAX, NODE_TEXT_MAX, NOTE_MAX, NodeSpec,
    PrimaryOp, RANGES_MAX, REPLICA_HOSTS_MAX, REPLICAS_MAX, REPORTS_MAX, ReplicaChange,
    ReplicationCommand, ReplicationMode, ReplicationOp, SHARDS_MAX, ShardOwner, ShardRange,
    TOKEN_JUMP_MAX,
};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, NodeId, Result};

/// Upper limit of a migration's `max_pause`, which later attempts multiply.
const PAUSE_MAX: Duration = Duration::from_millis(u32::MAX as u64);

pub(super) fn check_op(op: &ReplicationOp) -> Result<()> {
    match op {
        ReplicationOp::Join { spec, .. } => spec.check(),
        ReplicationOp::Dropped { group, .. } => check_bytes("group", group, GROUP_NAME_MAX),
        ReplicationOp::Report { reports, .. } => {
            check_count("reports", reports.len(), REPORTS_MAX)?;
            reports.iter().try_for_each(|report| {
                check_count("confirmation_times", report.confirmation_times.len(), REPLICAS_MAX)
            })
        }
        ReplicationOp::Observe(seen) => check_bytes("node", &seen.node, NODE_ID_MAX),
        ReplicationOp::Leave(_) | ReplicationOp::OpenElection { .. } => Ok(()),
        ReplicationOp::Command { command, .. } => check_command(command),
        ReplicationOp::Primary { step, .. } => check_primary_op(step),
        ReplicationOp::Rebalance { lock, command, .. } => {
            let is_allowed = matches!(
                command,
                ReplicationCommand::Migrate { .. }
                    | ReplicationCommand::ChangeReplica { .. }
                    | ReplicationCommand::Switchover { .. }
                    | ReplicationCommand::Abort(_)
            );
            if !is_allowed || !lock.key.as_bytes().starts_with(BALANCER_KEY) {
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

impl HostSpec {
    pub(crate) fn check(&self) -> Result<()> {
        check_bytes("address", &self.address, NODE_TEXT_MAX)?;
        self.group.as_deref().map_or(Ok(()), check_group_name)?;
        check_count("modes", self.modes.len(), ReplicationMode::ALL.len())?;
        if self.modes.is_empty() {
            let cause = "the host must support `sync` mode, `async` mode or both";
            return Err(Error::invalid("modes", cause));
        }
        self.unhealthy.iter().try_for_each(|reason| check_bytes("reason", reason, NOTE_MAX))
    }
}

impl NodeSpec {
    /// Checks the size limits of a registration.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the field.
    pub fn check(&self) -> Result<()> {
        check_count("hosts", self.hosts.len(), REPLICA_HOSTS_MAX)?;
        self.hosts.iter().try_for_each(HostSpec::check)?;
        if self.hosts.is_empty()
            || !self.hosts.is_sorted_by(|a, b| a.group.is_some() && a.group < b.group)
        {
            let cause = "must be one shard host, or replica hosts in the order of their groups";
            return Err(Error::invalid("hosts", cause));
        }
        if let Some(endpoint) = &self.failsafe {
            check_bytes("failsafe_listen", &endpoint.address, NODE_TEXT_MAX)?;
            check_bytes("identity", &endpoint.identity, NODE_TEXT_MAX)?;
        }
        check_count("errors", self.errors.len(), CALLBACK_ERRORS_MAX)?;
        let mut texts =
            self.errors.iter().flat_map(|e| [&e.callback, &e.message].into_iter().chain(&e.group));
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

fn check_name(field: &str, name: &str) -> Result<()> {
    NodeId::from_argument(field, name).map(drop)
}

fn check_group_name(name: &str) -> Result<()> {
    check_bytes("group", name, GROUP_NAME_MAX)?;
    check_name("group", name)
}

fn check_names(field: &str, names: &[String], max: usize) -> Result<()> {
    check_count(field, names.len(), max)?;
    if names.is_empty() {
        return Err(Error::invalid(field, "name at least one node"));
    }
    names.iter().try_for_each(|name| check_name(field, name))
}

fn check_transfer(ranges: &[ShardRange], group: &str) -> Result<()> {
    check_group_name(group)?;
    if ranges.is_empty() {
        return Err(Error::invalid("shards", "name at least one shard"));
    }
    check_ranges(ranges)
}

fn check_definition(number: u32, owners: &[ShardOwner]) -> Result<()> {
    if !(1..=SHARDS_MAX).contains(&number) {
        let cause = format_args!("the number of shards must be between 1 and {SHARDS_MAX}");
        return Err(Error::invalid("number", cause));
    }
    let mut ranges = Vec::from_iter(owners.iter().flat_map(|owner| &owner.ranges));
    check_count("owners", ranges.len(), DECLARED_RANGES_MAX)?;
    owners.iter().try_for_each(|owner| check_transfer(&owner.ranges, &owner.group))?;
    ranges.sort_unstable();
    let invalid = |shard: u32, fault: &str| {
        let cause =
            format!("shard {shard} {fault}; name one owner for each of the {number} shards");
        Err(Error::invalid("owners", cause))
    };
    let mut next = 0;
    for range in ranges {
        if range.last >= number {
            return invalid(range.last, "does not exist");
        } else if range.first < next {
            return invalid(range.first, "has two owners");
        } else if range.first > next {
            return invalid(next, "has no owner");
        }
        next = range.last + 1;
    }
    if next < number && !owners.is_empty() { invalid(next, "has no owner") } else { Ok(()) }
}

fn check_group_spec(spec: &GroupSpec) -> Result<()> {
    check_group_name(&spec.name)?;
    check_names("replicas", &spec.replicas, REPLICAS_MAX)?;
    for (index, node) in spec.replicas.iter().enumerate() {
        if spec.replicas[..index].contains(node) {
            return Err(Error::invalid("replicas", format_args!("{node} is listed twice")));
        }
    }
    if let Some(primary) = &spec.primary {
        check_name("primary", primary)?;
        if !spec.replicas.contains(primary) {
            return Err(Error::invalid(
                "primary",
                format_args!("{primary} is not one of the replicas"),
            ));
        }
    }
    spec.config.check()
}

fn check_command(command: &ReplicationCommand) -> Result<()> {
    match command {
        ReplicationCommand::CreateGroup { token_jump, .. } if *token_jump > TOKEN_JUMP_MAX => {
            Err(Error::invalid("token_jump", format_args!("must not exceed {TOKEN_JUMP_MAX}")))
        }
        ReplicationCommand::CreateGroup { spec, .. } => check_group_spec(spec),
        ReplicationCommand::AlterGroup { group, config } => {
            check_group_name(group)?;
            config.check_alterable()
        }
        ReplicationCommand::Migrate { ranges, to, max_pause } => {
            if max_pause.is_some_and(|pause| pause < Duration::from_millis(1) || pause > PAUSE_MAX)
            {
                let cause = format!("must be between 1 and {} ms", PAUSE_MAX.as_millis());
                return Err(Error::invalid("max_pause", cause));
            }
            check_transfer(ranges, to)
        }
        ReplicationCommand::Assign { ranges, to } => check_transfer(ranges, to),
        ReplicationCommand::ChangeReplica { group, change } => {
            check_group_name(group)?;
            match change {
                ReplicaChange::Add(node) | ReplicaChange::Remove(node) => check_name("node", node),
                ReplicaChange::Replace { old, new } => {
                    check_name("node", new)?;
                    check_name("replaces", old)
                }
            }
        }
        ReplicationCommand::Switchover { group, node } => {
            check_group_name(group)?;
            check_name("node", node)
        }
        ReplicationCommand::AcceptLoss { group, node }
        | ReplicationCommand::Failover { group, to: node, .. } => {
            check_group_name(group)?;
            node.iter().try_for_each(|node| check_name("node", node))
        }
        ReplicationCommand::DropGroup(group)
        | ReplicationCommand::Pause(group)
        | ReplicationCommand::Resume(group) => check_group_name(group),
        ReplicationCommand::Evacuate(node) | ReplicationCommand::Restore(node) => {
            check_name("node", node)
        }
        ReplicationCommand::Decommission(nodes) => check_names("nodes", nodes, COMMAND_NODES_MAX),
        ReplicationCommand::DefineShards { number, owners } => check_definition(*number, owners),
        ReplicationCommand::Abort(_)
        | ReplicationCommand::Balance(_)
        | ReplicationCommand::Confirm => Ok(()),
    }
}

fn check_primary_op(step: &PrimaryOp) -> Result<()> {
    match step {
        PrimaryOp::Migrate { step: MigrationOp::Unfence { note, .. }, .. }
        | PrimaryOp::Abort { note, .. }
        | PrimaryOp::SetFault(Some(note))
        | PrimaryOp::CancelSwitchover(note) => check_bytes("note", note, NOTE_MAX),
        PrimaryOp::Admit { node, .. }
        | PrimaryOp::Exclude { node }
        | PrimaryOp::RequestSwitchover(node) => check_bytes("node", node, NODE_ID_MAX),
        PrimaryOp::ConfirmMembership { holders, .. } => {
            check_count("holders", holders.len(), REPLICAS_MAX)?;
            holders.iter().try_for_each(|node| check_bytes("holders", node, NODE_ID_MAX))
        }
        PrimaryOp::SetPromisers { promisers, .. } => {
            check_count("promisers", promisers.len(), REPLICAS_MAX)?;
            promisers.iter().try_for_each(|node| check_bytes("promisers", node, NODE_ID_MAX))
        }
        PrimaryOp::Migrate { .. }
        | PrimaryOp::Resume
        | PrimaryOp::RemoveReplica(_)
        | PrimaryOp::Promoted { .. }
        | PrimaryOp::HandOver { .. }
        | PrimaryOp::SetFault(None)
        | PrimaryOp::StepDown
        | PrimaryOp::ReportLapse(_)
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
