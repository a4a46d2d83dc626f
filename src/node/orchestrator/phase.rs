//! State machine of an attempt on this node.
//!
//! ```text
//! Confirming -> CheckingPreconditions -> AcquiringLock -> Running -> Stopping -> ReleasingLock
//!     -> Reporting
//! ```
//!
//! An attempt skips the phases that it does not need. An attempt that loses its lease is dropped
//! without reporting an outcome.

use std::sync::Arc;

use super::context::Stop;
use super::run_lock::{RunLockGuard, RunLockService};
use crate::base::clock::NS_PER_MS;
use crate::ledger::schedules::{AttemptEnd, Schedule};

/// Retry interval for an unacknowledged operation, in ns.
pub(super) const RESEND_NS: u64 = 300 * NS_PER_MS;
/// Timeout for host callbacks, in ns.
pub(super) const GATE_LIMIT_NS: u64 = 5_000 * NS_PER_MS;
/// Retry delay after a failed precondition, in ms.
pub(super) const POSTPONE_MS: u32 = 5_000;

/// Outcome of an attempt, as reported to the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunEnd {
    pub(super) end: AttemptEnd,
    pub(super) message: String,
}

#[derive(Default)]
pub(super) enum RunPhase {
    /// Waiting for the ledger to acknowledge the first renewal. No host code runs before that.
    Confirming,
    /// Waiting for the host's preconditions.
    AskingGates {
        /// When the check started, in BOOTTIME ns.
        since_ns: u64,
    },
    /// Waiting for the lock service to grant the run lock.
    TakingLock,
    /// Tasks are executing. An attempt that is stopped before any task starts also passes through
    /// this phase on its way to [`RunPhase::Stopping`].
    Running { lock: Option<RunLockGuard> },
    /// The handlers have been signaled to stop.
    Stopping {
        lock: Option<RunLockGuard>,
        /// Start of the grace period, in BOOTTIME ns.
        since_ns: u64,
    },
    /// The attempt has finished, and its run lock is being released.
    ReleasingLock { end: RunEnd },
    /// The outcome is being written to the ledger.
    Reporting {
        end: RunEnd,
        /// When the outcome was last sent, in BOOTTIME ns.
        sent_ns: Option<u64>,
    },
    /// Terminal state.
    #[default]
    Over,
}

/// Result of a precondition check or a run lock call.
pub(super) enum HostAnswer {
    /// All preconditions passed.
    GatesOpen,
    LockTaken(RunLockGuard),
    LockReleased,
    /// The attempt finishes with this outcome without running any task.
    Refused(RunEnd),
}

/// Progress of an attempt's tasks.
pub(super) enum RunProgress {
    /// No task is running, and none will start.
    Over(RunEnd),
    Unfinished {
        /// Tasks that can start now.
        ready: Vec<usize>,
        /// Time until the next time limit or retry backoff expires, in ns.
        next_ns: u64,
    },
}

/// Inputs to a state transition.
pub(super) struct RunFacts<'a> {
    pub(super) run: u64,
    pub(super) schedule: &'a Schedule,
    /// Current time, in BOOTTIME ns.
    pub(super) now_ns: u64,
    pub(super) stop: Stop,
    /// The holder's conservative estimate of the remaining lease time, in ns.
    pub(super) lease_left_ns: u64,
    /// Set once the ledger has acknowledged the first renewal.
    pub(super) confirmed: bool,
    /// Time until the first renewal must be sent or resent, in ns.
    pub(super) renewal_due_ns: u64,
    /// Whether the host has registered preconditions.
    pub(super) gated: bool,
    /// Lock service for run locks, if configured.
    pub(super) locks: Option<&'a Arc<RunLockService>>,
    pub(super) answer: Option<HostAnswer>,
    /// Task progress. Used only in the phases that run tasks.
    pub(super) progress: RunProgress,
}

