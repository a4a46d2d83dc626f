//! The state of a grant, and its acquisition and release.
//!
//! An acquisition or release that succeeds runs no Python code, so it is fast, and no signal
//! handler can interrupt it. Anything else, such as explaining a loss, is left to the methods of
//! the Python subclass, `tenure._locks.grant.BaseGrant`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyWeakrefReference};
use pyo3::{PyTraverseError, PyVisit};
use tenure::base::sync::lock;
use tenure::base::{Status, Token};
use tenure::node::{AcquireId, LockOptions};

use crate::args;
use crate::caller::{current_owner, greenlets};
use crate::claim::{is_tenure_error, release_if_interrupted};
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
        let id = self.session.get().grants.insert(self.name(py)?, grant, self.owner.clone_ref(py));
        *lock(&self.row) = Some(id);
        Ok(())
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
            this._release_unwatched(py);
            if !is_tenure_error(py, &error) {
                return error;
            }
            let explained = slf.call_method1("_acquire_error", (error.into_value(py),));
            explained.map_or_else(|interrupt| interrupt, PyErr::from_value)
        })
    }

    fn wait(slf: &Bound<'_, Self>, timeout: Option<Duration>) -> PyResult<()> {
        let (py, this) = (slf.py(), slf.get());
        let (keys, options) = (vec![args::key(this.key.bind(py))?], this.lock_options(py)?);
        let submitted = |request: AcquireId| this._submitted(request.0);
        Self::set_token(slf, this.session.get().wait(py, keys, &options, timeout, submitted)?)
    }

    fn release(slf: &Bound<'_, Self>) -> PyResult<()> {
        let (py, this) = (slf.py(), slf.get());
        let (session, name, token) = (this.session.get(), this.name(py)?, this.token());
        let is_intact = this.lost.get().is_none() && session.is_held(name, token);
        let loss = if is_intact { None } else { Some(slf.call_method0("_loss_reason")?) };
        // Set the flag before other threads can run. Nested re-entrant grants share a token, so a
        // concurrent second release would undo the outer acquisition.
        if this.is_released.swap(true, SeqCst) {
            return Err(PyErr::from_value(slf.call_method1("_already_released", ("release",))?));
        }
        let mut is_released = false;
        let result = session.call(py, |s| {
            let result = s.release(name, token);
            // After `Unavailable`, the release is retried in the background.
            is_released = !matches!(&result, Err(e) if e.status() != Status::Unavailable);
            result
        });
        if !is_released {
            this.is_released.store(false, SeqCst);
        }
        let error = match result {
            Ok(()) if is_intact && this.lost.get().is_none() => {
                this._unpin();
                return Ok(());
            }
            Ok(()) => None,
            Err(error) if is_tenure_error(py, &error) => Some(error.into_value(py)),
            Err(interrupt) => return Err(interrupt),
        };
        slf.call_method1("_finish_release", (loss, error)).map(drop)
    }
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

    #[setter(_user)]
    fn set_user(&self, user: u64) {
        self.user.store(user, SeqCst);
    }

    #[getter(_in_block)]
    fn is_in_block(&self) -> bool {
        self.is_in_block.load(SeqCst)
    }

    #[setter(_in_block)]
    pub fn set_in_block(&self, is_in_block: bool) {
        self.is_in_block.store(is_in_block, SeqCst);
    }

    #[getter(_released)]
    fn is_released(&self) -> bool {
        self.is_released.load(SeqCst)
    }

    #[setter(_released)]
    fn set_released(&self, is_released: bool) {
        self.is_released.store(is_released, SeqCst);
    }

    #[getter(_cancelled)]
    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(SeqCst)
    }

    /// Whether the grant is in its session's table.
    #[getter(_pinned)]
    fn is_pinned(&self) -> bool {
        let row = *lock(&self.row);
        row.is_some_and(|id| self.session.get().grants.contains(id))
    }

    #[getter(_lost)]
    fn lost(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        self.lost.get().map(|lost| lost.clone_ref(py))
    }

    /// Stores the grant's `Lost` object unless it has one, and returns the one that it has then.
    fn _attach(&self, lost: Bound<'_, PyAny>) -> Option<Py<PyAny>> {
        let py = lost.py();
        let _ = self.lost.set(lost.unbind());
        self.lost(py)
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
    pub fn _release(slf: &Bound<'_, Self>) -> PyResult<()> {
        Self::release(slf).inspect_err(|error| release_if_interrupted(slf.as_any(), error))
    }

    /// Releases the lock at the end of a `with` block. If the block raised `error`, a failure of
    /// the release is suppressed.
    pub fn _exit_block(slf: &Bound<'_, Self>, error: &Bound<'_, PyAny>) -> PyResult<()> {
        if slf.get().is_released() {
            return Ok(());
        }
        match Self::_release(slf) {
            Err(failure) if is_tenure_error(slf.py(), &failure) => {
                slf.call_method0("_mark_released")?;
                if error.is_none() { Err(failure) } else { Ok(()) }
            }
            result => result,
        }
    }

    /// Releases the lock, if it was granted, without waiting and without telling a `Lost` object.
    pub fn _release_unwatched(&self, py: Python<'_>) {
        if !self.is_released.swap(true, SeqCst)
            && self.token().0 != 0
            && let Ok(name) = self.name(py)
        {
            self.session.get().release_in_background(name, self.token());
        }
        self._unpin();
    }

    /// Removes the grant from its session's table.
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
    let mut position = RowId::end_of(name);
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
