//! Operations of the orchestrator (the job scheduler), and their outcomes.
//!
//! A *singleton* schedule has the whole cluster as its only target.

use crate::base::error::Error;
use crate::base::tagged::{self, Decode, Encode, zero_as_none};
use crate::base::{SessionId, Status, Token};

use super::listing::TargetNodes;
use super::quotas::RECORD_BYTES_MAX;
use super::reports::RunReport;
use super::schedule::{DEFINITION_BYTES_MAX, Schedule};
use super::workers::WorkerSpec;

/// Maximum size of a checkpoint, in bytes.
pub const CHECKPOINT_MAX: usize = 64 << 10;
/// Maximum stored length of a message, note or reason, in bytes. Longer text is truncated.
pub const MESSAGE_MAX: usize = 256;

/// Whether a schedule's windows (times at which runs may start) and blackouts (times at which they
/// may not) allow a start. The status applies to one schedule revision at one point in time.
///
/// The proposer computes the status, because members may have different time zone data. If each
/// member computed the status, their ledgers could diverge. The ledger only checks that the
/// revision is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WindowStatus {
    /// Runs may start.
    #[n(0)]
    Open {
        /// When the window closes or a blackout starts, in Unix ms; `i64::MAX` for never.
        #[n(0)]
        until_ms: i64,
    },
    /// No window is open.
    #[n(1)]
    Outside {
        /// When the next window opens or a blackout starts, in Unix ms.
        #[n(0)]
        until_ms: i64,
    },
    /// A blackout is in effect.
    #[n(2)]
    Blackout {
        /// When the blackout ends, in Unix ms.
        #[n(0)]
        until_ms: i64,
    },
}

/// Request to claim a due tick: creates a run for the tick and assigns it to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    /// Schedule ID.
    #[n(0)]
    pub schedule: String,
    /// Node or target name; empty for a singleton.
    #[n(1)]
    pub target: String,
    /// Schedule revision from which the proposer computed `tick_ms` and `window`.
    #[n(2)]
    pub revision: u64,
    /// Expected watermark of the target, in Unix ms; the schedule's creation time for none. The
    /// proposer guarantees that no other tick lies between this time and `tick_ms`.
    #[n(3)]
    pub from_ms: i64,
    /// Nominal time of the tick, in Unix ms.
    #[n(4)]
    pub tick_ms: i64,
    /// The proposer's wall clock, in Unix ms. If the reading differs too much from cluster time,
    /// the ledger uses cluster time instead.
    #[n(5)]
    pub now_ms: i64,
    /// Window status at `now_ms`.
    #[n(6)]
    pub window: WindowStatus,
    /// Session of the worker that receives the run.
    #[n(7)]
    pub worker: SessionId,
}

/// Why a tick was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SkipReason {
    /// No node started the tick in time, and the schedule's policy for late ticks (`MisfirePolicy`)
    /// does not allow a late start.
    #[n(0)]
    Misfire,
    /// The start deadline passed before the tick could be started.
    #[n(1)]
    Deadline,
    /// The window was closed.
    #[n(2)]
    Window,
    /// A blackout was in effect.
    #[n(3)]
    Blackout,
    /// The tick was due within a window, which closed before the tick could start.
    #[n(4)]
    WindowClosed,
    /// A run of the same schedule and target was still active.
    #[n(5)]
    Overlap,
    /// The tick had already failed on too many nodes.
    #[n(6)]
    Halted,
}

impl SkipReason {
    /// Returns the lowercase name of the reason.
    pub fn as_str(self) -> &'static str {
        match self {
            SkipReason::Misfire => "misfire",
            SkipReason::Deadline => "deadline",
            SkipReason::Window => "window",
            SkipReason::Blackout => "blackout",
            SkipReason::WindowClosed => "window_closed",
            SkipReason::Overlap => "overlap",
            SkipReason::Halted => "halted",
        }
    }
}

/// Outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AttemptOutcome {
    /// All tasks succeeded.
    #[n(0)]
    Succeeded,
    /// A task failed.
    #[n(1)]
    Failed,
    /// The attempt stopped on request.
    #[n(2)]
    Cancelled,
    /// The attempt stopped after exceeding a time limit.
    #[n(3)]
    TimedOut,
    /// The attempt did not stop within the grace period. Its later operations are rejected.
    #[n(4)]
    Stuck,
    /// The attempt cannot start now, for example because a host precondition failed. The run is
    /// retried later.
    #[n(5)]
    Postponed {
        /// Delay before the retry, in ms.
        #[n(0)]
        retry_ms: u32,
    },
    /// The window closed. The run resumes from its checkpoint in the next window.
    #[n(6)]
    WindowClosed,
    /// The attempt could not acquire the lock that the host requires around each run.
    #[n(7)]
    Skipped {
        /// True if the lock's holder may have run the tick, which this ledger would not show.
        #[n(0)]
        is_lock_only: bool,
    },
    /// The attempt stopped because its worker shut down. It counts as a lost attempt.
    #[n(8)]
    Interrupted,
}

