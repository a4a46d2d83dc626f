//! The host's calls of an orchestrator: handlers, schedules, runs, budgets and status.

use crate::base::sync::lock;
use crate::engine::LedgerReader;
use std::sync::Arc;

use super::{Handler, Orchestrator, OrchestratorCore};
use crate::base::{Error, Result, Status};
use crate::ledger::schedules::{
    self, OrchAnswer, OrchOp, OrchQuery, OrchQueryResult, OrchestratorState, RunScope, Schedule,
    ScheduleInfo, is_name,
};
use crate::orchestrator::calendar::Calendar;
use crate::orchestrator::{read, themis};

/// Most fire times in one answer.
const LIST_MAX: usize = 100_000;

/// Options of a run that is requested outside of the calendar.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RunNow {
    /// The target; empty for a singleton.
    pub target: String,
    /// Idempotency key: all requests with one key are one run; empty for none.
    pub key: String,
    /// Ignores the schedule's windows. Blackouts, pauses, overlap, budgets and locks still
    /// count.
    pub force: bool,
    /// The tick that the run stands for, UTC ms; `None` for now.
    pub tick_ms: Option<i64>,
    /// Parameters that replace the schedule's.
    pub params: Option<String>,
}

impl OrchestratorCore {
    /// Returns the named weaker modes that are on.
    pub(super) fn weaker_modes(&self) -> Vec<String> {
        let mut modes = Vec::new();
        if self.options.lock_only {
            modes.push(match &*lock(&self.locks) {
                Some(_) => "lock_only: nodes are coordinated by a lock, and a tick can run on several of them".to_owned(),
                None => "lock_only without a lock: every node runs every tick".to_owned(),
            });
        }
        if self.options.wall_offset_ms != 0 {
            modes.push(format!(
                "wall_offset_ms={}: its wall clock is set wrong on purpose",
                self.options.wall_offset_ms
            ));
        }
        modes
    }
}

impl Orchestrator {
    pub(super) fn shared(&self) -> Result<&Arc<OrchestratorCore>> {
        self.0.shared.check()?;
        Ok(&self.0.shared)
    }

    /// Returns the error for a schedule that does not exist.
    fn unknown(&self, id: &str) -> Error {
        let hint = self.0.shared.engine().similar_schedule(id);
        Error::invalid("schedule", format_args!("there is none called {id:?}{hint}"))
    }

    /// Poisons the orchestrator's node, for an interface to another language that has caught a
    /// panic.
    pub fn poison_node(&self, why: &str) {
        self.0.shared.session.poison_node(why);
    }

    /// Name of the session under which the orchestrator works.
    pub fn node(&self) -> &str {
        self.0.shared.session.name()
    }

    /// Sets the handler for a kind of task, in place of an earlier one. Tasks that are running
    /// keep theirs.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the name; [`Status::Misuse`] at a client, which runs
    /// nothing.
    pub fn register(&self, kind: &str, handler: Handler) -> Result<()> {
        let shared = self.shared()?;
        if !shared.works {
            return Err(Error::new(Status::Misuse, "a client runs no tasks: a member does"));
        }
        if !is_name(kind) {
            return Err(Error::invalid(
                "kind",
                format_args!("{kind:?} is not 1 to 128 printable ASCII characters without space"),
            ));
        }

        lock(&shared.handlers).insert(kind.to_owned(), handler);
        shared.wake.raise();
        Ok(())
    }

    /// Kinds of tasks that have a handler here.
    pub fn handlers(&self) -> Vec<String> {
        lock(&self.0.shared.handlers).keys().cloned().collect()
    }

    /// Writes a schedule and returns its revision. Writing an equal definition keeps the present
    /// revision. `expected` is the revision to replace: `Some(0)` if there must be none, `None`
    /// for any.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] naming the field; [`Status::Fenced`] with the present revision
    /// when `expected` is not it.
    pub fn put(&self, schedule: &Schedule, expected: Option<u64>) -> Result<u64> {
        self.shared()?;
        schedule.check()?;
        Calendar::of_new(schedule)?;
        self.check_lock(schedule)?;
        let revision = self.write(schedule, expected)?;
        self.warn_of_unknown_tasks(schedule);
        Ok(revision)
    }

