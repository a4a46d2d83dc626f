//! Computes what each operation of the orchestrator (the job scheduler) charges against the
//! caller's quota.

use super::super::acl::{Amounts, Item};
use super::op::{OrchOp, OrchOutcome};
use super::state::{OrchestratorState, encoded_size};
use super::workers::worker_bytes;
use crate::base::{CollectTree, SessionId, tagged};

impl OrchestratorState {
    /// Returns the amounts that an operation charges or releases if it takes effect.
    pub(in crate::ledger) fn amounts(&self, op: &OrchOp) -> Amounts {
        let definition = |id: &String, count, bytes| {
            let (schedule, text) =
                (Item::Schedule(id.clone()), Item::ScheduleDefinition(id.clone()));
            Amounts::from([(schedule, count), (text, bytes)])
        };
        match op {
            OrchOp::Define { schedule, .. } => definition(&schedule.id, 1, encoded_size(schedule)),
            OrchOp::Remove { schedule, .. } => definition(schedule, 0, 0),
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
            // The driver starts the scheduled runs on behalf of all clients, so those runs are not
            // charged to the driver. See also `session_amounts`.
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
