//! Network between the processes of a cluster: frames, identities, TLS, and connections that
//! are re-established when they break.
//!
//! | file | purpose |
//! |---|---|
//! | `frame` | format of a message; its size is checked before the payload is buffered |
//! | `hello`, `handshake` | introduction of both sides, and typed reasons for a refusal |
//! | `cert`, `tls` | identity in certificates, and certificate files that may be replaced |
//! | `secret` | proof of a shared secret, for plain text |
//! | `admin` | commands of an operator to the leader |
//! | `breaker` | no calls to a process that is connected and does not answer |
//! | `budget` | limit on the memory of all clients' connections together |
//! | `connection`, `driver` | one connection: requests, answers and events |
//! | `peer` | connections to another process, one for each class |
//! | `datagram`, `seal` | datagrams between processes, and their encryption |
//! | `transport`, `socket` | byte streams: TCP or a simulated network |
//! | `simulated_network` | a network in memory that loses, delays and cuts as a test demands |
//!
//! A [`Net`] belongs to one process instance. Its tasks run on the tokio runtime on which it
//! was created. With `simulated_network`, a paused clock and a seeded generator, each run of a
//! test sends the same bytes.

mod admin;
mod breaker;
mod budget;
mod cert;
mod connection;
mod datagram;
mod driver;
pub mod frame;
mod handshake;
mod hello;
mod peer;
mod seal;
mod secret;
#[cfg(test)]
pub mod simulated_network;
mod socket;
mod tls;
mod transport;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::BytesMut;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use crate::base::sync::lock;
use crate::base::{Error, FeatureLevel, NodeId, Result, Rng, Status};

pub use admin::AdminCommand;
pub use breaker::BreakerSettings;
use breaker::CircuitBreaker;
use budget::MemoryBudget;
pub use connection::{
    CallOptions, Connection, ConnectionHandler, ConnectionLimits, ConnectionSide, IncomingRequest,
    RemoteIdentity, ResponseFuture,
};
pub use datagram::{DATAGRAM_MAX, Datagrams, DropCounts, DropReason, UdpDatagrams};
pub use frame::Method;
pub use hello::{
    Admission, ConnectionClass, ConnectionRefusal, Hello, PROTOCOL, PROTOCOL_MIN, Party, PartyRole,
    RefusalReason,
};
pub use peer::{LinkState, Peer};
pub use seal::{DatagramSealer, ENVELOPE};
pub use secret::Secret;
pub use socket::TcpOptions;
pub use tls::{Tls, TlsFiles};
pub use transport::{Duplex, Tcp, Transport, TransportListener};

/// Protection of the bytes on a connection.
#[derive(Debug)]
pub enum TransportSecurity {
    /// TLS 1.3 with certificates on both sides.
    Tls(Arc<Tls>),
    /// Plain text between processes of one machine; other addresses are refused.
    Loopback,
    /// Plain text to any address. This weaker mode must be chosen by name.
    Insecure,
}

impl TransportSecurity {
    /// Returns the name of the mode in status and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            TransportSecurity::Tls(_) => "tls",
            TransportSecurity::Loopback => "loopback",
            TransportSecurity::Insecure => "insecure",
        }
    }
}

/// Time limits and other limits of a network.
#[derive(Clone, Debug)]
pub struct NetSettings {
    /// Time limit for dialling and for the handshake that follows.
    pub connect_timeout: Duration,
    /// Time limit for the handshake of an accepted connection.
    pub accept_timeout: Duration,
    /// Maximum number of accepted connections in the handshake, for each listening address. A
    /// further connection replaces the oldest one if that is at least [`HANDSHAKE_MIN`] old;
    /// otherwise the new connection is closed at once.
    pub max_handshakes: usize,
    /// Number of open connections at which everyone but members is refused.
    pub max_connections: usize,
    /// Pause after the first failed attempt to connect. It doubles with each further failure.
    pub backoff_min: Duration,
    /// Longest pause between two attempts to connect.
    pub backoff_max: Duration,
    /// TLS only: a connection older than this is replaced, so that revoked and expired certificates
    /// take effect.
    pub max_age: Duration,
    /// TLS only: interval at which the certificate files are checked for changes.
    pub reload_every: Duration,
    /// Maximum number of bytes that the connections of everyone but members hold together:
    /// requests, answers and events.
    pub client_bytes: usize,
    /// Secret that both sides of a plain-text connection must know; `None` asks for no secret.
    pub secret: Option<Arc<Secret>>,
    /// Limits of each connection.
    pub limits: ConnectionLimits,
    /// Treatment of processes that do not answer clients' requests.
    pub breaker: BreakerSettings,
}

