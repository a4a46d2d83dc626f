//! Permits for writes to a replica group.

use std::sync::Mutex;
use std::time::Duration;

use pyo3::prelude::*;
use tenure::base::sync::lock;
use tenure::gate::{self, GroupGate, WriteCallback};
use tenure::replication::CopyPermit;

use crate::gate::already_finished;

/// A write that has been admitted and has not ended.
pub enum AdmittedWrite {
    Client(gate::GroupPermit),
    Copy(CopyPermit),
}

impl AdmittedWrite {
    pub fn epoch(&self) -> u64 {
        match self {
            AdmittedWrite::Client(permit) => permit.epoch(),
            AdmittedWrite::Copy(permit) => permit.epoch(),
        }
    }

    pub fn finish_at(self, offset: u64, timeout: Duration, done: WriteCallback) {
        match self {
            AdmittedWrite::Client(permit) => permit.finish_at_async(offset, timeout, done),
            AdmittedWrite::Copy(permit) => permit.finish_at_async(offset, timeout, done),
        }
    }
}

/// Permission for one write to a replica group. Only `Shards.finish_at` gives it a verdict.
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

    pub fn take(&self, py: Python<'_>) -> PyResult<AdmittedWrite> {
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
