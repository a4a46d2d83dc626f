//! Catalog bindings, and the bridge to schema hosts implemented in Python.
//!
//! A *schema host* is the application's object that stores the catalog's definitions.
//!
//! `host_calls` describes how the core's calls reach Python. In the methods that complete a call,
//! `number` is the call ID that `take` returned.

use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedStr;
use pyo3::types::{PyBytes, PyTuple};
use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status};
use tenure::catalog::{
    self, CatalogBatch, CatalogEffect, CatalogOptions, CatalogPosition, CatalogStep, LeasedObject,
    ObjectEdit, ObjectName, SchemaHost,
};
use tenure::node;

use crate::args::{self, HostText};
use crate::errors::{guard, host_error, raise};
use crate::fork_safe::ForkSafe;
use crate::host_calls::HostCalls;

type BatchCalls = HostCalls<CatalogBatch, Result<()>>;
type CheckCalls = HostCalls<Vec<CatalogStep>, Result<()>>;

/// Forwards the core's schema host callbacks to Python. The core drops this object once the catalog
/// is closed and no callback is in progress.
struct PythonSchemaHost {
    batches: Arc<BatchCalls>,
    /// `None` if the host does not validate changes.
    checks: Option<Arc<CheckCalls>>,
}

impl Drop for PythonSchemaHost {
    fn drop(&mut self) {
        self.batches.close();
        if let Some(checks) = &self.checks {
            checks.close();
        }
    }
}

fn workers_exited() -> Result<()> {
    Err(Error::new(Status::Unavailable, "the catalog host's worker threads have exited"))
}

impl SchemaHost for PythonSchemaHost {
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()> {
        self.batches.call(batch.clone()).unwrap_or_else(workers_exited)
    }

    fn has_check(&self) -> bool {
        self.checks.is_some()
    }

    fn check_batch(&self, steps: &[CatalogStep]) -> Result<()> {
        let Some(checks) = &self.checks else { return Ok(()) };
        checks.call(steps.to_vec()).unwrap_or_else(workers_exited)
    }
}

/// The fields of `CatalogEffect`, in declaration order.
type EffectFields<'py> =
    (&'static str, u64, String, String, Option<String>, u64, u64, Option<Bound<'py, PyBytes>>);

/// The result of `take`: the call ID, the fields of `CatalogBatch`, and a flag that tells Python to
/// start another worker thread.
type BatchFields<'py> = (u64, Bound<'py, PyBytes>, bool, Vec<EffectFields<'py>>, bool);

fn effect_fields(py: Python<'_>, effect: CatalogEffect) -> EffectFields<'_> {
    match effect {
        CatalogEffect::Create(object) => {
            let ObjectName { kind, name } = object.name.clone();
            let payload = PyBytes::new(py, &object.payload);
            let (id, parent, version) = (object.id, object.parent, object.version);
            ("create", id, kind.into(), name, None, parent, version, Some(payload))
        }
        CatalogEffect::Alter { id, name, former_name, version, payload } => {
            let payload = payload.map(|payload| PyBytes::new(py, &payload));
            ("alter", id, name.kind.into(), name.name, former_name, 0, version, payload)
        }
        CatalogEffect::Drop { id, name } => {
            ("drop", id, name.kind.into(), name.name, None, 0, 0, None)
        }
    }
}

/// Queue of catalog batches, which Python worker threads apply.
#[pyclass(frozen, module = "tenure._core")]
pub struct CatalogPlug(Arc<BatchCalls>);

#[pymethods]
impl CatalogPlug {
    #[new]
    fn new() -> CatalogPlug {
        CatalogPlug(Arc::default())
    }

    /// Waits for the next batch. Returns `None` when the worker thread should exit.
    fn take<'py>(&self, py: Python<'py>, idle: f64) -> PyResult<Option<BatchFields<'py>>> {
        node::set_in_callback(false);
        let Some((number, batch, needs_worker)) = self.0.take(py, idle)? else { return Ok(None) };
        // A core thread waits for this worker's response, so a blocking call into the core could
        // deadlock. Mark the worker as being in a callback, as if it were that core thread.
        node::set_in_callback(true);
        let position = PyBytes::new(py, &batch.position.to_bytes());
        let effects = batch.effects.into_iter().map(|effect| effect_fields(py, effect)).collect();
        Ok(Some((number, position, batch.is_reset, effects, needs_worker)))
    }

    /// Reports that a batch is durable.
    fn done(&self, number: u64) {
        self.0.respond(number, Ok(()));
    }

    /// Reports that a batch was not applied and must be retried.
    fn failed(&self, number: u64, message: HostText) {
        self.0.respond(number, Err(Error::new(Status::ServiceFailed, message.0)));
    }

    /// Fails all pending and future calls.
    fn close(&self) {
        self.0.close();
    }
}

