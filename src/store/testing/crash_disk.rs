//! In-memory disk with fault injection: lost unsynced data, torn writes, `EIO`, a full disk, bit
//! flips and garbled sectors.
//!
//! Faults depend only on the seed and the call sequence, so a failing test can be reproduced from
//! its seed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::base::{Rng, SeededRng};
use crate::store::disk::{Disk, DiskFile};

/// Sector size, in bytes. Sector writes are atomic under power loss.
const SECTOR: usize = 512;
/// The unit in which a disk loses data that it has stored: a physical sector, in bytes.
const PHYSICAL_SECTOR: usize = 4096;
/// The unit in which a failed write or extension takes effect, as on a small ext4 volume.
const BLOCK: u64 = 1024;

#[derive(Debug, Clone)]
enum FileChange {
    Write(u64, Vec<u8>),
    Length(u64),
}

impl FileChange {
    /// Returns the part of the change that lies before the offset `limit`, if any. `len` is the
    /// file's length.
    fn before(self, limit: u64, len: u64) -> Option<FileChange> {
        match self {
            FileChange::Write(at, mut data) => {
                data.truncate(limit.saturating_sub(at) as usize);
                (!data.is_empty()).then_some(FileChange::Write(at, data))
            }
            FileChange::Length(_) => (limit > len).then_some(FileChange::Length(limit)),
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Inode {
    durable: Vec<u8>,
    current: Vec<u8>,
    pending: Vec<FileChange>,
    syncs: u64,
}

impl Inode {
    fn apply(bytes: &mut Vec<u8>, change: &FileChange) {
        match change {
            FileChange::Write(at, data) => {
                let end = *at as usize + data.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[*at as usize..end].copy_from_slice(data);
            }
            FileChange::Length(len) => bytes.resize(*len as usize, 0),
        }
    }

    fn sync(&mut self) {
        for change in self.pending.drain(..) {
            Inode::apply(&mut self.durable, &change);
        }
    }
}

#[derive(Debug, Clone)]
enum DirectoryChange {
    Create(String, usize),
    Rename(String, String),
    Remove(String),
}

fn apply_directory_change(names: &mut BTreeMap<String, usize>, change: &DirectoryChange) {
    match change {
        DirectoryChange::Create(name, inode) => {
            names.insert(name.clone(), *inode);
        }
        DirectoryChange::Rename(from, to) => {
            if let Some(inode) = names.remove(from) {
                names.insert(to.clone(), inode);
            }
        }
        DirectoryChange::Remove(name) => {
            names.remove(name);
        }
    }
}

/// A fault to inject into one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Power fails during the operation. The operation may or may not take effect. All later
    /// operations fail.
    PowerCut,
    /// The operation fails with this errno. A failed write or extension may take effect in part,
    /// and a change of the directory may take effect despite `EIO`. A failed sync discards the data
    /// that it should have persisted.
    Errno(i32),
}

/// What a garbled sector contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Garbage {
    /// Random bytes, as after a misdirected write.
    Noise,
    /// Zeros, as after the disk has remapped the sector. They look like space that was never used.
    Zeros,
}

impl Garbage {
    /// Every kind.
    pub const ALL: [Garbage; 2] = [Garbage::Noise, Garbage::Zeros];
}

#[derive(Debug)]
struct CrashDiskState {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    pending_names: Vec<DirectoryChange>,
    rng: SeededRng,
    ops: u64,
    faults: BTreeMap<u64, DiskFault>,
    powered_off: bool,
    faults_fired: u64,
    capacity: u64,
    /// If set, the disk reports no free space, but writes still succeed.
    is_low: bool,
    /// Number of syncs blocked by the current stall, or `None` if the disk is not stalled.
    stalled_syncs: Option<u64>,
}

/// A simulated disk. Clones share the same state.
#[derive(Debug, Clone)]
pub struct CrashDisk(Arc<Mutex<CrashDiskState>>);

#[derive(Debug)]
struct CrashFile {
    disk: CrashDisk,
    inode: usize,
}

fn power_loss_error() -> io::Error {
    io::Error::other("simulated power loss")
}

impl CrashDisk {
    /// Creates an empty disk.
    pub fn new(seed: u64) -> CrashDisk {
        CrashDisk(Arc::new(Mutex::new(CrashDiskState {
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            rng: SeededRng::new(seed),
            ops: 0,
            faults: BTreeMap::new(),
            powered_off: false,
            faults_fired: 0,
            capacity: u64::MAX,
            is_low: false,
            stalled_syncs: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, CrashDiskState> {
        self.0.lock().unwrap()
    }

    /// Returns the number of mutating operations so far: writes, syncs and directory changes.
    pub fn ops(&self) -> u64 {
        self.state().ops
    }

    /// Returns how many times the file `name` has been synced.
    pub fn syncs(&self, name: &str) -> u64 {
        let s = self.state();
        s.inodes[s.names[name]].syncs
    }

    /// Starts or stops a stall. During a stall, every file sync blocks.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.state().stalled_syncs = is_stalled.then_some(0);
    }

    /// Returns the number of syncs blocked by the current stall.
    pub fn stalled_syncs(&self) -> u64 {
        self.state().stalled_syncs.unwrap_or(0)
    }

    /// Schedules a fault for the `n`-th mutating operation from now, counting from 0.
    pub fn schedule_fault(&self, n: u64, fault: DiskFault) {
        let mut s = self.state();
        let at = s.ops + n;
        s.faults.insert(at, fault);
    }

    /// Cancels all scheduled faults.
    pub fn clear_faults(&self) {
        self.state().faults.clear();
    }

    /// Returns the number of scheduled faults that have fired.
    pub fn faults_fired(&self) -> u64 {
        self.state().faults_fired
    }

    /// Makes the disk look nearly full, without failing any write.
    pub fn set_low(&self, is_low: bool) {
        self.state().is_low = is_low;
    }

    /// Sets the disk capacity, in bytes.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity = bytes;
    }

    /// Returns the total size of all files, in bytes.
    pub fn used(&self) -> u64 {
        let s = self.state();
        s.names.values().map(|i| s.inodes[*i].current.len() as u64).sum()
    }

    /// Simulates a power failure. The returned disk has all synced data, a random subset of the
    /// unsynced sectors, and a random prefix of the unsynced directory changes.
    pub fn power_cycle(&self) -> CrashDisk {
        let mut s = self.state();
        s.powered_off = true;
        let mut rng = SeededRng::new(s.rng.next_u64());
        let mut names = s.durable_names.clone();
        let kept = rng.below(s.pending_names.len() as u64 + 1) as usize;
        for change in &s.pending_names[..kept] {
            apply_directory_change(&mut names, change);
        }
        // Unlinked files can no longer be opened, so skip copying them.
        let mut inodes = vec![Inode::default(); s.inodes.len()];
        for inode in names.values() {
            inodes[*inode] = s.inodes[*inode].clone();
        }
        for inode in &mut inodes {
            let keep_all = rng.below(4) == 0;
            for change in std::mem::take(&mut inode.pending) {
                match change {
                    FileChange::Write(at, data) => {
                        let mut from = 0;
                        while from < data.len() {
                            let to = data.len().min(from + SECTOR - (at as usize + from) % SECTOR);
                            if keep_all || rng.below(2) == 0 {
                                Inode::apply(
                                    &mut inode.durable,
                                    &FileChange::Write(at + from as u64, data[from..to].to_vec()),
                                );
                            }
                            from = to;
                        }
                    }
                    length if keep_all || rng.below(2) == 0 => {
                        Inode::apply(&mut inode.durable, &length)
                    }
                    FileChange::Length(_) => {}
                }
            }
            inode.current = inode.durable.clone();
        }
        let next = CrashDisk::new(rng.next_u64());
        {
            let mut n = next.state();
            n.inodes = inodes;
            n.names = names.clone();
            n.durable_names = names;
            n.capacity = s.capacity;
            n.is_low = s.is_low;
        }
        next
    }

    /// Simulates a power failure that loses all unsynced data.
    pub fn power_cycle_synced_only(&self) -> CrashDisk {
        {
            let mut s = self.state();
            s.pending_names.clear();
            s.inodes.iter_mut().for_each(|inode| inode.pending.clear());
        }
        self.power_cycle()
    }

    /// Reseeds the disk's RNG.
    pub fn with_seed(self, seed: u64) -> CrashDisk {
        self.state().rng = SeededRng::new(seed);
        self
    }

    /// Simulates a process crash. The returned disk keeps all written data, synced or not. I/O
    /// through the old disk's open files fails.
    pub fn kill_process(&self) -> CrashDisk {
        let mut s = self.state();
        s.powered_off = true;
        let next = CrashDisk::new(s.rng.next_u64());
        {
            let mut n = next.state();
            n.inodes = s.inodes.clone();
            n.names = s.names.clone();
            n.durable_names = s.durable_names.clone();
            n.pending_names = s.pending_names.clone();
            n.capacity = s.capacity;
            n.is_low = s.is_low;
        }
        next
    }

    /// Returns an independent copy of the disk in which all files are durable.
    pub fn copy(&self) -> CrashDisk {
        let next = CrashDisk::new(1);
        for name in self.list().unwrap() {
            next.put(&name, &self.content(&name));
        }
        next
    }

    /// Returns the content of a file.
    pub fn content(&self, name: &str) -> Vec<u8> {
        let s = self.state();
        s.inodes[s.names[name]].current.clone()
    }

    /// Creates or replaces a file, durably.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut s = self.state();
        s.inodes.push(Inode {
            durable: bytes.to_vec(),
            current: bytes.to_vec(),
            ..Inode::default()
        });
        let inode = s.inodes.len() - 1;
        s.names.insert(name.to_owned(), inode);
        s.durable_names.insert(name.to_owned(), inode);
    }

    /// Removes a file, durably.
    pub fn delete(&self, name: &str) {
        let mut s = self.state();
        s.names.remove(name);
        s.durable_names.remove(name);
    }

    /// Durably flips one bit of a file.
    pub fn flip_bit(&self, name: &str, bit: u64) {
        let mut bytes = self.content(name);
        bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
        self.put(name, &bytes);
    }

    /// Returns the numbers of the physical sectors of a file that contain more than zeros.
    pub fn used_sectors(&self, name: &str) -> Vec<usize> {
        let content = self.content(name);
        let sectors = content.chunks(PHYSICAL_SECTOR).enumerate();
        sectors.filter(|(_, bytes)| bytes.iter().any(|b| *b != 0)).map(|(at, _)| at).collect()
    }

    /// Durably overwrites one physical sector of a file, even if it has been synced.
    pub fn garble_sector(&self, name: &str, sector: usize, garbage: Garbage) {
        let mut bytes = self.content(name);
        for byte in bytes.chunks_mut(PHYSICAL_SECTOR).nth(sector).unwrap() {
            *byte = match garbage {
                Garbage::Noise => self.state().rng.next_u64() as u8,
                Garbage::Zeros => 0,
            };
        }
        self.put(name, &bytes);
    }

    /// Counts a mutating operation. Returns the errno scheduled for it, if any.
    fn begin_operation(s: &mut CrashDiskState) -> io::Result<Option<i32>> {
        if s.powered_off {
            return Err(power_loss_error());
        }
        let at = s.ops;
        s.ops += 1;
        match s.faults.remove(&at) {
            None => Ok(None),
            Some(DiskFault::Errno(errno)) => {
                s.faults_fired += 1;
                Ok(Some(errno))
            }
            Some(DiskFault::PowerCut) => {
                s.faults_fired += 1;
                s.powered_off = true;
                // With probability 1/2, the operation reaches the disk before the power fails.
                if s.rng.below(2) == 0 { Err(power_loss_error()) } else { Ok(None) }
            }
        }
    }

    /// Returns the result of an operation that took effect. If power failed during the operation,
    /// the caller still gets an error.
    fn finish_operation(s: &CrashDiskState) -> io::Result<()> {
        if s.powered_off { Err(power_loss_error()) } else { Ok(()) }
    }

    fn change_directory(&self, change: DirectoryChange) -> io::Result<()> {
        let mut s = self.state();
        let errno = CrashDisk::begin_operation(&mut s)?;
        if errno.is_none_or(|errno| errno == libc::EIO && s.rng.below(2) == 0) {
            apply_directory_change(&mut s.names, &change);
            s.pending_names.push(change);
        }
        errno.map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)))?;
        CrashDisk::finish_operation(&s)
    }
}

