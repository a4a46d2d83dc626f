//! Shard invariants, checked after every event: each shard has at most one server accepting writes,
//! no acknowledged write is lost, in-sync replicas have every acknowledged write, and the routing
//! table is consistent.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, Primaries, SHARDS};
use super::process::{Machine, ShardAccess};
use super::writers::{WRITERS, Write};
use crate::base::SessionId;
use crate::ledger::routes::{
    GroupReplica, GroupRow, MigrationKind, MigrationOutcome, MigrationStep, RouteTable, ShardRange,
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
    pub last_ack_us: [u64; SHARDS as usize],
    /// Each shard's longest gap between acknowledgements.
    pub max_ack_gap_us: [u64; SHARDS as usize],
    /// Number of acknowledgements.
    pub ack_count: u64,
    /// Fences that the source's primary has applied, by migration ID and attempt.
    pub applied_fences: BTreeSet<(u64, u32)>,
    /// Initial replicas of each group.
    initial_replicas: BTreeMap<u32, BTreeSet<String>>,
    /// Dissolved groups, with the time of dissolution in microseconds.
    pub dropped_groups: BTreeMap<String, u64>,
    /// Groups for which an operator has accepted data loss.
    pub data_loss_accepted: BTreeSet<String>,
}

impl Checks {
    pub fn record_ack(&mut self, write: Write, now_us: u64) {
        let shard = write.shard as usize;
        let latest = &mut self.acknowledged[shard][write.writer];
        *latest = write.seq.max(*latest);
        let gap_us = now_us - self.last_ack_us[shard].max(1).min(now_us);
        self.max_ack_gap_us[shard] = self.max_ack_gap_us[shard].max(gap_us);
        self.last_ack_us[shard] = now_us;
        self.ack_count += 1;
    }

    /// Checks that a write is not admitted to a fenced shard.
    pub fn check_admission(&self, table: &RouteTable, shard: u32) {
        let range = ShardRange { first: shard, last: shard };
        let row = table.shard_migration(&[range]).filter(|row| row.step == MigrationStep::Fence);
        let is_fenced = row.is_some_and(|row| self.applied_fences.contains(&(row.id, row.attempt)));
        assert!(!is_fenced, "admitted a write to fenced shard {shard}: {row:?}");
    }

    /// Checks that a group's primary is an in-sync replica. `session` holds the group's lock, and
    /// `is_new` is set if it has just acquired it. `before` is the group's previous state, needed
    /// because re-registering a replica may first grant the lock to its old session.
    pub fn check_primary(
        &self,
        group: &GroupRow,
        before: Option<&GroupRow>,
        session: SessionId,
        is_new: bool,
    ) {
        let has_session = |replica: &&GroupReplica| replica.session == session;
        let is_replaced = |old: &GroupReplica| {
            old.in_sync && group.replica(&old.node).is_some_and(|now| now.session != session)
        };
        let old = before.and_then(|before| before.replicas.iter().find(has_session));
        let in_sync = match group.replicas.iter().find(has_session) {
            Some(replica) => replica.in_sync,
            None => !is_new || old.is_some_and(is_replaced),
        };
        assert!(in_sync, "primary {session} is not an in-sync replica of {group:?}");
    }

    /// Checks that a cutover happens only while the target primary that received the copy still
    /// holds its lease.
    pub fn check_cutovers(&self, before: &RouteTable, now: &RouteTable, primaries: &Primaries) {
        for row in now.migrations.values().filter(|row| row.step == MigrationStep::Cleanup) {
            let MigrationKind::Shards { to, .. } = row.kind else { continue };
            let primary = primaries.get(now.group_name(to)).map(|primary| primary.epoch);
            let is_new =
                before.migrations.get(&row.id).is_some_and(|row| row.step == MigrationStep::Fence);
            assert!(
                !is_new || primary == Some(row.target_epoch),
                "cutover while the target's epoch is {primary:?}: {row:?}"
            );
        }
    }

    /// Checks the routing table after a change.
    pub fn check_table(&mut self, table: &RouteTable) {
        for group in table.groups.values() {
            let names = group.replicas.iter().map(|replica| replica.node.clone());
            self.initial_replicas.entry(group.number).or_insert_with(|| names.collect());
            let has_min_in_sync = group.in_sync() >= group.min_in_sync as usize;
            assert!(
                has_min_in_sync || !group.durable || self.data_loss_accepted.contains(&group.name),
                "{group:?}"
            );
            let all_registered =
                group.replicas.iter().all(|replica| table.nodes.contains_key(&replica.node));
            assert!(all_registered, "a replica of {group:?} is not registered");
        }
        let orphan =
            table.ranges(0).find(|(_, owner)| *owner != 0 && !table.groups.contains_key(owner));
        assert!(orphan.is_none(), "{orphan:?} has no group");
        let open: Vec<_> = table.migrations.values().filter(|row| row.is_abortable()).collect();
        for (i, row) in open.iter().enumerate() {
            assert_eq!(table.inconsistency(row), None, "{row:?}");
            for other in &open[..i] {
                let overlap =
                    row.ranges().iter().any(|a| other.ranges().iter().any(|b| a.overlaps(*b)));
                let both_change_replicas = row.ranges().is_empty() && other.ranges().is_empty();
                let same_group = both_change_replicas && row.group() == other.group();
                assert!(!overlap && !same_group, "conflicting migrations: {row:?}, {other:?}");
            }
        }
    }

