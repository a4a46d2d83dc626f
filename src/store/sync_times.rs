//! Latency statistics for log syncs.

use std::sync::Mutex;

use crate::base::histogram::{DurationSummary, TimeHistogram};
use crate::base::sync::lock;
use crate::base::{Clock, SystemClock};

const MINUTE_NS: u64 = 60_000_000_000;
/// Number of slowest syncs that are always discarded as outliers. Even a healthy disk has a few
/// slow syncs, especially at node startup.
const MIN_OUTLIERS: u64 = 4;

/// Sync latency histogram for one log, since it was opened.
#[derive(Debug, Default)]
pub struct SyncTimes {
    all: TimeHistogram,
    recent: Mutex<RecentSyncs>,
}

/// Two snapshots of the histogram: from the start of the current one-minute window, and from the
/// start of the previous window.
#[derive(Debug, Default)]
struct RecentSyncs {
    window_start_ns: u64,
    current: DurationSummary,
    previous: DurationSummary,
}

impl SyncTimes {
    /// Runs `sync` and records its latency.
    pub(super) fn time<R>(&self, sync: impl FnOnce() -> R) -> R {
        let start_ns = SystemClock.monotonic_ns();
        let result = sync();
        let end_ns = SystemClock.monotonic_ns();
        self.rotate(end_ns);
        self.all.record(end_ns.saturating_sub(start_ns) / 1_000);
        result
    }

    /// Starts a new one-minute window if the current window has elapsed.
    fn rotate(&self, now_ns: u64) {
        let mut recent = lock(&self.recent);
        let minutes = now_ns.saturating_sub(recent.window_start_ns) / MINUTE_NS;
        if minutes > 0 {
            let now = self.all.summary();
            let former = std::mem::replace(&mut recent.current, now.clone());
            recent.previous = if minutes == 1 { former } else { now };
            recent.window_start_ns += minutes * MINUTE_NS;
        }
    }

    /// Returns the sync latencies of the last one to two minutes.
    fn recent(&self, now_ns: u64) -> DurationSummary {
        self.rotate(now_ns);
        self.all.summary().since(&lock(&self.recent).previous)
    }

    /// Returns the latencies of all syncs since the log was opened.
    pub fn summary(&self) -> DurationSummary {
        self.all.summary()
    }

    /// Returns the p99 sync latency over the last one to two minutes, in microseconds, rounded up
    /// to a histogram bucket. The 4 slowest syncs are always excluded. Returns `None` if there were
    /// at most 4 syncs.
    pub fn recent_p99_us(&self) -> Option<u64> {
        let recent = self.recent(SystemClock.monotonic_ns());
        let all = recent.count();
        let counted = all - MIN_OUTLIERS.max(all / 100).min(all);
        let longest_s = recent.nth_s(counted).filter(|_| counted > 0)?;
        Some((longest_s * 1e6) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outliers_do_not_raise_the_p99() {
        let times = SyncTimes::default();
        times.rotate(SystemClock.monotonic_ns());
        let add = |count, us| {
            (0..count).for_each(|_| times.all.record(us));
            times.recent_p99_us()
        };
        assert_eq!(add(4, 400_000), None);
        assert_eq!(add(10, 400), Some(500));
        assert_eq!(add(1, 400_000), Some(500_000), "5 of 15 syncs are too many to ignore");
        assert_eq!(add(485, 400), Some(500), "1% of 500 syncs are slow");
        assert_eq!(add(10, 400_000), Some(500_000));
    }

    #[test]
    fn old_syncs_leave_the_recent_window() {
        let times = SyncTimes::default();
        let now_ns = SystemClock.monotonic_ns();
        times.rotate(now_ns);
        times.all.record(400);
        let recent = |later_ns| times.recent(now_ns + later_ns);
        assert_eq!(recent(0).quantile_s(0.99), Some(0.0005));
        assert_eq!(recent(MINUTE_NS).quantile_s(0.99), Some(0.0005));
        assert_eq!(recent(3 * MINUTE_NS).quantile_s(0.99), None);
        assert_eq!(times.summary().quantile_s(0.99), Some(0.0005));
    }
}
