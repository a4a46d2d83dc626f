//! Validates the operations of the orchestrator (the job scheduler) before they enter the Raft log.

use crate::base::{Error, Result};

use super::super::bounds::{
    CRON_MAX, KINDS_MAX, LABELS_MAX, RETRY_ON_MAX, TEXT_MAX, check_bytes, check_count,
};
use super::listing::LISTED_NODES_MAX;
use super::op::{CHECKPOINT_MAX, MESSAGE_MAX, OrchOp};
use super::schedule::{NAME_MAX, PARAMS_MAX, Schedule, TASKS_MAX, Task};
use super::targets::TARGET_RECORDS_MAX;
use super::workers::WorkerSpec;

fn names<'a>(field: &str, texts: impl IntoIterator<Item = &'a String>) -> Result<()> {
    texts.into_iter().try_for_each(|text| check_bytes(field, text, NAME_MAX))
}

impl Schedule {
    /// Validates every field of a definition that is about to be written. Every definition passes
    /// this check before it enters the Raft log, whichever API submitted it.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the field.
    pub fn validate(&self) -> Result<()> {
        check_sizes(self)?;
        let in_on_failure = |error: Error| Error::invalid("on_failure", error.message());
        self.on_failure.iter().try_for_each(check_task_sizes).map_err(in_on_failure)?;
        self.check()?;
        #[cfg(feature = "cluster")]
        super::calendar::Calendar::new_strict(self)?;
        Ok(())
    }
}

fn check_task_sizes(task: &Task) -> Result<()> {
    names("tasks", [&task.name, &task.kind])?;
    check_count("after", task.after.len(), TASKS_MAX)?;
    names("after", task.after.iter().map(|after| &after.task))?;
    check_count("retry_on", task.retry_on.len(), RETRY_ON_MAX.0)?;
    task.retry_on.iter().try_for_each(|prefix| check_bytes("retry_on", prefix, RETRY_ON_MAX.1))?;
    check_bytes("tasks: params", &task.params, PARAMS_MAX)
}

fn check_sizes(s: &Schedule) -> Result<()> {
    names("id", [&s.id])?;
    check_bytes("cron", &s.cron, CRON_MAX)?;
    names("zone", [&s.zone])?;
    check_count("tasks", s.tasks.len(), TASKS_MAX)?;
    s.tasks.iter().try_for_each(check_task_sizes)?;
    names("budgets", s.budgets.keys())?;
    // The remaining fields are numbers, or collections whose size `Schedule::check` limits.
    Ok(())
}

/// Validates the fields of an operation.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the field and its limit.
pub(super) fn check(op: &OrchOp) -> Result<()> {
    if let Some((_, report)) = op.report() {
        check_count("report", report.tasks.len(), TASKS_MAX)?;
        let texts = report.tasks.iter().flat_map(|(_, task)| [&task.error, &task.note]);
        texts.flatten().try_for_each(|text| check_bytes("report", text, MESSAGE_MAX))?;
    }
    match op {
        OrchOp::Define { schedule, .. } => schedule.validate(),
        OrchOp::Remove { schedule, .. } | OrchOp::RequestTargets { schedule } => {
            names("schedule", [schedule])
        }
        OrchOp::Join { spec: WorkerSpec { kinds, labels, .. }, .. } => {
            check_count("kinds", kinds.len(), KINDS_MAX)?;
            names("kinds", kinds)?;
            check_count("labels", labels.len(), LABELS_MAX)?;
            names("labels", labels.iter().flat_map(|(label, value)| [label, value]))
        }
        OrchOp::Claim(claim) => {
            names("schedule", [&claim.schedule])?;
            names("target", [&claim.target])
        }
        OrchOp::Skip { schedule, target, .. } => {
            names("schedule", [schedule])?;
            names("target", [target])
        }
        OrchOp::ListTargets { schedule, targets } => {
            names("schedule", [schedule])?;
            check_count("targets", targets.len(), TARGET_RECORDS_MAX)?;
            names("targets", targets.keys())?;
            check_count("nodes", targets.values().map(Vec::len).sum(), LISTED_NODES_MAX)?;
            names("nodes", targets.values().flatten())
        }
        OrchOp::FailListing { schedule, reason } => {
            names("schedule", [schedule])?;
            check_bytes("reason", reason, TEXT_MAX)
        }
        OrchOp::Trigger { schedule, target, key, params, .. } => {
            names("schedule", [schedule])?;
            names("target", [target])?;
            names("key", [key])?;
            params.iter().try_for_each(|params| check_bytes("params", params, PARAMS_MAX))
        }
        OrchOp::Checkpoint { data, .. } => check_bytes("checkpoint", data, CHECKPOINT_MAX),
        OrchOp::Finish { message, .. } => check_bytes("message", message, TEXT_MAX),
        OrchOp::Cancel { reason, .. } => check_bytes("reason", reason, TEXT_MAX),
        OrchOp::Pause { schedule, note, .. } => {
            names("schedule", schedule)?;
            check_bytes("note", note, TEXT_MAX)
        }
        OrchOp::Unpause { schedule } | OrchOp::Reset { schedule } => names("schedule", schedule),
        OrchOp::Budget { name, .. } => names("name", [name]),
        OrchOp::Leave
        | OrchOp::Time { .. }
        | OrchOp::Assign { .. }
        | OrchOp::Renew { .. }
        | OrchOp::FinishTask { .. } => Ok(()),
    }
}
