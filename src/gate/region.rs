//! The memory of a gate: one private mapping per gate, wiped in forked children and never unmapped.
//!
//! The kernel wipes the memory (MADV_WIPEONFORK, Linux 4.14), also in children of clone(2).
//! Older kernels cannot do that, and some emulated kernels claim to do it and do not. So a
//! handler of fork(2) wipes every cell as well, before fork(2) returns in the child.

#![allow(unsafe_code)]

use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::atomic::{
    AtomicBool, AtomicPtr,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, OnceLock};

use super::cell::{CounterSlot, GateCell, PermitCounters, SLOTS, SLOTS_OFFSET, STRIPES};
use super::permit::GateRef;
use crate::base::{Clock, Error, Result};

/// Length of a gate's mapping in bytes. A page takes memory only once it is touched: one page
/// for the cell, and one for each 32 threads.
pub(super) const BYTES: usize = SLOTS_OFFSET + (SLOTS + STRIPES) * size_of::<CounterSlot>();

/// Maps a new gate. It stays mapped for the life of the process, so that a stale pointer still
/// reads as closed.
pub(super) fn map() -> Result<GateRef> {
    // SAFETY: a fresh anonymous mapping; no existing memory is named.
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
        return Err(Error::io("mapping a gate", &std::io::Error::last_os_error()));
    }
    // SAFETY: the range is the mapping just made.
    let wiped = unsafe { libc::madvise(base, BYTES, libc::MADV_WIPEONFORK) } == 0;
    if !wiped {
        UNWIPED.store(true, Relaxed);
    }
    if let Err(cause) = watch_forks()
        && !wiped
    {
        // SAFETY: nobody has seen the mapping yet.
        unsafe { libc::munmap(base, BYTES) };
        return Err(Error::io("pthread_atfork for a gate", &cause));
    }
    let cell = base.cast::<GateCell>();
    // SAFETY: page-aligned, writable and large enough; zeroed slots are valid as they are.
    unsafe { cell.write(GateCell::new()) };
    list(cell);
    // SAFETY: mmap did not return NULL here, the cell is initialised and lives as long as the
    // process.
    Ok(unsafe { GateRef::from_ptr(NonNull::new_unchecked(cell)) })
}

/// A gate of this process, in a list that only grows.
struct GateListNode {
    cell: *mut GateCell,
    next: *mut GateListNode,
}

/// True once the kernel has refused to wipe a gate's memory on forks.
static UNWIPED: AtomicBool = AtomicBool::new(false);

/// Returns whether the kernel closes every gate in every child. If it cannot, the library closes
/// them after fork(2), but nothing closes them after a clone(2) that the host makes by itself.
pub fn is_wiped_by_kernel() -> bool {
    !UNWIPED.load(Relaxed)
}

static LIST: AtomicPtr<GateListNode> = AtomicPtr::new(std::ptr::null_mut());

/// Adds a gate to the list for [`wipe_all`]. The entry is never freed, like the gate's memory.
fn list(cell: *mut GateCell) {
    let entry = Box::into_raw(Box::new(GateListNode { cell, next: LIST.load(Relaxed) }));
    // SAFETY: the entry is ours until it is in the list.
    while let Err(first) =
        LIST.compare_exchange_weak(unsafe { (*entry).next }, entry, Release, Relaxed)
    {
        // SAFETY: as above.
        unsafe { (*entry).next = first };
    }
}

/// Zeroes every cell, which closes it for good. Runs in a forked child, whose only thread is this
/// one.
extern "C" fn wipe_all() {
    let mut entry = LIST.load(Acquire);
    // SAFETY: entries are whole before they are listed and live as long as the process, as cells
    // do; no other thread reads either.
    while let Some(listed) = unsafe { entry.as_ref() } {
        // SAFETY: as above; zeros are a valid cell.
        unsafe { listed.cell.write_bytes(0, 1) };
        entry = listed.next;
    }
}

/// Registers [`wipe_all`] to run in forked children. After a failure the next call tries again.
fn watch_forks() -> std::io::Result<()> {
    // An atomic and not a lock, because a fork could leave a lock taken in the child. Two
    // registrations do no harm.
    static WATCHED: AtomicBool = AtomicBool::new(false);
    if !WATCHED.load(Acquire) {
        // SAFETY: the handler only writes to memory, which is async-signal-safe, and stays: the
        // library is never unmapped.
        match unsafe { libc::pthread_atfork(None, None, Some(wipe_all)) } {
            0 => WATCHED.store(true, Release),
            code => return Err(std::io::Error::from_raw_os_error(code)),
        }
    }
    Ok(())
}

