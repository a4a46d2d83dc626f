//! Scenarios in which the ledger fails, and one for each rule that makes failsafe safe.
//! `checks` asserts after every event that no group has two open gates.

use std::time::Duration;

use super::cluster::{Cluster, group_spec};
use super::host::{CallbackFault, Disk, HostRole};
use super::liveness::PermanentFault;
use super::promises::Tampering;
use super::scenario::{FOREVER, LOSSLESS, SECOND, UNBOUNDED, one_group, spec};
use super::{migrate, step_of};
use crate::ledger::replication::ReplicationMode::{self, Async, Sync};
use crate::ledger::replication::{
    GroupConfig, GroupPhase, MigrationStep, PromiseUse, ReplicaChange, ReplicaId,
    ReplicationCommand, ReplicationRejection,
};
use crate::ledger::{Outcome, Restore};
use crate::replication::ReplicationOptions;

/// Like [`one_group`], with failsafe armed and two spare machines. The primary's clock is slow and
/// the others are fast, which is the worst case.
pub fn armed_group(size: usize, mode: ReplicationMode) -> Cluster {
    let mut c = Cluster::new(1, size + 2, ReplicationOptions::default());
    c.define("");
    c.has_failsafe = true;
    for machine in 0..size + 2 {
        c.machines[machine].clock.percent = if machine == 0 { 99 } else { 101 };
        c.restart(machine);
    }
    c.run_for(SECOND / 10);
    c.execute(ReplicationCommand::create_group(spec(size, mode))).unwrap();
    c.await_convergence();
    c.run_for(3 * SECOND);
    c
}

impl Cluster {
    fn cut_from_ledger(&mut self, machine: usize, duration_us: u64) {
        self.machines[machine].ledger_partition_until_us = self.now_us + duration_us;
    }

    fn begin_outage(&mut self, duration_us: u64) {
        (0..self.machines.len()).for_each(|machine| self.cut_from_ledger(machine, duration_us));
    }

    fn set_ledger_delay(&mut self, delay_us: u64) {
        self.machines.iter_mut().for_each(|machine| machine.ledger_delay_us = delay_us);
    }

    /// Cuts the primary off from the ledger for 40 s, and waits until it serves on promises.
    fn isolate_primary(&mut self) {
        self.cut_from_ledger(0, 40 * SECOND);
        self.assert_serves(3 * SECOND);
        assert!(self.group().is_served_on_promises());
    }

    /// Asserts that machine 0 acknowledges every write, and that no role or in-sync set changes.
    fn assert_serves(&mut self, duration_us: u64) {
        let state = |c: &Cluster| (c.group().round, c.group().in_sync(), c.role_changes);
        let before = state(self);
        for step in 0..duration_us / 100_000 {
            let count = usize::from(step % 3 == 0);
            let acks = self.checks.ack_count + count as u64;
            self.write_to(0, count);
            assert_eq!(
                (self.primary_of("g1"), self.checks.ack_count, state(self)),
                (Some(0), acks, before),
                "{}",
                self.describe()
            );
        }
    }

    fn assert_closed(&mut self, duration_us: u64) {
        for _ in 0..duration_us / 50_000 {
            self.run_for(50_000);
            assert_eq!(self.primary_of("g1"), None, "{}", self.describe());
        }
    }

    fn accept_loss(&mut self, node: &str) {
        let command =
            ReplicationCommand::AcceptLoss { group: "g1".into(), node: Some(node.into()) };
        self.execute_with(command, true).unwrap();
    }

    fn change_replica(&mut self, change: ReplicaChange) {
        self.execute(ReplicationCommand::ChangeReplica { group: "g1".into(), change }).unwrap();
    }
}

fn serves_through_outage(mode: ReplicationMode, duration_us: u64) {
    let mut c = armed_group(3, mode);
    c.begin_outage(duration_us);
    // A replica that returns late must not be excluded for its expired session.
    c.cut_from_ledger(2, duration_us + 4 * SECOND);
    c.assert_serves(duration_us + 6 * SECOND);
    assert!(c.group().lease > c.group().epoch() && c.group().is_armed());
}

#[test]
fn outage_rejects_no_write() {
    for mode in [Sync, Async] {
        serves_through_outage(mode, 3 * SECOND);
        serves_through_outage(mode, 30 * SECOND);
    }
}

