//! Metrics of an orchestrator.

use crate::base::histogram::DurationSummary;

/// Inclusive upper bounds of the histogram buckets, in ms.
const BUCKET_BOUNDS_MS: [u64; 15] =
    [1, 2, 5, 10, 20, 50, 100, 250, 500, 1_000, 5_000, 60_000, 600_000, 3_600_000, 86_400_000];

/// Histogram of durations. The last bucket is the overflow bucket.
#[derive(Clone, Debug, Default, serde::Serialize)]
#[serde(transparent)]
pub(super) struct DurationHistogram([u64; 16]);

impl DurationHistogram {
    /// Exports the histogram in seconds. `sum_ms` is the sum of all samples.
    pub(super) fn summary(&self, sum_ms: u64) -> DurationSummary {
        let bounds = BUCKET_BOUNDS_MS.iter().map(|ms| *ms as f64 / 1e3).chain([f64::INFINITY]);
        DurationSummary {
            buckets: bounds.zip(self.0.iter().copied()).collect(),
            sum_s: sum_ms as f64 / 1e3,
        }
    }

    pub(super) fn record(&mut self, ms: u64) {
        let bucket = BUCKET_BOUNDS_MS
            .iter()
            .position(|bound| ms <= *bound)
            .unwrap_or(BUCKET_BOUNDS_MS.len());
        self.0[bucket] += 1;
    }

    /// Returns the upper bound of the bucket that contains quantile `p`, in ms. Returns 0 for an
    /// empty histogram and `u64::MAX` for the overflow bucket.
    pub(super) fn quantile_ms(&self, p: f64) -> u64 {
        let rank = (self.0.iter().sum::<u64>() as f64 * p).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in self.0.iter().enumerate() {
            seen += count;
            if seen >= rank && seen > 0 {
                return BUCKET_BOUNDS_MS.get(bucket).copied().unwrap_or(u64::MAX);
            }
        }
        0
    }
}

/// Cumulative metrics since the orchestrator was opened.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub(super) struct OrchestratorMetrics {
    /// Number of attempts started on this node.
    pub started: u64,
    /// Delay from a run's scheduled time to the start of its attempt.
    pub lags: DurationHistogram,
    /// Sum of `lags`, in ms.
    pub lag_sum_ms: u64,
    /// Latency from proposing a start to receiving the response.
    pub claims: DurationHistogram,
    /// Attempt durations.
    pub durations: DurationHistogram,
    /// Longest gap between two renewals of an attempt, in ms.
    pub renewal_gap_max_ms: u64,
    /// Number of proposals by response type.
    pub proposals: std::collections::BTreeMap<String, u64>,
}

impl OrchestratorMetrics {
    pub(super) fn started(&mut self, lag_ms: u64) {
        self.started += 1;
        self.lags.record(lag_ms);
        self.lag_sum_ms += lag_ms;
    }

    pub(super) fn record_renewal(&mut self, gap_ns: u64) {
        self.renewal_gap_max_ms = self.renewal_gap_max_ms.max(gap_ns / 1_000_000);
    }

    pub(super) fn record_response(&mut self, label: &str) {
        *self.proposals.entry(label.to_owned()).or_default() += 1;
    }
}
