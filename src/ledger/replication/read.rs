//! Reads of the replication table, in pages or as the changes since a revision.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use super::change::RowKey;
use super::{
    GroupSet, PageCursor, ReplicationQueryResult, ReplicationState, TablePage, TableRow,
    TopologyQuery, TopologyRange,
};
use crate::base::{CollectTree, LedgerTime, tagged};

/// Target size of a page, in bytes. The last row may take the page past this size, but the page
/// still fits within a client's message size limit.
pub(super) const PAGE_BYTES: usize = 256 << 10;
/// Maximum size of a response to `ReplicationQuery::Changes`, in bytes.
const CHANGES_BYTES: usize = 512 << 10;
/// A smaller row counts as this size, because it takes about as long to read.
pub(super) const ROW_BYTES_MIN: usize = 64;
/// Maximum number of servers' groups or hosts that one query examines without returning them.
pub(in crate::ledger) const MEMBERSHIPS_MAX: usize = 32_768;

fn size(row: &TableRow) -> usize {
    tagged::length(row).max(ROW_BYTES_MIN)
}

impl ReplicationState {
    /// Returns what has changed after revision `since`; `None` if the log does not reach it.
    fn keys_after(&self, since: u64) -> Option<impl Iterator<Item = &RowKey>> {
        let later = self.changes.iter().rev().take_while(move |(rev, _)| *rev > since);
        (self.compacted_rev..=self.table.rev).contains(&since).then(|| later.map(|(_, key)| key))
    }

    /// Returns the current state of each row that changed after revision `since`.
    pub(super) fn changes_after(&self, since: u64, clock: LedgerTime) -> ReplicationQueryResult {
        let Some(keys) = self.keys_after(since) else { return ReplicationQueryResult::Compacted };
        let keys: BTreeSet<&RowKey> = keys.collect_tree();
        self.changed_rows(keys.into_iter().flat_map(|key| self.rows_of(key)), clock)
    }

    /// Answers a group watch that may read the groups in `readable`.
    pub(in crate::ledger) fn topologies(
        &self,
        TopologyQuery { prefix, range }: &TopologyQuery,
        readable: &GroupSet,
    ) -> ReplicationQueryResult {
        let is_readable = |name: &&str| readable.contains(name);
        ReplicationQueryResult::Topologies(match range {
            TopologyRange::Page(after) => {
                let names = self.table.group_names(prefix, after.as_deref());
                self.table.topologies(names.filter(is_readable))
            }
            TopologyRange::Changes(since) => {
                let Some(keys) = self.keys_after(*since) else {
                    return ReplicationQueryResult::Compacted;
                };
                let names = keys.filter_map(|key| match key {
                    RowKey::Topology(name) if name.starts_with(prefix) => Some(name.as_str()),
                    _ => None,
                });
                let names: BTreeSet<&str> = names.filter(is_readable).collect_tree();
                self.table.topologies(names.into_iter())
            }
        })
    }

    pub(super) fn changed_rows(
        &self,
        changed: impl IntoIterator<Item = TableRow>,
        clock: LedgerTime,
    ) -> ReplicationQueryResult {
        let mut rows = Vec::new();
        let mut length = 0;
        for row in changed {
            length += size(&row);
            if length > CHANGES_BYTES {
                return ReplicationQueryResult::Compacted;
            }
            rows.push(row);
        }
        ReplicationQueryResult::Rows(TablePage { rev: self.table.rev, clock, rows, next: None })
    }

