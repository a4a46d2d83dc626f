//! Data directory identity, locking and loss detection.
//!
//! A node that restarts with a wiped, rolled-back or foreign directory has lost state that it
//! already acknowledged. It must refuse to start, but a first start must still be able to create
//! the directory. Two records distinguish these cases:
//!
//! - The *identity file* holds the cluster name, the node ID, a random disk ID, which identifies
//!   this directory, and a count of how often it was opened (the open count). Creation writes it
//!   first, then creates the other files, and finally sets its `complete` flag. An incomplete
//!   identity therefore means that creation was interrupted and can safely restart. Data files
//!   without an identity mean data loss. The log and the state store also record the disk ID, so
//!   files from another directory are detected.
//! - The *marker* is a copy of the identity in the parent directory (`.NAME.tenure`), where it
//!   survives a wipe or restore of the directory itself. If the marker exists, the directory is
//!   rejected when it is missing or empty, has a different ID, or has a lower open count.
//!
//! Each open increments the count and atomically replaces the identity file, then the marker. After
//! a crash the marker's count can be lower than the identity file's but never higher, so a crash is
//! never mistaken for a rollback. The count cannot detect a restored copy that was taken after the
//! most recent open. An exclusive file lock on the directory prevents concurrent use.
//!
//! If the parent directory is not writable, the directory is *unmarked* and the marker checks do
//! not apply. See [`DataDir::is_marked`].

use crate::base::mutant::mutant;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::{Disk, OsDisk, read_all, replace};
use super::in_file;
use super::overlay::DiskOverlay;
use super::reserve::{BALLAST, is_space};
use crate::base::close_on_fork::CloseOnFork;
use crate::base::codec::{self, Decode, Encode};
use crate::base::{Error, NodeId, Result, Rng, Status, SystemRng, process};

const IDENTITY: &str = "identity";
/// Maximum size of the identity file, in bytes, including the envelope header.
const IDENTITY_CAP: u64 = 4096;
/// Maximum length of a cluster name, in bytes.
const CLUSTER_ID_MAX: usize = 255;

/// Identity of a data directory, as stored in its identity file and in its marker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DirectoryIdentity {
    /// Name of the cluster that owns the directory.
    pub cluster_id: String,
    /// ID of the node that owns the directory.
    pub node_id: String,
    /// Random ID generated when the directory was created. Also stored in the log and the state
    /// store.
    pub disk_id: u128,
    /// Always 0. The ledger keeps its own recovery count.
    pub generation: u64,
    /// Number of times that the directory has been opened.
    pub opens: u64,
    /// Whether all of the directory's initial files have been created.
    pub complete: bool,
}

/// An open data directory. No other process or node can open it until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    /// `None` on a simulated disk.
    _lock: Option<DirectoryLock>,
    identity: DirectoryIdentity,
    marked: bool,
}

/// An exclusive lock on the directory, released on drop.
#[derive(Debug)]
struct DirectoryLock {
    /// Closes the descriptor in forked children, which would otherwise keep the directory
    /// locked after this process is killed. Must be the first field, so that it is dropped
    /// before the descriptor is closed.
    _kept: CloseOnFork,
    disk: OsDisk,
    generation: u64,
}

