//! Deterministic simulation of shards: the real ledger and shard drivers, with modelled hosts,
//! clients and faults.
//!
//! A single [`Ledger`](crate::ledger::Ledger) applies all proposals in order. Each node has a
//! lagging copy of the routing table, and its leases expire locally before they do in the ledger.
//! Its *shard driver* is the set of state machines that act on that table. A model of the host
//! replicates one log per *group*: a set of servers that store the same shards. Requests and
//! responses can be delayed or reordered, and a response can be lost after its request was applied.
//!
//! | module | purpose |
//! |---|---|
//! | [`cluster`] | the ledger, the machines and the event queue |
//! | [`process`] | a node's session, leases and gates; executes the shard driver's commands |
//! | [`host`] | logs, replication and shard copies |
//! | [`writers`] | clients that write through the routing table and gates |
//! | [`checks`] | invariants checked after every event |
//! | [`faults`] | random faults and operator commands, and healing |

mod checks;
mod cluster;
mod faults;
mod host;
mod process;
mod writers;

use std::collections::BTreeSet;

use self::cluster::Cluster;
use self::faults::{CrashPoints, STEPS};
use self::process::ShardAccess;
use super::runs::seeds;
use crate::base::Token;
use crate::ledger::routes::{
    AbortReason, FinishedMigration, MigrationKind, MigrationOutcome, MigrationStep, PrimaryOp,
    RouteCommand, RouteOp, RouteOutcome, RoutePage, RouteRow, ShardRange, group_lock_key,
};
use crate::ledger::{ComponentOutcome, Outcome, RequiredLock};
use crate::shards::{MigrationEvent, ShardOptions};

/// Minimum number of crash points that the seeds of `make sim` must cover in total.
const MIN_CRASH_POINTS: u64 = 10_000;

fn short_timeouts() -> ShardOptions {
    ShardOptions { unreachable_ms: 3_000, lead_ms: 3_000, ..ShardOptions::default() }
}

/// Creates three groups on five machines, and waits until each has a primary.
fn three_groups(seed: u64, options: ShardOptions, durable: bool) -> Cluster {
    let mut c = Cluster::new(seed, 5, options);
    c.create_group(1, &[1, 2, 3], (0, 2), durable);
    c.create_group(2, &[3, 4], (3, 5), true);
    c.create_group(3, &[5, 1, 4], (6, 7), durable);
    c.run_until("three primaries", 3_000_000, |c| {
        ["g1", "g2", "g3"].iter().all(|group| c.primary_of(group).is_some())
    });
    c
}

/// Creates two groups on disjoint machines, with infrequent replication lag checks.
fn two_groups(options: ShardOptions) -> Cluster {
    let mut c = Cluster::new(1, 3, ShardOptions { lag_ms: 20_000, ..options });
    c.create_group(1, &[1, 2], (0, 3), true);
    c.create_group(2, &[3], (4, 7), true);
    c.run_until("two primaries", 3_000_000, |c| {
        c.primary_of("g1").is_some() && c.primary_of("g2").is_some()
    });
    c
}

fn migrate(group: &str, first: u32, last: u32) -> RouteCommand {
    RouteCommand::Migrate {
        ranges: vec![ShardRange { first, last }],
        to: group.into(),
        budget_ms: 0,
    }
}

fn step_of(c: &Cluster, id: u64) -> Option<MigrationStep> {
    c.table.migrations.get(&id).map(|row| row.step)
}

fn finished_migration(c: &Cluster, id: u64) -> &FinishedMigration {
    c.table.history.iter().find(|finished| finished.row.id == id).unwrap()
}

fn aborted(reason: AbortReason) -> MigrationOutcome {
    MigrationOutcome::Aborted(reason)
}

/// Runs one simulation with random faults and commands. Returns its crash points, and a fingerprint
/// for the determinism check.
fn simulate(seed: u64) -> (CrashPoints, (u64, u64, u64)) {
    let mut c = three_groups(seed, short_timeouts(), !seed.is_multiple_of(3));
    c.start_writers(60_000);
    c.run_with_faults(12_000_000);
    let done =
        c.table.history.iter().filter(|finished| finished.end == MigrationOutcome::Done).count();
    println!(
        "seed {seed}: {} writes, {done} of {} migrations done, {:?}",
        c.checks.ack_count,
        c.table.history.len(),
        c.crashes
    );
    assert!(c.checks.ack_count > 100, "I-35: only {} writes", c.checks.ack_count);
    (c.crashes, (c.now_us, c.ledger.applied().index, c.checks.ack_count))
}

