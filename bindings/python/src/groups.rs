//! Administration of replica groups and their servers. Statuses are returned as JSON.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use tenure::base::Result;
use tenure::node::Node;
use tenure::replication::{self, GROUP_SETTINGS, GroupConfig, GroupSpec};

use crate::args;
use crate::fork_safe::NodeBound;
use crate::json::to_json;

/// Returns the name, default and description of every group setting.
#[pyfunction]
pub fn group_settings() -> Vec<(&'static str, &'static str, &'static str)> {
    let settings = GROUP_SETTINGS.iter().map(|row| row.setting);
    settings.map(|s| (s.name, s.default, s.description)).collect()
}

fn config(settings: &BTreeMap<String, String>) -> Result<GroupConfig> {
    let mut config = GroupConfig::new();
    for (name, value) in settings {
        config.set(name, value)?;
    }
    Ok(config)
}

/// The operations of `tenure group`.
#[pyclass(frozen, module = "tenure._core")]
pub struct Groups(NodeBound<replication::Groups>);

impl Groups {
    pub fn new(node: &Node) -> Groups {
        Groups(NodeBound::new(node.groups(), node.clone()))
    }
}

#[pymethods]
impl Groups {
    #[allow(clippy::too_many_arguments)]
    fn create(
        &self,
        py: Python<'_>,
        group: String,
        replicas: Vec<String>,
        primary: Option<String>,
        force: bool,
        settings: BTreeMap<String, String>,
    ) -> PyResult<()> {
        self.0.call(py, |groups| {
            let config = config(&settings)?;
            let spec = GroupSpec { name: group, replicas, primary, config };
            groups.clone().force(force).create(spec)
        })
    }

    fn alter(
        &self,
        py: Python<'_>,
        group: &str,
        settings: BTreeMap<String, String>,
    ) -> PyResult<()> {
        self.0.call(py, |groups| groups.alter(group, config(&settings)?))
    }

    fn drop(&self, py: Python<'_>, group: &str, force: bool) -> PyResult<()> {
        self.0.call(py, |groups| groups.clone().force(force).drop(group))
    }

    fn add(
        &self,
        py: Python<'_>,
        group: &str,
        node: &str,
        replaces: Option<&str>,
        force: bool,
    ) -> PyResult<Option<u64>> {
        self.0.call(py, |groups| groups.clone().force(force).add(group, node, replaces))
    }

    fn remove(&self, py: Python<'_>, group: &str, node: &str) -> PyResult<Option<u64>> {
        self.0.call(py, |groups| groups.remove(group, node))
    }

    fn wait(
        &self,
        py: Python<'_>,
        migration: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let migration = args::migration(migration)?;
        self.0.wait(py, timeout, |groups, timeout| groups.wait(migration, timeout))
    }

    fn switchover(
        &self,
        py: Python<'_>,
        group: &str,
        to: Option<&str>,
        force: bool,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.0.wait(py, timeout, |groups, timeout| {
            groups.clone().force(force).switchover(group, to, timeout)
        })
    }

    fn failover(
        &self,
        py: Python<'_>,
        group: &str,
        to: Option<&str>,
        force: bool,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.0.wait(py, timeout, |groups, timeout| {
            groups.clone().force(force).failover(group, to, timeout)
        })
    }

    fn accept_loss(
        &self,
        py: Python<'_>,
        group: &str,
        node: Option<&str>,
        force: bool,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        self.0.wait(py, timeout, |groups, timeout| {
            groups.clone().force(force).accept_loss(group, node, timeout)
        })
    }

    fn pause(&self, py: Python<'_>, group: &str) -> PyResult<()> {
        self.0.call(py, |groups| groups.pause(group))
    }

    fn resume(&self, py: Python<'_>, group: &str) -> PyResult<()> {
        self.0.call(py, |groups| groups.resume(group))
    }

    fn confirm(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, |groups| groups.confirm())
    }

    fn status(&self, py: Python<'_>, group: &str) -> PyResult<String> {
        to_json(py, &self.0.call(py, |groups| groups.status(group))?)
    }

    fn history(&self, py: Python<'_>, group: &str, limit: &Bound<'_, PyAny>) -> PyResult<String> {
        let limit = args::count("limit", limit)?;
        to_json(py, &self.0.call(py, |groups| groups.history(group, limit))?)
    }

    fn list(&self, py: Python<'_>) -> PyResult<String> {
        to_json(py, &self.0.call(py, replication::Groups::list)?)
    }
}

/// The operations of `tenure server`.
#[pyclass(frozen, module = "tenure._core")]
pub struct Servers(NodeBound<replication::Servers>);

impl Servers {
    pub fn new(node: &Node) -> Servers {
        Servers(NodeBound::new(node.servers(), node.clone()))
    }
}

#[pymethods]
impl Servers {
    fn evacuate(&self, py: Python<'_>, node: &str) -> PyResult<()> {
        self.0.call(py, |servers| servers.evacuate(node))
    }

    fn restore(&self, py: Python<'_>, node: &str) -> PyResult<()> {
        self.0.call(py, |servers| servers.restore(node))
    }

    fn decommission(&self, py: Python<'_>, nodes: Vec<String>) -> PyResult<()> {
        self.0.call(py, |servers| servers.decommission(nodes))
    }

    fn wait(&self, py: Python<'_>, node: &str, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        self.0.wait(py, timeout, |servers, timeout| servers.wait(node, timeout))
    }

    fn list(&self, py: Python<'_>) -> PyResult<String> {
        to_json(py, &self.0.call(py, replication::Servers::list)?)
    }
}
