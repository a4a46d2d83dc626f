//! Gate state and counters, for status and metrics.
//!
//! Each thread counts its permits in its own slot, which follows the cell. A *refresh* moves the
//! deadlines in the cell forward.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::cell::{DenialReason, GateCell, PHASE, PermitCounters, SLOTS, STRIPES};
use super::event::RejectionCounts;
use super::options::GateMode;
use super::permit::GateRef;
use super::{protocol, region, threads};

/// Phase of a gate, independent of its enforcement mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GatePhase {
    /// Writes are admitted.
    Open,
    /// New writes are rejected, and in-flight writes may finish.
    Draining,
    /// Writes are rejected.
    Closed,
}

impl GatePhase {
    /// Returns the name used in events and status output.
    pub const fn name(self) -> &'static str {
        match self {
            GatePhase::Open => "open",
            GatePhase::Draining => "draining",
            GatePhase::Closed => "closed",
        }
    }
}

/// Status of a gate. Counters start at 0 when the gate is created.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct GateStatus {
    /// The gate's name.
    pub name: String,
    /// Enforcement mode. `disabled` and `log-only` are unsafe options.
    pub mode: GateMode,
    /// Open, draining or closed.
    pub phase: GatePhase,
    /// Why the gate is closed; `None` while it is open.
    pub reason: Option<DenialReason>,
    /// Epoch of the current or most recent lease, or 0 if none was ever granted.
    pub epoch: u64,
    /// Highest epoch seen from any node, including this one.
    pub epoch_seen: u64,
    /// Last known leaseholder: a node reported with a higher epoch than this node's, or the winner
    /// of the election that this gate campaigns in.
    pub holder_hint: Option<String>,
    /// Time until the lease expires, in milliseconds.
    pub remaining_ms: u64,
    /// Lease TTL less the clock drift allowance, in milliseconds, or 0 if there is no lease.
    pub ttl_ms: u64,
    /// How a drain synchronizes with writers: `membarrier` or `fence`. `fence` means that
    /// membarrier(2) is unavailable, so every write executes a memory fence, which is slower.
    pub barrier: &'static str,
    /// Unsafe option: writes are admitted until the first grant.
    pub start_open: bool,
    /// Leases granted, excluding renewals while the gate was open.
    pub grants: u64,
    /// Renewals of the lease while the gate was open.
    pub renewals: u64,
    /// Grants and heartbeats rejected.
    pub rejected_grants: u64,
    /// Leases lost.
    pub losses: u64,
    /// Drains completed.
    pub drains: u64,
    /// Leases dropped because of a clock fault, suspend, restore or watchdog timeout.
    pub forced_closes: u64,
    /// Permits issued.
    pub permits: u64,
    /// Unfinished permits.
    pub in_flight: u64,
    /// Rejected writes by reason. Zero counts are omitted.
    pub rejected: Vec<(DenialReason, u64)>,
    /// Writes rejected in the last one to two minutes.
    pub rejected_recent: u64,
    /// Writes rejected in the last 60 to 61 minutes.
    pub rejected_1h: u64,
    /// Writes admitted only because the gate is in log-only mode.
    pub passed: u64,
    /// Like `passed`, for the last one to two minutes.
    pub passed_recent: u64,
    /// Writes that finished without a provably valid lease (their outcome is uncertain).
    pub uncertain: u64,
    /// Writes to a replica group that the host's storage could not complete.
    pub storage_failures: u64,
    /// Latency of the last renewal in microseconds, from sending the request (or issuing the
    /// heartbeat's nonce) to acceptance. This much of the TTL had already elapsed when the renewal
    /// arrived.
    pub round_trip_us: Option<u64>,
    /// Minimum remaining lease time at any renewal, in microseconds. `None` before the first
    /// renewal.
    pub min_remaining_us: Option<u64>,
    /// Like `min_remaining_us`, for the last one to two minutes.
    pub recent_min_remaining_us: Option<u64>,
    /// Smallest time that any write had left until its deadline when it finished, in microseconds.
    /// Deadlines are at most `gate.refresh_window_ms` ahead, which bounds this value. `None` if no
    /// write was sampled.
    pub min_margin_us: Option<u64>,
    /// Longest interval between two refreshes while the gate was open, in microseconds.
    pub longest_gap_us: u64,
}

