//! Data directory identity, locking and loss detection.
//!
//! The *identity file* holds the cluster name, the node ID, a random *disk ID* that identifies this
//! directory, and the *open count*, which is the number of times the directory was opened. A new
//! directory is created in three steps: write the identity file, create the other files, and set
//! the identity's `complete` flag. If the flag is not set, creation was therefore interrupted and
//! can safely restart. If data files exist but the identity file does not, data has been lost.
//!
//! The log and the state store also record the disk ID, so files from another directory are
//! detected. A lock prevents concurrent use; see [`super::dir_lock`].
//!
//! A node that restarts with a wiped, rolled-back or replaced directory has lost state that it
//! already acknowledged. Nothing inside the directory can reveal that loss. The other members of a
//! cluster detect it by the disk ID and the open count. Without them, a node relies on a *marker
//! file*, a copy of the identity file in the parent directory; see [`super::marker`].

use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::dir_lock::{DirectoryLock, LOCK_FILE, in_use};
use super::disk::{Disk, OsDisk, read_all, replace};
use super::in_file;
use super::marker::{Marker, MarkerState, MarkerUse, StaleMarker, is_denied};
use super::overlay::DiskOverlay;
use super::reserve::{BALLAST, is_out_of_space};
use crate::base::codec::{self, Decode, Encode};
use crate::base::{Error, NodeId, Result, Rng, Status, SystemRng, permissions};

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
    /// The highest setting `first_token` with which a member has opened the directory.
    pub first_token: u64,
    /// Number of times that the directory has been opened.
    pub open_count: u64,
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
    marker: MarkerState,
}

/// The cluster and node that are opening a data directory.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryOwner<'a> {
    /// Cluster name.
    pub cluster_id: &'a str,
    /// Node ID. `None` uses the stored ID, or generates a random one for a new directory.
    pub node_id: Option<&'a NodeId>,
    /// Whether to initialize the directory if it is missing or empty.
    pub create: bool,
    /// How to use the marker file, which detects a wiped data directory. The marker is skipped if
    /// the parent directory is not writable.
    pub marker: MarkerUse,
}

/// Creates the initial files of a new data directory, given its disk and its disk ID.
pub type DirectoryCreationHook<'a> = &'a mut dyn FnMut(&Arc<dyn Disk>, u128) -> Result<()>;

/// See [`DataDir::open_checked`].
pub type DirectoryCheck<'a> = &'a mut dyn FnMut(&Arc<dyn Disk>, u128) -> Result<()>;

impl DataDir {
    /// Opens and locks the data directory at `path`. A missing or empty directory is initialized if
    /// `owner.create` is set, unless a marker file shows that the directory was initialized before.
    /// Initialization calls `populate` to create the initial files.
    ///
    /// # Errors
    /// - [`Status::DataLost`], [`Status::DataCorrupt`], [`Status::DataForeign`] or
    ///   [`Status::DataVersion`], each naming the file.
    /// - [`Status::DataLocked`] if another process or node has the directory open.
    /// - [`Status::InvalidArgument`] for an unusable path or unsafe permissions.
    /// - [`Status::Io`], or an error from `populate`.
    pub fn open(
        path: &Path,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        populate: DirectoryCreationHook<'_>,
    ) -> Result<DataDir> {
        DataDir::open_checked(path, owner, rng, populate, &mut |_, _| Ok(()))
    }

    /// Like [`DataDir::open`], but lets `check` reject an existing directory before any byte has
    /// changed. `check` gets the disk ID, and a view of the files that discards all writes.
    ///
    /// # Errors
    /// Same as [`DataDir::open`], or an error from `check`.
    pub fn open_checked(
        path: &Path,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        populate: DirectoryCreationHook<'_>,
        check: DirectoryCheck<'_>,
    ) -> Result<DataDir> {
        DataDir::open_path(path, owner, rng, populate, check).map_err(|e| explain_denial(path, e))
    }

