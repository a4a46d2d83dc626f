//! Gossip-based failure detection between the cluster's processes. Its results are advisory: a
//! process that is reported dead may still be running and holding locks.

mod api;
mod directory;
mod service;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod service_test;
mod settings;

pub use self::api::NodePeer;
pub(super) use self::api::NodePeers;
#[cfg(test)]
pub(super) use self::directory::HostList;
pub use self::service::{PeerService, PeerSettings, PeerSubscriber};
pub(super) use self::settings::GossipSettings;
