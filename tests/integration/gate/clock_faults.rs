//! Faults that a lease alone does not cover: suspends, clock steps, clock drift, VM restores and
//! hung hosts. Also covers the hardware watchdog.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tenure::base::{Clock, Config, SeededRng, Status, VirtualClock};
use tenure::gate::{DenialReason, GateEvent, GatePhase, Heartbeat, Verdict};
use tenure::node::{Env, Event, Gate, LockOptions, LossReason, Node};

use crate::virtual_node::Virtual;
use crate::waiting::LIMIT;

const MS: u64 = 1_000_000;
const TTL: Duration = Duration::from_secs(3);

fn config(settings: &[(&str, &str)]) -> Config {
    let mut config = Config::new();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    config
}

fn beat(gate: &Gate, epoch: u64, ttl_ms: u64) -> bool {
    let nonce = Some(gate.next_nonce().unwrap());
    gate.heartbeat(&Heartbeat { epoch, ttl_ns: ttl_ms * MS, nonce }).unwrap().grant.accepted
}

fn gate_events(v: &Virtual) -> Vec<GateEvent> {
    let of_the_gate = |e| if let Event::Gate { event, .. } = e { Some(event) } else { None };
    v.told().into_iter().filter_map(of_the_gate).collect()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_suspend_closes_the_gate_until_the_lease_is_confirmed() {
    let v = Virtual::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.pass(50);
    let permit = gate.enter().unwrap();
    // Even a suspend much shorter than the remaining lease closes the gate.
    v.clock.suspend(300 * MS);
    v.node.step();
    v.node.step();
    let reasons: Vec<_> = gate_events(&v)
        .into_iter()
        .filter(|e| matches!(e, GateEvent::Lost { .. } | GateEvent::Overrun { .. }))
        .collect();
    assert_eq!(
        reasons,
        [
            GateEvent::Lost { epoch: 1, reason: DenialReason::Suspended },
            GateEvent::Overrun { epoch: 1, in_flight: 1 }
        ]
    );
    assert_eq!((v.node.status().clock.suspends, gate.status().distrusts), (1, 1));
    // The ledger has confirmed the lease, so the gate reopens in the same epoch.
    assert_eq!((gate.check().unwrap(), permit.finish()), (1, Verdict::Held));
    // A heartbeat-driven gate waits for the next heartbeat. Nonces issued before the suspend are
    // invalid.
    let fed = v.node.gate("fed", &Config::new()).unwrap();
    let old = Some(fed.next_nonce().unwrap());
    assert!(beat(&fed, 4, 60_000));
    v.clock.suspend(300 * MS);
    v.node.step();
    assert!(fed.enter().unwrap_err().message().ends_with("suspended"));
    assert!(
        !fed.heartbeat(&Heartbeat { epoch: 4, ttl_ns: 60_000 * MS, nonce: old })
            .unwrap()
            .grant
            .accepted
    );
    assert!(beat(&fed, 4, 60_000) && fed.enter().is_ok());
}

// F06.
#[test]
fn a_wall_clock_that_is_set_closes_nothing_and_hurries_a_renewal() {
    let v = Virtual::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.pass(50);
    let renewals = gate.status().renewals;
    v.clock.set_realtime(u64::MAX / 3);
    v.pass(20);
    assert_eq!((v.node.status().clock.wall_jumps, gate.status().phase), (1, GatePhase::Open));
    assert_eq!((gate.status().renewals, gate.status().distrusts), (renewals + 1, 0));
    v.clock.set_realtime(0);
    v.pass(20);
    assert_eq!((v.node.status().clock.wall_jumps, gate.check().unwrap()), (2, 1));
}

/// A clock that runs slow relative to the ledger clock.
#[derive(Clone, Debug)]
struct Slow {
    clock: VirtualClock,
    /// Offset added to the time that the ledger sees, in nanoseconds.
    ahead: Arc<AtomicU64>,
}

impl Clock for Slow {
    fn boottime_ns(&self) -> u64 {
        self.clock.boottime_ns()
    }
    fn raw_ns(&self) -> u64 {
        self.clock.raw_ns()
    }
    fn monotonic_ns(&self) -> u64 {
        self.clock.monotonic_ns() + self.ahead.load(SeqCst)
    }
    fn realtime_ns(&self) -> u64 {
        self.clock.realtime_ns()
    }
}

// F07.
#[test]
fn a_clock_that_is_slow_against_the_ledgers_closes_the_gate_until_it_agrees_again() {
    let slow = Slow { clock: VirtualClock::new(1_000_000 * MS), ahead: Arc::default() };
    let env = Env { clock: Arc::new(slow.clone()), rng: Box::new(SeededRng::new(3)), manual: true };
    let node = Node::open_with(&config(&[("delivery", "fd")]), env).unwrap();
    let gate = node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    let pass = |ms: u64, per_cent: u64| {
        for _ in 0..ms / 10 {
            slow.clock.advance(10 * MS);
            slow.ahead.fetch_add(10 * MS * per_cent / 100, SeqCst);
            node.step();
        }
    };
    pass(10_000, 0);
    assert_eq!((gate.check().unwrap(), node.status().clock.anomalies), (1, 0));
    // Drift within the combined margin of both clocks.
    pass(20_000, 1);
    assert_eq!((gate.check().unwrap(), node.status().clock.anomalies), (1, 0));
    // Drift beyond the margin, but too small to expire the lock.
    pass(6_000, 10);
    assert!(node.status().clock.anomalies > 0);
    assert_eq!(gate.status().reason, Some(DenialReason::Clock));
    assert!(gate.enter().unwrap_err().message().ends_with("clock"));
    // The node gives up the lease while its clock is slow.
    assert!(node.session().holder(b"lease").unwrap().is_none());
    pass(10_000, 10);
    assert!(gate.check().is_err());
    // Once the drift stops, the node reacquires the lease in a new epoch.
    pass(20_000, 0);
    assert!(gate.check().unwrap() > 1);
}

#[test]
fn a_restored_machine_needs_a_higher_epoch() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path();
    let (boot, vm) = (dir.join("boot_id"), dir.join("vmgenid"));
    std::fs::write(&boot, "boot-1").unwrap();
    std::fs::write(&vm, [1; 16]).unwrap();
    let settings = [
        ("delivery", "fd"),
        ("boot_id_path", text(&boot)),
        ("vmgenid_path", text(&vm)),
        ("session_ttl_ms", "2000"),
    ];
    let clock = VirtualClock::new(1_000_000 * MS);
    let env =
        Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(3)), manual: true };
    let node = Node::open_with(&config(&settings), env).unwrap();
    let pass = |ms: u64| {
        for _ in 0..ms / 10 {
            clock.advance(10 * MS);
            node.step();
        }
    };
    let lost = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = lost.clone();
    node.subscribe(Box::new(move |e| {
        if let Event::Lost { reason, .. } = e {
            seen.lock().unwrap().push(*reason);
        }
    }))
    .unwrap();
    let fed = node.gate("fed", &Config::new()).unwrap();
    let held = node.gate("held", &Config::new()).unwrap();
    held.hold(b"lease", Duration::from_secs(2)).unwrap();
    assert!(beat(&fed, 5, 60_000));
    pass(50);
    let before = held.check().unwrap();
    std::fs::write(&vm, [2; 16]).unwrap();
    pass(1_100);
    assert_eq!(
        (fed.status().reason, node.status().clock.restores),
        (Some(DenialReason::Restored), 1)
    );
    // A clone of this VM may be using the old epoch.
    assert!(!beat(&fed, 5, 60_000) && fed.check().is_err());
    assert!(beat(&fed, 6, 60_000) && fed.check().is_ok());
    // The node abandons its session and locks. It reacquires the lease after the old session
    // expires.
    pass(5_000);
    assert!(held.check().unwrap() > before);
    node.dispatch(1_000).unwrap();
    assert_eq!(*lost.lock().unwrap(), [LossReason::Restored]);
    // Live migration to another machine.
    std::fs::write(&boot, "boot-2").unwrap();
    pass(1_100);
    assert_eq!(
        (fed.status().reason, node.status().clock.restores),
        (Some(DenialReason::Restored), 2)
    );

    // A restore is also detected at startup, from the IDs stored in the data directory.
    let data = dir.join("data");
    let mut durable = config(&settings);
    durable.set("data_dir", text(&data)).unwrap();
    let opened = || Node::open(&durable).unwrap();
    let first = opened();
    let gate = first.gate("g", &Config::new()).unwrap();
    assert!(beat(&gate, 9, 60_000));
    first.close(*LIMIT).unwrap();
    for (generation, restored) in [(2u8, false), (3, true), (3, false)] {
        std::fs::write(&vm, [generation; 16]).unwrap();
        let node = opened();
        let gate = node.gate("g", &Config::new()).unwrap();
        let want = if restored { DenialReason::Restored } else { DenialReason::NeverGranted };
        assert_eq!(gate.status().reason, Some(want), "generation {generation}");
        assert_eq!(beat(&gate, 9, 60_000), !restored);
        node.close(*LIMIT).unwrap();
    }
}

