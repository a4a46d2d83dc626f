//! Scenarios for each rule that ends an election, and for the epoch history. All use the default
//! timeouts.

use super::cluster::Cluster;
use super::host::{CallbackFault, Disk, Record};
use super::process::LEASE_TTL_US;
use super::scenario::{BOUNDED, FOREVER, LOSSLESS, SECOND, UNBOUNDED, one_group, spec};
use crate::ledger::HistoryKind;
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::{
    ElectionBlocker, GroupConfig, GroupPhase, GroupSpec, Persistence, ReplicationCommand,
    ReplicationRejection,
};
use crate::replication::ReplicationOptions;

impl Cluster {
    /// Waits for an election to open, and returns how long it takes.
    fn time_election(&mut self) -> u64 {
        self.run_until("an election", 5 * SECOND, |c| c.group().phase == GroupPhase::Electing);
        self.run_until("a primary", 20 * SECOND, |c| c.primary_of("g1").is_some())
    }

    /// Stops a machine's replication, and writes until its replica has left the in-sync set.
    pub fn make_stale(&mut self, machine: usize) {
        self.cut_replication(machine);
        self.start_writers(50_000);
        self.run_until("the exclusion", 7 * SECOND, |c| !c.group().replicas[machine].in_sync);
        self.is_writing = false;
        self.run_for(SECOND);
    }

    /// Gives a machine the log of another deployment.
    fn forge_log(&mut self, machine: usize, epoch: u64, records: usize) {
        let append = |head, _| self.records.append(head, Record { epoch, ..Record::default() });
        let head = (0..records).fold(0, append);
        self.replace_disk(machine, "g1", Disk { head, ..Disk::default() });
    }
}

// ---- enough reports ----------------------------------------------------------------------------

#[test]
fn proven_incumbent_resumes_alone() {
    for require_majority in [false, true] {
        let mut c = one_group(3, Async);
        c.alter(GroupConfig::new().require_majority(require_majority));
        c.kill(1);
        c.kill(2);
        c.force_release("g1");
        assert!(c.time_election() < LEASE_TTL_US / 2);
        assert_eq!(c.checks.events, [LOSSLESS]);
    }
}

#[test]
fn restarted_incumbent_does_not_resume_alone() {
    let mut c = one_group(3, Async);
    (0..3).for_each(|machine| c.kill(machine));
    c.start(0);
    c.assert_blocked();
}

#[test]
fn in_sync_replicas_suffice_although_all_have_restarted() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.stop(2);
        c.restart(0);
        c.restart(1);
        c.await_promotion();
        c.assert_recovers_without_loss();
    }
}

#[test]
fn single_survivor_waits_one_ttl_for_a_majority_and_warns() {
    let mut c = one_group(3, Async);
    c.kill_with_proof(2);
    c.kill(0);
    let elapsed_us = c.time_election();
    assert!((LEASE_TTL_US..LEASE_TTL_US + SECOND / 2).contains(&elapsed_us), "{elapsed_us}");
    assert_eq!((&c.checks.events[..], c.has_warned()), (&[BOUNDED][..], true));
}

#[test]
fn final_position_counts_toward_the_majority_if_the_winner_has_reached_it() {
    for require_majority in [false, true] {
        let mut c = one_group(3, Async);
        c.alter(GroupConfig::new().require_majority(require_majority));
        c.stop(2);
        c.write_to(0, 5);
        c.kill(0);
        assert!(c.time_election() < SECOND / 2);
        assert!(!c.has_warned());
        c.assert_recovers_without_loss();
    }
}

#[test]
fn final_position_does_not_count_if_it_is_ahead_or_outdated() {
    for has_restarted in [false, true] {
        let mut c = one_group(3, Async);
        c.alter(GroupConfig::new().require_majority(true));
        if has_restarted {
            c.stop(2);
            c.start(2);
            c.run_for(SECOND / 2);
        }
        c.cut_replication(1);
        c.write_to(0, 5);
        if has_restarted {
            c.kill_with_proof(2);
        } else {
            c.stop(2);
        }
        c.kill(0);
        c.assert_blocked();
        c.assert_recovers_without_loss();
    }
}

