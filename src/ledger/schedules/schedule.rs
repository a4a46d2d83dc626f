//! The [`Schedule`] definition: its binary and JSON encodings, and its validation.
//!
//! A *handler* is the host callback that executes one kind of task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::excerpt;
use crate::base::{Error, Result};
use crate::ledger::bounds::{LABELS_MAX, check_bytes, check_count};

use super::failures::OWNER_ID_MAX;

/// Maximum length of a schedule ID, target, task kind, budget name or idempotency key, in bytes.
pub const NAME_MAX: usize = 128;
/// Maximum number of tasks per schedule.
pub const TASKS_MAX: usize = 64;
const _: () = assert!(TASKS_MAX <= u64::BITS as usize, "a set of tasks is a bit mask");
/// Maximum number of windows per schedule. The same limit applies separately to blackouts.
pub const WINDOWS_MAX: usize = 64;
/// Maximum number of throttle windows per schedule.
pub const THROTTLE_WINDOWS_MAX: usize = 16;
/// Maximum size of the parameters of a schedule or task, in bytes.
pub const PARAMS_MAX: usize = 16 << 10;
/// Maximum total encoded size of all schedule definitions, in bytes. Each run holds a copy of its
/// definition, and the copies count too. The limit prevents a few large schedules with many runs
/// from exhausting every member's memory.
pub const DEFINITION_BYTES_MAX: u64 = 128 << 20;
/// Maximum run lease TTL, in ms.
pub const LEASE_MAX_MS: u32 = 3_600_000;
/// Maximum count of an [`OverlapPolicy`].
pub const OVERLAP_LIMIT_MAX: u32 = 100;
/// Maximum count of a [`MisfirePolicy`].
pub const MISFIRE_LIMIT_MAX: u32 = 10_000;
/// Minimum run lease TTL, in ms.
pub const LEASE_MIN_MS: u32 = 100;

/// Maximum number of labels that a schedule requires.
pub const REQUIRES_MAX: usize = 16;
/// Maximum number of a schedule's attributes, of the dependencies of all its tasks, and of their
/// `retry_on` prefixes.
pub const LIST_ITEMS_MAX: usize = 256;

/// Maximum number of budgets per schedule.
const BUDGETS_MAX: usize = 16;
/// Maximum interval between ticks, jitter and lock TTL, in ms: 366 days.
const INTERVAL_MAX_MS: u64 = 366 * 86_400_000;
/// Maximum distance of `anchor_ms` from 1970, in ms: 10,000 years.
const ANCHOR_MAX_MS: u64 = 10_000 * INTERVAL_MAX_MS;
const MINUTES_PER_DAY: u16 = 1440;

/// How to handle a tick whose local time does not exist because the clocks go forward (DST gap).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapPolicy {
    /// The tick moves to the first instant after the gap. Multiple ticks in one gap are merged.
    #[n(0)]
    Shift,
    /// The tick is skipped.
    #[n(1)]
    Skip,
    /// As in cron: `Skip` if the hour field starts with `*`, otherwise `Shift`.
    #[default]
    #[n(2)]
    Auto,
}

/// How to handle a tick whose local time occurs twice because the clocks go back (DST fold).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FoldPolicy {
    /// Fire at the first occurrence.
    #[n(0)]
    First,
    /// Fire at the second occurrence.
    #[n(1)]
    Last,
    /// Fire at both occurrences.
    #[n(2)]
    Both,
    /// As in cron: `Both` if the hour field starts with `*`, otherwise `First`.
    #[default]
    #[n(3)]
    Auto,
}

/// A time-of-day range on selected weekdays, in the schedule's time zone.
///
/// If `to_min < from_min`, the window extends past midnight. If they are equal, it lasts 24 hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimeWindow {
    /// Minute of the day at which the window opens, 0 to 1439.
    #[n(0)]
    pub from_min: u16,
    /// Minute of the day at which the window closes, 0 to 1439.
    #[n(1)]
    pub to_min: u16,
    /// Days on which the window opens: bit 0 is Sunday, bit 6 Saturday.
    #[serde(default = "every_day")]
    #[n(2)]
    pub days: u8,
}

fn every_day() -> u8 {
    0x7f
}

