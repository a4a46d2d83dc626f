//! Tests the write path on real threads and clocks: under concurrent drains, in every state, and
//! with more threads than counter slots.

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Barrier, Mutex};
use std::time::Instant;

use tenure::base::{Config, Moment, SystemClock};
use tenure::gate::{
    DenialReason, GateMode, GateOptions, GateRef, GateSetup, MemoryEpochs, Permit, Publisher,
    SLOTS, SharedGate, Verdict, WriteClass,
};

use crate::waiting::{LIMIT, wait_until};

/// Creates a gate that uses the system clocks.
fn gate(settings: &[(&str, &str)]) -> Publisher {
    let mut config = Config::new();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    let setup = GateSetup {
        name: "test".to_owned(),
        options: GateOptions::from_config(&config).unwrap(),
        epochs: Arc::new(MemoryEpochs::default()),
        injected: None,
    };
    Publisher::new(setup, now(), &mut Vec::new()).unwrap()
}

fn now() -> Moment {
    Moment::now(&SystemClock)
}

#[derive(Default)]
struct World {
    /// The highest epoch whose drain has returned.
    released: AtomicU64,
    stop: AtomicU32,
    /// Permits that any thread may finish.
    mailbox: Mutex<Vec<Permit>>,
    held: AtomicU64,
    uncertain: AtomicU64,
    rejected: AtomicU64,
    remote: AtomicU64,
    /// Writes under an epoch that had already been drained.
    violations: AtomicU64,
}

impl World {
    fn finish(&self, permit: Permit) {
        if permit.epoch() <= self.released.load(SeqCst) {
            self.violations.fetch_add(1, Relaxed);
        }
        let is_held = permit.precommit() == Verdict::Held && permit.finish() == Verdict::Held;
        if is_held { &self.held } else { &self.uncertain }.fetch_add(1, Relaxed);
    }

    fn write(&self, gate: GateRef) {
        for n in (0u64..).take_while(|_| self.stop.load(Relaxed) == 0) {
            match gate.enter() {
                Ok(permit) if n % 32 == 0 => self.mailbox.lock().unwrap().push(permit),
                Ok(permit) if n % 128 == 7 => drop(permit),
                Ok(permit) => self.finish(permit),
                Err(_) => {
                    self.rejected.fetch_add(1, Relaxed);
                    std::thread::yield_now();
                }
            }
            if n % 32 == 31
                && let Some(permit) = self.mailbox.lock().unwrap().pop()
            {
                self.remote.fetch_add(1, Relaxed);
                self.finish(permit);
            }
        }
    }
}

/// Returns a predicate that becomes true [`LIMIT`] from now.
fn timeout() -> impl Fn() -> bool + Copy {
    let start = Instant::now();
    move || start.elapsed() > *LIMIT
}

#[test]
fn drain_stops_the_workers_of_a_shared_gate() {
    let mut events = Vec::new();
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    let shared = SharedGate::map(1).unwrap();
    publisher.share(shared, now(), &mut events).unwrap();
    wait_until("the workers can write", || {
        publisher.grant(1, 60_000_000_000, now(), now(), &mut events).unwrap();
        shared.enter(0).is_ok()
    });
    publisher.begin_drain(now(), &mut events).unwrap();
    assert_eq!(shared.enter(0).err(), Some(DenialReason::Draining));
}

#[test]
fn workers_write_under_the_epoch_of_the_new_owner() {
    let grant = |publisher: &mut Publisher, epoch| {
        publisher.grant(epoch, 60_000_000_000, now(), now(), &mut Vec::new()).unwrap();
    };
    for has_lease in [false, true] {
        let shared = SharedGate::map(1).unwrap();
        let (mut old, mut new) = (gate(&[]), gate(&[]));
        old.share(shared, now(), &mut Vec::new()).unwrap();
        grant(&mut old, 1);
        old.close(&mut Vec::new());

        grant(&mut new, 2);
        if !has_lease {
            new.reset(&mut Vec::new()).unwrap();
        }
        new.share(shared, now(), &mut Vec::new()).unwrap();
        if !has_lease {
            assert_eq!(shared.enter(0).err(), Some(DenialReason::Reset));
            grant(&mut new, 2);
        }
        let permit = wait_until("the workers can write", || {
            shared.enter(0).inspect_err(|_| grant(&mut new, 2)).ok()
        });
        assert_eq!(permit.epoch(), 2);
    }
}

