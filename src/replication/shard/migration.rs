//! Shard migration. [`MigrationMachine`] drives one migration on the source group's primary.
//!
//! # Problem
//!
//! Shards must move from a source group to a target group without losing an acknowledged write and
//! with only a short write pause. Either group may fail over at any time.
//!
//! # Algorithm
//!
//! The current step is stored in the ledger, so a new source primary resumes the migration.
//! 1. Copy. The host copies the existing data and then streams new writes, while the source keeps
//!    serving.
//! 2. Fence. The *lag* is the age of the oldest write that the target lacks. Once the lag is small
//!    enough, the primary records a *write fence* in the ledger, which pauses writes to the shards.
//!    The host defers new writes to those shards and retries them later. The primary waits for the
//!    writes in flight to finish; this wait is the *grace period*. It then reads its log position,
//!    and waits for the target to confirm that position.
//! 3. Cutover. One ledger operation transfers ownership to the target.
//! 4. Cleanup. Once its replicas have seen the cutover, the source deletes its copy.
//!
//! Each execution of step 2 is one cutover *attempt*, and the attempt's *pause budget* is the
//! longest time for which it may pause writes. If an attempt exceeds its budget, the primary lifts
//! the fence and returns to step 1. The budget doubles every `ATTEMPTS_PER_DOUBLING` attempts, up
//! to `pause_max`. After `MAX_ATTEMPTS` attempts the migration is aborted.
//!
//! # Why it is safe
//! - The position is read after the grace period, so it covers every write that the source has
//!   acknowledged.
//! - A cutover carries its attempt number. Lifting the fence increments the attempt number, so a
//!   delayed cutover cannot apply after writes have resumed.
//! - A cutover carries the epochs of both primaries. The ledger rejects the cutover if either epoch
//!   has changed.
//! - The ledger accepts a cutover only if every replica of the target has the data.
//! - A new source primary sees the fence before it opens its gate. The new primary lifts the fence
//!   instead of completing its predecessor's attempt.
//! - The target rejects copied data from a deposed source primary
//!   (`ReplicationDriver::begin_import`).
//! - A write to all shards of a group, such as `FLUSHALL`, is rejected in both groups from the
//!   start of the migration until the cutover. Both primaries wait for a grace period before the
//!   copy, so any earlier write of that kind has finished.
//! - The target's primary acknowledges the fence before the cutover, and from then on defers
//!   requests for the shards instead of redirecting them to the source. A client is therefore never
//!   redirected back and forth between the two groups.

use std::time::Duration;

use super::cleanup::droppable;
use crate::base::{Error, LedgerTime, LocalTime, Status, Token};
use crate::ledger::replication::{
    AbortReason, GroupId, GroupReplica, GroupRow, LogPosition, Migration, MigrationKind,
    MigrationOp, MigrationOutcome, MigrationStep, PositionHistory, PrimaryOp, ReplicationOutcome,
    ReplicationRejection, ShardRange,
};
use crate::replication::calls::{CallCompletion, CallPacer};
use crate::replication::command::{
    CallId, CallResult, CopyOutcome, CopyProgress, DriverCommand, HostCall, MigrationEvent,
    MigrationNotice, ShardCopy,
};
use crate::replication::context::{PollContext, truncate_note};
use crate::replication::options::ReplicationOptions;

/// Interval between `copy_poll` callbacks while the existing data is being copied.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between `copy_poll` callbacks once the existing data has been copied and the lag is at
/// most `pause_max`. This is the resolution of the measured lag.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A lag up to this value always allows a fence, however short the pause budget is.
const MIN_ALLOWED_LAG: Duration = LAG_POLL_INTERVAL.saturating_mul(3);
/// Minimum interval between progress updates in the ledger.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Number of consecutive polls that must find the lag small enough before fencing.
const CAUGHT_UP_POLLS: u32 = 3;
/// If the lag has not reached a new minimum for this long, fence anyway, provided that the lag is
/// at most `pause_max`.
const LAG_PLATEAU: Duration = Duration::from_secs(3);
/// Number of failed cutover attempts after which the migration is aborted with `PauseExceeded`.
const MAX_ATTEMPTS: u32 = 12;
/// The pause budget doubles after this many attempts.
const ATTEMPTS_PER_DOUBLING: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MigrationCall {
    /// The grace period before the copy starts.
    InitialGrace,
    /// Reads the source's position. Comparing the next `copy_poll` result with that position gives
    /// the lag.
    Sample,
    Begin,
    Poll,
    Grace,
    Position,
    Finish,
    Propose,
    End,
    Drop,
}

