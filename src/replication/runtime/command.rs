//! Shard commands and their dry runs, with the JSON forms that C and Python use.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::base::json::{self, JsonObject};
use crate::base::{Error, Result};
use crate::ledger::replication::{
    GroupChange, GroupSpec, ReplicationMode, RouteCommand, ShardRange,
};

/// A command for [`super::Shards::execute`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardCommand {
    /// Changes the routing table.
    Change {
        /// The change.
        change: RouteCommand,
        /// Makes the command conditional. The command fails if one of its groups, nodes or
        /// migrations has changed since this revision of the routing table.
        revision: Option<u64>,
    },
    /// Runs the rebalancer once.
    Rebalance,
}

/// Result of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPlan {
    /// Reasons why the command would be rejected; empty if it would be accepted.
    pub rejections: Vec<String>,
    /// Changes that the rebalancer would make after the command.
    pub changes: Vec<RouteCommand>,
    /// Explanations for operators.
    pub notes: Vec<String>,
}

impl From<RouteCommand> for ShardCommand {
    fn from(change: RouteCommand) -> ShardCommand {
        ShardCommand::Change { change, revision: None }
    }
}

/// One entry per command: the JSON field that selects the command, and the command's argument
/// fields. The revision field, `rev`, is common to the commands and is not listed.
///
/// Order matters, because the parser uses the first entry whose selecting field is present. For
/// example, `group` selects a command but is also an argument of `primary`, so the entry for
/// `group` must come after the entry for `primary`.
const COMMANDS: [(&str, &[&str]); 16] = [
    ("define", &[]),
    ("dissolve", &[]),
    ("migrate", &["to", "pause_ms"]),
    ("replica", &["group", "replaces"]),
    ("replaces", &["group"]),
    ("primary", &["group"]),
    ("evacuate", &[]),
    ("restore", &[]),
    ("decommission", &[]),
    ("abort", &[]),
    ("accept_loss", &["node"]),
    ("balance", &[]),
    ("assign", &["to"]),
    ("confirm", &[]),
    ("alter", &["size", "min_in_sync", "unclean_election", "trust_restarted_disks"]),
    ("group", &["replicas", "mode", "first_primary", "size", "min_in_sync", "durable", "shards"]),
];

impl ShardCommand {
    /// Parses a command such as `{"migrate":"0-4095","to":"g4"}`. `docs/guides/shards.md` lists the
    /// commands.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] naming the field that is missing, mistyped,
    /// duplicated, or not part of the command.
    pub fn from_json(text: &str) -> Result<ShardCommand> {
        let object = &json::parse_object("command", text)?;
        let name = command_name(object)?;
        let revision = field(object, "rev")?;
        let string = |name: &str| field::<String>(object, name);
        let optional = |name: &str| field::<Option<String>>(object, name);
        let number = |name: &str| field::<Option<u32>>(object, name).map(|n| n.unwrap_or(0));
        let change = match name {
            "define" => RouteCommand::DefineShards(field(object, name)?),
            "dissolve" => RouteCommand::DropGroup(string(name)?),
            "migrate" => RouteCommand::Migrate {
                ranges: parse_ranges(&string(name)?)?,
                to: string("to")?,
                budget_ms: number("pause_ms")?,
            },
            "replica" | "replaces" => RouteCommand::ChangeReplica {
                group: string("group")?,
                node: optional("replica")?.unwrap_or_default(),
                replaces: optional("replaces")?.unwrap_or_default(),
            },
            "primary" => RouteCommand::Switchover { group: string("group")?, node: string(name)? },
            "evacuate" => RouteCommand::Evacuate(string(name)?),
            "restore" => RouteCommand::Restore(string(name)?),
            "decommission" => RouteCommand::Decommission(field(object, name)?),
            "abort" => RouteCommand::Abort(field(object, name)?),
            "accept_loss" => {
                RouteCommand::AcceptLoss { group: string(name)?, node: string("node")? }
            }
            "balance" => match (string(name)?.as_str(), revision) {
                ("on", _) => RouteCommand::Balance(true),
                ("off", _) => RouteCommand::Balance(false),
                ("now", None) => return Ok(ShardCommand::Rebalance),
                ("now", Some(_)) => return Err(Error::invalid("rev", "not valid with \"now\"")),
                _ => return Err(Error::invalid(name, "expected \"on\", \"off\" or \"now\"")),
            },
            "assign" => {
                RouteCommand::Assign { ranges: parse_ranges(&string(name)?)?, to: string("to")? }
            }
            "confirm" if field(object, name)? => RouteCommand::Confirm,
            "confirm" => return Err(Error::invalid(name, "expected true")),
            "alter" => RouteCommand::AlterGroup(GroupChange {
                group: string(name)?,
                size: field(object, "size")?,
                min_in_sync: field(object, "min_in_sync")?,
                unclean_election: field(object, "unclean_election")?,
                trust_restarted_disks: field(object, "trust_restarted_disks")?,
            }),
            _ => RouteCommand::CreateGroup(GroupSpec {
                name: string(name)?,
                replicas: field(object, "replicas")?,
                size: number("size")?,
                min_in_sync: number("min_in_sync")?,
                mode: field::<Option<ReplicationMode>>(object, "mode")?.unwrap_or_default(),
                durable: field(object, "durable")?,
                primary: optional("first_primary")?.unwrap_or_default(),
                ranges: optional("shards")?.as_deref().map_or(Ok(Vec::new()), parse_ranges)?,
            }),
        };
        Ok(ShardCommand::Change { change, revision })
    }
}

