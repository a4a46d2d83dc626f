//! Drains all gates of a node before shutdown, passing each lease to the next candidate.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::handover::FINAL_RECORD_NEEDED;
use super::state::GateState;
use super::{Gate, GateRegistry};
use crate::base::{Error, Result, Status};
use crate::gate::GatePhase;
use crate::node::context::NodeContext;
use crate::node::wake::Deadline;

impl GateRegistry {
    fn unmanaged(&self) -> impl Iterator<Item = Arc<GateState>> {
        self.iter().filter(|gate| !gate.is_managed.load(SeqCst))
    }

    /// Drains the gates sequentially and releases their leases. Skips the gates of replica groups.
    /// Each gate gets an equal part of the remaining time, so one slow write cannot hold up every
    /// lease. Returns a message for each gate that still has in-flight writes or a lease.
    ///
    /// The caller has set `NodeContext::draining`, so no gate starts a campaign meanwhile.
    pub(in crate::node) fn drain_all(
        self: &Arc<Self>,
        context: &Arc<NodeContext>,
        deadline: &Deadline,
    ) -> Vec<String> {
        let gates: Vec<_> = self.unmanaged().collect();
        gates.iter().for_each(|gate| gate.cancel_lease_request());
        let mut unfinished = Vec::new();
        for (index, state) in gates.iter().enumerate() {
            let gate =
                Gate { context: context.clone(), registry: self.clone(), state: state.clone() };
            let budget =
                deadline.remaining() / u32::try_from(gates.len() - index).unwrap_or(u32::MAX);
            if let Err(error) = gate.drain_and_release(budget) {
                unfinished.push(format!("gate {}: {}", gate.name(), error.message()));
            }
        }
        unfinished
    }

    /// Cancels the drains that [`GateRegistry::drain_all`] left unfinished. Those gates admit
    /// writes again as long as their leases are valid.
    pub(in crate::node) fn cancel_drains(&self) {
        for gate in self.unmanaged() {
            if gate.status().phase == GatePhase::Draining
                && let Err(error) =
                    gate.step(|publisher, now, events| publisher.cancel_drain(now, events))
            {
                tracing::debug!(gate = gate.name(), %error, "cannot cancel the drain");
            }
        }
    }
}

impl Gate {
    /// Drains the gate and releases its lease. Unlike [`Gate::resign`], this keeps the campaign, so
    /// the gate requests the lease again once the node stops draining. A closed gate without a
    /// lease needs no drain.
    fn drain_and_release(&self, timeout: Duration) -> Result<()> {
        if self.needs_final_record() {
            return Err(Error::new(Status::Unsupported, FINAL_RECORD_NEEDED));
        }
        if self.status().phase == GatePhase::Closed && self.lease_token().is_none() {
            self.state.release_idle_leases();
            if self.state.has_pending_releases() {
                let message = "writes admitted before the gate was reset are still in flight";
                return Err(Error::new(Status::Timeout, message));
            }
            return Ok(());
        }
        let grant = self.drain_then(timeout, |campaign| campaign.as_mut()?.take_grant(0))?;
        grant.map_or(Ok(()), |(key, token)| self.state.session.release(key.as_bytes(), token))
    }
}
