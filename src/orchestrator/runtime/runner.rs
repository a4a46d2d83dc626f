//! Executes the attempts assigned to this node: starts their handlers, enforces their time limits,
//! renews their [leases](super::lease) and reports their outcomes.
//!
//! Only the ledger ends an attempt. Whatever the handlers have been told, the worker renews until
//! they have returned and the outcome is on its way, or until the ledger refuses. The run would
//! otherwise start again beside a handler that is still running.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::context::{RequestState, RunAttempt, Stop, TaskContext, TaskResult};
use super::phase::{
    CALLBACK_TIMEOUT_NS, HostResult, PhaseInputs, RETRY_NS, RunAction, RunOutcome, RunPhase,
    RunProgress, grace_ns, hand_back,
};
use super::{Handler, OrchestratorCore};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, CollectTree, Error, Moment, SessionId, Status, Token};
use crate::ledger::schedules::{
    self, AssignedAttempt, AttemptOutcome, OrchOp, OrchOutcome, Run, TaskRecord, WindowClosePolicy,
};
use crate::orchestrator::planner::dag::{
    DagDecision, TaskStage, advance, backoff_ms, should_retry,
};

#[derive(Default)]
struct TaskProgress {
    tries: u32,
    /// Earliest time of the next try after a failure, in BOOTTIME ns.
    retry_ns: Option<u64>,
    /// Start of the current try, in BOOTTIME ns.
    started_ns: u64,
    checkpoint: Vec<u8>,
    /// Set from the end of the task until the ledger has answered its result.
    result_request: Option<RequestState>,
}

pub(super) struct AttemptState {
    attempt: Arc<RunAttempt>,
    /// The session to which the attempt was assigned. The attempt can outlive it.
    session: SessionId,
    /// Set once the first renewal has been sent.
    may_be_accepted: bool,
    phase: RunPhase,
    stages: Vec<TaskStage>,
    tasks: Vec<TaskProgress>,
    /// Error message of the first failed task.
    message: String,
    closes_ms: i64,
}

impl Drop for AttemptState {
    fn drop(&mut self) {
        if let RunPhase::Running { lock: Some(held) }
        | RunPhase::Stopping { lock: Some(held), .. } = std::mem::take(&mut self.phase)
        {
            held.abandon(&self.attempt);
        }
    }
}

impl AttemptState {
    pub(super) fn attempt(&self) -> &RunAttempt {
        &self.attempt
    }

    pub(super) fn has_started(&self) -> bool {
        self.attempt.has_started.load(SeqCst)
    }

    /// Returns whether the ledger would count the attempt as lost if it heard no more of it.
    pub(super) fn owes_result(&self) -> bool {
        self.may_be_accepted && !self.attempt.is_refused()
    }

    fn needs_renewals(&self) -> bool {
        // A renewal behind the outcome would only be counted as a stale token.
        let is_outcome_in_flight = matches!(self.phase, RunPhase::Reporting { .. })
            && *lock(&self.attempt.request) == RequestState::InFlight;
        self.attempt.is_confirmed() && !self.attempt.is_refused() && !is_outcome_in_flight
    }

    /// Renews the run lock, and loses the attempt if the lock is gone. Returns the time until the
    /// next call is due, in ns.
    fn maintain_lock(&mut self, now: Moment, manual: bool) -> u64 {
        let Some(held) = self.phase.lock_mut() else { return u64::MAX };
        held.renew_if_due(now.boottime_ns, manual).unwrap_or_else(|| {
            self.attempt.lose();
            u64::MAX
        })
    }

