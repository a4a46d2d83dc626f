//! The replication table: replica groups, the shards that they store, and migrations.
//!
//! The host database stores and replicates the data. The ledger decides which replica of a group
//! becomes primary, and which group owns each shard. As in Kafka, each group has a set of in-sync
//! replicas.
//!
//! A primary holds the group's lock ([`group_lock_key`]). The token of its first grant is its
//! epoch. Every change that a primary proposes carries its epoch, so the ledger rejects changes
//! from a deposed primary.
//!
//! This module is the ledger's side of failover and migration. `group::election` describes how a
//! primary is chosen, and `replication::shard::migration` describes how shards move.
//!
//! Invariants after every operation:
//! - Every shard has one owner, from when a group of shard hosts exists. A new migration of a shard
//!   can start only after the previous one has cut over or been aborted.
//! - The group's lock is granted only to the process that an election or a switchover has chosen.
//!   That process can acquire it again for as long as the group is serving in its epoch.
//! - A replica joins the in-sync set only when the primary admits it, or when that replica itself
//!   becomes primary. There are two exceptions, which mark every replica as in sync: the first
//!   election of a group that has no data, and a forced recovery (see `ReplicationState::freeze`).
//! - From `Fence` until `Cutover` or `Unfence`, a migrating shard stays fenced against writes, even
//!   across a failover.
//! - A group that owns shards cannot be deleted, nor can a node that has replicas.

mod backlog;
mod change;
mod command;
mod cost;
mod group;
mod limits;
mod migration;
mod op;
mod permissions;
mod read;
mod row;
mod scope;
mod shard;
mod state;
mod table;
#[cfg(test)]
pub(super) mod tests;
mod topology;

pub use super::acl::ClientKind;
#[cfg(test)]
pub(super) use backlog::Sweep;
#[cfg(feature = "cluster")]
pub(super) use backlog::Task;
pub(crate) use group::command::SpecDifference;
pub use group::election::UNSAFE_WAIT;
pub use group::events::{EventSummary, GroupCounts, LeaseLapse};
pub use group::exit::{ExitDetection, ExitLock, ProcessObservation, ProcessState};
pub use group::failsafe::PromiseUse;
pub use group::failure::{FailureKind, ReplicaFailure};
pub use group::outlook::{ExpectedLoss, Suggestion};
pub use group::placement::{Placement, Replacement};
pub use group::position::{LogPosition, PositionHistory, ReplicaPosition};
pub use group::progress::{GroupProgress, ReplicaProgress};
pub use group::row::{
    ElectionResult, ElectionRule, GroupId, GroupPhase, GroupReplica, GroupRow, OperatorChoice,
    Persistence, PrimaryElect, Promotion, PromotionCause, ReplicationMode, UnboundedLoss,
};
pub use group::server::{
    CallbackError, DEFAULT_PRIORITY, FailsafeEndpoint, HostSpec, HostStage, NodeRow, NodeSpec,
    NodeState, ProcessIdentity, ReplicaId,
};
pub(crate) use group::settings::LEASE_TTL_MIN;
pub use group::settings::{
    GROUP_SETTINGS, GroupConfig, GroupSetting, GroupSettingKind, GroupSettings, SettingsConflict,
};
pub use group::successor::{CatchUp, Drawback};
pub use group::tally::ElectionBlocker;
pub use group::waits::REPORT_WAIT;
#[cfg(test)]
pub(crate) use group::waits::{ElectionWait, WAIVED_WAIT};
pub use migration::{
    AbortReason, FinishedMigration, Migration, MigrationKind, MigrationOutcome, MigrationStep,
    ReplicaChange,
};
pub use op::{
    ApplyProgress, GroupSpec, MigrationOp, PositionReport, PrimaryOp, ProgressPage,
    ReplicationCommand, ReplicationOp, ReplicationOutcome, ReplicationQuery,
    ReplicationQueryResult, ReplicationRejection, SlowWrites, TablePage,
};
pub use permissions::{GroupSet, ServerPermissions};
pub(super) use read::MEMBERSHIPS_MAX;
pub use row::{PageCursor, TableRow, TableSettings};
pub use scope::TableScope;
pub use shard::range::{ShardOwner, ShardRange, format_ranges, parse_ranges};
pub use state::{ReplicationImage, ReplicationState};
pub use table::ReplicationTable;
pub(super) use topology::groups_watched_by;
pub use topology::{
    GroupTopology, RouteReplica, TopologyPage, TopologyQuery, TopologyRange, topology_watch_keys,
};

use crate::base::Key;
use crate::base::ids::NODE_ID_MAX;

