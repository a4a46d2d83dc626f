//! The *state store*: snapshot and metadata storage in a redb database.
//!
//! An I/O error poisons the store, which makes every later call fail.
//!
//! redb does not verify its checksums on read, so each value carries a checksum that this module
//! computes. That checksum also covers the table name and the key, so a value under the wrong key
//! is detected as corruption. The whole file is verified when it is opened.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock};

use redb::{Builder, Database, ReadableDatabase, StorageBackend, TableDefinition};

use super::disk::{Disk, DiskFile};
use super::{SnapshotHead, StateStore, in_file, lock};
use crate::base::codec::{self, Decode, Encode};
use crate::base::{Error, FeatureLevel, Result, Status, process};

pub(super) const FILE: &str = "state.redb";
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const SNAPSHOT: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("snapshot");
/// Key of the snapshot manifest. It sorts after every chunk key.
const MANIFEST_KEY: u64 = u64::MAX;
const DISK_ID: &str = "disk_id";
/// Metadata key for the release that last used the ledger. The value is the release's version
/// followed by its feature level, such as `0.1.0 1`.
const RELEASE: &str = "release";
/// redb cache size, in bytes. redb's default is a gigabyte.
const CACHE_BYTES: usize = 2 << 20;
/// The size of a redb page, which is part of its file format.
const PAGE_BYTES: u64 = 4096;
/// Maximum size of the snapshot manifest, in bytes, including the envelope header.
const MANIFEST_CAP: usize = 256;

/// A snapshot's log position, and the chunk count, total size and checksum used to verify it.
#[derive(Clone, Copy, Debug, Encode, Decode)]
struct SnapshotManifest {
    index: u64,
    clock_ms: u64,
    parts: u64,
    bytes: u64,
    checksum: u32,
}

/// Adapts a [`DiskFile`] to redb's storage interface.
#[derive(Debug)]
struct RedbBackend(Arc<dyn DiskFile>);

impl StorageBackend for RedbBackend {
    fn len(&self) -> io::Result<u64> {
        // A failed `set_len` may have extended the file by part of a page, which redb would reject
        // as corruption. It accepts whole pages that it has not asked for.
        let len = self.0.len()?;
        Ok(if len > PAGE_BYTES { len - len % PAGE_BYTES } else { len })
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync()
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }
}

/// A [`StateStore`] backed by one redb file in the data directory.
#[derive(Debug)]
pub struct RedbState {
    path: String,
    file: Arc<dyn DiskFile>,
    inner: Mutex<DatabaseState>,
    /// The I/O error that poisoned the store. `inner` is locked during commits, so the error is
    /// also kept here, where reading it never blocks.
    failure: OnceLock<Error>,
}

#[derive(Debug)]
enum DatabaseState {
    Open(Database),
    /// A write ran out of space, after which redb must be reopened. The next call reopens it.
    NeedsReopen,
    Poisoned(Error),
}

impl RedbState {
    /// Creates and opens the state store. The directory must not already contain one.
    ///
    /// # Errors
    /// [`Status::Limit`] if the disk is full, or [`Status::Io`].
    pub fn create(disk: &dyn Disk, disk_id: u128) -> Result<RedbState> {
        let path = disk.path().join(FILE).display().to_string();
        let file =
            disk.create(FILE).map_err(|e| Error::io(format_args!("cannot create {path}"), &e))?;
        let db = catch_redb_panic(|| open_database(&file)).map_err(|e| in_file(&path, &e))?;
        let inner = Mutex::new(DatabaseState::Open(db));
        let state = RedbState { path, file, inner, failure: OnceLock::new() };
        state.put_meta(&[
            (DISK_ID, &disk_id.to_le_bytes()),
            (RELEASE, current_release().as_bytes()),
        ])?;
        disk.sync_dir()
            .map_err(|e| Error::io(format_args!("cannot sync {}", disk.path().display()), &e))?;
        Ok(state)
    }

