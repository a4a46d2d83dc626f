//! Rebalancer tests. A small model executes the plans, using the ledger's own rules.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};

use super::{
    BalancePlan, Balancer, GroupLeader, LoadReport, LoadWeights, NodeLoad, ShardLoad, ShardOptions,
};
use crate::base::{Rng, SeededRng, SessionId, Token};
use crate::ledger::routes::{
    GroupMember, GroupRow, MoveEnd, MoveKind, MoveRecord, MoveRow, NodeRow, NodeState, Placement,
    RouteOrder, RouteRow, RouteSettings, RouteTable, ShardRun,
};

/// Interval between rounds, in ms.
const ROUND: u64 = 30_000;

/// A routing table whose primaries execute every command instantly.
struct BalanceModel {
    table: RouteTable,
    leaders: BTreeMap<String, GroupLeader>,
    loads: BTreeMap<String, LoadReport>,
    balancer: Balancer,
    now_ms: u64,
}

impl BalanceModel {
    fn new(shards: u32) -> BalanceModel {
        let mut table = RouteTable::default();
        table.put(RouteRow::Settings(RouteSettings {
            shards,
            balance: true,
            ..RouteSettings::default()
        }));
        BalanceModel {
            table,
            leaders: BTreeMap::new(),
            loads: BTreeMap::new(),
            balancer: Balancer::new(ShardOptions::default()),
            now_ms: 1_000_000,
        }
    }

    /// Registers the node `n{number}`.
    fn start(&mut self, number: u64) -> String {
        let name = format!("n{number}");
        let known = self.table.nodes.remove(&name).unwrap_or_default();
        let row =
            NodeRow { name: name.clone(), session: SessionId(number), weight: 1_000, ..known };
        self.table.put(RouteRow::Node(row));
        name
    }

    fn stop(&mut self, name: &str) {
        self.node(name).session = SessionId(0);
        for group in self.table.groups.values_mut() {
            for member in group.members.iter_mut().filter(|member| member.node == name) {
                member.session = SessionId(0);
            }
        }
        self.elect();
    }

    fn node(&mut self, name: &str) -> &mut NodeRow {
        self.table.nodes.get_mut(name).unwrap()
    }

    /// Creates the group `g{number}` with replicas on the nodes `replicas`.
    fn group(&mut self, number: u32, members: &[u64], shards: std::ops::Range<u32>) {
        let member = |number: &u64| GroupMember {
            node: format!("n{number}"),
            session: SessionId(*number),
            in_sync: true,
        };
        self.table.settings.last_group = self.table.settings.last_group.max(number);
        self.table.put(RouteRow::Group(GroupRow {
            number,
            name: format!("g{number}"),
            members: members.iter().map(member).collect(),
            size: members.len() as u32,
            min_in_sync: 1,
            ..GroupRow::default()
        }));
        if let Some(last) = shards.clone().last() {
            self.table.set_owner(ShardRun { first: shards.start, last }, number);
        }
        self.elect();
    }

    /// Elects the first eligible replica in each group that has no eligible primary.
    fn elect(&mut self) {
        for group in self.table.groups.values() {
            let may_lead = |node: &str| group.member(node).is_some_and(|m| self.table.may_lead(m));
            if self.leaders.get(&group.name).is_some_and(|leader| may_lead(&leader.node)) {
                continue;
            }
            self.leaders.remove(&group.name);
            if let Some(member) = group.members.iter().find(|member| may_lead(&member.node)) {
                let leader = GroupLeader { node: member.node.clone(), epoch: Token(1) };
                self.leaders.insert(group.name.clone(), leader);
            }
        }
    }

