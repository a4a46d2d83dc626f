//! The groups as Sentinel clients see them, and the events that announce a change.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tenure::replication::{GroupPrimary, GroupStatus, ReplicaState, ReplicaStatus};

use crate::address::Address;

const SWITCH_MASTER: &str = "+switch-master";
const NEW_REPLICA: &str = "+slave";
const DOWN: &str = "+sdown";
const UP: &str = "-sdown";
/// The channels on which events are published.
pub const CHANNELS: [&str; 4] = [SWITCH_MASTER, NEW_REPLICA, DOWN, UP];

/// The groups, by name.
pub type Topology = BTreeMap<String, Group>;

/// What this process knows about the cluster.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// `None` until the groups have been read.
    pub topology: Option<Topology>,
    /// Why the cluster cannot be read. A primary is then down unless it confirms its role.
    pub outage: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The last known primary. It is down while the group has no primary.
    pub primary: Option<Instance>,
    pub epoch: u64,
    pub lease_ttl: Duration,
    pub switchover_timeout: Duration,
    pub replicas: Vec<Instance>,
    /// The servers that are omitted because their address is not `HOST:PORT`.
    pub unlisted: Vec<String>,
}

/// A database server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub node: String,
    pub address: Address,
    pub is_down: bool,
    pub is_link_down: bool,
    pub priority: u32,
    /// The end of the server's log, or 0 if that is unknown.
    pub offset: u64,
    pub since: Since,
}

/// When this process first saw a server in its current state. See [`Group::dated`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Since {
    pub role: Option<Instant>,
    pub down: Option<Instant>,
    pub link_down: Option<Instant>,
}

/// A Pub/Sub message.
#[derive(Debug)]
pub struct Event {
    pub channel: &'static str,
    pub message: String,
}

impl View {
    /// Returns a group, or an empty one if it is unknown.
    pub fn group(&self, name: &str) -> &Group {
        static UNKNOWN: LazyLock<Group> = LazyLock::new(Group::default);
        self.topology.as_ref().and_then(|groups| groups.get(name)).unwrap_or(&UNKNOWN)
    }
}

impl Instance {
    /// Returns a server that is up.
    pub fn at(node: &str, address: Address) -> Instance {
        Instance {
            node: node.to_owned(),
            address,
            is_down: false,
            is_link_down: false,
            priority: 0,
            offset: 0,
            since: Since::default(),
        }
    }

    fn new(status: &ReplicaStatus) -> Option<Instance> {
        // A lagging replica serves reads, as under Sentinel, but only once it has reached the
        // primary's epoch. A frozen former primary has not, although it may still have a session.
        let has_data = status.state == ReplicaState::InSync || status.lag_offset.is_some();
        let is_healthy = status.alive && !status.unreachable && status.unhealthy.is_none();
        // A primary that serves on promises has no session.
        let is_up = status.state == ReplicaState::Primary || has_data && is_healthy;
        Some(Instance {
            is_down: !is_up,
            is_link_down: status.link_down,
            priority: status.priority,
            offset: status.position.map_or(0, |position| position.offset),
            ..Instance::at(&status.node, status.address.parse().ok()?)
        })
    }

    /// Returns whether a replica is receiving its primary's log.
    pub fn has_link(&self) -> bool {
        !self.is_down && !self.is_link_down
    }

    /// Sets [`Instance::since`]. `peers` are the servers that had the same role before.
    fn date(&mut self, peers: &[Instance], now: Instant) {
        let old = peers.iter().find(|old| old.node == self.node).map(|old| old.since);
        let old = old.unwrap_or_default();
        self.since = Since {
            role: old.role.or(Some(now)),
            down: self.is_down.then(|| old.down.unwrap_or(now)),
            link_down: (!self.has_link()).then(|| old.link_down.unwrap_or(now)),
        };
    }
}

impl Group {
    /// Returns the group that results from a newer status.
    pub fn updated(&self, status: &GroupStatus) -> Group {
        let mut group = Group {
            epoch: status.epoch.unwrap_or(self.epoch),
            lease_ttl: status.settings.lease_ttl,
            switchover_timeout: status.settings.switchover_timeout,
            ..Group::default()
        };
        for replica in &status.replicas {
            match Instance::new(replica) {
                None => group.unlisted.push(replica.node.clone()),
                primary if replica.state == ReplicaState::Primary => group.primary = primary,
                Some(instance) => group.replicas.push(instance),
            }
        }
        // A group that has never had a primary shares only its name with a dropped group.
        let has_had_primary = status.max_loss.is_some();
        if group.primary.is_none()
            && has_had_primary
            && let Some(last) = &self.primary
        {
            group.replicas.retain(|replica| replica.node != last.node);
            group.primary = Some(Instance { is_down: true, ..last.clone() });
        }
        // A wrong guess costs a client one request, but no answer would stop its writes.
        if status.primary.is_none() {
            return group.confirmed(status.presumed_primary.as_ref());
        }
        group
    }

