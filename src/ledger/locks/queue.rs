//! Maintains each key's holder list and wait queue.
//!
//! In identifiers, `group` means a multi-key request.

use crate::base::{LedgerTime, Token};

use super::super::bounds::HOLDERS_MAX;
use super::super::budget::{INSPECTIONS_PER_ITEM, items_for_key};
use super::super::common::NEVER;
use super::super::context::OpContext;
use super::super::event::Event;
use super::super::outcome::{Outcome, TerminationReason, WaitAbortReason};
use super::super::sessions::Slot;
use super::hooks::{Eligibility, Hooks, LockChange};
use super::lock_ops::granted;
use super::slab::{
    GATE, GROUP, GrantTerms, KeyDetails, NONE, OUTCOME_CACHED, PackedKey, SEMAPHORE, SHARED,
    WAITING,
};
use super::table::{LockTable, Requester};
use super::timer::ExpiryTarget;

impl LockTable {
    /// Iterates over a key's grants, oldest first.
    pub(super) fn holders(&self, entry: u32) -> impl Iterator<Item = u32> {
        self.list_from(self.entries[entry].first_holder)
    }

    /// Iterates over a key's wait queue.
    pub(super) fn waiters(&self, entry: u32) -> impl Iterator<Item = u32> {
        self.list_from(self.key_details(entry).map_or(NONE, |x| x.first_waiter))
    }

    fn list_from(&self, first: u32) -> impl Iterator<Item = u32> {
        let valid = |record: u32| (record != NONE).then_some(record);
        std::iter::successors(valid(first), move |&record| valid(self.records[record].next()))
    }

    /// Returns the items of the budget that one record of this key spends.
    pub(super) fn items(&self, entry: u32) -> u32 {
        match &self.entries[entry].name {
            PackedKey::Long(bytes) => items_for_key(bytes.len()),
            PackedKey::Short(_) | PackedKey::Vacant => 1,
        }
    }

    /// Returns whether a grant of this kind and amount is compatible with the current holders.
    pub(super) fn is_compatible(&self, entry: u32, kind: u8, amount: u32) -> bool {
        let first = self.entries[entry].first_holder;
        if first == NONE {
            return true;
        }
        match (self.records[first].kind(), kind) {
            _ if self.is_full(entry) => false,
            (SHARED, SHARED) => true,
            (SEMAPHORE, SEMAPHORE) => self
                .key_details(entry)
                .is_some_and(|x| u64::from(x.used) + u64::from(amount) <= u64::from(x.limit)),
            _ => false,
        }
    }

    /// Returns whether a key has [`HOLDERS_MAX`] holders.
    pub(super) fn is_full(&self, entry: u32) -> bool {
        self.key_details(entry).is_some_and(|x| x.holders >= HOLDERS_MAX)
    }

