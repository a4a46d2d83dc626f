//! Computes how long a throttled handler must sleep.

use crate::base::clock::NS_PER_MS;
use crate::ledger::schedules::Throttle;

const NS_PER_S: u128 = 1_000_000_000;
/// How often a throttled handler rereads the schedule's throttle while sleeping, in ns.
const THROTTLE_POLL_NS: u64 = 1_000 * NS_PER_MS;

/// The work that one try has done. All times are in ns, and instants are on BOOTTIME.
pub(super) struct Pace {
    /// When the try started, or last finished sleeping.
    resumed_ns: u64,
    bytes: ThrottleBucket,
}

impl Pace {
    pub(super) fn new(now_ns: u64) -> Pace {
        Pace { resumed_ns: now_ns, bytes: ThrottleBucket { debt: 0, drained_ns: now_ns } }
    }

    /// Records a unit of work that has just ended, and returns how long it took.
    pub(super) fn end_work(&mut self, bytes: u64, throttle: Throttle, now_ns: u64) -> u64 {
        self.bytes.add(bytes, throttle.bytes_per_s, now_ns);
        now_ns.saturating_sub(self.resumed_ns)
    }

    /// Returns the next sleep after work that took `worked_ns`, or 0 if `slept_ns` was enough.
    pub(super) fn next_sleep_ns(
        &mut self,
        (worked_ns, slept_ns): (u64, u64),
        throttle: Throttle,
        now_ns: u64,
    ) -> u64 {
        let intensity = u64::from(throttle.intensity.clamp(1, 1000));
        let idle_ns = worked_ns.saturating_mul(1000 - intensity) / intensity;
        let delay_ns = self.bytes.delay_ns(throttle.bytes_per_s, now_ns);
        let sleep_ns = idle_ns.saturating_sub(slept_ns).max(delay_ns).min(THROTTLE_POLL_NS);
        self.bytes.drain(throttle.bytes_per_s, now_ns.saturating_add(sleep_ns));
        self.resumed_ns = now_ns;
        sleep_ns
    }
}

/// Leaky bucket for the byte rate limit, with a burst allowance of one second.
struct ThrottleBucket {
    /// Bytes that were added and have not drained yet, scaled by 10^9 so that frequent updates lose
    /// nothing to rounding.
    debt: u128,
    /// Time up to which the bucket has been drained, in BOOTTIME ns.
    drained_ns: u64,
}

impl ThrottleBucket {
    /// Adds bytes to the debt. `rate` is in bytes per second. Drains the bucket up to `now_ns`
    /// first; otherwise the next drain would count the idle time before this call as time spent on
    /// the new bytes.
    fn add(&mut self, bytes: u64, rate: u64, now_ns: u64) {
        self.drain(rate, now_ns);
        self.debt = self.debt.saturating_add(u128::from(bytes) * NS_PER_S);
    }

    /// Returns how long to sleep until the debt is at most one second's worth of bytes, in ns.
    fn delay_ns(&mut self, rate: u64, now_ns: u64) -> u64 {
        self.drain(rate, now_ns);
        if rate == 0 {
            return 0;
        }
        let rate = u128::from(rate);
        u64::try_from(self.debt.saturating_sub(rate * NS_PER_S).div_ceil(rate)).unwrap_or(u64::MAX)
    }

    /// Drains the bucket up to `until_ns`.
    fn drain(&mut self, rate: u64, until_ns: u64) {
        let drained = u128::from(until_ns.saturating_sub(self.drained_ns)) * u128::from(rate);
        // A rate of 0 means unlimited.
        self.debt = if rate == 0 { 0 } else { self.debt.saturating_sub(drained) };
        self.drained_ns = self.drained_ns.max(until_ns);
    }
}
