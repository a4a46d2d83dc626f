//! State machine of an attempt on this node.
//!
//! ```text
//! Confirming -> CheckingPreconditions -> AcquiringLock -> Running -> Stopping -> ReleasingLock
//!     -> Reporting
//! ```
//!
//! An attempt skips the phases that it does not need. A lapse of its [lease](super::lease) is no
//! phase: the ledger may still be waiting for the attempt, so tasks wait for the next renewal, and
//! results are sent until the ledger answers.

use std::sync::Arc;

use super::run_lock::{RunLockGuard, RunLockService};
use crate::base::clock::NS_PER_MS;
use crate::ledger::schedules::{AttemptOutcome, Schedule};

/// Delay before a failed request is repeated, in ns.
pub(super) const RETRY_NS: u64 = 300 * NS_PER_MS;
/// Timeout for host callbacks, in ns.
pub(super) const CALLBACK_TIMEOUT_NS: u64 = 5_000 * NS_PER_MS;
/// Longest time that an outcome waits for the release of the run lock, in ns. The release may have
/// to wait for a renewal of that lock.
const RELEASE_TIMEOUT_NS: u64 = 2 * CALLBACK_TIMEOUT_NS;
/// Delay before retrying a run that a precondition has postponed, in ms.
pub(super) const POSTPONE_MS: u32 = 5_000;

/// Why an attempt must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The attempt may continue.
    No,
    /// The run was cancelled.
    Cancelled,
    /// The attempt or one of its tasks exceeded its time limit.
    TimedOut,
    /// The schedule's time window, the period in which its runs may execute, has closed.
    WindowClosed,
    /// The attempt's lease was lost. Another attempt may start at any moment, so there is no grace
    /// period.
    Lost,
    /// The orchestrator is closing.
    Closing,
    /// Another task of the run failed, and the schedule sets `halt_on_failure`.
    Halted,
}

impl Stop {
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

/// Outcome of an attempt, as reported to the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunOutcome {
    pub(super) end: AttemptOutcome,
    pub(super) message: String,
}

#[derive(Default)]
pub(super) enum RunPhase {
    /// Waiting for the ledger to acknowledge the first lease renewal, which confirms that this node
    /// still owns the attempt. No host code runs before the acknowledgement.
    Confirming,
    /// Waiting for the host's preconditions.
    CheckingPreconditions {
        /// When the check started, in BOOTTIME ns.
        since_ns: u64,
    },
    /// Waiting for the lock service to grant the run lock.
    AcquiringLock,
    /// Tasks are executing. An attempt that is stopped before any task starts also passes through
    /// this phase. A lost attempt stays in it for as long as the ledger waits for its handlers.
    Running { lock: Option<RunLockGuard> },
    /// The handlers were asked to stop, or the ledger has refused the attempt.
    Stopping {
        lock: Option<RunLockGuard>,
        /// Start of the grace period, the time that handlers get to stop, in BOOTTIME ns.
        since_ns: u64,
    },
    /// The attempt has finished, and its run lock is being released.
    ReleasingLock {
        end: RunOutcome,
        /// When the release started, in BOOTTIME ns.
        since_ns: u64,
    },
    /// The outcome is being written to the ledger.
    Reporting { end: RunOutcome },
    /// There is no outcome to report.
    #[default]
    Finished,
}

/// Result of a precondition check or a run lock call.
pub(super) enum HostResult {
    /// All preconditions passed.
    PreconditionsPassed,
    LockAcquired(RunLockGuard),
    LockReleased,
    /// The attempt finishes with this outcome without running any task.
    Rejected(RunOutcome),
}

/// Progress of an attempt's tasks.
pub(super) enum RunProgress {
    /// No task is running, and none will start.
    Finished(RunOutcome),
    Unfinished {
        /// Tasks that can start now.
        ready: Vec<usize>,
        /// Time until the next time limit or retry backoff expires, in ns.
        next_ns: u64,
    },
}

