//! The simulator's test entry points, with their seeds and minimum coverage.
//!
//! Environment variables:
//!
//! - `TENURE_SEEDS=FROM..TO` overrides the default seeds. A single seed runs twice, to check
//!   determinism.
//! - `TENURE_HISTORY=FILE` saves the history of a run that is not linearizable.
//! - `TENURE_TRACE=FILE` saves a trace of all events.

use std::ops::Range;
use std::time::Duration;

use super::counts::{Counts, Fault};
use super::{restarts, run};

/// Minimum number of completed operations per simulation run.
const ANSWERED: u64 = 80;
/// Minimum number of orchestrator runs started per simulation run.
const BEGUN: u64 = 12;
/// I-37: minimum number of grants whose remaining TTL is checked on receipt.
const USED: u64 = 20;
/// I-15: minimum number of Raft checks per simulation run.
const COMPARED: [(&str, u64); 4] = [
    ("entry compared", 2_000),
    ("commit compared", 1_000),
    ("commit on quorum", 200),
    ("leader checked", 1),
];
/// Results that must occur at least once across all seeds.
const SEEN: [&str; 2] = ["crashed disk checked", "snapshot installed"];

/// Returns the seeds from `TENURE_SEEDS`, or `usual` if it is not set.
pub fn seeds(usual: Range<u64>) -> Range<u64> {
    match std::env::var("TENURE_SEEDS")
        .ok()
        .as_deref()
        .map(|s| s.split_once("..").map(|(a, b)| (a.parse(), b.parse())))
    {
        None => usual,
        Some(Some((Ok(from), Ok(to)))) => from..to,
        Some(_) => panic!("cannot parse TENURE_SEEDS: expected FROM..TO"),
    }
}

/// Runs each seed and checks its coverage. Some seeds run twice, to check determinism.
fn sweep(usual: Range<u64>, members: usize, calm: bool, kinds: &[Fault]) {
    let asked = std::env::var_os("TENURE_SEEDS").is_some();
    let seeds = seeds(usual);
    let runs = seeds.end - seeds.start;
    let (all, mut time, mut twice) = (Counts::default(), Duration::ZERO, 0);
    for seed in seeds {
        println!("seed {seed}, {members} members");
        let told = run(seed, members, calm);
        println!("seed {seed}: {:016x} of {} events; {}", told.hash.0, told.hash.1, told.counts);
        let answered = told.counts.of_done("granted") + told.counts.of_done("read");
        assert!(answered >= ANSWERED, "I-35: only {answered} operations completed");
        let used = told.counts.of_done("grant TTL checked");
        assert!(used >= USED, "I-35: only {used} grants were checked on receipt");
        let begun = told.counts.of_done("run started");
        assert!(begun >= BEGUN, "I-35: only {begun} orchestrator runs started");
        // Each member's entries are compared once when read and once when applied. Losing a member
        // to corruption reduces the number of comparisons, but not the number of commits.
        let lost = told.counts.of(Fault::Flip) + told.counts.of(Fault::FlipOfLog) > 0;
        let (whole, rest) = (2 * members as u64 - 1, 2 * members as u64 - 3);
        for (what, least) in COMPARED {
            let fewer = lost && what.ends_with("compared");
            let (count, least) =
                (told.counts.of_done(what), if fewer { least * rest / whole } else { least });
            assert!(count >= least, "I-35: {what}: only {count}");
        }
        if seed % 8 == 0 || (asked && runs == 1) {
            let again = run(seed, members, calm);
            assert_eq!(told.hash, again.hash, "I-36: seed {seed} is not deterministic");
            twice += 1;
        }
        time += told.virtual_time;
        all.take(&told.counts);
    }
    println!(
        "{runs} seeds of {members} members, {:.2} virtual hours, {twice} replayed; {all}",
        time.as_secs_f64() / 3_600.0
    );
    if runs > 1 {
        // A large sweep must cover every kind of fault, except those that need unbounded clock
        // error.
        let kinds = if runs < 100 {
            kinds.to_vec()
        } else {
            Fault::ALL.into_iter().filter(|kind| *kind != Fault::Freeze || !calm).collect()
        };
        let missing: Vec<_> = kinds.iter().filter(|kind| all.of(**kind) == 0).collect();
        assert!(missing.is_empty(), "I-35: these faults were never injected: {missing:?}");
        let unseen: Vec<_> = SEEN.into_iter().filter(|what| all.of_done(what) == 0).collect();
        assert!(unseen.is_empty(), "I-35: these results never occurred: {unseen:?}");
    }
}

// Checked continuously: I-01, I-02, I-03, I-05, I-07, I-10, I-12, I-13, I-15, I-18, I-19, I-20,
// I-22, I-37 (`invariants.rs`, `raft.rs`, `workload.rs`, `net.rs`, `faults.rs`, `world.rs`), and
// I-26, I-27 for the orchestrator (`schedule_checks.rs`). Checked at the end: I-04, I-11, I-16,
// I-33 (`mod.rs`) and I-17 (`linear.rs`). Checked on the simulation itself: I-35, I-36.
#[test]
fn three_members() {
    sweep(0..6, 3, true, &[Fault::Kill, Fault::PowerCut]);
}

// I-12, I-38.
#[test]
fn a_lone_member_restarts_faster_than_leases_run_out() {
    let seeds = seeds(3_001..3_004);
    let (runs, mut held) = (seeds.end - seeds.start, 0);
    for seed in seeds {
        println!("seed {seed}, single member");
        let told = restarts::run(seed);
        println!("seed {seed}: {:016x} of {} events; {}", told.hash.0, told.hash.1, told.counts);
        held += told.counts.of_done("blocked by dead holder");
        if seed % 8 == 1 {
            assert_eq!(
                told.hash,
                restarts::run(seed).hash,
                "I-36: seed {seed} is not deterministic"
            );
        }
    }
    assert!(
        held >= runs,
        "I-35: only {held} processes started while a dead process held the lock"
    );
}

// I-15, I-17.
#[test]
fn five_members() {
    sweep(5_049..5_050, 5, true, &[]);
}

// I-05, F07.
/// C2, C10: clocks run at 0.5 to 1.5 times real time, and freeze without notice. Lease deadlines
/// are then meaningless, but all other invariants must hold.
#[test]
fn clocks_that_run_wild() {
    sweep(2_001..2_003, 3, false, &[]);
}
