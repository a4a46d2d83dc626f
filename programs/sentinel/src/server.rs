//! Starts the server's threads, and moves requests, replies and events over each connection.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tenure::node::{ChainExpiry, Node};
use tenure::replication::ShardOptions;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::address::Address;
use crate::clients::{Class, ClientEntry, Clients};
use crate::credentials::{ListenerCertificate, read_certificate, read_password};
use crate::discovery::Discovery;
use crate::resp::{self, Protocol, Reply};
use crate::session::Session;
use crate::state_file::StateFile;
use crate::topology::{Event, View};
use crate::tracker::Tracker;

/// How long the start waits for the cluster, so that the first replies are normally current.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(1);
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
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// A subscriber that falls behind by more changes than this is disconnected.
const MAX_PENDING_CHANGES: usize = 256;

/// The options of [`serve`].
#[derive(Debug, Default)]
pub struct ServerOptions {
    /// The file with the password that clients must present.
    pub password_file: Option<PathBuf>,
    /// Allows a server without a password on any address, and for any cluster.
    pub no_password: bool,
    /// The certificate and private key files. If set, all connections must use TLS.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The processes that serve the same cluster. The list may include this one.
    pub sentinels: Vec<Address>,
    /// The file that keeps the last known topology across a restart.
    pub state_file: Option<PathBuf>,
}

/// State that all connections share.
struct Server {
    view: watch::Receiver<Arc<View>>,
    events: broadcast::Sender<Arc<[Event]>>,
    sentinels: Vec<Address>,
    password: Option<watch::Receiver<Arc<[u8]>>>,
    tls: Option<watch::Receiver<ListenerCertificate>>,
}

/// Serves the groups of `node`'s cluster in the background, until the process exits. Returns the
/// bound address. The cluster need not be available.
///
/// # Errors
/// Fails if the address cannot be bound, or a file is invalid. Without a password or `no_password`,
/// also fails if the address is not on loopback or the cluster requires authentication.
pub fn serve(node: &Node, address: &str, options: ServerOptions) -> Result<SocketAddr, String> {
    let listen_error = |error: io::Error| format!("cannot listen on {address}: {error}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(listen_error)?;
    let listener = runtime.block_on(TcpListener::bind(address)).map_err(listen_error)?;
    SockRef::from(&listener).listen(LISTEN_BACKLOG).map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    check_exposure(node, address, &options)?;

    let ServerOptions { password_file, certificate, mut sentinels, state_file, .. } = options;
    let password = password_file.map(|path| reloading(move || read_password(&path))).transpose()?;
    let tls = certificate
        .map(|(chain, key)| reloading(move || read_certificate(&chain, &key)))
        .transpose()?;
    if let Some(tls) = tls.clone() {
        spawn("sentinel-expiry", move || ChainExpiry::monitor(|| tls.borrow().expiry))?;
    }
    sentinels.sort();
    sentinels.dedup();
    sentinels.retain(|sentinel| !sentinel.leads_to(address));

    let events = broadcast::Sender::new(MAX_PENDING_CHANGES);
    let mut view = track(node, state_file, events.clone())?;
    let _ = runtime.block_on(async { timeout(FIRST_READ_TIMEOUT, view.changed()).await });
    let server = Arc::new(Server { view, events, sentinels, password, tls });
    spawn("sentinel-io", move || runtime.block_on(server.accept(listener)))?;
    Ok(address)
}

fn check_exposure(node: &Node, address: SocketAddr, options: &ServerOptions) -> Result<(), String> {
    let is_remote = !address.ip().is_loopback();
    if options.password_file.is_none() && (is_remote || node.restricts_access()) {
        if !options.no_password {
            let subject = if is_remote { "remote access" } else { "the cluster" };
            return Err(format!(
                "cannot listen on {address}: {subject} requires authentication; pass \
                 --password-file FILE, or --no-password to show the groups' addresses to anyone"
            ));
        }
        tracing::warn!("anyone can list the groups and their addresses; pass --password-file");
    }
    if options.certificate.is_none() && is_remote {
        tracing::warn!("remote connections are unencrypted; pass --tls-cert and --tls-key");
    }
    Ok(())
}

/// Starts the threads that read and save the topology.
fn track(
    node: &Node,
    state_file: Option<PathBuf>,
    events: broadcast::Sender<Arc<[Event]>>,
) -> Result<watch::Receiver<Arc<View>>, String> {
    let state_file = state_file.map(StateFile::open).transpose()?;
    let (view, receiver) = watch::channel(Arc::new(View {
        topology: state_file.as_ref().and_then(StateFile::topology),
        outage: Some("the cluster has not responded yet".to_owned()),
    }));
    if let Some(mut file) = state_file {
        let view = receiver.clone();
        repeat("sentinel-save", SAVE_INTERVAL, move || {
            let view = Arc::clone(&view.borrow());
            file.save(view.topology.as_ref())
        })?;
    }
    let shards = node.shards(None, &ShardOptions::default());
    let shards = shards.map_err(|error| error.message().to_owned())?;
    let tracker = Tracker { groups: node.groups(), shards, view, events };
    spawn("sentinel-track", move || tracker.run())?;
    Ok(receiver)
}

/// Loads a value, and keeps it current.
fn reloading<T: Send + Sync + 'static>(
    load: impl Fn() -> Result<T, String> + Send + 'static,
) -> Result<watch::Receiver<T>, String> {
    let (sender, receiver) = watch::channel(load()?);
    repeat("sentinel-reload", RELOAD_INTERVAL, move || {
        sender.send_replace(load()?);
        Ok(())
    })?;
    Ok(receiver)
}

