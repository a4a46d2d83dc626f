//! Gate memory: one private mapping per gate, zeroed in forked children and never unmapped.
//!
//! A mapping starts with the cell, which is followed by one slot of permit counters per thread.
//! Threads beyond the first [`SLOTS`] share extra slots, called stripes. An all-zero cell rejects
//! every write.
//!
//! A child must not inherit an open gate. MADV_WIPEONFORK (Linux 4.14) zeroes the mapping after
//! both fork(2) and clone(2). Older kernels lack that flag, and some emulated kernels accept but
//! ignore it. So a `pthread_atfork` handler also zeroes every cell before fork(2) returns in the
//! child.

#![allow(unsafe_code)]

use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::atomic::{
    AtomicBool, AtomicPtr, AtomicU32,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, OnceLock, Weak};

use super::cell::{
    CounterSlot, GateCell, PHASE, PermitCounters, SLOTS, SLOTS_OFFSET, STRIPES, mode,
};
use super::group::ReplicaWaiter;
use super::permit::GateRef;
use super::threads;
use crate::base::platform::{self, ClockFn};
use crate::base::{Clock, Error, Result};

/// Size of a gate's mapping. Only pages that have been touched use memory: one page for the cell,
/// and one page per 32 threads.
pub(super) const BYTES: usize = SLOTS_OFFSET + (SLOTS + STRIPES) * size_of::<CounterSlot>();

/// Maps a new gate. It is never unmapped, so a stale pointer safely reads a closed gate.
pub(super) fn map() -> Result<GateRef> {
    // SAFETY: this creates a new anonymous mapping and affects no existing memory.
    let base = unsafe {
        libc::mmap(
            std::ptr::null_mut(),
            BYTES,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
            -1,
            0,
        )
    };
    if base == libc::MAP_FAILED {
        return Err(Error::io("cannot map the gate's memory", &std::io::Error::last_os_error()));
    }
    // SAFETY: the range is exactly the new mapping, and an all-zero cell is valid.
    let wiped = unsafe { platform::wipe_on_fork(base, BYTES) };
    if !wiped {
        UNWIPED.store(true, Relaxed);
    }
    // Either wipe mechanism is enough. Fail only if both are unavailable.
    if let Err(cause) = watch_forks()
        && !wiped
    {
        // SAFETY: no other reference to the mapping exists yet.
        unsafe { libc::munmap(base, BYTES) };
        return Err(Error::io("cannot register the gate's fork handler", &cause));
    }
    let cell = base.cast::<GateCell>();
    // SAFETY: the mapping is page-aligned, writable and large enough. Zeroed slots are valid.
    unsafe { cell.write(GateCell::new()) };
    // SAFETY: the cell has just been initialised.
    unsafe { &*cell }.library.store(threads::library(), Relaxed);
    register(cell);
    // SAFETY: the pointer is non-null, and the cell is initialised and never unmapped.
    Ok(unsafe { GateRef::from_ptr(NonNull::new_unchecked(cell)) })
}

#[cfg(test)]
impl GateRef {
    /// Gives the pages of a gate that has been shut down back to the kernel, for a simulator that
    /// creates millions of gates. The gate then reads as it does in a forked child.
    pub(crate) fn free_pages(self) {
        // SAFETY: the range is the gate's own mapping, which stays mapped. A zeroed gate is valid.
        unsafe { libc::madvise(self.as_ptr().cast_mut().cast(), BYTES, libc::MADV_DONTNEED) };
    }
}

/// Returns a disabled gate that belongs to no node, and that a fork does not close.
pub(super) fn standalone() -> GateRef {
    #[repr(C, align(64))]
    struct Memory([AtomicU32; BYTES / 4]);
    static MEMORY: Memory = Memory([const { AtomicU32::new(0) }; BYTES / 4]);

    // SAFETY: the memory has the size and the alignment of a gate, and a zeroed gate is valid.
    let gate = unsafe { GateRef::from_ptr(NonNull::from(&MEMORY).cast()) };
    gate.fields().mode.store(mode::DISABLED, Relaxed);
    gate
}

/// Node of the lock-free, insert-only list of all gates in this process.
struct GateListNode {
    cell: *mut GateCell,
    next: *mut GateListNode,
    waiter: OnceLock<Weak<dyn ReplicaWaiter>>,
}

/// Returns the place that holds a gate's [`ReplicaWaiter`]. Returns `None` in a forked child, where
/// another thread may have held the waiter's mutex during the fork.
pub(super) fn waiter(cell: GateRef) -> Option<&'static OnceLock<Weak<dyn ReplicaWaiter>>> {
    let entry = cell.fields().list_node.load(Relaxed) as usize as *const GateListNode;
    // SAFETY: a nonzero address came from `register`, whose entries are never freed.
    unsafe { entry.as_ref() }.map(|entry| &entry.waiter)
}

/// Set if MADV_WIPEONFORK has failed for any gate.
static UNWIPED: AtomicBool = AtomicBool::new(false);

/// Returns whether the kernel accepted MADV_WIPEONFORK for every gate. If not, the library still
/// closes gates after fork(2), but the gates stay open in a child created by a raw clone(2).
pub fn is_wiped_by_kernel() -> bool {
    !UNWIPED.load(Relaxed)
}

static LIST: AtomicPtr<GateListNode> = AtomicPtr::new(std::ptr::null_mut());

