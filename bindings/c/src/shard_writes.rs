//! Confirmations from replicas, and the permits for writes that are not routed by shard.

use std::ffi::{c_char, c_void};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status};
use tenure::gate::{RawGroupPermit, Verdict};
use tenure::replication::{CopyPermit, Shards};

use crate::args::{OutParameter, text};
use crate::base::{tenure_bytes, tenure_error};
use crate::group_slow_path::{VerdictDelivery, tenure_write_fn};
use crate::groups::NAME_MAX;
use crate::guard::{guard_blocking, guard_clone, guard_free, guard_on};
use crate::log::check_may_block;
use crate::owned::TextOut;
use crate::reason::tenure_reason;
use crate::replica_host::tenure_log_position;
use crate::shards::{ShardsObject, tenure_shards};
use crate::table::{self, HandleObject};

#[derive(Clone)]
struct CopyPermitObject {
    shards: Shards,
    /// `None` once the permit has been finished.
    permit: Arc<Mutex<Option<CopyPermit>>>,
}

impl HandleObject for CopyPermitObject {
    const TYPE: u8 = 27;
    const NAME: &'static str = "copy permit";
    fn poison(&self, reason: &str) {
        self.shards.poison_node(reason);
    }
}

impl CopyPermitObject {
    fn take(&self) -> Result<CopyPermit> {
        lock(&self.permit).take().ok_or_else(finished_error)
    }
}

fn require_held(verdict: Verdict) -> Result<()> {
    match verdict {
        Verdict::Held => Ok(()),
        Verdict::Uncertain => Err(Error::new(
            Status::Uncertain,
            "cannot acknowledge the write: the lease was lost, or a replica did not confirm it in \
             time; report its outcome as unknown",
        )),
    }
}

fn finished_error() -> Error {
    Error::new(Status::Misuse, "cannot use the copy permit: it has been finished")
}

/// Permission to write one batch of copied data on the target of a migration. Until the permit is
/// finished or freed, no other batch for the same shards is admitted, and those shards are not
/// deleted.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_copy_permit {
    /// Opaque.
    pub id: u64,
}

/// Reports that a replica has confirmed the primary's log up to `position`. This is
/// tenure_replica_confirmed() for one of the node's groups.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param replica_id The ID that the replica received in #tenure_upstream.
/// @param position End of the replica's log.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_confirmed(
    shards: tenure_shards,
    group: tenure_bytes,
    replica_id: u64,
    position: tenure_log_position,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        // SAFETY: guaranteed by the caller.
        s.0.confirmed(unsafe { text(group, "group", NAME_MAX)? }, replica_id, position.into());
        Ok(())
    })
}

/// Requests a permit for a client write to all shards of a group, such as `FLUSHALL`. Unlike
/// tenure_route_enter(), this function locks a mutex.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param out_permit Receives the permit if the write is admitted.
/// @param out_reason Receives #TENURE_REASON_NONE if the write is admitted;
///   #TENURE_REASON_MIGRATING while shards migrate from or to the group; #TENURE_REASON_AWAY if
///   this node has no replica of the group; or the #tenure_reason for which the group's gate is
///   closed.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK, even if the write is rejected; or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_enter_all(
    shards: tenure_shards,
    group: tenure_bytes,
    out_permit: *mut RawGroupPermit,
    out_reason: *mut i32,
    err: *mut tenure_error,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out_permit = OutParameter::required(out_permit, "out_permit")?;
        let out_reason = OutParameter::required(out_reason, "out_reason")?;
        // SAFETY: guaranteed by the caller.
        let (permit, reason) = match s.0.enter_all(unsafe { text(group, "group", NAME_MAX)? }) {
            Ok(permit) => (permit.into(), tenure_reason::None as i32),
            Err(denial) => (RawGroupPermit::default(), denial.code()),
        };
        // SAFETY: guaranteed by the caller.
        unsafe {
            out_permit.set(permit);
            out_reason.set(reason);
        }
        Ok(())
    })
}

