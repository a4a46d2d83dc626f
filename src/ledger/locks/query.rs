//! Read-only queries of the lock table. `now` is the ledger time, in ms.

use std::collections::BTreeSet;

use crate::base::{CollectTree, Key, SessionId, Token};

use super::super::context::OpContext;
use super::super::key_range::KeyRange;
use super::super::outcome::{Outcome, TerminationReason};
use super::super::sessions::Sessions;
use super::super::spec::RenewalMode;
use super::super::view::{
    GrantId, GrantStatus, HolderView, LockView, OldestHolder, SessionGrant, WaitId, WaiterView,
};
use super::hooks::LockHolder;
use super::lock_ops::granted;
use super::slab::{GATE, GROUP, KeyDetails, LockRecord, MANUAL, WAITING};
use super::table::LockTable;

/// Maximum number of keys or records that a query visits in search of its rows.
const VISITS_MAX: usize = 16_384;
/// If the ledger has at most this many keys, the `Busiest` query also lists uncontended locks.
const LIST_ALL_THRESHOLD: u64 = 1_000;

impl LockTable {
    /// Returns the status of a grant, without checking whether it has expired. Returns `None` if
    /// the table does not have the grant.
    pub(crate) fn grant_status(&self, sessions: &Sessions, grant: &GrantId) -> Option<GrantStatus> {
        let record = self.find_holder(self.find(grant.key.borrowed())?, grant.token.0)?;
        if self.owner(sessions, record).id != grant.session {
            return None;
        }
        let is_revoked = self.records[record].awaits_confirmation();
        Some(if is_revoked { GrantStatus::Revoked } else { GrantStatus::Held })
    }

    /// Returns whether a request of a live session is in its lock's queue.
    pub(crate) fn is_queued(&self, sessions: &Sessions, now: u64, wait: &WaitId) -> bool {
        let entry = self.find(wait.key.borrowed());
        let record = entry.and_then(|entry| self.find_request(entry, wait.session, wait.req));
        record.is_some_and(|record| {
            // The index knows only the session's slot, which a later session may have.
            let owner = self.owner(sessions, record);
            self.records[record].is(WAITING) && owner.id == wait.session && owner.is_alive(now)
        })
    }

    /// Iterates over a key's unexpired grants, oldest first.
    fn valid_holders(
        &self,
        sessions: &Sessions,
        now: u64,
        entry: u32,
    ) -> impl Iterator<Item = u32> {
        self.holders(entry).filter(move |&record| now < self.deadline(sessions, record).0)
    }

    /// Returns a key's oldest unexpired holder. Returns `None` if there is no such holder, or if
    /// its grant is a gate lease that has been revoked.
    pub(crate) fn first_holder(
        &self,
        sessions: &Sessions,
        now: u64,
        key: &Key,
    ) -> Option<LockHolder> {
        let r =
            &self.records[self.valid_holders(sessions, now, self.find(key.borrowed())?).next()?];
        let holder = LockHolder { session: sessions[r.owner].id, token: Token(r.id) };
        (!r.awaits_confirmation()).then_some(holder)
    }

    /// Reconstructs the outcome of request `req` after the session's cache has evicted that
    /// outcome. Returns `Queued` or `Granted`, or `None` if the request is no longer active or is a
    /// waiting multi-key request.
    pub(crate) fn outcome_of(
        &self,
        cx: &OpContext<'_>,
        key: &Key,
        session: SessionId,
        req: u64,
    ) -> Option<Outcome> {
        let entry = self.find(key.borrowed())?;
        let record = self.find_request(entry, session, req)?;
        let r = &self.records[record];
        if r.is(GROUP) {
            return None;
        }
        if !r.is(WAITING) {
            let remaining_ms = self.remaining(cx.sessions, cx.now, record);
            return (remaining_ms != 0).then(|| granted(r.id, remaining_ms));
        }
        let position = self.waiters(entry).position(|waiter| waiter == record)?;
        Some(Outcome::Queued { position: position as u32 })
    }

