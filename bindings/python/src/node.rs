//! Nodes, and the fields of their listings and events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use tenure::base::{Config, Key, SessionId, Status, Token};
use tenure::http::{self, OpsRequest};
use tenure::ledger::HistoryRange;
use tenure::node::{self, Event, GossipKeyChange};
use tenure::status;

use crate::args;
use crate::catalog::{Catalog, CatalogPlug, CheckPlug};
use crate::errors::{guard, invalid, raise};
use crate::fork_safe::{ForkSafe, NodeBound};
use crate::gate::Gate;
use crate::grant_table::GrantTable;
use crate::granter::{Granter, IssuedLeaseFields, issued_lease_fields};
use crate::groups::{Groups, Servers};
use crate::host::ShardPlug;
use crate::inbox::{self, InboxItem};
use crate::json::to_json;
use crate::listing::lock_infos;
use crate::orchestrator::Orchestrator;
use crate::plug::Plug;
use crate::replica::Replica;
use crate::session::Session;
use crate::shards::Shards;
use crate::statements::Statements;
use crate::watch::{GroupWatch, PeerWatch, Watch};

/// Timeout for closing a garbage-collected node.
const DROP_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Status, headers and body of an HTTP response.
type ResponseFields = (u16, Vec<(&'static str, String)>, String);

/// The last claimed tick of a job: job name, tick in Unix milliseconds, fencing token, claiming
/// node, and age of the claim in milliseconds.
type JobTickFields = (Vec<u8>, i64, u64, String, u64);

/// A node. `number` identifies its items in the inbox.
#[pyclass(frozen, module = "tenure._core")]
pub struct Node {
    inner: ForkSafe<node::Node>,
    number: u64,
    engine: &'static str,
    watched: AtomicBool,
    grants: Arc<GrantTable>,
}

/// Builds a configuration from a dict of setting names and string values.
fn config(py: Python<'_>, settings: &Bound<'_, PyDict>) -> PyResult<Config> {
    let mut config = Config::new();
    for (name, value) in settings.iter() {
        let (name, value) = (name.extract::<String>()?, value.extract::<String>()?);
        config.set(&name, &value).map_err(|e| raise(py, &e))?;
    }
    Ok(config)
}

impl Node {
    fn wrap(&self, session: node::Session) -> Session {
        Session::new(session, self.inner.clone(), self.may_block(), self.grants.clone())
    }

    fn call<T: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&node::Node) -> tenure::base::Result<T> + Send,
    ) -> PyResult<T> {
        let node = self.inner.get(py)?;
        guard(py, |reason| node.poison(reason), || py.detach(|| f(node)))
    }
}

#[pymethods]
impl Node {
    #[new]
    #[pyo3(signature = (settings, number, plug=None))]
    fn new(
        py: Python<'_>,
        settings: &Bound<'_, PyDict>,
        number: u64,
        plug: Option<&Plug>,
    ) -> PyResult<Node> {
        let config = config(py, settings)?;
        if config.get("delivery").map_err(|e| raise(py, &e))? != "thread" {
            return Err(invalid(py, "delivery", "Python supports only \"thread\" delivery"));
        }
        let service = plug.map(Plug::service);
        let open = || match service {
            Some(service) => node::Node::open_with_service(&config, service),
            None => node::Node::open(&config),
        };
        let open = || http::open(&config, open);
        let node = guard(py, |_| (), || py.detach(open))?;
        let engine = node.status().engine.as_str();
        Ok(Node {
            inner: ForkSafe::new(node),
            number,
            engine,
            watched: AtomicBool::new(false),
            grants: Arc::default(),
        })
    }