/// Next stage of a cutover attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FenceStage {
    /// Wait for the writes that started before the fence.
    Grace,
    /// Read the log position that the target must reach.
    Position,
    /// Wait for the target to confirm this offset.
    Finish(u64),
    /// Propose the cutover. The target has all writes up to this offset.
    Cutover(u64),
    /// Lift the fence, so that writes resume.
    Unfence,
}

/// One cutover attempt, during which the shards are fenced.
#[derive(Clone, Copy, Debug)]
struct FenceAttempt {
    number: u32,
    /// Start of the write pause.
    started_at: LocalTime,
    stage: FenceStage,
}

/// Tracks a copy in progress.
#[derive(Debug)]
struct CopyTracker {
    copy: ShardCopy,
    /// True once the host has started the copy.
    is_started: bool,
    progress: CopyProgress,
    /// Samples of the source's log offset, taken after the existing data has been copied.
    history: PositionHistory<LocalTime>,
    /// True if the source's position has been read for the next poll.
    is_sampled: bool,
    /// The lag at the last poll; `None` while the existing data is being copied.
    lag: Option<Duration>,
    /// True if `should_fence` has not evaluated the last poll result yet.
    has_new_lag: bool,
    /// The lowest lag so far, and the time at which it was measured.
    min_lag: Option<(Duration, LocalTime)>,
    /// True if the copy has advanced since the last progress update in the ledger.
    has_advanced: bool,
    /// Number of consecutive polls that found the lag small enough.
    caught_up_polls: u32,
}

impl CopyTracker {
    fn new(copy: ShardCopy) -> CopyTracker {
        CopyTracker {
            copy,
            is_started: false,
            progress: CopyProgress::default(),
            history: PositionHistory::default(),
            is_sampled: false,
            lag: None,
            has_new_lag: false,
            min_lag: None,
            has_advanced: false,
            caught_up_polls: 0,
        }
    }

    fn on_progress(&mut self, progress: CopyProgress, now: LocalTime) {
        let reached = progress.offset.map(|offset| LogPosition { epoch: 0, offset });
        let since = self.history.caught_up_at(reached).or(self.history.behind_since(reached));
        self.lag = reached.and(since).map(|since| now - since);
        self.has_advanced |= progress.copied > self.progress.copied;
        // Until the target has reached one of the sampled source offsets, the lag is only a lower
        // bound.
        let is_measured = self.history.caught_up_at(reached).is_some();
        if is_measured
            && let Some(lag) = self.lag
            && self.min_lag.is_none_or(|(min, _)| lag < min)
        {
            self.min_lag = Some((lag, now));
            self.has_advanced = true;
        }
        self.progress = progress;
        self.has_new_lag = is_measured;
        self.is_sampled = false;
    }

    /// Evaluates the last poll result. Returns whether to fence the shards now, given a pause
    /// budget of `budget` for copying the remaining writes.
    fn should_fence(
        &mut self,
        budget: Duration,
        options: &ReplicationOptions,
        now: LocalTime,
    ) -> bool {
        if !std::mem::take(&mut self.has_new_lag) || !self.progress.reachable {
            return false;
        }
        let Some(lag) = self.lag else { return false };
        let mut allowed = budget.max(MIN_ALLOWED_LAG);
        if self.min_lag.is_some_and(|(_, at)| now - at >= LAG_PLATEAU) {
            allowed = allowed.max(options.max_pause());
        }
        let is_caught_up = lag <= allowed;
        self.caught_up_polls = if is_caught_up { self.caught_up_polls + 1 } else { 0 };
        let should_fence = self.caught_up_polls >= CAUGHT_UP_POLLS;
        if should_fence {
            self.caught_up_polls = 0;
        }
        should_fence
    }

    /// Describes the state of the copy for operators.
    fn describe(&self) -> String {
        match self.lag {
            Some(lag) => format!("the target lags by {} ms", lag.as_millis()),
            None => format!("copied {} of {}", self.progress.copied, self.progress.total),
        }
    }
}

