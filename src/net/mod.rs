//! Cluster networking: framing, peer identity, TLS, and automatically reconnecting connections.
//!
//! | module | purpose |
//! |---|---|
//! | `frame` | wire format; sizes are checked before the payload is buffered |
//! | `hello`, `handshake` | mutual identification and typed rejections |
//! | `cert`, `tls` | certificate identities and certificate reloading |
//! | `trust`, `verifier` | verification of certificate chains |
//! | `peer_certificates` | rechecks of open connections; expiry of clients' certificates |
//! | `secret` | shared-secret authentication for plaintext connections |
//! | `admin` | administrative commands sent to the leader |
//! | `health` | member health, as reported to clients |
//! | `breaker` | circuit breaker for peers that are connected but unresponsive |
//! | `budget` | memory budget shared by all client connections |
//! | `connection`, `driver` | a single connection: requests, responses and events |
//! | `peer` | outgoing connections to one process, one per traffic class |
//! | `names` | the DNS records of a peer, which outlast an outage of DNS |
//! | `servers` | a second endpoint, for connections between database servers |
//! | `datagram`, `seal` | datagram transport and encryption |
//! | `transport`, `socket` | byte streams over TCP or a simulated network |
//! | `testing` | in-memory network with injected loss, delay and partitions |
//!
//! The *dialler* of a connection is the side that opened it, and the *acceptor* is the other side.
//! Each side identifies itself with a [`Hello`]. The hello includes the cluster's incarnation.
//!
//! Each process instance has one [`Net`], whose tasks run on the tokio runtime that created it.
//! With `simulated_network`, a paused clock and a seeded RNG, tests are deterministic: every run
//! sends the same bytes.

mod admin;
mod breaker;
mod budget;
mod call;
mod cert;
mod connection;
mod datagram;
mod driver;
pub mod frame;
mod handshake;
mod health;
mod hello;
mod names;
mod peer;
mod peer_certificates;
mod protocol_check;
mod renewal;
mod revocations;
mod seal;
mod secret;
mod servers;
mod socket;
mod tls;
mod transport;
mod trust;
mod verifier;
#[cfg(linux_api)]
mod watched_socket;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use crate::base::code::code_enum;
use crate::base::pending::PendingConnections;
use crate::base::rejections::Rejections;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, FeatureLevel, NodeId, Result, Rng, Status, task, watch};

pub use admin::AdminCommand;
pub use breaker::BreakerSettings;
use breaker::CircuitBreaker;
use budget::MemoryBudget;
pub use call::{Call, CallOptions};
pub use connection::{
    Connection, ConnectionHandler, ConnectionLimits, ConnectionSide, IncomingRequest, InputTurn,
    RemoteIdentity, ResponseFuture,
};
pub use datagram::{DATAGRAM_MAX, Datagrams, DropCounts, DropReason, UdpDatagrams};
pub use frame::Method;
pub use health::MemberHealth;
pub use hello::{
    Admission, ConnectionClass, ConnectionRejection, ConnectionRejectionReason, Hello, PROTOCOL,
    PROTOCOL_MIN, Party, PartyRole,
};
pub use peer::{LinkState, Peer};
pub use peer_certificates::ClientCertificate;
pub use renewal::{NextRenewal, is_renewal_due};
pub use revocations::Revocations;
pub use seal::{DatagramSealer, ENVELOPE};
pub use secret::Secret;
pub use socket::TcpOptions;
#[cfg(test)]
pub(crate) use testing::simulated_network;
pub use tls::{
    Tls, TlsFiles, TlsOwner, certified_name, check_certificate, parse_private_key,
    parse_signing_key,
};
pub use transport::{Duplex, InputWatch, Tcp, Transport, TransportListener};
pub use trust::{CertificateUsage, ChainExpiry, ChainLink, check_external_chain};

