//! Rows of the table of routes. A snapshot, a page and a list of changes consist of the same rows.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::base::codec::{Decode, Encode};
use crate::base::{SessionId, Token};

/// Consecutive shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
pub struct ShardRun {
    /// The first shard.
    pub first: u32,
    /// The last shard, which is included.
    pub last: u32,
}

impl ShardRun {
    /// Returns the shards of the run.
    pub fn shards(self) -> std::ops::RangeInclusive<u32> {
        self.first..=self.last
    }

    /// Returns whether two runs have a shard in common.
    pub fn meets(self, other: ShardRun) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// Part that a node takes in the groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It may lead, and may become a member of groups.
    #[default]
    Active,
    /// It hands its leaderships over and gets no new ones.
    Draining,
    /// As draining, and its memberships move to other nodes.
    Leaving,
    /// It has left. Its name cannot register again until an operator allows it.
    Gone,
}

/// A node that can be a member of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct NodeRow {
    /// The node's name: that of its session.
    pub name: String,
    /// Session under which it keeps shards; 0 after the session has ended.
    pub session: SessionId,
    /// Address at which clients of the host reach it.
    pub address: String,
    /// Labels. Members of a group are put into different values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Share of the load that it can take, in thousandths of an ordinary node.
    pub weight: u32,
    /// Most groups of which it can be a member; 0 for any number.
    pub room: u32,
    /// Random number of its process.
    pub process: u64,
    /// Part that it takes in the groups.
    pub state: NodeState,
    /// Revision of the table at which the row last changed.
    pub rev: u64,
}

impl NodeRow {
    /// Returns the node's zone; empty for none.
    pub fn zone(&self) -> &str {
        self.labels.get("zone").map_or("", String::as_str)
    }
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupMember {
    /// Name of the node.
    pub node: String,
    /// Session of the node for which the membership counts; 0 after it has ended, and until the
    /// node knows of the membership.
    pub session: SessionId,
    /// True if the member has every acknowledged write. Otherwise it is a learner.
    pub in_sync: bool,
}

/// Nodes that keep the same shards and replicate them among each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupRow {
    /// Number of the group, from 1. Never used again.
    pub number: u32,
    /// Name of the group.
    pub name: String,
    /// Members in the order in which they are preferred as leaders.
    pub members: Vec<GroupMember>,
    /// Wanted number of members.
    pub size: u32,
    /// Fewest members in sync with which writes are acknowledged.
    pub min_in_sync: u32,
    /// True if members confirm writes only once these survive a crash. Otherwise a member whose
    /// process has ended returns as a learner.
    pub durable: bool,
    /// Member that is to take the leadership over; empty for none.
    pub successor: String,
    /// Revision of the table at which the row last changed.
    pub rev: u64,
}

impl GroupRow {
    /// Returns the member of this name.
    pub fn member(&self, node: &str) -> Option<&GroupMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the number of members in sync.
    pub fn in_sync(&self) -> usize {
        self.members.iter().filter(|member| member.in_sync).count()
    }
}

/// Subject of a move.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// Shards go from one group to another.
    Shards {
        /// The shards, in order.
        runs: Vec<ShardRun>,
        /// Number of the group that gives them.
        from: u32,
        /// Number of the group that gets them.
        to: u32,
    },
    /// A group gets a member, loses one, or replaces one by another.
    Member {
        /// Number of the group.
        group: u32,
        /// The new member; empty for none.
        node: String,
        /// The member that goes; empty for none.
        replaces: String,
    },
}

/// Step of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// Shards: the data are copied, while the source goes on writing.
    Copy,
    /// Shards: nobody writes them until the last writes are copied too.
    Fence,
    /// Shards: the target owns them, and the source deletes its copy.
    Clean,
    /// Member: the new one catches up.
    Learn,
    /// Member: the new one is in sync, and the old one goes.
    Replace,
    /// Member: the move is undone, and the new one goes again.
    Undo,
}

impl MoveStep {
    /// Returns the name of the step in events and reports.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            MoveStep::Copy => "copy",
            MoveStep::Fence => "fence",
            MoveStep::Clean => "clean",
            MoveStep::Learn => "learn",
            MoveStep::Replace => "replace",
            MoveStep::Undo => "undo",
        }
    }
}

