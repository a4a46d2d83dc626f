//! The gates of replica groups. Such a gate does not open automatically when its campaign wins the
//! lease.
//!
//! The component that owns the gate is notified of each grant. When the component is ready to
//! serve, it *activates* the lease, which opens the gate. Alternatively, the component withdraws
//! from the campaign.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::campaign::{ElectedCallback, OnGrant, PromisedLease};
use super::state::GateState;
use super::{Gate, GateRegistry};
use crate::base::{Config, Error, Key, Moment, Result, Status, Token};
use crate::gate::GatePhase;
use crate::gate::WriteTimes;
use crate::node::session::Session;
use crate::node::wake::Deadline;

/// The name of a group's gate is this prefix, followed by the group's name.
const GROUP_GATE_PREFIX: &str = "g/";

/// Returns the name of a group's gate.
pub(crate) fn gate_of_group(group: &str) -> String {
    format!("{GROUP_GATE_PREFIX}{group}")
}

/// Returns the group to which a gate belongs. Operators know such a gate by the group's name.
pub(crate) fn group_of_gate(gate: &str) -> Option<&str> {
    gate.strip_prefix(GROUP_GATE_PREFIX)
}

impl Gate {
    /// Creates the gate of a replica group. The gate starts closed. It ignores the node's unsafe
    /// gate settings, because an election assumes that only the primary has acknowledged writes.
    ///
    /// # Errors
    /// See [`crate::node::Node::gate`].
    pub(crate) fn open_for_group(
        registry: &Arc<GateRegistry>,
        session: &Session,
        group: &str,
    ) -> Result<Gate> {
        let mut safe = Config::new();
        safe.set("gate.mode", "block-write")?;
        safe.set("gate.start_open", "false")?;
        let gate = Gate::open(registry, session, &gate_of_group(group), &safe)?;
        gate.state.is_managed.store(true, SeqCst);
        gate.cell().mark_as_group();
        Ok(gate)
    }

    /// Like [`Gate::hold_as`], but accepts lock names that are reserved for the library, and leaves
    /// the gate closed when the lock is granted. `on_elected` receives each grant, on any thread,
    /// with no gate mutex held. If the lease is lost, the gate closes and campaigns again.
    ///
    /// # Errors
    /// See [`Gate::hold_as`].
    pub(crate) fn campaign_for_group(
        &self,
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_elected: ElectedCallback,
    ) -> Result<()> {
        self.start_campaign(key, ttl, metadata, OnGrant::Notify(on_elected))
    }

    /// Activates the lease granted under `token`: persists the epoch, then opens the gate.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if the lease is lost; [`Status::Fenced`] if a higher epoch has been
    /// seen; a storage error if the epoch cannot be persisted. An error does not release the lease.
    pub(in crate::node) fn activate_lease(&self, token: Token) -> Result<()> {
        self.context.check()?;
        if self.status().phase == GatePhase::Draining {
            // The previous lease was lost in the middle of a switchover, which left the gate
            // draining. Cancel that drain so that the gate can open.
            self.cancel_drain()?;
        }
        self.state.activate(token, token)
    }

    /// Continues `epoch` under a later grant of the lock. A gate that is draining stays closed.
    ///
    /// # Errors
    /// As [`Gate::activate_lease`].
    pub(crate) fn resume_lease(&self, token: Token, epoch: Token) -> Result<()> {
        if !self.step(|publisher, _, _| Ok(publisher.is_stored(epoch.0)))? {
            GateState::store_epochs(&self.context, [(&*self.state, epoch.0)])?;
        }
        self.state.activate(token, epoch)
    }

    /// Keeps the gate open in `epoch` for `ttl` after `sent`, with the margins of any other lease.
    /// All other replicas must have answered a request for a promise that was sent no earlier.
    ///
    /// # Errors
    /// As [`Gate::activate_lease`].
    pub(crate) fn extend_on_promises(
        &self,
        epoch: Token,
        ttl: Duration,
        sent: Moment,
    ) -> Result<()> {
        self.context.check()?;
        self.state.extend_on_promises(PromisedLease { epoch, ttl_ns: ttl.as_nanos() as u64, sent })
    }

