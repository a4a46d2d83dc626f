//! The calls that block a thread for some time. In a simulation they wait in virtual time, which is
//! why the library does not use those of the standard library directly.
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
