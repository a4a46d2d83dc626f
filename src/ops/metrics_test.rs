//! Tests of metric encoding, using synthetic values.

use super::*;
use crate::node::shards::LogPosition;

fn example() -> MetricTable {
    let mut table = MetricTable::default();
    let labels = vec![("gate", "a\"b\\c\nd".to_owned())];
    table.gauges("gate_open", "Open.", vec![(labels.clone(), 1.0)]);
    table.counters("gate_rejected", "Rejected.", vec![(labels, 7)]);
    table.gauge("last_token", "Token.", Some(3.0));
    table.gauge("locks_held", "Not known.", None);
    let buckets = vec![(0.001, 2), (f64::INFINITY, 1)];
    table.histogram("fsync_seconds", "Syncs.", Some(DurationSummary { buckets, sum_s: 9.5 }));
    table
}

#[test]
fn open_metrics_names_the_counter_family() {
    let text = encode(example());
    assert!(text.contains("# TYPE tenure_gate_rejected counter\n"), "{text}");
    assert!(text.contains(r#"tenure_gate_rejected_total{gate="a\"b\\c\nd"} 7"#), "{text}");
    assert!(text.ends_with("# EOF\n"), "{text}");
}

#[test]
fn text_format_names_counters_with_total_suffix() {
    let text = to_text_format(&encode(example()));
    assert!(text.contains("# HELP tenure_gate_rejected_total Rejected.\n"), "{text}");
    assert!(text.contains("# TYPE tenure_gate_rejected_total counter\n"), "{text}");
    assert!(text.contains("# HELP tenure_gate_open Open.\n"), "{text}");
    assert!(text.contains("tenure_fsync_seconds_bucket{le=\"+Inf\"} 3\n"), "{text}");
    assert!(text.contains("tenure_fsync_seconds_count 3\n"), "{text}");
    assert!(!text.contains("locks_held") && !text.contains("# EOF"), "{text}");
}

#[test]
fn unknown_position_and_lag_have_no_sample() {
    let replica = |node: &str| ReplicaStatus { node: node.to_owned(), ..ReplicaStatus::default() };
    let position = Some(LogPosition { epoch: 3, offset: 70 });
    let group = GroupStatus {
        name: "g".to_owned(),
        replicas: vec![
            ReplicaStatus { position, lag_ms: Some(1_500), ..replica("a") },
            replica("b"),
        ],
        ..GroupStatus::default()
    };
    let cluster = StatusView { groups: Some(vec![group]), ..StatusView::default() };
    let text = encode(table(&ReportedNode::default(), &cluster, NodeMetrics::default()));
    let samples =
        |name: &str| Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(name)));
    assert_eq!(samples("tenure_replica_log_offset"), [r#"{group="g",node="a"} 70.0"#]);
    assert_eq!(samples("tenure_replica_lag_seconds"), [r#"{group="g",node="a"} 1.5"#]);
    assert_eq!(samples("tenure_replica_in_sync").len(), 2);
    assert_eq!(samples("tenure_group_has_primary"), [r#"{group="g"} 0.0"#]);
    assert!(!text.contains("group_floor") && !text.contains("group_max_loss"), "{text}");
}

#[test]
fn public_metrics_do_not_name_groups() {
    let group = GroupStatus { name: "payroll".to_owned(), ..GroupStatus::default() };
    let cluster = StatusView { groups: Some(vec![group]), ..StatusView::default() };
    let mut public = table(&ReportedNode::default(), &cluster, NodeMetrics::default());
    public.redact();
    let text = encode(public);
    assert!(text.contains("tenure_alerts{") && !text.contains("payroll"), "{text}");
}

#[test]
fn unsafe_option_labels_have_low_cardinality() {
    let names = [
        ("orders: gate.mode=log-only", "gate.mode=log-only"),
        ("insecure=true: cluster traffic is not encrypted", "insecure=true"),
        ("fork: gates stay open briefly in a child", "fork"),
        ("service_unfenced_gates=true", "service_unfenced_gates=true"),
    ];
    for (option, name) in names {
        assert_eq!(option_name(option), name);
    }
}