// I-24, I-25, F43.
#[test]
fn migrations_complete_or_roll_back_at_every_crash_point() {
    let (mut totals, seeds) = (CrashPoints::new(), seeds(0..24));
    let run_count = seeds.end - seeds.start;
    for seed in seeds {
        println!("seed {seed}");
        let (crashes, fingerprint) = simulate(seed);
        if seed % 16 == 0 {
            assert_eq!(fingerprint, simulate(seed).1, "I-36: seed {seed} is not deterministic");
        }
        for (step, count) in crashes {
            *totals.entry(step).or_default() += count;
        }
    }
    let points: u64 = totals.values().sum();
    println!("{run_count} seeds, {points} crash points: {totals:?}");
    if run_count > 1 {
        let missing: Vec<_> = STEPS.iter().filter(|step| !totals.contains_key(*step)).collect();
        assert!(missing.is_empty(), "I-35: no process was killed in {missing:?}");
        assert!(
            run_count < 1_000 || points >= MIN_CRASH_POINTS,
            "I-35: only {points} crash points"
        );
    }
}

#[test]
fn migration_pauses_writes_only_briefly() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.start_writers(3_000);
    c.run_for(500_000);
    c.checks.max_ack_gap_us = Default::default();
    let id = c.execute(migrate("g2", 0, 1)).unwrap();
    let elapsed_us =
        c.run_until("migration finished", 5_000_000, |c| c.table.migrations.is_empty());
    c.run_for(500_000);
    let (finished, pauses_us) = (finished_migration(&c, id), c.checks.max_ack_gap_us);
    println!("migrated in {elapsed_us} us, pauses {pauses_us:?} us, {finished:?}");
    assert_eq!(finished.end, MigrationOutcome::Done);
    assert!(finished.row.pause_us < 100_000 && pauses_us[..2].iter().all(|us| *us < 250_000));
    c.await_convergence();
}

#[test]
fn failover_loses_no_acknowledged_write() {
    for seed in 0..6 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.start_writers(10_000);
        c.run_for(1_000_000);
        let primary = c.primary_of("g1").unwrap();
        c.kill(primary);
        let killed_us = c.now_us;
        let elapsed_us = c.run_until("the next write", 10_000_000, |c| {
            c.checks.last_ack_us[..3].iter().all(|latest_us| *latest_us > killed_us)
        });
        println!("seed {seed}: {} ms without a primary", elapsed_us / 1_000);
        // The 2 s lease, plus the time to remove the dead primary from the in-sync set.
        assert!((1_000_000..3_500_000).contains(&elapsed_us));
        c.start(primary);
        c.await_convergence();
    }
}

// I-24.
#[test]
fn cutover_and_unfence_are_mutually_exclusive() {
    let mut seen = BTreeSet::new();
    for seed in 0..24 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.start_writers(20_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
        // Race with the primary's own proposal, which is in flight.
        c.run_for(seed * 150);
        let (primary, key) = (c.primary_of("g1").unwrap(), group_lock_key("g1").unwrap());
        let session = c.machines[primary].process.as_ref().unwrap().session;
        let lease_lock = RequiredLock { key, token: c.primaries["g1"].epoch };
        let step = PrimaryOp::Unfence { id, attempt: 0, note: String::new() };
        let outcome =
            c.apply_route_op(session, RouteOp::Primary { lock: lease_lock.clone(), step });
        let unfenced = matches!(
            outcome,
            Outcome::Component(ComponentOutcome::Routes(RouteOutcome::Done { .. }))
        );
        let is_cut_over = c.table.owner(0) != Some(1);
        assert_ne!(unfenced, is_cut_over, "seed {seed}: {outcome:?}");
        if unfenced {
            // A cutover for the first attempt, or for the target's former primary, has no effect.
            c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
            let current_epoch = c.primaries["g2"].epoch;
            for (attempt, target_epoch) in [(0, current_epoch), (1, Token(current_epoch.0 - 1))] {
                let step =
                    PrimaryOp::Cutover { id, attempt, target_epoch, position: 1, pause_us: 1 };
                c.apply_route_op(session, RouteOp::Primary { lock: lease_lock.clone(), step });
                assert_eq!(step_of(&c, id), Some(MigrationStep::Fence), "seed {seed}");
            }
        }
        c.run_until("migrations finished", 10_000_000, |c| c.table.migrations.is_empty());
        let finished = finished_migration(&c, id);
        assert_eq!(
            (finished.end, finished.row.attempt),
            (MigrationOutcome::Done, u32::from(unfenced))
        );
        seen.insert(unfenced);
        c.await_convergence();
    }
    assert_eq!(seen.len(), 2, "I-35: the race always had the same winner");
}

