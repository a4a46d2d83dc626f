//! One attempt on this worker, as a plain value. Time is an argument, and the caller performs the
//! effects.
//!
//! Only the ledger ends an attempt. Whatever the handlers have been told, the worker renews the
//! [lease](super::lease) until they have returned and the outcome is on its way, or until the
//! ledger refuses. The run would otherwise start again beside a handler that is still running.

use std::sync::Arc;

use super::context::TaskResult;
use super::lease::{LeaseTerm, RunLease};
use super::phase::{
    HostResult, PhaseInputs, RETRY_NS, RequestState, RunAction, RunPhase, Stop, grace_ns,
};
use super::run_lock::{LockRenewal, RunLockGuard, RunLockService};
use super::tasks::{AttemptTasks, TaskTry};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::Condvar;
use crate::base::{Error, Moment, Result, SessionId, Status, Token};
use crate::ledger::schedules::{
    AssignedAttempt, FailureNotice, OrchOp, OrchOutcome, Run, Schedule, WindowClosePolicy,
    truncate_message,
};

/// Time that a cancelled coroutine gets to clean up, at most, in ns.
const CLEANUP_MAX_NS: u64 = 1_000 * NS_PER_MS;

/// Longest time for which a change of a task waits for a renewal to report it, in ns. It is the
/// default period of renewals, so only a longer lease costs a further one.
const REPORT_DELAY_NS: u64 = 5_000 * NS_PER_MS;

/// The ID of a run, and the token of one of its attempts.
pub(super) type AttemptId = (u64, Token);

/// The present, by the local clocks and by this node's estimate of cluster time.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) local: Moment,
    /// In Unix ms.
    pub(super) cluster_ms: i64,
}

/// The part of an attempt that never changes, and which its handlers read without the mutex.
pub(super) struct Assignment {
    pub(super) run: u64,
    pub(super) token: Token,
    pub(super) number: u32,
    /// The session to which the attempt was assigned. The attempt can outlive it.
    pub(super) session: SessionId,
    pub(super) schedule: Arc<Schedule>,
    pub(super) target: String,
    pub(super) tick_ms: i64,
    pub(super) params: Option<String>,
    pub(super) failure: Option<Box<FailureNotice>>,
    closes_ms: i64,
    /// Notified under the worker's mutex when the attempt must stop.
    pub(super) stop_signal: Condvar,
}

impl Assignment {
    pub(super) fn id(&self) -> AttemptId {
        (self.run, self.token)
    }
}

/// How far an attempt is from having ended in the ledger. It never moves back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Valid,
    /// The attempt cannot go on, but is still renewed: its run lock is gone, or a lapse of its
    /// lease has interrupted a handler.
    Lost,
    /// The ledger has ended the attempt.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    /// The first renewal.
    Confirmation,
    Renewal,
    /// The result of the task with this index.
    TaskResult(usize),
    Outcome,
}

/// What [`Attempt::on_response`] needs to know of a request.
#[derive(Clone, Copy)]
pub(super) struct SentRequest {
    kind: RequestKind,
    /// A time before the request was sent.
    at: Moment,
    /// The number of changes to the tasks that it reports.
    changes: u64,
}

/// What a transition needs to know of the worker and its host.
pub(super) struct Surroundings<'a> {
    /// Whether the worker takes no new run.
    pub(super) is_leaving: bool,
    /// See [`PhaseInputs::is_replaced`].
    pub(super) is_replaced: bool,
    pub(super) has_preconditions: bool,
    pub(super) locks: Option<&'a Arc<RunLockService>>,
}

/// The effects of [`Attempt::advance`], which the caller performs with no mutex held.
pub(super) struct AttemptStep {
    pub(super) requests: Vec<(SentRequest, OrchOp)>,
    pub(super) lock_renewal: Option<LockRenewal>,
    /// The tries to start, each with its task's checkpoint.
    pub(super) tries: Vec<(TaskTry, Vec<u8>)>,
    pub(super) action: RunAction,
    /// Time until the run lock or a task's result needs attention, in ns.
    pub(super) next_ns: u64,
}

/// The thread that a response has given work.
pub(super) enum ThreadToWake {
    Neither,
    Main,
    Renewals,
}

