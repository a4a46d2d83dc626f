//! Scenarios for each rule that makes failover safe. The invariants in `checks` also apply to all
//! of them.

use std::time::Duration;

use super::cluster::{Cluster, group_spec};
use super::host::{CallbackFault, Disk, HostRole, OWN_DATA, Record, StorageFault};
use super::process::LEASE_TTL_US;
use super::scenario::{SECOND, UNBOUNDED, one_group, spec};
use crate::base::time::micros;
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::{
    ElectionBlocker, GroupConfig, GroupPhase, GroupSpec, Persistence, PrimaryOp, ReplicaChange,
    ReplicationCommand, ReplicationOp, ReplicationOutcome, ReplicationRejection, group_lock_key,
};
use crate::ledger::{ComponentOutcome, HistoryKind, Outcome, RequiredLock};
use crate::replication::ReplicationOptions;

// ---- detach, then report -----------------------------------------------------------------------

#[test]
fn deposed_primary_cannot_confirm_a_write_after_the_election() {
    let mut c = one_group(3, Async);
    c.machines[0].ledger_partition_until_us = c.now_us + 5 * SECOND;
    c.machines[1].callback_faults.insert("promote", CallbackFault::Slow(2 * SECOND));
    // The writes below reach n3 after n3 has reported its position, and before n2 is promoted.
    c.cut_replication(1);
    c.machines[2].replication_lag_us = 3 * SECOND;
    c.write_to(0, 5);
    assert_eq!(c.await_promotion(), 1);
    assert_eq!(c.checks.lost_count, 5);
    c.heal();
    c.await_convergence();
}

#[test]
fn replica_that_cannot_detach_does_not_report() {
    let mut c = one_group(2, Sync);
    c.machines[1].callback_faults.insert("follow", CallbackFault::Fail);
    c.kill(0);
    c.assert_blocked();
    c.assert_recovers_without_loss();
}

#[test]
fn restart_voids_a_report() {
    let mut c = one_group(2, Sync);
    c.kill(0);
    c.restart(1);
    c.assert_blocked();
    c.machines[1].callback_faults.insert("position", CallbackFault::Fail);
    c.restart(1);
    c.run_for(SECOND);
    c.start(0);
    c.assert_blocked();
    c.assert_recovers_without_loss();
}

// ---- the furthest reporter wins ----------------------------------------------------------------

#[test]
fn furthest_replica_wins() {
    let mut c = one_group(3, Async);
    c.cut_replication(1);
    c.write_to(0, 5);
    c.kill(0);
    assert_eq!(c.await_promotion(), 2);
    c.assert_recovers_without_loss();
}

#[test]
fn later_epoch_beats_a_longer_log() {
    let mut c = one_group(3, Async);
    c.cut_replication(0);
    c.machines[0].ledger_partition_until_us = c.now_us + 3 * SECOND;
    c.write_to(0, 50);
    assert_eq!(c.await_promotion(), 1);
    c.write_to(1, 2);
    c.kill(1);
    assert_eq!(c.await_promotion(), 2);
    c.heal();
    c.await_convergence();
    assert_eq!(c.checks.lost_count, 50);
}

#[test]
fn disk_of_another_group_does_not_win_by_its_epoch() {
    let mut c = one_group(3, Sync);
    c.kill(0);
    c.restart(1);
    let head = c.records.append(0, Record { epoch: 1_000, ..Record::default() });
    c.replace_disk(1, "g1", Disk { head, ..Disk::default() });
    assert_eq!(c.await_promotion(), 2);
    c.assert_recovers_without_loss();
}

// ---- unproven replicas -------------------------------------------------------------------------

#[test]
fn restarted_replica_is_not_elected_on_its_own() {
    for (mode, is_empty) in [(Sync, false), (Sync, true), (Async, false), (Async, true)] {
        let mut c = one_group(2, mode);
        c.kill(0);
        c.kill(1);
        if is_empty {
            c.replace_disk(1, "g1", Disk::default());
        }
        c.start(1);
        c.assert_blocked();
        c.assert_recovers_without_loss();
    }
}

