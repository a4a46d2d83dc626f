//! Says why a job cannot start. The health of a schedule, the reason of a waiting run, the record
//! of a missed tick and the time of the next run all come from here.
//!
//! The record of a missed tick is replicated state. So nothing here reads a calendar except
//! [`next_start`], and a change to a text that can become such a record is a change of a rule.

use std::collections::BTreeMap;
use std::fmt;

#[cfg(feature = "cluster")]
use super::calendar::Calendar;
use super::claim::policy_rejection;
use super::cost::Work;
use super::op::{OrchOutcome, WindowStatus};
use super::schedule::{RunScope, Schedule, Task};
#[cfg(feature = "cluster")]
use super::state::Pause;
use super::state::{OrchestratorState, Run, RunState, ScheduleEntry, Worker};
use super::time::MAX_SKEW_MS;
use super::workers::{DriverLock, count_eligible_nodes};

/// A job is *overdue* once it has been due for this long, in ms.
pub(super) const OVERDUE_MS: i64 = 60_000;
/// Time that the driver gets to start a job that nothing holds back any more, in ms.
pub(super) const DISPATCH_MS: i64 = 2 * MAX_SKEW_MS;
/// The status of a job whose windows do not matter.
pub(super) const OPEN: WindowStatus = WindowStatus::Open { until_ms: i64::MAX };
/// Number of nodes that are suggested in place of an unknown one.
const SUGGESTED_NODES_MAX: usize = 3;

/// Why a due job does not start.
#[derive(Clone)]
pub(super) enum Obstacle {
    /// The user has asked for the wait. The outcome is that of [`policy_rejection`].
    Policy(OrchOutcome),
    /// A budget, the workers' capacity or a limit on parallelism, which other runs will free.
    Queue(String),
    Fault(String),
}

/// Formats the end of a wait. Only queries do so.
fn until(_at_ms: i64) -> String {
    #[cfg(feature = "cluster")]
    if let Ok(time) = jiff::Timestamp::from_second(_at_ms.div_euclid(1_000)) {
        return format!(" until {time}");
    }
    String::new()
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Policy(OrchOutcome::Paused { until_ms }) => {
                write!(f, "the schedule is paused{}", until(*until_ms))
            }
            Obstacle::Policy(OrchOutcome::OutsideWindow { until_ms }) => write!(
                f,
                "no window is open{}; only a forced run (--force) starts outside the windows",
                until(*until_ms)
            ),
            Obstacle::Policy(OrchOutcome::Blackout { until_ms }) => {
                write!(f, "a blackout is in effect{}", until(*until_ms))
            }
            Obstacle::Policy(_) => f.write_str("the schedule is disabled"),
            Obstacle::Queue(cause) | Obstacle::Fault(cause) => f.write_str(cause),
        }
    }
}

/// A tick, or a run that waits.
#[derive(Clone, Copy)]
pub(super) struct Job<'a> {
    target: &'a str,
    /// [`Run::manual`] and [`Run::force`].
    flags: (bool, bool),
}

impl<'a> Job<'a> {
    pub(super) fn tick(target: &'a str) -> Job<'a> {
        Job { target, flags: (false, false) }
    }

    pub(super) fn run(run: &'a Run) -> Job<'a> {
        Job { target: &run.target, flags: (run.manual, run.force) }
    }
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

/// What a schedule's assigned runs hold against its other jobs.
struct Load<'a> {
    /// The number of assigned runs of each target that has some.
    running: BTreeMap<&'a str, u32>,
    /// What the budgets and the limit on parallelism hold against any target.
    shared: Option<Obstacle>,
}

/// What matters of the workers of one node.
#[derive(Clone, Copy, Default)]
struct NodeStaff<'a> {
    eligible: Staff,
    /// The newest worker that the ACL permits, whether or not it is eligible. A reason must reveal
    /// nothing about other tenants' workers.
    last_permitted: Option<&'a Worker>,
}

/// Finds the obstacles of one schedule at one time. It computes each fact once, when it is needed.
pub(super) struct StartCheck<'a> {
    pub(super) state: &'a OrchestratorState,
    pub(super) entry: &'a ScheduleEntry,
    /// The ledger clock, in ms.
    pub(super) clock: u64,
    /// Cluster time, in Unix ms.
    pub(super) now_ms: i64,
    pub(super) spent: Work,
    unschedulable: Option<Option<String>>,
    all_staff: Option<Staff>,
    node_staff: BTreeMap<&'a str, NodeStaff<'a>>,
    load: Option<Load<'a>>,
}

