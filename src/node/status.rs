//! Status of a node.

use std::collections::BTreeMap;

use serde::Serialize;

use super::clocks::ClockStatus;
use super::context::NodeContext;
use super::core::NodeCore;
use crate::base::{FeatureLevel, Status};
use crate::client::{MemberInfo, MemberReport};
use crate::engine::{ClientEngine, ClusterEngine, EngineKind, RaftEngine};
use crate::gate::{GateMode, GateStatus, is_wiped_by_kernel};
use crate::net::NetStatus;
use crate::plug::Capabilities;

/// Status of a node, for people and monitoring. C and Python return it as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct NodeStatus {
    /// The library's version.
    pub version: &'static str,
    /// Feature level of this release. It rises with releases that add operations or messages.
    pub level: u16,
    /// Feature level that a release needs to read the ledger, and the first release that has it. It
    /// rises when an operation of a newer release is used. Only members and durable nodes have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ledger_level: Option<(u16, &'static str)>,
    /// The node's id.
    pub node_id: String,
    /// Kind of ledger: `memory`, `durable`, `raft` (a member of a cluster), `client`, or
    /// `plugged` (a lock service of the host).
    pub form: &'static str,
    /// `running`, `poisoned`, `closed` or `forked`.
    pub state: &'static str,
    /// Cause of the poisoning; empty for a node that was not poisoned.
    pub poisoned: String,
    /// Named weaker modes that are on. Those of a gate begin with its name. Empty is best.
    pub weaker_modes: Vec<String>,
    /// Number of sessions in the ledger. A client counts only its own here and in the next three
    /// fields.
    pub sessions: u64,
    /// Number of lock names in use.
    pub keys: u64,
    /// Number of grants and of waiting requests.
    pub locks: u64,
    /// Last fencing token given; on a client the largest of its own.
    pub last_token: u64,
    /// Number of times that an advance of the ledger's clock was cut to its largest step.
    pub clock_clamped: u64,
    /// Number of log entries that could not be read and were left out since the node was opened.
    /// Should be 0.
    pub skipped_entries: u64,
    /// Rights of a member's clients: `all` while every client may do everything, otherwise
    /// `by name`. Only a member knows them without a call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rights: Option<&'static str>,
    /// Capabilities of the host's lock service, if the node uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock_service: Option<LockServiceStatus>,
    /// Anomalies of the clocks and the machine.
    pub clock: ClockStatus,
    /// Status of each gate that has not been closed.
    pub gates: Vec<GateStatus>,
    /// The cluster, as this member or client sees it.
    pub cluster: Option<ClusterStatus>,
    /// Gossip, if it is on: revision of the list of peers, ids of the keys, local health, and
    /// datagrams sent, received, and dropped by reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gossip: Option<serde_json::Value>,
}

/// Member of a cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Member {
    /// The member's node id.
    pub name: String,
    /// Address at which the member can be reached.
    pub address: String,
    /// Set for a voter. A member without a vote is still catching up.
    pub voter: bool,
    /// Set for the leader.
    pub leader: bool,
    /// Index after the last log entry that this member has on disk. Only known to the leader.
    pub log_end: Option<u64>,
}

/// Answer of one member to [`super::Node::survey`].
#[derive(Clone, Debug, Serialize)]
pub struct SurveyedMember {
    /// Address at which the member was asked.
    pub address: String,
    /// The member's node id; `None` if the member did not answer.
    pub name: Option<String>,
    /// Present term, according to the member.
    pub term: u64,
    /// Members of the cluster, according to the member.
    pub members: Vec<Member>,
    /// Set if a majority works: the member needed one to answer the second question of the
    /// survey.
    pub majority: bool,
    /// Reason for the lack of an answer or of a majority; empty otherwise.
    pub error: String,
}

impl SurveyedMember {
    pub(super) fn new(address: String, seen: crate::base::Result<MemberReport>) -> SurveyedMember {
        match seen {
            Ok(sight) => SurveyedMember {
                address,
                name: Some(sight.name),
                term: sight.term,
                members: sight.members.into_iter().map(Member::from).collect(),
                majority: sight.counts.is_ok(),
                error: sight.counts.err().map_or_else(String::new, |e| e.message().to_owned()),
            },
            Err(e) => SurveyedMember {
                address,
                name: None,
                term: 0,
                members: Vec::new(),
                majority: false,
                error: e.message().to_owned(),
            },
        }
    }
}

/// Positions in a member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LogStatus {
    /// Index after the last entry of the log.
    pub end: u64,
    /// Index after the last entry applied.
    pub applied_end: u64,
    /// Index after the last entry that is only in the snapshot.
    pub purged_end: u64,
}

/// Numbers of operations on their way into the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PendingStatus {
    /// Operations that wait to be proposed.
    pub waiting: usize,
    /// Operations whose proposal is under way.
    pub under_way: usize,
}

