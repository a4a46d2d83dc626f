//! Durable locks on a standalone node. Compares one client with a bare `fdatasync` in the same
//! directory, and 64 clients, which benefit from group commit, with one.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use tenure::base::Config;
use tenure::node::{LockOptions, Node, Session};

use crate::report::{median, report};

/// Lock pairs, and bare syncs, per round.
const SAMPLES_PER_ROUND: usize = 40;
const CLIENTS: usize = 64;
const WINDOW: Duration = Duration::from_millis(300);

fn open(path: &Path) -> Node {
    Node::open(Config::new().set("data_dir", path.to_str().unwrap()).unwrap()).unwrap()
}

fn lock_and_unlock(session: &Session, n: usize) {
    let key = format!("shard/{n:08}/owner");
    let token = session.try_acquire_token(key.as_bytes(), &LockOptions::default()).unwrap();
    session.release(key.as_bytes(), token).unwrap();
}

/// Creates a file whose blocks are preallocated and written, like a log segment.
fn baseline_file(path: &Path) -> File {
    let file = OpenOptions::new().create(true).truncate(true).write(true).open(path).unwrap();
    file.write_all_at(&vec![0; 16 << 20], 0).unwrap();
    file.sync_all().unwrap();
    file
}

fn quantile(v: &mut [f64], q: f64) -> f64 {
    v.sort_by(f64::total_cmp);
    v[((v.len() - 1) as f64 * q) as usize]
}

fn timed(samples: &mut Vec<f64>, work: impl FnOnce()) {
    let start = Instant::now();
    work();
    samples.push(start.elapsed().as_secs_f64() * 1e6);
}

/// Compares one client's latency with that of a bare sync.
fn one_client(dir: &Path, session: &Session, rounds: usize) {
    let file = baseline_file(&dir.join("baseline"));
    let (mut bare, mut pairs) = (Vec::new(), Vec::new());
    let mut offset = 0;
    for round in 0..rounds {
        for _ in 0..SAMPLES_PER_ROUND {
            timed(&mut bare, || {
                file.write_all_at(&[7; 128], offset).unwrap();
                file.sync_data().unwrap();
            });
            offset = (offset + 128) % (16 << 20);
        }
        for n in 0..SAMPLES_PER_ROUND {
            timed(&mut pairs, || lock_and_unlock(session, round % 100 * SAMPLES_PER_ROUND + n));
        }
    }
    let reference = "one write of 128 bytes and fdatasync, preallocated file, same directory";
    for (q, name) in [(0.5, "p50"), (0.99, "p99")] {
        report(
            &format!("durable lock, 1 node, 1 client: acquire and release {name}"),
            "us",
            quantile(&mut pairs, q),
            Some((reference, quantile(&mut bare, q))),
            bare.len(),
        );
    }
}

/// Returns the lock pairs per second of `clients` threads.
fn throughput(session: &Session, clients: usize) -> f64 {
    let start = Instant::now();
    let client = |n| {
        let pairs = std::iter::repeat_with(|| lock_and_unlock(session, n));
        pairs.take_while(|()| start.elapsed() < WINDOW).count()
    };
    let pairs: usize = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|n| scope.spawn(move || client(n))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    pairs as f64 / WINDOW.as_secs_f64()
}

pub fn run(dir: &Path, rounds: usize) {
    let node = open(&dir.join("node"));
    let session = node.session();
    one_client(dir, &session, rounds);
    let rounds = rounds.div_ceil(12).max(3);
    let (mut one, mut many): (Vec<_>, Vec<_>) =
        (0..rounds).map(|_| (throughput(&session, 1), throughput(&session, CLIENTS))).unzip();
    report(
        &format!("durable lock, 1 node, {CLIENTS} clients"),
        "pairs/s",
        median(&mut many),
        Some(("1 client", median(&mut one))),
        rounds,
    );
}
