//! The rule for the health of schedules. Every report of it derives from [`ScheduleProblem`]s.
//!
//! Only queries evaluate the rule, so it may depend on this member's time zone data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::base::CollectTree;
use crate::base::tagged::{Decode, Encode};

#[cfg(feature = "cluster")]
use super::calendar::Calendar;
use super::cost::Work;
use super::schedule::{RunScope, Schedule, Task};
use super::state::{HistoryRecord, OrchestratorState, Run, RunState, ScheduleEntry, Worker};
use super::status::STATUS_ITEMS_MAX;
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
    /// When the run that did not succeed ended, in Unix ms, if the history still has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[n(3)]
    pub ended_ms: Option<i64>,
    /// The last worker of that run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[n(4)]
    pub node: Option<String>,
}

impl ScheduleProblem {
    pub(crate) fn new(target: &str, kind: ProblemKind, reason: String) -> ScheduleProblem {
        let target = (!target.is_empty()).then(|| target.to_owned());
        ScheduleProblem { target, kind, reason, ended_ms: None, node: None }
    }

    /// Says when and where the run ended, if that is known.
    #[cfg(feature = "cluster")]
    pub fn ending(&self) -> Option<String> {
        let time = jiff::Timestamp::from_second(self.ended_ms?.div_euclid(1_000)).ok()?;
        let node = self.node.as_ref().map(|node| crate::base::escape::escape(node.as_bytes()));
        Some(node.map_or_else(|| format!("at {time}"), |node| format!("at {time} on {node}")))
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
#[derive(Clone)]
enum Obstacle {
    /// A budget, the workers' capacity or a limit on parallelism, which other runs will free.
    Queue,
    Fault(String),
}

/// The result of the search for a worker that can execute a schedule.
pub(super) struct WorkerSearch {
    /// No worker with a lower session is eligible.
    first: u64,
    /// Why none is eligible; `None` if one is, or if no worker is registered.
    pub(super) obstacle: Option<String>,
}

/// What matters of a set of eligible workers.
#[derive(Clone, Copy, Default)]
struct Staff {
    workers: usize,
    /// The number that are not draining. The other counts are part of this one.
    in_service: usize,
    with_capacity: usize,
    recently_started: usize,
}

impl Staff {
    fn of(worker: &Worker, clock: u64) -> Staff {
        let is_recent = worker.last_assigned.is_some_and(|at| clock < at + OVERDUE_MS as u64);
        Staff {
            workers: 1,
            in_service: (!worker.is_draining).into(),
            with_capacity: worker.has_capacity().into(),
            recently_started: (is_recent && !worker.is_draining).into(),
        }
    }

    fn plus(self, other: &Staff) -> Staff {
        Staff {
            workers: self.workers + other.workers,
            in_service: self.in_service + other.in_service,
            with_capacity: self.with_capacity + other.with_capacity,
            recently_started: self.recently_started + other.recently_started,
        }
    }
}

/// What the obstacles of all of a schedule's targets derive from.
struct Resources<'a> {
    /// The eligible workers of each node that has some.
    nodes: BTreeMap<&'a str, Staff>,
    /// The targets that have an assigned run.
    running: BTreeSet<&'a str>,
    /// What the budgets and the limit on parallelism hold against any target.
    shared: Option<Obstacle>,
}

/// One schedule at one time.
struct Inspection<'a> {
    state: &'a OrchestratorState,
    entry: &'a ScheduleEntry,
    search: WorkerSearch,
    /// The ledger clock, in ms.
    clock: u64,
    /// Cluster time, in Unix ms.
    now_ms: i64,
    /// Computed on demand, because most schedules have nothing overdue.
    resources: Option<Resources<'a>>,
    spent: &'a mut Work,
}