/// Requests a permit, on the target of a migration, for one batch of copied data.
///
/// @param shards Shards handle.
/// @param id Migration ID from the source's #tenure_shard_copy.
/// @param epoch Epoch of the source's primary, from the same struct.
/// @param timeout_ms Maximum wait in ms if the batch cannot be written yet, or TENURE_FOREVER.
/// @param out_permit Receives the handle. Free it with tenure_copy_permit_free().
/// @param out_epoch Receives the target group's epoch, to store with the data. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_FENCED if the sender has been deposed, this node is not the target group's
///   primary, or the migration has cut over or ended (the host must then reject the batch);
///   #TENURE_ERR_AGAIN after the timeout; #TENURE_ERR_DENIED if the gate is closed. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe. Unless `timeout_ms` is 0, it blocks, and returns #TENURE_ERR_WOULD_DEADLOCK
///   in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_enter_copy(
    shards: tenure_shards,
    id: u64,
    epoch: u64,
    timeout_ms: u64,
    out_permit: *mut tenure_copy_permit,
    out_epoch: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out_permit = OutParameter::required(out_permit, "out_permit")?;
        let out_epoch = OutParameter::optional(out_epoch, "out_epoch")?;
        if timeout_ms != 0 {
            check_may_block()?;
        }
        let permit = s.0.enter_copy(id, epoch, Duration::from_millis(timeout_ms))?;
        let target_epoch = permit.epoch();
        // Keep a clone, so that a failed insertion does not release the permit while the handle
        // table is locked.
        let object = CopyPermitObject { shards: s.0, permit: Arc::new(Mutex::new(Some(permit))) };
        let id = table::insert(object.clone())?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out_permit.set(tenure_copy_permit { id });
            out_epoch.set(target_epoch);
        }
        Ok(())
    })
}

/// Returns the name of the group to which the batch is to be written.
///
/// @param permit Permit handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the permit has been finished. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_copy_permit_group(
    permit: tenure_copy_permit,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(permit.id, err, |p: &CopyPermitObject| {
        let (out, permit) = (TextOut::new(out_text, out_len)?, lock(&p.permit));
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(permit.as_ref().ok_or_else(finished_error)?.group().as_bytes()) }
    })
}

/// Finishes the permit, and waits until the batch would survive a failover. Call this function
/// after writing the batch to the local log. Unlike a client write, this call waits for replicas
/// even in `async` mode.
///
/// @param permit Permit handle. It must still be freed.
/// @param offset End of the batch in the local log.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK if the batch may be confirmed to the source; #TENURE_ERR_UNCERTAIN after the
///   timeout, or if the lease was lost; #TENURE_ERR_MISUSE if the permit has been finished; or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_copy_permit_finish_at(
    permit: tenure_copy_permit,
    offset: u64,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(permit.id, err, |p: CopyPermitObject| {
        require_held(p.take()?.finish_at(offset, Duration::from_millis(timeout_ms)))
    })
}

/// Like tenure_copy_permit_finish_at(), but passes the verdict to a callback instead of waiting.
///
/// @param permit Permit handle. It must still be freed, and may be freed before the callback runs.
/// @param offset End of the batch in the local log.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @param done Receives the verdict. It is not called if this function fails.
/// @param user Passed to the callback.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the permit has been finished. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_copy_permit_finish_at_async(
    permit: tenure_copy_permit,
    offset: u64,
    timeout_ms: u64,
    done: tenure_write_fn,
    user: *mut c_void,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(permit.id, err, |p: CopyPermitObject| {
        if done.is_none() {
            return Err(Error::invalid("done", "is NULL"));
        }
        let permit = p.take()?;
        let delivery = VerdictDelivery::new(done, user)?;
        let done = Box::new(|verdict| delivery.send(verdict));
        permit.finish_at_async(offset, Duration::from_millis(timeout_ms), done);
        Ok(())
    })
}

/// Releases the permit of a batch that the host's storage could not write. See
/// tenure_group_storage_failed().
///
/// @param permit Permit handle. It must still be freed.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the permit has been finished. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_copy_permit_storage_failed(
    permit: tenure_copy_permit,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(permit.id, err, |p: CopyPermitObject| p.take().map(CopyPermit::storage_failed))
}

/// Frees the handle. An unfinished permit is released, and its batch must not be confirmed.
///
/// @param permit Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_copy_permit_free(permit: tenure_copy_permit) {
    guard_free::<CopyPermitObject>(permit.id);
}
