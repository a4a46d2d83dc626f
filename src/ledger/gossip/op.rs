//! Operations, outcomes and query results of the gossip component.

use super::keys::{GossipKeyOp, GossipKeys, GossipSecret};
use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};

/// An operation on the participants or the keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOp {
    /// Lists the requesting session under its name, until the session ends.
    Join {
        /// The participant's UDP address, `host:port`.
        address: String,
        /// Becomes the next key if a rotation is due.
        secret: GossipSecret,
    },
    /// Changes the keys.
    Keys(GossipKeyOp),
}

/// The reason why an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipRefusal {
    /// The maximum number of participants or keys is reached.
    Full,
    /// No key has this ID.
    NoKey,
    /// The key is the one that seals outgoing datagrams.
    KeyInUse,
}

/// The outcome of a [`GossipOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOutcome {
    /// The session is listed.
    Joined,
    /// The key with this ID was changed.
    Key(u32),
    /// Nothing was changed.
    Refused(GossipRefusal),
}

/// Whether a session takes part in gossip.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ParticipantStatus {
    /// It takes part, at this address.
    Listed(String),
    /// It was closed or taken over.
    Closed,
    /// It has expired.
    Expired,
}

/// A participant, or the record of its departure.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipRow {
    /// The name of the session.
    pub name: String,
    /// The session.
    pub session: SessionId,
    /// Its status.
    pub status: ParticipantStatus,
}

/// The rows after the revision that a query names, and the current keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipPage {
    /// The current revision.
    pub rev: u64,
    /// Departures up to this revision were discarded. An older copy must be read again from 0.
    pub floor: u64,
    /// The ledger's clock, ms.
    pub clock_ms: u64,
    /// The current keys.
    pub keys: GossipKeys,
    /// The rows, oldest first.
    pub rows: Vec<GossipRow>,
    /// The revision after which the next page starts; `None` on the last page.
    pub next: Option<u64>,
}
