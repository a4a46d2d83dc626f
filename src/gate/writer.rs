//! The writer's side of the gate: enter, check, finish and leave.
//!
//! The functions `try_*` are the *fast path*: the protocol, specialized for the common case. They
//! change nothing if it does not apply. The others cover every mode, clock and write class.
//!
//! A permit is normally counted in its thread's slot. An *untracked* permit (`slot == 0`) is not
//! counted, so a drain does not wait for it.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::cell::{
    DenialReason, FAILED_READ, GateCell, PHASE, PermitCounters, WriteClass, kind, mode,
};
use super::permit::{GateRef, RawPermit, Verdict};
use super::platform::NativePlatform;
use super::protocol::{self, SlotAccess};
use super::{region, threads};

fn slot_access(cell: GateRef, offset: u32, own: bool) -> SlotAccess<'static, NativePlatform> {
    let counters = region::counters(cell, offset);
    if own && region::is_owned(cell, offset) {
        SlotAccess::Own(counters)
    } else {
        SlotAccess::Shared(counters)
    }
}

/// Reads the gate's clock. Returns [`FAILED_READ`] if that fails.
#[inline]
fn now(cell: &GateCell) -> u64 {
    match cell.kind.load(Relaxed) {
        kind::INJECTED => region::injected(cell.injected.load(Relaxed)).unwrap_or(FAILED_READ),
        kind::SHARED => region::boottime(region::clock_address()).unwrap_or(FAILED_READ),
        _ => boottime(cell),
    }
}

/// Like [`now`], for the mode [`mode::BOOTTIME`].
#[inline(always)]
fn boottime(cell: &GateCell) -> u64 {
    region::boottime(cell.clock.load(Relaxed)).unwrap_or_else(failed_read)
}

#[cold]
fn failed_read() -> u64 {
    FAILED_READ
}

/// Returns the epoch under which a client write would be admitted, if the gate is open.
#[inline(always)]
pub(super) fn try_check(cell: GateRef) -> Option<u64> {
    let fields = cell.fields();
    match fields.mode.load(Relaxed) {
        mode::BOOTTIME => protocol::peek(fields, &fields.boottime, || boottime(fields)),
        mode::LOG_ONLY_BOOTTIME => {
            Some(protocol::peek(fields, &fields.boottime, || boottime(fields)).unwrap_or(0))
        }
        mode::DISABLED => Some(0),
        _ => None,
    }
}

/// Admits a client write, if the gate is open or only logs, and this thread has a slot of its own.
#[inline(always)]
pub(super) fn try_enter(cell: GateRef) -> Option<RawPermit> {
    match cell.fields().mode.load(Relaxed) {
        mode::BOOTTIME | mode::LOG_ONLY_BOOTTIME => try_admit(cell),
        mode::DISABLED => Some(RawPermit::uncounted(cell, mode::DISABLED)),
        _ => None,
    }
}

#[inline(always)]
fn try_admit(cell: GateRef) -> Option<RawPermit> {
    let fields = cell.fields();
    let (offset, counters) = region::own_counters(cell, fields.phase.load(Relaxed))?;
    let clock = || boottime(fields);
    match protocol::admit(fields, &fields.boottime, SlotAccess::Own(counters), false, clock) {
        // The two modes differ only for a write without a lease.
        Some(epoch) => Some(RawPermit::counted(cell, epoch, offset, mode::BOOTTIME)),
        None if mode::is_log_only(fields.mode.load(Relaxed)) => Some(pass(cell)),
        None => None,
    }
}

/// Admits a write that only the mode `log-only` allows.
#[inline(always)]
fn pass(cell: GateRef) -> RawPermit {
    cell.fields().passed.fetch_add(1, Relaxed);
    RawPermit::uncounted(cell, mode::LOG_ONLY)
}

/// Releases a permit and returns true, if its verdict is `Held` and this thread has taken it.
#[inline(always)]
pub(super) fn try_finish(permit: &mut RawPermit) -> bool {
    let Some(cell) = permit.cell() else { return false };
    let is_held = match permit.mode {
        mode::BOOTTIME => try_confirm(cell, permit).is_some(),
        mode::DISABLED => cell.fields().mode.load(Relaxed) == mode::DISABLED,
        mode::LOG_ONLY => permit.slot == 0 && mode::is_log_only(cell.fields().mode.load(Relaxed)),
        _ => false,
    };
    if is_held {
        permit.mark_released();
    }
    is_held
}

