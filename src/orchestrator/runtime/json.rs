//! JSON forms of options, queries, status and health, shared by all language bindings.
//!
//! ThemisDB is a database with its own maintenance orchestrator, which Tenure's orchestrator can
//! replace.

use serde_json::{Value, json};

use super::api::unknown_run_error;
use super::driver::ScheduleDriver;
use super::{Orchestrator, OrchestratorOptions, RunNow};
use crate::base::json::parse_options;
use crate::base::sync::lock;
use crate::base::{Error, Result};
use crate::engine::LedgerReader;
use crate::ledger::schedules::{MAX_SKEW_MS, OrchQuery, OrchQueryResult};

/// Maximum absolute `wall_offset_ms`: one day.
const OFFSET_MAX_MS: u64 = 86_400_000;

impl OrchestratorOptions {
    /// Parses options from JSON. Missing fields take their defaults. An empty string is treated as
    /// `{}`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for malformed JSON or an invalid field.
    pub fn from_json(text: &str) -> Result<OrchestratorOptions> {
        parse_options("options", text)
    }

    /// Checks that the clock offset is in range.
    pub(super) fn check(&self) -> Result<()> {
        if self.wall_offset_ms.unsigned_abs() > OFFSET_MAX_MS {
            return Err(Error::invalid("wall_offset_ms", format_args!("exceeds {OFFSET_MAX_MS}")));
        }
        Ok(())
    }
}

impl RunNow {
    /// Parses run options from JSON, using this struct's field names. Missing fields take their
    /// defaults. An empty string is treated as `{}`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for malformed JSON or an invalid field.
    pub fn from_json(text: &str) -> Result<RunNow> {
        parse_options("options", text)
    }
}

impl Orchestrator {
    /// Executes the query named by `kind` and returns the result as JSON:
    /// - `schedule`: the schedule with ID `name`.
    /// - `schedules`: up to `number` schedules with IDs after `name`, sorted by ID.
    /// - `history`: the latest `number` history records of schedule `name`.
    /// - `run`: the run with ID `number`.
    /// - `runs`: up to `number` active runs.
    /// - `next`: the next `number` ticks of schedule `name`.
    /// - `themis`: schedule `name` in ThemisDB's format.
    /// - `themis_list`: the schedules of tenant `name` in ThemisDB's format; all schedules if
    ///   `name` is empty.
    /// - `themis_job`: run `number` as a ThemisDB job.
    /// - `themis_jobs`: all runs as ThemisDB jobs; only active runs if `number` is nonzero.
    /// - `status`, `health`, `handlers`: the result of the method with that name.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for an unknown query name;
    /// [`crate::base::Status::NotFound`] for an unknown schedule or run; the common errors.
    pub fn query_json(&self, kind: &str, name: &str, number: u64) -> Result<Value> {
        let limit = u32::try_from(number).unwrap_or(u32::MAX);
        Ok(match kind {
            "schedule" => json!(self.schedule(name)?),
            "schedules" => json!(self.core()?.engine().list_schedules(name, limit)?),
            "history" => json!(self.history(name, limit)?),
            "run" => match self.query(OrchQuery::Run(number))? {
                OrchQueryResult::NotFound => return Err(unknown_run_error(number)),
                run => json!(run),
            },
            "runs" => json!(self.core()?.engine().active_runs(limit)?),
            "next" => json!(self.next_fires(name, None, limit as usize)?),
            "themis" => json!(self.export_themis(&self.schedule(name)?)?),
            "themis_list" => json!(self.list_themis(name)?),
            "themis_job" => self.themis_job(number)?,
            "themis_jobs" => self.themis_jobs(number != 0)?.into(),
            "status" => self.status()?,
            "health" => self.health()?,
            "handlers" => json!(self.handlers()),
            other => return Err(Error::invalid("kind", format_args!("unknown query {other:?}"))),
        })
    }

