//! [`OrchestratorState`]: the orchestrator's part of the replicated state machine.
//!
//! Nodes cache parts of this state. The *state version* increases with every change that those
//! cached copies must see.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::tagged::{self, Decode, Encode, zero_as_none};
use crate::base::{SessionId, Token};

use super::super::acl::{Caller, ClientKind};
use super::failures::FailureNotice;
use super::listing::TargetListing;
use super::op::{AttemptOutcome, SkipReason};
use super::reports::TaskDetails;
use super::run_index::RunIndex;
use super::schedule::{DEFINITION_BYTES_MAX, Schedule, Task};
use super::sweep::ScheduleBacklog;
use super::targets::TargetRecord;
use super::tasks::{TaskRecord, TaskState};
use super::time::{ClusterTime, EarlyTicks};
use super::workers::DriverLock;

/// Maximum number of history records per schedule.
pub const HISTORY_MAX: usize = 100;
/// Maximum number of schedules.
pub const SCHEDULES_MAX: u64 = 100_000;
/// Maximum number of budgets.
pub const BUDGET_NAMES_MAX: u64 = 2_048;
/// Maximum number of active runs per schedule, and of its buffered ticks.
pub const ACTIVE_MAX: u64 = 5_000;
/// Maximum number of runs that are assigned to one worker, whatever its capacity.
pub const ATTEMPTS_MAX: u32 = 1_024;
/// Maximum number of per-target watermarks in a schedule.
pub const TARGETS_MAX: usize = 8_192;
/// Number of ticks that one run may cause to be skipped before that is a problem.
pub(super) const DISPLACED_TICKS_MAX: u32 = 2;
/// Number of removed schedules that the state remembers. A cache that has missed more is reloaded.
pub(super) const TOMBSTONES_MAX: usize = 1_024;

/// Current state or final outcome of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The run is waiting for a worker.
    #[n(0)]
    Due,
    /// The run is assigned to a worker.
    #[n(1)]
    Running,
    /// Cancellation was requested, and the worker has not stopped yet. A waiting run is briefly in
    /// this state if it is cancelled together with many others.
    #[n(2)]
    Cancelling,
    /// All tasks succeeded.
    #[n(3)]
    Succeeded,
    /// A task failed.
    #[n(4)]
    Failed,
    /// The run was cancelled.
    #[n(5)]
    Cancelled,
    /// The run exceeded a time limit.
    #[n(6)]
    TimedOut,
    /// The run's lease expired, and no retries remain. A run that was waiting when the cluster was
    /// restored from a snapshot also ends in this state.
    #[n(7)]
    Lost,
    /// The handler did not stop within the grace period. Its later operations are rejected.
    #[n(8)]
    Stuck,
    /// The run or tick was skipped deliberately.
    #[n(9)]
    Skipped,
    /// The tick could not be started in time.
    #[n(10)]
    Missed,
}

impl RunState {
    /// Returns the lowercase name of the state.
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

    pub(super) fn is_failure(self) -> bool {
        matches!(self, RunState::Failed | RunState::TimedOut | RunState::Lost | RunState::Stuck)
    }

    pub(super) fn from_outcome(outcome: AttemptOutcome) -> RunState {
        match outcome {
            AttemptOutcome::Succeeded => RunState::Succeeded,
            AttemptOutcome::Failed => RunState::Failed,
            AttemptOutcome::Cancelled => RunState::Cancelled,
            AttemptOutcome::TimedOut => RunState::TimedOut,
            AttemptOutcome::Stuck => RunState::Stuck,
            AttemptOutcome::Interrupted => RunState::Lost,
            AttemptOutcome::Skipped { .. } => RunState::Skipped,
            AttemptOutcome::Postponed { .. } | AttemptOutcome::WindowClosed => RunState::Due,
        }
    }
}

