//! The POSIX implementation, for development. `linux.rs` documents each function; the comments
//! here describe the differences.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io::{self, ErrorKind::Unsupported};
use std::ops::Range;
use std::os::fd::{BorrowedFd, RawFd};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::{ClockFn, Inode};

/// On macOS, unlike on Linux, `CLOCK_MONOTONIC` includes time spent suspended.
#[cfg(target_os = "macos")]
pub(crate) const BOOTTIME: libc::clockid_t = libc::CLOCK_MONOTONIC;
#[cfg(target_os = "linux")]
pub(crate) const BOOTTIME: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// POSIX has no second monotonic clock, so the library cannot detect a suspend or a slewed clock.
pub(crate) const RAW: libc::clockid_t = BOOTTIME;

pub(crate) fn inode(fd: BorrowedFd<'_>) -> io::Result<Inode> {
    super::inode_by_fstat(fd)
}

pub(crate) fn gate_clock() -> ClockFn {
    /// Ignores the clock ID, because the C header passes the Linux value on every system.
    #[expect(clippy::disallowed_methods, reason = "the inline gate check calls it directly")]
    unsafe extern "C" fn read(_: libc::clockid_t, time: *mut libc::timespec) -> c_int {
        // SAFETY: the caller passes a writable `timespec`, as for clock_gettime(2).
        unsafe { libc::clock_gettime(BOOTTIME, time) }
    }
    read
}

pub(crate) fn clock_origin() -> Option<Vec<u8>> {
    None
}

pub(crate) fn pid_namespace() -> u64 {
    0
}

pub(crate) fn thread_id() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    thread_local!(static ID: u32 = NEXT.fetch_add(1, Relaxed));
    ID.with(|id| *id)
}

/// Always returns false, because POSIX cannot query a thread that may have exited. The slot in
/// which a gate counts that thread's permits is therefore never reused.
pub(crate) fn has_thread_exited(_: u32) -> bool {
    false
}

pub(crate) fn stack_bounds() -> Option<Range<usize>> {
    None
}

pub(crate) fn register_process_barrier() -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn process_barrier() -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) unsafe fn wipe_on_fork(_: *mut c_void, _: usize) -> bool {
    false
}

#[cfg(feature = "cluster")]
pub(crate) fn release_memory() {}

#[cfg(feature = "cluster")]
pub(crate) fn process_memory() -> super::ProcessMemory {
    super::ProcessMemory { resident_bytes: None, virtual_bytes: None }
}

pub(crate) unsafe fn duplicate_onto(source: RawFd, target: RawFd) {
    // SAFETY: the caller owns `target`. No other thread can call exec between the two calls.
    unsafe {
        libc::dup2(source, target);
        libc::fcntl(target, libc::F_SETFD, libc::FD_CLOEXEC);
    }
}

pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

pub(crate) fn preallocate(_: &File, _: Range<u64>) -> io::Result<bool> {
    Ok(false)
}

pub(crate) fn has_optional_copy_on_write(_: &File) -> bool {
    false
}

pub(crate) fn disable_copy_on_write(_: &File) {}

/// Does nothing. Keepalive probes and request timeouts still detect a dead peer.
#[cfg(feature = "cluster")]
pub(crate) fn set_tcp_user_timeout(_: &socket2::Socket, _: std::time::Duration) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::base::{Clock, SystemClock};

    #[test]
    fn gate_clock_reads_the_lease_clock_for_any_clock_id() {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        let before = SystemClock.boottime_ns();
        // SAFETY: `time` is writable.
        assert_eq!(unsafe { super::gate_clock()(libc::CLOCK_REALTIME, &mut time) }, 0);
        let read = time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64;
        assert!((before..=SystemClock.boottime_ns()).contains(&read));
    }
}

#[cfg(feature = "cluster")]
pub(crate) fn is_on_local_file_system(_: &File) -> bool {
    false
}

#[cfg(feature = "cluster")]
pub(crate) fn keep_open_until_exit(_: &File) -> io::Result<()> {
    Err(Unsupported.into())
}