#[derive(Debug)]
pub(crate) struct MigrationMachine {
    id: u64,
    /// ID of the source group.
    pub(crate) group: GroupId,
    pub(crate) pacer: CallPacer<MigrationCall>,
    /// Epoch under which this node drives the migration.
    epoch: Token,
    /// False if the migration was inherited from another primary and the `Resumed` event has not
    /// been reported yet.
    resume_reported: bool,
    /// True once an inconsistency in the migration's row has been logged.
    fault_logged: bool,
    /// Latest ledger time at which the migration was still waiting for earlier migrations.
    queued_at: Option<LedgerTime>,
    /// True once the writes that were in flight when the migration appeared have finished.
    is_grace_over: bool,
    copy: Option<CopyTracker>,
    /// Time of the next poll.
    next_poll: LocalTime,
    /// Earliest time of the next progress update in the ledger.
    next_progress: LocalTime,
    /// Time since which the copy has been blocked. A copy is blocked if the target is unreachable,
    /// if the target has no primary, or if the host rejects the copy.
    blocked_since: Option<LocalTime>,
    /// True if the last failed copy call was a rejection rather than a timeout or an outage.
    is_rejected: bool,
    fence: Option<FenceAttempt>,
    /// True once the source has deleted its copy.
    dropped: bool,
    /// Note to attach to the next proposal.
    note: String,
    is_done: bool,
}

