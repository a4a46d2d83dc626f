//! [`Replica`]: automatic failover for a database with one log.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::core::{ReplicationCore, ServiceHosts};
use super::host::{HostKind, ReplicaHost};
use super::open_host::OpenHost;
use super::service::ReplicationService;
use super::{RouteReplica, ShardLocation};
use crate::base::sync::lock;
use crate::base::{Error, NodeId, Result, Status};
use crate::gate::GroupGate;
use crate::ledger::replication::{LogPosition, Persistence, REPLICA_HOSTS_MAX};
use crate::node::delivery::check_may_block;
use crate::node::wake::Deadline;
use crate::node::{Gate, Node};
use crate::replication::{GroupStatus, ReplicaOptions, ReplicaRole, ReplicationOptions};

/// This node's replica of one group. Clones share the same state and may be used from any thread.
/// Dropping the last clone closes the replica without a switchover. The group then behaves as if
/// the node had crashed.
#[derive(Clone)]
pub struct Replica {
    open: Arc<OpenReplica>,
    group: Arc<str>,
    gate: GroupGate,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("group", &self.group).finish_non_exhaustive()
    }
}

/// The service that a node's replicas share. The mutex orders the opening of a replica with the
/// shutdown after the last one has closed.
#[derive(Default)]
struct SharedService(Mutex<Weak<ReplicationService>>);

struct OpenReplica {
    shared: Arc<SharedService>,
    service: Arc<ReplicationService>,
    host: Arc<OpenHost>,
}

impl OpenReplica {
    fn close(&self, timeout: Duration) -> Result<()> {
        let core = &self.service.core;
        // A forked child has none of the threads, and their mutexes may stay locked forever.
        if core.session.context.is_forked() || self.host.check_open().is_err() {
            return Ok(());
        }
        let deadline = Deadline::after(timeout);
        core.hand_over_and_deregister(std::slice::from_ref(&self.host), timeout);
        if !self.host.close() {
            return Ok(());
        }
        let secured = core.close_replica(&self.host);
        let shared = lock(&self.shared.0);
        if lock(&core.state).replica_hosts.is_empty() {
            // Each replica has returned its own result.
            _ = self.service.stop();
            drop(shared);
            self.service.wait_for_threads(&deadline);
        } else {
            drop(shared);
        }
        self.host.wait_for_callbacks(deadline.remaining());
        secured
    }

    /// Closes without a switchover, for a caller that cannot receive an error.
    fn abandon(&self) {
        if let Err(error) = self.close(Duration::ZERO) {
            tracing::warn!(group = self.host.group(), %error, "closed without a switchover");
        }
    }
}

impl Drop for OpenReplica {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Checks that a node that already has replicas can open one of `group`.
fn check_addition(core: &ReplicationCore, group: &str, options: &ReplicationOptions) -> Result<()> {
    let hosts = &lock(&core.state).replica_hosts;
    if hosts.contains_key(group) {
        return Err(Error::new(
            Status::Exists,
            format!("cannot add a host: the node already has a replica host for group {group}"),
        ));
    }
    if hosts.len() >= REPLICA_HOSTS_MAX {
        return Err(Error::new(
            Status::Limit,
            format!("a node has at most {REPLICA_HOSTS_MAX} replica hosts; open another node"),
        ));
    }
    let shared = [
        ("labels", options.labels == core.options.labels),
        ("callback_timeout_ms", options.callback_timeout == core.options.callback_timeout),
        ("unreachable_ms", options.unreachable == core.options.unreachable),
    ];
    match shared.into_iter().find(|(_, is_equal)| !is_equal) {
        Some((name, _)) => Err(Error::invalid(name, "must be the same for all replicas of a node")),
        None => Ok(()),
    }
}

impl Node {
    /// Opens this node's replica of `group`. After [`Replica::start`], the node registers under its
    /// node ID, and an operator can create the group or add the node to it. Tenure then elects the
    /// primary, and calls the host's `promote` callback on that primary and its `follow` callback
    /// on the other replicas.
    ///
    /// A node can have replicas of up to 256 groups. They share its session and its threads, and
    /// are started, closed and judged separately.
    ///
    /// # Errors
    /// [`Status::Exists`] if the node has a replica of `group`; [`Status::Misuse`] if it has a
    /// shard host; [`Status::Unsupported`] on a lock service; [`Status::InvalidArgument`] for
    /// invalid options, or if `labels`, `callback_timeout` or `unreachable` differ from those of
    /// its other replicas; [`Status::Limit`].
    pub fn replica(
        &self,
        group: &str,
        host: Arc<dyn ReplicaHost>,
        options: &ReplicaOptions,
    ) -> Result<Replica> {
        NodeId::from_argument("group", group)?;
        let host = HostKind::Replica { group: group.to_owned(), host };
        self.0.context.check()?;
        let options = ReplicationOptions::from(options.clone());
        let mut host = OpenHost::new(&self.session(), host, &options)?;
        let shared = self.attached::<SharedService>();
        let mut current = lock(&shared.0);
        let service = match current.upgrade().filter(|service| !service.core.closed.load(SeqCst)) {
            Some(service) => check_addition(&service.core, group, &options).map(|()| service)?,
            None => ReplicationService::open(self, ServiceHosts::Replicas(&host), &options)?,
        };
        *current = Arc::downgrade(&service);
        let core = &service.core;
        let gate = GroupGate(
            host.gate.insert(Gate::open_for_group(&core.registry, &core.session, group)?).cell(),
        );
        let host = Arc::new(host);
        let mut state = lock(&core.state);
        state.replica_hosts.insert(group.to_owned(), host.clone());
        state.refresh.is_stale = true;
        drop((state, current));
        core.wake.raise();
        Ok(Replica {
            open: Arc::new(OpenReplica { shared, service, host }),
            group: group.into(),
            gate,
        })
    }
}

impl Replica {
    /// Returns the core, unless this replica has been closed.
    fn core(&self) -> Result<&ReplicationCore> {
        let core = &self.open.service.core;
        core.check_open()?;
        self.open.host.check_open()?;
        Ok(core)
    }

