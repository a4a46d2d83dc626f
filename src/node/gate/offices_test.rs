//! Virtual-time tests of leases that their owner activates or declines.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::{Gate, GateRegistry};
use crate::base::{Config, Key, NodeId, SeededRng, Status, Token, VirtualClock};
use crate::engine::{Engine, RaftEngine, RaftOptions};
use crate::gate::Verdict;
use crate::node::{Env, LockOptions, Node, Session};
use crate::store::crash_disk::{CrashDisk, DiskFault};
use crate::waiting::wait_until;

const TTL: Duration = Duration::from_secs(2);
const SOON: Duration = Duration::from_secs(60);

struct Rig {
    node: Node,
    clock: VirtualClock,
}

impl Rig {
    fn new() -> Rig {
        let clock = VirtualClock::new(1_000_000_000_000);
        let node = Node::open_with(&config(), env(&clock)).unwrap();
        Rig { node, clock }
    }

    fn pass(&self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.clock.advance(10_000_000);
            self.node.step();
        }
    }

    fn gate(&self) -> (Gate, Receiver<Token>) {
        let gate = self.node.gate("g1", &Config::new()).unwrap();
        let elected = campaign(&gate);
        self.pass(10);
        (gate, elected)
    }

    fn peer(&self) -> Session {
        self.node.open_session("peer", Duration::from_secs(600)).unwrap()
    }
}

fn config() -> Config {
    let mut config = Config::new();
    config.set("delivery", "fd").unwrap();
    config
}

fn env(clock: &VirtualClock) -> Env {
    Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(7)), manual: true }
}

/// Returns the gate's lease key, a reserved name that hosts cannot lock.
fn key(gate: &Gate) -> Key {
    Key::new(format!("tenure/test/{}", gate.name()).as_bytes()).unwrap()
}

fn campaign(gate: &Gate) -> Receiver<Token> {
    let (tell, told) = mpsc::channel();
    gate.campaign(key(gate), TTL, b"", Arc::new(move |token| tell.send(token).unwrap())).unwrap();
    told
}

fn asks(peer: &Session, gate: &Gate) -> Receiver<Token> {
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |answer: crate::base::Result<Token>| _ = tell.send(answer.unwrap()));
    peer.ask(vec![key(gate)], &LockOptions::default(), None, done).unwrap();
    told
}

#[test]
fn an_office_opens_its_gate_only_when_it_is_assumed() {
    let rig = Rig::new();
    let (gate, elected) = rig.gate();
    let token = elected.try_recv().unwrap();
    rig.pass(5_000);
    assert!(gate.enter().is_err(), "renewals do not open the gate");
    assert_eq!((gate.office(), elected.try_recv().ok()), (Some(token), None));
    let other = gate.assume_office(Token(token.0 + 1)).unwrap_err();
    assert_eq!(other.status(), Status::NotHolder);
    gate.assume_office(token).unwrap();
    rig.pass(5_000);
    let permit = gate.enter().unwrap();
    assert_eq!((permit.epoch(), permit.finish()), (token.0, Verdict::Held));
    gate.decline_office(token, SOON);
    assert_eq!(gate.office(), Some(token), "an active lease cannot be declined");
}

#[test]
fn a_declined_office_is_left_to_others_for_a_while() {
    let rig = Rig::new();
    let (gate, elected) = rig.gate();
    let (peer, first) = (rig.peer(), elected.try_recv().unwrap());
    gate.decline_office(first, Duration::from_secs(10));
    assert_eq!(gate.assume_office(first).unwrap_err().status(), Status::NotHolder);
    let theirs = asks(&peer, &gate).try_recv().unwrap();
    peer.release(key(&gate).as_bytes(), theirs).unwrap();
    rig.pass(9_900);
    assert_eq!((gate.office(), elected.try_recv().ok()), (None, None));
    rig.pass(1_000);
    assert!(elected.try_recv().unwrap() > theirs);
}

// I-21.
#[test]
fn a_withdrawn_office_stays_until_the_last_write_has_finished() {
    let rig = Rig::new();
    let (gate, elected) = rig.gate();
    gate.assume_office(elected.try_recv().unwrap()).unwrap();
    let theirs = asks(&rig.peer(), &gate);
    let permit = gate.enter().unwrap();
    gate.withdraw();
    assert!(gate.enter().is_err() && gate.office().is_none());
    rig.pass(20);
    assert!(theirs.try_recv().is_err(), "a write is in flight");
    assert_eq!(permit.finish(), Verdict::Uncertain);
    rig.pass(20);
    let theirs = theirs.try_recv().unwrap();
    rig.pass(5_000);
    assert!(elected.try_recv().is_err(), "the campaign has stopped");
    let again = campaign(&gate);
    rig.pass(10);
    rig.node.session().force_release(key(&gate).as_bytes(), Duration::ZERO).unwrap();
    let token = again.try_recv().unwrap();
    assert!(token > theirs);
    gate.assume_office(token).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
}

#[test]
fn an_office_that_was_withdrawn_can_be_campaigned_for_at_once() {
    let rig = Rig::new();
    let (gate, elected) = rig.gate();
    let first = elected.try_recv().unwrap();
    gate.assume_office(first).unwrap();
    let permit = gate.enter().unwrap();
    gate.withdraw();
    let again = campaign(&gate);
    rig.pass(20);
    assert!(again.try_recv().is_err());
    drop(permit);
    rig.pass(20);
    assert!(again.try_recv().unwrap() > first);
}

