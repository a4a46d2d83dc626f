//! Atomics and barriers as a type parameter, so that the model checker runs the same code as the
//! product.

#![allow(unsafe_code)]

#[cfg(feature = "mutants")]
use crate::base::mutant::mutant;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, compiler_fence, fence};

use crate::base::{Error, Result};

/// Operations that the protocol needs of an atomic integer.
pub trait AtomicWord<T>: Send + Sync {
    /// A word that holds `value`.
    fn new(value: T) -> Self;
    /// Returns the value.
    fn load(&self, order: Ordering) -> T;
    /// Replaces the value.
    fn store(&self, value: T, order: Ordering);
    /// Adds `value`, and returns the old value.
    fn fetch_add(&self, value: T, order: Ordering) -> T;
    /// Subtracts `value`, and returns the old value.
    fn fetch_sub(&self, value: T, order: Ordering) -> T;
}

macro_rules! native_word {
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
native_word!(AtomicU32, u32);
native_word!(AtomicU64, u64);

/// Mistakes that are planted on purpose, each of which the model checker must find. The product
/// has none of them: [`NativePlatform`] plants nothing, and the checks for them compile away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedMistake {
    /// The drain and the grace period leave out their barriers.
    NoBarrier,
    /// `enter` reads the deadline before it counts the write.
    CountLate,
    /// `finish` counts the write as finished before it takes the verdict.
    LeaveEarly,
    /// `finish` does not compare the epoch.
    EpochIgnored,
    /// `finish` reads the epoch before the deadline.
    EpochReadFirst,
    /// The publisher sets the new deadline before the new epoch.
    WindowFirst,
    /// The publisher leaves the old deadline in place while it changes the epoch.
    NoRetract,
    /// A `finish` on another thread writes the owner's counter.
    RemotePlain,
    /// The grace period waits for the former phase only.
    NoFirstWait,
}

/// The machine that the protocol runs on.
pub trait Platform: Send + Sync + 'static {
    /// 32-bit word.
    type U32: AtomicWord<u32>;
    /// 64-bit word.
    type U64: AtomicWord<u64>;
    /// Keeps the compiler from moving the counting of a write behind the reading of the
    /// deadline. The drainer's barrier orders the two on the processor.
    fn light_barrier();
    /// A full fence. Writers need it where there is no process-wide barrier.
    fn full_fence();
    /// Returns whether this mistake is planted.
    #[inline(always)]
    fn planted(_: PlantedMistake) -> bool {
        false
    }
}

/// The real machine.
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
    #[cfg(feature = "mutants")]
    fn planted(mistake: PlantedMistake) -> bool {
        match mistake {
            PlantedMistake::NoBarrier => mutant!("drain-without-barrier"),
            PlantedMistake::EpochIgnored => mutant!("finish-ignores-epoch"),
            PlantedMistake::LeaveEarly => mutant!("leave-before-verdict"),
            PlantedMistake::NoRetract => mutant!("old-window-under-new-epoch"),
            PlantedMistake::NoFirstWait => mutant!("grace-without-first-wait"),
            _ => false,
        }
    }
}

const REGISTER: libc::c_long = 1 << 4;
const PRIVATE_EXPEDITED: libc::c_long = 1 << 3;

fn membarrier(command: libc::c_long) -> std::io::Result<()> {
    // SAFETY: membarrier(2) touches no memory of ours; flags and cpu_id are 0 as its commands here
    // require.
    let answer = unsafe { libc::syscall(libc::SYS_membarrier, command, 0, 0) };
    if answer == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Registers this process for the kernel's process-wide barrier. Returns false when there is
/// none (old kernel, seccomp): every writer must then use a fence. Cheap after the first call in
/// a process.
pub fn register_barrier() -> bool {
    membarrier(REGISTER).is_ok() && membarrier(PRIVATE_EXPEDITED).is_ok()
}

/// Runs a full barrier on every thread of this process.
///
/// # Errors
/// [`crate::base::Status::Io`] when the kernel refuses the barrier, although
/// [`register_barrier`] succeeded.
pub fn process_barrier() -> Result<()> {
    fence(Ordering::SeqCst);
    membarrier(PRIVATE_EXPEDITED).map_err(|e| Error::io("membarrier", &e))
}
