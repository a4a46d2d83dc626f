//! Read-only queries of locks and sessions.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::base::{CollectTree, Key, SessionId, Token};

use super::super::command::RenewalMode;
use super::super::component::LockHolder;
use super::super::key_range::KeyRange;
use super::super::outcome::{Outcome, TerminationReason};
use super::super::reads::{PAGE_MAX, QueryResult};
use super::super::view::{
    GrantId, GrantStatus, HolderView, LockView, OldestHolder, SessionAuth, SessionGrant,
    SessionInfo, WaiterView,
};
use super::common::{OpContext, granted};
use super::session::{SessionSlot, Sessions};
use super::slab::{GATE, GROUP, HashedKey, LockRecord, MANUAL, NONE, WAITING};
use super::stripe::Stripe;

/// Maximum number of keys or records that a query visits in search of its rows.
const VISITS_MAX: usize = 16_384;

impl Stripe {
    /// Returns whether `session` owns this grant. See [`super::super::Ledger::owns_grant`].
    pub(crate) fn owns_grant(
        &self,
        cx: &OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> bool {
        self.find_grant(cx, hashed, session, token).is_some()
    }

    fn find_grant(
        &self,
        cx: &OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        token: Token,
    ) -> Option<&LockRecord> {
        let record = self.find_holder(self.find(hashed)?, token.0)?;
        (self.session_of(cx, record) == session).then(|| &self.records[record])
    }

    /// Returns the status of a grant, without checking whether it has expired.
    pub(crate) fn grant_status(
        &self,
        cx: &OpContext<'_>,
        hashed: &HashedKey<'_>,
        grant: &GrantId,
    ) -> GrantStatus {
        match self.find_grant(cx, hashed, grant.session, grant.token) {
            Some(r) if r.awaits_confirmation() => GrantStatus::Revoked,
            Some(_) => GrantStatus::Held,
            None if grant.token.0 > cx.common.last_token() => GrantStatus::Unknown,
            None => GrantStatus::Ended,
        }
    }

    /// Returns a key's oldest unexpired holder. Returns `None` if there is no such holder, or if
    /// its grant is a gate lease that has been revoked.
    pub(crate) fn first_holder(
        &self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
    ) -> Option<LockHolder> {
        let now = cx.now();
        let mut at = self.entries[self.find(hashed)?].first_holder;
        while at != NONE && self.termination(cx, at, now).is_some() {
            at = self.records[at].next();
        }
        (at != NONE && !self.records[at].awaits_confirmation()).then(|| LockHolder {
            session: self.session_of(cx, at),
            token: Token(self.records[at].id),
        })
    }

    /// Reconstructs the outcome of request `req` after the session's cache has evicted that
    /// outcome. Returns `Queued` or `Granted`, or `None` if the request is no longer active or is a
    /// waiting multi-key request.
    pub(crate) fn outcome_of(
        &self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
        session: SessionId,
        req: u64,
    ) -> Option<Outcome> {
        let entry = self.find(hashed)?;
        let record = self.find_request(entry, session, req)?;
        let r = &self.records[record];
        if r.is(GROUP) {
            return None;
        }
        if !r.is(WAITING) {
            let now = cx.now();
            let remaining_ms = self.remaining(cx, record, now);
            return (remaining_ms != 0).then(|| granted(r.id, remaining_ms));
        }
        let (mut position, mut before) = (0, self.key_details(entry)?.first_waiter);
        while before != record && before != NONE {
            (position, before) = (position + 1, self.records[before].next());
        }
        Some(Outcome::Queued { position })
    }

    /// Describes the grant at index `at`, unless it has expired. `limit` is the capacity of the
    /// key's semaphore.
    fn holder_view(&self, cx: &mut OpContext<'_>, at: u32, limit: u32) -> Option<HolderView> {
        let (now, r) = (cx.now(), &self.records[at]);
        let slot = self.slot_of(cx, at).filter(|slot| now < Self::deadline(r, slot).0)?;
        let name = slot.details().name.clone();
        Some(HolderView {
            session: slot.id(),
            name,
            token: Token(r.id),
            mode: r.mode(limit),
            remaining_ms: self.remaining(cx, at, now),
            held_ms: now.saturating_sub(r.at()),
            metadata: r.meta().to_vec(),
        })
    }

    /// Returns the first holder that [`Stripe::lock_info`] would list.
    pub(crate) fn oldest_holder(
        &self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
    ) -> Option<OldestHolder> {
        let entry = self.find(hashed)?;
        let (waiters, limit) = self.key_details(entry).map_or((0, 0), |x| (x.waiting, x.limit));
        let mut at = self.entries[entry].first_holder;
        while at != NONE {
            if let Some(holder) = self.holder_view(cx, at, limit) {
                return Some(OldestHolder { holder, waiters });
            }
            at = self.records[at].next();
        }
        None
    }

    /// Returns a key's current holders, waiters and lock-delay, or `None` if it has none of these.
    pub(crate) fn lock_info(
        &self,
        cx: &mut OpContext<'_>,
        hashed: &HashedKey<'_>,
    ) -> Option<LockView> {
        let now = cx.now();
        let entry = self.find(hashed)?;
        let (first, mut delay_until, limit) = self
            .key_details(entry)
            .map_or((NONE, 0, 0), |x| (x.first_waiter, x.delay_until, x.limit));
        let mut info = LockView {
            key: hashed.key.to_key(),
            holders: Vec::new(),
            waiters: Vec::new(),
            delay_ms: 0,
        };
        let mut at = self.entries[entry].first_holder;
        while at != NONE {
            let r = &self.records[at];
            if let Some(slot) = self.slot_of(cx, at) {
                let (expires_at, reason) = Self::deadline(r, slot);
                if now < expires_at {
                    info.holders.extend(self.holder_view(cx, at, limit));
                } else if r.delay() != 0 && reason != TerminationReason::Closed {
                    // The grant has expired but is not yet removed. Report its pending lock-delay.
                    delay_until = delay_until.max(expires_at + u64::from(r.delay()));
                }
            }
            at = r.next();
        }
        at = first;
        while at != NONE {
            let r = &self.records[at];
            if let Some(slot) = self
                .slot_of(cx, at)
                .filter(|slot| slot.is_alive(now) && now < r.ttl_start_or_deadline)
            {
                info.waiters.push(WaiterView {
                    session: slot.id(),
                    name: slot.details().name.clone(),
                    req: r.req,
                    mode: r.mode(limit),
                    waited_ms: now.saturating_sub(r.at()),
                    metadata: r.meta().to_vec(),
                });
            }
            at = r.next();
        }
        info.delay_ms = delay_until.saturating_sub(now);
        (!info.holders.is_empty() || !info.waiters.is_empty() || info.delay_ms != 0).then_some(info)
    }

    /// Counts a key's waiters that have a given session name. `name_index` is the index of that
    /// name in `SessionNames`.
    pub(crate) fn count_waiters(&self, hashed: &HashedKey<'_>, name_index: u32) -> u64 {
        let count = |entry| self.index.waiters_by_name.get(&(entry, name_index));
        self.find(hashed).and_then(count).map_or(0, |count| u64::from(*count))
    }

    /// Iterates over a session's grants and waiters in this stripe, ordered by ID.
    pub(in crate::ledger) fn records_of(
        &self,
        session: SessionId,
    ) -> impl Iterator<Item = &LockRecord> {
        let next =
            |r: &&LockRecord| (r.next_in_list != NONE).then(|| &self.records[r.next_in_list]);
        std::iter::successors(self.first_record_of(session).map(|at| &self.records[at]), next)
    }

    /// Iterates over the keys in a range, with their entries. If the stripe has a key index, the
    /// keys are in order. Otherwise the function scans all keys, in no particular order.
    pub(super) fn entries_in<'a>(
        &'a self,
        range: &'a KeyRange<'_>,
    ) -> impl Iterator<Item = (Key, u32)> {
        let indexed = range.scan(&self.index.keys).map(|(key, &entry)| (key.clone(), entry));
        let table = self.index.keys.is_empty().then(|| self.table.tables().flatten());
        let scanned = table.into_iter().flatten().filter_map(|&entry| {
            Some((self.entries[entry].name.key().filter(|key| range.contains(key))?, entry))
        });
        indexed.chain(scanned)
    }

