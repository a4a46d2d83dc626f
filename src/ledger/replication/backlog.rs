//! [`GroupBacklog`]: work on the replication table that continues in later log entries.
//!
//! # Problem
//!
//! A server can have a thousand groups, many servers can fail at once, and an ACL concerns them
//! all. One entry cannot record every group's events and evaluate every election.
//!
//! # Algorithm
//!
//! The change of a server updates the rows of all of its groups at once and in place, which is
//! cheap. These groups are then *unsettled*. To *settle* a group is to record its events, notify
//! its watchers, release the lease of a process that has exited, and evaluate its election. An
//! operation settles its groups until its budget is spent, and expiry settles the rest.
//!
//! Expiry also unregisters the servers whose sessions have ended, and continues a [`Sweep`]. Tasks
//! run in the order of their times, so none can starve another.
//!
//! # Why it is safe
//! - Settling can only end a wait. It reads the rows as they are then, as any report would.
//! - A server that is unregistered late looks like one whose session has ended a moment later.
//! - While the servers' permissions are outdated, commands are rejected and no primary is deposed
//!   for a permission. Members already reject the requests that the new ACL forbids.
//! - Snapshots contain the backlog, and budgets are counted in the fixed weights of `cost`. All
//!   members therefore do the same work in the same entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::change::TableChange;
use super::state::ReplicationImage;
use super::{GroupId, GroupRow, REPORTS_MAX, cost, group_lock_key};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{LedgerTime, Result, SessionId};
use crate::ledger::AclTable;
use crate::ledger::parts::split;

/// Maximum number of tasks in one snapshot part.
const PART_TASKS: usize = 4_096;