#[test]
fn replica_that_lost_records_is_unproven_until_it_catches_up() {
    let mut c = one_group(2, Sync);
    c.cut_replication(1);
    c.host(c.pid(1).unwrap(), "g1").rolls_back = true;
    c.run_until("unproven", SECOND, |c| !c.group().replicas[1].is_proven());
    c.run_for(3 * SECOND);
    assert!(!c.group().replicas[1].is_proven());
    c.assert_recovers_without_loss();
}

#[test]
fn successor_that_lost_records_is_not_promoted() {
    let mut c = one_group(2, Sync);
    // n2 loses five records before it has reported them. Its reported position therefore does not
    // go backwards, and the ledger cannot see the loss.
    let reported_us = c.now_us;
    c.machines[1].callback_faults.insert("position", CallbackFault::Slow(SECOND / 2));
    c.write_to(0, 5);
    c.cut_replication(1);
    c.roll_back_disk(1, "g1", reported_us);
    c.switch_to(1);
    c.run_until("the handover", SECOND, |c| c.group().serving().is_none());
    assert_eq!(c.await_promotion(), 0);
    c.assert_recovers_without_loss();
}

#[test]
fn unknown_position_blocks_an_election_that_depends_on_it() {
    let mut c = one_group(2, Sync);
    c.hide_position(0);
    c.restart(0);
    c.restart(1);
    c.assert_blocked();
    assert_eq!(c.blocker(), Some(ElectionBlocker::MissingReports(vec!["n1".into()])));
}

// ---- enough reports, and the floor -------------------------------------------------------------

#[test]
fn require_majority_needs_half_of_the_replicas() {
    for (size, survivors) in [(2, 1), (3, 1), (3, 2), (4, 1), (4, 2), (5, 2), (5, 3)] {
        let mut c = one_group(size, Async);
        c.alter(GroupConfig::new().require_majority(true));
        (0..size - survivors).for_each(|machine| c.kill(machine));
        if 2 * survivors >= size {
            c.await_promotion();
        } else {
            c.assert_blocked();
        }
        c.assert_recovers_without_loss();
    }
}

#[test]
fn floor_blocks_old_disks_until_the_loss_is_accepted() {
    for (mode, is_unclean) in [(Sync, false), (Async, false), (Sync, true)] {
        let mut c = one_group(2, mode);
        c.alter(GroupConfig::new().persistence(Persistence::Fsync));
        let backup_us = c.now_us;
        c.write_to(0, 5);
        c.run_for(SECOND);
        for machine in 0..2 {
            c.restart(machine);
            c.roll_back_disk(machine, "g1", backup_us);
        }
        c.assert_blocked();
        assert!(matches!(c.blocker(), Some(ElectionBlocker::BehindFloor(_))));
        if is_unclean {
            c.alter(GroupConfig::new().unclean_election(true));
        } else {
            c.execute(ReplicationCommand::AcceptLoss {
                group: "g1".into(),
                node: Some("n2".into()),
            })
            .unwrap();
        }
        c.await_convergence();
        assert_eq!((c.checks.lost_count, &c.checks.events[..]), (5, &[UNBOUNDED][..]));
    }
}

#[test]
fn accepted_loss_lapses_when_the_named_replica_restarts() {
    let mut c = one_group(2, Sync);
    c.kill(0);
    c.restart(1);
    c.assert_blocked();
    c.execute(ReplicationCommand::AcceptLoss { group: "g1".into(), node: Some("n2".into()) })
        .unwrap();
    c.restart(1);
    c.replace_disk(1, "g1", Disk::default());
    c.assert_blocked();
}

#[test]
fn async_failover_loses_no_more_than_it_reports() {
    let mut c = one_group(3, Async);
    c.start_writers(20_000);
    c.cut_replication(0);
    c.run_for(4_500_000);
    c.machines[0].ledger_partition_until_us = c.now_us + 4 * SECOND;
    c.await_promotion();
    assert_eq!(c.checks.events, [HistoryKind::Failover { max_loss_ms: Some(7_000) }]);
    assert!(c.checks.lost_count > 200);
    // This time the replicas exceed the 5 s lag limit. They leave the in-sync set, and so cannot
    // replace the primary.
    let mut c = one_group(3, Async);
    c.start_writers(50_000);
    c.cut_replication(0);
    c.run_for(5_500_000);
    c.kill(0);
    c.assert_blocked();
    c.assert_recovers_without_loss();
}

