//! Model checks of the gate protocol with loom, which explores every interleaving of a few threads
//! and every load result that the memory model allows. Each mutant in [`GateMutant`] is enabled
//! in turn and must be detected.
//!
//! The process-wide barrier is modelled as a sequentially consistent fence on both sides, because
//! membarrier(2) promotes the writers' compiler barrier to such a fence.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::panic::{AssertUnwindSafe, catch_unwind};

use loom::sync::Arc;
use loom::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use loom::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use loom::thread;

use super::cell::{CounterSlot, GateCell, PHASE, PermitCounters};
use super::platform::{AtomicWord, NativePlatform, GateMutant, Platform};
use super::protocol::{self, SlotAccess};

macro_rules! impl_loom_atomic {
    ($atomic:ty, $int:ty) => {
        impl AtomicWord<$int> for $atomic {
            fn new(value: $int) -> Self {
                <$atomic>::new(value)
            }
            fn load(&self, order: Ordering) -> $int {
                self.load(order)
            }
            fn store(&self, value: $int, order: Ordering) {
                self.store(value, order);
            }
            fn fetch_add(&self, value: $int, order: Ordering) -> $int {
                self.fetch_add(value, order)
            }
            fn fetch_sub(&self, value: $int, order: Ordering) -> $int {
                self.fetch_sub(value, order)
            }
        }
    };
}
impl_loom_atomic!(AtomicU32, u32);
impl_loom_atomic!(AtomicU64, u64);

/// The loom platform, with mutant number `FAULT` enabled.
struct LoomPlatform<const FAULT: u8>;

const SOUND: u8 = u8::MAX;

impl<const FAULT: u8> Platform for LoomPlatform<FAULT> {
    type U32 = AtomicU32;
    type U64 = AtomicU64;
    fn light_barrier() {
        fence(SeqCst);
    }
    fn full_fence() {
        fence(SeqCst);
    }
    fn is_enabled(mutant: GateMutant) -> bool {
        // The unmutated model still picks up the mutant that `make mutants` enables.
        mutant as u8 == FAULT || FAULT == SOUND && NativePlatform::is_enabled(mutant)
    }
}

/// State shared by a scenario's threads. The scenario advances the clock explicitly.
struct ModelledGate<const FAULT: u8> {
    cell: GateCell<LoomPlatform<FAULT>>,
    slot: CounterSlot<LoomPlatform<FAULT>>,
    clock: AtomicU64,
    drained: AtomicBool,
}

impl<const FAULT: u8> ModelledGate<FAULT> {
    /// A gate open under epoch 1 until `end`.
    fn new(now: u64, end: u64) -> Arc<Self> {
        let world = ModelledGate {
            cell: GateCell::new(),
            slot: CounterSlot::default(),
            clock: AtomicU64::new(now),
            drained: AtomicBool::new(false),
        };
        world.cell.boottime.limit.store(1_000, Relaxed);
        world.grant(1, end);
        Arc::new(world)
    }

    fn grant(&self, epoch: u64, end: u64) {
        protocol::publish(&self.cell, epoch, || self.extend(end));
    }

    fn extend(&self, end: u64) {
        protocol::extend(&self.cell.boottime, end - 1, end - 1, end - 1);
    }

    /// Returns the current phase's counters, as accessed by the slot's owner.
    fn own(&self) -> SlotAccess<'_, LoomPlatform<FAULT>> {
        SlotAccess::Own(self.counters(self.cell.phase.load(Relaxed)))
    }

    /// Like [`ModelledGate::own`], for a thread that shares the slot.
    fn shared(&self) -> SlotAccess<'_, LoomPlatform<FAULT>> {
        SlotAccess::Shared(self.counters(self.cell.phase.load(Relaxed)))
    }

    fn counters(&self, phase: u32) -> &PermitCounters<LoomPlatform<FAULT>> {
        &self.slot[(phase / PHASE) as usize]
    }

    fn in_flight(&self) -> u64 {
        self.slot.iter().map(protocol::in_flight).sum()
    }

    fn enter(&self, seat: SlotAccess<'_, LoomPlatform<FAULT>>) -> Option<u64> {
        protocol::admit(&self.cell, &self.cell.boottime, seat, false, || self.clock.load(SeqCst))
    }

    /// Finishes a write. If it is confirmed, returns the time of the verdict and whether the drain
    /// had already completed.
    fn finish(&self, seat: SlotAccess<'_, LoomPlatform<FAULT>>, epoch: u64) -> Option<(u64, bool)> {
        protocol::finish(seat, || {
            let (mut at, mut drained) = (0, false);
            let margin = protocol::verdict(&self.cell, &self.cell.boottime, epoch, || {
                drained = self.drained.load(Relaxed);
                at = self.clock.load(SeqCst);
                at
            });
            margin.map(|_| (at, drained))
        })
    }

    fn drain(&self) {
        protocol::begin_drain(&self.cell, || fence(SeqCst));
        while self.in_flight() != 0 {
            thread::yield_now();
        }
        self.drained.store(true, Relaxed);
        protocol::retract(&self.cell);
    }

    /// Waits for outstanding permits, like [`super::GateRef::grace`].
    fn grace(&self) {
        let barrier = || {
            fence(SeqCst);
            Ok::<(), ()>(())
        };
        let wait_idle = |phase| {
            while protocol::in_flight(self.counters(phase)) != 0 {
                thread::yield_now();
            }
            Ok(())
        };
        protocol::grace(&self.cell, barrier, wait_idle).unwrap();
    }
}

