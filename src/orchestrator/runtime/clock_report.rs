//! Reports this node's wall clock to the ledger and estimates cluster time locally.
//!
//! Schedules follow cluster time. The ledger stores each report as an offset from the *ledger
//! clock*, its own monotonic clock, which stalls while there is no Raft leader. BOOTTIME below is
//! the local `CLOCK_BOOTTIME`, which never steps. A node reports again when its session changes,
//! when its wall clock steps or drifts, and when the ledger clock has stalled. If its clock is more
//! than `MAX_SKEW_MS` from cluster time, the node corrects its readings by the difference. When the
//! time is uncertain, the node uses the earlier time: a late tick is safer than an early one.

use std::sync::Arc;

use super::OrchestratorCore;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Result, SessionId};
use crate::ledger::schedules::{MAX_SKEW_MS, OrchOp, OrchOutcome, WorkerView};
use crate::ledger::{ClockPeriod, LedgerReading};

/// Wall clock drift that triggers a new report, in ms.
const MAX_DRIFT_MS: u64 = 1_000;
/// A new report is sent once the ledger clock has lost this many ms against the wall clock since
/// the last report. The ledger clock loses time because it stalls without a Raft leader.
const MAX_LEDGER_LAG_MS: i64 = 3_000;
/// Report interval for a clock that is far from cluster time, in ms. Such a clock may in fact be
/// right, and the nodes that determined the median may have left. The ledger recomputes the median
/// only when it receives a report.
const SKEWED_REPORT_INTERVAL_MS: u64 = 10_000;

/// State of this node's clock reporting.
#[derive(Default)]
pub(super) struct WallClockReport {
    /// Session of the last confirmed report. A report is *confirmed* once this node has read it
    /// back from the ledger.
    confirmed_session: SessionId,
    /// Wall clock minus BOOTTIME at that report, in ms. A change reveals a clock step or drift.
    base_ms: i64,
    /// A report takes time to reach the ledger, which makes the sender's clock appear behind. This
    /// is an upper bound on that error for the last confirmed report, in ms.
    latency_ms: i64,
    /// How far this node's clock is ahead of cluster time, in ms; 0 if within `MAX_SKEW_MS`.
    /// The value is deliberately overestimated, so that ticks start late rather than early.
    ahead_ms: i64,
    /// The period of the ledger clock in which the last confirmed report was made; `None` while a
    /// newer report is in flight. A *period* is a span in which the ledger clock runs without
    /// stalling. During a stall, wall clocks advance and the ledger clock does not, so reports made
    /// afterwards have larger offsets. Compared with those reports, this node's older report would
    /// make its clock appear behind. `ahead_ms` is therefore updated only while this period lasts.
    period: Option<ClockPeriod>,
    /// An acknowledged report that has not been read back yet.
    acked: Option<AckedReport>,
    /// True from an acknowledgement until the next read begins.
    needs_read: bool,
    /// When the last acknowledgement arrived, in BOOTTIME ms.
    acked_ms: u64,
    /// When the last report was sent, in BOOTTIME ms.
    sent_ms: u64,
    /// The last observed reading of the ledger clock.
    ledger_clock: LedgerReading,
    /// Sequence number of the last report.
    last_seq: u64,
    /// True while the last report is in flight.
    in_flight: bool,
}

/// A report that the ledger has acknowledged.
struct AckedReport {
    seq: u64,
    /// This node's wall clock in the report, in Unix ms.
    wall_ms: i64,
    /// When the report was sent, in BOOTTIME ms.
    local_ms: i64,
    /// A clock period from before the report was sent. If the period is still the same afterwards,
    /// the report was applied within that period.
    period: ClockPeriod,
}

impl OrchestratorCore {
    /// Returns this node's estimate of cluster time, in Unix ms.
    pub(super) fn cluster_time_ms(&self) -> i64 {
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let reporting = lock(&self.clock_report);
        let extrapolated = local_ms.saturating_add(reporting.base_ms);
        // Do not trust a step of the wall clock until this node has reported the new time to the
        // ledger. Use the earlier of the old and new times, because a late tick is safer than an
        // early one.
        let has_unreported_step =
            reporting.confirmed_session.0 != 0 && wall_ms.abs_diff(extrapolated) > MAX_DRIFT_MS;
        // `ahead_ms` describes the clock as it was reported. If the clock has since moved towards
        // cluster time, by however little, the correction would overshoot.
        let is_corrected = reporting.ahead_ms != 0;
        if has_unreported_step || is_corrected {
            return extrapolated.min(wall_ms).saturating_sub(reporting.ahead_ms);
        }
        wall_ms
    }

    /// Returns whether the ledger has a clock report from this node's current session.
    pub(super) fn has_reported_clock(&self) -> bool {
        let session = self.session.id();
        session.0 != 0 && lock(&self.clock_report).confirmed_session == session
    }

    fn uptime_ms(&self) -> i64 {
        i64::try_from(self.now().boottime_ns / NS_PER_MS).unwrap_or(i64::MAX)
    }

    /// Returns whether a report has been acknowledged since the last call.
    pub(super) fn take_report_ack(&self) -> bool {
        std::mem::take(&mut lock(&self.clock_report).needs_read)
    }