    fn open_path(
        path: &Path,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        populate: DirectoryCreationHook<'_>,
        check: DirectoryCheck<'_>,
    ) -> Result<DataDir> {
        let (parent, name) = locate(path)?;
        let path = parent.join(&name);
        let parent_dir: Option<Arc<dyn Disk>> =
            match (owner.marker != MarkerUse::Ignore).then(|| open_disk(&parent)) {
                Some(Err(error)) if is_denied(error.os_errno()) => None,
                opened => opened.transpose()?.map(|dir| Arc::new(dir) as _),
            };
        let read_marker = || parent_dir.clone().map(|dir| Marker::read(dir, &name, owner.marker));
        if !path.exists() {
            check_may_create(read_marker().as_ref(), &path, owner, "does not exist")?;
            std::fs::DirBuilder::new()
                .mode(0o700)
                .create(&path)
                .and_then(|()| OsDisk::open(&parent)?.sync_dir())
                .map_err(|e| Error::io(format_args!("cannot create {}", path.display()), &e))?;
        }
        let disk = Arc::new(open_disk(&path)?);
        let mut lock = DirectoryLock::new(&path)?;
        check_permissions(&disk)?;
        // Read the marker under the lock, so that no other process is updating it.
        let marker = read_marker();
        let stored = examine(disk.as_ref(), marker.as_ref(), owner)?;
        if let Some(stored) = stored.as_ref().filter(|stored| stored.complete) {
            check(&view_of(disk.clone())?, stored.disk_id)?;
        }
        // A directory that is rejected must not gain a file, so the lock file comes last.
        if !lock.has_file() {
            with_space(disk.as_ref(), || lock.add_file(&disk, &path))?;
            // Another machine may have used the directory since the checks.
            if examine(disk.as_ref(), marker.as_ref(), owner)? != stored {
                return Err(in_use(&path));
            }
        }
        let opened = DataDir::open_on(disk, marker, owner, rng, populate)?;
        Ok(DataDir { _lock: Some(lock), ..opened })
    }

    /// Opens the data directory at `path` for inspection, regardless of its owner. Locks the
    /// directory and validates its identity like [`DataDir::open`], but never writes to disk: all
    /// changes stay in memory.
    ///
    /// # Errors
    /// Same as [`DataDir::open`].
    pub fn inspect(path: &Path) -> Result<DataDir> {
        let (parent, name) = locate(path)?;
        let path = parent.join(&name);
        if !path.exists() {
            let reason = format!("{}: does not exist", path.display());
            return Err(Error::new(Status::DataLost, reason));
        }
        let lock = DirectoryLock::new(&path)?;
        let disk = view_of(Arc::new(open_disk(&path)?))?;
        let stored = read_identity(disk.as_ref(), IDENTITY)
            .map_err(|e| in_file(path.join(IDENTITY).display(), &e))?;
        let owner = DirectoryOwner {
            cluster_id: &stored.cluster_id,
            node_id: None,
            create: false,
            marker: MarkerUse::Ignore,
        };
        let mut never_populate = |_: &Arc<dyn Disk>, _: u128| Err(Error::from(Status::Internal));
        let mut rng = SystemRng::new()?;
        let opened = DataDir::open_on(disk, None, &owner, &mut rng, &mut never_populate)?;
        Ok(DataDir { _lock: Some(lock), ..opened })
    }

    /// Implements [`DataDir::open`] for a directory that already exists and is locked.
    fn open_on(
        disk: Arc<dyn Disk>,
        marker: Option<Marker>,
        owner: &DirectoryOwner<'_>,
        rng: &mut dyn Rng,
        populate: DirectoryCreationHook<'_>,
    ) -> Result<DataDir> {
        let mut identity = match examine(disk.as_ref(), marker.as_ref(), owner)? {
            Some(identity) if identity.complete => identity,
            // The directory is empty or left over from an interrupted creation. It holds no data
            // and can be initialized from scratch.
            unfinished => {
                let node_id = match (owner.node_id, unfinished) {
                    (Some(given), _) => given.to_string(),
                    (None, Some(partial)) => partial.node_id,
                    (None, None) => format!("node-{:016x}", rng.next_u64()),
                };
                let fresh = DirectoryIdentity {
                    cluster_id: owner.cluster_id.to_owned(),
                    node_id,
                    disk_id: rng.secret()?,
                    first_token: 0,
                    open_count: 0,
                    complete: false,
                };
                remove_data_files(disk.as_ref())?;
                write_identity(disk.as_ref(), IDENTITY, &fresh)?;
                populate(&disk, fresh.disk_id)?;
                DirectoryIdentity { complete: true, ..fresh }
            }
        };
        identity.open_count += 1;
        if let MarkerUse::Member { first_token, .. } = owner.marker {
            identity.first_token = identity.first_token.max(first_token);
        }
        with_space(disk.as_ref(), || write_identity(disk.as_ref(), IDENTITY, &identity))?;
        let marker = marker.map(|marker| marker.update(disk.path(), &identity)).transpose()?;
        Ok(DataDir { disk, _lock: None, identity, marker: marker.unwrap_or(MarkerState::Absent) })
    }

