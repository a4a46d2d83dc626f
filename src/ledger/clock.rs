//! The ledger's clock. All replicas compute it from the stamps of the log entries, and no
//! replica reads a clock of its own.
//!
//! The clock moves by the difference between two stamps of one process in one term. So the time
//! between two leaders is not counted, and a change of leader shortens no lease. One bad stamp
//! moves the clock by one step at most. The clock never runs ahead of real time, so no lease
//! ends early.

use crate::base::codec::{Decode, Encode};
use crate::base::mutant::mutant;

/// Time added to every ttl, ms. Stamps are rounded down to whole milliseconds, so the difference
/// of two stamps may be up to 1 ms longer than the time between them. A grant made at clock `c`
/// with ttl `t` ends when the clock reads `c + t + HIDDEN_MS`.
pub(super) const HIDDEN_MS: u64 = 1;

/// Reading of the proposer's clock. The clock is a running sum: each step adds the smaller of
/// the times that CLOCK_MONOTONIC and CLOCK_MONOTONIC_RAW have measured. The ledger's clock
/// follows the stamps, see [`ReplicatedClock`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Stamp {
    /// Term in which the stamp was taken.
    pub term: u64,
    /// Random number of the process that took it: two processes never share a running sum.
    pub instance: u64,
    /// The running sum, ms.
    pub ticks_ms: u64,
}

/// Reading of the ledger's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LedgerTime {
    /// The reading, ms.
    pub now_ms: u64,
    /// Run in which it was taken.
    pub run: ClockRun,
}

/// Run of the ledger's clock: a span in which it has counted all time. Between two runs an unknown
/// time has passed. No run comes twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockRun {
    term: u64,
    instance: u64,
    clamped: u64,
}

/// State of the ledger's clock, which is the same on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct ReplicatedClock {
    term: u64,
    boot: u64,
    last_ticks: u64,
    /// Reading of the clock, ms.
    now: u64,
    /// Number of steps that were cut to the maximum.
    clamped: u64,
}

impl ReplicatedClock {
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn reading(&self) -> LedgerTime {
        let run = ClockRun { term: self.term, instance: self.boot, clamped: self.clamped };
        LedgerTime { now_ms: self.now, run }
    }

    /// Returns the stamp from which the next step counts.
    pub(super) fn anchor(&self) -> Stamp {
        Stamp { term: self.term, instance: self.boot, ticks_ms: self.last_ticks }
    }

    /// Forgets the last stamp. Time passes again from the next one on.
    pub(super) fn interrupt(&mut self) {
        *self = ReplicatedClock { now: self.now, clamped: self.clamped, ..Default::default() };
    }

    pub(super) fn clamped(&self) -> u64 {
        self.clamped
    }

    /// Moves the clock by the stamp of an entry that has the term `log_term` in the log.
    pub(super) fn advance(&mut self, stamp: &Stamp, log_term: u64, max_step: u64) {
        if stamp.term != log_term && !mutant!("clock-counts-old-terms") {
            // The entry was stamped in an older term and appended later, so the time in between
            // is unknown.
            return;
        }
        if stamp.term != self.term
            || (stamp.instance != self.boot && !mutant!("clock-anchored-by-term"))
        {
            (self.term, self.boot, self.last_ticks) = (stamp.term, stamp.instance, stamp.ticks_ms);
            return;
        }
        let passed = stamp.ticks_ms.saturating_sub(self.last_ticks);
        self.clamped += u64::from(passed > max_step);
        // The full reading is remembered even if the step is cut, so the rest is never added
        // later.
        self.last_ticks = self.last_ticks.max(stamp.ticks_ms);
        self.now += if mutant!("clock-step-uncut") { passed } else { passed.min(max_step) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(term: u64, boot: u64, ticks_ms: u64) -> Stamp {
        Stamp { term, instance: boot, ticks_ms }
    }

    // I-12.
    #[test]
    fn only_differences_within_one_process_and_term_count() {
        let mut c = ReplicatedClock::default();
        for (s, log_term, want) in [
            (stamp(1, 7, 5_000), 1, 0), // the first stamp of a process counts nothing
            (stamp(1, 7, 5_040), 1, 40),
            (stamp(1, 7, 5_030), 1, 40), // out of order
            (stamp(1, 7, 5_050), 1, 50),
            (stamp(2, 7, 9_000), 2, 50), // another term
            (stamp(2, 7, 9_010), 2, 60),
            (stamp(2, 8, 100), 2, 60), // the same term, another process
            (stamp(2, 8, 110), 2, 70),
            (stamp(2, 8, 900), 3, 70), // stamped before the election that its log entry follows
            (stamp(2, 8, 120), 2, 80),
        ] {
            c.advance(&s, log_term, 100);
            assert_eq!(c.now(), want, "{s:?}");
        }
    }

    // I-12.
    #[test]
    fn a_long_sleep_moves_it_one_step_and_is_never_made_up() {
        let mut c = ReplicatedClock::default();
        c.advance(&stamp(1, 1, 0), 1, 100);
        c.advance(&stamp(1, 1, 3_600_000), 1, 100);
        assert_eq!((c.now(), c.clamped()), (100, 1));
        c.advance(&stamp(1, 1, 3_600_001), 1, 100);
        assert_eq!((c.now(), c.clamped()), (101, 1));
    }
}
