//! Measures what a tenant notices while other clients fill every table of the ledger, and then send
//! the costliest requests without a pause.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use tenure::base::{Config, Result, SessionId};
use tenure::engine::{Backend, ClientEngine, LedgerReader};
use tenure::ledger::{Op, Outcome, Query, QueryResult, Request};
use tenure::node::{Gate, LockOptions, Node};

use crate::load::{self, Attack, Client, Scale};
use crate::process::{Server, free_ports};
use crate::report::{report, target};
use crate::{BenchResult, bench_error};

const LEASE_TTL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(600);
/// A connection has at most this many operations in flight, and about this many bytes. More could
/// time out in the queue of a member.
const WINDOW: usize = 256;
const WINDOW_BYTES: usize = 2 << 20;
/// Each attacker keeps at least this many operations queued, unless they exceed [`WINDOW_BYTES`].
const BACKLOG: usize = 128;
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
const PAIR_INTERVAL: Duration = Duration::from_millis(10);
const SCRAPE_INTERVAL: Duration = Duration::from_millis(100);

pub fn run(dir: &Path, scale: Scale, duration: Duration) -> BenchResult<()> {
    let mut cluster = Cluster::start(dir)?;
    let result = measure(&mut cluster, scale, duration);
    cluster.print_warnings(dir);
    result
}

fn measure(cluster: &mut Cluster, scale: Scale, duration: Duration) -> BenchResult<()> {
    let tenant = Tenant::new(cluster)?;
    // A session belongs to its connection, so each area keeps the one that has filled its tables.
    let mut areas = Vec::new();
    tenant.observe(cluster, "while the tables fill", || {
        for (name, fill) in load::AREAS {
            let (mut writer, start) = (Connection(cluster.connect(name)?), Instant::now());
            let attack = fill(&mut writer, scale);
            let seconds = start.elapsed().as_secs_f64();
            report(&format!("neighbors: filling the tables of {name}"), "s", seconds, None, 1);
            areas.push((name, writer, attack));
        }
        Ok(())
    })?;
    tenant.observe(cluster, "under the costliest requests", || {
        attack(cluster, &mut areas, Instant::now() + duration)
    })?;

    let step = cluster.scrape_all()?.iter().filter_map(Metrics::longest_step).reduce(f64::max);
    let restart = cluster.restart_follower()?.as_secs_f64();
    report("neighbors: restart of a member, until it has caught up", "s", restart, None, 1);
    let step = step.ok_or("the members export no durations of steps")?;
    report("neighbors: longest step, at most", "ms", step * 1e3, target(25.0), 1);
    Ok(())
}

/// Repeats the requests and the queries of each area, and scrapes every member, until `end`.
fn attack(
    cluster: &Cluster,
    areas: &mut [(&str, Connection, Attack)],
    end: Instant,
) -> BenchResult<()> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (name, writer, Attack { requests, queries }) in areas {
            let mut reader = Connection(cluster.connect(&format!("{name}-reader"))?);
            let bytes: usize = requests.iter().map(Request::encoded_len).sum();
            let rounds = BACKLOG.div_ceil(requests.len().max(1)).min(WINDOW_BYTES / bytes.max(1));
            let backlog = vec![requests.clone(); rounds.max(1)].concat();
            let write = move || Vec::from_iter(writer.run(backlog.clone()).into_iter().map(check));
            let read = move || {
                Vec::from_iter(queries.iter().map(|query| Ok(reader.query(query).map(drop)?)))
            };
            threads.push((format!("requests of {name}"), scope.spawn(move || repeat(end, write))));
            threads.push((format!("queries of {name}"), scope.spawn(move || repeat(end, read))));
        }
        for member in 0..cluster.members.len() {
            let scrape = move || {
                sleep(SCRAPE_INTERVAL);
                vec![cluster.scrape(member).map(drop)]
            };
            threads
                .push((format!("scrapes of n{member}"), scope.spawn(move || repeat(end, scrape))));
        }
        for (name, thread) in threads {
            let (completed, failures) = join(thread)?;
            report(&format!("neighbors: {name}"), "completed", completed as f64, None, 1);
            // An attack that is refused costs little, and would flatter the results.
            for (error, count) in failures.iter().take(5) {
                eprintln!("{count} {name} failed: {error}");
            }
        }
        Ok(())
    })
}

