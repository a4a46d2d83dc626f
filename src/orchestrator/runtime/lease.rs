//! The lease of an attempt, as its worker counts it.
//!
//! A worker must stop relying on its lease before the ledger can reassign the run. The worker does
//! not know when the ledger granted the lease, and what it has read may be stale. The worker
//! therefore sends a renewal, which gives the lease a known start time, and waits for the
//! acknowledgement before running any host code. The worker then renews every TTL / 3, and soon
//! after a renewal has failed.
//!
//! The worker measures the lease from the time it *sent* the last acknowledged renewal, and
//! shortens the TTL by a margin for clock drift. The ledger measures the full TTL from that
//! renewal's log entry. The entry is written after the renewal was sent, so the local lease expires
//! first.
//!
//! Such a *lapse* does not show that the attempt is over, because the ledger clock stalls without a
//! leader. It tells the running handlers to stop, but the renewals go on. If the ledger
//! acknowledges one, it has never ended the attempt, and a new *term* of the lease begins. A
//! handler belongs to the term in which it started, so its signal is never taken back.

use crate::base::Moment;
use crate::base::clock::NS_PER_MS;

/// Identifies a period in which a lease was valid without a break.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaseTerm(u64);

/// Each `now` must be read under the worker's mutex, so that a renewal knows of any lapse that a
/// handler has seen.
pub(super) struct RunLease {
    ttl_ns: u64,
    /// When the latest acknowledged renewal was sent.
    sent: Moment,
    /// When its acknowledgement arrived, in BOOTTIME ns.
    received_ns: u64,
    term: LeaseTerm,
}

impl RunLease {
    pub(super) fn new(ttl_ms: u32) -> RunLease {
        let ttl_ns = u64::from(ttl_ms) * NS_PER_MS;
        RunLease { ttl_ns, sent: Moment::default(), received_ns: 0, term: LeaseTerm::default() }
    }

    pub(super) fn renewal_period_ns(&self) -> u64 {
        self.ttl_ns / 3
    }

    /// To allow for clock drift, subtracts 2% of the TTL and a margin of 200 ms (at most a quarter
    /// of the TTL).
    fn time_left_ns(&self, now: Moment) -> u64 {
        let safe_ns = self.ttl_ns - self.ttl_ns / 50 - (200 * NS_PER_MS).min(self.ttl_ns / 4);
        safe_ns.saturating_sub(self.sent.elapsed_ns(now))
    }

    /// Records the acknowledgement of a renewal. `sent` must precede the send, so that a slow
    /// response cannot overextend the lease.
    pub(super) fn renewed(&mut self, sent: Moment, now: Moment) {
        // Never move backward if acknowledgements arrive out of order.
        if sent.boottime_ns > self.sent.boottime_ns {
            self.term.0 += u64::from(self.has_lapsed(now));
            (self.sent, self.received_ns) = (sent, now.boottime_ns);
        }
    }

    pub(super) fn term(&self) -> LeaseTerm {
        self.term
    }

    /// Returns a conservative estimate of the time that is left of `term`, in ns.
    pub(super) fn remaining_ns(&self, term: LeaseTerm, now: Moment) -> u64 {
        if self.term == term { self.time_left_ns(now) } else { 0 }
    }

    pub(super) fn has_lapsed(&self, now: Moment) -> bool {
        self.time_left_ns(now) == 0
    }

    /// Returns whether the lease is valid, and was confirmed within the last half of its TTL. Only
    /// then may a task start. If the lease is about to expire, a task that starts would soon be
    /// interrupted, whereas a task that waits for the next renewal loses nothing.
    pub(super) fn is_fresh(&self, now: Moment) -> bool {
        !self.has_lapsed(now) && now.boottime_ns.saturating_sub(self.received_ns) < self.ttl_ns / 2
    }
}
