//! Ends the sessions of a client at an administrator's request.
//!
//! The client may be cut off, and still rely on its leases. Its sessions are therefore superseded,
//! not closed: a gate's lease stays unavailable until it has certainly expired (see `revocation`).
//! Expiry then removes the sessions' locks, in batches.

use std::time::Duration;

use super::super::locks::Hooks;
use super::super::outcome::Outcome;
use super::Executor;
use crate::base::SessionId;

/// The work after which an operation leaves the remaining sessions to the next one. It decides in
/// which entry a lease ends, and is thus a rule: a change needs a feature level.
const BATCH_COST: Duration = Duration::from_millis(8);
/// The cost of a session that has no registrations. A rule too.
const SESSION_COST: Duration = Duration::from_micros(4);

impl Executor<'_> {
    pub(super) fn end_sessions(&mut self, name: &str, from: SessionId, max: SessionId) -> Outcome {
        let (mut count, mut spent) = (0, Duration::ZERO);
        let mut next = self.cx.sessions.names.first_session(name, from, max);
        while let Some(session) = next {
            let cost = SESSION_COST + self.cx.components.session_cost(session);
            if !spent.is_zero() && spent + cost > self.cx.common.params.scale(BATCH_COST) {
                break;
            }
            spent += cost;
            if self.is_alive(session) && self.cx.sessions.supersede(session, self.cx.now) {
                self.cx.remove_session_from_components(session);
                count += 1;
            }
            next = self.cx.sessions.names.first_session(name, SessionId(session.0 + 1), max);
        }
        if count > 0 {
            self.cx.common.register_deadline(0);
        }
        Outcome::SessionsEnded { count, next }
    }
}
