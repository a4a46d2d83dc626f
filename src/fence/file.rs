//! [`EpochFence`]: a file-backed fence for resources without transactions.
//!
//! The fence records the highest epoch of each resource and rejects writes with a lower one.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::record::{check_range, fenced};
use crate::base::close_on_fork::CloseOnFork;
use crate::base::codec::{self, EnvelopeKind};
use crate::base::descriptor::Descriptor;
use crate::base::sync::lock;
use crate::base::{Clock, CollectTree, Error, Result, Status, SystemClock, interrupt, process};
use crate::store::disk::{Disk, OsDisk, read_all, replace};

/// Maximum length of a resource name, in bytes.
const NAME_MAX: usize = 256;
/// Maximum number of resources per file.
const RESOURCES_MAX: usize = 4096;
/// Maximum file size, in bytes. A larger file is rejected.
const FILE_MAX: u64 = 4 << 20;

#[derive(Default)]
struct FencedResource {
    highest: u64,
    /// Number of in-flight writes, by epoch.
    in_flight: BTreeMap<u64, u64>,
}

struct FenceState {
    resources: BTreeMap<String, FencedResource>,
    /// Set after a failed file write, which leaves the on-disk state unknown.
    poisoned: Option<Error>,
}

struct FenceFile {
    disk: Box<dyn Disk>,
    name: String,
    /// Otherwise a forked child would keep the lock after this process has crashed. Must be dropped
    /// before `lock`.
    _close_on_fork: Option<CloseOnFork>,
    /// The lock file, which stays open and locked so that no other process can open the fence.
    /// `None` in tests.
    lock: Option<Descriptor>,
    generation: u64,
    state: Mutex<FenceState>,
    write_finished: Condvar,
}

impl Drop for FenceFile {
    fn drop(&mut self) {
        // Unlock explicitly: closing the descriptor does not release the lock while a forked child
        // shares the descriptor. A child must not unlock, because that would release the parent's
        // lock.
        if let Some(lock) =
            self.lock.as_ref().filter(|_| process::check_generation(self.generation).is_ok())
            && let Err(error) = lock.get().and_then(File::unlock)
        {
            tracing::warn!(%error, "cannot unlock the epoch fence");
        }
    }
}

/// Stores the highest epoch of each resource in a file and rejects writes with lower epochs. Only
/// one process can have the file open at a time. Clones share the same fence and are thread-safe.
#[derive(Clone)]
pub struct EpochFence(Arc<FenceFile>);

impl std::fmt::Debug for EpochFence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EpochFence").field(&self.path()).finish()
    }
}

fn split_path(path: &Path) -> Result<(PathBuf, String)> {
    let name = path.file_name().and_then(|n| n.to_str()).filter(|n| !n.is_empty());
    let Some(name) = name else {
        return Err(Error::invalid("path", "must end in a UTF-8 file name"));
    };
    if path.as_os_str().as_bytes().ends_with(b"/") {
        return Err(Error::invalid("path", "must be a file, not a directory"));
    }
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The directory path may contain symbolic links, but the file itself must not be one.
    let parent = parent
        .canonicalize()
        .map_err(|e| Error::io(format_args!("cannot resolve {}", parent.display()), &e))?;
    Ok((parent, name.to_owned()))
}

fn open_and_lock(path: &Path) -> Result<(OsDisk, String, Descriptor)> {
    process::watch_forks();
    let (parent, name) = split_path(path)?;
    let disk = OsDisk::open(&parent)
        .map_err(|e| Error::io(format_args!("cannot open {}", parent.display()), &e))?;
    let io = |action: &str, e: &std::io::Error| {
        Error::io(format_args!("cannot {action} {}.lock", parent.join(&name).display()), e)
    };
    // Lock a separate file, because the epoch file is replaced on every epoch increase.
    let lock = disk
        .lock_file(&format!("{name}.lock"))
        .and_then(Descriptor::new)
        .map_err(|e| io("open", &e))?;
    match lock.get().map_err(TryLockError::Error).and_then(File::try_lock) {
        Ok(()) => Ok((disk, name, lock)),
        Err(TryLockError::WouldBlock) => {
            let message = format!(
                "cannot open {}: it is already open in this or another process",
                path.display()
            );
            Err(Error::new(Status::DataLocked, message))
        }
        Err(TryLockError::Error(e)) => Err(io("lock", &e)),
    }
}

impl EpochFence {
    /// Creates the fence file in an existing directory. Call this once, when the resource is
    /// created. [`EpochFence::open`] never creates the file, because an empty fence would admit
    /// stale epochs.
    ///
    /// # Errors
    /// [`Status::Exists`] if the file exists; [`Status::DataLocked`]; [`Status::InvalidArgument`]
    /// for an invalid path; [`Status::Io`].
    pub fn create(path: &Path) -> Result<()> {
        let (disk, name, lock) = open_and_lock(path)?;
        let result = EpochFence::create_on(&disk, &name);
        let _ = lock.get().and_then(File::unlock);
        result
    }

