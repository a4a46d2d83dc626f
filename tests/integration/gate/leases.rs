//! The gate API with heartbeats and lock-backed leases, in virtual and real time.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::Duration;

use tenure::base::{Config, Status};
use tenure::gate::{DenialReason, GateEvent, GateMode, GatePhase, Heartbeat, Verdict, WriteClass};
use tenure::node::{Event, Gate, LockOptions, Node};

use crate::real_time::{in_own_process, stall_tolerant};
use crate::virtual_node::VirtualNode;
use crate::waiting::{LIMIT, wait_until};

const MS: u64 = 1_000_000;

/// Opens the gate `master` with the given setting overrides.
fn open(v: &VirtualNode, settings: &[(&str, &str)]) -> Gate {
    let mut overrides = Config::new();
    for (name, value) in settings {
        overrides.set(name, value).unwrap();
    }
    v.node.gate("master", &overrides).unwrap()
}

fn gate_events(v: &VirtualNode) -> Vec<GateEvent> {
    let gate_event = |e| match e {
        Event::Gate { event, .. } => Some(event),
        _ => None,
    };
    v.take_events().into_iter().filter_map(gate_event).collect()
}

fn heartbeat(gate: &Gate, epoch: u64, ttl_ms: u64) -> bool {
    let nonce = Some(gate.next_nonce().unwrap());
    gate.heartbeat(&Heartbeat { epoch, ttl_ns: ttl_ms * MS, nonce }).is_ok()
}

#[test]
fn gate_is_open_only_while_the_lease_is_valid() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    let error = gate.enter().unwrap_err();
    assert_eq!(error.status(), Status::Denied);
    assert!(error.message().ends_with("never_granted"), "{error}");
    assert!(heartbeat(&gate, 5, 1_000));
    let permit = gate.enter().unwrap();
    assert_eq!(permit.epoch(), 5);
    assert_eq!(permit.finish(), Verdict::Held);
    v.advance(1_100);
    assert!(gate.enter().unwrap_err().message().ends_with("expired"));
    let events = gate_events(&v);
    assert!(
        matches!(
            events[..],
            [
                GateEvent::Granted { epoch: 5, .. },
                GateEvent::AtRisk { epoch: 5, .. },
                GateEvent::Lost { epoch: 5, reason: DenialReason::Expired },
                ..
            ]
        ),
        "{events:?}"
    );
}

#[test]
fn write_that_outlasts_its_lease_is_uncertain() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    heartbeat(&gate, 1, 1_000);
    let permit = gate.enter().unwrap();
    v.clock.advance(2_000 * MS);
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert_eq!(gate.status().uncertain, 1);
}

#[test]
fn delayed_heartbeat_is_rejected() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    let nonce = Some(gate.next_nonce().unwrap());
    // The process is paused while the heartbeat waits in its socket, long enough for a successor to
    // be promoted.
    v.clock.advance(5_000 * MS);
    let late = Heartbeat { epoch: 1, ttl_ns: 1_000 * MS, nonce };
    assert_eq!(gate.heartbeat(&late).unwrap_err().status(), Status::Denied);
    assert!(gate.enter().is_err());
}

#[test]
fn epochs_never_decrease() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    assert!(heartbeat(&gate, 5, 1_000));
    let nonce = Some(gate.next_nonce().unwrap());
    let stale = gate.heartbeat(&Heartbeat { epoch: 4, ttl_ns: 1_000 * MS, nonce }).unwrap_err();
    assert_eq!((stale.status(), stale.token()), (Status::Fenced, 5));
    assert_eq!(stale.message(), "election version mismatch: local=5, received=4");
    assert!(gate.enter().is_ok(), "the lease is untouched");
    assert!(heartbeat(&gate, 5, 1_000));
    let jump = gate
        .heartbeat(&Heartbeat { epoch: u64::MAX, ttl_ns: 1_000 * MS, nonce: None })
        .unwrap_err();
    assert_eq!(jump.status(), Status::InvalidArgument);
    assert!(heartbeat(&gate, 6, 1_000));
    gate.reset().unwrap();
    assert!(gate.enter().unwrap_err().message().ends_with("reset"));
    // The highest epoch survives closing and reopening the gate.
    gate.close().unwrap();
    let again = open(&v, &[]);
    assert_eq!(again.status().epoch_seen, 6);
    assert_eq!(again.check_epoch(5).unwrap_err().token(), 6);
    assert!(again.check_epoch(6).is_ok());
}

