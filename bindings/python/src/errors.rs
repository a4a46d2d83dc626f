//! Converts errors and panics of the core to the exceptions in `tenure.errors`.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use tenure::base::interrupt::{InterruptPoll, interruptible};
use tenure::base::{Error, Result, Status};

/// Returns an attribute of a module, which it imports unless `cached` has the attribute.
///
/// `get_or_try_init` would take the GIL while it holds the cell. A daemon thread often gets its
/// first error at exit, and would be parked there. The next error would then hang the main thread.
pub fn imported<'a, 'py>(
    py: Python<'py>,
    cached: &'a PyOnceLock<Py<PyAny>>,
    module: &str,
    name: &str,
) -> PyResult<&'a Bound<'py, PyAny>> {
    loop {
        if let Some(value) = cached.get(py) {
            return Ok(value.bind(py));
        }
        // Fails only if another thread has stored the same value.
        let _ = cached.set(py, py.import(module)?.getattr(name)?.unbind());
    }
}

/// Builds the Python exception for an error of the core.
pub fn raise(py: Python<'_>, error: &Error) -> PyErr {
    raise_with_reason(py, error, "")
}

/// Like [`raise`], but also sets the exception's `reason` attribute.
pub fn raise_with_reason(py: Python<'_>, error: &Error, reason: &str) -> PyErr {
    static FROM_STATUS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let built = imported(py, &FROM_STATUS, "tenure.errors", "from_status").and_then(|f| {
        f.call1((
            error.status() as i32,
            error.message(),
            error.os_errno(),
            error.token(),
            reason,
            Duration::from_millis(error.retry_after_ms()).as_secs_f64(),
        ))
    });
    match built {
        Ok(exception) => PyErr::from_value(exception),
        Err(error) => error,
    }
}

/// Builds an `InvalidArgumentError` that names the argument and the reason.
pub fn invalid(py: Python<'_>, argument: &str, reason: impl std::fmt::Display) -> PyErr {
    raise(py, &Error::invalid(argument, reason))
}

thread_local! {
    /// The exception that a signal handler raised during the current call, if any.
    static SIGNAL_ERROR: RefCell<Option<PyErr>> = const { RefCell::new(None) };
}

/// Runs pending signal handlers, and aborts the current call if a handler raises (as on Ctrl-C).
/// Python runs signal handlers only on the main thread.
fn run_signal_handlers() -> InterruptPoll {
    Python::try_attach(|py| match py.check_signals().and_then(|()| gets_signals(py)) {
        Ok(true) => InterruptPoll::Continue,
        Ok(false) => InterruptPoll::Uninterruptible,
        Err(signal_error) => {
            SIGNAL_ERROR.set(Some(signal_error));
            InterruptPoll::Stop
        }
    })
    .unwrap_or(InterruptPoll::Continue)
}

/// Returns whether Python runs signal handlers on this thread. This executes Python code, so an
/// error may be an exception that a signal handler raised.
pub fn gets_signals(py: Python<'_>) -> PyResult<bool> {
    py.import("tenure._runtime.threads")?.call_method0("gets_signals")?.extract()
}

/// Runs a call into the core, which Ctrl-C can interrupt. On a panic, raises `PanicError` and calls
/// `poison`, which should mark the affected node as failed.
pub fn guard<T>(
    py: Python<'_>,
    poison: impl FnOnce(&str),
    call: impl FnOnce() -> Result<T>,
) -> PyResult<T> {
    let result = catch_unwind(AssertUnwindSafe(|| interruptible(run_signal_handlers, call)));
    let signal_error = SIGNAL_ERROR.take();
    match result {
        Ok(result) => signal_error.map_or_else(|| result.map_err(|error| raise(py, &error)), Err),
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no panic message");
            poison(text);
            Err(raise(py, &Error::new(Status::Panic, format!("the library panicked: {text}"))))
        }
    }
}

/// Builds the error for a failed host callback. An invalid `code` becomes `ServiceFailed`.
pub fn host_error(code: i32, message: String) -> Error {
    let status = Status::from_code(code).filter(|s| *s != Status::Ok);
    Error::new(status.unwrap_or(Status::ServiceFailed), message)
}