impl DirectoryLock {
    fn new(path: &Path) -> Result<DirectoryLock> {
        // Use a dedicated descriptor, so that dropping the `DataDir` releases the lock even if
        // files in the directory are still open.
        let disk = OsDisk::open(path)
            .map_err(|e| Error::io(format_args!("cannot open {}", path.display()), &e))?;
        let locking = |e: &std::io::Error| Error::io(format_args!("cannot lock {}", path.display()), e);
        let kept = CloseOnFork::new(disk.dir().map_err(|e| locking(&e))?);
        match disk.dir().map_err(std::fs::TryLockError::Error).and_then(std::fs::File::try_lock) {
            Ok(()) => {}
            Err(std::fs::TryLockError::WouldBlock) => {
                return Err(Error::new(
                    Status::DataLocked,
                    format!(
                        "cannot lock data directory {}: it is in use by another process or \
                         node; give each node its own directory",
                        path.display()
                    ),
                ));
            }
            Err(std::fs::TryLockError::Error(e)) => return Err(locking(&e)),
        }
        Ok(DirectoryLock { _kept: kept, disk, generation: process::generation() })
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Unlock explicitly. Closing is not enough, because a concurrently forked child may hold a
        // copy of the descriptor. The generation check keeps a child from unlocking for its parent.
        if process::check_generation(self.generation).is_ok()
            && let Err(error) = self.disk.dir().and_then(std::fs::File::unlock)
        {
            tracing::warn!(%error, "cannot unlock the data directory");
        }
    }
}

/// The cluster and node that are opening a data directory.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryOwner<'a> {
    /// Cluster name.
    pub cluster_id: &'a str,
    /// Node ID. `None` uses the stored ID, or generates a random one for a new directory.
    pub node_id: Option<&'a NodeId>,
    /// Whether to initialize the directory if it is missing or empty, and has no marker.
    pub create: bool,
}

/// Creates the initial files of a new data directory, given its disk and its random ID.
pub type DirectoryCreationHook<'a> = &'a mut dyn FnMut(&Arc<dyn Disk>, u128) -> Result<()>;

impl DataDir {
    /// Opens and locks the data directory at `path`. If the directory has never existed and
    /// `owner.create` is set, creates it and calls `fill` to populate it.
    ///
    /// # Errors
    /// - [`Status::DataLost`], [`Status::DataCorrupt`], [`Status::DataForeign`] or
    ///   [`Status::DataVersion`], each naming the file.
    /// - [`Status::DataLocked`] if another process or node has the directory open.
    /// - [`Status::InvalidArgument`] for an unusable path or unsafe permissions.
    /// - [`Status::Io`], or an error from `fill`.
    pub fn open(
        path: &Path,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        fill: DirectoryCreationHook<'_>,
    ) -> Result<DataDir> {
        let (parent, name) = locate(path)?;
        let path = parent.join(&name);
        let beside: Arc<dyn Disk> = Arc::new(
            OsDisk::open(&parent)
                .map_err(|e| Error::io(format_args!("cannot open {}", parent.display()), &e))?,
        );
        if !path.exists() {
            may_create(beside.as_ref(), &name, &path, owner, "does not exist")?;
            std::fs::DirBuilder::new()
                .mode(0o700)
                .create(&path)
                .and_then(|()| beside.sync_dir())
                .map_err(|e| Error::io(format_args!("cannot create {}", path.display()), &e))?;
        }
        let disk = OsDisk::open(&path)
            .map_err(|e| Error::io(format_args!("cannot open {}", path.display()), &e))?;
        check_permissions(&disk)?;
        let lock = DirectoryLock::new(&path)?;
        let opened = DataDir::open_on(Arc::new(disk), beside.as_ref(), &name, owner, rng, fill)?;
        Ok(DataDir { _lock: Some(lock), ..opened })
    }

    /// Opens the data directory at `path` for inspection, regardless of its owner. Locks it and
    /// validates its identity like [`DataDir::open`], but never writes to disk: all changes stay in
    /// memory.
    ///
    /// # Errors
    /// Same as [`DataDir::open`].
    pub fn inspect(path: &Path) -> Result<DataDir> {
        let (parent, name) = locate(path)?;
        let path = parent.join(&name);
        if !path.exists() {
            let why = format!("{}: does not exist", path.display());
            return Err(Error::new(Status::DataLost, why));
        }
        let overlay = |path: &Path| {
            OsDisk::open(path)
                .and_then(|disk| DiskOverlay::new(Arc::new(disk)))
                .map_err(|e| Error::io(format_args!("cannot open {}", path.display()), &e))
        };
        let lock = DirectoryLock::new(&path)?;
        let (disk, beside) = (overlay(&path)?, overlay(&parent)?);
        let known = read_identity(&disk, IDENTITY)
            .map_err(|e| in_file(path.join(IDENTITY).display(), &e))?;
        let owner = DirectoryOwner { cluster_id: &known.cluster_id, node_id: None, create: false };
        let mut never = |_: &Arc<dyn Disk>, _: u128| Err(Error::from(Status::Internal));
        let mut rng = SystemRng::new()?;
        let opened =
            DataDir::open_on(Arc::new(disk), &beside, &name, &owner, &mut rng, &mut never)?;
        Ok(DataDir { _lock: Some(lock), ..opened })
    }

