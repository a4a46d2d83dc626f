//! The rule for the health of schedules. Every report of it derives from [`ScheduleProblem`]s.
//!
//! Only queries evaluate the rule, so it may depend on this member's time zone data.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::base::CollectTree;
use crate::base::tagged::{Decode, Encode};

#[cfg(feature = "cluster")]
use super::calendar::Calendar;
use super::cost::Work;
use super::obstacle::{DISPATCH_MS, Job, OPEN, OVERDUE_MS, Obstacle, StartCheck};
use super::op::WindowStatus;
use super::schedule::RunScope;
#[cfg(feature = "cluster")]
use super::schedule::Schedule;
use super::state::{DISPLACED_TICKS_MAX, HistoryRecord, Run, RunState};
use super::status::STATUS_ITEMS_MAX;

/// The kind of a [`ScheduleProblem`]. Each has its own alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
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

impl<'a> StartCheck<'a> {
    /// Returns the schedule's problems: at most one per target and kind, and 1,000 in all.
    pub(super) fn problems(&mut self) -> Vec<ScheduleProblem> {
        if self.policy(Job::tick(""), OPEN).is_some() {
            return Vec::new();
        }
        self.spent += (self.entry.work_on_runs() + self.entry.work_on_targets()) * 4;
        let mut problems = self.past_problems();
        if let Some(reason) = self.standstill().or_else(|| self.idleness()) {
            problems.push(ScheduleProblem::new("", ProblemKind::Missed, reason));
        } else {
            problems.extend(self.overdue_ticks());
            problems.extend(self.problems_of_runs());
        }
        // What keeps a job from starting now replaces what did so before, but hides no failure.
        let latest = problems.into_iter().map(|p| ((p.target.clone(), p.kind), p));
        latest.collect_tree::<BTreeMap<_, _>>().into_values().take(STATUS_ITEMS_MAX).collect()
    }

    fn past_problems(&self) -> Vec<ScheduleProblem> {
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
        problems
    }

    /// Returns the latest record of each target and final state, other than a success.
    fn recorded_failures(&self) -> BTreeMap<(&'a str, u8), &'a HistoryRecord> {
        let failures = self.entry.history.iter().filter(|r| r.state != RunState::Succeeded);
        failures.map(|record| ((record.target.as_str(), record.state as u8), record)).collect_tree()
    }

    fn runs(&self) -> impl Iterator<Item = &'a Run> + use<'a> {
        self.state.runs_in(self.entry)
    }

    /// Returns why no target of this schedule can run, whether or not a tick is due.
    fn idleness(&mut self) -> Option<String> {
        if let Some(upto_ms) = self.state.future_watermark(self.entry, self.clock) {
            return Some(format!(
                "it is idle for {} s: a wall clock ran ahead, so the ticks in that period were \
                 already started or skipped; reset the schedule to run them on time",
                upto_ms.saturating_sub(self.now_ms) / 1_000
            ));
        }
        self.unschedulable()
    }

    fn problems_of_runs(&mut self) -> Vec<ScheduleProblem> {
        let mut is_open = None;
        let runs = self.runs();
        let problem = |run: &'a Run| {
            let (id, target) = (run.id, run.target.as_str());
            let is_waiting = run.state == RunState::Due || run.declined_since.is_some();
            let waited_ms = self.clock.saturating_sub(run.declined_since.unwrap_or(run.until));
            let is_overdue = waited_ms >= OVERDUE_MS as u64
                && (run.force || *is_open.get_or_insert_with(|| self.is_window_open()));
            let has_displaced = run.skipped_ticks >= DISPLACED_TICKS_MAX;
            if is_waiting && (is_overdue || has_displaced) {
                let obstacle = self.obstacle_of_run(run, OPEN);
                if let Some(cause) = self.fault(obstacle) {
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
                self.spent += state.work_to_choose_worker(&self.entry.definition);
                self.spent += Work::rows(4 * state.nodes.len());
                state.target_nodes(self.entry, self.entry.targets.keys().chain(state.nodes.keys()))
            }
            Some(RunScope::EachTarget { .. }) => {
                known.filter(|(name, _)| self.entry.listing.nodes(name).is_some()).collect_tree()
            }
            Some(RunScope::Singleton) | None => BTreeMap::new(),
        };
        if targets.is_empty() { BTreeMap::from([("", created_ms)]) } else { targets }
    }

    /// Returns what is wrong with an overdue job. Without an obstacle that is the driver, unless an
    /// obstacle may just have gone.
    fn fault(&self, obstacle: Option<Obstacle>) -> Option<String> {
        match obstacle {
            Some(Obstacle::Fault(cause)) => return Some(cause),
            Some(Obstacle::Policy(_) | Obstacle::Queue(_)) => return None,
            None => {}
        }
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
impl StartCheck<'_> {
    fn calendar(&mut self) -> Option<Calendar> {
        let definition = &self.entry.definition;
        let windows = definition.windows.len() + definition.blackouts.len();
        self.spent += Work::rows(if windows == 0 { 10 } else { 200 + 10 * windows });
        if !definition.cron.is_empty() {
            self.spent += CRON_STEP + Work::rows(3 * definition.cron.len());
        }
        Calendar::new(definition).ok()
    }

    /// Returns whether the schedule has existed long enough for a tick to be overdue.
    fn has_had_tick(&mut self) -> bool {
        let definition = &self.entry.definition;
        let Some(calendar) = &self.calendar() else { return false };
        let mut ticks = TickSearch::new(calendar, definition);
        let first_ms = ticks.next(self.entry.created_ms);
        self.spent += ticks.spent;
        first_ms <= self.now_ms.saturating_sub(OVERDUE_MS)
    }

    /// Returns what the schedule's windows and blackouts allow now.
    pub(super) fn window(&mut self) -> WindowStatus {
        let definition = &self.entry.definition;
        if definition.windows.is_empty() && definition.blackouts.is_empty() {
            return OPEN;
        }
        self.calendar().map_or(OPEN, |calendar| calendar.window_status(self.now_ms))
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
            let obstacle = self.obstacle(Job::tick(target), OPEN);
            let next = &mut |after_ms| Some(ticks.next(after_ms));
            if let Some(cause) = self.fault(obstacle)
                && calendar.has_start_among(next, [&definition.id, target], upto_ms, due_ms)
            {
                let reason = format!("a due tick cannot start: {cause}");
                problems.push(ScheduleProblem::new(target, ProblemKind::Missed, reason));
            }
        }
        self.spent += ticks.spent;
        problems
    }
}

/// The minimal library has no calendar, and no orchestrator that could define a schedule.
#[cfg(not(feature = "cluster"))]
impl StartCheck<'_> {
    fn has_had_tick(&mut self) -> bool {
        false
    }

    pub(super) fn window(&mut self) -> WindowStatus {
        OPEN
    }

    fn is_window_open(&mut self) -> bool {
        true
    }

    fn overdue_targets(&mut self, _: Vec<(i64, &str)>) -> Vec<ScheduleProblem> {
        Vec::new()
    }
}
