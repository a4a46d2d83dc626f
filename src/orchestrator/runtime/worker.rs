//! [`WorkerState`]: all that changes in a worker, as one plain value behind one mutex.
//!
//! The orchestrator's threads, the handlers and the ledger's responses all take that mutex, make
//! one change, and perform its effects after they have released it. No host code runs under it,
//! and nothing waits for the ledger.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::attempt::{Assignment, Attempt, AttemptId, AttemptStep, Now, SentRequest, Surroundings};
use super::clock_report::WallClockReport;
use super::declarations::Declarations;
use super::host::TargetLister;
use super::metrics::OrchestratorMetrics;
use super::phase::{RunAction, Stop};
use super::registration::WorkerRegistration;
use super::themis_api::ChangeRateLimiter;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Moment, SessionId, process};
use crate::ledger::schedules::{AssignedAttempt, OrchOp, Run};

#[derive(Default)]
pub(super) struct WorkerState {
    /// Whether this orchestrator executes runs and may drive. It has then set the session's
    /// `has_orchestrator` flag, and must clear it.
    pub(super) is_working: bool,
    pub(super) is_closed: bool,
    pub(super) registration: WorkerRegistration,
    pub(super) clock_report: WallClockReport,
    pub(super) declarations: Declarations,
    pub(super) targets: TargetLister,
    pub(super) change_limiter: ChangeRateLimiter,
    pub(super) metrics: OrchestratorMetrics,
    /// An attempt stays until it is settled and its handlers have returned. An ordered map keeps
    /// simulations deterministic.
    attempts: BTreeMap<AttemptId, Attempt>,
}

/// Returns whether neither the ledger nor a handler needs an attempt any more.
fn is_over(attempt: &Attempt) -> bool {
    attempt.is_settled() && !attempt.tasks.is_running()
}

impl WorkerState {
    /// Checks the whole state in a build with debug assertions. Each attempt is also checked after
    /// each of its changes.
    pub(super) fn debug_check(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.registration.check_invariants();
        self.targets.check_invariants();
        for (id, attempt) in &self.attempts {
            assert_eq!(*id, attempt.assignment.id(), "an attempt is stored under its ID");
            assert!(!is_over(attempt), "an attempt that is over is removed");
            attempt.check_invariants();
        }
    }

    pub(super) fn attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.values()
    }

    pub(super) fn attempt(&self, id: AttemptId) -> Option<&Attempt> {
        self.attempts.get(&id)
    }

    /// Returns the attempts that have something left to do or to send.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts().filter(|attempt| !attempt.is_settled())
    }

    fn change<R>(&mut self, id: AttemptId, change: impl FnOnce(&mut Attempt) -> R) -> Option<R> {
        let attempt = self.attempts.get_mut(&id)?;
        let result = change(attempt);
        if cfg!(debug_assertions) {
            attempt.check_invariants();
        }
        if is_over(attempt) {
            self.attempts.remove(&id);
        }
        Some(result)
    }

    /// Reconciles the attempts of a session with the ledger: adopts new assignments, and stops
    /// attempts that were cancelled or ended. Those of an earlier session learn that from their
    /// renewals.
    pub(super) fn reconcile(
        &mut self,
        session: SessionId,
        assigned: &[AssignedAttempt],
        new_runs: Vec<Run>,
    ) {
        for run in new_runs {
            let Some(token) = run.token else { continue };
            self.attempts.insert((run.id, token), Attempt::new(session, run, token));
        }
        for ((_, token), attempt) in &mut self.attempts {
            if attempt.assignment.session == session {
                let at = assigned.binary_search_by_key(token, |listed| listed.token);
                attempt.follow(at.ok().map(|at| &assigned[at]));
            }
        }
    }

    /// See [`Attempt::advance`]. Returns `None` if the attempt has nothing left to do.
    pub(super) fn advance(
        &mut self,
        id: AttemptId,
        mut around: Surroundings<'_>,
        now: Now,
    ) -> Option<(Arc<Assignment>, AttemptStep)> {
        let attempt = self.attempts.get(&id).filter(|attempt| !attempt.is_settled())?;
        let assignment = attempt.assignment.clone();
        let (had_started, elapsed_ns) =
            (attempt.tasks.has_started(), attempt.elapsed_ns(now.local));
        around.is_leaving |= self.is_closed;
        around.is_replaced = !attempt.is_confirmed()
            && self.declarations.replaces(&assignment.schedule, assignment.token);
        let step = self.change(id, |attempt| attempt.advance(around, now))?;
        match step.action {
            RunAction::StartTasks { .. } if !had_started => self
                .metrics
                .started(now.cluster_ms.saturating_sub(assignment.tick_ms).max(0) as u64),
            RunAction::Report { is_retry: false, .. } if had_started => {
                self.metrics.durations.record(elapsed_ns / NS_PER_MS)
            }
            _ => {}
        }
        Some((assignment, step))
    }

    /// Returns the renewals that must be sent now.
    pub(super) fn take_due_renewals(&mut self, now: Now) -> Vec<(AttemptId, SentRequest, OrchOp)> {
        let mut due = Vec::new();
        for (id, attempt) in &mut self.attempts {
            if attempt.renewal_due_ns().is_some_and(|due_ns| due_ns <= now.local.boottime_ns) {
                let ((sent, op), gap_ns) = attempt.renew(now);
                self.metrics.record_renewal(gap_ns);
                due.push((*id, sent, op));
            }
        }
        due
    }

    /// Signals all handlers that the orchestrator is closing, and that they have `timeout` to stop.
    pub(super) fn stop_all(&mut self, timeout: Duration, now: Moment) {
        let timeout_ns = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        for attempt in self.attempts.values_mut() {
            attempt.signal_stop(Stop::Closing);
            attempt.limit_stop(now.boottime_ns, timeout_ns);
        }
    }

    /// Gives up all attempts, because the orchestrator is gone.
    pub(super) fn settle_all(&mut self) {
        self.attempts.values_mut().for_each(Attempt::settle);
        self.attempts.retain(|_, attempt| !is_over(attempt));
    }
}