    /// Logs a warning if no worker can do a task of this schedule so far: its author may have
    /// mistyped the kind.
    fn warn_of_unknown_tasks(&self, schedule: &Schedule) {
        let (own, wanted) = (self.handlers(), schedule.clone());
        if schedule.tasks.iter().all(|task| own.contains(&task.kind)) {
            return;
        }
        if let Ok(Some(why)) = self.0.shared.engine().orch(move |state, _| state.unable(&wanted)) {
            tracing::warn!(schedule = schedule.id, "{why}: its ticks wait until one can");
        }
    }

    fn write(&self, schedule: &Schedule, expected: Option<u64>) -> Result<u64> {
        let shared = self.shared()?;
        shared.report_time();
        let op = OrchOp::Define {
            schedule: Box::new(schedule.clone()),
            expected,
            now_ms: shared.present_ms(),
        };
        match shared.execute(op)? {
            OrchAnswer::Written { revision } => Ok(revision),
            other => Err(other.into()),
        }
    }

    /// As [`Orchestrator::put`], for a schedule in JSON form.
    ///
    /// # Errors
    /// As [`Orchestrator::put`]; [`Status::InvalidArgument`] saying what is wrong with the JSON.
    pub fn put_json(&self, text: &str, expected: Option<u64>) -> Result<u64> {
        self.put(&read::schedule(text)?, expected)
    }

    /// Removes a schedule and its history. Its runs are cancelled.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is none, [`Status::Fenced`] as [`Orchestrator::put`].
    pub fn remove(&self, id: &str, expected: Option<u64>) -> Result<()> {
        match self.shared()?.execute(OrchOp::Remove { schedule: id.to_owned(), expected })? {
            OrchAnswer::Done => Ok(()),
            OrchAnswer::NotFound => Err(self.unknown(id)),
            other => Err(other.into()),
        }
    }

    /// Switches a schedule on or off. Ticks that come while it is off are not made up for.
    ///
    /// # Errors
    /// As [`Orchestrator::remove`].
    pub fn enable(&self, id: &str, enabled: bool) -> Result<()> {
        // Repeated when somebody else writes between the read and the write.
        loop {
            let ScheduleInfo { definition: mut schedule, revision, .. } = self.schedule(id)?;
            if schedule.enabled == enabled {
                return Ok(());
            }
            schedule.enabled = enabled;
            match self.write(&schedule, Some(revision)) {
                Err(e) if e.status() == Status::Fenced => {}
                other => return other.map(drop),
            }
        }
    }

    /// Returns a schedule and its current state.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if it does not exist.
    pub fn schedule(&self, id: &str) -> Result<ScheduleInfo> {
        match self.ask(OrchQuery::Schedule(id.to_owned()))? {
            OrchQueryResult::Schedule(info) => Ok(*info),
            _ => Err(self.unknown(id)),
        }
    }

