//! Random faults and operator commands, followed by healing and a convergence check.

use std::collections::BTreeMap;

use super::cluster::{Cluster, SHARDS};
use crate::base::Rng;
use crate::ledger::routes::{
    GroupRow, MoveKind, MoveRow, MoveStep, NodeState, Placement, RouteOrder, RouteTable, ShardRun,
};

/// Time allowed for convergence after the last fault.
const SETTLED_US: u64 = 90_000_000;
/// Delay before the operator accepts data loss for a group with no in-sync replica.
const LOST_US: u64 = 10_000_000;

/// Number of process kills, by the step of the migration that the process was involved in.
pub type CrashPoints = BTreeMap<&'static str, u64>;

pub const STEPS: [&str; 6] = ["copy", "fence", "clean", "learn", "replace", "undo"];

fn name_of(step: MoveStep) -> &'static str {
    match step {
        MoveStep::Copy => "copy",
        MoveStep::Fence => "fence",
        MoveStep::Clean => "clean",
        MoveStep::Learn => "learn",
        MoveStep::Replace => "replace",
        MoveStep::Undo => "undo",
    }
}

impl Cluster {
    /// Injects faults and commands for `us` microseconds, then heals the faults and waits for
    /// convergence.
    pub fn suffer(&mut self, us: u64) {
        self.is_troubled = true;
        self.operate();
        self.fail();
        self.run(us);
        self.is_troubled = false;
        for machine in 0..self.machines.len() {
            let host = &mut self.machines[machine];
            (host.cut_us, host.mute_us, host.slow_us) = (0, 0, 0);
            host.stopped_us = host.stopped_us.min(self.now_us);
            self.start(machine);
            let name = self.machines[machine].name.clone();
            _ = self.order(RouteOrder::Undrain(name));
        }
        self.come_to_rest();
    }

    /// Waits until all migrations have finished, all replicas are in sync and no stale data
    /// remains. Then checks that every shard accepts writes.
    pub fn come_to_rest(&mut self) {
        let began_us = self.now_us;
        while let Some(left) = self.unsettled() {
            let passed_us = self.now_us - began_us;
            assert!(passed_us < SETTLED_US, "{left}\n{}", self.state());
            if passed_us > LOST_US {
                self.accept_losses();
            }
            self.run(100_000);
        }
        let rest_us = self.now_us;
        (0..SHARDS).for_each(|shard| self.write(shard));
        self.run(2_000_000);
        for shard in 0..SHARDS {
            let written = self.checks.latest_us[shard as usize] > rest_us;
            assert!(written, "shard {shard} accepts no writes\n{}", self.state());
        }
    }

    /// Accepts data loss for each group whose last in-sync replicas have lost their data, so that
    /// the group can resume.
    fn accept_losses(&mut self) {
        let is_lost = |group: &&GroupRow| !group.members.iter().any(|m| m.in_sync);
        let lost: Vec<GroupRow> = self.table.groups.values().filter(is_lost).cloned().collect();
        for group in lost {
            assert!(!group.durable, "{group:?} has no in-sync replica\n{}", self.state());
            let log = |node: &str| {
                let machine = self.machines.iter().find(|machine| machine.name == node)?;
                Some(machine.disks.get(&group.name)?.log)
            };
            let most = group.members.iter().max_by_key(|m| log(&m.node).map(|log| log.position));
            let Some(node) = most.map(|member| member.node.clone()) else { continue };
            let log = log(&node).unwrap_or_default();
            self.checks.lossy.insert(group.name.clone());
            let order = RouteOrder::AcceptLoss { group: group.name.clone(), node };
            if self.order(order).is_ok() {
                for shard in 0..SHARDS as usize {
                    if self.table.owner(shard as u32) == Some(group.number) {
                        let has = log.shards[shard].unwrap_or_default().writes;
                        self.checks.acknowledged[shard] = has;
                    }
                }
            }
        }
    }

    // ---- faults --------------------------------------------------------------------------------

    /// Injects faults at random times.
    fn fail(&mut self) {
        if self.is_troubled {
            let machine = self.rng.below(self.machines.len() as u64) as usize;
            self.strike(machine);
            let wait_us = self.between(500_000, 5_000_000);
            self.later(wait_us, Cluster::fail);
        }
    }

    /// Injects a fault into a machine.
    fn strike(&mut self, machine: usize) {
        let (now_us, kind) = (self.now_us, self.rng.below(100));
        let short_us = self.between(50_000, 1_500_000);
        let long_us = self.between(50_000, 9_000_000);
        self.note(format_args!("fault {kind} of n{} for {long_us} us", machine + 1));
        let host = &mut self.machines[machine];
        match kind {
            0..60 => self.crash(machine),
            60..70 => host.stopped_us = now_us + long_us,
            70..83 => host.cut_us = now_us + long_us,
            83..95 => host.mute_us = now_us + long_us,
            95..98 => host.slow_us = now_us + short_us,
            // Partition every machine from the ledger.
            _ => self.machines.iter_mut().for_each(|host| host.cut_us = now_us + long_us),
        }
    }

    /// Kills a machine's process and schedules a restart.
    pub fn crash(&mut self, machine: usize) {
        self.count_crash(machine);
        self.kill(machine);
        let most_us = if self.chance(50) { 1_000_000 } else { 5_000_000 };
        let down_us = self.between(200_000, most_us);
        self.later(down_us, move |c| c.start(machine));
    }

