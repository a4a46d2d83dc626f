//! Points in time. Each clock has its own type, so that readings of two clocks cannot be mixed.

use std::ops::{Add, Sub};
use std::time::Duration;

use super::clock::{Clock, Moment};
use super::tagged::{Decode, Encode};

/// A reading of this node's monotonic clock: the time since the clock's origin. The default is the
/// origin, which is always in the past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct LocalTime(pub Duration);

impl LocalTime {
    /// Reads `clock`. NTP cannot speed up the raw clock, so a wait never ends early.
    pub fn now(clock: &dyn Clock) -> LocalTime {
        LocalTime(Duration::from_nanos(clock.raw_ns()))
    }

    /// Returns the time that is `micros` microseconds after the origin.
    pub const fn from_micros(micros: u64) -> LocalTime {
        LocalTime(Duration::from_micros(micros))
    }

    /// Returns the next multiple of `interval`. Timers that are aligned in this way fire together.
    pub fn next_multiple(self, interval: Duration) -> LocalTime {
        let interval = micros(interval).max(1);
        LocalTime::from_micros((self.as_micros() / interval + 1) * interval)
    }

    /// Returns the microseconds since the origin.
    pub fn as_micros(self) -> u64 {
        micros(self.0)
    }
}

impl From<Moment> for LocalTime {
    fn from(moment: Moment) -> LocalTime {
        LocalTime(Duration::from_nanos(moment.raw_ns))
    }
}

/// A reading of the ledger clock, which has a resolution of 1 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct LedgerTime(u64);

impl LedgerTime {
    /// Returns the time that is `millis` milliseconds after the clock's origin.
    pub const fn from_millis(millis: u64) -> LedgerTime {
        LedgerTime(millis)
    }

    /// Returns the milliseconds since the clock's origin.
    pub fn as_millis(self) -> u64 {
        self.0
    }
}

impl Add<Duration> for LocalTime {
    type Output = LocalTime;

    fn add(self, duration: Duration) -> LocalTime {
        LocalTime(self.0.saturating_add(duration))
    }
}

impl Add<Duration> for LedgerTime {
    type Output = LedgerTime;

    fn add(self, duration: Duration) -> LedgerTime {
        LedgerTime(self.0.saturating_add(millis(duration)))
    }
}

/// Saturates at zero, like the subtraction of two `std::time::Instant`s.
impl Sub for LocalTime {
    type Output = Duration;

    fn sub(self, earlier: LocalTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Saturates at zero.
impl Sub for LedgerTime {
    type Output = Duration;

    fn sub(self, earlier: LedgerTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Returns the whole milliseconds of a duration, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the whole microseconds of a duration, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
