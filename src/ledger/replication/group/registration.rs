//! Registration of the nodes that store replicas.
//!
//! A name does not prove identity, because a cloned machine has the same name as its original. Each
//! registration therefore carries a random process ID, and only one process at a time can be
//! registered under a name. A new process displaces one that has lost contact with the ledger. That
//! is no proof of exit: the old process's leases and promises run out as usual.

use crate::base::SessionId;
use crate::ledger::AclTable;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::state::TableChange;
use crate::ledger::replication::{
    ClientKind, ExitLock, GroupRow, HostSpec, HostStage, NODES_MAX, NodeRow, NodeSpec, NodeState,
    ReplicationRejection,
};

impl TableChange<'_> {
    /// Registers the node `name` under `session`, or updates its row. `exited` is the lock of an
    /// earlier process whose exit the caller has proven.
    pub(crate) fn join(
        &mut self,
        (session, name): (SessionId, &str),
        (client, acl): (Option<ClientKind>, &AclTable),
        spec: &NodeSpec,
        exited: Option<ExitLock>,
        is_alive: &dyn Fn(SessionId) -> bool,
    ) -> ChangeResult {
        let existing = self.table().nodes.get(name).cloned();
        if existing.is_none() && self.table().nodes.len() >= NODES_MAX {
            return Err(ReplicationRejection::Full);
        }
        let mut old = existing.unwrap_or_default();
        if old.state == NodeState::Decommissioned {
            return Err(ReplicationRejection::Decommissioned);
        }
        let is_restart = old.spec.process.id != spec.process.id;
        let is_running = old.session.is_some_and(|other| other != session && is_alive(other))
            && !self.has_lost_contact(name);
        let exited = exited.filter(|_| is_restart).and_then(|lock| self.holder_of(name, lock));
        if is_restart && is_running && exited.is_none() {
            return Err(ReplicationRejection::NameInUse);
        }
        for group in self.table().groups_of(name) {
            let mode = group.settings.mode;
            if spec.host(&group.name).is_some_and(|host| !host.modes.contains(&mode)) {
                return Err(ReplicationRejection::UnsupportedMode(mode));
            }
        }
        if let Some(row) = exited {
            self.record_exit(row);
            old = self.table().nodes.get(name).cloned().unwrap_or_default();
        }
        let mut hosts = spec.hosts.clone();
        for group in self.table().groups_of(name).filter(|group| spec.host(&group.name).is_none()) {
            hosts.extend(old.spec.host(&group.name).map(|host| HostSpec {
                group: Some(group.name.clone()),
                stage: HostStage::Closed,
                ..host.clone()
            }));
        }
        hosts.sort_by(|a, b| a.group.cmp(&b.group));
        let session = Some(session);
        let spec = NodeSpec { hosts, weight: spec.weight.max(1), ..spec.clone() };
        let only_errors = NodeSpec { errors: spec.errors.clone(), ..old.spec.clone() } == spec;
        let is_same_session = old.session == session;
        let permissions = acl.server_permissions(name, client);
        let watcher = old.watcher.filter(|_| old.spec.process == spec.process);
        let name = name.to_owned();
        let node = NodeRow { name, session, spec, client, permissions, watcher, ..old.clone() };
        if !is_same_session || !only_errors {
            self.replace_node(&old, node);
        } else if node != old {
            // Only the callback errors have changed, so keep the row's revision. With a new
            // revision, the ledger would reject the commands that expect the old revision. The
            // rebalancer would then have to plan again.
            self.put_node_unversioned(node);
        }
        Ok(self.done())
    }

    /// Returns whether a node has replicas, and is out of contact for all of their groups.
    fn has_lost_contact(&self, name: &str) -> bool {
        let mut groups = self.table().groups_of(name).peekable();
        groups.peek().is_some() && groups.all(|group| self.in_contact_until(group, name).is_none())
    }

    /// Stores a node's row, and updates the replicas whose host or session has changed.
    fn replace_node(&mut self, old: &NodeRow, new: NodeRow) {
        let name = &new.name;
        self.put_node(new.clone());
        let groups =
            self.table().groups_of(name).filter(|group| old.differs_for(&new, &group.name));
        for mut group in Vec::from_iter(groups.cloned()) {
            let id = group.id;
            self.record_health(&group, old, &new);
            let session = new.session_in(&group.name);
            let host_id = |node: &NodeRow| node.spec.host(&group.name).map(|host| host.id);
            let is_restart = host_id(old) != host_id(&new);
            if let Some(replica) = group.replica_mut(name)
                && (replica.session != session || is_restart)
            {
                replica.session = session;
                if is_restart {
                    self.record_restart(&mut group, name);
                }
                group.void_election_of(name);
                self.put_group(group);
            } else if self.table().persistence(&group) != group.settings.persistence {
                self.put_group(group);
            }
            // The host may also have become eligible.
            self.evaluate_election(id);
        }
    }

    /// Clears the registrations and the watchers whose session has ended.
    pub(crate) fn remove_dead_sessions(&mut self, is_alive: &dyn Fn(SessionId) -> bool) {
        let is_unwatched = |node: &&NodeRow| node.watcher.is_some_and(|id| !is_alive(id));
        for node in Vec::from_iter(self.table().nodes.values().filter(is_unwatched).cloned()) {
            self.put_node_unversioned(NodeRow { watcher: None, ..node });
        }
        let is_dead = |node: &&NodeRow| node.session.is_some_and(|id| !is_alive(id));
        let dead = self.table().nodes.values().filter(is_dead).map(|node| node.name.clone());
        for name in Vec::from_iter(dead) {
            // Unregistering a node can drop a group, and so change the rows of the other nodes.
            if let Some(node) = self.table().nodes.get(&name).cloned() {
                self.unregister(node);
            }
        }
    }

    pub(super) fn unregister(&mut self, node: NodeRow) {
        self.replace_node(&node, NodeRow { session: None, ..node.clone() });
        self.remove_node_if_unused(&node.name);
    }

    /// Clears the registration of a process that is closing, so that the next process with this
    /// node name need not wait for the session to expire.
    pub(crate) fn leave(&mut self, name: &str, process: u64) -> ChangeResult {
        let node = self.table().nodes.get(name);
        let node = node.filter(|node| node.spec.process.id == process && node.session.is_some());
        if let Some(mut node) = node.cloned() {
            node.spec.hosts.iter_mut().for_each(|host| host.stage = HostStage::Closed);
            self.unregister(node);
        }
        Ok(self.done())
    }

    /// Records that a node has deleted its data for a group that it left at the revision `rev`.
    pub(crate) fn record_drop(&mut self, name: &str, group: &str, rev: u64) -> ChangeResult {
        let mut node = self.table().nodes.get(name).cloned().ok_or(ReplicationRejection::NoNode)?;
        if node.drops.get(group) == Some(&rev) {
            node.drops.remove(group);
            self.put_node(node);
        }
        Ok(self.done())
    }

    /// Called after a node's replica of `group` has been removed. If the node stores shards,
    /// instructs the node to delete the group's data. If the node is being decommissioned and has
    /// no replica left, completes the decommission.
    pub(crate) fn release_replica(&mut self, name: &str, group: &GroupRow) {
        let Some(mut node) = self.table().nodes.get(name).cloned() else { return };
        // Before the group's first promotion, any data on the node predates the group, so keep it.
        let has_group_data = group.last_promotion.is_some() && node.spec.stores_shards();
        if has_group_data && node.drops.len() < crate::ledger::replication::DROPS_MAX {
            node.drops.insert(group.name.clone(), self.rev);
        }
        let is_empty = self.table().groups_of(name).next().is_none();
        if let Some(index) = node.spec.host_index(&group.name) {
            // If the host has no replica left and no deletion is pending, nothing will delete its
            // old data. Assume that the host has data until it reports otherwise.
            let host = &mut node.spec.hosts[index];
            host.has_data |= host.group.is_some() || is_empty && node.drops.is_empty();
            if host.stage == HostStage::Closed && node.spec.hosts.len() > 1 {
                node.spec.hosts.remove(index);
            }
        }
        if is_empty && node.state == NodeState::Decommissioning {
            node.state = NodeState::Decommissioned;
        }
        self.put_node(node);
        self.remove_node_if_unused(name);
    }

    /// Deletes a node's row if the node is active and has no session, replica or pending deletion.
    fn remove_node_if_unused(&mut self, name: &str) {
        let is_unused = |node: &NodeRow| {
            node.session.is_none() && node.state == NodeState::Active && node.drops.is_empty()
        };
        let table = self.table();
        if table.nodes.get(name).is_some_and(is_unused) && table.groups_of(name).next().is_none() {
            self.remove_node(name.to_owned());
        }
    }
}
