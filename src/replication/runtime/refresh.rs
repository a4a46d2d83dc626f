//! Keeps a node's copy of the replication table current.
//!
//! The reads run in the worker pool. They block while the ledger is unavailable, which is when the
//! driver must keep collecting promises.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::core::{ReplicationCore, ReplicationState};
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, LocalTime, Result};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::replication::{ReplicationTable, TablePage, TableRow, TableScope};
use crate::node::table_feed::{TableUpdate, read_table};
use crate::replication::calls::retry_time;

/// Fallback poll interval: the table is read this often even without a notification.
const TABLE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Poll interval while a replica host has not started. The ledger notifies only registered hosts.
const UNSTARTED_POLL_INTERVAL: Duration = Duration::from_secs(1);

enum TableRead {
    Whole(Box<TableUpdate<ReplicationTable>>),
    Scope(TablePage),
}

/// The state of the table's reads.
#[derive(Default)]
pub(super) struct TableRefresh {
    /// True once the table has been read.
    pub(super) is_loaded: bool,
    /// The groups of the last scope that has been read.
    pub(super) loaded_groups: BTreeSet<String>,
    /// Error from the last read, if it failed.
    pub(super) error: Option<Error>,
    /// True if the table may have changed since the last read began.
    pub(super) is_stale: bool,
    /// A revision that the table is known to have reached.
    pub(super) wanted_rev: u64,
    is_reading: bool,
    /// A completed read, which the next round applies.
    completed: Option<(Option<TableScope>, Result<TableRead>)>,
    last_read: LocalTime,
}

fn read(engine: &Engine, rev: u64, scope: Option<TableScope>) -> Result<TableRead> {
    let since = match scope {
        None => rev,
        Some(scope) => match engine.read(scope)? {
            Some(page) => return Ok(TableRead::Scope(page)),
            // No log of changes reaches this revision, so the result is a full copy.
            None => u64::MAX,
        },
    };
    Ok(TableRead::Whole(Box::new(read_table(engine, since, ReplicationTable::put)?)))
}

impl ReplicationState {
    fn apply_read(&mut self, scope: Option<TableScope>, read: TableRead, now: LocalTime) {
        let scope = scope.unwrap_or_default();
        match read {
            TableRead::Scope(page) => self.driver.update_scope(&scope, page, now),
            TableRead::Whole(update) => match *update {
                TableUpdate::Changes(page) => {
                    for row in &page.rows {
                        if let TableRow::Shards(_, group) = row {
                            self.gained_at.insert(*group, now);
                        }
                    }
                    self.driver.update(page, now);
                }
                TableUpdate::Copy(mut table, page) => {
                    table.rev = page.rev;
                    self.last_full_read = now;
                    self.driver.replace(table, page.clock, now);
                }
            },
        }
        self.refresh.is_loaded = true;
        self.refresh.loaded_groups = scope.groups.into_keys().collect_tree();
        self.hints.update(self.driver.table(), self.driver.primaries());
    }
}

impl ReplicationCore {
    /// Applies the last read, and starts the next if one is needed. Returns when to call again.
    pub(super) fn refresh(self: &Arc<Self>) -> Option<LocalTime> {
        let now = self.now();
        let changes = lock(&self.table_feed).take(self.engine(), now.as_micros());
        let mut state = lock(&self.state);
        if let Some((scope, result)) = state.refresh.completed.take() {
            state.refresh.error = result.map(|read| state.apply_read(scope, read, now)).err();
            state.refresh.is_reading = false;
            state.refresh.last_read = now;
        }
        let rev = state.driver.table().rev;
        // Notifications can be lost, or delayed by a lagging member, so also use gossip and
        // polling. Gossip knows only the revision of the whole table.
        let is_behind = !self.is_scoped && state.hints.has_newer_table(rev);
        let has_unstarted_host = state.replica_hosts.len() > state.driven_hosts.len();
        let refresh = &mut state.refresh;
        let announced =
            changes.iter().flatten().filter_map(|change| Some(change.holder.as_ref()?.token.0));
        refresh.wanted_rev = announced.fold(refresh.wanted_rev, u64::max);
        if refresh.is_reading {
            return None;
        }
        let is_needed = refresh.is_stale || !refresh.is_loaded || refresh.wanted_rev > rev;
        let read_at = if is_needed && refresh.error.is_none() {
            now
        } else if refresh.error.is_some() || changes.is_none() || is_behind {
            retry_time(refresh.last_read)
        } else if has_unstarted_host {
            refresh.last_read + UNSTARTED_POLL_INTERVAL
        } else {
            refresh.last_read + TABLE_POLL_INTERVAL
        };
        if now < read_at {
            return Some(read_at);
        }
        refresh.is_stale = false;
        refresh.wanted_rev = rev;
        refresh.is_reading = true;
        let scope = self.is_scoped.then(|| self.scope(&state));
        drop(state);
        let core = self.clone();
        let job = move || {
            let result = read(core.engine(), rev, scope.clone());
            core.complete_read(scope, result);
        };
        if let Err(error) = self.pool.submit(Box::new(job)) {
            self.complete_read(None, Err(error));
        }
        None
    }

    fn scope(&self, state: &ReplicationState) -> TableScope {
        let table = state.driver.table();
        let known = |name: &String| (name.clone(), table.group(name).map(|group| group.id));
        TableScope {
            node: self.session.name().to_owned(),
            groups: state.replica_hosts.keys().map(known).collect_tree(),
            since: table.rev,
        }
    }

    fn complete_read(&self, scope: Option<TableScope>, result: Result<TableRead>) {
        let result = result.inspect_err(|error| self.session.context.log_denial(error));
        lock(&self.state).refresh.completed = Some((scope, result));
        self.wake.raise();
    }

    /// Reads the table up to `rev` without waiting for a notification.
    pub(super) fn want_revision(&self, rev: u64) {
        let refresh = &mut lock(&self.state).refresh;
        refresh.wanted_rev = refresh.wanted_rev.max(rev);
        self.wake.raise();
    }
}
