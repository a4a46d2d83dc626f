//! Rebalancer tests. A small model executes the plans, using the ledger's own rules.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::{LedgerTime, Rng, SeededRng, SessionId, Token};
use crate::ledger::replication::{FailureKind, ReplicationMode};
use crate::ledger::replication::{
    FinishedMigration, GroupId, GroupPhase, GroupReplica, GroupRow, GroupSet, GroupSettings,
    HostSpec, Migration, MigrationKind, MigrationOutcome, NodeRow, NodeSpec, NodeState, Placement,
    Promotion, ReplicaChange, ReplicationCommand, ReplicationTable, ServerPermissions, ShardRange,
    TableRow, TableSettings,
};
use crate::replication::{
    BalancePlan, Balancer, GroupPrimary, LoadReport, LoadWeights, NodeLoad, ReplicationOptions,
    ShardLoad,
};

/// Interval between rounds, in ms.
const ROUND: u64 = 30_000;

/// A model of a cluster in which every planned command completes instantly.
struct BalanceModel {
    table: ReplicationTable,
    primaries: BTreeMap<String, GroupPrimary>,
    loads: BTreeMap<String, LoadReport>,
    balancer: Balancer,
    now: LedgerTime,
}

fn promotion(node: &str) -> Promotion {
    Promotion {
        node: node.into(),
        epoch: Token(1),
        lease_ttl: Duration::ZERO,
        max_loss: Duration::ZERO,
        is_revoked: false,
        resumer: None,
        exit_deadline: None,
        promises: Default::default(),
    }
}

impl BalanceModel {
    fn new(shards: u32) -> BalanceModel {
        let mut table = ReplicationTable::default();
        table.put(TableRow::Settings(TableSettings {
            shards,
            balance: true,
            ..TableSettings::default()
        }));
        BalanceModel {
            table,
            primaries: BTreeMap::new(),
            loads: BTreeMap::new(),
            balancer: Balancer::new(ReplicationOptions::default()),
            now: LedgerTime::from_millis(1_000_000),
        }
    }

    /// Registers the node `n{number}`.
    fn start(&mut self, number: u64) -> String {
        let name = format!("n{number}");
        let known = self.table.nodes.remove(&name).unwrap_or_default();
        let spec = NodeSpec {
            weight: 1_000,
            hosts: vec![HostSpec {
                priority: 1,
                modes: ReplicationMode::ALL.to_vec(),
                ..HostSpec::default()
            }],
            session_ttl: Duration::MAX,
            ..NodeSpec::default()
        };
        let row = NodeRow { name: name.clone(), session: Some(SessionId(number)), spec, ..known };
        self.table.put(TableRow::Node(row));
        name
    }

    fn stop(&mut self, name: &str) {
        self.node(name).session = None;
        for group in self.table.groups.values_mut() {
            for replica in group.replicas.iter_mut().filter(|replica| replica.node == name) {
                replica.session = None;
            }
        }
        self.elect();
    }

    fn node(&mut self, name: &str) -> &mut NodeRow {
        self.table.nodes.get_mut(name).unwrap()
    }

    /// Creates the group `g{number}` with replicas on the nodes `replicas`.
    fn group(&mut self, number: u32, replicas: &[u64], shards: std::ops::Range<u32>) {
        let replica = |number: &u64| GroupReplica {
            node: format!("n{number}"),
            session: Some(SessionId(*number)),
            in_sync: true,
            ..GroupReplica::default()
        };
        self.table.settings.groups_created = self.table.settings.groups_created.max(number);
        self.table.put(TableRow::Group(GroupRow {
            id: GroupId(number),
            name: format!("g{number}"),
            replicas: replicas.iter().map(replica).collect(),
            settings: GroupSettings { size: replicas.len() as u32, ..GroupSettings::default() },
            phase: GroupPhase::Serving,
            last_promotion: Some(promotion(&format!("n{}", replicas[0]))),
            ..GroupRow::default()
        }));
        if let Some(last) = shards.clone().last() {
            self.table.set_owner(ShardRange { first: shards.start, last }, GroupId(number));
        }
        self.elect();
    }