    /// Reports this node's wall clock to the ledger if `view` shows that a report is due. The read
    /// of `view` began at `read_ms` (BOOTTIME).
    pub(super) fn report_time_if_due(
        self: &Arc<Self>,
        session: SessionId,
        view: &WorkerView,
        read_ms: u64,
    ) {
        if self.is_closed() {
            return;
        }
        let (clock, stored) =
            (LedgerReading { now_ms: view.clock_ms, period: view.period }, view.offsets);
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let base_ms = wall_ms.saturating_sub(local_ms);
        let due = {
            let mut reporting = lock(&self.clock_report);
            let waited_ms = (local_ms as u64).saturating_sub(reporting.sent_ms);
            if let Some(acked) = reporting.acked.take().filter(|acked| acked.period == clock.period)
            {
                let latency_ms = waited_ms as i64 + 1;
                // The view may still hold a report from an earlier `ClockPeriod`, whose offset is
                // too small because the ledger clock has stalled since. Accept the stored offset
                // only if the acknowledged report could have produced it.
                let latest_ms = (clock.now_ms as i64).saturating_add(latency_ms);
                if stored.is_some_and(|stored| {
                    acked.wall_ms.saturating_sub(stored.ledger_ms) <= latest_ms
                }) {
                    (reporting.confirmed_session, reporting.base_ms) =
                        (session, acked.wall_ms - acked.local_ms);
                    (reporting.latency_ms, reporting.period) = (2 * latency_ms, Some(acked.period));
                } else if read_ms <= reporting.acked_ms + MAX_DRIFT_MS {
                    reporting.acked = Some(acked);
                }
            }
            let has_advanced = clock.now_ms > reporting.ledger_clock.now_ms;
            reporting.ledger_clock = clock;
            let is_current = reporting.confirmed_session == session
                && reporting.period == Some(clock.period)
                && stored.is_some();
            let mut due = !is_current && reporting.acked.is_none();
            if let Some(stored) = stored.filter(|_| is_current) {
                let ahead_ms = stored.cluster_ms.unwrap_or(0);
                let is_skewed = ahead_ms.abs() > MAX_SKEW_MS;
                reporting.ahead_ms = if is_skewed { ahead_ms + reporting.latency_ms } else { 0 };
                // A slow read must not look like a stall.
                let read_wall_ms = base_ms.saturating_add(read_ms as i64);
                let behind_ms = read_wall_ms
                    .saturating_sub(clock.now_ms as i64)
                    .saturating_sub(stored.ledger_ms);
                due |= base_ms.abs_diff(reporting.base_ms) > MAX_DRIFT_MS;
                due |= has_advanced && behind_ms > MAX_LEDGER_LAG_MS && waited_ms > MAX_DRIFT_MS;
                due |= reporting.ahead_ms != 0 && waited_ms > SKEWED_REPORT_INTERVAL_MS;
            }
            due && !reporting.in_flight
        };
        if due {
            self.report_time();
        }
    }

    /// Reports the clock before a schedule is written, because cluster time stalls while the ledger
    /// is shut down. Without a fresh report, the schedule would get a creation time in the past.
    /// All fire times between that time and now would then be due immediately.
    pub(super) fn refresh_report(self: &Arc<Self>) {
        let reporting = lock(&self.clock_report);
        let age_ms = (self.uptime_ms() as u64).saturating_sub(reporting.sent_ms);
        let is_fresh = reporting.last_seq > 0 && age_ms < MAX_DRIFT_MS;
        drop(reporting);
        // Each report supersedes the last, so a stream of them would never be confirmed.
        if !is_fresh {
            self.report_time();
        }
    }

    /// Sends a clock report without waiting for the response.
    fn report_time(self: &Arc<Self>) {
        let session = self.session.id();
        if !self.is_worker() || session.0 == 0 {
            return;
        }
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let (seq, period) = {
            let mut reporting = lock(&self.clock_report);
            (reporting.period, reporting.acked) = (None, None);
            (reporting.in_flight, reporting.sent_ms) = (true, local_ms as u64);
            reporting.last_seq += 1;
            (reporting.last_seq, reporting.ledger_clock.period)
        };
        let report = AckedReport { seq, wall_ms, local_ms, period };
        self.submit_with_callback(
            session,
            OrchOp::Time { now_ms: wall_ms },
            move |core, response| core.on_report_response(report, response),
        );
    }

    fn on_report_response(self: &Arc<Self>, report: AckedReport, response: Result<OrchOutcome>) {
        let mut reporting = lock(&self.clock_report);
        if report.seq != reporting.last_seq {
            return;
        }
        reporting.in_flight = false;
        match response {
            Ok(OrchOutcome::Done) => {
                // The next read shows this clock's offset from cluster time.
                (reporting.acked, reporting.needs_read) = (Some(report), true);
                reporting.acked_ms = self.uptime_ms() as u64;
                drop(reporting);
                self.wake.raise();
            }
            Ok(other) => tracing::debug!(
                node = self.session.name(),
                ?other,
                "the ledger rejected this node's clock report"
            ),
            Err(error) => {
                self.session.context.log_denial(&error);
                tracing::debug!(
                    node = self.session.name(),
                    %error,
                    "cannot report this node's clock"
                )
            }
        }
    }
}