    /// Opens the state store of the data directory with the ID `disk_id`.
    ///
    /// If `rewrite` is set, the whole file is rewritten first. This is necessary if an earlier sync
    /// may have failed, because after a failed sync the kernel marks the pages as clean although
    /// they never reached the disk. The next sync persists only pages that are written again.
    ///
    /// # Errors
    /// [`Status::DataLost`], [`Status::DataCorrupt`] or [`Status::DataForeign`], each naming the
    /// file, or [`Status::Io`].
    pub fn open(disk: &dyn Disk, disk_id: u128, rewrite: bool) -> Result<RedbState> {
        let path = disk.path().join(FILE).display().to_string();
        let file = disk.open(FILE).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => Error::new(Status::DataLost, format!("{path}: missing")),
            _ => Error::io(format_args!("cannot open {path}"), &e),
        })?;
        if file.is_empty().map_err(|e| Error::io(format_args!("cannot read {path}"), &e))? {
            return Err(Error::new(Status::DataLost, format!("{path}: the file is empty")));
        }
        // A killed process may have left data only in the page cache. Make that data durable before
        // acting on it.
        let rewritten = if rewrite { rewrite_file(file.as_ref()) } else { Ok(()) };
        rewritten
            .and_then(|()| file.sync())
            .map_err(|e| Error::io(format_args!("cannot sync {path}"), &e))?;
        let checked = catch_redb_panic(|| {
            let mut db = open_database(&file)?;
            if db.check_integrity().map_err(|e| Error::new(Status::DataCorrupt, e.to_string()))? {
                Ok(db)
            } else {
                Err(Error::new(Status::DataCorrupt, "integrity check failed"))
            }
        });
        let db = checked.map_err(|e| in_file(&path, &e))?;
        let inner = Mutex::new(DatabaseState::Open(db));
        let state = RedbState { path, file, inner, failure: OnceLock::new() };
        match state.get_meta(DISK_ID)? {
            Some(id) if id == disk_id.to_le_bytes() => Ok(state),
            Some(_) => Err(Error::new(
                Status::DataForeign,
                format!("{}: the file is from another data directory", state.path),
            )),
            None => Err(Error::new(
                Status::DataLost,
                format!("{}: the stored disk ID is missing", state.path),
            )),
        }
    }

    /// Checks that no I/O error has poisoned the store. Does not block.
    ///
    /// # Errors
    /// [`Status::Poisoned`], with the cause.
    pub fn check(&self) -> Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(cause) => Err(Error::new(Status::Poisoned, cause.message().to_owned())),
        }
    }

    /// Returns the feature level of the release that last used the ledger, or `None` if it cannot
    /// be read. Unlike [`RedbState::open`], this does not read the whole file, but it too writes.
    pub fn last_level(disk: &dyn Disk) -> Option<FeatureLevel> {
        let file = disk.open(FILE).ok()?;
        let db = catch_redb_panic(|| open_database(&file)).ok()?;
        let inner = Mutex::new(DatabaseState::Open(db));
        let state = RedbState { path: String::new(), file, inner, failure: OnceLock::new() };
        let release = String::from_utf8(state.get_meta(RELEASE).ok()??).ok()?;
        release.rsplit_once(' ')?.1.parse().ok().map(FeatureLevel)
    }

    /// Records that this release has accepted the ledger's format, and is the last to use it.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] or [`Status::Io`].
    pub fn record_release(&self) -> Result<()> {
        let (previous, current) = (self.get_meta(RELEASE)?, current_release());
        if previous.as_deref() == Some(current.as_bytes()) {
            return Ok(());
        }
        let previous = previous.map(|text| String::from_utf8_lossy(&text).into_owned());
        tracing::info!(
            file = %self.path,
            previous,
            current,
            "the data directory was last opened by a different release"
        );
        match self.put_meta(&[(RELEASE, current.as_bytes())]) {
            // A node must be able to start on a full disk.
            Err(error) if error.status() == Status::Limit => Ok(()),
            result => result,
        }
    }

    /// Runs `body` on the database, reopening it if necessary. An I/O error poisons the store, but
    /// a full disk does not.
    fn with_database<T>(&self, body: impl FnOnce(&Database) -> Result<T>) -> Result<T> {
        let mut inner = lock(&self.inner);
        if matches!(*inner, DatabaseState::NeedsReopen) {
            *inner = DatabaseState::Open(
                catch_redb_panic(|| open_database(&self.file))
                    .map_err(|e| in_file(&self.path, &e))?,
            );
        }
        let result = match &*inner {
            DatabaseState::Open(db) => {
                catch_redb_panic(|| body(db)).map_err(|e| in_file(&self.path, &e))
            }
            DatabaseState::NeedsReopen => Err(Error::from(Status::Internal)),
            DatabaseState::Poisoned(cause) => {
                return Err(Error::new(
                    Status::Poisoned,
                    format!("the state store is unusable: {}", cause.message()),
                )
                .with_errno(cause.os_errno()));
            }
        };
        match &result {
            Err(e) if e.status() == Status::Limit => *inner = DatabaseState::NeedsReopen,
            Err(e) if e.status() == Status::Io => {
                *inner = DatabaseState::Poisoned(self.failure.get_or_init(|| e.clone()).clone());
            }
            _ => {}
        }
        result
    }

    fn write(&self, body: impl FnOnce(&redb::WriteTransaction) -> Result<()>) -> Result<()> {
        self.with_database(|db| {
            let mut transaction = db.begin_write().map_err(error)?;
            // redb's quick repair option enables its two-phase commit, without which two crashes in
            // a row could lose a commit. The option also persists the allocator state, which makes
            // crash recovery fast.
            transaction.set_quick_repair(true);
            body(&transaction)?;
            transaction.commit().map_err(error)
        })
    }
}

