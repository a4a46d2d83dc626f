//! The write-ahead log: preallocated segments, one write for an append, one `fdatasync` for a sync.
//!
//! A segment is filled with zeros before its first use, and is reused after its entries are
//! purged. A sync therefore has no file system metadata to write. `frame` describes the file
//! format, `recover` the checks when a log is opened.

mod frame;
mod recover;
mod segment;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use self::frame::{SEGMENT_HEADER, WalFrame, WalFrameKind, frame_size, get_frame, put_frame};
use self::segment::{Segment, SegmentFactory, SegmentSlot};
use super::disk::Disk;
use super::{LogStore, SyncTimes, lock};
use crate::base::mutant::mutant;
use crate::base::{Error, Result, Rng, Status};

pub use self::recover::WalRecovery;
pub use self::segment::SegmentPreparation;

/// Bytes of a segment that are not available for records: its header, the first and the last
/// frame, the frame headers of one record and of a purge, the marks that these two were synced,
/// and padding.
const OVERHEAD: usize = SEGMENT_HEADER + 6 * frame::FRAME_HEADER + 16;

/// Length of the longest record, bytes. A record that does not fit into a normal segment gets a
/// larger one.
const RECORD_MAX: usize = 9 << 20;

/// Approximate size of one read of entries, bytes.
const READ_AT_ONCE: usize = 1 << 20;

/// Location of an entry in the log's files.
#[derive(Clone, Copy, Debug)]
struct EntryLocation {
    /// Number of the segment, relative to [`Wal::base`].
    segment: u32,
    at: u32,
}

/// The log in files of one directory. See [`LogStore`].
#[derive(Debug)]
pub struct Wal {
    factory: Arc<SegmentFactory>,
    salts: Salts,
    /// Segments in use, oldest first. There is always at least one. The last one is written to.
    segments: VecDeque<Segment>,
    /// Segment number from which the numbers in `places` are counted.
    base: u64,
    /// Offset in the last segment at which the next write begins.
    position: u64,
    /// Number of the next sync.
    round: u64,
    /// Offset of the first frame since the last sync, if there is one.
    group: Option<u32>,
    /// Set while written frames wait for a sync.
    unsynced: bool,
    /// Set while no mark follows the last sync.
    unmarked: bool,
    places: VecDeque<EntryLocation>,
    first: u64,
    buffer: Vec<u8>,
    dead: Option<Error>,
    sync_times: Arc<SyncTimes>,
}

/// Generator of the random salts of segments.
struct Salts(Box<dyn Rng>);

impl std::fmt::Debug for Salts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Salts")
    }
}

impl Wal {
    /// Creates an empty log in a directory that has none, and opens it.
    ///
    /// # Errors
    /// [`Status::Limit`] without space, [`Status::Io`].
    pub fn create(
        disk: Arc<dyn Disk>,
        disk_id: u128,
        segment_bytes: u64,
        mut rng: Box<dyn Rng>,
    ) -> Result<Wal> {
        let workshop = Arc::new(SegmentFactory {
            disk,
            disk_id,
            size: segment_bytes,
            slot: Default::default(),
        });
        let first = workshop.make(&mut SegmentSlot::default(), 1, rng.next_u64(), segment_bytes)?;
        Ok(Wal {
            factory: workshop,
            salts: Salts(rng),
            segments: VecDeque::from([first]),
            base: 1,
            position: SEGMENT_HEADER as u64,
            round: 1,
            group: None,
            unsynced: false,
            unmarked: false,
            places: VecDeque::new(),
            first: 1,
            buffer: Vec::new(),
            dead: None,
            sync_times: Arc::default(),
        })
    }

    /// Returns the durations of the log's syncs, which go on to be counted.
    pub fn sync_times(&self) -> &Arc<SyncTimes> {
        &self.sync_times
    }

    fn alive(&self) -> Result<()> {
        match &self.dead {
            None => Ok(()),
            Some(cause) => {
                Err(Error::new(Status::Poisoned, format!("the log ended: {}", cause.message()))
                    .with_errno(cause.os_errno()))
            }
        }
    }

