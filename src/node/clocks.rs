//! Detects events that can invalidate a lease's timing: suspends, clock jumps and slewing, machine
//! restores or live migrations, and a local clock that is slow against the ledger clock.
//!
//! A detection can close gates or trigger an early renewal, but never opens a gate. A false
//! positive therefore costs only availability.
//!
//! Three Linux clocks are compared. BOOTTIME (`CLOCK_BOOTTIME`) keeps counting during a suspend,
//! and NTP may *slew* it, that is, change its rate. RAW (`CLOCK_MONOTONIC_RAW`) is never slewed,
//! but stops during a suspend. REALTIME (`CLOCK_REALTIME`) is the wall clock, which can jump.
//!
//! A restore or clone is detected by a change of the machine's *identity*: the kernel's boot ID,
//! and the VM generation ID that the hypervisor provides.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use serde::Serialize;

use super::stores::MachineGenerationStore;
use crate::base::{Clock, Config, Moment, Result};

const MS: u64 = 1_000_000;
/// Threshold for detecting a suspend. Between two checks, BOOTTIME may advance further than RAW by
/// this threshold plus an eighth of the elapsed time. A larger difference is a suspend. The eighth
/// allows for slewing, which changes the rate by at most 10%.
const SUSPEND_THRESHOLD_NS: u64 = 100 * MS;
/// A wall clock jump is detected if REALTIME and BOOTTIME diverge by more than this threshold plus
/// an eighth of the elapsed time between two checks.
const JUMP_THRESHOLD_NS: u64 = 500 * MS;
/// To detect slewing, the rates of BOOTTIME and RAW are compared over windows of this length. The
/// length is measured on RAW.
const RATE_WINDOW_NS: u64 = 5_000 * MS;
/// Interval at which the machine's identity is read.
const IDENTITY_POLL_INTERVAL_NS: u64 = 1_000 * MS;
/// Maximum number of bytes read from an identity file.
const IDENTITY_BYTES_MAX: u64 = 4_096;

/// Counters of clock and machine anomalies since the node was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClockStatus {
    /// Number of clock checks. Increases at least twice per second on a healthy node.
    pub checks: u64,
    /// Number of times the local clock fell behind the ledger clock by more than the safety
    /// margins. Each occurrence closes the gates. A single short step does not count.
    pub anomalies: u64,
    /// Number of suspends, detected when `CLOCK_BOOTTIME` advances further than
    /// `CLOCK_MONOTONIC_RAW`. Each suspend closes the gates.
    pub suspends: u64,
    /// Number of wall clock jumps. They do not affect leases, but trigger an immediate renewal.
    pub wall_jumps: u64,
    /// Number of periods in which BOOTTIME ran more than 2% faster or slower than RAW.
    pub slews: u64,
    /// Number of times the machine was restored, cloned or live-migrated. Each occurrence closes
    /// the gates and abandons the sessions.
    pub restores: u64,
    /// Whether the VM generation ID (`vmgenid_path`) can be read. Without it, a machine that is
    /// restored or cloned with its memory is not detected.
    pub detects_clones: bool,
}

#[derive(Default)]
pub(super) struct ClockCounters {
    pub(super) checks: AtomicU64,
    pub(super) anomalies: AtomicU64,
    pub(super) suspends: AtomicU64,
    pub(super) wall_jumps: AtomicU64,
    pub(super) slews: AtomicU64,
    pub(super) restores: AtomicU64,
    pub(super) detects_clones: AtomicBool,
}

impl ClockCounters {
    pub(super) fn status(&self) -> ClockStatus {
        ClockStatus {
            checks: self.checks.load(Relaxed),
            anomalies: self.anomalies.load(Relaxed),
            suspends: self.suspends.load(Relaxed),
            wall_jumps: self.wall_jumps.load(Relaxed),
            slews: self.slews.load(Relaxed),
            restores: self.restores.load(Relaxed),
            detects_clones: self.detects_clones.load(Relaxed),
        }
    }
}

