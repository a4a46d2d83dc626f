//! [`JournalIndex`]: in-memory index of the journal, the append-only [`LogStore`] that stores the
//! Raft log on disk.
//!
//! The journal contains log entries and state records. A state record holds the vote, the commit
//! position and the bounds of the log, and supersedes all earlier state records. Truncating or
//! purging the Raft log also appends a state record. So one write and one sync persist a whole
//! batch of entries and votes, in order. The oldest records can be deleted once the entries in them
//! are purged.
//!
//! Each record has a *record number*, its sequence number in the journal. This is not the Raft
//! index, because state records and truncated entries use up numbers too. [`JournalIndex`] holds
//! the record number of each entry of the Raft log, and caches the bytes of recent entries.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::encoding::{self, RaftPosition, STATE, StoredVote};
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, Result, Status};
use crate::store::LogStore;

/// Maximum size of an encoded state record, in bytes.
const STATE_CAP: usize = 512;
/// Capacity of the cache of recent entries, in bytes. Replication and snapshot building read from
/// this cache.
const CACHE_BYTES: usize = 12 << 20;

/// Content of a state record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StoredRaftState {
    pub vote: Option<StoredVote>,
    pub committed: Option<RaftPosition>,
    /// The last entry purged from the log. That entry and all earlier entries exist only in the
    /// snapshot.
    pub purged: Option<RaftPosition>,
    /// Index after the last entry.
    pub end: u64,
}

#[derive(Clone, Debug)]
struct IndexedEntry {
    /// Journal record number.
    number: u64,
    term: u64,
    leader: u64,
    /// Size of the encoded entry, in bytes.
    bytes: usize,
    /// The encoded entry; `None` if it is not cached.
    record: Option<Bytes>,
}

/// In-memory index of the journal. Every change is applied to this index first, and is then written
/// to the journal.
#[derive(Debug)]
pub(crate) struct JournalIndex {
    /// Content of the next state record. `end` is filled in when the record is encoded.
    pub raft_state: StoredRaftState,
    entries: VecDeque<IndexedEntry>,
    /// Raft index of the first element of `entries`.
    first: u64,
    /// Next journal record number.
    next_record: u64,
    /// Total size of the entries, in bytes.
    total_bytes: usize,
    /// Total size of the cached records, in bytes.
    cached_bytes: usize,
    /// Offset in `entries` of the first entry whose record is cached. All later entries are cached
    /// too.
    first_cached: usize,
}

/// Location of an entry's record: the cache, or a journal record number.
#[derive(Debug)]
pub(crate) enum RecordLocation {
    Cached(Bytes),
    Stored(u64),
}

impl JournalIndex {
    /// Rebuilds the index from a journal, which must contain every record since the last purge.
    pub fn load(store: &dyn LogStore) -> Result<JournalIndex> {
        let mut index = JournalIndex {
            raft_state: StoredRaftState::default(),
            entries: VecDeque::new(),
            first: 0,
            next_record: store.last_index() + 1,
            total_bytes: 0,
            cached_bytes: 0,
            first_cached: 0,
        };
        if store.first_index() > store.last_index() {
            return Ok(index);
        }
        store.read(store.first_index()..=store.last_index(), &mut |number, bytes| {
            if bytes.first() == Some(&STATE) {
                let raft_state: StoredRaftState =
                    codec::decode(EnvelopeKind::Meta, &bytes[1..], STATE_CAP)?;
                index.replay_state(raft_state);
                return Ok(());
            }
            let position = encoding::decode_position(bytes)?;
            // Purged entries stay in the journal until their segment file is deleted, so the first
            // entry may have any index.
            let expected = index.end();
            if index.entries.is_empty()
                && index.raft_state.purged.is_none()
                && index.raft_state.vote.is_none()
                && expected == 0
            {
                index.first = position.index;
            } else if position.index != expected {
                return Err(Error::new(
                    Status::DataCorrupt,
                    format!(
                        "cannot load the Raft log: it has entry {} where entry {expected} was \
                         expected",
                        position.index
                    ),
                ));
            }
            index.total_bytes += bytes.len();
            index.entries.push_back(IndexedEntry {
                number,
                term: position.term,
                leader: position.leader,
                bytes: bytes.len(),
                record: None,
            });
            index.first_cached = index.entries.len();
            Ok(())
        })?;
        if index.entries.front().is_some()
            && index.first != index.raft_state.purged.map_or(0, |p| p.index + 1)
        {
            return Err(Error::new(
                Status::DataCorrupt,
                format!(
                    "cannot load the Raft log: it starts at entry {}, which does not follow the \
                     last purged entry",
                    index.first
                ),
            ));
        }
        Ok(index)
    }