/// An orchestrator operation. Every `now_ms` is the proposer's wall clock, in Unix ms.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchOp {
    /// Creates or replaces a schedule. An identical definition keeps the current revision.
    #[n(0)]
    Define {
        /// The new definition.
        #[n(0)]
        schedule: Box<Schedule>,
        /// Expected current revision: 0 if the schedule must not exist, `None` to skip the check.
        #[n(1)]
        expected: Option<u64>,
        /// The proposer's wall clock.
        #[n(2)]
        now_ms: i64,
    },
    /// Removes a schedule and cancels its runs. An attempt keeps its budgets until it has ended.
    #[n(1)]
    Remove {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// As in `Define`.
        #[n(1)]
        expected: Option<u64>,
    },
    /// Registers the calling session as a worker.
    #[n(2)]
    Join {
        /// The worker.
        #[n(0)]
        spec: WorkerSpec,
        /// The proposer's wall clock.
        #[n(1)]
        now_ms: i64,
    },
    /// Deregisters the calling session as a worker and drops its clock report.
    #[n(3)]
    Leave,
    /// Claims a tick.
    #[n(4)]
    Claim(#[n(0)] Box<Claim>),
    /// Skips the ticks of a target from its watermark (exclusive) to `upto_ms` (inclusive).
    #[n(5)]
    Skip {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// Node or target name; empty for a singleton.
        #[n(1)]
        target: String,
        /// As in [`Claim`].
        #[n(2)]
        revision: u64,
        /// See [`Claim::from_ms`].
        #[n(3)]
        from_ms: i64,
        /// New watermark, in Unix ms.
        #[n(4)]
        upto_ms: i64,
        /// Number of skipped ticks, possibly a lower bound. 0 is a special case that skips nothing:
        /// it advances the watermark past a tick that had already started when cluster time stepped
        /// back.
        #[n(5)]
        count: u64,
        /// Why the ticks are skipped.
        #[n(6)]
        reason: SkipReason,
        /// The proposer's wall clock.
        #[n(7)]
        now_ms: i64,
        /// Number of early ticks that the proposer knows in the range. A rewind can restore an old
        /// watermark, so `from_ms` alone does not reveal an outdated plan. `None` skips the check.
        #[n(8)]
        early_count: Option<u64>,
    },
    /// Creates a manual run, which then waits for a worker.
    #[n(6)]
    Trigger {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// Node or target name; empty for a singleton.
        #[n(1)]
        target: String,
        /// Idempotency key: triggers with the same schedule, target and key create one run. Empty
        /// disables deduplication.
        #[n(2)]
        key: String,
        /// Nominal time of the run, in Unix ms; `None` for now.
        #[n(3)]
        tick_ms: Option<i64>,
        /// Allows the run to start outside the schedule's windows. Blackouts still apply.
        #[n(4)]
        force: bool,
        /// Overrides the schedule's parameters, if set.
        #[n(5)]
        params: Option<String>,
        /// The proposer's wall clock.
        #[n(6)]
        now_ms: i64,
    },
    /// Assigns a waiting run to a worker, starting a new attempt.
    #[n(7)]
    Assign {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Schedule revision from which the proposer computed `window`.
        #[n(1)]
        revision: u64,
        /// Session of the worker that receives the run.
        #[n(2)]
        worker: SessionId,
        /// The proposer's wall clock.
        #[n(3)]
        now_ms: i64,
        /// Window status at `now_ms`.
        #[n(4)]
        window: WindowStatus,
    },
    /// Renews the lease of an attempt. The first renewal accepts the attempt.
    #[n(8)]
    Renew {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Fencing token of the attempt.
        #[n(1)]
        token: Token,
        /// Progress of the run, per mille.
        #[n(2)]
        progress: u16,
        /// Whether a handler of the attempt has started.
        #[n(3)]
        has_started: bool,
        /// What has become of the tasks.
        #[cbor(n(4), decode_with = "tagged::optional")]
        report: Option<RunReport>,
    },
    /// Records the result of a task. Later attempts do not repeat a task that succeeded.
    #[n(9)]
    FinishTask {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Fencing token of the attempt.
        #[n(1)]
        token: Token,
        /// Index of the task in the schedule.
        #[n(2)]
        task: u16,
        /// Whether the task succeeded.
        #[n(3)]
        ok: bool,
        /// What has become of the tasks.
        #[cbor(n(4), decode_with = "tagged::optional")]
        report: Option<RunReport>,
    },
    /// Stores a checkpoint for the next attempt of a task.
    #[n(10)]
    Checkpoint {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Fencing token of the attempt.
        #[n(1)]
        token: Token,
        /// Index of the task in the schedule.
        #[n(2)]
        task: u16,
        /// Checkpoint data, at most [`CHECKPOINT_MAX`] bytes.
        #[cbor(n(3), with = "tagged::bytes")]
        data: Vec<u8>,
        /// Increases with each checkpoint of the attempt. A client may send a request twice, and
        /// the late copy must not replace a newer checkpoint.
        #[n(4)]
        number: u64,
    },
    /// Records the outcome of an attempt.
    #[n(11)]
    Finish {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Fencing token of the attempt.
        #[n(1)]
        token: Token,
        /// Outcome of the attempt.
        #[n(2)]
        end: AttemptOutcome,
        /// Human-readable message.
        #[n(3)]
        message: String,
        /// The proposer's wall clock.
        #[n(4)]
        now_ms: i64,
        /// What has become of the tasks.
        #[cbor(n(5), decode_with = "tagged::optional")]
        report: Option<RunReport>,
    },
    /// Requests cancellation of a run. A waiting run is cancelled immediately.
    #[n(12)]
    Cancel {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Human-readable reason.
        #[n(1)]
        reason: String,
        /// The proposer's wall clock.
        #[n(2)]
        now_ms: i64,
    },
    /// Pauses one schedule or all schedules. No run starts during a pause.
    #[n(13)]
    Pause {
        /// Schedule ID; `None` for a global pause.
        #[n(0)]
        schedule: Option<String>,
        /// Human-readable reason.
        #[n(1)]
        note: String,
        /// When the pause expires, in Unix ms; `i64::MAX` for never.
        #[n(2)]
        until_ms: i64,
    },
    /// Lifts a pause.
    #[n(14)]
    Unpause {
        /// Schedule ID; `None` for the global pause.
        #[n(0)]
        schedule: Option<String>,
    },
    /// Sets the limit of a budget. Runs keep the units that they have already acquired.
    #[n(15)]
    Budget {
        /// Budget name.
        #[n(0)]
        name: String,
        /// New limit; 0 removes the budget.
        #[n(1)]
        limit: u32,
    },
    /// Reports the wall clock of the caller's node.
    #[n(16)]
    Time {
        /// The wall clock, in Unix ms.
        #[n(0)]
        now_ms: i64,
    },
    /// Lowers every future watermark to the current time. This recovers from a clock that ran
    /// ahead. Ticks that started too early because of that clock can then run a second time.
    /// Also forgets past failures, and the nodes that are no longer workers.
    #[n(17)]
    Reset {
        /// Schedule ID; `None` for all schedules.
        #[n(0)]
        schedule: Option<String>,
    },
    /// Asks an eligible worker for the targets of an `each_target` schedule.
    #[n(18)]
    RequestTargets {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
    },
    /// Answers `RequestTargets`.
    #[n(19)]
    ListTargets {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// The result of the worker's topology callback.
        #[n(1)]
        targets: TargetNodes,
    },
    /// Answers `RequestTargets` with a failure.
    #[n(20)]
    FailListing {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// Human-readable reason.
        #[n(1)]
        reason: String,
    },
}

