//! Registry of a node's gates: the open ones by name, and all gates by the offices that they hold.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use super::epoch_writer::EpochWriter;
use super::state::GateState;
use super::switchover::SwitchoverInbox;
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status, Token};
use crate::gate::DenialReason;

/// Gates of a node. All of them belong to the node's own session.
pub(in crate::node) struct GateRegistry {
    /// Open gates by name.
    open: RwLock<BTreeMap<String, Arc<GateState>>>,
    pub(super) offices: Arc<OfficeIndex>,
    pub(super) epoch_writer: Arc<EpochWriter>,
    /// Orders to hand offices over.
    pub(super) orders: SwitchoverInbox,
    /// Gates, closed ones too, with an office that is given back once no write is in flight.
    unfinished: Mutex<Vec<Arc<GateState>>>,
    /// Set if the machine was restored or cloned since the data directory was last open. Another
    /// copy of it may hold the epochs stored there.
    pub(super) restored: bool,
}

impl GateRegistry {
    pub(in crate::node) fn new(restored: bool) -> GateRegistry {
        GateRegistry {
            open: RwLock::default(),
            offices: Arc::default(),
            epoch_writer: Arc::default(),
            orders: SwitchoverInbox::default(),
            unfinished: Mutex::default(),
            restored,
        }
    }

    /// Adds an open gate.
    ///
    /// # Errors
    /// [`Status::Misuse`] when a gate of that name is open.
    pub(super) fn add(&self, gate: &Arc<GateState>) -> Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        if open.contains_key(gate.name()) {
            return Err(Error::new(
                Status::Misuse,
                format!("a gate called {} is open", gate.name()),
            ));
        }
        open.insert(gate.name().to_owned(), gate.clone());
        Ok(())
    }

    /// Iterates over the open gates by name. No lock is held between two gates, so that gates can
    /// be opened and closed meanwhile.
    pub(in crate::node) fn iter(&self) -> impl Iterator<Item = Arc<GateState>> + '_ {
        let next = |after: Bound<&str>| {
            let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
            open.range::<str, _>((after, Bound::Unbounded)).next().map(|(_, gate)| gate.clone())
        };
        std::iter::successors(next(Bound::Unbounded), move |gate| {
            next(Bound::Excluded(gate.name()))
        })
    }

    /// Returns the open gate of this name.
    pub(in crate::node) fn named(&self, name: &str) -> Option<Arc<GateState>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Closes a gate. Its office is given back once its last write has finished.
    pub(super) fn close(&self, gate: &Arc<GateState>) {
        // Closed before it is removed: the node, which may be closing on another thread, must not
        // overlook it and end its session while it is open.
        gate.close();
        self.leave_when_idle(gate);
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        // A gate that is closed again may have a successor of the same name.
        if open.get(gate.name()).is_some_and(|named| Arc::ptr_eq(named, gate)) {
            open.remove(gate.name());
        }
    }

    /// Closes all gates: they deny every write from now on and campaign for no office.
    pub(in crate::node) fn close_all(&self) {
        self.iter().for_each(|gate| self.close(&gate));
    }

    /// Ends a gate's campaign. Its office is given back once its last write has finished.
    pub(super) fn withdraw(&self, gate: &Arc<GateState>) {
        gate.withdraw();
        self.leave_when_idle(gate);
    }

    fn leave_when_idle(&self, gate: &Arc<GateState>) {
        gate.leave_offices();
        if gate.is_leaving() {
            lock(&self.unfinished).push(gate.clone());
            gate.context.wake.raise();
        }
    }

    /// Gives back the offices of closed and withdrawn gates whose writes have finished. Returns
    /// whether none is left.
    pub(in crate::node) fn leave_offices(&self) -> bool {
        // Not locked while a gate gives its office back: the next holder may be in this process,
        // and close a gate in its callback.
        let gates = lock(&self.unfinished).clone();
        gates.iter().for_each(|gate| gate.leave_offices());
        let mut unfinished = lock(&self.unfinished);
        unfinished.retain(|gate| gate.is_leaving());
        unfinished.is_empty()
    }

    /// Returns whether the gates belong to this session.
    pub(super) fn are_of(&self, session: SessionId) -> bool {
        self.iter().next().is_some_and(|gate| gate.is_of(session))
    }

    /// Drops the leases of all gates, or of one session's gates.
    pub(in crate::node) fn distrust(&self, reason: DenialReason, session: Option<SessionId>) {
        if session.is_none_or(|id| self.are_of(id)) {
            self.iter().for_each(|gate| gate.distrust(reason));
        }
    }

    /// Returns the offices of this session's gates, also of closed ones with writes in flight.
    /// `None` if the session has no gate.
    pub(in crate::node) fn offices(&self, session: SessionId) -> Option<HashSet<Token>> {
        let gate = self.iter().next().or_else(|| lock(&self.unfinished).first().cloned())?;
        gate.is_of(session).then(|| lock(&self.offices.0).keys().copied().collect())
    }

    /// Returns whether a gate of this session has missed the host's beat.
    pub(in crate::node) fn host_silent(&self, session: SessionId) -> bool {
        self.are_of(session) && self.iter().any(|gate| gate.is_silent())
    }

    /// Extends the offices held under a session, whose renewal has been acknowledged.
    pub(in crate::node) fn session_renewed(&self, session: SessionId) {
        if self.are_of(session) {
            self.iter().for_each(|gate| gate.session_renewed(session));
        }
    }

    /// Extends the office whose own grant was renewed, if `token` is one's.
    pub(in crate::node) fn office_renewed(&self, token: Token) {
        if let Some(gate) = self.offices.holder(token) {
            gate.office_renewed(token);
        }
    }

    /// Returns whether the grant is the lease of a gate.
    pub(in crate::node) fn is_lease(&self, token: Token) -> bool {
        self.offices.holder(token).is_some()
    }

    /// Closes the gate whose lease this is, and releases the lease once no write is in flight.
    pub(in crate::node) fn close_and_release(&self, token: Token) {
        if let Some(gate) = self.offices.holder(token) {
            gate.close_revoked(token);
            self.leave_when_idle(&gate);
        }
    }

    /// Closes the gate whose office was the lost grant, if there is one.
    pub(in crate::node) fn office_lost(&self, token: Token) {
        if let Some(gate) = self.offices.holder(token) {
            gate.office_lost(token);
        }
    }
}

