//! The gate API with heartbeats and lock-backed leases, in virtual and real time.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::Duration;

use tenure::base::{Config, Status};
use tenure::gate::{DenialReason, GateEvent, GateMode, GatePhase, Heartbeat, Verdict, WriteClass};
use tenure::node::{Event, Gate, LockOptions, Node};

use crate::real_time::{in_own_process, stall_tolerant};
use crate::virtual_node::Virtual;
use crate::waiting::{LIMIT, wait_until};

const MS: u64 = 1_000_000;

/// Opens the gate `master` with the given setting overrides.
fn open(v: &Virtual, settings: &[(&str, &str)]) -> Gate {
    let mut over = Config::new();
    for (name, value) in settings {
        over.set(name, value).unwrap();
    }
    v.node.gate("master", &over).unwrap()
}

fn told(v: &Virtual) -> Vec<GateEvent> {
    let of_the_gate = |e| match e {
        Event::Gate { event, .. } => Some(event),
        _ => None,
    };
    v.told().into_iter().filter_map(of_the_gate).collect()
}

fn beat(gate: &Gate, epoch: u64, ttl_ms: u64) -> bool {
    let nonce = Some(gate.next_nonce().unwrap());
    gate.heartbeat(&Heartbeat { epoch, ttl_ns: ttl_ms * MS, nonce }).unwrap().grant.accepted
}

#[test]
fn closed_until_granted_and_closed_again_at_the_end() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    let refused = gate.enter().unwrap_err();
    assert_eq!(refused.status(), Status::Denied);
    assert!(refused.message().ends_with("never_granted"), "{refused}");
    assert!(beat(&gate, 5, 1_000));
    let permit = gate.enter().unwrap();
    assert_eq!(permit.epoch(), 5);
    assert_eq!(permit.finish(), Verdict::Held);
    v.pass(1_100);
    assert!(gate.enter().unwrap_err().message().ends_with("expired"));
    let told = told(&v);
    assert!(
        matches!(
            told[..],
            [
                GateEvent::Granted { epoch: 5, .. },
                GateEvent::AtRisk { epoch: 5, .. },
                GateEvent::Lost { epoch: 5, reason: DenialReason::Expired },
                ..
            ]
        ),
        "{told:?}"
    );
}

// I-02.
#[test]
fn a_write_that_ran_over_its_lease_is_uncertain() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    beat(&gate, 1, 1_000);
    let permit = gate.enter().unwrap();
    v.clock.advance(2_000 * MS);
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert_eq!(gate.status().uncertain, 1);
}

#[test]
fn a_heartbeat_that_waited_in_a_socket_renews_nothing() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    let nonce = Some(gate.next_nonce().unwrap());
    // The process is paused while the heartbeat waits in its socket, long enough for a successor to
    // be promoted.
    v.clock.advance(5_000 * MS);
    let late = Heartbeat { epoch: 1, ttl_ns: 1_000 * MS, nonce };
    let reply = gate.heartbeat(&late).unwrap();
    assert!(!reply.grant.accepted);
    assert!(gate.enter().is_err());

    let trusting = {
        gate.close().unwrap();
        open(&v, &[("gate.trust_receipt", "true")])
    };
    let plain = Heartbeat { nonce: None, ..late };
    assert!(trusting.heartbeat(&plain).unwrap().grant.accepted);
    assert!(trusting.enter().is_ok(), "the unsafe option accepts the stale heartbeat");
    assert_eq!(v.node.status().weaker_modes, ["master: gate.trust_receipt=true"]);
}

#[test]
fn epochs_never_go_back() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    assert!(beat(&gate, 5, 1_000));
    let nonce = Some(gate.next_nonce().unwrap());
    let stale = gate.heartbeat(&Heartbeat { epoch: 4, ttl_ns: 1_000 * MS, nonce }).unwrap_err();
    assert_eq!((stale.status(), stale.token()), (Status::Fenced, 5));
    assert_eq!(stale.message(), "election version mismatch: local=5, received=4");
    assert!(gate.enter().is_ok(), "the lease is untouched");
    assert!(beat(&gate, 5, 1_000));
    let jump = gate
        .heartbeat(&Heartbeat { epoch: u64::MAX, ttl_ns: 1_000 * MS, nonce: None })
        .unwrap_err();
    assert_eq!(jump.status(), Status::InvalidArgument);
    assert!(beat(&gate, 6, 1_000));
    gate.reset().unwrap();
    assert!(gate.enter().unwrap_err().message().ends_with("never_granted"));
    // The highest epoch survives closing and reopening the gate.
    gate.close().unwrap();
    let again = open(&v, &[]);
    assert_eq!(again.status().epoch_seen, 6);
    assert_eq!(again.check_epoch(5).unwrap_err().token(), 6);
    assert!(again.check_epoch(6).is_ok());
}

