//! Gossip-based failure detection: SWIM with the Lifeguard extensions.
//!
//! # Problem
//! Every process wants to know which peers are reachable, but all-to-all heartbeats need a
//! quadratic number of messages, and timeouts alone cannot distinguish a slow peer from a dead one.
//!
//! # Algorithm
//! The ledger lists the participating processes ([`Directory`]); gossip only tracks liveness. In
//! each probe interval, a process pings one peer in shuffled round-robin order. If no ack arrives,
//! the process asks a few other peers to send the ping (*indirect probes*). If those probes fail
//! too, the process marks the peer as suspect and gossips the suspicion. The peer can refute the
//! suspicion by incrementing its incarnation number. Only the peer itself increments this number,
//! and an update with a higher incarnation overrides older updates about that peer. Without a
//! refutation, the peer is declared dead after the suspicion timeout.
//!
//! Lifeguard reduces false positives. A process probes less often when there are signs that it is
//! itself slow. The suspicion timeout starts long, and shrinks as other processes confirm the
//! suspicion. Every message to a suspected peer includes the suspicion, so the peer can refute it
//! quickly.
//!
//! # Why it is safe
//! The detector's output is only advisory: no lease or membership decision is based on it. Updates
//! merge by taking the maximum `(incarnation, state)`, so reordering and duplication do not affect
//! the result. Each session has its own incarnation range, so updates from before a restart are
//! ignored. Dead peers are still probed, so all processes agree again on the peers' states after a
//! partition heals.
//!
//! The [`Detector`] has no threads, clocks or I/O. It takes messages, the directory and the time,
//! and returns messages and state changes.
//!
//! Sources: Das, Gupta, Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group
//! Membership Protocol", DSN 2002; Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for
//! More Accurate Failure Detection", DSN-W 2018.
//!
//! | file | contents |
//! |---|---|
//! | `directory`, `peer` | public types |
//! | `detector` | inputs, outputs and timers |
//! | `probes` | direct and indirect probes |
//! | `updates` | merging gossip updates, suspicion and refutation |
//! | `listing` | applying directory changes |
//! | `table`, `broadcast_queue`, `suspicion` | peer table, queued updates and suspicion timeout |
//! | `message` | wire format |

mod broadcast_queue;
mod detector;
mod directory;
mod listing;
mod message;
mod peer;
mod probes;
mod suspicion;
mod table;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]
mod tests;
mod updates;

pub use detector::{
    Detector, DetectorOptions, GossipInput, GossipOutputs, GossipRejection, OutgoingGossip,
};
pub use directory::{Departure, Directory, KeyRing, ListedHost};
pub use listing::OwnListing;
pub use message::MESSAGE_MAX;
#[cfg(test)]
pub(crate) use message::sample_update;
#[cfg(any(test, tenure_fuzz))]
pub use message::{fuzz_message, sample_messages};
pub use peer::{PeerChange, PeerRecord, PeerState};
