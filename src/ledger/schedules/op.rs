//! Operations of the orchestrator (the job scheduler), and their outcomes.
//!
//! A *singleton* schedule has the whole cluster as its only target.

use std::collections::BTreeMap;

use crate::base::codec::{Decode, Encode};
use crate::base::error::Error;
use crate::base::{SessionId, Status, Token};

use super::schedule::{DEFINITION_BYTES_MAX, Schedule};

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
    Open {
        /// When the window closes or a blackout starts, in Unix ms; `i64::MAX` for never.
        until_ms: i64,
    },
    /// No window is open.
    Outside {
        /// When the next window opens or a blackout starts, in Unix ms.
        until_ms: i64,
    },
    /// A blackout is in effect.
    Blackout {
        /// When the blackout ends, in Unix ms.
        until_ms: i64,
    },
}

/// Request to claim a due tick: creates a run for the tick and assigns it to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    /// Schedule ID.
    pub schedule: String,
    /// Node or target name; empty for a singleton.
    pub target: String,
    /// Schedule revision from which the proposer computed `tick_ms` and `window`.
    pub revision: u64,
    /// Expected watermark of the target, in Unix ms; `i64::MIN` for none. The proposer guarantees
    /// that no other tick lies between the watermark and `tick_ms`.
    pub from_ms: i64,
    /// Nominal time of the tick, in Unix ms.
    pub tick_ms: i64,
    /// The proposer's wall clock, in Unix ms. If the reading differs too much from cluster time,
    /// the ledger uses cluster time instead.
    pub now_ms: i64,
    /// Window status at `now_ms`.
    pub window: WindowStatus,
    /// Session of the worker that receives the run.
    pub worker: SessionId,
}

/// Why a tick was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SkipReason {
    /// No node started the tick in time, and the schedule's policy for late ticks (`MisfirePolicy`)
    /// does not allow a late start.
    Misfire,
    /// The start deadline passed before the tick could be started.
    Deadline,
    /// The window was closed.
    Window,
    /// A blackout was in effect.
    Blackout,
    /// The schedule was paused.
    Paused,
    /// A run of the same schedule and target was still active.
    Overlap,
    /// The tick had already failed on too many nodes.
    Halted,
    /// The schedule was disabled.
    Disabled,
}

impl SkipReason {
    /// Returns the lowercase name of the reason.
    pub fn as_str(self) -> &'static str {
        match self {
            SkipReason::Misfire => "misfire",
            SkipReason::Deadline => "deadline",
            SkipReason::Window => "window",
            SkipReason::Blackout => "blackout",
            SkipReason::Paused => "paused",
            SkipReason::Overlap => "overlap",
            SkipReason::Halted => "halted",
            SkipReason::Disabled => "disabled",
        }
    }
}

/// Outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AttemptOutcome {
    /// All tasks succeeded.
    Succeeded,
    /// A task failed.
    Failed,
    /// The attempt stopped on request.
    Cancelled,
    /// The attempt stopped after exceeding a time limit.
    TimedOut,
    /// The attempt did not stop within the grace period. Its later operations are rejected.
    Stuck,
    /// The attempt cannot start now, for example because a host precondition failed. The run is
    /// retried later.
    Postponed {
        /// Delay before the retry, in ms.
        retry_ms: u32,
    },
    /// The window closed. The run resumes from its checkpoint in the next window.
    WindowClosed,
    /// The attempt could not acquire the lock that the host requires around each run.
    Skipped,
    /// The attempt stopped because its worker shut down. It counts as a lost attempt.
    Interrupted,
}

