//! [`PeerTransport`]: a member's interface to the network.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::wire::MessageLane;
use crate::base::{Error, FeatureLevel, Result, Status};

/// Resolves to a peer's encoded response.
pub type PeerResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes>> + Send>>;

/// Resolves to whether a peer's process has exited.
pub type ExitProbeFuture = Pin<Box<dyn Future<Output = bool> + Send>>;

/// Resolves to the addresses of a DNS name.
pub type ResolveFuture = Pin<Box<dyn Future<Output = Result<Vec<String>>> + Send>>;

/// Transport for requests to other nodes.
pub trait PeerTransport: Send + Sync {
    /// Sends a request to the node at `address`, and waits up to `timeout` for the response. The
    /// node must be named `name`, unless `name` is empty.
    ///
    /// A *lane* is a class of traffic with its own connection. Requests to the same node on the
    /// same lane arrive in order, unless one of them fails. An error with
    /// [`crate::base::Status::Io`] guarantees that the request was not sent.
    fn call(
        &self,
        name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        timeout: Duration,
    ) -> PeerResponseFuture;

    /// Returns the addresses of all DNS records of `address`.
    fn resolve(&self, address: &str) -> ResolveFuture {
        Box::pin(std::future::ready(Ok(vec![address.to_owned()])))
    }

    /// Resolves a member's address ahead of the first call, which may come when DNS is down.
    fn prepare(&self, name: &str, address: &str) {
        let _ = (name, address);
    }

    /// Stops connecting to every destination whose name and address do not satisfy `is_needed`.
    /// Requests in flight are unaffected.
    fn retain(&self, is_needed: &dyn Fn(&str, &str) -> bool) {
        let _ = is_needed;
    }

    /// Returns the feature level of each connected node, by name.
    fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        BTreeMap::new()
    }

    /// Returns the underlying network endpoint, if there is one.
    fn endpoint(&self) -> Option<crate::net::Net> {
        None
    }

    /// Returns false if no connection to the member is open.
    fn is_connected(&self, name: &str) -> bool {
        let _ = name;
        true
    }

    /// Returns whether the member's process appears to have exited: no connection to it is open,
    /// and new connections are refused.
    fn has_exited(&self, name: &str, address: &str) -> ExitProbeFuture {
        let _ = (name, address);
        Box::pin(std::future::ready(false))
    }

    /// Called once the cluster incarnation is known. `retired` contains the IDs that peers may no
    /// longer present: the incarnations from before each recovery from quorum loss, and the disk
    /// IDs of removed members.
    fn bootstrapped(&self, incarnation: u128, retired: &BTreeSet<u128>) {
        let _ = (incarnation, retired);
    }
}

/// The transport of a standalone node: every request fails.
pub struct Unconnected;

impl PeerTransport for Unconnected {
    fn call(
        &self,
        _: &str,
        _: &str,
        _: MessageLane,
        _: Vec<u8>,
        _: Duration,
    ) -> PeerResponseFuture {
        let error = Error::new(Status::Io, "a standalone node has no network");
        Box::pin(std::future::ready(Err(error)))
    }
}
