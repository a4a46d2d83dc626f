//! A summary of the ledger for operators: locks, schedules, groups and shards.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::EVENTS_SHOWN;
use super::group_alerts::{GroupCondition, condition};
use super::timeline::{GroupHistory, read_histories};
use super::view::GroupTotals;
use crate::base::key::RESERVED;
use crate::base::{CollectTree, Error, Key, Result};
use crate::engine::{LedgerReader, LocalLedger};
use crate::ledger::catalog::CatalogHostRow;
use crate::ledger::queries::LiveCatalogHosts;
use crate::ledger::replication::{CallbackError, GroupId, GroupRow, ReplicationTable};
use crate::ledger::schedules::{HistoryRecord, OrchestratorStatus, ScheduleInfo};
use crate::ledger::{BusiestLocks, HistoryRange, PAGE_MAX, Query, QueryResult};
use crate::node::Node;
use crate::node::ledger_events::{LedgerEvent, read_events};
use crate::node::options::{Contenders, contenders};
use crate::replication::{GroupStatus, MigrationStatus, RoutingSnapshot};

/// Maximum number of schedules in an overview.
const OVERVIEW_SCHEDULES_MAX: u32 = 200;
/// Maximum number of history records per schedule.
const OVERVIEW_RECORDS_MAX: u32 = 12;
/// Maximum length of `ReplicationOverview::groups`. This is also the largest shard count for which
/// the overview lists the owner of each shard.
const OVERVIEW_GROUPS_MAX: usize = 64;
/// Maximum number of groups, and of callback errors, in a status. An overview lists more only if
/// they can raise alerts.
pub(super) const OVERVIEW_STATUSES_MAX: usize = 200;
/// Maximum number of groups whose counters an overview has.
const OVERVIEW_COUNTERS_MAX: usize = 1_000;

/// Lock in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct BusyLock {
    /// Name of the lock.
    pub key: Key,
    /// Holders and waiters.
    pub contenders: Contenders,
    /// TTL of the first grant, or zero if it is unknown or the lock is not held.
    pub ttl: Duration,
}

/// Schedule in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct ScheduleOverview {
    /// The schedule with its runs.
    pub state: ScheduleInfo,
    /// The latest history records, oldest first.
    pub records: Vec<HistoryRecord>,
}

/// A group of nodes that replicate the same shards, in a [`ReplicationOverview`].
#[derive(Clone, Debug, Default)]
pub struct GroupOverview {
    /// Name of the group.
    pub name: String,
    /// The group's primary, if any.
    pub primary: Option<String>,
    /// Names of the group's replicas.
    pub replicas: Vec<String>,
    /// Number of shards that the group owns.
    pub shards: u32,
}

/// The last error of a host callback on one node, in a [`ReplicationOverview`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeCallbackError {
    /// Name of the node.
    pub node: String,
    /// The error.
    #[serde(flatten)]
    pub error: CallbackError,
}

/// Replica groups and shards of the host's database, in a [`LedgerOverview`].
#[derive(Clone, Debug, Default)]
pub struct ReplicationOverview {
    /// Number of shards; 0 if none are defined.
    pub shards: u32,
    /// For each shard, the index of its owner in `groups`. Empty if there are more than 64 shards.
    pub owners: Vec<Option<usize>>,
    /// The first 64 groups that own or receive shards.
    pub groups: Vec<GroupOverview>,
    /// Whether more groups own or receive shards.
    pub groups_truncated: bool,
    /// Total number of groups.
    pub group_count: u64,
    /// The numbers of groups in each condition.
    pub totals: GroupTotals,
    /// The status of every unhealthy group, worst first, and of healthy groups up to a total of
    /// 200.
    pub statuses: Vec<GroupStatus>,
    /// The counters of the first 1,000 groups in that order, and the timelines of the first 200,
    /// by name.
    pub histories: BTreeMap<String, GroupHistory>,
    /// The error of every failing callback, followed by past errors up to a total of 200.
    pub callback_errors: Vec<NodeCallbackError>,
    /// Migrations in progress.
    pub migrations: Vec<MigrationStatus>,
}