/// Selects the targets for which each tick runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RunScope {
    /// One run, on one node.
    #[n(0)]
    Singleton,
    /// One run on every node that has the required handlers and labels.
    #[n(1)]
    EachNode {
        /// Maximum number of nodes running concurrently; 0 for no limit.
        #[serde(default = "one")]
        #[n(0)]
        max_parallel: u32,
        /// Maximum percentage of eligible nodes running concurrently; 0 for no limit.
        #[serde(default)]
        #[n(1)]
        max_parallel_percent: u32,
        /// Skips the remaining nodes once a tick has failed this many times; 0 for no limit.
        #[serde(default)]
        #[n(2)]
        halt_after_failures: u32,
    },
    /// One run for each target that the host reports, on one of that target's nodes.
    #[n(2)]
    EachTarget {
        /// Maximum number of targets running concurrently; 0 for no limit.
        #[serde(default)]
        #[n(0)]
        max_parallel: u32,
    },
}

fn one() -> u32 {
    1
}

/// Policy for ticks that could not be started in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MisfirePolicy {
    /// Run the latest tick only if it is within the start deadline (60 s by default). Record all
    /// other ticks as missed.
    #[n(0)]
    Skip,
    /// Run the latest tick and record the others as missed.
    #[default]
    #[n(1)]
    RunOnce,
    /// Run up to this many of the latest ticks and record the others as missed.
    #[n(2)]
    RunAll(#[n(0)] u32),
}

/// Policy for a tick that is due while a run of the same schedule and target is still active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverlapPolicy {
    /// Skip the tick.
    #[default]
    #[n(0)]
    Skip,
    /// Queue up to this many ticks and skip the rest.
    #[n(1)]
    Buffer(#[n(0)] u32),
    /// Cancel the active run and start the tick once that run has stopped.
    #[n(2)]
    CancelOther,
    /// Allow up to this many concurrent runs and skip further ticks.
    #[n(3)]
    Allow(#[n(0)] u32),
}

/// Policy for a run whose window closes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WindowClosePolicy {
    /// Cancel the run. It has the schedule's grace period to stop.
    #[default]
    #[n(0)]
    Cancel,
    /// Let the run finish.
    #[n(1)]
    Finish,
    /// Signal the run to save a checkpoint and stop. It resumes from the checkpoint in the next
    /// window.
    #[n(2)]
    Checkpoint,
}

/// How to choose among the eligible workers that have free capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementPolicy {
    /// Rendezvous hashing on schedule and target. Runs stay on the same worker while it is
    /// available, which keeps its caches warm.
    #[default]
    #[n(0)]
    Rendezvous,
    /// The worker with the fewest runs.
    #[n(1)]
    LeastLoaded,
}

/// Policy for retrying a failed task within the same attempt, with exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetryPolicy {
    /// Maximum number of retries; 0 for none.
    #[n(0)]
    pub max: u32,
    /// Backoff before the first retry, in ms. Doubles with each further retry.
    #[n(1)]
    pub base_ms: u32,
    /// Maximum backoff, in ms.
    #[n(2)]
    pub cap_ms: u32,
    /// Randomly shortens each backoff by up to this percentage.
    #[n(3)]
    pub jitter_percent: u32,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy { max: 0, base_ms: 1_000, cap_ms: 60_000, jitter_percent: 20 }
    }
}

/// Dependency of a task on another task.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskDependency {
    /// Name of the upstream task.
    #[n(0)]
    pub task: String,
    /// If true, the upstream task only has to finish. Otherwise it must succeed.
    #[serde(default)]
    #[n(1)]
    pub allow_failure: bool,
}

/// One step of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Task {
    /// Name of the task within the schedule; defaults to `kind` if empty.
    #[n(0)]
    pub name: String,
    /// Kind of the task, which selects the handler.
    #[n(1)]
    pub kind: String,
    /// Tasks that must finish before this task starts.
    #[n(2)]
    pub after: Vec<TaskDependency>,
    /// Retry policy.
    #[n(3)]
    pub retry: RetryPolicy,
    /// Retry only failures whose message starts with one of these prefixes; empty to retry all.
    #[n(4)]
    pub retry_on: Vec<String>,
    /// Time limit for one try (handler call), in ms; 0 for no limit. If a try exceeds the limit,
    /// the whole attempt times out.
    #[n(5)]
    pub max_runtime_ms: u64,
    /// Whether the task is idempotent.
    #[n(6)]
    pub idempotent: bool,
    /// Minimum worker version for this task.
    #[n(7)]
    pub min_version: u32,
    /// Handler parameters, usually JSON; empty to use the schedule's parameters.
    #[n(8)]
    pub params: String,
}

