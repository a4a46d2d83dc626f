//! Answers of the ledger to operations.
//!
//! Every type here has a stored form, because sessions remember answers for retries. Variants
//! and fields are append-only under one codec version. All times are milliseconds of the
//! ledger's own clock.

use crate::base::codec::{Decode, Encode};
use crate::base::{SessionId, Token, WireError};

use super::components::ComponentOutcome;
use super::offices::PromiseOutcome;
use super::refusal::Refusal;

/// Result of an operation, in the form that is sent between processes.
pub type OpResult = std::result::Result<Outcome, WireError>;

/// Reason why an acquisition was not granted: the first holder and the lock-delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Obstacle {
    /// Token of the first holder; 0 when nobody holds the key, and a lock-delay or a queue is in
    /// the way.
    pub token: Token,
    /// Session of the first holder.
    pub session: SessionId,
    /// Time that the first holder's grant has left, ms.
    pub remaining_ms: u64,
    /// Time that the lock-delay has left, ms; 0 for none.
    pub delay_ms: u64,
}

/// Reasons for which a wait ends without a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WaitEnd {
    /// The wait's time ran out.
    Timeout,
    /// The request was cancelled.
    Cancelled,
    /// The session was not renewed in time, or another session took it over.
    SessionExpired,
    /// The session was closed.
    SessionClosed,
}

/// Reasons for which a holder loses its lock or a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TerminationReason {
    /// The grant was not renewed in time.
    Expired,
    /// The session was not renewed in time.
    SessionExpired,
    /// An operator took the lock away.
    Forced,
    /// The session was closed by its owner.
    Closed,
    /// The holder was asked to give the lock back and did not do so in time.
    Revoked,
    /// The session's owner came back as another process, whose session replaced this one.
    Superseded,
}

/// Answer to an operation. Its tag is a whole word, so that the compiler copies the value in
/// words.
#[repr(u64)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// Answer to `OpenSession`, and to a `TakeOver` that was already done.
    Session {
        /// Number of the session.
        id: SessionId,
        /// Time that the session lives from now without a renewal, ms.
        remaining_ms: u64,
    },
    /// A session or a grant was renewed.
    Renewed {
        /// Time that it lives from now, ms.
        remaining_ms: u64,
        /// Reading of the ledger's clock, ms; 0 where there is none. The difference between two
        /// renewals tells the caller how much time has passed by a clock other than its own.
        clock_ms: u64,
    },
    /// The session is closed.
    Closed,
    /// The session holds the lock. After `AcquireAll` it holds every lock, and `token` is that
    /// of the first key.
    Granted {
        /// The fencing token.
        token: Token,
        /// Time that the grant lives from now without a renewal, ms.
        remaining_ms: u64,
        /// Number of times that the session now holds the lock: 1, or more with reentrancy.
        depth: u32,
    },
    /// The lock was not granted, and the request did not ask to wait.
    Held(Obstacle),
    /// The request waits. An [`super::Event`] tells how the wait ends.
    Queued {
        /// Number of requests before it in the queue of its (first) key.
        position: u32,
    },
    /// The wait ended without a grant.
    WaitEnded(WaitEnd),
    /// The lock was released.
    Released {
        /// Number of times that the session still holds the lock: 0, or more with reentrancy.
        left: u32,
    },
    /// Locks were released by `ReleaseAll` or taken away by `ForceRelease`.
    ReleasedMany {
        /// Number of locks.
        count: u64,
    },
    /// The token is not that of a current grant of this session, so nothing was done.
    NotHolder {
        /// Token of the present (first) holder; 0 for none.
        current: Token,
    },
    /// The request was cancelled.
    Cancelled {
        /// True if the request had been granted; the grant was released.
        was_granted: bool,
    },
    /// The clock was moved.
    Ticked,
    /// The operation was refused and nothing was done.
    Refused(Refusal),
    /// The holders were asked to give the lock back.
    Revoking {
        /// Number of holders that were asked.
        count: u64,
    },
    /// The grant has the new metadata.
    Annotated,
    /// Answer to `TakeOver`: the new session.
    TakenOver {
        /// Number of the session.
        id: SessionId,
        /// Time that the session lives from now without a renewal, ms.
        remaining_ms: u64,
        /// Largest token of the grants that came from the old session. The new session's later
        /// grants have larger tokens.
        upto: Token,
    },
    /// No session with the name given to `HandOver` waits for this lock alone, so nothing was
    /// done.
    NoSuccessor,
    /// The outcome of a component's operation.
    Component(ComponentOutcome),
}

impl Outcome {
    /// Returns the outcome without the token of a lock's present holder.
    pub(crate) fn without_holder(self) -> Outcome {
        match self {
            Outcome::NotHolder { .. } => Outcome::NotHolder { current: Token(0) },
            Outcome::Component(ComponentOutcome::Offices(PromiseOutcome::NotGranter {
                ..
            })) => Outcome::Component(ComponentOutcome::Offices(PromiseOutcome::NotGranter {
                current: Token(0),
            })),
            other => other,
        }
    }
}