/// Cluster, as one member or client sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub cluster_id: String,
    /// `leader`, `follower`, `learner` (its vote does not count yet), `none` (it belongs to no
    /// cluster yet), or `client`.
    pub role: &'static str,
    /// The leader's node id, if this member knows one.
    pub leader: Option<String>,
    /// The present term.
    pub term: u64,
    /// Number of leaders that this member has seen since it was opened; 0 on a client.
    pub leader_changes: u64,
    /// The members.
    pub members: Vec<Member>,
    /// Positions in this member's log.
    pub log: LogStatus,
    /// Operations on their way into the log.
    pub pending: PendingStatus,
    /// Reasons for which other members refuse this one, by their node ids. Should be empty.
    pub refused: BTreeMap<String, String>,
    /// For each node, index after the last log entry that the cluster remembers it to have on
    /// disk. A node that comes back with less is refused, because it has lost data.
    pub marked: BTreeMap<String, u64>,
    /// Member that a client is connected to.
    pub connected_to: Option<String>,
    /// State of the network connections: `security` is `tls`, `loopback`, or the weaker mode
    /// `insecure`; `refused` counts refused connections and messages by reason.
    pub net: Option<NetStatus>,
}

pub(super) fn cluster(id: &str, engine: &RaftEngine) -> ClusterStatus {
    let status = engine.status();
    let leads = |name: &str| status.leader.as_deref() == Some(name);
    let members: Vec<Member> = status
        .members
        .iter()
        .map(|m| Member {
            name: m.name.clone(),
            address: m.address.clone(),
            voter: m.voter,
            leader: leads(&m.name),
            log_end: m.log_end,
        })
        .collect();
    let role = match members.iter().find(|m| m.name == id) {
        _ if status.leads => "leader",
        Some(me) if me.voter => "follower",
        Some(_) => "learner",
        None => "none",
    };
    let mut net = engine.net();
    if let Some(net) = &mut net {
        net.refused
            .extend(status.turned_away.into_iter().map(|(why, count)| (why.to_owned(), count)));
    }
    ClusterStatus {
        cluster_id: engine.cluster().to_owned(),
        role,
        leader: status.leader,
        term: status.term,
        leader_changes: status.leader_changes,
        members,
        log: LogStatus {
            end: status.log_end,
            applied_end: status.applied_end,
            purged_end: status.purged_end,
        },
        pending: PendingStatus { waiting: status.pending.0, under_way: status.pending.1 },
        refused: status.refused,
        marked: status.marked,
        connected_to: None,
        net,
    }
}

impl From<MemberInfo> for Member {
    fn from(m: MemberInfo) -> Member {
        Member {
            name: m.name,
            address: m.address,
            voter: m.voter,
            leader: m.leader,
            log_end: m.log_end,
        }
    }
}

fn client(engine: &ClientEngine) -> ClusterStatus {
    let (term, members) = engine.known_members();
    let link = engine.status();
    let members: Vec<Member> = members.into_iter().map(Member::from).collect();
    ClusterStatus {
        cluster_id: engine.cluster().to_owned(),
        role: "client",
        leader: members.iter().find(|m| m.leader).map(|m| m.name.clone()),
        term,
        leader_changes: 0,
        members,
        log: LogStatus { end: 0, applied_end: 0, purged_end: 0 },
        pending: link.as_ref().map_or(PendingStatus { waiting: 0, under_way: 0 }, |l| {
            PendingStatus { waiting: l.waiting, under_way: l.under_way }
        }),
        refused: BTreeMap::new(),
        marked: BTreeMap::new(),
        connected_to: link.as_ref().and_then(|l| l.member.clone()).map(|(name, _)| name),
        net: link.map(|l| l.net),
    }
}

