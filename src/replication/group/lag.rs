//! [`LagMeter`]: how far each replica is behind its primary.
//!
//! A replica's *lag* is the age of the oldest client write that it lacks. The age counts from the
//! write's acknowledgement or, in `sync` mode, from when it began to wait. Hosts also write
//! keep-alive records, which nobody would miss. So a sample of the primary's position counts only
//! if a write has finished since the previous sample. A missing sample or report makes the lag of
//! an `async` group look larger, never smaller.
//!
//! A replica *receives the log* only if fresh evidence shows that: it advances, or it has every
//! record and reports its link as up. Otherwise it is *stalled*.

use std::collections::BTreeMap;
use std::time::Duration;

use super::acks::WriteActivity;
use super::failover::LINK_REPORT_DELAY;
use super::sampler::{PendingRead, PositionSample};
use crate::base::LocalTime;
use crate::ledger::replication::{
    GroupReplica, GroupRow, LogPosition, PositionHistory, PromiseUse, ReplicaPosition,
    ReplicationMode,
};
use crate::replication::command::CallId;
use crate::replication::context::PollContext;
use crate::replication::latency::is_too_slow;

/// Returns the position that a replica has reported since it last became unproven.
pub(crate) fn reported(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<LogPosition> {
    let progress = context.progress(group, replica.unproven_rev)?;
    progress.position(&replica.node).and_then(ReplicaPosition::log)
}

/// Returns the position that a replica has reached, as far as the primary knows.
pub(crate) fn reached(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<LogPosition> {
    let position = match group.settings.mode {
        ReplicationMode::Sync => context.writes.confirmed(context.host(group, &replica.node)?.id),
        ReplicationMode::Async => {
            let promise = context.promise(group, replica).filter(|promise| {
                group.promise_use() == PromiseUse::Possible
                    && Some(promise.rev) >= replica.unproven_rev
            });
            reported(group, replica, context)
                .max(promise.and_then(|latest| latest.promise.position))
        }
    };
    position.filter(|position| group.is_in_epoch(*position))
}

/// Returns the position up to which a replica has reported its log as applied.
pub(crate) fn applied(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<LogPosition> {
    let offset = context.progress(group, replica.unproven_rev)?.apply(&replica.node)?.applied;
    reported(group, replica, context).map(|end| LogPosition { offset, ..end })
}

/// Returns whether a replica's link to the primary is up; `None` if the replica cannot report it.
pub(crate) fn is_link_up(
    group: &GroupRow,
    replica: &GroupReplica,
    context: &PollContext<'_>,
) -> Option<bool> {
    if context.relies_on_promises(group, replica) {
        return context.promise(group, replica)?.promise.is_link_up;
    }
    let can_report = replica.session.is_some()
        && context.table.can_report(group, &replica.node)
        && !context.table.is_failing(group, &replica.node, "follow");
    can_report.then_some(!replica.is_link_down)
}

/// What a replica's reception of the log says about its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reception {
    /// It has recently received the log.
    Receiving,
    /// It has not, but it may not have tried.
    Unknown,
    /// It has not, although it was running all the time.
    Stalled { is_link_up: bool },
}

/// The primary's evidence about one replica.
#[derive(Clone, Copy, Debug, Default)]
struct ReplicaEvidence {
    /// The last position that it has reached.
    position: Option<LogPosition>,
    /// When it last received the log.
    received_at: LocalTime,
    /// When it was last unable to report its link.
    silent_at: Option<LocalTime>,
    is_running: bool,
}

#[derive(Debug)]
pub(crate) struct LagMeter {
    promoted_at: LocalTime,
    /// The activity at the last poll.
    pub(crate) activity: WriteActivity,
    /// When this primary last saw a request finish that depends on more of the log.
    pub(crate) last_write_at: Option<LocalTime>,
    /// When this primary last saw its storage complete a write.
    pub(crate) last_stored_at: Option<LocalTime>,
    /// The last time at which this primary had no lease from the ledger.
    pub(crate) unleased_at: Option<LocalTime>,
    /// Positions that cover the writes up to each time.
    history: PositionHistory<LocalTime>,
    /// Set while a write may be missing from `history`. A sample after this call covers it.
    uncovered_at: Option<CallId>,
    /// The next sample covers every write that was acknowledged before this time.
    covered_until: LocalTime,
    /// The end of the primary's log.
    end: Option<LogPosition>,
    evidence: BTreeMap<String, ReplicaEvidence>,
}

impl LagMeter {
    pub(crate) fn new(context: &PollContext<'_>) -> LagMeter {
        LagMeter {
            promoted_at: context.now,
            activity: context.writes.activity(),
            last_write_at: None,
            last_stored_at: None,
            unleased_at: None,
            history: PositionHistory::default(),
            // The log contains the writes of earlier primaries.
            uncovered_at: Some(context.calls.last_call),
            covered_until: context.now,
            end: None,
            evidence: BTreeMap::new(),
        }
    }

    /// Records the writes since the last poll, and the primary's position if it has been read.
    pub(crate) fn observe(
        &mut self,
        group: &GroupRow,
        sample: Option<&PositionSample>,
        read: Option<PendingRead>,
        context: &PollContext<'_>,
    ) {
        let activity = context.writes.activity();
        let previous = std::mem::replace(&mut self.activity, activity);
        if previous.stored != activity.stored {
            self.last_stored_at = Some(context.now);
        }
        if previous.finished != activity.finished {
            self.last_write_at = Some(context.now);
            self.uncovered_at = Some(context.calls.last_call);
        }
        if let Some(sample) = sample
            && let Some(end) = sample.position.log()
        {
            self.end = Some(end);
            if self.uncovered_at.is_some() {
                if group.settings.mode == ReplicationMode::Sync {
                    let awaited = activity.awaited.filter(|last| group.is_in_epoch(*last));
                    let since = self.last_write_at.unwrap_or(context.now);
                    self.record(since, awaited.unwrap_or(end).min(end));
                } else {
                    self.record(sample.issued_at.max(self.covered_until), end);
                }
                self.uncovered_at.take_if(|call| sample.call > *call);
            }
        }
        if let Some(written) = self.all_written() {
            self.record(context.now, written);
        }
        if read.is_some_and(|read| self.uncovered_at <= Some(read.after)) {
            self.covered_until = context.now;
        }
        // Older samples cannot matter, and would make the others less dense.
        self.history.forget_older_than(2 * group.lag_limit(), context.now);
        self.collect_evidence(group, context);
    }

    /// Records that the running replicas, which were all current at the last step, have remained so
    /// until `at`.
    pub(crate) fn extend_reception(&mut self, at: LocalTime) {
        for evidence in self.evidence.values_mut().filter(|evidence| evidence.is_running) {
            evidence.received_at = evidence.received_at.max(at);
        }
    }

    fn record(&mut self, at: LocalTime, written: LogPosition) {
        let (last_at, last) = self.history.last().unwrap_or((at, written));
        self.history.push(at.max(last_at), written.max(last));
    }

    fn collect_evidence(&mut self, group: &GroupRow, context: &PollContext<'_>) {
        let (now, ttl) = (context.now, group.settings.lease_ttl);
        let timeout = group.settings.stall_timeout();
        let is_slow = is_too_slow(context.latency.longest(ttl, now), ttl.min(timeout));
        let lacks_reports = self.unleased_at == Some(now)
            || group.settings.mode == ReplicationMode::Async && is_slow;
        // A host whose gate is closed may be unable to send even keep-alives, as Redis is.
        let is_suspended = self.unleased_at == Some(now) && !self.activity.is_open;
        self.evidence.retain(|node, _| group.others().any(|replica| replica.node == *node));
        for replica in group.others() {
            let new = ReplicaEvidence { received_at: now, ..ReplicaEvidence::default() };
            let evidence = self.evidence.entry(replica.node.clone()).or_insert(new);
            let position = reached(group, replica, context);
            let is_link_up = is_link_up(group, replica, context);
            let has_promises = context.relies_on_promises(group, replica);
            if position > evidence.position || is_link_up == Some(true) && position >= self.end {
                evidence.received_at = now;
            } else if is_suspended || lacks_reports && !has_promises {
                // Without news, the last verdict stands.
                if now - evidence.received_at < timeout {
                    evidence.received_at = now;
                }
            } else if is_link_up == Some(false) && !has_promises {
                let down_since = LocalTime(now.0.saturating_sub(LINK_REPORT_DELAY));
                evidence.received_at = evidence.received_at.min(down_since);
            }
            if is_link_up.is_none() {
                evidence.silent_at = Some(now);
            }
            evidence.position = position.or(evidence.position);
            evidence.is_running = replica.session.is_some();
        }
    }

    /// Returns whether a replica has received the log within the group's stall timeout.
    pub(crate) fn reception(
        &self,
        group: &GroupRow,
        replica: &GroupReplica,
        context: &PollContext<'_>,
    ) -> Reception {
        let timeout = group.settings.stall_timeout();
        if self.stalled_for(replica, context.now) < timeout {
            return Reception::Receiving;
        }
        let silent_at = self.evidence.get(&replica.node).and_then(|evidence| evidence.silent_at);
        match is_link_up(group, replica, context) {
            Some(is_link_up) if silent_at.is_none_or(|at| context.now - at >= timeout) => {
                Reception::Stalled { is_link_up }
            }
            _ => Reception::Unknown,
        }
    }

    /// Returns the end of the primary's log at the last sample.
    pub(crate) fn end(&self) -> Option<LogPosition> {
        self.end
    }

    /// Returns a position that covers the writes before the last sample.
    pub(crate) fn written(&self) -> Option<LogPosition> {
        self.history.last().map(|(_, position)| position)
    }

    /// Like [`LagMeter::written`], but `None` if a write has finished since.
    pub(crate) fn all_written(&self) -> Option<LogPosition> {
        if self.uncovered_at.is_none() { self.written() } else { None }
    }

    /// Returns the time from which the lag of a replica at `position` counts; `None` if it lacks no
    /// write. An `async` group owes a bound on its loss, so its estimate errs on the early side.
    pub(crate) fn behind_since(
        &self,
        group: &GroupRow,
        position: Option<LogPosition>,
    ) -> Option<LocalTime> {
        if group.settings.mode == ReplicationMode::Sync {
            return self.history.behind_since(position);
        }
        if self.all_written().is_some_and(|written| position >= Some(written)) {
            return None;
        }
        Some(self.history.caught_up_at(position).unwrap_or(self.promoted_at))
    }

    /// Returns whether the primary receives no writes, or has stalled before finishing them.
    pub(crate) fn is_idle(&self, group: &GroupRow, now: LocalTime) -> bool {
        !self.activity.is_waiting && self.idle_for(now) >= group.settings.report_interval()
    }

    /// Returns how long storage has completed no write.
    pub(crate) fn idle_for(&self, now: LocalTime) -> Duration {
        now - self.last_stored_at.unwrap_or(self.promoted_at)
    }

    /// Returns how long a replica has been stalled.
    pub(crate) fn stalled_for(&self, replica: &GroupReplica, now: LocalTime) -> Duration {
        let evidence = self.evidence.get(&replica.node);
        evidence.map_or(Duration::ZERO, |evidence| now - evidence.received_at)
    }
}
