//! Epoch fences: a resource refuses writes under an epoch lower than the highest that it has
//! admitted.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use super::args::{OutParameter, bytes, text};
use super::guard::{guard, guard_clone, guard_free, guard_on};
use super::log;
use super::table::{self, HandleObject};
use super::types::{
    tenure_bytes, tenure_epoch_fence, tenure_epoch_pass, tenure_epoch_record, tenure_error,
};
use crate::base::{Error, Result};
use crate::fence::{self, EpochFence, FencePass};

/// Longest path.
const PATH_MAX: usize = 4096;
/// Longest record and longest name of a resource that are read, in bytes.
const TEXT_MAX: usize = 1024;

#[derive(Clone)]
struct FenceObject(EpochFence);

impl HandleObject for FenceObject {
    const TYPE: u8 = 20;
    const NAME: &'static str = "epoch fence";
    fn poison(&self, _why: &str) {}
}

struct PassObject(#[allow(dead_code)] FencePass);

impl HandleObject for PassObject {
    const TYPE: u8 = 21;
    const NAME: &'static str = "epoch pass";
    fn poison(&self, _why: &str) {}
}

/// # Safety
/// As [`bytes`].
unsafe fn path<'a>(given: tenure_bytes) -> Result<&'a Path> {
    // SAFETY: the caller's promise.
    let bytes = unsafe { bytes(given, "path", PATH_MAX)? };
    if bytes.is_empty() || bytes.contains(&0) {
        return Err(Error::invalid("path", "is empty or holds a NUL"));
    }
    Ok(Path::new(OsStr::from_bytes(bytes)))
}

/// Decides whether a write under `epoch` may be done, for a resource that has transactions. Read
/// `stored` and store the new record in the same transaction as the write, or under a lock that
/// every writer takes.
///
/// Parameters: stored - the record that was stored last; empty when there is none; epoch - the
/// write's, from its permit or record; out_record - the record to store; out_raised - true when
/// the record has to be stored; may be NULL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_FENCED when a higher epoch was admitted: do not write,
/// err->token is that epoch; #TENURE_DATA_CORRUPT when `stored` is no record: do not write;
/// #TENURE_INVALID_ARGUMENT, also for an epoch outside 1 to 2^63 - 1.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_admit(
    stored: tenure_bytes,
    epoch: u64,
    out_record: *mut tenure_epoch_record,
    out_raised: *mut bool,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        let record = OutParameter::required(out_record, "out_record")?;
        let raised = OutParameter::optional(out_raised, "out_raised")?;
        // SAFETY: the header asks for readable bytes.
        let stored = unsafe { bytes(stored, "stored", TEXT_MAX)? };
        let admission = fence::admit(stored, epoch)?;
        // SAFETY: the header asks for writable places, or NULL for the second.
        unsafe {
            record.set(tenure_epoch_record { bytes: admission.record });
            raised.set(admission.raised);
        }
        Ok(())
    })
}

/// Reads the epoch from a record that tenure_epoch_admit() has made.
///
/// Parameters: stored - the record; empty gives 0; out_epoch - where it goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_DATA_CORRUPT; #TENURE_INVALID_ARGUMENT.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_read(
    stored: tenure_bytes,
    out_epoch: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        // SAFETY: the header asks for readable bytes.
        let stored = unsafe { bytes(stored, "stored", TEXT_MAX)? };
        let epoch = fence::read(stored)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(epoch) };
        Ok(())
    })
}

/// Creates the file of a fence, for a resource without transactions. Do this once, when the
/// resource itself is created: a new fence knows no epoch, and would admit writes under old
/// ones.
///
/// Parameters: path - the file, in a directory that exists; a lock file `<path>.lock` is created
/// beside it; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE when the file exists; #TENURE_DATA_LOCKED;
/// #TENURE_INVALID_ARGUMENT; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback.
/// Memory: nothing is kept.
/// Threads: any; waits for the disk.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_create(
    path: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        EpochFence::create(unsafe { self::path(path)? })
    })
}

/// Opens the fence in a file that tenure_epoch_fence_create() has created. One process at a time
/// can have the file open.
///
/// Parameters: path; out_fence - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_DATA_LOST when there is no file: none is created in its place;
/// #TENURE_DATA_CORRUPT; #TENURE_DATA_VERSION; #TENURE_DATA_LOCKED when the file is already
/// open; #TENURE_INVALID_ARGUMENT; #TENURE_IO; #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a
/// callback.
/// Memory: free the handle with tenure_epoch_fence_free().
/// Threads: any; waits for the disk.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_open(
    path: tenure_bytes,
    out_fence: *mut tenure_epoch_fence,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        let out = OutParameter::required(out_fence, "out_fence")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let fence = EpochFence::open(unsafe { self::path(path)? })?;
        let id = table::insert(FenceObject(fence))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_epoch_fence { id }) };
        Ok(())
    })
}

/// Reads the highest epoch that was admitted to a resource; 0 for none.
///
/// Parameters: fence; resource - its name, at most 256 bytes of UTF-8, may be empty; out_epoch -
/// where it goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_POISONED once a write of the file has failed;
/// #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_highest(
    fence: tenure_epoch_fence,
    resource: tenure_bytes,
    out_epoch: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_on(fence.id, err, |f: &FenceObject| {
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        // SAFETY: the header asks for readable bytes.
        let epoch = f.0.highest(unsafe { text(resource, "resource", TEXT_MAX)? })?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(epoch) };
        Ok(())
    })
}

/// Lets a write under `epoch` begin. The write is under way until tenure_epoch_pass_free().
/// Checking the epoch and writing are one atomic step: a higher epoch is stored durably before
/// this function returns, lower epochs are refused from then on, and the first pass under the
/// higher epoch is given only when all writes under lower epochs have ended.
///
/// Parameters: fence; resource - its name, at most 256 bytes of UTF-8, may be empty; epoch - 1
/// to 2^63 - 1; timeout_ms - how long to wait for writes under lower epochs; out_pass - where
/// the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_FENCED when a higher epoch was admitted: do not write,
/// err->token is that epoch; #TENURE_TIMEOUT while writes under lower epochs are under way: no
/// new ones can begin, so ask again; #TENURE_LIMIT for too many resources or handles; #TENURE_IO
/// when the epoch cannot be made durable, and #TENURE_POISONED from then on;
/// #TENURE_INVALID_ARGUMENT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: free the pass.
/// Threads: any; waits for the disk when the epoch is new.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_enter(
    fence: tenure_epoch_fence,
    resource: tenure_bytes,
    epoch: u64,
    timeout_ms: u64,
    out_pass: *mut tenure_epoch_pass,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(fence.id, err, |f: FenceObject| {
        let out = OutParameter::required(out_pass, "out_pass")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let resource = unsafe { text(resource, "resource", TEXT_MAX)? };
        let pass = f.0.enter(resource, epoch, Duration::from_millis(timeout_ms))?;
        let id = table::insert(PassObject(pass))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_epoch_pass { id }) };
        Ok(())
    })
}

/// Ends a write that tenure_epoch_fence_enter() has let begin, whether or not it was done.
///
/// Parameters: pass - may be 0 or already freed.
/// Returns: nothing.
/// Threads: any, also in callbacks; never waits. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_epoch_pass_free(pass: tenure_epoch_pass) {
    guard_free::<PassObject>(pass.id);
}

/// Frees the handle. The file is unlocked once the passes of this fence are freed as well.
///
/// Parameters: fence - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks; never waits. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_epoch_fence_free(fence: tenure_epoch_fence) {
    guard_free::<FenceObject>(fence.id);
}
