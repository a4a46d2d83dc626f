//! [`Groups`]: the operations of `tenure group`.

use std::time::Duration;

use super::errors::unknown_group_error;
use super::{Administrator, SwitchoverRequest, migration_result};
use crate::base::{Error, NodeId, Result, Status, interrupt};
use crate::ledger::HistoryRange;
use crate::ledger::replication::{
    GroupConfig, GroupPhase, GroupSpec, ReplicaChange, ReplicationCommand, TOKEN_JUMP_MAX,
};
use crate::node::ledger_events::{LedgerEvent, read_events};
use crate::node::table_feed::read_progress;
use crate::node::{Node, Watch, WatchListener};
use crate::replication::runtime::group_watch::{self, GroupChange};
use crate::replication::runtime::survey::{self, SurveyedGroup};
use crate::replication::{ExplainSubject, GroupStatus, TableView};

/// Administers the cluster's replica groups. May be used from any thread.
///
/// Every method but the watches blocks, and changes need the `admin` permission. Besides the common
/// errors (see [`Node`]), a method fails with [`Status::NotFound`] for an unknown name, with
/// [`Status::Unsafe`] if the change would endanger the group, and with [`Status::Busy`] if it
/// conflicts with a migration. A rejected call changes nothing.
#[derive(Clone, Debug)]
pub struct Groups {
    admin: Administrator,
    force: bool,
}

impl Node {
    /// Returns the handle that administers replica groups.
    pub fn groups(&self) -> Groups {
        Groups { admin: Administrator(self.clone()), force: false }
    }
}

impl Groups {
    /// Returns a handle whose commands are forced, like `--force`. Unless it is forced, a command
    /// fails with [`Status::Unsafe`] if it would discard a better copy of a group's data, or drop a
    /// group that is serving. The error shows the replicas' positions.
    #[must_use]
    pub fn force(self, force: bool) -> Groups {
        Groups { force, ..self }
    }

    fn execute(&self, command: ReplicationCommand) -> Result<Option<u64>> {
        self.admin.execute_with(command, self.force)
    }

    /// Lists the groups without a quorum. Reads this member's copy of the ledger, and asks each
    /// server on its `failsafe_listen` address whether it accepts writes. Waits at most a second.
    /// The servers answer only a member.
    ///
    /// # Errors
    /// [`Status::Misuse`] if this node is not in a cluster.
    pub fn survey(&self) -> Result<Vec<SurveyedGroup>> {
        self.admin.engine()?;
        survey::run(&self.admin.0)
    }

    /// Watches the primaries and replicas of the groups whose names start with `prefix`. Does not
    /// block, even while the cluster is unavailable.
    ///
    /// Each event lists the groups that have changed, sorted by name. The first lists all matching
    /// groups that the client may read, even if there are none. Until then, nothing is known. The
    /// watch may skip states, but returns to an older one only after a recovery or a restore. It is
    /// a hint for routing: only a gate decides whether a server may write.
    ///
    /// [`Watch::next`] fails once with [`Status::Forbidden`] or [`Status::Refused`] if the client
    /// may read no such group. The watch stays open, and resumes when the client is permitted.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if no group name can have this prefix; [`Status::Misuse`] if the
    /// node has no ledger; [`Status::Io`] if the watch's thread cannot be started.
    pub fn watch(&self, prefix: &str) -> Result<Watch<Vec<GroupChange>>> {
        group_watch::open(&self.admin.0.0.context, prefix, None)
    }

    /// Like [`Groups::watch`], but passes the events to `listener` on the thread selected by the
    /// `delivery` setting. A missing permission is logged.
    ///
    /// # Errors
    /// See [`Groups::watch`].
    pub fn watch_with(
        &self,
        prefix: &str,
        listener: WatchListener<Vec<GroupChange>>,
    ) -> Result<Watch<Vec<GroupChange>>> {
        group_watch::open(&self.admin.0.0.context, prefix, Some(listener))
    }

