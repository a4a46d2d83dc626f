//! Gossip of a node, as its host uses it: the peers, watches of them, and the status.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde::Serialize;

use super::directory::DirectoryFollower;
use super::service::{PeerService, PeerSettings};
use super::settings::GossipSettings;
use crate::base::change_feed::{ChangeFeed, FeedItem, FeedReadyCallback};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::membership::{ListedHost, PeerChange, PeerRecord, PeerState};
use crate::net::{Datagrams, UdpDatagrams};
use crate::node::Node;
use crate::node::session::Session;
use crate::node::watch::{Watch, WatchListener, WatchSource};

/// Peer of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodePeer {
    /// Name of the peer's node.
    pub node: String,
    /// Address for its datagrams.
    pub address: String,
    /// State: `alive`, `suspect`, `dead` or `left`.
    pub state: &'static str,
    /// Number that grows with each life of the peer, and whenever it refutes a suspicion.
    pub incarnation: u64,
    /// Time for which this node has known the state, ms.
    pub since_ms: u64,
    /// Circuit breaker for this node's requests to the peer: `closed`, or `open` while the peer does
    /// not answer, so that they fail at once.
    pub breaker: &'static str,
}

impl PeerState {
    /// Returns the name of the state, as [`NodePeer::state`] has it.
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
        // The reader was told the older state before this one.
        *self = PeerChange { old: self.old, ..newer };
    }
}

/// Changes that the gossip service puts in until it drops its end.
struct PeerFeedWriter(Arc<ChangeFeed<PeerChange>>);

impl Drop for PeerFeedWriter {
    fn drop(&mut self) {
        self.0.change(|queue| queue.end(Status::Closed.into()));
    }
}

/// Changes of the peers, for one watch.
struct PeerFeed {
    changes: Arc<ChangeFeed<PeerChange>>,
    peers: Weak<NodePeers>,
    /// Number of the watch.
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

/// Gossip of one node.
pub(in crate::node) struct NodePeers {
    service: PeerService,
    directory: Arc<DirectoryFollower>,
    /// Nodes that lead groups of shards, to which this process sends requests.
    leaders: Mutex<HashSet<String>>,
}

impl NodePeers {
    /// Opens the socket for datagrams, and starts gossip.
    ///
    /// # Errors
    /// [`Status::Io`] when the address cannot be used.
    pub(in crate::node) fn open(
        session: &Session,
        settings: GossipSettings,
    ) -> Result<Arc<NodePeers>> {
        let engine = &session.context.engine;
        let runtime = engine.as_cluster().ok_or_else(gossip_is_off)?.runtime();
        let datagrams = UdpDatagrams::bind(&settings.listen, runtime)?;
        let address = match settings.advertise {
            advertised if advertised.is_empty() => datagrams.address(),
            advertised => advertised,
        };
        let directory = DirectoryFollower::start(session, address.clone(), runtime)?;
        let own = ListedHost { name: session.name().to_owned(), address, session: session.id().0 };
        let follower = Arc::downgrade(&directory);
        let client = follower.clone();
        let settings = PeerSettings {
            cluster: session.context.config.get("cluster_id")?.to_owned(),
            detector: settings.detector,
            clock: session.context.clock.clone(),
            ask_for_directory: Box::new(move || {
                if let Some(follower) = follower.upgrade() {
                    follower.refresh();
                }
            }),
            on_silence: Box::new(move |peer| {
                if let Some(client) = client.upgrade() {
                    client.leave_member(peer);
                }
            }),
        };
        let list = directory.subscribe();
        let service =
            PeerService::start(settings, own, Arc::new(datagrams), runtime.clone(), list)?;
        let peers = Arc::new(NodePeers { service, directory, leaders: Mutex::default() });
        let watcher = Arc::downgrade(&peers);
        peers.service.watch(Box::new(move |change| {
            if change.now == PeerState::Suspect
                && let Some(peers) = watcher.upgrade()
                && peers.needs(&change.name)
            {
                peers.doubt(&change.name);
            }
        }));
        Ok(peers)
    }

    /// Returns whether this process sends requests to a peer, so that it has to know by itself
    /// whether the peer answers.
    fn needs(&self, peer: &str) -> bool {
        lock(&self.leaders).contains(peer) || self.directory.uses_member(peer)
    }

