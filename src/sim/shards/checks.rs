//! Invariants of the shards, after every event: one owner, no lost write, members in sync that have
//! everything, and a table without contradictions.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, Leaders, SHARDS};
use super::process::{Machine, ShardWord};
use super::writers::{WRITERS, Write};
use crate::base::SessionId;
use crate::ledger::routes::{
    GroupMember, GroupRow, MoveEnd, MoveKind, MoveStep, RouteTable, ShardRun,
};

type Writes = [[u32; WRITERS]; SHARDS as usize];

/// Record of what was promised to clients.
#[derive(Debug, Default)]
pub struct Checks {
    /// Latest write of each writer to each shard.
    pub written: Writes,
    /// Latest of them that was acknowledged.
    pub acknowledged: Writes,
    /// Time of the latest acknowledgement for each shard, us.
    pub latest_us: [u64; SHARDS as usize],
    /// Longest time between two acknowledgements for each shard, us.
    pub longest_us: [u64; SHARDS as usize],
    /// Number of acknowledgements.
    pub count: u64,
    /// Fences that the source's leader has applied, by the number of the move and of the attempt.
    pub sealed: BTreeSet<(u64, u32)>,
    /// Members of each group when it was made.
    members: BTreeMap<u32, BTreeSet<String>>,
    /// Groups that were dissolved, and the times, us.
    pub dissolved: BTreeMap<String, u64>,
    /// Groups whose lost writes an operator has accepted.
    pub lossy: BTreeSet<String>,
}

impl Checks {
    pub fn acknowledged(&mut self, write: Write, now_us: u64) {
        let shard = write.shard as usize;
        let latest = &mut self.acknowledged[shard][write.writer];
        *latest = write.number.max(*latest);
        let gap_us = now_us - self.latest_us[shard].max(1).min(now_us);
        self.longest_us[shard] = self.longest_us[shard].max(gap_us);
        self.latest_us[shard] = now_us;
        self.count += 1;
    }

    /// S5: a write was let in.
    pub fn admitted(&self, table: &RouteTable, shard: u32) {
        let run = ShardRun { first: shard, last: shard };
        let row = table.move_of(&[run]).filter(|row| row.step == MoveStep::Fence);
        let is_sealed = row.is_some_and(|row| self.sealed.contains(&(row.id, row.attempt)));
        assert!(!is_sealed, "a write to shard {shard} was let in behind the fence: {row:?}");
    }

    /// S2: a session has the lock of a group, perhaps as of now. `before` is the group as it was. An
    /// operation that registers a member anew may first give the lock to the member's old session.
    pub fn leads(
        &self,
        group: &GroupRow,
        before: Option<&GroupRow>,
        session: SessionId,
        is_new: bool,
    ) {
        let has = |member: &&GroupMember| member.session == session;
        let is_replaced = |old: &GroupMember| {
            old.in_sync && group.member(&old.node).is_some_and(|now| now.session != session)
        };
        let old = before.and_then(|before| before.members.iter().find(has));
        let in_sync = match group.members.iter().find(has) {
            Some(member) => member.in_sync,
            None => !is_new || old.is_some_and(is_replaced),
        };
        assert!(in_sync, "{session} leads {group:?}");
    }

    /// S6: shards go to the target while the leader is there that has everything.
    pub fn cuts(&self, before: &RouteTable, now: &RouteTable, leaders: &Leaders) {
        for row in now.moves.values().filter(|row| row.step == MoveStep::Clean) {
            let MoveKind::Shards { to, .. } = row.kind else { continue };
            let leader = leaders.get(now.group_name(to)).map(|leader| leader.epoch);
            let is_new = before.moves.get(&row.id).is_some_and(|row| row.step == MoveStep::Fence);
            assert!(!is_new || leader == Some(row.target_epoch), "{leader:?} leads: {row:?}");
        }
    }

    /// S1, S4, S7: the ledger's table has changed.
    pub fn table(&mut self, table: &RouteTable) {
        for group in table.groups.values() {
            let names = group.members.iter().map(|member| member.node.clone());
            self.members.entry(group.number).or_insert_with(|| names.collect());
            let enough = group.in_sync() >= group.min_in_sync as usize;
            assert!(enough || !group.durable || self.lossy.contains(&group.name), "{group:?}");
            let known = group.members.iter().all(|member| table.nodes.contains_key(&member.node));
            assert!(known, "a member of {group:?} is not registered");
        }
        let lost =
            table.runs(0).find(|(_, owner)| *owner != 0 && !table.groups.contains_key(owner));
        assert!(lost.is_none(), "{lost:?} has no group");
        let open: Vec<_> = table.moves.values().filter(|row| row.is_open()).collect();
        for (i, row) in open.iter().enumerate() {
            assert_eq!(table.fault(row), None, "{row:?}");
            for other in &open[..i] {
                let meet = row.runs().iter().any(|a| other.runs().iter().any(|b| a.meets(*b)));
                let members = row.runs().is_empty() && other.runs().is_empty();
                let same_group = members && row.group() == other.group();
                assert!(!meet && !same_group, "two moves at once: {row:?}, {other:?}");
            }
        }
    }

