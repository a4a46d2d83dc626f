//! [`Listener`]: accepts connections, each of which gets a thread.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::node::Node;

use super::clients::{ClientEntry, Clients};
use super::session::Session;
use super::startup;
use super::tls::CertificateFiles;
use super::users::Users;
use crate::engine::syntax::STACK_SIZE;
use crate::report;

/// Pause after a connection could not be accepted, for lack of file descriptors perhaps.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Files that say who may connect, and how.
#[derive(Debug, Default)]
pub struct ServerOptions {
    /// File of users. Without it everybody on this machine may read.
    pub users: Option<PathBuf>,
    /// Files with the certificate and its key. With them all connections have to be encrypted.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// State that all connections share.
pub struct Server {
    pub node: Node,
    pub clients: Arc<Clients>,
    pub users: Option<Users>,
    pub certificate: Option<CertificateFiles>,
}

/// A server that accepts connections until it is stopped.
pub struct Listener {
    server: Arc<Server>,
    address: SocketAddr,
}

impl Listener {
    /// Listens at an address, and answers from the cluster that `node` belongs to.
    ///
    /// # Errors
    /// The text says what is wrong with the address or a file.
    pub fn open(node: Node, address: &str, options: ServerOptions) -> Result<Listener, String> {
        let users = options.users.map(Users::open).transpose()?;
        let files = options.certificate;
        let certificate = files.map(|(own, key)| CertificateFiles::open(own, key)).transpose()?;
        let failed = |error: io::Error| format!("--listen {address}: {error}");
        let listener = TcpListener::bind(address).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        if users.is_none() && !address.ip().is_loopback() {
            return Err(format!(
                "--listen {address}: other machines would need no password: give --users FILE"
            ));
        }
        if certificate.is_none() && !address.ip().is_loopback() {
            report(format_args!(
                "other machines are answered in plain text: give --tls-cert and --tls-key"
            ));
        }
        let clients = Arc::default();
        let server = Arc::new(Server { node, clients, users, certificate });
        let accepting = Arc::clone(&server);
        let thread = std::thread::Builder::new().name("sql-accept".to_owned());
        thread
            .spawn(move || accept(&listener, &accepting))
            .map_err(|error| format!("no thread: {error}"))?;
        Ok(Listener { server, address })
    }

    /// Returns the address at which the server listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Ends all connections, and waits for them for at most `timeout`.
    pub fn stop(&self, timeout: Duration) {
        self.server.clients.stop(Instant::now() + timeout);
    }
}

fn accept(listener: &TcpListener, server: &Arc<Server>) {
    loop {
        let accepted = listener.accept().and_then(|(socket, peer)| {
            let Some(entry) = server.clients.admit(&socket)? else { return Ok(()) };
            let server = Arc::clone(server);
            let thread = std::thread::Builder::new().name("sql-client".to_owned());
            let serve = move || serve(&server, &entry, socket, peer);
            thread.stack_size(STACK_SIZE).spawn(serve).map(drop)
        });
        if let Err(error) = accepted {
            report(format_args!("a connection was not accepted: {error}"));
            std::thread::sleep(ACCEPT_PAUSE);
        }
    }
}

fn serve(server: &Server, entry: &ClientEntry, socket: TcpStream, peer: SocketAddr) {
    match startup::begin(server, entry, socket) {
        Ok(Some((channel, login))) => Session::run(server, entry, channel, login),
        // The client was told, or only wanted something to be cancelled.
        Ok(None) => {}
        // After other errors the client is only gone.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            report(format_args!("{peer}: {error}"));
        }
        Err(_) => {}
    }
}
