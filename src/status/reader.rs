//! Ledger reads at a consistency level chosen by the caller.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::overview::{MigrationOverview, NodeCallbackError, callback_errors, migration_overview};
use crate::base::{Key, Result, Token};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::replication::{GROUP_LOCK_PREFIX, GroupRow, RouteTable, group_lock_key};
use crate::ledger::{LockView, Query, QueryResult};
use crate::node::Node;
use crate::node::table_feed::{TableUpdate, read_progress, read_table};
use crate::replication::{GroupStatus, ReadLevel};

/// Page size for scans of the group locks.
const LOCK_PAGE_SIZE: usize = 1_000;

/// Reads the ledger on behalf of one request. A [`ReadLevel::Strong`] read is linearizable. Weaker
/// reads use the local copy of the ledger. A client uses the copy on the member that it is
/// connected to. A bounded read falls back to a strong read if the copy is too stale.
pub(crate) struct LevelReader<'a> {
    engine: &'a Engine,
    level: ReadLevel,
    age: Cell<Duration>,
}

/// A contiguous range of shards owned by one *group*, a set of nodes that replicate the same
/// shards.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeOverview {
    /// First shard.
    pub first: u32,
    /// Last shard.
    pub last: u32,
    /// Name of the group; empty for none.
    pub group: String,
    /// The group's primary and its lease token.
    pub primary: Option<(String, Token)>,
    /// The primary's address for database clients. Empty if unknown.
    pub address: String,
    /// Names of the group's replicas.
    pub replicas: Vec<String>,
}

impl Node {
    pub(crate) fn reader(&self, level: ReadLevel) -> LevelReader<'_> {
        LevelReader { engine: &self.0.context.engine, level, age: Cell::default() }
    }
}

impl LedgerReader for LevelReader<'_> {
    fn query(&self, query: Query) -> Result<QueryResult> {
        let bound = match self.level {
            ReadLevel::Strong => return self.engine.query(query),
            ReadLevel::Bounded(bound) => Some(bound),
            ReadLevel::Eventual => None,
        };
        match (self.engine.query_local(&query), bound) {
            (Ok(read), bound) if bound.is_none_or(|bound| read.age <= bound) => {
                self.age.set(self.age.get().max(read.age));
                Ok(read.value)
            }
            (result, None) => result.map(|read| read.value),
            (_, Some(_)) => self.engine.query(query),
        }
    }
}

