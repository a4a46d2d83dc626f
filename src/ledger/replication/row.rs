//! Rows of the routing table. Snapshots and query results both use these row types.

use super::{FinishedMigration, GroupId, GroupRow, Migration, NodeRow, ShardRange};
use crate::base::codec::{Decode, Encode};

/// Table-wide settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RouteSettings {
    /// Number of shards; 0 until defined.
    pub shards: u32,
    /// True if the rebalancer balances load automatically.
    pub balance: bool,
    /// Number of groups created so far, from which the next ID is derived.
    pub groups_created: u32,
    /// Set by a forced recovery, and cleared when an operator confirms the table. While it is set,
    /// no group has a primary, and nothing is migrated or deleted.
    pub frozen: bool,
}

/// A row, or a tombstone for a deleted row.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteRow {
    /// The settings.
    Settings(RouteSettings),
    /// A node.
    Node(NodeRow),
    /// A group.
    Group(GroupRow),
    /// A migration in progress.
    Migration(Migration),
    /// A finished migration.
    Finished(FinishedMigration),
    /// A shard range and the ID of the group that owns it.
    Shards(ShardRange, GroupId),
    /// Tombstone for a node that is no longer registered.
    NodeDeleted(String),
    /// Tombstone for a deleted group.
    GroupDeleted(GroupId),
    /// Tombstone for a migration that is no longer in progress.
    MigrationDeleted(u64),
    /// The table's revision. This is the last row of a snapshot.
    Revision(u64),
}

/// Pagination cursor: the position after which a page starts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PageCursor {
    /// After the settings.
    Settings,
    /// After this node.
    Node(String),
    /// After this group.
    Group(GroupId),
    /// After this migration in progress.
    Migration(u64),
    /// After this finished migration.
    Finished(u64),
    /// After this shard.
    Shard(u32),
}
