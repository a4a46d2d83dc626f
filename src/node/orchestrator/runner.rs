//! Executes the attempts assigned to this node: starts their handlers, enforces their time limits,
//! renews their leases and reports their outcomes.
//!
//! # Run leases
//!
//! A worker must stop relying on its lease before the ledger can reassign the run. The worker does
//! not know when the ledger granted the lease, and its replica may be stale, so it sends a renewal
//! and waits for the acknowledgement before it runs any host code. It then renews every TTL / 3.
//!
//! The worker measures the lease from the time it *sent* the last acknowledged renewal, minus a
//! margin for clock drift. The ledger measures the full TTL from that renewal's log entry, which is
//! later, so the local lease expires first. Handlers then see `Stop::Lost`. A handler that keeps
//! running is fenced by its stale token.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::context::{RunAttempt, Stop, TaskContext, TaskResult};
use super::phase::{
    GATE_LIMIT_NS, HostAnswer, RESEND_NS, RunAction, RunEnd, RunFacts, RunPhase, RunProgress,
};
use super::{Handler, OrchestratorCore};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Moment, Token};
use crate::ledger::schedules::{
    self, AttemptEnd, OrchAnswer, OrchOp, RunState, Schedule, TaskRecord, WindowClosePolicy,
};
use crate::ledger::{ComponentOutcome, Outcome};
use crate::orchestrator::dag::{DagDecision, TaskStage, advance, pause_ms, tries_again};

#[derive(Default)]
struct TaskProgress {
    tries: u32,
    /// Earliest time of the next try after a failure, in BOOTTIME ns.
    again_ns: Option<u64>,
    /// Start of the current try, in BOOTTIME ns.
    began_ns: u64,
    checkpoint: Vec<u8>,
}

pub(super) struct AttemptState {
    attempt: Arc<RunAttempt>,
    phase: RunPhase,
    steps: Vec<TaskStage>,
    tasks: Vec<TaskProgress>,
    /// Error message of the first failed task.
    message: String,
    closes_ms: i64,
}

impl AttemptState {
    /// Signals the attempt to stop if a time limit has expired, its window has closed, or a task
    /// has failed under `halt_on_failure`. Returns the time until the next check, in ns.
    fn check_limits(&self, now: Moment, wall_ms: i64) -> u64 {
        let (attempt, definition) = (&self.attempt, &self.attempt.schedule);
        let mut next = attempt.left_ns(now);
        if definition.max_runtime_ms != 0 {
            let bound = definition.max_runtime_ms.saturating_mul(NS_PER_MS);
            let left = bound.saturating_sub(attempt.ran_ns(now));
            if left == 0 {
                attempt.tell(Stop::TimedOut);
            }
            next = next.min(left.max(1));
        }
        for (at, task) in self.tasks.iter().enumerate() {
            let bound = definition.tasks[at].max_runtime_ms.saturating_mul(NS_PER_MS);
            if bound != 0 && self.steps[at] == TaskStage::Running {
                let left = bound.saturating_sub(now.boottime_ns.saturating_sub(task.began_ns));
                if left == 0 {
                    attempt.tell(Stop::TimedOut);
                }
                next = next.min(left.max(1));
            }
        }
        if self.closes_ms != i64::MAX && definition.on_close != WindowClosePolicy::Finish {
            let left = self.closes_ms.saturating_sub(wall_ms);
            if left <= 0 {
                attempt.tell(Stop::WindowClosed);
            }
            next = next.min((left.max(1) as u64).saturating_mul(NS_PER_MS));
        }
        if definition.halt_on_failure && self.steps.contains(&TaskStage::Ended(false)) {
            attempt.tell(Stop::Halted);
        }
        next
    }

    fn begin_try(&mut self, task: usize, now: Moment) {
        let state = &mut self.tasks[task];
        (state.again_ns, state.tries, state.began_ns) = (None, state.tries + 1, now.boottime_ns);
        self.steps[task] = TaskStage::Running;
    }

    /// Advances the task DAG. `limit_ns` is the time until the next limit expires.
    fn progress(&mut self, stop: Stop, limit_ns: u64, now: Moment) -> RunProgress {
        let mut ready = match advance(&self.attempt.schedule, &mut self.steps, stop != Stop::No) {
            DagDecision::Over(ok) => return RunProgress::Over(self.end(stop, ok)),
            DagDecision::Start(tasks) => tasks,
        };
        ready.retain(|task| self.tasks[*task].again_ns.is_none_or(|at| at <= now.boottime_ns));
        let pauses = self.tasks.iter().enumerate().filter(|(at, _)| !ready.contains(at));
        let pause_ns = pauses
            .filter_map(|(_, task)| task.again_ns)
            .filter(|at| *at > now.boottime_ns)
            .map(|at| at - now.boottime_ns)
            .min();
        RunProgress::Unfinished { ready, next_ns: limit_ns.min(pause_ns.unwrap_or(u64::MAX)) }
    }

