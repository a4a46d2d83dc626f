//! Requests between members: their format, and how they are sent, relayed and served.

pub(super) mod calls;
pub(super) mod links;
pub(super) mod peer_client;
pub(super) mod peer_network;
pub(super) mod peer_transport;
pub(super) mod relay;
pub(super) mod serve;
pub(super) mod wire;
