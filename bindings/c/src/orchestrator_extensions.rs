//! Extensions of the orchestrator: budgets, backfills, preconditions and topologies, and the
//! note, failure, progress, checkpoints and pace of a task.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;

use tenure::base::Error;
use tenure::orchestrator::Stop;

use crate::args::{OutParameter, bytes, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone, guard_on};
use crate::log::check_may_block;
use crate::orchestrator::{
    JSON_MAX, NAME_MAX, OrchestratorObject, expected_revision, schedule_id, tenure_orchestrator,
};
use crate::owned::TextOut;
use crate::task::{TEXT_MAX, TaskObject, on_task, stop_to_c, tenure_task};

const CHECKPOINT_MAX: usize = 64 << 10;

/// Like tenure_orchestrator_schedule(), for a definition in JSON. Only this form has budgets,
/// throttles, the scope `each_target` and the policy `checkpoint`. docs/reference/orchestrator.md
/// lists its fields.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule The definition as JSON, at most 1 MiB.
/// @param expected The revision to replace, 0 if the schedule must not exist, or
///   TENURE_ANY_REVISION.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return See tenure_orchestrator_schedule().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_schedule_json(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        // SAFETY: guaranteed by the caller.
        let schedule = unsafe { text(schedule, "schedule", JSON_MAX)? };
        let revision = o.0.put_json(schedule, expected_revision(expected))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Sets the limit of a budget, which is a cluster-wide semaphore. Active runs keep the units that
/// they already hold.
///
/// @param orchestrator Orchestrator handle.
/// @param name Budget name.
/// @param limit Number of units, or 0 to remove the budget.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_budget(
    orchestrator: tenure_orchestrator,
    name: tenure_bytes,
    limit: u32,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        o.0.set_budget(unsafe { text(name, "name", NAME_MAX)? }, limit)
    })
}

/// Requests a run for each tick in a range. Ticks that are still in the history do not run twice.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param target Target of the runs; empty for a singleton.
/// @param from_ms Start of the range in Unix ms, inclusive.
/// @param to_ms End of the range in Unix ms, inclusive.
/// @param out_count Receives the number of runs. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_INVALID_ARGUMENT for more
///   than 5000 ticks. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_backfill(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    target: tenure_bytes,
    from_ms: i64,
    to_ms: i64,
    out_count: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_count, "out_count")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (schedule, target) =
            unsafe { (schedule_id(schedule)?, text(target, "target", NAME_MAX)?) };
        let runs = o.0.backfill(schedule, target, from_ms, to_ms)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(runs.len() as u64) };
        Ok(())
    })
}

/// Sets the task's note in the record of the run, in place of any earlier one.
///
/// @param task Task handle.
/// @param note The note, at most 4096 bytes. The first 256 are kept.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_note(
    task: tenure_task,
    note: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        // SAFETY: guaranteed by the caller.
        t.context.note(unsafe { text(note, "note", TEXT_MAX)? });
        Ok(())
    })
}

/// Returns the failure that a schedule's `on_failure` task is to deliver, as JSON. It is a record
/// of tenure_orchestrator_history(), with the further fields `schedule`, `failures` and `targets`.
/// For any other task, it is `null`.
///
/// @param task Task handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_failure(
    task: tenure_task,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(t.context.failure_json().as_bytes()) }
    })
}

/// Reports the run's progress, which is sent with the next lease renewal.
///
/// @param task Task handle.
/// @param per_mille Progress in thousandths, 0 to 1000.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_progress(
    task: tenure_task,
    per_mille: u32,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        if per_mille > 1000 {
            return Err(Error::invalid("per_mille", format_args!("{per_mille} exceeds 1000")));
        }
        t.context.progress(f64::from(per_mille) / 1000.0);
        Ok(())
    })
}

/// Returns the task's latest checkpoint from any attempt; empty if there is none.
///
/// @param task Task handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_checkpoint(
    task: tenure_task,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&t.context.checkpoint()) }
    })
}

/// Saves a checkpoint for later tries and attempts.
///
/// @param task Task handle.
/// @param data The checkpoint, at most 65536 bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_FENCED if this is no longer the current attempt. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_save_checkpoint(
    task: tenure_task,
    data: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    on_task(task, err, |context| {
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        context.save_checkpoint(unsafe { bytes(data, "data", CHECKPOINT_MAX)? })
    })
}

/// Sleeps for as long as the schedule's throttle requires. Call this function after each unit of
/// work. Returns early if the handler must stop.
///
/// @param task Task handle.
/// @param byte_count Bytes read and written since the previous call.
/// @param out_stop Receives a #tenure_stop_reason. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_pace(
    task: tenure_task,
    byte_count: u64,
    out_stop: *mut i32,
    err: ErrorOut,
) -> i32 {
    on_task(task, err, |context| {
        let out = OutParameter::optional(out_stop, "out_stop")?;
        let may_continue = context.pace(byte_count);
        let reason = if may_continue { Stop::No } else { context.stop() };
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(stop_to_c(reason)) };
        Ok(())
    })
}
