//! The orchestrator's public API for handlers, schedules, runs and budgets.

use crate::base::sync::lock;
use crate::base::text::excerpt;
use crate::engine::{LedgerReader, LocalLedger};
use std::sync::Arc;

use super::{Handler, Orchestrator, OrchestratorCore};
use crate::base::{Error, Result, Status};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{
    self, HistoryRecord, OrchInvalidReason, OrchOp, OrchOutcome, OrchQuery, OrchQueryResult,
    OrchestratorStatus, Schedule, ScheduleInfo, is_name, next_start, owner_of_failure_schedule,
};
use crate::orchestrator::planner::parse;

/// Maximum number of fire times per response.
pub const LIST_MAX: usize = 100_000;

/// Options for a manually triggered run.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RunNow {
    /// Node or target name; empty for a singleton.
    pub target: String,
    /// Idempotency key: requests with the same key and target create one run. Empty for none.
    pub key: String,
    /// If set, the run may start outside the schedule's windows, the periods in which runs normally
    /// start. Blackouts (periods in which no run may start), pauses, overlap limits, budgets and
    /// locks still apply.
    pub force: bool,
    /// Scheduled time to record as the run's tick, in Unix ms. `None` means the current time.
    pub tick_ms: Option<i64>,
    /// Overrides the schedule's parameters, if set.
    pub params: Option<String>,
}

/// Returns the error for a run that is neither active nor in a history.
pub(super) fn unknown_run_error(run: u64) -> Error {
    Error::new(Status::NotFound, format!("run {run} does not exist, or has left the history"))
}

/// Rejects the ID of a schedule that only the ledger writes and triggers.
fn check_not_derived(id: &str) -> Result<()> {
    let Some(owner) = owner_of_failure_schedule(id) else { return Ok(()) };
    let (id, owner) = (excerpt(id), excerpt(owner));
    let cause = format_args!("{id:?} belongs to schedule {owner:?}; change its on_failure instead");
    Err(Error::invalid("schedule", cause))
}

impl OrchestratorCore {
    /// Describes the unsafe options that are enabled.
    pub(super) fn unsafe_options(&self) -> Vec<String> {
        let mut enabled = Vec::new();
        if self.options.lock_only {
            enabled.push(match lock(&self.callbacks).locks {
                Some(_) => "lock_only: nodes coordinate only through a lock, so a tick can run \
                     on several nodes"
                    .to_owned(),
                None => "lock_only without a lock: every node runs every tick".to_owned(),
            });
        }
        if self.options.wall_offset_ms != 0 {
            enabled.push(format!(
                "wall_offset_ms={}: the wall clock is deliberately skewed",
                self.options.wall_offset_ms
            ));
        }
        enabled
    }
}

impl Orchestrator {
    pub(super) fn core(&self) -> Result<&Arc<OrchestratorCore>> {
        self.0.core.check()?;
        Ok(&self.0.core)
    }

    /// Returns the error for a schedule that does not exist.
    fn unknown_schedule_error(&self, id: &str) -> Error {
        let hint = self.0.core.engine().similar_schedule(id);
        Error::new(
            Status::NotFound,
            format!("schedule {id:?} does not exist{hint}", id = excerpt(id)),
        )
    }

    /// Poisons the orchestrator's node. Language bindings call this after catching a panic.
    pub fn poison_node(&self, reason: &str) {
        self.0.core.session.poison_node(reason);
    }

    /// Returns the name of the orchestrator's session.
    pub fn node(&self) -> &str {
        self.0.core.session.name()
    }

    /// Registers the handler for a task kind, replacing any previous handler. Running tasks are
    /// unaffected. A client becomes a worker, and may become the driver, with its first handler.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `kind` is not a valid name. On a client, [`Status::Exists`]
    /// if another orchestrator of the session has handlers, and [`Status::Io`] if a thread cannot
    /// be spawned.
    pub fn register(&self, kind: &str, handler: Handler) -> Result<()> {
        let core = self.core()?;
        if !is_name(kind) {
            return Err(Error::invalid(
                "kind",
                format_args!(
                    "{kind:?} must be 1 to 128 printable ASCII characters without spaces",
                    kind = excerpt(kind)
                ),
            ));
        }
        self.start_working()?;
        let replaced = lock(&core.callbacks).handlers.insert(kind.to_owned(), handler);
        // Its destructor is host code, which must not run under the mutex.
        drop(replaced);
        core.wake.raise();
        Ok(())
    }