/// An operator's summary of the ledger, read from this node's copy, which may be stale.
#[derive(Clone, Debug, Default)]
pub struct LedgerOverview {
    /// Number of grants. The overview omits the library's own locks.
    pub held: u64,
    /// Number of waiting requests, or `None` on a lock service.
    pub waiting: Option<u64>,
    /// Last fencing token issued.
    pub last_token: u64,
    /// The locks with the longest queues. Includes uncontended locks if there are few locks.
    pub busiest: Vec<BusyLock>,
    /// Status of the orchestrator; `None` if it cannot be read.
    pub orchestrator: Option<OrchestratorStatus>,
    /// The first 200 schedules.
    pub schedules: Vec<ScheduleOverview>,
    /// The groups and shards; `None` if they cannot be read.
    pub table: Option<ReplicationOverview>,
    /// The latest events of the history, oldest first.
    pub events: Vec<LedgerEvent>,
    /// The catalog hosts: the processes that have opened the schema catalog.
    pub hosts: Vec<CatalogHostRow>,
    /// Why a part of the overview is missing, if one is.
    pub error: Option<Error>,
}

impl Node {
    /// Returns a summary of the ledger that lists at most `locks` locks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn ledger_overview(&self, locks: usize) -> Result<LedgerOverview> {
        let context = &self.0.context;
        context.check()?;
        let ledger = LocalLedger(&context.engine);
        let counts = ledger.counts()?;
        let mut error = None;
        let (waiting, busiest) = or_note(busiest(&ledger, b"", locks), &mut error).unzip();
        let (own_held, own_waiting) = count_reserved(&ledger).unwrap_or_default();
        let orchestrator = or_note(ledger.orchestrator_status(), &mut error);
        let schedules = orchestrator.as_ref().map(|status| schedules(&ledger, status));
        let schedules = schedules.and_then(|schedules| or_note(schedules, &mut error));
        let events = read_events(&ledger, HistoryRange::latest(EVENTS_SHOWN as u64));
        Ok(LedgerOverview {
            held: counts.locks.saturating_sub(waiting.unwrap_or(0) + own_held),
            waiting: waiting.map(|waiting| waiting.saturating_sub(own_waiting)),
            last_token: counts.last_token,
            busiest: busiest.unwrap_or_default(),
            schedules: schedules.unwrap_or_default(),
            orchestrator,
            table: or_note(self.table(&ledger), &mut error),
            events: or_note(events, &mut error).unwrap_or_default().events,
            hosts: or_note(ledger.read(LiveCatalogHosts), &mut error).unwrap_or_default(),
            error,
        })
    }

    fn table(&self, ledger: &LocalLedger<'_>) -> Result<ReplicationOverview> {
        let snapshot = RoutingSnapshot::read(self, ledger)?;
        let view = snapshot.view();
        let table = view.table;
        let mut statuses = snapshot.groups(ledger, table.groups.values())?;
        let totals = GroupTotals::of(&statuses);
        statuses.sort_by_cached_key(condition);
        // Prometheus would miss the first increase of a counter that appears only with it.
        let counts = |GroupStatus { name, recent, .. }: &GroupStatus| {
            (name.clone(), GroupHistory { counts: recent.counts, ..GroupHistory::default() })
        };
        let mut histories: BTreeMap<_, _> =
            statuses.iter().take(OVERVIEW_COUNTERS_MAX).map(counts).collect_tree();
        shorten(&mut statuses, |group| condition(group) == GroupCondition::Healthy);
        let listed = statuses.len().min(OVERVIEW_STATUSES_MAX);
        histories.extend(read_histories(ledger, &statuses[..listed])?);
        let mut callback_errors = callback_errors(table);
        shorten(&mut callback_errors, |row| !row.error.is_failing);
        let has_shards = |group: &&GroupRow| {
            table.owned(group.id) != 0
                || table
                    .migrations
                    .values()
                    .any(|row| row.group() != group.id && row.target() == group.id)
        };
        let mut with_shards = table.groups.values().filter(has_shards);
        let listed = Vec::from_iter(with_shards.by_ref().take(OVERVIEW_GROUPS_MAX));
        let groups = listed.iter().map(|group| GroupOverview {
            name: group.name.clone(),
            primary: view.primaries.get(&group.name).map(|primary| primary.node.clone()),
            replicas: group.replica_names(),
            shards: table.owned(group.id),
        });
        let shards = table.settings.shards;
        let group_index = |owner: GroupId| listed.iter().position(|group| group.id == owner);
        let listed_shards = if shards as usize <= OVERVIEW_GROUPS_MAX { 0..shards } else { 0..0 };
        Ok(ReplicationOverview {
            shards,
            owners: listed_shards.map(|shard| table.owner(shard).and_then(group_index)).collect(),
            groups: groups.collect(),
            groups_truncated: with_shards.next().is_some(),
            group_count: table.groups.len() as u64,
            totals,
            histories,
            statuses,
            callback_errors,
            migrations: view.migrations(snapshot.clock).open,
        })
    }
}

