//! [`ReplicationTable`]: the rows of servers, groups and shards, and their indexes. The ledger owns
//! the authoritative table. Each node keeps a copy and updates that copy by applying changed rows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::permissions::NOT_PERMITTED;
use super::shard::range::share_a_shard;
use super::{
    FinishedMigration, GroupId, GroupReplica, GroupRow, HISTORY_MAX, HostSpec, HostStage,
    Migration, MigrationKind, NodeRow, NodeState, Persistence, RANGES_MAX, ShardRange, TableRow,
    TableSettings,
};
use crate::base::SessionId;

/// The replication table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationTable {
    /// Revision, incremented by every change.
    pub rev: u64,
    /// Table-wide settings.
    pub settings: TableSettings,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, NodeRow>,
    /// The groups, by ID.
    pub groups: BTreeMap<GroupId, GroupRow>,
    /// Migrations in progress, by ID.
    pub migrations: BTreeMap<u64, Migration>,
    /// Recently finished migrations, oldest first.
    pub history: VecDeque<FinishedMigration>,
    /// Group IDs, by name.
    names: BTreeMap<String, GroupId>,
    /// The groups that have a replica on each node.
    memberships: BTreeMap<String, BTreeSet<GroupId>>,
    /// The nodes that have a replica host for each group name.
    replica_hosts: BTreeMap<String, BTreeSet<String>>,
    /// The nodes in `memberships`, as (number of groups, name).
    by_load: BTreeSet<(usize, String)>,
    /// The nodes that each session has registered or watches.
    sessions: BTreeSet<(SessionId, String)>,
    /// The IDs of the shard migrations.
    shard_migrations: BTreeSet<u64>,
    /// The replica migrations, as (group ID, migration ID).
    replica_migrations: BTreeSet<(GroupId, u64)>,
    /// The assigned shards, as first shard to (last shard, owner). Adjacent ranges have different
    /// owners.
    owners: BTreeMap<u32, (u32, GroupId)>,
    /// Shard count of each group that owns at least one shard.
    owned: BTreeMap<GroupId, u32>,
}

fn unindex<T: Ord>(index: &mut BTreeMap<String, BTreeSet<T>>, key: &str, value: &T) {
    if let Some(values) = index.get_mut(key)
        && values.remove(value)
        && values.is_empty()
    {
        index.remove(key);
    }
}

impl ReplicationTable {
    /// Returns the ID of the group that owns a shard; `None` if the shard is unassigned or does not
    /// exist.
    pub fn owner(&self, shard: u32) -> Option<GroupId> {
        self.range_at(shard).map(|(_, owner)| owner)
    }

    fn range_at(&self, shard: u32) -> Option<(ShardRange, GroupId)> {
        let (&first, &(last, owner)) = self.owners.range(..=shard).next_back()?;
        (shard <= last).then_some((ShardRange { first, last }, owner))
    }

    /// Returns the number of shards that a group owns.
    pub fn owned(&self, group: GroupId) -> u32 {
        self.owned.get(&group).copied().unwrap_or(0)
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &str) -> Option<&GroupRow> {
        self.groups.get(self.names.get(name)?)
    }

