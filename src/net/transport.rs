//! Byte-stream transport. [`Transport`] is a trait so that a simulated network can replace TCP.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::base::close_on_fork::CloseOnFork;
use crate::base::{Error, Result, Status};

use super::socket::{self, TcpOptions};

/// If a machine has several addresses, the next address is dialled after this delay. Earlier
/// attempts continue in parallel.
const STAGGER: Duration = Duration::from_millis(250);

/// The boxed future returned by this module's traits.
pub type TransportFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A reliable, ordered, bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Duplex for T {}

/// Lets another thread wait for a stream's input in place of the stream's task, which saves a
/// wake-up. The methods may be called in any order, and from any thread.
pub trait InputWatch: Send + Sync {
    /// Keeps input from waking the task.
    fn divert(&self);
    /// Undoes [`InputWatch::divert`]. Input that is still unread wakes the task.
    fn restore(&self);
    /// Blocks for at most `timeout`, and returns whether the stream has input.
    fn wait(&self, timeout: Duration) -> bool;
    /// Ends the current or the next [`InputWatch::wait`].
    fn interrupt(&self);
}

/// A stream, with a watch if any thread may read and write it. The stream owns the watch.
pub type WatchedStream = (Box<dyn Duplex>, Option<Weak<dyn InputWatch>>);

/// Creates outgoing connections and listeners. To keep simulations deterministic, implementations
/// must not use their own threads, random numbers or clocks.
pub trait Transport: Send + Sync + 'static {
    /// Resolves a host name to numeric addresses. The caller enforces the timeout.
    fn resolve<'a>(&'a self, address: &'a str) -> TransportFuture<'a, Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(vec![address.to_owned()])))
    }
    /// Connects to one of the addresses returned by [`Transport::resolve`]. The caller enforces the
    /// timeout. Dropping the future cancels the attempt.
    fn dial<'a>(&'a self, addresses: &'a [String]) -> TransportFuture<'a, Result<Box<dyn Duplex>>>;
    /// Like [`Transport::dial`], for a stream that callers' threads use too, if that is possible.
    fn dial_watched<'a>(
        &'a self,
        addresses: &'a [String],
    ) -> TransportFuture<'a, Result<WatchedStream>> {
        Box::pin(async move { Ok((self.dial(addresses).await?, None)) })
    }
    /// Listens on `address`.
    fn listen<'a>(
        &'a self,
        address: &'a str,
    ) -> TransportFuture<'a, Result<Box<dyn TransportListener>>>;
    /// Returns whether the machine at `address` actively refuses connections because the port is
    /// closed. The caller enforces the timeout.
    fn is_port_closed<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool>;
    /// Returns whether `address` is reachable only from this machine. Plaintext is restricted to
    /// such addresses unless the unsafe option `insecure` is set.
    fn is_local<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool>;
}

/// Accepts connections.
pub trait TransportListener: Send + 'static {
    /// Returns the listen address, including the port actually bound.
    fn address(&self) -> String;
    /// Returns the next connection and its peer address. Cancellation-safe: dropping the future
    /// does not lose a connection.
    fn accept(&mut self) -> TransportFuture<'_, Result<(Box<dyn Duplex>, String)>>;
    /// Returns whether the process was close to its file descriptor limit at the last accept.
    fn is_low_on_fds(&self) -> bool {
        false
    }
}

/// TCP transport, configured by [`TcpOptions`]. Its descriptors are 3 or higher, and are closed on
/// exec and in forked children.
#[derive(Clone, Debug, Default)]
pub struct Tcp(pub TcpOptions);

async fn resolve(address: &str) -> Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let resolved = tokio::net::lookup_host(address).await.map_err(|e| {
        Error::new(
            Status::Unavailable,
            format!("cannot resolve {} in DNS: {e}", super::hello::sanitized(address)),
        )
    })?;
    Ok(resolved.collect())
}

impl Tcp {
    async fn connect(&self, addresses: &[String]) -> Result<TcpStream> {
        let no_address = || Error::new(Status::Unavailable, "the DNS lookup returned no address");
        let stream = connect_any(addresses.iter().filter_map(|at| at.parse().ok()).collect()).await;
        let stream = stream.map_err(|last| last.unwrap_or_else(no_address))?;
        socket::prepare(stream, &self.0)
    }
}

/// Returns the first connection that succeeds. Some of a machine's addresses may be unreachable, so
/// the attempts overlap. The next address is tried as soon as an attempt fails, or after
/// [`STAGGER`] without a result. On failure, returns the last error, or `None` if `addresses` is
/// empty.
async fn connect_any(addresses: Vec<SocketAddr>) -> std::result::Result<TcpStream, Option<Error>> {
    let mut addresses = addresses.into_iter();
    let (mut dials, mut last) = (JoinSet::new(), None);
    loop {
        if let Some(at) = addresses.next() {
            dials.spawn(async move {
                let failed =
                    |e| Error::new(Status::Unavailable, format!("cannot connect to {at}: {e}"));
                socket::stream_socket(at)?.connect(at).await.map_err(failed)
            });
        } else if dials.is_empty() {
            return Err(last);
        }
        let wait = if addresses.len() == 0 { Duration::MAX } else { STAGGER };
        match tokio::time::timeout(wait, dials.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            Ok(Some(Ok(Err(e)))) => last = Some(e),
            Ok(Some(Err(_)) | None) | Err(_) => {}
        }
    }
}

