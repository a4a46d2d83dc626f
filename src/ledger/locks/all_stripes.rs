//! Operations that need exclusive access to all stripes: multi-key requests, whole-session
//! operations and expiry.
//!
//! In identifiers, `group` means a multi-key request.
//!
//! A component can restrict which sessions are *eligible* for a lock.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::base::sync::lock;
use crate::base::{CollectTree, Key, SessionId};

use super::super::command::{Op, Request, Spec, WaitLimit};
use super::super::component::{Eligibility, LedgerAccess, LockEffect};
use super::super::event::Event;
use super::super::outcome::{Outcome, TerminationReason, WaitAbortReason};
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::budget::{INSPECTIONS_PER_ITEM, items_for_key};
use super::common::{CommonState, KeyGroup, NEVER, OpContext, granted};
use super::lock_ops::CancelMatch;
use super::session::{OutcomeLookup, TerminatedSession, termination_reasons};
use super::slab::{GROUP, GrantTerms, HashedKey, NONE, OUTCOME_CACHED};
use super::stripe::{RequestOrigin, Requester, Stripe};
use super::timer::LockTimer;

/// Exclusive access to all stripes of a ledger.
pub(crate) trait StripeSet {
    fn count(&self) -> usize;
    fn stripe(&mut self, stripe_index: usize) -> &mut Stripe;
}

impl StripeSet for Vec<Stripe> {
    #[inline]
    fn count(&self) -> usize {
        self.len()
    }
    #[inline]
    fn stripe(&mut self, stripe_index: usize) -> &mut Stripe {
        &mut self[stripe_index]
    }
}

/// Maps a key hash to one of `count` stripes; `count` must be a power of two. Uses the upper 32
/// bits of the hash, because the stripe's hash table selects buckets by the low bits.
#[inline]
pub(crate) fn stripe_of(hash: u64, count: usize) -> usize {
    (hash >> 32) as usize & (count - 1)
}

/// All stripes of a ledger, together with the context of the current operation.
pub(crate) struct AllStripes<'a, 'h, S: StripeSet> {
    pub(crate) stripes: &'a mut S,
    pub(crate) cx: OpContext<'h>,
}

