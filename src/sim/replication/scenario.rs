//! Helpers for scenarios with one group, `g1`.
//!
//! Node `n1` runs on machine 0 and is the first primary, `n2` runs on machine 1, and so on.

use super::cluster::{Cluster, group_spec};
use super::host::Disk;
use crate::base::time::millis;
use crate::ledger::HistoryKind;
use crate::ledger::replication::{
    ElectionBlocker, GroupConfig, GroupPhase, GroupRow, GroupSpec, ReplicationCommand,
    ReplicationMode, ReplicationRejection, UNSAFE_WAIT,
};
use crate::replication::ReplicationOptions;

pub const SECOND: u64 = 1_000_000;
pub const FOREVER: u64 = u64::MAX / 2;
pub const LOSSLESS: HistoryKind = HistoryKind::Failover { max_loss_ms: Some(0) };
pub const BOUNDED: HistoryKind = HistoryKind::Failover { max_loss_ms: Some(7_000) };
pub const UNBOUNDED: HistoryKind = HistoryKind::Failover { max_loss_ms: None };

pub fn spec(size: usize, mode: ReplicationMode) -> GroupSpec {
    group_spec(1, &Vec::from_iter(1..=size), mode)
}

/// Creates one group with data, and one spare machine. The group's floor is at the end of that
/// data.
pub fn one_group(size: usize, mode: ReplicationMode) -> Cluster {
    let mut c = Cluster::new(1, size + 1, ReplicationOptions::default());
    c.define("");
    c.execute(ReplicationCommand::create_group(spec(size, mode))).unwrap();
    c.await_convergence();
    c.run_for(SECOND * 3 / 2);
    c
}

impl Cluster {
    pub fn group(&self) -> &GroupRow {
        self.table.group("g1").unwrap()
    }

    pub fn blocker(&self) -> Option<ElectionBlocker> {
        self.table.election_blocker(self.group(), &self.progress(self.group()))
    }

    /// Sends writes directly to a machine, and lets them finish.
    pub fn write_to(&mut self, machine: usize, count: usize) {
        (0..count).for_each(|_| self.enter(self.pid(machine).unwrap(), 0, 0));
        self.run_for(100_000);
    }

    pub fn cut_replication(&mut self, machine: usize) {
        self.machines[machine].host_partition_until_us = FOREVER;
    }

    pub fn restart(&mut self, machine: usize) {
        self.kill(machine);
        self.start(machine);
    }

    /// Kills a process whose exit a member then proves.
    pub fn kill_with_proof(&mut self, machine: usize) {
        let pid = self.pid(machine).unwrap();
        self.kill(machine);
        self.prove_exit(pid);
    }

    /// Closes a process gracefully, and waits until it has exited.
    pub fn stop(&mut self, machine: usize) {
        self.close(machine);
        self.run_until("the exit", 5 * SECOND, |c| c.pid(machine).is_none());
        self.run_for(100_000);
    }

    /// Restarts a replica with another priority.
    pub fn set_priority(&mut self, machine: usize, priority: u32) {
        self.stop(machine);
        self.machines[machine].priority = priority;
        self.await_convergence();
        self.run_for(SECOND / 2);
    }

    /// Makes a host forget its offset.
    pub fn hide_position(&mut self, machine: usize) {
        self.checks.damaged_groups.insert("g1".into());
        self.set_disk(machine, "g1", Disk { is_unknown: true, ..self.disk(machine, "g1") });
    }

    pub fn fail_over(
        &mut self,
        to: Option<&str>,
        force: bool,
    ) -> Result<u64, ReplicationRejection> {
        let epoch = self.group().epoch().unwrap();
        self.execute_with(
            ReplicationCommand::Failover { group: "g1".into(), to: to.map(Into::into), epoch },
            force,
        )
    }

    /// Returns whether a failover has warned that it may have lost writes that a majority had.
    pub fn has_warned(&self) -> bool {
        !self.checks.warned_epochs.is_empty()
    }

    /// Asserts that the primary keeps its epoch for `duration_us`.
    pub fn assert_stable(&mut self, duration_us: u64) {
        let round = self.group().round;
        self.run_for(duration_us);
        assert_eq!(self.group().round, round, "{}", self.describe());
    }

    pub fn await_election(&mut self) {
        self.run_until("an election", 15 * SECOND, |c| c.group().phase == GroupPhase::Electing);
    }

    /// Waits for a primary in a later epoch, and returns its machine.
    pub fn await_promotion(&mut self) -> usize {
        let epoch = self.group().epoch();
        self.run_until("a new primary", 20 * SECOND, |c| {
            c.group().epoch() > epoch && c.primary_of("g1").is_some()
        });
        self.primary_of("g1").unwrap()
    }

    /// Waits until a client's write is acknowledged.
    pub fn await_acknowledgement(&mut self, timeout_us: u64) {
        let count = self.checks.ack_count;
        self.run_until("an acknowledged write", timeout_us, |c| c.checks.ack_count > count);
    }

    /// Asserts that the election stays blocked for longer than `UNSAFE_WAIT`. After that delay,
    /// an unsafe option would unblock the election.
    pub fn assert_blocked(&mut self) {
        self.run_until("an election", 5 * SECOND, |c| c.group().phase == GroupPhase::Electing);
        self.assert_stable(1_000 * millis(UNSAFE_WAIT) + SECOND);
    }

    pub fn switch_to(&mut self, machine: usize) {
        let node = self.machines[machine].name.clone();
        self.execute(ReplicationCommand::Switchover { group: "g1".into(), node }).unwrap();
    }

    /// Starts a switchover from the first machine, whose successor misses the last write.
    pub fn stall_switchover_in_its_pause(&mut self, successor: usize) {
        self.run_for(SECOND);
        self.cut_replication(successor);
        self.execute_write(self.pid(0).unwrap(), "g1".into(), Some(0), SECOND / 3);
        self.switch_to(successor);
        self.run_until("the drain", SECOND, |c| c.primary_of("g1").is_none());
    }

    pub fn alter(&mut self, config: GroupConfig) {
        self.execute(ReplicationCommand::AlterGroup { group: "g1".into(), config }).unwrap();
    }

    /// Heals all faults, and asserts that no acknowledged write was ever lost.
    pub fn assert_recovers_without_loss(&mut self) {
        self.heal();
        self.await_convergence();
        assert_eq!(self.checks.lost_count, 0);
        assert!(!self.checks.events.contains(&UNBOUNDED));
    }
}
