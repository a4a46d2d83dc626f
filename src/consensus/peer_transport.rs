//! [`PeerTransport`]: a member's interface to the network.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::wire::MessageLane;
use crate::base::{Error, FeatureLevel, Result, Status};

/// Future of another node's answer.
pub type PeerResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes>> + Send>>;

/// Future of the answer whether a member's process has ended.
pub type GoneFuture = Pin<Box<dyn Future<Output = bool> + Send>>;

/// Transport for requests to other nodes.
pub trait PeerTransport: Send + Sync {
    /// Sends a request to the node at `address`, and waits for the answer for at most
    /// `timeout`. The node must be called `name`, unless `name` is empty. Requests to one node
    /// in one lane arrive in the order in which they were made, unless one of them fails. The
    /// error [`crate::base::Status::Io`] means that the request was certainly not sent.
    fn call(
        &self,
        name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        timeout: Duration,
    ) -> PeerResponseFuture;

    /// Returns the address at which clients reach the member called `name`, if it differs from
    /// its address for members.
    fn client_address(&self, name: &str) -> Option<String> {
        let _ = name;
        None
    }

    /// Returns the feature level of each node that is connected now, by its name.
    fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        BTreeMap::new()
    }

    /// Returns whether the member's process has ended, as far as it shows from here: no connection
    /// to it is open, and its machine refuses new ones.
    fn is_gone(&self, name: &str, address: &str) -> GoneFuture {
        let _ = (name, address);
        Box::pin(std::future::ready(false))
    }

    /// Called when the cluster's lineage has become known: the number that distinguishes the
    /// cluster from others of the same name. `former` has the lineages from which the cluster was
    /// recovered, among other numbers.
    fn founded(&self, lineage: u128, former: &BTreeSet<u128>) {
        let _ = (lineage, former);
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
