//! Refusals of operations.

use crate::base::codec::{Decode, Encode};
use crate::base::{Error, Status};

/// A limit of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LimitKind {
    /// Grants and waits, together.
    Locks,
    /// Sessions.
    Sessions,
    /// Waiters in the queue of one key.
    WaitersPerKey,
    /// Bytes of metadata of one grant.
    MetadataBytes,
    /// Keys in one request.
    KeysPerRequest,
    /// Offices whose holders have a promise.
    Offices,
    /// Locks that move to another session in one take-over.
    LocksPerTakeOver,
    /// Jobs whose ticks are claimed.
    Jobs,
}

/// Faults that make a request invalid, whatever the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RequestFault {
    /// The ttl is outside the ledger's bounds.
    Ttl,
    /// The lock-delay is outside the ledger's bounds.
    LockDelay,
    /// The request asks for no permits, or for more than the semaphore has.
    Permits,
    /// The semaphore is in use with another limit.
    PermitLimit,
    /// The request names no keys, or one key twice.
    Keys,
    /// Reentrancy was asked for with a lock that is not exclusive, or with several keys.
    Reentrant,
    /// The session's name is empty or longer than a node id.
    Name,
    /// The reason given is too long.
    Why,
    /// The time after which a lock is taken away is out of bounds.
    ForceAfter,
    /// The nonces of the old and the new session are the same.
    Nonce,
    /// The lock to be handed over is not exclusive.
    Exclusive,
}

/// A refusal of an operation, which has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Refusal {
    /// The session has ended or was never opened.
    NoSession,
    /// A limit is reached.
    Limit {
        /// Kind of the limit.
        kind: LimitKind,
        /// Its value.
        max: u64,
    },
    /// The request is not valid.
    Invalid(RequestFault),
    /// The request was cancelled before it arrived.
    Cancelled,
    /// The session has forgotten the answer to an operation with this number. The operation may
    /// have been applied.
    Forgotten,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::NoSession => Error::new(Status::Expired, "the session has ended"),
            Refusal::Limit { kind, max } => {
                let name = match kind {
                    LimitKind::Locks => "max_locks",
                    LimitKind::Sessions => "max_sessions",
                    LimitKind::WaitersPerKey => "max_waiters_per_key",
                    LimitKind::MetadataBytes => "metadata",
                    LimitKind::KeysPerRequest => "keys",
                    LimitKind::Offices => "offices",
                    LimitKind::LocksPerTakeOver => "locks of the session to be taken over",
                    LimitKind::Jobs => "jobs",
                };
                let status = match kind {
                    LimitKind::MetadataBytes | LimitKind::KeysPerRequest => Status::InvalidArgument,
                    _ => Status::Limit,
                };
                Error::new(status, format!("{name}: the limit of {max} is reached"))
            }
            Refusal::Invalid(fault) => Error::new(
                Status::InvalidArgument,
                match fault {
                    RequestFault::Ttl => "ttl: out of range",
                    RequestFault::LockDelay => "lock_delay: out of range",
                    RequestFault::Permits => "permits: not in 1..=limit",
                    RequestFault::PermitLimit => {
                        "permits: the semaphore is in use with another limit"
                    }
                    RequestFault::Keys => "keys: none, or one of them twice",
                    RequestFault::Reentrant => "reentrant: only for one exclusive lock",
                    RequestFault::Name => "name: not in 1..=64 bytes",
                    RequestFault::Why => "why: longer than 256 bytes",
                    RequestFault::ForceAfter => "force_after: out of range",
                    RequestFault::Nonce => "nonce: that of the session to be taken over",
                    RequestFault::Exclusive => "key: only an exclusive lock is handed over",
                },
            ),
            Refusal::Cancelled => Error::from(Status::Cancelled),
            Refusal::Forgotten => {
                let text = "outcome unknown: the retry arrived after the result was discarded";
                Error::new(Status::Unavailable, text)
            }
        }
    }
}
