//! Measures what a member needs: CPU and memory while it is idle, and memory and time with many
//! locks. These results are not compared with another system, so a member takes the locks itself.

mod cluster;
pub mod member;

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::Cluster;

use crate::BenchResult;
use crate::report::{report, target};

pub fn run(dir: &Path) -> BenchResult<()> {
    idle(&dir.join("idle"))?;
    full(&dir.join("100k"), "100,000 locks", 100_000)?;
    full(&dir.join("1m"), "1 million locks", 1_000_000)?;
    expire(&dir.join("expire"))
}

fn idle(dir: &Path) -> BenchResult<()> {
    let cluster = Cluster::start(dir, &[])?;
    std::thread::sleep(Duration::from_secs(2));
    let (before, start) = (cluster.mean_cpu_time()?, Instant::now());
    std::thread::sleep(Duration::from_secs(6));
    let percent = 100.0 * (cluster.mean_cpu_time()? - before).div_duration_f64(start.elapsed());
    report("sizing: CPU of an idle member", "% of a core", percent, target(0.5), 1);
    let megabytes = cluster.mean_memory()? as f64 / 1e6;
    report("sizing: memory of an idle member", "MB", megabytes, target(30.0), 1);
    Ok(())
}

/// Measures memory use and restart time while `locks` locks are held.
fn full(dir: &Path, name: &str, locks: u64) -> BenchResult<()> {
    // The holder's session must survive the restart.
    let mut cluster = Cluster::start(dir, &["session_ttl_ms=600000"])?;
    let before = cluster.mean_memory()?;
    cluster.fill(locks)?;
    let bytes_per_lock = cluster.stable_memory()?.saturating_sub(before) as f64 / locks as f64;
    // The target is 160 bytes per lock, plus its 19-byte name.
    report(&format!("sizing: memory per lock, {name}"), "B", bytes_per_lock, target(179.0), 1);
    cluster.kill();
    let start = Instant::now();
    cluster.restart()?;
    cluster.check_held(locks)?;
    let seconds = start.elapsed().as_secs_f64();
    report(&format!("sizing: restart, {name}"), "s", seconds, target(2.0), 1);
    Ok(())
}

/// Kills the holder of a million locks. Measures their expiry and its effect on other sessions.
fn expire(dir: &Path) -> BenchResult<()> {
    let (seconds, renewal_ms) = Cluster::start(dir, &[])?.expire(1_000_000)?;
    report("sizing: expiry of 1 million locks", "s", seconds, target(5.0), 1);
    report("sizing: renewal latency during that expiry, p99", "ms", renewal_ms, target(50.0), 1);
    Ok(())
}
