//! Compares a three-member cluster with three etcd and three ZooKeeper servers on the same disk.
//!
//! All servers are child processes and are measured alternately. Results are medians of the rounds.

mod etcd;
#[allow(dead_code, reason = "the benchmarks use only some of the messages")]
#[path = "../../../src/engine/lock_service/plug/etcd/rpc.rs"]
mod etcd_rpc;
pub mod member;
pub mod neighbors;
mod ours;
mod servers;
mod stats;
mod zk;

use std::path::Path;
use std::time::{Duration, Instant};

use ours::{Members, Preset};
use servers::{Etcd, Servers, Zookeeper};
use stats::{Medians, WorkloadStats};

use crate::report::{report, target};
use tokio::runtime::{Builder, Runtime};

use crate::{BenchResult, BoxError};

/// Creates an error from a message.
pub fn bench_error(message: impl Into<String>) -> BoxError {
    message.into().into()
}

fn runtime() -> BenchResult<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

pub fn run(mode: &str, dir: &Path, rounds: usize, seconds: f64) -> BenchResult<()> {
    match mode {
        "all" => runtime()?.block_on(cluster(dir, rounds, seconds)),
        "alone" => alone(dir, rounds, seconds),
        "disks" => disks(dir, rounds, seconds),
        "expire" => expire(dir),
        "full" => runtime()?.block_on(full(dir, 1_000_000, false)),
        "idle" => idle(dir),
        _ => Err(bench_error(crate::USAGE)),
    }
}

pub fn run_failover(mode: &str, dir: &Path, rounds: usize) -> BenchResult<()> {
    match mode {
        "all" => runtime()?.block_on(failover(dir, rounds)),
        "switch" => switchover(dir),
        _ => Err(bench_error(crate::USAGE)),
    }
}

async fn cluster(dir: &Path, rounds: usize, seconds: f64) -> BenchResult<()> {
    idle(dir)?;
    disks(dir, rounds, seconds)?;
    let mut ours = Members::start(3, &dir.join("ours"), Preset::Default)?;
    // Measure handoffs first: the disk and CPU load of the reference servers would inflate the p99.
    let mut handoffs = Vec::new();
    for _ in 0..rounds {
        for waiters in [2usize, 16] {
            handoffs.push((waiters, ours.handoff(waiters, 150)?));
        }
    }
    let etcd = Etcd::start(&dir.join("etcd"), (100, 1000)).await?;
    let zookeeper = Zookeeper::start(&dir.join("zk")).await?;
    let versions = (etcd.version.clone(), zookeeper.as_ref().map(|z| z.version.clone()));
    let mut results = Medians::default();
    if let Some(zookeeper) = &zookeeper {
        // Warm up the JIT compiler.
        zk::pairs(zookeeper, 64, 6.0).await?;
    }
    for _ in 0..rounds {
        for clients in [1usize, 8, 64] {
            let our_stats = ours.pairs(clients, seconds)?;
            let their_stats = etcd::pairs(&etcd, clients, seconds).await?;
            results.add_workload(
                &format!("cluster.{{}}_{clients}"),
                &our_stats,
                &their_stats,
                &format!("{}, txn + delete", versions.0),
            );
            if let Some(zookeeper) = zookeeper.as_ref().filter(|_| clients != 8) {
                let their_stats = zk::pairs(zookeeper, clients, seconds).await?;
                let label = format!("{}, create + delete", versions.1.clone().unwrap_or_default());
                results.add_workload(
                    &format!("cluster.zk.{{}}_{clients}"),
                    &our_stats,
                    &their_stats,
                    &label,
                );
            }
        }
        for (waiters, our_stats) in handoffs.drain(..2) {
            let their_stats = etcd::handoff(&etcd, waiters, 60).await?;
            let label = format!("{}, lock + unlock", versions.0);
            results.add(
                &format!("cluster.handoff_p50_{waiters}"),
                "us",
                our_stats.p50,
                Some((&label, their_stats.p50)),
            );
            results.add(
                &format!("cluster.handoff_p99_{waiters}"),
                "us",
                our_stats.p99,
                Some((&label, their_stats.p99)),
            );
        }
        let (our_stats, their_stats) =
            (ours.renewals(64, seconds)?, etcd::renewals(&etcd, 64, seconds).await?);
        let label = format!("{}, lease keep-alive", versions.0);
        results.add("cluster.renewals_64", "1/s", our_stats, Some((&label, their_stats)));
    }
    results.print();
    drop((ours, etcd, zookeeper));
    for (locks, compare_with_etcd) in [(100_000u64, true), (1_000_000, false)] {
        full(dir, locks, compare_with_etcd).await?;
    }
    expire(dir)
}

