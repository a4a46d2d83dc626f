//! The Linux implementation. It must work with glibc 2.17, which lacks wrappers for several system
//! calls. rustix makes those calls without libc.

use std::ffi::{CStr, c_void};
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, FallocateFlags, IFlags, StatxFlags};
use rustix::io::Errno;
use rustix::thread::{MembarrierCommand, membarrier};

use super::{ClockFn, Inode};

/// The clock that measures leases. It includes time spent suspended.
pub(crate) const BOOTTIME: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// A monotonic clock that NTP does not slew.
pub(crate) const RAW: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;

/// Examines an open file without reading its times. Once they have been read, Linux updates them at
/// the next write, and the next sync must then write the inode too. Async-signal-safe.
pub(crate) fn inode(fd: BorrowedFd<'_>) -> io::Result<Inode> {
    match rustix::fs::statx(fd, c"", AtFlags::EMPTY_PATH, StatxFlags::INO | StatxFlags::NLINK) {
        Ok(stat) => {
            let device = rustix::fs::makedev(stat.stx_dev_major, stat.stx_dev_minor);
            Ok(Inode { identity: (device, stat.stx_ino), is_linked: stat.stx_nlink > 0 })
        }
        // Linux has statx(2) since 4.11, and a sandbox may forbid it.
        Err(_) => super::inode_by_fstat(fd),
    }
}

/// Returns the function with which the gate's write path reads [`BOOTTIME`]: the vDSO's
/// `clock_gettime`, or else libc's.
pub(crate) fn gate_clock() -> ClockFn {
    const NAME: &CStr = if cfg!(target_arch = "aarch64") {
        c"__kernel_clock_gettime"
    } else {
        c"__vdso_clock_gettime"
    };
    #[expect(clippy::disallowed_methods, reason = "the inline gate check calls it directly")]
    let libc_clock: ClockFn = libc::clock_gettime;
    // SAFETY: both names are NUL-terminated, and the symbol has the signature of clock_gettime(2).
    // The vDSO is never unmapped, so the address stays valid without keeping the handle.
    unsafe {
        let vdso = libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        if vdso.is_null() {
            return libc_clock;
        }
        std::mem::transmute::<*mut c_void, Option<ClockFn>>(libc::dlsym(vdso, NAME.as_ptr()))
            .unwrap_or(libc_clock)
    }
}

/// Returns bytes that identify the origin of the monotonic clocks: the kernel's boot ID, and the
/// offsets of this process's time namespace, since each namespace has its own clocks.
pub(crate) fn clock_origin() -> Option<Vec<u8>> {
    let namespace = |which: &str| fs::read_link(format!("/proc/self/ns/{which}")).ok();
    if namespace("time") != namespace("time_for_children") {
        // `timens_offsets` describes the time namespace of future children. This process is in a
        // different namespace, so its own offsets are unknown.
        return None;
    }
    let mut identity = fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    // Kernels before Linux 5.6 have neither this file nor time namespaces.
    identity.extend(fs::read("/proc/self/timens_offsets").unwrap_or_default());
    Some(identity)
}

/// Returns an ID of this process's PID namespace, which is unique within one boot; 0 if unknown.
pub(crate) fn pid_namespace() -> u64 {
    fs::metadata("/proc/self/ns/pid").map_or(0, |namespace| namespace.ino())
}

/// Returns a nonzero ID that no other live thread of this process has.
pub(crate) fn thread_id() -> u32 {
    rustix::thread::gettid().as_raw_pid() as u32
}

/// Returns whether this process certainly has no thread whose [`thread_id`] is `id`.
pub(crate) fn has_thread_exited(id: u32) -> bool {
    // SAFETY: signal 0 is never delivered; it only checks that the thread exists.
    let result = unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), id, 0) };
    result != 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH)
}

/// Returns the addresses of this thread's stack, if they are known.
pub(crate) fn stack_bounds() -> Option<Range<usize>> {
    let mut attributes = MaybeUninit::<libc::pthread_attr_t>::uninit();
    let (mut lowest, mut size) = (std::ptr::null_mut(), 0);
    // SAFETY: `attributes` is read and destroyed only after it is initialised. The output pointers
    // are writable.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return None;
        }
        let result = libc::pthread_attr_getstack(attributes.as_ptr(), &mut lowest, &mut size);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        (result == 0).then(|| lowest.addr()..lowest.addr() + size)
    }
}

/// Enables [`process_barrier`]. Fails on an old kernel, or under a seccomp filter.
pub(crate) fn register_process_barrier() -> io::Result<()> {
    Ok(membarrier(MembarrierCommand::RegisterPrivateExpedited)?)
}

/// Issues a full memory barrier on every thread of this process.
pub(crate) fn process_barrier() -> io::Result<()> {
    Ok(membarrier(MembarrierCommand::PrivateExpedited)?)
}

