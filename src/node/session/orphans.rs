//! Finds and releases *orphans*: grants that session renewals keep alive, but that no caller owns.
//!
//! A failed request is cancelled (see `in_doubt`), which normally leaves nothing behind. However,
//! the ledger remembers only the latest cancellations, so a request that is delayed for long enough
//! can still be granted. Once any lock request has failed, the session therefore periodically
//! *audits* its grants: it reads them from the ledger, and releases the orphans. Inherited locks
//! become orphans if the host has not collected them after [`INHERITED_RESERVATION`].
//!
//! # Why it is safe
//! - A request is *open* from before it is sent until after its grants are in the holder's view.
//!   The audit checks for an open request first and the holder's view second, so it cannot miss a
//!   grant that is passing from one to the other.
//! - A release names its token, so a stale read can only repeat the release of an ended grant.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use super::state::SessionState;
use crate::base::sync::lock;
use crate::base::{Moment, Result};
use crate::ledger::{PAGE_MAX, Query, QueryResult, RenewalMode, SessionGrant};
use crate::node::event::LossReason;

const AUDIT_INTERVAL: Duration = Duration::from_secs(10);
/// How long inherited locks stay reserved for the host.
const INHERITED_RESERVATION: Duration = Duration::from_secs(60);
/// The request ID that the ledger records for an inherited lock.
pub(super) const INHERITED_REQUEST: u64 = 0;

#[derive(Default)]
pub(super) struct GrantAudit {
    /// Number of [`OpenRequest`] values, by request ID.
    open: HashMap<u64, u32>,
    /// Start of the current audit interval; `None` while the session can have no orphan.
    interval_start: Option<Moment>,
    /// The send time of the request by which the session inherited locks, if it did.
    inherited_at: Option<Moment>,
}

/// Owns the grants of a lock request until they are in the holder's view.
pub(super) struct OpenRequest {
    state: Arc<SessionState>,
    /// Request ID known to the ledger.
    pub(super) id: u64,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.state.audit).open.entry(self.id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl SessionState {
    pub(super) fn begin_request(self: &Arc<SessionState>, id: u64) -> OpenRequest {
        *lock(&self.audit).open.entry(id).or_default() += 1;
        OpenRequest { state: self.clone(), id }
    }

    /// Starts the periodic audits. Most sessions never need them, and so cause no reads.
    pub(super) fn start_audits(&self) {
        if self.context.engine.outcome_may_be_unknown() {
            lock(&self.audit).interval_start.get_or_insert_with(|| self.context.now());
        }
    }

    /// Starts the period in which the host can collect its inherited locks.
    pub(super) fn reserve_inherited(&self, sent: Moment) {
        lock(&self.audit).inherited_at = Some(sent);
        self.start_audits();
    }

    pub(super) fn inherited_at(&self) -> Option<Moment> {
        lock(&self.audit).inherited_at
    }

    /// Starts an audit if one is due.
    pub(super) fn audit_if_due(self: &Arc<SessionState>, now: Moment) {
        let elapsed = |since: Moment| Duration::from_nanos(since.elapsed_ns(now));
        let mut audit = lock(&self.audit);
        if audit.interval_start.is_none_or(|start| elapsed(start) < AUDIT_INTERVAL) {
            return;
        }
        audit.interval_start = Some(now);
        let has_lapsed = audit.inherited_at.is_some_and(|at| elapsed(at) >= INHERITED_RESERVATION);
        drop(audit);
        if has_lapsed {
            self.end_reservation();
        }
        let state = self.clone();
        let done = move |result: Result<QueryResult>| {
            // After an error, the next audit tries again.
            let Ok(QueryResult::Held(grants)) = result else { return };
            for SessionGrant { key, token, .. } in
                grants.into_iter().filter(|grant| state.is_orphan(grant))
            {
                tracing::debug!(session = state.name(), %key, "releasing a lock without an owner");
                state.release_lost(key, token);
            }
        };
        let query = Query::Held { session: self.id(), limit: PAGE_MAX };
        self.context.engine.query_async(query, Box::new(done));
    }

    fn is_orphan(&self, grant: &SessionGrant) -> bool {
        // Ownership passes in the order of these checks. A gate keeps a revoked lease until its
        // writes in flight have finished.
        grant.renew != RenewalMode::Manual
            && !self.is_reserved(grant.token)
            && !self.is_open_request(grant.req)
            && self.grants.any_ttl_ns(grant.token).is_none()
            && !self.is_gate_lease(grant.token)
            && !self.awaits_confirmation(grant)
    }

    /// Returns whether the host may still be stopping its work under a grant that was taken from
    /// it. If the host never confirms, the ledger ends the session.
    fn awaits_confirmation(&self, grant: &SessionGrant) -> bool {
        grant.renew == RenewalMode::Gate
            && matches!(
                self.loss_reason(grant.token),
                Some(LossReason::Forced | LossReason::Revoked)
            )
    }

    fn is_open_request(&self, id: u64) -> bool {
        lock(&self.audit).open.contains_key(&id)
    }
}