    /// Returns the group names with a prefix that sort after `after`, in order.
    pub(super) fn group_names<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&str>,
    ) -> impl Iterator<Item = &'a str> {
        let start = after.filter(|after| *after >= prefix).map_or(Included(prefix), Excluded);
        let names = self.names.range::<str, _>((start, Unbounded)).map(|(name, _)| name.as_str());
        names.take_while(move |name| name.starts_with(prefix))
    }

    /// Returns the name of a group, or `-` if the group does not exist.
    pub fn group_name(&self, id: GroupId) -> &str {
        self.groups.get(&id).map_or("-", |group| &group.name)
    }

    /// Returns the shards from `from` onward as (range, owner). Adjacent shards with the same owner
    /// form one range.
    pub fn ranges(&self, from: u32) -> impl Iterator<Item = (ShardRange, Option<GroupId>)> {
        self.parts_of(ShardRange { first: from, last: u32::MAX })
    }

    fn parts_of(&self, range: ShardRange) -> impl Iterator<Item = (ShardRange, Option<GroupId>)> {
        let end = self.settings.shards.min(range.last.saturating_add(1));
        let mut first = range.first;
        std::iter::from_fn(move || {
            if first >= end {
                return None;
            }
            let (next, owner) = match self.range_at(first) {
                Some((owned, owner)) => (owned.last + 1, Some(owner)),
                None => (self.owners.range(first..).next().map_or(end, |(next, _)| *next), None),
            };
            let part = ShardRange { first, last: next.min(end) - 1 };
            first = next;
            Some((part, owner))
        })
    }

    /// Splits `ranges` into single-owner ranges, as (range, owner). Skips shards that do not exist.
    pub fn parts(
        &self,
        ranges: &[ShardRange],
    ) -> impl Iterator<Item = (ShardRange, Option<GroupId>)> {
        ranges.iter().flat_map(|range| self.parts_of(*range))
    }

    /// Returns the shards that a group owns.
    pub fn ranges_of(&self, group: GroupId) -> Vec<ShardRange> {
        self.ranges(0).filter(|(_, owner)| *owner == Some(group)).map(|(range, _)| range).collect()
    }

    /// Assigns shards to a group.
    pub fn set_owner(&mut self, range: ShardRange, group: GroupId) {
        let ShardRange { mut first, last } = range;
        if first > last || first >= self.settings.shards {
            return;
        }
        let mut last = last.min(self.settings.shards - 1);
        // Also remove the two adjacent ranges, in order to merge those of the same group.
        let (before, after) = (first.saturating_sub(1), last + 1);
        let mut remains = Vec::new();
        while let Some((&start, &(end, owner))) = self.owners.range(..=after).next_back()
            && end >= before
        {
            self.owners.remove(&start);
            self.count_shards(owner, |count| count - (end - start + 1));
            if owner == group {
                (first, last) = (first.min(start), last.max(end));
            } else {
                remains.extend((start < first).then(|| (start, first - 1, owner)));
                remains.extend((end > last).then(|| (last + 1, end, owner)));
            }
        }
        for (first, last, owner) in remains.into_iter().chain([(first, last, group)]) {
            self.owners.insert(first, (last, owner));
            self.count_shards(owner, |count| count + (last - first + 1));
        }
    }

    fn count_shards(&mut self, group: GroupId, change: impl FnOnce(u32) -> u32) {
        match change(self.owned(group)) {
            0 => self.owned.remove(&group),
            count => self.owned.insert(group, count),
        };
    }

    pub(super) fn shard_migrations(&self) -> impl Iterator<Item = &Migration> {
        self.shard_migrations.iter().filter_map(|id| self.migrations.get(id))
    }

    pub(super) fn shard_migration_count(&self) -> usize {
        self.shard_migrations.len()
    }

    /// Returns a migration that includes any of these shards and has not cut over. The ranges must
    /// be ascending and disjoint.
    pub fn shard_migration(&self, ranges: &[ShardRange]) -> Option<&Migration> {
        self.shard_migrations()
            .find(|row| row.is_abortable() && share_a_shard(row.ranges(), ranges))
    }

    /// Returns the group's replica migration, if one is in progress.
    pub fn replica_migration(&self, group: GroupId) -> Option<&Migration> {
        let (_, id) = self.replica_migrations.range((group, 0)..=(group, u64::MAX)).next()?;
        self.migrations.get(id)
    }

    /// Returns the highest migration ID in the table, including its history.
    pub fn last_migration_id(&self) -> Option<u64> {
        let finished = self.history.iter().map(|finished| finished.row.id).max();
        self.migrations.keys().next_back().copied().max(finished)
    }

    /// Returns a migration from the history.
    pub fn finished_migration(&self, id: u64) -> Option<&FinishedMigration> {
        self.history.iter().find(|finished| finished.row.id == id)
    }

    /// Returns the groups that have a replica on `node`.
    pub fn groups_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a GroupRow> {
        self.memberships.get(node).into_iter().flatten().filter_map(|id| self.groups.get(id))
    }

    /// Returns the number of groups that have a replica on `node`.
    pub fn replica_count(&self, node: &str) -> usize {
        self.memberships.get(node).map_or(0, BTreeSet::len)
    }

    /// Returns the highest [`ReplicationTable::replica_count`] of any node.
    pub(super) fn most_replicas(&self) -> usize {
        self.by_load.last().map_or(0, |(count, _)| *count)
    }

    /// Returns a node that `session` has registered or watches.
    pub(super) fn node_of(&self, session: SessionId) -> Option<&NodeRow> {
        let (found, name) = self.sessions.range((session, String::new())..).next()?;
        self.nodes.get(name).filter(|_| *found == session)
    }

    /// Returns the sorted IDs of the groups that fail [`ReplicationTable::can_own_shards`].
    pub(super) fn groups_with_replica_hosts(&self) -> Vec<GroupId> {
        let nodes = self.nodes.values().filter(|node| !node.spec.stores_shards());
        let groups = nodes.filter_map(|node| self.memberships.get(&node.name)).flatten();
        let mut groups = Vec::from_iter(groups.copied());
        groups.sort_unstable();
        groups
    }

    /// Returns the nodes that have a replica host for `group`, whether or not they belong to it.
    pub fn replica_hosts(&self, group: &str) -> impl Iterator<Item = &String> {
        self.replica_hosts.get(group).into_iter().flatten()
    }

    /// Returns a node's host for a group.
    pub fn host(&self, group: &GroupRow, node: &str) -> Option<&HostSpec> {
        self.nodes.get(node)?.spec.host(&group.name)
    }

    /// Returns whether a node is active and not draining, and is therefore available to become a
    /// primary.
    pub fn is_available(&self, group: &GroupRow, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|row| row.state == NodeState::Active)
            && self.host(group, node).is_some_and(|host| host.stage == HostStage::Open)
    }

    /// Returns the value that a group's `persistence` must have, given its current hosts.
    pub(super) fn persistence(&self, group: &GroupRow) -> Persistence {
        group.chosen_persistence.unwrap_or_else(|| {
            let hosts = group.replicas.iter().filter_map(|replica| self.host(group, &replica.node));
            Persistence::default_for(group.settings.mode, hosts)
        })
    }

    /// Returns a node's priority in elections.
    pub fn priority(&self, group: &GroupRow, node: &str) -> u32 {
        self.host(group, node).map_or(0, |host| host.priority)
    }

    /// Returns why a running node's host reports itself unhealthy, or may not serve the group.
    pub fn unhealthy(&self, group: &GroupRow, node: &str) -> Option<&str> {
        self.nodes.get(node)?.session_in(&group.name)?;
        if self.is_forbidden(group, node) {
            return Some(NOT_PERMITTED);
        }
        self.host(group, node)?.unhealthy.as_deref()
    }

    /// Returns whether a node is *eligible*: it is healthy, and its priority is not 0. Only an
    /// operator can make any other node a primary.
    pub fn is_eligible(&self, group: &GroupRow, node: &str) -> bool {
        self.priority(group, node) > 0 && self.unhealthy(group, node).is_none()
    }

    /// Returns whether the last call of one of a node's callbacks for `group` has failed.
    pub fn is_failing(&self, group: &GroupRow, node: &str, callback: &str) -> bool {
        let mut errors = self.nodes.get(node).into_iter().flat_map(|row| &row.spec.errors);
        errors.any(|error| {
            error.is_failing
                && error.callback == callback
                && error.group.as_ref() == Some(&group.name)
        })
    }

    /// Returns false if the node cannot read its position in `group`, or may not report it.
    pub fn can_report(&self, group: &GroupRow, node: &str) -> bool {
        !self.is_failing(group, node, "position") && !self.is_forbidden(group, node)
    }

    /// Returns whether a replica could replace the group's primary without that primary's help.
    pub fn can_take_over(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        replica.session.is_some()
            && replica.is_proven_in_sync()
            && self.is_eligible(group, &replica.node)
            && self.can_report(group, &replica.node)
    }

    /// Returns whether a replica can be the target of a switchover: it is in sync, has a session
    /// and is on an available, eligible node.
    pub fn is_primary_candidate(&self, group: &GroupRow, replica: &GroupReplica) -> bool {
        replica.in_sync
            && replica.session.is_some()
            && self.is_available(group, &replica.node)
            && self.is_eligible(group, &replica.node)
    }

    /// Returns the address at which the host's clients reach a node; empty if it is unknown.
    pub fn address(&self, group: &GroupRow, node: &str) -> &str {
        self.host(group, node).map_or("", |host| &host.address)
    }

    pub(super) fn nodes_of<'a>(&'a self, group: &'a GroupRow) -> impl Iterator<Item = &'a NodeRow> {
        group.replicas.iter().filter_map(|replica| self.nodes.get(&replica.node))
    }

    /// Returns whether the hosts of all of a group's replicas can store shards.
    pub fn can_own_shards(&self, group: &GroupRow) -> bool {
        self.nodes_of(group).all(|node| node.spec.stores_shards())
    }

    /// Returns the maximum number of shard ranges in a migration from or to a group.
    pub fn max_ranges(&self, group: &GroupRow) -> usize {
        let limits = self.nodes_of(group).filter_map(|node| node.spec.max_ranges);
        limits.map(|limit| limit as usize).fold(RANGES_MAX, usize::min)
    }

    /// Returns the shard migrations into a group that have not cut over.
    pub fn imports(&self, group: GroupId) -> impl Iterator<Item = &Migration> {
        self.shard_migrations().filter(move |row| row.target() == group && row.is_abortable())
    }

    /// Returns a human-readable description of the problem if a migration's row is inconsistent
    /// with the rest of the table. The primary does not advance such a migration.
    pub fn inconsistency(&self, row: &Migration) -> Option<String> {
        match &row.kind {
            MigrationKind::Shards { ranges, from, to } => {
                if !self.groups.contains_key(from) || !self.groups.contains_key(to) {
                    return Some(format!(
                        "migration {}: source group {from} or target group {to} does not exist",
                        row.id
                    ));
                }
                // After cutover the target owns the shards, and they may have migrated again.
                let foreign = self
                    .parts(ranges)
                    .find(|(_, owner)| row.is_abortable() && *owner != Some(*from));
                let unknown = ranges.iter().find(|range| range.last >= self.settings.shards);
                let wrong = foreign.map(|(part, _)| part.first).or(unknown.map(|range| range.last));
                wrong.map(|shard| {
                    format!("migration {}: the source group does not own shard {shard}", row.id)
                })
            }
            MigrationKind::Replica { group, .. } if !self.groups.contains_key(group) => {
                Some(format!("migration {}: group {group} does not exist", row.id))
            }
            MigrationKind::Replica { .. } => None,
        }
    }

    /// Applies a row or a tombstone.
    pub fn put(&mut self, row: TableRow) {
        match row {
            TableRow::Settings(settings) => {
                // A copy forgets the shards when it is reduced to a scope.
                if settings.shards < self.settings.shards {
                    self.owners.clear();
                    self.owned.clear();
                }
                self.settings = settings;
            }
            TableRow::Node(node) => drop(self.put_node(node)),
            TableRow::Group(group) => drop(self.put_group(group)),
            TableRow::Migration(row) => {
                self.remove_migration(row.id);
                match row.kind {
                    MigrationKind::Shards { .. } => self.shard_migrations.insert(row.id),
                    MigrationKind::Replica { group, .. } => {
                        self.replica_migrations.insert((group, row.id))
                    }
                };
                self.migrations.insert(row.id, row);
            }
            TableRow::Finished(record) => self.add_to_history(record),
            TableRow::Shards(range, group) => self.set_owner(range, group),
            TableRow::NodeDeleted(name) => drop(self.remove_node(&name)),
            TableRow::GroupDeleted(id) => drop(self.remove_group(id)),
            TableRow::MigrationDeleted(id) => self.remove_migration(id),
            TableRow::Revision(rev) => self.rev = rev,
        }
    }

    /// Stores a node's row, and returns the previous one.
    pub(super) fn put_node(&mut self, node: NodeRow) -> Option<NodeRow> {
        let old = self.nodes.remove(&node.name);
        if let Some(old) = &old {
            self.unindex_sessions(old);
        }
        let sessions = node.session.into_iter().chain(node.watcher);
        self.sessions.extend(sessions.map(|session| (session, node.name.clone())));
        let old_groups = || old.iter().flat_map(|old| old.spec.hosted_groups());
        if old_groups().ne(node.spec.hosted_groups()) {
            old_groups().for_each(|group| unindex(&mut self.replica_hosts, group, &node.name));
            for group in node.spec.hosted_groups() {
                self.replica_hosts.entry(group.to_owned()).or_default().insert(node.name.clone());
            }
        }
        self.nodes.insert(node.name.clone(), node);
        old
    }

    fn unindex_sessions(&mut self, node: &NodeRow) {
        for session in node.session.into_iter().chain(node.watcher) {
            self.sessions.remove(&(session, node.name.clone()));
        }
    }

    pub(super) fn remove_node(&mut self, name: &str) -> Option<NodeRow> {
        let node = self.nodes.remove(name)?;
        self.unindex_sessions(&node);
        for group in node.spec.hosted_groups() {
            unindex(&mut self.replica_hosts, group, &node.name);
        }
        Some(node)
    }

    /// Removes the host at `index` from a node's row.
    pub(super) fn remove_host(&mut self, name: &str, index: usize) {
        if let Some(node) = self.nodes.get_mut(name)
            && let Some(group) = node.spec.hosts.remove(index).group
        {
            unindex(&mut self.replica_hosts, &group, &node.name);
        }
    }

    /// Stores a group's row, and returns the previous one.
    pub(super) fn put_group(&mut self, group: GroupRow) -> Option<GroupRow> {
        if let Some(old) = self.groups.get_mut(&group.id)
            && self.names.get(&group.name) == Some(&group.id)
            && old.replicas.iter().map(|r| &r.node).eq(group.replicas.iter().map(|r| &r.node))
        {
            return Some(std::mem::replace(old, group));
        }
        let old = self.remove_group(group.id);
        for replica in &group.replicas {
            self.change_memberships(&replica.node, |groups| groups.insert(group.id));
        }
        self.names.insert(group.name.clone(), group.id);
        self.groups.insert(group.id, group);
        old
    }

    fn remove_group(&mut self, id: GroupId) -> Option<GroupRow> {
        let group = self.groups.remove(&id)?;
        if self.names.get(&group.name) == Some(&id) {
            self.names.remove(&group.name);
        }
        for replica in &group.replicas {
            self.change_memberships(&replica.node, |groups| groups.remove(&id));
        }
        Some(group)
    }

    fn change_memberships(
        &mut self,
        node: &str,
        change: impl FnOnce(&mut BTreeSet<GroupId>) -> bool,
    ) {
        let groups = self.memberships.entry(node.to_owned()).or_default();
        let mut load = (groups.len(), node.to_owned());
        self.by_load.remove(&load);
        change(groups);
        load.0 = groups.len();
        if groups.is_empty() {
            self.memberships.remove(node);
        } else {
            self.by_load.insert(load);
        }
    }

    pub(super) fn remove_migration(&mut self, id: u64) {
        if let Some(row) = self.migrations.remove(&id) {
            self.shard_migrations.remove(&id);
            self.replica_migrations.remove(&(row.group(), id));
        }
    }

    /// Appends a finished migration to the history, which retains the last [`HISTORY_MAX`] entries.
    pub fn add_to_history(&mut self, record: FinishedMigration) {
        self.history.retain(|existing| existing.row.id != record.row.id);
        self.history.push_back(record);
        while self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }
}
