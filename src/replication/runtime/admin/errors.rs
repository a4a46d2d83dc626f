//! Errors for commands that the ledger rejects.

use crate::base::suggestions::{self, did_you_mean};
use crate::base::{Error, NodeId, Status};
use crate::ledger::missing_serve;
use crate::ledger::replication::{
    AbortReason, GroupRow, NodeRow, NodeSpec, Placement, ProgressPage, ReplicaChange,
    ReplicationCommand, ReplicationRejection, ReplicationTable, SERVER_GROUPS_MAX,
    SettingsConflict, SpecDifference,
};
use crate::replication::explain::describe_positions;

/// Returns the name of an abort reason, as it appears in JSON.
pub(crate) fn abort_reason_name(reason: AbortReason) -> String {
    serde_json::json!(reason).as_str().unwrap_or_default().to_owned()
}

/// Returns the error for a group that does not exist.
pub(crate) fn unknown_group_error(name: &str, table: &ReplicationTable) -> Error {
    if let Err(invalid) = NodeId::from_argument("group", name) {
        return invalid;
    }
    let hint = did_you_mean(name, table.groups.values().map(|group| group.name.as_str()));
    Error::not_found("group", format_args!("{name:?} does not exist{hint}"))
}

/// Returns the nodes that a command refers to.
fn named_nodes(command: &ReplicationCommand) -> Vec<&str> {
    match command {
        ReplicationCommand::CreateGroup { spec, .. } => {
            spec.replicas.iter().map(String::as_str).collect()
        }
        ReplicationCommand::Decommission(nodes) => nodes.iter().map(String::as_str).collect(),
        ReplicationCommand::ChangeReplica { change, .. } => {
            Vec::from_iter(change.added().or(change.removed()))
        }
        ReplicationCommand::Switchover { node, .. }
        | ReplicationCommand::AcceptLoss { node: Some(node), .. }
        | ReplicationCommand::Failover { to: Some(node), .. }
        | ReplicationCommand::Evacuate(node)
        | ReplicationCommand::Restore(node) => vec![node],
        _ => Vec::new(),
    }
}

/// Lists the command's nodes that are missing from the replication table. If no node is missing,
/// lists all the nodes that the command names.
fn missing_nodes(command: &ReplicationCommand, table: &ReplicationTable) -> String {
    let named = named_nodes(command);
    let mut missing = named.clone();
    missing.retain(|name| !table.nodes.contains_key(*name));
    let similar = |name: &&str| did_you_mean(name, table.nodes.keys().map(String::as_str));
    let hint = missing.iter().map(similar).find(|hint| !hint.is_empty()).unwrap_or_default();
    if missing.is_empty() { named } else { missing }.join(" or ") + &hint
}

/// Returns the name of the existing group that a command refers to.
fn named_group(command: &ReplicationCommand) -> Option<&str> {
    match command {
        ReplicationCommand::DropGroup(group)
        | ReplicationCommand::Migrate { to: group, .. }
        | ReplicationCommand::ChangeReplica { group, .. }
        | ReplicationCommand::Switchover { group, .. }
        | ReplicationCommand::AcceptLoss { group, .. }
        | ReplicationCommand::Failover { group, .. }
        | ReplicationCommand::Pause(group)
        | ReplicationCommand::Resume(group)
        | ReplicationCommand::Assign { to: group, .. } => Some(group),
        ReplicationCommand::AlterGroup { group, .. } => Some(group),
        _ => None,
    }
}

fn named_or_new_group(command: &ReplicationCommand) -> Option<&str> {
    match command {
        ReplicationCommand::CreateGroup { spec, .. } => Some(&spec.name),
        _ => named_group(command),
    }
}

fn missing_group<'a>(command: &'a ReplicationCommand, table: &ReplicationTable) -> Option<&'a str> {
    let ReplicationCommand::DefineShards { owners, .. } = command else {
        return named_group(command);
    };
    owners.iter().map(|owner| owner.group.as_str()).find(|name| table.group(name).is_none())
}

/// Returns the existing group whose data a command affects.
pub(super) fn affected_group<'a>(
    command: &ReplicationCommand,
    table: &'a ReplicationTable,
) -> Option<&'a GroupRow> {
    match command {
        ReplicationCommand::Abort(id) => table.groups.get(&table.migrations.get(id)?.group()),
        _ => table.group(named_group(command)?),
    }
}

