//! [`Placement`]: chooses the nodes for a group's replicas.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::CollectTree;
use crate::ledger::replication::{
    GroupRow, HostStage, NodeRow, NodeState, ReplicaChange, ReplicationRejection, ReplicationTable,
};

/// Replacement of one replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Name of the group.
    pub group: String,
    /// The change, which is a plain removal if enough other replicas remain.
    pub change: ReplicaChange,
}

/// Replica placement policy. Chooses active nodes that are below their group limit. Places a
/// group's replicas in distinct zones if there are enough zones.
pub struct Placement<'a> {
    table: &'a ReplicationTable,
    /// Nodes whose replicas must be replaced.
    removed: BTreeSet<&'a str>,
    /// Zones of all nodes that have not been decommissioned.
    zones: BTreeSet<&'a str>,
    /// Number of replicas per node, including the replicas that this `Placement` has planned.
    load: BTreeMap<&'a str, u32>,
}

impl<'a> Placement<'a> {
    /// Creates a placement that puts no replica on the nodes in `removed`.
    pub fn new(
        table: &'a ReplicationTable,
        removed: impl IntoIterator<Item = &'a str>,
    ) -> Placement<'a> {
        let present = table.nodes.values().filter(|node| node.state != NodeState::Decommissioned);
        let zones = present.filter_map(NodeRow::zone).collect_tree();
        let mut load = BTreeMap::new();
        for replica in table.groups.values().flat_map(|group| &group.replicas) {
            *load.entry(replica.node.as_str()).or_default() += 1;
        }
        Placement { table, removed: removed.into_iter().collect_tree(), zones, load }
    }

    /// Also treats `nodes` as removed from now on.
    pub fn remove(&mut self, nodes: impl IntoIterator<Item = &'a str>) {
        self.removed.extend(nodes);
    }

    fn is_retained(&self, name: &str) -> bool {
        !self.removed.contains(name)
            && self
                .table
                .nodes
                .get(name)
                .is_some_and(|node| matches!(node.state, NodeState::Active | NodeState::Evacuating))
    }

    fn load(&self, node: &NodeRow) -> u32 {
        // A removed replica counts toward the load until the node has deleted its data.
        self.load.get(node.name.as_str()).copied().unwrap_or(0) + node.drops.len() as u32
    }

    /// Returns whether a node can take one more replica.
    pub fn has_capacity(&self, node: &NodeRow) -> bool {
        (self.load(node) as usize) < node.spec.capacity()
    }

    /// Returns whether a node may receive a replica of `group` without an operator's command. A new
    /// replica replaces the node's data, so the node must have no data of its own.
    pub fn is_spare_for(&self, node: &NodeRow, group: &GroupRow) -> bool {
        let Some(host) = node.spec.host(&group.name) else { return false };
        if host.has_data {
            return false;
        }
        let has_same_host = match &host.group {
            None => self.table.can_own_shards(group),
            Some(_) => self.table.owned(group.id) == 0,
        };
        has_same_host
            && node.may_receive(&group.name)
            && node.spec.check_supports(&group.name, &group.settings).is_ok()
            && host.stage == HostStage::Open
            && !node.is_dropping(&group.name)
    }

    /// Returns whether the group's replicas must be in distinct zones.
    pub fn is_zoned(&self, group: &GroupRow) -> bool {
        self.zones.len() >= group.settings.size as usize
    }

    /// Returns the best node for a new replica of `group`, given that its other replicas are on the
    /// nodes in `other_nodes`.
    pub fn choose(&self, group: &GroupRow, other_nodes: &[&str]) -> Option<&'a NodeRow> {
        let replicas = other_nodes.iter().filter_map(|name| self.table.nodes.get(*name));
        let used_zones: BTreeSet<&str> = replicas.filter_map(NodeRow::zone).collect_tree();
        let is_zoned = self.is_zoned(group);
        let fits = |node: &&NodeRow| {
            node.state == NodeState::Active
                && node.session.is_some()
                && !self.removed.contains(node.name.as_str())
                && group.replica(&node.name).is_none()
                && !other_nodes.contains(&node.name.as_str())
                && !(is_zoned && node.zone().is_some_and(|zone| used_zones.contains(zone)))
                && self.has_capacity(node)
                && self.is_spare_for(node, group)
        };
        // Choose the node with the fewest replicas relative to its weight. Ties are broken by name.
        let relative_load = |node: &&NodeRow| {
            u64::from(self.load(node)) * 1_000_000 / u64::from(node.spec.weight.max(1))
        };
        self.table.nodes.values().filter(fits).min_by_key(relative_load)
    }

    /// Records a new replica on a node.
    pub fn add(&mut self, node: &'a NodeRow) {
        *self.load.entry(&node.name).or_default() += 1;
    }

    /// Plans replacements for all replicas on the removed nodes. Returns the replacements and the
    /// groups for which too few nodes remain.
    pub fn plan_replacements(&mut self) -> (Vec<Replacement>, Vec<&'a GroupRow>) {
        self.plan_replacements_in(self.table.groups.values())
    }

    /// Like [`Placement::plan_replacements`], but only for `groups`.
    pub fn plan_replacements_in(
        &mut self,
        groups: impl Iterator<Item = &'a GroupRow>,
    ) -> (Vec<Replacement>, Vec<&'a GroupRow>) {
        let mut changes = Vec::new();
        let mut unplaceable = Vec::new();
        let is_removed = |name: &str| self.removed.contains(name);
        let affected: Vec<&GroupRow> = groups
            .filter(|group| group.replicas.iter().any(|replica| is_removed(&replica.node)))
            .collect();
        for group in affected {
            let mut other_nodes = Vec::new();
            let mut to_replace = Vec::new();
            for replica in &group.replicas {
                if self.is_retained(&replica.node) {
                    other_nodes.push(replica.node.as_str());
                } else {
                    to_replace.push(replica.node.clone());
                }
            }
            for old in to_replace {
                let change = if other_nodes.len() < group.settings.size as usize {
                    let Some(chosen) = self.choose(group, &other_nodes) else {
                        unplaceable.push(group);
                        break;
                    };
                    self.add(chosen);
                    other_nodes.push(&chosen.name);
                    ReplicaChange::Replace { old, new: chosen.name.clone() }
                } else {
                    ReplicaChange::Remove(old)
                };
                changes.push(Replacement { group: group.name.clone(), change });
            }
        }
        (changes, unplaceable)
    }
}

