//! The write gate and its permits.

#![expect(clippy::disallowed_types, reason = "the import fills the cells of `Verdict`")]

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyAny, PyBytes, PyDict};
use tenure::base::text::excerpt;
use tenure::base::{Error, Status, process};
use tenure::gate::{self, DenialReason, GateEvent, GateMode, WriteClass};
use tenure::node;

use crate::args;
use crate::errors::{invalid, raise, raise_with_reason};
use crate::fork_safe::NodeBound;
use crate::json::to_json;

/// A gate of a node.
#[pyclass(frozen, module = "tenure._core")]
pub struct Gate(pub NodeBound<node::Gate>);

/// Builds the exception for a rejected write. Three permanent reasons have their own exception
/// classes: a fork, a shutdown and a poisoned (failed) node.
#[cold]
pub fn denied(py: Python<'_>, reason: DenialReason) -> PyErr {
    let status = match reason {
        DenialReason::Forked => Status::Forked,
        DenialReason::Closed => Status::Closed,
        DenialReason::Poisoned => Status::Poisoned,
        _ => Status::Denied,
    };
    raise_with_reason(
        py,
        &Error::new(status, format!("the gate is closed: {reason}")),
        reason.name(),
    )
}

/// Builds the exception for a second attempt to finish a permit.
#[cold]
pub fn already_finished(py: Python<'_>) -> PyErr {
    raise(py, &Error::new(Status::Misuse, "the permit is already finished or released"))
}

/// A leader's name, token, value and session.
type LeaderFields<'py> = (String, u64, Bound<'py, PyBytes>, u64);

/// The fields of `HeartbeatReply`, in declaration order.
type ReplyFields = (u64, f64, u64);

/// Parses the name of a *write class*, which tells the gate what kind of write it is admitting.
fn write_class(py: Python<'_>, name: &str) -> PyResult<WriteClass> {
    match name {
        "client" => Ok(WriteClass::Client),
        "replication" => Ok(WriteClass::Replication),
        "bootstrap" => Ok(WriteClass::Bootstrap),
        "deferrable" => Ok(WriteClass::Deferrable),
        other => Err(invalid(
            py,
            "write_class",
            format_args!(
                "expected client, replication, bootstrap or deferrable, not {:?}",
                excerpt(other)
            ),
        )),
    }
}

