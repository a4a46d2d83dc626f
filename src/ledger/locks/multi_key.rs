//! Multi-key requests. In identifiers, `group` means such a request.

use std::collections::BTreeSet;

use crate::base::{CollectTree, Key, SessionId, Token};

use super::super::budget::{INSPECTIONS_PER_ITEM, items_for_key};
use super::super::context::OpContext;
use super::super::event::Event;
use super::super::outcome::{Outcome, WaitAbortReason};
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::super::sessions::{SessionLiveness, Slot};
use super::super::spec::{Spec, WaitLimit};
use super::hooks::{Eligibility, Hooks};
use super::lock_ops::{check_spec, granted, reject};
use super::slab::{GROUP, GrantTerms, NONE, OUTCOME_CACHED};
use super::table::{LockTable, Requester};

/// A waiting multi-key request. Key `i` is queued with ticket `first + i`, where `first` is the
/// request's first ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyGroup {
    pub(super) session: SessionId,
    pub(super) req: u64,
    pub(super) keys: Vec<Key>,
}

impl LockTable {
    /// Grants all of the locks if they are available. Otherwise queues the request, if `wait`
    /// allows it.
    pub(crate) fn acquire_all(
        &mut self,
        cx: &mut OpContext<'_>,
        keys: &[Key],
        requester: Requester,
        spec: &Spec,
        wait: WaitLimit,
    ) -> Outcome {
        // As in `acquire`.
        cx.budget = 1;
        let wait = wait.filter(|ms| *ms != 0);
        if let Err(rejection) = check_request(cx, keys, requester, spec) {
            return reject(rejection);
        }
        // Expire first: removing expired records makes room under `max_locks`.
        for key in keys {
            if let Some(entry) = self.find(key.borrowed()) {
                self.expire_holders(cx, entry);
                self.remove_if_unused(entry);
            }
        }
        let params = &cx.common.params;
        if !self.has_room_for(cx, keys.len() as u64) {
            return reject(Rejection::Limit { kind: LimitKind::Locks, max: params.max_locks });
        }
        let terms = GrantTerms::of(spec, 0);
        let mut blocked = None;
        for entry in keys.iter().filter_map(|key| self.find(key.borrowed())) {
            let (waiting, delayed, users, limit) =
                self.key_details(entry).map_or((0, false, 0, 0), |x| {
                    (x.waiting, x.delay_until != 0, x.semaphore_users, x.limit)
                });
            if terms.limit != 0 && users != 0 && limit != terms.limit {
                return reject(Rejection::Invalid(InvalidField::SemaphoreLimit));
            }
            if wait.is_some() && waiting >= params.max_waiters_per_key {
                let max = u64::from(params.max_waiters_per_key);
                return reject(Rejection::Limit { kind: LimitKind::WaitersPerKey, max });
            }
            if blocked.is_none()
                && (waiting != 0
                    || delayed
                    || !self.is_compatible(entry, terms.kind(), terms.amount))
            {
                blocked = Some((self.conflict(cx, entry), waiting));
            }
        }
        match (blocked, wait) {
            (None, _) => {
                let first = cx.common.allocate_tokens(keys.len() as u64);
                let mut remaining_ms = u64::MAX;
                for (key, token) in keys.iter().zip(first..) {
                    let (entry, _) = self.entry_for(key.borrowed());
                    remaining_ms = remaining_ms.min(self.grant(cx, requester, entry, token, terms));
                }
                granted(first, remaining_ms)
            }
            (Some((conflict, _)), None) => Outcome::Held(conflict),
            (Some((_, position)), Some(wait)) => {
                let first = cx.common.allocate_tokens(keys.len() as u64);
                for (key, ticket) in keys.iter().zip(first..) {
                    let (entry, _) = self.entry_for(key.borrowed());
                    self.enqueue(cx, requester, entry, ticket, wait, GrantTerms::of(spec, GROUP));
                }
                let Requester { session, req, .. } = requester;
                self.groups.insert(first, KeyGroup { session, req, keys: keys.to_vec() });
                Outcome::Queued { position }
            }
        }
    }

    /// Returns the first ticket of the multi-key request that owns `ticket`.
    pub(super) fn group_of(&self, ticket: u64) -> Option<u64> {
        self.groups.range(..=ticket).next_back().map(|(first, _)| *first)
    }

    /// Processes the multi-key requests in `cx.ready`, oldest first. Each request is granted,
    /// aborted or left waiting.
    pub(super) fn process_groups(&mut self, cx: &mut OpContext<'_>) {
        while let Some(first) = cx.ready.iter().copied().min() {
            if cx.budget == 0 {
                self.defer_group(cx, first);
            } else {
                self.process_group(cx, first);
            }
            // `process_group` may have added this request to `ready` again. All keys of the request
            // have just been checked, so remove those duplicates too.
            cx.ready.retain(|other| *other != first);
        }
    }

