//! Reads the ledger's history.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::ledger_event_text;
use crate::base::code::code_enum;
use crate::base::escape::escape;
use crate::base::{CollectTree, Result, json};
use crate::engine::LedgerReader;
use crate::ledger::{HistoryEntry, HistoryKind, HistoryQuery, HistoryRange};
use crate::node::event::LossReason;
use crate::node::{EventLevel, Node};

/// Number of events to request after a page in which a client could not read enough of them.
const SCAN_EVENTS: u64 = 1_000;

code_enum! {
    /// The kind of a [`LedgerEvent`].
    pub enum LedgerEventKind {
        /// A grant ended without a release.
        LockLost = "lock_lost",
        /// A scheduled run failed.
        RunFailed = "run_failed",
        /// A group's primary started a switchover by itself.
        SwitchoverRequested = "switchover_requested",
        /// A switchover completed.
        HandedOver = "handed_over",
        /// A switchover did not complete.
        SwitchoverFailed = "switchover_failed",
        /// A replica group elected a new primary.
        Failover = "failover",
        /// An administrative command was accepted.
        Command = "command",
        /// An accepted command failed.
        CommandFailed = "command_failed",
        /// The rebalancer issued a command.
        Rebalance = "rebalance",
        /// The cluster was restarted from an older state.
        Recovered = "recovered",
        /// A new group promoted its first primary.
        FirstPrimary = "first_primary",
        /// A primary's lease ended.
        LeaseLost = "lease_lost",
        /// A primary acquired its lease again.
        LeaseResumed = "lease_resumed",
        /// A primary reported how long it had been without a lease.
        LeaseLapsed = "lease_lapsed",
        /// An election started.
        ElectionStarted = "election_started",
        /// An election cannot end until a replica returns or an operator acts.
        ElectionBlocked = "election_blocked",
        /// A primary cannot serve.
        PrimaryFailing = "primary_failing",
        /// That primary can serve again.
        PrimaryRecovered = "primary_recovered",
        /// A group's replicas, shards or failsafe changed.
        GroupChanged = "group_changed",
        /// A group was removed.
        GroupDropped = "group_dropped",
    }
}

impl From<HistoryKind> for LedgerEventKind {
    fn from(kind: HistoryKind) -> LedgerEventKind {
        match kind {
            HistoryKind::LockLost(_) => LedgerEventKind::LockLost,
            HistoryKind::RunFailed => LedgerEventKind::RunFailed,
            HistoryKind::SwitchoverRequested => LedgerEventKind::SwitchoverRequested,
            HistoryKind::HandedOver { .. } => LedgerEventKind::HandedOver,
            HistoryKind::SwitchoverFailed => LedgerEventKind::SwitchoverFailed,
            HistoryKind::Failover { .. } => LedgerEventKind::Failover,
            HistoryKind::Command => LedgerEventKind::Command,
            HistoryKind::CommandFailed => LedgerEventKind::CommandFailed,
            HistoryKind::Rebalance => LedgerEventKind::Rebalance,
            HistoryKind::Recovered => LedgerEventKind::Recovered,
            HistoryKind::FirstPrimary => LedgerEventKind::FirstPrimary,
            HistoryKind::LeaseLost { .. } => LedgerEventKind::LeaseLost,
            HistoryKind::LeaseResumed => LedgerEventKind::LeaseResumed,
            HistoryKind::LeaseLapsed { .. } => LedgerEventKind::LeaseLapsed,
            HistoryKind::ElectionStarted => LedgerEventKind::ElectionStarted,
            HistoryKind::ElectionBlocked => LedgerEventKind::ElectionBlocked,
            HistoryKind::PrimaryFailing => LedgerEventKind::PrimaryFailing,
            HistoryKind::PrimaryRecovered => LedgerEventKind::PrimaryRecovered,
            HistoryKind::GroupChanged => LedgerEventKind::GroupChanged,
            HistoryKind::GroupDropped => LedgerEventKind::GroupDropped,
        }
    }
}