    /// Plans a round, executes its commands and advances the clock.
    fn round(&mut self) -> BalancePlan {
        let plan = self.balancer.plan(&self.table, &self.leaders, &self.loads, self.now_ms);
        for order in &plan.orders {
            let has_leader = match order {
                RouteOrder::Move { to, .. } => self.leaders.contains_key(to),
                _ => true,
            };
            let after = self.table.after(order, has_leader, self.now_ms);
            self.table = after.unwrap_or_else(|why| panic!("{order:?}: {why:?}"));
            if let RouteOrder::Lead { group, node } = order {
                let leader = GroupLeader { node: node.clone(), epoch: Token(2) };
                self.leaders.insert(group.clone(), leader);
            }
        }
        for group in self.table.groups.values_mut() {
            group.successor.clear();
        }
        for row in std::mem::take(&mut self.table.moves).into_values() {
            self.finish(row);
        }
        self.now_ms += ROUND;
        plan
    }

    fn finish(&mut self, row: MoveRow) {
        match &row.kind {
            MoveKind::Shards { runs, to, .. } => {
                runs.iter().for_each(|run| self.table.set_owner(*run, *to));
            }
            MoveKind::Member { group, node, replaces } => {
                let group = self.table.groups.get_mut(group).unwrap();
                let name = group.name.clone();
                let is_there = |node: &str| self.table.nodes[node].session.0 != 0;
                if !self.leaders.contains_key(&name) || !(node.is_empty() || is_there(node)) {
                    // The migration is stuck: it has no primary, or its new node is down.
                    return drop(self.table.moves.insert(row.id, row));
                }
                group.members.retain(|member| member.node != *replaces);
                for member in &mut group.members {
                    (member.session, member.in_sync) =
                        (self.table.nodes[&member.node].session, true);
                }
                let left = self.table.groups_of(replaces).next().is_none();
                if left && !replaces.is_empty() && self.node(replaces).state == NodeState::Leaving {
                    self.node(replaces).state = NodeState::Gone;
                }
                self.elect();
            }
        }
        let (end, ended_ms) = (MoveEnd::Done, self.now_ms);
        self.table.remember(MoveRecord { row, end, ended_ms });
    }
}

/// Constant shard loads, measured with noise.
struct SteadyLoad {
    loads: Vec<f64>,
    rng: SeededRng,
}

impl SteadyLoad {
    fn new(shards: u32, nodes: u32, skew: f64, seed: u64) -> SteadyLoad {
        let mut load = SteadyLoad { loads: Vec::new(), rng: SeededRng::new(seed) };
        load.loads = (0..shards).map(|_| (skew * load.normal()).exp()).collect();
        // Cap each shard's load, or no balanced assignment would exist.
        let most = load.loads.iter().sum::<f64>() / f64::from(nodes) / 3.0;
        load.loads.iter_mut().for_each(|load| *load = load.min(most));
        load
    }

    /// Returns an approximately normal sample with mean 0 and variance 1.
    fn normal(&mut self) -> f64 {
        (0..12).map(|_| self.rng.next_u64() as f64 / u64::MAX as f64).sum::<f64>() - 6.0
    }

    /// Reports the shard loads with 30% noise.
    fn report(&mut self, model: &mut BalanceModel) {
        model.loads.clear();
        for shard in 0..self.loads.len() as u32 {
            let group = &model.table.groups[&model.table.owner(shard).unwrap()].name;
            let measured = self.loads[shard as usize] * (1.0 + 0.3 * self.normal()).max(0.05);
            let load = ShardLoad { shard, bytes: 0, requests: (1_000.0 * measured) as u64 };
            let report = model.loads.entry(model.leaders[group].node.clone()).or_default();
            report.hottest.push(load);
        }
    }

    /// Returns the lowest and the highest group load, relative to the mean.
    fn extremes(&self, table: &RouteTable) -> (f64, f64) {
        let mut sums: BTreeMap<u32, f64> = table.groups.keys().map(|group| (*group, 0.0)).collect();
        for (shard, load) in (0..).zip(&self.loads) {
            *sums.get_mut(&table.owner(shard).unwrap()).unwrap() += load;
        }
        let mean = sums.values().sum::<f64>() / sums.len() as f64;
        let bounds = sums
            .values()
            .fold((f64::MAX, 0.0f64), |(low, high), sum| (low.min(*sum), high.max(*sum)));
        (bounds.0 / mean, bounds.1 / mean)
    }
}

