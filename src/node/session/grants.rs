//! A session's own view of its grants: the locks that it holds, and until when it may rely on
//! them.
//!
//! In this view a grant ends before it ends in the ledger (see `base::clock::holder_ttl`), and
//! without an answer from anybody. Each end is reported exactly once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard};

use hashbrown::hash_map::Entry;
use hashbrown::{HashMap, HashSet};

use crate::base::clock::holder_ttl;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Key, Moment, Token, work};

/// Grant in its session's view.
#[derive(Clone, Debug)]
struct TrackedGrant {
    key: Key,
    ttl_ns: u64,
    /// Number of acquisitions that were not given back.
    times: u32,
    warned: bool,
    from: LeaseStart,
    /// Set once the grant has ended in this view: no renewal revives it.
    over: bool,
}

/// Start of a grant's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseStart {
    /// The last acknowledged renewal of the session, or the request for the grant if that was
    /// sent later.
    Session {
        /// Time at which the request for the grant was sent.
        asked: Moment,
    },
    /// The last acknowledged renewal of the grant itself, sent at this time.
    Own(Moment),
}

/// Percentage of its ttl that a new grant must have left when its caller gets it. More than one
/// half, because the way to the caller takes time too. Only a little more, so that a lock with a
/// ttl of 10 s can be had from disks that take 4 s.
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

/// Change of a grant that the host has to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrantAlert {
    AtRisk {
        key: Key,
        token: Token,
        remaining_ns: u64,
    },
    /// `clocks_disagree`: the grant has expired by only one of the two clocks that holders go
    /// by. `session_renews`: renewals of the session may keep the grant in the ledger.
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
    /// Losses that the host was told before the ledger reported them.
    told: HashSet<Token>,
    /// Latest losses that the ledger reported for grants not in `grants`. The answers that would
    /// add those grants may still be on their way.
    early: VecDeque<Token>,
    /// Lets scans skip this table while none of its grants can be at risk. `None`: scan.
    quiet: Option<QuietPeriod>,
}

