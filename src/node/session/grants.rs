//! The holder's view of its leases: which locks a session holds, and until when it may rely on
//! them.
//!
//! A holder that is cut off from the ledger must stop using a lock before the ledger grants it to
//! another session. The holder therefore computes each deadline from local clocks alone:
//!
//! - A lease starts when the last acknowledged request or renewal was *sent*. The ledger starts
//!   counting later, from the timestamp of the request's log entry, so network delay can only
//!   shorten the lease in the holder's view.
//! - The holder uses 99/101 of the TTL (`base::clock::holder_ttl`), which tolerates 1% drift of
//!   both its own clock and the ledger's.
//! - Elapsed time is measured on both `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`, and the larger
//!   value counts. `CLOCK_BOOTTIME` keeps running during a suspend, and NTP cannot slow
//!   `CLOCK_MONOTONIC_RAW`, so neither a suspend nor NTP can lengthen a lease.
//! - A grant never outlives its session, and a late session renewal never revives an expired grant.
//!
//! As a result, a grant expires in this view no later than in the ledger. Each loss is
//! reported to the host exactly once, whether the holder or the ledger detects it first. A grant is
//! *at risk* once less than a third of its TTL is left.
//!
//! Reentrancy is also tracked here. Nested acquisitions and releases only change a local count, so
//! the ledger sees one acquisition and one release, and retrying either is idempotent.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::{HashMap, HashSet};

use crate::base::clock::holder_ttl;
use crate::base::sync::lock;
use crate::base::{Key, Moment, Token, work};
use crate::ledger::RenewalMode;

struct TrackedGrant {
    key: Key,
    ttl_ns: u64,
    reentrancy: Option<Box<Reentrancy>>,
    renew: RenewalMode,
    warned: bool,
    start: LeaseStart,
    /// Set once the grant has expired in this view. No renewal can revive it.
    expired: bool,
}

/// Maps a key and an owner to the reentrant grant that the owner holds. Lock order: a `GrantStripe`
/// first, then this index.
type OwnerIndex = Mutex<HashMap<(Key, u64), Token>>;

/// State of a reentrant grant. Dropping this state removes the grant from the `OwnerIndex`, no
/// matter how the grant ends.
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
    /// The send time of the last acknowledged session renewal, or `requested_at` if that is later.
    Session {
        /// Send time of the request for the grant.
        requested_at: Moment,
    },
    /// The send time of the last acknowledged renewal of this individual grant.
    Own(Moment),
}

/// Percentage of its TTL that a new grant must have left when it is returned. The caller is
/// guaranteed half the TTL, and the extra 5% covers the time to deliver the grant to the
/// caller. This margin is small so that a lock with a 10 s TTL can still be acquired when an fsync
/// takes 4 s.
const FRESH_PERCENT: u64 = 55;

