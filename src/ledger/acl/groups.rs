//! Authorization for replica groups. The ACL names a group by its lock, `tenure/group/NAME`.
//!
//! A client may act in a group if it has `serve` on that name, or if it has `lock` and is one of
//! the group's replicas. A registration or a report can cover several groups. It is admitted if any
//! of them is permitted, so that one missing permission does not stop a server's other groups. The
//! ledger then ignores the rest; see `replication::permissions`.
#![deny(clippy::wildcard_enum_match_arm)]

use std::ops::Bound::{Excluded, Unbounded};

use super::check::{ALL, RequestSender, forbidden, missing_permission};
use super::table::{AclTable, Permission};
use crate::base::{Error, Key, Result};
use crate::ledger::Ledger;
use crate::ledger::replication::{
    BALANCER_KEY, FinishedMigration, GROUP_LOCK_PREFIX, GroupId, GroupRow, GroupSet,
    LOAD_LOCK_PREFIX, MEMBERSHIPS_MAX, NodeRow, REPLICATION_WATCH_KEY, ReplicationOp,
    ReplicationQuery, ReplicationQueryResult, ReplicationTable, TableRow, group_of,
    groups_watched_by, scope_watch_key,
};

/// Number of replicas after which a call of [`AclTable::check_keeps_groups`] returns.
const CHECKED_REPLICAS: usize = 256;

fn acl_name(group: &str) -> Vec<u8> {
    [GROUP_LOCK_PREFIX, group.as_bytes()].concat()
}

/// Returns the error for a client that lacks `serve` on `group`, or else on every group.
pub(crate) fn missing_serve(client: Option<&str>, group: Option<&str>) -> Error {
    match group {
        Some(group) => missing_permission(client, Permission::Serve, &acl_name(group)),
        None => forbidden(client, "lacks the `serve` permission on its groups (tenure/group/NAME)"),
    }
}

impl RequestSender<'_> {
    fn node_name(&self) -> String {
        self.client.or(self.ledger.sessions.name_of(self.session)).unwrap_or_default().to_owned()
    }
}

impl AclTable {
    /// Checks that this ACL would leave each serving group the servers that it needs, for one page
    /// of the groups after `after`. Returns the `after` of the next page, if there is one.
    pub(crate) fn check_keeps_groups(
        &self,
        ledger: &Ledger,
        after: GroupId,
    ) -> Result<Option<GroupId>> {
        let replication = &ledger.components.replication;
        let mut replicas = 0;
        for (id, group) in replication.table().groups.range((Excluded(after), Unbounded)) {
            if let Some(servers) = replication.table().needed_servers_excluded_by(self, group) {
                let (name, servers) = (&group.name, servers.join(", "));
                let reason = format_args!(
                    "group {name} cannot serve or fail over if it loses {servers}; grant `serve` \
                     on tenure/group/{name}, or first remove the replicas, drop the group or \
                     revoke the certificates"
                );
                return Err(Error::invalid("acl", reason));
            }
            replicas += group.replicas.len();
            if replicas >= CHECKED_REPLICAS {
                return Ok(Some(*id));
            }
        }
        Ok(None)
    }

    pub(super) fn check_route_op(
        &self,
        sender: RequestSender<'_>,
        op: &ReplicationOp,
    ) -> Result<()> {
        let client = sender.client;
        match op {
            // A false proof would open a second gate, so no permission allows this.
            ReplicationOp::Observe(_) => {
                Err(Error::invalid("operation", "only a member can report a server's exit"))
            }
            _ if self.allows_all() => Ok(()),
            ReplicationOp::Join { spec, .. } => {
                self.require_server(client, spec.hosted_groups())?;
                if spec.stores_shards() {
                    // Such a server redirects requests to any group, and balances by load.
                    self.require(client, Permission::Read, REPLICATION_WATCH_KEY)?;
                    self.require(client, Permission::Read, LOAD_LOCK_PREFIX)?;
                }
                Ok(())
            }
            ReplicationOp::Leave(_) | ReplicationOp::Dropped { .. } => {
                self.unless_own(sender, || self.require_server(client, []))
            }
            ReplicationOp::Report { reports, .. } => sender.ledger.with_table(|table| {
                let groups = reports.iter().filter_map(|report| table.groups.get(&report.group));
                // The error must not reveal the groups' names.
                self.require_server(client, groups.map(|group| group.name.as_str()))
                    .map_err(|_| missing_serve(client, None))
            }),
            ReplicationOp::OpenElection { group, .. } => {
                match sender.ledger.with_table(|table| Some(table.groups.get(group)?.name.clone()))
                {
                    Some(name) if self.allows(client, Permission::Read, &acl_name(&name)) => {
                        self.require_group(sender, &name)
                    }
                    // The error must not reveal the name.
                    _ => Err(forbidden(
                        client,
                        &format!("lacks the `serve` permission on group {group}"),
                    )),
                }
            }
            ReplicationOp::Primary { lock, .. } => {
                self.require_group(sender, group_of(&lock.key).unwrap_or_default())
            }
            // The groups that the command touches depend on the table, so the ledger checks them.
            ReplicationOp::Rebalance { lock, .. } => self.require_balancer(client, &lock.key),
            ReplicationOp::Command { .. } => self.require(client, Permission::Admin, ALL),
        }
    }