// ---- the in-sync set ---------------------------------------------------------------------------

#[test]
fn replica_that_never_connected_is_not_in_sync() {
    for mode in [Sync, Async] {
        let mut c = Cluster::new(1, 2, ReplicationOptions::default());
        c.define("");
        c.load_data(0, "g1", 1);
        c.cut_replication(1);
        let spec = GroupSpec { primary: Some("n1".into()), ..spec(2, mode) };
        c.execute(ReplicationCommand::create_group(spec)).unwrap();
        c.run_until("a primary", SECOND, |c| c.primary_of("g1").is_some());
        for _ in 0..300 {
            c.run_for(10_000);
            assert_eq!(c.group().in_sync(), 1);
        }
        c.assert_recovers_without_loss();
    }
}

#[test]
fn lagging_replica_is_admitted_only_with_every_acknowledged_write() {
    let mut c = one_group(3, Sync);
    c.start_writers(10_000);
    c.cut_replication(2);
    c.run_until("the exclusion", 2 * SECOND, |c| c.group().in_sync() == 2);
    (c.machines[2].host_partition_until_us, c.machines[2].replication_lag_us) = (0, 200_000);
    c.run_until("the admission", 5 * SECOND, |c| c.group().in_sync() == 3);
    c.assert_recovers_without_loss();
}

#[test]
fn in_sync_set_keeps_its_minimum_size_when_the_replicas_stop() {
    let mut c = one_group(3, Sync);
    c.stop(1);
    c.stop(2);
    assert_eq!(c.group().in_sync(), 2);
}

#[test]
fn promotion_removes_the_replicas_that_did_not_report() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.kill(0);
        c.await_promotion();
        assert!(!c.group().replicas[0].in_sync);
    }
}

#[test]
fn ledger_rejects_stale_changes_to_the_in_sync_set() {
    let mut c = one_group(3, Sync);
    let (old_epoch, old_rev) = (c.group().epoch().unwrap(), c.group().rev);
    c.switch_to(1);
    c.await_promotion();
    let epoch = c.group().epoch().unwrap();
    let rev = c.group().rev;
    for (token, step, rejection) in [
        (
            old_epoch,
            PrimaryOp::Exclude { node: "n3".into() },
            ReplicationRejection::NotPrimary { current: Some(epoch) },
        ),
        (
            epoch,
            PrimaryOp::Admit { node: "n3".into(), rev: old_rev },
            ReplicationRejection::Changed { rev },
        ),
    ] {
        let lock = RequiredLock { key: group_lock_key("g1").unwrap(), token };
        let session = c.group().replicas[usize::from(token == epoch)].session.unwrap_or_default();
        let outcome = c.apply_route_op(session, ReplicationOp::Primary { lock, step });
        assert_eq!(
            outcome,
            Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Rejected(
                rejection
            )))
        );
    }
}

// ---- switchovers -------------------------------------------------------------------------------

#[test]
fn switchovers_to_a_lagging_replica_lose_nothing() {
    for mode in [Sync, Async] {
        let mut c = one_group(2, mode);
        c.machines.iter_mut().for_each(|machine| machine.replication_lag_us = 100_000);
        c.start_writers(5_000);
        for successor in [1, 0, 1, 0] {
            c.run_for(300_000);
            c.switch_to(successor);
            assert_eq!(c.await_promotion(), successor);
        }
        c.set_draining(0, true);
        assert_eq!(c.await_promotion(), 1);
        c.set_draining(0, false);
        c.run_for(300_000);
        c.close(1);
        assert_eq!(c.await_promotion(), 0);
        assert!(c.checks.events.iter().all(|e| matches!(e, HistoryKind::HandedOver { .. })));
        c.assert_recovers_without_loss();
    }
}

#[test]
fn async_handover_raises_the_floor() {
    let mut c = one_group(4, Async);
    c.cut_replication(2);
    c.cut_replication(3);
    c.write_to(0, 5);
    c.switch_to(1);
    c.run_until("the handover", SECOND, |c| c.group().serving().is_none());
    c.kill(0);
    c.kill(1);
    c.assert_blocked();
    c.assert_recovers_without_loss();
}

