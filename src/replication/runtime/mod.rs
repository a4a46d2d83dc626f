//! The node's API for replica groups and shards: hosting replicas, routing requests, and
//! administrative commands.
//!
//! A *group* is a primary and its replicas. [`Replica`] gives a database automatic failover within
//! one group. [`Shards`] also divides the data into *shards*, numbered partitions that migrate
//! between groups. The *routing table* in the ledger records the groups and the shards that they
//! own. The "common errors" are listed on `Node`.

mod balance;
mod command;
mod core;
mod errors;
mod execute;
mod gates;
mod groups;
mod hints;
mod host;
mod reads;
mod replica;
mod routing;
#[cfg(test)]
mod tests;
mod views;
mod writes;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde_json::json;

pub use self::command::{ShardCommand, ShardPlan, format_ranges, parse_ranges};
pub use self::groups::{Explanation, GroupStatus, ReplicaStatus};
pub use self::host::{ReplicaHost, ShardHost};
pub use self::reads::ReadTicket;
pub use self::replica::Replica;
pub use self::routing::{Redirect, RouteGroup, RouteRange, RouteReplica, Routing, ShardLocation};
pub use self::views::{HostStatus, MigrationStatus, MigrationSubject, RangeStatus};
pub use self::writes::{CopyPermit, WriteCallback};
pub use crate::ledger::replication::{
    CallbackError, GroupChange, GroupSpec, LogPosition, MigrationStep, NodeState, ReplicaPosition,
    ReplicationMode, RouteCommand, ShardRange,
};

use self::core::ShardsCore;
use self::host::HostKind;
use self::reads::ReplicaReads;
use self::views::has_converged;
use super::ShardOptions;
use crate::base::sync::lock;
use crate::base::thread::{self, JoinHandle};
use crate::base::{Error, Result, SessionId, Status, process};
use crate::gate::{GateRef, RouteRef};
use crate::ledger::replication::{
    MigrationOutcome, RouteOp, RouteOutcome, RouteQuery, RouteQueryResult, RouteRejection,
};
use crate::node::delivery::check_may_block;
use crate::node::subsystems::NodeSubsystem;
use crate::node::wake::{Deadline, WakeSignal};
use crate::node::{Node, check_not_forked};
use crate::replication::BalancePlan;

/// A *round* is one iteration of the `tenure-shards` thread. If a round takes longer than this
/// duration, the thread pauses before the next round.
const SHORT_ROUND: Duration = Duration::from_millis(5);
/// Maximum pause after a round that took longer than `SHORT_ROUND`.
const MAX_ROUND_PAUSE: Duration = Duration::from_millis(20);

/// A handle to the node's shards. Clones share the same state and may be used from any thread.
/// Dropping the last clone closes the handle without a switchover. The node's groups then behave as
/// if the node had crashed.
#[derive(Clone)]
pub struct Shards(Arc<OpenShards>);

struct OpenShards {
    core: Arc<ShardsCore>,
    thread: Mutex<Option<JoinHandle>>,
    reads: Mutex<ReplicaReads>,
}

impl std::fmt::Debug for Shards {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shards").field("node", &self.0.core.session.name()).finish_non_exhaustive()
    }
}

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
        options: &ShardOptions,
    ) -> Result<Shards> {
        self.open_shards(host.map(HostKind::Shards), options)
    }

    fn open_shards(&self, host: Option<HostKind>, options: &ShardOptions) -> Result<Shards> {
        let (context, session) = (&self.0.context, self.session());
        context.check()?;
        options.check()?;
        context.engine.check_can_store("shards")?;
        let has_host = host.is_some();
        if has_host {
            session.check_lease_ttl("lease_ttl_ms", options.lease_ttl())?;
        }
        if has_host && context.has_shard_host.swap(true, SeqCst) {
            return Err(Error::new(
                Status::Misuse,
                "cannot add a host: the node already has a replica host or a shard host",
            ));
        }
        let peers = self.0.core.peers.get().cloned();
        let opened =
            ShardsCore::new(&session, &self.0.core.gates, peers, host, options).and_then(|core| {
                let core = Arc::new(core);
                let (weak, wake) = (Arc::downgrade(&core), core.wake.clone());
                let thread = process::spawn("tenure-shards", move || run_loop(&weak, &wake))?;
                Ok(Arc::new(OpenShards {
                    core,
                    thread: Mutex::new(Some(thread)),
                    reads: Mutex::default(),
                }))
            });
        if opened.is_err() && has_host {
            context.has_shard_host.store(false, SeqCst);
        }
        let opened = opened?;
        let subsystem: Weak<OpenShards> = Arc::downgrade(&opened);
        context.subsystems.add(subsystem);
        Ok(Shards(opened))
    }
}

