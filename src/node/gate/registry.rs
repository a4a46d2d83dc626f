//! Registry of a node's gates, indexed by name and by lease token.
//!
//! A gate stays registered until `Gate::close` shuts it down, whether or not the gate is admitting
//! writes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Instant;

use super::epoch_writer::EpochWriter;
use super::state::GateState;
use super::watchdog::WatchdogDevices;
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::gate::DenialReason;

/// All gates of a node. They share the node's default session.
pub(crate) struct GateRegistry {
    /// Registered gates in name order. A change copies the list if a pass over it is in progress.
    open: RwLock<Arc<Vec<Arc<GateState>>>>,
    pub(super) leases: Arc<GateLeaseIndex>,
    pub(super) epoch_writer: Arc<EpochWriter>,
    pub(super) watchdogs: WatchdogDevices,
    /// Gates that must wait for in-flight writes before releasing their leases. Includes gates that
    /// have been shut down.
    releasing: Mutex<Vec<Arc<GateState>>>,
    /// When the node's drain began, unless it has been undone.
    pub(super) drain_started_at: Mutex<Option<Instant>>,
    /// Set if the machine was restored or cloned since the data directory was last open. Another
    /// copy of the machine may be using the epochs stored in that directory.
    pub(super) restored: bool,
}

impl GateRegistry {
    pub(in crate::node) fn new(restored: bool) -> GateRegistry {
        GateRegistry {
            open: RwLock::default(),
            leases: Arc::default(),
            epoch_writer: Arc::default(),
            watchdogs: WatchdogDevices::default(),
            releasing: Mutex::default(),
            drain_started_at: Mutex::default(),
            restored,
        }
    }