impl Default for NetSettings {
    fn default() -> NetSettings {
        NetSettings {
            connect_timeout: Duration::from_secs(2),
            accept_timeout: Duration::from_secs(5),
            max_handshakes: 128,
            max_connections: 4096,
            backoff_min: Duration::from_millis(25),
            backoff_max: Duration::from_secs(1),
            max_age: Duration::from_secs(3600),
            reload_every: Duration::from_secs(10),
            client_bytes: 64 << 20,
            secret: None,
            limits: ConnectionLimits::default(),
            breaker: BreakerSettings::default(),
        }
    }
}

/// Kinds of parties that may connect to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedParties {
    /// Nodes and clients.
    Everybody,
    /// Nodes only.
    Nodes,
    /// Clients only.
    Clients,
}

/// Parts from which a [`Net`] is created.
pub struct NetSetup {
    /// Carries the bytes.
    pub transport: Arc<dyn Transport>,
    /// Protection of the bytes.
    pub security: TransportSecurity,
    /// This process's introduction; `class` and `to` are filled in for each connection.
    pub hello: Hello,
    /// Time limits and other limits.
    pub settings: NetSettings,
    /// Handles incoming requests and events.
    pub service: Arc<dyn ConnectionHandler>,
    /// Decides which parties may connect.
    pub admission: Arc<dyn Admission>,
    /// Generator for the jitter of pauses and for the proof of the secret.
    pub rng: Box<dyn Rng>,
}

/// State of a network, for operators.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct NetStatus {
    /// `tls`, `loopback`, or the weaker mode `insecure`.
    pub security: &'static str,
    /// Seconds until this process's certificate expires; negative afterwards.
    pub certificate_expires_s: Option<i64>,
    /// Reason why changed certificate files are not in use; `None` if there is none.
    pub reload_error: Option<String>,
    /// Open connections.
    pub connections: usize,
    /// Connections accepted or dialled so far.
    pub established: u64,
    /// Processes that are connected and do not answer. Requests of clients are not sent to them
    /// until they do.
    pub silent: Vec<String>,
    /// Number of connections that this process has refused, or closed for the memory they held,
    /// by reason.
    pub refused: BTreeMap<String, u64>,
}

pub(crate) struct NetCore {
    transport: Arc<dyn Transport>,
    security: TransportSecurity,
    hello: Mutex<Hello>,
    /// Lineages from which the cluster was recovered, among other numbers.
    former: Mutex<BTreeSet<u128>>,
    settings: NetSettings,
    service: Arc<dyn ConnectionHandler>,
    admission: Arc<dyn Admission>,
    rng: Mutex<Box<dyn Rng>>,
    runtime: Handle,
    numbers: AtomicU64,
    /// Number of connections accepted so far, including those that failed the handshake.
    accepted: AtomicU64,
    budget: Arc<MemoryBudget>,
    /// Address at which each node serves clients, taken from the node's hello.
    client_addresses: Mutex<BTreeMap<String, String>>,
    connections: Mutex<BTreeMap<u64, Connection>>,
    left: Notify,
    peers: Mutex<Vec<Weak<peer::PeerCore>>>,
    refused: Mutex<BTreeMap<RefusalReason, (u64, Instant)>>,
    reload_error: Mutex<Option<Error>>,
    closing: watch::Sender<bool>,
}

/// Returns the time of the tokio runtime, which is the system's or that of a simulation.
#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
fn now() -> Instant {
    Instant::now()
}

/// Maximum number of nodes whose client addresses are remembered. A cluster has fewer members.
const ADDRESSES_MAX: usize = 1024;
/// Minimum interval between two log messages about refusals with the same reason.
const LOG_EVERY: Duration = Duration::from_secs(10);

