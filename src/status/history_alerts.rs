//! The alert rules for what has recently happened to a group. The group is usually healthy again
//! before the next scrape, so each of these alerts stays active for a fixed time.

use std::time::Duration;

use super::alerts::{Finding, command};
use super::format::{escaped, format_duration, name_argument};
use super::timeline::TimelineSpan;
use super::view::StatusView;
use crate::replication::GroupStatus;

/// How long a failover, or a use of failsafe, is reported.
const EVENT_WINDOW: Duration = Duration::from_secs(600);
/// How long a loss is reported.
const LOSS_WINDOW: Duration = Duration::from_secs(3_600);
/// A group is flapping if it has had this many failovers within [`FLAPPING_WINDOW`].
const FLAPPING_FAILOVERS: usize = 3;
const FLAPPING_WINDOW: Duration = Duration::from_secs(1_800);

/// Returns whether any of these rules reports a group.
pub(super) fn is_reported(group: &GroupStatus) -> bool {
    [failover_age, flapping_age, loss_age, failsafe_age].iter().any(|age| age(group).is_some())
}

/// Returns whether one of those reports is more than information.
pub(super) fn is_alarming(group: &GroupStatus) -> bool {
    flapping_age(group).or(loss_age(group)).is_some()
}

fn failover_age(group: &GroupStatus) -> Option<Duration> {
    group.recent.failovers.first().copied().filter(|age| *age < EVENT_WINDOW)
}

fn flapping_age(group: &GroupStatus) -> Option<Duration> {
    let first = group.recent.failovers.get(FLAPPING_FAILOVERS - 1);
    first.copied().filter(|age| *age < FLAPPING_WINDOW)
}

fn loss_age(group: &GroupStatus) -> Option<Duration> {
    group.recent.bounded_loss.filter(|age| *age < LOSS_WINDOW)
}

fn failsafe_age(group: &GroupStatus) -> Option<Duration> {
    group.recent.failsafe_use.filter(|age| *age < EVENT_WINDOW)
}

fn finding(status: &StatusView, group: &GroupStatus, title: &str, text: String) -> Finding {
    Finding {
        node: None,
        subject: Some(group.name.clone()),
        title: format!("Group {} {title}", escaped(&group.name)),
        text,
        fix: command(status, &format!("group history {}", name_argument(&group.name))),
    }
}

/// Returns the primary that the last failover has replaced, and the gap after it.
fn last_failover<'a>(
    status: &'a StatusView,
    group: &GroupStatus,
) -> Option<(&'a str, &'a TimelineSpan)> {
    status.group_histories.get(&group.name)?.last_failover()
}

pub(super) fn failover(status: &StatusView) -> Vec<Finding> {
    let rule = |group: &GroupStatus| {
        let age = format_duration(failover_age(group)?);
        let cause = last_failover(status, group).map_or("see the history", |(_, gap)| &gap.reason);
        let text = format!("The failover was {age} ago: {cause}.");
        Some(finding(status, group, "has failed over", text))
    };
    status.known_groups().filter_map(rule).collect()
}

pub(super) fn flapping(status: &StatusView) -> Vec<Finding> {
    let rule = |group: &GroupStatus| {
        let age = format_duration(flapping_age(group)?);
        let (server, cause) = last_failover(status, group)
            .map_or(("NODE", "see the history"), |(node, gap)| (node, &gap.reason));
        let text = format!(
            "Its last {FLAPPING_FAILOVERS} failovers were in the past {age}. The latest: {cause}. \
             If that server keeps failing, run `tenure server evacuate {}`. If healthy servers \
             lose the lease, run `tenure group alter {} --lease-ttl {}`. If slow requests block \
             each primary, raise the group's failure_timeout.",
            name_argument(server),
            name_argument(&group.name),
            2.0 * group.settings.lease_ttl.as_secs_f64(),
        );
        Some(finding(status, group, "is flapping", text))
    };
    status.known_groups().filter_map(rule).collect()
}

pub(super) fn bounded_loss(status: &StatusView) -> Vec<Finding> {
    let rule = |group: &GroupStatus| {
        let text = format!(
            "The group replicates asynchronously, and failed over {} ago. The history gives the \
             bound on the loss, and the positions.",
            format_duration(loss_age(group)?)
        );
        Some(finding(status, group, "may have lost its latest writes", text))
    };
    status.known_groups().filter_map(rule).collect()
}

pub(super) fn failsafe_used(status: &StatusView) -> Vec<Finding> {
    let rule = |group: &GroupStatus| {
        let text = format!(
            "Until {} ago, the primary could not renew its lease. Check the members, and the \
             network between them and the primary.",
            format_duration(failsafe_age(group)?)
        );
        Some(finding(status, group, "has depended on its failsafe", text))
    };
    status.known_groups().filter_map(rule).collect()
}
