//! [`TaskContext`]: a handler's access to its parameters, lease, checkpoint and stop signal.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering::*};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use super::OrchestratorCore;
use super::lease::{LeaseTerm, RunLease};
use super::phase::RETRY_NS;
use super::run_lock::RunLockGuard;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::Condvar;
use crate::base::{Clock, Error, Moment, Result, Status, Token};
use crate::ledger::schedules::calendar::Calendar;
use crate::ledger::schedules::{CHECKPOINT_MAX, OrchOp, OrchOutcome, Schedule, Throttle};

const NS_PER_S: u128 = 1_000_000_000;
/// How often a throttled handler rereads the schedule's throttle while sleeping, in ns.
const THROTTLE_POLL_NS: u64 = 1_000 * NS_PER_MS;

/// Time that a cancelled coroutine gets to clean up, at most, in ns.
const CLEANUP_MAX_NS: u64 = 1_000 * NS_PER_MS;

/// Why an attempt must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Stop {
    /// The attempt may continue.
    No = 0,
    /// The run was cancelled.
    Cancelled = 1,
    /// The attempt or one of its tasks exceeded its time limit.
    TimedOut = 2,
    /// The schedule's time window, the period in which its runs may execute, has closed.
    WindowClosed = 3,
    /// The attempt's lease was lost. Another attempt may start at any moment, so there is no grace
    /// period.
    Lost = 4,
    /// The orchestrator is closing.
    Closing = 5,
    /// Another task of the run failed, and the schedule sets `halt_on_failure`.
    Halted = 6,
}

impl Stop {
    fn from_u8(value: u8) -> Stop {
        [
            Stop::No,
            Stop::Cancelled,
            Stop::TimedOut,
            Stop::WindowClosed,
            Stop::Lost,
            Stop::Closing,
            Stop::Halted,
        ]
        .into_iter()
        .find(|s| *s as u8 == value)
        .unwrap_or(Stop::No)
    }

    /// Returns the lowercase name of the reason; empty for [`Stop::No`].
    pub fn as_str(self) -> &'static str {
        match self {
            Stop::No => "",
            Stop::Cancelled => "cancelled",
            Stop::TimedOut => "timed_out",
            Stop::WindowClosed => "window_closed",
            Stop::Lost => "lost",
            Stop::Closing => "closing",
            Stop::Halted => "halted",
        }
    }
}

/// State of a request that an attempt cannot continue without: the renewal that confirms it, the
/// result of a task, or its outcome. A late response is no reason to repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestState {
    Unsent,
    InFlight,
    /// The request ended with an error or a timeout.
    Failed {
        /// When to repeat it, in BOOTTIME ns.
        retry_ns: u64,
    },
}

impl RequestState {
    /// Returns the time until the request needs attention, in ns, or `None` if it must be sent now.
    pub(super) fn wait_ns(self, now_ns: u64) -> Option<u64> {
        match self {
            // The response wakes the thread, but an orchestrator in manual mode has none.
            RequestState::InFlight => Some(RETRY_NS),
            RequestState::Failed { retry_ns } if retry_ns > now_ns => Some(retry_ns - now_ns),
            RequestState::Unsent | RequestState::Failed { .. } => None,
        }
    }
}