    /// Implements [`DataDir::open`] for a directory that already exists and is locked. `beside` is
    /// the parent directory, which holds the marker.
    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        beside: &dyn Disk,
        name: &str,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        fill: DirectoryCreationHook<'_>,
    ) -> Result<DataDir> {
        if owner.cluster_id.is_empty() || owner.cluster_id.len() > CLUSTER_ID_MAX {
            return Err(Error::invalid(
                "cluster_id",
                format_args!("must be 1 to {CLUSTER_ID_MAX} bytes long"),
            ));
        }
        let at = |file: &str| disk.path().join(file).display().to_string();
        let names = disk
            .list()
            .map_err(|e| Error::io(format_args!("cannot list {}", disk.path().display()), &e))?;
        let known = if names.iter().any(|n| n == IDENTITY) {
            Some(read_identity(disk.as_ref(), IDENTITY).map_err(|e| in_file(at(IDENTITY), &e))?)
        } else {
            None
        };
        if let Some(identity) = &known {
            check_owner(identity, owner).map_err(|e| in_file(at(IDENTITY), &e))?;
        }
        let marker = read_marker(beside, name)?;
        let marker_at = || beside.path().join(marker_name(name)).display().to_string();
        let mut identity = match known {
            Some(identity) if identity.complete => {
                if let Some(marker) = &marker {
                    if marker.disk_id != identity.disk_id {
                        let why = format!(
                            "{}: disk ID does not match the marker file {}; the data \
                             directory was replaced",
                            at(IDENTITY),
                            marker_at()
                        );
                        return Err(Error::new(Status::DataForeign, why));
                    }
                    if (marker.opens > identity.opens || marker.generation > identity.generation)
                        && !mutant!("old-copy-accepted")
                    {
                        let why = format!(
                            "{}: older than the marker file {}; the data directory may have \
                             been restored from a backup",
                            at(IDENTITY),
                            marker_at()
                        );
                        return Err(Error::new(Status::DataLost, why));
                    }
                }
                identity
            }
            // Without a complete identity, the directory must be empty or left over from an
            // interrupted creation. It then holds no data and can be initialized from scratch.
            unfinished => {
                if unfinished.is_none()
                    && let Some(stranger) = names.iter().find(|n| !is_scrap(n))
                {
                    let (status, why) = if is_ours(stranger) {
                        (Status::DataLost, format!("{}: missing, although {stranger} exists", at(IDENTITY)))
                    } else {
                        (
                            Status::DataForeign,
                            format!("{}: unexpected file; a new data directory must be empty", at(stranger)),
                        )
                    };
                    return Err(Error::new(status, why));
                }
                may_create(beside, name, disk.path(), owner, "is empty")?;
                for file in names.iter().filter(|n| is_ours(n) && *n != IDENTITY) {
                    disk.remove(file)
                        .map_err(|e| Error::io(format_args!("cannot remove {}", at(file)), &e))?;
                }
                let node_id = match (owner.node_id, &unfinished) {
                    (Some(given), _) => given.to_string(),
                    (None, Some(begun)) => begun.node_id.clone(),
                    (None, None) => format!("node-{:016x}", rng.next_u64()),
                };
                let fresh = DirectoryIdentity {
                    cluster_id: owner.cluster_id.to_owned(),
                    node_id,
                    disk_id: rng.next_u128(),
                    generation: 0,
                    opens: 0,
                    complete: false,
                };
                write_identity(disk.as_ref(), IDENTITY, &fresh)?;
                fill(&disk, fresh.disk_id)?;
                DirectoryIdentity { complete: true, ..fresh }
            }
        };
        identity.opens += 1;
        if let Err(error) = write_identity(disk.as_ref(), IDENTITY, &identity) {
            // A node must be able to restart on a full disk, so free the ballast and retry.
            if !is_space(error.os_errno()) || disk.remove(BALLAST).is_err() {
                return Err(error);
            }
            tracing::warn!(
                directory = %disk.path().display(),
                %error,
                "disk is full; deleted the ballast file to open the data directory"
            );
            write_identity(disk.as_ref(), IDENTITY, &identity)?;
        }
        // Write the marker after the identity file. A crash in between leaves an older marker,
        // which is accepted. A newer marker would look like a rollback.
        let marked = match write_identity(beside, &marker_name(name), &identity) {
            Ok(()) => true,
            Err(e)
                if marker.is_none()
                    && [libc::EACCES, libc::EPERM, libc::EROFS].contains(&e.os_errno()) =>
            {
                tracing::warn!(
                    directory = %disk.path().display(),
                    error = %e,
                    "cannot create the marker file; a wiped data directory will not be detected"
                );
                false
            }
            Err(e) if marker.is_some() && is_space(e.os_errno()) => {
                tracing::warn!(
                    directory = %disk.path().display(),
                    error = %e,
                    "cannot update the marker file"
                );
                true
            }
            Err(e) => return Err(e),
        };
        Ok(DataDir { disk, _lock: None, identity, marked })
    }

    /// Returns the identity of the directory.
    pub fn identity(&self) -> &DirectoryIdentity {
        &self.identity
    }

    /// Returns the [`Disk`] that gives access to the directory's files.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns whether the parent directory holds the marker. Without it, a wiped directory is
    /// mistaken for a new one, unless `data_dir_create` is off.
    pub fn is_marked(&self) -> bool {
        self.marked
    }
}

