//! File descriptors that are validated before each use, because the host may have closed them.
//!
//! Some hosts close every descriptor above 2 when they daemonise or spawn a program. The next file
//! that the host opens reuses one of those descriptor numbers, so the library would write into the
//! host's file. Each use therefore checks the device and inode first. The check costs one system
//! call, which takes under a microsecond. It cannot protect a file that takes the number between
//! the check and the use.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use super::platform::{self, Inode};

/// A file, device or event descriptor owned by the library.
#[derive(Debug)]
pub struct Descriptor {
    file: ManuallyDrop<File>,
    /// Device and inode.
    identity: (u64, u64),
    /// Whether the link count was nonzero at open. Some file systems always report 0. A later count
    /// of 0 therefore indicates a deleted file only if the count was nonzero at first.
    was_linked: bool,
}

/// Returns the device and inode of an open file. Async-signal-safe.
pub(super) fn identity(fd: RawFd) -> io::Result<(u64, u64)> {
    // SAFETY: the descriptor is only examined. If it has been closed, the call fails.
    Ok(platform::inode(unsafe { BorrowedFd::borrow_raw(fd) })?.identity)
}

/// Returns the number of descriptors that the process may open, if it is limited.
pub fn limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// Moves `fd` to a descriptor above 2, if necessary. A host that daemonizes closes descriptors 0 to
/// 2, and later writes to them or reopens its own files there.
pub(crate) fn move_above_stdio(fd: OwnedFd) -> io::Result<OwnedFd> {
    if fd.as_raw_fd() > libc::STDERR_FILENO {
        return Ok(fd);
    }
    Ok(rustix::io::fcntl_dupfd_cloexec(fd, 3)?)
}

impl Descriptor {
    /// Takes ownership of a newly opened file.
    ///
    /// # Errors
    /// Any error from fstat(2).
    pub fn new(file: File) -> io::Result<Descriptor> {
        let Inode { identity, is_linked } = platform::inode(file.as_fd())?;
        Ok(Descriptor { identity, was_linked: is_linked, file: ManuallyDrop::new(file) })
    }

    fn checked_inode(&self) -> io::Result<Inode> {
        let inode = platform::inode(self.file.as_fd()).ok();
        inode.filter(|inode| inode.identity == self.identity).ok_or_else(|| {
            io::Error::other("the host closed a descriptor that belongs to the library")
        })
    }

    /// Returns the file after checking that the descriptor still refers to it.
    ///
    /// # Errors
    /// [`io::ErrorKind::Other`] if the host has closed the descriptor.
    #[inline]
    pub fn get(&self) -> io::Result<&File> {
        self.checked_inode().map(|_| &*self.file)
    }

    /// Like [`Descriptor::get`], but also checks that the file has not been unlinked. Data written
    /// to an unlinked file is lost when the process exits.
    ///
    /// # Errors
    /// Same as [`Descriptor::get`]; [`io::ErrorKind::NotFound`] if the file was unlinked.
    pub fn get_linked(&self) -> io::Result<&File> {
        if !self.checked_inode()?.is_linked && self.was_linked {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the file was deleted while in use",
            ));
        }
        Ok(&self.file)
    }

    /// Returns the raw descriptor without validation. It may now refer to one of the host's files.
    pub fn raw(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // Do not close a number that the host has reused.
        if self.get().is_ok() {
            // SAFETY: this is the only place where `file` is dropped.
            unsafe { ManuallyDrop::drop(&mut self.file) };
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn unlinked_file_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let descriptor = Descriptor::new(File::create(&path).unwrap()).unwrap();
        assert!(descriptor.get_linked().is_ok());
        std::fs::remove_file(&path).unwrap();
        assert_eq!(descriptor.get_linked().unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(descriptor.get().is_ok());
    }

    #[test]
    fn reused_descriptor_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let (ours, theirs) = (dir.path().join("ours"), dir.path().join("theirs"));
        let descriptor = Descriptor::new(File::create(&ours).unwrap()).unwrap();
        descriptor.get().unwrap().write_all(b"x").unwrap();
        let mut host = File::create(&theirs).unwrap();
        // SAFETY: both descriptors are open. dup2 simulates a close and reopen atomically, so a
        // concurrent test cannot take the number in between.
        assert_eq!(unsafe { libc::dup2(host.as_raw_fd(), descriptor.raw()) }, descriptor.raw());
        let error = descriptor.get().unwrap_err();
        assert!(error.to_string().contains("closed a descriptor"), "{error}");
        let number = descriptor.raw();
        drop(descriptor);
        // The drop must not have closed the host's file.
        assert!(identity(number).is_ok());
        // SAFETY: this closes the duplicate created above.
        unsafe { libc::close(number) };
        host.write_all(b"y").unwrap();
        assert_eq!(
            (std::fs::read(ours).unwrap(), std::fs::read(theirs).unwrap()),
            (b"x".to_vec(), b"y".to_vec())
        );
    }
}