    /// Returns the attempt's outcome once no task is running and none will start.
    fn end(&self, stop: Stop, ok: bool) -> RunEnd {
        let end = match stop {
            _ if ok => AttemptEnd::Succeeded,
            // No task has started, so requeue the run for another node.
            Stop::Closing if self.tasks.iter().all(|task| task.tries == 0) => {
                AttemptEnd::Postponed { retry_ms: 0 }
            }
            Stop::Cancelled | Stop::Closing => AttemptEnd::Cancelled,
            Stop::TimedOut => AttemptEnd::TimedOut,
            Stop::WindowClosed
                if self.attempt.schedule.on_close == WindowClosePolicy::Checkpoint =>
            {
                AttemptEnd::WindowClosed
            }
            Stop::WindowClosed => AttemptEnd::Cancelled,
            Stop::No | Stop::Halted | Stop::Lost => AttemptEnd::Failed,
        };
        let reason = if ok { "" } else { stop.as_str() };
        let message = if self.message.is_empty() { reason } else { &self.message };
        RunEnd { end, message: message.to_owned() }
    }
}

/// A run assigned to this node, as read from the ledger.
pub(super) struct AssignedRun {
    run: u64,
    token: Token,
    attempt: u32,
    schedule: Arc<Schedule>,
    target: String,
    tick_ms: i64,
    params: Option<String>,
    tasks: Vec<TaskRecord>,
    closes_ms: i64,
    cancelling: bool,
}

type AttemptTable = BTreeMap<(u64, u64), AttemptState>;

impl OrchestratorCore {
    /// Advances all attempts. Returns the time until the next round, in ns.
    pub(super) fn run_step(self: &Arc<Self>) -> u64 {
        self.find_runs();
        self.take_ends();
        // Results for attempts that no longer exist are dropped, which releases their locks.
        let mut answers: BTreeMap<(u64, u64), HostAnswer> =
            std::mem::take(&mut *lock(&self.lock_ends)).into_iter().collect();
        let now = self.now();
        let keys: Vec<(u64, u64)> = lock(&self.runs).keys().copied().collect();
        let mut next = u64::MAX;
        for key in keys {
            next = next.min(self.look_at(key, answers.remove(&key), now));
        }
        next
    }

    /// Reconciles local attempts with the ledger: adopts new assignments, and stops attempts that
    /// were cancelled or lost.
    fn find_runs(self: &Arc<Self>) {
        let session = self.session.id();
        let seen = *lock(&self.seen);
        let found = self.engine().orch(move |state, _| {
            let version = (session, state.version());
            if version == seen {
                return None;
            }
            let found = state.runs_of(session).map(|r| AssignedRun {
                run: r.id,
                token: r.token,
                attempt: r.attempt,
                schedule: r.definition.clone(),
                target: r.target.clone(),
                tick_ms: r.tick_ms,
                params: r.params.clone(),
                tasks: r.tasks.clone(),
                closes_ms: r.closes_ms,
                cancelling: r.state == RunState::Cancelling,
            });
            Some((version, found.collect::<Vec<_>>()))
        });
        let Ok(Some((version, found))) = found else { return };
        *lock(&self.seen) = version;
        let (mut runs, mut left) = (lock(&self.runs), lock(&self.excluded_attempts));
        left.retain(|key| found.iter().any(|f| (f.run, f.token.0) == *key));
        for (key, running) in runs.iter() {
            if !running.phase.has_ended() && !found.iter().any(|f| (f.run, f.token.0) == *key) {
                running.attempt.tell(Stop::Lost);
            }
        }
        for f in found {
            if left.contains(&(f.run, f.token.0)) {
                continue;
            }
            match runs.get(&(f.run, f.token.0)) {
                Some(running) if f.cancelling => running.attempt.tell(Stop::Cancelled),
                Some(_) => {}
                None => {
                    let running = self.adopt(f);
                    runs.insert((running.attempt.run, running.attempt.token.0), running);
                }
            }
        }
    }

