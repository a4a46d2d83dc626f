//! The row of a node that can store replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::base::SessionId;
use crate::base::tagged::{self, Decode, Encode};
use crate::ledger::replication::{GroupSettings, ReplicaPosition, ReplicationMode, RouteRejection};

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
    /// Identifies the current boot of the machine and the PID namespace; `None` if unknown.
    #[n(1)]
    pub namespace: Option<u64>,
    /// Operating system process ID (PID) within that namespace. A later process on the same machine
    /// uses the PID to verify that the registered process has exited.
    #[n(2)]
    pub pid: u32,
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

/// What a node declares when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeSpec {
    /// Address at which the host's clients reach the node.
    #[n(0)]
    pub address: String,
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
    /// The only group that the node can join, if its host cannot migrate shards.
    #[n(5)]
    pub only_group: Option<String>,
    /// The replication modes that the host supports.
    #[n(6)]
    pub modes: Vec<ReplicationMode>,
    /// Deadline of the host's callbacks.
    #[n(7)]
    pub callback_timeout: Duration,
    /// TTL of the node's session, which no lease of the node can outlast.
    #[n(8)]
    pub session_ttl: Duration,
    /// The node's process.
    #[n(9)]
    pub process: ProcessIdentity,
    /// True if the node belongs to no group and may have data. It is then never assigned to a group
    /// automatically.
    #[n(10)]
    pub has_data: bool,
    /// True while the process is draining or closing. It then transfers its primary roles.
    #[n(11)]
    pub is_draining: bool,
    /// The last error of each callback that has ever failed in this process.
    #[n(12)]
    pub errors: Vec<CallbackError>,
    /// The highest priority wins among equals in an election. A node with priority 0 is not
    /// eligible.
    #[n(13)]
    pub priority: u32,
    /// Why the host has reported itself unhealthy.
    #[n(14)]
    pub unhealthy: Option<String>,
    /// What a host with a single log has while it belongs to no group.
    #[cbor(n(15), decode_with = "tagged::optional")]
    pub position: Option<ReplicaPosition>,
}

impl NodeSpec {
    /// Returns whether the host implements the callbacks that copy and delete shards.
    pub fn stores_shards(&self) -> bool {
        self.only_group.is_none()
    }

    /// Returns whether the host was opened for `group` alone.
    pub fn is_only_for(&self, group: &str) -> bool {
        self.only_group.as_deref() == Some(group)
    }

    /// Checks that the node can serve in a group with these settings.
    pub(crate) fn check_supports(&self, settings: &GroupSettings) -> Result<(), RouteRejection> {
        if !self.modes.contains(&settings.mode) {
            return Err(RouteRejection::UnsupportedMode(settings.mode));
        }
        if settings.lease_ttl > self.session_ttl {
            return Err(RouteRejection::LeaseOutlastsSession(settings.lease_ttl));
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
    /// Former groups whose data the node has yet to delete. The node cannot rejoin a group before
    /// it has deleted that group's data.
    #[n(4)]
    pub drops: Vec<String>,
    /// Table revision at which the row last changed, ignoring changes to its callback errors.
    #[n(5)]
    pub rev: u64,
}

impl NodeRow {
    /// Returns the node's zone.
    pub fn zone(&self) -> Option<&str> {
        self.spec.labels.get("zone").map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// Returns whether the node has yet to delete the data of its former replica of `group`.
    pub fn is_dropping(&self, group: &str) -> bool {
        self.drops.iter().any(|name| name == group)
    }
}
