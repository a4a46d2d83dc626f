//! Scenarios with a primary that renews its lease but cannot serve, and the commands for such a
//! group. All use the default timeouts.

use super::cluster::Cluster;
use super::host::{CallbackFault, StorageFault};
use super::liveness::PermanentFault;
use super::scenario::{BOUNDED, FOREVER, SECOND, UNBOUNDED, one_group};
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::{
    ElectionBlocker, PrimaryOp, ReplicationCommand, ReplicationOp, ReplicationOutcome,
    ReplicationRejection, group_lock_key,
};
use crate::ledger::{ComponentOutcome, HistoryKind, Outcome, RequiredLock};

#[test]
fn primary_that_cannot_serve_is_replaced_after_the_failure_timeout() {
    use PermanentFault::*;
    for mode in [Sync, Async] {
        for (fault, switches_over) in
            [(HungDisk, false), (FullDisk, true), (Unreachable, false), (NoPosition, false)]
        {
            let mut c = one_group(3, mode);
            c.host_params.writes_keep_alives = true;
            c.start_writers(100_000);
            c.apply_fault(0, fault);
            c.assert_stable(9 * SECOND);
            assert_eq!(c.group().in_sync(), 3, "{mode:?} {fault:?}");
            c.run_until("a successor", 5 * SECOND, |c| c.primary_of("g1") > Some(0));
            let is_switchover = matches!(c.checks.events[..], [HistoryKind::HandedOver { .. }]);
            assert_eq!(is_switchover, switches_over, "{mode:?} {fault:?}");
            assert!(c.checks.lost_count == 0 || mode == Async && !switches_over);
            c.heal();
            c.await_convergence();
        }
    }
}

#[test]
fn silent_fault_costs_half_a_second_beyond_its_timeout() {
    use PermanentFault::*;
    for fault in [HungDisk, Unreachable, NoPosition] {
        let mut c = one_group(3, Sync);
        c.host_params.reports_link = true;
        c.start_writers(50_000);
        c.run_for(SECOND);
        c.apply_fault(0, fault);
        let failed_us = c.now_us;
        c.await_promotion();
        assert!(
            c.now_us - failed_us < 10 * SECOND + SECOND / 2,
            "{fault:?} {}",
            c.now_us - failed_us
        );
        c.assert_recovers_without_loss();
    }
}

#[test]
fn slow_or_briefly_failing_primary_keeps_its_role() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        // A command that blocks the whole server.
        c.machines[0].callback_faults.insert("position", CallbackFault::Slow(7 * SECOND));
        let acks = c.checks.ack_count;
        c.write_to(0, 1);
        c.execute_write(c.pid(0).unwrap(), "g1".into(), Some(0), 7 * SECOND);
        c.run_for(SECOND);
        c.heal();
        c.run_for(7 * SECOND);
        assert_eq!(c.checks.ack_count, acks + 2);

        c.machines[0].storage_fault = Some(StorageFault::Full);
        c.write_to(0, 5);
        c.heal();
        c.run_for(15 * SECOND);

        // A long transaction among short ones.
        c.execute_write(c.pid(0).unwrap(), "g1".into(), Some(0), 15 * SECOND);
        c.start_writers(500_000);
        c.run_for(20 * SECOND);
        assert_eq!(c.checks.events, []);
    }
}

#[test]
fn hung_host_that_admits_one_write_is_replaced_if_its_position_waits_too() {
    for position_waits in [false, true] {
        let mut c = one_group(3, Sync);
        c.execute_write(c.pid(0).unwrap(), "g1".into(), Some(0), FOREVER);
        if position_waits {
            c.machines[0].callback_faults.insert("position", CallbackFault::Slow(FOREVER));
        }
        c.run_for(15 * SECOND);
        assert_eq!(c.primary_of("g1") != Some(0), position_waits);
    }
}

