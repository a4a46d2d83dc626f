//! Durable storage of a node: the data directory, the write-ahead log, and the database of
//! snapshots and small values.
//!
//! Three rules hold in every file here:
//! - Nothing is created where data should exist. A file that is missing, empty, foreign, old or
//!   damaged is refused by an error that names the file.
//! - Every stored value carries a checksum of this library, whatever the layer below promises.
//! - The first failed write or sync ends a store for good. The writes in progress may be
//!   durable or lost, and only opening the store again can tell. A refusal for lack of space
//!   does not end it.

mod clock_mark;
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) mod crash_disk;
mod dir;
pub mod disk;
mod overlay;
mod reserve;
mod state;
mod sync_times;
pub mod wal;

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::base::sync::lock;
use crate::base::{Error, Result, SystemRng};

pub use clock_mark::{ClockMark, ClockMarkFile};
pub use dir::{DataDir, DirectoryCreationHook, DirectoryIdentity, DirectoryOwner};
pub use reserve::{SpaceReserve, is_shortage};
pub use state::RedbState;
pub use sync_times::SyncTimes;
pub use wal::{Wal, WalRecovery};

/// A durable sequence of records with consecutive indexes. One thread at a time.
pub trait LogStore: Send {
    /// Writes records with the indexes `first_index`, `first_index + 1`, …. `first_index` must
    /// be [`LogStore::last_index`] + 1. On return the records survive the end of the process.
    /// After [`LogStore::sync`] they also survive a crash of the machine.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] when a record is longer than the store allows or
    /// there is no space. The log is then unchanged and stays usable, unless the batch was
    /// larger than [`LogStore::max_batch`]. [`crate::base::Status::Io`] when writing failed.
    /// Every later call then fails with [`crate::base::Status::Poisoned`].
    fn append(&mut self, first_index: u64, records: &[&[u8]]) -> Result<()>;

    /// Makes everything appended durable: at most one `fdatasync`, none when there is nothing new.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`]. Every later call then fails with
    /// [`crate::base::Status::Poisoned`]. Records appended since the last successful sync may
    /// or may not be there when the log is opened again.
    fn sync(&mut self) -> Result<()>;

    /// As [`LogStore::sync`], but leaves a short write for the next call of it, which should follow
    /// once callers have their answers. Without that write the log cannot tell damage in these
    /// records from an interrupted write.
    ///
    /// # Errors
    /// As [`LogStore::sync`].
    fn sync_data(&mut self) -> Result<()> {
        self.sync()
    }

    /// Removes the records up to `index`, which are no longer needed. Durable on return. A
    /// segment that holds no other records is reused for a later segment.
    ///
    /// # Errors
    /// As [`LogStore::append`].
    fn purge_upto(&mut self, index: u64) -> Result<()>;

    /// Calls `each` with the records in `range`, in order.
    ///
    /// # Errors
    /// [`crate::base::Status::Internal`] for a range that is not completely in the log,
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`], or the error of `each`.
    fn read(
        &self,
        range: RangeInclusive<u64>,
        each: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()>;

    /// Index of the oldest record, or the next index when there is none.
    fn first_index(&self) -> u64;

    /// Index of the newest record; one less than [`LogStore::first_index`] when there is none.
    fn last_index(&self) -> u64;

    /// Size of the largest batch that is appended as a whole or not at all, in bytes of
    /// records. If space runs out, a part of a larger batch may be written, which ends the log.
    /// A single record of any length is written as a whole or not at all.
    fn max_batch(&self) -> usize;

    /// Returns the preparation of the next segment, or `None` when the segment is ready or
    /// being made. Another thread may run the preparation while the log is in use. An append
    /// that needs the segment before that makes it itself.
    fn upkeep(&mut self) -> Option<wal::SegmentPreparation>;

    /// Closes the log and records that it was closed in good order. Nothing can be appended
    /// afterwards.
    ///
    /// # Errors
    /// As [`LogStore::append`] and [`LogStore::sync`].
    fn close(&mut self) -> Result<()>;
}

/// Position of a snapshot in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Index of the last log entry that the snapshot includes.
    pub index: u64,
    /// Replicated clock at that index, ms.
    pub clock_ms: u64,
}

/// Store of the newest snapshot and of small values by key. Any thread may call any method.
pub trait StateStore: Send + Sync {
    /// Calls `each` with the parts of the newest snapshot, in order. Returns the position of
    /// the snapshot, or `None` if there is no snapshot.
    ///
    /// # Errors
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`], or the error of `each`.
    fn load_snapshot(
        &self,
        each: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<Option<SnapshotHead>>;

    /// Replaces the stored snapshot. Durable on return. On an error the old snapshot stays.
    /// `values` are stored in the same commit.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] for lack of space, [`crate::base::Status::Io`], or an
    /// error in `parts`.
    fn save_snapshot(
        &self,
        head: SnapshotHead,
        parts: &mut dyn Iterator<Item = Result<Vec<u8>>>,
        values: &[(&str, &[u8])],
    ) -> Result<()>;

    /// Returns the value of a key, or `None` if the key has none.
    ///
    /// # Errors
    /// [`crate::base::Status::DataCorrupt`], [`crate::base::Status::Io`].
    fn get_meta(&self, key: &str) -> Result<Option<Vec<u8>>>;

    /// Sets the values of these keys in one commit; durable on return. On an error all old values
    /// stay.
    ///
    /// # Errors
    /// [`crate::base::Status::Limit`] for lack of space, [`crate::base::Status::Io`].
    fn put_meta(&self, values: &[(&str, &[u8])]) -> Result<()>;

    /// Closes the files. Every later call fails with [`crate::base::Status::Poisoned`].
    fn close(&self);
}

/// Returns `error` with the name of its file at the start of the message.
fn in_file(file: impl std::fmt::Display, error: &Error) -> Error {
    Error::new(error.status(), format!("{file}: {}", error.message())).with_errno(error.os_errno())
}

/// Creates the log and the state file of a new data directory whose random id is `disk_id`.
///
/// # Errors
/// [`Status::Io`](crate::base::Status::Io).
pub fn create_files(disk: &Arc<dyn disk::Disk>, disk_id: u128, segment_bytes: u64) -> Result<()> {
    drop(RedbState::create(disk.as_ref(), disk_id)?);
    // A log that was not closed would be treated as that of a crashed process.
    Wal::create(disk.clone(), disk_id, segment_bytes, Box::new(SystemRng::new()?))?.close()
}
