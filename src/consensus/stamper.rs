//! Entry timestamps, which drive the ledger clock.
//!
//! Every member must expire a lease at the same log entry, and never before its TTL has elapsed.
//! Local clocks cannot provide that. So the leader stamps each ledger entry, and the ledger clock
//! advances by the difference between consecutive stamps from the same process and term.
//!
//! A stamp is a running sum. Each step adds the smaller of the intervals measured by
//! `CLOCK_MONOTONIC` and `CLOCK_MONOTONIC_RAW`, so the sum never runs faster than either clock.
//! Time that cannot be measured, as during a leader change, is not counted. That can only delay an
//! expiry.
//!
//! A sole voter that restarts often would delay expiry indefinitely, so it also counts its
//! downtime. Each process saves its clock readings next to the log ([`ClockMark`]). If the machine
//! has not rebooted, [`Stamper::recover_elapsed`] in the next process computes the time since the
//! last stamp. The ledger clock must advance by that time before any new grant. Otherwise the
//! downtime would be deducted from the new grant's TTL.

use std::sync::Arc;

use crate::base::Clock;
use crate::base::clock::NS_PER_MS;
use crate::base::mutant::mutant;
use crate::ledger::{Ledger, Stamp};
use crate::store::{ClockMark, ClockMarkFile};

/// Generates entry timestamps; see the module documentation.
#[derive(Debug)]
pub struct Stamper {
    clock: Arc<dyn Clock>,
    /// Instance ID of this process.
    boot: u64,
    monotonic_ns: u64,
    raw_ns: u64,
    /// The running sum, in ns.
    sum_ns: u64,
    marks: Option<ClockMarkFile>,
    /// Downtime that no stamp includes yet, in ns.
    owed_ns: u64,
}

impl Stamper {
    /// Creates a stamper whose sum starts at 0. `boot` is this process's instance ID, and `marks`
    /// holds the previous process's clock readings.
    pub fn new(clock: Arc<dyn Clock>, boot: u64, marks: Option<ClockMarkFile>) -> Stamper {
        let (monotonic_ns, raw_ns) = (clock.monotonic_ns(), clock.raw_ns());
        Stamper { clock, boot, monotonic_ns, raw_ns, sum_ns: 0, marks, owed_ns: 0 }
    }

    /// Updates the running sum and returns it, in ms.
    pub fn ticks_ms(&mut self) -> u64 {
        let (monotonic_ns, raw_ns) = (self.clock.monotonic_ns(), self.clock.raw_ns());
        self.sum_ns += smaller((self.monotonic_ns, self.raw_ns), (monotonic_ns, raw_ns));
        (self.monotonic_ns, self.raw_ns) =
            (self.monotonic_ns.max(monotonic_ns), self.raw_ns.max(raw_ns));
        self.sum_ns / NS_PER_MS
    }

    /// Returns a stamp for an entry proposed in `term`.
    pub fn stamp(&mut self, term: u64) -> Stamp {
        Stamp { term, instance: self.boot, ticks_ms: self.ticks_ms() }
    }

    /// Like [`Stamper::stamp`], for a sole voter. Also saves the clock readings, from which the
    /// next process on this machine computes the time since this stamp.
    pub fn stamp_alone(&mut self, term: u64) -> Stamp {
        let stamp = self.stamp(term);
        if let Some(marks) = &self.marks {
            marks.put(&ClockMark {
                run: self.clock.run_id(),
                instance: self.boot,
                sum_ns: self.sum_ns,
                // Carried over to the next process if this one exits before it has logged the time.
                owed_ns: self.owed_ns,
                monotonic_ns: self.monotonic_ns,
                raw_ns: self.raw_ns,
            });
        }
        stamp
    }

