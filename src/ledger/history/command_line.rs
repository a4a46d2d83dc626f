//! Decides which operations are administrative, and describes each in the words of the `tenure`
//! command. A description never contains a secret or a task's parameters.
//!
//! A lint forbids wildcard match arms in this file, so that no new operation escapes the history
//! by default.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeSet;
use std::fmt::Display;

use super::super::acl::{Acl, AclOp};
use super::super::catalog::{CatalogOp, CatalogStep};
use super::super::command::Op;
use super::super::components::ComponentOp;
use super::super::gates::GateOp;
use super::super::gossip::{GossipKeyOp, GossipOp};
use super::super::replication::{
    GroupConfig, ReplicaChange, ReplicationCommand, ReplicationOp, format_ranges, group_lock_key,
};
use super::super::schedules::OrchOp;
use super::entry::{HistoryEvent, HistoryKind};
use crate::base::{CollectTree, Key};

/// Returns the event for an operation, without its source; `None` if it is not administrative.
pub(super) fn command_event(op: &Op) -> Option<HistoryEvent> {
    match op {
        Op::ForceRelease { key, token: Some(token), .. } => {
            Some(event(Some(key.clone()), format!("locks preempt {key} (token {})", token.0)))
        }
        Op::ForceRelease { key, token: None, .. } | Op::ForceReleaseUpTo { key, .. } => {
            Some(event(Some(key.clone()), format!("locks release {key}")))
        }
        Op::Revoke { key, reason, .. } | Op::RevokeUpTo { key, reason, .. } => {
            Some(event(Some(key.clone()), format!("locks revoke {key}{}", remark(reason))))
        }
        Op::EndSessions { name, .. } | Op::EndSessionsUpTo { name, .. } => {
            Some(event(None, format!("acl end-sessions {name}")))
        }
        Op::Component(op) => component_event(op),
        Op::Client(client) => component_event(&client.op),
        Op::Audited(_)
        | Op::OpenSession { .. }
        | Op::RenewSession
        | Op::CloseSession
        | Op::Acquire { .. }
        | Op::AcquireAll { .. }
        | Op::Cancel { .. }
        | Op::Release { .. }
        | Op::ReleaseAll
        | Op::Renew { .. }
        | Op::Tick
        | Op::Annotate { .. }
        | Op::TakeOver { .. }
        | Op::HandOver { .. } => None,
    }
}

fn event(name: Option<Key>, command: String) -> HistoryEvent {
    HistoryEvent { note: Some(command), ..HistoryEvent::new(HistoryKind::Command, name) }
}

fn option(name: &str, value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| format!(" --{name} {value}"))
}

fn remark(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}

fn component_event(op: &ComponentOp) -> Option<HistoryEvent> {
    Some(match op {
        ComponentOp::Acl(AclOp::Set(text)) if text.is_empty() => event(None, "acl remove".into()),
        ComponentOp::Acl(AclOp::Set(_)) => event(None, "acl set".into()),
        ComponentOp::Acl(AclOp::SetDefault(text)) if text.is_empty() => {
            event(None, "acl remove of the recorded acl_file".into())
        }
        ComponentOp::Acl(AclOp::SetDefault(_)) => event(None, "acl set from acl_file".into()),
        ComponentOp::Replication(ReplicationOp::Command { command, force, .. }) => {
            replication_event(command, *force)
        }
        ComponentOp::Replication(ReplicationOp::Rebalance { command, .. }) => {
            HistoryEvent { kind: HistoryKind::Rebalance, ..replication_event(command, false) }
        }
        ComponentOp::Gossip(GossipOp::Keys(op)) => event(None, gossip_command(op)),
        ComponentOp::Schedules(op) => {
            let (name, command) = schedule_command(op)?;
            let name = name.and_then(|name| Key::new(name.as_bytes()).ok());
            event(name.filter(|name| !name.is_reserved()), command)
        }
        ComponentOp::Catalog(CatalogOp::Commit { steps, .. }) => {
            let steps: Vec<String> = steps.iter().filter_map(catalog_command).collect();
            event(None, format!("catalog commit{}", remark(&steps.join("; "))))
        }
        ComponentOp::Replication(
            ReplicationOp::Join { .. }
            | ReplicationOp::Leave(_)
            | ReplicationOp::Observe(_)
            | ReplicationOp::Dropped { .. }
            | ReplicationOp::Report { .. }
            | ReplicationOp::OpenElection { .. }
            | ReplicationOp::Primary { .. },
        )
        | ComponentOp::Gates(
            GateOp::Campaign { .. } | GateOp::SetRecord { .. } | GateOp::Deregister { .. },
        )
        | ComponentOp::Catalog(
            CatalogOp::Open { .. } | CatalogOp::Report { .. } | CatalogOp::Close { .. },
        )
        | ComponentOp::Gossip(GossipOp::Join { .. })
        | ComponentOp::IssuedLeases(_)
        | ComponentOp::Claims(_)
        | ComponentOp::History(_) => return None,
    })
}

/// Lists the rules that an operation adds and removes. A whole ACL would not fit into an event.
pub(super) fn acl_changes(op: &AclOp, acl: &Acl) -> String {
    let rules = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect_tree()
    };
    let (old, new) = match op {
        AclOp::Set(text) => (rules(acl.table().text()), rules(text)),
        AclOp::SetDefault(text) => {
            (rules(acl.default_table().unwrap_or_default().text()), rules(text))
        }
    };
    let added = new.difference(&old).map(|rule| format!("+ {rule}"));
    let removed = old.difference(&new).map(|rule| format!("- {rule}"));
    remark(&Vec::from_iter(added.chain(removed)).join("; "))
}

