//! A member process. It executes one command per line of standard input and prints the result.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use tenure::base::{Clock, Config, Status, SystemClock, Token};
use tenure::gate::Verdict;
use tenure::node::{ClusterRole, Gate, LockOptions, Node, Renew, Session};

use super::{BenchResult, bench_error, latencies};

const TIMEOUT: Duration = Duration::from_secs(60);

pub fn run(settings: &[&str]) -> BenchResult<()> {
    let mut config = Config::new();
    for setting in settings {
        let (name, value) =
            setting.split_once('=').ok_or_else(|| bench_error("expected NAME=VALUE"))?;
        config.set(name, value)?;
    }
    let node = Node::open(&config)?;
    let mut gate = None;
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        let response = match words[..] {
            ["ready"] => {
                node.wait_ready(TIMEOUT)?;
                "ok".to_owned()
            }
            ["is-leader"] => {
                node.status().cluster.is_some_and(|c| c.role == ClusterRole::Leader).to_string()
            }
            ["pairs", clients, seconds] => pairs(&node, clients.parse()?, seconds.parse()?)?,
            ["handoff", waiters, count] => handoff(&node, waiters.parse()?, count.parse()?)?,
            ["renewals", clients, seconds] => renewals(&node, clients.parse()?, seconds.parse()?)?,
            ["fill", from, to] => fill(&node, from.parse()?, to.parse()?)?,
            ["expire", locks] => expire(&node, locks.parse()?)?,
            ["held", key] => {
                let holder = node.session().holder(key.as_bytes())?;
                holder.is_some().to_string()
            }
            ["grant", key] => acquire_with_retry(&node, key)?,
            ["campaign", lease_key] => {
                gate.insert(node.gate("bench", &Config::new())?)
                    .hold(lease_key.as_bytes(), Duration::from_secs(3))?;
                "ok".to_owned()
            }
            ["queued", lease_key, count] => {
                let (start, count) = (Instant::now(), count.parse::<usize>()?);
                while node.session().contenders(lease_key.as_bytes())?.waiters.len() != count
                    && start.elapsed() < TIMEOUT
                {
                    std::thread::sleep(Duration::from_millis(1));
                }
                "ok".to_owned()
            }
            ["await-write"] => await_first_write(gate.as_ref())?,
            ["resign", to, lease_key] => resign(gate.as_ref(), to, lease_key)?,
            _ => break,
        };
        println!("{response}");
        std::io::stdout().flush()?;
    }
    Ok(())
}

/// Retries until the lock is granted, as a client does during a failover.
fn acquire_with_retry(node: &Node, key: &str) -> BenchResult<String> {
    let (session, start) = (node.session(), Instant::now());
    while start.elapsed() < TIMEOUT {
        if session.try_acquire_token(key.as_bytes(), &LockOptions::default()).is_ok() {
            return Ok("granted".to_owned());
        }
    }
    Err(bench_error("timed out waiting for a grant"))
}

fn now_us() -> u64 {
    let clock = SystemClock;
    clock.monotonic_ns() / 1_000
}

/// Waits for the gate to open. Returns the monotonic time of the first write, in microseconds.
fn await_first_write(gate: Option<&Gate>) -> BenchResult<String> {
    let (gate, start) = (gate.ok_or_else(|| bench_error("no gate is open"))?, Instant::now());
    while start.elapsed() < TIMEOUT {
        if gate.enter().is_ok_and(|permit| permit.finish() == Verdict::Held) {
            return Ok(now_us().to_string());
        }
        std::thread::sleep(Duration::from_micros(20));
    }
    Err(bench_error("timed out waiting for the gate to open"))
}

/// Transfers the lease to `to` while another thread writes, then campaigns again. Returns the
/// monotonic time of the last acknowledged write, in microseconds.
fn resign(gate: Option<&Gate>, to: &str, lease_key: &str) -> BenchResult<String> {
    let gate = gate.ok_or_else(|| bench_error("no gate is open"))?;
    let stop = AtomicBool::new(false);
    let last_write_us = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut last_write_us = 0;
            while !stop.load(SeqCst) {
                if gate.enter().is_ok_and(|permit| permit.finish() == Verdict::Held) {
                    last_write_us = now_us();
                }
                std::thread::sleep(Duration::from_micros(20));
            }
            last_write_us
        });
        std::thread::sleep(Duration::from_millis(5));
        let resigned = gate.resign_to(to, TIMEOUT);
        stop.store(true, SeqCst);
        let last_write_us = writer.join().map_err(|_| bench_error("the writer panicked"))?;
        resigned?;
        BenchResult::Ok(last_write_us)
    })?;
    gate.hold(lease_key.as_bytes(), Duration::from_secs(3))?;
    Ok(last_write_us.to_string())
}