/// Creates a rebalancer that measures load by request rate only.
fn balancer_of_requests() -> Balancer {
    let weights = LoadWeights { bytes: 0.0, requests: 1.0, cpu: 0.0, count: 0.0 };
    Balancer::new(ShardOptions { balance_weights: weights, ..ShardOptions::default() })
}

/// Result of 100 rounds under a steady load.
#[derive(Debug, Default, PartialEq)]
struct SteadyRun {
    /// First round after which every group is within 20% of the mean.
    even: Option<u32>,
    /// Number of times that a shard returned to a previous owner.
    returns: usize,
    /// Number of commands in the last 20 rounds.
    late: usize,
    plans: Vec<BalancePlan>,
}

/// Balances 600 shards over 10 groups. Initially the shards are randomly assigned to the first
/// `before` groups.
fn steady(before: u64, skew: f64, seed: u64) -> SteadyRun {
    let (shards, groups) = (600, 10);
    let (mut model, mut load) =
        (BalanceModel::new(shards), SteadyLoad::new(shards, groups, skew, seed));
    model.balancer = balancer_of_requests();
    for number in 1..=groups {
        model.start(u64::from(number));
        model.group(number, &[u64::from(number)], 0..0);
    }
    for shard in 0..shards {
        let owner = (load.rng.next_u64() % before) as u32 + 1;
        model.table.set_owner(ShardRun { first: shard, last: shard }, owner);
    }
    let mut run = SteadyRun::default();
    let mut homes: BTreeSet<(u32, u32)> = BTreeSet::new();
    for round in 1..=100 {
        load.report(&mut model);
        let owners = |model: &BalanceModel| -> Vec<(u32, u32)> {
            (0..shards).map(|shard| (shard, model.table.owner(shard).unwrap())).collect()
        };
        let before = owners(&model);
        let plan = model.round();
        homes.extend(&before);
        let moved = owners(&model).into_iter().zip(before).filter(|(now, before)| now != before);
        run.returns += moved.filter(|(now, _)| homes.contains(now)).count();
        run.late += if round > 80 { plan.orders.len() } else { 0 };
        run.plans.push(plan);
        let (low, high) = load.extremes(&model.table);
        if low >= 0.8 && high <= 1.2 {
            run.even.get_or_insert(round);
        }
    }
    run
}

#[test]
fn planner_is_deterministic_and_returns_nothing() {
    let mut late = 0;
    for (seed, (what, before, skew)) in (1..).zip([
        ("random start", 10, 1.0),
        ("one group added", 9, 1.0),
        ("five groups doubled", 5, 1.0),
        ("few very hot shards", 10, 1.8),
    ]) {
        let run = steady(before, skew, seed);
        let even = run.even.unwrap_or(u32::MAX);
        assert!(even <= 25, "{what}: balanced after {even} rounds");
        assert_eq!(run.returns, 0, "{what}: shards returned to a previous owner");
        late += run.late;
    }
    // Noise occasionally exceeds two standard deviations.
    assert!(late <= 1, "{late} commands in the last 20 rounds of 4 runs");
    assert_eq!(steady(5, 1.0, 1), steady(5, 1.0, 1));
}

#[test]
fn two_hot_shards_of_one_group_part() {
    let mut model = BalanceModel::new(16);
    model.balancer = balancer_of_requests();
    for number in 1..=2 {
        model.start(number);
    }
    model.group(1, &[1], 0..8);
    model.group(2, &[2], 8..16);
    for _ in 0..20 {
        for (node, group) in [("n1", 1), ("n2", 2)] {
            let shards = model.table.runs_of(group).into_iter().flat_map(|run| run.shards());
            let load =
                |shard| ShardLoad { shard, bytes: 10, requests: if shard < 2 { 900 } else { 1 } };
            let hottest = shards.map(load).collect();
            model.loads.insert(node.into(), LoadReport { hottest, ..LoadReport::default() });
        }
        model.round();
    }
    assert_ne!(model.table.owner(0), model.table.owner(1));
}

