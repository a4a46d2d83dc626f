//! [`PositionSampler`]: decides when a replica reads its position and what it reports.
//!
//! A *read* calls the host's `position` callback. A *report* sends the resulting position to the
//! ledger. A position that nobody awaits is read rarely, and reported only if it has changed.

use std::time::Duration;

use super::apply::ApplyMeter;
use crate::base::LocalTime;
use crate::ledger::replication::{
    GroupPhase, GroupReplica, GroupRow, HostStage, LogPosition, MigrationStep, PositionReport,
    ReplicaPosition, ReplicationMode,
};
use crate::replication::command::{CallId, HostReport};
use crate::replication::context::PollContext;

/// Interval between reads while a switchover or a migration is waiting for this replica's position,
/// possibly with writes paused.
pub(crate) const URGENT_INTERVAL: Duration = Duration::from_millis(1);
/// Interval between reads while an `async` group is the target of a shard migration. Each copied
/// batch waits until the group's floor reaches the batch's position, and the floor rises only when
/// the replicas report.
const IMPORT_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum interval between reads while the position is awaited.
const AWAITED_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between those reads just after the group's row in the replication table has changed.
/// It doubles after each read.
const FIRST_INTERVAL: Duration = Duration::from_millis(4);

/// One result of the `position` callback.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PositionSample {
    pub(crate) position: ReplicaPosition,
    /// ID of the call, which orders the sample relative to other events.
    pub(crate) call: CallId,
    /// Time at which the call was issued.
    pub(crate) issued_at: LocalTime,
}

/// The `position` calls since the last successful one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    /// Time of the first of them.
    pub(crate) since: LocalTime,
    /// ID of the last call before it.
    pub(crate) after: CallId,
    /// True if the last of them has failed in the host's current role.
    pub(crate) has_failed: bool,
}

/// The first position that the primary reads after an event, such as a drain. That position covers
/// every write before the event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PositionMark {
    /// ID of the last call before the event.
    after: CallId,
    /// `None` until a later call has returned the position.
    pub(crate) position: Option<LogPosition>,
}

impl PositionMark {
    /// Creates a mark for an event that has just happened.
    pub(crate) fn now(context: &PollContext<'_>) -> PositionMark {
        PositionMark { after: context.calls.last_call, position: None }
    }

    pub(crate) fn observe(&mut self, sample: &PositionSample) {
        if self.position.is_none() && sample.call > self.after {
            self.position = sample.position.log();
        }
    }

    /// Returns whether a replica at `position` has reached the mark.
    pub(crate) fn is_reached_by(&self, position: Option<LogPosition>) -> bool {
        self.position.is_some() && position >= self.position
    }
}

/// How soon the ledger needs a report. The most urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReportUrgency {
    /// An election or a switchover awaits it, so the group's writes may too.
    Blocking,
    /// Something else awaits it, such as an admission.
    Awaited,
    /// Such reports are needed at this interval.
    Routine(Duration),
}

/// A report that is queued or in flight.
#[derive(Clone, Debug)]
pub(crate) struct SentReport {
    pub(crate) report: PositionReport,
    pub(crate) urgency: ReportUrgency,
    regressions: u64,
    seen_rev: u64,
}

#[derive(Debug, Default)]
pub(crate) struct PositionSampler {
    /// The last position that the host returned.
    last: Option<ReplicaPosition>,
    /// True if `last` is still valid: since it was read, no read has failed and `invalidate` has
    /// not been called.
    is_current: bool,
    /// `None` unless the host has said at the last read how far it has applied its log.
    apply: Option<ApplyMeter>,
    refuses_clients: bool,
    /// Number of times that the position went backwards or changed to `Resyncing` or `Unknown`.
    regressions: u64,
    /// The last report that the ledger has recorded.
    recorded: Option<PositionReport>,
    recorded_regressions: u64,
    recorded_rev: Option<u64>,
    /// Revision of the group's row when the interval was last reset.
    group_rev: Option<u64>,
    interval: Duration,
    /// Time at which the last read was issued; `None` if a read is due now.
    pub(super) issued_at: Option<LocalTime>,
}

