//! Starts the server's threads, and moves requests, replies and events over each connection.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tenure::node::{ChainExpiry, Node};
use tenure::replication::ReplicationOptions;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::address::Address;
use crate::clients::{Class, ClientEntry, Clients};
use crate::credentials::{ListenerCertificate, Passwords, read_certificate, read_passwords};
use crate::discovery::Discovery;
use crate::resp::{self, Protocol, Reply};
use crate::session::Session;
use crate::topology::{Event, View};
use crate::tracker::Tracker;

/// Time allowed for the TLS handshake and authentication.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a client to accept a reply.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a closing connection discards input.
const LINGER: Duration = Duration::from_secs(1);
/// Idle time before TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Delay after a failed accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// After a failover, all clients connect at once.
const LISTEN_BACKLOG: i32 = 4096;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A subscriber that falls behind by more changes than this is disconnected.
const MAX_PENDING_CHANGES: usize = 256;

/// Who may query the server.
#[derive(Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone, provided that neither the address nor the cluster calls for authentication.
    Unspecified,
    /// Anyone.
    Public,
    /// Clients that present a password.
    Password {
        /// The file with the password.
        file: PathBuf,
        /// A file that has a second password during a rotation, and is otherwise missing or empty.
        alternate: Option<PathBuf>,
    },
}

const NEEDS_PASSWORD: &str = "requires authentication; set sentinel_password_file to a file, or to \
                              `off` to show the groups' addresses to anyone";

/// The options of a [`Server`].
#[derive(Debug)]
pub struct ServerOptions {
    /// The listen address.
    pub listen: Address,
    /// Who may query the server.
    pub access: Access,
    /// The certificate and private key files. If set, all connections must use TLS.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The members that serve discovery. The list may include this one.
    pub sentinels: Vec<Address>,
}

/// A discovery server that has not started yet.
pub struct Server {
    address: SocketAddr,
    access: Access,
    clients: Clients,
    view: watch::Sender<Arc<View>>,
    shared: Shared,
}

/// State that all connections share.
struct Shared {
    view: watch::Receiver<Arc<View>>,
    events: broadcast::Sender<Arc<[Event]>>,
    sentinels: Vec<Address>,
    /// The member's node ID, which is known once the server starts.
    node: String,
    /// With [`Access::Unspecified`], the member, which may learn of an ACL after the server starts.
    unprotected: Option<Node>,
    passwords: Option<watch::Receiver<Passwords>>,
    tls: Option<watch::Receiver<ListenerCertificate>>,
}

impl Server {
    /// Checks the options, and loads the files. Raises the process's limit on open files.
    ///
    /// # Errors
    /// Fails if the address does not resolve, or a file is invalid.
    pub fn new(options: ServerOptions) -> Result<Server, String> {
        let ServerOptions { listen, access, certificate, mut sentinels } = options;
        let resolved = (&*listen.host, listen.port).to_socket_addrs();
        let address = resolved.ok().and_then(|mut addresses| addresses.next());
        let address = address.ok_or_else(|| format!("sentinel_listen: cannot resolve {listen}"))?;
        let passwords = match &access {
            Access::Password { file, alternate } => {
                let (file, alternate) = (file.clone(), alternate.clone());
                Some(reloading(move || read_passwords(&file, alternate.as_deref()))?)
            }
            Access::Unspecified | Access::Public => None,
        };
        let tls = certificate
            .map(|(chain, key)| reloading(move || read_certificate(&chain, &key)))
            .transpose()?;
        sentinels.sort();
        sentinels.dedup();
        sentinels.retain(|sentinel| !sentinel.leads_to(address));

        let outage = Some("the cluster has not responded yet".to_owned());
        let (view, receiver) = watch::channel(Arc::new(View { topology: None, outage }));
        let events = broadcast::Sender::new(MAX_PENDING_CHANGES);
        let shared = Shared {
            view: receiver,
            events,
            sentinels,
            node: String::new(),
            unprotected: None,
            passwords,
            tls,
        };
        Ok(Server { address, access, clients: Clients::within_descriptor_limit(), view, shared })
    }

