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
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use super::group_targets::group_targets;
use super::phase::{CALLBACK_TIMEOUT_NS, HostResult, POSTPONE_MS, RunOutcome};
use super::{HostTopology, Orchestrator, OrchestratorCore, Precondition};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{CollectTree, Result};
use crate::ledger::schedules::{AttemptOutcome, NAME_MAX, Schedule, TARGET_RECORDS_MAX};

/// Maximum number of concurrent precondition checks. A hung check keeps counting against this
/// limit.
const MAX_CONCURRENT_CHECKS: u32 = 64;
/// Cache TTL of a target list, in ns. All targets of a tick are planned from the same list.
const CACHE_TTL_NS: u64 = 1_000 * NS_PER_MS;
/// Maximum number of schedules in the target cache. Evicted entries are fetched again.
const MAX_CACHED_SCHEDULES: usize = 4_096;

/// Target names, each with the names of the nodes that hold the target.
pub type TargetList = Vec<(String, Vec<String>)>;

/// Cached target list of one schedule.
#[derive(Default)]
struct CachedTargets {
    targets: Option<TargetList>,
    /// When the last lookup completed, in BOOTTIME ns.
    completed_ns: Option<u64>,
    /// When the pending lookup was requested, in BOOTTIME ns.
    requested_ns: Option<u64>,
    failure: Option<String>,
}

/// Cache of the target lists of `each_target` schedules.
#[derive(Default)]
pub(super) struct TargetDirectory {
    topology: Option<Arc<HostTopology>>,
    cache: BTreeMap<String, CachedTargets>,
    requested: Vec<Schedule>,
    /// Schedules to re-plan because their lookup has completed.
    completed: BTreeSet<String>,
}

impl TargetDirectory {
    /// Returns a schedule's targets to the planner, which decides which runs to start. Returns
    /// `None` if a lookup (a call of the topology callback) must complete first.
    pub(super) fn get(&mut self, schedule: &Schedule, now_ns: u64) -> Option<TargetList> {
        if self.cache.len() >= MAX_CACHED_SCHEDULES && !self.cache.contains_key(&schedule.id) {
            self.cache.retain(|_, cached| cached.requested_ns.is_some());
        }
        let cached = self.cache.entry(schedule.id.clone()).or_default();
        if cached.completed_ns.is_some_and(|at| now_ns.saturating_sub(at) < CACHE_TTL_NS) {
            return cached.targets.clone();
        }
        match cached.requested_ns {
            Some(since) if now_ns.saturating_sub(since) < CALLBACK_TIMEOUT_NS => None,
            Some(_) => {
                cached.failure = Some("the topology callback timed out".to_owned());
                cached.targets.clone()
            }
            None => {
                cached.requested_ns = Some(now_ns);
                self.requested.push(schedule.clone());
                None
            }
        }
    }

    /// Takes the schedules that need re-planning.
    pub(super) fn take_completed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.completed)
    }

    fn on_lookup_result(
        &mut self,
        id: &str,
        result: std::result::Result<TargetList, String>,
        now_ns: u64,
    ) {
        let cached = self.cache.entry(id.to_owned()).or_default();
        (cached.completed_ns, cached.requested_ns) = (Some(now_ns), None);
        match result {
            Ok(targets) => (cached.targets, cached.failure) = (Some(targets), None),
            Err(reason) => {
                tracing::warn!(
                    schedule = id,
                    reason,
                    "the topology lookup failed; using the last known targets"
                );
                cached.failure = Some(reason);
            }
        }
        self.completed.insert(id.to_owned());
    }

    /// Returns the result of the last topology lookup of each schedule.
    pub(super) fn status(&self) -> BTreeMap<String, TopologyStatus> {
        let status = |cached: &CachedTargets| TopologyStatus {
            count: cached.targets.as_ref().map(Vec::len),
            failure: cached.failure.clone(),
        };
        self.cache.iter().map(|(id, cached)| (id.clone(), status(cached))).collect_tree()
    }
}

/// The number of targets that the topology callback last returned for a schedule, and the error if
/// its latest call failed.
#[derive(serde::Serialize)]
pub(super) struct TopologyStatus {
    count: Option<usize>,
    pub(super) failure: Option<String>,
}

