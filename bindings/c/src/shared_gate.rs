//! Shared gates: a gate's write path for servers with one process per worker.
//!
//! A shared gate lives in memory that the host maps into all its processes. One process, the owner,
//! opens a node and a gate, obtains the lease, and calls tenure_gate_share(). The workers call
//! tenure_shared_gate_enter(), and need no node and no thread. Each worker
//! counts its permits in its own slot. Whenever the owner waits for the writes in flight, for
//! example in a drain, it also waits for the workers' permits. The owner's statistics include those
//! permits too.
//!
//! The shared gate closes within `gate.refresh_window_ms` if its owner dies or is paused. The
//! memory holds no pointers, so each process may map it at a different address. All processes must
//! be in the same PID and time namespaces.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_void;

use tenure::gate::SharedGate;

use crate::error::ErrorOut;
use crate::gate::{GateObject, tenure_gate};
use crate::guard::{guard, guard_blocking, guard_or};
use crate::ownership::Rejection;
use crate::permit::check;
use crate::permit_args::PermitArg;

/// Returns the size of a shared gate.
///
/// @param slots Number of slots.
/// @return The size in bytes.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_shared_gate_size(slots: u32) -> usize {
    guard_or(0, || SharedGate::size(slots))
}

/// Initializes a shared gate, which rejects writes until its owner has a lease. Call this function
/// once, before any other process uses the memory. The call starts no thread, so it may precede
/// fork().
///
/// @param memory tenure_shared_gate_size() bytes of shared memory, aligned to 64 bytes. The host
///   owns it.
/// @param slots Number of slots, from 1 to 1048576. Each worker process needs its own slot.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or #TENURE_ERR_INVALID_ARGUMENT.
/// @note Non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shared_gate_init(
    memory: *mut c_void,
    slots: u32,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    guard(err, || unsafe { SharedGate::init(memory.cast(), slots) }.map(drop))
}

/// Makes this process the owner of a shared gate, whose workers can then write under the lease of
/// `gate`. Ownership ends when tenure_gate_close() shuts `gate` down, or when the process exits.
/// A new owner can then take over the same memory while the workers keep running. Losing the lease
/// does not end ownership.
///
/// @param gate Gate handle.
/// @param memory An initialized shared gate. It must stay mapped until this process exits.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_BUSY if the shared gate has another owner, even a zombie process (exited,
///   but not yet collected with waitpid()); #TENURE_ERR_MISUSE if `gate` is already shared.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_share(
    gate: tenure_gate,
    memory: *mut c_void,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: guaranteed by the caller.
        g.0.share(unsafe { SharedGate::from_raw(memory.cast()) }?)
    })
}

/// Releases the permits of a worker that has exited, so that drains no longer wait for them. Call
/// this function, from any process, before the worker's slot is reused. Never call it for the slot
/// of a live worker: a drain could then miss that worker's writes.
///
/// @param memory An initialized shared gate.
/// @param slot The worker's slot.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or #TENURE_ERR_INVALID_ARGUMENT.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shared_gate_reap(
    memory: *mut c_void,
    slot: u32,
    err: ErrorOut,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    guard(err, || unsafe { SharedGate::from_raw(memory.cast()) }?.reap(slot))
}

/// Like tenure_gate_enter(), for a worker of a shared gate. Only the process that took a permit may
/// end it: a forked child must discard its copy.
///
/// @param memory An initialized shared gate.
/// @param slot This process's slot, from 0. Any number of its threads may use the slot.
/// @param out_permit Receives the permit. After a rejection, it has already ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection; #TENURE_REASON_CLOSED if
///   the slot does not exist, or if the owner process has shut down its gate and no other process
///   has become the owner.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shared_gate_enter(
    memory: *mut c_void,
    slot: u32,
    out_permit: PermitArg,
) -> i32 {
    out_permit.open(|owner| {
        // SAFETY: guaranteed by the caller.
        let gate = unsafe { SharedGate::from_raw(memory.cast()) }.map_err(|_| Rejection::CLOSED)?;
        owner.admit(gate.enter(slot)?);
        Ok(())
    })
}

/// Like tenure_gate_check(), for a worker of a shared gate.
///
/// @param memory An initialized shared gate.
/// @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shared_gate_check(
    memory: *const c_void,
    out_epoch: *mut u64,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe {
        check(out_epoch, || {
            let gate = SharedGate::from_raw(memory.cast_mut().cast());
            Ok(gate.map_err(|_| Rejection::CLOSED)?.check()?)
        })
    }
}
