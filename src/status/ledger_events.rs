//! Reads the ledger's event history and converts its timestamps to wall clock time.

use std::time::Duration;

use serde::Serialize;

use crate::base::clock::NS_PER_MS;
use crate::base::code::code_enum;
use crate::base::escape::escape;
use crate::base::sync::lock;
use crate::base::{Result, json};
use crate::engine::LedgerReader;
use crate::ledger::replication::GROUP_LOCK_PREFIX;
use crate::ledger::{HistoryEntry, HistoryKind, HistoryPage, HistoryQuery};
use crate::node::Node;
use crate::node::event::LossReason;

/// If the offset between the wall clock and the ledger clock grows by this much, the ledger clock
/// is assumed to have paused. Smaller increases are normal: the ledger clock advances only with
/// each log entry, so it lags between entries.
const CLOCK_PAUSE_THRESHOLD_MS: u64 = 10_000;

code_enum! {
    /// The kind of a [`LedgerEvent`].
    pub enum LedgerEventKind {
        /// A grant ended without a release.
        LockLost = "lock_lost",
        /// A scheduled run failed.
        RunFailed = "run_failed",
        /// An operator requested a switchover.
        SwitchoverRequested = "switchover_requested",
        /// A switchover completed.
        HandedOver = "handed_over",
        /// A switchover did not complete.
        SwitchoverFailed = "switchover_failed",
        /// A replica group elected a new primary.
        Failover = "failover",
    }
}

/// A cluster event recorded in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LedgerEvent {
    /// Strictly increasing sequence number.
    pub number: u64,
    /// Time of the event, in Unix ms. The ledger clock pauses while there is no quorum, and this
    /// time is derived from the ledger clock. An event that preceded an outage is therefore
    /// reported as later than it really was.
    pub at_ms: u64,
    /// What happened.
    pub kind: LedgerEventKind,
    /// Name of the lock or of the schedule, in the text form of [`escape`].
    pub name: String,
    /// Name of the session that held the lock or executed the run.
    pub holder: Option<String>,
    /// Fencing token of the grant or of the run.
    pub token: Option<u64>,
    /// A [`LossReason`] name for a lost lock, the operator's name for an operator command, and
    /// otherwise free text.
    pub reason: String,
    /// Number of further locks that the holder lost at the same time for the same reason.
    pub more: u64,
    /// Name of the new or intended lease holder. `None` if any candidate may become the successor,
    /// or if the event does not transfer a lease.
    pub successor: Option<String>,
    /// Write downtime of a switchover.
    #[serde(rename = "downtime_us", with = "json::optional_micros")]
    pub downtime: Option<Duration>,
    /// For a failover, an upper bound on the acknowledged writes that were lost, as a time span.
    /// `None` if the election could prove no bound, or if the event is not a failover.
    #[serde(rename = "max_loss_ms", with = "json::optional_millis")]
    pub max_loss: Option<Duration>,
}

impl LedgerEvent {
    /// Returns the name of the replica group, if the event is about a group's lease.
    pub fn group(&self) -> Option<&str> {
        std::str::from_utf8(self.name.as_bytes().strip_prefix(GROUP_LOCK_PREFIX)?).ok()
    }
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
    /// The common errors; [`crate::base::Status::Misuse`] on a lock service.
    pub fn ledger_events(&self, after: u64) -> Result<LedgerEvents> {
        self.0.context.check()?;
        self.read_events(&self.0.context.engine, after)
    }

    /// Like [`Node::ledger_events`], but reads from `ledger`.
    pub(crate) fn read_events(
        &self,
        ledger: &impl LedgerReader,
        after: u64,
    ) -> Result<LedgerEvents> {
        let page = ledger.read(HistoryQuery { after })?;
        let offset_ms = self.wall_clock_offset_ms(&page);
        let events =
            page.entries.into_iter().map(|entry| convert_entry(entry, offset_ms)).collect();
        Ok(LedgerEvents { last: page.last, events })
    }

    /// Estimates wall clock time minus ledger time. A query returns the ledger time of the last log
    /// entry. That time lags behind the present, so the observed offset is too large. The smallest
    /// offset observed is therefore the most accurate.
    fn wall_clock_offset_ms(&self, page: &HistoryPage) -> u64 {
        let now_ms = self.clock().realtime_ns() / NS_PER_MS;
        let observed_ms = now_ms.saturating_sub(page.clock_ms);
        let mut cached = lock(&self.0.operations.wall_clock_offset_ms);
        let offset_ms = match *cached {
            Some(cached_ms) if observed_ms < cached_ms + CLOCK_PAUSE_THRESHOLD_MS => {
                cached_ms.min(observed_ms)
            }
            _ => observed_ms,
        };
        *cached = Some(offset_ms);
        offset_ms
    }
}

fn convert_entry(entry: HistoryEntry, offset_ms: u64) -> LedgerEvent {
    let mut reason = entry.event.note;
    let mut downtime = None;
    let mut max_loss = None;
    let kind = match entry.event.kind {
        HistoryKind::Failover { max_loss_ms: bound } => {
            max_loss = bound.map(Duration::from_millis);
            LedgerEventKind::Failover
        }
        HistoryKind::LockLost(cause) => {
            reason = LossReason::from(cause).as_str().to_owned();
            LedgerEventKind::LockLost
        }
        HistoryKind::RunFailed => LedgerEventKind::RunFailed,
        HistoryKind::SwitchoverRequested => LedgerEventKind::SwitchoverRequested,
        HistoryKind::HandedOver { downtime_us: us } => {
            downtime = Some(Duration::from_micros(us));
            LedgerEventKind::HandedOver
        }
        HistoryKind::SwitchoverFailed => LedgerEventKind::SwitchoverFailed,
    };
    LedgerEvent {
        number: entry.seq,
        at_ms: entry.clock_ms + offset_ms,
        kind,
        name: escape(entry.event.name.as_bytes()),
        holder: (!entry.event.holder.is_empty()).then_some(entry.event.holder),
        token: (entry.event.token.0 != 0).then_some(entry.event.token.0),
        reason,
        more: entry.coalesced,
        successor: (!entry.event.successor.is_empty()).then_some(entry.event.successor),
        downtime,
        max_loss,
    }
}
