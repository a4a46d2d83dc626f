//! The rule for the health of schedules. Every report of it derives from [`ScheduleProblem`]s.
//!
//! Only queries evaluate the rule, so it may depend on this member's time zone data.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::base::CollectTree;
use crate::base::tagged::{Decode, Encode};

use super::schedule::{RunScope, Schedule};
use super::state::{OrchestratorState, Run, RunState, ScheduleEntry, Worker};
use super::time::MAX_SKEW_MS;
use super::workers::DriverLock;

/// A job is *overdue* once it has been due for this long, in ms.
const OVERDUE_MS: i64 = 60_000;
/// Time that the driver gets to start a job that nothing holds back any more, in ms.
const DISPATCH_MS: i64 = 2 * MAX_SKEW_MS;

/// The kind of a [`ScheduleProblem`]. Each has its own alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// A run has ended without success, and none has succeeded since.
    #[n(0)]
    Failed,
    /// A handler does not end.
    #[n(1)]
    Stuck,
    /// A job cannot start, or has missed a tick.
    #[n(2)]
    Missed,
}

/// Why the job of a schedule and target does not run as defined.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ScheduleProblem {
    /// The node or target; `None` if the problem concerns the whole schedule.
    #[n(0)]
    pub target: Option<String>,
    /// The kind of the problem.
    #[n(1)]
    pub kind: ProblemKind,
    /// Human-readable cause.
    #[n(2)]
    pub reason: String,
}

impl ScheduleProblem {
    fn new(target: &str, kind: ProblemKind, reason: String) -> ScheduleProblem {
        ScheduleProblem { target: (!target.is_empty()).then(|| target.to_owned()), kind, reason }
    }
}

