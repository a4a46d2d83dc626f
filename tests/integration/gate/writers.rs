//! Tests the inline functions of `include/tenure/permit.h`: under concurrent drains, against the
//! Rust implementation in every state, and with more threads than counter slots.

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Barrier};
use std::time::Instant;

use tenure::base::{Moment, SystemClock};
use tenure::gate::{
    GateCell, GateMode, Publisher, RawPermit, SLOTS, Verdict, WriteClass, enter_slow, finish_slow,
    leave_slow, precommit_slow,
};

use super::native::{SharedObject, gate, now};
use crate::waiting::{LIMIT, wait_until};

/// Mirrors `world` in `tests/c/gate_stress.c`.
#[repr(C)]
#[derive(Default)]
struct World {
    released: AtomicU64,
    stop: AtomicU32,
    mailbox_full: AtomicU32,
    mailbox: [AtomicU64; 3],
    held: AtomicU64,
    uncertain: AtomicU64,
    rejected: AtomicU64,
    remote: AtomicU64,
    violations: AtomicU64,
}

type StressWrite = unsafe extern "C" fn(*const GateCell, *const World);

/// Returns a predicate that becomes true [`LIMIT`] from now.
fn timeout() -> impl Fn() -> bool + Copy {
    let start = Instant::now();
    move || start.elapsed() > *LIMIT
}

