//! The list of gossip participants, and the keys that protect their datagrams.
//!
//! Every participant caches the list. Rereading the whole list after each join would be too
//! expensive, so the list is stored as a compacted log: one row for each participant and one
//! tombstone for each recent departure, ordered by revision. A reader requests the rows after the
//! last revision that it has seen. The same query, from revision 0, pages through the whole list.

mod keys;
mod op;
mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

pub use keys::{GossipKey, GossipKeyOp, GossipKeys, GossipSecret};
pub use op::{
    GossipOp, GossipOpRejection, GossipOutcome, GossipPage, GossipQuery, GossipRow,
    ParticipantStatus,
};
#[cfg(test)]
pub(super) use state::GossipImage;
pub use state::GossipRegistry;

/// Maximum number of participants.
pub const GOSSIP_HOSTS_MAX: usize = 16_384;
/// Maximum number of keys.
pub const GOSSIP_KEYS_MAX: usize = 4;
/// Maximum length of a participant's address, in bytes.
pub const GOSSIP_ADDRESS_MAX: usize = 256;
/// The watch key for changes to participants and keys. A client needs the `lock` permission on this
/// key to join gossip.
pub const GOSSIP_WATCH_KEY: &[u8] = b"tenure/gossip";