impl PositionSampler {
    /// Invalidates the last position, because the host's role has changed or this replica has been
    /// elected.
    pub(crate) fn invalidate(&mut self) {
        self.is_current = false;
        self.issued_at = None;
        self.interval = FIRST_INTERVAL;
    }

    /// Returns the current position.
    pub(crate) fn position(&self) -> Option<ReplicaPosition> {
        if self.is_current { self.last } else { None }
    }

    /// Returns whether a read has nothing to add to the last one. A backlog ages by itself.
    pub(crate) fn is_unchanged(&self, report: &HostReport) -> bool {
        self.position() == Some(report.position)
            && self.refuses_clients == report.refuses_clients
            && self.apply.is_none()
            && report.applied.is_none()
    }

    /// Returns whether something waits for the next read, and would not wait for a routine one.
    pub(crate) fn is_read_awaited(&self, group: &GroupRow, context: &PollContext<'_>) -> bool {
        let Some(position) = self.position() else { return true };
        // The replica's probes fail until it has reached its primary.
        let is_in_epoch = position.log().is_some_and(|position| group.is_in_epoch(position));
        let is_primary = group.is_served_by(context.name);
        let is_catching_up = |replica: &GroupReplica| {
            (is_primary || replica.node == context.name)
                && replica.session.is_some()
                && !replica.is_proven_in_sync()
        };
        // A `sync` primary learns its replicas' positions from their confirmations.
        group.serving().is_some() && !is_in_epoch
            || group.replicas.iter().any(is_catching_up)
            || is_migrating(group, context)
            || group.settings.mode == ReplicationMode::Async && is_awaited(group, context)
            || self.is_awaited_successor(group, context)
    }

    /// Returns whether a switchover to this replica is waiting for its reports. In `sync` mode, the
    /// primary needs them only to learn how far the log is applied.
    fn is_awaited_successor(&self, group: &GroupRow, context: &PollContext<'_>) -> bool {
        group.phase == GroupPhase::Serving
            && group.successor.as_deref() == Some(context.name)
            && (group.settings.mode == ReplicationMode::Async || self.apply.is_some())
    }

    /// Returns whether a read is due. If not, requests a wake-up for the time of the next read.
    /// `measures_lag` is true for a primary that is not steady.
    pub(crate) fn is_due(
        &mut self,
        group: &GroupRow,
        measures_lag: bool,
        context: &mut PollContext<'_>,
    ) -> bool {
        if self.group_rev.replace(group.rev) != Some(group.rev) {
            self.interval = FIRST_INTERVAL;
            let unproven_rev = group.replica(context.name).and_then(|local| local.unproven_rev);
            if unproven_rev > self.recorded_rev {
                // The ledger may have discarded this replica's position.
                self.recorded = None;
            }
        }
        let Some(issued_at) = self.issued_at else { return true };
        let interval = if self.is_awaited_successor(group, context) {
            URGENT_INTERVAL
        } else if self.is_read_awaited(group, context) {
            self.interval.min(awaited_interval(group, context))
        } else if measures_lag {
            group.settings.report_interval()
        } else {
            group.settings.read_interval()
        };
        // Align the reads to multiples of the interval. Many groups then read at the same time, and
        // one ledger operation carries all their reports.
        context.is_due(issued_at.next_multiple(interval))
    }

    /// Records the result of a read; `None` if it failed. Returns whether the log has regressed.
    pub(crate) fn on_read(&mut self, report: Option<HostReport>, issued_at: LocalTime) -> bool {
        self.issued_at = Some(issued_at);
        self.is_current = report.is_some();
        self.interval = self.interval.saturating_mul(2);
        let Some(HostReport { position, applied, refuses_clients }) = report else { return false };
        self.refuses_clients = refuses_clients;
        let meter = self.apply.take();
        let observe = |(end, applied): (LogPosition, u64)| {
            ApplyMeter::observe(meter, end.offset, applied, issued_at)
        };
        self.apply = position.log().zip(applied).map(observe);
        let Some(last) = self.last.replace(position) else { return false };
        let has_regressed = position < last || position != last && !position.is_exact();
        self.regressions += u64::from(has_regressed);
        has_regressed
    }

