//! The bridge to replica hosts and shard hosts implemented in Python.
//!
//! `host_calls` describes how calls from the core reach Python. In the methods that complete a
//! call, `number` is the call ID that `take` returned.

use std::sync::Arc;

use pyo3::prelude::*;
use serde_json::{Value, json};
use tenure::base::text::excerpt;
use tenure::base::{Error, Result, Status};
use tenure::replication::{
    CopyOutcome, CopyProgress, HostReport, LogPosition, NodeLoad, ReplicaHost, ReplicaPosition,
    ReplicationMode, ShardCopy, ShardHost, ShardLoad, ShardRange, Upstream,
};

use crate::args::HostText;
use crate::errors::{host_error, invalid};
use crate::host_calls::HostCalls;

enum HostReply {
    Done,
    Position(HostReport),
    Progress(CopyProgress),
    Load(Option<NodeLoad>),
    Failed(Error),
}

/// The ID of a host, the name of its method, and its arguments as a JSON array.
type ShardHostCall = (u64, &'static str, Value);
type ShardHostCalls = HostCalls<ShardHostCall, HostReply>;

fn unexpected_response() -> Error {
    Error::new(Status::ServiceFailed, "the host returned the wrong type of response")
}

/// Forwards the core's host callbacks to Python.
pub struct PythonHost {
    calls: Arc<ShardHostCalls>,
    id: u64,
    modes: Vec<ReplicationMode>,
}

impl PythonHost {
    fn call(&self, method: &'static str, arguments: Value) -> Result<HostReply> {
        let workers_exited =
            || Error::new(Status::Unavailable, "the host's worker threads have exited");
        match self.calls.call((self.id, method, arguments)).ok_or_else(workers_exited)? {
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

impl ReplicaHost for PythonHost {
    fn modes(&self) -> Vec<ReplicationMode> {
        self.modes.clone()
    }

    fn position(&self, group: &str) -> Result<HostReport> {
        match self.call("position", json!([group]))? {
            HostReply::Position(report) => Ok(report),
            _ => Err(unexpected_response()),
        }
    }

    fn follow(&self, group: &str, primary: Option<&Upstream>, epoch: u64) -> Result<()> {
        let primary = primary.map(|p| json!([p.node, p.address, p.replica_id]));
        self.done("follow", json!([group, primary, epoch]))
    }

    fn promote(&self, group: &str, epoch: u64) -> Result<()> {
        self.done("promote", json!([group, epoch]))
    }
}

impl ShardHost for PythonHost {
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        self.done("copy_begin", json!([copy_fields(copy)]))
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        match self.call("copy_poll", json!([copy_fields(copy)]))? {
            HostReply::Progress(progress) => Ok(progress),
            _ => Err(unexpected_response()),
        }
    }

    fn copy_finish(&self, copy: &ShardCopy, offset: u64) -> Result<()> {
        self.done("copy_finish", json!([copy_fields(copy), offset]))
    }

    fn copy_end(&self, copy: &ShardCopy, outcome: CopyOutcome) -> Result<()> {
        self.done("copy_end", json!([copy_fields(copy), outcome.as_str()]))
    }

    fn drop_shards(&self, group: &str, shards: &[ShardRange]) -> Result<()> {
        self.done("drop_shards", json!([group, range_pairs(shards)]))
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

fn mode(py: Python<'_>, name: &str) -> PyResult<ReplicationMode> {
    let found = ReplicationMode::ALL.iter().copied().find(|mode| mode.as_str() == name);
    found.ok_or_else(|| {
        invalid(py, "modes", format_args!("expected sync or async, not {:?}", excerpt(name)))
    })
}

/// The call's ID, the host's ID, the method, its arguments as JSON, and whether another worker
/// thread is needed.
type TakenCall = (u64, u64, &'static str, String, bool);

/// Queue of the calls to all hosts of a node, which Python worker threads execute.
#[pyclass(frozen, module = "tenure._core")]
pub struct HostQueue {
    calls: Arc<ShardHostCalls>,
}

#[pymethods]
impl HostQueue {
    #[new]
    fn new() -> HostQueue {
        HostQueue { calls: Arc::default() }
    }

    /// Waits for the next call. Returns `None` when this thread should exit.
    fn take(&self, py: Python<'_>, idle: f64) -> PyResult<Option<TakenCall>> {
        let taken = self.calls.take(py, idle)?;
        Ok(taken.map(|(number, (host, method, arguments), needs_worker)| {
            (number, host, method, arguments.to_string(), needs_worker)
        }))
    }

    /// Fails a call to a host that has been closed.
    fn reject(&self, number: u64) {
        self.calls.respond(number, HostReply::Failed(Error::from(Status::Closed)));
    }

    /// Fails all pending and future calls.
    fn close(&self) {
        self.calls.close();
    }
}

/// Connects one host to a [`HostQueue`].
#[pyclass(frozen, module = "tenure._core")]
pub struct ShardPlug {
    calls: Arc<ShardHostCalls>,
    id: u64,
    modes: Vec<ReplicationMode>,
}

impl ShardPlug {
    /// Returns a host that puts its calls on the queue.
    pub fn host(&self) -> Arc<PythonHost> {
        Arc::new(PythonHost { calls: self.calls.clone(), id: self.id, modes: self.modes.clone() })
    }
}

#[pymethods]
impl ShardPlug {
    #[new]
    fn new(py: Python<'_>, queue: &HostQueue, host: u64, modes: Vec<String>) -> PyResult<Self> {
        let modes = modes.iter().map(|name| mode(py, name)).collect::<PyResult<_>>()?;
        Ok(ShardPlug { calls: queue.calls.clone(), id: host, modes })
    }

    /// Completes a call that has no result.
    fn done(&self, number: u64) {
        self.calls.respond(number, HostReply::Done);
    }

    /// Completes a `position` call with an epoch and an offset, and the rest of a `HostReport`.
    #[pyo3(signature = (number, end, applied=None, refuses_clients=false))]
    fn position(&self, number: u64, end: (u64, u64), applied: Option<u64>, refuses_clients: bool) {
        let position = ReplicaPosition::At(LogPosition { epoch: end.0, offset: end.1 });
        let report = HostReport { position, applied, refuses_clients };
        self.calls.respond(number, HostReply::Position(report));
    }

    /// Completes a `position` call with the reason why the replica has no position. `reason` is a
    /// value of the Python enum `NoPosition`.
    fn no_position(&self, py: Python<'_>, number: u64, reason: &str) -> PyResult<()> {
        let position = match reason {
            "empty" => ReplicaPosition::Empty,
            "resyncing" => ReplicaPosition::Resyncing,
            "unknown" => ReplicaPosition::Unknown { epoch: None },
            _ => return Err(invalid(py, "reason", "expected empty, resyncing or unknown")),
        };
        self.calls.respond(number, HostReply::Position(position.into()));
        Ok(())
    }

    /// Completes a `position` call with only an epoch.
    fn unknown_offset(&self, number: u64, epoch: u64) {
        let position = ReplicaPosition::Unknown { epoch: (epoch != 0).then_some(epoch) };
        self.calls.respond(number, HostReply::Position(position.into()));
    }

    /// Completes a `copy_poll` call.
    fn progress(&self, number: u64, copied: u64, total: u64, offset: Option<u64>, reachable: bool) {
        let progress = CopyProgress { copied, total, offset, reachable };
        self.calls.respond(number, HostReply::Progress(progress));
    }

    /// Completes a `load` call. Each element of `shards` is a shard number, the size of that shard
    /// in bytes, and its requests per second.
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
        self.calls.respond(number, HostReply::Load(Some(load)));
    }

    /// Completes a `load` call when the load is unknown.
    fn no_load(&self, number: u64) {
        self.calls.respond(number, HostReply::Load(None));
    }

    /// Completes a call with an error.
    fn failed(&self, number: u64, code: i32, message: HostText) {
        self.calls.respond(number, HostReply::Failed(host_error(code, message.0)));
    }
}