/// State of an attempt that is shared between its handlers and the orchestrator's threads.
pub(super) struct RunAttempt {
    pub(super) run: u64,
    pub(super) token: Token,
    pub(super) number: u32,
    pub(super) schedule: Arc<Schedule>,
    pub(super) target: String,
    pub(super) tick_ms: i64,
    pub(super) params: Option<String>,
    /// Send time of the first acknowledged renewal. Unset until the ledger confirms the attempt.
    started: OnceLock<Moment>,
    pub(super) progress: AtomicU16,
    /// See [`crate::ledger::schedules::AssignedAttempt::throttles`].
    pub(super) throttles: Mutex<Option<Arc<Schedule>>>,
    /// Number of checkpoints that the handlers have begun to save.
    checkpoints: AtomicU64,
    /// Set when the first handler starts.
    pub(super) has_started: AtomicBool,
    /// The first request to stop. It is never [`Stop::Lost`].
    stop: AtomicU8,
    /// Set once the attempt cannot go on: the ledger has refused it, its run lock is gone, or a
    /// lapse of its lease has interrupted a handler.
    is_lost: AtomicBool,
    /// Set once the ledger has ended the attempt. Until then, it is renewed even if it is lost.
    is_refused: AtomicBool,
    /// Set before the attempt's outcome is reported. From then on the attempt no longer owns the
    /// run, even if its lease has time left.
    is_finished: AtomicBool,
    pub(super) lease: RunLease,
    /// Send time of the latest renewal, acknowledged or not, in BOOTTIME ns.
    pub(super) sent_ns: AtomicU64,
    /// When the next renewal is due, in BOOTTIME ns.
    pub(super) renewal_due_ns: AtomicU64,
    /// Whether the latest response for this attempt was an error, which has then been logged.
    pub(super) is_failing: AtomicBool,
    /// The confirmation at first, and finally the outcome.
    pub(super) request: Mutex<RequestState>,
    /// See [`TaskContext::is_out_of_time`], in BOOTTIME ns.
    out_of_time_ns: AtomicU64,
    /// Notified when the attempt must stop.
    stop_signal: (Mutex<()>, Condvar),
    /// A run lock that is no longer renewed. It is released when the last handler is gone.
    pub(super) abandoned_lock: OnceLock<RunLockGuard>,
}

impl RunAttempt {
    pub(super) fn new(
        (run, token, number): (u64, Token, u32),
        schedule: Arc<Schedule>,
        target: String,
        tick_ms: i64,
        params: Option<String>,
    ) -> RunAttempt {
        RunAttempt {
            run,
            token,
            number,
            lease: RunLease::new(schedule.lease_ms),
            schedule,
            target,
            tick_ms,
            params,
            started: OnceLock::new(),
            progress: AtomicU16::new(0),
            throttles: Mutex::default(),
            checkpoints: AtomicU64::new(0),
            has_started: AtomicBool::new(false),
            stop: AtomicU8::new(0),
            is_lost: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            is_finished: AtomicBool::new(false),
            sent_ns: AtomicU64::new(0),
            renewal_due_ns: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            request: Mutex::new(RequestState::Unsent),
            out_of_time_ns: AtomicU64::new(u64::MAX),
            stop_signal: Default::default(),
            abandoned_lock: OnceLock::new(),
        }
    }

    pub(super) fn renewal(&self) -> OrchOp {
        OrchOp::Renew {
            run: self.run,
            token: self.token,
            progress: self.progress.load(SeqCst),
            has_started: self.has_started.load(SeqCst),
        }
    }

    /// Returns why no further task may start. A request other than a close comes before a loss,
    /// because it has a grace period to enforce and an outcome to report.
    pub(super) fn stop(&self) -> Stop {
        match Stop::from_u8(self.stop.load(SeqCst)) {
            Stop::No | Stop::Closing if self.is_lost() => Stop::Lost,
            requested => requested,
        }
    }

    /// Asks the handlers to stop. The first reason wins.
    pub(super) fn signal_stop(&self, reason: Stop) {
        debug_assert!(!matches!(reason, Stop::No | Stop::Lost));
        if self.stop.compare_exchange(Stop::No as u8, reason as u8, SeqCst, SeqCst).is_ok() {
            self.wake_handlers();
        }
    }

    pub(super) fn lose(&self) {
        if !self.is_lost.swap(true, SeqCst) {
            self.wake_handlers();
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(SeqCst)
    }

    pub(super) fn note_refusal(&self) {
        self.lose();
        self.is_refused.store(true, SeqCst);
    }

    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(SeqCst)
    }

    fn wake_handlers(&self) {
        // Lock the mutex so that a waiter cannot miss the wakeup after checking `stop`.
        let _guard = self.stop_signal.0.lock().unwrap_or_else(PoisonError::into_inner);
        self.stop_signal.1.notify_all();
    }

    /// Notes that the handlers are given up `time_ns` after `since_ns` (BOOTTIME), or earlier.
    pub(super) fn limit_stop(&self, since_ns: u64, time_ns: u64) {
        let cleanup_ns = (time_ns / 5).min(CLEANUP_MAX_NS);
        self.out_of_time_ns.fetch_min(since_ns.saturating_add(time_ns - cleanup_ns), SeqCst);
    }

