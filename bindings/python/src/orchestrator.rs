//! The orchestrator, its tasks, and its simulation in virtual time.

use std::sync::{Arc, Mutex, PoisonError};

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tenure::base::Result;
use tenure::ledger::schedules::Schedule;
use tenure::ledger::schedules::calendar::Calendar;
use tenure::node::{self};
use tenure::orchestrator::Simulation as CoreSimulation;
use tenure::orchestrator::planner::parse;
use tenure::orchestrator::{
    Handler, HostTopology, Orchestrator as Core, OrchestratorOptions, RunNow, TaskContext,
};

use crate::args::{self, HostText};
use crate::errors::{guard, raise};
use crate::fork_safe::ForkSafe;
use crate::host_request::{HostRequest, HostResponse};
use crate::inbox::{self, InboxItem};
use crate::plug::Plug;
use crate::session::Session;

/// Returns the tick that is due at `at_ms`, if any. Times are UTC ms. The schedule is `cron`, or
/// the period `every_ms` if `cron` is empty.
#[pyfunction]
pub fn due_tick(
    py: Python<'_>,
    cron: &str,
    zone: &str,
    every_ms: u64,
    at_ms: i64,
) -> PyResult<Option<i64>> {
    let calendar = Calendar::of_job(cron, zone, every_ms).map_err(|e| raise(py, &e))?;
    Ok(calendar.due(at_ms))
}

/// An orchestrator. `number` identifies its items in the inbox.
#[pyclass(frozen, module = "tenure._core")]
pub struct Orchestrator {
    inner: ForkSafe<Core>,
    node: Option<ForkSafe<node::Node>>,
    number: u64,
}

impl Orchestrator {
    pub fn open(
        py: Python<'_>,
        node: &node::Node,
        session: node::Session,
        options: &str,
        number: u64,
    ) -> PyResult<Orchestrator> {
        let options = OrchestratorOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let inner = guard(
            py,
            |reason| node.poison(reason),
            || py.detach(|| session.orchestrator(options, false)),
        )?;
        Ok(Orchestrator {
            inner: ForkSafe::new(inner),
            node: Some(ForkSafe::new(node.clone())),
            number,
        })
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&Core) -> Result<T> + Send,
    ) -> PyResult<T> {
        let core = self.inner.get(py)?;
        let poison = |reason: &str| self.node.iter().for_each(|n| n.poison(reason));
        guard(py, poison, || py.detach(|| f(core)))
    }
}

#[pymethods]
impl Orchestrator {
    /// Registers a task kind. Its tasks are delivered to the inbox.
    fn register(&self, py: Python<'_>, kind: &str) -> PyResult<()> {
        let number = self.number;
        let push = move |context: TaskContext| {
            inbox::push(InboxItem::Task { orchestrator: number, context })
        };
        self.call(py, |o| o.register(kind, Handler::Deferred(Arc::new(push))))
    }

    /// Checks a schedule in JSON, without asking the ledger.
    fn validate(&self, py: Python<'_>, text: &str) -> PyResult<()> {
        self.call(py, |o| o.validate(&parse::schedule(text)?))
    }

    /// Holds a schedule in JSON back on this node until `write_declared` has written it.
    fn declare(&self, py: Python<'_>, text: &str) -> PyResult<()> {
        self.call(py, |o| o.declare(parse::schedule(text)?))
    }

    /// Writes a schedule that was passed to `declare`.
    fn write_declared(&self, py: Python<'_>, text: &str) -> PyResult<()> {
        self.call(py, |o| o.write_declared(&parse::schedule(text)?))
    }

    /// Gives up a declaration.
    fn withdraw(&self, py: Python<'_>, schedule: &str) -> PyResult<()> {
        self.call(py, |o| {
            o.withdraw(schedule);
            Ok(())
        })
    }

