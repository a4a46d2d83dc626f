//! Fence files: epoch fences for a resource without transactions.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use tenure::base::{Error, Result};
use tenure::fence::{EpochFence, FenceGuard};

use crate::args::{OutParameter, bytes, text};
use crate::base::{check_abi_version, tenure_bytes};
use crate::error::ErrorOut;
use crate::guard::{guard, guard_clone, guard_free, guard_on};
use crate::log::{check_may_block, install_panic_hook};
use crate::table;
use crate::table::HandleObject;

const PATH_MAX: usize = 4096;

const TEXT_MAX: usize = 1024;

#[derive(Clone)]
struct FenceObject(EpochFence);

impl HandleObject for FenceObject {
    const TYPE: u8 = 20;
    const NAME: &'static str = "epoch fence";
    fn poison(&self, _reason: &str) {}
}

struct PassObject(#[allow(dead_code)] FenceGuard);

impl HandleObject for PassObject {
    const TYPE: u8 = 21;
    const NAME: &'static str = "epoch pass";
    fn poison(&self, _reason: &str) {}
}

/// A file that stores the highest epoch of each resource.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_epoch_fence {
    /// Opaque.
    pub id: u64,
}

/// A pass: the handle of a write that a fence has admitted and that is still in progress. Any
/// thread may free it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_epoch_pass {
    /// Opaque.
    pub id: u64,
}

/// Creates a fence file for a resource without transactions. Do this only when the resource itself
/// is created: a new fence is empty, so on an existing resource it would admit writes from old
/// epochs.
///
/// @param path File in an existing directory. A lock file `PATH.lock` is created next to it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the file exists; #TENURE_ERR_DATA_LOCKED; #TENURE_ERR_IO.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_create(path: tenure_bytes, err: ErrorOut) -> i32 {
    guard(err, || {
        install_panic_hook();
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        EpochFence::create(unsafe { self::path(path)? })
    })
}

/// Opens an existing fence file. Only one process at a time can have it open.
///
/// Call it through the macro tenure_epoch_fence_open(), which supplies the first argument.
///
/// @param abi_version TENURE_ABI_VERSION.
/// @param path File created by tenure_epoch_fence_create().
/// @param out_fence Receives the handle. Free it with tenure_epoch_fence_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_DATA_LOST if the file is missing;
///   #TENURE_ERR_DATA_LOCKED if it is already open; #TENURE_ERR_DATA_CORRUPT;
///   #TENURE_ERR_DATA_VERSION; #TENURE_ERR_IO. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_open_abi(
    abi_version: u32,
    path: tenure_bytes,
    out_fence: *mut tenure_epoch_fence,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        install_panic_hook();
        check_abi_version(abi_version)?;
        let out = OutParameter::required(out_fence, "out_fence")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let fence = EpochFence::open(unsafe { self::path(path)? })?;
        let id = table::insert(FenceObject(fence))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_epoch_fence { id }) };
        Ok(())
    })
}

/// Returns the highest epoch admitted to a resource.
///
/// @param fence Fence handle.
/// @param resource Resource name, at most 256 bytes of UTF-8. May be empty.
/// @param out_epoch Receives the epoch, or 0 if there is none.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_POISONED after a failed write to the file. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_highest(
    fence: tenure_epoch_fence,
    resource: tenure_bytes,
    out_epoch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(fence.id, err, |f: &FenceObject| {
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        // SAFETY: guaranteed by the caller.
        let epoch = f.0.highest(unsafe { text(resource, "resource", TEXT_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(epoch) };
        Ok(())
    })
}

/// Admits a write, which is in progress until tenure_epoch_pass_free().
///
/// A higher epoch is persisted before this call returns, and lower epochs are rejected from then
/// on. A write of the higher epoch is admitted only after all writes of lower epochs have finished.
///
/// @param fence Fence handle.
/// @param resource Resource name, at most 256 bytes of UTF-8. May be empty.
/// @param epoch Epoch of the write, 1 to 2^63 - 1.
/// @param timeout_ms Maximum wait for writes of lower epochs, in ms.
/// @param out_pass Receives the pass. Free it with tenure_epoch_pass_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_FENCED if a higher epoch (`err->token`) was admitted; #TENURE_ERR_TIMEOUT if
///   older writes are still in progress, in which case retry; #TENURE_ERR_LIMIT for too many
///   resources; #TENURE_ERR_IO if the epoch cannot be persisted, and #TENURE_ERR_POISONED from then
///   on. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_fence_enter(
    fence: tenure_epoch_fence,
    resource: tenure_bytes,
    epoch: u64,
    timeout_ms: u64,
    out_pass: *mut tenure_epoch_pass,
    err: ErrorOut,
) -> i32 {
    guard_clone(fence.id, err, |f: FenceObject| {
        let out = OutParameter::required(out_pass, "out_pass")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let resource = unsafe { text(resource, "resource", TEXT_MAX)? };
        let pass = f.0.enter(resource, epoch, Duration::from_millis(timeout_ms))?;
        let id = table::insert(PassObject(pass))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_epoch_pass { id }) };
        Ok(())
    })
}

/// Finishes an admitted write, whether or not it succeeded. Does not block.
///
/// @param pass Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_epoch_pass_free(pass: tenure_epoch_pass) {
    guard_free::<PassObject>(pass.id);
}

/// Frees the handle without blocking. The file is unlocked once all passes of this fence are freed
/// too.
///
/// @param fence Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_epoch_fence_free(fence: tenure_epoch_fence) {
    guard_free::<FenceObject>(fence.id);
}

/// # Safety
/// As [`bytes`].
unsafe fn path<'a>(input: tenure_bytes) -> Result<&'a Path> {
    // SAFETY: guaranteed by the caller.
    let bytes = unsafe { bytes(input, "path", PATH_MAX)? };
    if bytes.is_empty() || bytes.contains(&0) {
        return Err(Error::invalid("path", "is empty or contains a NUL"));
    }
    Ok(Path::new(OsStr::from_bytes(bytes)))
}