impl OrchOp {
    /// Returns the report that the operation carries, with its run and its attempt's token.
    pub(super) fn report(&self) -> Option<((u64, Token), &RunReport)> {
        match self {
            OrchOp::Renew { run, token, report, .. }
            | OrchOp::FinishTask { run, token, report, .. }
            | OrchOp::Finish { run, token, report, .. } => Some(((*run, *token), report.as_ref()?)),
            _ => None,
        }
    }

    /// Returns whether the operation can grow the state permanently. Such operations are rejected
    /// while disk space is low.
    pub(crate) fn grows_state(&self) -> bool {
        matches!(
            self,
            OrchOp::Define { .. }
                | OrchOp::Claim(_)
                | OrchOp::Trigger { .. }
                | OrchOp::ListTargets { .. }
                | OrchOp::Checkpoint { .. }
                | OrchOp::Budget { .. }
        )
    }

    /// Returns whether the operation can concern more runs or schedules than it may visit.
    pub(super) fn may_leave_backlog(&self) -> bool {
        matches!(
            self,
            OrchOp::Define { .. }
                | OrchOp::Remove { .. }
                | OrchOp::Join { .. }
                | OrchOp::Leave
                | OrchOp::Reset { .. }
        )
    }

    /// Returns whether the operation is idempotent: a retry leaves the same state and returns a
    /// valid outcome. `Join` and `Leave` are not, because a late copy of one would undo the other.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            OrchOp::Define { expected, .. } => return expected.is_none(),
            OrchOp::Trigger { key, .. } => return !key.is_empty(),
            _ => {}
        }
        matches!(
            self,
            OrchOp::Pause { .. }
                | OrchOp::Unpause { .. }
                | OrchOp::Renew { .. }
                | OrchOp::FinishTask { .. }
                | OrchOp::Checkpoint { .. }
                | OrchOp::Finish { .. }
                | OrchOp::Budget { .. }
                | OrchOp::Time { .. }
                | OrchOp::Reset { .. }
        )
    }
}

