//! Status, metrics and alerts, on a single node and on a three-member cluster.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::Config;
use tenure::gate::Heartbeat;
use tenure::http::metrics::metrics;
use tenure::node::{LockOptions, Node};
use tenure::status::alerts::RULES;
use tenure::status::{locks, view};

use crate::real_time::{stall_tolerant, unique_address};
use crate::virtual_node::VirtualNode;
use crate::waiting::{LIMIT, wait_until};

const MS: u64 = 1_000_000;

/// Runs promtool in the folder `deploy` and returns its output. `None` if it is not installed.
fn promtool(arguments: &[&str], input: &str) -> Option<String> {
    let folder = crate::root().join("deploy");
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(folder).stdin(Stdio::piped());
    let Ok(mut tool) = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() else {
        eprintln!("skipped: promtool is not installed (Debian's package prometheus)");
        return None;
    };
    tool.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = tool.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "promtool {arguments:?}: {text}");
    Some(text)
}

fn status(node: &Node, whole_cluster: bool) -> Value {
    serde_json::json!(*view(node, whole_cluster))
}

/// Returns the IDs of the warning and critical alerts. Informational alerts depend on the machine.
fn alert_ids(status: &Value) -> Vec<&str> {
    let items = status["alerts"].as_array().unwrap().iter();
    items.filter(|i| i["level"] != "info").map(|i| i["id"].as_str().unwrap()).collect()
}

fn heartbeat(gate: &tenure::node::Gate, epoch: u64) {
    let nonce = Some(gate.next_nonce().unwrap());
    gate.heartbeat(&Heartbeat { epoch, ttl_ns: 9_000 * MS, nonce }).unwrap();
}

#[test]
fn status_lists_locks_gates_and_events() {
    let v = VirtualNode::new();
    let first = status(&v.node, true);
    assert_eq!(first["schema"], 1);
    assert_eq!(first["health"]["headline"], "No locks or leases are held.");
    assert_eq!(first["members"][0]["state"], "healthy");
    assert_eq!(first["shards"], Value::Null);
    assert_eq!((&first["groups"], &first["callback_errors"]), (&json!([]), &json!([])));

    let ttl = Duration::from_secs(60);
    let (session, other) = (v.node.session(), v.node.open_session("peer", ttl).unwrap());
    let options = LockOptions { ttl, metadata: b"note".to_vec(), ..LockOptions::default() };
    let token = session.try_acquire_token(b"busy", &options).unwrap();
    session.try_acquire_token(b"alone", &options).unwrap();
    let wait = Box::new(|_| {});
    other.submit_acquire(b"busy", &options, None, wait).unwrap();
    let gate = v.node.gate("orders", &Config::new()).unwrap();
    heartbeat(&gate, 7);

    // The status is cached for 250 ms.
    assert_eq!(status(&v.node, true), first);
    v.clock.advance(300 * MS);
    let later = status(&v.node, true);
    assert_eq!(later["health"]["headline"], "Healthy.");
    assert_eq!(later["counts"]["locks"], 2);
    assert_eq!(later["counts"]["waiting"], 1);
    let lock = &later["locks"][0];
    assert_eq!((&lock["key"], &lock["holder"]), (&json!("busy"), &json!("n1")));
    assert_eq!((&lock["token"], &lock["metadata"]), (&json!(token.0), &json!("note")));
    assert_eq!(lock["ttl_ms"], 60_000);
    assert_eq!(lock["waiters"][0][0], "peer");
    let gate = &later["gates"][0];
    assert_eq!(
        (&gate["name"], &gate["phase"], &gate["epoch"]),
        (&json!("orders"), &json!("open"), &json!(7))
    );
    assert_eq!(later["events"][0][2], "Gate orders opened, epoch 7.");

    let matches = serde_json::json!(locks(&v.node, "al", 10).unwrap().rows);
    assert_eq!(matches.as_array().unwrap().len(), 1);
    assert_eq!(matches[0]["key"], "alone");
}