impl Task {
    /// Returns the name by which other tasks refer to this one.
    pub fn name(&self) -> &str {
        if self.name.is_empty() { &self.kind } else { &self.name }
    }
}

/// Limits the load that a run causes, by duty cycle and byte rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Throttle {
    /// Duty cycle: the share of time that the handler works, per mille. At 1000, the handler never
    /// sleeps. After a unit of work that took `d`, the handler sleeps for
    /// `d * (1000 / intensity - 1)`.
    #[n(0)]
    pub intensity: u32,
    /// Maximum bytes per second; 0 for no limit.
    #[n(1)]
    pub bytes_per_s: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { intensity: 1000, bytes_per_s: 0 }
    }
}

/// A throttle that applies during a time window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ThrottleWindow {
    /// When the throttle applies.
    #[n(0)]
    pub window: TimeWindow,
    /// The throttle.
    #[n(1)]
    pub throttle: Throttle,
}

/// A user-supplied schedule definition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schedule {
    /// Caller-chosen ID: 1 to [`NAME_MAX`] printable ASCII characters without spaces.
    #[n(0)]
    pub id: String,
    /// Cron expression with 5 fields, or 6 with seconds first, or an alias such as `@daily`; empty
    /// for none.
    #[n(1)]
    pub cron: String,
    /// Fixed interval between ticks, in ms; 0 for none. A schedule with neither a cron expression
    /// nor an interval runs only when triggered.
    #[n(2)]
    pub every_ms: u64,
    /// Origin of the fixed intervals, in Unix ms. Ticks occur at this time plus a multiple of
    /// `every_ms`.
    #[n(3)]
    pub anchor_ms: i64,
    /// IANA time zone of the cron expression, the windows and the blackouts.
    #[n(4)]
    pub zone: String,
    /// Policy for local times that do not exist.
    #[n(5)]
    pub gap: GapPolicy,
    /// Policy for local times that occur twice.
    #[n(6)]
    pub fold: FoldPolicy,
    /// Targets of the schedule. Required.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub scope: Option<RunScope>,
    /// Tasks of a run.
    #[n(8)]
    pub tasks: Vec<Task>,
    /// Maximum number of concurrent tasks per run; 0 for no limit.
    #[n(9)]
    pub max_parallel_tasks: u32,
    /// Stops the whole run when a task fails. Otherwise, tasks that do not depend on the failed
    /// task still run.
    #[n(10)]
    pub halt_on_failure: bool,
    /// Windows within which runs may start; empty for any time.
    #[n(11)]
    pub windows: Vec<TimeWindow>,
    /// Blackout periods, during which no run starts.
    #[n(12)]
    pub blackouts: Vec<TimeWindow>,
    /// Policy for a run whose window closes.
    #[n(13)]
    pub on_window_close: WindowClosePolicy,
    /// Policy for missed ticks.
    #[n(14)]
    pub misfire: MisfirePolicy,
    /// Maximum delay before a tick counts as missed, in ms. 0 selects the default: 60 s with
    /// [`MisfirePolicy::Skip`], and no deadline with the other policies.
    #[n(15)]
    pub start_deadline_ms: u64,
    /// Policy for ticks that are due during a run.
    #[n(16)]
    pub overlap: OverlapPolicy,
    /// Maximum start jitter, in ms. Each start is delayed by an amount derived from a hash of
    /// schedule, target and tick. The delay always ends before the next tick.
    #[n(17)]
    pub jitter_ms: u64,
    /// Units of each named budget that a run acquires when it starts.
    #[n(18)]
    pub budgets: BTreeMap<String, u32>,
    /// Priority, 0 to 255; higher starts first. The priority of a waiting run rises by 1 per
    /// second.
    #[n(19)]
    pub priority: u8,
    /// Run lease TTL, in ms.
    #[n(20)]
    pub lease_ms: u32,
    /// Grace period for a handler to stop after cancellation, in ms. A run that takes longer is
    /// marked stuck.
    #[n(21)]
    pub grace_ms: u32,
    /// Time limit for each attempt of a run, in ms; 0 for no limit.
    #[n(22)]
    pub max_runtime_ms: u64,
    /// How many times a run is restarted after its lease expires. `None` means 3 if every task is
    /// idempotent, otherwise 0.
    #[n(23)]
    pub lost_retries: Option<u32>,
    /// Labels that a worker must have.
    #[n(24)]
    pub requires: BTreeMap<String, String>,
    /// Minimum worker version. Each task's own minimum also applies.
    #[n(25)]
    pub min_version: u32,
    /// How to choose the worker.
    #[n(26)]
    pub placement: PlacementPolicy,
    /// Limit on the load that a run causes.
    #[n(27)]
    pub throttle: Throttle,
    /// Time-of-day throttles. The first entry whose window contains the current time overrides
    /// `throttle`.
    #[n(28)]
    pub throttle_windows: Vec<ThrottleWindow>,
    /// Whether ticks start runs.
    #[n(29)]
    pub enabled: bool,
    /// Handler parameters, usually JSON.
    #[n(30)]
    pub params: String,
    /// Host-defined metadata, such as a description.
    #[n(31)]
    pub attributes: BTreeMap<String, String>,
    /// TTL of a run's distributed lock if that lock cannot be renewed, in ms. `None` derives it
    /// from the time limit or the windows.
    #[n(32)]
    pub lock_ttl_ms: Option<u64>,
    /// The task that runs when a run ends without success, or a tick is missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cbor(n(33), decode_with = "tagged::optional")]
    pub on_failure: Option<Task>,
}