/// The fields of `CatalogStep`, in declaration order.
type StepFields<'py> =
    (&'static str, String, String, Option<Bound<'py, PyBytes>>, Option<String>, Option<String>);

/// Returns the fields of a step, or `None` for a step that changes an orchestrator schedule. Hosts
/// do not validate such steps.
fn step_fields(py: Python<'_>, step: CatalogStep) -> Option<StepFields<'_>> {
    let ObjectName { kind, name } = step.name().clone();
    let kind = kind.into();
    Some(match step {
        CatalogStep::Create { parent, payload, .. } => {
            let parent = parent.map(|parent| parent.name);
            ("create", kind, name, Some(PyBytes::new(py, &payload)), parent, None)
        }
        CatalogStep::Alter { edit: ObjectEdit::Payload(payload), .. } => {
            ("alter", kind, name, Some(PyBytes::new(py, &payload)), None, None)
        }
        CatalogStep::Alter { edit: ObjectEdit::Rename(to), .. } => {
            ("rename", kind, name, None, None, Some(to))
        }
        CatalogStep::Drop { .. } => ("drop", kind, name, None, None, None),
        CatalogStep::Schedule { .. } => return None,
    })
}

/// Queue of catalog changes, which Python worker threads validate.
#[pyclass(frozen, module = "tenure._core")]
pub struct CheckPlug(Arc<CheckCalls>);

#[pymethods]
impl CheckPlug {
    #[new]
    fn new() -> CheckPlug {
        CheckPlug(Arc::default())
    }

    /// Waits for the next change. Returns the call ID, the steps, and whether another worker thread
    /// is needed, or `None` when this thread should exit.
    fn take<'py>(
        &self,
        py: Python<'py>,
        idle: f64,
    ) -> PyResult<Option<(u64, Vec<StepFields<'py>>, bool)>> {
        node::set_in_callback(false);
        let Some((number, steps, needs_worker)) = self.0.take(py, idle)? else { return Ok(None) };
        node::set_in_callback(true);
        let steps = steps.into_iter().filter_map(|step| step_fields(py, step)).collect();
        Ok(Some((number, steps, needs_worker)))
    }

    /// Reports that the host accepts the change.
    fn done(&self, number: u64) {
        self.0.respond(number, Ok(()));
    }

    /// Reports that the host rejects the change. `code` is a status code.
    fn failed(&self, number: u64, code: i32, message: HostText) {
        self.0.respond(number, Err(host_error(code, message.0)));
    }

    /// Fails all pending and future calls.
    fn close(&self) {
        self.0.close();
    }
}

/// The catalog of a node.
#[pyclass(frozen, module = "tenure._core")]
pub struct Catalog(ForkSafe<catalog::Catalog>);

impl Catalog {
    pub fn open(
        py: Python<'_>,
        node: &node::Node,
        plug: &CatalogPlug,
        checks: Option<&CheckPlug>,
        position: &[u8],
        kinds: Vec<String>,
    ) -> PyResult<Catalog> {
        let position = CatalogPosition::from_bytes(position).map_err(|e| raise(py, &e))?;
        let options = CatalogOptions { position, kinds };
        let (batches, checks) = (plug.0.clone(), checks.map(|checks| checks.0.clone()));
        let host = Arc::new(PythonSchemaHost { batches, checks });
        let open = || py.detach(|| node.catalog_open(&options, host));
        guard(py, |reason| node.poison(reason), open).map(|catalog| Catalog(ForkSafe::new(catalog)))
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&catalog::Catalog) -> Result<T> + Send,
    ) -> PyResult<T> {
        let catalog = self.0.get(py)?;
        guard(py, |reason| catalog.poison_node(reason), || py.detach(|| f(catalog)))
    }
}

