//! Injects random faults and operator commands into the simulation. Afterwards, it heals the faults
//! and checks that the cluster converges.
//!
//! A *clone* is a copy of a machine that runs under the same node name. A *crash point* is a
//! process kill during one step of a migration. A fault *hides* data if the data remains but the
//! replica can no longer report its position.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::{Cluster, SHARDS};
use super::host::{CallbackFault, Disk, OWN_DATA, Record, StorageFault};
use super::process::Machine;
use crate::base::{Rng, SessionId, Token};
use crate::ledger::replication::{
    GroupConfig, GroupPhase, GroupRow, Migration, MigrationKind, MigrationStep, NodeState,
    Persistence, Placement, Replacement, ReplicaChange, ReplicationCommand, ReplicationMode,
    ReplicationTable, ShardRange, group_lock_key,
};
use crate::ledger::{Op, Outcome};

/// Time allowed for convergence after the last fault.
const CONVERGENCE_TIMEOUT_US: u64 = 90_000_000;
/// Delay before the operator accepts data loss for a group whose election is blocked.
const ACCEPT_LOSS_AFTER_US: u64 = 2_000_000;

/// Number of process kills per migration step. A kill counts only if the process was involved in
/// the migration.
pub type CrashPoints = BTreeMap<&'static str, u64>;

pub const STEPS: [&str; 6] = ["copy", "fence", "cleanup", "catch_up", "replace", "rollback"];

impl Cluster {
    /// Injects faults and commands for `duration_us`, then heals the faults and waits for
    /// convergence.
    pub fn run_with_faults(&mut self, duration_us: u64) {
        self.inject_for(duration_us);
        self.heal();
        self.await_convergence();
    }

    /// Injects faults and commands for `duration_us`.
    pub fn inject_for(&mut self, duration_us: u64) {
        self.is_injecting_faults = true;
        self.issue_commands();
        self.inject_faults();
        self.run_for(duration_us);
        self.is_injecting_faults = false;
    }

    /// Returns random settings for a new group.
    pub fn random_settings(&mut self, mode: ReplicationMode) -> GroupConfig {
        let persistence = match self.rng.below(10) {
            0 => Persistence::None,
            1..4 => Persistence::Buffered,
            _ => Persistence::Fsync,
        };
        let require_majority = mode == ReplicationMode::Async && self.chance(25);
        let config = GroupConfig::new()
            .mode(mode)
            .persistence(persistence)
            .require_majority(require_majority);
        // Few faults outlast the default.
        if self.chance(50) { config.failure_timeout(Duration::from_secs(2)) } else { config }
    }

    /// Ends all faults, stops the clones and starts every other machine.
    pub fn heal(&mut self) {
        let paused = self.table.groups.values().filter(|group| group.is_paused);
        for group in paused.map(|group| group.name.clone()).collect::<Vec<_>>() {
            self.execute(ReplicationCommand::Resume(group)).unwrap();
        }
        for machine in 0..self.machines.len() {
            let host = &mut self.machines[machine];
            (host.ledger_partition_until_us, host.host_partition_until_us) = (0, 0);
            (host.table_lag_until_us, host.replication_lag_us) = (0, 0);
            host.paused_until_us = host.paused_until_us.min(self.now_us);
            host.callback_faults.clear();
            host.storage_fault = None;
            host.rejects_clients = false;
            host.ledger_delay_us = 0;
            host.link_partition_until_us = 0;
            host.link_delay_us = 0;
            host.tampering = None;
            host.is_unhealthy = false;
            let name = host.name.clone();
            if host.is_clone {
                self.kill(machine);
                continue;
            }
            self.set_draining(machine, false);
            self.start(machine);
            _ = self.execute(ReplicationCommand::Restore(name));
        }
    }