/// Side effect of a transition. The caller executes it with no mutex held.
pub(super) enum RunAction {
    /// Run the next transition immediately.
    LookAgain,
    /// Run the next transition after this many ns, or when the thread is woken.
    Wait(u64),
    /// Send the first renewal.
    Confirm,
    AskGates,
    TakeLock(Arc<RunLockService>),
    ReleaseLock(RunLockGuard),
    StartTasks {
        tasks: Vec<usize>,
        /// Time until the next transition is due, in ns.
        next_ns: u64,
    },
    /// Send the outcome to the ledger.
    Report {
        end: RunEnd,
        /// Whether this is a retransmission.
        again: bool,
    },
    /// Remove an attempt that never started. It is adopted again if the ledger still lists it.
    Discard,
    /// Remove the attempt and never start it again.
    Forget,
}

impl RunPhase {
    /// Returns whether handlers may be running.
    pub(super) fn runs_tasks(&self) -> bool {
        matches!(self, RunPhase::Running { .. } | RunPhase::Stopping { .. })
    }

    /// Returns whether the attempt has finished and no longer owns the run.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self, RunPhase::ReleasingLock { .. } | RunPhase::Reporting { .. } | RunPhase::Over)
    }

    /// Returns the run lock, if tasks are running under one.
    pub(super) fn lock_mut(&mut self) -> Option<&mut RunLockGuard> {
        match self {
            RunPhase::Running { lock } | RunPhase::Stopping { lock, .. } => lock.as_mut(),
            _ => None,
        }
    }

    /// Returns the next phase and the action to execute. A lock granted after the attempt has
    /// finished is dropped, which releases it.
    pub(super) fn next(self, mut facts: RunFacts<'_>) -> (RunPhase, RunAction) {
        let (now_ns, stop, answer) = (facts.now_ns, facts.stop, facts.answer.take());
        match self {
            RunPhase::Confirming if facts.confirmed => {
                if facts.gated && stop == Stop::No {
                    return (RunPhase::AskingGates { since_ns: now_ns }, RunAction::AskGates);
                }
                after_gates(facts)
            }
            RunPhase::Confirming if stop == Stop::Lost => (RunPhase::Over, RunAction::Discard),
            RunPhase::Confirming if facts.renewal_due_ns == 0 => {
                (RunPhase::Confirming, RunAction::Confirm)
            }
            RunPhase::Confirming => (RunPhase::Confirming, RunAction::Wait(facts.renewal_due_ns)),
            RunPhase::AskingGates { since_ns } => match answer {
                Some(HostAnswer::Refused(end)) => ended(end, None, stop),
                Some(_) => after_gates(facts),
                None if stop != Stop::No => {
                    (RunPhase::Running { lock: None }, RunAction::LookAgain)
                }
                None => {
                    let left_ns = GATE_LIMIT_NS.saturating_sub(now_ns.saturating_sub(since_ns));
                    if left_ns == 0 {
                        return ended(late_gate(), None, stop);
                    }
                    let next_ns = left_ns.min(facts.lease_left_ns.max(1));
                    (RunPhase::AskingGates { since_ns }, RunAction::Wait(next_ns))
                }
            },
            RunPhase::TakingLock => match answer {
                Some(HostAnswer::LockTaken(lock)) => {
                    (RunPhase::Running { lock: Some(lock) }, RunAction::LookAgain)
                }
                Some(HostAnswer::Refused(end)) => ended(end, None, stop),
                _ => (RunPhase::TakingLock, RunAction::Wait(facts.lease_left_ns.max(NS_PER_MS))),
            },
            RunPhase::Running { lock } if stop != Stop::No => stopping(lock, now_ns, facts),
            RunPhase::Running { lock } => match facts.progress {
                RunProgress::Over(end) => ended(end, lock, stop),
                RunProgress::Unfinished { ready, next_ns } if ready.is_empty() => {
                    (RunPhase::Running { lock }, RunAction::Wait(next_ns))
                }
                RunProgress::Unfinished { ready: tasks, next_ns } => {
                    (RunPhase::Running { lock }, RunAction::StartTasks { tasks, next_ns })
                }
            },
            RunPhase::Stopping { lock, since_ns } => stopping(lock, since_ns, facts),
            // Report the outcome even if the release failed: the lock will expire.
            RunPhase::ReleasingLock { end } if answer.is_some() => {
                (RunPhase::Reporting { end, sent_ns: None }, RunAction::LookAgain)
            }
            RunPhase::ReleasingLock { end } => (
                RunPhase::ReleasingLock { end },
                RunAction::Wait(facts.lease_left_ns.max(NS_PER_MS)),
            ),
            RunPhase::Reporting { .. } if stop == Stop::Lost => (RunPhase::Over, RunAction::Forget),
            RunPhase::Reporting { end, sent_ns } => {
                let wait_ns =
                    sent_ns.map_or(0, |sent_ns| (sent_ns + RESEND_NS).saturating_sub(now_ns));
                if wait_ns > 0 {
                    return (RunPhase::Reporting { end, sent_ns }, RunAction::Wait(wait_ns));
                }
                let report = RunAction::Report { end: end.clone(), again: sent_ns.is_some() };
                (RunPhase::Reporting { end, sent_ns: Some(now_ns) }, report)
            }
            RunPhase::Over => (RunPhase::Over, RunAction::Forget),
        }
    }
}

