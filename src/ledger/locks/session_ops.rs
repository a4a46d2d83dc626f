//! Whole-session operations: open, renew, close, take over and release all locks.

use crate::base::{SessionId, Token};

use super::super::bounds::entries;
use super::super::clock::HIDDEN_MS;
use super::super::outcome::{Outcome, TerminationReason};
use super::super::refusal::{LimitKind, Refusal, RequestFault};
use super::all_stripes::{AllStripes, StripeSet};
use super::session::Sessions;
use super::slab::{GATE, MANUAL, NONE, WAITING};
use super::stripe::Requester;

/// Maximum number of locks that a session takeover transfers. It bounds the work of one entry.
const TAKE_OVER_MAX: u64 = 4_096;

impl<S: StripeSet> AllStripes<'_, '_, S> {
    pub(crate) fn open_session(&mut self, nonce: u128, name: &str, ttl: u32) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        let p = &common.params;
        if let Some(answer) = self.known_session(nonce, name, ttl) {
            return answer;
        }
        if common.sessions.index().open >= p.max_sessions {
            return Outcome::Refused(Refusal::Limit {
                kind: LimitKind::Sessions,
                max: p.max_sessions,
            });
        }
        let (id, deadline) = common.sessions.open(nonce, name, ttl, now);
        self.cx.nearer |= common.note_deadline(deadline);
        Outcome::Session { id, remaining_ms: u64::from(ttl) }
    }

    /// Returns the outcome if no session should be created, because the request is invalid or the
    /// session is already open.
    fn known_session(&mut self, nonce: u128, name: &str, ttl: u32) -> Option<Outcome> {
        let now = self.cx.now();
        let common = self.common();
        if name.is_empty() || name.len() > crate::base::ids::NODE_ID_MAX {
            return Some(Outcome::Refused(Refusal::Invalid(RequestFault::Name)));
        }
        if !(common.params.min_ttl_ms..=common.params.max_ttl_ms).contains(&ttl) {
            return Some(Outcome::Refused(Refusal::Invalid(RequestFault::Ttl)));
        }
        let id = common.sessions.by_nonce(nonce, now)?;
        let deadline = common.sessions.find(id).map_or(0, |s| s.deadline());
        Some(Outcome::Session { id, remaining_ms: deadline.saturating_sub(now + HIDDEN_MS) })
    }

    pub(crate) fn take_over(
        &mut self,
        old: u128,
        nonce: u128,
        name: &str,
        ttl: u32,
        keep: bool,
        predecessor_exited: bool,
    ) -> Outcome {
        if old == nonce {
            return Outcome::Refused(Refusal::Invalid(RequestFault::Nonce));
        }
        if let Some(answer) = self.known_session(nonce, name, ttl) {
            return answer;
        }
        let now = self.cx.now();
        let common = self.common();
        let before = common.sessions.by_nonce(old, now);
        let Some((before, slot)) = before.and_then(|id| Some((id, common.sessions.find(id)?)))
        else {
            return Outcome::Refused(Refusal::NoSession);
        };
        let max = TAKE_OVER_MAX;
        let held = self.first_records_of(before, entries(max + 1));
        if keep && held.len() as u64 > max {
            return Outcome::Refused(Refusal::Limit { kind: LimitKind::LocksPerTakeOver, max });
        }
        let outcome = self.open_session(nonce, name, ttl);
        let Outcome::Session { id, remaining_ms } = outcome else { return outcome };
        let Some(heir) = common.sessions.find(id) else {
            return Outcome::Refused(Refusal::NoSession);
        };
        let asker = Requester { session: id, slot: heir, req: 0, flags: 0 };
        for (record_id, home, record) in held {
            let stripe = self.stripes.stripe(home);
            // Processing an earlier record may have removed this one or granted it a new token.
            if stripe.records[record].id != record_id || stripe.records[record].is(WAITING) {
                continue;
            }
            // An exited process has no open gate, so its leases can be treated as ordinary locks.
            if predecessor_exited {
                stripe.records[record].clear(GATE);
            }
            if keep {
                stripe.transfer(&mut self.cx, record, &asker);
            }
        }
        let upto = Token(common.last_token());
        common.sessions.supersede(slot, now);
        self.cx.forget_session(before);
        self.reap_slice();
        Outcome::TakenOver { id, remaining_ms, upto }
    }

    /// Removes up to one batch of records that belong to terminated sessions.
    fn reap_slice(&mut self) {
        let mut left = self.common().params.slice.max(1);
        self.reap(&mut left);
        if self.common().sessions.index().nearest() == Some(0) {
            // The batch was not enough. Request an immediate clock tick to continue the cleanup.
            self.cx.nearer |= self.common().note_deadline(0);
        }
    }

    /// Closes all sessions. Each held lock gets a lock-delay equal to its longest possible lease
    /// plus its own lock-delay.
    pub(crate) fn end_all_sessions(&mut self) {
        let now = self.cx.now();
        let common = self.common();
        let sessions = common.sessions.all();
        for session in &sessions {
            for (_, home, record) in self.records_of(*session) {
                let stripe = self.stripes.stripe(home);
                let r = &stripe.records[record];
                if r.is(WAITING) {
                    continue;
                }
                let lease = stripe.longest_lease(&self.cx, record);
                let (entry, delay) = (r.entry, lease.saturating_add(r.delay()));
                let why = TerminationReason::SessionExpired;
                stripe.lose(&mut self.cx, record, now, why, Some(delay));
                stripe.tidy(&self.cx, entry);
            }
        }
        for session in sessions {
            if let Some(slot) = common.sessions.find(session) {
                common.sessions.close(slot);
                self.cx.forget_session(session);
            }
        }
        while !common.sessions.index().dying.is_empty() {
            let mut left = u32::MAX;
            self.reap(&mut left);
        }
        common.note_deadline(now);
    }

    pub(crate) fn renew_session(&mut self, session: SessionId) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        let Some(slot) = common.sessions.find(session) else {
            return Outcome::Refused(Refusal::NoSession);
        };
        if common.nearest() <= now && Sessions::gap(slot, now) > u64::from(slot.shortest()) {
            // Grants whose TTL is shorter than the time since the last renewal have expired, and
            // this renewal must not revive them. Their timers have already removed them unless a
            // deadline is overdue.
            //
            // This block must have no other effects (I-13). A replica restored from a snapshot can
            // have a higher `min_ttl()` bound and skip the block.
            for (_, home, record) in self.records_of(session) {
                let stripe = self.stripes.stripe(home);
                let (entry, renewed) =
                    (stripe.records[record].entry, !stripe.records[record].is(WAITING | MANUAL));
                if renewed
                    && let Some((at, why @ TerminationReason::Expired)) =
                        stripe.lapse(&self.cx, record, now)
                {
                    stripe.lose(&mut self.cx, record, at, why, None);
                    stripe.grant_waiters(&mut self.cx, entry);
                    stripe.tidy(&self.cx, entry);
                }
            }
        }
        match common.sessions.renew(session, now) {
            Some(remaining_ms) => Outcome::Renewed { remaining_ms, clock_ms: now },
            None => Outcome::Refused(Refusal::NoSession),
        }
    }

    pub(crate) fn close_session(&mut self, session: SessionId) -> Outcome {
        if let Some(slot) = self.common().sessions.find(session) {
            self.common().sessions.close(slot);
            self.cx.forget_session(session);
        }
        self.reap_slice();
        Outcome::Closed
    }

    /// Returns a session's records in all stripes as (record ID, stripe, slab index), sorted by ID.
    pub(crate) fn records_of(&mut self, session: SessionId) -> Vec<(u64, usize, u32)> {
        self.first_records_of(session, usize::MAX)
    }

    /// Like [`AllStripes::records_of`], but returns only the first `limit` records.
    fn first_records_of(&mut self, session: SessionId, limit: usize) -> Vec<(u64, usize, u32)> {
        let mut found = Vec::new();
        let Some(slot) = self.common().sessions.find(session) else { return found };
        for number in (0..self.stripes.count()).filter(|n| slot.may_be_in(*n)) {
            let stripe = self.stripes.stripe(number);
            let mut at = stripe.first_of(session).unwrap_or(NONE);
            let end = found.len().saturating_add(limit);
            while at != NONE && found.len() < end {
                found.push((stripe.records[at].id, number, at));
                at = stripe.records[at].next_in_list;
            }
        }
        found.sort_unstable();
        found.truncate(limit);
        found
    }

    pub(crate) fn release_all(&mut self, session: SessionId) -> Outcome {
        let mut count = 0;
        for (id, home, record) in self.records_of(session) {
            let stripe = self.stripes.stripe(home);
            if stripe.records[record].id == id && !stripe.records[record].is(WAITING) {
                stripe.surrender(&mut self.cx, record);
                count += 1;
            }
        }
        Outcome::ReleasedMany { count }
    }
}