fn current_release() -> String {
    format!("{} {}", env!("CARGO_PKG_VERSION"), FeatureLevel::CURRENT.0)
}

fn rewrite_file(file: &dyn DiskFile) -> io::Result<()> {
    let len = file.len()?;
    let mut buffer = vec![0; (len as usize).min(1 << 20)];
    let mut at = 0;
    while at < len {
        let piece = buffer.len().min((len - at) as usize);
        file.read_at(at, &mut buffer[..piece])?;
        file.write_at(at, &buffer[..piece])?;
        at += piece as u64;
    }
    Ok(())
}

fn open_database(file: &Arc<dyn DiskFile>) -> Result<Database> {
    Builder::new()
        .set_cache_size(CACHE_BYTES)
        .create_with_backend(RedbBackend(file.clone()))
        .map_err(error)
}

/// Runs `body` and converts a panic to [`Status::DataCorrupt`]: redb panics on some corrupt files.
fn catch_redb_panic<T>(body: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(body))
        .unwrap_or_else(|_| Err(Error::new(Status::DataCorrupt, "the database is corrupt")))
}

fn error(cause: impl Into<redb::Error>) -> Error {
    match cause.into() {
        redb::Error::Io(e) => match e.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => {
                Error::new(Status::Limit, format!("disk is full: {e}"))
                    .with_errno(e.raw_os_error().unwrap_or(0))
            }
            Some(_) => Error::io("I/O error", &e),
            // redb reports a corrupt file as `InvalidData` and a truncated one as `UnexpectedEof`.
            None if matches!(
                e.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            ) =>
            {
                Error::new(Status::DataCorrupt, e.to_string())
            }
            None => Error::io("I/O error", &e),
        },
        redb::Error::PreviousIo => Error::new(Status::Io, "an earlier I/O operation failed"),
        redb::Error::UpgradeRequired(version) => {
            Error::new(Status::DataVersion, format!("unsupported file format version {version}"))
        }
        other => Error::new(Status::DataCorrupt, other.to_string()),
    }
}

fn checksum(table: &str, key: &[u8], value: &[u8]) -> u32 {
    let mut crc = crc32c::crc32c(table.as_bytes());
    crc = crc32c::crc32c_append(crc, &(key.len() as u64).to_le_bytes());
    crc = crc32c::crc32c_append(crc, key);
    crc32c::crc32c_append(crc, value)
}

fn with_checksum(table: &str, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + value.len());
    out.extend_from_slice(&checksum(table, key, value).to_le_bytes());
    out.extend_from_slice(value);
    out
}

fn verify<'a>(table: &str, key: &[u8], stored: &'a [u8]) -> Result<&'a [u8]> {
    match stored.split_first_chunk::<4>() {
        Some((crc, value)) if checksum(table, key, value).to_le_bytes() == *crc => Ok(value),
        _ => Err(Error::new(Status::DataCorrupt, format!("checksum mismatch in table {table}"))),
    }
}

fn put_values(transaction: &redb::WriteTransaction, values: &[(&str, &[u8])]) -> Result<()> {
    if values.is_empty() {
        return Ok(());
    }
    let mut table = transaction.open_table(META).map_err(error)?;
    for (key, value) in values {
        let stored = with_checksum("meta", key.as_bytes(), value);
        table.insert(*key, stored.as_slice()).map_err(error)?;
    }
    Ok(())
}

impl Drop for RedbState {
    fn drop(&mut self) {
        self.close();
    }
}

