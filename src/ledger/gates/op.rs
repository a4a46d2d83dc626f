//! Operations and queries for gate campaigns and switchover commands.

use crate::base::codec::{Decode, Encode};
use crate::base::{Key, SessionId, Token};

/// An operation on gate campaigns or switchover commands.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateOp {
    /// Registers a gate of the requesting session as a candidate for a lease. The registration
    /// lasts until [`GateOp::Deregister`], or until the session terminates.
    Campaign {
        /// The lease's key.
        lease_key: Key,
        /// The gate name.
        gate: String,
    },
    /// Issues a switchover command to the lease holder. Does not require a session.
    Switchover {
        /// The lease's key.
        lease_key: Key,
        /// The successor's name; empty selects the next candidate.
        to: String,
        /// The timeout for the switchover, in ms.
        timeout_ms: u32,
        /// Random value chosen by the caller, which makes the operation idempotent.
        nonce: u128,
    },
    /// Accepts a switchover command. Rejected after the command's deadline.
    Accept {
        /// The lease's key.
        lease_key: Key,
        /// The command ID.
        command_id: u64,
    },
    /// Reports the result of an accepted switchover command.
    Report {
        /// The lease's key.
        lease_key: Key,
        /// The command ID.
        command_id: u64,
        /// The result.
        result: SwitchoverResult,
    },
    /// Stores a lease's handover record, which outlives the grant and the session.
    SetRecord {
        /// The lease's key.
        lease_key: Key,
        /// The token of the requesting session's grant.
        token: Token,
        /// Sequence number of this update among those with the same token. A delayed duplicate of
        /// an earlier update is ignored. A deletion is protected from delayed updates only while
        /// the session is registered with [`GateOp::Campaign`].
        sequence: u64,
        /// The record. An empty record deletes the stored record.
        record: Vec<u8>,
    },
    /// Removes the requesting session's registration for a lease.
    Deregister {
        /// The lease's key.
        lease_key: Key,
    },
}

/// The result of a switchover command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SwitchoverResult {
    /// The lease has a new holder.
    HandedOver {
        /// The new holder's name.
        to: String,
        /// Time from the start of the drain until the new holder had the lease, in microseconds.
        downtime_us: u64,
    },
    /// The switchover failed for the given reason.
    Failed(String),
}

/// The outcome of a [`GateOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateOutcome {
    /// The operation succeeded.
    Done,
    /// The switchover command was issued.
    Issued {
        /// The command ID.
        command_id: u64,
    },
    /// The holder may execute the command.
    Accepted {
        /// Time until the command's deadline, in ms.
        remaining_ms: u64,
    },
    /// The operation was rejected. Nothing was changed.
    Rejected(GateRejection),
}

/// Why a [`GateOp`] was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateRejection {
    /// No gate holds the lease.
    NoGate,
    /// Another switchover of this lease is in progress.
    InProgress,
    /// The command has expired, finished or been replaced, or is addressed to another session.
    StaleCommand,
    /// The session does not hold the lease under this token.
    NotHolder,
}

/// A query of gate leases or switchover commands.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQuery {
    /// Gate leases, sorted by key.
    Leases {
        /// The lease key or gate name to match; empty matches all.
        name: Vec<u8>,
        /// Pagination cursor: only keys after this one are returned.
        after: Option<Key>,
        /// Maximum number of leases.
        limit: u64,
    },
    /// The latest switchover command for a lease.
    Command(Key),
    /// The unexpired commands that a session has not yet accepted.
    CommandsFor(SessionId),
    /// A lease's handover record.
    Record(Key),
}

/// The result of a [`GateQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateQueryResult {
    /// Lease keys, each with the name of one gate that campaigns for it.
    Leases(Vec<(Key, String)>),
    /// Switchover commands.
    Commands(Vec<SwitchoverCommand>),
    /// A handover record; empty if there is none.
    Record(Vec<u8>),
}

/// A switchover command in a query result.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SwitchoverCommand {
    /// The lease's key.
    pub lease_key: Key,
    /// The command ID.
    pub id: u64,
    /// The successor's name; empty selects the next candidate.
    pub to: String,
    /// The token of the grant to hand over.
    pub token: Token,
    /// Time until the command's deadline, in ms.
    pub remaining_ms: u64,
    /// Whether the holder has accepted the command.
    pub is_accepted: bool,
    /// The result; `None` until the command finishes.
    pub result: Option<SwitchoverResult>,
}