#[test]
#[ignore = "slow"]
fn outage_of_a_day_rejects_no_write() {
    for mode in [Sync, Async] {
        serves_through_outage(mode, 86_400 * SECOND);
    }
}

#[test]
fn replica_without_a_session_vouches_for_a_primary_that_writes() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.host_params.reports_link = true;
        c.start_writers(100_000);
        c.cut_replication(1);
        c.cut_from_ledger(2, 40 * SECOND);
        c.assert_stable(25 * SECOND);
        let acks = c.checks.ack_count;
        c.assert_stable(5 * SECOND);
        assert!(c.checks.ack_count > acks, "{mode:?}: {}", c.describe());
        assert_eq!((c.primary_of("g1"), &c.group().primary_fault), (Some(0), &None));
    }
}

#[test]
fn replica_that_cannot_report_its_link_does_not_vouch_for_an_idle_primary() {
    for fault in [PermanentFault::NoLedger, PermanentFault::NoPosition] {
        let mut c = armed_group(3, Async);
        c.host_params.reports_link = true;
        c.apply_fault(2, fault);
        c.assert_stable(8 * SECOND);
        c.apply_fault(0, PermanentFault::Unreachable);
        assert_eq!(c.await_promotion(), 1, "{fault:?}");
    }
}

#[test]
fn promise_vouches_for_an_idle_primary_that_one_replica_cannot_reach() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.host_params.reports_link = true;
        c.cut_from_ledger(2, FOREVER);
        c.cut_replication(1);
        c.assert_stable(40 * SECOND);
        assert!(!c.has_fault_report, "{mode:?}");
    }
}

#[test]
fn outage_is_no_fault_of_the_primary_however_short_the_failure_timeout() {
    let kinds = [(Sync, false), (Sync, true), (Async, false), (Async, true)];
    for ((mode, is_armed), ttl_s) in kinds.into_iter().flat_map(|kind| [(kind, 2), (kind, 6)]) {
        let mut c = if is_armed { armed_group(3, mode) } else { one_group(3, mode) };
        c.alter(GroupConfig::new().failure_timeout(Duration::from_millis(500)));
        c.alter(GroupConfig::new().lease_ttl(Duration::from_secs(ttl_s)));
        c.switch_to(1);
        c.await_convergence();
        c.start_writers(50_000);
        for outage_us in [SECOND, 2 * SECOND, 3 * SECOND, 10 * SECOND] {
            c.assert_stable(5 * SECOND + outage_us / 7);
            c.begin_outage(outage_us);
            c.assert_stable(outage_us);
        }
        c.assert_stable(5 * SECOND);
        assert!(!c.has_fault_report, "{mode:?}, armed: {is_armed}");
    }
}

#[test]
fn primary_whose_promises_are_not_recorded_is_replaced() {
    let mut c = armed_group(3, Sync);
    c.machines[2].link_partition_until_us = FOREVER;
    c.run_until("the missing promise", 3 * SECOND, |c| !c.group().is_armed());
    c.cut_from_ledger(0, FOREVER);
    c.machines[2].link_partition_until_us = 0;
    // Clients find the primary through the table.
    c.run_for(3 * SECOND);
    let acks = c.checks.ack_count;
    c.start_writers(100_000);
    c.run_until("a write", 5 * SECOND, |c| {
        c.checks.ack_count > acks && c.primary_of("g1") > Some(0)
    });
}

#[test]
fn idle_primary_with_one_broken_link_serves_through_an_outage() {
    let mut c = armed_group(3, Async);
    c.host_params.reports_link = true;
    c.cut_replication(1);
    c.run_for(5 * SECOND);
    assert!(c.group().replicas[1].is_link_down);
    c.begin_outage(40 * SECOND);
    c.run_for(30 * SECOND);
    c.assert_serves(SECOND);
}

#[test]
fn slow_ledger_rejects_no_write() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.set_ledger_delay(1_200_000);
        c.assert_serves(30 * SECOND);
        c.set_ledger_delay(0);
        c.assert_serves(5 * SECOND);
    }
}

