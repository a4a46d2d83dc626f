//! History events and query results.

use super::super::outcome::TerminationReason;
use crate::base::tagged::{Decode, Encode};
use crate::base::{Key, Token};

/// Uninhabited: the history has no operations, because only the ledger appends events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryOp {}

/// The type of a history event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryKind {
    /// A holder lost its lock without releasing it.
    #[n(0)]
    LockLost(#[n(0)] TerminationReason),
    /// A scheduled run failed. The note contains the reason.
    #[n(1)]
    RunFailed,
    /// An operator requested a switchover of a gate's lease. The note contains the operator's
    /// session name.
    #[n(2)]
    SwitchoverRequested,
    /// The holder of a gate's lease completed a switchover.
    #[n(3)]
    HandedOver {
        /// Time from the start of the drain until the successor had the lease, in microseconds.
        #[n(0)]
        downtime_us: u64,
    },
    /// A switchover of a gate's lease failed. The note contains the reason.
    #[n(4)]
    SwitchoverFailed,
    /// A replica group promoted a new primary after an election. The note contains the log
    /// positions of the new and the previous primary.
    #[n(5)]
    Failover {
        /// Upper bound on the acknowledged writes that were lost, as a time span in ms; `None` if
        /// the election could prove no bound.
        #[n(0)]
        max_loss_ms: Option<u64>,
    },
}

/// A cluster event, before the history assigns it a sequence number and timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryEvent {
    /// The event type.
    #[n(0)]
    pub kind: HistoryKind,
    /// The name of the lock or schedule.
    #[n(1)]
    pub name: Key,
    /// The name of the session that held the lock or executed the run. For a replica group's change
    /// of primary, the name of the previous primary.
    #[n(2)]
    pub holder: String,
    /// The fencing token of the grant or run; 0 if there is none. For a replica group's change of
    /// primary, the new primary's epoch.
    #[n(3)]
    pub token: Token,
    /// The session name of the actual or requested successor. Empty if the switchover command named
    /// no successor, or if the event does not concern a change of holder.
    #[n(4)]
    pub successor: String,
    /// A human-readable reason. The history truncates long notes.
    #[n(5)]
    pub note: String,
}

/// An event as stored in the history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryEntry {
    /// The strictly increasing sequence number.
    #[n(0)]
    pub seq: u64,
    /// The ledger time of the event, in ms.
    #[n(1)]
    pub clock_ms: u64,
    /// Number of further lock losses that this entry stands for. The same holder lost those locks
    /// for the same reason within one second.
    #[n(2)]
    pub coalesced: u64,
    /// The event.
    #[n(3)]
    pub event: HistoryEvent,
}

/// Requests a [`HistoryPage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryQuery {
    /// Only entries with a higher sequence number are returned.
    #[n(0)]
    pub after: u64,
}

/// The events after a given sequence number, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HistoryPage {
    /// The current ledger time, in ms.
    #[n(0)]
    pub clock_ms: u64,
    /// The latest sequence number, even if that event is not included in `entries`.
    #[n(1)]
    pub last: u64,
    /// The events.
    #[n(2)]
    pub entries: Vec<HistoryEntry>,
}