    /// Returns the task kinds that have a handler on this node.
    pub fn handlers(&self) -> Vec<String> {
        lock(&self.0.core.callbacks).handlers.keys().cloned().collect()
    }

    /// Creates or replaces a schedule and returns its revision. Writing an identical definition
    /// keeps the current revision.
    ///
    /// `expected` makes the write conditional on the current revision. `Some(0)` requires that the
    /// schedule does not exist, and `None` writes unconditionally.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the field; [`Status::Conflict`], with the current
    /// revision, if `expected` does not match, or [`Status::Exists`] if it is `Some(0)`;
    /// [`Status::NotFound`] if the schedule to replace does not exist.
    pub fn put(&self, schedule: &Schedule, expected: Option<u64>) -> Result<u64> {
        // An in-memory ledger has no log, so its operations skip the validation that log entries
        // get.
        self.validate(schedule)?;
        let revision = self.write(schedule, expected)?;
        self.warn_if_no_eligible_worker(schedule);
        Ok(revision)
    }

    /// Applies the checks of [`Orchestrator::put`] that need no ledger. Does not block.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the field.
    pub fn validate(&self, schedule: &Schedule) -> Result<()> {
        self.core()?;
        check_not_derived(&schedule.id)?;
        schedule.validate()?;
        self.check_lock(schedule)
    }

    /// Logs a warning if no registered worker can execute the schedule, for example because a task
    /// kind is misspelled.
    fn warn_if_no_eligible_worker(&self, schedule: &Schedule) {
        let local_kinds = self.handlers();
        if schedule.tasks.iter().all(|task| local_kinds.contains(&task.kind)) {
            return;
        }
        let query = OrchQuery::Unschedulable(schedule.id.clone());
        let result = LocalLedger(self.0.core.engine()).query_orchestrator(query);
        if let Ok(OrchQueryResult::Unschedulable(reason)) = result {
            tracing::warn!(
                schedule = schedule.id,
                "{reason}; ticks will wait for an eligible worker"
            );
        }
    }

    fn write(&self, schedule: &Schedule, expected: Option<u64>) -> Result<u64> {
        let core = self.core()?;
        core.worker.lock().declarations.forget(&schedule.id);
        let op = OrchOp::Define {
            schedule: Box::new(schedule.clone()),
            expected,
            now_ms: core.cluster_time_ms(),
        };
        match core.execute(op)? {
            OrchOutcome::Written { revision } => Ok(revision),
            OrchOutcome::StaleRevision { current: Some(current) } if expected == Some(0) => {
                let message = format!("cannot create schedule {}: it already exists", schedule.id);
                Err(Error::new(Status::Exists, message).with_token(current))
            }
            OrchOutcome::StaleRevision { current: None } => {
                Err(self.unknown_schedule_error(&schedule.id))
            }
            other => Err(other.into()),
        }
    }

    /// As [`Orchestrator::put`], for a schedule in JSON.
    ///
    /// # Errors
    /// As [`Orchestrator::put`]; [`Status::InvalidArgument`] for malformed JSON.
    pub fn put_json(&self, json: &str, expected: Option<u64>) -> Result<u64> {
        self.put(&parse::schedule(json)?, expected)
    }

    /// Removes a schedule and its history, and cancels its runs. As after [`Orchestrator::cancel`],
    /// a run keeps its budgets until its handlers have stopped.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist; [`Status::Conflict`] as for
    /// [`Orchestrator::put`].
    pub fn remove(&self, id: &str, expected: Option<u64>) -> Result<()> {
        check_not_derived(id)?;
        self.core()?.worker.lock().declarations.forget(id);
        match self.core()?.execute(OrchOp::Remove { schedule: id.to_owned(), expected })? {
            OrchOutcome::Done => Ok(()),
            OrchOutcome::NotFound | OrchOutcome::StaleRevision { current: None } => {
                Err(self.unknown_schedule_error(id))
            }
            other => Err(other.into()),
        }
    }

