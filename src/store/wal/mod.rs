//! Write-ahead log (WAL): a sequence of checksummed frames in preallocated segment files.
//!
//! The log must never lose a synced record silently, and syncs must be cheap. An append normally
//! costs one write, and a sync costs one `fdatasync`. Segments are zero-filled before their first
//! use and recycled after their entries are purged, so a sync has no file system metadata to flush.
//!
//! The log is append-only: purges, truncations and clean shutdowns are recorded as frames too. When
//! a segment is full, the log durably creates the next segment. It then writes a `Next` frame at
//! the end of the full segment, and syncs that segment. Only then does the log start writing to the
//! new segment. A `Next` frame without a following segment therefore shows that a segment is
//! missing, and only the last segment with data can have a torn tail. After each sync the log
//! records its end in the *sync proof*, a separate file. The proof lets recovery distinguish
//! corruption of the last synced frames from a torn write.
//!
//! A failed write or sync *poisons* the log: every later write or sync fails. Retrying would be
//! unsafe, because the kernel may have discarded the dirty pages. A full disk does not poison the
//! log, because the next segment is reserved before an append writes anything. The exception is a
//! batch larger than [`LogStore::max_batch`], which may need more than one new segment. This relies
//! on the file system overwriting segments in place.
//!
//! See `frame` for the file format, `proof` for the sync proof and `recover` for crash recovery.

mod frame;
mod proof;
mod recover;
mod segment;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use self::frame::{SEGMENT_HEADER, WalFrame, WalFrameKind, decode_frame, encode_frame, frame_size};
use self::proof::{LogOffset, SyncProof};
use self::segment::{Segment, SegmentFactory, SegmentSlot};
use super::disk::Disk;
use super::{LogStore, SyncTimes, lock};
use crate::base::{Error, Result, Rng, Status};

pub use self::recover::WalRecovery;
pub use self::segment::SegmentPreparation;

/// Bytes per segment that are not available for records: the segment header, five frame headers,
/// and 16 bytes for the body of the `Start` frame and for padding. The five frames are `Start`, one
/// record, `Purge`, `Close` and `Next`.
const OVERHEAD: usize = SEGMENT_HEADER + 5 * frame::FRAME_HEADER + 16;

/// Maximum record size, in bytes. A record that does not fit in a normal segment gets a larger
/// segment.
const RECORD_MAX: usize = 9 << 20;

/// Approximate size of each read when scanning entries, in bytes.
const READ_CHUNK_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
struct EntryLocation {
    /// Segment number, relative to [`Wal::base`].
    segment: u32,
    offset: u32,
}

/// A [`LogStore`] backed by segment files in one directory.
#[derive(Debug)]
pub struct Wal {
    factory: Arc<SegmentFactory>,
    salts: SaltRng,
    /// Live segments, oldest first. Never empty. The last is the active segment, which takes
    /// writes.
    segments: VecDeque<Segment>,
    /// Segment numbers in `locations` are relative to this number.
    base: u64,
    /// Offset of the next write in the active segment.
    position: u64,
    /// Sequence number of the next sync. The frames written between two syncs form a *round*, and
    /// carry this number.
    round: u64,
    /// Offset of the first frame written since the last sync, if any.
    round_start: Option<u32>,
    /// Whether frames have been written since the last sync.
    unsynced: bool,
    /// Whether the proof of the last sync has yet to be written.
    unproven: bool,
    proof: SyncProof,
    locations: VecDeque<EntryLocation>,
    first: u64,
    buffer: Vec<u8>,
    failure: Option<Error>,
    sync_times: Arc<SyncTimes>,
}

/// RNG for segment salts. A salt is a random value that a segment's frame checksums include.
struct SaltRng(Box<dyn Rng>);

impl std::fmt::Debug for SaltRng {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SaltRng")
    }
}

impl Wal {
    /// Creates and opens an empty log. The directory must not already contain one.
    ///
    /// # Errors
    /// [`Status::Limit`] if the disk is full, or [`Status::Io`].
    pub fn create(
        disk: Arc<dyn Disk>,
        disk_id: u128,
        segment_bytes: u64,
        mut rng: Box<dyn Rng>,
    ) -> Result<Wal> {
        let (proof, _) = SyncProof::open(disk.clone(), disk_id)?;
        let factory = Arc::new(SegmentFactory {
            disk,
            disk_id,
            size: segment_bytes,
            slot: Default::default(),
        });
        let first =
            factory.create(&mut SegmentSlot::default(), 1, rng.next_u64(), segment_bytes)?;
        let mut wal = Wal {
            factory,
            salts: SaltRng(rng),
            segments: VecDeque::from([first]),
            base: 1,
            position: SEGMENT_HEADER as u64,
            round: 1,
            round_start: None,
            unsynced: false,
            unproven: false,
            proof,
            locations: VecDeque::new(),
            first: 1,
            buffer: Vec::new(),
            failure: None,
            sync_times: Arc::default(),
        };
        wal.proof.ensure_file(wal.synced_end()?)?;
        Ok(wal)
    }

