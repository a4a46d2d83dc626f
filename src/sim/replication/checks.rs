//! Invariants of groups and shards.
//!
//! After every simulation event, each shard has at most one server that accepts writes. That server
//! has every acknowledged write. In a `sync` group, the proven in-sync replicas have those writes
//! too. A gate lets no write be acknowledged once its lease has expired in the ledger.
//!
//! For every promotion, the ledger records a history event that states the maximum loss. The new
//! primary may lack a write only if both this event and the group's mode allow that loss.
//!
//! A write is *required* if the shard's primary must have it.
//!
//! The guarantees assume that a replica keeps every write that it has confirmed. The checker
//! therefore accepts the loss of a write if a fault destroyed a copy of the write and no replica
//! had the write when the election was decided. In `sync` mode, a copy on a replica outside the
//! in-sync set is ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, SHARDS};
use super::host::{OWN_DATA, ShardData};
use super::tree::{EntryId, Tree};
use crate::base::{SessionId, Token};
use crate::ledger::replication::{
    GroupId, GroupPhase, GroupReplica, GroupRow, MigrationKind, MigrationOutcome, MigrationStep,
    Persistence, PromiseUse, ReplicationMode, ReplicationTable, ShardRange,
};
use crate::ledger::{HistoryEvent, HistoryKind};

/// A client's write to one shard.
#[derive(Clone, Copy, Debug, Default)]
struct ShardWrite {
    shard: usize,
    epoch: Token,
    acknowledged_us: Option<u64>,
    /// True if the write was acknowledged in `sync` mode, or migrated. A failover that reports a
    /// bounded loss must not lose such a write.
    is_guaranteed: bool,
    /// True if a majority of the replicas has confirmed the write. A failover may lose it only if
    /// its event warns of that.
    is_confirmed: bool,
    /// True if a replica's copy of the write was destroyed.
    is_damaged: bool,
}

impl ShardWrite {
    fn is_required(&self) -> bool {
        self.acknowledged_us.is_some() || self.is_guaranteed || self.is_confirmed
    }
}

/// The checker's record of writes and past table states.
#[derive(Debug, Default)]
pub struct Checks {
    /// The writes to each shard, in the order in which they were applied.
    writes: Tree<ShardWrite>,
    /// For each shard, the last write that the shard's primary must have.
    required: ShardData,
    /// Time of each shard's latest acknowledgement.
    pub last_ack_us: [u64; SHARDS as usize],
    /// Each shard's longest gap between acknowledgements.
    pub max_ack_gap_us: [u64; SHARDS as usize],
    /// Number of acknowledgements.
    pub ack_count: u64,
    /// Number of acknowledgements while the group's lock was free.
    pub promised_acks: u64,
    /// Number of acknowledged writes that were lost in a way that the guarantees permit.
    pub lost_count: u64,
    /// Fences that the source's primary has applied, by migration ID and attempt.
    pub applied_fences: BTreeSet<(u64, u32)>,
    /// The new primary's data at the start of each epoch. It is saved here because the primary may
    /// lose that data before the ledger records the promotion.
    pub initial_data: BTreeMap<Token, ShardData>,
    /// For each group, the replicas' data when its last winner was chosen.
    copies: BTreeMap<GroupId, Vec<ShardData>>,
    /// The epochs whose promotion the ledger has recorded.
    pub promotions: BTreeSet<Token>,
    /// The ledger's event for each promotion, except the first promotion of each group.
    pub events: Vec<HistoryKind>,
    /// Initial replicas of each group.
    initial_replicas: BTreeMap<GroupId, BTreeSet<String>>,
    /// Groups in which a fault has destroyed data, or has made a replica's position unknown.
    pub damaged_groups: BTreeSet<String>,
    /// Groups that have had an unsafe option or an accepted loss.
    unsafe_groups: BTreeSet<GroupId>,
    /// For each group, the last epoch that started with a failover that could lose confirmed
    /// writes.
    pub warned_epochs: BTreeMap<String, Token>,
    /// Nodes that are allowed to keep the data of their former groups. Either a clone received the
    /// node's deletion commands, or an operator removed the node from the table while it was down.
    forgotten_nodes: BTreeSet<String>,
    /// True if a process with failsafe keeps running once a clone has taken over its name.
    pub keeps_originals: bool,
}

