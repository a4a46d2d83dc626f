//! Compatibility API for the maintenance orchestrator of the ThemisDB database. It exchanges
//! schedules and jobs in ThemisDB's JSON format, and applies ThemisDB's validation rules. A
//! ThemisDB *job* corresponds to a run.

use std::collections::HashMap;

use serde_json::Value;

use super::Orchestrator;
use super::api::unknown_run_error;
use crate::base::{Error, Result, Status, json};
use crate::engine::LedgerReader;
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{OrchQuery, OrchQueryResult, Schedule, ScheduleInfo};
use crate::orchestrator::planner::themis::{self, ThemisSchedule};

/// Length of the window in which ThemisDB's limit `max_schedule_changes_per_interval` counts
/// changes, in ms.
const INTERVAL_MS: u64 = 60_000;
/// Maximum number of schedules, runs or history records read per list.
const LIST_MAX: u32 = 100_000;

/// Fixed-window rate limiter: maps a schedule ID to (window start in local ms, change count).
#[derive(Default)]
pub(super) struct ChangeRateLimiter(HashMap<String, (u64, u64)>);

impl ChangeRateLimiter {
    /// Counts a change to a schedule. Fails if the current window already has `limit` changes. A
    /// `limit` of 0 means no limit.
    fn count(&mut self, id: &str, limit: u64, now_ms: u64) -> Result<()> {
        self.0.retain(|_, (since, _)| now_ms.saturating_sub(*since) < INTERVAL_MS);
        let (_, count) = self.0.entry(id.to_owned()).or_insert((now_ms, 0));
        if limit != 0 && *count >= limit {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot change schedule {id}: {count} changes within a minute; \
                     max_schedule_changes_per_interval is {limit}"
                ),
            ));
        }
        *count += 1;
        Ok(())
    }
}

impl Orchestrator {
    fn count_change(&self, id: &str, schedule: &Schedule) -> Result<()> {
        let core = &self.0.core;
        let limit = themis::change_limit(schedule).into();
        core.worker.lock().change_limiter.count(id, limit, core.local_ms())
    }

    /// Writes a schedule in ThemisDB's JSON format. See [`themis`] for the field mapping and
    /// [`Orchestrator::put`] for `expected`.
    ///
    /// # Errors
    /// As [`Orchestrator::put_json`]; [`Status::Limit`] if the schedule's limit on changes per
    /// minute is exceeded on this node.
    pub fn put_themis(&self, text: &str, expected: Option<u64>) -> Result<u64> {
        let schedule = themis::from_json(&json::parse_object("schedule", text)?)?;
        self.count_change(&schedule.id, &schedule)?;
        self.put(&schedule, expected)
    }

    /// Creates schedule `id` from a definition in ThemisDB's JSON format and returns its revision.
    /// An ID in `text` is ignored.
    ///
    /// # Errors
    /// As [`Orchestrator::put_themis`]; [`Status::Exists`] if the ID is taken.
    pub fn create_themis(&self, id: &str, text: &str) -> Result<u64> {
        let mut fields = json::parse_object("schedule", text)?;
        fields.insert("id".to_owned(), id.into());
        let schedule = themis::from_json(&fields)?;
        self.count_change(id, &schedule)?;
        self.put(&schedule, Some(0))
    }

    /// Replaces schedule `id` with a definition in ThemisDB's JSON format and returns its revision.
    /// The ID and creator are preserved, even if `text` specifies different values.
    ///
    /// # Errors
    /// As [`Orchestrator::put_themis`]; [`Status::NotFound`] if the schedule does not exist.
    pub fn replace_themis(&self, id: &str, text: &str) -> Result<u64> {
        let ScheduleInfo { definition: old, revision, .. } = self.schedule(id)?;
        let new = themis::parse_replacement(&old, &json::parse_object("schedule", text)?)?;
        self.count_change(id, &old)?;
        self.put(&new, Some(revision))
    }

    /// Applies a partial update in ThemisDB's JSON format and returns the schedule's revision.
    ///
    /// # Errors
    /// As [`Orchestrator::replace_themis`]; [`Status::Conflict`] on a concurrent write.
    pub fn patch_themis(&self, id: &str, patch: &str) -> Result<u64> {
        let patch = json::parse_object("patch", patch)?;
        let ScheduleInfo { definition: schedule, revision, .. } = self.schedule(id)?;
        let new = themis::apply_patch(&schedule, patch)?;
        self.count_change(id, &schedule)?;
        self.put(&new, Some(revision))
    }

    /// Converts a schedule to ThemisDB's format.
    pub(super) fn export_themis(&self, info: &ScheduleInfo) -> Result<ThemisSchedule> {
        let next = Calendar::new(&info.definition)?.next(self.0.core.cluster_time_ms());
        Ok(ThemisSchedule::export(info, next))
    }

    /// Returns the schedules of a tenant, sorted by ID. Returns all schedules if `tenant` is empty.
    pub(super) fn list_themis(&self, tenant: &str) -> Result<Vec<ThemisSchedule>> {
        let all = self.core()?.engine().list_schedules("", LIST_MAX)?;
        let mut all = all.iter().map(|s| self.export_themis(s)).collect::<Result<Vec<_>>>()?;
        all.retain(|schedule| tenant.is_empty() || schedule.tenant_id == tenant);
        Ok(all)
    }

    /// Returns a run as a ThemisDB job.
    pub(super) fn themis_job(&self, run: u64) -> Result<Value> {
        let job = match self.query(OrchQuery::Run(run))? {
            OrchQueryResult::ActiveRun(run) => Some(themis::active_job(&run)),
            OrchQueryResult::FinishedRun { schedule, record } => {
                themis::finished_job(&schedule, &record)
            }
            _ => None,
        };
        job.ok_or_else(|| unknown_run_error(run))
    }

    /// Returns the active runs as ThemisDB jobs. Unless `active_only` is set, the finished runs
    /// follow.
    pub(super) fn themis_jobs(&self, active_only: bool) -> Result<Vec<Value>> {
        let ledger = self.core()?.engine();
        let mut jobs: Vec<_> =
            ledger.active_runs(LIST_MAX)?.iter().map(themis::active_job).collect();
        if !active_only {
            for ScheduleInfo { definition, .. } in ledger.list_schedules("", LIST_MAX)? {
                let history = ledger.schedule_history(&definition.id, LIST_MAX)?;
                let job = |record| themis::finished_job(&definition.id, record);
                jobs.extend(history.iter().filter_map(job));
            }
        }
        Ok(jobs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_limit_starts_over_after_a_minute() {
        let mut limiter = ChangeRateLimiter::default();
        let accepted = [0, 59_999, 60_000].map(|now_ms| limiter.count("s", 1, now_ms).is_ok());
        assert_eq!(accepted, [true, false, true]);
    }
}
