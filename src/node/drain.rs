//! Drain of a node: others take over what it does, while its process lives on.

use std::sync::TryLockError;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Node;
use super::delivery::check_may_block;
use super::wake::Deadline;
use crate::base::{Error, Result, Status, interrupt};
use crate::engine::ClusterEngine;

/// Longest pause before a drain looks whether the one before it has ended.
const TURN: Duration = Duration::from_millis(10);

/// Result of [`Node::drain`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    /// Gates with writes in flight or an office, and the leadership of the cluster, if the node
    /// could not hand them over. A sentence each; empty when the drain is complete.
    pub left: Vec<String>,
    /// Locks that the node's sessions hold. Only the host can give them back.
    pub locks: usize,
}

impl Node {
    /// Hands over what other nodes can take over. Each gate closes to new writes, waits for those
    /// in flight, and gives its office back, so that a successor has no lease to wait out. Then the
    /// leadership of the cluster goes to another member. Until [`Node::undrain`] no gate campaigns
    /// for an office. Drains of two callers come one after the other.
    ///
    /// `timeout` is for the writes in flight. A call after an incomplete drain goes on with it.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback, [`Status::Timeout`] while another drain is under
    /// way, and the errors common to all calls.
    pub fn drain(&self, timeout: Duration) -> Result<DrainReport> {
        let (context, core) = (&self.0.context, &self.0.core);
        context.check()?;
        check_may_block()?;
        let deadline = Deadline::after(timeout);
        context.draining.store(true, SeqCst);
        // Not by `lock`: a signal handler may drain a node whose drain it has interrupted.
        let _turn = loop {
            match self.0.drains.try_lock() {
                Ok(turn) => break turn,
                Err(TryLockError::Poisoned(poisoned)) => break poisoned.into_inner(),
                Err(TryLockError::WouldBlock) if deadline.left().is_zero() => {
                    let text = "another drain of this node is under way";
                    return Err(Error::new(Status::Timeout, text));
                }
                Err(TryLockError::WouldBlock) => interrupt::sleep(deadline.left().min(TURN))?,
            }
        };
        let mut left = core.gates.drain_all(context, &deadline);
        if let Err(error) = self.leave_leadership() {
            left.push(format!("the leadership of the cluster: {}", error.message()));
        }
        let locks = core.session_list().iter().map(|session| session.grants.len()).sum();
        Ok(DrainReport { left, locks })
    }

    /// Ends the drain: gates campaign again, and those that still waited for writes let new ones in
    /// while their leases hold. A gate that heartbeats have opened needs a higher epoch than before.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn undrain(&self) -> Result<()> {
        self.0.context.check()?;
        self.0.context.draining.store(false, SeqCst);
        self.0.core.gates.cancel_drains();
        self.0.context.wake.raise();
        Ok(())
    }

    fn leave_leadership(&self) -> Result<()> {
        let Some(ClusterEngine::Member(engine)) = self.0.context.engine.as_cluster() else {
            return Ok(());
        };
        let status = engine.status();
        let voters = status.members.iter().filter(|member| member.voter).count();
        if status.leads && voters > 1 { self.transfer_leader(None) } else { Ok(()) }
    }
}