impl Checks {
    /// Records a write that follows `previous`, and returns its ID.
    pub fn record_write(&mut self, shard: u32, previous: EntryId, epoch: Token) -> EntryId {
        let write = ShardWrite { shard: shard as usize, epoch, ..ShardWrite::default() };
        self.writes.append(previous, write)
    }

    fn require(&mut self, id: EntryId) {
        let required = &mut self.required[self.writes[id].shard];
        if !self.writes.contains(*required, id) {
            let (write, other) = (self.writes[id], self.writes[*required]);
            assert!(self.writes.contains(id, *required), "{write:?} conflicts with {other:?}");
            *required = id;
        }
    }

    pub fn record_ack(&mut self, id: EntryId, mode: ReplicationMode, now_us: u64) {
        let write = &mut self.writes[id];
        write.acknowledged_us = Some(now_us);
        write.is_guaranteed |= mode == ReplicationMode::Sync;
        let shard = write.shard;
        self.require(id);
        let gap_us = now_us - self.last_ack_us[shard].max(1).min(now_us);
        self.max_ack_gap_us[shard] = self.max_ack_gap_us[shard].max(gap_us);
        self.last_ack_us[shard] = now_us;
        self.ack_count += 1;
    }

    /// Records that a primary has seen a majority confirm a write. The primary may already be
    /// deposed.
    pub fn record_majority(&mut self, id: EntryId, group: &str, epoch: Token) {
        let is_abandoned = self.warned_epochs.get(group).is_some_and(|later| *later > epoch);
        if !is_abandoned && !self.writes[id].is_damaged {
            self.writes[id].is_confirmed = true;
            self.require(id);
        }
    }

    /// Records that a replica's data has been replaced.
    pub fn record_destruction(&mut self, before: ShardData, after: ShardData) {
        for (before, after) in before.into_iter().zip(after) {
            for id in self.writes.difference(before, after) {
                self.writes[id].is_damaged = true;
            }
        }
    }

    fn has_required(&self, data: ShardData, shard: u32) -> bool {
        self.writes.contains(data[shard as usize], self.required[shard as usize])
    }

    /// Checks that a write is not admitted to a fenced shard.
    pub fn check_admission(&self, table: &ReplicationTable, shard: u32) {
        let range = ShardRange { first: shard, last: shard };
        let row = table.shard_migration(&[range]).filter(|row| row.step == MigrationStep::Fence);
        let is_fenced = row.is_some_and(|row| self.applied_fences.contains(&(row.id, row.attempt)));
        assert!(!is_fenced, "admitted a write to fenced shard {shard}: {row:?}");
    }

    /// Checks that `session`, which has just acquired a group's lock, was elected or resumes. The
    /// check also passes if the election has been voided, which resets the winner's session ID to
    /// 0. One ledger operation can both grant the lock and void the election.
    pub fn check_holder(&self, group: &GroupRow, session: SessionId) {
        let is_elected = matches!(&group.phase, GroupPhase::Elected(elect)
            if [Some(session), None].contains(&elect.session));
        let is_resuming =
            group.incumbent().is_some_and(|p| group.is_primary_session(session, p.epoch));
        assert!(
            is_elected || is_resuming,
            "{session} was not elected, but holds the lock of {group:?}"
        );
    }

    /// Checks that, at each cutover, the destination group is still served by the primary
    /// that received the copied shards.
    pub fn check_cutovers(&mut self, before: &ReplicationTable, now: &ReplicationTable) {
        for row in now.migrations.values().filter(|row| row.step == MigrationStep::Cleanup) {
            let MigrationKind::Shards { to, .. } = row.kind else { continue };
            let primary = now.groups[&to].primary().map(|primary| primary.epoch);
            let is_new =
                before.migrations.get(&row.id).is_some_and(|row| row.step == MigrationStep::Fence);
            assert!(
                !is_new || primary == row.target_epoch,
                "cutover after the target's epoch changed to {primary:?}: {row:?}"
            );
            for shard in row.ranges().iter().flat_map(|range| range.shards()).filter(|_| is_new) {
                self.writes[self.required[shard as usize]].is_guaranteed = true;
            }
        }
    }

