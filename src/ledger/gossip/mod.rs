//! The processes that take part in gossip, and the keys that seal their datagrams.
//!
//! Every participant keeps a copy of the list, so a join must not make all of them read it again.
//! The list is therefore stored as a compacted log: one row for each participant and one for each
//! recent departure, ordered by revision. A reader requests the rows after the last revision that
//! it has seen. The same query, from revision 0, pages through the whole list.

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod gossip_test;
mod keys;
mod op;
mod state;

pub use keys::{GossipKey, GossipKeyOp, GossipKeys, GossipSecret};
pub use op::{GossipOp, GossipOutcome, GossipPage, GossipRefusal, GossipRow, ParticipantStatus};
pub use state::GossipRegistry;

/// Maximum number of participants.
pub const GOSSIP_HOSTS_MAX: usize = 16_384;
/// Maximum number of keys.
pub const GOSSIP_KEYS_MAX: usize = 4;
/// Maximum length of a participant's address, bytes.
pub const GOSSIP_ADDRESS_MAX: usize = 256;
/// The key whose watches see every change. A client needs the `lock` permission on it to take part.
pub const GOSSIP_WATCHED: &[u8] = b"tenure/gossip";
