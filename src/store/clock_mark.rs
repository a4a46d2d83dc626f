//! Clock marks: clock readings that a process saves for its successor, the next process to open the
//! data directory on the same machine. The successor uses the marks to advance the ledger clock by
//! the downtime between the two processes.
//!
//! The file is never synced, so a write is only a memory copy. Syncing is unnecessary because the
//! readings are valid only until the next reboot, and until then the page cache holds them.
//!
//! A mark is ignored if it is torn, older than the log's last timestamp, or from before a reboot.
//! The downtime then counts as zero. That is safe, because uncounted time only delays lease expiry.
//! A missing or unwritable file has the same effect, and so is not an error.

use std::sync::Arc;

use super::disk::{Disk, DiskFile};

pub(super) const FILE: &str = "clock";
/// Encoded size of a mark: six `u64` fields and a CRC32C.
const SIZE: usize = 6 * 8 + 4;
/// The file has two slots, so that a process does not overwrite its predecessor's mark. If the new
/// process exits before any of its timestamps reaches the log, the next process needs the
/// predecessor's mark again.
const SLOTS: u64 = 2;

/// A reading of the system clocks, paired with the elapsed time that the process had counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockMark {
    /// Identifies the current boot of the machine. See [`crate::base::Clock::origin_id`].
    pub boot_id: u64,
    /// Random ID of the process. Its log timestamps carry the same ID.
    pub instance_id: u64,
    /// Elapsed time counted since the process started, in nanoseconds. Its log timestamps carry the
    /// same total in milliseconds.
    pub sum_ns: u64,
    /// Downtime that preceded this process, in nanoseconds. Covers only the part that no log
    /// timestamp includes yet.
    pub uncounted_ns: u64,
    /// `CLOCK_MONOTONIC`, in nanoseconds.
    pub monotonic_ns: u64,
    /// `CLOCK_MONOTONIC_RAW`, in nanoseconds.
    pub raw_ns: u64,
}

impl ClockMark {
    fn encode(&self) -> [u8; SIZE] {
        let mut bytes = [0; SIZE];
        let fields = [
            self.boot_id,
            self.instance_id,
            self.sum_ns,
            self.uncounted_ns,
            self.monotonic_ns,
            self.raw_ns,
        ];
        for (chunk, field) in bytes.chunks_exact_mut(8).zip(fields) {
            chunk.copy_from_slice(&field.to_le_bytes());
        }
        let crc = crc32c::crc32c(&bytes[..SIZE - 4]);
        bytes[SIZE - 4..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; SIZE]) -> Option<ClockMark> {
        let (fields, crc) = bytes.split_at(SIZE - 4);
        let mut fields = fields.as_chunks::<8>().0.iter().map(|n| u64::from_le_bytes(*n));
        let mut next = || fields.next();
        let mark = ClockMark {
            boot_id: next()?,
            instance_id: next()?,
            sum_ns: next()?,
            uncounted_ns: next()?,
            monotonic_ns: next()?,
            raw_ns: next()?,
        };
        (*crc == mark.encode()[SIZE - 4..]).then_some(mark)
    }
}

/// The file that stores clock marks. Only one process may use it at a time.
#[derive(Debug)]
pub struct ClockMarkFile {
    file: Arc<dyn DiskFile>,
    marks: [Option<ClockMark>; SLOTS as usize],
    slot: u64,
}

impl ClockMarkFile {
    /// Opens or creates the file and reads its marks. Returns `None` if the file can be neither
    /// opened nor created.
    pub fn open(disk: &dyn Disk) -> Option<ClockMarkFile> {
        let file = disk.open(FILE).or_else(|_| disk.create(FILE)).ok()?;
        let read = |slot: u64| {
            let mut bytes = [0; SIZE];
            file.read_at(slot * SIZE as u64, &mut bytes).ok()?;
            ClockMark::decode(&bytes)
        };
        let marks = [read(0), read(1)];
        Some(ClockMarkFile { file, marks, slot: 0 })
    }

    /// Returns the last mark written by the process with the ID `instance_id`. Later calls to
    /// [`ClockMarkFile::write`] use the other slot, which preserves that mark.
    pub fn mark_of(&mut self, instance_id: u64) -> Option<ClockMark> {
        let (slot, mark) = (0..).zip(self.marks).find_map(|(slot, mark)| {
            Some((slot, mark.filter(|m| m.instance_id == instance_id)?))
        })?;
        self.slot = SLOTS - 1 - slot;
        Some(mark)
    }

    /// Replaces this process's mark.
    pub fn write(&self, mark: &ClockMark) {
        // A failed write leaves a stale or torn mark. The next process detects and ignores both.
        let _ = self.file.write_at(self.slot * SIZE as u64, &mark.encode());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::store::crash_disk::CrashDisk;

    fn mark(instance_id: u64, sum_ns: u64) -> ClockMark {
        ClockMark { boot_id: 3, instance_id, sum_ns, uncounted_ns: 4, monotonic_ns: 5, raw_ns: 6 }
    }

    #[test]
    fn previous_mark_survives_writes_by_the_next_process() {
        let disk = CrashDisk::new(1);
        assert_eq!(ClockMarkFile::open(&disk).unwrap().mark_of(0), None);
        for instance_id in 1..5 {
            let mut marks = ClockMarkFile::open(&disk).unwrap();
            assert_eq!(
                marks.mark_of(instance_id - 1),
                (instance_id > 1).then(|| mark(instance_id - 1, 20))
            );
            marks.write(&mark(instance_id, 10));
            marks.write(&mark(instance_id, 20));
            let mut next = ClockMarkFile::open(&disk).unwrap();
            assert_eq!(
                next.mark_of(instance_id - 1),
                (instance_id > 1).then(|| mark(instance_id - 1, 20)),
                "the next process's timestamps may not have reached the log"
            );
        }
    }

    #[test]
    fn corrupt_mark_is_ignored() {
        let disk = CrashDisk::new(1);
        ClockMarkFile::open(&disk).unwrap().write(&mark(1, 10));
        for bit in 0..SIZE as u64 * 8 {
            disk.flip_bit(FILE, bit);
            assert_eq!(ClockMarkFile::open(&disk).unwrap().marks, [None, None], "bit {bit}");
            disk.flip_bit(FILE, bit);
        }
        disk.put(FILE, b"short");
        assert_eq!(ClockMarkFile::open(&disk).unwrap().marks, [None, None]);
        assert_eq!(ClockMarkFile::open(&disk.power_cycle()).unwrap().mark_of(1), None);
    }
}
