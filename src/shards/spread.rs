//! [`LoadSpreader`]: plans the commands that balance load across nodes.
//!
//! Load is balanced at three levels, cheapest first, each with the algorithm in [`super::bins`]:
//! 1. Primary roles among the replicas of a group.
//! 2. Shards among groups.
//! 3. Replicas among nodes.
//!
//! Migrations in progress count as complete, so the same imbalance is not corrected twice. Whatever
//! has moved stays in place for a cooldown.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::balance::{BalancePlan, BalanceRound};
use super::bins::{LoadBin, LoadBins, LoadShift, NodeTraffic};
use super::driver::GroupLeader;
use super::load::{LoadEstimate, LoadReport, ShardLoads};
use super::options::ShardOptions;
use crate::ledger::routes::{
    GroupRow, MoveKind, MoveStep, NodeRow, NodeState, Placement, RUNS_MAX, RouteOrder, ShardRun,
};

/// Load estimates and cooldowns, kept between rounds.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadSpreader {
    loads: ShardLoads,
    /// Smoothed 95th percentile latency of each node, in microseconds.
    latencies: BTreeMap<String, LoadEstimate>,
    /// Overloaded nodes, which receive no more load, each with the reason.
    stressed: BTreeMap<String, String>,
    /// Time at which the load reports were last sampled.
    observed_ms: Option<u64>,
    /// Cooldown expiry of each shard, in ms.
    shard_rests: Vec<u64>,
    /// Cooldown expiry for replica migrations, by group ID, in ms.
    member_rests: BTreeMap<u32, u64>,
    /// Cooldown expiry for switchovers, by group ID, in ms.
    leader_rests: BTreeMap<u32, u64>,
    /// Hysteresis state of each level: primary roles, shards, replicas.
    begun: [bool; 3],
    /// Table revision in the previous round.
    rev: u64,
}

/// A group and its projected load after all migrations in progress complete.
struct LoadedGroup<'a> {
    row: &'a GroupRow,
    load: f64,
    noise: f64,
    /// Shards that are not in cooldown.
    free: Vec<u32>,
}

impl LoadedGroup<'_> {
    fn shift(&self, to: usize) -> LoadShift {
        LoadShift { to, load: self.load, noise: self.noise }
    }
}

