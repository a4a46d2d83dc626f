//! [`OrchestratorState`]: the orchestrator's part of the ledger's state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::codec::{self, Decode, Encode};
use crate::base::{SessionId, Token};

use super::op::{AttemptEnd, SkipReason};
use super::schedule::{Schedule, TEXT_BYTES_MAX};
use super::tasks::{TaskRecord, TaskState};
use super::time::{ClusterTime, EarlyTicks};

/// Most history records of one schedule.
pub const HISTORY: usize = 100;
/// Most schedules.
pub const SCHEDULES_MAX: u64 = 100_000;
/// Most runs of one schedule that have not ended.
pub const ACTIVE_MAX: u64 = 10_000;
/// Most targets of one schedule that have a watermark of their own.
pub const TARGETS_MAX: usize = 65_536;

/// State of a run, or the way in which it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The run waits for a worker.
    Due,
    /// A worker has the run.
    Running,
    /// A worker has the run and has been told to stop.
    Cancelling,
    /// All tasks are done.
    Succeeded,
    /// A task has failed.
    Failed,
    /// The run was stopped.
    Cancelled,
    /// The run took longer than it may.
    TimedOut,
    /// The worker was lost, and the run is not started again.
    Lost,
    /// The handler did not stop in time. Its later operations are refused.
    Stuck,
    /// The run or tick was left out on purpose.
    Skipped,
    /// The tick could not be started in time.
    Missed,
}

impl RunState {
    /// Returns the state as a word.
    pub fn as_str(self) -> &'static str {
        match self {
            RunState::Due => "due",
            RunState::Running => "running",
            RunState::Cancelling => "cancelling",
            RunState::Succeeded => "succeeded",
            RunState::Failed => "failed",
            RunState::Cancelled => "cancelled",
            RunState::TimedOut => "timed_out",
            RunState::Lost => "lost",
            RunState::Stuck => "stuck",
            RunState::Skipped => "skipped",
            RunState::Missed => "missed",
        }
    }

    pub(super) fn failed(self) -> bool {
        matches!(self, RunState::Failed | RunState::TimedOut | RunState::Lost | RunState::Stuck)
    }

    pub(super) fn of_end(end: AttemptEnd) -> RunState {
        match end {
            AttemptEnd::Succeeded => RunState::Succeeded,
            AttemptEnd::Failed => RunState::Failed,
            AttemptEnd::Cancelled => RunState::Cancelled,
            AttemptEnd::TimedOut => RunState::TimedOut,
            AttemptEnd::Stuck => RunState::Stuck,
            AttemptEnd::Skipped => RunState::Skipped,
            AttemptEnd::Postponed { .. } | AttemptEnd::WindowClosed => RunState::Due,
        }
    }
}

/// A run that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    /// Number of the run.
    pub id: u64,
    /// Id of the schedule.
    pub schedule: String,
    /// The target.
    pub target: String,
    /// Nominal instant of the tick, UTC ms.
    pub tick_ms: i64,
    /// Number of attempts so far.
    pub attempt: u32,
    /// Number of attempts that were lost with their worker.
    pub lost: u32,
    /// Token of the present attempt; 0 while the run waits.
    pub token: Token,
    /// Session of the worker of the present or last attempt.
    pub worker: SessionId,
    /// Name of that worker.
    pub node: String,
    /// State of the run.
    pub state: RunState,
    /// Reason for which the run waits or was told to stop, for people.
    pub reason: String,
    /// Idempotency key of the trigger; empty for none.
    pub key: String,
    /// True if a trigger made the run. Such a run starts even if the schedule is disabled.
    pub manual: bool,
    /// True if the run may start outside of all windows.
    pub force: bool,
    /// Parameters that replace those of the schedule.
    pub params: Option<String>,
    /// End of the lease on the ledger's clock, ms. For a waiting run, the earliest time of its
    /// start.
    pub until: u64,
    /// First start, UTC ms; 0 before.
    pub started_ms: i64,
    /// Time at which the run was made, on the ledger's clock, ms.
    pub since: u64,
    /// Definition of the schedule at the time when the run was made.
    pub definition: Arc<Schedule>,
    /// Records of the tasks, in the order of the definition.
    pub tasks: Vec<TaskRecord>,
    /// Progress, per mille.
    pub progress: u16,
    /// Time at which the run's window closes, UTC ms.
    pub closes_ms: i64,
}

