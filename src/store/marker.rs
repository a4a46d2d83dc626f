//! Detects that a standalone node's data directory was wiped, replaced or rolled back.
//!
//! A node with such a directory would reissue fencing tokens that it has already issued. To prevent
//! that, the node keeps a *marker*: a copy of its identity file (see `dir`), stored as
//! `.NAME.tenure` in the parent directory. There the marker survives a wipe or restore of the data
//! directory.
//!
//! A cluster member needs no marker. The other members record its progress and its disk ID, and
//! reject a member whose directory does not match.
//!
//! Both files hold an open count. Each open increments the count, atomically replaces the identity
//! file, and then replaces the marker. A marker with a higher count than the identity file
//! indicates a rollback. After a crash the marker's count can be lower than the identity file's but
//! never higher, so a crash is never mistaken for a rollback. The count cannot detect the restore
//! of a backup that was taken after the most recent open.
//!
//! The marker is optional. If the parent directory is not writable, as is usual for a volume in a
//! container, the node runs without these checks.

use std::path::{Path, PathBuf};

use super::dir::{DirectoryIdentity, read_identity, write_identity};
use super::disk::Disk;
use super::in_file;
use super::reserve::is_out_of_space;
use crate::base::{Error, Result, Status};

/// The marker file of one data directory. The file need not exist.
pub(super) struct Marker<'a> {
    parent_dir: &'a dyn Disk,
    file_name: String,
    stored: Option<DirectoryIdentity>,
}

/// Returns whether `errno` means that this process may not use the parent directory.
pub(super) fn is_denied(errno: i32) -> bool {
    [libc::EACCES, libc::EPERM, libc::EROFS].contains(&errno)
}

impl<'a> Marker<'a> {
    /// Reads the marker of the directory `name` in `parent_dir`.
    pub(super) fn read(parent_dir: &'a dyn Disk, name: &str) -> Result<Marker<'a>> {
        let mut marker = Marker { parent_dir, file_name: format!(".{name}.tenure"), stored: None };
        let is_absent = |e: std::io::Error| {
            e.kind() == std::io::ErrorKind::NotFound || e.raw_os_error().is_some_and(is_denied)
        };
        if !parent_dir.open(&marker.file_name).is_err_and(is_absent) {
            let stored = read_identity(parent_dir, &marker.file_name);
            marker.stored = Some(stored.map_err(|e| in_file(marker.path().display(), &e))?);
        }
        Ok(marker)
    }

    fn path(&self) -> PathBuf {
        self.parent_dir.path().join(&self.file_name)
    }

    /// Rejects the initialization of a directory that was initialized before. `condition` describes
    /// the directory's current state, such as "is empty".
    pub(super) fn check_unused(&self, directory: &Path, condition: &str) -> Result<()> {
        if self.stored.is_none() {
            return Ok(());
        }
        Err(Error::new(
            Status::DataLost,
            format!(
                "{}: {condition}, but the marker file {} shows that it was initialized; mount its \
                 disk or, if the data is lost, delete the marker file",
                directory.display(),
                self.path().display()
            ),
        ))
    }

    /// Rejects an identity that belongs to another directory, or to an older copy of this
    /// directory.
    pub(super) fn check(&self, identity: &DirectoryIdentity) -> Result<()> {
        let Some(stored) = &self.stored else { return Ok(()) };
        let path = self.path();
        let path = path.display();
        if stored.disk_id != identity.disk_id {
            let reason = format!(
                "disk ID does not match the marker file {path}; the data directory was replaced"
            );
            return Err(Error::new(Status::DataForeign, reason));
        }
        if stored.open_count > identity.open_count {
            let reason = format!(
                "older than the marker file {path}; the data directory may have been restored \
                 from a backup"
            );
            return Err(Error::new(Status::DataLost, reason));
        }
        Ok(())
    }

    /// Replaces the marker, and returns whether the directory now has a marker. Call this only
    /// after `identity` is durable in the directory. Otherwise a crash could leave the marker newer
    /// than the identity file, which would look like a rollback.
    pub(super) fn write(&self, identity: &DirectoryIdentity) -> Result<bool> {
        match write_identity(self.parent_dir, &self.file_name, identity) {
            Ok(()) => Ok(true),
            Err(error) if is_denied(error.os_errno()) => Ok(self.stored.is_some()),
            Err(error) if self.stored.is_some() && is_out_of_space(error.os_errno()) => {
                tracing::warn!(%error, "cannot update the marker file");
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }
}