    /// Executes a query.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn ask(&self, query: OrchQuery) -> Result<OrchQueryResult> {
        self.shared()?.engine().ask(query)
    }

    /// Requests a run now and returns its number. Works on any node.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an unknown schedule, or a target of a schedule that has none.
    pub fn run_now(&self, id: &str, how: &RunNow) -> Result<u64> {
        let shared = self.shared()?;
        if !how.target.is_empty()
            && matches!(self.schedule(id)?.definition.scope, None | Some(RunScope::Singleton))
        {
            let text = format_args!("the schedule {id:?} runs on any node, so it has no targets");
            return Err(Error::invalid("target", text));
        }
        let op = OrchOp::Trigger {
            schedule: id.to_owned(),
            target: how.target.clone(),
            key: how.key.clone(),
            tick_ms: how.tick_ms,
            force: how.force,
            params: how.params.clone(),
            now_ms: shared.present_ms(),
        };
        match shared.execute(op)? {
            OrchAnswer::Triggered { run, .. } => Ok(run),
            OrchAnswer::NotFound => Err(self.unknown(id)),
            other => Err(other.into()),
        }
    }

    /// Requests a run for each tick in a range, both ends included, and returns their numbers. A
    /// repeated call makes no run a second time while the first one is in the history.
    ///
    /// # Errors
    /// As [`Orchestrator::run_now`]; [`Status::InvalidArgument`] for more than 10 000 ticks.
    pub fn backfill(&self, id: &str, target: &str, from_ms: i64, to_ms: i64) -> Result<Vec<u64>> {
        let calendar = Calendar::new(&self.schedule(id)?.definition)?;
        let mut ticks = Vec::new();
        let mut at = from_ms.saturating_sub(1);
        while let Some(tick) = calendar.next(at).filter(|t| *t <= to_ms) {
            if ticks.len() == 10_000 {
                return Err(Error::invalid("range", "more than 10000 ticks"));
            }
            ticks.push(tick);
            at = tick;
        }
        let how = |tick: i64| RunNow {
            target: target.to_owned(),
            key: format!("backfill/{tick}"),
            tick_ms: Some(tick),
            ..RunNow::default()
        };
        ticks.into_iter().map(|tick| self.run_now(id, &how(tick))).collect()
    }

    /// Asks a run to stop. Works on any node. A run that still waits for a worker ends at once.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when no run of this number is going on.
    pub fn cancel(&self, run: u64, reason: &str) -> Result<()> {
        let shared = self.shared()?;
        match shared.execute(OrchOp::Cancel {
            run,
            reason: schedules::cut(reason),
            now_ms: shared.present_ms(),
        })? {
            OrchAnswer::Done => Ok(()),
            OrchAnswer::NotFound => Err(Error::invalid(
                "run",
                format_args!("{run}: there is none of this number that goes on"),
            )),
            other => Err(other.into()),
        }
    }

    /// Pauses a schedule, or all with `None`, until `until_ms` (UTC ms; `i64::MAX` for no end).
    /// No run is started meanwhile; those under way go on.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is no such schedule.
    pub fn pause(&self, id: Option<&str>, note: &str, until_ms: i64) -> Result<()> {
        self.done(
            OrchOp::Pause { schedule: id.map(str::to_owned), note: schedules::cut(note), until_ms },
            id,
        )
    }

    /// Ends a pause. The schedule's misfire policy applies to the ticks that were missed.
    ///
    /// # Errors
    /// As [`Orchestrator::pause`].
    pub fn unpause(&self, id: Option<&str>) -> Result<()> {
        self.done(OrchOp::Unpause { schedule: id.map(str::to_owned) }, id)
    }

    /// Forgets that future ticks of a schedule, or of all with `None`, were judged too early, by
    /// a clock that was ahead. They are then started when their time comes. Those that were
    /// already started run a second time. Use it for a schedule that would otherwise rest until
    /// then.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is no such schedule.
    pub fn reset(&self, id: Option<&str>) -> Result<()> {
        self.done(OrchOp::Reset { schedule: id.map(str::to_owned) }, id)
    }

    /// Sets the limit of a budget, which is a cluster-wide semaphore; 0 removes the budget.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the name.
    pub fn set_budget(&self, name: &str, limit: u32) -> Result<()> {
        self.done(OrchOp::Budget { name: name.to_owned(), limit }, None)
    }

    fn done(&self, op: OrchOp, id: Option<&str>) -> Result<()> {
        match self.shared()?.execute(op)? {
            OrchAnswer::Done => Ok(()),
            OrchAnswer::NotFound => Err(self.unknown(id.unwrap_or_default())),
            other => Err(other.into()),
        }
    }

    /// Returns the next fire times of a schedule after `after_ms` (`None` for now), UTC ms, at
    /// most `count`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is none.
    pub fn next_fires(&self, id: &str, after_ms: Option<i64>, count: usize) -> Result<Vec<i64>> {
        let shared = self.shared()?;
        let calendar = Calendar::new(&self.schedule(id)?.definition)?;
        let mut at = after_ms.unwrap_or_else(|| shared.present_ms());
        let mut fires = Vec::new();
        while let Some(tick) = calendar.next(at).filter(|_| fires.len() < count.min(LIST_MAX)) {
            fires.push(tick);
            at = tick;
        }
        Ok(fires)
    }

    /// Returns a warning for each of ThemisDB's schedules whose lock may end before its runs do.
    /// A client has no copy of the ledger, and returns none.
    pub(super) fn short_locks(&self) -> Vec<String> {
        let look = |state: &OrchestratorState, _| {
            state.changed_since(0).0.filter_map(themis::short_lock).collect()
        };
        self.0.shared.engine().orch(look).unwrap_or_default()
    }

    /// Returns the digest of the journal: of everything that was started and that has ended, in
    /// order.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn journal(&self) -> Result<u64> {
        self.shared()?.engine().orch(|state, _| state.journal_digest())
    }
}
