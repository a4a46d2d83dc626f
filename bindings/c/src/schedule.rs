//! Schedule definitions, and their conversion from C.
//!
//! A tick is a scheduled time, and a run executes the schedule's tasks for one tick and one target.
//! A worker is a node that has task handlers.

use std::collections::BTreeMap;

use tenure::base::{Error, Result};
use tenure::ledger::check_count;
use tenure::ledger::schedules::TASKS_MAX;
use tenure::orchestrator::{
    FoldPolicy, GapPolicy, MisfirePolicy, OverlapPolicy, PlacementPolicy, RetryPolicy, RunScope,
    Schedule, Task, TaskDependency, TimeWindow, WindowClosePolicy,
};

use crate::args::{array, options, out_of_range, reserved, text, too_long};
use crate::base::{tenure_bytes, tenure_pair};

/// Size of `tenure_schedule` in its first release.
const SCHEDULE_MIN_SIZE: usize = 272;

/// Value of `lost_retries`: 3 if all tasks are idempotent, and 0 otherwise.
pub const TENURE_LOST_RETRIES_AUTO: u32 = u32::MAX;

/// The targets for which each tick runs.
#[repr(i32)]
pub enum tenure_run_scope {
    /// One run, on one node.
    Singleton = 0,
    /// One run on every node that has the required handlers and labels.
    EachNode = 1,
}

/// Handling of a tick whose local time does not exist because of daylight saving.
#[repr(i32)]
pub enum tenure_gap_policy {
    /// As in cron: skip the tick if the hour field starts with `*`, otherwise run it at the first
    /// instant after the gap.
    Auto = 0,
    /// Run at the first instant after the gap.
    Shift = 1,
    /// Skip the tick.
    Skip = 2,
}

/// Handling of a tick whose local time occurs twice because of daylight saving.
#[repr(i32)]
pub enum tenure_fold_policy {
    /// As in cron: run at both occurrences if the hour field starts with `*`, otherwise only at the
    /// first.
    Auto = 0,
    /// Run at the first occurrence.
    First = 1,
    /// Run at the second occurrence.
    Last = 2,
    /// Run at both occurrences.
    Both = 3,
}

/// Handling of ticks that could not start in time.
#[repr(i32)]
pub enum tenure_misfire_policy {
    /// Run the latest tick.
    RunOnce = 0,
    /// Run none.
    Skip = 1,
    /// Run up to `misfire_limit` of the latest ticks.
    RunAll = 2,
}

/// Handling of a tick that is due while a run of the same target is active.
#[repr(i32)]
pub enum tenure_overlap_policy {
    /// Skip the tick.
    Skip = 0,
    /// Queue up to `overlap_limit` ticks.
    Buffer = 1,
    /// Cancel the active run, and start the new run once the cancelled run has stopped.
    CancelOther = 2,
    /// Allow up to `overlap_limit` concurrent runs.
    Allow = 3,
}

/// Handling of a run that is still active when its time window closes.
#[repr(i32)]
pub enum tenure_window_close_policy {
    /// Cancel the run.
    Cancel = 0,
    /// Let the run finish.
    Finish = 1,
}

/// Choice among the eligible workers.
#[repr(i32)]
pub enum tenure_placement_policy {
    /// Rendezvous hashing, which assigns successive runs to the same worker.
    Rendezvous = 0,
    /// The worker with the fewest runs.
    LeastLoaded = 1,
}

/// A daily time range in the schedule's zone. It wraps past midnight if `to_min < from_min`, and
/// lasts 24 hours if they are equal.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_time_window {
    /// Opening minute of the day, 0 to 1439.
    pub from_min: u16,
    /// Closing minute of the day, 0 to 1439.
    pub to_min: u16,
    /// Days on which the window opens: bit 0 is Sunday, and so on. 0 is short for every day.
    pub days: u8,
}

/// Dependency on another task of the same schedule.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_task_dependency {
    /// Name of the upstream task.
    pub task: tenure_bytes,
    /// If true, the upstream task only has to finish. Otherwise it must succeed.
    pub allow_failure: bool,
}

