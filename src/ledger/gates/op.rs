//! Operations and queries for gate campaigns and switchover commands.

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Key, SessionId, Token};

/// An operation on gate campaigns or switchover commands.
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
    /// Issues a switchover command to the lease holder. Does not require a session.
    #[n(1)]
    Switchover {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
        /// The successor's name; empty selects the next candidate.
        #[n(1)]
        to: String,
        /// The timeout for the switchover, in ms.
        #[n(2)]
        timeout_ms: u32,
        /// Random value chosen by the caller, which makes the operation idempotent.
        #[cbor(n(3), with = "tagged::adapted")]
        nonce: u128,
    },
    /// Accepts a switchover command. Rejected after the command's deadline.
    #[n(2)]
    Accept {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
        /// The command ID.
        #[n(1)]
        command_id: u64,
    },
    /// Reports the result of an accepted switchover command.
    #[n(3)]
    Report {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
        /// The command ID.
        #[n(1)]
        command_id: u64,
        /// The result.
        #[n(2)]
        result: SwitchoverResult,
    },
    /// Stores a lease's handover record, which outlives the grant and the session.
    #[n(4)]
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
    #[n(5)]
    Deregister {
        /// The lease's key.
        #[n(0)]
        lease_key: Key,
    },
}

/// The result of a switchover command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SwitchoverResult {
    /// The lease has a new holder.
    #[n(0)]
    HandedOver {
        /// The new holder's name.
        #[n(0)]
        to: String,
        /// Time from the start of the drain until the new holder had the lease, in microseconds.
        #[n(1)]
        downtime_us: u64,
    },
    /// The switchover failed for the given reason.
    #[n(1)]
    Failed(#[n(0)] String),
}

/// The outcome of a [`GateOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateOutcome {
    /// The operation succeeded.
    #[n(0)]
    Done,
    /// The switchover command was issued.
    #[n(1)]
    Issued {
        /// The command ID.
        #[n(0)]
        command_id: u64,
    },
    /// The holder may execute the command.
    #[n(2)]
    Accepted {
        /// Time until the command's deadline, in ms.
        #[n(0)]
        remaining_ms: u64,
    },
    /// The operation was rejected. Nothing was changed.
    #[n(3)]
    Rejected(#[n(0)] GateRejection),
}

/// Why a [`GateOp`] was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateRejection {
    /// No gate holds the lease.
    #[n(0)]
    NoGate,
    /// Another switchover of this lease is in progress.
    #[n(1)]
    InProgress,
    /// The command has expired, finished or been replaced, or is addressed to another session.
    #[n(2)]
    StaleCommand,
    /// The session does not hold the lease under this token.
    #[n(3)]
    NotHolder,
}

/// A query of gate leases or switchover commands.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQuery {
    /// Gate leases, sorted by key.
    #[n(0)]
    Leases {
        /// The lease key or gate name to match; empty matches all.
        #[cbor(n(0), with = "tagged::bytes")]
        name: Vec<u8>,
        /// Pagination cursor: only keys after this one are returned.
        #[n(1)]
        after: Option<Key>,
        /// Maximum number of leases.
        #[n(2)]
        limit: u64,
    },
    /// The latest switchover command for a lease.
    #[n(1)]
    Command(#[n(0)] Key),
    /// The unexpired commands that a session has not yet accepted.
    #[n(2)]
    CommandsFor(#[n(0)] SessionId),
    /// A lease's handover record.
    #[n(3)]
    Record(#[n(0)] Key),
}

/// The result of a [`GateQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQueryResult {
    /// Lease keys, each with the name of one gate that campaigns for it.
    #[n(0)]
    Leases(#[n(0)] Vec<CampaignedLease>),
    /// Switchover commands.
    #[n(1)]
    Commands(#[n(0)] Vec<SwitchoverCommand>),
    /// A handover record; empty if there is none.
    #[n(2)]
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

/// A switchover command in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SwitchoverCommand {
    /// The lease's key.
    #[n(0)]
    pub lease_key: Key,
    /// The command ID.
    #[n(1)]
    pub id: u64,
    /// The successor's name; empty selects the next candidate.
    #[n(2)]
    pub to: String,
    /// The token of the grant to hand over.
    #[n(3)]
    pub token: Token,
    /// Time until the command's deadline, in ms.
    #[n(4)]
    pub remaining_ms: u64,
    /// Whether the holder has accepted the command.
    #[n(5)]
    pub is_accepted: bool,
    /// The result; `None` until the command finishes.
    #[cbor(n(6), decode_with = "tagged::optional")]
    pub result: Option<SwitchoverResult>,
}
