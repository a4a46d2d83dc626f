//! Deterministic simulation of shards: the real ledger and shard drivers, with modelled hosts,
//! clients and faults.
//!
//! A single [`Ledger`](crate::ledger::Ledger) applies all proposals in order. Each node has a
//! lagging copy of the routing table, leases that expire locally before they do in the ledger, and
//! a model of a host that replicates one log per group. Requests and responses can be delayed or
//! reordered, and a response can be lost after its request was applied.
//!
//! | module | purpose |
//! |---|---|
//! | [`cluster`] | the ledger, the machines and the event queue |
//! | [`process`] | a node's session, leases and gates; executes the shard driver's commands |
//! | [`host`] | logs, replication and shard copies |
//! | [`writers`] | clients that write through the routing table and gates |
//! | [`checks`] | invariants checked after every event |
//! | [`troubles`] | random faults and operator commands, and healing |

mod checks;
mod cluster;
mod host;
mod process;
mod troubles;
mod writers;

use std::collections::BTreeSet;

use self::cluster::Cluster;
use self::process::ShardWord;
use self::troubles::{CrashPoints, STEPS};
use super::runs::seeds;
use crate::base::Token;
use crate::ledger::routes::{
    AbortReason, DriveOp, MoveEnd, MoveKind, MoveRecord, MoveStep, RouteOp, RouteOrder,
    RouteOutcome, RoutePage, RouteRow, ShardRun, office_of,
};
use crate::ledger::{ComponentOutcome, GranterLock, Outcome};
use crate::shards::{MoveEvent, ShardOptions};

/// Minimum number of crash points that the seeds of `make sim` must cover in total.
const POINTS: u64 = 10_000;

fn quick() -> ShardOptions {
    ShardOptions { unreachable_ms: 3_000, lead_ms: 3_000, ..ShardOptions::default() }
}

/// Creates three groups on five machines, and waits until each has a primary.
fn three_groups(seed: u64, options: ShardOptions, durable: bool) -> Cluster {
    let mut c = Cluster::new(seed, 5, options);
    c.group(1, &[1, 2, 3], (0, 2), durable);
    c.group(2, &[3, 4], (3, 5), true);
    c.group(3, &[5, 1, 4], (6, 7), durable);
    c.run_until("three primaries", 3_000_000, |c| {
        ["g1", "g2", "g3"].iter().all(|group| c.leader_of(group).is_some())
    });
    c
}

/// Creates two groups on disjoint machines, with infrequent replication lag checks.
fn two_groups(options: ShardOptions) -> Cluster {
    let mut c = Cluster::new(1, 3, ShardOptions { lag_ms: 20_000, ..options });
    c.group(1, &[1, 2], (0, 3), true);
    c.group(2, &[3], (4, 7), true);
    c.run_until("two primaries", 3_000_000, |c| {
        c.leader_of("g1").is_some() && c.leader_of("g2").is_some()
    });
    c
}

fn to(group: &str, first: u32, last: u32) -> RouteOrder {
    RouteOrder::Move { runs: vec![ShardRun { first, last }], to: group.into(), budget_ms: 0 }
}

fn step_of(c: &Cluster, id: u64) -> Option<MoveStep> {
    c.table.moves.get(&id).map(|row| row.step)
}

fn end_of(c: &Cluster, id: u64) -> &MoveRecord {
    c.table.history.iter().find(|ended| ended.row.id == id).unwrap()
}

fn aborted(reason: AbortReason) -> MoveEnd {
    MoveEnd::Aborted(reason)
}

/// Runs one simulation with random faults and commands. Returns its crash points, and a fingerprint
/// for the determinism check.
fn story(seed: u64) -> (CrashPoints, (u64, u64, u64)) {
    let mut c = three_groups(seed, quick(), !seed.is_multiple_of(3));
    c.write_on(60_000);
    c.suffer(12_000_000);
    let done = c.table.history.iter().filter(|ended| ended.end == MoveEnd::Done).count();
    println!(
        "seed {seed}: {} writes, {done} of {} migrations done, {:?}",
        c.checks.count,
        c.table.history.len(),
        c.crashes
    );
    assert!(c.checks.count > 100, "I-35: only {} writes", c.checks.count);
    (c.crashes, (c.now_us, c.ledger.applied().index, c.checks.count))
}