#[test]
fn slow_replica_is_awaited_for_ten_seconds() {
    for (delay_us, winner) in [(8 * SECOND, 2), (FOREVER, 1)] {
        let mut c = one_group(3, Async);
        c.cut_replication(1);
        c.write_to(0, 5);
        c.machines[2].callback_faults.insert("follow", CallbackFault::Slow(delay_us));
        c.kill(0);
        assert!(c.time_election() < 10 * SECOND + SECOND / 2);
        assert_eq!((c.primary_of("g1"), c.has_warned()), (Some(winner), winner == 1));
    }
}

#[test]
fn restarted_replica_is_awaited_if_it_last_reported_a_further_log() {
    let mut c = one_group(3, Async);
    c.kill_with_proof(2);
    c.cut_replication(1);
    c.write_to(0, 5);
    c.run_for(SECOND);
    c.machines[0].callback_faults.insert("follow", CallbackFault::Slow(8 * SECOND));
    c.restart(0);
    assert_eq!(c.await_promotion(), 0);
    c.assert_recovers_without_loss();
}

// ---- eligibility -------------------------------------------------------------------------------

#[test]
fn winner_that_fails_gives_way_even_to_a_shorter_log() {
    for fault in [CallbackFault::Fail, CallbackFault::FailAfterEffect] {
        let mut c = one_group(3, Async);
        c.cut_replication(2);
        c.write_to(0, 5);
        c.machines[1].callback_faults.insert("promote", fault);
        c.kill(0);
        assert!(c.time_election() < SECOND);
        assert_eq!((c.primary_of("g1"), c.has_warned()), (Some(2), true));
    }
}

#[test]
fn only_candidate_is_retried_with_a_backoff_until_an_operator_chooses_another() {
    let mut c = one_group(3, Async);
    c.make_stale(2);
    c.machines[1].callback_faults.insert("promote", CallbackFault::FailAfterEffect);
    c.kill(0);
    let before = c.records.entries();
    c.run_for(60 * SECOND);
    assert!((20..31).contains(&(c.records.entries() - before)));
    let accept = ReplicationCommand::AcceptLoss { group: "g1".into(), node: Some("n3".into()) };
    assert_eq!(c.execute(accept.clone()), Err(ReplicationRejection::BetterCopy));
    c.execute_with(accept, true).unwrap();
    assert_eq!(c.await_promotion(), 2);
}

#[test]
fn priority_decides_only_among_equals() {
    for (mode, is_behind, winner) in
        [(Sync, false, 2), (Sync, true, 2), (Async, false, 2), (Async, true, 1)]
    {
        let mut c = one_group(3, mode);
        c.set_priority(2, 200);
        if is_behind {
            c.cut_replication(2);
        }
        c.write_to(0, 5);
        c.kill(0);
        assert_eq!(c.await_promotion(), winner, "{mode:?}");
        c.assert_recovers_without_loss();
    }
}

#[test]
fn ineligible_replica_vouches_only_for_a_log_that_is_not_behind_it() {
    for has_lost_records in [false, true] {
        let mut c = one_group(3, Sync);
        c.set_priority(1, 0);
        // The floor does not cover the writes, because the primary does not report them.
        let floor_us = c.now_us;
        c.machines[0].callback_faults.insert("position", CallbackFault::Fail);
        c.write_to(0, 5);
        c.kill(0);
        c.restart(2);
        if has_lost_records {
            c.roll_back_disk(2, "g1", floor_us);
            c.assert_blocked();
            assert_eq!(c.blocker(), Some(ElectionBlocker::NoEligibleReplica(vec!["n2".into()])));
        } else {
            assert_eq!(c.await_promotion(), 2);
        }
        c.assert_recovers_without_loss();
    }
}