/// One step of a run.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_task_spec {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Minimum worker version.
    pub min_version: u32,
    /// Kind, which selects the handler.
    pub kind: tenure_bytes,
    /// Name within the schedule; empty to use `kind`.
    pub name: tenure_bytes,
    /// Handler parameters, at most 16 KiB; empty to use the schedule's.
    pub params: tenure_bytes,
    /// Tasks that must finish first.
    pub after: *const tenure_task_dependency,
    /// Number of dependencies.
    pub after_count: usize,
    /// Only failures whose message starts with one of these prefixes are retried. If the list is
    /// empty, all failures are retried.
    pub retry_on: *const tenure_bytes,
    /// Number of prefixes.
    pub retry_on_count: usize,
    /// Time limit in ms for each execution of the task; 0 for no limit.
    pub max_runtime_ms: u64,
    /// Maximum number of retries within an attempt.
    pub retry_max: u32,
    /// Backoff before the first retry, in ms. It doubles for each further retry. Default: 1000.
    pub retry_base_ms: u32,
    /// Maximum backoff in ms. Default: 60000.
    pub retry_cap_ms: u32,
    /// Randomly shortens each backoff by up to this percentage. Default: 20.
    pub retry_jitter_percent: u32,
    /// Whether the task is idempotent.
    pub idempotent: bool,
    /// Must be 0.
    pub reserved: [u8; 7],
}

/// A schedule definition. If neither `cron` nor `every_ms` is set, the schedule runs only on
/// request.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_schedule {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// A #tenure_run_scope.
    pub scope: i32,
    /// Schedule ID: 1 to 128 printable ASCII characters without spaces.
    pub id: tenure_bytes,
    /// Tasks of a run.
    pub tasks: *const tenure_task_spec,
    /// Number of tasks, 1 to 64.
    pub task_count: usize,
    /// Cron expression, or an alias such as `@daily`. An expression has 5 fields, or 6 fields of
    /// which the first is the seconds.
    pub cron: tenure_bytes,
    /// Fixed interval between ticks; 0 for none.
    pub every_ms: u64,
    /// Origin of the fixed intervals, in Unix ms.
    pub anchor_ms: i64,
    /// IANA time zone of `cron` and all windows; empty for UTC.
    pub zone: tenure_bytes,
    /// Handler parameters, at most 16 KiB.
    pub params: tenure_bytes,
    /// Windows in which runs may start. If the list is empty, runs may start at any time.
    pub windows: *const tenure_time_window,
    /// Number of windows, at most 64.
    pub window_count: usize,
    /// Windows in which no run starts.
    pub blackouts: *const tenure_time_window,
    /// Number of blackouts, at most 64.
    pub blackout_count: usize,
    /// Labels that a worker must have.
    pub required_labels: *const tenure_pair,
    /// Number of required labels.
    pub required_label_count: usize,
    /// Host-defined metadata.
    pub attributes: *const tenure_pair,
    /// Number of attributes.
    pub attribute_count: usize,
    /// Delay after which a tick that has not started counts as missed. 0 means 60 s if the misfire
    /// policy skips missed ticks, and otherwise no deadline.
    pub start_deadline_ms: u64,
    /// Maximum delay that is added to a start to spread the load, in ms.
    pub jitter_ms: u64,
    /// Time limit per attempt; 0 for no limit.
    pub max_runtime_ms: u64,
    /// TTL in ms of the lock of tenure_orchestrator_set_distributed_lock(), if that lock cannot be
    /// renewed. 0 derives it: `max_runtime_ms`; else the longest window, if its closing ends the
    /// run; else 24 h; each plus 30 s.
    pub lock_ttl_ms: u64,
    /// For each-node scope: maximum number of nodes running concurrently; 0 for no limit.
    /// Default: 1.
    pub max_parallel: u32,
    /// For each-node scope: maximum percentage of nodes running concurrently; 0 for no limit.
    pub max_parallel_percent: u32,
    /// For each-node scope: skip the remaining nodes after this many failures; 0 for no limit.
    pub halt_after_failures: u32,
    /// Maximum number of concurrent tasks per run; 0 for no limit. Default: 1.
    pub max_parallel_tasks: u32,
    /// A #tenure_gap_policy.
    pub gap: i32,
    /// A #tenure_fold_policy.
    pub fold: i32,
    /// A #tenure_window_close_policy.
    pub on_window_close: i32,
    /// A #tenure_placement_policy.
    pub placement: i32,
    /// A #tenure_misfire_policy.
    pub misfire: i32,
    /// Maximum number of missed ticks to run: 1 to 10000 if the misfire policy uses this limit,
    /// otherwise 0.
    pub misfire_limit: u32,
    /// A #tenure_overlap_policy.
    pub overlap: i32,
    /// Maximum number of queued ticks or concurrent runs: 1 to 100 if the overlap policy uses this
    /// limit, otherwise 0.
    pub overlap_limit: u32,
    /// TTL of a run's lease in ms, 100 to 3600000. Default: 15000.
    pub lease_ms: u32,
    /// Time for a cancelled handler to stop before its run is marked stuck. Default: 30000.
    pub grace_ms: u32,
    /// Maximum number of times that a run is restarted after its lease expires.
    /// Default: #TENURE_LOST_RETRIES_AUTO.
    pub lost_retries: u32,
    /// Minimum worker version.
    pub min_version: u32,
    /// Higher priorities start first. A waiting run's priority rises by 1 per second.
    pub priority: u8,
    /// Whether a failed task stops the whole run.
    pub halt_on_failure: bool,
    /// Keeps ticks from starting runs.
    pub disabled: bool,
    /// Must be 0.
    pub reserved: [u8; 5],
    /// The task that runs when a run ends without success, or a tick is missed; NULL for none. Its
    /// handler calls tenure_task_failure().
    pub on_failure: *const tenure_task_spec,
}

