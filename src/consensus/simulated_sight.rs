//! Read-only views of a member's log and votes, with which a simulation checks them. A disk
//! without a running member can be viewed as well.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;

use super::super::core::MemberCore;
use super::super::encoding::{self, STATE};
use super::super::journal::{JournalIndex, StoredRaftState};
use super::super::node::ConsensusHandle;
use super::super::runtime::spawn;
use super::super::snapshot;
use super::{LogWriter, RaftLog, Result, WriteCallback};
use crate::base::codec::{self, EnvelopeKind};
use crate::store::{LogStore, StateStore};

/// State of the log that was synced to the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct SyncedState {
    /// Number of the last synced record.
    number: u64,
    marks: StoredRaftState,
}

impl SyncedState {
    /// Returns the state of a log that was just opened. Opening it has synced it.
    pub fn read(index: &JournalIndex, store: &dyn LogStore) -> SyncedState {
        SyncedState { number: store.last_index(), marks: index.marks }
    }

    /// Takes note that these records were synced. `number` is that of the last one.
    pub fn add(&mut self, number: u64, records: &[&[u8]]) {
        self.number = number;
        let state = records.iter().rev().find(|record| record.first() == Some(&STATE));
        if let Some(marks) = state.and_then(|record| {
            codec::decode::<StoredRaftState>(EnvelopeKind::Meta, &record[1..], usize::MAX).ok()
        }) {
            self.marks = marks;
        }
    }
}

impl RaftLog {
    /// Makes the disk take this long for each write.
    pub fn set_sync_time(&self, time: Duration) {
        self.lock().sync_time = time;
    }
}

/// Returns a callback that calls `tell` after this time.
pub(super) fn tell_after(time: Duration, tell: WriteCallback) -> WriteCallback {
    if time.is_zero() {
        return tell;
    }
    Box::new(move |done| {
        let done = done.clone();
        drop(spawn(async move {
            tokio::time::sleep(time).await;
            tell(&done);
        }));
    })
}

/// Position of an entry in the log. `term` and `leader` are those under which it was proposed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservedPosition {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

impl ObservedPosition {
    pub(in super::super) fn of(p: encoding::LogPosition) -> ObservedPosition {
        ObservedPosition { term: p.term, leader: p.leader, index: p.index }
    }
}

/// An entry of a log, as far as logs are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedEntry {
    pub at: ObservedPosition,
    /// Checksum of the entry's record.
    pub digest: u32,
    /// Numbers of the voters from this entry on, if the entry changes the members. While the
    /// voters change, there are two sets, and a majority of each has to agree.
    pub voters: Option<Vec<BTreeSet<u64>>>,
}

impl ObservedEntry {
    pub(in super::super) fn of(record: &Bytes) -> Result<ObservedEntry> {
        Ok(ObservedEntry {
            at: ObservedPosition::of(encoding::decode_position(record)?),
            digest: crc32c::crc32c(record),
            voters: encoding::decode_voters(record),
        })
    }
}

/// A node's vote, as in [`encoding::StoredVote`]. A later vote is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservedVote {
    pub term: u64,
    pub node: u64,
    pub won: bool,
}

impl ObservedVote {
    fn of(b: encoding::StoredVote) -> ObservedVote {
        ObservedVote { term: b.term, node: b.node, won: b.won }
    }
}

/// State of a member, as the member reports it. A position in the log is given as the index
/// after it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedMember {
    pub number: u64,
    pub leads: bool,
    /// The member is a voter, and no change of the voters is under way.
    pub seated: bool,
    pub term: u64,
    /// Vote that the member believes to be stored.
    pub vote: ObservedVote,
    pub purged: u64,
    pub snapshot: u64,
    pub applied: u64,
    pub committed: u64,
    pub end: u64,
}

/// State of the log that was synced to a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedDisk {
    pub vote: ObservedVote,
    /// Index after the entries that are only in the snapshot.
    pub purged: u64,
    /// Index after the last entry.
    pub end: u64,
}

