//! Socket creation and options.
//!
//! Sockets are kept off descriptors 0 to 2. Otherwise a host that has closed its standard streams
//! could write log output into a connection.

#![allow(unsafe_code)]

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use crate::base::{Error, Result};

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

fn os_error(what: &str) -> Error {
    Error::io(what, &std::io::Error::last_os_error())
}

/// Moves `fd` to a descriptor of 3 or higher, if necessary.
fn move_above_stdio(fd: OwnedFd) -> Result<OwnedFd> {
    if fd.as_raw_fd() > libc::STDERR_FILENO {
        return Ok(fd);
    }
    // SAFETY: we own `fd`, so it is open. A non-negative result is a new descriptor.
    let copy = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, 3) };
    if copy < 0 {
        return Err(os_error("cannot duplicate a socket"));
    }
    // SAFETY: `copy` is a new, open descriptor with no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}

/// File descriptors reserved for the log, member connections and handshakes. Clients cannot use
/// them.
const RESERVED_DESCRIPTORS: u64 = 192;

/// Returns whether the process is close to its file descriptor limit. The kernel allocates the
/// lowest free descriptor, so a high number means that nearly all are in use.
pub(super) fn is_low_on_fds(stream: &TcpStream) -> bool {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to a live `rlimit`.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return false;
    }
    let reserved = RESERVED_DESCRIPTORS.min(limit.rlim_cur / 2);
    u64::try_from(stream.as_raw_fd()).is_ok_and(|fd| fd >= limit.rlim_cur - reserved)
}

/// Creates a TCP socket for the address family of `address`.
pub(super) fn stream_socket(address: SocketAddr) -> Result<TcpSocket> {
    let family = if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    // SAFETY: `socket` takes no pointers and returns a new descriptor.
    let fd = unsafe {
        libc::socket(family, libc::SOCK_STREAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK, 0)
    };
    if fd < 0 {
        return Err(os_error("cannot create a socket"));
    }
    // SAFETY: `fd` is a new, open descriptor with no other owner.
    let fd = move_above_stdio(unsafe { OwnedFd::from_raw_fd(fd) })?;
    Ok(TcpSocket::from_std_stream(std::net::TcpStream::from(fd)))
}

/// Binds a non-blocking UDP socket.
pub(super) fn datagram_socket(address: SocketAddr) -> Result<UdpSocket> {
    let failed = |e: std::io::Error| Error::io(format!("cannot listen on {address}"), &e);
    let socket = UdpSocket::bind(address).map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    Ok(move_above_stdio(socket.into())?.into())
}

fn set(fd: RawFd, level: i32, option: i32, value: i32, what: &str) -> Result<()> {
    // SAFETY: the pointer and length describe a live `i32`, and the descriptor is open.
    let result = unsafe {
        libc::setsockopt(
            fd,
            level,
            option,
            (&raw const value).cast(),
            size_of::<i32>() as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(os_error(&format!("cannot set {what}"))) }
}

/// Applies `options` to a connected socket, and moves it off descriptors 0 to 2 if necessary.
pub(super) fn prepare(stream: TcpStream, options: &TcpOptions) -> Result<TcpStream> {
    let stream = if stream.as_raw_fd() > libc::STDERR_FILENO {
        stream
    } else {
        let failed =
            |e: std::io::Error| Error::io("cannot move a socket off descriptors 0 to 2", &e);
        let moved = move_above_stdio(stream.into_std().map_err(failed)?.into())?;
        TcpStream::from_std(moved.into()).map_err(failed)?
    };
    let fd = stream.as_raw_fd();
    let seconds = i32::try_from(options.keepalive.as_secs()).unwrap_or(i32::MAX).max(1);
    let user_timeout = i32::try_from(options.user_timeout.as_millis()).unwrap_or(i32::MAX);
    set(fd, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1, "TCP_NODELAY")?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, user_timeout, "TCP_USER_TIMEOUT")?;
    set(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1, "SO_KEEPALIVE")?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, seconds, "TCP_KEEPIDLE")?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, seconds, "TCP_KEEPINTVL")?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 3, "TCP_KEEPCNT")?;
    Ok(stream)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn get(fd: RawFd, level: i32, option: i32) -> i32 {
        let (mut value, mut size) = (0i32, size_of::<i32>() as libc::socklen_t);
        // SAFETY: both pointers are valid, and `size` is the size of `value`.
        assert_eq!(
            unsafe { libc::getsockopt(fd, level, option, (&raw mut value).cast(), &mut size) },
            0
        );
        value
    }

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
            for fd in [dialled.as_raw_fd(), accepted.as_raw_fd()] {
                assert!(fd > 2);
                assert_eq!(get(fd, libc::IPPROTO_TCP, libc::TCP_NODELAY), 1);
                assert_eq!(get(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT), 10_000);
                assert_eq!(get(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE), 1);
                // SAFETY: reads a flag of an open descriptor.
                assert_eq!(
                    unsafe { libc::fcntl(fd, libc::F_GETFD) } & libc::FD_CLOEXEC,
                    libc::FD_CLOEXEC
                );
            }
            assert!(dialled.peer_addr().is_ok() && accepted.peer_addr().is_ok());
        });
    }
}
