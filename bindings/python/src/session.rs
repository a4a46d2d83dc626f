//! Sessions, on which `tenure.Node` and `tenure.Session` are built.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use tenure::base::{Key, Result, Status, Token};
use tenure::node::{self, LockMode, LockOptions};
use tenure::plug::LockService;

use crate::args;
use crate::caller::next_owner;
use crate::claim::{UnclaimedGrants, assign_tokens};
use crate::errors::{guard, raise};
use crate::fork_safe::ForkSafe;
use crate::grant_table::GrantTable;
use crate::inbox::OperationOutcome;
use crate::loop_inbox::{LoopInbox, recipient};

/// A session of a node.
#[pyclass(frozen, module = "tenure._core")]
pub struct Session {
    inner: ForkSafe<node::Session>,
    node: ForkSafe<node::Node>,
    /// Whether calls may block.
    pub may_block: bool,
    pub grants: Arc<GrantTable>,
    /// Identifies the session in `grants`. Unlike its ID in the ledger, this never changes.
    pub number: u64,
}

impl Session {
    pub fn new(
        inner: node::Session,
        node: node::Node,
        may_block: bool,
        grants: Arc<GrantTable>,
    ) -> Session {
        let (inner, node) = (ForkSafe::new(inner), ForkSafe::new(node));
        Session { inner, node, may_block, grants, number: next_owner() }
    }

    /// Exposes the session as a lock service, which can guard an orchestrator's runs.
    pub fn lock_service(&self, py: Python<'_>) -> PyResult<Arc<dyn LockService>> {
        Ok(self.inner.get(py)?.lock_service())
    }

    /// Runs a call into the core, and releases the GIL if the call may block. Calls on an in-memory
    /// node keep the GIL, because they are too short for other threads to gain from releasing the
    /// GIL.
    pub fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&node::Session) -> Result<T> + Send,
    ) -> PyResult<T> {
        let session = self.inner.get(py)?;
        let poison = |reason: &str| self.node.poison(reason);
        if self.may_block {
            guard(py, poison, || py.detach(|| f(session)))
        } else {
            guard(py, poison, || f(session))
        }
    }

    /// Waits for locks, and returns the first token. If a signal handler raises, the request is
    /// cancelled and any locks granted in the meantime are released.
    pub fn wait(
        &self,
        py: Python<'_>,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        submitted: impl Fn(node::AcquireId) + Send,
    ) -> PyResult<u64> {
        let session = self.inner.get(py)?;
        let acquire = move || {
            let names: Vec<&[u8]> = keys.iter().map(Key::as_bytes).collect();
            match session.acquire_cancellable(&names, options, timeout, &submitted) {
                Ok(tokens) => {
                    let first = *tokens.first().ok_or(Status::Internal)?;
                    Ok(UnclaimedGrants { session: session.clone(), keys, first })
                }
                // The callers of `acquire` expect a timeout even if they did not wait.
                Err(error) if matches!(error.status(), Status::Busy | Status::LockDelay) => {
                    Err(session.timeout_error(&keys, true))
                }
                Err(error) => Err(error),
            }
        };
        let granted = guard(py, |reason| self.node.poison(reason), || py.detach(acquire))?;
        // If Ctrl-C has just arrived, dropping the unclaimed locks releases them.
        py.check_signals()?;
        Ok(granted.take().0)
    }

    /// Acquires a lock if it is available, and returns its token.
    pub fn try_acquire(
        &self,
        py: Python<'_>,
        name: &[u8],
        options: &LockOptions,
    ) -> PyResult<Option<Token>> {
        let token = self.call(py, |s| match s.try_acquire_token(name, options) {
            Ok(token) => Ok(Some(token)),
            Err(e) if matches!(e.status(), Status::Busy | Status::LockDelay) => Ok(None),
            Err(e) => Err(e),
        })?;
        if self.may_block
            && let Some(token) = token
            && let Err(signal) = py.check_signals()
        {
            // Ctrl-C arrived during the call, so the caller will never see this lock.
            self.release_in_background(name, token);
            return Err(signal);
        }
        Ok(token)
    }

    pub fn is_held(&self, name: &[u8], token: Token) -> bool {
        self.inner.check().is_ok_and(|session| session.is_held(name, token))
    }

    /// Releases a lock and discards the result. Does nothing in a forked child.
    pub fn release_in_background(&self, name: &[u8], token: Token) {
        if let Ok(session) = self.inner.check() {
            session.release_later(name, token);
        }
    }
}

