//! Datagram transport. [`Datagrams`] is a trait so that simulations can replace UDP.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::base::close_on_fork::CloseOnFork;
use crate::base::rejections::Rejections;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, Result, task};

use super::transport::TransportFuture;
use super::{now, socket};

/// Maximum datagram size, in bytes. Small enough to avoid fragmentation on common networks.
pub const DATAGRAM_MAX: usize = 1_200;
/// Time for which a DNS result is reused. If a peer restarts with a new IP address, it receives no
/// datagrams until its host name is resolved again. The interval must therefore be shorter than the
/// time that the failure detector takes to declare the peer dead.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a lookup that has not finished is started again.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of entries in the DNS cache.
const LOOKUPS_MAX: usize = 16_384;

/// Sends and receives datagrams, which may be lost, duplicated or reordered.
pub trait Datagrams: Send + Sync + 'static {
    /// Returns the local address, including the port actually bound.
    fn address(&self) -> String;
    /// Sends a datagram to `host:port` on a best-effort basis. Does not block.
    fn send(&self, address: &str, datagram: &[u8]);
    /// Receives a pending datagram, if any, and returns its length. A datagram larger than `buffer`
    /// is truncated.
    fn try_receive(&self, buffer: &mut [u8]) -> Option<usize>;
    /// Waits until a datagram may be available. Spurious wakeups are possible.
    fn readable(&self) -> TransportFuture<'_, ()>;
}

/// DNS cache entry.
struct HostLookup {
    records: Vec<SocketAddr>,
    next: Instant,
}

#[derive(Default)]
struct HostLookups {
    by_name: HashMap<String, HostLookup>,
    /// For the records of the names that have several: when a datagram last came from each.
    heard_at: HashMap<SocketAddr, Option<Instant>>,
}

impl HostLookups {
    /// A peer may listen on only one of its name's records, such as the IPv4 one, and a datagram to
    /// another is lost without a trace. The peer's own datagrams show which record it is.
    fn choose(&self, name: &str) -> Option<SocketAddr> {
        let records = self.by_name.get(name)?.records.iter().rev().copied();
        records.max_by_key(|record| self.heard_at.get(record).copied().flatten())
    }

    /// Stores the result of a lookup. If it is empty, the previous records stay.
    fn update(&mut self, name: &str, records: Vec<SocketAddr>) {
        let Some(lookup) = self.by_name.get_mut(name) else { return };
        lookup.next = now() + LOOKUP_INTERVAL;
        if records.is_empty() {
            return;
        }
        for old in lookup.records.iter().filter(|old| !records.contains(old)) {
            self.heard_at.remove(old);
        }
        if records.len() > 1 {
            records.iter().for_each(|record| _ = self.heard_at.entry(*record).or_default());
        }
        lookup.records = records;
    }
}

/// A UDP socket. Its descriptor is 3 or higher, and is closed on exec and in forked children.
pub struct UdpDatagrams {
    /// Must be the first field, so that it is dropped before the descriptor is closed.
    _close_on_fork: CloseOnFork,
    socket: UdpSocket,
    bound: SocketAddr,
    runtime: Handle,
    lookups: Arc<Mutex<HostLookups>>,
}

/// Converts `address` to the address family of a socket bound to `bound`, if possible.
fn reachable(bound: SocketAddr, address: SocketAddr) -> Option<SocketAddr> {
    match (bound.ip(), address.ip()) {
        (IpAddr::V6(own), IpAddr::V4(ip))
            if own.is_unspecified() || own.to_ipv4_mapped().is_some() =>
        {
            Some((ip.to_ipv6_mapped(), address.port()).into())
        }
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => None,
        _ => Some(address),
    }
}