    /// Replays a state record, dropping the entries outside its bounds.
    fn replay_state(&mut self, raft_state: StoredRaftState) {
        self.raft_state = raft_state;
        self.drop_after(raft_state.end);
        self.drop_before(raft_state.purged.map_or(0, |p| p.index + 1));
    }

    /// Index after the last entry.
    pub fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Number of entries, and their total size in bytes.
    pub fn size(&self) -> (u64, u64) {
        (self.entries.len() as u64, self.total_bytes as u64)
    }

    /// Position of the last entry, even if that entry is purged.
    pub fn last(&self) -> Option<RaftPosition> {
        match self.entries.back() {
            Some(entry) => {
                Some(RaftPosition { term: entry.term, leader: entry.leader, index: self.end() - 1 })
            }
            None => self.raft_state.purged,
        }
    }

    /// Appends an entry, which must directly follow the last one.
    pub fn push(&mut self, position: RaftPosition, record: Bytes) -> Result<()> {
        if self.entries.is_empty() && self.raft_state.purged.is_none() {
            self.first = position.index;
        }
        if position.index != self.end() {
            return Err(Error::new(
                Status::Internal,
                format!(
                    "cannot append Raft log entry {}: the next index must be {}",
                    position.index,
                    self.end()
                ),
            ));
        }
        self.total_bytes += record.len();
        self.cached_bytes += record.len();
        self.entries.push_back(IndexedEntry {
            number: self.next_record,
            term: position.term,
            leader: position.leader,
            bytes: record.len(),
            record: Some(record),
        });
        self.next_record += 1;
        while self.cached_bytes > CACHE_BYTES && self.first_cached + 1 < self.entries.len() {
            self.cached_bytes -=
                self.entries[self.first_cached].record.take().map_or(0, |r| r.len());
            self.first_cached += 1;
        }
        Ok(())
    }

    fn drop_after(&mut self, end: u64) {
        while self.end() > end.max(self.first) {
            if let Some(entry) = self.entries.pop_back() {
                self.total_bytes -= entry.bytes;
                self.cached_bytes -= entry.record.map_or(0, |r| r.len());
            }
        }
        self.first_cached = self.first_cached.min(self.entries.len());
    }

    fn drop_before(&mut self, start: u64) {
        while self.first < start {
            self.first += 1;
            if let Some(entry) = self.entries.pop_front() {
                self.total_bytes -= entry.bytes;
                self.cached_bytes -= entry.record.map_or(0, |r| r.len());
            }
            if self.entries.is_empty() {
                self.first = start;
            }
            self.first_cached = self.first_cached.saturating_sub(1);
        }
    }

    /// Drops the entries from `end` on.
    pub fn truncate(&mut self, end: u64) {
        debug_assert!(
            self.raft_state.committed.is_none_or(|committed| committed.index < end),
            "committed entries are never truncated"
        );
        self.drop_after(end);
    }

    /// Drops the entries up to and including `upto`, which may be past the end of the log.
    pub fn purge(&mut self, upto: RaftPosition) {
        if self.raft_state.purged.is_none_or(|p| p.index < upto.index) {
            self.raft_state.purged = Some(upto);
        }
        self.drop_before(upto.index + 1);
        debug_assert!(
            !self.entries.is_empty() || self.cached_bytes == 0,
            "the log is empty, but its count of cached bytes is not 0"
        );
    }

    /// Encodes the next state record. Also returns the highest record number that may be deleted
    /// once the new record is written.
    pub fn state_record(&mut self) -> Result<(Bytes, u64)> {
        self.raft_state.end = self.end();
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(STATE);
        out.put_slice(&codec::encode(EnvelopeKind::Meta, &self.raft_state)?);
        let number = self.next_record;
        self.next_record += 1;
        let needed = self.entries.front().map_or(number, |s| s.number);
        Ok((out.freeze(), needed.saturating_sub(1)))
    }

    /// Locates the existing entries in `start..end`. Stops after about `budget` bytes, but returns
    /// at least one entry if there is any.
    pub fn find(&self, start: u64, end: u64, budget: usize) -> Vec<RecordLocation> {
        let (mut locations, mut bytes) = (Vec::new(), 0);
        for at in start.max(self.first)..end.min(self.end()) {
            if bytes > budget {
                break;
            }
            let entry = &self.entries[(at - self.first) as usize];
            // An uncached record costs a disk read, so count it as at least one 4 KiB block.
            bytes += if entry.record.is_some() { entry.bytes } else { entry.bytes.max(4096) };
            locations.push(
                entry
                    .record
                    .clone()
                    .map_or(RecordLocation::Stored(entry.number), RecordLocation::Cached),
            );
        }
        locations
    }

    #[cfg(test)]
    fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }
}

