//! Operations, outcomes and query results of the gossip component.

use super::keys::{GossipKeyOp, GossipKeys, GossipSecret};
use crate::base::SessionId;
use crate::base::tagged::{Decode, Encode};

/// An operation on the participants or the keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOp {
    /// Registers the requesting session as a gossip participant, under the session's name. The
    /// registration lasts until the session terminates.
    #[n(0)]
    Join {
        /// The participant's UDP address, `host:port`.
        #[n(0)]
        address: String,
        /// Key material for the next key, used only if a rotation is due.
        #[n(1)]
        secret: GossipSecret,
    },
    /// Changes the keys.
    #[n(1)]
    Keys(#[n(0)] GossipKeyOp),
}

/// Why an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOpRejection {
    /// The maximum number of participants or keys is reached.
    #[n(0)]
    Full,
    /// No key has this ID.
    #[n(1)]
    NoKey,
    /// The active key cannot be removed.
    #[n(2)]
    KeyInUse,
}

/// The outcome of a [`GossipOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipOutcome {
    /// The session is registered as a participant.
    #[n(0)]
    Joined,
    /// The key with this ID was changed.
    #[n(1)]
    Key(#[n(0)] u32),
    /// Nothing was changed.
    #[n(2)]
    Rejected(#[n(0)] GossipOpRejection),
}

/// Whether a session participates in gossip.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ParticipantStatus {
    /// The session participates at this address.
    #[n(0)]
    Listed(#[n(0)] String),
    /// The session was closed or superseded.
    #[n(1)]
    Closed,
    /// The session expired.
    #[n(2)]
    Expired,
}

/// A participant, or the tombstone of a departed one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipRow {
    /// The session name.
    #[n(0)]
    pub name: String,
    /// The session.
    #[n(1)]
    pub session: SessionId,
    /// The participant's status.
    #[n(2)]
    pub status: ParticipantStatus,
}

/// Requests a [`GossipPage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipQuery {
    /// Only rows that changed after this revision are returned.
    #[n(0)]
    pub after: u64,
}

/// The rows after the requested revision, and the current keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipPage {
    /// The current revision.
    #[n(0)]
    pub rev: u64,
    /// Tombstones up to this revision have been discarded. A reader that last read an older
    /// revision may have missed a departure, and must reload from revision 0.
    #[n(1)]
    pub floor: u64,
    /// The ledger time, in ms.
    #[n(2)]
    pub clock_ms: u64,
    /// The current keys.
    #[n(3)]
    pub keys: GossipKeys,
    /// The rows, oldest first.
    #[n(4)]
    pub rows: Vec<GossipRow>,
    /// The revision after which the next page starts; `None` on the last page.
    #[n(5)]
    pub next: Option<u64>,
}