#[test]
fn suspended_primary_resumes_in_its_epoch() {
    for (size, mode, outage_us) in [
        (1, Sync, 3 * SECOND),
        (3, Sync, 3 * SECOND),
        (3, Sync, 30 * SECOND),
        (3, Async, 30 * SECOND),
    ] {
        let mut c = one_group(size, mode);
        let before = (c.group().round, c.role_changes);
        c.start_writers(50_000);
        c.begin_outage(outage_us);
        c.cut_from_ledger(0, outage_us + SECOND * 3 / 2);
        c.run_for(2 * SECOND);
        c.assert_closed(outage_us - SECOND);
        c.run_until("the resumption", SECOND, |c| c.primary_of("g1") == Some(0));
        assert!(!c.has_fault_report);
        c.is_writing = false;
        c.run_for(SECOND);
        c.assert_serves(3 * SECOND);
        assert_eq!((c.group().round, c.role_changes), before);
    }
}

#[test]
fn slow_ledger_moves_no_primary_without_failsafe() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.start_writers(50_000);
        c.set_ledger_delay(1_200_000);
        c.run_for(60 * SECOND);
        assert!(
            c.group()
                .replicas
                .iter()
                .all(|replica| replica.failure.is_none_or(|f| !f.kind.loses_ties()))
        );
        c.assert_recovers_without_loss();
        assert_eq!(c.primary_of("g1"), Some(0));
    }
}