    /// Waits until all migrations have finished, all replicas are in sync and no stale data
    /// remains. Then checks that every shard accepts writes.
    pub fn await_convergence(&mut self) {
        let started_us = self.now_us;
        self.is_writing = false;
        while let Some(blocker) = self.convergence_blocker() {
            let elapsed_us = self.now_us - started_us;
            assert!(elapsed_us < CONVERGENCE_TIMEOUT_US, "{blocker}\n{}", self.describe());
            if elapsed_us > ACCEPT_LOSS_AFTER_US {
                self.accept_losses();
            }
            // A process that was still shutting down when the faults were healed may have exited
            // since. Restart it.
            let stopped = self.machines.iter().position(|m| !m.is_clone && m.process.is_none());
            stopped.into_iter().for_each(|machine| self.start(machine));
            self.run_for(100_000);
        }
        let converged_us = self.now_us;
        // A slow callback, or a process that is still shutting down, can cause one more failover.
        // Keep writing until every shard has acknowledged a write.
        while let Some(shard) = self.checks.last_ack_us.iter().position(|us| *us <= converged_us) {
            let elapsed_us = self.now_us - converged_us;
            assert!(
                elapsed_us < CONVERGENCE_TIMEOUT_US,
                "shard {shard} acknowledges no write after the faults were healed\n{}",
                self.describe()
            );
            self.write(shard as u32);
            self.run_for(if elapsed_us < 1_000_000 { 20_000 } else { 500_000 });
            if elapsed_us > ACCEPT_LOSS_AFTER_US {
                self.heal();
                self.accept_losses();
            }
        }
    }

    /// Accepts data loss for each group whose election is blocked although every replica has
    /// reported. Panics if no fault has destroyed or hidden data in that group, because nothing
    /// else may block an election in this way.
    fn accept_losses(&mut self) {
        for group in self.table.groups.values().cloned().collect::<Vec<_>>() {
            let progress = self.progress(&group);
            let has_reported =
                |node: &String| progress.replicas.get(node).is_some_and(|r| r.is_detached);
            if group.phase != GroupPhase::Electing
                || !group.replica_names().iter().all(has_reported)
                || group.replicas.iter().any(|replica| {
                    replica.session.is_none()
                        || self.table.unhealthy(&group, &replica.node).is_some()
                })
                || self.table.election_blocker(&group, &progress).is_none()
            {
                continue;
            }
            let is_damaged = self.checks.damaged_groups.contains(&group.name);
            let is_ineligible = |node: &String| self.table.priority(&group, node) == 0;
            assert!(
                is_damaged || group.replica_names().iter().any(is_ineligible),
                "{} cannot elect a primary\n{}",
                group.name,
                self.describe()
            );
            // The status advises this once no copy of a server is running, which `heal` ensures.
            let force = group.may_still_serve(&progress);
            let command = ReplicationCommand::AcceptLoss { group: group.name, node: None };
            _ = self.execute_with(command, force);
        }
    }

    /// Gives a machine a log of `records` writes to shard 0, and restarts the machine. The log
    /// models data that existed before any group was created.
    pub fn load_data(&mut self, machine: usize, group: &str, records: usize) {
        self.kill(machine);
        let (mut head, mut record) = (0, Record { written_us: 1, ..Record::default() });
        for _ in 0..records {
            record.shards[0] = self.checks.record_write(0, record.shards[0], Token(0));
            head = self.records.append(head, record);
        }
        self.set_disk(machine, group, Disk { head, ..Disk::default() });
        self.start(machine);
        self.run_for(50_000);
    }

    // ---- faults --------------------------------------------------------------------------------

    /// Injects faults at random times.
    fn inject_faults(&mut self) {
        if self.is_injecting_faults {
            let machine = self.rng.below(self.machines.len() as u64) as usize;
            self.inject_fault(machine);
            let wait_us = self.random_between(300_000, 3_000_000);
            self.schedule(wait_us, Cluster::inject_faults);
        }
    }