#[test]
fn storage_fault_ends_although_no_client_writes_again() {
    let mut c = one_group(1, Sync);
    c.machines[0].storage_fault = Some(StorageFault::Full);
    c.write_to(0, 1);
    c.run_for(10 * SECOND);
    // The first failure after a pause is enough to bring the fault back.
    for _ in 0..2 {
        c.write_to(0, 1);
        c.run_until("the fault", 2 * SECOND, |c| c.group().primary_fault.is_some());
        let lasted = c.run_until("its end", 60 * SECOND, |c| c.group().primary_fault.is_none());
        assert!(lasted > 30 * SECOND);
    }
}

#[test]
fn leaving_primary_skips_a_successor_that_missed_its_promotion() {
    let mut c = one_group(3, Sync);
    c.set_priority(2, 0);
    c.start_writers(100_000);
    c.apply_fault(1, PermanentFault::SlowLedger);
    c.set_draining(0, true);
    c.run_until("a missed handover", 30 * SECOND, |c| c.group().replicas[1].failure.is_some());
    c.run_until("the old primary", 30 * SECOND, |c| c.primary_of("g1") == Some(0));
    c.assert_stable(25 * SECOND);

    c.machines[1].ledger_delay_us = 0;
    c.run_until("the next attempt", 60 * SECOND, |c| c.primary_of("g1") == Some(1));
}

#[test]
fn keep_alive_records_cause_no_lag() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.host_params.writes_keep_alives = true;
        c.cut_replication(2);
        c.assert_stable(15 * SECOND);
        assert_eq!(c.group().in_sync(), 3);
        c.write_to(0, 1);
        c.run_until("the exclusion", 6 * SECOND, |c| c.group().in_sync() == 2);
    }
}

#[test]
fn sync_primary_that_nobody_confirms_expels_only_if_it_can_serve_alone() {
    for (size, in_sync, primary) in [(2, 1, 0), (3, 3, 1)] {
        let mut c = one_group(size, Sync);
        c.cut_replication(0);
        c.start_writers(100_000);
        c.run_for(9 * SECOND);
        assert_eq!(c.group().in_sync(), in_sync);
        let acks = c.checks.ack_count;
        c.run_for(7 * SECOND);
        assert!(c.checks.ack_count > acks);
        assert_eq!(c.primary_of("g1"), Some(primary));
    }
}

/// Returns a `sync` pair whose only client waits for a write that the replica never gets.
fn pair_with_a_waiting_write(inject: fn(&mut Cluster)) -> Cluster {
    let mut c = one_group(2, Sync);
    c.host_params.reports_link = true;
    inject(&mut c);
    c.write_to(0, 1);
    c.run_for(SECOND * 5 / 4);
    c
}

#[test]
fn unreachable_primary_of_a_sync_pair_keeps_its_only_candidate() {
    let mut c = pair_with_a_waiting_write(|c| c.apply_fault(0, PermanentFault::Unreachable));
    assert_eq!(c.await_promotion(), 1);
    c.assert_recovers_without_loss();
}

#[test]
fn primary_of_a_sync_pair_continues_alone_if_it_is_not_the_cause() {
    let mut c = pair_with_a_waiting_write(|c| c.cut_replication(1));
    c.write_to(0, 1);
    assert_eq!(
        (c.checks.ack_count, c.group().in_sync()),
        (one_group(2, Sync).checks.ack_count + 2, 1)
    );
    for inject in [
        |c: &mut Cluster| c.kill(1),
        |c: &mut Cluster| {
            c.execute(ReplicationCommand::Pause("g1".into())).unwrap();
            c.cut_replication(1);
        },
    ] {
        assert_eq!(pair_with_a_waiting_write(inject).group().in_sync(), 1);
    }
}

#[test]
fn unreachable_async_primary_keeps_the_replicas_that_lack_its_last_writes() {
    let mut c = one_group(3, Async);
    c.cut_replication(0);
    c.write_to(0, 5);
    assert_eq!(c.await_promotion(), 1);
    assert_eq!((c.checks.lost_count, &c.checks.events[..]), (5, &[BOUNDED][..]));
}

