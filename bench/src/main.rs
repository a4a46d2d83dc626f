//! The Rust benchmarks. bench/run.py builds this program and supplies its arguments.

mod contention;
#[allow(dead_code, reason = "the cost test uses more of it")]
#[path = "../../tests/cost/src/load/mod.rs"]
mod load;
mod neighbors;
mod process;
mod report;
mod sizing;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

// `load` is also compiled in a crate that has these modules itself.
use tenure::{base, ledger};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type BenchResult<T> = Result<T, BoxError>;

fn bench_error(message: impl Into<String>) -> BoxError {
    message.into().into()
}

const USAGE: &str = "usage:
  tenure-bench contention
  tenure-bench sizing DIRECTORY
  tenure-bench neighbors DIRECTORY PERCENT SECONDS
DIRECTORY must be an empty directory on the disk to be measured.";

fn run(args: &[&str]) -> BenchResult<()> {
    match *args {
        ["contention"] => contention::run()?,
        ["sizing", dir] => sizing::run(Path::new(dir))?,
        ["neighbors", dir, percent, seconds] => {
            let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
            neighbors::run(Path::new(dir), load::Scale(percent.parse()?), duration)?;
        }
        // The sizing benchmark starts this program again for each member.
        ["member", ref settings @ ..] => sizing::member::run(settings)?,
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
