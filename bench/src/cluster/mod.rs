//! Compares a three-member cluster with three etcd and three ZooKeeper servers on the same disk.
//!
//! All servers are child processes and are measured alternately. Results are medians of the rounds.

mod etcd;
pub mod member;
mod ours;
mod servers;
mod stats;
mod zk;

use std::path::Path;
use std::time::{Duration, Instant};

use ours::{Kind, Members};
use servers::{Etcd, Servers, Zookeeper};
use stats::{Load, Medians};
use tenure_bench::report::{report, target};
use tokio::runtime::{Builder, Runtime};

use crate::{Failure, Res};

/// Creates an error from a message.
pub fn wrong(why: impl Into<String>) -> Failure {
    why.into().into()
}

fn runtime() -> Res<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

pub fn run(mode: &str, dir: &Path, rounds: usize, seconds: f64) -> Res<()> {
    match mode {
        "all" => runtime()?.block_on(cluster(dir, rounds, seconds)),
        "alone" => alone(dir, rounds, seconds),
        "disks" => disks(dir, rounds, seconds),
        "expire" => expire(dir),
        "full" => runtime()?.block_on(full(dir, 1_000_000, false)),
        "idle" => idle(dir),
        _ => Err(wrong(crate::USAGE)),
    }
}

pub fn run_failover(mode: &str, dir: &Path, rounds: usize) -> Res<()> {
    match mode {
        "all" => runtime()?.block_on(failover(dir, rounds)),
        "switch" => switch(dir),
        _ => Err(wrong(crate::USAGE)),
    }
}

async fn cluster(dir: &Path, rounds: usize, seconds: f64) -> Res<()> {
    idle(dir)?;
    disks(dir, rounds, seconds)?;
    let mut ours = Members::start(3, &dir.join("ours"), Kind::Default)?;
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
            let us = ours.pairs(clients, seconds)?;
            let them = etcd::pairs(&etcd, clients, seconds).await?;
            results.load(
                &format!("cluster.{{}}_{clients}"),
                &us,
                &them,
                &format!("{}, txn + delete", versions.0),
            );
            if let Some(zookeeper) = zookeeper.as_ref().filter(|_| clients != 8) {
                let them = zk::pairs(zookeeper, clients, seconds).await?;
                let what = format!("{}, create + delete", versions.1.clone().unwrap_or_default());
                results.load(&format!("cluster.zk.{{}}_{clients}"), &us, &them, &what);
            }
        }
        for (waiters, us) in handoffs.drain(..2) {
            let them = etcd::handoff(&etcd, waiters, 60).await?;
            let what = format!("{}, lock + unlock", versions.0);
            results.add(
                &format!("cluster.handoff_p50_{waiters}"),
                "us",
                us.p50,
                Some((&what, them.p50)),
            );
            results.add(
                &format!("cluster.handoff_p99_{waiters}"),
                "us",
                us.p99,
                Some((&what, them.p99)),
            );
        }
        let (us, them) = (ours.renewals(64, seconds)?, etcd::renewals(&etcd, 64, seconds).await?);
        let what = format!("{}, lease keep-alive", versions.0);
        results.add("cluster.renewals_64", "1/s", us, Some((&what, them)));
    }
    results.print();
    drop((ours, etcd, zookeeper));
    for (locks, peer) in [(100_000u64, true), (1_000_000, false)] {
        full(dir, locks, peer).await?;
    }
    expire(dir)
}

/// Measures Tenure without reference servers, for comparing two builds.
fn alone(dir: &Path, rounds: usize, seconds: f64) -> Res<()> {
    idle(dir)?;
    without_peers("alone", Members::start(3, &dir.join("alone"), Kind::Default)?, rounds, seconds)
}

/// Simulates a dedicated disk per member, as in production: the files are in memory, and a sync
/// takes [`SYNC`]. On a shared disk, the followers' syncs would queue behind the leader's.
fn disks(dir: &Path, rounds: usize, seconds: f64) -> Res<()> {
    let memory = Path::new("/dev/shm").join(dir.file_name().ok_or_else(|| wrong("invalid directory"))?);
    let members = Members::start(3, &memory, Kind::OwnDisk { sync: SYNC });
    let done = members.and_then(|members| without_peers("own_disk", members, rounds, seconds));
    std::fs::remove_dir_all(&memory)?;
    done
}

/// Latency of a small write and its `fdatasync` on a dedicated SSD.
const SYNC: Duration = Duration::from_micros(140);

/// The targets of docs/performance.md for results that are not compared with etcd or ZooKeeper.
const TARGETS: [(&str, f64); 5] = [
    ("own_disk.pair_p50_1", 400.0),
    ("own_disk.pairs_64", 62_000.0),
    ("own_disk.pair_cpu_64", 20.0),
    ("own_disk.handoff_p50_2", 650.0),
    ("own_disk.handoff_p99_2", 3_000.0),
];

