//! The reasons for which the ledger rejects an operation.

use super::acl::Resource;
use crate::base::codec::{Decode, Encode};
use crate::base::{Error, Status};

/// Identifies a ledger limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LimitKind {
    /// The total number of grants and waiters.
    Locks,
    /// The number of sessions.
    Sessions,
    /// The length of a key's wait queue.
    WaitersPerKey,
    /// The size of a grant's metadata, in bytes.
    MetadataBytes,
    /// The number of keys in one request.
    KeysPerRequest,
    /// One of three counts: the leases that granters have issued, the gates that are registered as
    /// candidates for a lease, or the handover records.
    Leases,
    /// The number of locks that one session takeover transfers.
    LocksPerTakeOver,
    /// The number of periodic jobs for which a tick has been claimed.
    Jobs,
    /// The number of holders of a shared lock or a semaphore.
    HoldersPerKey,
    /// The number of leases for which one session campaigns.
    CampaignsPerSession,
}

/// Why a request is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum InvalidField {
    /// The TTL is out of range.
    Ttl,
    /// The lock-delay is out of range.
    LockDelay,
    /// The number of semaphore units is 0 or exceeds the limit, or the limit is too large.
    Units,
    /// The semaphore is in use with a different limit.
    SemaphoreLimit,
    /// The key list is empty, has duplicates, or includes a lock that is not granted in arrival
    /// order, such as the lock of a replica group's primary.
    Keys,
    /// The session or holder name is empty or exceeds the maximum length of a node ID.
    Name,
    /// The revocation reason is too long.
    Reason,
    /// The revocation grace period is out of range.
    ForceAfter,
    /// The old and new sessions have the same secret.
    Secret,
    /// The lock to be handed over is not exclusive.
    Exclusive,
}

/// Why an operation was rejected. A rejected operation has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Rejection {
    /// The session has terminated or never existed.
    NoSession,
    /// A limit was reached.
    Limit {
        /// Which limit was reached.
        kind: LimitKind,
        /// The value of the limit.
        max: u64,
    },
    /// The request is invalid.
    Invalid(InvalidField),
    /// The request was cancelled before it arrived.
    Cancelled,
    /// The session no longer caches the outcome for this sequence number. The original request may
    /// or may not have been applied.
    OutcomeEvicted,
    /// The operation would exceed the client's quota.
    Quota {
        /// The resource.
        resource: Resource,
        /// How much of the resource the client is using.
        used: u64,
    },
    /// The session cannot be renewed until the ledger has removed its expired grants.
    ExpiryPending,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        match rejection {
            Rejection::NoSession => {
                Error::new(Status::Expired, "the session has expired or was closed")
            }
            Rejection::Limit { kind, max } => {
                let name = match kind {
                    LimitKind::Locks => "max_locks",
                    LimitKind::Sessions => "max_sessions",
                    LimitKind::WaitersPerKey => "max_waiters_per_key",
                    LimitKind::MetadataBytes => "metadata bytes",
                    LimitKind::KeysPerRequest => "keys per request",
                    LimitKind::Leases => "leases",
                    LimitKind::LocksPerTakeOver => "locks per session takeover",
                    LimitKind::Jobs => "jobs",
                    LimitKind::HoldersPerKey => "holders per lock",
                    LimitKind::CampaignsPerSession => "gates per session",
                };
                let status = match kind {
                    LimitKind::MetadataBytes | LimitKind::KeysPerRequest => Status::InvalidArgument,
                    _ => Status::Limit,
                };
                let remedy = match kind {
                    LimitKind::Locks | LimitKind::Sessions | LimitKind::WaitersPerKey => {
                        "; in a cluster, `tenure member raise-limit` raises it"
                    }
                    _ => "",
                };
                Error::new(status, format!("{name}: limit of {max} reached{remedy}"))
            }
            Rejection::Invalid(field) => Error::new(
                Status::InvalidArgument,
                match field {
                    InvalidField::Ttl => "ttl: must be between the minimum and maximum TTL",
                    InvalidField::LockDelay => "lock_delay: must not exceed the maximum TTL",
                    InvalidField::Units => {
                        "units: must be between 1 and the semaphore's `limit`, and `limit` must \
                         not exceed 16777215"
                    }
                    InvalidField::SemaphoreLimit => {
                        "limit: the semaphore is in use with a different limit"
                    }
                    InvalidField::Keys => {
                        "keys: must be non-empty, must not contain duplicates, and must not \
                         include the lock of a replica group"
                    }
                    InvalidField::Name => "name: must be 1 to 64 bytes",
                    InvalidField::Reason => "reason: exceeds the limit of 256 bytes",
                    InvalidField::ForceAfter => "force_after: must not exceed the maximum TTL",
                    InvalidField::Secret => "secret: must differ from the old session's secret",
                    InvalidField::Exclusive => "key: only an exclusive lock can be handed over",
                },
            ),
            Rejection::Quota { resource, .. } => {
                Error::new(Status::Limit, format!("{}: quota exceeded", resource.as_str()))
            }
            Rejection::Cancelled => Error::from(Status::Cancelled),
            Rejection::ExpiryPending => Error::new(
                Status::Unavailable,
                "cannot renew the session: the ledger is still removing its expired locks; retry",
            ),
            Rejection::OutcomeEvicted => {
                let text = "outcome unknown: the retry arrived after the result was discarded";
                Error::new(Status::Unavailable, text)
            }
        }
    }
}
