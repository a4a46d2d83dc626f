//! Alert rules. The status page, `tenure status` and the alert metrics all use these rules, and the
//! Prometheus rules are based on those metrics. `docs/operations/monitoring.md` has a section for
//! each rule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::format::{
    count, escaped, format_duration, list, name_argument, name_list, responding_members,
    shell_quote,
};
use super::history_alerts;
use super::view::{GateRow, MemberRole, MemberRow, PhaseReason, StatusView};
use super::{certificate_alerts, group_alerts};
use crate::base::CollectTree;
use crate::catalog::CatalogHostRow;
use crate::gate::{DenialReason, GateMode};
use crate::ledger::schedules::{ProblemKind, ScheduleProblem};
use crate::node::{LeaseState, MemberHealth};
use crate::replication::GroupStatus;

/// Alert when p99 fsync latency exceeds this.
const SLOW_FSYNC: Duration = Duration::from_millis(50);

/// Maximum number of alerts of one rule. The last then stands for all the rest.
const RULE_ALERTS_MAX: usize = 100;

/// Alert severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertLevel {
    /// No problem.
    #[default]
    Ok,
    /// Informational: no action is required.
    Info,
    /// Warning: action is required within hours or days.
    Warning,
    /// Critical: immediate action is required.
    Critical,
}

impl AlertLevel {
    /// Returns the level's name as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertLevel::Ok => "ok",
            AlertLevel::Info => "info",
            AlertLevel::Warning => "warning",
            AlertLevel::Critical => "critical",
        }
    }
}

/// An active alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alert {
    /// ID of the rule that raised the alert.
    pub id: &'static str,
    /// Severity, which is fixed per rule.
    pub level: AlertLevel,
    /// One-line summary, without a trailing period.
    pub title: String,
    /// Explanation and remedy.
    pub text: String,
    /// When the alert was first seen, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// The suggested fix: a complete command or a setting change.
    pub fix: Option<String>,
    /// The affected member or server.
    pub node: Option<String>,
    /// The affected gate, group, schedule or migration.
    pub subject: Option<String>,
    /// The position in the list of the alert that reports the same incident, and that a
    /// presentation shows in its place.
    pub caused_by: Option<usize>,
    /// The number of alerts that this one stands for: 1, unless the rule has too many to list.
    pub count: usize,
}

/// An alert without its rule's ID and severity.
#[derive(Default)]
pub(super) struct Finding {
    pub(super) node: Option<String>,
    pub(super) subject: Option<String>,
    pub(super) title: String,
    pub(super) text: String,
    pub(super) fix: Option<String>,
}

/// A rule that derives alerts from a status.
pub struct AlertRule {
    /// Stable ID.
    pub id: &'static str,
    /// Severity of the rule's alerts.
    pub level: AlertLevel,
    evaluate: fn(&StatusView) -> Vec<Finding>,
}

const fn rule(
    id: &'static str,
    level: AlertLevel,
    evaluate: fn(&StatusView) -> Vec<Finding>,
) -> AlertRule {
    AlertRule { id, level, evaluate }
}

/// All alert rules, most severe first.
pub const RULES: [AlertRule; 42] = [
    rule("no_quorum", AlertLevel::Critical, no_quorum),
    rule("node_poisoned", AlertLevel::Critical, node_poisoned),
    rule("member_diverged", AlertLevel::Critical, member_diverged),
    rule("member_unreachable", AlertLevel::Critical, member_unreachable),
    rule("member_lagging", AlertLevel::Critical, member_lagging),
    rule("group_no_primary", AlertLevel::Critical, group_alerts::no_primary),
    rule("group_primary_failing", AlertLevel::Critical, group_alerts::primary_failing),
    rule("group_below_min_in_sync", AlertLevel::Critical, group_alerts::below_min_in_sync),
    rule("group_flapping", AlertLevel::Critical, history_alerts::flapping),
    rule("gate_no_holder", AlertLevel::Critical, gate_no_holder),
    rule("writes_rejected", AlertLevel::Critical, writes_rejected),
    rule("writes_unguarded", AlertLevel::Critical, writes_unguarded),
    rule("entries_skipped", AlertLevel::Critical, entries_skipped),
    rule("disk_full", AlertLevel::Critical, disk_full),
    rule("no_fault_tolerance", AlertLevel::Warning, no_fault_tolerance),
    rule("group_under_replicated", AlertLevel::Warning, group_alerts::under_replicated),
    rule("group_unbounded_loss", AlertLevel::Warning, group_alerts::unbounded_loss),
    rule("group_bounded_loss", AlertLevel::Warning, history_alerts::bounded_loss),
    rule("group_replica_degraded", AlertLevel::Warning, group_alerts::replica_degraded),
    rule("group_failsafe_in_use", AlertLevel::Warning, group_alerts::failsafe_in_use),
    rule("group_failsafe_unarmed", AlertLevel::Warning, group_alerts::failsafe_unarmed),
    rule("group_lease_too_short", AlertLevel::Warning, group_alerts::lease_too_short),
    rule("group_primary_slow", AlertLevel::Warning, group_alerts::primary_slow),
    rule("group_paused", AlertLevel::Warning, group_alerts::paused),
    rule("callback_failing", AlertLevel::Warning, group_alerts::callback_failing),
    rule("renewal_late", AlertLevel::Warning, renewal_late),
    rule("clock_unreliable", AlertLevel::Warning, clock_unreliable),
    rule("disk_slow", AlertLevel::Warning, disk_slow),
    rule("certificate_expires", AlertLevel::Warning, certificate_alerts::expires),
    rule("certificate_reload", AlertLevel::Warning, certificate_alerts::reload),
    rule("schedule_failed", AlertLevel::Warning, schedule_failed),
    rule("schedule_stuck", AlertLevel::Warning, schedule_stuck),
    rule("schedule_missed", AlertLevel::Warning, schedule_missed),
    rule("migration_stalled", AlertLevel::Warning, migration_stalled),
    rule("host_stalled", AlertLevel::Warning, host_stalled),
    rule("catalog_check_hung", AlertLevel::Warning, catalog_check_hung),
    rule("group_failover", AlertLevel::Info, history_alerts::failover),
    rule("group_failsafe_used", AlertLevel::Info, history_alerts::failsafe_used),
    rule("ops_listen_failed", AlertLevel::Info, ops_listen_failed),
    rule("version_skew", AlertLevel::Info, version_skew),
    rule("upgrade_unfinished", AlertLevel::Info, upgrade_unfinished),
    rule("unsafe_option", AlertLevel::Info, unsafe_option),
];