/// Returns whether an operator needs the servers' positions to understand a rejection.
pub(super) fn depends_on_positions(reason: ReplicationRejection) -> bool {
    matches!(
        reason,
        ReplicationRejection::BetterCopy
            | ReplicationRejection::NoSuccessor
            | ReplicationRejection::HasPrimary
    )
}

/// Adds to an error the positions of the servers whose data a command affects.
pub(super) fn with_positions(
    error: &Error,
    command: &ReplicationCommand,
    table: &ReplicationTable,
    page: &ProgressPage,
) -> Error {
    let positions = match affected_group(command, table) {
        Some(group) => describe_positions(
            table,
            group,
            &page.group(group.id).cloned().unwrap_or_default(),
            page.clock,
        ),
        None => {
            let group = named_or_new_group(command);
            let describe = |name: &str| {
                Some(format!("{name} {}", table.nodes.get(name)?.spec.host(group?)?.position?))
            };
            named_nodes(command).into_iter().filter_map(describe).collect::<Vec<_>>().join(", ")
        }
    };
    Error::new(error.status(), format!("{}; positions: {positions}", error.message()))
}

/// Says what a command would discard, and what to do instead.
fn better_copy_message(command: Option<&ReplicationCommand>, node: &str) -> String {
    let chosen = match command {
        Some(ReplicationCommand::ChangeReplica { .. }) => {
            return format!(
                "adding {node} would erase its log, which the group does not have; empty the \
                 server, or use --force"
            );
        }
        Some(ReplicationCommand::Abort(_)) => {
            return "aborting would remove the best running copy of a group without a primary; \
                    resolve its election first"
                .to_owned();
        }
        Some(ReplicationCommand::CreateGroup { spec, .. }) => {
            spec.primary.as_deref().unwrap_or(node)
        }
        _ => node,
    };
    format!(
        "electing {chosen} could erase a better copy on another replica; choose the furthest \
         running replica, or use --force to lose the difference"
    )
}

fn no_successor_message(command: Option<&ReplicationCommand>, node: &str) -> String {
    match command {
        Some(ReplicationCommand::Failover { to: Some(_), .. }) => format!(
            "cannot fail over: {node} is not running, or may lack more writes than the mode \
             allows; choose another replica, or use --force to accept that loss"
        ),
        Some(ReplicationCommand::Failover { .. }) => String::from(
            "cannot fail over: no running, eligible replica has the writes that the mode promises; \
             start or repair one, or use --force to elect the furthest running replica",
        ),
        _ => "no replica has reported its position; start one".to_owned(),
    }
}

/// Names the first node that a command involves and that `is_at_fault` matches.
fn culprit(
    command: Option<&ReplicationCommand>,
    table: &ReplicationTable,
    is_at_fault: impl Fn(&NodeSpec) -> bool,
) -> String {
    let mut names = command.map(named_nodes).unwrap_or_default();
    if let Some(group) = command.and_then(named_group).and_then(|name| table.group(name)) {
        names.extend(group.replicas.iter().map(|replica| replica.node.as_str()));
    }
    let mut nodes = names.into_iter().filter_map(|name| table.nodes.get(name));
    match nodes.find(|node| is_at_fault(&node.spec)) {
        Some(node) => format!("node {}", node.name),
        None => "the node".to_owned(),
    }
}

/// Says how a group differs from the one that a command would create, and how to change it.
fn existing_group_message(
    command: Option<&ReplicationCommand>,
    table: &ReplicationTable,
) -> String {
    let difference = match command {
        Some(ReplicationCommand::CreateGroup { spec, .. }) => {
            table.group(&spec.name).and_then(|group| group.difference(spec))
        }
        _ => None,
    };
    let details = match difference {
        Some(SpecDifference::Replicas) => {
            "different replicas, or in another order; change them with `tenure group add` and \
             `tenure group remove`"
        }
        Some(SpecDifference::Primary) => {
            "a different first primary; choose another primary with `tenure group switchover GROUP \
             --to NODE`, but note that a promoted primary replaces the data of the others"
        }
        Some(SpecDifference::Settings) => {
            "different settings, or was created with other options; `tenure group alter --help` \
             lists the settings that can be changed"
        }
        None => "a different definition",
    };
    format!("the group already exists with {details}")
}

