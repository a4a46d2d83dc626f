//! Notifications that the ledger emits in addition to the outcomes of operations.

use crate::base::{Key, SessionId, Token};

use super::history::HistoryEntry;
use super::outcome::{TerminationReason, WaitAbortReason};
use super::view::HolderChange;

/// A ledger event. Events for the same lock are emitted in the order in which they occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A waiting request was granted.
    Granted {
        /// The requesting session.
        session: SessionId,
        /// The request ID.
        req: u64,
        /// The fencing token. For a multi-key request, the token of the first key.
        token: Token,
        /// The grant's remaining TTL, in ms.
        remaining_ms: u64,
    },
    /// A waiting request was dequeued without being granted.
    WaitEnded {
        /// The requesting session.
        session: SessionId,
        /// The request ID.
        req: u64,
        /// Why the request was dequeued.
        reason: WaitAbortReason,
    },
    /// A holder lost its lock without releasing it.
    Lost {
        /// The session that held the lock.
        session: SessionId,
        /// The lock.
        key: Key,
        /// The lost grant's fencing token.
        token: Token,
        /// Why the lock was lost.
        reason: TerminationReason,
    },
    /// A holder is requested to release its lock.
    RevokeRequested {
        /// The session that holds the lock.
        session: SessionId,
        /// The lock.
        key: Key,
        /// The grant's fencing token.
        token: Token,
        /// The requesting session's name; empty for an operator without a session.
        by: String,
        /// The requester's reason.
        reason: String,
        /// Time until the lock is forcibly released, in ms; `None` if no forced release is
        /// scheduled.
        force_after_ms: Option<u64>,
    },
    /// A watched key's holders changed, or a holder's metadata changed. See
    /// [`super::WatchRegistry`].
    Changed(Box<HolderChange>),
    /// A session terminated. All its grants and waiting requests have been removed.
    SessionEnded {
        /// The session.
        session: SessionId,
        /// Why the session terminated.
        reason: TerminationReason,
    },
    /// The history has recorded an event that belongs in the node's log.
    Recorded(Box<HistoryEntry>),
}
