//! [`Shards`]: the handle of a shard host, or of a process that routes requests to shards.

use std::sync::Arc;
use std::time::Duration;

use super::core::ServiceHosts;
use super::host::{HostKind, ShardHost};
use super::open_host::OpenHost;
use super::service::ReplicationService;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::gate::{GroupGate, RouteRef};
use crate::ledger::replication::Persistence;
use crate::node::{Node, check_not_forked};
use crate::replication::ReplicationOptions;

/// A handle to the node's shards. Clones share the same state and may be used from any thread.
/// Dropping the last clone closes the handle without a switchover. The node's groups then behave as
/// if the node had crashed.
#[derive(Clone, Debug)]
pub struct Shards(pub(super) Arc<ReplicationService>);

impl Node {
    /// Opens the node's shards. If `host` is given, the node stores replicas once [`Shards::start`]
    /// has been called. If `host` is `None`, the node can only read the routing table and execute
    /// commands.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the node already has a replica host or a shard host, or runs on a lock
    /// service; [`Status::InvalidArgument`] for invalid options; [`Status::Io`] if no thread can be
    /// spawned.
    pub fn shards(
        &self,
        host: Option<Arc<dyn ShardHost>>,
        options: &ReplicationOptions,
    ) -> Result<Shards> {
        self.0.context.check()?;
        let open =
            |host| OpenHost::new(&self.session(), HostKind::Shards(host), options).map(Arc::new);
        let host = host.map(open).transpose()?;
        ReplicationService::open(
            self,
            host.as_ref().map_or(ServiceHosts::None, ServiceHosts::Shards),
            options,
        )
        .map(Shards)
    }
}

impl Shards {
    /// Adds the node to the routing table and starts calling the host's callbacks. No callback runs
    /// before this call. Idempotent.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; the common errors.
    pub fn start(&self) -> Result<()> {
        self.0.core.check_open()?;
        self.0.start(self.0.core.shard_host()?)
    }

    /// Returns the lock-free routing table through which writers find a shard's gate. It stays
    /// readable for the lifetime of the process.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; [`Status::Forked`].
    pub fn routes(&self) -> Result<RouteRef> {
        check_not_forked(&self.0.core.session.context)?;
        let error = || Error::new(Status::Misuse, "these shards were opened without a host");
        lock(&self.0.core.state).gates.routes().ok_or_else(error)
    }

    /// Returns a group's gate. Use the gate for the host's internal writes that belong to none of
    /// the group's shards, such as deleting the data of a shard that has migrated away.
    ///
    /// # Errors
    /// [`Status::NotFound`] if this node has no replica of the group; [`Status::Forked`].
    pub fn gate(&self, group: &str) -> Result<GroupGate> {
        check_not_forked(&self.0.core.session.context)?;
        let gate = self.0.core.gate(group).ok_or_else(|| no_replica_error(group))?;
        Ok(GroupGate(gate.cell()))
    }

    /// Closes the shards gracefully within `timeout`. Idempotent.
    ///
    /// Each primary on this node drains its gate and raises the floor, so that no replica is
    /// elected without its last writes. It then switches over to a replica that catches up in time.
    /// Finally, the host is detached and its position is recorded. Keep serving replicas and
    /// callbacks until this call returns. No callback starts afterwards.
    ///
    /// # Errors
    /// [`Status::Timeout`] if the next primary of an `async` group may lack writes that this node
    /// has acknowledged, or if writes were still in flight; the shards are closed all the same.
    /// [`Status::WouldDeadlock`] inside an event callback.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        self.0.close(timeout)
    }

    /// Closes the shards without a switchover if they are still open, and waits without a timeout
    /// until no host callback is running and every write has received its verdict. Must not be
    /// called from such a callback.
    pub fn join(&self) {
        self.0.join();
    }

    /// Calls [`Node::poison`] on the node that owns these shards.
    pub fn poison_node(&self, reason: &str) {
        self.0.core.session.poison_node(reason);
    }

    /// Like [`super::Replica::set_persistence`], for all of this node's replicas.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; the common errors.
    pub fn set_persistence(&self, persistence: Persistence) -> Result<()> {
        let core = &self.0.core;
        core.check_open()?;
        let host = core.shard_host()?;
        lock(&host.settings).persistence = Some(persistence);
        core.reconfigure(host);
        Ok(())
    }
}

pub(super) fn no_replica_error(group: &str) -> Error {
    Error::not_found("group", format_args!("this node has no replica of {group:?}"))
}
