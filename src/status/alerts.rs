//! Alert rules. The status page, `tenure status` and the alert metrics all use these rules, and the
//! Prometheus rules are based on those metrics. `docs/operations/runbook.md` has a section for
//! each rule.
//!
//! This module lists and evaluates the rules. Those of each subject are in a module `*_alerts`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::format::{escaped, shell_quote};
use super::view::{MemberRole, MemberRow, StatusView};
use super::{
    catalog_alerts, certificate_alerts, configuration_alerts, gate_alerts, group_alerts,
    history_alerts, member_alerts, schedule_alerts, token_alerts,
};
use crate::node::MemberHealth;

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
    /// When the outage began or the last run failed, in Unix milliseconds, if the ledger knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_ms: Option<u64>,
    /// When this process first saw the alert, in Unix milliseconds.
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
pub const RULES: [AlertRule; 45] = [
    rule("no_quorum", AlertLevel::Critical, member_alerts::no_quorum),
    rule("node_poisoned", AlertLevel::Critical, member_alerts::poisoned),
    rule("member_diverged", AlertLevel::Critical, member_alerts::diverged),
    rule("member_unreachable", AlertLevel::Critical, member_alerts::unreachable),
    rule("member_lagging", AlertLevel::Critical, member_alerts::lagging),
    rule("group_no_primary", AlertLevel::Critical, group_alerts::no_primary),
    rule("group_primary_failing", AlertLevel::Critical, group_alerts::primary_failing),
    rule("group_below_min_in_sync", AlertLevel::Critical, group_alerts::below_min_in_sync),
    rule("group_flapping", AlertLevel::Critical, history_alerts::flapping),
    rule("gate_no_holder", AlertLevel::Critical, gate_alerts::no_holder),
    rule("writes_rejected", AlertLevel::Critical, gate_alerts::writes_rejected),
    rule("writes_unguarded", AlertLevel::Critical, gate_alerts::writes_unguarded),
    rule("entries_skipped", AlertLevel::Critical, member_alerts::entries_skipped),
    rule("disk_full", AlertLevel::Critical, member_alerts::disk_full),
    rule("no_fault_tolerance", AlertLevel::Warning, member_alerts::no_fault_tolerance),
    rule("group_under_replicated", AlertLevel::Warning, group_alerts::under_replicated),
    rule("group_unbounded_loss", AlertLevel::Warning, group_alerts::unbounded_loss),
    rule("group_bounded_loss", AlertLevel::Warning, history_alerts::bounded_loss),
    rule("group_replica_degraded", AlertLevel::Warning, group_alerts::replica_degraded),
    rule("group_failsafe_in_use", AlertLevel::Warning, group_alerts::failsafe_in_use),
    rule("group_failsafe_unarmed", AlertLevel::Warning, group_alerts::failsafe_unarmed),
    rule("group_lease_too_short", AlertLevel::Warning, group_alerts::lease_too_short),
    rule("group_primary_slow", AlertLevel::Warning, group_alerts::primary_slow),
    rule("group_refusing_clients", AlertLevel::Warning, group_alerts::refusing_clients),
    rule("group_paused", AlertLevel::Warning, group_alerts::paused),
    rule("callback_failing", AlertLevel::Warning, group_alerts::callback_failing),
    rule("renewal_late", AlertLevel::Warning, gate_alerts::renewal_late),
    rule("clock_unreliable", AlertLevel::Warning, gate_alerts::clock_unreliable),
    rule("tokens_ahead", AlertLevel::Warning, token_alerts::ahead),
    rule("disk_slow", AlertLevel::Warning, member_alerts::disk_slow),
    rule("certificate_expires", AlertLevel::Warning, certificate_alerts::expires),
    rule("certificate_reload", AlertLevel::Warning, certificate_alerts::reload),
    rule("revocations_differ", AlertLevel::Warning, certificate_alerts::revocations_differ),
    rule("schedule_failed", AlertLevel::Warning, schedule_alerts::failed),
    rule("schedule_stuck", AlertLevel::Warning, schedule_alerts::stuck),
    rule("schedule_missed", AlertLevel::Warning, schedule_alerts::missed),
    rule("migration_stalled", AlertLevel::Warning, group_alerts::migration_stalled),
    rule("host_stalled", AlertLevel::Warning, catalog_alerts::host_stalled),
    rule("catalog_check_hung", AlertLevel::Warning, catalog_alerts::check_hung),
    rule("group_failover", AlertLevel::Info, history_alerts::failover),
    rule("group_failsafe_used", AlertLevel::Info, history_alerts::failsafe_used),
    rule("ops_listen_failed", AlertLevel::Info, member_alerts::ops_listen_failed),
    rule("version_skew", AlertLevel::Info, configuration_alerts::version_skew),
    rule("upgrade_unfinished", AlertLevel::Info, configuration_alerts::upgrade_unfinished),
    rule("unsafe_option", AlertLevel::Info, configuration_alerts::unsafe_option),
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
            began_ms: finding.subject.as_ref().and_then(|name| began_ms(status, self.id, name)),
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

fn began_ms(status: &StatusView, rule: &str, subject: &str) -> Option<u64> {
    match rule {
        "group_no_primary" | "group_primary_failing" => {
            let current = status.group_histories.get(subject)?.timeline.last()?;
            (current.serving == Some(false)).then_some(current.from_ms)
        }
        "schedule_failed" => schedule_alerts::failed_at_ms(status, subject),
        _ => None,
    }
}

/// Returns whether an alert holds for the cluster, and not only for this process's connections to
/// it. Every scraped process can page an operator, so the metrics have only such alerts.
pub fn is_confirmed(status: &StatusView, alert: &Alert) -> bool {
    let failed = status.members.iter().filter(|member| {
        matches!(member.state_at_leader, MemberHealth::Unreachable | MemberHealth::Lagging)
    });
    match alert.id {
        "member_unreachable" => {
            failed.map(|member| &member.name).any(|name| Some(name) == alert.node.as_ref())
        }
        "no_fault_tolerance" => {
            let VoterCounts { total, quorum, .. } = voter_counts(status);
            total - failed.filter(|member| member.role != MemberRole::Learner).count() <= quorum
        }
        _ => true,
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

/// Quotes a path for a suggested command. A member of another version may not report the path.
pub(super) fn path_argument(path: Option<&str>) -> String {
    shell_quote(path.unwrap_or("PATH"))
}

/// Returns a finding about `node`. Its text tells the operator to run `fix` on that node's machine.
pub(super) fn machine_finding(node: &str, title: String, text: &str, fix: String) -> Finding {
    let text = format!("{text} Run the suggested command on the machine of {}.", escaped(node));
    Finding { node: Some(node.to_owned()), subject: None, title, text, fix: Some(fix) }
}

/// Checks that each alert fires exactly when its condition holds.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::base::SessionId;
    use crate::catalog::CatalogHostRow;
    use crate::gate::{DenialReason, GateMode};
    use crate::ledger::schedules::{ProblemKind, ScheduleProblem};
    use crate::node::{ChainLink, EngineKind, LeaseState, NextRenewal, ProcessInfo, Revocations};
    use crate::replication::{
        CallbackError, GroupSettings, GroupStatus, LossStatus, Problem, ProblemCode, ReplicaState,
        ReplicaStatus,
    };
    use crate::status::NodeCallbackError;
    use crate::status::view::{GateRow, MigrationRow, ObservedPhase, PhaseReason};

    fn expire_in(status: &mut StatusView, expires_s: i64) {
        let renewal = NextRenewal { link: ChainLink::Leaf, expires_s, due: true };
        status.members[1].certificate_renewal = Some(renewal);
    }

    /// Gives each member its present list and that of ten minutes ago. A letter is a certificate.
    fn revoke(status: &mut StatusView, lists: [(&str, &str); 3]) {
        for (member, (now, earlier)) in status.members.iter_mut().zip(lists) {
            let earlier_digest = (earlier != "?").then(|| earlier.to_owned());
            member.revocations =
                Some(Revocations { count: now.len(), digest: now.to_owned(), earlier_digest });
        }
    }

    #[test]
    fn revocations_are_reported_only_while_they_have_differed_for_ten_minutes() {
        for (lists, expected) in [
            ([("x", "x"), ("x", "x"), ("", "")], &[2][..]),
            ([("x", "x"), ("", ""), ("", "")], &[0]),
            ([("xyz", "xy"), ("xyz", "xy"), ("x", "x")], &[2]),
            ([("xy", "xy"), ("x", "x"), ("", "")], &[1, 2]),
            ([("x", "?"), ("x", "x"), ("", "")], &[2]),
            ([("x", ""), ("x", ""), ("", "")], &[]),
            ([("x", "x"), ("x", "x"), ("x", "")], &[]),
            ([("x", "x"), ("x", "x"), ("", "?")], &[]),
        ] {
            let mut status = healthy();
            revoke(&mut status, lists);
            let named = Vec::from_iter(active_alerts(&status).into_iter().filter_map(|a| a.node));
            let expected = expected.iter().map(|at: &usize| status.members[*at].name.clone());
            assert_eq!(named, Vec::from_iter(expected), "{lists:?}");
        }
    }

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
                tls_revoked: Some("/revoked".to_owned()),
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
        (|s| add_problem(s, ProblemCode::RefusingClients), &["group_refusing_clients"]),
        (|s| add_problem(s, ProblemCode::ReplicaNotReady), &["group_replica_degraded"]),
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
        (|s| set_clocks(s, [-3_600, -3_600, 0]), &["tokens_ahead"]),
        (|s| set_clocks(s, [-3_600, 0, 0]), &[]),
        (|s| set_clocks(s, [-5, -5, -5]), &[]),
        (|s| s.members[1].fsync_p99 = Some(Duration::from_millis(100)), &["disk_slow"]),
        (|s| expire_in(s, 86_400), &["certificate_expires"]),
        (|s| expire_in(s, -1), &["certificate_expires"]),
        (|s| s.members[1].reload_error = Some("no key".to_owned()), &["certificate_reload"]),
        (|s| revoke(s, [("xy", "xy"), ("x", "x"), ("xy", "xy")]), &["revocations_differ"]),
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

    /// Sets each member's clock to that many seconds after the time of the last token.
    fn set_clocks(status: &mut StatusView, seconds: [i64; 3]) {
        let token_ms: u64 = 1_800_000_000_000;
        status.counts.last_token = Some(token_ms * 1_000);
        for (member, seconds) in status.members.iter_mut().zip(seconds) {
            member.ledger_level = Some(4);
            member.now_ms = token_ms.checked_add_signed(seconds * 1_000);
        }
    }

    fn add_job_problem(status: &mut StatusView, kind: ProblemKind) {
        let problem = ScheduleProblem::new("", kind, "a reason".to_owned());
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
                let is_global = [
                    "no_quorum",
                    "no_fault_tolerance",
                    "tokens_ahead",
                    "version_skew",
                    "upgrade_unfinished",
                ]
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
}
