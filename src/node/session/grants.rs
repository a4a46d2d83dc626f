//! The holder's view of its leases: which locks a session holds, and until when it may rely on
//! them.
//!
//! A holder that is cut off from the ledger must stop using a lock before the ledger grants it to
//! another session. It therefore computes each deadline from local clocks alone:
//!
//! - A lease starts when the last acknowledged request or renewal was *sent*. The ledger starts
//!   counting later, from the timestamp of the request's log entry, so network delay only shortens
//!   the holder's view.
//! - The holder uses 99/101 of the TTL (`base::clock::holder_ttl`), which tolerates 1% drift of
//!   both its own clock and the ledger's.
//! - Elapsed time is the larger of BOOTTIME and MONOTONIC_RAW, so neither a suspend nor slewing can
//!   lengthen a lease.
//! - A grant never outlives its session, and a late session renewal never revives an expired grant.
//!
//! As a result, a grant expires in this view no later than in the ledger (I-03). Each loss is
//! reported to the host exactly once, whichever side detects it first.
//!
//! Reentrancy is also tracked here. Nested acquisitions and releases only change a local count, so
//! the ledger sees one acquisition and one release, and retrying either is idempotent.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::{HashMap, HashSet};

use crate::base::clock::holder_ttl;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Key, Moment, Token, work};

struct TrackedGrant {
    key: Key,
    ttl_ns: u64,
    reentrancy: Option<Box<Reentrancy>>,
    warned: bool,
    from: LeaseStart,
    /// Set once the grant has expired in this view. No renewal can revive it.
    over: bool,
}

/// Maps a key and an owner to the reentrant grant that the owner holds. Locked after the stripes.
type OwnerIndex = Mutex<HashMap<(Key, u64), Token>>;

/// State of a reentrant grant. Dropping it removes the grant from the index, however it ends.
struct Reentrancy {
    /// Number of unreleased acquisitions after the first.
    nested: u64,
    index: Arc<OwnerIndex>,
    entry: ((Key, u64), Token),
}

impl Drop for Reentrancy {
    fn drop(&mut self) {
        let (key_and_owner, token) = &self.entry;
        let mut index = lock(&self.index);
        // The owner may have acquired the lock again after this grant expired.
        if index.get(key_and_owner) == Some(token) {
            index.remove(key_and_owner);
        }
    }
}

/// Start of a grant's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseStart {
    /// The later of the last acknowledged session renewal and the request for the grant.
    Session {
        /// Send time of the request for the grant.
        asked: Moment,
    },
    /// The send time of the last acknowledged renewal of this individual grant.
    Own(Moment),
}

/// Percentage of its TTL that a new grant must have left when it is returned. I-37 guarantees half,
/// and the excess covers delivery to the caller. The excess is small so that a lock with a 10 s TTL
/// can still be acquired when the disk takes 4 s.
const FRESH_PERCENT: u64 = 55;

impl LeaseStart {
    fn moment(self, renewed: Moment) -> Moment {
        match self {
            LeaseStart::Own(sent) => sent,
            LeaseStart::Session { asked } if asked.boottime_ns > renewed.boottime_ns => asked,
            LeaseStart::Session { .. } => renewed,
        }
    }
}

/// A change to a grant that must be reported to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrantAlert {
    AtRisk {
        key: Key,
        token: Token,
        remaining_ns: u64,
    },
    /// `clocks_disagree`: the grant has expired on only one of the holder's two clocks.
    /// `session_renews`: session renewals may still be keeping the grant alive in the ledger.
    Lost {
        key: Key,
        token: Token,
        clocks_disagree: bool,
        session_renews: bool,
    },
}

#[derive(Default)]
struct GrantTable {
    grants: HashMap<Token, TrackedGrant>,
    /// Losses reported to the host before the ledger reported them. Prevents duplicate events.
    told: HashSet<Token>,
    /// Recent losses that the ledger reported for untracked grants. The responses that would add
    /// those grants may still be in flight.
    early: VecDeque<Token>,
    /// Lets scans skip this table while none of its grants can be at risk. `None` forces a scan.
    quiet: Option<QuietPeriod>,
}

/// A period in which no grant of a table falls below a third of its TTL. Renewals of the session
/// only lengthen leases, so they do not invalidate it.
#[derive(Clone, Copy)]
struct QuietPeriod {
    since: Moment,
    /// Length of the period for grants with their own deadline, in ns.
    own_ns: u64,
    /// Shortest TTL of the grants that the session's renewals extend, and of the session, in ns.
    shortest_ns: u64,
}