    /// Starts the local lease from the first acknowledged renewal.
    pub(super) fn confirm(&self, sent: Moment, clock: &dyn Clock) {
        self.renewed(sent, clock);
        self.note_renewal_sent(sent);
        self.started.get_or_init(|| sent);
    }

    pub(super) fn note_renewal_sent(&self, sent: Moment) {
        self.sent_ns.store(sent.boottime_ns, SeqCst);
        self.renewal_due_ns.store(sent.boottime_ns + self.lease.renewal_period_ns(), SeqCst);
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.started.get().is_some()
    }

    /// Returns the time since the attempt started, in ns.
    pub(super) fn elapsed_ns(&self, now: Moment) -> u64 {
        self.started.get().map_or(0, |started| started.elapsed_ns(now))
    }

    pub(super) fn renewed(&self, sent: Moment, clock: &dyn Clock) {
        self.is_failing.store(false, SeqCst);
        self.lease.renewed(sent, clock);
    }

    /// Invalidates the local lease, so that a handler that is still running fails its next check.
    pub(super) fn close(&self) {
        self.is_finished.store(true, SeqCst);
    }

    fn wait_stop(&self, timeout: Duration) -> bool {
        let keep_waiting = |(): &mut ()| self.stop() == Stop::No;
        drop(self.stop_signal.1.wait_while(&self.stop_signal.0, timeout, keep_waiting));
        self.stop() != Stop::No
    }
}

/// Result of a task: success, or a human-readable error message.
pub type TaskResult = std::result::Result<(), String>;

/// Context of one try (one handler invocation) of a task. Thread-safe; clones refer to the same
/// try.
///
/// The try fails if the last clone is dropped without a call to [`TaskContext::finish`].
#[derive(Clone)]
pub struct TaskContext(Arc<TaskTry>);

pub(super) struct TaskTry {
    pub(super) attempt: Arc<RunAttempt>,
    pub(super) task: usize,
    pub(super) number: u32,
    term: LeaseTerm,
    checkpoint: Mutex<Vec<u8>>,
    core: Weak<OrchestratorCore>,
    finished: AtomicBool,
    /// When the try started or `TaskContext::pace` last returned, in BOOTTIME ns.
    segment_ns: AtomicU64,
    bytes: Mutex<ThrottleBucket>,
}

/// Leaky bucket for the byte rate limit, with a burst allowance of one second.
#[derive(Default)]
struct ThrottleBucket {
    /// Bytes that were added and have not drained yet, scaled by 10^9 so that frequent updates lose
    /// nothing to rounding.
    debt: u128,
    /// Time up to which the bucket has been drained, in BOOTTIME ns.
    drained_ns: u64,
}

impl ThrottleBucket {
    /// Adds bytes to the debt. `rate` is in bytes per second. Drains the bucket up to `now_ns`
    /// first; otherwise the next drain would count the idle time before this call as time spent on
    /// the new bytes.
    fn add(&mut self, bytes: u64, rate: u64, now_ns: u64) {
        self.drain(rate, now_ns);
        self.debt = self.debt.saturating_add(u128::from(bytes) * NS_PER_S);
    }

    /// Returns how long to sleep until the debt is at most one second's worth of bytes, in ns.
    fn delay_ns(&mut self, rate: u64, now_ns: u64) -> u64 {
        self.drain(rate, now_ns);
        if rate == 0 {
            return 0;
        }
        let rate = u128::from(rate);
        u64::try_from(self.debt.saturating_sub(rate * NS_PER_S).div_ceil(rate)).unwrap_or(u64::MAX)
    }

    /// Drains the bucket up to `until_ns`.
    fn drain(&mut self, rate: u64, until_ns: u64) {
        let drained = u128::from(until_ns.saturating_sub(self.drained_ns)) * u128::from(rate);
        // A rate of 0 means unlimited.
        self.debt = if rate == 0 { 0 } else { self.debt.saturating_sub(drained) };
        self.drained_ns = self.drained_ns.max(until_ns);
    }
}

impl Drop for TaskTry {
    fn drop(&mut self) {
        self.finish(Err("the handler dropped its task context without a result".to_owned()));
    }
}