/// Why an operation is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchInvalidReason {
    /// The schedule is invalid. The proposing node reports the details to the caller.
    #[n(0)]
    Schedule,
    /// A name is not 1 to 128 printable ASCII characters without spaces.
    #[n(1)]
    Name,
    /// The checkpoint is too large.
    #[n(2)]
    Checkpoint,
    /// The task index is out of range.
    #[n(3)]
    Task,
    /// The tick is in the future.
    #[n(4)]
    Future,
    /// The caller has no live session.
    #[n(5)]
    Worker,
    /// The target does not fit the schedule's scope.
    #[n(6)]
    Target,
}

/// The outcome of an [`OrchOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchOutcome {
    /// The attempt was assigned to the worker.
    #[n(0)]
    Claimed {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// Fencing token of the attempt.
        #[n(1)]
        token: Token,
        /// Attempt number, starting at 1.
        #[n(2)]
        attempt: u32,
        /// Lease TTL, in ms.
        #[n(3)]
        lease_ms: u32,
    },
    /// The tick was already processed, the run is already assigned or not yet due for a retry, or
    /// a skip is outdated. See also [`OrchOutcome::ALREADY_PROCESSED`].
    #[n(1)]
    AlreadyClaimed {
        /// ID of the tick's run; `None` if no run was created or its record was discarded.
        #[cbor(n(0), with = "zero_as_none", has_nil)]
        run: Option<u64>,
        /// Fencing token of the run's last attempt; `None` if unknown.
        #[cbor(n(1), with = "zero_as_none", has_nil)]
        token: Option<Token>,
        /// Session of the run's worker; `None` if unknown.
        #[cbor(n(2), with = "zero_as_none", has_nil)]
        by: Option<SessionId>,
        /// When the run first started, in Unix ms; `None` if unknown.
        #[cbor(n(3), with = "zero_as_none", has_nil)]
        since_ms: Option<i64>,
    },
    /// The start is blocked by an active run of the same target, or by the schedule's parallelism
    /// limit.
    #[n(2)]
    Busy {
        /// A blocking run; `None` if the ledger has yet to correct the target's watermark.
        #[cbor(n(0), with = "zero_as_none", has_nil)]
        run: Option<u64>,
        /// True if the tick stays due; false if the overlap policy has buffered or skipped it.
        #[n(1)]
        due: bool,
    },
    /// No window is open.
    #[n(3)]
    OutsideWindow {
        /// When the next window opens or a blackout starts, in Unix ms.
        #[n(0)]
        until_ms: i64,
    },
    /// A blackout is in effect.
    #[n(4)]
    Blackout {
        /// When the blackout ends, in Unix ms.
        #[n(0)]
        until_ms: i64,
    },
    /// The schedule is paused, or a global pause is in effect.
    #[n(5)]
    Paused {
        /// When the pause expires, in Unix ms.
        #[n(0)]
        until_ms: i64,
    },
    /// The schedule is disabled.
    #[n(6)]
    Disabled,
    /// A required budget has too few free units.
    #[n(7)]
    BudgetExhausted,
    /// The worker is gone, at capacity, or not eligible for the run.
    #[n(8)]
    NoEligibleNode,
    /// The schedule's revision differs from the expected one.
    #[n(9)]
    StaleRevision {
        /// Current revision; `None` if the schedule does not exist.
        #[cbor(n(0), with = "zero_as_none", has_nil)]
        current: Option<u64>,
    },
    /// The tick has failed on too many targets.
    #[n(10)]
    Halted,
    /// The token does not belong to the run's current attempt.
    #[n(11)]
    StaleToken {
        /// Token of the current attempt; `None` if there is none.
        #[cbor(n(0), with = "zero_as_none", has_nil)]
        current: Option<Token>,
    },
    /// The schedule or run does not exist.
    #[n(12)]
    NotFound,
    /// The operation is invalid.
    #[n(13)]
    Invalid(#[n(0)] OrchInvalidReason),
    /// The operation would exceed a limit.
    #[n(14)]
    Limit {
        /// Value of the limit.
        #[n(0)]
        max: u64,
    },
    /// The schedule was written.
    #[n(15)]
    Written {
        /// Revision of the schedule.
        #[n(0)]
        revision: u64,
    },
    /// The manual run was created.
    #[n(16)]
    Triggered {
        /// Run ID.
        #[n(0)]
        run: u64,
        /// True if an earlier trigger with the same idempotency key created the run.
        #[n(1)]
        existed: bool,
    },
    /// The lease of the attempt was renewed.
    #[n(17)]
    Renewed {
        /// TTL of the renewed lease, in ms.
        #[n(0)]
        remaining_ms: u32,
        /// True if the run was cancelled and the attempt must stop.
        #[n(1)]
        cancel: bool,
    },
    /// The operation succeeded.
    #[n(18)]
    Done,
    /// The target's watermark differs from the expected one. Accepting the claim could silently
    /// drop the ticks between the watermark and the claimed tick.
    #[n(19)]
    WatermarkMismatch {
        /// The current value of what [`Claim::from_ms`] expects.
        #[n(0)]
        watermark_ms: i64,
    },
    /// The clock report was recorded.
    #[n(20)]
    Time {
        /// Cluster time when it was applied, in Unix ms.
        #[n(0)]
        cluster_ms: i64,
    },
}

