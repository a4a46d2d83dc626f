//! Converts schedules to and from the JSON format of ThemisDB's maintenance orchestrator, so that
//! they mean the same on both sides. ThemisDB is a separate database project.
//!
//! An import is an ordinary schedule, which every release understands without this module. Fields
//! with no Tenure equivalent are stored in its `attributes` map, so a round trip is lossless. The
//! schedule may since have been changed in Tenure's own format, so an export never lets an
//! attribute contradict it.

mod cron;
mod jobs;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use self::cron::Times;
pub use self::jobs::{active_job, finished_job};
use crate::base::json::{self, JsonObject};
use crate::base::text::excerpt;
use crate::base::{CollectTree, Error, Result};
use crate::ledger::schedules::calendar::is_utc;
use crate::ledger::schedules::{
    MisfirePolicy, RunScope, Schedule, ScheduleInfo, TASKS_MAX, Task, TaskDependency, TimeWindow,
    WindowClosePolicy,
};
use crate::ledger::{CRON_MAX, check_bytes, check_count};

const MINUTES: u16 = 60;
const HOUR_MS: u64 = 3_600_000;
/// How much longer than the window ThemisDB takes its lock, in ms.
const LOCK_MARGIN_MS: u64 = 30_000;
const EVERY_DAY: u8 = 0x7f;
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
    lock_ttl_ms: i64,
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
    /// What the schedule does in Tenure that this entry does not say. ThemisDB ignores the field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    differences: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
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

/// Returns the hours of a schedule's window, or `None` if ThemisDB's format cannot express them.
fn window_hours(schedule: &Schedule) -> Option<(u16, u16)> {
    match schedule.windows[..] {
        [] => Some(remembered_hours(schedule).unwrap_or((0, 0))),
        [TimeWindow { from_min, to_min, days: EVERY_DAY }]
            if from_min % MINUTES == 0 && to_min % MINUTES == 0 =>
        {
            Some((from_min / MINUTES, to_min / MINUTES))
        }
        _ => None,
    }
}

/// Returns the hours of a window that is not enforced. They still give the time of a frequency, and
/// the TTL of the lock.
fn remembered_hours(schedule: &Schedule) -> Option<(u16, u16)> {
    let window: String = attribute(schedule, "window")?;
    let (start, end) = window.split_once('-')?;
    let parse = |text: &str| text.parse().ok().filter(|hour| *hour < 24);
    parse(start).zip(parse(end))
}

/// Returns the lock TTL that ThemisDB derives from a window, enforced or not. For a whole day, that
/// is Tenure's default too, which unlike a stated TTL fits a lock service with a maximum of 24 h.
fn window_ttl_ms((start, end): (u16, u16)) -> Option<u64> {
    (start != end).then(|| u64::from((end + 24 - start) % 24) * HOUR_MS + LOCK_MARGIN_MS)
}

fn hour(name: &str, hour: u16) -> Result<u16> {
    match hour {
        0..24 => Ok(hour),
        _ => Err(Error::invalid(name, format_args!("{hour} is not an hour from 0 to 23"))),
    }
}

/// Returns the cron expression of a frequency that fires at `hour`, or `None` for a custom one.
fn preset(frequency: &str, hour: u16) -> Option<String> {
    let days = match frequency {
        "daily" => "* * *",
        "weekly" => "* * 0",
        "monthly" => "1 * *",
        "quarterly" => "1 1,4,7,10 *",
        _ => return None,
    };
    Some(format!("0 {hour} {days}"))
}

/// Returns the ticks of a schedule, or the reason why ThemisDB cannot start jobs at the same times.
fn start_times(schedule: &Schedule) -> std::result::Result<Times, String> {
    let cause = if schedule.every_ms != 0 {
        "every_ms: ThemisDB has no fixed intervals"
    } else if schedule.cron.is_empty() {
        "cron: ThemisDB has no schedules without ticks"
    } else if !is_utc(&schedule.zone).unwrap_or(false) {
        "zone: ThemisDB's format has no time zone"
    } else if !schedule.blackouts.is_empty() {
        "blackouts: ThemisDB has none"
    } else if window_hours(schedule).is_none() {
        "windows: ThemisDB has one window of whole hours, for every day"
    } else {
        return Times::of_tenure(&schedule.cron).map_err(|cause| format!("cron: {cause}"));
    };
    Err(cause.to_owned())
}