    /// Returns the log's sync latency statistics, which every later sync updates.
    pub fn sync_times(&self) -> &Arc<SyncTimes> {
        &self.sync_times
    }

    fn check_usable(&self) -> Result<()> {
        match &self.failure {
            None => Ok(()),
            Some(cause) => Err(Error::new(
                Status::Poisoned,
                format!("the log is unusable: {}", cause.message()),
            )
            .with_errno(cause.os_errno())),
        }
    }

    /// Poisons the log permanently.
    fn poison(&mut self, error: Error) -> Error {
        self.failure.get_or_insert_with(|| error.clone());
        error
    }

    fn active(&self) -> Result<&Segment> {
        self.segments.back().ok_or_else(|| Error::new(Status::Internal, "the log has no segment"))
    }

    /// Ensures that the next segment exists and can hold a record of `record` bytes.
    fn reserve(&mut self, record: usize) -> Result<()> {
        let number = self.active()?.number + 1;
        let salt = self.salts.0.next_u64();
        let size = self.factory.size.max((record + OVERHEAD) as u64);
        let mut slot = lock(&self.factory.slot);
        if slot.ready.as_ref().is_none_or(|ready| ready.size < size) {
            // If the preallocated segment is too small, the new segment replaces it under the same
            // file name.
            slot.ready = Some(self.factory.create(&mut slot, number, salt, size)?);
        }
        Ok(())
    }

    /// Appends a frame to the write buffer. Returns the frame's offset in the segment.
    fn stage(&mut self, kind: WalFrameKind, index: u64, body: &[u8]) -> Result<u32> {
        let at = self.position + self.buffer.len() as u64;
        let round_start = *self.round_start.get_or_insert(at as u32);
        let salt = self.active()?.salt;
        encode_frame(
            &mut self.buffer,
            salt,
            at,
            &WalFrame { kind, round_start, round: self.round, index, body },
        );
        Ok(at as u32)
    }

    fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let (active, buffer) = (self.active()?, &self.buffer);
        match active.file.write_at(self.position, buffer) {
            Ok(()) => {
                self.position += self.buffer.len() as u64;
                self.buffer.clear();
                Ok(())
            }
            Err(e) => {
                let name = self.factory.disk.path().join(active.name());
                Err(self.poison(Error::io(format_args!("cannot write {}", name.display()), &e)))
            }
        }
    }

    fn location(&self, index: u64) -> Result<EntryLocation> {
        let at = index.checked_sub(self.first).and_then(|n| self.locations.get(n as usize));
        at.copied()
            .ok_or_else(|| Error::new(Status::Internal, format!("entry {index} is not in the log")))
    }

    /// Reads a prefix of `range` into `bytes`, limited to one segment and about
    /// [`READ_CHUNK_BYTES`] bytes. Returns the segment, the offset of `bytes` within it, and the
    /// index range read.
    fn read_chunk(
        &self,
        range: RangeInclusive<u64>,
        bytes: &mut Vec<u8>,
    ) -> Result<(&Segment, usize, RangeInclusive<u64>)> {
        let start = self.location(*range.start())?;
        let number = self.base + u64::from(start.segment);
        let segment = self.segments.iter().find(|s| s.number == number);
        let segment = segment.ok_or_else(|| {
            Error::new(Status::Internal, "cannot read a log entry: its segment is missing")
        })?;
        let mut last = *range.start();
        while last < *range.end() {
            let next = self.location(last + 1)?;
            // Entries are stored in index order, but truncated entries may lie between them.
            if next.segment != start.segment
                || next.offset < start.offset
                || (next.offset - start.offset) as usize > READ_CHUNK_BYTES
            {
                break;
            }
            last += 1;
        }
        let name = || self.factory.disk.path().join(segment.name());
        let io =
            |e: &std::io::Error| Error::io(format_args!("cannot read {}", name().display()), e);
        let (from, tail) = (u64::from(start.offset), u64::from(self.location(last)?.offset));
        // The length of the last entry is in its frame header.
        bytes.resize(frame::FRAME_HEADER, 0);
        segment.file.read_at(tail, bytes).map_err(|e| io(&e))?;
        let end = tail + frame_size(frame::body_length(bytes)) as u64;
        if end > segment.size {
            return Err(Error::new(
                Status::DataCorrupt,
                format!("{}: entry {last} is corrupt", name().display()),
            ));
        }
        bytes.resize((end - from) as usize, 0);
        segment.file.read_at(from, bytes).map_err(|e| io(&e))?;
        Ok((segment, start.offset as usize, *range.start()..=last))
    }

    /// Switches to the next segment, which is sized to hold a record of `record` bytes.
    fn roll(&mut self, record: usize) -> Result<()> {
        self.reserve(record)?;
        self.stage_start_frame(self.last_index() + 1)?;
        let next = self.active()?.number + 1;
        self.stage(WalFrameKind::Next, next, &[])?;
        self.flush()?;
        // Sync before switching: recovery treats any frame in the next segment as proof that this
        // segment is durable.
        self.sync_frames()?;
        let mut slot = lock(&self.factory.slot);
        let ready = slot
            .ready
            .take()
            .ok_or_else(|| Error::new(Status::Internal, "the next segment was not preallocated"))?;
        slot.taken = ready.number;
        drop(slot);
        self.segments.push_back(ready);
        self.position = SEGMENT_HEADER as u64;
        self.proof.ensure_file(self.synced_end()?)
    }

    /// Returns whether `size` more bytes of frames fit in the active segment, leaving space for the
    /// `Close` and `Next` frames. Entries and truncations also leave space for a purge, because
    /// purging is the only way to reclaim space when no new segment can be allocated.
    fn fits(&self, kind: WalFrameKind, size: usize) -> Result<bool> {
        let start = if self.is_at_start() { frame_size(8) } else { 0 };
        let headroom = match kind {
            WalFrameKind::Entry | WalFrameKind::Truncate => 3,
            WalFrameKind::Purge => 2,
            WalFrameKind::Start
            | WalFrameKind::Next
            | WalFrameKind::Close
            | WalFrameKind::Synced => 1,
        } * frame_size(0);
        let end = self.position as usize + self.buffer.len() + start + size + headroom;
        Ok(end as u64 <= self.active()?.size)
    }

    /// Makes the written frames durable.
    fn sync_frames(&mut self) -> Result<()> {
        let active = self.active()?;
        if let Err(e) = self.sync_times.time(|| active.file.sync()) {
            let name = self.factory.disk.path().join(active.name());
            return Err(self.poison(Error::io(format_args!("cannot sync {}", name.display()), &e)));
        }
        self.round += 1;
        (self.round_start, self.unsynced, self.unproven) = (None, false, true);
        Ok(())
    }

    /// Returns the end of the log, all of which must be durable.
    fn synced_end(&self) -> Result<LogOffset> {
        debug_assert!(self.round_start.is_none(), "every frame has been synced");
        Ok(LogOffset { segment: self.active()?.number, offset: self.position })
    }

    /// Writes the proof of the last sync, unless it has been written already.
    fn prove_sync(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.unproven) {
            return Ok(());
        }
        self.proof.write(self.synced_end()?).map_err(|e| self.poison(e))
    }

    fn is_at_start(&self) -> bool {
        self.position == SEGMENT_HEADER as u64 && self.buffer.is_empty()
    }

    /// Appends the `Start` frame to the write buffer if the active segment is still empty. `next`
    /// is the index of the next entry.
    fn stage_start_frame(&mut self, next: u64) -> Result<()> {
        if self.is_at_start() {
            let purged = self.first - 1;
            self.stage(WalFrameKind::Start, next, &purged.to_le_bytes())?;
        }
        Ok(())
    }

    /// Writes one frame per body, with consecutive indexes starting at `index`.
    fn write(&mut self, kind: WalFrameKind, index: u64, bodies: &[&[u8]]) -> Result<()> {
        self.check_usable()?;
        let longest = bodies.iter().map(|b| b.len()).max().unwrap_or(0);
        if longest > RECORD_MAX {
            return Err(Error::new(
                Status::Limit,
                format!("cannot append a record of {longest} bytes: the limit is {RECORD_MAX}"),
            ));
        }
        // Reserve the next segment up front, so that a full disk is detected before any write.
        let total_size: usize = bodies.iter().map(|b| frame_size(b.len())).sum();
        if !self.fits(kind, total_size)?
            && let Err(e) = self.reserve(longest)
        {
            return Err(if e.status() == Status::Limit { e } else { self.poison(e) });
        }
        for (body, index) in bodies.iter().zip(index..) {
            if !self.fits(kind, frame_size(body.len()))? {
                self.roll(body.len()).map_err(|e| self.poison(e))?;
            }
            self.stage_start_frame(self.last_index() + 1)?;
            let at = self.stage(kind, index, body)?;
            if kind == WalFrameKind::Entry {
                let active =
                    self.segments.back_mut().ok_or_else(|| Error::from(Status::Internal))?;
                active.last_index = active.last_index.max(index);
                self.locations.push_back(EntryLocation {
                    segment: (active.number - self.base) as u32,
                    offset: at,
                });
            }
        }
        // Set the flag after the loop, because `roll` syncs the previous segment and clears the
        // flag.
        self.unsynced = true;
        self.flush()
    }
}

