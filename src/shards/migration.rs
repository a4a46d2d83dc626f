//! Shard migration. [`MigrationMachine`] drives one migration on the source group's primary.
//!
//! # Problem
//!
//! A *group* is a set of replicas that store the same shards. Shards must move from a source group
//! to a target group without losing an acknowledged write and with only a short write pause. Either
//! group may fail over at any time.
//!
//! # Algorithm
//!
//! The current step is stored in the ledger, so a new source primary resumes the migration.
//! 1. Copy. The host copies the data and then streams new writes, while the source keeps serving.
//! 2. Fence. Once the lag (the bytes that the target has not received yet) is small enough, the
//!    primary records a write fence in the ledger, and new writes to the shards are parked (held
//!    for a later retry). The primary waits for the writes in flight to finish; this wait is the
//!    *grace period*. It then reads its log position, and waits for the target to acknowledge that
//!    position.
//! 3. Cutover. One ledger operation transfers ownership to the target.
//! 4. Cleanup. The source deletes its copy.
//!
//! Each execution of step 2 is one cutover *attempt*, and its *pause budget* is the longest time
//! for which it may pause writes. If an attempt exceeds its budget, the primary lifts the fence and
//! returns to step 1. The budget doubles every `ATTEMPTS_PER_DOUBLING` attempts, up to
//! `pause_max_ms`. After `MAX_ATTEMPTS` attempts the migration is aborted.
//!
//! # Why it is safe
//! - The position is read after the grace period, so it covers every write that the source has
//!   acknowledged.
//! - A cutover names its attempt. Lifting the fence increments the attempt number, so a delayed
//!   cutover cannot apply after writes have resumed.
//! - A cutover names the epochs of both primaries, and the ledger rejects it if either has changed.
//! - A new source primary sees the fence before it opens its gate. It lifts the fence instead of
//!   completing its predecessor's attempt.
//! - The target rejects copied data from a deposed source primary (`ShardDriver::may_copy`).

use super::command::{
    CallId, CallResult, CopyProgress, DriverCommand, HostCall, MigrationEvent, MigrationNotice,
    ShardCopy,
};
use super::driver::{CallPacer, PollContext, truncate_note};
use super::options::ShardOptions;
use crate::base::mutant::mutant;
use crate::base::{Error, Status, Token};
use crate::ledger::routes::{
    AbortReason, Migration, MigrationKind, MigrationOutcome, MigrationStep, PrimaryOp,
    RouteOutcome, RouteRejection, ShardRange,
};

/// Interval between polls of a copy's progress.
const POLL_INTERVAL_US: u64 = 200_000;
/// Minimum interval between progress updates in the ledger.
const PROGRESS_INTERVAL_US: u64 = 10_000_000;
/// Backoff after a failed call.
const RETRY_US: u64 = 200_000;
/// Number of consecutive polls that must find the lag small enough before fencing.
const CAUGHT_UP_POLLS: u32 = 3;
/// If the lag has not reached a new minimum for this long, fence anyway, provided that the
/// remainder can be copied within the maximum pause.
const LAG_PLATEAU_US: u64 = 30_000_000;
/// Number of failed cutover attempts after which the migration is aborted with `PauseExceeded`.
const MAX_ATTEMPTS: u32 = 12;
/// The pause budget doubles after this many attempts.
const ATTEMPTS_PER_DOUBLING: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MigrationCall {
    Begin,
    Poll,
    Grace,
    Position,
    Finish,
    Propose,
    Cancel,
    Drop,
}

/// Next stage of a cutover attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FenceStage {
    /// Wait for the writes that started before the fence.
    Grace,
    /// Read the log position that the target must reach.
    Position,
    /// Wait for the target to acknowledge this position.
    Finish(u64),
    /// Propose the cutover. The target has all writes up to this position.
    Cutover(u64),
    /// Lift the fence, so that writes resume.
    Unfence,
    /// Abort the migration, because this node cannot determine when its writes have finished.
    Abort,
}

