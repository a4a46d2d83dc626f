//! Converts schedules to and from the JSON format of ThemisDB's maintenance orchestrator, using
//! ThemisDB's field names and validation rules. ThemisDB is a separate database project.
//!
//! Fields with no Tenure equivalent are stored in the Tenure schedule's `attributes` map, so a
//! round trip is lossless.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::json::{self, JsonObject};
use crate::base::text::excerpt;
use crate::base::{CollectTree, Error, Result};
use crate::ledger::schedules::{
    HistoryRecord, RunInfo, RunScope, RunState, Schedule, ScheduleInfo, Task, TaskDependency,
    TimeWindow,
};

const MINUTES: u16 = 60;
/// Prefix of the attributes that store ThemisDB-specific fields.
const PREFIX: &str = "themis.";
const CHANGE_LIMIT: &str = "max_schedule_changes_per_interval";
const NATIVE_REMEDY: &str = "change the schedule in Tenure's own format";

/// A schedule in ThemisDB's format.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ThemisSchedule {
    id: String,
    name: Option<String>,
    description: String,
    /// The tenant that owns the schedule.
    pub tenant_id: String,
    frequency: Option<String>,
    cron_expression: String,
    tasks: Vec<String>,
    task_dependencies: Vec<ThemisDependency>,
    enabled: Option<bool>,
    enforce_window: Option<bool>,
    window_start_hour: Option<u16>,
    window_end_hour: Option<u16>,
    halt_on_task_failure: bool,
    lock_ttl_ms: u64,
    max_schedule_changes_per_interval: u32,
    created_by: String,
    updated_by: String,
    // The remaining fields are output only. They are accepted so that an export can be imported.
    created_at_ms: i64,
    updated_at_ms: i64,
    last_run_ms: i64,
    next_run_ms: i64,
    last_run_state: String,
    last_job_id: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ThemisDependency {
    task_type: String,
    #[serde(default)]
    depends_on: Vec<String>,
}

/// Returns a ThemisDB field that is stored as an attribute.
fn attribute<T: std::str::FromStr>(schedule: &Schedule, name: &str) -> Option<T> {
    schedule.attributes.get(&format!("{PREFIX}{name}"))?.parse().ok()
}

fn window_of(schedule: &Schedule) -> Option<(u16, u16)> {
    let window: String = attribute(schedule, "window")?;
    let (start, end) = window.split_once('-')?;
    Some((start.parse().ok()?, end.parse().ok()?))
}

fn hour(name: &str, hour: u16) -> Result<u16> {
    match hour {
        0..24 => Ok(hour),
        _ => Err(Error::invalid(name, format_args!("{hour} is not an hour from 0 to 23"))),
    }
}

/// Converts a frequency to a cron expression that fires at `hour`. `custom` is the expression for a
/// custom frequency.
fn cron(frequency: &str, hour: u16, custom: &str) -> Result<String> {
    Ok(match frequency {
        "daily" => format!("0 {hour} * * *"),
        "weekly" => format!("0 {hour} * * 0"),
        "monthly" => format!("0 {hour} 1 * *"),
        "quarterly" => format!("0 {hour} 1 1,4,7,10 *"),
        "custom" if custom.is_empty() => {
            return Err(Error::invalid("cron_expression", "is required if frequency is custom"));
        }
        "custom" => custom.to_owned(),
        other => {
            return Err(Error::invalid(
                "frequency",
                format_args!(
                    "{other:?} is not one of daily, weekly, monthly, quarterly, custom",
                    other = excerpt(other)
                ),
            ));
        }
    })
}

