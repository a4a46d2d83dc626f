//! Performs the effects of this node's [attempts](super::attempt): sends their requests, and calls
//! their handlers.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::attempt::{Attempt, AttemptId, SentRequest, Surroundings, ThreadToWake};
use super::context::TaskContext;
use super::phase::{CALLBACK_TIMEOUT_NS, RETRY_NS, RunAction};
use super::run_lock::RunLockService;
use super::{Handler, OrchestratorCore};
use crate::base::SessionId;
use crate::base::sync::lock;
use crate::ledger::schedules::OrchOp;

impl OrchestratorCore {
    /// Advances all attempts. Returns the time until the next call is due, in ns.
    pub(super) fn run_step(self: &Arc<Self>) -> u64 {
        let mut next = self.follow_ledger();
        let ids = Vec::from_iter(self.worker.lock().unsettled().map(|a| a.assignment.id()));
        // A host sets these before it registers a handler, and so before it is assigned a run.
        let (has_preconditions, locks) = {
            let callbacks = lock(&self.callbacks);
            (!callbacks.preconditions.is_empty(), callbacks.locks.clone())
        };
        for id in ids {
            next = next.min(self.advance_attempt(id, has_preconditions, locks.as_ref()));
        }
        if let Some((_, adopted)) = self.session.state.adopted() {
            self.worker.lock().declarations.forget_up_to(adopted);
        }
        let now_ns = self.now().boottime_ns;
        next.min(locks.map_or(u64::MAX, |locks| locks.retry_releases(now_ns, self.manual)))
    }

    /// Advances an attempt until it has to wait. Returns the time until its next transition is due,
    /// in ns.
    fn advance_attempt(
        self: &Arc<Self>,
        id: AttemptId,
        has_preconditions: bool,
        locks: Option<&Arc<RunLockService>>,
    ) -> u64 {
        loop {
            let (mut state, now) = self.worker.lock_now();
            let is_leaving = self.host.is_leaving_service();
            let around = Surroundings { is_leaving, is_replaced: false, has_preconditions, locks };
            let Some((assignment, step)) = state.advance(id, around, now) else { return u64::MAX };
            drop(state);
            step.requests.into_iter().for_each(|(sent, op)| self.send(id, sent, op));
            if let Some(renewal) = step.lock_renewal {
                self.renew_lock(id, renewal);
            }
            for (call, checkpoint) in step.tries {
                self.start(TaskContext::new(assignment.clone(), call, checkpoint, self));
            }
            let wait_ns = match step.action {
                RunAction::Wait(next_ns) | RunAction::StartTasks { next_ns, .. } => next_ns,
                RunAction::CheckPreconditions => {
                    self.check_preconditions(id, &assignment.schedule, &assignment.target);
                    CALLBACK_TIMEOUT_NS
                }
                RunAction::AcquireLock(locks) => {
                    self.acquire_lock(locks, &assignment);
                    u64::MAX
                }
                RunAction::ReleaseLock(held) => {
                    self.release_lock(id, held);
                    u64::MAX
                }
                RunAction::Report { .. } => RETRY_NS,
                // An in-memory ledger has already answered the confirmation.
                RunAction::Confirm
                | RunAction::Continue
                | RunAction::AbandonLock(_)
                | RunAction::Discard => continue,
            };
            return wait_ns.min(step.next_ns);
        }
    }

    fn send(self: &Arc<Self>, id: AttemptId, sent: SentRequest, op: OrchOp) {
        self.submit_with_callback(SessionId(0), op, move |core, response| {
            match core.worker.with_attempt(id, |a, now| a.on_response(sent, response, now.local)) {
                Some(ThreadToWake::Main) => core.wake.raise(),
                Some(ThreadToWake::Renewals) => core.renewals.raise(),
                Some(ThreadToWake::Neither) | None => {}
            }
        });
    }

    /// Sends the renewals that are due without waiting for responses. Returns the time until the
    /// next renewal, in ns.
    pub(super) fn renew_step(self: &Arc<Self>) -> u64 {
        let (mut state, now) = self.worker.lock_now();
        let due = state.take_due_renewals(now);
        drop(state);
        due.into_iter().for_each(|(id, sent, op)| self.send(id, sent, op));
        let next_ns = self.worker.lock().attempts().filter_map(Attempt::renewal_due_ns).min();
        next_ns.map_or(u64::MAX, |due_ns| due_ns.saturating_sub(now.local.boottime_ns))
    }

    fn start(self: &Arc<Self>, context: TaskContext) {
        let handler = lock(&self.callbacks).handlers.get(context.kind()).cloned();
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
