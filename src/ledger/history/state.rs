//! [`History`]: the ledger component that stores cluster events.

use std::time::Duration;

use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::HISTORY_WATCH_KEY;
use super::entry::{
    HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryOutcome, HistoryPage, HistoryQuery,
    HistoryRange, TIMELINES_MAX,
};
use super::retention::{GroupTopic, HistoryStream, RetainedEntries};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::truncated;
use crate::base::{FeatureLevel, LedgerTime, Result};

/// Notes are truncated to this many bytes.
pub(super) const NOTE_BYTES: usize = 512;
/// The same limit for commands.
const COMMAND_BYTES: usize = 8 << 10;
const ELLIPSIS: &str = " ...";
/// Number of lock losses in a burst that get their own entries. Further losses are only counted.
pub(super) const BURST_ENTRIES_MAX: usize = 8;
/// The window within which one holder's lock losses form a burst.
const BURST_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of entries in one snapshot part.
const PART_ITEMS: usize = 512;
/// Size at which a page ends, in bytes.
const PAGE_BYTES: usize = 256 << 10;
/// Number of events in a group's timeline.
const TIMELINE_EVENTS: usize = 32;

/// The retained events.
#[derive(Debug, Default)]
pub struct History {
    pub(super) retained: RetainedEntries,
    /// The latest sequence number.
    last: u64,
}

impl History {
    /// Allocates a sequence number.
    pub(in crate::ledger) fn next_seq(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Stores an event, and returns its entry. Bursts of lock losses are coalesced, so that one
    /// session with many locks cannot evict the losses of the others.
    pub(in crate::ledger) fn add(
        &mut self,
        mut event: HistoryEvent,
        seq: Option<u64>,
        clock: LedgerTime,
        unix_ms: u64,
    ) -> Option<&HistoryEntry> {
        if let Some(seq) = self.end_of_burst(&event, clock) {
            self.retained.entries.get_mut(&seq)?.coalesced += 1;
            return None;
        }
        let max = if event.source.is_some() { COMMAND_BYTES } else { NOTE_BYTES };
        if let Some(note) = event.note.as_mut().filter(|note| note.len() > max) {
            *note = [truncated(note, max - ELLIPSIS.len()), ELLIPSIS].concat();
        }
        let seq = seq.unwrap_or_else(|| self.next_seq());
        self.retained.insert(HistoryEntry { seq, clock, coalesced: 0, event, unix_ms });
        self.retained.entries.get(&seq)
    }

    /// Returns the last lock loss if `event` continues a burst: the last [`BURST_ENTRIES_MAX`]
    /// losses are recent, and have the same holder and reason as `event`.
    fn end_of_burst(&self, event: &HistoryEvent, now: LedgerTime) -> Option<u64> {
        let mut burst = self.retained.stream(&HistoryStream::LostLocks).rev().take_while(|entry| {
            entry.event.kind == event.kind
                && entry.event.holder == event.holder
                && now - entry.clock < BURST_WINDOW
        });
        let last = burst.next()?;
        burst.nth(BURST_ENTRIES_MAX - 2).map(|_| last.seq)
    }

    fn topic(
        &self,
        group: &str,
        topic: GroupTopic,
    ) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.retained.stream(&HistoryStream::Group(group.to_owned(), topic))
    }

    pub(super) fn range(&self, range: &HistoryRange) -> HistoryPage {
        let before = range.before.unwrap_or(u64::MAX);
        let Some(group) = &range.group else {
            return self.page(self.retained.entries.range(..before).map(|(_, e)| e), range);
        };
        let all = GroupTopic::ALL.into_iter().flat_map(|topic| self.topic(group, topic));
        let mut entries: Vec<_> = all.filter(|entry| entry.seq < before).collect();
        entries.sort_by_key(|entry| entry.seq);
        self.page(entries.into_iter(), range)
    }

