//! [`WriteMeter`]: how long a gate's writes take, at no cost to the writers.
//!
//! The meter divides time into consecutive grace periods. The writes that are in flight at the end
//! of a period have all started within it, so Little's law gives their duration: the number in
//! flight, divided by the rate of admission. A long write only lengthens the period, and does not
//! distort that result.

use std::time::Duration;

/// Minimum interval between two scans of a gate's permit counters.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a gate without writes forgets how long the last ones took.
const MEMORY: Duration = Duration::from_secs(10);
/// The first value of [`planned_drain_timeout`].
const PLANNED_DRAIN_MIN: Duration = Duration::from_millis(500);

/// Returns the *drain limit*: how long a planned drain may keep a gate closed for the writes in
/// flight. It grows with the time that the operation has `waited`, so that long writes which always
/// overlap cannot block it. A single write is always older than that.
pub(crate) fn planned_drain_timeout(waited: Duration, max: Duration) -> Duration {
    (waited / 4).max(PLANNED_DRAIN_MIN).min(max)
}

/// Returns the timeout of the grace period before such a drain. A grace period waits for two phases
/// of permits in turn, so it can take twice as long as the drain would.
pub(crate) fn planned_grace_timeout(drain_timeout: Duration) -> Duration {
    2 * drain_timeout
}

/// How long a gate's writes take, apart from any wait for replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteTimes {
    /// How long the oldest write has been in flight, at least.
    pub(crate) oldest: Duration,
    /// How long an ordinary write takes.
    pub(crate) ordinary: Duration,
}

/// A scan of a gate's permit counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PermitCounts {
    /// Number of grace periods that have ended.
    pub(crate) periods: u64,
    pub(crate) admitted: u64,
    pub(crate) in_flight: u64,
}

#[derive(Debug)]
struct Period {
    started_at: Duration,
    at_start: PermitCounts,
    /// Its age at the last scan that found it unfinished.
    age: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct WriteMeter {
    period: Option<Period>,
    /// The mean write times of the last two periods. The lower one counts, because a single slow
    /// period may have had nothing but one long write.
    estimates: [Duration; 2],
    estimated_at: Duration,
}

impl WriteMeter {
    /// Returns the current times. Calls `scan` unless the last scan is recent.
    pub(crate) fn measure(
        &mut self,
        now: Duration,
        scan: impl FnOnce() -> PermitCounts,
    ) -> WriteTimes {
        if self.period.as_ref().is_none_or(|period| now >= period.started_at + SCAN_INTERVAL) {
            self.record(now, scan());
        }
        let [earlier, later] = self.estimates;
        WriteTimes {
            oldest: self.period.as_ref().map_or(Duration::ZERO, |period| period.age),
            ordinary: earlier.min(later),
        }
    }

    fn record(&mut self, now: Duration, counts: PermitCounts) {
        if let Some(period) = &mut self.period {
            let length = now - period.started_at;
            if counts.periods == period.at_start.periods {
                period.age = length;
                return;
            }
            let admitted = counts.admitted.saturating_sub(period.at_start.admitted);
            let has_finished_writes = period.at_start.in_flight + admitted > counts.in_flight;
            if has_finished_writes {
                let mean = match admitted {
                    0 => period.age,
                    _ => length.mul_f64(counts.in_flight as f64 / admitted as f64),
                };
                self.estimates = [self.estimates[1], mean];
                self.estimated_at = now;
            } else if now - self.estimated_at > MEMORY {
                self.estimates = Default::default();
            }
        }
        self.period = Some(Period { started_at: now, at_start: counts, age: Duration::ZERO });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ordinary write time at each scan of a minute, in ms. A write is (start, length).
    fn ordinary_times(writes: &[(u64, u64)]) -> Vec<u64> {
        let (mut meter, mut periods, mut flipped_at) = (WriteMeter::default(), 0, 0);
        let scan = |now: u64| {
            let admitted = || writes.iter().filter(|(start, _)| *start <= now);
            let in_flight = || admitted().filter(|(start, length)| start + length > now);
            if in_flight().all(|(start, _)| *start > flipped_at) {
                (periods, flipped_at) = (periods + 1, now);
            }
            let counts = PermitCounts {
                periods,
                admitted: admitted().count() as u64,
                in_flight: in_flight().count() as u64,
            };
            meter.measure(Duration::from_millis(now), || counts).ordinary.as_millis() as u64
        };
        (0..60_000).step_by(250).map(scan).collect()
    }

    /// Returns the writes of 40 seconds.
    fn flow(interval: usize, length: u64) -> Vec<(u64, u64)> {
        (10..40_000).step_by(interval).map(|start| (start, length)).collect()
    }

    #[test]
    fn time_of_uniform_writes_is_found_and_later_forgotten() {
        for interval in [10, 500, 4_000, 6_000] {
            let times = ordinary_times(&flow(interval, 4_000));
            assert!(times[60..160].iter().all(|ms| (3_500..4_500).contains(ms)), "{times:?}");
            assert_eq!(times.last(), Some(&0));
        }
    }

    #[test]
    fn long_writes_among_quick_ones_are_not_ordinary() {
        let quick = [vec![], flow(10, 5), flow(3_000, 5)];
        for (quick, long) in quick.into_iter().flat_map(|quick| {
            [(quick.clone(), vec![(5_000, 30_000)]), (quick, vec![(0, 5_000), (30_000, 5_000)])]
        }) {
            let times = ordinary_times(&[quick, long].concat());
            assert!(times.iter().all(|ms| *ms < 250), "{times:?}");
        }
        let times = ordinary_times(&[flow(10, 5), flow(2_000, 4_000)].concat());
        assert!(times[..160].iter().all(|ms| *ms < 250), "{times:?}");
    }
}
