//! [`LagMeter`]: how far each replica is behind its primary.
//!
//! A replica's *lag* is the age of the oldest client write that it lacks. The age counts from the
//! write's acknowledgement or, in `sync` mode, from when it began to wait. Hosts also write
//! keep-alive records, which nobody would miss. So a sample of the primary's position counts only
//! if a write has finished since the previous sample. A missing sample or report makes the lag of
//! an `async` group look larger, never smaller.
//!
//! A replica is *stalled* while it lacks any record and does not advance.

use std::collections::BTreeMap;
use std::time::Duration;

use super::acks::WriteActivity;
use super::sampler::{PendingRead, PositionSample};
use crate::base::LocalTime;
use crate::ledger::replication::{
    GroupReplica, GroupRow, LogPosition, PositionHistory, PromiseUse, ReplicaPosition,
    ReplicationMode,
};
use crate::replication::command::CallId;
use crate::replication::context::PollContext;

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
        ReplicationMode::Sync => {
            context.writes.confirmed(&group.name, context.table.host(group, &replica.node)?.id)
        }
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

/// The position at which a replica is stalled.
#[derive(Clone, Copy, Debug)]
struct ReplicaStall {
    position: Option<LogPosition>,
    since: LocalTime,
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
    stalls: BTreeMap<String, ReplicaStall>,
}

impl LagMeter {
    pub(crate) fn new(group: &GroupRow, context: &PollContext<'_>) -> LagMeter {
        LagMeter {
            promoted_at: context.now,
            activity: context.writes.activity(&group.name),
            last_write_at: None,
            last_stored_at: None,
            unleased_at: None,
            history: PositionHistory::default(),
            // The log contains the writes of earlier primaries.
            uncovered_at: Some(context.calls.last_call),
            covered_until: context.now,
            end: None,
            stalls: BTreeMap::new(),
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
        let activity = context.writes.activity(&group.name);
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
        self.update_stalls(group, context);
    }

    fn record(&mut self, at: LocalTime, written: LogPosition) {
        let (last_at, last) = self.history.last().unwrap_or((at, written));
        self.history.push(at.max(last_at), written.max(last));
    }

    fn update_stalls(&mut self, group: &GroupRow, context: &PollContext<'_>) {
        let mut old = std::mem::take(&mut self.stalls);
        for replica in group.others().filter(|replica| context.is_running(group, replica)) {
            // Without the ledger, a replica that sends no promises may only seem to stall.
            if self.unleased_at == Some(context.now) && !context.relies_on_promises(group, replica)
            {
                continue;
            }
            let position = reached(group, replica, context);
            if position < self.end || replica.is_link_down {
                let unchanged =
                    old.remove(&replica.node).filter(|stall| stall.position == position);
                let stall = unchanged.unwrap_or(ReplicaStall { position, since: context.now });
                self.stalls.insert(replica.node.clone(), stall);
            }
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

    /// Returns how long a replica has been stalled, or has reported that its link is down.
    pub(crate) fn stalled_for(&self, replica: &GroupReplica, now: LocalTime) -> Duration {
        self.stalls.get(&replica.node).map_or(Duration::ZERO, |stall| now - stall.since)
    }
}
