//! The maintenance orchestrator: its schedules, runs and queries.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use super::args::{OutParameter, TextOut, sized, text};
use super::guard::{guard_blocking, guard_clone, guard_free};
use super::lock_service::{FIRST, HostLockService, tenure_lock_service};
use super::log;
use super::node::{NodeObject, json};
use super::table::{self, HandleObject};
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::base::Result;
use crate::node::orchestrator::{Orchestrator, OrchestratorOptions, RunNow};

/// An orchestrator. 0 names none. Any thread may use it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_orchestrator {
    /// Opaque.
    pub id: u64,
}

/// Stands for a revision: the schedule may have any revision, or not exist yet.
pub const TENURE_ANY_REVISION: u64 = u64::MAX;
/// Stands for an instant that never comes.
pub const TENURE_NEVER: i64 = i64::MAX;

const _: () = assert!(TENURE_NEVER == i64::MAX && TENURE_ANY_REVISION == u64::MAX);

/// Longest JSON argument, in bytes.
const JSON_MAX: usize = 1 << 20;
/// Longest name, id, key or note, in bytes.
const NAME_MAX: usize = 1024;

#[derive(Clone)]
pub(super) struct OrchestratorObject(pub(super) Orchestrator);

impl HandleObject for OrchestratorObject {
    const TYPE: u8 = 23;
    const NAME: &'static str = "orchestrator";
    fn poison(&self, why: &str) {
        self.0.poison_node(why);
    }
}

/// # Safety
/// As [`text`].
unsafe fn id<'a>(given: tenure_bytes) -> Result<&'a str> {
    // SAFETY: the caller's promise.
    unsafe { text(given, "schedule", NAME_MAX) }
}

/// Opens an orchestrator, which works under the node's name. All orchestrators that share the
/// node's ledger share its schedules. Each tick is started once, on one of the orchestrators
/// that have handlers for it.
///
/// Parameters: node; options - JSON, or empty: `{"labels": {"name": "value"}, "version": 0,
/// "capacity": 0, "drive": true, "ramp_up_ms": 30000, "lock_only": false, "wall_offset_ms": 0}`,
/// see docs/orchestrator.md; out_orchestrator - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the option; #TENURE_MISUSE for a node
/// over a lock service, or while another orchestrator of the node is open; #TENURE_IO;
/// #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: end it with tenure_orchestrator_close(), free the handle with
/// tenure_orchestrator_free().
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_open(
    node: tenure_node,
    options: tenure_bytes,
    out_orchestrator: *mut tenure_orchestrator,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_orchestrator, "out_orchestrator")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let options =
            OrchestratorOptions::from_json(unsafe { text(options, "options", JSON_MAX)? })?;
        let object = OrchestratorObject(n.node.orchestrator(options)?);
        let id = table::insert(object)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_orchestrator { id }) };
        Ok(())
    })
}

/// Closes an orchestrator: it takes no more work, and its handlers are told to stop. Closing
/// twice is no error.
///
/// Parameters: orchestrator; timeout_ms - how long to wait for handlers; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT when some handlers did not end in time: the orchestrator
/// is closed, the runs of these handlers are lost when their leases end, and the handlers may go
/// on running; #TENURE_WOULD_DEADLOCK in a callback or a handler, which would wait for itself:
/// nothing is closed; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the handle stays until tenure_orchestrator_free().
/// Threads: any but that of a handler; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_close(
    orchestrator: tenure_orchestrator,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        o.0.close(Duration::from_millis(timeout_ms))
    })
}

/// Frees the handle. An orchestrator that was not closed ends without waiting: its runs are lost
/// when their leases end.
///
/// Parameters: orchestrator - may be 0 or already freed. Other threads may be inside calls on
/// it.
/// Returns: nothing.
/// Threads: any, also in callbacks and handlers; never waits. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_orchestrator_free(orchestrator: tenure_orchestrator) {
    guard_free::<OrchestratorObject>(orchestrator.id);
}

/// Creates or replaces a schedule.
///
/// Parameters: orchestrator; schedule - JSON, see docs/orchestrator.md; expected - the revision
/// to replace, 0 when the schedule must not exist yet, or TENURE_ANY_REVISION; out_revision -
/// where the new revision goes, may be NULL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the field; #TENURE_FENCED when
/// `expected` is not the present revision, which is err->token; #TENURE_LIMIT;
/// #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_put(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    out_revision: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let schedule = unsafe { text(schedule, "schedule", JSON_MAX)? };
        let revision = o.0.put_json(schedule, revision(expected))?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(revision) };
        Ok(())
    })
}

fn revision(expected: u64) -> Option<u64> {
    (expected != TENURE_ANY_REVISION).then_some(expected)
}