/// An active run: waiting, running or being cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    /// Run ID.
    #[n(0)]
    pub id: u64,
    /// Schedule ID.
    #[n(1)]
    pub schedule: String,
    /// Node or target name; empty for a singleton.
    #[n(2)]
    pub target: String,
    /// Nominal time of the tick, in Unix ms.
    #[n(3)]
    pub tick_ms: i64,
    /// Number of attempts so far.
    #[n(4)]
    pub attempt: u32,
    /// Number of accepted attempts that were lost.
    #[n(5)]
    pub lost: u32,
    /// Fencing token of the current attempt; `None` while the run is waiting.
    #[cbor(n(6), with = "zero_as_none", has_nil)]
    pub token: Option<Token>,
    /// Worker session of the current or last attempt; `None` before the first.
    #[cbor(n(7), with = "zero_as_none", has_nil)]
    pub worker: Option<SessionId>,
    /// Name of that worker.
    #[cbor(n(8), with = "zero_as_none", has_nil)]
    pub node: Option<String>,
    /// State of the run.
    #[n(9)]
    pub state: RunState,
    /// Human-readable reason why the run is waiting or being cancelled.
    #[n(10)]
    pub reason: String,
    /// Idempotency key of the trigger.
    #[cbor(n(11), with = "zero_as_none", has_nil)]
    pub key: Option<String>,
    /// True if the run was triggered manually. Manual runs start even if the schedule is disabled.
    #[n(12)]
    pub manual: bool,
    /// True if the run may start outside the schedule's windows.
    #[n(13)]
    pub force: bool,
    /// Overrides the schedule's parameters, if set.
    #[n(14)]
    pub params: Option<String>,
    /// When the run's lease expires, in ms on the ledger clock. For a waiting run, this is the
    /// earliest time at which the run may start.
    #[n(15)]
    pub until: u64,
    /// When the run first started, in Unix ms; `None` if it has not started.
    #[cbor(n(16), with = "zero_as_none", has_nil)]
    pub started_ms: Option<i64>,
    /// Creation time on the ledger clock, in ms.
    #[n(17)]
    pub since: u64,
    /// The schedule definition that the run executes. It is the current one while the run waits,
    /// and fixed during an attempt.
    #[cbor(n(18), with = "tagged::adapted")]
    pub definition: Arc<Schedule>,
    /// Task records, in definition order.
    #[n(19)]
    pub tasks: Vec<TaskRecord>,
    /// Progress, per mille.
    #[n(20)]
    pub progress: u16,
    /// When the run's window closes, in Unix ms; `i64::MAX` for never.
    #[n(21)]
    pub closes_ms: i64,
    /// Whether the worker has accepted the current attempt, and so may have run host code.
    #[n(22)]
    pub is_accepted: bool,
    /// The workers that have declined or lost the run, the most recent one last.
    #[n(23)]
    pub tried_workers: Vec<SessionId>,
    /// Since when attempts have ended before a handler started, in ms on the ledger clock.
    #[n(24)]
    pub declined_since: Option<u64>,
    /// Number of ticks that were skipped because this run was active.
    #[n(25)]
    pub skipped_ticks: u32,
    /// True if an operator has cancelled the run, so that its end is no problem.
    #[n(26)]
    pub is_cancelled_by_operator: bool,
    /// [`Worker::client`] of the current or last attempt.
    #[cbor(n(27), decode_with = "tagged::optional")]
    pub client: Option<ClientKind>,
    /// The number of the current attempt's latest report.
    #[n(28)]
    pub report_number: Option<u64>,
    /// What the run delivers, if it belongs to a failure schedule.
    #[cbor(n(29), decode_with = "tagged::optional")]
    pub failure: Option<Box<FailureNotice>>,
}