fn marker_name(name: &str) -> String {
    format!(".{name}.tenure")
}

/// Returns whether `name` is one of the files that Tenure keeps in a data directory.
fn is_ours(name: &str) -> bool {
    [IDENTITY, super::state::FILE, BALLAST, super::clock_mark::FILE].contains(&name)
        || name.starts_with("wal")
}

/// Returns whether `name` is ignored when deciding if a directory is empty: `lost+found`, or an
/// initial identity file that was never renamed into place.
fn is_scrap(name: &str) -> bool {
    name == "lost+found" || name == format!("{IDENTITY}.new")
}

/// Splits `path` into its canonical parent directory and its final component.
fn locate(path: &Path) -> Result<(PathBuf, String)> {
    let not_usable =
        |why: &str| Error::invalid("data_dir", format_args!("{}: {why}", path.display()));
    let whole = match path.canonicalize() {
        Ok(whole) => whole,
        Err(e) if e.kind() == ErrorKind::NotFound => {
            let name = path.file_name().ok_or_else(|| not_usable("the path has no final component"))?;
            let parent = match path.parent() {
                Some(parent) if parent != Path::new("") => parent,
                _ => Path::new("."),
            };
            parent
                .canonicalize()
                .map_err(|e| Error::io(format_args!("data_dir: cannot access parent directory {}", parent.display()), &e))?
                .join(name)
        }
        Err(e) => return Err(Error::io(format_args!("data_dir: cannot open {}", path.display()), &e)),
    };
    let name = whole
        .file_name()
        .and_then(|n| n.to_str())
        .ok_or_else(|| not_usable("the directory name is missing or not valid UTF-8"))?;
    let parent = whole.parent().ok_or_else(|| not_usable("the path has no parent directory"))?;
    Ok((parent.to_owned(), name.to_owned()))
}

