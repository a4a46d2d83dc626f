//! [`History`]: the ledger component that stores recent cluster events.

use std::collections::VecDeque;

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::split;
use super::super::refusal::Refusal;
use super::HISTORY_WATCHED;
use super::entry::{HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryPage};
use crate::base::Result;
use crate::base::codec;
use crate::base::text::truncated;

/// Maximum number of retained events.
const ENTRIES_MAX: usize = 1_000;
/// Maximum total size of the retained events, in bytes. They all fit into one client response.
const BYTES_MAX: usize = 256 << 10;
/// Notes are truncated to this many bytes.
const NOTE_BYTES: usize = 256;
/// Number of lock losses in a burst that get their own entries. Further losses are only counted.
const LOSSES_NAMED: usize = 8;
/// One holder's lock losses within this window form a burst, in ms.
const BURST_MS: u64 = 1_000;
/// Maximum number of entries in one snapshot part.
const PART: usize = 512;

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
        self.entries.back().map_or(0, |entry| entry.number)
    }

    /// Appends an event at time `now`. Bursts of lock losses are coalesced, so that one session
    /// with many locks cannot evict the rest of the history.
    pub(crate) fn add(&mut self, mut event: HistoryEvent, now: u64) {
        if self.ends_in_burst_of(&event, now)
            && let Some(last) = self.entries.back_mut()
        {
            last.more += 1;
            return;
        }
        event.note.truncate(truncated(&event.note, NOTE_BYTES).len());
        self.put(HistoryEntry { number: self.last() + 1, clock_ms: now, more: 0, event });
        // Always keep the last entry, because the next sequence number is derived from it.
        while self.entries.len() > 1
            && (self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= codec::length(&oldest.event);
        }
    }

    fn put(&mut self, entry: HistoryEntry) {
        self.bytes += codec::length(&entry.event);
        self.entries.push_back(entry);
    }

    /// Returns whether `event` continues a burst: the last [`LOSSES_NAMED`] entries are recent lock
    /// losses with the same holder and reason.
    fn ends_in_burst_of(&self, event: &HistoryEvent, now: u64) -> bool {
        let same = |entry: &HistoryEntry| {
            entry.event.kind == event.kind
                && entry.event.holder == event.holder
                && now.saturating_sub(entry.clock_ms) < BURST_MS
        };
        matches!(event.kind, HistoryKind::LockLost(_))
            && self.entries.len() >= LOSSES_NAMED
            && self.entries.iter().rev().take(LOSSES_NAMED).all(same)
    }
}

impl Component for History {
    type Op = HistoryOp;
    type Outcome = HistoryOp;
    /// Selects the events after this sequence number; 0 selects all.
    type Query = u64;
    type QueryResult = HistoryPage;
    type Image = Vec<HistoryEntry>;

    fn check(op: &HistoryOp) -> Result<()> {
        match *op {}
    }

    fn may_repeat(op: &HistoryOp) -> bool {
        match *op {}
    }

    fn apply(
        &mut self,
        op: &HistoryOp,
        _: &mut ComponentContext<'_>,
    ) -> std::result::Result<HistoryOp, Refusal> {
        match *op {}
    }

    fn query(&self, after: &u64, cx: &QueryContext<'_>) -> HistoryPage {
        let newer = self.entries.iter().filter(|entry| entry.number > *after);
        HistoryPage { clock_ms: cx.now, last: self.last(), entries: newer.cloned().collect() }
    }

    fn image(&self, out: &mut dyn FnMut(Vec<HistoryEntry>) -> Result<()>) -> Result<()> {
        split(self.entries.iter().cloned(), PART, out)
    }

    fn load(&mut self, image: Vec<HistoryEntry>) {
        image.into_iter().for_each(|entry| self.put(entry));
    }

    fn watched(&self) -> Option<(&'static [u8], u64)> {
        Some((HISTORY_WATCHED, self.last()))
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
        assert_eq!(entries.len(), 2 + LOSSES_NAMED);
        assert_eq!(entries[LOSSES_NAMED].more, 100_000 - LOSSES_NAMED as u64);
        assert!(entries.is_sorted_by_key(|entry| entry.number));
        // Losses outside the burst window get their own entries.
        (0..9).for_each(|n| history.add(lost("k", "worker"), 10_000 * (n + 1)));
        assert_eq!(history.entries.back().unwrap().more, 0);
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
            .image(&mut |part| {
                copy.load(part);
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