impl fmt::Display for ScheduleProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.target {
            Some(target) => write!(f, "on {target}, {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// Why a due job has no worker.
enum Obstacle {
    /// A budget, the workers' capacity or a limit on parallelism, which other runs will free.
    Queue,
    Fault(String),
}

/// One schedule at one time.
struct Inspection<'a> {
    state: &'a OrchestratorState,
    entry: &'a ScheduleEntry,
    /// The ledger clock, in ms.
    clock: u64,
    /// Cluster time, in Unix ms.
    now_ms: i64,
}

impl OrchestratorState {
    /// Returns the problems of a schedule, at most one per target. `clock` is the ledger clock.
    pub(super) fn problems(&self, entry: &ScheduleEntry, clock: u64) -> Vec<ScheduleProblem> {
        let now_ms = self.time.at(clock);
        let mut pauses = [&self.paused, &entry.paused].into_iter().flatten();
        if !entry.definition.enabled || pauses.any(|pause| pause.until_ms > now_ms) {
            return Vec::new();
        }
        Inspection { state: self, entry, clock, now_ms }.problems()
    }
}

impl Inspection<'_> {
    fn problems(&self) -> Vec<ScheduleProblem> {
        let mut problems = Vec::new();
        let succeeded_ms = self.entry.targets.values().filter_map(|t| t.last_success_ms).max();
        for (name, target) in &self.entry.targets {
            if target.earlier_lock_skip_ms > succeeded_ms {
                let reason = "its ticks keep being skipped, because a peer holds the run lock";
                problems.push(ScheduleProblem::new(name, ProblemKind::Missed, reason.to_owned()));
            }
            let Some((state, cause)) = &target.failure else { continue };
            let (kind, summary) = match state {
                RunState::Missed => (ProblemKind::Missed, "a tick was missed"),
                RunState::Stuck => (ProblemKind::Stuck, "the last run is stuck"),
                RunState::Lost => (ProblemKind::Failed, "the last run was lost"),
                RunState::Cancelled => (ProblemKind::Failed, "the last run was cut off"),
                _ => (ProblemKind::Failed, "the last run failed"),
            };
            problems.push(ScheduleProblem::new(name, kind, format!("{summary}: {cause}")));
        }
        if let Some(reason) = self.standstill() {
            problems.push(ScheduleProblem::new("", ProblemKind::Missed, reason));
        } else {
            problems.extend(self.overdue_ticks());
            problems.extend(self.runs().filter_map(|run| self.problem_of_run(run)));
        }
        // What is wrong now replaces what went wrong before.
        let latest = problems.into_iter().map(|problem| (problem.target.clone(), problem));
        latest.collect_tree::<BTreeMap<_, _>>().into_values().collect()
    }

    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.entry.active.iter().filter_map(|id| self.state.runs.get(id))
    }

    /// Returns why no target can run, whether or not a tick is due.
    fn standstill(&self) -> Option<String> {
        if self.state.workers.is_empty() {
            return Some("no worker is registered".to_owned());
        }
        if let DriverLock::Free { since } = self.state.driver
            && self.clock >= since + DISPATCH_MS as u64
        {
            let reason = "no node is driving; a worker needs the option `drive`, and a client also \
                          the `schedule` permission on all names";
            return Some(reason.to_owned());
        }
        if let Some(upto_ms) = self.state.future_watermark(self.entry, self.clock) {
            return Some(format!(
                "it is idle for {} s: a wall clock ran ahead, so the ticks in that period were \
                 already started or skipped; reset the schedule to run them on time",
                upto_ms.saturating_sub(self.now_ms) / 1_000
            ));
        }
        self.state.unschedulable_reason(&self.entry.definition)
    }

    fn problem_of_run(&self, run: &Run) -> Option<ScheduleProblem> {
        let (id, target) = (run.id, &run.target);
        let is_waiting = run.state == RunState::Due || run.declined_since.is_some();
        let waited_ms = self.clock.saturating_sub(run.declined_since.unwrap_or(run.until));
        let is_overdue = waited_ms >= OVERDUE_MS as u64 && (run.force || self.is_window_open());
        let has_displaced = run.skipped_ticks >= 2;
        if is_waiting
            && (is_overdue || has_displaced)
            && let Some(cause) = self.cause_of_wait(run)
        {
            let reason = format!("run {id} cannot start: {cause}");
            return Some(ScheduleProblem::new(target, ProblemKind::Missed, reason));
        }
        has_displaced.then(|| {
            let reason =
                format!("run {id} has not ended, so {} ticks were skipped", run.skipped_ticks);
            ScheduleProblem::new(target, ProblemKind::Stuck, reason)
        })
    }

    fn cause_of_wait(&self, run: &Run) -> Option<String> {
        let is_unassigned = run.state == RunState::Due;
        match self.obstacle(&run.definition, &run.target).filter(|_| is_unassigned) {
            // Runs that keep being declined take turns in a slot, which must not hide their cause.
            Some(Obstacle::Queue) => {
                let workers = self.workers(&run.definition, &run.target);
                let has_tried_all = workers.iter().all(|w| run.tried_workers.contains(&w.session));
                (run.declined_since.is_some() && has_tried_all).then(|| run.reason.clone())
            }
            Some(Obstacle::Fault(cause)) => Some(cause),
            None if run.declined_since.is_some() => Some(run.reason.clone()),
            None => self.idle_driver(),
        }
    }

    fn overdue_ticks(&self) -> Vec<ScheduleProblem> {
        let mut processed = self.targets();
        // The tick of a target with an active run waits for that run, or is skipped.
        for run in self.runs() {
            processed.remove(run.target.as_str());
        }
        for (target, upto_ms) in &mut processed {
            let watermark = self.entry.watermarks.get(*target).copied();
            *upto_ms = self.entry.created_ms.max(*upto_ms).max(watermark.unwrap_or(i64::MIN));
        }
        let problem = |target: &str| {
            let cause = match self.obstacle(&self.entry.definition, target) {
                Some(Obstacle::Queue) => return None,
                Some(Obstacle::Fault(cause)) => cause,
                None => self.idle_driver()?,
            };
            let reason = format!("a due tick cannot start: {cause}");
            Some(ScheduleProblem::new(target, ProblemKind::Missed, reason))
        };
        self.overdue_targets(processed).into_iter().filter_map(problem).collect()
    }

    /// Returns the targets, each with the time since which it has had ticks, in Unix ms.
    fn targets(&self) -> BTreeMap<&str, i64> {
        let (definition, created_ms) = (&self.entry.definition, self.entry.created_ms);
        let known = self.entry.targets.iter();
        let targets: BTreeMap<&str, i64> = match definition.scope {
            Some(RunScope::EachNode { .. }) => {
                let workers = || self.state.workers.values();
                let absent = known.filter(|(name, _)| workers().all(|w| w.name != **name));
                let eligible = workers().filter(|worker| worker.is_eligible(definition));
                let eligible = eligible.map(|worker| (worker.name.as_str(), worker.since_ms));
                absent.map(|(name, _)| (name.as_str(), created_ms)).chain(eligible).collect_tree()
            }
            Some(RunScope::EachTarget { .. }) => {
                let listed = known.filter(|(name, _)| self.entry.listing.nodes(name).is_some());
                listed.map(|(name, _)| (name.as_str(), created_ms)).collect_tree()
            }
            Some(RunScope::Singleton) | None => BTreeMap::new(),
        };
        if targets.is_empty() { BTreeMap::from([("", created_ms)]) } else { targets }
    }

    /// Returns the eligible workers that the scope permits for a target.
    fn workers(&self, definition: &Schedule, target: &str) -> Vec<&Worker> {
        let listed = self.entry.listing.nodes(target);
        let is_permitted = |worker: &&Worker| match definition.scope {
            Some(RunScope::EachNode { .. }) => worker.name == target,
            Some(RunScope::EachTarget { .. }) => listed.is_some_and(|n| n.contains(&worker.name)),
            Some(RunScope::Singleton) | None => true,
        };
        let permitted = self.state.workers.values().filter(is_permitted);
        permitted.filter(|worker| worker.is_eligible(definition)).collect()
    }

    fn obstacle(&self, definition: &Schedule, target: &str) -> Option<Obstacle> {
        let state = self.state;
        let listed = self.entry.listing.nodes(target);
        let mut workers = self.workers(definition, target);
        if workers.is_empty() {
            let cause = match (definition.scope, listed) {
                (Some(RunScope::EachNode { .. }), _) => "that node is not an eligible worker",
                (Some(RunScope::EachTarget { .. }), None) => {
                    "the topology has listed no target for it"
                }
                _ => "no eligible worker is running",
            };
            return Some(Obstacle::Fault(cause.to_owned()));
        }
        workers.retain(|worker| !worker.is_draining);
        if workers.is_empty() {
            return Some(Obstacle::Fault("every eligible worker is drained".to_owned()));
        }
        let has_started_recently = |worker: &Worker| {
            worker.last_assigned.is_some_and(|at| self.clock < at + OVERDUE_MS as u64)
        };
        let waits_for_own_run =
            self.runs().any(|run| run.target == target && run.state != RunState::Due);
        if !waits_for_own_run
            && workers.iter().all(|w| !w.has_capacity() && !has_started_recently(w))
        {
            let cause = "long runs occupy the whole capacity of every eligible worker";
            return Some(Obstacle::Fault(cause.to_owned()));
        }
        for (name, amount) in &definition.budgets {
            let limit = state.budgets.get(name).map_or(0, |budget| budget.limit);
            if limit < *amount {
                let cause =
                    format!("it needs {amount} of the budget {name}, whose limit is {limit}");
                return Some(Obstacle::Fault(cause));
            }
        }
        // Even free units can be reserved, for a job that waits for any other run.
        let may_lack_budget = !definition.budgets.is_empty() && !state.leases.is_empty();
        let is_queued = may_lack_budget
            || !workers.iter().any(|worker| worker.has_capacity())
            || state.check_parallelism(self.entry).is_some()
            || waits_for_own_run;
        is_queued.then_some(Obstacle::Queue)
    }

    /// Explains an overdue job without an obstacle, unless that obstacle may just have gone.
    fn idle_driver(&self) -> Option<String> {
        let freed_ms = self.state.freed_ms.max(self.state.paused_until(self.entry));
        let is_recent = freed_ms.is_some_and(|at| self.now_ms.saturating_sub(at) < DISPATCH_MS);
        (!is_recent).then(|| "the driver is stalled, or the cluster rejects its claims".to_owned())
    }
}