#[test]
fn election_ends_once_the_only_survivor_is_healthy() {
    let mut c = one_group(2, Async);
    c.machines[1].is_unhealthy = true;
    c.kill(0);
    c.assert_blocked();
    c.machines[1].is_unhealthy = false;
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn crashed_primary_wins_only_if_another_winner_would_lose_writes() {
    for (mode, is_ahead, winner) in [(Sync, true, 1), (Async, false, 1), (Async, true, 0)] {
        let mut c = one_group(3, mode);
        if is_ahead {
            c.cut_replication(0);
        }
        c.write_to(0, 5);
        c.machines[0].priority = 200;
        c.restart(0);
        assert_eq!(c.await_promotion(), winner, "{mode:?}");
        c.assert_recovers_without_loss();
    }
}

// ---- clean shutdown ----------------------------------------------------------------------------

#[test]
fn group_returns_from_a_clean_shutdown_without_one_of_its_replicas() {
    for mode in [Sync, Async] {
        let mut c = one_group(3, mode);
        c.start_writers(20_000);
        (0..3).rev().for_each(|machine| c.stop(machine));
        assert!(c.machines.iter().all(|machine| !machine.has_close_failed));
        c.start(0);
        c.start(2);
        let acks = c.checks.ack_count;
        c.run_until("a write", 2 * SECOND, |c| c.checks.ack_count > acks);
        assert_eq!(c.checks.events, [LOSSLESS]);
    }
}

#[test]
fn server_that_stopped_last_is_needed_only_if_it_has_acknowledged_a_write() {
    for writes in [0, 1] {
        let mut c = one_group(3, Async);
        c.stop(0);
        c.stop(1);
        c.write_to(2, writes);
        c.stop(2);
        c.start(0);
        c.start(1);
        if writes == 0 {
            assert_eq!(c.await_promotion(), 1);
        } else {
            c.assert_blocked();
        }
        c.assert_recovers_without_loss();
    }
}

#[test]
fn clean_shutdown_proves_only_the_next_start_at_the_same_position() {
    let damages: [fn(&mut Cluster); 2] = [
        |c| c.replace_disk(1, "g1", Disk::default()),
        |c| {
            c.machines[1].callback_faults.insert("position", CallbackFault::Fail);
            c.start(1);
            c.run_for(SECOND);
            c.kill(1);
            c.machines[1].callback_faults.clear();
        },
    ];
    for damage in damages {
        let mut c = one_group(2, Sync);
        c.kill(0);
        c.stop(1);
        damage(&mut c);
        c.start(1);
        c.assert_blocked();
        assert!(!c.group().replicas[1].is_proven());
    }
}

#[test]
fn close_drains_first_and_hands_over_to_a_lagging_replica() {
    let mut c = one_group(3, Async);
    c.machines.iter_mut().for_each(|machine| machine.replication_lag_us = 3 * SECOND);
    c.start_writers(20_000);
    c.run_for(4 * SECOND);
    c.stop(0);
    assert!(matches!(c.checks.events[..], [HistoryKind::HandedOver { .. }]));
    assert!(!c.machines[0].has_close_failed);
}

#[test]
fn close_gives_up_a_stuck_successor_for_one_that_has_caught_up() {
    let mut c = one_group(3, Async);
    c.set_priority(1, 200);
    c.cut_replication(1);
    c.write_to(0, 5);
    c.close(0);
    c.run_until("the switchover", SECOND, |c| c.primary_of("g1") == Some(2));
}

#[test]
fn close_serves_the_log_to_a_replica_that_is_not_in_sync() {
    let mut c = one_group(2, Async);
    c.make_stale(1);
    c.machines[1].host_partition_until_us = c.now_us + 2 * SECOND;
    c.close(0);
    assert_eq!(c.await_promotion(), 1);
    c.assert_recovers_without_loss();
}

#[test]
fn log_that_has_reached_the_final_position_needs_no_witness() {
    let mut c = one_group(2, Async);
    c.kill(1);
    c.stop(0);
    c.start(1);
    assert_eq!(c.await_promotion(), 1);
    assert_eq!(c.checks.events, [LOSSLESS]);
}

#[test]
fn close_fails_exactly_if_the_last_writes_are_at_risk() {
    let no_ledger: fn(&mut Cluster) = |c| c.machines[0].ledger_partition_until_us = FOREVER;
    let no_position: fn(&mut Cluster) =
        |c| _ = c.machines[0].callback_faults.insert("position", CallbackFault::Slow(FOREVER));
    let no_disk: fn(&mut Cluster) = |c| c.alter(GroupConfig::new().persistence(Persistence::None));
    for (fault, writes) in [(no_ledger, 0), (no_ledger, 5), (no_position, 5), (no_disk, 5)] {
        let mut c = one_group(3, Async);
        c.run_for(SECOND);
        c.cut_replication(0);
        fault(&mut c);
        c.write_to(0, writes);
        c.stop(0);
        c.run_for(5 * SECOND);
        assert!(c.primary_of("g1").is_some());
        assert_eq!(
            (c.machines[0].has_close_failed, c.checks.lost_count),
            (writes > 0, writes as u64)
        );
    }
}

// ---- cold start and unknown positions ----------------------------------------------------------

#[test]
fn cold_start_depends_on_the_persistence_and_needs_every_replica() {
    for (persistence, is_empty, elects) in [
        (Persistence::Fsync, false, false),
        (Persistence::Buffered, false, true),
        (Persistence::Buffered, true, false),
        (Persistence::None, true, true),
    ] {
        let mut c = one_group(3, Async);
        c.alter(GroupConfig::new().persistence(persistence));
        let backups_us = [(); 3].map(|()| {
            let backup_us = c.now_us;
            c.write_to(0, 5);
            backup_us
        });
        c.run_for(SECOND);
        for (machine, backup_us) in backups_us.into_iter().enumerate() {
            c.kill(machine);
            c.roll_back_disk(machine, "g1", if is_empty { 0 } else { backup_us });
        }
        c.start(0);
        c.start(1);
        c.assert_blocked();
        c.start(2);
        if elects {
            assert!(c.await_promotion() == 2 || is_empty);
            assert_eq!(c.checks.events, [UNBOUNDED]);
        } else {
            c.assert_blocked();
        }
    }
}

#[test]
fn buffered_sync_group_claims_no_bound_after_every_replica_has_crashed() {
    let mut c = one_group(2, Sync);
    c.alter(GroupConfig::new().persistence(Persistence::Buffered));
    c.restart(0);
    c.restart(1);
    c.await_promotion();
    assert_eq!(c.checks.events, [UNBOUNDED]);
}

#[test]
fn unknown_position_in_the_in_sync_set_beats_a_stale_one() {
    for (mode, unclean_election) in [(Async, false), (Sync, true)] {
        let mut c = one_group(3, mode);
        c.alter(
            GroupConfig::new().persistence(Persistence::Fsync).unclean_election(unclean_election),
        );
        c.make_stale(2);
        for machine in 0..2 {
            c.hide_position(machine);
            c.restart(machine);
        }
        assert_eq!(c.await_promotion(), 0);
        assert_eq!((c.checks.lost_count, &c.checks.events[..]), (0, &[UNBOUNDED][..]));
    }
}

#[test]
fn unknown_positions_wait_only_for_in_sync_replicas() {
    for is_in_sync in [false, true] {
        let mut c = one_group(3, Async);
        if !is_in_sync {
            c.make_stale(2);
        }
        c.kill(2);
        for machine in 0..2 {
            c.hide_position(machine);
            c.restart(machine);
        }
        if is_in_sync {
            c.assert_blocked();
        } else {
            assert_eq!((c.await_promotion(), c.checks.lost_count), (0, 0));
        }
    }
}

#[test]
fn accepted_loss_defaults_to_the_best_copy() {
    let mut c = one_group(3, Async);
    c.kill(0);
    c.restart(1);
    c.restart(2);
    c.replace_disk(1, "g1", Disk::default());
    c.assert_blocked();
    let accept = |node| ReplicationCommand::AcceptLoss { group: "g1".into(), node };
    assert_eq!(c.execute(accept(Some("n2".into()))), Err(ReplicationRejection::BetterCopy));
    c.execute(accept(None)).unwrap();
    assert_eq!(c.await_promotion(), 2);
}

// ---- the epoch history -------------------------------------------------------------------------

#[test]
fn log_of_an_abandoned_promotion_does_not_pass_the_floor() {
    let mut c = one_group(2, Async);
    c.machines[1].callback_faults.insert("promote", CallbackFault::FailAfterEffect);
    c.cut_replication(1);
    c.start_writers(50_000);
    c.run_for(3_500_000);
    c.machines[0].ledger_partition_until_us = c.now_us + 2_800_000;
    assert_eq!(c.await_promotion(), 0);
    c.machines[1].callback_faults.clear();
    c.run_for(4_300_000);
    c.kill(0);
    c.assert_blocked();
    assert!(matches!(c.blocker(), Some(ElectionBlocker::BehindFloor(_))));
    c.assert_recovers_without_loss();
}

#[test]
fn keep_alive_after_a_handover_does_not_raise_the_floor() {
    let mut c = one_group(3, Async);
    c.machines[1].callback_faults.insert("promote", CallbackFault::LateReturn(SECOND / 10));
    c.switch_to(1);
    c.run_until("the handover", SECOND, |c| c.group().serving().is_none());
    // Only n3 receives this record, and it receives nothing from n2.
    c.cut_replication(1);
    c.append(c.pid(0).unwrap(), "g1", |_| {});
    c.run_for(SECOND / 100);
    c.kill(0);
    assert_eq!(c.await_promotion(), 1);
    c.fail_over(Some("n3"), true).unwrap();
    assert_eq!(c.await_promotion(), 2);
    c.run_for(SECOND);
    c.kill(2);
    assert_eq!(c.await_promotion(), 1);
}

#[test]
fn replica_that_lacks_only_keep_alives_succeeds_the_successor_of_a_closed_primary() {
    for writes in [0, 1] {
        let mut c = one_group(3, Async);
        c.host_params.writes_keep_alives = true;
        c.cut_replication(2);
        c.write_to(0, writes);
        c.run_for(3 * SECOND);
        c.stop(0);
        assert_eq!(c.primary_of("g1"), Some(1));
        c.run_for(3 * SECOND);
        c.kill(1);
        if writes == 0 {
            assert_eq!(c.await_promotion(), 2);
        } else {
            c.assert_blocked();
        }
        c.assert_recovers_without_loss();
    }
}

#[test]
fn diverged_log_ranks_at_its_branch_point_and_may_win() {
    for (priority, winner) in [(200, 2), (50, 0)] {
        let mut c = one_group(3, Async);
        c.set_priority(2, priority);
        c.machines[2].is_unhealthy = true;
        c.cut_replication(0);
        c.cut_replication(2);
        c.write_to(0, 5);
        c.machines[0].ledger_partition_until_us = c.now_us + 3 * SECOND;
        assert_eq!(c.await_promotion(), 1);
        c.machines[2].is_unhealthy = false;
        c.kill(1);
        assert_eq!(c.await_promotion(), winner);
        c.heal();
        c.await_convergence();
    }
}

#[test]
fn witness_beats_a_longer_log_from_another_deployment() {
    let mut c = one_group(3, Sync);
    c.restart(0);
    c.forge_log(0, c.group().epoch().unwrap().0, 100);
    assert_eq!(c.await_promotion(), 1);
    c.assert_recovers_without_loss();
}

#[test]
fn epochs_of_a_new_group_start_above_every_reported_one() {
    let mut c = Cluster::new(1, 2, ReplicationOptions::default());
    c.define("");
    c.forge_log(0, 1, 5);
    c.forge_log(1, 9_000, 5);
    let spec = GroupSpec { primary: Some("n1".into()), ..spec(2, Sync) };
    c.execute_with(ReplicationCommand::create_group(spec), true).unwrap();
    assert_eq!(c.await_promotion(), 0);
    assert!(c.group().epoch().unwrap().0 > 9_000);
}
