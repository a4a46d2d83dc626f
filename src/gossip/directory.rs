//! The gossip directory: the participant list and keys stored in the ledger.

use std::fmt;

/// A gossip participant registered in the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedHost {
    /// The node's name.
    pub name: String,
    /// UDP address, as `host:port`.
    pub address: String,
    /// The process's session ID.
    pub session: u64,
}

/// How a registered participant's session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The participant closed the session.
    Closed,
    /// The session expired.
    Expired,
}

/// Keys that protect gossip datagrams.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRing {
    /// Keys accepted for incoming datagrams, with their IDs.
    pub keys: Vec<(u32, [u8; 32])>,
    /// ID of the key used for outgoing datagrams.
    pub in_use: u32,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<u32> = self.keys.iter().map(|(id, _)| *id).collect();
        f.debug_struct("KeyRing").field("ids", &ids).field("in_use", &self.in_use).finish()
    }
}

/// The authoritative list of gossip participants, read from the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Revision. Increases with every change to the participants or keys.
    pub rev: u64,
    /// Registered participants. Names are unique.
    pub hosts: Vec<ListedHost>,
    /// Participants no longer registered: name, session ID and how the session ended.
    pub departed: Vec<(String, u64, Departure)>,
    /// Datagram keys.
    pub keys: KeyRing,
}
