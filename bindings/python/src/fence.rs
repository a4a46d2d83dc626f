//! Epoch fences: a resource rejects writes whose epoch is below the highest epoch that the resource
//! has admitted.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tenure::base::{Error, Result, Status};
use tenure::fence;

use crate::args;
use crate::errors::{guard, raise};
use crate::fork_safe::ForkSafe;

/// Admits a write with `epoch`. Returns the fence record to store with the write, and whether that
/// record differs from `stored`.
#[pyfunction]
pub fn admit_epoch<'py>(
    py: Python<'py>,
    stored: &[u8],
    epoch: u64,
) -> PyResult<(Bound<'py, PyBytes>, bool)> {
    let admission = fence::admit(stored, epoch).map_err(|e| raise(py, &e))?;
    Ok((PyBytes::new(py, &admission.record), admission.raised))
}

/// Returns the epoch in a stored record.
#[pyfunction]
pub fn read_epoch(py: Python<'_>, stored: &[u8]) -> PyResult<u64> {
    fence::read(stored).map_err(|e| raise(py, &e))
}

/// A file-backed epoch fence.
#[pyclass(frozen, module = "tenure._core")]
pub struct EpochFence {
    inner: Mutex<Option<ForkSafe<fence::EpochFence>>>,
}

impl EpochFence {
    /// Returns a handle to the open fence. The error is a Rust error rather than a Python
    /// exception, because creating an exception runs Python code, which may release the GIL.
    /// Releasing the GIL while the mutex is held could deadlock with another thread that uses the
    /// fence.
    fn handle(&self) -> Result<fence::EpochFence> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let closed = || Error::new(Status::Closed, "the epoch fence is closed");
        inner.as_ref().ok_or_else(closed)?.check().cloned()
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&fence::EpochFence) -> Result<T> + Send,
    ) -> PyResult<T> {
        let fence = self.handle().map_err(|e| raise(py, &e))?;
        guard(py, |_| (), || py.detach(|| f(&fence)))
    }
}

#[pymethods]
impl EpochFence {
    #[new]
    fn new(py: Python<'_>, path: PathBuf) -> PyResult<EpochFence> {
        let fence = guard(py, |_| (), || py.detach(|| fence::EpochFence::open(&path)))?;
        Ok(EpochFence { inner: Mutex::new(Some(ForkSafe::new(fence))) })
    }

    /// Creates the fence's file.
    #[staticmethod]
    fn create(py: Python<'_>, path: PathBuf) -> PyResult<()> {
        guard(py, |_| (), || py.detach(|| fence::EpochFence::create(&path)))
    }

    /// Returns the highest epoch admitted for `resource`.
    fn highest(&self, py: Python<'_>, resource: &str) -> PyResult<u64> {
        self.call(py, |f| f.highest(resource))
    }

    /// Admits a write to `resource`.
    fn enter(
        &self,
        py: Python<'_>,
        epoch: u64,
        resource: &str,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<EpochPass> {
        let timeout = args::duration("timeout", timeout)?;
        let pass = self.call(py, |f| f.enter(resource, epoch, timeout))?;
        Ok(EpochPass { epoch, inner: Mutex::new(Some(pass)) })
    }

    /// Closes the fence. The file stays locked until the last `EpochPass` is released.
    fn close(&self, py: Python<'_>) {
        let fence = self.inner.lock().unwrap_or_else(PoisonError::into_inner).take();
        py.detach(|| drop(fence));
    }
}

/// A write in progress at a fenced resource. Leaving a `with` block calls `leave()`.
#[pyclass(frozen, module = "tenure.fence")]
pub struct EpochPass {
    epoch: u64,
    inner: Mutex<Option<fence::FenceGuard>>,
}

#[pymethods]
impl EpochPass {
    /// The write's epoch.
    #[getter]
    fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Releases the pass, whether or not the write succeeded.
    fn leave(&self) {
        drop(self.inner.lock().unwrap_or_else(PoisonError::into_inner).take());
    }

    fn __enter__(this: PyRef<'_, Self>) -> PyRef<'_, Self> {
        this
    }

    fn __exit__(
        &self,
        _kind: &Bound<'_, PyAny>,
        _error: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) {
        self.leave();
    }
}
