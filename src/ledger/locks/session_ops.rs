//! Whole-session operations: open, renew, close, take over and release all locks.
//!
//! In a *takeover*, a new session replaces a live one and can inherit its locks. The caller must
//! present the old session's secret.

use crate::base::{SessionId, Token};

use super::super::bounds::limit_to_usize;
use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::outcome::{Outcome, TerminationReason};
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::all_stripes::{AllStripes, StripeSet};
use super::session::{SessionSlot, Sessions, TerminatedSession};
use super::short_grants::EXPIRIES_PER_RENEWAL;
use super::slab::{GATE, MANUAL, NONE, WAITING};
use super::stripe::Requester;
use super::timer::ExpiryTarget;

/// Maximum number of locks that a session takeover transfers. It bounds the work of one log entry.
const TAKE_OVER_MAX: u64 = 2_048;

impl<S: StripeSet> AllStripes<'_, '_, S> {
    pub(crate) fn open_session(&mut self, secret: u128, name: &str, ttl: u32) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        let p = &common.params;
        if let Some(existing) = self.check_open_request(secret, name, ttl) {
            return existing;
        }
        if common.sessions.index().open >= p.max_sessions {
            return Outcome::Rejected(Rejection::Limit {
                kind: LimitKind::Sessions,
                max: p.max_sessions,
            });
        }
        let (id, deadline) = common.sessions.open(secret, name, ttl, now);
        self.cx.has_earlier_deadline |= common.register_deadline(deadline);
        Outcome::Session { id, remaining_ms: u64::from(ttl) }
    }

    /// Returns `None` if a session should be created. Otherwise returns the request's outcome: a
    /// rejection, or the session that is already open with this secret.
    fn check_open_request(&mut self, secret: u128, name: &str, ttl: u32) -> Option<Outcome> {
        let now = self.cx.now();
        let common = self.common();
        if name.is_empty() || name.len() > crate::base::ids::NODE_ID_MAX {
            return Some(Outcome::Rejected(Rejection::Invalid(InvalidField::Name)));
        }
        if !(common.params.min_ttl_ms..=common.params.max_ttl_ms).contains(&ttl) {
            return Some(Outcome::Rejected(Rejection::Invalid(InvalidField::Ttl)));
        }
        let id = common.sessions.by_secret(secret, now)?;
        let deadline = common.sessions.find(id).map_or(0, |s| s.deadline());
        Some(Outcome::Session {
            id,
            remaining_ms: deadline.saturating_sub(now + ROUNDING_MARGIN_MS),
        })
    }

    pub(crate) fn take_over(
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
                let max_token = Token(self.common().last_token());
                return Outcome::TakenOver { id, remaining_ms, max_token };
            }
            Some(rejection) => return rejection,
            None => {}
        }
        let now = self.cx.now();
        let common = self.common();
        let predecessor = common.sessions.by_secret(old_secret, now);
        let Some((predecessor, slot)) =
            predecessor.and_then(|id| Some((id, common.sessions.find(id)?)))
        else {
            return Outcome::Rejected(Rejection::NoSession);
        };
        let max = TAKE_OVER_MAX;
        let held = self.first_records_of(predecessor, limit_to_usize(max + 1));
        if keep_locks && held.len() as u64 > max {
            return Outcome::Rejected(Rejection::Limit { kind: LimitKind::LocksPerTakeOver, max });
        }
        let outcome = self.open_session(secret, name, ttl);
        let Outcome::Session { id, remaining_ms } = outcome else { return outcome };
        let Some(successor) = common.sessions.find(id) else {
            return Outcome::Rejected(Rejection::NoSession);
        };
        let requester = Requester { session: id, slot: successor, req: 0, flags: 0 };
        for (record_id, stripe_index, record) in held {
            let stripe = self.stripes.stripe(stripe_index);
            // An earlier iteration may have removed this record or given it a new token.
            if stripe.records[record].id != record_id || stripe.records[record].is(WAITING) {
                continue;
            }
            // A gate's lease is normally not transferred, and stays unavailable until it expires,
            // because the old process may still admit writes. A process that has exited admits no
            // writes, so its gate leases can be treated as ordinary locks.
            if predecessor_exited {
                stripe.records[record].clear(GATE);
            }
            if keep_locks {
                stripe.transfer(&mut self.cx, record, &requester);
            }
        }
        let max_token = Token(common.last_token());
        if common.sessions.supersede(slot, now) {
            self.cx.remove_session_from_components(predecessor);
        }
        self.reap_batch(predecessor);
        Outcome::TakenOver { id, remaining_ms, max_token }
    }

    /// Removes as much of a session that has just terminated as the budget allows.
    fn reap_batch(&mut self, session: SessionId) {
        if self.reap_session(session) {
            let terminated = &mut self.common().sessions.index().terminated;
            if let Some(at) = terminated.iter().rposition(|t| *t == TerminatedSession(session)) {
                terminated.remove(at);
            }
        }
        if self.common().sessions.index().next_deadline() == Some(0) {
            // The batch was not enough. Request an immediate `Op::Tick` to continue the cleanup.
            self.cx.has_earlier_deadline |= self.common().register_deadline(0);
        }
    }

    /// Closes all sessions. Lock holders may not know yet that their sessions are closed. Each held
    /// lock therefore stays unavailable until its lease has certainly expired, and then for the
    /// lock-delay that its holder requested.
    pub(crate) fn close_all_sessions(&mut self) {
        let now = self.cx.now();
        let common = self.common();
        let sessions = common.sessions.all();
        for session in &sessions {
            for (_, stripe_index, record) in self.records_of(*session) {
                let stripe = self.stripes.stripe(stripe_index);
                let r = &stripe.records[record];
                if r.is(WAITING) {
                    continue;
                }
                let lease = stripe.longest_lease(&self.cx, record);
                let (entry, delay) = (r.entry, lease.saturating_add(r.delay()));
                let reason = TerminationReason::SessionExpired;
                stripe.terminate_grant(&mut self.cx, record, now, reason, Some(delay));
                stripe.remove_if_unused(&self.cx, entry);
            }
        }
        for session in sessions {
            if common.sessions.find(session).is_some_and(|slot| common.sessions.close(slot)) {
                self.cx.remove_session_from_components(session);
            }
        }
        while !common.sessions.index().terminated.is_empty() {
            self.cx.budget = u32::MAX;
            self.reap();
        }
        common.register_deadline(now);
    }

    pub(crate) fn renew_session(&mut self, session: SessionId) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        let Some(slot) = common.sessions.find(session) else {
            return Outcome::Rejected(Rejection::NoSession);
        };
        // A grant has expired if its TTL is shorter than the time since the last renewal. This
        // renewal must not revive such grants. Normally their timers have already removed them.
        if common.concurrent {
            self.remove_expired_grants(slot, now);
        } else if !self.remove_first_expired_grants(slot, now) {
            return Outcome::Rejected(Rejection::ExpiryPending);
        }
        let Some(remaining_ms) = common.sessions.renew(session, now) else {
            return Outcome::Rejected(Rejection::NoSession);
        };
        for stripe_index in 0..self.stripes.count() {
            self.stripes.stripe(stripe_index).reschedule_classes(&mut self.cx, slot);
        }
        Outcome::Renewed { remaining_ms, clock_ms: now }
    }

    /// Removes a few of a session's expired short grants. Returns whether none is left.
    fn remove_first_expired_grants(&mut self, slot: &SessionSlot, now: u64) -> bool {
        // Renewals go ahead of all other operations, so they leave the wait queues to expiry.
        self.cx.budget = 0;
        for _ in 0..EXPIRIES_PER_RENEWAL {
            let Some((stripe_index, record)) = self.first_expired(slot, now) else { return true };
            self.remove_if_expired(stripe_index, record, now);
        }
        self.first_expired(slot, now).is_none()
    }

    fn first_expired(&mut self, slot: &SessionSlot, now: u64) -> Option<(usize, u32)> {
        let expiries = (0..self.stripes.count())
            .filter_map(|n| Some((self.stripes.stripe(n).first_expiry(slot)?, n)));
        let (timer, stripe_index) = expiries.min().filter(|(timer, _)| timer.at <= now)?;
        let ExpiryTarget::Record(record) = timer.target else { return None };
        Some((stripe_index, record))
    }

    /// Removes all of a session's expired short grants, in a ledger that does not index them.
    fn remove_expired_grants(&mut self, slot: &SessionSlot, now: u64) {
        if self.common().next_deadline() <= now
            && Sessions::time_since_renewal(slot, now) > u64::from(slot.min_ttl())
        {
            for (id, stripe_index, record) in self.records_of(slot.id()) {
                let r = &self.stripes.stripe(stripe_index).records[record];
                if r.id == id && !r.is(WAITING | MANUAL) {
                    self.remove_if_expired(stripe_index, record, now);
                }
            }
        }
    }

    fn remove_if_expired(&mut self, stripe_index: usize, record: u32, now: u64) {
        let stripe = self.stripes.stripe(stripe_index);
        if let Some((at, reason)) = stripe.termination(&self.cx, record, now) {
            let entry = stripe.records[record].entry;
            stripe.terminate_grant(&mut self.cx, record, at, reason, None);
            stripe.grant_waiters(&mut self.cx, entry);
            stripe.remove_if_unused(&self.cx, entry);
        }
    }

    pub(crate) fn close_session(&mut self, session: SessionId) -> Outcome {
        let sessions = &self.common().sessions;
        if sessions.find(session).is_some_and(|slot| sessions.close(slot)) {
            self.cx.remove_session_from_components(session);
        }
        self.reap_batch(session);
        Outcome::Closed
    }

    /// Returns a session's records in all stripes as (record ID, stripe, slab index), sorted by ID.
    pub(crate) fn records_of(&mut self, session: SessionId) -> Vec<(u64, usize, u32)> {
        self.first_records_of(session, usize::MAX)
    }

    /// Like [`AllStripes::records_of`], but returns only the first `limit` records.
    fn first_records_of(&mut self, session: SessionId, limit: usize) -> Vec<(u64, usize, u32)> {
        let mut records = Vec::new();
        let Some(slot) = self.common().sessions.find(session) else { return records };
        for stripe_index in (0..self.stripes.count()).filter(|n| slot.may_use_stripe(*n)) {
            let stripe = self.stripes.stripe(stripe_index);
            let mut at = stripe.first_record_of(session).unwrap_or(NONE);
            let end = records.len().saturating_add(limit);
            while at != NONE && records.len() < end {
                records.push((stripe.records[at].id, stripe_index, at));
                at = stripe.records[at].next_in_list;
            }
        }
        records.sort_unstable();
        records.truncate(limit);
        records
    }

    pub(crate) fn release_all(&mut self, session: SessionId) -> Outcome {
        let mut count = 0;
        for (id, stripe_index, record) in self.records_of(session) {
            let stripe = self.stripes.stripe(stripe_index);
            if stripe.records[record].id == id && !stripe.records[record].is(WAITING) {
                stripe.release_grant(&mut self.cx, record);
                count += 1;
            }
        }
        Outcome::ReleasedMany { count }
    }
}
