//! Single-key lock operations.
//!
//! To *escalate* is to abandon an operation, so that the caller retries it with all stripes held.

use super::super::component::LockChange;
use hashbrown::hash_table::Entry as Bucket;

use crate::base::{SessionId, Token};

use super::super::bounds::HOLDERS_MAX;
use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::command::{REVOKE_REASON_MAX, Spec, WaitLimit};
use super::super::component::Eligibility;
use super::super::event::Event;
use super::super::outcome::{LockConflict, Outcome, TerminationReason, WaitAbortReason};
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::common::{KeyGroup, OpContext, reject};
use super::session::{SessionLiveness, SessionSlot, Sessions, termination_reasons};
use super::slab::{
    GATE, GROUP, GrantTerms, HashedKey, KeyEntry, LockRecord, MANUAL, NONE, PackedKey, Revocation,
    SEMAPHORE, SHARED, WAITING,
};
use super::stripe::{RequestOrigin, Requester, Stripe};
use super::timer::ExpiryTarget;

impl Stripe {
    /// Grants the lock if it is available. Otherwise queues the request, if `wait` allows it.
    #[inline]
    pub(crate) fn acquire(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        origin: RequestOrigin,
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        // The session may terminate right after this check. That is safe, because the session's
        // cleanup needs this stripe, which the caller holds. The cleanup therefore runs later and
        // finds the grant created here.
        let Some(slot) = common.sessions.find_alive(origin.session, now) else {
            return reject(Rejection::NoSession);
        };
        if let Err(rejection) = common.check_spec(spec) {
            return reject(rejection);
        }
        if slot.was_cancelled(origin.req) {
            return reject(Rejection::Cancelled);
        }
        let wait = wait.filter(|ms| *ms != 0);
        let requester =
            &Requester { session: origin.session, slot, req: origin.req, flags: origin.flags };
        if self.spare == 0 && !self.reserve(cx, 1) {
            // Each stripe reserves a part of the `max_locks` limit. Other stripes may have unused
            // reservations, but only a caller that holds all stripes can reclaim them.
            let max = cx.common.params.max_locks;
            return if cx.has_all_stripes {
                reject(Rejection::Limit { kind: LimitKind::Locks, max })
            } else {
                cx.escalate()
            };
        }
        let terms = GrantTerms::of(spec, 0);
        let eligibility = if hashed.is_reserved() {
            common.eligibility(&hashed.key.to_key(), origin.session)
        } else {
            Eligibility::Unrestricted
        };
        if eligibility == Eligibility::Excluded {
            let entry = self.entry_for(cx, hashed);
            return self.acquire_slow(cx, entry, requester, terms, wait, eligibility);
        }
        let entries = &self.entries;
        let same = |&e: &u32| hashed.is(&entries[e].name);
        let rehash = |&e: &u32| common.hash_name(&entries[e].name);
        match self.table.for_hash_mut(hashed.hash).entry(hashed.hash, same, rehash) {
            Bucket::Vacant(bucket) => {
                let entry = self.entries.allocate();
                bucket.insert(entry);
                self.entries[entry] =
                    KeyEntry { name: hashed.name(), first_holder: NONE, details: NONE };
                if !common.concurrent {
                    self.index_key(cx, entry);
                }
                let token = cx.common.allocate_tokens(1);
                self.grant(cx, requester, entry, token, terms)
            }
            Bucket::Occupied(bucket) => {
                let entry = *bucket.get();
                self.acquire_slow(cx, entry, requester, terms, wait, eligibility)
            }
        }
    }