fn explore(preemptions: Option<usize>, scenario: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = preemptions;
    builder.max_branches = 10_000;
    builder.check(scenario);
}

/// Races a writer against a drain. No write may take effect or be confirmed after the drain
/// completes.
fn drain_race<const FAULT: u8>() {
    explore(None, || {
        let world = ModelledGate::<FAULT>::new(5, 10);
        let writer = {
            let world = world.clone();
            thread::spawn(move || {
                let seat = world.own();
                if let Some(epoch) = world.enter(seat) {
                    assert!(!world.drained.load(Relaxed), "an effect after the drain");
                    let held = world.finish(seat, epoch);
                    assert!(!held.is_some_and(|(_, drained)| drained), "a verdict after the drain");
                }
            })
        };
        world.drain();
        writer.join().unwrap();
        assert_eq!(world.in_flight(), 0);
    });
}

/// Epoch 1 expires at time 10, and the gate reopens with epoch 2 at time 20. A write admitted under
/// epoch 1 may be confirmed only before time 10.
fn expired_epoch<const FAULT: u8>() {
    explore(None, || {
        let world = ModelledGate::<FAULT>::new(5, 10);
        let writer = {
            let world = world.clone();
            thread::spawn(move || {
                let seat = world.own();
                if let Some(epoch) = world.enter(seat)
                    && let Some((at, _)) = world.finish(seat, epoch)
                {
                    let end = if epoch == 1 { 10 } else { 30 };
                    assert!(at < end, "epoch {epoch} was held at {at}");
                }
            })
        };
        world.clock.store(20, SeqCst);
        world.grant(2, 30);
        writer.join().unwrap();
    });
}

/// Epoch 1 expires at time 100. Epoch 2 replaces it at time 20 and expires at 30, but the publisher
/// stalls until 50. A write admitted under epoch 2 may be confirmed only before time 30.
fn shorter_epoch<const FAULT: u8>() {
    explore(None, || {
        let world = ModelledGate::<FAULT>::new(20, 100);
        let writer = {
            let world = world.clone();
            thread::spawn(move || {
                let seat = world.own();
                if let Some(epoch) = world.enter(seat)
                    && let Some((at, _)) = world.finish(seat, epoch)
                {
                    assert!(epoch == 1 || at < 30, "epoch {epoch} was held at {at}");
                }
            })
        };
        protocol::publish(&world.cell, 2, || {
            world.clock.store(50, SeqCst);
            world.extend(30);
        });
        writer.join().unwrap();
    });
}

/// One thread takes two permits and another thread finishes one of them. Neither update may be
/// lost.
fn remote_finish<const FAULT: u8>() {
    explore(None, || {
        let world = ModelledGate::<FAULT>::new(5, 10);
        let own = world.own();
        let (first, second) = (world.enter(own).unwrap(), world.enter(own).unwrap());
        let other = {
            let world = world.clone();
            thread::spawn(move || world.finish(world.shared(), second).is_some())
        };
        assert!(world.finish(own, first).is_some());
        assert!(other.join().unwrap());
        assert_eq!(world.in_flight(), 0, "a counter update was lost");
    });
}

/// Freezes a log, waits for a grace period, then reads the log position. A writer that checks the
/// frozen flag under its permit must not append afterwards. An earlier grace period flips the
/// phase, possibly between the writer's phase load and its counter increment.
fn frozen_log<const FAULT: u8>() {
    explore(None, || {
        let world = ModelledGate::<FAULT>::new(5, 10);
        let (frozen, position) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let writer = {
            let (world, frozen, position) = (world.clone(), frozen.clone(), position.clone());
            thread::spawn(move || {
                let seat = world.own();
                let epoch = world.enter(seat).unwrap();
                if !frozen.load(Relaxed) {
                    position.store(1, Relaxed);
                }
                world.finish(seat, epoch);
            })
        };
        world.grace();
        frozen.store(true, Relaxed);
        world.grace();
        let read = position.load(Relaxed);
        writer.join().unwrap();
        assert_eq!(position.load(Relaxed), read, "a write after the position was read");
    });
}

#[test]
fn no_write_lands_after_the_position() {
    frozen_log::<SOUND>();
}

