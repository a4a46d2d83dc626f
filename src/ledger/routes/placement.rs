//! [`Placement`]: chooses the nodes for a group's replicas.

use std::collections::{BTreeMap, BTreeSet};

use super::row::{GroupRow, NodeRow, NodeState};
use super::table::RouteTable;

/// Replacement of one replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Name of the group.
    pub group: String,
    /// Node of the replica to remove.
    pub goes: String,
    /// Node of the replica to add; empty if enough other replicas remain.
    pub node: String,
}

/// Replica placement policy. Chooses active nodes that are below their group limit. Places a
/// group's replicas in distinct zones if there are enough zones.
pub struct Placement<'a> {
    table: &'a RouteTable,
    /// Nodes whose replicas must be replaced.
    going: BTreeSet<&'a str>,
    /// Zones of all nodes that have not been decommissioned.
    zones: BTreeSet<&'a str>,
    /// Number of replicas per node, including those placed by this instance.
    load: BTreeMap<&'a str, u32>,
}

impl<'a> Placement<'a> {
    /// Creates a placement that treats the nodes in `removed` as removed.
    pub fn new(table: &'a RouteTable, going: impl IntoIterator<Item = &'a str>) -> Placement<'a> {
        let here = table.nodes.values().filter(|node| node.state != NodeState::Gone);
        let zones = here.map(NodeRow::zone).filter(|zone| !zone.is_empty()).collect();
        let mut load = BTreeMap::new();
        for member in table.groups.values().flat_map(|group| &group.members) {
            *load.entry(member.node.as_str()).or_default() += 1;
        }
        Placement { table, going: going.into_iter().collect(), zones, load }
    }

    fn stays(&self, name: &str) -> bool {
        !self.going.contains(name)
            && self
                .table
                .nodes
                .get(name)
                .is_some_and(|node| matches!(node.state, NodeState::Active | NodeState::Draining))
    }

    fn load(&self, node: &NodeRow) -> u32 {
        self.load.get(node.name.as_str()).copied().unwrap_or(0)
    }

    /// Returns whether a node can take one more replica.
    pub fn has_room(&self, node: &NodeRow) -> bool {
        node.room == 0 || self.load(node) < node.room
    }

    /// Returns whether the group's replicas must be in distinct zones.
    pub fn is_zoned(&self, group: &GroupRow) -> bool {
        self.zones.len() >= group.size as usize
    }

    /// Returns the best node for a new replica of `group`, given that its other replicas are on the
    /// nodes in `other_nodes`.
    pub fn choose(&self, group: &GroupRow, beside: &[&str]) -> Option<&'a NodeRow> {
        let members = beside.iter().filter_map(|name| self.table.nodes.get(*name));
        let taken: BTreeSet<&str> =
            members.map(NodeRow::zone).filter(|zone| !zone.is_empty()).collect();
        let is_zoned = self.is_zoned(group);
        let fits = |node: &&NodeRow| {
            node.state == NodeState::Active
                && node.session.0 != 0
                && !self.going.contains(node.name.as_str())
                && group.member(&node.name).is_none()
                && !beside.contains(&node.name.as_str())
                && !(is_zoned && taken.contains(node.zone()))
                && self.has_room(node)
        };
        // Choose the node with the fewest replicas relative to its weight. Ties are broken by name.
        let share = |node: &&NodeRow| {
            u64::from(self.load(node)) * 1_000_000 / u64::from(node.weight.max(1))
        };
        self.table.nodes.values().filter(fits).min_by_key(share)
    }

    /// Records a new replica on a node.
    pub fn add(&mut self, node: &'a NodeRow) {
        *self.load.entry(&node.name).or_default() += 1;
    }

    /// Plans replacements for all replicas on the removed nodes. Returns the replacements, and the
    /// groups for which too few nodes remain.
    pub fn replace(&mut self) -> (Vec<Replacement>, Vec<&'a GroupRow>) {
        self.replace_in(self.table.groups.values())
    }

    /// Like [`Placement::plan_replacements`], but only for `groups`.
    pub fn replace_in(
        &mut self,
        groups: impl Iterator<Item = &'a GroupRow>,
    ) -> (Vec<Replacement>, Vec<&'a GroupRow>) {
        let (mut changes, mut lacking) = (Vec::new(), Vec::new());
        let goes = |name: &str| self.going.contains(name);
        let touched: Vec<&GroupRow> =
            groups.filter(|group| group.members.iter().any(|m| goes(&m.node))).collect();
        for group in touched {
            let (mut beside, mut going) = (Vec::new(), Vec::new());
            for member in &group.members {
                match self.stays(&member.node) {
                    true => beside.push(member.node.as_str()),
                    false => going.push(member.node.as_str()),
                }
            }
            for gone in going {
                let mut node = "";
                if beside.len() < group.size as usize {
                    let Some(chosen) = self.choose(group, &beside) else {
                        lacking.push(group);
                        break;
                    };
                    node = &chosen.name;
                    self.add(chosen);
                    beside.push(node);
                }
                let (group, goes, node) = (group.name.clone(), gone.to_owned(), node.to_owned());
                changes.push(Replacement { group, goes, node });
            }
        }
        (changes, lacking)
    }
}
