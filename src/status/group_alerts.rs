//! The alert rules for replica groups, their hosts, and the migrations between groups.

use std::collections::BTreeMap;
use std::time::Duration;

use super::NodeCallbackError;
use super::alerts::{AlertLevel, Finding, command};
use super::format::{count, escaped, format_duration, name_argument};
use super::view::{GroupHealth, MigrationRow, StatusView};
use crate::base::CollectTree;
use crate::replication::{GroupService, GroupStatus, LossStatus, ProblemCode, ReplicaStatus};

/// How long the alert about an unbounded loss stays active. Nothing else could clear it, because
/// the group is healthy again.
const LOSS_ALERT_DURATION: Duration = Duration::from_secs(3_600);

/// How much a group needs an operator's attention. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupCondition {
    NoPrimary,
    /// The primary cannot serve, or cannot acknowledge writes.
    NoWrites,
    /// A recent failover had no bound on its loss.
    Damaged,
    Degraded,
    /// The group is well now, but has had a recent event or has an unusual setting.
    Notable,
    /// No alert rule reports the group, so the rules need not see it.
    Healthy,
}

pub(super) fn condition(group: &GroupStatus) -> GroupCondition {
    let is_degraded = |r: &ReplicaStatus| !r.alive || r.unhealthy.is_some() || r.link_down;
    if group.service() == GroupService::NoPrimary {
        GroupCondition::NoPrimary
    } else if group.service() != GroupService::Serving {
        GroupCondition::NoWrites
    } else if recent_loss(group).is_some() {
        GroupCondition::Damaged
    } else if !group.problems.is_empty()
        || is_under_replicated(group)
        || group.replicas.iter().any(is_degraded)
    {
        GroupCondition::Degraded
    } else if !group.unsafe_options.is_empty()
        || group.paused
        || super::history_alerts::is_reported(group)
    {
        GroupCondition::Notable
    } else {
        GroupCondition::Healthy
    }
}

/// Returns the health of each group, by name.
pub(super) fn healths<'a>(
    groups: impl IntoIterator<Item = &'a GroupStatus>,
) -> BTreeMap<String, GroupHealth> {
    let health = |group: &GroupStatus| {
        let level = match condition(group) {
            GroupCondition::NoPrimary | GroupCondition::NoWrites => AlertLevel::Critical,
            GroupCondition::Damaged | GroupCondition::Degraded => AlertLevel::Warning,
            _ if group.paused || super::history_alerts::is_alarming(group) => AlertLevel::Warning,
            GroupCondition::Notable | GroupCondition::Healthy => AlertLevel::Ok,
        };
        (group.name.clone(), GroupHealth { level, text: group.service().as_str() })
    };
    groups.into_iter().map(health).collect_tree()
}

fn recent_loss(group: &GroupStatus) -> Option<&LossStatus> {
    group.last_loss.as_ref().filter(|loss| loss.age < LOSS_ALERT_DURATION)
}

pub(super) fn is_under_replicated(group: &GroupStatus) -> bool {
    group.in_sync_count() < group.settings.size as usize
}

fn has_problem(group: &GroupStatus, code: ProblemCode) -> bool {
    group.problems.iter().any(|problem| problem.code == code)
}

fn group_finding(status: &StatusView, group: &GroupStatus, title: String, effect: &str) -> Finding {
    let details = match group.problem_summary() {
        None => String::new(),
        Some(problems) => format!(" Status: {problems}."),
    };
    Finding {
        node: None,
        subject: Some(group.name.clone()),
        title,
        text: format!("{effect}{details}"),
        fix: history(status, group),
    }
}

/// Returns a finding for each group that has a problem. `title` receives the group's name.
fn problem_findings(
    status: &StatusView,
    code: ProblemCode,
    title: impl Fn(String) -> String,
    effect: &str,
) -> Vec<Finding> {
    let groups = status.known_groups().filter(|group| has_problem(group, code));
    groups.map(|group| group_finding(status, group, title(escaped(&group.name)), effect)).collect()
}

/// An alert has the group's status in its text, so it suggests the history, which has the cause.
fn history(status: &StatusView, group: &GroupStatus) -> Option<String> {
    command(status, &format!("group history {}", name_argument(&group.name)))
}