#[pymethods]
impl Gate {
    /// The gate's name, unique within its node.
    #[getter]
    fn name(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.0.object.get(py)?.name().to_owned())
    }

    /// The gate's mode, which determines how writes are treated while the gate is closed.
    #[getter]
    fn mode(&self, py: Python<'_>) -> PyResult<&'static str> {
        Ok(self.0.object.get(py)?.mode().name())
    }

    /// Changes the gate's mode.
    fn set_mode(&self, py: Python<'_>, mode: &Bound<'_, PyAny>) -> PyResult<()> {
        let mode: GateMode = args::utf8("mode", mode)?.parse().map_err(|e| raise(py, &e))?;
        self.0.call(py, |g| g.set_mode(mode))
    }

    /// Admits a write and returns its permit.
    fn enter(&self, py: Python<'_>, write_class: &Bound<'_, PyAny>) -> PyResult<Permit> {
        let class = self::write_class(py, args::utf8("write_class", write_class)?)?;
        let gate = self.0.object.get(py)?.cell();
        gate.enter_class(class).map(Permit::new).map_err(|reason| denied(py, reason))
    }

    /// Returns the epoch with which a write would be admitted now.
    fn check(&self, py: Python<'_>) -> PyResult<u64> {
        self.0.object.get(py)?.cell().check().map_err(|reason| denied(py, reason))
    }

    /// Returns whether a write would be admitted now.
    fn is_open(&self, py: Python<'_>) -> bool {
        self.0.object.get(py).is_ok_and(|gate| gate.cell().check().is_ok())
    }

    /// Fails if `epoch` is below the highest epoch seen.
    fn check_epoch(&self, py: Python<'_>, epoch: u64) -> PyResult<()> {
        self.0.call(py, |g| g.check_epoch(epoch))
    }

    /// Grants or renews the lease. Returns the fields of `HeartbeatReply`.
    fn heartbeat(
        &self,
        py: Python<'_>,
        epoch: u64,
        ttl: &Bound<'_, PyAny>,
        nonce: Option<u64>,
    ) -> PyResult<ReplyFields> {
        let ttl = args::duration("ttl", ttl)?;
        let ttl_ns = u64::try_from(ttl.as_nanos()).map_err(|_| invalid(py, "ttl", "too long"))?;
        let reply = self.0.call(py, |g| g.heartbeat(&gate::Heartbeat { epoch, ttl_ns, nonce }))?;
        Ok((reply.epoch, Duration::from_nanos(reply.remaining_ns).as_secs_f64(), reply.next_nonce))
    }

    /// Returns the receiver for a new connection.
    fn heartbeat_receiver(
        &self,
        py: Python<'_>,
        name: Option<&str>,
    ) -> PyResult<HeartbeatReceiver> {
        let receiver = self.0.call(py, |g| g.heartbeat_receiver(name))?;
        Ok(HeartbeatReceiver(self.0.sibling(receiver)))
    }

    /// Returns a nonce for the controller's next heartbeat. That heartbeat's TTL counts from now,
    /// so a delayed heartbeat cannot extend the lease.
    fn next_nonce(&self, py: Python<'_>) -> PyResult<u64> {
        self.0.call(py, node::Gate::next_nonce)
    }

    /// Reports that another node, `holder`, owns `epoch`. An epoch higher than any seen so far
    /// closes the gate.
    fn observe(&self, py: Python<'_>, epoch: u64, holder: &str) -> PyResult<()> {
        self.0.call(py, |g| g.observe(epoch, holder))
    }

    /// Reports that the host's main loop is making progress.
    fn ping_watchdog(&self, py: Python<'_>) -> PyResult<()> {
        self.0.object.get(py)?.ping_watchdog();
        Ok(())
    }

    /// Drops the lease and invalidates all nonces, for use after the host has changed its role.
    fn reset(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, node::Gate::reset)
    }

    /// Campaigns for the lease on `key`. With `requires_accept`, each grant stays pending until
    /// the host accepts it.
    fn hold(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        metadata: &Bound<'_, PyAny>,
        requires_accept: bool,
    ) -> PyResult<()> {
        let (key, ttl, metadata) = (
            args::bytes("key", key)?,
            (!ttl.is_none()).then(|| args::duration("ttl", ttl)).transpose()?,
            args::bytes("metadata", metadata)?,
        );
        let start = if requires_accept { node::Gate::campaign } else { node::Gate::hold_as };
        self.0.call(py, |g| start(g, key, ttl.unwrap_or_else(|| g.default_ttl()), metadata))
    }

    /// Waits for a pending grant, and returns the fields of `PendingGrant`.
    fn wait_for_grant<'py>(
        &self,
        py: Python<'py>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<Option<(u64, Bound<'py, PyBytes>)>> {
        let timeout =
            if timeout.is_none() { Duration::MAX } else { args::duration("timeout", timeout)? };
        let grant = self.0.call(py, |g| g.wait_for_grant(timeout))?;
        Ok(grant.map(|grant| (grant.epoch, PyBytes::new(py, &grant.record))))
    }

    /// Stores the handover record, then opens the gate.
    fn accept(&self, py: Python<'_>, epoch: u64, record: &Bound<'_, PyAny>) -> PyResult<()> {
        let record = args::bytes("record", record)?;
        self.0.call(py, |g| g.accept(epoch, record))
    }

    /// Releases a pending grant.
    fn decline(&self, py: Python<'_>, epoch: u64) -> PyResult<()> {
        self.0.call(py, |g| g.decline(epoch))
    }

    /// Returns the handover record.
    fn record<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, &self.0.call(py, node::Gate::record)?))
    }

    /// Returns the handover record of the lease `key`.
    fn record_of<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'_, PyAny>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let key = args::bytes("key", key)?;
        Ok(PyBytes::new(py, &self.0.call(py, |g| g.record_of(key))?))
    }

    /// Replaces the handover record.
    fn set_record(&self, py: Python<'_>, epoch: u64, record: &Bound<'_, PyAny>) -> PyResult<()> {
        let record = args::bytes("record", record)?;
        self.0.call(py, |g| g.set_record(epoch, record))
    }

    /// Deposes the lease's holder. Does nothing if the handover record no longer equals `record`.
    fn preempt(&self, py: Python<'_>, record: &Bound<'_, PyAny>) -> PyResult<()> {
        let record = args::bytes("record", record)?;
        self.0.call(py, |g| g.preempt(record))
    }

    /// Publishes the lease to a shared gate.
    fn share(&self, py: Python<'_>, shared: &SharedGate) -> PyResult<()> {
        self.0.call(py, |g| g.share(shared.0))
    }

    /// Returns the current holder of the lease key, as the fields of `Leader`.
    fn leader<'py>(&self, py: Python<'py>) -> PyResult<Option<LeaderFields<'py>>> {
        let leader = self.0.call(py, |g| Ok(g.leader()))?;
        Ok(leader.map(|l| (l.node, l.token.0, PyBytes::new(py, &l.value), l.session.0)))
    }

    /// Stops admitting writes and waits for those in flight.
    fn drain(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.0.call(py, |g| g.drain(timeout))
    }

    /// Cancels a drain, so that writes are admitted again.
    fn cancel_drain(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, node::Gate::cancel_drain)
    }

    /// Waits until the gate admits writes. Returns false on a timeout.
    fn wait(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<bool> {
        let timeout =
            if timeout.is_none() { Duration::MAX } else { args::duration("timeout", timeout)? };
        self.0.call(py, |g| match g.wait(timeout) {
            Err(error) if error.status() == Status::Timeout => Ok(false),
            result => result.map(|_| true),
        })
    }

    /// Waits for the writes that are currently in flight to finish.
    fn grace(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.0.call(py, |g| g.grace(timeout))
    }

    /// Drains the gate and releases the lease.
    fn resign(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.0.call(py, |g| g.resign(timeout))
    }

    /// Like `resign`, but hands the lease to `node`.
    fn resign_to(&self, py: Python<'_>, node: &str, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.0.call(py, |g| g.resign_to(node, timeout))
    }

    /// Returns the gate's state and counters as JSON.
    fn status(&self, py: Python<'_>) -> PyResult<String> {
        let gate = self.0.object.get(py)?;
        to_json(py, &gate.status())
    }

    /// Shuts the gate down permanently.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, node::Gate::close)
    }
}