/// One record of a schedule's history: a run that has ended, or ticks that were left out.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct HistoryRecord {
    /// Number of the run; 0 for ticks that were left out.
    pub run: u64,
    /// The target.
    pub target: String,
    /// Nominal instant, UTC ms; for several ticks that of the last.
    pub tick_ms: i64,
    /// Number of ticks that the record stands for.
    pub count: u64,
    /// Way in which the run ended or the ticks were left out.
    pub state: RunState,
    /// Reason, for people.
    pub reason: String,
    /// Number of the last attempt.
    pub attempt: u32,
    /// Token of the last attempt.
    pub token: Token,
    /// Name of the last worker.
    pub node: String,
    /// Idempotency key of the trigger.
    pub key: String,
    /// First start, UTC ms; 0 for none.
    pub started_ms: i64,
    /// Time of the end, UTC ms.
    pub ended_ms: i64,
    /// Tasks that have not succeeded, for a run of several tasks that was started and did not
    /// succeed; otherwise empty.
    pub tasks: BTreeMap<String, TaskState>,
}

/// A pause, during which nothing is started.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Pause {
    /// Note for people.
    pub note: String,
    /// End of the pause, UTC ms.
    pub until_ms: i64,
}

/// A session that takes work.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Worker {
    /// Session of the worker.
    pub session: SessionId,
    /// Name of the session.
    #[serde(rename = "node")]
    pub name: String,
    /// Kinds of tasks that the worker has handlers for, sorted.
    pub kinds: Vec<String>,
    /// Labels of the worker.
    pub labels: BTreeMap<String, String>,
    /// Version of the worker.
    pub version: u32,
    /// Most runs at once; 0 for no bound.
    pub capacity: u32,
    /// Number of runs that the worker has.
    pub running: u32,
    /// Time at which a worker of this name first joined, UTC ms.
    #[serde(skip)]
    pub since_ms: i64,
}

impl Worker {
    /// Returns whether the worker has the handlers, the labels and the version that a schedule
    /// asks for.
    pub fn can(&self, schedule: &Schedule) -> bool {
        self.version >= schedule.min_version
            && schedule
                .tasks
                .iter()
                .all(|t| self.version >= t.min_version && self.kinds.binary_search(&t.kind).is_ok())
            && schedule.requires.iter().all(|(label, value)| self.labels.get(label) == Some(value))
    }

    /// Returns whether the worker has room for another run.
    pub fn has_room(&self) -> bool {
        self.capacity == 0 || self.running < self.capacity
    }
}

/// A budget: a cluster-wide semaphore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct RunBudget {
    /// Amount that there is.
    pub limit: u32,
    /// Amount that runs have taken.
    pub used: u32,
}

/// Numbers of ticks that were left out and of runs that were skipped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct SkipCounts {
    /// See [`SkipReason::Misfire`].
    pub misfire: u64,
    /// See [`SkipReason::Deadline`].
    pub deadline: u64,
    /// See [`SkipReason::Window`].
    pub window: u64,
    /// See [`SkipReason::Blackout`].
    pub blackout: u64,
    /// See [`SkipReason::Overlap`].
    pub overlap: u64,
    /// See [`SkipReason::Halted`].
    pub halted: u64,
    /// Runs that were skipped because another node held the lock that the host wants cx each
    /// run.
    pub locked: u64,
}

impl SkipCounts {
    fn count(&mut self, reason: SkipReason, ticks: u64) {
        let of = match reason {
            SkipReason::Misfire => &mut self.misfire,
            SkipReason::Deadline => &mut self.deadline,
            SkipReason::Window => &mut self.window,
            SkipReason::Blackout => &mut self.blackout,
            SkipReason::Overlap => &mut self.overlap,
            SkipReason::Halted => &mut self.halted,
            // The ticks of a paused schedule wait, and a disabled schedule has none.
            SkipReason::Paused | SkipReason::Disabled => return,
        };
        *of = of.saturating_add(ticks);
    }
}

/// Counts since the ledger was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct OrchCounts {
    /// Attempts given to workers.
    pub claimed: u64,
    /// Runs that have succeeded.
    pub succeeded: u64,
    /// Runs that failed, were lost, ran out of time or got stuck.
    pub failed: u64,
    /// Runs that were cancelled.
    pub cancelled: u64,
    /// Ticks that were left out on purpose.
    pub skipped: u64,
    /// Ticks that could not be started in time.
    pub missed: u64,
    /// Attempts that were lost with their worker.
    pub lost: u64,
    /// Runs whose handler did not stop.
    pub stuck: u64,
    /// Operations that were refused because of an old token.
    pub stale_tokens: u64,
    /// Claims of ticks that had been judged before.
    pub already_claimed: u64,
    /// Renewals of leases.
    pub renewals: u64,
    /// Missed and skipped ticks by reason.
    pub reasons: SkipCounts,
}

