//! Read-only views of a member's log and votes, for the simulation's invariant checks. The views
//! also work on the disk of a stopped member.
//!
//! On disk, the log is a sequence of numbered *records*. Each record holds either a Raft entry or
//! the Raft state (the vote, the commit position and the bounds of the log).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;

use crate::base::codec::{self, EnvelopeKind};
use crate::consensus::core::MemberCore;
use crate::consensus::log::encoding::{self, STATE};
use crate::consensus::log::journal::{JournalIndex, StoredRaftState};
use crate::consensus::log::{FlushCallback, LogWriter, RaftLog, Result, snapshot};
use crate::consensus::node::ConsensusHandle;
use crate::consensus::runtime::spawn;
use crate::store::{LogStore, StateStore};

/// The durable state of the log.
#[derive(Clone, Copy, Debug)]
pub(in crate::consensus::log) struct SyncedState {
    /// Number of the last synced record.
    number: u64,
    raft_state: StoredRaftState,
}

impl SyncedState {
    /// Returns the state of a freshly opened log. Opening syncs the log, so all of it is durable.
    pub fn read(index: &JournalIndex, store: &dyn LogStore) -> SyncedState {
        SyncedState { number: store.last_index(), raft_state: index.raft_state }
    }

    /// Marks `records` as synced. `number` is the number of the last record.
    pub fn add(&mut self, number: u64, records: &[&[u8]]) {
        self.number = number;
        let state = records.iter().rev().find(|record| record.first() == Some(&STATE));
        if let Some(raft_state) = state.and_then(|record| {
            codec::decode::<StoredRaftState>(EnvelopeKind::Meta, &record[1..], usize::MAX).ok()
        }) {
            self.raft_state = raft_state;
        }
    }
}

impl RaftLog {
    /// Sets the simulated latency of each write.
    pub fn set_sync_time(&self, time: Duration) {
        self.lock().sync_time = time;
    }
}

/// Wraps `callback` so that it runs after `delay`.
pub(in crate::consensus::log) fn delay_callback(
    delay: Duration,
    callback: FlushCallback,
) -> FlushCallback {
    if delay.is_zero() {
        return callback;
    }
    Box::new(move |result| {
        let result = result.clone();
        drop(spawn(async move {
            tokio::time::sleep(delay).await;
            callback(&result);
        }));
    })
}

/// Log position of an entry. `term` and `leader` identify the leader that proposed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservedPosition {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

impl ObservedPosition {
    pub(crate) fn of(p: encoding::RaftPosition) -> ObservedPosition {
        ObservedPosition { term: p.term, leader: p.leader, index: p.index }
    }
}

/// The parts of an entry that are needed to compare logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedEntry {
    pub at: ObservedPosition,
    /// Checksum of the entry's record.
    pub digest: u32,
    /// For a membership entry, the Raft IDs of the voters. Joint consensus has two sets, and needs
    /// a majority of each.
    pub voters: Option<Vec<BTreeSet<u64>>>,
}

impl ObservedEntry {
    pub(crate) fn of(record: &Bytes) -> Result<ObservedEntry> {
        Ok(ObservedEntry {
            at: ObservedPosition::of(encoding::decode_position(record)?),
            digest: crc32c::crc32c(record),
            voters: encoding::decode_voters(record),
        })
    }
}

/// A node's vote; see [`encoding::StoredVote`]. Later votes compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObservedVote {
    pub term: u64,
    pub node: u64,
    pub elected: bool,
}

impl ObservedVote {
    fn of(vote: encoding::StoredVote) -> ObservedVote {
        ObservedVote { term: vote.term, node: vote.node, elected: vote.elected }
    }
}

