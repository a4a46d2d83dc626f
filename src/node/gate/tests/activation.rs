//! Virtual-time tests of gates that do not open automatically when they are granted their lease.
//! The gate's owner must first activate the lease, which persists the epoch and opens the gate.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::base::{Config, Key, NodeId, SeededRng, Status, Token, VirtualClock};
use crate::engine::{Engine, RaftEngine, RaftOptions};
use crate::gate::Verdict;
use crate::node::gate::{Gate, GateRegistry};
use crate::node::{Env, LockOptions, Node, Session};
use crate::store::crash_disk::{CrashDisk, DiskFault};
use crate::waiting::wait_until;

const TTL: Duration = Duration::from_secs(2);
/// TTL for tests on the Raft engine, which expires leases in real time. The test nodes have no
/// background thread to renew leases, so the TTL must outlast the test.
const LONG_TTL: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(60);

struct GateFixture {
    node: Node,
    clock: VirtualClock,
}

impl GateFixture {
    fn new() -> GateFixture {
        let clock = VirtualClock::new(1_000_000_000_000);
        let node = Node::open_with(&config(), env(&clock)).unwrap();
        GateFixture { node, clock }
    }

    fn advance(&self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.clock.advance(10_000_000);
            self.node.step();
        }
    }

    fn gate(&self) -> (Gate, Receiver<Token>) {
        let gate = self.node.gate("g1", &Config::new()).unwrap();
        let elected = campaign(&gate);
        self.advance(10);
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
fn lease_key(gate: &Gate) -> Key {
    Key::new(format!("tenure/test/{}", gate.name()).as_bytes()).unwrap()
}

fn campaign(gate: &Gate) -> Receiver<Token> {
    campaign_with_ttl(gate, TTL)
}

fn campaign_with_ttl(gate: &Gate, ttl: Duration) -> Receiver<Token> {
    let (sender, receiver) = mpsc::channel();
    gate.campaign_for_group(
        lease_key(gate),
        ttl,
        b"",
        Arc::new(move |token| sender.send(token).unwrap()),
    )
    .unwrap();
    receiver
}

fn request_lease(peer: &Session, gate: &Gate) -> Receiver<Token> {
    let (sender, receiver) = mpsc::channel();
    let done = Box::new(move |result: crate::base::Result<Token>| _ = sender.send(result.unwrap()));
    peer.request_locks(vec![lease_key(gate)], &LockOptions::default(), None, done).unwrap();
    receiver
}

#[test]
fn gate_opens_only_after_lease_activation() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    let token = elected.try_recv().unwrap();
    fixture.advance(5_000);
    assert!(gate.enter().is_err(), "renewals do not open the gate");
    assert_eq!((gate.lease_token(), elected.try_recv().ok()), (Some(token), None));
    let other = gate.activate_lease(Token(token.0 + 1)).unwrap_err();
    assert_eq!(other.status(), Status::NotHolder);
    gate.activate_lease(token).unwrap();
    fixture.advance(5_000);
    let permit = gate.enter().unwrap();
    assert_eq!((permit.epoch(), permit.finish()), (token.0, Verdict::Held));
}

#[test]
fn drain_keeps_the_lease_until_it_is_released() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    let first = elected.try_recv().unwrap();
    gate.activate_lease(first).unwrap();
    let (peer, write) = (fixture.peer(), gate.enter().unwrap());
    let peer_grant = request_lease(&peer, &gate);
    gate.begin_drain().unwrap();
    assert!(gate.enter().is_err());
    assert_eq!(gate.wait_idle(Duration::ZERO).unwrap_err().status(), Status::Timeout);
    assert_eq!(write.finish(), Verdict::Held);
    gate.wait_idle(TIMEOUT).unwrap();
    gate.cancel_drain().unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), first.0, "a completed drain can be cancelled");
    assert!(peer_grant.try_recv().is_err());

    gate.begin_drain().unwrap();
    gate.wait_idle(TIMEOUT).unwrap();
    gate.release_drained().unwrap();
    fixture.advance(100);
    peer.release(lease_key(&gate).as_bytes(), peer_grant.try_recv().unwrap()).unwrap();
    fixture.advance(100);
    let second = elected.try_recv().unwrap();
    gate.activate_lease(second).unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), second.0, "the gate has continued to campaign");
}

#[test]
fn withdrawn_lease_is_held_until_last_write_finishes() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    gate.activate_lease(elected.try_recv().unwrap()).unwrap();
    let peer_grant = request_lease(&fixture.peer(), &gate);
    let permit = gate.enter().unwrap();
    gate.withdraw();
    assert!(gate.enter().is_err() && gate.lease_token().is_none());
    fixture.advance(20);
    assert!(peer_grant.try_recv().is_err(), "a write is in flight");
    assert_eq!(permit.finish(), Verdict::Uncertain);
    fixture.advance(20);
    let peer_grant = peer_grant.try_recv().unwrap();
    fixture.advance(5_000);
    assert!(elected.try_recv().is_err(), "the campaign has stopped");
    let second_campaign = campaign(&gate);
    fixture.advance(10);
    fixture.node.session().force_release(lease_key(&gate).as_bytes(), Duration::ZERO).unwrap();
    let token = second_campaign.try_recv().unwrap();
    assert!(token > peer_grant);
    gate.activate_lease(token).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
}

#[test]
fn abandoned_lease_is_released_although_a_write_is_in_flight() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    gate.activate_lease(elected.try_recv().unwrap()).unwrap();
    let peer_grant = request_lease(&fixture.peer(), &gate);
    let permit = gate.enter().unwrap();
    gate.abandon();
    fixture.advance(20);
    peer_grant.try_recv().unwrap();
    assert_eq!(permit.finish(), Verdict::Uncertain);
}

