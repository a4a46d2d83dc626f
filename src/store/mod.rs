//! A node's durable storage: the data directory, the write-ahead log (WAL), and the *state store*,
//! a database for snapshots and metadata.
//!
//! Every module here follows three rules:
//! - Never recreate data that should exist. A missing, empty, foreign, stale or corrupt file is
//!   rejected with an error that names the file.
//! - Every stored value carries this library's own checksum, regardless of what the underlying
//!   layer guarantees.
//! - The first failed write or sync *poisons* the log or the state store: every later write fails.
//!   In-progress writes may or may not be durable, and only reopening the store reveals which. As
//!   an exception, a write that is rejected for lack of space does not poison the store.

mod clock_mark;
mod dir;
mod dir_lock;
pub mod disk;
mod marker;
mod overlay;
mod reserve;
mod state;
mod sync_times;
#[cfg(any(test, tenure_fuzz))]
mod testing;
pub mod wal;

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::base::sync::lock;
use crate::base::{Error, Result, SystemRng};

pub use clock_mark::{ClockMark, ClockMarkFile};
pub use dir::{DataDir, DirectoryCreationHook, DirectoryIdentity, DirectoryOwner};
pub use dir_lock::LOCK_FILE;
pub use marker::{MarkerUse, StaleMarker};
pub use reserve::{SpaceReserve, is_shortage};
pub use state::RedbState;
pub use sync_times::SyncTimes;
#[cfg(any(test, tenure_fuzz))]
pub(crate) use testing::crash_disk;
pub use wal::{Wal, WalRecovery};

/// A durable sequence of records with consecutive indexes. Used by one thread at a time.
pub trait LogStore: Send {
    /// Appends `records` at consecutive indexes starting at `first_index`, which must be
    /// [`LogStore::last_index`] + 1. On return the records survive a process crash. After
    /// [`LogStore::sync`] they also survive a machine crash.
    ///
    /// # Errors
    /// - [`crate::base::Status::Limit`] if a record is too large or the disk is full. The log is
    ///   unchanged and remains usable. The exception is a batch larger than
    ///   [`LogStore::max_batch`], which may be partially written and then poisons the log.
    /// - [`crate::base::Status::Io`] if the write failed. Every later write or sync then fails with
    ///   [`crate::base::Status::Poisoned`].
    fn append(&mut self, first_index: u64, records: &[&[u8]]) -> Result<()>;

    /// Makes all appended records durable with one `fdatasync`. Does not call `fdatasync` if all
    /// records are already synced.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`]. Every later write or sync then fails with
    /// [`crate::base::Status::Poisoned`]. Records appended since the last successful sync may or
    /// may not be present when the log is reopened.
    fn sync(&mut self) -> Result<()>;

    /// Makes all appended records durable, so that they may be acknowledged. Unlike
    /// [`LogStore::sync`], does not write the sync proof. The caller should call `sync` afterwards
    /// to write the proof. Until then, recovery cannot distinguish corruption in these records
    /// from a torn write.
    ///
    /// # Errors
    /// Same as [`LogStore::sync`].
    fn sync_data(&mut self) -> Result<()> {
        self.sync()
    }

    /// Removes all records up to and including `index`. Durable on return. Segments (log files)
    /// that hold only purged records are recycled.
    ///
    /// # Errors
    /// Same as [`LogStore::append`].
    fn purge_upto(&mut self, index: u64) -> Result<()>;

    /// Calls `visit` for every record in `range`, in order.
    ///
    /// # Errors
    /// [`crate::base::Status::Internal`] if part of the range is outside the log,
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`], or an error from `visit`.
    fn read(
        &self,
        range: RangeInclusive<u64>,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()>;

    /// Returns the index of the oldest record, or the next index to append if the log is empty.
    fn first_index(&self) -> u64;

    /// Returns the index of the newest record, or [`LogStore::first_index`] - 1 if the log is
    /// empty.
    fn last_index(&self) -> u64;

    /// Returns the maximum batch size, in bytes, for which an append is all-or-nothing when the
    /// disk fills up. Count each record's frame header and padding as well as its length. A larger
    /// batch may be partially written, which poisons the log. A single record is all-or-nothing
    /// regardless of its size.
    fn max_batch(&self) -> usize;

    /// Returns a task that preallocates the next segment, or `None` if that segment is ready or
    /// already being created. The task may run on another thread while the log is in use. If an
    /// append needs the segment before the task has run, the append creates the segment itself.
    fn preallocation_task(&mut self) -> Option<wal::SegmentPreparation>;

    /// Closes the log and records a clean shutdown. Later appends fail.
    ///
    /// # Errors
    /// Same as [`LogStore::append`] and [`LogStore::sync`].
    fn close(&mut self) -> Result<()>;
}

/// Position of a snapshot in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Index of the last log entry that the snapshot includes.
    pub index: u64,
    /// Ledger clock at that index, in milliseconds.
    pub clock_ms: u64,
}

/// Stores the latest snapshot and small key-value metadata. Thread-safe.
pub trait StateStore: Send + Sync {
    /// Calls `visit` for every chunk of the latest snapshot, in order. Returns the snapshot's log
    /// position, or `None` if there is no snapshot.
    ///
    /// # Errors
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`], or an error from `visit`.
    fn load_snapshot(
        &self,
        visit: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<Option<SnapshotHead>>;

    /// Replaces the snapshot and stores `values`, in one transaction. Durable on return. On error
    /// the old snapshot is kept.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] if the disk is full, [`crate::base::Status::Io`], or an error
    /// from `parts`.
    fn save_snapshot(
        &self,
        head: SnapshotHead,
        parts: &mut dyn Iterator<Item = Result<Vec<u8>>>,
        values: &[(&str, &[u8])],
    ) -> Result<()>;

    /// Returns the value of `key`, or `None` if it is not set.
    ///
    /// # Errors
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`].
    fn get_meta(&self, key: &str) -> Result<Option<Vec<u8>>>;

    /// Stores `values` in one transaction. Durable on return. On error all old values are kept.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] if the disk is full, or [`crate::base::Status::Io`].
    fn put_meta(&self, values: &[(&str, &[u8])]) -> Result<()>;

    /// Closes the files. Every later call fails with [`crate::base::Status::Poisoned`].
    fn close(&self);
}

/// Prefixes the message of `error` with a file name.
fn in_file(file: impl std::fmt::Display, error: &Error) -> Error {
    Error::new(error.status(), format!("{file}: {}", error.message())).with_errno(error.os_errno())
}

/// Creates the log and the state store in a new data directory with the ID `disk_id`.
///
/// # Errors
/// [`Status::Io`](crate::base::Status::Io).
pub fn create_files(disk: &Arc<dyn disk::Disk>, disk_id: u128, segment_bytes: u64) -> Result<()> {
    drop(RedbState::create(disk.as_ref(), disk_id)?);
    // Close the log, or the next open would treat it as an unclean shutdown.
    Wal::create(disk.clone(), disk_id, segment_bytes, Box::new(SystemRng::new()?))?.close()
}