/// Accessors for simulations.
#[cfg(test)]
impl JournalIndex {
    /// Returns the position of the entry at `index`, if the log contains it.
    pub fn position(&self, index: u64) -> Option<RaftPosition> {
        let entry = self.entries.get(index.checked_sub(self.first)? as usize)?;
        Some(RaftPosition { term: entry.term, leader: entry.leader, index })
    }

    /// Index of the first entry.
    pub fn start(&self) -> u64 {
        self.first
    }

    /// Index after the last entry whose record number is at most `number`.
    #[cfg(test)]
    pub fn end_upto(&self, number: u64) -> u64 {
        self.first + self.entries.partition_point(|entry| entry.number <= number) as u64
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::consensus::log::testing::memory::MemoryLog;
    use crate::consensus::types::{Entry, RaftCommand};
    use openraft::EntryPayload;

    fn entry(index: u64) -> (RaftPosition, Bytes) {
        let position = RaftPosition { term: 1, leader: 2, index };
        let payload =
            EntryPayload::Normal(RaftCommand::new(Bytes::from(index.to_le_bytes().to_vec())));
        (position, encoding::encode_entry(&Entry { log_id: position.into(), payload }).unwrap())
    }

    fn write(log: &mut MemoryLog, index: &mut JournalIndex, entries: std::ops::Range<u64>) {
        for i in entries {
            let (position, record) = entry(i);
            log.append(index.next_record, &[&record]).unwrap();
            index.push(position, record).unwrap();
        }
    }

    fn write_state(log: &mut MemoryLog, index: &mut JournalIndex) -> u64 {
        let number = index.next_record;
        let (record, obsolete_upto) = index.state_record().unwrap();
        log.append(number, &[&record]).unwrap();
        obsolete_upto
    }

    #[test]
    fn journal_reloads_after_truncation_and_purge() {
        let mut log = MemoryLog::default();
        let mut index = JournalIndex::load(&log).unwrap();
        write(&mut log, &mut index, 0..10);
        index.raft_state.vote = Some(StoredVote { term: 4, node: 2, elected: true });
        index.truncate(7);
        write_state(&mut log, &mut index);
        write(&mut log, &mut index, 7..9);
        index.purge(entry(3).0);
        let obsolete_upto = write_state(&mut log, &mut index);
        let before = JournalIndex::load(&log).unwrap();
        log.purge_upto(obsolete_upto).unwrap();
        for reloaded in [before, JournalIndex::load(&log).unwrap()] {
            assert_eq!(
                (reloaded.first, reloaded.end(), reloaded.raft_state),
                (4, 9, index.raft_state)
            );
            assert_eq!(reloaded.last(), index.last());
            assert_eq!(reloaded.find(0, 100, usize::MAX).len(), 5);
        }
    }

    #[test]
    fn vote_after_restart_preserves_entries() {
        let mut log = MemoryLog::default();
        let mut index = JournalIndex::load(&log).unwrap();
        write_state(&mut log, &mut index);
        write(&mut log, &mut index, 0..9);
        let mut reloaded = JournalIndex::load(&log).unwrap();
        reloaded.raft_state.vote = Some(StoredVote { term: 2, node: 1, elected: false });
        write_state(&mut log, &mut reloaded);
        write(&mut log, &mut reloaded, 9..11);
        assert_eq!(JournalIndex::load(&log).unwrap().end(), 11);
    }

    #[test]
    fn snapshot_ahead_of_the_log_empties_the_log() {
        let mut log = MemoryLog::default();
        let mut index = JournalIndex::load(&log).unwrap();
        write(&mut log, &mut index, 0..3);
        index.purge(entry(20).0);
        let obsolete_upto = write_state(&mut log, &mut index);
        log.purge_upto(obsolete_upto).unwrap();
        write(&mut log, &mut index, 21..23);
        let reloaded = JournalIndex::load(&log).unwrap();
        assert_eq!((reloaded.first, reloaded.end(), reloaded.last().unwrap().index), (21, 23, 22));
        assert!(index.push(entry(30).0, entry(30).1).is_err(), "gaps are rejected");
    }

    #[test]
    fn evicted_entries_remain_in_the_log() {
        let mut index = JournalIndex::load(&MemoryLog::default()).unwrap();
        for i in 0..5 {
            let position = RaftPosition { term: 1, leader: 2, index: i };
            index.push(position, Bytes::from(vec![0; CACHE_BYTES / 2])).unwrap();
        }
        assert!(index.cached_bytes() <= CACHE_BYTES);
        assert!(matches!(index.find(0, 1, 1)[..], [RecordLocation::Stored(1)]));
        assert!(matches!(index.find(4, 5, 1)[..], [RecordLocation::Cached(_)]));
        assert_eq!(index.find(0, 5, 1).len(), 1, "returns one entry even if it exceeds the budget");
    }
}
