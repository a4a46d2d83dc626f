//! Crash recovery for the write-ahead log.
//!
//! An invalid frame is either a torn write or corruption. A torn write was never acknowledged and
//! can be discarded. Corruption of synced data must be reported, because discarding it would
//! silently lose acknowledged entries.
//!
//! Each frame records its round's number and starting offset. A `Next` frame ends a full segment.
//! Recovery works as follows:
//!
//! 1. Check that the segment numbers are consecutive, and that each segment's header matches its
//!    file name, its size and the data directory's ID.
//! 2. Replay the frames in order, following `Next` frames across segments, up to the first frame
//!    that is invalid or left over from an earlier torn write.
//! 3. Scan the rest of that segment. Look for a valid frame whose round starts beyond the offset at
//!    which step 2 stopped. A round starts only after the previous round is synced, so such a frame
//!    proves that the invalid bytes had been synced: the log is corrupt. The log is also corrupt if
//!    the next segment begins with a valid frame. It is corrupt too if it ends before the sync
//!    proof. Otherwise the tail is a torn write and is discarded.
//! 4. Check that no unpurged entry is missing from the start of the log.
//! 5. Rewrite and sync the last round, which may exist only in the page cache, and then write the
//!    sync proof.
//!
//! A torn tail is not erased. New frames use a higher round number than any frame found, so a later
//! recovery cannot mistake the leftovers for a continuation of the log.
//!
//! One case is ambiguous: a power failure or a full disk can lose the latest sync proofs.
//! Corruption that reaches from beyond the surviving proof into the last round is then
//! indistinguishable from a torn write.

use std::collections::VecDeque;
use std::sync::Arc;

use super::frame::{
    SEGMENT_HEADER, SegmentHeader, WalFrame, WalFrameKind, decode_frame, frame_size,
};
use super::proof::{self, LogOffset, SyncProof};
use super::segment::{Segment, SegmentFactory, TEMPORARY_FILE, file_name, file_number};
use super::{EntryLocation, SaltRng, Wal};
use crate::base::{Error, Result, Rng, Status};
use crate::store::disk::Disk;
use crate::store::{in_file, lock};

/// Outcome of log recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalRecovery {
    /// Whether the log was closed cleanly. If not, the last write may have been torn. The entries
    /// of a torn write were never acknowledged and have been discarded.
    pub clean: bool,
}

/// Log state, rebuilt by replaying frames.
#[derive(Default)]
struct Replay {
    locations: VecDeque<EntryLocation>,
    /// Index of the first entry in `locations`, or 0 before the first frame. The entries in
    /// `locations` have consecutive indexes.
    first: u64,
    purged: u64,
    closed: bool,
}

impl Replay {
    fn next_index(&self) -> u64 {
        self.first + self.locations.len() as u64
    }

    fn purge(&mut self, upto: u64) {
        self.purged = self.purged.max(upto);
        if upto >= self.first {
            let count = (upto + 1 - self.first).min(self.locations.len() as u64);
            self.locations.drain(..count as usize);
            self.first = upto + 1;
        }
    }

    /// Applies a frame. Returns `false` if it is inconsistent with the preceding frames.
    fn apply(&mut self, frame: &WalFrame<'_>, location: EntryLocation) -> bool {
        self.closed = frame.kind == WalFrameKind::Close;
        match frame.kind {
            WalFrameKind::Start => {
                let Ok(purged) = frame.body.try_into().map(u64::from_le_bytes) else {
                    return false;
                };
                if self.first == 0 {
                    self.first = frame.index;
                }
                let follows = frame.index == self.next_index();
                self.purge(purged);
                follows
            }
            WalFrameKind::Entry if frame.index == self.next_index() => {
                self.locations.push_back(location);
                true
            }
            WalFrameKind::Truncate
                if frame.index >= self.purged && frame.index < self.next_index() =>
            {
                // The index may be below `first` if the truncated entries were in a segment that
                // has since been recycled.
                self.first = self.first.min(frame.index + 1);
                self.locations.truncate((frame.index + 1 - self.first) as usize);
                true
            }
            WalFrameKind::Purge => {
                self.purge(frame.index);
                true
            }
            WalFrameKind::Next => true,
            WalFrameKind::Close | WalFrameKind::Synced => frame.index + 1 == self.next_index(),
            WalFrameKind::Entry | WalFrameKind::Truncate => false,
        }
    }
}

struct SegmentScan {
    /// Offset just past the last replayed frame.
    position: usize,
    /// Highest round seen, including in the leftovers of torn writes.
    round: u64,
    /// Whether the segment ends with a `Next` frame.
    continued: bool,
    /// Offset of the first frame of the last round.
    round_start: usize,
}