/// Transport security mode.
#[derive(Clone, Debug)]
pub enum TransportSecurity {
    /// Mutual TLS 1.3.
    Tls(Arc<Tls>),
    /// Plaintext, restricted to loopback addresses.
    Loopback,
    /// Plaintext to any address. This unsafe option must be selected explicitly.
    Insecure,
}

impl TransportSecurity {
    /// Returns the mode, without its keys.
    pub fn mode(&self) -> SecurityMode {
        match self {
            TransportSecurity::Tls(_) => SecurityMode::Tls,
            TransportSecurity::Loopback => SecurityMode::Loopback,
            TransportSecurity::Insecure => SecurityMode::Insecure,
        }
    }
}

/// Network timeouts and resource limits.
#[derive(Clone, Debug)]
pub struct NetSettings {
    /// Timeout for establishing the transport connection. A call also waits at most this long for a
    /// DNS lookup or a handshake. The lookup or handshake then continues in the background.
    pub connect_timeout: Duration,
    /// Handshake timeout, for both incoming and outgoing connections.
    pub handshake_timeout: Duration,
    /// Maximum number of concurrent incoming handshakes per listen address. At the limit, a new
    /// connection evicts another; see [`PendingConnections`].
    pub max_handshakes: usize,
    /// Once this many connections are open, only members are accepted.
    pub max_connections: usize,
    /// Backoff after the first failed connection attempt. It doubles with each further failure.
    pub backoff_min: Duration,
    /// Maximum backoff between connection attempts.
    pub backoff_max: Duration,
    /// TLS only: maximum connection age. Older connections are replaced, so that certificate
    /// revocation and expiry take effect.
    pub max_age: Duration,
    /// TLS only: interval at which the certificate files are checked for changes.
    pub reload_interval: Duration,
    /// Total memory budget for the requests, responses and events buffered on incoming connections
    /// from non-members, in bytes.
    pub client_bytes: usize,
    /// Shared secret for plaintext connections. `None` disables shared-secret authentication.
    pub secret: Option<Arc<Secret>>,
    /// Per-connection limits.
    pub limits: ConnectionLimits,
    /// Circuit breaker settings for client requests.
    pub breaker: BreakerSettings,
}

impl Default for NetSettings {
    fn default() -> NetSettings {
        NetSettings {
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(5),
            max_handshakes: 128,
            max_connections: 4096,
            backoff_min: Duration::from_millis(25),
            backoff_max: Duration::from_secs(1),
            max_age: Duration::from_secs(3600),
            reload_interval: Duration::from_secs(10),
            client_bytes: 64 << 20,
            secret: None,
            limits: ConnectionLimits::default(),
            breaker: BreakerSettings::default(),
        }
    }
}

/// Which peers may connect to a listen address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedParties {
    /// Nodes and clients.
    All,
    /// Nodes only.
    Nodes,
    /// Clients only.
    Clients,
}

/// Dependencies and settings for [`Net::new`].
pub struct NetSetup {
    /// The underlying byte-stream transport.
    pub transport: Arc<dyn Transport>,
    /// Transport security mode.
    pub security: TransportSecurity,
    /// Template for this process's hello. `class` and `to` are set per connection.
    pub hello: Hello,
    /// Timeouts and resource limits.
    pub settings: NetSettings,
    /// Handles incoming requests and events.
    pub handler: Arc<dyn ConnectionHandler>,
    /// Decides which peers may connect.
    pub admission: Arc<dyn Admission>,
    /// Source of backoff jitter and authentication nonces.
    pub rng: Box<dyn Rng>,
}

code_enum! {
    /// The kind of a [`TransportSecurity`].
    pub enum SecurityMode {
        /// Mutual TLS.
        Tls = "tls",
        /// No encryption, on loopback addresses only.
        Loopback = "loopback",
        /// No encryption. This is an unsafe option.
        Insecure = "insecure",
    }
}