impl Default for Schedule {
    fn default() -> Schedule {
        Schedule {
            id: String::new(),
            cron: String::new(),
            every_ms: 0,
            anchor_ms: 0,
            zone: "UTC".to_owned(),
            gap: GapPolicy::default(),
            fold: FoldPolicy::default(),
            scope: None,
            tasks: Vec::new(),
            max_parallel_tasks: 1,
            halt_on_failure: false,
            windows: Vec::new(),
            blackouts: Vec::new(),
            on_window_close: WindowClosePolicy::default(),
            misfire: MisfirePolicy::default(),
            start_deadline_ms: 0,
            overlap: OverlapPolicy::default(),
            jitter_ms: 0,
            budgets: BTreeMap::new(),
            priority: 0,
            lease_ms: 15_000,
            grace_ms: 30_000,
            max_runtime_ms: 0,
            lost_retries: None,
            requires: BTreeMap::new(),
            min_version: 0,
            placement: PlacementPolicy::default(),
            throttle: Throttle::default(),
            throttle_windows: Vec::new(),
            enabled: true,
            params: String::new(),
            attributes: BTreeMap::new(),
            lock_ttl_ms: None,
            on_failure: None,
        }
    }
}

/// Returns whether a name is valid: 1 to [`NAME_MAX`] printable ASCII characters without spaces.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_MAX).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic())
}

fn policy_count(field: &str, count: u32, max: u32) -> Result<()> {
    if (1..=max).contains(&count) {
        return Ok(());
    }
    Err(Error::invalid(field, format_args!("the count must be between 1 and {max}")))
}

fn name(field: &str, text: &str) -> Result<()> {
    if is_name(text) {
        return Ok(());
    }
    Err(Error::invalid(
        field,
        format_args!(
            "{text:?} must be 1 to {NAME_MAX} printable ASCII characters without spaces",
            text = excerpt(text)
        ),
    ))
}

/// Validates worker labels.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`] for too many labels, an invalid name, or a value that
/// is too long.
pub fn check_labels(labels: &BTreeMap<String, String>) -> Result<()> {
    check_label_map("labels", labels)
}

fn check_label_map(field: &str, labels: &BTreeMap<String, String>) -> Result<()> {
    check_count(field, labels.len(), LABELS_MAX)?;
    for (label, value) in labels {
        check_bytes(field, label, NAME_MAX)?;
        name(field, label)?;
        check_bytes(field, value, NAME_MAX)?;
    }
    Ok(())
}

