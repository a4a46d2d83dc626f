//! Reports this node's wall clock to the ledger and estimates cluster time locally.
//!
//! Schedules follow cluster time, the median of the reported clocks. A node reports again when its
//! session changes, when its wall clock steps or drifts, and when the ledger clock has stalled. If
//! its clock is more than `STEP_MS` from cluster time, the node corrects its readings by that
//! offset. When uncertain, it uses the earlier time: a late tick is safer than an early one.

use std::sync::Arc;

use super::OrchestratorCore;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Result, SessionId};
use crate::ledger::ClockRun;
use crate::ledger::schedules::{OrchAnswer, OrchOp, STEP_MS};

/// Wall clock drift that triggers a new report, in ms.
const SLACK_MS: u64 = 1_000;
/// Ledger clock lag that triggers a new report, in ms. The ledger clock stalls without a leader.
const BEHIND_MS: i64 = 3_000;
/// Report interval for a clock that is far from cluster time, in ms. The nodes that determined the
/// median may have left, and only a report recomputes the median.
const AGAIN_MS: u64 = 10_000;

/// State of this node's clock reporting.
#[derive(Default)]
pub(super) struct WallClockReport {
    /// Session of the last confirmed report.
    known: SessionId,
    /// Wall clock minus BOOTTIME at that report, in ms. A change reveals a clock step or drift.
    base_ms: i64,
    /// Upper bound on how far that report's latency makes this node's clock appear behind, in ms.
    late_ms: i64,
    /// How far this node's clock is ahead of cluster time, in ms; 0 if within `STEP_MS`.
    /// Deliberately overestimated, so that ticks start late rather than early.
    ahead_ms: i64,
    /// The [`ClockRun`] (uninterrupted period of the ledger clock) in which that report was made;
    /// `None` while a newer report is in flight. `ahead_ms` is updated only within this period: an
    /// unknown time passes between periods, and other nodes' reports may already include it.
    run: Option<ClockRun>,
    /// An acknowledged report that has not been read back from the local replica yet.
    taken: Option<TakenReport>,
    /// When the last report was sent, in BOOTTIME ms.
    told_ms: u64,
    /// Last observed value of the ledger clock, in ms.
    clock: u64,
    /// Sequence number of the last report.
    last: u64,
    /// True while the last report is in flight.
    asked: bool,
}

/// A report that the ledger has acknowledged.
struct TakenReport {
    number: u64,
    /// This node's wall clock in the report, in Unix ms.
    wall_ms: i64,
    /// When the report was sent, in BOOTTIME ms.
    local_ms: i64,
    /// The [`ClockRun`] before the report was sent. If it is unchanged afterwards, the report was
    /// applied within that period.
    run: ClockRun,
}

impl OrchestratorCore {
    /// Returns this node's estimate of cluster time, in Unix ms.
    pub(super) fn present_ms(&self) -> i64 {
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let dial = lock(&self.dial);
        let reckoned = local_ms.saturating_add(dial.base_ms);
        // Do not trust a clock step until the ledger has a report of it. Use the earlier of the old
        // and new times, because a late tick is safer than an early one.
        let unheard = dial.known.0 != 0 && wall_ms.abs_diff(reckoned) > SLACK_MS;
        (if unheard { reckoned.min(wall_ms) } else { wall_ms }).saturating_sub(dial.ahead_ms)
    }

    /// Returns whether the ledger has a clock report from this node's current session.
    pub(super) fn is_timed(&self) -> bool {
        let session = self.session.id();
        session.0 != 0 && lock(&self.dial).known == session
    }

    fn uptime_ms(&self) -> i64 {
        i64::try_from(self.now().boottime_ns / NS_PER_MS).unwrap_or(i64::MAX)
    }

