//! [`SharedGate`]: a gate's write path for writers in other processes.
//!
//! # Problem
//! Servers such as PostgreSQL run one process per worker. Only one process, the *owner*, can hold
//! the lease. Copying the lease's deadline to shared memory is not enough: a drain would not see
//! the workers' writes, so those writes could be acknowledged after the lease has been released.
//!
//! # Algorithm
//! A shared gate is a second cell in shared memory, followed by one slot of permit counters per
//! worker. The owner's [`Publisher`] stores every epoch and deadline in both cells. Drains, grace
//! periods and statistics read the slots of both cells. Workers run the protocol of the `protocol`
//! module, and need no thread of their own.
//!
//! # Why it is safe
//! - Workers read the clock themselves. If the owner dies or is paused, the deadline passes within
//!   one refresh window (`gate.refresh_window_ms`), and before the lease expires.
//! - The owner's membarrier(2) call affects only the threads of its own process, so workers issue a
//!   full fence between counting a permit and reading the deadline. `tests::model` checks this
//!   variant too.
//! - A shared gate has at most one owner. Another process can become the owner only after the
//!   current owner has shut its gate down or exited. The new owner clears the old deadlines at
//!   once, and stores its own epoch when it may write.
//! - A dead worker acknowledges nothing, so [`SharedGate::reap`] may release its permits.

#![allow(unsafe_code)]

use std::ptr::NonNull;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use super::cell::{
    CounterSlot, DenialReason, GateCell, PHASE, SLOTS_OFFSET, WriteClass, kind, mode,
};
use super::event::GateEvent;
use super::permit::{GateRef, Permit};
use super::publisher::Publisher;
use super::{protocol, region, stats, writer};
use crate::base::{Error, Moment, Result, Status, platform, process};

/// Maximum number of slots of a [`SharedGate`].
pub const SHARED_SLOTS_MAX: u32 = 1 << 20;

/// A handle to a gate in memory that several processes share. The shared gate rejects writes until
/// an owner publishes a lease in that memory; see [`crate::node::Gate::share`].
///
/// Each worker process uses its own *slot*, from any number of threads. All processes must be in
/// the same PID and time namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedGate(GateRef);

impl SharedGate {
    /// Returns the size in bytes of a shared gate with `slots` slots.
    pub const fn size(slots: u32) -> usize {
        SLOTS_OFFSET + slots as usize * size_of::<CounterSlot>()
    }

    /// Creates a shared gate in a new mapping, which forked children inherit. The mapping lasts
    /// until the process exits.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] unless `slots` is from 1 to [`SHARED_SLOTS_MAX`];
    /// [`Status::Io`] if the memory cannot be mapped.
    pub fn map(slots: u32) -> Result<SharedGate> {
        check_slot_count(slots)?;
        let (access, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_ANONYMOUS);
        // SAFETY: this creates a new anonymous mapping and affects no existing memory.
        let memory =
            unsafe { libc::mmap(std::ptr::null_mut(), Self::size(slots), access, flags, -1, 0) };
        if memory == libc::MAP_FAILED {
            return Err(Error::io("cannot map the shared gate", &std::io::Error::last_os_error()));
        }
        // SAFETY: the mapping is large enough, unused, and never unmapped.
        unsafe { SharedGate::init(memory.cast(), slots) }
    }

    /// Creates a shared gate in the host's memory.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `memory` is null or not aligned to 64 bytes, or if `slots` is
    /// not from 1 to [`SHARED_SLOTS_MAX`].
    ///
    /// # Safety
    /// `memory` must be writable for [`SharedGate::size`] bytes, and no process may be using it. It
    /// must stay mapped while a process uses the handle or its permits. The owner must keep the
    /// memory mapped until the owner exits.
    pub unsafe fn init(memory: *mut u8, slots: u32) -> Result<SharedGate> {
        check_slot_count(slots)?;
        let address = cell_address(memory)?;
        let cell: GateCell = GateCell::new();
        cell.mode.store(mode::GENERAL, Relaxed);
        cell.kind.store(kind::SHARED, Relaxed);
        cell.needs_memory_fence.store(1, Relaxed);
        cell.shared_slots.store(slots, Relaxed);
        // Resolve the vDSO clock now, so that workers need not call the dynamic loader after a
        // fork.
        region::clock_address();
        process::watch_forks();
        // SAFETY: guaranteed by the caller. Zeroed slots are valid.
        unsafe {
            memory.write_bytes(0, Self::size(slots));
            address.write(cell);
            Ok(SharedGate(GateRef::from_ptr(address)))
        }
    }

    /// Returns the shared gate that this or another process has created in `memory`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `memory` is null, misaligned, or not a shared gate.
    ///
    /// # Safety
    /// `memory` must be null or readable for the size of a [`GateCell`]. If it holds a shared gate,
    /// it must stay mapped as for [`SharedGate::init`].
    #[inline]
    pub unsafe fn from_raw(memory: *mut u8) -> Result<SharedGate> {
        // SAFETY: guaranteed by the caller. The handle is returned only if the cell is initialized.
        let cell = unsafe { GateRef::from_ptr(cell_address(memory)?) };
        if cell.fields().kind.load(Relaxed) != kind::SHARED || cell.shared_slots() == 0 {
            return Err(Error::invalid("memory", "is not an initialized shared gate"));
        }
        Ok(SharedGate(cell))
    }