    /// Checks the routing table after a change.
    pub fn check_table(&mut self, table: &ReplicationTable) {
        for group in table.groups.values() {
            let names = group.replicas.iter().map(|replica| replica.node.clone());
            self.initial_replicas.entry(group.id).or_insert_with(|| names.collect());
            let is_accepted = group.named_primary().is_some() && !group.is_new();
            if group.settings.unclean_election || is_accepted {
                self.unsafe_groups.insert(group.id);
            }
            let all_registered =
                group.replicas.iter().all(|replica| table.nodes.contains_key(&replica.node));
            assert!(all_registered, "a replica of {group:?} is not registered");
        }
        let orphan = table
            .ranges(0)
            .find(|(_, owner)| owner.is_some_and(|id| !table.groups.contains_key(&id)));
        assert!(orphan.is_none(), "the owner of shard range {orphan:?} does not exist");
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
    fn expected_replicas(&self, group: GroupId, table: &ReplicationTable) -> BTreeSet<String> {
        let mut replicas = self.initial_replicas[&group].clone();
        for finished in
            table.history.iter().filter(|finished| finished.end == MigrationOutcome::Done)
        {
            if let MigrationKind::Replica { group: migrated, change } = &finished.row.kind
                && *migrated == group
            {
                replicas.retain(|node| change.removed() != Some(node));
                replicas.extend(change.added().map(str::to_owned));
            }
        }
        replicas
    }
}

impl Cluster {
    fn shards_of(&self, group: GroupId) -> impl Iterator<Item = u32> {
        (0..SHARDS).filter(move |shard| self.table.owner(*shard) == Some(group))
    }

    /// Checks the invariants if the last event changed a table, a gate, a log or the set of
    /// acknowledged writes.
    pub fn check(&mut self) {
        if !std::mem::take(&mut self.needs_check) {
            return;
        }
        let mut owners = [None; SHARDS as usize];
        let mut open_gates = BTreeSet::new();
        for process in self.machines.iter().filter_map(|machine| machine.process.as_ref()) {
            let (table, machine) = (process.driver.table(), process.pid.machine);
            for (name, gate) in &process.gates {
                // A gate that admits writes also lets them be acknowledged.
                if gate.confirming_epoch(self.now_us).is_none() {
                    continue;
                }
                assert!(open_gates.insert(name), "{name} has two open gates\n{}", self.describe());
                let lease = process.leases.get(name);
                let is_covered =
                    lease.is_some_and(|l| l.token.is_some() || l.is_promised(self.now_us));
                assert!(is_covered, "{name} has an open gate but no lease\n{}", self.describe());
                if gate.open_epoch(self.now_us).is_none() {
                    continue;
                }
                let (number, data) = (table.group(name).map(|g| g.id), self.data(machine, name));
                for shard in 0..SHARDS {
                    if table.owner(shard) != number || process.is_fenced(shard) {
                        continue;
                    }
                    let other = owners[shard as usize].replace(machine);
                    assert!(other.is_none(), "shard {shard} has two owners\n{}", self.describe());
                    self.assert_has_required(data, shard, &process.name);
                }
            }
        }
        for group in self.table.groups.values().filter(|g| g.settings.mode == ReplicationMode::Sync)
        {
            for replica in group.replicas.iter().filter(|r| r.in_sync && r.is_proven()) {
                let data = self.data(self.machine_of(&replica.node), &group.name);
                for shard in self.shards_of(group.id) {
                    if !self.checks.writes[self.checks.required[shard as usize]].is_damaged {
                        self.assert_has_required(data, shard, &replica.node);
                    }
                }
            }
        }
    }

    /// Checks that a grant that has expired in the ledger lets no write be acknowledged, unless
    /// promises are still valid. The next primary could open its gate at any moment.
    pub fn check_expiry(&self, token: Token) {
        for process in self.machines.iter().filter_map(|machine| machine.process.as_ref()) {
            for (name, lease) in process.leases.iter().filter(|(_, l)| l.token == Some(token)) {
                let gate = process.gates.get(name);
                let epoch = gate.and_then(|gate| gate.confirming_epoch(self.now_us));
                assert!(
                    epoch.is_none() || lease.is_promised(self.now_us),
                    "the gate of {name} on {} outlasts its lease\n{}",
                    process.name,
                    self.describe()
                );
            }
        }
    }