/// An entry in a schedule's history: a finished run, or a range of skipped ticks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct HistoryRecord {
    /// Run ID; `None` for skipped ticks.
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(0), with = "zero_as_none", has_nil)]
    pub run: Option<u64>,
    /// Node or target name; empty for a singleton.
    #[n(1)]
    pub target: String,
    /// Nominal time of the tick, or of the last tick in a range, in Unix ms.
    #[n(2)]
    pub tick_ms: i64,
    /// Number of ticks that the record covers.
    #[n(3)]
    pub count: u64,
    /// Outcome of the run or of the skipped ticks.
    #[n(4)]
    pub state: RunState,
    /// Human-readable reason.
    #[n(5)]
    pub reason: String,
    /// Number of the last attempt.
    #[n(6)]
    pub attempt: u32,
    /// Fencing token of the attempt that ended the run; `None` if the run was waiting.
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(7), with = "zero_as_none", has_nil)]
    pub token: Option<Token>,
    /// Name of the last worker.
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(8), with = "zero_as_none", has_nil)]
    pub node: Option<String>,
    /// Idempotency key of the trigger.
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(9), with = "zero_as_none", has_nil)]
    pub key: Option<String>,
    /// When the run first started, in Unix ms; `None` if it never started.
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(10), with = "zero_as_none", has_nil)]
    pub started_ms: Option<i64>,
    /// Completion time, in Unix ms.
    #[n(11)]
    pub ended_ms: i64,
    /// The tasks that did not succeed. Filled only for a run that has several tasks, was started
    /// and did not succeed.
    #[n(12)]
    pub tasks: BTreeMap<String, TaskState>,
    /// All tasks, in definition order. Only the latest runs keep them.
    #[cbor(n(13), decode_with = "tagged::optional")]
    pub task_details: Option<Vec<TaskDetails>>,
}

/// A pause, during which no run starts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Pause {
    /// Human-readable note.
    #[n(0)]
    pub note: String,
    /// When the pause expires, in Unix ms.
    #[n(1)]
    pub until_ms: i64,
}

/// A session that is registered to execute runs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Worker {
    /// Session of the worker.
    #[n(0)]
    pub session: SessionId,
    /// Name of the session.
    #[serde(rename = "node")]
    #[n(1)]
    pub name: String,
    /// Task kinds that the worker has handlers for, sorted.
    #[n(2)]
    pub kinds: Vec<String>,
    /// Labels of the worker.
    #[n(3)]
    pub labels: BTreeMap<String, String>,
    /// Version of the worker.
    #[n(4)]
    pub version: u32,
    /// Maximum number of concurrent runs; 0 for no limit.
    #[n(5)]
    pub capacity: u32,
    /// Number of runs assigned to the worker.
    #[n(6)]
    pub running: u32,
    /// When a worker with this name first registered, in Unix ms.
    #[serde(skip)]
    #[n(7)]
    pub since_ms: i64,
    /// True if the worker gets no new run, because its node is being taken out of service.
    #[serde(rename = "draining")]
    #[n(8)]
    pub is_draining: bool,
    /// When the worker was last assigned a run, in ms on the ledger clock.
    #[serde(skip)]
    #[n(9)]
    pub last_assigned: Option<u64>,
    /// True if no later process will have the worker's name. It is then a target of `each_node`
    /// schedules only while it is registered.
    #[serde(skip)]
    #[n(10)]
    pub has_generated_name: bool,
    /// How the ACL identifies the worker; `None` for a member.
    #[serde(skip)]
    #[cbor(n(11), decode_with = "tagged::optional")]
    pub client: Option<ClientKind>,
    /// The prefixes of the schedules that the ACL lets it run.
    #[serde(skip)]
    #[n(12)]
    pub prefixes: Vec<String>,
    /// True if a later process has registered under the worker's name, and the worker has sent
    /// nothing since. It may then be that process's dead predecessor.
    #[serde(skip)]
    #[n(13)]
    pub is_superseded: bool,
    /// State version at which the registration last changed. No two workers have the same.
    #[serde(skip)]
    #[n(14)]
    pub changed: u64,
}

impl Worker {
    /// Returns whether the worker is eligible for a schedule: it has the required handlers, labels,
    /// version and permission.
    pub fn is_eligible(&self, schedule: &Schedule) -> bool {
        !self.is_excluded(schedule) && schedule.tasks.iter().all(|task| self.handles(task))
    }

    pub(super) fn handles(&self, task: &Task) -> bool {
        self.kinds.binary_search(&task.kind).is_ok()
    }