    /// Slow path of `acquire`. It is taken if the key has a holder, a waiter or a lock-delay, or if
    /// the session may not currently be granted the key.
    fn acquire_slow(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        requester: &Requester<'_>,
        terms: GrantTerms<'_>,
        wait: WaitLimit,
        eligibility: Eligibility,
    ) -> Outcome {
        if !cx.has_all_stripes && self.has_waiting_groups(entry) {
            return cx.escalate();
        }
        let kind = terms.flags & (SHARED | SEMAPHORE);
        if let Some(details) = self.key_details(entry)
            && kind == SEMAPHORE
            && details.semaphore_users != 0
            && details.limit != terms.limit
        {
            return reject(Rejection::Invalid(InvalidField::SemaphoreLimit));
        }
        self.expire_holders(cx, entry, kind == SEMAPHORE);
        let (waiting, delayed) =
            self.key_details(entry).map_or((0, false), |x| (x.waiting, x.delay_until != 0));
        // For some locks, such as a replica group's lock, the ledger chooses the one session that
        // is eligible. Such a lock is never granted to the other waiters, so the chosen session may
        // bypass them.
        let is_next = match eligibility {
            Eligibility::Unrestricted => waiting == 0,
            Eligibility::Chosen => true,
            Eligibility::Excluded => false,
        };
        let outcome = if is_next && !delayed && self.is_compatible(entry, kind, terms.amount) {
            let token = cx.common.allocate_tokens(1);
            self.grant(cx, requester, entry, token, terms)
        } else if let Some(wait) = wait {
            let max = cx.common.params.max_waiters_per_key;
            if waiting >= max {
                Outcome::Rejected(Rejection::Limit {
                    kind: LimitKind::WaitersPerKey,
                    max: u64::from(max),
                })
            } else {
                let ticket = cx.common.allocate_tokens(1);
                Outcome::Queued {
                    position: self.enqueue(cx, requester, entry, ticket, wait, terms),
                }
            }
        } else if kind != 0 && self.is_full(entry) {
            reject(Rejection::Limit { kind: LimitKind::HoldersPerKey, max: HOLDERS_MAX.into() })
        } else {
            Outcome::Held(self.conflict(cx, entry))
        };
        self.remove_if_unused(cx, entry);
        outcome
    }

