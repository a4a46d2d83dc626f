//! Errors for shard commands that the ledger rejects.

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Status};
use crate::ledger::routes::{RouteObjection, RouteOrder, RouteTable};

/// Returns the error for a group that does not exist.
pub(super) fn no_group(name: &str, table: &RouteTable) -> Error {
    let hint = did_you_mean(name, table.groups.values().map(|group| group.name.as_str()));
    Error::invalid("group", format_args!("there is none called {name:?}{hint}"))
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
            let text = format!("a row has changed at revision {rev}: read the table again");
            say(Status::Conflict, text).with_token(rev)
        }
        RouteObjection::Stale => {
            let text = "there is no such move, or it has ended or gone on meanwhile".to_owned();
            say(Status::Conflict, text)
        }
        RouteObjection::NotLeader { current } => {
            let text = "another node leads the group by now".to_owned();
            say(Status::Fenced, text).with_token(current.0)
        }
        RouteObjection::Busy { id } => {
            let text = format!(
                "move {id} has the same shards or the same group: wait for it, or abort it"
            );
            say(Status::Busy, text).with_token(id)
        }
        RouteObjection::SeveralGroups => {
            invalid("shards: they belong to several groups, so they need an order for each")
        }
        RouteObjection::Defined { shards: 0 } => {
            invalid("define: the number of shards is in 1..=1048576")
        }
        RouteObjection::Defined { shards } => say(
            Status::Misuse,
            format!("define: there are {shards} shards, which cannot be changed"),
        ),
        RouteObjection::NoShard => {
            let shards = table.settings.shards;
            say(Status::InvalidArgument, format!("shards: there are {shards}, numbered from 0"))
        }
        RouteObjection::NoGroup => match order.and_then(named_group) {
            Some(name) => no_group(name, table),
            None => invalid("group: there is none of this name"),
        },
        RouteObjection::NoNode => invalid(&format!(
            "node: a server registers soon after it has opened its shards, and there is none called {}",
            order.map_or_else(String::new, |order| missing_nodes(order, table))
        )),
        RouteObjection::NotActive => say(
            Status::Unsafe,
            "the node is draining or leaving: undrain it, or choose another one".to_owned(),
        ),
        RouteObjection::NoRoom => {
            say(Status::Limit, "the node has no room for another group (option `room`)".to_owned())
        }
        RouteObjection::NodeGone => say(
            Status::Refused,
            "the node has left the cluster: undrain it to let it come back".to_owned(),
        ),
        RouteObjection::NoMember => {
            invalid("member: not one of the group's, or not in sync; or no valid name was given")
        }
        RouteObjection::Exists => {
            say(Status::Misuse, "it exists already, with other members".to_owned())
        }
        RouteObjection::NoLeader => {
            say(Status::Unsafe, "the target group has no leader".to_owned())
        }
        RouteObjection::TooFewInSync => {
            say(Status::Unsafe, "too few members of the group would be in sync".to_owned())
        }
        RouteObjection::TooFewNodes { group, count } => {
            let first = table.group_name(group);
            let mut text = format!("{count} groups, the first one {first}, would lack members");
            if !texts.is_empty() {
                text = texts.join("; ");
            }
            say(Status::Unsafe, text)
        }
        RouteObjection::OthersLeave => say(
            Status::Unsafe,
            "other nodes are leaving: wait for them, or order all of them together".to_owned(),
        ),
        RouteObjection::InUse => {
            let text = match order {
                Some(RouteOrder::AcceptLoss { .. }) => {
                    "a member with every write is there, and will lead: nothing has to be lost"
                }
                Some(RouteOrder::Group(_)) => {
                    "the shards belong to a group: make this one without shards, and move them"
                }
                _ => "it has shards, a member in sync, or a move: move them first",
            };
            say(Status::Unsafe, text.to_owned())
        }
        RouteObjection::PastCut => say(
            Status::Misuse,
            "the target owns the shards already: move them back instead".to_owned(),
        ),
        RouteObjection::Leads => say(Status::Unsafe, "the member leads the group".to_owned()),
        RouteObjection::Full => {
            say(Status::Limit, "the table of groups, nodes and moves is full".to_owned())
        }
        RouteObjection::Frozen => say(
            Status::Unsafe,
            "the table of shards is frozen since the cluster was recovered: compare it with what \
             the servers have, then confirm it (`tenure shards confirm`)"
                .to_owned(),
        ),
        RouteObjection::NotFrozen => {
            say(Status::Misuse, "the table of shards is in use, and not frozen".to_owned())
        }
    }
}