impl OrchestratorState {
    /// Searches for a worker that can execute a schedule.
    pub(super) fn search_worker(&self, schedule: &Schedule, spent: &mut Work) -> WorkerSearch {
        // The handlers of other tenants' workers must not show in the reason.
        let mut permitted = Vec::new();
        let work = schedule.work_to_match();
        for worker in self.workers.values() {
            *spent += work;
            if worker.is_eligible(schedule) {
                return WorkerSearch { first: worker.session.0, obstacle: None };
            }
            permitted.extend(worker.may_run(&schedule.id).then_some(worker));
        }
        *spent += work * permitted.len();
        let is_unknown = |task: &&Task| !permitted.iter().any(|worker| worker.handles(task));
        let obstacle = match schedule.tasks.iter().find(is_unknown) {
            Some(task) if permitted.len() == self.workers.len() => {
                format!("no worker has a handler for {}", task.kind)
            }
            Some(task) if !permitted.is_empty() => {
                format!("no worker has both a handler for {} and the permission", task.kind)
            }
            _ => {
                "no worker has all the required handlers, labels, version and permission".to_owned()
            }
        };
        WorkerSearch { first: u64::MAX, obstacle: (!self.workers.is_empty()).then_some(obstacle) }
    }

    /// Returns the problems of a schedule, at most one per target and 1,000 in all. `clock` is the
    /// ledger clock.
    pub(super) fn problems(
        &self,
        entry: &ScheduleEntry,
        search: WorkerSearch,
        clock: u64,
        spent: &mut Work,
    ) -> Vec<ScheduleProblem> {
        let now_ms = self.time.at(clock);
        let mut pauses = [&self.paused, &entry.paused].into_iter().flatten();
        if !entry.definition.enabled || pauses.any(|pause| pause.until_ms > now_ms) {
            return Vec::new();
        }
        *spent += (entry.work_on_runs() + entry.work_on_targets()) * 4;
        Inspection { state: self, entry, search, clock, now_ms, resources: None, spent }.problems()
    }
}

impl<'a> Inspection<'a> {
    fn problems(&mut self) -> Vec<ScheduleProblem> {
        let (mut problems, mut failures) = (Vec::new(), None);
        let succeeded_ms = self.entry.targets.values().filter_map(|t| t.last_success_ms).max();
        for (name, target) in &self.entry.targets {
            if problems.len() >= STATUS_ITEMS_MAX {
                break;
            }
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
            let failures = failures.get_or_insert_with(|| self.recorded_failures());
            let record = failures.get(&(name.as_str(), *state as u8));
            problems.push(ScheduleProblem {
                ended_ms: record.map(|record| record.ended_ms),
                node: record.and_then(|record| record.node.clone()),
                ..ScheduleProblem::new(name, kind, format!("{summary}: {cause}"))
            });
        }
        if let Some(reason) = self.standstill() {
            problems.push(ScheduleProblem::new("", ProblemKind::Missed, reason));
        } else {
            problems.extend(self.overdue_ticks());
            problems.extend(self.problems_of_runs());
        }
        // What is wrong now replaces what went wrong before.
        let latest = problems.into_iter().map(|problem| (problem.target.clone(), problem));
        latest.collect_tree::<BTreeMap<_, _>>().into_values().take(STATUS_ITEMS_MAX).collect()
    }

    /// Returns the latest record of each target and final state, other than a success.
    fn recorded_failures(&self) -> BTreeMap<(&'a str, u8), &'a HistoryRecord> {
        let failures = self.entry.history.iter().filter(|r| r.state != RunState::Succeeded);
        failures.map(|record| ((record.target.as_str(), record.state as u8), record)).collect_tree()
    }

    fn runs(&self) -> impl Iterator<Item = &'a Run> + use<'a> {
        self.state.runs_in(self.entry)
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
        self.search.obstacle.clone()
    }

    fn problems_of_runs(&mut self) -> Vec<ScheduleProblem> {
        let (mut is_open, mut obstacles) = (None, BTreeMap::new());
        let runs = self.runs();
        let problem = |run: &'a Run| {
            let (id, target) = (run.id, run.target.as_str());
            let is_waiting = run.state == RunState::Due || run.declined_since.is_some();
            let waited_ms = self.clock.saturating_sub(run.declined_since.unwrap_or(run.until));
            let is_overdue = waited_ms >= OVERDUE_MS as u64
                && (run.force || *is_open.get_or_insert_with(|| self.is_window_open()));
            let has_displaced = run.skipped_ticks >= 2;
            if is_waiting && (is_overdue || has_displaced) {
                let obstacle = obstacles.entry(target).or_insert_with(|| self.obstacle(target));
                if let Some(cause) = self.cause_of_wait(run, obstacle) {
                    let reason = format!("run {id} cannot start: {cause}");
                    return Some(ScheduleProblem::new(target, ProblemKind::Missed, reason));
                }
            }
            has_displaced.then(|| {
                let reason =
                    format!("run {id} has not ended, so {} ticks were skipped", run.skipped_ticks);
                ScheduleProblem::new(target, ProblemKind::Stuck, reason)
            })
        };
        runs.filter_map(problem).take(STATUS_ITEMS_MAX).collect()
    }

