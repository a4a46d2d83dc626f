//! History events, operations and queries.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::outcome::TerminationReason;
use super::super::replication::{ReplicaPosition, group_of};
use super::audit::CommandSource;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Key, LedgerTime, Token};

/// Maximum number of groups in [`HistoryQuery::Timelines`].
pub const TIMELINES_MAX: usize = 16;

/// Records a command that is not itself an operation on the ledger. Only members propose it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryOp {
    /// Who sent the command.
    #[n(0)]
    pub source: CommandSource,
    /// The command, as arguments of `tenure`.
    #[n(1)]
    pub command: String,
    /// Why the command has failed; `None` if it is about to start.
    #[n(2)]
    pub error: Option<String>,
}

/// The outcome of a [`HistoryOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryOutcome {
    /// The event was appended.
    #[n(0)]
    Recorded,
}

/// The type of a history event. Unless stated otherwise, the event's note is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryKind {
    /// A holder lost its lock without releasing it. There is no note.
    #[n(0)]
    LockLost(#[n(0)] TerminationReason),
    /// A scheduled run failed.
    #[n(1)]
    RunFailed,
    /// A group's primary started a switchover by itself.
    #[n(2)]
    SwitchoverRequested,
    /// A group's primary, or the holder of a gate's lease, completed a switchover.
    #[n(3)]
    HandedOver {
        /// Time from the start of the drain until the successor had the lease, in microseconds.
        #[n(0)]
        downtime_us: u64,
        /// True if the primary handed over because it could not serve.
        #[n(1)]
        after_fault: bool,
    },
    /// A switchover failed.
    #[n(4)]
    SwitchoverFailed,
    /// A replica group promoted a new primary after an election.
    #[n(5)]
    Failover {
        /// Upper bound on the acknowledged writes that were lost, as a time span in ms; `None` if
        /// the election could prove no bound.
        #[n(0)]
        max_loss_ms: Option<u64>,
    },
    /// An administrative command was accepted. The note is the command.
    #[n(6)]
    Command,
    /// An accepted command failed. The note is the command and the error.
    #[n(7)]
    CommandFailed,
    /// The rebalancer issued a command. The note is the command.
    #[n(8)]
    Rebalance,
    /// The cluster was restarted from an older state.
    #[n(9)]
    Recovered,
    /// A new group promoted its first primary. There is no note.
    #[n(10)]
    FirstPrimary,
    /// A primary's lease ended.
    #[n(11)]
    LeaseLost {
        /// True if promises may be keeping the gate open.
        #[n(0)]
        is_armed: bool,
        /// If the lease has expired, the time since its last renewal.
        #[n(1)]
        silence: Option<Duration>,
    },
    /// A primary acquired its lease again. There is no note.
    #[n(12)]
    LeaseResumed,
    /// A primary reported that it has just been without a lease. There is no note.
    #[n(13)]
    LeaseLapsed {
        /// How long it had no lease.
        #[n(0)]
        duration: Duration,
        /// For how much of that time it could not serve on promises.
        #[n(1)]
        downtime: Duration,
    },
    /// An election started. If it repeats one, the successor is the winner that was not promoted.
    #[n(14)]
    ElectionStarted,
    /// An election cannot end until a replica returns or an operator acts.
    #[n(15)]
    ElectionBlocked,
    /// A primary has been unable to serve for its group's `failure_timeout`.
    #[n(16)]
    PrimaryFailing,
    /// That primary can serve again. There is no note.
    #[n(17)]
    PrimaryRecovered,
    /// A group's replicas, shards or failsafe changed. The note describes the change.
    #[n(18)]
    GroupChanged,
    /// A group was removed. There is no note.
    #[n(19)]
    GroupDropped,
}

