//! Gossip benchmark in virtual time. It is a unit test because it needs the test-only simulator.

use serde_json::json;

use super::failures::time_to_death;
use super::rig::{GossipWorld, LAN};
use crate::membership::{GossipInput, PeerState};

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
fn processor_ns() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    stat.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "a benchmark; run it with `make bench SUITE=membership`"]
fn benchmark() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.run(3_000);
    world.crash(2);
    world.input(0, GossipInput::Doubt("n2"));
    let is_known =
        |w: &GossipWorld| w.processes[0].detector.state_of("n2") == Some(PeerState::Suspect);
    let taken_ms = world.run_until(1_000, "a suspicion", is_known);
    report("crash to suspicion after a closed connection", "ms", taken_ms as f64, 350.0, 1);

    for (hosts, runs, target_ms) in [(5, 101, 7_000.0), (100, 21, 13_000.0), (1_000, 5, 16_000.0)] {
        let taken_ms = time_to_death(hosts, 1, runs);
        let name = format!("crash detection by all of {hosts} processes");
        report(&name, "ms", taken_ms as f64, target_ms, runs);
    }

    for hosts in [20, 100] {
        let mut world = GossipWorld::new(hosts, LAN, 1);
        world.run(3_000);
        (0..hosts).for_each(|process| world.groups[process] = process % 2);
        world.run(600_000);
        world.groups.fill(0);
        let taken_ms = world.run_until(60_000, "healing", GossipWorld::is_whole);
        let name = format!("convergence of {hosts} processes after a 10 min partition");
        report(&name, "ms", taken_ms as f64, 10_000.0, 1);
    }

    for hosts in [5, 1_000] {
        let mut world = GossipWorld::new(hosts, LAN, 1);
        world.run(10_000);
        let sent = |world: &GossipWorld| world.processes.iter().map(|p| p.bytes).sum::<u64>();
        let (bytes, start_ns, seconds) = (sent(&world), processor_ns(), 100.0);
        world.run(100_000);
        let each = seconds * hosts as f64;
        let bytes = ((sent(&world) - bytes) as f64 / each).round();
        report(&format!("idle traffic per process, {hosts} processes"), "B/s", bytes, 200.0, 1);
        let share = (processor_ns() - start_ns) / 1e9 / each * 100.0;
        let share = (share * 1e5).round() / 1e5;
        report(&format!("idle CPU per process, {hosts} processes"), "% of a core", share, 0.01, 1);
    }
}
