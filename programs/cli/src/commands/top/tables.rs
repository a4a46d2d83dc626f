//! The table that each view of `tenure top` shows.

use std::cmp::Reverse;
use std::fmt::Display;
use std::time::Duration;

use tenure::node::MemberHealth;
use tenure::replication::{GroupStatus, ReplicaState, ReplicaStatus};
use tenure::status::alerts::AlertLevel;
use tenure::status::format_duration;
use tenure::status::view::{GateRow, LockRow, MemberRow, ScheduleRow, StatusView};

use crate::commands::group::status::{lag, position};
use crate::name::Name;

/// Width of the bar that shows a lease's remaining time, in characters.
const BAR_WIDTH: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum View {
    Groups,
    Replicas,
    Gates,
    Locks,
    Schedules,
    Members,
}

impl View {
    /// Returns the view to show until the user chooses one.
    pub fn default_for(status: &StatusView) -> View {
        if status.known_groups().next().is_some() { View::Groups } else { View::Gates }
    }
}

pub struct Table {
    /// What the rows are, such as `locks`.
    pub subject: &'static str,
    pub columns: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
    /// False if rows may be missing because the ledger cannot be read.
    pub is_complete: bool,
}

impl Table {
    /// Builds the table of `view` from a status that is `age` old.
    pub fn new(view: View, status: &StatusView, age: Duration) -> Table {
        match view {
            View::Groups => Table {
                subject: "groups",
                columns: &["GROUP", "STATE", "PRIMARY", "IN-SYNC", "LAG", "FAILOVERS", "FAILSAFE"],
                rows: group_rows(status),
                is_complete: status.groups.is_some(),
            },
            View::Gates => Table {
                subject: "gates",
                columns: &[
                    "GATE",
                    "NODE",
                    "STATE",
                    "LEASE",
                    "REMAINING",
                    "IN-FLIGHT",
                    "REJECTED/H",
                    "REASON",
                ],
                rows: status.gates.iter().map(|gate| gate_row(gate, age)).collect(),
                is_complete: status.ledger_known,
            },
            View::Replicas => Table {
                subject: "replicas",
                columns: &["GROUP", "MODE", "REPLICA", "STATE", "POSITION", "LAG", ""],
                rows: status.known_groups().flat_map(replica_rows).collect(),
                is_complete: status.groups.is_some(),
            },
            View::Locks => Table {
                subject: "locks",
                columns: &["LOCK", "HOLDER", "HELD", "TOKEN", "WAITERS", "METADATA"],
                rows: status.locks.iter().map(|lock| lock_row(lock, age)).collect(),
                is_complete: status.ledger_known,
            },
            View::Schedules => Table {
                subject: "schedules",
                columns: &["SCHEDULE", "FIRES", "STATE", "LAST", ""],
                rows: status.schedules.iter().map(schedule_row).collect(),
                is_complete: status.ledger_known,
            },
            View::Members => Table {
                subject: "members",
                columns: &["MEMBER", "ADDRESS", "ROLE", "STATE", "BEHIND", "VERSION"],
                rows: status.members.iter().map(member_row).collect(),
                is_complete: true,
            },
        }
    }
}

/// Returns the symbol of an alert level. Each level has its own shape, so that colour is not
/// needed.
pub fn shape(level: AlertLevel) -> char {
    match level {
        AlertLevel::Ok => '●',
        AlertLevel::Info => '○',
        AlertLevel::Warning => '▲',
        AlertLevel::Critical => '■',
    }
}

fn gate_row(gate: &GateRow, age: Duration) -> Vec<String> {
    let remaining = gate.remaining.saturating_sub(age);
    vec![
        gate.name.clone(),
        or_dash(gate.node.as_ref()),
        format!("{} {}", shape(gate.level), gate.phase),
        gate.lease.to_string(),
        format!("{}{}", bar(remaining, gate.ttl), format_duration(remaining)),
        or_dash(gate.in_flight),
        or_dash(gate.rejected_1h),
        gate.reason.map(|reason| reason.to_string()).unwrap_or_default(),
    ]
}

/// Draws the remaining fraction of a TTL, or nothing if the TTL is unknown.
fn bar(remaining: Duration, ttl: Option<Duration>) -> String {
    let Some(ttl) = ttl else { return String::new() };
    let share = remaining.div_duration_f64(ttl).min(1.0);
    let filled = (share * BAR_WIDTH as f64).round() as usize;
    format!("{}{} ", "█".repeat(filled), "░".repeat(BAR_WIDTH - filled))
}