impl Transport for Tcp {
    fn resolve<'a>(&'a self, address: &'a str) -> TransportFuture<'a, Result<Vec<String>>> {
        Box::pin(
            async move { Ok(resolve(address).await?.iter().map(ToString::to_string).collect()) },
        )
    }

    fn dial<'a>(&'a self, addresses: &'a [String]) -> TransportFuture<'a, Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            Ok(Box::new(TcpConnection::new(self.connect(addresses).await?)) as Box<dyn Duplex>)
        })
    }

    #[cfg(linux_api)]
    fn dial_watched<'a>(
        &'a self,
        addresses: &'a [String],
    ) -> TransportFuture<'a, Result<WatchedStream>> {
        Box::pin(async move {
            super::watched_socket::watch(self.connect(addresses).await?)
                .map_err(|e| Error::io("cannot configure a connection", &e))
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
    ) -> TransportFuture<'a, Result<Box<dyn TransportListener>>> {
        Box::pin(async move {
            let at = resolve(address).await?.first().copied();
            let at = at.ok_or_else(|| {
                Error::invalid("listen", format_args!("{address} does not resolve to an address"))
            })?;
            let listening = || format!("cannot listen on {at}");
            let socket = socket::stream_socket(at)?;
            socket.set_reuseaddr(true).map_err(|e| Error::io(listening(), &e))?;
            socket.bind(at).map_err(|e| Error::io(listening(), &e))?;
            let listener = socket.listen(self.0.backlog).map_err(|e| Error::io(listening(), &e))?;
            let close_on_fork = CloseOnFork::new(&listener);
            Ok(Box::new(TcpAcceptor {
                _close_on_fork: close_on_fork,
                listener,
                options: self.0.clone(),
                low_on_fds: false,
            }) as Box<dyn TransportListener>)
        })
    }

    fn is_port_closed<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        Box::pin(async move {
            let all = resolve(address).await.unwrap_or_default();
            for at in &all {
                let Ok(socket) = socket::stream_socket(*at) else { return false };
                match socket.connect(*at).await {
                    Err(e) if e.kind() == std::io::ErrorKind::ConnectionRefused => {}
                    _ => return false,
                }
            }
            !all.is_empty()
        })
    }

    fn is_local<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        Box::pin(async move {
            resolve(address)
                .await
                .is_ok_and(|all| !all.is_empty() && all.iter().all(|a| a.ip().is_loopback()))
        })
    }
}

/// A TCP stream that is closed in forked children. A surviving child therefore cannot keep the
/// connection open, and the peer notices immediately when this process dies.
struct TcpConnection {
    /// Must be the first field, so that it is dropped before the descriptor is closed.
    _close_on_fork: CloseOnFork,
    stream: TcpStream,
}

impl TcpConnection {
    fn new(stream: TcpStream) -> TcpConnection {
        TcpConnection { _close_on_fork: CloseOnFork::new(&stream), stream }
    }
}

impl AsyncRead for TcpConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

struct TcpAcceptor {
    /// Closes the descriptor in forked children. Otherwise a child that outlives this process would
    /// keep the port bound. Must be the first field, so that it is dropped before the descriptor is
    /// closed.
    _close_on_fork: CloseOnFork,
    listener: TcpListener,
    options: TcpOptions,
    low_on_fds: bool,
}

impl TransportListener for TcpAcceptor {
    fn address(&self) -> String {
        self.listener.local_addr().map(|a| a.to_string()).unwrap_or_default()
    }

    fn accept(&mut self) -> TransportFuture<'_, Result<(Box<dyn Duplex>, String)>> {
        Box::pin(async move {
            let (stream, from) = self
                .listener
                .accept()
                .await
                .map_err(|e| Error::io("cannot accept a connection", &e))?;
            let stream = socket::prepare(stream, &self.options)?;
            self.low_on_fds = socket::is_low_on_fds(&stream);
            Ok((Box::new(TcpConnection::new(stream)) as Box<dyn Duplex>, from.to_string()))
        })
    }

    fn is_low_on_fds(&self) -> bool {
        self.low_on_fds
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_address_does_not_block_the_next() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // A listener with a full backlog ignores further connection attempts.
            let socket = socket::stream_socket("127.0.0.1:0".parse().unwrap()).unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let full = socket.listen(1).unwrap();
            let unresponsive = full.local_addr().unwrap();
            let _queued = [
                TcpStream::connect(unresponsive).await.unwrap(),
                TcpStream::connect(unresponsive).await.unwrap(),
            ];
            let good = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let wanted = good.local_addr().unwrap();
            let stream = connect_any(vec![unresponsive, wanted]).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), wanted);
        });
    }
}