/// Network status, as reported to operators.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct NetStatus {
    /// `tls`, `loopback`, or the unsafe option `insecure`.
    pub security: SecurityMode,
    /// Seconds until this process's certificate chain expires. Negative once it has expired.
    pub certificate_expires_s: Option<i64>,
    /// The certificate in that chain that expires first.
    pub certificate_link: Option<ChainLink>,
    /// The certificate in that chain that must be renewed next.
    pub certificate_renewal: Option<NextRenewal>,
    /// The clients that were recently rejected as expired, and those that must renew next.
    pub client_certificates: Vec<ClientCertificate>,
    /// The error from the last certificate reload, or `None` if it succeeded.
    pub reload_error: Option<String>,
    /// The list of `tls_revoked`, or `None` without TLS.
    pub revocations: Option<Revocations>,
    /// Number of open connections.
    pub connections: usize,
    /// Total number of connections established, incoming and outgoing.
    pub established: u64,
    /// Peers whose circuit breaker is open because they are unresponsive. Client requests to such a
    /// peer fail immediately until the peer responds again.
    pub unreachable: Vec<String>,
    /// Number of connections that this process rejected, or closed to enforce the memory budget, by
    /// reason.
    pub rejected: BTreeMap<String, u64>,
}

pub(crate) struct NetCore {
    transport: Arc<dyn Transport>,
    security: TransportSecurity,
    hello: Mutex<Hello>,
    /// Cluster incarnations that are accepted in addition to the current incarnation. These are the
    /// incarnations that the cluster had before its recoveries. The set also holds the disk IDs of
    /// removed nodes, because the caller keeps both kinds of random ID in one set.
    former_incarnations: Mutex<BTreeSet<u128>>,
    settings: NetSettings,
    handler: Arc<dyn ConnectionHandler>,
    admission: Arc<dyn Admission>,
    rng: Mutex<Box<dyn Rng>>,
    runtime: Handle,
    last_connection_id: AtomicU64,
    /// Total number of accepted connections, including those that failed the handshake.
    accepted: AtomicU64,
    budget: Arc<MemoryBudget>,
    connections: Mutex<BTreeMap<u64, Connection>>,
    connection_closed: Notify,
    peers: Mutex<Vec<Weak<peer::PeerCore>>>,
    rejected: Rejections<ConnectionRejectionReason>,
    expired_clients: Mutex<peer_certificates::ExpiredClients>,
    closing: watch::Sender<bool>,
}

/// Reads tokio's clock, which is virtual in simulations.
#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

impl NetCore {
    fn tls(&self) -> Option<&Tls> {
        match &self.security {
            TransportSecurity::Tls(tls) => Some(tls),
            TransportSecurity::Loopback | TransportSecurity::Insecure => None,
        }
    }

    fn own_hello(&self) -> Hello {
        lock(&self.hello).clone()
    }

    /// Returns this process's hello for a handshake with `other`. If the peer is still on an
    /// incarnation from before a recovery, the returned hello has that incarnation too. The peer
    /// then passes the incarnation check, so a former member can learn that it was removed, and a
    /// client can keep working. A client still receives the current incarnation in the reply (see
    /// `handshake::validate_hello`).
    fn hello_for(&self, other: &Hello) -> Hello {
        let own = self.own_hello();
        match lock(&self.former_incarnations).contains(&other.incarnation) {
            true => Hello { incarnation: other.incarnation, ..own },
            false => own,
        }
    }

