//! [`Rejections`]: counts rejected peers and credentials, and bounds the rate of their log lines.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::sync::lock;
use super::thread;

/// Minimum interval between log lines for the same reason. Anyone can cause a rejection, and must
/// not be able to flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// For each reason, the number of rejections and when one was last logged.
#[derive(Debug)]
pub(crate) struct Rejections<R>(Mutex<BTreeMap<R, (u64, Instant)>>);

impl<R> Default for Rejections<R> {
    fn default() -> Rejections<R> {
        Rejections(Mutex::default())
    }
}

impl<R: Copy + Ord> Rejections<R> {
    /// Counts a rejection. If the caller should log it, returns the reason's count so far.
    pub fn record(&self, reason: R) -> Option<u64> {
        self.record_at(reason, thread::now())
    }

    fn record_at(&self, reason: R, now: Instant) -> Option<u64> {
        let mut reasons = lock(&self.0);
        let (count, logged_at) = reasons.entry(reason).or_insert((0, now));
        *count += 1;
        if *count > 1 && now.duration_since(*logged_at) < LOG_INTERVAL {
            return None;
        }
        *logged_at = now;
        Some(*count)
    }

    /// Returns the number of rejections for each reason that has occurred.
    pub fn counts(&self) -> Vec<(R, u64)> {
        lock(&self.0).iter().map(|(reason, (count, _))| (*reason, *count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rejection_is_counted_and_each_reason_is_logged_once_per_interval() {
        let (rejections, start) = (Rejections::default(), thread::now());
        let logged = [("a", 0), ("a", 9), ("b", 9), ("a", 10), ("a", 19), ("a", 20)]
            .map(|(reason, s)| rejections.record_at(reason, start + Duration::from_secs(s)));
        assert_eq!(logged, [Some(1), None, Some(1), Some(3), None, Some(5)]);
        assert_eq!(rejections.counts(), [("a", 5), ("b", 1)]);
    }
}