#[inline(always)]
fn try_confirm(cell: GateRef, permit: &RawPermit) -> Option<()> {
    let (offset, counters) = region::own_counters(cell, permit.slot & PHASE)?;
    if offset != permit.slot {
        return None;
    }
    let fields = cell.fields();
    let margin = protocol::verdict(fields, &fields.boottime, permit.epoch, || boottime(fields))?;
    record_margin(counters, Some(margin));
    // As in `protocol::finish`, the verdict comes first.
    SlotAccess::Own(counters).leave();
    Some(())
}

/// Requests a permit for a write.
///
/// # Errors
/// The reason the write was rejected.
pub(super) fn enter(cell: GateRef, class: WriteClass) -> Result<RawPermit, DenialReason> {
    if cell.is_foreign() {
        tracing::error!(
            "cannot enter the gate: another copy of the library has created it; link Tenure into \
             the process only once"
        );
        return Err(DenialReason::Closed);
    }
    enter_slot(cell, class, threads::thread_index)
}

/// Like [`enter`], but counts the permit in the 1-based slot that `index` returns.
#[inline]
pub(super) fn enter_slot(
    cell: GateRef,
    class: WriteClass,
    index: impl FnOnce() -> u32,
) -> Result<RawPermit, DenialReason> {
    let fields = cell.fields();
    let cell_mode = fields.mode.load(Relaxed);
    match cell_mode {
        mode::WIPED => return Err(DenialReason::Forked),
        mode::SHUT => return Err(reject(fields, class, denial_reason(fields))),
        mode::DISABLED => return Ok(RawPermit::uncounted(cell, mode::DISABLED)),
        _ => {}
    }
    if matches!(class, WriteClass::Replication | WriteClass::Bootstrap) {
        return enter_exempt(cell, class, cell_mode);
    }
    let offset = region::offset_of(index()) + fields.phase.load(Relaxed);
    let needs_memory_fence = fields.needs_memory_fence.load(Relaxed) != 0;
    let (slot, clock) = (slot_access(cell, offset, true), || now(fields));
    if let Some(epoch) = protocol::admit(fields, &fields.boottime, slot, needs_memory_fence, clock)
    {
        return Ok(RawPermit::counted(cell, epoch, offset, cell_mode));
    }
    if mode::is_log_only(cell_mode) {
        return Ok(pass(cell));
    }
    Err(reject(fields, class, denial_reason(fields)))
}

fn enter_exempt(
    cell: GateRef,
    class: WriteClass,
    cell_mode: u32,
) -> Result<RawPermit, DenialReason> {
    let fields = cell.fields();
    let holds_lease = peek(fields).is_some_and(|epoch| epoch != 0);
    if !holds_lease {
        return Ok(RawPermit::uncounted(cell, mode::EXEMPT));
    }
    if mode::is_log_only(cell_mode) {
        fields.passed.fetch_add(1, Relaxed);
        return Ok(RawPermit::uncounted(cell, mode::EXEMPT));
    }
    Err(reject(fields, class, DenialReason::Superseded))
}

fn peek(fields: &GateCell) -> Option<u64> {
    protocol::peek(fields, &fields.boottime, || now(fields))
}

fn reject(fields: &GateCell, class: WriteClass, reason: DenialReason) -> DenialReason {
    if class != WriteClass::Deferrable {
        fields.rejected[reason as usize].fetch_add(1, Relaxed);
    }
    reason
}

/// Determines why the gate is currently closed.
fn denial_reason(fields: &GateCell) -> DenialReason {
    if let Some(reason) = DenialReason::from_code(fields.reason.load(Acquire)) {
        return reason;
    }
    // If the lease is still valid, the deadline passed only because the publisher did not refresh
    // the deadline in time.
    if now(fields) < fields.lease_end.load(Relaxed) {
        DenialReason::Clock
    } else {
        DenialReason::Expired
    }
}

