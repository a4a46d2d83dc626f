//! Read-only queries of the session table.

use crate::base::{LedgerTime, SessionId};

use super::super::bounds::PAGE_MAX;
use super::super::view::{SessionAuth, SessionInfo};
use super::{OutcomeLookup, SLOT_BITS, Session, SessionLiveness, Sessions, Slot};

impl Sessions {
    /// Returns whether a session is live at `now`.
    pub(crate) fn is_alive(&self, id: SessionId, now: u64) -> bool {
        self.find(id).is_some_and(|session| session.is_alive(now))
    }

    /// Returns whether a session has terminated by expiry, and is not yet removed.
    pub(crate) fn has_expired(&self, id: SessionId) -> bool {
        self.find(id).is_some_and(|session| matches!(session.liveness, SessionLiveness::Expired(_)))
    }

    /// Returns when a session was opened or last renewed; `None` if it has terminated.
    pub(crate) fn renewed_at(&self, id: SessionId) -> Option<LedgerTime> {
        let SessionLiveness::Renewed(at) = self.find(id)?.liveness else { return None };
        Some(LedgerTime::from_millis(at))
    }

    /// Returns the name of a session that is live or awaits cleanup.
    pub(crate) fn name_of(&self, id: SessionId) -> Option<&str> {
        Some(&self.find(id)?.details.name)
    }

    /// Returns whether the session has already used this sequence number.
    pub(crate) fn has_seen_seq(&self, id: SessionId, seq: u64) -> bool {
        let is_new = |s: &Session| matches!(s.details.outcomes.lookup(seq), OutcomeLookup::New);
        seq != 0 && !self.find(id).is_none_or(is_new)
    }

    /// Returns whether a session is live at `now`, and whether `secret` is correct.
    pub(crate) fn authenticate(
        &self,
        id: SessionId,
        secret: Option<u128>,
        now: u64,
    ) -> SessionAuth {
        let was_opened = id.0 != 0 && id.0 >> SLOT_BITS <= self.serial;
        match self.find(id).filter(|session| session.is_alive(now)) {
            Some(session) if secret == Some(session.details.secret) => SessionAuth::Authenticated,
            Some(_) => SessionAuth::WrongSecret,
            None if was_opened => SessionAuth::Terminated,
            None => SessionAuth::Unknown,
        }
    }

    /// Returns the sessions that are live at `now`, sorted by ID.
    pub(crate) fn infos(&self, now: u64) -> Vec<SessionInfo> {
        self.ids().into_iter().filter_map(|id| info(&self[id], now)).collect()
    }

    /// Executes [`super::super::Query::Sessions`], whose cursor is a slot index.
    pub(crate) fn page(&self, start: u32, now: u64) -> (Vec<SessionInfo>, Option<u32>) {
        let end = start.saturating_add(PAGE_MAX as u32).min(self.next_slot);
        let infos = (start..end).filter_map(|slot| info(self.at(Slot(slot))?, now));
        (infos.collect(), (end < self.next_slot).then_some(end))
    }
}

/// Describes a session, if it is live at `now`.
fn info(session: &Session, now: u64) -> Option<SessionInfo> {
    session.is_alive(now).then(|| SessionInfo {
        id: session.id,
        name: session.details.name.clone(),
        ttl_ms: session.ttl,
        remaining_ms: session.remaining(now),
    })
}
