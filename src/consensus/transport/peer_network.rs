//! [`PeerNetwork`]: carries requests between Raft members over the connections of [`crate::net`],
//! and passes client requests to their handler.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::peer_transport::{ExitProbeFuture, PeerResponseFuture, PeerTransport, ResolveFuture};
use super::serve::PeerServer;
use super::wire::MessageLane;
use crate::base::sync::lock;
use crate::base::{Error, FeatureLevel, NodeId, Result, Rng, Status};
use crate::consensus::runtime::now;
use crate::net::{
    self, Admission, AllowedParties, Connection, ConnectionClass, ConnectionRejection, Hello,
    IncomingRequest, Method, Net, Party, PartyRole, Peer, ResponseFuture, TransportSecurity,
};

/// The only RPC method between members. The body identifies the request type.
pub(crate) const MESSAGE: Method = Method(1);

fn class(lane: MessageLane) -> ConnectionClass {
    match lane {
        MessageLane::Control => ConnectionClass::Control,
        MessageLane::Bulk => ConnectionClass::Bulk,
        MessageLane::Snapshot => ConnectionClass::Snapshot,
        MessageLane::Client => ConnectionClass::Client,
    }
}

/// Connection-level admission: accepts a node if its release (feature level) is recent enough to
/// read the ledger. Accepts a client only on a connection of class `Client`.
/// [`crate::consensus::members::admission`] then checks each peer message.
struct NodeAdmission(PeerServer);

impl Admission for NodeAdmission {
    fn admit(&self, hello: &Hello) -> std::result::Result<(), ConnectionRejection> {
        match &hello.party {
            Party::Client(_) if hello.class != ConnectionClass::Client => {
                Err(ConnectionRejection::new(
                    net::ConnectionRejectionReason::NotAllowed,
                    format!("{} is not a node", hello.party),
                ))
            }
            Party::Client(_) => Ok(()),
            Party::Node(name) => self.0.check_level(name, hello.level()).map_err(|error| {
                ConnectionRejection::new(net::ConnectionRejectionReason::Version, error.message())
            }),
        }
    }

    fn is_member(&self, hello: &Hello) -> bool {
        matches!(&hello.party, Party::Node(name) if self.0.is_known_node(name, hello.disk_id))
    }
}

struct InboundRouter {
    server: PeerServer,
    clients: Arc<dyn net::ConnectionHandler>,
}

impl net::ConnectionHandler for InboundRouter {
    fn handle(&self, from: Connection, request: IncomingRequest) -> ResponseFuture {
        let hello = &from.remote().hello;
        match &hello.party {
            Party::Node(name) if request.method == MESSAGE => {
                if let Some(response) = self.server.reject_former(name, hello.incarnation) {
                    return Box::pin(async { response });
                }
                self.server.serve(Some((name.clone(), hello.disk_id)), request.body.clone())
            }
            Party::Client(_) => self.clients.handle(from, request),
            Party::Node(_) => Box::pin(async {
                Err(Error::new(Status::InvalidArgument, "unknown peer RPC method"))
            }),
        }
    }

    fn input_turn(&self, connection: &Connection) -> Option<net::InputTurn> {
        self.clients.input_turn(connection)
    }

    fn input_processed(&self, connection: &Connection, elapsed: Duration) {
        self.clients.input_processed(connection, elapsed);
    }

    fn admit_client(&self, client: &str) -> std::result::Result<(), ConnectionRejection> {
        self.clients.admit_client(client)
    }

    fn opened(&self, connection: &Connection) {
        self.clients.opened(connection);
    }

    fn closed(&self, connection: &Connection, reason: &Error) {
        if matches!(connection.remote().hello.party, Party::Node(_)) {
            self.server.connection_lost();
        }
        self.clients.closed(connection, reason);
    }
}

/// The identity that this node presents in the connection handshake.
#[derive(Clone, Debug)]
pub struct LocalIdentity {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub name: NodeId,
    /// Disk ID: the random identifier of the node's data directory.
    pub disk_id: u128,
    /// Instance ID: the random identifier of this start of the node.
    pub instance_id: u128,
    /// Cluster incarnation, which distinguishes clusters of the same name; 0 while unknown.
    pub incarnation: u128,
    /// Whether the node has an `acl_file`.
    pub has_acl_file: bool,
}

/// This node's listen and advertise addresses.
#[derive(Clone, Debug, Default)]
pub struct NodeAddresses {
    /// Listen address for peers, and also for clients unless `listen_clients` is set.
    pub listen: String,
    /// Separate listen address for clients; empty for none.
    pub listen_clients: String,
    /// Address advertised to clients. If empty, the bound address of `listen_clients` is used.
    pub advertise_clients: String,
}

/// A member's connections to peers and clients.
pub struct PeerNetwork {
    net: Net,
    peers: Mutex<BTreeMap<(String, String), Peer>>,
}

