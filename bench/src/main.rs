//! The Rust benchmarks. bench/run.py builds this program and supplies its arguments.

mod cluster;
mod durable;
#[allow(dead_code, reason = "the cost test uses more of it")]
#[path = "../../tests/cost/src/load/mod.rs"]
mod load;
mod lock;
mod plan;
mod report;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

// `load` is also compiled in a crate that has these modules itself.
use tenure::{base, ledger};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type BenchResult<T> = Result<T, BoxError>;

const USAGE: &str = "usage:
  tenure-bench lock all|1k|1m|scale|contention ROUNDS
  tenure-bench durable DIRECTORY ROUNDS
  tenure-bench cluster all|alone|disks|expire|full|idle DIRECTORY ROUNDS SECONDS
  tenure-bench failover all|switch DIRECTORY ROUNDS
  tenure-bench neighbors DIRECTORY PERCENT SECONDS
  tenure-bench plan
DIRECTORY must be an empty directory on the disk to be measured.";

fn run(args: &[&str]) -> BenchResult<()> {
    match *args {
        ["lock", mode, rounds] => lock::run(mode, rounds.parse()?)?,
        ["durable", dir, rounds] => durable::run(Path::new(dir), rounds.parse()?),
        ["cluster", mode, dir, rounds, seconds] => {
            cluster::run(mode, Path::new(dir), rounds.parse()?, seconds.parse()?)?;
        }
        ["failover", mode, dir, rounds] => {
            cluster::run_failover(mode, Path::new(dir), rounds.parse()?)?;
        }
        ["neighbors", dir, percent, seconds] => {
            let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
            cluster::neighbors::run(Path::new(dir), load::Scale(percent.parse()?), duration)?;
        }
        ["plan"] => plan::run(),
        // The cluster benchmarks start this program again for each member.
        ["member", ref settings @ ..] => cluster::member::run(settings)?,
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tenure-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
