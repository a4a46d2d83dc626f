//! The orchestrator's part of the ledger: schedules, ticks, runs, budgets and workers.
//!
//! A *tick* is a nominal instant at which a schedule runs. One log entry claims the tick, makes
//! its run, gives the run a token and takes its budgets. Only then does any code of the host
//! run.
//!
//! Every target of a schedule has a watermark: all ticks up to it have been judged, that is,
//! started or left out. So a second claim of a tick is refused, however far apart the proposers'
//! clocks are. Leases of runs end by the ledger's own clock.
//!
//! The *driver* is the node that gives out work. It proposes the claims. It also works out the
//! ticks and the state of the windows, because the ledger has no calendar. Wall time comes from
//! the nodes' clocks, see `time`.

mod apply;
mod batch;
mod bounds;
mod claim;
mod component;
mod image;
mod op;
mod query;
mod schedule;
mod state;
mod tasks;
mod time;

pub use apply::cut;
pub(in crate::ledger) use batch::{ScheduleJudge, ScheduleObjection};
pub use op::{
    AttemptEnd, CHECKPOINT_MAX, Claim, MESSAGE_MAX, OrchAnswer, OrchFault, OrchOp, SkipReason,
    WindowStatus,
};
pub use query::{OrchQuery, OrchQueryResult, OrchestratorStatus, RunInfo, ScheduleInfo, TaskInfo};
pub use schedule::{
    FoldPolicy, GapPolicy, LEASE_MAX_MS, LEASE_MIN_MS, MisfirePolicy, NAME_MAX, OverlapPolicy,
    PARAMS_MAX, PlacementPolicy, RetryPolicy, RunScope, Schedule, TASKS_MAX, TEXT_BYTES_MAX, Task,
    TaskDependency, Throttle, ThrottleWindow, TimeWindow, WINDOWS_MAX, WindowClosePolicy,
    check_labels, is_name,
};
pub use state::{
    HISTORY, HistoryRecord, OrchCounts, OrchestratorState, Pause, Run, RunBudget, RunState,
    ScheduleEntry, SkipCounts, Worker,
};
pub use tasks::{TaskRecord, TaskState};
pub use time::{ClusterTime, STEP_MS};
