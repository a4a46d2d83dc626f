//! Campaigns that do not open the gate automatically. A *campaign* is a gate's standing request for
//! its lease (see `campaign`).
//!
//! The component that owns the gate is notified of each grant. It either *activates* the lease,
//! which opens the gate, once it is ready to serve, or *declines* the lease, which releases it.

use std::time::Duration;

use super::campaign::ElectedCallback;
use super::state::GateState;
use super::{Gate, GateRegistry};
use crate::base::{Key, Result, Token};
impl Gate {
    /// Like [`Gate::hold_as`], but accepts reserved names and leaves the gate closed when the lock
    /// is granted. `on_elected` receives each grant, on any thread, with no gate mutex held. If the
    /// lease is lost, the gate closes and campaigns again.
    ///
    /// # Errors
    /// See [`Gate::hold_as`].
    pub(in crate::node) fn campaign(
        &self,
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_elected: ElectedCallback,
    ) -> Result<()> {
        self.start_campaign(key, ttl, metadata, Some(on_elected))
    }

    /// Activates the lease granted under `token`: persists the epoch, then opens the gate.
    ///
    /// # Errors
    /// [`crate::base::Status::NotHolder`] if the lease is lost; [`crate::base::Status::Denied`]
    /// during a drain; [`crate::base::Status::Fenced`] if a higher epoch has been seen; a storage
    /// error if the epoch cannot be persisted. An error does not release the lease.
    pub(in crate::node) fn activate_lease(&self, token: Token) -> Result<()> {
        self.context.check()?;
        self.state.activate(token)
    }

    /// Releases a lease that was never activated, and campaigns again after `backoff`. Does nothing
    /// if the lease is already lost.
    pub(in crate::node) fn decline_lease(&self, token: Token, backoff: Duration) {
        if self.context.check().is_ok() {
            self.state.decline(token, backoff);
        }
    }

    /// Closes the gate and stops its campaign. The lease is released when the last in-flight write
    /// finishes or the lease expires. A new campaign can start immediately.
    pub(in crate::node) fn withdraw(&self) {
        if self.context.check().is_ok() {
            self.registry.withdraw(&self.state);
        }
    }

    /// Like [`Gate::resign_to`], but the gate remains a candidate for the lease.
    ///
    /// # Errors
    /// See [`Gate::resign_to`].
    pub(in crate::node) fn transfer_lease_to(&self, to: &str, timeout: Duration) -> Result<()> {
        self.timed_transfer_to(to, timeout).map(drop)
    }

    /// Like [`Gate::transfer_lease_to`], but returns the write downtime: the time from the start of
    /// the drain until the successor held the lease.
    ///
    /// # Errors
    /// See [`Gate::resign_to`].
    pub(super) fn timed_transfer_to(&self, to: &str, timeout: Duration) -> Result<Duration> {
        self.check_successor(to)?;
        let started = self.context.now();
        let grant = self.drain_then(timeout, |campaign| campaign.as_mut()?.take_grant(0))?;
        let transferred = self.transfer_lease(grant, to);
        let downtime_ns = started.elapsed_ns(self.context.now());
        self.context.wake.raise();
        transferred.map(|()| Duration::from_nanos(downtime_ns))
    }

    /// Returns the token of the gate's lease, whether or not the lease has been activated.
    pub(in crate::node) fn lease_token(&self) -> Option<Token> {
        self.state.lease_token()
    }
}

impl GateRegistry {
    /// Batch form of [`Gate::activate_lease`] for gates of one node: persists all epochs in one
    /// commit. The results are in the order of `leases`.
    pub(in crate::node) fn activate_leases(leases: &[(Gate, Token)]) -> Vec<Result<()>> {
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