    /// Authorizes the use of a group's lock, a load report's lock or a rebalancer's lock.
    pub(super) fn check_server_lock(&self, sender: RequestSender<'_>, key: &Key) -> Result<()> {
        if let Some(group) = group_of(key) {
            return self.require_group(sender, group);
        }
        match key.as_bytes().strip_prefix(LOAD_LOCK_PREFIX) {
            Some(node) if node == sender.node_name().as_bytes() => {
                self.require_server(sender.client, [])
            }
            Some(_) => Err(forbidden(sender.client, "may report only its own load")),
            None => self.require_balancer(sender.client, key),
        }
    }

    fn require_group(&self, sender: RequestSender<'_>, group: &str) -> Result<()> {
        let (name, node) = (acl_name(group), sender.node_name());
        let is_replica = |table: &ReplicationTable| {
            table.group(group).is_some_and(|row| row.replica(&node).is_some())
        };
        if self.allows(sender.client, Permission::Lock, &name)
            && sender.ledger.with_table(is_replica)
        {
            return Ok(());
        }
        self.require(sender.client, Permission::Serve, &name)
    }

    /// Checks that a client may be a replica of one of `groups`, or of any group if there are none.
    fn require_server<'a>(
        &self,
        client: Option<&str>,
        groups: impl IntoIterator<Item = &'a str>,
    ) -> Result<()> {
        let permitted = [Permission::Serve, Permission::Lock].map(|p| self.groups(client, p));
        let groups = Vec::from_iter(groups);
        if permitted.iter().any(|permitted| {
            groups.is_empty() && !permitted.is_empty()
                || groups.iter().any(|group| permitted.contains(group))
        }) {
            return Ok(());
        }
        Err(missing_serve(client, groups.first().copied()))
    }

    fn require_balancer(&self, client: Option<&str>, key: &Key) -> Result<()> {
        if self.is_own_balancer_key(client, key.as_bytes()) {
            return Ok(());
        }
        Err(forbidden(client, "lacks the `serve` permission on the groups of this rebalancer"))
    }

    pub(super) fn is_own_balancer_key(&self, client: Option<&str>, key: &[u8]) -> bool {
        key.starts_with(BALANCER_KEY)
            && self.client_permissions(client).balancer_key().is_some_and(|own| own == key)
    }

    pub(super) fn check_route_query(
        &self,
        client: Option<&str>,
        query: &ReplicationQuery,
    ) -> Result<()> {
        if let ReplicationQuery::Topologies(query) = query {
            return self.require_some_group(client, &GroupSet::with_prefix(&query.prefix));
        }
        if *query == ReplicationQuery::Revision
            || self.allows(client, Permission::Read, REPLICATION_WATCH_KEY)
            || !self.groups(client, Permission::Read).is_empty()
        {
            return Ok(());
        }
        if let ReplicationQuery::Scope(scope) = query {
            return Err(missing_serve(client, scope.groups.keys().next().map(String::as_str)));
        }
        self.require(client, Permission::Read, REPLICATION_WATCH_KEY)
    }

    /// Returns the groups that a client may read.
    pub(super) fn readable_groups(&self, client: Option<&str>) -> GroupSet {
        if self.allows(client, Permission::Read, REPLICATION_WATCH_KEY) {
            return GroupSet::all();
        }
        self.groups(client, Permission::Read)
    }

    /// A watch on any other groups would reveal when they change, and so which names exist.
    fn require_some_group(&self, client: Option<&str>, watched: &GroupSet) -> Result<()> {
        if self.readable_groups(client).overlaps(watched) {
            return Ok(());
        }
        let patterns = Vec::from_iter(watched.patterns()).join(", ");
        Err(missing_permission(client, Permission::Read, &acl_name(&patterns)))
    }

    pub(super) fn check_scope_watch(&self, client: Option<&str>, key: &Key) -> Result<()> {
        if let Some(watched) = groups_watched_by(key.as_bytes()) {
            return self.require_some_group(client, &watched);
        }
        let is_own = client.is_none_or(|name| key.as_bytes() == scope_watch_key(name));
        if is_own && self.has_any_permission(client) {
            return Ok(());
        }
        self.require(client, Permission::Read, REPLICATION_WATCH_KEY)
    }
}