impl<'h, S: StripeSet> AllStripes<'_, 'h, S> {
    pub(crate) fn common(&self) -> &'h CommonState {
        self.cx.common
    }

    pub(crate) fn locate<'k>(&self, key: &'k Key) -> (usize, HashedKey<'k>) {
        let hashed = self.common().hash_key(key.borrowed());
        (stripe_of(hashed.hash, self.stripes.count()), hashed)
    }

    /// Applies a request. If the session has a cached outcome for the request's sequence number,
    /// returns that outcome instead.
    pub(crate) fn execute(&mut self, request: &Request) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        self.cx.reset_budget();
        // An acquisition removes an expired holder that is in its way, and does nothing else for
        // other requests. Its cost thus does not depend on the queue.
        if !common.concurrent && matches!(request.op, Op::Acquire { .. } | Op::AcquireAll { .. }) {
            self.cx.budget = 1;
        }
        let outcome = match &request.op {
            Op::Tick => Outcome::Ticked,
            Op::Audited(audited) => return self.execute_audited(request, audited),
            // These two arms handle component requests without a sequence number. The last arm
            // handles component requests that have a sequence number, and uses the session's
            // outcome cache to deduplicate retries.
            Op::Component(op) if request.seq == 0 => {
                self.execute_component(request.session, None, op)
            }
            Op::Client(client) if request.seq == 0 => {
                self.execute_component(request.session, Some(&client.caller), &client.op)
            }
            Op::OpenSession { secret, name, ttl_ms } => self.open_session(*secret, name, *ttl_ms),
            Op::EndSessions { name, from } => self.end_sessions(name, *from),
            Op::ForceRelease { key, token, delay_ms } => {
                let (stripe_index, hashed) = self.locate(key);
                self.stripes.stripe(stripe_index).force_release(
                    &mut self.cx,
                    &hashed,
                    *token,
                    *delay_ms,
                )
            }
            Op::Revoke { key, token, reason, force_after_ms } => {
                let (stripe_index, hashed) = self.locate(key);
                let by = common
                    .sessions
                    .find_alive(request.session, now)
                    .map_or_else(String::new, |s| s.details().name.clone());
                self.stripes.stripe(stripe_index).revoke(
                    &mut self.cx,
                    &hashed,
                    *token,
                    &by,
                    reason,
                    *force_after_ms,
                )
            }
            Op::TakeOver { old_secret, secret, name, ttl_ms, keep_locks, predecessor_exited } => {
                self.take_over(
                    *old_secret,
                    *secret,
                    name,
                    *ttl_ms,
                    *keep_locks,
                    *predecessor_exited,
                )
            }
            op => {
                let Some(slot) = common.sessions.find_alive(request.session, now) else {
                    return Outcome::Rejected(Rejection::NoSession);
                };
                if request.seq == 0 {
                    self.execute_in_session(request.session, op, 0)
                } else {
                    let cached = slot.details().outcomes.lookup(request.seq);
                    match cached {
                        OutcomeLookup::Cached(outcome) => return outcome,
                        OutcomeLookup::Evicted => {
                            let reconstructed = self.reconstruct_outcome(request.session, op);
                            return reconstructed
                                .unwrap_or(Outcome::Rejected(Rejection::OutcomeEvicted));
                        }
                        OutcomeLookup::New => {}
                    }
                    let outcome = self.execute_in_session(request.session, op, OUTCOME_CACHED);
                    let req = match op {
                        Op::Acquire { req, .. } | Op::AcquireAll { req, .. } => *req,
                        _ => 0,
                    };
                    // A closed session cannot cache outcomes: its slot may already have been freed.
                    if !matches!(op, Op::CloseSession) {
                        slot.details().outcomes.insert(
                            request.seq,
                            req,
                            outcome,
                            common.params.dedup_window.max(1) as usize,
                        );
                    }
                    outcome
                }
            }
        };
        self.apply_lock_effects();
        self.process_groups();
        outcome
    }

    /// Reconstructs the outcome of a retried `Acquire` from the lock table after its cached outcome
    /// was evicted. A busy session evicts outcomes quickly, while a request may wait for hours.
    fn reconstruct_outcome(&mut self, session: SessionId, op: &Op) -> Option<Outcome> {
        let Op::Acquire { key, req, .. } = op else { return None };
        let (stripe_index, hashed) = self.locate(key);
        self.stripes.stripe(stripe_index).outcome_of(&mut self.cx, &hashed, session, *req)
    }

    fn apply_lock_effects(&mut self) {
        for effect in std::mem::take(&mut self.cx.lock_effects) {
            let (LockEffect::Recheck(key) | LockEffect::Revoke(key) | LockEffect::Release(key, _)) =
                &effect;
            let (stripe_index, hashed) = self.locate(key);
            let stripe = self.stripes.stripe(stripe_index);
            if let Some(entry) = stripe.find(&hashed) {
                stripe.expire_holders(&mut self.cx, entry, true);
                for record in stripe.select_holders(entry, None) {
                    match effect {
                        LockEffect::Revoke(_) => {
                            stripe.force_revoke(
                                &mut self.cx,
                                record,
                                TerminationReason::Revoked,
                                None,
                            );
                        }
                        LockEffect::Release(_, session)
                            if stripe.session_of(&self.cx, record) == session =>
                        {
                            stripe.remove_holder(&mut self.cx, record);
                        }
                        LockEffect::Release(..) | LockEffect::Recheck(_) => {}
                    }
                }
                stripe.grant_waiters(&mut self.cx, entry);
                stripe.remove_if_unused(&self.cx, entry);
            }
        }
    }

    fn execute_in_session(&mut self, session: SessionId, op: &Op, flags: u8) -> Outcome {
        match op {
            Op::RenewSession => self.renew_session(session),
            Op::CloseSession => self.close_session(session),
            Op::Acquire { key, spec, wait_ms, req } => {
                self.acquire(RequestOrigin { session, req: *req, flags }, key, spec, *wait_ms)
            }
            Op::AcquireAll { keys, spec, wait_ms, req } => {
                self.acquire_all(RequestOrigin { session, req: *req, flags }, keys, spec, *wait_ms)
            }
            Op::Cancel { keys, req } => self.cancel(session, keys, *req),
            Op::Release { key, token } => {
                let (stripe_index, hashed) = self.locate(key);
                self.stripes.stripe(stripe_index).release(&mut self.cx, &hashed, session, *token)
            }
            Op::ReleaseAll => self.release_all(session),
            Op::Renew { key, token, ttl_ms } => {
                let (stripe_index, hashed) = self.locate(key);
                self.stripes.stripe(stripe_index).renew(
                    &mut self.cx,
                    &hashed,
                    session,
                    *token,
                    *ttl_ms,
                )
            }
            Op::Component(op) => self.execute_component(session, None, op),
            Op::Client(client) => self.execute_component(session, Some(&client.caller), &client.op),
            Op::Annotate { key, token, metadata } => {
                let (stripe_index, hashed) = self.locate(key);
                self.stripes.stripe(stripe_index).annotate(
                    &mut self.cx,
                    &hashed,
                    session,
                    *token,
                    metadata,
                )
            }
            Op::HandOver { key, token, to } => {
                let (stripe_index, hashed) = self.locate(key);
                self.stripes.stripe(stripe_index).hand_over(
                    &mut self.cx,
                    &hashed,
                    session,
                    *token,
                    to,
                )
            }
            // Not reached: `execute` handles these operations itself.
            Op::OpenSession { .. }
            | Op::TakeOver { .. }
            | Op::ForceRelease { .. }
            | Op::Revoke { .. }
            | Op::EndSessions { .. }
            | Op::Audited(_)
            | Op::Tick => Outcome::Ticked,
        }
    }

    // ---- locks ---------------------------------------------------------------------------------

    fn acquire(
        &mut self,
        origin: RequestOrigin,
        key: &Key,
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        let (stripe_index, hashed) = self.locate(key);
        self.reserve_capacity(stripe_index, 1);
        self.stripes.stripe(stripe_index).acquire(&mut self.cx, &hashed, origin, spec, wait)
    }

    /// Reserves capacity for `n` records in a stripe, reclaiming unused reservations from the other
    /// stripes if necessary. Returns false if the whole ledger has capacity for fewer than `n`.
    fn reserve_capacity(&mut self, stripe_index: usize, n: u64) -> bool {
        if self.stripes.stripe(stripe_index).reserve(&self.cx, n) {
            return true;
        }
        for other in 0..self.stripes.count() {
            let spare = std::mem::take(&mut self.stripes.stripe(other).spare);
            self.common().release_capacity(spare);
        }
        self.stripes.stripe(stripe_index).reserve(&self.cx, n)
    }

    fn acquire_all(
        &mut self,
        origin: RequestOrigin,
        keys: &[Key],
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        let (common, RequestOrigin { session, req, flags }) = (self.common(), origin);
        let wait = wait.filter(|ms| *ms != 0);
        let reject = |r| Outcome::Rejected(r);
        if let Err(rejection) = common.check_spec(spec) {
            return reject(rejection);
        }
        if keys.is_empty() || keys.iter().collect_tree::<BTreeSet<_>>().len() != keys.len() {
            return reject(Rejection::Invalid(InvalidField::Keys));
        }
        // A multi-key request relies on arrival order. Some locks, such as the lock of a replica
        // group, ignore that order, because a component chooses the holder. The request cannot
        // include such a lock.
        if keys.iter().any(|key| {
            key.is_reserved() && common.eligibility(key, session) != Eligibility::Unrestricted
        }) {
            return reject(Rejection::Invalid(InvalidField::Keys));
        }
        let p = &common.params;
        if keys.len() > p.max_keys as usize {
            return reject(Rejection::Limit {
                kind: LimitKind::KeysPerRequest,
                max: u64::from(p.max_keys),
            });
        }
        let Some(slot) = common.sessions.find(session) else { return reject(Rejection::NoSession) };
        if slot.was_cancelled(req) {
            return reject(Rejection::Cancelled);
        }
        let locations: Vec<(usize, HashedKey<'_>)> = keys.iter().map(|k| self.locate(k)).collect();
        // Expire first: removing expired records frees capacity under `max_locks`, which the
        // reservation below may need.
        self.expire_keys(&locations);
        if !self.reserve_capacity(locations[0].0, keys.len() as u64) {
            return reject(Rejection::Limit { kind: LimitKind::Locks, max: p.max_locks });
        }
        let terms = GrantTerms::of(spec, 0);
        let (mut blocked, mut position) = (None, 0);
        for (stripe_index, hashed) in &locations {
            let stripe = self.stripes.stripe(*stripe_index);
            let Some(entry) = stripe.find(hashed) else { continue };
            let (waiting, delayed, users, limit) =
                stripe.key_details(entry).map_or((0, false, 0, 0), |x| {
                    (x.waiting, x.delay_until != 0, x.semaphore_users, x.limit)
                });
            if terms.limit != 0 && users != 0 && limit != terms.limit {
                return reject(Rejection::Invalid(InvalidField::SemaphoreLimit));
            }
            if wait.is_some() && waiting >= p.max_waiters_per_key {
                return reject(Rejection::Limit {
                    kind: LimitKind::WaitersPerKey,
                    max: u64::from(p.max_waiters_per_key),
                });
            }
            if blocked.is_none()
                && (waiting != 0
                    || delayed
                    || !stripe.is_compatible(entry, terms.kind(), terms.amount))
            {
                (blocked, position) = (Some(stripe.conflict(&mut self.cx, entry)), waiting);
            }
        }
        match (blocked, wait) {
            (Some(conflict), None) => Outcome::Held(conflict),
            (blocked, wait) => {
                // The IDs are tokens if the request is granted now, and tickets if it must wait.
                let first = common.allocate_tokens(keys.len() as u64);
                let requester = Requester { session, slot, req, flags };
                let mut result = granted(first, 0);
                for ((stripe_index, hashed), id) in locations.iter().zip(first..) {
                    self.move_reservation(locations[0].0, *stripe_index);
                    let stripe = self.stripes.stripe(*stripe_index);
                    match (blocked, wait) {
                        (Some(_), Some(wait)) => {
                            stripe.enqueue_part(&mut self.cx, hashed, &requester, id, wait, spec);
                            result = Outcome::Queued { position };
                        }
                        _ => {
                            result = merge_outcomes(
                                result,
                                stripe.grant_part(&mut self.cx, hashed, &requester, id, spec),
                                first,
                            )
                        }
                    }
                }
                if blocked.is_some() {
                    common.groups().insert(first, KeyGroup { session, req, keys: keys.to_vec() });
                }
                result
            }
        }
    }

    fn move_reservation(&mut self, from: usize, to: usize) {
        if from != to {
            self.stripes.stripe(from).spare -= 1;
            self.stripes.stripe(to).spare += 1;
        }
    }

    /// Removes the expired grants and lock-delays of these keys.
    fn expire_keys(&mut self, locations: &[(usize, HashedKey<'_>)]) {
        for (stripe_index, hashed) in locations {
            let stripe = self.stripes.stripe(*stripe_index);
            if let Some(entry) = stripe.find(hashed) {
                stripe.expire_holders(&mut self.cx, entry, true);
                stripe.remove_if_unused(&self.cx, entry);
            }
        }
    }

    fn cancel(&mut self, session: SessionId, keys: &[Key], req: u64) -> Outcome {
        let (mut matched, mut was_granted) = (false, false);
        for key in keys {
            let (stripe_index, hashed) = self.locate(key);
            match self.stripes.stripe(stripe_index).cancel(&mut self.cx, &hashed, session, req) {
                CancelMatch::Nothing => {}
                CancelMatch::Wait => matched = true,
                CancelMatch::Grant => (matched, was_granted) = (true, true),
                CancelMatch::Group(ticket) => {
                    matched = true;
                    if let Some(first) = self.common().group_of(ticket) {
                        self.abort_group(first, WaitAbortReason::Cancelled);
                    }
                }
            }
        }
        // The cancellation may have overtaken its request, which must then be rejected on arrival.
        if !matched && let Some(slot) = self.common().sessions.find(session) {
            slot.record_cancelled(req);
        }
        Outcome::Cancelled { was_granted }
    }

    // ---- multi-key requests --------------------------------------------------------------------

    /// Processes the multi-key requests in `cx.ready`, oldest first. Each request is granted,
    /// aborted or left waiting.
    pub(crate) fn process_groups(&mut self) {
        while let Some(first) = self.cx.ready.iter().copied().min() {
            match self.cx.budget {
                0 => self.defer_group(first),
                _ => self.process_group(first),
            }
            // `process_group` may have added this request to `ready` again. All keys of the request
            // have just been checked, so remove those duplicates too.
            self.cx.ready.retain(|other| *other != first);
        }
    }

    /// Leaves a multi-key request to a later entry. It can be granted only if it leads each of its
    /// queues, so deferring any one of them suffices.
    fn defer_group(&mut self, first: u64) {
        let groups = self.common().groups();
        let Some(key) = groups.get(&first).and_then(|group| group.keys.first()) else { return };
        let (stripe_index, hashed) = self.locate(key);
        let stripe = self.stripes.stripe(stripe_index);
        if let Some(entry) = stripe.find(&hashed) {
            stripe.defer_queue(&mut self.cx, entry);
        }
    }

    fn process_group(&mut self, first: u64) {
        let now = self.cx.now();
        let common = self.common();
        let Some(group) = common.groups().get(&first).cloned() else { return };
        let Some(slot) = common.sessions.find_alive(group.session, now) else {
            let liveness = common
                .sessions
                .find(group.session)
                .map_or(super::session::SessionLiveness::Closed, |s| s.liveness());
            return self.abort_group(first, termination_reasons(liveness).1);
        };
        let locations: Vec<(usize, HashedKey<'_>)> =
            group.keys.iter().map(|k| self.locate(k)).collect();
        let items: u32 = group.keys.iter().map(|key| items_for_key(key.as_bytes().len())).sum();
        self.cx.spend(items.div_ceil(INSPECTIONS_PER_ITEM));
        let mut queue_heads = Vec::with_capacity(locations.len());
        for ((stripe_index, hashed), ticket) in locations.iter().zip(first..) {
            let stripe = self.stripes.stripe(*stripe_index);
            let Some(entry) = stripe.find(hashed) else { return };
            let Some(details) = stripe.key_details(entry) else { return };
            let (head, delayed) = (details.first_waiter, details.delay_until > now);
            if head == NONE || stripe.records[head].id != ticket {
                return;
            }
            let r = &stripe.records[head];
            debug_assert!(r.is(GROUP), "a multi-key request has a ticket in each queue");
            if r.ttl_start_or_deadline <= now {
                return self.abort_group(first, WaitAbortReason::Timeout);
            }
            if delayed || !stripe.is_compatible(entry, r.kind(), r.amount()) {
                return;
            }
            queue_heads.push((*stripe_index, entry, head));
        }
        common.groups().remove(&first);
        self.cx.spend(items);
        let token = common.allocate_tokens(queue_heads.len() as u64);
        let mut result = granted(token, 0);
        let mut is_cached = false;
        for ((stripe_index, _, record), token_i) in queue_heads.iter().zip(token..) {
            let stripe = self.stripes.stripe(*stripe_index);
            is_cached |= stripe.records[*record].is(OUTCOME_CACHED);
            let remaining = stripe.promote(&mut self.cx, *record, token_i);
            result = merge_outcomes(result, granted(token_i, remaining), token);
        }
        if is_cached {
            slot.record_outcome(group.req, result);
        }
        if let Outcome::Granted { token, remaining_ms, .. } = result {
            self.cx.events.push(Event::Granted {
                session: group.session,
                req: group.req,
                token,
                remaining_ms,
            });
        }
        for (stripe_index, entry, _) in queue_heads {
            self.stripes.stripe(stripe_index).grant_waiters(&mut self.cx, entry);
        }
    }

    fn abort_group(&mut self, first: u64, reason: WaitAbortReason) {
        let common = self.common();
        let Some(group) = common.groups().remove(&first) else { return };
        let mut entries = Vec::with_capacity(group.keys.len());
        for (key, ticket) in group.keys.iter().zip(first..) {
            let (stripe_index, hashed) = self.locate(key);
            let stripe = self.stripes.stripe(stripe_index);
            let Some(entry) = stripe.find(&hashed) else { continue };
            if let Some(record) = stripe.find_part(entry, &group, ticket) {
                if stripe.records[record].is(OUTCOME_CACHED)
                    && let Some(slot) = stripe.slot_of(&self.cx, record)
                {
                    slot.record_outcome(group.req, Outcome::WaitEnded(reason));
                }
                stripe.remove_waiter(&mut self.cx, record);
                self.cx.spend(stripe.items(entry));
                entries.push((stripe_index, entry));
            }
        }
        self.cx.events.push(Event::WaitEnded { session: group.session, req: group.req, reason });
        for (stripe_index, entry) in entries {
            let stripe = self.stripes.stripe(stripe_index);
            stripe.grant_waiters(&mut self.cx, entry);
            stripe.remove_if_unused(&self.cx, entry);
        }
    }

    // ---- expiry --------------------------------------------------------------------------------

    /// Expires one budget of overdue items, in deadline order. Returns whether more work remains.
    pub(crate) fn expire(&mut self) -> bool {
        let now = self.cx.now();
        self.expire_locks(now, true);
        if self.cx.budget == 0 {
            self.expire_beside_backlog(now);
        }
        self.cx.reset_budget();
        self.cx.expire_components();
        self.apply_lock_effects();
        self.process_groups();
        self.update_next_deadline() <= now
    }

    /// Removing a million locks takes thousands of entries. Sessions and timers that are due
    /// meanwhile must not wait for that, because a failover may depend on them.
    fn expire_beside_backlog(&mut self, now: u64) {
        let common = self.common();
        let is_reaping = !common.sessions.index().terminated.is_empty();
        for _ in 0..common.params.expiry_batch_size {
            let Some((_, id)) = common.sessions.index().due(now) else { break };
            common.sessions.find_alive(id, now);
        }
        if is_reaping {
            self.expire_locks(now, false);
        }
    }

    fn expire_locks(&mut self, now: u64, may_reap: bool) {
        let common = self.common();
        self.cx.reset_budget();
        if !may_reap {
            self.cx.budget = self.cx.budget.div_ceil(4);
        }
        let mut heads = self.due_heads(now);
        while self.cx.budget > 0 {
            // The previous iteration may have armed a timer that is already due, in any stripe.
            if std::mem::take(&mut self.cx.overdue) {
                heads = self.due_heads(now);
            }
            let (has_terminated, session) = {
                let index = common.sessions.index();
                (!index.terminated.is_empty(), index.due(now).filter(|_| may_reap))
            };
            if has_terminated && may_reap {
                self.reap();
                continue;
            }
            match heads.peek() {
                Some(&Reverse((timer, stripe_index)))
                    if session.is_none_or(|(expires_at, _)| timer.at < expires_at) =>
                {
                    heads.pop();
                    let stripe = self.stripes.stripe(stripe_index);
                    // An earlier iteration may already have removed this record.
                    if stripe.due(&mut self.cx, now) == Some(timer) {
                        let items = stripe.timer_items(timer);
                        self.fire(stripe_index, now);
                        self.cx.spend(items);
                    }
                    heads.extend(self.due_head(stripe_index, now));
                }
                _ => {
                    let Some((_, id)) = session else { break };
                    common.sessions.find_alive(id, now);
                }
            }
        }
    }

    fn fire(&mut self, stripe_index: usize, now: u64) {
        if let Some(first) = self
            .stripes
            .stripe(stripe_index)
            .fire(&mut self.cx, now)
            .and_then(|ticket| self.common().group_of(ticket))
        {
            self.abort_group(first, WaitAbortReason::Timeout);
        }
        self.process_groups();
    }

    fn due_head(&mut self, stripe_index: usize, now: u64) -> Option<Reverse<(LockTimer, usize)>> {
        let timer = self.stripes.stripe(stripe_index).due(&mut self.cx, now)?;
        Some(Reverse((timer, stripe_index)))
    }

    fn due_heads(&mut self, now: u64) -> BinaryHeap<Reverse<(LockTimer, usize)>> {
        (0..self.stripes.count())
            .filter_map(|stripe_index| self.due_head(stripe_index, now))
            .collect()
    }

    /// Removes terminated sessions until the budget is spent. A session that outlasts the budget
    /// goes to the end of the line, so that a large session does not hold up the others.
    pub(crate) fn reap(&mut self) {
        let sessions = &self.common().sessions;
        while self.cx.budget > 0 {
            let Some(&TerminatedSession(session)) = sessions.index().terminated.front() else {
                return;
            };
            if self.reap_session(session) {
                sessions.index().terminated.pop_front();
            } else {
                sessions.index().terminated.rotate_left(1);
            }
        }
    }

    /// Removes a terminated session's grants and waiters in record ID order, and then the session.
    /// Returns false if the budget was spent first.
    pub(super) fn reap_session(&mut self, session: SessionId) -> bool {
        let common = self.common();
        let Some(slot) = common.sessions.find(session) else { return true };
        let (reason, wait_reason) = termination_reasons(slot.liveness());
        let mut heads: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
        for stripe_index in (0..self.stripes.count()).filter(|n| slot.may_use_stripe(*n)) {
            heads.extend(self.head_of(session, stripe_index));
        }
        while self.cx.budget > 0 {
            let Some(Reverse((id, stripe_index))) = heads.pop() else {
                debug_assert!(
                    (0..self.stripes.count()).all(|n| self.head_of(session, n).is_none()),
                    "no grant or wait outlives its session"
                );
                // Whatever closes or supersedes a session has already told the components.
                if common.has_session_expired(session) {
                    self.cx.remove_session_from_components(session);
                }
                common.sessions.clear(session);
                self.cx.events.push(Event::SessionEnded { session, reason });
                self.cx.spend(1);
                return true;
            };
            let stripe = self.stripes.stripe(stripe_index);
            // The record may already have been removed as part of a multi-key request.
            if let Some(record) = stripe.first_record_of(session)
                && stripe.records[record].id == id
            {
                let items = stripe.items(stripe.records[record].entry);
                let ticket = stripe.reap_first(&mut self.cx, session);
                if let Some(first) = ticket.and_then(|ticket| common.group_of(ticket)) {
                    self.abort_group(first, wait_reason);
                }
                self.process_groups();
                self.cx.spend(items);
            }
            heads.extend(self.head_of(session, stripe_index));
        }
        false
    }

    fn head_of(
        &mut self,
        session: SessionId,
        stripe_index: usize,
    ) -> Option<Reverse<(u64, usize)>> {
        let stripe = self.stripes.stripe(stripe_index);
        stripe.first_record_of(session).map(|r| Reverse((stripe.records[r].id, stripe_index)))
    }

    /// Recomputes and returns a lower bound on the next deadline. The result is 0 while a
    /// terminated session awaits cleanup.
    pub(crate) fn update_next_deadline(&mut self) -> u64 {
        let mut next_deadline = NEVER;
        for stripe_index in 0..self.stripes.count() {
            let stripe = self.stripes.stripe(stripe_index);
            stripe.prune();
            next_deadline = next_deadline.min(stripe.next_deadline().unwrap_or(NEVER));
        }
        // A thread that holds no stripe lock can start a scheduled run or terminate a session. Both
        // events register a deadline. Hold the component mutexes and the session index mutex until
        // `set_next_deadline` below. Otherwise that call could overwrite a newly registered
        // deadline with a later deadline.
        let components: Vec<_> = self.common().components.all().map(lock).collect();
        let deadlines = components.iter().filter_map(|component| component.deadline());
        next_deadline = deadlines.fold(next_deadline, u64::min);
        let index = self.common().sessions.index();
        next_deadline = next_deadline.min(index.next_deadline().unwrap_or(NEVER));
        self.common().set_next_deadline(next_deadline);
        next_deadline
    }
}

/// Merges the outcomes for two keys of one request, keeping the first token and the shorter TTL. A
/// TTL of 0 in `a` means that no key has been merged yet.
fn merge_outcomes(a: Outcome, b: Outcome, first: u64) -> Outcome {
    match (a, b) {
        (Outcome::Granted { remaining_ms: x, .. }, Outcome::Granted { remaining_ms: y, .. }) => {
            granted(first, if x == 0 { y } else { x.min(y) })
        }
        (a, _) => a,
    }
}