impl OrchCounts {
    /// Takes back the counts of a history record whose ticks are due again.
    pub(super) fn take_back(&mut self, line: &HistoryRecord) {
        let of = if line.state == RunState::Missed { &mut self.missed } else { &mut self.skipped };
        *of = of.saturating_sub(line.count);
        let all = [
            (SkipReason::Misfire, &mut self.reasons.misfire),
            (SkipReason::Deadline, &mut self.reasons.deadline),
            (SkipReason::Window, &mut self.reasons.window),
            (SkipReason::Blackout, &mut self.reasons.blackout),
            (SkipReason::Overlap, &mut self.reasons.overlap),
            (SkipReason::Halted, &mut self.reasons.halted),
        ];
        for (_, count) in all.into_iter().filter(|(reason, _)| reason.as_str() == line.reason) {
            *count = count.saturating_sub(line.count);
        }
    }
}

/// A schedule with its watermarks, its runs and its history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ScheduleEntry {
    /// Definition of the schedule.
    pub definition: Arc<Schedule>,
    /// Revision of the schedule. No schedule of this ledger had this number before.
    pub revision: u64,
    /// Time up to which no tick is ever due, UTC ms. Set when the schedule is made and when its
    /// calendar changes.
    pub created_ms: i64,
    /// Time of the last write, UTC ms.
    pub updated_ms: i64,
    /// The schedule's own pause, if there is one.
    pub paused: Option<Pause>,
    /// Watermark of each target, UTC ms: all ticks up to it have been judged.
    pub marks: BTreeMap<String, i64>,
    /// Ticks that wait for a run to end: target and nominal instant.
    pub buffer: VecDeque<(String, i64)>,
    /// Runs of the schedule that have not ended.
    pub active: BTreeSet<u64>,
    /// Latest history records, oldest first.
    pub history: VecDeque<HistoryRecord>,
    /// The tick whose failures are counted, and their number.
    pub tick_failures: (i64, u32),
    /// Version of the state at the last change of the schedule.
    pub changed: u64,
}

impl ScheduleEntry {
    /// Records that all ticks of a target up to `upto_ms` have been judged.
    pub(super) fn judged(&mut self, target: &str, upto_ms: i64) {
        if self.marks.len() >= TARGETS_MAX && !self.marks.contains_key(target) {
            let oldest = self
                .marks
                .iter()
                .min_by_key(|(_, at)| **at)
                .map(|(target, at)| (target.clone(), *at));
            if let Some((oldest, at)) = oldest {
                // All other targets have been judged at least this far. So no tick up to here
                // becomes due again for any of them.
                self.marks.remove(&oldest);
                self.created_ms = self.created_ms.max(at);
            }
        }
        self.marks.insert(target.to_owned(), upto_ms);
    }
}

/// The orchestrator's part of the ledger's state.
#[derive(Debug, Default)]
pub struct OrchestratorState {
    pub(super) version: u64,
    /// Latest wall time at which the driver gave out work, UTC ms.
    pub(super) nominal_ms: i64,
    pub(super) time: ClusterTime,
    /// Wall time of the operation that is being applied, UTC ms. Follows from `time`.
    pub(super) present_ms: Option<i64>,
    pub(super) early: EarlyTicks,
    pub(super) last_run: u64,
    pub(super) revisions: u64,
    pub(super) journal: u64,
    pub(super) counts: OrchCounts,
    pub(super) paused: Option<Pause>,
    pub(super) schedules: BTreeMap<String, ScheduleEntry>,
    pub(super) runs: BTreeMap<u64, Run>,
    pub(super) workers: BTreeMap<u64, Worker>,
    /// Time at which each worker's name was first seen, UTC ms.
    pub(super) first_seen: BTreeMap<String, i64>,
    pub(super) budgets: BTreeMap<String, RunBudget>,
    /// Removed schedules, by the version of their removal. Nodes that keep a copy of the state
    /// read removals from here.
    pub(super) removed: BTreeMap<u64, String>,
    /// Version of the last change of the workers, the budgets or the pause of everything.
    pub(super) common: u64,
    /// Ends of the leases with their runs. Follows from the runs.
    pub(super) leases: BTreeSet<(u64, u64)>,
    /// Bytes that count towards [`TEXT_BYTES_MAX`]. Follows from the schedules and the runs.
    pub(super) text_bytes: u64,
    /// Schedules by the version of their last change. Follows from the schedules.
    pub(super) changes: BTreeMap<u64, String>,
}