pub(super) fn of(core: &NodeCore) -> NodeStatus {
    let context = &core.context;
    // A poisoned or forked node still has a status; its counts are 0.
    let engine = Some(&context.engine).filter(|_| !context.forked());
    let counts = engine.and_then(|engine| engine.local_counts().ok()).unwrap_or_default();
    let gates: Vec<GateStatus> = core.gates.iter().map(|g| g.status()).collect();
    let storage = context.storage();
    let unmarked = storage.as_ref().is_some_and(|storage| !storage.is_marked);
    let unmarked = unmarked
        .then(|| "data_dir: unmarked, a wiped directory would be taken for a new one".to_owned());
    let cluster_engine = engine.and_then(|engine| engine.as_cluster());
    let cluster = cluster_engine.map(|engine| match engine {
        ClusterEngine::Member(engine) => cluster(context.id.as_str(), engine),
        ClusterEngine::Client(engine) => client(engine),
    });
    let gossip = core.peers.get().filter(|_| !context.forked()).map(|peers| peers.status());
    let rights = cluster_engine
        .and_then(ClusterEngine::member)
        .map(|engine| if engine.client_rights().allows_all() { "all" } else { "by name" });
    let unwiped = !gates.is_empty() && !is_wiped_by_kernel();
    let unwiped = unwiped.then(|| "fork: gates stay open for a while in children that the host makes by a clone(2) of its own".to_owned());
    let insecure =
        cluster.as_ref().and_then(|c| c.net.as_ref()).is_some_and(|n| n.security == "insecure");
    let insecure = insecure.then(|| "insecure=true: members talk in plain text".to_owned());
    let receipt = context.config.flag("granter_trust_receipt").unwrap_or(false);
    let receipt = receipt.then(|| {
        "granter_trust_receipt=true: leases without a nonce can outlive what was promised"
            .to_owned()
    });
    let of_gates =
        gates.iter().flat_map(|g| weaker_modes(g).map(move |m| format!("{}: {m}", g.name)));
    let caps = context.engine.lock_service().copied();
    let of_service = caps.into_iter().flat_map(|c| service_modes(context, c)).map(str::to_owned);
    let weaker_modes = unmarked
        .into_iter()
        .chain(unwiped)
        .chain(insecure)
        .chain(receipt)
        .chain(of_service)
        .chain(of_gates)
        .collect();
    let state = match context.check() {
        Ok(()) => "running",
        Err(e) if e.status() == Status::Forked => "forked",
        Err(e) if e.status() == Status::Closed => "closed",
        Err(_) => "poisoned",
    };
    NodeStatus {
        version: env!("CARGO_PKG_VERSION"),
        level: FeatureLevel::OWN.0,
        ledger_level: storage.as_ref().map(|s| (s.ledger_level.0, s.ledger_level.release())),
        node_id: context.id.to_string(),
        form: match context.engine.kind() {
            EngineKind::Memory => "memory",
            EngineKind::Standalone => "durable",
            EngineKind::Member => "raft",
            EngineKind::LockService => "plugged",
            EngineKind::Client => "client",
        },
        state,
        poisoned: context.poison_text().to_owned(),
        weaker_modes,
        sessions: counts.sessions,
        keys: counts.keys,
        locks: counts.locks,
        last_token: counts.last_token,
        clock_clamped: counts.clamped,
        skipped_entries: storage.map_or(0, |storage| storage.skipped_entries),
        rights,
        lock_service: caps.map(|c| LockServiceStatus::of(&c)),
        clock: core.clock_counts.status(),
        gates,
        cluster,
        gossip,
    }
}

/// Capabilities of a host's lock service, with times in milliseconds.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // Named and explained in `plug::Capabilities`.
pub struct LockServiceStatus {
    pub fencing: bool,
    pub renew: bool,
    pub wait: bool,
    pub fair: bool,
    pub linearizable_reads: bool,
    pub ttl_granularity_ms: u64,
    pub ttl_min_ms: u64,
    pub ttl_max_ms: u64,
}

impl LockServiceStatus {
    fn of(caps: &Capabilities) -> LockServiceStatus {
        let ms = |d: std::time::Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        LockServiceStatus {
            fencing: caps.fencing,
            renew: caps.renew,
            wait: caps.wait,
            fair: caps.fair,
            linearizable_reads: caps.linearizable_reads,
            ttl_granularity_ms: ms(caps.ttl_granularity),
            ttl_min_ms: ms(caps.ttl_min),
            ttl_max_ms: ms(caps.ttl_max),
        }
    }
}

/// Returns the named weaker modes that follow from a lock service's capabilities.
fn service_modes(context: &NodeContext, caps: Capabilities) -> impl Iterator<Item = &'static str> {
    let unfenced_gates =
        !caps.fencing && context.config.flag("service_unfenced_gates").unwrap_or(false);
    let modes = [
        (!caps.fencing, "lock_service: no fencing, tokens are this process's own count"),
        (!caps.renew, "lock_service: no renewals, a grant ends after its ttl"),
        (!caps.linearizable_reads, "lock_service: holder may be old"),
        (unfenced_gates, "service_unfenced_gates=true"),
    ];
    modes.into_iter().filter_map(|(on, name)| on.then_some(name))
}

/// Returns the named weaker modes that a gate's settings switch on.
fn weaker_modes(gate: &GateStatus) -> impl Iterator<Item = &'static str> {
    let modes = [
        (gate.mode == GateMode::Disabled, "gate.mode=disabled"),
        (gate.mode == GateMode::LogOnly, "gate.mode=log-only"),
        (gate.start_open, "gate.start_open=true"),
        (gate.trust_receipt, "gate.trust_receipt=true"),
        (gate.clock == "tsc", "gate.clock=tsc"),
    ];
    modes.into_iter().filter_map(|(on, name)| on.then_some(name))
}