fn without_peers(prefix: &str, mut ours: Members, rounds: usize, seconds: f64) -> Res<()> {
    let mut results = Medians::default();
    let mut add = |metric: &str, unit, value| {
        let name = format!("{prefix}.{metric}");
        let entry = TARGETS.iter().find(|(known, _)| *known == name);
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
fn idle(dir: &Path) -> Res<()> {
    let members = Members::start(3, &dir.join("idle"), Kind::Default)?;
    std::thread::sleep(Duration::from_secs(2));
    let (before, start) = (members.cpu_us()?, Instant::now());
    std::thread::sleep(Duration::from_secs(6));
    let used =
        (members.cpu_us()? - before) as f64 / 3.0 / start.elapsed().as_micros() as f64 * 100.0;
    report("cluster.idle_cpu", "% of a core per member", used, target(0.5), 1);
    let memory = members.memory()? as f64 / 3.0 / 1e6;
    report("cluster.idle_memory", "MB per member", memory, target(30.0), 1);
    Ok(())
}

/// Measures memory use and restart time while `locks` locks are held.
async fn full(dir: &Path, locks: u64, peer: bool) -> Res<()> {
    let name = if locks >= 1_000_000 {
        format!("{}m", locks / 1_000_000)
    } else {
        format!("{}k", locks / 1000)
    };
    let dir = dir.join(format!("full-{name}"));
    // The target for memory is 160 bytes per lock, plus its 19-byte name.
    let (mut memory_reference, mut restart_reference) = (target(179.0), target(2.0));
    if peer {
        let mut etcd = Etcd::start(&dir.join("etcd"), (100, 1000)).await?;
        let before = etcd.memory()?;
        etcd::fill(&etcd, locks).await?;
        let each = (etcd.memory()? - before) as f64 / 3.0 / locks as f64;
        memory_reference = Some(("etcd, keys without leases", each));
        etcd.kill();
        let start = Instant::now();
        etcd.start_again().await?;
        etcd::read(&etcd).await?;
        restart_reference =
            Some(("etcd, until the first linearizable read", start.elapsed().as_secs_f64()));
    }
    let mut ours = Members::start(3, &dir.join("ours"), Kind::Patient)?;
    let before = ours.memories()?;
    let start = Instant::now();
    ours.fill(locks)?;
    report(
        &format!("cluster.fill_{name}"),
        "1/s",
        locks as f64 / start.elapsed().as_secs_f64(),
        None,
        1,
    );
    let after = ours.settled()?;
    let each = after.1.saturating_sub(before.1) as f64 / 2.0 / locks as f64;
    let held = after.0.saturating_sub(before.0) as f64 / locks as f64;
    report(
        &format!("cluster.lock_bytes_{name}"),
        "B per lock per member",
        each,
        memory_reference,
        1,
    );
    report(
        &format!("cluster.held_bytes_{name}"),
        "B per lock on the holding member",
        held,
        None,
        1,
    );
    let loaded = ours.pairs(8, 2.0)?;
    report(&format!("cluster.pair_p99_8_at_{name}"), "us", loaded.p99, None, 1);
    ours.kill();
    let start = Instant::now();
    ours.start_again()?;
    ours.count(locks)?;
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
fn expire(dir: &Path) -> Res<()> {
    let dir = dir.join("expire");
    let mut members = Members::start(3, &dir, Kind::Default)?;
    let (took, load) = members.expire(1_000_000)?;
    report("cluster.expire_1m", "s", took, target(5.0), 1);
    report("cluster.expire_1m_renewal_p99", "us", load.p99, target(50_000.0), 1);
    drop(members);
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Measures write downtime in planned switchovers. The reference is the lease TTL, which a
/// successor would otherwise have to wait out.
fn switch(dir: &Path) -> Res<()> {
    const TTL_US: f64 = 3e6;
    let mut members = Members::start(3, &dir.join("switch"), Kind::Default)?;
    let gaps = latencies(members.switches(60)?.into_iter().map(|us| us * 1_000).collect());
    report("failover.switchover_p50", "us", gaps.p50, Some(("lease TTL", TTL_US)), 1);
    report("failover.switchover_p99", "us", gaps.p99, Some(("lease TTL", TTL_US)), 1);
    Ok(())
}

async fn failover(dir: &Path, rounds: usize) -> Res<()> {
    switch(dir)?;
    let mut results = Medians::default();
    for (label, kind, timing) in
        [("default", Kind::Default, (100, 1000)), ("tuned", Kind::Tuned, (20, 200))]
    {
        for turn in 0..rounds.max(3) {
            for signal in ["KILL", "STOP"] {
                let ours = {
                    let mut members = Members::start(
                        3,
                        &dir.join(format!("ours-{label}-{turn}-{signal}")),
                        kind,
                    )?;
                    members.outage(signal)?
                };
                let mut etcd =
                    Etcd::start(&dir.join(format!("etcd-{label}-{turn}-{signal}")), timing).await?;
                let them = etcd::outage(&mut etcd, signal).await?;
                let what = format!(
                    "{}, heartbeat {} ms, election {} ms",
                    etcd.version, timing.0, timing.1
                );
                let name = format!("failover.{}_{label}", signal.to_lowercase());
                results.add(&name, "ms", ours, Some((&what, them)));
            }
        }
    }
    results.print();
    Ok(())
}

/// Returns the p50 and p99, in microseconds, of latencies in nanoseconds.
fn latencies(mut all: Vec<u64>) -> Load {
    all.sort_unstable();
    let at = |q: f64| {
        all.get(((all.len() as f64 * q) as usize).min(all.len().saturating_sub(1)))
            .map_or(0.0, |n| *n as f64 / 1000.0)
    };
    Load { rate: 0.0, p50: at(0.5), p99: at(0.99), cpu: 0.0 }
}

/// Returns unused loopback ports.
fn ports(count: usize) -> Res<Vec<u16>> {
    let held = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(held.iter().map(|l| l.local_addr().map(|a| a.port())).collect::<Result<_, _>>()?)
}
