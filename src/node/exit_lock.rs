//! [`ExitDirectory`]: the files by which a kernel proves that a process has exited.
//!
//! # Problem
//!
//! A closed connection, a missing PID and a missing file do not prove an exit. The process may be
//! cut off, or may run in another namespace or on a copy of this machine.
//!
//! # Algorithm
//!
//! Before a server registers, it creates a file with a random name and takes an exclusive flock(2)
//! on it: its *exit lock*. It never unlocks the file, so the kernel does that once no thread of the
//! process can run. Whoever then obtains a lock on the same file has the proof.
//!
//! # Why it is safe
//! - The file is the same if the device, the inode and the machine are. The running process keeps
//!   the inode in use, so no copy or replacement can have it.
//! - A memory mapping holds the lock, and no descriptor. The host thus cannot release it by closing
//!   descriptors. A forked child does not inherit the mapping, and has no open gate.
//! - Only local file systems are used. A file server releases the locks of a silent client.
//! - A machine that is cloned with its memory has the same boot ID, but a new VM generation ID.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use once_cell::race::OnceBox;
use ring::digest::{SHA256, digest};

use super::clocks::read_identity_file;
use crate::base::clock::NS_PER_MS;
use crate::base::descriptor::{Descriptor, move_above_stdio};
#[cfg(test)]
use crate::base::simulated_thread;
use crate::base::{Clock, Config, Error, Result, Rng, SystemClock, SystemRng, platform, process};
use crate::ledger::replication::{ExitLock, ProcessState};

const FILE_PREFIX: &str = "tenure-exit-";
/// A member may run as another user.
const LOCKED_MODE: u32 = 0o644;
/// Marks a file that was found unlocked. The mark also sets the file's change time.
const UNLOCKED_MODE: u32 = 0o444;
/// How long a marked file is kept for the next process of its server.
const UNLOCKED_LIFETIME_MS: i64 = 600_000;

/// The locks that this process and its ancestors have taken. A lock is never released, so all nodes
/// of a process share one per directory. It is a list because a fork could leave a mutex locked.
static OWN_LOCKS: OnceBox<OwnLock> = OnceBox::new();

struct OwnLock {
    /// The [`process::generation`] that has taken the lock.
    generation: u64,
    lock: ExitLock,
    next: OnceBox<OwnLock>,
}

/// The directory of the setting `exit_dir`.
#[derive(Clone, Debug)]
pub(crate) struct ExitDirectory {
    path: PathBuf,
    boot_id_path: String,
    generation_path: String,
}

/// The open file of an exit lock. It remains usable if the file is deleted, as systemd's
/// `RemoveIPC` does just after the exit.
pub(crate) struct ExitProbe {
    lock: ExitLock,
    /// `None` if the file is missing, or is not the one that the process has locked.
    file: Option<Descriptor>,
}

fn own_locks() -> impl Iterator<Item = ExitLock> {
    let all = std::iter::successors(OWN_LOCKS.get(), |own| own.next.get());
    all.filter(|own| process::is_generation(own.generation)).map(|own| own.lock)
}

fn add_own_lock(lock: ExitLock) {
    let mut new =
        Box::new(OwnLock { generation: process::generation(), lock, next: OnceBox::new() });
    let mut slot = &OWN_LOCKS;
    while let Err(rejected) = slot.set(new) {
        new = rejected;
        slot = slot.get().map_or(slot, |own| &own.next);
    }
}

fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    // Other users can write to the directory, so the name may be a link or a pipe.
    let file = options.read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    if !platform::is_on_local_file_system(&file) {
        return Err(io::Error::other("it is not on tmpfs, ext4, XFS, Btrfs, ZFS or F2FS"));
    }
    Ok(move_above_stdio(file.into())?.into())
}

impl ExitDirectory {
    /// Returns `None` if the setting is `off`.
    pub(crate) fn new(config: &Config) -> Result<Option<ExitDirectory>> {
        let path = config.get("exit_dir")?;
        if path == "off" {
            return Ok(None);
        }
        if !Path::new(path).is_absolute() {
            return Err(Error::invalid("exit_dir", "must be an absolute path, or `off`"));
        }
        Ok(Some(ExitDirectory {
            path: path.into(),
            boot_id_path: config.get("boot_id_path")?.to_owned(),
            generation_path: config.get("vmgenid_path")?.to_owned(),
        }))
    }

