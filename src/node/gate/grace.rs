//! Coordinates concurrent callers of `Gate::grace`.
//!
//! As in RCU, a *grace period* ends when all writes that were in flight at its start have finished.
//! The gate keeps admitting new writes meanwhile.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::interrupt::is_interrupted;
use crate::base::sync::{Condvar, lock};
use crate::base::{Error, Result, Status};
use crate::gate::{GateRef, PHASE, PermitCounts, WriteMeter, WriteTimes};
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
    old: Option<OldPhase>,
}

/// The phase that gets no new permits, as of the last scan.
///
/// Permits are only counted, so their age shows only in the old phase. If a single permit blocks
/// the next turnover, a *probe* makes the other phase the old one. That hides the end of the first
/// permit, so the phases take turns until one of them has no permits left.
#[derive(Clone, Copy)]
struct OldPhase {
    phase: u32,
    since: Duration,
    /// The permits that a scan has found since then.
    permits: u64,
    is_probe: bool,
    /// The start of the first probe, if no scan has found either phase empty since then.
    probed_since: Option<Duration>,
}

impl OldPhase {
    fn new(phase: u32, now: Duration) -> OldPhase {
        OldPhase { phase, since: now, permits: 0, is_probe: false, probed_since: None }
    }
}

impl GraceCounters {
    /// Records that the old phase has `permits`, and the current one `current`.
    fn record(&mut self, cell: GateRef, (phase, permits): (u32, u64), current: u64, now: Duration) {
        // A blocking grace period flips the phase itself, once the old permits have ended.
        if let Some(old) = self.old.as_mut().filter(|old| old.phase == phase && permits > 0) {
            old.permits = permits;
            if current == 0 {
                old.probed_since = None;
                self.turnovers += u64::from(std::mem::take(&mut old.is_probe));
            }
            return;
        }
        let was_probe = self.old.is_some_and(|old| old.is_probe);
        if !was_probe {
            self.turnovers += 1;
        }
        if permits == 0 && (was_probe || !self.running) {
            cell.set_old_phase(phase ^ PHASE);
            self.old = Some(OldPhase::new(phase ^ PHASE, now));
        } else {
            self.old = Some(OldPhase::new(phase, now));
        }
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
            let current = in_flight.saturating_sub(old_permits);
            counters.record(cell, (old_phase, old_permits), current, now);
            PermitCounts { periods: counters.turnovers, admitted: cell.admitted(), in_flight }
        })
    }

    /// Returns how long a permit has been in flight beside the oldest one. Call it repeatedly,
    /// after [`GracePeriods::write_times`], and only while the gate seems stuck: its probes can
    /// make the oldest write look older. The result reaches `limit` only if neither permit has
    /// ended for most of that time.
    pub(super) fn second_oldest(&self, cell: GateRef, limit: Duration, now: Duration) -> Duration {
        let mut counters = lock(&self.counters);
        let Some(old) = &mut counters.old else { return Duration::ZERO };
        let turn = match old.probed_since {
            None if old.permits >= 2 => return now - old.since,
            None => Duration::ZERO,
            Some(_) if old.is_probe => limit * 3 / 4,
            Some(_) => limit / 4,
        };
        if now >= old.since + turn && old.permits > 0 && cell.in_flight() > 1 {
            *old = OldPhase {
                is_probe: !old.is_probe,
                probed_since: old.probed_since.or(Some(now)),
                ..OldPhase::new(old.phase ^ PHASE, now)
            };
            cell.set_old_phase(old.phase);
        }
        old.probed_since.map_or(Duration::ZERO, |since| now - since)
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
            counters.old = None;
        }
        drop(counters);
        self.finished.notify_all();
        result
    }
}
