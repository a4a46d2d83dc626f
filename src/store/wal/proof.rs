//! The *sync proof*: a small file that records how far the log has been synced.
//!
//! A later frame proves that the earlier ones were synced, but the last frames have no successor.
//! One bad sector can also destroy many frames together with their successors, and what remains
//! looks like a torn write. The proof therefore has a file of its own, and shares no sector with
//! the log. A log that ends before its proof is corrupt.
//!
//! The proof is overwritten after each sync, but is itself synced only when the log is closed, so
//! a commit never waits for it. It survives a process crash in the page cache, and the kernel
//! writes it back in its own time. A power failure can leave any earlier proof. That is safe,
//! because the synced part of a log only grows. For the same reason, a proof stays true while an
//! earlier release, which ignores the file, appends to the log.
//!
//! A missing or damaged proof loses no record, so it is replaced, and is not an error.
//!
//! ```text
//! segment u64 | offset u64 | crc u32
//! ```
//! Integers are little-endian. The checksum also covers the ID of the data directory.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use crate::base::{Error, Result};
use crate::store::disk::{Disk, DiskFile, replace};
use crate::store::is_shortage;

pub(super) const FILE: &str = "wal.synced";
const SIZE: usize = 20;

/// A place in the log. Later places compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogOffset {
    pub segment: u64,
    pub offset: u64,
}

impl LogOffset {
    fn encode(self, disk_id: u128) -> [u8; SIZE] {
        let mut bytes = [0; SIZE];
        bytes[..8].copy_from_slice(&self.segment.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&disk_id.to_le_bytes()), &bytes[..16]);
        bytes[16..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; SIZE], disk_id: u128) -> Option<LogOffset> {
        let [segment, offset] = bytes.as_chunks::<8>().0 else { return None };
        let (segment, offset) = (u64::from_le_bytes(*segment), u64::from_le_bytes(*offset));
        Some(LogOffset { segment, offset }).filter(|end| end.encode(disk_id) == *bytes)
    }
}

#[derive(Debug)]
pub(super) struct SyncProof {
    disk: Arc<dyn Disk>,
    disk_id: u128,
    /// `None` until the directory has an intact file.
    file: Option<Arc<dyn DiskFile>>,
}

impl SyncProof {
    /// Opens the proof without changing anything. Also returns the place up to which the log was
    /// synced, if that is known.
    pub fn open(disk: Arc<dyn Disk>, disk_id: u128) -> Result<(SyncProof, Option<LogOffset>)> {
        let mut proof = SyncProof { disk, disk_id, file: None };
        let file = match proof.disk.open(FILE) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok((proof, None)),
            Err(e) => return Err(proof.error("open", &e)),
        };
        // A bad sector may also fail to be read.
        let mut bytes = [0; SIZE];
        let end =
            file.read_at(0, &mut bytes).ok().and_then(|()| LogOffset::decode(&bytes, disk_id));
        if end.is_some() {
            proof.file = Some(file);
        } else {
            let file = proof.disk.path().join(FILE);
            tracing::warn!(file = %file.display(), "the log's sync proof is damaged; replacing it");
        }
        Ok((proof, end))
    }

    /// Creates the file, unless it is intact. The log must have been synced up to `end`.
    ///
    /// A node must be able to start on a full disk. It then runs without a proof until a later
    /// call finds space.
    pub fn ensure_file(&mut self, end: LogOffset) -> Result<()> {
        if self.file.is_some() {
            return Ok(());
        }
        let disk = self.disk.as_ref();
        match replace(disk, FILE, &end.encode(self.disk_id)).and_then(|()| disk.open(FILE)) {
            Ok(file) => self.file = Some(file),
            Err(e) if e.raw_os_error().is_some_and(is_shortage) => {
                tracing::warn!(error = %self.error("create", &e), "the log has no sync proof yet");
            }
            Err(e) => return Err(self.error("create", &e)),
        }
        Ok(())
    }

    /// Records that the log has been synced up to `end`.
    pub fn write(&self, end: LogOffset) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        self.ignore_shortage("write", file.write_at(0, &end.encode(self.disk_id)))
    }

    /// Makes the last write durable.
    pub fn sync(&self) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        self.ignore_shortage("sync", file.sync())
    }

    /// Overwriting the proof can need free space, because Btrfs keeps a small file in its metadata.
    /// The earlier proof is still true, so a full disk must not stop the log.
    fn ignore_shortage(&self, action: &str, result: io::Result<()>) -> Result<()> {
        match result {
            Err(e) if !e.raw_os_error().is_some_and(is_shortage) => Err(self.error(action, &e)),
            _ => Ok(()),
        }
    }

    fn error(&self, action: &str, cause: &io::Error) -> Error {
        Error::io(format_args!("cannot {action} {}", self.disk.path().join(FILE).display()), cause)
    }
}
