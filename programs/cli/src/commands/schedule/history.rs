//! `tenure schedule history`, and the tables of runs and of their tasks.

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use tenure::ledger::schedules::{HISTORY_MAX, HistoryRecord, RunInfo, ScheduleInfo, TaskDetails};
use tenure::orchestrator::Orchestrator;
use tenure_program::table::Table;

use super::for_each_schedule;
use super::format::{Precision, report};
use crate::error::Result;
use crate::name::Name;
use crate::output::{self, Output};
use crate::time;

/// Default number of runs of one schedule.
const DEFAULT_COUNT: u32 = 20;
/// Default period for all schedules.
const DEFAULT_PERIOD: Duration = Duration::from_secs(86_400);

/// A table of one schedule leaves out the first column.
const RUN_COLUMNS: &[&str] = &[
    "schedule", "run", "tick", "target", "state", "attempt", "node", "started", "duration",
    "reason",
];
const TASK_COLUMNS: &[&str] = &[
    "schedule", "run", "tick", "target", "task", "state", "tries", "node", "started", "duration",
    "note", "error",
];

#[derive(clap::Args)]
pub struct Args {
    /// Schedule ID [default: all schedules]
    schedule: Option<Name>,
    /// Maximum number of runs of each schedule [default: 20 with SCHEDULE and without --since]
    #[arg(short = 'n', value_name = "N")]
    count: Option<u32>,
    /// List only what has ended within this time [default: 24h without a schedule]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    since: Option<Duration>,
    /// For the latest runs, list each task with its note and its error
    #[arg(long)]
    tasks: bool,
}

/// A table with one row for each run, or for each of its tasks.
struct RunTable<'a> {
    table: Table<'a>,
    out: &'a Output,
    has_tasks: bool,
}

/// Returns how long something ran, or has run so far, in seconds.
fn duration(started_ms: Option<i64>, ended_ms: Option<i64>) -> Value {
    let ended_ms = ended_ms.unwrap_or_else(|| Timestamp::now().as_millisecond());
    started_ms.map(|started_ms| (ended_ms - started_ms).max(0) as f64 / 1000.0).into()
}

