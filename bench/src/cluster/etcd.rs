//! The etcd workloads. One thread drives up to eight gRPC connections, spread over three servers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};
use tonic::Request;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::etcd_rpc::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseResponse,
    PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, UnaryRequest, ready, unary,
};
use super::servers::{Etcd, Servers};
use super::stats::WorkloadStats;
use super::{BenchResult, bench_error, latencies};

const TIMEOUT: Duration = Duration::from_secs(60);
const TTL_S: i64 = 60;

// The methods below are used only by the benchmarks.

impl UnaryRequest for DeleteRangeRequest {
    const PATH: &'static str = "/etcdserverpb.KV/DeleteRange";
    type Response = ();
}

#[derive(Clone, Message)]
struct LockRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, Message)]
struct LockResponse {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

impl UnaryRequest for LockRequest {
    const PATH: &'static str = "/v3lockpb.Lock/Lock";
    type Response = LockResponse;
}

#[derive(Clone, Message)]
struct UnlockRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

impl UnaryRequest for UnlockRequest {
    const PATH: &'static str = "/v3lockpb.Lock/Unlock";
    type Response = ();
}

#[derive(Clone, Message)]
struct StatusRequest {}

#[derive(Clone, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

impl UnaryRequest for StatusRequest {
    const PATH: &'static str = "/etcdserverpb.Maintenance/Status";
    type Response = StatusResponse;
}

fn connect(address: &str) -> BenchResult<Channel> {
    Ok(Endpoint::from_shared(address.to_owned())?.connect_lazy())
}

async fn grant_lease(client: &Channel) -> BenchResult<i64> {
    Ok(unary(client.clone(), LeaseGrantRequest { ttl: TTL_S }).await?.id)
}

/// Waits until every server serves a linearizable read.
pub async fn wait_ready(etcd: &Etcd) -> BenchResult<()> {
    let start = Instant::now();
    for address in &etcd.addresses {
        loop {
            let request = unary(connect(address)?, RangeRequest::key("up"));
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

async fn clients(etcd: &Etcd, count: usize, own_lease: bool) -> BenchResult<Vec<(Channel, i64)>> {
    let mut shared = Vec::new();
    for i in 0..count.min(8) {
        let client = connect(&etcd.addresses[i % 3])?;
        let lease = grant_lease(&client).await?;
        shared.push((client, lease));
    }
    let mut leased = Vec::new();
    for i in 0..count {
        let (client, mut lease) = shared[i % shared.len()].clone();
        if own_lease {
            lease = grant_lease(&client).await?;
        }
        leased.push((client, lease));
    }
    Ok(leased)
}

/// Builds a transaction that creates the key only if it does not exist.
fn put_if_absent(key: &str, lease: Option<i64>) -> TxnRequest {
    let put = PutRequest { lease: lease.unwrap_or(0), ..PutRequest::new(key, "owner-00") };
    TxnRequest::when(Compare::created_at(key, 0), [RequestOp::set(put)])
}

pub async fn pairs(etcd: &Etcd, count: usize, seconds: f64) -> BenchResult<WorkloadStats> {
    let connections = clients(etcd, count, false).await?;
    let before = etcd.cpu_us()?;
    let (start, duration) = (Instant::now(), Duration::from_secs_f64(seconds));
    let mut tasks = JoinSet::new();
    let local = LocalSet::new();
    for (i, (client, lease)) in connections.into_iter().enumerate() {
        tasks.spawn_local_on(
            async move {
                let (key, mut latencies_ns) = (format!("bench/{i}"), Vec::new());
                while start.elapsed() < duration {
                    let pair_start = Instant::now();
                    if !unary(client.clone(), put_if_absent(&key, Some(lease))).await?.succeeded {
                        return Err(bench_error("cannot acquire etcd lock: key exists"));
                    }
                    unary(client.clone(), DeleteRangeRequest { key: key.clone().into() }).await?;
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
    for (client, lease) in connections {
        let (key, released, completed, latencies_ns) =
            (key.clone(), released.clone(), completed.clone(), latencies_ns.clone());
        tasks.spawn_local_on(
            async move {
                let now = || base.elapsed().as_nanos() as u64;
                while completed.get() < count + 20 {
                    let lock_key =
                        unary(client.clone(), LockRequest { name: key.clone(), lease }).await?.key;
                    let (acquired_at, released_at) = (now(), released.replace(0));
                    completed.set(completed.get() + 1);
                    if completed.get() > 20 && released_at != 0 {
                        latencies_ns.borrow_mut().push(acquired_at - released_at);
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    released.set(now());
                    unary(client.clone(), UnlockRequest { key: lock_key }).await?;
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
    for (client, lease) in connections {
        tasks.spawn_local_on(
            async move {
                // All renewals of a lease share one stream, as in etcd's own client. etcd sends
                // the response headers only after the first request.
                let (keeper, mut queue) = mpsc::unbounded_channel();
                keeper.send(LeaseKeepAliveRequest { id: lease })?;
                let requests = futures_util::stream::poll_fn(move |cx| queue.poll_recv(cx));
                let path = PathAndQuery::from_static(LeaseKeepAliveRequest::PATH);
                let codec = ProstCodec::<_, LeaseResponse>::default();
                let mut grpc = ready(client).await?;
                let mut responses =
                    grpc.streaming(Request::new(requests), path, codec).await?.into_inner();
                let mut latencies_ns = Vec::new();
                while start.elapsed() < duration {
                    responses
                        .message()
                        .await?
                        .ok_or_else(|| bench_error("keep-alive stream closed"))?;
                    latencies_ns.push(0);
                    keeper.send(LeaseKeepAliveRequest { id: lease })?;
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
    for (i, (client, _)) in clients(etcd, 8, false).await?.into_iter().enumerate() {
        tasks.spawn_local_on(
            async move {
                let own_keys: Vec<u64> = (i as u64..keys).step_by(8).collect();
                for chunk in own_keys.chunks(100) {
                    let success = chunk
                        .iter()
                        .map(|k| PutRequest::new(format!("held-lock-{k:09}"), "owner-00-owner-0"))
                        .map(RequestOp::set)
                        .collect();
                    unary(client.clone(), TxnRequest { success, ..TxnRequest::default() }).await?;
                }
                Ok(Vec::new())
            },
            &local,
        );
    }
    join_tasks(local, tasks).await.map(drop)
}

pub async fn check_keys_exist(etcd: &Etcd) -> BenchResult<()> {
    let request = RangeRequest { count_only: true, ..RangeRequest::prefix("held-lock-") };
    if unary(connect(&etcd.addresses[0])?, request).await?.count == 0 {
        Err(bench_error("etcd lost its keys in the restart"))
    } else {
        Ok(())
    }
}

/// Sends `signal` to the leader. Returns the milliseconds until another server commits a write.
pub async fn failover_ms(etcd: &mut Etcd, signal: &str) -> BenchResult<f64> {
    let (mut clients, mut leader) = (Vec::new(), None);
    for (i, address) in etcd.addresses.iter().enumerate() {
        let client = connect(address)?;
        let status = unary(client.clone(), StatusRequest {}).await?;
        if status.header.is_some_and(|h| h.member_id == status.leader) {
            leader = Some(i);
        }
        clients.push(client);
    }
    let leader = leader.ok_or_else(|| bench_error("etcd has no leader"))?;
    let follower = clients.swap_remove((leader + 1) % 3);
    for i in 0..20 {
        unary(follower.clone(), put_if_absent(&format!("warm-{i}"), None)).await?;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let start = Instant::now();
    super::ours::send_signal(signal, etcd.pids()[leader])?;
    for attempt in 0.. {
        // Each attempt has a short timeout, because a request sent to the old leader may hang.
        let mut tasks = JoinSet::new();
        let client = follower.clone();
        tasks.spawn(async move {
            unary(client, put_if_absent(&format!("after-{attempt}"), None))
                .await
                .is_ok_and(|t| t.succeeded)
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