    /// Leaves a multi-key request to a later entry. It can be granted only if it leads each of its
    /// queues, so deferring any one of them suffices.
    fn defer_group(&mut self, cx: &mut OpContext<'_>, first: u64) {
        let key = self.groups.get(&first).and_then(|group| group.keys.first());
        if let Some(entry) = key.and_then(|key| self.find(key.borrowed())) {
            self.defer_queue(cx, entry);
        }
    }

    fn process_group(&mut self, cx: &mut OpContext<'_>, first: u64) {
        let Some(group) = self.groups.get(&first) else { return };
        let (session, req) = (group.session, group.req);
        if cx.sessions.find_alive(session, cx.now).is_none() {
            let liveness = cx.sessions.find(session).map(|session| session.liveness);
            let reason = liveness.unwrap_or(SessionLiveness::Closed).abort_reason();
            return self.abort_group(cx, first, reason);
        }
        let items: u32 = group.keys.iter().map(|key| items_for_key(key.as_bytes().len())).sum();
        cx.spend(items.div_ceil(INSPECTIONS_PER_ITEM));
        let mut queue_heads = Vec::with_capacity(group.keys.len());
        for (key, ticket) in group.keys.iter().zip(first..) {
            let Some(entry) = self.find(key.borrowed()) else { return };
            let Some(details) = self.key_details(entry) else { return };
            let (head, delayed) = (details.first_waiter, details.delay_until > cx.now);
            if head == NONE || self.records[head].id != ticket {
                return;
            }
            let r = &self.records[head];
            debug_assert!(r.is(GROUP), "a multi-key request has a ticket in each queue");
            if r.wait_deadline() <= cx.now {
                return self.abort_group(cx, first, WaitAbortReason::Timeout);
            }
            if delayed || !self.is_compatible(entry, r.kind(), r.amount()) {
                return;
            }
            queue_heads.push((entry, head));
        }
        self.groups.remove(&first);
        cx.spend(items);
        let token = cx.common.allocate_tokens(queue_heads.len() as u64);
        let (mut remaining_ms, mut is_cached) = (u64::MAX, false);
        for (&(_, record), own_token) in queue_heads.iter().zip(token..) {
            is_cached |= self.records[record].is(OUTCOME_CACHED);
            remaining_ms = remaining_ms.min(self.promote(cx, record, own_token));
        }
        if is_cached {
            cx.sessions[session].details.outcomes.replace_queued(req, granted(token, remaining_ms));
        }
        cx.events.push(Event::Granted { session, req, token: Token(token), remaining_ms });
        for (entry, _) in queue_heads {
            self.grant_waiters(cx, entry);
        }
    }

    /// Aborts the multi-key request that owns `ticket`.
    pub(super) fn abort_group_of(
        &mut self,
        cx: &mut OpContext<'_>,
        ticket: u64,
        reason: WaitAbortReason,
    ) {
        if let Some(first) = self.group_of(ticket) {
            self.abort_group(cx, first, reason);
        }
    }

    fn abort_group(&mut self, cx: &mut OpContext<'_>, first: u64, reason: WaitAbortReason) {
        let Some(KeyGroup { session, req, keys }) = self.groups.remove(&first) else { return };
        let mut entries = Vec::with_capacity(keys.len());
        for (key, ticket) in keys.iter().zip(first..) {
            let Some(entry) = self.find(key.borrowed()) else { continue };
            let Some(&record) = self.index.waiters.get(&(entry, Slot::of(session), req, ticket))
            else {
                continue;
            };
            self.cache_outcome(cx, record, Outcome::WaitEnded(reason));
            self.remove_waiter(cx, record);
            cx.spend(self.items(entry));
            entries.push(entry);
        }
        cx.events.push(Event::WaitEnded { session, req, reason });
        for entry in entries {
            self.serve_queue(cx, entry);
        }
    }
}

/// Makes the checks of a multi-key request that do not depend on the lock table.
fn check_request(
    cx: &OpContext<'_>,
    keys: &[Key],
    requester: Requester,
    spec: &Spec,
) -> Result<(), Rejection> {
    let params = &cx.common.params;
    check_spec(params, spec)?;
    if keys.is_empty() || keys.iter().collect_tree::<BTreeSet<_>>().len() != keys.len() {
        return Err(Rejection::Invalid(InvalidField::Keys));
    }
    // A multi-key request relies on arrival order. Some locks, such as the lock of a replica group,
    // ignore that order, because a component chooses the holder. The request cannot include such a
    // lock.
    let eligibility = |key| cx.eligibility(key, requester.session);
    if keys.iter().any(|key| eligibility(key) != Eligibility::Unrestricted) {
        return Err(Rejection::Invalid(InvalidField::Keys));
    }
    if keys.len() > params.max_keys as usize {
        let max = u64::from(params.max_keys);
        return Err(Rejection::Limit { kind: LimitKind::KeysPerRequest, max });
    }
    if cx.sessions[requester.session].was_cancelled(requester.req) {
        return Err(Rejection::Cancelled);
    }
    Ok(())
}
