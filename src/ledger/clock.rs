//! The ledger clock: a replicated, monotonic measure of elapsed time.
//!
//! All members must expire a lease at the same log entry, so none of them can consult a local
//! clock. Instead, the *proposer* (the process that creates the log entry; in a cluster, the Raft
//! leader) puts a [`Stamp`] from its own monotonic clock into every entry, and each member derives
//! the ledger clock from the stamps:
//!
//! 1. If a stamp has the same term and process as the previous stamp, the clock advances by the
//!    difference between the two. This *step* is clamped to `Params::max_step_ms`.
//! 2. Otherwise the two stamps are not comparable. The new stamp becomes the *anchor*, from which
//!    the next step is measured, and the clock does not advance.
//! 3. A stamp whose term differs from the term of its log entry is ignored.
//!
//! The clock counts only time that a proposer has measured, so it can fall behind real time but
//! never runs faster than the proposer's clock. A lease holder shortens its own deadline to allow
//! for the proposer's clock running up to 1% fast. The ledger may therefore expire a lease late,
//! but never before the holder's deadline. In particular, a leader change shortens no lease, and a
//! bad stamp or a suspended leader advances the clock by at most `max_step_ms`.

use crate::base::codec::{Decode, Encode};

/// Rounding margin added to every TTL, in ms. Stamps are truncated to whole milliseconds, so the
/// difference between two stamps can exceed the real interval by up to 1 ms. A grant issued at
/// ledger time `c` with TTL `t` expires at `c + t + ROUNDING_MARGIN_MS`.
pub(super) const ROUNDING_MARGIN_MS: u64 = 1;

/// A timestamp from the proposer's clock, which drives the ledger clock ([`ReplicatedClock`]).
///
/// The proposer's clock is a running sum. Each reading measures the time since the previous reading
/// on two clocks: `CLOCK_MONOTONIC`, which NTP can speed up, and `CLOCK_MONOTONIC_RAW`, which NTP
/// does not adjust. The smaller interval is added to the sum. The sum thus never runs faster than
/// either clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Stamp {
    /// The Raft term in which the stamp was taken.
    pub term: u64,
    /// Random ID of the proposing process. Stamps from different processes are not comparable.
    pub instance_id: u64,
    /// The running sum, in ms.
    pub ticks_ms: u64,
}

/// The state of the ledger clock. It is identical on all members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct ReplicatedClock {
    term: u64,
    instance_id: u64,
    last_ticks: u64,
    /// The ledger time, in ms.
    now: u64,
    /// Number of steps that were clamped to the maximum step.
    clamped: u64,
}

impl ReplicatedClock {
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Returns the stamp from which the next step is measured.
    pub(super) fn anchor(&self) -> Stamp {
        Stamp { term: self.term, instance_id: self.instance_id, ticks_ms: self.last_ticks }
    }

    /// Returns whether the anchor comes from this term and process. That always holds for a ledger
    /// that has no log.
    pub(super) fn is_anchored_by(&self, term: u64, instance_id: u64) -> bool {
        self.term == term && self.instance_id == instance_id
    }

    /// Discards the anchor. The next stamp sets a new anchor and does not advance the clock.
    pub(super) fn reset_anchor(&mut self) {
        *self = ReplicatedClock { now: self.now, clamped: self.clamped, ..Default::default() };
    }

    pub(super) fn clamped(&self) -> u64 {
        self.clamped
    }

    /// Sets the clock of a ledger that has no log, and thus no stamps. It never goes back.
    pub(super) fn advance_to(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    /// Advances the clock using the stamp of a log entry whose Raft term is `log_term`.
    pub(super) fn advance(&mut self, stamp: &Stamp, log_term: u64, max_step: u64) {
        if stamp.term != log_term {
            // The entry was stamped in an older term and appended later, after an unknown delay.
            return;
        }
        // The term alone does not identify a clock: the proposer may have restarted within the
        // term.
        if !self.is_anchored_by(stamp.term, stamp.instance_id) {
            (self.term, self.instance_id, self.last_ticks) =
                (stamp.term, stamp.instance_id, stamp.ticks_ms);
            return;
        }
        let elapsed = stamp.ticks_ms.saturating_sub(self.last_ticks);
        self.clamped += u64::from(elapsed > max_step);
        // Store the stamp's full `ticks_ms` even if the step is clamped, so that the excess is
        // never counted later. `max` keeps an out-of-order stamp from counting an interval twice.
        self.last_ticks = self.last_ticks.max(stamp.ticks_ms);
        self.now += elapsed.min(max_step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(term: u64, instance_id: u64, ticks_ms: u64) -> Stamp {
        Stamp { term, instance_id, ticks_ms }
    }

    #[test]
    fn clock_advances_only_within_one_process_and_term() {
        let mut c = ReplicatedClock::default();
        for (s, log_term, expected) in [
            (stamp(1, 7, 5_000), 1, 0), // the first stamp only sets the anchor
            (stamp(1, 7, 5_040), 1, 40),
            (stamp(1, 7, 5_030), 1, 40), // out of order
            (stamp(1, 7, 5_050), 1, 50),
            (stamp(2, 7, 9_000), 2, 50), // another term
            (stamp(2, 7, 9_010), 2, 60),
            (stamp(2, 8, 100), 2, 60), // the same term, another process
            (stamp(2, 8, 110), 2, 70),
            (stamp(2, 8, 900), 3, 70), // stamped in an older term than its log entry
            (stamp(2, 8, 120), 2, 80),
        ] {
            c.advance(&s, log_term, 100);
            assert_eq!(c.now(), expected, "{s:?}");
        }
    }

    #[test]
    fn long_pause_advances_the_clock_by_one_step() {
        let mut c = ReplicatedClock::default();
        c.advance(&stamp(1, 1, 0), 1, 100);
        c.advance(&stamp(1, 1, 3_600_000), 1, 100);
        assert_eq!((c.now(), c.clamped()), (100, 1));
        c.advance(&stamp(1, 1, 3_600_001), 1, 100);
        assert_eq!((c.now(), c.clamped()), (101, 1));
    }
}
