//! [`RetainedEntries`]: decides which events the history keeps.
//!
//! In a single queue, one failing schedule or one flapping replica would soon evict last week's
//! data loss. The events are therefore divided into *streams*, and the history evicts from the
//! stream that uses the most space.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::entry::{HistoryEntry, HistoryEvent, HistoryKind};
use crate::base::{LedgerTime, tagged};

/// Maximum number of events in one stream.
pub(super) const STREAM_MAX: usize = 1_000;
/// A stream with no more events than this gives one up only if it is the oldest of all.
const STREAM_MIN: usize = 16;
/// Maximum total size of the encoded events.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// When space runs out, events of this age go first. Dropped groups would otherwise keep their
/// share forever.
const STALE_AGE: Duration = Duration::from_secs(90 * 86_400);

/// The streams that each group has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupTopic {
    /// Failovers that may have lost writes, and the commands that accepted a loss.
    Losses,
    /// All other events about the primary role.
    Role,
    Commands,
    Changes,
}

impl GroupTopic {
    pub(super) const ALL: [GroupTopic; 4] =
        [GroupTopic::Losses, GroupTopic::Role, GroupTopic::Commands, GroupTopic::Changes];

    fn of(event: &HistoryEvent) -> GroupTopic {
        let starts_with = |words| event.note.as_ref().is_some_and(|note| note.starts_with(words));
        match event.kind {
            HistoryKind::Command if starts_with("group accept-loss ") => GroupTopic::Losses,
            // These commands do not require `admin`, so they must not evict those that do.
            HistoryKind::Command if starts_with("locks ") => GroupTopic::Changes,
            HistoryKind::Failover { max_loss_ms: None | Some(1..) } => GroupTopic::Losses,
            HistoryKind::GroupChanged if event.lacks_replicas.is_some() => GroupTopic::Role,
            HistoryKind::Failover { .. }
            | HistoryKind::HandedOver { .. }
            | HistoryKind::FirstPrimary
            | HistoryKind::LeaseLost { .. }
            | HistoryKind::LeaseResumed
            | HistoryKind::LeaseLapsed { .. }
            | HistoryKind::ElectionStarted
            | HistoryKind::ElectionBlocked
            | HistoryKind::PrimaryFailing
            | HistoryKind::PrimaryRecovered
            | HistoryKind::Recovered
            | HistoryKind::GroupDropped => GroupTopic::Role,
            HistoryKind::Command | HistoryKind::CommandFailed => GroupTopic::Commands,
            HistoryKind::SwitchoverRequested
            | HistoryKind::SwitchoverFailed
            | HistoryKind::Rebalance
            | HistoryKind::GroupChanged
            | HistoryKind::LockLost(_)
            | HistoryKind::RunFailed => GroupTopic::Changes,
        }
    }
}

/// A set of events that compete for space with each other before they evict any other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HistoryStream {
    Group(String, GroupTopic),
    /// The commands that start with the same word, such as `acl`. Callers without a certificate
    /// share a stream, because they can choose any name.
    Commands {
        caller: Option<String>,
        area: Option<String>,
    },
    LostLocks,
    FailedRuns,
    Recoveries,
    GateSwitchovers,
}

impl HistoryStream {
    fn of(event: &HistoryEvent) -> HistoryStream {
        if let Some(group) = event.group() {
            return HistoryStream::Group(group.to_owned(), GroupTopic::of(event));
        }
        if let Some(source) = &event.source {
            let area = event.note.as_ref().and_then(|command| command.split(' ').next());
            let caller = source.is_verified.then(|| source.name.clone());
            return HistoryStream::Commands { caller, area: area.map(str::to_owned) };
        }
        match event.kind {
            HistoryKind::LockLost(_) => HistoryStream::LostLocks,
            HistoryKind::RunFailed => HistoryStream::FailedRuns,
            HistoryKind::Recovered => HistoryStream::Recoveries,
            _ => HistoryStream::GateSwitchovers,
        }
    }
}

#[derive(Debug, Default)]
struct StreamIndex {
    /// Sequence numbers, in ascending order.
    seqs: VecDeque<u64>,
    bytes: usize,
}

/// The entries, and indexes that depend only on them. A member that has loaded a snapshot thus
/// evicts the same entries as the others.
#[derive(Debug, Default)]
pub(super) struct RetainedEntries {
    /// By sequence number.
    pub(super) entries: BTreeMap<u64, HistoryEntry>,
    streams: BTreeMap<HistoryStream, StreamIndex>,
    /// The streams that have more than [`STREAM_MIN`] events, by size.
    by_size: BTreeSet<(usize, HistoryStream)>,
    bytes: usize,
}

impl RetainedEntries {
    /// Returns a stream's entries, oldest first.
    pub(super) fn stream<'a>(
        &'a self,
        stream: &HistoryStream,
    ) -> impl DoubleEndedIterator<Item = &'a HistoryEntry> + use<'a> {
        let seqs = self.streams.get(stream).into_iter().flat_map(|index| &index.seqs);
        seqs.filter_map(|seq| self.entries.get(seq))
    }

    /// Adds an entry that is the newest of its stream, and evicts others to stay within the limits.
    pub(super) fn insert(&mut self, entry: HistoryEntry) {
        let stream = HistoryStream::of(&entry.event);
        let now = entry.clock;
        let mut index = self.take_index(&stream);
        index.seqs.push_back(entry.seq);
        index.bytes += tagged::length(&entry.event);
        let is_full = index.seqs.len() > STREAM_MAX;
        self.entries.insert(entry.seq, entry);
        self.put_index(stream.clone(), index);
        if is_full {
            self.evict(stream);
        }
        while self.bytes > BYTES_MAX
            && let Some(stream) = self.victim(now)
        {
            self.evict(stream);
        }
    }

    fn victim(&self, now: LedgerTime) -> Option<HistoryStream> {
        let (_, oldest) = self.entries.first_key_value()?;
        match self.by_size.last() {
            Some((_, largest)) if now - oldest.clock < STALE_AGE => Some(largest.clone()),
            _ => Some(HistoryStream::of(&oldest.event)),
        }
    }

    fn evict(&mut self, stream: HistoryStream) {
        let mut index = self.take_index(&stream);
        if let Some(oldest) = index.seqs.pop_front().and_then(|seq| self.entries.remove(&seq)) {
            index.bytes -= tagged::length(&oldest.event);
        }
        self.put_index(stream, index);
    }

    fn take_index(&mut self, stream: &HistoryStream) -> StreamIndex {
        let Some((stream, index)) = self.streams.remove_entry(stream) else {
            return StreamIndex::default();
        };
        self.by_size.remove(&(index.bytes, stream));
        self.bytes -= index.bytes;
        index
    }

    fn put_index(&mut self, stream: HistoryStream, index: StreamIndex) {
        self.bytes += index.bytes;
        if index.seqs.len() > STREAM_MIN {
            self.by_size.insert((index.bytes, stream.clone()));
        }
        if !index.seqs.is_empty() {
            self.streams.insert(stream, index);
        }
    }
}