impl UdpDatagrams {
    /// Binds a socket to `host:port`. May block on a DNS lookup.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if the host name resolves to no address, or
    /// [`crate::base::Status::Io`] if the lookup or the bind fails.
    pub fn bind(address: &str, runtime: &Handle) -> Result<UdpDatagrams> {
        let failed = |e: std::io::Error| Error::io(format!("cannot listen on {address}"), &e);
        let at = address.to_socket_addrs().map_err(failed)?.next().ok_or_else(|| {
            Error::invalid(
                "gossip_listen",
                format_args!("{address} does not resolve to an address"),
            )
        })?;
        let _runtime_guard = runtime.enter();
        let socket = UdpSocket::from_std(socket::datagram_socket(at)?).map_err(failed)?;
        Ok(UdpDatagrams {
            _close_on_fork: CloseOnFork::new(&socket),
            bound: socket.local_addr().map_err(failed)?,
            socket,
            runtime: runtime.clone(),
            lookups: Arc::default(),
        })
    }

    /// Returns the cached address of `host:port`, if any. Starts a background lookup if the cache
    /// entry is missing or stale.
    fn resolve(&self, address: &str) -> Option<SocketAddr> {
        if let Ok(address) = address.parse() {
            return reachable(self.bound, address);
        }
        let mut lookups = lock(&self.lookups);
        let resolved = lookups.choose(address);
        if lookups.by_name.get(address).is_none_or(|lookup| lookup.next <= now()) {
            if lookups.by_name.len() >= LOOKUPS_MAX {
                *lookups = HostLookups::default();
            }
            let next = now() + LOOKUP_TIMEOUT;
            let unknown = HostLookup { records: Vec::new(), next };
            lookups.by_name.entry(address.to_owned()).or_insert(unknown).next = next;
            self.start_lookup(address.to_owned());
        }
        resolved
    }

    fn start_lookup(&self, address: String) {
        let (lookups, bound) = (self.lookups.clone(), self.bound);
        drop(task::spawn_on(&self.runtime, async move {
            let records = tokio::net::lookup_host(&address).await;
            let records = records.into_iter().flatten().filter_map(|at| reachable(bound, at));
            lock(&lookups).update(&address, records.collect());
        }));
    }
}

impl Datagrams for UdpDatagrams {
    fn address(&self) -> String {
        self.bound.to_string()
    }

    fn send(&self, address: &str, datagram: &[u8]) {
        if let Some(address) = self.resolve(address) {
            // Treat a send error as packet loss. The caller notices the missing reply.
            let _ = self.socket.try_send_to(datagram, address);
        }
    }

    fn try_receive(&self, buffer: &mut [u8]) -> Option<usize> {
        let (length, source) = self.socket.try_recv_from(buffer).ok()?;
        if let Some(heard_at) = lock(&self.lookups).heard_at.get_mut(&source) {
            *heard_at = Some(now());
        }
        Some(length)
    }

    fn readable(&self) -> TransportFuture<'_, ()> {
        Box::pin(async {
            // Ignore an error here, because the next receive call gets the same error.
            let _ = self.socket.readable().await;
        })
    }
}

/// Why a datagram was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropReason {
    /// The datagram is larger than [`DATAGRAM_MAX`].
    Oversize,
    /// The format version is unknown.
    Version,
    /// The encryption key is unknown.
    Key,
    /// Authentication failed: the datagram was modified, forged, or meant for another receiver.
    Mac,
    /// The datagram is a duplicate, or is older than the sender's replay window.
    Replay,
    /// The sending process has since exited.
    OldSession,
    /// The sender is not listed in the ledger.
    Unlisted,
    /// The datagram is malformed.
    Malformed,
}

impl DropReason {
    /// Returns the name used in status output.
    pub fn as_str(self) -> &'static str {
        match self {
            DropReason::Oversize => "oversize",
            DropReason::Version => "version",
            DropReason::Key => "key",
            DropReason::Mac => "mac",
            DropReason::Replay => "replay",
            DropReason::OldSession => "old_session",
            DropReason::Unlisted => "unlisted",
            DropReason::Malformed => "malformed",
        }
    }

    fn description(self) -> &'static str {
        match self {
            DropReason::Oversize => "it exceeds the maximum datagram size",
            DropReason::Version => "unknown format version",
            DropReason::Key => "unknown encryption key",
            DropReason::Mac => {
                "authentication failed (modified, or meant for another process or cluster)"
            }
            DropReason::Replay => "duplicate, or older than the replay window",
            DropReason::OldSession => "sent by a previous session of the peer",
            DropReason::Unlisted => "the sender is not registered in the ledger",
            DropReason::Malformed => "malformed message",
        }
    }

    /// Returns whether such drops are expected as processes join and leave.
    fn is_expected(self) -> bool {
        matches!(self, DropReason::OldSession | DropReason::Unlisted)
    }
}

