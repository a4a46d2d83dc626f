//! [`LoadSpreader`]: plans the commands that balance load across nodes.
//!
//! A *bin* is a node or a group whose load is compared with the load of the other nodes or groups.
//!
//! Load is balanced at three levels, cheapest first, each with the algorithm in [`super::bins`]:
//! 1. Primary roles among the replicas of a group.
//! 2. Shards among groups.
//! 3. Replicas among nodes.
//!
//! Migrations in progress count as complete, so the same imbalance is not corrected twice. A shard,
//! replica or primary role that has moved is not moved again until its *cooldown* has expired.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::balance::{BalancePlan, BalanceRound};
use super::bins::{LoadBin, LoadBins, LoadTransfer, MigrationLimiter};
use super::load::{LoadEstimate, LoadReport, ShardLoads};
use crate::base::{CollectTree, LedgerTime};
use crate::ledger::replication::{
    GroupId, GroupRow, MigrationKind, NodeRow, NodeState, Placement, RANGES_MAX, ReplicaChange,
    ReplicationCommand, ShardRange,
};
use crate::replication::context::GroupPrimary;
use crate::replication::options::ReplicationOptions;

/// Load estimates and cooldowns, kept between rounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadSpreader {
    loads: ShardLoads,
    /// Smoothed 95th percentile latency of each node.
    latencies: BTreeMap<String, LoadEstimate>,
    /// Overloaded nodes, which receive no more load, each with the reason.
    overloaded: BTreeMap<String, String>,
    /// Time at which the load reports were last sampled.
    observed_at: Option<LedgerTime>,
    /// Cooldown expiry of each shard.
    shard_cooldowns: Vec<LedgerTime>,
    /// Cooldown expiry for replica migrations, by group ID.
    replica_cooldowns: BTreeMap<GroupId, LedgerTime>,
    /// Cooldown expiry for switchovers, by group ID.
    switchover_cooldowns: BTreeMap<GroupId, LedgerTime>,
    /// Whether balancing is in progress at each level: primary roles, shards, replicas. An active
    /// level continues until the imbalance falls to the lower threshold, `balance_stop`.
    is_active: [bool; 3],
    /// Routing table revision in the previous planning round.
    rev: u64,
}

/// A group and its projected load after all migrations in progress complete.
struct LoadedGroup<'a> {
    row: &'a GroupRow,
    load: f64,
    variance: f64,
    /// Shards that are not in cooldown.
    movable: Vec<u32>,
}

impl LoadedGroup<'_> {
    fn transfer_to(&self, to: usize) -> LoadTransfer {
        LoadTransfer { to, load: self.load, variance: self.variance }
    }
}

impl LoadSpreader {
    /// Updates the load estimates from the nodes' reports, and updates the cooldowns.
    pub(crate) fn observe(
        &mut self,
        options: &ReplicationOptions,
        round: &BalanceRound<'_>,
        primaries: &BTreeMap<String, GroupPrimary>,
        loads: &BTreeMap<String, LoadReport>,
    ) {
        let now = round.now;
        let overload_reason = |(name, report)| {
            Some((String::clone(name), self.overload_reason(options, name, report)?))
        };
        self.overloaded = loads.iter().filter_map(overload_reason).collect_tree();
        self.update_cooldowns(options, round);
        // Skip sampling if this round closely follows the last one. The nodes have probably not
        // sent new reports, so the same samples would count twice.
        if self.observed_at.is_some_and(|at| now < at + options.balance_interval / 2) {
            return;
        }
        self.observed_at = Some(now);
        self.loads.observe(round.table, primaries, loads, &options.balance_weights);
        self.latencies.retain(|name, _| loads.contains_key(name));
        for (name, report) in loads {
            let Some(p95) = report.p95_us.map(|p95| p95 as f32) else { continue };
            match self.latencies.get_mut(name) {
                Some(latency) => latency.add(p95),
                None => drop(self.latencies.insert(name.clone(), LoadEstimate::new(p95))),
            }
        }
    }