#[derive(Clone, Copy)]
struct ClockSample {
    boottime: u64,
    raw: u64,
    realtime: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClockAnomalies {
    pub(super) suspended: bool,
    pub(super) wall_jumped: bool,
    pub(super) slewed: bool,
}

/// Compares how far the local clocks advanced between consecutive checks.
#[derive(Default)]
struct ClockComparator {
    last: Option<ClockSample>,
    rate_window_start: Option<ClockSample>,
    slewing: bool,
}

impl ClockComparator {
    fn check(&mut self, clock: &dyn Clock) -> ClockAnomalies {
        let now = ClockSample {
            boottime: clock.boottime_ns(),
            raw: clock.raw_ns(),
            realtime: clock.realtime_ns(),
        };
        let Some(last) = self.last.replace(now) else {
            self.rate_window_start = Some(now);
            return ClockAnomalies::default();
        };
        let (boottime, raw) =
            (now.boottime.saturating_sub(last.boottime), now.raw.saturating_sub(last.raw));
        let suspended = boottime.saturating_sub(raw) > SUSPEND_THRESHOLD_NS + raw / 8;
        // Signed, because REALTIME can be set back.
        let realtime = now.realtime.wrapping_sub(last.realtime) as i64;
        let wall_jumped =
            realtime < 0 || boottime.abs_diff(realtime as u64) > JUMP_THRESHOLD_NS + boottime / 8;
        let mut slewed = false;
        if suspended {
            self.rate_window_start = Some(now);
        } else if let Some(from) = self.rate_window_start
            && now.raw.saturating_sub(from.raw) >= RATE_WINDOW_NS
        {
            let (boottime, raw) =
                (now.boottime.saturating_sub(from.boottime), now.raw.saturating_sub(from.raw));
            let slewing = boottime.abs_diff(raw) > raw / 50;
            slewed = slewing && !std::mem::replace(&mut self.slewing, slewing);
            self.slewing = slewing;
            self.rate_window_start = Some(now);
        }
        ClockAnomalies { suspended, wall_jumped, slewed }
    }
}

/// The machine's boot ID and VM generation ID. An ID is `None` if its file cannot be read.
struct MachineIdentity {
    boot_id_path: String,
    generation_path: String,
    boot_id: Option<Vec<u8>>,
    generation: Option<Vec<u8>>,
    read_ns: u64,
}

pub(super) fn read_identity_file(path: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    (!bytes.is_empty()).then_some(bytes)
}

/// Returns whether both values are known and differ.
fn changed(before: &Option<Vec<u8>>, now: &Option<Vec<u8>>) -> bool {
    matches!((before, now), (Some(before), Some(now)) if before != now)
}

/// The clock and machine checks that run in each iteration of the keeper.
pub(super) struct ClockMonitor {
    clocks: ClockComparator,
    machine: MachineIdentity,
    /// Persists the VM generation ID. `None` for a node without a data directory.
    generations: Option<MachineGenerationStore>,
    /// Set if the VM generation ID has changed since the data directory was last open.
    pub(super) restored: bool,
    /// Whether the last read of the VM generation ID succeeded. A host that drops its privileges
    /// usually loses access to it.
    pub(super) detects_clones: bool,
}

impl ClockMonitor {
    /// # Errors
    /// Any error from accessing the data directory.
    pub(super) fn new(
        config: &Config,
        generations: Option<MachineGenerationStore>,
    ) -> Result<ClockMonitor> {
        let (boot_id_path, generation_path) =
            (config.get("boot_id_path")?.to_owned(), config.get("vmgenid_path")?.to_owned());
        let (boot_id, generation) =
            (read_identity_file(&boot_id_path), read_identity_file(&generation_path));
        let restored = match (&generations, &generation) {
            (Some(generations), Some(generation)) => generations.replace(generation)?,
            _ => false,
        };
        if restored {
            tracing::warn!(
                "the machine was restored or cloned since its data directory was last open; gates \
                 stay closed until they receive a higher epoch"
            );
        }
        let detects_clones = generation.is_some();
        let machine =
            MachineIdentity { boot_id_path, generation_path, boot_id, generation, read_ns: 0 };
        Ok(ClockMonitor {
            clocks: ClockComparator::default(),
            machine,
            generations,
            restored,
            detects_clones,
        })
    }

