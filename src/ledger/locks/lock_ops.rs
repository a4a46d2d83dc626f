//! Single-key lock operations.

use crate::base::mutant::mutant;
use hashbrown::hash_table::Entry as Bucket;

use crate::base::{SessionId, Token};

use super::super::clock::HIDDEN_MS;
use super::super::command::{Spec, WHY_MAX, WaitLimit};
use super::super::component::Eligibility;
use super::super::event::Event;
use super::super::outcome::{Obstacle, Outcome, TerminationReason, WaitEnd};
use super::super::refusal::{LimitKind, Refusal, RequestFault};
use super::common::{OpContext, refuse};
use super::session::{SessionLiveness, SessionSlot, Sessions, end_reasons};
use super::slab::{
    GATE, GROUP, GrantTerms, HashedKey, KeyEntry, LockRecord, MANUAL, NONE, PERMITS, PackedKey,
    Revocation, SHARED, WAITING,
};
use super::stripe::{RequestOrigin, Requester, Stripe};
use super::timer::ExpiryTarget;

impl Stripe {
    /// Grants the lock if it is available. Otherwise queues the request, if `wait` allows it.
    #[inline]
    pub(crate) fn acquire(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        asks: RequestOrigin,
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        // Session cleanup needs this stripe, so it cannot run concurrently. Even if the session
        // terminates now, cleanup will find the grant created here.
        let Some(slot) = common.sessions.living(asks.session, now) else {
            return refuse(Refusal::NoSession);
        };
        if let Err(refusal) = common.check_spec(spec) {
            return refuse(refusal);
        }
        if slot.was_cancelled(asks.req) {
            return refuse(Refusal::Cancelled);
        }
        let wait = wait.filter(|ms| *ms != 0);
        let asker = &Requester { session: asks.session, slot, req: asks.req, flags: asks.flags };
        if self.spare == 0 && !self.need(cx, 1) {
            // Other stripes may have unused reservations, which only the all-stripes path reclaims.
            let max = cx.common.params.max_locks;
            return if cx.has_all_stripes {
                refuse(Refusal::Limit { kind: LimitKind::Locks, max })
            } else {
                cx.escalate()
            };
        }
        let terms = GrantTerms::of(spec, 0);
        let rule = if probe.is_reserved() {
            common.eligibility(&probe.key.to_key(), asks.session)
        } else {
            Eligibility::Unrestricted
        };
        if rule == Eligibility::Excluded {
            let entry = self.entry_for(cx, probe);
            return self.acquire_busy(cx, entry, asker, terms, wait, rule);
        }
        let entries = &self.entries;
        let same = |&e: &u32| probe.is(&entries[e].name);
        let rehash = |&e: &u32| common.hash_name(&entries[e].name);
        match self.table.for_hash_mut(probe.hash).entry(probe.hash, same, rehash) {
            Bucket::Vacant(bucket) => {
                let entry = self.entries.take();
                bucket.insert(entry);
                self.entries[entry] = KeyEntry { name: probe.name(), holds: NONE, extra: NONE };
                if !common.shared {
                    self.index_key(cx, entry);
                }
                let token = cx.common.take_tokens(1);
                self.grant(cx, asker, entry, token, terms)
            }
            Bucket::Occupied(bucket) => {
                let entry = *bucket.get();
                self.acquire_busy(cx, entry, asker, terms, wait, rule)
            }
        }
    }