impl ReplicationTable {
    /// Checks that the ledger would decommission some nodes, and that their replicas can move
    /// elsewhere. That takes a plan of every replacement, so the ledger leaves it to the sender of
    /// the command, which has a copy of the table.
    ///
    /// # Errors
    /// The ledger's own reasons; [`ReplicationRejection::TooFewNodes`];
    /// [`ReplicationRejection::NotPermitted`] if no running server may rebalance one of the groups.
    pub fn check_decommission(&self, names: &[String]) -> Result<(), ReplicationRejection> {
        self.may_decommission(names)?;
        let (replacements, unplaceable) =
            Placement::new(self, names.iter().map(String::as_str)).plan_replacements();
        if !unplaceable.is_empty() {
            return Err(ReplicationRejection::TooFewNodes);
        }
        let mut nodes = names.iter().filter_map(|name| self.nodes.get(name));
        if !replacements.iter().all(|planned| self.has_balancer(&planned.group))
            && nodes.any(|node| node.permissions.is_some())
        {
            return Err(ReplicationRejection::NotPermitted);
        }
        Ok(())
    }

    /// The ledger's part of [`ReplicationTable::check_decommission`].
    pub(super) fn may_decommission(&self, names: &[String]) -> Result<(), ReplicationRejection> {
        if !names.iter().all(|name| self.nodes.contains_key(name)) {
            return Err(ReplicationRejection::NoNode);
        }
        let removed: BTreeSet<&String> = names.iter().collect_tree();
        let mut others =
            self.nodes.values().filter(|node| node.state == NodeState::Decommissioning);
        if others.any(|node| !removed.contains(&node.name)) {
            return Err(ReplicationRejection::DecommissionInProgress);
        }
        Ok(())
    }
}