/// The heartbeat receiver of one connection.
#[pyclass(frozen, module = "tenure._core")]
pub struct HeartbeatReceiver(NodeBound<node::HeartbeatReceiver>);

#[pymethods]
impl HeartbeatReceiver {
    /// Applies a heartbeat that names the primary.
    fn receive(
        &self,
        py: Python<'_>,
        primary: &Bound<'_, PyAny>,
        version: u64,
        ttl: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let (primary, ttl) = (args::utf8("primary", primary)?, args::duration("ttl", ttl)?);
        self.0.call(py, |r| r.receive(primary, version, ttl))
    }

    /// Applies a heartbeat that names no primary.
    fn receive_unnamed(
        &self,
        py: Python<'_>,
        version: u64,
        ttl: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let ttl = args::duration("ttl", ttl)?;
        self.0.call(py, |r| r.receive_unnamed(version, ttl))
    }
}

/// A shared gate. It is stored in shared memory, which forked children inherit.
#[pyclass(frozen, module = "tenure._core")]
pub struct SharedGate(gate::SharedGate);

impl SharedGate {
    fn slot(&self, py: Python<'_>, slot: i64) -> PyResult<u32> {
        let slot = u32::try_from(slot).map_err(|_| invalid(py, "slot", "is out of range"))?;
        self.0.check_slot(slot).map(|()| slot).map_err(|e| raise(py, &e))
    }
}

