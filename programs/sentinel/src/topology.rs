//! The groups as Sentinel clients see them, and the events that announce a change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tenure::replication::{GroupStatus, ReplicaState, ReplicaStatus};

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
    /// `None` until the cluster or the state file has been read.
    pub topology: Option<Topology>,
    /// Why the topology may be out of date.
    pub outage: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The last known primary. It is down while the group has no primary.
    pub primary: Option<Instance>,
    pub epoch: u64,
    pub replicas: Vec<Instance>,
    /// The servers that are omitted because their address is not `HOST:PORT`.
    pub unlisted: Vec<String>,
}

/// A database server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub node: String,
    pub address: Address,
    pub is_down: bool,
    pub is_link_down: bool,
}

/// A Pub/Sub message.
#[derive(Debug)]
pub struct Event {
    pub channel: &'static str,
    pub message: String,
}

impl Instance {
    fn new(status: &ReplicaStatus) -> Option<Instance> {
        // A lagging replica serves reads, as under Sentinel, but only once it has reached the
        // primary's epoch. A frozen former primary has not, although it may still have a session.
        let has_data = status.state == ReplicaState::InSync || status.lag_offset.is_some();
        let is_healthy = status.alive && !status.unreachable && status.unhealthy.is_none();
        // A primary that serves on promises has no session.
        let is_up = status.state == ReplicaState::Primary || has_data && is_healthy;
        Some(Instance {
            node: status.node.clone(),
            address: status.address.parse().ok()?,
            is_down: !is_up,
            is_link_down: status.link_down,
        })
    }
}

impl Group {
    /// Returns the group that results from a newer status.
    pub fn updated(&self, status: &GroupStatus) -> Group {
        let mut group = Group { epoch: status.epoch.unwrap_or(self.epoch), ..Group::default() };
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
        group
    }

    /// Returns the events that announce the change from `old`, in Sentinel's formats.
    ///
    /// No event says that the primary is down. node-redis would react by polling once a second,
    /// which delays it after every switchover.
    pub fn events_since(&self, old: &Group, name: &str) -> Vec<Event> {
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