#[test]
fn write_beyond_the_loss_bound_is_acknowledged_only_after_the_exclusion() {
    for has_ledger in [false, true] {
        let mut c = one_group(2, Async);
        c.cut_replication(1);
        c.write_to(0, 1);
        c.assert_stable(20 * SECOND);
        if !has_ledger {
            c.machines[0].ledger_partition_until_us = FOREVER;
        }
        let acks = c.checks.ack_count;
        c.write_to(0, 1);
        c.run_for(5 * SECOND);
        assert_eq!(c.checks.ack_count > acks, has_ledger);
        assert_eq!(c.primary_of("g1") == Some(0), has_ledger);
    }
}

#[test]
fn link_reports_reveal_an_unreachable_primary_of_an_idle_pair() {
    for mode in [Sync, Async] {
        let mut c = one_group(2, mode);
        c.host_params.reports_link = true;
        c.cut_replication(0);
        assert_eq!(c.await_promotion(), 1);
        c.assert_recovers_without_loss();
    }
}

#[test]
fn replica_that_keeps_restarting_does_not_vouch_for_an_unreachable_primary() {
    let mut c = one_group(3, Async);
    c.host_params.reports_link = true;
    c.cut_replication(0);
    for _ in 0..6 {
        c.kill_with_proof(2);
        c.run_for(2 * SECOND);
        c.machines[2].callback_faults.insert("follow", CallbackFault::Fail);
        c.start(2);
        c.run_for(2 * SECOND);
    }
    assert_eq!(c.primary_of("g1"), Some(1));
}

#[test]
fn replicas_that_return_get_time_to_reconnect() {
    let mut c = one_group(3, Sync);
    c.start_writers(100_000);
    for machine in &mut c.machines[1..3] {
        machine.paused_until_us = c.now_us + 8 * SECOND;
        machine.host_partition_until_us = c.now_us + 16 * SECOND;
    }
    c.assert_stable(25 * SECOND);
    assert!(!c.has_fault_report);
}

#[test]
fn primary_without_a_successor_is_kept_until_an_operator_accepts_the_loss() {
    let mut c = one_group(3, Async);
    c.set_priority(2, 0);
    c.make_stale(1);
    c.machines[0].is_unhealthy = true;
    c.assert_stable(30 * SECOND);
    assert!(c.group().primary_fault.is_some() && c.primary_of("g1") == Some(0));
    // A primary with an outdated table might still try to step down.
    let lock =
        RequiredLock { key: group_lock_key("g1").unwrap(), token: c.group().epoch().unwrap() };
    let session = c.group().replicas[0].session.unwrap();
    assert_eq!(
        c.apply_route_op(session, ReplicationOp::Primary { lock, step: PrimaryOp::StepDown }),
        Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Rejected(
            ReplicationRejection::NoSuccessor
        )))
    );
    assert_eq!(c.fail_over(None, false), Err(ReplicationRejection::NoSuccessor));
    assert_eq!(c.fail_over(Some("n3"), false), Err(ReplicationRejection::NotEligible));
    c.fail_over(Some("n2"), true).unwrap();
    assert_eq!(c.await_promotion(), 1);
    assert_eq!(c.checks.events, [UNBOUNDED]);
}

#[test]
fn failing_primary_resumes_if_its_successor_dies() {
    let mut c = one_group(2, Async);
    c.machines[0].is_unhealthy = true;
    c.run_until("the handover", 11 * SECOND, |c| c.group().serving().is_none());
    c.kill(1);
    assert_eq!(c.await_promotion(), 0);
}

#[test]
fn fault_that_all_servers_share_causes_a_failover_every_thirty_seconds() {
    let mut c = one_group(3, Async);
    c.host_params.write_us = FOREVER;
    c.start_writers(SECOND);
    c.run_for(120 * SECOND);
    assert_eq!(c.checks.events.len(), 4);
}