/// As tenure_orchestrator_put(), for a schedule in the JSON of ThemisDB's maintenance
/// orchestrator, with its field names and rules.
///
/// Parameters: orchestrator; schedule; expected; out_revision - may be NULL; err - may be NULL.
/// Returns: as tenure_orchestrator_put().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_put_themis(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    out_revision: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let schedule = unsafe { text(schedule, "schedule", JSON_MAX)? };
        let revision = o.0.put_themis(schedule, revision(expected))?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Replaces a schedule by one in the JSON of ThemisDB's maintenance orchestrator. The id and the
/// creator of the schedule stay as they are.
///
/// Parameters: orchestrator; schedule - its id; text - the new schedule; out_revision - may be
/// NULL; err - may be NULL.
/// Returns: as tenure_orchestrator_patch_themis().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_replace_themis(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    text: tenure_bytes,
    out_revision: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (schedule, text) =
            unsafe { (id(schedule)?, super::args::text(text, "text", JSON_MAX)?) };
        let revision = o.0.replace_themis(schedule, text)?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Changes the given fields of a schedule, in the JSON of ThemisDB's maintenance orchestrator.
/// The other fields stay as they are.
///
/// Parameters: orchestrator; schedule - its id; patch - JSON; out_revision - may be NULL; err -
/// may be NULL.
/// Returns: as tenure_orchestrator_put(); #TENURE_FENCED when another caller wrote the schedule
/// at the same time.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_patch_themis(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    patch: tenure_bytes,
    out_revision: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_revision, "out_revision")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (schedule, patch) = unsafe { (id(schedule)?, text(patch, "patch", JSON_MAX)?) };
        let revision = o.0.patch_themis(schedule, patch)?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(revision) };
        Ok(())
    })
}

/// Removes a schedule with its history; its runs are cancelled.
///
/// Parameters: orchestrator; schedule - its id; expected - its revision, or TENURE_ANY_REVISION;
/// err - may be NULL.
/// Returns: as tenure_orchestrator_put(); #TENURE_INVALID_ARGUMENT when there is no such
/// schedule.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_remove(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    expected: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        o.0.remove(unsafe { id(schedule)? }, revision(expected))
    })
}

/// Switches a schedule on or off. Ticks that fall into the time when it is off are not made up
/// for.
///
/// Parameters: orchestrator; schedule - its id; enabled; err - may be NULL.
/// Returns: as tenure_orchestrator_remove().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_enable(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    enabled: bool,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        o.0.enable(unsafe { id(schedule)? }, enabled)
    })
}

/// Pauses a schedule, or all schedules, until an instant: no new runs are started. Runs in
/// progress continue.
///
/// Parameters: orchestrator; schedule - its id, empty for all; note - for people, at most 1024
/// bytes; until_ms - ms since 1970 UTC, or TENURE_NEVER; err - may be NULL.
/// Returns: as tenure_orchestrator_remove().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_pause(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    note: tenure_bytes,
    until_ms: i64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        let (schedule, note) = unsafe { (id(schedule)?, text(note, "note", NAME_MAX)?) };
        o.0.pause((!schedule.is_empty()).then_some(schedule), note, until_ms)
    })
}

/// Starts a schedule, or all schedules, again after a clock that was ahead has been corrected.
/// Such a schedule rests until the time that the wrong clock showed, and "health" says so. After
/// this call its ticks are started when they come. Ticks that were started too early are started
/// a second time.
///
/// Parameters: orchestrator; schedule - its id, empty for all; err - may be NULL.
/// Returns: as tenure_orchestrator_remove().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_reset(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        let schedule = unsafe { id(schedule)? };
        o.0.reset((!schedule.is_empty()).then_some(schedule))
    })
}

/// Ends a pause. The schedule's misfire policy decides about the ticks that were missed.
///
/// Parameters: orchestrator; schedule - its id; empty for the pause of all schedules; err - may
/// be NULL.
/// Returns: as tenure_orchestrator_remove().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_unpause(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        let schedule = unsafe { id(schedule)? };
        o.0.unpause((!schedule.is_empty()).then_some(schedule))
    })
}

/// Sets the limit of a budget, which is a cluster-wide semaphore. Runs that hold a part of it
/// keep that part.
///
/// Parameters: orchestrator; name - the budget's; limit - 0 removes the budget; err - may be
/// NULL.
/// Returns: as tenure_orchestrator_put().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_budget(
    orchestrator: tenure_orchestrator,
    name: tenure_bytes,
    limit: u32,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        o.0.set_budget(unsafe { text(name, "name", NAME_MAX)? }, limit)
    })
}