/// Checks the number of targets, and checks that their names are unique and of valid length.
fn validate_targets(targets: TargetList) -> std::result::Result<TargetList, String> {
    if targets.len() > TARGET_RECORDS_MAX {
        return Err(format!(
            "the topology callback returned {} targets; the limit is {TARGET_RECORDS_MAX}",
            targets.len()
        ));
    }
    let mut names = BTreeSet::new();
    for (name, _) in &targets {
        if name.is_empty() || name.len() > NAME_MAX {
            return Err(format!(
                "the topology callback returned a target name of {} bytes; expected 1 to \
                 {NAME_MAX}",
                name.len()
            ));
        }
        if !names.insert(name.as_str()) {
            return Err(format!("the topology callback returned target {name:?} twice"));
        }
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

/// One of [`MAX_CONCURRENT_CHECKS`] slots. Dropping it frees the slot, even if the check never ran.
struct CheckSlot(Arc<AtomicU32>);

impl Drop for CheckSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl OrchestratorCore {
    /// Starts an asynchronous check of the host's preconditions for a run.
    pub(super) fn check_preconditions(
        self: &Arc<Self>,
        key: (u64, u64),
        schedule: &Arc<Schedule>,
        target: &str,
    ) {
        let preconditions = lock(&self.preconditions).clone();
        let postponed = |message: String| {
            let end = AttemptOutcome::Postponed { retry_ms: POSTPONE_MS };
            HostResult::Rejected(RunOutcome { end, message })
        };
        if self.precondition_checks.fetch_add(1, SeqCst) >= MAX_CONCURRENT_CHECKS {
            self.precondition_checks.fetch_sub(1, SeqCst);
            let result =
                postponed(format!("{MAX_CONCURRENT_CHECKS} precondition checks are still running"));
            lock(&self.host_results).push((key, result));
            return self.wake.raise();
        }
        let (schedule, target, slot) =
            (schedule.clone(), target.to_owned(), CheckSlot(self.precondition_checks.clone()));
        self.run_blocking(key, move || {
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

    /// Starts the target lookups requested by the last planning round. Returns true if they ran
    /// synchronously because the orchestrator has no threads (manual mode), in which case the
    /// caller should plan again.
    pub(super) fn start_target_lookups(self: &Arc<Self>) -> bool {
        let (topology, requested) = {
            let mut targets = lock(&self.targets);
            (targets.topology.clone(), std::mem::take(&mut targets.requested))
        };
        if requested.is_empty() {
            return false;
        }
        let core = Arc::downgrade(self);
        let lookup = move || {
            for schedule in requested {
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
                let Some(core) = core.upgrade() else { return };
                let now_ns = core.now().boottime_ns;
                let mut targets = lock(&core.targets);
                // Discard the result if the topology callback was replaced during the call.
                let is_current = match (&targets.topology, &topology) {
                    (Some(current), Some(called)) => Arc::ptr_eq(current, called),
                    (current, called) => current.is_none() && called.is_none(),
                };
                if is_current {
                    targets.on_lookup_result(&schedule.id, result, now_ns);
                }
                drop(targets);
                core.wake.raise();
            }
        };
        if self.manual {
            lookup();
            return true;
        }
        if let Err(error) = self.session.context.workers.submit(Box::new(lookup)) {
            tracing::warn!(%error, "cannot start a thread for the topology lookup");
            lock(&self.targets).cache.values_mut().for_each(|cached| cached.requested_ns = None);
        }
        false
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
        lock(&self.0.core.preconditions).push(precondition);
        Ok(())
    }

    /// Sets or removes the callback that lists the targets for `each_target` schedules.
    ///
    /// The driver invokes the callback on a separate thread before each tick of such a schedule.
    /// Set the callback on every node that can become the driver. If the callback fails, panics, or
    /// takes longer than 5 s, the last known targets stay in use, and the status and health reports
    /// show the error. The schedule has no targets until the first successful call.
    ///
    /// Without a callback, the targets are the groups in the [replication
    /// table](crate::replication), and each run executes on an in-sync replica.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`], [`crate::base::Status::Poisoned`].
    pub fn set_topology(&self, topology: Option<Arc<HostTopology>>) -> Result<()> {
        let core = &self.0.core;
        core.check()?;
        let mut targets = lock(&core.targets);
        let completed = targets.cache.keys().cloned().collect_tree();
        *targets = TargetDirectory { topology, completed, ..TargetDirectory::default() };
        drop(targets);
        core.wake.raise();
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::OrchestratorOptions;
    use super::*;
    use crate::base::Config;
    use crate::node::Node;

    #[test]
    fn precondition_check_that_never_runs_frees_its_slot() {
        let node = Node::open(&Config::new()).unwrap();
        let options = OrchestratorOptions::default();
        let orchestrator = node.session().orchestrator(options, false).unwrap();
        let core = &orchestrator.0.core;
        // A stopped pool drops the job, as does a pool that cannot spawn a thread.
        core.session.context.workers.stop();
        core.check_preconditions((1, 1), &Arc::default(), "");
        assert_eq!(core.precondition_checks.load(SeqCst), 0);
    }
}
