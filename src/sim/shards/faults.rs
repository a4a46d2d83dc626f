//! Random faults and operator commands, followed by healing and a convergence check.

use std::collections::BTreeMap;

use super::cluster::{Cluster, SHARDS};
use crate::base::Rng;
use crate::ledger::routes::{
    GroupRow, Migration, MigrationKind, MigrationStep, NodeState, Placement, RouteCommand,
    RouteTable, ShardRange,
};

/// Time allowed for convergence after the last fault.
const CONVERGENCE_TIMEOUT_US: u64 = 90_000_000;
/// Delay before the operator accepts data loss for a group with no in-sync replica.
const ACCEPT_LOSS_AFTER_US: u64 = 10_000_000;

/// Number of process kills, by the step of the migration that the process was involved in.
pub type CrashPoints = BTreeMap<&'static str, u64>;

pub const STEPS: [&str; 6] = ["copy", "fence", "cleanup", "catch_up", "replace", "rollback"];

fn step_name(step: MigrationStep) -> &'static str {
    match step {
        MigrationStep::Copy => "copy",
        MigrationStep::Fence => "fence",
        MigrationStep::Cleanup => "cleanup",
        MigrationStep::CatchUp => "catch_up",
        MigrationStep::Replace => "replace",
        MigrationStep::Rollback => "rollback",
    }
}

impl Cluster {
    /// Injects faults and commands for `duration_us`, then heals the faults and waits for
    /// convergence.
    pub fn run_with_faults(&mut self, duration_us: u64) {
        self.is_injecting_faults = true;
        self.issue_commands();
        self.inject_faults();
        self.run_for(duration_us);
        self.is_injecting_faults = false;
        for machine in 0..self.machines.len() {
            let host = &mut self.machines[machine];
            (
                host.ledger_partition_until_us,
                host.host_partition_until_us,
                host.table_lag_until_us,
            ) = (0, 0, 0);
            host.paused_until_us = host.paused_until_us.min(self.now_us);
            self.start(machine);
            let name = self.machines[machine].name.clone();
            _ = self.execute(RouteCommand::Restore(name));
        }
        self.await_convergence();
    }

    /// Waits until all migrations have finished, all replicas are in sync and no stale data
    /// remains. Then checks that every shard accepts writes.
    pub fn await_convergence(&mut self) {
        let started_us = self.now_us;
        while let Some(blocker) = self.convergence_blocker() {
            let elapsed_us = self.now_us - started_us;
            assert!(elapsed_us < CONVERGENCE_TIMEOUT_US, "{blocker}\n{}", self.describe());
            if elapsed_us > ACCEPT_LOSS_AFTER_US {
                self.accept_losses();
            }
            self.run_for(100_000);
        }
        let converged_us = self.now_us;
        (0..SHARDS).for_each(|shard| self.write(shard));
        self.run_for(2_000_000);
        for shard in 0..SHARDS {
            let written = self.checks.last_ack_us[shard as usize] > converged_us;
            assert!(written, "shard {shard} accepts no writes\n{}", self.describe());
        }
    }

    /// Accepts data loss for each group whose last in-sync replicas have lost their data, so that
    /// the group can resume.
    fn accept_losses(&mut self) {
        let is_lost = |group: &&GroupRow| !group.replicas.iter().any(|r| r.in_sync);
        let lost: Vec<GroupRow> = self.table.groups.values().filter(is_lost).cloned().collect();
        for group in lost {
            assert!(!group.durable, "{group:?} has no in-sync replica\n{}", self.describe());
            let log = |node: &str| {
                let machine = self.machines.iter().find(|machine| machine.name == node)?;
                Some(machine.disks.get(&group.name)?.log)
            };
            let most_advanced =
                group.replicas.iter().max_by_key(|r| log(&r.node).map(|log| log.position));
            let Some(node) = most_advanced.map(|replica| replica.node.clone()) else { continue };
            let log = log(&node).unwrap_or_default();
            self.checks.data_loss_accepted.insert(group.name.clone());
            let command = RouteCommand::AcceptLoss { group: group.name.clone(), node };
            if self.execute(command).is_ok() {
                for shard in 0..SHARDS as usize {
                    if self.table.owner(shard as u32) == Some(group.number) {
                        let stored = log.shards[shard].unwrap_or_default().writes;
                        self.checks.acknowledged[shard] = stored;
                    }
                }
            }
        }
    }

    // ---- faults --------------------------------------------------------------------------------

    /// Injects faults at random times.
    fn inject_faults(&mut self) {
        if self.is_injecting_faults {
            let machine = self.rng.below(self.machines.len() as u64) as usize;
            self.inject_fault(machine);
            let wait_us = self.random_between(500_000, 5_000_000);
            self.schedule(wait_us, Cluster::inject_faults);
        }
    }