#[test]
fn switchover_that_times_out_reopens_the_gate() {
    let mut c = one_group(2, Async);
    let epoch = c.group().epoch();
    c.stall_switchover_in_its_pause(1);
    c.run_until("an open gate", 6 * SECOND, |c| c.primary_of("g1").is_some());
    assert_eq!((c.primary_of("g1"), c.group().epoch()), (Some(0), epoch));
    c.run_until("the cancellation", SECOND / 10, |c| c.group().successor.is_none());
    assert!(c.group().switchover_error.as_ref().unwrap().contains("did not catch up"));
}

#[test]
fn evacuation_with_a_stuck_successor_pauses_no_write() {
    let mut c = one_group(2, Async);
    c.cut_replication(1);
    c.write_to(0, 1);
    c.execute(ReplicationCommand::Evacuate("n1".into())).unwrap();
    let end_us = c.now_us + 6 * SECOND;
    c.run_until("the end", 7 * SECOND, |c| {
        assert_eq!(c.primary_of("g1"), Some(0));
        c.now_us >= end_us
    });
    assert!(c.group().switchover_error.is_some());
    c.assert_recovers_without_loss();
}

#[test]
fn close_without_a_successor_raises_the_floor() {
    let mut c = one_group(2, Async);
    c.cut_replication(1);
    c.write_to(0, 5);
    c.close(0);
    c.assert_blocked();
    assert!(matches!(c.blocker(), Some(ElectionBlocker::BehindFloor(_))));
    c.assert_recovers_without_loss();
}

// ---- follow only a promoted primary ------------------------------------------------------------

#[test]
fn replicas_do_not_follow_a_winner_whose_promotion_fails() {
    for fault in [CallbackFault::Fail, CallbackFault::Again, CallbackFault::Slow(20 * SECOND)] {
        let mut c = one_group(3, Sync);
        c.machines[1].callback_faults.insert("promote", fault);
        c.kill(0);
        assert_eq!(c.await_promotion(), 2);
        c.assert_recovers_without_loss();
    }
}

// ---- one process per name ----------------------------------------------------------------------

#[test]
fn clone_is_rejected_while_the_original_runs() {
    for original in [0, 1] {
        let mut c = one_group(2, Sync);
        let (row, clone) = (c.group().clone(), c.start_clone(original));
        c.start_writers(50_000);
        c.run_for(2 * SECOND);
        let process = c.machines[clone].process.as_ref().unwrap();
        assert_eq!(process.driver.registration_rejection(), Some(ReplicationRejection::NameInUse));
        assert_eq!((c.role(process.pid, "g1"), c.group()), (HostRole::Detached, &row));
        // The clone takes over once the original has lost contact, and then has to catch up.
        c.kill(original);
        c.run_until("the takeover", 4 * SECOND + SECOND / 5, |c| {
            c.machine_of(&row.replicas[original].node) == clone
        });
        assert!(!c.group().replicas[original].is_proven());
        c.assert_recovers_without_loss();
    }
}

// ---- never destroy data on a guess -------------------------------------------------------------

#[test]
fn new_group_with_data_waits_for_its_first_primary_to_be_named() {
    for mode in [Sync, Async] {
        let mut c = Cluster::new(1, 3, ReplicationOptions::default());
        c.define("");
        c.load_data(1, "g1", 3);
        c.load_data(2, "g1", 9);
        let data = c.disk(1, "g1").head;
        c.execute(ReplicationCommand::create_group(spec(3, mode))).unwrap();
        c.assert_blocked();
        let name =
            |node: &str| ReplicationCommand::Switchover { group: "g1".into(), node: node.into() };
        for node in ["n1", "n2"] {
            assert_eq!(c.execute(name(node)), Err(ReplicationRejection::BetterCopy));
        }
        c.execute_with(name("n2"), true).unwrap();
        assert_eq!((c.await_promotion(), c.group().in_sync()), (1, 1));
        c.await_convergence();
        assert!((0..3).all(|machine| c.records.contains(c.disk(machine, "g1").head, data)));
    }
}

