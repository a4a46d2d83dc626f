//! Transfers ownership of locks between the core and Python objects.
//!
//! A signal handler can raise an exception between any two Python bytecodes, but not inside a
//! native call. Each transfer to or from a `Grant` is therefore a single native call, so that an
//! interrupt cannot leak a lock.

use std::sync::{Mutex, PoisonError};

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use tenure::base::{Key, Token};
use tenure::node::Session;

use crate::errors::is_error;
use crate::fork_safe::ForkSafe;
use crate::globals::globals;

/// Granted locks that no caller has received yet. Dropping this value releases them.
pub struct UnclaimedGrants {
    pub session: Session,
    pub keys: Vec<Key>,
    pub first: Token,
}

impl UnclaimedGrants {
    /// Transfers ownership of the locks to the caller and returns the first token.
    pub fn take(mut self) -> Token {
        self.keys.clear();
        self.first
    }
}

impl Drop for UnclaimedGrants {
    fn drop(&mut self) {
        for (i, key) in self.keys.iter().enumerate() {
            self.session.release_later(key.as_bytes(), Token(self.first.0 + i as u64));
        }
    }
}

/// Assigns consecutive tokens, starting at `first`, to `Grant` objects. Those objects own the locks
/// from then on.
pub fn assign_tokens(grants: &Bound<'_, PyAny>, first: u64) -> PyResult<()> {
    for (grant, token) in grants.try_iter()?.zip(first..) {
        grant?.setattr("_token", token)?;
    }
    Ok(())
}

/// The locks granted to an asynchronous request. Dropping this object releases the locks, unless
/// they have been assigned to `Grant` objects.
#[pyclass(frozen, module = "tenure._core")]
pub struct Claim(ForkSafe<Mutex<Option<UnclaimedGrants>>>);

impl Claim {
    pub fn new(grants: UnclaimedGrants) -> Claim {
        Claim(ForkSafe::new(Mutex::new(Some(grants))))
    }

    fn take(&self) -> Option<UnclaimedGrants> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[pymethods]
impl Claim {
    /// Assigns the locks to `grants`. Does nothing if the locks were already assigned or released.
    fn assign(&self, grants: &Bound<'_, PyAny>) -> PyResult<()> {
        self.0.get(grants.py())?;
        let Some(unclaimed) = self.take() else { return Ok(()) };
        assign_tokens(grants, unclaimed.first.0)?;
        unclaimed.take();
        Ok(())
    }

    /// Releases the locks unless they were assigned.
    fn release(&self, py: Python<'_>) -> PyResult<()> {
        self.0.get(py)?;
        drop(self.take());
        Ok(())
    }
}

/// Decorates a method that releases its object's locks, such as `__exit__`. The locks are released
/// even if a signal handler raises before the method's first statement.
#[pyfunction]
pub fn releasing<'py>(method: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let decorated = ReleasingMethod { method: method.clone().unbind(), delegates: false };
    globals().functools.bind(method.py()).call_method1("update_wrapper", (decorated, method))
}

/// Builds the `__exit__` method of an object that wraps a lock object. `get_lock(self)` must be a
/// native function, so that no signal handler runs before the lock's own `__exit__`.
#[pyfunction]
pub fn exit_method<'py>(get_lock: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let method = ReleasingMethod { method: get_lock.clone().unbind(), delegates: true };
    method.into_bound_py_any(get_lock.py())
}

/// A method created by [`releasing`] or [`exit_method`].
#[pyclass(frozen, dict, weakref, module = "tenure._core")]
pub struct ReleasingMethod {
    method: Py<PyAny>,
    delegates: bool,
}

#[pymethods]
impl ReleasingMethod {
    fn __get__<'py>(
        slf: &Bound<'py, Self>,
        holder: &Bound<'py, PyAny>,
        _class: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        if holder.is_none() {
            return Ok(slf.clone().into_any());
        }
        globals().method_type.bind(slf.py()).call1((slf, holder))
    }

    #[pyo3(signature = (*arguments, **named))]
    fn __call__<'py>(
        &self,
        arguments: &Bound<'py, PyTuple>,
        named: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = arguments.py();
        let (method, holder) = (self.method.bind(py), arguments.get_item(0)?);
        if self.delegates {
            let exc_info = arguments.get_slice(1, arguments.len());
            return method.call1((holder,))?.call_method1("__exit__", exc_info);
        }
        method.call(arguments, named).inspect_err(|error| {
            // An error without a traceback means that the method never started because its
            // arguments were invalid. The locks are then kept.
            if error.traceback(py).is_some() {
                release_if_interrupted(&holder, error);
            }
        })
    }
}

/// Number of times that an interrupted call is retried. One retry is not enough, because another
/// signal may interrupt it.
pub const INTERRUPT_RETRIES: usize = 8;

/// Releases the locks of `holder` in the background if `error` comes from a signal handler. A
/// `tenure.Error` is the method's own result, and needs no cleanup.
pub fn release_if_interrupted(holder: &Bound<'_, PyAny>, error: &PyErr) {
    if !is_error(holder.py(), error, "Error") {
        // The caller must see `error`, so an error from `release` is ignored.
        (0..INTERRUPT_RETRIES).find_map(|_| release(holder).ok());
    }
}

/// Releases the locks of a grant, a tuple of grants, a leadership or a session.
fn release(holder: &Bound<'_, PyAny>) -> PyResult<()> {
    if let Ok(grants) = holder.cast::<PyTuple>() {
        return grants.iter().try_for_each(|grant| release(&grant));
    }
    let grant = holder.getattr_opt("grant")?;
    grant.as_ref().unwrap_or(holder).call_method0("_release_later").map(drop)
}