// F46.
#[test]
fn successor_keeps_the_fence() {
    for seed in 0..6 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.start_writers(10_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
        let primary = c.primary_of("g1").unwrap();
        c.kill(primary);
        c.run_until("a successor", 10_000_000, |c| c.primary_of("g1").is_some());
        assert_eq!(step_of(&c, id), Some(MigrationStep::Fence));
        let successor = c.machines[c.primary_of("g1").unwrap()].process.as_ref().unwrap();
        assert_eq!(successor.shard_access(0), ShardAccess::Fenced);
        assert_eq!(successor.shard_access(1), ShardAccess::Open("g1"));
        c.run_until("migrations finished", 10_000_000, |c| c.table.migrations.is_empty());
        assert_eq!(finished_migration(&c, id).end, MigrationOutcome::Done);
        c.start(primary);
        c.await_convergence();
    }
}

// I-24, F44.
#[test]
fn lost_cutover_response_creates_no_second_owner() {
    let mut c = two_groups(ShardOptions::default());
    c.start_writers(10_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
    // The source gets no response, and learns of the cutover only later from the table.
    let source = c.primary_of("g1").unwrap();
    c.run_for(1_500);
    (c.drops_responses, c.machines[source].table_lag_until_us) = (true, c.now_us + 1_500_000);
    c.run_until("the cutover", 1_000_000, |c| step_of(c, id) == Some(MigrationStep::Cleanup));
    let cutover_us = c.now_us;
    c.run_until("a write at the target", 1_000_000, |c| c.checks.last_ack_us[0] > cutover_us);
    assert_eq!(c.machines[source].process.as_ref().unwrap().shard_access(0), ShardAccess::Fenced);
    c.drops_responses = false;
    c.run_until("migrations finished", 10_000_000, |c| c.table.migrations.is_empty());
    assert_eq!(finished_migration(&c, id).end, MigrationOutcome::Done);
    c.await_convergence();
}

// I-25.
#[test]
fn abort_leaves_no_learner_and_no_data() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.start_writers(20_000);
    c.host_params.copy_us = 3_000_000;
    let (group, node, replaces) = ("g1".into(), "n5".into(), "n2".into());
    let shard_migration = c.execute(migrate("g2", 0, 1)).unwrap();
    let replica_migration =
        c.execute(RouteCommand::ChangeReplica { group, node, replaces }).unwrap();
    let has_data = |c: &Cluster| {
        let target = c.primary_of("g2").and_then(|primary| c.machines[primary].disks.get("g2"));
        target.is_some_and(|disk| disk.log.shards[0].is_some())
            && c.machines[4].disks.contains_key("g1")
    };
    c.run_until("data on both targets", 1_000_000, has_data);
    c.execute(RouteCommand::Abort(shard_migration)).unwrap();
    c.execute(RouteCommand::Abort(replica_migration)).unwrap();
    assert!(c.table.migrations.is_empty() && c.table.group("g1").unwrap().replica("n5").is_none());
    c.run_until("cleanup", 3_000_000, |c| c.convergence_blocker().is_none());
    c.await_convergence();
}

// F45.
#[test]
fn unreachable_target_aborts_in_30_s() {
    for is_dead in [false, true] {
        let mut c = three_groups(1, ShardOptions::default(), true);
        c.host_params.copy_us = 10_000_000;
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_for(500_000);
        let started_us = c.now_us;
        for machine in [2, 3] {
            if is_dead {
                c.kill(machine);
            } else {
                c.machines[machine].host_partition_until_us = u64::MAX;
            }
        }
        let is_finished = |c: &Cluster| c.table.migrations.is_empty();
        let elapsed_us = c.run_until("migrations finished", 40_000_000, is_finished);
        println!("{} ms, {:?}", elapsed_us / 1_000, finished_migration(&c, id));
        assert_eq!(finished_migration(&c, id).end, aborted(AbortReason::Unreachable));
        assert!((30_000_000..35_000_000).contains(&(c.now_us - started_us)));
    }
}

