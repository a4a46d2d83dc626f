//! Bindings of the shard service.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tenure::base::{Error, Result, Status, interrupt};
use tenure::gate::{RouteDenial, RouteRef, Verdict};
use tenure::node;
use tenure::replication::{
    LogPosition, ReadDecision, ReadLevel, ReadTicket, Redirect, RouteGroup, RouteRange,
    RouteReplica, ShardCommand, ShardHost, ShardLocation, ShardOptions, Shards as Core,
};

use crate::args;
use crate::errors::{guard, raise, raise_with_reason};
use crate::fork_safe::NodeBound;
use crate::gate::denied;
use crate::group_permit::GroupPermit;
use crate::host::ShardPlug;
use crate::inbox::{self, InboxItem, OperationOutcome};

/// The fields of `ShardLocation`, in declaration order.
pub type LocationFields = (String, String, String, u64);

/// The fields of `RouteGroup`, with the primary as an index into the replicas.
type GroupFields = (String, u64, Option<usize>, Vec<(String, String, bool, bool)>);

/// The routing table's version, shard ranges and groups. A range consists of its first shard, its
/// last shard, and the index of its group.
type RoutingFields = (u64, Vec<(u32, u32, usize)>, Vec<GroupFields>);

/// Epoch and offset.
type PositionFields = (u64, u64);

pub fn location_fields(location: ShardLocation) -> LocationFields {
    (location.group, location.node, location.address, location.epoch)
}

fn log_position((epoch, offset): PositionFields) -> LogPosition {
    LogPosition { epoch, offset }
}

fn require_held(verdict: Verdict, epoch: u64) -> Result<()> {
    let message = "cannot acknowledge the write: the replicas did not confirm it in time, or the \
                   lease was lost; it may still take effect";
    match verdict {
        Verdict::Held => Ok(()),
        Verdict::Uncertain => Err(Error::new(Status::Uncertain, message).with_token(epoch)),
    }
}

/// The shard service of a node.
#[pyclass(frozen, module = "tenure._core")]
pub struct Shards {
    inner: NodeBound<Core>,
    /// The lock-free routing table, or `None` if the service was opened without a host.
    routes: Option<RouteRef>,
}

/// Builds the exception for a read or write that this node rejects. `subject` names the shard or
/// the group.
#[cold]
fn route_denied(py: Python<'_>, subject: &str, why: RouteDenial) -> PyErr {
    let text = match why {
        RouteDenial::Gate(reason) => return denied(py, reason),
        RouteDenial::Away => "owned by another group; call redirect() to find its primary",
        RouteDenial::Frozen => "frozen for a cutover; retry after the routing has changed",
        RouteDenial::Unknown => "no such shard, or the routing table is not loaded yet",
        RouteDenial::Migrating => "a migration is in progress; retry after it has finished",
    };
    raise_with_reason(py, &Error::new(Status::Denied, format!("{subject}: {text}")), why.name())
}

#[cold]
fn shard_denied(py: Python<'_>, shard: u32, why: RouteDenial) -> PyErr {
    route_denied(py, &format!("shard {shard}"), why)
}

impl Shards {
    pub fn new(inner: Core, node: node::Node) -> Shards {
        Shards { routes: inner.routes().ok(), inner: NodeBound::new(inner, node) }
    }

    pub fn open(
        py: Python<'_>,
        node: &node::Node,
        plug: Option<&ShardPlug>,
        options: &str,
    ) -> PyResult<Shards> {
        let options = ShardOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let host = plug.map(|plug| plug.host() as Arc<dyn ShardHost>);
        let open = || py.detach(|| node.shards(host, &options));
        Ok(Shards::new(guard(py, |reason| node.poison(reason), open)?, node.clone()))
    }

    fn routes(&self, py: Python<'_>) -> PyResult<RouteRef> {
        self.inner.object.get(py)?;
        let none = || Error::new(Status::Misuse, "the shard service was opened without a host");
        self.routes.ok_or_else(|| raise(py, &none()))
    }

    fn wait_for<R: Send>(
        &self,
        py: Python<'_>,
        timeout: &Bound<'_, PyAny>,
        wait: impl FnOnce(&Core, Duration) -> Result<R> + Send,
    ) -> PyResult<R> {
        let timeout = args::timeout(timeout)?.unwrap_or(Duration::MAX);
        self.inner.call(py, |s| wait(s, timeout))
    }
}

