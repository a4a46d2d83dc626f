//! Gossip tests with real nodes in one process: hints about primaries, a lying peer, and lost
//! notifications.
//!
//! A primary is *masked* while routing lookups hide it because gossip reports it as unreachable. A
//! *claim* is a gossip update about a peer's state. A peer refutes a false claim by raising its
//! *incarnation*, the version number of its state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::{Config, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::gossip::{PeerState, sample_update};
use crate::ledger::queries::TableChangesAfter;
use crate::ledger::replication::{NodeState, TableRow};
use crate::net::DatagramSealer;
use crate::node::peers::HostList;
use crate::node::{LockOptions, Node};
use crate::replication::{
    CopyOutcome, CopyProgress, GroupConfig, GroupSpec, HostReport, LogPosition, ReplicaHost,
    ReplicaPosition, ReplicationMode, ReplicationOptions, ShardCopy, ShardHost, ShardRange, Shards,
    Upstream,
};
use crate::waiting::{LIMIT, scaled_ms, wait_until};

/// Settings under which a peer that stalls for a second is not suspected.
const SLOW_GOSSIP: &[(&str, &str)] = &[
    ("gossip_interval_ms", "60000"),
    ("gossip_direct_ms", "29000"),
    ("gossip_suspicion_min_ms", "60000"),
];
/// Settings under which peers quickly detect an unreachable node.
const FAST_GOSSIP: &[(&str, &str)] =
    &[("gossip_interval_ms", "250"), ("gossip_direct_ms", "100"), ("gossip_indirect_ms", "100")];

/// A host whose logs contain only the record of their last promotion.
#[derive(Default)]
struct IdleHost(Mutex<BTreeMap<String, LogPosition>>);

impl ReplicaHost for IdleHost {
    fn modes(&self) -> Vec<ReplicationMode> {
        ReplicationMode::ALL.to_vec()
    }

    fn position(&self, group: &str) -> Result<HostReport> {
        Ok(self
            .0
            .lock()
            .unwrap()
            .get(group)
            .copied()
            .map_or(ReplicaPosition::Empty, ReplicaPosition::At)
            .into())
    }
    fn follow(&self, _: &str, _: Option<&Upstream>, _: u64) -> Result<()> {
        Ok(())
    }
    fn promote(&self, group: &str, epoch: u64) -> Result<()> {
        self.0.lock().unwrap().insert(group.to_owned(), LogPosition { epoch, offset: 0 });
        Ok(())
    }
}

