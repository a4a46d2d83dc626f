//! Tests of `MemoryEngine`, the in-memory ledger.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::base::{
    Clock, Key, Rng, SeededRng, SessionId, Status, SystemClock, Token, VirtualClock,
};
use crate::ledger::{
    Event, LockMode, Op, Outcome, Params, Rejection, RenewalMode, Request, Spec, TerminationReason,
    WaitAbortReason,
};

use crate::engine::{Backend, EventSink, LedgerReader, MemoryEngine};
use crate::waiting::wait_until;

#[derive(Default)]
struct EventLog(Mutex<Vec<Event>>, AtomicU64);

impl EventSink for EventLog {
    fn event(&self, event: Event) {
        self.0.lock().unwrap().push(event);
    }
    fn earlier_deadline(&self) {
        self.1.fetch_add(1, SeqCst);
    }
}

impl EventLog {
    fn take(&self) -> Vec<Event> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

fn engine() -> (Arc<MemoryEngine>, VirtualClock, Arc<EventLog>) {
    let (clock, log) = (VirtualClock::new(5), Arc::new(EventLog::default()));
    (
        Arc::new(MemoryEngine::new(Params::default(), Arc::new(clock.clone()), log.clone())),
        clock,
        log,
    )
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn request(session: SessionId, op: Op) -> Request {
    Request { session, seq: 0, op }
}

fn open(engine: &MemoryEngine, secret: u128, ttl_ms: u32) -> SessionId {
    let op = Op::OpenSession { secret, name: format!("s{secret}"), ttl_ms };
    match engine.execute(&request(SessionId(0), op)).unwrap() {
        Outcome::Session { id, .. } => id,
        other => panic!("{other:?}"),
    }
}

fn token(outcome: Outcome) -> Token {
    match outcome {
        Outcome::Granted { token, .. } => token,
        other => panic!("{other:?}"),
    }
}

const MS: u64 = 1_000_000;

#[test]
fn waiter_blocks_until_release() {
    let (engine, _, _) = engine();
    let (a, b) = (open(&engine, 1, 10_000), open(&engine, 2, 10_000));
    let held = token(engine.try_acquire(a, &key("k"), &Spec::default(), 1).unwrap());
    let conflict = engine.try_acquire(b, &key("k"), &Spec::default(), 1).unwrap();
    assert!(matches!(conflict, Outcome::Held(o) if o.token == held && o.session == a));
    let waiter = {
        let engine = engine.clone();
        thread::spawn(move || {
            let op = Op::Acquire {
                key: key("k"),
                spec: Spec::default(),
                wait_ms: Some(u64::MAX),
                req: 2,
            };
            token(engine.execute(&request(b, op)).unwrap())
        })
    };
    wait_until("the queue", || {
        engine.lock(&key("k")).unwrap().is_some_and(|l| l.waiters.len() == 1)
    });
    assert_eq!(engine.release(a, &key("k"), held).unwrap(), Outcome::Released);
    assert!(waiter.join().unwrap() > held);
    assert_eq!(engine.lock(&key("k")).unwrap().unwrap().holders[0].session, b);
}

#[test]
fn expiry_grants_next_waiter_and_emits_ordered_events() {
    let (engine, clock, log) = engine();
    let (a, b) = (open(&engine, 1, 1_000), open(&engine, 2, 60_000));
    let held = token(engine.try_acquire(a, &key("k"), &Spec::default(), 1).unwrap());
    let (sender, receiver) = std::sync::mpsc::channel();
    let op = Op::Acquire { key: key("k"), spec: Spec::default(), wait_ms: Some(5_000), req: 7 };
    engine.submit(&request(b, op), Box::new(move |result| sender.send(result).unwrap()));
    assert_eq!(engine.next_tick(), Some(Duration::from_millis(1_001)));
    clock.advance(1_000 * MS);
    engine.tick().unwrap();
    assert!(receiver.try_recv().is_err());
    clock.advance(MS);
    assert!(
        engine.lock(&key("k")).unwrap().unwrap().holders.is_empty(),
        "an expired lock must not be reported as held"
    );
    engine.tick().unwrap();
    assert!(token(receiver.try_recv().unwrap().unwrap()) > held);
    assert_eq!(
        log.take(),
        [
            Event::Lost {
                session: a,
                key: key("k"),
                token: held,
                reason: TerminationReason::SessionExpired
            },
            Event::SessionEnded { session: a, reason: TerminationReason::SessionExpired },
        ]
    );
    assert_eq!(
        engine.execute(&request(a, Op::RenewSession)).unwrap(),
        Outcome::Rejected(Rejection::NoSession)
    );
}

/// Nothing calls the engine for a minute, which is far more than a member's clock can step.
#[test]
fn idle_minute_makes_a_lock_expire_neither_early_nor_late() {
    const MINUTE: u64 = 60_000 * MS;
    let manual = |ttl_ms| Spec { ttl_ms, renew: RenewalMode::Manual, ..Spec::default() };
    let direct = |engine: &MemoryEngine, session, spec: &Spec| {
        engine.try_acquire(session, &key("k"), spec, 1).unwrap()
    };
    let general = |engine: &MemoryEngine, session, spec: &Spec| {
        let op = Op::Acquire { key: key("k"), spec: spec.clone(), wait_ms: None, req: 1 };
        engine.execute(&request(session, op)).unwrap()
    };
    for acquire in [direct, general] {
        let (engine, clock, _) = engine();
        let (a, b) = (open(&engine, 1, 600_000), open(&engine, 2, 600_000));
        let is_held = || engine.oldest_holder(&key("k")).unwrap().is_some();
        // The idle minute precedes the grant, and must not count against its TTL.
        clock.advance(MINUTE);
        token(acquire(&engine, a, &manual(5_000)));
        clock.advance(5_000 * MS);
        assert!(is_held());
        assert!(matches!(acquire(&engine, b, &manual(60_000)), Outcome::Held(_)));
        clock.advance(MS);
        token(acquire(&engine, b, &manual(60_000)));
        // The idle minute is the TTL, and must count in full.
        clock.advance(MINUTE);
        assert!(is_held());
        clock.advance(MS);
        assert!(!is_held());
        token(acquire(&engine, a, &manual(60_000)));
        clock.advance(MINUTE + MS);
        token(acquire(&engine, b, &manual(60_000)));
    }
}

/// A small table sorts its keys for each query, and a large one has an index.
#[test]
fn locks_are_listed_in_order_at_any_size() {
    let (engine, _, _) = engine();
    let session = open(&engine, 1, 10_000);
    let mut held = std::collections::BTreeMap::new();
    for n in 0..6_000u64 {
        let name = key(&format!("{}/{}", n % 3, n * 7_919 % 6_007));
        let granted = token(engine.try_acquire(session, &name, &Spec::default(), n).unwrap());
        held.insert(name, granted);
        if n % 1_000 == 999 {
            let (first, granted) = held.pop_first().unwrap();
            engine.release(session, &first, granted).unwrap();
            let listed = engine.locks(b"", None, usize::MAX).unwrap();
            assert!(listed.iter().map(|lock| &lock.key).eq(held.keys()), "{n} locks");
        }
    }
}

#[test]
fn listing_limit_skips_expired_locks() {
    let (engine, clock, _) = engine();
    let (short, long) = (open(&engine, 1, 1_000), open(&engine, 2, 60_000));
    let acquire = |session, name: String, req| {
        token(engine.try_acquire(session, &key(&name), &Spec::default(), req).unwrap())
    };
    (0..100).for_each(|n| _ = acquire(short, format!("a{n}"), n));
    (0..5).for_each(|n| _ = acquire(long, format!("b{n}"), n));
    clock.advance(5_000 * MS);
    let names = |after: Option<&Key>, limit| -> Vec<String> {
        let locks = engine.locks(b"", after, limit).unwrap();
        locks.iter().map(|lock| lock.key.to_string()).collect()
    };
    assert_eq!(names(None, 3), ["b0", "b1", "b2"]);
    assert_eq!(names(Some(&key("b2")), 3), ["b3", "b4"]);
    assert_eq!(names(None, 0), [""; 0]);
}

#[test]
fn only_an_earlier_deadline_is_notified() {
    let (engine, _, log) = engine();
    let a = open(&engine, 1, 10_000);
    let announced = log.1.load(SeqCst);
    let short = Spec { ttl_ms: 500, ..Spec::default() };
    token(engine.try_acquire(a, &key("x"), &short, 1).unwrap());
    assert_eq!(log.1.load(SeqCst), announced + 1);
    token(engine.try_acquire(a, &key("y"), &Spec { ttl_ms: 900, ..short }, 2).unwrap());
    token(engine.try_acquire(a, &key("z"), &Spec::default(), 3).unwrap());
    assert_eq!(log.1.load(SeqCst), announced + 1);
    assert_eq!(engine.next_tick(), Some(Duration::from_millis(501)));
}

#[test]
fn close_fails_pending_waits() {
    let (engine, _, _) = engine();
    let (a, b) = (open(&engine, 1, 10_000), open(&engine, 2, 10_000));
    token(engine.try_acquire(a, &key("k"), &Spec::default(), 1).unwrap());
    let (sender, receiver) = std::sync::mpsc::channel();
    let op = Op::Acquire { key: key("k"), spec: Spec::default(), wait_ms: Some(u64::MAX), req: 7 };
    engine.submit(&request(b, op), Box::new(move |result| sender.send(result).unwrap()));
    engine.close();
    assert_eq!(receiver.try_recv().unwrap().unwrap_err().status(), Status::Closed);
    assert_eq!(
        engine.try_acquire(a, &key("j"), &Spec::default(), 1).unwrap_err().status(),
        Status::Closed
    );
}

/// A clock whose `monotonic_ns` method panics once the flag is set.
#[derive(Debug, Default)]
struct PanickingClock(AtomicBool);

impl Clock for PanickingClock {
    fn boottime_ns(&self) -> u64 {
        0
    }
    fn raw_ns(&self) -> u64 {
        0
    }
    fn monotonic_ns(&self) -> u64 {
        assert!(!self.0.load(SeqCst), "injected panic");
        0
    }
    fn realtime_ns(&self) -> u64 {
        0
    }
}

#[test]
fn internal_panic_poisons_the_engine() {
    let clock = Arc::new(PanickingClock::default());
    let engine = Arc::new(MemoryEngine::new(
        Params::default(),
        clock.clone(),
        Arc::new(EventLog::default()),
    ));
    let (a, b) = (open(&engine, 1, 10_000), open(&engine, 2, 10_000));
    let held = token(engine.try_acquire(a, &key("k"), &Spec::default(), 1).unwrap());
    let waiter = {
        let engine = engine.clone();
        let op =
            Op::Acquire { key: key("k"), spec: Spec::default(), wait_ms: Some(u64::MAX), req: 2 };
        thread::spawn(move || engine.execute(&request(b, op)))
    };
    wait_until("the queue", || {
        engine.lock(&key("k")).unwrap().is_some_and(|l| l.waiters.len() == 1)
    });
    clock.0.store(true, SeqCst);
    let releaser = engine.clone();
    assert!(
        thread::spawn(move || releaser.release(a, &key("k"), held)).join().is_err(),
        "the release must read the clock"
    );
    assert_eq!(waiter.join().unwrap().unwrap_err().status(), Status::Poisoned);
    assert_eq!(
        engine.try_acquire(a, &key("other"), &Spec::default(), 1).unwrap_err().status(),
        Status::Poisoned
    );
    assert_eq!(engine.tick().unwrap_err().status(), Status::Poisoned);
}

#[test]
fn callback_can_reenter_the_engine() {
    let (engine, _, _) = engine();
    let (a, b) = (open(&engine, 1, 10_000), open(&engine, 2, 10_000));
    let held = token(engine.try_acquire(a, &key("k"), &Spec::default(), 1).unwrap());
    let inner = engine.clone();
    let op = Op::Acquire { key: key("k"), spec: Spec::default(), wait_ms: Some(u64::MAX), req: 7 };
    let done = Box::new(move |result: crate::base::Result<Outcome>| {
        let granted = token(result.unwrap());
        assert_eq!(inner.release(b, &key("k"), granted).unwrap(), Outcome::Released);
    });
    engine.submit(&request(b, op), done);
    engine.release(a, &key("k"), held).unwrap();
    assert_eq!(engine.lock(&key("k")).unwrap(), None);
}

/// Checks mutual exclusion, token order and the absence of lost wakeups on real threads. The
/// sessions acquire one or several keys, with or without waiting. They then release the locks or
/// cancel the request.
#[test]
fn concurrent_sessions_are_mutually_exclusive_and_make_progress() {
    const THREADS: u64 = 6;
    const ROUNDS: u64 = 400;
    const HOUR_MS: u32 = 3_600_000;
    let log = Arc::new(EventLog::default());
    let engine = Arc::new(MemoryEngine::new(Params::default(), Arc::new(SystemClock), log));
    let names = ["a", "b", "c"];
    let holders: Arc<Vec<AtomicU64>> = Arc::new(names.iter().map(|_| AtomicU64::new(0)).collect());
    let last: Arc<Vec<AtomicU64>> = Arc::new(names.iter().map(|_| AtomicU64::new(0)).collect());
    let served = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let ticker = {
        let (engine, stop) = (engine.clone(), stop.clone());
        thread::spawn(move || {
            while !stop.load(SeqCst) {
                engine.tick().unwrap();
                thread::yield_now();
            }
        })
    };
    let work = |number: u64| {
        let (engine, holders, last, served) =
            (engine.clone(), holders.clone(), last.clone(), served.clone());
        thread::spawn(move || {
            let mut rng = SeededRng::new(number);
            // This test uses the real clock, so the TTL must be long enough that nothing expires.
            let session = open(&engine, u128::from(number) + 1, HOUR_MS);
            let spec = Spec { ttl_ms: HOUR_MS, ..Spec::default() };
            let enter = |at: usize, token: u64| {
                assert_eq!(holders[at].fetch_add(1, SeqCst), 0, "two holders of {}", names[at]);
                assert!(last[at].swap(token, SeqCst) < token, "token of {} decreased", names[at]);
            };
            for round in 0..ROUNDS {
                let at = rng.below(3) as usize;
                let is_multi_key = rng.below(4) == 0;
                let keys: Vec<Key> = if is_multi_key {
                    names.iter().map(|n| key(n)).collect()
                } else {
                    vec![key(names[at])]
                };
                let wait_ms =
                    [None, Some(0), Some(1), Some(u64::MAX), Some(u64::MAX)][rng.below(5) as usize];
                let op = if is_multi_key {
                    Op::AcquireAll { keys: keys.clone(), spec: spec.clone(), wait_ms, req: round }
                } else {
                    Op::Acquire { key: keys[0].clone(), spec: spec.clone(), wait_ms, req: round }
                };
                let token = match engine.execute(&request(session, op)).unwrap() {
                    Outcome::Granted { token, .. } => token,
                    Outcome::Held(_) | Outcome::WaitEnded(WaitAbortReason::Timeout) => continue,
                    other => panic!("{other:?}"),
                };
                served.fetch_add(1, SeqCst);
                let held: Vec<usize> = if is_multi_key { vec![0, 1, 2] } else { vec![at] };
                held.iter().enumerate().for_each(|(i, &at)| enter(at, token.0 + i as u64));
                if rng.below(2) == 0 {
                    thread::yield_now();
                }
                for &at in &held {
                    holders[at].fetch_sub(1, SeqCst);
                }
                if rng.below(8) == 0 {
                    let op = Op::Cancel { keys, req: round };
                    assert_eq!(
                        engine.execute(&request(session, op)).unwrap(),
                        Outcome::Cancelled { was_granted: true }
                    );
                } else {
                    for (i, k) in keys.iter().enumerate() {
                        let released =
                            engine.release(session, k, Token(token.0 + i as u64)).unwrap();
                        assert_eq!(released, Outcome::Released);
                    }
                }
                assert!(matches!(
                    engine.execute(&request(session, Op::RenewSession)).unwrap(),
                    Outcome::Renewed { remaining_ms: 3_600_000, .. }
                ));
            }
            assert_eq!(
                engine.execute(&request(session, Op::CloseSession)).unwrap(),
                Outcome::Closed
            );
        })
    };
    let workers: Vec<_> = (0..THREADS).map(work).collect();
    workers.into_iter().for_each(|w| w.join().unwrap());
    stop.store(true, SeqCst);
    ticker.join().unwrap();
    assert!(served.load(SeqCst) > THREADS * ROUNDS / 4);
    assert_eq!((engine.counts().unwrap().locks, engine.counts().unwrap().sessions), (0, 0));
}

/// Stress test with concurrent session and lease expiry, lock-delays, wait timeouts, forced
/// releases and session closes. Every request must complete exactly once, every key must have at
/// most one exclusive holder, and the ledger must be empty at the end.
#[test]
fn concurrent_expiry_leaves_the_ledger_empty() {
    const THREADS: u64 = 5;
    const ROUNDS: u64 = 6_000;
    let (engine, clock, log) = engine();
    let (submitted, completed, stop) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let ticker = {
        let (engine, stop) = (engine.clone(), stop.clone());
        thread::spawn(move || {
            while !stop.load(SeqCst) {
                engine.tick().unwrap();
                for lock in engine.locks(b"", None, 100).unwrap() {
                    let exclusive = lock.holders.iter().any(|h| h.mode == LockMode::Exclusive);
                    assert!(!exclusive || lock.holders.len() == 1, "{lock:?}");
                }
                thread::yield_now();
            }
        })
    };
    let work = |number: u64| {
        let (engine, clock) = (engine.clone(), clock.clone());
        let (submitted, completed) = (submitted.clone(), completed.clone());
        thread::spawn(move || {
            let mut rng = SeededRng::new(0x5eed + number);
            let mut secret = u128::from(number) << 64;
            let mut session = open(&engine, secret, 200);
            let mut held: Vec<(Key, Token)> = Vec::new();
            for req in 0..ROUNDS {
                // Advance the clock per request, so that leases expire regardless of machine speed.
                clock.advance(MS);
                if req % 16 == 0 {
                    engine.tick().unwrap();
                }
                let name = |rng: &mut SeededRng| key(&format!("k{}", rng.below(6)));
                let spec = Spec {
                    mode: [
                        LockMode::Exclusive,
                        LockMode::Shared,
                        LockMode::Semaphore { units: 1, limit: 2 },
                    ][rng.below(3) as usize],
                    ttl_ms: [20, 150, 400][rng.below(3) as usize],
                    renew: [RenewalMode::Session, RenewalMode::Manual][rng.below(2) as usize],
                    lock_delay_ms: [0, 0, 7][rng.below(3) as usize],
                    ..Spec::default()
                };
                let wait_ms = [None, Some(5), Some(50), Some(u64::MAX)][rng.below(4) as usize];
                let op = match rng.below(16) {
                    0..=5 => Op::Acquire { key: name(&mut rng), spec, wait_ms, req },
                    6..=8 => Op::AcquireAll {
                        keys: vec![key("k0"), key("k1"), key("k2")],
                        spec,
                        wait_ms,
                        req,
                    },
                    9..=10 => Op::RenewSession,
                    11 => Op::Cancel {
                        keys: vec![name(&mut rng), key("k0")],
                        req: req.saturating_sub(rng.below(4)),
                    },
                    12 => Op::ForceRelease { key: name(&mut rng), token: None, delay_ms: None },
                    13 => Op::ReleaseAll,
                    14 if rng.below(8) == 0 => Op::CloseSession,
                    _ => match held.pop() {
                        Some((key, token)) => Op::Release { key, token },
                        None => Op::RenewSession,
                    },
                };
                let (sender, receiver) = std::sync::mpsc::channel();
                let count = completed.clone();
                submitted.fetch_add(1, SeqCst);
                let done = Box::new(move |result: crate::base::Result<Outcome>| {
                    count.fetch_add(1, SeqCst);
                    let _ = sender.send(result.unwrap());
                });
                engine.submit(&request(session, op.clone()), done);
                match (receiver.try_recv(), op) {
                    (Ok(Outcome::Granted { token, .. }), Op::Acquire { key, .. }) => {
                        held.push((key, token))
                    }
                    (Ok(Outcome::Closed | Outcome::Rejected(Rejection::NoSession)), _) => {
                        secret += 1;
                        session = open(&engine, secret, 200);
                        held.clear();
                    }
                    _ => {}
                }
            }
        })
    };
    let workers: Vec<_> = (0..THREADS).map(work).collect();
    workers.into_iter().for_each(|w| w.join().unwrap());
    wait_until("all sessions to expire", || {
        clock.advance(3 * MS);
        engine.counts().unwrap().sessions == 0
    });
    stop.store(true, SeqCst);
    ticker.join().unwrap();
    let counts = engine.counts().unwrap();
    assert_eq!((counts.locks, counts.sessions), (0, 0));
    assert_eq!(completed.load(SeqCst), submitted.load(SeqCst), "every request completes once");
    let expired = |e: &&Event| matches!(e, Event::Lost { reason: TerminationReason::Expired, .. });
    assert_ne!(log.take().iter().filter(expired).count(), 0, "no lease expired");
    // A lock-delay may still be running.
    clock.advance(1_000 * MS);
    while engine.next_tick() == Some(Duration::ZERO) {
        engine.tick().unwrap();
    }
    assert_eq!((engine.counts().unwrap().keys, engine.next_tick()), (0, None));
}
