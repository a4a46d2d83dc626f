//! Parks a daemon thread that CPython tries to end while it has frames of this extension.
//!
//! Once finalization has begun, CPython before 3.14 calls `pthread_exit` in every thread that takes
//! the GIL, which any bytecode may do. glibc then unwinds the stack. That would run our destructors
//! without the GIL, and it aborts the process at the first `catch_unwind`. CPython 3.14 parks the
//! thread instead (gh-87135). PyO3 does so too, but only where it takes the GIL itself. Python code
//! also runs when we convert an argument, raise an exception, allocate, or drop a reference.
//!
//! The call sites therefore cannot be listed, but the unwinder sees them all. Before it runs any
//! cleanup of a frame, it calls the frame's *personality routine*, and tells the routine whether
//! the unwind is forced. All Rust frames of a library find their routine through one pointer, which
//! `thread_exit.s` replaces with ours. A call that does not unwind pays nothing.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::thread;
use std::time::Duration;

/// `_UA_FORCE_UNWIND` of the Itanium C++ ABI. `pthread_exit` sets it, and a panic does not.
const FORCE_UNWIND: c_int = 8;

unsafe extern "C" {
    /// The routine of Rust's standard library. LLVM knows it by this name, so it is never mangled.
    fn rust_eh_personality(
        version: c_int,
        actions: c_int,
        class: u64,
        exception: *mut c_void,
        context: *mut c_void,
    ) -> c_int;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn tenure_personality(
    version: c_int,
    actions: c_int,
    class: u64,
    exception: *mut c_void,
    context: *mut c_void,
) -> c_int {
    if actions & FORCE_UNWIND != 0 {
        // The thread has released the GIL, and ends with the process.
        loop {
            thread::sleep(Duration::MAX);
        }
    }
    // SAFETY: the unwinder's arguments are passed on unchanged.
    unsafe { rust_eh_personality(version, actions, class, exception, context) }
}