#[test]
fn drain_excludes_writers() {
    let mut events = Vec::new();
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    let world = Arc::new(World::default());
    let writers: Vec<_> = (0..2)
        .map(|_| {
            let (cell, world) = (publisher.cell(), world.clone());
            std::thread::spawn(move || world.write(cell))
        })
        .collect();
    for epoch in 1..=100u64 {
        let now = self::now();
        assert!(publisher.grant(epoch, 60_000_000_000, now, now, &mut events).unwrap().accepted);
        let before = world.held.load(SeqCst);
        wait_until("the writers make progress", || {
            publisher.tick(self::now(), &mut events);
            let handed_off = world.remote.load(SeqCst) > 0;
            world.held.load(SeqCst) >= before + 20 && handed_off
        });
        publisher.begin_drain(now, &mut Vec::new()).unwrap();
        assert!(
            publisher.cell().wait_idle(timeout()),
            "{} in flight",
            publisher.cell().in_flight()
        );
        publisher.end_drain(Moment::now(&SystemClock), &mut events).unwrap();
        world.released.store(epoch, SeqCst);
        wait_until("a rejected write", || world.rejected.load(SeqCst) > 0);
    }
    world.stop.store(1, SeqCst);
    writers.into_iter().for_each(|w| w.join().unwrap());
    let count = |c: &AtomicU64| c.load(SeqCst);
    assert_eq!(count(&world.violations), 0, "writes continued after a drain");
    assert_eq!(publisher.cell().in_flight(), 0);
    assert_eq!(count(&world.uncertain), 0, "every epoch ended with a drain");
}

#[derive(Default)]
struct FrozenLog {
    stop: AtomicU32,
    frozen: AtomicU32,
    position: AtomicU64,
    parked: AtomicU64,
}

impl FrozenLog {
    fn write(&self, gate: GateRef) {
        while self.stop.load(Relaxed) == 0 {
            // Order matters: the permit is counted before the flag is read.
            let Ok(permit) = gate.enter() else { continue };
            let count = if self.frozen.load(Relaxed) == 0 { &self.position } else { &self.parked };
            count.fetch_add(1, Relaxed);
            _ = permit.finish();
        }
    }
}

/// Three threads append to a log until it is frozen. After a grace period, the log position
/// includes every write and no longer changes.
#[test]
fn frozen_log_is_stable_after_a_grace_period() {
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    grant(&mut publisher, 1);
    let log = Arc::new(FrozenLog::default());
    let writers: Vec<_> = (0..3)
        .map(|_| {
            let (cell, log) = (publisher.cell(), log.clone());
            std::thread::spawn(move || log.write(cell))
        })
        .collect();
    let cell = publisher.cell();
    let mut wait_for_progress = |count: &AtomicU64| {
        let before = count.load(SeqCst);
        wait_until("the writers make progress", || {
            publisher.tick(now(), &mut Vec::new());
            count.load(SeqCst) >= before + 20
        });
    };
    for _ in 0..100 {
        wait_for_progress(&log.position);
        log.frozen.store(1, Relaxed);
        cell.grace(timeout()).unwrap();
        let position = log.position.load(Relaxed);
        // The gate keeps admitting new writes.
        wait_for_progress(&log.parked);
        assert_eq!(log.position.load(SeqCst), position, "a write after the position was read");
        log.frozen.store(0, SeqCst);
    }
    log.stop.store(1, SeqCst);
    writers.into_iter().for_each(|w| w.join().unwrap());
    assert_eq!(cell.in_flight(), 0);
}

const SECOND: u64 = 1_000_000_000;

