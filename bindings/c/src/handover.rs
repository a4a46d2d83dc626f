//! Campaigns for a gate's lease in which the host accepts or declines each grant.
//!
//! A lease does not prove that its holder has the data. If your failover is managed outside Tenure,
//! compare the local data with the lease's handover record. The record is up to
//! #TENURE_HANDOVER_RECORD_MAX bytes, such as a timeline ID, stored by the last holder that
//! accepted a grant. It outlives every grant and is opaque to the library.
//!
//! These functions work on a Tenure cluster, a single node and etcd. Call tenure_gate_campaign()
//! first, or the other functions, except tenure_gate_record(), return #TENURE_ERR_MISUSE.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::{Error, Status};
use tenure::node::{HANDOVER_RECORD_MAX, METADATA_MAX};

use crate::args::{OutParameter, bytes};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::gate::{GateObject, tenure_gate};
use crate::guard::{guard_blocking, guard_on};
use crate::owned::TextOut;
use crate::session::key_from_c;

/// Maximum length of a handover record, in bytes.
pub const TENURE_HANDOVER_RECORD_MAX: usize = 256;

const _: () = assert!(TENURE_HANDOVER_RECORD_MAX == HANDOVER_RECORD_MAX);

/// Like tenure_gate_hold(), but a grant does not open the gate. Receive the grant with
/// tenure_gate_wait_for_grant(), then accept or decline it. Every candidate for the lease must use
/// this function: a lease with a handover record rejects tenure_gate_hold().
///
/// @param gate Gate handle.
/// @param key Lease key, 1 to 1024 bytes.
/// @param ttl_ms Lease TTL in ms, from 100 to the setting `session_ttl_ms`.
/// @param metadata Published in #tenure_gate_status; at most 1024 bytes, and empty on etcd.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSUPPORTED on a lock service other than etcd. Otherwise #TENURE_OK or an
///   error of tenure_gate_hold().
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_campaign(
    gate: tenure_gate,
    key: tenure_bytes,
    ttl_ms: u64,
    metadata: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: guaranteed by the caller.
        let (key, metadata) =
            unsafe { (key_from_c(key)?, bytes(metadata, "metadata", METADATA_MAX)?) };
        g.0.campaign(key, Duration::from_millis(ttl_ms), metadata)
    })
}

/// Waits until a grant is pending. The same grant is returned until it is accepted, declined or
/// lost. The lease is renewed meanwhile, so the host has time to prepare before it accepts. For
/// example, the host can replay its log up to the position in the handover record.
///
/// @param gate Gate handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_epoch Receives the grant's fencing token, which becomes the gate's epoch.
/// @param out_text Receives the lease's NUL-terminated handover record. Free it with tenure_free().
///   May be NULL.
/// @param out_len Receives the length of the record in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_wait_for_grant(
    gate: tenure_gate,
    timeout_ms: u64,
    out_epoch: *mut u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        let out_epoch = OutParameter::required(out_epoch, "out_epoch")?;
        let out_record = TextOut::optional(out_text, out_len)?;
        let grant = g.0.wait_for_grant(Duration::from_millis(timeout_ms))?;
        let grant = grant.ok_or_else(|| Error::new(Status::Timeout, "no grant is pending"))?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            if let Some(out_record) = out_record {
                out_record.put(&grant.record)?;
            }
            out_epoch.set(grant.epoch);
        }
        Ok(())
    })
}

/// Accepts a pending grant: stores the new handover record, then opens the gate. After an error the
/// gate stays closed, and the grant stays pending unless it was lost. The record may have been
/// stored nevertheless.
///
/// @param gate Gate handle.
/// @param epoch Epoch of the grant.
/// @param record The new record. An empty value deletes the stored record.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the grant was lost; #TENURE_ERR_FENCED if the gate has seen a
///   higher epoch; #TENURE_ERR_MISUSE if the grant was already accepted. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_accept(
    gate: tenure_gate,
    epoch: u64,
    record: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: guaranteed by the caller.
        g.0.accept(epoch, unsafe { bytes(record, "record", HANDOVER_RECORD_MAX) }?)
    })
}

/// Declines a pending grant, and releases the lease without changing its record. The gate campaigns
/// again after a third of the TTL. Does nothing if the grant was lost.
///
/// @param gate Gate handle.
/// @param epoch Epoch of the grant.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the grant was accepted. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_decline(gate: tenure_gate, epoch: u64, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.decline(epoch))
}

/// Returns a lease's handover record, which is empty if no holder has stored one. Linearizable. The
/// call needs no campaign, so a replica can check whether it has the data to be promoted.
///
/// @param gate Gate handle.
/// @param key Lease key, 1 to 1024 bytes; `{NULL, 0}` for that of tenure_gate_campaign().
/// @param out_text Receives the NUL-terminated record. Free it with tenure_free().
/// @param out_len Receives the length of the record in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSUPPORTED on a lock service other than etcd. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_record(
    gate: tenure_gate,
    key: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            let record =
                if key.is_omitted() { g.0.record()? } else { g.0.record_of(key_from_c(key)?)? };
            out.put(&record)
        }
    })
}

/// Replaces the handover record while this gate holds the lease. In a planned handover, call it
/// between tenure_gate_drain() and tenure_gate_resign() to pass the final log position to the
/// successor.
///
/// If an update times out and the record is then deleted, the delayed update can still restore
/// the record between tenure_gate_close() and the release of the lease.
///
/// @param gate Gate handle.
/// @param epoch Epoch of the grant.
/// @param record The new record. An empty value deletes the stored record.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the grant was lost. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_set_record(
    gate: tenure_gate,
    epoch: u64,
    record: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: guaranteed by the caller.
        g.0.set_record(epoch, unsafe { bytes(record, "record", HANDOVER_RECORD_MAX) }?)
    })
}

/// Deposes the lease's holder, unless that is this node. Use it when a failover manager has
/// promoted this server while the old primary is still healthy. The lease passes to the next
/// candidate only after the holder's gate has closed or the lease has expired. The deposed holder
/// then campaigns again.
///
/// @param gate Gate handle.
/// @param record The handover record that the host read with tenure_gate_record() before it decided
///   to preempt. The call does nothing if the record has changed, because a newer primary may then
///   hold the lease.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_FORBIDDEN if a client lacks the `revoke` permission. Otherwise #TENURE_OK or
///   a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_preempt(
    gate: tenure_gate,
    record: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: guaranteed by the caller.
        g.0.preempt(unsafe { bytes(record, "record", HANDOVER_RECORD_MAX) }?)
    })
}