#[cfg(test)]
impl Wal {
    /// Removes the records after `index`.
    fn truncate_after(&mut self, index: u64) -> Result<()> {
        self.check_usable()?;
        if index + 1 < self.first || index > self.last_index() {
            return Err(Error::new(
                Status::Internal,
                format!(
                    "cannot truncate after entry {index}: the log has entries {}..={}",
                    self.first,
                    self.last_index()
                ),
            ));
        }
        self.write(WalFrameKind::Truncate, index, &[&[]])?;
        self.locations.truncate((index + 1 - self.first) as usize);
        Ok(())
    }
}

impl LogStore for Wal {
    fn append(&mut self, first_index: u64, records: &[&[u8]]) -> Result<()> {
        self.check_usable()?;
        if first_index != self.last_index() + 1 {
            return Err(Error::new(
                Status::Internal,
                format!("cannot append entry {first_index}: the log ends at {}", self.last_index()),
            ));
        }
        let before = self.locations.len();
        let result = self.write(WalFrameKind::Entry, first_index, records);
        if result.is_err() {
            self.locations.truncate(before);
        }
        debug_assert!(
            result.is_err() || self.last_index() + 1 == first_index + records.len() as u64,
            "the log ends with the appended entries"
        );
        result
    }

    fn sync(&mut self) -> Result<()> {
        self.sync_data()?;
        self.prove_sync()
    }

    fn sync_data(&mut self) -> Result<()> {
        self.check_usable()?;
        if self.unsynced { self.sync_frames() } else { Ok(()) }
    }

    fn purge_upto(&mut self, index: u64) -> Result<()> {
        self.check_usable()?;
        if index < self.first {
            return Ok(());
        }
        self.write(WalFrameKind::Purge, index, &[&[]])?;
        // The purge must be durable before its segments can be recycled.
        self.sync_frames()?;
        let purged = (index + 1 - self.first).min(self.locations.len() as u64);
        self.locations.drain(..purged as usize);
        self.first = index + 1;
        let mut slot = lock(&self.factory.slot);
        while self.segments.len() > 1
            && self.segments.front().is_some_and(|s| s.last_index <= index)
        {
            slot.retired.extend(self.segments.pop_front());
        }
        drop(slot);
        self.prove_sync()
    }

    fn read(
        &self,
        range: RangeInclusive<u64>,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        if *range.start() < self.first || *range.end() > self.last_index() {
            let available = self.first..=self.last_index();
            return Err(Error::new(
                Status::Internal,
                format!("cannot read entries {range:?}: the log has only {available:?}"),
            ));
        }
        let mut bytes = Vec::new();
        let mut next = *range.start();
        while next <= *range.end() {
            let (segment, start, run) = self.read_chunk(next..=*range.end(), &mut bytes)?;
            for index in run.clone() {
                let at = self.location(index)?.offset as usize;
                match decode_frame(&bytes, start, segment.salt, at) {
                    Some(frame) if frame.kind == WalFrameKind::Entry && frame.index == index => {
                        visit(index, frame.body)?
                    }
                    _ => {
                        let name = self.factory.disk.path().join(segment.name());
                        return Err(Error::new(
                            Status::DataCorrupt,
                            format!("{}: entry {index} is corrupt", name.display()),
                        ));
                    }
                }
            }
            next = run.end() + 1;
        }
        Ok(())
    }

    fn first_index(&self) -> u64 {
        self.first
    }

    fn last_index(&self) -> u64 {
        self.first + self.locations.len() as u64 - 1
    }

    fn max_batch(&self) -> usize {
        // `write` reserves only one new segment. The part of a batch that does not fit in the
        // active segment must therefore fit in that new segment.
        (self.factory.size as usize).saturating_sub(OVERHEAD) / 2
    }

    fn preallocation_task(&mut self) -> Option<SegmentPreparation> {
        let number = self.active().ok()?.number + 1;
        // A locked `slot` mutex means that the next segment is being created.
        let is_missing = self.factory.slot.try_lock().is_ok_and(|slot| slot.ready.is_none());
        (is_missing && self.failure.is_none()).then(|| SegmentPreparation {
            factory: self.factory.clone(),
            number,
            salt: self.salts.0.next_u64(),
        })
    }

    fn close(&mut self) -> Result<()> {
        let last = self.last_index();
        self.write(WalFrameKind::Close, last, &[&[]])?;
        self.sync_frames()?;
        self.failure = Some(Error::new(Status::Closed, "already closed"));
        self.proof.ensure_file(self.synced_end()?)?;
        self.prove_sync()?;
        self.proof.sync()
    }
}