impl GateStatus {
    /// Returns the main fields for the `INFO` command of a Redis-like server. Each is printed as
    /// `prefix`, `name:value` and `line_end`.
    pub fn info(&self, prefix: &str, line_end: &str) -> String {
        let rejected: u64 = self.rejected.iter().map(|(_, count)| count).sum();
        let fields: [(&str, &dyn std::fmt::Display); 13] = [
            ("mode", &self.mode),
            ("phase", &self.phase.name()),
            ("reason", &self.reason.map_or("none", DenialReason::name)),
            ("epoch", &self.epoch),
            ("epoch_seen", &self.epoch_seen),
            ("remaining_ms", &self.remaining_ms),
            ("grants", &self.grants),
            ("renewals", &self.renewals),
            ("losses", &self.losses),
            ("in_flight", &self.in_flight),
            ("rejected", &rejected),
            ("passed", &self.passed),
            ("uncertain", &self.uncertain),
        ];
        fields.map(|(name, value)| format!("{prefix}{name}:{value}{line_end}")).concat()
    }
}

/// Returns the number of slots in which `cell` may have counted a permit.
pub(super) fn slots_in_use(cell: GateRef) -> u32 {
    match cell.shared_slots() {
        0 => threads::highest().min((SLOTS + STRIPES) as u32),
        slots => slots,
    }
}

/// Iterates over one of the two sets of counters that each thread has. `phase` selects the set (0
/// or [`PHASE`]).
fn counters_of(cell: GateRef, phase: u32) -> impl Iterator<Item = &'static PermitCounters> {
    (1..=slots_in_use(cell))
        .map(move |index| region::counters(cell, region::offset_of(index) + phase))
}

fn counters(cell: GateRef) -> impl Iterator<Item = &'static PermitCounters> {
    cell.with_attached().flat_map(|cell| counters_of(cell, 0).chain(counters_of(cell, PHASE)))
}

pub(super) fn in_flight_of(cell: GateRef, phase: u32) -> u64 {
    counters_of(cell, phase).map(protocol::in_flight).fold(0, u64::wrapping_add)
}

pub(super) fn in_flight(cell: GateRef) -> u64 {
    counters(cell).map(protocol::in_flight).fold(0, u64::wrapping_add)
}

/// Returns the total number of permits issued.
pub(super) fn permits(cell: GateRef) -> u64 {
    counters(cell).map(|c| c.entered.load(Relaxed)).fold(0, u64::wrapping_add)
}

/// Returns the smallest deadline margin of any sampled write, in nanoseconds.
pub(super) fn min_margin(cell: GateRef) -> Option<u64> {
    let complements = counters(cell).map(|c| c.min_margin_complement.load(Relaxed));
    complements.max().filter(|complement| *complement != 0).map(|complement| !complement)
}

pub(super) fn rejections(cell: GateRef) -> RejectionCounts {
    let sum = |counter: &dyn Fn(&GateCell) -> u64| -> u64 {
        cell.with_attached().map(|cell| counter(cell.fields())).sum()
    };
    let count = |r: DenialReason| (r, sum(&|fields| fields.rejected[r as usize].load(Relaxed)));
    RejectionCounts {
        by_reason: DenialReason::ALL.into_iter().map(count).filter(|(_, n)| *n != 0).collect(),
        passed: sum(&|fields| fields.passed.load(Relaxed)),
        uncertain: sum(&|fields| fields.uncertain.load(Acquire)),
        storage_failures: sum(&|fields| fields.storage_failures.load(Relaxed)),
    }
}

/// Returns `new - old`.
pub(super) fn since(old: &RejectionCounts, new: &RejectionCounts) -> RejectionCounts {
    let before =
        |r: DenialReason| old.by_reason.iter().find(|(o, _)| *o == r).map_or(0, |(_, n)| *n);
    RejectionCounts {
        by_reason: new
            .by_reason
            .iter()
            .map(|(r, n)| (*r, n - before(*r)))
            .filter(|(_, n)| *n != 0)
            .collect(),
        passed: new.passed - old.passed,
        uncertain: new.uncertain - old.uncertain,
        storage_failures: new.storage_failures - old.storage_failures,
    }
}
