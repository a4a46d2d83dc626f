//! [`TaskContext`]: a handler's access to its parameters, lease, checkpoint and stop signal.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::OrchestratorCore;
use super::attempt::{Assignment, Attempt, Now};
use super::pacing::Pace;
use super::phase::Stop;
use super::tasks::TaskTry;
use super::worker::SharedWorker;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status, Token};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{CHECKPOINT_MAX, FailureNotice, OrchOp, OrchOutcome, Throttle};

/// Result of a task: success, or a human-readable error message.
pub type TaskResult = std::result::Result<(), String>;

/// Context of one try (one handler invocation) of a task. Thread-safe; clones refer to the same
/// try.
///
/// The try fails if the last clone is dropped without a call to [`TaskContext::finish`].
#[derive(Clone)]
pub struct TaskContext(Arc<OpenTry>);

struct OpenTry {
    assignment: Arc<Assignment>,
    call: TaskTry,
    worker: Arc<SharedWorker>,
    core: Weak<OrchestratorCore>,
    /// It is never locked together with the worker's state.
    own: Mutex<HandlerData>,
}

/// What belongs to a handler alone, and stays readable after its attempt is gone.
struct HandlerData {
    checkpoint: Vec<u8>,
    pace: Pace,
    /// Set by the handler's result, to the stop reason at that time.
    final_stop: Option<Stop>,
}

impl Drop for OpenTry {
    fn drop(&mut self) {
        self.finish(Err("the handler dropped its task context without a result".to_owned()));
    }
}

impl OpenTry {
    fn with_attempt<R>(&self, change: impl FnOnce(&mut Attempt, Now) -> R) -> Option<R> {
        self.worker.with_attempt(self.assignment.id(), change)
    }

    fn finish(&self, result: TaskResult) {
        let Some(stop) = self.with_attempt(|attempt, _| attempt.stop()) else { return };
        {
            let mut own = lock(&self.own);
            if own.final_stop.is_some() {
                return;
            }
            own.final_stop = Some(stop);
        }
        let core = self.core.upgrade();
        let random = core.as_ref().filter(|_| result.is_err()).map_or(0, |core| core.random());
        let end = |attempt: &mut Attempt, now| attempt.end_try(self.call, &result, random, now);
        if let (Some(true), Err(message)) = (self.with_attempt(end), &result) {
            let (schedule, tries) = (&self.assignment.schedule, self.call.number);
            let task = schedule.tasks[self.call.task].name();
            tracing::info!(schedule = schedule.id, task, tries, message, "retrying a failed task");
        }
        if let Some(core) = core {
            core.wake.raise();
        }
    }
}

impl std::fmt::Debug for TaskContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TaskContext")
            .field("key", &self.idempotency_key())
            .field("kind", &self.kind())
            .finish_non_exhaustive()
    }
}

impl TaskContext {
    pub(super) fn new(
        assignment: Arc<Assignment>,
        call: TaskTry,
        checkpoint: Vec<u8>,
        core: &Arc<OrchestratorCore>,
    ) -> TaskContext {
        let pace = Pace::new(core.now().boottime_ns);
        TaskContext(Arc::new(OpenTry {
            assignment,
            call,
            worker: core.worker.clone(),
            core: Arc::downgrade(core),
            own: Mutex::new(HandlerData { checkpoint, pace, final_stop: None }),
        }))
    }

    fn core(&self) -> Result<Arc<OrchestratorCore>> {
        self.0
            .core
            .upgrade()
            .ok_or_else(|| Error::new(Status::Closed, "the orchestrator is closed"))
    }

    /// Returns the run ID.
    pub fn run(&self) -> u64 {
        self.0.assignment.run
    }

    /// Returns the schedule ID.
    pub fn schedule(&self) -> &str {
        &self.0.assignment.schedule.id
    }

    /// Returns the run's target: this node's name, or a name from the host's target list (see
    /// `Orchestrator::set_topology`). Empty if the schedule has no targets.
    pub fn target(&self) -> &str {
        &self.0.assignment.target
    }

    /// Returns the task kind.
    pub fn kind(&self) -> &str {
        &self.0.assignment.schedule.tasks[self.0.call.task].kind
    }

    /// Returns the task's name within the schedule.
    pub fn task(&self) -> &str {
        self.0.assignment.schedule.tasks[self.0.call.task].name()
    }

    /// Returns the run's tick, in Unix ms: the time for which the run was scheduled, however late
    /// it actually started.
    pub fn tick_ms(&self) -> i64 {
        self.0.assignment.tick_ms
    }

