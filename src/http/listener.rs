//! Built-in HTTP/1.1 server for the operations endpoint. It runs on a dedicated thread and serves
//! one request per connection.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, HeaderName};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Notify, Semaphore, oneshot};

use super::access::{self, Audience};
use super::{OpsRequest, OpsResponse, dispatch};
use crate::base::close_on_fork::CloseOnFork;
use crate::base::pending::{PendingConnection, PendingConnections};
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::{Config, Error, Result, process, task};
use crate::node::{Node, WeakNode};

/// Maximum number of concurrent connections. A further connection evicts one of them.
const MAX_CONNECTIONS: usize = 128;
/// Maximum number of concurrent handlers that may block.
const MAX_HANDLERS: usize = 64;
const LISTEN_BACKLOG: i32 = 1024;
/// Maximum size of the request line and headers, in bytes.
const HEAD_MAX: usize = 8 << 10;
/// Timeout for reading the request head, and again for writing the response.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff after `accept` fails, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Interval between attempts to bind an address that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Opens a node by calling `open`. If `ops_listen` is set to an address, the operations endpoint is
/// served at that address. The endpoint starts before `open` is called, and stops when the node is
/// closed.
///
/// If the address is in use, binding is retried in the background, so that a port conflict does not
/// prevent the database from starting.
///
/// # Errors
/// The errors of `open`, [`crate::base::Status::InvalidArgument`] if the address is invalid, and
/// [`crate::base::Status::Io`] if the listener thread cannot be spawned.
pub fn open(config: &Config, open: impl FnOnce() -> Result<Node>) -> Result<Node> {
    let listener = OpsListener::start(config)?;
    let node = open()?;
    if let Some(listener) = listener {
        let _ = listener.served.node.set(node.downgrade());
        node.report_ops_listen(listener.bind_error.clone());
        node.attach(Box::new(listener));
    }
    Ok(node)
}

struct ServedNode {
    /// Empty until the node is open.
    node: OnceLock<WeakNode>,
    is_loopback: bool,
    /// A running handler outlives an evicted connection, so handlers need a limit of their own.
    handlers: Arc<Semaphore>,
}

/// A running listener. Dropping it releases the address.
struct OpsListener {
    served: Arc<ServedNode>,
    /// The bind error, for as long as the address is unavailable.
    bind_error: Arc<Mutex<Option<String>>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle>,
    generation: u64,
}

impl OpsListener {
    /// Starts the listener. Returns `None` if `ops_listen` is `off`.
    fn start(config: &Config) -> Result<Option<OpsListener>> {
        let address = config.get("ops_listen")?;
        if address == "off" {
            return Ok(None);
        }
        let addresses: Vec<_> = address
            .to_socket_addrs()
            .map_err(|e| Error::invalid("ops_listen", format_args!("{address}: {e}")))?
            .collect();
        let (bound, failure) = match bind(&addresses) {
            Ok(listener) => (Some(listener), None),
            Err(error) => {
                tracing::warn!(%error, "cannot bind ops_listen address {address}; retrying");
                (None, Some(format!("{address}: {error}")))
            }
        };
        let failure = Arc::new(Mutex::new(failure));
        let served = Arc::new(ServedNode {
            node: OnceLock::new(),
            handlers: Arc::new(Semaphore::new(MAX_HANDLERS)),
            is_loopback: addresses.iter().all(|address| address.ip().is_loopback()),
        });
        let (stop, stopped) = oneshot::channel();
        let (serving, bind_error) = (served.clone(), failure.clone());
        process::watch_forks();
        let thread = process::spawn("tenure-ops", move || {
            run(stopped, async {
                let listener = match bound {
                    Some(listener) => listener,
                    None => retry_bind(&addresses, &bind_error).await,
                };
                accept(listener, &serving).await
            })
        })?;
        let generation = process::generation();
        let (stop, thread) = (Some(stop), Some(thread));
        Ok(Some(OpsListener { served, bind_error: failure, stop, thread, generation }))
    }
}

fn bind(addresses: &[SocketAddr]) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(addresses)?;
    socket2::SockRef::from(&listener).listen(LISTEN_BACKLOG)?;
    listener.set_nonblocking(true)?;
    // If the host has closed its standard streams, the socket may have descriptor 0, 1 or 2, and
    // would receive the host's output. A duplicate always gets a descriptor above 2.
    listener.try_clone()
}

/// Retries binding until it succeeds.
async fn retry_bind(addresses: &[SocketAddr], bind_error: &Mutex<Option<String>>) -> TcpListener {
    loop {
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
        if let Ok(listener) = bind(addresses) {
            *lock(bind_error) = None;
            tracing::info!("ops_listen address bound; serving requests");
            return listener;
        }
    }
}

impl Drop for OpsListener {
    fn drop(&mut self) {
        if process::check_generation(self.generation).is_err() {
            // A forked child has neither the thread nor the socket.
            std::mem::forget((self.stop.take(), self.thread.take()));
            return;
        }
        drop(self.stop.take());
        // A request handler may drop the last node handle, and a thread cannot join itself.
        let other = self.thread.take().filter(|t| !t.is_current());
        if other.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the ops_listen thread panicked");
        }
    }
}

/// Main function of the listener thread.
fn run(stopped: oneshot::Receiver<()>, serve: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("tenure-ops")
        .max_blocking_threads(MAX_HANDLERS)
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return tracing::error!(%error, "cannot start the ops_listen runtime"),
    };
    runtime.block_on(async {
        tokio::select! {
            () = serve => {}
            _ = stopped => {}
        }
    });
    // Do not wait for blocking handlers. A drain in progress continues without its client.
    runtime.shutdown_background();
}