impl OrchOutcome {
    /// The rejection of a skip, or of a claim whose tick has no known run. The format has no
    /// variant of its own for either.
    pub const ALREADY_PROCESSED: OrchOutcome =
        OrchOutcome::AlreadyClaimed { run: None, token: None, by: None, since_ms: None };
}

impl From<OrchOutcome> for Error {
    fn from(outcome: OrchOutcome) -> Error {
        match outcome {
            OrchOutcome::StaleRevision { current } => {
                // In the API, a schedule that does not exist has revision 0.
                let current = current.unwrap_or(0);
                let message =
                    format!("schedule revision mismatch: the current revision is {current}");
                Error::new(Status::Conflict, message).with_token(current)
            }
            OrchOutcome::StaleToken { current } => {
                Error::new(Status::Fenced, "stale token: this attempt of the run has ended")
                    .with_token(current.map_or(0, |token| token.0))
            }
            OrchOutcome::NotFound => Error::new(Status::NotFound, "no such schedule or run"),
            OrchOutcome::Invalid(reason) => Error::new(
                Status::InvalidArgument,
                match reason {
                    OrchInvalidReason::Schedule => "invalid schedule",
                    OrchInvalidReason::Name => {
                        "a name must be 1 to 128 printable ASCII characters without spaces"
                    }
                    OrchInvalidReason::Checkpoint => "checkpoint exceeds the limit of 65536 bytes",
                    OrchInvalidReason::Task => "no such task",
                    OrchInvalidReason::Future => "the tick is in the future",
                    OrchInvalidReason::Worker => "the worker has no live session",
                    OrchInvalidReason::Target => "the target does not fit the schedule's scope",
                },
            ),
            OrchOutcome::Limit { max: DEFINITION_BYTES_MAX } => Error::new(
                Status::Limit,
                format!(
                    "schedules and runs: total size limit of {DEFINITION_BYTES_MAX} bytes reached"
                ),
            ),
            OrchOutcome::Limit { max: RECORD_BYTES_MAX } => Error::new(
                Status::Limit,
                "cannot add a run or a target: the bytes in the records of schedules have reached \
                 their limit, or the quota of the schedule's author; remove schedules that have \
                 many targets or failed tasks",
            ),
            OrchOutcome::Limit { max } => Error::new(
                Status::Limit,
                format!(
                    "cannot add a schedule, run, worker, budget or task kind: limit of {max} \
                     reached; remove unused ones, or wait for active runs to finish"
                ),
            ),
            other => Error::new(Status::Internal, format!("unexpected response: {other:?}")),
        }
    }
}
