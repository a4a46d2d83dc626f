//! Bounds a listener's unauthenticated connections, without letting them lock anybody out.
//!
//! Rejecting new connections at the limit would hand the listener to whoever fills it first. A new
//! connection instead evicts another, which is chosen in three steps:
//!
//! 1. It comes from a host that has the most connections, so a flood does not affect other hosts.
//! 2. It is at the stage of the handshake at which that host has the most connections. A client
//!    that shares the flood's address is thus safe once it has passed the stage where the flood
//!    stalls.
//! 3. It is the oldest of those, after the oldest quarter. Sparing that quarter guarantees progress
//!    when so many legitimate clients reconnect that each would be evicted within a round trip.
//!    The listener's timeout ends the spared connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use super::descriptor;
use super::sync::lock;

/// A listener may have one pending connection for this many descriptors of the process's limit.
const DESCRIPTORS_PER_CONNECTION: u64 = 8;

/// An IPv6 host can use any address of its /64 network, so they all count as one.
fn host_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[derive(Debug)]
struct PendingEntry<T> {
    host: Option<IpAddr>,
    stage: u8,
    handle: T,
}

#[derive(Debug)]
struct PendingTable<T> {
    last_id: u64,
    entries: BTreeMap<u64, PendingEntry<T>>,
}

impl<T> PendingTable<T> {
    fn evict(&mut self) -> Option<T> {
        let mut rows: Vec<_> =
            self.entries.iter().map(|(id, entry)| (entry.host, entry.stage, *id)).collect();
        rows.sort_unstable();
        let mut by_size: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for host in rows.chunk_by(|a, b| a.0 == b.0) {
            for stage in host.chunk_by(|a, b| a.1 == b.1) {
                let ids = stage.iter().map(|(_, _, id)| id);
                by_size.entry((host.len(), stage.len())).or_default().extend(ids);
            }
        }
        let (_, mut ids) = by_size.pop_last()?;
        ids.sort_unstable();
        self.entries.remove(&ids[ids.len() / 4]).map(|entry| entry.handle)
    }
}

/// The unauthenticated connections of one listener. `T` is the means to close a connection.
/// Thread-safe.
#[derive(Debug)]
pub struct PendingConnections<T> {
    limit: usize,
    table: Arc<Mutex<PendingTable<T>>>,
}

impl<T> PendingConnections<T> {
    /// Allows `limit` connections, or fewer if they could exhaust the process's descriptors.
    pub fn new(limit: usize) -> PendingConnections<T> {
        let share = descriptor::limit().unwrap_or(u64::MAX) / DESCRIPTORS_PER_CONNECTION;
        let limit = limit.min(usize::try_from(share).unwrap_or(limit));
        let table = PendingTable { last_id: 0, entries: BTreeMap::new() };
        PendingConnections { limit, table: Arc::new(Mutex::new(table)) }
    }

    /// Registers a connection. At the limit, also returns a connection that the caller must close.
    pub fn admit(&self, host: Option<IpAddr>, handle: T) -> (PendingConnection<T>, Option<T>) {
        let mut table = lock(&self.table);
        let victim = if table.entries.len() >= self.limit { table.evict() } else { None };
        table.last_id += 1;
        let id = table.last_id;
        table.entries.insert(id, PendingEntry { host: host.map(host_of), stage: 0, handle });
        (PendingConnection { table: self.table.clone(), id }, victim)
    }
}

/// A connection can be evicted until this is dropped.
#[derive(Debug)]
pub struct PendingConnection<T> {
    table: Arc<Mutex<PendingTable<T>>>,
    id: u64,
}

impl<T> PendingConnection<T> {
    /// Records that the peer has completed a stage of the handshake.
    pub fn advance(&self) {
        if let Some(entry) = lock(&self.table).entries.get_mut(&self.id) {
            entry.stage = entry.stage.saturating_add(1);
        }
    }
}

impl<T> Drop for PendingConnection<T> {
    fn drop(&mut self) {
        lock(&self.table).entries.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_spares_other_hosts_later_stages_and_the_oldest() {
        let [flooder, other] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let pending = PendingConnections::new(8);
        let _oldest = pending.admit(flooder, "oldest");
        let mut flood: Vec<_> = (0..7).map(|_| pending.admit(flooder, "flood").0).collect();
        let _remote = pending.admit(other, "remote");
        let (advanced, _) = pending.admit(flooder, "advanced");
        advanced.advance();
        for _ in 0..100 {
            let (connection, victim) = pending.admit(flooder, "flood");
            assert_eq!(victim, Some("flood"));
            flood.push(connection);
        }
        drop(advanced);
        assert_eq!(pending.admit(other, "last").1, None);
    }

    #[test]
    fn host_is_an_ipv6_network_or_a_mapped_ipv4_address() {
        let pending = PendingConnections::new(8);
        let mut open = Vec::new();
        for n in 0..100 {
            let (host, name) = match n {
                10..15 => (format!("::ffff:10.0.0.{n}"), "client"),
                _ => (format!("2001:db8::{n}"), "flood"),
            };
            let (connection, victim) = pending.admit(host.parse().ok(), name);
            assert_ne!(victim, Some("client"));
            open.push(connection);
        }
    }
}
