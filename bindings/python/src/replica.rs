//! Bindings of a node's replica of one group.

use pyo3::prelude::*;
use tenure::node::Node;
use tenure::replication::{Replica as Core, ShardOptions};

use crate::errors::{guard, raise};
use crate::fork_safe::NodeBound;
use crate::gate::denied;
use crate::group_permit::GroupPermit;
use crate::host::ShardPlug;
use crate::json::to_json;
use crate::shards::{LocationFields, Shards, location_fields};

/// A node's replica of one group. Operations that also apply to sharded hosts, such as `finish_at`,
/// are methods of the [`Shards`] object in the field `shards`.
#[pyclass(frozen, module = "tenure._core")]
pub struct Replica {
    inner: NodeBound<Core>,
    #[pyo3(get)]
    shards: Py<Shards>,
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
        let options = ShardOptions::from_json(options).map_err(|e| raise(py, &e))?;
        let host = plug.host();
        let open = || py.detach(|| node.replica(group, host, &options));
        let inner = guard(py, |reason| node.poison(reason), open)?;
        let shards = Py::new(py, Shards::new(inner.shards().clone(), node.clone()))?;
        Ok(Replica { inner: NodeBound::new(inner, node.clone()), shards, group: group.to_owned() })
    }
}

#[pymethods]
impl Replica {
    /// Admits a client write and returns the gate's permit.
    fn enter(&self, py: Python<'_>) -> PyResult<GroupPermit> {
        let gate = self.inner.object.get(py)?.gate();
        gate.enter().map(GroupPermit::new).map_err(|reason| denied(py, reason))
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
}