    /// Returns why a node is overloaded, if it is: high CPU utilization or a rise in latency.
    fn overload_reason(
        &self,
        options: &ReplicationOptions,
        name: &str,
        report: &LoadReport,
    ) -> Option<String> {
        let cpu = report.cpu.map_or(0.0, |cpu| f32::from(cpu) / 1_000.0);
        if cpu > options.balance_cpu {
            return Some(format!(
                "{name} is overloaded: CPU {cpu:.2} is above {:.2}",
                options.balance_cpu
            ));
        }
        let (p95, before) = report.p95_us.zip(self.latencies.get(name))?;
        let has_spiked = before.is_exceeded_by(p95 as f32);
        let before = before.mean;
        let message = || {
            format!(
                "{name} is overloaded: p95 latency rose from {before:.0} to {p95} us, \
                 CPU {cpu:.2}"
            )
        };
        has_spiked.then(message)
    }

    /// Starts a cooldown for everything that is migrating or has just migrated, including
    /// migrations started by an operator.
    fn update_cooldowns(&mut self, options: &ReplicationOptions, round: &BalanceRound<'_>) {
        let table = round.table;
        let now = round.now;
        let cooldown = options.cooldown();
        let finished = table.history.iter().filter(|finished| finished.row.rev > self.rev);
        let finished = finished.map(|finished| (&finished.row, finished.ended_at + cooldown));
        let active = table.migrations.values().map(|row| (row, now + cooldown));
        self.shard_cooldowns.resize(table.settings.shards as usize, LedgerTime::default());
        for (row, until) in finished.chain(active) {
            for shard in row.ranges().iter().flat_map(|range| range.shards()) {
                if let Some(expiry) = self.shard_cooldowns.get_mut(shard as usize) {
                    *expiry = until.max(*expiry);
                }
            }
            if let MigrationKind::Replica { group, .. } = row.kind {
                self.replica_cooldowns.insert(group, until);
            }
        }
        self.replica_cooldowns.retain(|_, until| *until > now);
        self.switchover_cooldowns.retain(|_, until| *until > now);
        self.rev = table.rev;
    }

    /// Adds the load balancing commands to the plan.
    pub(crate) fn spread(&mut self, options: &ReplicationOptions, round: &mut BalanceRound<'_>) {
        round.plan.notes.extend(self.overloaded.values().cloned());
        let mut groups = self.loaded_groups(round);
        self.spread_primaries(options, round, &groups);
        let planned_before = round.plan.commands.len();
        self.spread_shards(options, round, &mut groups);
        // Shard migrations change the group loads, so move replicas only in a round that plans no
        // shard migration.
        if round.plan.commands.len() == planned_before && !round.plan.has_repairs {
            self.spread_replicas(options, round, &groups);
        }
    }