    /// Records a crash point for each migration that involves the process about to be killed.
    fn count_crash(&mut self, machine: usize) {
        let name = &self.machines[machine].name;
        if self.machines[machine].process.is_none() {
            return;
        }
        let takes_part =
            |row: &&MoveRow| self.groups_of(row).iter().any(|g| g.member(name).is_some());
        let steps: Vec<_> = self.table.moves.values().filter(takes_part).map(|r| r.step).collect();
        for step in steps {
            *self.crashes.entry(name_of(step)).or_default() += 1;
        }
    }

    fn groups_of(&self, row: &MoveRow) -> Vec<&GroupRow> {
        let to = match row.kind {
            MoveKind::Shards { to, .. } => to,
            MoveKind::Member { group, .. } => group,
        };
        [row.group(), to].iter().filter_map(|number| self.table.groups.get(number)).collect()
    }

    /// Schedules faults for migrations that have just changed step. Purely random faults would
    /// rarely hit the short steps.
    pub fn crash_in_steps(&mut self, before: &RouteTable) {
        if !self.is_troubled {
            return;
        }
        let state = |row: &MoveRow| (row.step, row.attempt);
        let known = |id: &u64| before.moves.get(id).map(state);
        let rows = self.table.moves.iter().filter(|(id, row)| known(id) != Some(state(row)));
        let ids: Vec<(u64, MoveStep)> = rows.map(|(id, row)| (*id, row.step)).collect();
        for (id, step) in ids {
            if step == MoveStep::Replace && self.chance(30) {
                let wait_us = self.between(0, 2_000);
                self.later(wait_us, move |c| _ = c.order(RouteOrder::Abort(id)));
            }
            let hit = if step == MoveStep::Copy { 20 } else { 50 };
            if !self.chance(hit) {
                continue;
            }
            let most_us = match step {
                MoveStep::Copy | MoveStep::Learn => 1_000_000,
                _ => 1 << self.between(8, 16),
            };
            let wait_us = self.between(0, most_us);
            self.later(wait_us, move |c| c.crash_in(id));
        }
    }

    fn crash_in(&mut self, id: u64) {
        let Some(row) = self.table.moves.get(&id).filter(|_| self.is_troubled) else { return };
        let groups = self.groups_of(row);
        let leaders = groups.iter().filter_map(|group| self.leaders.get(&group.name));
        let mut names: Vec<String> = leaders.map(|leader| leader.node.clone()).collect();
        if let MoveKind::Member { node, .. } = &row.kind {
            names.push(node.clone());
        }
        names.extend(groups.iter().flat_map(|g| &g.members).map(|m| m.node.clone()).take(3));
        let name = &names[self.rng.below(names.len() as u64) as usize];
        if let Some(machine) = self.machines.iter().position(|machine| machine.name == *name) {
            self.strike(machine);
        }
    }

    // ---- operator commands ---------------------------------------------------------------------

    /// Issues operator commands at random times.
    fn operate(&mut self) {
        if self.is_troubled {
            let order = self.any_order();
            _ = self.order(order);
            self.replace_leaving();
            let wait_us = self.between(50_000, 900_000);
            self.later(wait_us, Cluster::operate);
        }
    }

    fn any_order(&mut self) -> RouteOrder {
        let groups: Vec<GroupRow> = self.table.groups.values().cloned().collect();
        let group = groups[self.rng.below(groups.len() as u64) as usize].clone();
        let member = group.members[self.rng.below(group.members.len() as u64) as usize].clone();
        let node = self.rng.below(self.machines.len() as u64) as usize;
        let node = self.machines[node].name.clone();
        let idle = self.table.nodes.values().filter(|node| node.state != NodeState::Active).count();
        match self.rng.below(100) {
            0..40 => {
                let first = self.rng.below(u64::from(SHARDS)) as u32;
                let last = (first + self.rng.below(3) as u32).min(SHARDS - 1);
                let budget_ms = [0, 20, 100, 500][self.rng.below(4) as usize];
                RouteOrder::Move { runs: vec![ShardRun { first, last }], to: group.name, budget_ms }
            }
            40..60 => {
                let mut names = self.machines.iter().map(|machine| &machine.name);
                let stranger = names.rfind(|name| group.member(name).is_none());
                let node = stranger.cloned().unwrap_or(node);
                let replaces = if self.chance(70) { member.node } else { String::new() };
                let node = if self.chance(85) { node } else { String::new() };
                RouteOrder::Member { group: group.name, node, replaces }
            }
            60..70 => RouteOrder::Lead { group: group.name, node: member.node },
            70..75 if idle == 0 => RouteOrder::Drain(node),
            75..78 if idle == 0 => RouteOrder::Leave(vec![node]),
            78..80 => RouteOrder::Dissolve(group.name),
            80..90 => {
                let idle = self.table.nodes.values().find(|node| node.state != NodeState::Active);
                RouteOrder::Undrain(idle.map_or(node, |idle| idle.name.clone()))
            }
            _ => {
                let ids: Vec<u64> = self.table.moves.keys().copied().collect();
                let at = self.rng.below(ids.len() as u64) as usize;
                RouteOrder::Abort(ids.get(at).copied().unwrap_or(0))
            }
        }
    }

    /// Replaces the replicas on nodes that are being decommissioned.
    fn replace_leaving(&mut self) {
        let leaving = self.table.nodes.values().filter(|node| node.state == NodeState::Leaving);
        let table = self.table.clone();
        let names: Vec<String> = leaving.map(|node| node.name.clone()).collect();
        for change in Placement::new(&table, names.iter().map(String::as_str)).replace().0 {
            let (group, node, replaces) = (change.group, change.node, change.goes);
            _ = self.order(RouteOrder::Member { group, node, replaces });
        }
    }
}
