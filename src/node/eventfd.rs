//! An eventfd(2) that never occupies descriptors 0 to 2.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use crate::base::descriptor::Descriptor;
use crate::base::{Error, Result};

pub(super) struct EventFd(Descriptor);

impl EventFd {
    pub(super) fn new() -> Result<EventFd> {
        let wrap = |fd: OwnedFd| {
            Descriptor::new(File::from(fd)).map(EventFd).map_err(|e| Error::io("eventfd", &e))
        };
        let last_error = || Error::io("eventfd", &std::io::Error::last_os_error());
        // SAFETY: the call takes no pointers, and nothing else owns the returned descriptor.
        let fd = unsafe {
            let fd = libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK);
            if fd < 0 {
                return Err(last_error());
            }
            OwnedFd::from_raw_fd(fd)
        };
        if fd.as_raw_fd() > 2 {
            return wrap(fd);
        }
        // A host that daemonizes closes descriptors 0 to 2 and later reopens its own files there.
        // SAFETY: `fd` is open, and nothing else owns the duplicate (>= 3).
        unsafe {
            let duplicate = libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, 3);
            if duplicate < 0 { Err(last_error()) } else { wrap(OwnedFd::from_raw_fd(duplicate)) }
        }
    }

    pub(super) fn raw(&self) -> RawFd {
        self.0.raw()
    }

    /// Makes the descriptor readable. Errors are ignored: the counter cannot overflow because
    /// `lower` resets it, so the write fails only if the host has closed the descriptor.
    pub(super) fn raise(&self) {
        let _ = self.0.get().and_then(|mut fd| fd.write(&1u64.to_ne_bytes()));
    }

    /// Makes the descriptor unreadable again.
    pub(super) fn lower(&self) {
        let _ = self.0.get().and_then(|mut fd| fd.read(&mut [0u8; 8]));
    }

    #[cfg(test)]
    pub(super) fn is_readable(fd: RawFd) -> bool {
        let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: passes one valid `pollfd` and a count of 1.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }
}
