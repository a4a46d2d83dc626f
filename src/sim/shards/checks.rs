//! Shard invariants, checked after every event: each shard has at most one server accepting writes,
//! no acknowledged write is lost, in-sync replicas have every acknowledged write, and the routing
//! table is consistent.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, Leaders, SHARDS};
use super::process::{Machine, ShardWord};
use super::writers::{WRITERS, Write};
use crate::base::SessionId;
use crate::ledger::routes::{
    GroupMember, GroupRow, MoveEnd, MoveKind, MoveStep, RouteTable, ShardRun,
};

type Writes = [[u32; WRITERS]; SHARDS as usize];

/// The checker's record of acknowledged writes and past table states.
#[derive(Debug, Default)]
pub struct Checks {
    /// Highest sequence number sent, per shard and writer.
    pub written: Writes,
    /// Highest sequence number acknowledged, per shard and writer.
    pub acknowledged: Writes,
    /// Time of each shard's latest acknowledgement.
    pub latest_us: [u64; SHARDS as usize],
    /// Each shard's longest gap between acknowledgements.
    pub longest_us: [u64; SHARDS as usize],
    /// Number of acknowledgements.
    pub count: u64,
    /// Fences that the source's primary has applied, by migration ID and attempt.
    pub sealed: BTreeSet<(u64, u32)>,
    /// Initial replicas of each group.
    members: BTreeMap<u32, BTreeSet<String>>,
    /// Dissolved groups, with the time of dissolution in microseconds.
    pub dissolved: BTreeMap<String, u64>,
    /// Groups for which an operator has accepted data loss.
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

    /// Checks that a write is not admitted to a fenced shard.
    pub fn admitted(&self, table: &RouteTable, shard: u32) {
        let run = ShardRun { first: shard, last: shard };
        let row = table.move_of(&[run]).filter(|row| row.step == MoveStep::Fence);
        let is_sealed = row.is_some_and(|row| self.sealed.contains(&(row.id, row.attempt)));
        assert!(!is_sealed, "admitted a write to fenced shard {shard}: {row:?}");
    }

    /// Checks that a group's primary is an in-sync replica. `session` holds the group's lock, and
    /// `is_new` is set if it has just acquired it. `before` is the group's previous state, needed
    /// because re-registering a replica may first grant the lock to its old session.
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
        assert!(in_sync, "primary {session} is not an in-sync replica of {group:?}");
    }

    /// Checks that a cutover happens only while the target primary that received the copy still
    /// holds its lease.
    pub fn cuts(&self, before: &RouteTable, now: &RouteTable, leaders: &Leaders) {
        for row in now.moves.values().filter(|row| row.step == MoveStep::Clean) {
            let MoveKind::Shards { to, .. } = row.kind else { continue };
            let leader = leaders.get(now.group_name(to)).map(|leader| leader.epoch);
            let is_new = before.moves.get(&row.id).is_some_and(|row| row.step == MoveStep::Fence);
            assert!(
                !is_new || leader == Some(row.target_epoch),
                "cutover while the target's epoch is {leader:?}: {row:?}"
            );
        }
    }

    /// Checks the routing table after a change.
    pub fn table(&mut self, table: &RouteTable) {
        for group in table.groups.values() {
            let names = group.members.iter().map(|member| member.node.clone());
            self.members.entry(group.number).or_insert_with(|| names.collect());
            let enough = group.in_sync() >= group.min_in_sync as usize;
            assert!(enough || !group.durable || self.lossy.contains(&group.name), "{group:?}");
            let known = group.members.iter().all(|member| table.nodes.contains_key(&member.node));
            assert!(known, "a replica of {group:?} is not registered");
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
                assert!(!meet && !same_group, "conflicting migrations: {row:?}, {other:?}");
            }
        }
    }

    /// Returns a group's expected replicas, by replaying its completed migrations.
    fn members_of(&self, group: u32, table: &RouteTable) -> BTreeSet<String> {
        let mut members = self.members[&group].clone();
        for ended in table.history.iter().filter(|ended| ended.end == MoveEnd::Done) {
            if let MoveKind::Member { group: migrated, node, replaces } = &ended.row.kind
                && *migrated == group
            {
                members.remove(replaces);
                members.extend((!node.is_empty()).then(|| node.clone()));
            }
        }
        members
    }
}

impl Cluster {
    /// Checks the invariants if the last event changed a table, a gate, a log or the set of
    /// acknowledged writes.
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
                    // The replica may have lost unsynced writes, and will rejoin as a learner.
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
            "{} in {group} lacks writes to shard {shard}: {data:?}, need {promised:?}\n{}",
            machine.name,
            self.state()
        );
    }

    /// Describes something that has not converged yet, or returns `None` if everything has.
    pub fn unsettled(&self) -> Option<String> {
        if let Some(row) = self.table.moves.values().next() {
            return Some(format!("{row:?}"));
        }
        for group in self.table.groups.values() {
            if self.leader_of(&group.name).is_none() {
                return Some(format!("no primary: {group:?}"));
            }
            if let Some(member) = group.members.iter().find(|member| !member.in_sync) {
                return Some(format!("{member:?} in {}", group.name));
            }
            let members: BTreeSet<String> =
                group.members.iter().map(|member| member.node.clone()).collect();
            let expected = self.checks.members_of(group.number, &self.table);
            assert_eq!(
                members, expected,
                "replicas of {} after {:?}",
                group.name, self.table.history
            );
        }
        for machine in &self.machines {
            let Some(process) = &machine.process else {
                return Some(format!("{} is down", machine.name));
            };
            if process.driver.table().rev != self.table.rev {
                // Updates delayed by a fault are still in flight.
                return Some(format!("{} has a stale table", machine.name));
            }
            if let Some(write) = process.parked.first() {
                return Some(format!("{write:?} is parked at {}", machine.name));
            }
            for (name, disk) in &machine.disks {
                let group = self.table.group(name).filter(|g| g.member(&machine.name).is_some());
                let dissolved_us = self.checks.dissolved.get(name);
                if dissolved_us.is_some_and(|us| *us < machine.started_us) {
                    // The process never saw this group, so it keeps the data in case it belongs to
                    // another ledger.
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