#[test]
fn winner_is_not_blamed_for_a_slow_ledger() {
    let mut c = one_group(3, Async);
    c.set_ledger_delay(1_200_000);
    c.kill(0);
    for _ in 0..60 {
        c.run_for(SECOND);
        assert!(
            c.group().others().all(|replica| replica.failure.is_none_or(|f| !f.kind.loses_ties()))
        );
    }
    c.set_ledger_delay(0);
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn election_waits_for_an_incumbent_in_contact() {
    let mut c = one_group(3, Async);
    c.machines[0].table_lag_until_us = c.now_us + 6 * SECOND;
    // A pause ends the lease, and the primary renews its session just after the election has
    // opened.
    c.machines[0].paused_until_us = c.machines[0].process.as_ref().unwrap().renewed_us + 2_100_000;
    assert_eq!(c.await_promotion(), 0);
    assert_eq!(c.checks.events, [LOSSLESS]);
}

#[test]
fn primary_with_a_slow_connection_is_replaced() {
    let mut c = one_group(3, Sync);
    c.machines[0].ledger_delay_us = 1_200_000;
    c.run_until("a successor", 20 * SECOND, |c| c.primary_of("g1") > Some(0));
}

#[test]
fn primary_whose_lease_barely_covers_its_round_trip_is_replaced() {
    for delay_ms in (1_000..1_300).step_by(25) {
        let mut c = one_group(3, Sync);
        c.alter(GroupConfig::new().lease_ttl(Duration::from_millis(2_500)));
        c.switch_to(1);
        c.await_convergence();
        c.machines[1].ledger_delay_us = delay_ms * 1_000;
        // An election that the same server wins again would take longer.
        c.run_until("a successor", 5 * SECOND, |c| matches!(c.primary_of("g1"), Some(0 | 2)));
        c.run_for(40 * SECOND);
        assert!(c.checks.events.len() <= 3, "{delay_ms}: {:?}", c.checks.events);
        c.start_writers(50_000);
        c.await_acknowledgement(SECOND);
    }
}

/// Its promotion has made its log the furthest, so it would win each election that it is in time
/// for. A primary that has served may have acknowledged writes, and keeps its rank.
#[test]
fn winner_whose_lease_ends_before_its_gate_opens_has_failed() {
    for has_served in [false, true] {
        let mut c = one_group(3, Async);
        c.alter(GroupConfig::new().lease_ttl(Duration::from_millis(2_500)));
        c.machines[1].ledger_delay_us = if has_served { 0 } else { 450_000 };
        c.start_writers(100_000);
        c.run_for(5 * SECOND);
        c.kill(0);
        c.run_until("a winner", 10 * SECOND, |c| matches!(c.group().phase, GroupPhase::Elected(_)));
        let token = |c: &Cluster| c.machines[1].process.as_ref().unwrap().leases["g1"].token;
        c.run_until("its grant", 2 * SECOND, |c| token(c).is_some());
        c.run_for(if has_served { 5 * SECOND } else { 0 });
        c.machines[1].ledger_delay_us = 1_200_000;
        c.run_until("its promotion", 10 * SECOND, |c| c.group().is_last_primary("n2"));
        c.run_until("an election", 10 * SECOND, |c| c.group().phase == GroupPhase::Electing);
        assert_eq!(c.group().has_failed("n2"), !has_served);
        c.await_acknowledgement(if has_served { 60 * SECOND } else { 20 * SECOND });
    }
}

#[test]
fn winner_whose_holder_cannot_refresh_its_grant_is_replaced() {
    let mut c = one_group(3, Async);
    c.alter(GroupConfig::new().lease_ttl(Duration::from_millis(2_500)));
    c.machines[1].ledger_delay_us = 450_000;
    c.start_writers(100_000);
    c.run_for(5 * SECOND);
    c.kill(0);
    c.run_until("a winner", 10 * SECOND, |c| matches!(c.group().phase, GroupPhase::Elected(_)));
    // Each refresh keeps the grant alive in the ledger, but leaves too little of its TTL.
    c.machines[1].ledger_delay_us = 1_200_000;
    let elapsed_us = c.run_until("a successor", 30 * SECOND, |c| c.primary_of("g1") == Some(2));
    println!("{} ms without a primary", elapsed_us / 1_000);
}

#[test]
fn crash_takes_no_longer_than_the_lease() {
    for (mode, ttl_ms, stall_us) in
        [(Sync, 2_000, 0), (Async, 2_000, 0), (Sync, 1_000, 0), (Sync, 2_000, 400_000)]
    {
        let mut c = armed_group(3, mode);
        c.alter(GroupConfig::new().lease_ttl(Duration::from_millis(ttl_ms)));
        c.switch_to(1);
        c.await_convergence();
        c.run_for(3 * SECOND);
        c.kill(1);
        let killed_us = c.now_us;
        c.run_for(SECOND / 2);
        c.begin_outage(stall_us);
        c.await_promotion();
        assert!(c.now_us - killed_us < (ttl_ms + 500) * 1_000);
    }
}

#[test]
fn planned_changes_wait_for_no_promise() {
    let mut c = armed_group(3, Sync);
    c.switch_to(1);
    c.run_until("the switchover", 100_000, |c| c.primary_of("g1") == Some(1));
    c.await_convergence();
    c.fail_over(Some("n3"), false).unwrap();
    c.run_until("the failover", 100_000, |c| c.primary_of("g1") == Some(2));
}

#[test]
fn primary_needs_every_promise() {
    let mut c = armed_group(3, Sync);
    c.isolate_primary();
    c.cut_from_ledger(1, 20 * SECOND);
    c.machines[2].link_partition_until_us = FOREVER;
    assert_eq!(c.await_promotion(), 2);
    c.assert_recovers_without_loss();
}

#[test]
fn failover_waits_out_the_promises() {
    for delay_us in [0, 1_200_000] {
        let mut c = armed_group(2, Sync);
        c.machines[1].link_delay_us = delay_us;
        c.machines[1].callback_faults.insert("promote", CallbackFault::Slow(600_000));
        c.isolate_primary();
        // The promises keep the TTL of their epoch.
        c.alter(GroupConfig::new().lease_ttl(Duration::from_secs(1)));
        c.fail_over(None, false).unwrap();
        assert_eq!(c.await_promotion(), 1);
        c.write_to(1, 1);
        // The successor forgets the election, and the old primary is still asking.
        c.cut_from_ledger(1, 5 * SECOND);
        c.restart(1);
        c.assert_closed(4 * SECOND);
        c.assert_recovers_without_loss();
    }
}

#[test]
fn forced_release_deposes_a_primary_without_a_lease() {
    let mut c = armed_group(3, Sync);
    c.isolate_primary();
    assert_eq!(c.force_release("g1"), Outcome::ReleasedMany { count: 1 });
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn restarted_replica_waits_before_it_reports() {
    let mut c = armed_group(2, Sync);
    c.isolate_primary();
    c.restart(1);
    c.await_election();
    c.accept_loss("n2");
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn handover_in_doubt_keeps_the_gate_closed() {
    let mut c = armed_group(2, Sync);
    c.switch_to(1);
    c.run_until("the drain", SECOND, |c| c.primary_of("g1").is_none());
    c.machines.iter_mut().for_each(|machine| machine.table_lag_until_us = c.now_us + 10 * SECOND);
    c.run_until("the handover", SECOND, |c| c.group().serving().is_none());
    c.begin_outage(10 * SECOND);
    c.assert_closed(9 * SECOND);
    c.assert_recovers_without_loss();
}

#[test]
fn outage_before_the_handover_reopens_the_gate() {
    let mut c = armed_group(3, Async);
    c.stall_switchover_in_its_pause(1);
    c.begin_outage(20 * SECOND);
    c.run_until("the switchover's timeout", 6 * SECOND, |c| c.primary_of("g1") == Some(0));
}

#[test]
fn unknown_joiner_ends_no_election() {
    let mut c = armed_group(2, Sync);
    c.isolate_primary();
    c.change_replica(ReplicaChange::Add("n3".into()));
    c.run_for(SECOND);
    c.assert_serves(3 * SECOND);
    c.cut_from_ledger(1, 20 * SECOND);
    c.force_release("g1");
    c.await_election();
    c.accept_loss("n3");
    c.assert_stable(10 * SECOND);
    assert_eq!(c.primary_of("g1"), Some(0));
}

#[test]
fn joiner_that_an_outage_hides_stops_no_write() {
    let mut c = armed_group(2, Sync);
    c.cut_from_ledger(2, 20 * SECOND);
    c.change_replica(ReplicaChange::Add("n3".into()));
    c.run_for(SECOND / 10);
    c.begin_outage(10 * SECOND);
    c.assert_serves(9 * SECOND);
    c.assert_recovers_without_loss();
}

#[test]
fn joiner_that_cannot_promise_can_still_take_over() {
    let mut c = armed_group(2, Sync);
    c.machines[2].link_partition_until_us = FOREVER;
    c.change_replica(ReplicaChange::Replace { old: "n2".into(), new: "n3".into() });
    c.run_until("the replacement", 10 * SECOND, |c| c.table.migrations.is_empty());
    assert!(!c.group().is_armed());
    c.kill(0);
    assert_eq!(c.await_promotion(), 2);
}

#[test]
fn removal_of_a_dead_replica_arms_the_group() {
    let mut c = armed_group(3, Sync);
    c.kill(0);
    c.await_promotion();
    c.run_for(3 * SECOND);
    assert!(!c.group().is_armed());
    c.change_replica(ReplicaChange::Remove("n1".into()));
    c.run_until("failsafe", SECOND, |c| c.group().is_armed());
}

#[test]
fn tampered_promises_extend_nothing() {
    for tampering in [
        Tampering::Replay(None),
        Tampering::Truncate,
        Tampering::OtherHost,
        Tampering::OtherEpoch,
        Tampering::OtherCaller,
    ] {
        let mut c = armed_group(2, Sync);
        c.begin_outage(FOREVER);
        c.assert_serves(3 * SECOND);
        c.machines[1].tampering = Some(tampering);
        c.run_for(3 * SECOND);
        c.assert_closed(SECOND);
        c.machines[1].tampering = None;
        c.run_until("the gate", SECOND, |c| c.primary_of("g1") == Some(0));
    }
}

#[test]
fn isolated_primary_that_needs_the_ledger_is_replaced() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.isolate_primary();
        c.start_writers(50_000);
        c.cut_replication(2);
        assert_eq!(c.await_promotion(), 1);
    }
}

#[test]
fn isolated_primary_that_needs_an_admission_is_replaced() {
    let mut c = armed_group(3, Sync);
    c.start_writers(50_000);
    c.cut_replication(2);
    c.run_until("the exclusion", 3 * SECOND, |c| c.group().in_sync() == 2);
    c.cut_from_ledger(0, 60 * SECOND);
    c.machines[2].host_partition_until_us = 0;
    c.cut_replication(1);
    c.await_promotion();
    c.machines[1].host_partition_until_us = 0;
    c.await_acknowledgement(5 * SECOND);
}

#[test]
fn lag_in_an_outage_stays_within_the_bound() {
    let mut c = armed_group(2, Async);
    c.start_writers(50_000);
    c.begin_outage(20 * SECOND);
    c.cut_replication(1);
    c.run_for(7_200_000);
    c.assert_closed(10 * SECOND);
    c.kill(0);
    c.await_promotion();
}

#[test]
fn election_without_a_witness_claims_no_bound() {
    let mut c = armed_group(2, Async);
    let started_us = c.now_us;
    c.begin_outage(20 * SECOND);
    c.assert_serves(15 * SECOND);
    for machine in 0..2 {
        c.kill(machine);
        c.roll_back_disk(machine, "g1", started_us + 2 * SECOND);
        c.start(machine);
    }
    c.await_promotion();
    assert_eq!(c.checks.events, [UNBOUNDED]);
}

#[test]
fn loss_is_accepted_only_by_force_if_no_server_can_rule_out_promises() {
    let mut c = armed_group(2, Sync);
    (0..2).for_each(|machine| c.kill(machine));
    // After the sessions have expired, the new processes present no proof of exit.
    c.run_for(8 * SECOND);
    for machine in 0..2 {
        c.start(machine);
        c.machines[machine].process.as_mut().unwrap().sees_predecessor = false;
        c.replace_disk(machine, "g1", Disk::default());
    }
    c.checks.damaged_groups.insert("g1".into());
    c.assert_blocked();
    let accept = ReplicationCommand::AcceptLoss { group: "g1".into(), node: None };
    assert_eq!(c.execute(accept), Err(ReplicationRejection::MayBeServing));
    c.await_convergence();
}

#[test]
fn restored_table_waits_out_the_promises_of_a_lost_epoch() {
    let mut c = armed_group(2, Sync);
    let mut backup = Restore::new();
    c.ledger.snapshot(&mut |part| backup.push(part)).unwrap();
    for machine in [1, 0] {
        c.switch_to(machine);
        c.await_convergence();
    }
    c.isolate_primary();
    let last_token = c.ledger.last_token().0;
    c.ledger = backup.finish().unwrap();
    c.ledger.recover(last_token, 1, 0);
    c.reload_table();
    c.run_until("the registration", 2 * SECOND, |c| c.group().replicas[1].session.is_some());
    c.execute(ReplicationCommand::Confirm).unwrap();
    c.accept_loss("n2");
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn copy_of_a_primary_ends_no_promise() {
    let mut c = armed_group(3, Sync);
    c.machines[0].process.as_mut().unwrap().driver.restart_hosts(|| ReplicaId(7));
    c.await_election();
    c.assert_stable(SECOND);
    c.await_promotion();
}

#[test]
fn duplicate_of_a_primary_that_is_cut_off_opens_no_second_gate() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.checks.keeps_originals = true;
        let (original, clone) = (c.pid(0), c.start_clone(0));
        c.start_writers(50_000);
        c.run_for(10 * SECOND);
        assert_eq!((c.machine_of("n1"), c.primary_of("g1")), (0, Some(0)));
        c.cut_from_ledger(0, 5 * SECOND);
        c.run_until("the takeover", 5 * SECOND, |c| c.machine_of("n1") == clone);
        assert_eq!(c.primary_of("g1"), Some(0), "the promises have yet to expire");
        assert_ne!(c.await_promotion(), clone);
        c.run_for(5 * SECOND);
        assert_eq!(
            (c.machine_of("n1"), c.role(original.unwrap(), "g1")),
            (clone, HostRole::Detached)
        );
        assert!(c.checks.lost_count == 0 || mode == Async);
    }
}

