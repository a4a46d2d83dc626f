//! Scenarios in which a migration races with another operation. The invariants in `checks` detect
//! most failures.

use super::cluster::Cluster;
use super::host::CallbackFault;
use super::{finished_migration, migrate, step_of, three_groups};
use crate::base::Status;
use crate::ledger::replication::ReplicationMode::{self, Async, Sync};
use crate::ledger::replication::{
    MigrationOutcome, MigrationStep, ReplicationCommand, ReplicationRejection,
};
use crate::replication::ReplicationOptions;

/// Creates a source group `g1` on machines 0 and 1, and a target group `g2` on machines 2 and 3.
/// Every shard has data.
fn source_and_target(source: ReplicationMode, target: ReplicationMode) -> Cluster {
    let mut c = Cluster::new(1, 4, ReplicationOptions::default());
    c.create_group(1, &[1, 2], source);
    c.create_group(2, &[3, 4], target);
    c.define("g1=0-3 g2=4-7");
    c.await_convergence();
    c
}

fn await_success(c: &mut Cluster, id: u64) {
    c.await_convergence();
    assert_eq!(finished_migration(c, id).end, MigrationOutcome::Done);
}

#[test]
fn migrated_data_survives_a_failover_of_the_target_in_every_mode() {
    for (source, target) in [(Sync, Sync), (Sync, Async), (Async, Sync), (Async, Async)] {
        let mut c = source_and_target(source, target);
        c.start_writers(10_000);
        c.machines[3].replication_lag_us = 100_000;
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_until("the cutover", 20_000_000, |c| step_of(c, id) == Some(MigrationStep::Cleanup));
        assert_eq!(c.data(3, "g2")[0], c.data(0, "g1")[0], "the target's replica lacks the copy");
        c.kill(2);
        c.run_until("a failover", 5_000_000, |c| c.primary_of("g2") == Some(3));
        await_success(&mut c, id);
    }
}

#[test]
fn deletion_that_a_failover_undid_is_repeated() {
    let mut c = source_and_target(Async, Async);
    c.machines[1].replication_lag_us = 1_000_000;
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("the cleanup", 20_000_000, |c| c.data(0, "g1")[0] == 0 && step_of(c, id).is_none());
    c.kill(0);
    c.machines[1].host_partition_until_us = c.now_us + 1_500_000;
    c.run_until("a failover", 5_000_000, |c| c.primary_of("g1") == Some(1));
    c.run_until("the deletion", 5_000_000, |c| c.data(1, "g1")[0] == 0);
}

#[test]
fn cutover_waits_for_a_write_that_predates_the_fence() {
    let mut c = source_and_target(Sync, Sync);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_for(100_000);
    c.execute_write(c.pid(0).unwrap(), "g1".into(), Some(0), 1_000_000);
    c.run_for(1_100_000);
    await_success(&mut c, id);
}

#[test]
fn write_to_all_shards_never_overlaps_a_copy() {
    for group in ["g1", "g2"] {
        let mut c = source_and_target(Sync, Async);
        c.host_params.copy_us = 1_000_000;
        assert!(c.write_all(group, 500_000));
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_for(10_000);
        assert!(!c.write_all(group, 0));
        await_success(&mut c, id);
    }
}

#[test]
fn deletion_of_leftovers_never_removes_a_later_import() {
    for fault in [CallbackFault::Fail, CallbackFault::Slow(1_000_000)] {
        let mut c = source_and_target(Sync, Sync);
        c.host_params.copy_us = 3_000_000;
        c.machines[2].callback_faults.insert("drop_shards", fault);
        let aborted = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_for(100_000);
        c.execute(ReplicationCommand::Abort(aborted)).unwrap();
        c.run_for(100_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_for(100_000);
        c.machines[2].callback_faults.clear();
        await_success(&mut c, id);
    }
}

#[test]
fn target_rejects_a_deposed_source() {
    let mut c = source_and_target(Sync, Sync);
    c.host_params.copy_us = 4_000_000;
    let (id, epoch) = (c.execute(migrate("g2", 0, 0)).unwrap(), c.primaries["g1"].epoch);
    c.run_for(100_000);
    c.machines[0].ledger_partition_until_us = c.now_us + 4_000_000;
    c.run_until("a failover", 3_000_000, |c| c.primary_of("g1") == Some(1));
    c.run_for(500_000);
    let rejection = c.machines[2].process.as_mut().unwrap().driver.begin_import(id, epoch);
    assert_eq!(rejection.unwrap_err().status(), Status::Fenced);
    await_success(&mut c, id);
}

#[test]
fn conflicting_commands_are_rejected() {
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    let id = c.execute(migrate("g2", 0, 1)).unwrap();
    assert_eq!(c.execute(migrate("g3", 1, 2)), Err(ReplicationRejection::Busy { id }));
    assert_eq!(c.execute(migrate("g3", 2, 3)), Err(ReplicationRejection::SeveralGroups));
    assert_eq!(
        c.execute(ReplicationCommand::DropGroup("g3".into())),
        Err(ReplicationRejection::InUse)
    );
}

#[test]
fn slow_deletions_stall_no_other_group() {
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    for machine in &mut c.machines {
        machine.callback_faults.insert("drop_shards", CallbackFault::Slow(60_000_000));
    }
    c.start_writers(10_000);
    let ids = [0, 1].map(|shard| c.execute(migrate("g2", shard, shard)).unwrap());
    c.run_until("the cutovers", 5_000_000, |c| {
        ids.iter().all(|id| step_of(c, *id) == Some(MigrationStep::Cleanup))
    });
    // While n1 is deleting shards, it can still become primary of g3 and hand over g1.
    for (group, node) in [("g3", "n1"), ("g1", "n2")] {
        c.execute(ReplicationCommand::Switchover { group: group.into(), node: node.into() })
            .unwrap();
        c.run_until("the switchover", 200_000, |c| c.primary_of(group) == Some(c.machine_of(node)));
    }
    let since_us = c.now_us;
    c.run_until("writes", 1_000_000, |c| c.checks.last_ack_us.iter().all(|us| *us > since_us));
}

#[test]
fn degraded_target_receives_no_shards_and_pauses_no_writes() {
    for mode in [Sync, Async] {
        let mut c = source_and_target(mode, mode);
        c.start_writers(50_000);
        c.kill(3);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_for(20_000_000);
        assert_eq!(
            (step_of(&c, id), c.table.migrations[&id].attempt),
            (Some(MigrationStep::Copy), 0)
        );
        assert_eq!(c.execute(migrate("g2", 1, 1)), Err(ReplicationRejection::DegradedTarget));
        c.start(3);
        await_success(&mut c, id);
    }
}