/// The rules that one incident can trigger for one subject, in the order of [`RULES`]. The first
/// active alert stands for the others.
const INCIDENTS: [&[&str]; 2] = [
    &["no_quorum", "member_unreachable", "no_fault_tolerance"],
    &[
        "group_no_primary",
        "group_below_min_in_sync",
        "group_flapping",
        "group_under_replicated",
        "group_unbounded_loss",
        "group_bounded_loss",
        "group_failover",
    ],
];

impl AlertRule {
    fn alerts(&self, status: &StatusView) -> Vec<Alert> {
        let alert = |finding: Finding, count| Alert {
            id: self.id,
            level: self.level,
            title: finding.title,
            text: finding.text,
            since: None,
            fix: finding.fix,
            node: finding.node,
            subject: finding.subject,
            caused_by: None,
            count,
        };
        let mut findings = (self.evaluate)(status);
        let omitted = (findings.len() > RULE_ALERTS_MAX)
            .then(|| findings.split_off(RULE_ALERTS_MAX - 1).len());
        let mut alerts = Vec::from_iter(findings.into_iter().map(|finding| alert(finding, 1)));
        if let Some(omitted) = omitted {
            let title = format!("{omitted} more {} alerts", self.id);
            let text = "They are too many to list.".to_owned();
            alerts.push(alert(Finding { title, text, ..Finding::default() }, omitted));
        }
        alerts
    }
}

/// Evaluates all rules and returns the active alerts, in the order of [`RULES`].
pub fn active_alerts(status: &StatusView) -> Vec<Alert> {
    let mut alerts: Vec<Alert> = RULES.iter().flat_map(|rule| rule.alerts(status)).collect();
    for incident in INCIDENTS {
        let mut first_by_subject = BTreeMap::new();
        for id in incident {
            let single = alerts.iter_mut().enumerate().filter(|(_, alert)| alert.count == 1);
            for (at, alert) in single.filter(|(_, alert)| alert.id == *id) {
                let (first, first_id) =
                    *first_by_subject.entry(alert.subject.clone()).or_insert((at, alert.id));
                alert.caused_by = (first_id != alert.id).then_some(first);
            }
        }
    }
    alerts
}

/// Numbers of voters.
#[derive(Clone, Copy, Debug)]
pub struct VoterCounts {
    /// All voters.
    pub total: usize,
    /// The size of a quorum.
    pub quorum: usize,
    /// Voters that responded to the status query.
    pub responding: usize,
    /// Voters that are replicating.
    pub healthy: usize,
    /// Voters whose health is not known.
    pub unknown: usize,
}

/// Counts the voters of a status.
pub fn voter_counts(status: &StatusView) -> VoterCounts {
    let voters = status.members.iter().filter(|member| member.role != MemberRole::Learner);
    let count = |filter: fn(&MemberRow) -> bool| voters.clone().filter(|m| filter(m)).count();
    let total = voters.clone().count();
    VoterCounts {
        total,
        quorum: total / 2 + 1,
        responding: count(|member| member.round_trip.is_some()),
        healthy: count(MemberRow::is_healthy),
        unknown: count(|member| member.state == MemberHealth::Unknown),
    }
}

/// Returns a `tenure` command that connects to the cluster, or `None` for a standalone node.
pub(super) fn command(status: &StatusView, arguments: &str) -> Option<String> {
    status.command.as_ref().map(|tenure| format!("{tenure} {arguments}"))
}

/// Returns the command that tests a member's machine, including the disk if the member has a data
/// directory.
fn doctor(member: &MemberRow) -> String {
    match &member.process.data_dir {
        None => "tenure doctor".to_owned(),
        Some(data_dir) => format!("tenure doctor --data-dir {}", shell_quote(data_dir)),
    }
}

/// Quotes a path for a suggested command. A member of another version may not report the path.
pub(super) fn path_argument(path: Option<&str>) -> String {
    shell_quote(path.unwrap_or("PATH"))
}

fn server(gate: &GateRow) -> &str {
    gate.node.as_deref().unwrap_or("unknown")
}

/// Returns a finding about `node`. Its text tells the operator to run `fix` on that node's machine.
pub(super) fn machine_finding(node: &str, title: String, text: &str, fix: String) -> Finding {
    let text = format!("{text} Run the suggested command on the machine of {}.", escaped(node));
    Finding { node: Some(node.to_owned()), subject: None, title, text, fix: Some(fix) }
}