    fn cause_of_wait(
        &self,
        run: &Run,
        (obstacle, staff): &(Option<Obstacle>, Staff),
    ) -> Option<String> {
        match obstacle.as_ref().filter(|_| run.state == RunState::Due) {
            // Runs that keep being declined take turns in a slot, which must not hide their cause.
            Some(Obstacle::Queue) => {
                let has_tried_all = run.tried_workers.len() >= staff.workers;
                (run.declined_since.is_some() && has_tried_all).then(|| run.reason.clone())
            }
            Some(Obstacle::Fault(cause)) => Some(cause.clone()),
            None if run.declined_since.is_some() => Some(run.reason.clone()),
            None => self.idle_driver(),
        }
    }

    fn overdue_ticks(&mut self) -> Vec<ScheduleProblem> {
        let definition = &self.entry.definition;
        // The targets of a per-node schedule take a search of all workers.
        let is_idle = definition.cron.is_empty() && definition.every_ms == 0;
        if is_idle || (self.entry.is_per_node() && !self.has_had_tick()) {
            return Vec::new();
        }
        let mut processed = self.targets();
        // The tick of a target with an active run waits for that run, or is skipped.
        for run in self.runs() {
            processed.remove(run.target.as_str());
        }
        let due_ms = self.now_ms.saturating_sub(OVERDUE_MS);
        let mut behind = Vec::new();
        for (target, since_ms) in processed {
            let upto_ms = self.entry.watermark(target).max(self.entry.created_ms).max(since_ms);
            behind.extend((upto_ms < due_ms).then_some((upto_ms, target)));
        }
        behind.sort_unstable_by_key(|(upto_ms, _)| *upto_ms);
        if behind.is_empty() { Vec::new() } else { self.overdue_targets(behind) }
    }

