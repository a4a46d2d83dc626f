//! Raft replication of the ledger, built on openraft.
//!
//! [`Consensus`] is one cluster member. Any member accepts operations through
//! [`Consensus::submit`], and acknowledges them once a quorum has persisted them. Every member
//! reports the ledger's events to its [`ConsensusObserver`].
//!
//! openraft's types and serialization are private to this module. They appear in no other module,
//! file format or network message.

mod addresses;
mod admission;
mod calls;
mod change;
mod change_tracker;
mod commit_demand;
mod core;
mod discovery;
mod disk_space;
mod early_releases;
mod election;
mod encoding;
mod errors;
mod fast_failover;
mod health;
mod journal;
mod levels;
mod links;
mod log;
mod members;
#[cfg(test)]
mod memory_log;
mod metrics;
mod node;
mod options;
mod peer_client;
mod peer_network;
mod peer_transport;
mod proposer;
mod queue;
mod recovery;
mod relay;
mod roster;
mod runtime;
mod seeds;
mod serve;
#[cfg(test)]
#[allow(clippy::panic)]
mod simulated;
#[cfg(test)]
mod simulated_watch;
mod snapshot;
mod snapshot_file;
mod stamper;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;
mod vote_timeout;
mod wire;

#[cfg(any(test, tenure_fuzz))]
pub(crate) use snapshot_file::sample_snapshot_file;
#[cfg(any(test, tenure_fuzz))]
pub(crate) use wire::{encode_join_request, failure, fuzz_message, sample_messages};

#[cfg(test)]
pub(crate) use change::{is_command, sample_commands};
#[cfg(test)]
pub(crate) use log::inspection::{
    LogView, ObservedDisk, ObservedEntry, ObservedMember, ObservedPosition, ObservedVote,
};
#[cfg(test)]
pub(crate) use simulated::MachineObserver;
#[cfg(test)]
pub(crate) use tests::recovery::survivor_of_three;

pub use calls::MemberResponse;
pub use disk_space::DiskSpace;
pub(crate) use errors::{error_for_peers, undecodable};
pub use metrics::{ProposalCounts, RaftMetrics};
pub use node::{Consensus, ConsensusHandle, ConsensusParts, ConsensusStatus, MemberStatus};
pub use options::{ConsensusOptions, ElectionTiming};
#[cfg(any(test, tenure_fuzz))]
pub(crate) use peer_network::MESSAGE;
pub use peer_network::{LocalIdentity, NodeAddresses, PeerNetwork};
#[cfg(test)]
pub(crate) use peer_transport::{ExitProbeFuture, PeerResponseFuture, ResolveFuture};
pub(crate) use peer_transport::{PeerTransport, Unconnected};
pub use queue::QueueBounds;
pub use recovery::{Survivor, SurvivorStatus};
pub use roster::token_digest;
pub(crate) use runtime::now;
pub use serve::PeerServer;
pub use snapshot_file::{SnapshotFile, SnapshotStatus};
pub use state_machine::ConsensusObserver;
pub(crate) use types::MemberIdentity;
#[cfg(test)]
pub(crate) use wire::{MessageLane, is_message};
