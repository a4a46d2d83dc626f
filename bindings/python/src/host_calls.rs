//! Calls of the core to objects that are written in Python.
//!
//! The core's threads leave their calls here and wait. Threads that Python owns take the calls,
//! call the object and return the answers. So no thread of the core enters the interpreter, and an
//! object that hangs at exit is left behind with its own thread.

use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use pyo3::prelude::*;

use crate::errors::invalid;
use tenure::base::sync::lock;

struct CallQueue<C, A> {
    waiting: VecDeque<(u64, C)>,
    reply_senders: HashMap<u64, SyncSender<A>>,
    next: u64,
    /// Python threads that wait for a call.
    idle: usize,
    closed: bool,
}

/// Calls of type `C` to one object, and their answers of type `A`.
pub struct HostCalls<C, A> {
    queue: Mutex<CallQueue<C, A>>,
    changed: Condvar,
}

impl<C, A> Default for HostCalls<C, A> {
    fn default() -> HostCalls<C, A> {
        let queue = CallQueue {
            waiting: VecDeque::new(),
            reply_senders: HashMap::new(),
            next: 0,
            idle: 0,
            closed: false,
        };
        HostCalls { queue: Mutex::new(queue), changed: Condvar::new() }
    }
}

impl<C: Send, A: Send> HostCalls<C, A> {
    /// Leaves a call and waits for its answer; `None` once the calls are closed.
    pub fn call(&self, call: C) -> Option<A> {
        let (tx, rx) = sync_channel(1);
        {
            let mut queue = lock(&self.queue);
            if queue.closed {
                return None;
            }
            queue.next += 1;
            let id = queue.next;
            queue.reply_senders.insert(id, tx);
            queue.waiting.push_back((id, call));
        }
        self.changed.notify_one();
        rx.recv().ok()
    }

    /// Waits for the next call. Returns its number, the call, and whether another thread is needed
    /// for the calls behind it. Returns `None` when the thread may end: the calls are closed, or
    /// none came for `idle` seconds and another thread waits as well.
    pub fn take(&self, py: Python<'_>, idle: f64) -> PyResult<Option<(u64, C, bool)>> {
        let idle =
            Duration::try_from_secs_f64(idle).map_err(|_| invalid(py, "idle", "is no duration"))?;
        Ok(py.detach(|| {
            let mut queue = lock(&self.queue);
            queue.idle += 1;
            let nothing = |q: &mut CallQueue<C, A>| q.waiting.is_empty() && !q.closed;
            loop {
                let late;
                (queue, late) = self
                    .changed
                    .wait_timeout_while(queue, idle, nothing)
                    .unwrap_or_else(PoisonError::into_inner);
                // Busy threads may hang in the object, so one thread has to stay here for the next
                // call.
                if !late.timed_out() || queue.idle > 1 {
                    break;
                }
            }
            queue.idle -= 1;
            let (id, call) = queue.waiting.pop_front()?;
            Some((id, call, queue.idle <= queue.waiting.len()))
        }))
    }

    /// Returns the answer to a call.
    pub fn answer(&self, id: u64, answer: A) {
        let tx = lock(&self.queue).reply_senders.remove(&id);
        if let Some(tx) = tx {
            // Fails only when the calls were closed meanwhile, and no caller waits.
            let _ = tx.send(answer);
        }
    }

    /// Lets every call fail from now on, also those in progress.
    pub fn close(&self) {
        let dropped = {
            let mut queue = lock(&self.queue);
            queue.closed = true;
            (std::mem::take(&mut queue.waiting), std::mem::take(&mut queue.reply_senders))
        };
        drop(dropped);
        self.changed.notify_all();
    }
}
