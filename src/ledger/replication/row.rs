//! Rows of the replication table. Snapshots and query results both use these row types.

use super::{FinishedMigration, GroupId, GroupRow, Migration, NodeRow, ShardRange};
use crate::base::FeatureLevel;
use crate::base::tagged::{Decode, Encode};

/// Table-wide settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TableSettings {
    /// Number of shards; 0 until defined.
    #[n(0)]
    pub shards: u32,
    /// True if the rebalancer balances load automatically.
    #[n(1)]
    pub balance: bool,
    /// Number of groups created so far, from which the next ID is derived.
    #[n(2)]
    pub groups_created: u32,
    /// Set by a forced recovery, and cleared when an operator confirms the table. While it is set,
    /// no group has a primary, nothing is migrated or deleted, and no catalog host drops changes
    /// that the recovery has lost.
    #[n(3)]
    pub frozen: bool,
    /// The ledger's feature level, so that a copy of the table predicts with the rules that apply.
    #[n(4)]
    pub level: FeatureLevel,
}

/// A row, or a tombstone for a deleted row.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TableRow {
    /// The settings.
    #[n(0)]
    Settings(#[n(0)] TableSettings),
    /// A node.
    #[n(1)]
    Node(#[n(0)] NodeRow),
    /// A group.
    #[n(2)]
    Group(#[n(0)] GroupRow),
    /// A migration in progress.
    #[n(3)]
    Migration(#[n(0)] Migration),
    /// A finished migration.
    #[n(4)]
    Finished(#[n(0)] FinishedMigration),
    /// A shard range and the ID of the group that owns it.
    #[n(5)]
    Shards(#[n(0)] ShardRange, #[n(1)] GroupId),
    /// Tombstone for a node that is no longer registered.
    #[n(6)]
    NodeDeleted(#[n(0)] String),
    /// Tombstone for a deleted group.
    #[n(7)]
    GroupDeleted(#[n(0)] GroupId),
    /// Tombstone for a migration that is no longer in progress.
    #[n(8)]
    MigrationDeleted(#[n(0)] u64),
    /// The table's revision. This is the last row of a snapshot.
    #[n(9)]
    Revision(#[n(0)] u64),
}

/// Pagination cursor: the position after which a page starts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PageCursor {
    /// After the settings.
    #[n(0)]
    Settings,
    /// After this node.
    #[n(1)]
    Node(#[n(0)] String),
    /// After this group.
    #[n(2)]
    Group(#[n(0)] GroupId),
    /// After this migration in progress.
    #[n(3)]
    Migration(#[n(0)] u64),
    /// After this finished migration.
    #[n(4)]
    Finished(#[n(0)] u64),
    /// After this shard.
    #[n(5)]
    Shard(#[n(0)] u32),
}