impl NetCore {
    fn own(&self) -> Hello {
        lock(&self.hello).clone()
    }

    /// Returns the hello with which the sender of `other` is answered. A cluster that was recovered
    /// answers in the lineage from before: members that it no longer has are then told so by their
    /// former fellow, and clients go on.
    fn own_towards(&self, other: &Hello) -> Hello {
        let own = self.own();
        match lock(&self.former).contains(&other.lineage) {
            true => Hello { lineage: other.lineage, ..own },
            false => own,
        }
    }

    /// On a client: ties the client to the cluster of the first member that it reaches.
    ///
    /// `offered` is the incarnation in the client's hello. A member accepts only its own
    /// incarnation and those from which its cluster was recovered, so a different one in its
    /// response identifies a legitimate successor.
    fn pin_cluster(
        &self,
        offered: u128,
        member: &Hello,
    ) -> std::result::Result<(), ConnectionRefusal> {
        let mut own = lock(&self.hello);
        if member.lineage == own.lineage {
            return Ok(());
        }
        if member.lineage == 0 || offered != own.lineage {
            let text = format!(
                "{} does not belong to cluster {:032x}, which this client is tied to",
                member.party, own.lineage
            );
            return Err(ConnectionRefusal::new(RefusalReason::Lineage, text));
        }
        own.lineage = member.lineage;
        drop(own);
        self.close_where(
            |hello| hello.lineage != member.lineage,
            "the cluster's identity has changed",
        );
        Ok(())
    }

    fn close_where(&self, is_affected: impl Fn(&Hello) -> bool, why: &'static str) {
        let connections: Vec<Connection> = lock(&self.connections).values().cloned().collect();
        for connection in connections.iter().filter(|c| is_affected(&c.remote().hello)) {
            connection.close(Error::new(Status::Unavailable, why));
        }
    }

    fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    fn living_peers(&self) -> Vec<Arc<peer::PeerCore>> {
        lock(&self.peers).iter().filter_map(Weak::upgrade).collect()
    }

    fn is_full(&self) -> bool {
        lock(&self.connections).len() >= self.settings.max_connections
    }

    fn backoff(&self, failures: u32) -> Duration {
        let settings = &self.settings;
        let pause = settings
            .backoff_min
            .saturating_mul(1 << failures.saturating_sub(1).min(20))
            .min(settings.backoff_max);
        let half = pause.as_nanos() as u64 / 2;
        Duration::from_nanos(half + lock(&self.rng).below(half.max(1)))
    }

    /// Returns the maximum age of a connection, or `None` without TLS. Under TLS it is the
    /// configured age, or the remaining validity of the peer's certificate if that is shorter.
    fn age(&self, connection: &Connection) -> Option<Duration> {
        let TransportSecurity::Tls(tls) = &self.security else { return None };
        let certificate = connection.remote().certificate.as_ref();
        Some(certificate.map_or(Duration::ZERO, |c| tls.good_for(c)).min(self.settings.max_age))
    }

    /// Returns the age at which the dialler replaces a connection, a little before the acceptor
    /// closes it.
    fn dialler_age(&self, connection: &Connection) -> Duration {
        const FOREVER: Duration = Duration::from_secs(365 * 86_400);
        self.age(connection).map_or(FOREVER, |age| age / 10 * (8 + lock(&self.rng).below(2) as u32))
    }

    fn note_refusal(&self, refusal: &ConnectionRefusal, address: &str, by: &str) {
        let mut refused = lock(&self.refused);
        let now = now();
        let (count, logged) = refused.entry(refusal.reason).or_insert((0, now));
        *count += 1;
        if *count == 1 || now.duration_since(*logged) >= LOG_EVERY {
            *logged = now;
            tracing::warn!(reason = ?refusal.reason, address, count = *count, "{by}: {}", refusal.message);
        }
    }