    /// Slow path of `acquire`, for a key that has a holder, a waiter or a lock-delay, or for which
    /// the session is ineligible.
    fn acquire_busy(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        asker: &Requester<'_>,
        terms: GrantTerms<'_>,
        wait: WaitLimit,
        rule: Eligibility,
    ) -> Outcome {
        if !cx.has_all_stripes && self.groups_in(entry) {
            return cx.escalate();
        }
        let kind = terms.flags & (SHARED | PERMITS);
        if let Some(extra) = self.extra(entry)
            && kind == PERMITS
            && extra.permit_users != 0
            && extra.limit != terms.limit
        {
            return refuse(Refusal::Invalid(RequestFault::PermitLimit));
        }
        self.expire_holders(cx, entry, kind == PERMITS);
        let (waiting, delayed) =
            self.extra(entry).map_or((0, false), |x| (x.waiting, x.delay_until != 0));
        // If a ranked lock is free, all its waiters are ineligible, so they can be bypassed.
        let is_next = match rule {
            Eligibility::Unrestricted => waiting == 0,
            Eligibility::Rank(_) => true,
            Eligibility::Excluded => false,
        };
        let outcome = if is_next && !delayed && self.fits(entry, kind, terms.amount) {
            let token = cx.common.take_tokens(1);
            self.grant(cx, asker, entry, token, terms)
        } else if let Some(wait) = wait {
            let max = cx.common.params.max_waiters_per_key;
            if waiting >= max {
                Outcome::Refused(Refusal::Limit {
                    kind: LimitKind::WaitersPerKey,
                    max: u64::from(max),
                })
            } else {
                let ticket = cx.common.take_tokens(1);
                Outcome::Queued { position: self.enqueue(cx, asker, entry, ticket, wait, terms) }
            }
        } else {
            Outcome::Held(self.obstacle(cx, entry))
        };
        self.tidy(cx, entry);
        outcome
    }

    /// Describes what blocks a key: its first holder and its lock-delay.
    pub(crate) fn obstacle(&self, cx: &mut OpContext<'_>, entry: u32) -> Obstacle {
        let now = cx.now();
        let delay_ms = self.extra(entry).map_or(0, |x| x.delay_until.saturating_sub(now));
        match self.entries[entry].holds {
            NONE => Obstacle { delay_ms, ..Obstacle::default() },
            first => Obstacle {
                token: Token(self.records[first].id),
                session: self.session_of(cx, first),
                remaining_ms: self.remaining(cx, first, now),
                delay_ms,
            },
        }
    }

    /// Grants one key of a multi-key request. The caller has checked that all keys are available.
    pub(crate) fn grant_part(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        asker: &Requester<'_>,
        token: u64,
        spec: &Spec,
    ) -> Outcome {
        let entry = self.entry_for(cx, probe);
        self.grant(cx, asker, entry, token, GrantTerms::of(spec, 0))
    }