impl Disk for CrashDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let s = self.state();
        if s.powered_off {
            return Err(power_loss_error());
        }
        let inode = *s.names.get(name).ok_or(ErrorKind::NotFound)?;
        Ok(Arc::new(CrashFile { disk: self.clone(), inode }))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let inode = {
            let mut s = self.state();
            if s.names.contains_key(name) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            s.inodes.push(Inode::default());
            s.inodes.len() - 1
        };
        self.change_directory(DirectoryChange::Create(name.to_owned(), inode))?;
        Ok(Arc::new(CrashFile { disk: self.clone(), inode }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if !self.state().names.contains_key(from) {
            return Err(ErrorKind::NotFound.into());
        }
        self.change_directory(DirectoryChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if !self.state().names.contains_key(name) {
            return Err(ErrorKind::NotFound.into());
        }
        self.change_directory(DirectoryChange::Remove(name.to_owned()))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut s = self.state();
        if let Some(errno) = CrashDisk::begin_operation(&mut s)? {
            return Err(io::Error::from_raw_os_error(errno));
        }
        s.durable_names = s.names.clone();
        s.pending_names.clear();
        CrashDisk::finish_operation(&s)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        if self.state().is_low {
            return Ok(0);
        }
        let capacity = self.state().capacity;
        Ok(capacity.saturating_sub(self.used()))
    }

    fn path(&self) -> &Path {
        static PATH: std::sync::LazyLock<PathBuf> =
            std::sync::LazyLock::new(|| PathBuf::from("/crash-disk"));
        &PATH
    }
}

impl CrashFile {
    fn apply(&self, change: FileChange) -> io::Result<()> {
        let used = self.disk.used();
        let mut s = self.disk.state();
        let fault = CrashDisk::begin_operation(&mut s)?;
        let len = s.inodes[self.inode].current.len() as u64;
        let (start, end) = match &change {
            FileChange::Write(at, data) => (*at, at + data.len() as u64),
            FileChange::Length(end) => (len.min(*end), *end),
        };
        let is_full = used + end.saturating_sub(len) > s.capacity;
        let failure = match fault {
            Some(errno) => Some((errno, start + s.rng.below((end - start).max(1)))),
            None => is_full.then_some((libc::ENOSPC, end.saturating_sub(1))),
        };
        let applied = match failure {
            Some((_, reached)) => {
                let reached = reached.min(len.saturating_add(s.capacity.saturating_sub(used)));
                change.before(reached - reached % BLOCK, len)
            }
            None => Some(change),
        };
        if let Some(change) = applied {
            let inode = &mut s.inodes[self.inode];
            Inode::apply(&mut inode.current, &change);
            inode.pending.push(change);
        }
        failure.map_or(Ok(()), |(errno, _)| Err(io::Error::from_raw_os_error(errno)))?;
        CrashDisk::finish_operation(&s)
    }
}

impl DiskFile for CrashFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().inodes[self.inode].current.len() as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let s = self.disk.state();
        if s.powered_off {
            return Err(power_loss_error());
        }
        let end = offset as usize + into.len();
        into.copy_from_slice(
            s.inodes[self.inode]
                .current
                .get(offset as usize..end)
                .ok_or(ErrorKind::UnexpectedEof)?,
        );
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.apply(FileChange::Write(offset, bytes.to_vec()))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.apply(FileChange::Length(len))
    }

    fn sync(&self) -> io::Result<()> {
        if let Some(count) = &mut self.disk.state().stalled_syncs {
            *count += 1;
        }
        while self.disk.state().stalled_syncs.is_some() {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        let mut s = self.disk.state();
        if let Some(errno) = CrashDisk::begin_operation(&mut s)? {
            // As on ext4, a failed sync marks the pages clean, so a retry succeeds without writing
            // them.
            s.inodes[self.inode].pending.clear();
            return Err(io::Error::from_raw_os_error(errno));
        }
        s.inodes[self.inode].sync();
        s.inodes[self.inode].syncs += 1;
        CrashDisk::finish_operation(&s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::disk::{read_all, replace};

    #[test]
    fn synced_data_survives_but_file_creation_needs_a_directory_sync() {
        let mut lost = 0;
        for seed in 0..40 {
            let disk = CrashDisk::new(seed);
            let file = disk.create("a").unwrap();
            file.write_at(0, &[7; 2000]).unwrap();
            file.sync().unwrap();
            let after = disk.power_cycle();
            lost += u32::from(after.open("a").is_err());
            disk.0.lock().unwrap().powered_off = false;
            disk.sync_dir().unwrap();
            file.write_at(0, &[8; 2000]).unwrap();
            let after = disk.power_cycle();
            let bytes = read_all(&after, "a", 4000).unwrap();
            assert!(
                bytes.chunks(SECTOR).all(|c| c.iter().all(|b| *b == c[0])),
                "sector writes are atomic"
            );
        }
        assert!((5..35).contains(&lost), "{lost} of 40 names lost");
    }

    #[test]
    fn replace_is_atomic_under_power_loss() {
        let total = {
            let disk = CrashDisk::new(1);
            replace(&disk, "n", b"old").unwrap();
            let before = disk.ops();
            replace(&disk, "n", b"newer").unwrap();
            disk.ops() - before
        };
        for cut in 0..total {
            for seed in 0..20 {
                let disk = CrashDisk::new(seed);
                replace(&disk, "n", b"old").unwrap();
                disk.schedule_fault(cut, DiskFault::PowerCut);
                assert!(replace(&disk, "n", b"newer").is_err());
                let content = read_all(&disk.power_cycle(), "n", 10).unwrap();
                assert!(
                    content == b"old" || content == b"newer",
                    "cut {cut}, seed {seed}: {content:?}"
                );
            }
        }
    }

    #[test]
    fn faults_fire_as_scheduled() {
        let disk = CrashDisk::new(1);
        let file = disk.create("a").unwrap();
        disk.schedule_fault(1, DiskFault::Errno(libc::EIO));
        file.write_at(0, b"x").unwrap();
        assert_eq!(file.sync().unwrap_err().raw_os_error(), Some(libc::EIO));
        assert_eq!(disk.faults_fired(), 1);
        disk.set_capacity(2);
        assert_eq!(file.write_at(1, b"xy").unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        disk.flip_bit("a", 0);
        assert_eq!(disk.content("a"), [b'x' ^ 1]);
    }
}
