//! Orders in JSON, and the errors for those that are refused.

use serde_json::{Value, json};

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result, Status};
use crate::ledger::routes::{GroupOrder, RouteObjection, RouteOrder, RouteTable, ShardRun};

/// JSON form of an order. The first field that is present says which order it is.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
struct OrderJson {
    define: Option<u32>,
    dissolve: Option<String>,
    #[serde(rename = "move")]
    moved: Option<String>,
    to: Option<String>,
    pause_ms: Option<u32>,
    member: Option<String>,
    replaces: Option<String>,
    lead: Option<String>,
    drain: Option<String>,
    undrain: Option<String>,
    leave: Option<Vec<String>>,
    abort: Option<u64>,
    accept_loss: Option<String>,
    node: Option<String>,
    balance: Option<String>,
    assign: Option<String>,
    confirm: Option<bool>,
    group: Option<String>,
    members: Option<Vec<String>>,
    size: Option<u32>,
    min_in_sync: Option<u32>,
    durable: Option<bool>,
    shards: Option<String>,
    rev: Option<u64>,
}

/// Reads an order, and the revision for which it was made. The order to spread the load once is
/// `None`: it is not the ledger's.
pub(super) fn parse(text: &str) -> Result<(Option<RouteOrder>, Option<u64>)> {
    let json: OrderJson = serde_json::from_str(text).map_err(|e| Error::invalid("order", e))?;
    let rev = json.rev;
    if json.balance.as_deref() == Some("now") {
        return Ok((None, rev));
    }
    Ok((Some(json.order()?), rev))
}

/// Returns the JSON form of an order of the balancer.
pub(super) fn to_json(order: &RouteOrder) -> Value {
    match order {
        RouteOrder::Move { runs, to, .. } => {
            let text = |run: &ShardRun| match run.first == run.last {
                true => run.first.to_string(),
                false => format!("{}-{}", run.first, run.last),
            };
            json!({"move": runs.iter().map(text).collect::<Vec<_>>().join(","), "to": to})
        }
        RouteOrder::Member { group, node, replaces } => {
            let mut order = json!({"group": group});
            for (name, value) in [("member", node), ("replaces", replaces)] {
                if !value.is_empty() {
                    order[name] = json!(value);
                }
            }
            order
        }
        RouteOrder::Lead { group, node } => json!({"lead": node, "group": group}),
        RouteOrder::Abort(id) => json!({"abort": id}),
        other => json!(format!("{other:?}")),
    }
}

fn needed<T>(field: Option<T>, name: &str) -> Result<T> {
    field.ok_or_else(|| Error::invalid("order", format_args!("`{name}` is missing")))
}

impl OrderJson {
    fn order(self) -> Result<RouteOrder> {
        Ok(if let Some(shards) = self.define {
            RouteOrder::Define(shards)
        } else if let Some(group) = self.dissolve {
            RouteOrder::Dissolve(group)
        } else if let Some(moved) = self.moved {
            let (runs, budget_ms) = (runs(&moved)?, self.pause_ms.unwrap_or(0));
            RouteOrder::Move { runs, to: needed(self.to, "to")?, budget_ms }
        } else if self.member.is_some() || self.replaces.is_some() {
            RouteOrder::Member {
                group: needed(self.group, "group")?,
                node: self.member.unwrap_or_default(),
                replaces: self.replaces.unwrap_or_default(),
            }
        } else if let Some(node) = self.lead {
            RouteOrder::Lead { group: needed(self.group, "group")?, node }
        } else if let Some(node) = self.drain {
            RouteOrder::Drain(node)
        } else if let Some(node) = self.undrain {
            RouteOrder::Undrain(node)
        } else if let Some(nodes) = self.leave {
            RouteOrder::Leave(nodes)
        } else if let Some(id) = self.abort {
            RouteOrder::Abort(id)
        } else if let Some(group) = self.accept_loss {
            RouteOrder::AcceptLoss { group, node: needed(self.node, "node")? }
        } else if let Some(balance) = self.balance {
            match balance.as_str() {
                "on" => RouteOrder::Balance(true),
                "off" => RouteOrder::Balance(false),
                other => {
                    return Err(Error::invalid(
                        "balance",
                        format_args!("{other:?} is none of on, off, now"),
                    ));
                }
            }
        } else if let Some(shards) = self.assign {
            RouteOrder::Assign { runs: runs(&shards)?, to: needed(self.to, "to")? }
        } else if self.confirm == Some(true) {
            RouteOrder::Confirm
        } else if let Some(name) = self.group {
            RouteOrder::Group(GroupOrder {
                name,
                members: needed(self.members, "members")?,
                size: self.size.unwrap_or(0),
                min_in_sync: self.min_in_sync.unwrap_or(0),
                durable: self.durable.unwrap_or(true),
                runs: self.shards.as_deref().map_or(Ok(Vec::new()), runs)?,
            })
        } else {
            let orders = "define, group, dissolve, move, member, lead, drain, undrain, leave, abort, \
                          accept_loss, balance, assign, confirm";
            return Err(Error::invalid("order", format_args!("names none of {orders}")));
        })
    }
}

