//! What the operations and queries of the orchestrator (the job scheduler) cost.
//!
//! The same estimates end a page, end a batch of the backlog, and tell the leader what an operation
//! will cost. Those that end a batch determine the replicated state, so a change of them is a
//! change of a rule; see CONTRIBUTING.md.

use std::ops::{Add, AddAssign, Mul};
use std::time::Duration;

use crate::base::SessionId;

use super::super::params::Params;
use super::listing::count_names;
use super::op::OrchOp;
use super::schedule::{RunScope, Schedule, TASKS_MAX};
use super::state::{OrchestratorState, ScheduleEntry, TARGETS_MAX};
use super::targets::TARGET_RECORDS_MAX;
use super::workers::NAMES_MAX;

/// An estimate of processor time in an optimized build, in ns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Work(u64);

impl Work {
    pub(super) const ZERO: Work = Work(0);
    /// The work at which a batch of expired leases, or of one kind of backlog, ends.
    pub(super) const BATCH: Work = Work::micros(500);
    /// The work of each kind of backlog that an operation does itself.
    pub(super) const FIRST_BATCH: Work = Work::micros(60);
    /// The work at which a page ends.
    pub(super) const PAGE: Work = Work::micros(2_000);
    /// An operation on a small schedule, with its quota, its events and its history record.
    const OPERATION: Work = Work::micros(20);
    /// The search for a tick with which the leader validates a cron expression.
    const CALENDAR: Work = Work::micros(500);
    /// To make room for a record in a full history, and to deliver it as a failure.
    const RECORD: Work = Work::micros(20);
    /// The end of a run of a small schedule.
    const RUN: Work = Work::micros(6);

    pub(super) const fn micros(micros: u64) -> Work {
        Work(micros * 1_000)
    }

    /// Returns the work to find, copy or free `count` rows or strings.
    pub(super) const fn rows(count: usize) -> Work {
        Work(count as u64 * 100)
    }

    /// Returns the work to copy or compare `count` bytes.
    const fn bytes(count: usize) -> Work {
        Work(count as u64 / 8)
    }

    pub(super) fn scaled(self, params: &Params) -> Work {
        Work(params.scale(self.into()).as_nanos() as u64)
    }

    pub(super) fn saturating_sub(self, other: Work) -> Work {
        Work(self.0.saturating_sub(other.0))
    }
}

impl From<Work> for Duration {
    fn from(work: Work) -> Duration {
        Duration::from_nanos(work.0)
    }
}

impl Add for Work {
    type Output = Work;

    fn add(self, other: Work) -> Work {
        Work(self.0 + other.0)
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Work) {
        self.0 += other.0;
    }
}

impl Mul<usize> for Work {
    type Output = Work;

    fn mul(self, count: usize) -> Work {
        Work(self.0 * count as u64)
    }
}

impl Schedule {
    /// Returns the work to copy, compare or measure the definition, or to derive its tasks' states.
    pub(super) fn work(&self) -> Work {
        let windows = self.windows.len() + self.blackouts.len() + self.throttle_windows.len();
        let maps = self.attributes.len() + self.requires.len() + self.budgets.len();
        self.tasks.iter().fold(Work::rows(4 + windows + 2 * maps), |work, task| {
            let rows = 6 + 2 * task.after.len() + task.retry_on.len();
            work + Work::rows(rows) + Work::bytes(self.params_of(task).len())
        })
    }

    /// Returns the work to decide whether one worker is eligible.
    pub(super) fn work_to_match(&self) -> Work {
        Work::rows(1 + self.tasks.len() + self.requires.len())
    }
}

impl ScheduleEntry {
    /// Returns the work to visit each active run and buffered tick.
    pub(super) fn work_on_runs(&self) -> Work {
        Work::rows(self.active.len() + self.buffer.len() / 2)
    }

