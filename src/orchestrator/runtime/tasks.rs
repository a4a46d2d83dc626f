//! The tasks of one attempt: which of them run, which wait for a retry, and what the ledger has
//! yet to hear of them.

use std::sync::Arc;

use super::attempt::Now;
use super::context::TaskResult;
use super::lease::LeaseTerm;
use super::phase::{RequestState, RunOutcome, RunProgress, Stop, hand_back};
use crate::base::clock::NS_PER_MS;
use crate::ledger::schedules::{
    AttemptOutcome, RunReport, Schedule, TaskRecord, TaskReport, WindowClosePolicy,
    truncate_message,
};
use crate::orchestrator::planner::dag::{
    DagDecision, TaskStage, advance, backoff_ms, should_retry,
};

#[derive(Default)]
struct TaskProgress {
    report: TaskReport,
    /// The value of [`AttemptTasks::changes`] after the latest change of `report`; 0 for none.
    changed: u64,
    /// Earliest time of the next try after a failure, in BOOTTIME ns.
    retry_ns: Option<u64>,
    /// Start of the current try, in BOOTTIME ns.
    started_ns: u64,
    checkpoint: Vec<u8>,
    /// Set from the end of the task until the ledger has answered its result.
    result_request: Option<RequestState>,
}

/// One call of a task's handler.
#[derive(Clone, Copy)]
pub(super) struct TaskTry {
    /// Index of the task in its schedule.
    pub(super) task: usize,
    pub(super) number: u32,
    /// The term of the lease in which the try started.
    pub(super) term: LeaseTerm,
}

pub(super) struct AttemptTasks {
    schedule: Arc<Schedule>,
    stages: Vec<TaskStage>,
    tasks: Vec<TaskProgress>,
    /// Error message of the first failed task.
    message: String,
    /// Number of changes to the tasks' reports.
    changes: u64,
    /// How many of them the ledger has acknowledged.
    acknowledged: u64,
}

impl AttemptTasks {
    /// `records` are what earlier attempts have left.
    pub(super) fn new(schedule: Arc<Schedule>, records: Vec<TaskRecord>) -> AttemptTasks {
        let stage = |record: &TaskRecord| {
            if record.ended == Some(true) { TaskStage::Finished(true) } else { TaskStage::Waiting }
        };
        let progress = |record: TaskRecord| TaskProgress {
            checkpoint: record.checkpoint,
            ..TaskProgress::default()
        };
        AttemptTasks {
            schedule,
            stages: records.iter().map(stage).collect(),
            tasks: records.into_iter().map(progress).collect(),
            message: String::new(),
            changes: 0,
            acknowledged: 0,
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.stages.len(), self.schedule.tasks.len(), "each task has a stage");
        assert!(self.acknowledged <= self.changes, "an acknowledgement answers a report");
        for (task, stage) in self.tasks.iter().zip(&self.stages) {
            assert_eq!(
                task.changed > 0,
                task.report.tries > 0,
                "a report begins with the first try"
            );
            let has_failed_try = *stage == TaskStage::Waiting && task.report.tries > 0;
            assert_eq!(task.retry_ns.is_some(), has_failed_try, "a failed try has a backoff");
            assert!(
                *stage != TaskStage::Running || task.report.tries > 0,
                "a running task has a try"
            );
            let has_ended = matches!(stage, TaskStage::Finished(_)) && task.report.tries > 0;
            assert!(task.result_request.is_none() || has_ended, "a result follows the last try");
        }
    }

    /// Returns whether a handler has been called.
    pub(super) fn has_started(&self) -> bool {
        self.tasks.iter().any(|task| task.report.tries > 0)
    }

    /// Returns whether a handler has yet to return.
    pub(super) fn is_running(&self) -> bool {
        self.stages.contains(&TaskStage::Running)
    }

    pub(super) fn has_failure(&self) -> bool {
        self.stages.contains(&TaskStage::Finished(false))
    }

    pub(super) fn has_unrecorded_result(&self) -> bool {
        self.tasks.iter().any(|task| task.result_request.is_some())
    }

    /// Returns the time until a running try exceeds its time limit, in ns.
    pub(super) fn time_left_ns(&self, now_ns: u64) -> u64 {
        let time_left = |(at, task): (usize, &TaskProgress)| {
            let limit_ns = self.schedule.tasks[at].max_runtime_ms.saturating_mul(NS_PER_MS);
            (limit_ns != 0 && self.stages[at] == TaskStage::Running)
                .then(|| limit_ns.saturating_sub(now_ns.saturating_sub(task.started_ns)))
        };
        self.tasks.iter().enumerate().filter_map(time_left).min().unwrap_or(u64::MAX)
    }

    /// Marks a task as running. Returns its try, and its latest checkpoint.
    pub(super) fn begin_try(
        &mut self,
        task: usize,
        term: LeaseTerm,
        now: Now,
    ) -> (TaskTry, Vec<u8>) {
        let report = self.report_mut(task);
        if report.tries == 0 {
            report.started_ms = now.cluster_ms;
        }
        report.tries += 1;
        let state = &mut self.tasks[task];
        (state.retry_ns, state.started_ns) = (None, now.local.boottime_ns);
        self.stages[task] = TaskStage::Running;
        (TaskTry { task, number: state.report.tries, term }, state.checkpoint.clone())
    }

