//! Drains all gates of a node before shutdown, passing each lease to the next candidate.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::handover::FINAL_RECORD_NEEDED;
use super::state::GateState;
use super::{Gate, GateRegistry};
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, Status, Token, interrupt, thread};
use crate::gate::{GatePhase, planned_drain_timeout, planned_grace_timeout};
use crate::node::context::NodeContext;
use crate::node::wake::Deadline;

/// Interval between the attempts to drain a gate that has a long write.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Upper bound of the drain limit. A plain gate has no `switchover_timeout`, so this is its default.
const DRAIN_LIMIT_MAX: Duration = Duration::from_secs(5);

impl GateRegistry {
    fn unmanaged(&self) -> impl Iterator<Item = Arc<GateState>> {
        self.iter().filter(|gate| !gate.is_managed.load(SeqCst))
    }

    /// Drains the gates in turn and releases their leases. Skips the gates of replica groups. Each
    /// attempt is short, so one long write cannot hold up every lease. Returns a message for each
    /// gate that still has in-flight writes or a lease.
    ///
    /// The caller has set `NodeContext::draining`, so no gate starts a campaign meanwhile.
    pub(in crate::node) fn drain_all(
        self: &Arc<Self>,
        context: &Arc<NodeContext>,
        deadline: &Deadline,
    ) -> Vec<String> {
        let started_at = *lock(&self.drain_started_at).get_or_insert_with(thread::now);
        let gate = |state| Gate { context: context.clone(), registry: self.clone(), state };
        let mut gates: Vec<_> = self.unmanaged().map(gate).collect();
        gates.iter().for_each(|gate| gate.state.cancel_lease_request());
        let mut failed = Vec::new();
        loop {
            let mut waiting = Vec::new();
            for (index, gate) in gates.iter().enumerate() {
                let share =
                    deadline.remaining() / u32::try_from(gates.len() - index).unwrap_or(u32::MAX);
                let limit = planned_drain_timeout(thread::now() - started_at, DRAIN_LIMIT_MAX);
                // A shorter attempt could never fit both the grace period and the drain.
                let share =
                    share.max(planned_grace_timeout(limit) + limit).min(deadline.remaining());
                let Err(error) = gate.drain_and_release(limit, share) else { continue };
                let message = format!("gate {}: {}", gate.name(), error.message());
                if error.status() == Status::Timeout {
                    waiting.push((gate.clone(), message));
                } else {
                    failed.push(message);
                }
            }
            if waiting.is_empty()
                || interrupt::sleep(deadline.remaining().min(RETRY_DELAY)).is_err()
                || deadline.remaining().is_zero()
                || !context.draining.load(SeqCst)
            {
                failed.extend(waiting.into_iter().map(|(_, message)| message));
                return failed;
            }
            gates = waiting.into_iter().map(|(gate, _)| gate).collect();
        }
    }

    /// Returns whether a long write has kept a gate open despite the node's drain.
    pub(in crate::node) fn is_awaiting_writes(&self) -> bool {
        let is_open = |gate: &GateState| gate.status().phase == GatePhase::Open;
        self.unmanaged().any(|gate| gate.has_delayed_drain.load(SeqCst) && is_open(&gate))
    }

    /// Cancels the drains that [`GateRegistry::drain_all`] left unfinished. Those gates admit
    /// writes again as long as their leases are valid.
    pub(in crate::node) fn cancel_drains(&self) {
        *lock(&self.drain_started_at) = None;
        for gate in self.unmanaged() {
            gate.has_delayed_drain.store(false, SeqCst);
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
    fn drain_and_release(&self, limit: Duration, timeout: Duration) -> Result<()> {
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
        let grant = match self.status().phase {
            GatePhase::Open => self.drain_between_long_writes(limit, timeout)?,
            _ => self.drain_for_grant(timeout)?,
        };
        grant.map_or(Ok(()), |(key, token)| self.state.session.release(key.as_bytes(), token))
    }

    fn drain_for_grant(&self, timeout: Duration) -> Result<Option<(Key, Token)>> {
        self.drain_then(timeout, |campaign| campaign.as_mut()?.take_grant(0))
    }

    /// Drains an open gate for at most `limit`, and only after a grace period has shown that this
    /// is likely to succeed. After a timeout, the gate is open.
    fn drain_between_long_writes(
        &self,
        limit: Duration,
        timeout: Duration,
    ) -> Result<Option<(Key, Token)>> {
        let deadline = Deadline::after(timeout);
        let times = self.write_times(std::iter::empty());
        let long_write = || {
            self.state.has_delayed_drain.store(true, SeqCst);
            Error::new(Status::Timeout, "waiting for a long write")
        };
        let grace_timeout = if times.oldest < limit {
            planned_grace_timeout(limit).min(timeout)
        } else {
            Duration::ZERO
        };
        match self.grace(grace_timeout) {
            Ok(()) => {}
            Err(error) if error.status() == Status::Timeout => return Err(long_write()),
            // The gate's mode has no grace period.
            Err(_) => return self.drain_for_grant(deadline.remaining()),
        }
        if !self.context.draining.load(SeqCst) {
            return Err(Error::new(Status::Cancelled, "the drain was undone"));
        }
        match self.drain_for_grant(limit.min(deadline.remaining())) {
            Err(error) if error.status() == Status::Timeout => {
                self.cancel_drain()?;
                Err(long_write())
            }
            result => result,
        }
    }
}