/// Transition after the preconditions pass: acquires the run lock if one is required.
fn after_gates(facts: RunFacts<'_>) -> (RunPhase, RunAction) {
    match facts.locks {
        Some(locks) if facts.stop == Stop::No => {
            (RunPhase::TakingLock, RunAction::TakeLock(locks.clone()))
        }
        _ => (RunPhase::Running { lock: None }, RunAction::LookAgain),
    }
}

/// Transition for an attempt whose handlers were signaled to stop. The attempt finishes when they
/// have stopped or the grace period expires.
fn stopping(
    lock: Option<RunLockGuard>,
    since_ns: u64,
    facts: RunFacts<'_>,
) -> (RunPhase, RunAction) {
    if let RunProgress::Over(end) = facts.progress {
        return ended(end, lock, facts.stop);
    }
    let grace_ns = u64::from(facts.schedule.grace_ms) * NS_PER_MS;
    let left_ns = grace_ns.saturating_sub(facts.now_ns.saturating_sub(since_ns));
    if left_ns > 0 {
        // No task can start now, and a handler that stops wakes the thread. Ignore a lost lease:
        // its remaining time of 0 would cause a busy loop.
        let lease_ns = if facts.stop == Stop::Lost { u64::MAX } else { facts.lease_left_ns.max(1) };
        return (RunPhase::Stopping { lock, since_ns }, RunAction::Wait(left_ns.min(lease_ns)));
    }
    let why = facts.stop.as_str();
    tracing::error!(
        schedule = facts.schedule.id,
        run = facts.run,
        why,
        "a handler did not stop within the grace period; its token will be fenced"
    );
    let message = format!("did not stop within the grace period ({why})");
    ended(RunEnd { end: AttemptEnd::Stuck, message }, lock, facts.stop)
}

/// Transition for a finished attempt. The run lock is released before the outcome is reported. A
/// lost attempt reports nothing and drops its lock, which releases it in the background.
fn ended(end: RunEnd, lock: Option<RunLockGuard>, stop: Stop) -> (RunPhase, RunAction) {
    match lock {
        _ if stop == Stop::Lost => (RunPhase::Over, RunAction::Forget),
        Some(lock) => (RunPhase::ReleasingLock { end }, RunAction::ReleaseLock(lock)),
        None => (RunPhase::Reporting { end, sent_ns: None }, RunAction::LookAgain),
    }
}

