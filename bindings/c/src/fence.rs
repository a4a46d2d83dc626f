//! Epoch fences: a resource rejects writes whose epoch is below the highest one it has admitted.

use tenure::fence;

use crate::args::{OutParameter, bytes};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard;
use crate::log::install_panic_hook;

const TEXT_MAX: usize = 1024;

/// The highest epoch of a resource, with a checksum. Store it unchanged.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_epoch_record {
    /// Opaque bytes, which are portable between machines.
    pub bytes: [u8; 24],
}

/// Decides whether a transactional resource may accept a write. Read `stored` and store the new
/// record in the same transaction as the write, or under a lock that every writer takes.
///
/// @param stored The last stored record; empty if there is none.
/// @param epoch Epoch of the write, 1 to 2^63 - 1.
/// @param out_record Receives the record to store.
/// @param out_raised Receives true if the record has changed and must be stored. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK if the write may proceed; #TENURE_ERR_FENCED if a higher epoch (`err->token`)
///   was admitted; #TENURE_ERR_DATA_CORRUPT if `stored` is not a valid record.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_admit(
    stored: tenure_bytes,
    epoch: u64,
    out_record: *mut tenure_epoch_record,
    out_raised: *mut bool,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        install_panic_hook();
        let record = OutParameter::required(out_record, "out_record")?;
        let raised = OutParameter::optional(out_raised, "out_raised")?;
        // SAFETY: guaranteed by the caller.
        let stored = unsafe { bytes(stored, "stored", TEXT_MAX)? };
        let admission = fence::admit(stored, epoch)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            record.set(tenure_epoch_record { bytes: admission.record });
            raised.set(admission.raised);
        }
        Ok(())
    })
}

/// Returns the epoch in a record from tenure_epoch_admit().
///
/// @param stored The record. An empty record has epoch 0.
/// @param out_epoch Receives the epoch.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_DATA_CORRUPT if `stored` is not a valid record. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_epoch_read(
    stored: tenure_bytes,
    out_epoch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        install_panic_hook();
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        // SAFETY: guaranteed by the caller.
        let stored = unsafe { bytes(stored, "stored", TEXT_MAX)? };
        let epoch = fence::read(stored)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(epoch) };
        Ok(())
    })
}
