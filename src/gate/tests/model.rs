//! Model checks of the gate protocol with loom, which explores every interleaving of a few threads
//! and every load result that the memory model allows.
//!
//! The process-wide barrier is modelled as a sequentially consistent fence on both sides, because
//! membarrier(2) promotes the writers' compiler barrier to such a fence. The workers of a shared
//! gate are other processes, which the system call does not reach, so the workers' compiler barrier
//! is modelled as no barrier at all.
//!
//! A write is *confirmed*, or *held*, if it may be acknowledged.

#![allow(clippy::unwrap_used)]

use std::cell::Cell;

use loom::sync::Arc;
use loom::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use loom::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use loom::thread;

use crate::gate::cell::{CounterSlot, GateCell, PHASE, PermitCounters};
use crate::gate::platform::{AtomicWord, Platform};
use crate::gate::protocol::{self, SlotAccess};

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

struct LoomPlatform;

loom::thread_local! {
    /// Set on a thread that models another process.
    static IS_WORKER: Cell<bool> = Cell::new(false);
}

impl Platform for LoomPlatform {
    type U32 = AtomicU32;
    type U64 = AtomicU64;
    fn light_barrier() {
        if !IS_WORKER.with(Cell::get) {
            fence(SeqCst);
        }
    }
    fn full_fence() {
        fence(SeqCst);
    }
}

/// State shared by a scenario's threads. The scenario advances the clock explicitly.
struct ModelledGate {
    cell: GateCell<LoomPlatform>,
    slot: CounterSlot<LoomPlatform>,
    clock: AtomicU64,
    drained: AtomicBool,
}

impl ModelledGate {
    /// Creates a gate whose clock reads `now`, and which is open under epoch 1 until time `end`.
    fn new(now: u64, end: u64) -> Arc<Self> {
        let gate = ModelledGate {
            cell: GateCell::new(),
            slot: CounterSlot::default(),
            clock: AtomicU64::new(now),
            drained: AtomicBool::new(false),
        };
        gate.cell.boottime.limit.store(1_000, Relaxed);
        gate.grant(1, end);
        Arc::new(gate)
    }

    fn grant(&self, epoch: u64, end: u64) {
        protocol::publish(&self.cell, epoch, || self.extend(end));
    }

    fn extend(&self, end: u64) {
        protocol::extend(&self.cell.boottime, end - 1, end - 1);
    }

    /// Returns the current phase's counters, as accessed by the slot's owner.
    fn own(&self) -> SlotAccess<'_, LoomPlatform> {
        SlotAccess::Own(self.counters(self.cell.phase.load(Relaxed)))
    }

    /// Like [`ModelledGate::own`], for a thread that shares the slot.
    fn contended(&self) -> SlotAccess<'_, LoomPlatform> {
        SlotAccess::Shared(self.counters(self.cell.phase.load(Relaxed)))
    }

    fn counters(&self, phase: u32) -> &PermitCounters<LoomPlatform> {
        &self.slot[(phase / PHASE) as usize]
    }

    fn in_flight(&self) -> u64 {
        self.slot.iter().map(protocol::in_flight).sum()
    }

    fn enter(&self, slot: SlotAccess<'_, LoomPlatform>) -> Option<u64> {
        let (needs_memory_fence, clock) = (IS_WORKER.with(Cell::get), || self.clock.load(SeqCst));
        protocol::admit(&self.cell, &self.cell.boottime, slot, needs_memory_fence, clock)
    }

    /// Finishes a write. If it is confirmed, returns the time of the verdict and whether the drain
    /// had already completed.
    fn finish(&self, slot: SlotAccess<'_, LoomPlatform>, epoch: u64) -> Option<(u64, bool)> {
        protocol::finish(slot, || {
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

    /// Waits for outstanding permits, like [`crate::gate::GateRef::grace`].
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
#[test]
fn drain_waits_for_admitted_writes() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let writer = {
            let gate = gate.clone();
            thread::spawn(move || {
                let slot = gate.own();
                if let Some(epoch) = gate.enter(slot) {
                    assert!(!gate.drained.load(Relaxed), "an effect after the drain");
                    let held = gate.finish(slot, epoch);
                    assert!(!held.is_some_and(|(_, drained)| drained), "a verdict after the drain");
                }
            })
        };
        gate.drain();
        writer.join().unwrap();
        assert_eq!(gate.in_flight(), 0);
    });
}

