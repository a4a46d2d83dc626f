//! Host callbacks for the orchestrator: run preconditions and the target topology.
//!
//! A *precondition* decides whether a run may start on this node now. The *topology* callback lists
//! a schedule's *targets*: the things, such as shards, to which its tasks apply. At every tick, the
//! schedule starts one run per target.
//!
//! Callbacks run on separate threads with no lock held. If a precondition times out, the run is
//! postponed. If the topology callback times out, the last known targets stay in use.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::attempt::AttemptId;
use super::group_targets::group_targets;
use super::phase::{HostResult, POSTPONE_MS, RunOutcome};
use super::run_lock::RunLockService;
use super::{Handler, HostTopology, Orchestrator, OrchestratorCore, Precondition};
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status, tagged};
use crate::ledger::schedules::{
    AttemptOutcome, LISTED_NODES_MAX, LISTING_BYTES_MAX, NAME_MAX, OrchOp, OrchOutcome, Schedule,
    TARGET_RECORDS_MAX, TargetNodes, truncate_message,
};

/// Maximum number of concurrent precondition checks. A hung check keeps counting against this
/// limit.
const MAX_CONCURRENT_CHECKS: usize = 64;

/// Target names, each with the names of the nodes that hold the target.
pub type TargetList = Vec<(String, Vec<String>)>;

/// The host's code. It is apart from the worker's state, which a handler keeps alive, because a
/// callback may in turn own that handler's context.
#[derive(Default)]
pub(super) struct HostCallbacks {
    pub(super) handlers: BTreeMap<String, Handler>,
    pub(super) preconditions: Vec<Arc<Precondition>>,
    /// Each check of the preconditions holds a clone until it ends, or is dropped without running.
    check_slot: Arc<()>,
    topology: Option<Arc<HostTopology>>,
    /// Lock service for the optional lock around each run.
    pub(super) locks: Option<Arc<RunLockService>>,
}

/// The ledger's requests for the results of the topology callback.
#[derive(Default)]
pub(super) struct TargetLister {
    /// The requests for which the callback has yet to be called.
    requested: Vec<Schedule>,
    /// The IDs of the schedules whose request the ledger has no answer to yet. A callback that
    /// hangs is thus not called again.
    in_progress: BTreeSet<String>,
    /// The IDs of the schedules whose failure has been logged.
    failing: BTreeSet<String>,
}

impl TargetLister {
    pub(super) fn check_invariants(&self) {
        let is_in_progress = |schedule: &Schedule| self.in_progress.contains(&schedule.id);
        assert!(self.requested.iter().all(is_in_progress), "a request lasts until its answer");
    }

    pub(super) fn add_requests(&mut self, schedules: Vec<Schedule>) {
        for schedule in schedules {
            if self.in_progress.insert(schedule.id.clone()) {
                self.requested.push(schedule);
            }
        }
    }
}

/// Checks the number and size of the targets, and that their names are unique and of valid length.
fn validate_targets(list: TargetList) -> std::result::Result<TargetNodes, String> {
    if list.len() > TARGET_RECORDS_MAX {
        return Err(format!(
            "the topology callback returned {} targets; the limit is {TARGET_RECORDS_MAX}",
            list.len()
        ));
    }
    let mut targets = TargetNodes::new();
    for (name, mut nodes) in list {
        if name.is_empty() || name.len() > NAME_MAX {
            return Err(format!(
                "the topology callback returned a target name of {} bytes; expected 1 to \
                 {NAME_MAX}",
                name.len()
            ));
        }
        if targets.contains_key(&name) {
            return Err(format!("the topology callback returned target {name:?} twice"));
        }
        // No worker can have such a name.
        nodes.retain(|node| node.len() <= NAME_MAX);
        targets.insert(name, nodes);
    }
    let nodes: usize = targets.values().map(Vec::len).sum();
    if nodes > LISTED_NODES_MAX {
        return Err(format!(
            "the topology callback returned {nodes} nodes for all targets together; the limit is \
             {LISTED_NODES_MAX}"
        ));
    }
    let bytes = tagged::length(&targets);
    if bytes > LISTING_BYTES_MAX {
        return Err(format!(
            "the topology callback returned {bytes} bytes of names; the limit is \
             {LISTING_BYTES_MAX}"
        ));
    }
    Ok(targets)
}

/// Evaluates the preconditions and returns the first rejection reason. A panic is a rejection.
fn first_rejection(
    preconditions: &[Arc<Precondition>],
    schedule: &Schedule,
    target: &str,
) -> Option<String> {
    preconditions.iter().find_map(|precondition| {
        let returned = catch_unwind(AssertUnwindSafe(|| precondition(schedule, target)));
        returned.unwrap_or(Some("a precondition panicked".to_owned()))
    })
}

impl OrchestratorCore {
    /// Starts an asynchronous check of the host's preconditions for a run.
    pub(super) fn check_preconditions(
        self: &Arc<Self>,
        id: AttemptId,
        schedule: &Arc<Schedule>,
        target: &str,
    ) {
        let (preconditions, slot) = {
            let callbacks = lock(&self.callbacks);
            (callbacks.preconditions.clone(), callbacks.check_slot.clone())
        };
        let postponed = |message: String| {
            let end = AttemptOutcome::Postponed { retry_ms: POSTPONE_MS };
            HostResult::Rejected(RunOutcome { end, message })
        };
        // The callbacks hold the original, and this check one clone.
        if Arc::strong_count(&slot) - 2 >= MAX_CONCURRENT_CHECKS {
            let reason = format!("{MAX_CONCURRENT_CHECKS} precondition checks are still running");
            return self.deliver(id, postponed(reason));
        }
        let (schedule, target) = (schedule.clone(), target.to_owned());
        self.run_blocking(id, move || {
            let returned = first_rejection(&preconditions, &schedule, &target);
            drop(slot);
            match returned {
                None => HostResult::PreconditionsPassed,
                Some(reason) => {
                    tracing::info!(
                        schedule = schedule.id,
                        target,
                        reason,
                        "a precondition postponed the run"
                    );
                    postponed(reason)
                }
            }
        });
    }