    /// Returns the attempt number, starting at 1. A higher number means that an earlier attempt was
    /// lost or postponed.
    pub fn attempt(&self) -> u32 {
        self.0.assignment.number
    }

    /// Returns the task's try number within this attempt, starting at 1.
    pub fn try_number(&self) -> u32 {
        self.0.call.number
    }

    /// Returns the fencing token, which is higher than that of any earlier attempt. Pass it to the
    /// resources that the task writes to.
    pub fn token(&self) -> Token {
        self.0.assignment.token
    }

    /// Returns the run's idempotency key, `schedule/target/tick`. It is the same for all attempts.
    pub fn idempotency_key(&self) -> String {
        format!("{}/{}/{}", self.schedule(), self.target(), self.tick_ms())
    }

    /// Returns the task's parameters. Parameters passed to a manual trigger take precedence over
    /// those of the task's definition, which take precedence over those of the schedule.
    pub fn params(&self) -> &str {
        let Assignment { params, schedule, .. } = &*self.0.assignment;
        params.as_deref().unwrap_or_else(|| schedule.params_of(&schedule.tasks[self.0.call.task]))
    }

    /// Returns the failure that this task is to deliver, if it is a schedule's `on_failure` task.
    pub fn failure(&self) -> Option<&FailureNotice> {
        self.0.assignment.failure.as_deref()
    }

    /// Returns [`TaskContext::failure`] as JSON.
    pub fn failure_json(&self) -> String {
        serde_json::json!(self.failure()).to_string()
    }

    /// Sets the task's note in the record of the run, in place of any earlier one. Only its first
    /// 256 bytes are kept. Does not block.
    pub fn note(&self, text: &str) {
        self.0.with_attempt(|attempt, now| attempt.set_note(self.0.call.task, text, now));
    }

    /// Returns the task's latest checkpoint from this or an earlier attempt; empty if none exists.
    pub fn checkpoint(&self) -> Vec<u8> {
        lock(&self.0.own).checkpoint.clone()
    }

    /// Saves a checkpoint for later tries and attempts of this task. Blocks until the ledger has
    /// stored it.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `data` exceeds 64 KiB, [`Status::Fenced`] if this attempt is
    /// no longer current, and the common errors.
    pub fn save_checkpoint(&self, data: &[u8]) -> Result<()> {
        if data.len() > CHECKPOINT_MAX {
            return Err(Error::invalid(
                "checkpoint",
                format_args!("{} bytes exceeds the limit of {CHECKPOINT_MAX}", data.len()),
            ));
        }
        let (core, (run, token), task) = (self.core()?, self.0.assignment.id(), self.0.call.task);
        // The ledger refuses the checkpoint of an attempt that is gone.
        let number = self.0.with_attempt(|attempt, _| attempt.next_checkpoint_number());
        let (number, index) = (number.unwrap_or(0), task as u16);
        let op = OrchOp::Checkpoint { run, token, task: index, data: data.to_vec(), number };
        match core.execute(op)? {
            OrchOutcome::Done => {
                self.0.with_attempt(|attempt, _| attempt.tasks.set_checkpoint(task, data));
                lock(&self.0.own).checkpoint = data.to_vec();
                Ok(())
            }
            other => Err(other.into()),
        }
    }

    /// Sets the run's progress, from 0 to 1. The next lease renewal reports it.
    pub fn progress(&self, done: f64) {
        self.0.with_attempt(|attempt, _| attempt.progress = (done.clamp(0.0, 1.0) * 1000.0) as u16);
    }

    /// Returns why the handler must stop, or [`Stop::No`].
    pub fn stop(&self) -> Stop {
        let stop = |attempt: &mut Attempt, now: Now| attempt.stop_of(self.0.call.term, now.local);
        match self.0.with_attempt(stop) {
            Some(stop) => stop,
            None if self.0.worker.is_forked() => Stop::Lost,
            None => {
                lock(&self.0.own).final_stop.filter(|stop| *stop != Stop::No).unwrap_or(Stop::Lost)
            }
        }
    }

    /// Returns true once the lease has ended, and from shortly before a handler that was signaled
    /// to stop is given up, at the end of `grace_ms` or of a close's timeout. A binding that can
    /// interrupt the handler does so then.
    pub fn is_out_of_time(&self) -> bool {
        let term = self.0.call.term;
        self.0.with_attempt(|attempt, now| attempt.is_out_of_time(term, now.local)).unwrap_or(true)
    }