/// Says what keeps a permitted worker from running a schedule, as in "it lacks ...".
fn lack(worker: &Worker, schedule: &Schedule) -> Option<String> {
    if let Some((label, value)) = worker.missing_label(schedule) {
        return Some(format!("the label {label}={value}"));
    }
    if worker.version < schedule.lowest_version() {
        return Some(format!("the version {}", schedule.lowest_version()));
    }
    let task = schedule.tasks.iter().find(|task| !worker.handles(task))?;
    Some(format!("a handler for {}", task.kind))
}

impl<'a> StartCheck<'a> {
    pub(super) fn new(state: &'a OrchestratorState, entry: &'a ScheduleEntry, clock: u64) -> Self {
        StartCheck {
            state,
            entry,
            clock,
            now_ms: state.time.at(clock),
            spent: Work::ZERO,
            unschedulable: None,
            all_staff: None,
            node_staff: BTreeMap::new(),
            load: None,
        }
    }

    /// Returns why a job cannot start now, or `None` if only the driver's proposal is missing.
    pub(super) fn obstacle(&mut self, job: Job<'_>, window: WindowStatus) -> Option<Obstacle> {
        if let Some(policy) = self.policy(job, window) {
            return Some(policy);
        }
        let (staff, target) = (self.staff(job.target), job.target);
        let fault = match self.standstill() {
            None if staff.workers == 0 => self.why_unstaffed(target),
            None if staff.in_service == 0 => "every eligible worker is drained".to_owned(),
            None => return self.congestion(target, staff),
            Some(cause) => cause,
        };
        Some(Obstacle::Fault(fault))
    }

    /// Returns the part of [`StartCheck::obstacle`] that the user has asked for.
    pub(super) fn policy(&self, job: Job<'_>, window: WindowStatus) -> Option<Obstacle> {
        let (definition, pause) =
            (&self.entry.definition, self.state.pause(self.entry, self.now_ms));
        policy_rejection(definition, pause, self.now_ms, job.flags, window).map(Obstacle::Policy)
    }

    /// Returns why no schedule can run.
    pub(super) fn standstill(&self) -> Option<String> {
        let reason = match self.state.driver {
            _ if self.state.workers.is_empty() => "no worker is registered",
            DriverLock::Free { since } if self.clock >= since + DISPATCH_MS as u64 => {
                "no node is driving; a worker needs the option `drive`, and a client also the \
                 `schedule` permission on all names"
            }
            _ => return None,
        };
        Some(reason.to_owned())
    }

    /// Returns why none of the workers can execute the schedule, unless there are none.
    pub(super) fn unschedulable(&mut self) -> Option<String> {
        if self.unschedulable.is_none() {
            self.unschedulable = Some(self.search_worker());
        }
        self.unschedulable.clone().flatten()
    }

    fn search_worker(&mut self) -> Option<String> {
        let (workers, schedule) = (&self.state.workers, &*self.entry.definition);
        // The handlers of other tenants' workers must not show in the reason.
        let mut permitted = Vec::new();
        let work = schedule.work_to_match();
        for worker in workers.values() {
            self.spent += work;
            if worker.is_eligible(schedule) {
                return None;
            }
            permitted.extend(worker.may_run(&schedule.id).then_some(worker));
        }
        self.spent += work * (2 * permitted.len());
        let is_unknown = |task: &&Task| !permitted.iter().any(|worker| worker.handles(task));
        let has_handlers = |worker: &&&Worker| schedule.tasks.iter().all(|t| worker.handles(t));
        let nearest = permitted.iter().find(has_handlers).and_then(|w| lack(w, schedule));
        Some(match (schedule.tasks.iter().find(is_unknown), nearest) {
            _ if workers.is_empty() => return None,
            (Some(task), _) if permitted.len() == workers.len() => {
                format!("no worker has a handler for {}", task.kind)
            }
            (Some(task), _) if !permitted.is_empty() => {
                format!("no worker has both a handler for {} and the permission", task.kind)
            }
            (_, Some(lack)) => format!("no worker is eligible; one with the handlers lacks {lack}"),
            _ => "no worker has all the required handlers, labels, version and permission".into(),
        })
    }