fn check(result: Result<Outcome>) -> BenchResult<()> {
    match result? {
        Outcome::Rejected(rejection) => Err(bench_error(format!("{rejection:?}"))),
        _ => Ok(()),
    }
}

/// Calls `round` until `end`. Returns the number of successes, and that of each error.
fn repeat(
    end: Instant,
    mut round: impl FnMut() -> Vec<BenchResult<()>>,
) -> (u64, BTreeMap<String, u64>) {
    let (mut completed, mut failures) = (0, BTreeMap::new());
    while Instant::now() < end {
        let results = round();
        if results.is_empty() {
            break;
        }
        for result in results {
            match result {
                Ok(()) => completed += 1,
                Err(error) => *failures.entry(error.to_string()).or_default() += 1,
            }
        }
    }
    (completed, failures)
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> BenchResult<T> {
    thread.join().map_err(|_| bench_error("a thread panicked"))
}

/// A client with default settings, except for the short lease of its gate.
struct Tenant {
    gate: Gate,
    node: Node,
}

/// Sets a flag when it is dropped, so that a panic also stops the threads that watch the flag.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Tenant {
    fn new(cluster: &Cluster) -> BenchResult<Tenant> {
        let node = Node::open(&cluster.client_config("tenant")?)?;
        node.wait_ready(TIMEOUT)?;
        let gate = node.gate("writes", &Config::new())?;
        gate.hold(b"tenant/primary", LEASE_TTL)?;
        gate.wait(TIMEOUT)?;
        Ok(Tenant { gate, node })
    }

    /// Reports what the tenant notices during `load`.
    fn observe(
        &self,
        cluster: &Cluster,
        phase: &str,
        load: impl FnOnce() -> BenchResult<()>,
    ) -> BenchResult<()> {
        let (first_term, is_over) = (cluster.term()?, AtomicBool::new(false));
        let (closings, (mut pairs, failures)) = thread::scope(|scope| {
            let stop = SetOnDrop(&is_over);
            let closings = scope.spawn(|| self.count_closings(&is_over));
            let pairs = scope.spawn(|| self.time_pairs(&is_over));
            load()?;
            drop(stop);
            BenchResult::Ok((join(closings)?, join(pairs)?))
        })?;
        let name = |what: &str| format!("neighbors, {phase}: {what}");
        report(&name("gate closed"), "times", closings.into(), target(0.0), 1);
        report(&name("elections"), "terms", cluster.term()? - first_term, target(0.0), 1);
        pairs.sort_by(f64::total_cmp);
        let count = pairs.len();
        report(&name("lock pair, p99"), "ms", pairs[count * 99 / 100], target(250.0), count);
        report(&name("lock pair, maximum"), "ms", pairs[count - 1], None, count);
        report(&name("failed lock pairs"), "pairs", failures.into(), target(0.0), count);
        Ok(())
    }

    /// A gate that has closed and reopened between two checks has another epoch.
    fn count_closings(&self, is_over: &AtomicBool) -> u32 {
        let mut epoch = self.gate.check().ok();
        let mut closings = u32::from(epoch.is_none());
        while !is_over.load(Relaxed) {
            sleep(CHECK_INTERVAL);
            let before = std::mem::replace(&mut epoch, self.gate.check().ok());
            closings += u32::from(before.is_some() && epoch != before);
        }
        closings
    }

    /// Returns the duration of each lock pair in ms, and how many of them have failed.
    fn time_pairs(&self, is_over: &AtomicBool) -> (Vec<f64>, u32) {
        let (session, mut times, mut failures) = (self.node.session(), Vec::new(), 0);
        while times.is_empty() || !is_over.load(Relaxed) {
            let (key, start) = (format!("tenant/{}", times.len()), Instant::now());
            let token = session.try_acquire_token(key.as_bytes(), &LockOptions::default());
            let result = token.and_then(|token| session.release(key.as_bytes(), token));
            failures += u32::from(result.is_err());
            times.push(start.elapsed().as_secs_f64() * 1e3);
            sleep(PAIR_INTERVAL);
        }
        (times, failures)
    }
}