    fn establish(
        self: &Arc<NetCore>,
        wire: Box<dyn Duplex>,
        remote: RemoteIdentity,
        side: ConnectionSide,
        breaker: Option<Arc<CircuitBreaker>>,
    ) -> Connection {
        let number = self.numbers.fetch_add(1, Relaxed) + 1;
        let limits = self.settings.limits.clone();
        if let (Party::Node(name), address) = (&remote.hello.party, &remote.hello.address)
            && !address.is_empty()
        {
            let mut known = lock(&self.client_addresses);
            if known.len() < ADDRESSES_MAX || known.contains_key(name) {
                known.insert(name.clone(), address.clone());
            }
        }
        let budget = (side == ConnectionSide::Acceptor && !self.admission.is_known(&remote.hello))
            .then(|| self.budget.clone());
        let core = connection::ConnectionCore::new(
            number,
            side,
            remote,
            limits,
            self.service.clone(),
            budget,
            breaker,
        );
        let connection = Connection(core.clone());
        lock(&self.connections).insert(number, connection.clone());
        if self.is_closing() {
            connection.close(Status::Closed.into());
        }
        let entry = ConnectionRegistration { shared: self.clone(), number };
        let age = self.age(&connection).filter(|_| side == ConnectionSide::Acceptor);
        let (shared, held) = (self.clone(), connection.clone());
        self.runtime.spawn(async move {
            let _entry = entry;
            shared.service.opened(&held);
            let driver = driver::ConnectionDriver::new(core, wire, BytesMut::new()).run();
            let Some(age) = age else { return driver.await };
            let mut driver = std::pin::pin!(driver);
            tokio::select! {
                biased;
                () = &mut driver => return,
                () = sleep(age) => held.close(Error::new(Status::Unavailable, "the connection has reached its age")),
            }
            driver.await;
        });
        connection
    }
}

struct ConnectionRegistration {
    shared: Arc<NetCore>,
    number: u64,
}

impl Drop for ConnectionRegistration {
    fn drop(&mut self) {
        lock(&self.shared.connections).remove(&self.number);
        self.shared.left.notify_waiters();
    }
}

/// The network of one process instance. Clones are the same network.
#[derive(Clone)]
pub struct Net(Arc<NetCore>);

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Net({} {})", lock(&self.0.hello).party, self.0.security.name())
    }
}

impl Net {
    /// Creates a network on the tokio runtime of the caller. It does not listen or dial yet.
    ///
    /// # Errors
    /// [`Status::Misuse`] outside a tokio runtime; as [`Hello::encode`] for a hello that does
    /// not fit into a frame.
    pub fn new(parts: NetSetup) -> Result<Net> {
        let runtime = Handle::try_current()
            .map_err(|_| Error::new(Status::Misuse, "a network needs a tokio runtime"))?;
        parts.hello.encode(crate::base::codec::EnvelopeKind::NetHello)?;
        let shared = Arc::new(NetCore {
            transport: parts.transport,
            security: parts.security,
            hello: Mutex::new(parts.hello),
            former: Mutex::default(),
            budget: Arc::new(MemoryBudget::new(parts.settings.client_bytes)),
            settings: parts.settings,
            service: parts.service,
            admission: parts.admission,
            rng: Mutex::new(parts.rng),
            runtime,
            numbers: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            client_addresses: Mutex::default(),
            connections: Mutex::default(),
            left: Notify::new(),
            peers: Mutex::default(),
            refused: Mutex::default(),
            reload_error: Mutex::default(),
            closing: watch::Sender::new(false),
        });
        if let TransportSecurity::Tls(tls) = &shared.security {
            shared.runtime.spawn(reload(
                Arc::downgrade(&shared),
                tls.clone(),
                shared.settings.reload_every,
            ));
        }
        shared.runtime.spawn(budget::enforce_budget(Arc::downgrade(&shared)));
        shared.runtime.spawn(peer::reach(Arc::downgrade(&shared)));
        Ok(Net(shared))
    }

    /// Sets the cluster's lineage for later hellos, once it is known. Those who are still of a
    /// lineage in `former` are let in too.
    pub fn set_lineage(&self, lineage: u128, former: BTreeSet<u128>) {
        *lock(&self.0.former) = former;
        if std::mem::replace(&mut lock(&self.0.hello).lineage, lineage) == 0 {
            // Clients learn the incarnation in the handshake, so they have to connect again.
            let is_client = |hello: &Hello| matches!(hello.party, Party::Client(_));
            self.0.close_where(is_client, "the member has joined its cluster");
        }
    }