    /// Waits up to `timeout` for a stop signal. Returns whether the handler must stop.
    pub fn wait_stop(&self, timeout: Duration) -> bool {
        let mut remaining = timeout;
        while !remaining.is_zero() && self.stop() == Stop::No {
            // Wake at the lease deadline and check again: a renewal may have extended the lease.
            let step = remaining.min(self.remaining());
            self.sleep(step);
            remaining = remaining.saturating_sub(step.max(Duration::from_millis(1)));
        }
        self.stop() != Stop::No
    }

    /// Sleeps on the orchestrator's clock, which may be virtual. A stop signal ends the sleep
    /// early.
    fn sleep(&self, time: Duration) {
        let is_signaled = || self.0.with_attempt(|attempt, _| attempt.stop()) != Some(Stop::No);
        match self.0.core.upgrade().and_then(|core| core.clock_advancer.get().cloned()) {
            None => self.0.worker.wait_for_stop(&self.0.assignment, time),
            Some(advance) => advance(time, &is_signaled),
        }
    }

    /// Checks against the local clocks that this attempt still holds the run's lease. Call it
    /// before and after every write that must not race with a later attempt.
    ///
    /// # Errors
    /// [`Status::Expired`] if the attempt has finished or its lease may have expired.
    pub fn check(&self) -> Result<()> {
        if self.remaining().is_zero() {
            return Err(Error::new(
                Status::Expired,
                "the attempt has finished or its lease may have expired",
            )
            .with_token(self.token().0));
        }
        Ok(())
    }

    /// Returns a conservative local estimate of the remaining lease time. Does not contact the
    /// ledger.
    pub fn remaining(&self) -> Duration {
        let term = self.0.call.term;
        let remaining_ns =
            self.0.with_attempt(|attempt, now| attempt.remaining_ns(term, now.local));
        Duration::from_nanos(remaining_ns.unwrap_or(0))
    }

    /// Returns the throttle (duty cycle and byte rate limit) currently in effect, according to the
    /// schedule's latest definition.
    pub fn throttle(&self) -> Throttle {
        let read = self.0.with_attempt(|attempt, now| (attempt.throttles.clone(), now.cluster_ms));
        let Some((latest, now_ms)) = read else { return self.0.assignment.schedule.throttle };
        let schedule = latest.as_ref().unwrap_or(&self.0.assignment.schedule);
        if schedule.throttle_windows.is_empty() {
            return schedule.throttle;
        }
        Calendar::new(schedule).map_or(schedule.throttle, |c| c.throttle(now_ms, schedule))
    }

    /// Sleeps long enough to respect the schedule's byte rate limit and its duty cycle, the
    /// fraction of time that a task may spend working. Call it after each unit of work, passing the
    /// number of bytes read and written.
    ///
    /// Throttle changes take effect within a second. Returns false, without completing the sleep,
    /// if the handler must stop.
    pub fn pace(&self, bytes: u64) -> bool {
        for time in self.pacing(bytes) {
            self.wait_stop(time);
        }
        self.stop() == Stop::No
    }

    /// Like [`TaskContext::pace`], for a handler that must not block. The handler sleeps for each
    /// of the returned times, before it takes the next.
    pub fn pacing(&self, bytes: u64) -> Pacing {
        let (throttle, now_ns) = (self.throttle(), self.0.worker.now().boottime_ns);
        let worked_ns = lock(&self.0.own).pace.end_work(bytes, throttle, now_ns);
        Pacing { task: self.clone(), worked_ns, slept_ns: 0 }
    }

    /// Completes the try with a result. Only the first call has an effect.
    pub fn finish(&self, result: TaskResult) {
        self.0.finish(result);
    }
}

/// The sleeps that follow one unit of work; see [`TaskContext::pacing`].
#[derive(Debug)]
pub struct Pacing {
    task: TaskContext,
    worked_ns: u64,
    slept_ns: u64,
}

impl Iterator for Pacing {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let (task, times) = (&self.task, (self.worked_ns, self.slept_ns));
        let (throttle, now_ns) = (task.throttle(), task.0.worker.now().boottime_ns);
        let sleep_ns = lock(&task.0.own).pace.next_sleep_ns(times, throttle, now_ns);
        self.slept_ns += sleep_ns;
        (sleep_ns != 0 && task.stop() == Stop::No).then(|| Duration::from_nanos(sleep_ns))
    }
}
