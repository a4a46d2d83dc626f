//! Errors for shard commands that the ledger rejects.

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Status};
use crate::ledger::routes::{AbortReason, RouteObjection, RouteOrder, RouteTable};

/// Returns the name of an abort reason, as it appears in JSON.
pub(super) fn abort_reason_name(reason: AbortReason) -> String {
    serde_json::json!(reason).as_str().unwrap_or_default().to_owned()
}

/// Returns the error for a group that does not exist.
pub(super) fn no_group(name: &str, table: &RouteTable) -> Error {
    let hint = did_you_mean(name, table.groups.values().map(|group| group.name.as_str()));
    Error::invalid("group", format_args!("{name:?} does not exist{hint}"))
}

/// Lists the command's nodes that are not registered, or all its nodes if none is missing.
fn missing_nodes(order: &RouteOrder, table: &RouteTable) -> String {
    let named: Vec<&str> = match order {
        RouteOrder::Group(group) => group.members.iter().map(String::as_str).collect(),
        RouteOrder::Leave(nodes) => nodes.iter().map(String::as_str).collect(),
        RouteOrder::Member { node, replaces, .. } => vec![node, replaces],
        RouteOrder::Lead { node, .. }
        | RouteOrder::AcceptLoss { node, .. }
        | RouteOrder::Drain(node)
        | RouteOrder::Undrain(node) => vec![node],
        _ => Vec::new(),
    };
    let mut missing = named.clone();
    missing.retain(|name| !table.nodes.contains_key(*name));
    let similar = |name: &&str| did_you_mean(name, table.nodes.keys().map(String::as_str));
    let hint = missing.iter().map(similar).find(|hint| !hint.is_empty()).unwrap_or_default();
    if missing.is_empty() { named } else { missing }.join(" or ") + &hint
}

/// Returns the name of the existing group that a command refers to.
fn named_group(order: &RouteOrder) -> Option<&str> {
    match order {
        RouteOrder::Dissolve(group)
        | RouteOrder::Move { to: group, .. }
        | RouteOrder::Member { group, .. }
        | RouteOrder::Lead { group, .. }
        | RouteOrder::AcceptLoss { group, .. }
        | RouteOrder::Assign { to: group, .. } => Some(group),
        _ => None,
    }
}

/// Converts a rejection into an error. `command` is the rejected command, if the operation was a
/// command. `details` describes the groups that it would leave with too few nodes.
pub(super) fn refused(
    why: RouteObjection,
    order: Option<&RouteOrder>,
    table: &RouteTable,
    texts: &[String],
) -> Error {
    let say = |status: Status, text: String| Error::new(status, text);
    let invalid = |text: &str| Error::new(Status::InvalidArgument, text.to_owned());
    match why {
        RouteObjection::Changed { rev } => {
            let text = format!("the routing table changed at revision {rev}; read it again");
            say(Status::Conflict, text).with_token(rev)
        }
        RouteObjection::Stale => {
            let text = "the migration does not exist, has finished, or has moved to another step"
                .to_owned();
            say(Status::Conflict, text)
        }
        RouteObjection::NotLeader { current } => {
            let text = "another node is now the group's primary".to_owned();
            say(Status::Fenced, text).with_token(current.0)
        }
        RouteObjection::Busy { id } => {
            let text = format!(
                "migration {id} involves the same shards or group; wait for it, or abort it"
            );
            say(Status::Busy, text).with_token(id)
        }
        RouteObjection::SeveralGroups => {
            invalid("shards: the shards belong to several groups; use one command per group")
        }
        RouteObjection::Defined { shards: 0 } => {
            invalid("define: the number of shards must be between 1 and 1048576")
        }
        RouteObjection::Defined { shards } => say(
            Status::Misuse,
            format!(
                "define: {shards} shards are already defined, and the number cannot be changed"
            ),
        ),
        RouteObjection::NoShard => {
            let shards = table.settings.shards;
            say(
                Status::InvalidArgument,
                format!("shards: out of range; there are {shards} shards, numbered from 0"),
            )
        }
        RouteObjection::NoGroup => match order.and_then(named_group) {
            Some(name) => no_group(name, table),
            None => invalid("group: does not exist"),
        },
        RouteObjection::NoNode => invalid(&format!(
            "node: {} is not registered; a node registers shortly after it opens its shards",
            order.map_or_else(String::new, |order| missing_nodes(order, table))
        )),
        RouteObjection::NotActive => say(
            Status::Unsafe,
            "the node is evacuated or being decommissioned; restore it, or choose another node"
                .to_owned(),
        ),
        RouteObjection::NoRoom => {
            say(Status::Limit, "the node has reached its `max_groups` limit".to_owned())
        }
        RouteObjection::NodeGone => say(
            Status::Refused,
            "the node has been decommissioned; restore it to let it rejoin".to_owned(),
        ),
        RouteObjection::NoMember => {
            invalid("replica: the node is not in the group, is not in sync, or has no valid name")
        }
        RouteObjection::Exists => {
            say(Status::Misuse, "the group already exists with different replicas".to_owned())
        }
        RouteObjection::NoLeader => {
            say(Status::Unsafe, "the target group has no primary".to_owned())
        }
        RouteObjection::TooFewInSync => {
            say(Status::Unsafe, "too few replicas of the group would be in sync".to_owned())
        }
        RouteObjection::TooFewNodes { group, count } => {
            let first = table.group_name(group);
            let mut text =
                format!("{count} groups, including {first}, would have too few replicas");
            if !texts.is_empty() {
                text = texts.join("; ");
            }
            say(Status::Unsafe, text)
        }
        RouteObjection::OthersLeave => say(
            Status::Unsafe,
            "other nodes are being decommissioned; wait for them, or decommission all nodes in \
             one command"
                .to_owned(),
        ),
        RouteObjection::InUse => {
            let text = match order {
                Some(RouteOrder::AcceptLoss { .. }) => {
                    "cannot accept data loss: a live replica has every write and will become \
                     primary"
                }
                Some(RouteOrder::Group(_)) => {
                    "the shards belong to another group; create the group without shards, then \
                     migrate them"
                }
                _ => {
                    "the group still has shards, an in-sync replica or a migration; migrate \
                     its shards first"
                }
            };
            say(Status::Unsafe, text.to_owned())
        }
        RouteObjection::PastCut => say(
            Status::Misuse,
            "the migration has already cut over; migrate the shards back instead".to_owned(),
        ),
        RouteObjection::Leads => {
            say(Status::Unsafe, "the replica is the group's primary".to_owned())
        }
        RouteObjection::Full => say(
            Status::Limit,
            "the routing table has reached its limit of groups, nodes or migrations".to_owned(),
        ),
        RouteObjection::Frozen => say(
            Status::Unsafe,
            "the routing table is frozen after a cluster recovery; compare it with the data on \
             the servers, then run `tenure shards confirm`"
                .to_owned(),
        ),
        RouteObjection::NotFrozen => {
            say(Status::Misuse, "the routing table is not frozen".to_owned())
        }
    }
}
