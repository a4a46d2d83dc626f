//! The maintenance orchestrator: schedules, runs and task handlers. See
//! docs/guides/orchestrator.md.
//!
//! A tick is a scheduled time. A run executes a schedule's tasks for one tick and one target: the
//! whole cluster (a singleton), or one node. A worker is a node that has task handlers, and the
//! driver is the node that currently assigns runs to workers.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use tenure::base::{Error, Result};
use tenure::orchestrator::{Orchestrator, OrchestratorOptions, RunNow};

use crate::args::{OutParameter, options, reserved, sized, text};
use crate::base::{tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone, guard_free};
use crate::lock_service::{HostLockService, LOCK_SERVICE_MIN_SIZE, tenure_lock_service};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{OwnedOut, TextOut, json};
use crate::schedule::{map_from_c, schedule_from_c, string_from_c, tenure_schedule};
use crate::table;
use crate::table::HandleObject;

/// Size of `tenure_run_opts` in its first release.
const RUN_OPTS_MIN_SIZE: usize = 64;

/// Size of `tenure_orchestrator_opts` in its first release.
const ORCHESTRATOR_OPTS_MIN_SIZE: usize = 32;

/// In place of a schedule ID: all schedules. No ID contains a space.
pub const TENURE_ALL_SCHEDULES: &str = "all schedules";

pub(crate) const NAME_MAX: usize = 1024;

pub(crate) const JSON_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct OrchestratorObject(pub(crate) Orchestrator);

impl HandleObject for OrchestratorObject {
    const TYPE: u8 = 23;
    const NAME: &'static str = "orchestrator";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

/// An orchestrator.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_orchestrator {
    /// Opaque.
    pub id: u64,
}

/// Pass this value as `expected` to skip the check of a schedule's revision. The value also matches
/// a schedule that does not exist.
pub const TENURE_ANY_REVISION: u64 = u64::MAX;

/// A time that never arrives.
#[expect(dead_code, reason = "only callers use it")]
pub const TENURE_NEVER: i64 = i64::MAX;

/// Value of `tick_ms` in #tenure_run_opts: the current time.
pub const TENURE_TICK_NOW: i64 = i64::MIN;

/// Options of an orchestrator.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_orchestrator_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Version of this node, compared with a schedule's `min_version`.
    pub version: u32,
    /// Labels of this node, matched against a schedule's `required_labels`.
    pub labels: *const tenure_pair,
    /// Number of labels.
    pub label_count: usize,
    /// Maximum number of concurrent runs on this node; 0 for the limit of 1024, to which any higher
    /// value is lowered. Default: 256.
    pub capacity: u32,
    /// Keeps this node from becoming the driver, which assigns runs to workers.
    pub no_drive: bool,
    /// Unsafe option: keep schedules in memory and coordinate only through the lock of
    /// tenure_orchestrator_set_distributed_lock(). A tick can then run on several nodes.
    pub lock_only: bool,
    /// Must be 0.
    pub reserved: [u8; 2],
}

/// Options of a requested run.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_run_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Allows the run to start outside the schedule's time windows. Blackout windows, pauses, the
    /// overlap policy and locks still apply.
    pub force: bool,
    /// Target of the run; empty for a singleton.
    pub target: tenure_bytes,
    /// Idempotency key. Requests with the same key share one run, as long as that run is in the
    /// schedule's history.
    pub key: tenure_bytes,
    /// Handler parameters. If `ptr` is NULL, the task's or schedule's parameters apply.
    pub params: tenure_bytes,
    /// Tick of the run in Unix ms. Default: #TENURE_TICK_NOW.
    pub tick_ms: i64,
}

/// Opens an orchestrator under the node's name. Orchestrators that share a ledger share its
/// schedules. Each tick starts once, on an orchestrator that has handlers for the schedule's tasks.
/// A client runs jobs, and may assign them, once it has registered a handler.
///
/// @param node Node handle.
/// @param opts Options, or NULL for the defaults.
/// @param out_orchestrator Receives the handle. Call tenure_orchestrator_close() and then
///   tenure_orchestrator_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the node is no client and already has an orchestrator. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_open(
    node: tenure_node,
    opts: *const tenure_orchestrator_opts,
    out_orchestrator: *mut tenure_orchestrator,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_orchestrator, "out_orchestrator")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let options = unsafe { options_from_c(opts)? };
        let object = OrchestratorObject(n.node.orchestrator(options)?);
        let id = table::insert(object)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_orchestrator { id }) };
        Ok(())
    })
}

/// Stops accepting work, signals the handlers to stop, and waits for them. Idempotent.
///
/// The runs keep their leases for the whole timeout, whatever their `grace_ms`, and their results
/// are recorded. To let them finish without a signal, call tenure_node_drain() first.
///
/// @param orchestrator Orchestrator handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if handlers are still running: the orchestrator is closed, and the
///   handlers' runs are lost when their leases expire. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. A handler must
///   not call it either.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_close(
    orchestrator: tenure_orchestrator,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        o.0.close(Duration::from_millis(timeout_ms))
    })
}

