//! The public API, and the threads and I/O that run the driver.

mod admin;
mod balance;
mod core;
mod execute;
mod gates;
mod groups;
mod hints;
mod host;
mod reads;
mod replica;
mod routing;
mod snapshot;
#[cfg(test)]
mod tests;
mod writes;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub use self::admin::{BalanceMode, Groups, PlanScenario, PlannedChange, Servers, ShardPlan};
pub use self::host::{ReplicaHost, ShardHost};
pub use self::replica::Replica;
pub use self::routing::{Redirect, RouteGroup, RouteRange, RouteReplica, Routing, ShardLocation};
pub(crate) use self::snapshot::RoutingSnapshot;
pub use self::writes::CopyPermit;

use self::core::ShardsCore;
use self::host::HostKind;
use self::reads::ReplicaReads;
use super::ShardOptions;
use crate::base::sync::lock;
use crate::base::thread::{self, JoinHandle};
use crate::base::{Error, Result, Status, process};
use crate::gate::{GroupGate, RouteRef};
use crate::node::delivery::check_may_block;
use crate::node::subsystems::NodeSubsystem;
use crate::node::wake::{Deadline, WakeSignal};
use crate::node::{Node, check_not_forked};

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
        let context = &self.0.context;
        let session = self.session();
        context.check()?;
        options.check()?;
        context.engine.check_can_store("shards")?;
        let has_host = host.is_some();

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
                let weak = Arc::downgrade(&core);
                let wake = core.wake.clone();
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
            let start = core.now();
            let next = core.round();
            (next, core.now() - start)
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
        core.check_open()?;
        core.host()?;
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

    /// Returns a group's gate. Use the gate for the host's internal writes that belong to none of
    /// the group's shards, such as deleting the data of a shard that has migrated away.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if this node has no replica of the group; [`Status::Forked`].
    pub fn gate(&self, group: &str) -> Result<GroupGate> {
        check_not_forked(&self.0.core.session.context)?;
        let gate = self.0.core.gate(group).ok_or_else(|| no_replica_error(group))?;
        Ok(GroupGate(gate.cell()))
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