/// The part of the replication table that a client without `read` on the whole table sees.
pub(super) struct VisibleRows<'a> {
    pub(super) table: &'a ReplicationTable,
    pub(super) client: Option<&'a str>,
    /// The groups on which the client has `read`.
    pub(super) readable: GroupSet,
}

impl VisibleRows<'_> {
    pub(super) fn filter(&self, query: &ReplicationQuery, result: &mut ReplicationQueryResult) {
        let is_deleted_node = |row: &TableRow| matches!(row, TableRow::NodeDeleted(_));
        match result {
            // It is no longer known who may see the name of a deleted node.
            ReplicationQueryResult::Rows(page)
                if matches!(query, ReplicationQuery::Changes(_))
                    && page.rows.iter().any(is_deleted_node) =>
            {
                *result = ReplicationQueryResult::Compacted;
            }
            // A page is already short enough.
            ReplicationQueryResult::Rows(page)
                if !matches!(query, ReplicationQuery::Page(_))
                    && self.memberships_to_examine(&page.rows) > MEMBERSHIPS_MAX =>
            {
                *result = ReplicationQueryResult::Compacted;
            }
            ReplicationQueryResult::Rows(page) => page.rows.retain_mut(|row| self.filter_row(row)),
            ReplicationQueryResult::Progress(page) => {
                page.groups.retain(|row| self.has_id(row.group))
            }
            // Topologies are filtered by `query_readable`.
            ReplicationQueryResult::Compacted | ReplicationQueryResult::Topologies(_) => {}
        }
    }

    /// A replica that has lost its permission still sees the group, and so learns of its deposal.
    fn has_row(&self, group: &GroupRow) -> bool {
        self.readable.contains(&group.name)
            || self.client.is_some_and(|client| group.replica(client).is_some())
    }

    fn has_group(&self, name: &str) -> bool {
        self.readable.contains(name) || self.table.group(name).is_some_and(|row| self.has_row(row))
    }

    fn has_id(&self, id: GroupId) -> bool {
        self.table.groups.get(&id).is_some_and(|group| self.has_row(group))
    }

    /// A server is visible as soon as it could join a visible group. Its row does not change when
    /// it joins, so an incremental reader would otherwise miss it.
    fn could_join(&self, node: &NodeRow) -> bool {
        let mut permitted = node.permissions.iter().flat_map(|p| [&p.serve, &p.lock]);
        permitted.any(|groups| groups.overlaps(&self.readable))
    }

    fn has_node(&self, node: &NodeRow) -> bool {
        self.could_join(node) || self.table.groups_of(&node.name).any(|group| self.has_row(group))
    }

    /// Returns how many groups [`VisibleRows::has_node`] may examine for these rows.
    fn memberships_to_examine(&self, rows: &[TableRow]) -> usize {
        let count = |row: &TableRow| {
            let TableRow::Node(node) = row else { return 0 };
            if self.could_join(node) { 0 } else { self.table.replica_count(&node.name) }
        };
        rows.iter().map(count).sum()
    }

    /// Removes the invisible parts of a row. Returns false if nothing is left.
    fn filter_row(&self, row: &mut TableRow) -> bool {
        match row {
            TableRow::Node(node) if self.client == Some(&node.name) => true,
            TableRow::Node(node) => {
                // An anonymous client must find its own row as it registered it.
                if self.client.is_some() {
                    let is_visible = |group: Option<&str>| group.is_none_or(|g| self.has_group(g));
                    node.spec.hosts.retain(|host| is_visible(host.group.as_deref()));
                    node.spec.errors.retain(|error| is_visible(error.group.as_deref()));
                    node.drops.retain(|group, _| self.has_group(group));
                }
                self.has_node(node)
            }
            TableRow::Group(group) => {
                if !self.has_group(&group.name) {
                    // The client may have a copy from when it could see the group.
                    *row = TableRow::GroupDeleted(group.id);
                }
                true
            }
            TableRow::Migration(row) | TableRow::Finished(FinishedMigration { row, .. }) => {
                self.has_id(row.group()) || self.has_id(row.target())
            }
            // These rows contain only numbers, or the name that the query gave.
            TableRow::Settings(_)
            | TableRow::Shards(..)
            | TableRow::NodeDeleted(_)
            | TableRow::GroupDeleted(_)
            | TableRow::MigrationDeleted(_)
            | TableRow::Revision(_) => true,
        }
    }
}