    /// Serves the groups of `node`'s cluster in the background, until the process exits. The
    /// cluster need not be available. If the address is in use, the server waits until it is free.
    ///
    /// # Errors
    /// With [`Access::Unspecified`], fails if the address is not on loopback or the cluster
    /// requires authentication.
    pub fn start(self, node: &Node) -> Result<(), String> {
        self.check_exposure(node)?;
        let Server { address, access, clients, view, mut shared } = self;
        shared.unprotected = (access == Access::Unspecified).then(|| node.clone());
        shared.node = node.id().to_string();
        if let Some(tls) = shared.tls.clone() {
            spawn("sentinel-expiry", move || ChainExpiry::monitor(|| tls.borrow().expiry.clone()))?;
        }
        let shards = node.shards(None, &ReplicationOptions::default());
        let shards = shards.map_err(|error| error.message().to_owned())?;
        let tracker =
            Tracker { groups: node.groups(), shards, view, events: shared.events.clone() };
        spawn("sentinel-track", move || tracker.run())?;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start discovery: {error}"))?;
        let node = node.clone();
        let serve =
            async move { Arc::new(shared).accept(bind(address).await, clients, node).await };
        spawn("sentinel-io", move || runtime.block_on(serve))
    }

    fn check_exposure(&self, node: &Node) -> Result<(), String> {
        let is_remote = !self.address.ip().is_loopback();
        if self.access == Access::Unspecified && (is_remote || node.restricts_access()) {
            let subject = if is_remote { "remote access" } else { "the cluster" };
            return Err(format!("sentinel_listen: {subject} {NEEDS_PASSWORD}"));
        }
        if is_remote && self.shared.passwords.is_some() && self.shared.tls.is_none() {
            tracing::warn!(
                "Sentinel clients send their password unencrypted; set sentinel_tls_cert"
            );
        }
        Ok(())
    }
}

