//! Wake-up signal for the node's background threads, and a deadline for blocking calls.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::base::interrupt::is_interrupted;
use crate::base::sync::{Condvar, lock};
use crate::base::thread;

#[derive(Default)]
pub(crate) struct WakeSignal {
    state: Mutex<WakeFlags>,
    condvar: Condvar,
}

#[derive(Default)]
struct WakeFlags {
    raised: bool,
    stopped: bool,
}

impl WakeSignal {
    pub(crate) fn raise(&self) {
        lock(&self.state).raised = true;
        self.condvar.notify_all();
    }

    /// Signals the waiting thread to exit.
    pub(crate) fn stop(&self) {
        lock(&self.state).stopped = true;
        self.condvar.notify_all();
    }

    /// Waits up to `timeout` for the signal. Returns false if the thread must exit.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let is_idle = |s: &mut WakeFlags| !s.raised && !s.stopped;
        let mut state = self.condvar.wait_while(&self.state, timeout, is_idle);
        state.raised = false;
        !state.stopped
    }
}

/// A deadline shared by several consecutive waits.
pub(crate) struct Deadline {
    start: Instant,
    timeout: Duration,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration) -> Deadline {
        Deadline { start: thread::now(), timeout }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(thread::now() - self.start)
    }

    /// Returns false on timeout or interruption.
    pub(crate) fn poll_until(&self, is_done: impl Fn() -> bool) -> bool {
        while !is_done() {
            if self.remaining().is_zero() || is_interrupted() {
                return false;
            }
            thread::sleep(Duration::from_millis(1));
        }
        true
    }
}