#[pymethods]
impl Catalog {
    /// The host's catalog position, or `None` until the host has applied a batch.
    #[getter]
    fn position<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let position = self.0.get(py)?.position();
        Ok(position.map(|position| PyBytes::new(py, &position.to_bytes())))
    }

    /// Starts a catalog change.
    fn change(&self, py: Python<'_>) -> PyResult<CatalogChange> {
        Ok(CatalogChange(ForkSafe::new(Mutex::new(self.0.get(py)?.change()))))
    }

    /// Opens a catalog lease, waiting for the host to catch up if necessary.
    fn lease(&self, py: Python<'_>) -> PyResult<CatalogLease> {
        if let Some(lease) = self.0.get(py)?.try_lease() {
            return Ok(CatalogLease::new(lease));
        }
        self.call(py, catalog::Catalog::lease).map(CatalogLease::new)
    }

    /// Closes the catalog.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |c| c.close(timeout))
    }
}

/// A list of steps that commit atomically.
#[pyclass(frozen, module = "tenure._core")]
pub struct CatalogChange(ForkSafe<Mutex<catalog::CatalogChange>>);

impl CatalogChange {
    /// Runs `f` with the GIL released, because another thread may hold the mutex during a commit.
    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&mut catalog::CatalogChange) -> Result<T> + Send,
    ) -> PyResult<T> {
        let change = self.0.get(py)?;
        let poison = |reason: &str| py.detach(|| lock(change).poison_node(reason));
        guard(py, poison, || py.detach(|| f(&mut lock(change))))
    }
}

#[pymethods]
impl CatalogChange {
    /// Creates an object. `parent` is the parent's kind (which may be empty) and name.
    fn create(
        &self,
        py: Python<'_>,
        kind: &str,
        name: &str,
        payload: &[u8],
        parent: Option<(String, String)>,
        if_not_exists: bool,
    ) -> PyResult<()> {
        let name = ObjectName::new(kind, name);
        let parent = parent.map(|(kind, name)| ObjectName::new(&kind, &name));
        let payload = payload.into();
        self.call(py, |c| c.add(CatalogStep::Create { name, parent, payload, if_not_exists }))
    }

    /// Replaces an object's payload.
    fn alter(
        &self,
        py: Python<'_>,
        kind: &str,
        name: &str,
        payload: &[u8],
        expected: Option<u64>,
        if_exists: bool,
    ) -> PyResult<()> {
        let (name, edit) = (ObjectName::new(kind, name), ObjectEdit::Payload(payload.into()));
        self.call(py, |c| c.add(CatalogStep::Alter { name, edit, expected, if_exists }))
    }

    /// Renames an object.
    fn rename(
        &self,
        py: Python<'_>,
        kind: &str,
        name: &str,
        to: String,
        expected: Option<u64>,
        if_exists: bool,
    ) -> PyResult<()> {
        let (name, edit) = (ObjectName::new(kind, name), ObjectEdit::Rename(to));
        self.call(py, |c| c.add(CatalogStep::Alter { name, edit, expected, if_exists }))
    }

    /// Drops an object.
    fn drop(
        &self,
        py: Python<'_>,
        kind: &str,
        name: &str,
        cascade: bool,
        if_exists: bool,
    ) -> PyResult<()> {
        let name = ObjectName::new(kind, name);
        self.call(py, |c| c.add(CatalogStep::Drop { name, cascade, if_exists }))
    }

    /// Returns whether an earlier commit attempt may have succeeded.
    fn may_have_committed(&self, py: Python<'_>) -> PyResult<bool> {
        self.call(py, |c| Ok(c.may_have_committed()))
    }

    /// Commits the steps and returns the fields of `CommittedChange`. `checked` means that the
    /// local host has already validated the steps.
    fn commit<'py>(
        &self,
        py: Python<'py>,
        wait: &Bound<'py, PyAny>,
        checked: bool,
    ) -> PyResult<(Bound<'py, PyBytes>, bool, Vec<String>)> {
        let wait = args::duration("wait", wait)?;
        let commit = |change: &mut catalog::CatalogChange| {
            if checked {
                change.mark_checked();
            }
            change.commit(wait)
        };
        let committed = self.call(py, commit)?;
        Ok((
            PyBytes::new(py, &committed.position.to_bytes()),
            committed.converged,
            committed.pending_hosts,
        ))
    }
}