fn stress(compiler: &str, source: &str, clock: &str) {
    let object = SharedObject::load(compiler, source);
    // SAFETY: both programs define it with this signature.
    let write: StressWrite = unsafe { object.function(c"stress_write") };
    let mut events = Vec::new();
    let mut publisher = gate(&[("gate.clock", clock), ("gate.refresh_window_ms", "10000")]);
    let world = Arc::new(World::default());
    let writers: Vec<_> = (0..2)
        .map(|_| {
            let (cell, world) = (publisher.cell(), world.clone());
            // SAFETY: cell and world outlive the thread, which is joined below.
            std::thread::spawn(move || unsafe { write(cell.as_ptr(), Arc::as_ptr(&world)) })
        })
        .collect();
    let tsc = clock == "tsc" && tenure::gate::tsc_is_invariant();
    let mut tsc_used = false;
    for epoch in 1..=100u64 {
        let now = super::native::now(&publisher);
        assert!(
            publisher.grant(epoch, 60_000_000_000, now.moment, &now, &mut events).unwrap().accepted
        );
        let before = world.held.load(SeqCst);
        wait_until("the writers make progress", || {
            publisher.tick(&super::native::now(&publisher), &mut events);
            tsc_used |= publisher.status(now.moment).clock == "tsc";
            // Calibrating the TSC takes longer than a few quick epochs.
            let calibrating = epoch == 50 && tsc && !tsc_used;
            let handed_off = world.remote.load(SeqCst) > 0;
            world.held.load(SeqCst) >= before + 20 && handed_off && !calibrating
        });
        publisher.begin_drain(now.moment, &mut Vec::new()).unwrap();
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
    assert_eq!(tsc_used, tsc);
}

// I-22.
#[test]
fn drain_excludes_c_writers() {
    stress("cc", "tests/c/gate_stress.c", "boottime");
}

#[test]
fn drain_excludes_cpp_writers_with_the_tsc_clock() {
    stress("c++", "tests/cpp/gate_stress.cpp", "tsc");
}

/// Mirrors `frozen_log` in `tests/c/gate_freeze.c`.
#[repr(C)]
#[derive(Default)]
struct FrozenLog {
    stop: AtomicU32,
    frozen: AtomicU32,
    position: AtomicU64,
    parked: AtomicU64,
}

/// Three threads append to a log until it is frozen. After a grace period, the log position
/// includes every write and no longer changes.
#[test]
fn frozen_log_is_stable_after_a_grace_period() {
    type LogWrite = unsafe extern "C" fn(*const GateCell, *const FrozenLog);
    let object = SharedObject::load("cc", "tests/c/gate_freeze.c");
    // SAFETY: the source defines it with this signature.
    let write: LogWrite = unsafe { object.function(c"log_write") };
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    grant(&mut publisher, 1);
    let log = Arc::new(FrozenLog::default());
    let writers: Vec<_> = (0..3)
        .map(|_| {
            let (cell, log) = (publisher.cell(), log.clone());
            // SAFETY: cell and log outlive the thread, which is joined below.
            std::thread::spawn(move || unsafe { write(cell.as_ptr(), Arc::as_ptr(&log)) })
        })
        .collect();
    let cell = publisher.cell();
    let mut wait_for_progress = |count: &AtomicU64| {
        let before = count.load(SeqCst);
        wait_until("the writers make progress", || {
            publisher.tick(&now(&publisher), &mut Vec::new());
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

/// The functions defined in `tests/c/gate_calls.c`.
struct Calls {
    enter: unsafe extern "C" fn(*const GateCell, u32, *mut RawPermit) -> i32,
    enter_batch: unsafe extern "C" fn(*const GateCell, u32, usize, *mut RawPermit) -> i32,
    finish: unsafe extern "C" fn(*mut RawPermit) -> i32,
    precommit: unsafe extern "C" fn(*const RawPermit) -> i32,
    leave: unsafe extern "C" fn(*mut RawPermit),
    check: unsafe extern "C" fn(*const GateCell, *mut u64) -> i32,
    check_epoch: unsafe extern "C" fn(*const GateCell, u64) -> u64,
}

fn calls() -> Calls {
    let object = SharedObject::load("cc", "tests/c/gate_calls.c");
    // SAFETY: the source defines each with the type of its field.
    unsafe {
        Calls {
            enter: object.function(c"call_enter"),
            enter_batch: object.function(c"call_enter_batch"),
            finish: object.function(c"call_finish"),
            precommit: object.function(c"call_precommit"),
            leave: object.function(c"call_leave"),
            check: object.function(c"call_check"),
            check_epoch: object.function(c"call_check_epoch"),
        }
    }
}

const SECOND: u64 = 1_000_000_000;

type Step = (&'static str, fn(&mut Publisher));

fn grant(publisher: &mut Publisher, epoch: u64) {
    let now = now(publisher);
    // A rejected grant also leaves a state worth comparing.
    let _ = publisher.grant(epoch, 3_600 * SECOND, now.moment, &now, &mut Vec::new());
    publisher.tick(&now, &mut Vec::new());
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
        publisher.tick(&now(publisher), &mut Vec::new());
    }),
];

fn code(verdict: Verdict) -> i32 {
    i32::from(verdict != Verdict::Held)
}

/// Enters the gate through both the header and the library, and compares the results.
fn enter_both(
    calls: &Calls,
    publisher: &Publisher,
    class: WriteClass,
    context: &str,
) -> Option<(RawPermit, RawPermit)> {
    let cell = publisher.cell();
    let mut c = RawPermit::default();
    let mut epoch = u64::MAX;
    // SAFETY: the cell is live, and the output pointers refer to locals.
    let (entered, checked) = unsafe {
        (
            (calls.enter)(cell.as_ptr(), class as u32, &mut c),
            (calls.check)(cell.as_ptr(), &mut epoch),
        )
    };
    let rust = enter_slow(cell, class);
    assert_eq!(
        entered,
        rust.as_ref().map_or_else(|reason| *reason as i32, |_| 0),
        "{context}: enter"
    );
    let check = cell.check();
    assert_eq!(checked, check.map_or_else(|reason| reason as i32, |_| 0), "{context}: check");
    assert_eq!(epoch, check.unwrap_or(u64::MAX), "{context}: epoch of check");
    let rust = rust.ok()?;
    assert_eq!(c.epoch, rust.epoch, "{context}: epoch");
    Some((c, rust))
}

/// Applies two steps to a gate. Permits are acquired between the steps and finished after the
/// second. Returns the header's verdict.
fn compare(
    calls: &Calls,
    settings: &[(&str, &str)],
    steps: [Step; 2],
    class: WriteClass,
) -> Option<i32> {
    let [(first, before), (second, after)] = steps;
    let context = format!("{settings:?}: {first}, then {second}, {class:?}");
    let mut publisher = gate(settings);
    before(&mut publisher);
    let held = enter_both(calls, &publisher, class, &context);
    after(&mut publisher);
    let verdict = held.map(|(mut c, mut rust)| {
        // SAFETY: a live permit.
        let (precommit, finish) = unsafe { ((calls.precommit)(&c), (calls.finish)(&mut c)) };
        assert_eq!(precommit, code(precommit_slow(&rust)), "{context}: precommit");
        assert_eq!(finish, code(finish_slow(&mut rust)), "{context}: finish");
        finish
    });
    if let Some((mut c, mut rust)) = enter_both(calls, &publisher, class, &context) {
        // SAFETY: a live permit.
        unsafe { (calls.leave)(&mut c) };
        leave_slow(&mut rust);
    }
    assert_eq!(publisher.cell().in_flight(), 0, "{context}");
    for epoch in [0, 1, 5, 9, 10] {
        // SAFETY: a live cell.
        let seen = unsafe { (calls.check_epoch)(publisher.cell().as_ptr(), epoch) };
        assert_eq!(seen, publisher.cell().check_epoch(epoch).err().unwrap_or(0), "{context}");
    }
    verdict
}

/// Covers every state, including permits that are acquired in one state and finished in another.
#[test]
fn header_matches_the_library_in_every_state() {
    let calls = calls();
    let mut verdicts = [0, 0];
    // A pause between the two calls must not close the gate.
    let refresh_window = ("gate.refresh_window_ms", "10000");
    for settings in [&[refresh_window][..], &[refresh_window, ("gate.start_open", "true")]] {
        for before in STEPS {
            for after in STEPS {
                for class in [
                    WriteClass::Client,
                    WriteClass::Replication,
                    WriteClass::Bootstrap,
                    WriteClass::Deferrable,
                ] {
                    if let Some(verdict) = compare(&calls, settings, [before, after], class) {
                        verdicts[verdict as usize] += 1;
                    }
                }
            }
        }
    }
    assert!(verdicts[0] > 100 && verdicts[1] > 100, "held and uncertain {verdicts:?}");
}

#[test]
fn empty_batch_is_never_rejected() {
    let calls = calls();
    let publisher = gate(&[]);
    for (writes, expected) in [(0, 0), (1, 1)] {
        let mut permit = RawPermit::default();
        // SAFETY: the cell is live, and the permit is a local.
        unsafe {
            assert_eq!(
                (calls.enter_batch)(publisher.cell().as_ptr(), 0, writes, &mut permit),
                expected
            );
            assert_eq!((calls.finish)(&mut permit), expected);
        }
        assert_eq!(publisher.cell().enter_batch(WriteClass::Client, writes).is_ok(), writes == 0);
    }
}

#[test]
fn empty_permit_is_uncertain_and_safe_to_release() {
    let calls = calls();
    let mut permit = RawPermit::default();
    // SAFETY: the permit is a default-initialized local.
    unsafe {
        assert_eq!(((calls.finish)(&mut permit), (calls.precommit)(&permit)), (1, 1));
        (calls.leave)(&mut permit);
    }
}

/// Every in-flight write is counted in a private or shared slot, and a drain waits for all of them.
#[test]
fn writes_are_counted_with_more_threads_than_slots() {
    const THREADS: usize = SLOTS + 60;
    let calls = Arc::new(calls());
    let mut publisher = gate(&[("gate.refresh_window_ms", "10000")]);
    grant(&mut publisher, 1);
    let (entered, go) = (Arc::new(Barrier::new(THREADS + 1)), Arc::new(Barrier::new(THREADS + 1)));
    let threads: Vec<_> = (0..THREADS)
        .map(|n| {
            let (calls, cell, entered, go) =
                (calls.clone(), publisher.cell(), entered.clone(), go.clone());
            let body = move || {
                let mut permit = RawPermit::default();
                // SAFETY: the cell is live, and the permit is a local.
                let inside = unsafe { (calls.enter)(cell.as_ptr(), 0, &mut permit) };
                entered.wait();
                go.wait();
                // SAFETY: as above. Odd-numbered threads finish through the library.
                let verdict = if n % 2 == 0 {
                    unsafe { (calls.finish)(&mut permit) }
                } else {
                    code(finish_slow(&mut permit))
                };
                (inside, verdict)
            };
            std::thread::Builder::new().stack_size(64 << 10).spawn(body).unwrap()
        })
        .collect();
    entered.wait();
    assert_eq!(publisher.cell().in_flight(), THREADS as u64);
    publisher.begin_drain(Moment::now(&SystemClock), &mut Vec::new()).unwrap();
    assert!(publisher.end_drain(Moment::now(&SystemClock), &mut Vec::new()).is_err());
    publisher.tick(&now(&publisher), &mut Vec::new());
    go.wait();
    for thread in threads {
        assert_eq!(thread.join().unwrap(), (0, 0));
    }
    publisher.end_drain(Moment::now(&SystemClock), &mut Vec::new()).unwrap();
}