async fn accept(listener: TcpListener, served: &Arc<ServedNode>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot serve ops_listen"),
    };
    let _fork_guard = CloseOnFork::new(&listener);
    // Probes and metrics need no token, so no connection counts as authenticated.
    let connections = PendingConnections::new(MAX_CONNECTIONS);
    loop {
        let accepted = listener.accept().await;
        match accepted.and_then(|(stream, peer)| Ok((move_above_stdio(stream)?, peer))) {
            Ok((stream, peer)) => {
                let (evict, evicted) = oneshot::channel();
                let (pending, victim) = connections.admit(Some(peer.ip()), evict);
                drop(victim);
                let serving = serve(served.clone(), stream, peer, pending);
                task::spawn(async move {
                    tokio::select! {
                        () = serving => {}
                        _ = evicted => {}
                    }
                });
                // Let the new task read a request that has already arrived, so that its connection
                // is not evicted as idle.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection on ops_listen");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Moves the connection to a descriptor above 2, away from the standard streams.
fn move_above_stdio(stream: tokio::net::TcpStream) -> std::io::Result<tokio::net::TcpStream> {
    if stream.as_raw_fd() > libc::STDERR_FILENO {
        return Ok(stream);
    }
    tokio::net::TcpStream::from_std(stream.into_std()?.try_clone()?)
}

/// Serves one request.
async fn serve(
    served: Arc<ServedNode>,
    stream: tokio::net::TcpStream,
    peer: SocketAddr,
    pending: PendingConnection<oneshot::Sender<()>>,
) {
    let fork_guard = CloseOnFork::new(&stream);
    let responded = Arc::new(Notify::new());
    let notify = responded.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        pending.advance();
        let (served, notify) = (served.clone(), notify.clone());
        async move {
            let response = respond(served, request.into_parts().0, peer).await;
            notify.notify_one();
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IO_TIMEOUT).max_buf_size(HEAD_MAX);
    http.keep_alive(false).half_close(true);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    // Move the guard into a later variable, so that the guard is dropped before the connection
    // closes the descriptor.
    let _fork_guard = fork_guard;
    tokio::select! {
        _ = &mut connection => {}
        () = responded.notified() => drop(tokio::time::timeout(IO_TIMEOUT, connection).await),
    }
}

async fn respond(served: Arc<ServedNode>, head: Parts, peer: SocketAddr) -> Response<String> {
    let path = head.uri.path();
    let may_block = head.method == "POST" || path.starts_with("/health/replica/");
    let response = if path.starts_with("/health") && !may_block {
        served.handle(&head, peer)
    } else {
        // The other routes may block, so they run on a separate thread: health probes must stay
        // responsive in the meantime.
        let slot = served.handlers.clone().acquire_owned().await;
        let handle = move || {
            let _slot = slot;
            served.handle(&head, peer)
        };
        let result = tokio::task::spawn_blocking(handle).await;
        result.unwrap_or_else(|_| OpsResponse::text(500, "the request handler panicked"))
    };
    let mut sent = Response::new(response.body);
    *sent.status_mut() = hyper::StatusCode::from_u16(response.status).unwrap_or_default();
    for (name, value) in response.headers {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), value.try_into()) {
            sent.headers_mut().insert(name, value);
        }
    }
    sent
}

impl ServedNode {
    fn handle(&self, head: &Parts, peer: SocketAddr) -> OpsResponse {
        // A header value that is not text becomes an empty string, which fails every access check.
        let header = |name| head.headers.get(name).map(|v| v.to_str().unwrap_or_default());
        let request = OpsRequest {
            method: head.method.as_str(),
            target: head.uri.path_and_query().map_or("/", |target| target.as_str()),
            host: header(HOST),
            authorization: header(AUTHORIZATION),
            accept: header(ACCEPT),
            peer: Some(peer),
        };
        // Without a node there is nothing to protect, and nobody would count wrong tokens.
        let Some(node) = self.node.get().and_then(WeakNode::upgrade) else {
            return dispatch(None, &request, Audience::Public);
        };
        access::guard(&node, &request, self.is_loopback, |audience| {
            dispatch(Some(&node), &request, audience)
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    fn get(address: &str, target: &str) -> String {
        let mut connection = TcpStream::connect(address).unwrap();
        write!(connection, "GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn listener_starts_before_the_node_and_stops_with_it() {
        let pid = std::process::id();
        let address =
            format!("127.{}.{}.{}:7080", 64 + (pid >> 16) % 128, pid >> 8 & 255, pid & 255);
        let mut config = Config::new();
        config.set("ops_listen", &address).unwrap();
        let node = open(&config, || {
            assert!(get(&address, "/health/live").starts_with("HTTP/1.1 200 "));
            let starting = get(&address, "/health/ready");
            assert!(starting.starts_with("HTTP/1.1 503 ") && starting.contains("starting"));
            Node::open(&config)
        })
        .unwrap();
        assert!(get(&address, "/health/ready").starts_with("HTTP/1.1 200 "));
        node.close(*crate::waiting::LIMIT).unwrap();
        assert!(TcpStream::connect(&address).is_err());
        let error = open(&config, || Err(Error::invalid("node", "is invalid"))).unwrap_err();
        assert!(error.message().starts_with("node: "));
        assert!(TcpStream::connect(&address).is_err());
        config.set("ops_listen", "nonsense").unwrap();
        let error = open(&config, || Node::open(&config)).unwrap_err();
        assert!(error.message().starts_with("ops_listen: nonsense"), "{error}");
    }
}
