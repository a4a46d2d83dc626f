//! Calibration of the CPU's time stamp counter (TSC) against CLOCK_BOOTTIME.
//!
//! A gate can check its deadlines against the TSC, which is cheaper to read than a kernel clock.
//! The publisher ([`super::Publisher`]), which writes those deadlines, needs the TSC's rate to
//! convert nanoseconds to TSC values. In this file, a *tick* is one TSC increment, and BOOTTIME is
//! CLOCK_BOOTTIME.
//!
//! The TSC rate is measured over a baseline period. The rate is used only after a later sample has
//! confirmed it. Every subsequent sample is checked against CLOCK_BOOTTIME. One mismatch
//! permanently disables the TSC for that gate.

use crate::base::{Clock, Moment};

/// TSC values read immediately before and after a BOOTTIME reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TscPair {
    /// TSC before BOOTTIME was read.
    pub before: u64,
    /// TSC after BOOTTIME was read.
    pub after: u64,
}

/// The publisher's time sample: the two clocks that measure a lease, plus the TSC if it is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Readings of CLOCK_BOOTTIME and CLOCK_MONOTONIC_RAW. CLOCK_BOOTTIME also counts time spent
    /// suspended. CLOCK_MONOTONIC_RAW is not adjusted by NTP.
    pub moment: Moment,
    /// TSC values that bracket the BOOTTIME reading.
    pub tsc: Option<TscPair>,
}

impl ClockReading {
    /// Reads `clock`, and the machine's TSC too if `tsc` is true.
    pub fn now(clock: &dyn Clock, tsc: bool) -> ClockReading {
        if !tsc {
            return ClockReading { moment: Moment::now(clock), tsc: None };
        }
        let mut best: Option<ClockReading> = None;
        // Preemption between the reads makes a sample imprecise. Retry, and keep the sample whose
        // two TSC values are closest together.
        for _ in 0..4 {
            let before = ticks();
            let boottime_ns = clock.boottime_ns();
            let after = ticks();
            let moment = Moment { boottime_ns, raw_ns: clock.raw_ns() };
            let next = ClockReading { moment, tsc: Some(TscPair { before, after }) };
            let width = after.wrapping_sub(before);
            if best.and_then(|b| b.tsc).is_none_or(|b| width < b.after.wrapping_sub(b.before)) {
                best = Some(next);
            }
            if width < 2_000 {
                break;
            }
        }
        best.unwrap_or_default()
    }
}

impl From<Moment> for ClockReading {
    fn from(moment: Moment) -> ClockReading {
        ClockReading { moment, tsc: None }
    }
}

/// Reads the TSC. Returns 0 on architectures other than x86-64.
#[allow(unsafe_code)]
#[inline(always)]
pub(super) fn ticks() -> u64 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction.
    unsafe {
        core::arch::x86_64::_rdtsc()
    }
    #[cfg(not(target_arch = "x86_64"))]
    0
}

/// Returns whether the CPU reports an invariant TSC (`constant_tsc` and `nonstop_tsc`). The gate
/// also requires the kernel to use the TSC: see [`super::GateSetup::kernel_uses_tsc`].
// `__cpuid` is unsafe in the minimum supported Rust version, and safe in later ones.
#[allow(unsafe_code, unused_unsafe)]
pub fn tsc_is_invariant() -> bool {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction.
    unsafe {
        const LEAF: u32 = 0x8000_0007;
        core::arch::x86_64::__cpuid(0x8000_0000).eax >= LEAF
            && core::arch::x86_64::__cpuid(LEAF).edx & (1 << 8) != 0
    }
    #[cfg(not(target_arch = "x86_64"))]
    false
}

/// Minimum period for measuring the rate.
const BASELINE_NS: u64 = 50_000_000;
/// Minimum additional period that must match the measured rate before the rate is used.
const CONFIRM_NS: u64 = 5_000_000;
/// Maximum width (`after - before`) of a [`TscPair`], in ticks. A wider sample was interrupted and
/// is ignored.
const WIDTH_MAX: u64 = 20_000;
/// Plausible TSC rates, 0.1 to 16 GHz, in ticks per 2^32 ns.
const RATES: std::ops::Range<u64> = (1 << 32) / 10..16 << 32;
/// Safety margin subtracted from TSC deadlines. A writer's TSC read is not serialized, so the CPU
/// may execute it early. The TSCs of different CPUs may also differ slightly.
pub(super) const GUARD_NS: u64 = 20_000;

/// The measured TSC rate, valid while the TSC agrees with CLOCK_BOOTTIME.
#[derive(Debug, Default)]
pub(super) struct TscCalibration {
    base: Option<(u64, u64)>,
    /// The `(TSC, BOOTTIME)` sample that the next sample is compared with. It is replaced at most
    /// once per [`CONFIRM_NS`]. Every comparison has a fixed tolerance, so comparing samples that
    /// are closer together could hide a slow drift.
    last: Option<(u64, u64)>,
    /// Ticks per 2^32 ns, or 0 if not yet measured.
    rate: u64,
    /// Set once a later sample has matched the rate.
    confirmed: bool,
    /// Set once the TSC is found unreliable. Never cleared.
    failed: bool,
}

impl TscCalibration {
    pub(super) fn failed(&self) -> bool {
        self.failed
    }

    /// Disables the TSC without measuring it.
    pub(super) fn disable(&mut self) {
        self.failed = true;
    }