/// Most bytes that are read of a string, or of a list of strings. The Rust API enforces tighter
/// limits.
const STRING_MAX: usize = 1 << 20;

/// # Safety
/// As [`text`].
pub(crate) unsafe fn string_from_c(input: tenure_bytes, name: &str) -> Result<String> {
    // SAFETY: guaranteed by the caller.
    unsafe { text(input, name, STRING_MAX) }.map(str::to_owned)
}

/// Checks the size of a list before any of it is copied.
fn check_total(name: &str, strings: impl Iterator<Item = tenure_bytes>) -> Result<()> {
    match strings.map(|string| string.len).fold(0, usize::saturating_add) {
        ..=STRING_MAX => Ok(()),
        total => Err(too_long(name, total, STRING_MAX)),
    }
}

/// # Safety
/// As [`array`], and each element must satisfy [`text`].
pub(crate) unsafe fn strings_from_c(
    first: *const tenure_bytes,
    count: usize,
    name: &str,
) -> Result<Vec<String>> {
    // SAFETY: guaranteed by the caller.
    let items = unsafe { array(first, count, name)? };
    check_total(name, items.iter().copied())?;
    // SAFETY: guaranteed by the caller.
    items.iter().map(|item| unsafe { string_from_c(*item, name) }).collect()
}

/// # Safety
/// As [`array`], and each pair must satisfy [`text`].
pub(crate) unsafe fn map_from_c(
    first: *const tenure_pair,
    count: usize,
    name: &str,
) -> Result<BTreeMap<String, String>> {
    // SAFETY: guaranteed by the caller.
    let pairs = unsafe { array(first, count, name)? };
    check_total(name, pairs.iter().flat_map(|pair| [pair.name, pair.value]))?;
    let mut map = BTreeMap::new();
    for pair in pairs {
        // SAFETY: guaranteed by the caller.
        let (key, value) =
            unsafe { (string_from_c(pair.name, name)?, string_from_c(pair.value, name)?) };
        if map.insert(key.clone(), value).is_some() {
            return Err(Error::invalid(name, format_args!("duplicate name {key:?}")));
        }
    }
    Ok(map)
}

/// Returns the value that is paired with the enumerator `input`.
fn choose<T, const N: usize>(name: &str, input: i32, choices: [(i32, T); N]) -> Result<T> {
    let found = choices.into_iter().find(|(code, _)| *code == input);
    found.map(|(_, value)| value).ok_or_else(|| out_of_range(name, input.into()))
}

