//! Identifies the thread or greenlet that calls into the extension.
//!
//! An *owner ID* names the thread, greenlet or asyncio task that has acquired a lock. Unlike a
//! thread's or a greenlet's ident, an owner ID is never reused.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use pyo3::prelude::*;

use crate::globals::globals;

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
    let greenlet = globals().modules.bind(py).as_any().get_item(&globals().names.greenlet)?;
    let greenlet = greenlet.call_method0("getcurrent")?;
    let name = "tenure_owner";
    if !greenlet.hasattr(name)? {
        greenlet.setattr(name, next_owner())?;
    }
    greenlet.getattr(name)?.extract()
}

/// Returns whether gevent or eventlet is active. A native wait then blocks all greenlets.
#[pyfunction]
pub fn greenlets(py: Python<'_>) -> PyResult<bool> {
    let modules = globals().modules.bind(py);
    if !modules.contains(&globals().names.greenlet)? {
        return Ok(false);
    }
    for (module, is_patched) in
        [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")]
    {
        if let Some(module) = modules.get_item(module)?.filter(|module| !module.is_none())
            && module.call_method1(is_patched, ("time",))?.is_truthy()?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether this is the main thread, which runs Python's signal handlers. This executes
/// Python code, so an error may be an exception that a signal handler raised.
///
/// It compares kernel thread IDs, because gevent gives each greenlet its own ident. After a fork,
/// `main_thread().native_id` is still the parent's, so the thread ID is also compared with the
/// PID. On Linux, the main thread's ID equals the PID.
#[pyfunction]
pub fn gets_signals(py: Python<'_>) -> PyResult<bool> {
    let threading = globals().threading.bind(py);
    let id = threading.call_method0("get_native_id")?;
    Ok(id.eq(std::process::id())?
        || id.eq(threading.call_method0("main_thread")?.getattr("native_id")?)?)
}