    /// Sets the address at which this process serves only clients, for its hellos. The address
    /// for nodes is known from the membership.
    pub fn set_address(&self, address: &str) {
        address.clone_into(&mut lock(&self.0.hello).address);
    }

    /// Accepts connections at `address` until [`Net::close`]. Returns the address with the port
    /// that is in use.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an address that other machines can reach, with
    /// [`TransportSecurity::Loopback`]; [`Status::Io`] when the system cannot listen there.
    pub async fn listen(&self, address: &str, door: AllowedParties) -> Result<String> {
        let shared = &self.0;
        if matches!(shared.security, TransportSecurity::Loopback)
            && !shared.transport.is_local(address).await
        {
            return Err(Error::invalid(
                "listen",
                format_args!(
                    "{address} is not a loopback address: use TLS, or choose insecure by name"
                ),
            ));
        }
        let listener = shared.transport.listen(address).await?;
        let bound = listener.address();
        shared.runtime.spawn(accept(shared.clone(), listener, door));
        Ok(bound)
    }

    /// Returns the address at which a node serves only clients, if the node has such an address.
    pub fn client_address(&self, node: &str) -> Option<String> {
        let own = lock(&self.0.hello);
        if matches!(&own.party, Party::Node(me) if me == node) {
            return Some(own.address.clone()).filter(|address| !address.is_empty());
        }
        drop(own);
        lock(&self.0.client_addresses).get(node).cloned()
    }

    /// Returns the feature level of each node to which a connection is open. If there are several,
    /// the latest counts: the node may have been restarted with another release.
    pub fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        let connections = lock(&self.0.connections);
        let hellos = connections.values().filter(|c| c.is_open()).map(|c| &c.remote().hello);
        let level = |hello: &Hello| match &hello.party {
            Party::Node(name) => Some((name.clone(), hello.level())),
            Party::Client(_) => None,
        };
        hellos.filter_map(level).collect()
    }

    /// Creates a [`Peer`] for another process. `node` is the node that must answer; `None`
    /// accepts any node of the cluster.
    pub fn peer(&self, node: Option<NodeId>, addresses: Vec<String>) -> Peer {
        let peer = Peer::new(self.0.clone(), node, addresses);
        let mut peers = lock(&self.0.peers);
        peers.retain(|peer| peer.strong_count() > 0);
        peers.push(Arc::downgrade(&peer.0));
        peer
    }

    /// Returns the open connections, accepted and dialled, oldest first.
    pub fn connections(&self) -> Vec<Connection> {
        lock(&self.0.connections).values().cloned().collect()
    }

    /// Returns whether a connection to the node of this name is open, in either direction.
    pub fn is_connected(&self, node: &str) -> bool {
        lock(&self.0.connections).values().any(|connection| {
            matches!(&connection.remote().hello.party, Party::Node(name) if name == node)
                && connection.is_open()
        })
    }

    /// Returns whether the machine at `address` refuses connections, see [`Transport::is_refused`].
    pub async fn is_refused(&self, address: &str) -> bool {
        self.0.transport.is_refused(address).await
    }

    /// Returns the state of the network, for operators.
    pub fn status(&self) -> NetStatus {
        let shared = &self.0;
        NetStatus {
            security: shared.security.name(),
            certificate_expires_s: if let TransportSecurity::Tls(tls) = &shared.security {
                Some(tls.expiry_s())
            } else {
                None
            },
            reload_error: lock(&shared.reload_error).as_ref().map(|e| e.message().to_owned()),
            connections: lock(&shared.connections).len(),
            established: shared.numbers.load(Relaxed),
            silent: shared.living_peers().iter().filter_map(|peer| peer.silent_name()).collect(),
            refused: lock(&shared.refused)
                .iter()
                .map(|(reason, (count, _))| (format!("{reason:?}"), *count))
                .collect(),
        }
    }

    /// Stops listening, closes every connection, and waits until their tasks have ended.
    pub async fn close(&self) {
        self.0.closing.send_replace(true);
        loop {
            let left = self.0.left.notified();
            let mut left = std::pin::pin!(left);
            left.as_mut().enable();
            let open = self.connections();
            if open.is_empty() {
                return;
            }
            open.iter().for_each(|connection| {
                connection.close(Error::new(Status::Closed, "the network was closed"))
            });
            left.await;
        }
    }
}