/// The state with its mutex and its clocks. A handler can outlive the orchestrator, and keeps this
/// part of it.
pub(super) struct SharedWorker {
    state: Mutex<WorkerState>,
    clock: Arc<dyn Clock>,
    /// See [`super::OrchestratorOptions::wall_offset_ms`].
    wall_offset_ms: i64,
    generation: u64,
}

impl SharedWorker {
    pub(super) fn new(clock: Arc<dyn Clock>, wall_offset_ms: i64) -> SharedWorker {
        let generation = process::generation();
        SharedWorker { state: Mutex::default(), clock, wall_offset_ms, generation }
    }

    /// Returns whether this process is a forked child, in which a mutex may stay locked for ever.
    pub(super) fn is_forked(&self) -> bool {
        !process::is_generation(self.generation)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, WorkerState> {
        lock(&self.state)
    }

    /// Locks the state, and then reads the clocks. Time therefore never goes back for the state.
    pub(super) fn lock_now(&self) -> (MutexGuard<'_, WorkerState>, Now) {
        let state = self.lock();
        let (wall_ms, local) = (self.wall_ms(), self.now());
        let cluster_ms = state.clock_report.cluster_time_ms(wall_ms, local);
        (state, Now { local, cluster_ms })
    }

    /// Reads or changes an attempt. Returns `None` if it is gone, as all are in a forked child.
    pub(super) fn with_attempt<R>(
        &self,
        id: AttemptId,
        change: impl FnOnce(&mut Attempt, Now) -> R,
    ) -> Option<R> {
        if self.is_forked() {
            return None;
        }
        let (mut state, now) = self.lock_now();
        state.change(id, |attempt| change(attempt, now))
    }

    /// Waits until an attempt is signaled to stop, or for `timeout`.
    pub(super) fn wait_for_stop(&self, assignment: &Assignment, timeout: Duration) {
        let may_continue = |state: &mut WorkerState| {
            state.attempt(assignment.id()).is_some_and(|attempt| attempt.stop() == Stop::No)
        };
        drop(assignment.stop_signal.wait_while(&self.state, timeout, may_continue));
    }

    pub(super) fn now(&self) -> Moment {
        Moment::now(&*self.clock)
    }

    /// Returns the raw wall clock, in Unix ms. Scheduling uses [`Now::cluster_ms`].
    pub(super) fn wall_ms(&self) -> i64 {
        let now_ms = i64::try_from(self.clock.realtime_ns() / NS_PER_MS).unwrap_or(i64::MAX);
        now_ms.saturating_add(self.wall_offset_ms)
    }
}
