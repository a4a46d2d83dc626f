//! Detects that a node's data directory was wiped, replaced or rolled back.
//!
//! A node with such a directory has forgotten its leases, and only its clock keeps it from
//! reissuing fencing tokens. So the node keeps a *marker*: a copy of its identity file (see `dir`),
//! stored as `.NAME.tenure` in the parent directory. There the marker survives a wipe or restore of
//! the data directory.
//!
//! A standalone node rejects a directory that its marker contradicts. A cluster member opens it,
//! because the other members may still have the data, and they decide whether it may join. Such a
//! [`StaleMarker`] only keeps the member from bootstrapping a new cluster. It stays until the
//! member belongs to a cluster again, so that a restart does not forget the loss.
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
use std::sync::Arc;

use super::dir::{DirectoryIdentity, read_identity, write_identity};
use super::disk::Disk;
use super::in_file;
use super::reserve::is_out_of_space;
use crate::base::{Error, Result, Status};

/// What the marker means to whoever opens a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerUse {
    /// The marker is neither read nor written.
    Ignore,
    /// A directory that the marker contradicts is rejected.
    Standalone,
    /// A marker that contradicts the directory becomes a [`StaleMarker`].
    Member {
        /// The setting `first_token`. It permits a bootstrap if the lost cluster had a lower one.
        first_token: u64,
        /// Whether the member knows another node's address. If not, it could only bootstrap, so a
        /// wiped directory is rejected at once, and stays empty for a restore.
        can_join: bool,
    },
    /// The marker is overwritten, because the caller accounts for the lost tokens.
    Replace,
}

/// The marker file of one data directory. The file need not exist.
#[derive(Clone, Debug)]
pub(super) struct Marker {
    parent_dir: Arc<dyn Disk>,
    file_name: String,
    usage: MarkerUse,
    /// The file's content, or why it is unreadable.
    stored: Option<Result<DirectoryIdentity>>,
}

/// The marker of a directory that a member has lost.
#[derive(Debug)]
pub struct StaleMarker {
    marker: Marker,
    directory: PathBuf,
    identity: DirectoryIdentity,
}

impl StaleMarker {
    /// Returns why the member must not bootstrap a cluster, unless `first_token` permits that.
    pub fn bootstrap_blocker(&self) -> Option<Error> {
        self.marker.check_bootstrap(&self.directory).err()
    }

    /// Replaces the marker. Call this once the member belongs to a cluster.
    pub fn replace(self) {
        self.marker.write_or_warn(&self.identity);
    }
}

/// The marker of an open directory.
#[derive(Debug)]
pub(super) enum MarkerState {
    Absent,
    Written,
    Stale(Box<StaleMarker>),
}

/// Returns whether `errno` means that this process may not use the parent directory.
pub(super) fn is_denied(errno: i32) -> bool {
    [libc::EACCES, libc::EPERM, libc::EROFS].contains(&errno)
}

impl Marker {
    /// Reads the marker of the directory `name` in `parent_dir`.
    pub(super) fn read(parent_dir: Arc<dyn Disk>, name: &str, usage: MarkerUse) -> Marker {
        let file_name = format!(".{name}.tenure");
        let mut marker = Marker { parent_dir, file_name, usage, stored: None };
        let is_absent = |e: std::io::Error| {
            e.kind() == std::io::ErrorKind::NotFound || e.raw_os_error().is_some_and(is_denied)
        };
        if !marker.parent_dir.open(&marker.file_name).is_err_and(is_absent) {
            let stored = read_identity(marker.parent_dir.as_ref(), &marker.file_name);
            marker.stored = Some(stored.map_err(|e| in_file(marker.path().display(), &e)));
        }
        marker
    }

    fn path(&self) -> PathBuf {
        self.parent_dir.path().join(&self.file_name)
    }

    /// Rejects the initialization of a directory that was initialized before. `condition` describes
    /// the directory's current state, such as "is empty".
    pub(super) fn check_unused(&self, directory: &Path, condition: &str) -> Result<()> {
        match self.usage {
            MarkerUse::Standalone => {}
            MarkerUse::Member { can_join: false, .. } => return self.check_bootstrap(directory),
            _ => return Ok(()),
        }
        if self.stored.clone().transpose()?.is_none() {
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

    /// Rejects the bootstrap of a cluster that could repeat the tokens of the marker's cluster.
    fn check_bootstrap(&self, directory: &Path) -> Result<()> {
        let (Some(stored), MarkerUse::Member { first_token, .. }) = (&self.stored, self.usage)
        else {
            return Ok(());
        };
        // A `first_token` that was left in the configuration says nothing about the later tokens.
        if first_token > stored.as_ref().map_or(0, |lost| lost.first_token) {
            return Ok(());
        }
        Err(Error::new(
            Status::DataLost,
            format!(
                "cannot bootstrap a cluster: the marker file {} shows that {} has lost its data, \
                 so fencing tokens could repeat; mount its disk, join the cluster with `seeds`, \
                 restore a snapshot, or raise `first_token` to the last token issued; to rely on \
                 the clock alone for new tokens, delete the marker file",
                self.path().display(),
                directory.display()
            ),
        ))
    }

    /// Rejects the identity of a standalone node if the marker contradicts it.
    pub(super) fn check(&self, identity: &DirectoryIdentity) -> Result<()> {
        if self.usage == MarkerUse::Standalone { self.compare(identity) } else { Ok(()) }
    }

    /// Rejects an identity that belongs to another directory, or to an older copy of this
    /// directory.
    fn compare(&self, identity: &DirectoryIdentity) -> Result<()> {
        let Some(stored) = self.stored.clone().transpose()? else { return Ok(()) };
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

    /// Replaces the marker, unless it is stale. Call this only after `identity` is durable in the
    /// directory. Otherwise a crash could leave the marker newer than the identity file, which
    /// would look like a rollback.
    pub(super) fn update(
        self,
        directory: &Path,
        identity: &DirectoryIdentity,
    ) -> Result<MarkerState> {
        let is_written = match self.usage {
            MarkerUse::Standalone => self.write(identity)?,
            MarkerUse::Member { .. } if self.compare(identity).is_err() => {
                let (directory, identity) = (directory.to_owned(), identity.clone());
                let stale = StaleMarker { marker: self, directory, identity };
                return Ok(MarkerState::Stale(Box::new(stale)));
            }
            _ => self.write_or_warn(identity),
        };
        Ok(if is_written { MarkerState::Written } else { MarkerState::Absent })
    }

    /// A fault of the parent directory must not take a member out of its cluster.
    fn write_or_warn(&self, identity: &DirectoryIdentity) -> bool {
        self.write(identity)
            .inspect_err(|error| tracing::warn!(%error, "cannot write the marker file"))
            .unwrap_or(false)
    }

    /// Returns whether the directory has a marker afterwards.
    fn write(&self, identity: &DirectoryIdentity) -> Result<bool> {
        match write_identity(self.parent_dir.as_ref(), &self.file_name, identity) {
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