/// Replays the frames of `segment` into `replay`. `relative_number` is the segment's number
/// relative to the first segment, and `previous_round` is the highest round in the earlier
/// segments.
fn scan(
    bytes: &[u8],
    segment: &mut Segment,
    relative_number: u32,
    replay: &mut Replay,
    previous_round: u64,
) -> Result<SegmentScan> {
    let mut scanned = SegmentScan {
        position: SEGMENT_HEADER,
        round: previous_round,
        continued: false,
        round_start: SEGMENT_HEADER,
    };
    while let Some(frame) = decode_frame(bytes, 0, segment.salt, scanned.position) {
        let at = scanned.position;
        let starts_round = frame.round > scanned.round && frame.round_start as usize == at;
        let continues_round = frame.round == scanned.round
            && frame.round_start as usize == scanned.round_start
            && at != SEGMENT_HEADER;
        if !starts_round && !continues_round {
            // The checksum is valid, but the frame is left over from an earlier process's torn
            // write.
            break;
        }
        let first = at == SEGMENT_HEADER;
        if first != (frame.kind == WalFrameKind::Start)
            || !replay.apply(&frame, EntryLocation { segment: relative_number, offset: at as u32 })
        {
            let (kind, index, expected) = (frame.kind, frame.index, replay.next_index());
            return Err(Error::new(
                Status::DataCorrupt,
                format!(
                    "unexpected {kind:?} frame at byte {at}: index {index}, next entry {expected}"
                ),
            ));
        }
        if frame.kind == WalFrameKind::Entry {
            segment.last_index = segment.last_index.max(frame.index);
        }
        (scanned.round, scanned.round_start) = (frame.round, frame.round_start as usize);
        scanned.position += frame_size(frame.body.len());
        if frame.kind == WalFrameKind::Next {
            scanned.continued = true;
            return Ok(scanned);
        }
    }
    // A crash may lose any subset of the last round's frames. But a frame from a round that starts
    // beyond `end` proves that the bytes at `end` were synced, so they are corrupt, not torn.
    // Frames are 8-byte aligned, so probe every aligned offset.
    let end = scanned.position;
    let mut at = end + 8;
    let zeros_start = start_of_zeros(bytes);
    while at < zeros_start {
        let Some(frame) = decode_frame(bytes, 0, segment.salt, at) else {
            at += 8;
            continue;
        };
        if frame.round > scanned.round && frame.round_start as usize > end {
            return Err(Error::new(
                Status::DataCorrupt,
                format!("corrupt frame at byte {end}, followed by a valid frame at byte {at}"),
            ));
        }
        scanned.round = scanned.round.max(frame.round);
        at += frame_size(frame.body.len());
    }
    Ok(scanned)
}

/// Returns an offset from which `bytes` has only zeros, and so no frame. Most of a preallocated
/// segment is zeros, and comparing pages is much faster than probing them.
fn start_of_zeros(bytes: &[u8]) -> usize {
    const PAGE: usize = 4096;
    static ZEROS: [u8; PAGE] = [0; PAGE];
    let last = bytes.chunks(PAGE).rposition(|page| page != &ZEROS[..page.len()]);
    last.map_or(0, |index| bytes.len().min((index + 1) * PAGE))
}