    /// Returns the groups with their projected loads.
    fn loaded_groups<'a>(&self, round: &BalanceRound<'a>) -> Vec<LoadedGroup<'a>> {
        let table = round.table;
        let new = |row| LoadedGroup { row, load: 0.0, variance: 0.0, movable: Vec::new() };
        let mut groups: Vec<LoadedGroup<'a>> = table.groups.values().map(new).collect();
        let indexes: BTreeMap<GroupId, usize> =
            table.groups.keys().copied().zip(0..).collect_tree();
        let mut owners = vec![usize::MAX; table.settings.shards as usize];
        let mut assign = |range: ShardRange, group: GroupId| {
            if let Some(index) = indexes.get(&group)
                && let Some(owners) = owners.get_mut(range.first as usize..=range.last as usize)
            {
                owners.fill(*index);
            }
        };
        for (range, owner) in table.ranges(0) {
            if let Some(group) = owner {
                assign(range, group);
            }
        }
        for row in table.migrations.values().filter(|row| row.is_abortable()) {
            if let MigrationKind::Shards { ranges, to, .. } = &row.kind {
                ranges.iter().for_each(|range| assign(*range, *to));
            }
        }
        for ((shard, owner), cooldown_end) in (0..).zip(owners).zip(&self.shard_cooldowns) {
            let Some(group) = groups.get_mut(owner) else { continue };
            let load = self.loads.get(shard);
            group.load += f64::from(load.mean);
            group.variance += f64::from(load.mean_variance());
            if *cooldown_end <= round.now {
                group.movable.push(shard);
            }
        }
        groups
    }

    /// Returns one bin per group. A group's capacity is the lowest weight among the nodes of its
    /// replicas.
    fn group_bins(&self, round: &BalanceRound<'_>, groups: &[LoadedGroup<'_>]) -> Vec<LoadBin> {
        let bin = |group: &LoadedGroup<'_>| {
            let replicas =
                group.row.replicas.iter().filter_map(|replica| round.node_index(&replica.node));
            let replicas = replicas.map(|node| round.rows[node]);
            let weight = replicas.clone().map(|node| node.spec.weight.max(1)).min();
            let is_source = round.is_available(group.row) && round.table.can_own_shards(group.row);
            LoadBin {
                load: group.load,
                variance: group.variance,
                capacity: if round.permitted.contains(&group.row.name) {
                    f64::from(weight.unwrap_or(1_000)) / 1_000.0
                } else {
                    0.0
                },
                node: round.primary_index(group.row).unwrap_or(0),
                is_source,
                is_target: is_source
                    && group.row.is_fully_replicated()
                    && replicas.clone().all(|node| !self.overloaded.contains_key(&node.name)),
            }
        };
        groups.iter().map(bin).collect()
    }

    /// Returns one empty bin per node. Only active nodes with a session have capacity, and only if
    /// they may serve some of the round's groups.
    fn node_bins(&self, round: &BalanceRound<'_>) -> Vec<LoadBin> {
        let bin = |(node, row): (usize, &&NodeRow)| {
            let is_available = row.state == NodeState::Active
                && row.session.is_some()
                && row.may_serve(|groups| groups.overlaps(round.permitted));
            LoadBin {
                capacity: if is_available {
                    f64::from(row.spec.weight.max(1)) / 1_000.0
                } else {
                    0.0
                },
                node,
                is_source: is_available,
                is_target: is_available && !self.overloaded.contains_key(&row.name),
                ..LoadBin::default()
            }
        };
        round.rows.iter().enumerate().map(bin).collect()
    }

    /// Plans switchovers to other in-sync replicas.
    fn spread_primaries(
        &mut self,
        options: &ReplicationOptions,
        round: &mut BalanceRound<'_>,
        groups: &[LoadedGroup<'_>],
    ) {
        let mut bins = self.node_bins(round);
        let mut primary_groups: Vec<Vec<usize>> = vec![Vec::new(); bins.len()];
        for (index, group) in groups.iter().enumerate() {
            // Count a pending switchover as complete.
            let successor = group.row.successor.as_ref().and_then(|node| round.node_index(node));
            let Some(primary) = successor.or(round.primary_index(group.row)) else { continue };
            bins[primary].add(group.load, group.variance);
            if successor.is_none()
                && round.may_replace(group.row)
                && !self.switchover_cooldowns.contains_key(&group.row.id)
            {
                primary_groups[primary].push(index);
            }
        }
        let mut limiter = MigrationLimiter::new(bins.len(), options.balance_max_migrations);
        let mut chosen = Vec::new();
        let choose = |bins: &LoadBins<'_>, from: usize, min_gap: f64| {
            let successors = primary_groups[from].iter().flat_map(|index| {
                let group = groups[*index].row;
                let successors =
                    group.replicas.iter().filter(|replica| round.is_good_successor(group, replica));
                successors.filter_map(|replica| Some((*index, round.node_index(&replica.node)?)))
            });
            let fits = |(index, to): &(usize, usize)| {
                *to != from && bins.can_transfer(from, *to, groups[*index].load, min_gap)
            };
            // Prefer the emptiest node, then the group with the highest load.
            let compare = |a: &(usize, usize), b: &(usize, usize)| -> Ordering {
                let gaps = bins.gap(from, a.1).total_cmp(&bins.gap(from, b.1));
                gaps.then(groups[a.0].load.total_cmp(&groups[b.0].load))
            };
            let (index, to) = successors.filter(fits).max_by(compare)?;
            primary_groups[from].retain(|other| *other != index);
            chosen.push((index, to));
            Some(groups[index].transfer_to(to))
        };
        LoadBins::new(bins, &mut limiter).balance(options, &mut self.is_active[0], choose);
        for (index, to) in chosen {
            let group = groups[index].row;
            let name = group.name.clone();
            let node = round.rows[to].name.clone();
            round.plan.commands.push(ReplicationCommand::Switchover { group: name, node });
            round.busy.insert(group.id);
            self.switchover_cooldowns.insert(group.id, round.now + options.cooldown());
        }
    }

    /// Plans shard migrations between groups.
    fn spread_shards(
        &mut self,
        options: &ReplicationOptions,
        round: &mut BalanceRound<'_>,
        groups: &mut [LoadedGroup<'_>],
    ) {
        let bins = self.group_bins(round, groups);
        let loads = &self.loads;
        let mut chosen = Vec::new();
        let table = round.table;
        let choose = |bins: &LoadBins<'_>, from: usize, min_gap: f64| {
            let is_permitted = |to: &usize| table.may_migrate(groups[from].row, groups[*to].row);
            let to =
                bins.targets().find(is_permitted).filter(|to| bins.gap(from, *to) > min_gap)?;
            let max_load = bins.max_transfer(from, to, min_gap);
            let surplus = bins.surplus(from, to);
            let max_ranges =
                table.max_ranges(groups[from].row).min(table.max_ranges(groups[to].row));
            let movable = &mut groups[from].movable;
            let shards = choose_shards(loads, movable, (max_load, surplus), max_ranges);
            if shards.is_empty() {
                return None;
            }
            movable.retain(|shard| shards.binary_search(shard).is_err());
            let mut load = 0.0;
            let mut variance = 0.0;
            for estimate in shards.iter().map(|shard| loads.get(*shard)) {
                load += f64::from(estimate.mean);
                variance += f64::from(estimate.mean_variance());
            }
            chosen.push((shards, to));
            Some(LoadTransfer { to, load, variance })
        };
        LoadBins::new(bins, &mut round.copies).balance(options, &mut self.is_active[1], choose);
        for (shards, to) in chosen {
            plan_migration(&mut round.plan, &shards, groups[to].row);
        }
    }

    /// Plans replica migrations between nodes.
    fn spread_replicas(
        &mut self,
        options: &ReplicationOptions,
        round: &mut BalanceRound<'_>,
        groups: &[LoadedGroup<'_>],
    ) {
        let mut bins = self.node_bins(round);
        // `hosted` lists the groups on each node, and `replicas` the nodes of each group.
        let mut hosted = vec![Vec::new(); bins.len()];
        let mut replicas = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let change = round.replica_migrations.get(&group.row.id);
            let removed =
                change.and_then(|row| row.departing().or(row.replica_change()?.removed()));
            let remaining = group.row.replicas.iter().filter(|r| removed != Some(&r.node));
            let remaining: Vec<usize> =
                remaining.filter_map(|replica| round.node_index(&replica.node)).collect();
            for node in &remaining {
                bins[*node].add(group.load, group.variance);
                hosted[*node].push(index);
            }
            replicas.push(remaining);
        }
        let in_cooldown = |group: &GroupRow| self.replica_cooldowns.contains_key(&group.id);
        let can_move =
            |group: &LoadedGroup<'_>| round.may_replace(group.row) && !in_cooldown(group.row);
        let mut movable: Vec<bool> = groups.iter().map(can_move).collect();
        let rows = &round.rows;
        let placement = Placement::new(round.table, []);
        let zones: Vec<Option<&str>> = rows.iter().map(|row| row.zone()).collect();
        let mut chosen = Vec::new();
        let choose = |bins: &LoadBins<'_>, from: usize, min_gap: f64| {
            let candidates = bins.targets().take_while(|to| bins.gap(from, *to) > min_gap);
            let has_capacity = |to: &usize| hosted[*to].len() < rows[*to].spec.capacity();
            let (index, to) = candidates.filter(has_capacity).find_map(|to| {
                let is_other_zone =
                    |replica: &usize| *replica == from || zones[*replica] != zones[to];
                let fits = |index: &usize| {
                    let group = &groups[*index];
                    let replicas = &replicas[*index];
                    movable[*index]
                        && bins.can_transfer(from, to, group.load, min_gap)
                        && !replicas.contains(&to)
                        && placement.is_spare_for(rows[to], group.row)
                        && (zones[to].is_none()
                            || !placement.is_zoned(group.row)
                            || replicas.iter().all(is_other_zone))
                };
                let fitting = hosted[from].iter().copied().filter(fits);
                let largest = fitting.max_by(|a, b| groups[*a].load.total_cmp(&groups[*b].load));
                largest.map(|index| (index, to))
            })?;
            movable[index] = false;
            hosted[from].retain(|other| *other != index);
            hosted[to].push(index);
            chosen.push((index, from, to));
            Some(groups[index].transfer_to(to))
        };
        LoadBins::new(bins, &mut round.copies).balance(options, &mut self.is_active[2], choose);
        for (index, from, to) in chosen {
            let group = groups[index].row.name.clone();
            let node = rows[to].name.clone();
            let replaces = rows[from].name.clone();
            let change = ReplicaChange::Replace { old: replaces, new: node };
            round.plan.commands.push(ReplicationCommand::ChangeReplica { group, change });
        }
    }
}