    /// Returns the report to send, or `None` if the ledger is up to date. The replicas of an idle
    /// group therefore send no reports. `complete` adds to the report what the sampler does not
    /// know.
    pub(crate) fn next_report(
        &self,
        group: &GroupRow,
        context: &PollContext<'_>,
        complete: impl FnOnce(PositionReport) -> PositionReport,
    ) -> Option<SentReport> {
        let report = complete(PositionReport {
            has_regressed: self.regressions != self.recorded_regressions,
            apply: self.apply.as_ref().map(|m| m.progress(group.settings.switchover_timeout)),
            refuses_clients: self.refuses_clients.then_some(true),
            ..PositionReport::new(group.id, self.last?)
        });
        // Report after a migration's cutover even if the position is unchanged: the primary deletes
        // migrated shards only after the replicas have seen the cutover.
        let has_news = context.table.migrations.values().any(|row| {
            !row.is_abortable() && row.group() == group.id && Some(row.rev) > self.recorded_rev
        });
        let recorded = self.recorded.clone().filter(|_| !has_news).map(|mut recorded| {
            recorded.has_regressed = false;
            if group.phase != GroupPhase::Electing {
                recorded.detached_in = None;
            }
            recorded
        });
        if recorded.as_ref() == Some(&report) {
            return None;
        }
        let epoch = |report: &PositionReport| report.position.log().map(|log| log.epoch);
        let readiness = |report: &PositionReport| report.apply.map(|apply| apply.is_ready);
        let has_only_advanced = recorded.is_some_and(|recorded| {
            epoch(&recorded) == epoch(&report)
                && readiness(&recorded) == readiness(&report)
                && recorded.written.is_some() == report.written.is_some()
                && PositionReport {
                    position: report.position,
                    written: report.written,
                    apply: report.apply,
                    confirmation_times: report.confirmation_times.clone(),
                    ..recorded
                } == report
        });
        let is_blocking = report.detached_in.is_some()
            || report.is_final
            || group.successor.as_deref() == Some(context.name);
        let urgency = if is_blocking {
            ReportUrgency::Blocking
        } else if has_only_advanced && !is_awaited(group, context) {
            ReportUrgency::Routine(group.settings.routine_interval())
        } else {
            ReportUrgency::Awaited
        };
        Some(SentReport {
            report,
            urgency,
            regressions: self.regressions,
            seen_rev: context.table.rev,
        })
    }

    pub(crate) fn on_sent(&mut self) {
        // Until the response arrives, the ledger may hold either this report or the previous one.
        self.recorded = None;
    }

    /// Returns whether the ledger has recorded the final position of this process.
    pub(crate) fn is_final_recorded(&self) -> bool {
        self.recorded.as_ref().is_some_and(|report| report.is_final)
    }

    pub(crate) fn on_recorded(&mut self, sent: SentReport) {
        self.recorded = Some(sent.report);
        self.recorded_regressions = sent.regressions;
        self.recorded_rev = Some(sent.seen_rev);
    }
}

/// Returns whether an election, an admission, a switchover or a migration may be waiting for this
/// replica's position.
pub(super) fn is_awaited(group: &GroupRow, context: &PollContext<'_>) -> bool {
    let primary = group.incumbent().and_then(|promotion| context.host(group, &promotion.node));
    let is_proven_in_sync = group.replica(context.name).is_some_and(|own| own.is_proven_in_sync());
    primary.is_none_or(|host| host.stage != HostStage::Open)
        || !is_proven_in_sync
        || group.successor.is_some()
        || group.previous_members.is_some()
        || is_migrating(group, context)
}

fn is_migrating(group: &GroupRow, context: &PollContext<'_>) -> bool {
    context.table.migrations.values().any(|row| row.groups().contains(&group.id))
}

/// Returns the longest interval between the reads of a position that is awaited.
fn awaited_interval(group: &GroupRow, context: &PollContext<'_>) -> Duration {
    let mut interval = group.settings.report_interval().min(AWAITED_INTERVAL);
    if group.settings.mode == ReplicationMode::Async && group.phase == GroupPhase::Serving {
        for row in context.table.imports(group.id) {
            let is_paused = row.step == MigrationStep::Fence;
            let max = if is_paused { URGENT_INTERVAL } else { IMPORT_INTERVAL };
            interval = interval.min(max);
        }
    }
    interval
}
