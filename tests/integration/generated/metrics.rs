//! Generates `docs/reference/metrics.md`. A running process exports only the metrics that have a
//! value, so the list is read from the source. `observability.rs` compares it with a real scrape.

use std::fmt::Write as _;

use super::tables::check_file;

const INTRODUCTION: &str = "\
# Metrics

Generated from `src/http/metrics.rs`; `make fix` rewrites it.
[Monitoring](../operations/monitoring.md#metrics) says what to scrape.

- Metrics of a gate have the label `gate`, those of a group `group`, and those of a replica `group`
  and `node`. Counters of rejections and lost locks have the label `reason`. No label is a lock key.
- Every member reports on all groups, so aggregate those metrics with `max` or `min`, not `sum`.
- An unknown value has no sample.

| name | type | meaning |
|---|---|---|
";

/// Returns a metric's exported name and type. `call` is the code that precedes its name.
fn exported(call: &str, name: &str) -> (String, &'static str) {
    let prefix = if name.starts_with("process_") { "" } else { "tenure_" };
    match call.trim_end().rsplit('.').next().unwrap() {
        "counters(" => (format!("{prefix}{name}_total"), "counter"),
        "histogram(" | "histograms(" => (format!("{prefix}{name}"), "histogram"),
        _ => (format!("{prefix}{name}"), "gauge"),
    }
}

#[test]
fn metrics_reference_is_current() {
    let source = include_str!("../../../src/http/metrics.rs");
    let pieces = Vec::from_iter(source.split_once("#[cfg(test)]").unwrap().0.split('"'));
    // A metric is a string with its name, followed by a string with a sentence.
    let mut metrics: Vec<_> = pieces
        .windows(4)
        .filter(|piece| piece[2].trim() == "," && piece[3].ends_with('.'))
        .map(|piece| (exported(piece[0], piece[1]), piece[3]))
        .collect();
    metrics.sort();
    let mut page = String::from(INTRODUCTION);
    for ((name, kind), help) in metrics {
        writeln!(page, "| `{name}` | {kind} | {help} |").unwrap();
    }
    check_file("docs/reference/metrics.md", &page);
}