/// Like [`denied`], for a shared gate. The status is always `Denied`: even if the gate's owner has
/// shut down, another owner can take over.
#[cold]
fn denied_by_owner(py: Python<'_>, reason: DenialReason) -> PyErr {
    let error = Error::new(Status::Denied, format!("the shared gate is closed: {reason}"));
    raise_with_reason(py, &error, reason.name())
}

#[pymethods]
impl SharedGate {
    #[new]
    fn new(py: Python<'_>, slots: i64) -> PyResult<SharedGate> {
        let slots = u32::try_from(slots).map_err(|_| invalid(py, "slots", "is out of range"))?;
        gate::SharedGate::map(slots).map(SharedGate).map_err(|e| raise(py, &e))
    }

    /// The number of slots.
    #[getter]
    fn slots(&self) -> u32 {
        self.0.slots()
    }

    /// Admits a write and returns its permit.
    fn enter(&self, py: Python<'_>, slot: i64) -> PyResult<Permit> {
        let permit = self.0.enter(self.slot(py, slot)?);
        permit.map(Permit::new).map_err(|reason| denied_by_owner(py, reason))
    }

    /// Returns whether a write would be admitted now.
    fn is_open(&self) -> bool {
        self.0.check().is_ok()
    }

    /// Releases the permits of a worker that has exited.
    fn reap(&self, py: Python<'_>, slot: i64) -> PyResult<()> {
        self.0.reap(self.slot(py, slot)?).map_err(|e| raise(py, &e))
    }
}

/// The verdict on a finished write. It is truthy only if the write may be acknowledged.
#[pyclass(frozen, eq, hash, rename_all = "UPPERCASE", module = "tenure")]
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The write took effect while the lease was provably valid. It may be acknowledged.
    Held,
    /// The lease may have expired before the write took effect. The write must not be acknowledged,
    /// although its effect may persist.
    Uncertain,
}

#[pymethods]
impl Verdict {
    fn __bool__(&self) -> bool {
        *self == Verdict::Held
    }
}

impl From<gate::Verdict> for Verdict {
    fn from(verdict: gate::Verdict) -> Verdict {
        match verdict {
            gate::Verdict::Held => Verdict::Held,
            gate::Verdict::Uncertain => Verdict::Uncertain,
        }
    }
}

/// Permission for one write. The write is in flight until `finish()` or `leave()` is called or the
/// permit is garbage-collected. Any thread may finish the permit.
///
/// If a `with` block exits without an exception, the permit is finished, and `UncertainError` is
/// raised if the write must not be acknowledged. If the block raises, the permit is released
/// without a verdict.
#[pyclass(frozen, module = "tenure")]
pub struct Permit {
    epoch: u64,
    /// The fork generation of the process that took the permit. The fork generation is a counter
    /// that changes in a forked child.
    generation: u64,
    inner: Mutex<Option<gate::Permit>>,
    /// Whether `precommit` has forbidden the host to write. A late renewal must not undo that.
    is_rejected: AtomicBool,
}

impl Drop for Permit {
    fn drop(&mut self) {
        drop(self.take());
    }
}

impl Permit {
    fn new(permit: gate::Permit) -> Permit {
        let (epoch, generation) = (permit.epoch(), process::generation());
        Permit { epoch, generation, inner: Mutex::new(Some(permit)), is_rejected: false.into() }
    }

