//! Expires overdue sessions, grants, waiters and items of components, in batches.

use crate::base::SessionId;

use super::super::event::Event;
use super::super::locks::Hooks;
use super::super::state::earliest_deadline;
use super::Executor;

impl Executor<'_> {
    /// Expires one budget of overdue items, in deadline order. Every entry starts with this.
    #[inline(always)]
    pub(in crate::ledger) fn expire(&mut self) {
        if self.cx.common.next_deadline <= self.cx.now {
            self.expire_batch();
        }
    }

    fn expire_batch(&mut self) {
        self.expire_sessions_and_locks();
        if self.cx.budget == 0 {
            self.expire_beside_backlog();
        }
        self.cx.reset_budget();
        self.cx.expire_components();
        self.locks.finish_operation(&mut self.cx);
        self.cx.common.next_deadline =
            earliest_deadline(self.locks, self.cx.sessions, self.cx.components);
    }

    fn expire_sessions_and_locks(&mut self) {
        self.cx.reset_budget();
        while self.cx.budget > 0 {
            if !self.cx.sessions.terminated.is_empty() {
                self.reap();
                continue;
            }
            match (self.locks.due(self.cx.now), self.cx.sessions.due(self.cx.now)) {
                (Some(at), session) if session.is_none_or(|(expiry, _)| at < expiry) => {
                    self.locks.fire_first_timer(&mut self.cx);
                }
                (_, Some((_, session))) => _ = self.cx.sessions.check_expiry(session, self.cx.now),
                (_, None) => return,
            }
        }
    }

    /// Removing a million locks takes thousands of entries. Sessions and timers that are due
    /// meanwhile must not wait for that, because a failover may depend on them.
    fn expire_beside_backlog(&mut self) {
        let is_reaping = !self.cx.sessions.terminated.is_empty();
        for _ in 0..self.cx.common.params.expiry_batch_size {
            let Some((_, session)) = self.cx.sessions.due(self.cx.now) else { break };
            self.cx.sessions.check_expiry(session, self.cx.now);
        }
        if is_reaping {
            self.cx.reset_budget();
            self.cx.budget = self.cx.budget.div_ceil(4);
            while self.cx.budget > 0 && self.locks.due(self.cx.now).is_some() {
                self.locks.fire_first_timer(&mut self.cx);
            }
        }
    }

    /// Removes terminated sessions until the budget is spent. A session that outlasts the budget
    /// goes to the end of the line, so that a large session does not hold up the others.
    pub(super) fn reap(&mut self) {
        while self.cx.budget > 0 {
            let Some(&session) = self.cx.sessions.terminated.front() else { return };
            if self.reap_session(session) {
                self.cx.sessions.terminated.pop_front();
            } else {
                self.cx.sessions.terminated.rotate_left(1);
            }
        }
    }

    /// Removes a terminated session's grants and waiters in record ID order, and then the session.
    /// Returns false if the budget was spent first.
    pub(super) fn reap_session(&mut self, session: SessionId) -> bool {
        let Some(liveness) = self.cx.sessions.find(session).map(|session| session.liveness) else {
            return true;
        };
        while self.cx.budget > 0 {
            if self.locks.reap_first(&mut self.cx, session) {
                continue;
            }
            // Whatever closes or supersedes a session has already told the components.
            if self.cx.sessions.has_expired(session) {
                self.cx.remove_session_from_components(session);
            }
            self.cx.sessions.remove(session);
            self.cx.events.push(Event::SessionEnded { session, reason: liveness.loss_reason() });
            self.cx.spend(1);
            return true;
        }
        false
    }
}