#[test]
fn displaced_replica_that_returns_waits_out_the_promises_of_its_duplicate() {
    let mut c = armed_group(2, Sync);
    c.checks.keeps_originals = true;
    let (session, clone) = (c.group().replicas[1].session, c.start_clone(1));
    c.cut_from_ledger(1, 3 * SECOND);
    c.run_until("the takeover", 3 * SECOND, |c| c.machine_of("n2") == clone);
    c.run_for(6 * SECOND);
    // With the duplicate's final position, the original is proven when it returns.
    c.set_disk(1, "g1", c.disk(clone, "g1"));
    c.cut_from_ledger(0, 40 * SECOND);
    c.run_for(3 * SECOND);
    c.close(clone);
    assert_eq!(c.await_promotion(), 1);
    assert_eq!(c.group().replicas[1].session, session);
}

#[test]
fn exit_of_a_replica_ends_no_promise() {
    let mut c = armed_group(2, Sync);
    c.isolate_primary();
    c.kill_with_proof(1);
    c.start(1);
    c.run_for(SECOND / 10);
    c.force_release("g1");
    c.await_election();
    c.accept_loss("n2");
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn exit_of_a_copy_of_the_primary_ends_no_promise() {
    let mut c = armed_group(3, Sync);
    c.isolate_primary();
    c.assert_serves(5 * SECOND);
    let clone = c.start_clone(0);
    c.run_until("the registration", SECOND, |c| c.group().replicas[0].session.is_some());
    c.kill_with_proof(clone);
    assert_eq!(c.group().promise_use(), PromiseUse::Possible);
    c.await_promotion();
}

fn second_group(replicas: &[usize]) -> ReplicationCommand {
    ReplicationCommand::create_group(group_spec(2, replicas, Sync))
}

#[test]
fn dropped_group_stops_before_its_name_is_reused() {
    let mut c = armed_group(2, Sync);
    c.execute(second_group(&[1, 2])).unwrap();
    c.await_convergence();
    c.isolate_primary();
    c.execute_with(ReplicationCommand::DropGroup("g2".into()), true).unwrap();
    assert_eq!(c.execute(second_group(&[3, 4])), Err(ReplicationRejection::Dropping));
    c.run_until("the removal", 3 * SECOND, |c| c.table.group("g2").is_none());
    c.execute(second_group(&[3, 4])).unwrap();
    c.run_until("the new primary", SECOND, |c| c.primary_of("g2") == Some(2));
}

#[test]
fn unreachable_group_is_dropped_only_by_force() {
    let mut c = armed_group(2, Sync);
    c.execute(second_group(&[3, 4])).unwrap();
    c.await_convergence();
    c.kill(2);
    c.kill(3);
    c.run_for(10 * SECOND);
    let drop = ReplicationCommand::DropGroup("g2".into());
    assert_eq!(c.execute(drop.clone()), Err(ReplicationRejection::MayBeServing));
    c.execute_with(drop, true).unwrap();
    assert!(c.table.group("g2").is_none());
}

#[test]
fn fence_in_doubt_ends_with_the_isolated_primary() {
    let mut c = armed_group(2, Sync);
    c.execute(second_group(&[3, 4])).unwrap();
    c.await_convergence();
    // The target then holds a lease whose token is not its epoch.
    c.begin_outage(3 * SECOND);
    c.assert_serves(4 * SECOND);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("the fence", 5 * SECOND, |c| c.machines[0].process.as_ref().unwrap().is_fenced(0));
    c.cut_from_ledger(0, FOREVER);
    c.run_until("the cutover", 16 * SECOND, |c| step_of(c, id) == Some(MigrationStep::Cleanup));
}

#[test]
fn busy_group_reports_less_than_once_a_second_per_replica() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.start_writers(50_000);
        // Use up the burst.
        c.run_for(15 * SECOND);
        let before = c.route_ops;
        c.run_for(10 * SECOND);
        assert!((21..=26).contains(&(c.route_ops - before)), "{}", c.route_ops - before);
    }
}