    /// Removes a finished attempt and excludes it from adoption, because the ledger or the local
    /// replica may still list it as assigned.
    fn forget(&self, runs: &mut AttemptTable, key: (u64, u64)) {
        runs.remove(&key);
        lock(&self.excluded_attempts).insert(key);
    }

    fn adopt(&self, f: AssignedRun) -> AttemptState {
        let step = |mark: &TaskRecord| {
            if mark.ended == Some(true) { TaskStage::Ended(true) } else { TaskStage::Waiting }
        };
        let steps = f.tasks.iter().map(step).collect();
        let tasks = f
            .tasks
            .into_iter()
            .map(|m| TaskProgress { checkpoint: m.checkpoint, ..TaskProgress::default() })
            .collect();
        let attempt =
            RunAttempt::new((f.run, f.token, f.attempt), f.schedule, f.target, f.tick_ms, f.params);
        if f.cancelling {
            attempt.tell(Stop::Cancelled);
        }
        AttemptState {
            attempt: Arc::new(attempt),
            phase: RunPhase::Confirming,
            steps,
            tasks,
            message: String::new(),
            closes_ms: f.closes_ms,
        }
    }

    /// Processes the results that handlers have reported.
    fn take_ends(self: &Arc<Self>) {
        let ends = std::mem::take(&mut *lock(&self.ends));
        for (run, token, task, result) in ends {
            let now_ns = self.now().boottime_ns;
            let mut runs = lock(&self.runs);
            let Some(running) = runs.get_mut(&(run, token.0)) else { continue };
            let definition = running.attempt.schedule.clone();
            let tries = running.tasks[task].tries;
            match result {
                Err(message)
                    if running.attempt.stop() == Stop::No
                        && tries_again(&definition.tasks[task], tries, &message) =>
                {
                    let pause = pause_ms(&definition.tasks[task], tries, self.lot());
                    running.tasks[task].again_ns = Some(now_ns + pause * NS_PER_MS);
                    running.steps[task] = TaskStage::Waiting;
                    tracing::info!(
                        schedule = definition.id,
                        task = definition.tasks[task].name(),
                        tries,
                        message,
                        "retrying a failed task"
                    );
                }
                result => {
                    let ok = result.is_ok();
                    running.steps[task] = TaskStage::Ended(ok);
                    if let Err(message) = result
                        && running.message.is_empty()
                    {
                        running.message = format!("{}: {message}", definition.tasks[task].name());
                    }
                    let several = definition.tasks.len() > 1;
                    drop(runs);
                    // For a single-task run, `Finish` already carries the result.
                    if several {
                        self.submit(OrchOp::TaskEnd { run, token, task: task as u16, ok });
                    }
                }
            }
        }
    }

    /// Advances an attempt's state machine until it has to wait. Returns the time until the next
    /// transition is due, in ns.
    fn look_at(
        self: &Arc<Self>,
        key: (u64, u64),
        mut answer: Option<HostAnswer>,
        now: Moment,
    ) -> u64 {
        while let Some((attempt, action)) = self.next_action(key, answer.take(), now) {
            let lease_left_ns = attempt.left_ns(now).max(1);
            match action {
                RunAction::LookAgain => {}
                RunAction::Wait(next_ns) => return next_ns,
                RunAction::Confirm => {
                    self.confirm(&attempt, now);
                    // An in-memory ledger responds synchronously.
                    if !attempt.is_confirmed() {
                        return RESEND_NS;
                    }
                }
                RunAction::AskGates => {
                    self.ask_gates(key, &attempt.schedule, &attempt.target);
                    return GATE_LIMIT_NS.min(lease_left_ns);
                }
                RunAction::TakeLock(locks) => {
                    self.take_lock(key, locks, &attempt.schedule, &attempt.target);
                    return lease_left_ns;
                }
                RunAction::ReleaseLock(held) => {
                    self.give_lock(key, held);
                    return u64::MAX;
                }
                RunAction::StartTasks { tasks, next_ns } => {
                    self.start_tasks(key, &tasks);
                    return next_ns;
                }
                RunAction::Report { end, again } => {
                    if !again {
                        lock(&self.figures).durations.count(attempt.ran_ns(now) / NS_PER_MS);
                    }
                    self.report(key, end);
                    return RESEND_NS;
                }
                RunAction::Discard => drop(lock(&self.runs).remove(&key)),
                RunAction::Forget => self.forget(&mut lock(&self.runs), key),
            }
        }
        u64::MAX
    }

