//! Measures balancer planning time for 10,000 shards on 100 unevenly loaded nodes.

use std::collections::BTreeMap;
use std::time::Instant;

use tenure::base::{LedgerTime, SessionId, Token};
use tenure::ledger::replication::{
    GroupConfig, GroupId, GroupReplica, GroupRow, GroupSettings, HostSpec, NodeRow, NodeSpec,
    ReplicationMode, ReplicationTable, ShardRange, TableRow, TableSettings,
};
use tenure::replication::{Balancer, GroupPrimary, LoadReport, ReplicationOptions, ShardLoad};

use crate::report::{median, report, target};

const SHARDS: u32 = 10_000;
const NODES: u32 = 100;
const REPLICAS: u32 = 3;
const ROUNDS: u64 = 101;

pub fn run() {
    let mut table = ReplicationTable::default();
    table.put(TableRow::Settings(TableSettings {
        shards: SHARDS,
        balance: true,
        groups_created: NODES,
        ..TableSettings::default()
    }));
    for node in 0..NODES {
        table.put(TableRow::Node(NodeRow {
            name: format!("n{node}"),
            session: Some(SessionId(u64::from(node) + 1)),
            spec: NodeSpec {
                weight: 1_000,
                hosts: vec![HostSpec {
                    priority: 1,
                    modes: ReplicationMode::ALL.to_vec(),
                    ..HostSpec::default()
                }],
                session_ttl: std::time::Duration::MAX,
                ..NodeSpec::default()
            },
            ..NodeRow::default()
        }));
    }
    let (mut primaries, mut loads) = (BTreeMap::new(), BTreeMap::new());
    for group in 0..NODES {
        let replica = |offset| {
            let node = (group + offset) % NODES;
            GroupReplica {
                node: format!("n{node}"),
                session: Some(SessionId(u64::from(node) + 1)),
                in_sync: true,
                ..GroupReplica::default()
            }
        };
        table.put(TableRow::Group(GroupRow {
            id: GroupId(group + 1),
            name: format!("g{group}"),
            replicas: (0..REPLICAS).map(replica).collect(),
            settings: GroupSettings::new(&GroupConfig::new(), ReplicationMode::Sync, REPLICAS),
            ..GroupRow::default()
        }));
        let shards_per_group = SHARDS / NODES;
        let range = ShardRange {
            first: group * shards_per_group,
            last: (group + 1) * shards_per_group - 1,
        };
        table.set_owner(range, GroupId(group + 1));
        primaries.insert(
            format!("g{group}"),
            GroupPrimary { node: format!("n{group}"), epoch: Token(1) },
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
    let mut balancer = Balancer::new(ReplicationOptions::default());
    let mut commands = 0;
    let mut times: Vec<f64> = (0..ROUNDS)
        .map(|round| {
            let start = Instant::now();
            let plan =
                balancer.plan(&table, &primaries, &loads, LedgerTime::from_millis(round * 30_000));
            let elapsed = start.elapsed();
            commands += plan.commands.len();
            elapsed.as_secs_f64() * 1e3
        })
        .collect();
    assert!(commands > 0, "the balancer planned no migrations");
    let name = format!("balancer plan for {SHARDS} shards on {NODES} nodes");
    report(&name, "ms", median(&mut times), target(5.0), times.len());
}