impl LeaseStart {
    fn moment(self, renewed: Moment) -> Moment {
        match self {
            LeaseStart::Own(sent) => sent,
            LeaseStart::Session { requested_at }
                if requested_at.boottime_ns > renewed.boottime_ns =>
            {
                requested_at
            }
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
    reported: HashSet<Token>,
    /// Recent losses that the ledger reported for untracked grants. The response to the lock
    /// request may still be in flight. When that response arrives, `Grants::add` finds the token
    /// here and rejects the lost grant.
    early_losses: VecDeque<Token>,
    /// Lets scans skip this table while none of its grants can be at risk. `None` forces a scan.
    quiet: Option<QuietPeriod>,
}

/// A period in which every grant of a table keeps at least a third of its TTL. Renewals of the
/// session only lengthen leases, so the period remains valid after a renewal.
#[derive(Clone, Copy)]
struct QuietPeriod {
    since: Moment,
    /// Time from `since` until the first individually renewed grant (`LeaseStart::Own`) is at risk,
    /// in ns.
    own_ns: u64,
    /// The session's TTL or the shortest TTL of a grant that session renewals extend, whichever is
    /// less, in ns.
    min_ttl_ns: u64,
}

impl QuietPeriod {
    /// Shortens the period so that it also holds for this lease.
    fn cover(&mut self, ttl_ns: u64, start: LeaseStart) {
        match start {
            LeaseStart::Session { .. } => self.min_ttl_ns = self.min_ttl_ns.min(ttl_ns),
            LeaseStart::Own(sent) => {
                let remaining_ns = holder_ttl(ttl_ns).saturating_sub(sent.elapsed_ns(self.since));
                self.own_ns = self.own_ns.min(remaining_ns.saturating_sub(ttl_ns / 3));
            }
        }
    }
}

impl GrantTable {
    /// Must be called for each new or changed lease.
    fn cover(&mut self, ttl_ns: u64, start: LeaseStart) {
        if let Some(quiet) = &mut self.quiet {
            quiet.cover(ttl_ns, start);
        }
    }

    /// Returns whether no grant can be at risk or expired at `now`.
    fn is_quiet(&self, renewed: Moment, now: Moment) -> bool {
        self.grants.is_empty()
            || self.quiet.is_some_and(|quiet| {
                quiet.since.elapsed_ns(now) < quiet.own_ns
                    && renewed.elapsed_ns(now) < holder_ttl(quiet.min_ttl_ns) - quiet.min_ttl_ns / 3
            })
    }
}

/// One *stripe* of the grant table: a partition with its own mutex. Stripes are cache-line aligned,
/// so that threads acquiring different locks in the same session do not contend.
#[derive(Default)]
#[repr(align(128))]
struct GrantStripe(Mutex<GrantTable>);

const STRIPES: usize = 32;
/// Capacity of `GrantTable::early_losses`.
const EARLY_LOSSES_MAX: usize = 32;

pub(in crate::node) struct Grants {
    /// Striped by token. Tokens are consecutive, so they spread evenly.
    stripes: [GrantStripe; STRIPES],
    /// Send time of the last acknowledged session renewal.
    renewed: Mutex<Moment>,
    /// Copy of `renewed` (BOOTTIME, MONOTONIC_RAW) for lock-free readers.
    last_renewal: [AtomicU64; 2],
    /// If this is false, there are no grants, and callers can skip locking. The flag may stay true
    /// after the last grant is gone. It is set with the grant's stripe locked, and cleared with all
    /// stripes locked.
    has_grants: AtomicBool,
    /// The same for the grants that are renewed manually. It implies `has_grants`.
    has_manual_grants: AtomicBool,
    /// Called with a stripe locked, when `has_manual_grants` becomes true.
    on_manual_grant: Box<dyn Fn() + Send + Sync>,
    /// Shortest TTL of the automatically renewed grants, or 0 if there are none. Removing a grant
    /// does not raise the value, which is reset only when no grant is left. Same locking rules as
    /// `has_grants`.
    min_ttl_ns: AtomicU64,
    /// The session TTL, which bounds every grant. `u64::MAX` if grants do not depend on a session.
    session_ttl_ns: u64,
    owners: Arc<OwnerIndex>,
    /// Set by the first reentrant grant. Until then, releases skip the reentrancy check.
    has_owners: AtomicBool,
}

impl Grants {
    pub(super) fn new(session_ttl_ns: u64, on_manual_grant: Box<dyn Fn() + Send + Sync>) -> Grants {
        Grants {
            stripes: Default::default(),
            renewed: Mutex::default(),
            last_renewal: Default::default(),
            has_grants: AtomicBool::new(false),
            has_manual_grants: AtomicBool::new(false),
            on_manual_grant,
            min_ttl_ns: AtomicU64::new(0),
            session_ttl_ns,
            owners: Arc::default(),
            has_owners: AtomicBool::new(false),
        }
    }

    #[inline]
    fn stripe(&self, token: Token) -> MutexGuard<'_, GrantTable> {
        lock(&self.stripes[token.0 as usize % STRIPES].0)
    }

    /// Locks all stripes in index order, then `renewed`. This is the lock order.
    fn lock_all(&self) -> (Vec<MutexGuard<'_, GrantTable>>, MutexGuard<'_, Moment>) {
        (self.stripes.iter().map(|p| lock(&p.0)).collect(), lock(&self.renewed))
    }

    /// Clears the flags and `min_ttl_ns` if there are no grants. The caller has locked all stripes.
    fn reset_if_empty(&self, stripes: &[MutexGuard<'_, GrantTable>]) {
        if stripes.iter().all(|p| p.grants.is_empty()) {
            self.has_grants.store(false, SeqCst);
            self.has_manual_grants.store(false, SeqCst);
            self.min_ttl_ns.store(0, SeqCst);
        }
    }

    /// Starts tracking a grant. Unless it is renewed manually, the node renews the grant and warns
    /// the host when the grant is at risk. Returns false and changes nothing if the grant is
    /// already lost.
    #[inline(always)]
    pub(super) fn add(
        &self,
        key: Key,
        token: Token,
        ttl_ns: u64,
        start: LeaseStart,
        renew: RenewalMode,
    ) -> bool {
        let auto_renewed = renew != RenewalMode::Manual;
        let mut stripe = self.stripe(token);
        if stripe.reported.contains(&token) || stripe.early_losses.contains(&token) {
            return false;
        }
        stripe.cover(ttl_ns, start);
        let grant = TrackedGrant {
            key,
            ttl_ns,
            reentrancy: None,
            renew,
            warned: !auto_renewed,
            start,
            expired: false,
        };
        stripe.grants.entry(token).or_insert(grant);
        if !auto_renewed {
            if !self.has_manual_grants.load(SeqCst) {
                self.record_first_manual_grant();
            }
            // Manually renewed grants do not affect the session's renewal interval.
            return true;
        }
        if !self.has_grants.load(SeqCst) {
            self.has_grants.store(true, SeqCst);
        }
        let mut shortest = self.min_ttl_ns.load(SeqCst);
        while shortest == 0 || ttl_ns < shortest {
            match self.min_ttl_ns.compare_exchange_weak(shortest, ttl_ns, SeqCst, SeqCst) {
                Ok(_) => break,
                Err(current) => shortest = current,
            }
        }
        true
    }

    #[cold]
    fn record_first_manual_grant(&self) {
        self.has_grants.store(true, SeqCst);
        self.has_manual_grants.store(true, SeqCst);
        (self.on_manual_grant)();
    }

    /// Returns false only if no grant is renewed manually.
    pub(super) fn has_manual_grants(&self) -> bool {
        self.has_manual_grants.load(SeqCst)
    }

    /// Removes a grant regardless of its reentrancy count. Returns false if it was not tracked.
    #[inline]
    pub(super) fn remove(&self, token: Token) -> bool {
        self.has_grants.load(SeqCst) && self.remove_tracked(token)
    }

    #[inline]
    fn remove_tracked(&self, token: Token) -> bool {
        self.stripe(token).grants.remove(&token).is_some()
    }

    /// Removes the grant `token` only if it is for `key`. The host supplies both the key and the
    /// token, and a wrong key must not remove the grant of another lock. Returns whether it did.
    pub(super) fn remove_matching(&self, key: &[u8], token: Token) -> bool {
        let mut stripe = self.stripe(token);
        stripe.grants.get(&token).is_some_and(|grant| grant.key.as_bytes() == key)
            && stripe.grants.remove(&token).is_some()
    }

    /// Returns whether `token` is a tracked grant of a lock other than `key`.
    pub(super) fn is_for_another_key(&self, key: &[u8], token: Token) -> bool {
        self.stripe(token).grants.get(&token).is_some_and(|grant| grant.key.as_bytes() != key)
    }

    /// Makes a tracked grant reentrant for `owner`.
    #[cold]
    pub(super) fn set_owner(&self, token: Token, owner: u64) {
        self.has_owners.store(true, SeqCst);
        if let Some(grant) = self.stripe(token).grants.get_mut(&token) {
            let entry = ((grant.key.clone(), owner), token);
            lock(&self.owners).insert(entry.0.clone(), token);
            let index = self.owners.clone();
            grant.reentrancy = Some(Box::new(Reentrancy { nested: 0, index, entry }));
        }
    }

    /// Returns whether any grant has been reentrant.
    pub(super) fn has_owners(&self) -> bool {
        self.has_owners.load(SeqCst)
    }

    /// Records a nested acquisition and returns its token, if `owner` holds `key` at `now`.
    pub(super) fn acquire_nested(&self, key: Key, owner: u64, now: Moment) -> Option<Token> {
        let token = *lock(&self.owners).get(&(key, owner))?;
        let mut stripe = self.stripe(token);
        let renewed = *lock(&self.renewed);
        let grant =
            stripe.grants.get_mut(&token).filter(|g| self.remaining(g, renewed, now) > 0)?;
        grant.reentrancy.as_mut()?.nested += 1;
        Some(token)
    }

    /// Undoes a nested acquisition. Returns false if no nested acquisition remains, in which case
    /// the caller must release the lock in the ledger.
    #[inline]
    pub(super) fn release_nested(&self, key: &[u8], token: Token) -> bool {
        self.has_owners.load(SeqCst) && self.decrement_nested(key, token)
    }

    fn decrement_nested(&self, key: &[u8], token: Token) -> bool {
        let mut stripe = self.stripe(token);
        let grant = stripe.grants.get_mut(&token).filter(|grant| grant.key.as_bytes() == key);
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

    /// Records a loss reported by the ledger. Returns whether the host still has to be notified.
    pub(super) fn record_loss(&self, token: Token) -> bool {
        let mut stripe = self.stripe(token);
        if stripe.grants.remove(&token).is_none() {
            if stripe.early_losses.len() == EARLY_LOSSES_MAX {
                stripe.early_losses.pop_front();
            }
            stripe.early_losses.push_back(token);
        }
        !stripe.reported.remove(&token)
    }

    /// Records that the session renewal sent at `sent` was acknowledged at `now`. An out-of-order
    /// acknowledgement never shortens a lease. Grants that have expired in this view stay expired:
    /// another session may have acquired the lock before the renewal reached the ledger.
    pub(super) fn renewed(&self, sent: Moment, now: Moment) {
        let (mut stripes, mut renewed) = self.lock_all();
        let before = *renewed;
        for stripe in stripes.iter_mut().filter(|stripe| !stripe.is_quiet(before, now)) {
            for g in stripe.grants.values_mut() {
                g.expired = self.remaining(g, before, now) == 0;
                if matches!(g.start, LeaseStart::Session { .. }) {
                    g.warned = false;
                }
            }
            // Force a scan, so that the next `take_alerts` finds the grants that have just been
            // marked as expired.
            stripe.quiet = None;
        }
        if sent.boottime_ns >= renewed.boottime_ns {
            *renewed = sent;
            self.last_renewal[0].store(sent.boottime_ns, SeqCst);
            self.last_renewal[1].store(sent.raw_ns, SeqCst);
        }
    }

    /// Returns the send time of the last acknowledged session renewal. The two clock values are
    /// read separately, so one of them may belong to the previous renewal. That is safe, because an
    /// older value only makes the session expire earlier.
    #[inline]
    pub(super) fn last_renewal(&self) -> Moment {
        let [boottime_ns, raw_ns] = [0, 1].map(|at: usize| self.last_renewal[at].load(SeqCst));
        Moment { boottime_ns, raw_ns }
    }

    /// Returns whether a session last renewed at `renewed` is alive at `now` in the holder's view.
    #[inline]
    pub(super) fn is_session_alive(&self, renewed: Moment, now: Moment) -> bool {
        renewed.elapsed_ns(now) < holder_ttl(self.session_ttl_ns)
    }

    /// Returns a grant's remaining time in the holder's view, or `None` if it is not tracked.
    /// Once it has returned zero, a renewal that was in flight cannot revive the grant.
    pub(super) fn remaining_ns(&self, token: Token, now: Moment) -> Option<u64> {
        let mut stripe = self.stripe(token);
        let renewed = *lock(&self.renewed);
        let grant = stripe.grants.get_mut(&token)?;
        let remaining_ns = self.remaining(grant, renewed, now);
        if remaining_ns == 0 {
            grant.expired = true;
            stripe.quiet = None;
        }
        Some(remaining_ns)
    }

    /// Returns whether the grant has expired in this view, although the ledger may still record it.
    pub(super) fn has_expired(&self, token: Token) -> bool {
        let stripe = self.stripe(token);
        stripe.reported.contains(&token) || stripe.grants.get(&token).is_some_and(|g| g.expired)
    }

    /// Returns whether a new grant whose lease starts at `start` has enough time left to be
    /// returned to the caller.
    pub(super) fn is_fresh(&self, ttl_ns: u64, start: LeaseStart, now: Moment) -> bool {
        let renewed = *lock(&self.renewed);
        // A lagging member can deliver a grant late. If the grant's TTL is shorter than the
        // session's, the grant may have expired in the ledger before the session's last renewal.
        // That renewal then did not extend the grant, so measure the lease from the request
        // instead.
        let start = match start {
            LeaseStart::Session { requested_at } if ttl_ns < self.session_ttl_ns => {
                LeaseStart::Own(requested_at)
            }
            start => start,
        };
        let remaining_ns =
            self.lease_remaining_ns(ttl_ns, start, renewed, |since| since.elapsed_ns(now));
        remaining_ns >= ttl_ns.min(self.session_ttl_ns) / 100 * FRESH_PERCENT
    }

    /// Returns whether the session has too little time left to guarantee that a new grant passes
    /// `is_fresh`.
    pub(super) fn session_needs_refresh(&self, now: Moment) -> bool {
        let renewed = *lock(&self.renewed);
        holder_ttl(self.session_ttl_ns).saturating_sub(renewed.elapsed_ns(now))
            < self.session_ttl_ns / 100 * FRESH_PERCENT
    }

    /// Records the acknowledgement of an individual grant's renewal, sent at `sent`.
    pub(in crate::node) fn grant_renewed(&self, token: Token, ttl_ns: u64, sent: Moment) {
        let mut stripe = self.stripe(token);
        if let Some(g) = stripe.grants.get_mut(&token)
            && matches!(g.start, LeaseStart::Own(last) if sent.boottime_ns >= last.boottime_ns)
        {
            (g.start, g.ttl_ns, g.warned) = (LeaseStart::Own(sent), ttl_ns, false);
            stripe.cover(ttl_ns, LeaseStart::Own(sent));
        }
    }

    /// Must be called before sending an individual renewal with the TTL `ttl_ns`. If the response
    /// is lost, the ledger may be using either the old or the new TTL, so this view adopts the
    /// earlier of the two deadlines.
    pub(super) fn begin_renewal(&self, token: Token, ttl_ns: u64, sent: Moment) {
        let mut stripe = self.stripe(token);
        // The session's deadline does not count here, because its next renewal moves it.
        if let Some(g) = stripe.grants.get_mut(&token)
            && let LeaseStart::Own(start) = g.start
            && holder_ttl(g.ttl_ns).saturating_sub(start.elapsed_ns(sent)) > holder_ttl(ttl_ns)
        {
            (g.start, g.ttl_ns) = (LeaseStart::Own(sent), ttl_ns);
            stripe.cover(ttl_ns, LeaseStart::Own(sent));
        }
    }

    /// Returns the TTL of a tracked grant, regardless of its renewal mode.
    pub(in crate::node) fn any_ttl_ns(&self, token: Token) -> Option<u64> {
        self.stripe(token).grants.get(&token).map(|g| g.ttl_ns)
    }

    /// Returns the TTL of an automatically renewed grant, or `None` for any other grant.
    pub(super) fn ttl_ns(&self, token: Token) -> Option<u64> {
        self.stripe(token)
            .grants
            .get(&token)
            .filter(|g| g.renew != RenewalMode::Manual)
            .map(|g| g.ttl_ns)
    }

    /// Restarts the lease at `sent`, the send time of a request whose response confirmed the grant.
    pub(super) fn confirm(&self, token: Token, sent: Moment) {
        if let Some(g) = self.stripe(token).grants.get_mut(&token)
            && let LeaseStart::Session { requested_at } = g.start
            && sent.boottime_ns > requested_at.boottime_ns
        {
            g.start = LeaseStart::Session { requested_at: sent };
        }
    }

    /// Returns the duration (ns) and start of the grant's lease or the session's, whichever expires
    /// first. Returns `None` if the grant has expired at `now` or is not tracked.
    pub(in crate::node) fn lease(&self, token: Token, now: Moment) -> Option<(u64, Moment)> {
        let stripe = self.stripe(token);
        let renewed = *lock(&self.renewed);
        let g = stripe.grants.get(&token).filter(|g| self.remaining(g, renewed, now) > 0)?;
        let since = g.start.moment(renewed);
        let grant_deadline = since.boottime_ns.saturating_add(holder_ttl(g.ttl_ns));
        let session_deadline = renewed.boottime_ns.saturating_add(holder_ttl(self.session_ttl_ns));
        Some(if grant_deadline <= session_deadline {
            (g.ttl_ns, since)
        } else {
            (self.session_ttl_ns, renewed)
        })
    }

    /// Returns the shortest TTL of the automatically renewed grants, or 0 if there are none.
    pub(super) fn min_ttl_ns(&self) -> u64 {
        self.min_ttl_ns.load(SeqCst)
    }

    /// Removes the grants that have expired at `now` and returns the alerts for the host. A grant
    /// with less than a third of its TTL left is reported once as at risk.
    pub(super) fn take_alerts(&self, now: Moment) -> Vec<GrantAlert> {
        if !self.has_grants.load(SeqCst) {
            return Vec::new();
        }
        let (mut stripes, renewed) = self.lock_all();
        let (mut at_risk, mut lost) = (Vec::new(), Vec::new());
        for stripe in stripes.iter_mut().filter(|stripe| !stripe.is_quiet(*renewed, now)) {
            let GrantTable { grants, reported, quiet, .. } = &mut **stripe;
            let quiet = quiet.insert(QuietPeriod {
                since: now,
                own_ns: u64::MAX,
                min_ttl_ns: self.session_ttl_ns,
            });
            grants.retain(|token, g| {
                let remaining_ns = self.remaining(g, *renewed, now);
                quiet.cover(g.ttl_ns, g.start);
                if remaining_ns == 0 {
                    reported.insert(*token);
                    let session_renews = matches!(g.start, LeaseStart::Session { .. });
                    lost.push((
                        *token,
                        g.key.clone(),
                        self.remaining_by_slower_clock(g, *renewed, now) != 0,
                        session_renews,
                    ));
                } else if !g.warned && remaining_ns < g.ttl_ns.min(self.session_ttl_ns) / 3 {
                    g.warned = true;
                    at_risk.push((*token, g.key.clone(), remaining_ns));
                }
                remaining_ns != 0
            });
        }
        // Sort, so that the event order does not depend on hash table order.
        at_risk.sort_unstable_by_key(|(token, ..)| *token);
        lost.sort_unstable_by_key(|(token, ..)| *token);
        self.reset_if_empty(&stripes);
        let at_risk = at_risk.into_iter().map(|(token, key, remaining_ns)| GrantAlert::AtRisk {
            key,
            token,
            remaining_ns,
        });
        at_risk
            .chain(lost.into_iter().map(|(token, key, clocks_disagree, session_renews)| {
                GrantAlert::Lost { key, token, clocks_disagree, session_renews }
            }))
            .collect()
    }

    /// Returns all grants, sorted by token.
    pub(in crate::node) fn list(&self) -> Vec<(Key, Token)> {
        let (stripes, _renewed) = self.lock_all();
        let grants = stripes.iter().flat_map(|p| p.grants.iter());
        let mut all: Vec<_> = grants.map(|(token, g)| (g.key.clone(), *token)).collect();
        all.sort_unstable_by_key(|(_, token)| *token);
        all
    }

    /// Removes the grants that the host may release itself, and returns them in any order.
    pub(super) fn take_all_but_gate_leases(&self) -> Vec<(Key, Token)> {
        let (mut stripes, _renewed) = self.lock_all();
        let is_ordinary = |_: &Token, g: &mut TrackedGrant| g.renew != RenewalMode::Gate;
        let taken = stripes.iter_mut().flat_map(|p| p.grants.extract_if(is_ordinary));
        taken.map(|(token, g)| (g.key, token)).collect()
    }

    /// Removes all grants and returns them, sorted by token.
    pub(super) fn take_all(&self) -> Vec<(Key, Token)> {
        let (mut stripes, _renewed) = self.lock_all();
        let mut all: Vec<_> = stripes
            .iter_mut()
            .flat_map(|p| p.grants.drain().map(|(token, g)| (g.key, token)))
            .collect();
        for stripe in &mut stripes {
            // The ledger will not report these losses, so there are no duplicates to suppress.
            stripe.reported.clear();
        }
        self.reset_if_empty(&stripes);
        all.sort_unstable_by_key(|(_, token)| *token);
        all
    }

    /// Returns the remaining time of the lease or of its session, whichever is less, in ns.
    /// `elapsed` returns the time since a given moment.
    fn lease_remaining_ns(
        &self,
        ttl_ns: u64,
        start: LeaseStart,
        renewed: Moment,
        elapsed: impl Fn(Moment) -> u64,
    ) -> u64 {
        let own = holder_ttl(ttl_ns).saturating_sub(elapsed(start.moment(renewed)));
        own.min(holder_ttl(self.session_ttl_ns).saturating_sub(elapsed(renewed)))
    }

    fn remaining(&self, g: &TrackedGrant, renewed: Moment, now: Moment) -> u64 {
        work::count();
        if g.expired {
            0
        } else {
            self.lease_remaining_ns(g.ttl_ns, g.start, renewed, |since| since.elapsed_ns(now))
        }
    }

    /// Returns the remaining time in ns according to the clock that has advanced less.
    fn remaining_by_slower_clock(&self, g: &TrackedGrant, renewed: Moment, now: Moment) -> u64 {
        self.lease_remaining_ns(g.ttl_ns, g.start, renewed, |since| {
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
    const EARLIEST_START: LeaseStart =
        LeaseStart::Session { requested_at: Moment { boottime_ns: 0, raw_ns: 0 } };

    fn key() -> Key {
        Key::new(b"k").unwrap()
    }

    // Regression test for a bug that the simulator found with seed 26.
    #[test]
    fn session_renewal_does_not_refresh_a_grant_whose_notification_was_delayed() {
        let g = Grants::new(60 * S, Box::new(|| ()));
        g.renewed(at(5 * S), at(5 * S));
        assert!(!g.is_fresh(2 * S, EARLIEST_START, at(5 * S)), "it may have expired at 2 s");
        assert!(g.is_fresh(60 * S, EARLIEST_START, at(5 * S)), "it lasts as long as the session");
    }

    #[test]
    fn shorter_renewal_counts_although_the_session_is_about_to_end() {
        let g = Grants::new(3 * S, Box::new(|| ()));
        assert!(g.add(key(), Token(1), 20 * S, LeaseStart::Own(at(0)), RenewalMode::Manual));
        g.begin_renewal(Token(1), 2 * S, at(2 * S));
        g.renewed(at(2 * S), at(2 * S));
        assert_eq!(g.remaining_ns(Token(1), at(4 * S)), Some(0));
    }

    #[test]
    fn renewals_and_keeper_rounds_do_not_scan_healthy_grants() {
        let g = Grants::new(10 * S, Box::new(|| ()));
        g.renewed(at(0), at(0));
        (1..=10_000).for_each(|token| {
            assert!(g.add(key(), Token(token), 10 * S, EARLIEST_START, RenewalMode::Session))
        });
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
            |g| assert!(g.record_loss(Token(1))),
            |g| assert_eq!(g.take_alerts(at(3 * S)).len(), 1),
            |g| assert_eq!(g.take_all().len(), 1),
        ];
        for end in endings {
            let g = Grants::new(u64::MAX, Box::new(|| ()));
            g.add(key(), Token(1), 2 * S, EARLIEST_START, RenewalMode::Session);
            g.set_owner(Token(1), 7);
            assert_eq!(g.acquire_nested(key(), 7, at(S)), Some(Token(1)));
            end(&g);
            assert!(lock(&g.owners).is_empty());
        }
    }

    #[test]
    fn lease_starts_at_send_time_and_expires_early() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(5 * S), at(5 * S));
        g.add(key(), Token(1), 10 * S, EARLIEST_START, RenewalMode::Session);
        assert_eq!(g.remaining_ns(Token(1), at(5 * S)), Some(10 * S * 99 / 101));
        // An out-of-order acknowledgement neither shortens nor extends the lease.
        g.renewed(at(2 * S), at(2 * S));
        assert_eq!(g.lease(Token(1), at(6 * S)), Some((10 * S, at(5 * S))));
        assert_eq!(g.remaining_ns(Token(1), at(15 * S)), Some(0));
        // A renewal that was in flight does not undo the loss.
        g.confirm(Token(1), at(14 * S));
        assert_eq!(g.remaining_ns(Token(1), at(15 * S)), Some(0));
    }

    #[test]
    fn session_renewal_does_not_extend_individual_deadline() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(0), at(0));
        g.add(key(), Token(1), 10 * S, LeaseStart::Own(at(5 * S)), RenewalMode::Session);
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
    fn old_session_renewal_does_not_shorten_new_grant() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(0), at(0));
        g.add(
            key(),
            Token(1),
            2 * S,
            LeaseStart::Session { requested_at: at(3 * S) },
            RenewalMode::Session,
        );
        assert_eq!(g.take_alerts(at(3 * S)), []);
        assert_eq!(g.remaining_ns(Token(1), at(4 * S)), Some(2 * S * 99 / 101 - S));
        g.renewed(at(4 * S), at(4 * S));
        assert_eq!(g.remaining_ns(Token(1), at(4 * S)), Some(2 * S * 99 / 101));
    }