impl ThemisSchedule {
    fn hours(&self) -> Result<(u16, u16)> {
        Ok((
            hour("window_start_hour", self.window_start_hour.unwrap_or(2))?,
            hour("window_end_hour", self.window_end_hour.unwrap_or(6))?,
        ))
    }

    fn frequency(&self) -> &str {
        // ThemisDB always writes a frequency. Whoever omits it means the expression to apply.
        let implied = if self.cron_expression.is_empty() { "daily" } else { "custom" };
        self.frequency.as_deref().unwrap_or(implied)
    }

    /// Returns the expression that the frequency puts in place of `cron_expression`, if it does.
    fn preset(&self) -> Result<Option<String>> {
        Ok(preset(self.frequency(), self.hours()?.0))
    }

    /// Returns the ticks as a cron expression in Tenure's dialect.
    fn cron(&self) -> Result<String> {
        if let Some(cron) = self.preset()? {
            return Ok(cron);
        }
        // ThemisDB takes every frequency that it does not know for `custom`.
        match (self.frequency(), self.cron_expression.as_str()) {
            ("custom", "") => {
                Err(Error::invalid("cron_expression", "is required if frequency is custom"))
            }
            (other, "") => {
                let other = excerpt(other);
                let cause = format_args!(
                    "{other:?} is not one of daily, weekly, monthly, quarterly, custom"
                );
                Err(Error::invalid("frequency", cause))
            }
            (_, expression) => {
                check_bytes("cron_expression", expression, CRON_MAX)?;
                let times = Times::of_themis(expression).map_err(|cause| {
                    let expression = excerpt(expression);
                    Error::invalid("cron_expression", format_args!("{expression:?}: {cause}"))
                })?;
                Ok(times.for_tenure(expression))
            }
        }
    }

    fn tasks(&self) -> Result<Vec<Task>> {
        check_count("tasks", self.tasks.len(), TASKS_MAX)?;
        let mut tasks: Vec<Task> = Vec::new();
        for kind in &self.tasks {
            // ThemisDB runs a task type as often as it is listed, and Tenure needs distinct names.
            let name = match tasks.iter().filter(|task| task.kind == *kind).count() {
                0 => String::new(),
                earlier => format!("{kind}#{}", earlier + 1),
            };
            tasks.push(Task { name, kind: kind.clone(), ..Task::default() });
        }
        for ThemisDependency { task_type, depends_on } in &self.task_dependencies {
            let invalid = |kind: &str, cause: &str| {
                Error::invalid("task_dependencies", format_args!("{:?} {cause}", excerpt(kind)))
            };
            if let Some(repeated) = tasks.iter().find(|task| !task.name.is_empty()) {
                return Err(invalid(&repeated.kind, "is in tasks twice, so its order is unclear"));
            }
            let Some(task) = tasks.iter_mut().find(|task| task.kind == *task_type) else {
                return Err(invalid(task_type, "is not a task of the schedule"));
            };
            // ThemisDB's dependencies only order the tasks. A failure stops either all or none.
            let edge = |task: &String| TaskDependency { task: task.clone(), allow_failure: true };
            task.after.extend(depends_on.iter().map(edge));
        }
        Ok(tasks)
    }