    /// Pins this client to the cluster incarnation of the first member that it reaches. The client
    /// then rejects members of other incarnations.
    ///
    /// `offered` is the incarnation that the client sent in its hello. A member accepts only its
    /// current incarnation and the incarnations that its cluster had before a recovery. If the
    /// member accepts `offered` but replies with another incarnation, the cluster must have been
    /// recovered, so the client adopts the new incarnation.
    fn pin_cluster(
        &self,
        offered: u128,
        member: &Hello,
    ) -> std::result::Result<(), ConnectionRejection> {
        let mut own = lock(&self.hello);
        if member.incarnation == own.incarnation {
            return Ok(());
        }
        // Reject a member that does not know its incarnation yet (0). Also reject the member if
        // `offered` is out of date. In that case a concurrent handshake has pinned the client to
        // another incarnation, which this member has not validated.
        if member.incarnation == 0 || offered != own.incarnation {
            let text = format!(
                "{} does not belong to cluster incarnation {:032x}, to which this client is pinned",
                member.party, own.incarnation
            );
            return Err(ConnectionRejection::new(ConnectionRejectionReason::Incarnation, text));
        }
        own.incarnation = member.incarnation;
        drop(own);
        self.close_where(
            |hello| hello.incarnation != member.incarnation,
            "the cluster incarnation has changed",
        );
        Ok(())
    }

    fn close_where(&self, is_affected: impl Fn(&Hello) -> bool, reason: &'static str) {
        let connections: Vec<Connection> = lock(&self.connections).values().cloned().collect();
        for connection in connections.iter().filter(|c| is_affected(&c.remote().hello)) {
            connection.close(Error::new(Status::Unavailable, reason));
        }
    }

    fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    fn live_peers(&self) -> Vec<Arc<peer::PeerCore>> {
        lock(&self.peers).iter().filter_map(Weak::upgrade).collect()
    }

    fn is_full(&self) -> bool {
        lock(&self.connections).len() >= self.settings.max_connections
    }

    fn backoff(&self, failures: u32) -> Duration {
        let settings = &self.settings;
        let delay = settings
            .backoff_min
            .saturating_mul(1 << failures.saturating_sub(1).min(20))
            .min(settings.backoff_max);
        let half = delay.as_nanos() as u64 / 2;
        Duration::from_nanos(half + lock(&self.rng).below(half.max(1)))
    }

    /// Returns a connection's maximum age: the configured limit or the remaining validity of the
    /// peer's certificate chain, whichever is shorter. Returns `None` without TLS.
    fn max_age(&self, connection: &Connection) -> Option<Duration> {
        let tls = self.tls()?;
        let expiry = tls.peer_expiry(connection.remote().certificate.as_ref()?);
        let remaining_s = u64::try_from(expiry.expires_s(tls.now())).unwrap_or(0);
        Some(Duration::from_secs(remaining_s).min(self.settings.max_age))
    }

    /// Returns the age at which the dialler replaces a connection: 80% or 90% of the maximum age,
    /// so that the replacement happens before the acceptor closes the connection.
    fn dialler_age(&self, connection: &Connection) -> Duration {
        const FOREVER: Duration = Duration::from_secs(365 * 86_400);
        self.max_age(connection)
            .map_or(FOREVER, |age| age / 10 * (8 + lock(&self.rng).below(2) as u32))
    }

    fn record_rejection(&self, rejection: &ConnectionRejection, address: &str, action: &str) {
        if let Some(count) = self.rejected.record(rejection.reason) {
            let ConnectionRejection { reason, message } = rejection;
            tracing::warn!(?reason, address, count, "{action}: {message}");
        }
    }

    fn establish(
        self: &Arc<NetCore>,
        (stream, input_watch): transport::WatchedStream,
        remote: RemoteIdentity,
        side: ConnectionSide,
        breaker: Option<Arc<CircuitBreaker>>,
    ) -> Connection {
        let id = self.last_connection_id.fetch_add(1, Relaxed) + 1;
        let limits = self.settings.limits.clone();
        let budget = (side == ConnectionSide::Acceptor && !self.admission.is_member(&remote.hello))
            .then(|| self.budget.clone());
        let core = connection::ConnectionCore::new(
            id,
            side,
            remote,
            limits,
            self.handler.clone(),
            budget,
            breaker,
        );
        let connection = Connection(core.clone());
        lock(&self.connections).insert(id, connection.clone());
        // Check after registering, so that a concurrent `Net::close` cannot miss this connection.
        if self.is_closing() {
            connection.close(Status::Closed.into());
        }
        let entry = ConnectionRegistration { shared: self.clone(), id };
        let age = self.max_age(&connection).filter(|_| side == ConnectionSide::Acceptor);
        let (shared, task_connection) = (self.clone(), connection.clone());
        task::spawn_on(&self.runtime, async move {
            let _entry = entry;
            shared.handler.opened(&task_connection);
            let driver = driver::ConnectionTask::new(core, stream, input_watch).run();
            let Some(age) = age else { return driver.await };
            let mut driver = std::pin::pin!(driver);
            tokio::select! {
                biased;
                () = &mut driver => return,
                () = sleep(age) => {
                    let reason = "the connection has reached its maximum age";
                    task_connection.close(Error::new(Status::Unavailable, reason));
                }
            }
            driver.await;
        });
        connection
    }
}