    /// Computes the time since the last stamp in the log, if an earlier process on this machine
    /// wrote that stamp. Returns true if there is time for [`Stamper::add_missed_time`] to add.
    ///
    /// The ledger must have applied the whole log, and this node must be the sole voter.
    pub fn recover_elapsed(&mut self, ledger: &Ledger) -> bool {
        // The stamp from which the ledger clock measures its next step.
        let anchor = ledger.anchor();
        // An entry stamped in an older term does not advance the ledger clock. If the last entry is
        // such an entry, the anchor is not the latest stamp, so no time may be added.
        let counted = ledger.applied().term == anchor.term;
        let Some(mark) = self.marks.as_mut().and_then(|marks| marks.of(anchor.instance)) else {
            return false;
        };
        // Monotonic clock readings are not comparable across reboots.
        let same = mark.run != 0 && mark.run == self.clock.run_id();
        if !same || !counted || anchor.instance == self.boot || mutant!("restart-stops-the-clock") {
            return false;
        }
        // The anchor is rounded down to whole milliseconds, so its own mark is never behind it. An
        // older mark means that a later write failed, and the elapsed time is unknown.
        let Some(told_ns) = mark.sum_ns.checked_sub(anchor.ticks_ms * NS_PER_MS) else {
            return false;
        };
        self.ticks_ms();
        let since_ns = smaller((mark.monotonic_ns, mark.raw_ns), (self.monotonic_ns, self.raw_ns));
        self.owed_ns = (told_ns + mark.owed_ns + since_ns).saturating_sub(NS_PER_MS);
        self.owed_ns >= NS_PER_MS
    }

    /// Adds as much downtime to the next stamp as the ledger accepts in one step. Returns false if
    /// none is left, or if nothing in the ledger can expire.
    ///
    /// Call it only after this process's first stamp, which anchors the ledger clock.
    pub fn add_missed_time(&mut self, ledger: &Ledger) -> bool {
        if self.owed_ns < NS_PER_MS || ledger.next_deadline().is_none() {
            // Discard the remaining downtime. Saved marks still include it, so advance the sum by
            // up to 1 ms. They are then older than every later stamp, and `recover_elapsed` ignores
            // them.
            self.sum_ns += std::mem::take(&mut self.owed_ns).min(NS_PER_MS);
            return false;
        }
        // Stay below the maximum step, because real time also passes between two stamps.
        let step_ns = (ledger.params().max_step_ms / 4 * 3)
            .max(1)
            .saturating_mul(NS_PER_MS)
            .min(self.owed_ns);
        self.sum_ns += step_ns;
        self.owed_ns -= step_ns;
        true
    }
}

