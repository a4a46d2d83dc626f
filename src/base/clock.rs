//! Injectable clocks, so that tests and simulations control time. Outside this module, only the
//! gate's write path and the network and cluster timeouts read the system clocks directly.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use super::platform;

/// Nanoseconds per millisecond.
pub const NS_PER_MS: u64 = 1_000_000;

/// A set of clocks, all in nanoseconds.
///
/// Safe to read from any thread. Every clock except `realtime_ns` is monotonic.
pub trait Clock: Send + Sync + fmt::Debug {
    /// CLOCK_BOOTTIME: includes time spent suspended.
    fn boottime_ns(&self) -> u64;
    /// CLOCK_MONOTONIC_RAW: not slewed by NTP.
    fn raw_ns(&self) -> u64;
    /// CLOCK_MONOTONIC: excludes time spent suspended.
    fn monotonic_ns(&self) -> u64;
    /// CLOCK_REALTIME, since the Unix epoch. For display and calendars only, never for safety.
    fn realtime_ns(&self) -> u64;
    /// Identifies the clocks' origin, which changes on reboot. Readings from two processes are
    /// comparable only if their IDs match. 0 means unknown.
    fn origin_id(&self) -> u64 {
        0
    }
    /// Returns whether these are the system clocks, which the gate's write path may read directly.
    fn is_system(&self) -> bool {
        false
    }
}

/// A reading of the two clocks that a holder uses to measure its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// CLOCK_BOOTTIME, in ns.
    pub boottime_ns: u64,
    /// CLOCK_MONOTONIC_RAW, in ns.
    pub raw_ns: u64,
}

impl Moment {
    /// Reads the current time from `clock`.
    #[inline]
    pub fn now(clock: &dyn Clock) -> Moment {
        Moment { boottime_ns: clock.boottime_ns(), raw_ns: clock.raw_ns() }
    }

    /// Returns the nanoseconds from `self` to `later`. If the two clocks measure different
    /// intervals, returns the *larger* one, because a holder must never underestimate elapsed time.
    /// A clock that moved backwards counts as zero.
    #[inline]
    pub fn elapsed_ns(self, later: Moment) -> u64 {
        let boottime = later.boottime_ns.saturating_sub(self.boottime_ns);
        let raw = later.raw_ns.saturating_sub(self.raw_ns);
        boottime.max(raw)
    }
}

/// Returns how long a holder may rely on a lease, in the same unit as `ttl`. The holder measures
/// this duration from the time it sent the request. The lease then expires for the holder before it
/// expires in the ledger, even if each side's clock drifts by up to 1%.
#[inline]
pub fn holder_ttl(ttl: u64) -> u64 {
    // Computes ttl * (1 - e) / (1 + e) for the clock drift e = 1/100, which is ttl * 99 / 101. The
    // quotient and the remainder are scaled separately to avoid overflow.
    ttl / 101 * 99 + ttl % 101 * 99 / 101
}

/// The operating system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// Converts to nanoseconds. Negative seconds (before 1970) are clamped to 0.
#[inline]
fn nanoseconds(t: &libc::timespec) -> u64 {
    u64::try_from(t.tv_sec).unwrap_or(0).wrapping_mul(1_000_000_000).wrapping_add(t.tv_nsec as u64)
}

#[allow(unsafe_code)]
#[inline]
#[expect(clippy::disallowed_methods, reason = "implements the system clock")]
fn read(id: libc::clockid_t) -> u64 {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `t` is writable, and every supported kernel has the clock IDs used here.
    unsafe { libc::clock_gettime(id, &mut t) };
    nanoseconds(&t)
}

/// FNV-1a hash, reduced to the range `1..2^63`.
fn digest(bytes: &[u8]) -> u64 {
    let hash = bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3));
    (hash >> 1).max(1)
}

impl Clock for SystemClock {
    #[inline]
    fn boottime_ns(&self) -> u64 {
        read(platform::BOOTTIME)
    }
    #[inline]
    fn raw_ns(&self) -> u64 {
        read(platform::RAW)
    }
    #[inline]
    fn monotonic_ns(&self) -> u64 {
        read(libc::CLOCK_MONOTONIC)
    }
    #[inline]
    fn realtime_ns(&self) -> u64 {
        read(libc::CLOCK_REALTIME)
    }
    fn origin_id(&self) -> u64 {
        static ORIGIN_ID: OnceLock<u64> = OnceLock::new();
        *ORIGIN_ID.get_or_init(|| platform::clock_origin().map_or(0, |origin| digest(&origin)))
    }
    fn is_system(&self) -> bool {
        true
    }
}

