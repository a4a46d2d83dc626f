//! The simulator's test entry points, with their seeds and minimum coverage.
//!
//! Environment variables:
//!
//! - `TENURE_SEEDS=FROM..TO` selects the seeds (see `crate::sweep`). A single seed runs twice, to
//!   check determinism.
//! - `TENURE_HISTORY=FILE` saves the history of a run that is not linearizable.
//! - `TENURE_TRACE=FILE` saves a trace of all events.

use std::ops::Range;
use std::time::Duration;

use super::counts::{Counts, Fault};
use super::{restarts, run};
use crate::sweep::{requested_seeds, sweep};

/// Minimum number of completed operations per simulation run.
const MIN_OPERATIONS: u64 = 80;
/// Minimum number of scheduled job runs that start in each simulation run.
const MIN_RUNS_STARTED: u64 = 12;
/// Minimum number of grants whose remaining TTL is checked on receipt.
const MIN_GRANTS_CHECKED: u64 = 20;
/// Minimum number of Raft checks per simulation run.
const MIN_RAFT_CHECKS: [(&str, u64); 4] = [
    ("entry compared", 2_000),
    ("commit compared", 1_000),
    ("commit on quorum", 200),
    ("leader checked", 1),
];
/// Coverage counters that at least one seed must increment.
const REQUIRED_RESULTS: [&str; 2] = ["crashed disk checked", "snapshot installed"];

/// Runs a *sweep*: one simulation per seed. Each simulation must reach the minimum counts above.
/// Some seeds run twice, to check determinism.
fn sweep_clusters(
    default_seeds: Range<u64>,
    members: usize,
    bounded_drift: bool,
    required_faults: &[Fault],
) {
    let is_single = requested_seeds().is_some_and(|seeds| seeds.end - seeds.start == 1);
    let (totals, mut virtual_time, mut replayed) = (Counts::default(), Duration::ZERO, 0);
    let runs = sweep(default_seeds, |seed| {
        let result = run(seed, members, bounded_drift);
        println!(
            "seed {seed}: {:016x} of {} events; {}",
            result.hash.0, result.hash.1, result.counts
        );
        let completed = result.counts.result_count("granted") + result.counts.result_count("read");
        assert!(completed >= MIN_OPERATIONS, "only {completed} operations completed");
        let grants_checked = result.counts.result_count("grant TTL checked");
        assert!(
            grants_checked >= MIN_GRANTS_CHECKED,
            "only {grants_checked} grants were checked on receipt"
        );
        let runs_started = result.counts.result_count("run started");
        assert!(runs_started >= MIN_RUNS_STARTED, "only {runs_started} orchestrator runs started");
        // The checker sees each entry twice per member: in the log, and when the entry is applied.
        // Every sighting after the first is a comparison, which gives `2 * members - 1` per entry.
        // A member that is lost to corruption removes two comparisons per entry. The number of
        // commits stays the same, so only the minimums for comparisons are reduced.
        let was_corrupted = result.counts.fault_count(Fault::StateCorruption)
            + result.counts.fault_count(Fault::LogCorruption)
            > 0;
        let (all_comparisons, remaining_comparisons) =
            (2 * members as u64 - 1, 2 * members as u64 - 3);
        for (counter, minimum) in MIN_RAFT_CHECKS {
            let is_reduced = was_corrupted && counter.ends_with("compared");
            let (count, minimum) = (
                result.counts.result_count(counter),
                if is_reduced {
                    minimum * remaining_comparisons / all_comparisons
                } else {
                    minimum
                },
            );
            assert!(count >= minimum, "counter `{counter}` is too low: {count}");
        }
        if seed % 8 == 0 || is_single {
            let replay = run(seed, members, bounded_drift);
            assert_eq!(result.hash, replay.hash, "seed {seed} is not deterministic");
            replayed += 1;
        }
        virtual_time += result.virtual_time;
        totals.merge(&result.counts);
    });
    println!(
        "{runs} seeds of {members} members, {:.2} virtual hours, {replayed} replayed; {totals}",
        virtual_time.as_secs_f64() / 3_600.0
    );
    if runs > 1 {
        // A sweep of 100 or more seeds must inject every kind of fault. Clock freezes are required
        // only if clock drift is unbounded.
        let required_faults = if runs < 100 {
            required_faults.to_vec()
        } else {
            Fault::ALL.into_iter().filter(|kind| *kind != Fault::Freeze || !bounded_drift).collect()
        };
        let missing: Vec<_> =
            required_faults.iter().filter(|kind| totals.fault_count(**kind) == 0).collect();
        assert!(missing.is_empty(), "these faults were never injected: {missing:?}");
        let unseen: Vec<_> = REQUIRED_RESULTS
            .into_iter()
            .filter(|counter| totals.result_count(counter) == 0)
            .collect();
        assert!(unseen.is_empty(), "these results never occurred: {unseen:?}");
    }
}

#[test]
#[ignore = "slow"]
fn three_members() {
    sweep_clusters(0..6, 3, true, &[Fault::Kill, Fault::PowerCut]);
}

#[test]
#[ignore = "slow"]
fn single_member_restarts_faster_than_leases_expire() {
    let mut blocked_starts = 0;
    let runs = sweep(3_001..3_004, |seed| {
        let result = restarts::run(seed);
        println!(
            "seed {seed}: {:016x} of {} events; {}",
            result.hash.0, result.hash.1, result.counts
        );
        blocked_starts += result.counts.result_count("blocked by dead holder");
        if seed % 8 == 1 {
            assert_eq!(result.hash, restarts::run(seed).hash, "seed {seed} is not deterministic");
        }
    });
    assert!(
        blocked_starts >= runs,
        "only {blocked_starts} processes started while a dead process held the lock"
    );
}

#[test]
fn five_members() {
    sweep_clusters(5_049..5_050, 5, true, &[]);
}

/// Clocks run at 0.5 to 1.5 times real time, and freeze without notice. Lease deadlines
/// are then meaningless, but all other invariants must hold.
#[test]
#[ignore = "slow"]
fn unbounded_clock_drift() {
    sweep_clusters(2_001..2_003, 3, false, &[]);
}
