//! Host callbacks for the orchestrator: run preconditions and the shard topology.
//!
//! Callbacks run on separate threads with no lock held. If a precondition times out, the run is
//! postponed. If the topology callback times out, the last known shards stay in use.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use super::group_targets::group_targets;
use super::phase::{GATE_LIMIT_NS, HostAnswer, POSTPONE_MS, RunEnd};
use super::{HostGate, HostTopology, Orchestrator, OrchestratorCore};
use crate::base::Result;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::ledger::schedules::{AttemptEnd, NAME_MAX, Schedule};

/// Maximum number of concurrent precondition checks. A hung check keeps its slot.
const CALLS_MAX: u32 = 64;
/// Cache TTL of a shard list, in ns. All targets of a tick are planned from the same list.
const FRESH_NS: u64 = 1_000 * NS_PER_MS;
/// Maximum number of shards per schedule.
const SHARDS_MAX: usize = 4_096;
/// Maximum number of schedules in the shard cache. Evicted entries are fetched again.
const KNOWN_MAX: usize = 4_096;

/// Shard names, each with the names of the nodes that hold the shard.
pub type ShardList = Vec<(String, Vec<String>)>;

/// Cached shard list of one schedule.
#[derive(Default)]
struct KnownShards {
    shards: Option<ShardList>,
    /// When the last lookup completed, in BOOTTIME ns.
    heard_ns: Option<u64>,
    /// When the pending lookup was requested, in BOOTTIME ns.
    asked_ns: Option<u64>,
    failure: Option<String>,
}

/// Cache of the shard lists of `each_shard` schedules.
#[derive(Default)]
pub(super) struct ShardDirectory {
    topology: Option<Arc<HostTopology>>,
    known: BTreeMap<String, KnownShards>,
    wanted: Vec<Schedule>,
    /// Schedules to re-plan because their lookup has completed.
    heard: BTreeSet<String>,
}

impl ShardDirectory {
    /// Returns a schedule's shards for the current planning round, or `None` if a lookup must
    /// complete first.
    pub(super) fn of(&mut self, schedule: &Schedule, now_ns: u64) -> Option<ShardList> {
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&schedule.id) {
            self.known.retain(|_, known| known.asked_ns.is_some());
        }
        let known = self.known.entry(schedule.id.clone()).or_default();
        if known.heard_ns.is_some_and(|at| now_ns.saturating_sub(at) < FRESH_NS) {
            return known.shards.clone();
        }
        match known.asked_ns {
            Some(since) if now_ns.saturating_sub(since) < GATE_LIMIT_NS => None,
            Some(_) => {
                known.failure = Some("the topology callback timed out".to_owned());
                known.shards.clone()
            }
            None => {
                known.asked_ns = Some(now_ns);
                self.wanted.push(schedule.clone());
                None
            }
        }
    }

    /// Takes the schedules that need re-planning.
    pub(super) fn take_heard(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.heard)
    }

    fn answered(&mut self, id: &str, answer: std::result::Result<ShardList, String>, now_ns: u64) {
        let known = self.known.entry(id.to_owned()).or_default();
        (known.heard_ns, known.asked_ns) = (Some(now_ns), None);
        match answer {
            Ok(shards) => (known.shards, known.failure) = (Some(shards), None),
            Err(why) => {
                tracing::warn!(
                    schedule = id,
                    why,
                    "the topology lookup failed; using the last known shards"
                );
                known.failure = Some(why);
            }
        }
        self.heard.insert(id.to_owned());
    }

    /// Returns the result of the last topology lookup of each schedule.
    pub(super) fn status(&self) -> BTreeMap<String, TopologyStatus> {
        let status = |known: &KnownShards| TopologyStatus {
            count: known.shards.as_ref().map(Vec::len),
            failure: known.failure.clone(),
        };
        self.known.iter().map(|(id, known)| (id.clone(), status(known))).collect()
    }
}

/// The number of shards that the topology has reported, and its last error.
#[derive(serde::Serialize)]
pub(super) struct TopologyStatus {
    count: Option<usize>,
    pub(super) failure: Option<String>,
}

/// Validates the shard count, and that shard names are unique and of valid length.
fn checked(shards: ShardList) -> std::result::Result<ShardList, String> {
    if shards.len() > SHARDS_MAX {
        return Err(format!(
            "the topology callback returned {} shards; the limit is {SHARDS_MAX}",
            shards.len()
        ));
    }
    let mut names = BTreeSet::new();
    for (name, _) in &shards {
        if name.is_empty() || name.len() > NAME_MAX {
            return Err(format!(
                "the topology callback returned a shard name of {} bytes; expected 1 to \
                 {NAME_MAX}",
                name.len()
            ));
        }
        if !names.insert(name.as_str()) {
            return Err(format!("the topology callback returned shard {name:?} twice"));
        }
    }
    Ok(shards)
}

/// Evaluates the preconditions and returns the first rejection reason. A panic is a rejection.
fn refusal(gates: &[Arc<HostGate>], schedule: &Schedule, target: &str) -> Option<String> {
    gates.iter().find_map(|gate| {
        let said = catch_unwind(AssertUnwindSafe(|| gate(schedule, target)));
        said.unwrap_or(Some("a precondition panicked".to_owned()))
    })
}

