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
            // A blocking grace period flips the phase itself, once the old permits have ended.
            if old_permits == 0 || counters.scanned_phase != Some(old_phase) {
                counters.turnovers += 1;
            }
            if old_permits == 0 && !counters.running {
                cell.flip_phase();
            }
            counters.scanned_phase = Some(cell.old_phase());
            PermitCounts { periods: counters.turnovers, admitted: cell.admitted(), in_flight }
        })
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