#[cfg(feature = "cluster")]
impl Inspection<'_> {
    /// Returns whether a window is open, and was open when an overdue job became due.
    fn is_window_open(&self) -> bool {
        let Ok(calendar) = super::calendar::Calendar::new(&self.entry.definition) else {
            return true;
        };
        calendar.is_open(self.now_ms) && calendar.is_open(self.now_ms.saturating_sub(OVERDUE_MS))
    }

    /// Returns the targets with an overdue tick after the given time.
    fn overdue_targets<'t>(&self, mut processed: BTreeMap<&'t str, i64>) -> Vec<&'t str> {
        let (definition, due_ms) = (&self.entry.definition, self.now_ms.saturating_sub(OVERDUE_MS));
        processed.retain(|_, upto_ms| *upto_ms < due_ms);
        if processed.is_empty() {
            return Vec::new();
        }
        let Ok(calendar) = super::calendar::Calendar::new(definition) else { return Vec::new() };
        processed.retain(|target, upto_ms| {
            calendar.has_start_between(&definition.id, target, *upto_ms, due_ms)
        });
        processed.into_keys().collect()
    }
}

/// The minimal library has no calendar, and no orchestrator that could define a schedule.
#[cfg(not(feature = "cluster"))]
impl Inspection<'_> {
    fn is_window_open(&self) -> bool {
        true
    }

    fn overdue_targets<'t>(&self, _: BTreeMap<&'t str, i64>) -> Vec<&'t str> {
        Vec::new()
    }
}