/// Makes the kernel zero a mapping in every child process, and returns whether it will.
///
/// # Safety
/// The range must be a whole private anonymous mapping whose content is valid when zeroed.
pub(crate) unsafe fn wipe_on_fork(start: *mut c_void, bytes: usize) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { libc::madvise(start, bytes, libc::MADV_WIPEONFORK) == 0 }
}

/// Returns freed memory to the OS after a large operation. Otherwise glibc keeps the memory in the
/// arena of the thread that did the work.
#[cfg(feature = "cluster")]
pub(crate) fn release_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: callable from any thread at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Returns the memory that this process uses.
#[cfg(feature = "cluster")]
pub(crate) fn process_memory() -> super::ProcessMemory {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |field: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(field))?;
        Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
    };
    super::ProcessMemory { resident_bytes: bytes("VmRSS:"), virtual_bytes: bytes("VmSize:") }
}

/// Makes `target` a close-on-exec duplicate of `source`. Async-signal-safe.
///
/// # Safety
/// The caller must own `target`, and the process must have no other thread.
pub(crate) unsafe fn duplicate_onto(source: RawFd, target: RawFd) {
    // SAFETY: guaranteed by the caller.
    unsafe { libc::dup3(source, target, libc::O_CLOEXEC) };
}

/// Returns whether a file system is mounted at the canonical `path`.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    // Comparing device numbers would miss a bind mount, which is how volumes reach a container.
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts.lines().filter_map(|mount| mount.split(' ').nth(4)).any(|at| Path::new(at) == path)
}

/// Allocates disk blocks for a range of `file`, and extends the file to cover it. Returns false if
/// the file system does not support preallocation.
pub(crate) fn preallocate(file: &File, bytes: Range<u64>) -> io::Result<bool> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), bytes.start, bytes.end - bytes.start)
    {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

const BTRFS: u32 = 0x9123_683e;

/// Returns the magic number of the file system that holds `file`.
fn file_system(file: &File) -> Option<u32> {
    Some(rustix::fs::fstatfs(file).ok()?.f_type as u32)
}

/// Returns the inode flags of `file`, if it is on Btrfs; see ioctl_iflags(2).
fn btrfs_flags(file: &File) -> Option<IFlags> {
    file_system(file).filter(|magic| *magic == BTRFS)?;
    rustix::fs::ioctl_getflags(file).ok()
}

/// Returns whether `file` has copy-on-write, on a file system that can do without it.
pub(crate) fn has_optional_copy_on_write(file: &File) -> bool {
    btrfs_flags(file).is_some_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Makes the file system overwrite the empty `file` in place, if it can.
pub(crate) fn disable_copy_on_write(file: &File) {
    const FS_NOCOMP_FL: IFlags = IFlags::from_bits_retain(0x400);
    let Some(flags) = btrfs_flags(file) else { return };
    // Btrfs rejects the flag while the file has inherited a setting for compression.
    let plain = flags.difference(IFlags::COMPRESSED | FS_NOCOMP_FL);
    for flags in [plain, plain | IFlags::NOCOW] {
        _ = rustix::fs::ioctl_setflags(file, flags);
    }
}

/// Makes the kernel close a connection whose data stays unacknowledged for `timeout`.
#[cfg(feature = "cluster")]
pub(crate) fn set_tcp_user_timeout(
    socket: &socket2::Socket,
    timeout: std::time::Duration,
) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Returns whether `file` is on a file system whose locks and inodes only this kernel manages.
#[cfg(feature = "cluster")]
pub(crate) fn is_on_local_file_system(file: &File) -> bool {
    const TMPFS: u32 = 0x0102_1994;
    const EXT4: u32 = 0xef53;
    const XFS: u32 = 0x5846_5342;
    const ZFS: u32 = 0x2fc1_2fc1;
    const F2FS: u32 = 0xf2f5_2010;
    file_system(file).is_some_and(|magic| [TMPFS, EXT4, XFS, BTRFS, ZFS, F2FS].contains(&magic))
}

/// Keeps `file` open, with its flock(2), until this process exits or replaces its program. That
/// needs no descriptor, and forked children do not inherit it.
#[cfg(feature = "cluster")]
pub(crate) fn keep_open_until_exit(file: &File) -> io::Result<()> {
    let fd = std::os::fd::AsRawFd::as_raw_fd(file);
    // SAFETY: the kernel chooses the address of the mapping, which is never accessed.
    unsafe {
        let start = libc::mmap(std::ptr::null_mut(), 1, libc::PROT_NONE, libc::MAP_SHARED, fd, 0);
        if start == libc::MAP_FAILED || libc::madvise(start, 1, libc::MADV_DONTFORK) != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