#[pymethods]
impl Session {
    /// The holder name that other sessions see.
    #[getter]
    fn name(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.inner.get(py)?.name().to_owned())
    }

    /// The session's ID in the ledger, or 0 before the session first opens and while it is being
    /// reopened.
    #[getter]
    fn id(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.inner.get(py)?.id().0)
    }

    /// Returns the grant objects that have not been released.
    #[pyo3(name = "grants")]
    fn all_grants<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyAny>> {
        self.grants.of_session(py, self.number)
    }

    /// Acquires several locks atomically and stores their tokens in `grants`.
    fn acquire_all(
        &self,
        keys: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
        owner: u64,
        grants: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let py = ttl.py();
        let keys = args::keys(keys)?;
        let options = args::multi_lock_options(&keys, ttl, options, owner)?;
        let timeout = args::timeout(timeout)?;
        assign_tokens(grants, self.wait(py, keys, &options, timeout, |_| ())?)
    }

    /// Builds the timeout exception for `keys`, without querying their holders.
    fn timeout_error<'py>(
        &self,
        py: Python<'py>,
        keys: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let error = self.inner.get(py)?.timeout_error(&args::keys(keys)?, false);
        Ok(raise(py, &error).into_value(py).into_bound(py).into_any())
    }

    /// Waits up to the request timeout for the session to open. Errors are ignored here, because
    /// the next call on the session reports them.
    fn ready(&self, py: Python<'_>) -> PyResult<()> {
        if !self.may_block || self.inner.get(py)?.id().0 != 0 {
            return Ok(());
        }
        self.call(py, |s| {
            drop(s.wait_ready(s.request_timeout()));
            Ok(())
        })
    }

    /// Requests locks without blocking. The result is delivered with `tag` to `inbox`, or else to
    /// the process's inbox. Returns a request ID for `cancel`.
    #[allow(clippy::too_many_arguments)]
    fn submit_acquire(
        &self,
        tag: u64,
        keys: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
        owner: u64,
        inbox: Option<&LoopInbox>,
    ) -> PyResult<u64> {
        let py = ttl.py();
        let keys = args::keys(keys)?;
        let options = args::multi_lock_options(&keys, ttl, options, owner)?;
        let timeout = args::timeout(timeout)?;
        let (session, names) = (self.inner.get(py)?.clone(), keys.clone());
        let deliver = recipient(inbox, tag);
        let done = Box::new(move |result: Result<Token>| {
            deliver(result.map_or_else(OperationOutcome::Failed, |first| {
                OperationOutcome::Granted(UnclaimedGrants { session, keys: names, first })
            }));
        });
        let names: Vec<&[u8]> = keys.iter().map(Key::as_bytes).collect();
        Ok(self.call(py, |s| s.submit_acquire_all(&names, &options, timeout, done))?.0)
    }

    /// Releases a lock without blocking. The result is delivered as by `submit_acquire`.
    fn submit_release(
        &self,
        tag: u64,
        key: &Bound<'_, PyAny>,
        token: u64,
        inbox: Option<&LoopInbox>,
    ) -> PyResult<()> {
        let (name, deliver) = (args::bytes("key", key)?, recipient(inbox, tag));
        let done = Box::new(move |result: Result<()>| {
            deliver(result.map_or_else(OperationOutcome::Failed, |()| OperationOutcome::Released));
        });
        self.call(key.py(), |s| s.submit_release(name, Token(token), done))
    }

    /// Cancels a submitted request, unless it has completed. Does nothing in a forked child.
    pub fn cancel(&self, op: u64) {
        if let Ok(session) = self.inner.check() {
            session.cancel(node::AcquireId(op));
        }
    }

    /// Releases a lock in the background and discards the result. Does nothing in a forked child.
    fn release_later(&self, key: &Bound<'_, PyAny>, token: u64) -> PyResult<()> {
        self.release_in_background(args::bytes("key", key)?, Token(token));
        Ok(())
    }

    /// Renews a grant and returns its remaining TTL in seconds.
    fn renew(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        token: u64,
        ttl: &Bound<'_, PyAny>,
    ) -> PyResult<f64> {
        let (name, ttl) = (args::bytes("key", key)?, args::duration("ttl", ttl)?);
        self.call(py, |s| s.renew(name, Token(token), ttl).map(|remaining| remaining.as_secs_f64()))
    }

    /// Releases all locks of the session and returns their number.
    fn release_all(&self, py: Python<'_>) -> PyResult<u64> {
        self.call(py, node::Session::release_all)
    }

    /// Reads the highest token that `force_release` or `revoke` should affect.
    fn eviction_bound(&self, py: Python<'_>, key: &Bound<'_, PyAny>) -> PyResult<Option<u64>> {
        let name = args::bytes("key", key)?;
        Ok(self.call(py, |s| s.eviction_bound(name))?.map(|token| token.0))
    }

    /// Forcibly releases a lock. Returns false if it was free.
    fn force_release(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        bound: Option<u64>,
        delay: &Bound<'_, PyAny>,
    ) -> PyResult<bool> {
        let (name, delay) = (args::bytes("key", key)?, args::duration("delay", delay)?);
        self.call(py, |s| s.force_release_up_to(name, bound.map(Token), delay))
    }

    /// Requests that the holders release a lock. Returns the number of holders notified.
    fn revoke(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        bound: Option<u64>,
        reason: &Bound<'_, PyAny>,
        force_after: &Bound<'_, PyAny>,
        token: Option<u64>,
    ) -> PyResult<u64> {
        let (name, reason) = (args::bytes("key", key)?, args::utf8("reason", reason)?);
        let force_after = if force_after.is_none() {
            None
        } else {
            Some(args::duration("force_after", force_after)?)
        };
        self.call(py, |s| {
            s.revoke_up_to(name, bound.map(Token), token.map(Token), reason, force_after)
        })
    }

    /// Replaces the metadata of a grant.
    fn annotate(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        token: u64,
        metadata: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let (name, metadata) = (args::bytes("key", key)?, args::bytes("metadata", metadata)?);
        self.call(py, |s| s.annotate(name, Token(token), metadata))
    }

    /// Returns a grant's remaining TTL in seconds. Fails if that TTL is below `minimum`.
    fn require_ttl(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        token: u64,
        minimum: &Bound<'_, PyAny>,
    ) -> PyResult<f64> {
        let (name, ttl) = (args::bytes("key", key)?, args::duration("minimum", minimum)?);
        self.call(py, |s| s.require_ttl(name, Token(token), ttl).map(|ttl| ttl.as_secs_f64()))
    }

    /// Returns the reason why a grant was lost, or `None` while it is held.
    pub fn loss_reason(&self, token: u64) -> Option<&'static str> {
        self.inner.loss_reason(Token(token)).map(node::LossReason::as_str)
    }

    /// Returns a lock's holders and waiters, as the fields of `Holder` and `Waiter`, and its
    /// remaining lock-delay in seconds. The lock-delay is the time for which a lock stays
    /// unavailable after its holder has lost it.
    fn contenders<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'py, PyAny>,
    ) -> PyResult<(Vec<HolderFields<'py>>, Vec<WaiterFields<'py>>, f64)> {
        let name = args::bytes("key", key)?;
        let contenders = self.call(py, |s| s.contenders(name))?;
        let waiter = |w: node::Waiter| {
            let (mode, units, limit) = mode_fields(w.mode);
            (
                w.node,
                w.session.0,
                w.waited.as_secs_f64(),
                mode,
                units,
                limit,
                PyBytes::new(py, &w.metadata),
            )
        };
        let holders = contenders.holders.into_iter().map(|h| holder_fields(py, h)).collect();
        Ok((
            holders,
            contenders.waiters.into_iter().map(waiter).collect(),
            contenders.delay.as_secs_f64(),
        ))
    }

    /// Reads a lock's holder from local state, which may be stale. Returns the holder's fields, the
    /// applied log index, and the maximum staleness in seconds.
    fn holder_local<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'py, PyAny>,
    ) -> PyResult<(Option<HolderFields<'py>>, u64, f64)> {
        let name = args::bytes("key", key)?;
        let local = self.call(py, |s| s.holder_local(name))?;
        Ok((local.holder.map(|h| holder_fields(py, h)), local.applied, local.age.as_secs_f64()))
    }

    /// Returns the session secret, which proves ownership of the session. Another process can use
    /// it to take the session over.
    fn secret<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let secret = self.call(py, node::Session::secret)?;
        Ok(PyBytes::new(py, &secret.to_le_bytes()))
    }

    /// Returns the keys and tokens of the locks that this session inherited in a takeover.
    fn inherited<'py>(&self, py: Python<'py>) -> PyResult<Vec<(Bound<'py, PyBytes>, u64)>> {
        let grants = self.call(py, node::Session::inherited)?;
        Ok(grants
            .into_iter()
            .map(|(key, token)| (PyBytes::new(py, key.as_bytes()), token.0))
            .collect())
    }

    /// Returns a lock's holder, as the fields of `Holder`.
    fn holder<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'py, PyAny>,
    ) -> PyResult<Option<HolderFields<'py>>> {
        let name = args::bytes("key", key)?;
        Ok(self.call(py, |s| s.holder(name))?.map(|h| holder_fields(py, h)))
    }

    /// Returns a grant's remaining TTL in seconds by the local clock, or 0 if the grant is lost.
    fn remaining(&self, py: Python<'_>, key: &Bound<'_, PyAny>, token: u64) -> PyResult<f64> {
        let name = args::bytes("key", key)?;
        self.call(py, |s| Ok(s.remaining(name, Token(token)).as_secs_f64()))
    }

    /// Closes the session in the background and discards the result. Does nothing in a forked
    /// child.
    fn close_later(&self, py: Python<'_>) {
        if let Ok(session) = self.inner.get(py) {
            session.close_later();
        }
    }

    /// Closes the session.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, node::Session::close)
    }
}

/// The fields of `Waiter`, in declaration order.
pub type WaiterFields<'py> = (String, u64, f64, &'static str, u32, u32, Bound<'py, PyBytes>);

fn mode_fields(mode: LockMode) -> (&'static str, u32, u32) {
    match mode {
        LockMode::Exclusive => ("exclusive", 1, 1),
        LockMode::Shared => ("shared", 1, 0),
        LockMode::Semaphore { units: count, limit } => ("semaphore", count, limit),
    }
}

/// The fields of `Holder`, in declaration order.
pub type HolderFields<'py> =
    (String, u64, u64, f64, f64, &'static str, u32, u32, Bound<'py, PyBytes>, u32);

pub fn holder_fields(py: Python<'_>, h: node::Holder) -> HolderFields<'_> {
    let (mode, units, limit) = mode_fields(h.mode);
    let metadata = PyBytes::new(py, &h.metadata);
    (
        h.node,
        h.session.0,
        h.token.0,
        h.remaining.as_secs_f64(),
        h.held_for.as_secs_f64(),
        mode,
        units,
        limit,
        metadata,
        h.waiters,
    )
}