#[test]
fn adopted_server_keeps_its_data_of_shards_that_another_group_owns() {
    let mut c = Cluster::new(1, 2, ReplicationOptions::default());
    c.load_data(0, "g1", 1);
    c.create_group(2, &[2], Sync);
    let spec = GroupSpec { primary: Some("n1".into()), ..group_spec(1, &[1], Sync) };
    c.execute(ReplicationCommand::create_group(spec)).unwrap();
    let owners = ["g2=0-3", "g1=4-7"].map(|owner| owner.parse().unwrap()).to_vec();
    c.execute_with(ReplicationCommand::DefineShards { number: 8, owners }, true).unwrap();
    c.await_promotion();
    c.run_for(SECOND);
    assert_ne!(c.data(0, "g1")[0], 0);
}

#[test]
fn server_with_data_is_no_spare() {
    let mut c = one_group(2, Sync);
    c.load_data(2, OWN_DATA, 1);
    let decommission = || ReplicationCommand::Decommission(vec!["n2".into()]);
    assert!(matches!(c.execute(decommission()), Err(ReplicationRejection::TooFewNodes)));
    c.machines[2].disks.clear();
    c.run_for(3 * SECOND);
    c.execute(decommission()).unwrap();
    c.replace_decommissioning();
    c.run_until("the replacement", 5 * SECOND, |c| c.group().replica_names() == ["n1", "n3"]);
}

// ---- a primary that cannot serve steps down ----------------------------------------------------

#[test]
fn primary_whose_host_fails_steps_down() {
    for mode in [Sync, Async] {
        for fault in [CallbackFault::Fail, CallbackFault::Again, CallbackFault::Slow(30 * SECOND)] {
            let mut c = one_group(3, mode);
            c.machines[0].callback_faults.insert("position", fault);
            assert_eq!(c.await_promotion(), 1, "{mode:?} {fault:?}");
            c.assert_recovers_without_loss();
        }
    }
}

#[test]
fn primary_that_lost_records_steps_down() {
    let mut c = one_group(3, Sync);
    c.host(c.pid(0).unwrap(), "g1").rolls_back = true;
    assert_eq!(c.await_promotion(), 1);
    c.assert_recovers_without_loss();
}

// ---- membership changes ------------------------------------------------------------------------

#[test]
fn election_during_a_membership_change_needs_the_old_members_too() {
    let mut c = one_group(3, Async);
    c.alter(GroupConfig::new().require_majority(true));
    // Only n1 and n2 have these writes. They are a majority of the replicas before the change.
    c.cut_replication(2);
    c.write_to(0, 5);
    let change = |change| ReplicationCommand::ChangeReplica { group: "g1".into(), change };
    c.execute(change(ReplicaChange::Remove("n2".into()))).unwrap();
    c.run_until("the removal", SECOND, |c| c.group().replicas.len() == 2);
    assert_eq!(
        c.execute(change(ReplicaChange::Add("n4".into()))),
        Err(ReplicationRejection::MembershipChanging)
    );
    c.kill(0);
    c.assert_blocked();
    c.assert_recovers_without_loss();
}

#[test]
fn late_write_of_a_deposed_primary_needs_a_majority_of_its_last_members() {
    let mut c = one_group(1, Async);
    c.write_to(0, 1);
    c.machines[0].storage_fault = Some(StorageFault::Hung);
    c.write_to(0, 2);
    // The new replica's last confirmation arrives before the new membership does.
    c.machines[0].table_lag_until_us = c.now_us + SECOND;
    let change = ReplicaChange::Add("n2".into());
    c.execute(ReplicationCommand::ChangeReplica { group: "g1".into(), change }).unwrap();
    c.run_until("the new replica", 5 * SECOND, |c| c.group().in_sync() == 2);
    assert_eq!(c.await_promotion(), 1);
    c.write_to(1, 1);
    c.assert_recovers_without_loss();
}

// ---- faults beyond the assumptions -------------------------------------------------------------