/// Epoch 1 expires at time 10, and the gate reopens with epoch 2 at time 20. A write admitted under
/// epoch 1 may be confirmed only before time 10.
#[test]
fn expired_epoch_is_not_confirmed() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let writer = {
            let gate = gate.clone();
            thread::spawn(move || {
                let slot = gate.own();
                if let Some(epoch) = gate.enter(slot)
                    && let Some((at, _)) = gate.finish(slot, epoch)
                {
                    let end = if epoch == 1 { 10 } else { 30 };
                    assert!(at < end, "epoch {epoch} was held at {at}");
                }
            })
        };
        gate.clock.store(20, SeqCst);
        gate.grant(2, 30);
        writer.join().unwrap();
    });
}

/// Epoch 1 expires at time 100. Epoch 2 replaces it at time 20 and expires at 30, but the publisher
/// stalls until 50. A write admitted under epoch 2 may be confirmed only before time 30.
#[test]
fn new_epoch_does_not_inherit_old_deadline() {
    explore(None, || {
        let gate = ModelledGate::new(20, 100);
        let writer = {
            let gate = gate.clone();
            thread::spawn(move || {
                let slot = gate.own();
                if let Some(epoch) = gate.enter(slot)
                    && let Some((at, _)) = gate.finish(slot, epoch)
                {
                    assert!(epoch == 1 || at < 30, "epoch {epoch} was held at {at}");
                }
            })
        };
        protocol::publish(&gate.cell, 2, || {
            gate.clock.store(50, SeqCst);
            gate.extend(30);
        });
        writer.join().unwrap();
    });
}

/// One thread takes two permits and another thread finishes one of them. Neither update may be
/// lost.
#[test]
fn finish_on_another_thread_is_counted() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let own = gate.own();
        let (first, second) = (gate.enter(own).unwrap(), gate.enter(own).unwrap());
        let other = {
            let gate = gate.clone();
            thread::spawn(move || gate.finish(gate.contended(), second).is_some())
        };
        assert!(gate.finish(own, first).is_some());
        assert!(other.join().unwrap());
        assert_eq!(gate.in_flight(), 0, "a counter update was lost");
    });
}

/// Sets a flag that freezes a log, waits for a grace period, then reads the log position. A writer
/// checks the flag while it holds a permit, and appends only if the flag is clear. No append may
/// happen after the position was read. An earlier grace period flips the phase, possibly between
/// the writer's phase load and its counter increment.
#[test]
fn no_write_lands_after_grace_period() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let (frozen, position) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let writer = {
            let (gate, frozen, position) = (gate.clone(), frozen.clone(), position.clone());
            thread::spawn(move || {
                let slot = gate.own();
                let epoch = gate.enter(slot).unwrap();
                if !frozen.load(Relaxed) {
                    position.store(1, Relaxed);
                }
                gate.finish(slot, epoch);
            })
        };
        gate.grace();
        frozen.store(true, Relaxed);
        gate.grace();
        let read = position.load(Relaxed);
        writer.join().unwrap();
        assert_eq!(position.load(Relaxed), read, "a write after the position was read");
    });
}

/// One permit is taken before the grace period. A second permit is taken during the grace period,
/// and is kept until the grace period completes.
#[test]
fn grace_waits_for_old_permits_only() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let (ended, waited) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let old = gate.own();
        let epoch = gate.enter(old).unwrap();
        let waiter = {
            let (gate, ended, waited) = (gate.clone(), ended.clone(), waited.clone());
            thread::spawn(move || {
                gate.grace();
                assert!(ended.load(Relaxed), "the grace period missed a permit");
                waited.store(true, Relaxed);
            })
        };
        while gate.cell.phase.load(Relaxed) == 0 {
            thread::yield_now();
        }
        let new = gate.own();
        gate.enter(new).unwrap();
        ended.store(true, Relaxed);
        gate.finish(old, epoch);
        while !waited.load(Relaxed) {
            thread::yield_now();
        }
        gate.finish(new, epoch);
        waiter.join().unwrap();
    });
}

/// Races a drain against two writers that share a stripe.
#[test]
fn drain_waits_for_shared_stripes() {
    explore(Some(3), || {
        let gate = ModelledGate::new(5, 10);
        let writers: Vec<_> = (0..2)
            .map(|_| {
                let gate = gate.clone();
                thread::spawn(move || {
                    let slot = gate.contended();
                    if let Some(epoch) = gate.enter(slot) {
                        assert!(!gate.drained.load(Relaxed), "an effect after the drain");
                        gate.finish(slot, epoch);
                    }
                })
            })
            .collect();
        gate.drain();
        writers.into_iter().for_each(|w| w.join().unwrap());
        assert_eq!(gate.in_flight(), 0);
    });
}