impl FenceStage {
    /// Returns whether the attempt proceeds even if its pause budget is exhausted. At these stages
    /// only one ledger operation remains, and lifting the fence would take one too.
    fn ignores_budget(self) -> bool {
        matches!(self, FenceStage::Cutover(_) | FenceStage::Abort)
    }
}

/// One cutover attempt, during which the shards are fenced.
#[derive(Clone, Copy, Debug)]
struct FenceAttempt {
    number: u32,
    /// Start of the write pause.
    started_us: u64,
    stage: FenceStage,
}

/// Tracks a copy in progress.
#[derive(Debug)]
struct CopyTracker {
    copy: ShardCopy,
    /// True once the host has started the copy.
    is_started: bool,
    progress: CopyProgress,
    /// Time of the last poll result; 0 before the first.
    polled_us: u64,
    /// True if `should_fence` has not evaluated the last poll result yet.
    has_new_sample: bool,
    /// Peak throughput so far, in bytes/s.
    peak_rate: u64,
    /// The poll result with the lowest lag so far, and its time in microseconds.
    min_lag: (CopyProgress, u64),
    /// True if the lag has reached a new minimum since the last progress update in the ledger.
    lag_improved: bool,
    /// Number of consecutive polls that found the lag small enough.
    caught_up_polls: u32,
}

impl CopyTracker {
    fn new(copy: ShardCopy) -> CopyTracker {
        CopyTracker {
            copy,
            is_started: false,
            progress: CopyProgress::default(),
            polled_us: 0,
            has_new_sample: false,
            peak_rate: 0,
            min_lag: (CopyProgress { lag: u64::MAX, ..CopyProgress::default() }, 0),
            lag_improved: false,
            caught_up_polls: 0,
        }
    }

    fn on_progress(&mut self, progress: CopyProgress, now_us: u64) {
        if self.polled_us != 0 {
            let copied = progress.done.saturating_sub(self.progress.done);
            let elapsed_us = now_us.saturating_sub(self.polled_us).max(1);
            self.peak_rate = self.peak_rate.max(copied.saturating_mul(1_000_000) / elapsed_us);
        }
        if progress.lag < self.min_lag.0.lag {
            (self.min_lag, self.lag_improved) = ((progress, now_us), true);
        }
        (self.progress, self.polled_us, self.has_new_sample) = (progress, now_us, true);
    }

    /// Estimates the time to copy the remaining lag at peak throughput; 0 if throughput is unknown.
    fn remaining_ms(&self) -> u64 {
        self.progress.lag.saturating_mul(1_000).checked_div(self.peak_rate).unwrap_or(0)
    }

    /// Evaluates the last poll result. Returns whether to fence the shards now, given a pause
    /// budget of `budget_ms` for copying the remaining writes.
    fn should_fence(&mut self, budget_ms: u64, options: &ShardOptions, now_us: u64) -> bool {
        if !std::mem::take(&mut self.has_new_sample) || !self.progress.reachable {
            return false;
        }
        let (lag, remaining_ms) = (self.progress.lag, self.remaining_ms());
        let caught_up = lag <= options.lag_bytes && remaining_ms <= budget_ms / 2;
        self.caught_up_polls = if caught_up { self.caught_up_polls + 1 } else { 0 };
        let has_plateaued =
            now_us.saturating_sub(self.min_lag.1) >= LAG_PLATEAU_US && self.peak_rate != 0;
        let should_fence = self.caught_up_polls >= CAUGHT_UP_POLLS
            || has_plateaued && remaining_ms <= options.max_pause_ms().max(1);
        if should_fence {
            (self.caught_up_polls, self.min_lag.1) = (0, now_us);
        }
        should_fence
    }

    /// Describes the lag and throughput for operators.
    fn describe(&self) -> String {
        format!("lag {} bytes, peak throughput {} bytes/s", self.progress.lag, self.peak_rate)
    }
}