/// A client that sends the ledger's own requests, as a hostile one can.
struct Connection(Node);

impl Connection {
    fn engine(&self) -> &ClientEngine {
        self.0.cluster_engine().expect("the node is open").client().expect("the node is a client")
    }

    fn run_window(&self, requests: &[Request]) -> Vec<Result<Outcome>> {
        let (sender, receiver) = mpsc::channel();
        for (index, request) in requests.iter().enumerate() {
            let sender = sender.clone();
            self.engine()
                .submit(request, Box::new(move |result| drop(sender.send((index, result)))));
        }
        // The engine completes a queued acquisition only when its wait ends. One that has no result
        // after a later operation has completed is therefore queued.
        let may_wait = |request: &Request| {
            matches!(
                request.op,
                Op::Acquire { wait_ms: Some(1..), .. } | Op::AcquireAll { wait_ms: Some(1..), .. }
            )
        };
        if requests.iter().any(may_wait) {
            drop(self.engine().execute(&load::request(SessionId(0), Op::Tick)));
        }
        let mut results = vec![Ok(Outcome::Queued { position: 0 }); requests.len()];
        let mut expected = requests.iter().filter(|request| !may_wait(request)).count();
        while let Some((index, result)) =
            if expected > 0 { receiver.recv().ok() } else { receiver.try_recv().ok() }
        {
            expected -= usize::from(!may_wait(&requests[index]));
            results[index] = result;
        }
        results
    }
}

impl Client for Connection {
    fn run(&mut self, requests: Vec<Request>) -> Vec<Result<Outcome>> {
        let (mut count, mut bytes) = (0, 0);
        let windows = requests.chunk_by(|request, _| {
            (count, bytes) = (count + 1, bytes + request.encoded_len());
            let has_room = count < WINDOW && bytes < WINDOW_BYTES;
            if !has_room {
                (count, bytes) = (0, 0);
            }
            has_room
        });
        windows.flat_map(|window| self.run_window(window)).collect()
    }

    fn query(&mut self, query: &Query) -> Result<QueryResult> {
        self.engine().query(query.clone())
    }
}

/// Three processes of `tenure node`.
struct Cluster {
    members: Vec<Server>,
    addresses: Vec<String>,
    ops_addresses: Vec<String>,
}

impl Cluster {
    fn start(dir: &Path) -> BenchResult<Cluster> {
        let program = std::env::var("TENURE_BENCH_COMMAND")
            .map_err(|_| "TENURE_BENCH_COMMAND is not set; use bench/run.py")?;
        let mut addresses = Vec::from_iter(free_ports(6)?.iter().map(|p| format!("127.0.0.1:{p}")));
        let ops_addresses = addresses.split_off(3);
        let peers = Vec::from_iter((0..3).map(|i| format!("n{i}={}", addresses[i]))).join(",");
        let start = |i: usize| {
            let args = vec![
                "node".to_owned(),
                format!("--node-id=n{i}"),
                format!("--data-dir={}/n{i}", dir.display()),
                format!("--listen={}", addresses[i]),
                format!("--peers={peers}"),
                // A fill must not fail behind its own backlog. The tenant keeps its own timeout.
                "--set=request_timeout_ms=30000".to_owned(),
                format!("--set=ops_listen={}", ops_addresses[i]),
            ];
            Server::start(&program, args, dir.join(format!("n{i}.log")))
        };
        let members = (0..3).map(start).collect::<BenchResult<_>>()?;
        let cluster = Cluster { members, addresses, ops_addresses };
        (0..3).try_for_each(|member| cluster.wait_until_applied(member, 0.0))?;
        Ok(cluster)
    }

    fn client_config(&self, name: &str) -> BenchResult<Config> {
        let mut config = Config::new();
        config.set("node_id", name)?;
        config.set("connect", &self.addresses.join(","))?;
        Ok(config)
    }