    /// The node ID.
    #[getter]
    fn id(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.inner.get(py)?.id().to_string())
    }

    /// Whether the node persists its locks in a data directory.
    #[getter]
    fn durable(&self) -> bool {
        matches!(self.engine, "durable" | "raft")
    }

    /// Whether calls may block and must therefore release the GIL. This is true for every node
    /// except an in-memory node.
    #[getter]
    fn may_block(&self) -> bool {
        self.engine != "memory"
    }

    /// Returns the node's default session.
    fn session(&self, py: Python<'_>) -> PyResult<Session> {
        Ok(self.wrap(self.inner.get(py)?.session()))
    }

    /// Returns the unreleased grant objects of all sessions, or only those that have `token`.
    #[pyo3(signature = (token = None))]
    fn grants<'py>(&self, py: Python<'py>, token: Option<u64>) -> Vec<Bound<'py, PyAny>> {
        self.grants.find(py, token)
    }

    /// Waits until the node is ready.
    fn wait_ready(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |n| n.wait_ready(timeout))
    }

    /// Returns the cluster members as JSON.
    fn members(&self, py: Python<'_>) -> PyResult<String> {
        let members = self.call(py, |n| n.members())?;
        to_json(py, &members)
    }

    /// Returns recent cluster events as JSON. Includes ledger events only if their sequence number
    /// is above `after`.
    fn events(&self, py: Python<'_>, after: u64, timeout: &Bound<'_, PyAny>) -> PyResult<String> {
        let timeout = args::duration("timeout", timeout)?;
        let range = HistoryRange { after, ..HistoryRange::latest(u64::MAX) };
        let events = self.call(py, |n| Ok(status::events::events(n, range.clone(), timeout)))?;
        to_json(py, &events)
    }

    /// Returns the leases that gates campaign for, as JSON.
    fn gate_leases(&self, py: Python<'_>) -> PyResult<String> {
        let leases = self.call(py, |n| n.gate_leases())?;
        to_json(py, &leases)
    }

    /// Transfers Raft leadership to another member.
    fn transfer_leader(&self, py: Python<'_>, to: Option<String>) -> PyResult<()> {
        self.call(py, |n| n.transfer_leader(to.as_deref()))
    }

    /// Raises the ledger's feature level to that of the members.
    fn finish_upgrade(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |n| n.finish_upgrade())
    }

    /// Raises a limit of the ledger.
    fn raise_limit(&self, py: Python<'_>, setting: String, value: u64) -> PyResult<()> {
        self.call(py, |n| n.raise_limit(&setting, value))
    }

    /// Permanently removes a member from the cluster.
    fn remove_member(&self, py: Python<'_>, name: String, force: bool) -> PyResult<()> {
        self.call(py, |n| n.remove_member(&name, force))
    }

    /// Creates a join token.
    fn join_token_create(
        &self,
        py: Python<'_>,
        node_id: String,
        ttl: &Bound<'_, PyAny>,
    ) -> PyResult<String> {
        let ttl = args::duration("ttl", ttl)?;
        self.call(py, |n| n.join_token_create(&node_id, ttl))
    }

    /// Returns the cluster's ACL.
    fn acl(&self, py: Python<'_>) -> PyResult<String> {
        self.call(py, |n| n.acl())
    }

    /// Replaces the cluster's ACL.
    fn set_acl(&self, py: Python<'_>, text: String) -> PyResult<()> {
        self.call(py, |n| n.set_acl(&text))
    }

    /// Returns each client's resource usage as JSON.
    fn client_usage(&self, py: Python<'_>) -> PyResult<String> {
        let usage = self.call(py, |n| n.client_usage())?;
        to_json(py, &usage)
    }

    /// Returns the remote address and the peer's name for each open connection.
    fn connected_peers(&self, py: Python<'_>) -> PyResult<Vec<(String, String)>> {
        self.call(py, |n| n.connected_peers())
    }

    /// Opens another session.
    fn open_session(
        &self,
        py: Python<'_>,
        name: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
    ) -> PyResult<Session> {
        let (name, ttl) = (args::utf8("name", name)?, args::duration("ttl", ttl)?);
        Ok(self.wrap(self.call(py, |n| n.open_session(name, ttl))?))
    }

    /// Creates an orchestrator. `options` is JSON.
    fn orchestrator(&self, py: Python<'_>, options: &str, number: u64) -> PyResult<Orchestrator> {
        let node = self.inner.get(py)?;
        Orchestrator::open(py, node, node.session(), options, number)
    }

    /// Opens the node's replica of a group. `options` is JSON.
    fn replica(
        &self,
        py: Python<'_>,
        group: &str,
        plug: &ShardPlug,
        options: &str,
    ) -> PyResult<Replica> {
        Replica::open(py, self.inner.get(py)?, group, plug, options)
    }

    fn groups(&self, py: Python<'_>) -> PyResult<Groups> {
        Ok(Groups::new(self.inner.get(py)?))
    }

    fn servers(&self, py: Python<'_>) -> PyResult<Servers> {
        Ok(Servers::new(self.inner.get(py)?))
    }

    /// Opens the shard service. `options` is JSON.
    fn shards(&self, py: Python<'_>, plug: Option<&ShardPlug>, options: &str) -> PyResult<Shards> {
        Shards::open(py, self.inner.get(py)?, plug, options)
    }

    /// Opens the catalog for a host that supports the given object kinds. `position` is the catalog
    /// position that the host has stored, or empty if the host has none.
    fn catalog(
        &self,
        py: Python<'_>,
        plug: &CatalogPlug,
        checks: Option<&CheckPlug>,
        position: &[u8],
        kinds: Vec<String>,
    ) -> PyResult<Catalog> {
        Catalog::open(py, self.inner.get(py)?, plug, checks, position, kinds)
    }

    /// Opens a gate.
    fn gate(
        &self,
        py: Python<'_>,
        name: &Bound<'_, PyAny>,
        settings: &Bound<'_, PyDict>,
    ) -> PyResult<Gate> {
        let name = args::utf8("name", name)?;
        let overrides = config(py, settings)?;
        let gate = self.call(py, |n| n.gate(name, &overrides))?;
        Ok(Gate(NodeBound::new(gate, self.inner.get(py)?.clone())))
    }

    /// Waits to acquire the granter's lock and returns the granter.
    fn granter(
        &self,
        py: Python<'_>,
        lock: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<Granter> {
        let (lock, ttl) = (args::bytes("key", lock)?, args::duration("ttl", ttl)?);
        let timeout = args::timeout(timeout)?;
        let granter = self.call(py, |n| n.granter(lock, ttl, timeout))?;
        Ok(Granter(NodeBound::new(granter, self.inner.get(py)?.clone())))
    }

    /// Lists the leases that granters have issued.
    fn issued_leases(
        &self,
        py: Python<'_>,
        prefix: &Bound<'_, PyAny>,
    ) -> PyResult<Vec<IssuedLeaseFields>> {
        let prefix = args::bytes("prefix", prefix)?;
        Ok(self
            .call(py, |n| n.issued_leases(prefix, usize::MAX))?
            .into_iter()
            .map(issued_lease_fields)
            .collect())
    }

    /// Claims one tick of a job, so that no other node runs that tick. Returns the fencing token,
    /// or 0 if the tick was already claimed.
    fn once(&self, py: Python<'_>, job: &Bound<'_, PyAny>, tick_ms: i64) -> PyResult<u64> {
        let job = args::bytes("job", job)?;
        self.call(py, |n| match n.once(job, tick_ms) {
            Ok(token) => Ok(token.0),
            Err(e) if e.status() == Status::Exists => Ok(0),
            Err(e) => Err(e),
        })
    }

    /// Lists the last claimed ticks of jobs.
    fn job_ticks(&self, py: Python<'_>, prefix: &Bound<'_, PyAny>) -> PyResult<Vec<JobTickFields>> {
        let prefix = args::bytes("prefix", prefix)?;
        let fields = |tick: node::JobTick| {
            (tick.job.as_bytes().to_vec(), tick.tick_ms, tick.token.0, tick.node, tick.age_ms)
        };
        Ok(self.call(py, |n| n.job_ticks(prefix, usize::MAX))?.into_iter().map(fields).collect())
    }

    /// Returns one page of the locks whose keys start with `prefix`.
    fn locks<'py>(
        &self,
        py: Python<'py>,
        prefix: &Bound<'py, PyAny>,
        after: Option<&Bound<'py, PyAny>>,
        limit: usize,
        holders: &Bound<'py, PyAny>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let prefix = args::bytes("prefix", prefix)?;
        let after = after.map(args::key).transpose()?;
        lock_infos(holders, self.call(py, |n| n.locks_after(prefix, after.as_ref(), limit))?)
    }

    fn session_processes(
        &self,
        py: Python<'_>,
        sessions: Vec<u64>,
    ) -> PyResult<Vec<Option<String>>> {
        let sessions = Vec::from_iter(sessions.into_iter().map(SessionId));
        self.call(py, |n| Ok(n.session_processes(&sessions)))
    }

    /// Watches one key or, if `prefix` is true, all keys that start with `name`.
    fn watch_locks(
        &self,
        py: Python<'_>,
        name: &Bound<'_, PyAny>,
        prefix: bool,
    ) -> PyResult<Watch> {
        let name = args::bytes(if prefix { "prefix" } else { "key" }, name)?;
        let watch = self.call(py, |n| if prefix { n.watch_prefix(name) } else { n.watch(name) })?;
        Ok(Watch::new(watch, self.inner.get(py)?.clone()))
    }

    /// Returns the gossip peers as JSON.
    fn peers(&self, py: Python<'_>) -> PyResult<String> {
        let peers = self.call(py, |n| n.peers())?;
        to_json(py, &peers)
    }

    /// Watches for changes of peer state.
    fn watch_peers(&self, py: Python<'_>) -> PyResult<PeerWatch> {
        let watch = self.call(py, |n| n.watch_peers())?;
        Ok(PeerWatch::new(watch, self.inner.get(py)?.clone()))
    }

    /// Watches the primaries and replicas of the groups whose names start with `prefix`.
    fn watch_groups(&self, py: Python<'_>, prefix: &str) -> PyResult<GroupWatch> {
        let watch = self.call(py, |node| node.groups().watch(prefix))?;
        Ok(GroupWatch::new(watch, self.inner.get(py)?.clone()))
    }

    /// Installs, activates, removes or rotates a gossip key. Returns the key's ID.
    fn gossip_key(&self, py: Python<'_>, action: &str, key: u32) -> PyResult<u32> {
        let change = match action {
            "install" => GossipKeyChange::Install,
            "use" => GossipKeyChange::Use(key),
            "remove" => GossipKeyChange::Remove(key),
            "rotate" => GossipKeyChange::Rotate,
            _ => {
                let text = format_args!("expected install, use, remove or rotate, not {action:?}");
                return Err(invalid(py, "action", text));
            }
        };
        self.call(py, |n| n.gossip_key(change))
    }

    /// Opens a session that replaces the session identified by `secret`.
    fn take_over(
        &self,
        py: Python<'_>,
        name: &Bound<'_, PyAny>,
        secret: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        keep: bool,
    ) -> PyResult<Session> {
        let (name, ttl) = (args::utf8("name", name)?, args::duration("ttl", ttl)?);
        let secret = args::bytes("secret", secret)?;
        let secret = secret.try_into().map_err(|_| {
            invalid(py, "secret", format_args!("expected 16 bytes, not {}", secret.len()))
        })?;
        let secret = u128::from_le_bytes(secret);
        Ok(self.wrap(self.call(py, |n| n.take_over(name, ttl, secret, keep))?))
    }

    /// Returns the node's status as JSON.
    fn status(&self, py: Python<'_>) -> PyResult<String> {
        let node = self.inner.get(py)?;
        let status = py.detach(|| node.status());
        to_json(py, &status)
    }

    /// Handles an HTTP request. Returns the status, headers and body.
    fn ops(
        &self,
        py: Python<'_>,
        method: &str,
        target: &str,
        headers: &str,
    ) -> PyResult<ResponseFields> {
        let request = OpsRequest::from_header_lines(method, target, headers);
        let response = self.call(py, |n| Ok(http::handle(n, &request)))?;
        Ok((response.status, response.headers, response.body))
    }

    /// Opens a context for executing SQL statements.
    fn statements(&self, py: Python<'_>) -> PyResult<Statements> {
        Ok(Statements::new(tenure::statements::Statements::new(self.inner.get(py)?)))
    }

    /// Starts delivering the node's events to the inbox.
    fn watch(&self, py: Python<'_>) -> PyResult<()> {
        if self.watched.swap(true, SeqCst) {
            return Ok(());
        }
        let number = self.number;
        let listener: node::EventListener = Box::new(move |event: &Event| {
            inbox::push(InboxItem::Event { node: number, event: event.clone() })
        });
        self.call(py, |n| n.subscribe(listener).map(|_| ()))
    }

    /// Returns the part of a close's timeout that running jobs get, in seconds.
    fn jobs_timeout(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<f64> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |n| Ok(n.jobs_timeout(timeout).as_secs_f64()))
    }

    /// Drains the node. Fails if work remains.
    fn drain(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |n| n.drain(timeout)?.check_complete())
    }

    /// Closes the node. Fails in a forked child.
    fn close(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<()> {
        let timeout = args::duration("timeout", timeout)?;
        self.call(py, |n| n.close(timeout))
    }

    /// Closes a garbage-collected node. An in-memory or durable node is closed on the calling
    /// thread. A node that may have to wait for another process is closed on a worker thread.
    fn close_dropped(&self, py: Python<'_>) {
        let Ok(node) = self.inner.get(py) else { return };
        let close = |node: &node::Node| {
            if let Err(error) = node.close(DROP_CLOSE_TIMEOUT) {
                tracing::warn!(node = %node.id(), %error, "cannot close a garbage-collected node");
            }
        };
        if matches!(self.engine, "memory" | "durable") {
            py.detach(|| close(node));
            return;
        }
        let other = node.clone();
        if let Err(error) = node.workers().submit(Box::new(move || close(&other))) {
            tracing::warn!(
                node = %node.id(),
                %error,
                "cannot close a garbage-collected node; its locks will expire"
            );
        }
    }
}