    fn assert_has_required(&self, data: ShardData, shard: u32, node: &str) {
        let write = &self.checks.writes[self.checks.required[shard as usize]];
        assert!(
            self.checks.has_required(data, shard),
            "{node} lacks the required write {write:?}\n{}",
            self.describe()
        );
    }

    /// Checks that a replica discards no required write when it replaces its log with the log that
    /// ends at `head`.
    pub fn check_overwrite(&self, machine: usize, group: &str, head: EntryId) {
        let (old, new) = (self.data(machine, group), self.records[head]);
        let Some(row) = self.table.group(group) else { return };
        for shard in self.shards_of(row.id) {
            let is_lost = self.checks.has_required(old, shard)
                && !self.checks.has_required(new.shards, shard);
            assert!(!is_lost, "shard {shard}: overwrote a required write\n{}", self.describe());
        }
    }

    /// Checks a change of the table against the hosts' data.
    pub fn check_change(&mut self, before: &ReplicationTable) {
        for (name, old) in &before.nodes {
            if !old.drops.is_empty() && !self.table.nodes.contains_key(name) {
                self.checks.forgotten_nodes.insert(name.clone());
            }
            let old: usize = old.spec.hosts[0].address.parse().unwrap();
            if !self.table.nodes.contains_key(name) || self.machine_of(name) == old {
                continue;
            }
            // A clone has taken over the node's name. For the node's groups, the effect is the same
            // as if the node's disk had been replaced.
            self.checks.forgotten_nodes.insert(name.clone());
            let new = self.machine_of(name);
            if self.has_failsafe && !self.checks.keeps_originals {
                // Failsafe assumes that a duplicate does not report for a process that still runs.
                self.machines[old].process = None;
                self.restart_later(old);
            }
            for group in before.groups_of(name) {
                let (old, new) = (self.data(old, &group.name), self.data(new, &group.name));
                self.checks.record_destruction(old, new);
                self.checks.damaged_groups.insert(group.name.clone());
            }
        }
        for old in before.groups.values() {
            let Some(group) = self.table.groups.get(&old.id).cloned() else { continue };
            let has_shrunk =
                group.in_sync() < old.in_sync().min(group.settings.min_in_sync as usize);
            assert!(
                !has_shrunk || old.last_promotion.is_none() || group.last_loss != old.last_loss,
                "the in-sync set shrank below min_in_sync: {group:?}"
            );
            if matches!(group.phase, GroupPhase::Elected(_)) && group.round != old.round {
                self.count_copies(&group);
            }
            if group.epoch() != old.epoch() {
                self.checks.promotions.insert(group.epoch().unwrap());
                if old.last_promotion.is_some() {
                    self.check_promotion(old, &group);
                }
            }
        }
    }

    /// Records the copies that an election could choose from. No rule can save a write that returns
    /// only after the decision.
    fn count_copies(&mut self, group: &GroupRow) {
        let counts = |replica: &&GroupReplica| {
            replica.in_sync || group.settings.mode == ReplicationMode::Async
        };
        let data_of = |r: &GroupReplica| self.data(self.machine_of(&r.node), &group.name);
        let copies = group.replicas.iter().filter(counts).map(data_of).collect();
        self.checks.copies.insert(group.id, copies);
    }