#[test]
fn rejecting_gate_raises_an_alert_until_it_opens() {
    let v = VirtualNode::new();
    let gate = v.node.gate("orders", &Config::new()).unwrap();
    assert!(gate.enter().is_err());
    let snapshot = status(&v.node, false);
    assert_eq!(alert_ids(&snapshot), ["writes_rejected"]);
    assert_eq!(snapshot["health"]["headline"], "Rejecting writes. 1 alert.");
    let since = &snapshot["alerts"][0]["since"];
    assert_eq!(since, &snapshot["now_ms"]);
    v.clock.advance(300 * MS);
    assert_eq!(&status(&v.node, false)["alerts"][0]["since"], since, "the start time is stable");
    heartbeat(&gate, 1);
    v.clock.advance(300 * MS);
    assert_eq!(alert_ids(&status(&v.node, false)), [] as [&str; 0]);
}

#[test]
fn metrics_have_descriptions_and_escaped_labels() {
    let v = VirtualNode::new();
    let gate = v.node.gate(r#"a"b"#, &Config::new()).unwrap();
    assert!(gate.enter().is_err());
    heartbeat(&gate, 1);
    v.node.session().try_acquire_token(b"secret-name", &LockOptions::default()).unwrap();
    let text = metrics(&v.node, false);
    for line in [
        r#"tenure_gate_open{gate="a\"b"} 1.0"#,
        r#"tenure_gate_rejected_total{gate="a\"b",reason="never_granted"} 1"#,
        // Prometheus misses the first increase of a counter that has no earlier sample.
        r#"tenure_gate_rejected_total{gate="a\"b",reason="expired"} 0"#,
        r#"tenure_locks_lost_total{reason="forced"} 0"#,
        "tenure_locks_held 1.0",
        "tenure_alerts{id=\"no_quorum\"} 0.0",
    ] {
        assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
    }
    assert!(!text.contains("secret-name"), "lock keys must not appear in labels");
    let described: BTreeSet<&str> =
        text.lines().filter_map(|l| l.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap();
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|s| name.strip_suffix(s));
        assert!(described.contains(family.unwrap_or(name)), "{name} has no type");
    }
    for line in text.lines().filter(|line| line.ends_with(" counter")) {
        assert!(line.ends_with("_total counter"), "{line}");
    }
    if let Some(warnings) = promtool(&["check", "metrics"], &text) {
        assert_eq!(warnings, "");
    }
    assert!(metrics(&v.node, true).ends_with("# EOF\n"));
}