    /// Returns whether the node is being drained.
    fn is_draining(&self, py: Python<'_>) -> PyResult<bool> {
        self.call(py, |o| Ok(o.is_draining()))
    }

    /// Creates or replaces a schedule from JSON.
    fn put(&self, py: Python<'_>, text: &str, expected: Option<u64>) -> PyResult<u64> {
        self.call(py, |o| o.put_json(text, expected))
    }

    /// Creates or replaces a schedule from the JSON format of ThemisDB, a database whose
    /// maintenance scheduler Tenure can replace.
    fn put_themis(&self, py: Python<'_>, text: &str, expected: Option<u64>) -> PyResult<u64> {
        self.call(py, |o| o.put_themis(text, expected))
    }

    /// Patches a schedule's fields from ThemisDB's JSON format.
    fn patch_themis(&self, py: Python<'_>, schedule: &str, patch: &str) -> PyResult<u64> {
        self.call(py, |o| o.patch_themis(schedule, patch))
    }

    /// Sets where the lock for each run is acquired: in the lock service `plug`, or through
    /// `session`. If both are `None`, no such lock is acquired.
    fn set_lock(
        &self,
        py: Python<'_>,
        plug: Option<&Plug>,
        session: Option<&Session>,
    ) -> PyResult<()> {
        let session_service = session.map(|session| session.lock_service(py)).transpose()?;
        let service = plug.map(Plug::service).or(session_service);
        self.call(py, |o| o.set_distributed_lock(service))
    }

    /// Adds a precondition. Its requests are delivered to the inbox with `tag`.
    fn add_precondition(&self, py: Python<'_>, tag: u64) -> PyResult<()> {
        let callback =
            move |schedule: &Schedule, target: &str| match call_host(tag, &schedule.id, target) {
                Some(HostResponse::Precondition(result)) => result,
                _ => Some("the precondition returned no result".to_owned()),
            };
        self.call(py, |o| o.add_precondition(Arc::new(callback)))
    }

    /// Sets or clears the topology callback. Its requests are delivered to the inbox with `tag`.
    fn set_topology(&self, py: Python<'_>, tag: Option<u64>) -> PyResult<()> {
        let topology = tag.map(|tag| {
            let callback = move |schedule: &Schedule| match call_host(tag, &schedule.id, "") {
                Some(HostResponse::Targets(result)) => result,
                _ => Err("the topology callback returned no result".to_owned()),
            };
            Arc::new(callback) as Arc<HostTopology>
        });
        self.call(py, |o| o.set_topology(topology))
    }

    /// Removes a schedule.
    fn remove(&self, py: Python<'_>, schedule: &str, expected: Option<u64>) -> PyResult<()> {
        self.call(py, |o| o.remove(schedule, expected))
    }

    /// Runs a query and returns the result as JSON.
    fn query(&self, py: Python<'_>, kind: &str, name: &str, number: u64) -> PyResult<String> {
        self.call(py, |o| o.query_json(kind, name, number)).map(|v| v.to_string())
    }

    /// Requests a run and returns its ID.
    #[allow(clippy::too_many_arguments)]
    fn run_now(
        &self,
        py: Python<'_>,
        schedule: &str,
        target: String,
        key: String,
        force: bool,
        tick_ms: Option<i64>,
        params: Option<String>,
    ) -> PyResult<u64> {
        let request = RunNow { target, key, force, tick_ms, params };
        self.call(py, |o| o.run_now(schedule, &request))
    }

    /// Requests a run for each tick in a range, and returns the run IDs.
    fn backfill(
        &self,
        py: Python<'_>,
        schedule: &str,
        target: &str,
        from_ms: i64,
        to_ms: i64,
    ) -> PyResult<Vec<u64>> {
        self.call(py, |o| o.backfill(schedule, target, from_ms, to_ms))
    }

    /// Requests cancellation of a run.
    fn cancel(&self, py: Python<'_>, run: u64, reason: &str) -> PyResult<()> {
        self.call(py, |o| o.cancel(run, reason))
    }