    /// Returns the work to visit each target, watermark and history record.
    pub(super) fn work_on_targets(&self) -> Work {
        Work::rows(self.targets.len() + self.watermarks.len() + self.history.len())
    }

    /// Returns the work to evict another target for `target`, if the schedule has too many.
    fn work_to_admit(&self, target: &str) -> Work {
        let lacks_record =
            self.targets.len() >= TARGET_RECORDS_MAX && !self.targets.contains_key(target);
        let lacks_watermark =
            self.watermarks.len() >= TARGETS_MAX && !self.watermarks.contains_key(target);
        if lacks_record || lacks_watermark { self.work_on_targets() } else { Work::ZERO }
    }
}

impl OrchestratorState {
    /// Returns an upper bound of the work to apply an operation, alone or in a catalog batch.
    pub(super) fn estimate(&self, op: &OrchOp) -> Work {
        let of = |id: &str, work: &dyn Fn(&ScheduleEntry) -> Work| {
            self.schedules.get(id).map_or(Work::ZERO, work)
        };
        let work = match op {
            OrchOp::Define { schedule, .. } => {
                let validation = if schedule.cron.is_empty() { Work::ZERO } else { Work::CALENDAR };
                validation + schedule.work() * 4 + self.work_on_rows(op)
            }
            OrchOp::Remove { .. } => self.work_on_rows(op),
            OrchOp::Join { spec, .. } => {
                let names = if self.first_seen.len() < NAMES_MAX { 0 } else { 2 * NAMES_MAX };
                let items = 4 * (spec.kinds.len() + spec.labels.len());
                Work::micros(100) + Work::rows(items + 8 * self.workers.len() + names)
            }
            OrchOp::Leave => Work::micros(50),
            OrchOp::Claim(claim) => of(&claim.schedule, &|entry| {
                self.work_to_start(entry) + self.work_to_end_in(entry, &claim.target)
            }),
            OrchOp::Skip { schedule, target, .. } => of(schedule, &|entry| {
                let nodes = entry.listing.nodes(target).map_or(0, Vec::len);
                let search =
                    self.work_to_choose_worker(&entry.definition) * 3 + Work::rows(4 * nodes);
                entry.work_to_admit(target) + self.work_to_start(entry) + search + Work::RECORD
            }),
            OrchOp::Trigger { schedule, key, .. } => of(schedule, &|entry| {
                let searches = if key.is_empty() { 0 } else { 2 };
                entry.definition.work() * 3 + entry.work_on_runs() * searches
            }),
            OrchOp::Assign { run, .. } => {
                let start = |id| of(id, &|entry| self.work_to_start(entry));
                self.work_to_end(*run)
                    + self.runs.get(run).map_or(Work::ZERO, |r| start(&r.schedule))
            }
            OrchOp::Finish { run, .. } | OrchOp::Cancel { run, .. } => {
                self.work_to_end(*run) + Work::RECORD
            }
            OrchOp::Checkpoint { data, .. } => Work::bytes(data.len()),
            OrchOp::Reset { schedule } => {
                schedule.as_ref().map_or(Work::ZERO, |id| of(id, &|e| e.work_on_targets() * 4))
            }
            OrchOp::RequestTargets { schedule } => {
                of(schedule, &|entry| self.work_to_choose_worker(&entry.definition))
            }
            OrchOp::ListTargets { schedule, targets } => {
                let old = |entry: &ScheduleEntry| {
                    Work::rows(entry.listing.names as usize + 2 * entry.targets.len())
                };
                Work::rows(count_names(targets) + 6 * targets.len()) + of(schedule, &old)
            }
            // It reads the ACL.
            OrchOp::Time { .. } => Work::micros(30),
            OrchOp::Renew { .. }
            | OrchOp::FinishTask { .. }
            | OrchOp::FailListing { .. }
            | OrchOp::Pause { .. }
            | OrchOp::Unpause { .. }
            | OrchOp::Budget { .. } => Work::ZERO,
        };
        let backlog = if op.may_leave_backlog() { Work::FIRST_BATCH * 4 } else { Work::ZERO };
        // The operations in flight may enlarge the schedule before this one is applied. The
        // operations that any client can send in bulk allow for that.
        let growth = match op {
            OrchOp::Reset { .. } => Work::micros(1_000),
            OrchOp::Trigger { .. } | OrchOp::Cancel { .. } => Work::micros(100),
            _ => Work::ZERO,
        };
        let report = op.report().map_or(0, |(_, report)| TASKS_MAX + 16 * report.tasks.len());
        Work::OPERATION + work + Work::rows(report) + backlog + growth
    }