    /// Elects the first eligible replica in each group that has no eligible primary.
    fn elect(&mut self) {
        for group in self.table.groups.values() {
            let is_eligible = |node: &str| {
                group.replica(node).is_some_and(|m| self.table.is_primary_candidate(group, m))
            };
            if self.primaries.get(&group.name).is_some_and(|primary| is_eligible(&primary.node)) {
                continue;
            }
            self.primaries.remove(&group.name);
            if let Some(replica) = group.replicas.iter().find(|replica| is_eligible(&replica.node))
            {
                let primary = GroupPrimary { node: replica.node.clone(), epoch: Token(1) };
                self.primaries.insert(group.name.clone(), primary);
            }
        }
        for group in self.table.groups.values_mut() {
            if let Some(primary) = self.primaries.get(&group.name) {
                group.last_promotion = Some(promotion(&primary.node));
            }
        }
    }

    /// Plans a round, executes its commands and advances the clock.
    fn round(&mut self) -> BalancePlan {
        let plan = self.balancer.plan(&self.table, &self.primaries, &self.loads, self.now);
        for command in &plan.commands {
            if let ReplicationCommand::Migrate { to, .. } = command {
                assert!(self.primaries.contains_key(to), "{command:?}");
            }
            let after = self.table.dry_run(command, self.now);
            self.table = after.unwrap_or_else(|reason| panic!("{command:?}: {reason:?}"));
            if let ReplicationCommand::Switchover { group, node } = command {
                let primary = GroupPrimary { node: node.clone(), epoch: Token(2) };
                self.primaries.insert(group.clone(), primary);
            }
        }
        for group in self.table.groups.values_mut() {
            group.successor = None;
        }
        self.table.nodes.values_mut().for_each(|node| node.drops.clear());
        for row in self.table.migrations.clone().into_values() {
            self.table.put(TableRow::MigrationDeleted(row.id));
            self.finish(row);
        }
        self.elect();
        self.now = self.now + Duration::from_millis(ROUND);
        plan
    }

