//! Searches the ledger by name. A status lists only a sample of the locks, schedules and groups, so
//! it cannot show that one does not exist.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::group_alerts::{condition, healths};
use super::overview::{BusyLock, busiest, schedule_overviews};
use super::timeline::{GroupHistory, read_histories};
use super::view::{GroupHealth, LockRow, SCHEMA, ScheduleRow};
use super::{lock_row, schedule_row, view};
use crate::base::clock::NS_PER_MS;
use crate::base::escape::{escape, unescape};
use crate::base::{Error, Key, Result, Status};
use crate::engine::{LedgerReader, LocalLedger};
use crate::ledger::schedules::ScheduleInfo;
use crate::node::Node;
use crate::node::options::contenders;
use crate::replication::{GroupStatus, ReadLevel};

/// Maximum number of locks in the result of [`locks`].
const LOCKS_MAX: usize = 1_000;
/// Maximum number of rows of each kind in the result of [`search`].
const ROWS_MAX: usize = 50;
/// Number of schedules that a search reads at a time.
const SCHEDULE_PAGE: u32 = 500;

/// The first matches of a search.
#[derive(Clone, Debug, Serialize)]
pub struct Matches<T> {
    /// The matches. One whose name equals the search text is first.
    pub rows: Vec<T>,
    /// Whether there are more matches.
    pub truncated: bool,
}

impl<T> Matches<T> {
    fn first(mut rows: Vec<T>, limit: usize) -> Matches<T> {
        let truncated = rows.len() > limit;
        rows.truncate(limit);
        Matches { rows, truncated }
    }
}

/// The matches of one kind, or why they are unknown.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum Outcome<T> {
    Known(Matches<T>),
    Unknown { error: String },
}

impl<T> From<Result<Matches<T>>> for Outcome<T> {
    fn from(result: Result<Matches<T>>) -> Outcome<T> {
        result.map_or_else(|e| Outcome::Unknown { error: e.message().to_owned() }, Outcome::Known)
    }
}

/// The result of [`search`]. Its JSON form is the schema of `GET /status/search`.
#[derive(Clone, Debug, Serialize)]
pub struct SearchResults {
    schema: u32,
    locks: Outcome<LockRow>,
    schedules: Outcome<ScheduleRow>,
    groups: Outcome<GroupStatus>,
    group_health: BTreeMap<String, GroupHealth>,
    group_histories: BTreeMap<String, GroupHistory>,
}

/// Returns up to `limit` locks whose names start with `prefix`: the lock with that very name, and
/// then those with the longest wait queues.
///
/// # Errors
/// [`Status::Unavailable`] if no leader is known; the common errors.
pub fn locks(node: &Node, prefix: &str, limit: usize) -> Result<Matches<LockRow>> {
    find_locks(&current_ledger(node)?, &[prefix.as_bytes()], limit.min(LOCKS_MAX))
}

/// Finds the locks whose names start with `text`, and the schedules and groups whose names contain
/// it. The text may be literal, or in the form in which names are printed.
pub fn search(node: &Node, text: &str) -> SearchResults {
    let unescaped = unescape(text.as_bytes()).ok().filter(|name| name != text.as_bytes());
    let forms = Vec::from_iter([text.as_bytes()].into_iter().chain(unescaped.as_deref()));
    let ledger = current_ledger(node);
    let ledger = || ledger.as_ref().map_err(Error::clone);
    let mut group_histories = BTreeMap::new();
    let groups = ledger().and_then(|ledger| {
        let groups = find_groups(node, text)?;
        group_histories = read_histories(ledger, &groups.rows)?;
        Ok(groups)
    });
    SearchResults {
        schema: SCHEMA,
        locks: ledger().and_then(|ledger| find_locks(ledger, &forms, ROWS_MAX)).into(),
        schedules: ledger().and_then(|ledger| find_schedules(node, ledger, text)).into(),
        group_health: healths(groups.iter().flat_map(|groups| &groups.rows)),
        groups: groups.into(),
        group_histories,
    }
}

fn current_ledger(node: &Node) -> Result<LocalLedger<'_>> {
    if view(node, true).leader.is_none() {
        let text =
            "cannot search the ledger: no leader is known, so the local replica may be stale";
        return Err(Error::new(Status::Unavailable, text));
    }
    node.0.context.check()?;
    Ok(LocalLedger(&node.0.context.engine))
}

fn find_locks(
    ledger: &LocalLedger<'_>,
    prefixes: &[&[u8]],
    limit: usize,
) -> Result<Matches<LockRow>> {
    let mut found: Vec<BusyLock> = Vec::new();
    for prefix in prefixes {
        let (_, mut locks) = busiest(ledger, prefix, limit + 1)?;
        // The busiest locks may omit the exact match. That list also ends early if it is large, or
        // has no prefix. The first locks by name make up for both.
        let wanted = if locks.len() > limit { 1 } else { limit + 1 };
        let by_name = ledger.locks(prefix, None, wanted)?.into_iter();
        let by_name = by_name.filter(|lock| !lock.key.is_hidden(prefix));
        locks.extend(by_name.map(|lock| BusyLock {
            key: lock.key.clone(),
            contenders: contenders(lock),
            ttl: Duration::ZERO,
        }));
        for lock in locks {
            if found.iter().all(|known| known.key != lock.key) {
                found.push(lock);
            }
        }
    }
    let is_exact = |key: &Key| prefixes.contains(&key.as_bytes());
    found.sort_by_key(|lock| !is_exact(&lock.key));
    Ok(Matches::first(found.iter().take(limit + 1).map(lock_row).collect(), limit))
}

/// Returns whether either form of `name` contains `text`, in any letter case.
fn contains(name: &str, text: &str) -> bool {
    let text = text.to_lowercase();
    name.to_lowercase().contains(&text) || escape(name.as_bytes()).to_lowercase().contains(&text)
}

fn find_schedules(
    node: &Node,
    ledger: &LocalLedger<'_>,
    text: &str,
) -> Result<Matches<ScheduleRow>> {
    let is_match = |schedule: &ScheduleInfo| {
        let definition = &schedule.definition;
        contains(&definition.id, text) || definition.tasks.iter().any(|t| contains(t.name(), text))
    };
    let (mut found, mut page) = (Vec::new(), ledger.list_schedules("", SCHEDULE_PAGE)?);
    while let Some(last) = page.last().map(|schedule| schedule.definition.id.clone()) {
        found.extend(page.into_iter().filter(is_match));
        found.sort_by_key(|found| (found.definition.id != text, found.problems.is_empty()));
        found.truncate(ROWS_MAX + 1);
        page = ledger.list_schedules(&last, SCHEDULE_PAGE)?;
    }
    let now_ms = (node.clock().realtime_ns() / NS_PER_MS) as i64;
    let overviews = schedule_overviews(ledger, found)?;
    Ok(Matches::first(overviews.into_iter().map(|s| schedule_row(s, now_ms)).collect(), ROWS_MAX))
}

fn find_groups(node: &Node, text: &str) -> Result<Matches<GroupStatus>> {
    let mut groups = node.reader(ReadLevel::Eventual).groups(b"")?;
    groups.retain(|group| {
        contains(&group.name, text) || group.replicas.iter().any(|r| contains(&r.node, text))
    });
    groups.sort_by_cached_key(|group| (group.name != text, condition(group)));
    Ok(Matches::first(groups, ROWS_MAX))
}
