//! Coverage counters for injected faults and observed results. A simulation run fails if it
//! exercises too little (I-35).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A kind of injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed. Its writes survive, even if unsynced.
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
    Rate,
    /// A wall clock is stepped.
    Wall,
    /// The network is partitioned into two sides.
    Partition,
    /// One direction of a link is cut.
    OneWay,
    /// A message is lost because a link is cut.
    Cut,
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
    Flip,
    /// A bit in the log is flipped.
    FlipOfLog,
    /// A second machine boots from a clone of a member's disk while the original is running.
    Twin,
    /// Raft leadership is transferred.
    HandOver,
    /// A member is removed from the cluster.
    Removal,
    /// A machine with an empty disk joins the cluster and becomes a voter.
    Joining,
    /// Each sync of a member's log takes hundreds of milliseconds.
    SlowDisk,
    /// All of a member's links have high latency.
    Distance,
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
        Fault::Rate,
        Fault::Wall,
        Fault::Partition,
        Fault::OneWay,
        Fault::Cut,
        Fault::Delay,
        Fault::Loss,
        Fault::Duplicate,
        Fault::Reorder,
        Fault::Eio,
        Fault::Enospc,
        Fault::Flip,
        Fault::FlipOfLog,
        Fault::Twin,
        Fault::HandOver,
        Fault::Removal,
        Fault::Joining,
        Fault::SlowDisk,
        Fault::Distance,
        Fault::PartialPartition,
        Fault::Revocation,
    ];
}

#[derive(Clone, Debug, Default)]
struct Counted {
    faults: BTreeMap<Fault, u64>,
    done: BTreeMap<&'static str, u64>,
    /// Minimum remaining lease time at any write acknowledgement.
    margin_us: Option<u64>,
}

/// Counters of a run. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Counts(Arc<Mutex<Counted>>);

impl Counts {
    pub fn add(&self, fault: Fault) {
        *self.0.lock().unwrap().faults.entry(fault).or_default() += 1;
    }

    /// Counts one occurrence of a result.
    pub fn done(&self, what: &'static str) {
        *self.0.lock().unwrap().done.entry(what).or_default() += 1;
    }

    pub fn done_many(&self, what: &'static str, count: u64) {
        *self.0.lock().unwrap().done.entry(what).or_default() += count;
    }

    /// Records the remaining lease time at a write acknowledgement, in microseconds.
    pub fn margin(&self, us: Option<u64>) {
        let mut counted = self.0.lock().unwrap();
        counted.margin_us = counted.margin_us.into_iter().chain(us).min();
    }

    pub fn of(&self, fault: Fault) -> u64 {
        self.0.lock().unwrap().faults.get(&fault).copied().unwrap_or(0)
    }

    pub fn of_done(&self, what: &str) -> u64 {
        self.0.lock().unwrap().done.get(what).copied().unwrap_or(0)
    }

    /// Merges in the counts of another run.
    pub fn take(&self, other: &Counts) {
        let other = other.0.lock().unwrap().clone();
        self.margin(other.margin_us);
        let mut mine = self.0.lock().unwrap();
        other
            .faults
            .into_iter()
            .for_each(|(fault, count)| *mine.faults.entry(fault).or_default() += count);
        other
            .done
            .into_iter()
            .for_each(|(what, count)| *mine.done.entry(what).or_default() += count);
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Counted { faults, done, margin_us } = &*self.0.lock().unwrap();
        write!(
            f,
            "results {done:?}; faults {faults:?}; minimum margin {} ms",
            margin_us.map_or(0.0, |us| us as f64 / 1_000.0)
        )
    }
}
