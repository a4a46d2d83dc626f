//! Status of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::base::code::code_enum;
use crate::base::platform::HAS_RAW_CLONE;
use crate::base::{CollectTree, FeatureLevel, Status, json};
use crate::engine::EngineKind;
use crate::engine::lock_service::plug::Capabilities;
use crate::gate::{GateMode, GateStatus, is_wiped_by_kernel};
use crate::node::clocks::ClockStatus;
use crate::node::context::NodeContext;
use crate::node::core::NodeCore;

code_enum! {
    /// Whether a node accepts calls.
    pub enum NodeLifecycle {
        /// The node accepts calls.
        Running = "running",
        /// The node has failed; see [`NodeStatus::poisoned`].
        Poisoned = "poisoned",
        /// The host has closed the node.
        Closed = "closed",
        /// The node belongs to the parent of this process.
        Forked = "forked",
    }
}

code_enum! {
    /// How a cluster authorizes its clients.
    pub enum AclMode {
        /// Every client has full access.
        All = "all",
        /// Permissions depend on the client's name.
        ByName = "by name",
    }
}

/// A node's status, for operators and monitoring. The C and Python APIs return it as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct NodeStatus {
    /// The library's version.
    pub version: &'static str,
    /// Feature level of this release. Increases with each release that adds operations or messages.
    pub level: u16,
    /// The ledger's feature level, and the first release with that level. Increases when an upgrade
    /// is finished. Present only on durable nodes, and on members once the cluster has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ledger_level: Option<(u16, &'static str)>,
    /// Digests of the ledger's decisions in hexadecimal, by log index. All members must have the
    /// same digest for an index. Present only on members that have peers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub decision_digests: BTreeMap<u64, String>,
    /// The node ID.
    pub node_id: String,
    /// Where the ledger is.
    pub engine: EngineKind,
    /// Whether the node accepts calls.
    pub state: NodeLifecycle,
    /// Why the node is poisoned and rejects all calls.
    pub poisoned: Option<String>,
    /// Unsafe options in effect, ideally none. A gate's entries are prefixed with its name.
    pub unsafe_options: Vec<String>,
    /// Number of sessions in the ledger. On a client, this field and the next three cover only the
    /// client's own sessions.
    pub sessions: u64,
    /// Number of lock names in use.
    pub keys: u64,
    /// Number of grants plus the number of waiting requests.
    pub locks: u64,
    /// Last fencing token issued. On a client, the highest token that it has received.
    pub last_token: u64,
    /// Number of times that an advance of the ledger clock was capped. One log entry can advance
    /// the clock by only a limited amount, even if the leader has measured a longer gap since the
    /// previous entry.
    pub clock_clamped: u64,
    /// Number of unreadable log entries skipped since the node was opened. Should be 0.
    pub skipped_entries: u64,
    /// Present only on members, because a client would need an RPC to read the mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acl: Option<AclMode>,
    /// Capabilities of the host's lock service, if the node uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock_service: Option<LockServiceStatus>,
    /// Clock and machine anomaly counters.
    pub clock: ClockStatus,
    /// Status of each gate, whether open or closed. A gate is listed until the host shuts it down
    /// with `Gate::close`.
    pub gates: Vec<GateStatus>,
    /// This member's or client's view of the cluster.
    #[cfg(feature = "cluster")]
    pub cluster: Option<crate::node::ClusterStatus>,
    /// Gossip status, if gossip is enabled. The status contains the revision of the peer list, the
    /// IDs of the gossip keys and this node's own health. It also counts the sent, received and
    /// dropped datagrams.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg(feature = "cluster")]
    pub gossip: Option<crate::node::peers::GossipStatus>,
}