/// A cluster event, before the history assigns it a sequence number and timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryEvent {
    /// The event type.
    #[n(0)]
    pub kind: HistoryKind,
    /// The name of the lock or schedule, or the lock of the group. `None` if the event concerns the
    /// whole cluster. It determines who may read the event.
    #[cbor(n(1), decode_with = "tagged::optional")]
    pub name: Option<Key>,
    /// The name of the session that held the lock or executed the run. For a group, its last
    /// primary before the event.
    #[n(2)]
    pub holder: Option<String>,
    /// The fencing token of the grant or run. For a group, its epoch after the event.
    #[n(3)]
    pub token: Option<Token>,
    /// The name of the actual or requested successor.
    #[n(4)]
    pub successor: Option<String>,
    /// Text whose meaning depends on `kind`. The history truncates long notes.
    #[n(5)]
    pub note: Option<String>,
    /// Who sent the command.
    #[cbor(n(6), decode_with = "tagged::optional")]
    pub source: Option<CommandSource>,
    /// The last position that each of the group's replicas had reported.
    #[n(7)]
    pub positions: BTreeMap<String, ReplicaPosition>,
    /// If a primary has lost its lease by falling silent, the real time since its last renewal.
    /// `None` if the ledger clock has paused meanwhile, so that this time is unknown.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub since_renewal: Option<Duration>,
    /// If that has just changed, whether too few replicas are in sync to acknowledge writes.
    #[n(9)]
    pub lacks_replicas: Option<bool>,
}

impl HistoryEvent {
    /// Returns an event without details.
    pub fn new(kind: HistoryKind, name: Option<Key>) -> HistoryEvent {
        HistoryEvent {
            kind,
            name,
            holder: None,
            token: None,
            successor: None,
            note: None,
            source: None,
            positions: BTreeMap::new(),
            since_renewal: None,
            lacks_replicas: None,
        }
    }

    /// Returns the name of the replica group that the event concerns.
    pub fn group(&self) -> Option<&str> {
        // A client can give its schedule any name, and must not forge a group's history with it.
        self.name.as_ref().filter(|_| self.kind != HistoryKind::RunFailed).and_then(group_of)
    }
}

/// An event as stored in the history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryEntry {
    /// The strictly increasing sequence number.
    #[n(0)]
    pub seq: u64,
    /// The ledger time of the event.
    #[n(1)]
    pub clock: LedgerTime,
    /// Number of further lock losses that this entry stands for. The same holder lost those locks
    /// for the same reason within one second.
    #[n(2)]
    pub coalesced: u64,
    /// The event.
    #[n(3)]
    pub event: HistoryEvent,
    /// The time of the event on the leader's wall clock, in Unix ms.
    #[n(4)]
    pub unix_ms: u64,
}

/// Selects the newest events between two sequence numbers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryRange {
    /// Only entries with a higher sequence number are returned.
    #[n(0)]
    pub after: u64,
    /// Only entries with a lower sequence number are returned.
    #[n(1)]
    pub before: Option<u64>,
    /// Maximum number of entries. A page may have fewer, to fit into one response.
    #[n(2)]
    pub limit: u64,
    /// Only the entries of this replica group are returned.
    #[n(3)]
    pub group: Option<String>,
}

impl HistoryRange {
    /// Selects the last `limit` events.
    pub fn latest(limit: u64) -> HistoryRange {
        HistoryRange { after: 0, before: None, limit, group: None }
    }
}

/// Requests a [`HistoryPage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryQuery {
    /// Events of all kinds.
    #[n(0)]
    Range(#[n(0)] HistoryRange),
    /// The latest events about the primary role in these groups, without positions.
    #[n(1)]
    Timelines(#[n(0)] Vec<String>),
}

/// The result of a [`HistoryQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HistoryPage {
    /// The value of [`HistoryRange::before`] for the next page; `None` on the last page.
    #[n(0)]
    pub next: Option<u64>,
    /// The latest sequence number, even if that event is not included in `entries`.
    #[n(1)]
    pub last: u64,
    /// The events, oldest first.
    #[n(2)]
    pub entries: Vec<HistoryEntry>,
}
