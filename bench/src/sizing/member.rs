//! A member process. It executes one command per line of standard input and prints the result.

use std::io::Write;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tenure::base::{Config, Status, Token};
use tenure::node::{ClusterRole, LockOptions, Node, Renew};

use crate::{BenchResult, bench_error};

const TIMEOUT: Duration = Duration::from_secs(60);

pub fn run(settings: &[&str]) -> BenchResult<()> {
    let mut config = Config::new();
    for setting in settings {
        let (name, value) =
            setting.split_once('=').ok_or_else(|| bench_error("expected NAME=VALUE"))?;
        config.set(name, value)?;
    }
    let node = Node::open(&config)?;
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
            ["fill", locks] => fill(&node, locks.parse()?)?,
            ["expire", locks] => expire(&node, locks.parse()?)?,
            ["held", key] => {
                let holder = node.session().holder(key.as_bytes())?;
                holder.is_some().to_string()
            }
            _ => break,
        };
        println!("{response}");
        std::io::stdout().flush()?;
    }
    Ok(())
}

/// Measures renewal latency while another session's `locks` locks expire.
fn expire(node: &Node, locks: u64) -> BenchResult<String> {
    let session = node.session();
    let options = LockOptions { renew: Renew::Manual, ..LockOptions::default() };
    let token = session.try_acquire_token(b"renewed", &options)?;
    let (wait_start, mut first_expiry, mut latencies) = (Instant::now(), None, Vec::new());
    while wait_start.elapsed() < TIMEOUT {
        let start = Instant::now();
        session.renew(b"renewed", token, Duration::from_secs(10))?;
        let elapsed = start.elapsed();
        let remaining = node.status().locks;
        if remaining < locks {
            let first_expiry: Instant = *first_expiry.get_or_insert(start);
            latencies.push(elapsed);
            if remaining < 1_000 {
                let seconds = first_expiry.elapsed().as_secs_f64();
                latencies.sort_unstable();
                let p99 = latencies[latencies.len() * 99 / 100];
                return Ok(format!("{seconds} {}", p99.as_secs_f64() * 1e3));
            }
        }
    }
    Err(bench_error("timed out waiting for the locks to expire"))
}

/// Acquires and keeps `locks` locks, with up to 2,048 requests in flight. Retries requests
/// whose outcome is unknown after a leader change.
fn fill(node: &Node, locks: u64) -> BenchResult<String> {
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
    let (mut next, mut remaining) = (MAX_IN_FLIGHT.min(locks), locks);
    (0..next).try_for_each(submit)?;
    while remaining > 0 {
        match rx.recv_timeout(TIMEOUT)? {
            (i, Err(e)) if e.status() == Status::Unavailable => submit(i)?,
            // `Busy` on a retry means that the first attempt succeeded.
            (_, Ok(_)) => remaining -= 1,
            (_, Err(e)) if e.status() == Status::Busy => remaining -= 1,
            (_, Err(e)) => return Err(bench_error(e.to_string())),
        }
        if next < locks && locks - next + MAX_IN_FLIGHT > remaining {
            submit(next)?;
            next += 1;
        }
    }
    Ok("ok".to_owned())
}