/// Lists the groups with the most severe alerts first.
fn group_rows(status: &StatusView) -> Vec<Vec<String>> {
    let level = |group: &GroupStatus| {
        let subject = Some(Name::new(&group.name).to_string());
        let alerts = status.alerts.iter().filter(|alert| alert.id.starts_with("group_"));
        let levels = alerts.filter(|alert| alert.subject == subject).map(|alert| alert.level);
        levels.max().unwrap_or_default()
    };
    let mut groups = Vec::from_iter(status.known_groups().map(|group| (level(group), group)));
    groups.sort_by_key(|(level, _)| Reverse(*level));
    groups.into_iter().map(|(level, group)| group_row(status, group, level)).collect()
}

fn group_row(status: &StatusView, group: &GroupStatus, level: AlertLevel) -> Vec<String> {
    let state = if group.primary_fault.is_some() { "cannot serve" } else { group.state.as_str() };
    // An unknown lag may be the highest.
    let slowest = group.replicas.iter().max_by_key(|replica| replica.lag.unwrap_or(Duration::MAX));
    vec![
        Name::new(&group.name).to_string(),
        format!("{} {state}{}", shape(level), if group.paused { ", paused" } else { "" }),
        or_dash(group.primary.as_ref().map(Name::new)),
        format!("{} of {}", group.in_sync_count(), group.settings.size),
        or_dash(slowest.and_then(lag)),
        or_dash(status.group_histories.get(&group.name).map(|history| history.counts.failovers)),
        group.failsafe.as_str().replace('_', " "),
    ]
}

fn replica_rows(status: &GroupStatus) -> impl Iterator<Item = Vec<String>> {
    status.replicas.iter().map(|replica| replica_row(status, replica))
}

fn replica_row(status: &GroupStatus, replica: &ReplicaStatus) -> Vec<String> {
    let fault = status.primary_fault.as_ref().filter(|_| replica.state == ReplicaState::Primary);
    let is_healthy = replica.unhealthy.is_none() && !replica.link_down;
    let level = match replica.state {
        ReplicaState::Primary if fault.is_some() => AlertLevel::Critical,
        ReplicaState::Primary | ReplicaState::InSync if is_healthy => AlertLevel::Ok,
        ReplicaState::Down => AlertLevel::Critical,
        _ => AlertLevel::Warning,
    };
    let failing = replica.errors.iter().filter(|error| error.is_failing);
    let mut errors = Vec::from_iter(failing.map(|e| format!("{}: {}", e.callback, e.message)));
    errors.extend(fault.map(|fault| format!("cannot serve: {fault}")));
    errors.extend(replica.unhealthy.as_ref().map(|reason| format!("unhealthy: {reason}")));
    if replica.link_down {
        errors.push("link down".to_owned());
    }
    vec![
        Name::new(&status.name).to_string(),
        status.settings.mode.as_str().to_owned(),
        Name::new(&replica.node).to_string(),
        format!("{} {}", shape(level), replica.state),
        position(replica),
        or_dash(lag(replica)),
        errors.join("; "),
    ]
}

fn lock_row(lock: &LockRow, age: Duration) -> Vec<String> {
    vec![
        lock.key.clone(),
        or_dash(lock.holder.as_ref()),
        or_dash(lock.held_for.map(|held| format_duration(held + age))),
        or_dash(lock.token),
        lock.waiters.len().to_string(),
        lock.metadata.clone().unwrap_or_default(),
    ]
}

fn schedule_row(schedule: &ScheduleRow) -> Vec<String> {
    let state = match &schedule.run {
        Some(run) => format!("running on {}", run.node),
        None => or_dash(schedule.last_state.map(|state| state.as_str())),
    };
    let problem = schedule.problems.first().map(ToString::to_string);
    let note = schedule.paused.clone().or(problem).unwrap_or_default();
    vec![schedule.id.clone(), schedule.fires.clone(), state, schedule.last.clone(), note]
}

fn member_row(member: &MemberRow) -> Vec<String> {
    let level = match member.state {
        MemberHealth::Healthy => AlertLevel::Ok,
        MemberHealth::Unknown => AlertLevel::Info,
        _ => AlertLevel::Critical,
    };
    vec![
        member.name.clone(),
        member.address.clone(),
        member.role.to_string(),
        format!("{} {}", shape(level), member.state.as_str()),
        or_dash(member.behind),
        or_dash(member.version.as_ref()),
    ]
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
