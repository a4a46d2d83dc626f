//! Errors for shard commands that the ledger rejects.

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Status};
use crate::ledger::replication::{
    AbortReason, REPLICAS_MAX, RouteCommand, RouteRejection, RouteTable,
};

/// Returns the name of an abort reason, as it appears in JSON.
pub(super) fn abort_reason_name(reason: AbortReason) -> String {
    serde_json::json!(reason).as_str().unwrap_or_default().to_owned()
}

/// Returns the error for a group that does not exist.
pub(super) fn unknown_group_error(name: &str, table: &RouteTable) -> Error {
    let hint = did_you_mean(name, table.groups.values().map(|group| group.name.as_str()));
    Error::invalid("group", format_args!("{name:?} does not exist{hint}"))
}

/// Returns the nodes that a command refers to.
fn named_nodes(command: &RouteCommand) -> Vec<&str> {
    match command {
        RouteCommand::CreateGroup(group) => group.replicas.iter().map(String::as_str).collect(),
        RouteCommand::Decommission(nodes) => nodes.iter().map(String::as_str).collect(),
        RouteCommand::ChangeReplica { node, .. } => vec![node],
        RouteCommand::Switchover { node, .. }
        | RouteCommand::AcceptLoss { node, .. }
        | RouteCommand::Evacuate(node)
        | RouteCommand::Restore(node) => vec![node],
        _ => Vec::new(),
    }
}

/// Lists the command's nodes that are missing from the routing table. If no node is missing, lists
/// all the nodes that the command names.
fn missing_nodes(command: &RouteCommand, table: &RouteTable) -> String {
    let named = named_nodes(command);
    let mut missing = named.clone();
    missing.retain(|name| !table.nodes.contains_key(*name));
    let similar = |name: &&str| did_you_mean(name, table.nodes.keys().map(String::as_str));
    let hint = missing.iter().map(similar).find(|hint| !hint.is_empty()).unwrap_or_default();
    if missing.is_empty() { named } else { missing }.join(" or ") + &hint
}

/// Returns the name of the existing group that a command refers to.
fn named_group(command: &RouteCommand) -> Option<&str> {
    match command {
        RouteCommand::DropGroup(group)
        | RouteCommand::Migrate { to: group, .. }
        | RouteCommand::ChangeReplica { group, .. }
        | RouteCommand::Switchover { group, .. }
        | RouteCommand::AcceptLoss { group, .. }
        | RouteCommand::Assign { to: group, .. } => Some(group),
        RouteCommand::AlterGroup(change) => Some(&change.group),
        _ => None,
    }
}