    /// Returns the end of `entries`, which are in ascending order.
    fn page<'a>(
        &self,
        entries: impl DoubleEndedIterator<Item = &'a HistoryEntry>,
        range: &HistoryRange,
    ) -> HistoryPage {
        let mut page = HistoryPage { last: self.last, ..HistoryPage::default() };
        let mut bytes = 0;
        for entry in entries.rev().take_while(|entry| entry.seq > range.after) {
            if bytes >= PAGE_BYTES || page.entries.len() as u64 >= range.limit {
                page.next = page.entries.last().map(|oldest| oldest.seq);
                break;
            }
            bytes += tagged::length(entry);
            page.entries.push(entry.clone());
        }
        page.entries.reverse();
        page
    }

    fn timeline(&self, group: &str) -> Vec<HistoryEntry> {
        let latest = |topic| self.topic(group, topic).rev().take(TIMELINE_EVENTS);
        let mut entries: Vec<_> = latest(GroupTopic::Role).collect();
        // A loss outlives the events around it, and would misstate who was primary after it.
        let start = entries.last().map(|oldest| oldest.seq);
        let losses = latest(GroupTopic::Losses).filter(|entry| entry.event.source.is_none());
        entries.extend(losses.filter(|loss| Some(loss.seq) > start));
        entries.sort_by_key(|entry| entry.seq);
        let mut entries: Vec<_> =
            entries.into_iter().rev().take(TIMELINE_EVENTS).cloned().collect();
        entries.iter_mut().for_each(|entry| entry.event.positions.clear());
        entries
    }
}

/// One snapshot part.
#[derive(Debug, Encode, Decode)]
pub enum HistoryImage {
    /// Entries, in ascending order.
    #[n(0)]
    Entries(#[n(0)] Vec<HistoryEntry>),
    /// The latest sequence number.
    #[n(1)]
    Last(#[n(0)] u64),
}

impl Component for History {
    type Op = HistoryOp;
    type Outcome = HistoryOutcome;
    type Query = HistoryQuery;
    type QueryResult = HistoryPage;
    type Image = HistoryImage;

    fn check(op: &HistoryOp) -> Result<()> {
        op.source.check()
    }

    fn is_idempotent(_: &HistoryOp) -> bool {
        // A command that is listed twice does less harm than one that is missing.
        true
    }

    fn overwrites(_: &HistoryOp) -> bool {
        false
    }

    fn cost(&self, _: &HistoryOp) -> Duration {
        Duration::from_micros(100)
    }

    fn grows_state(_: &HistoryOp) -> bool {
        false
    }

    fn apply(
        &mut self,
        op: &HistoryOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<HistoryOutcome, Rejection> {
        let (kind, note) = match &op.error {
            None => (HistoryKind::Command, op.command.clone()),
            Some(error) => (HistoryKind::CommandFailed, format!("{}: {error}", op.command)),
        };
        cx.history_events.push(HistoryEvent {
            note: Some(note),
            source: Some(op.source.clone()),
            ..HistoryEvent::new(kind, None)
        });
        Ok(HistoryOutcome::Recorded)
    }

    fn query_level(query: &HistoryQuery) -> FeatureLevel {
        match query {
            HistoryQuery::Range(_) | HistoryQuery::Timelines(_) => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &HistoryQuery, _: &QueryContext<'_>) -> HistoryPage {
        match query {
            HistoryQuery::Range(range) => self.range(range),
            HistoryQuery::Timelines(groups) => {
                let groups = groups.iter().take(TIMELINES_MAX);
                let mut entries: Vec<_> = groups.flat_map(|group| self.timeline(group)).collect();
                entries.sort_by_key(|entry| entry.seq);
                HistoryPage { next: None, last: self.last, entries }
            }
        }
    }

    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        // A reader requests the entries after the last sequence number that it has seen. That
        // number may belong to an entry that the forced recovery lost. The reader would then skip
        // new events that have lower numbers. Therefore skip more sequence numbers than can have
        // been lost.
        self.last = recovery.advance(self.last);
        let note = Some(recovery.description().to_owned());
        cx.history_events
            .push(HistoryEvent { note, ..HistoryEvent::new(HistoryKind::Recovered, None) });
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        if self.last == 0 {
            return Ok(());
        }
        out(HistoryImage::Last(self.last))?;
        let entries = self.retained.entries.values().cloned();
        split(entries, PART_ITEMS, |part| out(HistoryImage::Entries(part)))
    }

    fn load_snapshot_part(&mut self, image: HistoryImage) {
        match image {
            HistoryImage::Last(last) => self.last = last,
            HistoryImage::Entries(entries) => {
                for entry in entries {
                    // A damaged snapshot must not make the indexes disagree with the entries.
                    let newest = self.retained.entries.keys().next_back();
                    if newest < Some(&entry.seq) && entry.seq <= self.last {
                        self.retained.insert(entry);
                    }
                }
            }
        }
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((HISTORY_WATCH_KEY, self.last))
    }
}
