//! Waiting for in-flight writes. A drain stops admission and waits for all writes. A grace period
//! waits only for existing writes and keeps admitting new ones.
//!
//! Each thread counts its permits in its own slot. A waiter polls the sum of all slots: it first
//! spins, then yields, and finally sleeps between polls.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::fence;
use std::time::Duration;

use super::cell::{PHASE, mode};
use super::permit::GateRef;
use super::{platform, protocol, stats};
use crate::base::{Error, Result, Status, thread};

/// Number of slot reads in the spin phase. These reads take a few hundred microseconds in total.
/// Most writes finish within this time. Yielding right away would be slower, because a thread that
/// yields may not be rescheduled for milliseconds.
const SPINS: u32 = 50_000;
/// Number of polls after the spin phase that yield the CPU to writers.
const YIELDS: u32 = 1_000;
/// Sleep between polls after the yield phase.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// Polls until `idle` returns true. Returns false if `expired` returns true first.
fn wait_until(cell: GateRef, idle: impl Fn() -> bool, mut expired: impl FnMut() -> bool) -> bool {
    // Each poll reads every slot, so divide `SPINS` by the slot count.
    let spins = SPINS / cell.with_attached().map(stats::slots_in_use).sum::<u32>().max(1);
    let mut polls = 0;
    while !idle() {
        polls += 1;
        if polls < spins {
            std::hint::spin_loop();
            continue;
        }
        if expired() {
            return false;
        }
        if polls < spins + YIELDS {
            std::thread::yield_now();
        } else {
            thread::sleep(POLL_INTERVAL);
        }
    }
    true
}

impl GateRef {
    /// Issues a full memory barrier on every writer thread. Afterwards, this thread sees the
    /// writers' earlier counter updates, and the writers see this thread's earlier stores.
    pub(super) fn writer_barrier(self) -> Result<()> {
        if self.fields().needs_memory_fence.load(Relaxed) != 0 {
            // Writers issue their own memory fences, which pair with the memory fence below.
            fence(SeqCst);
            return Ok(());
        }
        platform::process_barrier()
    }

    /// Returns whether no write is in flight. Meaningful only while admission is stopped.
    pub fn is_idle(self) -> bool {
        self.writer_barrier().is_ok() && self.in_flight() == 0
    }

    /// Returns the number of unfinished permits. During a drain, this may briefly include a write
    /// that is being rejected.
    pub fn in_flight(self) -> u64 {
        stats::in_flight(self)
    }

    /// Returns the number of permits that were ever issued.
    pub(crate) fn admitted(self) -> u64 {
        stats::permits(self)
    }

    /// Waits until no permit is outstanding. Returns false if `expired` returns true first.
    ///
    /// Call this after [`super::Publisher::begin_drain`]. Do not hold the publisher's lock during
    /// the call. The *publisher* tracks the gate's lease, and must keep processing renewals so that
    /// in-flight writes can still be acknowledged.
    pub fn wait_idle(self, expired: impl FnMut() -> bool) -> bool {
        let cell = self.fields();
        // Read the drain's sequence number before waiting. Otherwise this wait could mark a later
        // drain as idle.
        let drain = cell.drain.load(Acquire);
        let idle = wait_until(self, || self.in_flight() == 0, expired);
        if idle {
            cell.idle.store(drain, Release);
        }
        idle
    }

    /// Returns the *old phase*, in which no new permit is counted, and the number of its permits.
    pub(crate) fn old_permits(self) -> (u32, u64) {
        let phase = self.fields().phase.load(Relaxed) ^ PHASE;
        (phase, stats::in_flight_of(self, phase))
    }

    /// Makes new permits avoid `phase`. That can delay a concurrent [`GateRef::grace`], but cannot
    /// make it miss a permit, because it waits for both phases.
    pub(crate) fn set_old_phase(self, phase: u32) {
        self.fields().phase.store(phase ^ PHASE, Relaxed);
    }

    /// Waits for all currently outstanding permits, without blocking new writes. Times out when
    /// `expired` returns true; the gate is unaffected, and a retry waits for the same permits.
    /// Calls for the same gate must not overlap.
    ///
    /// # Errors
    /// [`Status::Timeout`]; [`Status::Unsafe`] in `disabled` and `log-only` mode, which admit
    /// writes without tracking them; [`Status::Io`] if membarrier(2) fails.
    pub fn grace(self, mut expired: impl FnMut() -> bool) -> Result<()> {
        self.check_writes_tracked()?;
        for cell in self.with_attached() {
            let wait_idle = |phase| {
                if wait_until(cell, || stats::in_flight_of(cell, phase) == 0, &mut expired) {
                    return Ok(());
                }
                Err(Error::new(
                    Status::Timeout,
                    "cannot complete the grace period in time: earlier writes are still in flight",
                ))
            };
            protocol::grace(cell.fields(), || cell.writer_barrier(), wait_idle)?;
        }
        // The mode may have changed during the wait.
        self.check_writes_tracked()
    }

    /// Fails if the current mode admits untracked writes.
    fn check_writes_tracked(self) -> Result<()> {
        match self.fields().mode.load(SeqCst) {
            mode::DISABLED | mode::LOG_ONLY | mode::LOG_ONLY_BOOTTIME => Err(Error::new(
                Status::Unsafe,
                "cannot wait for in-flight writes: the gate's mode does not track them; set the \
                 mode to block-write first",
            )),
            _ => Ok(()),
        }
    }
}
