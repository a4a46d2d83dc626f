//! [`ResponseLatency`]: the members' recent response time, and the waits derived from it.

use std::time::Duration;

use tokio::time::Instant;

use super::dispatch::now;

/// Minimum delay before a request is hedged to another member.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(200);
/// How long a peak lasts before it starts to decay. On slow disks, the many quick reads between two
/// writes would otherwise make every write look overdue.
const PEAK_DURATION: Duration = Duration::from_secs(5);

/// An estimate that rises immediately with a slow response, and decays slowly.
pub(super) struct ResponseLatency {
    request_timeout: Duration,
    /// The estimate, and when a response last came close to it. `None` before the first response.
    peak: Option<(Duration, Instant)>,
}

impl ResponseLatency {
    pub fn new(request_timeout: Duration) -> ResponseLatency {
        ResponseLatency { request_timeout, peak: None }
    }

    pub fn record(&mut self, sample: Duration) {
        let (peak, seen_at) = self.peak.get_or_insert((sample, now()));
        if sample >= *peak * 3 / 4 {
            *peak = sample.max(*peak);
            *seen_at = now();
        } else if seen_at.elapsed() >= PEAK_DURATION {
            *peak = (*peak * 7 + sample) / 8;
        }
    }

    pub fn peak(&self) -> Option<Duration> {
        self.peak.map(|(peak, _)| peak)
    }

    /// Returns how long a request waits for the first member before it is hedged to the next.
    pub fn hedge_delay(&self) -> Duration {
        let Some(peak) = self.peak() else { return self.longest_wait() };
        // Hedging moves all sessions to another member, so a brief stall must not trigger it. The
        // request timeout indicates which stalls the operator expects.
        let shortest = (self.request_timeout / 12).max(HEDGE_DELAY_MIN);
        (peak * 2).max(shortest).min(self.longest_wait())
    }

    /// Returns the longest wait for one member that leaves time to try another.
    pub fn longest_wait(&self) -> Duration {
        let measured = self.peak().unwrap_or_default() * 3 / 2;
        measured.clamp(self.request_timeout / 3, self.request_timeout * 2 / 3).max(HEDGE_DELAY_MIN)
    }
}