    /// Runs one transition and returns its action, or `None` if the attempt no longer exists.
    fn next_action(
        &self,
        key: (u64, u64),
        answer: Option<HostAnswer>,
        now: Moment,
    ) -> Option<(Arc<RunAttempt>, RunAction)> {
        let (gated, locks) = (!lock(&self.gates).is_empty(), lock(&self.locks).clone());
        let mut runs = lock(&self.runs);
        let running = runs.get_mut(&key)?;
        let attempt = running.attempt.clone();
        let confirmed = attempt.is_confirmed();
        if confirmed && attempt.left_ns(now) == 0 {
            attempt.tell(Stop::Lost);
        }
        if let Some(held) = running.phase.lock_mut() {
            held.prolong(now.boottime_ns, self.manual);
        }
        let limit_ns = if running.phase.runs_tasks() {
            running.check_limits(now, self.present_ms())
        } else {
            u64::MAX
        };
        let renewal_due_ns = if attempt.renewing.load(SeqCst) {
            let since_ns = now.boottime_ns.saturating_sub(attempt.sent_ns.load(SeqCst));
            RESEND_NS.saturating_sub(since_ns)
        } else {
            0
        };
        let stop = attempt.stop();
        let facts = RunFacts {
            run: attempt.run,
            schedule: &attempt.schedule,
            now_ns: now.boottime_ns,
            stop,
            lease_left_ns: attempt.left_ns(now),
            confirmed,
            renewal_due_ns,
            gated,
            locks: locks.as_ref(),
            answer,
            progress: running.progress(stop, limit_ns, now),
        };
        let (phase, action) = std::mem::take(&mut running.phase).next(facts);
        running.phase = phase;
        if let RunAction::StartTasks { tasks, .. } = &action {
            // Mark the tasks as running under the mutex, so that no other thread starts them too.
            tasks.iter().for_each(|task| running.begin_try(*task, now));
        }
        if running.phase.has_ended() {
            // Invalidate the local lease before anyone can observe the outcome, in particular the
            // next holder of the run lock.
            attempt.close();
        }
        Some((attempt, action))
    }

    /// Sends an attempt's first renewal. The local lease is measured from the send time.
    fn confirm(self: &Arc<Self>, attempt: &Arc<RunAttempt>, now: Moment) {
        attempt.renewing.store(true, SeqCst);
        attempt.sent_ns.store(now.boottime_ns, SeqCst);
        let (weak, attempt) = (Arc::downgrade(self), attempt.clone());
        let op = OrchOp::Renew { run: attempt.run, token: attempt.token, progress: 0 };
        let done = Box::new(move |answer: crate::base::Result<Outcome>| {
            let Some(shared) = weak.upgrade() else { return };
            match answer {
                // The first renewal may be sent more than once. Only the first response matters.
                _ if attempt.is_confirmed() => {}
                Ok(Outcome::Component(ComponentOutcome::Schedules(OrchAnswer::Renewed {
                    ..
                }))) => {
                    if attempt.confirm(now) {
                        // The attempt counts as started, although host preconditions and the run
                        // lock may still delay its tasks.
                        let lag_ms = shared.present_ms().saturating_sub(attempt.tick_ms).max(0);
                        lock(&shared.figures).started(lag_ms as u64);
                    }
                }
                Ok(_) => attempt.tell(Stop::Lost),
                Err(error) => {
                    attempt.renewing.store(false, SeqCst);
                    tracing::warn!(
                        run = attempt.run,
                        %error,
                        "cannot confirm the run's lease; retrying"
                    );
                }
            }
            shared.wake.raise();
        });
        self.engine().submit_op(crate::base::SessionId(0), op, done);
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
        let handler = lock(&self.handlers).get(context.kind()).cloned();
        match handler {
            None => context.finish(Err(format!("this node has no handler for {}", context.kind()))),
            Some(Handler::Deferred(handler)) => {
                if catch_unwind(AssertUnwindSafe(|| handler(context.clone()))).is_err() {
                    context.finish(Err("the handler panicked".to_owned()));
                }
            }
            Some(Handler::Blocking(handler)) => {
                let inside = Arc::as_ptr(self) as usize;
                let body = move |context: TaskContext| {
                    let result =
                        catch_unwind(AssertUnwindSafe(|| within(inside, || handler(&context))));
                    context
                        .finish(result.unwrap_or_else(|_| Err("the handler panicked".to_owned())));
                };
                if self.manual {
                    return body(context);
                }
                let own = context.clone();
                if let Err(error) = self.session.context.workers.submit(Box::new(move || body(own)))
                {
                    context.finish(Err(format!("cannot start a thread for the handler: {error}")));
                }
            }
        }
    }

