//! Counts the basic blocks that the program executes. The program has one thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::time::Duration;

/// The time that a block stands for. It includes the cache misses of large tables.
const BLOCK: Duration = Duration::from_nanos(2);
/// The C library is not instrumented, so an allocation is charged for `malloc` and `free`.
const BLOCKS_PER_ALLOCATION: u64 = 16;
/// For the same reason, an allocation is charged for copying its contents.
const BYTES_PER_BLOCK: u64 = 32;

static mut BLOCKS: u64 = 0;

/// The compiler calls this function in every block, and does not instrument it.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc() {
    // SAFETY: the program has one thread.
    unsafe { BLOCKS += 1 }
}

fn blocks() -> u64 {
    // SAFETY: the program has one thread. The read is volatile because the calls that count are
    // inserted after optimization.
    unsafe { (&raw const BLOCKS).read_volatile() }
}

pub fn is_instrumented() -> bool {
    blocks() > 0
}

/// Runs `body`, and returns its result and its cost.
pub fn measure<R>(body: impl FnOnce() -> R) -> (R, Duration) {
    let before = blocks();
    let result = std::hint::black_box(std::hint::black_box(body)());
    (result, BLOCK.mul_f64((blocks() - before) as f64))
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn charge(bytes: usize) {
    let total = blocks() + BLOCKS_PER_ALLOCATION + bytes as u64 / BYTES_PER_BLOCK;
    // SAFETY: the program has one thread.
    unsafe { (&raw mut BLOCKS).write_volatile(total) }
}

// SAFETY: every call is passed on to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        charge(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // The C library moves a large block by remapping its pages.
        charge(layout.size().min(1 << 20));
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
