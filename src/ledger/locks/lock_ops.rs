//! Single-key lock operations.

use crate::base::{Key, KeyRef, SessionId, Token};

use super::super::bounds::HOLDERS_MAX;
use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::context::OpContext;
use super::super::event::Event;
use super::super::outcome::{LockConflict, Outcome, TerminationReason, WaitAbortReason};
use super::super::params::Params;
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::super::sessions::Slot;
use super::super::spec::{LockMode, REVOKE_REASON_MAX, Spec, WaitLimit};
use super::hooks::{Eligibility, Hooks, LockChange, LockEffect};
use super::index::HolderSelection;
use super::slab::{AMOUNT_MAX, GROUP, GrantTerms, NONE, Revocation, SEMAPHORE, WAITING};
use super::table::{LockTable, Requester};
use super::timer::ExpiryTarget;

pub(super) fn reject(rejection: Rejection) -> Outcome {
    Outcome::Rejected(rejection)
}

pub(super) fn granted(token: u64, remaining_ms: u64) -> Outcome {
    Outcome::Granted { token: Token(token), remaining_ms }
}

/// Validates the grant parameters of a request, independently of the state.
#[inline(always)]
pub(super) fn check_spec(params: &Params, spec: &Spec) -> Result<(), Rejection> {
    params.check_ttl(spec.ttl_ms)?;
    if spec.lock_delay_ms > params.max_ttl_ms {
        return Err(Rejection::Invalid(InvalidField::LockDelay));
    }
    if let LockMode::Semaphore { units, limit } = spec.mode
        && (units == 0 || units > limit || limit > AMOUNT_MAX)
    {
        return Err(Rejection::Invalid(InvalidField::Units));
    }
    params.check_metadata(&spec.metadata)
}

impl LockTable {
    /// Grants the lock if it is available. Otherwise queues the request, if `wait` allows it.
    pub(crate) fn acquire(
        &mut self,
        cx: &mut OpContext<'_>,
        key: KeyRef<'_>,
        requester: Requester,
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        // An acquisition removes an expired holder that is in its way, and does nothing else for
        // other requests. Its cost thus does not depend on the queue.
        cx.budget = 1;
        if let Err(rejection) = check_spec(&cx.common.params, spec) {
            return reject(rejection);
        }
        if cx.sessions[requester.session].was_cancelled(requester.req) {
            return reject(Rejection::Cancelled);
        }
        if !self.has_room_for(cx, 1) {
            let max = cx.common.params.max_locks;
            return reject(Rejection::Limit { kind: LimitKind::Locks, max });
        }
        let eligibility = if key.is_reserved() {
            cx.eligibility(&key.to_key(), requester.session)
        } else {
            Eligibility::Unrestricted
        };
        let terms = GrantTerms::of(spec, 0);
        let (entry, is_new) = self.entry_for(key);
        if is_new && eligibility != Eligibility::Excluded {
            let token = cx.common.allocate_tokens(1);
            return granted(token, self.grant(cx, requester, entry, token, terms));
        }
        self.acquire_contended(cx, entry, requester, terms, wait.filter(|ms| *ms != 0), eligibility)
    }