    /// Returns whether the ACL lets the worker run the schedule with this ID.
    pub(super) fn may_run(&self, id: &str) -> bool {
        self.prefixes.iter().any(|prefix| id.starts_with(prefix))
    }

    pub(super) fn missing_label<'a>(&self, of: &'a Schedule) -> Option<(&'a String, &'a String)> {
        of.requires.iter().find(|(label, value)| self.labels.get(*label) != Some(value))
    }

    /// Returns whether a schedule's labels and the ACL select the worker. They say where the
    /// schedule should run, whereas handlers and versions say where it can.
    pub(super) fn is_selected(&self, schedule: &Schedule) -> bool {
        self.may_run(&schedule.id) && self.missing_label(schedule).is_none()
    }

    /// Returns whether the worker lacks the labels, the version or the permission for a schedule.
    pub(super) fn is_excluded(&self, schedule: &Schedule) -> bool {
        !self.is_selected(schedule) || self.version < schedule.lowest_version()
    }

    /// Returns whether the worker makes its node a target of a per-node schedule. One of the
    /// handlers suffices, so that a node which lacks the others is missed.
    pub fn makes_target(&self, schedule: &Schedule) -> bool {
        !self.is_excluded(schedule) && schedule.tasks.iter().any(|task| self.handles(task))
    }

    /// Returns whether the worker can take another run.
    pub fn has_capacity(&self) -> bool {
        !self.is_draining && self.running < self.slots()
    }

    /// Returns the number of runs that the worker can have.
    pub fn slots(&self) -> u32 {
        if self.capacity == 0 { ATTEMPTS_MAX } else { self.capacity.min(ATTEMPTS_MAX) }
    }
}

/// A budget: a cluster-wide semaphore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct RunBudget {
    /// Total number of units.
    #[n(0)]
    pub limit: u32,
    /// Units held by runs.
    #[n(1)]
    pub used: u32,
}

/// Counts of skipped ticks and runs, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct SkipCounts {
    /// See [`SkipReason::Misfire`].
    #[n(0)]
    pub misfire: u64,
    /// See [`SkipReason::Deadline`].
    #[n(1)]
    pub deadline: u64,
    /// See [`SkipReason::Window`].
    #[n(2)]
    pub window: u64,
    /// See [`SkipReason::Blackout`].
    #[n(3)]
    pub blackout: u64,
    /// See [`SkipReason::Overlap`].
    #[n(4)]
    pub overlap: u64,
    /// See [`SkipReason::Halted`].
    #[n(5)]
    pub halted: u64,
    /// Runs skipped because another node held the lock that the host requires around each run.
    #[n(6)]
    pub locked: u64,
}

impl SkipCounts {
    pub(super) fn count(&mut self, reason: SkipReason, ticks: u64) {
        let counter = match reason {
            SkipReason::Misfire => &mut self.misfire,
            SkipReason::Deadline => &mut self.deadline,
            SkipReason::Window | SkipReason::WindowClosed => &mut self.window,
            SkipReason::Blackout => &mut self.blackout,
            SkipReason::Overlap => &mut self.overlap,
            SkipReason::Halted => &mut self.halted,
        };
        *counter = counter.saturating_add(ticks);
    }
}

/// Cumulative counters since the ledger was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct OrchCounts {
    /// Attempts assigned to workers.
    #[n(0)]
    pub claimed: u64,
    /// Runs that succeeded.
    #[n(1)]
    pub succeeded: u64,
    /// Runs that failed, were lost, timed out or got stuck.
    #[n(2)]
    pub failed: u64,
    /// Runs that were cancelled.
    #[n(3)]
    pub cancelled: u64,
    /// Ticks that were skipped deliberately.
    #[n(4)]
    pub skipped: u64,
    /// Ticks that could not be started in time.
    #[n(5)]
    pub missed: u64,
    /// Accepted attempts that were lost.
    #[n(6)]
    pub lost: u64,
    /// Runs whose handler did not stop.
    #[n(7)]
    pub stuck: u64,
    /// Operations rejected because of a stale token.
    #[n(8)]
    pub stale_tokens: u64,
    /// Requests to start or skip a tick that were rejected because the tick was already processed.
    #[n(9)]
    pub already_claimed: u64,
    /// Lease renewals.
    #[n(10)]
    pub renewals: u64,
    /// Missed and skipped ticks by reason.
    #[n(11)]
    pub reasons: SkipCounts,
}

