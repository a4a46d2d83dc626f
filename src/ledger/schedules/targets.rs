//! What the ledger remembers of each target of a schedule. The history cannot serve, because the
//! records of other targets displace those of one that no longer runs.

use crate::base::tagged::{self, Decode, Encode};

use super::super::component::ComponentContext;
use super::schedule::RunScope;
use super::state::{HistoryRecord, OrchestratorState, RunState, ScheduleEntry};

/// Maximum number of [`TargetRecord`]s per schedule.
pub const TARGET_RECORDS_MAX: usize = 4_096;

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
    /// When a run was last skipped because a peer held its lock, in Unix ms.
    #[n(3)]
    pub last_lock_skip_ms: Option<i64>,
    /// When that happened the time before, in Unix ms.
    #[n(4)]
    pub earlier_lock_skip_ms: Option<i64>,
}

impl ScheduleEntry {
    fn is_per_node(&self) -> bool {
        matches!(self.definition.scope, Some(RunScope::EachNode { .. }))
    }

    /// Returns the record of a target. At the limit, a new one displaces the least recently run.
    pub(super) fn target_mut(&mut self, target: &str) -> &mut TargetRecord {
        if self.targets.len() >= TARGET_RECORDS_MAX && !self.targets.contains_key(target) {
            let is_listed = |name: &str| self.listing.nodes(name).is_some();
            let oldest = self.targets.iter().min_by_key(|(name, t)| (is_listed(name), t.last_run));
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
    /// Records the end of a run, or skipped ticks. Any outcome that is not listed as good is a
    /// problem until the next success.
    pub(super) fn record_result(&mut self, schedule: &str, record: &HistoryRecord) {
        let paused_until = self.schedules.get(schedule).and_then(|entry| self.paused_until(entry));
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        let failure = (record.state, record.reason.clone());
        match record.state {
            RunState::Succeeded => {
                let target = entry.target_mut(&record.target);
                (target.last_success_ms, target.failure) = (Some(record.ended_ms), None);
            }
            // Repeated skips for an overlap or a peer's lock are counted where they occur.
            RunState::Skipped => {}
            RunState::Missed if paused_until.is_some_and(|until_ms| record.tick_ms <= until_ms) => {
            }
            // An earlier failure says more than the tick that was missed after it.
            RunState::Missed => _ = entry.target_mut(&record.target).failure.get_or_insert(failure),
            _ => entry.target_mut(&record.target).failure = Some(failure),
        }
    }

    pub(super) fn record_lock_skip(&mut self, run: u64, now_ms: i64) {
        let Some(run) = self.runs.get(&run) else { return };
        let Some(entry) = self.schedules.get_mut(&run.schedule) else { return };
        let target = entry.target_mut(&run.target);
        target.earlier_lock_skip_ms = target.last_lock_skip_ms.replace(now_ms);
    }

    /// Returns whether a per-node schedule does not apply to `node`: the ledger does not know that
    /// name, or all workers with that name lack the labels, the version or the permission.
    pub(super) fn excludes_node(&self, entry: &ScheduleEntry, node: &str) -> bool {
        if !entry.is_per_node() {
            return false;
        }
        let mut workers = self.workers.values().filter(|worker| worker.name == node).peekable();
        !self.first_seen.contains_key(node)
            || (workers.peek().is_some() && workers.all(|w| w.is_excluded(&entry.definition)))
    }

    /// Returns whether a tick of a per-node schedule is not one of `node`'s. The watermark cannot
    /// tell, because that of a generated name is forgotten.
    pub(super) fn is_before_join(&self, entry: &ScheduleEntry, node: &str, tick_ms: i64) -> bool {
        entry.is_per_node() && self.first_seen.get(node).is_none_or(|since| tick_ms <= *since)
    }

    /// Forgets each of `nodes` in the schedules that exclude it.
    pub(super) fn forget_excluded(&mut self, nodes: &[String], cx: &mut ComponentContext<'_>) {
        if nodes.is_empty() {
            return;
        }
        let mut excluded = Vec::new();
        for (id, entry) in self.schedules.iter().filter(|(_, entry)| entry.is_per_node()) {
            let nodes = nodes.iter().filter(|node| self.excludes_node(entry, node));
            excluded.extend(nodes.map(|node| (id.clone(), node)));
        }
        for (id, node) in excluded {
            self.forget_node(&id, node, cx);
        }
    }

    /// Forgets a node that a per-node schedule excludes, with the ticks that wait for it.
    pub(super) fn forget_node(&mut self, id: &str, node: &str, cx: &mut ComponentContext<'_>) {
        let Some(entry) = self.schedules.get_mut(id) else { return };
        entry.targets.remove(node);
        if !self.first_seen.contains_key(node) {
            let watermark = entry.watermarks.remove(node);
            let early = self.early.get_mut(id).and_then(|targets| targets.remove(node));
            self.early.retain(|_, targets| !targets.is_empty());
            let last_early = early.and_then(|ticks| ticks.last().copied());
            entry.forgotten_ms = entry.forgotten_ms.max(watermark).max(last_early);
        }
        entry.buffer.retain(|(target, _)| target != node);
        let runs = entry.active.iter().filter_map(|run| self.runs.get(run));
        let waiting = runs.filter(|run| run.target == node && run.state == RunState::Due);
        for run in Vec::from_iter(waiting.map(|run| run.id)) {
            let reason = "the schedule no longer applies to this node";
            self.finish_run(run, RunState::Cancelled, reason, self.cluster_time_ms, cx);
        }
        self.touch(id);
    }

    /// Returns the end of the latest pause, past or present, in Unix ms.
    pub(super) fn paused_until(&self, entry: &ScheduleEntry) -> Option<i64> {
        let pauses = [&self.paused, &entry.paused].into_iter().flatten();
        pauses.map(|pause| pause.until_ms).chain(entry.resumed_ms).max()
    }

    /// Forgets the failures of a schedule, and the nodes that are no longer workers.
    pub(super) fn reset_targets(&mut self, schedule: &str) {
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        entry.targets.retain(|name, target| {
            target.failure = None;
            (target.last_lock_skip_ms, target.earlier_lock_skip_ms) = (None, None);
            let is_worker = self.workers.values().any(|worker| worker.name == *name);
            name.is_empty() || entry.listing.nodes(name).is_some() || is_worker
        });
    }
}