#[test]
fn higher_epoch_on_another_node_closes_the_gate() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    heartbeat(&gate, 5, 60_000);
    let permit = gate.enter().unwrap();
    gate.observe(6, "n2").unwrap();
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert!(gate.enter().unwrap_err().message().ends_with("superseded"));
    assert_eq!(gate.status().holder_hint.as_deref(), Some("n2"));
    assert!(
        gate_events(&v).contains(&GateEvent::Lost { epoch: 5, reason: DenialReason::Superseded })
    );
    let error =
        gate.heartbeat(&Heartbeat { epoch: 6, ttl_ns: 1_000 * MS, nonce: None }).unwrap_err();
    assert_eq!(error.status(), Status::Fenced);
}

#[test]
fn unsafe_modes_admit_writes_and_are_reported() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    gate.set_mode(GateMode::LogOnly).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
    assert_eq!(gate.status().passed, 1);
    gate.set_mode(GateMode::Disabled).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
    assert_eq!(v.node.status().unsafe_options, ["master: gate.mode=disabled"]);
    gate.set_mode(GateMode::Block).unwrap();
    assert!(gate.enter().is_err());
    assert!(v.node.status().unsafe_options.is_empty());
}

#[test]
fn admission_depends_on_the_write_class() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    assert_eq!(gate.enter_class(WriteClass::Replication).unwrap().finish(), Verdict::Held);
    assert_eq!(gate.enter_class(WriteClass::Bootstrap).unwrap().finish(), Verdict::Held);
    assert!(gate.enter_class(WriteClass::Deferrable).is_err());
    heartbeat(&gate, 1, 1_000);
    assert!(gate.enter_class(WriteClass::Replication).is_err(), "a primary rejects replication");
    assert_eq!(gate.enter_class(WriteClass::Deferrable).unwrap().finish(), Verdict::Held);
}

#[test]
fn lease_opens_the_gate_and_is_renewed_with_the_session() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let peer_token = peer.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    assert_eq!(gate.hold(b"lease", Duration::from_secs(1)).unwrap_err().status(), Status::Misuse);
    v.advance(100);
    assert!(gate.enter().is_err(), "another session holds the lease");
    peer.release(b"lease", peer_token).unwrap();
    v.advance(10);
    let epoch = gate.enter().unwrap().epoch();
    assert!(epoch > peer_token.0);
    v.advance(5_000);
    let permit = gate.enter().unwrap();
    assert_eq!((permit.epoch(), permit.finish()), (epoch, Verdict::Held));
    // After a pause longer than the lease, the gate is closed immediately. The node then reacquires
    // the lease in a higher epoch.
    v.clock.advance(30_000 * MS);
    assert!(gate.enter().is_err());
    v.advance(1_000);
    assert!(gate.enter().unwrap().epoch() > epoch);
}

#[test]
fn resign_drains_the_gate_before_releasing_the_lease() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.advance(20);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let (tx, rx) = mpsc::channel();
    peer.submit_acquire(
        b"lease",
        &LockOptions::default(),
        None,
        Box::new(move |r| tx.send(r).unwrap()),
    )
    .unwrap();
    let permit = gate.enter().unwrap();
    assert_eq!(gate.resign(Duration::from_millis(5)).unwrap_err().status(), Status::Timeout);
    assert!(gate.enter().unwrap_err().message().ends_with("draining"));
    v.node.dispatch(9).unwrap();
    assert!(rx.try_recv().is_err(), "not released while a write is in flight");
    assert_eq!(permit.finish(), Verdict::Held, "the in-flight write is acknowledged");
    gate.resign(*LIMIT).unwrap();
    v.node.dispatch(9).unwrap();
    assert!(rx.try_recv().unwrap().is_ok());
    assert_eq!(gate.status().phase, GatePhase::Closed);
    assert_eq!(gate.resign(*LIMIT).unwrap_err().status(), Status::Misuse);
}

#[test]
fn closed_gate_keeps_its_lease_until_writes_finish() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.advance(20);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let free = || peer.try_acquire_token(b"lease", &LockOptions::default()).is_ok();
    let permit = gate.enter().unwrap();
    gate.close().unwrap();
    v.advance(20);
    // C and C++ close a gate again when they free it.
    gate.close().unwrap();
    v.advance(20);
    assert!(!free(), "a write is in flight");
    assert_ne!(permit.finish(), Verdict::Held);
    v.advance(20);
    assert!(free());
}

#[test]
fn release_all_keeps_the_lease_of_an_open_gate() {
    let v = VirtualNode::new();
    let (gate, session) = (open(&v, &[]), v.node.session());
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.advance(20);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let free = |key: &[u8]| peer.try_acquire_token(key, &LockOptions::default()).is_ok();
    let reentrant = LockOptions { owner: 1, ..LockOptions::default() };
    session.try_acquire_token(b"a", &reentrant).unwrap();
    session.try_acquire_token(b"a", &reentrant).unwrap();
    session.try_acquire_token(b"b", &LockOptions::default()).unwrap();
    assert_eq!(session.release_all().unwrap(), 2);
    assert!(free(b"a") && free(b"b") && !free(b"lease"));
    assert!(gate.check().is_ok());

    session.close().unwrap();
    assert!(gate.check().is_err(), "another node may hold the lease");
    assert!(!free(b"lease"), "a write may still be in flight");
    v.advance(10_100);
    assert!(free(b"lease"));
}