// I-24, I-25, F43.
#[test]
fn ten_thousand_crash_points_end_done_or_undone() {
    let (mut all, seeds) = (CrashPoints::new(), seeds(0..24));
    let runs = seeds.end - seeds.start;
    for seed in seeds {
        println!("seed {seed}");
        let (crashes, figures) = story(seed);
        if seed % 16 == 0 {
            assert_eq!(figures, story(seed).1, "I-36: seed {seed} is not deterministic");
        }
        for (step, count) in crashes {
            *all.entry(step).or_default() += count;
        }
    }
    let points: u64 = all.values().sum();
    println!("{runs} seeds, {points} crash points: {all:?}");
    if runs > 1 {
        let missing: Vec<_> = STEPS.iter().filter(|step| !all.contains_key(*step)).collect();
        assert!(missing.is_empty(), "I-35: no process was killed in {missing:?}");
        assert!(runs < 1_000 || points >= POINTS, "I-35: only {points} crash points");
    }
}

#[test]
fn a_write_pauses_for_milliseconds_while_its_shard_moves() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.write_on(3_000);
    c.run(500_000);
    c.checks.longest_us = Default::default();
    let id = c.order(to("g2", 0, 1)).unwrap();
    let took_us = c.run_until("migration finished", 5_000_000, |c| c.table.moves.is_empty());
    c.run(500_000);
    let (ended, pauses_us) = (end_of(&c, id), c.checks.longest_us);
    println!("migrated in {took_us} us, pauses {pauses_us:?} us, {ended:?}");
    assert_eq!(ended.end, MoveEnd::Done);
    assert!(ended.row.pause_us < 100_000 && pauses_us[..2].iter().all(|us| *us < 250_000));
    c.come_to_rest();
}

#[test]
fn failover_compares_no_logs_and_loses_nothing() {
    for seed in 0..6 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.write_on(10_000);
        c.run(1_000_000);
        let leader = c.leader_of("g1").unwrap();
        c.kill(leader);
        let killed_us = c.now_us;
        let took_us = c.run_until("the next write", 10_000_000, |c| {
            c.checks.latest_us[..3].iter().all(|latest_us| *latest_us > killed_us)
        });
        println!("seed {seed}: {} ms without a primary", took_us / 1_000);
        // The 2 s lease, plus the time to remove the dead primary from the in-sync set.
        assert!((1_000_000..3_500_000).contains(&took_us));
        c.start(leader);
        c.come_to_rest();
    }
}

// I-24.
#[test]
fn cut_and_unfence_exclude_each_other() {
    let mut seen = BTreeSet::new();
    for seed in 0..24 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.write_on(20_000);
        let id = c.order(to("g2", 0, 0)).unwrap();
        c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MoveStep::Fence));
        // Race with the primary's own proposal, which is in flight.
        c.run(seed * 150);
        let (leader, key) = (c.leader_of("g1").unwrap(), office_of("g1").unwrap());
        let session = c.machines[leader].process.as_ref().unwrap().session;
        let office = GranterLock { key, term: c.leaders["g1"].epoch };
        let step = DriveOp::Unfence { id, attempt: 0, note: String::new() };
        let outcome = c.routes(session, RouteOp::Drive { office: office.clone(), step });
        let unfenced = matches!(
            outcome,
            Outcome::Component(ComponentOutcome::Routes(RouteOutcome::Done { .. }))
        );
        let is_cut = c.table.owner(0) != Some(1);
        assert_ne!(unfenced, is_cut, "seed {seed}: {outcome:?}");
        if unfenced {
            // A cutover for the first attempt, or for the target's former primary, has no effect.
            c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MoveStep::Fence));
            let present = c.leaders["g2"].epoch;
            for (attempt, target_epoch) in [(0, present), (1, Token(present.0 - 1))] {
                let step = DriveOp::Cut { id, attempt, target_epoch, position: 1, pause_us: 1 };
                c.routes(session, RouteOp::Drive { office: office.clone(), step });
                assert_eq!(step_of(&c, id), Some(MoveStep::Fence), "seed {seed}");
            }
        }
        c.run_until("migrations finished", 10_000_000, |c| c.table.moves.is_empty());
        let ended = end_of(&c, id);
        assert_eq!((ended.end, ended.row.attempt), (MoveEnd::Done, u32::from(unfenced)));
        seen.insert(unfenced);
        c.come_to_rest();
    }
    assert_eq!(seen.len(), 2, "I-35: the race always had the same winner");
}