impl PeerNetwork {
    /// Listens on `addresses`. `server` handles peer requests, and `clients` handles
    /// client requests. Also returns the bound peer address, including the port. Must be called
    /// inside the member's runtime.
    ///
    /// # Errors
    /// See [`Net::new`] and [`Net::listen`].
    pub async fn open(
        identity: LocalIdentity,
        addresses: &NodeAddresses,
        transport: Arc<dyn net::Transport>,
        (security, settings): (TransportSecurity, net::NetSettings),
        rng: Box<dyn Rng>,
        server: PeerServer,
        clients: Arc<dyn net::ConnectionHandler>,
    ) -> Result<(PeerNetwork, String)> {
        let hello = Hello {
            protocol: FeatureLevel::supported().0,
            protocol_min: net::PROTOCOL_MIN,
            cluster: identity.cluster,
            incarnation: identity.incarnation,
            party: Party::node(&identity.name),
            role: PartyRole::Member,
            disk_id: identity.disk_id,
            instance_id: identity.instance_id,
            class: ConnectionClass::Control,
            to: None,
            address: String::new(),
            has_acl_file: crate::base::codec::AppendedFlag(identity.has_acl_file),
        };
        let settings = net::NetSettings {
            backoff_max: Duration::from_millis(200),
            connect_timeout: Duration::from_secs(1),
            ..settings
        };
        let admission = Arc::new(NodeAdmission(server.clone()));
        let service = Arc::new(InboundRouter { server, clients });
        let net = Net::new(net::NetSetup {
            transport,
            security,
            hello,
            settings,
            handler: service,
            admission,
            rng,
        })?;
        let mut allowed = AllowedParties::All;
        if !addresses.listen_clients.is_empty() {
            let bound = net.listen(&addresses.listen_clients, AllowedParties::Clients).await?;
            net.set_address(if addresses.advertise_clients.is_empty() {
                &bound
            } else {
                &addresses.advertise_clients
            });
            allowed = AllowedParties::Nodes;
        }
        let address = net.listen(&addresses.listen, allowed).await?;
        Ok((PeerNetwork { net, peers: Mutex::default() }, address))
    }

    /// Returns the advertised client address; empty if clients use the peer address.
    pub fn client_address(&self) -> String {
        self.net.client_address()
    }

    /// Returns the network status: transport security, connections and rejections.
    pub fn status(&self) -> net::NetStatus {
        self.net.status()
    }

    /// Returns each unreachable peer, formatted as `b at 10.0.0.2:7000`, with its error.
    pub fn failures(&self) -> Vec<(String, Error)> {
        let peers = lock(&self.peers);
        let describe = |name: &str, address: &str| {
            if name.is_empty() { address.to_owned() } else { format!("{name} at {address}") }
        };
        peers
            .iter()
            .filter_map(|((name, address), peer)| Some((describe(name, address), peer.failure()?)))
            .collect()
    }

    fn peer(&self, name: &str, address: &str) -> Result<Peer> {
        let mut peers = lock(&self.peers);
        if let Some(peer) = peers.get(&(name.to_owned(), address.to_owned())) {
            return Ok(peer.clone());
        }
        let node = if name.is_empty() { None } else { Some(NodeId::new(name)?) };
        let peer = self.net.peer(node, vec![address.to_owned()]);
        peers.insert((name.to_owned(), address.to_owned()), peer.clone());
        Ok(peer)
    }
}

impl PeerTransport for PeerNetwork {
    fn bootstrapped(&self, incarnation: u128, retired: &BTreeSet<u128>) {
        self.net.set_incarnation(incarnation, retired.clone());
    }

    fn resolve(&self, address: &str) -> ResolveFuture {
        let (net, address) = (self.net.clone(), address.to_owned());
        Box::pin(async move { net.resolve(&address).await })
    }

    fn prepare(&self, name: &str, address: &str) {
        drop(self.peer(name, address));
    }

    fn retain(&self, is_needed: &dyn Fn(&str, &str) -> bool) {
        lock(&self.peers).retain(|(name, address), _| is_needed(name, address));
    }

    fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        self.net.levels()
    }

    fn endpoint(&self) -> Option<Net> {
        Some(self.net.clone())
    }

    fn is_connected(&self, name: &str) -> bool {
        self.net.is_connected(name)
    }

    fn has_exited(&self, name: &str, address: &str) -> ExitProbeFuture {
        let (net, name, address) = (self.net.clone(), name.to_owned(), address.to_owned());
        Box::pin(async move { !net.is_connected(&name) && net.is_port_closed(&address).await })
    }

    fn call(
        &self,
        name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        timeout: Duration,
    ) -> PeerResponseFuture {
        let peer = self.peer(name, address);
        Box::pin(async move {
            let start = now();
            let unsent = |e: Error| Error::new(Status::Io, e.message().to_owned());
            // Keep `peer` alive during the call, because dropping the last handle to a peer closes
            // its connections.
            let peer = peer?;
            let connection = peer.connection(class(lane), timeout).await.map_err(unsent)?;
            let left = timeout.saturating_sub(start.elapsed()).max(Duration::from_millis(1));
            connection.call(net::CallOptions::new(MESSAGE, left), &body).await
        })
    }
}