    /// Injects a fault into a machine.
    fn inject_fault(&mut self, machine: usize) {
        let (now_us, kind) =
            (self.now_us, self.rng.below(if self.has_failsafe { 140 } else { 114 }));
        let short_us = self.random_between(50_000, 1_500_000);
        let long_us = self.random_between(50_000, 9_000_000);
        self.record(format_args!("fault {kind} of machine {machine} for {long_us} us"));
        let host = &mut self.machines[machine];
        match kind {
            0..32 => self.crash(machine),
            32..44 => {
                self.crash(machine);
                self.damage_disks(machine, long_us);
            }
            44..48 => {
                let hosts = host.process.iter_mut().flat_map(|process| process.hosts.values_mut());
                hosts.for_each(|host| host.rolls_back = true);
            }
            48..51 => {
                let clone = self.start_clone(machine);
                self.schedule(2 * long_us, move |c| c.kill(clone));
            }
            51..57 => self.close(machine),
            57..60 => {
                self.set_draining(machine, true);
                self.schedule(long_us, move |c| c.set_draining(machine, false));
            }
            60..64 => {
                let callback = ["position", "follow", "promote", "drop_shards"][kind as usize - 60];
                let fault = [CallbackFault::Fail, CallbackFault::Again][short_us as usize % 2];
                host.callback_faults.insert(callback, fault);
                self.schedule(long_us, move |c| c.machines[machine].callback_faults.clear());
            }
            64..71 => {
                host.replication_lag_us = short_us;
                self.schedule(long_us, move |c| c.machines[machine].replication_lag_us = 0);
            }
            71..77 => host.paused_until_us = now_us + long_us,
            77..87 => host.ledger_partition_until_us = now_us + long_us,
            87..95 => host.host_partition_until_us = now_us + long_us,
            95..98 => host.table_lag_until_us = now_us + short_us,
            100..108 => {
                host.storage_fault =
                    Some([StorageFault::Hung, StorageFault::Full][kind as usize % 2]);
                self.schedule(long_us, move |c| c.machines[machine].storage_fault = None);
            }
            108..112 => {
                host.is_unhealthy = true;
                self.schedule(long_us, move |c| c.machines[machine].is_unhealthy = false);
            }
            112..114 => {
                host.ledger_delay_us = short_us;
                self.schedule(long_us, move |c| c.machines[machine].ledger_delay_us = 0);
            }
            114..118 => {
                host.link_delay_us = short_us;
                self.schedule(long_us, move |c| c.machines[machine].link_delay_us = 0);
            }
            118..124 => host.link_partition_until_us = now_us + long_us,
            // Long enough for other faults and commands to meet a primary that serves on promises.
            124..136 => {
                let primaries = self.table.groups.values().filter_map(GroupRow::last_primary);
                let primaries = Vec::from_iter(primaries.map(|node| self.machine_of(node)));
                let primary =
                    primaries.iter().cycle().nth(kind as usize).copied().unwrap_or(machine);
                for machine in [primary, machine].into_iter().take(1 + kind as usize % 2) {
                    self.machines[machine].ledger_partition_until_us = now_us + 3_000_000 + long_us;
                }
            }
            // Partition every machine from the ledger.
            _ => self
                .machines
                .iter_mut()
                .for_each(|host| host.ledger_partition_until_us = now_us + long_us),
        }
    }

    /// Damages a stopped machine's disks in one of three ways: empties them, makes their log
    /// offsets unknown, or rolls them back by up to `age_us`.
    fn damage_disks(&mut self, machine: usize, age_us: u64) {
        let kind = self.rng.below(5);
        let groups = self.machines[machine].disks.keys().filter(|group| *group != OWN_DATA);
        for group in groups.cloned().collect::<Vec<_>>() {
            self.checks.damaged_groups.insert(group.clone());
            let disk = self.disk(machine, &group);
            match kind {
                0 => self.replace_disk(machine, &group, Disk::default()),
                1 => self.set_disk(machine, &group, Disk { is_unknown: true, ..disk }),
                2 => self.roll_back_disk(machine, &group, self.now_us.saturating_sub(age_us)),
                // Roll back only a little, so that the replica's position can stay above the
                // group's floor.
                _ => self.roll_back_disk(machine, &group, self.now_us - age_us / 40),
            }
        }
    }

    /// Starts a copy of a machine under the same name, and returns its index.
    pub fn start_clone(&mut self, original: usize) -> usize {
        let (mut clone, index) = (Machine::new(0, &mut self.rng), self.machines.len());
        let original = &self.machines[original];
        (clone.name, clone.disks, clone.is_clone) =
            (original.name.clone(), original.disks.clone(), true);
        self.machines.push(clone);
        self.start(index);
        index
    }

    /// Kills a machine's process and schedules a restart.
    pub fn crash(&mut self, machine: usize) {
        self.count_crash(machine);
        self.kill(machine);
        self.restart_later(machine);
    }

    pub fn restart_later(&mut self, machine: usize) {
        if self.machines[machine].is_clone {
            return;
        }
        let max_us = if self.chance(50) { 1_000_000 } else { 5_000_000 };
        let down_us = self.random_between(200_000, max_us);
        self.schedule(down_us, move |c| c.start(machine));
    }

