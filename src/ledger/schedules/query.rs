//! Queries of the orchestrator (the job scheduler), and their results.
//!
//! The C and Python APIs return these results as JSON, so the field names are public API.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use crate::base::Token;
use crate::base::tagged::{self, Decode, Encode, zero_as_none};

use super::changes::{ChangeCursor, KnownTargets, ScheduleChanges};
use super::cost::Work;
use super::health::ScheduleProblem;
use super::obstacle::StartCheck;
use super::op::WindowStatus;
use super::reports::{TaskDetails, details_bytes};
use super::schedule::Schedule;
use super::state::{
    HistoryRecord, OrchCounts, OrchestratorState, Pause, Run, RunBudget, RunState, ScheduleEntry,
    Worker,
};
use super::status::{OrchestratorStatus, StatusCursor};
use super::tasks::{TaskState, states};
use super::worker_view::{WorkerQuery, WorkerView};

/// Size at which a page ends, in bytes. Each byte may be a string that must be copied.
const PAGE_BYTES: usize = 64 << 10;
/// Maximum number of runs in a [`ScheduleInfo`].
const SCHEDULE_RUNS_MAX: usize = 100;
/// Number of runs that [`OrchQuery::LongestRuns`] considers in each schedule.
const RECENT_RUNS: usize = 10;

/// Takes items until they fill a page.
pub(super) fn take_page<T: Encode<()>>(mut items: impl Iterator<Item = T>) -> Vec<T> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES
        && let Some(item) = items.next()
    {
        bytes += tagged::length(&item);
        page.push(item);
    }
    page
}

/// Converts rows until they fill a page, or have taken the work that a page may.
fn convert_page<R, T: Encode<()>>(
    mut rows: impl Iterator<Item = R>,
    mut convert: impl FnMut(R, &mut Work) -> T,
) -> Vec<T> {
    let mut spent = Work::ZERO;
    take_page(std::iter::from_fn(|| {
        if spent < Work::PAGE { rows.next().map(|row| convert(row, &mut spent)) } else { None }
    }))
}

