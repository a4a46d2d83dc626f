//! Deterministic simulation of replica groups and shards: the real ledger, shard drivers, holders,
//! gates and acknowledgement trackers, with modelled hosts, clients and faults.
//!
//! A single [`Ledger`](crate::ledger::Ledger) applies all proposals in order. A node's leases
//! expire locally before they expire in the ledger. The *shard driver* is a node's copy of the
//! routing table, and the state machines that act on that copy. The copy lags behind the ledger. A
//! model of the host replicates one log per group: a set of servers that store the same shards.
//! Requests and responses can be delayed or reordered, and a response can be lost after its request
//! was applied.
//!
//! In these modules, to *fence* a shard is to pause writes to it before a cutover. The *source* and
//! the *target* are the groups that a migration moves shards from and to. A *row* is a record in
//! the routing table.
//!
//! | module | purpose |
//! |---|---|
//! | [`cluster`] | the ledger, the machines and the event queue |
//! | [`process`] | a node's process; executes the shard driver's commands |
//! | [`session`] | the real holder, and the campaigns for the groups' leases |
//! | [`gates`] | the real gates, on the machines' clocks |
//! | [`host`] | callbacks, logs and replication |
//! | [`promises`] | the links between servers, and the gates that promises keep open |
//! | [`copies`] | shard copies |
//! | [`tree`] | storage for logs that can diverge |
//! | [`writers`] | clients that write through the routing table and gates |
//! | [`checks`] | invariants checked after every event |
//! | [`faults`] | random faults and operator commands, and healing |
//! | [`liveness`] | random permanent faults, and the check that the group still serves |
//! | [`scenario`] | helpers for the scenarios with one group |
//! | [`rules`] | scenarios for each rule that makes failover safe |
//! | [`elections`] | scenarios for each rule that ends an election |
//! | [`waits`] | a scenario for each wait of an election |
//! | [`failing`] | scenarios with a primary that runs but cannot serve |
//! | [`failsafe`] | scenarios with outages of the ledger, and for each rule of failsafe |
//! | [`costs`] | what a quiet group costs, and what it still notices |
//! | [`races`] | scenarios in which a migration races with another operation |

mod checks;
mod cluster;
mod copies;
mod costs;
mod elections;
mod exits;
mod failing;
mod failsafe;
mod faults;
mod fleet;
mod gates;
mod host;
mod liveness;
mod process;
mod promises;
mod races;
mod rules;
mod scenario;
mod session;
mod tree;
mod waits;
mod writers;

use std::collections::BTreeSet;
use std::time::Duration;

use self::cluster::{Cluster, group_spec};
use self::faults::{CrashPoints, STEPS};
use self::host::{CallbackFault, OWN_DATA};
use self::process::ShardAccess;
use crate::base::time::{micros, millis};
use crate::base::{LocalTime, Rng, Token};
use crate::ledger::replication::ReplicationMode::{self, Async, Sync};
use crate::ledger::replication::{
    AbortReason, FinishedMigration, GroupConfig, GroupId, MigrationKind, MigrationOp,
    MigrationOutcome, MigrationStep, PrimaryOp, ReplicaChange, ReplicationCommand, ReplicationOp,
    ReplicationOutcome, ShardRange, TablePage, TableRow, group_lock_key,
};
use crate::ledger::{ComponentOutcome, HistoryKind, Outcome, RequiredLock};
use crate::replication::{MigrationEvent, ReplicationOptions};
use crate::sweep::sweep;

/// Minimum mean number of crash points per seed. A total would depend on the length of the sweep.
const MIN_CRASH_POINTS: u64 = 4;

/// The kinds of promotion that the default seeds must cover together.
const PROMOTIONS: [&str; 4] =
    ["switchover", "lossless failover", "bounded failover", "unbounded failover"];

/// They must also cover writes that only promises have allowed.
const PROMISED: &str = "write on promises";

fn short_timeouts() -> ReplicationOptions {
    ReplicationOptions {
        unreachable: Duration::from_millis(3_000),
        callback_timeout: Duration::from_millis(3_000),
        ..ReplicationOptions::default()
    }
}