    /// Queues the result of a try for the main thread.
    pub(super) fn ended(&self, run: u64, token: Token, task: usize, result: TaskResult) {
        lock(&self.ends).push((run, token, task, result));
        self.wake.raise();
    }

    /// Caches a saved checkpoint for the task's next try.
    pub(super) fn keep_checkpoint(&self, run: u64, token: Token, task: usize, data: &[u8]) {
        if let Some(running) = lock(&self.runs).get_mut(&(run, token.0)) {
            running.tasks[task].checkpoint = data.to_vec();
        }
    }

    /// Sends an attempt's outcome to the ledger.
    fn report(self: &Arc<Self>, key: (u64, u64), RunEnd { end, message }: RunEnd) {
        let op = OrchOp::Finish {
            run: key.0,
            token: Token(key.1),
            end,
            message: schedules::cut(&message),
            now_ms: self.present_ms(),
        };
        let weak = Arc::downgrade(self);
        let done = Box::new(move |answer: crate::base::Result<Outcome>| {
            let Some(shared) = weak.upgrade() else { return };
            // Any response is final: either the outcome was recorded or the token is stale.
            if let Ok(Outcome::Component(ComponentOutcome::Schedules(_))) = answer {
                shared.forget(&mut lock(&shared.runs), key);
            }
            shared.wake.raise();
        });
        self.engine().submit_op(crate::base::SessionId(0), op, done);
    }

    /// Sends the renewals that are due without waiting for responses. Returns the time until the
    /// next renewal, in ns.
    pub(super) fn renew_step(self: &Arc<Self>) -> u64 {
        let now = self.now();
        let attempts: Vec<Arc<RunAttempt>> = lock(&self.runs)
            .values()
            .filter(|r| r.attempt.is_confirmed() && !r.phase.has_ended())
            .filter(|r| r.attempt.stop() != Stop::Lost)
            .map(|r| r.attempt.clone())
            .collect();
        let mut next = u64::MAX;
        for attempt in attempts {
            if attempt.left_ns(now) == 0 {
                attempt.tell(Stop::Lost);
                self.wake.raise();
                continue;
            }
            let (period, since) = (
                attempt.renewal_period_ns(),
                now.boottime_ns.saturating_sub(attempt.sent_ns.load(SeqCst)),
            );
            if since < period {
                next = next.min(period - since);
                continue;
            }
            next = next.min(period);
            attempt.sent_ns.store(now.boottime_ns, SeqCst);
            lock(&self.figures).renewal(since);
            let (weak, own) = (Arc::downgrade(self), attempt.clone());
            let op = OrchOp::Renew {
                run: attempt.run,
                token: attempt.token,
                progress: attempt.progress.load(SeqCst),
            };
            let done = Box::new(move |answer: crate::base::Result<Outcome>| {
                let Some(shared) = weak.upgrade() else { return };
                match answer {
                    Ok(Outcome::Component(ComponentOutcome::Schedules(OrchAnswer::Renewed {
                        cancel,
                        ..
                    }))) => {
                        // `now` precedes the send, so a slow response cannot overextend the lease.
                        own.renewed(now);
                        if cancel {
                            own.tell(Stop::Cancelled);
                            shared.wake.raise();
                        }
                    }
                    Ok(_) => {
                        own.tell(Stop::Lost);
                        shared.wake.raise();
                    }
                    Err(error) => {
                        tracing::warn!(run = own.run, %error, "cannot renew the run's lease");
                    }
                }
            });
            self.engine().submit_op(crate::base::SessionId(0), op, done);
        }
        next
    }

    pub(super) fn tell_all(&self, why: Stop) -> usize {
        let runs: &AttemptTable = &lock(&self.runs);
        runs.values().for_each(|r| r.attempt.tell(why));
        runs.len()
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
    static INSIDE: Cell<usize> = const { Cell::new(0) };
}

fn within<R>(orchestrator: usize, handler: impl FnOnce() -> R) -> R {
    let before = INSIDE.replace(orchestrator);
    let result = handler();
    INSIDE.set(before);
    result
}

/// Returns whether this thread is inside one of the orchestrator's blocking handlers.
pub(super) fn is_inside(orchestrator: &Arc<OrchestratorCore>) -> bool {
    INSIDE.get() == Arc::as_ptr(orchestrator) as usize
}
