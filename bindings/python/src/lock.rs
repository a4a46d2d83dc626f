//! The state of a reusable lock object, and the `with` block of the blocking one.
//!
//! Signal handlers and finalizers may use the object, so no Python object is created or freed while
//! one of its mutexes is held.

use std::collections::VecDeque;
use std::sync::Mutex;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use pyo3::{PyTraverseError, PyVisit};
use tenure::base::sync::lock;

use crate::args;
use crate::caller::current_owner;
use crate::claim::{INTERRUPT_RETRIES, release_if_interrupted};
use crate::globals::globals;
use crate::grant::{GrantState, not_held};

/// A grant that was acquired through a lock object.
struct Held {
    grant: Py<GrantState>,
    /// The thread or task that acquired the grant.
    caller: u64,
}

/// The base class of `tenure.Lock` and `tenure.aio.Lock`.
#[pyclass(frozen, subclass, weakref, module = "tenure._core")]
pub struct LockState {
    /// The node or session.
    #[pyo3(get, name = "_owner")]
    owner: Py<PyAny>,
    #[pyo3(get, name = "_key")]
    key: Py<PyAny>,
    #[pyo3(get, name = "_ttl")]
    ttl: Py<PyAny>,
    #[pyo3(get, name = "_timeout")]
    timeout: Py<PyAny>,
    #[pyo3(get, name = "_options")]
    options: Py<PyDict>,
    /// Oldest first.
    held: Mutex<VecDeque<Held>>,
    /// The grants that wait for the lock, oldest first.
    pending: Mutex<VecDeque<Py<GrantState>>>,
}

/// Finds the grant that `caller` would release: its own latest, or else the oldest that is not
/// re-entrant.
fn releasable(held: &VecDeque<Held>, caller: u64) -> Option<usize> {
    let own = held.iter().rposition(|held| held.caller == caller);
    own.or_else(|| held.iter().position(|held| held.grant.get().owner_id == 0))
}

impl LockState {
    /// Removes the grant that the calling thread would release. If a signal handler raises
    /// meanwhile, releases that grant.
    fn take_own<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, GrantState>> {
        let py = slf.py();
        let caller = current_owner(py).inspect_err(|interrupt| {
            let caller = (0..INTERRUPT_RETRIES).find_map(|_| current_owner(py).ok());
            if let Some(grant) = caller.and_then(|caller| Self::_take(slf, caller).ok()) {
                release_if_interrupted(grant.as_any(), interrupt);
            }
        })?;
        Self::_take(slf, caller)
    }
}

#[pymethods]
impl LockState {
    #[new]
    #[pyo3(signature = (owner, key, ttl, timeout, options, /))]
    fn new(
        owner: Py<PyAny>,
        key: Bound<'_, PyAny>,
        ttl: Bound<'_, PyAny>,
        timeout: Py<PyAny>,
        options: Bound<'_, PyDict>,
    ) -> PyResult<LockState> {
        if !options.is_empty() {
            args::key(&key)?;
            args::lock_options(&ttl, &options, 0)?;
        }
        let (key, ttl, options) = (key.unbind(), ttl.unbind(), options.unbind());
        let (held, pending) = Default::default();
        Ok(LockState { owner, key, ttl, timeout, options, held, pending })
    }

    /// Makes `_cancel` reach a grant.
    fn _add_pending(&self, grant: &Bound<'_, GrantState>) {
        lock(&self.pending).push_back(grant.clone().unbind());
    }

    fn _remove_pending(&self, grant: &Bound<'_, GrantState>) {
        let mut pending = lock(&self.pending);
        if let Some(at) = pending.iter().position(|other| other.is(grant)) {
            pending.remove(at);
        }
    }

    /// Cancels the acquisitions that are waiting.
    fn _cancel(&self, py: Python<'_>) {
        let pending: Vec<_> = lock(&self.pending).iter().map(|grant| grant.clone_ref(py)).collect();
        pending.iter().for_each(|grant| grant.get()._cancel());
    }

    /// Records that a grant has been acquired through this object.
    fn _hold(&self, grant: &Bound<'_, GrantState>) {
        let held = Held { grant: grant.clone().unbind(), caller: grant.get().user() };
        lock(&self.held).push_back(held);
    }

    /// Returns the grant that `caller` would release.
    fn _releasable(&self, py: Python<'_>, caller: u64) -> Option<Py<GrantState>> {
        let held = lock(&self.held);
        Some(held.get(releasable(&held, caller)?)?.grant.clone_ref(py))
    }

    /// Returns the number of grants that `caller` may release.
    fn _count_releasable(&self, caller: u64) -> usize {
        let may_release = |held: &&Held| [0, caller].contains(&held.grant.get().owner_id);
        lock(&self.held).iter().filter(may_release).count()
    }

    /// Removes and returns the grant that `caller` would release.
    fn _take<'py>(slf: &Bound<'py, Self>, caller: u64) -> PyResult<Bound<'py, GrantState>> {
        let mut held = lock(&slf.get().held);
        let taken = releasable(&held, caller).and_then(|at| held.remove(at));
        drop(held);
        match taken {
            Some(held) => Ok(held.grant.into_bound(slf.py())),
            None => Err(not_held(slf.get().key.bind(slf.py()))?),
        }
    }

    /// Blocks until `grant` is acquired, and holds it.
    fn _acquire_grant(
        &self,
        grant: &Bound<'_, GrantState>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let mut is_pending = false;
        let result = GrantState::acquire(grant, timeout, || {
            self._add_pending(grant);
            is_pending = true;
        });
        if is_pending {
            self._remove_pending(grant);
        }
        result.map(|()| self._hold(grant))
    }

    /// Undoes `_acquire_grant`, whether or not it has succeeded.
    fn _discard(&self, grant: &Bound<'_, GrantState>) -> PyResult<()> {
        let mut held = lock(&self.held);
        if let Some(at) = held.iter().rposition(|held| held.grant.is(grant)) {
            held.remove(at);
        }
        drop(held);
        grant.get()._release_later(grant.py())
    }

    /// Undoes one acquisition of the calling thread.
    fn _release_one(slf: &Bound<'_, Self>) -> PyResult<()> {
        Self::take_own(slf)?.get()._release(slf.py())
    }

    /// Acquires the lock, and returns its grant.
    fn _enter<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, GrantState>> {
        let (py, this) = (slf.py(), slf.get());
        let class = slf.getattr(&globals().names.grant_type)?;
        let grant = class.call1((&this.owner, &this.key, &this.ttl, &this.options))?;
        let grant = grant.cast_into::<GrantState>()?;
        grant.get()._enter_block(py, Some(grant.get().user()))?;
        this._acquire_grant(&grant, this.timeout.bind(py))?;
        Ok(grant)
    }

    /// Releases the lock. Raises `NotHolderError` if the lock was lost during the block, unless the
    /// block raised an exception of its own.
    #[pyo3(signature = (_kind, error, _trace, /))]
    fn _exit(
        slf: &Bound<'_, Self>,
        _kind: &Bound<'_, PyAny>,
        error: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        Self::take_own(slf)?.get()._exit_block(error)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        [&self.owner, &self.key, &self.ttl, &self.timeout]
            .into_iter()
            .try_for_each(|field| visit.call(field))?;
        visit.call(&self.options)?;
        lock(&self.held).iter().try_for_each(|held| visit.call(&held.grant))?;
        lock(&self.pending).iter().try_for_each(|grant| visit.call(grant))
    }
}
