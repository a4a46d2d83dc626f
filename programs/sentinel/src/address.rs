//! Addresses, which Sentinel reports as a separate host and port.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::str::FromStr;

/// A host name or an IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// An IPv6 address has no brackets here.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// Returns whether this address leads to the local socket `listener`. May wait for DNS.
    pub(crate) fn leads_to(&self, listener: SocketAddr) -> bool {
        let matches = |resolved: SocketAddr| {
            // Only an address of this machine can be bound.
            resolved.ip() == listener.ip()
                || listener.ip().is_unspecified() && UdpSocket::bind((resolved.ip(), 0)).is_ok()
        };
        self.port == listener.port()
            && (&*self.host, self.port).to_socket_addrs().is_ok_and(|mut all| all.any(matches))
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        const EXPECTED: &str = "expected HOST:PORT, such as db-1:26379 or [fd00::1]:26379";
        let (host, port) = text.rsplit_once(':').ok_or(EXPECTED)?;
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let is_name = !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        match port.parse() {
            Ok(port @ 1..) if is_name || host.parse::<Ipv6Addr>().is_ok() => {
                Ok(Address { host: host.to_owned(), port })
            }
            _ => Err(EXPECTED),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}
