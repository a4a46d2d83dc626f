//! Mutex locking and a condition variable, both of which ignore poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::thread;

/// Locks `mutex` even if it is poisoned. Use this only if the data is consistent wherever a panic
/// can occur, or if the object that owns the mutex rejects all calls after a panic.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A condition variable that also works in a simulation; see [`super::thread`].
#[derive(Debug, Default)]
pub struct Condvar {
    system: std::sync::Condvar,
    #[cfg(test)]
    simulated: tokio::sync::Notify,
}

impl Condvar {
    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        self.system.notify_one();
        #[cfg(test)]
        self.simulated.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.system.notify_all();
        #[cfg(test)]
        self.simulated.notify_waiters();
    }

    /// Releases `guard`, and waits up to `timeout` for a notification. May return spuriously.
    pub fn wait<T>(&self, guard: MutexGuard<'_, T>, timeout: Duration) {
        #[cfg(test)]
        if super::simulated_thread::is_enabled() {
            drop(guard);
            return super::simulated_thread::wait(timeout, self.simulated.notified());
        }
        drop(self.system.wait_timeout(guard, timeout));
    }

    /// Locks `mutex` once `must_wait` returns false or `timeout` has passed.
    pub fn wait_while<'a, T>(
        &self,
        mutex: &'a Mutex<T>,
        timeout: Duration,
        mut must_wait: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        let mut start = None;
        loop {
            let mut guard = lock(mutex);
            if !must_wait(&mut guard) {
                return guard;
            }
            let now = thread::now();
            let remaining = timeout.saturating_sub(now - *start.get_or_insert(now));
            if remaining.is_zero() {
                return guard;
            }
            self.wait(guard, remaining);
        }
    }
}
