//! Identifies the thread or greenlet that calls into the extension.
//!
//! An *owner ID* names the thread, greenlet or asyncio task that has acquired a lock. Unlike a
//! thread's or a greenlet's ident, an owner ID is never reused.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::errors::imported;

/// Returns a new owner ID, which is never 0.
#[pyfunction]
pub fn next_owner() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Relaxed)
}

/// Returns the owner ID of the calling thread or greenlet.
#[pyfunction]
pub fn current_owner(py: Python<'_>) -> PyResult<u64> {
    thread_local! {
        static THREAD: u64 = next_owner();
    }
    if !greenlets(py)? {
        return Ok(THREAD.with(|id| *id));
    }
    let greenlet = py.import("greenlet")?.call_method0("getcurrent")?;
    let name = intern!(py, "tenure_owner");
    if !greenlet.hasattr(name)? {
        greenlet.setattr(name, next_owner())?;
    }
    greenlet.getattr(name)?.extract()
}

/// Returns whether gevent or eventlet is active. A native wait then blocks all greenlets.
#[pyfunction]
pub fn greenlets(py: Python<'_>) -> PyResult<bool> {
    static MODULES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let modules = imported(py, &MODULES, "sys", "modules")?.cast::<PyDict>()?;
    if !modules.contains(intern!(py, "greenlet"))? {
        return Ok(false);
    }
    for (module, is_patched) in [
        (intern!(py, "gevent.monkey"), intern!(py, "is_module_patched")),
        (intern!(py, "eventlet.patcher"), intern!(py, "is_monkey_patched")),
    ] {
        if let Some(module) = modules.get_item(module)?.filter(|module| !module.is_none())
            && module.call_method1(is_patched, ("time",))?.is_truthy()?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