    /// Takes the nodes that lead groups of shards.
    pub(in crate::node) fn set_leaders(&self, leaders: HashSet<String>) {
        let former = std::mem::replace(&mut *lock(&self.leaders), leaders.clone());
        let suspects = self.service.peers().into_iter().filter(|p| p.state == PeerState::Suspect);
        for suspect in suspects.filter(|p| leaders.contains(&p.name) && !former.contains(&p.name)) {
            self.doubt(&suspect.name);
        }
    }

    /// As [`PeerService::doubt`].
    pub(in crate::node) fn doubt(&self, peer: &str) {
        self.service.doubt(peer);
    }

    /// As [`PeerService::silent_since_ms`].
    pub(in crate::node) fn silent_since_ms(&self, peer: &str) -> Option<u64> {
        self.service.silent_since_ms(peer)
    }

    /// As [`PeerService::now_ms`].
    pub(in crate::node) fn now_ms(&self) -> u64 {
        self.service.now_ms()
    }

    /// Returns the revision of the ledger's table that gossip knows of.
    pub(in crate::node) fn rev(&self) -> u64 {
        self.directory.routes_rev()
    }

    /// Loses all news of the ledger's table from now on.
    #[cfg(test)]
    pub(in crate::node) fn lose_news(&self) -> Result<()> {
        self.directory.lose_news()
    }

    /// Returns the state of gossip, for people and monitoring.
    pub(in crate::node) fn status(&self) -> serde_json::Value {
        self.service.status()
    }

    /// As [`PeerService::renew_key`].
    pub(in crate::node) fn renew_key(&self) {
        self.service.renew_key();
    }

    /// Tells the peers that this process leaves, and ends gossip.
    pub(in crate::node) fn close(&self) {
        self.directory.close();
        self.service.close();
    }

    fn watch(self: &Arc<NodePeers>) -> PeerFeed {
        let changes: Arc<ChangeFeed<PeerChange>> = Arc::default();
        let writer = PeerFeedWriter(changes.clone());
        let id = self.service.watch(Box::new(move |change: &PeerChange| {
            writer.0.change(|queue| queue.push(change.clone()));
        }));
        PeerFeed { changes, peers: Arc::downgrade(self), id }
    }
}

fn gossip_is_off() -> Error {
    Error::new(Status::Misuse, "gossip is off: open the node with the setting gossip_listen")
}

/// Peers: the other processes of the cluster that take part in gossip, and which of them answer. This
/// is a hint. A peer that counts as dead may hold locks, and one that counts as alive may have lost
/// them.
///
/// Errors common to these calls: [`Status::Misuse`] while gossip is off, see the setting
/// `gossip_listen`.
impl Node {
    fn gossip(&self) -> Result<&Arc<NodePeers>> {
        self.0.context.check()?;
        self.0.core.peers.get().ok_or_else(gossip_is_off)
    }

    /// Returns the peers, sorted by name. Nobody is asked.
    ///
    /// # Errors
    /// The errors common to these calls.
    pub fn peers(&self) -> Result<Vec<NodePeer>> {
        let silent = self.silent_members();
        let peer = |peer: PeerRecord| NodePeer {
            breaker: if silent.contains(&peer.name) { "open" } else { "closed" },
            node: peer.name,
            address: peer.address,
            state: peer.state.as_str(),
            incarnation: peer.incarnation,
            since_ms: peer.since_ms,
        };
        Ok(self.gossip()?.service.peers().into_iter().map(peer).collect())
    }

    /// Returns the names of the members to which requests of this node fail at once, because they do
    /// not answer. Works without gossip, too.
    pub fn silent_members(&self) -> Vec<String> {
        let cluster = self.0.context.engine.as_cluster();
        cluster.map_or_else(Vec::new, |cluster| cluster.unreachable_members())
    }

    /// Watches the peers. The first changes give their present states, then each change follows, in
    /// order for each peer.
    ///
    /// # Errors
    /// The errors common to these calls.
    pub fn watch_peers(&self) -> Result<Watch<PeerChange>> {
        Ok(Watch::new(&self.0.context, self.gossip()?.watch()))
    }

    /// As [`Node::watch_peers`]. The changes go to `listener`, on the thread that the setting
    /// `delivery` selects. A listener that panics misses that change only.
    ///
    /// # Errors
    /// The errors common to these calls; [`Status::Io`] when the system gives no thread.
    pub fn watch_peers_with(
        &self,
        listener: WatchListener<PeerChange>,
    ) -> Result<Watch<PeerChange>> {
        let peers = self.gossip()?;
        self.0.context.delivery.start()?;
        Ok(Watch::to(&self.0.context, peers.watch(), listener))
    }
}