    /// Returns the attributes of a schedule whose expression is `cron`.
    fn attributes(&self, cron: &str) -> Result<BTreeMap<String, String>> {
        let (start, end) = self.hours()?;
        let is_custom = self.preset()?.is_none();
        let is_rewritten = is_custom && self.cron_expression != cron;
        let attributes = [
            ("frequency", if is_custom { "custom" } else { self.frequency() }.to_owned()),
            ("cron_expression", if is_rewritten { &self.cron_expression } else { "" }.to_owned()),
            ("window", format!("{start}-{end}")),
            ("lock_ttl_ms", self.stated_ttl_ms().map(|ms| ms.to_string()).unwrap_or_default()),
            ("name", self.name.clone().unwrap_or_else(|| self.id.clone())),
            ("description", self.description.clone()),
            ("tenant_id", self.tenant_id.clone()),
            (CHANGE_LIMIT, self.max_schedule_changes_per_interval.to_string()),
            ("created_by", self.created_by.clone()),
            ("updated_by", self.updated_by.clone()),
        ];
        let attributes = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        Ok(attributes.map(|(key, value)| (format!("{PREFIX}{key}"), value)).collect_tree())
    }

    fn stated_ttl_ms(&self) -> Option<u64> {
        u64::try_from(self.lock_ttl_ms).ok().filter(|ms| *ms != 0)
    }

    /// Returns what the entry means to ThemisDB, given its ticks and tasks in Tenure's format.
    fn definition(&self, cron: String, tasks: Vec<Task>) -> Result<Schedule> {
        if self.name.as_deref() == Some("") {
            return Err(Error::invalid("name", "must not be empty"));
        }
        let (start, end) = self.hours()?;
        let window =
            TimeWindow { from_min: start * MINUTES, to_min: end * MINUTES, days: EVERY_DAY };
        Ok(Schedule {
            id: self.id.clone(),
            attributes: self.attributes(&cron)?,
            cron,
            scope: Some(RunScope::Singleton),
            tasks,
            halt_on_failure: self.halt_on_task_failure,
            enabled: self.enabled.unwrap_or(true),
            lock_ttl_ms: self.stated_ttl_ms().or(window_ttl_ms((start, end))),
            windows: if self.enforce_window.unwrap_or(true) { vec![window] } else { Vec::new() },
            // ThemisDB checks the window only when a job starts.
            on_window_close: WindowClosePolicy::Finish,
            // ThemisDB starts a job within the minute of its tick, or never.
            misfire: MisfirePolicy::Skip,
            // The other defaults are ThemisDB's too. A test lists them.
            ..Schedule::default()
        })
    }

    /// Validates the schedule and converts it to Tenure's format.
    fn import(self) -> Result<Schedule> {
        let schedule = self.definition(self.cron()?, self.tasks()?)?;
        schedule.validate()?;
        Ok(schedule)
    }

    /// Converts a Tenure schedule definition to ThemisDB's format. The output-only fields are left
    /// empty. So is the cron expression if ThemisDB would start jobs at other times, which makes
    /// ThemisDB reject the entry.
    fn from_definition(schedule: &Schedule) -> ThemisSchedule {
        let text = |name: &str| attribute::<String>(schedule, name);
        let (start, end) = window_hours(schedule).unwrap_or((0, 0));
        let written = text("cron_expression").unwrap_or_else(|| schedule.cron.clone());
        let cron_expression =
            start_times(schedule).map(|times| times.for_themis(&written)).unwrap_or_default();
        let frequency = text("frequency")
            .filter(|frequency| preset(frequency, start).as_ref() == Some(&cron_expression));
        let is_ttl_derived =
            text("lock_ttl_ms").is_none() && schedule.lock_ttl_ms == window_ttl_ms((start, end));
        let lock_ttl_ms = schedule.lock_ttl_ms.filter(|_| !is_ttl_derived).unwrap_or(0);
        let kind = |edge: &TaskDependency| {
            let task = schedule.tasks.iter().find(|task| task.name() == edge.task);
            task.map(|task| task.kind.clone())
        };
        let dependent = schedule.tasks.iter().filter(|task| !task.after.is_empty());
        let dependencies = dependent.map(|task| ThemisDependency {
            task_type: task.kind.clone(),
            depends_on: task.after.iter().filter_map(kind).collect(),
        });
        ThemisSchedule {
            id: schedule.id.clone(),
            name: text("name").or_else(|| Some(schedule.id.clone())),
            description: text("description").unwrap_or_default(),
            tenant_id: text("tenant_id").unwrap_or_default(),
            frequency: frequency.or_else(|| Some("custom".to_owned())),
            cron_expression,
            tasks: schedule.tasks.iter().map(|task| task.kind.clone()).collect(),
            task_dependencies: dependencies.collect(),
            enabled: Some(schedule.enabled),
            enforce_window: Some(!schedule.windows.is_empty()),
            window_start_hour: Some(start),
            window_end_hour: Some(end),
            halt_on_task_failure: schedule.halt_on_failure,
            lock_ttl_ms: i64::try_from(lock_ttl_ms).unwrap_or(i64::MAX),
            max_schedule_changes_per_interval: change_limit(schedule),
            created_by: text("created_by").unwrap_or_default(),
            updated_by: text("updated_by").unwrap_or_default(),
            ..ThemisSchedule::default()
        }
    }