/// An orchestrator operation. Every `now_ms` is the proposer's wall clock, in Unix ms.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchOp {
    /// Creates or replaces a schedule. An identical definition keeps the current revision.
    Define {
        /// The new definition.
        schedule: Box<Schedule>,
        /// Expected current revision: 0 if the schedule must not exist, `None` to skip the check.
        expected: Option<u64>,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Removes a schedule and cancels its runs.
    Remove {
        /// Schedule ID.
        schedule: String,
        /// As in `Define`.
        expected: Option<u64>,
    },
    /// Registers the calling session as a worker.
    Join {
        /// Task kinds that the worker has handlers for.
        kinds: Vec<String>,
        /// Worker labels.
        labels: BTreeMap<String, String>,
        /// Worker version. The worker is eligible only for schedules whose `min_version` is not
        /// higher.
        version: u32,
        /// Maximum number of concurrent runs; 0 for no limit.
        capacity: u32,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Deregisters the calling session as a worker and drops its clock report.
    Leave,
    /// Claims a tick.
    Claim(Box<Claim>),
    /// Skips the ticks of a target from its watermark (exclusive) to `upto_ms` (inclusive).
    Skip {
        /// Schedule ID.
        schedule: String,
        /// Node or target name; empty for a singleton.
        target: String,
        /// As in [`Claim`].
        revision: u64,
        /// Expected watermark, in Unix ms; `i64::MIN` for none.
        from_ms: i64,
        /// New watermark, in Unix ms.
        upto_ms: i64,
        /// Number of skipped ticks, possibly a lower bound. 0 is a special case that skips nothing:
        /// it advances the watermark past a tick that had already started when cluster time stepped
        /// back.
        count: u64,
        /// Why the ticks are skipped.
        reason: SkipReason,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Creates a manual run, which then waits for a worker.
    Trigger {
        /// Schedule ID.
        schedule: String,
        /// Node or target name; empty for a singleton.
        target: String,
        /// Idempotency key: triggers with the same schedule, target and key create one run. Empty
        /// disables deduplication.
        key: String,
        /// Nominal time of the run, in Unix ms; `None` for now.
        tick_ms: Option<i64>,
        /// Allows the run to start outside the schedule's windows. Blackouts still apply.
        force: bool,
        /// Overrides the schedule's parameters, if set.
        params: Option<String>,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Assigns a waiting run to a worker, starting a new attempt.
    Assign {
        /// Run ID.
        run: u64,
        /// Schedule revision from which the proposer computed `window`.
        revision: u64,
        /// Session of the worker that receives the run.
        worker: SessionId,
        /// The proposer's wall clock.
        now_ms: i64,
        /// Window status at `now_ms`.
        window: WindowStatus,
    },
    /// Renews the lease of an attempt.
    Renew {
        /// Run ID.
        run: u64,
        /// Fencing token of the attempt.
        token: Token,
        /// Progress of the run, per mille.
        progress: u16,
    },
    /// Records the result of a task. Later attempts do not repeat a task that succeeded.
    FinishTask {
        /// Run ID.
        run: u64,
        /// Fencing token of the attempt.
        token: Token,
        /// Index of the task in the schedule.
        task: u16,
        /// Whether the task succeeded.
        ok: bool,
    },
    /// Stores a checkpoint for the next attempt of a task.
    Checkpoint {
        /// Run ID.
        run: u64,
        /// Fencing token of the attempt.
        token: Token,
        /// Index of the task in the schedule.
        task: u16,
        /// Checkpoint data, at most [`CHECKPOINT_MAX`] bytes.
        data: Vec<u8>,
    },
    /// Records the outcome of an attempt.
    Finish {
        /// Run ID.
        run: u64,
        /// Fencing token of the attempt.
        token: Token,
        /// Outcome of the attempt.
        end: AttemptOutcome,
        /// Human-readable message.
        message: String,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Requests cancellation of a run. A waiting run is cancelled immediately.
    Cancel {
        /// Run ID.
        run: u64,
        /// Human-readable reason.
        reason: String,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Pauses one schedule or all schedules. No run starts during a pause.
    Pause {
        /// Schedule ID; `None` for a global pause.
        schedule: Option<String>,
        /// Human-readable reason.
        note: String,
        /// When the pause expires, in Unix ms; `i64::MAX` for never.
        until_ms: i64,
    },
    /// Lifts a pause.
    Unpause {
        /// Schedule ID; `None` for the global pause.
        schedule: Option<String>,
    },
    /// Sets the limit of a budget. Runs keep the units that they have already acquired.
    Budget {
        /// Budget name.
        name: String,
        /// New limit; 0 removes the budget.
        limit: u32,
    },
    /// Reports the wall clock of the caller's node.
    Time {
        /// The wall clock, in Unix ms.
        now_ms: i64,
    },
    /// Lowers every future watermark to the current time. This recovers from a clock that ran
    /// ahead. Ticks that started too early because of that clock can then run a second time.
    Reset {
        /// Schedule ID; `None` for all schedules.
        schedule: Option<String>,
    },
}

impl OrchOp {
    /// Returns whether the operation can grow the state permanently. Such operations are rejected
    /// while disk space is low.
    pub(crate) fn grows_state(&self) -> bool {
        matches!(
            self,
            OrchOp::Define { .. }
                | OrchOp::Claim(_)
                | OrchOp::Trigger { .. }
                | OrchOp::Checkpoint { .. }
                | OrchOp::Budget { .. }
        )
    }

    /// Returns whether the operation is idempotent: a retry leaves the same state and returns a
    /// valid outcome.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            OrchOp::Define { expected, .. } => return expected.is_none(),
            OrchOp::Trigger { key, .. } => return !key.is_empty(),
            _ => {}
        }
        matches!(
            self,
            OrchOp::Join { .. }
                | OrchOp::Leave
                | OrchOp::Pause { .. }
                | OrchOp::Unpause { .. }
                | OrchOp::Renew { .. }
                | OrchOp::FinishTask { .. }
                | OrchOp::Checkpoint { .. }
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
    Schedule,
    /// A name is not 1 to 128 printable ASCII characters without spaces.
    Name,
    /// The checkpoint is too large.
    Checkpoint,
    /// The task index is out of range.
    Task,
    /// The tick is in the future.
    Future,
    /// The caller has no live session.
    Worker,
}

/// The outcome of an [`OrchOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchOutcome {
    /// The attempt was assigned to the worker.
    Claimed {
        /// Run ID.
        run: u64,
        /// Fencing token of the attempt.
        token: Token,
        /// Attempt number, starting at 1.
        attempt: u32,
        /// Lease TTL, in ms.
        lease_ms: u32,
    },
    /// The tick was already processed, or the run is already assigned or not yet due for a retry.
    AlreadyClaimed {
        /// ID of the tick's run; 0 if no run was created or its record was discarded.
        run: u64,
        /// Fencing token of the run's last attempt; 0 if unknown.
        token: Token,
        /// Session of the run's worker; 0 if unknown.
        by: SessionId,
        /// When the run first started, in Unix ms; 0 if unknown.
        since_ms: i64,
    },
    /// The start is blocked by an active run of the same target, or by the schedule's parallelism
    /// limit.
    Busy {
        /// One of the blocking runs.
        run: u64,
        /// True if the tick stays due; false if the overlap policy has buffered or skipped it.
        due: bool,
    },
    /// No window is open.
    OutsideWindow {
        /// When the next window opens or a blackout starts, in Unix ms.
        until_ms: i64,
    },
    /// A blackout is in effect.
    Blackout {
        /// When the blackout ends, in Unix ms.
        until_ms: i64,
    },
    /// The schedule is paused, or a global pause is in effect.
    Paused {
        /// When the pause expires, in Unix ms.
        until_ms: i64,
    },
    /// The schedule is disabled.
    Disabled,
    /// A required budget has too few free units.
    BudgetExhausted,
    /// The worker is gone, at capacity, or not eligible for the run.
    NoEligibleNode,
    /// The schedule's revision differs from the expected one.
    StaleRevision {
        /// Current revision; 0 if the schedule does not exist.
        current: u64,
    },
    /// The tick has failed on too many targets.
    Halted,
    /// The token does not belong to the run's current attempt.
    StaleToken {
        /// Token of the current attempt; 0 if there is none.
        current: Token,
    },
    /// The schedule or run does not exist.
    NotFound,
    /// The operation is invalid.
    Invalid(OrchInvalidReason),
    /// The operation would exceed a limit.
    Limit {
        /// Value of the limit.
        max: u64,
    },
    /// The schedule was written.
    Written {
        /// Revision of the schedule.
        revision: u64,
    },
    /// The manual run was created.
    Triggered {
        /// Run ID.
        run: u64,
        /// True if an earlier trigger with the same idempotency key created the run.
        existed: bool,
    },
    /// The lease of the attempt was renewed.
    Renewed {
        /// TTL of the renewed lease, in ms.
        remaining_ms: u32,
        /// True if the run was cancelled and the attempt must stop.
        cancel: bool,
    },
    /// The operation succeeded.
    Done,
    /// The target's watermark differs from the expected one. Accepting the claim could silently
    /// drop the ticks between the watermark and the claimed tick.
    WatermarkMismatch {
        /// Current watermark, in Unix ms; `i64::MIN` for none.
        watermark_ms: i64,
    },
}

impl From<OrchOutcome> for Error {
    fn from(outcome: OrchOutcome) -> Error {
        match outcome {
            OrchOutcome::StaleRevision { current } => Error::new(
                Status::Conflict,
                format!("schedule revision mismatch: the current revision is {current}"),
            )
            .with_token(current),
            OrchOutcome::StaleToken { current } => {
                Error::new(Status::Fenced, "stale token: this attempt of the run has ended")
                    .with_token(current.0)
            }
            OrchOutcome::NotFound => Error::new(Status::InvalidArgument, "no such schedule or run"),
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
                },
            ),
            OrchOutcome::Limit { max: DEFINITION_BYTES_MAX } => Error::new(
                Status::Limit,
                format!(
                    "schedules and runs: total size limit of {DEFINITION_BYTES_MAX} bytes reached"
                ),
            ),
            OrchOutcome::Limit { max } => Error::new(
                Status::Limit,
                format!(
                    "cannot add a schedule, run, budget or task kind: limit of {max} reached; \
                     remove unused ones, or wait for active runs to finish"
                ),
            ),
            other => Error::new(Status::Internal, format!("unexpected response: {other:?}")),
        }
    }
}
