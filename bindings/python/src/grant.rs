//! The life of a grant: its acquisition, loss and release. Only this module changes its state.
//!
//! An acquisition or release that succeeds runs no Python code, so it is fast, and no signal
//! handler can interrupt it. Python code runs only for what the core cannot do: to wait among
//! greenlets, to wake those who wait for a loss, and to warn of a grant that was dropped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PyWeakrefReference};
use pyo3::{PyTraverseError, PyVisit};
use tenure::base::sync::lock;
use tenure::base::{Status, Token};
use tenure::node::{AcquireId, LockOptions};

use crate::args;
use crate::caller::{current_owner, greenlets};
use crate::errors::is_error;
use crate::globals::globals;
use crate::grant_table::{GrantRef, RowId};
use crate::session::Session;

/// A grant. It is created before its lock is requested, and has the token 0 until then.
#[pyclass(frozen, subclass, weakref, module = "tenure._core")]
pub struct GrantState {
    /// The node or session.
    #[pyo3(get, name = "_owner")]
    owner: Py<PyAny>,
    session: Py<Session>,
    #[pyo3(get, name = "_key")]
    key: Py<PyAny>,
    #[pyo3(get, name = "_ttl")]
    ttl: Py<PyAny>,
    #[pyo3(get, name = "_options")]
    options: Py<PyDict>,
    /// The thread or task that owns a re-entrant grant, otherwise 0.
    #[pyo3(get, name = "_owner_id")]
    pub owner_id: u64,
    /// The thread or task that acquired the grant, or that last entered its `with` block.
    user: AtomicU64,
    token: AtomicU64,
    /// ID of the request that waits for the lock, or 0 if none has been submitted.
    request: AtomicU64,
    is_cancelled: AtomicBool,
    is_in_block: AtomicBool,
    is_released: AtomicBool,
    row: Mutex<Option<RowId>>,
    /// Why the grant was lost. The core remembers only its latest losses.
    loss: OnceLock<String>,
    /// The `Lost` object, once somebody has asked for it.
    lost: OnceLock<Py<PyAny>>,
}

impl GrantState {
    fn token(&self) -> Token {
        Token(self.token.load(SeqCst))
    }

    fn name<'a>(&'a self, py: Python<'a>) -> PyResult<&'a [u8]> {
        args::bytes("key", self.key.bind(py))
    }

    fn lock_options(&self, py: Python<'_>) -> PyResult<LockOptions> {
        args::lock_options(self.ttl.bind(py), self.options.bind(py), self.owner_id)
    }

    fn pin(&self, py: Python<'_>, grant: GrantRef) -> PyResult<()> {
        let session = self.session.get();
        let end = RowId::end_of(session.number, self.name(py)?);
        let id = session.grants.insert(end, self.token().0, grant, self.owner.clone_ref(py));
        *lock(&self.row) = Some(id);
        Ok(())
    }

    /// Returns why the grant was lost, if that is known. Never blocks.
    fn loss(&self) -> Option<&str> {
        self.loss
            .get()
            .map(String::as_str)
            .or_else(|| self.session.get().loss_reason(self.token().0))
    }

    /// Passes the grant's state to its `Lost` object.
    fn notify(&self, py: Python<'_>) -> PyResult<()> {
        let Some(lost) = self.lost.get() else { return Ok(()) };
        lost.call_method1(py, "_update", (self.loss.get(), self.is_released())).map(drop)
    }

    /// Adds the key and the recorded loss to an exception.
    fn describe(&self, error: Bound<'_, PyAny>) -> PyResult<PyErr> {
        let class = globals().errors.bind(error.py()).getattr("LossReason")?;
        error.setattr("reason", self.loss.get().map(|loss| class.call1((loss,))).transpose()?)?;
        error.setattr("key", &self.key)?;
        Ok(PyErr::from_value(error))
    }

    /// Acquires the lock. Calls `before_waiting` unless an in-memory node grants the lock at once.
    /// After an error, the grant is released.
    pub fn acquire(
        slf: &Bound<'_, Self>,
        timeout: &Bound<'_, PyAny>,
        before_waiting: impl FnOnce(),
    ) -> PyResult<()> {
        let (py, this) = (slf.py(), slf.get());
        let acquire = || {
            let limit = args::timeout(timeout)?;
            if !this.session.get().may_block && Self::_try_acquire(slf)? {
                return Ok(());
            }
            before_waiting();
            if greenlets(py)? {
                return slf.call_method1("_wait_cooperatively", (timeout,)).map(drop);
            }
            Self::wait(slf, limit)
        };
        acquire().map_err(|error| {
            let explained = this._release_later(py).and_then(|()| this.explain(py, error));
            explained.unwrap_or_else(|interrupt| interrupt)
        })
    }