/// A member's self-reported state. The fields from `purged` to `end` are exclusive log indexes. For
/// example, `applied` is the index after the last applied entry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedMember {
    pub raft_id: u64,
    pub is_leader: bool,
    /// The member is a voter, and no membership change is in progress.
    pub is_stable_voter: bool,
    pub term: u64,
    /// The vote that the member believes it has persisted.
    pub vote: ObservedVote,
    pub purged: u64,
    pub snapshot: u64,
    pub applied: u64,
    pub committed: u64,
    pub end: u64,
}

/// The durable state of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedDisk {
    pub vote: ObservedVote,
    /// Index after the last purged entry.
    pub purged: u64,
    /// Index after the last entry.
    pub end: u64,
}

/// Read-only view of a log. Clones refer to the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogView(RaftLog);

impl LogView {
    pub(crate) fn of(log: &RaftLog) -> LogView {
        LogView(log.clone())
    }

    /// Opens the log on a disk. Also returns the index after the snapshot's last entry, or 0 if
    /// there is no snapshot.
    pub fn from_disk(log: Box<dyn LogStore>, state: &dyn StateStore) -> Result<(LogView, u64)> {
        let (log, _) = RaftLog::open(log, crate::consensus::log::DiskSpace::default(), true)?;
        let snapshot = snapshot::stored_header(state)?.map_or(0, |header| header.last.index + 1);
        Ok((LogView(log), snapshot))
    }

    pub fn durable_state(&self) -> ObservedDisk {
        let inner = self.0.lock();
        let synced = match &inner.writer {
            LogWriter::Inline(writer_state) => writer_state.synced,
            LogWriter::Thread(_) => unreachable!("only an inline log can be observed"),
        };
        ObservedDisk {
            vote: ObservedVote::of(synced.raft_state.vote.unwrap_or_default()),
            purged: synced.raft_state.purged.map_or(0, |p| p.index + 1),
            end: inner.index.end_upto(synced.number),
        }
    }

    /// Returns the entries from index `from` on, including unsynced ones. Returns `None` if they
    /// cannot be read.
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

    /// Returns the position of the entry at `index`, synced or not, if the log contains it.
    pub fn position(&self, index: u64) -> Option<ObservedPosition> {
        self.0.lock().index.position(index).map(ObservedPosition::of)
    }

    /// Index of the first entry.
    pub fn start(&self) -> u64 {
        self.0.lock().index.start()
    }
}

impl MemberCore {
    fn is_stable_voter(&self) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        metrics.membership_config == metrics.committed_membership_config
            && members.get_joint_config().len() == 1
            && members.voter_ids().any(|voter| voter == self.raft_id)
    }
}

impl ConsensusHandle {
    /// Sets the simulated latency of each log sync.
    pub fn set_sync_time(&self, time: Duration) {
        if let Ok(core) = self.core() {
            core.shared.log.set_sync_time(time);
        }
    }

    pub(crate) fn log_view(&self) -> Result<LogView> {
        Ok(LogView::of(&self.core()?.shared.log))
    }

    /// Returns the number of operations that the member has queued for the log.
    pub(crate) fn proposal_count(&self) -> Result<u64> {
        Ok(self.core()?.queue.proposal_counts().submitted)
    }

    /// Triggers a snapshot.
    pub(crate) async fn trigger_snapshot(&self) {
        if let Ok(core) = self.core()
            && let Ok(raft) = core.raft()
        {
            // Fails only if the member has stopped.
            let _ = raft.trigger().snapshot().await;
        }
    }

    /// Returns the member's state, or `None` if it has not started or has been dropped.
    pub(crate) fn observe(&self) -> Option<ObservedMember> {
        let core = self.core().ok()?;
        let metrics = core.raft.get()?.metrics();
        let metrics = metrics.borrow_watched();
        let end = |at: &Option<crate::consensus::types::RaftEntryId>| {
            at.as_ref().map_or(0, |id| id.index + 1)
        };
        Some(ObservedMember {
            raft_id: core.raft_id,
            is_leader: metrics.state.is_leader(),
            is_stable_voter: core.is_stable_voter(),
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