impl MigrationMachine {
    pub(crate) fn new(row: &Migration, epoch: Token) -> MigrationMachine {
        MigrationMachine {
            id: row.id,
            group: row.group(),
            pacer: CallPacer::default(),
            epoch,
            resume_reported: row.primary_epoch.is_none_or(|last| last == epoch),
            fault_logged: false,
            queued_at: None,
            is_grace_over: false,
            copy: None,
            next_poll: LocalTime::default(),
            next_progress: LocalTime::default(),
            blocked_since: None,
            is_rejected: false,
            fence: None,
            dropped: false,
            note: String::new(),
            is_done: false,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        let Some((kind, result)) = self.pacer.complete(call, completion, now) else { return };
        match (kind, result) {
            (_, CallResult::Failed(error)) => self.on_failure(kind, &error, now),
            (MigrationCall::InitialGrace, _) => self.is_grace_over = true,
            (MigrationCall::Sample | MigrationCall::Position, CallResult::Position(report)) => {
                let position = report.position;
                match position.log() {
                    Some(log) if kind == MigrationCall::Position => {
                        self.set_stage(FenceStage::Finish(log.offset));
                    }
                    Some(log) => {
                        if let Some(tracker) = &mut self.copy {
                            tracker.history.push(now, LogPosition { epoch: 0, ..log });
                            tracker.is_sampled = true;
                        }
                    }
                    None => {
                        let message = format!("the source's position is \"{position}\"");
                        self.on_failure(kind, &Error::new(Status::Unavailable, message), now);
                    }
                }
            }
            (MigrationCall::Begin, _) => {
                self.next_poll = now;
                if let Some(tracker) = &mut self.copy {
                    tracker.is_started = true;
                }
            }
            (MigrationCall::Poll, CallResult::Copy(progress)) => {
                if progress.reachable {
                    self.blocked_since = None;
                } else {
                    self.blocked_since.get_or_insert(now);
                }
                if let Some(tracker) = &mut self.copy {
                    tracker.on_progress(progress, now);
                }
            }
            (MigrationCall::Grace, _) => self.set_stage(FenceStage::Position),
            (MigrationCall::Finish, _) => {
                if let Some(FenceAttempt { stage: FenceStage::Finish(position), .. }) = self.fence {
                    self.set_stage(FenceStage::Cutover(position));
                }
            }
            (
                MigrationCall::Propose,
                CallResult::Submitted(ReplicationOutcome::Rejected(
                    ReplicationRejection::NotPrimary { .. },
                )),
            ) if self.is_cutting_over() => {
                self.note = "the target's primary changed".to_owned();
                self.pacer.retry_at = now;
                self.set_stage(FenceStage::Unfence);
            }
            (
                MigrationCall::Propose,
                CallResult::Submitted(ReplicationOutcome::Rejected(
                    ReplicationRejection::DegradedTarget,
                )),
            ) => {
                self.note = "a replica of the target is down or behind".to_owned();
                self.pacer.retry_at = now;
                self.next_poll = now + LAG_PLATEAU;
                self.set_stage(FenceStage::Unfence);
            }
            (MigrationCall::End, _) => self.copy = None,
            (MigrationCall::Drop, _) => self.dropped = true,
            _ => {}
        }
    }

    fn on_failure(&mut self, kind: MigrationCall, error: &Error, now: LocalTime) {
        let is_transient = matches!(error.status(), Status::Timeout | Status::Unavailable);
        match kind {
            MigrationCall::Begin | MigrationCall::Poll => {
                self.note = error.message().to_owned();
                self.is_rejected = !is_transient;
                self.blocked_since.get_or_insert(now);
                if let Some(tracker) = &mut self.copy {
                    tracker.is_started = false;
                    tracker.caught_up_polls = 0;
                }
            }
            MigrationCall::Grace | MigrationCall::Position | MigrationCall::Finish => {
                let started_at = self.fence.map_or(now, |fence| fence.started_at);
                let spent = (now - started_at).as_millis();
                self.note = match (kind, &self.copy) {
                    (MigrationCall::Grace, _) if is_transient => {
                        format!("a write in flight took longer than {spent} ms")
                    }
                    (MigrationCall::Finish, Some(tracker)) if is_transient => {
                        format!(
                            "copying the final writes took longer than {spent} ms: {}",
                            tracker.describe()
                        )
                    }
                    _ => error.message().to_owned(),
                };
                // Writes are paused, so skip the backoff.
                self.pacer.retry_at = now;
                self.set_stage(FenceStage::Unfence);
            }
            MigrationCall::InitialGrace
            | MigrationCall::Sample
            | MigrationCall::Propose
            | MigrationCall::End
            | MigrationCall::Drop => {}
        }
    }

    fn is_cutting_over(&self) -> bool {
        matches!(self.fence, Some(FenceAttempt { stage: FenceStage::Cutover(_), .. }))
    }

    fn set_stage(&mut self, stage: FenceStage) {
        if let Some(fence) = &mut self.fence {
            fence.stage = stage;
        }
    }

    fn propose(&mut self, op: PrimaryOp, context: &mut PollContext<'_>) {
        let group = context.table.group_name(self.group);
        context.propose(&mut self.pacer, MigrationCall::Propose, group, self.epoch, op);
    }

    fn advance(&mut self, step: MigrationOp, context: &mut PollContext<'_>) {
        self.propose(PrimaryOp::Migrate { id: self.id, step }, context);
    }

    fn abort(&mut self, reason: AbortReason, context: &mut PollContext<'_>) {
        let note = truncate_note(std::mem::take(&mut self.note));
        self.propose(PrimaryOp::Abort { id: self.id, reason, note }, context);
    }

    fn report(&self, event: MigrationEvent, note: Option<&str>, context: &mut PollContext<'_>) {
        let notice = MigrationNotice { id: self.id, event, note: note.map(str::to_owned) };
        context.commands.push(DriverCommand::Report(notice));
    }

    /// Issues the next call. `primary_epoch` is this node's epoch if it is the source's primary.
    pub(crate) fn step(&mut self, primary_epoch: Option<Token>, context: &mut PollContext<'_>) {
        let table = context.table;
        let row = table.migrations.get(&self.id);
        let must_stop =
            primary_epoch != Some(self.epoch) || row.is_none_or(|row| !row.is_abortable());
        if must_stop && self.end_copy(context) {
            return;
        }
        let (Some(row), Some(epoch)) = (row, primary_epoch) else {
            return self.complete(primary_epoch, context);
        };
        if epoch != self.epoch {
            *self = MigrationMachine::new(row, epoch);
        }
        let MigrationKind::Shards { ranges, to, .. } = &row.kind else { return };
        if let Some(fault) = table.inconsistency(row) {
            // Leave the migration untouched. `may_start` ignores an inconsistent migration, so
            // later migrations are not blocked.
            self.pacer.retry_at = context.now + PROGRESS_INTERVAL;
            if !std::mem::replace(&mut self.fault_logged, true) {
                tracing::error!(fault, "cannot continue a migration");
            }
            return;
        }
        if !std::mem::replace(&mut self.resume_reported, true) {
            self.report(MigrationEvent::Resumed(row.step), None, context);
        }
        match row.step {
            MigrationStep::Copy => {
                self.fence = None;
                self.step_copy(row, ranges, *to, context);
            }
            MigrationStep::Fence => self.step_fence(row, context),
            _ => self.step_cleanup(row, ranges, context),
        }
    }

    /// Calls the host's `copy_end` callback. Returns false if no copy is in progress.
    fn end_copy(&mut self, context: &mut PollContext<'_>) -> bool {
        let Some(tracker) = &self.copy else { return false };
        let table = context.table;
        let finished = table.finished_migration(self.id);
        let outcome = match (table.migrations.get(&self.id), finished.map(|f| f.end)) {
            (Some(row), _) if !row.is_abortable() => CopyOutcome::Completed,
            (None, Some(MigrationOutcome::Done)) => CopyOutcome::Completed,
            (None, Some(MigrationOutcome::Aborted(_))) => CopyOutcome::Aborted,
            _ => CopyOutcome::Interrupted,
        };
        let call = HostCall::CopyEnd(tracker.copy.clone(), outcome);
        context.call_host(&mut self.pacer, MigrationCall::End, call);
        true
    }

    /// Stops the state machine after the migration has finished or the lease has been lost.
    fn complete(&mut self, primary_epoch: Option<Token>, context: &mut PollContext<'_>) {
        self.is_done = true;
        if primary_epoch != Some(self.epoch) {
            // The next primary resumes the migration and reports its outcome.
            return;
        }
        let finished = context.table.finished_migration(self.id);
        match finished.map(|finished| (finished.end, finished.row.note.as_deref())) {
            Some((MigrationOutcome::Aborted(reason), note)) => {
                self.report(MigrationEvent::Aborted(reason), note, context);
            }
            _ => self.report(MigrationEvent::CleanedUp, None, context),
        }
    }

    /// Returns whether this migration may start copying. The `copies` option limits the concurrent
    /// copies out of the source group, and also those into the target group. An earlier migration
    /// counts towards these limits until its cutover, unless its row is inconsistent or its source
    /// has no primary.
    fn may_start(&self, to: GroupId, context: &PollContext<'_>) -> bool {
        let table = context.table;
        let earlier = table.migrations.range(..self.id).map(|(_, row)| row);
        let earlier =
            earlier.filter(|row| matches!(row.step, MigrationStep::Copy | MigrationStep::Fence));
        let is_driven = |row: &Migration| {
            context.primaries.contains_key(table.group_name(row.group()))
                && table.inconsistency(row).is_none()
        };
        let mut same_source = 0;
        let mut same_target = 0;
        for row in earlier {
            let source = row.group() == self.group;
            let target = matches!(row.kind, MigrationKind::Shards { to: other, .. } if other == to);
            if (source || target) && is_driven(row) {
                same_source += usize::from(source);
                same_target += usize::from(target);
            }
            if same_source.max(same_target) >= context.options.copies {
                return false;
            }
        }
        true
    }

    /// Aborts the migration if it has exhausted its attempts, or has been stalled or blocked for
    /// too long. Returns whether it proposed the abort.
    fn abort_if_exhausted(
        &mut self,
        row: &Migration,
        to: GroupId,
        context: &mut PollContext<'_>,
    ) -> bool {
        let options = context.options;
        let idle = context.clock - row.progress_at;
        let blocked = self.blocked_since.map_or(Duration::ZERO, |since| context.now - since);
        let reason = if row.attempt >= MAX_ATTEMPTS {
            let max_pause = pause_budget(row, options).as_millis();
            self.note = format!(
                "{MAX_ATTEMPTS} cutover attempts failed, the last with a {max_pause} ms \
                     pause budget: {}",
                row.note.as_deref().unwrap_or("no reason was recorded")
            );
            AbortReason::PauseExceeded
        } else if idle >= options.abort_after && !is_fully_replicated(to, context) {
            self.note = format!("no progress for {} s: the target is degraded", idle.as_secs());
            AbortReason::Stalled
        } else if idle >= options.abort_after {
            let tracker = self.copy.as_ref();
            let state =
                tracker.map_or_else(String::new, |tracker| format!(": {}", tracker.describe()));
            self.note = format!("no progress for {} s{state}", idle.as_secs());
            // A known lag means that the existing data has been copied. The lack of progress then
            // means that new writes arrive faster than they are copied.
            if tracker.is_some_and(|tracker| tracker.lag.is_some()) {
                AbortReason::PauseExceeded
            } else {
                AbortReason::Stalled
            }
        } else if blocked >= options.unreachable {
            let name = context.table.group_name(to);
            let elapsed_s = blocked.as_secs();
            if self.is_rejected {
                self.note = format!("the host rejected the copy for {elapsed_s} s: {}", self.note);
                AbortReason::Rejected
            } else {
                self.note = format!("group {name} was unreachable for {elapsed_s} s");
                AbortReason::Unreachable
            }
        } else {
            return false;
        };
        self.abort(reason, context);
        true
    }

    fn step_copy(
        &mut self,
        row: &Migration,
        ranges: &[ShardRange],
        to: GroupId,
        context: &mut PollContext<'_>,
    ) {
        let now = context.now;
        let options = context.options;
        context.wake_at(now + POLL_INTERVAL);
        if !self.may_start(to, context) {
            self.queued_at = Some(context.clock);
            return;
        }
        if self.queued_at.is_some_and(|queued_at| row.progress_at < queued_at) {
            // Time spent in the queue is not a stall, so reset the stall timer.
            return self
                .advance(MigrationOp::Progress { copied: row.copied, total: row.total }, context);
        }
        if self.abort_if_exhausted(row, to, context) {
            return;
        }
        if !self.is_grace_over {
            let group = context.table.group_name(self.group);
            let kind = MigrationCall::InitialGrace;
            let timeout = options.callback_timeout;
            return context.wait_grace_period(&mut self.pacer, kind, group, timeout);
        }
        let Some(primary) = context.primaries.get(context.table.group_name(to)) else {
            self.blocked_since.get_or_insert(now);
            return;
        };
        let tracker = match &mut self.copy {
            Some(tracker) if tracker.is_started && tracker.copy.target_epoch == primary.epoch => {
                tracker
            }
            _ => {
                let copy = ShardCopy {
                    id: self.id,
                    ranges: ranges.to_vec(),
                    from: context.table.group_name(self.group).to_owned(),
                    epoch: self.epoch,
                    to: context.table.group_name(to).to_owned(),
                    target: primary.node.clone(),
                    address: context
                        .table
                        .groups
                        .get(&to)
                        .map_or("", |row| context.table.address(row, &primary.node))
                        .to_owned(),
                    target_epoch: primary.epoch,
                };
                let existing = self.copy.take().filter(|t| t.copy.target_epoch == primary.epoch);
                self.copy = Some(existing.unwrap_or_else(|| CopyTracker::new(copy.clone())));
                return context.call_host(
                    &mut self.pacer,
                    MigrationCall::Begin,
                    HostCall::CopyBegin(copy),
                );
            }
        };
        if tracker.should_fence(pause_budget(row, options), options, now)
            && is_fully_replicated(to, context)
        {
            return self.advance(MigrationOp::Fence { attempt: row.attempt }, context);
        }
        if now >= self.next_progress && std::mem::take(&mut tracker.has_advanced) {
            self.next_progress = now + PROGRESS_INTERVAL;
            let CopyProgress { copied, total, .. } = tracker.progress;
            return self.advance(MigrationOp::Progress { copied, total }, context);
        }
        if now < self.next_poll {
            return context.wake_at(self.next_poll);
        }
        let is_streaming = tracker.progress.offset.is_some();
        if is_streaming && !tracker.is_sampled {
            let call = HostCall::Position { group: Some(tracker.copy.from.clone()) };
            return context.call_host(&mut self.pacer, MigrationCall::Sample, call);
        }
        // Poll less often while the copy is far behind, because the lag need not be precise then.
        let is_close = tracker.lag.is_none_or(|lag| lag <= options.max_pause());
        let is_fast = is_streaming && is_close;
        self.next_poll = now + if is_fast { LAG_POLL_INTERVAL } else { POLL_INTERVAL };
        let call = HostCall::CopyPoll(tracker.copy.clone());
        context.call_host(&mut self.pacer, MigrationCall::Poll, call);
    }

    /// Runs the next stage of a cutover attempt.
    fn step_fence(&mut self, row: &Migration, context: &mut PollContext<'_>) {
        let attempt = row.attempt;
        let now = context.now;
        let existing = self.fence.filter(|fence| fence.number == attempt);
        let mut fence = existing.unwrap_or(FenceAttempt {
            number: attempt,
            started_at: now,
            stage: FenceStage::Grace,
        });
        let budget = pause_budget(row, context.options);
        let spent = now - fence.started_at;
        let copy = self.copy.as_ref().map(|tracker| &tracker.copy);
        let is_acknowledged = copy.is_some_and(|copy| Some(copy.target_epoch) == row.target_epoch);
        // If all that remains is to propose the cutover, do so even if the pause budget is
        // exhausted. Lifting the fence would be no faster: it also takes one ledger operation.
        let is_last_step = matches!(fence.stage, FenceStage::Cutover(_)) && is_acknowledged;
        let copy = match copy {
            Some(copy)
                if row.primary_epoch == Some(self.epoch) && (spent < budget || is_last_step) =>
            {
                copy
            }
            // The fence was set by a previous primary, or the pause budget is exhausted.
            _ => {
                fence.stage = FenceStage::Unfence;
                self.fence = Some(fence);
                return self.unfence(row, context);
            }
        };
        self.fence = Some(fence);
        let timeout = budget.saturating_sub(spent);
        context.wake_at(now + timeout);
        match fence.stage {
            FenceStage::Grace => {
                let kind = MigrationCall::Grace;
                context.wait_grace_period(&mut self.pacer, kind, &copy.from, timeout);
            }
            FenceStage::Position => {
                let call = HostCall::Position { group: Some(copy.from.clone()) };
                context.call_host_within(&mut self.pacer, MigrationCall::Position, call, timeout);
            }
            FenceStage::Finish(offset) => {
                let call = HostCall::CopyFinish { copy: copy.clone(), offset };
                context.call_host_within(&mut self.pacer, MigrationCall::Finish, call, timeout);
            }
            FenceStage::Cutover(_) if !is_acknowledged => {}
            FenceStage::Cutover(position) => {
                let target_epoch = copy.target_epoch;
                let pause = spent;
                self.advance(
                    MigrationOp::Cutover { attempt, target_epoch, position, pause },
                    context,
                );
            }
            FenceStage::Unfence => self.unfence(row, context),
        }
    }

    fn unfence(&mut self, row: &Migration, context: &mut PollContext<'_>) {
        let note = match std::mem::take(&mut self.note) {
            _ if row.primary_epoch != Some(self.epoch) => "the source's primary changed".to_owned(),
            note if note.is_empty() => {
                let state = self.copy.as_ref().map(CopyTracker::describe).unwrap_or_default();
                format!("the target did not confirm the final writes in time: {state}")
            }
            note => truncate_note(note),
        };
        self.advance(MigrationOp::Unfence { attempt: row.attempt, note }, context);
    }

    /// Deletes the source's copy after the cutover.
    fn step_cleanup(
        &mut self,
        row: &Migration,
        ranges: &[ShardRange],
        context: &mut PollContext<'_>,
    ) {
        if self.dropped {
            return self.advance(MigrationOp::CleanupDone, context);
        }
        let table = context.table;
        let Some(group) = table.groups.get(&self.group) else { return };
        // Wait until the replicas have seen the cutover. The deletion reaches them through the log,
        // and a replica whose routing table predates the cutover would serve the shards as empty.
        let progress = context.progress(group, Some(row.rev));
        let has_seen = |replica: &GroupReplica| {
            let report = progress.and_then(|progress| progress.replicas.get(&replica.node));
            replica.node == context.name
                || replica.session.is_none()
                || report.is_some_and(|report| report.seen_rev >= row.rev)
                // A process with no reported position has not caught up since it started. It serves
                // no reads, so it need not see the cutover.
                || progress.is_some_and(|progress| progress.position(&replica.node).is_none())
        };
        if !group.replicas.iter().all(has_seen) {
            context.request_progress(group);
            let waited = context.clock - row.progress_at;
            let backoff = (waited / 4).clamp(LAG_POLL_INTERVAL, PROGRESS_INTERVAL);
            self.pacer.retry_at = context.now + backoff;
            return context.wake_at(self.pacer.retry_at);
        }
        let ranges = droppable(table, self.group, ranges);
        if ranges.is_empty() {
            return self.advance(MigrationOp::CleanupDone, context);
        }
        context.drop_shards(&mut self.pacer, MigrationCall::Drop, &group.name, ranges);
    }
}

fn is_fully_replicated(group: GroupId, context: &PollContext<'_>) -> bool {
    context.table.groups.get(&group).is_some_and(GroupRow::is_fully_replicated)
}

/// Returns the pause budget of the current cutover attempt.
fn pause_budget(row: &Migration, options: &ReplicationOptions) -> Duration {
    let first = row.max_pause.unwrap_or(options.pause);
    let doublings = (row.attempt / ATTEMPTS_PER_DOUBLING).min(16);
    first.saturating_mul(1 << doublings).min(options.max_pause().max(first))
}