impl StateStore for RedbState {
    fn load_snapshot(
        &self,
        visit: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<Option<SnapshotHead>> {
        self.with_database(|db| {
            let transaction = db.begin_read().map_err(error)?;
            let table = match transaction.open_table(SNAPSHOT) {
                Ok(table) => table,
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                Err(e) => return Err(error(e)),
            };
            let Some(manifest) = table.get(MANIFEST_KEY).map_err(error)? else {
                return Err(Error::new(Status::DataCorrupt, "the snapshot manifest is missing"));
            };
            let manifest: SnapshotManifest = codec::decode(
                codec::EnvelopeKind::Snapshot,
                verify("snapshot", &MANIFEST_KEY.to_le_bytes(), manifest.value())?,
                MANIFEST_CAP,
            )?;
            let (mut bytes, mut crc) = (0u64, 0u32);
            for part in 0..manifest.parts {
                let Some(stored) = table.get(part).map_err(error)? else {
                    return Err(Error::new(
                        Status::DataCorrupt,
                        format!("snapshot part {part} of {} is missing", manifest.parts),
                    ));
                };
                let value = verify("snapshot", &part.to_le_bytes(), stored.value())?;
                bytes += value.len() as u64;
                crc = crc32c::crc32c_append(crc, value);
                visit(value)?;
            }
            if (bytes, crc) != (manifest.bytes, manifest.checksum) {
                return Err(Error::new(Status::DataCorrupt, "snapshot checksum mismatch"));
            }
            Ok(Some(SnapshotHead { index: manifest.index, clock_ms: manifest.clock_ms }))
        })
    }

    fn save_snapshot(
        &self,
        head: SnapshotHead,
        parts: &mut dyn Iterator<Item = Result<Vec<u8>>>,
        values: &[(&str, &[u8])],
    ) -> Result<()> {
        self.write(|transaction| {
            put_values(transaction, values)?;
            let mut table = transaction.open_table(SNAPSHOT).map_err(error)?;
            table.retain(|_, _| false).map_err(error)?;
            let SnapshotHead { index, clock_ms } = head;
            let mut head = SnapshotManifest { index, clock_ms, parts: 0, bytes: 0, checksum: 0 };
            for part in parts {
                let part = part?;
                let stored = with_checksum("snapshot", &head.parts.to_le_bytes(), &part);
                table.insert(head.parts, stored.as_slice()).map_err(error)?;
                head.parts += 1;
                head.bytes += part.len() as u64;
                head.checksum = crc32c::crc32c_append(head.checksum, &part);
            }
            let stored = with_checksum(
                "snapshot",
                &MANIFEST_KEY.to_le_bytes(),
                &codec::encode(codec::EnvelopeKind::Snapshot, &head)?,
            );
            table.insert(MANIFEST_KEY, stored.as_slice()).map_err(error)?;
            Ok(())
        })
    }

    // The methods below also run on threads of the host program, whose stacks may be too small for
    // redb. `with_enough_stack` guards against a stack overflow.

    fn get_meta(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let read = |db: &Database| {
            let transaction = db.begin_read().map_err(error)?;
            let table = match transaction.open_table(META) {
                Ok(table) => table,
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                Err(e) => return Err(error(e)),
            };
            let Some(stored) = table.get(key).map_err(error)? else { return Ok(None) };
            verify("meta", key.as_bytes(), stored.value()).map(|v| Some(v.to_vec()))
        };
        process::with_enough_stack(|| self.with_database(read))?
    }

    fn put_meta(&self, values: &[(&str, &[u8])]) -> Result<()> {
        process::with_enough_stack(|| self.write(|transaction| put_values(transaction, values)))?
    }

    fn close(&self) {
        let closed = DatabaseState::Poisoned(Error::new(Status::Closed, "already closed"));
        let before = std::mem::replace(&mut *lock(&self.inner), closed);
        if let DatabaseState::Open(db) = before {
            // Dropping the database writes to the file, which needs a large stack.
            // `with_enough_stack` may spawn a thread for that. If spawning fails, the destructor
            // runs on the current thread.
            let _ = process::with_enough_stack(move || drop(db));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::base::{Rng, SeededRng};
    use crate::store::crash_disk::{CrashDisk, DiskFault, Garbage};

    fn snapshot(index: u64) -> (SnapshotHead, Vec<Vec<u8>>) {
        let head = SnapshotHead { index, clock_ms: index * 10 };
        (head, (0..index % 5).map(|p| vec![p as u8; 3_000]).collect())
    }

    fn save(state: &RedbState, index: u64) -> Result<()> {
        let (head, parts) = snapshot(index);
        state.save_snapshot(head, &mut parts.into_iter().map(Ok), &[])
    }

    fn load(state: &RedbState) -> Result<Option<u64>> {
        let mut actual = Vec::new();
        let head = state.load_snapshot(&mut |p| {
            actual.push(p.to_vec());
            Ok(())
        })?;
        Ok(head.map(|h| {
            assert_eq!((h, actual), snapshot(h.index));
            h.index
        }))
    }

    #[test]
    fn values_and_snapshots_survive_power_loss() {
        let mut cuts = 0;
        for seed in 0..30 {
            let mut rng = SeededRng::new(seed);
            let mut disk = CrashDisk::new(seed);
            let mut state = RedbState::create(&disk, 5).unwrap();
            let (mut epoch, mut index): (Option<u64>, Option<u64>) = (None, None);
            for _ in 0..3 {
                disk.schedule_fault(rng.below(40), DiskFault::PowerCut);
                let (mut next_epoch, mut next_index) = (epoch, index);
                for _ in 0..30 {
                    let result = if rng.below(2) == 0 {
                        next_epoch = Some(epoch.unwrap_or(0) + 1);
                        state.put_meta(&[("gate.a", &next_epoch.unwrap().to_le_bytes())])
                    } else {
                        next_index = Some(index.unwrap_or(0) + 1);
                        save(&state, next_index.unwrap())
                    };
                    if result.is_err() {
                        cuts += 1;
                        break;
                    }
                    (epoch, index) = (next_epoch, next_index);
                }
                disk = disk.power_cycle();
                state =
                    RedbState::open(&disk, 5, true).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
                let actual = state
                    .get_meta("gate.a")
                    .unwrap()
                    .map(|v| u64::from_le_bytes(v.try_into().unwrap()));
                assert!(
                    actual == epoch || actual == next_epoch,
                    "seed {seed}: {actual:?}, {epoch:?} was acknowledged"
                );
                let loaded = load(&state).unwrap();
                assert!(
                    loaded == index || loaded == next_index,
                    "seed {seed}: {loaded:?}, {index:?} was acknowledged"
                );
                (epoch, index) = (actual, loaded);
            }
        }
        assert!(cuts > 50, "only {cuts} power losses were injected");
    }

    #[test]
    fn bit_flip_never_yields_a_wrong_value() {
        let disk = CrashDisk::new(1);
        {
            let state = RedbState::create(&disk, 5).unwrap();
            state.put_meta(&[("gate.a", &7u64.to_le_bytes())]).unwrap();
            save(&state, 4).unwrap();
        }
        let bits = disk.content(FILE).len() as u64 * 8;
        let mut rng = SeededRng::new(2);
        let mut rejected = 0;
        for _ in 0..150 {
            // Pick a nonzero byte, because most of the file is unused.
            let bit = loop {
                let bit = rng.below(bits);
                if disk.content(FILE)[(bit / 8) as usize] != 0 {
                    break bit;
                }
            };
            let corrupted = disk.copy();
            corrupted.flip_bit(FILE, bit);
            match RedbState::open(&corrupted, 5, false)
                .and_then(|s| Ok((s.get_meta("gate.a")?, load(&s)?)))
            {
                Ok(actual) => {
                    assert_eq!(actual, (Some(7u64.to_le_bytes().to_vec()), Some(4)), "bit {bit}")
                }
                Err(e) => {
                    assert!(
                        matches!(
                            e.status(),
                            Status::DataCorrupt
                                | Status::DataVersion
                                | Status::DataLost
                                | Status::DataForeign
                        ),
                        "bit {bit}: {e}"
                    );
                    assert!(e.message().contains(FILE), "{e}");
                    rejected += 1;
                }
            }
        }
        assert!(rejected > 15, "only {rejected} of 150 bit flips hit live data");
    }

    /// redb keeps the previous commit too, and must not fall back to it.
    #[test]
    fn garbled_sector_never_yields_an_earlier_commit() {
        for is_closed in [false, true] {
            let disk = CrashDisk::new(1);
            let state = RedbState::create(&disk, 5).unwrap();
            save(&state, 3).unwrap();
            save(&state, 4).unwrap();
            for epoch in [6, 7] {
                state.put_meta(&[("gate.a", &[epoch])]).unwrap();
            }
            if is_closed {
                state.close();
            }
            let (disk, mut rejected) = (disk.power_cycle_synced_only(), 0);
            for sector in disk.used_sectors(FILE) {
                for garbage in Garbage::ALL {
                    let disk = disk.copy();
                    disk.garble_sector(FILE, sector, garbage);
                    let opened = RedbState::open(&disk, 5, false);
                    match opened.and_then(|s| Ok((s.get_meta("gate.a")?, load(&s)?))) {
                        Ok(stored) => assert_eq!(stored, (Some(vec![7]), Some(4)), "{sector}"),
                        Err(e) => {
                            assert_eq!(e.status(), Status::DataCorrupt, "{sector}: {e}");
                            rejected += 1;
                        }
                    }
                }
            }
            assert!(rejected >= 6, "only {rejected} garbled sectors were in use");
        }
    }

    #[test]
    fn checksum_covers_table_and_key() {
        let stored = with_checksum("meta", b"gate.a", b"12345678");
        assert_eq!(verify("meta", b"gate.a", &stored).unwrap(), b"12345678");
        for (table, key) in [("meta", &b"gate.b"[..]), ("snapshot", b"gate.a"), ("meta", b"gate.")]
        {
            assert_eq!(verify(table, key, &stored).unwrap_err().status(), Status::DataCorrupt);
        }
        assert!(verify("meta", b"gate.a", &stored[..3]).is_err());
        for bit in 0..stored.len() * 8 {
            let mut bad = stored.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                verify("meta", b"gate.a", &bad).unwrap_err().status(),
                Status::DataCorrupt,
                "bit {bit}"
            );
        }
    }

    #[test]
    fn missing_empty_or_foreign_file_is_rejected_by_name() {
        let disk = CrashDisk::new(1);
        drop(RedbState::create(&disk, 5).unwrap());
        let assert_rejected = |disk: &CrashDisk, id, status| {
            let e = RedbState::open(disk, id, true).unwrap_err();
            assert_eq!(e.status(), status, "{e}");
            assert!(e.message().contains(FILE), "{e}");
        };
        assert_rejected(&disk, 6, Status::DataForeign);
        disk.put(FILE, b"");
        assert_rejected(&disk, 5, Status::DataLost);
        disk.put(FILE, &[b'x'; 5_000]);
        assert_rejected(&disk, 5, Status::DataCorrupt);
        disk.delete(FILE);
        assert_rejected(&disk, 5, Status::DataLost);
        assert!(disk.list().unwrap().is_empty());
    }

    #[test]
    fn file_that_a_full_disk_has_extended_in_part_still_opens() {
        for spare_kib in [1, 2, 4, 301] {
            let disk = CrashDisk::new(1);
            let state = RedbState::create(&disk, 5).unwrap();
            save(&state, 3).unwrap();
            let capacity = disk.used() + spare_kib * 1024;
            disk.set_capacity(capacity);
            let (head, big) = (snapshot(3).0, vec![1; 8 << 20]);
            state.save_snapshot(head, &mut std::iter::once(Ok(big)), &[]).unwrap_err();
            assert_eq!(disk.used(), capacity);
            let disk = disk.kill_process();
            for index in [3, 4] {
                let state = RedbState::open(&disk, 5, true).unwrap();
                assert_eq!(load(&state).unwrap(), Some(index));
                disk.set_capacity(u64::MAX);
                save(&state, index + 1).unwrap();
            }
        }
    }

    #[test]
    fn io_error_poisons_the_store_but_a_full_disk_does_not() {
        let disk = CrashDisk::new(1);
        let state = RedbState::create(&disk, 5).unwrap();
        save(&state, 3).unwrap();
        disk.set_capacity(disk.used() + 1000);
        let (head, big) = (snapshot(3).0, vec![1; 8 << 20]);
        let e = state.save_snapshot(head, &mut std::iter::once(Ok(big)), &[]).unwrap_err();
        assert_eq!(e.status(), Status::Limit, "{e}");
        assert_eq!(load(&state).unwrap(), Some(3));
        disk.set_capacity(u64::MAX);
        save(&state, 4).unwrap();

        disk.schedule_fault(0, DiskFault::Errno(libc::EIO));
        let e = state.put_meta(&[("a", b"b")]).unwrap_err();
        assert_eq!((e.status(), e.os_errno()), (Status::Io, libc::EIO), "{e}");
        assert_eq!(state.put_meta(&[("a", b"b")]).unwrap_err().status(), Status::Poisoned);
        assert_eq!(state.get_meta("a").unwrap_err().status(), Status::Poisoned);
    }
}
