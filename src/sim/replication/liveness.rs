//! The progress guarantee: if a running, eligible server provably has the data that the mode
//! promises, writes resume without an operator, even if the other servers never return.
//!
//! The guarantee is restated here from the hosts' real disks, without the ledger's election code.

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::host::{CallbackFault, StorageFault};
use super::process::LEASE_TTL_US;
use super::scenario::{FOREVER, SECOND, one_group, spec};
use crate::base::Rng;
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::{GroupReplica, GroupSpec, ReplicationCommand};
use crate::replication::ReplicationOptions;
use crate::sweep::sweep;

/// The time within which writes must resume, for each faulty replica. It covers the failure
/// timeout, a switchover that times out, the wait for a slow report, and a promotion that hangs.
const RECOVERY_US: u64 = 40 * SECOND;
/// The documented wait between two replacements of a primary that cannot serve.
const BACKOFF_US: u64 = 30 * SECOND;

/// A fault that lasts until the cluster is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermanentFault {
    Dead,
    NoLedger,
    /// A round trip to the ledger takes longer than a lease lasts.
    SlowLedger,
    HungDisk,
    FullDisk,
    Unhealthy,
    /// Neither clients nor replicas can reach the server.
    Unreachable,
    NoPosition,
    NoPromotion,
}

const FAULTS: [PermanentFault; 9] = [
    PermanentFault::SlowLedger,
    PermanentFault::Dead,
    PermanentFault::NoLedger,
    PermanentFault::HungDisk,
    PermanentFault::FullDisk,
    PermanentFault::Unhealthy,
    PermanentFault::Unreachable,
    PermanentFault::NoPosition,
    PermanentFault::NoPromotion,
];

/// The permanent fault of each machine that has one.
type FaultyMachines = BTreeMap<usize, PermanentFault>;

impl Cluster {
    pub fn apply_fault(&mut self, machine: usize, fault: PermanentFault) {
        let host = &mut self.machines[machine];
        match fault {
            PermanentFault::Dead => self.kill(machine),
            PermanentFault::NoLedger => host.ledger_partition_until_us = FOREVER,
            PermanentFault::SlowLedger => host.ledger_delay_us = 1_200_000,
            PermanentFault::HungDisk => host.storage_fault = Some(StorageFault::Hung),
            PermanentFault::FullDisk => host.storage_fault = Some(StorageFault::Full),
            PermanentFault::Unhealthy => host.is_unhealthy = true,
            PermanentFault::Unreachable => {
                host.host_partition_until_us = FOREVER;
                host.rejects_clients = true;
            }
            PermanentFault::NoPosition => {
                _ = host.callback_faults.insert("position", CallbackFault::Fail)
            }
            PermanentFault::NoPromotion => {
                _ = host.callback_faults.insert("promote", CallbackFault::FailAfterEffect)
            }
        }
    }

    /// Checks that the gate of a healthy primary does not close, however briefly.
    fn assert_gate_stays_open(&mut self) {
        let end_us = self.now_us + LEASE_TTL_US;
        self.run_until("the end of a lease", 2 * LEASE_TTL_US, |c| {
            assert!(c.primary_of("g1").is_some(), "a healthy gate has closed\n{}", c.describe());
            c.now_us >= end_us
        });
    }

    /// Ends the primary's lease in a way that leaves only its gate between it and its successor.
    /// Random faults rarely do that, and then rarely come close to a deadline.
    fn end_lease(&mut self) {
        let Some(primary) = self.primary_of("g1") else { return };
        if self.has_failsafe && self.chance(30) {
            // The lock is taken away after it has outlasted the last promises.
            self.machines[primary].link_partition_until_us = self.now_us + 2 * LEASE_TTL_US;
            self.run_for(5 * LEASE_TTL_US / 4);
            self.force_release("g1");
            return;
        }
        // With slow renewals, it matters from when a lease counts.
        if self.chance(50) {
            self.machines[primary].ledger_delay_us = self.random_between(0, 200_000);
            self.run_for(SECOND);
        }
        let (host, end_us) = (&mut self.machines[primary], self.now_us + 3 * LEASE_TTL_US / 2);
        host.ledger_delay_us = 0;
        host.ledger_partition_until_us = end_us;
        host.link_partition_until_us = end_us;
        // In a paused process, nothing but the published deadlines closes the gate.
        if self.chance(70) {
            let running_us = self.random_between(LEASE_TTL_US / 4, 3 * LEASE_TTL_US / 4);
            self.run_for(running_us);
            self.machines[primary].paused_until_us = end_us;
        }
        self.run_for(end_us - self.now_us);
    }

    /// Runs for one second. Repeats the faults, because the end of an earlier one may undo them.
    fn run_with(&mut self, faulty: &FaultyMachines) {
        for _ in 0..10 {
            for machine in 0..self.machines.len() {
                match faulty.get(&machine) {
                    Some(fault) => self.apply_fault(machine, *fault),
                    None if !self.machines[machine].is_clone => self.start(machine),
                    None => {}
                }
            }
            self.run_for(SECOND / 10);
        }
    }

    /// Returns whether the group serves writes again in time.
    fn resumes(&mut self, faulty: &FaultyMachines, is_single_fault: bool) -> bool {
        let backoff_us = if is_single_fault { 0 } else { BACKOFF_US };
        let mut remaining_us = (RECOVERY_US + backoff_us) * faulty.len() as u64;
        let mut serving_us = 0;
        // A doomed primary can serve for a few more seconds.
        while remaining_us > 0 && serving_us < 15 * SECOND {
            let acks = self.checks.ack_count;
            self.run_with(faulty);
            if self.checks.ack_count > acks {
                serving_us += SECOND;
            } else {
                serving_us = 0;
                remaining_us -= SECOND;
            }
        }
        remaining_us > 0
    }

