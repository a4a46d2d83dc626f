//! Tests of merging gossip updates, including false ones.

use proptest::prelude::*;

use super::rig::{GossipWorld, LAN};
use crate::membership::message::{MessageHead, MessageKind, MessageWriter, PeerClaim};
use crate::membership::{
    Detector, Directory, GossipInput, GossipRejection, ListedHost, MESSAGE_MAX, PeerState,
    sample_messages, survive_message,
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
    detector.on(0, GossipInput::Directory(&directory));
    detector
}

fn gossip(sender: &str, incarnation: u64, claims: &[PeerClaim<'_>]) -> Vec<u8> {
    let mut writer = MessageWriter::new(&MessageHead {
        kind: MessageKind::Gossip,
        sender,
        incarnation,
        rev: 1,
        number: 0,
        target: "",
    });
    assert!(claims.iter().all(|claim| writer.claim(claim)));
    writer.finish()
}

fn claim(name: &str, state: PeerState, incarnation: u64) -> PeerClaim<'_> {
    let accuser = if state == PeerState::Suspect { "a" } else { "" };
    PeerClaim { name, state, incarnation, accuser }
}

proptest! {
    // I-28.
    #[test]
    fn claims_give_the_same_table_in_any_order_however_often(
        claims in proptest::collection::vec((0..3usize, 0..4usize, 0..3u64), 1..12),
        again in proptest::collection::vec(any::<prop::sample::Index>(), 0..12),
        keys in proptest::collection::vec(any::<u32>(), 24),
    ) {
        let tell = |claims: &[(usize, usize, u64)]| {
            let mut detector = detector();
            for (peer, state, incarnation) in claims {
                let claim = claim(["b", "c", "d"][*peer], STATES[*state], (1 << 20) + incarnation);
                detector.on(0, GossipInput::Message(&gossip("a", 1 << 20, &[claim])));
            }
            let peers = detector.peers(0).into_iter();
            peers.map(|peer| (peer.name, peer.incarnation, peer.state)).collect::<Vec<_>>()
        };
        let repeated = again.iter().map(|index| *index.get(&claims));
        let mut other: Vec<_> = claims.iter().copied().chain(repeated).zip(keys).collect();
        other.sort_by_key(|(_, key)| *key);
        let other: Vec<_> = other.into_iter().map(|(claim, _)| claim).collect();
        prop_assert_eq!(tell(&claims), tell(&other));
    }

    #[test]
    fn any_bytes_are_decoded_or_refused(
        sample in any::<prop::sample::Index>(),
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        rest in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut bytes = sample.get(&sample_messages()).clone();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        survive_message(&bytes);
        bytes.extend(rest);
        survive_message(&bytes);
        detector().on(0, GossipInput::Message(&bytes));
    }
}

#[test]
fn no_number_evicts_a_peer() {
    let mut world = GossipWorld::new(5, LAN, 1);
    world.run(3_000);
    let next_life = world.processes[3].detector.incarnation() + (1 << 20);
    for incarnation in [next_life - 2, next_life - 1, next_life, (1 << 62) - 1, 1 << 62, u64::MAX] {
        for state in STATES {
            world.claim(1, 3, state, incarnation);
            world.run_until(3_000, "refuting", |w| w.all_see(&[3], PeerState::Alive));
        }
    }
    assert_eq!(world.processes[3].detector.incarnation(), next_life - 1);
    world.run(30_000);
    assert!(world.is_whole());
    // A new session gets a fresh incarnation range, so failures are detected again.
    world.crash(3);
    world.start(3);
    world.run(1_000);
    world.crash(3);
    world.run_until(7_000, "a crash", |w| w.all_see(&[3], PeerState::Dead));
}

#[test]
fn strangers_and_former_lives_are_not_heard() {
    let mut detector = detector();
    let dead = [claim("b", PeerState::Dead, 1 << 20)];
    let mut tell = |message: &[u8]| {
        let outputs = detector.on(0, GossipInput::Message(message));
        (outputs.rejected, outputs.changes.len())
    };
    assert_eq!(tell(&gossip("x", 1 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(tell(&gossip("own", 9 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(tell(&gossip("a", 2 << 20, &dead)), (vec![GossipRejection::Unlisted], 0));
    assert_eq!(tell(&gossip("a", 7, &dead)), (vec![GossipRejection::Former], 0));
    assert_eq!(tell(&gossip("a", 1 << 62, &dead)), (vec![GossipRejection::Malformed], 0));
    assert_eq!(tell(b"?"), (vec![GossipRejection::Malformed], 0));
    assert_eq!(tell(&gossip("a", 1 << 20, &[claim("x", PeerState::Dead, 5)])), (vec![], 0));
    assert_eq!(tell(&gossip("a", 1 << 20, &dead)), (vec![], 1));
    assert_eq!(detector.skipped_claims(), 1);
}

#[test]
fn a_message_has_room_for_some_claims_and_no_more() {
    let long = "n".repeat(64);
    let suspect =
        PeerClaim { name: &long, state: PeerState::Suspect, incarnation: 1, accuser: &long };
    let mut writer = MessageWriter::new(&MessageHead {
        kind: MessageKind::Ping,
        sender: &long,
        incarnation: 1,
        rev: 1,
        number: 1,
        target: &long,
    });
    let count = (0..99).take_while(|_| writer.claim(&suspect)).count();
    assert_eq!(count, 7);
    let message = writer.finish();
    assert!(message.len() <= MESSAGE_MAX);
    survive_message(&message);
}

#[test]
fn a_newer_directory_of_the_peers_is_asked_for_after_an_interval() {
    let mut detector = detector();
    let mut message = gossip("a", 1 << 20, &[]);
    let rev_at = message.len() - 1 - 4 - 8;
    message[rev_at] = 2;
    detector.on(0, GossipInput::Message(&message));
    let mut asked = Vec::new();
    while let Some(due_ms) = detector.next_deadline_ms().filter(|due_ms| *due_ms < 5_000) {
        if detector.on(due_ms, GossipInput::Deadline).is_behind {
            asked.push(due_ms);
        }
    }
    assert_eq!(asked.len(), 1);
    assert!((1_000..3_000).contains(&asked[0]), "{asked:?}");
}
