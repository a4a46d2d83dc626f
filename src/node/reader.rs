//! Ledger reads at a consistency level chosen by the caller.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use super::Node;
use super::report::{MigrationOverview, migration_overview};
use super::table_feed::{TableUpdate, read_table};
use crate::base::{Result, Token};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::routes::{RouteTable, group_lock_key};
use crate::ledger::{Query, QueryResult};
use crate::shards::ReadLevel;

/// Reads the ledger for one request. At levels weaker than [`ReadLevel::Strong`], reads use the
/// local ledger replica. A client uses the replica of the member that it is connected to. A bounded
/// read falls back to a strong read if the replica is too stale.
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
        let mut primaries: BTreeMap<u32, Option<(String, Token)>> = BTreeMap::new();
        let mut ranges = Vec::new();
        for (shard_range, owner) in
            table.ranges(0).filter(|(shard_range, _)| contains(shard_range.first, shard_range.last))
        {
            let mut range = RangeOverview {
                first: shard_range.first,
                last: shard_range.last,
                ..Default::default()
            };
            if let Some(group) = table.groups.get(&owner) {
                range.group = group.name.clone();
                range.replicas =
                    group.replicas.iter().map(|replica| replica.node.clone()).collect();
                if let Entry::Vacant(vacant) = primaries.entry(owner) {
                    let lock = group_lock_key(&group.name)
                        .map(|lease_key| self.lock(&lease_key))
                        .transpose()?;
                    let holder = lock.flatten().and_then(|lock| lock.holders.into_iter().next());
                    vacant.insert(holder.map(|holder| (holder.name, holder.token)));
                }
                range.primary = primaries.get(&owner).cloned().flatten();
            }
            if let Some(node) = range.primary.as_ref().and_then(|(name, _)| table.nodes.get(name)) {
                range.address = node.address.clone();
            }
            ranges.push(range);
        }
        Ok((table.settings.shards, ranges))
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
