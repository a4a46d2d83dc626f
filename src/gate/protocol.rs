//! Lock-free synchronization between writers and the publisher.
//!
//! A *drain* stops admission and waits until the counters show no write in flight.
//!
//! A drain must not miss an admitted write, and a write must not be confirmed (allowed to be
//! acknowledged) against another epoch's deadline. Four ordering rules ensure this without a lock
//! on the write path:
//!
//! - `admit` increments its counter *before* it reads the deadline. A drain clears the deadline
//!   *before* it reads the counters. As in Dekker's algorithm, at least one side sees the other's
//!   store. The drain issues membarrier(2) between its two steps, so writers need only a compiler
//!   barrier. Where membarrier(2) is unavailable, or the writer is in another process, both sides
//!   use a full fence.
//! - The publisher clears the old deadlines, stores the epoch, then stores the new deadlines.
//!   Writers read in the opposite order: deadline, then epoch. The deadline thus never belongs to a
//!   later epoch, so no write is admitted or confirmed under an epoch that has been drained.
//! - `finish` computes the verdict *before* it counts the write as finished, so no write is
//!   confirmed after a drain completes.
//! - `grace` is an RCU-style grace period: it waits for existing permits without stopping
//!   admission. Each thread has two sets of counters, called *phases*. `grace` waits for each phase
//!   in turn to empty. New permits are meanwhile counted in the other phase, so they cannot starve
//!   `grace`.
//!
//! `tests::model` checks these rules under every interleaving.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::cell::{DeadlineWindow, GateCell, NEVER, PHASE, PermitCounters};
use super::platform::{AtomicWord, Platform};

/// How the current thread may update a set of counters.
pub(super) enum SlotAccess<'a, P: Platform> {
    /// Owned by this thread, so a plain load and store is enough.
    Own(&'a PermitCounters<P>),
    /// Used by other threads too, so updates need an atomic read-modify-write.
    Shared(&'a PermitCounters<P>),
}

impl<P: Platform> Clone for SlotAccess<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<P: Platform> Copy for SlotAccess<'_, P> {}

impl<P: Platform> SlotAccess<'_, P> {
    #[inline(always)]
    pub(super) fn enter(self) {
        match self {
            SlotAccess::Own(s) => s.entered.store(s.entered.load(Relaxed).wrapping_add(1), Relaxed),
            SlotAccess::Shared(s) => {
                s.entered.fetch_add(1, Relaxed);
            }
        }
    }

    /// Rolls back `enter`. It decrements `entered` instead of incrementing `left`, so that a
    /// rejected write does not count as an issued permit.
    #[inline(always)]
    fn undo(self) {
        match self {
            SlotAccess::Own(s) => s.entered.store(s.entered.load(Relaxed).wrapping_sub(1), Release),
            SlotAccess::Shared(s) => {
                s.entered.fetch_sub(1, Release);
            }
        }
    }

    #[inline(always)]
    pub(super) fn leave(self) {
        match self {
            SlotAccess::Own(s) => s.left.store(s.left.load(Relaxed).wrapping_add(1), Release),
            SlotAccess::Shared(s) => {
                s.left_remote.fetch_add(1, Release);
            }
        }
    }
}

#[inline(always)]
fn margin_until<P: Platform>(window: &DeadlineWindow<P>, deadline: u64, now: u64) -> Option<u64> {
    // An expired deadline wraps to a huge margin, and so does `NEVER`. See `DeadlineWindow`.
    let margin = deadline.wrapping_sub(now);
    (margin < window.limit.load(Relaxed)).then_some(margin)
}

/// Tries to admit a write and returns its epoch. On rejection, returns `None` and restores the
/// counters.
#[inline(always)]
pub(super) fn admit<P: Platform>(
    cell: &GateCell<P>,
    window: &DeadlineWindow<P>,
    slot: SlotAccess<'_, P>,
    needs_memory_fence: bool,
    clock: impl FnOnce() -> u64,
) -> Option<u64> {
    slot.enter();
    // The increment must be ordered before the deadline load, or a drain could miss this write.
    if needs_memory_fence {
        P::full_fence();
    } else {
        P::light_barrier();
    }
    let epoch = peek(cell, window, clock);
    if epoch.is_none() {
        slot.undo();
    }
    epoch
}

/// Returns the epoch under which a write would be admitted now, without taking a permit.
#[inline(always)]
pub(super) fn peek<P: Platform>(
    cell: &GateCell<P>,
    window: &DeadlineWindow<P>,
    clock: impl FnOnce() -> u64,
) -> Option<u64> {
    // Load the deadline first, or a drained epoch could be paired with its successor's deadline.
    let soft = window.soft.load(Acquire);
    let epoch = cell.epoch.load(Acquire);
    margin_until(window, soft, clock()).map(|_| epoch)
}

