//! Tests of cluster status, using synthetic member reports.

use serde_json::json;

use super::*;

/// Builds the report of member `name` in a three-member cluster with one gate.
fn report(name: &str, role: &str, phase: &str) -> Value {
    let member = |name: &str, end: u64| {
        json!({"name": name, "address": format!("{name}:1"),
        "voter": true, "leader": name == "a",
        "health": if role == "leader" { "healthy" } else { "unknown" },
        "log_end": if role == "leader" { Some(end) } else { None }})
    };
    json!({
        "now_ms": 1_000_000,
        "fsync_p99_us": 500,
        "events": [{"at_ms": 5, "level": "ok", "text": "The gate g opened, epoch 3."}],
        "status": {
            "version": "0.1.0", "level": 1, "ledger_level": [1, "0.1.0"],
            "node_id": name, "engine": "raft", "poisoned": "",
            "gates": [{"name": "g", "mode": "block-write", "phase": phase, "epoch": 3,
                "remaining_ms": 2_000, "ttl_ms": 3_000, "recent_min_remaining_us": 500_000}],
            "cluster": {"cluster_id": "orders", "role": role, "leader": "a", "term": 4,
                "members": [member("a", 90), member("b", 90), member("c", 70)], "net": null},
        },
    })
}

fn response(name: &str, report: Option<Value>) -> MemberReportResult {
    MemberReportResult {
        name: name.to_owned(),
        address: format!("{name}:1"),
        round_trip: report.as_ref().map(|_| Duration::from_micros(240)),
        report,
        ..MemberReportResult::default()
    }
}

fn build_status(responses: &[MemberReportResult], history: &mut StatusHistory) -> StatusView {
    let own = ReportedNode::parse(report("b", "follower", "closed"));
    let mut status = from_reports(&own, Some(responses), history);
    status.whole_cluster = true;
    status.alerts = alerts::active_alerts(&status);
    status.health = summary::health(&status);
    status
}

#[test]
fn status_merges_member_reports() {
    let responses = [
        response("a", Some(report("a", "leader", "open"))),
        response("c", Some(report("c", "follower", "closed"))),
    ];
    let status = build_status(&responses, &mut StatusHistory::default());
    assert_eq!((status.cluster_id.as_str(), status.leader.as_deref()), ("orders", Some("a")));
    let members: Vec<_> = status
        .members
        .iter()
        .map(|m| (m.name.as_str(), m.role.as_str(), m.rtt_us, m.behind, m.gates))
        .collect();
    let expected = [
        ("a", "leader", Some(240), Some(0), 1),
        ("b", "voter", Some(0), Some(0), 0),
        ("c", "voter", Some(240), Some(20), 0),
    ];
    assert_eq!(members, expected);
    let [gate] = &status.gates[..] else {
        panic!("standby gates must be omitted: {:?}", status.gates)
    };
    assert_eq!(
        (gate.node.as_str(), gate.min_remaining_ms, gate.renewal_late),
        ("a", Some(500), true)
    );
    assert_eq!(status.events[0].2, "a: The gate g opened, epoch 3.");
    assert_eq!(status.oldest_release.as_deref(), Some("0.1.0"));
    assert_eq!(status.members[2].level, Some(1));
    assert_eq!(status.health.headline, "Serving writes. 1 alert.");
}

#[test]
fn gate_of_unreachable_member_is_unknown() {
    let mut history = StatusHistory::default();
    build_status(
        &[response("a", Some(report("a", "leader", "open"))), response("c", None)],
        &mut history,
    );
    let status = build_status(&[response("a", None), response("c", None)], &mut history);
    let states: Vec<&str> = status.members.iter().map(|m| m.state.as_str()).collect();
    assert_eq!(states, ["unreachable", "unknown", "unreachable"]);
    assert_eq!(status.members[0].unreachable_ms, Some(0));
    assert_eq!(status.members[2].unreachable_ms, None, "c has never responded");
    assert_eq!((status.gates[0].node.as_str(), status.gates[0].phase.as_str()), ("a", "unknown"));
    assert_eq!(status.alerts[0].id, "no_quorum");
    let text = "1 of 3 members reachable; a quorum requires 2. Acknowledged data is safe.";
    assert_eq!(status.health.text, text);
}

#[test]
fn member_that_responds_only_to_the_observer_is_lagging() {
    let mut leader = report("a", "leader", "open");
    leader["status"]["cluster"]["members"][2]["health"] = json!("unreachable");
    let responses =
        [response("a", Some(leader)), response("c", Some(report("c", "follower", "closed")))];
    let status = build_status(&responses, &mut StatusHistory::default());
    assert!(status.members[2].is_lagging());
    assert_eq!((status.alerts[0].id, status.alerts[0].node.as_str()), ("member_lagging", "c"));
}

#[test]
fn member_with_unreadable_report_is_healthy() {
    let mut other = response("c", Some(json!({"status": 7})));
    let leader = response("a", Some(report("a", "leader", "open")));
    assert!(
        build_status(&[leader.clone(), other.clone()], &mut StatusHistory::default()).members[2]
            .is_healthy()
    );
    other.report = None;
    let status = build_status(&[leader, other], &mut StatusHistory::default());
    assert!(status.members[2].is_healthy() && status.members[2].version.is_none());
}

#[test]
fn frequent_ticks_are_shown_as_an_interval() {
    let every = |ms: i64| (1..=49).map(|n| n * ms).collect::<Vec<_>>();
    let (next, far_ms) = next_ticks(every(300_000), 0);
    assert!(matches!(next, NextTicks::Every { every_ms: 300_000 }) && far_ms.is_none());
    let (next, far_ms) = next_ticks(vec![3 * DAY_MS], 5);
    assert!(matches!(next, NextTicks::Times(times) if times.is_empty()));
    assert_eq!(far_ms, Some(3 * DAY_MS - 5));
}

#[test]
fn migration_is_stuck_after_a_minute_without_progress() {
    for (seconds, is_stuck) in [(59, false), (60, true)] {
        let idle = Duration::from_secs(seconds);
        let migration = MigrationOverview { idle, ..MigrationOverview::default() };
        assert_eq!(migration_row(&migration).stuck, is_stuck);
    }
}