/// Rejects a directory that is group- or world-writable, or whose owner is neither the current user
/// nor root.
fn check_permissions(disk: &OsDisk) -> Result<()> {
    let failed = |e: std::io::Error| {
        Error::io(format_args!("cannot read the permissions of {}", disk.path().display()), &e)
    };
    let found = disk.dir().and_then(std::fs::File::metadata).map_err(failed)?;
    let refuse = |why: String| {
        Err(Error::invalid("data_dir", format_args!("{}: {why}", disk.path().display())))
    };
    if found.mode() & 0o022 != 0 {
        return refuse(format!("mode {:03o} is group- or world-writable; run chmod go-w on it", found.mode() & 0o777));
    }
    // In any user namespace, `/proc/self` has the same owner as the files this process creates.
    let us = std::fs::metadata("/proc/self")
        .map_err(|e| Error::io("cannot read /proc/self, which must be mounted", &e))?
        .uid();
    if found.uid() != us && found.uid() != 0 {
        return refuse(format!("owned by user {}, but the process runs as user {us}; run it as the owner", found.uid()));
    }
    Ok(())
}

fn may_create(
    beside: &dyn Disk,
    name: &str,
    path: &Path,
    owner: &DirectoryOwner<'_>,
    how: &str,
) -> Result<()> {
    if read_marker(beside, name)?.is_some() && !mutant!("create-on-open") {
        let marker = beside.path().join(marker_name(name));
        return Err(Error::new(
            Status::DataLost,
            format!(
                "{}: {how}, but the marker file {} shows that it was initialized; mount its \
                 disk or, if the data is lost, remove the member from the cluster, delete the \
                 marker file and rejoin",
                path.display(),
                marker.display()
            ),
        ));
    }
    if !owner.create {
        return Err(Error::new(
            Status::DataLost,
            format!("{}: {how}, and data_dir_create is off", path.display()),
        ));
    }
    Ok(())
}

fn check_owner(identity: &DirectoryIdentity, owner: &DirectoryOwner<'_>) -> Result<()> {
    if identity.cluster_id != owner.cluster_id {
        return Err(Error::new(
            Status::DataForeign,
            format!("belongs to cluster {:?}, not {:?}", identity.cluster_id, owner.cluster_id),
        ));
    }
    if owner.node_id.is_some_and(|n| n.as_str() != identity.node_id) {
        let ours = owner.node_id.map_or("", NodeId::as_str);
        return Err(Error::new(
            Status::DataForeign,
            format!("belongs to node {:?}, not {ours:?}", identity.node_id),
        ));
    }
    Ok(())
}

fn read_identity(disk: &dyn Disk, name: &str) -> Result<DirectoryIdentity> {
    let bytes = match read_all(disk, name, IDENTITY_CAP) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::FileTooLarge => {
            return Err(Error::new(Status::DataCorrupt, e.to_string()));
        }
        Err(e) => return Err(Error::io("cannot read", &e)),
    };
    if bytes.is_empty() {
        return Err(Error::new(Status::DataLost, "the file is empty"));
    }
    let identity: DirectoryIdentity =
        codec::decode(codec::EnvelopeKind::Identity, &bytes, IDENTITY_CAP as usize)?;
    NodeId::new(&identity.node_id)
        .map_err(|e| Error::new(Status::DataCorrupt, e.message().to_owned()))?;
    Ok(identity)
}

fn read_marker(beside: &dyn Disk, name: &str) -> Result<Option<DirectoryIdentity>> {
    let marker = marker_name(name);
    match beside.open(&marker) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        _ => read_identity(beside, &marker)
            .map(Some)
            .map_err(|e| in_file(beside.path().join(&marker).display(), &e)),
    }
}

