//! Finishes writes on the primary of a replica group. In `sync` mode, a write may be acknowledged
//! only after all in-sync replicas have confirmed it.

use std::ffi::c_void;
use std::time::Duration;

use super::args::UserPointer;
use super::base::tenure_error;
use super::foreign;
use super::guard::{guard_blocking, guard_clone};
use super::host_slot::as_host_callback;
use super::reason::tenure_verdict;
use super::replica::{ReplicaObject, tenure_replica};
use super::replica_host::tenure_log_position;
use crate::base::{Error, Result, Status};
use crate::gate::{Permit, RawPermit, Verdict};
use crate::replication::WriteCallback;

/// Receives the #tenure_verdict of a write, exactly once and with no library lock held. The
/// callback runs inside the call that finishes the write, inside the call that records a replica's
/// confirmation, or on a library thread. It should not block, and must not call longjmp or exit its
/// thread.
pub type tenure_write_fn = Option<unsafe extern "C-unwind" fn(user: *mut c_void, verdict: i32)>;

/// Records, on the primary of a `sync` group, that a replica holds the log up to a position. Call
/// it for every confirmation from a replica. Also call it once when a replica connects, after
/// verifying that the replica's log is a prefix of the primary's log. If the confirmation completes
/// any writes, their callbacks run inside this call.
///
/// @param replica Replica handle.
/// @param replica_id The ID that the confirming replica received in #tenure_upstream.
/// @param position End of the confirming replica's log.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_confirmed(
    replica: tenure_replica,
    replica_id: u64,
    position: tenure_log_position,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(replica.id, err, |r: ReplicaObject| {
        r.replica.confirmed(replica_id, position.into());
        Ok(())
    })
}

/// Finishes a write; call it instead of tenure_gate_finish(). The write must already be in the
/// local log. In a durable group, the write must also be on disk. In `sync` mode, this call waits
/// until all in-sync replicas have confirmed the write. In `async` mode the call does not wait.
/// Call it even if the host replicates asynchronously: groups are `sync` by default, and a failover
/// can lose any write that ended with tenure_gate_finish().
///
/// @param replica Replica handle.
/// @param permit A permit of the group's gate. It is released even if the call fails.
/// @param offset End of the write in the local log.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK if the write may be acknowledged; #TENURE_ERR_UNCERTAIN after the timeout, or
///   if the lease was lost; or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_finish_at(
    replica: tenure_replica,
    permit: *mut RawPermit,
    offset: u64,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    let permit = unsafe { take_permit(permit) };
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        require_held(r.replica.finish_at(permit?, offset, Duration::from_millis(timeout_ms)))
    })
}

/// Like tenure_replica_finish_at(), but passes the verdict to a callback instead of waiting.
///
/// @param replica Replica handle.
/// @param permit A permit of the group's gate. It is released even if the call fails.
/// @param offset End of the write in the local log.
/// @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
/// @param done Receives the verdict. It is not called if this function fails.
/// @param user Passed to the callback.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_finish_at_async(
    replica: tenure_replica,
    permit: *mut RawPermit,
    offset: u64,
    timeout_ms: u64,
    done: tenure_write_fn,
    user: *mut c_void,
    err: *mut tenure_error,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    let permit = unsafe { take_permit(permit) };
    guard_clone(replica.id, err, |r: ReplicaObject| {
        let timeout = Duration::from_millis(timeout_ms);
        r.replica.finish_at_async(permit?, offset, timeout, write_callback(done, user)?);
        Ok(())
    })
}

/// Moves a permit out of the caller's memory, and leaves an already released permit in its place.
/// Call this function before anything that can fail, so that a failed call releases the permit too.
///
/// # Safety
/// `permit` must be NULL, or point to a permit that no other thread uses.
pub(super) unsafe fn take_permit(permit: *mut RawPermit) -> Result<Permit> {
    if permit.is_null() || !permit.is_aligned() {
        return Err(Error::invalid("permit", "is NULL or misaligned"));
    }
    // SAFETY: guaranteed by the caller.
    Ok(unsafe { Permit::from_raw(permit.replace(RawPermit::default())) })
}

pub(super) fn require_held(verdict: Verdict) -> Result<()> {
    match verdict {
        Verdict::Held => Ok(()),
        Verdict::Uncertain => Err(Error::new(
            Status::Uncertain,
            "cannot acknowledge the write: the lease was lost, or a replica did not confirm it in \
             time; report its outcome as unknown",
        )),
    }
}

pub(super) fn write_callback(done: tenure_write_fn, user: *mut c_void) -> Result<WriteCallback> {
    let (done, user) = (done.ok_or_else(|| Error::invalid("done", "is NULL"))?, UserPointer(user));
    Ok(Box::new(move |verdict| {
        let verdict = match verdict {
            Verdict::Held => tenure_verdict::Held,
            Verdict::Uncertain => tenure_verdict::Uncertain,
        } as i32;
        // SAFETY: the host provides the callback.
        let call = || unsafe { done(user.get(), verdict) };
        as_host_callback(|| foreign::call("write callback", call));
    }))
}