#[test]
fn hot_shard_aborts_with_pause_exceeded() {
    // Writes that take longer than any allowed write pause.
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.start_writers(100_000);
    c.host_params.write_us = 10_000_000;
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 60_000_000, |c| c.table.migrations.is_empty());
    let finished = finished_migration(&c, id);
    println!("{finished:?}");
    assert_eq!((finished.end, finished.row.attempt), (aborted(AbortReason::PauseExceeded), 12));
    assert!(
        finished.row.note.contains("a write in flight took longer than"),
        "{}",
        finished.row.note
    );
    // Writes that outpace the copy. A write pause is attempted only if it could be long enough.
    for (copy_us, attempts) in [(200_000, 12), (1, 0)] {
        let options = ShardOptions { abort_after_ms: 600_000, ..ShardOptions::default() };
        let mut c = three_groups(1, options, true);
        (c.host_params.copy_us, c.host_params.lag_bytes) = (copy_us, 20_000_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_until("migrations finished", 900_000_000, |c| c.table.migrations.is_empty());
        let finished = finished_migration(&c, id);
        println!("{finished:?}");
        assert_eq!(
            (finished.end, finished.row.attempt),
            (aborted(AbortReason::PauseExceeded), attempts)
        );
        assert!(finished.row.note.contains("bytes/s"), "{}", finished.row.note);
    }
}

#[test]
fn writes_wait_until_lagging_replica_leaves_in_sync_set() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.start_writers(10_000);
    c.run_for(1_000_000);
    let primary = c.primary_of("g1").unwrap();
    let laggard = (0..3).find(|machine| *machine != primary).unwrap();
    let name = c.machines[laggard].name.clone();
    c.machines[laggard].host_partition_until_us = c.now_us + 6_000_000;
    c.run_for(10_000);
    let partitioned_us = c.now_us;
    let elapsed_us =
        c.run_until("the next write", 3_000_000, |c| c.checks.last_ack_us[0] > partitioned_us);
    println!("writes waited for {} ms", elapsed_us / 1_000);
    assert!(elapsed_us >= 900_000);
    assert!(!c.table.group("g1").unwrap().replica(&name).unwrap().in_sync);
    c.await_convergence();
}

#[test]
fn last_replica_becomes_primary_once_another_catches_up() {
    let mut c = three_groups(1, short_timeouts(), true);
    c.start_writers(10_000);
    c.run_for(1_000_000);
    let primary = c.primary_of("g1").unwrap();
    let other = (0..3).find(|machine| *machine != primary).unwrap();
    c.kill(primary);
    c.kill(other);
    let group = |c: &Cluster| c.table.group("g1").unwrap().clone();
    c.run_until("one replica out of sync", 20_000_000, |c| group(c).in_sync() == 2);
    // Restart the excluded replica. The dead replica that is still marked in sync stays down.
    let excluded = [primary, other]
        .into_iter()
        .find(|machine| !group(&c).replica(&c.machines[*machine].name).unwrap().in_sync);
    let excluded = excluded.unwrap();
    c.start(excluded);
    let from_us = c.now_us;
    c.run_until("the next write", 20_000_000, |c| c.checks.last_ack_us[0] > from_us);
    c.start(if excluded == primary { other } else { primary });
    c.await_convergence();
}

#[test]
fn no_write_is_acknowledged_below_min_in_sync() {
    // Unreachable replicas cannot all be removed from the in-sync set.
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.start_writers(10_000);
    c.run_for(1_000_000);
    let primary = c.primary_of("g1").unwrap();
    for machine in (0..3).filter(|machine| *machine != primary) {
        c.machines[machine].host_partition_until_us = c.now_us + 8_000_000;
    }
    c.run_for(10_000);
    let before = c.checks.last_ack_us[0];
    c.run_for(7_000_000);
    assert_eq!(c.checks.last_ack_us[0], before);
    assert_eq!(c.table.group("g1").unwrap().in_sync(), 2);
    c.await_convergence();
    // Replicas that may have lost writes do not count until they have caught up.
    let mut c = three_groups(1, ShardOptions::default(), false);
    c.start_writers(10_000);
    c.run_for(1_000_000);
    let primary = c.primary_of("g1").unwrap();
    for machine in (0..3).filter(|machine| *machine != primary) {
        c.kill(machine);
        c.start(machine);
    }
    c.run_until("learners", 1_000_000, |c| c.table.group("g1").unwrap().in_sync() == 1);
    let alone_us = c.now_us + 5_000;
    c.run_until("the next write", 5_000_000, |c| c.checks.last_ack_us[0] > alone_us);
    assert!(c.table.group("g1").unwrap().in_sync() >= 2);
    c.await_convergence();
}