// F46.
#[test]
fn successor_keeps_the_fence() {
    for seed in 0..6 {
        let mut c = three_groups(seed, ShardOptions::default(), true);
        c.write_on(10_000);
        let id = c.order(to("g2", 0, 0)).unwrap();
        c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MoveStep::Fence));
        let leader = c.leader_of("g1").unwrap();
        c.kill(leader);
        c.run_until("a successor", 10_000_000, |c| c.leader_of("g1").is_some());
        assert_eq!(step_of(&c, id), Some(MoveStep::Fence));
        let successor = c.machines[c.leader_of("g1").unwrap()].process.as_ref().unwrap();
        assert_eq!(successor.word(0), ShardWord::Frozen);
        assert_eq!(successor.word(1), ShardWord::Open("g1"));
        c.run_until("migrations finished", 10_000_000, |c| c.table.moves.is_empty());
        assert_eq!(end_of(&c, id).end, MoveEnd::Done);
        c.start(leader);
        c.come_to_rest();
    }
}

// I-24, F44.
#[test]
fn lost_answer_of_cut_makes_no_second_owner() {
    let mut c = two_groups(ShardOptions::default());
    c.write_on(10_000);
    let id = c.order(to("g2", 0, 0)).unwrap();
    c.run_until("the fence", 5_000_000, |c| step_of(c, id) == Some(MoveStep::Fence));
    // The source gets no response, and learns of the cutover only later from the table.
    let source = c.leader_of("g1").unwrap();
    c.run(1_500);
    (c.loses_answers, c.machines[source].slow_us) = (true, c.now_us + 1_500_000);
    c.run_until("the cutover", 1_000_000, |c| step_of(c, id) == Some(MoveStep::Clean));
    let cut_us = c.now_us;
    c.run_until("a write at the target", 1_000_000, |c| c.checks.latest_us[0] > cut_us);
    assert_eq!(c.machines[source].process.as_ref().unwrap().word(0), ShardWord::Frozen);
    c.loses_answers = false;
    c.run_until("migrations finished", 10_000_000, |c| c.table.moves.is_empty());
    assert_eq!(end_of(&c, id).end, MoveEnd::Done);
    c.come_to_rest();
}

// I-25.
#[test]
fn abort_leaves_no_learner_and_no_data() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.write_on(20_000);
    c.terms.copy_us = 3_000_000;
    let (group, node, replaces) = ("g1".into(), "n5".into(), "n2".into());
    let shards = c.order(to("g2", 0, 1)).unwrap();
    let member = c.order(RouteOrder::Member { group, node, replaces }).unwrap();
    let has_data = |c: &Cluster| {
        let target = c.leader_of("g2").and_then(|leader| c.machines[leader].disks.get("g2"));
        target.is_some_and(|disk| disk.log.shards[0].is_some())
            && c.machines[4].disks.contains_key("g1")
    };
    c.run_until("data on both targets", 1_000_000, has_data);
    c.order(RouteOrder::Abort(shards)).unwrap();
    c.order(RouteOrder::Abort(member)).unwrap();
    assert!(c.table.moves.is_empty() && c.table.group("g1").unwrap().member("n5").is_none());
    c.run_until("cleanup", 3_000_000, |c| c.unsettled().is_none());
    c.come_to_rest();
}

// F45.
#[test]
fn unreachable_target_aborts_in_30_s() {
    for is_dead in [false, true] {
        let mut c = three_groups(1, ShardOptions::default(), true);
        c.terms.copy_us = 10_000_000;
        let id = c.order(to("g2", 0, 0)).unwrap();
        c.run(500_000);
        let began_us = c.now_us;
        for machine in [2, 3] {
            if is_dead {
                c.kill(machine);
            } else {
                c.machines[machine].mute_us = u64::MAX;
            }
        }
        let ended = |c: &Cluster| c.table.moves.is_empty();
        let took_us = c.run_until("migrations finished", 40_000_000, ended);
        println!("{} ms, {:?}", took_us / 1_000, end_of(&c, id));
        assert_eq!(end_of(&c, id).end, aborted(AbortReason::Unreachable));
        assert!((30_000_000..35_000_000).contains(&(c.now_us - began_us)));
    }
}