/// Adds commands that migrate `shards`, which must be sorted, to a group.
fn plan_migration(plan: &mut BalancePlan, shards: &[u32], to: &GroupRow) {
    let mut ranges: Vec<ShardRange> = Vec::new();
    for shard in shards {
        match ranges.last_mut() {
            Some(range) if range.last + 1 == *shard => range.last = *shard,
            _ => ranges.push(ShardRange { first: *shard, last: *shard }),
        }
    }
    for ranges in ranges.chunks(RANGES_MAX) {
        let ranges = ranges.to_vec();
        let to = to.name.clone();
        plan.commands.push(ReplicationCommand::Migrate { ranges, to, max_pause: None });
    }
}

/// Chooses shards to migrate from the sorted list `movable`. First takes the shard with the highest
/// load that does not exceed `max_load`. Then adds more shards while the total stays within both
/// `surplus` and `max_load`. The result forms at most `max_ranges` ranges.
fn choose_shards(
    loads: &ShardLoads,
    movable: &[u32],
    (max_load, surplus): (f64, f64),
    max_ranges: usize,
) -> Vec<u32> {
    let load = |shard: &u32| f64::from(loads.get(*shard).mean);
    let mut largest: Vec<u32> =
        movable.iter().filter(|shard| load(shard) <= max_load).copied().collect();
    largest.sort_by(|a, b| load(b).total_cmp(&load(a)));
    let goal = surplus.min(max_load);
    let mut unfilled = goal;
    let mut chosen = Vec::new();
    for shard in largest {
        let load = load(&shard);
        if chosen.is_empty() || load <= unfilled {
            unfilled -= load;
            chosen.push(shard);
        }
        if chosen.len() == max_ranges {
            break;
        }
    }
    if 2.0 * unfilled > goal {
        // The individually chosen shards add up to less than half the goal. A command may list at
        // most `max_ranges` ranges, but a range may contain any number of shards, so choose
        // contiguous ranges instead.
        let mut range_count = 0;
        chosen = Vec::new();
        unfilled = goal;
        for shard in movable {
            let load = load(shard);
            let is_contiguous = chosen.last().is_some_and(|last| last + 1 == *shard);
            if load <= unfilled && (is_contiguous || range_count < max_ranges) {
                range_count += usize::from(!is_contiguous);
                unfilled -= load;
                chosen.push(*shard);
            }
        }
    }
    chosen.sort_unstable();
    chosen
}