#[test]
fn three_hour_copy_is_not_aborted() {
    const HOUR_US: u64 = 3_600_000_000;
    let mut c = two_groups(ShardOptions::default());
    (c.host_params.copy_us, c.host_params.batch_us) = (3 * HOUR_US, 5_000_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    let elapsed_us =
        c.run_until("migrations finished", 4 * HOUR_US, |c| c.table.migrations.is_empty());
    assert!(elapsed_us >= 3 * HOUR_US);
    assert_eq!(finished_migration(&c, id).end, MigrationOutcome::Done);
}

#[test]
fn stalled_migration_aborts_after_an_hour() {
    let mut c = two_groups(ShardOptions::default());
    (c.host_params.copy_us, c.host_params.batch_us) = (u64::MAX, 5_000_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 4_000_000_000, |c| c.table.migrations.is_empty());
    let finished = finished_migration(&c, id);
    println!("{finished:?}");
    assert_eq!(finished.end, aborted(AbortReason::Stalled));
    assert!((3_600_000..3_660_000).contains(&(finished.ended_ms - finished.row.started_ms)));
}

#[test]
fn new_primary_reports_each_open_migration_once() {
    let mut c = two_groups(ShardOptions { copies: 3, ..ShardOptions::default() });
    (c.host_params.copy_us, c.host_params.batch_us) = (u64::MAX, 5_000_000);
    let stale = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_for(3_595_000_000);
    c.host_params.copy_us = 20_000_000;
    let resumable = c.execute(migrate("g2", 1, 1)).unwrap();
    c.run_for(1_000_000);
    (c.host_params.copy_us, c.host_params.batch_us) = (100_000, 40_000);
    let cut_over = c.execute(migrate("g2", 2, 2)).unwrap();
    c.run_until("the cutover", 5_000_000, |c| step_of(c, cut_over) == Some(MigrationStep::Cleanup));
    assert_eq!(c.notices, []);
    let primary = c.primary_of("g1").unwrap();
    c.kill(primary);
    c.run_until("migrations finished", 60_000_000, |c| c.table.migrations.is_empty());
    c.run_for(1_000_000);
    let events_of = |id: u64| -> Vec<MigrationEvent> {
        c.notices.iter().filter(|notice| notice.id == id).map(|notice| notice.event).collect()
    };
    let (copying, done) = (MigrationEvent::Resumed(MigrationStep::Copy), MigrationEvent::CleanedUp);
    assert_eq!(events_of(stale), [copying, MigrationEvent::Aborted(AbortReason::Stalled)]);
    assert_eq!(events_of(resumable), [copying, done]);
    assert_eq!(events_of(cut_over), [MigrationEvent::Resumed(MigrationStep::Cleanup), done]);
}

#[test]
fn invalid_row_blocks_only_its_own_migration() {
    let mut c = three_groups(1, ShardOptions { copies: 1, ..ShardOptions::default() }, true);
    c.start_writers(20_000);
    let invalid = c.execute(migrate("g2", 0, 0)).unwrap();
    let valid = c.execute(migrate("g2", 1, 1)).unwrap();
    c.run_for(20_000);
    // Corrupt the primary's copy of the row with a shard that belongs to another group.
    let primary = c.primary_of("g1").unwrap();
    let pid = c.machines[primary].process.as_ref().unwrap().pid;
    let mut row = c.table.migrations[&invalid].clone();
    if let MigrationKind::Shards { ranges, .. } = &mut row.kind {
        ranges.push(ShardRange { first: 6, last: 6 });
    }
    let (rev, now_us) = (c.table.rev, c.local_us(pid));
    let page = RoutePage { rev, rows: vec![RouteRow::Migration(row)], ..RoutePage::default() };
    c.process_mut(pid).unwrap().driver.update(page, now_us);
    c.table_changed(pid);
    c.run_until("valid migration finished", 5_000_000, |c| {
        !c.table.migrations.contains_key(&valid)
    });
    c.run_for(5_000_000);
    assert_eq!(finished_migration(&c, valid).end, MigrationOutcome::Done);
    assert_eq!((step_of(&c, invalid), c.table.owner(0)), (Some(MigrationStep::Copy), Some(1)));
    // The next primary has the correct row.
    c.kill(primary);
    c.run_until("migrations finished", 20_000_000, |c| c.table.migrations.is_empty());
    assert_eq!(finished_migration(&c, invalid).end, MigrationOutcome::Done);
}
