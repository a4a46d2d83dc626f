//! Checks that each alert fires exactly when its condition holds.

use super::*;
use crate::base::SessionId;
use crate::node::shards::{CallbackError, ReplicaStatus};
use crate::ops::view::{MigrationRow, NextTicks};

fn member(name: &str) -> MemberRow {
    MemberRow {
        name: name.to_owned(),
        address: format!("{name}.example:7001"),
        role: "voter".to_owned(),
        state: "healthy".to_owned(),
        rtt_us: Some(240),
        version: Some("0.1.0".to_owned()),
        certificate_expires_s: Some(61 * 86_400),
        fsync_p99_us: Some(1_000),
        ..MemberRow::default()
    }
}

fn gate(name: &str, node: &str, phase: &str) -> GateRow {
    GateRow {
        name: name.to_owned(),
        node: node.to_owned(),
        phase: phase.to_owned(),
        mode: "block-write".to_owned(),
        remaining_ms: 2_700,
        ttl_ms: 3_000,
        ..GateRow::default()
    }
}

fn replica(node: &str) -> ReplicaStatus {
    let node = node.to_owned();
    ReplicaStatus {
        node,
        state: "in sync",
        alive: true,
        in_sync: true,
        proven: true,
        ..ReplicaStatus::default()
    }
}

fn group(status: &mut StatusView) -> &mut GroupStatus {
    &mut status.groups.as_mut().unwrap()[0]
}

/// A healthy three-member cluster.
fn healthy() -> StatusView {
    StatusView {
        engine: "raft".to_owned(),
        whole_cluster: true,
        command: Some("tenure --connect a:1".to_owned()),
        leader: Some("a".to_owned()),
        members: ["a", "b", "c"].map(member).to_vec(),
        gates: vec![gate("orders", "a", "open"), gate("orders", "b", "closed")],
        schedules: vec![ScheduleRow {
            id: "nightly".to_owned(),
            fires: String::new(),
            scope: String::new(),
            tasks: String::new(),
            next: NextTicks::Times(Vec::new()),
            far_ms: None,
            history: Vec::new(),
            last: String::new(),
            run: None,
            paused: None,
            error: None,
            last_state: "succeeded".to_owned(),
            blocked_reason: String::new(),
        }],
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
            size: 3,
            min_in_sync: 2,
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
    (|s| s.members[1].poisoned = "the disk failed".to_owned(), &["node_poisoned"]),
    (
        |s| s.members[2].state = "unreachable".to_owned(),
        &["member_unreachable", "no_fault_tolerance"],
    ),
    (|s| s.members[2].state = "lagging".to_owned(), &["member_lagging", "no_fault_tolerance"]),
    (
        |s| {
            s.gates.remove(0);
            s.gates[0].rejected_recent = 4;
        },
        &["writes_rejected"],
    ),
    (|s| group(s).primary = None, &["group_no_primary"]),
    (|s| s.groups = None, &[]),
    (|s| group(s).replicas[1].state = "learner", &["group_under_replicated"]),
    (|s| group(s).replicas[1].state = "unproven", &["group_under_replicated"]),
    (|s| group(s).replicas[1].state = "syncing", &["group_under_replicated"]),
    (|s| group(s).replicas[1].state = "down", &["group_under_replicated"]),
    (|s| s.gates[1].lease = "free".to_owned(), &["gate_no_holder"]),
    // The gate on `a` is in an unknown state, so nothing proves that `a` serves the writes that `b`
    // rejects.
    (
        |s| (s.gates[0].phase, s.gates[1].rejected_recent) = ("unknown".to_owned(), 4),
        &["writes_rejected"],
    ),
    (|s| group(s).size = 4, &["group_under_replicated"]),
    (|s| group(s).replicas.push(ReplicaStatus { state: "learner", ..replica("w") }), &[]),
    (
        |s| {
            let replicas = &mut group(s).replicas;
            (replicas[1].in_sync, replicas[1].state) = (false, "learner");
            (replicas[2].alive, replicas[2].state) = (false, "down");
        },
        &["group_below_min_in_sync", "group_under_replicated"],
    ),
    (|s| s.callback_errors.as_mut().unwrap()[0].error.is_failing = true, &["callback_failing"]),
    (|s| group(s).unsafe_options.push("unclean_election"), &["unsafe_option"]),
    (|s| s.gates[0].passed_recent = 1, &["writes_unguarded"]),
    (|s| s.members[0].skipped_entries = 1, &["entries_skipped"]),
    (|s| s.members[1].disk_full = true, &["disk_full"]),
    (|s| drop(s.members.pop()), &["no_fault_tolerance"]),
    (|s| s.gates[0].renewal_late = true, &["renewal_late"]),
    (|s| s.gates[1].reason = Some("suspended".to_owned()), &["clock_unreliable"]),
    (|s| s.members[1].fsync_p99_us = Some(100_000), &["disk_slow"]),
    (|s| s.members[1].certificate_expires_s = Some(86_400), &["certificate_expires"]),
    (|s| s.members[1].certificate_expires_s = Some(-1), &["certificate_expires"]),
    (|s| s.members[1].reload_error = Some("no key".to_owned()), &["certificate_reload"]),
    (|s| s.schedules[0].last_state = "timed_out".to_owned(), &["schedule_failed"]),
    (|s| s.schedules[0].last_state = "stuck".to_owned(), &["schedule_stuck"]),
    (|s| s.schedules[0].last_state = "missed".to_owned(), &["schedule_missed"]),
    (|s| s.schedules[0].blocked_reason = "no handler".to_owned(), &["schedule_missed"]),
    (|s| s.migrations[0].stuck = true, &["migration_stalled"]),
    (|s| s.hosts[0].stalled = "no such type".to_owned(), &["host_stalled"]),
    (|s| s.members[1].hung_checks.push("index \"i\"".to_owned()), &["catalog_check_hung"]),
    (|s| s.members[1].ops_listen_error = Some("taken".to_owned()), &["ops_listen_failed"]),
    (|s| s.members[2].version = Some("0.2.0".to_owned()), &["version_skew"]),
    (|s| s.members[0].unsafe_options.push("insecure=true: plain".to_owned()), &["unsafe_option"]),
];

/// Checks that a suggested command has no placeholder, and has `--connect` if it needs the cluster.
fn assert_complete(fix: &str) {
    let words: Vec<&str> = fix.split(" 'SHOW").next().unwrap().split(' ').collect();
    let is_placeholder = |word: &&str| word.chars().all(|c| c.is_ascii_uppercase());
    assert!(!words.iter().any(is_placeholder), "{fix}");
    let is_complete =
        words[0] != "tenure" || ["--connect", "doctor", "version"].contains(&words[1]);
    assert!(is_complete, "{fix}");
}

#[test]
fn alerts_escape_names() {
    for (change, _) in CASES {
        let mut status = healthy();
        change(&mut status);
        let mut names: Vec<_> = status.members.iter_mut().map(|member| &mut member.name).collect();
        names.extend(status.gates.iter_mut().flat_map(|gate| [&mut gate.name, &mut gate.node]));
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
            assert!(!alert.text.is_empty() && !alert.fix.is_empty(), "{alert:?}");
            assert_complete(&alert.fix);
            let names_object = !alert.node.is_empty() || !alert.subject.is_empty();
            let is_global = ["no_quorum", "no_fault_tolerance", "version_skew"].contains(&alert.id);
            assert_ne!(names_object, is_global, "{alert:?}");
        }
    }
    let covered: BTreeSet<&str> = CASES.iter().flat_map(|(_, ids)| ids.iter().copied()).collect();
    let rule_ids: BTreeSet<&str> = RULES.iter().map(|rule| rule.id).collect();
    assert_eq!(covered, rule_ids, "every rule has a test case");
    assert_eq!(rule_ids.len(), RULES.len());
}