/// Creates three groups on five machines, and waits until each has a primary.
fn three_groups(seed: u64, options: ReplicationOptions, mode: ReplicationMode) -> Cluster {
    let mut c = Cluster::new(seed, 5, options);
    c.create_group(1, &[1, 2, 3], mode);
    c.create_group(2, &[3, 4], mode);
    c.create_group(3, &[5, 1, 4], mode);
    c.define("g1=0-2 g2=3-5 g3=6-7");
    c.run_until("three primaries", 3_000_000, |c| {
        ["g1", "g2", "g3"].iter().all(|group| c.primary_of(group).is_some())
    });
    c
}

/// Creates two groups on disjoint machines, with a lag limit of 20 s.
fn two_groups(options: ReplicationOptions) -> Cluster {
    let mut c = Cluster::new(1, 3, options);
    c.group_config = GroupConfig::new().lag_limit(Duration::from_secs(20));
    c.create_group(1, &[1, 2], Sync);
    c.create_group(2, &[3], Sync);
    c.define("g1=0-3 g2=4-7");
    c.run_until("two primaries", 3_000_000, |c| {
        c.primary_of("g1").is_some() && c.primary_of("g2").is_some()
    });
    c
}

fn migrate(group: &str, first: u32, last: u32) -> ReplicationCommand {
    ReplicationCommand::Migrate {
        ranges: vec![ShardRange { first, last }],
        to: group.into(),
        max_pause: None,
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

/// Creates three groups of random sizes and modes on five machines. A sixth machine has data that
/// belongs to no group.
fn random_groups(seed: u64) -> Cluster {
    // Even seeds set `lag_ms` to 0, which selects the default lag limit (5 s in `async` mode). Odd
    // seeds use 1.5 s, so that faults push the replicas of `async` groups over the limit more
    // often.
    let mut c = Cluster::new(seed, 6, short_timeouts());
    if !seed.is_multiple_of(3) {
        c.enable_failsafe();
    }
    c.load_data(5, OWN_DATA, 1);
    for number in 1..=3 {
        let size = [1, 2, 2, 3, 3, 3, 4, 5][c.rng.below(8) as usize];
        let first = c.rng.below(5) as usize;
        let replicas: Vec<usize> = (first..first + size).map(|index| index % 5 + 1).collect();
        let mode = if c.chance(50) { Sync } else { Async };
        let mut spec = group_spec(number, &replicas, mode);
        spec.config = c.random_settings(mode);
        if !seed.is_multiple_of(2) {
            spec.config = spec.config.lag_limit(Duration::from_millis(1_500));
        }
        if number == 1 && c.chance(30) {
            c.load_data(first, "g1", 30);
            spec.primary = Some(spec.replicas[0].clone());
        }
        c.execute(ReplicationCommand::create_group(spec)).unwrap();
    }
    c.define("g1=0-2 g2=3-5 g3=6-7");
    c.await_convergence();
    c
}

/// Runs one simulation with random faults and commands. Returns its coverage, and a fingerprint for
/// the determinism check.
fn simulate(seed: u64) -> (CrashPoints, (u64, u64, u64)) {
    let mut c = random_groups(seed);
    c.start_writers(30_000);
    c.run_with_faults(15_000_000);
    let done =
        c.table.history.iter().filter(|finished| finished.end == MigrationOutcome::Done).count();
    println!(
        "seed {seed}: {} writes, {} lost, {} promotions, {done} of {} migrations done, {:?}",
        c.checks.ack_count,
        c.checks.lost_count,
        c.checks.events.len(),
        c.table.history.len(),
        c.crashes
    );
    for event in &c.checks.events {
        let kind = match event {
            HistoryKind::Failover { max_loss_ms: None } => "unbounded failover",
            HistoryKind::Failover { max_loss_ms: Some(0) } => "lossless failover",
            HistoryKind::Failover { .. } => "bounded failover",
            _ => "switchover",
        };
        *c.crashes.entry(kind).or_default() += 1;
    }
    if c.checks.promised_acks > 0 {
        *c.crashes.entry(PROMISED).or_default() += c.checks.promised_acks;
    }
    (c.crashes, (c.now_us, c.ledger.applied().index, c.checks.ack_count))
}

/// Runs one seed of the simulator `shards`.
pub(super) fn run_shards(seed: u64) {
    simulate(seed);
}

/// Runs one seed of the simulator `groups`.
pub(super) fn run_groups(seed: u64) {
    liveness::simulate(seed);
}

#[test]
#[ignore = "slow"]
fn migrations_complete_or_roll_back_at_every_crash_point() {
    let (mut totals, mut writes) = (CrashPoints::new(), 0);
    let run_count = sweep(0..24, |seed| {
        let (crashes, fingerprint @ (_, _, acknowledged)) = simulate(seed);
        writes += acknowledged;
        if seed % 16 == 0 {
            assert_eq!(fingerprint, simulate(seed).1, "seed {seed} is not deterministic");
        }
        for (step, count) in crashes {
            *totals.entry(step).or_default() += count;
        }
    });
    let points: u64 = STEPS.iter().filter_map(|step| totals.get(step)).sum();
    println!("{run_count} seeds, {points} crash points: {totals:?}");
    if run_count >= 24 {
        // The faults of one seed may leave no group with a primary.
        assert!(writes > 20 * run_count, "only {writes} acknowledged writes in {run_count} seeds");
        let missing: Vec<_> = STEPS
            .iter()
            .chain(&PROMOTIONS)
            .chain(&[PROMISED])
            .filter(|step| !totals.contains_key(*step))
            .collect();
        assert!(missing.is_empty(), "no seed covered these cases: {missing:?}");
        let is_enough = run_count < 1_000 || points >= MIN_CRASH_POINTS * run_count;
        assert!(is_enough, "only {points} crash points in {run_count} seeds");
    }
}

#[test]
fn migration_pauses_writes_only_briefly() {
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    // Write often, so that a random gap between two writes to a shard cannot pass for a pause.
    c.start_writers(1_000);
    c.run_for(500_000);
    c.checks.max_ack_gap_us = Default::default();
    let id = c.execute(migrate("g2", 0, 1)).unwrap();
    let elapsed_us =
        c.run_until("migration finished", 5_000_000, |c| c.table.migrations.is_empty());
    c.run_for(500_000);
    let (finished, pauses_us) = (finished_migration(&c, id), c.checks.max_ack_gap_us);
    println!("migrated in {elapsed_us} us, pauses {pauses_us:?} us, {finished:?}");
    assert_eq!(finished.end, MigrationOutcome::Done);
    assert!(
        micros(finished.row.pause.unwrap()) < 100_000
            && pauses_us[..2].iter().all(|us| *us < 250_000)
    );
    c.await_convergence();
}

#[test]
fn failover_loses_no_acknowledged_write() {
    for seed in 0..3 {
        let mut c = three_groups(seed, ReplicationOptions::default(), Sync);
        c.start_writers(5_000);
        c.run_for(1_000_000);
        let primary = c.primary_of("g1").unwrap();
        c.kill(primary);
        let killed_us = c.now_us;
        let elapsed_us = c.run_until("the next write", 10_000_000, |c| {
            c.checks.last_ack_us[..3].iter().all(|latest_us| *latest_us > killed_us)
        });
        println!("seed {seed}: {} ms without a primary", elapsed_us / 1_000);
        assert!((1_000_000..process::LEASE_TTL_US + 500_000).contains(&elapsed_us));
        c.start(primary);
        c.await_convergence();
    }
}

#[test]
fn fence_applies_only_once_the_current_primary_has_seen_it() {
    let mut c = Cluster::new(1, 4, ReplicationOptions::default());
    c.enable_failsafe();
    c.create_group(1, &[1, 2, 3], Async);
    c.create_group(2, &[4], Async);
    c.define("g1=0-3 g2=4-7");
    c.await_convergence();
    let old = c.primary_of("g1").unwrap();
    let healed_us = c.now_us + 8_000_000;
    c.machines[old].ledger_partition_until_us = healed_us;
    c.machines[old].link_partition_until_us = healed_us;
    // This change completes the old primary's watch. Its next watch returns the fence.
    c.execute(ReplicationCommand::Pause("g2".into())).unwrap();
    let new = c.await_promotion();
    c.run_for(healed_us - 1_000_000 - c.now_us);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("the fence", 1_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
    c.machines[new].paused_until_us = healed_us + 100_000;
    c.run_for(healed_us + 50_000 - c.now_us);
    let acks = c.checks.ack_count;
    c.write_to(new, 1);
    c.run_until("the acknowledgement", 1_000_000, |c| c.checks.ack_count > acks);
    c.assert_recovers_without_loss();
}

#[test]
fn cutover_and_unfence_are_mutually_exclusive() {
    let mut seen = BTreeSet::new();
    for seed in 0..12 {
        let mut c = three_groups(seed, ReplicationOptions::default(), Sync);
        c.start_writers(10_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
        // An `Unfence` abandons the cutover attempt and resumes writes. Submit one after a varying
        // delay, so that it races with the primary's proposal of the cutover.
        c.run_for(seed * 2_000);
        let (primary, key) = (c.primary_of("g1").unwrap(), group_lock_key("g1").unwrap());
        let session = c.machines[primary].process.as_ref().unwrap().session;
        let lease_lock = RequiredLock { key, token: c.primaries["g1"].epoch };
        let step = PrimaryOp::Migrate {
            id,
            step: MigrationOp::Unfence { attempt: 0, note: String::new() },
        };
        let outcome =
            c.apply_route_op(session, ReplicationOp::Primary { lock: lease_lock.clone(), step });
        let unfenced = matches!(
            outcome,
            Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Done { .. }))
        );
        let is_cut_over = c.table.owner(0) != Some(GroupId(1));
        assert_ne!(unfenced, is_cut_over, "seed {seed}: {outcome:?}");
        if unfenced {
            // A cutover has no effect if it names the abandoned attempt (attempt 0), or an earlier
            // epoch of the target group.
            c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
            let current_epoch = c.primaries["g2"].epoch;
            c.run_until("its acknowledgement", 1_000_000, |c| {
                c.table.migrations[&id].target_epoch == Some(current_epoch)
            });
            for (attempt, target_epoch) in [(0, current_epoch), (1, Token(current_epoch.0 - 1))] {
                let step = PrimaryOp::Migrate {
                    id,
                    step: MigrationOp::Cutover {
                        attempt,
                        target_epoch,
                        position: 1,
                        pause: Duration::from_micros(1),
                    },
                };
                c.apply_route_op(
                    session,
                    ReplicationOp::Primary { lock: lease_lock.clone(), step },
                );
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
    assert_eq!(seen.len(), 2, "the race always had the same winner");
}

#[test]
fn successor_keeps_the_fence() {
    for seed in 0..3 {
        let mut c = three_groups(seed, ReplicationOptions::default(), Sync);
        c.start_writers(5_000);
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

#[test]
fn lost_cutover_response_creates_no_second_owner() {
    let mut c = two_groups(ReplicationOptions::default());
    c.start_writers(5_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MigrationStep::Fence));
    // The source gets no response, and learns of the cutover only later from the table.
    let source = c.primary_of("g1").unwrap();
    c.run_until("its acknowledgement", 1_000_000, |c| {
        c.table.migrations[&id].target_epoch.is_some()
    });
    let acknowledged_rev = c.table.rev;
    c.run_until("the source's table", 1_000_000, |c| {
        c.machines[source].process.as_ref().unwrap().driver.table().rev >= acknowledged_rev
    });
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

#[test]
fn abort_leaves_no_new_replica_and_no_data() {
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    c.start_writers(10_000);
    // The new_replica, n5, lags too much to be admitted to the in-sync set.
    (c.host_params.copy_us, c.machines[4].replication_lag_us) = (3_000_000, 700_000);
    let (group, node, replaces) = ("g1".into(), "n5".into(), "n2".into());
    let shard_migration = c.execute(migrate("g2", 0, 1)).unwrap();
    let replica_migration = c
        .execute(ReplicationCommand::ChangeReplica {
            group,
            change: ReplicaChange::Replace { old: replaces, new: node },
        })
        .unwrap();
    let has_data = |c: &Cluster| {
        c.primary_of("g2").is_some_and(|primary| c.data(primary, "g2")[0] != 0)
            && c.machines[4].disks.contains_key("g1")
    };
    c.run_until("data on both targets", 1_000_000, has_data);
    c.execute(ReplicationCommand::Abort(shard_migration)).unwrap();
    c.execute(ReplicationCommand::Abort(replica_migration)).unwrap();
    assert!(c.table.migrations.is_empty() && c.table.group("g1").unwrap().replica("n5").is_none());
    c.run_until("cleanup", 3_000_000, |c| c.convergence_blocker().is_none());
    c.await_convergence();
}

#[test]
fn unreachable_target_aborts_in_30_s() {
    for is_dead in [false, true] {
        let mut c = three_groups(1, ReplicationOptions::default(), Sync);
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
    // Case 1: writes take longer than any allowed write pause.
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    c.start_writers(50_000);
    c.host_params.write_us = 10_000_000;
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 60_000_000, |c| c.table.migrations.is_empty());
    let finished = finished_migration(&c, id);
    println!("{finished:?}");
    assert_eq!((finished.end, finished.row.attempt), (aborted(AbortReason::PauseExceeded), 12));
    assert!(
        finished.row.note.as_ref().unwrap().contains("a write in flight took longer than"),
        "{}",
        finished.row.note.as_ref().unwrap()
    );
    // Case 2: the target never confirms the final writes.
    let mut c = two_groups(ReplicationOptions::default());
    c.machines[0].callback_faults.insert("copy_finish", CallbackFault::Again);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 60_000_000, |c| c.table.migrations.is_empty());
    let finished = finished_migration(&c, id);
    assert_eq!((finished.end, finished.row.attempt), (aborted(AbortReason::PauseExceeded), 12));
    // Case 3: writes outpace the copy. The source first waits until the lag has not improved for
    // 3 s. It then pauses writes only if the target could catch up in the longest allowed pause.
    for (copy_lag_us, attempts, wait_us) in [(1_000_000, 1, 3_000_000), (5_000_000, 0, 50_000_000)]
    {
        let mut c = two_groups(ReplicationOptions {
            abort_after: Duration::from_millis(50_000),
            ..ReplicationOptions::default()
        });
        (c.host_params.batch_us, c.host_params.copy_lag_us) = (200_000, copy_lag_us);
        // Write often, so that the target cannot catch up during a gap between writes.
        c.start_writers(25_000);
        let id = c.execute(migrate("g2", 0, 0)).unwrap();
        let elapsed_us = c.run_until("an attempt or the abort", 900_000_000, |c| {
            c.table.migrations.get(&id).is_none_or(|row| row.attempt == 1)
        });
        assert!(elapsed_us >= wait_us, "{elapsed_us}");
        let row = c.table.migrations.get(&id).unwrap_or_else(|| &finished_migration(&c, id).row);
        assert_eq!(row.attempt, attempts);
        assert!(
            row.note.as_ref().unwrap().contains("the target lags by"),
            "{}",
            row.note.as_ref().unwrap()
        );
        assert!(
            attempts == 1 || finished_migration(&c, id).end == aborted(AbortReason::PauseExceeded)
        );
    }
}

#[test]
fn writes_wait_until_lagging_replica_leaves_in_sync_set() {
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    c.start_writers(5_000);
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
    let mut c = three_groups(1, short_timeouts(), Sync);
    c.start_writers(20_000);
    c.run_for(1_000_000);
    c.kill(0);
    c.kill(1);
    let group = |c: &Cluster| c.table.group("g1").unwrap().clone();
    c.run_until("one replica out of sync", 20_000_000, |c| group(c).in_sync() == 2);
    // Restart the excluded replica. The dead replica that is still marked in sync stays down.
    c.start(group(&c).replicas.iter().position(|replica| !replica.in_sync).unwrap());
    let from_us = c.now_us;
    c.run_until("the next write", 20_000_000, |c| c.checks.last_ack_us[0] > from_us);
    c.await_convergence();
}

#[test]
fn no_write_is_acknowledged_below_min_in_sync() {
    // Both followers become unreachable. Excluding one would not let writes complete.
    let mut c = three_groups(1, ReplicationOptions::default(), Sync);
    c.start_writers(5_000);
    c.run_for(1_000_000);
    let primary = c.primary_of("g1").unwrap();
    for machine in (0..3).filter(|machine| *machine != primary) {
        c.machines[machine].host_partition_until_us = c.now_us + 5_000_000;
    }
    c.run_for(10_000);
    let before = c.checks.last_ack_us[0];
    c.run_for(4_000_000);
    assert_eq!(c.checks.last_ack_us[0], before);
    assert_eq!(c.table.group("g1").unwrap().in_sync(), 3);
    c.await_convergence();
}

#[test]
#[ignore = "slow"]
fn three_hour_copy_is_not_aborted() {
    const HOUR_US: u64 = 3_600_000_000;
    let mut c = two_groups(ReplicationOptions::default());
    (c.host_params.copy_us, c.host_params.batch_us) = (3 * HOUR_US, 5_000_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    let elapsed_us =
        c.run_until("migrations finished", 4 * HOUR_US, |c| c.table.migrations.is_empty());
    assert!(elapsed_us >= 3 * HOUR_US);
    assert_eq!(finished_migration(&c, id).end, MigrationOutcome::Done);
}

#[test]
#[ignore = "slow"]
fn stalled_migration_aborts_after_an_hour() {
    let mut c = two_groups(ReplicationOptions::default());
    (c.host_params.copy_us, c.host_params.batch_us) = (u64::MAX, 5_000_000);
    let id = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 4_000_000_000, |c| c.table.migrations.is_empty());
    let finished = finished_migration(&c, id);
    println!("{finished:?}");
    assert_eq!(finished.end, aborted(AbortReason::Stalled));
    assert!((3_600_000..3_660_000).contains(&millis(finished.ended_at - finished.row.started_at)));
}

#[test]
fn new_primary_reports_each_open_migration_once() {
    let options = ReplicationOptions {
        copies: 3,
        abort_after: Duration::from_millis(30_000),
        ..ReplicationOptions::default()
    };
    let mut c = two_groups(options);
    // The first migration makes progress once and then stalls. Its `abort_after_ms` limit expires
    // during the failover below.
    (c.host_params.copy_us, c.host_params.copy_lag_us) = (1, 3_600_000_000);
    let stale = c.execute(migrate("g2", 0, 0)).unwrap();
    c.run_for(28_000_000);
    (c.host_params.copy_us, c.host_params.copy_lag_us) = (20_000_000, 0);
    let resumable = c.execute(migrate("g2", 1, 1)).unwrap();
    c.run_for(1_000_000);
    c.host_params.copy_us = 100_000;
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
    let mut c =
        three_groups(1, ReplicationOptions { copies: 1, ..ReplicationOptions::default() }, Sync);
    c.start_writers(10_000);
    let invalid = c.execute(migrate("g2", 0, 0)).unwrap();
    let valid = c.execute(migrate("g2", 1, 1)).unwrap();
    c.run_for(20_000);
    // Corrupt the primary's copy of the migration's row: add a shard that another group owns.
    let primary = c.primary_of("g1").unwrap();
    let pid = c.machines[primary].process.as_ref().unwrap().pid;
    let mut row = c.table.migrations[&invalid].clone();
    if let MigrationKind::Shards { ranges, .. } = &mut row.kind {
        ranges.push(ShardRange { first: 6, last: 6 });
    }
    let (rev, now_us) = (c.table.rev, c.local_us(pid));
    let page = TablePage { rev, rows: vec![TableRow::Migration(row)], ..TablePage::default() };
    c.process_mut(pid).unwrap().driver.update(page, LocalTime::from_micros(now_us));
    c.table_changed(pid);
    c.run_until("valid migration finished", 5_000_000, |c| {
        !c.table.migrations.contains_key(&valid)
    });
    c.run_for(5_000_000);
    assert_eq!(finished_migration(&c, valid).end, MigrationOutcome::Done);
    assert_eq!(
        (step_of(&c, invalid), c.table.owner(0)),
        (Some(MigrationStep::Copy), Some(GroupId(1)))
    );
    // The next primary has the correct row.
    c.kill(primary);
    c.run_until("migrations finished", 20_000_000, |c| c.table.migrations.is_empty());
    assert_eq!(finished_migration(&c, invalid).end, MigrationOutcome::Done);
}