    /// Checks that the counters of a key agree with its lists of holders and waiters.
    pub(super) fn debug_check_key(&self, entry: u32) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Some(x) = self.key_details(entry) else { return };
        let first_holder = self.entries[entry].first_holder;
        debug_assert!(x.entry == entry, "the details belong to this key");
        debug_assert!((x.waiting == 0) == (x.first_waiter == NONE), "waiters are counted");
        debug_assert!(
            (x.first_waiter == NONE) == (x.last_waiter == NONE),
            "a queue has both ends or none"
        );
        debug_assert!(x.groups <= x.waiting, "multi-key requests are waiters");
        debug_assert!((x.holders == 0) == (first_holder == NONE), "holders are counted");
        debug_assert!(x.used <= x.limit, "a semaphore is never overcommitted");
        debug_assert!(x.used == 0 || x.holders != 0, "only holders use semaphore units");
        debug_assert!(x.semaphore_users <= x.holders + x.waiting, "semaphore users hold or wait");
    }

    pub(super) fn add_semaphore_user(&mut self, entry: u32, limit: u32) {
        let details = self.key_details_mut(entry);
        details.semaphore_users += 1;
        details.limit = limit;
    }

    /// Appends a grant to the key's holder list. For a semaphore, call
    /// [`LockTable::add_semaphore_user`] first.
    #[inline(always)]
    pub(super) fn add_holder(&mut self, entry: u32, record: u32) {
        let key = &mut self.entries[entry];
        if key.first_holder == NONE && key.details == NONE {
            key.first_holder = record;
        } else {
            self.add_holder_with_details(entry, record);
        }
    }

    fn add_holder_with_details(&mut self, entry: u32, record: u32) {
        let r = &self.records[record];
        let (kind, amount) = (r.kind(), r.amount());
        let first = self.entries[entry].first_holder;
        let details = self.key_details_mut(entry);
        details.holders += 1;
        if kind == SEMAPHORE {
            details.used += amount;
        }
        if first == NONE {
            details.last_holder = record;
            self.entries[entry].first_holder = record;
            return;
        }
        debug_assert!(
            kind != 0 && self.records[first].kind() == kind,
            "one exclusive holder at most"
        );
        let last = std::mem::replace(&mut self.key_details_mut(entry).last_holder, record);
        self.records[last].set_next(record);
        self.records[record].set_prev(last);
        self.index.add_co_holder(record, &self.records[record]);
    }

    /// Removes a grant from its key and discards the record.
    pub(super) fn remove_holder(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let r = &self.records[record];
        let (entry, next, prev, amount) = (r.entry, r.next(), r.prev(), r.amount());
        debug_assert!(!r.is(WAITING), "only a grant is released");
        debug_assert!(
            (prev == NONE) == (self.entries[entry].first_holder == record),
            "holders are linked"
        );
        if prev == NONE {
            self.entries[entry].first_holder = next;
        } else {
            self.records[prev].set_next(next);
        }
        if next != NONE {
            self.records[next].set_prev(prev);
        }
        let is_semaphore = self.records[record].kind() == SEMAPHORE;
        if self.entries[entry].details != NONE {
            self.index.remove_co_holder(&self.records[record]);
            let details = self.key_details_mut(entry);
            details.holders -= 1;
            if next == NONE {
                details.last_holder = prev;
            }
            if is_semaphore {
                details.used -= amount;
                details.semaphore_users -= 1;
            }
        }
        self.discard(cx, record);
        self.notify(cx, entry);
    }

    pub(super) fn join_queue(&mut self, cx: &mut OpContext<'_>, entry: u32, record: u32) {
        let name = self.owner(cx.sessions, record).name_index;
        cx.sessions.names.resize(name, 0, self.waiter_bytes(entry));
        self.index.add_waiter(record, &self.records[record], name);
        let group = u32::from(self.records[record].is(GROUP));
        let details = self.key_details_mut(entry);
        let last = std::mem::replace(&mut details.last_waiter, record);
        details.waiting += 1;
        details.groups += group;
        let waiting = details.waiting;
        if last == NONE {
            details.first_waiter = record;
        } else {
            self.records[last].set_next(record);
        }
        self.records[record].set_prev(last);
        self.index_queue(entry, waiting - 1, waiting);
    }

    fn leave_queue(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let name = self.owner(cx.sessions, record).name_index;
        let r = &self.records[record];
        self.index.remove_waiter(r, name);
        let (entry, next, prev) = (r.entry, r.next(), r.prev());
        debug_assert!(r.is(WAITING), "only a waiter leaves a queue");
        cx.sessions.names.resize(name, self.waiter_bytes(entry), 0);
        let group = u32::from(self.records[record].is(GROUP));
        if prev != NONE {
            self.records[prev].set_next(next);
        }
        if next != NONE {
            self.records[next].set_prev(prev);
        }
        let details = self.key_details_mut(entry);
        debug_assert!(
            (prev == NONE) == (details.first_waiter == record),
            "the head has no predecessor"
        );
        debug_assert!(
            (next == NONE) == (details.last_waiter == record),
            "the tail has no successor"
        );
        details.waiting -= 1;
        details.groups -= group;
        if prev == NONE {
            details.first_waiter = next;
        }
        if next == NONE {
            details.last_waiter = prev;
        }
        let waiting = details.waiting;
        self.index_queue(entry, waiting + 1, waiting);
        self.records[record].set_next(NONE);
        self.records[record].set_prev(NONE);
    }

    /// Creates a grant on a key that is free or has only compatible holders. Returns its remaining
    /// TTL, in ms.
    #[inline(always)]
    pub(super) fn grant(
        &mut self,
        cx: &mut OpContext<'_>,
        requester: Requester,
        entry: u32,
        token: u64,
        terms: GrantTerms<'_>,
    ) -> u64 {
        debug_assert!(
            cx.sessions.is_alive(requester.session, cx.now),
            "only a live session receives a grant"
        );
        debug_assert!((1..=cx.common.last_token).contains(&token), "the token was issued");
        let record = self.create_record(cx, requester, entry, token, cx.now, terms);
        if terms.limit != 0 {
            self.add_semaphore_user(entry, terms.limit);
        }
        self.add_holder(entry, record);
        self.debug_check_key(entry);
        self.track_grant(cx, record);
        self.notify(cx, entry);
        self.remaining(cx.sessions, cx.now, record)
    }

    pub(super) fn enqueue(
        &mut self,
        cx: &mut OpContext<'_>,
        requester: Requester,
        entry: u32,
        ticket: u64,
        wait: u64,
        terms: GrantTerms<'_>,
    ) {
        let terms = GrantTerms { flags: terms.flags | WAITING, ..terms };
        let record = self.create_record(cx, requester, entry, ticket, cx.now, terms);
        let until = cx.now.saturating_add(wait);
        self.records[record].set_ttl_start_or_deadline(until);
        if terms.limit != 0 {
            self.add_semaphore_user(entry, terms.limit);
        }
        debug_assert!(
            self.key_details(entry)
                .is_none_or(|x| x.last_waiter == NONE || self.records[x.last_waiter].id < ticket),
            "a queue is in ticket order"
        );
        self.join_queue(cx, entry, record);
        if until != NEVER {
            self.arm(cx, ExpiryTarget::Record(record), until);
        }
    }

    /// Converts a waiter into a grant with `token` and returns its remaining TTL, in ms. The caller
    /// must emit the grant event.
    pub(super) fn promote(&mut self, cx: &mut OpContext<'_>, record: u32, token: u64) -> u64 {
        let now = cx.now;
        let entry = self.records[record].entry;
        debug_assert!(
            self.owner(cx.sessions, record).is_alive(now),
            "only a live session receives a grant"
        );
        debug_assert!(token > self.records[record].id, "tokens strictly increase");
        self.leave_queue(cx, record);
        self.disarm(ExpiryTarget::Record(record));
        let r = &mut self.records[record];
        r.id = token;
        r.restart(now);
        r.clear(WAITING | GROUP);
        // The session's list must stay sorted by ID.
        let owner = &mut cx.sessions[r.owner];
        self.unlink_from_session(owner, record);
        self.append_to_session(owner, record);
        self.add_holder(entry, record);
        self.debug_check_key(entry);
        self.track_grant(cx, record);
        self.notify(cx, entry);
        self.remaining(cx.sessions, now, record)
    }

    /// Dequeues a waiter without granting it, and notifies its session.
    pub(super) fn abort_wait(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        reason: WaitAbortReason,
    ) {
        let (session, req) = (self.owner(cx.sessions, record).id, self.records[record].req);
        self.cache_outcome(cx, record, Outcome::WaitEnded(reason));
        cx.events.push(Event::WaitEnded { session, req, reason });
        self.remove_waiter(cx, record);
    }

    /// Records how a wait has ended, if the session caches the outcome of the record's request.
    pub(super) fn cache_outcome(&self, cx: &mut OpContext<'_>, record: u32, outcome: Outcome) {
        let r = &self.records[record];
        if r.is(OUTCOME_CACHED) {
            cx.sessions[r.owner].details.outcomes.replace_queued(r.req, outcome);
        }
    }

    /// Dequeues a waiter without notifying its session.
    pub(super) fn remove_waiter(&mut self, cx: &mut OpContext<'_>, record: u32) {
        self.leave_queue(cx, record);
        if self.records[record].kind() == SEMAPHORE {
            let entry = self.records[record].entry;
            self.key_details_mut(entry).semaphore_users -= 1;
        }
        self.discard(cx, record);
    }

    /// Terminates a grant as of time `at` and starts the lock-delay. `delay` overrides the grant's
    /// own lock-delay. If the session was closed, no lock-delay applies and no loss is reported.
    pub(super) fn terminate_grant(
        &mut self,
        cx: &mut OpContext<'_>,
        record: u32,
        at: u64,
        reason: TerminationReason,
        delay: Option<u32>,
    ) {
        debug_assert!(at <= cx.now, "a grant never terminates before its deadline");
        let r = &self.records[record];
        let (entry, id, is_reported) = (r.entry, r.id, r.awaits_confirmation());
        let mut delay = delay.unwrap_or(r.delay());
        if r.is(GATE) && reason == TerminationReason::Superseded {
            // The holder may still be running, with its gate open. Extend the lock-delay so that
            // the key stays unavailable until the holder's lease has certainly expired.
            delay = delay.saturating_add(self.longest_lease(cx, record));
        }
        let (session, key) = (cx.sessions[r.owner].id, self.entries[entry].name.key());
        self.remove_holder(cx, record);
        if reason == TerminationReason::Closed {
            return;
        }
        self.start_lock_delay(cx, entry, (Slot::of(session), id), at, delay);
        if let Some(key) = key.filter(|_| !is_reported) {
            cx.report_loss(session, key, Token(id), reason);
        }
    }

    /// Starts a lock-delay of `delay` ms at time `at`, caused by the loss of `owner`'s grant
    /// `token`. Never shortens an existing lock-delay.
    pub(super) fn start_lock_delay(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        (owner, token): (Slot, u64),
        at: u64,
        delay: u32,
    ) {
        if delay == 0 {
            return;
        }
        let until = at + u64::from(delay);
        if until > self.key_details_mut(entry).delay_until {
            let name = cx.sessions[owner].name_index;
            self.set_delay(cx, entry, (until, token), Some(name));
            self.notify_components(cx, entry, LockChange::Delayed(LedgerTime::from_millis(until)));
        }
    }

    /// Removes a voluntarily released grant and processes the wait queue.
    #[inline(always)]
    pub(super) fn release_grant(&mut self, cx: &mut OpContext<'_>, record: u32) {
        let entry = self.records[record].entry;
        // A multi-key request that the holders do not block is waiting for another key. Checking
        // all of its keys again would make each release of a shared lock expensive.
        let first = self.key_details(entry).map_or(NONE, |x| x.first_waiter);
        let is_blocked_elsewhere = first != NONE && {
            let r = &self.records[first];
            r.is(GROUP) && self.is_compatible(entry, r.kind(), r.amount())
        };
        self.remove_holder(cx, record);
        if first != NONE && !is_blocked_elsewhere {
            self.grant_waiters(cx, entry);
        }
        self.remove_if_unused(entry);
    }

    /// Grants the key to the waiters that can have it, and removes its entry if nobody is left.
    pub(super) fn serve_queue(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        self.grant_waiters(cx, entry);
        self.remove_if_unused(entry);
    }

    /// Leaves a key's wait queue to a later entry; see the `budget` module.
    pub(super) fn defer_queue(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        let is_due = |x: &&KeyDetails| x.first_waiter != NONE && x.delay_until == 0;
        let Some(details) = self.key_details(entry).filter(is_due) else { return };
        // The time 0 would mean that there is no lock-delay.
        let (until, ticket) = (cx.now.max(1), self.records[details.first_waiter].id);
        self.set_delay(cx, entry, (until, ticket), None);
    }

    /// Grants the key to waiters in FIFO order, stopping at the first one that must keep waiting.
    /// Expired waiters are dequeued. A replica group's lock ignores FIFO order, and goes only to
    /// the session that the group has elected.
    pub(super) fn grant_waiters(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        if self.entries[entry].name.is_reserved() && self.grant_to_chosen(cx, entry) {
            return;
        }
        loop {
            let Some(&KeyDetails { first_waiter: first, delay_until, .. }) =
                self.key_details(entry)
            else {
                return;
            };
            if first == NONE {
                return;
            }
            let now = cx.now;
            let session = self.owner(cx.sessions, first).id;
            let alive = cx.sessions.check_expiry(session, now);
            let r = &self.records[first];
            let timed_out = r.wait_deadline() <= now;
            let is_free = delay_until <= now && self.is_compatible(entry, r.kind(), r.amount());
            if alive && !timed_out && !is_free {
                return;
            }
            if cx.budget == 0 {
                return self.defer_queue(cx, entry);
            }
            // Granting a multi-key request changes other queues, which may be in use further up the
            // stack. Leave the request to `process_groups`.
            if r.is(GROUP) {
                cx.ready.extend(self.group_of(r.id));
                return;
            }
            if !alive {
                self.abort_wait(cx, first, cx.sessions[session].liveness.abort_reason());
            } else if timed_out {
                self.abort_wait(cx, first, WaitAbortReason::Timeout);
            } else {
                self.grant_to_waiter(cx, first);
            }
            cx.spend(self.items(entry));
        }
    }

    /// Processes the wait queue of a lock that only a chosen session may acquire, such as a replica
    /// group's lock. Returns false for other locks.
    fn grant_to_chosen(&mut self, cx: &mut OpContext<'_>, entry: u32) -> bool {
        let Some(key) = self.entries[entry].name.key() else { return false };
        let now = cx.now;
        let mut waiter = self.key_details(entry).map_or(NONE, |x| x.first_waiter);
        let mut chosen = None;
        let mut inspected = 0;
        while waiter != NONE {
            if cx.budget == 0 {
                self.defer_queue(cx, entry);
                return true;
            }
            inspected += 1;
            let (next, timed_out) =
                (self.records[waiter].next(), self.records[waiter].wait_deadline() <= now);
            let session = self.owner(cx.sessions, waiter).id;
            let alive = cx.sessions.check_expiry(session, now);
            match cx.eligibility(&key, session) {
                Eligibility::Unrestricted => return false,
                _ if !alive => {
                    self.abort_wait(cx, waiter, cx.sessions[session].liveness.abort_reason())
                }
                _ if timed_out => self.abort_wait(cx, waiter, WaitAbortReason::Timeout),
                Eligibility::Chosen => chosen = chosen.or(Some(waiter)),
                Eligibility::Excluded => {}
            }
            if !alive || timed_out {
                cx.spend(self.items(entry));
            }
            waiter = next;
        }
        cx.spend(inspected / INSPECTIONS_PER_ITEM);
        let delay_until = self.key_details(entry).map_or(0, |x| x.delay_until);
        if let Some(waiter) = chosen {
            let r = &self.records[waiter];
            if delay_until <= now && self.is_compatible(entry, r.kind(), r.amount()) {
                self.grant_to_waiter(cx, waiter);
            }
        }
        true
    }

    /// Grants the key to a waiter and emits the grant event.
    pub(super) fn grant_to_waiter(&mut self, cx: &mut OpContext<'_>, waiter: u32) {
        let (session, req) = (self.owner(cx.sessions, waiter).id, self.records[waiter].req);
        let token = cx.common.allocate_tokens(1);
        let remaining_ms = self.promote(cx, waiter, token);
        self.cache_outcome(cx, waiter, granted(token, remaining_ms));
        cx.events.push(Event::Granted { session, req, token: Token(token), remaining_ms });
    }

    /// Removes a key's oldest grants while they have expired and the budget allows, and clears its
    /// lock-delay if the delay has elapsed. The expiry that starts each entry removes the others.
    pub(super) fn expire_holders(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        let mut changed = false;
        while cx.budget > 0 {
            let Some(record) = self.holders(entry).next() else { break };
            let Some((at, reason)) = self.termination(cx, record) else { break };
            let session = self.owner(cx.sessions, record).id;
            cx.sessions.check_expiry(session, cx.now);
            self.terminate_grant(cx, record, at, reason, None);
            cx.spend(self.items(entry));
            changed = true;
        }
        if let Some(details) = self.key_details(entry)
            && details.delay_until != 0
            && details.delay_until <= cx.now
        {
            self.clear_delay(cx, entry);
            cx.spend(1);
            changed = true;
        }
        if changed {
            self.grant_waiters(cx, entry);
        }
    }
}
