//! Retries of requests whose outcome is unknown. The *engine*, which executes the node's operations
//! on the ledger, never retries a release itself.
//!
//! A request is in doubt if its response was lost to a leader failure, quorum loss or disconnect.
//! The caller sees an error and assumes that it holds nothing. However, the ledger may still record
//! a lock, and session renewals would keep that lock alive. After each successful renewal, the
//! session therefore cancels in-doubt acquisitions and resends in-doubt releases, until the ledger
//! responds. A release names its token, so repeating it is idempotent.
//!
//! A Raft leader may also acknowledge a release before committing it. If that leader then fails,
//! the release can be lost. The session therefore verifies later that the grant has ended, and
//! releases the grant again if it has not.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::{InDoubtRequest, SessionState};
use crate::base::clock::NS_PER_MS;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::engine::{Completion, GRANTS_PER_QUERY};
use crate::ledger::{GrantId, GrantStatus, Op, Outcome, Query, QueryResult, Rejection};

/// Delay before an acknowledged release is verified. Unless the leader fails, every member applies
/// the release within this delay.
const CONFIRM_AFTER_NS: u64 = 400 * NS_PER_MS;

/// Acknowledged releases that are not known to have committed. A release is added to `recent`. Each
/// check queries the ledger for the releases in `aged`, then moves `recent` to `aged`. One query
/// thus covers many releases, each of which is at least [`CONFIRM_AFTER_NS`] old.
#[derive(Default)]
pub(super) struct UnconfirmedReleases {
    recent: Vec<GrantId>,
    aged: Vec<GrantId>,
    /// Time at which `aged` is checked, in BOOTTIME ns.
    due_ns: u64,
}

/// Returns whether a request that failed with this error may have taken effect.
pub(super) fn in_doubt(error: &Error) -> bool {
    error.status() == Status::Unavailable
}

impl SessionState {
    /// Returns whether a release or a cancellation is retried after this error. A full queue
    /// or a refused connection rejects the request for certain, but nobody else would repeat it.
    pub(super) fn retries_after(&self, error: &Error) -> bool {
        in_doubt(error)
            || (matches!(error.status(), Status::Limit | Status::Refused)
                && self.context.engine.outcome_may_be_unknown())
    }

    /// Queues a request for retry after the next successful renewal, and schedules that renewal
    /// early.
    pub(super) fn retry_later(&self, request: InDoubtRequest) {
        self.in_doubt().push(request);
        self.renew_soon();
    }

    /// Retries the in-doubt requests. Called when a renewal shows that the cluster is reachable.
    pub(super) fn retry_in_doubt(self: &Arc<SessionState>) {
        let requests = std::mem::take(&mut *self.in_doubt());
        for in_doubt_request in requests {
            match in_doubt_request {
                InDoubtRequest::Acquire(keys, req) => self.cancel_in_doubt(keys, req),
                InDoubtRequest::Release(key, token) => self.release_lost(key, token),
                #[cfg(feature = "cluster")]
                InDoubtRequest::Deregistration(session, op) => {
                    self.retry_deregistration(session, op)
                }
            }
        }
    }

    /// Submits a deregistration, retrying until the ledger responds or the session ends. Otherwise
    /// the ledger would wait for a closed catalog host, or assign runs to a closed orchestrator.
    /// `first_result` receives the result of the first attempt.
    #[cfg(feature = "cluster")]
    pub(in crate::node) fn deregister(
        self: &Arc<SessionState>,
        session: SessionId,
        op: Op,
        first_result: Completion,
    ) {
        let (state, retry) = (self.clone(), InDoubtRequest::Deregistration(session, op.clone()));
        let done = move |result: Result<Outcome>| {
            if result.as_ref().is_err_and(|e| state.retries_after(e)) && state.id() == session {
                state.retry_later(retry);
            }
            first_result(result);
        };
        self.context.engine.submit_op(session, op, Box::new(done));
    }

    #[cfg(feature = "cluster")]
    fn retry_deregistration(self: &Arc<SessionState>, session: SessionId, op: Op) {
        // `Leave` names only the session, so it must wait while a later orchestrator uses it.
        let is_leave = op == Op::from(crate::ledger::schedules::OrchOp::Leave);
        if is_leave && self.has_orchestrator.load(SeqCst) {
            self.in_doubt().push(InDoubtRequest::Deregistration(session, op));
        } else {
            self.deregister(session, op, Box::new(drop));
        }
    }