/// Gates by the tokens of the offices that they hold.
#[derive(Default)]
pub(super) struct OfficeIndex(Mutex<HashMap<Token, Weak<GateState>>>);

impl OfficeIndex {
    /// Adds an office, until the entry is dropped.
    pub(super) fn add(self: &Arc<Self>, token: Token, gate: &Arc<GateState>) -> OfficeEntry {
        lock(&self.0).insert(token, Arc::downgrade(gate));
        OfficeEntry { index: self.clone(), token }
    }

    /// Returns whether a gate holds an office.
    pub(super) fn has_any(&self) -> bool {
        !lock(&self.0).is_empty()
    }

    /// Returns the gate that holds its office under this token.
    pub(super) fn holder(&self, token: Token) -> Option<Arc<GateState>> {
        lock(&self.0).get(&token).and_then(Weak::upgrade)
    }
}

/// Office in an [`OfficeIndex`].
pub(super) struct OfficeEntry {
    index: Arc<OfficeIndex>,
    pub(super) token: Token,
}

impl OfficeEntry {
    /// Removes the entry from the index, which makes its grant an ordinary lock again.
    pub(super) fn into_token(self) -> Token {
        self.token
    }
}

impl Drop for OfficeEntry {
    fn drop(&mut self) {
        lock(&self.index.0).remove(&self.token);
    }
}
