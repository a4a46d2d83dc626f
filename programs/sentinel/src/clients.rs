//! Limits the number of connections.
//!
//! Rejecting new connections at the limit would let idle ones lock everybody out. A new connection
//! instead evicts one of the host that has the most; Sentinel clients reconnect. Connections that
//! have not logged in are counted separately, so that they can evict only each other. Without a
//! password, a connection logs in with its first request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tenure::base::sync::lock;
use tokio::sync::Notify;

/// Maximum number of connections that have logged in. It is Sentinel's default.
const MAX_LOGGED_IN: u64 = 10_000;
/// Maximum number of connections that have not.
const MAX_NEW: u64 = 2_500;

/// A connection's class. Subscribers are idle by nature, so a host loses them last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    New,
    LoggedIn,
    Subscriber,
}

/// The order of eviction within a host: the class, then the sequence number of the last activity.
type Rank = (Class, u64);

#[derive(Default)]
struct Pool {
    free: u64,
    hosts: BTreeMap<IpAddr, BTreeMap<Rank, Arc<Notify>>>,
    evictions: u64,
}

impl Pool {
    fn insert(&mut self, host: IpAddr, rank: Rank, evicted: Arc<Notify>) {
        if self.free == 0 {
            self.evict();
        }
        self.free -= 1;
        self.hosts.entry(host).or_default().insert(rank, evicted);
    }

    fn evict(&mut self) -> Option<()> {
        // The rank breaks ties. Otherwise the same host would always lose its newest connection.
        let (&host, connections) = self.hosts.iter().min_by_key(|(_, connections)| {
            (std::cmp::Reverse(connections.len()), connections.keys().next())
        })?;
        let rank = *connections.keys().next()?;
        self.remove(host, rank)?.notify_one();
        self.evictions += 1;
        if self.evictions.is_power_of_two() {
            tracing::warn!(
                "too many connections: closed one from {host} ({} so far)",
                self.evictions
            );
        }
        Some(())
    }

    fn remove(&mut self, host: IpAddr, rank: Rank) -> Option<Arc<Notify>> {
        let connections = self.hosts.get_mut(&host)?;
        let evicted = connections.remove(&rank)?;
        if connections.is_empty() {
            self.hosts.remove(&host);
        }
        self.free += 1;
        Some(evicted)
    }
}

struct Pools {
    new: Pool,
    logged_in: Pool,
    sequence: u64,
}

impl Pools {
    fn of(&mut self, class: Class) -> &mut Pool {
        if class == Class::New { &mut self.new } else { &mut self.logged_in }
    }

    fn insert(&mut self, host: IpAddr, class: Class, evicted: Arc<Notify>) -> Rank {
        self.sequence += 1;
        let rank = (class, self.sequence);
        self.of(class).insert(host, rank, evicted);
        rank
    }
}

/// The registry of open connections.
#[derive(Clone)]
pub struct Clients(Arc<Mutex<Pools>>);

impl Clients {
    /// Raises the process's file descriptor limit if necessary, and fits the connections into half
    /// of it. The other half is left to the member.
    pub fn within_descriptor_limit() -> Clients {
        let wanted = MAX_LOGGED_IN + MAX_NEW;
        let available = raise_descriptor_limit(2 * wanted) / 2;
        let pool = |most: u64| Pool { free: (most * available / wanted).max(1), ..Pool::default() };
        let pools = Pools { new: pool(MAX_NEW), logged_in: pool(MAX_LOGGED_IN), sequence: 0 };
        if available < wanted {
            let count = pools.logged_in.free;
            tracing::warn!(
                "the limit on open files allows only {count} Sentinel clients; raise `ulimit -n`"
            );
        }
        Clients(Arc::new(Mutex::new(pools)))
    }

    /// Registers a connection, which must close when `evicted` is notified.
    pub fn admit(&self, host: IpAddr, evicted: Arc<Notify>) -> ClientEntry {
        let rank = lock(&self.0).insert(host, Class::New, evicted);
        ClientEntry { clients: self.clone(), host, rank }
    }
}

/// Returns how many of the `wanted` descriptors the process may open.
fn raise_descriptor_limit(wanted: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let [soft, hard] = [limit.current, limit.maximum].map(|n| n.unwrap_or(wanted).min(wanted));
    let raised = Rlimit { current: Some(hard), ..limit };
    if soft < hard && setrlimit(Resource::Nofile, raised).is_ok() { hard } else { soft }
}

/// Keeps a connection registered until dropped.
pub struct ClientEntry {
    clients: Clients,
    host: IpAddr,
    rank: Rank,
}

impl ClientEntry {
    /// Records a request, and the connection's class after it.
    pub fn touch(&mut self, class: Class) {
        let mut pools = lock(&self.clients.0);
        if let Some(evicted) = pools.of(self.rank.0).remove(self.host, self.rank) {
            self.rank = pools.insert(self.host, class, evicted);
        }
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        lock(&self.clients.0).of(self.rank.0).remove(self.host, self.rank);
    }
}