/// Returns the name of the command in a JSON object. Fails if the object has a field that the
/// command does not accept.
fn command_name(object: &JsonObject) -> Result<&'static str> {
    let mut fields = object.keys().map(String::as_str);
    let Some((name, arguments)) = COMMANDS.into_iter().find(|(name, _)| object.contains_key(*name))
    else {
        let (present, expected) =
            (Vec::from_iter(fields), COMMANDS.map(|(name, _)| name).join(", "));
        let cause = format_args!("no command among {present:?}; expected one of {expected}");
        return Err(Error::invalid("command", cause));
    };
    let accepted = [&[name][..], arguments, &["rev"]].concat();
    if let Some(extra) = fields.find(|field| !accepted.contains(field)) {
        let cause = format_args!("not a field of the command `{name}`; it accepts {accepted:?}");
        return Err(Error::invalid(extra, cause));
    }
    Ok(name)
}

/// Returns a field of an object. The field may be absent if `T` is an `Option`.
fn field<T: DeserializeOwned>(object: &JsonObject, name: &str) -> Result<T> {
    match object.get(name) {
        Some(value) => T::deserialize(value).map_err(|cause| Error::invalid(name, cause)),
        None => T::deserialize(Value::Null).map_err(|_| Error::invalid(name, "is required")),
    }
}

impl ShardPlan {
    /// Returns the plan as JSON. [`ShardCommand::from_json`] accepts each of its `commands`.
    pub fn to_json(&self) -> Value {
        let changes: Vec<Value> = self.changes.iter().map(change_to_json).collect();
        json!({"rejections": self.rejections, "commands": changes, "notes": self.notes})
    }
}

/// Converts a change that the rebalancer has planned to the JSON form that
/// [`ShardCommand::from_json`] reads.
fn change_to_json(change: &RouteCommand) -> Value {
    match change {
        RouteCommand::Migrate { ranges, to, .. } => {
            json!({"migrate": format_ranges(ranges), "to": to})
        }
        RouteCommand::ChangeReplica { group, node, replaces } => {
            let fields = [("group", group), ("replica", node), ("replaces", replaces)].into_iter();
            fields.filter(|(_, name)| !name.is_empty()).map(|(key, name)| (key, &**name)).collect()
        }
        RouteCommand::Switchover { group, node } => json!({"primary": node, "group": group}),
        RouteCommand::Abort(id) => json!({"abort": id}),
        other => json!(format!("{other:?}")),
    }
}

/// Formats shards as `0-4095,5000`.
pub fn format_ranges(ranges: &[ShardRange]) -> String {
    let format = |range: &ShardRange| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}-{}", range.first, range.last),
    };
    ranges.iter().map(format).collect::<Vec<_>>().join(",")
}