    /// Returns the clock anomalies, and whether the machine was restored, cloned or live-migrated.
    pub(super) fn check(&mut self, clock: &dyn Clock) -> (ClockAnomalies, bool) {
        let anomalies = self.clocks.check(clock);
        let now = clock.boottime_ns();
        let machine = &mut self.machine;
        if now.saturating_sub(machine.read_ns) < IDENTITY_POLL_INTERVAL_NS && !anomalies.suspended {
            return (anomalies, false);
        }
        machine.read_ns = now;
        let (boot_id, generation) = (
            read_identity_file(&machine.boot_id_path),
            read_identity_file(&machine.generation_path),
        );
        let restored =
            changed(&machine.boot_id, &boot_id) || changed(&machine.generation, &generation);
        self.detects_clones = generation.is_some();
        (machine.boot_id, machine.generation) =
            (boot_id.or(machine.boot_id.take()), generation.or(machine.generation.take()));
        (anomalies, restored)
    }

    /// Returns a job that stores the current generation ID, if there is a data directory.
    pub(super) fn store_generation(&self) -> Option<impl FnOnce() + Send + use<>> {
        let (store, generation) = (self.generations.clone()?, self.machine.generation.clone()?);
        Some(move || {
            if let Err(error) = store.replace(&generation) {
                tracing::warn!(%error, "cannot store the machine's generation ID");
            }
        })
    }
}

/// Number of past session renewals whose timestamps are compared with those of each new renewal.
const SAMPLES_MAX: usize = 32;
/// After the local clock was found slow, this many renewals must show no discrepancy before gates
/// request their leases again.
const CLEAN_RENEWALS_REQUIRED: u32 = 3;
/// Comparison tolerance. Both clocks are read in whole milliseconds, and the ledger clock advances
/// only when an entry is timestamped.
const TOLERANCE_MS: u64 = 10;

/// What a renewal shows about the local clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClockVerdict {
    Agrees,
    /// It has stopped once, too briefly for any lock to expire, as in a live migration.
    Stepped,
    Slow,
}

/// Compares the local clock with the ledger clock over recent renewals. The ledger clock runs at
/// most 1% fast and never jumps ahead to make up for a pause. A healthy local clock runs at most 1%
/// slow. Healthy clocks therefore differ by at most about 2%. If the ledger clock is further ahead
/// than that, the local clock is slow or was stopped.
#[derive(Default)]
pub(super) struct LedgerClockCheck {
    samples: VecDeque<(Moment, u64)>,
    /// Number of further renewals that must show no discrepancy before the local clock is trusted
    /// again.
    clean_renewals_needed: u32,
    /// The same before a step is forgiven. A slow clock looks like a series of steps.
    strict_renewals: usize,
}