pub(super) struct Attempt {
    pub(super) assignment: Arc<Assignment>,
    pub(super) tasks: AttemptTasks,
    /// Progress of the run, per mille.
    pub(super) progress: u16,
    /// See [`AssignedAttempt::throttles`].
    pub(super) throttles: Option<Arc<Schedule>>,
    phase: RunPhase,
    standing: Standing,
    /// The first request to stop. It is never [`Stop::Lost`].
    requested_stop: Stop,
    /// See [`super::TaskContext::is_out_of_time`], in BOOTTIME ns.
    out_of_time_ns: u64,
    /// Set once the first renewal has been sent.
    may_be_accepted: bool,
    /// Send time of the first acknowledged renewal. `None` until the ledger confirms the attempt.
    started: Option<Moment>,
    lease: RunLease,
    /// Send time of the latest renewal, acknowledged or not, in BOOTTIME ns.
    renewal_sent_ns: u64,
    /// When the next renewal is due, in BOOTTIME ns.
    renewal_due_ns: u64,
    /// The confirmation at first, and finally the outcome.
    request: RequestState,
    /// Whether the latest response was an error, which has then been logged.
    is_failing: bool,
    /// Number of checkpoints that the handlers have begun to save.
    checkpoints: u64,
    /// The result of a precondition check or a lock call, until the next transition takes it.
    host_result: Option<HostResult>,
    /// Whether a handler or the host has given a result since the last transition.
    has_news: bool,
    /// Set once nothing is left to send. The attempt then stays only for a handler that remains.
    is_settled: bool,
    /// A run lock that is no longer renewed. It is released when the last handler has returned.
    abandoned_lock: Option<RunLockGuard>,
}

impl Attempt {
    pub(super) fn new(session: SessionId, run: Run, token: Token) -> Attempt {
        Attempt {
            tasks: AttemptTasks::new(run.definition.clone(), run.tasks),
            lease: RunLease::new(run.definition.lease_ms),
            assignment: Arc::new(Assignment {
                run: run.id,
                token,
                number: run.attempt,
                session,
                schedule: run.definition,
                target: run.target,
                tick_ms: run.tick_ms,
                params: run.params,
                failure: run.failure,
                closes_ms: run.closes_ms,
                stop_signal: Condvar::default(),
            }),
            progress: 0,
            throttles: None,
            phase: RunPhase::Confirming,
            standing: Standing::Valid,
            requested_stop: Stop::No,
            out_of_time_ns: u64::MAX,
            may_be_accepted: false,
            started: None,
            renewal_sent_ns: 0,
            renewal_due_ns: 0,
            request: RequestState::Unsent,
            is_failing: false,
            checkpoints: 0,
            host_result: None,
            has_news: false,
            is_settled: false,
            abandoned_lock: None,
        }
    }

    /// # Panics
    /// If the attempt contradicts itself.
    pub(super) fn check_invariants(&self) {
        self.tasks.check_invariants();
        let (is_confirmed, is_finished) = (self.started.is_some(), self.phase.is_finished());
        assert!(self.may_be_accepted || !is_confirmed, "a confirmation answers a request");
        let is_confirming = matches!(self.phase, RunPhase::Confirming);
        assert!(is_confirmed || is_confirming || is_finished, "host code awaits the confirmation");
        if self.tasks.has_started() {
            assert!(is_confirmed, "a handler has a lease");
            assert!(self.phase.runs_tasks() || is_finished, "a handler follows the checks");
        }
        if self.tasks.is_running() {
            let is_releasing = matches!(self.phase, RunPhase::ReleasingLock { .. });
            assert!(!is_releasing, "the run lock is not released beside a handler");
        }
        assert!(self.abandoned_lock.is_none() || is_finished, "a running attempt renews its lock");
        assert!(!self.is_settled || is_finished, "a settled attempt has finished");
        assert_ne!(self.requested_stop, Stop::Lost, "a loss is no request");
    }

    /// Returns why no further task may start. A request other than a close comes before a loss,
    /// because it has a grace period to enforce and an outcome to report.
    pub(super) fn stop(&self) -> Stop {
        match self.requested_stop {
            Stop::No | Stop::Closing if self.standing != Standing::Valid => Stop::Lost,
            requested => requested,
        }
    }

    /// Returns why a handler that started in `term` must stop.
    pub(super) fn stop_of(&self, term: LeaseTerm, now: Moment) -> Stop {
        match self.stop() {
            reason if self.phase.is_finished() && reason != Stop::No => reason,
            _ if self.remaining_ns(term, now) == 0 => Stop::Lost,
            reason => reason,
        }
    }

    /// Returns the time for which a handler that started in `term` may rely on the lease, in ns.
    /// A finished attempt no longer owns the run, even if its lease has time left.
    pub(super) fn remaining_ns(&self, term: LeaseTerm, now: Moment) -> u64 {
        let owns_run = self.standing == Standing::Valid && !self.phase.is_finished();
        if owns_run { self.lease.remaining_ns(term, now) } else { 0 }
    }

