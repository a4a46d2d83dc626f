//! The outcomes of ledger operations.
//!
//! All types here are persisted, because sessions cache outcomes to deduplicate retries. Within a
//! codec version, variants and fields are append-only. All times are in milliseconds on the ledger
//! clock.
//!
//! A key's *first holder* is its oldest current grant; only shared locks and semaphores can have
//! several holders.

use crate::base::codec::{Decode, Encode};
use crate::base::tagged;
use crate::base::{SessionId, Token, WireError};

use super::components::ComponentOutcome;
use super::rejection::Rejection;

/// The result of an operation, as sent between processes.
pub type OpResult = std::result::Result<Outcome, WireError>;

/// What blocked an acquisition: the lock's first holder and its lock-delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LockConflict {
    /// The first holder's token; 0 if the key has no holder and is blocked by a lock-delay or by
    /// earlier waiters.
    pub token: Token,
    /// The first holder's session.
    pub session: SessionId,
    /// The remaining TTL of the first holder's grant, in ms.
    pub remaining_ms: u64,
    /// The remaining lock-delay, in ms; 0 if there is none.
    pub delay_ms: u64,
}

/// Why a waiting request was dequeued without being granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WaitAbortReason {
    /// The wait timed out.
    Timeout,
    /// The request was cancelled.
    Cancelled,
    /// The session expired or was superseded.
    SessionExpired,
    /// The session was closed.
    SessionClosed,
}

/// Why a holder lost its lock, or why a session terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, tagged::Encode, tagged::Decode)]
pub enum TerminationReason {
    /// The grant was not renewed in time.
    #[n(0)]
    Expired,
    /// The session was not renewed in time.
    #[n(1)]
    SessionExpired,
    /// An operator forcibly released the lock.
    #[n(2)]
    Forced,
    /// The session was closed by its owner.
    #[n(3)]
    Closed,
    /// The lock was revoked, and the holder did not release it within the grace period.
    #[n(4)]
    Revoked,
    /// The session was superseded: a new process of the same owner took it over, an operator ended
    /// it, or the owner failed to confirm the revocation of a gate lease in time.
    #[n(5)]
    Superseded,
}

/// The outcome of an operation.
///
/// The discriminant occupies a full word so that the compiler copies the value word by word.
#[repr(u64)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// The session is open. Returned by `OpenSession` and by a retry of a completed `TakeOver`.
    Session {
        /// The session ID.
        id: SessionId,
        /// The session's remaining TTL, in ms.
        remaining_ms: u64,
    },
    /// A session or a grant was renewed.
    Renewed {
        /// The remaining TTL, in ms.
        remaining_ms: u64,
        /// The ledger time, in ms; 0 if unavailable. By comparing two renewals, the caller can
        /// measure elapsed time independently of its own clock.
        clock_ms: u64,
    },
    /// The session is closed.
    Closed,
    /// The lock was granted. For `AcquireAll`, all locks were granted and `token` belongs to the
    /// first key.
    Granted {
        /// The fencing token.
        token: Token,
        /// The grant's remaining TTL, in ms.
        remaining_ms: u64,
    },
    /// The lock is unavailable, and the request did not allow waiting.
    Held(LockConflict),
    /// The request was queued. An [`super::Event`] reports the final result.
    Queued {
        /// Number of waiters ahead of this request. For a multi-key request, this refers to the
        /// first unavailable key.
        position: u32,
    },
    /// The request was dequeued without being granted.
    WaitEnded(WaitAbortReason),
    /// The lock was released.
    Released,
    /// Locks were released by `ReleaseAll`, `ForceRelease` or `ForceReleaseUpTo`.
    ReleasedMany {
        /// Number of grants released.
        count: u64,
    },
    /// The token does not match a current grant of this session. Nothing was changed.
    NotHolder {
        /// The token of the current first holder; 0 if there is none.
        current: Token,
    },
    /// The request was cancelled.
    Cancelled {
        /// True if the request had already been granted, in which case the grant was released.
        was_granted: bool,
    },
    /// `Op::Tick`, the no-op that advances the ledger clock, was applied.
    Ticked,
    /// The operation was rejected. Nothing was changed.
    Rejected(Rejection),
    /// The holders were requested to release the lock.
    Revoking {
        /// Number of grants being revoked.
        count: u64,
    },
    /// The grant's metadata was replaced.
    Annotated,
    /// `TakeOver` succeeded and opened a new session.
    TakenOver {
        /// The new session's ID.
        id: SessionId,
        /// The session's remaining TTL, in ms.
        remaining_ms: u64,
        /// Upper bound on the tokens of the grants that were transferred from the old session. All
        /// later grants to the new session have larger tokens.
        max_token: Token,
    },
    /// `HandOver` found no eligible single-key waiter with the given name, or the caller's gate
    /// lease has been revoked. Nothing was changed.
    NoSuccessor,
    /// The outcome of an operation on a component of the ledger, such as the replication table.
    Component(ComponentOutcome),
    /// `EndSessions` or `EndSessionsUpTo` has ended a batch of sessions.
    SessionsEnded {
        /// Number of sessions ended.
        count: u64,
        /// The first session of the next batch; `None` if there are no more.
        next: Option<SessionId>,
    },
}
