//! Tests of crashes, pauses and partitions, and of false positives on a lossy network.

use super::rig::{GossipProcess, GossipWorld, LAN, Observation, Standstill};
use crate::membership::{GossipInput, PeerState};

/// Returns cluster sizes, each with the time limit in milliseconds for all processes to detect a
/// crash. `TENURE_HOSTS` selects a single size, up to 1000.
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
fn a_calm_cluster_suspects_nobody() {
    for loss_per_mille in [0, 10] {
        let mut world = GossipWorld::new(5, LAN, 1);
        world.loss_per_mille = loss_per_mille;
        world.run(1_000 * LAN.interval_ms);
        assert_eq!(world.observations, []);
        for process in &world.processes {
            assert!(process.messages > 1_900, "{}", process.messages);
            assert!(process.bytes < 200_000, "more than 200 bytes a second: {}", process.bytes);
        }
    }
}

/// Crashes `crashes` processes in each of `runs` simulations. Returns the median time until all
/// survivors declare them dead, in milliseconds.
pub fn time_to_death(hosts: usize, crashes: usize, runs: u64) -> u64 {
    let taken_ms = |seed: u64| {
        let mut world = GossipWorld::new(hosts, LAN, seed);
        world.run(3_000 + 137 * seed);
        let crashed: Vec<usize> = (0..crashes).map(|i| (seed as usize + i) % hosts).collect();
        crashed.iter().for_each(|process| world.crash(*process));
        let is_known = |world: &GossipWorld| world.all_see(&crashed, PeerState::Dead);
        let taken_ms = world.run_until(60_000, "a crash", is_known);
        assert!(world.observations.iter().all(|seen| crashed.contains(&seen.subject)));
        taken_ms
    };
    let mut all_ms: Vec<u64> = (0..runs).map(taken_ms).collect();
    all_ms.sort_unstable();
    all_ms[all_ms.len() / 2]
}

fn check_crashes(hosts: usize, crashes: usize, runs: u64, bound_ms: u64) {
    let taken_ms = time_to_death(hosts, crashes, runs);
    assert!(taken_ms <= bound_ms, "{crashes} of {hosts}: {taken_ms} ms");
}

// I-28.
#[test]
fn a_crash_is_known_everywhere_in_time() {
    for (hosts, bound_ms) in sizes() {
        check_crashes(hosts, 1, if hosts < 100 { 9 } else { 1 }, bound_ms);
    }
}

#[test]
fn a_crash_of_many_at_once_is_known_to_the_rest_in_time() {
    check_crashes(5, 3, 25, 7_000);
    check_crashes(50, 5, 3, 13_000);
}

#[test]
fn a_broken_connection_makes_a_crash_known_at_once() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.run(3_000);
    world.crash(2);
    world.input(0, GossipInput::Doubt("n2"));
    world.input(0, GossipInput::Doubt("n3"));
    world.run(350);
    let seen = world.observations.iter().find(|seen| seen.observer == 0).unwrap();
    assert_eq!((seen.subject, seen.now), (2, PeerState::Suspect));
    world.run_until(7_000, "a crash", |w| w.all_see(&[2], PeerState::Dead));
    assert!(world.observations.iter().all(|seen| seen.subject == 2));
}

/// Returns the number of running processes that consider `name` unreachable.
fn deaf_to(world: &GossipWorld, name: &str) -> usize {
    let is_silent = |p: &&GossipProcess| p.is_up && p.detector.silent_since_ms(name).is_some();
    world.processes.iter().filter(is_silent).count()
}

#[test]
fn a_suspect_that_is_needed_is_asked_by_everybody() {
    let mut world = GossipWorld::new(50, LAN, 1);
    world.run(3_000);
    let incarnation = world.processes[3].detector.incarnation();
    let doubt = |world: &mut GossipWorld| {
        (0..50).filter(|p| *p != 3).for_each(|p| world.input(p, GossipInput::Doubt("n3")));
    };
    world.claim(7, 3, PeerState::Suspect, incarnation);
    doubt(&mut world);
    for _ in 0..100 {
        world.run(10);
        assert_eq!(deaf_to(&world, "n3"), 0, "it responds to every probe");
    }
    assert!(world.all_see(&[3], PeerState::Alive));

    world.crash(3);
    world.claim(7, 3, PeerState::Suspect, incarnation + 1);
    assert_eq!(deaf_to(&world, "n3"), 0, "gossip alone must not mark it unreachable");
    doubt(&mut world);
    world.run(510);
    assert_eq!(deaf_to(&world, "n3"), 49);
    assert_eq!(world.count(PeerState::Dead), 0);

    world.start(3);
    world.run_until(1_000, "a restart", |world| deaf_to(world, "n3") == 0);
}

#[test]
fn a_peer_that_only_helpers_reach_stays_alive() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.cuts.insert((0, 1));
    world.run(200_000);
    assert_eq!(world.observations, []);
}

#[test]
fn a_refuted_suspicion_never_ends_in_death() {
    let mut world = GossipWorld::new(20, LAN, 1);
    world.run(3_000);
    let incarnation = world.processes[3].detector.incarnation();
    world.claim(7, 3, PeerState::Suspect, incarnation);
    assert_eq!(world.count(PeerState::Suspect), 18);
    world.run_until(2_000, "refuting", |w| w.all_see(&[3], PeerState::Alive));
    world.run(120_000);
    assert_eq!(world.count(PeerState::Dead), 0);
    assert_eq!(world.processes[3].detector.incarnation(), incarnation + 1);
}

/// If suspicions reached the suspect only through random gossip, this loss rate would cause
/// hundreds of false deaths.
#[test]
fn the_accused_hears_of_it_first_and_nobody_dies_of_lost_messages() {
    let mut world = GossipWorld::new(40, LAN, 1);
    world.loss_per_mille = 100;
    world.run(60_000);
    assert!(world.count(PeerState::Suspect) > 100, "too few suspicions from packet loss");
    assert_eq!(world.count(PeerState::Dead), 0);
}

#[test]
fn a_process_that_stood_still_accuses_nobody() {
    for for_ms in [100, 200, 400, 700, 1_000, 3_000, 10_000, 60_000] {
        for how in [Standstill::Stopped, Standstill::Suspended] {
            let mut world = GossipWorld::new(10, LAN, for_ms);
            world.run(3_000);
            // Process 4 receives the suspicion, but stalls before the refutation.
            let incarnation = world.processes[7].detector.incarnation();
            world.claim(1, 7, PeerState::Suspect, incarnation);
            world.halt(4, how, for_ms);
            world.run(for_ms + 10_000);
            let is_false = |seen: &&Observation| {
                seen.subject != 4 && (seen.subject != 7 || seen.now == PeerState::Dead)
            };
            assert_eq!(world.observations.iter().find(is_false), None, "{how:?} {for_ms} ms");
            assert!(world.is_whole(), "{how:?} {for_ms} ms");
        }
    }
}

#[test]
fn slow_processes_and_a_bad_network_kill_nobody() {
    let mut world = GossipWorld::new(30, LAN, 1);
    world.loss_per_mille = 200;
    world.run(30_000);
    assert!(world.count(PeerState::Suspect) > 100, "too few suspicions from packet loss");
    assert_eq!(world.count(PeerState::Dead), 0);

    let mut world = GossipWorld::new(30, LAN, 2);
    for _ in 0..12 {
        (0..15).for_each(|process| world.halt(process, Standstill::Offline, 2_000));
        world.run(3_000);
    }
    assert!(world.count(PeerState::Suspect) > 100, "too few suspicions from slow processes");
    assert_eq!(world.count(PeerState::Dead), 0);
}
