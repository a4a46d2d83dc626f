//! The bridge from the core to lock services implemented in Python. A *lock service* is an external
//! system that stores the locks in place of the ledger. `host_calls` describes how calls reach
//! Python. In the methods that complete a call, `number` is the call ID that `take` returned.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tenure::base::{Error, Result, Status};
use tenure::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder};

use crate::args::{self, HostText};
use crate::errors::{host_error, invalid};
use crate::host_calls::HostCalls;

enum ServiceResponse {
    Token(u64),
    Held(u64),
    Done(bool),
    Holder(Option<ReportedHolder>),
    Failed(Error),
}

struct ServiceCall {
    method: &'static str,
    key: Vec<u8>,
    token: u64,
    ttl: f64,
    timeout: f64,
}

struct ServiceBridge {
    node_id: String,
    caps: Capabilities,
    calls: HostCalls<ServiceCall, ServiceResponse>,
}

fn workers_exited() -> Error {
    Error::new(Status::Unavailable, "the lock service's worker threads have exited")
}

fn unexpected_response() -> Error {
    Error::new(Status::ServiceFailed, "the lock service returned the wrong type of response")
}

impl ServiceBridge {
    fn call(
        &self,
        method: &'static str,
        key: &[u8],
        token: u64,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<ServiceResponse> {
        let (ttl, timeout) = (ttl.as_secs_f64(), timeout.as_secs_f64());
        let call = ServiceCall { method, key: key.to_vec(), token, ttl, timeout };
        match self.calls.call(call).ok_or_else(workers_exited)? {
            ServiceResponse::Failed(error) => Err(error),
            response => Ok(response),
        }
    }
}

fn acquire_outcome(response: ServiceResponse) -> Result<AcquireOutcome> {
    match response {
        ServiceResponse::Token(token) => Ok(AcquireOutcome::Acquired { token }),
        ServiceResponse::Held(token) => Ok(AcquireOutcome::Held { token }),
        _ => Err(unexpected_response()),
    }
}

fn done(response: ServiceResponse) -> Result<bool> {
    match response {
        ServiceResponse::Done(done) => Ok(done),
        _ => Err(unexpected_response()),
    }
}

/// Forwards the core's lock service calls to Python. The core drops this object once the node is
/// closed and no call is in progress.
pub struct PythonLockService(Arc<ServiceBridge>);

impl Drop for PythonLockService {
    fn drop(&mut self) {
        self.0.calls.close();
    }
}

impl LockService for PythonLockService {
    fn node_id(&self) -> Result<String> {
        Ok(self.0.node_id.clone())
    }

    fn capabilities(&self) -> Capabilities {
        self.0.caps
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<AcquireOutcome> {
        self.0.call("try_acquire", key, 0, ttl, timeout).and_then(acquire_outcome)
    }

    fn release(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        self.0.call("release", key, token, Duration::ZERO, timeout).and_then(done)
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        self.0.call("renew", key, token, ttl, timeout).and_then(done)
    }

    fn holder(&self, key: &[u8], timeout: Duration) -> Result<Option<ReportedHolder>> {
        match self.0.call("holder", key, 0, Duration::ZERO, timeout)? {
            ServiceResponse::Holder(holder) => Ok(holder),
            _ => Err(unexpected_response()),
        }
    }

    fn acquire(&self, key: &[u8], ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        self.0.call("acquire", key, 0, ttl, wait).and_then(acquire_outcome)
    }
}

/// Queue of lock service calls, which Python worker threads execute. The constructor's arguments
/// after `node_id` are the service's capabilities, with durations in seconds.
#[pyclass(frozen, module = "tenure._core")]
pub struct Plug(Arc<ServiceBridge>);

impl Plug {
    pub fn service(&self) -> Arc<dyn LockService> {
        Arc::new(PythonLockService(self.0.clone()))
    }

    fn respond(&self, id: u64, response: ServiceResponse) {
        self.0.calls.respond(id, response);
    }
}

#[pymethods]
impl Plug {
    #[new]
    #[allow(clippy::too_many_arguments)]
    fn new(
        node_id: &Bound<'_, PyAny>,
        fencing: bool,
        renew: bool,
        wait: bool,
        fair: bool,
        linearizable_reads: bool,
        ttl_granularity: &Bound<'_, PyAny>,
        ttl_min: &Bound<'_, PyAny>,
        ttl_max: &Bound<'_, PyAny>,
    ) -> PyResult<Plug> {
        let caps = Capabilities {
            fencing,
            renew,
            wait,
            fair,
            linearizable_reads,
            ttl_granularity: args::duration("ttl_granularity", ttl_granularity)?,
            ttl_min: args::duration("ttl_min", ttl_min)?,
            ttl_max: args::duration("ttl_max", ttl_max)?,
        };
        let node_id = args::utf8("node_id", node_id)?.to_owned();
        Ok(Plug(Arc::new(ServiceBridge { node_id, caps, calls: HostCalls::default() })))
    }

    /// Waits for the next call. Returns its ID, method, key, token, TTL and timeout, and whether
    /// another worker thread is needed. Returns `None` when this thread should exit.
    #[allow(clippy::type_complexity)]
    fn take<'py>(
        &self,
        py: Python<'py>,
        idle: f64,
    ) -> PyResult<Option<(u64, &'static str, Bound<'py, PyBytes>, u64, f64, f64, bool)>> {
        let taken = self.0.calls.take(py, idle)?;
        Ok(taken.map(|(id, c, needs_worker)| {
            (id, c.method, PyBytes::new(py, &c.key), c.token, c.ttl, c.timeout, needs_worker)
        }))
    }

    /// Completes an acquire call: the lock was acquired.
    fn acquired(&self, number: u64, token: u64) {
        self.respond(number, ServiceResponse::Token(token));
    }

    /// Completes an acquire call: the lock is busy. `token` is the holder's token, or 0 if unknown.
    fn held(&self, number: u64, token: u64) {
        self.respond(number, ServiceResponse::Held(token));
    }

    /// Completes a release or renew call. `done` is false if the grant no longer existed.
    fn done(&self, number: u64, done: bool) {
        self.respond(number, ServiceResponse::Done(done));
    }

    /// Completes a `holder` call. `node` is `None` if the lock is free.
    fn holding(
        &self,
        py: Python<'_>,
        number: u64,
        node: Option<String>,
        token: u64,
        remaining: Option<f64>,
    ) -> PyResult<()> {
        let remaining = match remaining.map(Duration::try_from_secs_f64) {
            None => None,
            Some(Ok(duration)) => Some(duration),
            Some(Err(_)) => {
                return Err(invalid(py, "remaining", "not a valid duration in seconds"));
            }
        };
        self.respond(
            number,
            ServiceResponse::Holder(node.map(|node| ReportedHolder { node, token, remaining })),
        );
        Ok(())
    }

    /// Completes a call with an error.
    fn failed(&self, number: u64, code: i32, message: HostText) {
        self.respond(number, ServiceResponse::Failed(host_error(code, message.0)));
    }

    /// Fails all pending and future calls.
    fn close(&self) {
        self.0.calls.close();
    }
}