/// One permit is taken before the grace period. A second is taken during it and held until it
/// completes.
#[test]
fn grace_waits_for_old_permits_only() {
    explore(None, || {
        let world = ModelledGate::<SOUND>::new(5, 10);
        let (ended, waited) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let old = world.own();
        let epoch = world.enter(old).unwrap();
        let waiter = {
            let (world, ended, waited) = (world.clone(), ended.clone(), waited.clone());
            thread::spawn(move || {
                world.grace();
                assert!(ended.load(Relaxed), "the grace period missed a permit");
                waited.store(true, Relaxed);
            })
        };
        while world.cell.phase.load(Relaxed) == 0 {
            thread::yield_now();
        }
        let new = world.own();
        world.enter(new).unwrap();
        ended.store(true, Relaxed);
        world.finish(old, epoch);
        while !waited.load(Relaxed) {
            thread::yield_now();
        }
        world.finish(new, epoch);
        waiter.join().unwrap();
    });
}

// I-21.
#[test]
fn sound_drain() {
    drain_race::<SOUND>();
}

#[test]
fn sound_lapse() {
    expired_epoch::<SOUND>();
}

#[test]
fn sound_shorter_epoch() {
    shorter_epoch::<SOUND>();
}

#[test]
fn sound_remote_finish() {
    remote_finish::<SOUND>();
}

/// Races threads that share a stripe against a drain.
#[test]
fn sound_stripes() {
    explore(Some(3), || {
        let world = ModelledGate::<SOUND>::new(5, 10);
        let writers: Vec<_> = (0..2)
            .map(|_| {
                let world = world.clone();
                thread::spawn(move || {
                    let seat = world.shared();
                    if let Some(epoch) = world.enter(seat) {
                        assert!(!world.drained.load(Relaxed), "an effect after the drain");
                        world.finish(seat, epoch);
                    }
                })
            })
            .collect();
        world.drain();
        writers.into_iter().for_each(|w| w.join().unwrap());
        assert_eq!(world.in_flight(), 0);
    });
}

/// A write is never confirmed once its writer has observed that the gate is closed or superseded.
#[test]
fn sound_close() {
    explore(None, || {
        let world = ModelledGate::<SOUND>::new(5, 10);
        let writer = {
            let world = world.clone();
            thread::spawn(move || {
                let seat = world.own();
                let Some(epoch) = world.enter(seat) else { return };
                let closed = world.drained.load(Acquire);
                let held = world.finish(seat, epoch).is_some();
                assert!(!(closed && held), "confirmed after close");
                if closed {
                    assert!(world.enter(seat).is_none(), "admitted after close");
                }
            })
        };
        protocol::retract(&world.cell);
        world.drained.store(true, Release);
        writer.join().unwrap();
    });
}

// I-22.
/// The gate is drained, then reopens with a higher epoch. A concurrent write is confirmed under its
/// own epoch or not at all.
#[test]
fn sound_drain_and_new_epoch() {
    explore(None, || {
        let world = ModelledGate::<SOUND>::new(5, 10);
        let writer = {
            let world = world.clone();
            thread::spawn(move || {
                let seat = world.own();
                if let Some(epoch) = world.enter(seat)
                    && let Some((at, drained)) = world.finish(seat, epoch)
                {
                    assert!(epoch == 2 || (!drained && at < 10), "epoch {epoch} held at {at}");
                }
            })
        };
        world.drain();
        world.clock.store(20, SeqCst);
        world.grant(2, 30);
        writer.join().unwrap();
    });
}

/// Asserts that the scenario panics with a message containing `what`.
fn assert_detected(mutant: GateMutant, scenario: fn(), what: &str) {
    let Err(payload) = catch_unwind(AssertUnwindSafe(scenario)) else {
        panic!("the model checker did not find {mutant:?}")
    };
    let said = payload
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| payload.downcast_ref::<&str>().copied());
    assert!(said.is_some_and(|said| said.contains(what)), "{mutant:?} failed with an unexpected message: {said:?}");
}

macro_rules! mutant_tests {
    ($($test:ident: $mutant:ident in $scenario:ident, $message:literal;)*) => {
        $(#[test]
        fn $test() {
            let scenario = $scenario::<{ GateMutant::$mutant as u8 }>;
            assert_detected(GateMutant::$mutant, scenario, $message);
        })*
    };
}
mutant_tests! {
    detects_no_barrier: NoBarrier in drain_race, "after the drain";
    detects_count_late: CountLate in drain_race, "an effect after the drain";
    detects_leave_early: LeaveEarly in drain_race, "a verdict after the drain";
    detects_epoch_ignored: EpochIgnored in expired_epoch, "epoch 1 was held at 20";
    detects_epoch_read_first: EpochReadFirst in expired_epoch, "epoch 1 was held at 20";
    detects_window_first: WindowFirst in expired_epoch, "epoch 1 was held at 20";
    detects_no_retract: NoRetract in shorter_epoch, "epoch 2 was held at 50";
    detects_remote_plain: RemotePlain in remote_finish, "a counter update was lost";
    detects_no_barrier_in_grace: NoBarrier in frozen_log, "after the position";
    detects_no_first_wait: NoFirstWait in frozen_log, "after the position";
}
