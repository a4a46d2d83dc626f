//! What the ledger remembers of each target of a schedule. The history cannot serve, because the
//! records of other targets displace those of one that no longer runs.
//!
//! The records of a per-node schedule also say which nodes should run it. A node keeps its record
//! while it is down, or lacks a handler or the version, so that its ticks are missed and reported.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{CollectTree, FeatureLevel};

use super::super::component::ComponentContext;
use super::RUN_RECORDS;
use super::schedule::RunScope;
use super::state::{HistoryRecord, OrchestratorState, RunState, ScheduleEntry, Worker};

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
    /// When the node became a target, in Unix ms, if it got this record before any run.
    #[n(5)]
    pub enrolled_ms: Option<i64>,
}

impl TargetRecord {
    fn awaits_first_tick(&self) -> bool {
        self.enrolled_ms.is_some() && self.last_run.is_none() && self.failure.is_none()
    }
}

impl ScheduleEntry {
    pub(super) fn is_per_node(&self) -> bool {
        matches!(self.definition.scope, Some(RunScope::EachNode { .. }))
    }

    /// Returns the record of a target. At the limit, a new one displaces the least recently run,
    /// except that a target which is not listed displaces none.
    pub(super) fn target_mut(&mut self, target: &str) -> Option<&mut TargetRecord> {
        if self.targets.len() >= TARGET_RECORDS_MAX && !self.targets.contains_key(target) {
            // Every listed target has a record.
            if self.listing.targets.is_some() {
                return None;
            }
            let oldest = self.targets.iter().min_by_key(|(_, record)| record.last_run)?.0.clone();
            self.targets.remove(&oldest);
        }
        Some(self.targets.entry(target.to_owned()).or_default())
    }

    /// Returns the time since which every target has succeeded, in Unix ms.
    pub(super) fn last_success_ms(&self) -> Option<i64> {
        let targets = self.targets.values().filter(|target| !target.awaits_first_tick());
        targets.map(|target| target.last_success_ms).min().flatten()
    }
}

impl OrchestratorState {
    /// Records the end of a run, or skipped ticks. Any outcome that is not listed as good is a
    /// problem until the next success.
    pub(super) fn record_result(&mut self, id: &str, record: &HistoryRecord, level: FeatureLevel) {
        // Repeated skips for an overlap or a peer's lock are counted where they occur.
        if record.state == RunState::Skipped {
            return;
        }
        let Some(entry) = self.schedules.get_mut(id) else { return };
        let Some(target) = entry.target_mut(&record.target) else { return };
        let failure = (record.state, record.reason.clone());
        match record.state {
            RunState::Succeeded => {
                (target.last_success_ms, target.failure) = (Some(record.ended_ms), None);
            }
            // The cause may have changed since the previous tick was missed.
            RunState::Missed
                if level >= RUN_RECORDS
                    && matches!(target.failure, Some((RunState::Missed, _))) =>
            {
                target.failure = Some(failure)
            }
            // An earlier failure says more than the tick that was missed after it.
            RunState::Missed => _ = target.failure.get_or_insert(failure),
            _ => target.failure = Some(failure),
        }
    }

    /// Returns whether a record is that of a missed tick which came before the end of a pause.
    pub(super) fn is_missed_in_pause(&self, entry: &ScheduleEntry, record: &HistoryRecord) -> bool {
        record.state == RunState::Missed && self.paused_until(entry) >= Some(record.tick_ms)
    }

    pub(super) fn record_lock_skip(&mut self, run: u64, now_ms: i64) {
        let Some(run) = self.runs.get(&run) else { return };
        let Some(entry) = self.schedules.get_mut(&run.schedule) else { return };
        let Some(target) = entry.target_mut(&run.target) else { return };
        target.earlier_lock_skip_ms = target.last_lock_skip_ms.replace(now_ms);
    }

    /// Returns whether a per-node schedule does not apply to `node`: the ledger does not know that
    /// name, or all workers with that name lack the labels or the permission. Below
    /// [`RUN_RECORDS`], an old version excludes a worker too.
    pub(super) fn excludes_node(
        &self,
        entry: &ScheduleEntry,
        node: &str,
        level: FeatureLevel,
    ) -> bool {
        if !entry.is_per_node() {
            return false;
        }
        let is_excluded = |worker: &Worker| {
            !worker.is_selected(&entry.definition)
                || (level < RUN_RECORDS && worker.is_excluded(&entry.definition))
        };
        let mut workers = self.workers_named(node).peekable();
        !self.first_seen.contains_key(node)
            || (workers.peek().is_some() && workers.all(is_excluded))
    }

    fn has_target_worker(&self, entry: &ScheduleEntry, node: &str) -> bool {
        self.workers_named(node).any(|worker| worker.makes_target(&entry.definition))
    }

    /// Returns whether `node` should run a per-node schedule, whether or not it can.
    pub(super) fn is_target(&self, entry: &ScheduleEntry, node: &str) -> bool {
        if entry.targets.contains_key(node) {
            !self.excludes_node(entry, node, RUN_RECORDS)
        } else {
            self.has_target_worker(entry, node)
        }
    }