/// Reads shards such as `0-4095,5000`, in any order.
pub(super) fn runs(text: &str) -> Result<Vec<ShardRun>> {
    let number = |part: &str| -> Result<u32> {
        let wrong = |_| Error::invalid("shards", format_args!("{part:?} is no number"));
        part.trim().parse().map_err(wrong)
    };
    let mut runs = Vec::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let run = ShardRun { first: number(first)?, last: number(last)? };
        if run.first > run.last {
            return Err(Error::invalid("shards", format_args!("{part:?} ends before it begins")));
        }
        runs.push(run);
    }
    runs.sort_unstable();
    if runs.is_empty() {
        return Err(Error::invalid("shards", "none given, such as 0-4095,5000"));
    }
    let mut joined: Vec<ShardRun> = Vec::new();
    for run in runs {
        match joined.last_mut() {
            Some(last) if run.first <= last.last.saturating_add(1) => {
                last.last = last.last.max(run.last);
            }
            _ => joined.push(run),
        }
    }
    Ok(joined)
}

/// Returns the error for a group that does not exist.
pub(super) fn no_group(name: &str, table: &RouteTable) -> Error {
    let hint = did_you_mean(name, table.groups.values().map(|group| group.name.as_str()));
    Error::invalid("group", format_args!("there is none called {name:?}{hint}"))
}

/// Returns the names of nodes in an order that the table does not have, or all of them if it has all.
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

/// Returns the name of the group that an order needs.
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

/// Returns the error for an order that was refused, or for another operation. `texts` names what
/// depends on it.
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
            say(Status::Held, text).with_token(id)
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_sorted_and_joined() {
        let run = |first, last| ShardRun { first, last };
        assert_eq!(runs("7, 0-2,3-4,9-9").unwrap(), [run(0, 4), run(7, 7), run(9, 9)]);
        assert!(runs("4-3").is_err() && runs("x").is_err() && runs(" ").is_err());
    }

    #[test]
    fn orders_of_the_balancer_are_read_as_they_are_written() {
        for text in [
            r#"{"move":"0-4,7","to":"g2"}"#,
            r#"{"group":"g1","member":"n4","replaces":"n2"}"#,
            r#"{"group":"g1","replaces":"n2"}"#,
            r#"{"group":"g1","lead":"n2"}"#,
            r#"{"abort":17}"#,
        ] {
            assert_eq!(to_json(&parse(text).unwrap().0.unwrap()).to_string(), text);
        }
    }

    #[test]
    fn an_order_is_read_by_its_first_field() {
        let order = |text: &str| parse(text).unwrap().0.unwrap();
        assert_eq!(order(r#"{"define":16}"#), RouteOrder::Define(16));
        let member =
            RouteOrder::Member { group: "g1".into(), node: "n4".into(), replaces: "n2".into() };
        assert_eq!(order(r#"{"member":"n4","group":"g1","replaces":"n2"}"#), member);
        assert_eq!(parse(r#"{"balance":"now","rev":7}"#).unwrap(), (None, Some(7)));
        assert!(parse(r#"{"moove":"1","to":"g"}"#).unwrap_err().message().contains("moove"));
        assert!(parse(r#"{"move":"1"}"#).unwrap_err().message().contains("`to`"));
    }
}
