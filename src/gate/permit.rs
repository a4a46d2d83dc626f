//! Writer API: [`GateRef`] is a handle to a gate, and a [`Permit`] represents one in-flight write.

#![allow(unsafe_code)]

use std::ptr::NonNull;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::cell::{DenialReason, GateCell, PHASE, WriteClass, mode};
use super::{region, threads, writer};

/// A writer's handle to a gate. It is cheap to copy and never dangles, because gate memory is never
/// unmapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub struct GateRef(NonNull<GateCell>);

// SAFETY: the cell contains only atomics and is never freed.
unsafe impl Send for GateRef {}
// SAFETY: as above.
unsafe impl Sync for GateRef {}

impl GateRef {
    /// # Safety
    /// `cell` must point to the start of a mapping created by `region`, or of a
    /// [`super::SharedGate`].
    pub(super) unsafe fn from_ptr(cell: NonNull<GateCell>) -> GateRef {
        GateRef(cell)
    }

    /// Converts a pointer passed back by the host. Returns `None` for NULL.
    ///
    /// # Safety
    /// `cell` must be NULL or a pointer returned by [`GateRef::as_ptr`] at any earlier time in this
    /// process.
    #[inline]
    pub unsafe fn from_raw(cell: *const GateCell) -> Option<GateRef> {
        NonNull::new(cell.cast_mut()).map(GateRef)
    }

    /// Returns a gate that admits every write, for a server that is configured without Tenure.
    pub fn standalone() -> GateRef {
        region::standalone()
    }

    /// Returns the cell's address, for use from C.
    #[inline]
    pub fn as_ptr(self) -> *const GateCell {
        self.0.as_ptr()
    }

    #[inline(always)]
    pub(super) fn fields(self) -> &'static GateCell {
        // SAFETY: the cell is initialised before any `GateRef` exists and is never unmapped. In a
        // forked child it is zeroed, which is valid for atomics.
        unsafe { &*self.0.as_ptr() }
    }

    /// Returns the number of slots if this is a shared gate, and otherwise 0.
    #[inline(always)]
    pub(super) fn shared_slots(self) -> u32 {
        self.fields().shared_slots.load(Relaxed)
    }

    /// Returns whether this copy of the library assigns the gate's slots to threads.
    #[inline(always)]
    pub(super) fn is_indexed_here(self) -> bool {
        self.fields().library.load(Relaxed) == threads::library()
    }

    /// Returns whether another copy of the library in this process has created the gate.
    pub fn is_foreign(self) -> bool {
        self.fields().library.load(Relaxed) != 0 && !self.is_indexed_here()
    }

    /// Returns the shared gate to which this gate publishes its lease. This method keeps returning
    /// the shared gate after this gate has been shut down.
    pub(super) fn attached(self) -> Option<GateRef> {
        NonNull::new(self.fields().attached.load(Acquire) as usize as *mut GateCell).map(GateRef)
    }

    /// Iterates over the cells in which this gate's writes are counted: its own cell, then the
    /// attached shared gate, if any.
    pub(super) fn with_attached(self) -> impl Iterator<Item = GateRef> {
        std::iter::once(self).chain(self.attached())
    }

    /// Requests a permit for a client write.
    ///
    /// # Errors
    /// The reason the write was rejected.
    #[inline]
    pub fn enter(self) -> Result<Permit, DenialReason> {
        self.try_enter().map_or_else(|| self.enter_class(WriteClass::Client), Ok)
    }

    /// The fast path of [`GateRef::enter`]. `None` does not mean that the gate is closed.
    #[doc(hidden)]
    #[inline(always)]
    pub fn try_enter(self) -> Option<Permit> {
        writer::try_enter(self).map(Permit)
    }

    /// Requests a permit for a write of the given class.
    ///
    /// # Errors
    /// The reason the write was rejected.
    #[inline]
    pub fn enter_class(self, class: WriteClass) -> Result<Permit, DenialReason> {
        writer::enter(self, class).map(Permit)
    }

    /// Returns the epoch under which a write would be admitted now, or 0 if it would be admitted
    /// without a lease. This takes no permit, so a drain does not wait for a write that relies on
    /// this check alone.
    ///
    /// # Errors
    /// The reason a write would be rejected.
    #[inline(always)]
    pub fn check(self) -> Result<u64, DenialReason> {
        match writer::try_check(self) {
            Some(epoch) => Ok(epoch),
            None => writer::check(self),
        }
    }

    /// Checks that the epoch of an incoming record is not below the highest epoch this gate has
    /// seen.
    ///
    /// # Errors
    /// The highest epoch seen, if `epoch` is lower.
    pub fn check_epoch(self, epoch: u64) -> Result<(), u64> {
        let seen = self.fields().epoch_seen.load(Acquire);
        if epoch >= seen { Ok(()) } else { Err(seen) }
    }
}

/// Whether a completed write may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a write may be acknowledged only if the verdict is `Held`"]
pub enum Verdict {
    /// The write completed while the lease was provably valid. Acknowledge it.
    Held,
    /// The lease may have been lost before the write completed. Do not acknowledge it. The next
    /// primary may or may not keep the write.
    Uncertain,
}