    /// Returns the identity of the directory.
    pub fn identity(&self) -> &DirectoryIdentity {
        &self.identity
    }

    /// Returns the [`Disk`] that gives access to the directory's files.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns whether the parent directory holds a marker file. If there is no marker and
    /// `data_dir_create` is on, a standalone node mistakes a wiped directory for a new one.
    pub fn is_marked(&self) -> bool {
        !matches!(self.marker, MarkerState::Absent)
    }

    /// Takes the marker of a member's lost directory, if there is one. The caller must honor it.
    pub fn take_stale_marker(&mut self) -> Option<StaleMarker> {
        match std::mem::replace(&mut self.marker, MarkerState::Written) {
            MarkerState::Stale(stale) => return Some(*stale),
            other => self.marker = other,
        }
        None
    }
}

/// Checks that `owner` may open or initialize a directory, and returns the stored identity. Changes
/// nothing.
fn examine(
    disk: &dyn Disk,
    marker: Option<&Marker>,
    owner: &DirectoryOwner<'_>,
) -> Result<Option<DirectoryIdentity>> {
    if owner.cluster_id.is_empty() || owner.cluster_id.len() > CLUSTER_ID_MAX {
        return Err(Error::invalid(
            "cluster_id",
            format_args!("must be 1 to {CLUSTER_ID_MAX} bytes long"),
        ));
    }
    let in_identity = |e: Error| in_file(disk.path().join(IDENTITY).display(), &e);
    let names = list(disk)?;
    let stored = if names.iter().any(|name| name == IDENTITY) {
        let stored = read_identity(disk, IDENTITY).map_err(in_identity)?;
        check_owner(&stored, owner).map_err(in_identity)?;
        Some(stored)
    } else {
        check_empty(disk.path(), &names)?;
        None
    };
    match stored.as_ref().filter(|stored| stored.complete) {
        Some(stored) => {
            marker.map_or(Ok(()), |marker| marker.check(stored)).map_err(in_identity)?
        }
        None => check_may_create(marker, disk.path(), owner, "is empty")?,
    }
    Ok(stored)
}

fn open_disk(path: &Path) -> Result<OsDisk> {
    OsDisk::open(path).map_err(|e| Error::io(format_args!("cannot open {}", path.display()), &e))
}

fn view_of(disk: Arc<dyn Disk>) -> Result<Arc<dyn Disk>> {
    let action = format!("cannot open {}", disk.path().display());
    Ok(Arc::new(DiskOverlay::new(disk).map_err(|e| Error::io(action, &e))?))
}

fn list(disk: &dyn Disk) -> Result<Vec<String>> {
    disk.list().map_err(|e| Error::io(format_args!("cannot list {}", disk.path().display()), &e))
}

/// Returns whether `name` is one of the files that Tenure keeps in a data directory.
fn is_data_file(name: &str) -> bool {
    [IDENTITY, super::state::FILE, BALLAST, super::clock_mark::FILE].contains(&name)
        || name.starts_with("wal")
}

/// Checks that a directory without an identity file is empty.
fn check_empty(path: &Path, names: &[String]) -> Result<()> {
    // File systems create `lost+found` and `.snapshot` in a new volume. `identity.new` is an
    // initial identity file that was never renamed into place.
    const IGNORED: [&str; 4] = ["lost+found", ".snapshot", "identity.new", LOCK_FILE];
    let Some(existing) = names.iter().find(|name| !IGNORED.contains(&name.as_str())) else {
        return Ok(());
    };
    let at = |file: &str| path.join(file).display().to_string();
    Err(if is_data_file(existing) {
        let reason = format!("{}: missing, although {existing} exists", at(IDENTITY));
        Error::new(Status::DataLost, reason)
    } else {
        let reason =
            format!("{}: unexpected file; a new data directory must be empty", at(existing));
        Error::new(Status::DataForeign, reason)
    })
}