impl OrchCounts {
    /// Subtracts a history record's skipped ticks from the counters. Called when cluster time has
    /// stepped back, which makes those ticks due again.
    pub(super) fn subtract(&mut self, record: &HistoryRecord) {
        let counter =
            if record.state == RunState::Missed { &mut self.missed } else { &mut self.skipped };
        *counter = counter.saturating_sub(record.count);
        let all = [
            (SkipReason::Misfire, &mut self.reasons.misfire),
            (SkipReason::Deadline, &mut self.reasons.deadline),
            (SkipReason::Window, &mut self.reasons.window),
            (SkipReason::Blackout, &mut self.reasons.blackout),
            (SkipReason::Overlap, &mut self.reasons.overlap),
            (SkipReason::Halted, &mut self.reasons.halted),
        ];
        for (_, count) in
            all.into_iter().filter(|(reason, _)| record.reason.starts_with(reason.as_str()))
        {
            *count = count.saturating_sub(record.count);
        }
    }
}

/// A schedule with its watermarks, its runs and its history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ScheduleEntry {
    /// Definition of the schedule.
    #[cbor(n(0), with = "tagged::adapted")]
    pub definition: Arc<Schedule>,
    /// Revision of the definition. Unique across all schedules in this ledger, and never reused.
    #[n(1)]
    pub revision: u64,
    /// A time in Unix ms. No tick at or before this time is due, for any target. Despite the name,
    /// the field is not only the creation time. It is set when the schedule is created or
    /// re-enabled, and when its scope or a setting that determines its ticks changes.
    #[n(2)]
    pub created_ms: i64,
    /// Time of the last write, in Unix ms.
    #[n(3)]
    pub updated_ms: i64,
    /// The schedule's own pause, if any.
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// Watermark of each target, in Unix ms. All ticks up to it have been started, buffered or
    /// skipped.
    #[n(5)]
    pub watermarks: BTreeMap<String, i64>,
    /// Ticks queued behind an active run, as (target, nominal time).
    #[n(6)]
    pub buffer: VecDeque<(String, i64)>,
    /// IDs of the active runs.
    #[n(7)]
    pub active: BTreeSet<u64>,
    /// Latest history records, oldest first.
    #[n(8)]
    pub history: VecDeque<HistoryRecord>,
    /// The nominal time of the most recently started tick, and the number of its runs that failed.
    /// Used for `halt_after_failures`.
    #[n(9)]
    pub tick_failures: (i64, u32),
    /// State version at which the schedule last changed.
    #[n(10)]
    pub changed: u64,
    /// The state of each target.
    #[n(11)]
    pub targets: BTreeMap<String, TargetRecord>,
    /// When a pause was last lifted, in Unix ms.
    #[n(12)]
    pub resumed_ms: Option<i64>,
    /// The latest tick that was processed for any forgotten generated name, in Unix ms. It becomes
    /// the watermark of such a name that returns.
    #[n(13)]
    pub forgotten_ms: Option<i64>,
    /// True if `history` has evicted a record. Its length cannot tell, because a rewind shortens
    /// it.
    #[n(14)]
    pub is_history_truncated: bool,
    /// The targets of an `each_target` schedule.
    #[n(15)]
    pub listing: TargetListing,
}

impl ScheduleEntry {
    /// Returns a target's watermark, or `created_ms` if it has none. Claims and skips compare this
    /// value, because a clock correction can move either time.
    pub(super) fn watermark(&self, target: &str) -> i64 {
        self.watermarks.get(target).copied().unwrap_or(self.created_ms)
    }