#[test]
fn a_higher_epoch_of_another_node_closes_at_once() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    beat(&gate, 5, 60_000);
    let permit = gate.enter().unwrap();
    gate.observe(6, "n2").unwrap();
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert!(gate.enter().unwrap_err().message().ends_with("superseded"));
    assert_eq!(gate.status().holder_hint.as_deref(), Some("n2"));
    assert!(told(&v).contains(&GateEvent::Lost { epoch: 5, reason: DenialReason::Superseded }));
    let theirs =
        gate.heartbeat(&Heartbeat { epoch: 6, ttl_ns: 1_000 * MS, nonce: None }).unwrap_err();
    assert_eq!(theirs.status(), Status::Fenced);
}

#[test]
fn the_weaker_modes_pass_and_say_so() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    gate.set_mode(GateMode::LogOnly).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
    assert_eq!(gate.status().passed, 1);
    gate.set_mode(GateMode::Disabled).unwrap();
    assert_eq!(gate.enter().unwrap().finish(), Verdict::Held);
    assert_eq!(v.node.status().weaker_modes, ["master: gate.mode=disabled"]);
    gate.set_mode(GateMode::Block).unwrap();
    assert!(gate.enter().is_err());
    assert!(v.node.status().weaker_modes.is_empty());
}

#[test]
fn write_classes_have_their_rules() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    assert_eq!(gate.enter_class(WriteClass::Replication).unwrap().finish(), Verdict::Held);
    assert_eq!(gate.enter_class(WriteClass::Bootstrap).unwrap().finish(), Verdict::Held);
    assert!(gate.enter_class(WriteClass::Deferrable).is_err());
    beat(&gate, 1, 1_000);
    assert!(gate.enter_class(WriteClass::Replication).is_err(), "a primary rejects replication");
    assert_eq!(gate.enter_class(WriteClass::Deferrable).unwrap().finish(), Verdict::Held);
}

#[test]
fn an_office_opens_its_gate_and_lives_with_the_session() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let theirs = peer.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    assert_eq!(gate.hold(b"lease", Duration::from_secs(1)).unwrap_err().status(), Status::Misuse);
    v.pass(100);
    assert!(gate.enter().is_err(), "another session holds the lease");
    peer.release(b"lease", theirs).unwrap();
    v.pass(10);
    let epoch = gate.enter().unwrap().epoch();
    assert!(epoch > theirs.0);
    v.pass(5_000);
    let permit = gate.enter().unwrap();
    assert_eq!((permit.epoch(), permit.finish()), (epoch, Verdict::Held));
    // After a pause longer than the lease, the gate is closed immediately. The node then reacquires
    // the lease in a higher epoch.
    v.clock.advance(30_000 * MS);
    assert!(gate.enter().is_err());
    v.pass(1_000);
    assert!(gate.enter().unwrap().epoch() > epoch);
}

// I-21.
#[test]
fn resigning_drains_and_lets_the_successor_in_at_once() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.pass(20);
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

// I-21.
#[test]
fn a_closed_gate_keeps_its_office_until_the_last_write_has_finished() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.pass(20);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let free = || peer.try_acquire_token(b"lease", &LockOptions::default()).is_ok();
    let permit = gate.enter().unwrap();
    gate.close().unwrap();
    v.pass(20);
    // C and C++ close a gate again when they free it.
    gate.close().unwrap();
    v.pass(20);
    assert!(!free(), "a write is in flight");
    assert_ne!(permit.finish(), Verdict::Held);
    v.pass(20);
    assert!(free());
}

// I-07.
#[test]
fn an_open_gate_keeps_its_office_when_the_session_gives_its_locks_back() {
    let v = Virtual::new();
    let (gate, session) = (open(&v, &[]), v.node.session());
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.pass(20);
    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let free = |key: &[u8]| peer.try_acquire_token(key, &LockOptions::default()).is_ok();
    let twice = LockOptions { owner: 1, ..LockOptions::default() };
    session.try_acquire_token(b"a", &twice).unwrap();
    session.try_acquire_token(b"a", &twice).unwrap();
    session.try_acquire_token(b"b", &LockOptions::default()).unwrap();
    assert_eq!(session.release_all().unwrap(), 2);
    assert!(free(b"a") && free(b"b") && !free(b"lease"));
    assert!(gate.check().is_ok());

    session.close().unwrap();
    assert!(gate.check().is_err(), "another node may hold the lease");
    assert!(free(b"lease"));
}