    /// Signals the attempt to stop if a time limit has expired, its window has closed, or a task
    /// has failed under `halt_on_failure`. Returns the time until the next check, in ns.
    fn check_limits(&self, now: Moment, wall_ms: i64) -> u64 {
        let (attempt, definition) = (&self.attempt, &self.attempt.schedule);
        let mut next = u64::MAX;
        if definition.max_runtime_ms != 0 {
            let bound = definition.max_runtime_ms.saturating_mul(NS_PER_MS);
            let remaining = bound.saturating_sub(attempt.elapsed_ns(now));
            if remaining == 0 {
                attempt.signal_stop(Stop::TimedOut);
            }
            next = next.min(remaining.max(1));
        }
        for (index, task) in self.tasks.iter().enumerate() {
            let bound = definition.tasks[index].max_runtime_ms.saturating_mul(NS_PER_MS);
            if bound != 0 && self.stages[index] == TaskStage::Running {
                let remaining =
                    bound.saturating_sub(now.boottime_ns.saturating_sub(task.started_ns));
                if remaining == 0 {
                    attempt.signal_stop(Stop::TimedOut);
                }
                next = next.min(remaining.max(1));
            }
        }
        if self.closes_ms != i64::MAX && definition.on_window_close != WindowClosePolicy::Finish {
            let remaining = self.closes_ms.saturating_sub(wall_ms);
            if remaining <= 0 {
                attempt.signal_stop(Stop::WindowClosed);
            }
            next = next.min((remaining.max(1) as u64).saturating_mul(NS_PER_MS));
        }
        if definition.halt_on_failure && self.stages.contains(&TaskStage::Finished(false)) {
            attempt.signal_stop(Stop::Halted);
        }
        next
    }

    fn begin_try(&mut self, task: usize, now: Moment) {
        let state = &mut self.tasks[task];
        (state.retry_ns, state.tries, state.started_ns) = (None, state.tries + 1, now.boottime_ns);
        self.stages[task] = TaskStage::Running;
    }

    /// Advances the dependency graph of the run's tasks. `limit_ns` is the time until the next time
    /// limit expires.
    fn progress(&mut self, stop: Stop, limit_ns: u64, now: Moment) -> RunProgress {
        let mut ready = match advance(&self.attempt.schedule, &mut self.stages, stop != Stop::No) {
            DagDecision::Finished(ok) => return RunProgress::Finished(self.outcome(stop, ok)),
            DagDecision::Start(tasks) => tasks,
        };
        ready.retain(|task| self.tasks[*task].retry_ns.is_none_or(|at| at <= now.boottime_ns));
        let backoffs = self.tasks.iter().enumerate().filter(|(at, _)| !ready.contains(at));
        let next_retry_ns = backoffs
            .filter_map(|(_, task)| task.retry_ns)
            .filter(|at| *at > now.boottime_ns)
            .map(|at| at - now.boottime_ns)
            .min();
        RunProgress::Unfinished { ready, next_ns: limit_ns.min(next_retry_ns.unwrap_or(u64::MAX)) }
    }