/// Returns the offset of slot `index` in every mapping. Indices count from 1; slots above
/// [`SLOTS`] are shared stripes.
#[inline(always)]
pub(super) fn offset_of(index: u32) -> u32 {
    SLOTS_OFFSET as u32 + (index - 1) * size_of::<CounterSlot>() as u32
}

/// Returns the counters at an offset made by [`offset_of`], plus the phase. For any other offset,
/// which only a damaged permit can have, the result is still some counters of the mapping.
#[inline(always)]
pub(super) fn counters(cell: GateRef, offset: u32) -> &'static PermitCounters {
    const LAST: usize = 2 * (SLOTS + STRIPES) - 1;
    let index = (offset as usize).wrapping_sub(SLOTS_OFFSET) / size_of::<PermitCounters>();
    // SAFETY: every `GateRef` starts a mapping of `BYTES`, which has this many counters at this
    // offset, for ever.
    unsafe {
        &*cell.as_ptr().cast::<u8>().add(SLOTS_OFFSET).cast::<PermitCounters>().add(index.min(LAST))
    }
}

/// Returns whether the counters at `offset` may belong to one thread alone.
#[inline(always)]
pub(super) fn is_owned(offset: u32) -> bool {
    offset < offset_of(SLOTS as u32 + 1)
}

type ClockFn = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;

/// Address of the kernel's own `clock_gettime` in the vDSO, or of libc's where there is none.
pub(super) fn vdso_clock() -> u64 {
    static ADDRESS: OnceLock<u64> = OnceLock::new();
    *ADDRESS.get_or_init(|| {
        #[cfg(target_arch = "aarch64")]
        const NAME: &std::ffi::CStr = c"__kernel_clock_gettime";
        #[cfg(not(target_arch = "aarch64"))]
        const NAME: &std::ffi::CStr = c"__vdso_clock_gettime";
        #[expect(clippy::disallowed_methods, reason = "the inline gate check calls it directly")]
        let libc_clock: ClockFn = libc::clock_gettime;
        // SAFETY: both calls take NUL-terminated names; the vDSO is mapped for the life of the
        // process, so the handle need not be kept and the address stays good.
        unsafe {
            let vdso =
                libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
            let found = if vdso.is_null() {
                std::ptr::null_mut()
            } else {
                libc::dlsym(vdso, NAME.as_ptr())
            };
            if found.is_null() { libc_clock as usize as u64 } else { found as u64 }
        }
    })
}

/// Reads CLOCK_BOOTTIME, in ns, through the function at `address`; `None` when the address is 0
/// or the call fails.
#[inline(always)]
pub(super) fn boottime(address: u64) -> Option<u64> {
    if address == 0 {
        return None;
    }
    // SAFETY: the publisher only ever stores the address of a function of this signature; 0 was
    // ruled out.
    let clock: ClockFn = unsafe { std::mem::transmute(address as usize) };
    let mut t = MaybeUninit::<libc::timespec>::uninit();
    // SAFETY: `t` is writable; it is initialised when the call succeeds.
    unsafe {
        if clock(libc::CLOCK_BOOTTIME, t.as_mut_ptr()) != 0 {
            return None;
        }
        let t = t.assume_init();
        Some((t.tv_sec as u64).wrapping_mul(1_000_000_000).wrapping_add(t.tv_nsec as u64))
    }
}

/// Gives a clock object a fixed address for the life of the process.
pub(super) fn pin_clock(clock: Arc<dyn Clock>) -> u64 {
    Box::into_raw(Box::new(clock)) as u64
}

/// Reads BOOTTIME, in ns, from a pinned clock; `None` when the address is 0.
pub(super) fn injected(address: u64) -> Option<u64> {
    let clock = std::ptr::NonNull::new(address as usize as *mut Arc<dyn Clock>)?;
    // SAFETY: the address came from `pin_clock`, which leaks the object.
    Some(unsafe { clock.as_ref() }.boottime_ns())
}