impl LoadSpreader {
    /// Updates the load estimates from the nodes' reports, and updates the cooldowns.
    pub(super) fn observe(
        &mut self,
        options: &ShardOptions,
        round: &BalanceRound<'_>,
        leaders: &BTreeMap<String, GroupLeader>,
        loads: &BTreeMap<String, LoadReport>,
    ) {
        let now_ms = round.now_ms;
        let stress =
            |(name, report)| Some((String::clone(name), self.stress(options, name, report)?));
        self.stressed = loads.iter().filter_map(stress).collect();
        self.note_rests(options, round);
        // An extra plan between two regular rounds would count the same samples twice.
        if self.observed_ms.is_some_and(|at_ms| now_ms < at_ms + options.balance_ms / 2) {
            return;
        }
        self.observed_ms = Some(now_ms);
        self.loads.observe(round.table, leaders, loads, &options.balance_weights);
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
    fn stress(&self, options: &ShardOptions, name: &str, report: &LoadReport) -> Option<String> {
        let cpu = report.cpu.map_or(0.0, |cpu| f32::from(cpu) / 1_000.0);
        if cpu > options.balance_cpu {
            return Some(format!(
                "{name} is overloaded: CPU {cpu:.2} is above {:.2}",
                options.balance_cpu
            ));
        }
        let (p95, before) = report.p95_us.zip(self.latencies.get(name))?;
        let has_risen = before.is_exceeded_by(p95 as f32);
        let before = before.mean;
        let text = || {
            format!(
                "{name} is overloaded: p95 latency rose from {before:.0} to {p95} us, \
                 CPU {cpu:.2}"
            )
        };
        has_risen.then(text)
    }

    /// Starts a cooldown for everything that is migrating or has just migrated, including
    /// migrations started by an operator.
    fn note_rests(&mut self, options: &ShardOptions, round: &BalanceRound<'_>) {
        let (table, now_ms, rest_ms) = (round.table, round.now_ms, options.rest_ms());
        let ended = table.history.iter().filter(|ended| ended.row.rev > self.rev);
        let ended = ended.map(|ended| (&ended.row, ended.ended_ms + rest_ms));
        let moving = table.moves.values().map(|row| (row, now_ms + rest_ms));
        self.shard_rests.resize(table.settings.shards as usize, 0);
        for (row, until_ms) in ended.chain(moving) {
            for shard in row.runs().iter().flat_map(|run| run.shards()) {
                if let Some(rest) = self.shard_rests.get_mut(shard as usize) {
                    *rest = until_ms.max(*rest);
                }
            }
            if let MoveKind::Member { group, .. } = row.kind {
                self.member_rests.insert(group, until_ms);
            }
        }
        self.member_rests.retain(|_, until_ms| *until_ms > now_ms);
        self.leader_rests.retain(|_, until_ms| *until_ms > now_ms);
        self.rev = table.rev;
    }

    /// Adds the load balancing commands to the plan.
    pub(super) fn spread(&mut self, options: &ShardOptions, round: &mut BalanceRound<'_>) {
        round.plan.notes.extend(self.stressed.values().cloned());
        let mut groups = self.loaded_groups(round);
        if self.give_away(round, &groups) {
            return;
        }
        self.spread_leaders(options, round, &groups);
        let orders = round.plan.orders.len();
        self.spread_shards(options, round, &mut groups);
        // Shard migrations change the group loads, so move replicas only in a round without any.
        if round.plan.orders.len() == orders && !round.plan.mends {
            self.spread_members(options, round, &groups);
        }
    }

    /// Returns the groups with their projected loads.
    fn loaded_groups<'a>(&self, round: &BalanceRound<'a>) -> Vec<LoadedGroup<'a>> {
        let table = round.table;
        let new = |row| LoadedGroup { row, load: 0.0, noise: 0.0, free: Vec::new() };
        let mut groups: Vec<LoadedGroup<'a>> = table.groups.values().map(new).collect();
        let places: BTreeMap<u32, usize> = table.groups.keys().copied().zip(0..).collect();
        let mut owners = vec![usize::MAX; table.settings.shards as usize];
        let mut give = |run: ShardRun, group: u32| {
            if let Some(place) = places.get(&group)
                && let Some(owners) = owners.get_mut(run.first as usize..=run.last as usize)
            {
                owners.fill(*place);
            }
        };
        table.runs(0).for_each(|(run, group)| give(run, group));
        for row in table.moves.values().filter(|row| row.is_open()) {
            if let MoveKind::Shards { runs, to, .. } = &row.kind {
                runs.iter().for_each(|run| give(*run, *to));
            }
        }
        for ((shard, owner), rests_ms) in (0..).zip(owners).zip(&self.shard_rests) {
            let Some(group) = groups.get_mut(owner) else { continue };
            let load = self.loads.of(shard);
            group.load += f64::from(load.mean);
            group.noise += f64::from(load.noise());
            if *rests_ms <= round.now_ms {
                group.free.push(shard);
            }
        }
        groups
    }

    /// Returns one bin per group. A group's capacity is that of its weakest replica.
    fn group_bins(&self, round: &BalanceRound<'_>, groups: &[LoadedGroup<'_>]) -> Vec<LoadBin> {
        let bin = |group: &LoadedGroup<'_>| {
            let members = group.row.members.iter().filter_map(|member| round.node(&member.node));
            let members = members.map(|node| round.rows[node]);
            let weight = members.clone().map(|node| node.weight.max(1)).min();
            let gives = round.is_free(group.row);
            LoadBin {
                load: group.load,
                noise: group.noise,
                capacity: f64::from(weight.unwrap_or(1_000)) / 1_000.0,
                node: round.leader(group.row).unwrap_or(0),
                gives,
                takes: gives
                    && group.row.in_sync() >= group.row.min_in_sync as usize
                    && members.clone().all(|node| !self.stressed.contains_key(&node.name)),
            }
        };
        groups.iter().map(bin).collect()
    }

    /// Returns one empty bin per node. Only active nodes with a session have capacity.
    fn node_bins(&self, round: &BalanceRound<'_>) -> Vec<LoadBin> {
        let bin = |(node, row): (usize, &&NodeRow)| {
            let is_there = row.state == NodeState::Active && row.session.0 != 0;
            LoadBin {
                capacity: if is_there { f64::from(row.weight.max(1)) / 1_000.0 } else { 0.0 },
                node,
                gives: is_there,
                takes: is_there && !self.stressed.contains_key(&row.name),
                ..LoadBin::default()
            }
        };
        round.rows.iter().enumerate().map(bin).collect()
    }

    /// Assigns unassigned shards to the emptiest groups. Returns whether any were assigned.
    fn give_away(&self, round: &mut BalanceRound<'_>, groups: &[LoadedGroup<'_>]) -> bool {
        let unowned = round.table.runs(0).filter(|(_, owner)| *owner == 0);
        let unowned: Vec<u32> = unowned.flat_map(|(run, _)| run.shards()).collect();
        // No data is copied, so the per-node migration limit does not apply.
        let mut traffic = NodeTraffic::new(round.rows.len(), u32::MAX);
        let mut bins = LoadBins::new(self.group_bins(round, groups), &mut traffic);
        let mut counts = vec![0; groups.len()];
        for shard in &unowned {
            let Some(to) = bins.fill_emptiest(f64::from(self.loads.of(*shard).mean)) else {
                return false;
            };
            counts[to] += 1;
        }
        let mut rest = unowned.as_slice();
        for (group, count) in groups.iter().zip(counts) {
            let (given, others) = rest.split_at(count);
            order_move(&mut round.plan, given, group.row);
            rest = others;
        }
        !unowned.is_empty()
    }

    /// Plans switchovers to other in-sync replicas.
    fn spread_leaders(
        &mut self,
        options: &ShardOptions,
        round: &mut BalanceRound<'_>,
        groups: &[LoadedGroup<'_>],
    ) {
        let mut bins = self.node_bins(round);
        let mut led: Vec<Vec<usize>> = vec![Vec::new(); bins.len()];
        for (place, group) in groups.iter().enumerate() {
            // Count a pending switchover as complete.
            let successor = round.node(&group.row.successor);
            let Some(leader) = successor.or(round.leader(group.row)) else { continue };
            bins[leader].add(group.load, group.noise);
            if successor.is_none()
                && round.may_replace(group.row)
                && !self.leader_rests.contains_key(&group.row.number)
            {
                led[leader].push(place);
            }
        }
        let mut traffic = NodeTraffic::new(bins.len(), options.balance_moves);
        let mut chosen = Vec::new();
        let find = |bins: &LoadBins<'_>, from: usize, least: f64| {
            let heirs = led[from].iter().flat_map(|place| {
                let members = groups[*place].row.members.iter();
                let heirs = members.filter(|member| round.table.may_lead(member));
                heirs.filter_map(|member| Some((*place, round.node(&member.node)?)))
            });
            let fits = |(place, to): &(usize, usize)| {
                *to != from && bins.fits(from, *to, groups[*place].load, least)
            };
            // Prefer the emptiest node, then the group with the highest load.
            let order = |a: &(usize, usize), b: &(usize, usize)| -> Ordering {
                let gaps = bins.gap(from, a.1).total_cmp(&bins.gap(from, b.1));
                gaps.then(groups[a.0].load.total_cmp(&groups[b.0].load))
            };
            let (place, to) = heirs.filter(fits).max_by(order)?;
            led[from].retain(|other| *other != place);
            chosen.push((place, to));
            Some(groups[place].shift(to))
        };
        LoadBins::new(bins, &mut traffic).even_out(options, &mut self.begun[0], find);
        for (place, to) in chosen {
            let group = groups[place].row;
            let (name, node) = (group.name.clone(), round.rows[to].name.clone());
            round.plan.orders.push(RouteOrder::Lead { group: name, node });
            round.busy.insert(group.number);
            self.leader_rests.insert(group.number, round.now_ms + options.rest_ms());
        }
    }

    /// Plans shard migrations between groups.
    fn spread_shards(
        &mut self,
        options: &ShardOptions,
        round: &mut BalanceRound<'_>,
        groups: &mut [LoadedGroup<'_>],
    ) {
        let (bins, loads, mut chosen) = (self.group_bins(round, groups), &self.loads, Vec::new());
        let find = |bins: &LoadBins<'_>, from: usize, least: f64| {
            let to = bins.targets().next().filter(|to| bins.gap(from, *to) > least)?;
            let (most, surplus) = (bins.most(from, to, least), bins.surplus(from, to));
            let free = &mut groups[from].free;
            let shards = choose_shards(loads, free, most, surplus);
            if shards.is_empty() {
                return None;
            }
            free.retain(|shard| shards.binary_search(shard).is_err());
            let (mut load, mut noise) = (0.0, 0.0);
            for one in shards.iter().map(|shard| loads.of(*shard)) {
                load += f64::from(one.mean);
                noise += f64::from(one.noise());
            }
            chosen.push((shards, to));
            Some(LoadShift { to, load, noise })
        };
        LoadBins::new(bins, &mut round.copies).even_out(options, &mut self.begun[1], find);
        for (shards, to) in chosen {
            order_move(&mut round.plan, &shards, groups[to].row);
        }
    }

    /// Plans replica migrations between nodes.
    fn spread_members(
        &mut self,
        options: &ShardOptions,
        round: &mut BalanceRound<'_>,
        groups: &[LoadedGroup<'_>],
    ) {
        let mut bins = self.node_bins(round);
        // `hosted` lists the groups on each node, and `replicas` the nodes of each group.
        let (mut kept, mut members) = (vec![Vec::new(); bins.len()], Vec::new());
        for (place, group) in groups.iter().enumerate() {
            let change = round.changes.get(&group.row.number);
            let goes = match change.map(|row| (&row.kind, row.step)) {
                Some((MoveKind::Member { node, .. }, MoveStep::Undo)) => node.as_str(),
                Some((MoveKind::Member { replaces, .. }, _)) => replaces.as_str(),
                _ => "",
            };
            let stay = group.row.members.iter().filter(|member| member.node != goes);
            let stay: Vec<usize> = stay.filter_map(|member| round.node(&member.node)).collect();
            for node in &stay {
                bins[*node].add(group.load, group.noise);
                kept[*node].push(place);
            }
            members.push(stay);
        }
        let rests = |group: &GroupRow| self.member_rests.contains_key(&group.number);
        let can_move = |group: &LoadedGroup<'_>| round.may_replace(group.row) && !rests(group.row);
        let mut free: Vec<bool> = groups.iter().map(can_move).collect();
        let (rows, placement) = (&round.rows, Placement::new(round.table, []));
        let zones: Vec<&str> = rows.iter().map(|row| row.zone()).collect();
        let mut chosen = Vec::new();
        let find = |bins: &LoadBins<'_>, from: usize, least: f64| {
            let near = bins.targets().take_while(|to| bins.gap(from, *to) > least);
            let has_room =
                |to: &usize| rows[*to].room == 0 || kept[*to].len() < rows[*to].room as usize;
            let (place, to) = near.filter(has_room).find_map(|to| {
                let is_apart = |member: &usize| *member == from || zones[*member] != zones[to];
                let fits = |place: &usize| {
                    let (group, members) = (&groups[*place], &members[*place]);
                    free[*place]
                        && bins.fits(from, to, group.load, least)
                        && !members.contains(&to)
                        && (zones[to].is_empty()
                            || !placement.is_zoned(group.row)
                            || members.iter().all(is_apart))
                };
                let fitting = kept[from].iter().copied().filter(fits);
                let largest = fitting.max_by(|a, b| groups[*a].load.total_cmp(&groups[*b].load));
                largest.map(|place| (place, to))
            })?;
            free[place] = false;
            kept[from].retain(|other| *other != place);
            kept[to].push(place);
            chosen.push((place, from, to));
            Some(groups[place].shift(to))
        };
        LoadBins::new(bins, &mut round.copies).even_out(options, &mut self.begun[2], find);
        for (place, from, to) in chosen {
            let group = groups[place].row.name.clone();
            let (node, replaces) = (rows[to].name.clone(), rows[from].name.clone());
            round.plan.orders.push(RouteOrder::Member { group, node, replaces });
        }
    }
}