fn window_from_c(window: &tenure_time_window) -> TimeWindow {
    const EVERY_DAY: u8 = 0x7f;
    let days = if window.days == 0 { EVERY_DAY } else { window.days };
    TimeWindow { from_min: window.from_min, to_min: window.to_min, days }
}

fn scope_from_c(s: &tenure_schedule) -> Result<RunScope> {
    let each_node = RunScope::EachNode {
        max_parallel: s.max_parallel,
        max_parallel_percent: s.max_parallel_percent,
        halt_after_failures: s.halt_after_failures,
    };
    let scope = choose(
        "scope",
        s.scope,
        [
            (tenure_run_scope::Singleton as i32, RunScope::Singleton),
            (tenure_run_scope::EachNode as i32, each_node),
        ],
    )?;
    reject_unused(
        "the scope",
        &[
            ("max_parallel", scope != each_node && s.max_parallel > 1),
            ("max_parallel_percent", scope != each_node && s.max_parallel_percent != 0),
            ("halt_after_failures", scope != each_node && s.halt_after_failures != 0),
        ],
    )?;
    Ok(scope)
}

/// Fails for the first field that is set although `context` does not use it.
pub(crate) fn reject_unused(context: &str, fields: &[(&str, bool)]) -> Result<()> {
    match fields.iter().find(|(_, is_unused)| *is_unused) {
        Some((name, _)) => Err(Error::invalid(name, format_args!("does not apply to {context}"))),
        None => Ok(()),
    }
}

/// # Safety
/// Everything that `t` points to must be readable.
unsafe fn task_from_c(t: &tenure_task_spec) -> Result<Task> {
    // The tasks form an array that is indexed by this library's struct size. With any other size,
    // the elements after the first would be read at the wrong offsets.
    if t.struct_size as usize != size_of::<tenure_task_spec>() {
        return Err(Error::invalid("tasks", "wrong struct_size; use TENURE_TASK_SPEC_INIT"));
    }
    reserved("tasks", &t.reserved.map(u64::from))?;
    // SAFETY: guaranteed by the caller.
    unsafe {
        let dependency = |d: &tenure_task_dependency| {
            Ok(TaskDependency {
                task: string_from_c(d.task, "after")?,
                allow_failure: d.allow_failure,
            })
        };
        check_count("after", t.after_count, TASKS_MAX)?;
        let after = array(t.after, t.after_count, "after")?;
        check_total("after", after.iter().map(|dependency| dependency.task))?;
        Ok(Task {
            name: string_from_c(t.name, "task name")?,
            kind: string_from_c(t.kind, "task kind")?,
            after: after.iter().map(dependency).collect::<Result<_>>()?,
            retry: RetryPolicy {
                max: t.retry_max,
                base_ms: t.retry_base_ms,
                cap_ms: t.retry_cap_ms,
                jitter_percent: t.retry_jitter_percent,
            },
            retry_on: strings_from_c(t.retry_on, t.retry_on_count, "retry_on")?,
            max_runtime_ms: t.max_runtime_ms,
            idempotent: t.idempotent,
            min_version: t.min_version,
            params: string_from_c(t.params, "task params")?,
        })
    }
}