    fn finish(&mut self, row: Migration) {
        match &row.kind {
            MigrationKind::Shards { ranges, to, .. } => {
                ranges.iter().for_each(|range| self.table.set_owner(*range, *to));
            }
            MigrationKind::Replica { group, change } => {
                let mut group = self.table.groups[group].clone();
                let name = group.name.clone();
                let is_alive = |node: &str| self.table.nodes[node].session.is_some();
                if !self.primaries.contains_key(&name) || !change.added().is_none_or(is_alive) {
                    // The migration is stuck: it has no primary, or its new node is down.
                    return self.table.put(TableRow::Migration(row));
                }
                group.replicas.retain(|replica| change.removed() != Some(&replica.node));
                for replica in &mut group.replicas {
                    replica.session = self.table.nodes[&replica.node].session;
                    replica.in_sync = true;
                    replica.unproven_rev = None;
                }
                self.table.put(TableRow::Group(group));
                if let Some(replaces) = change.removed()
                    && self.table.groups_of(replaces).next().is_none()
                    && self.node(replaces).state == NodeState::Decommissioning
                {
                    self.node(replaces).state = NodeState::Decommissioned;
                }
                self.elect();
            }
        }
        let (end, ended_at) = (MigrationOutcome::Done, self.now);
        self.table.add_to_history(FinishedMigration { row, end, ended_at });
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
        let cap = load.loads.iter().sum::<f64>() / f64::from(nodes) / 3.0;
        load.loads.iter_mut().for_each(|load| *load = load.min(cap));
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
            let report = model.loads.entry(model.primaries[group].node.clone()).or_default();
            report.hottest.push(load);
        }
    }

    /// Returns the lowest and the highest group load, relative to the mean.
    fn extremes(&self, table: &ReplicationTable) -> (f64, f64) {
        let mut sums: BTreeMap<GroupId, f64> =
            table.groups.keys().map(|group| (*group, 0.0)).collect();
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
fn request_rate_balancer() -> Balancer {
    let weights = LoadWeights { bytes: 0.0, requests: 1.0, cpu: 0.0, count: 0.0 };
    Balancer::new(ReplicationOptions { balance_weights: weights, ..ReplicationOptions::default() })
}

/// Result of 100 rounds under a steady load.
#[derive(Debug, Default, PartialEq)]
struct SteadyRun {
    /// First round after which every group is within 20% of the mean.
    balanced_round: Option<u32>,
    /// Number of times that a shard returned to a previous owner.
    returns: usize,
    /// Number of *late commands*: those planned in the last 20 rounds.
    late_commands: usize,
    plans: Vec<BalancePlan>,
}

/// Balances 600 shards over 10 groups. Initially the shards are randomly assigned to the first
/// `before` groups.
fn steady(before: u64, skew: f64, seed: u64) -> SteadyRun {
    let (shards, groups) = (600, 10);
    let (mut model, mut load) =
        (BalanceModel::new(shards), SteadyLoad::new(shards, groups, skew, seed));
    model.balancer = request_rate_balancer();
    for number in 1..=groups {
        model.start(u64::from(number));
        model.group(number, &[u64::from(number)], 0..0);
    }
    for shard in 0..shards {
        let owner = (load.rng.next_u64() % before) as u32 + 1;
        model.table.set_owner(ShardRange { first: shard, last: shard }, GroupId(owner));
    }
    let mut run = SteadyRun::default();
    let mut past_owners: BTreeSet<(u32, GroupId)> = BTreeSet::new();
    for round in 1..=100 {
        load.report(&mut model);
        let owners = |model: &BalanceModel| -> Vec<(u32, GroupId)> {
            (0..shards).map(|shard| (shard, model.table.owner(shard).unwrap())).collect()
        };
        let before = owners(&model);
        let plan = model.round();
        past_owners.extend(&before);
        let moved = owners(&model).into_iter().zip(before).filter(|(now, before)| now != before);
        run.returns += moved.filter(|(now, _)| past_owners.contains(now)).count();
        run.late_commands += if round > 80 { plan.commands.len() } else { 0 };
        run.plans.push(plan);
        let (low, high) = load.extremes(&model.table);
        if low >= 0.8 && high <= 1.2 {
            run.balanced_round.get_or_insert(round);
        }
    }
    run
}

#[test]
fn planner_is_deterministic_and_does_not_oscillate() {
    let mut late = 0;
    for (seed, (scenario, before, skew)) in (1..).zip([
        ("random start", 10, 1.0),
        ("one group added", 9, 1.0),
        ("five groups doubled", 5, 1.0),
        ("few very hot shards", 10, 1.8),
    ]) {
        let run = steady(before, skew, seed);
        let balanced_round = run.balanced_round.unwrap_or(u32::MAX);
        assert!(balanced_round <= 25, "{scenario}: balanced after {balanced_round} rounds");
        assert_eq!(run.returns, 0, "{scenario}: shards returned to a previous owner");
        late += run.late_commands;
    }
    // The rebalancer ignores noise up to two standard deviations. Noise occasionally exceeds that
    // margin, so allow one late command.
    assert!(late <= 1, "{late} commands in the last 20 rounds of 4 runs");
    assert_eq!(steady(5, 1.0, 1), steady(5, 1.0, 1));
}

#[test]
fn plans_stay_within_each_tenant() {
    let set = |groups: [&str; 2]| GroupSet::from_iter(groups.map(str::to_owned));
    let tenants = [set(["g1", "g3"]), set(["g2", "g4"])];
    let mut model = BalanceModel::new(70);
    for (number, shards) in (1..).zip([0..48, 0..0, 0..0, 48..64]) {
        let (name, serve) = (model.start(number), tenants[(number as usize - 1) % 2].clone());
        model.node(&name).permissions = Some(ServerPermissions { serve, ..Default::default() });
        model.group(number as u32, &[number], shards);
    }
    let targets = |model: &BalanceModel, permitted: &GroupSet| {
        let BalanceModel { table, primaries, loads, now, .. } = model;
        let plan = model.balancer.clone().plan_for(permitted, table, primaries, loads, *now);
        BTreeSet::from_iter(plan.commands.into_iter().map(|command| match command {
            ReplicationCommand::Migrate { to, .. } => to,
            other => panic!("{other:?}"),
        }))
    };
    assert_eq!(targets(&model, &tenants[0]), ["g3".to_owned()].into());
    assert_eq!(targets(&model, &tenants[1]), ["g2".to_owned()].into());
    // A rebalancer that may serve all groups keeps the tenants apart too.
    (0..10).for_each(|_| drop(model.round()));
    let owned = |id| model.table.owned(GroupId(id));
    assert_eq!((owned(1) + owned(3), owned(2) + owned(4)), (48, 16));
    assert!(owned(2) > 0 && owned(3) > 0);
}

#[test]
fn hot_shards_in_one_group_are_separated() {
    let mut model = BalanceModel::new(16);
    model.balancer = request_rate_balancer();
    for number in 1..=2 {
        model.start(number);
    }
    model.group(1, &[1], 0..8);
    model.group(2, &[2], 8..16);
    for _ in 0..20 {
        for (node, group) in [("n1", 1), ("n2", 2)] {
            let shards =
                model.table.ranges_of(GroupId(group)).into_iter().flat_map(|range| range.shards());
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
fn overloaded_node_sheds_load_and_receives_none() {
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
    assert!(!plan.commands.is_empty());
    for command in &plan.commands {
        assert!(
            matches!(command, ReplicationCommand::Migrate { to, .. } if to == "g2"),
            "{command:?}"
        );
    }
    assert!(model.table.owned(GroupId(1)) < 40 && model.table.owned(GroupId(3)) == 0);
    assert!(plan.notes.iter().any(|note| note.contains("n3") && note.contains("0.93")));
}

#[test]
fn node_with_latency_spike_receives_no_load() {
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
    model.table.set_owner(ShardRange { first: 0, last: 47 }, GroupId(1));
    model.now = model.now + Duration::from_millis(20 * ROUND);
    model.loads.insert("n2".into(), p95(9_000));
    assert_eq!(model.round().commands, []);
    model.loads.insert("n2".into(), p95(1_000));
    assert_ne!(model.round().commands, []);
}

#[test]
fn repair_takes_priority_over_balancing() {
    let mut model = BalanceModel::new(64);
    for number in 1..=4 {
        model.start(number);
    }
    model.group(1, &[1, 2], 0..60);
    model.group(2, &[3, 1], 60..64);
    model.stop("n2");
    // The rebalancer waits for the node to return, and balances load in the meantime.
    let plan = model.balancer.plan(&model.table, &model.primaries, &model.loads, model.now);
    let migration_count = |plan: &BalancePlan| {
        plan.commands
            .iter()
            .filter(|command| matches!(command, ReplicationCommand::Migrate { .. }))
            .count()
    };
    assert!(migration_count(&plan) > 0 && !plan.has_repairs);
    model.now = model.now + Duration::from_millis(300_000);
    let plan = model.balancer.plan(&model.table, &model.primaries, &model.loads, model.now);
    let repair = ReplicationCommand::ChangeReplica {
        group: "g1".into(),
        change: ReplicaChange::Replace { old: "n2".into(), new: "n4".into() },
    };
    assert_eq!(plan.commands.first(), Some(&repair));
    assert!(plan.has_repairs && migration_count(&plan) == 0, "the loaded group is being repaired");
}

#[test]
fn load_does_not_override_a_pause_a_priority_or_a_recent_failure() {
    let obstacles: [fn(&mut BalanceModel); 3] = [
        |model| model.table.groups.values_mut().for_each(|group| group.is_paused = true),
        |model| model.node("n1").spec.hosts[0].priority += 1,
        |model| {
            for group in model.table.groups.values_mut() {
                group.record_failure(
                    &group.replica_names()[1],
                    FailureKind::Interrupted,
                    model.now,
                );
            }
        },
    ];
    for obstacle in obstacles {
        let mut model = BalanceModel::new(64);
        model.start(1);
        model.start(2);
        (0..8).for_each(|group| model.group(group + 1, &[1, 2], 8 * group..8 * group + 8));
        obstacle(&mut model);
        assert_eq!(model.round().commands, []);
    }
}

#[test]
fn paused_group_stays_empty() {
    let mut model = BalanceModel::new(64);
    model.start(1);
    model.start(2);
    model.group(1, &[1], 0..64);
    model.group(2, &[2], 0..0);
    for is_paused in [true, false] {
        model.table.groups.get_mut(&GroupId(2)).unwrap().is_paused = is_paused;
        (0..30).for_each(|_| drop(model.round()));
        assert_eq!(model.table.owned(GroupId(2)) == 0, is_paused);
    }
}

#[test]
fn paused_group_is_not_repaired() {
    let mut model = BalanceModel::new(8);
    model.start(1);
    model.start(2);
    model.group(1, &[1], 0..8);
    for is_paused in [true, false] {
        let group = model.table.groups.get_mut(&GroupId(1)).unwrap();
        group.settings.size = 2;
        group.is_paused = is_paused;
        assert_eq!(model.round().commands.is_empty(), is_paused);
    }
}

#[test]
fn new_node_receives_replicas_then_primaries() {
    let mut model = BalanceModel::new(64);
    for number in 1..=2 {
        model.start(number);
    }
    for group in 0..8 {
        model.group(group + 1, &[1, 2], 8 * group..8 * group + 8);
    }
    let primary_count = |model: &BalanceModel, node: &str| {
        model.primaries.values().filter(|primary| primary.node == node).count()
    };
    assert_eq!(primary_count(&model, "n1"), 8);
    model.round();
    assert_eq!((primary_count(&model, "n1"), primary_count(&model, "n2")), (4, 4));
    model.start(3);
    for _ in 0..30 {
        model.round();
    }
    let replicas = |node: &str| model.table.groups_of(node).count();
    assert_eq!([replicas("n1"), replicas("n2"), replicas("n3")].iter().sum::<usize>(), 16);
    assert!(["n1", "n2", "n3"].iter().all(|node| (5..=6).contains(&replicas(node))));
    assert!(["n1", "n2", "n3"].iter().all(|node| (2..=3).contains(&primary_count(&model, node))));
}

#[test]
fn node_with_data_of_its_own_never_receives_a_replica() {
    let mut model = BalanceModel::new(64);
    (1..=3).for_each(|number| drop(model.start(number)));
    model.node("n3").spec.hosts[0].has_data = true;
    for group in 0..8 {
        model.group(group + 1, &[1, 2], 8 * group..8 * group + 8);
    }
    let replicas_after_rounds = |model: &mut BalanceModel| {
        (0..30).for_each(|_| drop(model.round()));
        model.table.groups_of("n3").count()
    };
    assert_eq!(replicas_after_rounds(&mut model), 0, "to balance load");
    model.table.groups.get_mut(&GroupId(1)).unwrap().settings.size = 3;
    assert_eq!(replicas_after_rounds(&mut model), 0, "to reach the target size");
    model.stop("n2");
    assert_eq!(replicas_after_rounds(&mut model), 0, "to replace a lost replica");
    model.node("n3").spec.hosts[0].has_data = false;
    assert_eq!(replicas_after_rounds(&mut model), 8);
}

#[test]
fn migrations_respect_the_range_limit_of_both_groups() {
    for limited in ["n1", "n2"] {
        let mut model = BalanceModel::new(64);
        for number in 1..=2 {
            model.start(number);
            model.group(number as u32, &[number], 0..0);
        }
        // The first group owns 16 separate ranges of 3 shards.
        for shard in 0..64 {
            let range = ShardRange { first: shard, last: shard };
            model.table.set_owner(range, GroupId(if shard % 4 == 0 { 2 } else { 1 }));
        }
        model.node(limited).spec.max_ranges = Some(1);
        for command in (0..30).flat_map(|_| model.round().commands) {
            assert!(
                matches!(&command, ReplicationCommand::Migrate { ranges, .. } if ranges.len() == 1)
            );
        }
        assert!(model.table.owned(GroupId(2)) >= 28, "{}", model.table.owned(GroupId(2)));
    }
}

#[test]
fn replica_hosts_receive_no_shards_and_join_only_their_own_group() {
    let mut model = BalanceModel::new(64);
    for (number, only_group) in [(1, None), (2, Some("g2")), (3, Some("g3")), (4, None)] {
        let name = model.start(number);
        model.node(&name).spec.hosts[0].group = only_group.map(str::to_owned);
    }
    model.group(1, &[1], 0..64);
    model.group(2, &[2], 0..0);
    model.table.groups.values_mut().for_each(|group| group.settings.size = 2);
    (0..30).for_each(|_| drop(model.round()));
    assert_eq!((model.table.owned(GroupId(1)), model.table.owned(GroupId(2))), (64, 0));
    assert_eq!(model.table.groups[&GroupId(1)].replica_names(), ["n1", "n4"]);
    assert_eq!(model.table.groups[&GroupId(2)].replica_names(), ["n2"]);
    model.node("n3").spec.hosts[0].group = Some("g2".to_owned());
    model.round();
    assert_eq!(model.table.groups[&GroupId(2)].replica_names(), ["n2", "n3"]);
}

/// Stops and decommissions nodes at random. Eventually every replica on such a node must be
/// replaced, provided that another node is eligible for the replica.
#[test]
fn replicas_on_lost_and_decommissioned_nodes_are_replaced() {
    let mut replaced = 0;
    for seed in 0..60 {
        let mut rng = SeededRng::new(seed);
        let mut pick = |n: u64| rng.next_u64() % n;
        let mut model = BalanceModel::new(64);
        model.table.settings.balance = pick(2) == 0;
        let nodes = 4 + pick(8);
        let (zones, max_groups) = (pick(4), pick(2) * (2 + pick(3)));
        for number in 1..=nodes {
            let name = model.start(number);
            model.node(&name).spec.max_groups = (max_groups > 0).then_some(max_groups as u32);
            if zones > 0 {
                let zone = format!("z{}", number % zones);
                model.node(&name).spec.labels.insert("zone".into(), zone);
            }
        }
        for group in 0..1 + pick(6) as u32 {
            let replicas: BTreeSet<u64> = (0..1 + pick(3)).map(|_| 1 + pick(nodes)).collect();
            let replicas: Vec<u64> = replicas.into_iter().collect();
            model.group(group + 1, &replicas, 8 * group..8 * group + 8);
            if pick(3) == 0 {
                model.table.groups.get_mut(&GroupId(group + 1)).unwrap().settings.size += 1;
            }
        }
        for _ in 0..40 {
            let name = format!("n{}", 1 + pick(nodes));
            match pick(8) {
                0 if model.table.nodes.contains_key(&name) => model.stop(&name),
                1 => {
                    let decommission = ReplicationCommand::Decommission(vec![name]);
                    if let Ok(table) = model.table.dry_run(&decommission, model.now) {
                        model.table = table;
                    }
                }
                _ => {}
            }
            replaced += model.round().commands.len();
        }
        (0..60).for_each(|_| drop(model.round()));
        let table = &model.table;
        let is_departing =
            |node: &NodeRow| node.session.is_none() || node.state == NodeState::Decommissioning;
        let departing =
            || table.nodes.values().filter(|node| is_departing(node)).map(|node| &*node.name);
        let placement = Placement::new(table, departing());
        for group in table.groups.values().filter(|group| model.primaries.contains_key(&group.name))
        {
            let remaining =
                group.replicas.iter().filter(|replica| !is_departing(&table.nodes[&replica.node]));
            let remaining: Vec<&str> = remaining.map(|replica| replica.node.as_str()).collect();
            let left = group.replicas.len() - remaining.len();
            let next = placement.choose(group, &remaining);
            assert!(left == 0 || next.is_none(), "seed {seed}: {group:?} could add {next:?}");
        }
        let left = |node: &&NodeRow| table.groups_of(&node.name).next().is_none();
        let unfinished =
            table.nodes.values().filter(left).find(|n| n.state == NodeState::Decommissioning);
        assert_eq!(unfinished, None, "seed {seed}: decommissioning did not complete");
    }
    assert!(replaced > 150, "too few commands: {replaced}");
}

#[test]
fn load_report_fits_in_lock_metadata() {
    let load = |shard| ShardLoad { shard, bytes: 1 << 40, requests: 10 + u64::from(shard % 7) };
    let all = NodeLoad {
        cpu: Some(0.5),
        p95_us: Some(900),
        bytes: Some(3_000 << 40),
        shards: (0..1_000).map(load).collect(),
    };
    let (primary_shards, replica_shards) =
        ([ShardRange { first: 0, last: 499 }], [ShardRange { first: 500, last: 1_999 }]);
    let report = LoadReport::new(&all, &primary_shards, &replica_shards);
    assert_eq!(LoadReport::decode(&report.encode().unwrap()).unwrap(), report);
    assert!(report.hottest.len() >= 40, "{}", report.hottest.len());
    assert!(report.hottest.iter().all(|load| load.shard < 500 && load.requests >= 15));
    let requests: u64 = report.hottest.iter().map(|load| load.requests).sum();
    let primary_shards: u64 = (0..500).map(|shard| 10 + shard % 7).sum();
    assert_eq!(requests + report.other_requests, primary_shards);
    assert_eq!(report.hottest.len() as u64 + (report.other_bytes >> 40), 500);
}

#[test]
fn each_group_replaces_a_replica_after_its_own_timeout() {
    let mut model = BalanceModel::new(2);
    (1..=3).for_each(|number| _ = model.start(number));
    model.group(1, &[1, 2], 0..1);
    model.group(2, &[1, 2], 1..2);
    model.table.settings.balance = false;
    let hasty = model.table.groups.get_mut(&GroupId(2)).unwrap();
    hasty.settings.replace_after = Duration::from_millis(ROUND);
    model.node("n2").session = None;
    assert_eq!(model.round().commands, []);
    let change = ReplicaChange::Replace { old: "n2".into(), new: "n3".into() };
    assert_eq!(
        model.round().commands,
        [ReplicationCommand::ChangeReplica { group: "g2".into(), change }]
    );
}

#[test]
fn rebalancer_leaves_only_load_to_one_with_more_permissions() {
    let mut model = BalanceModel::new(64);
    for number in 1..=4 {
        let (name, serve) = (model.start(number), GroupSet::all());
        model.node(&name).permissions = Some(ServerPermissions { serve, ..Default::default() });
    }
    model.group(1, &[1], 0..64);
    model.group(2, &[2], 0..0);
    let plan = |model: &BalanceModel| {
        let BalanceModel { table, primaries, loads, now, .. } = model;
        let permitted = GroupSet::with_prefix("g");
        model.balancer.clone().plan_for(&permitted, table, primaries, loads, *now).commands
    };
    assert_eq!(plan(&model), []);
    model.table.groups.get_mut(&GroupId(2)).unwrap().settings.size = 2;
    assert!(matches!(plan(&model)[..], [ReplicationCommand::ChangeReplica { .. }]));
}
