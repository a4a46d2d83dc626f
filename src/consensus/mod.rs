//! Raft replication of the ledger, built on openraft.
//!
//! [`Consensus`] is one cluster member. Any member accepts operations through
//! [`Consensus::submit`], and acknowledges them once a quorum has persisted them. Every member
//! reports the ledger's events to its [`ConsensusObserver`].
//!
//! openraft's types and serialization are private to this module. They appear in no other module,
//! file format or network message.

mod audit;
mod change;
mod core;
mod election;
mod errors;
mod log;
mod members;
mod metrics;
mod migration;
mod node;
mod options;
mod proposals;
mod runtime;
mod state_machine;
mod steps;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transport;
mod types;

#[cfg(any(test, tenure_fuzz))]
pub(crate) use log::snapshot_file::sample_snapshot_file;
#[cfg(any(test, tenure_fuzz))]
pub(crate) use transport::wire::{encode_join_request, failure, fuzz_message, sample_messages};

#[cfg(test)]
pub(crate) use change::{is_command, sample_commands};
#[cfg(test)]
pub(crate) use log::testing::inspection::{
    LogView, ObservedDisk, ObservedEntry, ObservedMember, ObservedPosition, ObservedVote,
};
#[cfg(test)]
pub(crate) use testing::simulated::MachineObserver;
#[cfg(test)]
pub(crate) use tests::recovery::survivor_of_three;

pub(crate) use errors::{error_for_peers, undecodable};
pub use log::disk_space::DiskSpace;
pub use log::snapshot_file::{SnapshotFile, SnapshotStatus};
pub use members::recovery::{Survivor, SurvivorStatus};
pub use members::roster::token_digest;
pub use metrics::{ProposalCounts, RaftMetrics};
pub(crate) use migration::Migration;
pub use node::{Consensus, ConsensusHandle, ConsensusParts, ConsensusStatus, MemberStatus};
pub use options::{ConsensusOptions, ElectionTiming};
pub use proposals::batch::{ClientName, QuotaReservation};
pub use proposals::queue::QueueBounds;
pub(crate) use runtime::now;
pub use state_machine::ConsensusObserver;
pub(crate) use steps::SLICE;
pub use transport::calls::MemberResponse;
#[cfg(any(test, tenure_fuzz))]
pub(crate) use transport::peer_network::MESSAGE;
pub use transport::peer_network::{LocalIdentity, NodeAddresses, PeerNetwork};
#[cfg(test)]
pub(crate) use transport::peer_transport::{ExitProbeFuture, PeerResponseFuture, ResolveFuture};
pub(crate) use transport::peer_transport::{PeerTransport, Unconnected};
pub use transport::serve::PeerServer;
#[cfg(test)]
pub(crate) use transport::wire::{MessageLane, is_message};
pub use types::MEMBERS_MAX;
pub(crate) use types::MemberIdentity;