#[test]
fn election_does_not_wait_for_a_copy_that_returns_after_its_decision() {
    let mut c = one_group(2, Async);
    let before = c.disk(0, "g1");
    c.write_to(0, 1);
    // Both copies of that write vanish: n1 gets an old disk, and an empty clone replaces n2.
    let written = c.data(0, "g1");
    c.kill(0);
    c.set_disk(0, "g1", before);
    c.checks.record_destruction(written, c.data(0, "g1"));
    let clone = c.start_clone(1);
    c.kill(1);
    c.machines[clone].disks.clear();
    c.restart(clone);
    c.run_until("the takeover", 10 * SECOND, |c| c.machine_of("n2") == clone);
    c.machines[0].callback_faults.insert("promote", CallbackFault::Slow(5 * SECOND));
    c.start(0);
    c.run_until("a winner", 20 * SECOND, |c| matches!(c.group().phase, GroupPhase::Elected(_)));
    c.kill_with_proof(clone);
    c.start(1);
    c.run_until("the return", 4 * SECOND, |c| c.machine_of("n2") == 1);
    assert_eq!(c.await_promotion(), 0);
    assert_eq!(c.checks.lost_count, 1);
}

// ---- cost --------------------------------------------------------------------------------------

#[test]
fn next_write_follows_a_dead_primary_within_the_lease_ttl_plus_half_a_second() {
    for (size, mode) in [(2, Sync), (3, Sync), (5, Sync), (2, Async), (3, Async), (5, Async)] {
        let mut c = one_group(size, mode);
        // The worst case: the primary dies right after it has renewed its lease.
        let renewed_us = |c: &Cluster| c.machines[0].process.as_ref().unwrap().renewed_us;
        let before_us = renewed_us(&c);
        c.run_until("a renewal", SECOND, |c| renewed_us(c) != before_us);
        c.kill(0);
        c.start_writers(20_000);
        let acks = c.checks.ack_count;
        c.run_until("the next write", LEASE_TTL_US + SECOND / 2, |c| c.checks.ack_count > acks);
    }
}

#[test]
fn idle_group_writes_neither_to_the_ledger_nor_to_its_log() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        let before = (c.route_ops, c.records.entries());
        c.run_for(20 * SECOND);
        assert_eq!((c.route_ops, c.records.entries()), before);
    }
}

#[test]
fn altered_lease_ttl_applies_from_the_next_promotion() {
    let mut c = one_group(3, Sync);
    let epoch = c.group().epoch();
    c.alter(GroupConfig::new().lease_ttl(Duration::from_secs(4)));
    c.run_for(SECOND);
    assert_eq!((c.primary_of("g1"), c.group().epoch()), (Some(0), epoch));
    for ttl_us in [LEASE_TTL_US, 4 * SECOND] {
        assert_eq!(micros(c.group().serving().unwrap().lease_ttl), ttl_us);
        let epoch = c.group().epoch();
        c.kill(c.primary_of("g1").unwrap());
        let elapsed_us =
            c.run_until("a failover", ttl_us + SECOND / 2, |c| c.group().epoch() > epoch);
        assert!(elapsed_us >= ttl_us - SECOND, "{elapsed_us}");
        c.run_for(SECOND);
    }
}

#[test]
fn lower_lag_limit_applies_from_the_next_promotion() {
    let mut c = one_group(3, Async);
    c.alter(GroupConfig::new().lag_limit(Duration::from_secs(60)));
    c.start_writers(50_000);
    c.cut_replication(2);
    c.run_for(20 * SECOND);
    assert_eq!(c.group().in_sync(), 3);
    c.alter(GroupConfig::new().lag_limit(Duration::from_secs(1)));
    c.run_for(3 * SECOND);
    assert_eq!(c.group().in_sync(), 3);
    c.switch_to(1);
    c.run_until("the exclusion", 3 * SECOND, |c| {
        assert!(c.group().replicas[0].in_sync);
        !c.group().replicas[2].in_sync
    });
    let rev = c.group().rev;
    c.run_for(5 * SECOND);
    assert_eq!(c.group().rev, rev);
}

#[test]
fn switchover_that_is_no_longer_needed_does_not_wait_for_a_long_write() {
    for lead_us in [0, 100_000, 200_000, 300_000, 400_000] {
        let mut c = one_group(3, Async);
        c.execute_write(c.pid(0).unwrap(), "g1".into(), Some(0), 5 * SECOND);
        c.run_for(lead_us);
        c.set_draining(0, true);
        c.run_for(50_000);
        assert!(c.group().successor.is_some());
        c.set_draining(0, false);
        c.run_for(SECOND);
        assert_eq!(c.group().successor, None);
        c.assert_stable(6 * SECOND);
    }
}
