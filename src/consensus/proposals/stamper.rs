//! Entry timestamps, which drive the ledger clock.
//!
//! Every member must expire a lease at the same log entry, and never before its TTL has elapsed.
//! Local clocks cannot provide that. So the leader stamps each ledger entry, and the ledger clock
//! advances by the difference between consecutive stamps from the same process and term.
//!
//! A *stamp* is the time that the leader's process has counted since it started. It is a running
//! sum: each update adds the time since the previous update. That interval is measured with both
//! `CLOCK_MONOTONIC`, whose rate NTP adjusts, and `CLOCK_MONOTONIC_RAW`, which NTP does not adjust.
//! The smaller result is added, so the sum never runs faster than either clock. The stamp from
//! which the ledger clock measures its next advance is the *anchor*.
//!
//! Time that cannot be measured, as during a leader change, is not counted. Uncounted time can
//! delay an expiry, but never makes a lease expire early.
//!
//! If its downtime were not counted, a sole voter that restarts often could delay expiry
//! indefinitely. A sole voter therefore also counts its downtime. Each process saves its clock
//! readings in a file next to the log. A saved set of readings is a *mark* ([`ClockMark`]). If the
//! machine has not rebooted, [`Stamper::recover_elapsed`] in the next process computes the time
//! since the last stamp. The ledger clock must advance by that time before any new grant. Otherwise
//! the downtime would be deducted from the new grant's TTL.

use std::sync::Arc;

use crate::base::Clock;
use crate::base::clock::NS_PER_MS;
use crate::ledger::{Ledger, Stamp};
use crate::store::{ClockMark, ClockMarkFile};

/// Generates entry timestamps; see the module documentation.
#[derive(Debug)]
pub struct Stamper {
    clock: Arc<dyn Clock>,
    /// Random ID of this start of the process.
    instance_id: u64,
    monotonic_ns: u64,
    raw_ns: u64,
    /// The running sum, in ns.
    sum_ns: u64,
    marks: Option<ClockMarkFile>,
    /// Downtime that no stamp includes yet, in ns.
    uncounted_ns: u64,
}

impl Stamper {
    /// Creates a stamper whose sum starts at 0. `marks` holds the previous process's clock
    /// readings.
    pub fn new(clock: Arc<dyn Clock>, instance_id: u64, marks: Option<ClockMarkFile>) -> Stamper {
        let (monotonic_ns, raw_ns) = (clock.monotonic_ns(), clock.raw_ns());
        Stamper { clock, instance_id, monotonic_ns, raw_ns, sum_ns: 0, marks, uncounted_ns: 0 }
    }

    /// Updates the running sum and returns it, in ms.
    pub fn ticks_ms(&mut self) -> u64 {
        let (monotonic_ns, raw_ns) = (self.clock.monotonic_ns(), self.clock.raw_ns());
        self.sum_ns += min_interval((self.monotonic_ns, self.raw_ns), (monotonic_ns, raw_ns));
        (self.monotonic_ns, self.raw_ns) =
            (self.monotonic_ns.max(monotonic_ns), self.raw_ns.max(raw_ns));
        self.sum_ns / NS_PER_MS
    }

