//! Runs a simulation with many seeds. The unit tests and the integration tests share this file.
//!
//! - `TENURE_SEEDS=FROM..TO` replaces the seeds of a test. `FROM..` has no end.
//! - `TENURE_SECONDS=N` starts no further seed after that time.
//!
//! A sweep ends at its first failure. `scripts/simulate.py` continues with the next seed in a new
//! process, which also works after an abort or a hang.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

use std::env;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Returns the seeds of `TENURE_SEEDS`.
pub fn requested_seeds() -> Option<Range<u64>> {
    let text = env::var("TENURE_SEEDS").ok()?;
    let (from, to) = text.split_once("..").expect("TENURE_SEEDS must be FROM..TO or FROM..");
    let end = if to.is_empty() { u64::MAX } else { to.parse().unwrap() };
    Some(from.parse().unwrap()..end)
}

/// Calls `simulate` with each seed, and returns the number of seeds.
pub fn sweep(default_seeds: Range<u64>, mut simulate: impl FnMut(u64)) -> u64 {
    let budget = env::var("TENURE_SECONDS").ok();
    let deadline = budget.map(|text| Instant::now() + Duration::from_secs(text.parse().unwrap()));
    let mut runs = 0;
    for seed in requested_seeds().unwrap_or(default_seeds) {
        println!("TENURE_SEEDS={seed}..{}", seed + 1);
        simulate(seed);
        runs += 1;
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            break;
        }
    }
    println!("the sweep has ended");
    runs
}
