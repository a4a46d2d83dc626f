//! The details of a run's tasks: where and when each ran, how often, and with what result.
//!
//! A worker's *report* travels with an operation that the worker sends in any case, so it costs no
//! log entry. It decides nothing, and the ledger drops it if there is no room. Below
//! [`RUN_RECORDS`], the ledger ignores it, as earlier releases do. A worker therefore need not know
//! the level.

use std::collections::VecDeque;

use serde::Serialize;

use crate::base::Token;
use crate::base::tagged::{self, Decode, Encode};

use super::super::acl::Item;
use super::super::component::ComponentContext;
use super::RUN_RECORDS;
use super::state::{HistoryRecord, OrchestratorState, Run};
use super::tasks::{TaskState, states};
use super::time::MAX_SKEW_MS;

/// Number of a schedule's latest runs that keep their details, besides those of the latest tick.
const DETAILED_RUNS: usize = 10;
/// The size of a history's texts and details at which older details are dropped, in bytes. The
/// texts of 100 records alone can be as large, so the details do not raise the bound on memory.
const HISTORY_BYTES_MAX: usize = 60 << 10;
/// What the details of a task count for, without their texts. Like the limits above, it is a rule.
const DETAILS_BYTES: usize = 160;

/// What a worker knows of one task in one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskReport {
    /// When the first try started, in Unix ms.
    #[n(0)]
    pub started_ms: i64,
    /// When the last try ended, in Unix ms; `None` while another may follow.
    #[n(1)]
    pub ended_ms: Option<i64>,
    /// Number of tries that have started.
    #[n(2)]
    pub tries: u32,
    /// The message of the latest try that has ended, if it failed.
    #[n(3)]
    pub error: Option<String>,
    /// The note that the handler has set.
    #[n(4)]
    pub note: Option<String>,
}

/// The tasks of an attempt that have changed since the last report that the ledger acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RunReport {
    /// Increases with each change in the attempt, so that a late report undoes no later one.
    #[n(0)]
    pub number: u64,
    /// Each task's index in the schedule, and its report.
    #[n(1)]
    pub tasks: Vec<(u16, TaskReport)>,
}

/// The latest report of a task, and the attempt that sent it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReportedTask {
    #[n(0)]
    attempt: u32,
    #[n(1)]
    node: String,
    #[n(2)]
    report: TaskReport,
}

/// One task of an active or a finished run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct TaskDetails {
    /// Name of the task.
    #[n(0)]
    pub name: String,
    /// State of the task.
    #[n(1)]
    pub state: TaskState,
    /// Name of the worker that last ran the task.
    #[n(2)]
    pub node: Option<String>,
    /// The attempt in which it did.
    #[n(3)]
    pub attempt: Option<u32>,
    /// See [`TaskReport::started_ms`].
    #[n(4)]
    pub started_ms: Option<i64>,
    /// See [`TaskReport::ended_ms`].
    #[n(5)]
    pub ended_ms: Option<i64>,
    /// See [`TaskReport::tries`].
    #[n(6)]
    pub tries: u32,
    /// See [`TaskReport::error`].
    #[n(7)]
    pub error: Option<String>,
    /// See [`TaskReport::note`].
    #[n(8)]
    pub note: Option<String>,
}

fn length<'a>(texts: impl IntoIterator<Item = &'a Option<String>>) -> usize {
    texts.into_iter().flatten().map(String::len).sum()
}

/// Returns the size of a run's details, in bytes.
pub(super) fn details_bytes(tasks: &[TaskDetails]) -> usize {
    let texts =
        |task: &TaskDetails| task.name.len() + length([&task.node, &task.error, &task.note]);
    tasks.iter().map(|task| DETAILS_BYTES + texts(task)).sum()
}

