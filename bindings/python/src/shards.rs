//! Bindings of the shard service.

use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};
use tenure::base::text::excerpt;
use tenure::base::{Error, LocalTime, Status};
use tenure::gate::{RouteDenial, RouteRef};
use tenure::node;
use tenure::replication::{
    BalanceMode, ExplainSubject, LogPosition, PlanScenario, ReadDecision, ReadLevel, ReadTicket,
    Redirect, ReplicationOptions, RouteGroup, RouteRange, RouteReplica, ShardHost, ShardLocation,
    ShardOwner, Shards as Core, parse_ranges,
};

use crate::args::{self, HostText};
use crate::errors::{guard, invalid, raise, raise_with_reason};
use crate::fork_safe::NodeBound;
use crate::gate::{already_finished, denied};
use crate::group_permit::GroupPermit;
use crate::host::ShardPlug;
use crate::json::to_json;

/// The fields of `ShardLocation`, in declaration order.
pub type LocationFields = (String, String, String, u64);

/// The fields of `RouteReplica`, in declaration order.
pub type ReplicaFields = (String, String, bool, bool);

/// The fields of `RouteGroup`, with the primary as an index into the replicas.
type GroupFields = (String, Option<u64>, Option<usize>, Vec<ReplicaFields>);

/// The routing table's version, shard ranges and groups. A range consists of its first shard, its
/// last shard, and the index of its group.
type RoutingFields = (u64, Vec<(u32, u32, usize)>, Vec<GroupFields>);

/// Epoch and offset.
pub type PositionFields = (u64, u64);

pub fn location_fields(location: ShardLocation) -> LocationFields {
    (location.group, location.node, location.address, location.epoch)
}

pub fn replica_fields(replicas: Vec<RouteReplica>) -> Vec<ReplicaFields> {
    replicas.into_iter().map(|r| (r.node, r.address, r.in_sync, r.is_reachable)).collect()
}

pub fn log_position((epoch, offset): PositionFields) -> LogPosition {
    LogPosition { epoch, offset }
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
    pub fn open(
        py: Python<'_>,
        node: &node::Node,
        plug: Option<&ShardPlug>,
        options: &str,
    ) -> PyResult<Shards> {
        let options = ReplicationOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let host = plug.map(|plug| plug.host() as Arc<dyn ShardHost>);
        let open = || py.detach(|| node.shards(host, &options));
        let inner = guard(py, |reason| node.poison(reason), open)?;
        Ok(Shards { routes: inner.routes().ok(), inner: NodeBound::new(inner, node.clone()) })
    }

    fn routes(&self, py: Python<'_>) -> PyResult<RouteRef> {
        self.inner.object.get(py)?;
        let none = || Error::new(Status::Misuse, "the shard service was opened without a host");
        self.routes.ok_or_else(|| raise(py, &none()))
    }
}

#[pymethods]
impl Shards {
    /// Registers the node and starts calling the host.
    fn start(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.call(py, Core::start)
    }

    fn define(
        &self,
        py: Python<'_>,
        number: &Bound<'_, PyAny>,
        owners: Vec<(String, String)>,
        force: bool,
    ) -> PyResult<()> {
        let number = args::count("number", number)?;
        self.inner.call(py, |s| {
            let mut parsed = Vec::new();
            for (group, shards) in owners {
                parsed.push(ShardOwner { group, ranges: parse_ranges(&shards)? });
            }
            s.define(number, &parsed, force)
        })
    }

