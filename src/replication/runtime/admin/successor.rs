//! The choice of a successor for a switchover that somebody has asked for, and the wait until that
//! successor is ready.

use std::sync::Arc;
use std::time::Duration;

use super::errors::unknown_group_error;
use super::{MAX_POLL_INTERVAL, is_outage, outage_timeout_error};
use crate::base::{Error, Result, Status, interrupt, thread};
use crate::engine::Engine;
use crate::ledger::replication::{
    CatchUp, FailureKind, GroupPhase, GroupReplica, GroupRow, ReplicaPosition, ReplicationTable,
};
use crate::node::table_feed::read_progress;
use crate::node::wake::Deadline;
use crate::replication::explain::{ExplainSubject, describe_backlog};

/// A switchover as its caller has asked for it.
pub(crate) struct SwitchoverRequest<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) group: &'a str,
    /// `None` stands for the best replica.
    pub(crate) to: Option<&'a str>,
    pub(crate) is_forced: bool,
    pub(crate) timeout: Duration,
    /// Is told repeatedly what the request is waiting for.
    pub(crate) on_wait: &'a dyn Fn(&str),
}

impl SwitchoverRequest<'_> {
    /// Waits until the successor is ready, and then calls `attempt` with its name and the remaining
    /// time. The ledger knows nothing of the request until then, so nothing has to be withdrawn.
    pub(crate) fn run(
        &self,
        mut read_table: impl FnMut() -> Result<Arc<ReplicationTable>>,
        attempt: impl Fn(&str, Duration) -> Result<String>,
    ) -> Result<String> {
        let (group, deadline) = (self.group, Deadline::after(self.timeout));
        let choose = |table: Arc<ReplicationTable>| self.successor(&table).map(|to| (table, to));
        let (mut table, mut node) = read_table().and_then(choose)?;
        let incumbent = |row: Option<&GroupRow>| Some(row?.incumbent()?.epoch);
        let epoch = incumbent(table.group(group));
        loop {
            let row = table.group(group);
            if incumbent(row) != epoch && !row.is_some_and(|row| self.is_fulfilled(row)) {
                let message = format!("cannot switch over group {group}: its primary has changed");
                return Err(Error::new(Status::Cancelled, message));
            }
            if let Some(row) = row.filter(|row| self.must_wait(&table, row, &node)) {
                self.wait(row, &node, &deadline)?;
            } else {
                let result = attempt(&node, deadline.remaining());
                // A backlog that has only just begun shows in the attempt first.
                let is_cancelled = result.as_ref().is_err_and(|e| e.status() == Status::Cancelled);
                let is_backlog =
                    |later: Arc<ReplicationTable>| self.has_failed_to_apply(&table, &later, &node);
                if !is_cancelled || !read_table().is_ok_and(is_backlog) {
                    return result;
                }
            }
            // Like the wait for the new primary, this one outlasts an outage of the cluster.
            (table, node) = loop {
                match read_table().and_then(choose) {
                    Err(error) if is_outage(&error) && deadline.remaining().is_zero() => {
                        return Err(outage_timeout_error(ExplainSubject::Group(group), &error));
                    }
                    Err(error) if is_outage(&error) => pause(&deadline)?,
                    result => break result?,
                }
            };
        }
    }

    /// Says what the request is waiting for, and waits until the next look at the table.
    fn wait(&self, row: &GroupRow, node: &str, deadline: &Deadline) -> Result<()> {
        // The reports only add detail.
        let page = read_progress(self.engine, &[row.id]).unwrap_or_default();
        let (group, backlog) = (self.group, describe_backlog(row, node, page.group(row.id)));
        let is_serving = row.primary().is_some() && row.primary_fault.is_none();
        let service = if is_serving { ", whose primary keeps serving" } else { "" };
        let wait = format!("waiting for group {group}{service}: {backlog}");
        (self.on_wait)(&wait);
        pause(deadline)?;
        if deadline.remaining().is_zero() {
            return Err(Error::new(Status::Timeout, format!("timed out {wait}")));
        }
        Ok(())
    }

    /// Returns whether the replica that the request names is the primary, or is being promoted.
    fn is_fulfilled(&self, row: &GroupRow) -> bool {
        self.to.is_some_and(|to| match &row.phase {
            GroupPhase::Elected(elect) => elect.node == to,
            _ => row.is_served_by(to),
        })
    }

    /// Returns whether nothing but its backlog keeps `node` from taking over.
    fn must_wait(&self, table: &ReplicationTable, row: &GroupRow, node: &str) -> bool {
        let is_awaited = |replica: &GroupReplica| {
            replica.node == node && !replica.is_ready() && table.is_primary_candidate(row, replica)
        };
        !self.is_forced && row.incumbent().is_some() && row.others().any(is_awaited)
    }

    /// Returns whether the primary has cancelled a switchover to `node` between two tables, and
    /// that replica is not ready.
    fn has_failed_to_apply(
        &self,
        earlier: &ReplicationTable,
        later: &ReplicationTable,
        node: &str,
    ) -> bool {
        let failure = |table: &ReplicationTable| table.group(self.group)?.replica(node)?.failure;
        let new_failure = failure(later).filter(|new| Some(*new) != failure(earlier));
        new_failure.is_some_and(|failure| failure.kind == FailureKind::SlowCatchUp)
            && later.group(self.group).is_some_and(|row| self.must_wait(later, row, node))
    }

    fn successor(&self, table: &ReplicationTable) -> Result<String> {
        if let Some(node) = self.to {
            return Ok(node.to_owned());
        }
        let group = self.group;
        let row = table.group(group).ok_or_else(|| unknown_group_error(group, table))?;
        let page = read_progress(self.engine, &[row.id])?;
        let progress = page.group(row.id).ok_or_else(|| unknown_group_error(group, table))?;
        let catch_up = |replica: &GroupReplica| CatchUp {
            lag: progress
                .lag(row, &replica.node, page.clock)
                .max(progress.apply_lag(&replica.node))
                .unwrap_or_default(),
            position: progress.position(&replica.node).and_then(ReplicaPosition::log),
        };
        let Some((best, _)) = table.choose_successor(row, page.clock, !self.is_forced, catch_up)
        else {
            let message =
                format!("cannot switch over group {group}: no replica is in sync and available");
            return Err(Error::new(Status::Unsafe, message));
        };
        Ok(best.node.clone())
    }
}

fn pause(deadline: &Deadline) -> Result<()> {
    thread::sleep(MAX_POLL_INTERVAL.min(deadline.remaining()));
    interrupt::check()
}
