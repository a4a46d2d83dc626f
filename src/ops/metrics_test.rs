//! Tests of metric encoding, using synthetic values.

use super::*;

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
fn unsafe_option_labels_have_low_cardinality() {
    let names = [
        ("orders: gate.mode=log-only", "gate.mode=log-only"),
        ("insecure=true: cluster traffic is not encrypted", "insecure=true"),
        ("data_dir: unmarked, so a wiped directory looks new", "data_dir"),
        ("service_unfenced_gates=true", "service_unfenced_gates=true"),
    ];
    for (option, name) in names {
        assert_eq!(option_name(option), name);
    }
}