/// A query of the orchestrator state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchQuery {
    /// One schedule.
    #[n(0)]
    Schedule(#[n(0)] String),
    /// A page of schedules, ordered by ID. Only an empty page means that there are no more.
    #[n(1)]
    Schedules {
        /// Exclusive lower bound on the ID.
        #[n(0)]
        after: String,
        /// Maximum number of schedules to return.
        #[n(1)]
        limit: u32,
    },
    /// Latest history records of a schedule, oldest first.
    #[n(2)]
    History {
        /// Schedule ID.
        #[n(0)]
        schedule: String,
        /// Maximum number of records to return.
        #[n(1)]
        limit: u32,
    },
    /// An active run, or the history record of a finished run.
    #[n(3)]
    Run(#[n(0)] u64),
    /// A page of active runs, ordered by ID. Only an empty page means that there are no more.
    #[n(4)]
    Runs {
        /// Exclusive lower bound on the ID.
        #[n(1)]
        after: u64,
        /// Maximum number of runs to return.
        #[n(0)]
        limit: u32,
    },
    /// A page of the [`OrchestratorStatus`].
    #[n(5)]
    Status(#[n(0)] StatusCursor),
    /// The driver's next page of changes. A member may ignore the [`KnownTargets`].
    #[n(6)]
    Changes(
        #[n(0)] ChangeCursor,
        #[cbor(n(1), decode_with = "tagged::optional")] Option<Vec<KnownTargets>>,
    ),
    /// What concerns one worker.
    #[n(7)]
    Worker(#[n(0)] WorkerQuery),
    /// Why no worker can execute the schedule with this ID.
    #[n(8)]
    Unschedulable(#[n(0)] String),
    /// A page of the schedules that have run, ordered by ID.
    #[n(9)]
    LongestRuns {
        /// Exclusive lower bound on the ID.
        #[n(1)]
        after: String,
    },
}

/// Result of an [`OrchQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(untagged)]
pub enum OrchQueryResult {
    /// The schedule or run does not exist.
    #[n(0)]
    NotFound,
    /// Result of [`OrchQuery::Schedule`].
    #[n(1)]
    Schedule(#[n(0)] Box<ScheduleInfo>),
    /// Result of [`OrchQuery::Schedules`].
    #[n(2)]
    Schedules(#[n(0)] Vec<ScheduleInfo>),
    /// Result of [`OrchQuery::History`].
    #[n(3)]
    History(#[n(0)] Vec<HistoryRecord>),
    /// Result of [`OrchQuery::Run`] for an active run.
    #[n(4)]
    ActiveRun(#[n(0)] Box<RunInfo>),
    /// Result of [`OrchQuery::Run`] for a finished run.
    #[n(5)]
    FinishedRun {
        /// ID of the run's schedule.
        #[n(0)]
        schedule: String,
        /// The run's history record.
        #[serde(flatten)]
        #[n(1)]
        record: Box<HistoryRecord>,
    },
    /// Result of [`OrchQuery::Runs`].
    #[n(6)]
    Runs(#[n(0)] Vec<RunInfo>),
    /// Result of [`OrchQuery::Status`].
    #[n(7)]
    Status(#[n(0)] Box<OrchestratorStatus>),
    /// Result of [`OrchQuery::Changes`].
    #[serde(skip)]
    #[n(8)]
    Changes(#[n(0)] Box<ScheduleChanges>),
    /// Result of [`OrchQuery::Worker`].
    #[serde(skip)]
    #[n(9)]
    Worker(#[n(0)] Box<WorkerView>),
    /// Result of [`OrchQuery::Unschedulable`]; `NotFound` if there is no such reason.
    #[n(10)]
    Unschedulable(#[n(0)] String),
    /// Result of [`OrchQuery::LongestRuns`].
    #[n(11)]
    LongestRuns {
        /// Each schedule, with the duration of the longest of its recent runs in ms.
        #[n(0)]
        schedules: Vec<(Schedule, i64)>,
        /// The last ID that was considered; `None` after the last page.
        #[n(1)]
        last: Option<String>,
    },
}

/// A schedule and its current state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ScheduleInfo {
    /// The definition.
    #[n(0)]
    pub definition: Schedule,
    /// Revision of the definition.
    #[n(1)]
    pub revision: u64,
    /// See [`ScheduleEntry::created_ms`].
    #[n(2)]
    pub created_ms: i64,
    /// Time of the last write, in Unix ms.
    #[n(3)]
    pub updated_ms: i64,
    /// The pause that is in effect, if any: the schedule's own, or that of all schedules.
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// See [`ScheduleEntry::watermarks`].
    #[n(5)]
    pub watermarks: BTreeMap<String, i64>,
    /// Number of ticks that are buffered until an active run finishes.
    #[n(6)]
    pub waiting: u64,
    /// Up to 100 active runs, ordered by ID. Assigned runs take precedence over waiting ones.
    #[n(7)]
    pub runs: Vec<RunInfo>,
    /// Most recent history record.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub last: Option<HistoryRecord>,
    /// What is wrong now; empty if the schedule is healthy.
    #[n(9)]
    pub problems: Vec<ScheduleProblem>,
    /// The time since which every target has succeeded, in Unix ms.
    #[n(10)]
    pub last_success_ms: Option<i64>,
}

#[cfg(feature = "cluster")]
impl ScheduleInfo {
    /// Returns the first tick after `now_ms` that is to start a run, in Unix ms.
    pub fn next_start(&self, now_ms: i64) -> Option<i64> {
        let definition = &self.definition;
        let calendar =
            super::calendar::Calendar::new(definition).ok().filter(|_| definition.enabled)?;
        super::next_start(definition, &calendar, self.paused.as_ref(), now_ms)
    }
}

/// An active run. Undocumented fields have the same meaning as in [`Run`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[allow(missing_docs)]
pub struct RunInfo {
    /// ID of the run.
    #[n(0)]
    pub run: u64,
    #[n(1)]
    pub schedule: String,
    #[n(2)]
    pub target: String,
    #[n(3)]
    pub tick_ms: i64,
    #[n(4)]
    pub state: RunState,
    /// Why the run is waiting or stopping, for example because no worker is eligible.
    #[n(5)]
    pub reason: String,
    #[n(6)]
    pub attempt: u32,
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(7), with = "zero_as_none", has_nil)]
    pub token: Option<Token>,
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(8), with = "zero_as_none", has_nil)]
    pub node: Option<String>,
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(9), with = "zero_as_none", has_nil)]
    pub key: Option<String>,
    /// Progress, per mille. Serialized to JSON as a fraction.
    #[serde(serialize_with = "per_mille_as_fraction")]
    #[n(10)]
    pub progress: u16,
    #[serde(serialize_with = "zero_as_none::serialize")]
    #[cbor(n(11), with = "zero_as_none", has_nil)]
    pub started_ms: Option<i64>,
    /// Time since the run was created, in ms.
    #[n(12)]
    pub age_ms: u64,
    /// Time until the run's lease expires, in ms. For a waiting run, the time until the run may
    /// start.
    #[n(13)]
    pub remaining_ms: u64,
    /// The run's tasks, in definition order.
    #[n(14)]
    pub tasks: Vec<TaskInfo>,
    /// The same in detail, once a worker has reported on them.
    #[cbor(n(15), decode_with = "tagged::optional")]
    pub task_details: Option<Vec<TaskDetails>>,
}

fn per_mille_as_fraction<S: Serializer>(value: &u16, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(f64::from(*value) / 1000.0)
}

/// A task of an active run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TaskInfo {
    /// Name of the task.
    #[n(0)]
    pub name: String,
    /// `None` until the task finishes, then whether it succeeded.
    #[n(1)]
    pub ended: Option<bool>,
    /// State of the task, except that a running task is pending, as release 0.3 expects.
    #[n(2)]
    state: TaskState,
    #[n(3)]
    is_running: Option<bool>,
}

impl Serialize for TaskInfo {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let state = if self.is_running == Some(true) { TaskState::Running } else { self.state };
        let mut fields = serializer.serialize_struct("TaskInfo", 3)?;
        fields.serialize_field("name", &self.name)?;
        fields.serialize_field("ended", &self.ended)?;
        fields.serialize_field("state", &state)?;
        fields.end()
    }
}

/// The checks of the schedules whose waiting runs a query has met, each with its window status.
type StartChecks<'a> = BTreeMap<&'a str, (StartCheck<'a>, WindowStatus)>;

impl OrchestratorState {
    /// Executes a query. `now` is the ledger clock, in ms.
    pub fn execute_query(&self, query: &OrchQuery, now: u64) -> OrchQueryResult {
        let spent = &mut { Work::ZERO };
        let result = match query {
            OrchQuery::Schedule(id) => {
                let info =
                    self.schedules.get(id).map(|entry| self.schedule_info(entry, now, spent));
                info.map(Box::new).map(OrchQueryResult::Schedule)
            }
            OrchQuery::Schedules { after, limit } => {
                let page = self.schedules_after(after).take(*limit as usize);
                let page = convert_page(page, |entry, spent| self.schedule_info(entry, now, spent));
                Some(OrchQueryResult::Schedules(page))
            }
            OrchQuery::History { schedule, limit } => self.schedules.get(schedule).map(|entry| {
                let from = entry.history.len().saturating_sub(*limit as usize);
                OrchQueryResult::History(entry.history.range(from..).cloned().collect())
            }),
            OrchQuery::Run(id) => match self.runs.get(id) {
                Some(run) => {
                    let info = self.run_info(run, now, &mut BTreeMap::new(), spent);
                    Some(OrchQueryResult::ActiveRun(Box::new(info)))
                }
                None => self.finished.get(id).and_then(|schedule| {
                    let history = &self.schedules.get(schedule)?.history;
                    let record = Box::new(history.iter().find(|r| r.run == Some(*id))?.clone());
                    Some(OrchQueryResult::FinishedRun { schedule: schedule.clone(), record })
                }),
            },
            OrchQuery::Runs { after, limit } => {
                let runs = self.runs.range((Excluded(after), Unbounded)).take(*limit as usize);
                let checks = &mut BTreeMap::new();
                let page =
                    convert_page(runs, |(_, run), spent| self.run_info(run, now, checks, spent));
                Some(OrchQueryResult::Runs(page))
            }
            OrchQuery::Status(from) => {
                Some(OrchQueryResult::Status(Box::new(self.status(from, now))))
            }
            OrchQuery::Changes(cursor, known) => {
                let known = known.as_deref().unwrap_or_default();
                Some(OrchQueryResult::Changes(Box::new(self.changes_after(*cursor, known, now))))
            }
            OrchQuery::Worker(query) => {
                Some(OrchQueryResult::Worker(Box::new(self.worker_view(*query))))
            }
            OrchQuery::Unschedulable(id) => self.schedules.get(id).and_then(|entry| {
                StartCheck::new(self, entry, now)
                    .unschedulable()
                    .map(OrchQueryResult::Unschedulable)
            }),
            OrchQuery::LongestRuns { after } => Some(self.longest_runs(after)),
        };
        result.unwrap_or(OrchQueryResult::NotFound)
    }

    pub(super) fn schedules_after(
        &self,
        id: &str,
    ) -> impl Iterator<Item = &ScheduleEntry> + use<'_> {
        self.schedules.range::<str, _>((Excluded(id), Unbounded)).map(|(_, entry)| entry)
    }

    fn longest_runs(&self, after: &str) -> OrchQueryResult {
        let mut last = None;
        let page = convert_page(self.schedules_after(after), |entry, spent| {
            last = Some(&entry.definition.id);
            *spent += Work::rows(5);
            let records = entry.history.iter().rev();
            let durations = records.filter_map(|record| Some(record.ended_ms - record.started_ms?));
            let longest_ms = durations.take(RECENT_RUNS).max()?;
            *spent += entry.definition.work();
            Some((Schedule::clone(&entry.definition), longest_ms))
        });
        let schedules = page.into_iter().flatten().collect();
        OrchQueryResult::LongestRuns { schedules, last: last.cloned() }
    }

    fn schedule_info<'a>(
        &'a self,
        entry: &'a ScheduleEntry,
        now: u64,
        spent: &mut Work,
    ) -> ScheduleInfo {
        *spent += entry.definition.work() + entry.work_on_runs() + entry.work_on_targets();
        let (mut runs, waiting): (Vec<_>, Vec<_>) =
            self.runs_in(entry).partition(|r| r.is_assigned());
        runs.extend(waiting);
        runs.truncate(SCHEDULE_RUNS_MAX);
        runs.sort_unstable_by_key(|run| run.id);
        let (checks, mut details) = (&mut BTreeMap::new(), 0);
        let runs = runs.into_iter().map(|run| {
            let mut info = self.run_info(run, now, checks, spent);
            details += info.task_details.as_deref().map_or(0, details_bytes);
            info.task_details.take_if(|_| details > PAGE_BYTES);
            info
        });
        let runs = runs.collect();
        let known = checks.pop_first().map(|(_, (check, _))| check);
        let mut check = known.unwrap_or_else(|| StartCheck::new(self, entry, now));
        let problems = check.problems();
        *spent += check.spent;
        ScheduleInfo {
            definition: Schedule::clone(&entry.definition),
            revision: entry.revision,
            created_ms: entry.created_ms,
            updated_ms: entry.updated_ms,
            paused: self.pause(entry, check.now_ms).cloned(),
            watermarks: entry.watermarks.clone(),
            waiting: entry.buffer.len() as u64,
            runs,
            last: entry.history.back().cloned(),
            problems,
            last_success_ms: entry.last_success_ms(),
        }
    }

    fn run_info<'a>(
        &'a self,
        run: &'a Run,
        now: u64,
        checks: &mut StartChecks<'a>,
        spent: &mut Work,
    ) -> RunInfo {
        *spent += Work::rows(10) + run.definition.work() * 2;
        let entry = self.schedules.get(&run.schedule).filter(|_| run.state == RunState::Due);
        let obstacle = entry.and_then(|entry| {
            let (check, window) = checks.entry(&run.schedule).or_insert_with(|| {
                let mut check = StartCheck::new(self, entry, now);
                let window = check.window();
                (check, window)
            });
            let obstacle = check.obstacle_of_run(run, *window);
            *spent += std::mem::replace(&mut check.spent, Work::ZERO);
            obstacle
        });
        let tasks = run.definition.tasks.iter().zip(&run.tasks);
        let tasks =
            tasks.zip(states(&run.definition, &run.tasks)).map(|((task, record), state)| {
                let reported = record.reported.as_ref();
                let is_running = reported.map(|task| run.state_of(task) == TaskState::Running);
                TaskInfo { name: task.name().to_owned(), ended: record.ended, state, is_running }
            });
        RunInfo {
            run: run.id,
            schedule: run.schedule.clone(),
            target: run.target.clone(),
            tick_ms: run.tick_ms,
            state: run.state,
            reason: obstacle.map_or_else(|| run.reason.clone(), |obstacle| obstacle.to_string()),
            attempt: run.attempt,
            token: run.token,
            node: run.node.clone(),
            key: run.key.clone(),
            progress: run.progress,
            started_ms: run.started_ms,
            age_ms: now.saturating_sub(run.since),
            remaining_ms: run.until.saturating_sub(now),
            tasks: tasks.collect(),
            task_details: run.task_details(),
        }
    }

    // ---- accessors ------------------------------------------------------------------------------

    /// Returns the state version. Nodes cache parts of this state, and the version increases with
    /// every change that those caches must see.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the total number of runs ever created.
    pub fn runs_created(&self) -> u64 {
        self.last_run
    }

    /// Returns the cumulative counters.
    pub fn counts(&self) -> OrchCounts {
        self.counts
    }

    /// Returns the schedule with this ID.
    pub fn schedule(&self, id: &str) -> Option<&ScheduleEntry> {
        self.schedules.get(id)
    }

    /// Returns the active run with this ID.
    pub fn run(&self, id: u64) -> Option<&Run> {
        self.runs.get(&id)
    }

    /// Returns the registered workers.
    pub fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values()
    }

    /// Returns the budgets by name.
    pub fn budgets(&self) -> &BTreeMap<String, RunBudget> {
        &self.budgets
    }
}
