//! [`TableScope`]: the part of the replication table that a node's replica hosts need.
//!
//! Such a node reads and watches only its own groups and their servers, so that its cost does not
//! depend on the size of the fleet.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GroupId, HostSpec, MEMBERSHIPS_MAX, NodeRow, NodeSpec, REPLICA_HOSTS_MAX, ReplicationTable,
    TableRow, TableSettings,
};
use crate::base::tagged::{Decode, Encode};

/// A node's groups, and what it already knows about them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TableScope {
    /// Name of the node.
    #[n(0)]
    pub node: String,
    /// The names of the groups, each with its ID if the node has its row.
    #[n(1)]
    pub groups: BTreeMap<String, Option<GroupId>>,
    /// Table revision of the node's copy.
    #[n(2)]
    pub since: u64,
}

impl TableScope {
    /// Returns a row without the hosts that do not concern the reader.
    fn restrict(&self, node: &NodeRow) -> TableRow {
        // Both lists are sorted by group, so one pass over them finds the groups in common.
        let mut groups = self.groups.keys().take(REPLICA_HOSTS_MAX).peekable();
        let is_relevant = |host: &&HostSpec| {
            let Some(group) = host.group.as_ref().filter(|_| node.name != self.node) else {
                return true;
            };
            while groups.next_if(|other| *other < group).is_some() {}
            groups.peek() == Some(&group)
        };
        // Cloning the whole row would also copy the hundreds of hosts that are left out.
        let spec = NodeSpec {
            hosts: node.spec.hosts.iter().filter(is_relevant).cloned().collect(),
            labels: node.spec.labels.clone(),
            errors: node.spec.errors.clone(),
            failsafe: node.spec.failsafe.clone(),
            ..node.spec
        };
        let (name, drops) = (node.name.clone(), node.drops.clone());
        TableRow::Node(NodeRow {
            name,
            spec,
            drops,
            permissions: node.permissions.clone(),
            ..*node
        })
    }
}

impl ReplicationTable {
    /// Returns the rows in a scope that the reader lacks, and all of the scope's migrations; `None`
    /// if its servers have too many hosts for one query.
    pub(super) fn rows_in(&self, scope: &TableScope) -> Option<impl Iterator<Item = TableRow>> {
        let TableSettings { frozen, level, .. } = self.settings;
        let settings = TableSettings { frozen, level, ..TableSettings::default() };
        let mut rows = vec![TableRow::Settings(settings)];
        let mut nodes = BTreeMap::new();
        match self.nodes.get(&scope.node) {
            Some(node) if node.changed_rev > scope.since => _ = nodes.insert(&node.name, node),
            Some(_) => {}
            None => rows.push(TableRow::NodeDeleted(scope.node.clone())),
        }
        let mut ids = BTreeSet::new();
        for (name, known) in scope.groups.iter().take(REPLICA_HOSTS_MAX) {
            rows.extend(
                known.filter(|id| !self.groups.contains_key(id)).map(TableRow::GroupDeleted),
            );
            let Some(group) = self.group(name) else { continue };
            ids.insert(group.id);
            let has_changed = *known != Some(group.id) || group.changed_rev > scope.since;
            if has_changed {
                rows.push(TableRow::Group(group.clone()));
            }
            // A changed group may have a server that the reader does not know.
            for node in self.nodes_of(group) {
                let may_be_unknown = has_changed && node.name != scope.node;
                if may_be_unknown || node.changed_rev > scope.since {
                    nodes.insert(&node.name, node);
                }
            }
        }
        if nodes.values().map(|node| node.spec.hosts.len()).sum::<usize>() > MEMBERSHIPS_MAX {
            return None;
        }
        let mut migrations =
            Vec::from_iter(ids.iter().filter_map(|id| self.replica_migration(*id)));
        migrations.extend(self.shard_migrations().filter(|row| ids.contains(&row.group())));
        let nodes = nodes.into_values().map(|node| scope.restrict(node));
        Some(
            rows.into_iter()
                .chain(nodes)
                .chain(migrations.into_iter().cloned().map(TableRow::Migration)),
        )
    }

    /// Discards the groups and the nodes outside a scope. Returns whether there were any.
    pub fn discard_outside(&mut self, scope: &TableScope) -> bool {
        let before = (self.groups.len(), self.nodes.len());
        let groups = self.groups.values().filter(|group| !scope.groups.contains_key(&group.name));
        for id in Vec::from_iter(groups.map(|group| group.id)) {
            self.put(TableRow::GroupDeleted(id));
        }
        let nodes =
            self.nodes.keys().filter(|node| **node != scope.node && self.replica_count(node) == 0);
        for node in Vec::from_iter(nodes.cloned()) {
            self.put(TableRow::NodeDeleted(node));
        }
        before != (self.groups.len(), self.nodes.len())
    }
}
