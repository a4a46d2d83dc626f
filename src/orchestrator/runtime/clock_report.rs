//! Reports this node's wall clock to the ledger and estimates cluster time locally.
//!
//! Schedules follow cluster time, which the members' clocks decide. The outcome of a report says
//! what time that is. If this node's clock is more than `MAX_SKEW_MS` from it, the node corrects
//! its readings by the difference. When the time is uncertain, the node uses the earlier time: a
//! late tick is safer than an early one. BOOTTIME below is the local `CLOCK_BOOTTIME`, which never
//! steps.

use std::sync::Arc;

use super::OrchestratorCore;
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Moment, Result, SessionId, Status};
use crate::ledger::schedules::{MAX_SKEW_MS, OrchOp, OrchOutcome};

/// A step of the wall clock by more than this triggers a new report, in ms.
const MAX_DRIFT_MS: u64 = 1_000;
/// Interval between reports, in ms. Nothing announces that the members' clocks were corrected.
const REPORT_INTERVAL_MS: i64 = 10_000;
/// Interval between reports that fail, in ms.
const RETRY_INTERVAL_MS: i64 = 500;

/// State of this node's clock reporting.
#[derive(Default)]
pub(super) struct WallClockReport {
    /// Session of the last report that was answered.
    confirmed_session: SessionId,
    /// Wall clock minus BOOTTIME at that report, in ms. A change reveals a clock step or drift.
    base_ms: i64,
    /// How far this node's clock is ahead of cluster time, in ms; 0 if within `MAX_SKEW_MS`.
    /// The value is deliberately overestimated, so that ticks start late rather than early.
    ahead_ms: i64,
    /// When that report was sent, in BOOTTIME ms.
    sent_ms: i64,
    /// The earliest time of the next report, in BOOTTIME ms.
    retry_ms: i64,
    is_in_flight: bool,
}

/// A report that has been sent.
#[derive(Clone, Copy)]
struct SentReport {
    session: SessionId,
    /// This node's wall clock in the report, in Unix ms.
    wall_ms: i64,
    /// When the report was sent, in BOOTTIME ms.
    local_ms: i64,
}

fn uptime_ms(now: Moment) -> i64 {
    i64::try_from(now.boottime_ns / NS_PER_MS).unwrap_or(i64::MAX)
}

impl WallClockReport {
    /// Returns the estimate of cluster time at `now`, when the wall clock reads `wall_ms`.
    pub(super) fn cluster_time_ms(&self, wall_ms: i64, now: Moment) -> i64 {
        let extrapolated = uptime_ms(now).saturating_add(self.base_ms);
        // Do not trust a step of the wall clock until this node has reported the new time to the
        // ledger. Use the earlier of the old and new times, because a late tick is safer than an
        // early one.
        let has_unreported_step =
            self.confirmed_session.0 != 0 && wall_ms.abs_diff(extrapolated) > MAX_DRIFT_MS;
        // `ahead_ms` describes the clock as it was reported. If the clock has since moved towards
        // cluster time, by however little, the correction would overshoot.
        let is_corrected = self.ahead_ms != 0;
        if has_unreported_step || is_corrected {
            return extrapolated.min(wall_ms).saturating_sub(self.ahead_ms);
        }
        wall_ms
    }

    /// Returns whether `report` must be sent, and then counts it as in flight.
    fn begin(&mut self, report: SentReport, is_asked: bool) -> bool {
        let SentReport { session, wall_ms, local_ms } = report;
        let is_due = is_asked
            || self.confirmed_session != session
            || wall_ms.abs_diff(local_ms.saturating_add(self.base_ms)) > MAX_DRIFT_MS
            || local_ms >= self.sent_ms + REPORT_INTERVAL_MS;
        let must_send = is_due && !self.is_in_flight && local_ms >= self.retry_ms;
        self.is_in_flight |= must_send;
        must_send
    }

    /// Records the end of a report. `cluster_ms` is its answer, or `None` if it has failed.
    fn end(&mut self, report: SentReport, cluster_ms: Option<i64>, now: Moment) {
        let now_ms = uptime_ms(now);
        self.is_in_flight = false;
        let Some(cluster_ms) = cluster_ms else {
            self.retry_ms = now_ms + RETRY_INTERVAL_MS;
            return;
        };
        // The ledger has read cluster time at some moment between the report and the response.
        let least_ms = report.wall_ms.saturating_sub(cluster_ms);
        let most_ms = least_ms.saturating_add(now_ms - report.local_ms);
        let is_skewed = least_ms > MAX_SKEW_MS || most_ms < -MAX_SKEW_MS;
        self.ahead_ms = if is_skewed { most_ms } else { 0 };
        self.base_ms = report.wall_ms.saturating_sub(report.local_ms);
        (self.confirmed_session, self.sent_ms) = (report.session, report.local_ms);
    }
}

impl OrchestratorCore {
    /// Returns whether the ledger has a clock report from this node's current session.
    pub(super) fn has_reported_clock(&self) -> bool {
        let session = self.session.id();
        session.0 != 0 && self.worker.lock().clock_report.confirmed_session == session
    }

    /// Reports this node's wall clock if that is due, or if the ledger has asked for it. Does not
    /// wait for the response.
    pub(super) fn report_time_if_due(self: &Arc<Self>, is_asked: bool) {
        let (session, wall_ms) = (self.session.id(), self.worker.wall_ms());
        let report = SentReport { session, wall_ms, local_ms: uptime_ms(self.now()) };
        if self.is_closed()
            || session == SessionId::default()
            || !self.worker.lock().clock_report.begin(report, is_asked)
        {
            return;
        }
        self.submit_with_callback(
            session,
            OrchOp::Time { now_ms: wall_ms },
            move |core, response| core.on_report_response(report, response),
        );
    }

    fn on_report_response(&self, report: SentReport, response: Result<OrchOutcome>) {
        let answer = response.and_then(|outcome| match outcome {
            OrchOutcome::Time { cluster_ms } => Ok(cluster_ms),
            other => Err(Error::from(other)),
        });
        self.worker.lock().clock_report.end(report, answer.as_ref().ok().copied(), self.now());
        let (Err(error), node) = (answer, self.session.name()) else { return self.wake.raise() };
        self.session.context.log_denial(&error);
        // Without a report, the node never becomes a worker.
        if error.status() == Status::Limit {
            return tracing::warn!(node, %error, "cannot register as a worker");
        }
        tracing::debug!(node, %error, "cannot report this node's clock");
    }
}