struct ConnectionRegistration {
    shared: Arc<NetCore>,
    id: u64,
}

impl Drop for ConnectionRegistration {
    fn drop(&mut self) {
        lock(&self.shared.connections).remove(&self.id);
        self.shared.connection_closed.notify_waiters();
    }
}

/// The network endpoint of a process instance. Clones share the same state.
#[derive(Clone)]
pub struct Net(Arc<NetCore>);

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Net({} {})", lock(&self.0.hello).party, self.0.security.mode())
    }
}

impl Net {
    /// Creates a network endpoint on the current tokio runtime. It does not listen or dial yet.
    ///
    /// # Errors
    /// [`Status::Misuse`] if called outside a tokio runtime, or the error from [`Hello::encode`] if
    /// the hello does not fit in a frame.
    pub fn new(setup: NetSetup) -> Result<Net> {
        let runtime = Handle::try_current().map_err(|_| {
            Error::new(Status::Misuse, "cannot start networking outside a tokio runtime")
        })?;
        setup.hello.encode(crate::base::codec::EnvelopeKind::NetHello)?;
        let shared = Arc::new(NetCore {
            transport: setup.transport,
            security: setup.security,
            hello: Mutex::new(setup.hello),
            former_incarnations: Mutex::default(),
            budget: Arc::new(MemoryBudget::new(setup.settings.client_bytes)),
            settings: setup.settings,
            handler: setup.handler,
            admission: setup.admission,
            rng: Mutex::new(setup.rng),
            runtime,
            last_connection_id: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            connections: Mutex::default(),
            connection_closed: Notify::new(),
            peers: Mutex::default(),
            rejected: Rejections::default(),
            expired_clients: Mutex::default(),
            closing: watch::Sender::new(false),
        });
        if let TransportSecurity::Tls(tls) = &shared.security {
            task::spawn_on(
                &shared.runtime,
                peer_certificates::supervise(
                    Arc::downgrade(&shared),
                    tls.clone(),
                    shared.settings.reload_interval,
                ),
            );
        }
        task::spawn_on(&shared.runtime, budget::enforce_budget(Arc::downgrade(&shared)));
        task::spawn_on(&shared.runtime, peer::ping_unreachable(Arc::downgrade(&shared)));
        Ok(Net(shared))
    }

    /// Sets the cluster incarnation to send in future hellos. Peers that are still on an
    /// incarnation in `former_incarnations` are also admitted.
    pub fn set_incarnation(&self, incarnation: u128, former_incarnations: BTreeSet<u128>) {
        *lock(&self.0.former_incarnations) = former_incarnations;
        if std::mem::replace(&mut lock(&self.0.hello).incarnation, incarnation) == 0 {
            // The incarnation was unknown (0) until now. Clients learn it only during the
            // handshake, so force them to reconnect.
            let is_client = |hello: &Hello| matches!(hello.party, Party::Client(_));
            self.0.close_where(is_client, "the member has joined its cluster");
        }
    }

    /// Sets the address of the listener for clients. If a client connects to a port that accepts
    /// only nodes, the rejection tells the client to use this address.
    pub fn set_address(&self, address: &str) {
        address.clone_into(&mut lock(&self.0.hello).address);
    }