/// The state of a permit. All zeros is a released permit.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawPermit {
    cell: *const GateCell,
    /// The epoch to store with the write, or 0 if it was admitted without a lease.
    pub epoch: u64,
    /// Byte offset, within the gate's memory, of the counters that track this permit. 0 means that
    /// the permit is untracked, so a drain does not wait for it.
    pub slot: u32,
    /// The [`mode`] in which the permit was issued, or 0 after it is released.
    pub mode: u32,
}

/// An already released permit.
impl Default for RawPermit {
    #[inline]
    fn default() -> RawPermit {
        RawPermit { cell: std::ptr::null(), epoch: 0, slot: 0, mode: mode::WIPED }
    }
}

impl RawPermit {
    #[inline]
    pub(super) fn counted(cell: GateRef, epoch: u64, slot: u32, mode: u32) -> RawPermit {
        RawPermit { cell: cell.as_ptr(), epoch, slot, mode }
    }

    /// Creates a permit for a write admitted without a lease check. Its epoch is 0 because the
    /// published epoch may be stale, and replicas would reject a record stamped with a stale epoch.
    #[inline]
    pub(super) fn uncounted(cell: GateRef, mode: u32) -> RawPermit {
        RawPermit { cell: cell.as_ptr(), epoch: 0, slot: 0, mode }
    }

    #[inline]
    pub(super) fn mark_released(&mut self) {
        self.mode = mode::WIPED;
        self.slot = 0;
    }

    #[inline]
    pub(super) fn cell(&self) -> Option<GateRef> {
        if self.mode == mode::WIPED {
            None
        } else {
            NonNull::new(self.cell.cast_mut()).map(GateRef)
        }
    }
}

/// Permission to write. It counts as an in-flight write until it is finished or dropped. It may be
/// finished on another thread, at slightly higher cost. The default permit has been released.
#[derive(Debug, Default)]
#[must_use = "a permit is counted as a write in flight until it is finished or dropped"]
pub struct Permit(pub(super) RawPermit);

// SAFETY: the cell is never freed, and finishing on another thread uses an atomic increment.
unsafe impl Send for Permit {}

impl Permit {
    /// Marks a permit that was inherited across a fork as released, without counting the release.
    /// The parent process still releases the permit. In a [`super::SharedGate`], both processes use
    /// the same counters, so a second release would make the in-flight count too low. A drain could
    /// then miss another write.
    pub fn disown(&mut self) {
        self.0.mark_released();
    }

    /// Returns the epoch to store with the write. It is 0 if the write was admitted without a
    /// lease: under an unsafe option, or as a replicated write.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// Returns the gate that issued the permit.
    #[inline]
    pub fn gate(&self) -> Option<GateRef> {
        self.0.cell()
    }

    /// Returns the set of counters in which the permit is counted.
    pub(crate) fn phase(&self) -> u32 {
        self.0.slot & PHASE
    }

    /// Returns the verdict the write would get if it completed now. Call this immediately before
    /// the write's first irreversible step. Do not call it before later steps: aborting there would
    /// leave a partial write.
    pub fn precommit(&self) -> Verdict {
        writer::precommit(&self.0)
    }

    /// Releases the permit and returns the verdict. Call this after the write is complete (written,
    /// synced or replicated, according to the host's durability guarantee) and before acknowledging
    /// it.
    #[inline]
    pub fn finish(mut self) -> Verdict {
        if self.try_finish() { Verdict::Held } else { writer::finish(&mut self.0) }
    }

    /// The fast path of [`Permit::finish`]. Returns whether it has released the permit as `Held`.
    #[doc(hidden)]
    #[inline(always)]
    pub fn try_finish(&mut self) -> bool {
        writer::try_finish(&mut self.0)
    }

    /// Returns a view that can check the lease, but cannot release the permit.
    #[doc(hidden)]
    #[inline]
    pub fn view(&self) -> PermitView {
        PermitView(self.0)
    }
}

impl Drop for Permit {
    #[inline]
    fn drop(&mut self) {
        if self.0.slot != 0 {
            writer::leave(&mut self.0);
        }
    }
}

/// What the borrower of a [`Permit`] sees of it. The default is the view of a released permit.
#[derive(Clone, Copy, Debug, Default)]
pub struct PermitView(RawPermit);

impl PermitView {
    /// See [`Permit::epoch`].
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// See [`Permit::gate`].
    #[inline]
    pub fn gate(&self) -> Option<GateRef> {
        self.0.cell()
    }

    /// Checks that the permit's lease is still valid.
    ///
    /// # Errors
    /// Why it is not.
    pub fn check(&self) -> Result<(), DenialReason> {
        let gate = self.gate().ok_or(DenialReason::Closed)?;
        match writer::precommit(&self.0) {
            Verdict::Held => Ok(()),
            // If the gate is open now, it has reopened under another epoch.
            Verdict::Uncertain => gate.check().and(Err(DenialReason::Expired)),
        }
    }
}
