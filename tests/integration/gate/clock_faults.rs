//! Faults that a lease alone does not cover: suspends, clock steps, clock drift, VM restores and
//! hung hosts. Also covers the hardware watchdog.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tenure::base::{Clock, Config, SeededRng, Status, VirtualClock};
use tenure::gate::{DenialReason, GateEvent, GatePhase, Heartbeat, Verdict};
use tenure::node::{Env, Event, Gate, LockOptions, LossReason, Node};

use crate::virtual_node::VirtualNode;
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

fn heartbeat(gate: &Gate, epoch: u64, ttl_ms: u64) -> bool {
    let nonce = Some(gate.next_nonce().unwrap());
    gate.heartbeat(&Heartbeat { epoch, ttl_ns: ttl_ms * MS, nonce }).is_ok()
}

fn gate_events(v: &VirtualNode) -> Vec<GateEvent> {
    let gate_event = |e| if let Event::Gate { event, .. } = e { Some(event) } else { None };
    v.take_events().into_iter().filter_map(gate_event).collect()
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn suspend_closes_the_gate_until_the_lease_is_confirmed() {
    let v = VirtualNode::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.advance(50);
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
    assert_eq!((v.node.status().clock.suspends, gate.status().forced_closes), (1, 1));
    // The ledger has confirmed the lease, so the gate reopens in the same epoch.
    assert_eq!((gate.check().unwrap(), permit.finish()), (1, Verdict::Held));
    // A heartbeat-driven gate waits for the next heartbeat. Nonces issued before the suspend are
    // invalid.
    let heartbeat_gate = v.node.gate("fed", &Config::new()).unwrap();
    let old = Some(heartbeat_gate.next_nonce().unwrap());
    assert!(heartbeat(&heartbeat_gate, 4, 60_000));
    v.clock.suspend(300 * MS);
    v.node.step();
    assert!(heartbeat_gate.enter().unwrap_err().message().ends_with("suspended"));
    assert!(
        heartbeat_gate.heartbeat(&Heartbeat { epoch: 4, ttl_ns: 60_000 * MS, nonce: old }).is_err()
    );
    assert!(heartbeat(&heartbeat_gate, 4, 60_000) && heartbeat_gate.enter().is_ok());
}

#[test]
fn wall_clock_step_triggers_a_renewal_without_closing_the_gate() {
    let v = VirtualNode::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.advance(50);
    let renewals = gate.status().renewals;
    v.clock.set_realtime(u64::MAX / 3);
    v.advance(20);
    assert_eq!((v.node.status().clock.wall_jumps, gate.status().phase), (1, GatePhase::Open));
    assert_eq!((gate.status().renewals, gate.status().forced_closes), (renewals + 1, 0));
    v.clock.set_realtime(0);
    v.advance(20);
    assert_eq!((v.node.status().clock.wall_jumps, gate.check().unwrap()), (2, 1));
}

/// A clock that runs slow relative to the ledger clock.
#[derive(Clone, Debug)]
struct DriftingClock {
    clock: VirtualClock,
    /// Offset added to the time that the ledger sees, in nanoseconds.
    offset_ns: Arc<AtomicU64>,
}

impl Clock for DriftingClock {
    fn boottime_ns(&self) -> u64 {
        self.clock.boottime_ns()
    }
    fn raw_ns(&self) -> u64 {
        self.clock.raw_ns()
    }
    fn monotonic_ns(&self) -> u64 {
        self.clock.monotonic_ns() + self.offset_ns.load(SeqCst)
    }
    fn realtime_ns(&self) -> u64 {
        self.clock.realtime_ns()
    }
}

#[test]
fn one_short_stop_of_the_clock_rejects_no_write() {
    // The stops, the time between them, and whether the gate stays open.
    let cases: [(&[u64], u64, bool); 4] = [
        (&[200], 5_000, true),
        (&[200, 200], 40_000, true),
        (&[200, 200], 5_000, false),
        (&[2_500], 5_000, false),
    ];
    for (stops_ms, interval_ms, stays_open) in cases {
        let clock =
            DriftingClock { clock: VirtualClock::new(1_000_000 * MS), offset_ns: Arc::default() };
        let rng = Box::new(SeededRng::new(3));
        let env = Env { clock: Arc::new(clock.clone()), rng, manual: true };
        let node = Node::open_with(&config(&[("delivery", "fd")]), env).unwrap();
        let gate = node.gate("master", &Config::new()).unwrap();
        gate.hold(b"lease", TTL).unwrap();
        let heartbeat_gate = node.gate("fed", &Config::new()).unwrap();
        assert!(heartbeat(&heartbeat_gate, 1, 60_000));
        // Returns whether the gate has admitted every write.
        let pass = |ms: u64| {
            let step = |_: &u64| {
                clock.clock.advance(10 * MS);
                node.step();
                gate.check().is_err()
            };
            (0..ms / 10).filter(step).count() == 0
        };
        pass(2_500);
        let mut was_open = true;
        for stop_ms in stops_ms {
            clock.offset_ns.fetch_add(stop_ms * MS, SeqCst);
            was_open &= pass(interval_ms);
        }
        assert_eq!(was_open, stays_open, "{stops_ms:?} {interval_ms}");
        assert!(heartbeat_gate.check().is_err(), "its controller may have moved on");
    }
}

#[test]
fn excessive_clock_drift_closes_the_gate_until_it_stops() {
    let slow =
        DriftingClock { clock: VirtualClock::new(1_000_000 * MS), offset_ns: Arc::default() };
    let env = Env { clock: Arc::new(slow.clone()), rng: Box::new(SeededRng::new(3)), manual: true };
    let node = Node::open_with(&config(&[("delivery", "fd")]), env).unwrap();
    let gate = node.gate("master", &Config::new()).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    let pass = |ms: u64, drift_percent: u64| {
        for _ in 0..ms / 10 {
            slow.clock.advance(10 * MS);
            slow.offset_ns.fetch_add(10 * MS * drift_percent / 100, SeqCst);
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
fn restored_vm_needs_a_higher_epoch() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    let (boot_id_file, vmgenid_file) = (dir.join("boot_id"), dir.join("vmgenid"));
    std::fs::write(&boot_id_file, "boot-1").unwrap();
    std::fs::write(&vmgenid_file, [1; 16]).unwrap();
    let settings = [
        ("delivery", "fd"),
        ("boot_id_path", path_str(&boot_id_file)),
        ("vmgenid_path", path_str(&vmgenid_file)),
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
    let heartbeat_gate = node.gate("fed", &Config::new()).unwrap();
    let held = node.gate("held", &Config::new()).unwrap();
    held.hold(b"lease", Duration::from_secs(2)).unwrap();
    assert!(heartbeat(&heartbeat_gate, 5, 60_000));
    pass(50);
    let before = held.check().unwrap();
    std::fs::write(&vmgenid_file, [2; 16]).unwrap();
    pass(1_100);
    assert_eq!(
        (heartbeat_gate.status().reason, node.status().clock.restores),
        (Some(DenialReason::Restored), 1)
    );
    // A clone of this VM may be using the old epoch.
    assert!(!heartbeat(&heartbeat_gate, 5, 60_000) && heartbeat_gate.check().is_err());
    assert!(heartbeat(&heartbeat_gate, 6, 60_000) && heartbeat_gate.check().is_ok());
    // The node abandons its session and locks. It reacquires the lease after the old session
    // expires.
    pass(5_000);
    assert!(held.check().unwrap() > before);
    node.dispatch(1_000).unwrap();
    assert_eq!(*lost.lock().unwrap(), [LossReason::Restored]);
    // Live migration to another machine.
    std::fs::write(&boot_id_file, "boot-2").unwrap();
    pass(1_100);
    assert_eq!(
        (heartbeat_gate.status().reason, node.status().clock.restores),
        (Some(DenialReason::Restored), 2)
    );

    // A restore is also detected at startup, from the IDs stored in the data directory.
    let data = dir.join("data");
    let mut durable = config(&settings);
    durable.set("data_dir", path_str(&data)).unwrap();
    let open_node = || Node::open(&durable).unwrap();
    let first = open_node();
    let gate = first.gate("g", &Config::new()).unwrap();
    assert!(heartbeat(&gate, 9, 60_000));
    first.close(*LIMIT).unwrap();
    for (generation, restored) in [(2u8, false), (3, true), (3, false)] {
        std::fs::write(&vmgenid_file, [generation; 16]).unwrap();
        let node = open_node();
        let gate = node.gate("g", &Config::new()).unwrap();
        let want = if restored { DenialReason::Restored } else { DenialReason::NeverGranted };
        assert_eq!(gate.status().reason, Some(want), "generation {generation}");
        assert_eq!(heartbeat(&gate, 9, 60_000), !restored);
        node.close(*LIMIT).unwrap();
    }
}

#[test]
fn hung_host_stops_renewing_its_lease() {
    let v = VirtualNode::new();
    let gate = v.node.gate("master", &config(&[("gate.watchdog_timeout_ms", "1000")])).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    for _ in 0..40 {
        v.advance(500);
        v.node.ping_watchdog();
    }
    let before = gate.check().unwrap();
    // The host hangs while the library's background thread keeps running.
    v.advance(1_300);
    assert!(gate.enter().unwrap_err().message().ends_with("watchdog_expired"));
    // The lock expires although the process is alive, so a successor can acquire it.
    let other = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    assert_eq!(
        other.try_acquire_token(b"lease", &LockOptions::default()).unwrap_err().status(),
        Status::Busy
    );
    v.advance(10_500);
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    other.release(b"lease", token).unwrap();
    // A heartbeat does not reopen the gate either.
    let heartbeat_gate =
        v.node.gate("fed", &config(&[("gate.watchdog_timeout_ms", "1000")])).unwrap();
    assert!(heartbeat(&heartbeat_gate, 1, 60_000));
    v.advance(1_300);
    assert!(!heartbeat(&heartbeat_gate, 1, 60_000) && heartbeat_gate.check().is_err());
    // The host recovers.
    gate.ping_watchdog();
    heartbeat_gate.ping_watchdog();
    v.advance(500);
    assert!(gate.check().unwrap() > before);
    assert!(heartbeat(&heartbeat_gate, 1, 60_000));
}

#[test]
fn hung_host_does_not_acquire_the_lease() {
    let v = VirtualNode::new();
    let other = v.node.open_session("other", Duration::from_secs(60)).unwrap();
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    let gate = v.node.gate("master", &config(&[("gate.watchdog_timeout_ms", "1000")])).unwrap();
    gate.hold(b"lease", TTL).unwrap();
    v.advance(1_300);
    other.release(b"lease", token).unwrap();
    v.advance(500);
    assert!(gate.check().is_err());
    let token = other.try_acquire_token(b"lease", &LockOptions::default()).unwrap();
    other.release(b"lease", token).unwrap();
    gate.ping_watchdog();
    v.advance(900);
    gate.ping_watchdog();
    v.advance(900);
    assert!(gate.check().is_ok(), "the recovered host acquires the lease");
}

#[test]
fn step_down_events_are_delivered_in_order() {
    let v = VirtualNode::new();
    let gate = v.node.gate("master", &Config::new()).unwrap();
    assert!(heartbeat(&gate, 5, 1_000));
    let permit = gate.enter().unwrap();
    v.advance(1_500);
    let kinds = |events: &[GateEvent]| -> Vec<&'static str> {
        let kind = |e: &GateEvent| match e {
            GateEvent::Granted { .. } => "granted",
            GateEvent::AtRisk { .. } => "at_risk",
            GateEvent::Lost { .. } => "lost",
            GateEvent::SteppingDown { .. } => "stepping_down",
            GateEvent::Drained { .. } => "drained",
            GateEvent::Overrun { .. } => "overrun",
            GateEvent::Rejected(_) => "rejected",
        };
        // The timing of rejection summaries is not under test.
        events.iter().map(kind).filter(|kind| *kind != "rejected").collect()
    };
    // A write is in flight, so the gate has not drained yet.
    assert_eq!(kinds(&gate_events(&v)), ["granted", "at_risk", "lost", "overrun"]);
    assert_eq!(permit.finish(), Verdict::Uncertain);
    v.advance(50);
    assert_eq!(kinds(&gate_events(&v)), ["drained"]);
    assert!(heartbeat(&gate, 6, 1_000));
    gate.drain(Duration::from_secs(60)).unwrap();
    v.advance(50);
    assert_eq!(kinds(&gate_events(&v)), ["granted", "stepping_down", "drained"]);
}

#[test]
fn watchdog_device_is_pinged_while_open_and_disarmed_on_close() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    let device = dir.join("watchdog");
    std::fs::write(&device, "").unwrap();
    let v = VirtualNode::new();
    let gate =
        v.node.gate("master", &config(&[("gate.watchdog_device", path_str(&device))])).unwrap();
    let written = || std::fs::read(&device).unwrap();
    v.advance(500);
    assert_eq!(written(), b"", "opening the device arms it, so it must wait for a lease");
    assert!(heartbeat(&gate, 1, 1_000));
    v.advance(500);
    let pings = written();
    assert!(pings.len() > 10 && pings.iter().all(|b| *b == 0));
    // The lease expires during a write. Pings stop, so that the watchdog resets the machine.
    let permit = gate.enter().unwrap();
    v.advance(700);
    let last = written();
    v.advance(2_000);
    assert_eq!(written(), last);
    assert_eq!(last.last(), Some(&0));
    // The write has finished, so the watchdog is disarmed.
    drop(permit);
    v.advance(50);
    assert_eq!(written().last(), Some(&b'V'));
    // The next lease rearms the watchdog, and closing the gate disarms it.
    std::fs::write(&device, "").unwrap();
    assert!(heartbeat(&gate, 2, 1_000));
    v.advance(100);
    assert_eq!(written().last(), Some(&0));
    gate.close().unwrap();
    assert_eq!(written().last(), Some(&b'V'));
}

#[test]
fn gates_share_one_session_renewal() {
    let v = VirtualNode::new();
    let gates: Vec<Gate> =
        (0..40).map(|n| v.node.gate(&format!("shard-{n}"), &Config::new()).unwrap()).collect();
    for (n, gate) in gates.iter().enumerate() {
        gate.hold(format!("lease-{n}").as_bytes(), TTL).unwrap();
    }
    v.advance(100);
    let before: Vec<u64> = gates.iter().map(|g| g.status().renewals).collect();
    v.advance(10_000);
    for (gate, before) in gates.iter().zip(before) {
        // The session is renewed every third of the TTL, and each renewal covers all gates.
        let renewals = gate.status().renewals - before;
        assert!((9..=11).contains(&renewals), "{}: {renewals}", gate.name());
        assert!(gate.check().is_ok());
    }
}