impl ThemisSchedule {
    /// Validates the schedule and converts it to Tenure's format.
    fn import(self) -> Result<Schedule> {
        if self.name.as_deref() == Some("") {
            return Err(Error::invalid("name", "must not be empty"));
        }
        let start = hour("window_start_hour", self.window_start_hour.unwrap_or(2))?;
        let end = hour("window_end_hour", self.window_end_hour.unwrap_or(6))?;
        let implied = if self.cron_expression.is_empty() { "daily" } else { "custom" };
        let frequency = self.frequency.unwrap_or_else(|| implied.to_owned());
        let cron = cron(&frequency, start, &self.cron_expression)?;
        let mut tasks: Vec<Task> =
            self.tasks.into_iter().map(|kind| Task { kind, ..Task::default() }).collect();
        for ThemisDependency { task_type, depends_on } in self.task_dependencies {
            let Some(task) = tasks.iter_mut().find(|task| task.kind == task_type) else {
                let cause = format!("{:?} is not a task of the schedule", excerpt(&task_type));
                return Err(Error::invalid("task_dependencies", cause));
            };
            let dependency = |task| TaskDependency { task, allow_failure: false };
            task.after.extend(depends_on.into_iter().map(dependency));
        }
        let attributes = [
            ("frequency", frequency),
            ("window", format!("{start}-{end}")),
            ("name", self.name.unwrap_or_else(|| self.id.clone())),
            ("description", self.description),
            ("tenant_id", self.tenant_id),
            (CHANGE_LIMIT, self.max_schedule_changes_per_interval.to_string()),
            ("created_by", self.created_by),
            ("updated_by", self.updated_by),
        ];
        let attributes = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        let window = TimeWindow { from_min: start * MINUTES, to_min: end * MINUTES, days: 0x7f };
        let schedule = Schedule {
            id: self.id,
            cron,
            scope: Some(RunScope::Singleton),
            tasks,
            halt_on_failure: self.halt_on_task_failure,
            enabled: self.enabled.unwrap_or(true),
            lock_ttl_ms: (self.lock_ttl_ms != 0).then_some(self.lock_ttl_ms),
            windows: if self.enforce_window.unwrap_or(true) { vec![window] } else { Vec::new() },
            attributes: attributes
                .map(|(key, value)| (format!("{PREFIX}{key}"), value))
                .collect_tree(),
            ..Schedule::default()
        };
        schedule.validate()?;
        Ok(schedule)
    }

    /// Converts a Tenure schedule definition to ThemisDB's format. The output-only fields are left
    /// empty.
    fn from_definition(schedule: &Schedule) -> ThemisSchedule {
        let text = |name: &str| attribute::<String>(schedule, name);
        let (start, end) = window_of(schedule).unwrap_or((0, 0));
        let dependent = schedule.tasks.iter().filter(|task| !task.after.is_empty());
        let dependencies = dependent.map(|task| ThemisDependency {
            task_type: task.kind.clone(),
            depends_on: task.after.iter().map(|edge| edge.task.clone()).collect(),
        });
        ThemisSchedule {
            id: schedule.id.clone(),
            name: text("name").or_else(|| Some(schedule.id.clone())),
            description: text("description").unwrap_or_default(),
            tenant_id: text("tenant_id").unwrap_or_default(),
            frequency: text("frequency").or_else(|| Some("custom".to_owned())),
            cron_expression: schedule.cron.clone(),
            tasks: schedule.tasks.iter().map(|task| task.kind.clone()).collect(),
            task_dependencies: dependencies.collect(),
            enabled: Some(schedule.enabled),
            enforce_window: Some(!schedule.windows.is_empty()),
            window_start_hour: Some(start),
            window_end_hour: Some(end),
            halt_on_task_failure: schedule.halt_on_failure,
            lock_ttl_ms: schedule.lock_ttl_ms.unwrap_or(0),
            max_schedule_changes_per_interval: change_limit(schedule),
            created_by: text("created_by").unwrap_or_default(),
            updated_by: text("updated_by").unwrap_or_default(),
            ..ThemisSchedule::default()
        }
    }

    /// Converts a schedule and its state to ThemisDB's format. `next_run_ms` is the schedule's next
    /// tick, in Unix ms.
    pub fn export(info: &ScheduleInfo, next_run_ms: Option<i64>) -> ThemisSchedule {
        let last = info.last.as_ref();
        let last_run = last.and_then(|record| record.run);
        ThemisSchedule {
            created_at_ms: info.created_ms,
            updated_at_ms: info.updated_ms,
            last_run_ms: last.and_then(|record| record.started_ms).unwrap_or(0),
            next_run_ms: next_run_ms.unwrap_or(0),
            last_run_state: last.map_or("", |record| job_state(record.state)).to_owned(),
            last_job_id: last_run.map(|run| run.to_string()).unwrap_or_default(),
            ..ThemisSchedule::from_definition(&info.definition)
        }
    }
}