/// Frees the handle without blocking. If the orchestrator is still open, its runs are lost when
/// their leases expire.
///
/// @param orchestrator Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_orchestrator_free(orchestrator: tenure_orchestrator) {
    guard_free::<OrchestratorObject>(orchestrator.id);
}

/// Creates or replaces a schedule.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule The definition.
/// @param expected The revision to replace, 0 if the schedule must not exist, or
///   TENURE_ANY_REVISION.
/// @param out_revision Receives the new revision. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_CONFLICT if `expected` is not the current revision (`err->token`), or
///   #TENURE_ERR_EXISTS if it is 0; #TENURE_ERR_NOT_FOUND if the schedule to replace does not
///   exist. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_schedule(
    orchestrator: tenure_orchestrator,
    schedule: *const tenure_schedule,
    expected: u64,
    out_revision: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        // SAFETY: guaranteed by the caller.
        let schedule = unsafe { schedule_from_c(schedule)? };
        let revision = o.0.put(&schedule, expected_revision(expected))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Removes a schedule and its history, and cancels its runs.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param expected The current revision, or TENURE_ANY_REVISION.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT if `expected`
///   is not the current revision. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_remove(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        o.0.remove(unsafe { schedule_id(schedule)? }, expected_revision(expected))
    })
}

/// Pauses a schedule. No new run starts, and runs in progress continue.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES.
/// @param note Note for operators, at most 1024 bytes. The first 256 are kept.
/// @param until_ms End of the pause in Unix ms, or TENURE_NEVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_pause(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    note: tenure_bytes,
    until_ms: i64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        let (schedule, note) = unsafe { (id_or_all(schedule)?, text(note, "note", NAME_MAX)?) };
        o.0.pause(schedule, note, until_ms)
    })
}

/// Resumes a paused schedule. The schedule's misfire policy decides which of the missed ticks run.
/// If its definition is disabled, nothing will run, and a warning is logged.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES to lift the global pause. That does not
///   resume schedules that were paused by ID.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_resume(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        let schedule = unsafe { id_or_all(schedule)? };
        o.0.resume(schedule).map(drop)
    })
}

/// Restarts a schedule from the current time. Use it after correcting a wall clock that was ahead.
/// That clock has already started or skipped future ticks, so without this call the schedule is
/// idle until real time catches up. After the call, those ticks run at their scheduled times, even
/// if they have already run once. The call also forgets past failures, and the nodes that are no
/// longer workers.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_reset(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        let schedule = unsafe { id_or_all(schedule)? };
        o.0.reset(schedule)
    })
}

/// Requests an immediate run, from any node.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param opts Options, or NULL for the defaults.
/// @param out_run Receives the run ID.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_run_now(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    opts: *const tenure_run_opts,
    out_run: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::required(out_run, "out_run")?;
        // SAFETY: guaranteed by the caller.
        let (schedule, request) = unsafe { (schedule_id(schedule)?, run_options_from_c(opts)?) };
        let run = o.0.run_now(schedule, &request)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(run) };
        Ok(())
    })
}

/// Cancels a run, from any node. A run that has not started ends immediately.
///
/// @param orchestrator Orchestrator handle.
/// @param run Run ID.
/// @param reason Note for operators, at most 1024 bytes. The first 256 are kept.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if no active run has this ID, as when the run has just ended.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_cancel(
    orchestrator: tenure_orchestrator,
    run: u64,
    reason: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: guaranteed by the caller.
        o.0.cancel(run, unsafe { text(reason, "reason", NAME_MAX)? })
    })
}

/// Sets a lock to acquire around each run on this node, like setDistributedLock() in the database
/// ThemisDB. A run that cannot acquire the lock is skipped, and its history record names the lock's
/// holder. Unless `lock_only` is set, the ledger still ensures that each tick starts only once.
/// Runs in progress keep the lock that they acquired before this call.
///
/// If the service has `renew`, the lock's TTL is the schedule's `lease_ms`, and the lock is renewed
/// for as long as the attempt runs. Otherwise see `lock_ttl_ms` in #tenure_schedule.
///
/// @param orchestrator Orchestrator handle.
/// @param service The callbacks, of which all but `acquire` are used; or NULL
///   for no lock. On success the library owns `service->user` until it calls `service->free`.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_distributed_lock(
    orchestrator: tenure_orchestrator,
    service: *const tenure_lock_service,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        if service.is_null() {
            return o.0.set_distributed_lock(None);
        }
        // SAFETY: guaranteed by the caller.
        let service =
            unsafe { HostLockService::new(&sized(service, "service", LOCK_SERVICE_MIN_SIZE)?)? };
        let host = service.host.clone();
        host.register(|| o.0.set_distributed_lock(Some(Arc::new(service))))
    })
}

/// Returns the next ticks of a schedule.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param limit Maximum number of ticks, at most 100000.
/// @param out_ticks Receives the times in Unix ms, or NULL if there are none. Free it with
///   tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_next_fires(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    limit: u32,
    out_ticks: *mut *mut i64,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OwnedOut::list(out_ticks, "out_ticks", out_count)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put(o.0.next_fires(schedule_id(schedule)?, None, limit as usize)?, |_, tick| tick)
        }
    })
}