    /// Replaces the last known primary with the server that has confirmed that it serves.
    pub fn confirmed(mut self, serving: Option<&GroupPrimary>) -> Group {
        if let Some(last) = &mut self.primary {
            last.is_down = serving.is_none_or(|serving| serving.node != last.node);
        }
        let Some(serving) = serving else { return self };
        self.epoch = serving.epoch.0;
        if let Some(index) = self.replicas.iter().position(|replica| replica.node == serving.node) {
            let primary = Instance { is_down: false, ..self.replicas.remove(index) };
            self.replicas.extend(self.primary.replace(primary));
        }
        self
    }

    /// Records `now` as the time of each server's changes since `old`.
    pub fn dated(mut self, old: &Group, now: Instant) -> Group {
        self.primary.iter_mut().for_each(|primary| primary.date(old.primary.as_slice(), now));
        self.replicas.iter_mut().for_each(|replica| replica.date(&old.replicas, now));
        self
    }

    fn replaces_primary_of(&self, old: &Group) -> bool {
        self.primary
            .as_ref()
            .zip(old.primary.as_ref())
            .is_some_and(|(new, old)| new.node != old.node)
    }

    /// Returns the events that announce the change from `old`, in Sentinel's formats.
    ///
    /// No event says that the primary is down. node-redis would react by polling once a second,
    /// which delays it after every switchover.
    fn events_since(&self, old: &Group, name: &str) -> Vec<Event> {
        let Some(primary) = &self.primary else { return Vec::new() };
        let words = |server: &Instance| format!("{} {}", server.address.host, server.address.port);
        let mut events = Vec::new();
        let replaced = old.primary.as_ref().filter(|old| old.address != primary.address);
        if let Some(replaced) = replaced {
            let message = format!("{name} {} {}", words(replaced), words(primary));
            events.push(Event { channel: SWITCH_MASTER, message });
        }
        // Sentinel announces every replica again under a new primary. node-redis depends on that,
        // because none of its patterns matches `+switch-master`.
        let is_same_primary = old.primary.is_some() && replaced.is_none();
        for replica in &self.replicas {
            let address = &replica.address;
            let known = old.replicas.iter().find(|old| is_same_primary && old.address == *address);
            let message = format!("slave {address} {} @ {name} {}", words(replica), words(primary));
            if known.is_none() {
                events.push(Event { channel: NEW_REPLICA, message: message.clone() });
            }
            if replica.is_down != known.is_some_and(|known| known.is_down) {
                events.push(Event { channel: if replica.is_down { DOWN } else { UP }, message });
            }
        }
        events
    }
}

/// Decides when a change is announced. A new primary is announced once it is confirmed.
#[derive(Default)]
pub struct Announcer {
    /// For each group whose new primary is not confirmed yet, the state that subscribers know.
    announced: Topology,
}

impl Announcer {
    /// Returns the events that are due when `topology` replaces the one in `old`.
    pub fn events(&mut self, old: &View, topology: &Topology) -> Vec<Event> {
        let (mut announced, mut events) = (std::mem::take(&mut self.announced), Vec::new());
        for (name, group) in topology {
            let old = old.group(name);
            // If the primary has changed again, a client may have asked for it in between.
            let earlier = announced.remove(name).filter(|_| !group.replaces_primary_of(old));
            let old = earlier.as_ref().unwrap_or(old);
            if group.replaces_primary_of(old) && group.primary.as_ref().is_some_and(|p| p.is_down) {
                self.announced.insert(name.clone(), old.clone());
            } else {
                events.extend(group.events_since(old, name));
            }
        }
        events
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn group(primary: &str, replica: &str) -> Group {
        let instance = |node: &str| Instance::at(node, format!("{node}:6379").parse().unwrap());
        let replicas = vec![instance(replica)];
        Group { primary: Some(instance(primary)), replicas, ..Group::default() }
    }

    /// Returns the switches that are announced for each state after the first.
    fn switches(states: &[&Group]) -> Vec<String> {
        let topology = |group: &Group| Topology::from([("g".to_owned(), group.clone())]);
        let mut announcer = Announcer::default();
        let step = |pair: &[&Group]| {
            let old = View { topology: Some(topology(pair[0])), outage: None };
            let events = announcer.events(&old, &topology(pair[1])).into_iter();
            events.filter(|event| event.channel == SWITCH_MASTER).map(|e| e.message).collect()
        };
        states.windows(2).map(step).collect()
    }

    #[test]
    fn a_new_primary_is_announced_once_when_it_is_confirmed() {
        const A_TO_B: &str = "g a 6379 b 6379";
        let (a, b) = (&group("a", "b"), &group("b", "a"));
        let (a_down, b_down) = (&a.clone().confirmed(None), &b.clone().confirmed(None));
        assert_eq!(switches(&[a, b, b]), [A_TO_B, ""]);
        assert_eq!(switches(&[a, b_down, b_down, b, b]), ["", "", A_TO_B, ""]);
        assert_eq!(switches(&[a, a_down, a]), ["", ""]);
        assert_eq!(switches(&[a, b_down, a]), ["", "g b 6379 a 6379"]);
    }
}