/// Inputs to a state transition.
pub(super) struct PhaseInputs<'a> {
    pub(super) run: u64,
    pub(super) schedule: &'a Schedule,
    /// Current time, in BOOTTIME ns.
    pub(super) now_ns: u64,
    pub(super) stop: Stop,
    /// Whether the ledger has ended the attempt.
    pub(super) is_refused: bool,
    /// See [`super::lease::RunLease::is_fresh`].
    pub(super) has_fresh_lease: bool,
    /// Whether this worker has declared another definition; see [`super::declarations`].
    pub(super) is_replaced: bool,
    /// Set once the ledger has acknowledged the first renewal.
    pub(super) confirmed: bool,
    pub(super) request: RequestState,
    /// Whether the ledger has yet to answer the result of a task. No other task starts meanwhile,
    /// and the outcome is not sent, or the next attempt could find their effects without it.
    pub(super) has_unrecorded_task: bool,
    /// Whether the host has registered preconditions.
    pub(super) has_preconditions: bool,
    /// Lock service for run locks, if configured.
    pub(super) locks: Option<&'a Arc<RunLockService>>,
    pub(super) result: Option<HostResult>,
    /// Task progress. Used only in the phases that run tasks.
    pub(super) progress: RunProgress,
}

/// Side effect of a transition. The caller executes it with no mutex held.
pub(super) enum RunAction {
    /// Run the next transition immediately.
    Continue,
    /// Run the next transition after this many ns, or when the thread is woken.
    Wait(u64),
    /// Send the first renewal.
    Confirm,
    CheckPreconditions,
    AcquireLock(Arc<RunLockService>),
    ReleaseLock(RunLockGuard),
    /// Leave the lock to handlers that are still running.
    AbandonLock(RunLockGuard),
    StartTasks {
        tasks: Vec<usize>,
        /// Time until the next transition is due, in ns.
        next_ns: u64,
    },
    /// Send the outcome to the ledger.
    Report {
        end: RunOutcome,
        /// Whether this is a retransmission.
        is_retry: bool,
    },
    /// Remove the attempt.
    Discard,
}

impl RunPhase {
    /// Returns whether handlers may be running.
    pub(super) fn runs_tasks(&self) -> bool {
        matches!(self, RunPhase::Running { .. } | RunPhase::Stopping { .. })
    }

    /// Returns whether the attempt has finished and no longer owns the run.
    pub(super) fn is_finished(&self) -> bool {
        matches!(
            self,
            RunPhase::ReleasingLock { .. } | RunPhase::Reporting { .. } | RunPhase::Finished
        )
    }

    /// Returns the run lock, if tasks are running under one.
    pub(super) fn lock_mut(&mut self) -> Option<&mut RunLockGuard> {
        match self {
            RunPhase::Running { lock } | RunPhase::Stopping { lock, .. } => lock.as_mut(),
            _ => None,
        }
    }