    /// Sets a target's watermark. If a new target would exceed [`TARGETS_MAX`], first evicts the
    /// targets with the lowest watermarks: many at once, so that few calls search for them.
    pub(super) fn set_watermark(&mut self, target: &str, upto_ms: i64) {
        if self.watermarks.len() >= TARGETS_MAX && !self.watermarks.contains_key(target) {
            let mut times = Vec::from_iter(self.watermarks.values().copied());
            let (_, &mut floor_ms, _) = times.select_nth_unstable(TARGETS_MAX / 16);
            // Raise `created_ms`, which applies to all targets, so that the evicted targets' ticks
            // cannot become due again. The remaining watermarks are higher, so their targets lose
            // no ticks.
            self.watermarks.retain(|_, at_ms| *at_ms > floor_ms);
            self.created_ms = self.created_ms.max(floor_ms);
        }
        self.watermarks.insert(target.to_owned(), upto_ms);
    }
}

/// The orchestrator's part of the replicated state machine.
#[derive(Debug, Default)]
pub struct OrchestratorState {
    pub(super) version: u64,
    /// Latest wall time at which the driver dispatched work, in Unix ms.
    pub(super) nominal_ms: i64,
    /// When a worker, a budget or a driver last became available, in Unix ms.
    pub(super) freed_ms: Option<i64>,
    pub(super) driver: DriverLock,
    /// When the latest driver took over, in Unix ms.
    pub(super) driver_since_ms: Option<i64>,
    pub(super) time: ClusterTime,
    /// Cluster time of the operation being applied, in Unix ms. Derived from `time`.
    pub(super) cluster_time_ms: i64,
    pub(super) early: EarlyTicks,
    pub(super) last_run: u64,
    pub(super) last_revision: u64,
    /// The last revision that survived the latest forced recovery.
    pub(super) recovered_revision: Option<u64>,
    /// The history digest: an order-sensitive hash of all run starts and outcomes. The events
    /// themselves are not stored in it.
    pub(super) history_digest: u64,
    pub(super) counts: OrchCounts,
    pub(super) paused: Option<Pause>,
    /// When the global pause was last lifted, in Unix ms.
    pub(super) resumed_ms: Option<i64>,
    pub(super) backlog: ScheduleBacklog,
    pub(super) schedules: BTreeMap<String, ScheduleEntry>,
    pub(super) runs: BTreeMap<u64, Run>,
    pub(super) workers: BTreeMap<u64, Worker>,
    /// When each worker name was first seen, in Unix ms.
    pub(super) first_seen: BTreeMap<String, i64>,
    pub(super) budgets: BTreeMap<String, RunBudget>,
    /// IDs of removed schedules, by the state version of the removal. Nodes use these tombstones to
    /// remove the schedules from their caches.
    pub(super) removed: BTreeMap<u64, String>,
    /// Version at which cluster time or the global pause last changed, or a worker left.
    pub(super) common_version: u64,
    /// Expiry index: (lease expiry, run ID). Derived from `runs`.
    pub(super) leases: BTreeSet<(u64, u64)>,
    /// The run of each attempt, by worker and token. Derived from `runs`.
    pub(super) assignments: BTreeMap<(SessionId, Token), u64>,
    /// Derived from `runs`.
    pub(super) run_index: RunIndex,
    /// The worker and the schedule of each unanswered request for targets. Derived from
    /// `schedules`.
    pub(super) listing_requests: BTreeSet<(SessionId, String)>,
    /// Bytes counted against [`DEFINITION_BYTES_MAX`]. Derived from `schedules` and `runs`.
    pub(super) definition_bytes: u64,
    /// Schedule IDs by the version of their last change. Derived from `schedules`.
    pub(super) changes: BTreeMap<u64, String>,
    /// The sessions of the workers with each name. Derived from `workers`.
    pub(super) nodes: BTreeMap<String, BTreeSet<u64>>,
    /// Bytes counted against [`super::WORKER_BYTES_MAX`]. Derived from `workers`.
    pub(super) worker_bytes: u64,
    /// The schedule of each run in a history. Derived from `schedules`.
    pub(super) finished: BTreeMap<u64, String>,
    /// The assigned runs of schedules that do not exist, by schedule ID. Derived from `runs`.
    pub(super) stopping: BTreeMap<String, BTreeSet<u64>>,
}