/// Returns a finding with the command that makes a group serve again. The group's first problem
/// says why it does not.
fn outage(status: &StatusView, group: &GroupStatus, title: String, effect: &str) -> Finding {
    // Commands about groups need a quorum.
    if status.leader.is_none() {
        let fix = command(status, "member list");
        return Finding { fix, ..group_finding(status, group, title, effect) };
    }
    if let Some(problem) = group.problems.first()
        && let Some(suggested) = &problem.command
        && let Some((_program, arguments)) = suggested.split_once(' ')
        && let Some(command_effect) = problem.command_effect()
    {
        // An operator may copy the command without reading the whole status, so its loss is first.
        let effect = format!("{effect} The suggested command {command_effect}.");
        let fix = command(status, arguments);
        return Finding { fix, ..group_finding(status, group, title, &effect) };
    }
    group_finding(status, group, title, effect)
}

pub(super) fn no_primary(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let title = format!("Group {} has no primary", escaped(&group.name));
        outage(status, group, title, "The group rejects writes.")
    };
    status.known_groups().filter(|group| group.primary.is_none()).map(finding).collect()
}

pub(super) fn below_min_in_sync(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let running = group.confirming_count();
        if running >= group.settings.min_in_sync as usize {
            return None;
        }
        let title = format!("Group {} cannot acknowledge writes", escaped(&group.name));
        let consequence = format!(
            "Writes wait until {} replicas are running and in sync; currently {running}. Start \
             or repair a replica. The suggested command accepts writes with fewer copies, which \
             the next failure may lose.",
            group.settings.min_in_sync
        );
        let name = name_argument(&group.name);
        let fix = command(status, &format!("group alter {name} --min-in-sync {}", running.max(1)));
        Some(Finding { fix, ..group_finding(status, group, title, &consequence) })
    };
    status.known_groups().filter(|group| group.primary.is_some()).filter_map(finding).collect()
}

pub(super) fn under_replicated(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let current = group.in_sync_count();
        let title = format!("Group {} is under-replicated", escaped(&group.name));
        let cause = group.problem_summary().map_or_else(String::new, |cause| format!("{cause}. "));
        let text = format!(
            "{cause}In sync: {current} of {}. Start or repair a replica, or start an empty server \
             as a spare.",
            count(group.settings.size.into(), "replica"),
        );
        let subject = Some(group.name.clone());
        Finding { node: None, subject, title, text, fix: history(status, group) }
    };
    let with_primary = status.known_groups().filter(|group| group.primary.is_some());
    with_primary.filter(|group| is_under_replicated(group)).map(finding).collect()
}

pub(super) fn callback_failing(status: &StatusView) -> Vec<Finding> {
    let failing = status.callback_errors.iter().flatten().filter(|row| row.error.is_failing);
    let finding = |NodeCallbackError { node, error }: &NodeCallbackError| {
        let argument = name_argument(node);
        let group = match &error.group {
            None => String::new(),
            Some(group) => format!(" for group {}", escaped(group)),
        };
        Finding {
            node: Some(node.clone()),
            subject: error.group.clone(),
            title: format!("The {} callback of {} is failing", error.callback, escaped(node)),
            text: format!(
                "Repair the server. The suggested command keeps primaries off it until `tenure \
                 server restore {argument}`. Last error{group}: {}",
                error.message
            ),
            fix: command(status, &format!("server evacuate {argument}")),
        }
    };
    failing.map(finding).collect()
}

pub(super) fn primary_failing(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let title = format!("The primary of group {} cannot serve", escaped(&group.name));
        let effect = "It holds the lease, and has not been replaced.";
        Finding { node: group.primary.clone(), ..outage(status, group, title, effect) }
    };
    let with_primary = status.known_groups().filter(|group| group.primary.is_some());
    with_primary.filter(|group| group.primary_fault.is_some()).map(finding).collect()
}

pub(super) fn unbounded_loss(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let loss = recent_loss(group)?;
        Some(Finding {
            node: None,
            subject: Some(group.name.clone()),
            title: format!("Group {} may have lost acknowledged writes", escaped(&group.name)),
            text: format!(
                "A failover {} ago had no bound on its loss: {}. Check the data.",
                format_duration(loss.age),
                loss.reason,
            ),
            fix: history(status, group),
        })
    };
    status.known_groups().filter_map(finding).collect()
}