/// Describes each group for which too few nodes would remain if `nodes` were decommissioned.
pub(crate) fn unplaceable_groups(table: &ReplicationTable, nodes: &[String]) -> Vec<String> {
    let (_, groups) = Placement::new(table, nodes.iter().map(String::as_str)).plan_replacements();
    let describe = |group: &GroupRow| {
        let GroupRow { name, settings, .. } = group;
        let is_passed_over =
            |node: &NodeRow| node.spec.host(name).is_some() && !node.may_receive(name);
        let nodes = if table.nodes.values().any(is_passed_over) {
            "nodes with the `serve` permission"
        } else {
            "nodes"
        };
        format!("too few {nodes} remain for group {name} ({} replicas)", settings.size)
    };
    groups.into_iter().map(describe).collect()
}

/// Names the server and the group for which a permission is missing.
fn not_permitted_error(command: Option<&ReplicationCommand>, table: &ReplicationTable) -> Error {
    let nodes = command.map(named_nodes).unwrap_or_default();
    let group = match command {
        Some(ReplicationCommand::CreateGroup { spec, .. }) => Some(spec.name.as_str()),
        Some(ReplicationCommand::Decommission(_)) => {
            let groups = nodes.iter().flat_map(|node| table.groups_of(node));
            groups.map(|group| group.name.as_str()).find(|group| !table.has_balancer(group))
        }
        _ => command.and_then(named_group),
    };
    let is_excluded = |node: &&str| {
        table.nodes.get(*node).zip(group).is_some_and(|(row, group)| !row.may_replicate(group))
    };
    missing_serve(nodes.iter().copied().find(is_excluded).or(nodes.first().copied()), group)
}

