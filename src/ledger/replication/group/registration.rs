//! Registration of the nodes that store replicas.
//!
//! A name does not prove identity, because a cloned machine has the same name as its original. Each
//! registration therefore carries a random process ID, and only one process at a time can be
//! registered under a name. A new process displaces one that has lost contact with the ledger. That
//! is no proof of exit: the old process's leases and promises run out as usual.

use crate::base::SessionId;
use crate::ledger::AclTable;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::cost;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    ClientKind, DROPS_MAX, ExitLock, GroupId, GroupRow, HostSpec, HostStage, NODES_MAX, NodeRow,
    NodeSpec, NodeState, Persistence, REPLICA_HOSTS_MAX, ReplicationRejection,
};

/// What the change of a node's row means for one of its replicas.
struct ReplicaUpdate {
    group: GroupId,
    /// The replica's session, if it has changed or the host has restarted.
    session: Option<Option<SessionId>>,
    is_restart: bool,
    /// The group's `persistence`, if it has changed.
    persistence: Option<Persistence>,
    has_moved: bool,
    /// The host's former health, if it has changed.
    was_healthy: Option<bool>,
}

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
        let mut closed_hosts = 0;
        for group in self.table().groups_of(name) {
            let (mode, host) = (group.settings.mode, spec.host(&group.name));
            if host.is_some_and(|host| !host.modes.contains(&mode)) {
                return Err(ReplicationRejection::UnsupportedMode(mode));
            }
            closed_hosts += usize::from(host.is_none());
        }
        // The row keeps a host for each group, and must fit into a page.
        if closed_hosts > REPLICA_HOSTS_MAX {
            return Err(ReplicationRejection::Full);
        }
        if let Some(row) = exited {
            self.record_exit(row);
            self.settle_own_groups();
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
            self.put_node(node);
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

    /// Updates the replicas of a node whose row was `old` until just now.
    pub(crate) fn update_replicas(&mut self, old: &NodeRow) {
        let (name, rev, now) = (old.name.as_str(), self.rev, self.now);
        for update in self.replica_updates(old) {
            let unsettled = self.unsettle(update.group);
            unsettled.has_moved |= update.has_moved;
            if let Some(was_healthy) = update.was_healthy
                && unsettled.health.iter().all(|(node, _)| node != name)
            {
                unsettled.health.push((name.to_owned(), was_healthy));
            }
            if update.session.is_none() && update.persistence.is_none() {
                self.spend(cost::VISIT);
                continue;
            }
            self.edit_group(update.group, |group, progress| {
                if let Some((replica, session)) = group.replica_mut(name).zip(update.session) {
                    replica.session = session;
                    if update.is_restart {
                        group.record_restart(progress, name, rev, now);
                    }
                    group.void_election_of(name);
                }
                group.settings.persistence =
                    update.persistence.unwrap_or(group.settings.persistence);
            });
        }
    }

    /// Returns an update for each group whose other servers must learn of a node's new row.
    fn replica_updates(&self, old: &NodeRow) -> Vec<ReplicaUpdate> {
        let table = self.table();
        let Some(new) = table.nodes.get(&old.name) else { return Vec::new() };
        let differs_for_all = old.differs_for_all(new);
        let has_new_errors = old.spec.errors != new.spec.errors;
        let update = |group: &GroupRow| {
            let (before, after) = (old.spec.host(&group.name)?, new.spec.host(&group.name)?);
            let is_news = differs_for_all
                || before != after
                || has_new_errors && old.has_other_errors(new, &group.name);
            if !is_news {
                return None;
            }
            let is_restart = before.id != after.id;
            let session = new.session.filter(|_| after.stage != HostStage::Closed);
            let has_new_session = group.replica(&new.name)?.session != session;
            let persistence = (before.persistence != after.persistence)
                .then(|| table.persistence(group))
                .filter(|persistence| *persistence != group.settings.persistence);
            let was_healthy = before.unhealthy.is_none();
            Some(ReplicaUpdate {
                group: group.id,
                session: (has_new_session || is_restart).then_some(session),
                is_restart,
                persistence,
                has_moved: before.address != after.address,
                was_healthy: (was_healthy != after.unhealthy.is_none()).then_some(was_healthy),
            })
        };
        table.groups_of(&old.name).filter_map(update).collect()
    }

    /// Clears one registration or watcher of a session that has ended. Returns false if it has none
    /// left.
    pub(crate) fn clear_session(&mut self, session: SessionId) -> bool {
        let Some(node) = self.table().node_of(session).cloned() else { return false };
        if node.watcher == Some(session) {
            self.put_node_unversioned(NodeRow { watcher: None, ..node });
        } else {
            self.unregister(node);
        }
        true
    }

    pub(super) fn unregister(&mut self, node: NodeRow) {
        let name = node.name.clone();
        self.put_node(NodeRow { session: None, ..node });
        self.remove_node_if_unused(&name);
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
        let node = self.table().nodes.get(name).ok_or(ReplicationRejection::NoNode)?;
        if node.drops.get(group) == Some(&rev)
            && let Some(node) = self.edit_node(name)
        {
            node.drops.remove(group);
        }
        Ok(self.done())
    }

    /// Called after a node's replica of `group` has been removed. If the node stores shards,
    /// instructs the node to delete the group's data. If the node is being decommissioned and has
    /// no replica left, completes the decommission.
    pub(crate) fn release_replica(&mut self, name: &str, group: &GroupRow) {
        let (rev, is_empty) = (self.rev, self.table().replica_count(name) == 0);
        let Some(node) = self.edit_node(name) else { return };
        // Before the group's first promotion, any data on the node predates the group, so keep it.
        let has_group_data = group.last_promotion.is_some() && node.spec.stores_shards();
        if has_group_data && node.drops.len() < DROPS_MAX {
            node.drops.insert(group.name.clone(), rev);
        }
        if is_empty && node.state == NodeState::Decommissioning {
            node.state = NodeState::Decommissioned;
        }
        if let Some(index) = node.spec.host_index(&group.name) {
            // If the host has no replica left and no deletion is pending, nothing will delete its
            // old data. Assume that the host has data until it reports otherwise.
            let host = &mut node.spec.hosts[index];
            host.has_data |= host.group.is_some() || is_empty && node.drops.is_empty();
            host.position = None;
            if host.stage == HostStage::Closed && node.spec.hosts.len() > 1 {
                self.replication.table.remove_host(name, index);
            }
        }
        self.remove_node_if_unused(name);
    }

    /// Deletes a node's row if the node is active and has no session, replica or pending deletion.
    fn remove_node_if_unused(&mut self, name: &str) {
        let is_unused = |node: &NodeRow| {
            node.session.is_none() && node.state == NodeState::Active && node.drops.is_empty()
        };
        let table = self.table();
        if table.nodes.get(name).is_some_and(is_unused) && table.groups_of(name).next().is_none() {
            self.remove_node(name);
        }
    }
}