// F62.
#[test]
fn a_host_that_is_stuck_renews_nothing() {
    let v = Virtual::new();
    let gate = v.node.gate("master", &config(&[("gate.beat_timeout_ms", "1000")])).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    for _ in 0..40 {
        v.pass(500);
        v.node.beat();
    }
    let before = gate.check().unwrap();
    // The host hangs while the library's background thread keeps running.
    v.pass(1_300);
    assert!(gate.enter().unwrap_err().message().ends_with("host_silent"));
    // The lock expires although the process is alive, so a successor can acquire it.
    let other = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    assert_eq!(
        other.try_acquire_token(b"lease", &LockOptions::default()).unwrap_err().status(),
        Status::Busy
    );
    v.pass(10_500);
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    other.release(b"lease", token).unwrap();
    // A heartbeat does not reopen the gate either.
    let fed = v.node.gate("fed", &config(&[("gate.beat_timeout_ms", "1000")])).unwrap();
    assert!(beat(&fed, 1, 60_000));
    v.pass(1_300);
    assert!(!beat(&fed, 1, 60_000) && fed.check().is_err());
    // The host recovers.
    gate.beat();
    fed.beat();
    v.pass(500);
    assert!(gate.check().unwrap() > before);
    assert!(beat(&fed, 1, 60_000));
}