    /// Records the result of a try. `jitter` is a random number for the backoff, or `None` if the
    /// attempt allows no retry. Returns whether the task will be tried again.
    pub(super) fn end_try(
        &mut self,
        task: usize,
        result: &TaskResult,
        jitter: Option<u64>,
        now: Now,
    ) -> bool {
        self.report_mut(task).error = result.as_ref().err().map(|error| truncate_message(error));
        let (definition, state) = (&self.schedule.tasks[task], &mut self.tasks[task]);
        if let (Err(message), Some(jitter)) = (result, jitter)
            && should_retry(definition, state.report.tries, message)
        {
            let backoff_ns = backoff_ms(definition, state.report.tries, jitter) * NS_PER_MS;
            state.retry_ns = Some(now.local.boottime_ns + backoff_ns);
            self.stages[task] = TaskStage::Waiting;
            return true;
        }
        self.stages[task] = TaskStage::Finished(result.is_ok());
        state.report.ended_ms = Some(now.cluster_ms.max(state.report.started_ms));
        if let Err(message) = result
            && self.message.is_empty()
        {
            self.message = format!("{}: {message}", definition.name());
        }
        // For a single-task run, the attempt's outcome already carries the result.
        if self.stages.len() > 1 {
            state.result_request = Some(RequestState::Unsent);
        }
        false
    }

    fn report_mut(&mut self, task: usize) -> &mut TaskReport {
        self.changes += 1;
        self.tasks[task].changed = self.changes;
        &mut self.tasks[task].report
    }

    /// Replaces the note of a task that has started. An empty text removes it.
    pub(super) fn set_note(&mut self, task: usize, text: &str) {
        let note = (!text.is_empty()).then(|| truncate_message(text));
        if self.tasks[task].report.note != note {
            self.report_mut(task).note = note;
        }
    }

    /// Returns the number of changes that a report would now cover.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the tasks that have changed since the last acknowledged report. The last report has
    /// all that have started, because the ledger may have had no room for an earlier one.
    pub(super) fn report(&self, is_last: bool) -> Option<RunReport> {
        let known = if is_last { 0 } else { self.acknowledged };
        let changed = (0..).zip(&self.tasks).filter(|(_, task)| task.changed > known);
        let tasks = Vec::from_iter(changed.map(|(index, task)| (index, task.report.clone())));
        (!tasks.is_empty()).then_some(RunReport { number: self.changes, tasks })
    }

    pub(super) fn acknowledge(&mut self, changes: u64) {
        self.acknowledged = self.acknowledged.max(changes);
    }

    /// Keeps a saved checkpoint for the task's next try.
    pub(super) fn set_checkpoint(&mut self, task: usize, data: &[u8]) {
        self.tasks[task].checkpoint = data.to_vec();
    }

    /// Returns the tasks whose results must be sent now, each with whether it has succeeded, and
    /// the time until the next one needs attention, in ns.
    pub(super) fn take_due_results(&mut self, now_ns: u64) -> (Vec<(usize, bool)>, u64) {
        let (mut due, mut next_ns) = (Vec::new(), u64::MAX);
        for (task, progress) in self.tasks.iter_mut().enumerate() {
            let Some(request) = &mut progress.result_request else { continue };
            match request.wait_ns(now_ns) {
                Some(wait_ns) => next_ns = next_ns.min(wait_ns),
                None => {
                    *request = RequestState::InFlight;
                    due.push((task, self.stages[task] == TaskStage::Finished(true)));
                }
            }
        }
        (due, next_ns)
    }

    /// Records the end of a request with a task's result. `retry` is `None` if that was the last.
    pub(super) fn set_result_request(&mut self, task: usize, retry: Option<RequestState>) {
        self.tasks[task].result_request = retry;
    }

    /// Advances the dependency graph of the run's tasks. `limit_ns` is the time until the next time
    /// limit expires.
    pub(super) fn progress(&mut self, stop: Stop, limit_ns: u64, now_ns: u64) -> RunProgress {
        let mut ready = match advance(&self.schedule, &mut self.stages, stop != Stop::No) {
            DagDecision::Finished(ok) => return RunProgress::Finished(self.outcome(stop, ok)),
            DagDecision::Start(tasks) => tasks,
        };
        ready.retain(|task| self.tasks[*task].retry_ns.is_none_or(|at| at <= now_ns));
        let backoffs = self.tasks.iter().enumerate().filter(|(at, _)| !ready.contains(at));
        let next_retry_ns = backoffs
            .filter_map(|(_, task)| task.retry_ns)
            .filter(|at| *at > now_ns)
            .map(|at| at - now_ns)
            .min();
        RunProgress::Unfinished { ready, next_ns: limit_ns.min(next_retry_ns.unwrap_or(u64::MAX)) }
    }

    /// Returns the attempt's outcome once no task is running and none will start.
    fn outcome(&self, stop: Stop, ok: bool) -> RunOutcome {
        let is_between_tasks = (self.tasks.iter().zip(&self.stages))
            .all(|(task, stage)| task.report.tries == 0 || *stage == TaskStage::Finished(true));
        let end = match stop {
            _ if ok => AttemptOutcome::Succeeded,
            Stop::Closing | Stop::Lost if is_between_tasks => return hand_back(stop),
            Stop::Closing => AttemptOutcome::Interrupted,
            Stop::Cancelled => AttemptOutcome::Cancelled,
            Stop::TimedOut => AttemptOutcome::TimedOut,
            Stop::WindowClosed
                if self.schedule.on_window_close == WindowClosePolicy::Checkpoint =>
            {
                AttemptOutcome::WindowClosed
            }
            Stop::WindowClosed => AttemptOutcome::Cancelled,
            Stop::No | Stop::Halted | Stop::Lost => AttemptOutcome::Failed,
        };
        let reason = if ok { "" } else { stop.as_str() };
        let message = if self.message.is_empty() { reason } else { &self.message };
        RunOutcome { end, message: message.to_owned() }
    }
}
