//! Socket creation and options.
//!
//! Sockets are kept off descriptors 0 to 2. Otherwise a host that has closed its standard streams
//! could write log output into a connection.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpSocket, TcpStream};

use crate::base::descriptor::{self, move_above_stdio};
use crate::base::{Error, Result, platform};

/// TCP socket options. `TCP_NODELAY` is always enabled.
#[derive(Clone, Debug)]
pub struct TcpOptions {
    /// The connection is closed if data stays unacknowledged for this long (`TCP_USER_TIMEOUT`).
    pub user_timeout: Duration,
    /// Idle time before the first keepalive probe, and the interval between probes
    /// (`SO_KEEPALIVE`). Rounded down to whole seconds, with a minimum of one.
    pub keepalive: Duration,
    /// Listen backlog: the maximum number of connections waiting to be accepted.
    pub backlog: u32,
}

impl Default for TcpOptions {
    fn default() -> TcpOptions {
        TcpOptions {
            user_timeout: Duration::from_secs(10),
            keepalive: Duration::from_secs(5),
            backlog: 512,
        }
    }
}

/// Number of file descriptors reserved for the Raft log, member connections and handshakes. Clients
/// cannot use them.
const RESERVED_DESCRIPTORS: u64 = 192;

/// Returns whether the process is close to its file descriptor limit. The kernel allocates the
/// lowest free descriptor, so if `stream` has a high descriptor, nearly all descriptors are in use.
pub(super) fn is_low_on_fds(stream: &TcpStream) -> bool {
    let Some(limit) = descriptor::limit() else { return false };
    let reserved = RESERVED_DESCRIPTORS.min(limit / 2);
    u64::try_from(stream.as_raw_fd()).is_ok_and(|fd| fd >= limit - reserved)
}

/// Creates a TCP socket for the address family of `address`.
pub(super) fn stream_socket(address: SocketAddr) -> Result<TcpSocket> {
    let create = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        move_above_stdio(socket.into())
    };
    let fd = create().map_err(|e| Error::io("cannot create a socket", &e))?;
    Ok(TcpSocket::from_std_stream(fd.into()))
}

/// Binds a non-blocking UDP socket.
pub(super) fn datagram_socket(address: SocketAddr) -> Result<UdpSocket> {
    let failed = |e: io::Error| Error::io(format!("cannot listen on {address}"), &e);
    let socket = UdpSocket::bind(address).map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    Ok(move_above_stdio(socket.into()).map_err(failed)?.into())
}

/// Moves a connection off descriptors 0 to 2, if necessary.
fn stream_above_stdio(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.as_raw_fd() > libc::STDERR_FILENO {
        return Ok(stream);
    }
    TcpStream::from_std(move_above_stdio(stream.into_std()?.into())?.into())
}

/// Applies `options` to a connected socket, and moves it off descriptors 0 to 2 if necessary.
pub(super) fn prepare(stream: TcpStream, options: &TcpOptions) -> Result<TcpStream> {
    let configure = || {
        let stream = stream_above_stdio(stream)?;
        let socket = SockRef::from(&stream);
        let interval = options.keepalive.max(Duration::from_secs(1));
        let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&keepalive.with_retries(3))?;
        platform::set_tcp_user_timeout(&socket, options.user_timeout)?;
        Ok(stream)
    };
    configure().map_err(|e| Error::io("cannot configure a connection", &e))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, unsafe_code)]
mod tests {
    use rustix::io::{FdFlags, fcntl_getfd};
    use rustix::net::sockopt;

    use super::*;

    #[test]
    fn sockets_have_options_and_avoid_stdio() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let at = listener.local_addr().unwrap();
            // SAFETY: the test process does not use its standard input.
            unsafe { libc::close(0) };
            let socket = stream_socket(at).unwrap();
            assert!(socket.as_raw_fd() > 2);
            let dialled =
                prepare(socket.connect(at).await.unwrap(), &TcpOptions::default()).unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            assert_eq!(accepted.as_raw_fd(), 0, "the kernel allocates the lowest descriptor");
            let accepted = prepare(accepted, &TcpOptions::default()).unwrap();
            for stream in [&dialled, &accepted] {
                assert!(stream.as_raw_fd() > 2);
                assert_eq!(sockopt::tcp_nodelay(stream), Ok(true));
                #[cfg(linux_api)]
                assert_eq!(sockopt::tcp_user_timeout(stream), Ok(10_000));
                assert_eq!(sockopt::socket_keepalive(stream), Ok(true));
                assert_eq!(fcntl_getfd(stream), Ok(FdFlags::CLOEXEC));
            }
            assert!(dialled.peer_addr().is_ok() && accepted.peer_addr().is_ok());
        });
    }
}
