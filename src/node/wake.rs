//! Wake-up signal for the node's background threads, and a deadline for blocking calls.

use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Clock, SystemClock};

#[derive(Default)]
pub(super) struct WakeSignal {
    state: Mutex<WakeFlags>,
    condvar: Condvar,
}

#[derive(Default)]
struct WakeFlags {
    raised: bool,
    stopped: bool,
}

impl WakeSignal {
    pub(super) fn raise(&self) {
        lock(&self.state).raised = true;
        self.condvar.notify_all();
    }

    /// Signals the waiting thread to exit.
    pub(super) fn stop(&self) {
        lock(&self.state).stopped = true;
        self.condvar.notify_all();
    }

    /// Waits up to `timeout` for the signal. Returns false if the thread must exit.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let state = lock(&self.state);
        let is_idle = |s: &mut WakeFlags| !s.raised && !s.stopped;
        let (mut state, _) = self
            .condvar
            .wait_timeout_while(state, timeout, is_idle)
            .unwrap_or_else(PoisonError::into_inner);
        state.raised = false;
        !state.stopped
    }
}

/// A deadline shared by several consecutive waits. Uses the system clock even in simulations.
pub(super) struct Deadline {
    clock: SystemClock,
    at_ns: u64,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Deadline {
        let now = SystemClock.monotonic_ns();
        let ns = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        Deadline { clock: SystemClock, at_ns: now.saturating_add(ns) }
    }

    pub(super) fn remaining(&self) -> Duration {
        Duration::from_nanos(self.at_ns.saturating_sub(self.clock.monotonic_ns()))
    }

    /// Waits until `thread` exits, the deadline passes or the caller is interrupted. Returns
    /// immediately if `thread` is the current thread.
    pub(super) fn wait_for_thread(&self, thread: Option<JoinHandle<()>>) {
        let Some(thread) = thread.filter(|t| t.thread().id() != thread::current().id()) else {
            return;
        };
        while !thread.is_finished() && !self.remaining().is_zero() && !is_interrupted() {
            thread::sleep(Duration::from_millis(1));
        }
    }
}