    /// Continues `acquire` if the key has a holder, a waiter or a lock-delay, or if the session may
    /// not currently be granted the key.
    fn acquire_contended(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        requester: Requester,
        terms: GrantTerms<'_>,
        wait: WaitLimit,
        eligibility: Eligibility,
    ) -> Outcome {
        let kind = terms.kind();
        if let Some(details) = self.key_details(entry)
            && kind == SEMAPHORE
            && details.semaphore_users != 0
            && details.limit != terms.limit
        {
            return reject(Rejection::Invalid(InvalidField::SemaphoreLimit));
        }
        self.expire_holders(cx, entry);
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
            granted(token, self.grant(cx, requester, entry, token, terms))
        } else if let Some(wait) = wait {
            let max = cx.common.params.max_waiters_per_key;
            if waiting >= max {
                reject(Rejection::Limit { kind: LimitKind::WaitersPerKey, max: u64::from(max) })
            } else {
                let ticket = cx.common.allocate_tokens(1);
                self.enqueue(cx, requester, entry, ticket, wait, terms);
                Outcome::Queued { position: waiting }
            }
        } else if kind != 0 && self.is_full(entry) {
            reject(Rejection::Limit { kind: LimitKind::HoldersPerKey, max: HOLDERS_MAX.into() })
        } else {
            Outcome::Held(self.conflict(cx, entry))
        };
        self.remove_if_unused(entry);
        outcome
    }

    /// Describes what blocks a key: its first holder and its lock-delay.
    pub(super) fn conflict(&self, cx: &OpContext<'_>, entry: u32) -> LockConflict {
        let delay_ms = self.key_details(entry).map_or(0, |x| x.delay_until.saturating_sub(cx.now));
        match self.entries[entry].first_holder {
            NONE => LockConflict { delay_ms, ..LockConflict::default() },
            first => LockConflict {
                token: Token(self.records[first].id),
                session: self.owner(cx.sessions, first).id,
                remaining_ms: self.remaining(cx.sessions, cx.now, first),
                delay_ms,
            },
        }
    }

    /// Returns the session's grant with this token, unless it has expired.
    #[inline(always)]
    fn find_current_grant(
        &self,
        cx: &OpContext<'_>,
        key: KeyRef<'_>,
        session: SessionId,
        token: Token,
    ) -> Option<u32> {
        let record = self.find_holder(self.find(key)?, token.0)?;
        let is_owner = self.records[record].owner == Slot::of(session);
        (is_owner && self.termination(cx, record).is_none()).then_some(record)
    }

    /// Returns the token of a key's first holder, or 0 if the key is free.
    fn first_token(&self, key: KeyRef<'_>) -> Token {
        match self.find(key).map(|entry| self.entries[entry].first_holder) {
            None | Some(NONE) => Token(0),
            Some(first) => Token(self.records[first].id),
        }
    }

    fn not_holder(&self, key: KeyRef<'_>) -> Outcome {
        Outcome::NotHolder { current: self.first_token(key) }
    }

    /// Checks that the session is live and holds the key with this token. The error contains the
    /// first holder's token, or 0 if the key is free.
    pub(crate) fn check_holder(
        &self,
        cx: &mut OpContext<'_>,
        key: &Key,
        session: SessionId,
        token: Token,
    ) -> Result<(), Token> {
        if cx.sessions.find_alive(session, cx.now).is_some()
            && let Some(record) = self.find_current_grant(cx, key.borrowed(), session, token)
            && !self.records[record].awaits_confirmation()
        {
            return Ok(());
        }
        Err(self.first_token(key.borrowed()))
    }

    #[inline(always)]
    pub(crate) fn release(
        &mut self,
        cx: &mut OpContext<'_>,
        key: KeyRef<'_>,
        session: SessionId,
        token: Token,
    ) -> Outcome {
        let Some(record) = self.find_current_grant(cx, key, session, token) else {
            return self.not_holder(key);
        };
        self.release_grant(cx, record);
        Outcome::Released
    }

    pub(crate) fn renew(
        &mut self,
        cx: &mut OpContext<'_>,
        key: &Key,
        session: SessionId,
        token: Token,
        ttl: u32,
    ) -> Outcome {
        if let Err(rejection) = cx.common.params.check_ttl(ttl) {
            return reject(rejection);
        }
        let Some(record) = self.find_current_grant(cx, key.borrowed(), session, token) else {
            return self.not_holder(key.borrowed());
        };
        self.untrack(cx, record);
        let r = &mut self.records[record];
        r.ttl = ttl;
        r.set_ttl_start_or_deadline(cx.now);
        self.track_grant(cx, record);
        let remaining_ms = self.remaining(cx.sessions, cx.now, record);
        Outcome::Renewed { remaining_ms, clock_ms: cx.now }
    }

    pub(crate) fn force_release(
        &mut self,
        cx: &mut OpContext<'_>,
        key: &Key,
        selection: HolderSelection,
        delay: Option<u32>,
    ) -> Outcome {
        if delay.is_some_and(|d| d > cx.common.params.max_ttl_ms) {
            return reject(Rejection::Invalid(InvalidField::LockDelay));
        }
        // The primary of a replica group keeps its role while its lock is free.
        let has_deposed = selection == HolderSelection::All
            && key.is_reserved()
            && cx.report_lock_change(key, LockChange::Revoked);
        let Some(entry) = self.find(key.borrowed()) else {
            return Outcome::ReleasedMany { count: has_deposed.into() };
        };
        self.expire_holders(cx, entry);
        let holders = self.select_holders(entry, selection);
        for &record in &holders {
            self.force_revoke(cx, record, TerminationReason::Forced, delay);
        }
        self.serve_queue(cx, entry);
        Outcome::ReleasedMany { count: holders.len().max(has_deposed.into()) as _ }
    }

    /// Requests that the holders release the key. They learn the name of the session `by`.
    pub(crate) fn revoke(
        &mut self,
        cx: &mut OpContext<'_>,
        key: &Key,
        selection: HolderSelection,
        by: SessionId,
        reason: &str,
        force_after: Option<u32>,
    ) -> Outcome {
        let by = cx.sessions.find_alive(by, cx.now);
        let by = by.map_or_else(String::new, |session| session.details.name.clone());
        if reason.len() > REVOKE_REASON_MAX {
            return reject(Rejection::Invalid(InvalidField::Reason));
        }
        if force_after.is_some_and(|ms| ms > cx.common.params.max_ttl_ms) {
            return reject(Rejection::Invalid(InvalidField::ForceAfter));
        }
        let Some(entry) = self.find(key.borrowed()) else { return Outcome::Revoking { count: 0 } };
        self.expire_holders(cx, entry);
        let holders = self.select_holders(entry, selection);
        for &record in &holders {
            let r = &mut self.records[record];
            if r.awaits_confirmation() {
                continue;
            }
            if let Some(ms) = force_after {
                let at = cx.now + u64::from(ms) + ROUNDING_MARGIN_MS;
                if r.revocation().is_none_or(|scheduled| at < scheduled.due()) {
                    r.set_revocation(Revocation::Scheduled { at });
                    self.arm(cx, ExpiryTarget::Record(record), at);
                }
            }
            let r = &self.records[record];
            let force_after_ms = r
                .revocation()
                .map(|scheduled| scheduled.due().saturating_sub(cx.now + ROUNDING_MARGIN_MS));
            cx.events.push(Event::RevokeRequested {
                session: cx.sessions[r.owner].id,
                key: key.clone(),
                token: Token(r.id),
                by: by.clone(),
                reason: reason.to_owned(),
                force_after_ms,
            });
        }
        self.remove_if_unused(entry);
        Outcome::Revoking { count: holders.len() as _ }
    }

    pub(crate) fn annotate(
        &mut self,
        cx: &mut OpContext<'_>,
        key: &Key,
        session: SessionId,
        token: Token,
        metadata: &[u8],
    ) -> Outcome {
        if let Err(rejection) = cx.common.params.check_metadata(metadata) {
            return reject(rejection);
        }
        let Some(record) = self.find_current_grant(cx, key.borrowed(), session, token) else {
            return self.not_holder(key.borrowed());
        };
        let (name, before) = (cx.sessions[session].name_index, self.records[record].meta().len());
        cx.sessions.names.resize(name, before as u64, metadata.len() as u64);
        self.records[record].set_meta(metadata);
        self.notify(cx, self.records[record].entry);
        Outcome::Annotated
    }

    /// Releases a grant and grants the key, with a new token, to the first waiter whose session is
    /// named `to`. The other waiters keep their queue positions.
    pub(crate) fn hand_over(
        &mut self,
        cx: &mut OpContext<'_>,
        key: &Key,
        session: SessionId,
        token: Token,
        to: &str,
    ) -> Outcome {
        let Some(record) = self.find_current_grant(cx, key.borrowed(), session, token) else {
            return self.not_holder(key.borrowed());
        };
        if self.records[record].awaits_confirmation() {
            // A holder whose lease was revoked no longer chooses its successor.
            return Outcome::NoSuccessor;
        }
        if self.records[record].kind() != 0 {
            return reject(Rejection::Invalid(InvalidField::Exclusive));
        }
        let entry = self.records[record].entry;
        let is_successor = |&waiter: &u32| {
            let (r, owner) = (&self.records[waiter], self.owner(cx.sessions, waiter));
            !r.is(GROUP)
                && cx.now < r.wait_deadline()
                && owner.is_alive(cx.now)
                && owner.details.name == to
                && cx.eligibility(key, owner.id) != Eligibility::Excluded
        };
        let Some(successor) = self.waiters(entry).find(is_successor) else {
            return Outcome::NoSuccessor;
        };
        self.remove_holder(cx, record);
        self.grant_to_waiter(cx, successor);
        self.grant_waiters(cx, entry);
        Outcome::Released
    }

    /// Cancels request `req` of `session`, whether it is waiting or has been granted.
    pub(crate) fn cancel(
        &mut self,
        cx: &mut OpContext<'_>,
        keys: &[Key],
        session: SessionId,
        req: u64,
    ) -> Outcome {
        let (mut matched, mut was_granted) = (false, false);
        for key in keys {
            let Some(entry) = self.find(key.borrowed()) else { continue };
            self.expire_holders(cx, entry);
            let Some(record) = self.find_request(entry, session, req) else {
                self.remove_if_unused(entry);
                continue;
            };
            matched = true;
            if self.records[record].is(GROUP) {
                self.abort_group_of(cx, self.records[record].id, WaitAbortReason::Cancelled);
                continue;
            }
            if self.records[record].is(WAITING) {
                self.abort_wait(cx, record, WaitAbortReason::Cancelled);
            } else {
                self.remove_holder(cx, record);
                was_granted = true;
            }
            self.serve_queue(cx, entry);
        }
        // The cancellation may have overtaken its request, which must then be rejected on arrival.
        if !matched {
            cx.sessions[session].record_cancelled(req);
        }
        Outcome::Cancelled { was_granted }
    }

    /// Ends an operation: makes the changes that components have requested, and processes the
    /// multi-key requests that may have become ready.
    #[inline(always)]
    pub(crate) fn finish_operation(&mut self, cx: &mut OpContext<'_>) {
        if !cx.lock_effects.is_empty() {
            for effect in std::mem::take(&mut cx.lock_effects) {
                self.apply_effect(cx, &effect);
            }
        }
        if !cx.ready.is_empty() {
            self.process_groups(cx);
        }
    }

    fn apply_effect(&mut self, cx: &mut OpContext<'_>, effect: &LockEffect) {
        let (LockEffect::Recheck(key) | LockEffect::Revoke(key) | LockEffect::Release(key, _)) =
            effect;
        let Some(entry) = self.find(key.borrowed()) else { return };
        self.expire_holders(cx, entry);
        for record in self.select_holders(entry, HolderSelection::All) {
            match *effect {
                LockEffect::Revoke(_) => {
                    self.force_revoke(cx, record, TerminationReason::Revoked, None);
                }
                LockEffect::Release(_, session)
                    if self.owner(cx.sessions, record).id == session =>
                {
                    self.remove_holder(cx, record);
                }
                LockEffect::Release(..) | LockEffect::Recheck(_) => {}
            }
        }
        self.serve_queue(cx, entry);
    }
}