    /// Returns the attempt's outcome once no task is running and none will start.
    fn outcome(&self, stop: Stop, ok: bool) -> RunOutcome {
        let is_between_tasks = (self.tasks.iter().zip(&self.stages))
            .all(|(task, stage)| task.tries == 0 || *stage == TaskStage::Finished(true));
        let end = match stop {
            _ if ok => AttemptOutcome::Succeeded,
            Stop::Closing | Stop::Lost if is_between_tasks => return hand_back(stop),
            Stop::Closing => AttemptOutcome::Interrupted,
            Stop::Cancelled => AttemptOutcome::Cancelled,
            Stop::TimedOut => AttemptOutcome::TimedOut,
            Stop::WindowClosed
                if self.attempt.schedule.on_window_close == WindowClosePolicy::Checkpoint =>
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

impl OrchestratorCore {
    /// Advances all attempts. Returns the time until the next call is due, in ns.
    pub(super) fn run_step(self: &Arc<Self>) -> u64 {
        let read_ns = self.follow_ledger();
        self.process_task_results();
        // Results for attempts that no longer exist are dropped. Dropping a result releases any run
        // lock that it contains.
        let mut host_results: BTreeMap<(u64, u64), HostResult> =
            std::mem::take(&mut *lock(&self.host_results)).into_iter().collect_tree();
        let now = self.now();
        let keys: Vec<(u64, u64)> = lock(&self.runs).keys().copied().collect();
        let mut next = read_ns;
        for key in keys {
            next = next.min(self.send_task_results(key, now));
            next = next.min(self.advance_attempt(key, host_results.remove(&key), now));
        }
        if let Some((_, adopted)) = self.session.state.adopted() {
            lock(&self.declarations).forget_up_to(adopted);
        }
        next.min(self.maintain_run_locks(now))
    }

    /// Renews the run locks, and repeats the releases that have failed. Returns the time until the
    /// next call is due, in ns.
    fn maintain_run_locks(&self, now: Moment) -> u64 {
        let locks = lock(&self.locks).clone();
        let mut next = locks.map_or(u64::MAX, |l| l.retry_releases(now.boottime_ns, self.manual));
        for running in lock(&self.runs).values_mut() {
            next = next.min(running.maintain_lock(now, self.manual));
        }
        next
    }

    /// Reconciles the attempts of a session with the ledger: adopts new assignments, and stops
    /// attempts that were cancelled or ended. Those of an earlier session learn that from their
    /// renewals.
    pub(super) fn reconcile_runs(
        &self,
        session: SessionId,
        assigned: &[AssignedAttempt],
        new_runs: Vec<Run>,
    ) {
        let mut runs = lock(&self.runs);
        for run in new_runs {
            let Some(token) = run.token else { continue };
            runs.insert((run.id, token.0), Self::adopt(session, run, token));
        }
        for AttemptState { attempt, phase, .. } in runs.values().filter(|r| r.session == session) {
            match assigned.binary_search_by_key(&attempt.token, |listed| listed.token) {
                Ok(at) => {
                    if assigned[at].is_cancelling {
                        attempt.signal_stop(Stop::Cancelled);
                    }
                    *lock(&attempt.throttles) = assigned[at].throttles.clone().map(Arc::from);
                }
                Err(_) if phase.is_finished() => {}
                Err(_) => attempt.note_refusal(),
            }
        }
    }

    fn adopt(session: SessionId, assigned: Run, token: Token) -> AttemptState {
        let stage = |record: &TaskRecord| {
            if record.ended == Some(true) { TaskStage::Finished(true) } else { TaskStage::Waiting }
        };
        let stages = assigned.tasks.iter().map(stage).collect();
        let tasks = assigned
            .tasks
            .into_iter()
            .map(|record| TaskProgress { checkpoint: record.checkpoint, ..TaskProgress::default() })
            .collect();
        let attempt = RunAttempt::new(
            (assigned.id, token, assigned.attempt),
            assigned.definition,
            assigned.target,
            assigned.tick_ms,
            assigned.params,
        );
        AttemptState {
            attempt: Arc::new(attempt),
            session,
            may_be_accepted: false,
            phase: RunPhase::Confirming,
            stages,
            tasks,
            message: String::new(),
            closes_ms: assigned.closes_ms,
        }
    }

    /// Processes the results that handlers have reported.
    fn process_task_results(&self) {
        let results = std::mem::take(&mut *lock(&self.task_results));
        for (run, token, task, result) in results {
            let now_ns = self.now().boottime_ns;
            let mut runs = lock(&self.runs);
            let Some(running) = runs.get_mut(&(run, token.0)) else { continue };
            let definition = running.attempt.schedule.clone();
            let tries = running.tasks[task].tries;
            match result {
                Err(message)
                    if running.attempt.stop() == Stop::No
                        && should_retry(&definition.tasks[task], tries, &message) =>
                {
                    let delay_ms = backoff_ms(&definition.tasks[task], tries, self.random());
                    running.tasks[task].retry_ns = Some(now_ns + delay_ms * NS_PER_MS);
                    running.stages[task] = TaskStage::Waiting;
                    tracing::info!(
                        schedule = definition.id,
                        task = definition.tasks[task].name(),
                        tries,
                        message,
                        "retrying a failed task"
                    );
                }
                result => {
                    running.stages[task] = TaskStage::Finished(result.is_ok());
                    if let Err(message) = result
                        && running.message.is_empty()
                    {
                        running.message = format!("{}: {message}", definition.tasks[task].name());
                    }
                    // For a single-task run, `Finish` already carries the result.
                    if definition.tasks.len() > 1 {
                        running.tasks[task].result_request = Some(RequestState::Unsent);
                    }
                }
            }
        }
    }

    /// Sends the results of an attempt's tasks that the ledger lacks. Returns the time until the
    /// next call is due, in ns.
    fn send_task_results(self: &Arc<Self>, key: (u64, u64), now: Moment) -> u64 {
        let (mut due, mut next) = (Vec::new(), u64::MAX);
        if let Some(running) = lock(&self.runs).get_mut(&key) {
            for (task, progress) in running.tasks.iter_mut().enumerate() {
                let Some(request) = &mut progress.result_request else { continue };
                match request.wait_ns(now.boottime_ns) {
                    Some(wait_ns) => next = next.min(wait_ns),
                    None => {
                        (*request, next) = (RequestState::InFlight, next.min(RETRY_NS));
                        due.push((task, running.stages[task] == TaskStage::Finished(true)));
                    }
                }
            }
        }
        for (task, ok) in due {
            let op = OrchOp::FinishTask { run: key.0, token: Token(key.1), task: task as u16, ok };
            self.submit_with_callback(SessionId(0), op, move |core, response| {
                if let Some(running) = lock(&core.runs).get_mut(&key) {
                    running.tasks[task].result_request = response.err().and_then(|error| {
                        core.retry(&running.attempt, "record a task's result", &error)
                    });
                }
                core.wake.raise();
            });
        }
        next
    }

    /// Advances an attempt's state machine until it has to wait. Returns the time until the next
    /// transition is due, in ns.
    fn advance_attempt(
        self: &Arc<Self>,
        key: (u64, u64),
        mut result: Option<HostResult>,
        now: Moment,
    ) -> u64 {
        while let Some((attempt, action)) = self.next_action(key, result.take(), now) {
            match action {
                RunAction::Continue => {}
                RunAction::Wait(next_ns) => return next_ns,
                RunAction::Confirm => {
                    self.confirm(&attempt, now);
                    // An in-memory ledger has already responded, so the loop can continue. With any
                    // other ledger, wait for the response.
                    if !attempt.is_confirmed() {
                        return RETRY_NS;
                    }
                }
                RunAction::CheckPreconditions => {
                    self.check_preconditions(key, &attempt.schedule, &attempt.target);
                    return CALLBACK_TIMEOUT_NS;
                }
                RunAction::AcquireLock(locks) => {
                    self.acquire_lock(key, locks, &attempt);
                    return u64::MAX;
                }
                RunAction::ReleaseLock(held) => {
                    self.release_lock(key, held);
                    return u64::MAX;
                }
                RunAction::AbandonLock(held) => held.abandon(&attempt),
                RunAction::StartTasks { tasks, next_ns } => {
                    self.note_start(&attempt);
                    self.start_tasks(key, &tasks);
                    return next_ns;
                }
                RunAction::Report { end, is_retry } => {
                    if !is_retry && attempt.has_started.load(SeqCst) {
                        lock(&self.metrics).durations.record(attempt.elapsed_ns(now) / NS_PER_MS);
                    }
                    self.report(&attempt, end);
                    return RETRY_NS;
                }
                RunAction::Discard => drop(lock(&self.runs).remove(&key)),
            }
        }
        u64::MAX
    }

    /// Runs one transition and returns its action, or `None` if the attempt no longer exists.
    fn next_action(
        &self,
        key: (u64, u64),
        result: Option<HostResult>,
        now: Moment,
    ) -> Option<(Arc<RunAttempt>, RunAction)> {
        let (has_preconditions, locks) =
            (!lock(&self.preconditions).is_empty(), lock(&self.locks).clone());
        let mut runs = lock(&self.runs);
        let running = runs.get_mut(&key)?;
        let attempt = running.attempt.clone();
        // The driver may assign a run before it learns that this node takes none.
        if !attempt.has_started.load(SeqCst) && (self.is_closed() || self.host.is_leaving_service())
        {
            attempt.signal_stop(Stop::Closing);
        }
        let confirmed = attempt.is_confirmed();
        // The next attempt checks the preconditions again.
        if confirmed && !attempt.has_started.load(SeqCst) && attempt.lease.has_lapsed(now) {
            attempt.lose();
        }
        running.maintain_lock(now, self.manual);
        let limit_ns = if running.phase.runs_tasks() {
            running.check_limits(now, self.cluster_time_ms())
        } else {
            u64::MAX
        };
        // In this order, because a refusal is noted after its loss.
        let (is_refused, stop) = (attempt.is_refused(), attempt.stop());
        let inputs = PhaseInputs {
            run: attempt.run,
            schedule: &attempt.schedule,
            now_ns: now.boottime_ns,
            stop,
            is_refused,
            has_fresh_lease: attempt.lease.is_fresh(now),
            is_replaced: !confirmed
                && lock(&self.declarations).replaces(&attempt.schedule, attempt.token),
            confirmed,
            request: *lock(&attempt.request),
            has_unrecorded_task: running.tasks.iter().any(|task| task.result_request.is_some()),
            has_preconditions,
            locks: locks.as_ref(),
            result,
            progress: running.progress(stop, limit_ns, now),
        };
        let (phase, action) = std::mem::take(&mut running.phase).next(inputs);
        running.phase = phase;
        running.may_be_accepted |= matches!(action, RunAction::Confirm);
        if let RunAction::StartTasks { tasks, .. } = &action {
            // Mark the tasks as running under the mutex, so that no other thread starts them too.
            tasks.iter().for_each(|task| running.begin_try(*task, now));
        }
        if let RunPhase::Stopping { since_ns, .. } = running.phase {
            attempt.limit_stop(since_ns, grace_ns(&attempt.schedule, stop));
        }
        if running.phase.is_finished() {
            // Invalidate the local lease before anyone can observe that the attempt has finished.
            // In particular, this must happen before the next holder acquires the run lock.
            attempt.close();
        }
        Some((attempt, action))
    }

    /// Sends an attempt's first renewal. The local lease is measured from the send time.
    fn confirm(self: &Arc<Self>, attempt: &Arc<RunAttempt>, now: Moment) {
        *lock(&attempt.request) = RequestState::InFlight;
        let attempt = attempt.clone();
        self.submit_with_callback(SessionId(0), attempt.renewal(), move |core, response| {
            // A step that sees the new state of the request alone would send it again.
            let runs = lock(&core.runs);
            let mut request = RequestState::Unsent;
            match response {
                Ok(OrchOutcome::Renewed { .. }) => attempt.confirm(now, core.clock()),
                Ok(_) => attempt.note_refusal(),
                Err(error) => {
                    let retry = core.retry(&attempt, "confirm the run's lease", &error);
                    request = retry.unwrap_or(request);
                }
            }
            *lock(&attempt.request) = request;
            drop(runs);
            core.wake.raise();
        });
    }

    /// Returns the state of a request that has failed, or `None` to give it up. The ledger clock
    /// runs while the ACL refuses this node, so a lease that has lapsed then ends there too. An
    /// outage is logged once for each attempt.
    fn retry(&self, attempt: &RunAttempt, action: &str, error: &Error) -> Option<RequestState> {
        let now = self.now();
        if error.status() == Status::Forbidden
            && (!attempt.is_confirmed() || attempt.lease.has_lapsed(now))
        {
            attempt.note_refusal();
            return None;
        }
        if !attempt.is_failing.swap(true, SeqCst) {
            tracing::warn!(run = attempt.run, %error, "cannot {action}; retrying");
        }
        Some(RequestState::Failed { retry_ns: now.boottime_ns + RETRY_NS })
    }

    /// Called before a handler starts.
    fn note_start(&self, attempt: &RunAttempt) {
        if attempt.has_started.swap(true, SeqCst) {
            return;
        }
        let lag_ms = self.cluster_time_ms().saturating_sub(attempt.tick_ms).max(0);
        lock(&self.metrics).started(lag_ms as u64);
        // A run that was declined is reported as unable to start until the ledger learns of this.
        if attempt.number > 1 {
            attempt.renewal_due_ns.store(0, SeqCst);
            self.renewals.raise();
        }
    }

    fn start_tasks(self: &Arc<Self>, key: (u64, u64), tasks: &[usize]) {
        let mut starts = Vec::with_capacity(tasks.len());
        if let Some(running) = lock(&self.runs).get(&key) {
            for &task in tasks {
                let state = &running.tasks[task];
                starts.push(TaskContext::new(
                    running.attempt.clone(),
                    task,
                    state.tries,
                    state.checkpoint.clone(),
                    self,
                ));
            }
        }
        for context in starts {
            self.start(context);
        }
    }

    fn start(self: &Arc<Self>, context: TaskContext) {
        lock(&self.running_handlers).insert(context.key(), context.schedule().to_owned());
        let handler = lock(&self.handlers).get(context.kind()).cloned();
        match handler {
            None => context.finish(Err(format!("this node has no handler for {}", context.kind()))),
            Some(Handler::Deferred(handler)) => {
                if catch_unwind(AssertUnwindSafe(|| handler(context.clone()))).is_err() {
                    context.finish(Err("the handler panicked".to_owned()));
                }
            }
            Some(Handler::Blocking(handler)) => {
                let orchestrator_address = Arc::as_ptr(self) as usize;
                let body = move |context: TaskContext| {
                    let result = catch_unwind(AssertUnwindSafe(|| {
                        run_as_handler(orchestrator_address, || handler(&context))
                    }));
                    context
                        .finish(result.unwrap_or_else(|_| Err("the handler panicked".to_owned())));
                };
                if self.manual {
                    return body(context);
                }
                let task_context = context.clone();
                if let Err(error) =
                    self.session.context.workers.submit(Box::new(move || body(task_context)))
                {
                    context.finish(Err(format!("cannot start a thread for the handler: {error}")));
                }
            }
        }
    }

    /// Queues the result of a try for the main thread.
    pub(super) fn queue_task_result(
        &self,
        run: u64,
        token: Token,
        task: usize,
        result: TaskResult,
    ) {
        // In this order, because the task's next try has the same key.
        lock(&self.running_handlers).remove(&(run, token, task));
        lock(&self.task_results).push((run, token, task, result));
        self.wake.raise();
    }

    /// Caches a saved checkpoint for the task's next try.
    pub(super) fn cache_checkpoint(&self, run: u64, token: Token, task: usize, data: &[u8]) {
        if let Some(running) = lock(&self.runs).get_mut(&(run, token.0)) {
            running.tasks[task].checkpoint = data.to_vec();
        }
    }

    /// Sends an attempt's outcome to the ledger.
    fn report(self: &Arc<Self>, attempt: &Arc<RunAttempt>, outcome: RunOutcome) {
        let op = OrchOp::Finish {
            run: attempt.run,
            token: attempt.token,
            end: outcome.end,
            message: schedules::truncate_message(&outcome.message),
            now_ms: self.cluster_time_ms(),
        };
        *lock(&attempt.request) = RequestState::InFlight;
        let attempt = attempt.clone();
        self.submit_with_callback(SessionId(0), op, move |core, response| {
            // Any answer ends the attempt: the outcome was recorded, or the token is stale.
            let retry = response
                .err()
                .and_then(|error| core.retry(&attempt, "record the run's outcome", &error));
            match retry {
                Some(state) => *lock(&attempt.request) = state,
                None => drop(lock(&core.runs).remove(&(attempt.run, attempt.token.0))),
            }
            core.wake.raise();
        });
    }

    /// Sends the renewals that are due without waiting for responses. Returns the time until the
    /// next renewal, in ns.
    pub(super) fn renew_step(self: &Arc<Self>) -> u64 {
        let now = self.now();
        let attempts: Vec<Arc<RunAttempt>> = lock(&self.runs)
            .values()
            .filter(|r| r.needs_renewals())
            .map(|r| r.attempt.clone())
            .collect();
        let mut next = u64::MAX;
        for attempt in attempts {
            if attempt.renewal_due_ns.load(SeqCst) <= now.boottime_ns {
                self.renew(&attempt, now);
            }
            next = next.min(attempt.renewal_due_ns.load(SeqCst).saturating_sub(now.boottime_ns));
        }
        next
    }

    fn renew(self: &Arc<Self>, attempt: &Arc<RunAttempt>, now: Moment) {
        let gap_ns = now.boottime_ns.saturating_sub(attempt.sent_ns.load(SeqCst));
        lock(&self.metrics).record_renewal(gap_ns);
        attempt.note_renewal_sent(now);
        let attempt = attempt.clone();
        self.submit_with_callback(SessionId(0), attempt.renewal(), move |core, response| {
            let was_fresh = attempt.lease.is_fresh(core.now());
            match response {
                Ok(OrchOutcome::Renewed { cancel, .. }) => {
                    attempt.renewed(now, core.clock());
                    if cancel {
                        attempt.signal_stop(Stop::Cancelled);
                    }
                    // A task may be waiting for this acknowledgement.
                    if cancel || !was_fresh {
                        core.wake.raise();
                    }
                }
                Ok(_) => {
                    attempt.note_refusal();
                    core.wake.raise();
                }
                Err(error) => match core.retry(&attempt, "renew the run's lease", &error) {
                    Some(RequestState::Failed { retry_ns }) => {
                        attempt.renewal_due_ns.fetch_min(retry_ns, SeqCst);
                        core.renewals.raise();
                    }
                    _ => core.wake.raise(),
                },
            }
        });
    }

    /// Signals all handlers that the orchestrator is closing, and that they have `timeout` to stop.
    pub(super) fn stop_all(&self, timeout: Duration) {
        let now_ns = self.now().boottime_ns;
        let timeout_ns = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        for running in lock(&self.runs).values() {
            running.attempt.signal_stop(Stop::Closing);
            running.attempt.limit_stop(now_ns, timeout_ns);
        }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::now(&*self.session.context.clock)
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        &*self.session.context.clock
    }
}

thread_local! {
    /// Address of the orchestrator whose blocking handler is running on this thread; 0 for none.
    static CURRENT_ORCHESTRATOR: Cell<usize> = const { Cell::new(0) };
}

fn run_as_handler<R>(orchestrator: usize, handler: impl FnOnce() -> R) -> R {
    let before = CURRENT_ORCHESTRATOR.replace(orchestrator);
    let result = handler();
    CURRENT_ORCHESTRATOR.set(before);
    result
}

/// Returns whether this thread is inside one of the orchestrator's blocking handlers.
pub(super) fn is_in_handler(orchestrator: &Arc<OrchestratorCore>) -> bool {
    CURRENT_ORCHESTRATOR.get() == Arc::as_ptr(orchestrator) as usize
}
