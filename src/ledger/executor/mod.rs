//! [`Executor`]: applies requests, and expires what is overdue. It dispatches each request to the
//! lock table or to a component, and has the operations that span several parts of the ledger.

mod component_ops;
mod end_sessions;
mod expiry;
mod session_ops;

use crate::base::{KeyRef, SessionId, Token};

use super::command::{Op, Request};
use super::context::OpContext;
use super::locks::{HolderSelection, LockTable, OUTCOME_CACHED, Requester};
use super::outcome::Outcome;
use super::rejection::Rejection;
use super::sessions::OutcomeLookup;
use super::spec::Spec;

/// Exclusive access to a ledger, for the duration of one log entry.
pub(super) struct Executor<'a> {
    pub(super) locks: &'a mut LockTable,
    pub(super) cx: OpContext<'a>,
}

const NO_SESSION: Outcome = Outcome::Rejected(Rejection::NoSession);

impl Executor<'_> {
    /// Applies a request. If the session has a cached outcome for the request's sequence number,
    /// returns that outcome instead.
    pub(super) fn execute(&mut self, request: &Request) -> Outcome {
        let Request { session, seq, op } = request;
        self.cx.reset_budget();
        if needs_session(request) && !self.is_alive(*session) {
            return NO_SESSION;
        }
        let outcome = match op {
            Op::Audited(audited) => return self.execute_audited(request, audited),
            _ if *seq != 0 && needs_session(request) => self.execute_once(*session, *seq, op),
            _ => self.dispatch(*session, op, 0),
        };
        self.locks.finish_operation(&mut self.cx);
        outcome
    }

    /// Applies an [`Op::Acquire`] that neither waits nor has a sequence number.
    #[inline(always)]
    pub(super) fn try_acquire(
        &mut self,
        session: SessionId,
        key: KeyRef<'_>,
        spec: &Spec,
        req: u64,
    ) -> Outcome {
        if !self.is_alive(session) {
            return NO_SESSION;
        }
        let requester = Requester { session, req, flags: 0 };
        let outcome = self.locks.acquire(&mut self.cx, key, requester, spec, None);
        self.locks.finish_operation(&mut self.cx);
        outcome
    }

    /// Applies an [`Op::Release`] that has no sequence number.
    #[inline(always)]
    pub(super) fn release(&mut self, session: SessionId, key: KeyRef<'_>, token: Token) -> Outcome {
        self.cx.reset_budget();
        if !self.is_alive(session) {
            return NO_SESSION;
        }
        let outcome = self.locks.release(&mut self.cx, key, session, token);
        self.locks.finish_operation(&mut self.cx);
        outcome
    }

    /// Returns whether a session is live. Marks an overdue session as expired.
    #[inline(always)]
    fn is_alive(&mut self, session: SessionId) -> bool {
        self.cx.sessions.find_alive(session, self.cx.now).is_some()
    }

    /// Applies the operation of a live session, unless the request is a retry.
    fn execute_once(&mut self, session: SessionId, seq: u64, op: &Op) -> Outcome {
        match self.cx.sessions[session].details.outcomes.lookup(seq) {
            OutcomeLookup::Cached(outcome) => return outcome,
            OutcomeLookup::Evicted => {
                let reconstructed = self.reconstruct_outcome(session, op);
                return reconstructed.unwrap_or(Outcome::Rejected(Rejection::OutcomeEvicted));
            }
            OutcomeLookup::New => {}
        }
        let outcome = self.dispatch(session, op, OUTCOME_CACHED);
        let req = match op {
            Op::Acquire { req, .. } | Op::AcquireAll { req, .. } => *req,
            _ => 0,
        };
        // A closed session cannot cache outcomes: its slot may already have been freed.
        if !matches!(op, Op::CloseSession) {
            let capacity = self.cx.common.params.dedup_window.max(1) as usize;
            self.cx.sessions[session].details.outcomes.insert(seq, req, outcome, capacity);
        }
        outcome
    }

    /// Reconstructs the outcome of a retried `Acquire` from the lock table after its cached outcome
    /// was evicted. A busy session evicts outcomes quickly, while a request may wait for hours.
    fn reconstruct_outcome(&self, session: SessionId, op: &Op) -> Option<Outcome> {
        let Op::Acquire { key, req, .. } = op else { return None };
        self.locks.outcome_of(&self.cx, key, session, *req)
    }

    /// Applies an operation. `flags` go to the grants and waiters that it creates.
    fn dispatch(&mut self, session: SessionId, op: &Op, flags: u8) -> Outcome {
        let Executor { locks, cx } = self;
        match op {
            Op::Acquire { key, spec, wait_ms, req } => {
                let requester = Requester { session, req: *req, flags };
                locks.acquire(cx, key.borrowed(), requester, spec, *wait_ms)
            }
            Op::AcquireAll { keys, spec, wait_ms, req } => {
                locks.acquire_all(cx, keys, Requester { session, req: *req, flags }, spec, *wait_ms)
            }
            Op::Cancel { keys, req } => locks.cancel(cx, keys, session, *req),
            Op::Release { key, token } => locks.release(cx, key.borrowed(), session, *token),
            Op::ReleaseAll => locks.release_all(cx, session),
            Op::Renew { key, token, ttl_ms } => locks.renew(cx, key, session, *token, *ttl_ms),
            Op::Annotate { key, token, metadata } => {
                locks.annotate(cx, key, session, *token, metadata)
            }
            Op::HandOver { key, token, to } => locks.hand_over(cx, key, session, *token, to),
            Op::ForceRelease { key, token, delay_ms } => {
                locks.force_release(cx, key, HolderSelection::from(*token), *delay_ms)
            }
            Op::ForceReleaseUpTo { key, max_token, delay_ms } => {
                locks.force_release(cx, key, HolderSelection::UpTo(*max_token), Some(*delay_ms))
            }
            Op::Revoke { key, token, reason, force_after_ms } => {
                let selection = HolderSelection::from(*token);
                locks.revoke(cx, key, selection, session, reason, *force_after_ms)
            }
            Op::RevokeUpTo { key, max_token, reason, force_after_ms } => {
                let selection = HolderSelection::UpTo(*max_token);
                locks.revoke(cx, key, selection, session, reason, *force_after_ms)
            }
            Op::OpenSession { secret, name, ttl_ms } => self.open_session(*secret, name, *ttl_ms),
            Op::RenewSession => self.renew_session(session),
            Op::CloseSession => self.close_session(session),
            Op::EndSessions { name, from } => self.end_sessions(name, *from, SessionId(u64::MAX)),
            Op::EndSessionsUpTo { name, from, max_session } => {
                self.end_sessions(name, *from, *max_session)
            }
            Op::TakeOver { old_secret, secret, name, ttl_ms, keep_locks, predecessor_exited } => {
                self.take_over(
                    *old_secret,
                    *secret,
                    name,
                    *ttl_ms,
                    *keep_locks,
                    *predecessor_exited,
                )
            }
            Op::Component(op) => self.execute_component(session, None, op),
            Op::Client(client) => self.execute_component(session, Some(&client.caller), &client.op),
            Op::Tick => Outcome::Ticked,
            Op::Audited(_) => unreachable!("`execute` unwraps an audited operation"),
        }
    }
}

/// Returns whether a request is applied only if its session is live. The session then caches the
/// outcome, if the request has a sequence number.
fn needs_session(request: &Request) -> bool {
    match request.op {
        Op::Tick
        | Op::Audited(_)
        | Op::OpenSession { .. }
        | Op::TakeOver { .. }
        | Op::EndSessions { .. }
        | Op::ForceRelease { .. }
        | Op::Revoke { .. }
        | Op::EndSessionsUpTo { .. }
        | Op::ForceReleaseUpTo { .. }
        | Op::RevokeUpTo { .. } => false,
        Op::Component(_) | Op::Client(_) => request.seq != 0,
        Op::RenewSession
        | Op::CloseSession
        | Op::Acquire { .. }
        | Op::AcquireAll { .. }
        | Op::Cancel { .. }
        | Op::Release { .. }
        | Op::ReleaseAll
        | Op::Renew { .. }
        | Op::Annotate { .. }
        | Op::HandOver { .. } => true,
    }
}