impl Wal {
    /// Opens and recovers the log of the data directory with the ID `disk_id`.
    ///
    /// # Errors
    /// [`Status::DataLost`], [`Status::DataCorrupt`], [`Status::DataForeign`] or
    /// [`Status::DataVersion`], each naming the file, or [`Status::Io`].
    pub fn open(
        disk: Arc<dyn Disk>,
        disk_id: u128,
        segment_bytes: u64,
        rng: Box<dyn Rng>,
    ) -> Result<(Wal, WalRecovery)> {
        let at = |number: u64| disk.path().join(file_name(number)).display().to_string();
        let lost = |number: u64, reason: &str| {
            Error::new(Status::DataLost, format!("{}: {reason}", at(number)))
        };
        let names = disk
            .list()
            .map_err(|e| Error::io(format_args!("cannot list {}", disk.path().display()), &e))?;
        if names.iter().any(|n| n == TEMPORARY_FILE) {
            disk.remove(TEMPORARY_FILE)
                .map_err(|e| Error::io(format_args!("cannot remove {TEMPORARY_FILE}"), &e))?;
        }
        let mut numbers: Vec<u64> = names.iter().filter_map(|n| file_number(n)).collect();
        numbers.sort_unstable();
        let Some(&base) = numbers.first() else { return Err(lost(1, "the log is missing")) };

        let mut replay = Replay::default();
        let mut segments: VecDeque<Segment> = VecDeque::new();
        let mut end = SegmentScan {
            position: SEGMENT_HEADER,
            round: 0,
            continued: true,
            round_start: SEGMENT_HEADER,
        };
        // The offset and contents of each segment's last round.
        let mut last_rounds: Vec<(u64, Vec<u8>)> = Vec::new();
        let mut ready = None;
        for (number, actual) in (base..).zip(&numbers) {
            if number != *actual {
                return Err(lost(number, "missing from the middle of the log"));
            }
            let (mut segment, bytes) =
                load(disk.as_ref(), number, disk_id).map_err(|e| in_file(at(number), &e))?;
            if end.continued {
                end = scan(&bytes, &mut segment, (number - base) as u32, &mut replay, end.round)
                    .map_err(|e| in_file(at(number), &e))?;
                segments.push_back(segment);
                last_rounds
                    .push((end.round_start as u64, bytes[end.round_start..end.position].to_vec()));
            } else if ready.is_none()
                && decode_frame(&bytes, 0, segment.salt, SEGMENT_HEADER).is_none()
            {
                // The previous segment has no `Next` frame, so this segment was preallocated but
                // never used.
                ready = Some(segment);
            } else {
                let reason = format!(
                    "{}: corrupt; the segment is incomplete, but later segments exist",
                    at(number - 1)
                );
                return Err(Error::new(Status::DataCorrupt, reason));
            }
        }
        let Some(active) = segments.back() else { return Err(Error::from(Status::Internal)) };
        if end.continued {
            return Err(lost(active.number + 1, "missing from the end of the log"));
        }
        let intact_end = LogOffset { segment: active.number, offset: end.position as u64 };
        let (proof, proven_end) = SyncProof::open(disk.clone(), disk_id)?;
        if proven_end.is_some_and(|proven_end| intact_end < proven_end) {
            let reason = format!(
                "{}: corrupt frame at byte {}, which {} shows to have been synced",
                at(intact_end.segment),
                intact_end.offset,
                proof::FILE
            );
            return Err(Error::new(Status::DataCorrupt, reason));
        }
        if replay.first == 0 {
            // The log has no frames, so it must be newly created and start at segment 1.
            replay.first = 1;
            if base != 1 {
                return Err(lost(base - 1, "missing from the start of the log"));
            }
        }
        if replay.first > replay.purged + 1 {
            return Err(lost(base.saturating_sub(1), "missing from the start of the log"));
        }
        // The last round may exist only in the page cache, because the process was killed or a sync
        // failed. Make it durable before acting on it. Syncing alone is not enough: after a failed
        // sync the kernel marks the pages clean, so they must be rewritten. Cover the last two
        // segments, in case the log was in the middle of switching segments.
        disk.sync_dir()
            .map_err(|e| Error::io(format_args!("cannot sync {}", disk.path().display()), &e))?;
        for (segment, (start, frames)) in segments.iter().zip(&last_rounds).rev().take(2) {
            let written = segment.file.write_at(*start, frames).and_then(|()| segment.file.sync());
            written
                .map_err(|e| Error::io(format_args!("cannot sync {}", at(segment.number)), &e))?;
        }

        let factory = Arc::new(SegmentFactory {
            disk: disk.clone(),
            disk_id,
            size: segment_bytes,
            slot: Default::default(),
        });
        {
            let mut slot = lock(&factory.slot);
            match ready {
                // The segment size setting has changed. The log will preallocate a replacement.
                Some(segment) if segment.size != segment_bytes => {
                    disk.remove(&segment.name()).and_then(|()| disk.sync_dir()).map_err(|e| {
                        Error::io(format_args!("cannot remove {}", at(segment.number)), &e)
                    })?;
                }
                ready => slot.ready = ready,
            }
            while segments.len() > 1
                && segments.front().is_some_and(|s| s.last_index <= replay.purged)
            {
                slot.retired.extend(segments.pop_front());
            }
        }
        let mut wal = Wal {
            factory,
            salts: SaltRng(rng),
            segments,
            base,
            position: end.position as u64,
            // Use a higher round number than any frame found, so that the leftovers of a torn write
            // are never replayed.
            round: end.round + 1,
            round_start: None,
            unsynced: false,
            unproven: proven_end != Some(intact_end),
            proof,
            locations: replay.locations,
            first: replay.first,
            buffer: Vec::new(),
            failure: None,
            sync_times: Arc::default(),
        };
        wal.proof.ensure_file(intact_end)?;
        wal.prove_sync()?;
        Ok((wal, WalRecovery { clean: replay.closed }))
    }
}

fn load(disk: &dyn Disk, number: u64, disk_id: u128) -> Result<(Segment, Vec<u8>)> {
    let failed = |e: std::io::Error| Error::io("cannot read", &e);
    let file = disk.open(&file_name(number)).map_err(failed)?;
    let len = file.len().map_err(failed)?;
    if len == 0 {
        return Err(Error::new(Status::DataLost, "the file is empty"));
    }
    if len < SEGMENT_HEADER as u64 || len > u64::from(u32::MAX) {
        return Err(Error::new(
            Status::DataCorrupt,
            format!("invalid log segment size of {len} bytes"),
        ));
    }
    let mut bytes = vec![0; len as usize];
    file.read_at(0, &mut bytes).map_err(failed)?;
    let header = SegmentHeader::decode(&bytes[..SEGMENT_HEADER])?;
    if header.disk_id != disk_id {
        return Err(Error::new(Status::DataForeign, "the file is from another data directory"));
    }
    if header.number != number {
        return Err(Error::new(
            Status::DataCorrupt,
            format!("the header belongs to segment {}", header.number),
        ));
    }
    if header.size != len {
        return Err(Error::new(
            Status::DataCorrupt,
            format!("file size is {len} bytes, expected {}", header.size),
        ));
    }
    Ok((
        Segment { number, salt: header.frame_salt(), size: header.size, file, last_index: 0 },
        bytes,
    ))
}