/// View of a log. Clones show the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogView(RaftLog);

impl LogView {
    pub(in super::super) fn of(log: &RaftLog) -> LogView {
        LogView(log.clone())
    }

    /// Opens the log on a disk. Also returns the index after the last entry in the disk's
    /// snapshot; 0 without a snapshot.
    pub fn of_disk(log: Box<dyn LogStore>, state: &dyn StateStore) -> Result<(LogView, u64)> {
        let (log, _) = RaftLog::open(log, super::DiskSpace::default(), true)?;
        let snapshot = snapshot::stored_about(state)?.map_or(0, |about| about.last.index + 1);
        Ok((LogView(log), snapshot))
    }

    pub fn held(&self) -> ObservedDisk {
        let inner = self.0.lock();
        let synced = match &inner.writer {
            LogWriter::Inline(writing) => writing.synced,
            LogWriter::Thread(_) => unreachable!("only an inline log can be observed"),
        };
        ObservedDisk {
            vote: ObservedVote::of(synced.marks.vote.unwrap_or_default()),
            purged: synced.marks.purged.map_or(0, |p| p.index + 1),
            end: inner.index.end_upto(synced.number),
        }
    }

    /// Returns the entries from this index on. Entries that are not on the disk yet are
    /// included. `None` if the entries cannot be read.
    pub fn entries(&self, from: u64) -> Option<Vec<ObservedEntry>> {
        let (mut all, mut next) = (Vec::new(), from);
        loop {
            let records = self.0.read_blocking(next, u64::MAX).ok()?;
            if records.is_empty() {
                return Some(all);
            }
            for record in &records {
                let entry = ObservedEntry::of(record).ok()?;
                next = entry.at.index + 1;
                all.push(entry);
            }
        }
    }

    /// Returns the position of the entry at `index`, if the log has that entry, on the disk or
    /// not yet.
    pub fn place(&self, index: u64) -> Option<ObservedPosition> {
        self.0.lock().index.place(index).map(ObservedPosition::of)
    }

    /// Index of the first entry.
    pub fn start(&self) -> u64 {
        self.0.lock().index.start()
    }
}

impl MemberCore {
    fn is_seated(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        metrics.membership_config == metrics.committed_membership_config
            && members.get_joint_config().len() == 1
            && members.voter_ids().any(|voter| voter == self.number)
    }
}

impl ConsensusHandle {
    /// Makes each sync of this member's log take this long.
    pub fn set_sync_time(&self, time: Duration) {
        if let Ok(core) = self.core() {
            core.shared.log.set_sync_time(time);
        }
    }

    pub(crate) fn log_view(&self) -> Result<LogView> {
        Ok(LogView::of(&self.core()?.shared.log))
    }

    /// Has the member make a snapshot.
    pub(crate) async fn make_snapshot(&self) {
        if let Ok(core) = self.core()
            && let Ok(raft) = core.raft()
        {
            // This fails only when the member has ended.
            let _ = raft.trigger().snapshot().await;
        }
    }

    /// Returns the state of the member. `None` before the member has started and after it was
    /// dropped.
    pub(crate) fn sight(&self) -> Option<ObservedMember> {
        let core = self.core().ok()?;
        let metrics = core.raft.get()?.metrics();
        let metrics = metrics.borrow_watched();
        let end = |at: &Option<super::super::types::RaftEntryId>| {
            at.as_ref().map_or(0, |id| id.index + 1)
        };
        Some(ObservedMember {
            number: core.number,
            leads: metrics.state.is_leader(),
            seated: core.is_seated(),
            term: metrics.current_term,
            vote: ObservedVote::of((&metrics.vote).into()),
            purged: end(&metrics.purged),
            snapshot: end(&metrics.snapshot),
            applied: end(&metrics.last_applied),
            committed: end(&metrics.local_committed),
            end: metrics.last_log_index.map_or(0, |index| index + 1),
        })
    }
}