#[test]
fn every_alert_has_a_prometheus_rule_and_a_runbook_section() {
    let root = crate::root();
    let rows: Vec<&str> = RULES.iter().map(|rule| rule.id).collect();
    let guide = fs::read_to_string(root.join("docs/operations/runbook.md")).unwrap();
    let sections: Vec<&str> = guide.lines().filter_map(|l| l.strip_prefix("### ")).collect();
    let only_in_prometheus = ["target_down", "leader_flapping"];
    let expected = BTreeSet::from_iter(only_in_prometheus.iter().chain(&rows));
    assert_eq!(BTreeSet::from_iter(&sections), expected, "docs/operations/runbook.md");
    let alerts = fs::read_to_string(root.join("deploy/alerts.yml")).unwrap();
    let alerted = alerts.lines().filter_map(|l| l.split_once("{id=\"")?.1.split('"').next());
    assert_eq!(alerted.collect::<Vec<_>>(), rows, "deploy/alerts.yml");
    assert_eq!(alerts.matches("runbook_url: ").count(), sections.len());
    promtool(&["check", "rules", "alerts.yml"], "");
    promtool(&["test", "rules", "alerts_test.yml"], "");
    let dashboard = fs::read_to_string(root.join("deploy/grafana.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    assert!(dashboard["panels"].as_array().unwrap().len() > 5);
}

fn member(dir: &Path, addresses: &[String], i: usize) -> Node {
    let peers: Vec<String> = (0..3).map(|i| format!("n{i}={}", addresses[i])).collect();
    let mut config = stall_tolerant();
    for (name, value) in [
        ("node_id", format!("n{i}")),
        ("listen", addresses[i].clone()),
        ("peers", peers.join(",")),
        ("data_dir", dir.join(format!("n{i}")).to_string_lossy().into_owned()),
        ("data_dir_create", "true".to_owned()),
    ] {
        config.set(name, &value).unwrap();
    }
    Node::open(&config).unwrap()
}

/// Polls the cluster status until `condition` holds. A stalled member may briefly look unreachable.
fn wait_for_status(node: &Node, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_until(what, || Some(status(node, true)).filter(&condition))
}

fn states(status: &Value) -> Vec<&str> {
    status["members"].as_array().unwrap().iter().map(|m| m["state"].as_str().unwrap()).collect()
}

/// Checks that a leader exports the standard metrics, and that they are documented.
fn check_standard_metrics(text: &str) {
    let guide = crate::root().join("docs/reference/metrics.md");
    let guide = fs::read_to_string(guide).unwrap();
    let value = |name: &str| -> f64 {
        let samples = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    };
    for name in [
        "tenure_build_info",
        "tenure_connections",
        "tenure_connections_rejected_total",
        "tenure_sessions",
        "tenure_raft_is_leader",
        "tenure_raft_term",
        "tenure_raft_commit_index",
        "tenure_raft_applied_index",
        "tenure_raft_proposals_total",
        "tenure_raft_log_entries",
        "tenure_raft_log_size_bytes",
        "tenure_raft_peer_round_trip_seconds_count",
        "tenure_raft_turn_seconds_count",
        "tenure_ledger_step_duration_seconds_count",
        "process_resident_memory_bytes",
    ] {
        assert!(value(name) > 0.0, "{name} is missing or 0 in\n{text}");
    }
    for (name, kind) in text.lines().filter_map(|l| l.strip_prefix("# TYPE ")?.split_once(' ')) {
        assert!(guide.contains(&format!("| `{name}` | {kind} |")), "{name} is not documented");
    }
    if let Some(warnings) = promtool(&["check", "metrics"], text) {
        assert_eq!(warnings, "");
    }
}

#[test]
fn members_and_clients_report_unreachable_members() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| unique_address());
    let mut members: Vec<Node> = (0..3).map(|i| member(dir.path(), &addresses, i)).collect();
    members.iter().for_each(|node| node.wait_ready(*LIMIT).unwrap());
    let gate = members[1].gate("orders", &Config::new()).unwrap();
    gate.hold(b"orders", *LIMIT).unwrap();
    let mut config = stall_tolerant();
    config.set("connect", &format!("{},{}", addresses[0], addresses[2])).unwrap();
    let client = Node::open(&config).unwrap();
    client.wait_ready(*LIMIT).unwrap();
    for node in [&members[0], &client] {
        let all = wait_for_status(node, "all members are healthy and the gate is open", |status| {
            let has_leader =
                status["members"].as_array().unwrap().iter().any(|m| m["role"] == "leader");
            states(status) == ["healthy"; 3] && has_leader && status["gates"][0]["phase"] == "open"
        });
        assert_eq!(
            (&all["gates"][0]["node"], &all["gates"][0]["name"]),
            (&json!("n1"), &json!("orders"))
        );
        assert!(all["members"].as_array().unwrap().iter().all(|m| m["version"].is_string()));
        assert_eq!(all["cluster_id"], "tenure");
    }

    for address in &addresses {
        TcpStream::connect(address).unwrap().write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    }
    check_standard_metrics(&wait_until("the leader has counted a rejected connection", || {
        members.iter().map(|node| metrics(node, false)).find(|text| {
            text.lines().any(|line| line == "tenure_raft_is_leader 1.0")
                && text.contains("tenure_connections_rejected_total{reason=\"malformed\"}")
        })
    }));

    let stopped = members.remove(1);
    drop(gate);
    stopped.close(*LIMIT).unwrap();
    for node in [&members[0], &client] {
        let degraded = wait_for_status(node, "one member is unreachable", |status| {
            states(status) == ["healthy", "unreachable", "healthy"]
                && status["leader"].is_string()
                && alert_ids(status).starts_with(&["member_unreachable", "no_fault_tolerance"])
        });
        assert_eq!(degraded["alerts"][0]["title"], "n1 is unreachable");
    }

    members.remove(1).close(*LIMIT).unwrap();
    for node in [&members[0], &client] {
        let alone = wait_for_status(node, "there is no leader", |status| {
            // Only a leader knows whether a member that responds is replicating.
            states(status) == ["unknown", "unreachable", "unreachable"]
                && status["leader"].is_null()
                && alert_ids(status).starts_with(&["no_quorum", "member_unreachable"])
        });
        assert_eq!(alone["counts"]["locks"], Value::Null);
        assert_eq!(alone["health"]["level"], "critical");
    }
    // Without quorum the session cannot be closed, so ignore the error.
    let _ = members.remove(0).close(Duration::from_millis(100));
}