/// Main loop of the `tenure-shards` thread. It holds a strong reference to the shared state,
/// `ShardsCore`, only during a round.
fn run_loop(core: &Weak<ShardsCore>, wake: &WakeSignal) {
    loop {
        let (next, elapsed) = {
            let Some(core) = core.upgrade() else { return };
            if core.session.context.check().is_err() || core.closed.load(SeqCst) {
                return;
            }
            let start_us = core.now_us();
            let next = core.round();
            (next, Duration::from_micros(core.now_us().saturating_sub(start_us)))
        };
        // Rounds are expensive with many groups. Pause, so that the next round batches more
        // changes.
        thread::sleep(elapsed.saturating_sub(SHORT_ROUND).min(MAX_ROUND_PAUSE));
        if !wake.wait(next) {
            return;
        }
    }
}

impl Shards {
    /// Adds the node to the routing table and starts calling the host's callbacks. No callback runs
    /// before this call. Idempotent.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards were opened without a host; the common errors.
    pub fn start(&self) -> Result<()> {
        let core = &self.0.core;
        core.session.context.check()?;
        core.host()?;
        if core.closed.load(SeqCst) {
            return Err(Status::Closed.into());
        }
        core.started.store(true, SeqCst);
        core.wake.raise();
        Ok(())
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

    /// Executes a command. If the command starts a migration, returns the migration's ID without
    /// waiting for it to finish (see [`Shards::wait`]). Otherwise returns 0.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid command; [`Status::Unsafe`] if the command would
    /// endanger a group (the message gives the reasons); [`Status::Busy`] if the command conflicts
    /// with a migration (the message names the migration); [`Status::Conflict`] if an affected row
    /// of the routing table has changed since the command's `revision`.
    pub fn execute(&self, command: ShardCommand) -> Result<u64> {
        check_may_block()?;
        let core = &self.0.core;
        let ShardCommand::Change { change: route_command, revision: expected } = command else {
            return core.balance_now().map(|()| 0);
        };
        let op = RouteOp::Command { command: route_command.clone(), expected };
        match core.execute(SessionId(0), op)? {
            RouteOutcome::Migrating { id } => Ok(id),
            RouteOutcome::Done { rev } => {
                // Read-your-writes: wait until the local copy of the table includes the change.
                let is_visible =
                    |state: &core::ShardsState| (state.view().table.rev >= rev).then_some(());
                core.wait_for(core.session.request_timeout(), is_visible)?;
                Ok(0)
            }
            RouteOutcome::Rejected(reason) => {
                let details = self.rejection_details(reason, route_command.clone())?;
                let rejection = core.with_state(|state| {
                    errors::rejection_error(
                        reason,
                        Some(&route_command),
                        state.view().table,
                        &details,
                    )
                });
                Err(rejection.unwrap_or_else(|error| error))
            }
        }
    }

    /// Describes each group that a rejected command would leave with too few nodes.
    fn rejection_details(
        &self,
        reason: RouteRejection,
        route_command: RouteCommand,
    ) -> Result<Vec<String>> {
        if !matches!(reason, RouteRejection::TooFewNodes { .. }) {
            return Ok(Vec::new());
        }
        match self.0.core.query(RouteQuery::Rejections(route_command))? {
            RouteQueryResult::Messages(details) => Ok(details),
            _ => Ok(Vec::new()),
        }
    }

    /// Performs a dry run of a command. If `command` is `None`, returns what the rebalancer would
    /// do now.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the command names a node or group that does not exist, and
    /// the common errors.
    pub fn plan(&self, command: Option<ShardCommand>) -> Result<ShardPlan> {
        check_may_block()?;
        let (change, expected) = match command {
            Some(ShardCommand::Change { change, revision }) => (Some(change), revision),
            Some(ShardCommand::Rebalance) => (Some(RouteCommand::Balance(true)), None),
            None => (None, None),
        };
        let core = &self.0.core;
        let reason = match core.dry_run(change.as_ref(), expected)? {
            Ok((BalancePlan { commands: changes, notes, .. }, _)) => {
                return Ok(ShardPlan { rejections: Vec::new(), changes, notes });
            }
            Err(reason) => reason,
        };
        let mut rejections =
            change.clone().map_or(Ok(Vec::new()), |c| self.rejection_details(reason, c))?;
        if rejections.is_empty() {
            let error = core.with_state(|state| {
                errors::rejection_error(reason, change.as_ref(), state.view().table, &[])
            })?;
            if error.status() == Status::InvalidArgument {
                return Err(error);
            }
            rejections.push(error.message().to_owned());
        }
        Ok(ShardPlan { rejections, ..ShardPlan::default() })
    }

    /// Waits until this node sees a migration finish.
    ///
    /// # Errors
    /// [`Status::Cancelled`] with the reason if the migration was aborted; [`Status::Timeout`] with
    /// the migration's current step if `timeout` expires; [`Status::InvalidArgument`] if the
    /// migration is neither in progress nor in the recent history.
    pub fn wait(&self, id: u64, timeout: Duration) -> Result<()> {
        check_may_block()?;
        if id == 0 {
            return Ok(());
        }
        let finished = |state: &core::ShardsState| {
            let table = state.view().table;
            let finished = table.history.iter().find(|finished| finished.row.id == id);
            let is_unknown = !table.migrations.contains_key(&id) && table.last_migration_id() >= id;
            // Also wait until the group's membership change is complete. Until then, the group
            // would reject the caller's next replica migration.
            let is_changing = |group: u32| {
                table.groups.get(&group).is_some_and(|group| !group.previous_members.is_empty())
            };
            match finished {
                Some(finished) if is_changing(finished.row.group()) => None,
                Some(finished) => Some(Some((finished.end, finished.row.note.clone()))),
                None => is_unknown.then_some(None),
            }
        };
        match self.0.core.wait_for(timeout, finished)? {
            Some(None) => {
                let message = format_args!("no active or recent migration with ID {id}");
                Err(Error::invalid("migration", message))
            }
            Some(Some((MigrationOutcome::Done, _))) => Ok(()),
            Some(Some((MigrationOutcome::Aborted(reason), note))) => {
                let reason = errors::abort_reason_name(reason);
                let message = format!("migration {id} was aborted ({reason}): {note}");
                Err(Error::new(Status::Cancelled, message))
            }
            None => Err(self.timeout_error(&format!("migration {id}"), "", id)?),
        }
    }

    /// Waits until an evacuated node is no longer the primary of any group, or until a node's
    /// decommission is complete.
    ///
    /// # Errors
    /// [`Status::Timeout`], listing each remaining group and the reason.
    pub fn wait_node(&self, node: &str, timeout: Duration) -> Result<()> {
        check_may_block()?;
        let converged =
            |state: &core::ShardsState| has_converged(&state.view(), node).then_some(());
        match self.0.core.wait_for(timeout, converged)? {
            Some(()) => Ok(()),
            None => Err(self.timeout_error(&format!("node {node}"), node, 0)?),
        }
    }

    /// Returns a timeout error that explains what the operation is waiting for.
    fn timeout_error(&self, subject: &str, name: &str, id: u64) -> Result<Error> {
        let reasons = self.explain(name, id)?;
        let reasons: Vec<String> = reasons.into_iter().map(|blocker| blocker.reason).collect();
        Ok(Error::new(
            Status::Timeout,
            format!("timed out waiting for {subject}: {}", reasons.join("; ")),
        ))
    }

    /// Runs a query and returns JSON. `kind` is one of:
    /// - `ranges`, `groups`, `nodes` or `migrations`: the contents of the routing table.
    /// - `route`: the route of the shard `number`.
    /// - `explain`: what blocks the group or node `name`, or the migration `number`.
    /// - `plan`: the result of [`Shards::plan`] for the JSON command in `name`, which may be empty.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid query, and the common errors.
    pub fn query(&self, kind: &str, name: &str, number: u64) -> Result<String> {
        let result = match kind {
            "plan" => {
                let command = (!name.is_empty()).then(|| ShardCommand::from_json(name));
                self.plan(command.transpose()?)?.to_json()
            }
            "groups" => json!(self.groups()?),
            "explain" => json!(self.explain(name, number)?),
            _ => self.0.core.with_state(|state| state.view().query(kind, number))??,
        };
        Ok(result.to_string())
    }

    /// Returns a group's gate. Use the gate for the host's internal writes that belong to none of
    /// the group's shards, such as deleting the data of a shard that has migrated away.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if this node has no replica of the group; [`Status::Forked`].
    pub fn gate(&self, group: &str) -> Result<GateRef> {
        check_not_forked(&self.0.core.session.context)?;
        self.0.core.gate(group).map(|gate| gate.cell()).ok_or_else(|| no_replica_error(group))
    }

    /// Closes the shards gracefully within `timeout`. Idempotent.
    ///
    /// Each primary on this node switches over to a replica that has caught up. If no replica has
    /// caught up, the primary records its final position and then releases its lease. The recorded
    /// position prevents the election of a replica that lacks the last writes. Keep serving
    /// replicas until this call returns. No callback starts afterwards.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside an event callback.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        self.0.shutdown(timeout);
        Ok(())
    }