/// Repeats a file operation in its own thread. Logs only the first of consecutive failures.
fn repeat(
    name: &str,
    interval: Duration,
    mut operation: impl FnMut() -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    spawn(name, move || {
        let mut is_failing = false;
        loop {
            std::thread::sleep(interval);
            let result = operation();
            if !is_failing && let Err(error) = &result {
                tracing::warn!("{error}; keeping the previous version");
            }
            is_failing = result.is_err();
        }
    })
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start thread {name}: {error}"))
}

impl Server {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let clients = Clients::within_descriptor_limit();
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
            tokio::spawn(async move {
                tokio::select! {
                    () = evicted.notified() => {}
                    result = server.connection(socket, id, entry) => if let Err(error) = result {
                        tracing::debug!("{peer}: {error}");
                    }
                }
            });
            // Let an evicted connection close its descriptor before the next one is opened.
            tokio::task::yield_now().await;
        }
    }

    async fn connection(&self, socket: TcpStream, id: i64, entry: ClientEntry) -> io::Result<()> {
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let session = Session::new(id, self.password.as_ref().map(|p| Arc::clone(&p.borrow())));
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        match self.tls.as_ref().map(|tls| tls.borrow().acceptor.clone()) {
            Some(tls) => {
                let stream = timeout_at(deadline, tls.accept(socket)).await??;
                self.converse(stream, session, entry, deadline).await
            }
            None => self.converse(socket, session, entry, deadline).await,
        }
    }

    /// Serves one request or event at a time, so nothing accumulates for a client that is slow.
    async fn converse(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        mut session: Session,
        mut entry: ClientEntry,
        mut login_deadline: Instant,
    ) -> io::Result<()> {
        let mut input = Vec::new();
        let mut events = self.events.subscribe();
        while !session.has_quit {
            let is_subscriber = !session.subscriptions.is_empty();
            let request = tokio::select! {
                biased;
                () = sleep_until(login_deadline), if !session.is_authenticated => break,
                change = events.recv(), if is_subscriber => {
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
                session.execute(&request, Discovery { view: &view, sentinels: &self.sentinels })
            };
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