struct Collector {
    stop: AtomicBool,
    running: AtomicUsize,
    results: Mutex<(Vec<u64>, Option<String>)>,
    done_tx: mpsc::Sender<()>,
}

impl Collector {
    fn finish_client(&self, mut samples_ns: Vec<u64>, failure: Option<String>) {
        let mut results = self.results.lock().unwrap_or_else(|e| e.into_inner());
        results.0.append(&mut samples_ns);
        results.1 = results.1.take().or(failure);
        drop(results);
        if self.running.fetch_sub(1, SeqCst) == 1 {
            // The receiver is gone if it timed out.
            let _ = self.done_tx.send(());
        }
    }
}

/// A closed-loop client: each completion callback submits the next acquire or release.
struct AsyncClient {
    session: Session,
    key: Vec<u8>,
    collector: Arc<Collector>,
    samples_ns: Vec<u64>,
}

impl AsyncClient {
    fn acquire(mut self: Box<AsyncClient>) {
        if self.collector.stop.load(SeqCst) {
            let samples_ns = std::mem::take(&mut self.samples_ns);
            return self.collector.finish_client(samples_ns, None);
        }
        let (session, key, collector, start) =
            (self.session.clone(), self.key.clone(), self.collector.clone(), Instant::now());
        let submitted = session.submit_acquire(
            &key,
            &LockOptions::default(),
            Some(Duration::ZERO),
            Box::new(move |granted| match granted {
                Ok(token) => self.release(token, start),
                Err(e) => self.collector.finish_client(Vec::new(), Some(e.to_string())),
            }),
        );
        if let Err(e) = submitted {
            collector.finish_client(Vec::new(), Some(e.to_string()));
        }
    }

    fn release(mut self: Box<AsyncClient>, token: Token, start: Instant) {
        let (session, key, collector) =
            (self.session.clone(), self.key.clone(), self.collector.clone());
        let submitted = session.submit_release(
            &key,
            token,
            Box::new(move |released| match released {
                Ok(()) => {
                    self.samples_ns.push(start.elapsed().as_nanos() as u64);
                    self.acquire();
                }
                Err(e) => self.collector.finish_client(Vec::new(), Some(e.to_string())),
            }),
        );
        if let Err(e) = submitted {
            collector.finish_client(Vec::new(), Some(e.to_string()));
        }
    }
}

fn pairs(node: &Node, clients: usize, seconds: f64) -> BenchResult<String> {
    let duration = Duration::from_secs_f64(seconds);
    if clients == 1 {
        let (session, start, mut samples_ns) = (node.session(), Instant::now(), Vec::new());
        while start.elapsed() < duration {
            let pair_start = Instant::now();
            let token = session.try_acquire_token(b"bench/one", &LockOptions::default())?;
            session.release(b"bench/one", token)?;
            samples_ns.push(pair_start.elapsed().as_nanos() as u64);
        }
        return Ok(format_result(samples_ns, start.elapsed()));
    }
    let (done_tx, done_rx) = mpsc::channel();
    let collector = Arc::new(Collector {
        stop: AtomicBool::new(false),
        running: AtomicUsize::new(clients),
        results: Mutex::default(),
        done_tx,
    });
    let start = Instant::now();
    for i in 0..clients {
        let key = format!("bench/{i}").into_bytes();
        Box::new(AsyncClient {
            session: node.session(),
            key,
            collector: collector.clone(),
            samples_ns: Vec::new(),
        })
        .acquire();
    }
    std::thread::sleep(duration);
    collector.stop.store(true, SeqCst);
    done_rx.recv_timeout(TIMEOUT)?;
    let elapsed = start.elapsed();
    let mut results = collector.results.lock().unwrap_or_else(|e| e.into_inner());
    match results.1.take() {
        Some(failure) => Err(bench_error(failure)),
        None => Ok(format_result(std::mem::take(&mut results.0), elapsed)),
    }
}

fn format_result(samples_ns: Vec<u64>, elapsed: Duration) -> String {
    let rate = samples_ns.len() as f64 / elapsed.as_secs_f64();
    let stats = latencies(samples_ns);
    format!("{rate} {} {}", stats.p50, stats.p99)
}

