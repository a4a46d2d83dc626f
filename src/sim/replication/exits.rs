//! Scenarios in which the primary's process has provably exited. `failsafe` has those in which a
//! proof must not end a promise.

use std::time::Duration;

use super::cluster::Cluster;
use super::failsafe::armed_group;
use super::process::LEASE_TTL_US;
use super::scenario::{FOREVER, SECOND, one_group};
use crate::ledger::replication::GroupConfig;
use crate::ledger::replication::ReplicationMode::{self, Async, Sync};

const LONG_LEASE_US: u64 = 5 * SECOND;

/// Returns an armed group whose primary, on machine 0, has a long lease.
fn patient_group(size: usize, mode: ReplicationMode) -> Cluster {
    let mut c = armed_group(size, mode);
    c.host_params.reports_link = true;
    c.alter(GroupConfig::new().lease_ttl(Duration::from_micros(LONG_LEASE_US)));
    for machine in [1, 0] {
        c.switch_to(machine);
        c.await_convergence();
    }
    c.run_for(2 * LONG_LEASE_US);
    c
}

impl Cluster {
    /// Returns the time until the next promotion.
    fn time_promotion(&mut self) -> u64 {
        let started_us = self.now_us;
        self.await_promotion();
        self.now_us - started_us
    }
}

#[test]
fn proven_exit_does_not_wait_for_the_lease() {
    for mode in [Sync, Async] {
        let mut c = patient_group(3, mode);
        c.write_to(0, 3);
        c.kill_with_proof(0);
        let time_us = c.time_promotion();
        assert!(time_us < SECOND / 10, "{mode:?}: {time_us} us");
        let note = c.promotion_event(c.group().epoch().unwrap()).note.unwrap();
        assert!(note.contains("the process of n1 exited"), "{note}");
        c.assert_recovers_without_loss();
    }
}

#[test]
fn next_process_proves_the_exit() {
    for mode in [Sync, Async] {
        for restarted in [0..1, 0..3] {
            let mut c = patient_group(3, mode);
            restarted.clone().for_each(|machine| c.kill(machine));
            restarted.clone().for_each(|machine| c.start(machine));
            let time_us = c.time_promotion();
            assert!(time_us < SECOND * 3 / 10, "{mode:?}, {restarted:?}: {time_us} us");
            c.await_convergence();
            assert_eq!(c.checks.lost_count, 0);
        }
    }
}

#[test]
fn restarted_replica_does_not_wait_for_records_of_a_primary_that_it_never_reached() {
    let mut c = patient_group(3, Async);
    c.host_params.reports_link = false;
    (0..3).for_each(|machine| c.kill(machine));
    // The replicas are told to follow the primary before its next process proves the exit.
    (1..3).for_each(|machine| c.start(machine));
    c.run_for(SECOND / 5);
    c.start(0);
    let time_us = c.time_promotion();
    assert!(time_us < SECOND * 3 / 10, "{time_us} us");
}

#[test]
fn restarted_replica_that_was_following_applies_what_it_has_received() {
    let mut c = patient_group(2, Async);
    c.host_params.reports_link = false;
    c.machines[1].replication_lag_us = 3 * SECOND;
    c.start_writers(100_000);
    c.run_for(3 * SECOND);
    c.restart(1);
    c.run_for(5 * SECOND);
    assert!(!c.group().replicas[1].is_proven());
    c.kill_with_proof(0);
    c.run_for(4 * SECOND);
    assert_eq!(c.disk(1, "g1").head, c.disk(0, "g1").head);
}

#[test]
fn exit_without_a_proof_waits_for_the_lease() {
    let mut c = patient_group(3, Sync);
    c.kill(0);
    assert!(c.time_promotion() > LONG_LEASE_US / 2);
}

#[test]
fn records_that_were_sent_survive_a_proven_exit() {
    // The three other replicas could end the election by themselves.
    let mut c = patient_group(5, Async);
    c.machines[1].replication_lag_us = 3 * SECOND;
    (2..5).for_each(|machine| c.cut_replication(machine));
    c.write_to(0, 3);
    c.kill_with_proof(0);
    assert_eq!(c.await_promotion(), 1);
    c.assert_recovers_without_loss();
}

#[test]
fn host_that_reports_no_link_is_awaited_only_for_the_lease() {
    let mut c = patient_group(3, Async);
    c.host_params.reports_link = false;
    c.kill_with_proof(0);
    let time_us = c.time_promotion();
    assert!((LONG_LEASE_US / 2..LONG_LEASE_US + SECOND).contains(&time_us), "{time_us} us");
}

#[test]
fn exit_just_after_a_failover_delays_the_next_one() {
    for (lifetime_us, is_delayed) in [(SECOND, true), (3 * SECOND, false)] {
        let mut c = one_group(5, Sync);
        c.kill_with_proof(0);
        let successor = c.await_promotion();
        c.run_for(lifetime_us);
        c.kill_with_proof(successor);
        let expected_us = if is_delayed { LEASE_TTL_US } else { 0 };
        let time_us = c.time_promotion();
        assert!((expected_us..expected_us + SECOND / 10).contains(&time_us), "{time_us} us");
    }
}

#[test]
fn late_proof_does_not_end_a_later_process() {
    let mut c = one_group(3, Sync);
    let first = c.pid(0).unwrap();
    c.restart(0);
    c.await_convergence();
    if c.primary_of("g1") != Some(0) {
        c.switch_to(0);
        c.await_convergence();
    }
    c.prove_exit(first);
    c.assert_stable(5 * SECOND);
    assert_eq!(c.primary_of("g1"), Some(0));
}

#[test]
fn unhealthy_primary_switches_over_at_once() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.machines[0].is_unhealthy = true;
        assert!(c.time_promotion() < SECOND);
        c.assert_recovers_without_loss();
    }
}

#[test]
fn unhealthy_primary_tries_another_successor() {
    let mut c = one_group(3, Async);
    c.machines[1..].iter_mut().for_each(|machine| machine.replication_lag_us = SECOND);
    c.write_to(0, 1);
    c.machines[0].is_unhealthy = true;
    c.run_until("a switchover", SECOND, |c| c.group().successor.is_some());
    c.kill_with_proof(c.machine_of(c.group().successor.as_ref().unwrap()));
    assert!(c.time_promotion() < 5 * SECOND);
    c.assert_recovers_without_loss();
}

#[test]
fn records_that_a_deposed_primary_has_sent_survive_its_exit() {
    let mut c = patient_group(3, Async);
    c.machines[1..].iter_mut().for_each(|machine| machine.replication_lag_us = SECOND);
    c.write_to(0, 3);
    c.machines[0].paused_until_us = FOREVER;
    c.fail_over(None, false).unwrap();
    c.kill_with_proof(0);
    c.await_promotion();
    c.assert_recovers_without_loss();
}

#[test]
fn unhealthy_primary_is_deposed_only_after_the_failure_timeout() {
    let mut c = one_group(3, Async);
    c.machines[1..].iter_mut().for_each(|machine| machine.replication_lag_us = 60 * SECOND);
    c.write_to(0, 1);
    c.machines[0].is_unhealthy = true;
    c.assert_stable(c.group().settings.failure_timeout.as_micros() as u64 - SECOND);
}