fn no_quorum(status: &StatusView) -> Vec<Finding> {
    if status.leader.is_some() || !status.is_cluster() {
        return Vec::new();
    }
    let VoterCounts { responding, quorum, total, .. } = voter_counts(status);
    // There is no leader. Without a leader, a responding member has an `error` only while the
    // member is waiting to join the cluster.
    let mut responded = status.members.iter().filter(|member| member.round_trip.is_some());
    let waiting = responded.find_map(|member| Some((&member.name, member.error.as_ref()?)));
    let (title, text) = if let Some((name, reason)) = waiting {
        ("No leader".to_owned(), format!("{} is not a member yet: {reason}.", escaped(name)))
    } else if status.whole_cluster && responding == 0 {
        let errors = Vec::from_iter(status.members.iter().filter_map(|m| m.error.as_deref()));
        let causes = if errors.is_empty() { "no response".to_owned() } else { errors.join("; ") };
        ("No member is reachable".to_owned(), format!("Cause: {causes}."))
    } else if status.whole_cluster && responding < quorum {
        let text = format!(
            "A quorum requires {quorum} members. Start the other members with their existing data \
             directories. Do not wipe a directory: a member that has lost its state is rejected."
        );
        (format!("No quorum: {}", responding_members(responding, total)), text)
    } else {
        let text = "Locks and leases cannot be acquired or renewed. An election takes less than \
             a second; if the alert persists, check the members.";
        ("No leader".to_owned(), text.to_owned())
    };
    vec![Finding { title, text, fix: command(status, "member list"), ..Finding::default() }]
}

fn node_poisoned(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let cause = member.poisoned.as_ref()?;
        let title = format!("{} is poisoned and rejects all calls", escaped(&member.name));
        let text = format!("Cause: {cause}. Fix the cause and restart the process.");
        Some(machine_finding(&member.name, title, &text, doctor(member)))
    };
    status.members.iter().filter_map(finding).collect()
}

fn member_unreachable(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} is unreachable", escaped(&member.name)),
        text: "Restart the process with its existing data directory, or check the network. If \
               the member has gates, they close when their leases expire."
            .to_owned(),
        fix: command(status, "member list"),
    };
    status.members.iter().filter(|member| member.is_unreachable()).map(finding).collect()
}

fn member_lagging(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} is not replicating the log or cannot commit", escaped(&member.name)),
        text: format!(
            "The member responds, but cannot be relied on for a quorum. Unless it is catching up \
             after a restart, check its disk, that it can reach the leader, and that the leader \
             can reach it at {}.",
            member.address
        ),
        fix: command(status, "member list"),
    };
    status.members.iter().filter(|member| member.is_lagging()).map(finding).collect()
}

fn is_rejecting_writes(status: &StatusView, gate: &GateRow) -> bool {
    // A standby's gate is closed, so it also rejects writes. If another server has the lease, those
    // writes were merely sent to the wrong server, which is not an outage.
    let is_active = |other: &GateRow| other.name == gate.name && other.is_active();
    gate.rejected_recent > 0 && !status.gates.iter().any(is_active)
}

fn writes_rejected(status: &StatusView) -> Vec<Finding> {
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("{} is rejecting writes", escaped(&gate.name)),
        text: format!(
            "The gate is closed on {} ({}) and has recently rejected {}. It is not known to be \
             open on any server.",
            escaped(server(gate)),
            gate.reason.map_or_else(|| "reason unknown".to_owned(), |reason| reason.to_string()),
            count(gate.rejected_recent, "write"),
        ),
        fix: command(status, "gate list"),
    };
    status.gates.iter().filter(|gate| is_rejecting_writes(status, gate)).map(finding).collect()
}

fn gate_no_holder(status: &StatusView) -> Vec<Finding> {
    let mut by_lease = BTreeMap::new();
    for gate in status.gates.iter().filter(|gate| gate.lease == LeaseState::Free) {
        by_lease.insert(gate.lease_key.as_deref().unwrap_or_default(), gate);
    }
    let finding = |(lease_key, gate): (&str, &GateRow)| {
        let remedy = match name_list(gate.candidates.iter().map(String::as_str)) {
            candidates if candidates.is_empty() => {
                "No server is campaigning for the lease; start or resume a server.".to_owned()
            }
            candidates => format!("Candidates: {candidates}."),
        };
        Finding {
            node: None,
            subject: Some(gate.name.clone()),
            title: format!("Gate {} has no lease holder", escaped(&gate.name)),
            text: format!("Writes are rejected until a server acquires {lease_key}. {remedy}"),
            fix: command(status, "events"),
        }
    };
    by_lease.into_iter().map(finding).collect()
}

fn writes_unguarded(status: &StatusView) -> Vec<Finding> {
    let passing = status.gates.iter().filter(|gate| gate.passed_recent > 0);
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("{} is admitting writes without a lease", escaped(&gate.name)),
        text: format!(
            "The gate on {} is in {} mode and has recently admitted {} without a valid lease.",
            escaped(server(gate)),
            gate.mode.map_or("an unknown", GateMode::name),
            count(gate.passed_recent, "write"),
        ),
        fix: Some("gate.mode = block-write".to_owned()),
    };
    passing.map(finding).collect()
}