    /// Returns the `limit` smallest keys of this stripe that are in `range`. The result is not
    /// necessarily sorted.
    pub(crate) fn keys(&self, range: &KeyRange<'_>, limit: usize) -> Vec<Key> {
        self.keys_where(range, limit, |_| true)
    }

    fn keys_where(
        &self,
        range: &KeyRange<'_>,
        limit: usize,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Vec<Key> {
        let (visits, needed) = match self.index.keys.is_empty() {
            true => (usize::MAX, usize::MAX),
            false => (limit.saturating_add(VISITS_MAX), limit),
        };
        let keys = self.entries_in(range).take(visits).map(|(key, _)| key);
        let mut keys: Vec<Key> = keys.filter(is_wanted).take(needed).collect();
        if keys.len() > limit {
            keys.select_nth_unstable(limit);
            keys.truncate(limit);
        }
        keys
    }

    /// Returns the number of all waiters, and the `limit` keys with this prefix that have the
    /// longest queues, each with its queue length. With `include_uncontended`, keys without waiters
    /// fill any remaining places in the list. The list omits hidden keys; see [`Key::is_hidden`].
    pub(crate) fn busiest(
        &self,
        prefix: &[u8],
        limit: usize,
        include_uncontended: bool,
    ) -> (u64, Vec<(u32, Key)>) {
        let range = KeyRange::prefix(prefix);
        let contended = self.index.queues.iter().flat_map(|(&Reverse(length), keys)| {
            range.scan(keys).map(move |(key, ())| (length, key))
        });
        let shown = contended.take(VISITS_MAX).filter(|(_, key)| !key.is_hidden(prefix));
        let mut queues: Vec<(u32, Key)> =
            shown.take(limit).map(|(length, key)| (length, key.clone())).collect();
        if include_uncontended && queues.len() < limit {
            let listed: BTreeSet<&Key> = queues.iter().map(|(_, key)| key).collect_tree();
            let others = self
                .keys_where(&range, limit, |key| !key.is_hidden(prefix) && !listed.contains(key));
            queues.extend(others.into_iter().map(|key| (0, key)));
        }
        sort_queues(&mut queues, limit);
        (self.index.waiting, queues)
    }

    /// Returns the TTL of a key's first grant, in ms; 0 if the key has no holder.
    pub(crate) fn first_ttl(&self, hashed: &HashedKey<'_>) -> u32 {
        let first = self.find(hashed).map_or(NONE, |entry| self.entries[entry].first_holder);
        if first == NONE { 0 } else { self.records[first].ttl }
    }

    /// Returns the first `limit` grants of a session in this stripe, ordered by token. Omits those
    /// that follow more than [`VISITS_MAX`] of the session's waiters.
    pub(crate) fn held_by(&self, session: SessionId, limit: usize) -> Vec<SessionGrant> {
        let grant = |r: &LockRecord| {
            let renew = match (r.is(MANUAL), r.is(GATE)) {
                (true, _) => RenewalMode::Manual,
                (false, true) => RenewalMode::Gate,
                (false, false) => RenewalMode::Session,
            };
            let key = self.entries[r.entry].name.key()?;
            Some(SessionGrant { key, token: Token(r.id), ttl_ms: r.ttl, renew, req: r.req })
        };
        let records = self.records_of(session).take(limit.saturating_add(VISITS_MAX));
        records.filter(|r| !r.is(WAITING)).filter_map(grant).take(limit).collect()
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.table.tables().map(|table| table.len() as u64).sum()
    }

    pub(crate) fn lock_count(&self) -> u64 {
        self.used
    }
}

impl Sessions {
    /// Returns whether a session is live at `now`, and whether `secret` is correct.
    pub(crate) fn authenticate(
        &self,
        id: SessionId,
        secret: Option<u128>,
        now: u64,
    ) -> SessionAuth {
        match self.find(id).filter(|slot| slot.is_alive(now)) {
            Some(slot) if secret == Some(slot.details().secret) => SessionAuth::Authenticated,
            Some(_) => SessionAuth::WrongSecret,
            None if self.was_opened(id) => SessionAuth::Terminated,
            None => SessionAuth::Unknown,
        }
    }

