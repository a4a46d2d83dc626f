//! The lock tables under comparison.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Bucket;
use std::ffi::c_void;
use std::sync::Arc;

use tenure::base::{Key, SessionId, SystemClock};
use tenure::engine::{Backend, EventSink, MemoryEngine};
use tenure::ledger::{Event, Op, Outcome, Params, Request, Spec};

pub type Name = [u64; 2];

/// A lock table. `slice` runs `pairs` acquire-release pairs on thread `id`'s half of the names, and
/// returns the nanoseconds per pair.
pub trait Table: Sync {
    fn slice(&self, id: usize, seed: &mut u64, pairs: usize) -> f64;
}

/// Lock names: `held` stay locked, and `names` are acquired and released.
pub struct Workload {
    pub held: Vec<Name>,
    pub names: Vec<Name>,
}

fn rng(s: &mut u64) -> u64 {
    *s ^= *s << 13;
    *s ^= *s >> 7;
    *s ^= *s << 17;
    *s
}

impl Workload {
    pub fn new(keys: usize) -> Workload {
        let mut seed = 88_172_645_463_325_252;
        let mut name = || [rng(&mut seed), rng(&mut seed)];
        Workload {
            held: (0..keys).map(|_| name()).collect(),
            names: (0..keys).map(|_| name()).collect(),
        }
    }
}

pub fn now_ns() -> u64 {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `t` is a live timespec.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut t) };
    t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64
}

/// Times `pair` on names drawn at random.
fn timed(
    names: &[Name],
    id: usize,
    seed: &mut u64,
    pairs: usize,
    mut pair: impl FnMut(&Name),
) -> f64 {
    let start = now_ns();
    for _ in 0..pairs {
        pair(&names[rng(seed) as usize % (names.len() / 2) * 2 + id]);
    }
    (now_ns() - start) as f64 / pairs as f64
}

/// Tenure's in-memory engine. The timing includes converting each name to a `Key`.
pub struct Ours {
    engine: MemoryEngine,
    session: SessionId,
    names: Vec<Name>,
    spec: Spec,
}

/// Discards all events.
pub struct NullSink;

impl EventSink for NullSink {
    fn event(&self, _: Event) {}
    fn earlier_deadline(&self) {}
}

fn key(name: &Name) -> Key {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&name[0].to_le_bytes());
    bytes[8..].copy_from_slice(&name[1].to_le_bytes());
    Key::new(&bytes).expect("16 bytes")
}

impl Ours {
    pub fn new(workload: &Workload) -> Ours {
        let engine =
            MemoryEngine::new(Params::default(), Arc::new(SystemClock), Arc::new(NullSink));
        let open = |nonce, name: &str| {
            let op = Op::OpenSession { secret: nonce, name: name.to_owned(), ttl_ms: 3_600_000 };
            match engine.execute(&Request { session: SessionId(0), seq: 0, op }) {
                Ok(Outcome::Session { id, .. }) => id,
                other => panic!("{other:?}"),
            }
        };
        let (others, session) = (open(1, "others"), open(2, "bench"));
        let spec = Spec { ttl_ms: 3_600_000, ..Spec::default() };
        for name in &workload.held {
            let granted = engine.try_acquire(others, &key(name), &spec, 0);
            assert!(matches!(granted, Ok(Outcome::Granted { .. })), "{granted:?}");
        }
        Ours { engine, session, names: workload.names.clone(), spec }
    }
}

impl Table for Ours {
    fn slice(&self, id: usize, seed: &mut u64, pairs: usize) -> f64 {
        timed(&self.names, id, seed, pairs, |name| {
            let key = key(name);
            let Ok(Outcome::Granted { token, .. }) =
                self.engine.try_acquire(self.session, &key, &self.spec, 0)
            else {
                panic!("not granted")
            };
            let released = self.engine.release(self.session, &key, token);
            assert!(matches!(released, Ok(Outcome::Released)));
        })
    }
}

struct Entry {
    #[allow(dead_code)]
    owner: u64,
    deadline: u64,
    token: u64,
}

/// Rust baseline: a `HashMap` behind a mutex.
pub struct RustMap {
    table: parking_lot::Mutex<(HashMap<Name, Entry>, u64)>,
    names: Vec<Name>,
}

impl RustMap {
    pub fn new(workload: &Workload) -> RustMap {
        let map = RustMap { table: parking_lot::Mutex::default(), names: workload.names.clone() };
        for name in &workload.held {
            assert_ne!(map.acquire(name, 1, 1_000_000_000_000), 0);
        }
        map
    }

    fn acquire(&self, name: &Name, owner: u64, ttl: u64) -> u64 {
        let now = now_ns();
        let (map, next) = &mut *self.table.lock();
        let token = *next + 1;
        let entry = Entry { owner, deadline: now + ttl, token };
        match map.entry(*name) {
            Bucket::Occupied(o) if o.get().deadline > now => return 0,
            Bucket::Occupied(mut o) => *o.get_mut() = entry,
            Bucket::Vacant(v) => {
                v.insert(entry);
            }
        }
        *next = token;
        token
    }

    fn release(&self, name: &Name, token: u64) -> bool {
        let (map, _) = &mut *self.table.lock();
        match map.entry(*name) {
            Bucket::Occupied(o) if o.get().token == token => {
                o.remove();
                true
            }
            _ => false,
        }
    }
}

impl Table for RustMap {
    fn slice(&self, id: usize, seed: &mut u64, pairs: usize) -> f64 {
        timed(&self.names, id, seed, pairs, |name| {
            let token = self.acquire(name, 2, 10_000_000_000);
            assert!(token != 0 && self.release(name, token));
        })
    }
}

// build.rs compiles lock/reference.cpp into this library.
#[link(name = "reference", kind = "static")]
#[link(name = "stdc++")]
unsafe extern "C" {
    fn reference_new(
        stripes: usize,
        held: *const Name,
        workload: *const Name,
        keys: usize,
    ) -> *mut c_void;
    fn reference_free(table: *mut c_void);
    fn reference_slice(table: *mut c_void, id: usize, seed: *mut u64, pairs: usize) -> f64;
}

/// C++ baseline: an `unordered_map` and a mutex per stripe.
pub struct Cpp(*mut c_void);

// SAFETY: the C++ table protects each stripe with a mutex.
unsafe impl Sync for Cpp {}

impl Cpp {
    pub fn new(workload: &Workload, stripes: usize) -> Cpp {
        // SAFETY: both arrays have `work.held.len()` names, which the function copies.
        Cpp(unsafe {
            reference_new(
                stripes,
                workload.held.as_ptr(),
                workload.names.as_ptr(),
                workload.held.len(),
            )
        })
    }
}

impl Drop for Cpp {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `reference_new` and is freed only here.
        unsafe { reference_free(self.0) };
    }
}

impl Table for Cpp {
    fn slice(&self, id: usize, seed: &mut u64, pairs: usize) -> f64 {
        // SAFETY: the table lives as long as `self`, and `seed` is borrowed exclusively.
        unsafe { reference_slice(self.0, id, seed, pairs) }
    }
}