/// Parses a schedule in ThemisDB's format.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the field. This includes dependency cycles and
/// references to unknown tasks.
pub fn from_json(fields: &JsonObject) -> Result<Schedule> {
    json::from_object::<ThemisSchedule>(fields)?.import()
}

/// Converts an active run to a ThemisDB job.
pub fn active_job(run: &RunInfo) -> Value {
    let ms = (run.started_ms, None);
    job(run.run, &run.schedule, run.state, &run.reason, run.node.as_deref(), ms)
}

/// Converts a finished run to a ThemisDB job. Skipped ticks are no job, because they had no run.
pub fn finished_job(schedule: &str, record: &HistoryRecord) -> Option<Value> {
    let ms = (record.started_ms, Some(record.ended_ms));
    Some(job(record.run?, schedule, record.state, &record.reason, record.node.as_deref(), ms))
}

fn job(
    id: u64,
    schedule: &str,
    state: RunState,
    error: &str,
    node: Option<&str>,
    (started_ms, ended_ms): (Option<i64>, Option<i64>),
) -> Value {
    json!({
        "id": id.to_string(),
        "schedule_id": schedule,
        "state": job_state(state),
        "error_message": error,
        "node_id": node.unwrap_or_default(),
        "started_at_ms": started_ms.unwrap_or(0),
        "finished_at_ms": ended_ms.unwrap_or(0),
    })
}

/// Returns ThemisDB's name for the state of a run.
fn job_state(state: RunState) -> &'static str {
    match state {
        RunState::Due => "pending",
        RunState::Cancelling => "running",
        RunState::TimedOut | RunState::Lost | RunState::Stuck => "failed",
        RunState::Missed => "skipped",
        other => other.as_str(),
    }
}

/// Returns the schedule's maximum number of changes per minute; 0 for no limit.
pub fn change_limit(schedule: &Schedule) -> u32 {
    attribute(schedule, CHANGE_LIMIT).unwrap_or(0)
}

/// Parses the replacement for a schedule, preserving the ID and `created_by` of `old`.
///
/// # Errors
/// As [`from_json`].
pub fn parse_replacement(old: &Schedule, new: &JsonObject) -> Result<Schedule> {
    let created_by = attribute(old, "created_by").unwrap_or_default();
    ThemisSchedule { id: old.id.clone(), created_by, ..json::from_object(new)? }.import()
}

/// Applies a partial update. Fields missing from `patch` keep their values, as do those that
/// ThemisDB's format lacks.
///
/// # Errors
/// As [`from_json`]. `id` cannot be changed, nor can a value that this format cannot express.
pub fn apply_patch(schedule: &Schedule, patch: JsonObject) -> Result<Schedule> {
    if patch.get("id").is_some_and(|id| *id != schedule.id) {
        return Err(Error::invalid("id", "cannot be changed"));
    }
    let exported = ThemisSchedule::from_definition(schedule).import().map_err(|error| {
        let cause = format!("ThemisDB's format cannot express it ({})", error.message());
        Error::invalid("schedule", format_args!("{cause}; {NATIVE_REMEDY}"))
    })?;
    let mut current = ThemisSchedule::from_definition(schedule);
    // Patching the cron expression implies the `custom` frequency, unless the patch also sets
    // `frequency`.
    if patch.contains_key("cron_expression") {
        current.frequency = Some("custom".to_owned());
    }
    let mut fields = json!(current).as_object().cloned().unwrap_or_default();
    fields.extend(patch);
    let patched = from_json(&fields)?;
    let mut attributes = schedule.attributes.clone();
    attributes.retain(|name, _| !name.starts_with(PREFIX));
    attributes.extend(patched.attributes);
    Ok(Schedule {
        cron: merge("cron", &schedule.cron, exported.cron, patched.cron)?,
        tasks: merge("tasks", &schedule.tasks, exported.tasks, patched.tasks)?,
        windows: merge("windows", &schedule.windows, exported.windows, patched.windows)?,
        halt_on_failure: patched.halt_on_failure,
        enabled: patched.enabled,
        lock_ttl_ms: patched.lock_ttl_ms,
        attributes,
        ..schedule.clone()
    })
}