    fn holder_view(&self, sessions: &Sessions, now: u64, record: u32) -> HolderView {
        let (r, owner) = (&self.records[record], self.owner(sessions, record));
        HolderView {
            session: owner.id,
            name: owner.details.name.clone(),
            token: Token(r.id),
            mode: r.mode(self.key_details(r.entry).map_or(0, |x| x.limit)),
            remaining_ms: self.remaining(sessions, now, record),
            held_ms: now.saturating_sub(r.at()),
            metadata: r.meta().to_vec(),
        }
    }

    /// Returns the first holder that [`LockTable::lock_view`] would list.
    pub(crate) fn oldest_holder(
        &self,
        sessions: &Sessions,
        now: u64,
        key: &Key,
    ) -> Option<OldestHolder> {
        let entry = self.find(key.borrowed())?;
        let record = self.valid_holders(sessions, now, entry).next()?;
        let waiters = self.key_details(entry).map_or(0, |x| x.waiting);
        Some(OldestHolder { holder: self.holder_view(sessions, now, record), waiters })
    }

    /// Returns a key's current holders, waiters and lock-delay, or `None` if it has none of these.
    pub(crate) fn lock_view(&self, sessions: &Sessions, now: u64, key: &Key) -> Option<LockView> {
        self.view_of(sessions, now, key, self.find(key.borrowed())?)
    }

