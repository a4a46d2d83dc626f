//! The two ways in which a node stops running jobs. A drain lets its handlers run to their end, and
//! a close signals them to stop. Both keep the runs' leases while they wait. Only a drain waits for
//! a cluster that is gone, and only if it owes a result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use super::attempt::Attempt;
use super::{Orchestrator, OrchestratorCore, runner};
use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status, thread};
use crate::ledger::schedules::OrchOp;
use crate::node::delivery::check_may_block;
use crate::node::wake::Deadline;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of runs that the error of a close names.
const NAMED_RUNS_MAX: usize = 5;

impl OrchestratorCore {
    /// Waits for the jobs of a draining node, and describes those that remain.
    pub(super) fn drain(&self, deadline: &Deadline) -> Vec<String> {
        if self.is_closed() {
            return self.unfinished_runs(|attempt| attempt.tasks.has_started());
        }
        self.wake.raise();
        // Until then, the driver assigns runs that would have to time out if the node stopped.
        let may_get_runs = || {
            let session = self.session.id();
            self.worker.lock().registration.may_get_runs(session)
        };
        // Only a node that owes nothing may give up on a cluster that is gone.
        let owes_result = || self.worker.lock().attempts().any(Attempt::owes_result);
        self.wait_while(deadline, || {
            self.host.is_leaving_service() && (self.has_work(may_get_runs()) || owes_result())
        });
        self.unfinished_runs(Attempt::owes_result)
    }

    /// Returns whether a handler is running, or a cluster that answers has yet to hear of an
    /// attempt. `expects_runs` counts as such an attempt.
    fn has_work(&self, expects_runs: bool) -> bool {
        let state = self.worker.lock();
        let has_handlers = state.attempts().any(|attempt| attempt.tasks.is_running());
        let has_attempts = expects_runs || state.unsettled().next().is_some();
        drop(state);
        has_handlers || (has_attempts && !self.session.context.is_cluster_gone())
    }

    fn wait_while(&self, deadline: &Deadline, must_wait: impl Fn() -> bool) {
        while self.session.context.check().is_ok()
            && must_wait()
            && !deadline.remaining().is_zero()
            && !is_interrupted()
        {
            thread::sleep(POLL_INTERVAL.min(deadline.remaining()));
        }
    }

    /// Describes each run with a handler that has not returned, or with an attempt that `counts`.
    fn unfinished_runs(&self, counts: fn(&Attempt) -> bool) -> Vec<String> {
        let mut runs = BTreeMap::new();
        for attempt in self.worker.lock().attempts() {
            let (run, id) = (attempt.assignment.run, attempt.assignment.schedule.id.clone());
            if attempt.tasks.is_running() {
                runs.insert(run, (id, "is still running"));
            } else if counts(attempt) {
                runs.entry(run).or_insert((id, "has no recorded result"));
            }
        }
        runs.into_iter().map(|(run, (id, state))| format!("job {id}: run {run} {state}")).collect()
    }

    /// Deregisters as a worker, and waits for the response.
    fn leave(&self, deadline: &Deadline) {
        let session = self.session.id();
        if !self.is_worker() || session.0 == 0 || self.session.context.check().is_err() {
            return;
        }
        if self.manual {
            return drop(self.execute_as(session, OrchOp::Leave));
        }
        let has_left = Arc::new(AtomicBool::new(false));
        let answered = has_left.clone();
        let done = Box::new(move |_| answered.store(true, SeqCst));
        self.session.state.deregister(session, OrchOp::Leave.into(), done);
        self.session.context.wait_for_cluster(deadline, || has_left.load(SeqCst));
    }
}

impl Orchestrator {
    /// Closes the orchestrator: stops accepting work and signals its runs to stop. Keeps their
    /// leases for up to `timeout`, whatever their `grace_ms`, and records the outcome of each run
    /// that ends by then. To let the runs finish without a signal, drain the node first.
    /// Idempotent.
    ///
    /// # Errors
    /// - [`Status::Timeout`], naming the runs, if a handler remains or a result could not be
    ///   recorded. Those runs are lost when their leases expire.
    /// - [`Status::WouldDeadlock`] if called from a blocking handler or a callback. The
    ///   orchestrator stays open.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        let core = &self.0.core;
        check_may_block()?;
        if runner::is_in_handler(core) {
            let message = "cannot close the orchestrator from one of its handlers: the call would \
                 deadlock; close it from another thread";
            return Err(Error::new(Status::WouldDeadlock, message));
        }
        if !core.begin_close() {
            return Ok(());
        }
        let deadline = Deadline::after(timeout);
        // Another node must drive while this one waits.
        lock(&core.follower).election.resign();
        core.worker.lock().stop_all(timeout, core.now());
        core.leave(&deadline);
        core.wake.raise();
        core.wait_while(&deadline, || {
            if core.manual {
                self.step();
            }
            core.has_work(false)
        });
        core.wake.stop();
        core.renewals.stop();
        let threads = std::mem::take(&mut *lock(&self.0.threads));
        for thread in threads {
            if !thread.is_current() {
                // A panic in that thread has already been logged.
                let _ = thread.join();
            }
        }
        let unfinished = core.unfinished_runs(|attempt| attempt.tasks.has_started());
        core.release_session();
        let private_node = self.0.private_node.as_ref();
        let closed = private_node.map_or(Ok(()), |node| node.close(deadline.remaining()));
        if unfinished.is_empty() {
            return closed;
        }
        let named = unfinished[..unfinished.len().min(NAMED_RUNS_MAX)].join("; ");
        let message = format!("{} runs did not stop in time: {named}", unfinished.len());
        Err(Error::new(Status::Timeout, message))
    }
}