/// Converts a rejection into an error. `command` is the rejected command, if any.
pub(crate) fn rejection_error(
    reason: ReplicationRejection,
    command: Option<&ReplicationCommand>,
    table: &ReplicationTable,
) -> Error {
    let error = |status: Status, message: String| Error::new(status, message);
    let invalid = |message: &str| Error::new(Status::InvalidArgument, message.to_owned());
    let node = match command.map(named_nodes).unwrap_or_default().as_slice() {
        [] => "the node".to_owned(),
        [name] => format!("node {name}"),
        names => format!("one of the nodes {}", names.join(", ")),
    };
    match reason {
        ReplicationRejection::Changed { rev } => {
            let message = format!("the replication table changed at revision {rev}; read it again");
            error(Status::Conflict, message).with_token(rev)
        }
        ReplicationRejection::Stale => {
            let message =
                "the migration does not exist, has finished, or has moved to another step"
                    .to_owned();
            error(Status::Conflict, message)
        }
        ReplicationRejection::NotPrimary { current } => {
            let message = "another node is now the group's primary".to_owned();
            error(Status::Fenced, message).with_token(current.unwrap_or_default().0)
        }
        ReplicationRejection::Busy { id } => {
            let message = format!(
                "migration {id} involves the same shards or group; wait for it, or abort it"
            );
            error(Status::Busy, message).with_token(id)
        }
        ReplicationRejection::SeveralGroups => {
            invalid("shards: the shards belong to several groups; use one command per group")
        }
        ReplicationRejection::AlreadyDefined => {
            let shards = table.settings.shards;
            error(
                Status::Misuse,
                format!(
                    "{shards} shards are already defined; the number cannot be changed, and \
                     the owners change only by `tenure shard migrate`"
                ),
            )
        }
        ReplicationRejection::NoShard => {
            let shards = table.settings.shards;
            error(
                Status::InvalidArgument,
                format!("shards: out of range; there are {shards} shards, numbered from 0"),
            )
        }
        ReplicationRejection::NoGroup => {
            match command.and_then(|command| missing_group(command, table)) {
                Some(name) => unknown_group_error(name, table),
                None => Error::not_found("group", "does not exist"),
            }
        }
        ReplicationRejection::NoNode
            if matches!(command, Some(ReplicationCommand::AcceptLoss { .. })) =>
        {
            invalid(&format!("replica: {node} is down; start it, or choose a running replica"))
        }
        ReplicationRejection::NoNode => Error::not_found("node", format_args!(
            "{} is not registered as a server; start it, and see `{}`",
            command.map_or_else(String::new, |command| missing_nodes(command, table)),
            suggestions::command("tenure server list")
        )),
        ReplicationRejection::NotActive => error(
            Status::Unsafe,
            format!(
                "{node} is down, draining, evacuated or being decommissioned; restore it to \
                 service, or choose another node"
            ),
        ),
        ReplicationRejection::NodeFull => error(
            Status::Limit,
            format!(
                "{node} has reached its `max_groups` limit (1 by default, at most \
                 {SERVER_GROUPS_MAX}); raise it, or choose another node"
            ),
        ),
        ReplicationRejection::Decommissioned => error(
            Status::Refused,
            format!("{node} has been decommissioned; restore it to let it rejoin"),
        ),
        ReplicationRejection::NoReplica => match command {
            Some(ReplicationCommand::ChangeReplica {
                change: ReplicaChange::Replace { old, .. },
                ..
            }) => Error::not_found("replaces", format_args!("node {old} is not in the group")),
            _ => Error::not_found("replica", format_args!("{node} is not in the group")),
        },
        ReplicationRejection::NotInSync => error(
            Status::Unsafe,
            format!("cannot switch over: {node} is not in sync; wait until it has caught up"),
        ),
        ReplicationRejection::NameInUse => error(
            Status::Refused,
            "another process is registered under this node ID; stop it, or give each server of the \
             cluster its own node_id, even in different groups (after a crash, registration \
             succeeds within seconds)"
                .to_owned(),
        ),
        ReplicationRejection::StillDropping => error(
            Status::Busy,
            format!(
                "cannot add the replica: {node} is still deleting a former group's data; retry"
            ),
        ),
        ReplicationRejection::Dropping => {
            error(Status::Busy, "the group is being dropped; wait until it has gone".to_owned())
        }
        ReplicationRejection::NotPermitted => not_permitted_error(command, table),
        ReplicationRejection::WrongHost => Error::not_found(
            "replica",
            format_args!("{node} was started for another group, or its host cannot store shards"),
        ),
        ReplicationRejection::TooManyRanges { max } => error(
            Status::Limit,
            format!(
                "cannot migrate: the hosts accept at most {max} shard ranges; split the command"
            ),
        ),
        ReplicationRejection::MembershipChanging => error(
            Status::Busy,
            "cannot add the replica: the group's last membership change has not been replicated \
             yet; retry"
                .to_owned(),
        ),
        ReplicationRejection::InvalidSettings(conflict) => invalid(match conflict {
            SettingsConflict::MinInSyncAboveSize => "min_in_sync: must not exceed size",
            SettingsConflict::MinInSyncInAsyncMode => "min_in_sync: must be 1 in async mode",
            SettingsConflict::MajorityInSyncMode => "require_majority: applies only to async mode",
        }),
        ReplicationRejection::UnsupportedMode(mode) => invalid(&format!(
            "mode: the host of {} does not support {} mode; {}",
            culprit(command, table, |spec| command
                .and_then(named_or_new_group)
                .and_then(|group| spec.host(group))
                .is_some_and(|host| !host.modes.contains(&mode))),
            mode.as_str(),
            match command {
                Some(ReplicationCommand::CreateGroup { spec, .. }) if !spec.config.has_mode() => {
                    "other hosts do, and a group's mode never changes, so choose it with --mode"
                }
                _ => "every host of a group must declare the group's mode",
            }
        )),
        ReplicationRejection::LeaseOutlastsSession(ttl) => invalid(&format!(
            "lease_ttl_ms: {} ms exceeds the session TTL of {}; raise its session_ttl_ms, or \
             choose a shorter lease",
            ttl.as_millis(),
            culprit(command, table, |spec| spec.session_ttl < ttl)
        )),
        ReplicationRejection::BetterCopy => {
            error(Status::Unsafe, better_copy_message(command, &node))
        }
        ReplicationRejection::NoSuccessor => {
            error(Status::Unsafe, no_successor_message(command, &node))
        }
        ReplicationRejection::NotEligible => error(
            Status::Unsafe,
            format!("{node} is unhealthy or has priority 0; choose another replica"),
        ),
        ReplicationRejection::Paused => Error::new(
            Status::Unsafe,
            "the group is paused; run `tenure group resume` or `tenure group failover`",
        ),
        ReplicationRejection::MayBeServing => Error::new(
            Status::Unsafe,
            "the group's servers cannot be reached, but may be serving on promises; make sure \
                 that the primary has stopped, and use --force",
        ),
        ReplicationRejection::HasPrimary
            if matches!(command, Some(ReplicationCommand::DropGroup(_))) =>
        {
            Error::new(
                Status::Unsafe,
                "the group has a primary, and dropping it would stop its writes and forget which \
                 replicas have them; use --force",
            )
        }
        ReplicationRejection::IsPrimary
            if matches!(command, Some(ReplicationCommand::Failover { .. })) =>
        {
            invalid(&format!("to: {node} is the primary that would be deposed"))
        }
        ReplicationRejection::HasPrimary => error(
            Status::Unsafe,
            "cannot accept data loss: the group has a primary, or can elect one safely".to_owned(),
        ),
        ReplicationRejection::Exists
            if matches!(command, Some(ReplicationCommand::ChangeReplica { .. })) =>
        {
            invalid(&format!("replica: {node} already has a replica of the group"))
        }
        ReplicationRejection::Exists => {
            error(Status::Exists, existing_group_message(command, table))
        }
        ReplicationRejection::NoPrimary => {
            let group = command.and_then(named_group).unwrap_or_default();
            error(Status::Unsafe, format!("group {group} has no primary; retry once it has one"))
        }
        ReplicationRejection::TooFewInSync => error(
            Status::Unsafe,
            "cannot change the group: too few replicas would be in sync (fewer than \
             `min_in_sync`); wait until more replicas have caught up, or add a replica"
                .to_owned(),
        ),
        ReplicationRejection::DegradedTarget => {
            let group = command.and_then(named_group).unwrap_or_default();
            let message = format!(
                "cannot migrate: not all replicas of group {group} are running and in sync; wait \
                 for them, or repair or remove them"
            );
            error(Status::Unsafe, message)
        }
        ReplicationRejection::TooFewNodes => {
            let details = match command {
                Some(ReplicationCommand::Decommission(nodes)) => unplaceable_groups(table, nodes),
                _ => Vec::new(),
            };
            let remedy = "start more servers, or lower the groups' size".to_owned();
            error(Status::Unsafe, [details, vec![remedy]].concat().join("; "))
        }
        ReplicationRejection::DecommissionInProgress => error(
            Status::Unsafe,
            "other nodes are being decommissioned; wait for them, or decommission all nodes in \
             one command"
                .to_owned(),
        ),
        ReplicationRejection::InUse => Error::new(
            Status::Unsafe,
            "the group still has shards or a migration; migrate its shards first, and pause it so \
             that the rebalancer does not refill it",
        ),
        ReplicationRejection::UndeclaredData => Error::new(
            Status::Unsafe,
            "a group that starts with data would own no shards, and a migration would erase that \
             data; create all such groups first, and then name the owners in `tenure shard define`",
        ),
        ReplicationRejection::EmptyOwner => Error::new(
            Status::Unsafe,
            "an empty group would own shards whose data may be in a group that started with data; \
             give the shards to the group that has them and migrate them, or use --force if they \
             have no data",
        ),
        ReplicationRejection::LeaseTooShort => Error::new(
            Status::Unsafe,
            "cannot switch over: the cluster answers so slowly that the successor may be unable to \
             keep its lease; raise the group's --lease-ttl, or use --force",
        ),
        ReplicationRejection::PastCutover => error(
            Status::Misuse,
            "the migration has already cut over or completed; start one that reverses it"
                .to_owned(),
        ),
        ReplicationRejection::IsPrimary => {
            error(Status::Unsafe, format!("{node} is the group's primary; switch over first"))
        }
        ReplicationRejection::Full => error(
            Status::Limit,
            "the replication table has reached its limit of groups, nodes, hosts or migrations"
                .to_owned(),
        ),
        ReplicationRejection::ApplyingAcl => error(
            Status::Unavailable,
            "cannot execute the command: a new ACL is still being applied to the servers; retry"
                .to_owned(),
        ),
        ReplicationRejection::AssignmentTooLarge => error(
            Status::Limit,
            "cannot assign the shards: they have too many owners or migrations; split the command"
                .to_owned(),
        ),
        ReplicationRejection::Frozen => error(
            Status::Unsafe,
            format!(
                "the replication table is frozen after a cluster recovery; compare it with the \
                 data on the servers, then run `{}`",
                suggestions::command("tenure group confirm")
            ),
        ),
        ReplicationRejection::NotFrozen => {
            error(Status::Misuse, "the replication table is not frozen".to_owned())
        }
    }
}