    fn connect(&self, name: &str) -> BenchResult<Node> {
        let mut config = self.client_config(name)?;
        config.set("request_timeout_ms", &TIMEOUT.as_millis().to_string())?;
        // Its own session is not needed, and the table of sessions may be full.
        Ok(Node::open(&config)?)
    }

    fn get(&self, member: usize, path: &str) -> BenchResult<String> {
        let (mut stream, mut text) =
            (TcpStream::connect(&self.ops_addresses[member])?, String::new());
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut text)?;
        if !text.starts_with("HTTP/1.1 200") {
            return Err(bench_error(format!(
                "{path}: {}",
                text.lines().last().unwrap_or("no reply")
            )));
        }
        Ok(text)
    }

    fn scrape(&self, member: usize) -> BenchResult<Metrics> {
        self.get(member, "/metrics").map(Metrics)
    }

    fn scrape_all(&self) -> BenchResult<Vec<Metrics>> {
        (0..self.members.len()).map(|member| self.scrape(member)).collect()
    }

    fn term(&self) -> BenchResult<f64> {
        Ok(self.scrape_all()?.iter().map(|m| m.max("tenure_raft_term")).fold(0.0, f64::max))
    }

    /// Waits until a member is ready, and has applied the entry `index`.
    fn wait_until_applied(&self, member: usize, index: f64) -> BenchResult<()> {
        let start = Instant::now();
        let has_applied = |metrics: Metrics| metrics.max("tenure_raft_applied_index") >= index;
        while !self
            .get(member, "/health/ready")
            .and_then(|_| self.scrape(member))
            .is_ok_and(has_applied)
        {
            if start.elapsed() > TIMEOUT {
                return Err(bench_error(format!("timed out waiting for member n{member}")));
            }
            sleep(PAIR_INTERVAL);
        }
        Ok(())
    }

    /// Kills a follower. Returns the time from its start until it has applied what was committed.
    fn restart_follower(&mut self) -> BenchResult<Duration> {
        let all = self.scrape_all()?;
        let committed = all.iter().map(|m| m.max("tenure_raft_commit_index")).fold(0.0, f64::max);
        let follower = all.iter().position(|metrics| metrics.max("tenure_raft_is_leader") == 0.0);
        let follower = follower.ok_or("every member claims to be the leader")?;
        self.members[follower].kill();
        let start = Instant::now();
        self.members[follower].restart()?;
        self.wait_until_applied(follower, committed)?;
        Ok(start.elapsed())
    }

    /// Prints the members' last warnings, which name the slow steps.
    fn print_warnings(&self, dir: &Path) {
        for member in 0..self.members.len() {
            let log =
                std::fs::read_to_string(dir.join(format!("n{member}.log"))).unwrap_or_default();
            let warnings = Vec::from_iter(log.lines().filter(|line| !line.contains(" INFO ")));
            for line in &warnings[warnings.len().saturating_sub(20)..] {
                eprintln!("n{member}: {line:.300}");
            }
        }
    }
}

/// The text of a scrape.
struct Metrics(String);

impl Metrics {
    /// Returns the labels and the value of each sample of a metric.
    fn samples(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
        })
    }

    /// Returns the largest sample of a metric, or 0.
    fn max(&self, name: &str) -> f64 {
        self.samples(name).map(|(_, value)| value).fold(0.0, f64::max)
    }

    /// Returns the upper bound of the highest bucket that has a step, in seconds.
    fn longest_step(&self) -> Option<f64> {
        let (mut longest, mut below) = (None, 0.0);
        for (labels, count) in self.samples("tenure_ledger_step_duration_seconds_bucket") {
            let bound: f64 = labels.split_once("le=\"")?.1.split('"').next()?.parse().ok()?;
            if count > below {
                longest = Some(bound.min(TIMEOUT.as_secs_f64()).max(longest.unwrap_or(0.0)));
            }
            below = if bound.is_finite() { count } else { 0.0 };
        }
        longest
    }
}
