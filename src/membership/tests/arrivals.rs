//! Tests of joins, departures, restarts and recovery from partitions.

use super::rig::{GossipWorld, LAN};
use crate::membership::{Departure, GossipInput, ListedHost, OwnListing, PeerState};

#[test]
fn a_newcomer_and_fifty_quiet_peers_know_each_other_at_once() {
    let mut world = GossipWorld::new(50, LAN, 1);
    world.run(10_000);
    world.start(50);
    world.run_until(3 * LAN.interval_ms, "joining", GossipWorld::is_whole);
    world.run(10_000);
    assert_eq!(world.count(PeerState::Suspect), 0);
}

// F41.
#[test]
fn three_hundred_join_at_once() {
    let mut world = GossipWorld::new(3, LAN, 1);
    world.run(3_000);
    (3..303).for_each(|process| world.start(process));
    world.run_until(3 * LAN.interval_ms, "joining", GossipWorld::is_whole);
    world.run(2_000);
    assert_eq!(world.count(PeerState::Suspect), 0);
}

// I-28, F38.
#[test]
fn a_network_in_parts_is_whole_soon_after_it_heals() {
    for (hosts, parts) in [(12, 2), (12, 3), (3, 3), (5, 5)] {
        let mut world = GossipWorld::new(hosts, LAN, 1);
        world.run(3_000);
        (0..hosts).for_each(|process| world.groups[process] = process % parts);
        world.run(600_000);
        assert_eq!(world.processes[0].detector.state_of("n1"), Some(PeerState::Dead));
        world.groups.fill(0);
        world.run_until(10_000, "healing", GossipWorld::is_whole);
    }
}

/// Checks that every other process observed the restart as exactly one `Dead`, then one `Alive`.
fn check_restart(world: &mut GossipWorld, process: usize) {
    world.run_until(2 * LAN.interval_ms, "restarting", |w| w.all_see(&[process], PeerState::Alive));
    world.run(40_000);
    for observer in (0..world.processes.len()).filter(|observer| *observer != process) {
        let seen: Vec<PeerState> = world
            .observations
            .iter()
            .filter(|seen| (seen.observer, seen.subject) == (observer, process))
            .map(|seen| seen.now)
            .filter(|state| *state != PeerState::Suspect)
            .collect();
        assert_eq!(seen, [PeerState::Dead, PeerState::Alive]);
    }
}

// F37.
#[test]
fn a_restart_is_a_death_and_a_new_life() {
    for down_ms in [300, 3_000, 30_000] {
        let mut world = GossipWorld::new(20, LAN, down_ms);
        world.run(3_000);
        world.crash(3);
        world.run(down_ms);
        world.start(3);
        check_restart(&mut world, 3);
    }
}

#[test]
fn a_restart_under_an_old_number_is_no_death_for_ever() {
    for session in [0, 4 << 24] {
        let mut world = GossipWorld::new(20, LAN, 1);
        world.run(3_000);
        world.crash(3);
        world.run(12_000);
        assert!(world.all_see(&[3], PeerState::Dead));
        let row = world.next_row(3);
        world.start_as(3, &ListedHost { session, ..row.clone() }, row);
        check_restart(&mut world, 3);
    }
}

#[test]
fn who_leaves_has_left_and_does_not_die() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.run(3_000);
    world.input(3, GossipInput::Leave);
    world.crash(3);
    world.run_until(2_000, "leaving", |w| w.all_see(&[3], PeerState::Left));
    world.end_session(3, Departure::Closed);
    world.run(60_000);
    assert_eq!(world.observations.len(), 4, "{:?}", world.observations);
    // After an hour, the peer is removed from the table.
    world.run(3_600_000);
    assert_eq!(world.processes[0].detector.state_of("n3"), None);
    assert_eq!(world.processes[0].detector.peers(0).len(), 3);
}

#[test]
fn session_that_is_delisted_twice_frees_its_index_once() {
    let mut world = GossipWorld::new(2, LAN, 1);
    let row = world.directory.hosts[1].clone();
    world.end_session(1, Departure::Closed);
    world.run(1_000);
    world.start_as(1, &row, row.clone());
    world.run(1_000);
    world.end_session(1, Departure::Closed);
    world.crash(1);
    world.run(3_700_000);
    world.start(2);
    world.start(3);
    world.run(1_000);
    let peers = world.processes[0].detector.peers(0);
    assert_eq!(peers.iter().map(|peer| &peer.name).collect::<Vec<_>>(), ["n2", "n3"]);
}

#[test]
fn the_ledger_ends_what_gossip_has_not_noticed() {
    for (end, state) in [(Departure::Closed, PeerState::Left), (Departure::RanOut, PeerState::Dead)]
    {
        let mut world = GossipWorld::new(5, LAN, 1);
        world.run(3_000);
        world.end_session(3, end);
        world.crash(3);
        world.run(200);
        assert!(world.all_see(&[3], state));
        world.run(30_000);
        assert_eq!(world.observations.len(), 4, "{:?}", world.observations);
    }
}

#[test]
fn of_two_processes_with_one_name_the_later_is_heard() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.run(3_000);
    let mut row = world.next_row(3);
    row.address = "n4:2".into();
    world.directory.hosts[3] = row;
    world.directory.rev += 1;
    let directory = world.directory.clone();
    (0..5).for_each(|process| world.input(process, GossipInput::Directory(&directory)));
    assert_eq!(world.processes[3].detector.listing(), OwnListing::Replaced);
    let sent = world.processes[3].messages;
    world.run(5_000);
    assert_eq!(world.processes[3].messages, sent, "a replaced process must not send");
}
