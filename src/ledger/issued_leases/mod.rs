//! Granter-issued leases. This module records how long each lease holder may still act.
//!
//! The controller issues leases through a *granter*, which records them in the ledger. The
//! controller can fail over together with its granter, and its messages can be delayed. A new
//! granter must not promote a successor while a lease from an earlier granter may still be valid.
//!
//! The ledger acts as a write-ahead log for these leases:
//!
//! 1. The granter commits [`IssuedLeaseOp::Extend`] *before* the controller sends a lease. The
//!    ledger records the latest time at which the lease can expire, including a margin for clock
//!    drift.
//! 2. [`IssuedLeaseOp::Promote`] installs a new holder with a higher epoch. The ledger accepts the
//!    promotion only after the recorded expiry has passed, or after [`IssuedLeaseOp::Acknowledge`]
//!    has confirmed that the previous holder has stopped.
//! 3. Every operation names the lock that elects the active granter, and carries that lock's
//!    fencing token. A granter that has lost the lock cannot record anything further, but its
//!    earlier records remain valid.
//!
//! Every lease that was sent is covered by a record. Two holders therefore never act at the same
//! time, regardless of which granter issued a lease or the order in which messages arrive.

mod op;
mod state;

pub use op::{
    IssuedLeaseInfo, IssuedLeaseOp, IssuedLeaseOutcome, IssuedLeasePage, IssuedLeaseQuery,
    RequiredLock,
};
#[cfg(test)]
pub(super) use state::IssuedLeaseImage;
pub use state::IssuedLeases;
pub(super) use state::LEASES_MAX;