#[test]
fn an_office_is_handed_to_the_node_that_was_named() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    assert_eq!(gate.resign_to("b", *LIMIT).unwrap_err().status(), Status::Misuse);
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    v.pass(20);
    let refused = gate.resign_to("c", *LIMIT).unwrap_err();
    assert_eq!(
        (refused.status(), gate.status().phase),
        (Status::Unavailable, GatePhase::Open),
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
    let told = || {
        v.node.dispatch(9).unwrap();
        rx.try_recv().map(|(name, token)| (name, token.unwrap()))
    };
    assert!(told().is_err());
    gate.resign_to("c", *LIMIT).unwrap();
    let (name, token) = told().unwrap();
    assert_eq!(name, "c", "the successor skips earlier waiters");
    assert!(token.0 > gate.status().epoch);
    assert!(told().is_err());
    assert_eq!(gate.status().phase, GatePhase::Closed);
    // The other waiters keep their order. The named successor may also be first in the queue.
    peers[2].release(b"lease", token).unwrap();
    let (name, token) = told().unwrap();
    assert_eq!(name, "a");
    assert!(!peers[0].hand_over(b"lease", token, "a").unwrap());
    assert!(peers[0].hand_over(b"lease", token, "b").unwrap());
    assert_eq!(peers[0].hand_over(b"lease", token, "b").unwrap_err().status(), Status::NotHolder);
    assert_eq!(told().unwrap().0, "b");
}

/// Steps the node until `call` returns on another thread. No virtual time passes.
fn while_stepping<R: Send>(v: &Virtual, call: impl FnOnce() -> R + Send) -> R {
    std::thread::scope(|s| {
        let called = s.spawn(call);
        wait_until("the call returns", || {
            v.node.step();
            called.is_finished()
        });
        called.join().unwrap()
    })
}

#[test]
fn operator_switchover_transfers_the_lease() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    gate.hold(b"orders/master", Duration::from_secs(10)).unwrap();
    v.pass(20);
    let first = gate.check().unwrap();
    let switch =
        |name: &[u8], to, timeout| while_stepping(&v, || v.node.switchover(name, to, timeout));
    let refused = |name: &[u8], to| switch(name, to, *LIMIT).unwrap_err().status();
    assert_eq!(refused(b"master", None), Status::Unsafe, "there is no candidate");
    assert_eq!(refused(b"no gate", None), Status::InvalidArgument);
    assert_eq!(refused(b"tenure/group/g1", None), Status::Misuse);

    let peer = v.node.open_session("peer", Duration::from_secs(60)).unwrap();
    let (tx, rx) = mpsc::channel();
    let granted = Box::new(move |token| tx.send(token).unwrap());
    peer.submit_acquire(b"orders/master", &LockOptions::default(), None, granted).unwrap();
    assert_eq!(refused(b"master", Some("another")), Status::InvalidArgument);
    let same = switch(b"master", Some("n1"), *LIMIT).unwrap();
    assert_eq!((same.epoch, same.refused), (first, Duration::ZERO), "n1 already holds the lease");

    // A write that outlasts the timeout cancels the switchover.
    let permit = gate.enter().unwrap();
    let kept = switch(b"master", None, Duration::from_millis(50)).unwrap_err();
    assert_eq!(kept.status(), Status::Cancelled);
    assert!(kept.message().contains("1 writes are still in flight"), "{kept}");
    assert_eq!(gate.check().unwrap(), first, "writes are admitted again");
    assert_eq!(permit.finish(), Verdict::Held);

    let done = switch(b"orders/master", None, *LIMIT).unwrap();
    assert!(gate.check().is_err());
    v.node.dispatch(100).unwrap();
    assert_eq!(rx.try_recv().unwrap().unwrap().0, done.epoch);
    assert!(done.holder == "peer" && done.epoch > first);
    // The former holder is a candidate again.
    v.pass(20);
    let offices = v.node.gate_offices().unwrap();
    assert_eq!((offices[0].gate.as_str(), offices[0].state), ("master", "held"));
    assert_eq!(offices[0].candidates, ["n1"]);
}

#[test]
fn a_reset_gives_the_office_back_and_no_renewal_reopens_the_gate() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    v.pass(20);
    let epoch = gate.enter().unwrap().epoch();
    gate.reset().unwrap();
    assert!(gate.enter().is_err());
    let peer = v.node.open_session("peer", Duration::from_secs(10)).unwrap();
    v.pass(20);
    let theirs = peer.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    assert!(theirs.0 > epoch);
    v.pass(5_000);
    assert!(gate.enter().is_err(), "a reset gate stops campaigning");
    peer.release(b"lease", theirs).unwrap();
    gate.hold(b"lease", Duration::from_secs(1)).unwrap();
    v.pass(1_000);
    assert!(gate.enter().unwrap().epoch() > theirs.0);
}