/// Counters of dropped datagrams, by reason.
#[derive(Debug, Default)]
pub struct DropCounts(Rejections<DropReason>);

impl DropCounts {
    /// Counts a dropped datagram. Each reason is logged at most once every ten seconds.
    pub fn record(&self, reason: DropReason) {
        if let Some(count) = self.0.record(reason) {
            let text = reason.description();
            if reason.is_expected() {
                tracing::debug!(count, "dropped a datagram: {text}");
            } else {
                tracing::warn!(count, "dropped a datagram: {text}");
            }
        }
    }

    /// Returns the cumulative drop count for each reason.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.counts().into_iter().map(|(reason, count)| (reason.as_str(), count)).collect_tree()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Resends until a datagram arrives, because datagrams are dropped while the DNS lookup is
    /// pending.
    async fn assert_arrives(from: &UdpDatagrams, to: &UdpDatagrams, address: &str) {
        let mut buffer = [0; 4];
        let arrival = async {
            while to.try_receive(&mut buffer).is_none() {
                from.send(address, b"hello");
                drop(tokio::time::timeout(Duration::from_millis(20), to.readable()).await);
            }
        };
        tokio::time::timeout(*crate::waiting::LIMIT, arrival).await.unwrap();
        assert_eq!(&buffer, b"hell");
    }

    #[test]
    fn datagrams_reach_host_names_and_both_address_families() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let bind = |address| UdpDatagrams::bind(address, runtime.handle());
        let (a, b) = (bind("127.0.0.1:0").unwrap(), bind("127.0.0.1:0").unwrap());
        runtime.block_on(assert_arrives(&a, &b, &b.address()));
        runtime.block_on(assert_arrives(&a, &b, &format!("localhost:{}", b.bound.port())));
        // IPv6 may be unavailable on this machine.
        if let Ok(both) = bind("[::]:0") {
            runtime.block_on(assert_arrives(&both, &b, &b.address()));
        }
        let port = a.address();
        assert!(bind(&port).is_err(), "the port is in use");
        drop(a);
        assert!(bind(&port).is_ok());
    }

    #[tokio::test]
    async fn record_on_which_the_peer_listens_is_learned_from_its_datagrams() {
        let bind = || UdpDatagrams::bind("127.0.0.1:0", &Handle::current()).unwrap();
        let (sender, peer, other) = (bind(), bind(), bind());
        {
            let mut lookups = lock(&sender.lookups);
            let unknown = HostLookup { records: Vec::new(), next: now() };
            lookups.by_name.insert("name".to_owned(), unknown);
            lookups.update("name", vec![other.bound, peer.bound]);
            lookups.by_name.get_mut("name").unwrap().next += Duration::from_secs(3_600);
        }
        assert_arrives(&sender, &other, "name").await;
        assert_arrives(&peer, &sender, &sender.address()).await;
        assert_arrives(&sender, &peer, "name").await;
    }

    #[tokio::test(start_paused = true)]
    async fn hung_lookup_is_started_again() {
        // Nothing drives this runtime, so its lookups never finish.
        let stalled = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let socket = UdpDatagrams::bind("127.0.0.1:0", stalled.handle()).unwrap();
        for lookups in [1, 1, 2] {
            socket.send("localhost:1", b"hello");
            assert_eq!(stalled.metrics().num_alive_tasks(), lookups);
            tokio::time::sleep(LOOKUP_TIMEOUT / 2).await;
        }
        stalled.shutdown_background();
    }
}
