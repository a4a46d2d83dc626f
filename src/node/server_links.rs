//! Direct requests to database servers, on their `failsafe_listen` addresses. The requests are
//! opaque bytes, and need no quorum.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Node;
use super::cluster_settings::split_address;
use crate::base::completion::exactly_once;
use crate::base::interrupt::{receive, uninterruptible};
use crate::base::sync::lock;
use crate::base::{Config, Error, Result, Status, task};
use crate::engine::Engine;
use crate::net::{
    AllowedParties, CallOptions, Connection, ConnectionClass, ConnectionHandler, IncomingRequest,
    Method, Net, Party, Peer, ResponseFuture,
};

const SETTING: &str = "failsafe_listen";
const MESSAGE_MAX: usize = ConnectionClass::Server.payload_cap();
/// A server that is not called during one whole interval is disconnected.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a call checks whether its server has been reconnected.
const RECONNECT_POLL: Duration = Duration::from_millis(25);

/// What a server is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A primary asks for promises.
    Promises,
    /// A member asks in which epoch the server is the primary of a group.
    Epoch,
}

impl RequestKind {
    const ALL: [RequestKind; 2] = [RequestKind::Promises, RequestKind::Epoch];

    fn method(self) -> Method {
        match self {
            RequestKind::Promises => Method(1),
            RequestKind::Epoch => Method(2),
        }
    }
}

/// Answers a request, given the caller's authenticated identity. Any process of the cluster can
/// call. Runs on the network thread, and must not block.
pub(crate) type RequestHandler =
    Arc<dyn Fn(RequestKind, &str, &[u8]) -> Result<Vec<u8>> + Send + Sync>;

/// Receives the result of a call. Must not block.
pub(crate) type ResponseCallback = Box<dyn FnOnce(Result<Vec<u8>>) + Send>;

/// Unlike the party's `Display` form, this is never truncated.
fn identity_of(party: &Party) -> String {
    match party {
        Party::Node(name) => format!("node {name}"),
        Party::Client(name) => format!("client {name}"),
    }
}

#[derive(Default)]
struct Responder(Mutex<Option<RequestHandler>>);

impl Responder {
    fn respond(&self, caller: &Party, request: &IncomingRequest) -> Result<Bytes> {
        let Some(kind) = RequestKind::ALL.into_iter().find(|kind| kind.method() == request.method)
        else {
            return Err(Error::new(Status::InvalidArgument, "unknown server RPC method"));
        };
        // The server does not know which groups the ACL lets a client read.
        if kind == RequestKind::Epoch && matches!(caller, Party::Client(_)) {
            return Err(Error::new(Status::Forbidden, "only a member may ask for an epoch"));
        }
        let Some(handler) = lock(&self.0).clone() else {
            return Err(Error::new(Status::Unavailable, "the server has no open replica"));
        };
        let response = handler(kind, &identity_of(caller), &request.body)?;
        check_size(&response)?;
        Ok(response.into())
    }
}

impl ConnectionHandler for Responder {
    fn handle(&self, from: Connection, request: IncomingRequest) -> ResponseFuture {
        Box::pin(std::future::ready(self.respond(&from.remote().hello.party, &request)))
    }
}

/// The receiver of an oversized message would close the connection.
fn check_size(message: &[u8]) -> Result<()> {
    if message.len() > MESSAGE_MAX {
        let size = message.len();
        let text = format!("cannot send a message of {size} bytes: the limit is {MESSAGE_MAX}");
        return Err(Error::new(Status::Limit, text));
    }
    Ok(())
}

/// A server, and the identity that it must prove.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) address: String,
    pub(crate) identity: String,
}

struct ServerLink {
    peer: Peer,
    /// Whether there has been a call since the last sweep.
    is_used: bool,
}

/// A node's listener for other database servers, and its connections to them. Thread-safe.
pub(crate) struct ServerLinks {
    net: Net,
    runtime: Handle,
    bound: String,
    /// The host name that a wildcard address stands in for.
    own_name: Option<String>,
    responder: Arc<Responder>,
    links: Mutex<BTreeMap<Target, ServerLink>>,
    closing: Notify,
}

impl ServerLinks {
    /// Binds `failsafe_listen`. Returns `None` if it is not set.
    pub(super) fn open(config: &Config, engine: &Engine) -> Result<Option<Arc<ServerLinks>>> {
        let address = config.get(SETTING)?.to_owned();
        if address.is_empty() {
            return Ok(None);
        }
        split_address(SETTING, &address)?;
        let not_in_cluster = || Error::invalid(SETTING, "requires listen or connect");
        let cluster = engine.as_cluster().ok_or_else(not_in_cluster)?;
        let endpoint = cluster.endpoint().ok_or_else(not_in_cluster)?;
        let (sender, receiver) = mpsc::channel();
        task::spawn_on(cluster.runtime(), async move {
            drop(sender.send(ServerLinks::listen(&endpoint, &address).await));
        });
        uninterruptible(|| receive(&receiver))?.map(Some)
    }

