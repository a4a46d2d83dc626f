//! Snapshot, restore and simultaneous expiry of a million locks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::base::{Clock, Key, SessionId, VirtualClock};
use tenure::engine::{Backend, LedgerReader, MemoryEngine};
use tenure::ledger::{
    Ledger, LogEntry, LogId, Op, Outcome, Params, RenewalMode, Request, Restore, Spec, Stamp,
};

use super::tables::NullSink;
use crate::report::{report, target};

const LOCKS: u64 = 1_000_000;
const SESSIONS: u64 = 1_000;

fn name(n: u64) -> Key {
    Key::new(format!("lock-{n:015}").as_bytes()).expect("20 bytes")
}

fn open(nonce: u64, ttl_ms: u32) -> Request {
    Request {
        session: SessionId(0),
        seq: 0,
        op: Op::OpenSession { secret: u128::from(nonce), name: format!("s{nonce}"), ttl_ms },
    }
}

fn session(outcome: Outcome) -> SessionId {
    match outcome {
        Outcome::Session { id, .. } => id,
        other => panic!("{other:?}"),
    }
}

fn acquire(session: SessionId, n: u64, spec: &Spec) -> Request {
    Request {
        session,
        seq: 0,
        op: Op::Acquire { key: name(n), spec: spec.clone(), wait_ms: None, req: n },
    }
}

/// Measures snapshot and restore of a million locks held by a thousand sessions.
pub fn restore() {
    let mut ledger = Ledger::new(Params::default());
    let (mut outcomes, mut events, mut index) = (Vec::new(), Vec::new(), 0);
    let mut apply = |ledger: &mut Ledger, ops: Vec<Request>| {
        index += 1;
        outcomes.clear();
        ledger.apply(
            LogId { term: 1, index },
            &LogEntry { unix_ms: 0, stamp: Stamp::default(), ops },
            None,
            &mut outcomes,
            &mut events,
        );
        outcomes.clone()
    };
    let sessions: Vec<SessionId> =
        apply(&mut ledger, (0..SESSIONS).map(|n| open(n, 60_000)).collect())
            .into_iter()
            .map(session)
            .collect();
    let spec = Spec { ttl_ms: 60_000, ..Spec::default() };
    for from in (0..LOCKS).step_by(1_000) {
        apply(
            &mut ledger,
            (from..from + 1_000)
                .map(|n| acquire(sessions[(n % SESSIONS) as usize], n, &spec))
                .collect(),
        );
    }
    let mut bytes = Vec::new();
    let start = Instant::now();
    let written = ledger.snapshot(&mut |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    });
    let write = start.elapsed();
    assert!(written.is_ok());
    let start = Instant::now();
    let mut restore = Restore::new();
    let pushed = bytes.chunks(1 << 20).try_for_each(|chunk| restore.push(chunk));
    let restored = pushed.and_then(|()| restore.finish()).expect("snapshot is valid");
    let read = start.elapsed();
    assert_eq!(restored.counts().locks, LOCKS);
    report(
        "snapshot of 1 M locks written to memory",
        "ms",
        ms(write),
        Some(("restart target", 2_000.0)),
        1,
    );
    report(
        "1 M locks restored from a snapshot",
        "ms",
        ms(read),
        Some(("restart target", 2_000.0)),
        1,
    );
}

fn ms(d: Duration) -> f64 {
    d.as_secs_f64() * 1e3
}

/// Expires a million locks in the same millisecond, first by their own TTLs and then with their
/// sessions. Expiry runs in slices, so that other requests can proceed.
pub fn expire() {
    for (label, renew) in
        [("per-lock TTLs", RenewalMode::Manual), ("1 000 sessions", RenewalMode::Session)]
    {
        let clock = VirtualClock::new(0);
        let shared: Arc<dyn Clock> = Arc::new(clock.clone());
        let engine = MemoryEngine::new(Params::default(), shared, Arc::new(NullSink));
        let ttl_ms = if renew == RenewalMode::Manual { 3_600_000 } else { 10_000 };
        let id = |request| engine.execute(&request).map(session).expect("engine is open");
        let sessions: Vec<SessionId> = (0..SESSIONS).map(|n| id(open(n, ttl_ms))).collect();
        let alive = id(open(SESSIONS, 86_400_000));
        let spec = Spec { ttl_ms: 10_000, renew, ..Spec::default() };
        for n in 0..LOCKS {
            assert!(engine.execute(&acquire(sessions[(n % SESSIONS) as usize], n, &spec)).is_ok());
        }
        clock.advance(10_001_000_000);
        let start = Instant::now();
        let mut slices = 0;
        while engine.next_tick() == Some(Duration::ZERO) {
            engine.tick().expect("engine is open");
            slices += 1;
            // Other requests proceed between slices.
            let renewed = engine.execute(&Request { session: alive, seq: 0, op: Op::RenewSession });
            assert!(matches!(renewed, Ok(Outcome::Renewed { .. })));
        }
        let elapsed = start.elapsed();
        assert_eq!(engine.counts().expect("engine is open").locks, 0);
        report(&format!("expiry of 1 M locks, {label}"), "ms", ms(elapsed), target(5_000.0), 1);
        let slice = ms(elapsed) / f64::from(slices);
        report(
            &format!("expiry of 1 M locks, mean slice, {label}"),
            "ms",
            slice,
            Some(("renewal target", 50.0)),
            slices as usize,
        );
    }
}