    /// Returns the sessions that are live at `now`, sorted by ID.
    pub(crate) fn infos(&self, now: u64) -> Vec<SessionInfo> {
        self.infos_of(self.all(), now)
    }

    /// Executes [`super::super::Query::Sessions`], whose cursor is a slot index.
    pub(crate) fn page(&self, start: u32, now: u64) -> QueryResult {
        let (end, last) = (start.saturating_add(PAGE_MAX as u32), self.index().next_slot);
        let ids = (start..end.min(last)).filter_map(|slot| self.at(slot)).map(SessionSlot::id);
        QueryResult::Sessions(self.infos_of(ids, now), (end < last).then_some(end))
    }

    /// Describes the given sessions, skipping any that are not live at `now`.
    fn infos_of(&self, ids: impl IntoIterator<Item = SessionId>, now: u64) -> Vec<SessionInfo> {
        let info = |id| {
            let slot = self.find(id).filter(|s| s.is_alive(now))?;
            let remaining_ms =
                slot.deadline().saturating_sub(now + super::super::clock::ROUNDING_MARGIN_MS);
            Some(SessionInfo {
                id,
                name: slot.details().name.clone(),
                ttl_ms: slot.ttl(),
                remaining_ms,
            })
        };
        ids.into_iter().filter_map(info).collect()
    }
}

/// If the ledger has at most this many keys, the `Busiest` query also lists uncontended locks.
pub(crate) const LIST_ALL_THRESHOLD: u64 = 1_000;

/// Sorts keys by descending queue length and keeps the first `limit`.
fn sort_queues(queues: &mut Vec<(u32, Key)>, limit: usize) {
    queues.sort_unstable_by(|(a, first), (b, second)| b.cmp(a).then_with(|| first.cmp(second)));
    queues.truncate(limit);
}

/// Merges the per-stripe results of [`Stripe::busiest`].
pub(crate) fn merge_busiest(
    parts: impl Iterator<Item = (u64, Vec<(u32, Key)>)>,
    limit: usize,
) -> (u64, Vec<Key>) {
    let (mut waiting, mut queues) = (0, Vec::new());
    for (count, part) in parts {
        waiting += count;
        queues.extend(part);
    }
    sort_queues(&mut queues, limit);
    (waiting, queues.into_iter().map(|(_, key)| key).collect())
}

/// Returns the first `limit` locks in key order.
///
/// `keys(after, n)` must return the first `n` keys after the cursor. If `lock` returns `None`, the
/// lock has expired. Such keys are skipped, and more keys are fetched to fill the page.
///
/// # Errors
/// Any error returned by a callback.
pub(crate) fn first_locks<E>(
    limit: usize,
    mut keys: impl FnMut(Option<&Key>, usize) -> Result<Vec<Key>, E>,
    mut lock: impl FnMut(&Key) -> Result<Option<LockView>, E>,
) -> Result<Vec<LockView>, E> {
    let (mut result, mut after, mut page_size) = (Vec::new(), None, limit);
    loop {
        let page = keys(after.as_ref(), page_size)?;
        let missing = limit - result.len();
        let locks = page.iter().filter_map(|key| lock(key).transpose());
        result.extend(locks.take(missing).collect::<Result<Vec<LockView>, E>>()?);
        if page.len() < page_size || result.len() == limit {
            return Ok(result);
        }
        after = page.into_iter().next_back();
        // Without a key index every call scans all keys, so keep the number of calls low.
        page_size = page_size.saturating_mul(2);
    }
}

/// Merges the keys from all stripes into one sorted page of at most `limit` keys.
pub(crate) fn page(mut keys: Vec<Key>, limit: usize) -> Vec<Key> {
    keys.sort_unstable();
    keys.truncate(limit);
    keys
}