fn write_identity(disk: &dyn Disk, name: &str, identity: &DirectoryIdentity) -> Result<()> {
    let bytes = codec::encode(codec::EnvelopeKind::Identity, identity)?;
    replace(disk, name, &bytes)
        .map_err(|e| Error::io(format_args!("cannot write {}", disk.path().join(name).display()), &e))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::base::SeededRng;
    use crate::store::crash_disk::{CrashDisk, DiskFault};

    fn owner<'a>() -> DirectoryOwner<'a> {
        DirectoryOwner { cluster_id: "c", node_id: None, create: true }
    }

    fn fill(disk: &Arc<dyn Disk>, _: u128) -> Result<()> {
        replace(disk.as_ref(), "wal-1", b"log").map_err(|e| Error::io("cannot populate the directory", &e))
    }

    fn open(path: &Path, owner: &DirectoryOwner<'_>) -> Result<DataDir> {
        DataDir::open(path, owner, &mut SeededRng::new(1), &mut fill)
    }

    fn refused(path: &Path, owner: &DirectoryOwner<'_>, status: Status, names: &str) {
        let before = std::fs::read_dir(path).map(|d| d.count()).ok();
        let e = open(path, owner).unwrap_err();
        assert_eq!(e.status(), status, "{e}");
        assert!(e.message().contains(names), "{e}");
        assert_eq!(std::fs::read_dir(path).map(|d| d.count()).ok(), before, "nothing is created");
    }

    #[test]
    fn it_is_made_once_and_remembered() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        refused(&path, &DirectoryOwner { create: false, ..owner() }, Status::DataLost, "data");
        let made = open(&path, &owner()).unwrap();
        assert!(made.is_marked());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        let id = made.identity().clone();
        assert_eq!((id.opens, id.complete), (1, true));
        refused(&path, &owner(), Status::DataLocked, "data");
        drop(made);
        let again = open(&path, &DirectoryOwner { create: false, ..owner() }).unwrap();
        assert_eq!(*again.identity(), DirectoryIdentity { opens: 2, ..id });
    }

    #[test]
    fn a_wiped_directory_is_not_made_anew() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        drop(open(&path, &owner()).unwrap());
        let identity = path.join("identity");
        std::fs::remove_file(&identity).unwrap();
        refused(&path, &owner(), Status::DataLost, "identity");
        std::fs::remove_file(path.join("wal-1")).unwrap();
        refused(&path, &owner(), Status::DataLost, ".data.tenure");
        std::fs::remove_dir(&path).unwrap();
        refused(&path, &owner(), Status::DataLost, ".data.tenure");
    }

    #[test]
    fn what_is_not_ours_is_left_alone() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        let (a, b) = (NodeId::new("a").unwrap(), NodeId::new("b").unwrap());
        drop(open(&path, &DirectoryOwner { node_id: Some(&a), ..owner() }).unwrap());
        refused(
            &path,
            &DirectoryOwner { node_id: Some(&b), ..owner() },
            Status::DataForeign,
            "identity",
        );
        refused(
            &path,
            &DirectoryOwner { cluster_id: "other", ..owner() },
            Status::DataForeign,
            "identity",
        );

        let strange = temporary.path().join("strange");
        std::fs::create_dir(&strange).unwrap();
        std::fs::set_permissions(&strange, PermissionsExt::from_mode(0o700)).unwrap();
        std::fs::write(strange.join("thesis.tex"), b"").unwrap();
        refused(&strange, &owner(), Status::DataForeign, "thesis.tex");

        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o770)).unwrap();
        refused(&path, &owner(), Status::InvalidArgument, "770");
        refused(&temporary.path().join("no/such"), &owner(), Status::Io, "no");
        refused(Path::new("/"), &owner(), Status::InvalidArgument, "data_dir");
    }

    #[test]
    fn an_older_or_another_copy_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let (path, copy, other) = (
            temporary.path().join("data"),
            temporary.path().join("copy"),
            temporary.path().join("other"),
        );
        drop(open(&path, &owner()).unwrap());
        std::fs::copy(path.join("identity"), &copy).unwrap();
        drop(open(&path, &owner()).unwrap());
        std::fs::copy(&copy, path.join("identity")).unwrap();
        refused(&path, &owner(), Status::DataLost, "identity");

        DataDir::open(&other, &owner(), &mut SeededRng::new(2), &mut fill).unwrap();
        std::fs::copy(other.join("identity"), path.join("identity")).unwrap();
        refused(&path, &owner(), Status::DataForeign, "identity");
        // A directory that is moved intact is accepted, and gets a marker at its new location.
        let moved = temporary.path().join("moved");
        std::fs::rename(&other, &moved).unwrap();
        assert!(open(&moved, &DirectoryOwner { create: false, ..owner() }).unwrap().is_marked());
    }

    #[test]
    fn a_damaged_or_empty_identity_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        drop(open(&path, &owner()).unwrap());
        for file in [path.join("identity"), temporary.path().join(".data.tenure")] {
            let name = file.file_name().unwrap().to_str().unwrap();
            let good = std::fs::read(&file).unwrap();
            for bit in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                std::fs::write(&file, bad).unwrap();
                refused(&path, &owner(), Status::DataCorrupt, name);
            }
            std::fs::write(&file, b"").unwrap();
            refused(&path, &owner(), Status::DataLost, name);
            std::fs::write(&file, vec![0; 5000]).unwrap();
            refused(&path, &owner(), Status::DataCorrupt, name);
            std::fs::write(&file, good).unwrap();
        }
        open(&path, &owner()).unwrap();
    }

    #[test]
    fn a_full_disk_opens_with_the_reserve() {
        let (disk, beside) = (CrashDisk::new(1), CrashDisk::new(2));
        let open = || {
            let (disk, mut rng): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), SeededRng::new(1));
            DataDir::open_on(disk, &beside, "data", &owner(), &mut rng, &mut fill)
        };
        let first = open().unwrap().identity().clone();
        replace(&disk, BALLAST, &[0; 4096]).unwrap();
        disk.set_capacity(disk.used());
        beside.set_capacity(beside.used());
        assert_eq!(open().unwrap().identity().opens, first.opens + 1);
        assert!(!disk.list().unwrap().contains(&BALLAST.to_owned()));
        // The space freed from the ballast also suffices for the next start.
        assert_eq!(open().unwrap().identity().opens, first.opens + 2);
    }

    // F26.
    #[test]
    fn making_it_may_be_cut_short_anywhere() {
        let open = |disk: &CrashDisk, beside: &CrashDisk| {
            let (disk, mut rng): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), SeededRng::new(1));
            DataDir::open_on(disk, beside, "data", &owner(), &mut rng, &mut fill)
        };
        let mut made_again = 0;
        for seed in 0..20 {
            for cut in 0.. {
                let (disk, beside) = (CrashDisk::new(seed), CrashDisk::new(seed + 1));
                let at_parent = cut >= 100;
                if at_parent {
                    beside.plan(cut - 100, DiskFault::PowerCut)
                } else {
                    disk.plan(cut, DiskFault::PowerCut)
                }
                let first = open(&disk, &beside);
                let hits = disk.hits() + beside.hits();
                let (disk, beside) = (disk.power_cycle(), beside.power_cycle());
                let second =
                    open(&disk, &beside).unwrap_or_else(|e| panic!("seed {seed}, cut {cut}: {e}"));
                assert!(
                    second.identity().complete
                        && disk.list().unwrap().contains(&"wal-1".to_owned())
                );
                made_again += u32::from(first.is_err() && second.identity().opens == 1);
                // Once complete, the directory is never recreated.
                let third = open(&disk.power_cycle(), &beside.power_cycle()).unwrap();
                assert_eq!(third.identity().disk_id, second.identity().disk_id);
                if hits == 0 {
                    if at_parent {
                        break;
                    }
                    assert!(first.is_ok());
                }
                assert!(cut < 150, "the number of operations is bounded");
            }
        }
        assert!(made_again > 20);
    }
}