/// Registers a gate with [`wipe_all`]. Like the gate's memory, the entry is never freed.
fn register(cell: *mut GateCell) {
    let node = GateListNode { cell, next: LIST.load(Relaxed), waiter: OnceLock::new() };
    let entry = Box::into_raw(Box::new(node));
    // SAFETY: the caller has initialised the cell.
    unsafe { &*cell }.list_node.store(entry as u64, Relaxed);
    // SAFETY: this thread has exclusive access to the entry until the exchange succeeds.
    while let Err(first) =
        LIST.compare_exchange_weak(unsafe { (*entry).next }, entry, Release, Relaxed)
    {
        // SAFETY: as above.
        unsafe { (*entry).next = first };
    }
}

/// Zeroes every cell, which closes every gate permanently. Runs in the single thread of a forked
/// child.
extern "C" fn wipe_all() {
    let mut entry = LIST.load(Acquire);
    // SAFETY: entries are initialised before insertion. Entries and cells are never freed, and the
    // child has no other thread to read them.
    while let Some(listed) = unsafe { entry.as_ref() } {
        // SAFETY: as above; an all-zero cell is valid.
        unsafe { listed.cell.write_bytes(0, 1) };
        entry = listed.next;
    }
}

/// Registers [`wipe_all`] as a fork handler. If registration fails, the next call retries.
fn watch_forks() -> std::io::Result<()> {
    // Use an atomic flag, because a child could inherit a lock in the locked state. Registering
    // twice is harmless.
    static WATCHED: AtomicBool = AtomicBool::new(false);
    if !WATCHED.load(Acquire) {
        // SAFETY: the handler only writes to memory, so it is async-signal-safe. Its address stays
        // valid because the library is never unloaded.
        match unsafe { libc::pthread_atfork(None, None, Some(wipe_all)) } {
            0 => WATCHED.store(true, Release),
            code => return Err(std::io::Error::from_raw_os_error(code)),
        }
    }
    Ok(())
}

/// Returns the byte offset of the 1-based slot `index`. Slots above [`SLOTS`] are shared stripes.
#[inline(always)]
pub(super) fn offset_of(index: u32) -> u32 {
    SLOTS_OFFSET as u32 + (index - 1) * size_of::<CounterSlot>() as u32
}

/// Returns the counters at `offset`, which is a result of [`offset_of`] plus the phase (the offset
/// of one of the slot's two counter sets). An invalid offset from a corrupted permit is clamped, so
/// the access is always in bounds.
#[inline(always)]
pub(super) fn counters(cell: GateRef, offset: u32) -> &'static PermitCounters {
    let slots = match cell.shared_slots() {
        0 => SLOTS + STRIPES,
        slots => slots as usize,
    };
    let last = 2 * slots - 1;
    let index = (offset as usize).wrapping_sub(SLOTS_OFFSET) / size_of::<PermitCounters>();
    // SAFETY: every `GateRef` points to a permanent mapping that holds `last + 1` counters
    // starting at `SLOTS_OFFSET`.
    unsafe {
        &*cell.as_ptr().cast::<u8>().add(SLOTS_OFFSET).cast::<PermitCounters>().add(index.min(last))
    }
}

/// Returns this thread's counters of one phase, and their offset. Returns `None` if the thread has
/// no slot of its own, as in a shared gate or before its first write.
#[inline(always)]
pub(super) fn own_counters(cell: GateRef, phase: u32) -> Option<(u32, &'static PermitCounters)> {
    let index = threads::claimed_index();
    if !(1..=SLOTS as u32).contains(&index) || !cell.is_indexed_here() {
        return None;
    }
    let offset = offset_of(index) + (phase & PHASE);
    // SAFETY: such a gate has `SLOTS` slots, in a permanent mapping.
    Some((offset, unsafe { &*cell.as_ptr().byte_add(offset as usize).cast::<PermitCounters>() }))
}

/// Returns whether `offset` is in a per-thread slot. Stripes and the slots of a shared gate are not
/// per-thread: several threads may use them.
#[inline(always)]
pub(super) fn is_owned(cell: GateRef, offset: u32) -> bool {
    offset < offset_of(SLOTS as u32 + 1) && cell.shared_slots() == 0
}

/// Returns the address of the function with which the write path reads the clock.
pub(super) fn clock_address() -> u64 {
    static ADDRESS: OnceLock<u64> = OnceLock::new();
    *ADDRESS.get_or_init(|| platform::gate_clock() as usize as u64)
}

/// Reads CLOCK_BOOTTIME in nanoseconds using the function at `address`. Returns `None` if the
/// address is 0 or the call fails.
#[inline(always)]
pub(super) fn boottime(address: u64) -> Option<u64> {
    if address == 0 {
        return None;
    }
    // SAFETY: the address is nonzero, and a cell only holds addresses of functions with this
    // signature.
    let clock: ClockFn = unsafe { std::mem::transmute(address as usize) };
    let mut t = MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: `t` is writable; it is initialised when the call succeeds.
    unsafe {
        if clock(platform::BOOTTIME, t.as_mut_ptr()) != 0 {
            return None;
        }
        let t = t.assume_init();
        Some((t.tv_sec as u64).wrapping_mul(1_000_000_000).wrapping_add(t.tv_nsec as u64))
    }
}

/// Leaks `clock` and returns its address.
pub(super) fn pin_clock(clock: Arc<dyn Clock>) -> u64 {
    Box::into_raw(Box::new(clock)) as u64
}

/// Reads BOOTTIME in nanoseconds from the clock that `pin_clock` leaked at `address`. Returns
/// `None` if the address is 0.
pub(super) fn injected(address: u64) -> Option<u64> {
    let clock = std::ptr::NonNull::new(address as usize as *mut Arc<dyn Clock>)?;
    // SAFETY: the address came from `pin_clock`, which leaks the object.
    Some(unsafe { clock.as_ref() }.boottime_ns())
}