/// Returns the epoch under which a write would be admitted now, or 0 if only an unsafe option
/// admits it. This takes no permit and updates no counter.
///
/// # Errors
/// The reason a write would be rejected.
#[inline(never)]
pub(super) fn check(cell: GateRef) -> Result<u64, DenialReason> {
    let fields = cell.fields();
    let cell_mode = fields.mode.load(Relaxed);
    match cell_mode {
        mode::WIPED => return Err(DenialReason::Forked),
        mode::SHUT => return Err(denial_reason(fields)),
        mode::DISABLED => return Ok(0),
        _ => {}
    }
    if let Some(epoch) = peek(fields) {
        return Ok(epoch);
    }
    if mode::is_log_only(cell_mode) { Ok(0) } else { Err(denial_reason(fields)) }
}

/// Returns the verdict the write would get if it completed now, without releasing the permit.
pub(super) fn precommit(permit: &RawPermit) -> Verdict {
    permit.cell().map_or(Verdict::Uncertain, |cell| compute_verdict(cell.fields(), permit).0)
}

/// Returns the verdict and whether the write was *late*, that is, finished without a provably valid
/// lease. In log-only mode, late writes are also reported as [`Verdict::Held`].
fn compute_verdict(fields: &GateCell, permit: &RawPermit) -> (Verdict, bool) {
    match fields.mode.load(Relaxed) {
        mode::WIPED | mode::SHUT => (Verdict::Uncertain, true),
        mode::DISABLED => (Verdict::Held, false),
        mode::LOG_ONLY | mode::LOG_ONLY_BOOTTIME => {
            (Verdict::Held, permit.slot != 0 && margin(fields, permit).is_none())
        }
        _ if permit.mode == mode::EXEMPT || margin(fields, permit).is_some() => {
            (Verdict::Held, false)
        }
        _ => (Verdict::Uncertain, true),
    }
}

/// Returns the time left to acknowledge the write, or `None` if it must not be acknowledged.
fn margin(fields: &GateCell, permit: &RawPermit) -> Option<u64> {
    if permit.slot == 0 {
        // The write was admitted untracked under an unsafe mode that has since been turned off.
        // Allow the acknowledgement only if the write would be admitted now.
        return peek(fields).map(|_| u64::MAX);
    }
    let margin = protocol::verdict(fields, &fields.boottime, permit.epoch, || now(fields));
    record_margin(region::counters(permit.cell()?, permit.slot), margin);
    margin
}

/// Records the minimum margin. The *margin* is the time that a write had left until its deadline.
/// The counter holds the margin's bitwise complement, so a larger value means a smaller margin.
/// Concurrent updates can lose a sample, which is acceptable for a statistic.
#[inline(always)]
fn record_margin(counters: &PermitCounters, margin: Option<u64>) {
    let recorded = &counters.min_margin_complement;
    if let Some(complement) = margin.map(|m| !m).filter(|c| *c > recorded.load(Relaxed)) {
        recorded.store(complement, Relaxed);
    }
}

/// Releases the permit of a completed write and returns the verdict. An already released permit
/// yields [`Verdict::Uncertain`].
pub(super) fn finish(permit: &mut RawPermit) -> Verdict {
    let Some(cell) = permit.cell() else { return Verdict::Uncertain };
    let fields = cell.fields();
    let (verdict, late) = match permit_slot(cell, permit) {
        Some(slot) => protocol::finish(slot, || compute_verdict(fields, permit)),
        None => compute_verdict(fields, permit),
    };
    if late {
        fields.uncertain.fetch_add(1, Relaxed);
    }
    permit.mark_released();
    verdict
}

/// Releases the permit of an abandoned write, without a verdict.
pub(super) fn leave(permit: &mut RawPermit) {
    if let Some(cell) = permit.cell()
        && let Some(slot) = permit_slot(cell, permit)
    {
        slot.leave();
        // Only the first drop after each poll stores, so the writers keep sharing the cache line.
        if cell.fields().has_dropped.load(Relaxed) == 0 {
            cell.fields().has_dropped.store(1, Relaxed);
        }
    }
    permit.mark_released();
}

/// Returns the permit's counters, or `None` if it is untracked.
fn permit_slot(cell: GateRef, permit: &RawPermit) -> Option<SlotAccess<'static, NativePlatform>> {
    (permit.slot != 0).then(|| {
        let own = cell.is_indexed_here()
            && permit.slot & !PHASE == region::offset_of(threads::thread_index());
        slot_access(cell, permit.slot, own)
    })
}