    /// Releases a grant, retrying until the ledger responds. `first_result` receives the result of
    /// the first attempt.
    pub(super) fn release_with_retry(
        self: &Arc<SessionState>,
        session: SessionId,
        key: Key,
        token: Token,
        first_result: Completion,
    ) {
        let (state, op) = (self.clone(), Op::Release { key: key.clone(), token });
        self.context.releases_in_flight.fetch_add(1, SeqCst);
        let done = Box::new(move |result: Result<Outcome>| {
            state.context.releases_in_flight.fetch_sub(1, SeqCst);
            match &result {
                // If the session has ended, its locks were released with it.
                Err(e)
                    if state.retries_after(e)
                        && state.id() == session
                        && !mutant!("in-doubt-release-not-retried") =>
                {
                    state.retry_later(InDoubtRequest::Release(key, token));
                }
                Ok(Outcome::Rejected(Rejection::OutcomeEvicted)) => {
                    state.retry_later(InDoubtRequest::Release(key, token));
                    return first_result(Err(Rejection::OutcomeEvicted.into()));
                }
                Ok(Outcome::Released) => state.confirm_later(GrantId { session, key, token }),
                Ok(_) | Err(_) => {}
            }
            first_result(result);
        });
        self.context.engine.submit_op(session, op, done);
    }

    /// Releases a grant that the host no longer holds, but that the ledger may still record.
    pub(super) fn release_lost(self: &Arc<SessionState>, key: Key, token: Token) {
        let session = self.id();
        if session.0 != 0 {
            self.release_with_retry(session, key, token, Box::new(|_| {}));
        }
    }

    fn confirm_later(&self, grant: GrantId) {
        if !self.context.engine.outcome_may_be_unknown() {
            return;
        }
        let mut releases = lock(&self.unconfirmed);
        let was_idle = releases.recent.is_empty() && releases.aged.is_empty();
        releases.recent.push(grant);
        drop(releases);
        if was_idle {
            self.wake_keeper();
        }
    }

    /// Checks the acknowledged releases that are due. Returns the time until the next check, in ns.
    pub(super) fn confirm_releases(self: &Arc<SessionState>, now: Moment) -> u64 {
        let mut releases = lock(&self.unconfirmed);
        if releases.recent.is_empty() && releases.aged.is_empty() {
            return u64::MAX;
        }
        if now.boottime_ns < releases.due_ns {
            return releases.due_ns - now.boottime_ns;
        }
        let recent = std::mem::take(&mut releases.recent);
        let mut due = std::mem::replace(&mut releases.aged, recent);
        releases.due_ns = now.boottime_ns + CONFIRM_AFTER_NS;
        drop(releases);
        // If the session has been reopened under a new ID, the old ID's grants have already ended.
        due.retain(|grant| grant.session == self.id());
        for page in due.chunks(GRANTS_PER_QUERY) {
            let (state, grants) = (self.clone(), page.to_vec());
            let done = move |result: Result<QueryResult>| {
                let statuses = match result {
                    Ok(QueryResult::Grants(statuses)) => statuses,
                    _ => vec![GrantStatus::Unknown; grants.len()],
                };
                for (grant, status) in grants.into_iter().zip(statuses) {
                    match status {
                        GrantStatus::Ended => {}
                        GrantStatus::Unknown if mutant!("unapplied-release-dropped") => {}
                        // The queried member lags and has not applied the grant yet, so it cannot
                        // tell whether the release committed. Check again later.
                        GrantStatus::Unknown => state.confirm_later(grant),
                        GrantStatus::Held | GrantStatus::Revoked => {
                            state.release_lost(grant.key, grant.token);
                        }
                    }
                }
            };
            self.context.engine.query_async(Query::Grants(page.to_vec()), Box::new(done));
        }
        CONFIRM_AFTER_NS
    }

    /// Cancels request `req`. The cancellation releases any locks that were granted to the request.
    pub(super) fn cancel_in_doubt(self: &Arc<SessionState>, keys: Vec<Key>, req: u64) {
        if mutant!("in-doubt-acquire-not-cancelled") {
            return;
        }
        let (state, session) = (self.clone(), self.id());
        let op = Op::Cancel { keys: keys.clone(), req };
        let done = Box::new(move |result: Result<Outcome>| match result {
            Err(e) if state.retries_after(&e) && state.id() == session => {
                state.retry_later(InDoubtRequest::Acquire(keys, req))
            }
            Ok(Outcome::Cancelled { was_granted: true }) => {
                tracing::info!(
                    session = state.name(),
                    "released a lock whose grant response was lost"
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
