//! Multi-producer callback queue. Each item is dequeued exactly once under any interleaving.
//!
//! The synchronization primitives come from the parent module, so that the model checker (loom)
//! tests the production code.

use std::collections::VecDeque;

use super::sync::{Condvar, Mutex, MutexGuard, PoisonError};

struct CallbackQueueState<T> {
    items: VecDeque<T>,
    closed: bool,
    /// Whether a thread is in [`CallbackQueue::wait`]. A notification costs a system call.
    has_waiter: bool,
}

pub(super) struct CallbackQueue<T> {
    state: Mutex<CallbackQueueState<T>>,
    filled: Condvar,
}

impl<T> CallbackQueue<T> {
    pub(super) fn new() -> CallbackQueue<T> {
        CallbackQueue {
            state: Mutex::new(CallbackQueueState {
                items: VecDeque::new(),
                closed: false,
                has_waiter: false,
            }),
            filled: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, CallbackQueueState<T>> {
        // Mutex poisoning is harmless: no host code runs under this mutex, and no update leaves the
        // data inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends an item, or returns it if the queue is closed. If the queue was empty, calls `raise`
    /// under the lock, so that the caller can signal that items are waiting.
    pub(super) fn push(&self, item: T, raise: impl FnOnce()) -> Result<(), T> {
        let mut state = self.lock();
        if state.closed {
            return Err(item);
        }
        state.items.push_back(item);
        if state.items.len() == 1 {
            raise();
        }
        if std::mem::take(&mut state.has_waiter) {
            drop(state);
            self.filled.notify_one();
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().items.is_empty()
    }

    /// Dequeues the first item, if any. If the queue is then empty, calls `lower` under the lock,
    /// so that the caller can clear the signal that `push` raised.
    pub(super) fn take(&self, lower: impl FnOnce()) -> Option<T> {
        let mut state = self.lock();
        let item = state.items.pop_front();
        if state.items.is_empty() {
            lower();
        }
        item
    }

    /// Blocks until an item can be dequeued. Returns `None` once the queue is closed and empty.
    /// Supports only one waiting thread at a time.
    pub(super) fn wait(&self) -> Option<T> {
        let mut state = self.lock();
        loop {
            if let Some(item) = state.items.pop_front() {
                return Some(item);
            }
            if state.closed {
                return None;
            }
            state.has_waiter = true;
            state = self.filled.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Rejects further pushes. Queued items can still be dequeued.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.filled.notify_all();
    }
}
