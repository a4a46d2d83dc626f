//! [`RouteTable`]: the routing rows and their indexes. The ledger owns the authoritative table.
//! Each node keeps a copy and updates it by applying changed rows.

use std::collections::{BTreeMap, VecDeque};

use super::row::{
    GroupMember, GroupRow, MoveKind, MoveRecord, MoveRow, NodeRow, NodeState, RouteRow,
    RouteSettings, ShardRun,
};
use super::{HISTORY, SHARDS_MAX};

/// The routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTable {
    /// Revision, incremented by every change.
    pub rev: u64,
    /// Table-wide settings.
    pub settings: RouteSettings,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, NodeRow>,
    /// The groups, by ID.
    pub groups: BTreeMap<u32, GroupRow>,
    /// Migrations in progress, by ID.
    pub moves: BTreeMap<u64, MoveRow>,
    /// Recently finished migrations, oldest first.
    pub history: VecDeque<MoveRecord>,
    /// Group IDs, by name.
    names: BTreeMap<String, u32>,
    /// Owning group ID of each shard; 0 if unassigned.
    owners: Vec<u32>,
    /// Shard count of each group that owns at least one shard.
    owned: BTreeMap<u32, u32>,
}

impl RouteTable {
    /// Returns the ID of the group that owns a shard: 0 if the shard is unassigned, `None` if it
    /// does not exist.
    pub fn owner(&self, shard: u32) -> Option<u32> {
        self.owners.get(shard as usize).copied()
    }

    /// Returns the number of shards that a group owns.
    pub fn owned(&self, group: u32) -> u32 {
        self.owned.get(&group).copied().unwrap_or(0)
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &str) -> Option<&GroupRow> {
        self.groups.get(self.names.get(name)?)
    }

    /// Returns the name of a group; `-` if the group does not exist.
    pub fn group_name(&self, number: u32) -> &str {
        self.groups.get(&number).map_or("-", |group| &group.name)
    }

    /// Returns the shards from `from` onwards as maximal ranges with one owner, each with that
    /// owner.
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

    /// Splits `ranges` into ranges with one owner, each with that owner. Skips shards that do not
    /// exist.
    pub fn parts(&self, runs: &[ShardRun]) -> impl Iterator<Item = (ShardRun, u32)> {
        runs.iter().flat_map(|run| self.parts_of(*run))
    }

    /// Returns the shards that a group owns.
    pub fn runs_of(&self, group: u32) -> Vec<ShardRun> {
        self.runs(0).filter(|(_, owner)| *owner == group).map(|(run, _)| run).collect()
    }

    /// Assigns shards to a group; 0 unassigns them.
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

    /// Returns a migration that includes any of these shards and has not cut over.
    pub fn move_of(&self, runs: &[ShardRun]) -> Option<&MoveRow> {
        let meets = |row: &&MoveRow| {
            row.is_open() && row.runs().iter().any(|a| runs.iter().any(|b| a.meets(*b)))
        };
        self.moves.values().find(meets)
    }

    /// Returns the group's replica migration, if one is in progress.
    pub fn member_move(&self, group: u32) -> Option<&MoveRow> {
        let of =
            |row: &&MoveRow| matches!(row.kind, MoveKind::Member { group: g, .. } if g == group);
        self.moves.values().find(of)
    }

    /// Returns the highest migration ID in the table, including its history; 0 if none.
    pub fn last_move(&self) -> u64 {
        let ended = self.history.iter().map(|ended| ended.row.id).max();
        self.moves.keys().next_back().copied().max(ended).unwrap_or(0)
    }

    /// Returns the groups that have a replica on `node`.
    pub fn groups_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a GroupRow> {
        self.groups.values().filter(move |group| group.member(node).is_some())
    }

    /// Returns whether a replica is a regular candidate for primary: it is in sync, has a session
    /// and is on an active node.
    pub fn may_lead(&self, member: &GroupMember) -> bool {
        member.in_sync
            && member.session.0 != 0
            && self.nodes.get(&member.node).is_some_and(|node| node.state == NodeState::Active)
    }

    /// Returns a human-readable description of the problem if a migration's row is inconsistent
    /// with the rest of the table. The primary does not advance such a migration.
    pub fn fault(&self, row: &MoveRow) -> Option<String> {
        match &row.kind {
            MoveKind::Shards { runs, from, to } => {
                if !self.groups.contains_key(from) || !self.groups.contains_key(to) {
                    return Some(format!(
                        "migration {}: source group {from} or target group {to} does not exist",
                        row.id
                    ));
                }
                // After cutover the target owns the shards, and they may have migrated again.
                let foreign = self.parts(runs).find(|(_, owner)| row.is_open() && owner != from);
                let unknown = runs.iter().find(|run| run.last >= self.settings.shards);
                let wrong = foreign.map(|(part, _)| part.first).or(unknown.map(|run| run.last));
                wrong.map(|shard| format!("migration {}: the source does not own shard {shard}", row.id))
            }
            MoveKind::Member { group, .. } if !self.groups.contains_key(group) => {
                Some(format!("migration {}: group {group} does not exist", row.id))
            }
            MoveKind::Member { .. } => None,
        }
    }

    /// Applies a row or a tombstone.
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

    /// Appends a finished migration to the history, which retains the last [`HISTORY`] entries.
    pub fn remember(&mut self, record: MoveRecord) {
        self.history.retain(|known| known.row.id != record.row.id);
        self.history.push_back(record);
        while self.history.len() > HISTORY {
            self.history.pop_front();
        }
    }
}