/// One of the [`CALLS_MAX`] slots. Dropping it frees the slot, even if the check never ran.
struct CheckSlot(Arc<AtomicU32>);

impl Drop for CheckSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl OrchestratorCore {
    /// Starts an asynchronous check of the host's preconditions for a run.
    pub(super) fn ask_gates(
        self: &Arc<Self>,
        key: (u64, u64),
        schedule: &Arc<Schedule>,
        target: &str,
    ) {
        let gates = lock(&self.gates).clone();
        let postponed = |message: String| {
            let end = AttemptEnd::Postponed { retry_ms: POSTPONE_MS };
            HostAnswer::Refused(RunEnd { end, message })
        };
        if self.gate_calls.fetch_add(1, SeqCst) >= CALLS_MAX {
            self.gate_calls.fetch_sub(1, SeqCst);
            let answer = postponed(format!("{CALLS_MAX} precondition checks are still running"));
            lock(&self.lock_ends).push((key, answer));
            return self.wake.raise();
        }
        let (schedule, target, slot) =
            (schedule.clone(), target.to_owned(), CheckSlot(self.gate_calls.clone()));
        self.aside(key, move || {
            let said = refusal(&gates, &schedule, &target);
            drop(slot);
            match said {
                None => HostAnswer::GatesOpen,
                Some(why) => {
                    tracing::info!(
                        schedule = schedule.id,
                        target,
                        why,
                        "a precondition postponed the run"
                    );
                    postponed(why)
                }
            }
        });
    }

    /// Starts the shard lookups requested by the last planning round. Returns true if they ran
    /// synchronously (manual mode), in which case the caller should plan again.
    pub(super) fn ask_shards(self: &Arc<Self>) -> bool {
        let (topology, wanted) = {
            let mut shards = lock(&self.shards);
            (shards.topology.clone(), std::mem::take(&mut shards.wanted))
        };
        if wanted.is_empty() {
            return false;
        }
        let shared = Arc::downgrade(self);
        let ask = move || {
            for schedule in wanted {
                let said = catch_unwind(AssertUnwindSafe(|| match &topology {
                    Some(topology) => topology(&schedule),
                    None => shared.upgrade().map_or_else(
                        || Err("the orchestrator is closed".to_owned()),
                        |shared| group_targets(shared.engine()),
                    ),
                }));
                let answer = said
                    .unwrap_or_else(|_| Err("the topology callback panicked".to_owned()))
                    .and_then(checked);
                let Some(shared) = shared.upgrade() else { return };
                let now_ns = shared.now().boottime_ns;
                let mut shards = lock(&shared.shards);
                // Discard the result if the topology callback was replaced during the call.
                let is_present = match (&shards.topology, &topology) {
                    (Some(present), Some(asked)) => Arc::ptr_eq(present, asked),
                    (present, asked) => present.is_none() && asked.is_none(),
                };
                if is_present {
                    shards.answered(&schedule.id, answer, now_ns);
                }
                drop(shards);
                shared.wake.raise();
            }
        };
        if self.manual {
            ask();
            return true;
        }
        if let Err(error) = self.session.context.workers.submit(Box::new(ask)) {
            tracing::warn!(%error, "cannot start a thread for the topology lookup");
            lock(&self.shards).known.values_mut().for_each(|known| known.asked_ns = None);
        }
        false
    }
}

impl Orchestrator {
    /// Adds a precondition, which is checked on a separate thread before each attempt on this node.
    ///
    /// If a precondition returns a reason, panics, or takes longer than 5 s, the run is postponed
    /// for 5 s and then checked again. The run does not fail. The `run` and `runs` queries show the
    /// reason.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`], [`crate::base::Status::Poisoned`].
    pub fn add_gate(&self, gate: Arc<HostGate>) -> Result<()> {
        self.0.shared.check()?;
        lock(&self.0.shared.gates).push(gate);
        Ok(())
    }

    /// Sets or removes the callback that lists the shards for `each_shard` schedules.
    ///
    /// The driver calls it on a separate thread before each tick of such a schedule, so set it on
    /// every node that can become the driver. If the callback fails, panics, or takes longer than
    /// 5 s, the last known shards stay in use, and the status and health reports show the error.
    /// The schedule has no targets until the first successful call.
    ///
    /// Without a callback, the targets are the groups in the [routing table](crate::node::shards),
    /// and each run executes on an in-sync replica.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`], [`crate::base::Status::Poisoned`].
    pub fn set_topology(&self, topology: Option<Arc<HostTopology>>) -> Result<()> {
        let shared = &self.0.shared;
        shared.check()?;
        let mut shards = lock(&shared.shards);
        let heard = shards.known.keys().cloned().collect();
        *shards = ShardDirectory { topology, heard, ..ShardDirectory::default() };
        drop(shards);
        shared.wake.raise();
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
        let core = &orchestrator.0.shared;
        // A stopped pool drops the job, as does a pool that cannot spawn a thread.
        core.session.context.workers.stop();
        core.ask_gates((1, 1), &Arc::default(), "");
        assert_eq!(core.gate_calls.load(SeqCst), 0);
    }
}