impl LedgerClockCheck {
    /// Records a renewal whose response carried the ledger time `clock_ms`. `ttl_ns` is the
    /// shortest TTL that the renewal extends.
    pub(super) fn record_renewal(
        &mut self,
        sent: Moment,
        received: Moment,
        clock_ms: u64,
        ttl_ns: u64,
    ) -> ClockVerdict {
        let is_slow = |(from, sample_clock_ms): &(Moment, u64)| {
            // The time span from sending the older renewal to receiving the newer renewal's
            // response contains both ledger timestamps. Network latency can only lengthen that
            // span, so it causes no false alarm.
            let local_ms = from.elapsed_ns(received) / MS;
            let ledger_ms = clock_ms.saturating_sub(*sample_clock_ms);
            local_ms + TOLERANCE_MS < ledger_ms * 98 / 100
        };
        if self.samples.iter().any(is_slow) {
            let previous_ms = self.samples.back().map_or(0, |(_, clock_ms)| *clock_ms);
            let has_kept_locks = clock_ms.saturating_sub(previous_ms) < ttl_ns / MS;
            let is_first = std::mem::replace(&mut self.strict_renewals, SAMPLES_MAX) == 0;
            self.samples.clear();
            if is_first && has_kept_locks {
                self.samples.push_back((sent, clock_ms));
                return ClockVerdict::Stepped;
            }
            self.clean_renewals_needed = CLEAN_RENEWALS_REQUIRED;
            return ClockVerdict::Slow;
        }
        if !self.samples.is_empty() {
            self.clean_renewals_needed = self.clean_renewals_needed.saturating_sub(1);
            self.strict_renewals = self.strict_renewals.saturating_sub(1);
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((sent, clock_ms));
        ClockVerdict::Agrees
    }

    /// Returns whether the local clock is reliable enough to hold gate leases.
    pub(super) fn is_trusted(&self) -> bool {
        self.clean_renewals_needed == 0
    }

    /// Discards the samples when the ledger session ends.
    pub(super) fn clear(&mut self) {
        self.samples.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::VirtualClock;

    const S: u64 = 1_000 * MS;

    #[test]
    fn distinguishes_suspends_jumps_and_slews() {
        let clock = VirtualClock::new(S);
        let mut clocks = ClockComparator::default();
        let mut check = |clock: &VirtualClock| clocks.check(clock);
        assert_eq!(check(&clock), ClockAnomalies::default());
        clock.advance(S / 2);
        assert_eq!(check(&clock), ClockAnomalies::default());
        clock.suspend(S);
        assert_eq!(check(&clock), ClockAnomalies { suspended: true, ..ClockAnomalies::default() });
        clock.set_realtime(0);
        assert_eq!(
            check(&clock),
            ClockAnomalies { wall_jumped: true, ..ClockAnomalies::default() }
        );
        clock.set_realtime(u64::MAX / 4);
        assert_eq!(
            check(&clock),
            ClockAnomalies { wall_jumped: true, ..ClockAnomalies::default() }
        );
        // The kernel's maximum slew rate is not mistaken for a suspend, and is reported once.
        let mut slews_reported = 0;
        for _ in 0..40 {
            clock.slew(S / 2, S / 2 * 110 / 100);
            let anomalies = check(&clock);
            assert!(!anomalies.suspended && !anomalies.wall_jumped);
            slews_reported += u32::from(anomalies.slewed);
        }
        assert_eq!(slews_reported, 1);
    }

    #[test]
    fn detects_slow_clock_but_tolerates_late_responses() {
        let at = |ms: u64| Moment { boottime_ns: ms * MS, raw_ns: ms * MS };
        let record = |check: &mut LedgerClockCheck, sent, received, clock_ms| {
            check.record_renewal(at(sent), at(received), clock_ms, 3 * S)
        };
        let mut check = LedgerClockCheck::default();
        // Responses take up to 900 ms. The ledger clock is read halfway.
        for i in 0..100u64 {
            let (sent, delay) = (i * 1_000, i * 37 % 900);
            let verdict = record(&mut check, sent, sent + delay, 50_000 + sent + delay / 2);
            assert_eq!(verdict, ClockVerdict::Agrees, "{i}");
        }
        // The local clock runs 5 % slow.
        let mut check = LedgerClockCheck::default();
        let detected_at = (0..30u64).find(|i| {
            record(&mut check, i * 950, i * 950 + 5, i * 1_000 + 5) == ClockVerdict::Slow
        });
        assert!(detected_at.is_some_and(|i| (1..=3).contains(&i)), "{detected_at:?}");
        assert!(!check.is_trusted());
        // 1 % is within the margin.
        let mut check = LedgerClockCheck::default();
        for i in 0..100u64 {
            let verdict = record(&mut check, i * 990, i * 990 + 5, i * 1_000 + 5);
            assert_eq!(verdict, ClockVerdict::Agrees, "{i}");
        }
        assert!(check.is_trusted());
    }
}