    /// Returns why the scope permits no eligible worker for a target.
    fn why_unstaffed(&mut self, target: &str) -> String {
        let (state, definition) = (self.state, &self.entry.definition);
        if !self.entry.is_per_node() {
            let is_unlisted =
                definition.has_targets() && self.entry.listing.nodes(target).is_none();
            let cause = if is_unlisted {
                "the topology has listed no target for it"
            } else {
                "no eligible worker is running"
            };
            return self.unschedulable().unwrap_or_else(|| cause.to_owned());
        }
        if let Some(lack) = self.node(target).last_permitted.and_then(|w| lack(w, definition)) {
            return format!("that node lacks {lack}");
        }
        if self.entry.targets.contains_key(target) {
            return "no worker is running on that node".to_owned();
        }
        let names = state.nodes.keys().filter(|name| self.staff_of_node(name).workers > 0);
        let names = Vec::from_iter(names.take(SUGGESTED_NODES_MAX).map(String::as_str)).join(", ");
        let hint = if names.is_empty() { "" } else { "; its targets include " };
        format!("no running worker has that name{hint}{names}")
    }

    fn congestion(&mut self, target: &str, staff: Staff) -> Option<Obstacle> {
        let active_max = OrchestratorState::max_active_runs(&self.entry.definition);
        let Load { running, shared } = self.load();
        let own_runs = running.get(target).copied().unwrap_or(0);
        if own_runs == 0 && staff.with_capacity + staff.recently_started == 0 {
            let cause = "long runs occupy the whole capacity of every eligible worker";
            return Some(Obstacle::Fault(cause.to_owned()));
        }
        let cause = match shared {
            Some(shared) => return Some(shared.clone()),
            None if own_runs >= active_max => "an earlier run has not ended",
            None if staff.with_capacity == 0 => "every eligible worker is at its capacity",
            None => return None,
        };
        Some(Obstacle::Queue(cause.to_owned()))
    }

