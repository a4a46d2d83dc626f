//! The calls that block a thread for some time. In a simulation they wait in virtual time, which is
//! why the library does not use those of the standard library directly.
//!
//! # The library's threads
//! All start on demand. Those of a *pool* exit when they are idle; see `worker_pool`.
//!
//! | thread | purpose |
//! |---|---|
//! | `tenure-keep` | renews sessions, refreshes gates and drives expiry in the ledger |
//! | `tenure-deliver` | runs the host's callbacks, with `delivery = thread` |
//! | `tenure-logger` | passes log lines to the host's callback |
//! | `tenure-raft` | runs Raft and a member's network I/O |
//! | `tenure-log` | writes the Raft log |
//! | `tenure-log-prep` | a pool that preallocates the next log segment |
//! | `tenure-snapshot` | a pool that builds, transfers and stores snapshots |
//! | `tenure-persist` | a pool that persists gate epochs, the session secret and the cluster ID |
//! | `tenure-client` | maintains a client's connection; see `client::first_attempts` |
//! | `tenure-block` | runs what would block the async runtime, such as DNS lookups |
//! | `tenure-plug`, `tenure-plug-rnw`, `tenure-plug-wt` | pools that call a lock service |
//! | `tenure-etcd` | communicates with etcd |
//! | `tenure-worker` | a pool for jobs that may block in the host's code, such as task handlers |
//! | `tenure-orch` | dispatches, starts and finishes the orchestrator's runs |
//! | `tenure-lease` | renews the leases of this node's runs |
//! | `tenure-exits` | polls the exit locks of the servers on a member's machine |
//! | `tenure-groups` | runs the state machines of groups and shard migrations |
//! | `tenure-replica` | a pool that calls replica and shard hosts, and waits for their drains |
//! | `tenure-catalog` | applies catalog changes to the host |
//! | `tenure-check` | a pool that calls the host to validate catalog changes |
//! | `tenure-ops` | serves HTTP requests |
//! | `tenure-stack` | runs a stack-intensive call for a caller that has little stack left |
#![expect(clippy::disallowed_methods, reason = "the only module that blocks in real time")]

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

#[cfg(test)]
use super::simulated_thread;

/// How often a simulated thread checks for an event that cannot wake it.
#[cfg(test)]
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the time by which waits are measured. Leases use a [`super::Clock`] instead.
pub fn now() -> Instant {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        return simulated_thread::now();
    }
    Instant::now()
}

/// Sleeps for `time`.
pub fn sleep(time: Duration) {
    #[cfg(test)]
    if simulated_thread::is_enabled() && !time.is_zero() {
        return simulated_thread::wait(time, std::future::pending());
    }
    std::thread::sleep(time);
}

/// Waits up to `timeout` for a value.
pub(super) fn receive<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
    #[cfg(test)]
    if simulated_thread::is_enabled() {
        let start = now();
        loop {
            match receiver.try_recv() {
                Ok(value) => return Ok(value),
                Err(std::sync::mpsc::TryRecvError::Empty) if simulated_thread::can_suspend() => {}
                Err(_) => return Err(RecvTimeoutError::Disconnected),
            }
            if now() - start >= timeout {
                return Err(RecvTimeoutError::Timeout);
            }
            sleep(POLL_INTERVAL);
        }
    }
    receiver.recv_timeout(timeout)
}

/// A thread that [`super::process::spawn`] has started. Dropping the handle detaches the thread.
#[derive(Debug)]
pub enum JoinHandle {
    /// A thread of the operating system.
    System(std::thread::JoinHandle<()>),
    /// The ID of a simulated thread.
    #[cfg(test)]
    Simulated(u64),
}

impl JoinHandle {
    /// Returns whether the caller runs on this thread.
    pub fn is_current(&self) -> bool {
        match self {
            JoinHandle::System(handle) => handle.thread().id() == std::thread::current().id(),
            #[cfg(test)]
            JoinHandle::Simulated(id) => simulated_thread::current() == Some(*id),
        }
    }

    /// Returns whether the thread has exited.
    pub fn is_finished(&self) -> bool {
        match self {
            JoinHandle::System(handle) => handle.is_finished(),
            #[cfg(test)]
            JoinHandle::Simulated(id) => simulated_thread::is_finished(*id),
        }
    }

    /// Waits for the thread to exit.
    ///
    /// # Errors
    /// The payload of the thread's panic.
    pub fn join(self) -> std::thread::Result<()> {
        match self {
            JoinHandle::System(handle) => handle.join(),
            #[cfg(test)]
            JoinHandle::Simulated(_) => {
                while !self.is_finished() && simulated_thread::can_suspend() {
                    sleep(POLL_INTERVAL);
                }
                Ok(())
            }
        }
    }
}
