//! [`Groups`]: the operations of `tenure group`.

use std::time::Duration;

use super::errors::unknown_group_error;
use super::{Administrator, migration_result};
use crate::base::{Error, Result, Status};
use crate::ledger::replication::{
    GroupConfig, GroupPhase, GroupSpec, ReplicaChange, RouteCommand, RouteTable,
};
use crate::node::Node;
use crate::replication::{ExplainSubject, GroupStatus, TableView};

/// Administers the cluster's replica groups. May be used from any thread.
///
/// Every method blocks, and changes need the `admin` permission. Besides the common errors (see
/// [`Node`]), a method fails with [`Status::InvalidArgument`] for an unknown or invalid name, with
/// [`Status::Unsafe`] if the change would endanger the group, and with [`Status::Busy`] if it
/// conflicts with a migration. A rejected call changes nothing.
#[derive(Clone, Debug)]
pub struct Groups(Administrator);

impl Node {
    /// Returns the handle that administers replica groups.
    pub fn groups(&self) -> Groups {
        Groups(Administrator(self.clone()))
    }
}

impl Groups {
    /// Creates a group from servers that are running. Does not wait for its first primary.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the group exists, unless the call repeats the one that created it and
    /// the group's replicas and settings still match it; [`Status::InvalidArgument`] if a server
    /// has not registered yet, or does not support the mode or the lease TTL.
    pub fn create(&self, spec: GroupSpec) -> Result<()> {
        self.0.execute(RouteCommand::CreateGroup(spec)).map(drop)
    }

    /// Changes a group's settings.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if fewer replicas are in sync than a new `min_in_sync` requires.
    pub fn alter(&self, group: &str, config: GroupConfig) -> Result<()> {
        self.0.execute(RouteCommand::AlterGroup { group: group.to_owned(), config }).map(drop)
    }

    /// Deletes a group. Shard hosts delete its data; replica hosts keep theirs.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if the group has shards or a migration.
    pub fn drop(&self, group: &str) -> Result<()> {
        // The ledger accepts a request to drop an unknown group, so that retries succeed. Check the
        // name first, or a typo would go unnoticed.
        self.status(group)?;
        self.0.execute(RouteCommand::DropGroup(group.to_owned())).map(drop)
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
        self.0.execute(RouteCommand::ChangeReplica { group: group.to_owned(), change })
    }

    /// Removes the replica on `node`. The result is that of [`Groups::add`].
    ///
    /// # Errors
    /// [`Status::Unsafe`] if fewer than `min_in_sync` in-sync replicas would remain.
    pub fn remove(&self, group: &str, node: &str) -> Result<Option<u64>> {
        let change = ReplicaChange::Remove(node.to_owned());
        self.0.execute(RouteCommand::ChangeReplica { group: group.to_owned(), change })
    }

    /// Waits until a migration has finished.
    ///
    /// # Errors
    /// [`Status::Cancelled`] with the reason if the migration was aborted; [`Status::Timeout`] with
    /// its current step; [`Status::InvalidArgument`] if it is neither in progress nor recent.
    pub fn wait(&self, migration: u64, timeout: Duration) -> Result<()> {
        let subject = ExplainSubject::Migration(migration);
        self.0.wait(subject, timeout, |view| migration_result(view.table, migration))
    }

    /// Transfers the primary role to `to`, or to any in-sync replica, and waits for the result.
    /// Returns the name of the new primary. No acknowledged write is lost. In a group that has
    /// never had a primary, `to` names the first primary.
    ///
    /// # Errors
    /// - [`Status::Unsafe`] if the group has no primary or the successor is not in sync.
    /// - [`Status::Cancelled`] with the reason if the switchover failed, for example because the
    ///   successor did not catch up in time. The primary then keeps its lease.
    /// - [`Status::Timeout`] if the switchover is still in progress after `timeout`.
    pub fn switchover(&self, group: &str, to: Option<&str>, timeout: Duration) -> Result<String> {
        let node = match to {
            Some(node) => node.to_owned(),
            None => choose_successor(&self.0.read(ExplainSubject::Group(group))?.table, group)?,
        };
        self.0.execute(RouteCommand::Switchover { group: group.to_owned(), node: node.clone() })?;
        let subject = ExplainSubject::Group(group);
        self.0.wait(subject, timeout, |view| switchover_result(view, group, &node))
    }

    /// Elects the replica on `node` in a group whose election is blocked, and waits until the group
    /// has a primary. The writes that this replica lacks are lost. Returns the name of the primary,
    /// which is another replica if the missing data came back first.
    ///
    /// # Errors
    /// [`Status::Unsafe`] if the group has a primary or can elect one safely; [`Status::Timeout`],
    /// after which the choice stays in effect.
    pub fn accept_loss(&self, group: &str, node: &str, timeout: Duration) -> Result<String> {
        self.0
            .execute(RouteCommand::AcceptLoss { group: group.to_owned(), node: node.to_owned() })?;
        self.0.wait(ExplainSubject::Group(group), timeout, |view| {
            if view.table.group(group).is_none() {
                return Some(Err(unknown_group_error(group, view.table)));
            }
            view.primaries.get(group).map(|primary| Ok(primary.node.clone()))
        })
    }

    /// Returns a group's status. The read is linearizable.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn status(&self, group: &str) -> Result<GroupStatus> {
        let snapshot = self.0.read(ExplainSubject::Group(group))?;
        let found = snapshot.groups(self.0.engine()?, snapshot.table.group(group))?.pop();
        found.ok_or_else(|| unknown_group_error(group, &snapshot.table))
    }

    /// Returns the status of all groups, sorted by name.
    ///
    /// # Errors
    /// See [`Groups`].
    pub fn list(&self) -> Result<Vec<GroupStatus>> {
        let snapshot = self.0.read(ExplainSubject::All)?;
        snapshot.groups(self.0.engine()?, snapshot.table.groups.values())
    }
}

/// Returns a replica that can take over from the group's primary.
pub(crate) fn choose_successor(table: &RouteTable, group: &str) -> Result<String> {
    let row = table.group(group).ok_or_else(|| unknown_group_error(group, table))?;
    let candidates = row.others().filter(|replica| table.is_primary_candidate(replica));
    let Some(best) = candidates.min_by_key(|replica| !replica.is_proven()) else {
        let message =
            format!("cannot switch over group {group}: no replica is in sync and available");
        return Err(Error::new(Status::Unsafe, message));
    };
    Ok(best.node.clone())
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
