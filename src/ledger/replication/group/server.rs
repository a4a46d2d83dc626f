//! The row of a node that can store replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::base::SessionId;
use crate::base::tagged::{self, Decode, Encode};
use crate::ledger::replication::{
    ClientKind, ExitLock, GroupSettings, Persistence, ReplicaPosition, ReplicationMode,
    ReplicationRejection, SERVER_GROUPS_MAX, ServerPermissions,
};

/// The priority of a server that sets none.
pub const DEFAULT_PRIORITY: u32 = 100;

/// Administrative state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node may become primary and may receive new replicas.
    #[default]
    #[n(0)]
    Active,
    /// Each group whose primary is on the node switches over to another replica. The node can still
    /// win an election if its replica has the highest position, but it loses a tie to a replica on
    /// an active node that is not draining.
    #[n(1)]
    Evacuating,
    /// The node is being decommissioned: it is evacuated, and its replicas migrate to other nodes.
    #[n(2)]
    Decommissioning,
    /// The node is decommissioned. No process can register under its name until an operator
    /// restores the node.
    #[n(3)]
    Decommissioned,
}

impl NodeState {
    /// Returns the lowercase name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Active => "active",
            NodeState::Evacuating => "evacuating",
            NodeState::Decommissioning => "decommissioning",
            NodeState::Decommissioned => "decommissioned",
        }
    }
}

/// Identifies the process that is registered under a node's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ProcessIdentity {
    /// Random ID of the process. It changes on a restart, but not when the same process opens a new
    /// session.
    #[n(0)]
    pub id: u64,
    /// `None` if nothing could prove the process's exit, or once that has been proven.
    #[cbor(n(1), decode_with = "tagged::optional")]
    pub exit_lock: Option<ExitLock>,
}

/// The last error of one of a host's callbacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct CallbackError {
    /// Name of the callback.
    #[n(0)]
    pub callback: String,
    /// The group for which it was called.
    #[n(1)]
    pub group: Option<String>,
    /// The error message.
    #[n(2)]
    pub message: String,
    /// False if the callback has since succeeded for that group, or is no longer needed.
    #[n(3)]
    pub is_failing: bool,
}

/// Identifies a host from when it is opened until it is closed. It outlasts the node's sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct ReplicaId(#[n(0)] pub u64);

/// The stage of a host's life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum HostStage {
    /// The host is in service.
    #[default]
    #[n(0)]
    Open,
    /// The host is closing, or its node is draining. It transfers its primary roles.
    #[n(1)]
    Draining,
    /// The host has closed. The ledger remembers it, because its groups still list the node.
    #[n(2)]
    Closed,
}

/// What a node declares about one of its hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HostSpec {
    /// The group of a replica host; `None` for a shard host, which can join any group.
    #[n(0)]
    pub group: Option<String>,
    /// The host's ID. A new ID counts as a restart.
    #[n(1)]
    pub id: ReplicaId,
    /// Address at which the host's clients reach it.
    #[n(2)]
    pub address: String,
    /// The replication modes that the host supports.
    #[n(3)]
    pub modes: Vec<ReplicationMode>,
    /// The highest priority wins among equals in an election. A host with priority 0 is not
    /// eligible.
    #[n(4)]
    pub priority: u32,
    /// Whether the host is in service.
    #[n(5)]
    pub stage: HostStage,
    /// Why the host has reported itself unhealthy.
    #[n(6)]
    pub unhealthy: Option<String>,
    /// True if the host belongs to no group and may have data. It is then never assigned to a group
    /// automatically.
    #[n(7)]
    pub has_data: bool,
    /// What a replica host has while it does not belong to its group. It is obsolete while it does.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub position: Option<ReplicaPosition>,
    /// What the host keeps in a crash, if it has declared that.
    #[cbor(n(9), decode_with = "tagged::optional")]
    pub persistence: Option<Persistence>,
}

/// Where a server answers requests for promises.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct FailsafeEndpoint {
    /// The address that other servers dial.
    #[n(0)]
    pub address: String,
    /// The name under which the transport authenticates the server.
    #[n(1)]
    pub identity: String,
}

/// What a node declares when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeSpec {
    /// One shard host, or replica hosts in ascending order of their groups.
    #[n(0)]
    pub hosts: Vec<HostSpec>,
    /// Node labels. A group's replicas are spread across distinct values of `zone`.
    #[n(1)]
    pub labels: BTreeMap<String, String>,
    /// Relative capacity; an ordinary node has 1000.
    #[n(2)]
    pub weight: u32,
    /// Maximum number of groups with a replica on this node.
    #[n(3)]
    pub max_groups: Option<u32>,
    /// Maximum number of shard ranges in a migration from or to this node.
    #[n(4)]
    pub max_ranges: Option<u32>,
    /// Deadline of the hosts' callbacks.
    #[n(5)]
    pub callback_timeout: Duration,
    /// TTL of the node's session, which no lease of the node can outlast.
    #[n(6)]
    pub session_ttl: Duration,
    /// The node's process.
    #[n(7)]
    pub process: ProcessIdentity,
    /// The last error of each callback that has ever failed in this process.
    #[n(8)]
    pub errors: Vec<CallbackError>,
    /// `None` if the node takes no part in failsafe.
    #[cbor(n(9), decode_with = "tagged::optional")]
    pub failsafe: Option<FailsafeEndpoint>,
}