impl Run {
    /// Returns the worker and the token of the current attempt; `None` while the run is waiting.
    pub(super) fn assignment(&self) -> Option<(SessionId, Token)> {
        self.worker.zip(self.token)
    }

    pub(super) fn is_assigned(&self) -> bool {
        self.token.is_some()
    }

    /// Returns the name of the last worker. A session's name may be empty.
    pub(super) fn worker_name(&self) -> &str {
        self.node.as_deref().unwrap_or_default()
    }

    /// Returns whether `caller` is the client that the current attempt was assigned to.
    pub(super) fn belongs_to(&self, caller: &Caller) -> bool {
        self.client == Some(caller.kind())
            && caller.name.as_ref().is_none_or(|name| name == self.worker_name())
    }

    /// Marks the run as cancelled for a reason that is no problem of its schedule.
    pub(super) fn withdraw(&mut self, reason: &str) {
        (self.state, self.is_cancelled_by_operator) = (RunState::Cancelling, true);
        reason.clone_into(&mut self.reason);
    }

    /// Returns whether workers have declined a tick until it is too late to start it.
    pub(super) fn is_past_deadline(&self, now_ms: i64) -> bool {
        let late_ms =
            now_ms.saturating_sub(self.tick_ms).saturating_sub_unsigned(self.definition.jitter_ms);
        let is_unstarted_tick =
            !self.manual && self.declined_since.is_some() && self.started_ms.is_none();
        is_unstarted_tick && self.definition.start_deadline().is_some_and(|ms| late_ms > ms)
    }

    /// Returns the bytes that the run counts against [`DEFINITION_BYTES_MAX`].
    pub(super) fn definition_bytes(&self) -> u64 {
        encoded_size(&self.definition)
            + self.params.as_ref().map_or(0, |params| params.len() as u64)
            + self.failure.as_ref().map_or(0, |notice| tagged::length(notice) as u64)
    }
}

/// Returns the encoded size of a schedule, in bytes.
pub(super) fn encoded_size(schedule: &Schedule) -> u64 {
    tagged::length(schedule) as u64
}

impl OrchestratorState {
    /// Returns whether there is nothing to store.
    pub(crate) fn is_empty(&self) -> bool {
        self.version == 0 && self.time == ClusterTime::default()
    }

    /// Returns the number of schedules.
    pub(in crate::ledger) fn schedule_count(&self) -> usize {
        self.schedules.len()
    }

    #[cfg(test)]
    pub(crate) fn definition_bytes(&self) -> u64 {
        self.definition_bytes
    }

    /// Returns whether `additional` bytes still fit within [`DEFINITION_BYTES_MAX`].
    pub(super) fn has_capacity(&self, additional: u64) -> bool {
        self.definition_bytes.saturating_add(additional) <= DEFINITION_BYTES_MAX
    }

    /// Increments the state version and marks a schedule as changed. Must be called for every
    /// change to a schedule that cached copies need to see.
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
        self.common_version = self.version;
    }

    /// Returns the longest pause that holds a schedule at `now_ms`: its own, or the global one.
    pub(super) fn pause<'a>(&'a self, entry: &'a ScheduleEntry, now_ms: i64) -> Option<&'a Pause> {
        let pauses = [&self.paused, &entry.paused].into_iter().flatten();
        pauses.filter(|pause| pause.until_ms > now_ms).max_by_key(|pause| pause.until_ms)
    }

    /// Returns the active runs of a schedule, ordered by ID.
    pub(super) fn runs_in<'a>(&'a self, entry: &'a ScheduleEntry) -> impl Iterator<Item = &'a Run> {
        entry.active.iter().filter_map(|id| self.runs.get(id))
    }

    /// Returns the assigned runs of a schedule, ordered by ID.
    pub(super) fn assigned_in<'a>(
        &'a self,
        entry: &'a ScheduleEntry,
    ) -> impl Iterator<Item = &'a Run> {
        self.run_index.assigned(&entry.definition.id).filter_map(|id| self.runs.get(&id))
    }
}