    /// Returns the memory's address, for use from C.
    pub fn as_ptr(self) -> *const GateCell {
        self.0.as_ptr()
    }

    /// Returns the number of slots.
    pub fn slots(self) -> u32 {
        self.0.shared_slots()
    }

    /// Checks that `slot` exists.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`].
    pub fn check_slot(self, slot: u32) -> Result<()> {
        if slot < self.slots() {
            return Ok(());
        }
        let last = self.slots() - 1;
        Err(Error::invalid("slot", format_args!("{slot} is not in the range 0 to {last}")))
    }

    /// Requests a permit for a client write, and counts it in `slot`. The permit must be released
    /// by this process, not by a forked child; see [`Permit::disown`].
    ///
    /// # Errors
    /// The reason the write was rejected; [`DenialReason::Closed`] if `slot` does not exist.
    #[inline]
    pub fn enter(self, slot: u32) -> std::result::Result<Permit, DenialReason> {
        if slot >= self.slots() {
            return Err(DenialReason::Closed);
        }
        writer::enter_slot(self.0, WriteClass::Client, || slot + 1).map(Permit)
    }

    /// See [`GateRef::check`].
    ///
    /// # Errors
    /// The reason a write would be rejected.
    pub fn check(self) -> std::result::Result<u64, DenialReason> {
        self.0.check()
    }

    /// Releases the permits of a worker that has exited, so that drains no longer wait for them.
    /// Call this method before the slot is reused. Never call it for the slot of a live worker: a
    /// drain could then miss that worker's writes.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `slot` does not exist.
    pub fn reap(self, slot: u32) -> Result<()> {
        self.check_slot(slot)?;
        for phase in [0, PHASE] {
            protocol::reap(region::counters(self.0, region::offset_of(slot + 1) + phase));
        }
        Ok(())
    }

    /// Makes this process the owner, unless the previous owner may still be publishing.
    fn claim(self) -> Result<()> {
        let namespace = platform::pid_namespace() << 32;
        let is_free = |owner: u64| {
            owner == 0 || owner >> 32 == namespace >> 32 && process::has_exited(owner as u32)
        };
        let claim = |owner| is_free(owner).then_some(namespace | u64::from(std::process::id()));
        self.0.fields().owner.fetch_update(AcqRel, Acquire, claim).map(drop).map_err(|owner| {
            let message = format!(
                "cannot share the gate: process {} owns the shared gate; call close() on the \
                 gate in that process, or wait until it has exited",
                owner as u32
            );
            Error::new(Status::Busy, message)
        })
    }
}

fn check_slot_count(slots: u32) -> Result<()> {
    if (1..=SHARED_SLOTS_MAX).contains(&slots) {
        return Ok(());
    }
    Err(Error::invalid(
        "slots",
        format_args!("{slots} is not in the range 1 to {SHARED_SLOTS_MAX}"),
    ))
}

fn cell_address(memory: *mut u8) -> Result<NonNull<GateCell>> {
    match NonNull::new(memory.cast::<GateCell>()) {
        None => Err(Error::invalid("memory", "is NULL")),
        Some(address) if address.is_aligned() => Ok(address),
        Some(_) => Err(Error::invalid("memory", "is not aligned to 64 bytes")),
    }
}

impl Publisher {
    /// Becomes the owner of `shared`, and publishes the lease there until this gate is shut down.
    ///
    /// # Errors
    /// See [`crate::node::Gate::share`].
    pub fn share(
        &mut self,
        shared: SharedGate,
        now: Moment,
        events: &mut Vec<GateEvent>,
    ) -> Result<()> {
        self.check_alive()?;
        if self.injected {
            let message = "cannot share the gate: other processes cannot read a virtual clock";
            return Err(Error::new(Status::Unsupported, message));
        }
        if self.owns_shared {
            return Err(Error::new(Status::Misuse, "cannot share the gate: it is already shared"));
        }
        shared.claim()?;
        let (own, theirs) = (self.cell.fields(), shared.0.fields());
        if self.lease.is_some() || self.start_open {
            protocol::publish(theirs, own.epoch.load(Relaxed), || {});
        } else {
            protocol::retract(theirs);
        }
        theirs.boottime.limit.store(own.boottime.limit.load(Relaxed), Relaxed);
        theirs.reason.store(own.reason.load(Relaxed), Release);
        own.attached.store(shared.as_ptr() as u64, Release);
        self.owns_shared = true;
        // The shared gate's counters include rejections under earlier owners. Do not report those
        // as new.
        self.reported_rejections = stats::rejections(self.cell);
        self.publish_mode();
        self.refresh(now, events);
        Ok(())
    }

    /// Gives up ownership of the shared gate, so that another gate can become its owner. This gate
    /// keeps reading the workers' slots, because it must not release the lease while their writes
    /// are in flight.
    pub(super) fn release_shared(&mut self) {
        if let Some(shared) = self.owned_shared() {
            self.owns_shared = false;
            shared.fields().owner.store(0, Release);
        }
    }
}
