//! Measures balancer planning time for 10,000 shards on 100 unevenly loaded nodes.

use std::collections::BTreeMap;
use std::time::Instant;

use tenure::base::{SessionId, Token};
use tenure::ledger::routes::{
    GroupMember, GroupRow, NodeRow, RouteRow, RouteSettings, RouteTable, ShardRun,
};
use tenure::shards::{Balancer, GroupLeader, LoadReport, ShardLoad, ShardOptions};
use tenure_bench::report::{median, report, target};

const SHARDS: u32 = 10_000;
const NODES: u32 = 100;
const MEMBERS: u32 = 3;
const ROUNDS: u64 = 101;

pub fn run() {
    let mut table = RouteTable::default();
    table.put(RouteRow::Settings(RouteSettings {
        shards: SHARDS,
        balance: true,
        last_group: NODES,
        ..RouteSettings::default()
    }));
    for node in 0..NODES {
        table.put(RouteRow::Node(NodeRow {
            name: format!("n{node}"),
            session: SessionId(u64::from(node) + 1),
            weight: 1_000,
            ..NodeRow::default()
        }));
    }
    let (mut leaders, mut loads) = (BTreeMap::new(), BTreeMap::new());
    for group in 0..NODES {
        let member = |place| {
            let node = (group + place) % NODES;
            GroupMember {
                node: format!("n{node}"),
                session: SessionId(u64::from(node) + 1),
                in_sync: true,
            }
        };
        table.put(RouteRow::Group(GroupRow {
            number: group + 1,
            name: format!("g{group}"),
            members: (0..MEMBERS).map(member).collect(),
            size: MEMBERS,
            min_in_sync: 2,
            ..GroupRow::default()
        }));
        let each = SHARDS / NODES;
        let range = ShardRun { first: group * each, last: (group + 1) * each - 1 };
        table.set_owner(range, group + 1);
        leaders.insert(
            format!("g{group}"),
            GroupLeader { node: format!("n{group}"), epoch: Token(1) },
        );
        // Load increases with the node number.
        let load = |shard| ShardLoad {
            shard,
            bytes: 1 << 20,
            requests: u64::from(group + shard % 7) * 10,
        };
        let hottest = range.shards().map(load).collect();
        loads.insert(format!("n{group}"), LoadReport { hottest, ..LoadReport::default() });
    }
    let mut balancer = Balancer::new(ShardOptions::default());
    let mut orders = 0;
    let mut times: Vec<f64> = (0..ROUNDS)
        .map(|round| {
            let begin = Instant::now();
            let plan = balancer.plan(&table, &leaders, &loads, round * 30_000);
            let took = begin.elapsed();
            orders += plan.orders.len();
            took.as_secs_f64() * 1e3
        })
        .collect();
    assert!(orders > 0, "the balancer planned no migrations");
    let name = format!("balancer plan for {SHARDS} shards on {NODES} nodes");
    report(&name, "ms", median(&mut times), target(5.0), times.len());
}
