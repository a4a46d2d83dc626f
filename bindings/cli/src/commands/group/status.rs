//! `tenure group status`, and the descriptions of groups that other commands share.

use serde_json::{Value, json};
use tenure::replication::{GroupStatus, ReplicaStatus, ReplicationMode};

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

fn print_replicas(group: &GroupStatus, out: &Output) -> Result<()> {
    let rows: Vec<Value> = group.replicas.iter().map(row).collect();
    out.table(&rows, COLUMNS, "no replicas")?;
    group.problems.iter().try_for_each(|problem| out.text(problem))?;
    for replica in &group.replicas {
        for error in &replica.errors {
            let (node, callback) = (Name::new(&replica.node), &error.callback);
            let state = if error.is_failing { "is failing" } else { "failed earlier" };
            out.text(format_args!("{node}: callback {callback} {state}: {}", error.message))?;
        }
    }
    Ok(())
}

fn row(replica: &ReplicaStatus) -> Value {
    json!({
        "replica": Name::new(&replica.node),
        "address": Some(&replica.address).filter(|address| !address.is_empty()),
        "state": replica.state,
        "position": position(replica),
        "lag": lag(replica),
        "offset_lag": replica.lag_offset,
    })
}

/// Returns a one-line description of a group.
pub fn summary(group: &GroupStatus) -> String {
    let mut parts = vec![group.mode.as_str().to_owned()];
    parts.push(match group.primary.as_ref().zip(group.epoch) {
        Some((primary, epoch)) => format!("primary {}, epoch {epoch}", Name::new(primary)),
        None => "no primary".to_owned(),
    });
    parts.push(format!("{} of {} in sync", group.in_sync_count(), group.size));
    if group.mode == ReplicationMode::Sync {
        parts.push(format!("min_in_sync {}", group.min_in_sync));
    } else if group.primary.is_some() {
        parts.push(format!("a failover may lose {} s", seconds(group.max_loss_ms)));
    }
    parts.extend(group.floor.map(|floor| format!("floor {floor}")));
    parts.extend(group.unsafe_options.iter().map(|option| format!("unsafe option {option}")));
    format!("group {}: {}", Name::new(&group.name), parts.join(", "))
}

/// Returns a replica's position as `EPOCH:OFFSET`, or the reason why it has none.
pub fn position(replica: &ReplicaStatus) -> String {
    match (replica.position, replica.data) {
        (Some(position), _) => position.to_string(),
        (None, "empty") => "no data".to_owned(),
        (None, "unreported") => "not reported".to_owned(),
        (None, other) => other.to_owned(),
    }
}

/// Returns how long a replica has been behind its primary, if that is known.
pub fn lag(replica: &ReplicaStatus) -> Option<String> {
    replica.lag_ms.map(|ms| format!("{:.1} s", seconds(ms)))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