    /// Records a crash point for each migration that involves the process about to be killed.
    fn count_crash(&mut self, machine: usize) {
        let name = &self.machines[machine].name;
        if self.machines[machine].process.is_none() {
            return;
        }
        let is_involved =
            |row: &&Migration| self.groups_of(row).iter().any(|g| g.replica(name).is_some());
        let steps: Vec<_> =
            self.table.migrations.values().filter(is_involved).map(|r| r.step).collect();
        for step in steps {
            *self.crashes.entry(step.as_str()).or_default() += 1;
        }
    }

    fn groups_of(&self, row: &Migration) -> Vec<&GroupRow> {
        let to = match row.kind {
            MigrationKind::Shards { to, .. } => to,
            MigrationKind::Replica { group, .. } => group,
        };
        [row.group(), to].iter().filter_map(|number| self.table.groups.get(number)).collect()
    }

    /// Schedules faults for groups and migrations that have just changed phase or step. Purely
    /// random faults would rarely hit a short phase or step.
    pub fn schedule_step_faults(&mut self, before: &ReplicationTable) {
        if !self.is_injecting_faults {
            return;
        }
        let is_new = |group: &&GroupRow| {
            before.groups.get(&group.id).is_some_and(|old| old.round != group.round)
        };
        for group in self.table.groups.values().filter(is_new).cloned().collect::<Vec<_>>() {
            let random = &group.replicas[self.rng.below(group.replicas.len() as u64) as usize].node;
            let machine = self.machine_of(match &group.phase {
                GroupPhase::Electing => random,
                GroupPhase::Elected(elect) => &elect.node,
                GroupPhase::Serving => &group.serving().unwrap().node,
            });
            let max_us = 1 << self.random_between(9, 15);
            let wait_us = self.random_between(0, max_us);
            if self.chance(10) {
                self.schedule(wait_us, move |c| {
                    if c.is_injecting_faults {
                        c.inject_fault(machine);
                    }
                });
            }
        }
        let state = |row: &Migration| (row.step, row.attempt);
        let known = |id: &u64| before.migrations.get(id).map(state);
        let rows = self.table.migrations.iter().filter(|(id, row)| known(id) != Some(state(row)));
        let ids: Vec<(u64, MigrationStep)> = rows.map(|(id, row)| (*id, row.step)).collect();
        for (id, step) in ids {
            if step == MigrationStep::Replace && self.chance(30) {
                let wait_us = self.random_between(0, 2_000);
                self.schedule(wait_us, move |c| _ = c.execute(ReplicationCommand::Abort(id)));
            }
            let percent = if step == MigrationStep::Copy { 20 } else { 45 };
            if !self.chance(percent) {
                continue;
            }
            let max_us = match step {
                MigrationStep::Copy | MigrationStep::CatchUp => 1_000_000,
                _ => 1 << self.random_between(8, 16),
            };
            let wait_us = self.random_between(0, max_us);
            self.schedule(wait_us, move |c| c.inject_migration_fault(id));
        }
    }

    fn inject_migration_fault(&mut self, id: u64) {
        let Some(row) = self.table.migrations.get(&id).filter(|_| self.is_injecting_faults) else {
            return;
        };
        let groups = self.groups_of(row);
        let primaries = groups.iter().filter_map(|group| self.primaries.get(&group.name));
        let mut names: Vec<String> = primaries.map(|primary| primary.node.clone()).collect();
        names.extend(row.replica_change().and_then(ReplicaChange::added).map(str::to_owned));
        names.extend(groups.iter().flat_map(|g| &g.replicas).map(|r| r.node.clone()).take(3));
        let name = &names[self.rng.below(names.len() as u64) as usize];
        if let Some(machine) = self.machines.iter().position(|machine| machine.name == *name) {
            self.inject_fault(machine);
        }
    }

    // ---- operator commands ---------------------------------------------------------------------

    /// Issues operator commands at random times.
    fn issue_commands(&mut self) {
        if self.is_injecting_faults {
            let command = self.random_command();
            _ = self.execute(command);
            self.replace_decommissioning();
            let (group, work_us) =
                (format!("g{}", 1 + self.rng.below(3)), self.random_between(0, 800_000));
            if self.chance(3) {
                self.force_release(&group);
            }
            if self.chance(20) {
                self.write_all(&group, work_us);
            }
            let wait_us = self.random_between(50_000, 900_000);
            self.schedule(wait_us, Cluster::issue_commands);
        }
    }

