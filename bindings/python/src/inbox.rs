//! Completions, events and log records on their way to Python.
//!
//! No thread of the core ever enters the interpreter, because a native thread that enters a
//! finalising interpreter is ended by it, or hangs. The threads of the core put plain data here,
//! and one thread that Python owns takes it out; that one is stopped before the interpreter
//! ends. Log records have a queue and a thread of their own, because a log handler may block,
//! for example on a pipe that nobody reads.

#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::ptr;
use std::sync::atomic::{AtomicI64, AtomicPtr, AtomicU64, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use tenure::base::Error;
use tenure::base::sync::lock;
use tenure::node::Event;
use tenure::node::orchestrator::TaskContext;

use crate::claim::UnclaimedGrants;
use crate::question::Question;

/// Most log records that wait. Further ones are dropped and counted.
const LOGS_MAX: usize = 10_000;

/// Result of a submitted operation.
pub enum OperationOutcome {
    Granted(UnclaimedGrants),
    Released,
    Failed(Error),
}

pub enum InboxItem {
    Done {
        tag: u64,
        answer: OperationOutcome,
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
    /// The orchestrator asks its host a question, and waits for the answer.
    Question {
        tag: u64,
        question: Question,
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

/// A queue that any thread fills and one thread of Python empties.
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
    /// Adds an item. Returns false when there are `most` items already.
    fn push(&self, item: T, most: usize) -> bool {
        let mut queue = lock(&self.queue);
        if queue.closed {
            // The item is dropped outside the lock, because this may release a lock of the core.
            drop(queue);
            return true;
        }
        if queue.items.len() >= most {
            return false;
        }
        queue.items.push_back(item);
        self.filled.notify_one();
        true
    }

    /// Waits for items and takes all of them; empty when the time ran out, `None` when it is closed
    /// and empty.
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

    /// Refuses new items. Those that wait can still be taken out.
    fn close(&self) {
        lock(&self.queue).closed = true;
        self.filled.notify_all();
    }
}

#[derive(Default)]
pub struct Inbox {
    items: Mailbox<InboxItem>,
    log: Mailbox<LogRecord>,
    /// Number of records dropped because the log was full.
    dropped: AtomicU64,
}

static CURRENT: AtomicPtr<Inbox> = AtomicPtr::new(ptr::null_mut());

/// Id of the interpreter that owns the inbox; -1 before the first import.
static OWNER: AtomicI64 = AtomicI64::new(-1);

/// Sets up the inbox of the interpreter that imports the extension. A second interpreter is
/// refused, because a process has one inbox.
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
                "tenure serves one interpreter of a process, and another has imported it",
            ));
        }
    }
    Ok(())
}

/// Starts with an empty inbox: at import, and in a forked child, where the parent's may be locked
/// for ever.
pub fn reset() {
    CURRENT.store(Box::into_raw(Box::default()), SeqCst);
}

/// The inbox of this process.
pub fn current() -> Option<&'static Inbox> {
    // SAFETY: the pointer is null or comes from a box that is never freed.
    unsafe { CURRENT.load(SeqCst).as_ref() }
}

/// Puts an item into this process's inbox.
pub fn push(item: InboxItem) {
    if let Some(inbox) = current() {
        inbox.items.push(item, usize::MAX);
    }
}

/// Puts a record into this process's log.
pub fn log(record: LogRecord) {
    if let Some(inbox) = current()
        && !inbox.log.push(record, LOGS_MAX)
    {
        inbox.dropped.fetch_add(1, SeqCst);
    }
}

impl Inbox {
    /// Waits for items and takes all of them; empty when the time ran out, `None` when the inbox is
    /// closed and empty.
    pub fn take(&self, timeout: Duration) -> Option<VecDeque<InboxItem>> {
        self.items.take(timeout)
    }

    /// As [`Inbox::take`], for log records.
    pub fn take_log(&self, timeout: Duration) -> Option<VecDeque<LogRecord>> {
        let mut records = self.log.take(timeout)?;
        let dropped = self.dropped.swap(0, SeqCst);
        if dropped > 0 {
            let text = format!(
                "{dropped} log records were dropped: they came faster than they were written"
            );
            records.push_back(LogRecord { level: 30, target: "tenure".to_owned(), text });
        }
        Some(records)
    }

    /// Refuses new items. Those that wait can still be taken out.
    pub fn close(&self) {
        self.items.close();
        self.log.close();
    }
}
