//! Passes the results of lock requests straight to an asyncio event loop, which polls a descriptor.
//! Through the process's inbox, each result would wake one more thread, which needs the GIL.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use tenure::base::Error;
use tenure::base::sync::lock;

use crate::errors::raise;
use crate::fork_safe::ForkSafe;
use crate::inbox::{self, InboxItem, OperationOutcome, OutcomeFields};

struct Results {
    queue: Mutex<Vec<(u64, OperationOutcome)>>,
    /// Gets a byte whenever `queue` stops being empty.
    reader: UnixStream,
    writer: UnixStream,
}

impl Results {
    fn new() -> io::Result<Results> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Results { queue: Mutex::default(), reader, writer })
    }
}

/// The results for one event loop. Dropping this object releases the locks that it holds, and those
/// that are granted to its requests later.
#[pyclass(frozen, module = "tenure._core")]
pub struct LoopInbox(ForkSafe<Arc<Results>>);

/// Returns a function that delivers a result with `tag`: to `inbox`, or else to the process's.
pub fn recipient(
    inbox: Option<&LoopInbox>,
    tag: u64,
) -> impl FnOnce(OperationOutcome) + Send + use<> {
    let results = inbox.map(|inbox| Arc::downgrade(&inbox.0));
    move |outcome| {
        let Some(results) = results else { return inbox::push(InboxItem::Done { tag, outcome }) };
        let Some(results) = results.upgrade() else { return };
        let mut queue = lock(&results.queue);
        queue.push((tag, outcome));
        let is_first = queue.len() == 1;
        // The loop may wake at once, and would then have to wait for the mutex.
        drop(queue);
        if is_first {
            // Fails only if the socket is full, and then it is readable already.
            let _ = (&results.writer).write(&[1]);
        }
    }
}

#[pymethods]
impl LoopInbox {
    #[new]
    fn new(py: Python<'_>) -> PyResult<LoopInbox> {
        let failed = |error| raise(py, &Error::io("cannot create a socket pair", &error));
        Ok(LoopInbox(ForkSafe::new(Arc::new(Results::new().map_err(failed)?))))
    }

    fn fileno(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    /// Removes all results, and returns them by tag.
    fn take(&self, py: Python<'_>) -> Vec<(u64, OutcomeFields)> {
        let Ok(results) = self.0.check() else { return Vec::new() };
        // Reading first cannot lose a wake-up. It fails only if there is nothing to read.
        let _ = (&results.reader).read(&mut [0; 16]);
        let queue = std::mem::take(&mut *lock(&results.queue));
        queue.into_iter().map(|(tag, outcome)| (tag, outcome.into_fields(py))).collect()
    }
}