/// A manually advanced clock for tests and simulations. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub struct VirtualClock(Arc<VirtualClockState>);

#[derive(Debug, Default)]
struct VirtualClockState {
    boottime: AtomicU64,
    raw: AtomicU64,
    monotonic: AtomicU64,
    realtime: AtomicU64,
    origin_id: AtomicU64,
}

impl VirtualClock {
    /// Starts all clocks at `ns`. Each call simulates a separate machine; clones belong to the same
    /// machine.
    pub fn new(ns: u64) -> VirtualClock {
        let clock = VirtualClock::default();
        clock.advance(ns);
        clock.reboot();
        clock
    }

    /// Simulates a reboot by changing the clocks' origin ID, so earlier and later readings are not
    /// comparable.
    pub fn reboot(&self) {
        static NEXT_ORIGIN_ID: AtomicU64 = AtomicU64::new(1);
        self.0.origin_id.store(NEXT_ORIGIN_ID.fetch_add(1, SeqCst), SeqCst);
    }

    /// Advances every clock by `ns`.
    pub fn advance(&self, ns: u64) {
        self.0.boottime.fetch_add(ns, SeqCst);
        self.0.raw.fetch_add(ns, SeqCst);
        self.0.monotonic.fetch_add(ns, SeqCst);
        self.0.realtime.fetch_add(ns, SeqCst);
    }

    /// Simulates a suspend of `ns`: only CLOCK_BOOTTIME and the wall clock advance.
    pub fn suspend(&self, ns: u64) {
        self.0.boottime.fetch_add(ns, SeqCst);
        self.0.realtime.fetch_add(ns, SeqCst);
    }

    /// Simulates NTP slewing: CLOCK_MONOTONIC_RAW advances by `ns`, and the other clocks by
    /// `slewed_ns`.
    #[cfg(test)]
    pub fn slew(&self, ns: u64, slewed_ns: u64) {
        self.0.raw.fetch_add(ns, SeqCst);
        self.0.boottime.fetch_add(slewed_ns, SeqCst);
        self.0.monotonic.fetch_add(slewed_ns, SeqCst);
        self.0.realtime.fetch_add(slewed_ns, SeqCst);
    }

    /// Sets the wall clock.
    pub fn set_realtime(&self, ns: u64) {
        self.0.realtime.store(ns, SeqCst);
    }
}

impl Clock for VirtualClock {
    fn boottime_ns(&self) -> u64 {
        self.0.boottime.load(SeqCst)
    }
    fn raw_ns(&self) -> u64 {
        self.0.raw.load(SeqCst)
    }
    fn monotonic_ns(&self) -> u64 {
        self.0.monotonic.load(SeqCst)
    }
    fn realtime_ns(&self) -> u64 {
        self.0.realtime.load(SeqCst)
    }
    fn origin_id(&self) -> u64 {
        self.0.origin_id.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspend_advances_only_boottime() {
        let c = VirtualClock::new(5);
        c.suspend(10);
        assert_eq!((c.boottime_ns(), c.raw_ns(), c.monotonic_ns()), (15, 5, 5));
    }

    #[test]
    fn elapsed_time_uses_the_faster_clock() {
        let c = VirtualClock::new(100);
        let start = Moment::now(&c);
        c.suspend(1_000);
        assert_eq!(start.elapsed_ns(Moment::now(&c)), 1_000);
        c.slew(3_000, 500);
        assert_eq!(start.elapsed_ns(Moment::now(&c)), 3_000);
        assert_eq!((holder_ttl(0), holder_ttl(101), holder_ttl(10_000)), (0, 99, 9_801));
    }

    #[test]
    fn negative_wall_clock_is_clamped() {
        assert_eq!(nanoseconds(&libc::timespec { tv_sec: -86_400, tv_nsec: 5 }), 5);
        assert_eq!(nanoseconds(&libc::timespec { tv_sec: 3, tv_nsec: 5 }), 3_000_000_005);
    }

    #[test]
    fn system_clocks_advance() {
        let c = SystemClock;
        let (b, r, m) = (c.boottime_ns(), c.raw_ns(), c.monotonic_ns());
        while c.raw_ns() == r {}
        assert!(
            c.boottime_ns() >= b
                && c.monotonic_ns() >= m
                && c.realtime_ns() > 1_600_000_000_000_000_000
        );
    }
}
