//! Closes selected file descriptors in forked children. Examples are the data directory lock,
//! listening sockets and connections. Otherwise a child would keep the lock or port until it exits,
//! and peers would not see the connection close when the parent dies.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::*};

use super::descriptor::identity;
use super::platform::duplicate_onto;

/// Only descriptors below this limit are tracked. Higher ones stay open in children.
const MAX_DESCRIPTORS: usize = 1 << 16;

/// Device and inode of a registered descriptor. Used to detect that the host has closed the
/// descriptor and reused its number.
struct RegisteredFile {
    device: AtomicU64,
    /// 0 if nothing is registered.
    inode: AtomicU64,
}

/// Registrations, indexed by descriptor. Untouched pages use no memory.
static FILES: [RegisteredFile; MAX_DESCRIPTORS] =
    [const { RegisteredFile { device: AtomicU64::new(0), inode: AtomicU64::new(0) } };
        MAX_DESCRIPTORS];
/// One past the highest descriptor ever registered.
static END: AtomicUsize = AtomicUsize::new(0);

/// While this guard exists, its descriptor is closed in every newly forked child. Drop the guard
/// before closing the descriptor.
#[derive(Debug)]
pub struct CloseOnFork {
    fd: RawFd,
    inode: u64,
}

fn registered(fd: RawFd) -> Option<&'static RegisteredFile> {
    usize::try_from(fd).ok().and_then(|fd| FILES.get(fd))
}

impl CloseOnFork {
    /// Registers the descriptor of `file`. The descriptor must be greater than 2 and must outlive
    /// the guard.
    pub fn new(file: &impl AsFd) -> CloseOnFork {
        super::process::watch_forks();
        let fd = file.as_fd().as_raw_fd();
        let (device, inode) = identity(fd).unwrap_or_default();
        if let Some(file) = registered(fd) {
            file.device.store(device, Relaxed);
            file.inode.store(inode, Release);
            END.fetch_max(fd as usize + 1, Release);
        }
        CloseOnFork { fd, inode }
    }
}

impl Drop for CloseOnFork {
    fn drop(&mut self) {
        if let Some(file) = registered(self.fd) {
            // The descriptor number may have been reused and registered again. Clear only our own
            // entry.
            let _ = file.inode.compare_exchange(self.inode, 0, AcqRel, Relaxed);
        }
    }
}

/// Closes the registered descriptors in a newly forked child. Each descriptor is redirected to
/// `/dev/null` instead of being freed. Objects inherited from the parent may still close that
/// descriptor number. If the number were free, an unrelated file could reuse it and be closed.
pub(super) fn close_in_child() {
    let mut null = None;
    for (fd, file) in (0..).zip(&FILES[..END.load(Acquire)]) {
        let inode = file.inode.load(Acquire);
        let expected = (file.device.load(Relaxed), inode);
        if inode == 0 || identity(fd).ok() != Some(expected) {
            continue;
        }
        // SAFETY: the calls are async-signal-safe, the descriptor is an inherited copy of ours, and
        // the child has no other thread.
        unsafe {
            if let Some(null) = null {
                duplicate_onto(null, fd);
                continue;
            }
            libc::close(fd);
            let opened = libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC);
            if opened >= 0 && opened != fd {
                duplicate_onto(opened, fd);
                libc::close(opened);
            }
            null = (opened >= 0).then_some(fd);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::testing::holds_in_child;

    /// Returns whether `file` is still open in a forked child.
    fn is_inherited(file: &std::fs::File) -> bool {
        let (fd, original) = (file.as_raw_fd(), identity(file.as_raw_fd()).unwrap());
        assert!(
            holds_in_child(|| identity(fd).is_ok()),
            "the number must stay in use in the child"
        );
        holds_in_child(|| identity(fd).ok() == Some(original))
    }

    #[test]
    fn registered_descriptors_are_closed_in_child() {
        let [file, second, other] = [(); 3].map(|()| tempfile::tempfile().unwrap());
        assert!(is_inherited(&file));
        let guards = [CloseOnFork::new(&file), CloseOnFork::new(&second)];
        assert!(!is_inherited(&file) && !is_inherited(&second) && is_inherited(&other));
        drop(guards);
        assert!(is_inherited(&file));
    }
}