/// Returns the keyword arguments for `tenure.Event`.
pub fn event_fields<'py>(py: Python<'py>, event: &Event) -> PyResult<Bound<'py, PyDict>> {
    let fields = PyDict::new(py);
    let set_grant = |kind: &str, session: &SessionId, key: &Key, token: &Token| {
        fields.set_item("kind", kind)?;
        fields.set_item("session", session.0)?;
        fields.set_item("key", PyBytes::new(py, key.as_bytes()))?;
        fields.set_item("token", token.0)
    };
    match event {
        Event::AtRisk { session, key, token, remaining } => {
            set_grant("at_risk", session, key, token)?;
            fields.set_item("remaining", remaining.as_secs_f64())?;
        }
        Event::Lost { session, key, token, reason } => {
            set_grant("lost", session, key, token)?;
            fields.set_item("reason", reason.as_str())?;
        }
        Event::RevokeRequested { session, key, token, by, reason, force_after } => {
            set_grant("revoke_requested", session, key, token)?;
            fields.set_item("by", by)?;
            fields.set_item("reason", reason)?;
            fields.set_item("remaining", force_after.map(|t| t.as_secs_f64()))?;
        }
        Event::Gate { name, event, phase, reason, epoch } => {
            fields.set_item("phase", phase.name())?;
            fields.set_item("reason", reason.map(|reason| reason.name()))?;
            fields.set_item("epoch", epoch)?;
            crate::gate::event_fields(&fields, name, event)?;
        }
        Event::ShardMigration { id, event, note } => {
            fields.set_item("kind", format!("shard_migration_{event}"))?;
            fields.set_item("token", id)?;
            fields.set_item("reason", note)?;
        }
        Event::RoutingChanged { version } => {
            fields.set_item("kind", "routing_changed")?;
            fields.set_item("version", version)?;
        }
        Event::Poisoned { message } => {
            fields.set_item("kind", "poisoned")?;
            fields.set_item("reason", message)?;
        }
    }
    Ok(fields)
}
