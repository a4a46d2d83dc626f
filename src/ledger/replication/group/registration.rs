//! Registration of the nodes that store replicas.
//!
//! A name does not prove identity, because a cloned machine has the same name as its original. Each
//! registration therefore carries a random process ID, and only one process at a time can be
//! registered under a name.

use crate::base::SessionId;
use crate::base::mutant::mutant;
use crate::ledger::replication::op::RouteOpResult;
use crate::ledger::replication::state::RouteChange;
use crate::ledger::replication::{
    GroupRow, NODES_MAX, NodeRow, NodeSpec, NodeState, RouteRejection,
};

impl RouteChange<'_> {
    /// Registers the node `name` under `session`, or updates its row. `exited` is the ID of an
    /// earlier process whose exit the caller has verified.
    pub(crate) fn join(
        &mut self,
        (session, name): (SessionId, &str),
        spec: &NodeSpec,
        exited: Option<u64>,
        is_alive: &dyn Fn(SessionId) -> bool,
    ) -> RouteOpResult {
        let existing = self.table().nodes.get(name).cloned();
        if existing.is_none() && self.table().nodes.len() >= NODES_MAX {
            return Err(RouteRejection::Full);
        }
        let old = existing.unwrap_or_default();
        if old.state == NodeState::Decommissioned {
            return Err(RouteRejection::Decommissioned);
        }
        let is_restart = old.spec.process.id != spec.process.id;
        let is_running = old.session.is_some_and(|other| other != session && is_alive(other));
        let has_exited = exited == Some(old.spec.process.id);
        if is_restart && is_running && !has_exited && !mutant!("second-process-accepted") {
            return Err(RouteRejection::NameInUse);
        }
        if spec.modes != old.spec.modes {
            let mut modes = self.table().groups_of(name).map(|group| group.settings.mode);
            if let Some(mode) = modes.find(|mode| !spec.modes.contains(mode)) {
                return Err(RouteRejection::UnsupportedMode(mode));
            }
        }
        let session = Some(session);
        let spec = NodeSpec { weight: spec.weight.max(1), ..spec.clone() };
        let only_errors = NodeSpec { errors: spec.errors.clone(), ..old.spec.clone() } == spec;
        let is_same_session = old.session == session;
        let node = NodeRow { name: name.to_owned(), session, spec, ..old.clone() };
        if !is_same_session || !only_errors {
            self.put_node(node);
        } else if node != old {
            // Only the callback errors have changed, so keep the row's revision. With a new
            // revision, the ledger would reject the commands that expect the old revision. The
            // rebalancer would then have to plan again.
            self.put_node_unversioned(node);
        }
        if is_restart || !is_same_session {
            self.set_session(name, session, is_restart);
        } else if !only_errors {
            // The node may have become eligible.
            let groups: Vec<_> = self.table().groups_of(name).map(|group| group.id).collect();
            groups.into_iter().for_each(|id| self.evaluate_election(id));
        }
        Ok(self.done())
    }

    /// Updates the session of all of a node's replicas.
    fn set_session(&mut self, name: &str, session: Option<SessionId>, is_restart: bool) {
        let groups: Vec<GroupRow> = self.table().groups_of(name).cloned().collect();
        for mut group in groups {
            for replica in group.replicas.iter_mut().filter(|replica| replica.node == name) {
                replica.session = session;
            }
            if is_restart {
                self.record_restart(&mut group, name);
            }
            group.void_election_of(name);
            let id = group.id;
            self.put_group(group);
            self.evaluate_election(id);
        }
    }

    /// Clears the registrations whose session has ended.
    pub(crate) fn remove_dead_sessions(&mut self, is_alive: &dyn Fn(SessionId) -> bool) {
        let is_dead = |node: &&NodeRow| node.session.is_some_and(|id| !is_alive(id));
        let dead: Vec<NodeRow> = self.table().nodes.values().filter(is_dead).cloned().collect();
        dead.into_iter().for_each(|node| self.unregister(node));
    }

    fn unregister(&mut self, node: NodeRow) {
        let name = node.name.clone();
        self.put_node(NodeRow { session: None, ..node });
        self.set_session(&name, None, false);
        self.remove_node_if_unused(&name);
    }

    /// Clears the registration of a process that is closing, so that the next process with this
    /// node name need not wait for the session to expire.
    pub(crate) fn leave(&mut self, name: &str, process: u64) -> RouteOpResult {
        let node = self.table().nodes.get(name);
        let node = node.filter(|node| node.spec.process.id == process && node.session.is_some());
        if let Some(node) = node.cloned() {
            self.unregister(node);
        }
        Ok(self.done())
    }

    /// Records that a node has deleted its data for a group that the node has left.
    pub(crate) fn record_drop(&mut self, name: &str, group: &str) -> RouteOpResult {
        let mut node = self.table().nodes.get(name).cloned().ok_or(RouteRejection::NoNode)?;
        if node.is_dropping(group) {
            node.drops.retain(|other| other != group);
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
            node.drops.push(group.name.clone());
        }
        let is_empty = self.table().groups_of(name).next().is_none();
        // If the node has no replica left and no deletion is pending, nothing will delete its old
        // data. Assume that the node has data until it reports otherwise.
        node.spec.has_data |= is_empty && node.drops.is_empty();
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
