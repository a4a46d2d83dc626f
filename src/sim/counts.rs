//! Coverage counters for injected faults and observed results. A simulation run fails if too few
//! faults or results occurred, because it would then prove little.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A kind of injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed. Its disk writes survive, even if unsynced.
    Kill,
    /// A machine loses power, sometimes in the middle of a write. Unsynced writes are lost in
    /// part or entirely.
    PowerCut,
    /// A process is paused (SIGSTOP) and resumed.
    Pause,
    /// A machine is suspended and resumed.
    Suspend,
    /// A virtual machine is frozen, including all of its clocks.
    Freeze,
    /// A machine's clock rate changes.
    ClockRate,
    /// A wall clock is stepped.
    WallClockStep,
    /// The network is partitioned into two sides.
    Partition,
    /// One direction of a link is cut.
    OneWayPartition,
    /// A message is lost because a link is cut.
    LinkDown,
    /// A message is delayed.
    Delay,
    /// A message is lost.
    Loss,
    /// A message is duplicated.
    Duplicate,
    /// A message is reordered.
    Reorder,
    /// A write or sync fails.
    Eio,
    /// A disk is full.
    Enospc,
    /// A bit in the state store is flipped.
    StateCorruption,
    /// A bit in the log is flipped.
    LogCorruption,
    /// A second machine boots from a clone of a member's disk while the original is running.
    DiskClone,
    /// Raft leadership is transferred.
    LeaderTransfer,
    /// A member is removed from the cluster.
    MemberRemoval,
    /// A machine with an empty disk joins the cluster and becomes a voter.
    MemberJoin,
    /// Each sync of a member's log takes hundreds of milliseconds.
    SlowDisk,
    /// All of a member's links have high latency.
    HighLatency,
    /// The link between two members is cut, but their other links work.
    PartialPartition,
    /// The gate's lease is forcibly revoked.
    Revocation,
}

impl Fault {
    /// All kinds.
    pub const ALL: [Fault; 26] = [
        Fault::Kill,
        Fault::PowerCut,
        Fault::Pause,
        Fault::Suspend,
        Fault::Freeze,
        Fault::ClockRate,
        Fault::WallClockStep,
        Fault::Partition,
        Fault::OneWayPartition,
        Fault::LinkDown,
        Fault::Delay,
        Fault::Loss,
        Fault::Duplicate,
        Fault::Reorder,
        Fault::Eio,
        Fault::Enospc,
        Fault::StateCorruption,
        Fault::LogCorruption,
        Fault::DiskClone,
        Fault::LeaderTransfer,
        Fault::MemberRemoval,
        Fault::MemberJoin,
        Fault::SlowDisk,
        Fault::HighLatency,
        Fault::PartialPartition,
        Fault::Revocation,
    ];
}

#[derive(Clone, Debug, Default)]
struct CounterValues {
    faults: BTreeMap<Fault, u64>,
    results: BTreeMap<&'static str, u64>,
    /// Minimum remaining lease time at any write acknowledgement.
    min_margin_us: Option<u64>,
}

/// Counters of a simulation run. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Counts(Arc<Mutex<CounterValues>>);

impl Counts {
    pub fn record_fault(&self, fault: Fault) {
        *self.0.lock().unwrap().faults.entry(fault).or_default() += 1;
    }

    /// Counts one occurrence of a result.
    pub fn record(&self, result: &'static str) {
        *self.0.lock().unwrap().results.entry(result).or_default() += 1;
    }

    pub fn record_many(&self, result: &'static str, count: u64) {
        *self.0.lock().unwrap().results.entry(result).or_default() += count;
    }

    /// Records the remaining lease time at a write acknowledgement, in microseconds.
    pub fn record_margin(&self, margin_us: Option<u64>) {
        let mut values = self.0.lock().unwrap();
        values.min_margin_us = values.min_margin_us.into_iter().chain(margin_us).min();
    }

    pub fn fault_count(&self, fault: Fault) -> u64 {
        self.0.lock().unwrap().faults.get(&fault).copied().unwrap_or(0)
    }

    pub fn result_count(&self, result: &str) -> u64 {
        self.0.lock().unwrap().results.get(result).copied().unwrap_or(0)
    }

    /// Merges in the counts of another run.
    pub fn merge(&self, other: &Counts) {
        let other = other.0.lock().unwrap().clone();
        self.record_margin(other.min_margin_us);
        let mut values = self.0.lock().unwrap();
        other
            .faults
            .into_iter()
            .for_each(|(fault, count)| *values.faults.entry(fault).or_default() += count);
        other
            .results
            .into_iter()
            .for_each(|(result, count)| *values.results.entry(result).or_default() += count);
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let CounterValues { faults, results, min_margin_us } = &*self.0.lock().unwrap();
        write!(
            f,
            "results {results:?}; faults {faults:?}; minimum margin {} ms",
            min_margin_us.map_or(0.0, |margin_us| margin_us as f64 / 1_000.0)
        )
    }
}
