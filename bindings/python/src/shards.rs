//! Shard service bindings, and the bridge to shard hosts implemented in Python.
//!
//! A *shard host* is the application's object that stores and replicates shards. A *group* is a set
//! of servers that replicate the same shards. `host_calls` describes how calls reach Python.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde_json::{Value, json};
use tenure::base::{Error, Result, Status};
use tenure::gate::{RouteDenial, RouteRef};
use tenure::node;
use tenure::node::shards::{
    CopyProgress, NodeLoad, ReadDecision, ReadLevel, ReadTicket, ShardCommand, ShardCopy,
    ShardHost, ShardLoad, ShardOptions, ShardRange, Shards as Core,
};

use crate::args::{self, HostText};
use crate::errors::{guard, host_error, raise, raise_with_reason};
use crate::fork_safe::NodeBound;
use crate::gate::{self, Permit, denied};
use crate::host_calls::HostCalls;

enum HostReply {
    Done,
    Position(u64),
    Progress(CopyProgress),
    Load(Option<NodeLoad>),
    Failed(Error),
}

/// The name of a host method, and its arguments as a JSON array.
type ShardHostCall = (&'static str, Value);
type ShardHostCalls = HostCalls<ShardHostCall, HostReply>;

fn unexpected_response() -> Error {
    Error::new(Status::ServiceFailed, "the shard host returned the wrong type of response")
}

/// Forwards the core's shard host callbacks to Python. The core drops it once the shard service is
/// closed and no callback is in progress.
struct PythonShardHost(Arc<ShardHostCalls>);

impl Drop for PythonShardHost {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl PythonShardHost {
    fn call(&self, method: &'static str, arguments: Value) -> Result<HostReply> {
        let workers_exited =
            || Error::new(Status::Unavailable, "the shard host's worker threads have exited");
        match self.0.call((method, arguments)).ok_or_else(workers_exited)? {
            HostReply::Failed(error) => Err(error),
            reply => Ok(reply),
        }
    }

    fn done(&self, method: &'static str, arguments: Value) -> Result<()> {
        match self.call(method, arguments)? {
            HostReply::Done => Ok(()),
            _ => Err(unexpected_response()),
        }
    }

    fn number(&self, method: &'static str, arguments: Value) -> Result<u64> {
        match self.call(method, arguments)? {
            HostReply::Position(position) => Ok(position),
            _ => Err(unexpected_response()),
        }
    }
}

/// The fields of `ShardCopy`.
fn copy_fields(copy: &ShardCopy) -> Value {
    json!({
        "id": copy.id, "shards": range_pairs(&copy.ranges), "source": copy.from,
        "epoch": copy.epoch.0,
        "to": copy.to, "target": copy.target, "address": copy.address,
        "target_epoch": copy.target_epoch.0,
    })
}

fn range_pairs(ranges: &[ShardRange]) -> Value {
    ranges.iter().map(|range| json!([range.first, range.last])).collect()
}

impl ShardHost for PythonShardHost {
    fn follow(&self, group: &str, primary: &str, address: &str, epoch: u64) -> Result<()> {
        self.done("follow", json!([group, primary, address, epoch]))
    }

    fn lead(&self, group: &str, epoch: u64, timeout: Duration) -> Result<()> {
        self.done("lead", json!([group, epoch, timeout.as_secs_f64()]))
    }

    fn position(&self, group: &str) -> Result<u64> {
        self.number("position", json!([group]))
    }

    fn acked(&self, group: &str, node: &str) -> Result<u64> {
        self.number("acked", json!([group, node]))
    }

    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        self.done("copy_begin", json!([copy_fields(copy)]))
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        match self.call("copy_poll", json!([copy_fields(copy)]))? {
            HostReply::Progress(progress) => Ok(progress),
            _ => Err(unexpected_response()),
        }
    }

    fn copy_finish(&self, copy: &ShardCopy, position: u64, timeout: Duration) -> Result<()> {
        self.done("copy_finish", json!([copy_fields(copy), position, timeout.as_secs_f64()]))
    }

    fn copy_cancel(&self, copy: &ShardCopy) -> Result<()> {
        self.done("copy_cancel", json!([copy_fields(copy)]))
    }

    fn unpark(&self, shards: &[ShardRange]) -> Result<()> {
        self.done("unpark", json!([range_pairs(shards)]))
    }

    fn drop_shards(&self, group: &str, shards: &[ShardRange], upto: u64) -> Result<()> {
        self.done("drop_shards", json!([group, range_pairs(shards), upto]))
    }

    fn drop_group(&self, group: &str) -> Result<()> {
        self.done("drop_group", json!([group]))
    }

    fn load(&self) -> Result<Option<NodeLoad>> {
        match self.call("load", json!([]))? {
            HostReply::Load(load) => Ok(load),
            _ => Err(unexpected_response()),
        }
    }
}

/// Queue of shard host calls, which Python worker threads execute.
#[pyclass(frozen, module = "tenure._core")]
pub struct ShardPlug(Arc<ShardHostCalls>);

#[pymethods]
impl ShardPlug {
    #[new]
    fn new() -> ShardPlug {
        ShardPlug(Arc::default())
    }

    /// Waits for the next call. Returns its ID, the method, its arguments as JSON, and whether
    /// another worker thread is needed. Returns `None` when this thread should exit.
    fn take(
        &self,
        py: Python<'_>,
        idle: f64,
    ) -> PyResult<Option<(u64, &'static str, String, bool)>> {
        let taken = self.0.take(py, idle)?;
        Ok(taken.map(|(id, (method, arguments), needs_worker)| {
            (id, method, arguments.to_string(), needs_worker)
        }))
    }

    /// Completes a call that has no result.
    fn done(&self, number: u64) {
        self.0.respond(number, HostReply::Done);
    }

    /// Completes a `position` or `acked` call.
    fn position(&self, number: u64, position: u64) {
        self.0.respond(number, HostReply::Position(position));
    }

    /// Completes a `copy_poll` call.
    fn progress(&self, number: u64, done: u64, total: u64, lag: u64, reachable: bool) {
        let progress = CopyProgress { done, total, lag, reachable };
        self.0.respond(number, HostReply::Progress(progress));
    }

    /// Completes a `load` call. Each shard is given as its number, bytes and requests per second.
    fn load(
        &self,
        number: u64,
        cpu: Option<f32>,
        p95_us: Option<u64>,
        size: Option<u64>,
        shards: Vec<(u32, u64, u64)>,
    ) {
        let shard = |(shard, bytes, requests)| ShardLoad { shard, bytes, requests };
        let shards = shards.into_iter().map(shard).collect();
        let load = NodeLoad { cpu, p95_us, bytes: size, shards };
        self.0.respond(number, HostReply::Load(Some(load)));
    }

    /// Completes a `load` call when the load is unknown.
    fn no_load(&self, number: u64) {
        self.0.respond(number, HostReply::Load(None));
    }

    /// Completes a call with an error.
    fn failed(&self, number: u64, code: i32, message: HostText) {
        self.0.respond(number, HostReply::Failed(host_error(code, message.0)));
    }

    /// Fails all pending and future calls.
    fn close(&self) {
        self.0.close();
    }
}

/// The shard service of a node.
#[pyclass(frozen, module = "tenure._core")]
pub struct Shards {
    inner: NodeBound<Core>,
    /// The lock-free routing table, or `None` without a host.
    routes: Option<RouteRef>,
}

/// Builds the exception for a rejected shard access.
#[cold]
fn route_denied(py: Python<'_>, shard: u32, why: RouteDenial) -> PyErr {
    let text = match why {
        RouteDenial::Gate(reason) => return denied(py, reason),
        RouteDenial::Away => "owned by another group; call locate() to find its primary",
        RouteDenial::Frozen => "frozen for a handover; retry after the host's unpark callback",
        RouteDenial::Unknown => "no such shard, or the routing table is not loaded yet",
    };
    raise_with_reason(py, &Error::new(Status::Denied, format!("shard {shard}: {text}")), why.name())
}

impl Shards {
    pub fn open(
        py: Python<'_>,
        node: &node::Node,
        plug: Option<&ShardPlug>,
        options: &str,
    ) -> PyResult<Shards> {
        let options = ShardOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let host = plug.map(|p| Arc::new(PythonShardHost(p.0.clone())) as Arc<dyn ShardHost>);
        let open = || py.detach(|| node.shards(host, &options));
        let inner = guard(py, |reason| node.poison(reason), open)?;
        let routes = inner.routes().ok();
        Ok(Shards { inner: NodeBound::new(inner, node.clone()), routes })
    }

    fn routes(&self, py: Python<'_>) -> PyResult<RouteRef> {
        self.inner.object.get(py)?;
        let none = || Error::new(Status::Misuse, "the shard service was opened without a host");
        self.routes.ok_or_else(|| raise(py, &none()))
    }

    fn wait_for(
        &self,
        py: Python<'_>,
        timeout: &Bound<'_, PyAny>,
        wait: impl FnOnce(&Core, Duration) -> Result<()> + Send,
    ) -> PyResult<()> {
        let timeout = args::timeout(timeout)?.unwrap_or(Duration::MAX);
        self.inner.call(py, |s| wait(s, timeout))
    }
}

#[pymethods]
impl Shards {
    /// Executes a JSON command. Returns the ID of the migration that it started, or 0.
    fn execute(&self, py: Python<'_>, command: &str) -> PyResult<u64> {
        self.inner.call(py, |s| s.execute(ShardCommand::from_json(command)?))
    }

    /// Waits for a migration to finish.
    fn wait(&self, py: Python<'_>, number: u64, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        self.wait_for(py, timeout, |s, timeout| s.wait(number, timeout))
    }

    /// Waits until an evacuating node has no primaries, or a decommissioning node is removed.
    fn wait_node(&self, py: Python<'_>, node: &str, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        self.wait_for(py, timeout, |s, timeout| s.wait_node(node, timeout))
    }

    /// Runs a query and returns the result as JSON.
    fn query(&self, py: Python<'_>, kind: &str, name: &str, number: u64) -> PyResult<String> {
        self.inner.call(py, |s| s.query(kind, name, number))
    }

    /// Returns where to send requests for a shard, as the fields of `ShardLocation`.
    fn locate(&self, py: Python<'_>, shard: u32) -> PyResult<(String, String, String, u64)> {
        let location = self.inner.call(py, |s| s.locate(shard))?;
        Ok((location.group, location.node, location.address, location.epoch))
    }

    /// Returns the replicas that must acknowledge a write to a group.
    fn acks(&self, py: Python<'_>, group: &str) -> PyResult<Vec<String>> {
        self.inner.call(py, |s| s.acks(group)).map(|names| names.to_vec())
    }

    /// Checks that a migration's data may be written on this node.
    fn may_copy(&self, py: Python<'_>, number: u64, epoch: u64) -> PyResult<()> {
        self.inner.call(py, |s| s.may_copy(number, epoch))
    }

    /// Admits a write to shards of one group and returns the gate's permit.
    fn enter(&self, py: Python<'_>, shard: u32, others: Vec<u32>) -> PyResult<Permit> {
        let permit =
            self.routes(py)?.enter(shard).map_err(|reason| route_denied(py, shard, reason))?;
        for other in others {
            permit.extend(other).map_err(|reason| route_denied(py, other, reason))?;
        }
        Ok(Permit::new(permit.into_gate_permit()))
    }

    /// Admits a host-internal write to a group and returns the gate's permit.
    fn enter_group(
        &self,
        py: Python<'_>,
        group: &str,
        write_class: &Bound<'_, PyAny>,
    ) -> PyResult<Permit> {
        let class = gate::write_class(py, args::utf8("write_class", write_class)?)?;
        let gate = self.inner.call(py, |s| s.gate(group))?;
        gate.enter_class(class).map(Permit::new).map_err(|reason| denied(py, reason))
    }

    /// Checks that this node may serve reads of a shard now, and returns its routing table entry.
    fn check(&self, py: Python<'_>, shard: u32) -> PyResult<u64> {
        self.routes(py)?.check(shard).map_err(|reason| route_denied(py, shard, reason))
    }

    /// Validates a consistency level and returns the read's start time in µs on the local clock.
    fn begin_read(&self, py: Python<'_>, level: &str) -> PyResult<u64> {
        self.inner.call(py, |s| s.begin_read(level)).map(|read| read.started_us)
    }

    /// Decides whether this replica may serve a read. Returns the fields of `ReadDecision`.
    fn may_read(
        &self,
        py: Python<'_>,
        started_us: u64,
        level: &str,
        shard: u32,
        applied: u64,
    ) -> PyResult<(&'static str, u64)> {
        let decision = self.inner.call(py, |s| {
            let read = ReadTicket { started_us, level: ReadLevel::parse(level)? };
            s.may_read(&read, shard, applied)
        })?;
        Ok(match decision {
            ReadDecision::Serve => ("serve", 0),
            ReadDecision::Wait(position) => ("wait", position),
            ReadDecision::Request => ("request", 0),
            ReadDecision::Forward => ("forward", 0),
        })
    }

    /// Builds a read-index request for the primary `peer`.
    fn read_index_request(&self, py: Python<'_>, peer: &str) -> PyResult<Py<PyBytes>> {
        let request = self.inner.call(py, |s| s.read_index_request(peer))?;
        Ok(PyBytes::new(py, &request).unbind())
    }

    /// Builds a primary's response to a read-index request.
    fn read_index_respond(&self, py: Python<'_>, request: &[u8]) -> PyResult<Py<PyBytes>> {
        let response = self.inner.call(py, |s| s.read_index_respond(request))?;
        Ok(PyBytes::new(py, &response).unbind())
    }

    /// Records a primary's read-index response.
    fn read_index_receive(&self, py: Python<'_>, response: &[u8]) -> PyResult<()> {
        self.inner.call(py, |s| s.read_index_receive(response))
    }

    /// Returns the time, in UTC ms, up to which a group has no write in flight.
    fn closed_ms(&self, py: Python<'_>, group: &str) -> PyResult<u64> {
        self.inner.call(py, |s| s.closed_time(group))
    }

    /// Closes the shard service.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.inner.call(py, |s| s.close(timeout))
    }
}
