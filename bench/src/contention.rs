//! A gate beside threads that take in-memory locks without a pause. They share one mutex with the
//! renewals of the gate's lease.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Config, LockOptions, Node};

use crate::BenchResult;
use crate::report::{report, target};

const THREADS: usize = 16;
const LEASE_TTL: Duration = Duration::from_secs(2);
const DURATION: Duration = Duration::from_secs(60);

/// Takes and releases a lock until `stop` is set. Returns the number of pairs.
fn take_locks(node: &Node, key: &[u8], stop: &AtomicBool) -> tenure::Result<u64> {
    let (session, options, mut pairs) = (node.session(), LockOptions::default(), 0);
    while !stop.load(Relaxed) {
        session.release(key, session.try_acquire_token(key, &options)?)?;
        pairs += 1;
    }
    Ok(pairs)
}

pub fn run() -> BenchResult<()> {
    let node = Node::open(&Config::new())?;
    let gate = node.gate("writes", &Config::new())?;
    gate.hold(b"primary", LEASE_TTL)?;
    gate.wait(LEASE_TTL)?;
    let (epoch, stop, mut refusals) = (gate.check().ok(), AtomicBool::new(false), 0u32);
    let pairs = thread::scope(|scope| {
        let (node, stop) = (&node, &stop);
        let start = |n| scope.spawn(move || take_locks(node, format!("key/{n}").as_bytes(), stop));
        let threads: Vec<_> = (0..THREADS).map(start).collect();
        let end = Instant::now() + DURATION;
        while Instant::now() < end {
            // A gate that has closed and opened again between two checks has another epoch.
            refusals += u32::from(epoch.is_none() || gate.check().ok() != epoch);
            thread::sleep(Duration::from_millis(1));
        }
        stop.store(true, Relaxed);
        threads.into_iter().map(|t| t.join().expect("no panic")).sum::<tenure::Result<u64>>()
    })?;
    let name = |what: &str| format!("{THREADS} threads take locks for a minute: {what}");
    report(&name("refusals of a gate with a 2 s lease"), "times", refusals.into(), target(0.0), 1);
    report(&name("lock pairs"), "1/s", pairs as f64 / DURATION.as_secs_f64(), None, 1);
    Ok(())
}