    /// Injects a fault into a machine.
    fn inject_fault(&mut self, machine: usize) {
        let (now_us, kind) = (self.now_us, self.rng.below(100));
        let short_us = self.random_between(50_000, 1_500_000);
        let long_us = self.random_between(50_000, 9_000_000);
        self.record(format_args!("fault {kind} of n{} for {long_us} us", machine + 1));
        let host = &mut self.machines[machine];
        match kind {
            0..60 => self.crash(machine),
            60..70 => host.paused_until_us = now_us + long_us,
            70..83 => host.ledger_partition_until_us = now_us + long_us,
            83..95 => host.host_partition_until_us = now_us + long_us,
            95..98 => host.table_lag_until_us = now_us + short_us,
            // Partition every machine from the ledger.
            _ => self
                .machines
                .iter_mut()
                .for_each(|host| host.ledger_partition_until_us = now_us + long_us),
        }
    }

    /// Kills a machine's process and schedules a restart.
    pub fn crash(&mut self, machine: usize) {
        self.count_crash(machine);
        self.kill(machine);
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
            *self.crashes.entry(step_name(step)).or_default() += 1;
        }
    }

    fn groups_of(&self, row: &Migration) -> Vec<&GroupRow> {
        let to = match row.kind {
            MigrationKind::Shards { to, .. } => to,
            MigrationKind::Replica { group, .. } => group,
        };
        [row.group(), to].iter().filter_map(|number| self.table.groups.get(number)).collect()
    }

    /// Schedules faults for migrations that have just changed step. Purely random faults would
    /// rarely hit the short steps.
    pub fn schedule_step_faults(&mut self, before: &RouteTable) {
        if !self.is_injecting_faults {
            return;
        }
        let state = |row: &Migration| (row.step, row.attempt);
        let known = |id: &u64| before.migrations.get(id).map(state);
        let rows = self.table.migrations.iter().filter(|(id, row)| known(id) != Some(state(row)));
        let ids: Vec<(u64, MigrationStep)> = rows.map(|(id, row)| (*id, row.step)).collect();
        for (id, step) in ids {
            if step == MigrationStep::Replace && self.chance(30) {
                let wait_us = self.random_between(0, 2_000);
                self.schedule(wait_us, move |c| _ = c.execute(RouteCommand::Abort(id)));
            }
            let percent = if step == MigrationStep::Copy { 20 } else { 50 };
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
        if let MigrationKind::Replica { node, .. } = &row.kind {
            names.push(node.clone());
        }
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
            let wait_us = self.random_between(50_000, 900_000);
            self.schedule(wait_us, Cluster::issue_commands);
        }
    }

    fn random_command(&mut self) -> RouteCommand {
        let groups: Vec<GroupRow> = self.table.groups.values().cloned().collect();
        let group = groups[self.rng.below(groups.len() as u64) as usize].clone();
        let replica = group.replicas[self.rng.below(group.replicas.len() as u64) as usize].clone();
        let node = self.rng.below(self.machines.len() as u64) as usize;
        let node = self.machines[node].name.clone();
        let inactive =
            self.table.nodes.values().filter(|node| node.state != NodeState::Active).count();
        match self.rng.below(100) {
            0..40 => {
                let first = self.rng.below(u64::from(SHARDS)) as u32;
                let last = (first + self.rng.below(3) as u32).min(SHARDS - 1);
                let budget_ms = [0, 20, 100, 500][self.rng.below(4) as usize];
                RouteCommand::Migrate {
                    ranges: vec![ShardRange { first, last }],
                    to: group.name,
                    budget_ms,
                }
            }
            40..60 => {
                let mut names = self.machines.iter().map(|machine| &machine.name);
                let non_replica = names.rfind(|name| group.replica(name).is_none());
                let node = non_replica.cloned().unwrap_or(node);
                let replaces = if self.chance(70) { replica.node } else { String::new() };
                let node = if self.chance(85) { node } else { String::new() };
                RouteCommand::ChangeReplica { group: group.name, node, replaces }
            }
            60..70 => RouteCommand::Switchover { group: group.name, node: replica.node },
            70..75 if inactive == 0 => RouteCommand::Evacuate(node),
            75..78 if inactive == 0 => RouteCommand::Decommission(vec![node]),
            78..80 => RouteCommand::DropGroup(group.name),
            80..90 => {
                let inactive =
                    self.table.nodes.values().find(|node| node.state != NodeState::Active);
                RouteCommand::Restore(inactive.map_or(node, |inactive| inactive.name.clone()))
            }
            _ => {
                let ids: Vec<u64> = self.table.migrations.keys().copied().collect();
                let index = self.rng.below(ids.len() as u64) as usize;
                RouteCommand::Abort(ids.get(index).copied().unwrap_or(0))
            }
        }
    }

    /// Replaces the replicas on nodes that are being decommissioned.
    fn replace_decommissioning(&mut self) {
        let decommissioning =
            self.table.nodes.values().filter(|node| node.state == NodeState::Decommissioning);
        let table = self.table.clone();
        let names: Vec<String> = decommissioning.map(|node| node.name.clone()).collect();
        for change in Placement::new(&table, names.iter().map(String::as_str)).plan_replacements().0
        {
            let (group, node, replaces) = (change.group, change.node, change.replaces);
            _ = self.execute(RouteCommand::ChangeReplica { group, node, replaces });
        }
    }
}