/// Work that is due at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Task {
    /// Clears the registrations and the watchers of a session that has ended.
    #[n(0)]
    Session(#[n(0)] SessionId),
    /// Settles a group.
    #[n(1)]
    Settle(#[n(0)] GroupId),
    /// See [`super::GroupProgress::timer`].
    #[n(2)]
    Timer(#[n(0)] GroupId),
}

/// A pass over the table. Each variant has the last row that it has visited.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Sweep {
    /// Derives the servers' permissions from a new ACL. The pass over the groups follows.
    #[n(0)]
    Servers(#[n(0)] String),
    /// Applies the servers' permissions to the groups, and evaluates their elections.
    #[n(1)]
    Groups(#[n(0)] GroupId),
}

/// What has happened to a group since it was last settled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct UnsettledGroup {
    /// The time of its [`Task::Settle`].
    #[n(0)]
    since: LedgerTime,
    /// The last version of the row that the history has seen, if the row has changed since.
    #[cbor(n(1), decode_with = "tagged::optional")]
    pub(super) recorded: Option<Box<GroupRow>>,
    /// True if the address of a replica has changed.
    #[n(2)]
    pub(super) has_moved: bool,
    /// The replicas whose health has changed, each with whether it was healthy before.
    #[n(3)]
    pub(super) health: Vec<(String, bool)>,
    /// The sessions of the replicas whose process has exited.
    #[n(4)]
    pub(super) exited: Vec<SessionId>,
}

#[derive(Debug, Default)]
pub(super) struct GroupBacklog {
    pub(super) tasks: BTreeSet<(LedgerTime, Task)>,
    pub(super) unsettled: BTreeMap<GroupId, UnsettledGroup>,
    pub(super) sweep: Option<Sweep>,
}

impl GroupBacklog {
    pub(super) fn deadline(&self) -> Option<LedgerTime> {
        match self.sweep {
            Some(_) => Some(LedgerTime::default()),
            None => self.tasks.first().map(|(at, _)| *at),
        }
    }

    /// Returns whether some servers' rows may still have the permissions of an earlier ACL.
    pub(super) fn has_outdated_permissions(&self) -> bool {
        matches!(self.sweep, Some(Sweep::Servers(_)))
    }

    fn due(&self, now: LedgerTime) -> Option<(LedgerTime, Task)> {
        self.tasks.first().copied().filter(|(at, _)| *at <= now)
    }

    pub(super) fn unsettle(&mut self, id: GroupId, now: LedgerTime) -> &mut UnsettledGroup {
        self.unsettled.entry(id).or_insert_with(|| {
            self.tasks.insert((now, Task::Settle(id)));
            UnsettledGroup { since: now, ..UnsettledGroup::default() }
        })
    }

    pub(super) fn remove(&mut self, id: GroupId) -> Option<UnsettledGroup> {
        let group = self.unsettled.remove(&id)?;
        self.tasks.remove(&(group.since, Task::Settle(id)));
        Some(group)
    }

    pub(super) fn write_snapshot(
        &self,
        out: &mut dyn FnMut(ReplicationImage) -> Result<()>,
    ) -> Result<()> {
        split(self.tasks.iter().copied(), PART_TASKS, |part| out(ReplicationImage::Tasks(part)))?;
        let groups = self.unsettled.iter().map(|(id, group)| (*id, group.clone()));
        split(groups, REPORTS_MAX, |part| out(ReplicationImage::Unsettled(part)))?;
        self.sweep.iter().try_for_each(|sweep| out(ReplicationImage::Sweep(sweep.clone())))
    }
}

impl TableChange<'_> {
    /// Has a group settled at the end of this operation or, if its budget is spent, by expiry.
    pub(super) fn unsettle(&mut self, id: GroupId) -> &mut UnsettledGroup {
        self.unsettled.push(id);
        self.replication.backlog.unsettle(id, self.now)
    }

    /// Settles the groups that this operation has unsettled, as far as its budget allows.
    pub(super) fn settle_own_groups(&mut self) {
        for id in std::mem::take(&mut self.unsettled) {
            if !self.has_budget() {
                return;
            }
            self.settle(id);
        }
    }

    fn settle(&mut self, id: GroupId) {
        let Some(unsettled) = self.replication.backlog.remove(id) else { return };
        let Some(group) = self.table().groups.get(&id).cloned() else { return };
        self.spend(cost::group(&group));
        for session in unsettled.exited {
            self.spend(cost::lock_effect(&group));
            self.effects.released_locks.extend(group_lock_key(&group.name).zip(Some(session)));
        }
        for (node, was_healthy) in unsettled.health {
            self.spend(cost::group(&group));
            self.record_health(&group, &node, was_healthy);
        }
        // Notify the watches even if the topology equals that in `recorded`. The row may have
        // changed and changed back, and a watch may have read it in between.
        if unsettled.has_moved || unsettled.recorded.is_some() {
            self.notify_watches(&group.name);
        }
        if let Some(old) = unsettled.recorded {
            self.record_group(Some(&old), &group);
        }
        self.notify_hosts(id);
        self.evaluate_election(id);
    }

    /// Continues the sweep and runs the tasks that are due, until the budget is spent.
    pub(super) fn work_off_backlog(&mut self, acl: &AclTable) {
        // A long sweep must not hold up failovers.
        let has_task = self.replication.backlog.due(self.now).is_some();
        let reserved = if has_task { self.budget / 2 } else { Duration::ZERO };
        self.budget -= reserved;
        self.sweep(acl);
        self.budget += reserved;
        while self.has_budget()
            && let Some((at, task)) = self.replication.backlog.due(self.now)
        {
            self.spend(cost::VISIT);
            if let Task::Session(session) = task
                && self.clear_session(session)
            {
                self.settle_own_groups();
                continue;
            }
            self.replication.backlog.tasks.remove(&(at, task));
            match task {
                Task::Session(_) => {}
                Task::Settle(id) => self.settle(id),
                Task::Timer(id) => self.on_timer(id),
            }
        }
    }

    /// Continues the sweep until it ends or the budget is spent.
    pub(super) fn sweep(&mut self, acl: &AclTable) {
        while self.has_budget()
            && let Some(sweep) = self.replication.backlog.sweep.take()
        {
            let table = self.table();
            self.replication.backlog.sweep = match sweep {
                Sweep::Servers(last) => {
                    let next = table.nodes.range((Excluded(last), Unbounded)).next();
                    if let Some(name) = next.map(|(name, _)| name.clone()) {
                        self.update_permissions(&name, acl);
                        Some(Sweep::Servers(name))
                    } else {
                        self.invalidate_copies();
                        Some(Sweep::Groups(GroupId::default()))
                    }
                }
                Sweep::Groups(last) => {
                    let next = table.groups.range((Excluded(last), Unbounded)).next();
                    let Some((&id, group)) = next else { return };
                    self.spend(cost::VISIT * (1 + group.replicas.len() as u32 / 4));
                    self.discard_forbidden_choice(id);
                    self.depose_forbidden_primary(id);
                    self.evaluate_election(id);
                    Some(Sweep::Groups(id))
                }
            };
        }
    }
}