async fn reload(shared: Weak<NetCore>, tls: Arc<Tls>, every: Duration) {
    loop {
        sleep(every).await;
        let Some(shared) = shared.upgrade() else { return };
        let outcome = tls.reload();
        let mut known = lock(&shared.reload_error);
        if let Err(error) = &outcome
            && known.as_ref() != Some(error)
        {
            tracing::warn!("the certificate files in use stay: {}", error.message());
        }
        *known = outcome.err();
        drop(known);
        let open: Vec<Connection> = lock(&shared.connections).values().cloned().collect();
        for connection in open {
            if connection.remote().certificate.as_ref().is_some_and(|c| tls.is_revoked(c)) {
                connection.close(Error::new(
                    Status::Refused,
                    "the certificate of the other side has been revoked",
                ));
            }
        }
    }
}

/// Minimum time for a handshake before a newer connection may replace it.
const HANDSHAKE_MIN: Duration = Duration::from_millis(250);

/// An accepted connection in the handshake.
struct PendingHandshake {
    number: u64,
    since: Instant,
    task: AbortHandle,
}

/// Connections in the handshake that were accepted at one address, oldest first.
type PendingHandshakes = Arc<Mutex<VecDeque<PendingHandshake>>>;

/// Removes a handshake from the list when its task ends, for whatever reason.
struct HandshakeGuard {
    handshakes: PendingHandshakes,
    number: u64,
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        lock(&self.handshakes).retain(|waiting| waiting.number != self.number);
    }
}

async fn accept(
    shared: Arc<NetCore>,
    mut listener: Box<dyn TransportListener>,
    door: AllowedParties,
) {
    let (mut closing, handshakes) = (shared.closing.subscribe(), PendingHandshakes::default());
    loop {
        let accepted = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((wire, address)) => {
                start_handshake(&shared, &handshakes, wire, address, (door, listener.is_short()))
            }
            Err(error) => {
                // Usually descriptors or memory are lacking. Without the pause, the loop would
                // use a whole processor.
                tracing::warn!("{}", error.message());
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Starts the handshake of an accepted connection, or closes the connection if there are too
/// many handshakes.
fn start_handshake(
    shared: &Arc<NetCore>,
    handshakes: &PendingHandshakes,
    wire: Box<dyn Duplex>,
    address: String,
    (door, short): (AllowedParties, bool),
) {
    let mut waiting = lock(handshakes);
    if waiting.len() >= shared.settings.max_handshakes {
        match waiting.front() {
            // The task takes the same lock when it ends. `abort` does not wait for that end.
            Some(oldest) if oldest.since.elapsed() >= HANDSHAKE_MIN => oldest.task.abort(),
            _ => return,
        }
        waiting.pop_front();
    }
    let number = shared.accepted.fetch_add(1, Relaxed);
    let handshake = HandshakeGuard { handshakes: handshakes.clone(), number };
    let shared = shared.clone();
    let task = shared.runtime.clone().spawn(async move {
        let introduced = handshake::accept(&shared, wire, &address, (door, short));
        let met = tokio::time::timeout(shared.settings.accept_timeout, introduced).await;
        drop(handshake);
        match met {
            Ok(Ok((wire, remote))) => {
                let party = remote.hello.party.clone();
                shared.establish(wire, remote, ConnectionSide::Acceptor, None);
                if let Party::Node(id) = party {
                    shared.living_peers().iter().for_each(|peer| peer.retry_now(&id));
                }
            }
            Ok(Err(handshake::HandshakeError::Refused(refusal))) => {
                shared.note_refusal(&refusal, &address, "refused")
            }
            Ok(Err(handshake::HandshakeError::Failed(error))) => {
                tracing::debug!(address, "{}", error.message())
            }
            Err(_) => tracing::debug!(address, "no hello in time"),
        }
    });
    waiting.push_back(PendingHandshake { number, since: now(), task: task.abort_handle() });
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;