    /// Returns the exception that the caller of a failed acquisition gets.
    fn explain(&self, py: Python<'_>, error: PyErr) -> PyResult<PyErr> {
        if is_error(py, &error, "OperationTimeout") {
            let class = globals().errors.bind(py).getattr("LockTimeout")?;
            return class.call_method1("_from", (error, &self.key)).map(PyErr::from_value);
        }
        if !self.is_cancelled() || !is_error(py, &error, "CancelledError") {
            return Ok(error);
        }
        lock_error("CancelledError", "acquire", self.key.bind(py), "the request was cancelled")
    }

    fn wait(slf: &Bound<'_, Self>, timeout: Option<Duration>) -> PyResult<()> {
        let (py, this) = (slf.py(), slf.get());
        let (keys, options) = (vec![args::key(this.key.bind(py))?], this.lock_options(py)?);
        let submitted = |request: AcquireId| this._submitted(request.0);
        Self::set_token(slf, this.session.get().wait(py, keys, &options, timeout, submitted)?)
    }

    fn release(&self, py: Python<'_>) -> PyResult<()> {
        let (name, was_lost) = (self.name(py)?, self._begin_release(py)?);
        let mut is_released = false;
        let result = self.session.get().call(py, |s| {
            let result = s.release(name, self.token());
            // After `Unavailable`, the release is retried in the background.
            is_released = !matches!(&result, Err(e) if e.status() != Status::Unavailable);
            result
        });
        match result {
            Err(interrupt) if !is_error(py, &interrupt, "Error") => {
                self.is_released.store(is_released, SeqCst);
                Err(interrupt)
            }
            result => self.finish_release(py, was_lost, result),
        }
    }

    /// Records the result of a release. A grant that `was_lost` before is an error even if the
    /// release succeeded or got no response, because the lock did not protect the work to the end.
    fn finish_release(&self, py: Python<'_>, was_lost: bool, result: PyResult<()>) -> PyResult<()> {
        let is = |class| result.as_ref().is_err_and(|error| is_error(py, error, class));
        let is_done = result.is_ok() || is("UnavailableError");
        let is_lost = (was_lost && !is("ForkedError")) || is("ClosedError") || is("LeaseError");
        if is_lost {
            self._lose(py, if is("ClosedError") { "closed" } else { "expired" })?;
        }
        if is_lost || is_done {
            self._mark_released(py)?;
        } else {
            self.is_released.store(false, SeqCst);
        }
        if is_lost && (is_done || is("LeaseError")) {
            return self._check(py, "release", "NotHolderError");
        }
        result.or_else(|error| Err(self.describe(error.into_value(py).into_bound(py).into_any())?))
    }
}

fn lock_error(class: &str, verb: &str, key: &Bound<'_, PyAny>, cause: &str) -> PyResult<PyErr> {
    let (py, message) = (key.py(), format!("cannot {verb} lock {}: {cause}", key.repr()?));
    let class = globals().errors.bind(py).getattr(class)?;
    class.call((message,), Some(&[("key", key)].into_py_dict(py)?)).map(PyErr::from_value)
}

/// Returns the exception for a release by a caller that has no grant.
#[pyfunction]
pub fn not_held(key: &Bound<'_, PyAny>) -> PyResult<PyErr> {
    lock_error("NotHolderError", "release", key, "the caller does not hold it")
}

#[pymethods]
impl GrantState {
    /// `user` defaults to the calling thread or greenlet.
    #[new]
    #[pyo3(signature = (owner, key, ttl, options, user = None, /))]
    fn new(
        owner: Bound<'_, PyAny>,
        key: Py<PyAny>,
        ttl: Py<PyAny>,
        options: Bound<'_, PyDict>,
        user: Option<u64>,
    ) -> PyResult<GrantState> {
        let py = owner.py();
        let user = user.map_or_else(|| current_owner(py), Ok)?;
        let reentrant =
            if options.is_empty() { None } else { options.get_item(&globals().names.reentrant)? };
        let is_reentrant = reentrant.map_or(Ok(false), |value| value.is_truthy())?;
        Ok(GrantState {
            session: owner.getattr(&globals().names.core)?.cast_into::<Session>()?.unbind(),
            owner: owner.unbind(),
            key,
            ttl,
            options: options.unbind(),
            owner_id: if is_reentrant { user } else { 0 },
            user: user.into(),
            token: AtomicU64::new(0),
            request: AtomicU64::new(0),
            is_cancelled: false.into(),
            is_in_block: false.into(),
            is_released: false.into(),
            row: Mutex::new(None),
            loss: OnceLock::new(),
            lost: OnceLock::new(),
        })
    }