impl<'a> RunTable<'a> {
    fn new(out: &'a Output, has_tasks: bool, has_schedules: bool) -> RunTable<'a> {
        let columns = if has_tasks { TASK_COLUMNS } else { RUN_COLUMNS };
        RunTable { table: Table::new(out, &columns[usize::from(!has_schedules)..]), out, has_tasks }
    }

    fn row(&self, schedule: &str, subject: &impl Serialize) -> Result<Value> {
        let mut row = report(subject, Precision::of(self.out))?;
        row["schedule"] = json!(Name::new(schedule));
        Ok(row)
    }

    /// Adds the row of a run. In a table of tasks, it adds those of its tasks if they are known,
    /// and the run's own only if no task's error explains its reason or its cancellation.
    fn push(&mut self, mut run: Value, tasks: Option<&[TaskDetails]>) -> Result<()> {
        if self.has_tasks {
            run["error"] = run["reason"].clone();
        }
        let Some(tasks) = tasks.filter(|_| self.has_tasks) else { return self.table.push(&run) };
        for task in tasks {
            let mut row = report(task, Precision::of(self.out))?;
            row["task"] = row["name"].clone();
            for field in ["schedule", "run", "tick", "target"] {
                row[field] = run[field].clone();
            }
            let has_length = task.ended_ms.is_some() || row["state"] == "running";
            row["duration"] = duration(task.started_ms.filter(|_| has_length), task.ended_ms);
            self.table.push(&row)?;
        }
        let has_reason = run["reason"].as_str().is_some_and(|reason| !reason.is_empty());
        if (has_reason || run["state"] == "cancelled")
            && tasks.iter().all(|task| task.error.is_none())
        {
            self.table.push(&run)?;
        }
        Ok(())
    }

    fn push_finished(&mut self, schedule: &str, record: &HistoryRecord) -> Result<()> {
        let mut row = self.row(schedule, record)?;
        row["duration"] = duration(record.started_ms, Some(record.ended_ms));
        if record.count > 1 && !self.out.is_json() {
            row["reason"] = format!("{} ({} ticks)", record.reason, record.count).into();
        }
        if record.run.is_none() && !self.out.is_json() {
            (row["run"], row["attempt"]) = (Value::Null, Value::Null);
        }
        self.push(row, record.task_details.as_deref())
    }

    fn push_active(&mut self, run: &RunInfo) -> Result<()> {
        let mut row = self.row(&run.schedule, run)?;
        row["duration"] = duration(run.started_ms, None);
        self.push(row, run.task_details.as_deref())
    }

    /// Adds what keeps a schedule from running now. Its ticks get a record only once they are over.
    fn push_obstacles(&mut self, schedule: &ScheduleInfo) -> Result<()> {
        let problems = schedule.problems.iter().filter(|problem| problem.ended_ms.is_none());
        let problems = problems.map(|p| (p.target.as_deref(), "problem", p.reason.as_str()));
        let pause = schedule.paused.iter().map(|pause| (None, "paused", pause.note.as_str()));
        let disabled = (!schedule.definition.enabled).then_some((None, "disabled", ""));
        for (target, state, reason) in pause.chain(disabled).chain(problems) {
            let fields = json!({"target": target.unwrap_or(""), "state": state, "reason": reason});
            self.push(self.row(&schedule.definition.id, &fields)?, None)?;
        }
        Ok(())
    }
}

pub fn run(args: &Args, orchestrator: &Orchestrator, out: &Output) -> Result<()> {
    let is_all = args.schedule.is_none();
    let period = args.since.or(is_all.then_some(DEFAULT_PERIOD));
    let now_ms = Timestamp::now().as_millisecond();
    let since_ms = period.map_or(i64::MIN, |period| now_ms - period.as_millis() as i64);
    let count = args.count.unwrap_or(if period.is_some() { u32::MAX } else { DEFAULT_COUNT });
    let (mut table, mut truncated) = (RunTable::new(out, args.tasks, is_all), Vec::new());
    let mut push_history = |table: &mut RunTable<'_>, id: &str| {
        let records = orchestrator.history(id, count)?;
        if period.is_some() && records.len() == HISTORY_MAX && records[0].ended_ms > since_ms {
            truncated.push(id.to_owned());
        }
        let mut recent = records.iter().filter(|record| record.ended_ms >= since_ms);
        recent.try_for_each(|record| table.push_finished(id, record))
    };
    match &args.schedule {
        Some(id) => push_history(&mut table, id.to_str()?)?,
        None => for_each_schedule(orchestrator, |schedule| {
            if schedule.last.as_ref().is_some_and(|last| last.ended_ms >= since_ms) {
                push_history(&mut table, &schedule.definition.id)?;
            }
            schedule.runs.iter().try_for_each(|run| table.push_active(run))?;
            table.push_obstacles(schedule)
        })?,
    }
    table.table.finish(if is_all { "no runs in that time" } else { "no finished runs" })?;
    if let Some(first) = truncated.first().filter(|_| !out.is_json()) {
        let others = if truncated.len() > 1 { ", and of other schedules," } else { "" };
        output::notice(format_args!(
            "earlier runs of {first}{others} are missing: a schedule keeps {HISTORY_MAX} records"
        ));
    }
    Ok(())
}

/// Prints a table of active runs, and one of the tasks on which their workers have reported.
pub fn print_active_runs(runs: &[RunInfo], out: &Output) -> Result<()> {
    let has_details = runs.iter().any(|run| run.task_details.is_some());
    for has_tasks in [false].into_iter().chain(has_details.then_some(true)) {
        let mut table = RunTable::new(out, has_tasks, false);
        let mut shown = runs.iter().filter(|run| !has_tasks || run.task_details.is_some());
        shown.try_for_each(|run| table.push_active(run))?;
        table.table.finish("no active runs")?;
    }
    Ok(())
}