    /// See [`super::TaskContext::is_out_of_time`].
    pub(super) fn is_out_of_time(&self, term: LeaseTerm, now: Moment) -> bool {
        self.remaining_ns(term, now) == 0 || now.boottime_ns >= self.out_of_time_ns
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.started.is_some()
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub(super) fn has_news(&self) -> bool {
        self.has_news && !self.is_settled
    }

    /// Returns whether the ledger would count the attempt as lost if it heard no more of it.
    pub(super) fn owes_result(&self) -> bool {
        self.may_be_accepted && self.standing != Standing::Refused && !self.is_settled
    }

    /// Returns the time since the attempt started, in ns.
    pub(super) fn elapsed_ns(&self, now: Moment) -> u64 {
        self.started.map_or(0, |started| started.elapsed_ns(now))
    }

    /// Asks the handlers to stop. The first reason wins.
    pub(super) fn signal_stop(&mut self, reason: Stop) {
        if self.requested_stop == Stop::No {
            self.requested_stop = reason;
            self.assignment.stop_signal.notify_all();
        }
    }

    /// Notes that the handlers are given up `time_ns` after `since_ns` (BOOTTIME), or earlier.
    pub(super) fn limit_stop(&mut self, since_ns: u64, time_ns: u64) {
        let cleanup_ns = (time_ns / 5).min(CLEANUP_MAX_NS);
        self.out_of_time_ns =
            self.out_of_time_ns.min(since_ns.saturating_add(time_ns - cleanup_ns));
    }

    fn lower_standing(&mut self, to: Standing) {
        if self.standing < to {
            self.standing = to;
            self.assignment.stop_signal.notify_all();
        }
    }

    /// Applies what the ledger lists for this attempt; `None` if it does not list it.
    pub(super) fn follow(&mut self, listed: Option<&AssignedAttempt>) {
        match listed {
            Some(listed) => {
                if listed.is_cancelling {
                    self.signal_stop(Stop::Cancelled);
                }
                self.throttles = listed.throttles.clone().map(Arc::from);
            }
            None if self.phase.is_finished() => {}
            None => self.lower_standing(Standing::Refused),
        }
    }

    /// Ends all work on the attempt. A handler that remains keeps the run lock.
    pub(super) fn settle(&mut self) {
        if let RunPhase::Running { lock: Some(held) }
        | RunPhase::Stopping { lock: Some(held), .. } = std::mem::take(&mut self.phase)
        {
            self.abandoned_lock = Some(held.abandon());
        }
        self.is_settled = true;
    }

    pub(super) fn next_checkpoint_number(&mut self) -> u64 {
        self.checkpoints += 1;
        self.checkpoints - 1
    }

    /// Records the result of a try. Returns whether its task will be tried again.
    pub(super) fn end_try(
        &mut self,
        ended: TaskTry,
        result: &TaskResult,
        random: u64,
        now: Now,
    ) -> bool {
        // The handler was told to fail, so only `lost_retries` may repeat its task.
        if result.is_err() && self.lease.remaining_ns(ended.term, now.local) == 0 {
            self.lower_standing(Standing::Lost);
        }
        self.has_news = true;
        let jitter = (self.stop() == Stop::No && !self.is_settled).then_some(random);
        self.report_soon(now);
        self.tasks.end_try(ended.task, result, jitter, now)
    }

    pub(super) fn set_note(&mut self, task: usize, text: &str, now: Now) {
        self.tasks.set_note(task, text);
        self.report_soon(now);
    }

    fn report_soon(&mut self, now: Now) {
        self.renewal_due_ns = self.renewal_due_ns.min(now.local.boottime_ns + REPORT_DELAY_NS);
    }

    pub(super) fn on_host_result(&mut self, result: HostResult) {
        (self.host_result, self.has_news) = (Some(result), true);
    }

    /// Returns the run lock, if tasks are running under one.
    pub(super) fn lock_mut(&mut self) -> Option<&mut RunLockGuard> {
        self.phase.lock_mut()
    }

    /// Signals the attempt to stop if a time limit has expired, its window has closed, or a task
    /// has failed under `halt_on_failure`. Returns the time until the next check, in ns.
    fn check_limits(&mut self, now: Now) -> u64 {
        let Assignment { schedule, closes_ms, .. } = &*self.assignment;
        let mut time_left_ns = self.tasks.time_left_ns(now.local.boottime_ns);
        if schedule.max_runtime_ms != 0 {
            let limit_ns = schedule.max_runtime_ms.saturating_mul(NS_PER_MS);
            time_left_ns = time_left_ns.min(limit_ns.saturating_sub(self.elapsed_ns(now.local)));
        }
        let mut open_ns = u64::MAX;
        if *closes_ms != i64::MAX && schedule.on_window_close != WindowClosePolicy::Finish {
            let open_ms = closes_ms.saturating_sub(now.cluster_ms).max(0);
            open_ns = (open_ms as u64).saturating_mul(NS_PER_MS);
        }
        if time_left_ns == 0 {
            self.signal_stop(Stop::TimedOut);
        } else if open_ns == 0 {
            self.signal_stop(Stop::WindowClosed);
        } else if schedule.halt_on_failure && self.tasks.has_failure() {
            self.signal_stop(Stop::Halted);
        }
        time_left_ns.min(open_ns).max(1)
    }

    /// Sends the results of tasks that are due, or else runs one transition.
    pub(super) fn advance(&mut self, around: Surroundings<'_>, now: Now) -> AttemptStep {
        let ((run, token), now_ns) = (self.assignment.id(), now.local.boottime_ns);
        let (results, next_ns) = self.tasks.take_due_results(now_ns);
        let mut step = AttemptStep {
            requests: Vec::new(),
            lock_renewal: None,
            tries: Vec::new(),
            action: RunAction::Continue,
            next_ns,
        };
        for &(task, ok) in &results {
            let report = self.tasks.report(false);
            let op = OrchOp::FinishTask { run, token, task: task as u16, ok, report };
            step.requests.push((self.sending(RequestKind::TaskResult(task), now), op));
        }
        if !results.is_empty() {
            return step;
        }
        if let Some(held) = self.phase.lock_mut() {
            step.lock_renewal = held.take_due_renewal(now_ns);
            match held.next_check_ns(now_ns) {
                Some(check_ns) => step.next_ns = step.next_ns.min(check_ns),
                None => self.lower_standing(Standing::Lost),
            }
        }
        step.action = match self.transition(around, now) {
            RunAction::AbandonLock(held) => {
                self.abandoned_lock = Some(held.abandon());
                RunAction::Continue
            }
            action => action,
        };
        self.begin(&mut step, now);
        step
    }

    fn transition(&mut self, around: Surroundings<'_>, now: Now) -> RunAction {
        if !self.tasks.has_started() {
            // The driver may assign a run before it learns that this node takes none.
            if around.is_leaving {
                self.signal_stop(Stop::Closing);
            }
            // The next attempt checks the preconditions again.
            if self.is_confirmed() && self.lease.has_lapsed(now.local) {
                self.lower_standing(Standing::Lost);
            }
        }
        let limit_ns = if self.phase.runs_tasks() { self.check_limits(now) } else { u64::MAX };
        let (assignment, stop) = (self.assignment.clone(), self.stop());
        // A delivery skips the preconditions and the run lock, which may have caused the failure.
        let is_delivery = assignment.failure.is_some();
        let inputs = PhaseInputs {
            run: assignment.run,
            schedule: &assignment.schedule,
            now_ns: now.local.boottime_ns,
            stop,
            is_refused: self.standing == Standing::Refused,
            has_fresh_lease: self.lease.is_fresh(now.local),
            is_replaced: around.is_replaced,
            confirmed: self.is_confirmed(),
            request: self.request,
            has_unrecorded_task: self.tasks.has_unrecorded_result(),
            has_preconditions: around.has_preconditions && !is_delivery,
            locks: around.locks.filter(|_| !is_delivery),
            result: self.host_result.take(),
            progress: self.tasks.progress(stop, limit_ns, now.local.boottime_ns),
        };
        let action;
        (self.phase, action) = std::mem::take(&mut self.phase).next(inputs);
        self.has_news = false;
        if let RunPhase::Stopping { since_ns, .. } = self.phase {
            self.limit_stop(since_ns, grace_ns(&assignment.schedule, stop));
        }
        action
    }

    /// Records that the action of `step` is under way, and adds its request or its tries.
    fn begin(&mut self, step: &mut AttemptStep, now: Now) {
        match &step.action {
            RunAction::Confirm => {
                (self.request, self.may_be_accepted) = (RequestState::InFlight, true);
                step.requests.push(self.renewal(RequestKind::Confirmation, now));
            }
            RunAction::StartTasks { tasks, .. } => {
                // A declined run is reported as unable to start until the ledger learns of this.
                if !self.tasks.has_started() && self.assignment.number > 1 {
                    self.renewal_due_ns = 0;
                }
                self.report_soon(now);
                let term = self.lease.term();
                step.tries.extend(tasks.iter().map(|at| self.tasks.begin_try(*at, term, now)));
            }
            RunAction::Report { end, .. } => {
                self.request = RequestState::InFlight;
                let op = OrchOp::Finish {
                    run: self.assignment.run,
                    token: self.assignment.token,
                    end: end.end,
                    message: truncate_message(&end.message),
                    now_ms: now.cluster_ms,
                    report: self.tasks.report(true),
                };
                step.requests.push((self.sending(RequestKind::Outcome, now), op));
            }
            RunAction::Discard => self.settle(),
            _ => {}
        }
    }

    fn sending(&self, kind: RequestKind, now: Now) -> SentRequest {
        SentRequest { kind, at: now.local, changes: self.tasks.changes() }
    }

    fn renewal(&mut self, kind: RequestKind, now: Now) -> (SentRequest, OrchOp) {
        self.renewal_sent_ns = now.local.boottime_ns;
        self.renewal_due_ns = self.renewal_sent_ns + self.lease.renewal_period_ns();
        let ((run, token), has_started) = (self.assignment.id(), self.tasks.has_started());
        let (progress, report) = (self.progress, self.tasks.report(false));
        let op = OrchOp::Renew { run, token, progress, has_started, report };
        (self.sending(kind, now), op)
    }

    /// Returns when the next renewal is due, in BOOTTIME ns, unless the attempt needs none.
    pub(super) fn renewal_due_ns(&self) -> Option<u64> {
        // A renewal behind the outcome would only be counted as a stale token.
        let is_outcome_in_flight = matches!(self.phase, RunPhase::Reporting { .. })
            && self.request == RequestState::InFlight;
        let needs_renewals = self.is_confirmed() && self.owes_result() && !is_outcome_in_flight;
        needs_renewals.then_some(self.renewal_due_ns)
    }

    /// Returns a renewal, and the time since the previous one, in ns.
    pub(super) fn renew(&mut self, now: Now) -> ((SentRequest, OrchOp), u64) {
        let gap_ns = now.local.boottime_ns.saturating_sub(self.renewal_sent_ns);
        (self.renewal(RequestKind::Renewal, now), gap_ns)
    }

    pub(super) fn on_response(
        &mut self,
        sent: SentRequest,
        response: Result<OrchOutcome>,
        now: Moment,
    ) -> ThreadToWake {
        let retry = response.as_ref().err().and_then(|error| self.retry(sent.kind, error, now));
        if response.is_ok() {
            self.tasks.acknowledge(sent.changes);
        }
        match (sent.kind, response, retry) {
            (RequestKind::TaskResult(task), ..) => self.tasks.set_result_request(task, retry),
            (RequestKind::Renewal, _, Some(RequestState::Failed { retry_ns })) => {
                self.renewal_due_ns = self.renewal_due_ns.min(retry_ns);
                return ThreadToWake::Renewals;
            }
            (_, _, Some(retry)) => self.request = retry,
            // Any answer ends the attempt: the outcome was recorded, or the token is stale.
            (RequestKind::Outcome, ..) => self.settle(),
            (kind, Ok(OrchOutcome::Renewed { cancel, .. }), _) => {
                let was_fresh = self.lease.is_fresh(now);
                self.lease.renewed(sent.at, now);
                self.is_failing = false;
                if kind == RequestKind::Confirmation {
                    (self.started, self.request) = (Some(sent.at), RequestState::Unsent);
                } else if cancel {
                    self.signal_stop(Stop::Cancelled);
                } else if was_fresh {
                    // No task has been waiting for this acknowledgement.
                    return ThreadToWake::Neither;
                }
            }
            _ => self.lower_standing(Standing::Refused),
        }
        ThreadToWake::Main
    }

    /// Returns the state of a request that has failed, or `None` to give it up. The ledger clock
    /// runs while the ACL refuses this node, so a lease that has lapsed then ends there too. An
    /// outage is logged once for each attempt.
    fn retry(&mut self, kind: RequestKind, error: &Error, now: Moment) -> Option<RequestState> {
        if error.status() == Status::Forbidden
            && (!self.is_confirmed() || self.lease.has_lapsed(now))
        {
            self.lower_standing(Standing::Refused);
            return None;
        }
        if !std::mem::replace(&mut self.is_failing, true) {
            let action = match kind {
                RequestKind::Confirmation => "confirm the run's lease",
                RequestKind::Renewal => "renew the run's lease",
                RequestKind::TaskResult(_) => "record a task's result",
                RequestKind::Outcome => "record the run's outcome",
            };
            tracing::warn!(run = self.assignment.run, %error, "cannot {action}; retrying");
        }
        Some(RequestState::Failed { retry_ns: now.boottime_ns + RETRY_NS })
    }
}