    /// Stops admitting writes, without blocking. [`Gate::cancel_drain`] admits writes again.
    ///
    /// # Errors
    /// The common errors listed at `Node`.
    pub(crate) fn begin_drain(&self) -> Result<()> {
        self.step(|publisher, now, events| publisher.begin_drain(now, events))
    }

    /// Waits for the writes in flight after [`Gate::begin_drain`]. Unlike [`Gate::drain`], this
    /// method keeps the lease usable, so the drain can still be cancelled.
    ///
    /// # Errors
    /// [`Status::Timeout`] if writes are still in flight.
    pub(crate) fn wait_idle(&self, timeout: Duration) -> Result<()> {
        let deadline = Deadline::after(timeout);
        let is_over = || deadline.remaining().is_zero() || self.state.is_closed();
        if self.state.cell.wait_idle(is_over) {
            Ok(())
        } else {
            Err(Error::new(Status::Timeout, "writes are still in flight"))
        }
    }

    /// Completes a drain after [`Gate::wait_idle`], and releases the lease without waiting for the
    /// response. The gate continues to campaign.
    ///
    /// # Errors
    /// See [`Gate::drain`].
    pub(crate) fn release_drained(&self) -> Result<()> {
        let grant = self.drain_then(Duration::ZERO, |campaign| campaign.as_mut()?.take_grant(0))?;
        if let Some((key, token)) = grant {
            self.state.session.release_later(key.as_bytes(), token);
        }
        self.context.wake.raise();
        Ok(())
    }

    /// Closes the gate and stops its campaign. The lease is released when the last in-flight write
    /// finishes or the lease expires. A new campaign can start immediately.
    pub(crate) fn withdraw(&self) {
        if self.context.check().is_ok() {
            self.registry.withdraw(&self.state);
        }
    }

    /// Like [`Gate::withdraw`], but releases the lease although writes are in flight. That is safe
    /// only for a deposed primary: those writes reach only its own log, and end as uncertain.
    pub(crate) fn abandon(&self) {
        if self.context.check().is_ok() {
            self.state.withdraw();
            self.state.abandon_writes();
            self.registry.release_when_idle(&self.state);
        }
    }

    /// See [`super::grace::GracePeriods::write_times`].
    pub(crate) fn write_times(&self, excused: impl Iterator<Item = u32>) -> WriteTimes {
        let now = Duration::from_nanos(self.context.clock.monotonic_ns());
        self.state.grace.write_times(self.state.cell, now, excused)
    }

    /// See [`super::grace::GracePeriods::second_oldest`].
    pub(crate) fn second_oldest_permit(&self, limit: Duration) -> Duration {
        let now = Duration::from_nanos(self.context.clock.monotonic_ns());
        self.state.grace.second_oldest(self.state.cell, limit, now)
    }

    /// Runs a callback of the host now or, with `delivery = fd`, in the host's next `dispatch`.
    pub(crate) fn deliver(&self, callback: impl FnOnce() + Send + 'static) {
        if self.context.delivery.is_polled() {
            self.context.delivery.complete(Box::new(callback));
        } else {
            callback();
        }
    }

    /// Returns the token of the gate's lease, whether or not the lease has been activated.
    pub(crate) fn lease_token(&self) -> Option<Token> {
        self.state.lease_token()
    }
}

impl GateRegistry {
    /// Batch form of [`Gate::activate_lease`] for gates of one node: persists all epochs in one
    /// commit. The results are in the order of `leases`.
    pub(crate) fn activate_leases(leases: &[(Gate, Token)]) -> Vec<Result<()>> {
        let held = leases.iter().filter(|(gate, token)| gate.lease_token() == Some(*token));
        let stored = leases.first().map_or(Ok(()), |(gate, _)| {
            gate.context.check()?;
            GateState::store_epochs(
                &gate.context,
                held.map(|(gate, token)| (&*gate.state, token.0)),
            )
        });
        let activate = |(gate, token): &(Gate, Token)| {
            stored.clone()?;
            gate.activate_lease(*token)
        };
        leases.iter().map(activate).collect()
    }
}