    /// Returns a schedule and its current state.
    ///
    /// # Errors
    /// [`Status::NotFound`] if it does not exist.
    pub fn schedule(&self, id: &str) -> Result<ScheduleInfo> {
        match self.query(OrchQuery::Schedule(id.to_owned()))? {
            OrchQueryResult::Schedule(info) => Ok(*info),
            _ => Err(self.unknown_schedule_error(id)),
        }
    }

    /// Returns the last `limit` history records of a schedule, oldest first.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist.
    pub fn history(&self, id: &str, limit: u32) -> Result<Vec<HistoryRecord>> {
        match self.query(OrchQuery::History { schedule: id.to_owned(), limit })? {
            OrchQueryResult::History(records) => Ok(records),
            _ => Err(self.unknown_schedule_error(id)),
        }
    }

    /// Executes a query.
    ///
    /// # Errors
    /// The common errors.
    pub fn query(&self, query: OrchQuery) -> Result<OrchQueryResult> {
        self.core()?.engine().query_orchestrator(query)
    }

    /// Returns the cluster-wide part of [`Orchestrator::status`].
    ///
    /// # Errors
    /// The common errors.
    pub fn cluster_status(&self) -> Result<OrchestratorStatus> {
        self.core()?.engine().orchestrator_status()
    }

    /// Triggers a manual run and returns its ID. Can be called on any node.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist; [`Status::InvalidArgument`] if a target
    /// is specified for a singleton schedule, or if none is specified for another one.
    pub fn run_now(&self, id: &str, options: &RunNow) -> Result<u64> {
        let core = self.core()?;
        check_not_derived(id)?;
        let op = OrchOp::Trigger {
            schedule: id.to_owned(),
            target: options.target.clone(),
            key: options.key.clone(),
            tick_ms: options.tick_ms,
            force: options.force,
            params: options.params.clone(),
            now_ms: core.cluster_time_ms(),
        };
        match core.execute(op)? {
            OrchOutcome::Triggered { run, .. } => Ok(run),
            OrchOutcome::Invalid(OrchInvalidReason::Target) => {
                let scope = if options.target.is_empty() {
                    "runs on each node or target; name the one to run on"
                } else {
                    "is a singleton and has no targets"
                };
                Err(Error::invalid("target", format_args!("schedule {id:?} {scope}")))
            }
            OrchOutcome::NotFound => Err(self.unknown_schedule_error(id)),
            other => Err(other.into()),
        }
    }

    /// Triggers a run for each tick in `from_ms..=to_ms` (Unix ms) and returns the run IDs.
    /// Repeating the call does not duplicate a run that is active or still in the history.
    ///
    /// # Errors
    /// As [`Orchestrator::run_now`]; [`Status::InvalidArgument`] for more ticks than a schedule may
    /// have active runs.
    pub fn backfill(&self, id: &str, target: &str, from_ms: i64, to_ms: i64) -> Result<Vec<u64>> {
        let calendar = Calendar::new(&self.schedule(id)?.definition)?;
        let mut ticks = Vec::new();
        let mut at = from_ms.saturating_sub(1);
        while let Some(tick) = calendar.next(at).filter(|t| *t <= to_ms) {
            if ticks.len() as u64 == schedules::ACTIVE_MAX {
                return Err(Error::invalid(
                    "range",
                    format_args!("more than {} ticks", ticks.len()),
                ));
            }
            ticks.push(tick);
            at = tick;
        }
        let options = |tick: i64| RunNow {
            target: target.to_owned(),
            key: format!("backfill/{tick}"),
            tick_ms: Some(tick),
            ..RunNow::default()
        };
        ticks.into_iter().map(|tick| self.run_now(id, &options(tick))).collect()
    }

