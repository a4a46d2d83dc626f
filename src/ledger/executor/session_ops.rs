//! Whole-session operations: open, renew, close and take over.
//!
//! In a *takeover*, a new session replaces a live one and can inherit its locks. The caller must
//! present the old session's secret.

use crate::base::ids::NODE_ID_MAX;
use crate::base::{SessionId, Token};

use super::super::bounds::limit_to_usize;
use super::super::locks::{Hooks, Requester};
use super::super::outcome::Outcome;
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::{Executor, NO_SESSION};

/// Maximum number of locks that a session takeover transfers. It bounds the work of one log entry.
const TAKE_OVER_MAX: u64 = 2_048;

impl Executor<'_> {
    pub(super) fn open_session(&mut self, secret: u128, name: &str, ttl: u32) -> Outcome {
        if let Some(existing) = self.check_open_request(secret, name, ttl) {
            return existing;
        }
        let max = self.cx.common.params.max_sessions;
        if self.cx.sessions.count() >= max {
            return Outcome::Rejected(Rejection::Limit { kind: LimitKind::Sessions, max });
        }
        let id = self.cx.sessions.open(secret, name, ttl, self.cx.now);
        self.cx.common.register_deadline(self.cx.sessions[id].deadline());
        Outcome::Session { id, remaining_ms: u64::from(ttl) }
    }

    /// Returns `None` if a session should be created. Otherwise returns the request's outcome: a
    /// rejection, or the session that is already open with this secret.
    fn check_open_request(&mut self, secret: u128, name: &str, ttl: u32) -> Option<Outcome> {
        if name.is_empty() || name.len() > NODE_ID_MAX {
            return Some(Outcome::Rejected(Rejection::Invalid(InvalidField::Name)));
        }
        if let Err(rejection) = self.cx.common.params.check_ttl(ttl) {
            return Some(Outcome::Rejected(rejection));
        }
        let id = self.live_session_with(secret)?;
        Some(Outcome::Session { id, remaining_ms: self.cx.sessions[id].remaining(self.cx.now) })
    }

    fn live_session_with(&mut self, secret: u128) -> Option<SessionId> {
        let id = self.cx.sessions.with_secret(secret)?;
        self.is_alive(id).then_some(id)
    }

    pub(super) fn take_over(
        &mut self,
        old_secret: u128,
        secret: u128,
        name: &str,
        ttl: u32,
        keep_locks: bool,
        predecessor_exited: bool,
    ) -> Outcome {
        if old_secret == secret {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Secret));
        }
        match self.check_open_request(secret, name, ttl) {
            // This is a retry. Its sender has not learned the session's ID yet, so every lock of
            // the session is inherited.
            Some(Outcome::Session { id, remaining_ms }) => {
                let max_token = Token(self.cx.common.last_token);
                return Outcome::TakenOver { id, remaining_ms, max_token };
            }
            Some(rejection) => return rejection,
            None => {}
        }
        let Some(predecessor) = self.live_session_with(old_secret) else { return NO_SESSION };
        let max = TAKE_OVER_MAX;
        let held = self.locks.first_records(self.cx.sessions, predecessor, limit_to_usize(max + 1));
        if keep_locks && held.len() as u64 > max {
            return Outcome::Rejected(Rejection::Limit { kind: LimitKind::LocksPerTakeOver, max });
        }
        let outcome = self.open_session(secret, name, ttl);
        let Outcome::Session { id, remaining_ms } = outcome else { return outcome };
        for record in held {
            let Some(grant) = self.locks.as_grant(record) else { continue };
            // A gate's lease is normally not transferred, and stays unavailable until it expires,
            // because the old process may still admit writes. A process that has exited admits no
            // writes, so its gate leases can be treated as ordinary locks.
            if predecessor_exited {
                self.locks.treat_as_ordinary_lock(grant);
            }
            if keep_locks {
                let successor = Requester { session: id, req: 0, flags: 0 };
                self.locks.transfer(&mut self.cx, grant, successor);
            }
        }
        let max_token = Token(self.cx.common.last_token);
        if self.cx.sessions.supersede(predecessor, self.cx.now) {
            self.cx.remove_session_from_components(predecessor);
        }
        self.reap_batch(predecessor);
        Outcome::TakenOver { id, remaining_ms, max_token }
    }

    /// Removes as much of a session that has just terminated as the budget allows.
    fn reap_batch(&mut self, session: SessionId) {
        if self.reap_session(session) {
            let terminated = &mut self.cx.sessions.terminated;
            if let Some(at) = terminated.iter().rposition(|other| *other == session) {
                terminated.remove(at);
            }
        }
        if !self.cx.sessions.terminated.is_empty() {
            // The batch was not enough. Request an immediate `Op::Tick` to continue the cleanup.
            self.cx.common.register_deadline(0);
        }
    }

    /// Closes all sessions. Lock holders may not know yet that their sessions are closed. Each held
    /// lock therefore stays unavailable until its lease has certainly expired, and then for the
    /// lock-delay that its holder requested.
    pub(in crate::ledger) fn close_all_sessions(&mut self) {
        let sessions = self.cx.sessions.ids();
        for &session in &sessions {
            self.locks.withhold_grants(&mut self.cx, session);
        }
        for session in sessions {
            if self.cx.sessions.close(session) {
                self.cx.remove_session_from_components(session);
            }
        }
        while !self.cx.sessions.terminated.is_empty() {
            self.cx.budget = u32::MAX;
            self.reap();
        }
        self.cx.common.register_deadline(self.cx.now);
    }

    pub(super) fn renew_session(&mut self, session: SessionId) -> Outcome {
        // A grant has expired if its TTL is shorter than the time since the last renewal. This
        // renewal must not revive such grants. Normally their timers have already removed them.
        if !self.locks.remove_first_expired_grants(&mut self.cx, session) {
            return Outcome::Rejected(Rejection::ExpiryPending);
        }
        self.cx.sessions.renew(session, self.cx.now);
        self.locks.reschedule_classes(&mut self.cx, session);
        let remaining_ms = u64::from(self.cx.sessions[session].ttl);
        Outcome::Renewed { remaining_ms, clock_ms: self.cx.now }
    }

    pub(super) fn close_session(&mut self, session: SessionId) -> Outcome {
        if self.cx.sessions.close(session) {
            self.cx.remove_session_from_components(session);
        }
        self.reap_batch(session);
        Outcome::Closed
    }
}
