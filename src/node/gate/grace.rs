//! Coordinates concurrent callers of `Gate::grace`.
//!
//! As in RCU, a *grace period* ends when all writes that were in flight at its start have finished.
//! The gate keeps admitting new writes meanwhile.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::interrupt::is_interrupted;
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Result, Status};
use crate::gate::{GateRef, PermitCounts, WriteMeter, WriteTimes};
use crate::node::wake::Deadline;

/// Interval at which a queued caller checks for timeout or interruption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a permit must have been in flight to count as unfinished.
const UNFINISHED_AGE: Duration = Duration::from_secs(1);

/// Runs a gate's grace periods one at a time. Callers share grace periods: a caller returns as soon
/// as any grace period that started after its call has completed.
#[derive(Default)]
pub(super) struct GracePeriods {
    counters: Mutex<GraceCounters>,
    finished: Condvar,
    meter: Mutex<WriteMeter>,
}

#[derive(Default)]
struct GraceCounters {
    running: bool,
    /// Sequence number of the last grace period started.
    last_started: u64,
    /// Sequence number of the last grace period completed.
    last_completed: u64,
    /// Stands still while some permit does not end, whatever other permits do.
    turnovers: u64,
    /// The phase of the old permits after the last scan.
    scanned_phase: Option<u32>,
    unfinished: UnfinishedPermits,
}

/// A lower bound on the permits that have been in flight for [`UNFINISHED_AGE`].
///
/// Permits are only counted, so their age shows only in the old phase, which gets no new ones. If a
/// permit blocks the next turnover, a *probe* makes the other phase the old one for that time.
#[derive(Default)]
struct UnfinishedPermits {
    /// Their number in each phase.
    scanned: u64,
    other: u64,
    /// When the phase was last flipped, at the latest.
    flipped_at: Duration,
    is_probing: bool,
    /// True once a blocking grace period has prevented a probe. Then the other phase counts as
    /// having one such permit if no scan has found it empty for that time.
    is_disturbed: bool,
    /// When a scan last found the other phase empty.
    empty_at: Duration,
}

impl UnfinishedPermits {
    /// Updates the bound from the permits of the old phase and of the current one.
    fn update(&mut self, cell: GateRef, old: u64, current: u64, now: Duration) {
        let is_aged = now >= self.flipped_at + UNFINISHED_AGE;
        let in_other_phase = if self.is_probing { old } else { current };
        if in_other_phase == 0 {
            self.empty_at = now;
        }
        let (of_old, of_current) = if self.is_probing {
            (&mut self.other, &mut self.scanned)
        } else {
            (&mut self.scanned, &mut self.other)
        };
        *of_old = if is_aged { old } else { old.min(*of_old) };
        *of_current = current.min(*of_current);
        if is_aged && self.is_probing {
            self.flip(cell, now);
        }
    }

    fn flip(&mut self, cell: GateRef, now: Duration) {
        cell.flip_phase();
        self.flipped_at = now;
        self.is_probing = !self.is_probing;
    }
}

impl GracePeriods {
    /// Measures the gate's writes. Calls in sequence form grace periods that never block.
    /// `excused` has the phase of each permit that does not count.
    pub(super) fn write_times(
        &self,
        cell: GateRef,
        now: Duration,
        excused: impl Iterator<Item = u32>,
    ) -> WriteTimes {
        lock(&self.meter).measure(now, || {
            let mut counters = lock(&self.counters);
            let (old_phase, mut old_permits) = cell.old_permits();
            let mut in_flight = cell.in_flight();
            for phase in excused {
                in_flight = in_flight.saturating_sub(1);
                if phase == old_phase {
                    old_permits = old_permits.saturating_sub(1);
                }
            }
            let was_probing = counters.unfinished.is_probing;
            let current_permits = in_flight.saturating_sub(old_permits);
            counters.unfinished.update(cell, old_permits, current_permits, now);
            if !was_probing {
                // A blocking grace period flips the phase itself, once the old permits have ended.
                if old_permits == 0 || counters.scanned_phase != Some(old_phase) {
                    counters.turnovers += 1;
                    counters.unfinished = UnfinishedPermits {
                        flipped_at: now,
                        empty_at: now,
                        ..UnfinishedPermits::default()
                    };
                }
                if old_permits == 0 && !counters.running {
                    cell.flip_phase();
                }
                counters.scanned_phase = Some(cell.old_phase());
            }
            PermitCounts { periods: counters.turnovers, admitted: cell.admitted(), in_flight }
        })
    }

    /// Returns whether two permits have each been in flight for a second. Call it repeatedly, after
    /// [`GracePeriods::write_times`], and only while the gate seems stuck: its probes make the
    /// oldest write look older.
    pub(super) fn has_two_unfinished_permits(&self, cell: GateRef, now: Duration) -> bool {
        let mut counters = lock(&self.counters);
        let is_grace_running = counters.running;
        let unfinished = &mut counters.unfinished;
        unfinished.is_disturbed |= is_grace_running;
        if unfinished.is_disturbed {
            let other = u64::from(now >= unfinished.empty_at + UNFINISHED_AGE);
            return unfinished.scanned + other >= 2;
        }
        let is_due = !unfinished.is_probing && now >= unfinished.flipped_at + UNFINISHED_AGE;
        if is_due && unfinished.scanned == 1 && cell.in_flight() > 1 {
            unfinished.flip(cell, now);
        }
        unfinished.scanned + unfinished.other >= 2
    }

    /// Waits up to `timeout` for all currently outstanding permits to finish.
    pub(super) fn wait(&self, cell: GateRef, timeout: Duration) -> Result<()> {
        let deadline = Deadline::after(timeout);
        let is_expired = || deadline.remaining().is_zero() || is_interrupted();
        // Wait for the next grace period. A grace period that is already in progress does not cover
        // the permits issued since its start.
        let required = lock(&self.counters).last_started + 1;
        let sequence = loop {
            let mut counters = lock(&self.counters);
            if counters.last_completed >= required {
                return Ok(());
            }
            if !counters.running {
                counters.running = true;
                if counters.unfinished.is_probing {
                    let probed_at = counters.unfinished.flipped_at;
                    counters.unfinished.flip(cell, probed_at + UNFINISHED_AGE);
                    counters.unfinished.is_disturbed = true;
                }
                counters.last_started += 1;
                break counters.last_started;
            }
            self.finished.wait(counters, deadline.remaining().min(POLL_INTERVAL));
            if is_expired() {
                return Err(Error::new(
                    Status::Timeout,
                    "timed out waiting for another caller's grace period",
                ));
            }
        };
        let result = cell.grace(is_expired);
        let mut counters = lock(&self.counters);
        counters.running = false;
        if result.is_ok() {
            counters.last_completed = sequence;
            counters.turnovers += 1;
        }
        drop(counters);
        self.finished.notify_all();
        result
    }
}