impl GrantTable {
    /// Returns whether no grant can be at risk or expired at `now`.
    fn is_quiet(&self, renewed: Moment, now: Moment) -> bool {
        self.grants.is_empty()
            || self.quiet.is_some_and(|quiet| {
                quiet.since.elapsed_ns(now) < quiet.own_ns
                    && renewed.elapsed_ns(now)
                        < holder_ttl(quiet.shortest_ns) - quiet.shortest_ns / 3
            })
    }
}

/// One stripe of the grant table. Cache-line aligned, so that threads acquiring different locks in
/// the same session do not contend.
#[derive(Default)]
#[repr(align(128))]
struct GrantPart(Mutex<GrantTable>);

const PARTS: usize = 32;
/// Capacity of `GrantTable::early`.
const EARLY_MAX: usize = 32;

pub(in crate::node) struct Grants {
    /// Striped by token. Tokens are consecutive, so they spread evenly.
    parts: [GrantPart; PARTS],
    /// Send time of the last acknowledged session renewal.
    renewed: Mutex<Moment>,
    /// Copy of `renewed` (BOOTTIME, MONOTONIC_RAW) for lock-free readers.
    last_renewal: [AtomicU64; 2],
    /// False only if there are no grants, which lets callers skip locking. Set with the grant's
    /// stripe locked, and cleared with all stripes locked.
    any: AtomicBool,
    /// Shortest TTL of the automatically renewed grants, or 0 if there are none. Only decreases
    /// until all grants are gone. Same locking rules as `any`.
    shortest_ns: AtomicU64,
    /// The session TTL, which bounds every grant. `u64::MAX` if grants do not depend on a session.
    session_ns: u64,
    owners: Arc<OwnerIndex>,
    /// Set by the first reentrant grant. Until then, releases skip the reentrancy check.
    has_owners: AtomicBool,
}

impl Grants {
    pub(super) fn new(session_ns: u64) -> Grants {
        Grants {
            parts: Default::default(),
            renewed: Mutex::default(),
            last_renewal: Default::default(),
            any: AtomicBool::new(false),
            shortest_ns: AtomicU64::new(0),
            session_ns,
            owners: Arc::default(),
            has_owners: AtomicBool::new(false),
        }
    }