    /// Checks a sample against earlier ones. Returns the sample's TSC value if the TSC is reliable
    /// enough to base deadlines on.
    pub(super) fn observe(&mut self, now: &ClockReading) -> Option<u64> {
        let pair = now.tsc.filter(|_| !self.failed)?;
        let boottime = now.moment.boottime_ns;
        let width = pair.after.wrapping_sub(pair.before);
        if width > WIDTH_MAX {
            return None;
        }
        let reading = (pair.before, boottime);
        let (base_ticks, base_ns) = *self.base.get_or_insert(reading);
        let (last_ticks, last_ns) = *self.last.get_or_insert(reading);
        let (ticks, ns) = (pair.before.wrapping_sub(last_ticks), boottime.saturating_sub(last_ns));
        if self.rate != 0 {
            // Allow about 0.1%, which covers the 500 ppm by which NTP may speed up or slow down
            // BOOTTIME.
            let tolerance = ns / 1_024 + GUARD_NS + self.ns(width);
            if self.ns(ticks).abs_diff(ns) > tolerance {
                self.failed = true;
                return None;
            }
            if ns >= CONFIRM_NS {
                self.confirmed = true;
                self.last = Some(reading);
            }
        }
        let total_ns = boottime.saturating_sub(base_ns);
        if total_ns >= BASELINE_NS {
            if self.rate == 0 {
                // Confirm the rate with samples that were not used to compute it.
                self.last = Some(reading);
            }
            let total_ticks = pair.before.wrapping_sub(base_ticks);
            let rate = (u128::from(total_ticks) << 32) / u128::from(total_ns);
            match u64::try_from(rate) {
                Ok(rate) if RATES.contains(&rate) => self.rate = rate,
                _ => self.failed = true,
            }
        }
        (self.confirmed && !self.failed).then_some(pair.before)
    }

    /// Converts ticks to nanoseconds.
    fn ns(&self, ticks: u64) -> u64 {
        if self.rate == 0 {
            return 0;
        }
        u64::try_from((u128::from(ticks) << 32) / u128::from(self.rate)).unwrap_or(u64::MAX)
    }

    /// Returns a lower bound on the ticks that elapse in `ns`, allowing for calibration error.
    pub(super) fn ticks_within(&self, ns: u64) -> u64 {
        let safe = (ns - ns / 512).saturating_sub(GUARD_NS);
        self.ticks(safe)
    }

    /// Converts nanoseconds to ticks.
    pub(super) fn ticks(&self, ns: u64) -> u64 {
        u64::try_from((u128::from(ns) * u128::from(self.rate)) >> 32).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn at(ns: u64, ticks: u64) -> ClockReading {
        ClockReading {
            moment: Moment { boottime_ns: ns, raw_ns: ns },
            tsc: Some(TscPair { before: ticks, after: ticks + 60 }),
        }
    }

    fn calibrated() -> TscCalibration {
        let mut c = TscCalibration::default();
        assert_eq!(c.observe(&at(1_000, 0)), None);
        assert_eq!(c.observe(&at(20_001_000, 52_000_000)), None, "the baseline is too short");
        assert_eq!(c.observe(&at(90_001_000, 234_000_000)), None, "the rate is not confirmed yet");
        assert_eq!(c.observe(&at(100_001_000, 260_000_000)), Some(260_000_000));
        c
    }

    #[test]
    fn measures_rate_with_a_safety_margin() {
        let c = calibrated();
        assert_eq!(c.ticks(1_000_000_000).div_ceil(1_000_000), 2_600);
        let safe = c.ticks_within(1_000_000_000);
        assert!(safe < 2_595_000_000 && safe > 2_590_000_000, "{safe}");
        assert_eq!(c.ticks_within(GUARD_NS), 0);
    }

    #[test]
    fn tsc_stall_or_jump_disables_it_permanently() {
        for (ns, ticks) in
            [(1_100_001_000, 262_000_000), (110_001_000, 1_000), (200_001_000, 1_260_000_000)]
        {
            let mut c = calibrated();
            assert_eq!(c.observe(&at(ns, ticks)), None);
            assert!(c.failed());
            assert_eq!(c.observe(&at(ns + 1_000_000, ticks + 2_600_000)), None);
        }
    }

    #[test]
    fn slew_of_500_ppm_is_tolerated() {
        let mut c = calibrated();
        assert!(c.observe(&at(1_100_501_000, 260_000_000 + 2_600_000_000)).is_some());
    }

    #[test]
    fn interrupted_sample_is_ignored() {
        let mut c = calibrated();
        let mut late = at(101_001_000, 262_600_000);
        late.tsc.as_mut().unwrap().after += 2_600_000;
        assert_eq!(c.observe(&late), None);
        assert!(!c.failed());
    }

    #[test]
    fn jump_during_calibration_disables_the_tsc() {
        let mut c = TscCalibration::default();
        c.observe(&at(1_000, 0));
        assert_eq!(c.observe(&at(60_001_000, 900_000_000)), None);
        assert_eq!(c.observe(&at(70_001_000, 926_000_000)), None);
        assert!(c.failed());
    }

    #[test]
    fn the_system_clock_and_the_tsc_agree() {
        if !tsc_is_invariant() {
            return;
        }
        let clock = crate::base::SystemClock;
        let mut c = TscCalibration::default();
        let start = clock.boottime_ns();
        let elapsed_ns = || clock.boottime_ns() - start;
        // If this thread is paused, two baseline periods may yield no usable sample. In that case,
        // keep sampling for up to 30 s.
        while elapsed_ns() < 2 * BASELINE_NS || (c.rate == 0 && elapsed_ns() < 600 * BASELINE_NS) {
            c.observe(&ClockReading::now(&clock, true));
        }
        assert!(!c.failed() && c.rate > 0, "{c:?}");
    }
}
