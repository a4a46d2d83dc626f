//! Queues that deliver completions, events and log records to Python. Together they form the
//! *inbox*, of which each process has one.
//!
//! Threads of the core never enter the interpreter, because a native thread that enters it during
//! finalization is terminated or hangs. Instead they enqueue plain data. A Python thread dequeues
//! the data. That thread is stopped before the interpreter shuts down. Log records have a separate
//! queue and thread, because a log handler may block, for example on a full pipe.

#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::ptr;
use std::sync::atomic::{AtomicI64, AtomicPtr, AtomicU64, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use pyo3::exceptions::{PyBaseException, PyImportError};
use pyo3::ffi;
use pyo3::prelude::*;
use tenure::base::Error;
use tenure::base::sync::lock;
use tenure::node::Event;
use tenure::orchestrator::TaskContext;

use crate::claim::{Claim, UnclaimedGrants};
use crate::errors::raise;
use crate::host_request::HostRequest;

/// Capacity of the log queue. Further records are dropped and counted.
const LOG_CAPACITY: usize = 10_000;

/// Result of a submitted operation.
pub enum OperationOutcome {
    Granted(UnclaimedGrants),
    Released,
    Failed(Error),
}

/// The granted locks and the exception.
pub type OutcomeFields = (Option<Claim>, Option<Py<PyBaseException>>);

impl OperationOutcome {
    pub fn into_fields(self, py: Python<'_>) -> OutcomeFields {
        match self {
            OperationOutcome::Granted(unclaimed) => (Some(Claim::new(unclaimed)), None),
            OperationOutcome::Released => (None, None),
            OperationOutcome::Failed(error) => (None, Some(raise(py, &error).into_value(py))),
        }
    }
}

pub enum InboxItem {
    Done {
        tag: u64,
        outcome: OperationOutcome,
    },
    Event {
        node: u64,
        event: Event,
    },
    /// A watch has an event.
    Ready {
        tag: u64,
    },
    Task {
        orchestrator: u64,
        context: TaskContext,
    },
    /// A call to a precondition or topology callback. The orchestrator waits for the response.
    Request {
        tag: u64,
        request: HostRequest,
    },
}

/// A record for `logging`.
pub struct LogRecord {
    pub level: u32,
    pub target: String,
    pub text: String,
}

struct MailboxQueue<T> {
    items: VecDeque<T>,
    closed: bool,
}

/// A queue with many producers and a single Python consumer thread.
struct Mailbox<T> {
    queue: Mutex<MailboxQueue<T>>,
    filled: Condvar,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox {
            queue: Mutex::new(MailboxQueue { items: VecDeque::new(), closed: false }),
            filled: Condvar::new(),
        }
    }
}

impl<T> Mailbox<T> {
    /// Enqueues an item. Returns false if the queue already has `capacity` items.
    fn push(&self, item: T, capacity: usize) -> bool {
        let mut queue = lock(&self.queue);
        if queue.closed {
            // Unlock first, because dropping the item may call into the core to release a lock.
            drop(queue);
            return true;
        }
        if queue.items.len() >= capacity {
            return false;
        }
        queue.items.push_back(item);
        self.filled.notify_one();
        true
    }

    /// Waits for items and removes all of them. The result is empty after a timeout. It is `None`
    /// once the queue is closed and no item is left.
    fn take(&self, timeout: Duration) -> Option<VecDeque<T>> {
        let empty = |q: &mut MailboxQueue<T>| q.items.is_empty() && !q.closed;
        let (mut queue, _) = self
            .filled
            .wait_timeout_while(lock(&self.queue), timeout, empty)
            .unwrap_or_else(PoisonError::into_inner);
        if queue.closed && queue.items.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut queue.items))
    }

    /// Discards items that arrive from now on. Queued items remain available.
    fn close(&self) {
        lock(&self.queue).closed = true;
        self.filled.notify_all();
    }
}

#[derive(Default)]
pub struct Inbox {
    items: Mailbox<InboxItem>,
    log: Mailbox<LogRecord>,
    /// Number of records dropped because the log queue was full.
    dropped: AtomicU64,
}

static CURRENT: AtomicPtr<Inbox> = AtomicPtr::new(ptr::null_mut());

/// ID of the interpreter that owns the inbox, or -1 before the first import.
static OWNER: AtomicI64 = AtomicI64::new(-1);

/// Creates the inbox for the importing interpreter. Rejects a second interpreter, because a process
/// has only one inbox.
pub fn claim(py: Python<'_>) -> PyResult<()> {
    // SAFETY: called with an interpreter attached.
    let id = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };
    if id < 0 {
        return Err(PyErr::fetch(py));
    }
    match OWNER.compare_exchange(-1, id, SeqCst, SeqCst) {
        Ok(_) => reset(),
        Err(owner) if owner == id => {}
        Err(_) => {
            return Err(PyImportError::new_err(
                "cannot import tenure: another interpreter in this process has already imported it",
            ));
        }
    }
    Ok(())
}

/// Installs an empty inbox. This function is called at import. It is called again in a forked
/// child, because the inherited inbox may be permanently locked.
pub fn reset() {
    CURRENT.store(Box::into_raw(Box::default()), SeqCst);
}

/// Returns this process's inbox.
pub fn current() -> Option<&'static Inbox> {
    // SAFETY: the pointer is null or comes from a box that is never freed.
    unsafe { CURRENT.load(SeqCst).as_ref() }
}

/// Enqueues an item in this process's inbox.
pub fn push(item: InboxItem) {
    if let Some(inbox) = current() {
        inbox.items.push(item, usize::MAX);
    }
}

/// Enqueues a log record, or counts it as dropped if the queue is full.
pub fn log(record: LogRecord) {
    if let Some(inbox) = current()
        && !inbox.log.push(record, LOG_CAPACITY)
    {
        inbox.dropped.fetch_add(1, SeqCst);
    }
}

impl Inbox {
    /// Waits for items and removes all of them. The result is empty after a timeout. It is `None`
    /// once the queue is closed and no item is left.
    pub fn take(&self, timeout: Duration) -> Option<VecDeque<InboxItem>> {
        self.items.take(timeout)
    }

    /// Like [`Inbox::take`], for log records.
    pub fn take_log(&self, timeout: Duration) -> Option<VecDeque<LogRecord>> {
        let mut records = self.log.take(timeout)?;
        let dropped = self.dropped.swap(0, SeqCst);
        if dropped > 0 {
            let text = format!("{dropped} log records were dropped because the log queue was full");
            records.push_back(LogRecord { level: 30, target: "tenure".to_owned(), text });
        }
        Some(records)
    }

    /// Discards items that arrive from now on. Queued items remain available.
    pub fn close(&self) {
        self.items.close();
        self.log.close();
    }
}