/// Measures lock handoff with one holder and `waiters` waiters, each in its own session.
fn handoff(node: &Node, waiters: usize, count: u64) -> BenchResult<String> {
    let key = format!("handoff/{waiters}");
    let (released, completed, base) = (AtomicU64::new(0), AtomicU64::new(0), Instant::now());
    let samples_ns = Mutex::new(Vec::new());
    let run_waiter = |i: usize| -> BenchResult<()> {
        let session = node.open_session(&format!("waiter-{i}"), Duration::from_secs(30))?;
        let now = || base.elapsed().as_nanos() as u64;
        while completed.load(SeqCst) < count + 20 {
            let token =
                session.acquire_token(key.as_bytes(), &LockOptions::default(), Some(TIMEOUT))?;
            let (acquired_at, released_at) = (now(), released.swap(0, SeqCst));
            if completed.fetch_add(1, SeqCst) >= 20 && released_at != 0 {
                samples_ns
                    .lock()
                    .unwrap_or_else(|e| e.into_inner())
                    .push(acquired_at - released_at);
            }
            std::thread::sleep(Duration::from_millis(5));
            released.store(now(), SeqCst);
            session.release(key.as_bytes(), token)?;
            // Wait for the handoff, so that this thread rejoins at the back of the queue.
            while released.load(SeqCst) != 0 && completed.load(SeqCst) < count + 20 {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        session.close()?;
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..=waiters).map(|i| scope.spawn(move || run_waiter(i))).collect();
        threads
            .into_iter()
            .try_for_each(|t| t.join().map_err(|_| bench_error("a waiter panicked"))?)
    })?;
    let stats = latencies(samples_ns.into_inner().unwrap_or_else(|e| e.into_inner()));
    Ok(format!("{} {}", stats.p50, stats.p99))
}

/// Measures the throughput of manual renewals.
fn renewals(node: &Node, clients: usize, seconds: f64) -> BenchResult<String> {
    let completed = AtomicU64::new(0);
    let (start, duration) = (Instant::now(), Duration::from_secs_f64(seconds));
    let run_client = |i: usize| -> BenchResult<()> {
        let (session, key) = (node.session(), format!("renew/{i}"));
        let options = LockOptions { renew: Renew::Manual, ..LockOptions::default() };
        let token = session.try_acquire_token(key.as_bytes(), &options)?;
        while start.elapsed() < duration {
            session.renew(key.as_bytes(), token, Duration::from_secs(10))?;
            completed.fetch_add(1, SeqCst);
        }
        Ok(session.release(key.as_bytes(), token)?)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|i| scope.spawn(move || run_client(i))).collect();
        threads
            .into_iter()
            .try_for_each(|t| t.join().map_err(|_| bench_error("a client panicked"))?)
    })?;
    Ok(format!("{}", completed.load(SeqCst) as f64 / start.elapsed().as_secs_f64()))
}

/// Measures renewal latency while another session's `locks` locks expire.
fn expire(node: &Node, locks: u64) -> BenchResult<String> {
    let session = node.session();
    let options = LockOptions { renew: Renew::Manual, ..LockOptions::default() };
    let token = session.try_acquire_token(b"renewed", &options)?;
    let (wait_start, mut first_expiry, mut latencies_ns) = (Instant::now(), None, Vec::new());
    while wait_start.elapsed() < TIMEOUT {
        let start = Instant::now();
        session.renew(b"renewed", token, Duration::from_secs(10))?;
        let elapsed_ns = start.elapsed().as_nanos() as u64;
        let remaining = node.status().locks;
        if remaining < locks {
            let first_expiry: Instant = *first_expiry.get_or_insert(start);
            latencies_ns.push(elapsed_ns);
            if remaining < 1_000 {
                let stats = latencies(latencies_ns);
                return Ok(format!(
                    "{} {} {}",
                    first_expiry.elapsed().as_secs_f64(),
                    stats.p50,
                    stats.p99
                ));
            }
        }
    }
    Err(bench_error("timed out waiting for the locks to expire"))
}

/// Acquires and keeps the locks numbered `from..to`, with up to 2,048 requests in flight. Retries
/// requests whose outcome is unknown after a leader change.
fn fill(node: &Node, from: u64, to: u64) -> BenchResult<String> {
    const MAX_IN_FLIGHT: u64 = 2048;
    let (tx, rx) = mpsc::channel::<(u64, tenure::base::Result<Token>)>();
    let session = node.session();
    let submit = |i: u64| -> BenchResult<()> {
        let tx = tx.clone();
        let done = Box::new(move |granted| drop(tx.send((i, granted))));
        session.submit_acquire(
            format!("held-lock-{i:09}").as_bytes(),
            &LockOptions::default(),
            Some(Duration::ZERO),
            done,
        )?;
        Ok(())
    };
    let (mut next, mut remaining) = ((from + MAX_IN_FLIGHT).min(to), to - from);
    (from..next).try_for_each(submit)?;
    while remaining > 0 {
        match rx.recv_timeout(TIMEOUT)? {
            (i, Err(e)) if e.status() == Status::Unavailable => submit(i)?,
            // `Busy` on a retry means that the first attempt succeeded.
            (_, Ok(_)) => remaining -= 1,
            (_, Err(e)) if e.status() == Status::Busy => remaining -= 1,
            (_, Err(e)) => return Err(bench_error(e.to_string())),
        }
        if next < to && to - next + MAX_IN_FLIGHT > remaining {
            submit(next)?;
            next += 1;
        }
    }
    Ok("ok".to_owned())
}