    /// Ends the log for good.
    fn die(&mut self, error: Error) -> Error {
        self.dead.get_or_insert_with(|| error.clone());
        error
    }

    fn active(&self) -> Result<&Segment> {
        self.segments.back().ok_or_else(|| Error::new(Status::Internal, "the log has no segment"))
    }

    /// Ensures that the segment after the active one is ready and has room for a record of
    /// `record` bytes.
    fn reserve(&mut self, record: usize) -> Result<()> {
        let number = self.active()?.number + 1;
        let salt = self.salts.0.next_u64();
        let size = self.factory.size.max((record + OVERHEAD) as u64);
        let mut slot = lock(&self.factory.slot);
        if slot.ready.as_ref().is_none_or(|ready| ready.size < size) {
            // A ready segment that is too small is replaced by a larger one with the same name.
            slot.ready = Some(self.factory.make(&mut slot, number, salt, size)?);
        }
        Ok(())
    }

    /// Appends a frame to the buffer. Returns the offset in the segment at which the frame will
    /// stand.
    fn stage(&mut self, kind: WalFrameKind, index: u64, body: &[u8]) -> Result<u32> {
        let at = self.position + self.buffer.len() as u64;
        let group = *self.group.get_or_insert(at as u32);
        let salt = self.active()?.salt;
        put_frame(
            &mut self.buffer,
            salt,
            at,
            &WalFrame { kind, group, round: self.round, index, body },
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
                Err(self.die(Error::io(format_args!("writing {}", name.display()), &e)))
            }
        }
    }

    fn place(&self, index: u64) -> Result<EntryLocation> {
        let at = index.checked_sub(self.first).and_then(|n| self.places.get(n as usize));
        at.copied()
            .ok_or_else(|| Error::new(Status::Internal, format!("entry {index} is not in the log")))
    }

    /// Reads the first entries of `range` into `bytes`: only entries of one segment, and about
    /// [`READ_AT_ONCE`] bytes. Returns the segment, the offset in it at which `bytes` begins,
    /// and the indexes of the entries that were read.
    fn run(
        &self,
        range: RangeInclusive<u64>,
        bytes: &mut Vec<u8>,
    ) -> Result<(&Segment, usize, RangeInclusive<u64>)> {
        let start = self.place(*range.start())?;
        let number = self.base + u64::from(start.segment);
        let segment = self.segments.iter().find(|s| s.number == number);
        let segment =
            segment.ok_or_else(|| Error::new(Status::Internal, "an entry without a segment"))?;
        let mut last = *range.start();
        while last < *range.end() {
            let next = self.place(last + 1)?;
            // Entries stand in the order of their indexes. Truncated entries may stand between
            // them.
            if next.segment != start.segment
                || next.at < start.at
                || (next.at - start.at) as usize > READ_AT_ONCE
            {
                break;
            }
            last += 1;
        }
        let name = || self.factory.disk.path().join(segment.name());
        let io = |e: &std::io::Error| Error::io(format_args!("reading {}", name().display()), e);
        let (from, tail) = (u64::from(start.at), u64::from(self.place(last)?.at));
        // The length of the last entry is in its frame header.
        bytes.resize(frame::FRAME_HEADER, 0);
        segment.file.read_at(tail, bytes).map_err(|e| io(&e))?;
        let end = tail + frame_size(frame::body_length(bytes)) as u64;
        if end > segment.size {
            return Err(Error::new(
                Status::DataCorrupt,
                format!("{}: entry {last} is damaged", name().display()),
            ));
        }
        bytes.resize((end - from) as usize, 0);
        segment.file.read_at(from, bytes).map_err(|e| io(&e))?;
        Ok((segment, start.at as usize, *range.start()..=last))
    }

    /// Continues in the next segment, which has room for a record of `record` bytes.
    fn roll(&mut self, record: usize) -> Result<()> {
        self.reserve(record)?;
        self.begin(self.last_index() + 1)?;
        let next = self.active()?.number + 1;
        self.stage(WalFrameKind::Next, next, &[])?;
        self.flush()?;
        // The first frame of the next segment proves that this segment was synced, so sync it
        // first.
        self.sync_frames()?;
        let mut slot = lock(&self.factory.slot);
        let ready =
            slot.ready.take().ok_or_else(|| Error::new(Status::Internal, "no segment was made"))?;
        slot.taken = ready.number;
        drop(slot);
        self.segments.push_back(ready);
        self.position = SEGMENT_HEADER as u64;
        Ok(())
    }

    /// Returns whether frames of `size` bytes fit behind the staged ones. Room is left for the
    /// mark that they were synced and for the last frame of the segment. Entries and
    /// truncations also leave room for a purge, because a purge is the way to get space when
    /// none is left for another segment.
    fn fits(&self, kind: WalFrameKind, size: usize) -> Result<bool> {
        let start = if self.is_at_start() { frame_size(8) } else { 0 };
        let rest = match kind {
            WalFrameKind::Entry | WalFrameKind::Truncate => 4,
            WalFrameKind::Purge => 2,
            WalFrameKind::Start
            | WalFrameKind::Next
            | WalFrameKind::Close
            | WalFrameKind::Synced => 1,
        } * frame_size(0);
        let end = self.position as usize + self.buffer.len() + start + size + rest;
        Ok(end as u64 <= self.active()?.size)
    }

    /// Makes the written frames durable.
    fn sync_frames(&mut self) -> Result<()> {
        let active = self.active()?;
        if let Err(e) = self.sync_times.time(|| active.file.sync()) {
            let name = self.factory.disk.path().join(active.name());
            return Err(self.die(Error::io(format_args!("syncing {}", name.display()), &e)));
        }
        self.round += 1;
        (self.group, self.unsynced, self.unmarked) = (None, false, true);
        Ok(())
    }

    /// Writes a mark behind the synced frames. With the mark, damage in these frames can be
    /// told from an interrupted write.
    fn mark_synced(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.unmarked)
            || self.is_at_start()
            || !self.fits(WalFrameKind::Synced, frame_size(0))?
            || mutant!("synced-without-mark")
        {
            return Ok(());
        }
        self.stage(WalFrameKind::Synced, self.last_index(), &[])?;
        self.flush()
    }

    fn is_at_start(&self) -> bool {
        self.position == SEGMENT_HEADER as u64 && self.buffer.is_empty()
    }

    /// Stages the first frame of the active segment if the segment is still empty. `next` is
    /// the index of the next entry.
    fn begin(&mut self, next: u64) -> Result<()> {
        if self.is_at_start() {
            let purged = self.first - 1;
            self.stage(WalFrameKind::Start, next, &purged.to_le_bytes())?;
        }
        Ok(())
    }

    /// Writes frames whose indexes are `index`, `index + 1`, …
    fn write(&mut self, kind: WalFrameKind, index: u64, bodies: &[&[u8]]) -> Result<()> {
        self.alive()?;
        let longest = bodies.iter().map(|b| b.len()).max().unwrap_or(0);
        if longest > RECORD_MAX {
            return Err(Error::new(
                Status::Limit,
                format!("a record of {longest} bytes; the log takes {RECORD_MAX}"),
            ));
        }
        // A lack of space must be reported before anything is written.
        let all: usize = bodies.iter().map(|b| frame_size(b.len())).sum();
        if !self.fits(kind, all)?
            && let Err(e) = self.reserve(longest)
        {
            return Err(if e.status() == Status::Limit { e } else { self.die(e) });
        }
        for (body, index) in bodies.iter().zip(index..) {
            if !self.fits(kind, frame_size(body.len()))? {
                self.roll(body.len()).map_err(|e| self.die(e))?;
            }
            self.begin(self.last_index() + 1)?;
            let at = self.stage(kind, index, body)?;
            if kind == WalFrameKind::Entry {
                let active =
                    self.segments.back_mut().ok_or_else(|| Error::from(Status::Internal))?;
                active.last_index = active.last_index.max(index);
                self.places
                    .push_back(EntryLocation { segment: (active.number - self.base) as u32, at });
            }
        }
        // Set only now, because continuing in another segment syncs the previous one and clears
        // the flag.
        self.unsynced = true;
        self.flush()
    }
}

