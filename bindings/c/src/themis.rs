//! Compatibility functions for ThemisDB, a database whose maintenance scheduler Tenure can replace.
//! They read and write schedules and runs in ThemisDB's JSON formats, with ThemisDB's field names
//! and rules. ThemisDB calls a run a *job*.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;

use crate::args::{OutParameter, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard_clone;
use crate::log::check_may_block;
use crate::orchestrator::{
    JSON_MAX, OrchestratorObject, expected_revision, report_json, schedule_id, tenure_orchestrator,
};

/// Creates or replaces a schedule.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule The schedule as JSON, at most 1 MiB.
/// @param expected The revision to replace, 0 if the schedule must not exist, or
///   TENURE_ANY_REVISION.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return See tenure_orchestrator_schedule().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_put(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let schedule = unsafe { text(schedule, "schedule", JSON_MAX)? };
        let revision = o.0.put_themis(schedule, expected_revision(expected))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Creates a schedule. An ID in `entry` is ignored.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param entry The new schedule as JSON, at most 1 MiB.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the ID is taken. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_create(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    entry: tenure_bytes,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (schedule, entry) =
            unsafe { (schedule_id(schedule)?, text(entry, "entry", JSON_MAX)?) };
        let revision = o.0.create_themis(schedule, entry)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Replaces a schedule, keeping its ID and creator.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param entry The new schedule as JSON, at most 1 MiB.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT after a concurrent
///   write. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_replace(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    entry: tenure_bytes,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (schedule, entry) =
            unsafe { (schedule_id(schedule)?, text(entry, "entry", JSON_MAX)?) };
        let revision = o.0.replace_themis(schedule, entry)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Changes the given fields of a schedule.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param patch The fields as JSON, at most 1 MiB.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT after a concurrent
///   write. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_patch(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    patch: tenure_bytes,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (schedule, patch) =
            unsafe { (schedule_id(schedule)?, text(patch, "patch", JSON_MAX)?) };
        let revision = o.0.patch_themis(schedule, patch)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Returns a schedule as JSON.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_schedule(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("themis", schedule, 0), out_text, out_len, err) }
}

/// Returns a tenant's schedules as a JSON array.
///
/// @param orchestrator Orchestrator handle.
/// @param tenant Tenant ID, or empty for all schedules.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_schedules(
    orchestrator: tenure_orchestrator,
    tenant: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("themis_list", tenant, 0), out_text, out_len, err) }
}

/// Returns a run in ThemisDB's JSON format for jobs.
///
/// @param orchestrator Orchestrator handle.
/// @param run Run ID.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if the run is neither active nor in a history. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_job(
    orchestrator: tenure_orchestrator,
    run: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        report_json(orchestrator, ("themis_job", tenure_bytes::EMPTY, run), out_text, out_len, err)
    }
}

/// Returns the runs as a JSON array of jobs.
///
/// @param orchestrator Orchestrator handle.
/// @param active_only Whether to omit finished runs.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_themis_jobs(
    orchestrator: tenure_orchestrator,
    active_only: bool,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        report_json(
            orchestrator,
            ("themis_jobs", tenure_bytes::EMPTY, active_only.into()),
            out_text,
            out_len,
            err,
        )
    }
}