impl Run {
    /// Returns the bytes of the run that count towards [`TEXT_BYTES_MAX`].
    pub(super) fn text_bytes(&self) -> u64 {
        length(&self.definition) + self.params.as_ref().map_or(0, |params| params.len() as u64)
    }
}

/// Returns the bytes of a schedule as it is stored.
pub(super) fn length(schedule: &Schedule) -> u64 {
    codec::length(schedule) as u64
}

impl OrchestratorState {
    /// Returns whether there is nothing to store.
    pub(crate) fn is_empty(&self) -> bool {
        self.version == 0 && self.nominal_ms == 0 && self.counts == OrchCounts::default()
    }

    /// Returns the bytes that count towards [`TEXT_BYTES_MAX`].
    #[cfg(test)]
    pub(crate) fn text_bytes(&self) -> u64 {
        self.text_bytes
    }

    /// Returns whether there is room for `more` bytes of schedules and runs.
    pub(super) fn has_room(&self, more: u64) -> bool {
        self.text_bytes.saturating_add(more) <= TEXT_BYTES_MAX
    }

    /// Raises the version and records the change of a schedule. The version counts every change
    /// that a copy of the state has to follow.
    pub(super) fn touch(&mut self, schedule: &str) {
        self.version += 1;
        if let Some(entry) = self.schedules.get_mut(schedule) {
            self.changes.remove(&entry.changed);
            entry.changed = self.version;
            self.changes.insert(self.version, schedule.to_owned());
        }
    }

    pub(super) fn touch_common(&mut self) {
        self.version += 1;
        self.common = self.version;
    }

    /// Returns the time at which the next lease may end, on the ledger's clock.
    pub(crate) fn nearest(&self) -> Option<u64> {
        self.leases.first().map(|(at, _)| *at)
    }

    /// Mixes an event into the digest of the journal.
    pub(super) fn journal(&mut self, schedule: &str, target: &str, words: [u64; 5]) {
        let mut mix = |word: u64| {
            // Folded multiplication, as in wyhash.
            let product = u128::from(self.journal ^ word ^ 0x9e37_79b9_7f4a_7c15)
                * u128::from(0xe703_7ed1_a0b4_28dbu64);
            self.journal = (product as u64) ^ ((product >> 64) as u64).rotate_left(29);
        };
        for text in [schedule, target] {
            mix(text.len() as u64);
            for chunk in text.as_bytes().chunks(8) {
                let mut word = [0; 8];
                word[..chunk.len()].copy_from_slice(chunk);
                mix(u64::from_le_bytes(word));
            }
        }
        words.into_iter().for_each(mix);
    }

    pub(super) fn remember(&mut self, schedule: &str, record: HistoryRecord) {
        match record.state {
            RunState::Succeeded => self.counts.succeeded += 1,
            RunState::Cancelled => self.counts.cancelled += 1,
            RunState::Skipped => {
                self.counts.skipped = self.counts.skipped.saturating_add(record.count);
                self.counts.reasons.locked += u64::from(record.run != 0);
            }
            RunState::Missed => {
                self.counts.missed = self.counts.missed.saturating_add(record.count)
            }
            state => {
                self.counts.failed += 1;
                self.counts.stuck += u64::from(state == RunState::Stuck);
            }
        }
        let words = [
            record.tick_ms as u64,
            record.run,
            u64::from(record.attempt),
            record.token.0,
            record.state as u64,
        ];
        self.journal(schedule, &record.target, words);
        if let Some(entry) = self.schedules.get_mut(schedule) {
            if entry.history.len() == HISTORY {
                entry.history.pop_front();
            }
            entry.history.push_back(record);
        }
    }

    /// Records ticks that are judged without a run.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn record_skipped(
        &mut self,
        schedule: &str,
        target: &str,
        tick_ms: i64,
        count: u64,
        reason: SkipReason,
        now_ms: i64,
    ) {
        self.counts.reasons.count(reason, count);
        let state = match reason {
            SkipReason::Misfire | SkipReason::Deadline => RunState::Missed,
            _ => RunState::Skipped,
        };
        let record = HistoryRecord {
            run: 0,
            target: target.to_owned(),
            tick_ms,
            count,
            state,
            reason: reason.as_str().to_owned(),
            attempt: 0,
            token: Token(0),
            node: String::new(),
            key: String::new(),
            started_ms: 0,
            ended_ms: now_ms,
            tasks: BTreeMap::new(),
        };
        self.remember(schedule, record);
    }
}