#[test]
fn lease_is_handed_over_to_the_named_successor() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    assert_eq!(gate.resign_to("b", *LIMIT).unwrap_err().status(), Status::Misuse);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.advance(20);
    let error = gate.resign_to("c", *LIMIT).unwrap_err();
    assert_eq!(
        (error.status(), gate.status().phase),
        (Status::NotFound, GatePhase::Open),
        "nothing was drained"
    );
    let (tx, rx) = mpsc::channel();
    let peers =
        ["a", "b", "c"].map(|name| v.node.open_session(name, Duration::from_secs(60)).unwrap());
    for (name, peer) in ["a", "b", "c"].into_iter().zip(&peers) {
        let tx = tx.clone();
        peer.submit_acquire(
            b"lease",
            &LockOptions::default(),
            None,
            Box::new(move |r| tx.send((name, r)).unwrap()),
        )
        .unwrap();
    }
    let permit = gate.enter().unwrap();
    assert_eq!(
        gate.resign_to("c", Duration::from_millis(5)).unwrap_err().status(),
        Status::Timeout
    );
    assert_eq!(permit.finish(), Verdict::Held);
    let next_grant = || {
        v.node.dispatch(9).unwrap();
        rx.try_recv().map(|(name, token)| (name, token.unwrap()))
    };
    assert!(next_grant().is_err());
    gate.resign_to("c", *LIMIT).unwrap();
    let (name, token) = next_grant().unwrap();
    assert_eq!(name, "c", "the successor skips earlier waiters");
    assert!(token.0 > gate.status().epoch);
    assert!(next_grant().is_err());
    assert_eq!(gate.status().phase, GatePhase::Closed);
    // The other waiters keep their order. The named successor may also be first in the queue.
    peers[2].release(b"lease", token).unwrap();
    let (name, token) = next_grant().unwrap();
    assert_eq!(name, "a");
    assert!(!peers[0].hand_over(b"lease", token, "a").unwrap());
    assert!(peers[0].hand_over(b"lease", token, "b").unwrap());
    assert_eq!(peers[0].hand_over(b"lease", token, "b").unwrap_err().status(), Status::NotHolder);
    assert_eq!(next_grant().unwrap().0, "b");
}

#[test]
fn reset_releases_the_lease_and_keeps_the_gate_closed() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    v.advance(20);
    let epoch = gate.enter().unwrap().epoch();
    gate.reset().unwrap();
    assert!(gate.enter().is_err());
    let peer = v.node.open_session("peer", Duration::from_secs(10)).unwrap();
    v.advance(20);
    let peer_token = peer.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    assert!(peer_token.0 > epoch);
    v.advance(5_000);
    assert!(gate.enter().is_err(), "a reset gate stops campaigning");
    peer.release(b"lease", peer_token).unwrap();
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    v.advance(1_000);
    assert!(gate.enter().unwrap().epoch() > peer_token.0);
}

/// Counts node steps instead of measuring time.
#[test]
fn thousands_of_gates_open_in_one_step_and_close_independently() {
    const GATES: usize = 4_096;
    let v = VirtualNode::new();
    let gates: Vec<Gate> =
        (0..GATES).map(|n| v.node.gate(&format!("shard-{n}"), &Config::new()).unwrap()).collect();
    let again = v.node.gate("shard-7", &Config::new()).map(|gate| gate.name().to_owned());
    assert_eq!(again.unwrap_err().status(), Status::Exists);
    for gate in &gates {
        gate.hold(gate.name().as_bytes(), Duration::from_secs(10)).unwrap();
    }
    let held = || gates.iter().filter(|gate| gate.check().is_ok()).count();
    assert_eq!(held(), 0);
    v.advance(10);
    assert_eq!(held(), GATES);
    // Run for longer than the TTL, so that the session is renewed several times.
    for _ in 0..15 {
        v.freeze(1_000);
        v.node.step();
    }
    assert_eq!(held(), GATES);
    v.node.session().force_release(b"shard-7", Duration::from_secs(60)).unwrap();
    assert_eq!((held(), gates[7].check().is_ok()), (GATES - 1, false));
    gates.iter().for_each(|gate| gate.close().unwrap());
    assert_eq!((held(), v.node.status().gates.len()), (0, 0));
    assert!(v.node.locks(b"shard-", GATES).unwrap().iter().all(|lock| lock.holders.is_empty()));
    // The names can be reused.
    v.node.gate("shard-7", &Config::new()).unwrap();
    gates[7].close().unwrap();
    assert_eq!(v.node.status().gates.len(), 1, "a second close must not affect the new gate");
}

