//! In-process locks. One process alternates between Tenure and the reference tables, in slices so
//! short that most are not preempted on a shared machine. Results are medians.
//!
//! Another session holds `keys` locks throughout. Each pair acquires and releases one of `keys`
//! other locks, chosen at random.

mod contention;
mod scale;
pub mod tables;

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};

use tables::{Cpp, Ours, RustMap, Table, Workload};

use crate::report::{median, report, target};

use crate::BenchResult;

fn pin(cpu: usize) {
    // SAFETY: `set` is a valid, zeroed `cpu_set_t`. A failure only leaves the thread unpinned.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &set);
    }
}

/// Returns the median or, if `BENCH_MIN` is set, the 2nd percentile, which is less noisy.
fn summarize(samples: &mut [f64]) -> f64 {
    let middle = median(samples);
    if std::env::var_os("BENCH_MIN").is_some() { samples[samples.len() / 50] } else { middle }
}

/// Acquire-release pairs per slice.
const PAIRS_PER_SLICE: usize = 400;

/// Returns the nanoseconds per pair of each table, with one thread and with two.
fn measure(tables: &[&dyn Table], rounds: usize) -> Vec<(f64, f64)> {
    let (barrier, ready, stop) = (Barrier::new(2), AtomicU32::new(0), AtomicBool::new(false));
    let (current, second_ns) = (AtomicU32::new(0), AtomicU64::new(0));
    let start_together = || {
        ready.fetch_add(1, SeqCst);
        while ready.load(SeqCst) < 2 {
            std::hint::spin_loop();
        }
    };
    let mut times = vec![(Vec::with_capacity(rounds), Vec::with_capacity(rounds)); tables.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            pin(1);
            let mut seed = 0x0123_4567_89ab_cdef;
            loop {
                barrier.wait();
                if stop.load(SeqCst) {
                    return;
                }
                let table = tables[current.load(SeqCst) as usize];
                start_together();
                second_ns.store(table.slice(1, &mut seed, PAIRS_PER_SLICE).to_bits(), SeqCst);
                barrier.wait();
            }
        });
        pin(0);
        let mut seed = 0x0fed_cba9_8765_4321;
        for _ in 0..rounds {
            for (index, table) in tables.iter().enumerate() {
                times[index].0.push(table.slice(0, &mut seed, PAIRS_PER_SLICE));
                ready.store(0, SeqCst);
                current.store(index as u32, SeqCst);
                barrier.wait();
                start_together();
                let main_ns = table.slice(0, &mut seed, PAIRS_PER_SLICE);
                barrier.wait();
                times[index].1.push((main_ns + f64::from_bits(second_ns.load(SeqCst))) / 2.0);
            }
        }
        stop.store(true, SeqCst);
        barrier.wait();
    });
    times.iter_mut().map(|(one, two)| (summarize(one), summarize(two))).collect()
}

fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = text.split(' ').nth(1).and_then(|p| p.parse().ok()).unwrap_or(0);
    pages * 4096
}

/// Measures memory per lock, and latency when cache misses dominate.
fn million_keys(rounds: usize) {
    let work = Workload::new(1_000_000);
    // Measure memory before the reference tables are allocated.
    let before = resident_bytes();
    let ours = Ours::new(&work);
    let bytes_per_lock = (resident_bytes() - before) as f64 / work.held.len() as f64;
    report("memory per held lock, 1 M locks, 16-byte names", "B", bytes_per_lock, target(160.0), 1);
    let (rust, cpp) = (RustMap::new(&work), Cpp::new(&work, 64));
    let times = measure(&[&ours, &rust, &cpp], rounds);
    report(
        "lock acquire + release, 1 M keys, 1 thread",
        "ns",
        times[0].0,
        Some(("Rust HashMap + parking_lot", times[1].0)),
        rounds,
    );
    report("lock acquire + release, 1 M keys, 1 thread", "ns", times[0].0, target(1200.0), rounds);
    report(
        "lock acquire + release, 1 M keys, 2 threads",
        "ns",
        times[0].1,
        Some(("C++ unordered_map + mutex, 64 stripes", times[2].1)),
        rounds,
    );
}

fn thousand_keys(rounds: usize) {
    let work = Workload::new(1_000);
    let (ours, rust, single, striped) =
        (Ours::new(&work), RustMap::new(&work), Cpp::new(&work, 1), Cpp::new(&work, 64));
    let times = measure(&[&ours, &rust, &single, &striped], rounds);
    report(
        "lock acquire + release, 1 000 keys, 1 thread",
        "ns",
        times[0].0,
        Some(("Rust HashMap + parking_lot", times[1].0)),
        rounds,
    );
    report(
        "lock acquire + release, 1 000 keys, 1 thread",
        "ns",
        times[0].0,
        Some(("C++ unordered_map + mutex", times[2].0)),
        rounds,
    );
    report(
        "lock acquire + release, 1 000 keys, 2 threads",
        "ns",
        times[0].1,
        Some(("C++ unordered_map + mutex, 64 stripes", times[3].1)),
        rounds,
    );
}

pub fn run(mode: &str, rounds: usize) -> BenchResult<()> {
    if !matches!(mode, "all" | "1m" | "1k" | "scale" | "contention") {
        return Err(crate::USAGE.into());
    }
    if matches!(mode, "all" | "1m") {
        million_keys(rounds);
    }
    if matches!(mode, "all" | "1k") {
        thousand_keys(rounds * 10);
    }
    if matches!(mode, "all" | "scale") {
        scale::restore();
        scale::expire();
    }
    if matches!(mode, "all" | "contention") {
        contention::run()?;
    }
    Ok(())
}