    /// Returns the targets, each with the time since which it has had ticks, in Unix ms.
    fn targets(&mut self) -> BTreeMap<&'a str, i64> {
        let (state, created_ms) = (self.state, self.entry.created_ms);
        let known = self.entry.targets.keys().map(|name| (name.as_str(), created_ms));
        let targets: BTreeMap<&str, i64> = match self.entry.definition.scope {
            Some(RunScope::EachNode { .. }) => {
                let absent = known.filter(|(name, _)| !state.nodes.contains_key(*name));
                let since = |name: &&'a str| Some((*name, *state.first_seen.get(*name)?));
                absent.chain(self.resources().nodes.keys().filter_map(since)).collect_tree()
            }
            Some(RunScope::EachTarget { .. }) => {
                known.filter(|(name, _)| self.entry.listing.nodes(name).is_some()).collect_tree()
            }
            Some(RunScope::Singleton) | None => BTreeMap::new(),
        };
        if targets.is_empty() { BTreeMap::from([("", created_ms)]) } else { targets }
    }

    fn resources(&mut self) -> &Resources<'a> {
        let (state, entry, definition) = (self.state, self.entry, &self.entry.definition);
        self.resources.get_or_insert_with(|| {
            *self.spent += state.work_to_choose_worker(definition);
            *self.spent += Work::rows(2 * state.workers.len() + entry.listing.names as usize);
            let mut nodes: BTreeMap<&str, Staff> = BTreeMap::new();
            let workers = state.workers.range(self.search.first..).map(|(_, worker)| worker);
            for worker in workers.filter(|worker| worker.is_eligible(definition)) {
                let staff = nodes.entry(&worker.name).or_default();
                *staff = staff.plus(&Staff::of(worker, self.clock));
            }
            let running = state.runs_in(entry).filter(|run| run.state != RunState::Due);
            let running = running.map(|run| run.target.as_str()).collect_tree();
            let lacking_budget = definition.budgets.iter().find_map(|(name, amount)| {
                let limit = state.budgets.get(name).map_or(0, |budget| budget.limit);
                (limit < *amount).then(|| {
                    format!("it needs {amount} of the budget {name}, whose limit is {limit}")
                })
            });
            // Even free units can be reserved, for a job that waits for any other run.
            let is_queued = !definition.budgets.is_empty() && !state.leases.is_empty()
                || state.check_parallelism(entry, || nodes.len()).is_some();
            let shared =
                lacking_budget.map(Obstacle::Fault).or(is_queued.then_some(Obstacle::Queue));
            Resources { nodes, running, shared }
        })
    }

    /// Returns a target's obstacle, and the eligible workers that the scope permits for it.
    fn obstacle(&mut self, target: &str) -> (Option<Obstacle>, Staff) {
        let (scope, listed) = (self.entry.definition.scope, self.entry.listing.nodes(target));
        let Resources { nodes, running, shared } = self.resources();
        let staff = match scope {
            Some(RunScope::EachNode { .. }) => nodes.get(target).copied().unwrap_or_default(),
            Some(RunScope::EachTarget { .. }) => {
                let listed =
                    listed.into_iter().flatten().filter_map(|name| nodes.get(name.as_str()));
                listed.fold(Staff::default(), Staff::plus)
            }
            Some(RunScope::Singleton) | None => nodes.values().fold(Staff::default(), Staff::plus),
        };
        let waits_for_own_run = running.contains(target);
        let cause = match (staff.workers, scope, listed) {
            (0, Some(RunScope::EachNode { .. }), _) => "that node is not an eligible worker",
            (0, Some(RunScope::EachTarget { .. }), None) => {
                "the topology has listed no target for it"
            }
            (0, ..) => "no eligible worker is running",
            _ if staff.in_service == 0 => "every eligible worker is drained",
            _ if !waits_for_own_run && staff.with_capacity + staff.recently_started == 0 => {
                "long runs occupy the whole capacity of every eligible worker"
            }
            _ => {
                let is_queued = staff.with_capacity == 0 || waits_for_own_run;
                return (shared.clone().or(is_queued.then_some(Obstacle::Queue)), staff);
            }
        };
        (Some(Obstacle::Fault(cause.to_owned())), staff)
    }

    /// Explains an overdue job without an obstacle, unless that obstacle may just have gone.
    fn idle_driver(&self) -> Option<String> {
        let freed_ms = self.state.freed_ms.max(self.state.paused_until(self.entry));
        let is_recent = freed_ms.is_some_and(|at| self.now_ms.saturating_sub(at) < DISPATCH_MS);
        (!is_recent).then(|| "the driver is stalled, or the cluster rejects its claims".to_owned())
    }
}

/// The work to parse a cron expression, or to search for its next tick on the same day.
#[cfg(feature = "cluster")]
const CRON_STEP: Work = Work::micros(20);

/// Finds ticks. Most targets have the same ones, so it makes each search once.
#[cfg(feature = "cluster")]
struct TickSearch<'a> {
    calendar: &'a Calendar,
    definition: &'a Schedule,
    /// The first tick after each time; `i64::MAX` for none.
    known: BTreeMap<i64, i64>,
    spent: Work,
}

