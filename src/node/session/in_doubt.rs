//! Retries of requests whose outcome is unknown. Engines never retry a release themselves.
//!
//! A request is in doubt if its response was lost to a leader failure, quorum loss or disconnect.
//! The caller sees an error and assumes that it holds nothing, but session renewals would keep any
//! lock that the ledger still records. After each successful renewal, the session therefore cancels
//! in-doubt acquisitions and resends in-doubt releases, until the ledger responds. A release with a
//! sequence number is applied at most once.
//!
//! A leader may also acknowledge a release before committing it, then fail and lose it. The session
//! therefore verifies later that the grant has ended, and otherwise releases it again. This is
//! idempotent, because the release of a reentrant lock is never acknowledged early.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::{InDoubtRequest, SessionState};
use crate::base::clock::NS_PER_MS;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, Status, Token};
use crate::engine::{Completion, GRANTS_PER_QUERY};
use crate::ledger::{GrantId, GrantStatus, Op, Outcome, Refusal, Request};

/// Time within which every replica applies a release, unless the leader fails.
const CONFIRM_AFTER_NS: u64 = 400 * NS_PER_MS;

/// Acknowledged releases that are not known to have committed. Two generations let one query cover
/// many releases, each of which is at least [`CONFIRM_AFTER_NS`] old.
#[derive(Default)]
pub(super) struct UnconfirmedReleases {
    young: Vec<GrantId>,
    old: Vec<GrantId>,
    /// Time at which `old` is checked, in BOOTTIME ns.
    due_ns: u64,
}

/// Returns whether a request that failed with this error may have taken effect.
pub(super) fn in_doubt(error: &Error) -> bool {
    error.status() == Status::Unavailable
}

impl SessionState {
    /// Queues a request for retry after the next successful renewal, and schedules that renewal
    /// early.
    pub(super) fn retry_later(&self, request: InDoubtRequest) {
        self.doubts().push(request);
        self.renew_soon();
    }

    /// Retries the in-doubt requests. Called when a renewal shows that the cluster is reachable.
    pub(super) fn resolve_doubts(self: &Arc<SessionState>) {
        let doubts = std::mem::take(&mut *self.doubts());
        for doubt in doubts {
            match doubt {
                InDoubtRequest::Acquire(keys, req) => self.cancel_in_doubt(keys, req),
                InDoubtRequest::Release(request) if request.session == self.id() => {
                    self.release_with_retry(request, Box::new(|_| {}))
                }
                // The lock was released when its session ended.
                InDoubtRequest::Release(_) => {}
                InDoubtRequest::ForgottenRelease(key, token) => self.release_anew(key, token),
                InDoubtRequest::LostGrant(key, token) => self.release_lost(key, token),
            }
        }
    }

    /// Releases a grant, retrying until the ledger responds. `told` receives the result of the
    /// first attempt.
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
                    return told(Err(Refusal::Forgotten.into()));
                }
                Ok(Outcome::Released { left: 0 }) => {
                    if let Op::Release { key, token } = request.op {
                        state.confirm_later(GrantId { session: request.session, key, token });
                    }
                }
                Ok(_) | Err(_) => {}
            }
            told(answer);
        });
        self.context.engine.submit_numbered(request, done);
    }

    /// Resends a release under a new sequence number, after the ledger discarded the original's
    /// cached response. If the original was applied, the token is stale and the retry is a no-op.
    /// That does not hold for a reentrant lock, so the retry is skipped while it is held locally.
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

    /// Releases a grant that is lost in the holder's view, repeating until its reentrancy count is
    /// zero. A surplus release is harmless.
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
            Ok(Outcome::Released { left: 0 }) => {
                state.confirm_later(GrantId { session, key, token })
            }
            Ok(Outcome::Released { .. }) => state.release_lost(key, token),
            Ok(_) | Err(_) => {}
        });
        self.context.engine.submit_op(session, op, done);
    }

    fn confirm_later(&self, grant: GrantId) {
        if !self.context.engine.answers_may_be_lost() {
            return;
        }
        let mut releases = lock(&self.unconfirmed);
        let was_idle = releases.young.is_empty() && releases.old.is_empty();
        releases.young.push(grant);
        drop(releases);
        if was_idle {
            self.wake_keeper();
        }
    }

    /// Checks the acknowledged releases that are due. Returns the time until the next check, in ns.
    pub(super) fn confirm_releases(self: &Arc<SessionState>, now: Moment) -> u64 {
        let mut releases = lock(&self.unconfirmed);
        if releases.young.is_empty() && releases.old.is_empty() {
            return u64::MAX;
        }
        if now.boottime_ns < releases.due_ns {
            return releases.due_ns - now.boottime_ns;
        }
        let young = std::mem::take(&mut releases.young);
        let mut due = std::mem::replace(&mut releases.old, young);
        releases.due_ns = now.boottime_ns + CONFIRM_AFTER_NS;
        drop(releases);
        // Grants of an earlier ledger session ended with that session.
        due.retain(|grant| grant.session == self.id());
        for page in due.chunks(GRANTS_PER_QUERY) {
            let (state, grants) = (self.clone(), page.to_vec());
            let done = move |statuses: Result<Vec<GrantStatus>>| {
                let statuses =
                    statuses.unwrap_or_else(|_| vec![GrantStatus::Unknown; grants.len()]);
                for (grant, status) in grants.into_iter().zip(statuses) {
                    match status {
                        GrantStatus::Ended => {}
                        GrantStatus::Unknown if mutant!("unapplied-release-dropped") => {}
                        // A lagging replica may yet apply the grant, but not its release.
                        GrantStatus::Unknown => state.confirm_later(grant),
                        GrantStatus::Held | GrantStatus::Revoked => {
                            state.release_lost(grant.key, grant.token);
                        }
                    }
                }
            };
            self.context.engine.query_grants(page.to_vec(), Box::new(done));
        }
        CONFIRM_AFTER_NS
    }

    /// Cancels request `req`, which releases any locks that it was granted.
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
        self.context.engine.submit_op(session, op, done);
    }
}

#[cfg(test)]
#[path = "in_doubt_test.rs"]
mod tests;
