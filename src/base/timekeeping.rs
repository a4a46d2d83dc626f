//! Marks timing-critical threads: the consensus thread, a client's I/O thread and the keeper
//! thread. The keeper thread renews leases and refreshes the deadlines of gates.
//!
//! If one of them blocked on a slow disk, it would cause missed heartbeats, elections and expired
//! leases. Debug builds therefore assert that these threads never call fsync.

use std::cell::Cell;

thread_local! {
    static TIMING_CRITICAL: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as timing-critical until dropped.
#[must_use]
pub(crate) struct TimingCriticalGuard(());

impl TimingCriticalGuard {
    pub(crate) fn enter() -> TimingCriticalGuard {
        TIMING_CRITICAL.set(true);
        TimingCriticalGuard(())
    }
}

impl Drop for TimingCriticalGuard {
    fn drop(&mut self) {
        TIMING_CRITICAL.set(false);
    }
}

/// Returns whether the current thread is timing-critical.
pub(crate) fn is_timing_critical() -> bool {
    TIMING_CRITICAL.get()
}

/// Asserts in debug builds that the current thread is allowed to block on disk I/O.
pub(crate) fn assert_may_sync() {
    debug_assert!(!TIMING_CRITICAL.get(), "a timing-critical thread must not call fsync");
}
