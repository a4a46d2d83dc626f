//! [`ReplicaSlots`]: what the driver keeps for each of the node's replicas.
//!
//! A search by name costs more than a quiet step, so a slot remembers what its name resolves to.

use std::collections::BTreeMap;

use crate::base::LocalTime;
use crate::ledger::replication::{GroupId, GroupRow, ReplicationTable};
use crate::replication::context::{GroupHosts, RegisteredHost};
use crate::replication::group::acks::AckRule;
use crate::replication::group::failover::ReplicaMachine;
use crate::replication::group::registration::{LocalHost, NodeRegistration};
use crate::replication::shard::cleanup::ShardCleanup;

/// Identifies a slot. It is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotId(u64);

#[derive(Debug)]
pub(super) struct ReplicaSlot {
    pub(super) machine: ReplicaMachine,
    /// Lasts for one epoch of this node as the group's primary.
    pub(super) cleanup: Option<ShardCleanup>,
    /// The result of the last step.
    pub(super) ack_rule: Option<AckRule>,
    /// The time at which the last step has asked for the next. A look cannot replace that step.
    pub(super) step_at: Option<LocalTime>,
    /// The version of the layout in which the following fields were resolved.
    version: Option<u64>,
    group: Option<GroupId>,
    /// The index of the group's host in the node's registration.
    local_host: Option<usize>,
    pub(super) hosts: GroupHosts,
}

impl ReplicaSlot {
    /// Returns the group's row, as of the last call of [`ReplicaSlot::resolve`].
    pub(super) fn row<'a>(&self, table: &'a ReplicationTable) -> Option<&'a GroupRow> {
        table.groups.get(&self.group?)
    }

    /// Returns this node's host of the group, as of the last call of [`ReplicaSlot::resolve`].
    pub(super) fn local_host<'a>(&self, own: &'a NodeRegistration) -> Option<&'a LocalHost> {
        own.hosts.get(self.local_host?)
    }

    /// Resolves the group's name and its hosts on `node`, unless the layout is still at `version`.
    pub(super) fn resolve(
        &mut self,
        (node, own): (&str, &NodeRegistration),
        table: &ReplicationTable,
        version: u64,
    ) {
        if self.version.replace(version) == Some(version) {
            return;
        }
        let name = self.machine.name();
        let host = |node: &str| table.nodes.get(node)?.spec.host(name).map(RegisteredHost::from);
        let row = table.group(name);
        let replicas = row.iter().flat_map(|row| &row.replicas);
        self.group = row.map(|row| row.id);
        self.local_host = own.search(Some(name)).ok();
        self.hosts = GroupHosts {
            own: host(node),
            replicas: replicas.map(|replica| host(&replica.node)).collect(),
        };
    }
}

#[derive(Debug, Default)]
pub(super) struct ReplicaSlots {
    slots: BTreeMap<SlotId, Box<ReplicaSlot>>,
    ids: BTreeMap<String, SlotId>,
    last_id: SlotId,
}

impl ReplicaSlots {
    /// Adds a slot for a group that has none.
    pub(super) fn add(&mut self, name: &str) -> SlotId {
        self.last_id.0 += 1;
        let slot = ReplicaSlot {
            machine: ReplicaMachine::new(name),
            cleanup: None,
            ack_rule: None,
            step_at: None,
            version: None,
            group: None,
            local_host: None,
            hosts: GroupHosts::default(),
        };
        self.slots.insert(self.last_id, Box::new(slot));
        let previous = self.ids.insert(name.to_owned(), self.last_id);
        debug_assert!(previous.is_none(), "a node has one replica of a group");
        self.last_id
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<SlotId> {
        let id = self.ids.remove(name)?;
        self.slots.remove(&id);
        Some(id)
    }

    pub(super) fn id(&self, name: &str) -> Option<SlotId> {
        self.ids.get(name).copied()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = SlotId> {
        self.slots.keys().copied()
    }

    pub(super) fn get(&self, id: SlotId) -> Option<&ReplicaSlot> {
        self.slots.get(&id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: SlotId) -> Option<&mut ReplicaSlot> {
        self.slots.get_mut(&id).map(Box::as_mut)
    }

    pub(super) fn find(&self, name: &str) -> Option<&ReplicaSlot> {
        self.get(self.id(name)?)
    }

    pub(super) fn find_mut(&mut self, name: &str) -> Option<(SlotId, &mut ReplicaSlot)> {
        let id = self.id(name)?;
        Some((id, self.get_mut(id)?))
    }

    pub(super) fn machine(&self, name: &str) -> Option<&ReplicaMachine> {
        self.find(name).map(|slot| &slot.machine)
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = &ReplicaMachine> {
        self.slots.values().map(|slot| &slot.machine)
    }
}
