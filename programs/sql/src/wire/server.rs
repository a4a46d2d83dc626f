//! Accepts connections and starts a thread for each.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tenure::base::pending::{PendingConnection, PendingConnections};
use tenure::node::{ChainExpiry, Node};

use super::clients::{ClientEntry, Clients};
use super::session::Session;
use super::startup;
use super::tls::CertificateFiles;
use super::users::Users;
use crate::engine::syntax::STACK_SIZE;

/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of connections that have not authenticated yet.
const MAX_UNAUTHENTICATED: usize = 128;
const LISTEN_BACKLOG: i32 = 1024;

/// Authentication and TLS options.
#[derive(Debug, Default)]
pub struct ServerOptions {
    /// The user file, which lists each user's name, privilege level and password hash. Without it,
    /// any local client has read-only access.
    pub users: Option<PathBuf>,
    /// The certificate and private key files. If set, all connections must use TLS.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// State that all connections share.
pub struct Server {
    pub node: Node,
    pub clients: Arc<Clients>,
    pub users: Option<Users>,
    pub certificate: Option<Arc<CertificateFiles>>,
}

/// A server that accepts connections until it is stopped.
pub struct Listener {
    server: Arc<Server>,
    address: SocketAddr,
}

impl Listener {
    /// Listens on `address` and serves the tables of `node`'s cluster.
    ///
    /// # Errors
    /// Fails if the address cannot be bound, or a file is invalid. Without a user file, also fails
    /// if the address is not on loopback or the cluster requires authentication.
    pub fn open(node: Node, address: &str, options: ServerOptions) -> Result<Listener, String> {
        let users = options.users.map(Users::open).transpose()?;
        let files = options.certificate;
        let certificate = files
            .map(|(chain, key)| CertificateFiles::open(chain, key).map(Arc::new))
            .transpose()?;
        let listen_error = |error: io::Error| format!("cannot listen on {address}: {error}");
        let listener = TcpListener::bind(address).map_err(listen_error)?;
        SockRef::from(&listener).listen(LISTEN_BACKLOG).map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        if users.is_none() && !address.ip().is_loopback() {
            return Err(format!(
                "cannot listen on {address}: remote access requires authentication; \
                 pass --users FILE"
            ));
        }
        if users.is_none() && node.restricts_access() {
            return Err(format!(
                "cannot listen on {address}: the cluster requires authentication, but any local \
                 user could query it through this server; pass --users FILE"
            ));
        }
        if certificate.is_none() && !address.ip().is_loopback() {
            tracing::warn!("remote connections are unencrypted; pass --tls-cert and --tls-key");
        }
        let clients = Arc::default();
        let server = Arc::new(Server { node, clients, users, certificate });
        if let Some(files) = server.certificate.clone() {
            let thread = std::thread::Builder::new().name("sql-expiry".to_owned());
            thread
                .spawn(move || ChainExpiry::monitor(|| files.current().expiry.clone()))
                .map_err(|error| format!("cannot start the certificate thread: {error}"))?;
        }
        let accepting = Arc::clone(&server);
        let thread = std::thread::Builder::new().name("sql-accept".to_owned());
        thread
            .spawn(move || accept(&listener, &accepting))
            .map_err(|error| format!("cannot start the listener thread: {error}"))?;
        Ok(Listener { server, address })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Shuts down all connections, and waits up to `timeout` for them to close.
    pub fn stop(&self, timeout: Duration) {
        self.server.clients.stop(Instant::now() + timeout);
    }
}

fn accept(listener: &TcpListener, server: &Arc<Server>) {
    let logins = PendingConnections::new(MAX_UNAUTHENTICATED);
    loop {
        let accepted = listener.accept().and_then(|(socket, peer)| {
            let Some(entry) = server.clients.admit(&socket)? else { return Ok(()) };
            let (pending, victim) = logins.admit(Some(peer.ip()), entry.id());
            if let Some(victim) = victim {
                server.clients.evict(victim);
            }
            let server = Arc::clone(server);
            let thread = std::thread::Builder::new().name("sql-client".to_owned());
            let serve = move || serve(&server, &entry, pending, socket, peer);
            thread.stack_size(STACK_SIZE).spawn(serve).map(drop)
        });
        if let Err(error) = accepted {
            tracing::warn!("cannot accept a connection: {error}");
            std::thread::sleep(ACCEPT_BACKOFF);
        }
    }
}

fn serve(
    server: &Server,
    entry: &ClientEntry,
    pending: PendingConnection<i32>,
    socket: TcpStream,
    peer: SocketAddr,
) {
    match startup::handshake(server, entry, pending, socket, peer) {
        Ok(Some((channel, login))) => Session::run(server, entry, channel, login),
        // The login was rejected, or the connection was a cancel request.
        Ok(None) => {}
        // Only protocol violations are logged; other errors are usually a disconnect or a login
        // timeout.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let message = format!("rejected an SQL client: {error}");
            server.node.record_rejection("sql_protocol", Some(peer), &message);
        }
        Err(_) => {}
    }
}