/// Returns the time left to acknowledge a write admitted under `epoch`, or `None` if the deadline
/// has passed or the epoch has changed.
#[inline(always)]
pub(super) fn verdict<P: Platform>(
    cell: &GateCell<P>,
    window: &DeadlineWindow<P>,
    epoch: u64,
    clock: impl FnOnce() -> u64,
) -> Option<u64> {
    // Load the deadline first. If it belongs to a newer epoch, the next load is guaranteed to see
    // that newer epoch too.
    let last = window.last.load(Acquire);
    if cell.epoch.load(Acquire) != epoch {
        return None;
    }
    margin_until(window, last, clock())
}

/// Computes the verdict, then counts the write as finished. In the opposite order, a drain could
/// complete before the verdict.
#[inline(always)]
pub(super) fn finish<P: Platform, V>(
    slot: SlotAccess<'_, P>,
    compute_verdict: impl FnOnce() -> V,
) -> V {
    let verdict = compute_verdict();
    slot.leave();
    verdict
}

/// Returns the number of unfinished permits in `counters`.
#[inline]
pub(super) fn in_flight<P: Platform>(counters: &PermitCounters<P>) -> u64 {
    // Load `entered` last. Every permit that is counted in `left` or `left_remote` is then also
    // included in `entered`, so the difference never undercounts.
    let left = counters.left.load(Acquire).wrapping_add(counters.left_remote.load(Acquire));
    counters.entered.load(Acquire).wrapping_sub(left)
}

/// Releases all permits in `counters`. Their holder must have exited.
pub(super) fn reap<P: Platform>(counters: &PermitCounters<P>) {
    // Two threads may reap at once. A store is idempotent, whereas adding the number of unfinished
    // permits could release them twice.
    counters.left_remote.store(counters.entered.load(Acquire), Release);
}

/// Waits for all permits that are outstanding at the time of the call. `wait_idle` must block until
/// the given phase has no permits in flight. Calls for the same gate must not overlap.
///
/// If `wait_idle` fails, the counters stay consistent and a retry waits for the same permits.
pub(super) fn grace<P: Platform, E>(
    cell: &GateCell<P>,
    barrier: impl Fn() -> Result<(), E>,
    mut wait_idle: impl FnMut(u32) -> Result<(), E>,
) -> Result<(), E> {
    let previous = cell.phase.load(Relaxed);
    let next = previous ^ PHASE;
    // Make the increments of all outstanding permits visible to this thread.
    barrier()?;
    // The inactive phase, `next`, may not be empty. A slow writer may have selected `next` just
    // before an earlier grace period flipped the phase. That writer then counted its permit in
    // `next` after the flip.
    wait_idle(next)?;
    cell.phase.store(next, Relaxed);
    // Make the flip visible to all writers, so that no new permit is counted in the old phase.
    barrier()?;
    wait_idle(previous)
}

/// Publisher side: stops admission, but allows in-flight writes to finish. After the process-wide
/// `barrier` returns, [`in_flight`] includes every admitted write.
pub(super) fn begin_drain<P: Platform, R>(cell: &GateCell<P>, barrier: impl FnOnce() -> R) -> R {
    cell.boottime.soft.store(NEVER, Relaxed);
    barrier()
}

/// Publisher side: clears all deadlines, so no write is admitted or confirmed.
pub(super) fn retract<P: Platform>(cell: &GateCell<P>) {
    cell.boottime.soft.store(NEVER, Relaxed);
    cell.boottime.last.store(NEVER, Relaxed);
    P::full_fence();
}

/// Publisher side: clears the old deadlines, stores `epoch`, then calls `extend` to store the new
/// deadlines. The gate must be entitled to write under `epoch`, because a writer that has just read
/// an old deadline is admitted under it.
pub(super) fn publish<P: Platform>(cell: &GateCell<P>, epoch: u64, extend: impl FnOnce()) {
    retract(cell);
    cell.epoch.store(epoch, Release);
    extend();
}

/// Publisher side: stores the deadlines for the current epoch.
pub(super) fn extend<P: Platform>(window: &DeadlineWindow<P>, soft: u64, last: u64) {
    // Store `soft` last, so that a writer that sees the new admission deadline also sees the new
    // completion deadline.
    window.last.store(last, Release);
    window.soft.store(soft, Release);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::cell::FAILED_READ;

    #[test]
    fn failed_clock_read_meets_no_deadline() {
        let window: DeadlineWindow =
            DeadlineWindow { soft: 0.into(), limit: (1 << 40).into(), last: 0.into() };
        for deadline in [0, 1 << 40, NEVER] {
            assert_eq!(margin_until(&window, deadline, FAILED_READ), None);
        }
    }
}