/// Executes the orchestrator query named `query`, and writes its JSON result to `out_text`. `name`
/// is a schedule ID, and `number` is a limit or a run ID, if the query needs them.
///
/// # Safety
/// `name` must satisfy [`text`], and the out parameters must be writable.
pub(crate) unsafe fn report_json(
    orchestrator: tenure_orchestrator,
    (query, name, number): (&str, tenure_bytes, u64),
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&json(&o.0.query_json(query, schedule_id(name)?, number)?)?) }
    })
}

/// Reports a schedule's definition, revision and state as JSON.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_get(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("schedule", schedule, 0), out_text, out_len, err) }
}

/// Reports the schedules as a JSON array, sorted by ID.
///
/// @param orchestrator Orchestrator handle.
/// @param after Only IDs after this one are listed. Empty starts at the first.
/// @param limit Maximum number of schedules.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_schedules(
    orchestrator: tenure_orchestrator,
    after: tenure_bytes,
    limit: u32,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("schedules", after, limit.into()), out_text, out_len, err) }
}

/// Reports the latest history records of a schedule as a JSON array.
///
/// @param orchestrator Orchestrator handle.
/// @param schedule Schedule ID.
/// @param limit Maximum number of records.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_history(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    limit: u32,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        report_json(orchestrator, ("history", schedule, limit.into()), out_text, out_len, err)
    }
}

/// Reports a run as JSON.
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
pub unsafe extern "C" fn tenure_orchestrator_run(
    orchestrator: tenure_orchestrator,
    run: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("run", tenure_bytes::EMPTY, run), out_text, out_len, err) }
}

/// Reports the active runs as a JSON array.
///
/// @param orchestrator Orchestrator handle.
/// @param limit Maximum number of runs.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_runs(
    orchestrator: tenure_orchestrator,
    limit: u32,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        report_json(
            orchestrator,
            ("runs", tenure_bytes::EMPTY, limit.into()),
            out_text,
            out_len,
            err,
        )
    }
}

/// Reports the orchestrator's status as a JSON object.
///
/// @param orchestrator Orchestrator handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_status(
    orchestrator: tenure_orchestrator,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("status", tenure_bytes::EMPTY, 0), out_text, out_len, err) }
}

/// Reports the orchestrator's health as a JSON object.
///
/// @param orchestrator Orchestrator handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_health(
    orchestrator: tenure_orchestrator,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { report_json(orchestrator, ("health", tenure_bytes::EMPTY, 0), out_text, out_len, err) }
}

/// Reports, as a JSON array, the task kinds that have a handler on this node.
///
/// @param orchestrator Orchestrator handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_handlers(
    orchestrator: tenure_orchestrator,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        report_json(orchestrator, ("handlers", tenure_bytes::EMPTY, 0), out_text, out_len, err)
    }
}

/// # Safety
/// As [`text`].
pub(crate) unsafe fn schedule_id<'a>(input: tenure_bytes) -> Result<&'a str> {
    // SAFETY: guaranteed by the caller.
    unsafe { text(input, "schedule", NAME_MAX) }
}

/// Returns `None` for all schedules.
///
/// # Safety
/// As [`text`].
unsafe fn id_or_all<'a>(input: tenure_bytes) -> Result<Option<&'a str>> {
    // SAFETY: guaranteed by the caller.
    let id = unsafe { schedule_id(input)? };
    if id.is_empty() {
        return Err(Error::invalid("schedule", "is empty; pass an ID or TENURE_ALL_SCHEDULES"));
    }
    Ok(Some(id).filter(|id| *id != TENURE_ALL_SCHEDULES))
}

pub(crate) fn expected_revision(expected: u64) -> Option<u64> {
    (expected != TENURE_ANY_REVISION).then_some(expected)
}

/// # Safety
/// As [`options`].
unsafe fn options_from_c(opts: *const tenure_orchestrator_opts) -> Result<OrchestratorOptions> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(o) = options(opts, "opts", ORCHESTRATOR_OPTS_MIN_SIZE)? else {
            return Ok(OrchestratorOptions::default());
        };
        reserved("opts", &o.reserved.map(u64::from))?;
        Ok(OrchestratorOptions {
            labels: map_from_c(o.labels, o.label_count, "opts.labels")?,
            version: o.version,
            capacity: o.capacity,
            drive: !o.no_drive,
            lock_only: o.lock_only,
            ..OrchestratorOptions::default()
        })
    }
}

/// # Safety
/// As [`options`].
unsafe fn run_options_from_c(opts: *const tenure_run_opts) -> Result<RunNow> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(o) = options(opts, "opts", RUN_OPTS_MIN_SIZE)? else {
            return Ok(RunNow::default());
        };
        let params = string_from_c(o.params, "opts.params")?;
        Ok(RunNow {
            target: string_from_c(o.target, "opts.target")?,
            key: string_from_c(o.key, "opts.key")?,
            force: o.force,
            tick_ms: (o.tick_ms != TENURE_TICK_NOW).then_some(o.tick_ms),
            params: (!o.params.ptr.is_null()).then_some(params),
        })
    }
}
