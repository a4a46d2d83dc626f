//! Converts errors and panics of the core to the exceptions in `tenure.errors`.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use pyo3::prelude::*;
use tenure::base::interrupt::{InterruptPoll, interruptible};
use tenure::base::{Error, Result, Status};

use crate::caller::gets_signals;
use crate::globals::globals;

/// Builds the Python exception for an error of the core.
pub fn raise(py: Python<'_>, error: &Error) -> PyErr {
    raise_with_reason(py, error, "")
}

/// Like [`raise`], but also sets the exception's `reason` attribute.
pub fn raise_with_reason(py: Python<'_>, error: &Error, reason: &str) -> PyErr {
    let built = globals().errors.bind(py).getattr("from_status").and_then(|f| {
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

/// Returns whether `error` is an instance of this class of `tenure.errors`.
pub fn is_error(py: Python<'_>, error: &PyErr, class: &str) -> bool {
    globals().errors.bind(py).getattr(class).is_ok_and(|class| error.is_instance(py, &class))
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