#[test]
fn campaign_can_restart_immediately_after_withdrawal() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    let first = elected.try_recv().unwrap();
    gate.activate_lease(first).unwrap();
    let permit = gate.enter().unwrap();
    gate.withdraw();
    let second_campaign = campaign(&gate);
    fixture.advance(20);
    assert!(second_campaign.try_recv().is_err());
    drop(permit);
    fixture.advance(20);
    assert!(second_campaign.try_recv().unwrap() > first);
}

#[test]
fn former_holder_can_be_reelected_after_a_drain() {
    let fixture = GateFixture::new();
    let (gate, elected) = fixture.gate();
    let first = elected.try_recv().unwrap();
    gate.activate_lease(first).unwrap();
    let peer = fixture.peer();
    let peer_grant = request_lease(&peer, &gate);
    gate.release_drained().unwrap();
    fixture.advance(20);
    let peer_grant = peer_grant.try_recv().unwrap();
    fixture.advance(5_000);
    assert!(gate.enter().is_err() && elected.try_recv().is_err());
    peer.release(lease_key(&gate).as_bytes(), peer_grant).unwrap();
    let second = elected.try_recv().unwrap();
    assert!(second > peer_grant);
    gate.activate_lease(second).unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), second.0);
}

#[test]
fn each_grant_is_reported_and_can_be_activated_in_callback() {
    let fixture = GateFixture::new();
    let gate = fixture.node.gate("g1", &Config::new()).unwrap();
    let (sender, elected) = mpsc::channel();
    let gate_slot = Arc::new(OnceLock::new());
    let callback_slot = gate_slot.clone();
    let on_elected = Arc::new(move |token| {
        let gate: &Gate = callback_slot.get().unwrap();
        gate.activate_lease(token).unwrap();
        sender.send(token).unwrap();
    });
    assert!(gate_slot.set(gate.clone()).is_ok());
    gate.campaign_for_group(lease_key(&gate), TTL, b"", on_elected).unwrap();
    fixture.advance(10);
    let first = elected.try_recv().unwrap();
    assert_eq!(gate.enter().unwrap().epoch(), first.0);
    fixture.clock.advance(30_000_000_000);
    assert!(gate.enter().is_err());
    fixture.advance(3_000);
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
        previous_last_token: 0,
        is_temporary: false,
        params: Default::default(),
        timing: Default::default(),
        timeout: TIMEOUT,
        segment_bytes: 1 << 20,
        snapshot_bytes: 8 << 20,
    };
    let engine = |sink| RaftEngine::open_in_memory((disk, 1), options, sink).map(Engine::boxed);
    let mut config = config();
    config.set("session_ttl_ms", &LONG_TTL.as_millis().to_string()).unwrap();
    Node::open_with_engine(&config, env(clock), |sink| Ok((engine(sink)?, node))).unwrap()
}

#[test]
fn thousand_leases_are_activated_in_one_commit() {
    let (disk, clock) = (CrashDisk::new(1), VirtualClock::new(1_000_000_000_000));
    let node = standalone_node(&disk, &clock);
    let open = |n: u32| node.gate(&format!("g{n}"), &Config::new()).unwrap();
    let gates: Vec<_> = (0..1_001).map(open).collect();
    let campaigns: Vec<_> = gates.iter().map(|gate| campaign_with_ttl(gate, LONG_TTL)).collect();
    node.step();
    let tokens = campaigns.iter().map(|elected| elected.recv_timeout(TIMEOUT).unwrap());
    let leases: Vec<_> = gates.iter().cloned().zip(tokens).collect();
    let count_syncs = |leases: &[(Gate, Token)]| {
        let before = disk.syncs("state.redb");
        let results = GateRegistry::activate_leases(leases);
        assert!(results.len() == leases.len() && results.iter().all(Result::is_ok));
        disk.syncs("state.redb") - before
    };
    let syncs_per_commit = count_syncs(&leases[..1]);
    assert!(syncs_per_commit > 0);
    assert_eq!(count_syncs(&leases[1..]), syncs_per_commit);
    assert_eq!(count_syncs(&leases), 0, "all epochs are stored");
    assert!(leases.iter().all(|(gate, token)| gate.check().unwrap() == token.0));
    node.close(TIMEOUT).unwrap();
}

#[test]
fn open_gate_is_refreshed_while_another_gate_waits_for_a_stalled_disk() {
    let (disk, clock) = (CrashDisk::new(1), VirtualClock::new(1_000_000_000_000));
    let node = standalone_node(&disk, &clock);
    let fixture = GateFixture { node, clock };
    let [open, opening] = ["open", "opening"].map(|name| {
        let gate = fixture.node.gate(name, &Config::new()).unwrap();
        let (sender, elected) = mpsc::channel();
        let on_grant = Arc::new(move |token| sender.send(token).unwrap());
        gate.campaign_for_group(lease_key(&gate), Duration::from_secs(10), b"", on_grant).unwrap();
        fixture.node.step();
        [(gate, elected.recv_timeout(TIMEOUT).unwrap())]
    });
    assert!(GateRegistry::activate_leases(&open)[0].is_ok());

    disk.set_stalled(true);
    let opener = std::thread::spawn(move || GateRegistry::activate_leases(&opening));
    wait_until("the epoch's sync stalls", || disk.stalled_syncs() > 0);
    let [(gate, token)] = open;
    for _ in 0..50 {
        fixture.advance(100);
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
    let lease = [(gate, elected.recv_timeout(TIMEOUT).unwrap())];
    (0..1_000).for_each(|n| disk.schedule_fault(n, DiskFault::Errno(libc::EIO)));
    assert!(GateRegistry::activate_leases(&lease)[0].is_err());
    node.step();
    assert_eq!(node.status().state.as_str(), "poisoned");
}