    /// Reports this node's wall clock to the ledger if a report is due.
    pub(super) fn tell_time(self: &Arc<Self>) {
        let session = self.session.id();
        if session.0 == 0 || self.is_closed() {
            return;
        }
        let name = self.session.name().to_owned();
        let Ok((clock, said)) =
            self.engine().orch(move |state, clock| (clock, state.time().ahead_of(&name, session)))
        else {
            return;
        };
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let base_ms = wall_ms.saturating_sub(local_ms);
        let due = {
            let mut dial = lock(&self.dial);
            let waited_ms = (local_ms as u64).saturating_sub(dial.told_ms);
            if let Some(taken) = dial.taken.take().filter(|taken| taken.run == clock.run) {
                let late_ms = waited_ms as i64 + 1;
                // The local replica may still hold a report from an earlier `ClockRun`, whose
                // offset omits the uncounted time since then. Accept the stored offset only if this
                // report could have produced it.
                let latest_ms = (clock.now_ms as i64).saturating_add(late_ms);
                if said.is_some_and(|(_, offset)| taken.wall_ms.saturating_sub(offset) <= latest_ms)
                {
                    (dial.known, dial.base_ms) = (session, taken.wall_ms - taken.local_ms);
                    (dial.late_ms, dial.run) = (2 * late_ms, Some(taken.run));
                } else if waited_ms <= SLACK_MS {
                    dial.taken = Some(taken);
                }
            }
            let is_later = clock.now_ms > std::mem::replace(&mut dial.clock, clock.now_ms);
            let counts = dial.known == session && dial.run == Some(clock.run);
            let mut due = !counts && dial.taken.is_none();
            if let Some((ahead_ms, offset_ms)) = said.filter(|_| counts) {
                let is_far_off = ahead_ms.abs() > STEP_MS;
                dial.ahead_ms = if is_far_off { ahead_ms + dial.late_ms } else { 0 };
                let behind_ms =
                    wall_ms.saturating_sub(clock.now_ms as i64).saturating_sub(offset_ms);
                due |= base_ms.abs_diff(dial.base_ms) > SLACK_MS;
                due |= is_later && behind_ms > BEHIND_MS && waited_ms > SLACK_MS;
                due |= dial.ahead_ms != 0 && waited_ms > AGAIN_MS;
            }
            due && !dial.asked
        };
        if due {
            self.report_time();
        }
    }

    /// Sends a clock report without waiting for the response.
    ///
    /// Also called before writing a schedule. Cluster time stalls while the ledger is closed, and a
    /// stale creation time would make ticks from before the write due.
    pub(super) fn report_time(self: &Arc<Self>) {
        let session = self.session.id();
        if !self.works || session.0 == 0 {
            return;
        }
        let Ok(run) = self.engine().orch(|_, clock| clock.run) else { return };
        let (wall_ms, local_ms) = (self.wall_ms(), self.uptime_ms());
        let number = {
            let mut dial = lock(&self.dial);
            (dial.run, dial.taken) = (None, None);
            (dial.asked, dial.told_ms) = (true, local_ms as u64);
            dial.last += 1;
            dial.last
        };
        let report = TakenReport { number, wall_ms, local_ms, run };
        self.ask_ledger(session, OrchOp::Time { now_ms: wall_ms }, move |shared, answer| {
            shared.has_told(report, answer)
        });
    }

    fn has_told(self: &Arc<Self>, report: TakenReport, answer: Result<OrchAnswer>) {
        let mut dial = lock(&self.dial);
        if report.number != dial.last {
            return;
        }
        dial.asked = false;
        match answer {
            Ok(OrchAnswer::Done) => {
                // The next iteration reads back this clock's offset from cluster time.
                dial.taken = Some(report);
                drop(dial);
                self.wake.raise();
            }
            Ok(other) => tracing::debug!(
                node = self.session.name(),
                ?other,
                "the ledger rejected this node's clock report"
            ),
            Err(error) => {
                tracing::debug!(
                    node = self.session.name(),
                    %error,
                    "cannot report this node's clock"
                )
            }
        }
    }
}