/// Returns the smaller of the intervals measured by a pair of clocks.
fn smaller(from: (u64, u64), to: (u64, u64)) -> u64 {
    to.0.saturating_sub(from.0).min(to.1.saturating_sub(from.1))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{SessionId, VirtualClock};
    use crate::ledger::{LogEntry, LogId, Op, Params, Request};
    use crate::store::crash_disk::CrashDisk;

    // I-12.
    #[test]
    fn each_step_counts_the_smaller_of_both_clocks() {
        let clock = VirtualClock::new(50);
        let mut stamper = Stamper::new(Arc::new(clock.clone()), 7, None);
        clock.advance(3_000_000);
        assert_eq!(stamper.stamp(2), Stamp { term: 2, instance: 7, ticks_ms: 3 });
        clock.slew(10_000_000, 4_000_000);
        assert_eq!(stamper.ticks_ms(), 7);
        clock.slew(1_000_000, 9_000_000);
        assert_eq!(stamper.ticks_ms(), 8, "a fast step does not compensate for a slow one");
        clock.suspend(60_000_000_000);
        assert_eq!(stamper.ticks_ms(), 8);
    }

    /// A ledger with one session, stamped by successive processes that share a disk.
    struct RestartingLedger {
        disk: CrashDisk,
        clock: VirtualClock,
        ledger: Ledger,
        index: u64,
        boot: u64,
    }

    impl RestartingLedger {
        fn new() -> RestartingLedger {
            let (disk, clock, ledger) = (
                CrashDisk::new(1),
                VirtualClock::new(5_000_000_000),
                Ledger::new(Params::default()),
            );
            let mut lives = RestartingLedger { disk, clock, ledger, index: 0, boot: 100 };
            let mut first = lives.begin();
            lives.apply(
                &mut first,
                Op::OpenSession { nonce: 1, name: "s".into(), ttl_ms: 3_600_000 },
            );
            lives
        }

        fn begin(&mut self) -> Stamper {
            self.boot += 1;
            Stamper::new(Arc::new(self.clock.clone()), self.boot, ClockMarkFile::open(&self.disk))
        }

        fn apply(&mut self, stamper: &mut Stamper, op: Op) {
            self.index += 1;
            let entry = LogEntry {
                stamp: stamper.stamp_alone(1),
                ops: vec![Request { session: SessionId(0), seq: 0, op }],
            };
            self.ledger.apply(
                LogId { term: 1, index: self.index },
                &entry,
                &mut Vec::new(),
                &mut Vec::new(),
            );
        }

        /// Restarts the process and adds its downtime in at most `steps` steps. Returns how far the
        /// ledger clock advanced, in ms.
        fn next(&mut self, steps: usize) -> u64 {
            let before = self.ledger.clock_ms();
            let mut stamper = self.begin();
            stamper.recover_elapsed(&self.ledger);
            self.apply(&mut stamper, Op::Tick);
            for _ in 0..steps {
                if !stamper.add_missed_time(&self.ledger) {
                    break;
                }
                self.apply(&mut stamper, Op::Tick);
            }
            self.ledger.clock_ms() - before
        }
    }

    // I-12, I-38.
    #[test]
    fn the_next_process_on_the_machine_tells_what_has_passed_and_no_more() {
        let mut lives = RestartingLedger::new();
        lives.clock.advance(4_000 * NS_PER_MS);
        assert_eq!(lives.next(9), 3_999, "in several steps, and never ahead");
        lives.clock.slew(900 * NS_PER_MS, 500 * NS_PER_MS);
        assert_eq!(lives.next(9), 499, "the smaller of both clocks");
        lives.clock.suspend(60_000 * NS_PER_MS);
        assert_eq!(lives.next(9), 0, "time in suspend is not counted");
        // A process killed during catch-up leaves the remaining downtime to the next one.
        lives.clock.advance(10_000 * NS_PER_MS);
        assert_eq!(lives.next(2), 3_000);
        assert_eq!(lives.next(9), 6_998);
        // No time is lost if a process is killed before it logs its first stamp.
        lives.clock.advance(1_000 * NS_PER_MS);
        lives.begin().recover_elapsed(&lives.ledger);
        let _ = lives.begin().stamp_alone(1);
        assert_eq!(lives.next(9), 999);
    }

    // I-12.
    #[test]
    fn nothing_has_passed_where_nobody_can_know() {
        let mut lives = RestartingLedger::new();
        lives.clock.advance(4_000 * NS_PER_MS);
        lives.clock.restart();
        assert_eq!(lives.next(9), 0, "the machine rebooted");
        // The last stamp in the log is newer than the mark.
        let mut stamper = lives.begin();
        lives.apply(&mut stamper, Op::Tick);
        let old = lives.disk.content("clock");
        lives.clock.advance(100 * NS_PER_MS);
        lives.apply(&mut stamper, Op::Tick);
        lives.disk.put("clock", &old);
        lives.clock.advance(4_000 * NS_PER_MS);
        assert_eq!(lives.next(9), 0);
        lives.clock.advance(4_000 * NS_PER_MS);
        lives.disk = lives.disk.power_cycle();
        lives.disk.put("clock", b"");
        assert_eq!(lives.next(9), 0);
    }

    // I-12.
    #[test]
    fn what_was_dropped_is_not_told_by_an_old_mark() {
        let mut lives = RestartingLedger::new();
        (lives.ledger, lives.index) = (Ledger::new(Params::default()), 0);
        lives.next(0);
        lives.clock.advance(60_000 * NS_PER_MS);
        let mut second = lives.begin();
        assert!(second.recover_elapsed(&lives.ledger));
        lives.apply(&mut second, Op::Tick);
        let old = lives.disk.content("clock");
        assert!(!second.add_missed_time(&lives.ledger), "nothing can expire");
        lives.apply(&mut second, Op::OpenSession { nonce: 2, name: "t".into(), ttl_ms: 3_600_000 });
        // Simulate a failed write of the later mark.
        lives.disk.put("clock", &old);
        assert_eq!(lives.next(99), 0, "the new session loses none of its TTL");
    }
}