/// A write is never confirmed once its writer has observed that the gate is closed or superseded.
#[test]
fn closed_gate_confirms_no_write() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let writer = {
            let gate = gate.clone();
            thread::spawn(move || {
                let slot = gate.own();
                let Some(epoch) = gate.enter(slot) else { return };
                let closed = gate.drained.load(Acquire);
                let held = gate.finish(slot, epoch).is_some();
                assert!(!(closed && held), "confirmed after close");
                if closed {
                    assert!(gate.enter(slot).is_none(), "admitted after close");
                }
            })
        };
        protocol::retract(&gate.cell);
        gate.drained.store(true, Release);
        writer.join().unwrap();
    });
}

/// The gate is drained, then reopens with a higher epoch. Once the drain has completed, no write is
/// admitted or confirmed under the old epoch.
#[test]
fn permit_does_not_outlive_drained_epoch() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let writer = {
            let gate = gate.clone();
            thread::spawn(move || {
                let slot = gate.own();
                let Some(epoch) = gate.enter(slot) else { return };
                assert!(epoch == 2 || !gate.drained.load(Relaxed), "an effect after the drain");
                if let Some((at, drained)) = gate.finish(slot, epoch) {
                    assert!(epoch == 2 || (!drained && at < 10), "epoch {epoch} held at {at}");
                }
            })
        };
        gate.drain();
        gate.clock.store(20, SeqCst);
        gate.grant(2, 30);
        writer.join().unwrap();
    });
}

/// Starts a thread that models a worker process of a shared gate.
fn spawn_worker(
    gate: &Arc<ModelledGate>,
    body: impl FnOnce(&ModelledGate) + 'static,
) -> thread::JoinHandle<()> {
    let gate = gate.clone();
    thread::spawn(move || {
        IS_WORKER.with(|is_worker| is_worker.set(true));
        body(&gate);
    })
}

/// Like `drain_waits_for_admitted_writes`, for a worker of a shared gate.
#[test]
fn drain_waits_for_the_workers_of_a_shared_gate() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let worker = spawn_worker(&gate, |gate| {
            let slot = gate.contended();
            if let Some(epoch) = gate.enter(slot) {
                assert!(!gate.drained.load(Relaxed), "an effect after the drain");
                let held = gate.finish(slot, epoch);
                assert!(!held.is_some_and(|(_, drained)| drained), "a verdict after the drain");
            }
        });
        gate.drain();
        worker.join().unwrap();
    });
}

/// Like `no_write_lands_after_grace_period`, for a worker of a shared gate.
#[test]
fn grace_waits_for_the_workers_of_a_shared_gate() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        let log = Arc::new((AtomicBool::new(false), AtomicU64::new(0)));
        let worker_log = log.clone();
        let worker = spawn_worker(&gate, move |gate| {
            let ((frozen, position), slot) = (&*worker_log, gate.contended());
            let epoch = gate.enter(slot).unwrap();
            if !frozen.load(Relaxed) {
                position.store(1, Relaxed);
            }
            gate.finish(slot, epoch);
        });
        let (frozen, position) = &*log;
        gate.grace();
        frozen.store(true, Relaxed);
        gate.grace();
        let read = position.load(Relaxed);
        worker.join().unwrap();
        assert_eq!(position.load(Relaxed), read, "a write after the position was read");
    });
}

/// A worker dies with a permit. While the gate drains, the worker's slot is reaped (its permits are
/// released) and a new worker reuses the slot. The drain must complete, and must not miss the new
/// worker's write.
#[test]
fn reaping_a_slot_unblocks_the_drain_and_hides_no_later_write() {
    explore(None, || {
        let gate = ModelledGate::new(5, 10);
        gate.enter(gate.contended()).unwrap();
        let successor = spawn_worker(&gate, |gate| {
            gate.slot.iter().for_each(protocol::reap);
            let slot = gate.contended();
            if let Some(epoch) = gate.enter(slot) {
                assert!(!gate.drained.load(Relaxed), "an effect after the drain");
                gate.finish(slot, epoch);
            }
        });
        gate.drain();
        successor.join().unwrap();
        assert_eq!(gate.in_flight(), 0);
    });
}

/// The owner of a shared gate dies, and its published deadline is time 10. The next owner has no
/// lease when it takes over, and later obtains epoch 2. A write under epoch 1 must not inherit the
/// new deadline.
#[test]
fn new_owner_does_not_confirm_the_writes_of_its_predecessor() {
    explore(Some(3), || {
        let gate = ModelledGate::new(5, 10);
        let worker = spawn_worker(&gate, |gate| {
            let slot = gate.contended();
            if let Some(epoch) = gate.enter(slot)
                && let Some((at, _)) = gate.finish(slot, epoch)
            {
                assert!(epoch == 2 || epoch == 1 && at < 10, "epoch {epoch} was held at {at}");
            }
        });
        protocol::retract(&gate.cell);
        gate.clock.store(20, SeqCst);
        gate.grant(2, 30);
        worker.join().unwrap();
    });
}
