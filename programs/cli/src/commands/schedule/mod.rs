//! `tenure schedule`: inspects and controls the orchestrator's schedules.

mod format;
mod history;

use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::json;
use tenure::ledger::schedules::{
    MANUAL_REASON, OrchQuery, OrchQueryResult, RunState, ScheduleInfo,
};
use tenure::orchestrator::{Orchestrator, OrchestratorOptions, RunNow};
use tenure_program::table::Table;

use self::format::{Precision, ScheduleRow, definition_lines, report, timestamp};
use super::once;
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;
use crate::output::{self, Output};
use crate::{signals, time, wait};

/// Number of schedules per request.
const PAGE_SIZE: u32 = 1_000;

const SCHEDULE_COLUMNS: &[&str] =
    &["id", "fires", "tasks", "scope", "enabled", "paused", "next", "problem"];

#[derive(clap::Subcommand)]
pub enum Action {
    #[command(flatten)]
    Schedule(ScheduleAction),
    /// Show when and where `tenure once` last claimed each job, and its last exit status
    Jobs(once::JobsArgs),
}

#[derive(clap::Subcommand)]
pub enum ScheduleAction {
    /// List the schedules, their next ticks and their problems
    List,
    /// Show a schedule's definition, pause state, problems and active runs
    Show {
        /// Schedule ID
        schedule: Name,
    },
    /// Stop starting new runs; active runs continue
    Pause {
        /// Schedule ID
        schedule: Name,
        /// Reason for the pause, shown to other operators
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
        /// Resume automatically after this time [default: stay paused until resumed]
        #[arg(long = "for", value_name = "SECONDS", value_parser = time::duration)]
        duration: Option<Duration>,
    },
    /// Resume a paused schedule
    Resume {
        /// Schedule ID
        schedule: Name,
    },
    /// Start a run now
    Run(Run),
    /// Cancel an active run: its handlers are signalled to stop
    Cancel {
        /// Run ID, as `tenure schedule show` lists it
        run: u64,
        /// Reason for the cancellation, kept in the history
        #[arg(long, value_name = "TEXT", default_value = "cancelled by an operator")]
        reason: String,
    },
    /// Remove a schedule and its history, and cancel its runs
    ///
    /// A server that still defines the schedule creates it again when it starts.
    Remove {
        /// Schedule ID
        schedule: Name,
    },
    /// List what has run and what was missed, in one schedule or in all
    ///
    /// Without a schedule, also lists the active runs, and what keeps a schedule from running now.
    History(history::Args),
    /// Show a schedule's next ticks, without those that its windows exclude
    Next {
        /// Schedule ID
        schedule: Name,
        /// Number of ticks
        #[arg(short = 'n', value_name = "N", default_value = "5")]
        count: usize,
    },
    /// Forget a schedule's failures and departed nodes, and undo a wall clock that ran ahead
    ///
    /// Ticks that ran early because of a wrong clock will run again at their scheduled times.
    Reset {
        /// Schedule ID
        schedule: Name,
    },
}

#[derive(clap::Args)]
pub struct Run {
    /// Schedule ID
    schedule: Name,
    /// Idempotency key: repeating the request does not start another run
    #[arg(long)]
    key: Option<Name>,
    /// Node or target to run on; required for an each_node or each_target schedule
    #[arg(long)]
    target: Option<Name>,
    /// Run even outside the schedule's windows (the periods in which its runs may start)
    #[arg(long)]
    force: bool,
    /// Parameters of this run
    #[arg(long, value_name = "JSON")]
    params: Option<String>,
    /// Wait for the run to finish; exit status 1 unless it succeeds
    #[arg(long)]
    wait: bool,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::Schedule(action) => {
            let client = context.connect()?;
            let options = OrchestratorOptions { drive: false, ..OrchestratorOptions::default() };
            execute(&action, &client.orchestrator(options)?, &context.out)
        }
        Action::Jobs(args) => once::jobs(args, context),
    }
}

fn execute(action: &ScheduleAction, orchestrator: &Orchestrator, out: &Output) -> Result<Exit> {
    match action {
        ScheduleAction::List => list(orchestrator, out)?,
        ScheduleAction::Show { schedule } => {
            show(&orchestrator.schedule(schedule.to_str()?)?, out)?
        }
        ScheduleAction::Pause { schedule, note, duration } => {
            pause(schedule, note.as_deref().unwrap_or_default(), *duration, orchestrator, out)?;
        }
        ScheduleAction::Resume { schedule } => {
            let enabled = orchestrator.resume(Some(schedule.to_str()?))?;
            let caveat = if enabled { "" } else { ", but nothing will run: it is disabled" };
            let value = json!({ "resumed": schedule, "enabled": enabled });
            out.value(&value, format_args!("{schedule}: resumed{caveat}"))?;
        }
        ScheduleAction::Run(args) => return start_run(args, orchestrator, out),
        ScheduleAction::Cancel { run, reason } => {
            orchestrator.cancel(*run, reason)?;
            let text = format_args!("run {run}: cancellation requested");
            out.value(&json!({ "cancelled": run }), text)?;
        }
        ScheduleAction::Remove { schedule } => {
            orchestrator.remove(schedule.to_str()?, None)?;
            out.value(&json!({ "removed": schedule }), format_args!("{schedule}: removed"))?;
        }
        ScheduleAction::History(args) => history::run(args, orchestrator, out)?,
        ScheduleAction::Next { schedule, count } => {
            for tick_ms in orchestrator.next_fires(schedule.to_str()?, None, *count)? {
                let tick = timestamp(tick_ms, Precision::Milliseconds);
                out.lines(&tick, &tick)?;
            }
        }
        ScheduleAction::Reset { schedule } => {
            orchestrator.reset(Some(schedule.to_str()?))?;
            let text = format_args!("{schedule}: reset; upcoming ticks will run");
            out.value(&json!({ "reset": schedule }), text)?;
        }
    }
    Ok(Exit::SUCCESS)
}