fn member_diverged(status: &StatusView) -> Vec<Finding> {
    let digests_at = |index: u64| {
        status.members.iter().filter_map(move |m| Some((m, m.decision_digests.get(&index)?)))
    };
    let differ_at = |index: &u64| {
        let first = digests_at(*index).next().map(|(_, digest)| digest);
        digests_at(*index).any(|(_, digest)| Some(digest) != first)
    };
    // The more members have the index, the better the majority tells which of them is wrong.
    let indexes = status.members.iter().flat_map(|member| member.decision_digests.keys().copied());
    let differences = indexes.filter(differ_at).map(|index| (digests_at(index).count(), index));
    let Some((compared, index)) = differences.max() else { return Vec::new() };
    let agreeing = |digest: &String| digests_at(index).filter(|(_, d)| *d == digest).count();
    let has_majority = digests_at(index).any(|(_, digest)| 2 * agreeing(digest) > compared);
    let advice = if has_majority {
        "It may name other primaries or lock holders than the rest. Copy the data directory of \
         every member, and then remove this one. Do not restart it."
    } else {
        "No majority agrees, so it is not known which member is right. Start those that are down."
    };
    let finding = |(member, _): (&MemberRow, _)| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} disagrees with other members", escaped(&member.name)),
        text: format!("Its decisions up to log index {index} differ. {advice}"),
        fix: if has_majority {
            command(status, &format!("member remove {}", name_argument(&member.name)))
        } else {
            command(status, "member list")
        },
    };
    digests_at(index).filter(|(_, digest)| 2 * agreeing(digest) <= compared).map(finding).collect()
}

fn entries_skipped(status: &StatusView) -> Vec<Finding> {
    let skipping = status.members.iter().filter(|member| member.skipped_entries > 0);
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} skipped log entries", escaped(&member.name)),
        text: format!(
            "Undecodable entries: {}. All members skip the same entries, so they remain \
             consistent. Keep the data directory and report this as a bug.",
            member.skipped_entries,
        ),
        fix: Some("tenure version".to_owned()),
    };
    skipping.map(finding).collect()
}

fn disk_full(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let title = format!("The disk of {} is full", escaped(&member.name));
        let text = "The member rejects new sessions and locks, but still renews existing ones. \
                    Free up space in its data directory.";
        let fix = format!("df -h {}", path_argument(member.process.data_dir.as_deref()));
        machine_finding(&member.name, title, text, fix)
    };
    status.members.iter().filter(|member| member.disk_full).map(finding).collect()
}

fn no_fault_tolerance(status: &StatusView) -> Vec<Finding> {
    let VoterCounts { healthy, unknown, quorum, total, .. } = voter_counts(status);
    if !status.whole_cluster || status.leader.is_none() || total < 2 || healthy + unknown > quorum {
        return Vec::new();
    }
    vec![Finding {
        title: "The cluster cannot tolerate a member failure".to_owned(),
        text: format!(
            "{healthy} of {total} voters are healthy, and a quorum requires {quorum}. One more \
             failure makes the cluster unavailable."
        ),
        fix: command(status, "member list"),
        ..Finding::default()
    }]
}

fn renewal_late(status: &StatusView) -> Vec<Finding> {
    let gates = status.gates.iter().chain(&status.group_gates);
    let late = gates.filter(|gate| gate.renewal_late && gate.is_open());
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("Lease renewals for {} are late", escaped(&gate.name)),
        text: format!(
            "Renewals reach {} with only {} of the {} TTL remaining. Check for a slow disk, CPU \
             overload or network delay.",
            escaped(server(gate)),
            format_duration(gate.min_remaining.unwrap_or(gate.remaining)),
            format_duration(gate.ttl.unwrap_or_default()),
        ),
        fix: command(status, "doctor"),
    };
    late.map(finding).collect()
}

fn clock_unreliable(status: &StatusView) -> Vec<Finding> {
    let finding = |gate: &GateRow| {
        let reason = gate.reason?;
        let title = format!("The clock of {} is unreliable", escaped(server(gate)));
        let text = format!(
            "Gate {} stays closed until its lease is confirmed: the machine was suspended or \
             restored, or two of its own clocks disagree ({reason}).",
            escaped(&gate.name),
        );
        let finding = machine_finding(server(gate), title, &text, "tenure doctor".to_owned());
        matches!(
            reason,
            PhaseReason::Denied(
                DenialReason::Clock | DenialReason::Suspended | DenialReason::Restored
            )
        )
        .then(|| Finding { subject: Some(gate.name.clone()), ..finding })
    };
    status.gates.iter().chain(&status.group_gates).filter_map(finding).collect()
}

fn disk_slow(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let p99 = member.fsync_p99.filter(|p99| *p99 > SLOW_FSYNC)?;
        let title = format!("The disk of {} is slow", escaped(&member.name));
        let text = format!(
            "Recent p99 fsync latency is {}. It delays every lock acquisition and lease renewal.",
            format_duration(p99),
        );
        Some(machine_finding(&member.name, title, &text, doctor(member)))
    };
    status.members.iter().filter_map(finding).collect()
}

fn ops_listen_failed(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let error = member.ops_listen_error.as_ref()?;
        Some(Finding {
            node: Some(member.name.clone()),
            subject: None,
            title: format!("{} cannot bind its ops_listen address", escaped(&member.name)),
            text: format!(
                "Health probes may be reaching another process. The node retries every second. \
                 {error}"
            ),
            fix: Some("ops_listen = 127.0.0.1:7081".to_owned()),
        })
    };
    status.members.iter().filter_map(finding).collect()
}

/// Returns an alert for each schedule that has problems of `kind`.
fn schedule_findings(status: &StatusView, kind: ProblemKind, state: &str) -> Vec<Finding> {
    let finding = |(id, problems): (&String, &Vec<ScheduleProblem>)| {
        let mut problems = problems.iter().filter(|problem| problem.kind == kind).peekable();
        let first = *problems.peek()?;
        let targets = Vec::from_iter(problems.filter_map(|problem| problem.target.as_deref()));
        let on = if targets.is_empty() { "" } else { " on " };
        Some(Finding {
            node: None,
            subject: Some(id.clone()),
            title: format!("Schedule {} {state}{on}{}", escaped(id), name_list(targets)),
            text: format!("Cause: {first}."),
            fix: command(status, &format!("schedule show {}", name_argument(id))),
        })
    };
    status.schedule_problems.iter().filter_map(finding).collect()
}