/// Measures Tenure without reference servers, for comparing two builds.
fn alone(dir: &Path, rounds: usize, seconds: f64) -> BenchResult<()> {
    idle(dir)?;
    measure_without_references(
        "alone",
        Members::start(3, &dir.join("alone"), Preset::Default)?,
        rounds,
        seconds,
    )
}

/// Simulates a dedicated disk per member, as in production: the files are in memory, and a sync
/// takes [`SYNC_LATENCY`]. On a shared disk, the followers' syncs would queue behind the leader's.
fn disks(dir: &Path, rounds: usize, seconds: f64) -> BenchResult<()> {
    let memory = Path::new("/dev/shm")
        .join(dir.file_name().ok_or_else(|| bench_error("invalid directory"))?);
    let members = Members::start(3, &memory, Preset::OwnDisk { sync: SYNC_LATENCY });
    let result = members
        .and_then(|members| measure_without_references("own_disk", members, rounds, seconds));
    std::fs::remove_dir_all(&memory)?;
    result
}

/// Latency of a small write and its `fdatasync` on a dedicated SSD.
const SYNC_LATENCY: Duration = Duration::from_micros(140);

/// The targets for results that are not compared with etcd or ZooKeeper.
const TARGETS: [(&str, f64); 5] = [
    ("own_disk.pair_p50_1", 400.0),
    ("own_disk.pairs_64", 62_000.0),
    ("own_disk.pair_cpu_64", 20.0),
    ("own_disk.handoff_p50_2", 650.0),
    ("own_disk.handoff_p99_2", 3_000.0),
];

fn measure_without_references(
    prefix: &str,
    mut ours: Members,
    rounds: usize,
    seconds: f64,
) -> BenchResult<()> {
    let mut results = Medians::default();
    let mut add = |metric: &str, unit, value| {
        let name = format!("{prefix}.{metric}");
        let entry = TARGETS.iter().find(|(target_name, _)| *target_name == name);
        results.add(&name, unit, value, entry.and_then(|&(_, value)| target(value)));
    };
    for _ in 0..rounds {
        for clients in [1usize, 64] {
            for (metric, unit, value) in ours.pairs(clients, seconds)?.metrics() {
                add(&format!("{metric}_{clients}"), unit, value);
            }
        }
        let handoff = ours.handoff(2, 150)?;
        add("handoff_p50_2", "us", handoff.p50);
        add("handoff_p99_2", "us", handoff.p99);
    }
    results.print();
    Ok(())
}

/// Measures the CPU and memory use of idle members.
fn idle(dir: &Path) -> BenchResult<()> {
    let members = Members::start(3, &dir.join("idle"), Preset::Default)?;
    std::thread::sleep(Duration::from_secs(2));
    let (before, start) = (members.cpu_us()?, Instant::now());
    std::thread::sleep(Duration::from_secs(6));
    let cpu_percent =
        (members.cpu_us()? - before) as f64 / 3.0 / start.elapsed().as_micros() as f64 * 100.0;
    report("cluster.idle_cpu", "% of a core per member", cpu_percent, target(0.5), 1);
    let memory = members.memory()? as f64 / 3.0 / 1e6;
    report("cluster.idle_memory", "MB per member", memory, target(30.0), 1);
    Ok(())
}

