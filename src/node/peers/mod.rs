//! Gossip-based failure detection between the cluster's processes. Its results are only hints.

mod access;
mod directory;
mod service;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod service_test;
mod settings;

pub use self::access::NodePeer;
pub(super) use self::access::NodePeers;
#[cfg(test)]
pub(super) use self::directory::HostList;
pub use self::service::{PeerService, PeerSettings, PeerSubscriber};
pub(super) use self::settings::GossipSettings;
