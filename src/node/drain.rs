//! Node drain: transfers a running node's leases and Raft leadership to other nodes.
//!
//! A node drain includes a *gate drain* of each gate, which stops admitting writes and waits for
//! the writes in flight.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock, TryLockError};
use std::time::Duration;

use super::Node;
use super::delivery::check_may_block;
use super::wake::Deadline;
use crate::base::{Error, Result, Status, interrupt};
use crate::engine::ClusterEngine;

/// Poll interval while waiting for a concurrent drain.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of remaining items that an error names.
const NAMED_MAX: usize = 5;

/// Result of [`Node::drain`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    /// What the drain has not finished; empty if the drain is complete. There is one message for
    /// each gate that still has in-flight writes or a lease, for each group whose primary is still
    /// this node, and for each job that is still running. A further message reports a failed
    /// transfer of Raft leadership.
    pub remaining: Vec<String>,
    /// Number of the host's locks that the node's sessions still hold. Only the host can release
    /// them.
    pub locks: usize,
}

impl DrainReport {
    /// Checks that the drain is complete.
    ///
    /// # Errors
    /// [`Status::Timeout`], which says what remains.
    pub fn check_complete(&self) -> Result<()> {
        if self.remaining.is_empty() {
            return Ok(());
        }
        let (named, others) = self.remaining.split_at(self.remaining.len().min(NAMED_MAX));
        let mut message = format!("the drain is not complete: {}", named.join("; "));
        if !others.is_empty() {
            message += &format!("; and {} more", others.len());
        }
        Err(Error::new(Status::Timeout, message))
    }
}

impl Node {
    /// Transfers this node's responsibilities to other nodes. Each gate keeps admitting writes
    /// while a long one is in flight. It then drains briefly and releases its lease, so that
    /// successors need not wait for expiry. The node's jobs run to their end. Raft leadership is
    /// then transferred to another member. No gate campaigns, and no job starts, until
    /// [`Node::undrain`]. Concurrent calls are serialized.
    ///
    /// A replica group's primary switches over to a replica once that replica has caught up. If no
    /// replica catches up, the primary keeps its lease and continues to admit writes.
    ///
    /// `timeout` limits the total wait for a concurrent drain, in-flight writes, switchovers and
    /// jobs. Call again to resume an incomplete drain.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback or a task handler; [`Status::Timeout`] if
    /// another drain is still in progress; the common errors listed at `Node`.
    pub fn drain(&self, timeout: Duration) -> Result<DrainReport> {
        let (context, core) = (&self.0.context, &self.0.core);
        context.check()?;
        check_may_block()?;
        if context.subsystems.is_running_caller() {
            let message = "cannot drain the node from one of its handlers: the call would wait \
                           for itself; drain it from another thread";
            return Err(Error::new(Status::WouldDeadlock, message));
        }
        let deadline = Deadline::after(timeout);
        context.draining.store(true, SeqCst);
        context.subsystems.drain_changed();
        // Poll with `try_lock`. A blocking `lock` could deadlock, because a signal handler may call
        // `drain` on a thread that already holds the drain lock.
        let _guard = loop {
            match self.0.drain_lock.try_lock() {
                Ok(guard) => break guard,
                Err(TryLockError::Poisoned(poisoned)) => break poisoned.into_inner(),
                Err(TryLockError::WouldBlock) if deadline.remaining().is_zero() => {
                    let message = "cannot drain the node: another drain is in progress";
                    return Err(Error::new(Status::Timeout, message));
                }
                Err(TryLockError::WouldBlock) => {
                    interrupt::sleep(deadline.remaining().min(LOCK_POLL_INTERVAL))?
                }
            }
        };
        let mut remaining = core.gates.drain_all(context, &deadline);
        remaining.extend(context.subsystems.drain_all(&deadline));
        if let Err(error) = self.resign_raft_leadership() {
            remaining.push(format!("Raft leadership: {}", error.message()));
        }
        let grants = core.session_list().into_iter().flat_map(|session| session.grants.list());
        let locks = grants.filter(|(key, _)| !key.is_reserved()).count();
        Ok(DrainReport { remaining, locks })
    }

    /// Reverses [`Node::drain`]. The node runs jobs again, gates resume their campaigns, and gates
    /// that are still draining admit writes again as long as their leases are valid. If a drained
    /// gate gets its lease from a controller's heartbeats, the gate reopens only for a higher
    /// epoch.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn undrain(&self) -> Result<()> {
        self.0.context.check()?;
        self.0.context.draining.store(false, SeqCst);
        self.0.core.gates.cancel_drains();
        self.0.context.wake.raise();
        self.0.context.subsystems.drain_changed();
        Ok(())
    }

    fn resign_raft_leadership(&self) -> Result<()> {
        let Some(ClusterEngine::Member(engine)) = self.0.context.engine.as_cluster() else {
            return Ok(());
        };
        let status = engine.status();
        let voters = status.members.iter().filter(|member| member.voter).count();
        if !status.is_leader || voters == 1 {
            return Ok(());
        }
        let result = Arc::new(OnceLock::new());
        let (node, outcome) = (self.clone(), result.clone());
        let context = &self.0.context;
        context.workers.submit(Box::new(move || _ = outcome.set(node.transfer_leader(None))))?;
        // The transfer has a timeout of its own.
        context.wait_for_cluster(&Deadline::after(Duration::MAX), || result.get().is_some());
        interrupt::check()?;
        let no_quorum = || Err(Error::new(Status::Unavailable, "the cluster has no quorum"));
        result.get().cloned().unwrap_or_else(no_quorum)
    }
}
