//! The host-facing gossip API: the peer list, peer watches and status. A *peer* is another process
//! that takes part in gossip, and may be a cluster member or a client.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde::Serialize;

use super::directory::DirectoryMirror;
use super::service::{GossipStatus, PeerService, PeerSettings};
use super::settings::GossipSettings;
use crate::base::change_feed::{ChangeFeed, FeedItem, FeedReadyCallback};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::gossip::{ListedHost, PeerChange, PeerRecord, PeerState};
use crate::net::{Datagrams, UdpDatagrams};
use crate::node::Node;
use crate::node::session::Session;
use crate::node::watch::{Watch, WatchListener, WatchSource};

/// A gossip peer, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodePeer {
    /// Name of the peer's node.
    pub node: String,
    /// The peer's gossip address.
    pub address: String,
    /// State: `alive`, `suspect`, `dead` or `left`.
    pub state: &'static str,
    /// Number that orders the gossip reports about the peer: a report with a higher incarnation
    /// wins. The peer increases the number when it restarts, and when it refutes a report that it
    /// has failed.
    pub incarnation: u64,
    /// Time since this node learned of the current state, in ms.
    pub since_ms: u64,
    /// State of this node's circuit breaker for the peer: `closed`, or `open` while the peer is
    /// unreachable and requests to it fail immediately.
    pub breaker: &'static str,
}

impl PeerState {
    /// Returns the name used in [`NodePeer::state`].
    pub fn as_str(self) -> &'static str {
        match self {
            PeerState::Alive => "alive",
            PeerState::Suspect => "suspect",
            PeerState::Dead => "dead",
            PeerState::Left => "left",
        }
    }
}

impl FeedItem for PeerChange {
    type Subject = String;

    fn subject(&self) -> &String {
        &self.name
    }

    fn merge(&mut self, newer: PeerChange) {
        // Keep the original `old`, which is the last state that the watch's consumer received.
        *self = PeerChange { old: self.old, ..newer };
    }
}

/// The producer end of a *peer feed*, the queue of peer changes for one watch. The feed closes when
/// the gossip service drops this writer.
struct PeerFeedWriter(Arc<ChangeFeed<PeerChange>>);

impl Drop for PeerFeedWriter {
    fn drop(&mut self) {
        self.0.update(|queue| queue.close(Status::Closed.into()));
    }
}

/// The consumer end of a peer feed, for one watch.
struct PeerFeed {
    changes: Arc<ChangeFeed<PeerChange>>,
    peers: Weak<NodePeers>,
    /// Subscriber ID in the [`PeerService`].
    id: u64,
}

impl WatchSource<PeerChange> for PeerFeed {
    fn try_next(&self) -> Result<Option<PeerChange>> {
        self.changes.try_next()
    }

    fn next(&self, timeout: Option<Duration>) -> Result<Option<PeerChange>> {
        self.changes.next(timeout)
    }

    fn on_ready(&self, ready: FeedReadyCallback) {
        self.changes.on_ready(ready);
    }

    fn close(&self) {
        self.changes.close();
        if let Some(peers) = self.peers.upgrade() {
            peers.service.unwatch(self.id);
        }
    }
}

/// A node's gossip subsystem.
pub(crate) struct NodePeers {
    service: PeerService,
    directory: Arc<DirectoryMirror>,
    /// Node names of the primaries of the replica groups. This process sends requests to these
    /// nodes.
    primaries: Mutex<HashSet<String>>,
}

impl NodePeers {
    /// Binds the UDP socket and starts gossip.
    ///
    /// # Errors
    /// [`Status::Io`] if the address cannot be bound.
    pub(in crate::node) fn open(
        session: &Session,
        settings: GossipSettings,
    ) -> Result<Arc<NodePeers>> {
        let engine = &session.context.engine;
        let runtime = engine.as_cluster().ok_or_else(gossip_disabled)?.runtime();
        let datagrams = UdpDatagrams::bind(&settings.listen, runtime)?;
        let address = match settings.advertise {
            advertised if advertised.is_empty() => datagrams.address(),
            advertised => advertised,
        };
        let directory = DirectoryMirror::start(session, address.clone(), runtime)?;
        let own = ListedHost { name: session.name().to_owned(), address, session: session.id().0 };
        let mirror = Arc::downgrade(&directory);
        let client = mirror.clone();
        let settings = PeerSettings {
            cluster: session.context.config.get("cluster_id")?.to_owned(),
            detector: settings.detector,
            clock: session.context.clock.clone(),
            refresh_directory: Box::new(move || {
                if let Some(mirror) = mirror.upgrade() {
                    mirror.refresh();
                }
            }),
            on_unreachable: Box::new(move |peer| {
                if let Some(client) = client.upgrade() {
                    client.disconnect_from_member(peer);
                }
            }),
        };
        let list = directory.subscribe();
        let service =
            PeerService::start(settings, own, Arc::new(datagrams), runtime.clone(), list)?;
        let peers = Arc::new(NodePeers { service, directory, primaries: Mutex::default() });
        let watcher = Arc::downgrade(&peers);
        peers.service.watch(Box::new(move |change| {
            if change.new == PeerState::Suspect
                && let Some(peers) = watcher.upgrade()
                && peers.depends_on(&change.name)
            {
                peers.probe(&change.name);
            }
        }));
        Ok(peers)
    }