#[test]
fn version_skew_reports_whether_rollback_is_possible() {
    let mut status = healthy();
    status.members[2].version = Some("0.1.1".to_owned());
    let text = |status: &StatusView| active_alerts(status)[0].text.clone();
    assert!(text(&status).starts_with("0.1.0 on a and b; 0.1.1 on c. Finish the upgrade or roll"));
    status.members[2].level = Some(2);
    assert!(text(&status).contains("require the newer version are rejected"));
}

#[test]
fn standby_rejecting_writes_raises_no_alert() {
    let mut status = healthy();
    status.gates[1].rejected_recent = 9;
    status.gates.push(GateRow { lease: "held".to_owned(), ..gate("g/bills", "x", "unknown") });
    status.gates.push(GateRow { rejected_recent: 9, ..gate("g/bills", "b", "closed") });
    assert_eq!(ids(&status), [] as [&str; 0]);
}

#[test]
fn quorum_loss_reports_member_counts() {
    let mut status = healthy();
    status.leader = None;
    for member in &mut status.members[1..] {
        (member.state, member.rtt_us) = ("unreachable".to_owned(), None);
    }
    let alerts = active_alerts(&status);
    assert_eq!(alerts[0].title, "No quorum: 1 of 3 members reachable");
    assert_eq!(alerts[1].title, "b is unreachable");
    assert_eq!(alerts[2].node, "c");
    assert_eq!(alerts[1].fix, "tenure --connect a:1 member list");
}

#[test]
fn unsafe_option_suggests_the_safe_setting() {
    let remedies = [
        ("orders: gate.mode=log-only", "gate.mode = block-write"),
        ("orders: gate.clock=tsc", "gate.clock = boottime"),
        ("orders: gate.start_open=true", "gate.start_open = false"),
        ("granter_trust_receipt=true: leases", "granter_trust_receipt = false"),
        ("fork: gates stay open", "tenure doctor"),
    ];
    for (option, remedy) in remedies {
        assert_eq!(safe_setting(option), remedy);
    }
}
