//! Abstraction over atomics and barriers, so that the model checker (loom, in `tests::model`) runs
//! the production code of the `protocol` module.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, compiler_fence, fence};

use crate::base::{Error, Result, platform};

/// The atomic integer operations that the protocol uses.
pub trait AtomicWord<T>: Send + Sync {
    /// Creates an atomic with the initial `value`.
    fn new(value: T) -> Self;
    /// Loads the value.
    fn load(&self, order: Ordering) -> T;
    /// Stores `value`.
    fn store(&self, value: T, order: Ordering);
    /// Adds `value`, and returns the old value.
    fn fetch_add(&self, value: T, order: Ordering) -> T;
    /// Subtracts `value`, and returns the old value.
    fn fetch_sub(&self, value: T, order: Ordering) -> T;
}

macro_rules! impl_native_atomic {
    ($atomic:ty, $int:ty) => {
        impl AtomicWord<$int> for $atomic {
            #[inline(always)]
            fn new(value: $int) -> Self {
                <$atomic>::new(value)
            }
            #[inline(always)]
            fn load(&self, order: Ordering) -> $int {
                self.load(order)
            }
            #[inline(always)]
            fn store(&self, value: $int, order: Ordering) {
                self.store(value, order);
            }
            #[inline(always)]
            fn fetch_add(&self, value: $int, order: Ordering) -> $int {
                self.fetch_add(value, order)
            }
            #[inline(always)]
            fn fetch_sub(&self, value: $int, order: Ordering) -> $int {
                self.fetch_sub(value, order)
            }
        }
    };
}
impl_native_atomic!(AtomicU32, u32);
impl_native_atomic!(AtomicU64, u64);

/// The atomics and barriers of the real machine or of the model checker.
pub trait Platform: Send + Sync + 'static {
    /// 32-bit atomic.
    type U32: AtomicWord<u32>;
    /// 64-bit atomic.
    type U64: AtomicWord<u64>;
    /// Compiler barrier between a writer's counter increment and its deadline load. The CPU may
    /// still reorder the two accesses. The thread that drains the gate makes that reordering
    /// harmless: it forces a memory barrier on every thread with membarrier(2).
    fn light_barrier();
    /// Full memory fence. Writers use it when no process-wide barrier is available.
    fn full_fence();
}

/// The production platform, using `std` atomics.
#[derive(Debug)]
pub enum NativePlatform {}

impl Platform for NativePlatform {
    type U32 = AtomicU32;
    type U64 = AtomicU64;
    #[inline(always)]
    fn light_barrier() {
        compiler_fence(Ordering::SeqCst);
    }
    #[inline(always)]
    fn full_fence() {
        fence(Ordering::SeqCst);
    }
}

/// Registers this process for membarrier(2). Returns false if the system call is unavailable (old
/// kernel, seccomp), in which case every writer must use a memory fence. Repeated calls are cheap.
pub fn register_barrier() -> bool {
    platform::register_process_barrier().is_ok() && platform::process_barrier().is_ok()
}

/// Issues a full memory barrier on every thread of this process.
///
/// # Errors
/// [`crate::base::Status::Io`] if membarrier(2) fails even though [`register_barrier`] succeeded.
pub fn process_barrier() -> Result<()> {
    fence(Ordering::SeqCst);
    platform::process_barrier().map_err(|e| Error::io("cannot call membarrier(2)", &e))
}
