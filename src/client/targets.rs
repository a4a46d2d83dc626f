//! [`MemberTargets`]: the known member addresses and round-robin failover between them. A *target*
//! is one of these addresses. The client sends its requests to the *current* target.

use std::sync::Arc;

use tokio::sync::Notify;

use crate::base::{Error, Status};
use crate::net::{Connection, ConnectionClass, LinkState, Net, Peer};

/// Maximum number of tracked addresses. Clusters have far fewer members.
const TARGETS_MAX: usize = 64;

/// Identifies an address. IDs are never reused, so a stale ID is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TargetId(u64);

struct MemberTarget {
    id: TargetId,
    address: String,
    /// The address comes from the `connect` setting and is never removed.
    is_configured: bool,
    peer: Option<Peer>,
}

impl MemberTarget {
    fn peer(&mut self, net: &Net) -> &Peer {
        self.peer.get_or_insert_with(|| net.peer(None, vec![self.address.clone()]))
    }
}

/// The known member addresses, one of which is the current target.
pub(super) struct MemberTargets {
    /// Configured addresses come first. Never empty.
    all: Vec<MemberTarget>,
    current: usize,
    last_id: u64,
    exhausted: Arc<Notify>,
}

impl MemberTargets {
    pub fn new(addresses: Vec<String>) -> MemberTargets {
        let mut targets =
            MemberTargets { all: Vec::new(), current: 0, last_id: 0, exhausted: Arc::default() };
        targets.add_all(addresses.into_iter());
        targets.all.iter_mut().for_each(|target| target.is_configured = true);
        targets
    }

    fn add(&mut self, address: String) -> usize {
        self.all.iter().position(|t| t.address == address).unwrap_or_else(|| {
            self.last_id += 1;
            let id = TargetId(self.last_id);
            self.all.push(MemberTarget { id, address, is_configured: false, peer: None });
            self.all.len() - 1
        })
    }

    /// Returns the current target's ID and peer.
    pub fn current(&mut self, net: &Net) -> (TargetId, Peer) {
        // A peer keeps its name resolved without connecting, so a failover does not need DNS.
        self.all.iter_mut().for_each(|target| _ = target.peer(net));
        let target = &mut self.all[self.current];
        (target.id, target.peer(net).clone())
    }

    pub fn current_id(&self) -> TargetId {
        self.all[self.current].id
    }

    /// Returns the peer for `address`, adding the address if it is new.
    pub fn peer(&mut self, net: &Net, address: &str) -> Peer {
        let index = self.add(address.to_owned());
        self.all[index].peer(net).clone()
    }

    /// Fails over to the next address if `target` is still current. If several requests to one
    /// target fail concurrently, the client therefore advances by only one address.
    pub fn fail_over(&mut self, target: TargetId) {
        if self.current_id() == target {
            self.current = (self.current + 1) % self.all.len();
            if self.current == 0 {
                self.exhausted.notify_one();
            }
        }
    }

    /// Returns a signal that is notified whenever failover wraps around to the first address.
    pub fn exhausted(&self) -> Arc<Notify> {
        self.exhausted.clone()
    }

    /// Returns the addresses in the `connect` setting.
    pub fn configured(&self) -> Vec<String> {
        self.all.iter().filter(|t| t.is_configured).map(|t| t.address.clone()).collect()
    }

    /// Fails over to the next address if `connection` belongs to the current target.
    pub fn fail_over_from_connection(&mut self, net: &Net, connection: &Connection) {
        let (target, peer) = self.current(net);
        if let LinkState::Up(current) = peer.state(ConnectionClass::Client)
            && current.id() == connection.id()
        {
            self.fail_over(target);
        }
    }

    /// Adds addresses, up to the limit.
    pub fn add_all(&mut self, addresses: impl Iterator<Item = String>) {
        for address in addresses {
            if self.all.len() < TARGETS_MAX && !address.is_empty() {
                self.add(address);
            }
        }
    }

    /// Replaces the addresses learned from the cluster with those of the current members. The
    /// address of a removed member must be forgotten, because it may be reassigned to an unrelated
    /// process.
    pub fn set_members(&mut self, addresses: Vec<String>) {
        let in_use = self.current_id();
        self.all.retain(|t| t.is_configured || t.id == in_use || addresses.contains(&t.address));
        self.current = self.all.iter().position(|t| t.id == in_use).unwrap_or(0);
        self.add_all(addresses.into_iter());
    }

    /// Switches to `address` if it is connected. Otherwise starts connecting to it.
    pub fn prefer(&mut self, net: &Net, address: String) {
        if address.is_empty()
            || self.all[self.current].address == address
            || self.all.len() >= TARGETS_MAX
        {
            return;
        }
        let index = self.add(address);
        if let LinkState::Up(connection) = self.all[index].peer(net).state(ConnectionClass::Client)
            && connection.is_open()
        {
            self.current = index;
        }
    }

    /// Returns each unreachable address with its last connection error.
    pub fn failures(&self) -> Vec<(String, Error)> {
        let failure =
            |t: &MemberTarget| t.peer.as_ref()?.failure().map(|error| (t.address.clone(), error));
        self.all.iter().filter_map(failure).collect()
    }

    /// Returns an error if the last attempt to connect has failed for every address. It is a
    /// refusal only if most addresses refuse, because one of them may have passed to another
    /// cluster.
    pub fn error(&self) -> Option<Error> {
        let failures = self.failures();
        if failures.len() < self.all.len() {
            return None;
        }
        let refusals = failures.iter().filter(|(_, error)| error.status() == Status::Refused);
        let (status, summary) = if refusals.count() * 2 > failures.len() {
            (Status::Refused, "the members refuse this client")
        } else {
            (Status::Unavailable, "no member is reachable")
        };
        let causes: Vec<String> =
            failures.iter().map(|(address, e)| format!("{address} ({})", e.message())).collect();
        Some(Error::new(status, format!("{summary}: {}", causes.join(", "))))
    }

    pub fn addresses(&self) -> Vec<String> {
        self.all.iter().map(|t| t.address.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_members_are_forgotten_but_configured_addresses_are_kept() {
        let list = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        let mut targets = MemberTargets::new(list(&["balancer"]));
        targets.set_members(list(&["a", "b", "c"]));
        targets.set_members(list(&["a", "c", "d"]));
        assert_eq!(targets.addresses(), ["balancer", "a", "c", "d"]);
    }
}