    /// Returns the next phase and the action to execute. If a run lock is granted after the attempt
    /// has finished, the lock's guard is dropped, which releases the lock.
    pub(super) fn next(self, mut inputs: PhaseInputs<'_>) -> (RunPhase, RunAction) {
        let (now_ns, stop, result) = (inputs.now_ns, inputs.stop, inputs.result.take());
        match self {
            RunPhase::Confirming if inputs.confirmed => {
                if inputs.has_preconditions && stop == Stop::No {
                    return (
                        RunPhase::CheckingPreconditions { since_ns: now_ns },
                        RunAction::CheckPreconditions,
                    );
                }
                after_preconditions(inputs)
            }
            RunPhase::Confirming if inputs.is_refused => (RunPhase::Finished, RunAction::Discard),
            RunPhase::Confirming
                if inputs.is_replaced && inputs.request != RequestState::InFlight =>
            {
                (RunPhase::Reporting { end: replaced_definition() }, RunAction::Continue)
            }
            RunPhase::Confirming
                if stop == Stop::Closing && inputs.request == RequestState::Unsent =>
            {
                (RunPhase::Reporting { end: hand_back(stop) }, RunAction::Continue)
            }
            RunPhase::Confirming => {
                (RunPhase::Confirming, send_if_due(&inputs, RunAction::Confirm))
            }
            RunPhase::CheckingPreconditions { since_ns } => match result {
                Some(HostResult::Rejected(end)) => finish_attempt(end, None, &inputs),
                Some(_) => after_preconditions(inputs),
                None if stop != Stop::No => (RunPhase::Running { lock: None }, RunAction::Continue),
                None => {
                    let remaining_ns =
                        CALLBACK_TIMEOUT_NS.saturating_sub(now_ns.saturating_sub(since_ns));
                    if remaining_ns == 0 {
                        return finish_attempt(precondition_timeout(), None, &inputs);
                    }
                    (RunPhase::CheckingPreconditions { since_ns }, RunAction::Wait(remaining_ns))
                }
            },
            RunPhase::AcquiringLock => match result {
                Some(HostResult::LockAcquired(lock)) => {
                    (RunPhase::Running { lock: Some(lock) }, RunAction::Continue)
                }
                Some(HostResult::Rejected(end)) => finish_attempt(end, None, &inputs),
                _ => (RunPhase::AcquiringLock, RunAction::Wait(u64::MAX)),
            },
            RunPhase::Running { lock }
                if inputs.is_refused || !matches!(stop, Stop::No | Stop::Lost) =>
            {
                stopping(lock, now_ns, inputs)
            }
            RunPhase::Running { lock } => match &inputs.progress {
                RunProgress::Finished(end) => finish_attempt(end.clone(), lock, &inputs),
                RunProgress::Unfinished { ready, next_ns } => {
                    let action = if ready.is_empty() || inputs.has_unrecorded_task {
                        RunAction::Wait(*next_ns)
                    } else if inputs.has_fresh_lease {
                        RunAction::StartTasks { tasks: ready.clone(), next_ns: *next_ns }
                    } else {
                        RunAction::Wait(RETRY_NS.min(*next_ns))
                    };
                    (RunPhase::Running { lock }, action)
                }
            },
            RunPhase::Stopping { lock, since_ns } => stopping(lock, since_ns, inputs),
            RunPhase::ReleasingLock { end, since_ns } => {
                let remaining_ns = (since_ns + RELEASE_TIMEOUT_NS).saturating_sub(now_ns);
                // Report the outcome even if the release fails or hangs: the lock will expire.
                if result.is_some() || remaining_ns == 0 {
                    return (RunPhase::Reporting { end }, RunAction::Continue);
                }
                (RunPhase::ReleasingLock { end, since_ns }, RunAction::Wait(remaining_ns))
            }
            phase @ (RunPhase::Reporting { .. } | RunPhase::Finished)
                if inputs.has_unrecorded_task =>
            {
                (phase, RunAction::Wait(RETRY_NS))
            }
            RunPhase::Reporting { end } => {
                let is_retry = inputs.request != RequestState::Unsent;
                let report = RunAction::Report { end: end.clone(), is_retry };
                (RunPhase::Reporting { end }, send_if_due(&inputs, report))
            }
            RunPhase::Finished => (RunPhase::Finished, RunAction::Discard),
        }
    }
}

/// Returns `send`, unless the request is in flight or has only just failed.
fn send_if_due(inputs: &PhaseInputs<'_>, send: RunAction) -> RunAction {
    inputs.request.wait_ns(inputs.now_ns).map_or(send, RunAction::Wait)
}

/// Returns the outcome of an attempt that stops without having interrupted a task. The next attempt
/// runs the remaining tasks, and this one does not count as lost.
pub(super) fn hand_back(stop: Stop) -> RunOutcome {
    let message = match stop {
        Stop::Closing => "the worker is leaving",
        _ => "the lease or the lock expired before the next task",
    };
    RunOutcome { end: AttemptOutcome::Postponed { retry_ms: 0 }, message: message.to_owned() }
}