    #[getter(_token)]
    fn get_token(&self) -> u64 {
        self.token().0
    }

    /// Makes this object responsible for the lock.
    #[setter(_token)]
    fn set_token(slf: &Bound<'_, Self>, token: u64) -> PyResult<()> {
        slf.get().token.store(token, SeqCst);
        slf.get().pin(slf.py(), GrantRef::Weak(PyWeakrefReference::new(slf.as_any())?.unbind()))
    }

    #[getter(_user)]
    pub fn user(&self) -> u64 {
        self.user.load(SeqCst)
    }

    #[getter(_in_block)]
    fn is_in_block(&self) -> bool {
        self.is_in_block.load(SeqCst)
    }

    #[getter(_released)]
    fn is_released(&self) -> bool {
        self.is_released.load(SeqCst)
    }

    #[getter(_is_lost)]
    fn is_lost(&self) -> bool {
        self.loss().is_some()
    }

    #[getter(_cancelled)]
    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(SeqCst)
    }

    /// Whether the grant is in its node's table.
    #[getter(_pinned)]
    fn is_pinned(&self) -> bool {
        lock(&self.row).is_some()
    }

    #[getter(_lost)]
    fn lost(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        self.lost.get().map(|lost| lost.clone_ref(py))
    }

    /// Stores the grant's `Lost` object unless it has one.
    fn _attach(&self, py: Python<'_>, lost: Py<PyAny>) -> PyResult<()> {
        let _ = self.lost.set(lost);
        self.notify(py)
    }

    /// Records a loss, with `reason` unless another is known.
    fn _lose(&self, py: Python<'_>, reason: &str) -> PyResult<()> {
        let _ = self.loss.set(self.loss().unwrap_or(reason).to_owned());
        self.notify(py)
    }

    /// Raises an exception of the class `kind` if the grant has been released. Nested re-entrant
    /// grants share a token, which the core accepts while the outer one is held.
    fn _check(&self, py: Python<'_>, verb: &str, kind: &str) -> PyResult<()> {
        if self.is_released() { Err(self._not_held(py, verb, kind)?) } else { Ok(()) }
    }

    /// Returns the exception for a use of a grant that has ended.
    fn _not_held(&self, py: Python<'_>, verb: &str, kind: &str) -> PyResult<PyErr> {
        let cause = self.loss.get().map(|loss| format!("it was lost ({loss})"));
        let cause = cause.as_deref().unwrap_or("it was already released");
        let error = lock_error(kind, verb, self.key.bind(py), cause)?.into_value(py);
        error.setattr(py, "token", self.token().0)?;
        self.describe(error.into_bound(py).into_any())
    }

    /// Starts a `with` block of `user`, which defaults to the calling thread or greenlet.
    #[pyo3(signature = (user = None, /))]
    pub fn _enter_block(&self, py: Python<'_>, user: Option<u64>) -> PyResult<()> {
        self._check(py, "use", "NotHolderError")?;
        self.user.store(user.map_or_else(|| current_owner(py), Ok)?, SeqCst);
        self.is_in_block.store(true, SeqCst);
        Ok(())
    }

    /// Acquires the lock if it is available. Returns whether it was.
    fn _try_acquire(slf: &Bound<'_, Self>) -> PyResult<bool> {
        let (py, this) = (slf.py(), slf.get());
        let token = this.session.get().try_acquire(py, this.name(py)?, &this.lock_options(py)?)?;
        token.map_or(Ok(false), |token| Self::set_token(slf, token.0).map(|()| true))
    }

    /// Waits up to `timeout` for the lock.
    fn _acquire(slf: &Bound<'_, Self>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        Self::acquire(slf, timeout, || ())
    }

    /// Like the end of a failed `_acquire`, for a wait in asyncio.
    fn _acquire_error(&self, error: Bound<'_, PyAny>) -> PyResult<PyErr> {
        self.explain(error.py(), PyErr::from_value(error))
    }

    /// Records the request that waits for the lock.
    fn _submitted(&self, request: u64) {
        // `_cancel` writes and reads these two fields in the opposite order. In a race, at least
        // one side therefore sees the other's write and cancels the request.
        self.request.store(request, SeqCst);
        if self.is_cancelled() {
            self._cancel();
        }
    }

    /// Cancels the acquisition.
    pub fn _cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
        let request = self.request.load(SeqCst);
        if request != 0 {
            self.session.get().cancel(request);
        }
    }

    /// Releases the lock, and waits until the release is acknowledged.
    pub fn _release(&self, py: Python<'_>) -> PyResult<()> {
        self.release(py).inspect_err(|error| {
            if !is_error(py, error, "Error") {
                // The caller must see the signal handler's exception, not a later one.
                drop(self._release_later(py));
            }
        })
    }

    /// Reserves the release for the caller, and returns whether the grant was lost before. Nested
    /// re-entrant grants share a token, so a second release would undo the outer acquisition.
    fn _begin_release(&self, py: Python<'_>) -> PyResult<bool> {
        let is_intact =
            self.loss.get().is_none() && self.session.get().is_held(self.name(py)?, self.token());
        let was_lost = !is_intact && self.is_lost();
        if self.is_released.swap(true, SeqCst) {
            return Err(self._not_held(py, "release", "NotHolderError")?);
        }
        Ok(was_lost)
    }

    /// Completes `_begin_release` with the result of the request.
    fn _finish_release(
        &self,
        py: Python<'_>,
        was_lost: bool,
        error: Option<Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        self.finish_release(py, was_lost, error.map(PyErr::from_value).map_or(Ok(()), Err))
    }

    /// Releases the lock at the end of a `with` block. If the block raised `error`, a failure of
    /// the release is suppressed.
    pub fn _exit_block(&self, error: &Bound<'_, PyAny>) -> PyResult<()> {
        let py = error.py();
        if self.is_released() {
            return Ok(());
        }
        match self._release(py) {
            Err(failure) if is_error(py, &failure, "Error") => {
                self._mark_released(py)?;
                if error.is_none() { Err(failure) } else { Ok(()) }
            }
            result => result,
        }
    }

    /// Releases the lock, if it was granted, without waiting for the result.
    pub fn _release_later(&self, py: Python<'_>) -> PyResult<()> {
        if !self.is_released.swap(true, SeqCst) && self.token().0 != 0 {
            self.session.get().release_in_background(self.name(py)?, self.token());
        }
        self._mark_released(py)
    }

    /// Ends the grant without a request to the core.
    fn _mark_released(&self, py: Python<'_>) -> PyResult<()> {
        self.is_released.store(true, SeqCst);
        self._unpin();
        self.notify(py)
    }

    /// Removes the grant from its node's table.
    fn _unpin(&self) {
        let row = lock(&self.row).take();
        if let Some(id) = row {
            self.session.get().grants.remove(id);
        }
    }

    /// Resurrects a grant that is being finalized, so that `release(key)` still finds it.
    fn _keep(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.get().pin(slf.py(), GrantRef::Kept(slf.clone().into_any().unbind()))
    }

    /// The finalizer.
    fn _finalize(slf: &Bound<'_, Self>) -> PyResult<()> {
        let this = slf.get();
        this._unpin();
        if this.is_released() || this.token().0 == 0 {
            return Ok(());
        }
        slf.call_method0("_dropped").map(drop)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.owner)?;
        visit.call(&self.key)?;
        visit.call(&self.ttl)?;
        visit.call(&self.options)?;
        visit.call(self.lost.get())
    }
}

/// Returns the latest unreleased grant of `key` that the thread or task `user` owns or uses.
/// Without a `user`, returns the latest that is not re-entrant.
#[pyfunction]
pub fn latest_grant<'py>(
    session: &Session,
    key: &Bound<'py, PyAny>,
    user: Option<u64>,
) -> PyResult<Option<Bound<'py, GrantState>>> {
    let (py, name) = (key.py(), args::bytes("key", key)?);
    let mut position = RowId::end_of(session.number, name);
    while let Some((id, grant)) = session.grants.before(py, position) {
        let grant = grant.cast_into::<GrantState>()?;
        let state = grant.get();
        let is_wanted = match state.owner_id {
            0 => user.is_none_or(|user| user == state.user()),
            owner => user == Some(owner),
        };
        if is_wanted && !state.is_released() && state.name(py)? == name {
            return Ok(Some(grant));
        }
        position = id;
    }
    Ok(None)
}
