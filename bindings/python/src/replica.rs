//! Bindings of a node's replica of one group.

use pyo3::prelude::*;
use tenure::node::Node;
use tenure::replication::{Replica as Core, ReplicaOptions};

use crate::args::{self, HostText};
use crate::errors::{guard, raise};
use crate::fork_safe::NodeBound;
use crate::gate::denied;
use crate::group_permit::GroupPermit;
use crate::host::ShardPlug;
use crate::json::to_json;
use crate::shards::{
    LocationFields, PositionFields, ReplicaFields, location_fields, log_position, replica_fields,
};

/// A node's replica of one group.
#[pyclass(frozen, module = "tenure._core")]
pub struct Replica {
    inner: NodeBound<Core>,
    #[pyo3(get)]
    group: String,
}

impl Replica {
    pub fn open(
        py: Python<'_>,
        node: &Node,
        group: &str,
        plug: &ShardPlug,
        options: &str,
    ) -> PyResult<Replica> {
        let options = ReplicaOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let host = plug.host();
        let open = || py.detach(|| node.replica(group, host, &options));
        let inner = guard(py, |reason| node.poison(reason), open)?;
        Ok(Replica { inner: NodeBound::new(inner, node.clone()), group: group.to_owned() })
    }
}

#[pymethods]
impl Replica {
    /// Admits a client write and returns the gate's permit.
    fn enter(&self, py: Python<'_>) -> PyResult<GroupPermit> {
        let gate = self.inner.object.get(py)?.gate();
        gate.enter().map(GroupPermit::new).map_err(|reason| denied(py, reason))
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

    /// Returns whether a write would be admitted now.
    fn is_open(&self, py: Python<'_>) -> bool {
        self.inner.object.get(py).is_ok_and(|replica| replica.gate().check().is_ok())
    }

    /// Returns the group's primary, if one is known.
    fn primary(&self, py: Python<'_>) -> PyResult<Option<LocationFields>> {
        self.inner.call(py, |replica| Ok(replica.primary().map(location_fields)))
    }

    /// Returns the group's status as JSON.
    fn status(&self, py: Python<'_>) -> PyResult<String> {
        to_json(py, &self.inner.call(py, Core::status)?)
    }

    fn role(&self, py: Python<'_>) -> PyResult<&'static str> {
        Ok(self.inner.call(py, Core::role)?.as_str())
    }

    fn peers(&self, py: Python<'_>) -> PyResult<Vec<ReplicaFields>> {
        self.inner.call(py, Core::peers).map(replica_fields)
    }

    /// Registers the node and starts calling the host.
    fn start(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.call(py, Core::start)
    }

    fn report_unhealthy(&self, py: Python<'_>, reason: HostText) -> PyResult<()> {
        self.inner.call(py, |replica| replica.report_unhealthy(&reason.0))
    }

    fn report_healthy(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.call(py, Core::report_healthy)
    }

    fn report_link(&self, py: Python<'_>, is_up: bool) -> PyResult<()> {
        self.inner.call(py, |replica| replica.report_link(is_up))
    }

    fn set_priority(&self, py: Python<'_>, priority: &Bound<'_, PyAny>) -> PyResult<()> {
        let priority = args::count("priority", priority)?;
        self.inner.call(py, |replica| replica.set_priority(priority))
    }

    fn set_persistence(&self, py: Python<'_>, persistence: HostText) -> PyResult<()> {
        self.inner.call(py, |replica| replica.set_persistence(persistence.0.parse()?))
    }

    /// Records that a replica holds the log up to `position`.
    fn confirmed(&self, py: Python<'_>, replica_id: u64, position: PositionFields) -> PyResult<()> {
        self.inner.call(py, |replica| {
            replica.confirmed(replica_id, log_position(position));
            Ok(())
        })
    }

    /// Gives up the primary role. Returns the name of the new primary.
    fn resign(
        &self,
        py: Python<'_>,
        to: Option<&str>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.inner.wait(py, timeout, |replica, timeout| replica.resign(to, timeout))
    }

    fn wait_registered(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        self.inner.wait(py, timeout, |replica, timeout| replica.wait_registered(timeout))
    }

    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.inner.call(py, |replica| replica.close(timeout))
    }
}