/// A move that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct MoveRow {
    /// Number of the move. Later moves have larger numbers.
    pub id: u64,
    /// Subject of the move.
    pub kind: MoveKind,
    /// Present step.
    pub step: MoveStep,
    /// Number of the present attempt to fence, from 0.
    pub attempt: u32,
    /// Office of the leader that changed the row last.
    pub leader: Token,
    /// Office of the target's leader at the cut.
    pub target_epoch: Token,
    /// Position of the source's log up to which the target has everything.
    pub position: u64,
    /// Bytes that have been copied.
    pub bytes: u64,
    /// Bytes that are to be copied, as far as the host knows.
    pub total: u64,
    /// Longest time for which the first attempt may hold writes back, ms.
    pub budget_ms: u32,
    /// Time for which writes were held back at the cut, us.
    pub pause_us: u64,
    /// Time of the order, by the ledger's clock, ms.
    pub began_ms: u64,
    /// Time of the last progress, by the ledger's clock, ms.
    pub progress_ms: u64,
    /// Explanation by the leader for the present state; empty for none.
    pub note: String,
    /// Revision of the table at which the row last changed.
    pub rev: u64,
}

impl MoveRow {
    /// Returns whether the order can still be undone: the group that owns the shards, or the
    /// member that goes, is still as it was.
    pub fn is_open(&self) -> bool {
        self.step != MoveStep::Clean
    }

    /// Returns the number of the group whose leader drives the move.
    pub fn group(&self) -> u32 {
        match self.kind {
            MoveKind::Shards { from, .. } => from,
            MoveKind::Member { group, .. } => group,
        }
    }

    /// Returns the shards that move; none for a move of a member.
    pub fn runs(&self) -> &[ShardRun] {
        match &self.kind {
            MoveKind::Shards { runs, .. } => runs,
            MoveKind::Member { .. } => &[],
        }
    }
}

/// Reason for which a move was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AbortReason {
    /// An operator ordered it.
    Ordered,
    /// Nothing has progressed for too long.
    Stalled,
    /// The target has no leader, or does not answer.
    Unreachable,
    /// The last writes could not be copied within the longest pause: the shards are written too
    /// fast, or a write takes too long.
    TooHot,
    /// The host refused.
    Refused,
}

/// End of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveEnd {
    /// Everything was done.
    Done,
    /// Everything is as before the order.
    Aborted(AbortReason),
}

/// A move that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct MoveRecord {
    /// The move in its last state.
    #[serde(flatten)]
    pub row: MoveRow,
    /// End of the move.
    pub end: MoveEnd,
    /// Time of the end, by the ledger's clock, ms.
    pub ended_ms: u64,
}

/// Values that the table has once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct RouteSettings {
    /// Number of shards; 0 until it is defined.
    pub shards: u32,
    /// True if the rebalancer orders moves by itself.
    pub balance: bool,
    /// Number of the group that was made last.
    pub last_group: u32,
    /// True after a forced recovery until an operator confirms the table: nobody leads a group, and
    /// nothing is moved or deleted.
    pub frozen: bool,
}

/// A row, or the news that one is gone.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteRow {
    /// The settings.
    Settings(RouteSettings),
    /// A node.
    Node(NodeRow),
    /// A group.
    Group(GroupRow),
    /// A move under way.
    Move(MoveRow),
    /// A move that has ended.
    Ended(MoveRecord),
    /// Shards and the number of their group; 0 for none.
    Shards(ShardRun, u32),
    /// A node that is not registered any more.
    NodeGone(String),
    /// A group that was deleted.
    GroupGone(u32),
    /// A move that is not under way any more.
    MoveGone(u64),
    /// Revision of the table: the last row of a snapshot.
    Revision(u64),
}

/// Place after which a page begins.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PageMark {
    /// After this node.
    Node(String),
    /// After this group.
    Group(u32),
    /// After this move.
    Move(u64),
    /// After this ended move.
    Ended(u64),
    /// After this shard.
    Shard(u32),
}