impl ShardHost for IdleHost {
    fn copy_begin(&self, _: &ShardCopy) -> Result<()> {
        Ok(())
    }
    fn copy_poll(&self, _: &ShardCopy) -> Result<CopyProgress> {
        Err(Status::Unavailable.into())
    }
    fn copy_finish(&self, _: &ShardCopy, _: u64) -> Result<()> {
        Ok(())
    }
    fn copy_end(&self, _: &ShardCopy, _: CopyOutcome) -> Result<()> {
        Ok(())
    }
    fn drop_shards(&self, _: &str, _: &[ShardRange]) -> Result<()> {
        Ok(())
    }
    fn drop_group(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

/// A cluster of one member, `m`, and two clients: `s` is the primary of the only group, and `r` is
/// a router that looks the primary up. All three gossip.
struct SmallCluster {
    nodes: BTreeMap<&'static str, Node>,
    /// The `Shards` handles of `s` and `r`.
    server: Shards,
    router: Shards,
    address: String,
    gossip: &'static [(&'static str, &'static str)],
    _directory: tempfile::TempDir,
}

fn group(name: &str) -> GroupSpec {
    let config = GroupConfig::new().lease_ttl(Duration::from_millis(scaled_ms(30_000)));
    GroupSpec { config, ..GroupSpec::new(name, ["s"]) }
}

impl SmallCluster {
    /// Starts the nodes. Each test must use a different `port`.
    fn new(port: u16, gossip: &'static [(&'static str, &'static str)]) -> SmallCluster {
        // Derive a loopback address from the PID to avoid port conflicts with other processes.
        let pid = std::process::id();
        let host = format!("127.{}.{}.{}", 80 + (pid >> 16) % 20, (pid >> 8) % 256, pid % 256);
        let address = format!("{host}:{port}");
        let temp_dir = tempfile::tempdir().unwrap();
        let (peers, directory) = (format!("m={address}"), temp_dir.path().to_string_lossy());
        let member = [("listen", &*address), ("peers", &peers), ("data_dir", &directory)];
        let client = [("connect", &*address)];
        let nodes: BTreeMap<_, _> = [("m", &member[..]), ("s", &client), ("r", &client)]
            .map(|(name, specific)| (name, open(name, specific, gossip)))
            .into();
        // A busy machine may stall a server for longer than the default lease TTL.
        let options = ReplicationOptions { max_groups: Some(2), ..ReplicationOptions::default() };
        let server = nodes["s"].shards(Some(Arc::new(IdleHost::default())), &options).unwrap();
        server.start().unwrap();
        let router = nodes["r"].shards(None, &options).unwrap();
        wait_until("the shards", || router.define(16, &[], false).ok());
        let spec = group("g");
        wait_until("the group", || nodes["r"].groups().create(spec.clone()).ok());
        wait_until("the group's primary", || router.locate(0).ok());
        let cluster = SmallCluster { nodes, server, router, address, gossip, _directory: temp_dir };
        wait_until("gossip", || cluster.nodes.values().all(|n| n.peers().unwrap().len() == 2));
        cluster
    }

    fn state_of(&self, observer: &str, peer: &str) -> (&'static str, u64) {
        let peers = self.nodes[observer].peers().unwrap();
        peers.iter().find(|p| p.node == peer).map_or(("", 0), |p| (p.state, p.incarnation))
    }

    /// Returns everything that gossip must not change: the Raft term, all lock holders and the
    /// routing table.
    fn ledger_state(&self) -> String {
        let engine = &self.nodes["m"].0.context.engine;
        let locks = engine.locks(b"", None, 100).unwrap().into_iter();
        let held: Vec<(_, Vec<Token>)> =
            locks.map(|lock| (lock.key, lock.holders.iter().map(|h| h.token).collect())).collect();
        let term = self.nodes["m"].status().cluster.unwrap().term;
        format!("{term} {held:?} {:?}", rows(&self.nodes["m"]))
    }
}

fn open(name: &str, specific: &[(&str, &str)], gossip: &[(&str, &str)]) -> Node {
    let mut config = Config::new();
    let session_ttl_ms = scaled_ms(60_000).to_string();
    let request_timeout_ms = scaled_ms(30_000).min(600_000).to_string();
    let common = [
        ("node_id", name),
        ("gossip_listen", "127.0.0.1:0"),
        ("session_ttl_ms", &session_ttl_ms),
        ("request_timeout_ms", &request_timeout_ms),
        ("gate.refresh_window_ms", "10000"),
    ];
    for (setting, value) in common.iter().chain(specific).chain(gossip) {
        config.set(setting, value).unwrap();
    }
    let node = Node::open(&config).unwrap();
    node.wait_ready(*LIMIT).unwrap();
    node
}

fn rows(node: &Node) -> Vec<TableRow> {
    node.0.context.engine.read(TableChangesAfter(None)).unwrap().rows
}

/// A registered peer with valid gossip keys that sends arbitrary claims.
struct MaliciousPeer {
    node: Node,
    session: SessionId,
    socket: UdpSocket,
    sealer: DatagramSealer,
    addresses: BTreeMap<String, String>,
}

impl MaliciousPeer {
    fn new(cluster: &SmallCluster) -> MaliciousPeer {
        let node = open("liar", &[("connect", &cluster.address)], cluster.gossip);
        let all = ["m", "s", "r"];
        wait_until("the malicious peer to be listed", || {
            all.iter().all(|name| cluster.state_of(name, "liar").0 == "alive")
        });
        // Stop the node's own gossip, so that only the test sends messages in its name.
        node.0.core.peers.get().unwrap().close();
        let mut list = HostList::default();
        list.update(&node.0.context.engine).unwrap();
        let (keys, session) = (list.keys, SessionId(list.hosts["liar"].session));
        let addresses = list.hosts.into_values().map(|host| (host.name, host.address)).collect();
        let name = node.0.context.config.get("cluster_id").unwrap();
        let mut sealer = DatagramSealer::new(name, "liar", 1);
        let ring: Vec<_> = keys.keys.iter().map(|key| (key.id, key.secret.0)).collect();
        sealer.set_keys(&ring, keys.active);
        MaliciousPeer {
            socket: UdpSocket::bind("127.0.0.1:0").unwrap(),
            node,
            session,
            sealer,
            addresses,
        }
    }

    /// Sends `to` a claim that `peer` is in `state` and that the table revision is `u64::MAX`.
    fn claim(&mut self, to: &str, peer: (&str, u64), state: PeerState) {
        // A session's incarnations start at its counter (the upper 40 bits of its ID) times 2^20.
        // Add 1,000 to exceed any incarnation that the node has really used.
        let incarnation = ((self.session.0 >> 24) << 20) + 1_000;
        let message = sample_update(("liar", incarnation), u64::MAX, peer, state);
        let datagram = self.sealer.seal(to, &message).unwrap();
        self.socket.send_to(&datagram, &self.addresses[to]).unwrap();
    }
}

#[test]
fn reachable_primary_is_not_masked_by_false_suspicion() {
    let cluster = SmallCluster::new(7_201, SLOW_GOSSIP);
    let mut attacker = MaliciousPeer::new(&cluster);
    for _ in 0..3 {
        let (_, before) = cluster.state_of("r", "s");
        wait_until("the suspected node to refute the claim", || {
            assert_eq!(cluster.router.locate(0).unwrap().node, "s");
            let (state, incarnation) = cluster.state_of("r", "s");
            if incarnation == before && state == "alive" {
                attacker.claim("r", ("s", before), PeerState::Suspect);
            }
            incarnation > before
        });
    }
}

#[test]
fn unreachable_primary_is_masked_until_reelected() {
    let cluster = SmallCluster::new(7_202, FAST_GOSSIP);
    let before = wait_until("the primary", || cluster.router.locate(0).ok());
    cluster.nodes["s"].0.core.peers.get().unwrap().close();
    wait_until("the primary to be masked", || cluster.router.locate(0).err());
    assert_eq!(cluster.router.locate(0).unwrap_err().status(), Status::Unavailable);
    assert!(cluster.router.routing().unwrap().groups[0].primary.is_none());
    let status = cluster.nodes["r"].groups().status("g").unwrap();
    assert!(status.primary.is_some() && status.replicas[0].unreachable, "{status:?}");
    let routes = cluster.server.routes().unwrap();
    drop(wait_until("the primary's gate, which masking does not close", || routes.enter(0).ok()));

    // Winning the election of another group proves that the node can reach the ledger.
    wait_until("the command", || cluster.nodes["r"].groups().create(group("h")).ok());
    let after = wait_until("the primary to be unmasked", || cluster.router.locate(0).ok());
    assert_eq!(after, before);
}

#[test]
fn false_gossip_does_not_change_the_ledger() {
    let cluster = SmallCluster::new(7_203, FAST_GOSSIP);
    let mut attacker = MaliciousPeer::new(&cluster);
    let lock = cluster.nodes["r"].session().try_acquire(b"k", &LockOptions::default());
    let lock = lock.unwrap().unwrap();
    let routes = cluster.server.routes().unwrap();
    let permit = wait_until("the gate", || routes.enter(0).ok());
    let (before, names) = (cluster.ledger_state(), ["m", "s", "r"]);
    let mut marked_dead = BTreeSet::new();
    wait_until("every node to mark all others dead", || {
        for (to, peer) in names.iter().flat_map(|to| names.map(|peer| (*to, peer))) {
            let (_, incarnation) = cluster.state_of(if to == peer { "m" } else { to }, peer);
            for state in [PeerState::Suspect, PeerState::Left, PeerState::Dead] {
                attacker.claim(to, (peer, incarnation), state);
            }
            if ["dead", "left"].contains(&cluster.state_of(to, peer).0) {
                marked_dead.insert((to, peer));
            }
        }
        marked_dead.len() == 6
    });
    assert_eq!(cluster.ledger_state(), before);
    assert!(cluster.nodes["r"].session().is_held_locally(lock.token()));
    assert!(permit.into_group_permit().precommit());
    wait_until("the false claims to be refuted", || cluster.router.locate(0).ok());
    drop(attacker.node);
}

#[test]
fn table_changes_arrive_despite_lost_notifications() {
    let cluster = SmallCluster::new(7_204, FAST_GOSSIP);
    let peers = cluster.nodes["s"].0.core.peers.get().unwrap();
    cluster.server.0.core.drop_notifications().unwrap();
    peers.drop_notifications().unwrap();
    let local_rev = || cluster.server.0.core.with_state(|state| state.view().table.rev).unwrap();
    wait_until("the command", || cluster.nodes["r"].servers().evacuate("s").ok());
    let rev = cluster.router.0.core.with_state(|state| state.view().table.rev).unwrap();
    wait_until("the peers' revision", || peers.table_rev() >= rev);
    wait_until("the rows", || local_rev() >= rev);
    let states = rows(&cluster.nodes["m"]).into_iter().filter_map(|row| match row {
        TableRow::Node(row) if row.name == "s" => Some(row.state),
        _ => None,
    });
    assert_eq!(states.collect::<Vec<_>>(), [NodeState::Evacuating]);
}