#[cfg(test)]
impl Wal {
    /// Removes the records after `index`.
    fn truncate_after(&mut self, index: u64) -> Result<()> {
        self.alive()?;
        if index + 1 < self.first || index > self.last_index() {
            return Err(Error::new(
                Status::Internal,
                format!("truncation to {index} of {}..={}", self.first, self.last_index()),
            ));
        }
        self.write(WalFrameKind::Truncate, index, &[&[]])?;
        self.places.truncate((index + 1 - self.first) as usize);
        Ok(())
    }
}

impl LogStore for Wal {
    fn append(&mut self, first_index: u64, records: &[&[u8]]) -> Result<()> {
        self.alive()?;
        if first_index != self.last_index() + 1 {
            return Err(Error::new(
                Status::Internal,
                format!("append at {first_index} to a log that ends at {}", self.last_index()),
            ));
        }
        let before = self.places.len();
        let done = self.write(WalFrameKind::Entry, first_index, records);
        if done.is_err() {
            self.places.truncate(before);
        }
        done
    }

    fn sync(&mut self) -> Result<()> {
        self.sync_data()?;
        self.mark_synced()
    }

    fn sync_data(&mut self) -> Result<()> {
        self.alive()?;
        if self.unsynced { self.sync_frames() } else { Ok(()) }
    }