#[test]
fn writes_do_not_wait_for_a_replica_that_has_died_in_an_outage() {
    for mode in [Sync, Async] {
        let mut c = armed_group(3, mode);
        c.start_writers(100_000);
        c.kill(2);
        c.machines.iter_mut().for_each(|m| m.ledger_partition_until_us = c.now_us + 12 * SECOND);
        c.run_for(12 * SECOND);
        c.run_until("the primary", 10 * SECOND, |c| c.primary_of("g1") == Some(0));
        c.await_acknowledgement(SECOND / 2);
        assert!(c.group().replicas[1].in_sync, "{mode:?}");
    }
}

#[test]
fn silence_of_a_suspended_primary_is_not_its_fault() {
    let mut c = armed_group(3, Async);
    c.host_params.reports_link = true;
    c.kill(2);
    // The dead replica counts as receiving until `failure_timeout` after its session has expired.
    c.run_for(20 * SECOND);
    c.machines.iter_mut().for_each(|m| m.ledger_partition_until_us = c.now_us + 20 * SECOND);
    c.run_for(3 * SECOND);
    // The host sends no keep-alives while its gate is closed, so the link seems to be down.
    c.host(c.pid(1).unwrap(), "g1").is_link_closed = true;
    c.run_until("the end of the outage", 30 * SECOND, |c| c.primary_of("g1").is_some());
    c.run_for(SECOND);
    c.host(c.pid(1).unwrap(), "g1").is_link_closed = false;
    c.run_for(5 * SECOND);
    assert_eq!((c.has_fault_report, c.primary_of("g1")), (false, Some(0)));
}