    /// Returns the members that a group has after all moves that were done.
    fn members_of(&self, group: u32, table: &RouteTable) -> BTreeSet<String> {
        let mut members = self.members[&group].clone();
        for ended in table.history.iter().filter(|ended| ended.end == MoveEnd::Done) {
            if let MoveKind::Member { group: of, node, replaces } = &ended.row.kind
                && *of == group
            {
                members.remove(replaces);
                members.extend((!node.is_empty()).then(|| node.clone()));
            }
        }
        members
    }
}

impl Cluster {
    /// Checks the cluster after an event, if a table, a gate, a log or a promise has changed.
    pub fn check(&mut self) {
        if !std::mem::take(&mut self.is_changed) {
            return;
        }
        let mut owners = [None; SHARDS as usize];
        for machine in &self.machines {
            let Some(process) = &machine.process else { continue };
            let table = process.driver.table();
            for name in process.gates.keys().filter(|g| process.is_open(g, self.now_us)) {
                let number = table.group(name).map(|group| group.number);
                let own = (0..SHARDS).filter(|shard| table.owner(*shard) == number);
                for shard in own.filter(|shard| process.word(*shard) == ShardWord::Open(name)) {
                    let owner = &mut owners[shard as usize];
                    assert!(
                        owner.is_none(),
                        "shard {shard} is served by {owner:?} and {}\n{}",
                        machine.name,
                        self.state()
                    );
                    *owner = Some(&machine.name);
                    self.has_all(shard, machine, name);
                }
            }
        }
        for group in self.table.groups.values() {
            for member in group.members.iter().filter(|member| member.in_sync) {
                let machine = self.machine(&member.node);
                let session = machine.process.as_ref().map_or(SessionId(0), |p| p.session);
                if !group.durable && (session.0 == 0 || session != member.session) {
                    // It returns as a learner.
                    continue;
                }
                for shard in (0..SHARDS).filter(|s| self.table.owner(*s) == Some(group.number)) {
                    self.has_all(shard, machine, &group.name);
                }
            }
        }
    }

    /// Checks that a machine has every acknowledged write to a shard.
    fn has_all(&self, shard: u32, machine: &Machine, group: &str) {
        let data = machine.disks.get(group).and_then(|disk| disk.log.shards[shard as usize]);
        let data = data.unwrap_or_default();
        let promised = self.checks.acknowledged[shard as usize];
        let complete = data.writes.iter().zip(promised).all(|(has, promised)| *has >= promised);
        assert!(
            complete,
            "{} in {group} lacks writes to shard {shard}: {data:?}, promised {promised:?}\n{}",
            machine.name,
            self.state()
        );
    }

    /// Returns something that is not in its final state yet.
    pub fn unsettled(&self) -> Option<String> {
        if let Some(row) = self.table.moves.values().next() {
            return Some(format!("{row:?}"));
        }
        for group in self.table.groups.values() {
            if self.leader_of(&group.name).is_none() {
                return Some(format!("no leader: {group:?}"));
            }
            if let Some(member) = group.members.iter().find(|member| !member.in_sync) {
                return Some(format!("{member:?} in {}", group.name));
            }
            let members: BTreeSet<String> =
                group.members.iter().map(|member| member.node.clone()).collect();
            let expected = self.checks.members_of(group.number, &self.table);
            assert_eq!(
                members, expected,
                "members of {} after {:?}",
                group.name, self.table.history
            );
        }
        for machine in &self.machines {
            let Some(process) = &machine.process else {
                return Some(format!("{} is down", machine.name));
            };
            if process.driver.table().rev != self.table.rev {
                // Messages that a fault has delayed are still on their way.
                return Some(format!("{} has an old table", machine.name));
            }
            if let Some(write) = process.parked.first() {
                return Some(format!("{write:?} is parked at {}", machine.name));
            }
            for (name, disk) in &machine.disks {
                let group = self.table.group(name).filter(|g| g.member(&machine.name).is_some());
                let dissolved_us = self.checks.dissolved.get(name);
                if dissolved_us.is_some_and(|us| *us < machine.started_us) {
                    // The process has never seen the group, which might be another ledger's.
                    continue;
                }
                let Some(group) = group else {
                    return Some(format!("{} has data of {name}", machine.name));
                };
                for (shard, data) in (0..).zip(disk.log.shards) {
                    if data.is_some() && self.table.owner(shard) != Some(group.number) {
                        return Some(format!("{} has {data:?} of {shard} in {name}", machine.name));
                    }
                }
            }
        }
        None
    }
}