    /// Returns how `schedule` differs from what this entry, its export, means to ThemisDB. All
    /// fields are compared, so that none can be forgotten.
    fn differences_from(&self, schedule: &Schedule) -> Vec<String> {
        let there = match self.definition(schedule.cron.clone(), self.tasks().unwrap_or_default()) {
            Ok(there) => there,
            Err(error) => return vec![error.message().to_owned()],
        };
        let has_window = !schedule.windows.is_empty();
        // Tenure then derives the same lock TTL from the window as ThemisDB.
        let ends_with_window = has_window && schedule.on_window_close != WindowClosePolicy::Finish;
        let here = Schedule {
            // `start_times` judges these fields.
            every_ms: there.every_ms,
            zone: there.zone.clone(),
            windows: there.windows.clone(),
            blackouts: there.blackouts.clone(),
            // These differences have no effect on a job.
            attributes: there.attributes.clone(),
            on_window_close: if has_window { schedule } else { &there }.on_window_close,
            lock_ttl_ms: schedule.lock_ttl_ms.or(there.lock_ttl_ms.filter(|_| ends_with_window)),
            ..schedule.clone()
        };
        let (here, there) = (json!(here), json!(there));
        let fields = here.as_object().into_iter().flatten();
        let different =
            fields.filter(|(name, value)| there[name] != **value).map(|(name, value)| {
                match name.as_str() {
                    "tasks" => {
                        "tasks: ThemisDB has only their types and their order, and runs a task \
                            even if one on which it depends has failed"
                            .to_owned()
                    }
                    _ => {
                        let (value, theirs) = (value.to_string(), &there[name]);
                        format!("{name}: is {}, but {theirs} in ThemisDB", excerpt(&value))
                    }
                }
            });
        start_times(schedule).err().into_iter().chain(different).collect()
    }