fn schedule_failed(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Failed, "has failed")
}

fn schedule_stuck(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Stuck, "is stuck")
}

fn schedule_missed(status: &StatusView) -> Vec<Finding> {
    schedule_findings(status, ProblemKind::Missed, "does not start")
}

fn migration_stalled(status: &StatusView) -> Vec<Finding> {
    let stuck = status.migrations.iter().filter(|migration| migration.stuck);
    let finding = |migration: &super::view::MigrationRow| Finding {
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

fn host_stalled(status: &StatusView) -> Vec<Finding> {
    let stalled = status.hosts.iter().filter(|host| !host.stalled.is_empty());
    let finding = |host: &CatalogHostRow| Finding {
        node: Some(host.node.clone()),
        subject: None,
        title: format!("{} cannot apply a catalog change", escaped(&host.node)),
        text: format!(
            "Later changes to the same objects are blocked. The host keeps retrying: {}",
            host.stalled
        ),
        fix: command(status, "exec 'SHOW HOSTS'"),
    };
    stalled.map(finding).collect()
}

fn catalog_check_hung(status: &StatusView) -> Vec<Finding> {
    let hanging = status.members.iter().filter(|member| !member.hung_checks.is_empty());
    let finding = |member: &MemberRow| {
        let title = format!("A catalog check is hung on {}", escaped(&member.name));
        let text = format!(
            "The host's validation of a schema change has not returned. The change is rejected in \
             the meantime, and each hung check occupies a thread until the process exits. \
             Affected objects: {}.",
            list(member.hung_checks.iter().map(String::as_str)),
        );
        let fix = format!("gdb -batch -ex 'thread apply all bt' -p {}", member.process.pid);
        machine_finding(&member.name, title, &text, fix)
    };
    hanging.map(finding).collect()
}

fn version_skew(status: &StatusView) -> Vec<Finding> {
    let mut by_version = BTreeMap::<(Option<u16>, &str), Vec<&str>>::new();
    for member in &status.members {
        if let Some(version) = &member.version {
            by_version.entry((member.level, version)).or_default().push(&member.name);
        }
    }
    if by_version.len() < 2 {
        return Vec::new();
    }
    let versions: Vec<String> = by_version
        .iter()
        .map(|((_, version), names)| format!("{version} on {}", name_list(names.iter().copied())))
        .collect();
    let levels: BTreeSet<Option<u16>> = by_version.keys().map(|(level, _)| *level).collect_tree();
    let next = if levels.len() < 2 {
        "Finish the upgrade or roll it back: both versions use the same data format."
    } else {
        "Finish the upgrade or roll it back. Until then the rules of the older version apply, and \
         operations that require the newer version are rejected."
    };
    vec![Finding {
        node: None,
        subject: None,
        title: "Members are running different versions".to_owned(),
        text: format!("{}. {next}", versions.join("; ")),
        fix: command(status, "exec 'SHOW MEMBERS'"),
    }]
}

fn upgrade_unfinished(status: &StatusView) -> Vec<Finding> {
    // `None` is the minimum, so a member that does not respond suppresses the alert.
    let supported = status.members.iter().map(|member| member.level).min().flatten();
    let in_use = status.members.iter().filter_map(|member| member.ledger_level).max();
    let (Some(supported), Some(in_use)) = (supported, in_use) else { return Vec::new() };
    if supported <= in_use {
        return Vec::new();
    }
    vec![Finding {
        node: None,
        subject: None,
        title: "The upgrade is not finished".to_owned(),
        text: format!(
            "All members support feature level {supported}, but the rules of level {in_use} still \
             apply. You can roll back until you finish the upgrade."
        ),
        fix: command(status, "member finish-upgrade"),
    }]
}

fn unsafe_option(status: &StatusView) -> Vec<Finding> {
    let member_findings = |member: &MemberRow| {
        let name = member.name.clone();
        let finding = move |option: &String| Finding {
            node: Some(name.clone()),
            subject: None,
            title: format!("{} has an unsafe option enabled", escaped(&name)),
            text: format!("{option}."),
            fix: Some(safe_setting(option)),
        };
        member.unsafe_options.iter().map(finding).collect::<Vec<_>>()
    };
    let group_findings = |group: &GroupStatus| {
        let finding = |option: &&str| Finding {
            node: None,
            subject: Some(group.name.clone()),
            title: format!("Group {} has an unsafe option enabled", escaped(&group.name)),
            text: format!("{option}: an election may lose any number of acknowledged writes."),
            fix: command(
                status,
                &format!(
                    "group alter --no-{} {}",
                    option.replace('_', "-"),
                    name_argument(&group.name)
                ),
            ),
        };
        group.unsafe_options.iter().map(finding).collect::<Vec<_>>()
    };
    let members = status.members.iter().flat_map(member_findings);
    members.chain(status.known_groups().flat_map(group_findings)).collect()
}

/// Returns the setting change that disables an unsafe option.
fn safe_setting(option: &str) -> String {
    let setting = option.split([' ', ':']).find_map(|word| word.split_once('='));
    match setting {
        Some(("gate.mode", _)) => "gate.mode = block-write".to_owned(),
        Some((name, "true")) => format!("{name} = false"),
        _ => "tenure doctor".to_owned(),
    }
}

/// Checks that each alert fires exactly when its condition holds.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::SessionId;
    use crate::node::{EngineKind, ProcessInfo};
    use crate::replication::{
        CallbackError, GroupSettings, LossStatus, Problem, ProblemCode, ReplicaState, ReplicaStatus,
    };
    use crate::status::NodeCallbackError;
    use crate::status::view::{MigrationRow, ObservedPhase};

    fn member(name: &str) -> MemberRow {
        MemberRow {
            name: name.to_owned(),
            address: format!("{name}.example:7001"),
            role: MemberRole::Voter,
            state: MemberHealth::Healthy,
            round_trip: Some(Duration::from_micros(240)),
            version: Some("0.1.0".to_owned()),
            certificate_expires_s: Some(61 * 86_400),
            fsync_p99: Some(Duration::from_millis(1)),
            process: ProcessInfo {
                pid: 7,
                data_dir: Some("/data".to_owned()),
                tls_ca: Some("/ca.pem".to_owned()),
                tls_cert: Some("/cert.pem".to_owned()),
            },
            ..MemberRow::default()
        }
    }

    fn gate(name: &str, node: &str, phase: ObservedPhase) -> GateRow {
        GateRow {
            name: name.to_owned(),
            node: Some(node.to_owned()),
            phase,
            mode: Some(GateMode::Block),
            remaining: Duration::from_millis(2_700),
            ttl: Some(Duration::from_secs(3)),
            ..GateRow::default()
        }
    }

    fn replica(node: &str) -> ReplicaStatus {
        let node = node.to_owned();
        ReplicaStatus {
            node,
            state: ReplicaState::InSync,
            alive: true,
            in_sync: true,
            proven: true,
            ..ReplicaStatus::default()
        }
    }

    fn add_problem(status: &mut StatusView, code: ProblemCode) {
        group(status).problems.push(problem(code));
    }

    fn group(status: &mut StatusView) -> &mut GroupStatus {
        &mut status.groups.as_mut().unwrap()[0]
    }

    fn loss(age_s: u64) -> LossStatus {
        LossStatus { age: Duration::from_secs(age_s), reason: "cold start" }
    }

    fn problem(code: ProblemCode) -> Problem {
        code.with("y has a problem")
    }

    /// A healthy three-member cluster.
    fn healthy() -> StatusView {
        StatusView {
            engine: EngineKind::Member,
            whole_cluster: true,
            command: Some("tenure --connect a:1".to_owned()),
            leader: Some("a".to_owned()),
            members: ["a", "b", "c"].map(member).to_vec(),
            gates: vec![
                gate("orders", "a", ObservedPhase::Open),
                gate("orders", "b", ObservedPhase::Closed),
            ],
            hosts: vec![CatalogHostRow {
                node: "a".to_owned(),
                session: SessionId(1),
                applied: 7,
                old_leases: 0,
                oldest_ms: 0,
                stalled: String::new(),
            }],
            groups: Some(vec![GroupStatus {
                name: "bills".to_owned(),
                primary: Some("x".to_owned()),
                settings: GroupSettings { size: 3, min_in_sync: 2, ..GroupSettings::default() },
                replicas: ["x", "y", "z"].map(replica).to_vec(),
                ..GroupStatus::default()
            }]),
            // An error from which the callback has recovered.
            callback_errors: Some(vec![NodeCallbackError {
                node: "y".to_owned(),
                error: CallbackError { callback: "follow".to_owned(), ..CallbackError::default() },
            }]),
            migrations: vec![MigrationRow { id: 41, ..MigrationRow::default() }],
            ..StatusView::default()
        }
    }

    fn ids(status: &StatusView) -> Vec<&'static str> {
        active_alerts(status).into_iter().map(|alert| alert.id).collect()
    }

    /// A change to the healthy status, and the IDs of the alerts that it must raise.
    type Case = (fn(&mut StatusView), &'static [&'static str]);

    const CASES: &[Case] = &[
        (|s| s.leader = None, &["no_quorum"]),
        (|s| s.members[1].poisoned = Some("the disk failed".to_owned()), &["node_poisoned"]),
        (
            |s| s.members[2].state = MemberHealth::Unreachable,
            &["member_unreachable", "no_fault_tolerance"],
        ),
        (|s| s.members[2].state = MemberHealth::Lagging, &["member_lagging", "no_fault_tolerance"]),
        (
            |s| {
                s.gates.remove(0);
                s.gates[0].rejected_recent = 4;
            },
            &["writes_rejected"],
        ),
        (|s| group(s).primary = None, &["group_no_primary"]),
        (|s| group(s).primary_fault = Some("disk full".to_owned()), &["group_primary_failing"]),
        (|s| group(s).recent.failovers = vec![Duration::from_secs(599); 2], &["group_failover"]),
        (|s| group(s).recent.failovers = vec![Duration::from_secs(1_799); 3], &["group_flapping"]),
        (|s| group(s).recent.failovers = vec![Duration::from_secs(1_800); 3], &[]),
        (|s| group(s).recent.bounded_loss = Some(Duration::ZERO), &["group_bounded_loss"]),
        (|s| group(s).recent.bounded_loss = Some(Duration::from_secs(3_600)), &[]),
        (|s| group(s).recent.failsafe_use = Some(Duration::ZERO), &["group_failsafe_used"]),
        (|s| group(s).recent.failsafe_use = Some(Duration::from_secs(600)), &[]),
        (|s| group(s).last_loss = Some(loss(3_599)), &["group_unbounded_loss"]),
        (|s| group(s).last_loss = Some(loss(3_600)), &[]),
        (|s| group(s).paused = true, &["group_paused"]),
        (|s| group(s).replicas[1].unhealthy = Some("hot".to_owned()), &["group_replica_degraded"]),
        (|s| group(s).replicas[1].link_down = true, &["group_replica_degraded"]),
        (|s| add_problem(s, ProblemCode::ReplicaLagging), &["group_replica_degraded"]),
        (|s| add_problem(s, ProblemCode::ClocksDisagree), &["group_replica_degraded"]),
        (|s| add_problem(s, ProblemCode::FailsafeInUse), &["group_failsafe_in_use"]),
        (|s| add_problem(s, ProblemCode::FailsafeUnarmed), &["group_failsafe_unarmed"]),
        (
            |s| {
                add_problem(s, ProblemCode::LeaseTooShort);
                group(s).problems[0].command = Some("tenure group alter g --lease-ttl 4".into());
            },
            &["group_lease_too_short"],
        ),
        (|s| add_problem(s, ProblemCode::PrimarySlow), &["group_primary_slow"]),
        (|s| s.groups = None, &[]),
        (|s| group(s).replicas[1].state = ReplicaState::OutOfSync, &["group_under_replicated"]),
        (|s| group(s).replicas[1].state = ReplicaState::Unproven, &["group_under_replicated"]),
        (|s| group(s).replicas[1].state = ReplicaState::Syncing, &["group_under_replicated"]),
        (|s| group(s).replicas[1].state = ReplicaState::Down, &["group_under_replicated"]),
        (|s| s.gates[1].lease = LeaseState::Free, &["gate_no_holder"]),
        // The gate on `a` is in an unknown state, so nothing proves that `a` serves the writes that
        // `b` rejects.
        (
            |s| (s.gates[0].phase, s.gates[1].rejected_recent) = (ObservedPhase::Unknown, 4),
            &["writes_rejected"],
        ),
        (|s| group(s).settings.size = 4, &["group_under_replicated"]),
        (
            |s| {
                group(s)
                    .replicas
                    .push(ReplicaStatus { state: ReplicaState::OutOfSync, ..replica("w") })
            },
            &[],
        ),
        (
            |s| {
                let replicas = &mut group(s).replicas;
                replicas[1].in_sync = false;
                replicas[1].state = ReplicaState::OutOfSync;
                replicas[2].alive = false;
                replicas[2].state = ReplicaState::Down;
            },
            &["group_below_min_in_sync", "group_under_replicated"],
        ),
        (|s| s.callback_errors.as_mut().unwrap()[0].error.is_failing = true, &["callback_failing"]),
        (|s| group(s).unsafe_options.push("unclean_election"), &["unsafe_option"]),
        (|s| s.gates[0].passed_recent = 1, &["writes_unguarded"]),
        (|s| s.members[0].skipped_entries = 1, &["entries_skipped"]),
        (|s| set_digests(s, [&[(5, "x")], &[(5, "x"), (9, "y")], &[(2, "z")]]), &[]),
        (|s| set_digests(s, [&[(5, "x")], &[(5, "x")], &[(5, "y")]]), &["member_diverged"]),
        (
            |s| s.members.iter_mut().for_each(|m| (m.level, m.ledger_level) = (Some(2), Some(1))),
            &["upgrade_unfinished"],
        ),
        (|s| s.members[1].disk_full = true, &["disk_full"]),
        (|s| drop(s.members.pop()), &["no_fault_tolerance"]),
        (|s| s.gates[0].renewal_late = true, &["renewal_late"]),
        (
            |s| s.gates[1].reason = Some(PhaseReason::Denied(DenialReason::Suspended)),
            &["clock_unreliable"],
        ),
        (|s| s.members[1].fsync_p99 = Some(Duration::from_millis(100)), &["disk_slow"]),
        (|s| s.members[1].certificate_expires_s = Some(86_400), &["certificate_expires"]),
        (|s| s.members[1].certificate_expires_s = Some(-1), &["certificate_expires"]),
        (|s| s.members[1].reload_error = Some("no key".to_owned()), &["certificate_reload"]),
        (|s| add_job_problem(s, ProblemKind::Failed), &["schedule_failed"]),
        (|s| add_job_problem(s, ProblemKind::Stuck), &["schedule_stuck"]),
        (|s| add_job_problem(s, ProblemKind::Missed), &["schedule_missed"]),
        (|s| s.migrations[0].stuck = true, &["migration_stalled"]),
        (|s| s.hosts[0].stalled = "no such type".to_owned(), &["host_stalled"]),
        (|s| s.members[1].hung_checks.push("index \"i\"".to_owned()), &["catalog_check_hung"]),
        (|s| s.members[1].ops_listen_error = Some("taken".to_owned()), &["ops_listen_failed"]),
        (|s| s.members[2].version = Some("0.2.0".to_owned()), &["version_skew"]),
        (
            |s| s.members[0].unsafe_options.push("insecure=true: plain".to_owned()),
            &["unsafe_option"],
        ),
    ];

    /// Checks that a suggested command has no placeholder, and has `--connect` if it needs the
    /// cluster.
    fn assert_complete(fix: &str) {
        let words: Vec<&str> = fix.split(" 'SHOW").next().unwrap().split(' ').collect();
        let is_placeholder = |word: &&str| word.chars().all(|c| c.is_ascii_uppercase());
        assert!(!words.iter().any(is_placeholder), "{fix}");
        let is_complete =
            words[0] != "tenure" || ["--connect", "doctor", "version"].contains(&words[1]);
        assert!(is_complete, "{fix}");
    }

    fn add_job_problem(status: &mut StatusView, kind: ProblemKind) {
        let problem = ScheduleProblem { target: None, kind, reason: "a reason".to_owned() };
        status.schedule_problems.insert("nightly".to_owned(), vec![problem]);
    }

    #[test]
    fn alerts_escape_names() {
        for (change, _) in CASES {
            let mut status = healthy();
            change(&mut status);
            let mut names: Vec<_> =
                status.members.iter_mut().map(|member| &mut member.name).collect();
            names.extend(
                status
                    .gates
                    .iter_mut()
                    .flat_map(|gate| gate.node.iter_mut().chain([&mut gate.name])),
            );
            names.extend(status.groups.iter_mut().flatten().map(|group| &mut group.name));
            names.extend(status.schedules.iter_mut().map(|schedule| &mut schedule.id));
            names.extend(status.hosts.iter_mut().map(|host| &mut host.node));
            names.into_iter().for_each(|name| name.push_str("'raw"));
            for Alert { title, text, .. } in active_alerts(&status) {
                assert!(!title.contains("'raw") && !text.contains("'raw"), "{title}: {text}");
            }
        }
    }

    #[test]
    fn each_alert_fires_only_on_its_condition() {
        assert_eq!(ids(&healthy()), [] as [&str; 0]);
        for (number, (change, expected)) in CASES.iter().enumerate() {
            let mut status = healthy();
            change(&mut status);
            assert_eq!(ids(&status), *expected, "case {number}");
            for alert in active_alerts(&status) {
                assert!(!alert.title.is_empty() && !alert.title.ends_with('.'), "{alert:?}");
                assert!(!alert.text.is_empty() && alert.fix.is_some(), "{alert:?}");
                assert_complete(alert.fix.as_ref().unwrap());
                let names_object = alert.node.is_some() || alert.subject.is_some();
                let is_global =
                    ["no_quorum", "no_fault_tolerance", "version_skew", "upgrade_unfinished"]
                        .contains(&alert.id);
                assert_ne!(names_object, is_global, "{alert:?}");
            }
        }
        let covered: BTreeSet<&str> =
            CASES.iter().flat_map(|(_, ids)| ids.iter().copied()).collect();
        let rule_ids: BTreeSet<&str> = RULES.iter().map(|rule| rule.id).collect();
        assert_eq!(covered, rule_ids, "every rule has a test case");
        assert_eq!(rule_ids.len(), RULES.len());
    }

    fn set_digests(status: &mut StatusView, digests: [&[(u64, &str)]; 3]) {
        for (member, digests) in status.members.iter_mut().zip(digests) {
            member.decision_digests =
                digests.iter().map(|(at, d)| (*at, (*d).to_owned())).collect();
        }
    }

    #[test]
    fn divergence_names_the_minority_or_else_everyone() {
        let named = |digests| {
            let mut status = healthy();
            set_digests(&mut status, digests);
            Vec::from_iter(active_alerts(&status).into_iter().filter_map(|alert| alert.node))
        };
        // c has not reached the latest checkpoint yet.
        assert_eq!(named([&[(5, "x"), (9, "x")], &[(5, "y"), (9, "y")], &[(5, "y")]]), ["a"]);
        assert_eq!(named([&[(5, "x"), (9, "p")], &[(5, "x"), (9, "q")], &[(5, "x")]]), ["a", "b"]);
    }

    #[test]
    fn version_skew_reports_whether_rollback_is_possible() {
        let mut status = healthy();
        status.members[2].version = Some("0.1.1".to_owned());
        let text = |status: &StatusView| active_alerts(status)[0].text.clone();
        assert!(
            text(&status).starts_with("0.1.0 on a and b; 0.1.1 on c. Finish the upgrade or roll")
        );
        status.members[2].level = Some(2);
        assert!(text(&status).contains("require the newer version are rejected"));
    }

    #[test]
    fn standby_rejecting_writes_raises_no_alert() {
        let mut status = healthy();
        status.gates[1].rejected_recent = 9;
        status.gates.push(GateRow {
            lease: LeaseState::Held,
            ..gate("bills", "x", ObservedPhase::Unknown)
        });
        status
            .gates
            .push(GateRow { rejected_recent: 9, ..gate("bills", "b", ObservedPhase::Closed) });
        assert_eq!(ids(&status), [] as [&str; 0]);
    }

    #[test]
    fn quorum_loss_reports_member_counts() {
        let mut status = healthy();
        status.leader = None;
        for member in &mut status.members[1..] {
            member.state = MemberHealth::Unreachable;
            member.round_trip = None;
        }
        let alerts = active_alerts(&status);
        assert_eq!(alerts[0].title, "No quorum: 1 of 3 members reachable");
        assert_eq!(alerts[1].title, "b is unreachable");
        assert_eq!(alerts[2].node.as_ref().unwrap(), "c");
        assert_eq!(alerts[1].fix.as_ref().unwrap(), "tenure --connect a:1 member list");
    }

    #[test]
    fn unsafe_option_suggests_the_safe_setting() {
        let remedies = [
            ("orders: gate.mode=log-only", "gate.mode = block-write"),
            ("orders: gate.start_open=true", "gate.start_open = false"),
            ("granter_trust_receipt=true: leases", "granter_trust_receipt = false"),
            ("fork: gates stay open", "tenure doctor"),
        ];
        for (option, remedy) in remedies {
            assert_eq!(safe_setting(option), remedy);
        }
    }
}