    /// Pauses a schedule, or all of them.
    fn pause(
        &self,
        py: Python<'_>,
        schedule: Option<&str>,
        note: &str,
        until_ms: Option<i64>,
    ) -> PyResult<()> {
        self.call(py, |o| o.pause(schedule, note, until_ms.unwrap_or(i64::MAX)))
    }

    /// Resumes a paused schedule, or lifts the global pause.
    fn resume(&self, py: Python<'_>, schedule: Option<&str>) -> PyResult<()> {
        self.call(py, |o| o.resume(schedule).map(drop))
    }

    /// Reschedules the future ticks that were started or skipped while a clock ran ahead.
    fn reset(&self, py: Python<'_>, schedule: Option<&str>) -> PyResult<()> {
        self.call(py, |o| o.reset(schedule))
    }

    /// Sets the limit of a budget.
    fn set_budget(&self, py: Python<'_>, name: &str, limit: u32) -> PyResult<()> {
        self.call(py, |o| o.set_budget(name, limit))
    }

    /// Returns the next fire times in UTC ms.
    fn next_fires(
        &self,
        py: Python<'_>,
        schedule: &str,
        after_ms: Option<i64>,
        count: usize,
    ) -> PyResult<Vec<i64>> {
        self.call(py, |o| o.next_fires(schedule, after_ms, count))
    }

    /// Closes the orchestrator.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |o| o.close(timeout))
    }
}

/// One try of a task.
#[pyclass(frozen, module = "tenure._core")]
pub struct Task {
    inner: ForkSafe<TaskContext>,
}

impl Task {
    pub fn new(inner: TaskContext) -> Task {
        Task { inner: ForkSafe::new(inner) }
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&TaskContext) -> Result<T> + Send,
    ) -> PyResult<T> {
        let context = self.inner.get(py)?;
        guard(py, |_| (), || py.detach(|| f(context)))
    }
}

#[pymethods]
impl Task {
    #[getter]
    fn run(&self) -> u64 {
        self.inner.run()
    }
    #[getter]
    fn schedule(&self) -> &str {
        self.inner.schedule()
    }
    #[getter]
    fn target(&self) -> &str {
        self.inner.target()
    }
    #[getter]
    fn kind(&self) -> &str {
        self.inner.kind()
    }
    #[getter]
    fn name(&self) -> &str {
        self.inner.task()
    }
    #[getter]
    fn tick_ms(&self) -> i64 {
        self.inner.tick_ms()
    }
    #[getter]
    fn attempt(&self) -> u32 {
        self.inner.attempt()
    }
    #[getter]
    fn try_number(&self) -> u32 {
        self.inner.try_number()
    }
    #[getter]
    fn token(&self) -> u64 {
        self.inner.token().0
    }
    #[getter]
    fn idempotency_key(&self) -> String {
        self.inner.idempotency_key()
    }
    #[getter]
    fn params(&self) -> &str {
        self.inner.params()
    }
    #[getter]
    fn checkpoint<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.inner.checkpoint())
    }
    #[getter]
    fn remaining(&self) -> f64 {
        self.inner.remaining().as_secs_f64()
    }

    /// Returns the reason why the handler must stop, or an empty string if it may continue.
    fn stop(&self) -> &'static str {
        self.inner.stop().as_str()
    }

    /// True once the lease has ended, and from shortly before a handler that must stop is given up.
    #[getter]
    fn is_out_of_time(&self) -> bool {
        self.inner.is_out_of_time()
    }

    /// Saves a checkpoint for the next attempt.
    fn save_checkpoint(&self, py: Python<'_>, data: &[u8]) -> PyResult<()> {
        self.call(py, |t| t.save_checkpoint(data))
    }

    #[getter]
    fn failure(&self) -> String {
        self.inner.failure_json()
    }

    fn note(&self, text: HostText) {
        self.inner.note(&text.0);
    }

    /// Reports the progress of the run, 0 to 1.
    fn progress(&self, done: f64) {
        self.inner.progress(done);
    }

    /// Raises if the run's lease may have expired.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, TaskContext::check)
    }

    /// Waits for a stop request. Returns false on a timeout.
    fn wait_stop(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<bool> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |t| Ok(t.wait_stop(timeout)))
    }

    /// Sleeps as required by the schedule's duty cycle and byte rate. Returns false if the handler
    /// must stop.
    fn pace(&self, py: Python<'_>, byte_count: u64) -> PyResult<bool> {
        self.call(py, |t| Ok(t.pace(byte_count)))
    }

    /// Returns the sleeps of `pace`, for a coroutine.
    fn pacing(&self, py: Python<'_>, byte_count: u64) -> PyResult<Pacing> {
        let inner = self.call(py, |t| Ok(t.pacing(byte_count)))?;
        Ok(Pacing { inner: ForkSafe::new(Mutex::new(inner)) })
    }

    /// Completes the task. `failure` is the error message if it failed.
    fn finish(&self, py: Python<'_>, failure: Option<HostText>) -> PyResult<()> {
        self.call(py, |t| {
            t.finish(failure.map_or(Ok(()), |reason| Err(reason.0)));
            Ok(())
        })
    }
}

