//! Tests of crashes, pauses and partitions, and of false positives on a lossy network.

use super::simulator::{GossipProcess, GossipSimulator, LAN, Observation, StallKind};
use crate::gossip::{GossipInput, PeerState};

/// Returns the cluster sizes to test, each with a time limit in milliseconds. The median time until
/// all processes detect a crash must be within that limit. The environment variable `TENURE_HOSTS`
/// selects a single size, up to 1000.
fn sizes() -> Vec<(usize, u64)> {
    let bound = |hosts| match hosts {
        0..=9 => 7_000,
        10..=100 => 13_000,
        _ => 16_000,
    };
    let chosen = std::env::var("TENURE_HOSTS").ok().and_then(|hosts| hosts.parse().ok());
    let sizes = chosen.map_or(vec![5, 50, 300], |hosts| vec![hosts]);
    sizes.into_iter().map(|hosts| (hosts, bound(hosts))).collect()
}

#[test]
fn healthy_cluster_has_no_suspicions() {
    for loss_per_mille in [0, 10] {
        let mut sim = GossipSimulator::new(5, LAN, 1);
        sim.loss_per_mille = loss_per_mille;
        sim.run(1_000 * LAN.interval_ms);
        assert_eq!(sim.observations, []);
        for process in &sim.processes {
            assert!(process.messages > 1_900, "too few messages sent: {}", process.messages);
            assert!(process.bytes < 200_000, "sent {} bytes, over 200 per second", process.bytes);
        }
    }
}

/// Crashes `crashes` processes in each of `runs` simulations. Returns the median time until all
/// survivors declare them dead, in milliseconds.
pub fn detection_time_ms(hosts: usize, crashes: usize, runs: u64) -> u64 {
    let elapsed_ms = |seed: u64| {
        let mut sim = GossipSimulator::new(hosts, LAN, seed);
        sim.run(3_000 + 137 * seed);
        let crashed: Vec<usize> = (0..crashes).map(|i| (seed as usize + i) % hosts).collect();
        crashed.iter().for_each(|process| sim.crash(*process));
        let is_detected = |sim: &GossipSimulator| sim.all_see(&crashed, PeerState::Dead);
        let elapsed_ms = sim.run_until(60_000, "a crash", is_detected);
        assert!(sim.observations.iter().all(|observation| crashed.contains(&observation.subject)));
        elapsed_ms
    };
    let mut all_ms: Vec<u64> = (0..runs).map(elapsed_ms).collect();
    all_ms.sort_unstable();
    all_ms[all_ms.len() / 2]
}

fn check_crashes(hosts: usize, crashes: usize, runs: u64, bound_ms: u64) {
    let elapsed_ms = detection_time_ms(hosts, crashes, runs);
    assert!(elapsed_ms <= bound_ms, "{crashes} of {hosts} crashed; too slow: {elapsed_ms} ms");
}

#[test]
fn crash_is_detected_by_all_within_bound() {
    for (hosts, bound_ms) in sizes() {
        check_crashes(hosts, 1, if hosts < 100 { 9 } else { 1 }, bound_ms);
    }
}

#[test]
fn concurrent_crashes_are_detected_within_bound() {
    check_crashes(5, 3, 25, 7_000);
    check_crashes(50, 5, 3, 13_000);
}

#[test]
fn closed_connection_speeds_up_detection() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.run(3_000);
    sim.crash(2);
    sim.input(0, GossipInput::ExtraProbe("n2"));
    sim.input(0, GossipInput::ExtraProbe("n3"));
    sim.run(350);
    let observation =
        sim.observations.iter().find(|observation| observation.observer == 0).unwrap();
    assert_eq!((observation.subject, observation.new), (2, PeerState::Suspect));
    sim.run_until(7_000, "a crash", |sim| sim.all_see(&[2], PeerState::Dead));
    assert!(sim.observations.iter().all(|observation| observation.subject == 2));
}

/// Returns the number of running processes that consider `name` unreachable.
fn count_unreachable(sim: &GossipSimulator, name: &str) -> usize {
    let is_unreachable =
        |p: &&GossipProcess| p.is_up && p.detector.unreachable_since_ms(name).is_some();
    sim.processes.iter().filter(is_unreachable).count()
}