    /// Converts a schedule and its state to ThemisDB's format. `next_run_ms` is the schedule's next
    /// tick, in Unix ms.
    pub fn export(info: &ScheduleInfo, next_run_ms: Option<i64>) -> ThemisSchedule {
        let last = info.last.as_ref();
        let last_run = last.and_then(|record| record.run);
        let entry = ThemisSchedule::from_definition(&info.definition);
        ThemisSchedule {
            created_at_ms: info.created_ms,
            updated_at_ms: info.updated_ms,
            last_run_ms: last.and_then(|record| record.started_ms).unwrap_or(0),
            next_run_ms: next_run_ms.unwrap_or(0),
            last_run_state: last.map_or("", |record| jobs::job_state(record.state)).to_owned(),
            last_job_id: last_run.map(|run| run.to_string()).unwrap_or_default(),
            differences: entry.differences_from(&info.definition),
            ..entry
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

/// Applies a partial update. Whatever `patch` does not change stays as it is stored, even if
/// ThemisDB's format lacks it or would mean something else by it.
///
/// # Errors
/// As [`from_json`]. `id` cannot be changed, nor can a value that this format cannot express.
pub fn apply_patch(schedule: &Schedule, patch: JsonObject) -> Result<Schedule> {
    if patch.get("id").is_some_and(|id| *id != schedule.id) {
        return Err(Error::invalid("id", "cannot be changed"));
    }
    // A null would put the field's default in place of the stored value. ThemisDB rejects it too.
    if let Some((name, _)) = patch.iter().find(|(_, value)| value.is_null()) {
        return Err(Error::invalid(&excerpt(name), "must not be null"));
    }
    let old = ThemisSchedule::from_definition(schedule);
    let mut fields = json!(old).as_object().cloned().unwrap_or_default();
    // A misspelled frequency must not pass for `custom` on the strength of the old expression.
    if patch.get("frequency").is_some_and(|frequency| frequency != "custom") {
        fields.remove("cron_expression");
    }
    // A new expression implies the frequency, unless the patch states one.
    if patch.get("cron_expression").is_some_and(|new| new != "" && *new != old.cron_expression) {
        fields.remove("frequency");
    }
    fields.extend(patch);
    let new: ThemisSchedule = json::from_object(&fields)?;
    let mut patched =
        new.definition(patch_cron(schedule, &old, &new)?, patch_tasks(schedule, &old, &new)?)?;
    let has_new_window = (new.enforce_window, new.hours()?) != (old.enforce_window, old.hours()?);
    if has_new_window && window_hours(schedule).is_none() {
        return Err(would_erase("windows"));
    }
    // Without a stated TTL, a time limit goes before the window.
    let has_ttl_of_limit = schedule.lock_ttl_ms.is_none() && schedule.max_runtime_ms != 0;
    let has_new_ttl = new.lock_ttl_ms != old.lock_ttl_ms || has_new_window && !has_ttl_of_limit;
    let is_first_window = schedule.windows.is_empty() && !patched.windows.is_empty();
    let own = schedule.attributes.iter().filter(|(name, _)| !name.starts_with(PREFIX));
    patched.attributes.extend(own.map(|(name, value)| (name.clone(), value.clone())));
    let patched = Schedule {
        windows: if has_new_window { &patched } else { schedule }.windows.clone(),
        on_window_close: if is_first_window { &patched } else { schedule }.on_window_close,
        lock_ttl_ms: if has_new_ttl { &patched } else { schedule }.lock_ttl_ms,
        cron: patched.cron,
        tasks: patched.tasks,
        halt_on_failure: patched.halt_on_failure,
        enabled: patched.enabled,
        attributes: patched.attributes,
        ..schedule.clone()
    };
    patched.validate()?;
    Ok(patched)
}

/// Returns the cron expression of `schedule` after a patch has turned its export `old` into `new`.
fn patch_cron(schedule: &Schedule, old: &ThemisSchedule, new: &ThemisSchedule) -> Result<String> {
    let expression = new.preset()?.unwrap_or_else(|| new.cron_expression.clone());
    if (new.frequency(), &expression) == (old.frequency(), &old.cron_expression) {
        Ok(schedule.cron.clone())
    } else if schedule.every_ms != 0 {
        Err(would_erase("every_ms"))
    } else {
        new.cron()
    }
}

/// As [`patch_cron`], for the tasks.
fn patch_tasks(
    schedule: &Schedule,
    old: &ThemisSchedule,
    new: &ThemisSchedule,
) -> Result<Vec<Task>> {
    if (&new.tasks, &new.task_dependencies) == (&old.tasks, &old.task_dependencies) {
        return Ok(schedule.tasks.clone());
    }
    // A dependency that remains keeps requiring success, if it did.
    let keep_requirements = |mut tasks: Vec<Task>| {
        for task in &mut tasks {
            let stored = schedule.tasks.iter().find(|stored| stored.name() == task.name());
            let stored = stored.map_or(&[][..], |stored| &stored.after);
            for edge in &mut task.after {
                edge.allow_failure = stored.iter().all(|s| s.task != edge.task || s.allow_failure);
            }
        }
        tasks
    };
    if old.tasks().map(keep_requirements).ok().as_ref() != Some(&schedule.tasks) {
        return Err(would_erase("tasks"));
    }
    new.tasks().map(keep_requirements)
}

fn would_erase(field: &str) -> Error {
    let cause = "the patch would erase what ThemisDB's format cannot express";
    Error::invalid(field, format_args!("{cause}; {NATIVE_REMEDY}"))
}