fn gossip_command(op: &GossipKeyOp) -> String {
    match op {
        GossipKeyOp::Install(_) => "gossip install-key".to_owned(),
        GossipKeyOp::Use(key) => format!("gossip use-key {key}"),
        GossipKeyOp::Remove(key) => format!("gossip remove-key {key}"),
        GossipKeyOp::Rotate(_) => "gossip rotate-key".to_owned(),
    }
}

fn catalog_command(step: &CatalogStep) -> Option<String> {
    Some(match step {
        CatalogStep::Create { name, .. } => format!("create {name}"),
        CatalogStep::Alter { name, .. } => format!("alter {name}"),
        CatalogStep::Drop { name, .. } => format!("drop {name}"),
        CatalogStep::Schedule { op, .. } => schedule_command(op)?.1,
    })
}

/// Returns the schedule that an operation names, and the command.
fn schedule_command(op: &OrchOp) -> Option<(Option<&str>, String)> {
    let (verb, name, note) = match op {
        OrchOp::Define { schedule, .. } => ("define", Some(&schedule.id), None),
        OrchOp::Remove { schedule, .. } => ("remove", Some(schedule), None),
        OrchOp::Trigger { schedule, .. } => ("run", Some(schedule), None),
        OrchOp::Pause { schedule, note, .. } => ("pause", schedule.as_ref(), Some(note)),
        OrchOp::Unpause { schedule } => ("resume", schedule.as_ref(), None),
        OrchOp::Reset { schedule } => ("reset", schedule.as_ref(), None),
        OrchOp::Cancel { run, reason, .. } => {
            return Some((None, format!("schedule cancel {run}{}", remark(reason))));
        }
        OrchOp::Budget { name, limit } => {
            return Some((None, format!("schedule budget {name} {limit}")));
        }
        OrchOp::Join { .. }
        | OrchOp::Leave
        | OrchOp::Claim(_)
        | OrchOp::Skip { .. }
        | OrchOp::RequestTargets { .. }
        | OrchOp::ListTargets { .. }
        | OrchOp::FailListing { .. }
        | OrchOp::Assign { .. }
        | OrchOp::Renew { .. }
        | OrchOp::FinishTask { .. }
        | OrchOp::Checkpoint { .. }
        | OrchOp::Finish { .. }
        | OrchOp::Time { .. } => return None,
    };
    let name = name.map(String::as_str);
    let note = note.map(|note| remark(note)).unwrap_or_default();
    Some((name, format!("schedule {verb} {}{note}", name.unwrap_or("--all"))))
}

fn settings(config: &GroupConfig) -> String {
    let values: Vec<_> = config.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
    remark(&values.join(", "))
}

fn replication_event(command: &ReplicationCommand, is_forced: bool) -> HistoryEvent {
    let on_group = |verb: &str, group: &str, arguments: &str| {
        (group_lock_key(group), format!("group {verb} {group}{arguments}"))
    };
    let (name, mut text) = match command {
        ReplicationCommand::CreateGroup { spec, .. } => {
            let arguments = [
                option("replicas", Some(spec.replicas.join(","))),
                option("primary", spec.primary.as_ref()),
                settings(&spec.config),
            ];
            on_group("create", &spec.name, &arguments.concat())
        }
        ReplicationCommand::AlterGroup { group, config } => {
            on_group("alter", group, &settings(config))
        }
        ReplicationCommand::DropGroup(group) => on_group("drop", group, ""),
        ReplicationCommand::ChangeReplica { group, change } => match change {
            ReplicaChange::Add(node) => on_group("add", group, &format!(" {node}")),
            ReplicaChange::Remove(node) => on_group("remove", group, &format!(" {node}")),
            ReplicaChange::Replace { old, new } => {
                on_group("add", group, &format!(" {new} --replaces {old}"))
            }
        },
        ReplicationCommand::Switchover { group, node } => {
            on_group("switchover", group, &option("to", Some(node)))
        }
        ReplicationCommand::Failover { group, to, .. } => {
            on_group("failover", group, &option("to", to.as_ref()))
        }
        ReplicationCommand::AcceptLoss { group, node: None } => on_group("accept-loss", group, ""),
        ReplicationCommand::AcceptLoss { group, node: Some(node) } => {
            on_group("accept-loss", group, &format!(" {node}"))
        }
        ReplicationCommand::Pause(group) => on_group("pause", group, ""),
        ReplicationCommand::Resume(group) => on_group("resume", group, ""),
        ReplicationCommand::Migrate { ranges, to, .. } => {
            (group_lock_key(to), format!("shard migrate {} {to}", format_ranges(ranges)))
        }
        ReplicationCommand::Assign { ranges, to } => {
            (group_lock_key(to), format!("shard assign {} {to}", format_ranges(ranges)))
        }
        ReplicationCommand::DefineShards { number, owners } => {
            let owners =
                owners.iter().map(|o| format!(" {}={}", o.group, format_ranges(&o.ranges)));
            (None, format!("shard define {number}{}", String::from_iter(owners)))
        }
        ReplicationCommand::Abort(id) => (None, format!("shard abort {id}")),
        ReplicationCommand::Balance(true) => (None, "shard balance on".to_owned()),
        ReplicationCommand::Balance(false) => (None, "shard balance off".to_owned()),
        ReplicationCommand::Confirm => (None, "group confirm".to_owned()),
        ReplicationCommand::Evacuate(node) => (None, format!("server evacuate {node}")),
        ReplicationCommand::Restore(node) => (None, format!("server restore {node}")),
        ReplicationCommand::Decommission(nodes) => {
            (None, format!("server decommission {}", nodes.join(" ")))
        }
    };
    if is_forced {
        text += " --force";
    }
    event(name, text)
}
