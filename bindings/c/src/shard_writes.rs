//! Confirmations from replicas, and the permits for writes that are not routed by shard.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::{Error, Result};

use crate::args::{OutParameter, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::groups::NAME_MAX;
use crate::guard::{guard_clone, guard_on};
use crate::log::check_may_block;
use crate::owned::TextOut;
use crate::ownership::Owner;
use crate::permit_args::PermitArg;
use crate::replica_host::tenure_log_position;
use crate::shards::{ShardsObject, tenure_shards};

fn require(out_permit: &PermitArg) -> Result<()> {
    if !out_permit.is_valid() {
        return Err(Error::invalid("out_permit", "is NULL or misaligned"));
    }
    Ok(())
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
    err: ErrorOut,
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
    out_permit: PermitArg,
    out_reason: *mut i32,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        require(&out_permit)?;
        let out_reason = OutParameter::required(out_reason, "out_reason")?;
        // SAFETY: guaranteed by the caller.
        let entered = s.0.enter_all(unsafe { text(group, "group", NAME_MAX)? });
        let reason = out_permit.open(|owner| {
            owner.admit(entered?.untyped());
            Ok(())
        });
        // SAFETY: guaranteed by the caller.
        unsafe { out_reason.set(reason) };
        Ok(())
    })
}

/// Requests a permit, on the target of a migration, for one batch of copied data. Until the permit
/// ends, no other batch for the same shards is admitted, and those shards are not deleted.
///
/// Finishing this permit requires an offset, and waits for the replicas even in `async` mode.
/// Confirm the batch to the source only after #TENURE_VERDICT_HELD.
///
/// @param shards Shards handle.
/// @param id Migration ID from the source's #tenure_shard_copy.
/// @param epoch Epoch of the source's primary, from the same struct.
/// @param timeout_ms Maximum wait in ms if the batch cannot be written yet, or TENURE_FOREVER.
/// @param out_permit Receives the permit, with the target group's epoch.
/// @param out_group Receives the NUL-terminated name of that group. Free it with tenure_free(). May
///   be NULL.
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
    out_permit: PermitArg,
    out_group: *mut *mut c_char,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        require(&out_permit)?;
        let out_group = TextOut::optional(out_group, std::ptr::null_mut())?;
        if timeout_ms != 0 {
            check_may_block()?;
        }
        let permit = s.0.enter_copy(id, epoch, Duration::from_millis(timeout_ms))?;
        if let Some(out_group) = out_group {
            // SAFETY: guaranteed by the caller.
            unsafe { out_group.put(permit.group().as_bytes())? };
        }
        out_permit.fill(|| Ok(Owner::of_copy(permit)));
        Ok(())
    })
}