    /// Creates a group from servers that are running. Does not wait for its first primary.
    ///
    /// # Errors
    /// [`Status::Exists`] if the group exists, unless the call repeats the one that created it and
    /// the group's replicas and settings still match it; [`Status::NotFound`] if a server has not
    /// registered yet; [`Status::InvalidArgument`] if it does not support the mode or the lease
    /// TTL, or if the servers' modes differ and none is given.
    pub fn create(&self, spec: GroupSpec) -> Result<()> {
        let context = &self.admin.0.0.context;
        context.check()?;
        let token_jump = context.with_rng(|rng| rng.below(TOKEN_JUMP_MAX));
        self.execute(ReplicationCommand::CreateGroup { spec, token_jump }).map(drop)
    }

    /// Changes a group's settings.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if fewer replicas are in sync than a new `min_in_sync` requires.
    pub fn alter(&self, group: &str, config: GroupConfig) -> Result<()> {
        self.execute(ReplicationCommand::AlterGroup { group: group.to_owned(), config }).map(drop)
    }

    /// Deletes a group. Shard hosts delete its data; replica hosts keep theirs.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if the group has shards or a migration, or if it is serving; see
    /// [`Groups::force`].
    pub fn drop(&self, group: &str) -> Result<()> {
        // The ledger accepts a request to drop an unknown group, so that retries succeed. Check the
        // name first, or a typo would go unnoticed.
        let status = self.status(group)?;
        self.execute(ReplicationCommand::DropGroup(group.to_owned()))?;
        // The lease and the promises may have to expire, and a crashed server's session too.
        let table = self.admin.read()?.table;
        let servers = status.replicas.iter().filter_map(|replica| table.nodes.get(&replica.node));
        let timeout = 3 * servers.map(|node| node.spec.session_ttl).max().unwrap_or_default();
        self.admin.wait(ExplainSubject::Group(group), timeout, |view| {
            view.table.group(group).is_none_or(|row| !row.is_dropping).then_some(Ok(()))
        })
    }

