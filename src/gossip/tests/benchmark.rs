//! Gossip benchmark in virtual time. It is a unit test because it needs the test-only simulator.

use serde_json::json;

use super::failures::detection_time_ms;
use super::simulator::{GossipSimulator, LAN};
use crate::gossip::{GossipInput, PeerState};

/// Prints one result in the format that bench/run.py validates.
fn report(name: &str, unit: &str, ours: f64, target: f64, n: u64) {
    let ratio = (ours / target * 1e3).round() / 1e3;
    let line = json!({
        "name": name, "unit": unit, "ours": ours, "reference": "target", "ref": target,
        "ratio": ratio, "n": n,
    });
    println!("{line}");
}

/// Returns this thread's CPU time, in nanoseconds.
fn cpu_time_ns() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    stat.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "a benchmark; run it with `make bench SUITE=membership`"]
fn benchmark() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.run(3_000);
    sim.crash(2);
    sim.input(0, GossipInput::ExtraProbe("n2"));
    let is_detected = |sim: &GossipSimulator| {
        sim.processes[0].detector.state_of("n2") == Some(PeerState::Suspect)
    };
    let elapsed_ms = sim.run_until(1_000, "a suspicion", is_detected);
    report("crash to suspicion after a closed connection", "ms", elapsed_ms as f64, 350.0, 1);

    for (hosts, runs, target_ms) in [(5, 101, 7_000.0), (100, 21, 13_000.0), (1_000, 5, 16_000.0)] {
        let elapsed_ms = detection_time_ms(hosts, 1, runs);
        let name = format!("crash detection by all of {hosts} processes");
        report(&name, "ms", elapsed_ms as f64, target_ms, runs);
    }

    for hosts in [20, 100] {
        let mut sim = GossipSimulator::new(hosts, LAN, 1);
        sim.run(3_000);
        (0..hosts).for_each(|process| sim.partitions[process] = process % 2);
        sim.run(600_000);
        sim.partitions.fill(0);
        let elapsed_ms = sim.run_until(60_000, "healing", GossipSimulator::is_converged);
        let name = format!("convergence of {hosts} processes after a 10 min partition");
        report(&name, "ms", elapsed_ms as f64, 10_000.0, 1);
    }

    for hosts in [5, 1_000] {
        let mut sim = GossipSimulator::new(hosts, LAN, 1);
        sim.run(10_000);
        let sent = |sim: &GossipSimulator| sim.processes.iter().map(|p| p.bytes).sum::<u64>();
        let (bytes, start_ns, seconds) = (sent(&sim), cpu_time_ns(), 100.0);
        sim.run(100_000);
        let process_seconds = seconds * hosts as f64;
        let bytes = ((sent(&sim) - bytes) as f64 / process_seconds).round();
        report(&format!("idle traffic per process, {hosts} processes"), "B/s", bytes, 200.0, 1);
        let cpu_percent = (cpu_time_ns() - start_ns) / 1e9 / process_seconds * 100.0;
        let cpu_percent = (cpu_percent * 1e5).round() / 1e5;
        report(
            &format!("idle CPU per process, {hosts} processes"),
            "% of a core",
            cpu_percent,
            0.01,
            1,
        );
    }
}
