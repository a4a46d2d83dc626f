//! [`RoutingSnapshot`]: the routing table as read from the ledger, for status and administration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use super::hints::unreachable_servers;
use crate::base::sync::lock;
use crate::base::{LedgerTime, Result};
use crate::engine::LedgerReader;
use crate::ledger::replication::{GroupRow, ReplicationTable};
use crate::node::Node;
use crate::node::table_feed::{TableUpdate, read_progress, read_table};
use crate::replication::{GroupPrimary, GroupStatus, TableView};

/// The table that a node read last. The next read fetches only the changes.
#[derive(Default)]
pub(super) struct LastTable(Mutex<Arc<ReplicationTable>>);

pub(crate) struct RoutingSnapshot {
    pub(crate) table: Arc<ReplicationTable>,
    pub(crate) clock: LedgerTime,
    primaries: BTreeMap<String, GroupPrimary>,
    unreachable: BTreeSet<String>,
}

impl RoutingSnapshot {
    /// Reads the table at the consistency level of `ledger`.
    pub(crate) fn read(node: &Node, ledger: &impl LedgerReader) -> Result<RoutingSnapshot> {
        let (table, clock) = refresh_table(node, ledger)?;

        Ok(RoutingSnapshot {
            clock,
            primaries: GroupPrimary::all(&table),
            unreachable: unreachable_servers(node.0.core.peers.get(), &table),
            table,
        })
    }

    pub(crate) fn view(&self) -> TableView<'_> {
        TableView { table: &self.table, primaries: &self.primaries }
    }

    /// Reads the positions of `groups`, and returns their status, sorted by name.
    pub(crate) fn groups<'a>(
        &self,
        ledger: &impl LedgerReader,
        groups: impl IntoIterator<Item = &'a GroupRow>,
    ) -> Result<Vec<GroupStatus>> {
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|group| &group.name);
        let page = read_progress(ledger, &Vec::from_iter(groups.iter().map(|group| group.id)))?;
        let mut primaries = BTreeMap::new();
        for group in &groups {
            let is_known = group.lease.is_some()
                || page.group(group.id).is_some_and(|progress| progress.confirms_failsafe(group));
            if is_known && let Some(promotion) = group.primary() {
                primaries.insert(group.name.clone(), promotion.into());
            }
        }
        let view = TableView { table: &self.table, primaries: &primaries };
        Ok(groups.iter().map(|group| view.group(group, &page, &self.unreachable)).collect())
    }
}

/// Returns the current table and the ledger time of the read.
pub(super) fn refresh_table(
    node: &Node,
    ledger: &impl LedgerReader,
) -> Result<(Arc<ReplicationTable>, LedgerTime)> {
    node.attached::<LastTable>().refresh(ledger)
}

impl LastTable {
    pub(super) fn refresh(
        &self,
        ledger: &impl LedgerReader,
    ) -> Result<(Arc<ReplicationTable>, LedgerTime)> {
        // The mutex is not held during the read, which may wait for a quorum.
        let cached = lock(&self.0).clone();
        let (mut table, page) = match read_table(ledger, cached.rev, ReplicationTable::put)? {
            TableUpdate::Changes(page) => (cached, page),
            TableUpdate::Copy(table, page) => (Arc::new(table), page),
        };
        if table.rev != page.rev {
            let table = Arc::make_mut(&mut table);
            page.rows.into_iter().for_each(|row| table.put(row));
            table.rev = page.rev;
        }
        *lock(&self.0) = table.clone();
        Ok((table, page.clock))
    }
}
