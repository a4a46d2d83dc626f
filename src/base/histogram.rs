//! Thread-safe latency histogram.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Inclusive bucket upper bounds. One extra bucket holds longer durations.
const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000, 60_000_000,
];

/// A histogram of durations with fixed buckets.
#[derive(Debug, Default)]
pub struct TimeHistogram {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl TimeHistogram {
    /// Records a duration in microseconds.
    pub fn record(&self, us: u64) {
        let bucket = BOUNDS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns a snapshot.
    pub fn summary(&self) -> DurationSummary {
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        let counts = self.buckets.iter().map(|count| count.load(Relaxed));
        DurationSummary {
            buckets: bounds.zip(counts).collect(),
            sum_s: self.sum_us.load(Relaxed) as f64 / 1e6,
        }
    }
}

/// A histogram snapshot, in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DurationSummary {
    /// Upper bound and non-cumulative count of each bucket. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
    /// Sum of all durations.
    pub sum_s: f64,
}

impl DurationSummary {
    /// Returns the samples recorded since `earlier`, a previous snapshot of the same histogram.
    pub fn since(&self, earlier: &DurationSummary) -> DurationSummary {
        let before = |bucket: usize| earlier.buckets.get(bucket).map_or(0, |(_, count)| *count);
        let added = self.buckets.iter().enumerate();
        DurationSummary {
            buckets: added.map(|(bucket, (bound, n))| (*bound, n - before(bucket))).collect(),
            sum_s: self.sum_s - earlier.sum_s,
        }
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }

    /// Returns the upper bound of the bucket containing quantile `p`. The last bucket is unbounded,
    /// so its lower bound is returned instead. Returns `None` if there are no samples.
    #[cfg(test)]
    pub fn quantile_s(&self, p: f64) -> Option<f64> {
        self.nth_s((self.count() as f64 * p).ceil() as u64)
    }

    /// Returns the upper bound of the bucket containing the `nth` smallest sample. The last bucket
    /// is unbounded, so its lower bound is returned instead. Returns `None` if there are too few
    /// samples.
    pub fn nth_s(&self, nth: u64) -> Option<f64> {
        let (mut cumulative, mut lower_bound) = (0, 0.0);
        for (bound, count) in &self.buckets {
            cumulative += count;
            if cumulative >= nth && cumulative > 0 {
                return Some(if bound.is_finite() { *bound } else { lower_bound });
            }
            lower_bound = *bound;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_bucket_bounds() {
        let times = TimeHistogram::default();
        assert_eq!(times.summary().quantile_s(0.99), None);
        (0..99).for_each(|_| times.record(900));
        times.record(100_000_000);
        let first = times.summary();
        assert_eq!((first.quantile_s(0.99), first.quantile_s(1.0)), (Some(0.001), Some(60.0)));
        times.record(100);
        let added = times.summary().since(&first);
        assert_eq!(added.quantile_s(0.99), Some(0.0001));
        assert_eq!(added.buckets.iter().map(|(_, count)| count).sum::<u64>(), 1);
    }
}
