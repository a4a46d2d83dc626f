//! Operations that need exclusive access to all stripes: multi-key requests, whole-session
//! operations and expiry.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::base::sync::lock;
use crate::base::{Key, SessionId};

use super::super::command::{Op, Request, Spec, WaitLimit};
use super::super::component::Eligibility;
use super::super::event::Event;
use super::super::outcome::{Outcome, WaitEnd};
use super::super::refusal::{LimitKind, Refusal, RequestFault};
use super::common::{Common, KeyGroup, NEVER, OpContext, granted};
use super::lock_ops::CancelMatch;
use super::session::{AnswerLookup, EndedSession, end_reasons};
use super::slab::{GROUP, GrantTerms, HashedKey, NONE, REMEMBERED};
use super::stripe::{RequestOrigin, Requester, Stripe};

/// Exclusive access to all stripes of a ledger.
pub(crate) trait StripeSet {
    fn count(&self) -> usize;
    fn stripe(&mut self, number: usize) -> &mut Stripe;
}

impl StripeSet for Vec<Stripe> {
    #[inline]
    fn count(&self) -> usize {
        self.len()
    }
    #[inline]
    fn stripe(&mut self, number: usize) -> &mut Stripe {
        &mut self[number]
    }
}

/// Maps a key hash to one of `count` stripes; `count` must be a power of two. Uses the upper half
/// of the hash, because the stripe's hash table selects buckets by the low bits.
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
    pub(crate) fn common(&self) -> &'h Common {
        self.cx.common
    }

    pub(crate) fn home<'k>(&self, key: &'k Key) -> (usize, HashedKey<'k>) {
        let probe = self.common().hash_key(key.borrowed());
        (stripe_of(probe.hash, self.stripes.count()), probe)
    }

    /// Applies a request. If the session has a cached outcome for the request's sequence number,
    /// returns that outcome instead.
    pub(crate) fn execute(&mut self, request: &Request) -> Outcome {
        let now = self.cx.now();
        let common = self.common();
        let outcome = match &request.op {
            Op::Tick => Outcome::Ticked,
            // A sequenced request falls through to its session, which deduplicates retries.
            Op::Component(op) if request.seq == 0 => self.execute_component(request.session, op),
            Op::OpenSession { nonce, name, ttl_ms } => self.open_session(*nonce, name, *ttl_ms),
            Op::ForceRelease { key, token, delay_ms } => {
                let (home, probe) = self.home(key);
                self.stripes.stripe(home).force_release(&mut self.cx, &probe, *token, *delay_ms)
            }
            Op::Revoke { key, token, why, force_after_ms } => {
                let (home, probe) = self.home(key);
                let by = common
                    .sessions
                    .living(request.session, now)
                    .map_or_else(String::new, |s| s.body().name.clone());
                self.stripes.stripe(home).revoke(
                    &mut self.cx,
                    &probe,
                    *token,
                    &by,
                    why,
                    *force_after_ms,
                )
            }
            Op::TakeOver { old, nonce, name, ttl_ms, keep, predecessor_exited } => {
                self.take_over(*old, *nonce, name, *ttl_ms, *keep, *predecessor_exited)
            }
            op => {
                let Some(slot) = common.sessions.living(request.session, now) else {
                    return Outcome::Refused(Refusal::NoSession);
                };
                if request.seq == 0 {
                    self.of_session(request.session, op, 0)
                } else {
                    let known = slot.body().window.look(request.seq);
                    match known {
                        AnswerLookup::Answered(outcome) => return outcome,
                        AnswerLookup::Forgotten => {
                            let present = self.present_outcome(request.session, op);
                            return present.unwrap_or(Outcome::Refused(Refusal::Forgotten));
                        }
                        AnswerLookup::New => {}
                    }
                    let outcome = self.of_session(request.session, op, REMEMBERED);
                    let req = match op {
                        Op::Acquire { req, .. } | Op::AcquireAll { req, .. } => *req,
                        _ => 0,
                    };
                    // A closed session cannot cache outcomes: its slot may already have been freed.
                    if !matches!(op, Op::CloseSession) {
                        slot.body().window.remember(
                            request.seq,
                            req,
                            outcome,
                            common.params.window.max(1) as usize,
                        );
                    }
                    outcome
                }
            }
        };
        self.serve_locks();
        self.serve_groups();
        outcome
    }

    /// Reconstructs the outcome of a retried `Acquire` from the lock table after its cached outcome
    /// was evicted. A busy session evicts outcomes quickly, while a request may wait for hours.
    fn present_outcome(&mut self, session: SessionId, op: &Op) -> Option<Outcome> {
        let Op::Acquire { key, req, .. } = op else { return None };
        let (home, probe) = self.home(key);
        self.stripes.stripe(home).outcome_of(&mut self.cx, &probe, session, *req)
    }

    /// Rechecks the wait queues of the locks for which a component changed eligibility.
    fn serve_locks(&mut self) {
        for key in std::mem::take(&mut self.cx.locks_to_serve) {
            let (home, probe) = self.home(&key);
            let stripe = self.stripes.stripe(home);
            if let Some(entry) = stripe.find(&probe) {
                stripe.expire_holders(&mut self.cx, entry, true);
                stripe.grant_waiters(&mut self.cx, entry);
                stripe.tidy(&self.cx, entry);
            }
        }
    }

    fn of_session(&mut self, session: SessionId, op: &Op, flags: u8) -> Outcome {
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
                let (home, probe) = self.home(key);
                self.stripes.stripe(home).release(&mut self.cx, &probe, session, *token)
            }
            Op::ReleaseAll => self.release_all(session),
            Op::Renew { key, token, ttl_ms } => {
                let (home, probe) = self.home(key);
                self.stripes.stripe(home).renew(&mut self.cx, &probe, session, *token, *ttl_ms)
            }
            Op::Component(op) => self.execute_component(session, op),
            Op::Annotate { key, token, metadata } => {
                let (home, probe) = self.home(key);
                self.stripes.stripe(home).annotate(&mut self.cx, &probe, session, *token, metadata)
            }
            Op::HandOver { key, token, to } => {
                let (home, probe) = self.home(key);
                self.stripes.stripe(home).hand_over(&mut self.cx, &probe, session, *token, to)
            }
            // Not reached: `execute` handles these operations itself.
            Op::OpenSession { .. }
            | Op::TakeOver { .. }
            | Op::ForceRelease { .. }
            | Op::Revoke { .. }
            | Op::Tick => Outcome::Ticked,
        }
    }

    // ---- locks ---------------------------------------------------------------------------------

    fn acquire(&mut self, asks: RequestOrigin, key: &Key, spec: &Spec, wait: WaitLimit) -> Outcome {
        let (home, probe) = self.home(key);
        self.gather_places(home, 1);
        self.stripes.stripe(home).acquire(&mut self.cx, &probe, asks, spec, wait)
    }

    /// Reserves capacity for `n` records in stripe `stripe_index`, reclaiming unused reservations
    /// from the other stripes if necessary. Returns false if the whole ledger has room for fewer
    /// than `n`.
    fn gather_places(&mut self, home: usize, n: u64) -> bool {
        if self.stripes.stripe(home).need(&self.cx, n) {
            return true;
        }
        for number in 0..self.stripes.count() {
            let spare = std::mem::take(&mut self.stripes.stripe(number).spare);
            self.common().give_places(spare);
        }
        self.stripes.stripe(home).need(&self.cx, n)
    }

    fn acquire_all(
        &mut self,
        asks: RequestOrigin,
        keys: &[Key],
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        let (common, RequestOrigin { session, req, flags }) = (self.common(), asks);
        let wait = wait.filter(|ms| *ms != 0);
        let refused = |r| Outcome::Refused(r);
        if let Err(refusal) = common.check_spec(spec) {
            return refused(refusal);
        }
        if keys.is_empty() || keys.iter().collect::<BTreeSet<_>>().len() != keys.len() {
            return refused(Refusal::Invalid(RequestFault::Keys));
        }
        // A lock that is granted by rank cannot be part of a multi-key request.
        if keys.iter().any(|key| {
            key.is_reserved() && common.eligibility(key, session) != Eligibility::Unrestricted
        }) {
            return refused(Refusal::Invalid(RequestFault::Keys));
        }
        let p = &common.params;
        if keys.len() > p.max_keys as usize {
            return refused(Refusal::Limit {
                kind: LimitKind::KeysPerRequest,
                max: u64::from(p.max_keys),
            });
        }
        let Some(slot) = common.sessions.find(session) else { return refused(Refusal::NoSession) };
        if slot.was_cancelled(req) {
            return refused(Refusal::Cancelled);
        }
        let homes: Vec<(usize, HashedKey<'_>)> = keys.iter().map(|k| self.home(k)).collect();
        // Expire first: removing expired records can return reserved capacity to the global budget.
        self.expire_keys(&homes);
        if !self.gather_places(homes[0].0, keys.len() as u64) {
            return refused(Refusal::Limit { kind: LimitKind::Locks, max: p.max_locks });
        }
        let terms = GrantTerms::of(spec, 0);
        let (mut blocked, mut position) = (None, 0);
        for (home, probe) in &homes {
            let stripe = self.stripes.stripe(*home);
            let Some(entry) = stripe.find(probe) else { continue };
            let (waiting, delayed, users, limit) =
                stripe.extra(entry).map_or((0, false, 0, 0), |x| {
                    (x.waiting, x.delay_until != 0, x.permit_users, x.limit)
                });
            if terms.limit != 0 && users != 0 && limit != terms.limit {
                return refused(Refusal::Invalid(RequestFault::PermitLimit));
            }
            if wait.is_some() && waiting >= p.max_waiters_per_key {
                return refused(Refusal::Limit {
                    kind: LimitKind::WaitersPerKey,
                    max: u64::from(p.max_waiters_per_key),
                });
            }
            if blocked.is_none()
                && (waiting != 0 || delayed || !stripe.fits(entry, terms.kind(), terms.amount))
            {
                (blocked, position) = (Some(stripe.obstacle(&mut self.cx, entry)), waiting);
            }
        }
        match (blocked, wait) {
            (Some(obstacle), None) => Outcome::Held(obstacle),
            (blocked, wait) => {
                // The IDs are tokens if the request is granted now, and tickets if it must wait.
                let first = common.take_tokens(keys.len() as u64);
                let asker = Requester { session, slot, req, flags };
                let mut answer = granted(first, 0);
                for ((home, probe), id) in homes.iter().zip(first..) {
                    self.move_place(homes[0].0, *home);
                    let stripe = self.stripes.stripe(*home);
                    match (blocked, wait) {
                        (Some(_), Some(wait)) => {
                            stripe.enqueue_part(&mut self.cx, probe, &asker, id, wait, spec);
                            answer = Outcome::Queued { position };
                        }
                        _ => {
                            answer = shortest(
                                answer,
                                stripe.grant_part(&mut self.cx, probe, &asker, id, spec),
                                first,
                            )
                        }
                    }
                }
                if blocked.is_some() {
                    common.groups().insert(first, KeyGroup { session, req, keys: keys.to_vec() });
                }
                answer
            }
        }
    }

    fn move_place(&mut self, from: usize, to: usize) {
        if from != to {
            self.stripes.stripe(from).spare -= 1;
            self.stripes.stripe(to).spare += 1;
        }
    }

    /// Removes the expired grants and lock-delays of these keys.
    fn expire_keys(&mut self, homes: &[(usize, HashedKey<'_>)]) {
        for (home, probe) in homes {
            let stripe = self.stripes.stripe(*home);
            if let Some(entry) = stripe.find(probe) {
                stripe.expire_holders(&mut self.cx, entry, true);
                stripe.tidy(&self.cx, entry);
            }
        }
    }

    fn cancel(&mut self, session: SessionId, keys: &[Key], req: u64) -> Outcome {
        let (mut found, mut was_granted) = (false, false);
        for key in keys {
            let (home, probe) = self.home(key);
            match self.stripes.stripe(home).cancel(&mut self.cx, &probe, session, req) {
                CancelMatch::Nothing => {}
                CancelMatch::Wait => found = true,
                CancelMatch::Grant => (found, was_granted) = (true, true),
                CancelMatch::Group(ticket) => {
                    found = true;
                    if let Some(first) = self.common().group_of(ticket) {
                        self.end_group(first, WaitEnd::Cancelled);
                    }
                }
            }
        }
        // The cancellation may have overtaken its request, which must then be rejected on arrival.
        if !found && let Some(slot) = self.common().sessions.find(session) {
            slot.remember_cancelled(req);
        }
        Outcome::Cancelled { was_granted }
    }

    // ---- multi-key requests --------------------------------------------------------------------

    /// Processes all ready multi-key requests, oldest first.
    pub(crate) fn serve_groups(&mut self) {
        while let Some(first) = self.cx.ready.iter().copied().min() {
            self.serve_group(first);
            // `process_group` has checked all keys of this multi-key request, so also drop any
            // duplicates that it has just added to `ready`.
            self.cx.ready.retain(|other| *other != first);
        }
    }

    fn serve_group(&mut self, first: u64) {
        let now = self.cx.now();
        let common = self.common();
        let Some(group) = common.groups().get(&first).cloned() else { return };
        let Some(slot) = common.sessions.living(group.session, now) else {
            let life = common
                .sessions
                .find(group.session)
                .map_or(super::session::SessionLiveness::Closed, |s| s.life());
            return self.end_group(first, end_reasons(life).1);
        };
        let homes: Vec<(usize, HashedKey<'_>)> = group.keys.iter().map(|k| self.home(k)).collect();
        let mut places = Vec::with_capacity(homes.len());
        for ((home, probe), ticket) in homes.iter().zip(first..) {
            let stripe = self.stripes.stripe(*home);
            let Some(entry) = stripe.find(probe) else { return };
            let Some(extra) = stripe.extra(entry) else { return };
            let (head, delayed) = (extra.first, extra.delay_until > now);
            if head == NONE || stripe.records[head].id != ticket {
                return;
            }
            let r = &stripe.records[head];
            debug_assert!(r.is(GROUP), "a multi-key request has a ticket in each queue");
            if r.since <= now {
                return self.end_group(first, WaitEnd::Timeout);
            }
            if delayed || !stripe.fits(entry, r.kind(), r.amount()) {
                return;
            }
            places.push((*home, entry, head));
        }
        common.groups().remove(&first);
        let token = common.take_tokens(places.len() as u64);
        let mut answer = granted(token, 0);
        let mut remembered = false;
        for ((home, _, record), token_i) in places.iter().zip(token..) {
            let stripe = self.stripes.stripe(*home);
            remembered |= stripe.records[*record].is(REMEMBERED);
            let remaining = stripe.promote(&mut self.cx, *record, token_i);
            answer = shortest(answer, granted(token_i, remaining), token);
        }
        if remembered {
            slot.record_outcome(group.req, answer);
        }
        if let Outcome::Granted { token, remaining_ms, .. } = answer {
            self.cx.events.push(Event::Granted {
                session: group.session,
                req: group.req,
                token,
                remaining_ms,
            });
        }
        for (home, entry, _) in places {
            self.stripes.stripe(home).grant_waiters(&mut self.cx, entry);
        }
    }

    fn end_group(&mut self, first: u64, why: WaitEnd) {
        let common = self.common();
        let Some(group) = common.groups().remove(&first) else { return };
        let mut entries = Vec::with_capacity(group.keys.len());
        for (key, ticket) in group.keys.iter().zip(first..) {
            let (home, probe) = self.home(key);
            let stripe = self.stripes.stripe(home);
            let Some(entry) = stripe.find(&probe) else { continue };
            let mut record = stripe.extra(entry).map_or(NONE, |x| x.first);
            while record != NONE && stripe.records[record].id != ticket {
                record = stripe.records[record].next();
            }
            if record != NONE {
                if stripe.records[record].is(REMEMBERED)
                    && let Some(slot) = stripe.slot_of(&self.cx, record)
                {
                    slot.record_outcome(group.req, Outcome::WaitEnded(why));
                }
                stripe.drop_wait(&self.cx, record);
                entries.push((home, entry));
            }
        }
        self.cx.events.push(Event::WaitEnded { session: group.session, req: group.req, why });
        for (home, entry) in entries {
            let stripe = self.stripes.stripe(home);
            stripe.grant_waiters(&mut self.cx, entry);
            stripe.tidy(&self.cx, entry);
        }
    }

    // ---- expiry --------------------------------------------------------------------------------

    /// Expires up to [`super::super::Params::expiry_batch_size`] overdue items, in deadline order.
    /// Returns whether more work remains.
    pub(crate) fn expire(&mut self) -> bool {
        let now = self.cx.now();
        let common = self.common();
        let mut left = common.params.slice.max(1);
        let mut heads = self.due_heads(now);
        // In a shared ledger, another thread may have terminated a session at any time.
        let mut sessions_ended = common.shared;
        while left > 0 {
            // The previous step may have armed a timer that is already due, in any stripe.
            if std::mem::take(&mut self.cx.overdue) {
                heads = self.due_heads(now);
            }
            let (dying, session) = {
                let mut index = common.sessions.index();
                (!index.dying.is_empty(), index.due(&common.sessions, now))
            };
            if dying {
                sessions_ended = true;
                self.reap(&mut left);
                continue;
            }
            match heads.peek() {
                Some(&Reverse((at, id, number))) if session.is_none_or(|(ends, _)| at < ends) => {
                    heads.pop();
                    // An earlier iteration may already have removed this record.
                    if self.stripes.stripe(number).due(&mut self.cx, now) == Some((at, id)) {
                        self.fire(number, now);
                        left -= 1;
                    }
                    heads.extend(self.due_head(number, now));
                }
                _ => {
                    let Some((_, id)) = session else { break };
                    if let Some(slot) = common.sessions.find(id) {
                        common.sessions.judge(slot, now);
                    }
                }
            }
        }
        self.cx.expire_components(sessions_ended || left == 0);
        self.serve_locks();
        self.note_nearest() <= now
    }

    fn fire(&mut self, number: usize, now: u64) {
        if let Some(first) = self
            .stripes
            .stripe(number)
            .fire(&mut self.cx, now)
            .and_then(|ticket| self.common().group_of(ticket))
        {
            self.end_group(first, WaitEnd::Timeout);
        }
        self.serve_groups();
    }

    fn due_head(&mut self, number: usize, now: u64) -> Option<Reverse<(u64, u64, usize)>> {
        self.stripes.stripe(number).due(&mut self.cx, now).map(|(at, id)| Reverse((at, id, number)))
    }

    fn due_heads(&mut self, now: u64) -> BinaryHeap<Reverse<(u64, u64, usize)>> {
        (0..self.stripes.count()).filter_map(|number| self.due_head(number, now)).collect()
    }

    /// Removes the grants and waiters of terminated sessions, in record ID order within each
    /// session. Each removal decrements `budget`, and the function stops when `budget` reaches 0.
    pub(crate) fn reap(&mut self, left: &mut u32) {
        while *left > 0 {
            let Some(EndedSession(session)) = self.common().sessions.index().dying.front().copied()
            else {
                return;
            };
            let Some(slot) = self.common().sessions.find(session) else {
                self.common().sessions.index().dying.pop_front();
                continue;
            };
            let mut heads: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
            for number in (0..self.stripes.count()).filter(|n| slot.may_be_in(*n)) {
                heads.extend(self.head_of(session, number));
            }
            while *left > 0 {
                let Some(Reverse((id, number))) = heads.pop() else { break };
                match self.head_of(session, number) {
                    // The record was already removed as part of a multi-key request.
                    Some(head) if head.0.0 != id => heads.push(head),
                    None => {}
                    Some(_) => {
                        if let Some(first) = self
                            .stripes
                            .stripe(number)
                            .reap_first(&mut self.cx, session)
                            .and_then(|t| self.common().group_of(t))
                        {
                            self.end_group(first, end_reasons(slot.life()).1);
                        }
                        self.serve_groups();
                        *left -= 1;
                        heads.extend(self.head_of(session, number));
                    }
                }
            }
            if heads.is_empty() && *left > 0 {
                let (why, _) = end_reasons(slot.life());
                debug_assert!(
                    (0..self.stripes.count()).all(|n| self.head_of(session, n).is_none()),
                    "no grant or wait outlives its session"
                );
                self.common().sessions.clear(session);
                self.common().sessions.index().dying.pop_front();
                self.cx.events.push(Event::SessionEnded { session, why });
                *left -= 1;
            }
        }
    }

    fn head_of(&mut self, session: SessionId, number: usize) -> Option<Reverse<(u64, usize)>> {
        let stripe = self.stripes.stripe(number);
        stripe.first_of(session).map(|r| Reverse((stripe.records[r].id, number)))
    }

    /// Recomputes and returns a lower bound on the next deadline. The result is 0 while a
    /// terminated session awaits cleanup.
    pub(crate) fn note_nearest(&mut self) -> u64 {
        let mut nearest = NEVER;
        for number in 0..self.stripes.count() {
            let stripe = self.stripes.stripe(number);
            stripe.prune();
            nearest = nearest.min(stripe.nearest().unwrap_or(NEVER));
        }
        // Orchestrator runs can start and sessions can terminate without any stripe lock. Hold the
        // component and session index mutexes until the store below, or it could overwrite an
        // earlier deadline.
        let components: Vec<_> = self.common().components.all().map(lock).collect();
        let deadlines = components.iter().filter_map(|component| component.deadline());
        nearest = deadlines.fold(nearest, u64::min);
        let mut index = self.common().sessions.index();
        // Reschedule the timers of renewed sessions now, to avoid one needless clock tick per
        // session.
        index.due(&self.common().sessions, NEVER);
        nearest = nearest.min(index.nearest().unwrap_or(NEVER));
        self.common().set_nearest(nearest);
        nearest
    }
}

/// Merges the outcomes for two keys of one request, keeping the first token and the shorter TTL.
fn shortest(a: Outcome, b: Outcome, first: u64) -> Outcome {
    match (a, b) {
        (Outcome::Granted { remaining_ms: x, .. }, Outcome::Granted { remaining_ms: y, .. }) => {
            granted(first, if x == 0 { y } else { x.min(y) })
        }
        (a, _) => a,
    }
}
