//! The deadline of a grant that this process holds in a lock service.

use crate::base::clock::{NS_PER_MS, holder_ttl};
use crate::base::{Moment, SessionId, Token};

/// The TTLs of a lock request, in ms.
#[derive(Clone, Copy)]
pub(super) struct RequestedTtl {
    pub(super) ttl_ms: u32,
    /// The longest TTL to request from the service.
    pub(super) bound_ms: u32,
    pub(super) is_manual: bool,
}

impl RequestedTtl {
    /// Returns the TTL to request from the service.
    pub(super) fn bounded_ms(self) -> u32 {
        self.ttl_ms.min(self.bound_ms)
    }
}

/// The time for which the holder has requested a manual grant.
#[derive(Clone, Copy)]
struct Term {
    since: Moment,
    ttl_ms: u32,
}

impl Term {
    fn left_ms(self, now: Moment) -> u32 {
        let elapsed_ms = self.since.elapsed_ns(now).div_ceil(NS_PER_MS);
        self.ttl_ms.saturating_sub(u32::try_from(elapsed_ms).unwrap_or(u32::MAX))
    }
}

/// One renewal of a grant.
#[derive(Clone, Copy)]
pub(super) struct Renewal {
    pub(super) token: Token,
    /// The TTL that is sent to the service.
    pub(super) ttl_ms: u32,
    /// The TTL with which the holder renews a manual grant. `None` for any other renewal.
    term_ms: Option<u32>,
}

/// A grant that this process holds.
pub(super) struct ServiceGrant {
    pub(super) session: SessionId,
    pub(super) req: u64,
    /// The token reported to the host. If the service has no fencing tokens, this token comes from
    /// a local counter.
    pub(super) token: Token,
    /// The token issued by the service. Equal to `token` if the service supports fencing tokens.
    pub(super) service_token: u64,
    /// The TTL that the holder counts from `sent_at`.
    pub(super) ttl_ms: u32,
    /// Send time of the last acknowledged acquire or renewal.
    pub(super) sent_at: Moment,
    /// The longest TTL to request from the service, and to count on.
    bound_ms: u32,
    /// `None` for an automatic grant.
    term: Option<Term>,
    /// Whether the adapter renews the grant without being asked.
    pub(super) auto_renew: bool,
    pub(super) granted_at: Moment,
    /// Time of the next renewal, in CLOCK_BOOTTIME nanoseconds.
    pub(super) renew_ns: u64,
}

impl ServiceGrant {
    pub(super) fn new(
        (session, req): (SessionId, u64),
        (token, service_token): (Token, u64),
        ttl: RequestedTtl,
        sent_at: Moment,
        now: Moment,
    ) -> ServiceGrant {
        let mut grant = ServiceGrant {
            session,
            req,
            token,
            service_token,
            ttl_ms: 0,
            sent_at,
            bound_ms: ttl.bound_ms,
            term: ttl.is_manual.then_some(Term { since: sent_at, ttl_ms: ttl.ttl_ms }),
            auto_renew: true,
            granted_at: now,
            renew_ns: 0,
        };
        grant.restart(sent_at, ttl.bounded_ms());
        grant
    }

    /// Returns the remaining TTL in nanoseconds by this process's clock, minus the safety margin
    /// for clock drift.
    pub(super) fn remaining_ns(&self, now: Moment) -> u64 {
        remaining_ns(self.ttl_ms, self.sent_at, now)
    }

    /// Counts `ttl_ms` from `sent_at`, but not beyond the end of a manual grant's term.
    fn restart(&mut self, sent_at: Moment, ttl_ms: u32) {
        let left_ms = self.term.map_or(u32::MAX, |term| term.left_ms(sent_at));
        (self.sent_at, self.ttl_ms) = (sent_at, ttl_ms.min(left_ms));
        self.auto_renew &= ttl_ms < left_ms;
        self.renew_ns = sent_at.boottime_ns.saturating_add(u64::from(ttl_ms) * NS_PER_MS / 3);
    }

    /// Returns the renewal to send. `requested_ms` is the holder's TTL, or `None` for the adapter's
    /// own renewal. An automatic grant keeps its TTL, as on every engine.
    pub(super) fn renewal(&self, requested_ms: Option<u32>) -> Renewal {
        let (ttl_ms, term_ms) = match self.term {
            None => (self.ttl_ms, None),
            Some(_) => (requested_ms.unwrap_or(u32::MAX).min(self.bound_ms), requested_ms),
        };
        Renewal { token: self.token, ttl_ms, term_ms }
    }

    /// Call this before sending `renewal`, which may take effect without a response. Returns
    /// whether the deadline is now earlier.
    pub(super) fn begin_renewal(&mut self, renewal: Renewal, now: Moment) -> bool {
        let is_shorter = remaining_ns(renewal.ttl_ms, now, now) < self.remaining_ns(now);
        if is_shorter {
            self.term = renewal.term_ms.map(|ttl_ms| Term { since: now, ttl_ms }).or(self.term);
            self.restart(now, renewal.ttl_ms);
        }
        is_shorter
    }

    /// Records that the service has acknowledged `renewal`. Returns whether the deadline has moved.
    pub(super) fn renewed(&mut self, renewal: Renewal, sent_at: Moment, was_late: bool) -> bool {
        // Only a manual grant's renewals differ. A later one may be about to shorten the grant.
        if sent_at.boottime_ns < self.sent_at.boottime_ns || (was_late && self.term.is_some()) {
            return false;
        }
        if let Some(ttl_ms) = renewal.term_ms {
            (self.term, self.auto_renew) = (Some(Term { since: sent_at, ttl_ms }), true);
        }
        self.restart(sent_at, renewal.ttl_ms);
        true
    }

    /// Records that `renewal` may still take effect, and then replace the TTL of any later one.
    pub(super) fn doubt(&mut self, renewal: Renewal) {
        self.bound_ms = self.bound_ms.min(renewal.ttl_ms);
    }
}

pub(super) fn remaining_ns(ttl_ms: u32, sent_at: Moment, now: Moment) -> u64 {
    holder_ttl(u64::from(ttl_ms) * NS_PER_MS).saturating_sub(sent_at.elapsed_ns(now))
}