/// Counts node steps instead of measuring time.
#[test]
fn four_thousand_gates_are_held_in_one_round_and_lost_one_by_one() {
    const GATES: usize = 4_096;
    let v = Virtual::new();
    let gates: Vec<Gate> =
        (0..GATES).map(|n| v.node.gate(&format!("shard-{n}"), &Config::new()).unwrap()).collect();
    let again = v.node.gate("shard-7", &Config::new()).map(|gate| gate.name().to_owned());
    assert_eq!(again.unwrap_err().status(), Status::Misuse);
    for gate in &gates {
        gate.hold(gate.name().as_bytes(), Duration::from_secs(10)).unwrap();
    }
    let held = || gates.iter().filter(|gate| gate.check().is_ok()).count();
    assert_eq!(held(), 0);
    v.pass(10);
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
fn grace_waits_for_earlier_writes_while_new_ones_go_on() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    assert!(beat(&gate, 1, 60_000));
    let old = gate.enter().unwrap();
    for _ in 0..2 {
        let late = gate.grace(Duration::from_millis(5)).unwrap_err();
        assert_eq!(late.status(), Status::Timeout);
        assert_eq!(gate.enter().unwrap().finish(), Verdict::Held, "new writes are admitted");
    }
    assert_eq!(gate.status().in_flight, 1);
    // Two concurrent callers, while two threads keep overlapping writes in flight.
    let (stop, ended) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|s| {
        for _ in 0..2 {
            s.spawn(|| {
                let mut last = gate.enter().unwrap();
                while !stop.load(SeqCst) {
                    last = gate.enter().unwrap();
                }
                last.finish();
            });
        }
        let callers = [0, 1].map(|_| {
            s.spawn(|| {
                gate.grace(*LIMIT).unwrap();
                assert!(ended.load(SeqCst), "an earlier write is in flight");
            })
        });
        ended.store(true, SeqCst);
        assert_eq!(old.finish(), Verdict::Held);
        let done = callers.map(|caller| caller.join().is_ok());
        stop.store(true, SeqCst);
        assert_eq!(done, [true, true]);
    });
    assert_eq!(gate.status().in_flight, 0);
    for weaker in [GateMode::Disabled, GateMode::LogOnly] {
        gate.set_mode(weaker).unwrap();
        let refused = gate.grace(*LIMIT).unwrap_err();
        assert_eq!(refused.status(), Status::Unsafe);
        assert!(refused.message().contains("block-write"), "{refused}");
    }
}

// I-23.
#[test]
fn a_poisoned_or_closed_node_denies() {
    let v = Virtual::new();
    let gate = open(&v, &[]);
    beat(&gate, 1, 60_000);
    let permit = gate.enter().unwrap();
    v.node.poison("injected failure");
    assert_eq!(permit.finish(), Verdict::Uncertain);
    assert_eq!(gate.enter().unwrap_err().status(), Status::Poisoned);
    gate.set_mode(GateMode::Disabled).unwrap_err();
    v.node.close(*LIMIT).unwrap();
    assert!(gate.enter().is_err());
}

#[test]
fn a_forked_child_finds_every_gate_closed() {
    in_own_process(|| {
        let node = Node::open(&stall_tolerant()).unwrap();
        let gate = node.gate("master", &Config::new()).unwrap();
        assert!(beat(&gate, 1, 60_000));
        gate.enter().unwrap().finish();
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
fn real_time_closes_a_gate_and_drains_under_load_are_exact() {
    let node = Node::open(&stall_tolerant()).unwrap();
    let gate = node.gate("master", &Config::new()).unwrap();
    assert!(beat(&gate, 1, 60_000));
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
                        permit.finish();
                    }
                }
            });
        }
        for epoch in 2..40 {
            gate.drain(*LIMIT).unwrap();
            drained.store(true, SeqCst);
            drained.store(false, SeqCst);
            assert!(beat(&gate, epoch, 60_000));
            wait_until("writes between the drains", || gate.status().permits >= epoch * 10);
        }
    });
    assert_eq!(gate.status().drains, 38);
    // Repeated, because a pause of this process can outlast the short lease.
    wait_until("an accepted heartbeat", || beat(&gate, 100, 150));
    wait_until("the lease expires", || gate.enter().is_err());
}
