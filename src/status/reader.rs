//! Ledger reads at a consistency level chosen by the caller.

use std::cell::Cell;
use std::time::Duration;

use super::overview::{NodeCallbackError, callback_errors};
use crate::base::Result;
use crate::engine::LedgerReader;
use crate::ledger::{Query, QueryResult};
use crate::node::Node;
use crate::replication::{GroupStatus, MigrationStatus, RangeStatus, ReadLevel, RoutingSnapshot};

/// Reads the ledger on behalf of one request. A [`ReadLevel::Strong`] read is linearizable. Weaker
/// reads use the local copy of the ledger. A client uses the copy on the member that it is
/// connected to. A bounded read falls back to a strong read if the copy is too stale.
pub(crate) struct LevelReader<'a> {
    node: &'a Node,
    level: ReadLevel,
    age: Cell<Duration>,
}

impl Node {
    pub(crate) fn reader(&self, level: ReadLevel) -> LevelReader<'_> {
        LevelReader { node: self, level, age: Cell::default() }
    }
}

impl LedgerReader for LevelReader<'_> {
    fn query(&self, query: Query) -> Result<QueryResult> {
        let engine = &self.node.0.context.engine;
        let bound = match self.level {
            ReadLevel::Strong => return engine.query(query),
            ReadLevel::Bounded(bound) => Some(bound),
            ReadLevel::Eventual => None,
        };
        match (engine.query_local(&query), bound) {
            (Ok(read), bound) if bound.is_none_or(|bound| read.age <= bound) => {
                self.age.set(self.age.get().max(read.age));
                Ok(read.value)
            }
            (result, None) => result.map(|read| read.value),
            (_, Some(_)) => engine.query(query),
        }
    }
}

impl LevelReader<'_> {
    /// Returns the maximum staleness of the reads so far, or zero if all were linearizable.
    pub fn age(&self) -> Duration {
        self.age.get()
    }

    /// Returns the shard count, and either all ranges or the range that contains `shard`.
    ///
    /// # Errors
    /// Any engine error.
    pub fn ranges(&self, shard: Option<u32>) -> Result<(u32, Vec<RangeStatus>)> {
        let snapshot = RoutingSnapshot::read(self.node, self)?;
        let mut ranges = snapshot.view().ranges();
        if let Some(shard) = shard {
            ranges.retain(|range| range.shards.shards().contains(&shard));
        }
        Ok((snapshot.table.settings.shards, ranges))
    }

    /// Returns the status of the groups whose names start with `prefix`, sorted by name.
    ///
    /// # Errors
    /// Any engine error.
    pub fn groups(&self, prefix: &[u8]) -> Result<Vec<GroupStatus>> {
        let snapshot = RoutingSnapshot::read(self.node, self)?;
        let groups = snapshot.table.groups.values();
        snapshot.groups(self, groups.filter(|group| group.name.as_bytes().starts_with(prefix)))
    }

    /// Returns the last error of each host callback on each node, with the callbacks that are still
    /// failing listed first.
    ///
    /// # Errors
    /// Any engine error.
    pub fn callback_errors(&self) -> Result<Vec<NodeCallbackError>> {
        Ok(callback_errors(&RoutingSnapshot::read(self.node, self)?.table))
    }

    /// Returns the migrations in progress.
    ///
    /// # Errors
    /// Any engine error.
    pub fn migrations(&self) -> Result<Vec<MigrationStatus>> {
        let snapshot = RoutingSnapshot::read(self.node, self)?;
        Ok(snapshot.view().migrations(snapshot.clock).open)
    }
}