/// Returns the value of a read. Keeps its error in `first`, unless that already has one.
fn or_note<T>(result: Result<T>, first: &mut Option<Error>) -> Option<T> {
    result.map_err(|error| first.get_or_insert(error)).ok()
}

/// Drops the optional rows, which come last, beyond [`OVERVIEW_STATUSES_MAX`].
fn shorten<T>(rows: &mut Vec<T>, is_optional: impl Fn(&T) -> bool) {
    let required = rows.partition_point(|row| !is_optional(row));
    rows.truncate(required.max(OVERVIEW_STATUSES_MAX));
}

/// Counts the grants and the waiting requests of the library's own locks.
fn count_reserved(ledger: &LocalLedger<'_>) -> Result<(u64, u64)> {
    let (mut held, mut waiting, mut after) = (0, 0, None);
    loop {
        let page = ledger.locks(RESERVED, after.as_ref(), PAGE_MAX as usize)?;
        for lock in &page {
            held += lock.holders.len() as u64;
            waiting += lock.waiters.len() as u64;
        }
        if page.len() < PAGE_MAX as usize {
            return Ok((held, waiting));
        }
        after = page.last().map(|lock| lock.key.clone());
    }
}

pub(super) fn busiest(
    ledger: &LocalLedger<'_>,
    prefix: &[u8],
    limit: usize,
) -> Result<(u64, Vec<BusyLock>)> {
    let result = ledger
        .query(Query::Busiest { prefix: prefix.to_vec(), limit: PAGE_MAX.min(limit as u64) })?;
    let QueryResult::Busiest(BusiestLocks { waiting, locks }) = result else {
        return Ok((0, Vec::new()));
    };
    let locks = locks.into_iter().map(|(view, ttl_ms)| BusyLock {
        key: view.key.clone(),
        contenders: contenders(view),
        ttl: Duration::from_millis(ttl_ms.into()),
    });
    Ok((waiting, locks.collect()))
}

fn schedules(
    ledger: &LocalLedger<'_>,
    status: &OrchestratorStatus,
) -> Result<Vec<ScheduleOverview>> {
    if status.schedules == 0 {
        return Ok(Vec::new());
    }
    let first = ledger.list_schedules("", OVERVIEW_SCHEDULES_MAX)?;
    schedule_overviews(ledger, first)
}

/// Adds each schedule's history.
pub(super) fn schedule_overviews(
    ledger: &LocalLedger<'_>,
    schedules: Vec<ScheduleInfo>,
) -> Result<Vec<ScheduleOverview>> {
    let overview = |state: ScheduleInfo| {
        let records = ledger.schedule_history(&state.definition.id, OVERVIEW_RECORDS_MAX)?;
        Ok(ScheduleOverview { state, records })
    };
    schedules.into_iter().map(overview).collect()
}

/// Returns the callback errors of all nodes. Callbacks that are still failing come first. Nodes
/// without a group are included, because such a node may be failing to delete the data of its
/// former group.
pub(crate) fn callback_errors(table: &ReplicationTable) -> Vec<NodeCallbackError> {
    let mut errors = Vec::new();
    for node in table.nodes.values() {
        let row = |error| NodeCallbackError { node: node.name.clone(), error };
        errors.extend(node.spec.errors.iter().cloned().map(row));
    }
    errors.sort_by_key(|row| !row.error.is_failing);
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::{ReplicaState, ReplicaStatus};

    #[test]
    fn only_healthy_groups_are_omitted() {
        let replica = ReplicaStatus {
            alive: true,
            in_sync: true,
            state: ReplicaState::Primary,
            ..ReplicaStatus::default()
        };
        let mut healthy = GroupStatus {
            primary: Some("a".to_owned()),
            replicas: vec![replica],
            ..GroupStatus::default()
        };
        healthy.settings.size = 1;
        healthy.settings.min_in_sync = 1;
        let faults: [fn(&mut GroupStatus); 5] = [
            |group| group.primary = None,
            |group| group.paused = true,
            |group| group.settings.size = 2,
            |group| group.replicas[0].alive = false,
            |group| group.replicas[0].link_down = true,
        ];
        for fault in faults {
            let mut groups = vec![healthy.clone(); 300];
            groups[250..].iter_mut().for_each(fault);
            groups.sort_by_key(condition);
            shorten(&mut groups, |group| condition(group) == GroupCondition::Healthy);
            assert_eq!(groups.len(), OVERVIEW_STATUSES_MAX);
            assert_eq!(groups.iter().filter(|group| **group != healthy).count(), 50);
        }
    }
}
