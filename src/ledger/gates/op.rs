//! Operations and queries for gate campaigns and handover records.

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Key, Token};

/// An operation on gate campaigns or handover records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateOp {
    /// Registers a gate of the requesting session as a candidate for a lease. The registration
    /// lasts until [`GateOp::Deregister`], or until the session terminates.
    #[n(0)]
    Campaign {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
        /// The gate name.
        #[n(1)]
        gate: String,
    },
    /// Stores a lease's handover record, which outlives the grant and the session.
    #[n(1)]
    SetRecord {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
        /// The token of the requesting session's grant.
        #[n(1)]
        token: Token,
        /// Sequence number of this update among those with the same token. A delayed duplicate of
        /// an earlier update is ignored. A deletion is protected from delayed updates only while
        /// the session is registered with [`GateOp::Campaign`].
        #[n(2)]
        sequence: u64,
        /// The record. An empty record deletes the stored record.
        #[cbor(n(3), with = "tagged::bytes")]
        record: Vec<u8>,
    },
    /// Removes the requesting session's registration for a lease.
    #[n(2)]
    Deregister {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
    },
}

/// The outcome of a [`GateOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateOutcome {
    /// The operation succeeded.
    #[n(0)]
    Done,
    /// The session does not hold the lease under this token. Nothing was changed.
    #[n(1)]
    NotHolder,
}

/// A query of gate leases or handover records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQuery {
    /// Gate leases, sorted by key.
    #[n(0)]
    Leases {
        /// Pagination cursor: only keys after this one are returned.
        #[n(0)]
        after: Option<Key>,
        /// Maximum number of leases. A page has at most [`super::super::PAGE_ROWS`].
        #[n(1)]
        limit: u64,
    },
    /// A lease's handover record.
    #[n(1)]
    Record(#[n(0)] Key),
}

/// The result of a [`GateQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQueryResult {
    /// Lease keys, each with the name of one gate that campaigns for it.
    #[n(0)]
    Leases(#[n(0)] Vec<CampaignedLease>),
    /// A handover record; empty if there is none.
    #[n(1)]
    Record(#[cbor(n(0), with = "tagged::bytes")] Vec<u8>),
}

/// A lease for which a gate campaigns.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CampaignedLease {
    /// The lease key.
    #[n(0)]
    pub lease_key: Key,
    /// The name of the gate.
    #[n(1)]
    pub gate: String,
}