/// A cluster event recorded in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LedgerEvent {
    /// Strictly increasing sequence number.
    pub number: u64,
    /// Time of the event on the clock of the Raft leader at that time, in Unix ms.
    pub at_ms: u64,
    /// What happened.
    pub kind: LedgerEventKind,
    /// Severity.
    pub level: EventLevel,
    /// Description.
    pub text: String,
    /// Name of the group, lock or schedule, in the text form of [`escape`]. `None` if the event
    /// concerns the whole cluster.
    pub name: Option<String>,
    /// Name of the replica group that the event concerns.
    pub group: Option<String>,
    /// Node ID of the process that sent the command.
    pub caller: Option<String>,
    /// Name of the session that held the lock or executed the run. For a group, its last primary
    /// before the event.
    pub holder: Option<String>,
    /// Fencing token of the grant or of the run. For a group, its epoch after the event.
    pub token: Option<u64>,
    /// A [`LossReason`] name for a lost lock, the arguments for a command, and otherwise free text.
    pub reason: Option<String>,
    /// Number of further locks that the holder lost at the same time for the same reason.
    pub more: u64,
    /// Name of the new or intended lease holder. `None` if any candidate may become the successor,
    /// or if the event does not transfer a lease.
    pub successor: Option<String>,
    /// Write downtime of a switchover, or of a lapse of the lease.
    #[serde(rename = "downtime_us", with = "json::optional_micros")]
    pub downtime: Option<Duration>,
    /// For a failover, an upper bound on the acknowledged writes that were lost, as a time span.
    /// `None` if the election could prove no bound, or if the event is not a failover.
    #[serde(rename = "max_loss_ms", with = "json::optional_millis")]
    pub max_loss: Option<Duration>,
    /// What each of the group's replicas had last reported, such as `17:5200` or `empty`.
    pub positions: BTreeMap<String, String>,
}

impl From<HistoryEntry> for LedgerEvent {
    fn from(entry: HistoryEntry) -> LedgerEvent {
        let (level, text) = ledger_event_text::describe(&entry);
        let event = entry.event;
        let name = event.name.as_ref().map(|name| name.as_bytes());
        LedgerEvent {
            number: entry.seq,
            at_ms: entry.unix_ms,
            kind: event.kind.into(),
            level,
            text,
            name: event.group().map(str::as_bytes).or(name).map(escape),
            group: event.group().map(str::to_owned),
            caller: event.source.map(|source| source.name),
            holder: event.holder,
            token: event.token.map(|token| token.0),
            reason: match event.kind {
                HistoryKind::LockLost(cause) => Some(LossReason::from(cause).as_str().to_owned()),
                _ => event.note,
            },
            more: entry.coalesced,
            successor: event.successor,
            downtime: match event.kind {
                HistoryKind::HandedOver { downtime_us, .. } => {
                    Some(Duration::from_micros(downtime_us))
                }
                HistoryKind::LeaseLapsed { downtime, .. } => Some(downtime),
                _ => None,
            },
            max_loss: match event.kind {
                HistoryKind::Failover { max_loss_ms } => max_loss_ms.map(Duration::from_millis),
                _ => None,
            },
            positions: event
                .positions
                .into_iter()
                .map(|(node, at)| (node, at.to_string()))
                .collect_tree(),
        }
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
    /// Returns the events of the history that `range` selects. A client sees only the events whose
    /// names it has permission to read.
    ///
    /// # Errors
    /// The common errors; [`crate::base::Status::Unsupported`] on a lock service.
    pub fn ledger_events(&self, range: HistoryRange) -> Result<LedgerEvents> {
        self.0.context.check()?;
        read_events(&self.0.context.engine, range)
    }
}

/// Like [`Node::ledger_events`], but reads from `ledger`.
pub(crate) fn read_events(ledger: &impl LedgerReader, range: HistoryRange) -> Result<LedgerEvents> {
    let limit = usize::try_from(range.limit).unwrap_or(usize::MAX);
    let mut page = ledger.read(HistoryQuery::Range(range.clone()))?;
    let last = page.last;
    let mut events = Vec::new();
    loop {
        let wanted = page.entries.into_iter().rev().take(limit - events.len());
        events.extend(wanted.map(LedgerEvent::from));
        if page.next.is_none() || events.len() == limit {
            events.reverse();
            return Ok(LedgerEvents { last, events });
        }
        let older = HistoryRange { before: page.next, limit: SCAN_EVENTS, ..range.clone() };
        page = ledger.read(HistoryQuery::Range(older))?;
    }
}