/// Returns the outcome for a precondition timeout.
fn late_gate() -> RunEnd {
    RunEnd {
        end: AttemptEnd::Postponed { retry_ms: POSTPONE_MS },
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
    use crate::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder};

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
    struct Walk {
        phase: RunPhase,
        schedule: Schedule,
        now_ns: u64,
        stop: Stop,
        confirmed: bool,
        gated: bool,
        locks: Arc<RunLockService>,
        released: Receiver<u64>,
    }

    impl Walk {
        /// Starts in `phase`, with preconditions and a lock service configured.
        fn from(phase: RunPhase) -> Walk {
            let (send, released) = channel();
            let workers = crate::base::worker_pool::WorkerPool::unbounded("test");
            let service = Arc::new(ReportingLocks(Mutex::new(send)));
            let locks = RunLockService::new(service, workers).unwrap();
            Walk {
                phase,
                schedule: Schedule { grace_ms: 2_000, ..Schedule::default() },
                now_ns: 100 * S,
                stop: Stop::No,
                confirmed: true,
                gated: true,
                locks: Arc::new(locks),
                released,
            }
        }

        fn lock(&self) -> RunLockGuard {
            match self.locks.take("run", Duration::from_secs(60), self.now_ns) {
                RunLockOutcome::Held(held) => held,
                _ => panic!("the lock is not free"),
            }
        }

        fn step(&mut self, answer: Option<HostAnswer>, progress: RunProgress) -> RunAction {
            let facts = RunFacts {
                run: 1,
                schedule: &self.schedule,
                now_ns: self.now_ns,
                stop: self.stop,
                lease_left_ns: if self.stop == Stop::Lost { 0 } else { 10 * S },
                confirmed: self.confirmed,
                renewal_due_ns: 0,
                gated: self.gated,
                locks: Some(&self.locks),
                answer,
                progress,
            };
            let (phase, action) = std::mem::take(&mut self.phase).next(facts);
            self.phase = phase;
            action
        }

        fn look(&mut self) -> RunAction {
            self.step(None, going(&[]))
        }

        fn answer(&mut self, answer: HostAnswer) -> RunAction {
            self.step(Some(answer), going(&[]))
        }

        /// Waits for the background release and returns whether it happened.
        fn is_released(&self) -> bool {
            self.released.recv_timeout(*crate::waiting::LIMIT) == Ok(7)
        }
    }

    fn going(ready: &[usize]) -> RunProgress {
        RunProgress::Unfinished { ready: ready.to_vec(), next_ns: 5 * S }
    }

    fn end(end: AttemptEnd) -> RunEnd {
        RunEnd { end, message: String::new() }
    }

    fn over(how: AttemptEnd) -> RunProgress {
        RunProgress::Over(end(how))
    }

    #[test]
    fn an_attempt_goes_through_all_phases_and_its_end_is_sent_until_it_is_answered() {
        let mut walk = Walk::from(RunPhase::Confirming);
        walk.confirmed = false;
        assert!(matches!(walk.look(), RunAction::Confirm));
        walk.confirmed = true;
        assert!(matches!(walk.look(), RunAction::AskGates));
        assert!(matches!(walk.look(), RunAction::Wait(GATE_LIMIT_NS)));
        assert!(matches!(walk.answer(HostAnswer::GatesOpen), RunAction::TakeLock(_)));
        let taken = HostAnswer::LockTaken(walk.lock());
        assert!(matches!(walk.answer(taken), RunAction::LookAgain));
        let RunAction::StartTasks { tasks, .. } = walk.step(None, going(&[0, 2])) else {
            panic!("no task was started");
        };
        assert_eq!(tasks, [0, 2]);
        assert!(matches!(walk.look(), RunAction::Wait(next) if next == 5 * S));
        assert!(!walk.phase.has_ended());

        let done = walk.step(None, over(AttemptEnd::Succeeded));
        assert!(matches!(done, RunAction::ReleaseLock(_)) && walk.phase.has_ended());
        assert!(matches!(walk.look(), RunAction::Wait(_)), "the lock is released first");
        assert!(matches!(walk.answer(HostAnswer::LockReleased), RunAction::LookAgain));
        assert!(matches!(walk.look(), RunAction::Report { again: false, .. }));
        assert!(matches!(walk.look(), RunAction::Wait(RESEND_NS)));
        walk.now_ns += RESEND_NS;
        let RunAction::Report { end: sent, again: true } = walk.look() else {
            panic!("the outcome was not resent");
        };
        assert_eq!(sent, end(AttemptEnd::Succeeded));
        // Another attempt may own the run by now.
        walk.stop = Stop::Lost;
        assert!(matches!(walk.look(), RunAction::Forget));
    }

    #[test]
    fn phases_that_a_run_does_not_need_are_left_out() {
        let mut walk = Walk::from(RunPhase::Confirming);
        walk.gated = false;
        assert!(matches!(walk.look(), RunAction::TakeLock(_)));
        let mut walk = Walk::from(RunPhase::Confirming);
        walk.stop = Stop::Cancelled;
        assert!(matches!(walk.look(), RunAction::LookAgain));
        assert!(matches!(walk.phase, RunPhase::Running { lock: None }));
    }

    #[test]
    fn an_attempt_that_the_ledger_refuses_is_not_begun() {
        let mut walk = Walk::from(RunPhase::Confirming);
        (walk.confirmed, walk.stop) = (false, Stop::Lost);
        assert!(matches!(walk.look(), RunAction::Discard));
    }

    #[test]
    fn the_lock_of_a_run_that_is_lost_meanwhile_is_given_back() {
        let mut walk = Walk::from(RunPhase::TakingLock);
        walk.stop = Stop::Lost;
        assert!(matches!(walk.look(), RunAction::Wait(NS_PER_MS)));
        let taken = HostAnswer::LockTaken(walk.lock());
        assert!(matches!(walk.answer(taken), RunAction::LookAgain));
        assert!(matches!(walk.step(None, over(AttemptEnd::Failed)), RunAction::Forget));
        assert!(matches!(walk.phase, RunPhase::Over) && walk.is_released());
    }

    #[test]
    fn a_lock_that_comes_after_the_end_is_given_back() {
        let mut walk =
            Walk::from(RunPhase::Reporting { end: end(AttemptEnd::Failed), sent_ns: None });
        let taken = HostAnswer::LockTaken(walk.lock());
        assert!(matches!(walk.answer(taken), RunAction::Report { .. }) && walk.is_released());
    }

    #[test]
    fn a_run_that_is_cancelled_while_gates_are_asked_ends_without_their_answer() {
        let mut walk = Walk::from(RunPhase::AskingGates { since_ns: 100 * S });
        walk.stop = Stop::Cancelled;
        assert!(matches!(walk.look(), RunAction::LookAgain));
        assert!(matches!(walk.step(None, over(AttemptEnd::Cancelled)), RunAction::LookAgain));
        // The late precondition result is ignored.
        let RunAction::Report { end: sent, .. } = walk.answer(HostAnswer::GatesOpen) else {
            panic!("the outcome was not reported");
        };
        assert_eq!(sent, end(AttemptEnd::Cancelled));
    }

    #[test]
    fn a_gate_that_refuses_or_is_late_puts_the_run_off() {
        let postponed = AttemptEnd::Postponed { retry_ms: POSTPONE_MS };
        let mut walk = Walk::from(RunPhase::AskingGates { since_ns: 100 * S });
        assert!(matches!(walk.answer(HostAnswer::Refused(end(postponed))), RunAction::LookAgain));
        assert!(matches!(&walk.phase, RunPhase::Reporting { end, .. } if end.end == postponed));

        let mut walk = Walk::from(RunPhase::AskingGates { since_ns: 100 * S });
        walk.now_ns += GATE_LIMIT_NS - 1;
        assert!(matches!(walk.look(), RunAction::Wait(1)));
        walk.now_ns += 1;
        assert!(matches!(walk.look(), RunAction::LookAgain));
        assert!(matches!(&walk.phase, RunPhase::Reporting { end, .. } if end.end == postponed));
    }

    #[test]
    fn a_handler_that_does_not_stop_within_the_grace_is_stuck() {
        let mut walk = Walk::from(RunPhase::Confirming);
        walk.phase = RunPhase::Running { lock: Some(walk.lock()) };
        walk.stop = Stop::TimedOut;
        assert!(matches!(walk.look(), RunAction::Wait(left) if left == 2 * S));
        walk.now_ns += 2 * S - 1;
        assert!(matches!(walk.look(), RunAction::Wait(1)) && !walk.phase.has_ended());
        walk.now_ns += 1;
        assert!(matches!(walk.look(), RunAction::ReleaseLock(_)));
        let RunPhase::ReleasingLock { end } = &walk.phase else {
            panic!("the lock was not released")
        };
        assert_eq!(end.end, AttemptEnd::Stuck);
        assert_eq!(end.message, "did not stop within the grace period (timed_out)");
    }

    // Regression test: the main thread used to spin until the handler returned.
    #[test]
    fn a_lost_run_whose_handler_goes_on_is_not_looked_at_again_at_once() {
        let mut walk = Walk::from(RunPhase::Running { lock: None });
        walk.stop = Stop::Lost;
        let unfinished = RunProgress::Unfinished { ready: Vec::new(), next_ns: 0 };
        assert!(matches!(walk.step(None, unfinished), RunAction::Wait(left) if left == 2 * S));
    }
}
