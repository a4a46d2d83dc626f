//! Shard migration. [`MoveDuty`] drives one migration on the source group's primary.
//!
//! # Problem
//!
//! Shards must move to another group without losing an acknowledged write and with only a short
//! write pause. Either group may fail over at any time.
//!
//! # Algorithm
//!
//! The current step is stored in the ledger, so a new source primary resumes the migration.
//! 1. Copy. The host copies the data and then streams new writes, while the source keeps serving.
//! 2. Fence. Once the lag is small enough, the primary records a write fence in the ledger, and new
//!    writes to the shards are parked (held for a later retry). It waits for the writes in flight
//!    (an RCU grace period), reads its log position, and waits for the target to acknowledge that
//!    position.
//! 3. Cutover. One ledger operation transfers ownership to the target.
//! 4. Clean. The source deletes its copy.
//!
//! If step 2 exceeds its pause budget, the primary lifts the fence and returns to step 1. The
//! budget doubles every `PATIENCE` attempts, up to `pause_max_ms`. After `ATTEMPTS` attempts the
//! migration is aborted.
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
    CallAnswer, CallId, CopyProgress, DriverCommand, HostCall, MoveEvent, MoveNews, ShardCopy,
};
use super::driver::{DriverView, DutyPace, clip};
use super::options::ShardOptions;
use crate::base::mutant::mutant;
use crate::base::{Error, Status, Token};
use crate::ledger::routes::{
    AbortReason, DriveOp, MoveEnd, MoveKind, MoveRow, MoveStep, RouteObjection, RouteOutcome,
    ShardRun,
};

/// Interval between polls of a copy's progress.
const POLL_US: u64 = 200_000;
/// Minimum interval between progress updates in the ledger.
const RECORD_US: u64 = 10_000_000;
/// Backoff after a failed call.
const RETRY_US: u64 = 200_000;
/// Number of consecutive polls that must find the lag small enough before fencing.
const CLOSE_POLLS: u32 = 3;
/// If the lag has not reached a new minimum for this long, fence anyway, provided that the
/// remainder can be copied within the maximum pause.
const STUCK_US: u64 = 30_000_000;
/// Number of failed cutover attempts after which the migration is aborted as too hot.
const ATTEMPTS: u32 = 12;
/// The pause budget doubles after this many attempts.
const PATIENCE: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveCall {
    Begin,
    Poll,
    Grace,
    Position,
    Finish,
    Change,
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
    Cut(u64),
    /// Lift the fence, so that writes resume.
    Unfence,
    /// Abort the migration, because this node cannot determine when its writes have finished.
    GiveUp,
}

impl FenceStage {
    /// Returns whether the attempt proceeds even if its pause budget is exhausted.
    fn is_decided(self) -> bool {
        matches!(self, FenceStage::Cut(_) | FenceStage::GiveUp)
    }
}

/// One cutover attempt, during which the shards are fenced.
#[derive(Clone, Copy, Debug)]
struct FenceAttempt {
    number: u32,
    /// Start of the write pause.
    began_us: u64,
    stage: FenceStage,
}

/// Tracks a copy in progress.
#[derive(Debug)]
struct CopyWatch {
    copy: ShardCopy,
    /// True once the host has started the copy.
    begun: bool,
    progress: CopyProgress,
    /// Time of the last poll result; 0 before the first.
    polled_us: u64,
    /// True if `should_fence` has not evaluated the last poll result yet.
    is_news: bool,
    /// Peak throughput so far, in bytes/s.
    speed: u64,
    /// The poll result with the lowest lag so far, and its time in microseconds.
    closest: (CopyProgress, u64),
    /// True if the lag has reached a new minimum since the last progress update in the ledger.
    came_closer: bool,
    /// Number of consecutive polls that found the lag small enough.
    close_polls: u32,
}