#[test]
fn grace_waits_for_earlier_writes_and_admits_new_ones() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    assert!(heartbeat(&gate, 1, 60_000));
    let old = gate.enter().unwrap();
    for _ in 0..2 {
        let late = gate.grace(Duration::from_millis(5)).unwrap_err();
        assert_eq!(late.status(), Status::Timeout);
        assert_eq!(gate.enter().unwrap().finish(), Verdict::Held, "new writes are admitted");
    }
    assert_eq!(gate.status().in_flight, 1);
    // Two concurrent callers, while two threads keep overlapping writes in flight.
    let (stop, finished) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|s| {
        for _ in 0..2 {
            s.spawn(|| {
                let mut last = gate.enter().unwrap();
                while !stop.load(SeqCst) {
                    last = gate.enter().unwrap();
                }
                let _ = last.finish();
            });
        }
        let callers = [0, 1].map(|_| {
            s.spawn(|| {
                gate.grace(*LIMIT).unwrap();
                assert!(finished.load(SeqCst), "an earlier write is in flight");
            })
        });
        finished.store(true, SeqCst);
        assert_eq!(old.finish(), Verdict::Held);
        let done = callers.map(|caller| caller.join().is_ok());
        stop.store(true, SeqCst);
        assert_eq!(done, [true, true]);
    });
    assert_eq!(gate.status().in_flight, 0);
    for unsafe_mode in [GateMode::Disabled, GateMode::LogOnly] {
        gate.set_mode(unsafe_mode).unwrap();
        let error = gate.grace(*LIMIT).unwrap_err();
        assert_eq!(error.status(), Status::Unsafe);
        assert!(error.message().contains("block-write"), "{error}");
    }
}

#[test]
fn poisoned_or_closed_node_rejects_writes() {
    let v = VirtualNode::new();
    let gate = open(&v, &[]);
    heartbeat(&gate, 1, 60_000);
    let permit = gate.enter().unwrap();
    v.node.poison("injected failure");
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert_eq!(gate.enter().unwrap_err().status(), Status::Poisoned);
    gate.set_mode(GateMode::Disabled).unwrap_err();
    v.node.close(*LIMIT).unwrap();
    assert!(gate.enter().is_err());
}

#[test]
fn gates_are_closed_in_a_forked_child() {
    in_own_process(|| {
        let node = Node::open(&stall_tolerant()).unwrap();
        let gate = node.gate("master", &Config::new()).unwrap();
        assert!(heartbeat(&gate, 1, 60_000));
        let _ = gate.enter().unwrap().finish();
        // SAFETY: the child only calls `enter`, and exits without running exit handlers.
        let child = unsafe { libc::fork() };
        if child == 0 {
            let denied = gate.enter().is_err_and(|e| e.status() == Status::Forked);
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(i32::from(!denied)) };
        }
        let mut code = -1;
        // SAFETY: `child` is the process forked above, and `code` is writable.
        unsafe { libc::waitpid(child, &mut code, 0) };
        assert_eq!(code, 0);
        assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
    });
}

#[test]
fn drain_under_load_and_lease_expiry_work_in_real_time() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let gate = node.gate("master", &Config::new()).unwrap();
    assert!(heartbeat(&gate, 1, 60_000));
    let stop = AtomicBool::new(false);
    let drained = AtomicBool::new(false);
    /// Stops the writers on drop, including during a panic.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, SeqCst);
        }
    }
    std::thread::scope(|s| {
        let _stop = Stop(&stop);
        for _ in 0..3 {
            s.spawn(|| {
                while !stop.load(SeqCst) {
                    if let Ok(permit) = gate.enter() {
                        assert!(!drained.load(SeqCst), "a permit after the drain");
                        std::hint::black_box(0);
                        let _ = permit.finish();
                    }
                }
            });
        }
        for epoch in 2..40 {
            gate.drain(*LIMIT).unwrap();
            drained.store(true, SeqCst);
            drained.store(false, SeqCst);
            assert!(heartbeat(&gate, epoch, 60_000));
            wait_until("writes between the drains", || gate.status().permits >= epoch * 10);
        }
    });
    assert_eq!(gate.status().drains, 38);
    // Repeated, because a pause of this process can outlast the short lease.
    wait_until("an accepted heartbeat", || heartbeat(&gate, 100, 150));
    wait_until("the lease expires", || gate.enter().is_err());
}
