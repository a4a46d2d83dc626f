//! Reads the ledger's event history and converts its timestamps to wall clock time.

use serde::Serialize;

use super::Node;
use super::event::LossReason;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::engine::LedgerReader;
use crate::ledger::{
    ComponentQuery, ComponentResult, HistoryEntry, HistoryKind, HistoryPage, Query, QueryResult,
};

/// If the offset between the wall clock and the ledger clock grows by this much, the ledger clock
/// is assumed to have paused. Smaller increases reflect the age of the last log entry.
const STOOD_STILL_MS: u64 = 10_000;

/// A cluster event recorded in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LedgerEvent {
    /// Strictly increasing sequence number.
    pub number: u64,
    /// Time of the event, in Unix ms. The ledger clock pauses while there is no quorum, so an event
    /// that preceded an outage appears later than it was.
    pub at_ms: u64,
    /// `lock_lost`, `run_failed`, `switchover_requested`, `handed_over` or `switchover_failed`.
    pub kind: &'static str,
    /// Name of the lock or of the schedule.
    pub name: String,
    /// Name of the session that held the lock or executed the run.
    pub holder: String,
    /// Fencing token of the grant or of the run; 0 for none.
    pub token: u64,
    /// A [`LossReason`] name for a lost lock, the operator's name for a command, and otherwise free
    /// text.
    pub reason: String,
    /// Number of further locks that the holder lost at the same time for the same reason.
    pub more: u64,
    /// Name of the new or intended lease holder. Empty if any candidate may succeed, and for other
    /// events.
    pub successor: String,
    /// Write downtime of a switchover, in microseconds. 0 for other events.
    pub refused_us: u64,
}

/// Result of [`Node::ledger_events`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerEvents {
    /// Sequence number of the latest event, even if it is not included in `events`.
    pub last: u64,
    /// The events, oldest first.
    pub events: Vec<LedgerEvent>,
}

impl Node {
    /// Returns the events with a sequence number above `after` (0 for all). The ledger retains the
    /// latest 1,000. A client sees only events whose names it has permission to read.
    ///
    /// # Errors
    /// The common errors; [`Status::Misuse`] on a lock service.
    pub fn ledger_events(&self, after: u64) -> Result<LedgerEvents> {
        self.0.context.check()?;
        self.read_events(&self.0.context.engine, after)
    }

    /// Like [`Node::ledger_events`], but reads from `ledger`.
    pub(super) fn read_events(
        &self,
        ledger: &impl LedgerReader,
        after: u64,
    ) -> Result<LedgerEvents> {
        let page = match ledger.query(Query::Component(ComponentQuery::History(after)))? {
            QueryResult::Component(ComponentResult::History(page)) => page,
            other => return Err(Error::new(Status::Internal, format!("unexpected query result: {other:?}"))),
        };
        let ahead_ms = self.wall_ahead_ms(&page);
        let events = page.entries.into_iter().map(|entry| event(entry, ahead_ms)).collect();
        Ok(LedgerEvents { last: page.last, events })
    }

    /// Estimates wall clock time minus ledger time. A ledger timestamp is as old as the last log
    /// entry, so the smallest offset observed is the most accurate.
    fn wall_ahead_ms(&self, page: &HistoryPage) -> u64 {
        let now_ms = self.clock().realtime_ns() / NS_PER_MS;
        let seen_ms = now_ms.saturating_sub(page.clock_ms);
        let mut known = lock(&self.0.operations.wall_ahead_ms);
        let ahead_ms = match *known {
            Some(known_ms) if seen_ms < known_ms + STOOD_STILL_MS => known_ms.min(seen_ms),
            _ => seen_ms,
        };
        *known = Some(ahead_ms);
        ahead_ms
    }
}

fn event(entry: HistoryEntry, ahead_ms: u64) -> LedgerEvent {
    let (mut refused_us, mut reason) = (0, entry.event.note);
    let kind = match entry.event.kind {
        HistoryKind::LockLost(why) => {
            reason = LossReason::from(why).as_str().to_owned();
            "lock_lost"
        }
        HistoryKind::RunFailed => "run_failed",
        HistoryKind::SwitchoverOrdered => "switchover_requested",
        HistoryKind::HandedOver { refused_us: us } => {
            refused_us = us;
            "handed_over"
        }
        HistoryKind::SwitchoverFailed => "switchover_failed",
    };
    LedgerEvent {
        number: entry.number,
        at_ms: entry.clock_ms + ahead_ms,
        kind,
        name: String::from_utf8_lossy(entry.event.name.as_bytes()).into_owned(),
        holder: entry.event.holder,
        token: entry.event.token.0,
        reason,
        more: entry.more,
        successor: entry.event.successor,
        refused_us,
    }
}