#[test]
fn faulty_servers_do_not_take_turns_while_a_sound_one_waits() {
    let mut c = one_group(5, Async);
    c.host_params.reports_link = true;
    (0..4).for_each(|machine| c.apply_fault(machine, PermanentFault::Unreachable));
    c.start_writers(SECOND);
    // The fourth replacement follows three backoffs.
    c.await_acknowledgement(110 * SECOND);
}

#[test]
fn each_fault_of_a_drill_costs_as_much_as_the_first() {
    let mut c = one_group(3, Sync);
    c.start_writers(SECOND / 2);
    for _ in 0..4 {
        c.apply_fault(c.primary_of("g1").unwrap(), PermanentFault::HungDisk);
        c.run_for(SECOND);
        c.await_acknowledgement(12 * SECOND);
        c.heal();
        c.run_for(25 * SECOND);
    }
}

#[test]
fn failover_waits_for_the_gate_of_a_primary_that_does_not_cooperate() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        let epoch = c.group().epoch().unwrap();
        c.machines[0].ledger_partition_until_us = FOREVER;
        assert_eq!(c.fail_over(Some("n1"), false), Err(ReplicationRejection::IsPrimary));
        c.fail_over(Some("n3"), false).unwrap();
        assert_eq!(c.await_promotion(), 2);
        c.execute(ReplicationCommand::Failover { group: "g1".into(), to: None, epoch }).unwrap();
        c.assert_stable(3 * SECOND);
        c.fail_over(None, false).unwrap();
        assert_eq!(c.await_promotion(), 1);
    }
}

#[test]
fn paused_group_changes_its_primary_only_by_a_command() {
    let mut c = one_group(3, Async);
    c.execute(ReplicationCommand::Pause("g1".into())).unwrap();
    c.machines[0].is_unhealthy = true;
    c.assert_stable(15 * SECOND);
    c.machines[0].is_unhealthy = false;
    c.run_for(SECOND);

    c.kill(0);
    c.assert_blocked();
    assert_eq!(c.blocker(), Some(ElectionBlocker::Paused));
    c.start(0);
    assert_eq!(c.await_promotion(), 0);

    c.kill(0);
    c.assert_blocked();
    c.fail_over(None, false).unwrap();
    let second = c.await_promotion();

    c.kill(second);
    c.assert_blocked();
    c.execute(ReplicationCommand::Resume("g1".into())).unwrap();
    assert_eq!(c.await_promotion(), 3 - second);
}

#[test]
fn evacuation_does_not_keep_handing_over_to_a_replica_that_cannot_be_promoted() {
    let mut c = one_group(2, Async);
    c.apply_fault(1, PermanentFault::NoPromotion);
    c.execute(ReplicationCommand::Evacuate("n1".into())).unwrap();
    c.run_for(2 * SECOND);
    c.machines[1].callback_faults.clear();
    c.assert_stable(50 * SECOND);
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn forced_failover_to_a_replica_that_fails_does_not_block_the_group() {
    for fault in [PermanentFault::Dead, PermanentFault::NoPromotion, PermanentFault::HungDisk] {
        let mut c = one_group(3, Async);
        c.make_stale(2);
        c.fail_over(Some("n3"), true).unwrap();
        c.apply_fault(2, fault);
        assert_eq!(c.await_promotion(), 1, "{fault:?}");
    }
}

#[test]
fn primary_that_no_replica_has_ever_reached_is_replaced() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.apply_fault(1, PermanentFault::Unreachable);
        c.fail_over(Some("n2"), false).unwrap();
        assert_eq!(c.await_promotion(), 1);
        assert_eq!(c.await_promotion(), 2);
    }
}

#[test]
fn deposed_primary_whose_fault_has_ended_wins_with_its_longer_log() {
    let mut c = one_group(3, Async);
    c.apply_fault(0, PermanentFault::NoPosition);
    c.run_for(4 * SECOND);
    c.cut_replication(0);
    c.write_to(0, 5);
    c.run_until("the deposal", 10 * SECOND, |c| c.group().incumbent().is_none());
    c.machines[0].callback_faults.clear();
    assert_eq!((c.await_promotion(), c.checks.lost_count), (0, 0));
}