    /// Accepts connections on `address` until [`Net::close`]. Returns the listen address, including
    /// the port actually bound.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for a non-loopback address under
    /// [`TransportSecurity::Loopback`], or [`Status::Io`] if the address cannot be bound.
    pub async fn listen(&self, address: &str, allowed: AllowedParties) -> Result<String> {
        let shared = &self.0;
        if matches!(shared.security, TransportSecurity::Loopback)
            && !shared.transport.is_local(address).await
        {
            return Err(Error::invalid(
                "listen",
                format_args!(
                    "{address} is not a loopback address; configure TLS, or set `insecure` to \
                     allow plaintext"
                ),
            ));
        }
        let listener = shared.transport.listen(address).await?;
        let bound = listener.address();
        task::spawn_on(&shared.runtime, accept(shared.clone(), listener, allowed));
        Ok(bound)
    }

    /// Returns whether `address` is on loopback, although this endpoint may use other addresses.
    pub async fn is_needlessly_local(&self, address: &str) -> bool {
        !matches!(self.0.security, TransportSecurity::Loopback)
            && self.0.transport.is_local(address).await
    }

    /// Returns the identity that this process presents in handshakes.
    pub fn party(&self) -> Party {
        lock(&self.0.hello).party.clone()
    }

    /// Returns the address given to [`Net::set_address`], or an empty string.
    pub fn client_address(&self) -> String {
        lock(&self.0.hello).address.clone()
    }

    /// Returns the addresses of all DNS records of `address`. The lookup runs on another thread.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the lookup fails.
    pub async fn resolve(&self, address: &str) -> Result<Vec<String>> {
        self.0.transport.resolve(address).await
    }

    /// Returns the feature level of each connected node: the number that identifies the features of
    /// the node's release. If a node has several connections, the newest connection is used,
    /// because the node may have restarted with a different release.
    pub fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        let connections = lock(&self.0.connections);
        let hellos = connections.values().filter(|c| c.is_open()).map(|c| &c.remote().hello);
        let level = |hello: &Hello| match &hello.party {
            Party::Node(name) => Some((name.clone(), hello.level())),
            Party::Client(_) => None,
        };
        hellos.filter_map(level).collect_tree()
    }

    /// Creates a [`Peer`] for another process. If `node` is set, the process must be that node.
    /// Otherwise any node of the cluster is accepted.
    pub fn peer(&self, node: Option<NodeId>, addresses: Vec<String>) -> Peer {
        let peer = Peer::new(self.0.clone(), node, addresses);
        let mut peers = lock(&self.0.peers);
        peers.retain(|peer| peer.strong_count() > 0);
        peers.push(Arc::downgrade(&peer.0));
        peer
    }

    /// Returns the open connections, incoming and outgoing, oldest first.
    pub fn connections(&self) -> Vec<Connection> {
        lock(&self.0.connections).values().cloned().collect()
    }

    /// Returns whether there is an open connection to `node`, in either direction.
    pub fn is_connected(&self, node: &str) -> bool {
        lock(&self.0.connections).values().any(|connection| {
            matches!(&connection.remote().hello.party, Party::Node(name) if name == node)
                && connection.is_open()
        })
    }

    /// Returns whether the port at `address` is closed. See [`Transport::is_port_closed`].
    pub async fn is_port_closed(&self, address: &str) -> bool {
        self.0.transport.is_port_closed(address).await
    }

    /// Returns the current network status.
    pub fn status(&self) -> NetStatus {
        let shared = &self.0;
        NetStatus {
            security: shared.security.mode(),
            certificate_expires_s: shared.tls().map(|tls| tls.own_expiry().expires_s(tls.now())),
            certificate_link: shared.tls().map(|tls| tls.own_expiry().link),
            certificate_renewal: shared.tls().map(Tls::own_renewal),
            client_certificates: self.client_certificates(),
            reload_error: shared.tls().and_then(Tls::reload_error),
            revocations: shared.tls().and_then(Tls::revocations),
            connections: lock(&shared.connections).len(),
            established: shared.last_connection_id.load(Relaxed),
            unreachable: shared
                .live_peers()
                .iter()
                .filter_map(|peer| peer.unreachable_name())
                .collect(),
            rejected: shared
                .rejected
                .counts()
                .into_iter()
                .map(|(reason, count)| (format!("{reason:?}"), count))
                .collect_tree(),
        }
    }

    /// Stops listening, closes every connection, and waits for the connection tasks to exit.
    pub async fn close(&self) {
        self.0.closing.send_replace(true);
        loop {
            let connection_closed = self.0.connection_closed.notified();
            let mut connection_closed = std::pin::pin!(connection_closed);
            // Register for the notification before reading the list, to avoid a lost wakeup.
            connection_closed.as_mut().enable();
            let open = self.connections();
            if open.is_empty() {
                return;
            }
            open.iter().for_each(|connection| {
                connection.close(Error::new(Status::Closed, "the network was closed"))
            });
            connection_closed.await;
        }
    }
}