    /// Locks the permit's mutex. In a forked child, the permit's verdict is `Uncertain`, and
    /// releasing the permit has no effect.
    fn lock(&self) -> MutexGuard<'_, Option<gate::Permit>> {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(permit) = inner.as_mut().filter(|_| !process::is_generation(self.generation)) {
            permit.disown();
        }
        inner
    }

    fn take(&self) -> Option<gate::Permit> {
        self.lock().take()
    }

    /// Ends the permit. Returns `None` if it has already ended.
    fn take_verdict(&self) -> Option<Verdict> {
        let verdict = self.take()?.finish().into();
        Some(if self.is_rejected.load(Relaxed) { Verdict::Uncertain } else { verdict })
    }
}

#[pymethods]
impl Permit {
    /// The epoch to store with the write. It is 0 if the write was admitted without a lease,
    /// because of the gate's mode (`disabled` or `log-only`) or the write's class.
    #[getter]
    fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns whether the write could be acknowledged if it completed now. Call this immediately
    /// before the first irreversible step. An uncertain result is final.
    fn precommit(&self) -> Verdict {
        let permit = self.lock();
        if permit.as_ref().is_none_or(|permit| permit.precommit() != gate::Verdict::Held) {
            self.is_rejected.store(true, Relaxed);
        }
        if self.is_rejected.load(Relaxed) { Verdict::Uncertain } else { Verdict::Held }
    }

    /// Releases the permit and returns the verdict. Call this after the write takes effect and
    /// before acknowledging it. A second call raises `MisuseError`.
    fn finish(&self, py: Python<'_>) -> PyResult<Verdict> {
        self.take_verdict().ok_or_else(|| already_finished(py))
    }

    /// Releases the permit without a verdict. Use this if nothing was written.
    fn leave(&self) {
        drop(self.take());
    }

    fn __enter__(this: PyRef<'_, Self>) -> PyRef<'_, Self> {
        this
    }

    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        _error: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        if !kind.is_none() {
            self.leave();
        }
        match self.take_verdict() {
            None | Some(Verdict::Held) => Ok(()),
            Some(Verdict::Uncertain) => {
                let message = "outcome unknown: the lease expired, was lost or changed during the \
                     write; the write may still take effect, but do not acknowledge it";
                Err(raise(py, &Error::new(Status::Uncertain, message).with_token(self.epoch)))
            }
        }
    }
}

/// Sets the fields of `tenure.Event` for a gate event.
pub fn event_fields(fields: &Bound<'_, PyDict>, name: &str, event: &GateEvent) -> PyResult<()> {
    let seconds = |ns: u64| Duration::from_nanos(ns).as_secs_f64();
    fields.set_item("gate", name)?;
    match event {
        GateEvent::Granted { remaining_ns, .. } => {
            fields.set_item("kind", "gate_granted")?;
            fields.set_item("remaining", seconds(*remaining_ns))
        }
        GateEvent::AtRisk { remaining_ns, .. } => {
            fields.set_item("kind", "gate_at_risk")?;
            fields.set_item("remaining", seconds(*remaining_ns))
        }
        GateEvent::Lost { .. } => fields.set_item("kind", "gate_lost"),
        GateEvent::SteppingDown { .. } => fields.set_item("kind", "gate_stepping_down"),
        GateEvent::Overrun { in_flight, .. } => {
            fields.set_item("kind", "gate_overrun")?;
            fields.set_item("in_flight", in_flight)
        }
        GateEvent::Drained { took_ns, .. } => {
            fields.set_item("kind", "gate_drained")?;
            fields.set_item("duration", seconds(*took_ns))
        }
        GateEvent::Rejected(counts) => {
            fields.set_item("kind", "gate_rejected")?;
            let rejected = PyDict::new(fields.py());
            for (reason, count) in &counts.by_reason {
                rejected.set_item(reason.name(), count)?;
            }
            rejected.set_item("passed", counts.passed)?;
            rejected.set_item("uncertain", counts.uncertain)?;
            if counts.storage_failures != 0 {
                rejected.set_item("storage_failed", counts.storage_failures)?;
            }
            fields.set_item("rejected", rejected)
        }
    }
}
