//! Tests of joins, departures, restarts and recovery from partitions.

use super::simulator::{GossipSimulator, LAN};
use crate::gossip::{Departure, GossipInput, ListedHost, OwnListing, PeerState};

#[test]
fn new_peer_joins_fifty_without_suspicions() {
    let mut sim = GossipSimulator::new(50, LAN, 1);
    sim.run(10_000);
    sim.start(50);
    sim.run_until(3 * LAN.interval_ms, "joining", GossipSimulator::is_converged);
    sim.run(10_000);
    assert_eq!(sim.count(PeerState::Suspect), 0);
}

#[test]
fn three_hundred_peers_join_concurrently() {
    let mut sim = GossipSimulator::new(3, LAN, 1);
    sim.run(3_000);
    (3..303).for_each(|process| sim.start(process));
    sim.run_until(3 * LAN.interval_ms, "joining", GossipSimulator::is_converged);
    sim.run(2_000);
    assert_eq!(sim.count(PeerState::Suspect), 0);
}

#[test]
fn views_converge_after_partition_heals() {
    for (hosts, parts) in [(12, 2), (12, 3), (3, 3), (5, 5)] {
        let mut sim = GossipSimulator::new(hosts, LAN, 1);
        sim.run(3_000);
        (0..hosts).for_each(|process| sim.partitions[process] = process % parts);
        sim.run(600_000);
        assert_eq!(sim.processes[0].detector.state_of("n1"), Some(PeerState::Dead));
        sim.partitions.fill(0);
        sim.run_until(10_000, "healing", GossipSimulator::is_converged);
    }
}

/// Checks that every other process observed the restart as exactly one `Dead`, then one `Alive`.
fn check_restart(sim: &mut GossipSimulator, process: usize) {
    sim.run_until(2 * LAN.interval_ms, "restarting", |sim| {
        sim.all_see(&[process], PeerState::Alive)
    });
    sim.run(40_000);
    for observer in (0..sim.processes.len()).filter(|observer| *observer != process) {
        let seen: Vec<PeerState> = sim
            .observations
            .iter()
            .filter(|seen| (seen.observer, seen.subject) == (observer, process))
            .map(|seen| seen.new)
            .filter(|state| *state != PeerState::Suspect)
            .collect();
        assert_eq!(seen, [PeerState::Dead, PeerState::Alive]);
    }
}

#[test]
fn restart_is_reported_as_dead_then_alive() {
    for down_ms in [300, 3_000, 30_000] {
        let mut sim = GossipSimulator::new(20, LAN, down_ms);
        sim.run(3_000);
        sim.crash(3);
        sim.run(down_ms);
        sim.start(3);
        check_restart(&mut sim, 3);
    }
}

#[test]
fn restart_with_stale_session_id_recovers() {
    for session in [0, 4 << 24] {
        let mut sim = GossipSimulator::new(20, LAN, 1);
        sim.run(3_000);
        sim.crash(3);
        sim.run(12_000);
        assert!(sim.all_see(&[3], PeerState::Dead));
        let entry = sim.next_entry(3);
        sim.start_as(3, &ListedHost { session, ..entry.clone() }, entry);
        check_restart(&mut sim, 3);
    }
}

#[test]
fn graceful_leave_is_not_reported_as_dead() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.run(3_000);
    sim.input(3, GossipInput::Leave);
    sim.crash(3);
    sim.run_until(2_000, "leaving", |sim| sim.all_see(&[3], PeerState::Left));
    sim.end_session(3, Departure::Closed);
    sim.run(60_000);
    assert_eq!(sim.observations.len(), 4, "{:?}", sim.observations);
    // After an hour, the peer is removed from the table.
    sim.run(3_600_000);
    assert_eq!(sim.processes[0].detector.state_of("n3"), None);
    assert_eq!(sim.processes[0].detector.peers(0).len(), 3);
}

#[test]
fn session_that_is_delisted_twice_frees_its_index_once() {
    let mut sim = GossipSimulator::new(2, LAN, 1);
    let entry = sim.directory.hosts[1].clone();
    sim.end_session(1, Departure::Closed);
    sim.run(1_000);
    sim.start_as(1, &entry, entry.clone());
    sim.run(1_000);
    sim.end_session(1, Departure::Closed);
    sim.crash(1);
    sim.run(3_700_000);
    sim.start(2);
    sim.start(3);
    sim.run(1_000);
    let peers = sim.processes[0].detector.peers(0);
    assert_eq!(peers.iter().map(|peer| &peer.name).collect::<Vec<_>>(), ["n2", "n3"]);
}

#[test]
fn session_end_is_reported_before_probes_fail() {
    for (departure, state) in
        [(Departure::Closed, PeerState::Left), (Departure::Expired, PeerState::Dead)]
    {
        let mut sim = GossipSimulator::new(5, LAN, 1);
        sim.run(3_000);
        sim.end_session(3, departure);
        sim.crash(3);
        sim.run(200);
        assert!(sim.all_see(&[3], state));
        sim.run(30_000);
        assert_eq!(sim.observations.len(), 4, "{:?}", sim.observations);
    }
}

#[test]
fn newer_process_replaces_one_with_the_same_name() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.run(3_000);
    let mut entry = sim.next_entry(3);
    entry.address = "n4:2".into();
    sim.directory.hosts[3] = entry;
    sim.directory.rev += 1;
    let directory = sim.directory.clone();
    (0..5).for_each(|process| sim.input(process, GossipInput::Directory(&directory)));
    assert_eq!(sim.processes[3].detector.listing(), OwnListing::Replaced);
    let sent = sim.processes[3].messages;
    sim.run(5_000);
    assert_eq!(sim.processes[3].messages, sent, "a replaced process must not send");
}