/// Requests a run now, from any node. The run is made at once, and started by an orchestrator
/// that can do it.
///
/// Parameters: orchestrator; schedule - its id; how - JSON, or empty: `{"target": "", "key": "",
/// "force": false, "tick_ms": null, "params": null}`; requests with the same key make one run
/// while that is in the schedule's history; `force` ignores windows, but not blackouts, pauses,
/// overlap, budgets and locks; out_run - where the run's number goes; err - may be NULL.
/// Returns: as tenure_orchestrator_remove().
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_run_now(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    how: tenure_bytes,
    out_run: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::required(out_run, "out_run")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (schedule, how) = unsafe { (id(schedule)?, text(how, "how", JSON_MAX)?) };
        let run = o.0.run_now(schedule, &RunNow::from_json(how)?)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(run) };
        Ok(())
    })
}

/// Requests a run for each tick in a range. A second request makes no second run for ticks that
/// are still in the history.
///
/// Parameters: orchestrator; schedule - its id; target - empty for a singleton; from_ms, to_ms -
/// ms since 1970 UTC, both included; out_count - the number of runs, may be NULL; err - may be
/// NULL.
/// Returns: as tenure_orchestrator_remove(); #TENURE_INVALID_ARGUMENT for more than 10000 ticks.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_backfill(
    orchestrator: tenure_orchestrator,
    schedule: tenure_bytes,
    target: tenure_bytes,
    from_ms: i64,
    to_ms: i64,
    out_count: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = OutParameter::optional(out_count, "out_count")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (schedule, target) = unsafe { (id(schedule)?, text(target, "target", NAME_MAX)?) };
        let runs = o.0.backfill(schedule, target, from_ms, to_ms)?;
        // SAFETY: the header asks for a writable place or NULL.
        unsafe { out.set(runs.len() as u64) };
        Ok(())
    })
}

/// Asks a run to stop, from any node. A run that has not started ends at once.
///
/// Parameters: orchestrator; run - its number; reason - for people, at most 1024 bytes; err -
/// may be NULL.
/// Returns: as tenure_orchestrator_put(); #TENURE_INVALID_ARGUMENT when no unfinished run has
/// that number.
/// Memory: nothing of the caller's is kept.
/// Threads: any; waits for the disk, or the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_cancel(
    orchestrator: tenure_orchestrator,
    run: u64,
    reason: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(orchestrator.id, err, |o: OrchestratorObject| {
        // SAFETY: the header asks for readable bytes.
        o.0.cancel(run, unsafe { text(reason, "reason", NAME_MAX)? })
    })
}

/// Sets the lock that is taken around each run on this node, as ThemisDB's setDistributedLock()
/// does. A run that does not get the lock is skipped, and its history names the holder. Ticks
/// are still claimed in the ledger, unless the orchestrator has the option `lock_only`. Runs in
/// progress keep the lock that they have.
///
/// Parameters: orchestrator; service - copied; NULL for no lock; of its functions try_acquire,
/// release and holder are called; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT as tenure_node_open_with_service();
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: `user` is the library's after success, until it calls `free`. After a failure it
/// stays the caller's.
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_lock(
    orchestrator: tenure_orchestrator,
    service: *const tenure_lock_service,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        if service.is_null() {
            return o.0.set_distributed_lock(None);
        }
        // SAFETY: the header asks for a readable struct of its stated size.
        let service = unsafe { HostLockService::new(&sized(service, "service", FIRST)?)? };
        let host = service.host.clone();
        host.hand(|| o.0.set_distributed_lock(Some(Arc::new(service))))
    })
}

/// Answers a query with JSON. The text may grow between two calls: repeat the call until it
/// fits.
///
/// Parameters: orchestrator; what - the query, one of: `schedule` (the one with the id `name`,
/// or null), `schedules` (at most `number`, with ids after `name`), `history` (the latest
/// `number` lines of the schedule `name`), `run` (the one with this `number`), `runs` (at most
/// `number` unfinished ones), `next` (the next `number` ticks of the schedule `name`, ms since
/// 1970 UTC), `themis` (the schedule `name` in ThemisDB's form), `themis_list` (the schedules of
/// the tenant `name`, empty for all), `themis_job` (the one with this `number`), `themis_jobs`
/// (`number` 1: only unfinished ones), `status`, `health`, `handlers`; name, number - as the
/// query needs them; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; otherwise as
/// tenure_orchestrator_remove().
/// Memory: the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_ask(
    orchestrator: tenure_orchestrator,
    what: tenure_bytes,
    name: tenure_bytes,
    number: u64,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let (what, name) =
            unsafe { (text(what, "what", NAME_MAX)?, text(name, "name", NAME_MAX)?) };
        let answer = json(&o.0.ask_about(what, name, number)?)?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&answer) }
    })
}