/// Returns the new value of a field. `exported` is what remains of `stored` in ThemisDB's format,
/// and `patched` is what the patch has made of that.
fn merge<T: Clone + PartialEq>(field: &str, stored: &T, exported: T, patched: T) -> Result<T> {
    if patched == exported {
        Ok(stored.clone())
    } else if *stored == exported {
        Ok(patched)
    } else {
        let cause = format_args!(
            "the patch would erase what ThemisDB's format cannot express; {NATIVE_REMEDY}"
        );
        Err(Error::invalid(field, cause))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn from_json(value: &Value) -> Result<Schedule> {
        super::from_json(value.as_object().unwrap())
    }

    fn apply_patch(schedule: &Schedule, patch: &Value) -> Result<Schedule> {
        super::apply_patch(schedule, patch.as_object().unwrap().clone())
    }

    fn entry() -> Value {
        json!({
            "id": "nightly", "name": "Nightly", "description": "d", "tenant_id": "t1",
            "frequency": "weekly", "tasks": ["flush", "compact"],
            "task_dependencies": [{"task_type": "compact", "depends_on": ["flush"]}],
            "enabled": true, "enforce_window": true,
            "window_start_hour": 22, "window_end_hour": 4,
            "halt_on_task_failure": true, "lock_ttl_ms": 90_000,
            "max_schedule_changes_per_interval": 5, "created_by": "ann", "updated_by": "bob",
        })
    }

    #[test]
    fn round_trip_is_lossless() {
        let schedule = from_json(&entry()).unwrap();
        let back = json!(ThemisSchedule::from_definition(&schedule));
        for (name, value) in entry().as_object().unwrap() {
            assert_eq!(&back[name], value, "{name}");
        }
        assert_eq!(back["cron_expression"], "0 22 * * 0");
        assert_eq!(back.as_object().unwrap().len(), 23, "all ThemisDB fields are present");
        assert_eq!(from_json(&back).unwrap(), schedule);
    }

    #[test]
    fn frequencies_convert_to_cron() {
        for (frequency, cron) in [
            ("daily", "0 3 * * *"),
            ("weekly", "0 3 * * 0"),
            ("monthly", "0 3 1 * *"),
            ("quarterly", "0 3 1 1,4,7,10 *"),
        ] {
            let s = from_json(
                &json!({"id": "s", "tasks": ["t"], "frequency": frequency, "window_start_hour": 3}),
            )
            .unwrap();
            assert_eq!(s.cron, cron);
        }
        let own = json!({
            "id": "s", "tasks": ["t"], "frequency": "custom", "cron_expression": "*/5 * * * *",
        });
        assert_eq!(from_json(&own).unwrap().cron, "*/5 * * * *");
    }

    #[test]
    fn patched_schedule_is_validated() {
        let schedule = from_json(&entry()).unwrap();
        let patched =
            apply_patch(&schedule, &json!({"enabled": false, "frequency": "daily"})).unwrap();
        assert_eq!((patched.enabled, patched.cron.as_str()), (false, "0 22 * * *"));
        assert_eq!(
            apply_patch(&schedule, &json!({"cron_expression": "5 3 * * *"})).unwrap().cron,
            "5 3 * * *"
        );
        for (patch, named) in [
            (json!({"id": "other"}), "id"),
            (json!({"task_dependencies": [{"task_type": "nothing", "depends_on": []}]}), "nothing"),
            (
                json!({"task_dependencies": [{"task_type": "flush", "depends_on": ["nothing"]}]}),
                "nothing",
            ),
            (
                json!({"task_dependencies": [
                    {"task_type": "flush", "depends_on": ["compact"]},
                    {"task_type": "compact", "depends_on": ["flush"]}]}),
                "cycle",
            ),
            (json!({"window_start_hour": 24}), "window_start_hour"),
            (json!({"frequency": "hourly"}), "frequency"),
            (json!({"colour": 1}), "colour"),
        ] {
            let error = apply_patch(&schedule, &patch).unwrap_err();
            assert!(error.message().contains(named), "{patch}: {error}");
        }
    }
}