/// Removes the files of an interrupted creation, except for the identity file.
fn remove_data_files(disk: &dyn Disk) -> Result<()> {
    for name in list(disk)?.iter().filter(|name| is_data_file(name) && *name != IDENTITY) {
        disk.remove(name).map_err(|e| {
            Error::io(format_args!("cannot remove {}", disk.path().join(name).display()), &e)
        })?;
    }
    Ok(())
}

/// Splits `path` into its canonical parent directory and its final component.
fn locate(path: &Path) -> Result<(PathBuf, String)> {
    let invalid =
        |reason: &str| Error::invalid("data_dir", format_args!("{}: {reason}", path.display()));
    let canonical = match path.canonicalize() {
        Ok(canonical) => canonical,
        Err(e) if e.kind() == ErrorKind::NotFound => {
            let name =
                path.file_name().ok_or_else(|| invalid("the path has no final component"))?;
            let parent = match path.parent() {
                Some(parent) if parent != Path::new("") => parent,
                _ => Path::new("."),
            };
            parent
                .canonicalize()
                .map_err(|e| {
                    Error::io(
                        format_args!(
                            "data_dir: cannot access parent directory {}",
                            parent.display()
                        ),
                        &e,
                    )
                })?
                .join(name)
        }
        Err(e) => {
            return Err(Error::io(format_args!("data_dir: cannot open {}", path.display()), &e));
        }
    };
    let name = canonical
        .file_name()
        .and_then(|n| n.to_str())
        .ok_or_else(|| invalid("the directory name is missing or not valid UTF-8"))?;
    let parent = canonical.parent().ok_or_else(|| invalid("the path has no parent directory"))?;
    Ok((parent.to_owned(), name.to_owned()))
}

/// Adds the remedy to an error, if the cause is that another user owns the directory at `path`, or
/// a file in it. A restore or a recovery by root leaves the directory so.
fn explain_denial(path: &Path, error: Error) -> Error {
    let files = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let files =
        files.filter(|file| file.file_name().and_then(|n| n.to_str()).is_some_and(is_data_file));
    permissions::explain_denial(error, path, files)
}

/// Rejects a directory if another user can modify its content, or may have created that content.
fn check_permissions(disk: &OsDisk) -> Result<()> {
    let failed = |path: &Path, e: std::io::Error| {
        Error::io(format_args!("cannot read the permissions of {}", path.display()), &e)
    };
    let metadata = disk.dir().and_then(std::fs::File::metadata);
    permissions::check_data_directory(disk.path(), &metadata.map_err(|e| failed(disk.path(), e))?)?;
    for name in list(disk)?.iter().filter(|name| is_data_file(name)) {
        let path = disk.path().join(name);
        let metadata = path.symlink_metadata().map_err(|e| failed(&path, e))?;
        permissions::check_data_file(&path, &metadata)?;
    }
    Ok(())
}