#[test]
fn stressed_target_skipped_stressed_source_sheds() {
    let mut model = BalanceModel::new(48);
    for number in 1..=3 {
        model.start(number);
    }
    model.group(1, &[1], 0..40);
    model.group(2, &[2], 40..48);
    model.group(3, &[3], 0..0);
    for (node, cpu) in [("n1", 950), ("n2", 300), ("n3", 930)] {
        model.loads.insert(node.into(), LoadReport { cpu: Some(cpu), ..LoadReport::default() });
    }
    let plan = model.round();
    assert!(!plan.orders.is_empty());
    for order in &plan.orders {
        assert!(matches!(order, RouteOrder::Move { to, .. } if to == "g2"), "{order:?}");
    }
    assert!(model.table.owned(1) < 40 && model.table.owned(3) == 0);
    assert!(plan.notes.iter().any(|note| note.contains("n3") && note.contains("0.93")));
}

#[test]
fn a_node_that_answers_more_slowly_gets_no_load() {
    let mut model = BalanceModel::new(48);
    for number in 1..=2 {
        model.start(number);
        model.group(number as u32, &[number], 0..0);
    }
    let p95 = |us| LoadReport { p95_us: Some(us), ..LoadReport::default() };
    for _ in 0..5 {
        model.loads.insert("n2".into(), p95(1_000));
        model.round();
    }
    model.table.set_owner(ShardRun { first: 0, last: 47 }, 1);
    model.now_ms += 20 * ROUND;
    model.loads.insert("n2".into(), p95(9_000));
    assert_eq!(model.round().orders, []);
    model.loads.insert("n2".into(), p95(1_000));
    assert_ne!(model.round().orders, []);
}

#[test]
fn shards_without_a_group_are_given_away_in_few_runs() {
    let mut model = BalanceModel::new(16_384);
    for number in 1..=3 {
        model.start(number);
        model.group(number as u32, &[number], 0..0);
    }
    assert_eq!(model.round().orders.len(), 3);
    for group in 1..=3 {
        assert_eq!(model.table.runs_of(group).len(), 1);
        assert!(model.table.owned(group).abs_diff(5_461) <= 1);
    }
}

#[test]
fn repair_goes_before_balance() {
    let mut model = BalanceModel::new(64);
    for number in 1..=4 {
        model.start(number);
    }
    model.group(1, &[1, 2], 0..60);
    model.group(2, &[3, 1], 60..64);
    model.stop("n2");
    // The rebalancer waits for the node to return, and balances load in the meantime.
    let plan = model.balancer.plan(&model.table, &model.leaders, &model.loads, model.now_ms);
    let moves = |plan: &BalancePlan| {
        plan.orders.iter().filter(|order| matches!(order, RouteOrder::Move { .. })).count()
    };
    assert!(moves(&plan) > 0 && !plan.mends);
    model.now_ms += 300_000;
    let plan = model.balancer.plan(&model.table, &model.leaders, &model.loads, model.now_ms);
    let repair =
        RouteOrder::Member { group: "g1".into(), node: "n4".into(), replaces: "n2".into() };
    assert_eq!(plan.orders.first(), Some(&repair));
    assert!(plan.mends && moves(&plan) == 0, "the loaded group is being repaired");
}

#[test]
fn a_new_node_gets_members_and_then_leads() {
    let mut model = BalanceModel::new(64);
    for number in 1..=2 {
        model.start(number);
    }
    for group in 0..8 {
        model.group(group + 1, &[1, 2], 8 * group..8 * group + 8);
    }
    let leads = |model: &BalanceModel, node: &str| {
        model.leaders.values().filter(|leader| leader.node == node).count()
    };
    assert_eq!(leads(&model, "n1"), 8);
    model.round();
    assert_eq!((leads(&model, "n1"), leads(&model, "n2")), (4, 4));
    model.start(3);
    for _ in 0..30 {
        model.round();
    }
    let members = |node: &str| model.table.groups_of(node).count();
    assert_eq!([members("n1"), members("n2"), members("n3")].iter().sum::<usize>(), 16);
    assert!(["n1", "n2", "n3"].iter().all(|node| (5..=6).contains(&members(node))));
    assert!(["n1", "n2", "n3"].iter().all(|node| (2..=3).contains(&leads(&model, node))));
}