    /// Returns a group's expected replicas, by replaying its completed migrations.
    fn expected_replicas(&self, group: u32, table: &RouteTable) -> BTreeSet<String> {
        let mut replicas = self.initial_replicas[&group].clone();
        for finished in
            table.history.iter().filter(|finished| finished.end == MigrationOutcome::Done)
        {
            if let MigrationKind::Replica { group: migrated, node, replaces } = &finished.row.kind
                && *migrated == group
            {
                replicas.remove(replaces);
                replicas.extend((!node.is_empty()).then(|| node.clone()));
            }
        }
        replicas
    }
}

impl Cluster {
    /// Checks the invariants if the last event changed a table, a gate, a log or the set of
    /// acknowledged writes.
    pub fn check(&mut self) {
        if !std::mem::take(&mut self.needs_check) {
            return;
        }
        let mut owners = [None; SHARDS as usize];
        for machine in &self.machines {
            let Some(process) = &machine.process else { continue };
            let table = process.driver.table();
            for name in process.gates.keys().filter(|g| process.is_open(g, self.now_us)) {
                let number = table.group(name).map(|group| group.number);
                let owned_shards = (0..SHARDS).filter(|shard| table.owner(*shard) == number);
                for shard in owned_shards
                    .filter(|shard| process.shard_access(*shard) == ShardAccess::Open(name))
                {
                    let owner = &mut owners[shard as usize];
                    assert!(
                        owner.is_none(),
                        "shard {shard} is served by {owner:?} and {}\n{}",
                        machine.name,
                        self.describe()
                    );
                    *owner = Some(&machine.name);
                    self.assert_has_acknowledged_writes(shard, machine, name);
                }
            }
        }
        for group in self.table.groups.values() {
            for replica in group.replicas.iter().filter(|replica| replica.in_sync) {
                let machine = self.machine(&replica.node);
                let session = machine.process.as_ref().map_or(SessionId(0), |p| p.session);
                if !group.durable && (session.0 == 0 || session != replica.session) {
                    // The replica may have lost unsynced writes, and will rejoin as a learner.
                    continue;
                }
                for shard in (0..SHARDS).filter(|s| self.table.owner(*s) == Some(group.number)) {
                    self.assert_has_acknowledged_writes(shard, machine, &group.name);
                }
            }
        }
    }

    /// Checks that a machine has every acknowledged write to a shard.
    fn assert_has_acknowledged_writes(&self, shard: u32, machine: &Machine, group: &str) {
        let data = machine.disks.get(group).and_then(|disk| disk.log.shards[shard as usize]);
        let data = data.unwrap_or_default();
        let acknowledged = self.checks.acknowledged[shard as usize];
        let complete = data
            .writes
            .iter()
            .zip(acknowledged)
            .all(|(stored, acknowledged)| *stored >= acknowledged);
        assert!(
            complete,
            "{} in {group} lacks writes to shard {shard}: {data:?}, need {acknowledged:?}\n{}",
            machine.name,
            self.describe()
        );
    }

    /// Describes something that has not converged yet, or returns `None` if everything has.
    pub fn convergence_blocker(&self) -> Option<String> {
        if let Some(row) = self.table.migrations.values().next() {
            return Some(format!("{row:?}"));
        }
        for group in self.table.groups.values() {
            if self.primary_of(&group.name).is_none() {
                return Some(format!("no primary: {group:?}"));
            }
            if let Some(replica) = group.replicas.iter().find(|replica| !replica.in_sync) {
                return Some(format!("{replica:?} in {}", group.name));
            }
            let replicas: BTreeSet<String> =
                group.replicas.iter().map(|replica| replica.node.clone()).collect();
            let expected = self.checks.expected_replicas(group.number, &self.table);
            assert_eq!(
                replicas, expected,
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
                let group = self.table.group(name).filter(|g| g.replica(&machine.name).is_some());
                let dropped_us = self.checks.dropped_groups.get(name);
                if dropped_us.is_some_and(|us| *us < machine.started_us) {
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