impl TaskTry {
    fn bucket(&self) -> MutexGuard<'_, ThrottleBucket> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time for which this try may rely on the lease, in ns.
    fn remaining_ns(&self, core: &OrchestratorCore) -> u64 {
        let attempt = &self.attempt;
        if attempt.is_lost() { 0 } else { attempt.lease.remaining_ns(self.term, core.clock()) }
    }

    /// Returns the orchestrator, unless it is gone or has finished the attempt.
    fn owner(&self) -> Option<Arc<OrchestratorCore>> {
        self.core.upgrade().filter(|_| !self.attempt.is_finished.load(SeqCst))
    }

    fn finish(&self, result: TaskResult) {
        if self.finished.swap(true, SeqCst) {
            return;
        }
        if let Some(core) = self.core.upgrade() {
            // The handler was told to fail, so only `lost_retries` may repeat its task.
            if result.is_err() && self.remaining_ns(&core) == 0 {
                self.attempt.lose();
            }
            core.queue_task_result(self.attempt.run, self.attempt.token, self.task, result);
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
        attempt: Arc<RunAttempt>,
        task: usize,
        number: u32,
        checkpoint: Vec<u8>,
        core: &Arc<OrchestratorCore>,
    ) -> TaskContext {
        let now = core.now().boottime_ns;
        TaskContext(Arc::new(TaskTry {
            term: attempt.lease.term(),
            attempt,
            task,
            number,
            checkpoint: Mutex::new(checkpoint),
            core: Arc::downgrade(core),
            finished: AtomicBool::new(false),
            segment_ns: AtomicU64::new(now),
            bytes: Mutex::new(ThrottleBucket { debt: 0, drained_ns: now }),
        }))
    }

    fn core(&self) -> Result<Arc<OrchestratorCore>> {
        self.0
            .core
            .upgrade()
            .ok_or_else(|| Error::new(Status::Closed, "the orchestrator is closed"))
    }

    /// Identifies the handler's call among those that are running.
    pub(super) fn key(&self) -> (u64, Token, usize) {
        (self.run(), self.token(), self.0.task)
    }

    /// Returns the run ID.
    pub fn run(&self) -> u64 {
        self.0.attempt.run
    }

    /// Returns the schedule ID.
    pub fn schedule(&self) -> &str {
        &self.0.attempt.schedule.id
    }

    /// Returns the run's target: this node's name, or a name from the host's target list (see
    /// `Orchestrator::set_topology`). Empty if the schedule has no targets.
    pub fn target(&self) -> &str {
        &self.0.attempt.target
    }

    /// Returns the task kind.
    pub fn kind(&self) -> &str {
        &self.0.attempt.schedule.tasks[self.0.task].kind
    }

    /// Returns the task's name within the schedule.
    pub fn task(&self) -> &str {
        self.0.attempt.schedule.tasks[self.0.task].name()
    }

    /// Returns the run's tick, in Unix ms: the time for which the run was scheduled, however late
    /// it actually started.
    pub fn tick_ms(&self) -> i64 {
        self.0.attempt.tick_ms
    }

    /// Returns the attempt number, starting at 1. A higher number means that an earlier attempt was
    /// lost or postponed.
    pub fn attempt(&self) -> u32 {
        self.0.attempt.number
    }

    /// Returns the task's try number within this attempt, starting at 1.
    pub fn try_number(&self) -> u32 {
        self.0.number
    }

    /// Returns the fencing token, which is higher than that of any earlier attempt. Pass it to the
    /// resources that the task writes to.
    pub fn token(&self) -> Token {
        self.0.attempt.token
    }

    /// Returns the run's idempotency key, `schedule/target/tick`. It is the same for all attempts.
    pub fn idempotency_key(&self) -> String {
        format!("{}/{}/{}", self.schedule(), self.target(), self.tick_ms())
    }

    /// Returns the task's parameters. Parameters passed to a manual trigger take precedence over
    /// those of the task's definition, which take precedence over those of the schedule.
    pub fn params(&self) -> &str {
        let (attempt, task) = (&self.0.attempt, &self.0.attempt.schedule.tasks[self.0.task]);
        match &attempt.params {
            Some(params) => params,
            None => attempt.schedule.params_of(task),
        }
    }

    /// Returns the task's latest checkpoint from this or an earlier attempt; empty if none exists.
    pub fn checkpoint(&self) -> Vec<u8> {
        self.0.checkpoint.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
        let (run, token, task) = (self.run(), self.token(), self.0.task as u16);
        let core = self.core()?;
        let number = self.0.attempt.checkpoints.fetch_add(1, SeqCst);
        match core.execute(OrchOp::Checkpoint { run, token, task, data: data.to_vec(), number })? {
            OrchOutcome::Done => {
                core.cache_checkpoint(run, token, self.0.task, data);
                *self.0.checkpoint.lock().unwrap_or_else(PoisonError::into_inner) = data.to_vec();
                Ok(())
            }
            other => Err(other.into()),
        }
    }

    /// Sets the run's progress, from 0 to 1. The next lease renewal reports it.
    pub fn progress(&self, done: f64) {
        self.0.attempt.progress.store((done.clamp(0.0, 1.0) * 1000.0) as u16, Relaxed);
    }

    /// Returns why the handler must stop, or [`Stop::No`].
    pub fn stop(&self) -> Stop {
        match (self.0.owner(), self.0.attempt.stop()) {
            (Some(core), _) if self.0.remaining_ns(&core) == 0 => Stop::Lost,
            (None, Stop::No) => Stop::Lost,
            (_, reason) => reason,
        }
    }

    /// Returns true once the lease has ended, and from shortly before a handler that was signaled
    /// to stop is given up, at the end of `grace_ms` or of a close's timeout. A binding that can
    /// interrupt the handler does so then.
    pub fn is_out_of_time(&self) -> bool {
        let limit_ns = self.0.attempt.out_of_time_ns.load(SeqCst);
        self.remaining().is_zero()
            || self.0.core.upgrade().is_none_or(|core| core.now().boottime_ns >= limit_ns)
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
        match self.0.core.upgrade().and_then(|core| core.clock_advancer.get().cloned()) {
            None => drop(self.0.attempt.wait_stop(time)),
            Some(advance) => advance(time, &|| self.0.attempt.stop() != Stop::No),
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
        Duration::from_nanos(self.0.owner().map_or(0, |core| self.0.remaining_ns(&core)))
    }

    /// Returns the throttle (duty cycle and byte rate limit) currently in effect, according to the
    /// schedule's latest definition.
    pub fn throttle(&self) -> Throttle {
        let Ok(core) = self.core() else { return Throttle::default() };
        let latest = crate::base::sync::lock(&self.0.attempt.throttles).clone();
        let schedule = latest.unwrap_or_else(|| self.0.attempt.schedule.clone());
        if schedule.throttle_windows.is_empty() {
            return schedule.throttle;
        }
        Calendar::new(&schedule)
            .map_or(schedule.throttle, |c| c.throttle(core.cluster_time_ms(), &schedule))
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
        self.core().is_ok() && self.stop() == Stop::No
    }

    /// Like [`TaskContext::pace`], for a handler that must not block. The handler sleeps for each
    /// of the returned times, before it takes the next.
    pub fn pacing(&self, bytes: u64) -> Pacing {
        let mut worked_ns = 0;
        if let Ok(core) = self.core() {
            let now_ns = core.now().boottime_ns;
            worked_ns = now_ns.saturating_sub(self.0.segment_ns.load(Relaxed));
            self.0.bucket().add(bytes, self.throttle().bytes_per_s, now_ns);
        }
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
        let task = &self.task;
        let (now_ns, throttle) = (task.core().ok()?.now().boottime_ns, task.throttle());
        let intensity = u64::from(throttle.intensity.clamp(1, 1000));
        let idle_ns = self.worked_ns.saturating_mul(1000 - intensity) / intensity;
        let delay_ns = task.0.bucket().delay_ns(throttle.bytes_per_s, now_ns);
        let sleep_ns = idle_ns.saturating_sub(self.slept_ns).max(delay_ns).min(THROTTLE_POLL_NS);
        if sleep_ns == 0 || task.stop() != Stop::No {
            task.0.segment_ns.store(now_ns, Relaxed);
            return None;
        }
        self.slept_ns += sleep_ns;
        task.0.bucket().drain(throttle.bytes_per_s, now_ns.saturating_add(sleep_ns));
        Some(Duration::from_nanos(sleep_ns))
    }
}