#[test]
fn suspect_is_unreachable_only_after_a_local_probe_fails() {
    let mut sim = GossipSimulator::new(50, LAN, 1);
    sim.run(3_000);
    let incarnation = sim.processes[3].detector.incarnation();
    let probe_from_all = |sim: &mut GossipSimulator| {
        (0..50).filter(|p| *p != 3).for_each(|p| sim.input(p, GossipInput::ExtraProbe("n3")));
    };
    sim.inject_update(7, 3, PeerState::Suspect, incarnation);
    probe_from_all(&mut sim);
    for _ in 0..100 {
        sim.run(10);
        assert_eq!(count_unreachable(&sim, "n3"), 0, "n3 responds, so it must be reachable");
    }
    assert!(sim.all_see(&[3], PeerState::Alive));

    sim.crash(3);
    sim.inject_update(7, 3, PeerState::Suspect, incarnation + 1);
    assert_eq!(count_unreachable(&sim, "n3"), 0, "gossip alone must not make n3 unreachable");
    probe_from_all(&mut sim);
    sim.run(510);
    assert_eq!(count_unreachable(&sim, "n3"), 49);
    assert_eq!(sim.count(PeerState::Dead), 0);

    sim.start(3);
    sim.run_until(1_000, "a restart", |sim| count_unreachable(sim, "n3") == 0);
}

#[test]
fn indirectly_reachable_peer_stays_alive() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.cuts.insert((0, 1));
    sim.run(200_000);
    assert_eq!(sim.observations, []);
}

#[test]
fn refuted_suspect_is_never_declared_dead() {
    let mut sim = GossipSimulator::new(20, LAN, 1);
    sim.run(3_000);
    let incarnation = sim.processes[3].detector.incarnation();
    sim.inject_update(7, 3, PeerState::Suspect, incarnation);
    assert_eq!(sim.count(PeerState::Suspect), 18);
    sim.run_until(2_000, "refuting", |sim| sim.all_see(&[3], PeerState::Alive));
    sim.run(120_000);
    assert_eq!(sim.count(PeerState::Dead), 0);
    assert_eq!(sim.processes[3].detector.incarnation(), incarnation + 1);
}

/// Every message to a suspect includes the suspicion. If the suspect learned of the suspicion only
/// through random gossip, this packet loss rate would cause hundreds of live peers to be declared
/// dead.
#[test]
fn packet_loss_causes_no_false_deaths() {
    let mut sim = GossipSimulator::new(40, LAN, 1);
    sim.loss_per_mille = 100;
    sim.run(60_000);
    assert!(sim.count(PeerState::Suspect) > 100, "too few suspicions from packet loss");
    assert_eq!(sim.count(PeerState::Dead), 0);
}

#[test]
fn paused_process_raises_no_false_suspicions() {
    for duration_ms in [100, 200, 400, 700, 1_000, 3_000, 10_000, 60_000] {
        for kind in [StallKind::Stopped, StallKind::Suspended] {
            let mut sim = GossipSimulator::new(10, LAN, duration_ms);
            sim.run(3_000);
            // Process 4 receives a suspicion of process 7, but stalls before the refutation from
            // process 7 arrives.
            let incarnation = sim.processes[7].detector.incarnation();
            sim.inject_update(1, 7, PeerState::Suspect, incarnation);
            sim.stall(4, kind, duration_ms);
            sim.run(duration_ms + 10_000);
            let is_false = |observation: &&Observation| {
                observation.subject != 4
                    && (observation.subject != 7 || observation.new == PeerState::Dead)
            };
            assert_eq!(sim.observations.iter().find(is_false), None, "{kind:?} {duration_ms} ms");
            assert!(sim.is_converged(), "{kind:?} {duration_ms} ms");
        }
    }
}

#[test]
fn slow_processes_and_heavy_loss_cause_no_false_deaths() {
    let mut sim = GossipSimulator::new(30, LAN, 1);
    sim.loss_per_mille = 200;
    sim.run(30_000);
    assert!(sim.count(PeerState::Suspect) > 100, "too few suspicions from packet loss");
    assert_eq!(sim.count(PeerState::Dead), 0);

    let mut sim = GossipSimulator::new(30, LAN, 2);
    for _ in 0..12 {
        (0..15).for_each(|process| sim.stall(process, StallKind::Offline, 2_000));
        sim.run(3_000);
    }
    assert!(sim.count(PeerState::Suspect) > 100, "too few suspicions from slow processes");
    assert_eq!(sim.count(PeerState::Dead), 0);
}
