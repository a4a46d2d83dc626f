//! Operations, outcomes and query results of the gossip component.

use super::keys::{GossipKeyOp, GossipKeys, GossipSecret};
use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};

/// An operation on the participants or the keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOp {
    /// Registers the requesting session as a gossip participant, under the session's name. The
    /// registration lasts until the session terminates.
    Join {
        /// The participant's UDP address, `host:port`.
        address: String,
        /// Key material for the next key, used only if a rotation is due.
        secret: GossipSecret,
    },
    /// Changes the keys.
    Keys(GossipKeyOp),
}

/// Why an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOpRejection {
    /// The maximum number of participants or keys is reached.
    Full,
    /// No key has this ID.
    NoKey,
    /// The active key cannot be removed.
    KeyInUse,
}

/// The outcome of a [`GossipOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOutcome {
    /// The session is registered as a participant.
    Joined,
    /// The key with this ID was changed.
    Key(u32),
    /// Nothing was changed.
    Rejected(GossipOpRejection),
}

/// Whether a session participates in gossip.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ParticipantStatus {
    /// The session participates at this address.
    Listed(String),
    /// The session was closed, or a new session took it over.
    Closed,
    /// The session expired.
    Expired,
}

/// A participant, or the tombstone of a departed one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipRow {
    /// The session name.
    pub name: String,
    /// The session.
    pub session: SessionId,
    /// The participant's status.
    pub status: ParticipantStatus,
}

/// The rows after the requested revision, and the current keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipPage {
    /// The current revision.
    pub rev: u64,
    /// Tombstones up to this revision have been discarded. A reader that last read an older
    /// revision may have missed a departure, and must reload from revision 0.
    pub floor: u64,
    /// The ledger time, in ms.
    pub clock_ms: u64,
    /// The current keys.
    pub keys: GossipKeys,
    /// The rows, oldest first.
    pub rows: Vec<GossipRow>,
    /// The revision after which the next page starts; `None` on the last page.
    pub next: Option<u64>,
}