    /// Listens on `address`, with the identity and credentials of `cluster`.
    ///
    /// # Errors
    /// Those of [`Net::listen`], naming the setting.
    pub(crate) async fn listen(cluster: &Net, address: &str) -> Result<Arc<ServerLinks>> {
        let responder = Arc::new(Responder::default());
        let net = cluster.for_servers(responder.clone())?;
        let (host, port) = split_address(SETTING, address)?;
        // Debian maps a machine's own name to 127.0.1.1, which other machines cannot reach.
        let is_name = !host.eq_ignore_ascii_case("localhost") && host.parse::<IpAddr>().is_err();
        let own_name = (is_name && net.is_needlessly_local(address).await).then(|| host.to_owned());
        let address = if own_name.is_some() { format!("0.0.0.0:{port}") } else { address.into() };
        let bound = net.listen(&address, AllowedParties::All).await.map_err(|error| {
            let cause = error.message().trim_start_matches("listen: ");
            Error::new(error.status(), format!("{SETTING}: {cause}")).with_errno(error.os_errno())
        })?;
        let links = Arc::new(ServerLinks {
            net,
            runtime: Handle::current(),
            bound,
            own_name,
            responder,
            links: Mutex::default(),
            closing: Notify::new(),
        });
        task::spawn(links.clone().run());
        Ok(links)
    }

    /// Forgets unused links until closed. Its reference also keeps a forked child, where no task
    /// runs, from dropping the parent's connections.
    async fn run(self: Arc<Self>) {
        while timeout(SWEEP_INTERVAL, self.closing.notified()).await.is_err() {
            lock(&self.links).retain(|_, link| std::mem::take(&mut link.is_used));
        }
        self.net.close().await;
        lock(&self.links).clear();
    }

    /// Returns the address that other servers dial. If the listen address is a wildcard, the host
    /// is taken from `host_address`, the database's own address.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `host_address` is needed, but names no host.
    pub(crate) fn address(&self, host_address: &str) -> Result<String> {
        let port = match self.bound.parse::<SocketAddr>() {
            Ok(bound) if bound.ip().is_unspecified() => bound.port(),
            _ => return Ok(self.bound.clone()),
        };
        if let Some(name) = &self.own_name {
            return Ok(format!("{name}:{port}"));
        }
        with_port(host_address, port).ok_or_else(|| {
            let cause = format_args!(
                "{} is a wildcard address, and the server's address {host_address:?} is not a \
                 host:port that others can reach; name a host in one of them",
                self.bound
            );
            Error::invalid(SETTING, cause)
        })
    }

    /// Returns the identity as which other servers authenticate this node.
    pub(crate) fn identity(&self) -> String {
        identity_of(&self.net.party())
    }

    /// Replaces the handler. Without one, requests fail with [`Status::Unavailable`]. Does not wait
    /// for a request that the previous handler is answering.
    pub(crate) fn serve(&self, handler: Option<RequestHandler>) {
        // The handler's destructor must not run under the lock.
        let previous = std::mem::replace(&mut *lock(&self.responder.0), handler);
        drop(previous);
    }

    /// Requests promises at most once, and only if the server at `address` is `identity`. Never
    /// blocks. `limit` includes the time to connect.
    ///
    /// `done` is called exactly once: on the network thread, or within this call if the node has
    /// closed. It receives the handler's result, [`Status::Refused`] if authentication fails,
    /// [`Status::Unavailable`], [`Status::Limit`] for a message above 1 MiB, or [`Status::Closed`].
    pub(crate) fn call(
        &self,
        address: &str,
        identity: &str,
        request: Vec<u8>,
        limit: Duration,
        done: ResponseCallback,
    ) {
        let target = Target { address: address.to_owned(), identity: identity.to_owned() };
        let peer = self.peer(&target);
        let done = exactly_once(done);
        task::spawn_on(&self.runtime, async move {
            let exchange = exchange(&peer, &target, RequestKind::Promises, &request, limit);
            let result = timeout(limit, exchange).await;
            done(result.unwrap_or_else(|_| {
                let text = format!("no response from {} within {limit:?}", target.address);
                Err(peer.failure().unwrap_or_else(|| Error::new(Status::Unavailable, text)))
            }));
        });
    }

    fn peer(&self, target: &Target) -> Peer {
        let mut links = lock(&self.links);
        let link = links.entry(target.clone()).or_insert_with(|| ServerLink {
            peer: self.net.peer(None, vec![target.address.clone()]),
            is_used: true,
        });
        link.is_used = true;
        link.peer.clone()
    }

    /// Stops answering, and starts to close the listener and the connections. Never blocks.
    pub(crate) fn close(&self) {
        self.serve(None);
        self.closing.notify_one();
    }
}

/// Replaces the port of `address`. Returns `None` unless it is a `host:port` that can be dialled.
fn with_port(address: &str, port: u16) -> Option<String> {
    let (host, _) = split_address("address", address).ok()?;
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    match host.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => Some(SocketAddr::new(ip, port).to_string()),
        Err(_) if is_name => Some(format!("{host}:{port}")),
        _ => None,
    }
}

