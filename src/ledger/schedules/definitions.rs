//! Writes and removes the definitions of schedules, and brings their waiting runs up to date.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::base::tagged::zero_as_none;

use super::super::acl::Item;
use super::super::component::ComponentContext;
use super::failures::{failure_schedule_id, owner_of_failure_schedule, written_sizes};
use super::listing::TargetListing;
use super::op::{OrchInvalidReason, OrchOutcome};
use super::schedule::{DEFINITION_BYTES_MAX, Schedule};
use super::state::{
    OrchestratorState, RunState, SCHEDULES_MAX, ScheduleEntry, TOMBSTONES_MAX, encoded_size,
};
use super::tasks::carry_over;

impl OrchestratorState {
    pub(super) fn define(
        &mut self,
        schedule: &Schedule,
        expected: Option<u64>,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        if schedule.check().is_err() {
            return OrchOutcome::Invalid(OrchInvalidReason::Schedule);
        }
        let existing = self.schedules.get(&schedule.id);
        let current = existing.map(|entry| entry.revision);
        if is_stale(expected, current) {
            return OrchOutcome::StaleRevision { current };
        }
        if let Some(entry) = existing.filter(|entry| *entry.definition == *schedule) {
            return OrchOutcome::Written { revision: entry.revision };
        }
        let (mut count, mut bytes) = (self.schedules.len() as u64, self.definition_bytes);
        for (id, after) in written_sizes(&schedule.id, Some(schedule)) {
            let before = self.schedules.get(&id).map(|entry| encoded_size(&entry.definition));
            count = count + u64::from(after.is_some()) - u64::from(before.is_some());
            bytes = bytes + after.unwrap_or(0) - before.unwrap_or(0);
        }
        if count > SCHEDULES_MAX {
            return OrchOutcome::Limit { max: SCHEDULES_MAX };
        }
        if bytes > self.definition_bytes.max(DEFINITION_BYTES_MAX) {
            return OrchOutcome::Limit { max: DEFINITION_BYTES_MAX };
        }
        match schedule.failure_schedule() {
            Some(second) if self.schedule(&second.id).is_some_and(|e| *e.definition == second) => {}
            Some(second) => _ = self.write_definition(&second, now_ms, cx),
            None => self.erase(&failure_schedule_id(&schedule.id), cx),
        }
        OrchOutcome::Written { revision: self.write_definition(schedule, now_ms, cx) }
    }

    /// Creates or replaces a schedule, and returns its new revision.
    fn write_definition(
        &mut self,
        schedule: &Schedule,
        now_ms: i64,
        cx: &mut ComponentContext<'_>,
    ) -> u64 {
        let before = self.schedule(&schedule.id).map_or(0, |e| encoded_size(&e.definition));
        self.definition_bytes = self.definition_bytes - before + encoded_size(schedule);
        let now_ms = self.correct_skew(now_ms).max(self.nominal_ms);
        // Revisions come from one global counter, so a recreated schedule never reuses a revision.
        self.last_revision += 1;
        let (revision, definition) = (self.last_revision, Arc::new(schedule.clone()));
        match self.schedules.get_mut(&schedule.id) {
            Some(entry) => {
                // If the tick times have changed or the schedule is re-enabled, restart the
                // schedule from now, so that it does not catch up on earlier ticks. The watermarks
                // stay, because cluster time may step back below ticks that have started.
                if calendar(&entry.definition) != calendar(schedule)
                    || (schedule.enabled && !entry.definition.enabled)
                {
                    entry.created_ms = now_ms;
                }
                let has_new_scope = !has_same_scope(&entry.definition, schedule);
                (entry.definition, entry.revision, entry.updated_ms) =
                    (definition, revision, now_ms);
                if has_new_scope {
                    // The new targets have no watermarks, and would repeat the latest tick.
                    let watermark = entry.watermarks.values().copied().max();
                    if let Some(processed_ms) = watermark.max(entry.forgotten_ms) {
                        entry.created_ms = entry.created_ms.max(processed_ms.min(now_ms));
                    }
                    entry.targets.clear();
                    entry.buffer.clear();
                    self.clear_listing(&schedule.id, cx);
                }
            }
            None => {
                let entry = ScheduleEntry {
                    definition,
                    revision,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                    paused: None,
                    watermarks: BTreeMap::new(),
                    buffer: VecDeque::new(),
                    // The runs of a removed schedule with this ID may still be stopping. The new
                    // runs must not overlap with them.
                    active: self.stopping.remove(&schedule.id).unwrap_or_default(),
                    history: VecDeque::new(),
                    tick_failures: (0, 0),
                    changed: 0,
                    targets: BTreeMap::new(),
                    resumed_ms: None,
                    forgotten_ms: None,
                    is_history_truncated: false,
                    listing: TargetListing::default(),
                };
                self.schedules.insert(schedule.id.clone(), entry);
            }
        }
        let entry = &self.schedules[&schedule.id];
        for run in entry.active.iter().filter_map(|id| self.runs.get(id)) {
            match run.assignment() {
                // Its worker applies the new throttles.
                Some((worker, _)) => cx.wake(worker),
                None => _ = self.backlog.runs.insert(run.id),
            }
        }
        let excluded = self.excluded_nodes(entry, entry.targets.keys(), cx.common.level);
        self.forget_nodes(&schedule.id, &excluded);
        self.enroll_nodes(&schedule.id, None, cx);
        self.touch(&schedule.id);
        revision
    }