/// Visits all schedules, in the order of their IDs.
fn for_each_schedule(
    orchestrator: &Orchestrator,
    mut visit: impl FnMut(&ScheduleInfo) -> Result<()>,
) -> Result<()> {
    let mut after = String::new();
    while let OrchQueryResult::Schedules(page) =
        orchestrator.query(OrchQuery::Schedules { after, limit: PAGE_SIZE })?
        && let Some(last) = page.last()
    {
        after = last.definition.id.clone();
        page.iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

fn list(orchestrator: &Orchestrator, out: &Output) -> Result<()> {
    let mut table = Table::new(out, SCHEDULE_COLUMNS);
    for_each_schedule(orchestrator, |schedule| {
        let now_ms = Timestamp::now().as_millisecond();
        table.push(&ScheduleRow::new(schedule, now_ms, Precision::of(out)))
    })?;
    table.finish("no schedules")
}

fn show(schedule: &ScheduleInfo, out: &Output) -> Result<()> {
    let value = report(schedule, Precision::of(out))?;
    out.lines(&value, definition_lines(&value["definition"]))?;
    if out.is_json() {
        return Ok(());
    }
    if let Some(pause) = &schedule.paused {
        let until = timestamp(pause.until_ms, Precision::Seconds);
        let note = if pause.note.is_empty() { "no note" } else { &pause.note };
        out.text(format_args!("paused until {}: {note}", until.as_deref().unwrap_or("resumed")))?;
    }
    for problem in &schedule.problems {
        let ending = problem.ending().map(|ending| format!(" ({ending})")).unwrap_or_default();
        out.text(format_args!("problem: {problem}{ending}"))?;
    }
    history::print_active_runs(&schedule.runs, out)
}

fn pause(
    id: &Name,
    note: &str,
    duration: Option<Duration>,
    orchestrator: &Orchestrator,
    out: &Output,
) -> Result<()> {
    let until = duration.and_then(|duration| Timestamp::now().checked_add(duration).ok());
    let until_ms = until.map_or(i64::MAX, Timestamp::as_millisecond);
    orchestrator.pause(Some(id.to_str()?), note, until_ms)?;
    let until = timestamp(until_ms, Precision::of(out));
    let suffix = until.as_ref().map(|until| format!(" until {until}")).unwrap_or_default();
    out.value(&json!({ "paused": id, "until": until }), format_args!("{id}: paused{suffix}"))
}

fn start_run(args: &Run, orchestrator: &Orchestrator, out: &Output) -> Result<Exit> {
    let text = |name: &Option<Name>| name.as_ref().map_or(Ok(""), Name::to_str).map(str::to_owned);
    let request = RunNow {
        target: text(&args.target)?,
        key: text(&args.key)?,
        force: args.force,
        tick_ms: None,
        params: args.params.clone(),
    };
    let id = &args.schedule;
    let run = orchestrator.run_now(id.to_str()?, &request)?;
    out.value(&json!({ "schedule": id, "run": run }), format_args!("{id}: run {run}"))?;
    if args.wait {
        return wait_for_run(run, orchestrator, out);
    }
    // The run exists even if this client may not read it.
    if !out.is_json()
        && let Ok(OrchQueryResult::ActiveRun(active)) = orchestrator.query(OrchQuery::Run(run))
        && active.state == RunState::Due
        && active.reason != MANUAL_REASON
    {
        output::notice(format_args!("run {run} waits: {}", active.reason));
    }
    Ok(Exit::SUCCESS)
}

fn wait_for_run(run: u64, orchestrator: &Orchestrator, out: &Output) -> Result<Exit> {
    let start = Instant::now();
    loop {
        let result = orchestrator.query(OrchQuery::Run(run))?;
        match &result {
            OrchQueryResult::ActiveRun(active) => {
                let (state, seconds) = (active.state.as_str(), start.elapsed().as_secs());
                let reason = match active.reason.as_str() {
                    "" | MANUAL_REASON => String::new(),
                    reason => format!(": {reason}"),
                };
                out.progress(format_args!("waiting for run {run}: {state}, {seconds} s{reason}"));
                signals::sleep(wait::POLL_INTERVAL)?;
            }
            OrchQueryResult::FinishedRun { record, .. } => {
                let separator = if record.reason.is_empty() { "" } else { ": " };
                let (state, reason) = (record.state.as_str(), &record.reason);
                let value = report(&result, Precision::Milliseconds)?;
                out.value(&value, format_args!("run {run}: {state}{separator}{reason}"))?;
                return Ok(Exit::success_if(record.state == RunState::Succeeded));
            }
            _ => {
                let reason = "the run is no longer in the history";
                let value = json!({ "state": "unknown", "reason": reason });
                out.value(&value, format_args!("run {run}: unknown: {reason}"))?;
                return Ok(Exit::FAILURE);
            }
        }
    }
}