/// Measures memory use and restart time while `locks` locks are held.
async fn full(dir: &Path, locks: u64, compare_with_etcd: bool) -> BenchResult<()> {
    let name = if locks >= 1_000_000 {
        format!("{}m", locks / 1_000_000)
    } else {
        format!("{}k", locks / 1000)
    };
    let dir = dir.join(format!("full-{name}"));
    // The target for memory is 160 bytes per lock, plus its 19-byte name.
    let (mut memory_reference, mut restart_reference) = (target(179.0), target(2.0));
    if compare_with_etcd {
        let mut etcd = Etcd::start(&dir.join("etcd"), (100, 1000)).await?;
        let before = etcd.memory()?;
        etcd::fill(&etcd, locks).await?;
        let bytes_per_lock = (etcd.memory()? - before) as f64 / 3.0 / locks as f64;
        memory_reference = Some(("etcd, keys without leases", bytes_per_lock));
        etcd.kill();
        let start = Instant::now();
        etcd.restart().await?;
        etcd::check_keys_exist(&etcd).await?;
        restart_reference =
            Some(("etcd, until the first linearizable read", start.elapsed().as_secs_f64()));
    }
    let mut ours = Members::start(3, &dir.join("ours"), Preset::LongSessionTtl)?;
    let before = ours.memory_by_role()?;
    let start = Instant::now();
    ours.fill(locks)?;
    report(
        &format!("cluster.fill_{name}"),
        "1/s",
        locks as f64 / start.elapsed().as_secs_f64(),
        None,
        1,
    );
    let after = ours.stable_memory()?;
    let bytes_per_lock = after.1.saturating_sub(before.1) as f64 / 2.0 / locks as f64;
    let holder_bytes_per_lock = after.0.saturating_sub(before.0) as f64 / locks as f64;
    report(
        &format!("cluster.lock_bytes_{name}"),
        "B per lock per member",
        bytes_per_lock,
        memory_reference,
        1,
    );
    report(
        &format!("cluster.held_bytes_{name}"),
        "B per lock on the holding member",
        holder_bytes_per_lock,
        None,
        1,
    );
    let loaded = ours.pairs(8, 2.0)?;
    report(&format!("cluster.pair_p99_8_at_{name}"), "us", loaded.p99, None, 1);
    ours.kill();
    let start = Instant::now();
    ours.restart()?;
    ours.check_held(locks)?;
    report(
        &format!("cluster.restart_{name}"),
        "s",
        start.elapsed().as_secs_f64(),
        restart_reference,
        1,
    );
    drop(ours);
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Kills the holder of a million locks. Measures their expiry and its effect on other sessions.
fn expire(dir: &Path) -> BenchResult<()> {
    let dir = dir.join("expire");
    let mut members = Members::start(3, &dir, Preset::Default)?;
    let (seconds, stats) = members.expire(1_000_000)?;
    report("cluster.expire_1m", "s", seconds, target(5.0), 1);
    report("cluster.expire_1m_renewal_p99", "us", stats.p99, target(50_000.0), 1);
    drop(members);
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Measures write downtime in planned switchovers. The reference is the lease TTL, which a
/// successor would otherwise have to wait out.
fn switchover(dir: &Path) -> BenchResult<()> {
    const TTL_US: f64 = 3e6;
    let mut members = Members::start(3, &dir.join("switch"), Preset::Default)?;
    let gaps = latencies(members.switchover_gaps(60)?.into_iter().map(|us| us * 1_000).collect());
    report("failover.switchover_p50", "us", gaps.p50, Some(("lease TTL", TTL_US)), 1);
    report("failover.switchover_p99", "us", gaps.p99, Some(("lease TTL", TTL_US)), 1);
    Ok(())
}

async fn failover(dir: &Path, rounds: usize) -> BenchResult<()> {
    switchover(dir)?;
    let mut results = Medians::default();
    for (label, kind, timing) in
        [("default", Preset::Default, (100, 1000)), ("tuned", Preset::Tuned, (20, 200))]
    {
        for round in 0..rounds.max(3) {
            for signal in ["KILL", "STOP"] {
                let ours = {
                    let mut members = Members::start(
                        3,
                        &dir.join(format!("ours-{label}-{round}-{signal}")),
                        kind,
                    )?;
                    members.failover_ms(signal)?
                };
                let mut etcd =
                    Etcd::start(&dir.join(format!("etcd-{label}-{round}-{signal}")), timing)
                        .await?;
                let their_stats = etcd::failover_ms(&mut etcd, signal).await?;
                let what = format!(
                    "{}, heartbeat {} ms, election {} ms",
                    etcd.version, timing.0, timing.1
                );
                let name = format!("failover.{}_{label}", signal.to_lowercase());
                results.add(&name, "ms", ours, Some((&what, their_stats)));
            }
        }
    }
    results.print();
    Ok(())
}

/// Returns the p50 and p99, in microseconds, of latencies in nanoseconds.
fn latencies(mut samples_ns: Vec<u64>) -> WorkloadStats {
    samples_ns.sort_unstable();
    let quantile = |q: f64| {
        samples_ns
            .get(((samples_ns.len() as f64 * q) as usize).min(samples_ns.len().saturating_sub(1)))
            .map_or(0.0, |n| *n as f64 / 1000.0)
    };
    WorkloadStats { rate: 0.0, p50: quantile(0.5), p99: quantile(0.99), cpu: 0.0 }
}

/// Returns unused loopback ports.
fn free_ports(count: usize) -> BenchResult<Vec<u16>> {
    let listeners = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(listeners.iter().map(|l| l.local_addr().map(|a| a.port())).collect::<Result<_, _>>()?)
}