async fn accept(
    shared: Arc<NetCore>,
    mut listener: Box<dyn TransportListener>,
    allowed: AllowedParties,
) {
    let mut closing = shared.closing.subscribe();
    let handshakes = PendingConnections::new(shared.settings.max_handshakes);
    loop {
        let accepted = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                start_handshake(
                    &shared,
                    &handshakes,
                    stream,
                    address,
                    (allowed, listener.is_low_on_fds()),
                )
                .await
            }
            Err(error) => {
                // The usual cause is a lack of file descriptors or memory. Sleep to avoid a busy
                // loop.
                tracing::warn!("{}", error.message());
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Starts the handshake for an accepted connection. Closes another connection if too many
/// handshakes are in progress.
async fn start_handshake(
    shared: &Arc<NetCore>,
    handshakes: &PendingConnections<oneshot::Sender<()>>,
    stream: Box<dyn Duplex>,
    address: String,
    (allowed, low_on_fds): (AllowedParties, bool),
) {
    shared.accepted.fetch_add(1, Relaxed);
    let (evict, evicted) = oneshot::channel();
    let host = address.parse::<SocketAddr>().ok().map(|address| address.ip());
    let (handshake, victim) = handshakes.admit(host, evict);
    let shared = shared.clone();
    task::spawn_on(&shared.runtime.clone(), async move {
        let handshaking =
            handshake::accept(&shared, stream, &address, (allowed, low_on_fds), || {
                handshake.advance()
            });
        let result = tokio::select! {
            biased;
            result = tokio::time::timeout(shared.settings.handshake_timeout, handshaking) => result,
            _ = evicted => {
                let cause = "too many handshakes are in progress";
                Ok(Err(ConnectionRejection::new(ConnectionRejectionReason::Busy, cause).into()))
            }
        };
        drop(handshake);
        match result {
            Ok(Ok((stream, remote))) => {
                let party = remote.hello.party.clone();
                shared.establish((stream, None), remote, ConnectionSide::Acceptor, None);
                if let Party::Node(node) = party {
                    shared.live_peers().iter().for_each(|peer| peer.retry_now(&node));
                }
            }
            Ok(Err(handshake::HandshakeError::Rejected(rejection))) => {
                shared.record_rejection(&rejection, &address, "rejected a connection")
            }
            Ok(Err(handshake::HandshakeError::Failed(error))) => {
                tracing::debug!(address, "{}", error.message())
            }
            Err(_) => tracing::debug!(address, "the handshake timed out"),
        }
    });
    drop(victim);
    // The victim closes its descriptor meanwhile. A TLS handshake is costly and needs no
    // certificate, so the thread's other work must not wait for a whole queue of them.
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
pub(crate) mod tests;
