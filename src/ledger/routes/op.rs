//! Operations on routes, their answers, and queries.

use std::collections::BTreeMap;

use super::super::offices::GranterLock;
use super::row::{AbortReason, PageMark, RouteRow, ShardRun};
use crate::base::codec::{Decode, Encode};
use crate::base::{SessionId, Token};

/// Data that a host has of the groups in which its node is in sync.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeptData {
    /// Of none.
    Nothing,
    /// Of all but the groups with these numbers, at most [`MISSING_MAX`](super::MISSING_MAX).
    AllBut(Vec<u32>),
}

impl KeptData {
    /// Returns whether the host has the data of a group.
    pub fn includes(&self, group: u32) -> bool {
        matches!(self, KeptData::AllBut(missing) if !missing.contains(&group))
    }
}

/// Operation on the table of routes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOp {
    /// Registers the node of the asking session, or renews its row.
    Join {
        /// Address at which clients of the host reach it.
        address: String,
        /// Labels.
        labels: BTreeMap<String, String>,
        /// Share of the load that it can take, in thousandths of an ordinary node.
        weight: u32,
        /// Most groups of which it can be a member; 0 for any number.
        room: u32,
        /// Random number of the process.
        process: u64,
        /// Revision up to which the node knows the table. Its memberships in groups that have
        /// changed since do not count yet: it may be about to delete data of a former membership.
        seen: u64,
        /// Groups in which the node is in sync and whose data its host has. In the others a new
        /// process returns as a learner, because its disk may have been replaced.
        data: KeptData,
    },
    /// Carries out an order of an operator or of the rebalancer.
    Order {
        /// The order.
        order: RouteOrder,
        /// Revision for which the order was made. It is refused if a row that it names has
        /// changed since.
        expected: Option<u64>,
    },
    /// Changes the rows of a group by the word of its leader.
    Drive {
        /// The lock of the group, and the leader's token.
        office: GranterLock,
        /// The change.
        step: DriveOp,
    },
    /// Carries out an order of the rebalancer: to move, to abort a move, or to change a member or a
    /// leader.
    Rebalance {
        /// The lock [`super::BALANCER`], and the token of its holder.
        office: GranterLock,
        /// The order.
        order: RouteOrder,
        /// Revision for which the order was made, as in [`RouteOp::Order`].
        expected: u64,
    },
}

/// A new group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupOrder {
    /// Name of the group, of the form of a node id.
    pub name: String,
    /// Its first members, in the order in which they are preferred as leaders.
    pub members: Vec<String>,
    /// Wanted number of members; 0 for that of `members`.
    pub size: u32,
    /// Fewest members in sync with which writes are acknowledged; 0 for half of `size`, rounded
    /// up.
    pub min_in_sync: u32,
    /// True if members confirm writes only once these survive a crash.
    pub durable: bool,
    /// Shards without a group that the new group gets.
    pub runs: Vec<ShardRun>,
}

/// An order to change groups, shards or nodes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOrder {
    /// Sets the number of shards, once.
    Define(u32),
    /// Makes a group.
    Group(GroupOrder),
    /// Deletes a group without shards.
    Dissolve(String),
    /// Moves shards to a group.
    Move {
        /// The shards, in order. All belong to one group, or to none.
        runs: Vec<ShardRun>,
        /// Name of the group that gets them.
        to: String,
        /// Longest time for which the first attempt may hold writes back, ms.
        budget_ms: u32,
    },
    /// Adds, removes or replaces a member of a group.
    Member {
        /// Name of the group.
        group: String,
        /// The new member; empty for none.
        node: String,
        /// The member that goes; empty for none.
        replaces: String,
    },
    /// Passes the leadership of a group to a member in sync.
    Lead {
        /// Name of the group.
        group: String,
        /// Name of the member.
        node: String,
    },
    /// Lets a node hand its leaderships over and get no new ones.
    Drain(String),
    /// Makes a node active again.
    Undrain(String),
    /// Lets nodes hand over their leaderships and memberships, and go.
    Leave(Vec<String>),
    /// Undoes a move.
    Abort(u64),
    /// Lets a group go on from a member that is not in sync, after all members in sync are lost.
    AcceptLoss {
        /// Name of the group.
        group: String,
        /// Name of the member.
        node: String,
    },
    /// Turns the rebalancer on or off.
    Balance(bool),
    /// Gives shards to a group without a move, to correct a frozen table.
    Assign {
        /// The shards, in order.
        runs: Vec<ShardRun>,
        /// Name of the group that has their data.
        to: String,
    },
    /// Confirms a frozen table, which then counts again.
    Confirm,
}

