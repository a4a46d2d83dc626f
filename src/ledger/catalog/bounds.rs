//! Size and format validation of catalog operations.

use super::super::bounds::{check_bytes, check_count};
use super::super::component::Component;
use super::super::schedules::{BATCH_CHANGES_MAX, OrchOp, OrchestratorState};
use super::object::ObjectName;
use super::op::{CatalogOp, CatalogStep, ObjectEdit};
use super::{
    BATCH_MAX, HOST_ERROR_MAX, HOST_KINDS_MAX, KIND_MAX, OBJECT_NAME_MAX, OLD_VERSIONS_MAX,
    PAYLOAD_MAX, SCHEDULE_KIND, STEPS_MAX,
};
use crate::base::{Error, Result};

fn check_kind(field: &str, kind: &str) -> Result<()> {
    check_bytes(field, kind, KIND_MAX)?;
    if kind.is_empty() || !kind.bytes().all(|c| c == b'_' || c.is_ascii_lowercase()) {
        let text = format_args!("{kind:?} must consist of one or more of a-z and _");
        return Err(Error::invalid(field, text));
    }
    Ok(())
}

fn check_name(field: &str, name: &str) -> Result<()> {
    check_bytes(field, name, OBJECT_NAME_MAX)?;
    if name.is_empty() { Err(Error::invalid(field, "must not be empty")) } else { Ok(()) }
}

/// Checks that a schedule step defines or removes the schedule that it names.
fn check_schedule(name: &ObjectName, op: &OrchOp) -> Result<()> {
    let id = match op {
        OrchOp::Define { schedule, .. } => &schedule.id,
        OrchOp::Remove { schedule, .. } => schedule,
        _ => return Err(Error::invalid("schedule", "a batch can only define or remove schedules")),
    };
    OrchestratorState::check(op)?;
    if *name.kind != *SCHEDULE_KIND || name.name != *id {
        return Err(Error::invalid("schedule", format_args!("{name} does not match ID {id:?}")));
    }
    Ok(())
}

fn check_step(step: &CatalogStep) -> Result<()> {
    let ObjectName { kind, name } = step.name();
    if let CatalogStep::Schedule { name, op, .. } = step {
        return check_schedule(name, op);
    }
    if **kind == *SCHEDULE_KIND {
        return Err(Error::invalid("kind", "`schedule` is reserved for the orchestrator"));
    }
    check_kind("kind", kind)?;
    check_name("name", name)?;
    match step {
        CatalogStep::Create { parent, payload, .. } => {
            if let Some(parent) = parent {
                check_name("parent", &parent.name)?;
                if !parent.kind.is_empty() {
                    check_kind("parent", &parent.kind)?;
                }
            }
            check_bytes("payload", payload, PAYLOAD_MAX)
        }
        CatalogStep::Alter { edit: ObjectEdit::Payload(payload), .. } => {
            check_bytes("payload", payload, PAYLOAD_MAX)
        }
        CatalogStep::Alter { edit: ObjectEdit::Rename(to), .. } => check_name("new name", to),
        CatalogStep::Drop { .. } | CatalogStep::Schedule { .. } => Ok(()),
    }
}

/// Validates the fields of an operation.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the field and its limit.
pub(super) fn check(op: &CatalogOp) -> Result<()> {
    match op {
        CatalogOp::Open { kinds, .. } => {
            check_count("kinds", kinds.len(), HOST_KINDS_MAX)?;
            kinds.iter().try_for_each(|kind| check_kind("kinds", kind))
        }
        CatalogOp::Report { old_versions, error, .. } => {
            check_count("old versions", old_versions.len(), OLD_VERSIONS_MAX)?;
            check_bytes("error", error, HOST_ERROR_MAX)
        }
        CatalogOp::Close { .. } => Ok(()),
        CatalogOp::Commit { steps, .. } => {
            check_count("steps", steps.len(), STEPS_MAX)?;
            let schedules =
                steps.iter().filter(|step| matches!(step, CatalogStep::Schedule { .. }));
            check_count("schedules", schedules.count(), BATCH_CHANGES_MAX)?;
            steps.iter().try_for_each(check_step)?;
            match steps.iter().map(CatalogStep::bytes).sum() {
                0..=BATCH_MAX => Ok(()),
                length => {
                    let text = format_args!("{length} bytes exceeds the limit of {BATCH_MAX}");
                    Err(Error::invalid("batch", text))
                }
            }
        }
    }
}