impl CopyWatch {
    fn new(copy: ShardCopy) -> CopyWatch {
        CopyWatch {
            copy,
            begun: false,
            progress: CopyProgress::default(),
            polled_us: 0,
            is_news: false,
            speed: 0,
            closest: (CopyProgress { lag: u64::MAX, ..CopyProgress::default() }, 0),
            came_closer: false,
            close_polls: 0,
        }
    }

    fn polled(&mut self, progress: CopyProgress, now_us: u64) {
        if self.polled_us != 0 {
            let copied = progress.done.saturating_sub(self.progress.done);
            let took_us = now_us.saturating_sub(self.polled_us).max(1);
            self.speed = self.speed.max(copied.saturating_mul(1_000_000) / took_us);
        }
        if progress.lag < self.closest.0.lag {
            (self.closest, self.came_closer) = ((progress, now_us), true);
        }
        (self.progress, self.polled_us, self.is_news) = (progress, now_us, true);
    }

    /// Estimates the time to copy the remaining lag at peak throughput; 0 if throughput is unknown.
    fn rest_ms(&self) -> u64 {
        self.progress.lag.saturating_mul(1_000).checked_div(self.speed).unwrap_or(0)
    }

    /// Evaluates the last poll result. Returns whether to fence the shards now, given a pause
    /// budget of `budget_ms` for copying the remaining writes.
    fn is_ripe(&mut self, budget_ms: u64, options: &ShardOptions, now_us: u64) -> bool {
        if !std::mem::take(&mut self.is_news) || !self.progress.reachable {
            return false;
        }
        let (lag, rest_ms) = (self.progress.lag, self.rest_ms());
        let close = lag <= options.lag_bytes && rest_ms <= budget_ms / 2;
        self.close_polls = if close { self.close_polls + 1 } else { 0 };
        let stuck = now_us.saturating_sub(self.closest.1) >= STUCK_US && self.speed != 0;
        let ripe = self.close_polls >= CLOSE_POLLS
            || stuck && rest_ms <= options.longest_pause_ms().max(1);
        if ripe {
            (self.close_polls, self.closest.1) = (0, now_us);
        }
        ripe
    }

    /// Describes the lag and throughput for operators.
    fn state(&self) -> String {
        format!("lag {} bytes, peak throughput {} bytes/s", self.progress.lag, self.speed)
    }
}

#[derive(Debug)]
pub(super) struct MoveDuty {
    id: u64,
    /// ID of the source group.
    pub(super) group: u32,
    pub(super) pace: DutyPace<MoveCall>,
    /// Epoch under which this node drives the migration.
    epoch: Token,
    /// False if the migration was inherited from another primary and `Resumed` is not reported yet.
    told: bool,
    /// True once an inconsistency in the migration's row has been logged.
    is_faulty: bool,
    /// Ledger time at which the migration was last queued behind other migrations.
    waited_ms: u64,
    copy: Option<CopyWatch>,
    /// Time of the next poll.
    poll_us: u64,
    /// Earliest time of the next progress update in the ledger.
    record_us: u64,
    /// Time since which the copy has been blocked, because the target is unreachable or has no
    /// primary, or the host rejects the copy.
    silent_us: Option<u64>,
    /// True if the last failed copy call was a rejection rather than a timeout or an outage.
    is_refused: bool,
    fence: Option<FenceAttempt>,
    /// True once the source has deleted its copy.
    dropped: bool,
    /// Note to attach to the next proposal.
    note: String,
    over: bool,
}

