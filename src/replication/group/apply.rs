//! [`ApplyMeter`]: whether a replica could apply the rest of its log within a switchover.
//!
//! Some hosts store a record when they receive it, and apply it later. Their promotion then takes
//! as long as the *backlog*, which is the part of the log that they have not applied.

use std::time::Duration;

use crate::base::LocalTime;
use crate::base::time::millis;
use crate::ledger::replication::{ApplyProgress, LogPosition, PositionHistory};

/// Every record is unapplied for a moment, so a younger backlog says nothing about the host.
const BACKLOG_AGE_MIN: Duration = Duration::from_millis(500);
/// The lag is rounded down to a multiple of this, so that frequent reads cause few reports.
const LAG_STEP_MS: u64 = 100;
/// The rate at which the host applies records is measured over one to two such periods.
const RATE_PERIOD: Duration = Duration::from_secs(5);

/// How far the host had applied its log at some time.
#[derive(Clone, Copy, Debug)]
struct ApplySample {
    at: LocalTime,
    applied: u64,
}

#[derive(Debug)]
pub(crate) struct ApplyMeter {
    /// When the log reached each offset of the backlog.
    received: PositionHistory<LocalTime>,
    end: u64,
    latest: ApplySample,
    /// The sample from which the rate is measured.
    rate_start: ApplySample,
    /// The sample that replaces `rate_start` once it is one period old.
    next_rate_start: ApplySample,
    /// How old the previous backlog was when it was last seen.
    previous_lag: Duration,
}

/// Offsets increase across epochs, and a host does not say in which epoch it has applied a record.
fn at_offset(offset: u64) -> LogPosition {
    LogPosition { epoch: 0, offset }
}

impl ApplyMeter {
    /// Returns the meter after a read at `at`, in which the log ended at the offset `end`.
    pub(crate) fn observe(
        meter: Option<ApplyMeter>,
        end: u64,
        applied: u64,
        at: LocalTime,
    ) -> ApplyMeter {
        // The host may have read the two offsets one after the other.
        let sample = ApplySample { at, applied: applied.min(end) };
        // Time without a backlog would lower the rate, and a truncated log has no history.
        let is_same_backlog = |meter: &ApplyMeter| {
            meter.end <= end && (meter.latest.applied..end).contains(&sample.applied)
        };
        let last_lag = |meter: &ApplyMeter| {
            if meter.latest.applied < meter.end { meter.lag() } else { meter.previous_lag }
        };
        let previous_lag = meter.as_ref().map(last_lag).unwrap_or_default();
        let mut meter = meter.filter(is_same_backlog).unwrap_or_else(|| ApplyMeter {
            received: PositionHistory::default(),
            end,
            latest: sample,
            rate_start: sample,
            next_rate_start: sample,
            previous_lag,
        });
        (meter.end, meter.latest) = (end, sample);
        meter.received.push(at, at_offset(end));
        meter.received.forget_up_to(at_offset(sample.applied));
        if at - meter.next_rate_start.at >= RATE_PERIOD {
            meter.rate_start = std::mem::replace(&mut meter.next_rate_start, sample);
        }
        meter
    }

    fn lag(&self) -> Duration {
        let since = self.received.behind_since(Some(at_offset(self.latest.applied)));
        since.map_or(Duration::ZERO, |since| self.latest.at - since)
    }

    /// Returns what to report in a group whose switchovers have this `timeout`.
    pub(crate) fn progress(&self, timeout: Duration) -> ApplyProgress {
        let (ApplySample { at, applied }, lag) = (self.latest, self.lag());
        // The lag alone would miss a large backlog that has only just arrived.
        let (done, elapsed) = (applied - self.rate_start.applied, at - self.rate_start.at);
        let is_fast_enough = (self.end - applied) as f64 * elapsed.as_secs_f64()
            <= done as f64 * timeout.as_secs_f64();
        // A host that gets a write now and then has no rate, but repeats its last delay.
        let is_repeating = done == 0 && self.previous_lag < timeout;
        let usual = if is_repeating { self.previous_lag } else { Duration::ZERO };
        let is_ready = lag <= timeout && (lag < usual + BACKLOG_AGE_MIN || is_fast_enough);
        let lag = Duration::from_millis(millis(lag) / LAG_STEP_MS * LAG_STEP_MS);
        ApplyProgress { applied, lag, is_ready }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Reads a host every 250 ms until `until_ms`. `host` maps a time to its two offsets.
    fn progress(until_ms: u64, host: impl Fn(u64) -> (u64, u64)) -> Option<ApplyProgress> {
        let read = |meter, ms| {
            let (end, applied) = host(ms);
            Some(ApplyMeter::observe(meter, end, applied, LocalTime::from_micros(1_000 * ms)))
        };
        (0..=until_ms).step_by(250).fold(None, read).map(|meter| meter.progress(TIMEOUT))
    }

    /// A host that receives one record every 10 s.
    fn rare_writes(ms: u64, delay_ms: u64) -> (u64, u64) {
        (ms / 10_000, ms.saturating_sub(delay_ms) / 10_000)
    }

    /// A host that needs 4 s for a burst, and gets one that needs a minute at 10 s.
    fn two_bursts(ms: u64) -> (u64, u64) {
        if ms < 10_000 { (4_000, ms) } else { (64_000, ms - 6_000) }
    }

    #[test]
    fn replica_is_ready_if_it_can_apply_the_rest_in_time() {
        type Host = fn(u64) -> (u64, u64);
        let cases: [(&str, u64, Host, bool); 15] = [
            ("idle", 60_000, |_| (7, 7), true),
            ("always a little behind", 60_000, |ms| (ms + 10, ms), true),
            ("a record that has just arrived", 60_000, |ms| (ms / 60_000, 0), true),
            ("delayed by 2 s", 60_000, |ms| (ms, ms.saturating_sub(2_000)), true),
            ("rare writes, 2 s each", 21_500, |ms| rare_writes(ms, 2_000), true),
            ("rare writes, 8 s each", 21_500, |ms| rare_writes(ms, 8_000), false),
            ("delayed by 8 s", 60_000, |ms| (ms, ms.saturating_sub(8_000)), false),
            ("stuck for 1 s", 61_000, |ms| (ms + 10, ms.min(60_000)), true),
            ("stuck for 6 s", 66_000, |ms| (ms + 10, ms.min(60_000)), false),
            ("stuck since the backlog began", 1_000, |ms| (ms, 0), false),
            ("a burst that needs a minute", 1_000, |ms| (60_000, ms), false),
            ("a long burst after a short one", 12_000, two_bursts, false),
            ("a burst that needs 3 s", 1_000, |ms| (4_000, ms), true),
            ("truncated", 9_000, |ms| (if ms < 9_000 { 100 } else { 50 }, 40), true),
            ("applied after the end was read", 1_000, |ms| (ms, ms + 5), true),
        ];
        for (name, until_ms, host, is_ready) in cases {
            assert_eq!(progress(until_ms, host).map(|p| p.is_ready), Some(is_ready), "{name}");
        }
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_unapplied_record() {
        let lag = |host: fn(u64) -> (u64, u64)| progress(90_000, host).map(|p| p.lag.as_secs());
        assert_eq!(lag(|ms| (ms, ms)), Some(0));
        assert_eq!(lag(|ms| (ms / 30_000, 0)), Some(60));
        let delayed = lag(|ms| (ms, ms.saturating_sub(60_000)));
        assert!(delayed.is_some_and(|lag| (45..=60).contains(&lag)), "{delayed:?}");
    }
}