/// A period in which no grant of a table falls below a third of its TTL. Renewals of the session
/// only lengthen leases, so they do not invalidate it.
#[derive(Clone, Copy)]
struct QuietPeriod {
    since: Moment,
    /// Length of the period for grants with their own deadline, ns.
    own_ns: u64,
    /// Shortest TTL of the grants that the session's renewals extend, and of the session, ns.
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

/// Part of a session's grants, on cache lines of its own: threads that take different locks of
/// one session do not contend for it.
#[derive(Default)]
#[repr(align(128))]
struct GrantPart(Mutex<GrantTable>);

const PARTS: usize = 32;
/// Number of early losses that a part remembers.
const EARLY_MAX: usize = 32;

pub(in crate::node) struct Grants {
    /// Grants by token. Tokens are consecutive, and so spread evenly over the parts.
    parts: [GrantPart; PARTS],
    /// Time at which the last acknowledged renewal of the session was sent.
    renewed: Mutex<Moment>,
    /// The same time, BOOTTIME and MONOTONIC_RAW, for readers that take no lock.
    last_renewal: [AtomicU64; 2],
    /// Set while there may be grants. A session that never had one is checked by this alone. Set
    /// with the grant's part locked, cleared with all parts locked.
    any: AtomicBool,
    /// Shortest ttl of the grants that the node renews, ns; 0 without a grant. It only ever
    /// shrinks while grants live. Changed under the same locks as `any`.
    shortest_ns: AtomicU64,
    /// Ttl of the session, ns: no grant outlives it. `u64::MAX` where grants do not depend on a
    /// session.
    session_ns: u64,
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
        }
    }

    #[inline]
    fn part(&self, token: Token) -> MutexGuard<'_, GrantTable> {
        lock(&self.parts[token.0 as usize % PARTS].0)
    }

    /// Locks all parts, in order, and after them the renewal's time.
    fn all(&self) -> (Vec<MutexGuard<'_, GrantTable>>, MutexGuard<'_, Moment>) {
        (self.parts.iter().map(|p| lock(&p.0)).collect(), lock(&self.renewed))
    }

    /// Clears `any` and `shortest_ns` if there are no grants. The caller has locked all parts.
    fn reset_if_empty(&self, parts: &[MutexGuard<'_, GrantTable>]) {
        if parts.iter().all(|p| p.grants.is_empty()) {
            self.any.store(false, SeqCst);
            self.shortest_ns.store(0, SeqCst);
        }
    }

    /// Adds a grant. `warn`: the node renews the grant, and its holder is told when it is at
    /// risk. A second acquisition of the same grant does not extend its lease in this view.
    /// Returns false, and does nothing, if the grant is already lost.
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
        part.grants
            .entry(token)
            .or_insert(TrackedGrant { key, ttl_ns, times: 0, warned: !warn, from, over: false })
            .times += 1;
        if !self.any.load(SeqCst) {
            self.any.store(true, SeqCst);
        }
        if !warn {
            // The node does not renew this grant, so its ttl does not set the pace of renewals.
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

    /// Removes a grant, however often it was taken. Returns false if it was not tracked.
    #[inline]
    pub(super) fn remove(&self, token: Token) -> bool {
        self.any.load(SeqCst) && self.remove_tracked(token)
    }

    fn remove_tracked(&self, token: Token) -> bool {
        self.part(token).grants.remove(&token).is_some()
    }

    /// Gives one acquisition of a grant back. The grant stays if it was taken more often, or if
    /// the ledger says that it is still held `left` times.
    pub(super) fn give_back(&self, token: Token, left: u32) {
        if self.any.load(SeqCst)
            && let Entry::Occupied(mut grant) = self.part(token).grants.entry(token)
        {
            let times = grant.get().times.saturating_sub(1).max(left.min(1));
            grant.get_mut().times = times;
            if times == 0 {
                grant.remove();
            }
        }
    }

    /// Returns whether the grant is held more than once.
    pub(super) fn is_taken_again(&self, token: Token) -> bool {
        self.part(token).grants.get(&token).is_some_and(|g| g.times > 1)
    }

    /// Records a loss that the ledger reports. Returns whether the host still has to be told.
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

    /// Records that the session's renewal sent at `sent` was acknowledged at `now`. A late
    /// acknowledgement never shortens a lease. It revives no grant that has ended in this view
    /// either: the lock may have been another session's before the renewal reached the ledger.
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

    /// Returns the time at which the last acknowledged renewal of the session was sent. While that
    /// changes, one of the clocks may show the time before, which only makes the session end earlier.
    #[inline]
    pub(super) fn last_renewal(&self) -> Moment {
        let [boottime_ns, raw_ns] = [0, 1].map(|at: usize| self.last_renewal[at].load(SeqCst));
        Moment { boottime_ns, raw_ns }
    }

    /// Returns whether a session that was renewed at this time lives at `now`, in its holder's view.
    #[inline]
    pub(super) fn session_lives(&self, renewed: Moment, now: Moment) -> bool {
        renewed.elapsed_ns(now) < holder_ttl(self.session_ns)
    }

    /// Returns the remaining time of a grant in the holder's view, ns; `None` if it is not
    /// tracked (any more).
    pub(super) fn remaining_ns(&self, token: Token, now: Moment) -> Option<u64> {
        let part = self.part(token);
        let renewed = *lock(&self.renewed);
        part.grants.get(&token).map(|g| self.remaining(g, renewed, now))
    }

    /// Returns whether a new grant, whose lease would count from `from`, has enough time left to
    /// be handed to its caller (I-37).
    pub(super) fn is_fresh(
        &self,
        token: Token,
        ttl_ns: u64,
        from: LeaseStart,
        now: Moment,
    ) -> bool {
        let part = self.part(token);
        let renewed = *lock(&self.renewed);
        let (left, ttl_ns) = match part.grants.get(&token) {
            // A grant that is taken again keeps its ttl.
            Some(g) => (self.remaining(g, renewed, now), g.ttl_ns),
            None => {
                // The grant may have expired before the session's last renewal, while its
                // notification was delayed on a lagging replica. That renewal did not extend it.
                let from = match from {
                    LeaseStart::Session { asked }
                        if ttl_ns < self.session_ns
                            && !mutant!("late-grant-counts-from-renewal") =>
                    {
                        LeaseStart::Own(asked)
                    }
                    from => from,
                };
                (self.left(ttl_ns, from, renewed, |since| since.elapsed_ns(now)), ttl_ns)
            }
        };
        left >= ttl_ns.min(self.session_ns) / 100 * FRESH_PERCENT
    }

    /// Returns whether the session has too little time left, so that a new grant would be too
    /// short.
    pub(super) fn session_is_old(&self, now: Moment) -> bool {
        let renewed = *lock(&self.renewed);
        holder_ttl(self.session_ns).saturating_sub(renewed.elapsed_ns(now))
            < self.session_ns / 100 * FRESH_PERCENT
    }

    /// Records that the renewal, sent at `sent`, of a grant with a deadline of its own was
    /// acknowledged.
    pub(in crate::node) fn grant_renewed(&self, token: Token, ttl_ns: u64, sent: Moment) {
        let mut part = self.part(token);
        if let Some(g) = part.grants.get_mut(&token)
            && matches!(g.from, LeaseStart::Own(last) if sent.boottime_ns >= last.boottime_ns)
        {
            (g.from, g.ttl_ns, g.warned) = (LeaseStart::Own(sent), ttl_ns, false);
            part.quiet = None;
        }
    }

    /// Prepares for a renewal, sent at `sent` with the ttl `ttl_ns`, of a grant with a deadline
    /// of its own. If its answer is lost, it is unknown whether the old or the new ttl counts.
    /// So from now on the grant ends in this view at the earlier of the two deadlines.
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

    /// Returns the ttl of a grant, whether the node or the caller renews it, ns.
    pub(in crate::node) fn any_ttl_ns(&self, token: Token) -> Option<u64> {
        self.part(token).grants.get(&token).map(|g| g.ttl_ns)
    }

    /// Returns the ttl of a grant that its session renews, ns.
    pub(super) fn ttl_ns(&self, token: Token) -> Option<u64> {
        self.part(token)
            .grants
            .get(&token)
            .filter(|g| matches!(g.from, LeaseStart::Session { .. }))
            .map(|g| g.ttl_ns)
    }

    /// Records that the ledger has confirmed a grant, in answer to a request sent at `sent`. The
    /// lease counts from then.
    pub(super) fn confirmed(&self, token: Token, sent: Moment) {
        if let Some(g) = self.part(token).grants.get_mut(&token)
            && matches!(g.from, LeaseStart::Session { asked } if sent.boottime_ns > asked.boottime_ns)
        {
            g.from = LeaseStart::Session { asked: sent };
        }
    }

    /// Returns the lease that a grant gives at `now`: its length in ns, and the time from which
    /// it counts. Of the grant's own lease and its session's, this is the one that ends first.
    /// `None` if it is over, or the grant is not tracked (any more).
    pub(in crate::node) fn lease(&self, token: Token, now: Moment) -> Option<(u64, Moment)> {
        let part = self.part(token);
        let renewed = *lock(&self.renewed);
        let g = part.grants.get(&token).filter(|g| self.remaining(g, renewed, now) > 0)?;
        let since = g.from.moment(renewed);
        let own = since.boottime_ns.saturating_add(holder_ttl(g.ttl_ns));
        let sessions = renewed.boottime_ns.saturating_add(holder_ttl(self.session_ns));
        Some(if own <= sessions { (g.ttl_ns, since) } else { (self.session_ns, renewed) })
    }

    /// Returns the shortest ttl that the session's renewals must serve, ns; 0 for none.
    pub(super) fn shortest_ns(&self) -> u64 {
        self.shortest_ns.load(SeqCst)
    }

    /// Checks all grants at `now`, and returns what the host has to be told. Grants that have
    /// expired are removed. Those with less than a third of their ttl left are reported once.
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
        // Sorted, so that the order does not depend on the hash tables.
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

    /// Returns the number of grants.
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
            // The ledger does not report these losses any more.
            part.told.clear();
        }
        self.reset_if_empty(&parts);
        all.sort_unstable_by_key(|(_, token)| *token);
        all
    }

    /// Returns what is left of a ttl that counts from `from`, and of the session under it, ns.
    /// `elapsed` gives the time since a moment.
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

    /// Returns the remaining time by the clock on which less time has passed, ns.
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

    /// Lease start of a grant that was asked for before every renewal.
    const OLD: LeaseStart = LeaseStart::Session { asked: Moment { boottime_ns: 0, raw_ns: 0 } };

    fn key() -> Key {
        Key::new(b"k").unwrap()
    }

    // I-03: simulator seed 26 found this.
    #[test]
    fn session_renewal_does_not_refresh_a_grant_whose_notification_was_delayed() {
        let g = Grants::new(60 * S);
        g.renewed(at(5 * S), at(5 * S));
        assert!(!g.is_fresh(Token(1), 2 * S, OLD, at(5 * S)), "it may have expired at 2 s");
        assert!(g.is_fresh(Token(1), 60 * S, OLD, at(5 * S)), "it lasts as long as the session");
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
    fn a_grant_that_is_taken_again_lives_no_longer_for_it() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(0), at(0));
        g.add(key(), Token(1), 2 * S, OLD, true);
        g.add(key(), Token(1), 2 * S, LeaseStart::Session { asked: at(S) }, true);
        assert_eq!(g.remaining_ns(Token(1), at(S)), Some(2 * S * 99 / 101 - S));
    }

    // I-03.
    #[test]
    fn the_view_counts_from_the_sending_and_ends_early() {
        let g = Grants::new(u64::MAX);
        g.renewed(at(5 * S), at(5 * S));
        g.add(key(), Token(1), 10 * S, OLD, true);
        assert_eq!(g.remaining_ns(Token(1), at(5 * S)), Some(10 * S * 99 / 101));
        assert_eq!(g.remaining_ns(Token(1), at(15 * S)), Some(0));
        // A renewal that was sent earlier but answered later takes nothing away and adds nothing.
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
        // All in one table.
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
        // As after a suspend.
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
