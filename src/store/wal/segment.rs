//! Preallocation and recycling of log segment files.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};

use super::frame::{SEGMENT_HEADER, SegmentHeader};
use crate::base::{Error, Result, Status};
use crate::store::disk::{Disk, DiskFile};
use crate::store::{is_shortage, lock};

/// Temporary file name of a segment that is being created.
pub(super) const TEMPORARY_FILE: &str = "wal.new";
const PREFIX: &str = "wal-";
/// Write size used to zero-fill a new segment, in bytes.
const ZERO_FILL_BYTES: usize = 1 << 20;

pub(super) fn file_name(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

/// Parses the segment number from a file name. Returns `None` if the file is not a segment.
pub(super) fn file_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (file_name(number) == name).then_some(number)
}

/// An open segment.
#[derive(Debug)]
pub(super) struct Segment {
    pub number: u64,
    /// A random value that every frame checksum includes. The salt changes when the file is
    /// recycled, which invalidates the file's old frames.
    pub salt: u64,
    pub size: u64,
    pub file: Arc<dyn DiskFile>,
    /// Highest entry index in the segment, or 0 if it has no entries.
    pub last_index: u64,
}

impl Segment {
    pub fn name(&self) -> String {
        file_name(self.number)
    }
}

/// Segments outside the live log: the preallocated next segment and the purged segments.
#[derive(Debug, Default)]
pub(super) struct SegmentSlot {
    /// The next segment, fully initialized and empty.
    pub ready: Option<Segment>,
    /// Number of the last segment that the log took from `ready`.
    pub taken: u64,
    /// Purged segments, oldest first. Their files keep their names until they are recycled.
    pub retired: Vec<Segment>,
    /// An open file that only reserves a descriptor. If creating a segment hits the descriptor
    /// limit, this file is closed and the creation is retried.
    spare: Option<Arc<dyn DiskFile>>,
}

/// Creates segments. Shared by the log and the thread that preallocates the next segment.
#[derive(Debug)]
pub(super) struct SegmentFactory {
    pub disk: Arc<dyn Disk>,
    pub disk_id: u128,
    /// Default segment size, in bytes. An oversized record gets a larger segment.
    pub size: u64,
    pub slot: Mutex<SegmentSlot>,
}

impl SegmentFactory {
    /// Builds the error for a failed operation on the file `name`. Exhausted space, descriptors or
    /// memory map to [`Status::Limit`], not to a disk failure: the new segment is not in use yet,
    /// so its creation can be retried.
    fn error(&self, action: &str, name: &str, cause: &std::io::Error) -> Error {
        let path = self.disk.path().join(name);
        match cause.raw_os_error() {
            Some(errno) if is_shortage(errno) => Error::new(
                Status::Limit,
                format!(
                    "cannot allocate a log segment: cannot {action} {}: {cause}",
                    path.display()
                ),
            )
            .with_errno(errno),
            _ => Error::io(format_args!("cannot {action} {}", path.display()), cause),
        }
    }

    /// Creates segment `number` with `size` bytes, recycling a purged segment of that size if one
    /// exists. On return, both the segment and its directory entry are durable.
    pub fn create(
        &self,
        slot: &mut SegmentSlot,
        number: u64,
        salt: u64,
        size: u64,
    ) -> Result<Segment> {
        let header = SegmentHeader { number, salt, disk_id: self.disk_id, size };
        let name = file_name(number);
        // Delete purged segments of any other size. They predate a change of the segment size
        // setting, or were created for an oversized record. An earlier release may also have left
        // segments that cannot be overwritten on a full disk.
        let recycled = loop {
            match slot.retired.first() {
                None => break None,
                Some(old) if old.size == size && !old.file.is_needlessly_copied() => {
                    let old = old.name();
                    self.disk
                        .rename(&old, TEMPORARY_FILE)
                        .map_err(|e| self.error("rename", &old, &e))?;
                    let file = slot.retired.remove(0).file;
                    // Make the rename durable before overwriting the header. Otherwise a crash
                    // could leave the new header under the old name.
                    self.disk.sync_dir().map_err(|e| self.error("sync", "", &e))?;
                    break Some(file);
                }
                Some(old) => {
                    let old = old.name();
                    self.disk.remove(&old).map_err(|e| self.error("remove", &old, &e))?;
                    self.disk.sync_dir().map_err(|e| self.error("sync", "", &e))?;
                    slot.retired.remove(0);
                }
            }
        };
        let written = match recycled {
            Some(file) => file.write_at(0, &header.encode()).map(|()| file),
            None => match self.create_zero_filled(&header) {
                Err(e)
                    if [Some(libc::EMFILE), Some(libc::ENFILE)].contains(&e.raw_os_error())
                        && slot.spare.take().is_some() =>
                {
                    self.create_zero_filled(&header)
                }
                result => result,
            },
        };
        let file = written.and_then(|file| file.sync().map(|()| file)).map_err(|e| {
            let error = self.error("write", TEMPORARY_FILE, &e);
            if error.status() == Status::Limit {
                // Free the space used by the partial file. If this fails, the next startup removes
                // the file.
                let _ = self.disk.remove(TEMPORARY_FILE);
            }
            error
        })?;
        // `ready` may hold a smaller segment with the same name. The rename unlinks that file, so
        // anything written to it later would be lost. Clear `ready` first.
        slot.ready = None;
        self.disk
            .rename(TEMPORARY_FILE, &name)
            .map_err(|e| self.error("rename", TEMPORARY_FILE, &e))?;
        self.disk.sync_dir().map_err(|e| self.error("sync", "", &e))?;
        slot.spare = slot.spare.take().or_else(|| self.disk.open(&name).ok());
        Ok(Segment { number, salt: header.frame_salt(), size, file, last_index: 0 })
    }

    /// Creates a zero-filled segment file. Without zero-filling, the first write to each block
    /// would change file metadata, and its sync would require a file system journal commit.
    fn create_zero_filled(&self, header: &SegmentHeader) -> std::io::Result<Arc<dyn DiskFile>> {
        match self.disk.remove(TEMPORARY_FILE) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let file = self.disk.create(TEMPORARY_FILE)?;
        let head = header.encode();
        file.write_at(0, &head)?;
        let zeros = vec![0; ZERO_FILL_BYTES.min(header.size as usize)];
        let mut at = SEGMENT_HEADER as u64;
        while at < header.size {
            let piece = zeros.len().min((header.size - at) as usize);
            file.write_at(at, &zeros[..piece])?;
            at += piece as u64;
        }
        Ok(file)
    }
}

/// A task that preallocates the next segment while the log is in use. See
/// [`crate::store::LogStore::preallocation_task`].
#[derive(Debug)]
pub struct SegmentPreparation {
    pub(super) factory: Arc<SegmentFactory>,
    pub(super) number: u64,
    pub(super) salt: u64,
}

impl SegmentPreparation {
    /// Creates the segment and makes it available to the log. An append that needs the segment in
    /// the meantime blocks until it is ready.
    ///
    /// # Errors
    /// [`Status::Limit`] if space, descriptors or memory are exhausted, in which case the log
    /// remains usable. [`Status::Io`] otherwise.
    pub fn run(self) -> Result<()> {
        let mut slot = lock(&self.factory.slot);
        // The log may already have created this segment itself and started writing to it.
        if slot.ready.is_none() && slot.taken < self.number {
            slot.ready =
                Some(self.factory.create(&mut slot, self.number, self.salt, self.factory.size)?);
        }
        Ok(())
    }
}