#[test]
fn too_hot_shard_says_so() {
    // Writes that take longer than any allowed write pause.
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.write_on(100_000);
    c.terms.write_us = 10_000_000;
    let id = c.order(to("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 60_000_000, |c| c.table.moves.is_empty());
    let ended = end_of(&c, id);
    println!("{ended:?}");
    assert_eq!((ended.end, ended.row.attempt), (aborted(AbortReason::TooHot), 12));
    assert!(ended.row.note.contains("a write in flight took longer than"), "{}", ended.row.note);
    // Writes that outpace the copy. A write pause is attempted only if it could be long enough.
    for (copy_us, attempts) in [(200_000, 12), (1, 0)] {
        let options = ShardOptions { abort_after_ms: 600_000, ..ShardOptions::default() };
        let mut c = three_groups(1, options, true);
        (c.terms.copy_us, c.terms.behind) = (copy_us, 20_000_000);
        let id = c.order(to("g2", 0, 0)).unwrap();
        c.run_until("migrations finished", 900_000_000, |c| c.table.moves.is_empty());
        let ended = end_of(&c, id);
        println!("{ended:?}");
        assert_eq!((ended.end, ended.row.attempt), (aborted(AbortReason::TooHot), attempts));
        assert!(ended.row.note.contains("bytes/s"), "{}", ended.row.note);
    }
}

#[test]
fn laggard_is_excluded_before_it_is_not_waited_for() {
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.write_on(10_000);
    c.run(1_000_000);
    let leader = c.leader_of("g1").unwrap();
    let laggard = (0..3).find(|machine| *machine != leader).unwrap();
    let name = c.machines[laggard].name.clone();
    c.machines[laggard].mute_us = c.now_us + 6_000_000;
    c.run(10_000);
    let muted_us = c.now_us;
    let took_us = c.run_until("the next write", 3_000_000, |c| c.checks.latest_us[0] > muted_us);
    println!("writes waited for {} ms", took_us / 1_000);
    assert!(took_us >= 900_000);
    assert!(!c.table.group("g1").unwrap().member(&name).unwrap().in_sync);
    c.come_to_rest();
}

#[test]
fn the_last_member_leads_once_another_has_caught_up() {
    let mut c = three_groups(1, quick(), true);
    c.write_on(10_000);
    c.run(1_000_000);
    let leader = c.leader_of("g1").unwrap();
    let other = (0..3).find(|machine| *machine != leader).unwrap();
    c.kill(leader);
    c.kill(other);
    let group = |c: &Cluster| c.table.group("g1").unwrap().clone();
    c.run_until("one replica out of sync", 20_000_000, |c| group(c).in_sync() == 2);
    // Restart the excluded replica. The dead replica that is still marked in sync stays down.
    let excluded = [leader, other]
        .into_iter()
        .find(|machine| !group(&c).member(&c.machines[*machine].name).unwrap().in_sync);
    let excluded = excluded.unwrap();
    c.start(excluded);
    let from_us = c.now_us;
    c.run_until("the next write", 20_000_000, |c| c.checks.latest_us[0] > from_us);
    c.start(if excluded == leader { other } else { leader });
    c.come_to_rest();
}

#[test]
fn below_min_in_sync_nothing_is_acknowledged() {
    // Unreachable replicas cannot all be removed from the in-sync set.
    let mut c = three_groups(1, ShardOptions::default(), true);
    c.write_on(10_000);
    c.run(1_000_000);
    let leader = c.leader_of("g1").unwrap();
    for machine in (0..3).filter(|machine| *machine != leader) {
        c.machines[machine].mute_us = c.now_us + 8_000_000;
    }
    c.run(10_000);
    let before = c.checks.latest_us[0];
    c.run(7_000_000);
    assert_eq!(c.checks.latest_us[0], before);
    assert_eq!(c.table.group("g1").unwrap().in_sync(), 2);
    c.come_to_rest();
    // Replicas that may have lost writes do not count until they have caught up.
    let mut c = three_groups(1, ShardOptions::default(), false);
    c.write_on(10_000);
    c.run(1_000_000);
    let leader = c.leader_of("g1").unwrap();
    for machine in (0..3).filter(|machine| *machine != leader) {
        c.kill(machine);
        c.start(machine);
    }
    c.run_until("learners", 1_000_000, |c| c.table.group("g1").unwrap().in_sync() == 1);
    let alone_us = c.now_us + 5_000;
    c.run_until("the next write", 5_000_000, |c| c.checks.latest_us[0] > alone_us);
    assert!(c.table.group("g1").unwrap().in_sync() >= 2);
    c.come_to_rest();
}

#[test]
fn a_copy_of_three_hours_is_not_aborted() {
    const HOUR_US: u64 = 3_600_000_000;
    let mut c = two_groups(ShardOptions::default());
    (c.terms.copy_us, c.terms.batch_us) = (3 * HOUR_US, 5_000_000);
    let id = c.order(to("g2", 0, 0)).unwrap();
    let took_us = c.run_until("migrations finished", 4 * HOUR_US, |c| c.table.moves.is_empty());
    assert!(took_us >= 3 * HOUR_US);
    assert_eq!(end_of(&c, id).end, MoveEnd::Done);
}

#[test]
fn a_move_without_progress_is_aborted_after_an_hour() {
    let mut c = two_groups(ShardOptions::default());
    (c.terms.copy_us, c.terms.batch_us) = (u64::MAX, 5_000_000);
    let id = c.order(to("g2", 0, 0)).unwrap();
    c.run_until("migrations finished", 4_000_000_000, |c| c.table.moves.is_empty());
    let ended = end_of(&c, id);
    println!("{ended:?}");
    assert_eq!(ended.end, aborted(AbortReason::Stalled));
    assert!((3_600_000..3_660_000).contains(&(ended.ended_ms - ended.row.began_ms)));
}

#[test]
fn a_new_leader_tells_each_open_move_once() {
    let mut c = two_groups(ShardOptions { copies: 3, ..ShardOptions::default() });
    (c.terms.copy_us, c.terms.batch_us) = (u64::MAX, 5_000_000);
    let stale = c.order(to("g2", 0, 0)).unwrap();
    c.run(3_595_000_000);
    c.terms.copy_us = 20_000_000;
    let resumable = c.order(to("g2", 1, 1)).unwrap();
    c.run(1_000_000);
    (c.terms.copy_us, c.terms.batch_us) = (100_000, 40_000);
    let finished = c.order(to("g2", 2, 2)).unwrap();
    c.run_until("the cutover", 5_000_000, |c| step_of(c, finished) == Some(MoveStep::Clean));
    assert_eq!(c.news, []);
    let leader = c.leader_of("g1").unwrap();
    c.kill(leader);
    c.run_until("migrations finished", 60_000_000, |c| c.table.moves.is_empty());
    c.run(1_000_000);
    let told = |id: u64| -> Vec<MoveEvent> {
        c.news.iter().filter(|news| news.id == id).map(|news| news.event).collect()
    };
    let (copying, done) = (MoveEvent::Resumed(MoveStep::Copy), MoveEvent::CleanedUp);
    assert_eq!(told(stale), [copying, MoveEvent::Aborted(AbortReason::Stalled)]);
    assert_eq!(told(resumable), [copying, done]);
    assert_eq!(told(finished), [MoveEvent::Resumed(MoveStep::Clean), done]);
}

#[test]
fn a_bad_row_freezes_only_its_move() {
    let mut c = three_groups(1, ShardOptions { copies: 1, ..ShardOptions::default() }, true);
    c.write_on(20_000);
    let bad = c.order(to("g2", 0, 0)).unwrap();
    let good = c.order(to("g2", 1, 1)).unwrap();
    c.run(20_000);
    // Corrupt the primary's copy of the row with a shard that belongs to another group.
    let leader = c.leader_of("g1").unwrap();
    let pid = c.machines[leader].process.as_ref().unwrap().pid;
    let mut row = c.table.moves[&bad].clone();
    if let MoveKind::Shards { runs, .. } = &mut row.kind {
        runs.push(ShardRun { first: 6, last: 6 });
    }
    let (rev, now_us) = (c.table.rev, c.local_us(pid));
    let page = RoutePage { rev, rows: vec![RouteRow::Move(row)], ..RoutePage::default() };
    c.process_mut(pid).unwrap().driver.update(page, now_us);
    c.table_changed(pid);
    c.run_until("valid migration finished", 5_000_000, |c| !c.table.moves.contains_key(&good));
    c.run(5_000_000);
    assert_eq!(end_of(&c, good).end, MoveEnd::Done);
    assert_eq!((step_of(&c, bad), c.table.owner(0)), (Some(MoveStep::Copy), Some(1)));
    // The next primary has the correct row.
    c.kill(leader);
    c.run_until("migrations finished", 20_000_000, |c| c.table.moves.is_empty());
    assert_eq!(end_of(&c, bad).end, MoveEnd::Done);
}