    #[test]
    fn each_alert_is_reported_once() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(0), at(0));
        g.add(key(), Token(7), 9 * S, EARLIEST_START, RenewalMode::Session);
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
        assert_eq!(g.min_ttl_ns(), 0);
    }

    #[test]
    fn alerts_are_sorted_by_token() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(0), at(0));
        // All tokens map to the same stripe.
        let tokens: Vec<_> = (0..40).map(|i| Token(7 + i * STRIPES as u64)).collect();
        for token in &tokens {
            assert!(g.add(key(), *token, 9 * S, EARLIEST_START, RenewalMode::Session));
        }
        let reported = |alerts: Vec<GrantAlert>| {
            alerts
                .iter()
                .map(|(GrantAlert::AtRisk { token, .. } | GrantAlert::Lost { token, .. })| *token)
                .collect::<Vec<_>>()
        };
        assert_eq!(reported(g.take_alerts(at(7 * S))), tokens);
        assert_eq!(reported(g.take_alerts(at(17 * S))), tokens);
    }

    #[test]
    fn expiry_on_one_clock_is_reported_as_disagreement() {
        let g = Grants::new(u64::MAX, Box::new(|| ()));
        g.renewed(at(0), at(0));
        g.add(key(), Token(7), 9 * S, EARLIEST_START, RenewalMode::Session);
        // Simulate a suspend, during which BOOTTIME advances and MONOTONIC_RAW does not.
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
    fn minimum_ttl_survives_concurrent_removal() {
        let g = std::sync::Arc::new(Grants::new(u64::MAX, Box::new(|| ())));
        g.renewed(at(0), at(0));
        let adders: Vec<_> = (0..4u64)
            .map(|t| {
                let g = g.clone();
                std::thread::spawn(move || {
                    for n in 0..2_000 {
                        let token = Token(1 + t + 4 * n);
                        g.add(key(), token, (2 + t) * S, EARLIEST_START, RenewalMode::Session);
                        let shortest = g.min_ttl_ns();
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
        assert_eq!((g.min_ttl_ns(), g.take_all()), (0, vec![]));
    }
}
