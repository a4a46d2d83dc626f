//! [`LedgerLatency`]: how slowly the ledger has recently answered this node.
//!
//! The ledger cannot tell its own outage from the silence of a server. A replica can: if its own
//! calls have stalled too, it gives the primary, or the winner of an election, more time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::calls::RETRY_DELAY;
use super::command::CallId;
use crate::base::LocalTime;

/// Maximum number of completed calls to remember.
const SAMPLES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct LedgerLatency {
    /// The start of each call in flight.
    pending: BTreeMap<CallId, LocalTime>,
    /// The start of the first call that has failed since the last success, and the end of the last.
    failures: Option<(LocalTime, LocalTime)>,
    /// The end and the length of the calls that no later call has exceeded, oldest first.
    samples: VecDeque<(LocalTime, Duration)>,
    /// Latency of the last session renewal. On an idle node, no other call waits for a commit.
    pub(super) renewal: Duration,
}

impl LedgerLatency {
    pub(super) fn start(&mut self, call: CallId, now: LocalTime) {
        self.pending.insert(call, now);
    }

    /// Completes a call. Failures count towards the retry that succeeds.
    pub(super) fn finish(&mut self, call: CallId, is_answered: bool, now: LocalTime) {
        let Some(mut started_at) = self.pending.remove(&call) else { return };
        if let Some((first, last)) = self.failures.take()
            && started_at - last <= 2 * RETRY_DELAY
        {
            started_at = started_at.min(first);
        }
        if !is_answered {
            self.failures = Some((started_at, now));
        }
        let length = now - started_at;
        self.samples.retain(|(_, earlier)| *earlier > length);
        self.samples.push_back((now, length));
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }

    /// Returns the end and the length of the waits that are in progress, or have ended within
    /// `period`, unless a later one was longer.
    pub(super) fn waits(
        &self,
        period: Duration,
        now: LocalTime,
    ) -> impl Iterator<Item = (LocalTime, Duration)> {
        let pending = self.pending.values().next().map(|started_at| (now, now - *started_at));
        let ended = self.samples.iter().copied().filter(move |(end, _)| now - *end < period);
        ended.chain(pending).chain([(now, self.renewal)])
    }

    /// Returns when the next of the [`LedgerLatency::waits`] will be older than `period`.
    pub(super) fn next_expiry(&self, period: Duration, now: LocalTime) -> Option<LocalTime> {
        self.samples.iter().map(|(end, _)| *end + period).find(|at| *at > now)
    }

    /// Returns the longest of the [`LedgerLatency::waits`].
    pub(super) fn longest(&self, period: Duration, now: LocalTime) -> Duration {
        self.waits(period, now).map(|(_, length)| length).max().unwrap_or_default()
    }
}

/// Returns whether a winner may be unable to keep a lease of `ttl` at this latency.
pub(super) fn is_too_slow(latency: Duration, ttl: Duration) -> bool {
    latency >= ttl / 3
}