fn replaced_definition() -> RunOutcome {
    RunOutcome {
        // The write may still be on its way.
        end: AttemptOutcome::Postponed { retry_ms: (RETRY_NS / NS_PER_MS) as u32 },
        message: "the worker has declared another definition".to_owned(),
    }
}

/// Transition after the preconditions pass: acquires the run lock if one is required.
fn after_preconditions(inputs: PhaseInputs<'_>) -> (RunPhase, RunAction) {
    match inputs.locks {
        Some(locks) if inputs.stop == Stop::No => {
            (RunPhase::AcquiringLock, RunAction::AcquireLock(locks.clone()))
        }
        _ => (RunPhase::Running { lock: None }, RunAction::Continue),
    }
}

/// Transition for an attempt whose handlers were signaled to stop. The attempt finishes when the
/// handlers have stopped or the grace period expires. A close has a timeout of its own instead.
fn stopping(
    lock: Option<RunLockGuard>,
    since_ns: u64,
    inputs: PhaseInputs<'_>,
) -> (RunPhase, RunAction) {
    if let RunProgress::Finished(end) = &inputs.progress {
        return finish_attempt(end.clone(), lock, &inputs);
    }
    let grace_ns = grace_ns(inputs.schedule, inputs.stop);
    let remaining_ns = grace_ns.saturating_sub(inputs.now_ns.saturating_sub(since_ns));
    if remaining_ns > 0 {
        // No task can start now, and a handler that stops wakes the thread.
        return (RunPhase::Stopping { lock, since_ns }, RunAction::Wait(remaining_ns));
    }
    let reason = inputs.stop.as_str();
    tracing::error!(
        schedule = inputs.schedule.id,
        run = inputs.run,
        reason,
        "a handler did not stop within the grace period; its token will be fenced"
    );
    let message = format!("did not stop within the grace period ({reason})");
    let phase = if inputs.is_refused {
        RunPhase::Finished
    } else {
        RunPhase::Reporting { end: RunOutcome { end: AttemptOutcome::Stuck, message } }
    };
    (phase, lock.map_or(RunAction::Continue, RunAction::AbandonLock))
}

/// Returns how long handlers get to stop, in ns.
pub(super) fn grace_ns(schedule: &Schedule, stop: Stop) -> u64 {
    if stop == Stop::Closing { u64::MAX } else { u64::from(schedule.grace_ms) * NS_PER_MS }
}

/// Transition for a finished attempt. The run lock is released before the outcome is reported. An
/// attempt without an outcome only drops its lock guard, which releases the lock in the background.
fn finish_attempt(
    end: RunOutcome,
    lock: Option<RunLockGuard>,
    inputs: &PhaseInputs<'_>,
) -> (RunPhase, RunAction) {
    match lock {
        // The handler was told to fail. The ledger retries the run when the lease expires.
        _ if inputs.stop == Stop::Lost && end.end == AttemptOutcome::Failed => {
            (RunPhase::Finished, RunAction::Continue)
        }
        Some(lock) => {
            (RunPhase::ReleasingLock { end, since_ns: inputs.now_ns }, RunAction::ReleaseLock(lock))
        }
        None => (RunPhase::Reporting { end }, RunAction::Continue),
    }
}

