//! Makes sure that a lock which no caller holds becomes free. Session renewals would otherwise keep
//! it alive for ever.
//!
//! - A request is *in doubt* if it has failed but may have taken effect. A lock request in doubt is
//!   cancelled. Cancellations and releases name their request or token, so they can be repeated
//!   until the ledger responds.
//! - A Raft leader may acknowledge a release before committing it, and then fail. So the holder
//!   later confirms that the grant has ended, and releases it again if it has not.
//! - The ledger remembers only the latest cancellations, so a request that is delayed for long
//!   enough can still be granted. Once any lock request has failed, the holder therefore *audits*
//!   the session periodically. It reads its grants, and releases the *orphans*, which have neither
//!   a row nor a claim, and are not in the holder's view.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::SeqCst;

use super::outbox::{Lane, Purpose, Row, RowId};
use super::{Effect, Holder, Notice, Read, Requester, Step};
use crate::base::clock::NS_PER_MS;
use crate::base::{CollectTree, Error, Key, Result, SessionId, Status, Token};
use crate::engine::GRANTS_PER_QUERY;
use crate::ledger::{
    GrantId, GrantStatus, Op, Outcome, PAGE_MAX, Query, QueryResult, Rejection, RenewalMode,
    SessionGrant,
};
use crate::node::event::LossReason;

/// Maximum number of releases and cancellations that a session sends at once. More could fill the
/// queues that it shares with other sessions.
pub(in crate::node::session) const CLEANUPS_IN_FLIGHT_MAX: usize = 2_048;
/// Unless the leader fails, every member applies a release within this time.
const CONFIRM_AFTER_NS: u64 = 400 * NS_PER_MS;
const AUDIT_INTERVAL_NS: u64 = 10_000 * NS_PER_MS;

/// Releases that are acknowledged, but not known to be committed. One query confirms many.
pub(super) struct Unconfirmed {
    /// Each release with the time of its acknowledgement, oldest first.
    pub(super) releases: VecDeque<(u64, GrantId)>,
    /// When the next query is due, in BOOTTIME ns, or `u64::MAX` if there is no release.
    pub(super) due_ns: u64,
}

impl Unconfirmed {
    pub(super) fn new() -> Unconfirmed {
        Unconfirmed { releases: VecDeque::new(), due_ns: u64::MAX }
    }
}

/// Returns whether a request that failed with this error may have taken effect.
pub(in crate::node::session) fn in_doubt(error: &Error) -> bool {
    error.status() == Status::Unavailable
}

/// Returns whether a cleanup is repeated after this error. A full queue or a refused connection
/// rejects the request for certain, but nobody else would repeat it.
pub(in crate::node::session) fn is_retried_after(error: &Error, has_log: bool) -> bool {
    in_doubt(error) || (has_log && matches!(error.status(), Status::Limit | Status::Refused))
}

impl<C> Holder<C> {
    /// Sends a request until the ledger responds. `caller` receives the first result.
    pub(in crate::node::session) fn clean_up(
        &mut self,
        step: &mut Step<C>,
        session: SessionId,
        op: Op,
        caller: Option<C>,
    ) {
        // A call must not wait behind a backlog, and a closed session's node may be about to stop.
        let is_urgent = caller.is_some() || self.open().is_none();
        let lane = if is_urgent { Lane::Direct } else { Lane::Cleanup };
        self.submit(step, session, Row { caller, ..Row::new(op, lane, Purpose::Cleanup) });
    }

    pub(in crate::node::session) fn release(
        &mut self,
        step: &mut Step<C>,
        session: SessionId,
        key: Key,
        token: Token,
        caller: Option<C>,
    ) {
        self.end_delay(&key, token);
        self.clean_up(step, session, Op::Release { key, token }, caller);
    }

    /// Cancels the lock request `op`, which also releases its grants, whose tokens may be unknown.
    pub(super) fn cancel_request(&mut self, step: &mut Step<C>, op: &Op) {
        let (keys, spec, req) = match op {
            Op::Acquire { key, spec, req, .. } => (vec![key.clone()], spec, *req),
            Op::AcquireAll { keys, spec, req, .. } => (keys.clone(), spec, *req),
            _ => return,
        };
        let is_gate = spec.renew == RenewalMode::Gate;
        let requester = if is_gate { Requester::Gate } else { Requester::Host };
        let lane = self.open().map_or(Lane::Direct, |_| self.lane_of(requester, Lane::Cleanup));
        self.submit(step, self.id(), Row::new(Op::Cancel { keys, req }, lane, Purpose::Cleanup));
        self.start_audits(step);
    }

    pub(super) fn on_cleanup(
        &mut self,
        step: &mut Step<C>,
        id: RowId,
        mut row: Row<C>,
        result: Result<Outcome>,
    ) {
        let result = result.and_then(|outcome| match outcome {
            Outcome::Rejected(unknown @ Rejection::OutcomeEvicted) => Err(unknown.into()),
            outcome => Ok(outcome),
        });
        let (caller, has_log) = (row.caller.take(), self.settings.outcome_may_be_unknown);
        match (&result, &row.op) {
            (Err(error), _) if is_retried_after(error, has_log) && self.open().is_some() => {
                let lane = if row.lane == Lane::Direct { Lane::Cleanup } else { row.lane };
                self.outbox.push_failed(id, Row { lane, ..row });
                self.renew_soon(step);
            }
            (Ok(Outcome::Released), Op::Release { key, token }) if has_log => {
                let grant = GrantId { session: self.id(), key: key.clone(), token: *token };
                self.confirm_later(step, grant);
            }
            (Ok(Outcome::Cancelled { was_granted: true }), _) => {
                step.effects.push(Effect::Notice(Notice::ReleasedUnclaimedGrant));
            }
            _ => {}
        }
        self.answer(step, caller, result);
    }

