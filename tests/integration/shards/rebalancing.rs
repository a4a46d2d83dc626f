//! Automatic group repair, node decommission and load balancing.

use std::time::Duration;

use tenure::replication::{
    BalanceMode, GroupConfig, LoadWeights, NodeState, PlanScenario, ReplicationOptions,
};

use super::cluster::Cluster;
use crate::waiting::{LIMIT, wait_until};

/// Returns the options of a server that can store any number of groups.
fn unlimited() -> ReplicationOptions {
    ReplicationOptions { max_groups: None, ..ReplicationOptions::default() }
}

impl Cluster {
    /// Returns the number of groups that have a replica on `node`.
    fn group_count(&self, node: &str) -> usize {
        let rows = self.servers();
        let row = rows.iter().find(|row| row.name == node);
        row.map_or(0, |row| row.groups.len())
    }

    fn primary_of(&self, shard: u32) -> Option<String> {
        self.operator.locate(shard).ok().map(|location| location.node)
    }
}

#[test]
fn replicas_of_decommissioned_or_dead_nodes_are_replaced() {
    let config = GroupConfig::new().replace_after(Duration::from_millis(500));
    let options =
        ReplicationOptions { balance_interval: Duration::from_millis(300), ..unlimited() };
    let cluster = Cluster::new(options);
    let [one, _two, three] = ["s1", "s2", "s3"].map(|name| cluster.start(name));
    cluster.create("g1", &["s1", "s2"], config.clone());
    cluster.create("g2", &["s2", "s1"], config.clone());
    cluster.define("g1=0-7 g2=8-15");
    wait_until("both groups have primaries", || {
        [0, 8].iter().all(|s| cluster.primary_of(*s).is_some())
    });

    let plan = |nodes: &[&str]| {
        let decommission = nodes.iter().map(|node| (*node).to_owned()).collect();
        cluster.operator.plan(&PlanScenario { balance: false, decommission }).unwrap()
    };
    assert_eq!(plan(&["s2"]).changes.len(), 2);
    assert!(plan(&["s2", "s3"]).rejections.concat().contains("too few nodes remain for group g1"));
    assert_eq!(cluster.group_count("s2"), 2, "planning changes nothing");

    cluster.member.servers().decommission(["s2"]).unwrap();
    cluster.member.servers().wait("s2", *LIMIT).unwrap();
    assert!(
        cluster.servers().iter().any(|n| n.name == "s2" && n.state == NodeState::Decommissioned)
    );
    assert_eq!((cluster.group_count("s1"), cluster.group_count("s3")), (2, 2));

    let _four = cluster.start("s4");
    three.node.close(*LIMIT).unwrap();
    wait_until("s4 replaces s3", || cluster.group_count("s4") == 2);
    wait_until("s3 has no replicas", || cluster.group_count("s3") == 0);

    // Until now, s1 has issued the repair commands.
    let _five = cluster.start("s5");
    one.node.close(*LIMIT).unwrap();
    wait_until("s5 replaces s1", || cluster.group_count("s5") == 2);
    wait_until("s1 has no replicas", || cluster.group_count("s1") == 0);
    wait_until("all shards have primaries", || {
        (0..16).all(|shard| cluster.primary_of(shard).is_some())
    });
}

#[test]
fn new_node_gets_shards_before_the_next_balance_round() {
    let options =
        ReplicationOptions { balance_interval: Duration::from_millis(3_600_000), ..unlimited() };
    let cluster = Cluster::new(options);
    let _one = cluster.start("s1");
    for group in 0..4 {
        cluster.create(&format!("g{group}"), &["s1"], GroupConfig::new());
    }
    cluster.define("g0=0-3 g1=4-7 g2=8-11 g3=12-15");
    cluster.operator.balance(BalanceMode::On).unwrap();
    let _two = cluster.start("s2");
    wait_until("s2 is the primary of some shards", || {
        (0..16).any(|shard| cluster.primary_of(shard).as_deref() == Some("s2"))
    });
}

#[test]
fn hot_shard_is_migrated_automatically() {
    let weights = LoadWeights { bytes: 0.0, requests: 1.0, cpu: 0.0, count: 0.0 };
    let options = ReplicationOptions {
        balance_interval: Duration::from_millis(200),
        balance_weights: weights,
        ..unlimited()
    };
    let cluster = Cluster::new(options);
    let _servers = ["s1", "s2"].map(|name| cluster.start(name));
    cluster.create("g1", &["s1"], GroupConfig::new());
    cluster.create("g2", &["s2"], GroupConfig::new());
    cluster.define("g1=0-7 g2=8-15");
    cluster.operator.balance(BalanceMode::On).unwrap();
    wait_until("the hot shards are separated", || {
        let [first, second] = [0, 1].map(|shard| cluster.primary_of(shard));
        first.is_some() && second.is_some() && first != second
    });
}

#[test]
fn load_is_balanced_on_demand() {
    let cluster = Cluster::new(unlimited());
    let _servers = ["s1", "s2"].map(|name| cluster.start(name));
    cluster.create("g1", &["s1"], GroupConfig::new());
    cluster.create("g2", &["s2"], GroupConfig::new());
    cluster.define("");
    wait_until("both groups have primaries", || {
        cluster.groups().iter().all(|group| group.primary.is_some())
    });
    cluster.operator.balance(BalanceMode::Now).unwrap();
    wait_until("the shards are balanced", || {
        cluster.groups().iter().all(|group| group.shards >= 7)
    });
}
