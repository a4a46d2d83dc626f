//! Marks timing-critical threads: the consensus thread, a client's I/O thread and the keeper
//! thread.
//!
//! If one of them blocked on a slow disk, it would cause missed heartbeats, elections and expired
//! leases. Debug builds therefore assert that these threads never call fsync.

use std::cell::Cell;

thread_local! {
    static KEEPS_TIME: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as timing-critical until dropped.
#[must_use]
pub(crate) struct Timekeeping(());

impl Timekeeping {
    pub(crate) fn enter() -> Timekeeping {
        KEEPS_TIME.set(true);
        Timekeeping(())
    }
}

impl Drop for Timekeeping {
    fn drop(&mut self) {
        KEEPS_TIME.set(false);
    }
}

/// Asserts in debug builds that the current thread is allowed to block on disk I/O.
pub(crate) fn assert_may_sync() {
    debug_assert!(!KEEPS_TIME.get(), "a timing-critical thread must not call fsync");
}
