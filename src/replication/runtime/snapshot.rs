//! [`RoutingSnapshot`]: the routing table as read from the ledger, for status and administration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use super::hints::unreachable_servers;
use crate::base::sync::lock;
use crate::base::{Key, LedgerTime, Result};
use crate::engine::LedgerReader;
use crate::ledger::LockView;
use crate::ledger::replication::{GROUP_LOCK_PREFIX, GroupRow, RouteTable, group_lock_key};
use crate::node::Node;
use crate::node::table_feed::{TableUpdate, read_progress, read_table};
use crate::replication::{ExplainSubject, GroupPrimary, GroupStatus, TableView};

/// Page size for reading the group locks.
pub(super) const LOCK_PAGE_SIZE: usize = 1_000;

/// The table that a node read last. The next read fetches only the changes.
#[derive(Default)]
struct LastTable(Mutex<Arc<RouteTable>>);

pub(crate) struct RoutingSnapshot {
    pub(crate) table: Arc<RouteTable>,
    pub(crate) clock: LedgerTime,
    primaries: BTreeMap<String, GroupPrimary>,
    unreachable: BTreeSet<String>,
}

impl RoutingSnapshot {
    /// Reads the table at the consistency level of `ledger`.
    pub(crate) fn read(node: &Node, ledger: &impl LedgerReader) -> Result<RoutingSnapshot> {
        RoutingSnapshot::read_for(node, ledger, ExplainSubject::All)
    }

    /// Like [`RoutingSnapshot::read`], but only knows the primaries that `subject` involves.
    pub(super) fn read_for(
        node: &Node,
        ledger: &impl LedgerReader,
        subject: ExplainSubject<'_>,
    ) -> Result<RoutingSnapshot> {
        let (table, clock) = refresh_table(node, ledger)?;
        let groups = table.groups.values().filter(|group| subject.involves(&table, group));
        Ok(RoutingSnapshot {
            clock,
            primaries: read_primaries(ledger, groups.collect())?,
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
        Ok(groups.iter().map(|group| self.view().group(group, &page, &self.unreachable)).collect())
    }
}

/// Returns the current table and the ledger time of the read.
pub(super) fn refresh_table(
    node: &Node,
    ledger: &impl LedgerReader,
) -> Result<(Arc<RouteTable>, LedgerTime)> {
    let last = node.attached::<LastTable>();
    // The mutex is not held during the read, which may wait for a quorum.
    let cached = lock(&last.0).clone();
    let (mut table, page) = match read_table(ledger, cached.rev, RouteTable::put)? {
        TableUpdate::Changes(page) => (cached, page),
        TableUpdate::Copy(table, page) => (Arc::new(table), page),
    };
    if table.rev != page.rev {
        let table = Arc::make_mut(&mut table);
        page.rows.into_iter().for_each(|row| table.put(row));
        table.rev = page.rev;
    }
    *lock(&last.0) = table.clone();
    Ok((table, page.clock))
}

/// Returns the promoted primaries that still hold their lease, by group name.
fn read_primaries(
    ledger: &impl LedgerReader,
    groups: Vec<&GroupRow>,
) -> Result<BTreeMap<String, GroupPrimary>> {
    let mut locks: BTreeMap<Key, LockView> = BTreeMap::new();
    let mut has_more = groups.len() > 1;
    while has_more {
        let page = ledger.locks(GROUP_LOCK_PREFIX, locks.keys().next_back(), LOCK_PAGE_SIZE)?;
        has_more = page.len() == LOCK_PAGE_SIZE;
        locks.extend(page.into_iter().map(|lock| (lock.key.clone(), lock)));
    }
    let mut primaries = BTreeMap::new();
    for group in groups {
        let Some(promotion) = group.serving() else { continue };
        let Some(key) = group_lock_key(&group.name) else { continue };
        // A listing omits the locks that the caller may not read. Asking for the lock itself turns
        // that case into an error, instead of a group that appears to have no primary.
        let lock = locks.remove(&key).map_or_else(|| ledger.lock(&key), |lock| Ok(Some(lock)))?;
        if lock.is_some_and(|lock| lock.holders.iter().any(|h| h.token == promotion.epoch)) {
            let primary = GroupPrimary { node: promotion.node.clone(), epoch: promotion.epoch };
            primaries.insert(group.name.clone(), primary);
        }
    }
    Ok(primaries)
}