/// Drops the details of all but a history's latest runs.
pub(super) fn trim_details(history: &mut VecDeque<HistoryRecord>) {
    let texts = |r: &HistoryRecord| r.target.len() + r.reason.len() + length([&r.node, &r.key]);
    let mut bytes: usize = history.iter().map(texts).sum();
    let mut latest_tick_ms = None;
    for (age, record) in history.iter_mut().rev().filter(|r| r.run.is_some()).enumerate() {
        let is_latest_tick = record.tick_ms == *latest_tick_ms.get_or_insert(record.tick_ms);
        bytes += record.task_details.as_deref().map_or(0, details_bytes);
        if bytes > HISTORY_BYTES_MAX || (age >= DETAILED_RUNS && !is_latest_tick) {
            record.task_details = None;
        }
    }
}

impl Run {
    /// Returns the size of what workers have stored in the run: its checkpoints and its reports.
    pub(super) fn stored_bytes(&self) -> u64 {
        let reports = self.tasks.iter().filter_map(|task| task.reported.as_deref());
        let reports = reports.map(|task| DETAILS_BYTES + tagged::length(task));
        self.tasks.iter().map(|task| task.checkpoint.len()).chain(reports).sum::<usize>() as u64
    }

    /// Returns the details of all tasks, unless no worker has reported any.
    pub(super) fn task_details(&self) -> Option<Vec<TaskDetails>> {
        self.tasks.iter().find(|task| task.reported.is_some())?;
        let tasks = self.definition.tasks.iter().zip(&self.tasks);
        let tasks = tasks.zip(states(&self.definition, &self.tasks));
        let details = tasks.map(|((task, record), state)| {
            let reported = record.reported.as_deref();
            let report = reported.map(|reported| &reported.report);
            TaskDetails {
                name: task.name().to_owned(),
                state: reported.map_or(state, |reported| self.state_of(reported)),
                node: reported.map(|reported| reported.node.clone()),
                attempt: reported.map(|reported| reported.attempt),
                started_ms: report.map(|report| report.started_ms),
                ended_ms: report.and_then(|report| report.ended_ms),
                tries: report.map_or(0, |report| report.tries),
                error: report.and_then(|report| report.error.clone()),
                note: report.and_then(|report| report.note.clone()),
            }
        });
        Some(details.collect())
    }

    pub(super) fn state_of(&self, task: &ReportedTask) -> TaskState {
        match (task.report.ended_ms, &task.report.error) {
            (Some(_), None) => TaskState::Succeeded,
            (Some(_), Some(_)) => TaskState::Failed,
            (None, _) if self.is_assigned() && task.attempt == self.attempt => TaskState::Running,
            (None, _) => TaskState::Interrupted,
        }
    }
}

impl OrchestratorState {
    /// Records the report of a run's current attempt, if that is the caller's and has `token`.
    pub(super) fn record_report(
        &mut self,
        (id, token): (u64, Token),
        report: &RunReport,
        is_last: bool,
        cx: &mut ComponentContext<'_>,
    ) {
        let is_own = |run: &&mut Run| {
            run.token == Some(token) && cx.caller.is_none_or(|caller| run.belongs_to(caller))
        };
        let Some(run) = self.runs.get_mut(&id).filter(is_own) else { return };
        if cx.common.level < RUN_RECORDS || run.report_number > Some(report.number) {
            return;
        }
        run.report_number = Some(report.number);
        // Every reader must be able to convert these times to dates.
        let limit = |at_ms: i64| at_ms.clamp(1, self.cluster_time_ms.max(0) + MAX_SKEW_MS);
        let mut replaced = Vec::new();
        for (index, task) in &report.tasks {
            let (started_ms, ended_ms) = (limit(task.started_ms), task.ended_ms.map(limit));
            let reported = Box::new(ReportedTask {
                attempt: run.attempt,
                node: run.worker_name().to_owned(),
                report: TaskReport { started_ms, ended_ms, ..task.clone() },
            });
            let Some(record) = run.tasks.get_mut(usize::from(*index)) else { continue };
            replaced.push((usize::from(*index), record.reported.replace(reported)));
        }
        // The history has room of its own for the last report.
        let (item, bytes) = (Item::Checkpoints(id), run.stored_bytes());
        if !is_last && (!cx.limit_allows(&item, bytes) || cx.charge(item, bytes).is_err()) {
            replaced.into_iter().rev().for_each(|(at, earlier)| run.tasks[at].reported = earlier);
        }
    }
}
