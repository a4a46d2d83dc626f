//! Routes: the shards of a host's database, the groups of nodes that keep them, and their moves.
//!
//! The host owns the data and their replication. The ledger decides which group owns each shard,
//! and which members of a group may lead it. The leader of a group holds the lock
//! [`office_of`]; it is not stored here. It changes the rows of its group under the token of that
//! lock, so that a former leader changes nothing.
//!
//! Rules that hold after every operation:
//! - a shard has one group, and at most one move that is not yet decided;
//! - only members that are in sync are granted the group's lock;
//! - a member gets in sync only by the leader's word;
//! - between `Fence` and `Cut` or `Unfence` nobody writes a moving shard, whoever leads;
//! - a group with shards, and a node with memberships, are not deleted.

mod drive;
mod op;
mod order;
mod placement;
#[cfg(test)]
mod routes_test;
mod row;
mod state;
mod table;

pub use op::{
    DriveOp, GroupOrder, KeptData, RouteObjection, RouteOp, RouteOrder, RouteOutcome, RoutePage,
    RouteQuery, RouteQueryResult,
};
pub use placement::{Placement, Replacement};
pub use row::{
    AbortReason, GroupMember, GroupRow, MoveEnd, MoveKind, MoveRecord, MoveRow, MoveStep, NodeRow,
    NodeState, PageMark, RouteRow, RouteSettings, ShardRun,
};
pub use state::{RECOVERY_REVISIONS, Routes};
pub use table::RouteTable;

use crate::base::Key;
use crate::base::ids::NODE_ID_MAX;

/// Most shards that a table has.
pub const SHARDS_MAX: u32 = 1 << 20;
/// Most groups that exist at a time.
pub const GROUPS_MAX: usize = 65_536;
/// Most nodes that are registered at a time.
pub const NODES_MAX: usize = 65_536;
/// Most moves that are under way at a time.
pub const MOVES_MAX: usize = 4_096;
/// Most bytes of a group's name. The group's gate is named `g/` and the name.
pub const GROUP_NAME_MAX: usize = NODE_ID_MAX - 2;
/// Most members of a group.
pub const MEMBERS_MAX: usize = 16;
/// Most runs of shards in one move.
pub const RUNS_MAX: usize = 64;
/// Most nodes in one order.
pub const ORDER_NODES_MAX: usize = 1_024;
/// Most groups that a node can name as missing on its disk.
pub const MISSING_MAX: usize = 1_024;
/// Most labels of a node.
pub const NODE_LABELS_MAX: usize = 16;
/// Most bytes of a node's address, of a label and of its value.
pub const NODE_TEXT_MAX: usize = 256;
/// Most bytes of a move's note.
pub const NOTE_MAX: usize = 256;
/// Ended moves that the table remembers.
pub const HISTORY: usize = 256;

/// Names of the groups' locks begin with this.
pub const OFFICES: &[u8] = b"tenure/group/";
/// Key whose watches see every change of the table. Its token is the table's revision.
pub const WATCHED: &[u8] = b"tenure/routes";

/// Names of the locks whose metadata are the loads of the nodes begin with this.
pub const LOADS: &[u8] = b"tenure/load/";
/// Lock whose holder plans moves.
pub const BALANCER: &[u8] = b"tenure/balance";

/// Returns whether a lock of the library's own is held by the processes that keep shards, which may
/// be clients of the cluster.
pub fn is_lock_of_hosts(key: &Key) -> bool {
    let name = key.as_bytes();
    name.starts_with(OFFICES) || name.starts_with(LOADS) || name == BALANCER
}

/// Returns the lock whose holder leads a group; `None` for a name that no group can have.
pub fn office_of(group: &str) -> Option<Key> {
    Key::new(&[OFFICES, group.as_bytes()].concat()).ok()
}

/// Returns the group whose leader holds this lock; `None` for any other lock.
pub fn group_of(office: &Key) -> Option<&str> {
    office.as_bytes().strip_prefix(OFFICES).and_then(|name| std::str::from_utf8(name).ok())
}