    fn purge_upto(&mut self, index: u64) -> Result<()> {
        self.alive()?;
        if index < self.first {
            return Ok(());
        }
        self.write(WalFrameKind::Purge, index, &[&[]])?;
        self.sync_frames()?;
        let gone = (index + 1 - self.first).min(self.places.len() as u64);
        self.places.drain(..gone as usize);
        self.first = index + 1;
        let mut slot = lock(&self.factory.slot);
        while self.segments.len() > 1
            && self.segments.front().is_some_and(|s| s.last_index <= index)
        {
            slot.retired.extend(self.segments.pop_front());
        }
        drop(slot);
        self.mark_synced()
    }

    fn read(
        &self,
        range: RangeInclusive<u64>,
        each: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        if *range.start() < self.first || *range.end() > self.last_index() {
            let have = self.first..=self.last_index();
            return Err(Error::new(
                Status::Internal,
                format!("reading {range:?} of a log with {have:?}"),
            ));
        }
        let mut bytes = Vec::new();
        let mut next = *range.start();
        while next <= *range.end() {
            let (segment, start, run) = self.run(next..=*range.end(), &mut bytes)?;
            for index in run.clone() {
                let at = self.place(index)?.at as usize;
                match get_frame(&bytes, start, segment.salt, at) {
                    Some(frame) if frame.kind == WalFrameKind::Entry && frame.index == index => {
                        each(index, frame.body)?
                    }
                    _ => {
                        let name = self.factory.disk.path().join(segment.name());
                        return Err(Error::new(
                            Status::DataCorrupt,
                            format!("{}: entry {index} is damaged", name.display()),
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
        self.first + self.places.len() as u64 - 1
    }

    fn max_batch(&self) -> usize {
        // The part of the batch that does not fit into the active segment fits into one more.
        (self.factory.size as usize).saturating_sub(OVERHEAD) / 2
    }

    fn upkeep(&mut self) -> Option<SegmentPreparation> {
        let number = self.active().ok()?.number + 1;
        // A locked slot means that the next segment is being created.
        let is_missing = self.factory.slot.try_lock().is_ok_and(|slot| slot.ready.is_none());
        (is_missing && self.dead.is_none()).then(|| SegmentPreparation {
            factory: self.factory.clone(),
            number,
            salt: self.salts.0.next_u64(),
        })
    }

    fn close(&mut self) -> Result<()> {
        let last = self.last_index();
        self.write(WalFrameKind::Close, last, &[&[]])?;
        self.sync_frames()?;
        self.dead = Some(Error::new(Status::Closed, "it was closed"));
        Ok(())
    }
}