    /// Brings an unassigned run up to date with what has happened to its schedule or its node.
    pub(super) fn review_run(&mut self, id: u64, cx: &mut ComponentContext<'_>) {
        match self.runs.get(&id).map(|run| run.state) {
            Some(RunState::Cancelling) => {
                self.finish_run(id, RunState::Cancelled, "", self.cluster_time_ms, cx);
            }
            _ => self.update_definition(id, cx),
        }
    }

    /// Gives a waiting run its schedule's current definition, because no worker may be left that
    /// can execute the old one. Ends the run if it cannot continue under that definition.
    fn update_definition(&mut self, id: u64, cx: &mut ComponentContext<'_>) {
        let Some(run) = self.runs.get_mut(&id) else { return };
        let Some(entry) = self.schedules.get(&run.schedule) else { return };
        let definition = &entry.definition;
        if run.definition == *definition {
            return;
        }
        let before = run.definition_bytes();
        let after = before - encoded_size(&run.definition) + encoded_size(definition);
        let total = self.definition_bytes - before + after;
        let is_too_large = after > before && total > DEFINITION_BYTES_MAX;
        let reason = match carry_over(&run.definition, &run.tasks, definition) {
            _ if !has_same_scope(&run.definition, definition) => {
                // No run of this target will succeed, and end the problem.
                run.is_cancelled_by_operator = true;
                "has another scope"
            }
            None => "lacks a task that has succeeded, and might repeat it under another name",
            Some(_) if run.lost > definition.lost_retries() => "allows no further attempt",
            Some(_) if is_too_large || cx.resize_charge(Item::Run(id), after).is_err() => {
                "exceeds the size limit or the quota of schedules and runs"
            }
            Some(tasks) => {
                (run.definition, run.tasks) = (definition.clone(), tasks);
                self.definition_bytes = total;
                return;
            }
        };
        let message = format!("the schedule's new definition {reason}");
        self.finish_run(id, RunState::Cancelled, &message, self.cluster_time_ms, cx);
    }

    pub(super) fn remove(
        &mut self,
        id: &str,
        expected: Option<u64>,
        cx: &mut ComponentContext<'_>,
    ) -> OrchOutcome {
        let current = self.schedules.get(id).map(|entry| entry.revision);
        if is_stale(expected, current) {
            return OrchOutcome::StaleRevision { current };
        }
        if current.is_none() {
            return OrchOutcome::NotFound;
        }
        if owner_of_failure_schedule(id).is_some() {
            return OrchOutcome::Invalid(OrchInvalidReason::Name);
        }
        self.erase(id, cx);
        self.erase(&failure_schedule_id(id), cx);
        OrchOutcome::Done
    }

    /// Removes a schedule, if it exists, and cancels its runs.
    fn erase(&mut self, id: &str, cx: &mut ComponentContext<'_>) {
        self.clear_listing(id, cx);
        let Some(entry) = self.schedules.remove(id) else { return };
        self.early.remove(id);
        self.changes.remove(&entry.changed);
        self.definition_bytes -= encoded_size(&entry.definition);
        for run in entry.history.iter().filter_map(|record| record.run) {
            self.finished.remove(&run);
        }
        let mut stopping = entry.active;
        stopping.retain(|run| {
            let Some(run) = self.runs.get_mut(run) else { return false };
            run.withdraw("the schedule was removed");
            // An assigned run outlives its schedule until its handlers have stopped.
            match run.assignment() {
                Some((worker, _)) => cx.wake(worker),
                None => _ = self.backlog.runs.insert(run.id),
            }
            run.is_assigned()
        });
        if !stopping.is_empty() {
            self.stopping.insert(id.to_owned(), stopping);
        }
        self.version += 1;
        self.removed.insert(self.version, id.to_owned());
        if self.removed.len() > TOMBSTONES_MAX {
            self.removed.pop_first();
        }
    }
}

/// Returns whether a schedule's revision differs from the `expected` of [`super::OrchOp::Define`].
fn is_stale(expected: Option<u64>, current: Option<u64>) -> bool {
    expected.is_some_and(|expected| zero_as_none::from_raw(expected) != current)
}

/// Returns the parts of a definition that determine the ticks.
fn calendar(
    s: &Schedule,
) -> (&str, u64, i64, &str, super::schedule::GapPolicy, super::schedule::FoldPolicy) {
    (&s.cron, s.every_ms, s.anchor_ms, &s.zone, s.gap, s.fold)
}

/// Returns whether two definitions have the same kind of targets.
fn has_same_scope(a: &Schedule, b: &Schedule) -> bool {
    let kind = |schedule: &Schedule| schedule.scope.as_ref().map(std::mem::discriminant);
    kind(a) == kind(b)
}