    /// Adds a multi-key request to the wait queue of one of its keys.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn enqueue_part(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        asker: &Requester<'_>,
        ticket: u64,
        wait: u64,
        spec: &Spec,
    ) -> u32 {
        let entry = self.entry_for(cx, probe);
        self.enqueue(cx, asker, entry, ticket, wait, GrantTerms::of(spec, GROUP))
    }

    /// Returns the session's grant with this token. Expired grants are excluded only if the
    /// operation has already read the clock.
    fn current(
        &self,
        cx: &OpContext<'_>,
        entry: u32,
        session: SessionId,
        slot: &SessionSlot,
        token: Token,
    ) -> Option<u32> {
        let record = if mutant!("renew-without-token") {
            Some(self.entries[entry].holds).filter(|first| *first != NONE)?
        } else {
            self.find_holder(entry, token.0)?
        };
        let r = &self.records[record];
        Self::is_current(cx, r, self.lists[r.list].slot, session, slot).then_some(record)
    }

    /// Returns whether a grant belongs to `session` and, if the clock has been read, is unexpired.
    /// `owner_slot` is the slot index of the grant's owner.
    #[inline]
    fn is_current(
        cx: &OpContext<'_>,
        r: &LockRecord,
        of: u32,
        session: SessionId,
        slot: &SessionSlot,
    ) -> bool {
        (of == Sessions::slot_number(session) || mutant!("release-by-anybody"))
            && cx.known_now().is_none_or(|now| now < Self::deadline(r, slot).0)
    }

    /// Checks that the session currently holds the key with this token. The error contains the
    /// first holder's token, or 0 if the key is free.
    pub(crate) fn holds(
        &self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> Result<(), Token> {
        let now = cx.now();
        let entry = self.find(probe);
        let mine = cx
            .common
            .sessions
            .living(session, now)
            .and_then(|slot| entry.and_then(|e| self.current(cx, e, session, slot, token)))
            .filter(|&record| !self.records[record].awaits_confirmation());
        match (mine, self.not_holder(entry)) {
            (None, Outcome::NotHolder { current }) => Err(current),
            _ => Ok(()),
        }
    }

    fn not_holder(&self, entry: Option<u32>) -> Outcome {
        let current = match entry.map(|e| self.entries[e].holds) {
            None | Some(NONE) => 0,
            Some(first) => self.records[first].id,
        };
        Outcome::NotHolder { current: Token(current) }
    }

    #[inline]
    pub(crate) fn release(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> Outcome {
        let common = cx.common;
        let living = |slot: &&SessionSlot| matches!(slot.life(), SessionLiveness::Renewed(_));
        let Some(slot) = common.sessions.find(session).filter(living) else {
            return refuse(Refusal::NoSession);
        };
        let entries = &self.entries;
        let table = self.table.for_hash_mut(probe.hash);
        let Ok(bucket) = table.find_entry(probe.hash, |&e| probe.is(&entries[e].name)) else {
            return self.not_holder(None);
        };
        let entry = *bucket.get();
        let KeyEntry { holds: first, extra, .. } = self.entries[entry];
        // Fast path: a sole holder with no waiters, lock-delay or watchers. It needs no clock read.
        if extra == NONE && first != NONE && !common.watched.any() {
            let r = &self.records[first];
            if r.delay() == 0 && r.amount() == 1 {
                if (r.id != token.0 && !mutant!("release-without-token"))
                    || !Self::is_current(cx, r, self.lists[r.list].slot, session, slot)
                {
                    return self.not_holder(Some(entry));
                }
                // No waiters or other holders remain, so remove the key's entry.
                bucket.remove();
                if !common.shared {
                    self.unindex_key(entry);
                }
                self.entries.clear_and_give(entry, |key| key.name = PackedKey::Vacant);
                self.discard(cx, first);
                return Outcome::Released;
            }
        }
        self.release_busy(cx, entry, session, token)
    }

    /// Slow path of `release`, for when removing the key's entry is not enough.
    fn release_busy(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        session: SessionId,
        token: Token,
    ) -> Outcome {
        if !cx.has_all_stripes && self.groups_in(entry) {
            return cx.escalate();
        }
        // Granting to waiters and expiring lock-delays both need the current time.
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.living(session, now) else {
            return refuse(Refusal::NoSession);
        };
        let Some(record) = self.current(cx, entry, session, slot, token) else {
            return self.not_holder(Some(entry));
        };
        self.surrender(cx, record);
        Outcome::Released
    }

    pub(crate) fn renew(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        ttl: u32,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.living(session, now) else {
            return refuse(Refusal::NoSession);
        };
        if !(common.params.min_ttl_ms..=common.params.max_ttl_ms).contains(&ttl) {
            return refuse(Refusal::Invalid(RequestFault::Ttl));
        }
        let entry = self.find(probe);
        let Some(record) = entry.and_then(|e| self.current(cx, e, session, slot, token)) else {
            return self.not_holder(entry);
        };
        let r = &mut self.records[record];
        r.ttl = ttl;
        r.set_since(now);
        self.arm_hold(cx, record, slot);
        Outcome::Renewed { remaining_ms: self.remaining(cx, record, now), clock_ms: now }
    }

    pub(crate) fn force_release(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        token: Option<Token>,
        delay: Option<u32>,
    ) -> Outcome {
        if delay.is_some_and(|d| d > cx.common.params.max_ttl_ms) {
            return refuse(Refusal::Invalid(RequestFault::LockDelay));
        }
        let Some(entry) = self.find(probe) else { return Outcome::ReleasedMany { count: 0 } };
        if !cx.has_all_stripes && self.groups_in(entry) {
            return cx.escalate();
        }
        self.expire_holders(cx, entry, true);
        let holders = self.select_holders(entry, token.map(|token| token.0));
        for &record in &holders {
            self.force(cx, record, TerminationReason::Forced, delay);
        }
        self.grant_waiters(cx, entry);
        self.tidy(cx, entry);
        Outcome::ReleasedMany { count: holders.len() as _ }
    }

    /// Requests that the holders release the key. `by` is the requesting session's name.
    pub(crate) fn revoke(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        token: Option<Token>,
        by: &str,
        why: &str,
        force_after: Option<u32>,
    ) -> Outcome {
        let now = cx.now();
        if why.len() > WHY_MAX {
            return refuse(Refusal::Invalid(RequestFault::Why));
        }
        if force_after.is_some_and(|ms| ms > cx.common.params.max_ttl_ms) {
            return refuse(Refusal::Invalid(RequestFault::ForceAfter));
        }
        let Some(entry) = self.find(probe) else { return Outcome::Revoking { count: 0 } };
        self.expire_holders(cx, entry, true);
        let holders = self.select_holders(entry, token.map(|token| token.0));
        for &record in &holders {
            let r = &mut self.records[record];
            if r.awaits_confirmation() {
                continue;
            }
            if let Some(ms) = force_after {
                let at = now + u64::from(ms) + HIDDEN_MS;
                if r.revocation().is_none_or(|scheduled| at < scheduled.due()) {
                    r.set_revocation(Revocation::Scheduled { at });
                    self.arm(cx, ExpiryTarget::Record(record), at);
                }
            }
            let r = &self.records[record];
            let force_after_ms =
                r.revocation().map(|scheduled| scheduled.due().saturating_sub(now + HIDDEN_MS));
            cx.events.push(Event::RevokeRequested {
                session: self.session_of(cx, record),
                key: probe.key.to_key(),
                token: Token(r.id),
                by: by.to_owned(),
                why: why.to_owned(),
                force_after_ms,
            });
        }
        self.tidy(cx, entry);
        Outcome::Revoking { count: holders.len() as _ }
    }

    pub(crate) fn annotate(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        metadata: &[u8],
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.living(session, now) else {
            return refuse(Refusal::NoSession);
        };
        let max = common.params.max_metadata;
        if metadata.len() > max as usize {
            return refuse(Refusal::Limit { kind: LimitKind::MetadataBytes, max: u64::from(max) });
        }
        let entry = self.find(probe);
        let Some(record) = entry.and_then(|e| self.current(cx, e, session, slot, token)) else {
            return self.not_holder(entry);
        };
        self.records[record].set_meta(metadata);
        let entry = self.records[record].entry;
        self.tell(cx, entry);
        Outcome::Annotated
    }

    /// Releases a grant and grants the key, with a new token, to the first waiter whose session is
    /// named `to`. The other waiters keep their queue positions.
    pub(crate) fn hand_over(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        to: &str,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.living(session, now) else {
            return refuse(Refusal::NoSession);
        };
        let entry = self.find(probe);
        let Some(record) = entry.and_then(|e| self.current(cx, e, session, slot, token)) else {
            return self.not_holder(entry);
        };
        if self.records[record].awaits_confirmation() {
            // A holder whose lease was revoked no longer chooses its successor.
            return Outcome::NoSuccessor;
        }
        if self.records[record].kind() != 0 {
            return refuse(Refusal::Invalid(RequestFault::Exclusive));
        }
        let entry = self.records[record].entry;
        let mut waiter = self.extra(entry).map_or(NONE, |x| x.first);
        let key = probe.key.to_key();
        let successor = loop {
            if waiter == NONE {
                return Outcome::NoSuccessor;
            }
            let r = &self.records[waiter];
            let waits = !r.is(GROUP) && now < r.since;
            if let Some(slot) = self.slot_of(cx, waiter).filter(|slot| waits && slot.lives(now))
                && (slot.body().name == to || mutant!("hand-over-to-anybody"))
                && !cx.common.excludes(&key, slot.id())
            {
                break slot;
            }
            waiter = r.next();
        };
        self.remove_hold(cx, record);
        self.serve(cx, waiter, successor);
        self.grant_waiters(cx, entry);
        Outcome::Released
    }

    /// Transfers a grant to another session, with a new token that fences off the old holder. The
    /// wait queue is unaffected.
    ///
    /// Terminates the grant instead and returns false if the grant has expired, is being revoked or
    /// may still back an open gate, or if the new session is ineligible.
    pub(crate) fn transfer(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        to: &Requester<'_>,
    ) -> bool {
        let now = cx.now();
        let entry = self.records[record].entry;
        if let Some((at, why)) = self.lapse(cx, record, now) {
            self.lose(cx, record, at, why, None);
            self.grant_waiters(cx, entry);
            self.tidy(cx, entry);
            return false;
        }
        let limit = self.extra(entry).map_or(0, |x| x.limit);
        let r = &self.records[record];
        let (session, old, kind) = (self.session_of(cx, record), Token(r.id), r.kind());
        let meta = r.meta().to_vec();
        let terms = GrantTerms {
            ttl: r.ttl,
            delay: r.delay(),
            amount: if kind == PERMITS { r.amount() } else { 1 },
            limit: if kind == PERMITS { limit } else { 0 },
            flags: r.flags() & (SHARED | PERMITS | MANUAL),
            meta: &meta,
        };
        let key = self.entries[entry].name.key();
        let is_excluded = key.as_ref().is_some_and(|key| cx.common.excludes(key, to.session));
        if is_excluded || r.is(GATE) || r.revocation().is_some() {
            self.lose(cx, record, now, TerminationReason::Superseded, None);
            self.grant_waiters(cx, entry);
            self.tidy(cx, entry);
            return false;
        }
        self.remove_hold(cx, record);
        let token = cx.common.take_tokens(1);
        self.grant(cx, to, entry, token, terms);
        if let Some(key) = key {
            cx.report_loss(session, key, old, TerminationReason::Superseded);
        }
        true
    }

    /// Cancels request `req` of `session` on this key and returns what it matched. The caller is
    /// responsible for aborting a waiting multi-key request.
    pub(crate) fn cancel(
        &mut self,
        cx: &mut OpContext<'_>,
        probe: &HashedKey<'_>,
        session: SessionId,
        req: u64,
    ) -> CancelMatch {
        let Some(entry) = self.find(probe) else { return CancelMatch::Nothing };
        self.expire_holders(cx, entry, true);
        let result = match self.find_request(entry, session, req) {
            None => CancelMatch::Nothing,
            Some(record) if self.records[record].is(GROUP) => {
                CancelMatch::Group(self.records[record].id)
            }
            Some(record) if self.records[record].is(WAITING) => {
                self.end_wait(cx, record, WaitEnd::Cancelled);
                self.grant_waiters(cx, entry);
                CancelMatch::Wait
            }
            Some(record) => {
                self.remove_hold(cx, record);
                self.grant_waiters(cx, entry);
                CancelMatch::Grant
            }
        };
        self.tidy(cx, entry);
        result
    }

    /// Returns the grant or waiter on this key that belongs to request `req` of `session`.
    pub(super) fn find_request(&self, entry: u32, session: SessionId, req: u64) -> Option<u32> {
        let list = self.records[self.first_of(session)?].list;
        self.find_holder_by_request(entry, list, req).or_else(|| {
            let mut waiter = self.extra(entry)?.first;
            while waiter != NONE {
                let r = &self.records[waiter];
                if (r.list, r.req) == (list, req) {
                    return Some(waiter);
                }
                waiter = r.next();
            }
            None
        })
    }

    /// Removes a terminated session's first record in this stripe. If the record belongs to a
    /// multi-key request, leaves it in place and returns its ticket.
    pub(crate) fn reap_first(&mut self, cx: &mut OpContext<'_>, session: SessionId) -> Option<u64> {
        let record = self.first_of(session)?;
        let life = self.slot_of(cx, record)?.life();
        let (loss, end) = end_reasons(life);
        let entry = self.records[record].entry;
        if self.records[record].is(GROUP) {
            return Some(self.records[record].id);
        }
        if self.records[record].is(WAITING) {
            self.end_wait(cx, record, end);
        } else {
            self.lose(cx, record, life.ended_at(), loss, None);
        }
        self.grant_waiters(cx, entry);
        self.tidy(cx, entry);
        None
    }
}

/// What a cancellation matched on one key. `Group` holds a ticket of a multi-key request.
pub(crate) enum CancelMatch {
    Nothing,
    Wait,
    Grant,
    Group(u64),
}