    /// Returns the clocks that the stamps are taken from.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.clock.clone()
    }

    /// Returns a stamp for an entry proposed in `term`.
    pub fn stamp(&mut self, term: u64) -> Stamp {
        Stamp { term, instance_id: self.instance_id, ticks_ms: self.ticks_ms() }
    }

    /// Like [`Stamper::stamp`], for a sole voter. Also saves the clock readings, from which the
    /// next process on this machine computes the time since this stamp.
    pub fn stamp_as_sole_voter(&mut self, term: u64) -> Stamp {
        let stamp = self.stamp(term);
        if let Some(marks) = &self.marks {
            marks.write(&ClockMark {
                boot_id: self.clock.origin_id(),
                instance_id: self.instance_id,
                sum_ns: self.sum_ns,
                // If this process exits before its stamps include all of the downtime, the next
                // process adds the rest.
                uncounted_ns: self.uncounted_ns,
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
        // The stamp from which the ledger clock measures its next advance.
        let anchor = ledger.anchor();
        // An entry does not advance the ledger clock if it was stamped in an older term than the
        // term in which it was logged. If that applies to the last entry, the anchor is not the
        // latest stamp, so no time may be added.
        let counted = ledger.applied().term == anchor.term;
        let Some(mark) = self.marks.as_mut().and_then(|marks| marks.mark_of(anchor.instance_id))
        else {
            return false;
        };
        // Monotonic clock readings are not comparable across reboots.
        let same_boot = mark.boot_id != 0 && mark.boot_id == self.clock.origin_id();
        if !same_boot || !counted || anchor.instance_id == self.instance_id {
            return false;
        }
        // The anchor is the sum rounded down to whole milliseconds, so the sum in the anchor's mark
        // is at least as large as the anchor. A smaller sum means that writing the anchor's mark
        // failed, and the file still holds an older mark. The elapsed time is then unknown.
        let Some(since_anchor_ns) = mark.sum_ns.checked_sub(anchor.ticks_ms * NS_PER_MS) else {
            return false;
        };
        self.ticks_ms();
        let since_ns =
            min_interval((mark.monotonic_ns, mark.raw_ns), (self.monotonic_ns, self.raw_ns));
        // Subtract 1 ms, so that the rounding of stamps cannot put the ledger clock ahead.
        self.uncounted_ns =
            (since_anchor_ns + mark.uncounted_ns + since_ns).saturating_sub(NS_PER_MS);
        self.uncounted_ns >= NS_PER_MS
    }

    /// Adds as much downtime to the next stamp as the ledger accepts in one entry. Returns false if
    /// no downtime is left, or if nothing in the ledger can expire.
    ///
    /// Call it only after this process's first stamp, which becomes the new anchor.
    pub fn add_missed_time(&mut self, ledger: &Ledger) -> bool {
        if self.uncounted_ns < NS_PER_MS || ledger.next_deadline().is_none() {
            // Discard the remaining downtime. The marks saved so far still include that downtime,
            // and the next process must not count it. So advance the sum by up to 1 ms. Those marks
            // are then older than every later stamp, which makes `recover_elapsed` ignore them.
            self.sum_ns += std::mem::take(&mut self.uncounted_ns).min(NS_PER_MS);
            return false;
        }
        // One entry advances the ledger clock by at most `max_step_ms`. Use only three quarters of
        // that limit, because the real time between two stamps counts toward the limit too.
        let step_ns = (ledger.params().max_step_ms / 4 * 3)
            .max(1)
            .saturating_mul(NS_PER_MS)
            .min(self.uncounted_ns);
        self.sum_ns += step_ns;
        self.uncounted_ns -= step_ns;
        true
    }
}

/// Returns the smaller of the intervals measured by a pair of clocks.
fn min_interval(from: (u64, u64), to: (u64, u64)) -> u64 {
    to.0.saturating_sub(from.0).min(to.1.saturating_sub(from.1))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{SessionId, VirtualClock};
    use crate::ledger::{LogEntry, LogId, Op, Params, Request};
    use crate::store::crash_disk::CrashDisk;

    #[test]
    fn each_step_counts_the_smaller_of_both_clocks() {
        let clock = VirtualClock::new(50);
        let mut stamper = Stamper::new(Arc::new(clock.clone()), 7, None);
        clock.advance(3_000_000);
        assert_eq!(stamper.stamp(2), Stamp { term: 2, instance_id: 7, ticks_ms: 3 });
        clock.slew(10_000_000, 4_000_000);
        assert_eq!(stamper.ticks_ms(), 7);
        clock.slew(1_000_000, 9_000_000);
        assert_eq!(stamper.ticks_ms(), 8, "a fast step does not compensate for a slow one");
        clock.suspend(60_000_000_000);
        assert_eq!(stamper.ticks_ms(), 8);
    }

    /// A ledger with one session. Successive processes, which share a disk, stamp the ledger's
    /// entries.
    struct RestartingLedger {
        disk: CrashDisk,
        clock: VirtualClock,
        ledger: Ledger,
        index: u64,
        instance_id: u64,
    }

    impl RestartingLedger {
        fn new() -> RestartingLedger {
            let (disk, clock, ledger) = (
                CrashDisk::new(1),
                VirtualClock::new(5_000_000_000),
                Ledger::new(Params::default()),
            );
            let mut harness = RestartingLedger { disk, clock, ledger, index: 0, instance_id: 100 };
            let mut first = harness.start_process();
            harness.apply(
                &mut first,
                Op::OpenSession { secret: 1, name: "s".into(), ttl_ms: 3_600_000 },
            );
            harness
        }

        fn start_process(&mut self) -> Stamper {
            self.instance_id += 1;
            Stamper::new(
                Arc::new(self.clock.clone()),
                self.instance_id,
                ClockMarkFile::open(&self.disk),
            )
        }

        fn apply(&mut self, stamper: &mut Stamper, op: Op) {
            self.index += 1;
            let entry = LogEntry {
                unix_ms: 0,
                stamp: stamper.stamp_as_sole_voter(1),
                ops: vec![Request { session: SessionId(0), seq: 0, op }],
            };
            self.ledger.apply(
                LogId { term: 1, index: self.index },
                &entry,
                None,
                &mut Vec::new(),
                &mut Vec::new(),
            );
        }

        /// Restarts the process and adds its downtime in at most `steps` log entries. Returns how
        /// far the ledger clock advanced, in ms.
        fn restart(&mut self, steps: usize) -> u64 {
            let before = self.ledger.clock_ms();
            let mut stamper = self.start_process();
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

    #[test]
    fn restart_adds_the_downtime_and_never_more() {
        let mut harness = RestartingLedger::new();
        harness.clock.advance(4_000 * NS_PER_MS);
        assert_eq!(harness.restart(9), 3_999, "in several steps, and never ahead");
        harness.clock.slew(900 * NS_PER_MS, 500 * NS_PER_MS);
        assert_eq!(harness.restart(9), 499, "the smaller of both clocks");
        harness.clock.suspend(60_000 * NS_PER_MS);
        assert_eq!(harness.restart(9), 0, "time in suspend is not counted");
        // A process killed during catch-up leaves the remaining downtime to the next process.
        harness.clock.advance(10_000 * NS_PER_MS);
        assert_eq!(harness.restart(2), 3_000);
        assert_eq!(harness.restart(9), 6_998);
        // No time is lost if a process is killed before it logs its first stamp.
        harness.clock.advance(1_000 * NS_PER_MS);
        harness.start_process().recover_elapsed(&harness.ledger);
        let _ = harness.start_process().stamp_as_sole_voter(1);
        assert_eq!(harness.restart(9), 999);
    }

    #[test]
    fn unmeasurable_downtime_counts_as_zero() {
        let mut harness = RestartingLedger::new();
        harness.clock.advance(4_000 * NS_PER_MS);
        harness.clock.reboot();
        assert_eq!(harness.restart(9), 0, "the machine rebooted");
        // The last stamp in the log is newer than the mark.
        let mut stamper = harness.start_process();
        harness.apply(&mut stamper, Op::Tick);
        let old = harness.disk.content("clock");
        harness.clock.advance(100 * NS_PER_MS);
        harness.apply(&mut stamper, Op::Tick);
        harness.disk.put("clock", &old);
        harness.clock.advance(4_000 * NS_PER_MS);
        assert_eq!(harness.restart(9), 0);
        harness.clock.advance(4_000 * NS_PER_MS);
        harness.disk = harness.disk.power_cycle();
        harness.disk.put("clock", b"");
        assert_eq!(harness.restart(9), 0);
    }

    #[test]
    fn stale_mark_does_not_restore_discarded_downtime() {
        let mut harness = RestartingLedger::new();
        (harness.ledger, harness.index) = (Ledger::new(Params::default()), 0);
        harness.restart(0);
        harness.clock.advance(60_000 * NS_PER_MS);
        let mut second = harness.start_process();
        assert!(second.recover_elapsed(&harness.ledger));
        harness.apply(&mut second, Op::Tick);
        let old = harness.disk.content("clock");
        assert!(!second.add_missed_time(&harness.ledger), "nothing can expire");
        harness
            .apply(&mut second, Op::OpenSession { secret: 2, name: "t".into(), ttl_ms: 3_600_000 });
        // Simulate a failed write of the later mark.
        harness.disk.put("clock", &old);
        assert_eq!(harness.restart(99), 0, "the new session loses none of its TTL");
    }
}