    /// Registers a gate.
    ///
    /// # Errors
    /// [`Status::Exists`] if a gate with this name is already registered.
    pub(super) fn add(&self, gate: &Arc<GateState>) -> Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let Err(index) = search(&open, gate.name()) else {
            return Err(Error::new(
                Status::Exists,
                format!(
                    "cannot create gate {}: this node already has a gate with this name; call \
                     close() on that gate first",
                    gate.name()
                ),
            ));
        };
        Arc::make_mut(&mut open).insert(index, gate.clone());
        Ok(())
    }

    /// Iterates over the gates that are registered now, in name order. The registry is not locked
    /// meanwhile, so gates can be added and removed during the iteration.
    pub(in crate::node) fn iter(&self) -> impl Iterator<Item = Arc<GateState>> + use<> {
        let gates = self.open.read().unwrap_or_else(PoisonError::into_inner).clone();
        (0..gates.len()).map(move |index| gates[index].clone())
    }

    pub(in crate::node) fn by_name(&self, name: &str) -> Option<Arc<GateState>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        Some(open[search(&open, name).ok()?].clone())
    }

    /// Shuts down a gate. Its lease is released after its last write finishes.
    pub(super) fn close(&self, gate: &Arc<GateState>) {
        // Shut the gate down before removing it. Otherwise a concurrent node shutdown could miss
        // this gate and close the session while the gate still admits writes.
        gate.close();
        self.release_when_idle(gate);
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        // If the gate was already shut down, the name may already belong to a newer gate.
        if let Ok(index) = search(&open, gate.name())
            && Arc::ptr_eq(&open[index], gate)
        {
            Arc::make_mut(&mut open).remove(index);
        }
    }

    /// Shuts down all gates, which also stops their campaigns.
    pub(in crate::node) fn close_all(&self) {
        self.iter().for_each(|gate| self.close(&gate));
    }

    /// Stops a gate's campaign. The gate's lease is released after the last write finishes.
    pub(super) fn withdraw(&self, gate: &Arc<GateState>) {
        gate.withdraw();
        self.release_when_idle(gate);
    }

    /// Releases the leases that a gate has given up, once its last write has finished.
    pub(super) fn release_when_idle(&self, gate: &Arc<GateState>) {
        gate.release_idle_leases();
        if gate.has_pending_releases() {
            lock(&self.releasing).push(gate.clone());
            gate.context.wake.raise();
        }
    }

    /// Releases the leases of the gates in `releasing` whose writes have finished. Returns true if
    /// no lease is still waiting to be released.
    pub(in crate::node) fn release_idle_leases(&self) -> bool {
        // Do not hold the mutex while releasing: the next holder may be in this process and shut
        // down a gate from its callback.
        let gates = lock(&self.releasing).clone();
        gates.iter().for_each(|gate| gate.release_idle_leases());
        let mut releasing = lock(&self.releasing);
        releasing.retain(|gate| gate.has_pending_releases());
        releasing.is_empty()
    }

    /// Returns whether the gates belong to this session.
    pub(super) fn belong_to(&self, session: SessionId) -> bool {
        self.iter().next().is_some_and(|gate| gate.belongs_to(session))
    }

    /// Invalidates the leases of all gates. Does nothing if `session` is given and does not own the
    /// gates.
    pub(in crate::node) fn invalidate_leases(
        &self,
        reason: DenialReason,
        session: Option<SessionId>,
    ) {
        if session.is_none_or(|id| self.belong_to(id)) {
            self.iter().for_each(|gate| gate.invalidate_lease(reason));
        }
    }

    /// See [`GateState::clock_has_stepped`].
    pub(in crate::node) fn clock_has_stepped(&self, session: SessionId) {
        if self.belong_to(session) {
            self.iter().for_each(|gate| gate.clock_has_stepped());
        }
    }

    /// Returns whether any gate of this session has timed out waiting for the host's watchdog ping.
    pub(in crate::node) fn is_watchdog_expired(&self, session: SessionId) -> bool {
        self.belong_to(session) && self.iter().any(|gate| gate.is_watchdog_expired())
    }

    /// Extends the gates' deadlines after an acknowledged renewal of their session.
    pub(in crate::node) fn session_renewed(&self, session: SessionId) {
        if self.belong_to(session) {
            self.iter().for_each(|gate| gate.session_renewed(session));
        }
    }

    /// Extends the deadline of the gate, if any, whose lease is the grant `token`, which was just
    /// renewed.
    pub(in crate::node) fn lease_renewed(&self, token: Token) {
        if let Some(gate) = self.leases.gate_of(token) {
            gate.lease_renewed(token);
        }
    }

    /// Returns whether the grant is the lease of a gate.
    pub(in crate::node) fn is_lease(&self, token: Token) -> bool {
        self.leases.gate_of(token).is_some()
    }

    /// Stops admitting writes at the gate that holds this lease, and releases the lease once no
    /// write is in flight. The gate stays registered and campaigns again.
    pub(in crate::node) fn close_and_release(&self, token: Token) {
        if let Some(gate) = self.leases.gate_of(token) {
            gate.close_revoked(token);
            self.release_when_idle(&gate);
        }
    }

    /// Stops admitting writes at the gate, if any, whose lease was the grant `token`, which was
    /// just lost.
    pub(in crate::node) fn lease_lost(&self, token: Token) {
        if let Some(gate) = self.leases.gate_of(token) {
            gate.handle_lease_loss(token);
        }
    }
}

fn search(gates: &[Arc<GateState>], name: &str) -> std::result::Result<usize, usize> {
    gates.binary_search_by(|gate| gate.name().cmp(name))
}

/// Maps lease tokens to the gates that hold them.
#[derive(Default)]
pub(super) struct GateLeaseIndex(Mutex<HashMap<Token, Weak<GateState>>>);

impl GateLeaseIndex {
    /// Indexes a lease until the returned entry is dropped.
    pub(super) fn add(self: &Arc<Self>, token: Token, gate: &Arc<GateState>) -> GateLeaseEntry {
        lock(&self.0).insert(token, Arc::downgrade(gate));
        GateLeaseEntry { index: self.clone(), token }
    }

    pub(super) fn gate_of(&self, token: Token) -> Option<Arc<GateState>> {
        lock(&self.0).get(&token).and_then(Weak::upgrade)
    }
}

/// Guard that removes its lease from the [`GateLeaseIndex`] on drop.
pub(super) struct GateLeaseEntry {
    index: Arc<GateLeaseIndex>,
    pub(super) token: Token,
}

impl GateLeaseEntry {
    /// Removes the entry from the index, so that the grant can be released like an ordinary lock.
    pub(super) fn into_token(self) -> Token {
        self.token
    }
}

impl Drop for GateLeaseEntry {
    fn drop(&mut self) {
        lock(&self.index.0).remove(&self.token);
    }
}