#[cfg(feature = "cluster")]
impl<'a> TickSearch<'a> {
    fn new(calendar: &'a Calendar, definition: &'a Schedule) -> TickSearch<'a> {
        TickSearch { calendar, definition, known: BTreeMap::new(), spent: Work::ZERO }
    }

    fn next(&mut self, after_ms: i64) -> i64 {
        // The caller evaluates the windows at each tick.
        let windows = self.definition.windows.len() + self.definition.blackouts.len();
        self.spent += Work::rows(2 + windows / 8);
        let earlier = self.known.range(..=after_ms).next_back();
        if let Some((_, tick)) = earlier.filter(|(_, tick)| **tick > after_ms) {
            return *tick;
        }
        let tick = self.calendar.next(after_ms).unwrap_or(i64::MAX);
        if !self.definition.cron.is_empty() {
            let days = (tick.saturating_sub(after_ms) / 86_400_000).clamp(0, 10_000);
            self.spent += CRON_STEP + Work::rows(days as usize);
        }
        self.known.insert(after_ms, tick);
        tick
    }
}

#[cfg(feature = "cluster")]
impl Inspection<'_> {
    fn calendar(&mut self) -> Option<Calendar> {
        let definition = &self.entry.definition;
        let windows = definition.windows.len() + definition.blackouts.len();
        *self.spent += Work::rows(if windows == 0 { 10 } else { 200 + 10 * windows });
        if !definition.cron.is_empty() {
            *self.spent += CRON_STEP + Work::rows(3 * definition.cron.len());
        }
        Calendar::new(definition).ok()
    }

    /// Returns whether the schedule has existed long enough for a tick to be overdue.
    fn has_had_tick(&mut self) -> bool {
        let definition = &self.entry.definition;
        let Some(calendar) = &self.calendar() else { return false };
        let mut ticks = TickSearch::new(calendar, definition);
        let first_ms = ticks.next(self.entry.created_ms);
        *self.spent += ticks.spent;
        first_ms <= self.now_ms.saturating_sub(OVERDUE_MS)
    }

    /// Returns whether a window is open, and was open when an overdue job became due.
    fn is_window_open(&mut self) -> bool {
        let earlier_ms = self.now_ms.saturating_sub(OVERDUE_MS);
        self.calendar().is_none_or(|c| c.is_open(self.now_ms) && c.is_open(earlier_ms))
    }

    /// Returns the problems of the targets that have an overdue tick. `behind` has the time up to
    /// which each target's ticks are processed, in ascending order. A search that takes too much
    /// work omits the targets that are least behind.
    fn overdue_targets(&mut self, behind: Vec<(i64, &str)>) -> Vec<ScheduleProblem> {
        let (definition, due_ms) = (&self.entry.definition, self.now_ms.saturating_sub(OVERDUE_MS));
        let mut problems = Vec::new();
        let Some(calendar) = &self.calendar() else { return problems };
        let mut ticks = TickSearch::new(calendar, definition);
        for (upto_ms, target) in behind {
            let is_full = ticks.spent >= Work::PAGE || problems.len() == STATUS_ITEMS_MAX;
            if is_full || ticks.next(upto_ms) > due_ms {
                break;
            }
            let cause = match self.obstacle(target).0 {
                Some(Obstacle::Queue) => None,
                Some(Obstacle::Fault(cause)) => Some(cause),
                None => self.idle_driver(),
            };
            let next = &mut |after_ms| Some(ticks.next(after_ms));
            if let Some(cause) = cause
                && calendar.has_start_among(next, [&definition.id, target], upto_ms, due_ms)
            {
                let reason = format!("a due tick cannot start: {cause}");
                problems.push(ScheduleProblem::new(target, ProblemKind::Missed, reason));
            }
        }
        *self.spent += ticks.spent;
        problems
    }
}

/// The minimal library has no calendar, and no orchestrator that could define a schedule.
#[cfg(not(feature = "cluster"))]
impl Inspection<'_> {
    fn has_had_tick(&mut self) -> bool {
        false
    }

    fn is_window_open(&mut self) -> bool {
        true
    }

    fn overdue_targets(&mut self, _: Vec<(i64, &str)>) -> Vec<ScheduleProblem> {
        Vec::new()
    }
}
