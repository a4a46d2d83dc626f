//! Operations on all of a session's grants and waiters.

use crate::base::{SessionId, Token};

use super::super::context::OpContext;
use super::super::outcome::{Outcome, TerminationReason};
use super::super::sessions::Sessions;
use super::hooks::{Eligibility, Hooks};
use super::slab::{GATE, GROUP, GrantTerms, MANUAL, NONE, SEMAPHORE, SHARED, WAITING};
use super::table::{LockTable, Requester};

/// A record as it was listed. Changes to other records may since have removed or granted it.
#[derive(Clone, Copy)]
pub(crate) struct ListedRecord {
    index: u32,
    id: u64,
}

impl LockTable {
    /// Iterates over a session's grants and waiters, ordered by ID.
    pub(super) fn records_of(
        &self,
        sessions: &Sessions,
        session: SessionId,
    ) -> impl Iterator<Item = u32> {
        let first = sessions.find(session).and_then(|s| s.records).map(|list| list.first);
        let next = |&at: &u32| Some(self.records[at].next_in_list).filter(|next| *next != NONE);
        std::iter::successors(first, next)
    }

    /// Lists a session's first `limit` records.
    pub(crate) fn first_records(
        &self,
        sessions: &Sessions,
        session: SessionId,
        limit: usize,
    ) -> Vec<ListedRecord> {
        let listed = |index| ListedRecord { index, id: self.records[index].id };
        self.records_of(sessions, session).take(limit).map(listed).collect()
    }

    /// Returns the index of a record, if it is a grant and has not changed since it was listed.
    pub(crate) fn as_grant(&self, listed: ListedRecord) -> Option<u32> {
        let r = &self.records[listed.index];
        (r.id == listed.id && !r.is(WAITING)).then_some(listed.index)
    }

    pub(crate) fn release_all(&mut self, cx: &mut OpContext<'_>, session: SessionId) -> Outcome {
        let mut count = 0;
        for listed in self.first_records(cx.sessions, session, usize::MAX) {
            if let Some(record) = self.as_grant(listed) {
                self.release_grant(cx, record);
                count += 1;
            }
        }
        Outcome::ReleasedMany { count }
    }

    /// Terminates a session's grants, and keeps each key unavailable until the lease has certainly
    /// expired and its lock-delay has elapsed.
    pub(crate) fn withhold_grants(&mut self, cx: &mut OpContext<'_>, session: SessionId) {
        for listed in self.first_records(cx.sessions, session, usize::MAX) {
            let Some(record) = self.as_grant(listed) else { continue };
            let (entry, own_delay) = (self.records[record].entry, self.records[record].delay());
            let delay = self.longest_lease(cx, record).saturating_add(own_delay);
            let reason = TerminationReason::SessionExpired;
            self.terminate_grant(cx, record, cx.now, reason, Some(delay));
            self.remove_if_unused(entry);
        }
    }

    /// Lifts the rules that protect the lease of a gate that may still be open.
    pub(crate) fn treat_as_ordinary_lock(&mut self, record: u32) {
        self.records[record].clear(GATE);
    }

    /// Transfers a grant to another session, with a new token that fences off the old holder. The
    /// wait queue is unaffected.
    ///
    /// Terminates the grant instead if it has expired, is being revoked, or is the lease of a gate
    /// that may still be open. The same happens if the new session is ineligible for the lock.
    pub(crate) fn transfer(&mut self, cx: &mut OpContext<'_>, record: u32, to: Requester) {
        let r = &self.records[record];
        let (entry, old, kind) = (r.entry, Token(r.id), r.kind());
        let Some(key) = self.entries[entry].name.key() else { return };
        let must_end = cx.eligibility(&key, to.session) == Eligibility::Excluded
            || r.is(GATE)
            || r.revocation().is_some();
        let superseded = must_end.then_some((cx.now, TerminationReason::Superseded));
        if let Some((at, reason)) = self.termination(cx, record).or(superseded) {
            self.terminate_grant(cx, record, at, reason, None);
            return self.serve_queue(cx, entry);
        }
        let (session, meta) = (self.owner(cx.sessions, record).id, r.meta().to_vec());
        let limit = self.key_details(entry).map_or(0, |x| x.limit);
        let terms = GrantTerms {
            ttl: r.ttl,
            delay: r.delay(),
            amount: if kind == SEMAPHORE { r.amount() } else { 1 },
            limit: if kind == SEMAPHORE { limit } else { 0 },
            flags: r.flags() & (SHARED | SEMAPHORE | MANUAL),
            meta: &meta,
        };
        self.remove_holder(cx, record);
        let token = cx.common.allocate_tokens(1);
        self.grant(cx, to, entry, token, terms);
        cx.report_loss(session, key, old, TerminationReason::Superseded);
    }

    /// Removes a terminated session's first record, with the rest of its request if that has
    /// several keys. Returns false if the session has no records left.
    pub(crate) fn reap_first(&mut self, cx: &mut OpContext<'_>, session: SessionId) -> bool {
        let Some(record) = self.records_of(cx.sessions, session).next() else { return false };
        let liveness = cx.sessions[session].liveness;
        let r = &self.records[record];
        let (entry, items) = (r.entry, self.items(r.entry));
        if r.is(GROUP) {
            self.abort_group_of(cx, r.id, liveness.abort_reason());
        } else if r.is(WAITING) {
            self.abort_wait(cx, record, liveness.abort_reason());
            self.serve_queue(cx, entry);
        } else {
            let (at, reason) = (liveness.terminated_at(), liveness.loss_reason());
            self.terminate_grant(cx, record, at, reason, None);
            self.serve_queue(cx, entry);
        }
        self.process_groups(cx);
        cx.spend(items);
        true
    }
}
