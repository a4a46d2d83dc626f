//! Computes what each operation of the orchestrator (the job scheduler) charges against the
//! caller's quota.

use super::super::acl::{Amounts, FULL_QUOTAS_LEVEL, Item, Resource};
use super::super::component::ComponentContext;
use super::failures::written_sizes;
use super::op::{OrchOp, OrchOutcome};
use super::state::{OrchestratorState, ScheduleEntry, encoded_size};
use super::workers::worker_bytes;
use crate::base::{CollectTree, SessionId, tagged};

/// Maximum total of [`ScheduleEntry::record_bytes`].
pub const RECORD_BYTES_MAX: u64 = 2 << 30;
/// What a target's record counts for, with its last failure. Like the next weight, it is a rule.
const TARGET_BYTES: usize = 768;
/// What a watermark, a buffered tick, or a task in the history counts for.
const NAME_BYTES: usize = 192;

impl ScheduleEntry {
    /// Returns the size of what a schedule records beyond the history of a single task and target.
    fn record_bytes(&self) -> u64 {
        let tasks: usize = self.history.iter().map(|record| record.tasks.len()).sum();
        let names = tasks + self.watermarks.len().saturating_sub(1) + self.buffer.len();
        (names * NAME_BYTES + self.targets.len().saturating_sub(1) * TARGET_BYTES) as u64
    }
}

impl OrchestratorState {
    /// Updates the charge for a schedule's records, which the schedule's payer bears.
    pub(super) fn charge_records(&self, id: &str, cx: &mut ComponentContext<'_>) {
        if cx.common.level >= FULL_QUOTAS_LEVEL {
            let bytes = self.schedules.get(id).map_or(0, ScheduleEntry::record_bytes);
            let records = Item::ScheduleRecords(id.to_owned());
            cx.charge_payer(&Item::Schedule(id.to_owned()), records, bytes);
        }
    }

    /// Returns whether a schedule may have a further run or tick, which will add to its records.
    /// The quota never stops a schedule that has no such records and one run at a time.
    pub(super) fn has_room_for_records(entry: &ScheduleEntry, cx: &ComponentContext<'_>) -> bool {
        (entry.record_bytes() == 0 && entry.active.is_empty())
            || Self::has_room_for_targets(entry, 1, cx)
    }

    /// Returns whether a schedule may have records for `count` more targets.
    pub(super) fn has_room_for_targets(
        entry: &ScheduleEntry,
        count: usize,
        cx: &ComponentContext<'_>,
    ) -> bool {
        let (id, more) = (&entry.definition.id, (count * TARGET_BYTES) as u64);
        cx.common.level < FULL_QUOTAS_LEVEL
            || count == 0
            || (cx.payer_has_room(&Item::Schedule(id.clone()), Resource::RecordBytes, more)
                && cx.limit_allows(&Item::ScheduleRecords(id.clone()), entry.record_bytes() + more))
    }

    /// Returns whether the quota of a schedule's payer allows a run for a tick. One run is always
    /// allowed, so that definitions which fill the quota still run.
    pub(super) fn has_room_for_run(entry: &ScheduleEntry, cx: &ComponentContext<'_>) -> bool {
        cx.common.level < FULL_QUOTAS_LEVEL || entry.active.is_empty() || {
            let schedule = Item::Schedule(entry.definition.id.clone());
            cx.payer_has_room(&schedule, Resource::ScheduleBytes, encoded_size(&entry.definition))
        }
    }

    /// If an operation will store a checkpoint, returns what the run will store after it.
    pub(super) fn checkpoint_amount(&self, op: &OrchOp) -> Option<(Item, u64)> {
        let OrchOp::Checkpoint { run, token, task, data, number } = op else { return None };
        let run = self.runs.get(run).filter(|run| run.token == Some(*token))?;
        let old = run.tasks.get(usize::from(*task))?;
        let bytes = run.stored_bytes() - old.checkpoint.len() as u64 + data.len() as u64;
        (old.checkpoint_number < Some(*number)).then_some((Item::Checkpoints(run.id), bytes))
    }

    /// If an operation lists a schedule's targets, returns how many listings have been accepted.
    pub(super) fn accepted_listings(&self, op: &OrchOp) -> Option<u64> {
        let OrchOp::ListTargets { schedule, .. } = op else { return None };
        Some(self.schedules.get(schedule)?.listing.answers)
    }

    /// Returns the amounts that an operation charges or releases if it takes effect.
    pub(in crate::ledger) fn amounts(&self, op: &OrchOp) -> Amounts {
        let definition = |id: &str, new| {
            let items = written_sizes(id, new).into_iter().flat_map(|(id, bytes)| {
                let count = (Item::Schedule(id.clone()), u64::from(bytes.is_some()));
                [count, (Item::ScheduleDefinition(id), bytes.unwrap_or(0))]
            });
            items.collect_tree()
        };
        match op {
            OrchOp::Define { schedule, .. } => definition(&schedule.id, Some(schedule)),
            OrchOp::Remove { schedule, .. } => definition(schedule, None),
            OrchOp::Trigger { schedule, target, key, params, .. } => {
                let entry = self.schedules.get(schedule);
                let entry = entry.filter(|entry| self.triggered_run(entry, target, key).is_none());
                let params_bytes = params.as_ref().map_or(0, |params| params.len() as u64);
                let bytes = entry.map(|entry| encoded_size(&entry.definition) + params_bytes);
                bytes.map(|bytes| (Item::Run(self.last_run + 1), bytes)).into_iter().collect_tree()
            }
            OrchOp::ListTargets { schedule, targets } => {
                let bytes = tagged::length(targets) as u64;
                Amounts::from([(Item::ScheduleTargets(schedule.clone()), bytes)])
            }
            OrchOp::Budget { name, limit } => {
                Amounts::from([(Item::Budget(name.clone()), u64::from(*limit != 0))])
            }
            // The driver starts the scheduled runs on behalf of all clients, so those runs are
            // charged to their schedules. See also `session_amounts` and `checkpoint_amount`.
            OrchOp::Join { .. }
            | OrchOp::Leave
            | OrchOp::Claim(_)
            | OrchOp::Skip { .. }
            | OrchOp::RequestTargets { .. }
            | OrchOp::FailListing { .. }
            | OrchOp::Assign { .. }
            | OrchOp::Renew { .. }
            | OrchOp::FinishTask { .. }
            | OrchOp::Checkpoint { .. }
            | OrchOp::Finish { .. }
            | OrchOp::Cancel { .. }
            | OrchOp::Pause { .. }
            | OrchOp::Unpause { .. }
            | OrchOp::Time { .. }
            | OrchOp::Reset { .. } => Amounts::new(),
        }
    }
}

/// Returns the amounts that an operation charges for its session's registration.
pub(super) fn session_amounts(op: &OrchOp, session: SessionId) -> Amounts {
    match op {
        OrchOp::Join { spec, .. } => Amounts::from([
            (Item::Worker(session), 1),
            (Item::WorkerSpec(session), worker_bytes(&spec.kinds, &spec.labels)),
        ]),
        OrchOp::Time { .. } => Amounts::from([(Item::Worker(session), 1)]),
        _ => Amounts::new(),
    }
}

impl OrchOutcome {
    /// Returns whether the operation took effect. The result is meaningful only for operations for
    /// which there is a charge.
    pub(super) fn took_effect(self) -> bool {
        matches!(
            self,
            OrchOutcome::Written { .. }
                | OrchOutcome::Triggered { .. }
                | OrchOutcome::Time { .. }
                | OrchOutcome::Done
        )
    }
}
