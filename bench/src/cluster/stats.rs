//! Collects samples over several rounds, and reads the resource usage of processes.

use crate::report::{Reference, median, report};

/// Result of a workload: acquire-release pairs per second, and the latency and server CPU time per
/// pair, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkloadStats {
    pub rate: f64,
    pub p50: f64,
    pub p99: f64,
    pub cpu: f64,
}

impl WorkloadStats {
    /// Returns the name, unit and value of each metric.
    pub fn metrics(&self) -> [(&'static str, &'static str, f64); 4] {
        [
            ("pairs", "1/s", self.rate),
            ("pair_p50", "us", self.p50),
            ("pair_p99", "us", self.p99),
            ("pair_cpu", "us of server CPU", self.cpu),
        ]
    }
}

/// The samples of one result, one per round.
struct Series {
    name: String,
    unit: &'static str,
    ours: Vec<f64>,
    reference: Option<(String, Vec<f64>)>,
}

/// Results in the order of their first sample.
#[derive(Default)]
pub struct Medians(Vec<Series>);

impl Medians {
    pub fn add(&mut self, name: &str, unit: &'static str, ours: f64, reference: Reference) {
        let index = self.0.iter().position(|series| series.name == name).unwrap_or_else(|| {
            self.0.push(Series { name: name.to_owned(), unit, ours: Vec::new(), reference: None });
            self.0.len() - 1
        });
        let series = &mut self.0[index];
        series.ours.push(ours);
        if let Some((label, value)) = reference {
            series.reference.get_or_insert_with(|| (label.to_owned(), Vec::new())).1.push(value);
        }
    }

    /// Adds every metric of a workload. The name of the metric replaces `{}` in `name`.
    pub fn add_workload(
        &mut self,
        name: &str,
        ours: &WorkloadStats,
        theirs: &WorkloadStats,
        label: &str,
    ) {
        for ((metric, unit, our_value), (.., their_value)) in
            ours.metrics().into_iter().zip(theirs.metrics())
        {
            self.add(&name.replace("{}", metric), unit, our_value, Some((label, their_value)));
        }
    }

    pub fn print(self) {
        for Series { name, unit, mut ours, mut reference } in self.0 {
            let reference =
                reference.as_mut().map(|(label, samples)| (label.as_str(), median(samples)));
            report(&name, unit, median(&mut ours), reference, ours.len());
        }
    }
}

/// Returns the total CPU time of the processes, in microseconds.
pub fn cpu_us(pids: &[u32]) -> std::io::Result<u64> {
    let mut sum = 0;
    for pid in pids {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields: Vec<&str> =
            stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
        let ticks: u64 = fields
            .get(11..13)
            .unwrap_or_default()
            .iter()
            .filter_map(|f| f.parse::<u64>().ok())
            .sum();
        sum += ticks * 10_000;
    }
    Ok(sum)
}

/// Returns the total anonymous resident memory of the processes, in bytes.
pub fn memory(pids: &[u32]) -> std::io::Result<u64> {
    let mut sum = 0;
    for pid in pids {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|l| l.strip_prefix("RssAnon:"));
        sum +=
            line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) * 1024;
    }
    Ok(sum)
}
