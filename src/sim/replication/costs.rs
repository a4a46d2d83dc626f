//! What a quiet `sync` group costs with the default timeouts, and what it still notices in time.

use std::time::Duration;

use super::cluster::Cluster;
use super::failsafe::armed_group;
use super::host::CallbackFault;
use super::liveness::PermanentFault;
use super::process::Process;
use super::scenario::{FOREVER, SECOND, one_group};
use crate::base::LocalTime;
use crate::ledger::replication::GroupConfig;
use crate::ledger::replication::ReplicationMode::Sync;

/// Offsets that cover each part of the interval between two reads.
fn offsets() -> impl Iterator<Item = u64> {
    (0..SECOND).step_by(130_000)
}

/// Returns a group whose steps are only those that the driver has asked for.
fn quiet_group() -> Cluster {
    let mut c = armed_group(3, Sync);
    for process in c.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
        process.audit = None;
    }
    c
}

impl Cluster {
    /// Returns by how much a counter of the replicas grows per second.
    fn rate(&mut self, counter: fn(&Process) -> u64) -> f64 {
        let total = |c: &Cluster| -> u64 {
            c.machines[..3].iter().filter_map(|m| m.process.as_ref()).map(counter).sum()
        };
        let before = total(self);
        self.run_for(20 * SECOND);
        (total(self) - before) as f64 / 20.0
    }
}

#[test]
fn idle_group_takes_eight_steps_and_four_reads_per_second_at_most() {
    let mut c = quiet_group();
    let (steps, reads) = (c.rate(|process| process.steps), c.rate(|process| process.reads));
    println!("{steps} steps and {reads} reads per second");
    assert!(steps <= 8.0 && (2.5..=4.0).contains(&reads), "{steps} steps, {reads} reads");
    assert!(c.group().is_armed());
}

#[test]
fn frozen_replica_delays_a_write_by_the_lag_limit_and_a_quarter() {
    for offset_us in offsets() {
        let mut c = quiet_group();
        c.run_for(offset_us);
        c.machines[2].paused_until_us = FOREVER;
        let (acks, start_us) = (c.checks.ack_count, c.now_us);
        c.write_to(0, 1);
        c.run_until("the write", 2 * SECOND, |c| c.checks.ack_count > acks);
        let waited_us = c.now_us - start_us;
        assert!((SECOND..SECOND * 13 / 10).contains(&waited_us), "{offset_us}: {waited_us}");
    }
}

#[test]
fn hung_callback_of_an_idle_primary_is_noticed_within_a_second() {
    for offset_us in offsets() {
        let mut c = quiet_group();
        c.run_for(offset_us);
        c.machines[0].callback_faults.insert("position", CallbackFault::Slow(FOREVER));
        c.run_until("a successor", 11 * SECOND + SECOND / 2, |c| c.primary_of("g1") > Some(0));
    }
}

#[test]
fn brief_loss_of_links_is_no_fault_however_rarely_the_primary_steps() {
    for offset_us in (0..8 * SECOND).step_by(1_100_000) {
        let mut c = one_group(3, Sync);
        let config = GroupConfig::new().lag_limit(Duration::from_secs(30));
        c.alter(config.failure_timeout(Duration::from_secs(4)));
        c.write_to(0, 1);
        c.run_for(10 * SECOND + offset_us);
        for is_up in [false, true] {
            for pid in [1, 2].map(|machine| c.pid(machine).unwrap()) {
                let now = LocalTime::from_micros(c.local_us(pid));
                c.process_mut(pid).unwrap().driver.set_link("g1", is_up, now);
            }
            c.assert_stable(2 * SECOND);
        }
    }
}

#[test]
fn unreachable_primary_keeps_its_only_candidate_between_two_reads() {
    for offset_us in offsets() {
        let mut c = one_group(2, Sync);
        c.host_params.reports_link = true;
        c.run_for(SECOND + offset_us);
        c.write_to(0, 1);
        c.apply_fault(0, PermanentFault::Unreachable);
        c.run_until("a successor", 12 * SECOND, |c| c.primary_of("g1") == Some(1));
    }
}
