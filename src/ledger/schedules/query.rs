//! Queries of the orchestrator (the job scheduler), and their results.
//!
//! The C and Python APIs return these results as JSON, so the field names are public API.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Serialize, Serializer};

use crate::base::suggestions::did_you_mean;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{CollectTree, Token};

use super::changes::{ChangeCursor, ScheduleChanges};
use super::health::ScheduleProblem;
use super::listing::ListingStatus;
use super::schedule::Schedule;
use super::state::{
    HistoryRecord, OrchCounts, OrchestratorState, Pause, Run, RunBudget, RunState, ScheduleEntry,
    Worker,
};
use super::tasks::{TaskState, states};
use super::worker_view::{WorkerQuery, WorkerView};

/// Maximum number of problems, and of times of success, in an [`OrchestratorStatus`].
const STATUS_ITEMS_MAX: usize = 1_000;
/// Size at which a page ends, in bytes.
const PAGE_BYTES: usize = 128 << 10;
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

/// A query of the orchestrator state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrchQuery {
    /// One schedule.
    #[n(0)]
    Schedule(#[n(0)] String),
    /// A page of schedules, ordered by ID.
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
    /// Active runs, ordered by ID.
    #[n(4)]
    Runs {
        /// Maximum number of runs to return.
        #[n(0)]
        limit: u32,
    },
    /// The [`OrchestratorStatus`].
    #[n(5)]
    Status,
    /// The driver's next page of changes.
    #[n(6)]
    Changes(#[n(0)] ChangeCursor),
    /// What concerns one worker.
    #[n(7)]
    Worker(#[n(0)] WorkerQuery),
    /// Why no worker can execute the schedule with this ID.
    #[n(8)]
    Unschedulable(#[n(0)] String),
    /// A page of the schedules that have an attribute and have run, ordered by ID.
    #[n(9)]
    LongestRuns {
        /// The name of the attribute.
        #[n(0)]
        attribute: String,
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
    /// Result of [`OrchQuery::LongestRuns`]: each schedule, with the duration of the longest of its
    /// recent runs in ms. Empty after the last page.
    #[n(11)]
    LongestRuns(#[n(0)] Vec<(Schedule, i64)>),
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
    /// Set if this schedule is paused.
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// See [`ScheduleEntry::watermarks`].
    #[n(5)]
    pub watermarks: BTreeMap<String, i64>,
    /// Number of ticks that are buffered until an active run finishes.
    #[n(6)]
    pub waiting: u64,
    /// Active runs.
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
    #[n(7)]
    pub token: Token,
    #[n(8)]
    pub node: String,
    #[n(9)]
    pub key: String,
    /// Progress, per mille. Serialized to JSON as a fraction.
    #[serde(serialize_with = "per_mille_as_fraction")]
    #[n(10)]
    pub progress: u16,
    #[n(11)]
    pub started_ms: i64,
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
}

fn per_mille_as_fraction<S: Serializer>(value: &u16, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(f64::from(*value) / 1000.0)
}

/// A task of an active run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct TaskInfo {
    /// Name of the task.
    #[n(0)]
    pub name: String,
    /// `None` until the task finishes, then whether it succeeded.
    #[n(1)]
    pub ended: Option<bool>,
    /// State of the task.
    #[n(2)]
    pub state: TaskState,
}

/// Cluster-wide status of the orchestrator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct OrchestratorStatus {
    /// Number of schedules.
    #[n(0)]
    pub schedules: u64,
    /// Number of active runs.
    #[n(1)]
    pub runs: u64,
    /// Number of active runs that are waiting for a worker.
    #[n(2)]
    pub due: u64,
    /// Registered workers.
    #[n(3)]
    pub workers: Vec<Worker>,
    /// Budgets by name.
    #[n(4)]
    pub budgets: BTreeMap<String, RunBudget>,
    /// Set if all schedules are paused.
    #[cbor(n(5), decode_with = "tagged::optional")]
    pub paused: Option<Pause>,
    /// Counters since the ledger was created.
    #[n(6)]
    pub counts: OrchCounts,
    /// The problems of each unhealthy schedule, up to a total of 1,000.
    #[n(7)]
    pub problems: BTreeMap<String, Vec<ScheduleProblem>>,
    /// Wall time of the latest assignment of work, in Unix ms.
    #[n(8)]
    pub nominal_ms: i64,
    /// Offset of each node's wall clock from the cluster time, in ms.
    #[n(9)]
    pub clocks: BTreeMap<String, i64>,
    /// Watermarks that are far in the future, in Unix ms, by schedule ID.
    #[n(10)]
    pub future_watermarks: BTreeMap<String, i64>,
    /// Order-sensitive digest of all run starts and outcomes, in hexadecimal.
    #[n(11)]
    pub history_digest: String,
    /// [`ScheduleInfo::last_success_ms`] of the first 1,000 schedules.
    #[n(12)]
    pub last_success_ms: BTreeMap<String, Option<i64>>,
    /// The latest listings of up to 1,000 `each_target` schedules, preferably the failed ones.
    #[n(13)]
    pub targets: BTreeMap<String, ListingStatus>,
}

impl OrchestratorState {
    /// Executes a query. `now` is the ledger clock, in ms.
    pub fn execute_query(&self, query: &OrchQuery, now: u64) -> OrchQueryResult {
        let result = match query {
            OrchQuery::Schedule(id) => {
                let info = self.schedules.get(id).map(|entry| self.schedule_info(entry, now));
                info.map(Box::new).map(OrchQueryResult::Schedule)
            }
            OrchQuery::Schedules { after, limit } => {
                let page = self.schedules_after(after).take(*limit as usize);
                let page = page.map(|entry| self.schedule_info(entry, now));
                Some(OrchQueryResult::Schedules(page.collect()))
            }
            OrchQuery::History { schedule, limit } => self.schedules.get(schedule).map(|entry| {
                let from = entry.history.len().saturating_sub(*limit as usize);
                OrchQueryResult::History(entry.history.range(from..).cloned().collect())
            }),
            // No run has ID 0. The history records of skipped ticks use that ID, and this query
            // must not return them.
            OrchQuery::Run(0) => None,
            OrchQuery::Run(id) => match self.runs.get(id) {
                Some(run) => Some(OrchQueryResult::ActiveRun(Box::new(self.run_info(run, now)))),
                None => self.schedules.iter().find_map(|(schedule, entry)| {
                    let record = Box::new(entry.history.iter().find(|r| r.run == *id)?.clone());
                    Some(OrchQueryResult::FinishedRun { schedule: schedule.clone(), record })
                }),
            },
            OrchQuery::Runs { limit } => {
                let runs = self.runs.values().take(*limit as usize);
                Some(OrchQueryResult::Runs(runs.map(|run| self.run_info(run, now)).collect()))
            }
            OrchQuery::Status => Some(OrchQueryResult::Status(Box::new(self.status(now)))),
            OrchQuery::Changes(cursor) => {
                Some(OrchQueryResult::Changes(Box::new(self.changes_after(*cursor, now))))
            }
            OrchQuery::Worker(query) => {
                Some(OrchQueryResult::Worker(Box::new(self.worker_view(*query))))
            }
            OrchQuery::Unschedulable(id) => self.schedules.get(id).and_then(|entry| {
                self.unschedulable_reason(&entry.definition).map(OrchQueryResult::Unschedulable)
            }),
            OrchQuery::LongestRuns { attribute, after } => {
                Some(OrchQueryResult::LongestRuns(self.longest_runs(attribute, after)))
            }
        };
        result.unwrap_or(OrchQueryResult::NotFound)
    }

    fn schedules_after(&self, id: &str) -> impl Iterator<Item = &ScheduleEntry> {
        let range = (std::ops::Bound::Excluded(id), std::ops::Bound::Unbounded);
        self.schedules.range::<str, _>(range).map(|(_, entry)| entry)
    }

    fn longest_runs(&self, attribute: &str, after: &str) -> Vec<(Schedule, i64)> {
        take_page(self.schedules_after(after).filter_map(|entry| {
            entry.definition.attributes.get(attribute)?;
            let started = entry.history.iter().rev().filter(|record| record.started_ms != 0);
            let durations = started.map(|record| record.ended_ms - record.started_ms);
            let longest_ms = durations.take(RECENT_RUNS).max()?;
            Some((Schedule::clone(&entry.definition), longest_ms))
        }))
    }

    fn schedule_info(&self, entry: &ScheduleEntry, now: u64) -> ScheduleInfo {
        let runs = entry.active.iter().filter_map(|id| self.runs.get(id));
        ScheduleInfo {
            definition: Schedule::clone(&entry.definition),
            revision: entry.revision,
            created_ms: entry.created_ms,
            updated_ms: entry.updated_ms,
            paused: entry.paused.clone(),
            watermarks: entry.watermarks.clone(),
            waiting: entry.buffer.len() as u64,
            runs: runs.map(|run| self.run_info(run, now)).collect(),
            last: entry.history.back().cloned(),
            problems: self.problems(entry, now),
            last_success_ms: entry.last_success_ms(),
        }
    }

    fn status(&self, now: u64) -> OrchestratorStatus {
        let schedules = || self.schedules.iter();
        let all =
            schedules().flat_map(|(id, e)| self.problems(e, now).into_iter().map(move |p| (id, p)));
        let mut problems: BTreeMap<String, Vec<ScheduleProblem>> = BTreeMap::new();
        for (id, problem) in all.take(STATUS_ITEMS_MAX) {
            problems.entry(id.clone()).or_default().push(problem);
        }
        let future_watermarks = schedules()
            .filter_map(|(id, e)| self.future_watermark(e, now).map(|ms| (id.clone(), ms)));
        let successes = schedules().map(|(id, entry)| (id.clone(), entry.last_success_ms()));
        let listings = schedules().filter_map(|(id, e)| Some((id.clone(), e.listing.status()?)));
        let (failed, listed): (Vec<_>, Vec<_>) = listings.partition(|(_, l)| l.failure.is_some());
        OrchestratorStatus {
            targets: failed.into_iter().chain(listed).take(STATUS_ITEMS_MAX).collect_tree(),
            schedules: self.schedules.len() as u64,
            runs: self.runs.len() as u64,
            due: self.runs.values().filter(|run| run.state == RunState::Due).count() as u64,
            workers: self.workers.values().cloned().collect(),
            budgets: self.budgets.clone(),
            paused: self.paused.clone(),
            counts: self.counts,
            problems,
            nominal_ms: self.nominal_ms,
            clocks: self.time.all_offsets(),
            future_watermarks: future_watermarks.collect_tree(),
            last_success_ms: successes.take(STATUS_ITEMS_MAX).collect_tree(),
            history_digest: format!("{:016x}", self.history_digest),
        }
    }

    /// Explains, in human-readable form, why no worker can execute a schedule. Returns `None` if an
    /// eligible worker exists or no worker is registered.
    pub(super) fn unschedulable_reason(&self, schedule: &Schedule) -> Option<String> {
        if self.workers.is_empty() || self.workers.values().any(|w| w.is_eligible(schedule)) {
            return None;
        }
        let known: BTreeSet<&str> =
            self.workers.values().flat_map(|w| &w.kinds).map(String::as_str).collect_tree();
        Some(match schedule.tasks.iter().find(|t| !known.contains(t.kind.as_str())) {
            Some(task) => {
                format!(
                    "no worker has a handler for {}{}",
                    task.kind,
                    did_you_mean(&task.kind, known)
                )
            }
            None => {
                "no worker has all the required handlers, labels, version and permission".to_owned()
            }
        })
    }

    fn run_info(&self, run: &Run, now: u64) -> RunInfo {
        let unschedulable = (run.state == RunState::Due)
            .then(|| self.unschedulable_reason(&run.definition))
            .flatten();
        let tasks = run.definition.tasks.iter().zip(&run.tasks);
        let tasks =
            tasks.zip(states(&run.definition, &run.tasks)).map(|((task, record), state)| {
                TaskInfo { name: task.name().to_owned(), ended: record.ended, state }
            });
        RunInfo {
            run: run.id,
            schedule: run.schedule.clone(),
            target: run.target.clone(),
            tick_ms: run.tick_ms,
            state: run.state,
            reason: unschedulable.unwrap_or_else(|| run.reason.clone()),
            attempt: run.attempt,
            token: run.token,
            node: run.node.clone(),
            key: run.key.clone(),
            progress: run.progress,
            started_ms: run.started_ms,
            age_ms: now.saturating_sub(run.since),
            remaining_ms: run.until.saturating_sub(now),
            tasks: tasks.collect(),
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