    /// Requests cancellation of a run. Can be called on any node. A run that is waiting for a
    /// worker is cancelled immediately.
    ///
    /// # Errors
    /// [`Status::NotFound`] if no active run has this ID.
    pub fn cancel(&self, run: u64, reason: &str) -> Result<()> {
        let core = self.core()?;
        match core.execute(OrchOp::Cancel {
            run,
            reason: schedules::truncate_message(reason),
            now_ms: core.cluster_time_ms(),
        })? {
            OrchOutcome::Done => Ok(()),
            OrchOutcome::NotFound => {
                Err(Error::new(Status::NotFound, format!("no active run with ID {run}")))
            }
            other => Err(other.into()),
        }
    }

    /// Pauses a schedule, or all schedules if `id` is `None`, until `until_ms` (Unix ms; `i64::MAX`
    /// for indefinitely). No run starts during the pause. Runs in progress continue.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist.
    pub fn pause(&self, id: Option<&str>, note: &str, until_ms: i64) -> Result<()> {
        self.execute_simple(
            OrchOp::Pause {
                schedule: id.map(str::to_owned),
                note: schedules::truncate_message(note),
                until_ms,
            },
            id,
        )
    }

    /// Lifts a pause. The schedule's misfire policy determines whether the ticks missed during the
    /// pause still run. Returns false, and logs a warning, if no tick will run because the
    /// schedule's definition is disabled.
    ///
    /// # Errors
    /// As [`Orchestrator::pause`].
    pub fn resume(&self, id: Option<&str>) -> Result<bool> {
        self.execute_simple(OrchOp::Unpause { schedule: id.map(str::to_owned) }, id)?;
        // The caller may lack the permission to read the schedule.
        let schedule = id.and_then(|id| self.schedule(id).ok());
        let is_enabled = schedule.is_none_or(|schedule| schedule.definition.enabled);
        if !is_enabled {
            tracing::warn!(
                schedule = id,
                "resumed, but nothing will run: its definition is disabled"
            );
        }
        Ok(is_enabled)
    }

    /// Rewinds the watermarks that lie in the future, for one schedule or for all schedules if `id`
    /// is `None`. Also forgets past failures, and the nodes that no worker makes a target any more.
    ///
    /// Use this if a wall clock ran ahead and caused future ticks to be started or skipped. Without
    /// a reset, the schedule stays idle until real time passes those ticks. After the reset, those
    /// ticks run at their scheduled times. Ticks that were already started run a second time.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist.
    pub fn reset(&self, id: Option<&str>) -> Result<()> {
        self.execute_simple(OrchOp::Reset { schedule: id.map(str::to_owned) }, id)
    }

    /// Sets the limit of a budget, which is a cluster-wide semaphore; 0 removes the budget.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the name is invalid.
    pub fn set_budget(&self, name: &str, limit: u32) -> Result<()> {
        self.execute_simple(OrchOp::Budget { name: name.to_owned(), limit }, None)
    }

    fn execute_simple(&self, op: OrchOp, id: Option<&str>) -> Result<()> {
        match self.core()?.execute(op)? {
            OrchOutcome::Done => Ok(()),
            OrchOutcome::NotFound => Err(self.unknown_schedule_error(id.unwrap_or_default())),
            other => Err(other.into()),
        }
    }

    /// Returns up to `count` ticks of a schedule after `after_ms`, in Unix ms, without those that
    /// its windows and blackouts exclude. `None` means the current time.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the schedule does not exist.
    pub fn next_fires(&self, id: &str, after_ms: Option<i64>, count: usize) -> Result<Vec<i64>> {
        if count > LIST_MAX {
            return Err(Error::invalid(
                "count",
                format_args!("{count} exceeds the limit of {LIST_MAX}"),
            ));
        }
        let core = self.core()?;
        let definition = self.schedule(id)?.definition;
        let calendar = Calendar::new(&definition)?;
        let mut at = after_ms.unwrap_or_else(|| core.cluster_time_ms());
        let mut fires = Vec::new();
        while fires.len() < count
            && let Some(tick) = next_start(&definition, &calendar, None, at)
        {
            fires.push(tick);
            at = tick;
        }
        Ok(fires)
    }
}