fn check_windows<'a>(
    field: &str,
    mut windows: impl ExactSizeIterator<Item = &'a TimeWindow>,
) -> Result<()> {
    check_count(field, windows.len(), WINDOWS_MAX)?;
    let is_valid = |w: &TimeWindow| {
        w.from_min.max(w.to_min) < MINUTES_PER_DAY && (1..=every_day()).contains(&w.days)
    };
    if windows.all(is_valid) {
        return Ok(());
    }
    Err(Error::invalid(field, "minutes must be 0 to 1439, and days must be a bit mask of 1 to 127"))
}

fn check_throttle(field: &str, throttle: &Throttle) -> Result<()> {
    if (1..=1000).contains(&throttle.intensity) {
        return Ok(());
    }
    Err(Error::invalid(field, "intensity must be 1 to 1000 per mille"))
}

impl Schedule {
    /// Returns a task's parameters, which default to the schedule's.
    pub(crate) fn params_of<'a>(&'a self, task: &'a Task) -> &'a str {
        if task.params.is_empty() { &self.params } else { &task.params }
    }

    /// Returns how many times a run is restarted after its lease expires.
    pub fn lost_retries(&self) -> u32 {
        self.lost_retries.unwrap_or(if self.tasks.iter().all(|t| t.idempotent) { 3 } else { 0 })
    }

    /// Returns the lowest version of a worker that can execute all tasks.
    pub(super) fn lowest_version(&self) -> u32 {
        self.tasks.iter().map(|task| task.min_version).fold(self.min_version, u32::max)
    }

    /// Returns how long after its scheduled time a tick may still start, in ms.
    pub fn start_deadline(&self) -> Option<i64> {
        match (self.start_deadline_ms, self.misfire) {
            (0, MisfirePolicy::Skip) => Some(60_000),
            (0, _) => None,
            (ms, _) => i64::try_from(ms).ok(),
        }
    }

    /// Returns whether a tick starts a run for each node or target, instead of a single run.
    pub fn has_targets(&self) -> bool {
        !matches!(self.scope, None | Some(RunScope::Singleton))
    }

    /// Performs the part of [`Schedule::validate`] that the ledger repeats when it applies a
    /// definition. This function does not check the cron expression or the time zone, because time
    /// zone data may differ between members.
    pub(super) fn check(&self) -> Result<()> {
        name("id", &self.id)?;
        self.check_interval()?;
        self.check_policies()?;
        check_windows("windows", self.windows.iter())?;
        check_windows("blackouts", self.blackouts.iter())?;
        check_count("throttle_windows", self.throttle_windows.len(), THROTTLE_WINDOWS_MAX)?;
        check_windows("throttle_windows", self.throttle_windows.iter().map(|t| &t.window))?;
        check_throttle("throttle", &self.throttle)?;
        for window in &self.throttle_windows {
            check_throttle("throttle_windows", &window.throttle)?;
        }
        self.check_budgets()?;
        // No worker can have an invalid label, so a schedule that requires such a label would never
        // run.
        check_count("requires", self.requires.len(), REQUIRES_MAX)?;
        check_label_map("requires", &self.requires)?;
        check_count("attributes", self.attributes.len(), LIST_ITEMS_MAX)?;
        check_bytes("params", &self.params, PARAMS_MAX)?;
        if self.attributes.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>() > PARAMS_MAX {
            let cause = format_args!("exceeds the limit of {PARAMS_MAX} bytes");
            return Err(Error::invalid("attributes", cause));
        }
        self.check_on_failure()?;
        self.check_tasks()
    }

    fn check_on_failure(&self) -> Result<()> {
        let Some(second) = self.failure_schedule() else { return Ok(()) };
        if self.id.len() > OWNER_ID_MAX {
            let cause = format_args!("needs a schedule ID of at most {OWNER_ID_MAX} characters");
            return Err(Error::invalid("on_failure", cause));
        }
        second.check_tasks().map_err(|error| Error::invalid("on_failure", error.message()))
    }

    fn check_interval(&self) -> Result<()> {
        if !self.cron.is_empty() && self.every_ms != 0 {
            return Err(Error::invalid("every_ms", "cannot be combined with cron"));
        }
        if self.every_ms != 0 && !(100..=INTERVAL_MAX_MS).contains(&self.every_ms) {
            return Err(Error::invalid("every_ms", "must be between 100 ms and 366 days"));
        }
        if self.anchor_ms.unsigned_abs() > ANCHOR_MAX_MS {
            return Err(Error::invalid("anchor_ms", "must be within 10000 years of 1970"));
        }
        if self.jitter_ms > INTERVAL_MAX_MS {
            return Err(Error::invalid("jitter_ms", "must be at most 366 days"));
        }
        Ok(())
    }

