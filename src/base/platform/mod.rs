//! The operating system interfaces that POSIX does not define. Other modules must not call these
//! interfaces directly.
//!
//! `linux.rs` is the production implementation. `portable.rs` uses only POSIX, so that applications
//! can be developed on macOS. Where POSIX has no equivalent, `portable.rs` reports the facility as
//! unavailable, and the caller behaves as on a Linux kernel that lacks the facility. The `portable`
//! feature selects `portable.rs` on Linux, so that the tests can exercise it.
//! `docs/getting-started/install.md` lists the differences that users can observe.
//!
//! Throughout the core, a system call goes through std, or else through a safe function of rustix.
//! libc remains for what has no safe wrapper, and for the clocks. rustix bypasses libc, so tools
//! that replace libc's functions, such as faketime and the sanitizers, would miss those calls.

#![allow(unsafe_code)]

#[cfg(linux_api)]
#[path = "linux.rs"]
mod implementation;
#[cfg(not(linux_api))]
#[path = "portable.rs"]
mod implementation;

pub(crate) use implementation::*;

/// Whether the host can create a child process without running the `pthread_atfork` handlers.
/// The `portable` feature imitates macOS, where it cannot.
pub(crate) const HAS_RAW_CLONE: bool = cfg!(linux_api);

/// The signature of clock_gettime(2).
pub(crate) type ClockFn =
    unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> std::ffi::c_int;

/// What tells an open file from any other, and whether it still has a name.
pub(crate) struct Inode {
    /// Device and inode number.
    pub(crate) identity: (u64, u64),
    pub(crate) is_linked: bool,
}

fn inode_by_fstat(fd: std::os::fd::BorrowedFd<'_>) -> std::io::Result<Inode> {
    let stat = rustix::fs::fstat(fd)?;
    #[allow(clippy::unnecessary_cast, reason = "`dev_t` differs between systems")]
    Ok(Inode { identity: (stat.st_dev as u64, stat.st_ino), is_linked: stat.st_nlink > 0 })
}

/// The memory that this process uses, in bytes. An unknown size is `None`.
#[cfg(feature = "cluster")]
pub(crate) struct ProcessMemory {
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) virtual_bytes: Option<u64>,
}