    fn rows_of<'a>(&'a self, key: &'a RowKey) -> impl Iterator<Item = TableRow> {
        let ranges = match key {
            RowKey::Shards(range) => std::slice::from_ref(range),
            _ => &[],
        };
        let parts = self.table.parts(ranges);
        let shards = parts.filter_map(|(part, group)| Some(TableRow::Shards(part, group?)));
        self.row_of(key).into_iter().chain(shards)
    }

    fn row_of(&self, key: &RowKey) -> Option<TableRow> {
        let table = &self.table;
        Some(match key {
            RowKey::Settings => TableRow::Settings(table.settings),
            RowKey::Node(name) => table.nodes.get(name).map_or_else(
                || TableRow::NodeDeleted(name.clone()),
                |row| TableRow::Node(row.clone()),
            ),
            RowKey::Group(id) => table
                .groups
                .get(id)
                .map_or(TableRow::GroupDeleted(*id), |row| TableRow::Group(row.clone())),
            RowKey::Migration(id) => table
                .migrations
                .get(id)
                .map_or(TableRow::MigrationDeleted(*id), |row| TableRow::Migration(row.clone())),
            RowKey::Finished(id) => TableRow::Finished(table.finished_migration(*id)?.clone()),
            RowKey::Shards(_) | RowKey::Topology(_) => return None,
        })
    }

    /// Returns all rows after the cursor, in a fixed order, each with its own cursor.
    fn rows_after(
        &self,
        after: Option<&PageCursor>,
    ) -> impl Iterator<Item = (TableRow, PageCursor)> {
        let table = &self.table;
        let section = |cursor: &PageCursor| match cursor {
            PageCursor::Settings | PageCursor::Node(_) => 1,
            PageCursor::Group(_) => 2,
            PageCursor::Migration(_) => 3,
            PageCursor::Finished(_) => 4,
            PageCursor::Shard(_) => 5,
        };
        let at = after.map_or(0, section);
        let settings =
            (at == 0).then_some((TableRow::Settings(table.settings), PageCursor::Settings));
        let node = match after {
            Some(PageCursor::Node(name)) => Excluded(name.as_str()),
            _ => Unbounded,
        };
        let nodes = (at <= 1).then(|| {
            let rows = table.nodes.range::<str, _>((node, Unbounded));
            rows.map(|(name, row)| (TableRow::Node(row.clone()), PageCursor::Node(name.clone())))
        });
        let group = match after {
            Some(PageCursor::Group(id)) => Excluded(*id),
            _ => Unbounded,
        };
        let groups = (at <= 2).then(|| {
            let rows = table.groups.range((group, Unbounded));
            rows.map(|(id, row)| (TableRow::Group(row.clone()), PageCursor::Group(*id)))
        });
        let first_migration = match after {
            Some(PageCursor::Migration(id)) => Excluded(*id),
            _ => Unbounded,
        };
        let migrations = (at <= 3).then(|| {
            let rows = table.migrations.range((first_migration, Unbounded));
            rows.map(|(id, row)| (TableRow::Migration(row.clone()), PageCursor::Migration(*id)))
        });
        // The history is ordered by finish time, not by ID.
        let finished = match after {
            Some(PageCursor::Finished(id)) => {
                table.history.iter().position(|r| r.row.id == *id).map_or(0, |at| at + 1)
            }
            _ => 0,
        };
        let history = (at <= 4).then(|| {
            let rows = table.history.iter().skip(finished);
            rows.map(|row| (TableRow::Finished(row.clone()), PageCursor::Finished(row.row.id)))
        });
        let shard = match after {
            Some(PageCursor::Shard(shard)) => shard.saturating_add(1),
            _ => 0,
        };
        let shards = table.ranges(shard).filter_map(|(range, group)| Some((range, group?)));
        let shards = shards
            .map(|(range, group)| (TableRow::Shards(range, group), PageCursor::Shard(range.last)));
        settings
            .into_iter()
            .chain(nodes.into_iter().flatten())
            .chain(groups.into_iter().flatten())
            .chain(migrations.into_iter().flatten())
            .chain(history.into_iter().flatten())
            .chain(shards)
    }

    pub(super) fn page(&self, after: Option<&PageCursor>, clock: LedgerTime) -> TablePage {
        let mut page = TablePage { rev: self.table.rev, clock, ..TablePage::default() };
        let mut length = 0;
        for (row, cursor) in self.rows_after(after) {
            length += size(&row);
            // To hide a server from a tenant, the ACL filter examines each of its groups.
            if let TableRow::Node(node) = &row {
                length += self.table.replica_count(&node.name) * (PAGE_BYTES / MEMBERSHIPS_MAX);
            }
            page.rows.push(row);
            if length >= PAGE_BYTES {
                page.next = Some(cursor);
                break;
            }
        }
        page
    }
}