impl MoveDuty {
    pub(super) fn new(row: &MoveRow, epoch: Token) -> MoveDuty {
        MoveDuty {
            id: row.id,
            group: row.group(),
            pace: DutyPace::default(),
            epoch,
            told: row.leader.0 == 0 || row.leader == epoch,
            is_faulty: false,
            waited_ms: 0,
            copy: None,
            poll_us: 0,
            record_us: 0,
            silent_us: None,
            is_refused: false,
            fence: None,
            dropped: false,
            note: String::new(),
            over: false,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    pub(super) fn answer(&mut self, call: CallId, answer: CallAnswer, now_us: u64) {
        let Some(kind) = self.pace.answered(call) else { return };
        match (kind, answer) {
            (_, CallAnswer::Failed(error)) => self.failed(kind, &error, now_us),
            (MoveCall::Begin, _) => {
                self.poll_us = now_us;
                if let Some(watch) = &mut self.copy {
                    watch.begun = true;
                }
            }
            (MoveCall::Poll, CallAnswer::Copy(progress)) => {
                if progress.reachable {
                    self.silent_us = None;
                } else {
                    self.silent_us.get_or_insert(now_us);
                }
                if let Some(watch) = &mut self.copy {
                    watch.polled(progress, now_us);
                }
            }
            (MoveCall::Grace, _) => self.go_to(FenceStage::Position),
            (MoveCall::Position, CallAnswer::Replication(state)) => {
                self.go_to(FenceStage::Finish(state.position));
            }
            (MoveCall::Finish, _) => {
                if let Some(FenceAttempt { stage: FenceStage::Finish(position), .. }) = self.fence {
                    self.go_to(FenceStage::Cut(position));
                }
            }
            (MoveCall::Change, CallAnswer::Proposed(outcome)) => match outcome {
                RouteOutcome::Done { rev } => self.pace.rev = rev,
                RouteOutcome::Moving { .. } => {}
                RouteOutcome::Refused(RouteObjection::NotLeader { .. }) if self.is_cutting() => {
                    self.note = "the target's primary changed".to_owned();
                    self.go_to(FenceStage::Unfence);
                }
                RouteOutcome::Refused(_) => self.pace.retry_us = now_us + RETRY_US,
            },
            (MoveCall::Cancel, _) => self.copy = None,
            (MoveCall::Drop, _) => self.dropped = true,
            _ => {}
        }
    }

    fn failed(&mut self, kind: MoveCall, error: &Error, now_us: u64) {
        let is_late = matches!(error.status(), Status::Timeout | Status::Unavailable);
        self.pace.retry_us = now_us + RETRY_US;
        match kind {
            MoveCall::Begin | MoveCall::Poll => {
                self.note = error.message().to_owned();
                self.is_refused = !is_late;
                self.silent_us.get_or_insert(now_us);
                if let Some(watch) = &mut self.copy {
                    (watch.begun, watch.close_polls) = (false, 0);
                }
            }
            MoveCall::Grace | MoveCall::Position | MoveCall::Finish => {
                let began_us = self.fence.map_or(now_us, |fence| fence.began_us);
                let spent_ms = now_us.saturating_sub(began_us) / 1_000;
                self.note = match (kind, &self.copy) {
                    (MoveCall::Grace, _) if is_late => {
                        format!("a write in flight took longer than {spent_ms} ms")
                    }
                    (MoveCall::Finish, Some(watch)) if is_late => {
                        format!(
                            "copying the final writes took longer than {spent_ms} ms: {}",
                            watch.state()
                        )
                    }
                    _ => error.message().to_owned(),
                };
                // Writes are paused, so skip the backoff.
                self.pace.retry_us = now_us;
                self.go_to(match error.status() {
                    Status::Unsafe => FenceStage::GiveUp,
                    _ => FenceStage::Unfence,
                });
            }
            MoveCall::Change | MoveCall::Cancel | MoveCall::Drop => {}
        }
    }

    fn is_cutting(&self) -> bool {
        matches!(self.fence, Some(FenceAttempt { stage: FenceStage::Cut(_), .. }))
    }

    fn go_to(&mut self, stage: FenceStage) {
        if let Some(fence) = &mut self.fence {
            fence.stage = stage;
        }
    }

    fn change(&mut self, step: DriveOp, view: &mut DriverView<'_>) {
        let group = view.table.group_name(self.group);
        view.propose(&mut self.pace, MoveCall::Change, group, self.epoch, step);
    }

    fn give_up(&mut self, reason: AbortReason, view: &mut DriverView<'_>) {
        let note = clip(std::mem::take(&mut self.note));
        self.change(DriveOp::GiveUp { id: self.id, reason, note }, view);
    }

    fn report(&self, event: MoveEvent, note: &str, view: &mut DriverView<'_>) {
        let news = MoveNews { id: self.id, event, note: note.to_owned() };
        view.commands.push(DriverCommand::Report(news));
    }

    /// Issues the next call. `primary_epoch` is this node's epoch if it is the source's primary.
    pub(super) fn step(&mut self, office: Option<Token>, view: &mut DriverView<'_>) {
        let table = view.table;
        let row = table.moves.get(&self.id);
        let ends = office != Some(self.epoch) || row.is_none_or(|row| !row.is_open());
        if ends && self.stop_copy(view) {
            return;
        }
        let (Some(row), Some(epoch)) = (row, office) else { return self.end(office, view) };
        if epoch != self.epoch {
            *self = MoveDuty::new(row, epoch);
        }
        let MoveKind::Shards { runs, to, .. } = &row.kind else { return };
        if let Some(fault) = table.fault(row)
            && !mutant!("bad-row-driven")
        {
            // Leave the migration untouched. `may_start` ignores it, so it blocks no other
            // migration.
            self.pace.retry_us = view.now_us + RECORD_US;
            if !std::mem::replace(&mut self.is_faulty, true) {
                tracing::error!(fault, "cannot continue a migration");
            }
            return;
        }
        if !std::mem::replace(&mut self.told, true) {
            self.report(MoveEvent::Resumed(row.step), "", view);
        }
        match row.step {
            MoveStep::Copy => {
                self.fence = None;
                self.copy_on(row, runs, *to, view);
            }
            MoveStep::Fence => self.finish(row, view),
            _ => self.clean(row, runs, view),
        }
    }

    /// Cancels the host's copy. Returns false if there is none.
    fn stop_copy(&mut self, view: &mut DriverView<'_>) -> bool {
        let Some(watch) = &self.copy else { return false };
        let call = HostCall::CopyCancel(watch.copy.clone());
        view.host(&mut self.pace, MoveCall::Cancel, call);
        true
    }

    /// Stops the state machine after the migration has finished or the lease has been lost.
    fn end(&mut self, office: Option<Token>, view: &mut DriverView<'_>) {
        self.over = true;
        if office != Some(self.epoch) {
            // The next primary resumes the migration and reports its outcome.
            return;
        }
        let ended = view.table.history.iter().find(|ended| ended.row.id == self.id);
        match ended.map(|ended| (ended.end, ended.row.note.as_str())) {
            Some((MoveEnd::Aborted(reason), note)) => {
                self.report(MoveEvent::Aborted(reason), note, view);
            }
            _ => self.report(MoveEvent::CleanedUp, "", view),
        }
    }

    /// Returns whether this migration may start copying: its source and its target must each have
    /// fewer than `copies` earlier migrations. Migrations that no primary can drive are not
    /// counted.
    fn is_due(&self, to: u32, view: &DriverView<'_>) -> bool {
        let table = view.table;
        let earlier = table.moves.range(..self.id).map(|(_, row)| row);
        let earlier = earlier.filter(|row| matches!(row.step, MoveStep::Copy | MoveStep::Fence));
        let is_driven = |row: &MoveRow| {
            view.leaders.contains_key(table.group_name(row.group())) && table.fault(row).is_none()
        };
        let (mut same_source, mut same_target) = (0, 0);
        for row in earlier {
            let source = row.group() == self.group;
            let target = matches!(row.kind, MoveKind::Shards { to: other, .. } if other == to);
            if (source || target) && is_driven(row) {
                same_source += usize::from(source);
                same_target += usize::from(target);
            }
            if same_source.max(same_target) >= view.options.copies {
                return false;
            }
        }
        true
    }

    /// Aborts the migration if it has exhausted its attempts or its time limit. Returns whether it
    /// did.
    fn has_failed(&mut self, row: &MoveRow, to: u32, view: &mut DriverView<'_>) -> bool {
        let options = view.options;
        let idle_ms = view.clock_ms.saturating_sub(row.progress_ms);
        let silent_us = self.silent_us.map_or(0, |since_us| view.now_us.saturating_sub(since_us));
        let reason = if row.attempt >= ATTEMPTS {
            let most_ms = budget_ms(row, options);
            self.note = format!(
                "{ATTEMPTS} cutover attempts failed, the last with a {most_ms} ms \
                     pause budget: {}",
                row.note
            );
            AbortReason::TooHot
        } else if idle_ms >= options.abort_after_ms {
            let watch = self.copy.as_ref().filter(|w| w.progress.done > w.closest.0.done);
            let state = watch.map_or_else(String::new, |watch| format!(": {}", watch.state()));
            self.note = format!("no progress for {} s{state}", idle_ms / 1_000);
            // If bytes were copied without reducing the lag, new writes are outpacing the copy.
            if watch.is_some() { AbortReason::TooHot } else { AbortReason::Stalled }
        } else if silent_us >= options.unreachable_ms * 1_000 {
            let (name, passed_s) = (view.table.group_name(to), silent_us / 1_000_000);
            if self.is_refused {
                self.note = format!("the host rejected the copy for {passed_s} s: {}", self.note);
                AbortReason::Refused
            } else {
                self.note = format!("group {name} was unreachable for {passed_s} s");
                AbortReason::Unreachable
            }
        } else {
            return false;
        };
        self.give_up(reason, view);
        true
    }

    fn copy_on(&mut self, row: &MoveRow, runs: &[ShardRun], to: u32, view: &mut DriverView<'_>) {
        let (now_us, options) = (view.now_us, view.options);
        view.wake_at(now_us + POLL_US);
        if !self.is_due(to, view) {
            self.waited_ms = view.clock_ms;
            return;
        }
        if row.progress_ms < self.waited_ms {
            // Time spent in the queue is not a stall, so reset the stall timer.
            let (bytes, total, note) = (row.bytes, row.total, String::new());
            return self.change(DriveOp::Progress { id: self.id, bytes, total, note }, view);
        }
        if self.has_failed(row, to, view) {
            return;
        }
        let Some(leader) = view.leaders.get(view.table.group_name(to)) else {
            self.silent_us.get_or_insert(now_us);
            return;
        };
        let watch = match &mut self.copy {
            Some(watch) if watch.begun && watch.copy.target_epoch == leader.epoch => watch,
            _ => {
                let address = view.table.nodes.get(&leader.node).map(|node| node.address.clone());
                let copy = ShardCopy {
                    id: self.id,
                    runs: runs.to_vec(),
                    from: view.table.group_name(self.group).to_owned(),
                    epoch: self.epoch,
                    to: view.table.group_name(to).to_owned(),
                    target: leader.node.clone(),
                    address: address.unwrap_or_default(),
                    target_epoch: leader.epoch,
                };
                let known = self.copy.take().filter(|w| w.copy.target_epoch == leader.epoch);
                self.copy = Some(known.unwrap_or_else(|| CopyWatch::new(copy.clone())));
                return view.host(&mut self.pace, MoveCall::Begin, HostCall::CopyBegin(copy));
            }
        };
        if watch.is_ripe(budget_ms(row, options), options, now_us) {
            return self.change(DriveOp::Fence { id: self.id, attempt: row.attempt }, view);
        }
        if now_us >= self.record_us && std::mem::take(&mut watch.came_closer) {
            self.record_us = now_us + RECORD_US;
            let CopyProgress { done: bytes, total, .. } = watch.progress;
            let step = DriveOp::Progress { id: self.id, bytes, total, note: String::new() };
            return self.change(step, view);
        }
        if now_us < self.poll_us {
            return view.wake_at(self.poll_us);
        }
        self.poll_us = now_us + POLL_US;
        let call = HostCall::CopyPoll(watch.copy.clone());
        view.host(&mut self.pace, MoveCall::Poll, call);
    }

    /// Runs the next stage of a cutover attempt.
    fn finish(&mut self, row: &MoveRow, view: &mut DriverView<'_>) {
        let (id, attempt, now_us) = (self.id, row.attempt, view.now_us);
        let known = self.fence.filter(|fence| fence.number == attempt);
        let mut fence = known.unwrap_or(FenceAttempt {
            number: attempt,
            began_us: now_us,
            stage: if mutant!("position-before-grace") {
                FenceStage::Position
            } else {
                FenceStage::Grace
            },
        });
        let budget_us = 1_000 * budget_ms(row, view.options);
        let spent_us = now_us.saturating_sub(fence.began_us);
        let copy = self.copy.as_ref().map(|watch| &watch.copy);
        let copy = match copy.filter(|_| row.leader == self.epoch) {
            Some(copy) if spent_us < budget_us || fence.stage.is_decided() => copy,
            // The fence was set by a previous primary, or the pause budget is exhausted.
            _ => {
                fence.stage = FenceStage::Unfence;
                self.fence = Some(fence);
                return self.unfence(row, view);
            }
        };
        self.fence = Some(fence);
        let timeout_ms = budget_us.saturating_sub(spent_us).div_ceil(1_000);
        let group = copy.from.clone();
        match fence.stage {
            FenceStage::Grace => {
                let call = view.call_within(&mut self.pace, MoveCall::Grace, timeout_ms);
                view.commands.push(DriverCommand::Grace { call, group, timeout_ms });
            }
            FenceStage::Position => {
                let call = HostCall::Replication { group, members: Vec::new() };
                view.host(&mut self.pace, MoveCall::Position, call);
            }
            FenceStage::Finish(position) => {
                let call = HostCall::CopyFinish { copy: copy.clone(), position, timeout_ms };
                view.host(&mut self.pace, MoveCall::Finish, call);
            }
            FenceStage::Cut(position) => {
                let (target_epoch, pause_us) = (copy.target_epoch, spent_us);
                self.change(DriveOp::Cut { id, attempt, target_epoch, position, pause_us }, view);
            }
            FenceStage::Unfence => self.unfence(row, view),
            FenceStage::GiveUp => self.give_up(AbortReason::Refused, view),
        }
    }

    fn unfence(&mut self, row: &MoveRow, view: &mut DriverView<'_>) {
        let note = match std::mem::take(&mut self.note) {
            _ if row.leader != self.epoch => "the source's primary changed".to_owned(),
            note if note.is_empty() => "the final writes were not copied in time".to_owned(),
            note => clip(note),
        };
        self.change(DriveOp::Unfence { id: self.id, attempt: row.attempt, note }, view);
    }

    /// Deletes the source's copy after the cutover.
    fn clean(&mut self, row: &MoveRow, runs: &[ShardRun], view: &mut DriverView<'_>) {
        if self.dropped {
            return self.change(DriveOp::Cleaned(self.id), view);
        }
        // Keep the shards that have migrated back to the source in the meantime.
        let parts = view.table.parts(runs).filter(|(_, owner)| *owner != self.group);
        let runs: Vec<ShardRun> = parts.map(|(run, _)| run).collect();
        if runs.is_empty() {
            return self.change(DriveOp::Cleaned(self.id), view);
        }
        let group = view.table.group_name(self.group).to_owned();
        let call = HostCall::DropShards { group, runs, upto: row.id };
        view.host(&mut self.pace, MoveCall::Drop, call);
    }
}

/// Returns the pause budget of the current cutover attempt.
fn budget_ms(row: &MoveRow, options: &ShardOptions) -> u64 {
    let first_ms = if row.budget_ms == 0 { options.pause_ms } else { u64::from(row.budget_ms) };
    (first_ms << (row.attempt / PATIENCE).min(16)).min(options.longest_pause_ms().max(first_ms))
}
