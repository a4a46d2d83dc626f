//! Makes third-party randomness deterministic: the iteration order of hash maps.
//!
//! That order derives from the random seeds of the standard library's hasher. The standard library
//! fetches those seeds once per thread through the `getrandom` symbol, which a program can
//! override. Each simulation run therefore gets its own thread, on which `getrandom` returns bytes
//! derived from the run's seed. Other threads get system randomness.
//!
//! Tokio's own randomness also depends on a global counter, so no seed determines it. Simulated
//! code therefore uses `biased` selects, and waits only on the channel [`crate::base::watch`].
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{c_uint, c_void};

use crate::base::{Rng, SeededRng};

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Overrides libc's `getrandom`, in test builds only.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    match SEED.get() {
        None => {
            // SAFETY: the caller guarantees that `buffer` is valid for `length` bytes.
            unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize }
        }
        Some(seed) => {
            let mut rng = SeededRng::new(seed);
            // SAFETY: the caller guarantees that `buffer` is valid for `length` bytes.
            let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
            bytes.iter_mut().for_each(|byte| *byte = rng.next_u64() as u8);
            SEED.set(Some(rng.next_u64()));
            length as isize
        }
    }
}

/// Derives all of this thread's subsequent randomness from `seed`.
pub fn seed_thread(seed: u64) {
    SEED.set(Some(seed));
}

/// Runs `body` on a new thread whose randomness derives from `seed`. Propagates panics.
pub fn run_on_seeded_thread<T: Send>(seed: u64, body: impl FnOnce() -> T + Send) -> T {
    let seeded = move || {
        seed_thread(seed);
        body()
    };
    std::thread::scope(|scope| scope.spawn(seeded).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::run_on_seeded_thread;

    #[test]
    fn hash_iteration_order_depends_only_on_the_seed() {
        let iteration_order = |seed| {
            run_on_seeded_thread(seed, || {
                (0..100).collect::<HashSet<u32>>().into_iter().collect::<Vec<_>>()
            })
        };
        assert_eq!(iteration_order(1), iteration_order(1));
        assert_ne!(iteration_order(1), iteration_order(2));
    }
}