    fn load(&mut self) -> &Load<'a> {
        let (state, entry, definition) = (self.state, self.entry, &self.entry.definition);
        self.load.get_or_insert_with(|| {
            self.spent += state.work_to_start(entry);
            let mut running = BTreeMap::new();
            for run in state.assigned_in(entry) {
                *running.entry(run.target.as_str()).or_default() += 1;
            }
            let lacking_budget = definition.budgets.iter().find_map(|(name, amount)| {
                let limit = state.budgets.get(name).map_or(0, |budget| budget.limit);
                (limit < *amount).then(|| {
                    format!("it needs {amount} of the budget {name}, whose limit is {limit}")
                })
            });
            let nodes = || count_eligible_nodes(state.workers.values(), definition);
            let queue = if state.check_parallelism(entry, nodes).is_some() {
                Some("the runs of other targets have reached the limit on parallelism")
            } else {
                // Even free units can be reserved, for a job that waits for any other run.
                (!definition.budgets.is_empty() && !state.leases.is_empty())
                    .then_some("other runs may hold or have reserved its budgets")
            };
            let queue = queue.map(|cause| Obstacle::Queue(cause.to_owned()));
            Load { running, shared: lacking_budget.map(Obstacle::Fault).or(queue) }
        })
    }

    /// Returns the eligible workers that the scope permits for a target.
    fn staff(&mut self, target: &str) -> Staff {
        let (state, entry) = (self.state, self.entry);
        match entry.definition.scope {
            Some(RunScope::EachNode { .. }) => self.staff_of_node(target),
            Some(RunScope::EachTarget { .. }) => {
                let nodes = entry.listing.nodes(target).into_iter().flatten();
                nodes.fold(Staff::default(), |staff, node| staff.plus(&self.staff_of_node(node)))
            }
            Some(RunScope::Singleton) | None => {
                let all = self.all_staff.unwrap_or_else(|| self.count(state.workers.values()));
                *self.all_staff.insert(all)
            }
        }
    }

    fn staff_of_node(&mut self, name: &str) -> Staff {
        self.spent += Work::rows(2);
        self.node(name).eligible
    }

    fn node(&mut self, name: &str) -> NodeStaff<'a> {
        let (state, id) = (self.state, &self.entry.definition.id);
        let Some((name, _)) = state.nodes.get_key_value(name) else { return NodeStaff::default() };
        if let Some(staff) = self.node_staff.get(name.as_str()) {
            return *staff;
        }
        let last_permitted = state.workers_named(name).filter(|worker| worker.may_run(id)).last();
        let staff = NodeStaff { eligible: self.count(state.workers_named(name)), last_permitted };
        self.node_staff.insert(name, staff);
        staff
    }

    fn count(&mut self, workers: impl Iterator<Item = &'a Worker>) -> Staff {
        let definition = &self.entry.definition;
        let workers = workers.inspect(|_| self.spent += definition.work_to_match() + Work::rows(2));
        let eligible = workers.filter(|worker| worker.is_eligible(definition));
        eligible.fold(Staff::default(), |staff, worker| staff.plus(&Staff::of(worker, self.clock)))
    }

    /// Returns why a run has not started, or `None` if only the driver's proposal is missing.
    pub(super) fn obstacle_of_run(&mut self, run: &Run, window: WindowStatus) -> Option<Obstacle> {
        let obstacle = self.obstacle(Job::run(run), window);
        let has_tried_all = run.tried_workers.len() >= self.staff(&run.target).workers;
        let declined = run.declined_since.map(|_| Obstacle::Fault(run.reason.clone()));
        match obstacle {
            Some(Obstacle::Policy(_)) => obstacle,
            _ if run.state != RunState::Due => declined,
            // Runs that keep being declined take turns in a slot, which must not hide their cause.
            Some(Obstacle::Queue(_)) => declined.filter(|_| has_tried_all).or(obstacle),
            _ => obstacle.or(declined),
        }
    }

    /// Returns what keeps a waiting run from starting, unless that is a policy or a queue.
    pub(super) fn fault_of_run(&mut self, id: u64) -> Option<String> {
        let run = self.state.runs.get(&id).filter(|run| run.state == RunState::Due)?;
        let Obstacle::Fault(cause) = self.obstacle_of_run(run, OPEN)? else { return None };
        Some(cause)
    }

    /// Returns why the ticks of a target up to `tick_ms` have been missed, and whether the user has
    /// asked for that. A driver gives a tick up as soon as it can no longer start, so the obstacle
    /// is still there. Only a pause or the lack of a driver delays that.
    pub(super) fn cause_of_miss(&mut self, target: &str, tick_ms: i64) -> (String, bool) {
        let enrolled_ms = self.entry.targets.get(target).and_then(|record| record.enrolled_ms);
        if enrolled_ms >= Some(tick_ms) {
            return ("that node was no target yet".to_owned(), true);
        }
        let obstacle = self.obstacle(Job::tick(target), OPEN);
        let has_just_ended = |at_ms: i64| self.now_ms.saturating_sub(at_ms) < DISPATCH_MS;
        let was_paused = self.state.paused_until(self.entry).is_some_and(|end_ms| {
            tick_ms <= end_ms && (has_just_ended(end_ms) || obstacle.is_none())
        });
        let had_no_driver =
            self.state.driver_since_ms.is_some_and(|ms| tick_ms < ms && has_just_ended(ms));
        let (cause, is_intended) = match obstacle {
            _ if was_paused => ("the schedule was paused", true),
            Some(Obstacle::Policy(_)) => ("the schedule is paused or disabled", true),
            Some(Obstacle::Fault(cause)) => return (cause, false),
            _ if had_no_driver => ("no worker was running, or none was driving", false),
            Some(Obstacle::Queue(cause)) => return (cause, false),
            None => ("the cause has passed; the cluster or the driver may have stalled", false),
        };
        (cause.to_owned(), is_intended)
    }
}

/// Returns the first tick after `after_ms` that neither the windows nor `pause` will keep from
/// starting, in Unix ms. Whether the schedule is enabled is left to the caller.
#[cfg(feature = "cluster")]
pub fn next_start(
    schedule: &Schedule,
    calendar: &Calendar,
    pause: Option<&Pause>,
    mut after_ms: i64,
) -> Option<i64> {
    // Each round skips one closed period. A valid schedule has ticks within its windows.
    const CLOSED_PERIODS_MAX: usize = 400;
    for _ in 0..CLOSED_PERIODS_MAX {
        let tick_ms = calendar.next(after_ms)?;
        let start_ms = calendar.jittered_start(&schedule.id, "", tick_ms);
        let window = calendar.window_status(start_ms);
        let Some(
            OrchOutcome::Paused { until_ms }
            | OrchOutcome::OutsideWindow { until_ms }
            | OrchOutcome::Blackout { until_ms },
        ) = policy_rejection(schedule, pause, start_ms, (true, false), window)
        else {
            return Some(tick_ms);
        };
        // Its jitter can delay the last tick of a closed period beyond that period.
        let last_closed_ms = calendar.latest(until_ms - 1).filter(|_| until_ms != i64::MAX)?;
        after_ms = tick_ms.max(last_closed_ms - 1);
    }
    None
}