/// Change of a group's rows by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DriveOp {
    /// Holds the writes of moving shards back.
    Fence {
        /// The move.
        id: u64,
        /// Number of the attempt.
        attempt: u32,
    },
    /// Lets them go on at the source.
    Unfence {
        /// The move.
        id: u64,
        /// Number of the attempt.
        attempt: u32,
        /// Reason, for people.
        note: String,
    },
    /// Gives the shards to the target.
    Cut {
        /// The move.
        id: u64,
        /// Number of the attempt.
        attempt: u32,
        /// Office of the target's leader that has everything.
        target_epoch: Token,
        /// Position of the source's log up to which it has everything.
        position: u64,
        /// Time for which writes have been held back, us.
        pause_us: u64,
    },
    /// Records the progress of a move. The time without progress begins anew.
    Progress {
        /// The move.
        id: u64,
        /// Bytes that have been copied.
        bytes: u64,
        /// Bytes that are to be copied.
        total: u64,
        /// Explanation for the present state, for people.
        note: String,
    },
    /// Ends a move whose source has deleted its copy.
    Cleaned(u64),
    /// Undoes a move before its cut.
    GiveUp {
        /// The move.
        id: u64,
        /// Reason.
        reason: AbortReason,
        /// Explanation, for people.
        note: String,
    },
    /// Counts a learner as a member in sync.
    Admit {
        /// Name of the node.
        node: String,
        /// Its session.
        session: SessionId,
        /// Revision of the group's row. A later change of the group voids the admission.
        rev: u64,
    },
    /// Counts a member as a learner, so that writes no longer wait for it.
    Exclude {
        /// Name of the node.
        node: String,
    },
    /// Removes the member that a move replaces, or that an undone move has added.
    Remove(u64),
    /// Reports that an ordered change of the leadership is over.
    Led,
}

/// Objection to an operation, which has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteObjection {
    /// A row has changed since the revision for which the order was made.
    Changed {
        /// Present revision of that row.
        rev: u64,
    },
    /// The asking session does not lead the group under this token.
    NotLeader {
        /// Token of the present leader; 0 for none.
        current: Token,
    },
    /// The step or the attempt of the move is another one by now, or the move is gone.
    Stale,
    /// An open move has the same shards or the same group.
    Busy {
        /// The open move.
        id: u64,
    },
    /// The shards of the order belong to several groups.
    SeveralGroups,
    /// The number of shards is defined already, or not defined yet.
    Defined {
        /// The number of shards.
        shards: u32,
    },
    /// No such shard.
    NoShard,
    /// No such group.
    NoGroup,
    /// No such node is registered, or it has no living session.
    NoNode,
    /// The node is not active.
    NotActive,
    /// The node has no room for another group.
    NoRoom,
    /// The node has left the cluster.
    NodeGone,
    /// No such member, or one that is not in sync.
    NoMember,
    /// The node is a member already, or another group has this name.
    Exists,
    /// The group has no leader.
    NoLeader,
    /// Too few members would be in sync.
    TooFewInSync,
    /// Too few nodes would be left for a group.
    TooFewNodes {
        /// Number of the first such group.
        group: u32,
        /// Number of such groups.
        count: u32,
    },
    /// Other nodes are leaving.
    OthersLeave,
    /// The group has shards, or is the target of a move.
    InUse,
    /// The move is past its cut.
    PastCut,
    /// The member leads the group.
    Leads,
    /// A limit of the table is reached.
    Full,
    /// The table is frozen until an operator confirms it.
    Frozen,
    /// The table is not frozen.
    NotFrozen,
}

/// Answer to an operation on routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteOutcome {
    /// It is done.
    Done {
        /// Revision of the table.
        rev: u64,
    },
    /// A move is under way.
    Moving {
        /// Number of the move.
        id: u64,
    },
    /// Nothing was done.
    Refused(RouteObjection),
}

/// Result of an operation: what was done, or the objection to it.
pub(super) type RouteAnswer = Result<RouteOutcome, RouteObjection>;

/// Query of the table of routes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteQuery {
    /// Rows in a fixed order, after the mark; from the beginning without one.
    Page(Option<PageMark>),
    /// Rows that have changed after this revision.
    Changes(u64),
    /// Groups that an order would leave without enough nodes, and the reasons, for people.
    Objections(RouteOrder),
    /// An empty page, for its revision.
    Revision,
}

/// Part of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RoutePage {
    /// Revision of the table.
    pub rev: u64,
    /// Reading of the ledger's clock, ms.
    pub clock_ms: u64,
    /// The rows.
    pub rows: Vec<RouteRow>,
    /// Mark for the next page; `None` at the end.
    pub next: Option<PageMark>,
}

/// Result of a [`RouteQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RouteQueryResult {
    /// A page, or all changes.
    Rows(RoutePage),
    /// The changes are too many: the table has to be read by pages.
    Forgotten,
    /// Sentences for people.
    Texts(Vec<String>),
}
