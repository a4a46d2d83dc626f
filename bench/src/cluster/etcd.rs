//! The etcd workloads. One thread drives up to eight gRPC connections, spread over three servers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::{Client, Compare, CompareOp, GetOptions, LockOptions, PutOptions, Txn, TxnOp};
use tokio::task::{JoinSet, LocalSet};

use super::servers::{Etcd, Servers};
use super::stats::WorkloadStats;
use super::{BenchResult, bench_error, latencies};

const TIMEOUT: Duration = Duration::from_secs(60);
const TTL_S: i64 = 60;

/// Waits until every server serves a linearizable read.
pub async fn wait_ready(etcd: &Etcd) -> BenchResult<()> {
    let start = Instant::now();
    for address in &etcd.addresses {
        loop {
            let request = async { Client::connect([address], None).await?.get("up", None).await };
            match tokio::time::timeout(Duration::from_secs(1), request).await {
                Ok(Ok(_)) => break,
                _ if start.elapsed() > TIMEOUT => {
                    return Err(bench_error("timed out waiting for etcd to start"));
                }
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }
    Ok(())
}

async fn clients(etcd: &Etcd, count: usize, own_lease: bool) -> BenchResult<Vec<(Client, i64)>> {
    let mut shared = Vec::new();
    for i in 0..count.min(8) {
        let mut client = Client::connect([&etcd.addresses[i % 3]], None).await?;
        let lease = client.lease_grant(TTL_S, None).await?.id();
        shared.push((client, lease));
    }
    let mut leased = Vec::new();
    for i in 0..count {
        let (mut client, mut lease) = shared[i % shared.len()].clone();
        if own_lease {
            lease = client.lease_grant(TTL_S, None).await?.id();
        }
        leased.push((client, lease));
    }
    Ok(leased)
}

/// Builds a transaction that creates the key only if it does not exist.
fn put_if_absent(key: &str, lease: Option<i64>) -> Txn {
    let options = lease.map(|l| PutOptions::new().with_lease(l));
    Txn::new()
        .when([Compare::create_revision(key, CompareOp::Equal, 0)])
        .and_then([TxnOp::put(key, "owner-00", options)])
}

pub async fn pairs(etcd: &Etcd, count: usize, seconds: f64) -> BenchResult<WorkloadStats> {
    let connections = clients(etcd, count, false).await?;
    let before = etcd.cpu_us()?;
    let (start, duration) = (Instant::now(), Duration::from_secs_f64(seconds));
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (i, (mut client, lease)) in connections.into_iter().enumerate() {
        tasks.spawn_local_on(
            async move {
                let (key, mut latencies_ns) = (format!("bench/{i}"), Vec::new());
                while start.elapsed() < duration {
                    let pair_start = Instant::now();
                    if !client.txn(put_if_absent(&key, Some(lease))).await?.succeeded() {
                        return Err(bench_error("cannot acquire etcd lock: key exists"));
                    }
                    client.delete(key.as_str(), None).await?;
                    latencies_ns.push(pair_start.elapsed().as_nanos() as u64);
                }
                Ok(latencies_ns)
            },
            &local,
        );
    }
    let latencies_ns = join_tasks(local, tasks).await?;
    let (rate, cpu) = (
        latencies_ns.len() as f64 / start.elapsed().as_secs_f64(),
        (etcd.cpu_us()? - before) as f64 / latencies_ns.len() as f64,
    );
    Ok(WorkloadStats { rate, cpu, ..latencies(latencies_ns) })
}

async fn join_tasks(
    local: LocalSet,
    mut tasks: JoinSet<BenchResult<Vec<u64>>>,
) -> BenchResult<Vec<u64>> {
    local
        .run_until(async move {
            let mut samples = Vec::new();
            while let Some(result) = tasks.join_next().await {
                samples.append(&mut result??);
            }
            Ok(samples)
        })
        .await
}

/// Measures lock handoff: the time from a release until the next waiter in etcd's queue acquires.
pub async fn handoff(etcd: &Etcd, waiters: usize, count: u64) -> BenchResult<WorkloadStats> {
    let connections = clients(etcd, waiters + 1, true).await?;
    let (base, key) = (Instant::now(), format!("handoff/{waiters}"));
    let (released, completed) = (Rc::new(Cell::new(0u64)), Rc::new(Cell::new(0u64)));
    let latencies_ns = Rc::new(RefCell::new(Vec::new()));
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (mut client, lease) in connections {
        let (key, released, completed, latencies_ns) =
            (key.clone(), released.clone(), completed.clone(), latencies_ns.clone());
        tasks.spawn_local_on(
            async move {
                let now = || base.elapsed().as_nanos() as u64;
                while completed.get() < count + 20 {
                    let lock_key = client
                        .lock(key.as_str(), Some(LockOptions::new().with_lease(lease)))
                        .await?
                        .key()
                        .to_vec();
                    let (acquired_at, released_at) = (now(), released.replace(0));
                    completed.set(completed.get() + 1);
                    if completed.get() > 20 && released_at != 0 {
                        latencies_ns.borrow_mut().push(acquired_at - released_at);
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    released.set(now());
                    client.unlock(lock_key).await?;
                    while released.get() != 0 && completed.get() < count + 20 {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                }
                Ok(Vec::new())
            },
            &local,
        );
    }
    join_tasks(local, tasks).await?;
    Ok(latencies(latencies_ns.take()))
}

pub async fn renewals(etcd: &Etcd, count: usize, seconds: f64) -> BenchResult<f64> {
    let connections = clients(etcd, count, true).await?;
    let (start, duration) = (Instant::now(), Duration::from_secs_f64(seconds));
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (mut client, lease) in connections {
        tasks.spawn_local_on(
            async move {
                let ((mut keeper, mut responses), mut latencies_ns) =
                    (client.lease_keep_alive(lease).await?, Vec::new());
                while start.elapsed() < duration {
                    keeper.keep_alive().await?;
                    responses
                        .message()
                        .await?
                        .ok_or_else(|| bench_error("keep-alive stream closed"))?;
                    latencies_ns.push(0);
                }
                Ok(latencies_ns)
            },
            &local,
        );
    }
    Ok(join_tasks(local, tasks).await?.len() as f64 / start.elapsed().as_secs_f64())
}

/// Creates `keys` keys, 100 per transaction. They have no leases, because that would take hours.
pub async fn fill(etcd: &Etcd, keys: u64) -> BenchResult<()> {
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (i, (mut client, _)) in clients(etcd, 8, false).await?.into_iter().enumerate() {
        tasks.spawn_local_on(
            async move {
                let own_keys: Vec<u64> = (i as u64..keys).step_by(8).collect();
                for chunk in own_keys.chunks(100) {
                    let puts: Vec<TxnOp> = chunk
                        .iter()
                        .map(|k| TxnOp::put(format!("held-lock-{k:09}"), "owner-00-owner-0", None))
                        .collect();
                    client.txn(Txn::new().and_then(puts)).await?;
                }
                Ok(Vec::new())
            },
            &local,
        );
    }
    join_tasks(local, tasks).await.map(drop)
}

pub async fn check_keys_exist(etcd: &Etcd) -> BenchResult<()> {
    let mut client = Client::connect([&etcd.addresses[0]], None).await?;
    let response =
        client.get("held-lock-", Some(GetOptions::new().with_prefix().with_count_only())).await?;
    if response.count() == 0 {
        Err(bench_error("etcd lost its keys in the restart"))
    } else {
        Ok(())
    }
}

/// Sends `signal` to the leader. Returns the milliseconds until another server commits a write.
pub async fn failover_ms(etcd: &mut Etcd, signal: &str) -> BenchResult<f64> {
    let (mut clients, mut leader) = (Vec::new(), None);
    for (i, address) in etcd.addresses.iter().enumerate() {
        let mut client = Client::connect([address], None).await?;
        let status = client.status().await?;
        if status.header().is_some_and(|h| h.member_id() == status.leader()) {
            leader = Some(i);
        }
        clients.push(client);
    }
    let leader = leader.ok_or_else(|| bench_error("etcd has no leader"))?;
    let mut follower = clients.swap_remove((leader + 1) % 3);
    for i in 0..20 {
        follower.txn(put_if_absent(&format!("warm-{i}"), None)).await?;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let start = Instant::now();
    super::ours::send_signal(signal, etcd.pids()[leader])?;
    for attempt in 0.. {
        // Each attempt has a short timeout, because a request sent to the old leader may hang.
        let mut tasks = JoinSet::new();
        let mut client = follower.clone();
        tasks.spawn(async move {
            client
                .txn(put_if_absent(&format!("after-{attempt}"), None))
                .await
                .is_ok_and(|t| t.succeeded())
        });
        if let Ok(Some(Ok(true))) =
            tokio::time::timeout(Duration::from_millis(50), tasks.join_next()).await
        {
            break;
        }
        if start.elapsed() > TIMEOUT {
            return Err(bench_error("timed out waiting for etcd to fail over"));
        }
    }
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}
