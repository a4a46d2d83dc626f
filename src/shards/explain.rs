//! Human-readable explanations of what blocks a group, a node or a migration.

use std::collections::BTreeMap;

use super::driver::GroupPrimary;
use crate::ledger::routes::{
    GroupRow, Migration, MigrationKind, MigrationStep, NodeState, Placement, RouteTable,
};

/// Returns (subject, explanation) pairs for the group or node `name` and for the migration `id`.
/// Covers all subjects if `name` is empty and `id` is 0.
pub fn explain(
    table: &RouteTable,
    primaries: &BTreeMap<String, GroupPrimary>,
    name: &str,
    id: u64,
) -> Vec<(String, String)> {
    if table.settings.frozen {
        let reason = "frozen after a cluster recovery, so no group has a primary; compare the \
             routing table with the data on the servers, then run the confirm command";
        return vec![("shards".to_owned(), reason.to_owned())];
    }
    let mut reasons = Vec::new();
    let all = name.is_empty() && id == 0;
    for group in table.groups.values().filter(|group| all || group.name == name) {
        let subject = format!("group {}", group.name);
        reasons.extend(
            explain_group(table, primaries, group)
                .into_iter()
                .map(|reason| (subject.clone(), reason)),
        );
    }
    for node in table.nodes.values().filter(|node| all || node.name == name) {
        if !matches!(node.state, NodeState::Evacuating | NodeState::Decommissioning) {
            continue;
        }
        for group in table.groups_of(&node.name) {
            let is_primary =
                primaries.get(&group.name).is_some_and(|primary| primary.node == node.name);
            let reason = if is_primary {
                let others = group.replicas.iter().filter(|r| r.node != node.name);
                match others.filter(|replica| table.is_primary_candidate(replica)).count() {
                    0 => format!(
                        "primary of group {}, which has no other in-sync replica",
                        group.name
                    ),
                    _ => format!("switching over group {}", group.name),
                }
            } else if node.state == NodeState::Decommissioning {
                explain_decommission(table, group, &node.name)
            } else {
                continue;
            };
            reasons.push((format!("node {}", node.name), reason));
        }
    }
    for row in table.migrations.values().filter(|row| all || row.id == id) {
        reasons.push((format!("migration {}", row.id), explain_migration(table, primaries, row)));
    }
    reasons
}

fn explain_group(
    table: &RouteTable,
    primaries: &BTreeMap<String, GroupPrimary>,
    group: &GroupRow,
) -> Vec<String> {
    let mut reasons = Vec::new();
    if !primaries.contains_key(&group.name) {
        let in_sync: Vec<&str> =
            group.replicas.iter().filter(|r| r.in_sync).map(|r| r.node.as_str()).collect();
        let alive = group.replicas.iter().any(|r| r.in_sync && r.session.0 != 0);
        reasons.push(if in_sync.is_empty() {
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
    for replica in group.replicas.iter().filter(|replica| !replica.in_sync) {
        let reason = if replica.session.0 == 0 { "it is down" } else { "it is catching up" };
        reasons.push(format!("{} is not in sync: {reason}", replica.node));
    }
    if group.replicas.len() < group.size as usize && table.replica_migration(group.number).is_none()
    {
        let (have, want) = (group.replicas.len(), group.size);
        reasons.push(format!("{have} of {want} replicas, and no migration is adding one"));
    }
    reasons
}

fn explain_decommission(table: &RouteTable, group: &GroupRow, node: &str) -> String {
    match table.replica_migration(group.number) {
        Some(row) => {
            format!("its replica of group {} is being replaced by migration {}", group.name, row.id)
        }
        None => {
            let remaining: Vec<&str> =
                group.replicas.iter().map(|r| r.node.as_str()).filter(|n| *n != node).collect();
            match Placement::new(table, [node]).choose(group, &remaining) {
                Some(next) => {
                    format!("its replica of group {} will migrate to {}", group.name, next.name)
                }
                None => format!("no node can take its replica of group {}", group.name),
            }
        }
    }
}

fn explain_migration(
    table: &RouteTable,
    primaries: &BTreeMap<String, GroupPrimary>,
    row: &Migration,
) -> String {
    if let Some(fault) = table.inconsistency(row) {
        return fault;
    }
    let group = table.group_name(row.group());
    if !primaries.contains_key(group) {
        return format!("waiting for a primary of group {group}");
    }
    let note = if row.note.is_empty() { String::new() } else { format!(": {}", row.note) };
    match (&row.kind, row.step) {
        (MigrationKind::Shards { to, .. }, MigrationStep::Copy) => {
            let to = table.group_name(*to);
            if !primaries.contains_key(to) {
                return format!("waiting for a primary of group {to}");
            }
            let (done, total) = (row.bytes, row.total);
            format!(
                "copying to group {to}, {done} of {total} bytes, attempt {}{note}",
                row.attempt + 1
            )
        }
        (_, MigrationStep::Fence) => format!("copying the final writes{note}"),
        (_, MigrationStep::Cleanup) => format!("group {group} is deleting its copy{note}"),
        (MigrationKind::Replica { node, .. }, MigrationStep::CatchUp) => {
            format!("{node} is catching up in group {group}{note}")
        }
        (MigrationKind::Replica { replaces, .. }, MigrationStep::Replace) => {
            format!("removing {replaces} from group {group}{note}")
        }
        _ => format!("rolling back{note}"),
    }
}