impl LevelReader<'_> {
    /// Returns the maximum staleness of the reads so far, or zero if all were linearizable.
    pub fn age(&self) -> Duration {
        self.age.get()
    }

    /// Returns the routing table and the ledger time in ms.
    fn routes(&self) -> Result<(RouteTable, u64)> {
        let (mut table, page) = match read_table(self, 0, RouteTable::put)? {
            TableUpdate::Changes(page) => (RouteTable::default(), page),
            TableUpdate::Copy(table, page) => (table, page),
        };
        page.rows.into_iter().for_each(|row| table.put(row));
        Ok((table, page.clock_ms))
    }

    /// Returns the shard count, and either all ranges or the range that contains `shard`.
    ///
    /// # Errors
    /// Any engine error.
    pub fn ranges(&self, shard: Option<u32>) -> Result<(u32, Vec<RangeOverview>)> {
        let (table, _) = self.routes()?;
        let contains =
            |first: u32, last: u32| shard.is_none_or(|shard| (first..=last).contains(&shard));
        let parts: Vec<_> =
            table.ranges(0).filter(|(range, _)| contains(range.first, range.last)).collect();
        let owners: BTreeSet<u32> = parts.iter().map(|(_, owner)| *owner).collect();
        let primaries = read_primaries(self, owners.iter().filter_map(|n| table.groups.get(n)))?;
        let mut ranges = Vec::new();
        for (part, owner) in parts {
            let mut range =
                RangeOverview { first: part.first, last: part.last, ..Default::default() };
            if let Some(group) = table.groups.get(&owner) {
                (range.group, range.replicas) = (group.name.clone(), group.members());
                if primaries.contains(&owner) {
                    range.primary = Some((group.primary.clone(), group.epoch));
                    range.address = table.address(&group.primary).to_owned();
                }
            }
            ranges.push(range);
        }
        Ok((table.settings.shards, ranges))
    }

    /// Returns the status of the groups whose names start with `prefix`, sorted by name.
    ///
    /// # Errors
    /// Any engine error.
    pub fn groups(&self, prefix: &[u8]) -> Result<Vec<GroupStatus>> {
        let (table, _) = self.routes()?;
        let groups = table.groups.values().filter(|g| g.name.as_bytes().starts_with(prefix));
        let primaries = read_primaries(self, groups.clone())?;
        read_groups(self, &table, groups.collect(), &primaries)
    }

    /// Returns the last error of each host callback on each node, with the callbacks that are still
    /// failing listed first.
    ///
    /// # Errors
    /// Any engine error.
    pub fn callback_errors(&self) -> Result<Vec<NodeCallbackError>> {
        Ok(callback_errors(&self.routes()?.0))
    }

    /// Returns the migrations in progress.
    ///
    /// # Errors
    /// Any engine error.
    pub fn migrations(&self) -> Result<Vec<MigrationOverview>> {
        let (table, clock_ms) = self.routes()?;
        Ok(table.migrations.values().map(|row| migration_overview(&table, row, clock_ms)).collect())
    }
}

/// Returns the IDs of the groups that have a primary. Holding the group's lock is not enough: an
/// elected replica already holds the lock before it is promoted. A group has a primary only once
/// the lock's token equals the group's epoch in the routing table.
///
/// # Errors
/// Any engine error.
pub(crate) fn read_primaries<'a>(
    ledger: &impl LedgerReader,
    groups: impl Iterator<Item = &'a GroupRow>,
) -> Result<BTreeSet<u32>> {
    let serving: Vec<&GroupRow> = groups.filter(|group| group.serving().is_some()).collect();
    let mut locks: BTreeMap<Key, LockView> = BTreeMap::new();
    let mut has_more = serving.len() > 1;
    while has_more {
        let page = ledger.locks(GROUP_LOCK_PREFIX, locks.keys().next_back(), LOCK_PAGE_SIZE)?;
        has_more = page.len() == LOCK_PAGE_SIZE;
        locks.extend(page.into_iter().map(|lock| (lock.key.clone(), lock)));
    }
    let mut primaries = BTreeSet::new();
    for group in serving {
        let Some(key) = group_lock_key(&group.name) else { continue };
        // A scan silently omits the locks that a client has no permission to read, which would make
        // their groups appear to have no primary. So read each missing lock individually: that read
        // fails if the permission is missing.
        let lock = locks.remove(&key).map_or_else(|| ledger.lock(&key), |lock| Ok(Some(lock)))?;
        if lock.is_some_and(|lock| lock.holders.iter().any(|holder| holder.token == group.epoch)) {
            primaries.insert(group.number);
        }
    }
    Ok(primaries)
}

/// Returns the status of `groups`, sorted by name. `primaries` comes from [`read_primaries`].
///
/// # Errors
/// Any engine error.
pub(crate) fn read_groups(
    ledger: &impl LedgerReader,
    table: &RouteTable,
    mut groups: Vec<&GroupRow>,
    primaries: &BTreeSet<u32>,
) -> Result<Vec<GroupStatus>> {
    groups.sort_by_key(|group| &group.name);
    let page = read_progress(ledger, &Vec::from_iter(groups.iter().map(|group| group.number)))?;
    let status = |g: &GroupRow| GroupStatus::new(table, g, primaries.contains(&g.number), &page);
    Ok(groups.into_iter().map(status).collect())
}