pub(super) fn replica_degraded(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        // Such a group already has an alert that lists all its problems.
        if group.primary.is_none() || is_under_replicated(group) {
            return None;
        }
        let title = format!("Group {} has a degraded replica", escaped(&group.name));
        let effect = "A replica is unhealthy, cut off or lagging, or has a slow clock.";
        let is_reported = group.replicas.iter().any(|r| r.unhealthy.is_some() || r.link_down);
        let is_lagging = has_problem(group, ProblemCode::ReplicaLagging)
            || has_problem(group, ProblemCode::ReplicaNotReady);
        let has_slow_clock = has_problem(group, ProblemCode::ClocksDisagree);
        (is_reported || is_lagging || has_slow_clock)
            .then(|| group_finding(status, group, title, effect))
    };
    status.known_groups().filter_map(finding).collect()
}

pub(super) fn failsafe_in_use(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let title = format!("Group {} depends on its failsafe", escaped(&group.name));
        let effect = "The primary cannot renew its lease, and serves on the promises of its \
                      replicas. It stops if it loses contact with any of them.";
        // The history needs a quorum, and the fault is not in the group.
        let fix = command(status, "member list");
        Finding { node: group.primary.clone(), fix, ..group_finding(status, group, title, effect) }
    };
    let groups = status.known_groups();
    groups.filter(|group| has_problem(group, ProblemCode::FailsafeInUse)).map(finding).collect()
}

/// Uses the problem instead of the state, which is also `unarmed` while a replica is down or the
/// group has no primary. Those cases have their own alerts.
pub(super) fn failsafe_unarmed(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let title = format!("The failsafe of group {} is not armed", escaped(&group.name));
        let effect = "Writes stop if the cluster becomes unavailable. Check that every server \
                      sets failsafe_listen, and that the others can reach that address.";
        let fix = Some("failsafe_listen = 0.0.0.0:7379".to_owned());
        Finding { fix, ..group_finding(status, group, title, effect) }
    };
    let groups = status.known_groups();
    groups.filter(|group| has_problem(group, ProblemCode::FailsafeUnarmed)).map(finding).collect()
}

pub(super) fn primary_slow(status: &StatusView) -> Vec<Finding> {
    let effect = "It is not replaced for that. Check its disk and its load.";
    let title = |name| format!("The primary of group {name} is slow");
    problem_findings(status, ProblemCode::PrimarySlow, title, effect)
}

pub(super) fn refusing_clients(status: &StatusView) -> Vec<Finding> {
    let effect = "It is not replaced for that. Check its limit on connections, and who holds them.";
    let title = |name| format!("A server of group {name} refuses new clients");
    problem_findings(status, ProblemCode::RefusingClients, title, effect)
}

pub(super) fn lease_too_short(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| {
        let problem = group.problems.iter().find(|p| p.code == ProblemCode::LeaseTooShort)?;
        let arguments = problem.command.as_ref().and_then(|text| text.strip_prefix("tenure "));
        let title = format!("Group {} may be unable to fail over", escaped(&group.name));
        let effect = "The cluster's disks or network are too slow for the group's lease TTL.";
        let fix = command(status, arguments.unwrap_or("member list"));
        Some(Finding { fix, ..group_finding(status, group, title, effect) })
    };
    status.known_groups().filter_map(finding).collect()
}

pub(super) fn paused(status: &StatusView) -> Vec<Finding> {
    let finding = |group: &GroupStatus| Finding {
        node: None,
        subject: Some(group.name.clone()),
        title: format!("Group {} is paused", escaped(&group.name)),
        text: "A primary or replica that fails is not replaced automatically.".to_owned(),
        fix: command(status, &format!("group resume {}", name_argument(&group.name))),
    };
    status.known_groups().filter(|group| group.paused).map(finding).collect()
}

pub(super) fn migration_stalled(status: &StatusView) -> Vec<Finding> {
    let stuck = status.migrations.iter().filter(|migration| migration.stuck);
    let finding = |migration: &MigrationRow| Finding {
        node: None,
        subject: Some(migration.id.to_string()),
        title: format!("Migration {} is stalled", migration.id),
        text: format!(
            "The migration from {} to {} has made no progress for a minute. {}",
            escaped(&migration.from),
            escaped(&migration.to),
            migration.text
        ),
        fix: command(status, "shard explain"),
    };
    stuck.map(finding).collect()
}
