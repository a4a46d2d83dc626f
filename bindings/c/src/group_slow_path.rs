//! Slow paths of the inline functions in `tenure/group_permit.h`, which declares them.

use std::ffi::c_void;
use std::time::Duration;

use tenure::base::{Error, Result};
use tenure::gate::{GroupPermit, RawGroupPermit, Verdict};

use crate::args::UserPointer;
use crate::foreign;
use crate::gate_slow_path::verdict_to_c;
use crate::guard::guard_or_poison;
use crate::host_slot::as_host_callback;
use crate::log::check_may_block;

pub type tenure_write_fn = Option<unsafe extern "C-unwind" fn(user: *mut c_void, verdict: i32)>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_group_finish_at_slow_v2(
    permit: *mut RawGroupPermit,
    offset: u64,
    timeout_ms: u64,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    let permit = unsafe { take_permit(permit) };
    verdict_to_c(guard_permit(permit, Verdict::Uncertain, |permit| {
        if let Err(error) = check_may_block() {
            tracing::error!(%error, "cannot wait for replicas; use finish_at_async");
            return Verdict::Uncertain;
        }
        permit.finish_at(offset, Duration::from_millis(timeout_ms))
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_group_finish_at_async_slow_v2(
    permit: *mut RawGroupPermit,
    offset: u64,
    timeout_ms: u64,
    done: tenure_write_fn,
    user: *mut c_void,
) {
    // SAFETY: guaranteed by the caller.
    let permit = unsafe { take_permit(permit) };
    // Created outside the guard, so that the host gets its verdict even after a panic.
    let delivery = VerdictDelivery::new(done, user);
    guard_permit(permit, (), |permit| match delivery {
        Ok(delivery) => {
            let timeout = Duration::from_millis(timeout_ms);
            permit.finish_at_async(offset, timeout, |verdict| delivery.send(verdict));
        }
        Err(error) => tracing::error!(%error, "cannot finish the write"),
    });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_group_storage_failed_slow_v2(permit: *mut RawGroupPermit) {
    // SAFETY: guaranteed by the caller.
    guard_permit(unsafe { take_permit(permit) }, (), GroupPermit::storage_failed);
}

/// Moves a permit out of the caller's memory, and leaves a released permit in its place. An invalid
/// pointer counts as a released permit.
///
/// # Safety
/// `permit` must be NULL, misaligned, or point to a permit that no other thread uses.
unsafe fn take_permit(permit: *mut RawGroupPermit) -> GroupPermit {
    let is_valid = !permit.is_null() && permit.is_aligned();
    // SAFETY: guaranteed by the caller.
    unsafe { if is_valid { (*permit).take() } else { RawGroupPermit::default().take() } }
}

/// Runs `body`. A panic poisons the permit's node, and yields `fallback`.
fn guard_permit<R>(permit: GroupPermit, fallback: R, body: impl FnOnce(GroupPermit) -> R) -> R {
    let gate = permit.gate();
    let poison = |reason: &str| {
        if let Some(gate) = gate {
            gate.poison_node(reason);
        }
    };
    guard_or_poison(fallback, poison, || body(permit))
}

/// The host's callback for a verdict. Dropping this value runs the callback.
pub(crate) struct VerdictDelivery {
    done: unsafe extern "C-unwind" fn(user: *mut c_void, verdict: i32),
    user: UserPointer,
    verdict: Verdict,
}

impl VerdictDelivery {
    pub(crate) fn new(done: tenure_write_fn, user: *mut c_void) -> Result<VerdictDelivery> {
        let done = done.ok_or_else(|| Error::invalid("done", "is NULL"))?;
        Ok(VerdictDelivery { done, user: UserPointer(user), verdict: Verdict::Uncertain })
    }

    pub(crate) fn send(mut self, verdict: Verdict) {
        self.verdict = verdict;
    }
}

impl Drop for VerdictDelivery {
    fn drop(&mut self) {
        // SAFETY: the host provides the callback.
        let call = || unsafe { (self.done)(self.user.get(), verdict_to_c(self.verdict)) };
        as_host_callback(|| foreign::call("write callback", call));
    }
}