    /// Calls the topology callback for the ledger's new requests. Returns true if it did so on this
    /// thread, because the orchestrator has no threads (manual mode).
    pub(super) fn start_listings(self: &Arc<Self>) -> bool {
        let requested = std::mem::take(&mut self.worker.lock().targets.requested);
        let topology = lock(&self.callbacks).topology.clone();
        let has_listed = self.manual && !requested.is_empty();
        // Each gets a thread, so that a callback that hangs holds up no other schedule.
        for schedule in requested {
            let (id, topology, core) =
                (schedule.id.clone(), topology.clone(), Arc::downgrade(self));
            let list = move || {
                let returned = catch_unwind(AssertUnwindSafe(|| match &topology {
                    Some(topology) => topology(&schedule),
                    None => core.upgrade().map_or_else(
                        || Err("the orchestrator is closed".to_owned()),
                        |core| group_targets(core.engine()),
                    ),
                }));
                let result = returned
                    .unwrap_or_else(|_| Err("the topology callback panicked".to_owned()))
                    .and_then(validate_targets);
                if let Some(core) = core.upgrade() {
                    core.send_listing(schedule.id, result);
                }
            };
            if self.manual {
                list();
            } else if let Err(error) = self.session.context.workers.submit(Box::new(list)) {
                self.send_listing(id, Err(format!("cannot start a thread: {error}")));
            }
        }
        has_listed
    }

    fn send_listing(
        self: &Arc<Self>,
        id: String,
        result: std::result::Result<TargetNodes, String>,
    ) {
        let session = self.session.id();
        if session == SessionId::default() || self.is_closed() {
            self.worker.lock().targets.in_progress.remove(&id);
            return;
        }
        let (schedule, is_failure) = (id.clone(), result.is_err());
        let op = match result {
            Ok(targets) => {
                self.worker.lock().targets.failing.remove(&id);
                OrchOp::ListTargets { schedule, targets }
            }
            Err(reason) => {
                if self.worker.lock().targets.failing.insert(id.clone()) {
                    tracing::warn!(
                        schedule,
                        reason,
                        "the topology lookup failed; using the last known targets"
                    );
                }
                OrchOp::FailListing { schedule, reason: truncate_message(&reason) }
            }
        };
        self.submit_with_callback(session, op, move |core, response| {
            let error = match response {
                Ok(outcome @ OrchOutcome::Limit { .. }) => Some(Error::from(outcome)),
                other => other.err(),
            };
            match error.filter(|error| error.status() == Status::Limit && !is_failure) {
                Some(error) => core.send_listing(id, Err(error.message().to_owned())),
                // If the answer was lost, the next read shows the request again.
                None => _ = core.worker.lock().targets.in_progress.remove(&id),
            }
        });
    }
}

impl Orchestrator {
    /// Adds a precondition, which is checked on a separate thread before each attempt on this node.
    ///
    /// If a precondition returns a reason, panics, or takes longer than 5 s, the run goes to
    /// another worker, or is checked again after 5 s. The run does not fail. The `run` and `runs`
    /// queries show the reason.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`], [`crate::base::Status::Poisoned`].
    pub fn add_precondition(&self, precondition: Arc<Precondition>) -> Result<()> {
        self.0.core.check()?;
        lock(&self.0.core.callbacks).preconditions.push(precondition);
        Ok(())
    }

    /// Sets or removes the callback that lists the targets for `each_target` schedules.
    ///
    /// Before each tick of such a schedule, one of the workers that are eligible for it invokes the
    /// callback on a separate thread. Set the callback on all of them, before their handlers. If it
    /// fails, panics, or takes longer than 5 s, the last known targets stay in use, the next worker
    /// is asked, and the status and health reports show the error. The schedule has no targets
    /// until the first successful call.
    ///
    /// Without a callback, the targets are the groups in the [replication
    /// table](crate::replication), and each run executes on an in-sync replica.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`], [`crate::base::Status::Poisoned`].
    pub fn set_topology(&self, topology: Option<Arc<HostTopology>>) -> Result<()> {
        self.0.core.check()?;
        let replaced = std::mem::replace(&mut lock(&self.0.core.callbacks).topology, topology);
        // Its destructor is host code, which must not run under the mutex.
        drop(replaced);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::OrchestratorOptions;
    use super::*;
    use crate::base::{Config, Token};
    use crate::node::Node;

    #[test]
    fn precondition_check_that_never_runs_frees_its_slot() {
        let node = Node::open(&Config::new()).unwrap();
        let options = OrchestratorOptions::default();
        let orchestrator = node.session().orchestrator(options, false).unwrap();
        let core = &orchestrator.0.core;
        // A stopped pool drops the job, as does a pool that cannot spawn a thread.
        core.session.context.workers.stop();
        core.check_preconditions((1, Token(1)), &Arc::default(), "");
        assert_eq!(Arc::strong_count(&lock(&core.callbacks).check_slot), 1);
    }
}