pub(in crate::node) fn of(core: &NodeCore) -> NodeStatus {
    let context = &core.context;
    // A poisoned or forked node still has a status; its counts are 0.
    let engine = if context.is_forked() { None } else { Some(&context.engine) };
    let counts = engine.and_then(|engine| engine.local_counts().ok()).unwrap_or_default();
    let gates: Vec<GateStatus> = core.gates.iter().map(|g| g.status()).collect();
    let storage = context.storage();
    // With `data_dir_create`, a wiped data directory can be mistaken for a new one. In a cluster,
    // the other members detect the wipe, so only a standalone node is at risk.
    let unmarked = storage.as_ref().is_some_and(|storage| !storage.is_marked)
        && context.config.get("listen").is_ok_and(str::is_empty)
        && context.config.flag("data_dir_create").unwrap_or(true);
    let unmarked = unmarked.then(|| {
        "data_dir_create=true: a wiped data directory would be mistaken for a new one".to_owned()
    });
    let no_wipe_on_fork = HAS_RAW_CLONE && !gates.is_empty() && !is_wiped_by_kernel();
    let no_wipe_on_fork = no_wipe_on_fork.then(|| {
        "fork: gates stay open briefly in a child that the host creates with a raw clone(2)"
            .to_owned()
    });
    let gate_options =
        gates.iter().flat_map(|g| unsafe_options(g).map(move |m| format!("{}: {m}", g.name)));
    let capabilities = context.engine.lock_service().copied();
    let service_options = capabilities
        .into_iter()
        .flat_map(|c| service_unsafe_options(context, c))
        .map(str::to_owned);
    let unsafe_options = unmarked
        .into_iter()
        .chain(no_wipe_on_fork)
        .chain(service_options)
        .chain(gate_options)
        .collect();
    let state = match context.check() {
        Ok(()) => NodeLifecycle::Running,
        Err(e) if e.status() == Status::Forked => NodeLifecycle::Forked,
        Err(e) if e.status() == Status::Closed => NodeLifecycle::Closed,
        Err(_) => NodeLifecycle::Poisoned,
    };
    let ledger_level = storage.as_ref().and_then(|storage| storage.ledger_level);
    let digests = storage.iter().flat_map(|storage| &storage.decision_digests);
    #[cfg_attr(not(feature = "cluster"), expect(unused_mut))]
    let mut status = NodeStatus {
        version: env!("CARGO_PKG_VERSION"),
        level: FeatureLevel::supported().0,
        ledger_level: ledger_level.map(|level| (level.0, level.release())),
        decision_digests: digests
            .map(|(at, digest)| (*at, format!("{:016x}", digest.0)))
            .collect_tree(),
        node_id: context.id.to_string(),
        engine: context.engine.kind(),
        state,
        poisoned: context.poison_message().map(str::to_owned),
        unsafe_options,
        sessions: counts.sessions,
        keys: counts.keys,
        locks: counts.locks,
        last_token: counts.last_token,
        clock_clamped: counts.clamped,
        skipped_entries: storage.map_or(0, |storage| storage.skipped_entries),
        acl: None,
        lock_service: capabilities.map(|c| LockServiceStatus::of(&c)),
        clock: core.clock_counters.status(),
        gates,
        #[cfg(feature = "cluster")]
        cluster: None,
        #[cfg(feature = "cluster")]
        gossip: None,
    };
    #[cfg(feature = "cluster")]
    super::cluster_status::add_to(&mut status, core);
    status
}

/// Capabilities of a host's lock service.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // Named and explained in `plug::Capabilities`.
pub struct LockServiceStatus {
    pub fencing: bool,
    pub renew: bool,
    pub wait: bool,
    pub fair: bool,
    pub linearizable_reads: bool,
    #[serde(rename = "ttl_granularity_ms", with = "json::millis")]
    pub ttl_granularity: Duration,
    #[serde(rename = "ttl_min_ms", with = "json::millis")]
    pub ttl_min: Duration,
    #[serde(rename = "ttl_max_ms", with = "json::millis")]
    pub ttl_max: Duration,
}

impl LockServiceStatus {
    fn of(capabilities: &Capabilities) -> LockServiceStatus {
        LockServiceStatus {
            fencing: capabilities.fencing,
            renew: capabilities.renew,
            wait: capabilities.wait,
            fair: capabilities.fair,
            linearizable_reads: capabilities.linearizable_reads,
            ttl_granularity: capabilities.ttl_granularity,
            ttl_min: capabilities.ttl_min,
            ttl_max: capabilities.ttl_max,
        }
    }
}

/// Returns the unsafe options implied by a lock service's capabilities.
fn service_unsafe_options(
    context: &NodeContext,
    capabilities: Capabilities,
) -> impl Iterator<Item = &'static str> {
    let unfenced_gates =
        !capabilities.fencing && context.config.flag("service_unfenced_gates").unwrap_or(false);
    let options = [
        (
            !capabilities.fencing,
            "lock_service: no fencing, tokens come from a process-local counter",
        ),
        (!capabilities.renew, "lock_service: no renewals, a grant expires after its TTL"),
        (!capabilities.linearizable_reads, "lock_service: holder queries may be stale"),
        (unfenced_gates, "service_unfenced_gates=true"),
    ];
    options.into_iter().filter_map(|(enabled, name)| enabled.then_some(name))
}

/// Returns the unsafe options enabled by a gate's settings.
fn unsafe_options(gate: &GateStatus) -> impl Iterator<Item = &'static str> {
    let options = [
        (gate.mode == GateMode::Disabled, "gate.mode=disabled"),
        (gate.mode == GateMode::LogOnly, "gate.mode=log-only"),
        (gate.start_open, "gate.start_open=true"),
    ];
    options.into_iter().filter_map(|(enabled, name)| enabled.then_some(name))
}