    /// Returns whether this process sends requests to `peer`. When other nodes suspect such a peer,
    /// this process checks the suspicion by probing the peer itself.
    fn depends_on(&self, peer: &str) -> bool {
        lock(&self.primaries).contains(peer) || self.directory.uses_member(peer)
    }

    /// Updates the set of replica group primaries. Probes each new primary that is already
    /// suspected of having failed.
    pub(crate) fn set_primaries(&self, primaries: HashSet<String>) {
        let previous = std::mem::replace(&mut *lock(&self.primaries), primaries.clone());
        let suspects = self.service.peers().into_iter().filter(|p| p.state == PeerState::Suspect);
        for suspect in
            suspects.filter(|p| primaries.contains(&p.name) && !previous.contains(&p.name))
        {
            self.probe(&suspect.name);
        }
    }

    /// See [`PeerService::probe`].
    pub(in crate::node) fn probe(&self, peer: &str) {
        self.service.probe(peer);
    }

    /// See [`PeerService::unreachable_since_ms`].
    pub(crate) fn unreachable_since_ms(&self, peer: &str) -> Option<u64> {
        self.service.unreachable_since_ms(peer)
    }

    /// See [`PeerService::now_ms`].
    pub(crate) fn now_ms(&self) -> u64 {
        self.service.now_ms()
    }

    /// Returns the latest replication table revision known to gossip.
    pub(crate) fn table_rev(&self) -> u64 {
        self.directory.table_rev()
    }

    /// Fault injection: drops all further change notifications from the ledger.
    #[cfg(test)]
    pub(crate) fn drop_notifications(&self) -> Result<()> {
        self.directory.drop_notifications()
    }

    /// See [`PeerService::status`].
    pub(in crate::node) fn status(&self) -> GossipStatus {
        self.service.status()
    }

    /// See [`PeerService::rekey`].
    pub(in crate::node) fn rekey(&self) {
        self.service.rekey();
    }

    /// Announces this process's departure and stops gossip.
    pub(crate) fn close(&self) {
        self.directory.close();
        self.service.close();
    }

    fn watch(self: &Arc<NodePeers>) -> PeerFeed {
        let changes: Arc<ChangeFeed<PeerChange>> = Arc::default();
        let writer = PeerFeedWriter(changes.clone());
        let id = self.service.watch(Box::new(move |change: &PeerChange| {
            writer.0.update(|queue| queue.push(change.clone()));
        }));
        PeerFeed { changes, peers: Arc::downgrade(self), id }
    }
}

fn gossip_disabled() -> Error {
    Error::new(Status::Misuse, "gossip is disabled; set gossip_listen to enable it")
}

/// These methods list the other processes that take part in gossip, and report their health. Health
/// is only a hint. A peer reported dead may still hold locks, and a peer reported alive may have
/// lost its locks.
///
/// The *common gossip errors* are the common errors of `Node`, and [`Status::Misuse`] if gossip is
/// disabled. See the `gossip_listen` setting.
impl Node {
    fn gossip(&self) -> Result<&Arc<NodePeers>> {
        self.0.context.check()?;
        self.0.core.peers.get().ok_or_else(gossip_disabled)
    }

    /// Returns the peers, sorted by name. Contacts no other node.
    ///
    /// # Errors
    /// The common gossip errors.
    pub fn peers(&self) -> Result<Vec<NodePeer>> {
        let unreachable = self.unreachable_members();
        let peer = |peer: PeerRecord| NodePeer {
            breaker: if unreachable.contains(&peer.name) { "open" } else { "closed" },
            node: peer.name,
            address: peer.address,
            state: peer.state.as_str(),
            incarnation: peer.incarnation,
            since_ms: peer.since_ms,
        };
        Ok(self.gossip()?.service.peers().into_iter().map(peer).collect())
    }

    /// Returns the names of the unreachable members, to which this node's requests fail
    /// immediately. Does not require gossip.
    pub fn unreachable_members(&self) -> Vec<String> {
        let cluster = self.0.context.engine.as_cluster();
        cluster.map_or_else(Vec::new, |cluster| cluster.unreachable_members())
    }

    /// Watches the peers. The watch first reports each peer's current state, then its changes in
    /// order.
    ///
    /// # Errors
    /// The common gossip errors.
    pub fn watch_peers(&self) -> Result<Watch<PeerChange>> {
        Ok(Watch::new(&self.0.context, self.gossip()?.watch()))
    }

    /// Like [`Node::watch_peers`], but passes the changes to `listener` on the thread selected by
    /// the `delivery` setting. If the listener panics, only that change is lost.
    ///
    /// # Errors
    /// The common gossip errors; [`Status::Io`] if the delivery thread cannot be started.
    pub fn watch_peers_with(
        &self,
        listener: WatchListener<PeerChange>,
    ) -> Result<Watch<PeerChange>> {
        let peers = self.gossip()?;
        Watch::with_listener(&self.0.context, peers.watch(), listener)
    }
}