/// Maximum number of shards.
pub const SHARDS_MAX: u32 = 1 << 20;
/// Maximum number of groups.
pub const GROUPS_MAX: usize = 16_384;
/// Maximum number of tokens that the first group skips. A group remembers 32 epochs, so it mistakes
/// another cluster's epoch for one of them once in a million. Where tokens follow the clock, only
/// an election in the same millisecond can yield the same epoch.
pub const TOKEN_JUMP_MAX: u64 = 32_000_000;
/// Maximum number of registered nodes.
pub const NODES_MAX: usize = 4_096;
/// Maximum number of groups that have a replica on one node. A restart of the node must change all
/// of them in one operation.
pub const SERVER_GROUPS_MAX: usize = 1_024;
/// Number of migrations in progress at which no shard migration can start. A group can always start
/// its one replica migration, so that other groups cannot block its repair.
pub const MIGRATIONS_MAX: usize = 4_096;
/// Maximum length of a group name, in bytes. The group's gate is named `g/` followed by the group
/// name, so the limit leaves two bytes for that prefix.
pub const GROUP_NAME_MAX: usize = NODE_ID_MAX - 2;
/// Maximum number of replicas in a group.
pub const REPLICAS_MAX: usize = 16;
/// Maximum number of replica hosts on one node.
pub const REPLICA_HOSTS_MAX: usize = 256;
/// Maximum number of shard ranges in one migration.
pub const RANGES_MAX: usize = 64;
/// Maximum number of shard ranges in the declaration of the owners.
pub const DECLARED_RANGES_MAX: usize = 1_024;
/// Maximum number of single-owner shard ranges that one `Assign` command replaces.
pub const REASSIGNED_RANGES_MAX: usize = 4_096;
/// Maximum number of migrations that one `Assign` command aborts.
pub const ABORTED_MIGRATIONS_MAX: usize = 32;
/// Maximum number of nodes in one command.
pub const COMMAND_NODES_MAX: usize = 1_024;
/// Maximum number of pending deletions per node. A deletion is pending from when the node leaves a
/// group until the node has deleted that group's data. If a node at this limit leaves one more
/// group, the node never deletes that group's data.
pub const DROPS_MAX: usize = 1_024;
/// Maximum number of groups in one position report or progress query.
pub const REPORTS_MAX: usize = 64;
/// Maximum number of callback errors in a node's registration.
pub const CALLBACK_ERRORS_MAX: usize = 16;
/// Maximum number of labels on a node.
pub const NODE_LABELS_MAX: usize = 16;
/// Maximum length of a node's address, a label name or a label value, in bytes.
pub const NODE_TEXT_MAX: usize = 256;
/// Maximum length of a note or an error message, in bytes.
pub const NOTE_MAX: usize = 256;
/// Number of finished migrations that the table retains.
pub const HISTORY_MAX: usize = 256;

/// Key prefix of the group locks.
pub const GROUP_LOCK_PREFIX: &[u8] = b"tenure/group/";
/// Watch key that fires on every change to the table. Watchers receive the table's revision in
/// place of a fencing token.
pub const REPLICATION_WATCH_KEY: &[u8] = b"tenure/replication";

/// Key prefix of the load report locks. A node publishes its load in the metadata of such a lock.
pub const LOAD_LOCK_PREFIX: &[u8] = b"tenure/load/";
/// Key of the lock that elects the rebalancer, the node that plans migrations automatically.
/// With an ACL, it is the prefix of one such lock for each set of groups that servers may serve.
pub const BALANCER_KEY: &[u8] = b"tenure/balance";

/// Returns whether `key` is a group lock, a load report lock or the rebalancer's lock. The hosts
/// that store replicas acquire these internal locks. Such hosts may be clients of the cluster
/// rather than members.
pub fn is_shard_host_lock(key: &Key) -> bool {
    let name = key.as_bytes();
    name.starts_with(GROUP_LOCK_PREFIX)
        || name.starts_with(LOAD_LOCK_PREFIX)
        || name.starts_with(BALANCER_KEY)
}

/// Returns the key of the lock held by a group's primary; `None` if `group` is not a valid name.
pub fn group_lock_key(group: &str) -> Option<Key> {
    Key::new(&[GROUP_LOCK_PREFIX, group.as_bytes()].concat()).ok()
}

/// Returns the watch key that fires when the [`TableScope`] of a node's replica hosts changes.
pub fn scope_watch_key(node: &str) -> Vec<u8> {
    [REPLICATION_WATCH_KEY, b"/", node.as_bytes()].concat()
}

/// Returns the name of the group that a lock belongs to; `None` if it is not a group lock.
pub fn group_of(key: &Key) -> Option<&str> {
    key.as_bytes().strip_prefix(GROUP_LOCK_PREFIX).and_then(|name| std::str::from_utf8(name).ok())
}