    fn sound_replicas(&self, faulty: &FaultyMachines) -> Vec<&GroupReplica> {
        let is_sound = |replica: &&GroupReplica| {
            let machine = self.machine_of(&replica.node);
            // A clone that has taken a server's name is never restarted.
            !faulty.contains_key(&machine) && !self.machines[machine].is_clone
        };
        self.group().replicas.iter().filter(is_sound).collect()
    }

    /// Returns why the guarantee does not apply to the group in its current state.
    fn excuse(&self, faulty: &FaultyMachines) -> Option<&'static str> {
        let group = self.group();
        let sound = self.sound_replicas(faulty);
        if sound.len() < group.settings.min_in_sync as usize {
            return Some("too few replicas");
        }
        if let Some(primary) = group.serving()
            && !faulty.contains_key(&self.machine_of(&primary.node))
        {
            return None;
        }
        let floor = self.progress(group).floor;
        let has_floor = |replica: &GroupReplica| {
            let disk = self.disk(self.machine_of(&replica.node), "g1");
            let mut log = self.records.iter(disk.head).map(|record| self.log_position(record));
            !disk.is_unknown
                && !disk.is_resyncing
                && floor.is_none_or(|floor| log.any(|position| position == floor))
        };
        let is_eligible = |r: &GroupReplica| self.machines[self.machine_of(&r.node)].priority > 0;
        let in_sync = || group.replicas.iter().filter(|replica| replica.in_sync);
        let has_data = |r: &GroupReplica| sound.contains(&r) && is_eligible(r) && has_floor(r);
        if in_sync().any(|replica| has_data(replica) && replica.is_proven()) {
            return None;
        }
        // Without a proven replica, only the furthest log can win, so every log must be able to.
        let is_silent =
            |r: &GroupReplica| faulty.get(&self.machine_of(&r.node)) == Some(&PermanentFault::Dead);
        let all_can_win =
            group.replicas.iter().all(|r| sound.contains(&r) && is_eligible(r) || is_silent(r));
        if all_can_win && in_sync().all(has_data) { None } else { Some("no provable copy") }
    }
}

/// Runs one simulation, and returns how it ended.
pub(super) fn simulate(seed: u64) -> &'static str {
    let size = [2, 3, 3, 3, 4, 5][(seed / 4 % 6) as usize];
    let mode = if seed.is_multiple_of(2) { Sync } else { Async };
    let mut c = Cluster::new(seed, size, ReplicationOptions::default());
    c.define("");
    c.has_failsafe = c.chance(60);
    c.skew_clocks();
    c.host_params.reports_link = true;
    c.host_params.apply_delay_us = [None, Some(0), Some(SECOND / 5)][seed as usize % 3];
    c.host_params.writes_keep_alives = c.chance(50);
    let config = c.random_settings(mode).require_majority(false);
    c.execute(ReplicationCommand::create_group(GroupSpec { config, ..spec(size, mode) })).unwrap();
    c.await_convergence();
    c.assert_gate_stays_open();
    if size > 2 {
        let priority = [0, 100, 200][c.rng.below(3) as usize];
        c.set_priority(1, priority);
    }
    c.start_writers(100_000);
    c.run_for(SECOND);

    // A healthy group must survive any single fault. An excuse could hide that the primary has left
    // it without candidates.
    let is_single_fault = seed % 4 < 2 && c.chance(50);
    let mut faulty = FaultyMachines::new();
    if !is_single_fault {
        c.end_lease();
        let duration_us = c.random_between(1, 10 * SECOND);
        c.inject_for(duration_us);
        c.heal();
        for _ in 0..c.rng.below(size as u64 - 1) {
            faulty.insert(
                c.rng.below(size as u64) as usize,
                FAULTS[c.rng.below(FAULTS.len() as u64) as usize],
            );
        }
    }
    let primary = c.machines.iter().position(|machine| c.group().is_last_primary(&machine.name));
    faulty.insert(primary.unwrap(), FAULTS[c.rng.below(FAULTS.len() as u64) as usize]);
    if c.resumes(&faulty, is_single_fault) {
        return "resumed";
    }
    match c.excuse(&faulty) {
        Some(excuse) if !is_single_fault => excuse,
        _ => panic!("no writes with {faulty:?}\n{}", c.describe()),
    }
}

#[test]
fn stopped_clone_is_not_a_running_server() {
    let mut c = one_group(2, Sync);
    let (name, clone) = (c.group().replicas[1].node.clone(), c.start_clone(1));
    c.kill(1);
    c.run_until("the takeover", 10 * SECOND, |c| c.machine_of(&name) == clone);
    c.kill(clone);
    assert_eq!(c.sound_replicas(&FaultyMachines::new()).len(), 1);
}

#[test]
fn group_serves_although_servers_never_return() {
    let mut outcomes = BTreeMap::<&str, u64>::new();
    let runs = sweep(0..16, |seed| *outcomes.entry(simulate(seed)).or_default() += 1);
    println!("{outcomes:?}");
    assert!(runs < 16 || 2 * outcomes["resumed"] > runs, "most runs were excused");
}