/// An iterator over the sleeps that follow one unit of work, in seconds.
#[pyclass(frozen, module = "tenure._core")]
pub struct Pacing {
    inner: ForkSafe<Mutex<tenure::orchestrator::Pacing>>,
}

#[pymethods]
impl Pacing {
    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<f64>> {
        let pacing = self.inner.get(py)?;
        let next = || pacing.lock().unwrap_or_else(PoisonError::into_inner).next();
        guard(py, |_| (), || Ok(py.detach(next).map(|time| time.as_secs_f64())))
    }
}

/// Sends a request to Python through the inbox and waits for the response.
fn call_host(tag: u64, schedule: &str, target: &str) -> Option<HostResponse> {
    let (request, receiver) = HostRequest::new(schedule, target);
    inbox::push(InboxItem::Request { tag, request });
    // This wait needs no timeout, because the orchestrator applies its own: after 5 s it continues
    // without this callback's result.
    receiver.recv().ok()
}

/// A node and its orchestrator in virtual time.
#[pyclass(frozen, module = "tenure._core")]
pub struct Simulation {
    inner: ForkSafe<CoreSimulation>,
}

#[pymethods]
impl Simulation {
    #[new]
    fn new(py: Python<'_>, start_ms: u64, seed: u64) -> PyResult<Simulation> {
        let inner = guard(py, |_| (), || CoreSimulation::new(start_ms, seed))?;
        Ok(Simulation { inner: ForkSafe::new(inner) })
    }

    /// Returns the simulation's orchestrator.
    fn orchestrator(&self, py: Python<'_>) -> PyResult<Orchestrator> {
        Ok(Orchestrator {
            inner: ForkSafe::new(self.inner.get(py)?.orchestrator().clone()),
            node: None,
            number: 0,
        })
    }

    /// Registers a kind of task. `next_task` returns the tasks of that kind.
    fn handle(&self, py: Python<'_>, kind: &str) -> PyResult<()> {
        let sim = self.inner.get(py)?;
        guard(py, |_| (), || sim.handle(kind))
    }

    /// Advances virtual time until a task is due or `until_ms` is reached. Returns the task, if
    /// any.
    fn next_task(&self, py: Python<'_>, until_ms: u64) -> PyResult<Option<Task>> {
        let sim = self.inner.get(py)?;
        guard(py, |_| (), || Ok(py.detach(|| sim.next_task(until_ms)).map(Task::new)))
    }

    /// The current virtual time in UTC ms.
    #[getter]
    fn now_ms(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.inner.get(py)?.now_ms())
    }
}