    /// Describes what blocks a key: its first holder and its lock-delay.
    pub(crate) fn conflict(&self, cx: &mut OpContext<'_>, entry: u32) -> LockConflict {
        let now = cx.now();
        let delay_ms = self.key_details(entry).map_or(0, |x| x.delay_until.saturating_sub(now));
        match self.entries[entry].first_holder {
            NONE => LockConflict { delay_ms, ..LockConflict::default() },
            first => LockConflict {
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
        hashed: &HashedKey<'_>,
        requester: &Requester<'_>,
        token: u64,
        spec: &Spec,
    ) -> Outcome {
        let entry = self.entry_for(cx, hashed);
        self.grant(cx, requester, entry, token, GrantTerms::of(spec, 0))
    }

    /// Adds a multi-key request to the wait queue of one of its keys.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn enqueue_part(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        requester: &Requester<'_>,
        ticket: u64,
        wait: u64,
        spec: &Spec,
    ) -> u32 {
        let entry = self.entry_for(cx, hashed);
        self.enqueue(cx, requester, entry, ticket, wait, GrantTerms::of(spec, GROUP))
    }

    /// Returns the session's grant with this token. Expired grants are excluded only if the
    /// operation has already read the clock.
    fn find_current_grant(
        &self,
        cx: &OpContext<'_>,
        entry: u32,
        session: SessionId,
        slot: &SessionSlot,
        token: Token,
    ) -> Option<u32> {
        let record = self.find_holder(entry, token.0)?;
        let r = &self.records[record];
        Self::is_current(cx, r, self.lists[r.list].slot, session, slot).then_some(record)
    }

    /// Returns whether a grant belongs to `session` and, if the clock has been read, is unexpired.
    /// `owner_slot` is the index of the grant's owner in the session table.
    #[inline]
    fn is_current(
        cx: &OpContext<'_>,
        r: &LockRecord,
        owner_slot: u32,
        session: SessionId,
        slot: &SessionSlot,
    ) -> bool {
        owner_slot == Sessions::slot_index(session)
            && cx.cached_now().is_none_or(|now| now < Self::deadline(r, slot).0)
    }

    /// Checks that the session currently holds the key with this token. The error contains the
    /// first holder's token, or 0 if the key is free.
    pub(crate) fn check_holder(
        &self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> Result<(), Token> {
        let now = cx.now();
        let entry = self.find(hashed);
        let own = cx
            .common
            .sessions
            .find_alive(session, now)
            .and_then(|slot| {
                entry.and_then(|e| self.find_current_grant(cx, e, session, slot, token))
            })
            .filter(|&record| !self.records[record].awaits_confirmation());
        match (own, self.not_holder(entry)) {
            (None, Outcome::NotHolder { current }) => Err(current),
            _ => Ok(()),
        }
    }

    fn not_holder(&self, entry: Option<u32>) -> Outcome {
        let current = match entry.map(|e| self.entries[e].first_holder) {
            None | Some(NONE) => 0,
            Some(first) => self.records[first].id,
        };
        Outcome::NotHolder { current: Token(current) }
    }

    #[inline]
    pub(crate) fn release(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> Outcome {
        let common = cx.common;
        let is_live = |slot: &&SessionSlot| matches!(slot.liveness(), SessionLiveness::Renewed(_));
        let Some(slot) = common.sessions.find(session).filter(is_live) else {
            return reject(Rejection::NoSession);
        };
        let entries = &self.entries;
        let table = self.table.for_hash_mut(hashed.hash);
        let Ok(bucket) = table.find_entry(hashed.hash, |&e| hashed.is(&entries[e].name)) else {
            return self.not_holder(None);
        };
        let entry = *bucket.get();
        let KeyEntry { first_holder: first, details, .. } = self.entries[entry];
        // Fast path: a sole holder with no waiters, lock-delay or watchers. It needs no clock read.
        // A component may track a reserved lock.
        if details == NONE && first != NONE && !common.watch_registry.any() && !hashed.is_reserved()
        {
            let r = &self.records[first];
            if r.delay() == 0 && r.amount() == 1 {
                if r.id != token.0
                    || !Self::is_current(cx, r, self.lists[r.list].slot, session, slot)
                {
                    return self.not_holder(Some(entry));
                }
                // No waiters or other holders remain, so remove the key's entry.
                bucket.remove();
                if !common.concurrent {
                    self.unindex_key(entry);
                }
                self.entries.clear_and_release(entry, |key| key.name = PackedKey::Vacant);
                self.discard(cx, first);
                return Outcome::Released;
            }
        }
        self.release_slow(cx, entry, session, token)
    }

    /// Slow path of `release`. It also handles other holders, waiters, lock-delays and watchers.
    fn release_slow(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        session: SessionId,
        token: Token,
    ) -> Outcome {
        if !cx.has_all_stripes && self.has_waiting_groups(entry) {
            return cx.escalate();
        }
        // Granting to waiters and expiring lock-delays both need the current time.
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.find_alive(session, now) else {
            return reject(Rejection::NoSession);
        };
        let Some(record) = self.find_current_grant(cx, entry, session, slot, token) else {
            return self.not_holder(Some(entry));
        };
        self.release_grant(cx, record);
        Outcome::Released
    }

    pub(crate) fn renew(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        ttl: u32,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.find_alive(session, now) else {
            return reject(Rejection::NoSession);
        };
        if !(common.params.min_ttl_ms..=common.params.max_ttl_ms).contains(&ttl) {
            return reject(Rejection::Invalid(InvalidField::Ttl));
        }
        let entry = self.find(hashed);
        let Some(record) = entry.and_then(|e| self.find_current_grant(cx, e, session, slot, token))
        else {
            return self.not_holder(entry);
        };
        if !common.concurrent {
            self.untrack(cx, record);
        }
        let r = &mut self.records[record];
        r.ttl = ttl;
        r.set_ttl_start_or_deadline(now);
        self.arm_grant_timer(cx, record, slot);
        Outcome::Renewed { remaining_ms: self.remaining(cx, record, now), clock_ms: now }
    }

    pub(crate) fn force_release(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        token: Option<Token>,
        delay: Option<u32>,
    ) -> Outcome {
        if delay.is_some_and(|d| d > cx.common.params.max_ttl_ms) {
            return reject(Rejection::Invalid(InvalidField::LockDelay));
        }
        // The primary of a replica group keeps its role while its lock is free.
        let has_deposed = token.is_none()
            && hashed.is_reserved()
            && cx.report_lock_change(&hashed.key.to_key(), LockChange::Revoked);
        let Some(entry) = self.find(hashed) else {
            return Outcome::ReleasedMany { count: has_deposed.into() };
        };
        if !cx.has_all_stripes && self.has_waiting_groups(entry) {
            return cx.escalate();
        }
        self.expire_holders(cx, entry, true);
        let holders = self.select_holders(entry, token.map(|token| token.0));
        for &record in &holders {
            self.force_revoke(cx, record, TerminationReason::Forced, delay);
        }
        self.grant_waiters(cx, entry);
        self.remove_if_unused(cx, entry);
        Outcome::ReleasedMany { count: holders.len().max(has_deposed.into()) as _ }
    }

    /// Requests that the holders release the key. `by` is the requesting session's name.
    pub(crate) fn revoke(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        token: Option<Token>,
        by: &str,
        reason: &str,
        force_after: Option<u32>,
    ) -> Outcome {
        let now = cx.now();
        if reason.len() > REVOKE_REASON_MAX {
            return reject(Rejection::Invalid(InvalidField::Reason));
        }
        if force_after.is_some_and(|ms| ms > cx.common.params.max_ttl_ms) {
            return reject(Rejection::Invalid(InvalidField::ForceAfter));
        }
        let Some(entry) = self.find(hashed) else { return Outcome::Revoking { count: 0 } };
        self.expire_holders(cx, entry, true);
        let holders = self.select_holders(entry, token.map(|token| token.0));
        for &record in &holders {
            let r = &mut self.records[record];
            if r.awaits_confirmation() {
                continue;
            }
            if let Some(ms) = force_after {
                let at = now + u64::from(ms) + ROUNDING_MARGIN_MS;
                if r.revocation().is_none_or(|scheduled| at < scheduled.due()) {
                    r.set_revocation(Revocation::Scheduled { at });
                    self.arm(cx, ExpiryTarget::Record(record), at);
                }
            }
            let r = &self.records[record];
            let force_after_ms = r
                .revocation()
                .map(|scheduled| scheduled.due().saturating_sub(now + ROUNDING_MARGIN_MS));
            cx.events.push(Event::RevokeRequested {
                session: self.session_of(cx, record),
                key: hashed.key.to_key(),
                token: Token(r.id),
                by: by.to_owned(),
                reason: reason.to_owned(),
                force_after_ms,
            });
        }
        self.remove_if_unused(cx, entry);
        Outcome::Revoking { count: holders.len() as _ }
    }

    pub(crate) fn annotate(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        metadata: &[u8],
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.find_alive(session, now) else {
            return reject(Rejection::NoSession);
        };
        let max = common.params.max_metadata;
        if metadata.len() > max as usize {
            return reject(Rejection::Limit {
                kind: LimitKind::MetadataBytes,
                max: u64::from(max),
            });
        }
        let entry = self.find(hashed);
        let Some(record) = entry.and_then(|e| self.find_current_grant(cx, e, session, slot, token))
        else {
            return self.not_holder(entry);
        };
        self.records[record].set_meta(metadata);
        let entry = self.records[record].entry;
        self.notify(cx, entry);
        Outcome::Annotated
    }

    /// Releases a grant and grants the key, with a new token, to the first waiter whose session is
    /// named `to`. The other waiters keep their queue positions.
    pub(crate) fn hand_over(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
        to: &str,
    ) -> Outcome {
        let (now, common) = (cx.now(), cx.common);
        let Some(slot) = common.sessions.find_alive(session, now) else {
            return reject(Rejection::NoSession);
        };
        let entry = self.find(hashed);
        let Some(record) = entry.and_then(|e| self.find_current_grant(cx, e, session, slot, token))
        else {
            return self.not_holder(entry);
        };
        if self.records[record].awaits_confirmation() {
            // A holder whose lease was revoked no longer chooses its successor.
            return Outcome::NoSuccessor;
        }
        if self.records[record].kind() != 0 {
            return reject(Rejection::Invalid(InvalidField::Exclusive));
        }
        let entry = self.records[record].entry;
        let mut waiter = self.key_details(entry).map_or(NONE, |x| x.first_waiter);
        let key = hashed.key.to_key();
        let successor = loop {
            if waiter == NONE {
                return Outcome::NoSuccessor;
            }
            let r = &self.records[waiter];
            let is_waiting = !r.is(GROUP) && now < r.ttl_start_or_deadline;
            if let Some(slot) =
                self.slot_of(cx, waiter).filter(|slot| is_waiting && slot.is_alive(now))
                && slot.details().name == to
                && !cx.common.excludes(&key, slot.id())
            {
                break slot;
            }
            waiter = r.next();
        };
        self.remove_holder(cx, record);
        self.grant_to_waiter(cx, waiter, successor);
        self.grant_waiters(cx, entry);
        Outcome::Released
    }

    /// Transfers a grant to another session, with a new token that fences off the old holder. The
    /// wait queue is unaffected.
    ///
    /// Terminates the grant instead, and returns false, if the grant has expired, is being revoked,
    /// or is the lease of a gate that may still be open. The same happens if the new session is
    /// ineligible for the lock.
    pub(crate) fn transfer(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        to: &Requester<'_>,
    ) -> bool {
        let now = cx.now();
        let entry = self.records[record].entry;
        if let Some((at, reason)) = self.termination(cx, record, now) {
            self.terminate_grant(cx, record, at, reason, None);
            self.grant_waiters(cx, entry);
            self.remove_if_unused(cx, entry);
            return false;
        }
        let limit = self.key_details(entry).map_or(0, |x| x.limit);
        let r = &self.records[record];
        let (session, old, kind) = (self.session_of(cx, record), Token(r.id), r.kind());
        let meta = r.meta().to_vec();
        let terms = GrantTerms {
            ttl: r.ttl,
            delay: r.delay(),
            amount: if kind == SEMAPHORE { r.amount() } else { 1 },
            limit: if kind == SEMAPHORE { limit } else { 0 },
            flags: r.flags() & (SHARED | SEMAPHORE | MANUAL),
            meta: &meta,
        };
        let key = self.entries[entry].name.key();
        let is_excluded = key.as_ref().is_some_and(|key| cx.common.excludes(key, to.session));
        if is_excluded || r.is(GATE) || r.revocation().is_some() {
            self.terminate_grant(cx, record, now, TerminationReason::Superseded, None);
            self.grant_waiters(cx, entry);
            self.remove_if_unused(cx, entry);
            return false;
        }
        self.remove_holder(cx, record);
        let token = cx.common.allocate_tokens(1);
        self.grant(cx, to, entry, token, terms);
        if let Some(key) = key {
            cx.report_loss(session, key, old, TerminationReason::Superseded);
        }
        true
    }

    /// Cancels request `req` of `session` on this key, and returns whether a grant or a waiter was
    /// found. The caller is responsible for aborting a waiting multi-key request.
    pub(crate) fn cancel(
        &mut self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        req: u64,
    ) -> CancelMatch {
        let Some(entry) = self.find(hashed) else { return CancelMatch::Nothing };
        self.expire_holders(cx, entry, true);
        let result = match self.find_request(entry, session, req) {
            None => CancelMatch::Nothing,
            Some(record) if self.records[record].is(GROUP) => {
                CancelMatch::Group(self.records[record].id)
            }
            Some(record) if self.records[record].is(WAITING) => {
                self.abort_wait(cx, record, WaitAbortReason::Cancelled);
                self.grant_waiters(cx, entry);
                CancelMatch::Wait
            }
            Some(record) => {
                self.remove_holder(cx, record);
                self.grant_waiters(cx, entry);
                CancelMatch::Grant
            }
        };
        self.remove_if_unused(cx, entry);
        result
    }

    /// Returns the grant or waiter on this key that belongs to request `req` of `session`.
    pub(super) fn find_request(&self, entry: u32, session: SessionId, req: u64) -> Option<u32> {
        let list = self.records[self.first_record_of(session)?].list;
        self.find_holder_by_request(entry, list, req).or_else(|| {
            let tickets = (entry, list, req, 0)..=(entry, list, req, u64::MAX);
            self.index.waiters.range(tickets).next().map(|(_, &record)| record)
        })
    }

    /// Returns the waiter on this key that has this ticket and belongs to `group`.
    pub(super) fn find_part(&self, entry: u32, group: &KeyGroup, ticket: u64) -> Option<u32> {
        let list = self.records[self.first_record_of(group.session)?].list;
        self.index.waiters.get(&(entry, list, group.req, ticket)).copied()
    }

    /// Removes a terminated session's first record in this stripe. If the record belongs to a
    /// multi-key request, leaves the record in place and returns its ticket, so that the caller can
    /// abort the whole request.
    pub(crate) fn reap_first(&mut self, cx: &mut OpContext<'_>, session: SessionId) -> Option<u64> {
        let record = self.first_record_of(session)?;
        let liveness = self.slot_of(cx, record)?.liveness();
        let (loss, abort_reason) = termination_reasons(liveness);
        let entry = self.records[record].entry;
        if self.records[record].is(GROUP) {
            return Some(self.records[record].id);
        }
        if self.records[record].is(WAITING) {
            self.abort_wait(cx, record, abort_reason);
        } else {
            self.terminate_grant(cx, record, liveness.terminated_at(), loss, None);
        }
        self.grant_waiters(cx, entry);
        self.remove_if_unused(cx, entry);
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
