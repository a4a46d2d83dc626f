//! Requests in doubt: it is not known whether they took effect, because the answer was lost with
//! a leader, a majority or the connection.
//!
//! The caller of such a request has received an error and holds nothing. If the cluster has
//! granted the lock all the same, the session's renewals would keep it for nobody. So the
//! request is cancelled, and cancelled again after each answered renewal until the cancellation
//! is answered.
//!
//! A release in doubt is sent again in the same way. If it has a number, the cluster applies it
//! only once.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::{InDoubtRequest, SessionState};
use crate::base::mutant::mutant;
use crate::base::{Error, Key, Result, Status, Token};
use crate::client::forgotten;
use crate::engine::Completion;
use crate::ledger::{Op, Outcome, Refusal, Request};

/// Returns whether a request that failed with this error may have taken effect.
pub(super) fn in_doubt(error: &Error) -> bool {
    error.status() == Status::Unavailable
}

impl SessionState {
    /// Queues a request for a retry after the next successful renewal, and advances that renewal.
    pub(super) fn retry_later(&self, request: InDoubtRequest) {
        self.doubts().push(request);
        self.renew_soon();
    }

    /// Sends the requests in doubt again, because the cluster answers again.
    pub(super) fn resolve_doubts(self: &Arc<SessionState>) {
        let doubts = std::mem::take(&mut *self.doubts());
        for doubt in doubts {
            match doubt {
                InDoubtRequest::Acquire(keys, req) => self.cancel_in_doubt(keys, req),
                InDoubtRequest::Release(request) if request.session == self.id() => {
                    self.release_with_retry(request, Box::new(|_| {}))
                }
                // The session has ended, and the lock with it.
                InDoubtRequest::Release(_) => {}
                InDoubtRequest::ForgottenRelease(key, token) => self.release_anew(key, token),
                InDoubtRequest::LostGrant(key, token) => self.release_lost(key, token),
            }
        }
    }

    /// Releases a grant, and repeats the release until it is answered. `told` receives the first
    /// answer.
    pub(super) fn release_with_retry(self: &Arc<SessionState>, request: Request, told: Completion) {
        let state = self.clone();
        let done = Box::new(move |request: Request, answer: Result<Outcome>| {
            match &answer {
                Err(e)
                    if in_doubt(e)
                        && state.id() == request.session
                        && !mutant!("release-forgotten") =>
                {
                    state.retry_later(InDoubtRequest::Release(request));
                }
                Ok(Outcome::Refused(Refusal::Forgotten)) => {
                    if let Op::Release { key, token } = request.op {
                        state.retry_later(InDoubtRequest::ForgottenRelease(key, token));
                    }
                    return told(Err(forgotten()));
                }
                Ok(_) | Err(_) => {}
            }
            told(answer);
        });
        self.context.engine.submit_numbered(request, done);
    }

    /// Repeats a release whose answer a busy session has forgotten, once and under a new number. If
    /// the first one was carried out, the token is that of no grant any more. That is not so for a
    /// lock that was taken several times: nothing is done while somebody here has it.
    fn release_anew(self: &Arc<SessionState>, key: Key, token: Token) {
        if self.grants.any_ttl_ns(token).is_some() {
            let session = self.name();
            tracing::warn!(
                session,
                ?key,
                "whether a release was lost is not known; the lock may be held until the session ends"
            );
            return;
        }
        let needs_number = self.context.engine.needs_numbers();
        let seq = if needs_number { self.next_seq.fetch_add(1, SeqCst) } else { 0 };
        let request = Request { session: self.id(), seq, op: Op::Release { key, token } };
        self.release_with_retry(request, Box::new(|_| {}));
    }

    /// Releases a grant that was lost in its holder's view. Repeats the release as often as the
    /// lock was taken. One release too many does no harm.
    pub(super) fn release_lost(self: &Arc<SessionState>, key: Key, token: Token) {
        let (state, session) = (self.clone(), self.id());
        if session.0 == 0 {
            return;
        }
        let op = Op::Release { key: key.clone(), token };
        let done = Box::new(move |answer: Result<Outcome>| match answer {
            Err(e) if in_doubt(&e) && state.id() == session && !mutant!("release-forgotten") => {
                state.retry_later(InDoubtRequest::LostGrant(key, token));
            }
            Ok(Outcome::Released { left: 1.. }) => state.release_lost(key, token),
            Ok(_) | Err(_) => {}
        });
        self.context.engine.submit(&Request { session, seq: 0, op }, done);
    }

    /// Gives back the locks that a request may have been granted, by cancelling the request.
    pub(super) fn cancel_in_doubt(self: &Arc<SessionState>, keys: Vec<Key>, req: u64) {
        if mutant!("doubt-forgotten") {
            return;
        }
        let (state, session) = (self.clone(), self.id());
        let op = Op::Cancel { keys: keys.clone(), req };
        let done = Box::new(move |answer: Result<Outcome>| match answer {
            Err(e) if in_doubt(&e) && state.id() == session => {
                state.retry_later(InDoubtRequest::Acquire(keys, req))
            }
            Ok(Outcome::Cancelled { was_granted: true }) => {
                tracing::info!(
                    session = state.name(),
                    "a lock was granted without an answer; it was given back"
                );
            }
            Ok(_) | Err(_) => {}
        });
        self.context.engine.submit(&Request { session, seq: 0, op }, done);
    }
}
