//! `tenure group status`, and the descriptions of groups that other commands share.

use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::suggestions;
use tenure::replication::{
    DEFAULT_PRIORITY, ExitDetection, FailsafeState, GroupService, GroupStatus, ReplicaData,
    ReplicaStatus, ReplicationMode,
};
use tenure::status::format_duration;

use crate::error::{Exit, Result};
use crate::name::{Name, escaped_json};
use crate::output::Output;

/// The text that is printed instead of an empty list of groups.
pub const NO_GROUPS: &str = "no groups; create one with `tenure group create`";

const COLUMNS: &[&str] = &["replica", "address", "state", "position", "lag", "offset_lag"];

pub(super) fn print(mut groups: Vec<GroupStatus>, out: &Output) -> Result<Exit> {
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    if groups.is_empty() {
        out.text(NO_GROUPS)?;
    }
    for (index, group) in groups.iter().enumerate() {
        if index > 0 {
            out.text("")?;
        }
        out.value(&escaped_json(group)?, summary(group))?;
        if !out.is_json() {
            print_replicas(group, out)?;
        }
    }
    Ok(Exit::success_if(groups.iter().all(|group| group.primary.is_some())))
}

pub(super) fn print_list(groups: &[GroupStatus], out: &Output) -> Result<Exit> {
    if groups.is_empty() {
        out.text(NO_GROUPS)?;
    }
    for group in groups {
        out.value(&escaped_json(group)?, summary(group))?;
    }
    Ok(Exit::SUCCESS)
}

fn print_replicas(group: &GroupStatus, out: &Output) -> Result<()> {
    let rows: Vec<Value> = group.replicas.iter().map(row).collect();
    let mut columns = COLUMNS.to_vec();
    if group.replicas.iter().any(|replica| replica.apply_lag.is_some()) {
        columns.push("apply_lag");
    }
    if group.settings.mode == ReplicationMode::Sync {
        columns.push("confirmation_time");
    }
    out.table(&rows, &columns, "no replicas")?;
    problem_lines(group).iter().try_for_each(|line| out.text(line))?;
    pending_lease_ttl(group).map_or(Ok(()), |note| out.text(note))?;
    if let Some(detection) = group.exit_detection {
        out.text(match detection {
            ExitDetection::Immediate => "an exit of the primary would be noticed by a member",
            ExitDetection::OnRestart => "an exit of the primary would be noticed when it restarts",
            ExitDetection::Off => "an exit of the primary would not be noticed; see its exit_dir",
        })?;
    }
    if !group.recent.failovers.is_empty() {
        let ages = Vec::from_iter(group.recent.failovers.iter().copied().map(format_duration));
        let word = Name::new(&group.name).shell_word();
        out.text(format_args!(
            "latest failovers: {} ago; `{}` gives the reasons",
            ages.join(", "),
            suggestions::command(&format!("tenure group history {word}"))
        ))?;
    }
    if let Some(loss) = &group.last_loss {
        let age = format_duration(loss.age);
        out.text(format_args!("a failover {age} ago had no bound on its loss: {}", loss.reason))?;
    }
    for replica in &group.replicas {
        let node = Name::new(&replica.node);
        if replica.priority != DEFAULT_PRIORITY {
            out.text(format_args!("{node}: priority {}", replica.priority))?;
        }
        for error in &replica.errors {
            let callback = &error.callback;
            let state = if error.is_failing { "is failing" } else { "failed earlier" };
            out.text(format_args!("{node}: callback {callback} {state}: {}", error.message))?;
        }
    }
    Ok(())
}

/// Returns a group's problems, with each further clause of a problem on an indented line.
fn problem_lines(group: &GroupStatus) -> Vec<String> {
    let clauses = group.problems.iter().flat_map(|problem| problem.message.split("; ").enumerate());
    clauses.map(|(at, clause)| format!("{}{clause}", if at == 0 { "" } else { "  " })).collect()
}

fn row(replica: &ReplicaStatus) -> Value {
    let confirmation_ms = replica.confirmation_time.map(|time| time.as_secs_f64() * 1e3);
    json!({
        "replica": Name::new(&replica.node),
        "address": Some(&replica.address).filter(|address| !address.is_empty()),
        "state": replica.state.to_string(),
        "position": position(replica),
        "lag": replica.lag.map(seconds),
        "apply_lag": replica.apply_lag.map(seconds),
        "offset_lag": replica.lag_offset,
        "confirmation_time": confirmation_ms.map(|ms| format!("{ms:.1} ms")),
    })
}

/// Returns a one-line description of a group.
pub fn summary(group: &GroupStatus) -> String {
    let mut parts = vec![group.settings.mode.as_str().to_owned()];
    parts.push(match group.primary.as_ref().zip(group.epoch) {
        Some((primary, epoch)) => format!("primary {}, epoch {epoch}", Name::new(primary)),
        None => format!("no primary, {}", group.state.as_str()),
    });
    if let service @ (GroupService::CannotServe | GroupService::CannotAcknowledge) = group.service()
    {
        parts.push(service.as_str().to_owned());
    }
    if group.paused {
        parts.push("paused".to_owned());
    }
    let total = group.replicas.len().max(group.settings.size as usize);
    parts.push(format!("{} of {total} in sync", group.in_sync_count()));
    if group.settings.mode == ReplicationMode::Sync {
        parts.push(format!("min_in_sync {}", group.settings.min_in_sync));
    } else if group.primary.is_some()
        && let Some(max_loss) = group.max_loss
    {
        parts.push(format!("a failover may lose {} s", max_loss.as_secs_f64()));
    }
    parts.extend(group.floor.map(|floor| format!("floor {floor}")));
    if group.failsafe != FailsafeState::Off {
        parts.push(format!("failsafe {}", group.failsafe.as_str().replace('_', " ")));
    }
    parts.extend(group.unsafe_options.iter().map(|option| format!("unsafe option {option}")));
    format!("group {}: {}", Name::new(&group.name), parts.join(", "))
}

/// Returns a replica's position as `EPOCH:OFFSET`, or the reason why it has none.
fn position(replica: &ReplicaStatus) -> String {
    match (replica.position, replica.data) {
        (Some(position), _) => position.to_string(),
        (None, ReplicaData::Empty) => "no data".to_owned(),
        (None, ReplicaData::Unreported) => "not reported".to_owned(),
        (None, other) => other.as_str().to_owned(),
    }
}

fn seconds(lag: Duration) -> String {
    format!("{:.1} s", lag.as_secs_f64())
}

/// Says so if the primary's lease predates a change of the lease TTL.
pub(super) fn pending_lease_ttl(group: &GroupStatus) -> Option<String> {
    let current = group.primary_lease_ttl.filter(|ttl| *ttl != group.settings.lease_ttl)?;
    Some(format!(
        "the primary keeps its lease TTL of {} s until the next switchover or failover",
        current.as_secs_f64()
    ))
}
