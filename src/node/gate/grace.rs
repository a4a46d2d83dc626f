//! Coordinates concurrent callers of `Gate::grace`.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::gate::GateRef;
use crate::node::wake::Deadline;

/// Interval at which a queued caller checks for timeout or interruption.
const LOOK: Duration = Duration::from_millis(50);

/// Runs a gate's grace periods one at a time. A grace period also satisfies every caller that
/// arrived before it started.
#[derive(Default)]
pub(super) struct GracePeriods {
    count: Mutex<GraceCount>,
    ended: Condvar,
}

#[derive(Default)]
struct GraceCount {
    running: bool,
    /// Sequence number of the last grace period started.
    begun: u64,
    /// Sequence number of the last grace period completed.
    succeeded: u64,
}

impl GracePeriods {
    /// Waits up to `timeout` for all currently outstanding permits to finish.
    pub(super) fn wait(&self, cell: GateRef, timeout: Duration) -> Result<()> {
        let deadline = Deadline::after(timeout);
        let expired = || deadline.left().is_zero() || is_interrupted();
        // A grace period already in progress does not cover permits issued after it started.
        let enough = lock(&self.count).begun + 1;
        let number = loop {
            let mut count = lock(&self.count);
            if count.succeeded >= enough {
                return Ok(());
            }
            if !count.running {
                count.running = true;
                count.begun += 1;
                break count.begun;
            }
            drop(self.ended.wait_timeout(count, deadline.left().min(LOOK)));
            if expired() {
                return Err(Error::new(Status::Timeout, "timed out waiting for another caller's grace period"));
            }
        };
        let result = cell.grace(expired);
        let mut count = lock(&self.count);
        count.running = false;
        if result.is_ok() {
            count.succeeded = number;
        }
        drop(count);
        self.ended.notify_all();
        result
    }
}
