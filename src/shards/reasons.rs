//! Human-readable explanations of what blocks a group, a node or a migration.

use std::collections::BTreeMap;

use super::driver::GroupLeader;
use crate::ledger::routes::{
    GroupRow, MoveKind, MoveRow, MoveStep, NodeState, Placement, RouteTable,
};

/// Returns (subject, explanation) pairs for the group or node `name` and for the migration `id`.
/// Covers all subjects if `name` is empty and `id` is 0.
pub fn reasons(
    table: &RouteTable,
    leaders: &BTreeMap<String, GroupLeader>,
    name: &str,
    id: u64,
) -> Vec<(String, String)> {
    if table.settings.frozen {
        let why = "frozen after a cluster recovery, so no group has a primary; compare the \
             routing table with the data on the servers, then run the confirm command";
        return vec![("shards".to_owned(), why.to_owned())];
    }
    let mut found = Vec::new();
    let all = name.is_empty() && id == 0;
    for group in table.groups.values().filter(|group| all || group.name == name) {
        let about = format!("group {}", group.name);
        found.extend(of_group(table, leaders, group).into_iter().map(|why| (about.clone(), why)));
    }
    for node in table.nodes.values().filter(|node| all || node.name == name) {
        if !matches!(node.state, NodeState::Draining | NodeState::Leaving) {
            continue;
        }
        for group in table.groups_of(&node.name) {
            let leads = leaders.get(&group.name).is_some_and(|leader| leader.node == node.name);
            let why = if leads {
                let others = group.members.iter().filter(|m| m.node != node.name);
                match others.filter(|member| table.may_lead(member)).count() {
                    0 => format!(
                        "primary of group {}, which has no other in-sync replica",
                        group.name
                    ),
                    _ => format!("switching over group {}", group.name),
                }
            } else if node.state == NodeState::Leaving {
                leaving(table, group, &node.name)
            } else {
                continue;
            };
            found.push((format!("node {}", node.name), why));
        }
    }
    for row in table.moves.values().filter(|row| all || row.id == id) {
        found.push((format!("migration {}", row.id), of_move(table, leaders, row)));
    }
    found
}

fn of_group(
    table: &RouteTable,
    leaders: &BTreeMap<String, GroupLeader>,
    group: &GroupRow,
) -> Vec<String> {
    let mut found = Vec::new();
    if !leaders.contains_key(&group.name) {
        let in_sync: Vec<&str> =
            group.members.iter().filter(|m| m.in_sync).map(|m| m.node.as_str()).collect();
        let alive = group.members.iter().any(|m| m.in_sync && m.session.0 != 0);
        found.push(if in_sync.is_empty() {
            "no primary: no replica is known to have every write; run the accept_loss command"
                .to_owned()
        } else if alive {
            format!("no primary: election in progress among {}", in_sync.join(", "))
        } else {
            format!(
                "no primary: start one of the in-sync replicas ({}), or run the accept_loss \
                 command",
                in_sync.join(", ")
            )
        });
    }
    for member in group.members.iter().filter(|member| !member.in_sync) {
        let why = if member.session.0 == 0 { "it is down" } else { "it is catching up" };
        found.push(format!("{} is not in sync: {why}", member.node));
    }
    if group.members.len() < group.size as usize && table.member_move(group.number).is_none() {
        let (have, want) = (group.members.len(), group.size);
        found.push(format!("{have} of {want} replicas, and no migration is adding one"));
    }
    found
}

fn leaving(table: &RouteTable, group: &GroupRow, node: &str) -> String {
    match table.member_move(group.number) {
        Some(row) => {
            format!("its replica of group {} is being replaced by migration {}", group.name, row.id)
        }
        None => {
            let beside: Vec<&str> =
                group.members.iter().map(|m| m.node.as_str()).filter(|n| *n != node).collect();
            match Placement::new(table, [node]).choose(group, &beside) {
                Some(next) => {
                    format!("its replica of group {} will migrate to {}", group.name, next.name)
                }
                None => format!("no node can take its replica of group {}", group.name),
            }
        }
    }
}

fn of_move(table: &RouteTable, leaders: &BTreeMap<String, GroupLeader>, row: &MoveRow) -> String {
    if let Some(fault) = table.fault(row) {
        return fault;
    }
    let group = table.group_name(row.group());
    if !leaders.contains_key(group) {
        return format!("waiting for a primary of group {group}");
    }
    let note = if row.note.is_empty() { String::new() } else { format!(": {}", row.note) };
    match (&row.kind, row.step) {
        (MoveKind::Shards { to, .. }, MoveStep::Copy) => {
            let to = table.group_name(*to);
            if !leaders.contains_key(to) {
                return format!("waiting for a primary of group {to}");
            }
            let (done, total) = (row.bytes, row.total);
            format!(
                "copying to group {to}, {done} of {total} bytes, attempt {}{note}",
                row.attempt + 1
            )
        }
        (_, MoveStep::Fence) => format!("copying the final writes{note}"),
        (_, MoveStep::Clean) => format!("group {group} is deleting its copy{note}"),
        (MoveKind::Member { node, .. }, MoveStep::Learn) => {
            format!("{node} is catching up in group {group}{note}")
        }
        (MoveKind::Member { replaces, .. }, MoveStep::Replace) => {
            format!("removing {replaces} from group {group}{note}")
        }
        _ => format!("rolling back{note}"),
    }
}
