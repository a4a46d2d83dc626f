//! Gossip-based failure detection between the cluster's processes. Its results are advisory: a
//! process that is reported dead may still be running and holding locks.

mod api;
mod directory;
mod service;
mod settings;
#[cfg(test)]
mod tests;

pub use self::api::NodePeer;
pub(crate) use self::api::NodePeers;
#[cfg(test)]
pub(crate) use self::directory::HostList;
pub use self::service::{GossipStatus, PeerService, PeerSettings, PeerSubscriber};
pub(super) use self::settings::GossipSettings;