/// The catalog lease of one transaction.
#[pyclass(frozen, module = "tenure._core")]
pub struct CatalogLease(ForkSafe<Mutex<Option<catalog::CatalogLease>>>);

impl CatalogLease {
    fn new(lease: catalog::CatalogLease) -> CatalogLease {
        CatalogLease(ForkSafe::new(Mutex::new(Some(lease))))
    }

    /// Runs a non-blocking call. The mutex is released before any Python code can run.
    fn read<T>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&mut catalog::CatalogLease) -> Result<T>,
    ) -> PyResult<T> {
        let lease = self.0.get(py)?;
        let already_finished =
            || Err(Error::new(Status::Misuse, "the catalog lease is already finished"));
        let poison = |reason: &str| {
            if let Some(lease) = &*lock(lease) {
                lease.poison_node(reason);
            }
        };
        guard(py, poison, || lock(lease).as_mut().map_or_else(already_finished, f))
    }

    fn take(&self, py: Python<'_>) -> PyResult<Option<catalog::CatalogLease>> {
        Ok(lock(self.0.get(py)?).take())
    }
}

#[pymethods]
impl CatalogLease {
    fn __getitem__(
        &self,
        py: Python<'_>,
        key: (PyBackedStr, PyBackedStr),
    ) -> PyResult<CatalogObject> {
        let (kind, name) = key;
        let leased = self.read(py, |lease| lease.get(&*kind, &*name).cloned())?;
        Ok(CatalogObject { object: leased.object().clone(), leased: Some(leased) })
    }

    /// Whether an object read through this lease has since changed.
    #[getter]
    fn replaced(&self, py: Python<'_>) -> PyResult<bool> {
        self.read(py, |lease| Ok(lease.is_replaced()))
    }

    /// Releases the lease. Call it after the transaction takes effect and before acknowledging the
    /// transaction.
    fn finish(&self, py: Python<'_>) -> PyResult<()> {
        let already_finished =
            || Err(Error::new(Status::Misuse, "the catalog lease is already finished"));
        let finished = self.take(py)?.map_or_else(already_finished, catalog::CatalogLease::finish);
        finished.map_err(|e| raise(py, &e))
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __exit__(
        &self,
        py: Python<'_>,
        kind: &Bound<'_, PyAny>,
        _error: &Bound<'_, PyAny>,
        _trace: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        match self.take(py)? {
            Some(lease) if kind.is_none() => lease.finish().map_err(|e| raise(py, &e)),
            _ => Ok(()),
        }
    }
}

/// A catalog object, in the version that a lease has read.
#[pyclass(frozen, module = "tenure._core")]
pub struct CatalogObject {
    object: Arc<catalog::CatalogObject>,
    /// The lease's entry for the object, from which the children are read. `None` if this object
    /// was itself obtained as a child.
    leased: Option<LeasedObject>,
}

#[pymethods]
impl CatalogObject {
    /// Object ID. IDs are never reused.
    #[getter]
    fn id(&self) -> u64 {
        self.object.id
    }

    /// Object kind, such as `collection`.
    #[getter]
    fn kind(&self) -> &str {
        &self.object.name.kind
    }

    /// Object name, unique within its kind.
    #[getter]
    fn name(&self) -> &str {
        &self.object.name.name
    }

    /// Object version, starting at 1.
    #[getter]
    fn version(&self) -> u64 {
        self.object.version
    }

    /// The object's definition, in a format chosen by the host.
    #[getter]
    fn payload<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.object.payload)
    }

    /// Child objects.
    #[getter]
    fn children<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let children = self.leased.iter().flat_map(LeasedObject::children);
        let children = children.map(|child| CatalogObject { object: child.clone(), leased: None });
        PyTuple::new(py, children.collect::<Vec<_>>())
    }

    fn __repr__(&self) -> String {
        format!("<tenure.CatalogObject {}, version {}>", self.object.name, self.object.version)
    }
}