    pub(super) fn create_on(disk: &dyn Disk, name: &str) -> Result<()> {
        let path = || disk.path().join(name).display().to_string();
        let names = disk
            .list()
            .map_err(|e| Error::io(format_args!("cannot list {}", disk.path().display()), &e))?;
        if names.iter().any(|n| n == name) {
            return Err(Error::new(
                Status::Exists,
                format!("cannot create {}: the file already exists", path()),
            ));
        }
        let bytes = codec::encode(EnvelopeKind::EpochFence, &Vec::<(String, u64)>::new())?;
        replace(disk, name, &bytes)
            .map_err(|e| Error::io(format_args!("cannot write {}", path()), &e))
    }

    /// Opens a fence file created by [`EpochFence::create`].
    ///
    /// # Errors
    /// [`Status::DataLost`] if the file is missing (it is not recreated); [`Status::DataCorrupt`];
    /// [`Status::DataVersion`]; [`Status::DataLocked`] if another process or fence has the file
    /// open; [`Status::InvalidArgument`] for an invalid path; [`Status::Io`].
    pub fn open(path: &Path) -> Result<EpochFence> {
        let (disk, name, lock) = open_and_lock(path)?;
        EpochFence::open_on(Box::new(disk), &name, Some(lock))
    }

    pub(super) fn open_on(
        disk: Box<dyn Disk>,
        name: &str,
        lock: Option<Descriptor>,
    ) -> Result<EpochFence> {
        let path = disk.path().join(name).display().to_string();
        let bytes = read_all(disk.as_ref(), name, FILE_MAX).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => Error::new(
                Status::DataLost,
                format!(
                    "cannot open {path}: the fence file is missing; it is not recreated, \
                     because an empty fence would admit stale epochs"
                ),
            ),
            _ => Error::io(format_args!("cannot read {path}"), &e),
        })?;
        let stored: Vec<(String, u64)> =
            codec::decode(EnvelopeKind::EpochFence, &bytes, FILE_MAX as usize)
                .map_err(|e| Error::new(e.status(), format!("{path}: {}", e.message())))?;
        // The last process may have died just after it renamed the file. Its epochs are admitted
        // without another write, so they must not vanish in a power failure.
        disk.sync_dir().map_err(|e| Error::io(format_args!("cannot sync {path}"), &e))?;
        let resources = stored
            .into_iter()
            .map(|(name, highest)| (name, FencedResource { highest, ..FencedResource::default() }))
            .collect_tree();
        let state = Mutex::new(FenceState { resources, poisoned: None });
        let (name, generation) = (name.to_owned(), process::generation());
        Ok(EpochFence(Arc::new(FenceFile {
            disk,
            name,
            _close_on_fork: lock.as_ref().and_then(|lock| lock.get().ok()).map(CloseOnFork::new),
            lock,
            generation,
            state,
            write_finished: Condvar::new(),
        })))
    }

    /// Returns the path of the fence file.
    pub fn path(&self) -> PathBuf {
        self.0.disk.path().join(&self.0.name)
    }

    fn state(&self) -> Result<MutexGuard<'_, FenceState>> {
        process::check_generation(self.0.generation)?;
        // Mutex poisoning is safe to ignore: no host code runs under the mutex, and every update
        // leaves the state consistent.
        let state = lock(&self.0.state);
        match &state.poisoned {
            Some(error) => Err(error.clone()),
            None => Ok(state),
        }
    }

    /// Returns the highest epoch recorded for `resource`, or 0 if there is none.
    ///
    /// # Errors
    /// [`Status::Forked`]; [`Status::Poisoned`] after a failed write to the fence file.
    pub fn highest(&self, resource: &str) -> Result<u64> {
        Ok(self.state()?.resources.get(resource).map_or(0, |r| r.highest))
    }

    /// Admits a write under `epoch`. The write is in flight until the returned guard is dropped.
    ///
    /// A new highest epoch is persisted before this call returns. Lower epochs are rejected from
    /// the moment the new epoch is persisted, even if the call later times out. Next, the call
    /// waits up to `timeout` for in-flight writes with lower epochs, so writes from different
    /// epochs never overlap. That wait makes the epoch check and the write atomic. `timeout` does
    /// not cover the disk I/O for a new epoch.
    ///
    /// # Errors
    /// - [`Status::Fenced`], carrying the higher epoch. Do not perform the write.
    /// - [`Status::Timeout`] if writes with lower epochs are still in flight. No further write with
    ///   a lower epoch can start, so a retry can succeed once those writes have finished.
    /// - [`Status::InvalidArgument`] for an invalid epoch or resource name.
    /// - [`Status::Limit`] if there are too many resources.
    /// - [`Status::Io`] if the epoch cannot be persisted, and [`Status::Poisoned`] on later calls.
    /// - [`Status::Forked`] in a forked child.
    pub fn enter(&self, resource: &str, epoch: u64, timeout: Duration) -> Result<FenceGuard> {
        check_range(epoch)?;
        if resource.len() > NAME_MAX {
            return Err(Error::invalid(
                "resource",
                format_args!("length {} exceeds the limit of {NAME_MAX} bytes", resource.len()),
            ));
        }
        let mut state = self.state()?;
        self.raise(&mut state, resource, epoch)?;
        let start_ns = SystemClock.boottime_ns();
        loop {
            let Some(entry) = state.resources.get_mut(resource) else {
                return Err(Status::Internal.into());
            };
            // Recheck after every wait: a higher epoch may have arrived in the meantime.
            if epoch < entry.highest {
                return Err(fenced(epoch, entry.highest));
            }
            let lower: u64 = entry.in_flight.range(..epoch).map(|(_, count)| count).sum();
            if lower == 0 {
                *entry.in_flight.entry(epoch).or_insert(0) += 1;
                return Ok(FenceGuard {
                    fence: self.clone(),
                    resource: resource.to_owned(),
                    epoch,
                });
            }
            let elapsed = Duration::from_nanos(SystemClock.boottime_ns().saturating_sub(start_ns));
            let Some(wait) = timeout.checked_sub(elapsed).filter(|w| !w.is_zero()) else {
                return Err(Error::new(
                    Status::Timeout,
                    format!(
                        "cannot admit the write: {lower} writes with lower epochs are still in \
                         flight"
                    ),
                ));
            };
            drop(self.0.write_finished.wait_timeout(state, interrupt::slice(wait)));
            interrupt::check()?;
            state = self.state()?;
        }
    }

    /// Persists `epoch` if it is a new maximum. The `state` mutex is held during the I/O, so no
    /// thread can see an epoch in memory that differs from the epoch on disk.
    fn raise(&self, state: &mut FenceState, resource: &str, epoch: u64) -> Result<()> {
        let highest = state.resources.get(resource).map_or(0, |r| r.highest);
        if epoch <= highest {
            return if epoch < highest { Err(fenced(epoch, highest)) } else { Ok(()) };
        }
        if highest == 0 && state.resources.len() >= RESOURCES_MAX {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot add a resource: the fence has reached its limit of {RESOURCES_MAX}"
                ),
            ));
        }
        let mut stored =
            Vec::from_iter(state.resources.iter().map(|(name, r)| (name.as_str(), r.highest)));
        match stored.binary_search_by_key(&resource, |(name, _)| name) {
            Ok(index) => stored[index].1 = epoch,
            Err(index) => stored.insert(index, (resource, epoch)),
        }
        let bytes = codec::encode(EnvelopeKind::EpochFence, &stored)?;
        if let Err(e) = replace(self.0.disk.as_ref(), &self.0.name, &bytes) {
            let error = Error::io(format_args!("cannot write {}", self.path().display()), &e);
            state.poisoned = Some(
                Error::new(Status::Poisoned, error.message().to_owned())
                    .with_errno(error.os_errno()),
            );
            self.0.write_finished.notify_all();
            return Err(error);
        }
        state.resources.entry(resource.to_owned()).or_default().highest = epoch;
        Ok(())
    }
}

/// Guard for an in-flight write. Writes with a higher epoch wait until it is dropped.
#[must_use = "the write counts as finished once this guard is dropped"]
pub struct FenceGuard {
    fence: EpochFence,
    resource: String,
    epoch: u64,
}

impl std::fmt::Debug for FenceGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FenceGuard")
            .field("resource", &self.resource)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

impl FenceGuard {
    /// Returns the write's epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }
}

impl Drop for FenceGuard {
    fn drop(&mut self) {
        // In a forked child, the mutex may be held by a thread that no longer exists.
        if process::check_generation(self.fence.0.generation).is_err() {
            return;
        }
        let mut state = lock(&self.fence.0.state);
        if let Some(in_flight) = state.resources.get_mut(&self.resource).map(|r| &mut r.in_flight)
            && let Some(count) = in_flight.get_mut(&self.epoch)
        {
            *count -= 1;
            if *count == 0 {
                in_flight.remove(&self.epoch);
            }
        }
        drop(state);
        self.fence.0.write_finished.notify_all();
    }
}
