//! Operations of the orchestrator on the ledger, and their answers.

use std::collections::BTreeMap;

use crate::base::codec::{Decode, Encode};
use crate::base::error::Error;
use crate::base::{SessionId, Status, Token};

use super::schedule::{Schedule, TEXT_BYTES_MAX};

/// Most bytes of a checkpoint.
pub const CHECKPOINT_MAX: usize = 64 << 10;
/// Most bytes of a message, note or reason that the ledger keeps. The rest is cut off.
pub const MESSAGE_MAX: usize = 256;

/// State of a schedule's windows at an instant, for one revision of the schedule. The proposer
/// works it out, because two replicas may carry different time zone data. The ledger checks that
/// the revision is the present one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WindowStatus {
    /// Runs may start.
    Open {
        /// Time at which the window closes, UTC ms; `i64::MAX` for never.
        until_ms: i64,
    },
    /// No window is open.
    Outside {
        /// Time at which the next window opens, UTC ms.
        until_ms: i64,
    },
    /// There is a blackout.
    Blackout {
        /// Time at which the blackout ends, UTC ms.
        until_ms: i64,
    },
}

/// Claim of a tick that is due. It makes a run of the tick and gives the run to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    /// The schedule.
    pub schedule: String,
    /// The target: empty for a singleton, otherwise the name of a node or a shard.
    pub target: String,
    /// Revision of the schedule from which the proposer made the tick and the view.
    pub revision: u64,
    /// Watermark of the target as the proposer saw it, UTC ms; `i64::MIN` for none. There is no
    /// other tick between the watermark and `tick_ms`.
    pub from_ms: i64,
    /// Nominal instant of the tick, UTC ms.
    pub tick_ms: i64,
    /// Wall clock of the proposer, UTC ms. A reading far from the ledger's time is replaced by
    /// the ledger's time.
    pub now_ms: i64,
    /// State of the schedule's windows at `now_ms`.
    pub view: WindowStatus,
    /// Session of the worker.
    pub worker: SessionId,
}

/// Reasons for which ticks are not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SkipReason {
    /// No node started the tick in time, and the misfire policy does not make up for it.
    Misfire,
    /// The start deadline passed before the tick could be started.
    Deadline,
    /// The window was closed.
    Window,
    /// There was a blackout.
    Blackout,
    /// The schedule was paused.
    Paused,
    /// A run of the same schedule and target had not ended.
    Overlap,
    /// Too many nodes had failed at this tick.
    Halted,
    /// The schedule was disabled.
    Disabled,
}

impl SkipReason {
    /// Returns the reason as a word.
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

/// Ways in which an attempt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AttemptEnd {
    /// All tasks are done.
    Succeeded,
    /// A task has failed.
    Failed,
    /// The attempt stopped because it was told to.
    Cancelled,
    /// The attempt stopped because its time was over.
    TimedOut,
    /// The attempt was told to stop and did not do so within the grace time. Its later
    /// operations are refused.
    Stuck,
    /// A gate of the host does not allow the start now. The run is tried again later.
    Postponed {
        /// Time until the run is tried again, ms.
        retry_ms: u32,
    },
    /// The window closed. The run continues from its checkpoint when a window opens.
    WindowClosed,
    /// The attempt did not get the lock that the host wants cx each run.
    Skipped,
}