/// Returns the outcome for a precondition timeout.
fn precondition_timeout() -> RunOutcome {
    RunOutcome {
        end: AttemptOutcome::Postponed { retry_ms: POSTPONE_MS },
        message: "a precondition timed out".to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::time::Duration;

    use super::super::run_lock::RunLockOutcome;
    use super::*;
    use crate::base::Result;
    use crate::engine::lock_service::plug::{
        AcquireOutcome, Capabilities, LockService, ReportedHolder,
    };

    const S: u64 = 1_000 * NS_PER_MS;

    /// Lock service that grants every lock and reports each release.
    struct ReportingLocks(Mutex<Sender<u64>>);

    impl LockService for ReportingLocks {
        fn node_id(&self) -> Result<String> {
            Ok("here".to_owned())
        }

        fn capabilities(&self) -> Capabilities {
            Capabilities { ttl_max: Duration::from_secs(3_600), ..Capabilities::default() }
        }

        fn try_acquire(&self, _: &[u8], _: Duration, _: Duration) -> Result<AcquireOutcome> {
            Ok(AcquireOutcome::Acquired { token: 7 })
        }

        fn release(&self, _: &[u8], token: u64, _: Duration) -> Result<bool> {
            self.0.lock().unwrap().send(token).unwrap();
            Ok(true)
        }

        fn holder(&self, _: &[u8], _: Duration) -> Result<Option<ReportedHolder>> {
            Ok(None)
        }
    }

    /// Test harness: an attempt's phase and the inputs to its next transitions.
    struct PhaseHarness {
        phase: RunPhase,
        schedule: Schedule,
        now_ns: u64,
        stop: Stop,
        is_refused: bool,
        confirmed: bool,
        request: RequestState,
        has_unrecorded_task: bool,
        has_preconditions: bool,
        locks: Arc<RunLockService>,
        released: Receiver<u64>,
    }

    impl PhaseHarness {
        /// Starts in `phase`, with preconditions and a lock service configured.
        fn from(phase: RunPhase) -> PhaseHarness {
            let (send, released) = channel();
            let workers = crate::base::worker_pool::WorkerPool::unbounded("test");
            let service = Arc::new(ReportingLocks(Mutex::new(send)));
            let locks = RunLockService::new(service, workers).unwrap();
            PhaseHarness {
                phase,
                schedule: Schedule { grace_ms: 2_000, ..Schedule::default() },
                now_ns: 100 * S,
                stop: Stop::No,
                is_refused: false,
                confirmed: true,
                request: RequestState::Unsent,
                has_unrecorded_task: false,
                has_preconditions: true,
                locks: Arc::new(locks),
                released,
            }
        }

        fn lock(&self) -> RunLockGuard {
            match self.locks.acquire("run", &self.schedule, self.now_ns) {
                RunLockOutcome::Acquired(held) => held,
                _ => panic!("the lock is not free"),
            }
        }

        fn step(&mut self, result: Option<HostResult>, progress: RunProgress) -> RunAction {
            let inputs = PhaseInputs {
                run: 1,
                schedule: &self.schedule,
                now_ns: self.now_ns,
                stop: self.stop,
                is_refused: self.is_refused,
                has_fresh_lease: true,
                is_replaced: false,
                confirmed: self.confirmed,
                request: self.request,
                has_unrecorded_task: self.has_unrecorded_task,
                has_preconditions: self.has_preconditions,
                locks: Some(&self.locks),
                result,
                progress,
            };
            let (phase, action) = std::mem::take(&mut self.phase).next(inputs);
            self.phase = phase;
            action
        }

        fn poll(&mut self) -> RunAction {
            self.step(None, unfinished_with(&[]))
        }

        fn deliver(&mut self, result: HostResult) -> RunAction {
            self.step(Some(result), unfinished_with(&[]))
        }

        /// Waits for the background release and returns whether it happened.
        fn is_released(&self) -> bool {
            self.released.recv_timeout(*crate::waiting::LIMIT) == Ok(7)
        }
    }

    fn unfinished_with(ready: &[usize]) -> RunProgress {
        RunProgress::Unfinished { ready: ready.to_vec(), next_ns: 5 * S }
    }

    fn end(end: AttemptOutcome) -> RunOutcome {
        RunOutcome { end, message: String::new() }
    }

    fn finished(outcome: AttemptOutcome) -> RunProgress {
        RunProgress::Finished(end(outcome))
    }

    #[test]
    fn attempt_passes_all_phases_and_repeats_its_outcome_only_after_an_error() {
        let mut harness = PhaseHarness::from(RunPhase::Confirming);
        harness.confirmed = false;
        assert!(matches!(harness.poll(), RunAction::Confirm));
        harness.confirmed = true;
        assert!(matches!(harness.poll(), RunAction::CheckPreconditions));
        assert!(matches!(harness.poll(), RunAction::Wait(CALLBACK_TIMEOUT_NS)));
        assert!(matches!(
            harness.deliver(HostResult::PreconditionsPassed),
            RunAction::AcquireLock(_)
        ));
        let acquired = HostResult::LockAcquired(harness.lock());
        assert!(matches!(harness.deliver(acquired), RunAction::Continue));
        let RunAction::StartTasks { tasks, .. } = harness.step(None, unfinished_with(&[0, 2]))
        else {
            panic!("no task was started");
        };
        assert_eq!(tasks, [0, 2]);
        assert!(matches!(harness.poll(), RunAction::Wait(next) if next == 5 * S));
        assert!(!harness.phase.is_finished());

        let done = harness.step(None, finished(AttemptOutcome::Succeeded));
        assert!(matches!(done, RunAction::ReleaseLock(_)) && harness.phase.is_finished());
        assert!(matches!(harness.poll(), RunAction::Wait(_)), "the lock is released first");
        assert!(matches!(harness.deliver(HostResult::LockReleased), RunAction::Continue));
        assert!(matches!(harness.poll(), RunAction::Report { is_retry: false, .. }));
        harness.request = RequestState::InFlight;
        harness.now_ns += 5 * S;
        assert!(matches!(harness.poll(), RunAction::Wait(_)));
        harness.request = RequestState::Failed { retry_ns: harness.now_ns + RETRY_NS };
        assert!(matches!(harness.poll(), RunAction::Wait(RETRY_NS)));
        harness.now_ns += RETRY_NS;
        let RunAction::Report { end: sent, is_retry: true } = harness.poll() else {
            panic!("the outcome was not resent");
        };
        assert_eq!(sent, end(AttemptOutcome::Succeeded));
        harness.stop = Stop::Lost;
        assert!(matches!(harness.poll(), RunAction::Report { .. }));
    }

    #[test]
    fn nothing_overtakes_the_result_of_a_task() {
        let reporting = RunPhase::Reporting { end: end(AttemptOutcome::Interrupted) };
        for phase in [RunPhase::Running { lock: None }, reporting, RunPhase::Finished] {
            let mut harness = PhaseHarness::from(phase);
            harness.has_unrecorded_task = true;
            assert!(matches!(harness.step(None, unfinished_with(&[1])), RunAction::Wait(_)));
            harness.has_unrecorded_task = false;
            assert!(!matches!(harness.step(None, unfinished_with(&[1])), RunAction::Wait(_)));
        }
    }

    #[test]
    fn unneeded_phases_are_skipped() {
        let mut harness = PhaseHarness::from(RunPhase::Confirming);
        harness.has_preconditions = false;
        assert!(matches!(harness.poll(), RunAction::AcquireLock(_)));
        let mut harness = PhaseHarness::from(RunPhase::Confirming);
        harness.stop = Stop::Cancelled;
        assert!(matches!(harness.poll(), RunAction::Continue));
        assert!(matches!(harness.phase, RunPhase::Running { lock: None }));
    }

    #[test]
    fn attempt_rejected_by_ledger_never_starts() {
        let mut harness = PhaseHarness::from(RunPhase::Confirming);
        (harness.confirmed, harness.stop, harness.is_refused) = (false, Stop::Lost, true);
        assert!(matches!(harness.poll(), RunAction::Discard));
    }

    #[test]
    fn lost_attempt_releases_its_lock() {
        let mut harness = PhaseHarness::from(RunPhase::AcquiringLock);
        harness.stop = Stop::Lost;
        assert!(matches!(harness.poll(), RunAction::Wait(u64::MAX)));
        let acquired = HostResult::LockAcquired(harness.lock());
        assert!(matches!(harness.deliver(acquired), RunAction::Continue));
        harness.step(None, finished(AttemptOutcome::Failed));
        assert!(matches!(harness.phase, RunPhase::Finished) && harness.is_released());
    }

    #[test]
    fn lock_granted_after_finish_is_released() {
        let mut harness =
            PhaseHarness::from(RunPhase::Reporting { end: end(AttemptOutcome::Failed) });
        let acquired = HostResult::LockAcquired(harness.lock());
        assert!(
            matches!(harness.deliver(acquired), RunAction::Report { .. }) && harness.is_released()
        );
    }

    #[test]
    fn cancellation_does_not_wait_for_preconditions() {
        let mut harness = PhaseHarness::from(RunPhase::CheckingPreconditions { since_ns: 100 * S });
        harness.stop = Stop::Cancelled;
        assert!(matches!(harness.poll(), RunAction::Continue));
        assert!(matches!(
            harness.step(None, finished(AttemptOutcome::Cancelled)),
            RunAction::Continue
        ));
        // The late precondition result is ignored.
        let RunAction::Report { end: sent, .. } = harness.deliver(HostResult::PreconditionsPassed)
        else {
            panic!("the outcome was not reported");
        };
        assert_eq!(sent, end(AttemptOutcome::Cancelled));
    }

    #[test]
    fn failed_or_slow_precondition_postpones_the_run() {
        let postponed = AttemptOutcome::Postponed { retry_ms: POSTPONE_MS };
        let mut harness = PhaseHarness::from(RunPhase::CheckingPreconditions { since_ns: 100 * S });
        assert!(matches!(
            harness.deliver(HostResult::Rejected(end(postponed))),
            RunAction::Continue
        ));
        assert!(matches!(&harness.phase, RunPhase::Reporting { end, .. } if end.end == postponed));

        let mut harness = PhaseHarness::from(RunPhase::CheckingPreconditions { since_ns: 100 * S });
        harness.now_ns += CALLBACK_TIMEOUT_NS - 1;
        assert!(matches!(harness.poll(), RunAction::Wait(1)));
        harness.now_ns += 1;
        assert!(matches!(harness.poll(), RunAction::Continue));
        assert!(matches!(&harness.phase, RunPhase::Reporting { end, .. } if end.end == postponed));
    }

    #[test]
    fn handler_that_outlasts_grace_period_is_stuck() {
        let mut harness = PhaseHarness::from(RunPhase::Confirming);
        harness.phase = RunPhase::Running { lock: Some(harness.lock()) };
        harness.stop = Stop::TimedOut;
        assert!(matches!(harness.poll(), RunAction::Wait(left) if left == 2 * S));
        harness.now_ns += 2 * S - 1;
        assert!(matches!(harness.poll(), RunAction::Wait(1)) && !harness.phase.is_finished());
        harness.now_ns += 1;
        assert!(matches!(harness.poll(), RunAction::AbandonLock(_)));
        let RunPhase::Reporting { end, .. } = &harness.phase else {
            panic!("the outcome is not reported")
        };
        assert_eq!(end.end, AttemptOutcome::Stuck);
        assert_eq!(end.message, "did not stop within the grace period (timed_out)");
    }

    // Regression test: the main thread used to spin until the handler returned.
    #[test]
    fn lost_attempt_with_running_handler_does_not_spin() {
        let mut harness = PhaseHarness::from(RunPhase::Running { lock: None });
        (harness.stop, harness.is_refused) = (Stop::Lost, true);
        let unfinished = RunProgress::Unfinished { ready: Vec::new(), next_ns: 0 };
        assert!(matches!(harness.step(None, unfinished), RunAction::Wait(left) if left == 2 * S));
    }
}
