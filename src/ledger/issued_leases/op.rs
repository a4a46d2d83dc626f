//! Operations and queries for granter-issued leases.
//!
//! An external controller chooses each lease's holder. The controller's granter records the lease
//! in the ledger before the lease is sent. Only the granter that holds the *granter's lock* may
//! record leases. The parent module describes the protocol.

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Key, Token};

/// A lock that the requesting session must hold for an operation to be accepted: the granter's
/// lock, a replica group's lock, or the lock that elects the shard rebalancer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RequiredLock {
    /// The lock.
    #[n(0)]
    pub key: Key,
    /// The fencing token of the session's grant.
    #[n(1)]
    pub token: Token,
}

/// A granter's operation on a lease.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IssuedLeaseOp {
    /// Assigns the lease to a new holder. Rejected while the previous holder may still act.
    #[n(0)]
    Promote {
        /// The granter's lock.
        #[n(0)]
        by: RequiredLock,
        /// The lease name.
        #[n(1)]
        lease_key: Key,
        /// The new holder's name.
        #[n(2)]
        holder: String,
        /// The new holder's epoch; 0 selects the last epoch plus one. After a forced recovery, 0
        /// also skips the epochs that lost log entries may have used.
        #[n(3)]
        epoch: u64,
    },
    /// Extends the lease, allowing the holder to act for one TTL from now.
    #[n(1)]
    Extend {
        /// The granter's lock.
        #[n(0)]
        by: RequiredLock,
        /// The lease name.
        #[n(1)]
        lease_key: Key,
        /// The holder's epoch.
        #[n(2)]
        epoch: u64,
        /// The lease TTL as measured by the holder's clock, in ms.
        #[n(3)]
        ttl_ms: u32,
    },
    /// Records that the holder has stepped down.
    #[n(2)]
    Acknowledge {
        /// The granter's lock.
        #[n(0)]
        by: RequiredLock,
        /// The lease name.
        #[n(1)]
        lease_key: Key,
        /// The holder's epoch.
        #[n(2)]
        epoch: u64,
    },
}

/// The outcome of an [`IssuedLeaseOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IssuedLeaseOutcome {
    /// The lease has a new holder.
    #[n(0)]
    Promoted {
        /// The new holder's epoch.
        #[n(0)]
        epoch: u64,
    },
    /// The lease was extended.
    #[n(1)]
    Extended {
        /// Upper bound on the holder's remaining lease time, in ms. It includes the margin for
        /// clock drift, so it is longer than the TTL that the holder may use.
        #[n(0)]
        remaining_ms: u64,
    },
    /// The holder was recorded as having stepped down and may no longer act.
    #[n(2)]
    Acknowledged,
    /// The previous holder's lease may still be valid. Nothing was changed.
    #[n(3)]
    TooEarly {
        /// Upper bound on the previous holder's remaining lease time, in ms.
        #[n(0)]
        remaining_ms: u64,
        /// The previous holder's epoch.
        #[n(1)]
        epoch: u64,
    },
    /// The caller does not hold the granter's lock. Nothing was changed.
    #[n(4)]
    NotGranter {
        /// The current token of the granter's lock; 0 if the lock is free.
        #[n(0)]
        current: Token,
    },
    /// The epoch is stale, and nothing was changed. `Promote` requires an epoch above the current
    /// one. `Extend` and `Acknowledge` require the current epoch. `Extend` also fails if the holder
    /// has stepped down, or was promoted before the last forced recovery.
    #[n(5)]
    Stale {
        /// The current epoch; 0 if the lease has never had a holder.
        #[n(0)]
        epoch: u64,
    },
}

/// Lists granter-issued leases, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeaseQuery {
    /// The name prefix to match.
    #[cbor(n(0), with = "tagged::bytes")]
    pub prefix: Vec<u8>,
    /// Maximum number of leases. A page has at most [`super::super::PAGE_ROWS`].
    #[n(1)]
    pub limit: u64,
    /// Pagination cursor: only names after this one are returned.
    #[n(2)]
    pub after: Option<Key>,
}

/// The result of [`IssuedLeaseQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeasePage {
    /// The matching leases, sorted by key.
    #[n(0)]
    pub leases: Vec<IssuedLeaseInfo>,
}

/// A granter-issued lease in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeaseInfo {
    /// The lease name.
    #[n(0)]
    pub lease_key: Key,
    /// The current holder's epoch.
    #[n(1)]
    pub epoch: u64,
    /// The current holder's name.
    #[n(2)]
    pub holder: String,
    /// Upper bound on the holder's remaining lease time, in ms.
    #[n(3)]
    pub remaining_ms: u64,
    /// True if the holder has reported that it stepped down.
    #[n(4)]
    pub acknowledged: bool,
    /// The token of the granter that promoted the holder.
    #[n(5)]
    pub granter_token: Token,
}