    /// Iterates over the keys in `range`, with their numbers of records and their views. Unlike a
    /// lookup of each key, this has no cache miss in the hash table.
    pub(crate) fn views_in<'a>(
        &'a self,
        sessions: &'a Sessions,
        now: u64,
        range: &'a KeyRange<'_>,
    ) -> impl Iterator<Item = (Key, u32, Option<LockView>)> {
        self.entries_in(range).map(move |(key, entry)| {
            let view = self.view_of(sessions, now, &key, entry);
            (key, self.records_in(entry), view)
        })
    }

    fn view_of(&self, sessions: &Sessions, now: u64, key: &Key, entry: u32) -> Option<LockView> {
        let (mut delay_until, limit) =
            self.key_details(entry).map_or((0, 0), |x| (x.delay_until, x.limit));
        let (mut holders, mut waiters) = (Vec::with_capacity(1), Vec::new());
        for record in self.holders(entry) {
            let (expires_at, reason) = self.deadline(sessions, record);
            let delay = self.records[record].delay();
            if now < expires_at {
                holders.push(self.holder_view(sessions, now, record));
            } else if delay != 0 && reason != TerminationReason::Closed {
                // The grant has expired but is not yet removed. Report its pending lock-delay.
                delay_until = delay_until.max(expires_at + u64::from(delay));
            }
        }
        for record in self.waiters(entry) {
            let (r, owner) = (&self.records[record], self.owner(sessions, record));
            if owner.is_alive(now) && now < r.wait_deadline() {
                waiters.push(WaiterView {
                    session: owner.id,
                    name: owner.details.name.clone(),
                    req: r.req,
                    mode: r.mode(limit),
                    waited_ms: now.saturating_sub(r.at()),
                    metadata: r.meta().to_vec(),
                });
            }
        }
        let delay_ms = delay_until.saturating_sub(now);
        let is_in_use = !holders.is_empty() || !waiters.is_empty() || delay_ms != 0;
        is_in_use.then(|| LockView { key: key.clone(), holders, waiters, delay_ms })
    }

    fn details_of(&self, key: &Key) -> Option<&KeyDetails> {
        self.key_details(self.find(key.borrowed())?)
    }

    /// Returns the number of a key's waiters, including those that have expired.
    pub(crate) fn queue_length(&self, key: &Key) -> u32 {
        self.details_of(key).map_or(0, |details| details.waiting)
    }

    /// Returns the number of grants and waiters of a key that is in use.
    pub(crate) fn records_of_key(&self, key: &Key) -> u32 {
        self.find(key.borrowed()).map_or(1, |entry| self.records_in(entry))
    }

    fn records_in(&self, entry: u32) -> u32 {
        self.key_details(entry).map_or(1, |details| details.holders + details.waiting)
    }

    /// Returns how many waiters a release of `key` can unblock. A multi-key request can unblock any
    /// other queue.
    pub(crate) fn waiters_behind(&self, key: &Key) -> u64 {
        match self.details_of(key) {
            None => 0,
            Some(details) if details.groups == 0 => details.waiting.into(),
            Some(_) => self.index.waiting,
        }
    }

    /// Counts a key's waiters whose session has the name with this index.
    pub(crate) fn count_waiters(&self, key: &Key, name_index: u32) -> u64 {
        let count = |entry| self.index.waiters_by_name.get(&(entry, name_index));
        self.find(key.borrowed()).and_then(count).map_or(0, |count| u64::from(*count))
    }

    /// Returns the first `limit` keys in `range`.
    pub(crate) fn keys(&self, range: &KeyRange<'_>, limit: usize) -> Vec<Key> {
        self.entries_in(range).take(limit).map(|(key, _)| key).collect()
    }

    /// Returns the `limit` keys with this prefix that have the longest queues, longest first. If
    /// there is a prefix or the table is small, keys without waiters fill any remaining places. The
    /// list omits hidden keys; see [`Key::is_hidden`].
    pub(crate) fn busiest(&self, prefix: &[u8], limit: usize) -> Vec<Key> {
        let range = KeyRange::prefix(prefix);
        let contended = self.index.queues.values().flat_map(|keys| range.scan(keys));
        let contended = contended.take(VISITS_MAX).map(|(key, ())| key);
        let shown = contended.filter(|key| !key.is_hidden(prefix));
        let listed: Vec<&Key> = shown.take(limit).collect();
        let mut keys: Vec<Key> = listed.iter().map(|&key| key.clone()).collect();
        if keys.len() < limit && (self.key_count() <= LIST_ALL_THRESHOLD || !prefix.is_empty()) {
            let listed: BTreeSet<&Key> = listed.into_iter().collect_tree();
            let others = self.entries_in(&range).take(limit.saturating_add(VISITS_MAX));
            let others = others.map(|(key, _)| key);
            let shown = others.filter(|key| !key.is_hidden(prefix) && !listed.contains(key));
            keys.extend(shown.take(limit - listed.len()));
        }
        keys
    }

    /// Returns the TTL of a key's first grant, in ms; 0 if the key has no holder.
    pub(crate) fn first_ttl(&self, key: &Key) -> u32 {
        let first = self.find(key.borrowed()).and_then(|entry| self.holders(entry).next());
        first.map_or(0, |first| self.records[first].ttl)
    }

    /// Returns the first `limit` grants of a session, ordered by token. Omits those that follow
    /// more than [`VISITS_MAX`] of the session's waiters.
    pub(crate) fn held_by(
        &self,
        sessions: &Sessions,
        session: SessionId,
        limit: usize,
    ) -> Vec<SessionGrant> {
        let grant = |r: &LockRecord| {
            let renew = match (r.is(MANUAL), r.is(GATE)) {
                (true, _) => RenewalMode::Manual,
                (false, true) => RenewalMode::Gate,
                (false, false) => RenewalMode::Session,
            };
            let key = self.entries[r.entry].name.key()?;
            Some(SessionGrant { key, token: Token(r.id), ttl_ms: r.ttl, renew, req: r.req })
        };
        let records = self.records_of(sessions, session).take(limit.saturating_add(VISITS_MAX));
        let records = records.map(|record| &self.records[record]);
        records.filter(|r| !r.is(WAITING)).filter_map(grant).take(limit).collect()
    }

    /// Iterates over the keys of a session's grants and waiters.
    pub(crate) fn keys_of(
        &self,
        sessions: &Sessions,
        session: SessionId,
    ) -> impl Iterator<Item = Key> {
        let key = |record| self.entries[self.records[record].entry].name.key();
        self.records_of(sessions, session).filter_map(key)
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.table.tables().map(|table| table.len() as u64).sum()
    }

    /// Returns the number of grants and waiters.
    pub(crate) fn record_count(&self) -> u64 {
        self.record_count
    }

    pub(crate) fn waiter_count(&self) -> u64 {
        self.index.waiting
    }

    /// Returns whether a multi-key request is waiting.
    pub(crate) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }
}