    /// Closes the shards without a switchover if they are still open, and waits without a timeout
    /// until no host callback is running. Must not be called from a host callback.
    pub fn join(&self) {
        self.0.shutdown(Duration::ZERO);
        if !self.0.core.session.context.is_forked() {
            self.0.core.pool.wait(Duration::MAX);
        }
    }

    /// Calls [`Node::poison`] on the node that owns these shards.
    pub fn poison_node(&self, reason: &str) {
        self.0.core.session.poison_node(reason);
    }
}

fn no_replica_error(group: &str) -> Error {
    Error::invalid("group", format_args!("this node has no replica of {group:?}"))
}

impl OpenShards {
    fn shutdown(&self, timeout: Duration) {
        let context = &self.core.session.context;
        // A forked child has none of the threads, and their mutexes may stay locked forever.
        if context.is_forked() || self.core.closed.load(SeqCst) {
            return;
        }
        let deadline = Deadline::after(timeout);
        self.core.hand_over_and_deregister(timeout);
        if self.core.closed.swap(true, SeqCst) {
            return;
        }
        self.core.wake.stop();
        self.core.shutdown();
        let thread = lock(&self.thread).take();
        // If the thread is still waiting for the ledger at the deadline, it exits on its own later.
        deadline.wait_for_thread(thread);
        self.core.pool.wait(deadline.remaining());
        if self.core.host().is_ok() {
            context.has_shard_host.store(false, SeqCst);
        }
    }
}

impl NodeSubsystem for OpenShards {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        self.shutdown(timeout);
        Ok(())
    }

    fn drain(&self, deadline: &Deadline) -> Vec<String> {
        self.core.wait_for_switchovers(deadline.remaining())
    }
}

impl Drop for OpenShards {
    fn drop(&mut self) {
        self.shutdown(Duration::ZERO);
    }
}