    fn migrate(
        &self,
        py: Python<'_>,
        shards: &str,
        group: &str,
        max_pause: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Option<u64>> {
        let max_pause = max_pause.map(|value| args::duration("max_pause", value)).transpose()?;
        self.inner.call(py, |s| s.migrate(&parse_ranges(shards)?, group, max_pause))
    }

    fn abort(&self, py: Python<'_>, migration: &Bound<'_, PyAny>) -> PyResult<()> {
        let migration = args::migration(migration)?;
        self.inner.call(py, |s| s.abort(migration))
    }

    fn balance(&self, py: Python<'_>, mode: &str) -> PyResult<()> {
        let mode = match mode {
            "on" => BalanceMode::On,
            "off" => BalanceMode::Off,
            "now" => BalanceMode::Now,
            other => {
                let message = format!("expected on, off or now, not {:?}", excerpt(other));
                return Err(invalid(py, "mode", message));
            }
        };
        self.inner.call(py, |s| s.balance(mode))
    }

    fn assign(&self, py: Python<'_>, shards: &str, group: &str) -> PyResult<()> {
        self.inner.call(py, |s| s.assign(&parse_ranges(shards)?, group))
    }

    /// Waits for a migration to finish.
    fn wait(
        &self,
        py: Python<'_>,
        migration: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let migration = args::migration(migration)?;
        self.inner.wait(py, timeout, |s, timeout| s.wait(migration, timeout))
    }

    /// Returns the result of a dry run as JSON.
    fn plan(&self, py: Python<'_>, balance: bool, decommission: Vec<String>) -> PyResult<String> {
        to_json(py, &self.inner.call(py, |s| s.plan(&PlanScenario { balance, decommission }))?)
    }

    /// Returns the explanations for a name, for a migration ID or for everything, as JSON.
    fn explain(&self, py: Python<'_>, subject: Option<&Bound<'_, PyAny>>) -> PyResult<String> {
        let subject = match subject {
            None => ExplainSubject::All,
            Some(name) if name.is_instance_of::<PyString>() => {
                ExplainSubject::Name(args::utf8("subject", name)?)
            }
            Some(id) => ExplainSubject::Migration(args::migration(id)?),
        };
        to_json(py, &self.inner.call(py, |s| s.explain(subject))?)
    }

    /// Returns the shard ranges as JSON.
    fn ranges(&self, py: Python<'_>) -> PyResult<String> {
        to_json(py, &self.inner.call(py, Core::ranges)?)
    }

    /// Returns the migrations as JSON.
    fn migrations(&self, py: Python<'_>) -> PyResult<String> {
        to_json(py, &self.inner.call(py, Core::migrations)?)
    }

    fn role(&self, py: Python<'_>, group: &str) -> PyResult<&'static str> {
        Ok(self.inner.call(py, |s| s.role(group))?.as_str())
    }

    fn peers(&self, py: Python<'_>, group: &str) -> PyResult<Vec<ReplicaFields>> {
        self.inner.call(py, |s| s.peers(group)).map(replica_fields)
    }

    /// Gives up this node's primary role in a group. Returns the name of the new primary.
    fn resign(
        &self,
        py: Python<'_>,
        group: &str,
        to: Option<String>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.inner.wait(py, timeout, |s, timeout| s.resign(group, to.as_deref(), timeout))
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
        let group = |g: RouteGroup| (g.name, g.epoch, g.primary, replica_fields(g.replicas));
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
        self.inner.wait(py, timeout, |s, timeout| s.wait_routing(version, timeout))
    }

    fn report_unhealthy(&self, py: Python<'_>, reason: HostText) -> PyResult<()> {
        self.inner.call(py, |s| s.report_unhealthy(&reason.0))
    }

    fn report_healthy(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.call(py, Core::report_healthy)
    }

    fn set_persistence(&self, py: Python<'_>, persistence: HostText) -> PyResult<()> {
        self.inner.call(py, |s| s.set_persistence(persistence.0.parse()?))
    }

    fn report_link(&self, py: Python<'_>, group: &str, is_up: bool) -> PyResult<()> {
        self.inner.call(py, |s| s.report_link(group, is_up))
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

    /// See [`GroupPermit::finish_at`].
    fn finish_at(
        &self,
        py: Python<'_>,
        permit: &GroupPermit,
        access: (u64, bool),
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        permit.finish_at(py, &self.inner, access, timeout)
    }

    /// See [`GroupPermit::submit_finish_at`].
    fn submit_finish_at(
        &self,
        py: Python<'_>,
        permit: &GroupPermit,
        access: (u64, bool),
        timeout: &Bound<'_, PyAny>,
        tag: u64,
    ) -> PyResult<bool> {
        permit.submit_finish_at(py, &self.inner, access, timeout, tag)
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

    /// Fails unless `permit` also covers `shards`, which must belong to the permit's group.
    fn extend(&self, py: Python<'_>, permit: &GroupPermit, shards: Vec<u32>) -> PyResult<()> {
        let routes = self.routes(py)?;
        let own = permit.gate().ok_or_else(|| already_finished(py))?;
        for shard in shards {
            if routes.gate(shard).map_err(|reason| shard_denied(py, shard, reason))? != own {
                return Err(shard_denied(py, shard, RouteDenial::Away));
            }
        }
        Ok(())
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
        let permit = self.inner.wait(py, timeout, |s, t| s.enter_copy(number, epoch, t))?;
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
        self.inner.call(py, |s| s.begin_read(level)).map(|read| read.started.as_micros())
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
            let started = LocalTime::from_micros(started_us);
            let read = ReadTicket { started, level: ReadLevel::parse(level)? };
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
    fn closed_ms(&self, py: Python<'_>, group: &str) -> PyResult<Option<u64>> {
        self.inner.call(py, |s| s.closed_time(group))
    }

    /// Closes the shard service.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.inner.call(py, |s| s.close(timeout))
    }
}