/// An operation of the orchestrator. Every `now_ms` is the proposer's wall clock, UTC ms.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchOp {
    /// Writes a schedule. If the definition is the same as before, the revision does not change.
    Define {
        /// The schedule.
        schedule: Box<Schedule>,
        /// Revision that the operation replaces: 0 if there must be no such schedule, `None` for
        /// any revision.
        expected: Option<u64>,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Removes a schedule and cancels its runs.
    Remove {
        /// Id of the schedule.
        schedule: String,
        /// As in `Define`.
        expected: Option<u64>,
    },
    /// Makes the asking session a worker.
    Join {
        /// Kinds of tasks that the worker has handlers for.
        kinds: Vec<String>,
        /// Labels of the worker.
        labels: BTreeMap<String, String>,
        /// Version of the worker, to compare with `min_version`.
        version: u32,
        /// Most runs at once; 0 for no bound.
        capacity: u32,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Ends the asking session's part as a worker.
    Leave,
    /// Claims a tick.
    Claim(Box<Claim>),
    /// Records that the ticks of a target above its watermark, up to `upto_ms`, are not started.
    Skip {
        /// The schedule.
        schedule: String,
        /// The target.
        target: String,
        /// As in [`Claim`].
        revision: u64,
        /// The watermark that the proposer saw; `i64::MIN` for none.
        from_ms: i64,
        /// New watermark, UTC ms.
        upto_ms: i64,
        /// Number of ticks left out, or a lower bound of it. 0 for a tick that was started ahead
        /// of its time: it only moves the watermark.
        count: u64,
        /// Reason for leaving the ticks out.
        reason: SkipReason,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Makes a run outside of the calendar. The run then waits for a worker.
    Trigger {
        /// The schedule.
        schedule: String,
        /// The target.
        target: String,
        /// Idempotency key: triggers with the same schedule, target and key make one run. Empty
        /// for no such check.
        key: String,
        /// Nominal instant of the run, UTC ms; `None` for now.
        tick_ms: Option<i64>,
        /// Allows a start outside of all windows. Blackouts still count.
        force: bool,
        /// Parameters that replace those of the schedule; `None` to keep the schedule's.
        params: Option<String>,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Gives a waiting run to a worker, which makes a new attempt.
    Assign {
        /// The run.
        run: u64,
        /// Revision of the schedule from which the proposer made the view.
        revision: u64,
        /// Session of the worker.
        worker: SessionId,
        /// The proposer's wall clock.
        now_ms: i64,
        /// State of the schedule's windows at `now_ms`.
        view: WindowStatus,
    },
    /// Renews the lease of an attempt.
    Renew {
        /// The run.
        run: u64,
        /// Token of the attempt.
        token: Token,
        /// Progress of the run, per mille.
        progress: u16,
    },
    /// Records the end of a task. A later attempt does not repeat a task that has succeeded.
    TaskEnd {
        /// The run.
        run: u64,
        /// Token of the attempt.
        token: Token,
        /// Number of the task in the schedule.
        task: u16,
        /// True if the task has succeeded.
        ok: bool,
    },
    /// Stores a checkpoint for the next attempt of a task.
    Checkpoint {
        /// The run.
        run: u64,
        /// Token of the attempt.
        token: Token,
        /// Number of the task in the schedule.
        task: u16,
        /// Bytes of the checkpoint, at most [`CHECKPOINT_MAX`].
        data: Vec<u8>,
    },
    /// Ends an attempt.
    Finish {
        /// The run.
        run: u64,
        /// Token of the attempt.
        token: Token,
        /// Way in which the attempt ended.
        end: AttemptEnd,
        /// Message for people.
        message: String,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Asks a run to stop. A waiting run ends at once.
    Cancel {
        /// The run.
        run: u64,
        /// Reason, for people.
        reason: String,
        /// The proposer's wall clock.
        now_ms: i64,
    },
    /// Pauses one schedule or all: nothing more is started.
    Pause {
        /// The schedule; `None` for all.
        schedule: Option<String>,
        /// Reason, for people.
        note: String,
        /// End of the pause, UTC ms; `i64::MAX` for no end.
        until_ms: i64,
    },
    /// Ends a pause.
    Unpause {
        /// The schedule; `None` for the pause of everything.
        schedule: Option<String>,
    },
    /// Sets the limit of a budget. Runs that have taken a share keep it.
    Budget {
        /// Name of the budget.
        name: String,
        /// New limit; 0 removes the budget.
        limit: u32,
    },
    /// Reports the wall clock of the asking session's node.
    Time {
        /// The wall clock, UTC ms.
        now_ms: i64,
    },
    /// Forgets that ticks after the present have been judged, for use after a clock was ahead.
    /// Ticks that were started ahead of their time can start again.
    Reset {
        /// The schedule; `None` for all.
        schedule: Option<String>,
    },
}

impl OrchOp {
    /// Returns whether the operation makes the state grow for good. Such operations are refused
    /// while disk space is short.
    pub(crate) fn is_new_work(&self) -> bool {
        matches!(
            self,
            OrchOp::Define { .. }
                | OrchOp::Claim(_)
                | OrchOp::Trigger { .. }
                | OrchOp::Checkpoint { .. }
                | OrchOp::Budget { .. }
        )
    }

    /// Returns whether a second application leaves the same state and gives a fitting answer.
    pub(crate) fn may_be_repeated(&self) -> bool {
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
                | OrchOp::TaskEnd { .. }
                | OrchOp::Checkpoint { .. }
                | OrchOp::Budget { .. }
                | OrchOp::Time { .. }
                | OrchOp::Reset { .. }
        )
    }
}

/// Faults that make an operation invalid, whatever the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchFault {
    /// The schedule is not valid. The proposing node tells its author why.
    Schedule,
    /// A name is not 1 to 128 printable ASCII characters without space.
    Name,
    /// The checkpoint is too long.
    Checkpoint,
    /// There is no such task.
    Task,
    /// The tick lies in the future.
    Future,
    /// The asking session has ended or is missing.
    Worker,
}

/// The answer to an [`OrchOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchAnswer {
    /// The worker has the attempt.
    Claimed {
        /// The run.
        run: u64,
        /// Token of the attempt.
        token: Token,
        /// Number of the attempt, from 1.
        attempt: u32,
        /// Lease of the attempt, ms.
        lease_ms: u32,
    },
    /// The tick has been judged before, or the run has been given out.
    AlreadyClaimed {
        /// Run of the tick; 0 when it is not remembered or was never made.
        run: u64,
        /// Token of the run's last attempt; 0 when it is not known.
        token: Token,
        /// Session of the run's worker; 0 when it is not known.
        by: SessionId,
        /// First start of the run, UTC ms; 0 when it is not known.
        since_ms: i64,
    },
    /// Another run is in the way: a run of the same target, or as many targets as may run at
    /// once.
    Busy {
        /// One of the runs in the way.
        run: u64,
        /// True if the tick stays due; false if the overlap policy has decided about it.
        due: bool,
    },
    /// No window is open.
    OutsideWindow {
        /// Time at which the next window opens, UTC ms.
        until_ms: i64,
    },
    /// There is a blackout.
    Blackout {
        /// Time at which the blackout ends, UTC ms.
        until_ms: i64,
    },
    /// The schedule, or everything, is paused.
    Paused {
        /// End of the pause, UTC ms.
        until_ms: i64,
    },
    /// The schedule is disabled.
    Disabled,
    /// A budget has too little left.
    BudgetExhausted,
    /// The worker has left, has no room, or cannot do the run.
    NoEligibleNode,
    /// The schedule has another revision than the operation names.
    StaleRevision {
        /// Present revision of the schedule; 0 when there is no such schedule.
        current: u64,
    },
    /// Too many targets of this tick have failed.
    Halted,
    /// The token is not that of the run's present attempt.
    StaleToken {
        /// Token of the present attempt; 0 when there is none.
        current: Token,
    },
    /// There is no such schedule or run.
    NotFound,
    /// The operation is not valid.
    Invalid(OrchFault),
    /// A limit is reached.
    Limit {
        /// Value of the limit.
        max: u64,
    },
    /// The schedule was written.
    Written {
        /// Revision of the schedule.
        revision: u64,
    },
    /// The run was made.
    Triggered {
        /// Number of the run.
        run: u64,
        /// True if the run had been made before under the same key.
        existed: bool,
    },
    /// The lease of the attempt was renewed.
    Renewed {
        /// Length of the new lease, ms.
        remaining_ms: u32,
        /// True if the attempt has to stop.
        cancel: bool,
    },
    /// The operation was done.
    Done,
    /// The watermark of the target is not the one that the proposer saw. The ticks in between
    /// would be lost.
    OtherMark {
        /// The present watermark, UTC ms; `i64::MIN` for none.
        mark_ms: i64,
    },
}

impl From<OrchAnswer> for Error {
    fn from(answer: OrchAnswer) -> Error {
        match answer {
            OrchAnswer::StaleRevision { current } => Error::new(
                Status::Fenced,
                format!("the schedule was changed: its revision is {current}"),
            )
            .with_token(current),
            OrchAnswer::StaleToken { current } => {
                Error::new(Status::Fenced, "the token is not that of the run's present attempt")
                    .with_token(current.0)
            }
            OrchAnswer::NotFound => {
                Error::new(Status::InvalidArgument, "there is no such schedule or run")
            }
            OrchAnswer::Invalid(fault) => Error::new(
                Status::InvalidArgument,
                match fault {
                    OrchFault::Schedule => "the schedule is not acceptable",
                    OrchFault::Name => {
                        "a name is not 1 to 128 printable ASCII characters without space"
                    }
                    OrchFault::Checkpoint => "the checkpoint is longer than 65536 bytes",
                    OrchFault::Task => "there is no such task",
                    OrchFault::Future => "the tick lies in the future",
                    OrchFault::Worker => "the session takes no work",
                },
            ),
            OrchAnswer::Limit { max: TEXT_BYTES_MAX } => Error::new(
                Status::Limit,
                format!("schedules and their runs: {TEXT_BYTES_MAX} bytes of text are in use"),
            ),
            OrchAnswer::Limit { max } => {
                Error::new(Status::Limit, format!("the limit of {max} is reached"))
            }
            other => {
                Error::new(Status::Internal, format!("an answer to another question: {other:?}"))
            }
        }
    }
}