#[test]
fn a_host_that_is_stuck_takes_no_office() {
    let v = Virtual::new();
    let other = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    let gate = v.node.gate("master", &config(&[("gate.beat_timeout_ms", "1000")])).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.pass(1_300);
    other.release(b"lease", token).unwrap();
    v.pass(500);
    assert!(gate.check().is_err());
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    other.release(b"lease", token).unwrap();
    gate.beat();
    v.pass(900);
    gate.beat();
    v.pass(900);
    assert!(gate.check().is_ok(), "the recovered host acquires the lease");
}

#[test]
fn the_steps_down_are_told_in_order() {
    let v = Virtual::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    assert!(beat(&gate, 5, 1_000));
    let permit = gate.enter().unwrap();
    v.pass(1_500);
    let kinds = |events: &[GateEvent]| -> Vec<&'static str> {
        let kind = |e: &GateEvent| match e {
            GateEvent::Granted { .. } => "granted",
            GateEvent::AtRisk { .. } => "at_risk",
            GateEvent::Lost { .. } => "lost",
            GateEvent::SteppingDown { .. } => "stepping_down",
            GateEvent::Drained { .. } => "drained",
            GateEvent::Overrun { .. } => "overrun",
            GateEvent::ClockFallback => "clock_fallback",
            GateEvent::Refused(_) => "rejected",
        };
        // The timing of rejection summaries is not under test.
        events.iter().map(kind).filter(|kind| *kind != "rejected").collect()
    };
    // A write is in flight, so the gate has not drained yet.
    assert_eq!(kinds(&gate_events(&v)), ["granted", "at_risk", "lost", "overrun"]);
    assert_eq!(permit.finish(), Verdict::Uncertain);
    v.pass(50);
    assert_eq!(kinds(&gate_events(&v)), ["drained"]);
    assert!(beat(&gate, 6, 1_000));
    gate.drain(Duration::from_secs(60)).unwrap();
    v.pass(50);
    assert_eq!(kinds(&gate_events(&v)), ["granted", "stepping_down", "drained"]);
}

#[test]
fn the_watchdog_is_fed_while_the_gate_is_open_and_disarmed_in_good_order() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path();
    let device = dir.join("watchdog");
    std::fs::write(&device, "").unwrap();
    let v = Virtual::new();
    let gate = v.node.gate("master", &config(&[("gate.watchdog", text(&device))])).unwrap();
    let fed = || std::fs::read(&device).unwrap();
    v.pass(500);
    assert_eq!(fed(), b"", "opening the device arms it, so it must wait for a lease");
    assert!(beat(&gate, 1, 1_000));
    v.pass(500);
    let some = fed();
    assert!(some.len() > 10 && some.iter().all(|b| *b == 0));
    // The lease expires during a write. Pings stop, so that the watchdog resets the machine.
    let permit = gate.enter().unwrap();
    v.pass(700);
    let last = fed();
    v.pass(2_000);
    assert_eq!(fed(), last);
    assert_eq!(last.last(), Some(&0));
    // The write has finished, so the watchdog is disarmed.
    drop(permit);
    v.pass(50);
    assert_eq!(fed().last(), Some(&b'V'));
    // The next lease rearms the watchdog, and closing the gate disarms it.
    std::fs::write(&device, "").unwrap();
    assert!(beat(&gate, 2, 1_000));
    v.pass(100);
    assert_eq!(fed().last(), Some(&0));
    gate.close().unwrap();
    assert_eq!(fed().last(), Some(&b'V'));
}

#[test]
fn many_gates_live_on_one_renewal_stream() {
    let v = Virtual::new();
    let gates: Vec<Gate> =
        (0..40).map(|n| v.node.gate(&format!("shard-{n}"), &Config::new()).unwrap()).collect();
    for (n, gate) in gates.iter().enumerate() {
        gate.hold(format!("lease-{n}").as_bytes(), TTL).unwrap();
    }
    v.pass(100);
    let before: Vec<u64> = gates.iter().map(|g| g.status().renewals).collect();
    v.pass(10_000);
    for (gate, before) in gates.iter().zip(before) {
        // The session is renewed every third of the TTL, and each renewal covers all gates.
        let renewals = gate.status().renewals - before;
        assert!((9..=11).contains(&renewals), "{}: {renewals}", gate.name());
        assert!(gate.check().is_ok());
    }
}
