//! Subsystems, such as orchestrators, that run under one of a node's sessions. The node drains
//! the subsystems, and closes them before the sessions.

use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;

use super::wake::Deadline;
use crate::base::histogram::DurationSummary;
use crate::base::sync::lock;
use crate::base::{NodeId, Result, Status};
use crate::ledger::catalog::CatalogStep;

/// Upper bound on the time to close the replicas. A stuck callback must not keep the node open.
const REPLICAS_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of a close's timeout that jobs must leave for the writes in flight and the sessions.
pub const SESSIONS_RESERVE: Duration = Duration::from_secs(5);
/// The same if there are replicas too, which get four fifths of it.
pub const REPLICAS_RESERVE: Duration = Duration::from_secs(40);

/// Receives the result of a host's check of a catalog change.
pub(crate) type CheckReceiver = mpsc::Receiver<Result<()>>;

/// A subsystem that runs until the subsystem or its node is closed.
pub(crate) trait NodeSubsystem: Send + Sync {
    /// Closes the subsystem, waiting up to `timeout` for its work to finish.
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()>;

    /// Returns whether an incomplete close can lose the host's writes.
    fn stores_replicas(&self) -> bool {
        false
    }

    /// Returns whether the subsystem serves its clients even if the cluster has no quorum.
    fn serves_without_quorum(&self) -> bool {
        false
    }

    /// Returns whether the handover of a primary role is waiting for a long write.
    fn is_awaiting_writes(&self) -> bool {
        false
    }

    /// Returns why the subsystem cannot serve the host's clients.
    #[cfg(feature = "cluster")]
    fn not_ready(&self) -> Option<super::NotReady> {
        None
    }

    /// Returns whether the current thread does work that a drain of the subsystem would wait for.
    fn is_running_caller(&self) -> bool {
        false
    }

    /// Called when the node begins to drain, and when that is undone. Must not block.
    fn drain_changed(&self) {}

    /// Waits until the subsystem has transferred its responsibilities to other nodes. The transfer
    /// happens while the node is draining. Returns a message for each responsibility that remains.
    fn drain(&self, _deadline: &Deadline) -> Vec<String> {
        Vec::new()
    }

    /// Returns a histogram of how long after their scheduled times the runs on this node have
    /// started. Returns `None` if the subsystem executes no runs.
    fn start_lags(&self) -> Option<DurationSummary> {
        None
    }

    /// Starts the host's check of a catalog change. Returns `None` if the subsystem has no host
    /// that checks changes.
    fn check_change(&self, _change: (u128, &[CatalogStep])) -> Option<Result<CheckReceiver>> {
        None
    }

    /// Returns the names of the objects whose checks have exceeded their time limit.
    fn hung_checks(&self) -> Vec<String> {
        Vec::new()
    }
}

#[derive(Default)]
pub(crate) struct SubsystemRegistry {
    /// Open subsystems. Some may have been dropped.
    open: Mutex<Vec<Weak<dyn NodeSubsystem>>>,
}

impl SubsystemRegistry {
    /// Registers a subsystem to be closed before the node.
    pub(crate) fn add(&self, subsystem: Weak<dyn NodeSubsystem>) {
        let mut open = lock(&self.open);
        open.retain(|entry| entry.strong_count() > 0);
        open.push(subsystem);
    }

    /// Returns whether any subsystem is open.
    pub(super) fn any_open(&self) -> bool {
        lock(&self.open).iter().any(|subsystem| subsystem.strong_count() > 0)
    }

    /// See [`super::Node::jobs_timeout`].
    pub(super) fn jobs_timeout(&self, timeout: Duration) -> Duration {
        let open = lock(&self.open).clone();
        let has_replicas = open.iter().filter_map(Weak::upgrade).any(|open| open.stores_replicas());
        let reserve = if has_replicas { REPLICAS_RESERVE } else { SESSIONS_RESERVE };
        timeout - reserve.min(timeout / 2)
    }

    /// Closes the subsystems of `node`, and leaves some of the time until `deadline` for its
    /// sessions. Those that store replicas come last, because the jobs of the others may still
    /// write.
    ///
    /// # Errors
    /// The error of a subsystem that stores replicas, or else the timeout of another.
    pub(super) fn close_all(&self, node: &NodeId, deadline: &Deadline) -> Result<()> {
        let jobs_deadline = Deadline::after(self.jobs_timeout(deadline.remaining()));
        let open = std::mem::take(&mut *lock(&self.open));
        let (replicas, others): (Vec<_>, Vec<_>) =
            open.iter().filter_map(Weak::upgrade).partition(|open| open.stores_replicas());
        let mut jobs = Ok(());
        for subsystem in others {
            if let Err(error) = subsystem.close(jobs_deadline.remaining()) {
                tracing::warn!(%node, %error, "cannot close a subsystem during node shutdown");
                if error.status() == Status::Timeout {
                    jobs = Err(error);
                }
            }
        }
        let mut result = Ok(());
        for subsystem in replicas {
            let timeout = (deadline.remaining() / 5 * 4).min(REPLICAS_TIMEOUT);
            result = result.and(subsystem.close(timeout));
        }
        result.and(jobs)
    }

    /// Returns whether [`NodeSubsystem::serves_without_quorum`] holds for any subsystem.
    pub(super) fn serve_without_quorum(&self) -> bool {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).any(|subsystem| subsystem.serves_without_quorum())
    }

    /// Returns whether [`NodeSubsystem::is_awaiting_writes`] holds for any subsystem.
    pub(super) fn is_awaiting_writes(&self) -> bool {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).any(|subsystem| subsystem.is_awaiting_writes())
    }

    /// Returns the first [`NodeSubsystem::not_ready`].
    #[cfg(feature = "cluster")]
    pub(super) fn not_ready(&self) -> Option<super::NotReady> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).find_map(|subsystem| subsystem.not_ready())
    }

    /// See [`NodeSubsystem::is_running_caller`].
    pub(super) fn is_running_caller(&self) -> bool {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).any(|subsystem| subsystem.is_running_caller())
    }

    /// Calls [`NodeSubsystem::drain`] on every subsystem.
    pub(super) fn drain_all(&self, deadline: &Deadline) -> Vec<String> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).flat_map(|open| open.drain(deadline)).collect()
    }

    /// Returns the [`NodeSubsystem::start_lags`] of the first subsystem that reports them.
    pub(super) fn start_lags(&self) -> Option<DurationSummary> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).find_map(|subsystem| subsystem.start_lags())
    }

    /// Calls [`NodeSubsystem::check_change`] until a subsystem starts the check.
    pub(super) fn check_change(
        &self,
        change: (u128, &[CatalogStep]),
    ) -> Option<Result<CheckReceiver>> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).find_map(|subsystem| subsystem.check_change(change))
    }

    /// Returns the [`NodeSubsystem::hung_checks`] of all subsystems.
    pub(super) fn hung_checks(&self) -> Vec<String> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).flat_map(|open| open.hung_checks()).collect()
    }

    /// Calls [`NodeSubsystem::drain_changed`] on every subsystem.
    pub(super) fn drain_changed(&self) {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).for_each(|subsystem| subsystem.drain_changed());
    }
}
