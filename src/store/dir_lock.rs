//! Keeps two nodes from using one data directory.
//!
//! The lock has two parts. A network file system passes the lock of a regular file to its server,
//! but keeps the lock of a directory on the client, so only the *lock file* excludes other
//! machines. The directory is locked as well: that needs no file, so it also covers a directory
//! that must not change, and it excludes the releases that know no lock file.
//!
//! The lock file is empty, and is never removed. If it were, two nodes could lock different files.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::OFlags;

use super::disk::OsDisk;
use crate::base::close_on_fork::CloseOnFork;
use crate::base::descriptor::Descriptor;
use crate::base::{Error, Result, Status, process};

/// Name of the lock file.
pub const LOCK_FILE: &str = "lock";

/// An exclusive lock on a data directory, released on drop.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    file: Option<HeldLock>,
    _directory: HeldLock,
}

impl DirectoryLock {
    /// Locks the directory, and its lock file if it has one. Changes nothing.
    pub(super) fn new(path: &Path) -> Result<DirectoryLock> {
        // Use dedicated descriptors, so that dropping the lock releases it even if files in the
        // directory are still open.
        let disk = OsDisk::open(path)
            .map_err(|e| Error::io(format_args!("cannot open {}", path.display()), &e))?;
        let directory = HeldLock::new(disk.dir().and_then(File::try_clone), path)?;
        let file = match disk.file(LOCK_FILE, OFlags::empty()) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            file => Some(HeldLock::new(file, path)?),
        };
        Ok(DirectoryLock { file, _directory: directory })
    }

    /// Returns whether other machines are excluded too.
    pub(super) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Creates the lock file of `disk`, which is at `path`, and locks it.
    pub(super) fn add_file(&mut self, disk: &OsDisk, path: &Path) -> Result<()> {
        self.file = Some(HeldLock::new(disk.lock_file(LOCK_FILE), path)?);
        Ok(())
    }
}

/// Returns the error for a directory that another node uses.
pub(super) fn in_use(path: &Path) -> Error {
    Error::new(
        Status::DataLocked,
        format!(
            "cannot lock data directory {}: it is in use by another process or node; give each \
             node its own directory",
            path.display()
        ),
    )
}

/// One flock(2).
#[derive(Debug)]
struct HeldLock {
    /// Closes the descriptor in forked children, which would otherwise keep the lock after this
    /// process is killed. Must be the first field, so that it is dropped before the descriptor is
    /// closed.
    _close_on_fork: CloseOnFork,
    file: Descriptor,
    generation: u64,
}

impl HeldLock {
    fn new(file: io::Result<File>, directory: &Path) -> Result<HeldLock> {
        let failed =
            |e: io::Error| Error::io(format_args!("cannot lock {}", directory.display()), &e);
        let file = file.and_then(Descriptor::new).map_err(failed)?;
        let close_on_fork = CloseOnFork::new(file.get().map_err(failed)?);
        match file.get().map_err(TryLockError::Error).and_then(File::try_lock) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use(directory)),
            Err(TryLockError::Error(e)) => return Err(failed(e)),
        }
        Ok(HeldLock { _close_on_fork: close_on_fork, file, generation: process::generation() })
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        // Unlock explicitly. Closing is not enough, because a concurrently forked child may hold a
        // copy of the descriptor. `generation` identifies the process that took the lock, so that a
        // forked child does not release its parent's lock.
        if process::check_generation(self.generation).is_ok()
            && let Err(error) = self.file.get().and_then(File::unlock)
        {
            tracing::warn!(%error, "cannot unlock the data directory");
        }
    }
}