/// Adds commands that migrate `shards`, which must be sorted, to a group.
fn order_move(plan: &mut BalancePlan, shards: &[u32], to: &GroupRow) {
    let mut runs: Vec<ShardRun> = Vec::new();
    for shard in shards {
        match runs.last_mut() {
            Some(run) if run.last + 1 == *shard => run.last = *shard,
            _ => runs.push(ShardRun { first: *shard, last: *shard }),
        }
    }
    for runs in runs.chunks(RUNS_MAX) {
        let (runs, to) = (runs.to_vec(), to.name.clone());
        plan.orders.push(RouteOrder::Move { runs, to, budget_ms: 0 });
    }
}

/// Chooses shards to migrate from the sorted list `movable`: the largest shard with a load of at
/// most `max_load`, then more shards while the total stays within both `surplus` and `max_load`.
fn choose_shards(loads: &ShardLoads, free: &[u32], most: f64, surplus: f64) -> Vec<u32> {
    let load = |shard: &u32| f64::from(loads.of(*shard).mean);
    let mut largest: Vec<u32> = free.iter().filter(|shard| load(shard) <= most).copied().collect();
    largest.sort_by(|a, b| load(b).total_cmp(&load(a)));
    let wanted = surplus.min(most);
    let mut left = wanted;
    let mut chosen = Vec::new();
    for shard in largest {
        let load = load(&shard);
        if chosen.is_empty() || load <= left {
            left -= load;
            chosen.push(shard);
        }
        if chosen.len() == RUNS_MAX {
            break;
        }
    }
    if 2.0 * left > wanted {
        // The shards are too small to reach half the goal individually. Choose contiguous ranges
        // instead, because a command is limited in ranges, not in shards.
        let mut runs = 0;
        (chosen, left) = (Vec::new(), wanted);
        for shard in free {
            let load = load(shard);
            let follows = chosen.last().is_some_and(|last| last + 1 == *shard);
            if load <= left && (follows || runs < RUNS_MAX) {
                runs += usize::from(!follows);
                left -= load;
                chosen.push(*shard);
            }
        }
    }
    chosen.sort_unstable();
    chosen
}