    fn file_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{FILE_PREFIX}{id:016x}"))
    }

    /// Returns the current value of [`ExitLock::machine`]; `None` without a boot ID.
    pub(crate) fn machine(&self) -> Option<u64> {
        let mut identity = read_identity_file(&self.boot_id_path);
        #[cfg(test)]
        if simulated_thread::is_enabled() {
            identity = Some(self.path.as_os_str().as_encoded_bytes().to_vec());
        }
        identity.as_mut()?.extend(read_identity_file(&self.generation_path).unwrap_or_default());
        Some(u64::from_le_bytes(*digest(&SHA256, &identity?).as_ref().first_chunk()?))
    }

    /// Returns whether this process holds `lock`, and so could not report its release.
    pub(crate) fn is_own(lock: ExitLock) -> bool {
        #[cfg(test)]
        if simulated_thread::is_enabled() {
            return lock.id == u64::from(process::id());
        }
        own_locks().any(|own| own == lock)
    }

    /// Returns this process's exit lock, which the first call takes.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] if the directory or the system cannot give a proof.
    pub(crate) fn lock(&self) -> Result<ExitLock> {
        let unusable = |error: io::Error| {
            Error::io(format_args!("cannot lock a file in {}", self.path.display()), &error)
        };
        let no_boot_id = || unusable(io::Error::other("the machine has no boot ID"));
        let machine = self.machine().ok_or_else(no_boot_id)?;
        #[cfg(test)]
        if simulated_thread::is_enabled() {
            return Ok(ExitLock { id: process::id().into(), machine, ..ExitLock::default() });
        }
        let is_usable = |lock: &ExitLock| {
            lock.machine == machine && self.state_of(*lock) == ProcessState::Running
        };
        if let Some(lock) = own_locks().find(is_usable) {
            return Ok(lock);
        }
        self.remove_old_files(SystemClock.realtime_ns() / NS_PER_MS);
        let id = SystemRng::new()?.next_u64();
        let created = self.create(id, machine);
        let lock = created.inspect_err(|_| _ = fs::remove_file(self.file_path(id)));
        let lock = lock.map_err(unusable)?;
        add_own_lock(lock);
        Ok(lock)
    }

    fn create(&self, id: u64, machine: u64) -> io::Result<ExitLock> {
        let mut options = OpenOptions::new();
        let file = open(&self.file_path(id), options.write(true).create_new(true).mode(0o600))?;
        file.try_lock()?;
        platform::keep_open_until_exit(&file)?;
        file.set_permissions(Permissions::from_mode(LOCKED_MODE))?;
        let metadata = file.metadata()?;
        drop(file);
        let lock = ExitLock { id, device: metadata.dev(), inode: metadata.ino(), machine };
        // A sandbox that emulates Linux may have released the lock with the descriptor.
        match self.state_of(lock) {
            ProcessState::Running => Ok(lock),
            _ => Err(io::Error::other("the lock does not outlast its descriptor")),
        }
    }

    /// Marks the files that are unlocked, and deletes those that were marked long ago. The files
    /// of other users stay.
    fn remove_old_files(&self, unix_ms: u64) {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            if !entry.file_name().as_encoded_bytes().starts_with(FILE_PREFIX.as_bytes()) {
                continue;
            }
            let Ok(metadata) = entry.metadata() else { continue };
            let mode = metadata.mode() & 0o777;
            let age_ms = unix_ms.cast_signed() - metadata.ctime().saturating_mul(1_000);
            if mode == UNLOCKED_MODE && age_ms > UNLOCKED_LIFETIME_MS {
                _ = fs::remove_file(entry.path());
            } else if mode == LOCKED_MODE
                && let Ok(file) = open(&entry.path(), &mut OpenOptions::new())
                && file.try_lock_shared().is_ok()
            {
                _ = file.set_permissions(Permissions::from_mode(UNLOCKED_MODE));
            }
        }
    }

    /// Opens the file of `lock`.
    pub(crate) fn probe(&self, lock: ExitLock) -> ExitProbe {
        let is_same = |file: &File| {
            file.metadata().is_ok_and(|file| (file.dev(), file.ino()) == (lock.device, lock.inode))
        };
        let file = open(&self.file_path(lock.id), &mut OpenOptions::new()).ok().filter(is_same);
        ExitProbe { lock, file: file.and_then(|file| Descriptor::new(file).ok()) }
    }

    /// Tests a lock without blocking.
    pub(crate) fn test(&self, probe: &ExitProbe) -> ProcessState {
        // A shared lock lets several observers obtain the proof.
        let file = probe.file.as_ref().and_then(|file| file.get().ok());
        match file.map(File::try_lock_shared) {
            // The machine may have been cloned since the file was opened.
            Some(Ok(())) if self.machine() == Some(probe.lock.machine) => ProcessState::Exited,
            Some(Err(TryLockError::WouldBlock)) => ProcessState::Running,
            #[cfg(test)]
            _ if simulated_thread::is_enabled() && self.machine() == Some(probe.lock.machine) => {
                if process::has_exited(probe.lock.id as u32) {
                    ProcessState::Exited
                } else {
                    ProcessState::Running
                }
            }
            _ => ProcessState::Unknown,
        }
    }

    /// Opens the file of `lock`, and tests it once.
    pub(crate) fn state_of(&self, lock: ExitLock) -> ProcessState {
        self.test(&self.probe(lock))
    }
}