// I-21.
#[test]
fn whoever_hands_its_office_over_can_be_elected_again() {
    let rig = Rig::new();
    let (gate, elected) = rig.gate();
    let first = elected.try_recv().unwrap();
    gate.assume_office(first).unwrap();
    assert_eq!(gate.hand_office_to("peer", SOON).unwrap_err().status(), Status::Unavailable);
    assert!(gate.enter().is_ok(), "the gate was not drained");
    let peer = rig.peer();
    let theirs = asks(&peer, &gate);
    gate.hand_office_to("peer", SOON).unwrap();
    let theirs = theirs.try_recv().unwrap();
    rig.pass(5_000);
    assert!(gate.enter().is_err() && elected.try_recv().is_err());
    peer.release(key(&gate).as_bytes(), theirs).unwrap();
    let second = elected.try_recv().unwrap();
    assert!(second > theirs);
    gate.assume_office(second).unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), second.0);
}

#[test]
fn each_grant_after_a_loss_is_told_and_can_be_assumed_in_the_callback() {
    let rig = Rig::new();
    let gate = rig.node.gate("g1", &Config::new()).unwrap();
    let (tell, elected) = mpsc::channel();
    let own = Arc::new(OnceLock::new());
    let same = own.clone();
    let on_elected = Arc::new(move |token| {
        let gate: &Gate = same.get().unwrap();
        gate.assume_office(token).unwrap();
        tell.send(token).unwrap();
    });
    assert!(own.set(gate.clone()).is_ok());
    gate.campaign(key(&gate), TTL, b"", on_elected).unwrap();
    rig.pass(10);
    let first = elected.try_recv().unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), first.0);
    rig.clock.advance(30_000_000_000);
    assert!(gate.enter().is_err());
    rig.pass(3_000);
    let second = elected.try_recv().unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), second.0);
    assert!(second > first);
}

fn standalone_node(disk: &CrashDisk, clock: &VirtualClock) -> Node {
    let node = NodeId::new("n1").unwrap();
    let options = RaftOptions {
        cluster: "test".into(),
        node: node.clone(),
        member: None,
        first_token: 0,
        params: Default::default(),
        timing: Default::default(),
        timeout: SOON,
        segment_bytes: 1 << 20,
        snapshot_bytes: 8 << 20,
    };
    let engine = |sink| RaftEngine::open_in_memory((disk, 1), options, sink).map(Engine::boxed);
    Node::open_over(&config(), env(clock), |sink| Ok((engine(sink)?, node))).unwrap()
}

#[test]
fn a_thousand_offices_are_assumed_in_one_commit() {
    let (disk, clock) = (CrashDisk::new(1), VirtualClock::new(1_000_000_000_000));
    let node = standalone_node(&disk, &clock);
    let open = |n: u32| node.gate(&format!("g{n}"), &Config::new()).unwrap();
    let gates: Vec<_> = (0..1_001).map(open).collect();
    let campaigns: Vec<_> = gates.iter().map(campaign).collect();
    node.step();
    let tokens = campaigns.iter().map(|elected| elected.recv_timeout(SOON).unwrap());
    let offices: Vec<_> = gates.iter().cloned().zip(tokens).collect();
    let commits = |offices: &[(Gate, Token)]| {
        let before = disk.syncs("state.redb");
        let assumed = GateRegistry::assume_offices(offices);
        assert!(assumed.len() == offices.len() && assumed.iter().all(Result::is_ok));
        disk.syncs("state.redb") - before
    };
    let one = commits(&offices[..1]);
    assert!(one > 0);
    assert_eq!(commits(&offices[1..]), one);
    assert_eq!(commits(&offices), 0, "all epochs are stored");
    assert!(offices.iter().all(|(gate, token)| gate.check().unwrap() == token.0));
    node.close(SOON).unwrap();
}

#[test]
fn open_gate_is_refreshed_while_another_gate_waits_for_a_stalled_disk() {
    let (disk, clock) = (CrashDisk::new(1), VirtualClock::new(1_000_000_000_000));
    let node = standalone_node(&disk, &clock);
    let rig = Rig { node, clock };
    let [open, opening] = ["open", "opening"].map(|name| {
        let gate = rig.node.gate(name, &Config::new()).unwrap();
        let (sender, elected) = mpsc::channel();
        let on_grant = Arc::new(move |token| sender.send(token).unwrap());
        gate.campaign(key(&gate), Duration::from_secs(10), b"", on_grant).unwrap();
        rig.node.step();
        [(gate, elected.recv_timeout(SOON).unwrap())]
    });
    assert!(GateRegistry::assume_offices(&open)[0].is_ok());

    disk.set_stalled(true);
    let opener = std::thread::spawn(move || GateRegistry::assume_offices(&opening));
    wait_until("the epoch's sync stalls", || disk.stalled_syncs() > 0);
    let [(gate, token)] = open;
    for _ in 0..50 {
        rig.pass(100);
        assert_eq!(gate.check(), Ok(token.0));
    }
    disk.set_stalled(false);
    assert!(opener.join().unwrap()[0].is_ok());
}

#[test]
fn io_error_while_storing_an_epoch_poisons_the_node() {
    let (disk, clock) = (CrashDisk::new(1), VirtualClock::new(1_000_000_000_000));
    let node = standalone_node(&disk, &clock);
    let gate = node.gate("g", &Config::new()).unwrap();
    let elected = campaign(&gate);
    node.step();
    let lease = [(gate, elected.recv_timeout(SOON).unwrap())];
    (0..1_000).for_each(|n| disk.plan(n, DiskFault::Errno(libc::EIO)));
    assert!(GateRegistry::assume_offices(&lease)[0].is_err());
    node.step();
    assert_eq!(node.status().state, "poisoned");
}