    /// Sends the rows again that have failed, because a renewal has reached the ledger.
    pub(super) fn retry_failed_rows(&mut self, step: &mut Step<C>) {
        let has_orchestrator = step.has_orchestrator;
        for lane in self.outbox.lanes.keys().copied().collect::<Vec<_>>() {
            self.outbox.retry(step, lane, |op| !(has_orchestrator && ends_orchestrator(op)));
        }
    }

    fn confirm_later(&mut self, step: &Step<C>, grant: GrantId) {
        let now_ns = step.now.boottime_ns;
        if grant.session == self.id()
            && let Some(open) = self.open_mut()
        {
            open.unconfirmed.releases.push_back((now_ns, grant));
            open.unconfirmed.due_ns = open.unconfirmed.due_ns.min(now_ns + CONFIRM_AFTER_NS);
        }
    }

    pub(super) fn confirm_releases_if_due(&mut self, step: &mut Step<C>) {
        let now_ns = step.now.boottime_ns;
        let Some(open) = self.open_mut().filter(|open| open.unconfirmed.due_ns <= now_ns) else {
            return;
        };
        let Unconfirmed { releases, due_ns } = &mut open.unconfirmed;
        let aged = releases.iter().take_while(|(at, _)| at + CONFIRM_AFTER_NS <= now_ns).count();
        let grants: Vec<GrantId> = releases.drain(..aged).map(|(_, grant)| grant).collect();
        *due_ns = if releases.is_empty() { u64::MAX } else { now_ns + CONFIRM_AFTER_NS };
        for page in grants.chunks(GRANTS_PER_QUERY) {
            let query = Query::Grants(page.to_vec());
            step.effects.push(Effect::Query(query, Read::Releases(page.to_vec())));
        }
    }

    pub(super) fn on_release_statuses(
        &mut self,
        step: &mut Step<C>,
        grants: Vec<GrantId>,
        result: Result<QueryResult>,
    ) {
        let statuses = match result {
            Ok(QueryResult::Grants(statuses)) => statuses,
            _ => vec![GrantStatus::Unknown; grants.len()],
        };
        for (grant, status) in grants.into_iter().zip(statuses) {
            match status {
                GrantStatus::Ended => {}
                // The member lags and has not applied the grant yet, so it cannot tell.
                GrantStatus::Unknown => self.confirm_later(step, grant),
                GrantStatus::Held | GrantStatus::Revoked => {
                    self.release(step, grant.session, grant.key, grant.token, None);
                }
            }
        }
    }

    /// Starts the periodic audits. Most sessions never need them, and so cause no reads.
    pub(super) fn start_audits(&mut self, step: &Step<C>) {
        if self.settings.outcome_may_be_unknown
            && let Some(open) = self.open_mut()
        {
            open.audit_ns = open.audit_ns.min(step.now.boottime_ns + AUDIT_INTERVAL_NS);
        }
    }

    pub(super) fn audit_if_due(&mut self, step: &mut Step<C>) {
        let (now, session) = (step.now, self.id());
        let is_responding = step.published.is_responding.load(SeqCst);
        let Some(open) = self.open_mut().filter(|o| is_responding && o.audit_ns <= now.boottime_ns)
        else {
            return;
        };
        open.audit_ns = now.boottime_ns + AUDIT_INTERVAL_NS;
        if let Some(inherited) = &mut open.inherited {
            inherited.end_reservation_if_due(now);
        }
        let query = Query::Held { session, limit: PAGE_MAX };
        step.effects.push(Effect::Query(query, Read::Audit(session)));
    }

    /// The read may be stale. A release names its token, so it can then only repeat the release of
    /// a grant that has ended.
    pub(super) fn find_orphans(&mut self, step: &mut Step<C>, grants: Vec<SessionGrant>) {
        // The grants of a closed session have left the holder's view, but may still be in use.
        if self.open().is_none() {
            return;
        }
        let claims = self.waits.values().filter_map(|wait| wait.claim.as_ref());
        let claimed: BTreeSet<RowId> = claims.map(|claim| claim.request).collect_tree();
        for SessionGrant { key, token, renew, req, .. } in grants {
            // The host may still be stopping its work under a grant that was taken from it. If it
            // never confirms, the ledger ends the session.
            let awaits_confirmation = renew == RenewalMode::Gate
                && matches!(
                    self.loss_reason(token),
                    Some(LossReason::Forced | LossReason::Revoked)
                );
            let has_owner = self.outbox.rows.contains_key(&RowId(req))
                || claimed.contains(&RowId(req))
                || step.grants.any_ttl_ns(token).is_some()
                || self.is_reserved(step.grants, token)
                || awaits_confirmation;
            if renew != RenewalMode::Manual && !has_owner {
                step.effects.push(Effect::Orphan(self.id(), key, token));
            }
        }
    }
}

/// Returns whether an operation deregisters the session's orchestrator. It names only the session,
/// so its retry must wait while a later orchestrator uses that session.
fn ends_orchestrator(op: &Op) -> bool {
    *op == Op::from(crate::ledger::schedules::OrchOp::Leave)
}
