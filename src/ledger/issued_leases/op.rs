//! Operations and queries for granter-issued leases.
//!
//! An external controller chooses each lease's holder. The controller's granter records the lease
//! in the ledger before the lease is sent. Only the granter that holds the *granter's lock* may
//! record leases. The parent module describes the protocol.

use crate::base::codec::{Decode, Encode};
use crate::base::{Key, Token};

/// A lock that the requesting session must hold for an operation to be accepted: the granter's
/// lock, a replica group's lock, or the lock that elects the shard rebalancer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RequiredLock {
    /// The lock.
    pub key: Key,
    /// The fencing token of the session's grant.
    pub token: Token,
}

/// A granter's operation on a lease.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IssuedLeaseOp {
    /// Assigns the lease to a new holder. Rejected while the previous holder may still act.
    Promote {
        /// The granter's lock.
        by: RequiredLock,
        /// The lease name.
        lease_key: Key,
        /// The new holder's name.
        holder: String,
        /// The new holder's epoch; 0 selects the last epoch plus one. After a forced recovery, 0
        /// also skips the epochs that lost log entries may have used.
        epoch: u64,
    },
    /// Extends the lease, allowing the holder to act for one TTL from now.
    Extend {
        /// The granter's lock.
        by: RequiredLock,
        /// The lease name.
        lease_key: Key,
        /// The holder's epoch.
        epoch: u64,
        /// The lease TTL as measured by the holder's clock, in ms.
        ttl_ms: u32,
    },
    /// Records that the holder has stepped down.
    Acknowledge {
        /// The granter's lock.
        by: RequiredLock,
        /// The lease name.
        lease_key: Key,
        /// The holder's epoch.
        epoch: u64,
    },
}

/// The outcome of an [`IssuedLeaseOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IssuedLeaseOutcome {
    /// The lease has a new holder.
    Promoted {
        /// The new holder's epoch.
        epoch: u64,
    },
    /// The lease was extended.
    Extended {
        /// Upper bound on the holder's remaining lease time, in ms. It includes the margin for
        /// clock drift, so it is longer than the TTL that the holder may use.
        remaining_ms: u64,
    },
    /// The holder was recorded as having stepped down and may no longer act.
    Acknowledged,
    /// The previous holder's lease may still be valid. Nothing was changed.
    TooEarly {
        /// Upper bound on the previous holder's remaining lease time, in ms.
        remaining_ms: u64,
        /// The previous holder's epoch.
        epoch: u64,
    },
    /// The caller does not hold the granter's lock. Nothing was changed.
    NotGranter {
        /// The current token of the granter's lock; 0 if the lock is free.
        current: Token,
    },
    /// The epoch is stale, and nothing was changed. `Promote` requires an epoch above the current
    /// one. `Extend` and `Acknowledge` require the current epoch. `Extend` also fails if the holder
    /// has stepped down, or was promoted before the last forced recovery.
    Stale {
        /// The current epoch; 0 if the lease has never had a holder.
        epoch: u64,
    },
}

/// Lists granter-issued leases, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeaseQuery {
    /// The name prefix to match.
    pub prefix: Vec<u8>,
    /// Maximum number of leases.
    pub limit: u64,
}

/// A granter-issued lease in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeaseInfo {
    /// The lease name.
    pub lease_key: Key,
    /// The current holder's epoch.
    pub epoch: u64,
    /// The current holder's name.
    pub holder: String,
    /// Upper bound on the holder's remaining lease time, in ms.
    pub remaining_ms: u64,
    /// True if the holder has reported that it stepped down.
    pub acknowledged: bool,
    /// The token of the granter that promoted the holder.
    pub granter_token: Token,
}