#[pymethods]
impl Shards {
    /// Registers the node and starts calling the host.
    fn start(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.call(py, Core::start)
    }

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

    /// Switches a group over. Returns the name of the new primary.
    fn switchover(
        &self,
        py: Python<'_>,
        group: &str,
        to: Option<String>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.wait_for(py, timeout, |s, timeout| s.switchover(group, to.as_deref(), timeout))
    }

    /// Like `switchover`, but must be called on the group's primary, and needs no `admin`
    /// permission.
    fn resign(
        &self,
        py: Python<'_>,
        group: &str,
        to: Option<String>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.wait_for(py, timeout, |s, timeout| s.resign(group, to.as_deref(), timeout))
    }

    /// Returns the primary that serves a shard.
    fn locate(&self, py: Python<'_>, shard: u32) -> PyResult<LocationFields> {
        self.inner.call(py, |s| s.locate(shard)).map(location_fields)
    }

    /// Returns where to send a rejected request, or `None` if the host should keep the request and
    /// retry it after the routing changes.
    fn redirect(&self, py: Python<'_>, shard: u32) -> PyResult<Option<LocationFields>> {
        Ok(match self.inner.call(py, |s| s.redirect(shard))? {
            Redirect::Wait => None,
            Redirect::Moved(location) => Some(location_fields(location)),
        })
    }

    /// Returns a snapshot of the routing table.
    fn routing(&self, py: Python<'_>) -> PyResult<RoutingFields> {
        let routing = self.inner.call(py, Core::routing)?;
        let range = |r: RouteRange| (r.shards.first, r.shards.last, r.group);
        let replica = |r: RouteReplica| (r.node, r.address, r.in_sync, r.is_reachable);
        let group = |g: RouteGroup| -> GroupFields {
            (g.name, g.epoch, g.primary, g.replicas.into_iter().map(replica).collect())
        };
        let ranges = routing.ranges.into_iter().map(range).collect();
        Ok((routing.version, ranges, routing.groups.into_iter().map(group).collect()))
    }

    /// Returns the routing version.
    fn routing_version(&self, py: Python<'_>) -> PyResult<u64> {
        self.inner.call(py, |s| Ok(s.routing_version()))
    }

