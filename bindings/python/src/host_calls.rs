//! Queues calls from the core to objects implemented in Python.
//!
//! A core thread enqueues a call and blocks. A Python worker thread dequeues it, invokes the object
//! and posts the response. Core threads therefore never enter the interpreter, and an object that
//! hangs at exit blocks only its own worker thread.
//!
//! Workers are woken one at a time, each when the previous one has the GIL. A thread that waits for
//! the GIL wakes up every 5 ms, so hundreds of them would leave no CPU time for their calls.

use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::prelude::*;

use crate::errors::invalid;
use tenure::base::sync::lock;

struct CallQueue<C, A> {
    pending: VecDeque<(u64, C)>,
    reply_senders: HashMap<u64, SyncSender<A>>,
    next: u64,
    /// Number of worker threads that are waiting for a call.
    idle: usize,
    /// True while a worker that has taken a call is waiting for the GIL.
    is_attaching: bool,
    closed: bool,
}

impl<C, A> CallQueue<C, A> {
    fn can_take(&self) -> bool {
        !self.pending.is_empty() && !self.is_attaching
    }
}

/// A queue of requests of type `C` to one object, with responses of type `A`.
pub struct HostCalls<C, A> {
    queue: Mutex<CallQueue<C, A>>,
    changed: Condvar,
}

impl<C, A> Default for HostCalls<C, A> {
    fn default() -> HostCalls<C, A> {
        let queue = CallQueue {
            pending: VecDeque::new(),
            reply_senders: HashMap::new(),
            next: 0,
            idle: 0,
            is_attaching: false,
            closed: false,
        };
        HostCalls { queue: Mutex::new(queue), changed: Condvar::new() }
    }
}

impl<C: Send, A: Send> HostCalls<C, A> {
    /// Enqueues a call and waits for its response. Returns `None` if the queue is closed.
    pub fn call(&self, call: C) -> Option<A> {
        let (tx, rx) = sync_channel(1);
        let mut queue = lock(&self.queue);
        if queue.closed {
            return None;
        }
        queue.next += 1;
        let id = queue.next;
        queue.reply_senders.insert(id, tx);
        queue.pending.push_back((id, call));
        self.wake_worker(queue);
        rx.recv().ok()
    }

    fn wake_worker(&self, queue: MutexGuard<'_, CallQueue<C, A>>) {
        let can_take = queue.can_take();
        drop(queue);
        if can_take {
            self.changed.notify_one();
        }
    }

    /// Waits for the next call. Returns its ID, the call, and whether another worker thread is
    /// needed for later calls. Returns `None` when this thread should exit. That happens if the
    /// queue is closed, or if no call arrived for `idle` seconds and another worker is also idle.
    pub fn take(&self, py: Python<'_>, idle: f64) -> PyResult<Option<(u64, C, bool)>> {
        let idle = Duration::try_from_secs_f64(idle)
            .map_err(|_| invalid(py, "idle", "invalid duration"))?;
        let taken = py.detach(|| {
            let mut queue = lock(&self.queue);
            queue.idle += 1;
            let must_wait = |q: &mut CallQueue<C, A>| !q.can_take() && !q.closed;
            loop {
                let wait_result;
                (queue, wait_result) = self
                    .changed
                    .wait_timeout_while(queue, idle, must_wait)
                    .unwrap_or_else(PoisonError::into_inner);
                // Busy workers may hang in Python code, so the last idle worker must not exit.
                if !wait_result.timed_out() || queue.idle > 1 {
                    break;
                }
            }
            queue.idle -= 1;
            let taken = if queue.can_take() { queue.pending.pop_front() } else { None };
            queue.is_attaching |= taken.is_some();
            taken
        });
        let Some((id, call)) = taken else { return Ok(None) };
        let mut queue = lock(&self.queue);
        queue.is_attaching = false;
        // One idle worker is enough, because it asks for the next when it takes a call.
        let needs_worker = queue.idle == 0;
        self.wake_worker(queue);
        Ok(Some((id, call, needs_worker)))
    }

    /// Delivers the response to a call.
    pub fn respond(&self, id: u64, response: A) {
        let tx = lock(&self.queue).reply_senders.remove(&id);
        if let Some(tx) = tx {
            // This fails only if the caller has stopped waiting.
            let _ = tx.send(response);
        }
    }

    /// Fails all pending and future calls.
    pub fn close(&self) {
        let dropped = {
            let mut queue = lock(&self.queue);
            queue.closed = true;
            (std::mem::take(&mut queue.pending), std::mem::take(&mut queue.reply_senders))
        };
        drop(dropped);
        self.changed.notify_all();
    }
}
