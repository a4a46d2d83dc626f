//! Slow paths of the inline functions in `tenure/permit.h`, which declares them.
//!
//! An inline function calls its slow path when it cannot decide a case by itself. The slow paths
//! take no handle; most take a permit or the gate's *cell*, the block of memory that the inline
//! functions read. After a panic they behave as if the gate were closed.

use std::ffi::{c_char, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tenure::gate;
use tenure::gate::{
    DenialReason, GateCell, GateRef, RawPermit, RouteDenial, SharedGate, Verdict, WriteClass,
};

use crate::reason::{tenure_reason, tenure_verdict};

const ADMITTED: i32 = tenure_reason::None as i32;
const HELD: i32 = tenure_verdict::Held as i32;
const UNCERTAIN: i32 = tenure_verdict::Uncertain as i32;

#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_thread_index_v2() -> u32 {
    // After a panic, return 0. The inline code reads 0 as "not looked up yet" and calls again.
    catch_panic(0, gate::thread_index)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_enter_slow_v2(
    cell: *const GateCell,
    write_class: u32,
    out_permit: *mut RawPermit,
) -> i32 {
    catch_panic(DenialReason::Poisoned as i32, || {
        let (Some(cell), Some(class)) = (cell_of(cell), WriteClass::from_code(write_class)) else {
            return DenialReason::Closed as i32;
        };
        if out_permit.is_null() {
            return DenialReason::Closed as i32;
        }
        // Clear the permit, which a failed fast path has partly filled in.
        // SAFETY: the pointer is not NULL, is writable, and its target needs no drop.
        unsafe { out_permit.write(RawPermit::default()) };
        match gate::enter_slow(cell, class) {
            Ok(permit) => {
                // SAFETY: guaranteed by the caller.
                unsafe { out_permit.write(permit) };
                ADMITTED
            }
            Err(reason) => reason as i32,
        }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shared_gate_enter_slow_v2(
    memory: *mut c_void,
    slot: u32,
    out_permit: *mut RawPermit,
) -> i32 {
    catch_panic(DenialReason::Poisoned as i32, || {
        if out_permit.is_null() {
            return DenialReason::Closed as i32;
        }
        // SAFETY: guaranteed by the caller.
        let gate = unsafe { SharedGate::from_raw(memory.cast()) };
        let (permit, reason) = match gate.map_or(Err(DenialReason::Closed), |g| g.enter(slot)) {
            Ok(permit) => (permit.into_raw(), ADMITTED),
            Err(reason) => (RawPermit::default(), reason as i32),
        };
        // SAFETY: the pointer is not NULL, is writable, and its target needs no drop.
        unsafe { out_permit.write(permit) };
        reason
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_clock_slow_v2() -> u64 {
    // After a panic, return 0, which the inline code treats as a failed read of the clock.
    catch_panic(0, gate::clock_address)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_finish_slow_v2(permit: *mut RawPermit) -> i32 {
    catch_panic(UNCERTAIN, || {
        // SAFETY: the permit is NULL or used only by the calling thread.
        unsafe { permit.as_mut() }
            .map_or(UNCERTAIN, |permit| verdict_to_c(gate::finish_slow(permit)))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_precommit_slow_v2(permit: *const RawPermit) -> i32 {
    catch_panic(UNCERTAIN, || {
        // SAFETY: guaranteed by the caller.
        unsafe { permit.as_ref() }
            .map_or(UNCERTAIN, |permit| verdict_to_c(gate::precommit_slow(permit)))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_leave_slow_v2(permit: *mut RawPermit) {
    catch_panic((), || {
        // SAFETY: guaranteed by the caller.
        if let Some(permit) = unsafe { permit.as_mut() } {
            gate::leave_slow(permit);
        }
    });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_check_slow_v2(
    cell: *const GateCell,
    out_epoch: *mut u64,
) -> i32 {
    catch_panic(DenialReason::Poisoned as i32, || {
        match cell_of(cell).map_or(Err(DenialReason::Closed), gate::check_slow) {
            Ok(epoch) => {
                if !out_epoch.is_null() {
                    // SAFETY: guaranteed by the caller.
                    unsafe { out_epoch.write(epoch) };
                }
                ADMITTED
            }
            Err(reason) => reason as i32,
        }
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn tenure_reason_name(reason: i32) -> *const c_char {
    let name = match u32::try_from(reason).ok().and_then(DenialReason::from_code) {
        None if reason == ADMITTED => c"none",
        None if reason == RouteDenial::Away.code() => c"away",
        None if reason == RouteDenial::Frozen.code() => c"frozen",
        None if reason == RouteDenial::Unknown.code() => c"unknown_shard",
        None if reason == RouteDenial::Migrating.code() => c"migrating",
        None => c"unknown",
        Some(DenialReason::NeverGranted) => c"never_granted",
        Some(DenialReason::Expired) => c"expired",
        Some(DenialReason::Superseded) => c"superseded",
        Some(DenialReason::Draining) => c"draining",
        Some(DenialReason::Clock) => c"clock",
        Some(DenialReason::Poisoned) => c"poisoned",
        Some(DenialReason::Forked) => c"forked",
        Some(DenialReason::Closed) => c"closed",
        Some(DenialReason::Suspended) => c"suspended",
        Some(DenialReason::Restored) => c"restored",
        Some(DenialReason::WatchdogExpired) => c"watchdog_expired",
    };
    name.as_ptr()
}

fn catch_panic<R>(fallback: R, body: impl FnOnce() -> R) -> R {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|payload| {
        // The payload's destructor may panic again.
        std::mem::forget(payload);
        fallback
    })
}

pub(crate) fn verdict_to_c(verdict: Verdict) -> i32 {
    match verdict {
        Verdict::Held => HELD,
        Verdict::Uncertain => UNCERTAIN,
    }
}

fn cell_of(cell: *const GateCell) -> Option<GateRef> {
    // SAFETY: cells come from this library and are never unmapped.
    unsafe { GateRef::from_raw(cell) }
}