#[derive(Debug)]
pub(super) struct MigrationMachine {
    id: u64,
    /// ID of the source group.
    pub(super) group: u32,
    pub(super) pacer: CallPacer<MigrationCall>,
    /// Epoch under which this node drives the migration.
    epoch: Token,
    /// False if the migration was inherited from another primary and `Resumed` is not reported yet.
    resume_reported: bool,
    /// True once an inconsistency in the migration's row has been logged.
    fault_logged: bool,
    /// Ledger time at which the migration was last queued behind other migrations.
    queued_ms: u64,
    copy: Option<CopyTracker>,
    /// Time of the next poll.
    next_poll_us: u64,
    /// Earliest time of the next progress update in the ledger.
    next_progress_us: u64,
    /// Time since which the copy has been blocked, because the target is unreachable or has no
    /// primary, or the host rejects the copy.
    blocked_since_us: Option<u64>,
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
    pub(super) fn new(row: &Migration, epoch: Token) -> MigrationMachine {
        MigrationMachine {
            id: row.id,
            group: row.group(),
            pacer: CallPacer::default(),
            epoch,
            resume_reported: row.primary_epoch.0 == 0 || row.primary_epoch == epoch,
            fault_logged: false,
            queued_ms: 0,
            copy: None,
            next_poll_us: 0,
            next_progress_us: 0,
            blocked_since_us: None,
            is_rejected: false,
            fence: None,
            dropped: false,
            note: String::new(),
            is_done: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn on_result(&mut self, call: CallId, result: CallResult, now_us: u64) {
        let Some(kind) = self.pacer.complete(call) else { return };
        match (kind, result) {
            (_, CallResult::Failed(error)) => self.on_failure(kind, &error, now_us),
            (MigrationCall::Begin, _) => {
                self.next_poll_us = now_us;
                if let Some(tracker) = &mut self.copy {
                    tracker.is_started = true;
                }
            }
            (MigrationCall::Poll, CallResult::Copy(progress)) => {
                if progress.reachable {
                    self.blocked_since_us = None;
                } else {
                    self.blocked_since_us.get_or_insert(now_us);
                }
                if let Some(tracker) = &mut self.copy {
                    tracker.on_progress(progress, now_us);
                }
            }
            (MigrationCall::Grace, _) => self.set_stage(FenceStage::Position),
            (MigrationCall::Position, CallResult::Replication(state)) => {
                self.set_stage(FenceStage::Finish(state.position));
            }
            (MigrationCall::Finish, _) => {
                if let Some(FenceAttempt { stage: FenceStage::Finish(position), .. }) = self.fence {
                    self.set_stage(FenceStage::Cutover(position));
                }
            }
            (MigrationCall::Propose, CallResult::Proposed(outcome)) => match outcome {
                RouteOutcome::Done { rev } => self.pacer.rev = rev,
                RouteOutcome::Migrating { .. } => {}
                RouteOutcome::Rejected(RouteRejection::NotPrimary { .. })
                    if self.is_cutting_over() =>
                {
                    self.note = "the target's primary changed".to_owned();
                    self.set_stage(FenceStage::Unfence);
                }
                RouteOutcome::Rejected(_) => self.pacer.retry_us = now_us + RETRY_US,
            },
            (MigrationCall::Cancel, _) => self.copy = None,
            (MigrationCall::Drop, _) => self.dropped = true,
            _ => {}
        }
    }

    fn on_failure(&mut self, kind: MigrationCall, error: &Error, now_us: u64) {
        let is_transient = matches!(error.status(), Status::Timeout | Status::Unavailable);
        self.pacer.retry_us = now_us + RETRY_US;
        match kind {
            MigrationCall::Begin | MigrationCall::Poll => {
                self.note = error.message().to_owned();
                self.is_rejected = !is_transient;
                self.blocked_since_us.get_or_insert(now_us);
                if let Some(tracker) = &mut self.copy {
                    (tracker.is_started, tracker.caught_up_polls) = (false, 0);
                }
            }
            MigrationCall::Grace | MigrationCall::Position | MigrationCall::Finish => {
                let started_us = self.fence.map_or(now_us, |fence| fence.started_us);
                let spent_ms = now_us.saturating_sub(started_us) / 1_000;
                self.note = match (kind, &self.copy) {
                    (MigrationCall::Grace, _) if is_transient => {
                        format!("a write in flight took longer than {spent_ms} ms")
                    }
                    (MigrationCall::Finish, Some(tracker)) if is_transient => {
                        format!(
                            "copying the final writes took longer than {spent_ms} ms: {}",
                            tracker.describe()
                        )
                    }
                    _ => error.message().to_owned(),
                };
                // Writes are paused, so skip the backoff.
                self.pacer.retry_us = now_us;
                self.set_stage(match error.status() {
                    Status::Unsafe => FenceStage::Abort,
                    _ => FenceStage::Unfence,
                });
            }
            MigrationCall::Propose | MigrationCall::Cancel | MigrationCall::Drop => {}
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

    fn abort(&mut self, reason: AbortReason, context: &mut PollContext<'_>) {
        let note = truncate_note(std::mem::take(&mut self.note));
        self.propose(PrimaryOp::Abort { id: self.id, reason, note }, context);
    }

    fn report(&self, event: MigrationEvent, note: &str, context: &mut PollContext<'_>) {
        let notice = MigrationNotice { id: self.id, event, note: note.to_owned() };
        context.commands.push(DriverCommand::Report(notice));
    }

    /// Issues the next call. `primary_epoch` is this node's epoch if it is the source's primary.
    pub(super) fn step(&mut self, primary_epoch: Option<Token>, context: &mut PollContext<'_>) {
        let table = context.table;
        let row = table.migrations.get(&self.id);
        let must_stop =
            primary_epoch != Some(self.epoch) || row.is_none_or(|row| !row.is_abortable());
        if must_stop && self.stop_copy(context) {
            return;
        }
        let (Some(row), Some(epoch)) = (row, primary_epoch) else {
            return self.complete(primary_epoch, context);
        };
        if epoch != self.epoch {
            *self = MigrationMachine::new(row, epoch);
        }
        let MigrationKind::Shards { ranges, to, .. } = &row.kind else { return };
        if let Some(fault) = table.inconsistency(row)
            && !mutant!("invalid-migration-driven")
        {
            // Leave the migration untouched. `may_start` ignores it, so it blocks no other
            // migration.
            self.pacer.retry_us = context.now_us + PROGRESS_INTERVAL_US;
            if !std::mem::replace(&mut self.fault_logged, true) {
                tracing::error!(fault, "cannot continue a migration");
            }
            return;
        }
        if !std::mem::replace(&mut self.resume_reported, true) {
            self.report(MigrationEvent::Resumed(row.step), "", context);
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

    /// Cancels the host's copy. Returns false if there is none.
    fn stop_copy(&mut self, context: &mut PollContext<'_>) -> bool {
        let Some(tracker) = &self.copy else { return false };
        let call = HostCall::CopyCancel(tracker.copy.clone());
        context.call_host(&mut self.pacer, MigrationCall::Cancel, call);
        true
    }

    /// Stops the state machine after the migration has finished or the lease has been lost.
    fn complete(&mut self, primary_epoch: Option<Token>, context: &mut PollContext<'_>) {
        self.is_done = true;
        if primary_epoch != Some(self.epoch) {
            // The next primary resumes the migration and reports its outcome.
            return;
        }
        let finished = context.table.history.iter().find(|finished| finished.row.id == self.id);
        match finished.map(|finished| (finished.end, finished.row.note.as_str())) {
            Some((MigrationOutcome::Aborted(reason), note)) => {
                self.report(MigrationEvent::Aborted(reason), note, context);
            }
            _ => self.report(MigrationEvent::CleanedUp, "", context),
        }
    }

    /// Returns whether this migration may start copying: its source and its target must each have
    /// fewer than `copies` earlier migrations that have not cut over yet. Migrations that no
    /// primary can drive are not counted.
    fn may_start(&self, to: u32, context: &PollContext<'_>) -> bool {
        let table = context.table;
        let earlier = table.migrations.range(..self.id).map(|(_, row)| row);
        let earlier =
            earlier.filter(|row| matches!(row.step, MigrationStep::Copy | MigrationStep::Fence));
        let is_driven = |row: &Migration| {
            context.primaries.contains_key(table.group_name(row.group()))
                && table.inconsistency(row).is_none()
        };
        let (mut same_source, mut same_target) = (0, 0);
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

    /// Aborts the migration if it has exhausted its attempts or its time limit. Returns whether it
    /// did.
    fn abort_if_exhausted(
        &mut self,
        row: &Migration,
        to: u32,
        context: &mut PollContext<'_>,
    ) -> bool {
        let options = context.options;
        let idle_ms = context.clock_ms.saturating_sub(row.progress_ms);
        let blocked_us =
            self.blocked_since_us.map_or(0, |since_us| context.now_us.saturating_sub(since_us));
        let reason = if row.attempt >= MAX_ATTEMPTS {
            let max_pause_ms = budget_ms(row, options);
            self.note = format!(
                "{MAX_ATTEMPTS} cutover attempts failed, the last with a {max_pause_ms} ms \
                     pause budget: {}",
                row.note
            );
            AbortReason::PauseExceeded
        } else if idle_ms >= options.abort_after_ms {
            let tracker = self.copy.as_ref().filter(|t| t.progress.done > t.min_lag.0.done);
            let state =
                tracker.map_or_else(String::new, |tracker| format!(": {}", tracker.describe()));
            self.note = format!("no progress for {} s{state}", idle_ms / 1_000);
            // If bytes were copied without reducing the lag, new writes are outpacing the copy.
            if tracker.is_some() { AbortReason::PauseExceeded } else { AbortReason::Stalled }
        } else if blocked_us >= options.unreachable_ms * 1_000 {
            let (name, elapsed_s) = (context.table.group_name(to), blocked_us / 1_000_000);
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
        to: u32,
        context: &mut PollContext<'_>,
    ) {
        let (now_us, options) = (context.now_us, context.options);
        context.wake_at(now_us + POLL_INTERVAL_US);
        if !self.may_start(to, context) {
            self.queued_ms = context.clock_ms;
            return;
        }
        if row.progress_ms < self.queued_ms {
            // Time spent in the queue is not a stall, so reset the stall timer.
            let (bytes, total, note) = (row.bytes, row.total, String::new());
            return self.propose(PrimaryOp::Progress { id: self.id, bytes, total, note }, context);
        }
        if self.abort_if_exhausted(row, to, context) {
            return;
        }
        let Some(primary) = context.primaries.get(context.table.group_name(to)) else {
            self.blocked_since_us.get_or_insert(now_us);
            return;
        };
        let tracker = match &mut self.copy {
            Some(tracker) if tracker.is_started && tracker.copy.target_epoch == primary.epoch => {
                tracker
            }
            _ => {
                let address =
                    context.table.nodes.get(&primary.node).map(|node| node.address.clone());
                let copy = ShardCopy {
                    id: self.id,
                    ranges: ranges.to_vec(),
                    from: context.table.group_name(self.group).to_owned(),
                    epoch: self.epoch,
                    to: context.table.group_name(to).to_owned(),
                    target: primary.node.clone(),
                    address: address.unwrap_or_default(),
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
        if tracker.should_fence(budget_ms(row, options), options, now_us) {
            return self.propose(PrimaryOp::Fence { id: self.id, attempt: row.attempt }, context);
        }
        if now_us >= self.next_progress_us && std::mem::take(&mut tracker.lag_improved) {
            self.next_progress_us = now_us + PROGRESS_INTERVAL_US;
            let CopyProgress { done: bytes, total, .. } = tracker.progress;
            let op = PrimaryOp::Progress { id: self.id, bytes, total, note: String::new() };
            return self.propose(op, context);
        }
        if now_us < self.next_poll_us {
            return context.wake_at(self.next_poll_us);
        }
        self.next_poll_us = now_us + POLL_INTERVAL_US;
        let call = HostCall::CopyPoll(tracker.copy.clone());
        context.call_host(&mut self.pacer, MigrationCall::Poll, call);
    }

    /// Runs the next stage of a cutover attempt.
    fn step_fence(&mut self, row: &Migration, context: &mut PollContext<'_>) {
        let (id, attempt, now_us) = (self.id, row.attempt, context.now_us);
        let existing = self.fence.filter(|fence| fence.number == attempt);
        let mut fence = existing.unwrap_or(FenceAttempt {
            number: attempt,
            started_us: now_us,
            stage: if mutant!("position-before-grace") {
                FenceStage::Position
            } else {
                FenceStage::Grace
            },
        });
        let budget_us = 1_000 * budget_ms(row, context.options);
        let spent_us = now_us.saturating_sub(fence.started_us);
        let copy = self.copy.as_ref().map(|tracker| &tracker.copy);
        let copy = match copy.filter(|_| row.primary_epoch == self.epoch) {
            Some(copy) if spent_us < budget_us || fence.stage.ignores_budget() => copy,
            // The fence was set by a previous primary, or the pause budget is exhausted.
            _ => {
                fence.stage = FenceStage::Unfence;
                self.fence = Some(fence);
                return self.unfence(row, context);
            }
        };
        self.fence = Some(fence);
        let timeout_ms = budget_us.saturating_sub(spent_us).div_ceil(1_000);
        let group = copy.from.clone();
        match fence.stage {
            FenceStage::Grace => {
                let call =
                    context.call_with_timeout(&mut self.pacer, MigrationCall::Grace, timeout_ms);
                context.commands.push(DriverCommand::WaitGracePeriod { call, group, timeout_ms });
            }
            FenceStage::Position => {
                let call = HostCall::Replication { group, replicas: Vec::new() };
                context.call_host(&mut self.pacer, MigrationCall::Position, call);
            }
            FenceStage::Finish(position) => {
                let call = HostCall::CopyFinish { copy: copy.clone(), position, timeout_ms };
                context.call_host(&mut self.pacer, MigrationCall::Finish, call);
            }
            FenceStage::Cutover(position) => {
                let (target_epoch, pause_us) = (copy.target_epoch, spent_us);
                self.propose(
                    PrimaryOp::Cutover { id, attempt, target_epoch, position, pause_us },
                    context,
                );
            }
            FenceStage::Unfence => self.unfence(row, context),
            FenceStage::Abort => self.abort(AbortReason::Rejected, context),
        }
    }

    fn unfence(&mut self, row: &Migration, context: &mut PollContext<'_>) {
        let note = match std::mem::take(&mut self.note) {
            _ if row.primary_epoch != self.epoch => "the source's primary changed".to_owned(),
            note if note.is_empty() => "the final writes were not copied in time".to_owned(),
            note => truncate_note(note),
        };
        self.propose(PrimaryOp::Unfence { id: self.id, attempt: row.attempt, note }, context);
    }

    /// Deletes the source's copy after the cutover.
    fn step_cleanup(
        &mut self,
        row: &Migration,
        ranges: &[ShardRange],
        context: &mut PollContext<'_>,
    ) {
        if self.dropped {
            return self.propose(PrimaryOp::CleanupDone(self.id), context);
        }
        // Keep the shards that have migrated back to the source in the meantime.
        let parts = context.table.parts(ranges).filter(|(_, owner)| *owner != self.group);
        let ranges: Vec<ShardRange> = parts.map(|(range, _)| range).collect();
        if ranges.is_empty() {
            return self.propose(PrimaryOp::CleanupDone(self.id), context);
        }
        let group = context.table.group_name(self.group).to_owned();
        let call = HostCall::DropShards { group, ranges, upto: row.id };
        context.call_host(&mut self.pacer, MigrationCall::Drop, call);
    }
}

/// Returns the pause budget of the current cutover attempt.
fn budget_ms(row: &Migration, options: &ShardOptions) -> u64 {
    let first_ms = if row.budget_ms == 0 { options.pause_ms } else { u64::from(row.budget_ms) };
    (first_ms << (row.attempt / ATTEMPTS_PER_DOUBLING).min(16))
        .min(options.max_pause_ms().max(first_ms))
}