/// Converts the policies, and leaves all other fields at their defaults.
fn policies_from_c(s: &tenure_schedule) -> Result<Schedule> {
    let misfire = choose(
        "misfire",
        s.misfire,
        [
            (tenure_misfire_policy::RunOnce as i32, MisfirePolicy::RunOnce),
            (tenure_misfire_policy::Skip as i32, MisfirePolicy::Skip),
            (tenure_misfire_policy::RunAll as i32, MisfirePolicy::RunAll(s.misfire_limit)),
        ],
    )?;
    let overlap = choose(
        "overlap",
        s.overlap,
        [
            (tenure_overlap_policy::Skip as i32, OverlapPolicy::Skip),
            (tenure_overlap_policy::Buffer as i32, OverlapPolicy::Buffer(s.overlap_limit)),
            (tenure_overlap_policy::CancelOther as i32, OverlapPolicy::CancelOther),
            (tenure_overlap_policy::Allow as i32, OverlapPolicy::Allow(s.overlap_limit)),
        ],
    )?;
    let limits_overlap = matches!(overlap, OverlapPolicy::Buffer(_) | OverlapPolicy::Allow(_));
    reject_unused(
        "the policy",
        &[
            ("misfire_limit", s.misfire_limit != 0 && !matches!(misfire, MisfirePolicy::RunAll(_))),
            ("overlap_limit", s.overlap_limit != 0 && !limits_overlap),
        ],
    )?;
    Ok(Schedule {
        misfire,
        overlap,
        scope: Some(scope_from_c(s)?),
        gap: choose(
            "gap",
            s.gap,
            [
                (tenure_gap_policy::Auto as i32, GapPolicy::Auto),
                (tenure_gap_policy::Shift as i32, GapPolicy::Shift),
                (tenure_gap_policy::Skip as i32, GapPolicy::Skip),
            ],
        )?,
        fold: choose(
            "fold",
            s.fold,
            [
                (tenure_fold_policy::Auto as i32, FoldPolicy::Auto),
                (tenure_fold_policy::First as i32, FoldPolicy::First),
                (tenure_fold_policy::Last as i32, FoldPolicy::Last),
                (tenure_fold_policy::Both as i32, FoldPolicy::Both),
            ],
        )?,
        on_window_close: choose(
            "on_window_close",
            s.on_window_close,
            [
                (tenure_window_close_policy::Cancel as i32, WindowClosePolicy::Cancel),
                (tenure_window_close_policy::Finish as i32, WindowClosePolicy::Finish),
            ],
        )?,
        placement: choose(
            "placement",
            s.placement,
            [
                (tenure_placement_policy::Rendezvous as i32, PlacementPolicy::Rendezvous),
                (tenure_placement_policy::LeastLoaded as i32, PlacementPolicy::LeastLoaded),
            ],
        )?,
        ..Schedule::default()
    })
}

/// # Safety
/// As [`options`].
pub(crate) unsafe fn schedule_from_c(input: *const tenure_schedule) -> Result<Schedule> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let s = options(input, "schedule", SCHEDULE_MIN_SIZE)?
            .ok_or_else(|| Error::invalid("schedule", "is NULL"))?;
        reserved("schedule", &s.reserved.map(u64::from))?;
        let zone = string_from_c(s.zone, "zone")?;
        check_count("tasks", s.task_count, TASKS_MAX)?;
        let tasks = array(s.tasks, s.task_count, "tasks")?.iter().map(|task| task_from_c(task));
        let on_failure = array(s.on_failure, usize::from(!s.on_failure.is_null()), "on_failure")?;
        Ok(Schedule {
            id: string_from_c(s.id, "id")?,
            cron: string_from_c(s.cron, "cron")?,
            every_ms: s.every_ms,
            anchor_ms: s.anchor_ms,
            zone: if zone.is_empty() { Schedule::default().zone } else { zone },
            tasks: tasks.collect::<Result<_>>()?,
            max_parallel_tasks: s.max_parallel_tasks,
            halt_on_failure: s.halt_on_failure,
            windows: array(s.windows, s.window_count, "windows")?
                .iter()
                .map(window_from_c)
                .collect(),
            blackouts: array(s.blackouts, s.blackout_count, "blackouts")?
                .iter()
                .map(window_from_c)
                .collect(),
            start_deadline_ms: s.start_deadline_ms,
            jitter_ms: s.jitter_ms,
            priority: s.priority,
            lease_ms: s.lease_ms,
            grace_ms: s.grace_ms,
            max_runtime_ms: s.max_runtime_ms,
            lock_ttl_ms: (s.lock_ttl_ms != 0).then_some(s.lock_ttl_ms),
            lost_retries: (s.lost_retries != TENURE_LOST_RETRIES_AUTO).then_some(s.lost_retries),
            requires: map_from_c(s.required_labels, s.required_label_count, "required_labels")?,
            min_version: s.min_version,
            enabled: !s.disabled,
            params: string_from_c(s.params, "params")?,
            attributes: map_from_c(s.attributes, s.attribute_count, "attributes")?,
            on_failure: on_failure.first().map(|task| task_from_c(task)).transpose()?,
            ..policies_from_c(&s)?
        })
    }
}