    /// See [`super::Shards::start`].
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn start(&self) -> Result<()> {
        self.open.service.start(&self.open.host)
    }

    /// Waits until the ledger has registered this replica, after [`Replica::start`]. The group can
    /// then be created. The host's `position` callback runs during the call.
    ///
    /// # Errors
    /// [`Status::Timeout`] with the cause, such as another process that has this node ID. The node
    /// keeps trying. The common errors; see [`Node`].
    pub fn wait_registered(&self, timeout: Duration) -> Result<()> {
        self.core()?.wait_registered(&self.group, timeout)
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
        self.open.service.core.confirmed(&self.group, replica_id, position);
    }

    /// Reports that the host cannot serve writes, for example because its disk is full. The server
    /// cannot become primary until [`Replica::report_healthy`] is called. A primary starts a
    /// switchover at once, and is deposed if that has not succeeded after the group's
    /// `failure_timeout`. The status shows the first 256 bytes of the first `reason`.
    ///
    /// Never blocks, and may be called from a host callback.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `reason` is empty; the common errors (see [`Node`]).
    pub fn report_unhealthy(&self, reason: &str) -> Result<()> {
        self.core()?.set_unhealthy(&self.open.host, Some(reason))
    }

    /// Withdraws [`Replica::report_unhealthy`].
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn report_healthy(&self) -> Result<()> {
        self.core()?.set_unhealthy(&self.open.host, None)
    }

    /// Reports whether the host can reach the primary of the latest `follow` call. A primary that
    /// no replica can reach for `failure_timeout` is replaced. Each `follow` call resets the link
    /// to up, and a full resynchronization counts as up. Never blocks, and may be called from a
    /// host callback.
    ///
    /// Report a broken link as soon as all that was received has been applied, and not before.
    /// After a proven exit of the primary, an `async` election waits for that report.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn report_link(&self, is_up: bool) -> Result<()> {
        self.core()?.set_link(&self.open.host, &self.group, is_up)
    }

    /// Changes [`ReplicaOptions::priority`]. Never blocks, and may be called from a host callback.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn set_priority(&self, priority: u32) -> Result<()> {
        let core = self.core()?;
        lock(&self.open.host.settings).priority = priority;
        core.reconfigure(&self.open.host);
        Ok(())
    }

    /// Declares what this server keeps in a crash. The group's `persistence` follows the server
    /// that keeps the least, unless an operator has chosen a value. Never blocks, and may be
    /// called from a host callback.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn set_persistence(&self, persistence: Persistence) -> Result<()> {
        let core = self.core()?;
        lock(&self.open.host.settings).persistence = Some(persistence);
        core.reconfigure(&self.open.host);
        Ok(())
    }

    /// Returns the group's primary, which may be this node; `None` if no reachable primary is
    /// known. The result comes from a local copy of the replication table that may be stale, so use
    /// the result only to redirect clients. Never blocks.
    pub fn primary(&self) -> Option<ShardLocation> {
        lock(&self.core().ok()?.state).locate_group(&self.group).ok()
    }

    /// Returns the role that the host currently has. Never blocks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn role(&self) -> Result<ReplicaRole> {
        self.core()?.role(&self.group)
    }

    /// Returns the group's replicas on other nodes, from the local copy of the replication table.
    /// Never blocks.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn peers(&self) -> Result<Vec<RouteReplica>> {
        self.core()?.peers(&self.group)
    }

    /// Returns the group's status. Unlike [`super::Groups::status`], this also works while the
    /// ledger is unavailable; the positions are then unreported.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the group has not been created; the common errors (see [`Node`]).
    pub fn status(&self) -> Result<GroupStatus> {
        let missing =
            || Error::new(Status::NotFound, format!("group {} does not exist", self.group));
        self.core()?.status(&self.group)?.ok_or_else(missing)
    }

    /// Like [`super::Groups::switchover`], but must be called on the primary itself, and needs no
    /// `admin` permission.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if this node is not the primary; the errors of the switchover.
    pub fn resign(&self, to: Option<&str>, timeout: Duration) -> Result<String> {
        self.core()?.resign(&self.group, to, timeout)
    }

    /// Calls [`Node::poison`] on the node that owns this replica.
    pub fn poison_node(&self, reason: &str) {
        self.open.service.core.session.poison_node(reason);
    }

    /// Closes the replica gracefully, like [`super::Shards::close`].
    ///
    /// # Errors
    /// See [`super::Shards::close`].
    pub fn close(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        self.open.close(timeout)
    }

    /// See [`super::Shards::join`].
    pub fn join(&self) {
        self.open.abandon();
        if !self.open.service.core.session.context.is_forked() {
            self.open.service.core.writes.join_callbacks(Some(self.gate));
            self.open.host.wait_for_callbacks(Duration::MAX);
        }
    }
}
