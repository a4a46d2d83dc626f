//! Permits for writes to a replica group.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status, interrupt};
use tenure::gate::{self, GroupGate, LogAccess, Verdict, WriteCallback};
use tenure::replication::CopyPermit;

use crate::args;
use crate::fork_safe::NodeBound;
use crate::gate::already_finished;
use crate::inbox::{self, InboxItem, OperationOutcome};

/// A write that has been admitted and has not ended.
enum AdmittedWrite {
    Client(gate::GroupPermit),
    Copy(CopyPermit),
}

impl AdmittedWrite {
    fn epoch(&self) -> u64 {
        match self {
            AdmittedWrite::Client(permit) => permit.epoch(),
            AdmittedWrite::Copy(permit) => permit.epoch(),
        }
    }

    fn finish(self, access: LogAccess, timeout: Duration, done: WriteCallback) {
        match self {
            AdmittedWrite::Client(permit) => permit.finish_async(access, timeout, done),
            AdmittedWrite::Copy(permit) => permit.finish_async(access, timeout, done),
        }
    }
}

fn require_held(verdict: Verdict, epoch: u64) -> Result<()> {
    let message = "cannot acknowledge the write: the replicas did not confirm it in time, or the \
                   lease was lost; it may still take effect";
    match verdict {
        Verdict::Held => Ok(()),
        Verdict::Uncertain => Err(Error::new(Status::Uncertain, message).with_token(epoch)),
    }
}

/// Permission for one write to a replica group. Only `finish_at` gives it a verdict.
#[pyclass(frozen, module = "tenure._core")]
pub struct GroupPermit {
    #[pyo3(get)]
    epoch: u64,
    write: Mutex<Option<AdmittedWrite>>,
}

impl GroupPermit {
    pub fn new(permit: gate::GroupPermit) -> GroupPermit {
        GroupPermit {
            epoch: permit.epoch(),
            write: Mutex::new(Some(AdmittedWrite::Client(permit))),
        }
    }

    pub fn for_copy(permit: CopyPermit) -> GroupPermit {
        GroupPermit { epoch: permit.epoch(), write: Mutex::new(Some(AdmittedWrite::Copy(permit))) }
    }

    /// Returns the gate of a client's write that has not ended.
    pub fn gate(&self) -> Option<GroupGate> {
        match lock(&self.write).as_ref()? {
            AdmittedWrite::Client(permit) => permit.gate(),
            AdmittedWrite::Copy(_) => None,
        }
    }

    /// Finishes a write and waits for the replicas. Raises `UncertainError` if the write must not
    /// be acknowledged. `service` is the object that admitted the write.
    pub fn finish_at(
        &self,
        py: Python<'_>,
        service: &NodeBound<impl Sync>,
        (offset, has_written): (u64, bool),
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        let (write, access) = (self.take(py)?, LogAccess::new(offset, has_written));
        service.call(py, |_| {
            // The blocking `finish_at` of the `tenure` crate cannot be interrupted, so call the
            // asynchronous form and wait for its verdict here.
            let ((sender, receiver), epoch) = (sync_channel(1), write.epoch());
            write.finish(access, timeout, Box::new(move |verdict| _ = sender.send(verdict)));
            let verdict = interrupt::receive_within(&receiver, timeout);
            require_held(verdict.unwrap_or(Verdict::Uncertain), epoch)
        })
    }

    /// Like `finish_at`, but never waits. Returns true if the write may be acknowledged at once.
    /// Returns false if the verdict is still pending; the result then arrives in the inbox under
    /// `tag`.
    pub fn submit_finish_at(
        &self,
        py: Python<'_>,
        service: &NodeBound<impl Sync>,
        (offset, has_written): (u64, bool),
        timeout: &Bound<'_, PyAny>,
        tag: u64,
    ) -> PyResult<bool> {
        let timeout = args::duration("timeout", timeout)?;
        let (write, access) = (self.take(py)?, LogAccess::new(offset, has_written));
        service.call(py, |_| {
            // Holds the verdict if it arrives before this call returns, and `None` otherwise.
            let immediate = Arc::new(OnceLock::new());
            let (slot, epoch) = (immediate.clone(), write.epoch());
            let done = move |verdict: Verdict| {
                if slot.set(Some(verdict)).is_err() {
                    let outcome = require_held(verdict, epoch)
                        .map_or_else(OperationOutcome::Failed, |()| OperationOutcome::Released);
                    inbox::push(InboxItem::Done { tag, outcome });
                }
            };
            write.finish(access, timeout, Box::new(done));
            #[expect(clippy::disallowed_methods, reason = "the cell belongs to this call")]
            let verdict = *immediate.get_or_init(|| None);
            verdict.map_or(Ok(false), |verdict| require_held(verdict, epoch).map(|()| true))
        })
    }

    fn take(&self, py: Python<'_>) -> PyResult<AdmittedWrite> {
        let write = lock(&self.write).take();
        write.ok_or_else(|| already_finished(py))
    }
}

#[pymethods]
impl GroupPermit {
    /// Returns whether this is a client's write whose lease is still valid.
    fn precommit(&self) -> bool {
        matches!(&*lock(&self.write), Some(AdmittedWrite::Client(permit)) if permit.precommit())
    }

    /// Releases the permit, and records that the host's storage has failed.
    fn storage_failed(&self) {
        let write = lock(&self.write).take();
        match write {
            Some(AdmittedWrite::Client(permit)) => permit.storage_failed(),
            Some(AdmittedWrite::Copy(permit)) => permit.storage_failed(),
            None => {}
        }
    }

    /// Releases the permit without a verdict.
    fn release(&self) {
        let write = lock(&self.write).take();
        drop(write);
    }
}