/// Converts a rejection into an error. `command` is the rejected command, if any. `details`
/// describes the groups that the command would leave with too few nodes.
pub(super) fn rejection_error(
    reason: RouteRejection,
    command: Option<&RouteCommand>,
    table: &RouteTable,
    details: &[String],
) -> Error {
    let error = |status: Status, message: String| Error::new(status, message);
    let invalid = |message: &str| Error::new(Status::InvalidArgument, message.to_owned());
    let node = match command.map(named_nodes).unwrap_or_default().as_slice() {
        [] => "the node".to_owned(),
        [name] => format!("node {name}"),
        names => format!("one of the nodes {}", names.join(", ")),
    };
    match reason {
        RouteRejection::Changed { rev } => {
            let message = format!("the routing table changed at revision {rev}; read it again");
            error(Status::Conflict, message).with_token(rev)
        }
        RouteRejection::Stale => {
            let message =
                "the migration does not exist, has finished, or has moved to another step"
                    .to_owned();
            error(Status::Conflict, message)
        }
        RouteRejection::NotPrimary { current } => {
            let message = "another node is now the group's primary".to_owned();
            error(Status::Fenced, message).with_token(current.0)
        }
        RouteRejection::Busy { id } => {
            let message = format!(
                "migration {id} involves the same shards or group; wait for it, or abort it"
            );
            error(Status::Busy, message).with_token(id)
        }
        RouteRejection::SeveralGroups => {
            invalid("shards: the shards belong to several groups; use one command per group")
        }
        RouteRejection::Defined { shards: 0 } => {
            invalid("define: the number of shards must be between 1 and 1048576")
        }
        RouteRejection::Defined { shards } => error(
            Status::Misuse,
            format!(
                "define: {shards} shards are already defined, and the number cannot be changed"
            ),
        ),
        RouteRejection::NoShard => {
            let shards = table.settings.shards;
            error(
                Status::InvalidArgument,
                format!("shards: out of range; there are {shards} shards, numbered from 0"),
            )
        }
        RouteRejection::NoGroup => match command.and_then(named_group) {
            Some(name) => unknown_group_error(name, table),
            None => invalid("group: does not exist"),
        },
        RouteRejection::NoNode => invalid(&format!(
            "node: {} is not registered; a node registers shortly after it starts",
            command.map_or_else(String::new, |command| missing_nodes(command, table))
        )),
        RouteRejection::NotActive => error(
            Status::Unsafe,
            format!(
                "{node} is down, draining, evacuated or being decommissioned; restore it to \
                 service, or choose another node"
            ),
        ),
        RouteRejection::NodeFull => error(
            Status::Limit,
            format!(
                "{node} has reached its `max_groups` limit (1 by default); raise it, or choose \
                 another node"
            ),
        ),
        RouteRejection::Decommissioned => error(
            Status::Refused,
            format!("{node} has been decommissioned; restore it to let it rejoin"),
        ),
        RouteRejection::NoReplica => {
            invalid(&format!("replica: {node} is not in the group, is invalid or is listed twice"))
        }
        RouteRejection::NotInSync => error(
            Status::Unsafe,
            format!("cannot switch over: {node} is not in sync; wait until it has caught up"),
        ),
        RouteRejection::NameInUse => error(
            Status::Refused,
            "another process is registered under this node ID; stop it, or give each server its \
             own node_id (after a crash, registration succeeds once the old session has expired)"
                .to_owned(),
        ),
        RouteRejection::StillDropping => error(
            Status::Busy,
            format!(
                "cannot add the replica: {node} is still deleting a former group's data; retry"
            ),
        ),
        RouteRejection::WrongHost => invalid(&format!(
            "replica: {node} was started for another group, or its host cannot store shards"
        )),
        RouteRejection::TooManyRanges { max } => error(
            Status::Limit,
            format!(
                "cannot migrate: the hosts accept at most {max} shard ranges; split the command"
            ),
        ),
        RouteRejection::MembershipChanging => error(
            Status::Busy,
            "cannot add the replica: the group's last membership change has not been replicated \
             yet; retry"
                .to_owned(),
        ),
        RouteRejection::InvalidSettings => invalid(&format!(
            "group: size must be 1 to {REPLICAS_MAX}, min_in_sync must be 1 to size (1 in async \
             mode), and trust_restarted_disks requires a durable group"
        )),
        RouteRejection::HasPrimary => error(
            Status::Unsafe,
            "cannot accept data loss: the group has a primary, or can elect one safely".to_owned(),
        ),
        RouteRejection::Exists if matches!(command, Some(RouteCommand::ChangeReplica { .. })) => {
            invalid(&format!("replica: {node} already has a replica of the group"))
        }
        RouteRejection::Exists => error(
            Status::Misuse,
            "the group already exists with different replicas or settings".to_owned(),
        ),
        RouteRejection::NoPrimary => {
            let group = command.and_then(named_group).unwrap_or_default();
            error(Status::Unsafe, format!("group {group} has no primary; retry once it has one"))
        }
        RouteRejection::TooFewInSync => error(
            Status::Unsafe,
            "cannot change the group: too few replicas would be in sync (fewer than \
             `min_in_sync`); wait until more replicas have caught up, or add a replica"
                .to_owned(),
        ),
        RouteRejection::TooFewNodes { group, count } => {
            let first = table.group_name(group);
            let mut message =
                format!("{count} groups, including {first}, would have too few replicas");
            if !details.is_empty() {
                message = details.join("; ");
            }
            error(Status::Unsafe, message)
        }
        RouteRejection::DecommissionInProgress => error(
            Status::Unsafe,
            "other nodes are being decommissioned; wait for them, or decommission all nodes in \
             one command"
                .to_owned(),
        ),
        RouteRejection::InUse => {
            let message = match command {
                Some(RouteCommand::CreateGroup(_)) => {
                    "the shards belong to another group; create the group without shards, then \
                     migrate them"
                }
                _ => "the group still has shards or a migration; migrate its shards first",
            };
            error(Status::Unsafe, message.to_owned())
        }
        RouteRejection::PastCutover => error(
            Status::Misuse,
            "the migration has already cut over; migrate the shards back instead".to_owned(),
        ),
        RouteRejection::IsPrimary => {
            error(Status::Unsafe, format!("{node} is the group's primary; switch over first"))
        }
        RouteRejection::Full => error(
            Status::Limit,
            "the routing table has reached its limit of groups, nodes or migrations".to_owned(),
        ),
        RouteRejection::Frozen => error(
            Status::Unsafe,
            "the routing table is frozen after a cluster recovery; compare it with the data on \
             the servers, then run `tenure shard confirm`"
                .to_owned(),
        ),
        RouteRejection::NotFrozen => {
            error(Status::Misuse, "the routing table is not frozen".to_owned())
        }
    }
}