    /// Returns the status of this orchestrator and of all schedules as JSON. It contains the fields
    /// of [`crate::ledger::schedules::OrchestratorStatus`], plus:
    /// - `node`, `is_driver`, `closed` and `running` (the number of attempts on this node).
    /// - `metrics`: this node's metrics.
    /// - `start_lag`, `claim_latency` and `run_duration`, each with the suffixes `_p50_ms` and
    ///   `_p99_ms`: quantiles of this node's delay from tick to start, of the ledger's latency in
    ///   starting a run, and of the run time. Each is rounded up to a histogram bucket boundary.
    /// - `waiting` (driver only): the number of runs waiting to start, by the resource that they
    ///   wait for: `worker` (a free worker), `start` (the responses to earlier starts) or
    ///   `budget NAME` (units of that cluster-wide semaphore).
    /// - `warnings`: the schedules whose run lock (the optional lock around a run) may expire
    ///   before the run finishes.
    /// - `unsafe_options`: the unsafe options that are enabled.
    /// - `zone_data`: the version of the time zone database.
    ///
    /// # Errors
    /// The common errors.
    pub fn status(&self) -> Result<Value> {
        let core = self.core()?;
        let mut status = json!(core.engine().orchestrator_status()?);
        let metrics = core.worker.lock().metrics.clone();
        status["node"] = json!(self.node());
        let follower = lock(&core.follower);
        let driver = follower.election.planner();
        status["is_driver"] = json!(driver.is_some());
        status["waiting"] = json!(driver.map(ScheduleDriver::waiting).unwrap_or_default());
        drop(follower);
        status["running"] = json!(core.worker.lock().unsettled().count());
        for (name, histogram) in [
            ("start_lag", &metrics.lags),
            ("claim_latency", &metrics.claims),
            ("run_duration", &metrics.durations),
        ] {
            status[format!("{name}_p50_ms")] = json!(histogram.quantile_ms(0.5));
            status[format!("{name}_p99_ms")] = json!(histogram.quantile_ms(0.99));
        }
        status["metrics"] = json!(metrics);
        status["zone_data"] = json!(crate::ledger::schedules::calendar::zone_data());
        status["unsafe_options"] = json!(core.unsafe_options());
        status["warnings"] = json!(self.short_ttl_warnings()?);
        status["closed"] = json!(core.is_closed());
        Ok(status)
    }

    /// Returns the orchestrator's health:
    /// `{"status": "healthy" | "degraded" | "unhealthy", "reasons": [..], "running": 0}`.
    ///
    /// The status is `unhealthy` if a schedule should run but no worker is registered. It is
    /// `degraded` if a schedule has a [problem](crate::ledger::schedules::ScheduleProblem), a
    /// topology lookup failed, a clock is skewed, a run lock TTL is too short, or an unsafe option
    /// is enabled.
    ///
    /// # Errors
    /// The common errors.
    pub fn health(&self) -> Result<Value> {
        let core = self.core()?;
        let status = core.engine().orchestrator_status()?;
        let no_workers = !status.problems.is_empty() && status.workers.is_empty();
        let mut reasons = Vec::new();
        for (id, problems) in &status.problems {
            reasons.extend(problems.iter().map(|problem| format!("schedule {id}: {problem}")));
        }
        for (id, topology) in status.targets {
            reasons.extend(topology.failure.map(|reason| format!("targets of {id}: {reason}")));
        }
        reasons.extend(self.short_ttl_warnings()?);
        for (node, ahead_ms) in status.clocks.into_iter().filter(|(_, ms)| ms.abs() > MAX_SKEW_MS) {
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            reasons.push(format!(
                "the clock of {node} is {} s {direction} cluster time; synchronize that clock",
                ahead_ms.abs() / 1_000
            ));
        }
        reasons.extend(core.unsafe_options());
        let health = match (no_workers, reasons.is_empty()) {
            (true, _) => "unhealthy",
            (false, false) => "degraded",
            (false, true) => "healthy",
        };
        Ok(json!({"status": health, "reasons": reasons, "running": status.runs}))
    }
}