/// Parses shard ranges such as `0-4095,5000`, in any order. Returns them sorted and merged.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`] if a range is malformed, or if there is none.
pub fn parse_ranges(text: &str) -> Result<Vec<ShardRange>> {
    let number = |part: &str| -> Result<u32> {
        let invalid = |_| Error::invalid("shards", format_args!("{part:?} is not a number"));
        part.trim().parse().map_err(invalid)
    };
    let mut ranges = Vec::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = ShardRange { first: number(first)?, last: number(last)? };
        if range.first > range.last {
            return Err(Error::invalid("shards", format_args!("range {part:?} is reversed")));
        }
        ranges.push(range);
    }
    ranges.sort_unstable();
    if ranges.is_empty() {
        return Err(Error::invalid("shards", "expected at least one shard, as in 0-4095,5000"));
    }
    let mut merged: Vec<ShardRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.first <= last.last.saturating_add(1) => {
                last.last = last.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    Ok(merged)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;

    /// One example for each entry of [`COMMANDS`], with all its fields.
    const EXAMPLES: [&str; COMMANDS.len()] = [
        r#"{"define":16}"#,
        r#"{"dissolve":"g1"}"#,
        r#"{"migrate":"0-4,7","to":"g2","pause_ms":5}"#,
        r#"{"replica":"n4","group":"g1","replaces":"n2"}"#,
        r#"{"replaces":"n2","group":"g1"}"#,
        r#"{"primary":"n2","group":"g1"}"#,
        r#"{"evacuate":"n1"}"#,
        r#"{"restore":"n1"}"#,
        r#"{"decommission":["n1"]}"#,
        r#"{"abort":17}"#,
        r#"{"accept_loss":"g1","node":"n1"}"#,
        r#"{"balance":"on"}"#,
        r#"{"assign":"1","to":"g1"}"#,
        r#"{"confirm":true}"#,
        r#"{"alter":"g1","size":2,"min_in_sync":1,"unclean_election":true,
            "trust_restarted_disks":true}"#,
        r#"{"group":"g1","replicas":["n1"],"mode":"async","first_primary":"n1","size":2,
            "min_in_sync":1,"durable":false,"shards":"1"}"#,
    ];

    #[test]
    fn ranges_are_sorted_and_merged() {
        let range = |first, last| ShardRange { first, last };
        assert_eq!(
            parse_ranges("7, 0-2,3-4,9-9").unwrap(),
            [range(0, 4), range(7, 7), range(9, 9)]
        );
        assert!(["4-3", "x", " "].into_iter().all(|text| parse_ranges(text).is_err()));
    }

    #[test]
    fn planned_changes_round_trip() {
        for text in [
            r#"{"migrate":"0-4,7","to":"g2"}"#,
            r#"{"group":"g1","replaces":"n2","replica":"n4"}"#,
            r#"{"group":"g1","replaces":"n2"}"#,
            r#"{"group":"g1","primary":"n2"}"#,
            r#"{"abort":17}"#,
        ] {
            let Ok(ShardCommand::Change { change, .. }) = ShardCommand::from_json(text) else {
                panic!("{text}");
            };
            assert_eq!(change_to_json(&change).to_string(), text);
        }
    }

    #[test]
    fn adding_a_field_of_another_command_is_never_ignored() {
        let examples = EXAMPLES.map(|text| json::parse_object("command", text).unwrap());
        let parse = |object: &JsonObject| ShardCommand::from_json(&json!(object).to_string());
        for example in &examples {
            let command = parse(example).unwrap();
            let others = examples.iter().flatten().filter(|(key, _)| !example.contains_key(*key));
            for (key, value) in others {
                let mut extended = example.clone();
                extended.insert(key.clone(), value.clone());
                match parse(&extended) {
                    Ok(other) => assert!(key == "replica" && other != command, "{extended:?}"),
                    Err(error) => assert!(error.message().contains(key), "{key}: {error}"),
                }
            }
        }
    }

    #[test]
    fn revision_is_optional() {
        let expected = ShardCommand::Change { change: RouteCommand::Abort(1), revision: Some(7) };
        assert_eq!(ShardCommand::from_json(r#"{"abort":1,"rev":7}"#).unwrap(), expected);
        let rebalance = ShardCommand::from_json(r#"{"balance":"now"}"#);
        assert_eq!(rebalance.unwrap(), ShardCommand::Rebalance);
    }

    #[test]
    fn errors_name_the_field() {
        for (text, expected) in [
            (r#"{"migrat":"1","to":"g"}"#, "\"migrat\""),
            (r#"{"group":"g","primry":"n"}"#, "primry: "),
            (r#"{"migrate":"1"}"#, "to: is required"),
            (r#"{"define":"16"}"#, "define: invalid type"),
            (r#"{"balance":"now","rev":7}"#, "rev: "),
            (r#"{"confirm":false}"#, "confirm: "),
        ] {
            let error = ShardCommand::from_json(text).unwrap_err();
            assert!(error.message().contains(expected), "{text}: {error}");
        }
    }
}