    /// Adds a replica on `node`, whose data is replaced with the primary's. If `replaces` is given,
    /// that replica is removed once the new one is in sync. Returns the ID of the migration for
    /// [`Groups::wait`], or `None` if the change has already been made.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn add(&self, group: &str, node: &str, replaces: Option<&str>) -> Result<Option<u64>> {
        let change = match replaces {
            Some(old) => ReplicaChange::Replace { old: old.to_owned(), new: node.to_owned() },
            None => ReplicaChange::Add(node.to_owned()),
        };
        self.execute(ReplicationCommand::ChangeReplica { group: group.to_owned(), change })
    }

    /// Removes the replica on `node`. The result is that of [`Groups::add`].
    ///
    /// # Errors
    /// [`Status::Unsafe`] if fewer than `min_in_sync` in-sync replicas would remain.
    pub fn remove(&self, group: &str, node: &str) -> Result<Option<u64>> {
        let change = ReplicaChange::Remove(node.to_owned());
        self.execute(ReplicationCommand::ChangeReplica { group: group.to_owned(), change })
    }

    /// Waits until a migration has finished.
    ///
    /// # Errors
    /// [`Status::Cancelled`] with the reason if the migration was aborted; [`Status::Timeout`] with
    /// its current step; [`Status::NotFound`] if it is neither in progress nor recent.
    pub fn wait(&self, migration: u64, timeout: Duration) -> Result<()> {
        let subject = ExplainSubject::Migration(migration);
        self.admin.wait(subject, timeout, |view| migration_result(view.table, migration))
    }

    /// Transfers the primary role to `to`, or to any in-sync replica, and waits until it serves.
    /// Returns the name of the new primary. No acknowledged write is lost. In a group that has
    /// never had a primary, `to` names the first primary. Unless it is forced, the call first waits
    /// until the successor is ready to apply the rest of its log. The cluster checks the request,
    /// and the caller's permission, only after that wait.
    ///
    /// # Errors
    /// - [`Status::Unsafe`] if the group has no primary or the successor is not in sync or, unless
    ///   forced, while the cluster is too slow for the group's lease.
    /// - [`Status::Cancelled`] with the reason if the switchover failed, for example because the
    ///   successor did not catch up in time, in which case the primary keeps its lease, or because
    ///   the primary changed while the call waited for a ready successor.
    /// - [`Status::Timeout`], which says what the switchover is waiting for. If that is a long
    ///   write or a ready successor, the switchover does not happen later. Otherwise it continues.
    ///   An interruption always withdraws the request.
    pub fn switchover(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        self.switchover_with_progress(group, to, timeout, &|_| {})
    }

    /// Like [`Groups::switchover`]. While no successor is ready, repeatedly tells `on_wait` why.
    ///
    /// # Errors
    /// See [`Groups::switchover`].
    pub fn switchover_with_progress(
        &self,
        group: &str,
        to: Option<&str>,
        timeout: Duration,
        on_wait: &dyn Fn(&str),
    ) -> Result<String> {
        let engine = self.admin.engine()?;
        SwitchoverRequest { engine, group, to, is_forced: self.force, timeout, on_wait }.run(
            || Ok(self.admin.read()?.table),
            |node, timeout| self.attempt_switchover(group, node, timeout),
        )
    }

    fn attempt_switchover(&self, group: &str, node: &str, timeout: Duration) -> Result<String> {
        let request =
            ReplicationCommand::Switchover { group: group.to_owned(), node: node.to_owned() };
        let result = self.execute(request).and_then(|_| {
            self.wait_for_primary(group, timeout, |view| switchover_result(view, group, node))
        });
        let is_interrupted = interrupt::is_interrupted();
        let withdraw = || self.withdraw_switchover(group, node, is_interrupted);
        if result.as_ref().is_err_and(|error| is_interrupted || error.status() == Status::Timeout)
            && let Err(error) = interrupt::uninterruptible(withdraw)
        {
            tracing::warn!(group, %error, "cannot withdraw the switchover");
        }
        result
    }

    /// Withdraws a switchover that waits for a long write, or that its caller has interrupted. It
    /// could otherwise happen hours later.
    fn withdraw_switchover(
        &self,
        group: &str,
        successor: &str,
        is_interrupted: bool,
    ) -> Result<()> {
        let (engine, table) = (self.admin.engine()?, self.admin.read()?.table);
        let row = table.group(group).filter(|row| row.successor.as_deref() == Some(successor));
        let Some((row, primary)) = row.zip(row.and_then(|row| row.serving())) else {
            return Ok(());
        };
        if is_interrupted
            || read_progress(engine, &[row.id])?
                .group(row.id)
                .is_some_and(|p| p.is_awaiting_writes(row))
        {
            let node = primary.node.clone();
            let command = ReplicationCommand::Switchover { group: group.to_owned(), node };
            // Without the revision, a late command could reverse the completed switchover.
            super::submit(&self.admin.0.session(), &command, Some(table.rev), true)?;
        }
        Ok(())
    }

    /// Waits until `result` names the primary, and that primary has opened its gate.
    fn wait_for_primary(
        &self,
        group: &str,
        timeout: Duration,
        result: impl Fn(TableView<'_>) -> Option<Result<String>>,
    ) -> Result<String> {
        let engine = self.admin.engine()?;
        self.admin.wait(ExplainSubject::Group(group), timeout, |view| {
            let Some(row) = view.table.group(group) else {
                return Some(Err(unknown_group_error(group, view.table)));
            };
            let result = result(view)?;
            if result.is_err() {
                return Some(result);
            }
            let page = read_progress(engine, &[row.id]).ok()?;
            page.group(row.id)?.has_opened_gate(row.epoch()?).then_some(result)
        })
    }

    /// Deposes the primary without its cooperation, and waits for the next one, whose name it
    /// returns. The election starts once the old gate has provably closed. It loses what any
    /// failover of the group's mode can lose, so prefer [`Groups::switchover`] for a primary that
    /// works.
    ///
    /// `to` wins unless another replica turns out to have more writes. A forced failover elects
    /// `to`, or the furthest running replica, whatever that loses.
    ///
    /// # Errors
    /// - [`Status::Unsafe`] if `to`, or every replica, cannot take over within the loss bound.
    /// - [`Status::Cancelled`] if the old primary was elected again, because no other could be.
    /// - [`Status::Timeout`], after which the failover continues.
    pub fn failover(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        let table = self.admin.read()?.table;
        let row = table.group(group).ok_or_else(|| unknown_group_error(group, &table))?;
        let epoch = row.epoch().unwrap_or_default();
        self.execute(ReplicationCommand::Failover {
            group: group.to_owned(),
            to: to.map(str::to_owned),
            epoch,
        })?;
        self.wait_for_primary(group, timeout, |view| {
            let node = &view.primaries.get(group).filter(|primary| primary.epoch > epoch)?.node;
            if row.is_last_primary(node) {
                let message =
                    format!("cannot fail over group {group}: only {node} could be elected");
                return Some(Err(Error::new(Status::Cancelled, message)));
            }
            Some(Ok(node.clone()))
        })
    }

    /// Suspends a group's automatic failover and repair, for maintenance. Only the last primary can
    /// be elected, and a primary that cannot serve is kept. Commands and switchovers still work.
    /// Idempotent.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn pause(&self, group: &str) -> Result<()> {
        self.execute(ReplicationCommand::Pause(group.to_owned())).map(drop)
    }

    /// After a forced recovery, confirms and unfreezes the replication table.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the table is not frozen.
    pub fn confirm(&self) -> Result<()> {
        self.execute(ReplicationCommand::Confirm).map(drop)
    }

    /// Ends a [`Groups::pause`]. Idempotent.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn resume(&self, group: &str) -> Result<()> {
        self.execute(ReplicationCommand::Resume(group.to_owned())).map(drop)
    }

    /// Elects `node`, or the furthest running replica, in a group whose election is blocked, and
    /// waits until the group has a primary. The writes that this replica lacks are lost. Returns
    /// the name of the primary, which is another replica if the missing data came back first.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if the group has a primary or can elect one safely, or if another running
    /// replica has a better copy; [`Status::Timeout`], after which the choice stays in effect.
    pub fn accept_loss(
        &self,
        group: &str,
        node: Option<&str>,
        timeout: Duration,
    ) -> Result<String> {
        self.execute(ReplicationCommand::AcceptLoss {
            group: group.to_owned(),
            node: node.map(str::to_owned),
        })?;
        self.wait_for_primary(group, timeout, |view| {
            view.primaries.get(group).map(|primary| Ok(primary.node.clone()))
        })
    }

    /// Returns a group's status. The read is linearizable.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn status(&self, group: &str) -> Result<GroupStatus> {
        let snapshot = self.admin.read()?;
        let found = snapshot.groups(self.admin.engine()?, snapshot.table.group(group))?.pop();
        found.ok_or_else(|| unknown_group_error(group, &snapshot.table))
    }

    /// Returns the last `limit` events of a group's history, oldest first. The group may have been
    /// dropped.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn history(&self, group: &str, limit: u32) -> Result<Vec<LedgerEvent>> {
        NodeId::from_argument("group", group)?;
        let range =
            HistoryRange { group: Some(group.to_owned()), ..HistoryRange::latest(limit.into()) };
        let events = read_events(self.admin.engine()?, range)?.events;
        if events.is_empty() {
            // Reports a misspelled name or a missing permission.
            self.status(group)?;
        }
        Ok(events)
    }

    /// Returns the status of all groups, sorted by name.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn list(&self) -> Result<Vec<GroupStatus>> {
        let snapshot = self.admin.read()?;
        snapshot.groups(self.admin.engine()?, snapshot.table.groups.values())
    }
}

/// Returns the result of a switchover to `node`; `None` while it is in progress. `view` must
/// include the request.
pub(crate) fn switchover_result(
    view: TableView<'_>,
    group: &str,
    node: &str,
) -> Option<Result<String>> {
    let Some(row) = view.table.group(group) else {
        return Some(Err(unknown_group_error(group, view.table)));
    };
    if row.successor.as_deref() == Some(node)
        || matches!(row.phase, GroupPhase::Elected(_))
        || row.last_promotion.is_none()
    {
        return None;
    }
    if row.is_served_by(node) {
        return view.is_primary(row, node).then(|| Ok(node.to_owned()));
    }
    let superseded = "the request was superseded by another switchover";
    let reason = row.switchover_error.as_deref().unwrap_or(superseded);
    let message = format!("cannot switch group {group} over to {node}: {reason}");
    Some(Err(Error::new(Status::Cancelled, message)))
}