    /// Waits until the routing version exceeds `version`. Returns the current version.
    fn wait_routing(
        &self,
        py: Python<'_>,
        version: u64,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<u64> {
        self.wait_for(py, timeout, |s, timeout| s.wait_routing(version, timeout))
    }

    /// Records that a replica holds the log up to `position`.
    fn confirmed(
        &self,
        py: Python<'_>,
        group: &str,
        replica_id: u64,
        position: PositionFields,
    ) -> PyResult<()> {
        self.inner.call(py, |s| {
            s.confirmed(group, replica_id, log_position(position));
            Ok(())
        })
    }

    /// Finishes a write and waits for the replicas. Raises `UncertainError` if the write must not
    /// be acknowledged.
    fn finish_at(
        &self,
        py: Python<'_>,
        permit: &GroupPermit,
        offset: u64,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        let write = permit.take(py)?;
        self.inner.call(py, |_| {
            // The blocking `finish_at` of the `tenure` crate cannot be interrupted, so call the
            // asynchronous form and wait for its verdict here.
            let ((sender, receiver), epoch) = (sync_channel(1), write.epoch());
            write.finish_at(offset, timeout, Box::new(move |verdict| _ = sender.send(verdict)));
            let verdict = interrupt::receive_within(&receiver, timeout);
            require_held(verdict.unwrap_or(Verdict::Uncertain), epoch)
        })
    }

    /// Like `finish_at`, but never waits. Returns true if the write may be acknowledged at once.
    /// Returns false if the verdict is still pending; the result then arrives in the inbox under
    /// `tag`.
    fn submit_finish_at(
        &self,
        py: Python<'_>,
        permit: &GroupPermit,
        offset: u64,
        timeout: &Bound<'_, PyAny>,
        tag: u64,
    ) -> PyResult<bool> {
        let timeout = args::duration("timeout", timeout)?;
        let write = permit.take(py)?;
        self.inner.call(py, |_| {
            // Holds the verdict if it arrives before this call returns, and `None` otherwise.
            let immediate = Arc::new(OnceLock::new());
            let (slot, epoch) = (immediate.clone(), write.epoch());
            let done = move |verdict: Verdict| {
                if slot.set(Some(verdict)).is_err() {
                    let outcome = require_held(verdict, epoch)
                        .map_or_else(OperationOutcome::Failed, |()| OperationOutcome::Released);
                    inbox::push(InboxItem::Done { tag, outcome });
                }
            };
            write.finish_at(offset, timeout, Box::new(done));
            let verdict = *immediate.get_or_init(|| None);
            verdict.map_or(Ok(false), |verdict| require_held(verdict, epoch).map(|()| true))
        })
    }

    /// Admits a write to `shard` and `others`, which must all belong to one group, and returns the
    /// gate's permit.
    fn enter(&self, py: Python<'_>, shard: u32, others: Vec<u32>) -> PyResult<GroupPermit> {
        let permit =
            self.routes(py)?.enter(shard).map_err(|reason| shard_denied(py, shard, reason))?;
        for other in others {
            permit.extend(other).map_err(|reason| shard_denied(py, other, reason))?;
        }
        Ok(GroupPermit::new(permit.into_group_permit()))
    }

    /// Returns whether `permit` also covers `shards`, which is the case if they belong to the
    /// permit's group.
    fn extend(&self, py: Python<'_>, permit: &GroupPermit, shards: Vec<u32>) -> PyResult<bool> {
        let routes = self.routes(py)?;
        for shard in shards {
            let gate = routes.gate(shard).map_err(|reason| shard_denied(py, shard, reason))?;
            if permit.gate() != Some(gate) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Admits a write to all shards of a group.
    fn enter_all(&self, py: Python<'_>, group: &str) -> PyResult<GroupPermit> {
        self.routes(py)?;
        let permit = self.inner.call(py, |s| Ok(s.enter_all(group)))?;
        let subject = || format!("the shards of group {group}");
        permit.map(GroupPermit::new).map_err(|reason| route_denied(py, &subject(), reason))
    }

    /// Admits a batch of copied data for the migration with ID `number`. `epoch` is the epoch of
    /// the source primary that sent the batch. Returns the permit and the target group.
    fn enter_copy(
        &self,
        py: Python<'_>,
        number: u64,
        epoch: u64,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<(GroupPermit, String)> {
        let permit = self.wait_for(py, timeout, |s, t| s.enter_copy(number, epoch, t))?;
        let group = permit.group().to_owned();
        Ok((GroupPermit::for_copy(permit), group))
    }

    /// Admits a host-internal write to a group and returns the gate's permit.
    fn enter_group(&self, py: Python<'_>, group: &str) -> PyResult<GroupPermit> {
        let gate = self.inner.call(py, |s| s.gate(group))?;
        gate.enter().map(GroupPermit::new).map_err(|reason| denied(py, reason))
    }

    /// Checks that this node may serve reads of a shard now, and returns a *stamp*: a number that
    /// changes whenever the shard's routing entry or the gate's epoch changes. Equal stamps before
    /// and after a read prove that this node owned the shard throughout.
    fn check(&self, py: Python<'_>, shard: u32) -> PyResult<u64> {
        self.routes(py)?.check(shard).map_err(|reason| shard_denied(py, shard, reason))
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
        applied: PositionFields,
    ) -> PyResult<(&'static str, Option<PositionFields>)> {
        let decision = self.inner.call(py, |s| {
            let read = ReadTicket { started_us, level: ReadLevel::parse(level)? };
            s.may_read(&read, shard, log_position(applied))
        })?;
        Ok(match decision {
            ReadDecision::Serve => ("serve", None),
            ReadDecision::Wait(position) => ("wait", Some((position.epoch, position.offset))),
            ReadDecision::Request => ("request", None),
            ReadDecision::Forward => ("forward", None),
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

    /// Returns a group's closed timestamp in UTC ms: all writes that started before that time have
    /// finished.
    fn closed_ms(&self, py: Python<'_>, group: &str) -> PyResult<u64> {
        self.inner.call(py, |s| s.closed_time(group))
    }

    /// Closes the shard service.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.inner.call(py, |s| s.close(timeout))
    }
}
