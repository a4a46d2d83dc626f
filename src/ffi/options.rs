//! Options of a lock, converted from their C form.

use std::mem::{MaybeUninit, offset_of};

use super::args::{bytes, reserved, sized_in};
use super::types::{TENURE_LOCK_MANUAL, TENURE_LOCK_REENTRANT, tenure_lock_mode, tenure_lock_opts};
use crate::base::{Error, Result};
use crate::node::{LockMode, LockOptions, LockTerms, METADATA_MAX, Renew};

/// Size of the smallest struct that a caller may pass: the whole struct of the first release.
const FIRST_VERSION: usize = offset_of!(tenure_lock_opts, reserved) + size_of::<[u64; 4]>();

/// # Safety
/// As [`lock_terms`].
pub(super) unsafe fn lock_options(given: *const tenure_lock_opts) -> Result<LockOptions> {
    // SAFETY: the caller's promise.
    unsafe { lock_terms(given) }.map(LockOptions::from)
}

/// # Safety
/// `given` must be NULL or a readable struct of the size that it says. It and its metadata must
/// stay as they are for `'a`.
#[inline(always)]
pub(super) unsafe fn lock_terms<'a>(given: *const tenure_lock_opts) -> Result<LockTerms<'a>> {
    if given.is_null() {
        return Ok(LockTerms::default());
    }
    let mut place = MaybeUninit::uninit();
    // SAFETY: the caller's promise.
    let o = unsafe { sized_in(&mut place, given, "opts", FIRST_VERSION)? };
    if o.flags & !(TENURE_LOCK_REENTRANT | TENURE_LOCK_MANUAL) != 0 {
        return Err(unknown_flags(o.flags));
    }
    reserved(
        "opts",
        &[u64::from(o.reserved0), o.reserved[0], o.reserved[1], o.reserved[2], o.reserved[3]],
    )?;
    const EXCLUSIVE: i32 = tenure_lock_mode::Exclusive as i32;
    const SHARED: i32 = tenure_lock_mode::Shared as i32;
    const PERMITS: i32 = tenure_lock_mode::Permits as i32;
    let mode = match o.mode {
        EXCLUSIVE => LockMode::Exclusive,
        SHARED => LockMode::Shared,
        PERMITS => LockMode::Permits { count: o.permits, limit: o.permits_limit },
        other => return Err(unknown_mode(other)),
    };
    // SAFETY: the caller's promise holds for what the struct points to as well.
    let metadata = unsafe { bytes(o.metadata, "opts.metadata", METADATA_MAX)? };
    Ok(LockTerms {
        mode,
        ttl_ms: o.ttl_ms,
        renew: if o.flags & TENURE_LOCK_MANUAL == 0 { Renew::Auto } else { Renew::Manual },
        lock_delay_ms: o.lock_delay_ms,
        owner: u64::from(o.flags & TENURE_LOCK_REENTRANT),
        metadata,
    })
}

#[cold]
fn unknown_flags(flags: u32) -> Error {
    Error::invalid("opts.flags", format_args!("{flags:#x} has unknown bits"))
}

#[cold]
fn unknown_mode(mode: i32) -> Error {
    Error::invalid("opts.mode", format_args!("{mode} is no lock mode"))
}