    /// Returns the work to remove a session's worker and clock report.
    pub(super) fn work_to_remove(&self, session: SessionId) -> Work {
        match self.workers.get(&session.0) {
            Some(worker) => Work::rows(40 + (worker.kinds.len() + 2 * worker.labels.len()) / 2),
            None => Work::rows(if self.time.reports.contains_key(&session.0) { 20 } else { 0 }),
        }
    }

    /// Returns the work that a definition or a removal does on the schedule's existing rows.
    pub(super) fn work_on_rows(&self, op: &OrchOp) -> Work {
        let (id, new) = match op {
            OrchOp::Define { schedule, .. } => (&schedule.id, Some(schedule)),
            OrchOp::Remove { schedule, .. } => (schedule, None),
            _ => return Work::ZERO,
        };
        let Some(entry) = self.schedules.get(id) else {
            return Work::rows(8 * self.stopping.get(id).map_or(0, |runs| runs.len()));
        };
        let tasks: usize = entry.history.iter().map(|record| record.tasks.len()).sum();
        let mut work = entry.definition.work() * 2 + entry.work_on_runs() * 6;
        work += entry.work_on_targets() * 2 + Work::rows(entry.listing.names as usize + tasks / 2);
        if let Some(new) = new.filter(|_| entry.is_per_node()) {
            work += new.work_to_match() * self.workers.len();
        }
        work
    }

    pub(super) fn work_to_choose_worker(&self, schedule: &Schedule) -> Work {
        Work::rows(20) + schedule.work_to_match() * self.workers.len()
    }

    pub(super) fn work_to_start(&self, entry: &ScheduleEntry) -> Work {
        let work = entry.definition.work() + entry.work_on_runs() * 2;
        match entry.definition.scope {
            Some(RunScope::EachNode { max_parallel_percent: 1.., .. }) => {
                work + self.work_to_choose_worker(&entry.definition)
                    + Work::rows(self.workers.len())
            }
            _ => work,
        }
    }

    /// Returns the work to finish, requeue or review a run.
    pub(super) fn work_to_end(&self, run: u64) -> Work {
        let Some(run) = self.runs.get(&run) else { return Work::RUN };
        let checkpoints = run.tasks.iter().map(|task| task.checkpoint.len()).sum();
        let work = Work::RUN + run.definition.work() * 2 + Work::bytes(checkpoints);
        let work = work + Work::rows(run.tried_workers.len());
        let Some(entry) = self.schedules.get(&run.schedule) else { return work };
        // The end of an attempt may show that the schedule excludes the run's node.
        let may_forget = entry.is_per_node() && run.is_assigned();
        let forgetting = if may_forget { entry.work_on_runs() * 3 } else { Work::ZERO };
        work + forgetting + self.work_to_end_in(entry, &run.target)
    }

    /// Returns the part of that work that depends on the run's schedule.
    fn work_to_end_in(&self, entry: &ScheduleEntry, target: &str) -> Work {
        let processes = self.nodes.get(target).filter(|_| entry.is_per_node());
        entry.definition.work() * 2
            + entry.definition.work_to_match() * processes.map_or(0, |sessions| sessions.len())
            + entry.work_to_admit(target)
            + Work::rows(entry.buffer.len() / 4)
    }
}