type Step = (&'static str, fn(&mut Publisher));

fn grant(publisher: &mut Publisher, epoch: u64) {
    let now = now();
    // A rejected grant also leaves a state worth comparing.
    let _ = publisher.grant(epoch, 3_600 * SECOND, now, now, &mut Vec::new());
    publisher.tick(now, &mut Vec::new());
}

const STEPS: [Step; 13] = [
    ("nothing", |_| {}),
    ("grant", |publisher| grant(publisher, 1)),
    ("grant higher", |publisher| grant(publisher, 5)),
    ("disabled", |publisher| drop(publisher.set_mode(GateMode::Disabled))),
    ("log-only", |publisher| drop(publisher.set_mode(GateMode::LogOnly))),
    ("block", |publisher| drop(publisher.set_mode(GateMode::Block))),
    ("observe", |publisher| drop(publisher.observe(9, "other", &mut Vec::new()))),
    ("draining", |publisher| {
        drop(publisher.begin_drain(Moment::now(&SystemClock), &mut Vec::new()))
    }),
    ("drained", |publisher| {
        drop(publisher.begin_drain(Moment::now(&SystemClock), &mut Vec::new()));
        drop(publisher.end_drain(Moment::now(&SystemClock), &mut Vec::new()));
    }),
    ("reset", |publisher| drop(publisher.reset(&mut Vec::new()))),
    ("close", |publisher| publisher.close(&mut Vec::new())),
    ("poison", |publisher| publisher.poison(&mut Vec::new())),
    ("tick", |publisher| {
        publisher.tick(now(), &mut Vec::new());
    }),
];

/// Covers every state, including permits that are acquired in one state and finished in another.
#[test]
fn fast_path_matches_the_general_path_in_every_state() {
    let mut verdicts = [0, 0];
    // A pause between the two calls must not close the gate.
    let refresh_window = ("gate.refresh_window_ms", "10000");
    for settings in [&[refresh_window][..], &[refresh_window, ("gate.start_open", "true")]] {
        for (first, before) in STEPS {
            for (second, after) in STEPS {
                let context = format!("{settings:?}: {first}, then {second}");
                let mut publisher = gate(settings);
                let cell = publisher.cell();
                // `enter_class` and `precommit` never take the fast path.
                let enter = || {
                    let general = cell.enter_class(WriteClass::Client).map(|permit| permit.epoch());
                    let fast = cell.enter();
                    assert_eq!(
                        fast.as_ref().map(Permit::epoch).map_err(|r| *r),
                        general,
                        "{context}"
                    );
                    assert_eq!(cell.check(), general, "{context}");
                    fast
                };
                before(&mut publisher);
                let permit = enter();
                after(&mut publisher);
                if let Ok(permit) = permit {
                    let verdict = permit.precommit();
                    assert_eq!(permit.finish(), verdict, "{context}");
                    verdicts[verdict as usize] += 1;
                }
                drop(enter());
                assert_eq!(cell.in_flight(), 0, "{context}");
            }
        }
    }
    assert!(verdicts[0] > 30 && verdicts[1] > 30, "held and uncertain {verdicts:?}");
}

/// Every in-flight write is counted in a private or shared slot, and a drain waits for all of them.
#[test]
fn writes_are_counted_with_more_threads_than_slots() {
    const THREADS: usize = SLOTS + 60;
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    grant(&mut publisher, 1);
    let (entered, go) = (Arc::new(Barrier::new(THREADS + 1)), Arc::new(Barrier::new(THREADS + 1)));
    let threads: Vec<_> = (0..THREADS)
        .map(|_| {
            let (cell, entered, go) = (publisher.cell(), entered.clone(), go.clone());
            let body = move || {
                let permit = cell.enter();
                entered.wait();
                go.wait();
                permit.map(Permit::finish)
            };
            std::thread::Builder::new().stack_size(64 << 10).spawn(body).unwrap()
        })
        .collect();
    entered.wait();
    assert_eq!(publisher.cell().in_flight(), THREADS as u64);
    publisher.begin_drain(Moment::now(&SystemClock), &mut Vec::new()).unwrap();
    assert!(publisher.end_drain(Moment::now(&SystemClock), &mut Vec::new()).is_err());
    publisher.tick(now(), &mut Vec::new());
    go.wait();
    for thread in threads {
        assert_eq!(thread.join().unwrap(), Ok(Verdict::Held));
    }
    publisher.end_drain(Moment::now(&SystemClock), &mut Vec::new()).unwrap();
}