    pub fn force_release(&mut self, group: &str) -> Outcome {
        let key = group_lock_key(group).unwrap();
        self.apply(SessionId(0), Op::ForceRelease { key, token: None, delay_ms: None })
    }

    fn random_command(&mut self) -> ReplicationCommand {
        let groups: Vec<GroupRow> = self.table.groups.values().cloned().collect();
        let group = groups[self.rng.below(groups.len() as u64) as usize].clone();
        let replica = group.replicas[self.rng.below(group.replicas.len() as u64) as usize].clone();
        let node = self.rng.below(self.machines.len() as u64) as usize;
        let node = self.machines[node].name.clone();
        let inactive =
            self.table.nodes.values().filter(|node| node.state != NodeState::Active).count();
        match self.rng.below(108) {
            100..104 => {
                let to = self.chance(50).then_some(replica.node);
                ReplicationCommand::Failover {
                    epoch: group.epoch().unwrap_or_default(),
                    group: group.name,
                    to,
                }
            }
            104 => ReplicationCommand::Pause(group.name),
            105.. => ReplicationCommand::Resume(group.name),
            0..40 => {
                let first = self.rng.below(u64::from(SHARDS)) as u32;
                let last = (first + self.rng.below(3) as u32).min(SHARDS - 1);
                let pause_ms = [None, Some(20), Some(100), Some(500)][self.rng.below(4) as usize];
                ReplicationCommand::Migrate {
                    ranges: vec![ShardRange { first, last }],
                    to: group.name,
                    max_pause: pause_ms.map(Duration::from_millis),
                }
            }
            40..60 => {
                let usable = self.machines.iter().filter(|m| !m.disks.contains_key(OWN_DATA));
                let non_replica =
                    usable.map(|m| &m.name).rfind(|name| group.replica(name).is_none());
                let change = match (non_replica.cloned(), self.chance(70), self.chance(85)) {
                    (Some(new), true, true) => ReplicaChange::Replace { old: replica.node, new },
                    (Some(new), false, _) => ReplicaChange::Add(new),
                    _ => ReplicaChange::Remove(replica.node),
                };
                ReplicationCommand::ChangeReplica { group: group.name, change }
            }
            60..70 => ReplicationCommand::Switchover { group: group.name, node: replica.node },
            70..75 if inactive == 0 => ReplicationCommand::Evacuate(node),
            75..78 if inactive == 0 => ReplicationCommand::Decommission(vec![node]),
            78..80 => ReplicationCommand::DropGroup(group.name),
            80..82 => {
                let mut config = GroupConfig::new().unclean_election(self.chance(50));
                if self.chance(50) {
                    config = config.lease_ttl(Duration::from_millis(1_000 + self.rng.below(1_500)));
                }
                if self.chance(50) {
                    config = config.lag_limit(Duration::from_millis(1_000 + self.rng.below(5_000)));
                }
                ReplicationCommand::AlterGroup { group: group.name, config }
            }
            82..90 => {
                let inactive =
                    self.table.nodes.values().find(|node| node.state != NodeState::Active);
                ReplicationCommand::Restore(inactive.map_or(node, |inactive| inactive.name.clone()))
            }
            _ => {
                let ids: Vec<u64> = self.table.migrations.keys().copied().collect();
                let index = self.rng.below(ids.len() as u64) as usize;
                ReplicationCommand::Abort(ids.get(index).copied().unwrap_or(0))
            }
        }
    }

    /// Replaces the replicas on nodes that are being decommissioned.
    pub fn replace_decommissioning(&mut self) {
        let decommissioning =
            self.table.nodes.values().filter(|node| node.state == NodeState::Decommissioning);
        let table = self.table.clone();
        let names: Vec<String> = decommissioning.map(|node| node.name.clone()).collect();
        for change in Placement::new(&table, names.iter().map(String::as_str)).plan_replacements().0
        {
            let Replacement { group, change } = change;
            if let Some(node) = change.added() {
                let has_data = self.disk(self.machine_of(node), OWN_DATA).head != 0;
                assert!(
                    !has_data,
                    "{node} has unrelated data, so it must not be assigned to {group}"
                );
            }
            _ = self.execute(ReplicationCommand::ChangeReplica { group, change });
        }
    }
}
