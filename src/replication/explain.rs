//! Human-readable explanations of what blocks a group, a node or a migration.

use std::collections::BTreeMap;

use super::context::GroupPrimary;
use crate::ledger::replication::{
    ElectionBasis, ElectionBlocker, GroupPhase, GroupProgress, GroupReplica, GroupRow, Migration,
    MigrationKind, MigrationStep, NodeState, Placement, ReplicaPosition, RouteTable,
};

/// Returns (subject, explanation) pairs for the group or node `name` and for the migration `id`.
/// Covers all subjects if `name` is empty and `id` is 0. `progress` is keyed by group ID.
pub fn explain(
    table: &RouteTable,
    primaries: &BTreeMap<String, GroupPrimary>,
    progress: &BTreeMap<u32, GroupProgress>,
    name: &str,
    id: u64,
) -> Vec<(String, String)> {
    if table.settings.frozen {
        let reason = "frozen after a cluster recovery, so no group has a primary; compare the \
             routing table with the data on the servers, then run `tenure shard confirm`";
        return vec![("shards".to_owned(), reason.to_owned())];
    }
    let mut reasons = Vec::new();
    let all = name.is_empty() && id == 0;
    for group in table.groups.values().filter(|group| all || group.name == name) {
        let subject = format!("group {}", group.name);
        reasons.extend(
            explain_group(
                table,
                primaries.contains_key(&group.name),
                group,
                progress.get(&group.number),
            )
            .into_iter()
            .map(|reason| (subject.clone(), reason)),
        );
    }
    for node in table.nodes.values().filter(|node| all || node.name == name) {
        for error in node.spec.errors.iter().filter(|error| error.is_failing) {
            let reason = format!("callback {} fails: {}", error.callback, error.message);
            reasons.push((format!("node {}", node.name), reason));
        }
        if node.spec.has_data {
            let reason = "has data but no group, so it is never assigned automatically";
            reasons.push((format!("node {}", node.name), reason.to_owned()));
        }
        if table.is_available(&node.name) {
            continue;
        }
        for group in table.groups_of(&node.name) {
            let is_primary =
                primaries.get(&group.name).is_some_and(|primary| primary.node == node.name);
            let reason = if is_primary {
                let others = group.replicas.iter().filter(|r| r.node != node.name);
                match others.filter(|replica| table.is_primary_candidate(replica)).count() {
                    0 => format!(
                        "primary of group {}, which has no available in-sync replica",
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

/// Returns the reasons why a group is unhealthy; empty if it is healthy.
pub fn explain_group(
    table: &RouteTable,
    has_primary: bool,
    group: &GroupRow,
    progress: Option<&GroupProgress>,
) -> Vec<String> {
    let no_progress = GroupProgress::default();
    let progress = progress.unwrap_or(&no_progress);
    let mut reasons = Vec::new();
    match &group.phase {
        GroupPhase::Serving if has_primary => {}
        GroupPhase::Serving => {
            reasons.push(format!(
                "no primary: {} is unreachable or has lost its lease",
                group.primary
            ));
        }
        GroupPhase::Elected(elect) => {
            reasons.push(format!("no primary: {} is being promoted", elect.node));
        }
        GroupPhase::Electing if table.settings.frozen => {
            let reason = "no primary: the routing table is frozen after a cluster recovery; \
                 compare it with the data on the servers, then run `tenure shard confirm`";
            reasons.push(reason.to_owned());
        }
        GroupPhase::Electing => reasons.push(explain_election(table, group, progress)),
    }
    for replica in group.replicas.iter().filter(|_| has_primary) {
        let cause = match (replica.session.0, progress.position(&replica.node)) {
            (0, _) => "it is down".to_owned(),
            (_, Some(position)) if progress.position(&group.primary) == Some(position) => {
                format!("it has the primary's position ({position}), but that is not confirmed yet")
            }
            (_, Some(position)) => format!("it is behind the primary (position: {position})"),
            (_, None) => "it has not reported its position".to_owned(),
        };
        if !replica.in_sync {
            reasons.push(format!("{} is not in sync: {cause}", replica.node));
        } else if !replica.is_proven() {
            reasons.push(format!("{} has restarted or lost records: {cause}", replica.node));
        } else if replica.session.0 == 0 {
            reasons.push(format!("{} is down, and still in the in-sync set", replica.node));
        } else if replica.node != group.primary
            && progress.position(&replica.node) == Some(ReplicaPosition::Empty)
        {
            reasons.push(format!("{} has not completed its first synchronization", replica.node));
        }
    }
    if !group.successor.is_empty() {
        reasons.push(format!("switching over to {}, which must catch up first", group.successor));
    }
    if group.replicas.len() < group.size as usize && table.replica_migration(group.number).is_none()
    {
        let (have, want) = (group.replicas.len(), group.size);
        reasons.push(format!("{have} of {want} replicas, and no migration is adding one"));
    }
    reasons
}

/// Explains a blocked election. Includes the replicas' positions, which an operator needs in order
/// to choose a remedy.
fn explain_election(table: &RouteTable, group: &GroupRow, progress: &GroupProgress) -> String {
    let Some(blocker) = table.election_blocker(group, progress) else {
        return "no primary: an election is in progress".to_owned();
    };
    let describe = |replica: &GroupReplica| {
        let position = progress.position(&replica.node);
        let position = position.map_or("not reported".to_owned(), |position| position.to_string());
        let state = match replica.session.0 {
            0 => " (down)",
            _ if !replica.is_proven() && group.epoch.0 != 0 => " (unproven)",
            _ => "",
        };
        format!("{} {position}{state}", replica.node)
    };
    let positions = group.replicas.iter().map(describe).collect::<Vec<_>>().join(", ");
    let remedy = match blocker {
        _ if matches!(group.basis, ElectionBasis::AcceptedLoss(_)) => {
            "; a data loss has been accepted, so the chosen replica will be elected unless the \
             replicas that have the data return first"
        }
        ElectionBlocker::MissingReports(_) | ElectionBlocker::BehindFloor(_) => {
            "; restore a replica that has the data, or accept the loss"
        }
        ElectionBlocker::NeedsFirstPrimary(_) | ElectionBlocker::EmptyFirstPrimary(_) => "",
    };
    format!("no primary: {blocker}{remedy}; positions: {positions}")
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
            let (done, total) = (row.copied, row.total);
            format!("copying to group {to}, {done} of {total}, attempt {}{note}", row.attempt + 1)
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