    #[inline]
    fn part(&self, token: Token) -> MutexGuard<'_, GrantTable> {
        lock(&self.parts[token.0 as usize % PARTS].0)
    }

    /// Locks all stripes in index order, then `renewed`. This is the lock order.
    fn all(&self) -> (Vec<MutexGuard<'_, GrantTable>>, MutexGuard<'_, Moment>) {
        (self.parts.iter().map(|p| lock(&p.0)).collect(), lock(&self.renewed))
    }

    /// Clears `any` and `shortest_ns` if there are no grants. The caller has locked all stripes.
    fn reset_if_empty(&self, parts: &[MutexGuard<'_, GrantTable>]) {
        if parts.iter().all(|p| p.grants.is_empty()) {
            self.any.store(false, SeqCst);
            self.shortest_ns.store(0, SeqCst);
        }
    }

    /// Starts tracking a grant. `warn` means that the node renews it and warns the host if it is at
    /// risk. Returns false and changes nothing if the grant is already lost.
    pub(super) fn add(
        &self,
        key: Key,
        token: Token,
        ttl_ns: u64,
        from: LeaseStart,
        warn: bool,
    ) -> bool {
        let mut part = self.part(token);
        if part.told.contains(&token) || part.early.contains(&token) {
            return false;
        }
        match (&mut part.quiet, from) {
            (Some(quiet), LeaseStart::Session { .. }) => {
                quiet.shortest_ns = quiet.shortest_ns.min(ttl_ns);
            }
            (quiet, _) => *quiet = None,
        }
        let grant =
            TrackedGrant { key, ttl_ns, reentrancy: None, warned: !warn, from, over: false };
        part.grants.entry(token).or_insert(grant);
        if !self.any.load(SeqCst) {
            self.any.store(true, SeqCst);
        }
        if !warn {
            // Manually renewed grants do not affect the session's renewal interval.
            return true;
        }
        let mut shortest = self.shortest_ns.load(SeqCst);
        while shortest == 0 || ttl_ns < shortest {
            match self.shortest_ns.compare_exchange_weak(shortest, ttl_ns, SeqCst, SeqCst) {
                Ok(_) => break,
                Err(now) => shortest = now,
            }
        }
        true
    }

    /// Removes a grant regardless of its reentrancy count. Returns false if it was not tracked.
    #[inline]
    pub(super) fn remove(&self, token: Token) -> bool {
        self.any.load(SeqCst) && self.remove_tracked(token)
    }

    fn remove_tracked(&self, token: Token) -> bool {
        self.part(token).grants.remove(&token).is_some()
    }

    /// Makes a tracked grant reentrant for `owner`.
    #[cold]
    pub(super) fn set_owner(&self, token: Token, owner: u64) {
        self.has_owners.store(true, SeqCst);
        if let Some(grant) = self.part(token).grants.get_mut(&token) {
            let entry = ((grant.key.clone(), owner), token);
            lock(&self.owners).insert(entry.0.clone(), token);
            let index = self.owners.clone();
            grant.reentrancy = Some(Box::new(Reentrancy { nested: 0, index, entry }));
        }
    }

    /// Records a nested acquisition and returns its token, if `owner` holds `key` at `now`.
    pub(super) fn acquire_nested(&self, key: Key, owner: u64, now: Moment) -> Option<Token> {
        let token = *lock(&self.owners).get(&(key, owner))?;
        let mut part = self.part(token);
        let renewed = *lock(&self.renewed);
        let grant = part.grants.get_mut(&token).filter(|g| self.remaining(g, renewed, now) > 0)?;
        grant.reentrancy.as_mut()?.nested += 1;
        Some(token)
    }

    /// Undoes a nested acquisition. Returns false if there is none, in which case the caller must
    /// release the lock in the ledger.
    #[inline]
    pub(super) fn release_nested(&self, key: &[u8], token: Token) -> bool {
        self.has_owners.load(SeqCst) && self.decrement_nested(key, token)
    }

    fn decrement_nested(&self, key: &[u8], token: Token) -> bool {
        let mut part = self.part(token);
        let grant = part.grants.get_mut(&token).filter(|grant| grant.key.as_bytes() == key);
        let Some(reentrancy) = grant.map(|grant| &mut grant.reentrancy) else { return false };
        match reentrancy {
            Some(state) if state.nested > 0 => {
                state.nested -= 1;
                true
            }
            _ => {
                // The final release may be asynchronous. The owner must not reenter meanwhile.
                *reentrancy = None;
                false
            }
        }
    }

    /// Discards a grant's nested acquisitions, so that the next release is the final one.
    pub(super) fn clear_owner(&self, token: Token) {
        if let Some(grant) = self.part(token).grants.get_mut(&token) {
            grant.reentrancy = None;
        }
    }

    /// Records a loss reported by the ledger. Returns whether the host still has to be notified.
    pub(in crate::node) fn lost(&self, token: Token) -> bool {
        let mut part = self.part(token);
        if part.grants.remove(&token).is_none() {
            if part.early.len() == EARLY_MAX {
                part.early.pop_front();
            }
            part.early.push_back(token);
        }
        !part.told.remove(&token)
    }

    /// Records that the session renewal sent at `sent` was acknowledged at `now`. An out-of-order
    /// acknowledgement never shortens a lease. Grants that have expired in this view stay expired:
    /// another session may have acquired the lock before the renewal reached the ledger.
    pub(super) fn renewed(&self, sent: Moment, now: Moment) {
        let (mut parts, mut renewed) = self.all();
        let before = *renewed;
        for part in parts.iter_mut().filter(|part| !part.is_quiet(before, now)) {
            for g in part.grants.values_mut() {
                g.over = self.remaining(g, before, now) == 0;
                if matches!(g.from, LeaseStart::Session { .. }) {
                    g.warned = false;
                }
            }
            // The next keeper round must find the grants that have just been marked as expired.
            part.quiet = None;
        }
        if sent.boottime_ns >= renewed.boottime_ns {
            *renewed = sent;
            self.last_renewal[0].store(sent.boottime_ns, SeqCst);
            self.last_renewal[1].store(sent.raw_ns, SeqCst);
        }
    }

    /// Returns the send time of the last acknowledged session renewal. A torn read may return the
    /// previous value for one clock, which is safe because it only shortens the session.
    #[inline]
    pub(super) fn last_renewal(&self) -> Moment {
        let [boottime_ns, raw_ns] = [0, 1].map(|at: usize| self.last_renewal[at].load(SeqCst));
        Moment { boottime_ns, raw_ns }
    }

    /// Returns whether a session last renewed at `renewed` is alive at `now` in the holder's view.
    #[inline]
    pub(super) fn session_lives(&self, renewed: Moment, now: Moment) -> bool {
        renewed.elapsed_ns(now) < holder_ttl(self.session_ns)
    }

    /// Returns a grant's remaining time in the holder's view, or `None` if it is not tracked.
    pub(super) fn remaining_ns(&self, token: Token, now: Moment) -> Option<u64> {
        let part = self.part(token);
        let renewed = *lock(&self.renewed);
        part.grants.get(&token).map(|g| self.remaining(g, renewed, now))
    }

    /// Returns whether a new grant whose lease starts at `from` has enough time left to be returned
    /// to the caller (I-37).
    pub(super) fn is_fresh(&self, ttl_ns: u64, from: LeaseStart, now: Moment) -> bool {
        let renewed = *lock(&self.renewed);
        // The grant may have expired before the session's last renewal, while its notification was
        // delayed on a lagging replica. That renewal did not extend it.
        let from = match from {
            LeaseStart::Session { asked }
                if ttl_ns < self.session_ns && !mutant!("late-grant-counts-from-renewal") =>
            {
                LeaseStart::Own(asked)
            }
            from => from,
        };
        let left = self.left(ttl_ns, from, renewed, |since| since.elapsed_ns(now));
        left >= ttl_ns.min(self.session_ns) / 100 * FRESH_PERCENT
    }

    /// Returns whether the session has too little time left for any new grant to count as fresh.
    pub(super) fn session_is_old(&self, now: Moment) -> bool {
        let renewed = *lock(&self.renewed);
        holder_ttl(self.session_ns).saturating_sub(renewed.elapsed_ns(now))
            < self.session_ns / 100 * FRESH_PERCENT
    }

    /// Records the acknowledgement of an individual grant's renewal, sent at `sent`.
    pub(in crate::node) fn grant_renewed(&self, token: Token, ttl_ns: u64, sent: Moment) {
        let mut part = self.part(token);
        if let Some(g) = part.grants.get_mut(&token)
            && matches!(g.from, LeaseStart::Own(last) if sent.boottime_ns >= last.boottime_ns)
        {
            (g.from, g.ttl_ns, g.warned) = (LeaseStart::Own(sent), ttl_ns, false);
            part.quiet = None;
        }
    }

    /// Must be called before sending an individual renewal with the TTL `ttl_ns`. If the response
    /// is lost, the ledger may be using either the old or the new TTL, so this view adopts the
    /// earlier of the two deadlines.
    pub(super) fn renewing(&self, token: Token, ttl_ns: u64, sent: Moment) {
        let mut part = self.part(token);
        let renewed = *lock(&self.renewed);
        if let Some(g) = part.grants.get_mut(&token)
            && matches!(g.from, LeaseStart::Own(_))
            && self.remaining(g, renewed, sent) > holder_ttl(ttl_ns)
        {
            (g.from, g.ttl_ns) = (LeaseStart::Own(sent), ttl_ns);
            part.quiet = None;
        }
    }

    /// Returns the TTL of a tracked grant, regardless of its renewal mode.
    pub(in crate::node) fn any_ttl_ns(&self, token: Token) -> Option<u64> {
        self.part(token).grants.get(&token).map(|g| g.ttl_ns)
    }

    /// Returns the TTL of a grant if session renewals extend it.
    pub(super) fn ttl_ns(&self, token: Token) -> Option<u64> {
        self.part(token)
            .grants
            .get(&token)
            .filter(|g| matches!(g.from, LeaseStart::Session { .. }))
            .map(|g| g.ttl_ns)
    }

    /// Restarts the lease at `sent`, the send time of a request whose response confirmed the grant.
    pub(super) fn confirmed(&self, token: Token, sent: Moment) {
        if let Some(g) = self.part(token).grants.get_mut(&token)
            && let LeaseStart::Session { asked } = g.from
            && sent.boottime_ns > asked.boottime_ns
        {
            g.from = LeaseStart::Session { asked: sent };
        }
    }

    /// Returns the duration (ns) and start of the grant's lease or the session's, whichever expires
    /// first. Returns `None` if the grant has expired at `now` or is not tracked.
    pub(in crate::node) fn lease(&self, token: Token, now: Moment) -> Option<(u64, Moment)> {
        let part = self.part(token);
        let renewed = *lock(&self.renewed);
        let g = part.grants.get(&token).filter(|g| self.remaining(g, renewed, now) > 0)?;
        let since = g.from.moment(renewed);
        let own = since.boottime_ns.saturating_add(holder_ttl(g.ttl_ns));
        let sessions = renewed.boottime_ns.saturating_add(holder_ttl(self.session_ns));
        Some(if own <= sessions { (g.ttl_ns, since) } else { (self.session_ns, renewed) })
    }

    /// Returns the shortest TTL that session renewals must keep alive, or 0 if there is none.
    pub(super) fn shortest_ns(&self) -> u64 {
        self.shortest_ns.load(SeqCst)
    }

    /// Removes the grants that have expired at `now` and returns the alerts for the host. A grant
    /// with less than a third of its TTL left is reported once as at risk.
    pub(super) fn take_alerts(&self, now: Moment) -> Vec<GrantAlert> {
        if !self.any.load(SeqCst) {
            return Vec::new();
        }
        let (mut parts, renewed) = self.all();
        let (mut risky, mut lost) = (Vec::new(), Vec::new());
        for part in parts.iter_mut().filter(|part| !part.is_quiet(*renewed, now)) {
            let GrantTable { grants, told, quiet, .. } = &mut **part;
            let quiet = quiet.insert(QuietPeriod {
                since: now,
                own_ns: u64::MAX,
                shortest_ns: self.session_ns,
            });
            grants.retain(|token, g| {
                let remaining_ns = self.remaining(g, *renewed, now);
                match g.from {
                    LeaseStart::Session { .. } => {
                        quiet.shortest_ns = quiet.shortest_ns.min(g.ttl_ns)
                    }
                    LeaseStart::Own(sent) => {
                        let left_ns = holder_ttl(g.ttl_ns).saturating_sub(sent.elapsed_ns(now));
                        quiet.own_ns = quiet.own_ns.min(left_ns.saturating_sub(g.ttl_ns / 3));
                    }
                }
                if remaining_ns == 0 {
                    told.insert(*token);
                    let renews = matches!(g.from, LeaseStart::Session { .. });
                    lost.push((
                        *token,
                        g.key.clone(),
                        self.remaining_by_slower_clock(g, *renewed, now) != 0,
                        renews,
                    ));
                } else if !g.warned && remaining_ns < g.ttl_ns.min(self.session_ns) / 3 {
                    g.warned = true;
                    risky.push((*token, g.key.clone(), remaining_ns));
                }
                remaining_ns != 0
            });
        }
        // Sort, so that the event order does not depend on hash table order.
        risky.sort_unstable_by_key(|(token, ..)| *token);
        lost.sort_unstable_by_key(|(token, ..)| *token);
        self.reset_if_empty(&parts);
        let risky = risky.into_iter().map(|(token, key, remaining_ns)| GrantAlert::AtRisk {
            key,
            token,
            remaining_ns,
        });
        risky
            .chain(lost.into_iter().map(|(token, key, clock, renewed)| GrantAlert::Lost {
                key,
                token,
                clocks_disagree: clock,
                session_renews: renewed,
            }))
            .collect()
    }

    pub(in crate::node) fn len(&self) -> usize {
        let (parts, _renewed) = self.all();
        parts.iter().map(|part| part.grants.len()).sum()
    }

    /// Returns all grants, sorted by token.
    pub(in crate::node) fn list(&self) -> Vec<(Key, Token)> {
        let (parts, _renewed) = self.all();
        let grants = parts.iter().flat_map(|p| p.grants.iter());
        let mut all: Vec<_> = grants.map(|(token, g)| (g.key.clone(), *token)).collect();
        all.sort_unstable_by_key(|(_, token)| *token);
        all
    }

    /// Removes all grants and returns them, sorted by token.
    pub(super) fn take_all(&self) -> Vec<(Key, Token)> {
        let (mut parts, _renewed) = self.all();
        let mut all: Vec<_> = parts
            .iter_mut()
            .flat_map(|p| p.grants.drain().map(|(token, g)| (g.key, token)))
            .collect();
        for part in &mut parts {
            // The ledger will not report these losses, so there are no duplicates to suppress.
            part.told.clear();
        }
        self.reset_if_empty(&parts);
        all.sort_unstable_by_key(|(_, token)| *token);
        all
    }

    /// Returns the remaining time of the lease or of its session, whichever is less, in ns.
    /// `elapsed` returns the time since a given moment.
    fn left(
        &self,
        ttl_ns: u64,
        from: LeaseStart,
        renewed: Moment,
        elapsed: impl Fn(Moment) -> u64,
    ) -> u64 {
        let own = holder_ttl(ttl_ns).saturating_sub(elapsed(from.moment(renewed)));
        own.min(holder_ttl(self.session_ns).saturating_sub(elapsed(renewed)))
    }

    fn remaining(&self, g: &TrackedGrant, renewed: Moment, now: Moment) -> u64 {
        work::count();
        if g.over { 0 } else { self.left(g.ttl_ns, g.from, renewed, |since| since.elapsed_ns(now)) }
    }

    /// Returns the remaining time in ns according to the clock that has advanced less.
    fn remaining_by_slower_clock(&self, g: &TrackedGrant, renewed: Moment, now: Moment) -> u64 {
        self.left(g.ttl_ns, g.from, renewed, |since| {
            now.boottime_ns
                .saturating_sub(since.boottime_ns)
                .min(now.raw_ns.saturating_sub(since.raw_ns))
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn at(ns: u64) -> Moment {
        Moment { boottime_ns: ns, raw_ns: ns }
    }

    /// Lease start of a grant requested before any renewal.
    const OLD: LeaseStart = LeaseStart::Session { asked: Moment { boottime_ns: 0, raw_ns: 0 } };

    fn key() -> Key {
        Key::new(b"k").unwrap()
    }

    // I-03: simulator seed 26 found this.
    #[test]
    fn session_renewal_does_not_refresh_a_grant_whose_notification_was_delayed() {
        let g = Grants::new(60 * S);
        g.renewed(at(5 * S), at(5 * S));
        assert!(!g.is_fresh(2 * S, OLD, at(5 * S)), "it may have expired at 2 s");
        assert!(g.is_fresh(60 * S, OLD, at(5 * S)), "it lasts as long as the session");
    }

    #[test]
    fn renewals_and_keeper_rounds_do_not_scan_healthy_grants() {
        let g = Grants::new(10 * S);
        g.renewed(at(0), at(0));
        (1..=10_000).for_each(|token| assert!(g.add(key(), Token(token), 10 * S, OLD, true)));
        assert_eq!(g.take_alerts(at(0)), []);
        let ((), steps) = work::measure(|| {
            for second in (3..30).step_by(3) {
                assert_eq!(g.take_alerts(at(second * S)), []);
                g.renewed(at(second * S), at(second * S));
            }
        });
        assert_eq!(steps, 0);
        assert_eq!(g.take_alerts(at(37 * S)).len(), 10_000);
    }

    #[test]
    fn owner_index_is_empty_however_a_reentrant_grant_ends() {
        let endings: [fn(&Grants); 4] = [
            |g| assert!(g.remove(Token(1))),
            |g| assert!(g.lost(Token(1))),
            |g| assert_eq!(g.take_alerts(at(3 * S)).len(), 1),
            |g| assert_eq!(g.take_all().len(), 1),
        ];
        for end in endings {
            let g = Grants::new(u64::MAX);
            g.add(key(), Token(1), 2 * S, OLD, true);
            g.set_owner(Token(1), 7);
            assert_eq!(g.acquire_nested(key(), 7, at(S)), Some(Token(1)));
            end(&g);
            assert!(lock(&g.owners).is_empty());
        }
    }

    // I-03.
    #[test]
    fn the_view_counts_from_the_sending_and_ends_early() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(5 * S), at(5 * S));
        g.add(key(), Token(1), 10 * S, OLD, true);
        assert_eq!(g.remaining_ns(Token(1), at(5 * S)), Some(10 * S * 99 / 101));
        assert_eq!(g.remaining_ns(Token(1), at(15 * S)), Some(0));
        // An out-of-order acknowledgement neither shortens nor extends the lease.
        g.renewed(at(2 * S), at(2 * S));
        assert_eq!(g.lease(Token(1), at(6 * S)), Some((10 * S, at(5 * S))));
    }

    #[test]
    fn a_deadline_of_its_own_is_moved_by_its_own_renewals_only() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        g.add(key(), Token(1), 10 * S, LeaseStart::Own(at(5 * S)), true);
        g.renewed(at(9 * S), at(9 * S));
        assert_eq!(g.remaining_ns(Token(1), at(9 * S)), Some(10 * S * 99 / 101 - 4 * S));
        g.grant_renewed(Token(1), 20 * S, at(8 * S));
        g.grant_renewed(Token(1), 20 * S, at(6 * S));
        assert_eq!(g.lease(Token(1), at(8 * S)), Some((20 * S, at(8 * S))));
        assert_eq!(g.remaining_ns(Token(1), at(8 * S)), Some(20 * S * 99 / 101));
        assert!(matches!(
            g.take_alerts(at(30 * S))[..],
            [GrantAlert::Lost { token: Token(1), .. }]
        ));
    }

    #[test]
    fn a_session_renewed_long_ago_does_not_shorten_a_new_grant() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        g.add(key(), Token(1), 2 * S, LeaseStart::Session { asked: at(3 * S) }, true);
        assert_eq!(g.take_alerts(at(3 * S)), []);
        assert_eq!(g.remaining_ns(Token(1), at(4 * S)), Some(2 * S * 99 / 101 - S));
        g.renewed(at(4 * S), at(4 * S));
        assert_eq!(g.remaining_ns(Token(1), at(4 * S)), Some(2 * S * 99 / 101));
    }

    #[test]
    fn each_change_is_told_once() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        g.add(key(), Token(7), 9 * S, OLD, true);
        assert_eq!(g.take_alerts(at(S)), []);
        let warned = g.take_alerts(at(7 * S));
        assert!(matches!(warned[..], [GrantAlert::AtRisk { token: Token(7), .. }]), "{warned:?}");
        assert_eq!(g.take_alerts(at(7 * S)), []);
        g.renewed(at(7 * S), at(7 * S));
        assert!(matches!(g.take_alerts(at(14 * S))[..], [GrantAlert::AtRisk { .. }]));
        assert_eq!(
            g.take_alerts(at(17 * S)),
            [GrantAlert::Lost {
                key: key(),
                token: Token(7),
                clocks_disagree: false,
                session_renews: true
            }]
        );
        assert_eq!(g.take_alerts(at(18 * S)), []);
        assert!(!g.remove(Token(7)));
        assert_eq!(g.shortest_ns(), 0);
    }

    #[test]
    fn changes_are_told_in_the_order_of_their_tokens() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        // All tokens map to the same stripe.
        let tokens: Vec<_> = (0..40).map(|i| Token(7 + i * PARTS as u64)).collect();
        for token in &tokens {
            assert!(g.add(key(), *token, 9 * S, OLD, true));
        }
        let told = |changes: Vec<GrantAlert>| {
            changes
                .iter()
                .map(|(GrantAlert::AtRisk { token, .. } | GrantAlert::Lost { token, .. })| *token)
                .collect::<Vec<_>>()
        };
        assert_eq!(told(g.take_alerts(at(7 * S))), tokens);
        assert_eq!(told(g.take_alerts(at(17 * S))), tokens);
    }

    #[test]
    fn a_loss_by_one_clock_alone_is_told_as_such() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        g.add(key(), Token(7), 9 * S, OLD, true);
        // Simulates a suspend.
        let now = Moment { boottime_ns: 30 * S, raw_ns: S };
        assert_eq!(
            g.take_alerts(now),
            [GrantAlert::Lost {
                key: key(),
                token: Token(7),
                clocks_disagree: true,
                session_renews: true
            }]
        );
    }

    #[test]
    fn the_shortest_ttl_is_never_lost_to_a_grant_that_goes() {
        let g = std::sync::Arc::new(Grants::new(u64::MAX));
        g.renewed(at(0), at(0));
        let adders: Vec<_> = (0..4u64)
            .map(|t| {
                let g = g.clone();
                std::thread::spawn(move || {
                    for n in 0..2_000 {
                        let token = Token(1 + t + 4 * n);
                        g.add(key(), token, (2 + t) * S, OLD, true);
                        let shortest = g.shortest_ns();
                        assert!(shortest != 0 && shortest <= (2 + t) * S, "{shortest}");
                        assert!(g.remove(token));
                    }
                })
            })
            .collect();
        while adders.iter().any(|a| !a.is_finished()) {
            assert_eq!(g.take_alerts(at(S / 2)), []);
        }
        for a in adders {
            a.join().unwrap();
        }
        assert_eq!(g.take_alerts(at(S)), []);
        assert_eq!((g.shortest_ns(), g.take_all()), (0, vec![]));
    }
}
