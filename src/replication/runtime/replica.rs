//! [`Replica`]: automatic failover for a database with one log.

use std::sync::Arc;
use std::time::Duration;

use super::host::{HostKind, ReplicaHost};
use super::service::ReplicationService;
use super::{RouteReplica, ShardLocation};
use crate::base::sync::lock;
use crate::base::{Error, NodeId, Result, Status};
use crate::gate::GroupGate;
use crate::ledger::replication::LogPosition;
use crate::node::Node;
use crate::replication::{GroupStatus, ReplicaOptions, ReplicaRole};

/// This node's replica of one group. Clones share the same state and may be used from any thread.
/// Dropping the last clone closes the replica without a switchover. The group then behaves as if
/// the node had crashed.
#[derive(Clone, Debug)]
pub struct Replica {
    service: Arc<ReplicationService>,
    group: Arc<str>,
    gate: GroupGate,
}

impl Node {
    /// Opens this node's replica of `group`. After [`Replica::start`], the node registers under its
    /// node ID, and an operator can create the group or add the node to it. Tenure then elects the
    /// primary, and calls the host's `promote` callback on that primary and its `follow` callback
    /// on the other replicas.
    ///
    /// # Errors
    /// See [`Node::shards`].
    pub fn replica(
        &self,
        group: &str,
        host: Arc<dyn ReplicaHost>,
        options: &ReplicaOptions,
    ) -> Result<Replica> {
        NodeId::from_argument("group", group)?;
        let host = HostKind::Replica { group: group.to_owned(), host };
        let service = ReplicationService::open(self, Some(host), &options.clone().into())?;
        let gate = GroupGate(service.core.open_gate(group)?.cell());
        Ok(Replica { service, group: group.into(), gate })
    }
}

impl Replica {
    /// See [`super::Shards::start`].
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn start(&self) -> Result<()> {
        self.service.start()
    }

    /// Returns the name of the group.
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Returns the group's gate, which admits writes only while this node is the primary. The
    /// reference stays valid for the lifetime of the process.
    pub fn gate(&self) -> GroupGate {
        self.gate
    }

    /// See [`super::Shards::confirmed`].
    pub fn confirmed(&self, replica_id: u64, position: LogPosition) {
        self.service.core.confirmed(&self.group, replica_id, position);
    }

    /// Reports that the host cannot serve writes, for example because its disk is full. The server
    /// cannot become primary until [`Replica::report_healthy`] is called. If it is the primary, it
    /// is replaced after the group's `failure_timeout`. The status shows the first 256 bytes of
    /// the first `reason`. Never blocks, and may be called from a host callback.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `reason` is empty; the common errors (see [`Node`]).
    pub fn report_unhealthy(&self, reason: &str) -> Result<()> {
        self.service.core.set_unhealthy(Some(reason))
    }

    /// Withdraws [`Replica::report_unhealthy`].
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn report_healthy(&self) -> Result<()> {
        self.service.core.set_unhealthy(None)
    }

    /// Reports whether the host can reach the primary of the latest `follow` call. A primary that
    /// no replica can reach for `failure_timeout` is replaced. Each `follow` call resets the link
    /// to up, and a full resynchronization counts as up. Never blocks, and may be called from a
    /// host callback.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn report_link(&self, is_up: bool) -> Result<()> {
        self.service.core.set_link(&self.group, is_up)
    }

    /// Returns the group's primary, which may be this node; `None` if no reachable primary is
    /// known. The result comes from a local copy of the routing table that may be stale, so use the
    /// result only to redirect clients. Never blocks.
    pub fn primary(&self) -> Option<ShardLocation> {
        let core = &self.service.core;
        core.session.context.check().ok()?;
        lock(&core.state).locate_group(&self.group).ok()
    }

    /// Returns the role that the host currently has. Never blocks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn role(&self) -> Result<ReplicaRole> {
        self.service.core.role(&self.group)
    }

    /// Returns the group's replicas on other nodes, from the local copy of the routing table. Never
    /// blocks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn peers(&self) -> Result<Vec<RouteReplica>> {
        self.service.core.peers(&self.group)
    }

    /// Returns the group's status. Unlike [`super::Groups::status`], this also works while the
    /// ledger is unavailable; the positions are then unreported.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the group has not been created; the common errors (see [`Node`]).
    pub fn status(&self) -> Result<GroupStatus> {
        let missing =
            || Error::new(Status::NotFound, format!("group {} does not exist", self.group));
        self.service.core.status(&self.group)?.ok_or_else(missing)
    }

    /// Like [`super::Groups::switchover`], but must be called on the primary itself, and needs no
    /// `admin` permission.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if this node is not the primary; the errors of the switchover.
    pub fn resign(&self, to: Option<&str>, timeout: Duration) -> Result<String> {
        self.service.core.resign(&self.group, to, timeout)
    }

    /// Calls [`Node::poison`] on the node that owns this replica.
    pub fn poison_node(&self, reason: &str) {
        self.service.core.session.poison_node(reason);
    }

    /// Closes the replica gracefully, like [`super::Shards::close`].
    ///
    /// # Errors
    /// See [`super::Shards::close`].
    pub fn close(&self, timeout: Duration) -> Result<()> {
        self.service.close(timeout)
    }

    /// See [`super::Shards::join`].
    pub fn join(&self) {
        self.service.join();
    }
}