    /// Checks that a new primary lacks only writes that may be lost, and then stops requiring those
    /// writes.
    fn check_promotion(&mut self, old: &GroupRow, group: &GroupRow) {
        let HistoryEvent { kind: event, note, .. } = self.promotion_event(group.epoch().unwrap());
        let note = note.unwrap();
        self.checks.events.push(event);
        let bound_ms =
            if let HistoryKind::Failover { max_loss_ms } = event { max_loss_ms } else { Some(0) };
        let has_warning = note.contains("confirmed by a majority may be lost");
        assert!(!has_warning || !old.settings.require_majority, "{note}");
        if bound_ms.is_none() {
            let is_justified = self.checks.unsafe_groups.contains(&group.id)
                || self.checks.damaged_groups.contains(&group.name)
                || old.settings.mode == ReplicationMode::Sync
                    && old.settings.persistence != Persistence::Fsync
                || old.primary_fault.is_some()
                || old.settings.mode == ReplicationMode::Async
                    && old.promise_use() != PromiseUse::Unused;
            assert!(is_justified, "no bound: {note}\n{old:?}");
            assert_ne!(group.last_loss, old.last_loss, "the loss raises no alert");
        }
        if bound_ms.is_none() || has_warning {
            self.checks.warned_epochs.insert(group.name.clone(), group.epoch().unwrap());
        }
        let copies = self.checks.copies.remove(&group.id).unwrap();
        let data = self.checks.initial_data[&group.epoch().unwrap()];
        // For each epoch, the acknowledgement times of the first and the last lost write.
        let mut spans: BTreeMap<Token, (u64, u64)> = BTreeMap::new();
        for shard in self.shards_of(group.id).map(|s| s as usize).collect::<Vec<_>>() {
            let required = self.checks.required[shard];
            for id in self.checks.writes.difference(required, data[shard]) {
                let write = self.checks.writes[id];
                let has_copy =
                    copies.iter().any(|copy| self.checks.writes.contains(copy[shard], id));
                let is_excused = write.is_damaged && !has_copy;
                if bound_ms.is_some() && !is_excused {
                    let is_allowed = !write.is_guaranteed
                        && (has_warning || !write.is_confirmed)
                        && (bound_ms > Some(0) || !write.is_required());
                    assert!(is_allowed, "{event:?} lost {write:?}\n{old:?}\n{}", self.describe());
                }
                // The bound of an `async` group must hold even if disks have lost records.
                if let Some(at_us) = write.acknowledged_us
                    && bound_ms > Some(0)
                {
                    let span = spans.entry(write.epoch).or_insert((at_us, at_us));
                    *span = (span.0.min(at_us), span.1.max(at_us));
                }
                self.checks.lost_count += u64::from(write.acknowledged_us.is_some());
                self.checks.writes[id] = ShardWrite {
                    acknowledged_us: None,
                    is_guaranteed: false,
                    is_confirmed: false,
                    ..write
                };
            }
            let writes = &self.checks.writes;
            let remaining = writes.iter(required).find(|id| writes[*id].is_required());
            self.checks.required[shard] = remaining.unwrap_or(0);
        }
        let lost_ms =
            spans.values().map(|(first_us, last_us)| last_us - first_us).sum::<u64>() / 1_000;
        assert!(
            lost_ms <= bound_ms.unwrap_or(0),
            "{event:?} understates the loss; time spans of the lost writes: {spans:?}\n{}",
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
            if group.successor.is_some()
                || group.incumbent().is_none()
                || group.primary_fault.is_some()
                || group.previous_members.is_some()
                || group.lease.is_none()
                || group.is_dropping
                || self.table.has_failsafe(group) && !group.is_armed()
            {
                return Some(format!("changing: {group:?}"));
            }
            if let Some(replica) = group.replicas.iter().find(|r| !r.in_sync || !r.is_proven()) {
                return Some(format!("{replica:?} in {}", group.name));
            }
            let replicas: BTreeSet<String> =
                group.replicas.iter().map(|replica| replica.node.clone()).collect();
            let expected = self.checks.expected_replicas(group.id, &self.table);
            assert_eq!(
                replicas, expected,
                "replicas of {} after {:?}",
                group.name, self.table.history
            );
        }
        for machine in self.machines.iter().filter(|machine| !machine.is_clone) {
            let registered = machine.process.as_ref().filter(|p| p.driver.is_registered());
            let Some(process) = registered else {
                return Some(format!("{} is down", machine.name));
            };
            if process.driver.table().rev != self.table.rev {
                // Updates delayed by a fault are still in flight.
                return Some(format!("{} has a stale table", machine.name));
            }
            if let Some(shard) = process.held.first() {
                return Some(format!("a write to shard {shard} is held at {}", machine.name));
            }
            for (name, disk) in machine.disks.iter().filter(|(name, _)| *name != OWN_DATA) {
                let group = self.table.group(name).filter(|g| g.replica(&machine.name).is_some());
                if group.is_none() && self.checks.forgotten_nodes.contains(&machine.name) {
                    continue;
                }
                let Some(group) = group else {
                    return Some(format!("{} has leftover data of {name}", machine.name));
                };
                for (shard, data) in (0..).zip(self.records[disk.head].shards) {
                    if data != 0 && self.table.owner(shard) != Some(group.id) {
                        return Some(format!("{} still has shard {shard} in {name}", machine.name));
                    }
                }
            }
        }
        None
    }
}