async fn exchange(
    peer: &Peer,
    target: &Target,
    kind: RequestKind,
    request: &[u8],
    limit: Duration,
) -> Result<Vec<u8>> {
    check_size(request)?;
    let connection = loop {
        match peer.connection(ConnectionClass::Server, limit).await {
            // Failing now would prolong an outage until the caller's next request.
            Err(error) if error.status() == Status::Unavailable => sleep(RECONNECT_POLL).await,
            result => break result?,
        }
    };
    let Target { address, identity } = target;
    let found = &connection.remote().hello.party;
    if identity_of(found) != *identity {
        let text = format!("expected {identity} at {address}, but found {found}");
        let error = Error::new(Status::Refused, text);
        // The address may lead to the right server when it is dialled again.
        connection.close(error.clone());
        return Err(error);
    }
    Ok(connection.call(CallOptions::new(kind.method(), limit), request).await?.into())
}

async fn ask_all(
    cluster: &Net,
    kind: RequestKind,
    requests: &[(Target, Vec<u8>)],
    limit: Duration,
) -> Result<Vec<Option<Vec<u8>>>> {
    let net = cluster.for_servers(Arc::new(Responder::default()))?;
    let mut peers = BTreeMap::new();
    let calls = requests.iter().map(|(target, request)| {
        let connect = || net.peer(None, vec![target.address.clone()]);
        let peer = peers.entry(target.clone()).or_insert_with(connect).clone();
        async move {
            let response = timeout(limit, exchange(&peer, target, kind, request, limit)).await;
            response.ok()?.ok()
        }
    });
    let responses = join_all(calls).await;
    net.close().await;
    Ok(responses)
}

impl Node {
    /// Sends requests to servers concurrently, and waits at most `limit` for the responses. A
    /// request that fails has none. This node needs no `failsafe_listen`.
    pub(crate) fn ask_servers(
        &self,
        kind: RequestKind,
        requests: Vec<(Target, Vec<u8>)>,
        limit: Duration,
    ) -> Result<Vec<Option<Vec<u8>>>> {
        let not_in_cluster = || Error::new(Status::Misuse, "this node is not in a cluster");
        let cluster = self.0.context.engine.as_cluster().ok_or_else(not_in_cluster)?;
        let endpoint = cluster.endpoint().ok_or_else(not_in_cluster)?;
        let (sender, receiver) = mpsc::channel();
        task::spawn_on(cluster.runtime(), async move {
            drop(sender.send(ask_all(&endpoint, kind, &requests, limit).await));
        });
        receive(&receiver)?
    }

    /// Returns `None` without `failsafe_listen`, and in a forked child.
    pub(crate) fn server_links(&self) -> Option<Arc<ServerLinks>> {
        if self.0.context.is_forked() {
            return None;
        }
        self.0.server_links.clone()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// No member listens on this address.
    const CONNECT: (&str, &str) = ("connect", "127.0.0.1:1");

    fn open(settings: &[(&str, &str)]) -> Result<Node> {
        let mut config = Config::new();
        for (name, value) in settings {
            config.set(name, value)?;
        }
        Node::open(&config)
    }

    #[test]
    fn errors_name_the_setting() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap().to_string();
        for (settings, status) in [
            (vec![(SETTING, "127.0.0.1:0")], Status::InvalidArgument),
            (vec![CONNECT, (SETTING, "127.0.0.1")], Status::InvalidArgument),
            (vec![CONNECT, (SETTING, "0.0.0.0:0")], Status::InvalidArgument),
            (vec![CONNECT, (SETTING, &taken)], Status::Io),
        ] {
            let error = open(&settings).unwrap_err();
            assert_eq!(error.status(), status, "{error}");
            assert!(error.message().starts_with("failsafe_listen: "), "{error}");
        }
    }

    #[test]
    fn wildcard_takes_the_host_of_the_database() {
        let node = open(&[CONNECT, (SETTING, "0.0.0.0:0"), ("insecure", "true")]).unwrap();
        let links = node.server_links().unwrap();
        let (_, port) = split_address(SETTING, &links.bound).unwrap();
        for host in ["db-1.example", "10.0.0.1", "[::1]"] {
            assert_eq!(links.address(&format!("{host}:5432")).unwrap(), format!("{host}:{port}"));
        }
        for address in ["", "0.0.0.0:5432", "/run/db.sock", "user@db:5432"] {
            assert_eq!(links.address(address).unwrap_err().status(), Status::InvalidArgument);
        }
    }

    #[test]
    fn call_completes_after_the_node_has_closed() {
        let node = open(&[CONNECT, (SETTING, "127.0.0.1:0")]).unwrap();
        let links = node.server_links().unwrap();
        drop(node);
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move |result| sender.send(result).unwrap());
        links.call("127.0.0.1:1", "client b", Vec::new(), Duration::from_secs(1), done);
        assert_eq!(receiver.try_recv().unwrap().unwrap_err().status(), Status::Closed);
    }
}
