//! [`History`]: the ledger component that stores recent cluster events.

use std::collections::VecDeque;

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::HISTORY_WATCH_KEY;
use super::entry::{HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryPage, HistoryQuery};
use crate::base::Result;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::truncated;

/// Maximum number of retained events.
const ENTRIES_MAX: usize = 1_000;
/// Maximum total size of the retained events, in bytes. All of them must fit into one client
/// response.
const BYTES_MAX: usize = 256 << 10;
/// Notes are truncated to this many bytes.
const NOTE_BYTES: usize = 256;
/// Number of lock losses in a burst that get their own entries. Further losses are only counted.
const BURST_ENTRIES_MAX: usize = 8;
/// The window within which one holder's lock losses form a burst, in ms.
const BURST_MS: u64 = 1_000;
/// Maximum number of entries in one snapshot part.
const PART_ITEMS: usize = 512;

/// The most recent events, oldest first.
#[derive(Debug, Default)]
pub struct History {
    entries: VecDeque<HistoryEntry>,
    /// Total encoded size of the events.
    bytes: usize,
}

impl History {
    /// Returns the latest sequence number.
    fn last(&self) -> u64 {
        self.entries.back().map_or(0, |entry| entry.seq)
    }

    /// Appends an event at time `now`. Bursts of lock losses are coalesced, so that one session
    /// with many locks cannot evict the rest of the history.
    pub(crate) fn add(&mut self, mut event: HistoryEvent, now: u64) {
        if self.continues_burst(&event, now)
            && let Some(last) = self.entries.back_mut()
        {
            last.coalesced += 1;
            return;
        }
        event.note.truncate(truncated(&event.note, NOTE_BYTES).len());
        self.push(HistoryEntry { seq: self.last() + 1, clock_ms: now, coalesced: 0, event });
        // Always keep the last entry, because the next sequence number is derived from it.
        while self.entries.len() > 1
            && (self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= tagged::length(&oldest.event);
        }
    }

    fn push(&mut self, entry: HistoryEntry) {
        self.bytes += tagged::length(&entry.event);
        self.entries.push_back(entry);
    }

    /// Returns whether `event` continues a burst: the last [`BURST_ENTRIES_MAX`] entries are recent
    /// lock losses that have the same holder and reason as `event`.
    fn continues_burst(&self, event: &HistoryEvent, now: u64) -> bool {
        let same = |entry: &HistoryEntry| {
            entry.event.kind == event.kind
                && entry.event.holder == event.holder
                && now.saturating_sub(entry.clock_ms) < BURST_MS
        };
        matches!(event.kind, HistoryKind::LockLost(_))
            && self.entries.len() >= BURST_ENTRIES_MAX
            && self.entries.iter().rev().take(BURST_ENTRIES_MAX).all(same)
    }
}

/// One snapshot part.
#[derive(Debug, Encode, Decode)]
pub enum HistoryImage {
    /// Consecutive entries.
    #[n(0)]
    Entries(#[n(0)] Vec<HistoryEntry>),
}

impl Component for History {
    type Op = HistoryOp;
    type Outcome = HistoryOp;
    /// Selects the events after this sequence number; 0 selects all.
    type Query = HistoryQuery;
    type QueryResult = HistoryPage;
    type Image = HistoryImage;

    fn check(op: &HistoryOp) -> Result<()> {
        match *op {}
    }

    fn is_idempotent(op: &HistoryOp) -> bool {
        match *op {}
    }

    fn apply(
        &mut self,
        op: &HistoryOp,
        _: &mut ComponentContext<'_>,
    ) -> std::result::Result<HistoryOp, Rejection> {
        match *op {}
    }

    fn query(&self, query: &HistoryQuery, cx: &QueryContext<'_>) -> HistoryPage {
        let newer = self.entries.iter().filter(|entry| entry.seq > query.after);
        HistoryPage { clock_ms: cx.now, last: self.last(), entries: newer.cloned().collect() }
    }

    fn recover(&mut self, recovery: Recovery, _: &mut ComponentContext<'_>) {
        // A reader requests the entries after the last sequence number that it has seen. That
        // number may belong to an entry that the forced recovery lost. The reader would then skip
        // new events that have lower numbers. Therefore raise every sequence number by more than
        // the number of entries that can have been lost.
        let shift = recovery.advance(self.last()) - self.last();
        self.entries.iter_mut().for_each(|entry| entry.seq += shift);
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        split(self.entries.iter().cloned(), PART_ITEMS, |part| out(HistoryImage::Entries(part)))
    }

    fn load_snapshot_part(&mut self, HistoryImage::Entries(image): HistoryImage) {
        image.into_iter().for_each(|entry| self.push(entry));
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((HISTORY_WATCH_KEY, self.last()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::super::outcome::TerminationReason;
    use super::*;
    use crate::base::{Key, Token};

    fn lost(name: &str, holder: &str) -> HistoryEvent {
        HistoryEvent {
            kind: HistoryKind::LockLost(TerminationReason::SessionExpired),
            name: Key::new(name.as_bytes()).unwrap(),
            holder: holder.to_owned(),
            token: Token(7),
            successor: String::new(),
            note: String::new(),
        }
    }

    #[test]
    fn burst_of_losses_does_not_evict_other_events() {
        let mut history = History::default();
        history.add(lost("k", "first"), 5);
        (0..100_000).for_each(|n| history.add(lost(&n.to_string(), "worker"), 6));
        history.add(lost("k", "last"), 6);
        let entries: Vec<_> = history.entries.iter().collect();
        assert_eq!(entries.len(), 2 + BURST_ENTRIES_MAX);
        assert_eq!(entries[BURST_ENTRIES_MAX].coalesced, 100_000 - BURST_ENTRIES_MAX as u64);
        assert!(entries.is_sorted_by_key(|entry| entry.seq));
        // Losses outside the burst window get their own entries.
        (0..9).for_each(|n| history.add(lost("k", "worker"), 10_000 * (n + 1)));
        assert_eq!(history.entries.back().unwrap().coalesced, 0);
    }

    #[test]
    fn history_is_bounded_and_sequence_numbers_keep_increasing() {
        let mut history = History::default();
        let long = HistoryEvent { note: "é".repeat(1_000), ..lost(&"k".repeat(1_024), "h") };
        for n in 0..3_000 {
            history.add(long.clone(), 2_000 * n);
            assert!(history.entries.len() <= ENTRIES_MAX && history.bytes <= BYTES_MAX);
        }
        assert_eq!(history.last(), 3_000);
        assert!(history.entries.back().unwrap().event.note.len() <= NOTE_BYTES);
        let mut copy = History::default();
        history
            .write_snapshot(&mut |part| {
                copy.load_snapshot_part(part);
                Ok(())
            })
            .unwrap();
        assert_eq!((copy.bytes, copy.last()), (history.bytes, 3_000));
        // The original and the restored copy must evict the same entries.
        for n in 3_000..4_000 {
            history.add(lost("short", "h"), 2_000 * n);
            copy.add(lost("short", "h"), 2_000 * n);
        }
        assert_eq!(copy.entries, history.entries);
    }
}