    /// Returns those of `nodes` that should run a per-node schedule, each with its join time.
    pub(super) fn target_nodes<'a>(
        &self,
        entry: &ScheduleEntry,
        nodes: impl Iterator<Item = &'a String>,
    ) -> BTreeMap<&'a str, i64> {
        let targets = nodes.filter(|node| self.is_target(entry, node));
        targets.filter_map(|node| Some((node.as_str(), *self.first_seen.get(node)?))).collect_tree()
    }

    /// Gives a record to each of `nodes`, or of all nodes, that has become a target. It then stays
    /// one even if it goes down before its first tick.
    pub(super) fn enroll_nodes(
        &mut self,
        id: &str,
        nodes: Option<&BTreeSet<String>>,
        cx: &mut ComponentContext<'_>,
    ) {
        let entry = &self.schedules[id];
        let has_ticks = !entry.definition.cron.is_empty() || entry.definition.every_ms != 0;
        if cx.common.level < RUN_RECORDS || !entry.is_per_node() || !has_ticks {
            return;
        }
        let all = self.nodes.keys().take(if nodes.is_some() { 0 } else { usize::MAX });
        let new = (nodes.into_iter().flatten().chain(all))
            .filter(|node| !entry.targets.contains_key(*node) && self.is_target(entry, node))
            .take(TARGET_RECORDS_MAX.saturating_sub(entry.targets.len()));
        let new = Vec::from_iter(new.cloned());
        if new.is_empty() || !Self::has_room_for_targets(entry, new.len(), cx) {
            return;
        }
        let record = TargetRecord { enrolled_ms: Some(self.cluster_time_ms), ..Default::default() };
        if let Some(entry) = self.schedules.get_mut(id) {
            entry.targets.extend(new.into_iter().map(|node| (node, record.clone())));
        }
        self.charge_records(id, cx);
        self.touch(id);
    }

    /// Returns whether a tick of a per-node schedule is not one of `node`'s. The watermark cannot
    /// tell, because that of a generated name is forgotten.
    pub(super) fn is_before_join(&self, entry: &ScheduleEntry, node: &str, tick_ms: i64) -> bool {
        entry.is_per_node() && self.first_seen.get(node).is_none_or(|since| tick_ms <= *since)
    }

    /// Returns those of `nodes` that a schedule excludes.
    pub(super) fn excluded_nodes<'a>(
        &self,
        entry: &ScheduleEntry,
        nodes: impl Iterator<Item = &'a String>,
        level: FeatureLevel,
    ) -> BTreeSet<String> {
        if !entry.is_per_node() {
            return BTreeSet::new();
        }
        nodes.filter(|node| self.excludes_node(entry, node, level)).cloned().collect_tree()
    }

    /// Forgets nodes that a per-node schedule excludes, and cancels the ticks that wait for them.
    pub(super) fn forget_nodes(&mut self, id: &str, nodes: &BTreeSet<String>) {
        let Some(entry) = self.schedules.get_mut(id).filter(|_| !nodes.is_empty()) else { return };
        for node in nodes {
            entry.targets.remove(node);
            if !self.first_seen.contains_key(node) {
                let watermark = entry.watermarks.remove(node);
                let early = self.early.get_mut(id).and_then(|targets| targets.remove(node));
                let last_early = early.and_then(|ticks| ticks.last().copied());
                entry.forgotten_ms = entry.forgotten_ms.max(watermark).max(last_early);
            }
        }
        if self.early.get(id).is_some_and(|targets| targets.is_empty()) {
            self.early.remove(id);
        }
        entry.buffer.retain(|(target, _)| !nodes.contains(target));
        for run in &entry.active {
            if let Some(run) = self.runs.get_mut(run)
                && run.state == RunState::Due
                && nodes.contains(&run.target)
            {
                run.withdraw("the schedule no longer applies to this node");
                // The loss of its worker is a failure that must still be delivered.
                run.is_cancelled_by_operator = run.lost == 0 || run.definition.on_failure.is_none();
                self.backlog.runs.insert(run.id);
            }
        }
        self.touch(id);
    }

    /// Returns the end of the latest pause, past or present, in Unix ms.
    pub(super) fn paused_until(&self, entry: &ScheduleEntry) -> Option<i64> {
        let pauses = [&self.paused, &entry.paused].into_iter().flatten();
        pauses.map(|pause| pause.until_ms).max().max(entry.resumed_ms).max(self.resumed_ms)
    }

    /// Forgets the failures of a schedule, and the nodes that no worker makes a target any more.
    pub(super) fn reset_targets(&mut self, schedule: &str, level: FeatureLevel) {
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        let mut targets = std::mem::take(&mut entry.targets);
        let entry = &self.schedules[schedule];
        targets.retain(|name, target| {
            target.failure = None;
            (target.last_lock_skip_ms, target.earlier_lock_skip_ms) = (None, None);
            let is_worker = if level >= RUN_RECORDS && entry.is_per_node() {
                self.has_target_worker(entry, name)
            } else {
                self.nodes.contains_key(name)
            };
            name.is_empty() || entry.listing.nodes(name).is_some() || is_worker
        });
        if let Some(entry) = self.schedules.get_mut(schedule) {
            entry.targets = targets;
        }
    }
}
