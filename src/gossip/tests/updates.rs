//! Tests of merging gossip updates, including false updates.
//!
//! An update reports a peer's state at one incarnation. Each session has its own range of 2^20
//! incarnations.

use proptest::prelude::*;

use super::simulator::{GossipSimulator, LAN};
use crate::gossip::message::{GossipHeader, GossipUpdate, MessageKind, MessageWriter};
use crate::gossip::{
    Detector, Directory, GossipInput, GossipRejection, ListedHost, MESSAGE_MAX, PeerState,
    fuzz_message, sample_messages,
};

const STATES: [PeerState; 4] =
    [PeerState::Alive, PeerState::Suspect, PeerState::Dead, PeerState::Left];

fn host(name: &str, session: u64) -> ListedHost {
    ListedHost { name: name.into(), address: format!("{name}:1"), session: session << 24 }
}

/// Returns a detector with peers `a` to `d`, each starting at incarnation 2^20.
fn detector() -> Detector {
    let own = host("own", 9);
    let hosts = ["a", "b", "c", "d"].map(|name| host(name, 1)).into_iter().chain([own.clone()]);
    let directory = Directory { rev: 1, hosts: hosts.collect(), ..Directory::default() };
    let mut detector = Detector::new(0, LAN, &own, 1);
    detector.handle(0, GossipInput::Directory(&directory));
    detector
}

fn gossip(sender: &str, incarnation: u64, updates: &[GossipUpdate<'_>]) -> Vec<u8> {
    let mut writer = MessageWriter::new(&GossipHeader {
        kind: MessageKind::Gossip,
        sender,
        incarnation,
        rev: 1,
        seq: 0,
        target: "",
    });
    assert!(updates.iter().all(|update| writer.update(update)));
    writer.finish()
}

fn update(name: &str, state: PeerState, incarnation: u64) -> GossipUpdate<'_> {
    let accuser = if state == PeerState::Suspect { "a" } else { "" };
    GossipUpdate { name, state, incarnation, accuser }
}

proptest! {
    #[test]
    fn merging_is_commutative_and_idempotent(
        updates in proptest::collection::vec((0..3usize, 0..4usize, 0..3u64), 1..12),
        duplicates in proptest::collection::vec(any::<prop::sample::Index>(), 0..12),
        keys in proptest::collection::vec(any::<u32>(), 24),
    ) {
        let deliver = |updates: &[(usize, usize, u64)]| {
            let mut detector = detector();
            for (peer, state, incarnation) in updates {
                let name = ["b", "c", "d"][*peer];
                let update = update(name, STATES[*state], (1 << 20) + incarnation);
                detector.handle(0, GossipInput::Message(&gossip("a", 1 << 20, &[update])));
            }
            let peers = detector.peers(0).into_iter();
            peers.map(|peer| (peer.name, peer.incarnation, peer.state)).collect::<Vec<_>>()
        };
        let repeated = duplicates.iter().map(|index| *index.get(&updates));
        let mut other: Vec<_> = updates.iter().copied().chain(repeated).zip(keys).collect();
        other.sort_by_key(|(_, key)| *key);
        let other: Vec<_> = other.into_iter().map(|(update, _)| update).collect();
        prop_assert_eq!(deliver(&updates), deliver(&other));
    }

    #[test]
    fn decoder_never_panics(
        sample in any::<prop::sample::Index>(),
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        rest in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut bytes = sample.get(&sample_messages()).clone();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        fuzz_message(&bytes);
        bytes.extend(rest);
        fuzz_message(&bytes);
        detector().handle(0, GossipInput::Message(&bytes));
    }
}

#[test]
fn forged_incarnation_cannot_evict_a_live_peer() {
    let mut sim = GossipSimulator::new(5, LAN, 1);
    sim.run(3_000);
    let next_range = sim.processes[3].detector.incarnation() + (1 << 20);
    for incarnation in
        [next_range - 2, next_range - 1, next_range, (1 << 62) - 1, 1 << 62, u64::MAX]
    {
        for state in STATES {
            sim.inject_update(1, 3, state, incarnation);
            sim.run_until(3_000, "refuting", |sim| sim.all_see(&[3], PeerState::Alive));
        }
    }
    assert_eq!(sim.processes[3].detector.incarnation(), next_range - 1);
    sim.run(30_000);
    assert!(sim.is_converged());
    // A new session gets a fresh incarnation range, so failures are detected again.
    sim.crash(3);
    sim.start(3);
    sim.run(1_000);
    sim.crash(3);
    sim.run_until(7_000, "a crash", |sim| sim.all_see(&[3], PeerState::Dead));
}

#[test]
fn unlisted_senders_and_old_sessions_are_ignored() {
    let mut detector = detector();
    let dead = [update("b", PeerState::Dead, 1 << 20)];
    let mut deliver = |message: &[u8]| {
        let outputs = detector.handle(0, GossipInput::Message(message));
        (outputs.rejected, outputs.changes.len())
    };
    assert_eq!(deliver(&gossip("x", 1 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(deliver(&gossip("own", 9 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(deliver(&gossip("a", 2 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(deliver(&gossip("a", 7, &dead)), (vec![GossipRejection::OldSession], 0));
    assert_eq!(deliver(&gossip("a", 1 << 62, &dead)), (vec![GossipRejection::Malformed], 0));
    assert_eq!(deliver(b"?"), (vec![GossipRejection::Malformed], 0));
    assert_eq!(deliver(&gossip("a", 1 << 20, &[update("x", PeerState::Dead, 5)])), (vec![], 0));
    assert_eq!(deliver(&gossip("a", 1 << 20, &dead)), (vec![], 1));
    assert_eq!(detector.skipped_updates(), 1);
}

#[test]
fn updates_are_limited_by_message_size() {
    let long = "n".repeat(64);
    let suspect =
        GossipUpdate { name: &long, state: PeerState::Suspect, incarnation: 1, accuser: &long };
    let mut writer = MessageWriter::new(&GossipHeader {
        kind: MessageKind::Ping,
        sender: &long,
        incarnation: 1,
        rev: 1,
        seq: 1,
        target: &long,
    });
    let count = (0..99).take_while(|_| writer.update(&suspect)).count();
    assert_eq!(count, 7);
    let message = writer.finish();
    assert!(message.len() <= MESSAGE_MAX);
    fuzz_message(&message);
}

#[test]
fn newer_directory_is_fetched_after_one_interval() {
    let mut detector = detector();
    let mut message = gossip("a", 1 << 20, &[]);
    let rev_at = message.len() - 1 - 4 - 8;
    message[rev_at] = 2;
    detector.handle(0, GossipInput::Message(&message));
    let mut fetches = Vec::new();
    while let Some(due_ms) = detector.next_deadline_ms().filter(|due_ms| *due_ms < 5_000) {
        if detector.handle(due_ms, GossipInput::Deadline).is_directory_stale {
            fetches.push(due_ms);
        }
    }
    assert_eq!(fetches.len(), 1);
    assert!((1_000..3_000).contains(&fetches[0]), "{fetches:?}");
}