    fn check_policies(&self) -> Result<()> {
        match self.scope {
            None => {
                return Err(Error::invalid(
                    "scope",
                    "is required; use singleton, each_node or each_target",
                ));
            }
            Some(RunScope::EachNode { max_parallel_percent: 101.., .. }) => {
                return Err(Error::invalid("max_parallel_percent", "must be between 0 and 100"));
            }
            Some(_) => {}
        }
        if !(LEASE_MIN_MS..=LEASE_MAX_MS).contains(&self.lease_ms) {
            return Err(Error::invalid(
                "lease_ms",
                format_args!("{} is not between {LEASE_MIN_MS} and {LEASE_MAX_MS}", self.lease_ms),
            ));
        }
        if self.lock_ttl_ms.is_some_and(|ttl_ms| !(1..=INTERVAL_MAX_MS).contains(&ttl_ms)) {
            return Err(Error::invalid("lock_ttl_ms", "must be between 1 ms and 366 days"));
        }
        if let OverlapPolicy::Buffer(count) | OverlapPolicy::Allow(count) = self.overlap {
            policy_count("overlap", count, OVERLAP_LIMIT_MAX)?;
        }
        if let MisfirePolicy::RunAll(count) = self.misfire {
            policy_count("misfire", count, MISFIRE_LIMIT_MAX)?;
        }
        Ok(())
    }

    fn check_budgets(&self) -> Result<()> {
        check_count("budgets", self.budgets.len(), BUDGETS_MAX)?;
        for (budget, amount) in &self.budgets {
            name("budgets", budget)?;
            if *amount == 0 {
                return Err(Error::invalid(
                    "budgets",
                    format_args!("budget {budget}: the amount must be at least 1"),
                ));
            }
        }
        Ok(())
    }

    fn check_tasks(&self) -> Result<()> {
        if !(1..=TASKS_MAX).contains(&self.tasks.len()) {
            return Err(Error::invalid(
                "tasks",
                format_args!("expected 1 to {TASKS_MAX} tasks, got {}", self.tasks.len()),
            ));
        }
        check_count("after", self.tasks.iter().map(|t| t.after.len()).sum(), LIST_ITEMS_MAX)?;
        check_count("retry_on", self.tasks.iter().map(|t| t.retry_on.len()).sum(), LIST_ITEMS_MAX)?;
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        for (at, task) in self.tasks.iter().enumerate() {
            name("tasks", &task.kind)?;
            name("tasks", task.name())?;
            if names.insert(task.name(), at).is_some() {
                return Err(Error::invalid(
                    "tasks",
                    format_args!("duplicate task name {}", task.name()),
                ));
            }
            if task.retry.jitter_percent > 100 {
                return Err(Error::invalid(
                    "tasks",
                    format_args!("task {}: retry.jitter_percent must be 0 to 100", task.name()),
                ));
            }
            if task.params.len() > PARAMS_MAX {
                return Err(Error::invalid(
                    "tasks",
                    format_args!("task {}: params exceed {PARAMS_MAX} bytes", task.name()),
                ));
            }
        }
        // Each mask has a bit for every task that one task depends on.
        let mut upstream = vec![0u64; self.tasks.len()];
        for (task, mask) in self.tasks.iter().zip(&mut upstream) {
            for edge in &task.after {
                let Some(at) = names.get(edge.task.as_str()) else {
                    return Err(Error::invalid(
                        "tasks",
                        format_args!("task {} depends on unknown task {}", task.name(), edge.task),
                    ));
                };
                *mask |= 1 << at;
            }
        }
        // A task remains unvisited only if there is a cycle.
        let mut visited = 0u64;
        while let Some(at) =
            (0..upstream.len()).find(|at| visited >> at & 1 == 0 && upstream[*at] & !visited == 0)
        {
            visited |= 1 << at;
        }
        match self.tasks.get(visited.trailing_ones() as usize).map(Task::name) {
            Some(stuck) => Err(Error::invalid(
                "tasks",
                format_args!("task {stuck} can never start, because of a dependency cycle"),
            )),
            None => Ok(()),
        }
    }
}
