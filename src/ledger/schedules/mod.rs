//! Replicated state of the orchestrator (the job scheduler): schedules, runs, budgets and workers.
//!
//! A scheduled job must not start twice for the same scheduled time, even if nodes crash, clocks
//! disagree, or two nodes dispatch work at once.
//!
//! # Terms
//!
//! - A *tick* is a scheduled fire time, identified by its *nominal* time: the UTC time for which it
//!   is scheduled, not the time at which it starts.
//! - A *target* is the unit that a tick runs for: the whole cluster, one node, or a unit that the
//!   host defines, such as a shard.
//! - A *run* executes one tick for one target. An *attempt* assigns a run to one *worker*, which is
//!   a session that has registered to execute runs. A *try* is one call of a task's handler (a host
//!   callback) within an attempt.
//! - The *driver* is the node that dispatches work by requesting that ticks start. It also computes
//!   the ticks, and whether a schedule's time windows allow a start. The state machine therefore
//!   needs no cron or time zone logic.
//!
//! An operation's *proposer* is the node that submits it to the ledger. A *budget* is a named
//! cluster-wide semaphore. A run holds units of its budgets while the run is assigned to a worker.
//!
//! # Claiming ticks
//!
//! Each target of a schedule has a watermark. Every tick up to the watermark has been *processed*:
//! started, buffered or skipped. A *claim* is a request to start a tick, and works as a
//! compare-and-swap on the watermark. A single log entry advances the watermark, creates the run,
//! issues its fencing token and lease, and acquires its budgets. Host code runs only after that
//! entry is applied.
//!
//! All members apply claims in log order. When a tick is claimed a second time, the tick is
//! therefore already at or below the watermark. The ledger rejects that claim, regardless of clock
//! skew between the proposers.
//!
//! # Run leases
//!
//! A worker renews the lease of each of its attempts. Leases expire by the ledger clock, never by
//! wall time. An attempt is *accepted* once its first renewal has been applied, and no host code
//! runs before that. If its lease expires earlier, the run is requeued. After that point, it is
//! requeued up to [`Schedule::lost_retries()`] times, and then marked lost. Each attempt gets a
//! higher fencing token, and the ledger rejects renewals, checkpoints and results that carry a
//! stale token.
//!
//! Ticks are compared with cluster time, the median of the members' wall clocks; see the `time`
//! module.

mod apply;
mod batch;
mod bounds;
#[cfg(feature = "cluster")]
pub mod calendar;
mod changes;
mod claim;
mod component;
mod cost;
mod definitions;
mod failures;
mod health;
mod history;
mod invariants;
mod listing;
mod obstacle;
mod op;
mod query;
mod quotas;
mod recovery;
mod reports;
mod run_index;
mod schedule;
mod snapshot;
mod state;
mod status;
mod sweep;
mod targets;
mod tasks;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
mod time;
mod worker_view;
mod workers;

use crate::base::{FeatureLevel, Key, SessionId};

pub use apply::truncate_message;
pub use batch::BATCH_CHANGES_MAX;
pub(in crate::ledger) use batch::{ScheduleRejection, ScheduleValidator};
pub use changes::{
    ChangeCursor, KNOWN_SCHEDULES_MAX, KnownTargets, RunSummary, ScheduleChanges, ScheduleSummary,
};
pub use claim::MANUAL_REASON;
pub use failures::{FailureNotice, owner_of_failure_schedule};
pub use health::{ProblemKind, ScheduleProblem};
pub use listing::{LISTED_NODES_MAX, LISTING_BYTES_MAX, ListingStatus, TargetListing, TargetNodes};
#[cfg(feature = "cluster")]
pub use obstacle::next_start;
pub use op::{
    AttemptOutcome, CHECKPOINT_MAX, Claim, MESSAGE_MAX, OrchInvalidReason, OrchOp, OrchOutcome,
    SkipReason, WindowStatus,
};
pub use query::{OrchQuery, OrchQueryResult, RunInfo, ScheduleInfo, TaskInfo};
pub(super) use quotas::RECORD_BYTES_MAX;
pub use reports::{RunReport, TaskDetails, TaskReport};
pub use schedule::{
    DEFINITION_BYTES_MAX, FoldPolicy, GapPolicy, LEASE_MAX_MS, LEASE_MIN_MS, LIST_ITEMS_MAX,
    MISFIRE_LIMIT_MAX, MisfirePolicy, NAME_MAX, OVERLAP_LIMIT_MAX, OverlapPolicy, PARAMS_MAX,
    PlacementPolicy, REQUIRES_MAX, RetryPolicy, RunScope, Schedule, TASKS_MAX,
    THROTTLE_WINDOWS_MAX, Task, TaskDependency, Throttle, ThrottleWindow, TimeWindow, WINDOWS_MAX,
    WindowClosePolicy, check_labels, is_name,
};
#[cfg(test)]
pub(super) use snapshot::{OrchImage, OrchestratorItem};
pub use state::{
    ACTIVE_MAX, ATTEMPTS_MAX, BUDGET_NAMES_MAX, HISTORY_MAX, HistoryRecord, OrchCounts,
    OrchestratorState, Pause, Run, RunBudget, RunState, SCHEDULES_MAX, ScheduleEntry, SkipCounts,
    TARGETS_MAX, Worker,
};
pub use status::{OrchestratorStatus, StatusCursor};
pub use targets::{TARGET_RECORDS_MAX, TargetRecord};
pub use tasks::{TaskRecord, TaskState};
pub(crate) use time::count_early;
pub use time::{ClusterTime, MAX_SKEW_MS};
pub use worker_view::{AssignedAttempt, WorkerQuery, WorkerView};
pub(crate) use workers::count_eligible_nodes;
pub use workers::{DriverLock, WORKER_BYTES_MAX, WORKERS_MAX, WorkerSpec};

/// The level from which the ledger keeps the details of tasks and the causes of missed ticks, knows
/// the nodes that should run a schedule before they have, and delivers failures.
pub(crate) const RUN_RECORDS: FeatureLevel = FeatureLevel(4);

/// The lock whose holder is the driver.
pub const DRIVER_KEY: &[u8] = b"tenure/orchestrator/driver";
/// The watch key that fires for every change that the driver must see.
pub const SCHEDULES_WATCH_KEY: &[u8] = b"tenure/schedules";

/// Returns the watch key that fires when the [`WorkerView`] of `session` changes, other than by the
/// passing of time. Without a session, returns [`SCHEDULES_WATCH_KEY`].
#[expect(clippy::expect_used, reason = "the key has at most 37 bytes")]
pub fn schedules_watch_key(session: Option<SessionId>) -> Key {
    let topic = session.map(|session| format!("/{}", session.0)).unwrap_or_default();
    Key::new(&[SCHEDULES_WATCH_KEY, topic.as_bytes()].concat()).expect("a valid key")
}