#[cfg(all(test, linux_api))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn directory() -> (tempfile::TempDir, ExitDirectory) {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut config = Config::new();
        config.set("exit_dir", root.path().to_str().unwrap()).unwrap();
        config.set("vmgenid_path", root.path().join("generation").to_str().unwrap()).unwrap();
        let directory = ExitDirectory::new(&config).unwrap().unwrap();
        (root, directory)
    }

    /// Returns the lock of a process that has exited.
    fn released_lock(directory: &ExitDirectory, id: u64) -> ExitLock {
        let file = File::create(directory.file_path(id)).unwrap();
        file.set_permissions(Permissions::from_mode(LOCKED_MODE)).unwrap();
        let metadata = file.metadata().unwrap();
        let machine = directory.machine().unwrap();
        ExitLock { id, device: metadata.dev(), inode: metadata.ino(), machine }
    }

    #[test]
    fn running_process_is_never_taken_for_dead() {
        let (_root, directory) = directory();
        let lock = directory.lock().unwrap();
        let (path, probe) = (directory.file_path(lock.id), directory.probe(lock));
        assert_eq!(directory.state_of(lock), ProcessState::Running);
        let (copy_root, copy) = self::directory();
        fs::copy(&path, copy.file_path(lock.id)).unwrap();
        assert_eq!(copy.state_of(lock), ProcessState::Unknown);
        fs::remove_file(&path).unwrap();
        assert_eq!(directory.state_of(lock), ProcessState::Unknown);
        File::create(&path).unwrap();
        assert_eq!(directory.state_of(lock), ProcessState::Unknown);
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(copy_root.path(), &path).unwrap();
        assert_eq!(directory.state_of(lock), ProcessState::Unknown);
        assert_eq!(directory.test(&probe), ProcessState::Running);
    }

    #[test]
    fn open_file_gives_the_proof_after_its_deletion_but_not_on_a_clone() {
        let (_root, directory) = directory();
        let probe = directory.probe(released_lock(&directory, 1));
        fs::remove_file(directory.file_path(1)).unwrap();
        assert_eq!(directory.test(&probe), ProcessState::Exited);
        fs::write(&directory.generation_path, "another").unwrap();
        assert_eq!(directory.test(&probe), ProcessState::Unknown);
    }

    #[test]
    fn file_is_removed_only_long_after_it_was_found_unlocked() {
        let (_root, directory) = directory();
        let (held, released) = (directory.lock().unwrap(), released_lock(&directory, 1));
        let now_ms = SystemClock.realtime_ns() / NS_PER_MS;
        let much_later_ms = now_ms + 100 * UNLOCKED_LIFETIME_MS as u64;
        for (unix_ms, state) in [
            (much_later_ms, ProcessState::Exited),
            (now_ms, ProcessState::Exited),
            (much_later_ms, ProcessState::Unknown),
        ] {
            directory.remove_old_files(unix_ms);
            assert_eq!(directory.state_of(released), state);
            assert_eq!(directory.state_of(held), ProcessState::Running);
        }
    }
}