/// Waits for the address, so that a member can start beside the Sentinel that it will replace.
async fn bind(address: SocketAddr) -> TcpListener {
    let mut has_failed = false;
    loop {
        let bound = TcpListener::bind(address).await.and_then(|listener| {
            SockRef::from(&listener).listen(LISTEN_BACKLOG).map(|()| listener)
        });
        match bound {
            Ok(listener) => {
                tracing::info!("serving Sentinel clients on {address}");
                return listener;
            }
            Err(error) if !has_failed => {
                tracing::warn!("sentinel_listen: cannot listen on {address}: {error}; retrying");
                has_failed = true;
            }
            Err(_) => {}
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// Loads a value, and keeps it current. Logs only the first of consecutive failures.
fn reloading<T: Send + Sync + 'static>(
    load: impl Fn() -> Result<T, String> + Send + 'static,
) -> Result<watch::Receiver<T>, String> {
    let (sender, receiver) = watch::channel(load()?);
    spawn("sentinel-reload", move || {
        let mut is_failing = false;
        loop {
            std::thread::sleep(RELOAD_INTERVAL);
            let result = load().map(|value| sender.send_replace(value));
            if !is_failing && let Err(error) = &result {
                tracing::warn!("{error}; keeping the previous version");
            }
            is_failing = result.is_err();
        }
    })?;
    Ok(receiver)
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start thread {name}: {error}"))
}

impl Shared {
    async fn accept(self: Arc<Self>, listener: TcpListener, clients: Clients, node: Node) {
        for id in 1.. {
            let (socket, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let (server, evicted) = (Arc::clone(&self), Arc::new(Notify::new()));
            let entry = clients.admit(peer.ip(), Arc::clone(&evicted));
            let node = node.clone();
            let record_wrong_password = move || {
                let message = "rejected a Sentinel client: wrong password";
                node.record_rejection("sentinel_password", Some(peer), message);
            };
            tokio::spawn(async move {
                let serving = server.connection(socket, id, entry, record_wrong_password);
                tokio::select! {
                    () = evicted.notified() => {}
                    result = serving => if let Err(error) = result {
                        tracing::debug!("{peer}: {error}");
                    }
                }
            });
            // Let an evicted connection close its descriptor before the next one is opened.
            tokio::task::yield_now().await;
        }
    }

    async fn connection(
        &self,
        socket: TcpStream,
        id: i64,
        entry: ClientEntry,
        record_wrong_password: impl Fn(),
    ) -> io::Result<()> {
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let session = Session::new(id, self.passwords.as_ref().map(|p| Arc::clone(&p.borrow())));
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        match self.tls.as_ref().map(|tls| tls.borrow().acceptor.clone()) {
            Some(tls) => {
                let stream = timeout_at(deadline, tls.accept(socket)).await??;
                self.converse(stream, session, entry, deadline, record_wrong_password).await
            }
            None => self.converse(socket, session, entry, deadline, record_wrong_password).await,
        }
    }

    /// Returns whether serving a client would bypass the cluster's ACL unasked.
    fn is_exposed(&self) -> bool {
        self.unprotected.as_ref().is_some_and(Node::restricts_access)
    }

    /// Serves one request or event at a time, so nothing accumulates for a client that is slow.
    async fn converse(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        mut session: Session,
        mut entry: ClientEntry,
        mut login_deadline: Instant,
        record_wrong_password: impl Fn(),
    ) -> io::Result<()> {
        let mut input = Vec::new();
        let mut events = self.events.subscribe();
        while !session.has_quit {
            let is_subscriber = !session.subscriptions.is_empty();
            let request = tokio::select! {
                biased;
                () = sleep_until(login_deadline), if !session.is_authenticated => break,
                change = events.recv(), if is_subscriber => {
                    if self.is_exposed() {
                        break;
                    }
                    for event in change.map_err(io::Error::other)?.iter() {
                        let messages = session.subscriptions.messages(event);
                        send(&mut stream, messages, session.protocol).await?;
                    }
                    continue;
                }
                request = receive(&mut stream, &mut input) => request,
            };
            let request = match request {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let reply = resp::error(&format!("ERR Protocol error: {error}"));
                    send(&mut stream, vec![reply], session.protocol).await?;
                    break;
                }
                request => request?,
            };
            if !is_subscriber {
                // A new subscriber must not receive earlier events.
                events = events.resubscribe();
            }
            if session.is_authenticated {
                // The request may be `RESET`, which requires a new login.
                login_deadline = Instant::now() + LOGIN_TIMEOUT;
            }
            let replies = {
                let view = Arc::clone(&self.view.borrow());
                session.execute(
                    &request,
                    Discovery { view: &view, sentinels: &self.sentinels, node: &self.node },
                )
            };
            // This follows the read of the view, which may be as recent as the ACL.
            if self.is_exposed() {
                let reply = resp::error(&format!("DENIED the cluster {NEEDS_PASSWORD}"));
                send(&mut stream, vec![reply], session.protocol).await?;
                break;
            }
            if std::mem::take(&mut session.has_wrong_password) {
                record_wrong_password();
            }
            if session.is_authenticated {
                let is_plain = session.subscriptions.is_empty();
                entry.touch(if is_plain { Class::LoggedIn } else { Class::Subscriber });
            }
            send(&mut stream, replies, session.protocol).await?;
            // A long pipeline must not delay the other connections.
            tokio::task::yield_now().await;
        }
        // Closing with unread input resets the connection, which can discard the last reply.
        let close = async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
        };
        timeout(LINGER, close).await?
    }
}

/// Reads a request. If the call is cancelled, `input` keeps what has been read.
async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
) -> io::Result<resp::Request> {
    let invalid = |cause| io::Error::new(io::ErrorKind::InvalidData, cause);
    loop {
        if let Some((request, length)) = resp::decode(input).map_err(invalid)? {
            input.drain(..length);
            return Ok(request);
        }
        if stream.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    replies: Vec<Reply>,
    protocol: Protocol,
) -> io::Result<()> {
    let output = resp::encode(replies, protocol)?;
    let write = async {
        stream.write_all(&output).await?;
        stream.flush().await
    };
    timeout(WRITE_TIMEOUT, write).await?
}