impl NodeSpec {
    /// Returns whether the node's host implements the callbacks that copy and delete shards.
    pub fn stores_shards(&self) -> bool {
        self.hosts.first().is_some_and(|host| host.group.is_none())
    }

    /// Returns how many groups can have a replica on the node.
    pub fn capacity(&self) -> usize {
        self.max_groups.map_or(SERVER_GROUPS_MAX, |max| SERVER_GROUPS_MAX.min(max as usize))
    }

    pub(super) fn host_index(&self, group: &str) -> Option<usize> {
        self.hosts.binary_search_by(|host| host.group.as_deref().unwrap_or(group).cmp(group)).ok()
    }

    /// Returns the host that stores, or would store, the node's replica of `group`.
    pub fn host(&self, group: &str) -> Option<&HostSpec> {
        self.hosts.get(self.host_index(group)?)
    }

    /// Returns the hosts that have not closed.
    pub fn open_hosts(&self) -> impl Iterator<Item = &HostSpec> {
        self.hosts.iter().filter(|host| host.stage != HostStage::Closed)
    }

    /// Returns the groups for which the node has a replica host.
    pub(crate) fn hosted_groups(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().filter_map(|host| host.group.as_deref())
    }

    /// Checks that the node can serve in `group` with these settings.
    pub(crate) fn check_supports(
        &self,
        group: &str,
        settings: &GroupSettings,
    ) -> Result<(), ReplicationRejection> {
        if !self.host(group).ok_or(ReplicationRejection::WrongHost)?.modes.contains(&settings.mode)
        {
            return Err(ReplicationRejection::UnsupportedMode(settings.mode));
        }
        if settings.lease_ttl > self.session_ttl {
            return Err(ReplicationRejection::LeaseOutlastsSession(settings.lease_ttl));
        }
        Ok(())
    }
}

/// A node that can store replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeRow {
    /// Node name, which is the name of its session.
    #[n(0)]
    pub name: String,
    /// Session under which the node is registered; `None` after the session has ended.
    #[n(1)]
    pub session: Option<SessionId>,
    /// What the node declared when it last registered.
    #[n(2)]
    pub spec: NodeSpec,
    /// Administrative state.
    #[n(3)]
    pub state: NodeState,
    /// Former groups whose data the node has yet to delete, each with the table revision at which
    /// the node left. The node cannot rejoin a group before it has deleted that group's data.
    #[n(4)]
    pub drops: BTreeMap<String, u64>,
    /// Table revision at which the row last changed, ignoring changes to its callback errors.
    #[n(5)]
    pub rev: u64,
    /// Table revision at which anything in the row last changed.
    #[n(6)]
    pub changed_rev: u64,
    /// `None` for a member of the cluster, which has every permission.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub client: Option<ClientKind>,
    /// `None` if the cluster has no ACL.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub permissions: Option<ServerPermissions>,
    /// The session of a member that polls the process's exit lock.
    #[n(9)]
    pub watcher: Option<SessionId>,
}

impl NodeRow {
    /// Returns the node's session if its host for `group` is open.
    pub fn session_in(&self, group: &str) -> Option<SessionId> {
        if self.spec.host(group)?.stage == HostStage::Closed { None } else { self.session }
    }

    /// Returns whether the servers of all of this node's groups must learn that its row has become
    /// `new`.
    pub(super) fn differs_for_all(&self, new: &NodeRow) -> bool {
        self.state != new.state
            || self.session != new.session
            || self.watcher != new.watcher
            || self.permissions != new.permissions
            || self.spec.process != new.spec.process
    }

    /// Returns whether the callback errors that concern `group` differ from those in `new`.
    pub(super) fn has_other_errors(&self, new: &NodeRow, group: &str) -> bool {
        let concerns_group =
            |error: &&CallbackError| error.group.as_ref().is_none_or(|name| name == group);
        let [old, new] = [self, new].map(|node| node.spec.errors.iter().filter(concerns_group));
        old.ne(new)
    }

    /// Returns the node's zone.
    pub fn zone(&self) -> Option<&str> {
        self.spec.labels.get("zone").map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// Returns whether the node has yet to delete the data of its former replica of `group`.
    pub fn is_dropping(&self, group: &str) -> bool {
        self.drops.contains_key(group)
    }
}
