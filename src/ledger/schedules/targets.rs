//! What the ledger remembers of each target of a schedule. The history cannot serve, because the
//! records of other targets displace those of one that no longer runs.

use crate::base::tagged::{self, Decode, Encode};

use super::op::OrchOutcome;
use super::state::{HistoryRecord, OrchestratorState, RunState, ScheduleEntry};

/// Maximum number of [`TargetRecord`]s per schedule.
pub const TARGET_RECORDS_MAX: usize = 4_096;
/// Maximum length of [`TargetRecord::nodes`].
pub const TARGET_NODES_MAX: usize = 16;

/// The present state of one target of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TargetRecord {
    /// ID of the target's latest run.
    #[n(0)]
    pub last_run: Option<u64>,
    /// When a run last succeeded, in Unix ms.
    #[n(1)]
    pub last_success_ms: Option<i64>,
    /// The state and reason of the latest failure or missed tick since then.
    #[cbor(n(2), decode_with = "tagged::optional")]
    pub failure: Option<(RunState, String)>,
    /// The nodes that the topology lists for a target of an `each_target` schedule.
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub nodes: Option<Vec<String>>,
}

impl ScheduleEntry {
    /// Returns the record of a target. At the limit, a new one displaces the least recently run.
    pub(super) fn target_mut(&mut self, target: &str) -> &mut TargetRecord {
        if self.targets.len() >= TARGET_RECORDS_MAX && !self.targets.contains_key(target) {
            let oldest = self.targets.iter().min_by_key(|(_, t)| (t.nodes.is_some(), t.last_run));
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.targets.remove(&oldest);
            }
        }
        self.targets.entry(target.to_owned()).or_default()
    }

    /// Returns the time since which every target has succeeded, in Unix ms.
    pub(super) fn last_success_ms(&self) -> Option<i64> {
        self.targets.values().map(|target| target.last_success_ms).min().flatten()
    }
}

impl OrchestratorState {
    pub(super) fn record_result(&mut self, schedule: &str, record: &HistoryRecord) {
        let paused_until = self.schedules.get(schedule).and_then(|entry| self.paused_until(entry));
        let is_missed = record.state == RunState::Missed
            && paused_until.is_none_or(|until_ms| record.tick_ms > until_ms);
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        if record.state == RunState::Succeeded {
            let target = entry.target_mut(&record.target);
            (target.last_success_ms, target.failure) = (Some(record.ended_ms), None);
        } else if record.state.is_failure() {
            entry.target_mut(&record.target).failure = Some((record.state, record.reason.clone()));
        } else if is_missed {
            let failure = &mut entry.target_mut(&record.target).failure;
            failure.get_or_insert((record.state, record.reason.clone()));
        }
    }

    /// Returns the end of the latest pause, past or present, in Unix ms.
    pub(super) fn paused_until(&self, entry: &ScheduleEntry) -> Option<i64> {
        let pauses = [&self.paused, &entry.paused].into_iter().flatten();
        pauses.map(|pause| pause.until_ms).chain(entry.resumed_ms).max()
    }

    pub(super) fn list_target(
        &mut self,
        schedule: &str,
        target: &str,
        nodes: Option<&[String]>,
    ) -> OrchOutcome {
        let Some(entry) = self.schedules.get_mut(schedule) else { return OrchOutcome::NotFound };
        match nodes {
            Some(nodes) => entry.target_mut(target).nodes = Some(nodes.to_vec()),
            None => _ = entry.targets.remove(target),
        }
        self.touch(schedule);
        OrchOutcome::Done
    }

    /// Forgets the failures of a schedule, and the nodes that are no longer workers.
    pub(super) fn reset_targets(&mut self, schedule: &str) {
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        entry.targets.retain(|name, target| {
            target.failure = None;
            let is_worker = self.workers.values().any(|worker| worker.name == *name);
            name.is_empty() || target.nodes.is_some() || is_worker
        });
    }
}
