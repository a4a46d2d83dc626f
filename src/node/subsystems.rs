//! Subsystems that work on a node under one of its sessions, such as orchestrators. The node tells
//! them of changes in the ledger, and closes them before its sessions.

use std::any::Any;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::wake::Deadline;
use crate::base::histogram::DurationSummary;
use crate::base::sync::lock;
use crate::base::{NodeId, Result, SessionId};

/// Listener for changes of schedules and runs, called with the session of
/// [`crate::ledger::Event::Wake`]. Must not block. Returns false once it is no longer needed.
pub(super) type ScheduleChangeListener = Box<dyn Fn(SessionId) -> bool + Send>;

/// Subsystem that works on a node until it or the node is closed.
pub(super) trait NodeSubsystem: Any + Send + Sync {
    /// Closes the subsystem. Waits for at most `timeout` until its work has ended.
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()>;

    /// Returns the times from ticks to the starts of their runs here; `None` if the subsystem runs
    /// nothing.
    fn start_lags(&self) -> Option<DurationSummary> {
        None
    }
}

/// Subsystems of one node.
#[derive(Default)]
pub(super) struct SubsystemRegistry {
    /// Open subsystems. Some may have been dropped.
    open: Mutex<Vec<Weak<dyn NodeSubsystem>>>,
    listeners: Mutex<Vec<ScheduleChangeListener>>,
}

impl SubsystemRegistry {
    /// Adds a subsystem that is to be closed before the node.
    pub(super) fn add(&self, subsystem: Weak<dyn NodeSubsystem>) {
        let mut open = lock(&self.open);
        open.retain(|owner| owner.strong_count() > 0);
        open.push(subsystem);
    }

    /// Returns whether a subsystem works on the node.
    pub(super) fn are_open(&self) -> bool {
        lock(&self.open).iter().any(|subsystem| subsystem.strong_count() > 0)
    }

    /// Closes the subsystems of `node` within `timeout`.
    pub(super) fn close_all(&self, node: &NodeId, timeout: Duration) {
        let open = std::mem::take(&mut *lock(&self.open));
        let deadline = Deadline::after(timeout);
        for subsystem in open.iter().filter_map(Weak::upgrade) {
            if let Err(error) = subsystem.close(deadline.left()) {
                tracing::warn!(%node, %error, "closing the orchestrator of a node that is closed");
            }
        }
    }

    /// Returns the first answer to [`NodeSubsystem::start_lags`].
    pub(super) fn start_lags(&self) -> Option<DurationSummary> {
        let open = lock(&self.open).clone();
        open.iter().filter_map(Weak::upgrade).find_map(|subsystem| subsystem.start_lags())
    }

    /// Returns the open subsystems of type `T`.
    pub(super) fn of_type<T: NodeSubsystem>(&self) -> impl Iterator<Item = Arc<T>> + use<T> {
        let open = lock(&self.open).clone();
        open.into_iter().filter_map(|subsystem| {
            let subsystem: Arc<dyn NodeSubsystem> = subsystem.upgrade()?;
            (subsystem as Arc<dyn Any + Send + Sync>).downcast().ok()
        })
    }

    pub(super) fn listen(&self, listener: ScheduleChangeListener) {
        lock(&self.listeners).push(listener);
    }

    /// Tells the listeners that the runs of `session` have changed, or for 0 that the node that
    /// gives out work has to look at a change.
    pub(super) fn schedules_changed(&self, session: SessionId) {
        lock(&self.listeners).retain(|listener| listener(session));
    }
}