fn check_may_create(
    marker: Option<&Marker>,
    path: &Path,
    owner: &DirectoryOwner<'_>,
    condition: &str,
) -> Result<()> {
    marker.map_or(Ok(()), |marker| marker.check_unused(path, condition))?;
    if !owner.create {
        return Err(Error::new(
            Status::DataLost,
            format!("{}: {condition}, and data_dir_create is off", path.display()),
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
        let expected = owner.node_id.map_or("", NodeId::as_str);
        return Err(Error::new(
            Status::DataForeign,
            format!("belongs to node {:?}, not {expected:?}", identity.node_id),
        ));
    }
    Ok(())
}

pub(super) fn read_identity(disk: &dyn Disk, name: &str) -> Result<DirectoryIdentity> {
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

/// Calls `write`. A node must be able to restart on a full disk, so this deletes the ballast file
/// (a placeholder that reserves space; see `reserve`) and tries again if necessary.
fn with_space(disk: &dyn Disk, mut write: impl FnMut() -> Result<()>) -> Result<()> {
    match write() {
        Err(error) if is_out_of_space(error.os_errno()) && disk.remove(BALLAST).is_ok() => {
            tracing::warn!(
                directory = %disk.path().display(),
                %error,
                "disk is full; deleted the ballast file to open the data directory"
            );
            write()
        }
        result => result,
    }
}

pub(super) fn write_identity(
    disk: &dyn Disk,
    name: &str,
    identity: &DirectoryIdentity,
) -> Result<()> {
    let bytes = codec::encode(codec::EnvelopeKind::Identity, identity)?;
    replace(disk, name, &bytes).map_err(|e| {
        Error::io(format_args!("cannot write {}", disk.path().join(name).display()), &e)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::base::SeededRng;
    use crate::store::crash_disk::{CrashDisk, DiskFault};

    fn owner<'a>() -> DirectoryOwner<'a> {
        DirectoryOwner {
            cluster_id: "c",
            node_id: None,
            create: true,
            marker: MarkerUse::Standalone,
        }
    }

    fn populate(disk: &Arc<dyn Disk>, _: u128) -> Result<()> {
        replace(disk.as_ref(), "wal-1", b"log")
            .map_err(|e| Error::io("cannot populate the directory", &e))
    }

    fn open(path: &Path, owner: &DirectoryOwner<'_>) -> Result<DataDir> {
        DataDir::open(path, owner, &mut SeededRng::new(1), &mut populate)
    }

    fn assert_rejected(path: &Path, owner: &DirectoryOwner<'_>, status: Status, names: &str) {
        let before = std::fs::read_dir(path).map(|d| d.count()).ok();
        let e = open(path, owner).unwrap_err();
        assert_eq!(e.status(), status, "{e}");
        assert!(e.message().contains(names), "{e}");
        assert_eq!(std::fs::read_dir(path).map(|d| d.count()).ok(), before, "nothing is created");
    }

    #[test]
    fn directory_is_created_once_and_keeps_its_identity() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        assert_rejected(
            &path,
            &DirectoryOwner { create: false, ..owner() },
            Status::DataLost,
            "data",
        );
        let created = open(&path, &owner()).unwrap();
        assert!(created.is_marked());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        let id = created.identity().clone();
        assert_eq!((id.open_count, id.complete), (1, true));
        assert_rejected(&path, &owner(), Status::DataLocked, "data");
        drop(created);
        let again = open(&path, &DirectoryOwner { create: false, ..owner() }).unwrap();
        assert_eq!(*again.identity(), DirectoryIdentity { open_count: 2, ..id });
    }

    #[test]
    fn wiped_directory_is_not_recreated() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        drop(open(&path, &owner()).unwrap());
        let identity = path.join("identity");
        std::fs::remove_file(&identity).unwrap();
        assert_rejected(&path, &owner(), Status::DataLost, "identity");
        std::fs::remove_file(path.join("wal-1")).unwrap();
        assert_rejected(&path, &owner(), Status::DataLost, ".data.tenure");
        std::fs::remove_dir_all(&path).unwrap();
        assert_rejected(&path, &owner(), Status::DataLost, ".data.tenure");
    }

    #[test]
    fn foreign_directory_is_rejected_unchanged() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("data");
        let (a, b) = (NodeId::new("a").unwrap(), NodeId::new("b").unwrap());
        drop(open(&path, &DirectoryOwner { node_id: Some(&a), ..owner() }).unwrap());
        assert_rejected(
            &path,
            &DirectoryOwner { node_id: Some(&b), ..owner() },
            Status::DataForeign,
            "identity",
        );
        assert_rejected(
            &path,
            &DirectoryOwner { cluster_id: "other", ..owner() },
            Status::DataForeign,
            "identity",
        );

        let unrelated = temporary.path().join("strange");
        std::fs::create_dir(&unrelated).unwrap();
        std::fs::set_permissions(&unrelated, PermissionsExt::from_mode(0o700)).unwrap();
        std::fs::write(unrelated.join("thesis.tex"), b"").unwrap();
        assert_rejected(&unrelated, &owner(), Status::DataForeign, "thesis.tex");

        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o777)).unwrap();
        assert_rejected(&path, &owner(), Status::InvalidArgument, "777");
        assert_rejected(&temporary.path().join("no/such"), &owner(), Status::Io, "no");
        assert_rejected(Path::new("/"), &owner(), Status::InvalidArgument, "data_dir");
    }

    #[test]
    fn stale_or_foreign_copy_is_rejected() {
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
        assert_rejected(&path, &owner(), Status::DataLost, "identity");

        DataDir::open(&other, &owner(), &mut SeededRng::new(2), &mut populate).unwrap();
        std::fs::copy(other.join("identity"), path.join("identity")).unwrap();
        assert_rejected(&path, &owner(), Status::DataForeign, "identity");
        // A directory that is moved intact is accepted, and gets a marker at its new location.
        let moved = temporary.path().join("moved");
        std::fs::rename(&other, &moved).unwrap();
        assert!(open(&moved, &DirectoryOwner { create: false, ..owner() }).unwrap().is_marked());
    }

    #[test]
    fn corrupt_or_empty_identity_is_rejected() {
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
                assert_rejected(&path, &owner(), Status::DataCorrupt, name);
            }
            std::fs::write(&file, b"").unwrap();
            assert_rejected(&path, &owner(), Status::DataLost, name);
            std::fs::write(&file, vec![0; 5000]).unwrap();
            assert_rejected(&path, &owner(), Status::DataCorrupt, name);
            std::fs::write(&file, good).unwrap();
        }
        open(&path, &owner()).unwrap();
    }

    #[test]
    fn full_disk_opens_by_freeing_the_ballast() {
        let (disk, parent_dir) = (CrashDisk::new(1), CrashDisk::new(2));
        let open = || {
            let (disk, mut rng): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), SeededRng::new(1));
            let marker = Marker::read(Arc::new(parent_dir.clone()), "data", MarkerUse::Standalone);
            DataDir::open_on(disk, Some(marker), &owner(), &mut rng, &mut populate)
        };
        let first = open().unwrap().identity().clone();
        replace(&disk, BALLAST, &[0; 4096]).unwrap();
        disk.set_capacity(disk.used());
        parent_dir.set_capacity(parent_dir.used());
        assert_eq!(open().unwrap().identity().open_count, first.open_count + 1);
        assert!(!disk.list().unwrap().contains(&BALLAST.to_owned()));
        // The space freed from the ballast also suffices for the next start.
        assert_eq!(open().unwrap().identity().open_count, first.open_count + 2);
    }

    #[test]
    fn creation_survives_power_loss_at_every_step() {
        let open = |disk: &CrashDisk, parent_dir: &CrashDisk| {
            let (disk, mut rng): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), SeededRng::new(1));
            let marker = Marker::read(Arc::new(parent_dir.clone()), "data", MarkerUse::Standalone);
            DataDir::open_on(disk, Some(marker), &owner(), &mut rng, &mut populate)
        };
        let mut recreated = 0;
        for seed in 0..20 {
            for cut in 0.. {
                let (disk, parent_dir) = (CrashDisk::new(seed), CrashDisk::new(seed + 1));
                let at_parent = cut >= 100;
                if at_parent {
                    parent_dir.schedule_fault(cut - 100, DiskFault::PowerCut)
                } else {
                    disk.schedule_fault(cut, DiskFault::PowerCut)
                }
                let first = open(&disk, &parent_dir);
                let hits = disk.faults_fired() + parent_dir.faults_fired();
                let (disk, parent_dir) = (disk.power_cycle(), parent_dir.power_cycle());
                let second = open(&disk, &parent_dir)
                    .unwrap_or_else(|e| panic!("seed {seed}, cut {cut}: {e}"));
                assert!(
                    second.identity().complete
                        && disk.list().unwrap().contains(&"wal-1".to_owned())
                );
                recreated += u32::from(first.is_err() && second.identity().open_count == 1);
                // Once complete, the directory is never recreated.
                let third = open(&disk.power_cycle(), &parent_dir.power_cycle()).unwrap();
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
        assert!(recreated > 20);
    }
}
