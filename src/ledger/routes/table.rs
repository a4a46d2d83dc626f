//! [`RouteTable`]: the rows, with what follows from them. The ledger changes its own table;
//! nodes keep copies, which they update from rows.

use std::collections::{BTreeMap, VecDeque};

use super::row::{
    GroupMember, GroupRow, MoveKind, MoveRecord, MoveRow, NodeRow, NodeState, RouteRow,
    RouteSettings, ShardRun,
};
use super::{HISTORY, SHARDS_MAX};

/// The table of routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTable {
    /// Revision of the table. Every change raises it.
    pub rev: u64,
    /// Values that exist once.
    pub settings: RouteSettings,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, NodeRow>,
    /// The groups, by number.
    pub groups: BTreeMap<u32, GroupRow>,
    /// Moves under way, by number.
    pub moves: BTreeMap<u64, MoveRow>,
    /// Moves that have ended, the latest last.
    pub history: VecDeque<MoveRecord>,
    /// Numbers of the groups, by name.
    names: BTreeMap<String, u32>,
    /// Number of the group of each shard; 0 for none.
    owners: Vec<u32>,
    /// Number of shards of each group that has some.
    owned: BTreeMap<u32, u32>,
}

impl RouteTable {
    /// Returns the number of the group that owns a shard; 0 for none, `None` for no shard.
    pub fn owner(&self, shard: u32) -> Option<u32> {
        self.owners.get(shard as usize).copied()
    }

    /// Returns the number of shards that a group owns.
    pub fn owned(&self, group: u32) -> u32 {
        self.owned.get(&group).copied().unwrap_or(0)
    }

    /// Returns the group of this name.
    pub fn group(&self, name: &str) -> Option<&GroupRow> {
        self.groups.get(self.names.get(name)?)
    }

    /// Returns the name of a group; a dash for one that is gone.
    pub fn group_name(&self, number: u32) -> &str {
        self.groups.get(&number).map_or("-", |group| &group.name)
    }

    /// Returns all shards in runs of the same owner, beginning with the shard `from`.
    pub fn runs(&self, from: u32) -> impl Iterator<Item = (ShardRun, u32)> {
        self.parts_of(ShardRun { first: from, last: u32::MAX })
    }

    fn parts_of(&self, run: ShardRun) -> impl Iterator<Item = (ShardRun, u32)> {
        let owners = &self.owners[..self.owners.len().min(run.last as usize + 1)];
        let mut first = run.first as usize;
        std::iter::from_fn(move || {
            let owner = *owners.get(first)?;
            let length = owners[first..].iter().take_while(|o| **o == owner).count();
            let part = ShardRun { first: first as u32, last: (first + length - 1) as u32 };
            first += length;
            Some((part, owner))
        })
    }

    /// Returns the parts of these runs that exist, each with its owner.
    pub fn parts(&self, runs: &[ShardRun]) -> impl Iterator<Item = (ShardRun, u32)> {
        runs.iter().flat_map(|run| self.parts_of(*run))
    }

    /// Returns the shards of a group.
    pub fn runs_of(&self, group: u32) -> Vec<ShardRun> {
        self.runs(0).filter(|(_, owner)| *owner == group).map(|(run, _)| run).collect()
    }

    /// Gives shards to a group; 0 for none.
    pub fn set_owner(&mut self, run: ShardRun, group: u32) {
        for shard in run.shards() {
            let Some(owner) = self.owners.get_mut(shard as usize) else { return };
            let before = std::mem::replace(owner, group);
            if before != 0
                && let Some(count) = self.owned.get_mut(&before)
            {
                *count -= 1;
                if *count == 0 {
                    self.owned.remove(&before);
                }
            }
            if group != 0 {
                *self.owned.entry(group).or_default() += 1;
            }
        }
    }

    /// Returns the open move that has one of these shards.
    pub fn move_of(&self, runs: &[ShardRun]) -> Option<&MoveRow> {
        let meets = |row: &&MoveRow| {
            row.is_open() && row.runs().iter().any(|a| runs.iter().any(|b| a.meets(*b)))
        };
        self.moves.values().find(meets)
    }

    /// Returns the open move of a member of this group.
    pub fn member_move(&self, group: u32) -> Option<&MoveRow> {
        let of =
            |row: &&MoveRow| matches!(row.kind, MoveKind::Member { group: g, .. } if g == group);
        self.moves.values().find(of)
    }

    /// Returns the largest number of a move that the table shows; 0 for none.
    pub fn last_move(&self) -> u64 {
        let ended = self.history.iter().map(|ended| ended.row.id).max();
        self.moves.keys().next_back().copied().max(ended).unwrap_or(0)
    }

    /// Returns the groups of which a node is a member.
    pub fn groups_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a GroupRow> {
        self.groups.values().filter(move |group| group.member(node).is_some())
    }

    /// Returns whether a member can lead its group: it is in sync, there, and on an active node.
    pub fn may_lead(&self, member: &GroupMember) -> bool {
        member.in_sync
            && member.session.0 != 0
            && self.nodes.get(&member.node).is_some_and(|node| node.state == NodeState::Active)
    }

    /// Returns the fault of a move whose row contradicts the rest of the table, as a sentence for
    /// people. Such a move is left alone.
    pub fn fault(&self, row: &MoveRow) -> Option<String> {
        match &row.kind {
            MoveKind::Shards { runs, from, to } => {
                if !self.groups.contains_key(from) || !self.groups.contains_key(to) {
                    return Some(format!(
                        "move {}: its groups {from} and {to} do not exist",
                        row.id
                    ));
                }
                // After the cut the shards are the target's, and may have moved on.
                let foreign = self.parts(runs).find(|(_, owner)| row.is_open() && owner != from);
                let unknown = runs.iter().find(|run| run.last >= self.settings.shards);
                let wrong = foreign.map(|(part, _)| part.first).or(unknown.map(|run| run.last));
                wrong.map(|shard| format!("move {}: shard {shard} is not the source's", row.id))
            }
            MoveKind::Member { group, .. } if !self.groups.contains_key(group) => {
                Some(format!("move {}: its group {group} does not exist", row.id))
            }
            MoveKind::Member { .. } => None,
        }
    }

    /// Takes a row over.
    pub fn put(&mut self, row: RouteRow) {
        match row {
            RouteRow::Settings(settings) => {
                self.settings = settings;
                self.owners.resize(settings.shards.min(SHARDS_MAX) as usize, 0);
            }
            RouteRow::Node(node) => drop(self.nodes.insert(node.name.clone(), node)),
            RouteRow::Group(group) => {
                self.names.insert(group.name.clone(), group.number);
                self.groups.insert(group.number, group);
            }
            RouteRow::Move(row) => drop(self.moves.insert(row.id, row)),
            RouteRow::Ended(record) => self.remember(record),
            RouteRow::Shards(run, group) => self.set_owner(run, group),
            RouteRow::NodeGone(name) => drop(self.nodes.remove(&name)),
            RouteRow::GroupGone(number) => {
                if let Some(group) = self.groups.remove(&number) {
                    self.names.remove(&group.name);
                }
            }
            RouteRow::MoveGone(id) => drop(self.moves.remove(&id)),
            RouteRow::Revision(rev) => self.rev = rev,
        }
    }

    /// Adds a move to the history, which keeps the latest [`HISTORY`].
    pub fn remember(&mut self, record: MoveRecord) {
        self.history.retain(|known| known.row.id != record.row.id);
        self.history.push_back(record);
        while self.history.len() > HISTORY {
            self.history.pop_front();
        }
    }
}