/// Stops and decommissions nodes at random. Eventually every replica on such a node must be
/// replaced, unless no node can take it.
#[test]
fn nodes_that_are_gone_have_no_members_left() {
    let mut replaced = 0;
    for seed in 0..60 {
        let mut rng = SeededRng::new(seed);
        let mut pick = |n: u64| rng.next_u64() % n;
        let mut model = BalanceModel::new(64);
        model.table.settings.balance = pick(2) == 0;
        let nodes = 4 + pick(8);
        let (zones, room) = (pick(4), pick(2) * (2 + pick(3)));
        for number in 1..=nodes {
            let name = model.start(number);
            model.node(&name).room = room as u32;
            if zones > 0 {
                let zone = format!("z{}", number % zones);
                model.node(&name).labels.insert("zone".into(), zone);
            }
        }
        for group in 0..1 + pick(6) as u32 {
            let members: BTreeSet<u64> = (0..1 + pick(3)).map(|_| 1 + pick(nodes)).collect();
            let members: Vec<u64> = members.into_iter().collect();
            model.group(group + 1, &members, 8 * group..8 * group + 8);
            if pick(3) == 0 {
                model.table.groups.get_mut(&(group + 1)).unwrap().size += 1;
            }
        }
        for _ in 0..40 {
            let name = format!("n{}", 1 + pick(nodes));
            match pick(8) {
                0 if model.table.nodes.contains_key(&name) => model.stop(&name),
                1 => {
                    let leave = RouteOrder::Leave(vec![name]);
                    if let Ok(table) = model.table.after(&leave, true, model.now_ms) {
                        model.table = table;
                    }
                }
                _ => {}
            }
            replaced += model.round().orders.len();
        }
        (0..60).for_each(|_| drop(model.round()));
        let table = &model.table;
        let goes = |node: &NodeRow| node.session.0 == 0 || node.state == NodeState::Leaving;
        let going = || table.nodes.values().filter(|node| goes(node)).map(|node| &*node.name);
        let placement = Placement::new(table, going());
        for group in table.groups.values().filter(|group| model.leaders.contains_key(&group.name)) {
            let stay = group.members.iter().filter(|member| !goes(&table.nodes[&member.node]));
            let stay: Vec<&str> = stay.map(|member| member.node.as_str()).collect();
            let left = group.members.len() - stay.len();
            let next = placement.choose(group, &stay);
            assert!(left == 0 || next.is_none(), "seed {seed}: {group:?} could add {next:?}");
        }
        let left = |node: &&NodeRow| table.groups_of(&node.name).next().is_none();
        let waits = table.nodes.values().filter(left).find(|n| n.state == NodeState::Leaving);
        assert_eq!(waits, None, "seed {seed}: decommissioning did not complete");
    }
    assert!(replaced > 150, "too few commands: {replaced}");
}

#[test]
fn a_report_fits_into_the_metadata_of_a_lock() {
    let load = |shard| ShardLoad { shard, bytes: 1 << 40, requests: 10 + u64::from(shard % 7) };
    let all = NodeLoad {
        cpu: Some(0.5),
        p95_us: Some(900),
        bytes: Some(3_000 << 40),
        shards: (0..1_000).map(load).collect(),
    };
    let (led, followed) =
        ([ShardRun { first: 0, last: 499 }], [ShardRun { first: 500, last: 1_999 }]);
    let report = LoadReport::new(&all, &led, &followed);
    assert_eq!(LoadReport::decode(&report.encode().unwrap()).unwrap(), report);
    assert!(report.hottest.len() >= 40, "{}", report.hottest.len());
    assert!(report.hottest.iter().all(|load| load.shard < 500 && load.requests >= 15));
    let requests: u64 = report.hottest.iter().map(|load| load.requests).sum();
    let led: u64 = (0..500).map(|shard| 10 + shard % 7).sum();
    assert_eq!(requests + report.other_requests, led);
    assert_eq!(report.hottest.len() as u64 + (report.other_bytes >> 40), 500);
}
