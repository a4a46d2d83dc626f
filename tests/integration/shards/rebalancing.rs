//! Automatic group repair, node decommission and load balancing.

use serde_json::Value;
use tenure::replication::{LoadWeights, ShardOptions};

use super::cluster::Cluster;
use crate::waiting::{LIMIT, wait_until};

/// Returns the options of a server that can store any number of groups.
fn unlimited() -> ShardOptions {
    ShardOptions { max_groups: 0, ..ShardOptions::default() }
}

impl Cluster {
    /// Returns the number of groups that have a replica on `node`.
    fn group_count(&self, node: &str) -> usize {
        let rows = self.rows("nodes");
        let row = rows.iter().find(|row| row["name"] == node);
        row.map_or(0, |row| row["groups"].as_array().unwrap().len())
    }

    fn primary_of(&self, shard: u32) -> Option<String> {
        self.operator.locate(shard).ok().map(|location| location.node)
    }
}

#[test]
fn replicas_of_decommissioned_or_dead_nodes_are_replaced() {
    let options = ShardOptions { replace_after_ms: 500, balance_ms: 300, ..unlimited() };
    let cluster = Cluster::new(options);
    let [one, _two, three] = ["s1", "s2", "s3"].map(|name| cluster.start(name));
    cluster.execute(r#"{"group":"g1","replicas":["s1","s2"],"shards":"0-7"}"#);
    cluster.execute(r#"{"group":"g2","replicas":["s2","s1"],"shards":"8-15"}"#);
    wait_until("both groups have primaries", || {
        [0, 8].iter().all(|s| cluster.primary_of(*s).is_some())
    });

    let plan: Value = serde_json::from_str(
        &cluster.operator.query("plan", r#"{"decommission":["s2"]}"#, 0).unwrap(),
    )
    .unwrap();
    assert_eq!(plan["commands"].as_array().unwrap().len(), 2, "{plan}");
    let plan = cluster.operator.query("plan", r#"{"decommission":["s2","s3"]}"#, 0).unwrap();
    assert!(plan.contains("too few nodes remain for group g1"), "{plan}");
    assert_eq!(cluster.group_count("s2"), 2, "planning changes nothing");

    cluster.execute(r#"{"decommission":["s2"]}"#);
    cluster.operator.wait_node("s2", *LIMIT).unwrap();
    assert!(
        cluster.rows("nodes").iter().any(|n| n["name"] == "s2" && n["state"] == "decommissioned")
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
    let options = ShardOptions { balance_ms: 3_600_000, ..unlimited() };
    let cluster = Cluster::new(options);
    let _one = cluster.start("s1");
    for group in 0..4 {
        let shards = format!("{}-{}", 4 * group, 4 * group + 3);
        cluster
            .execute(&format!(r#"{{"group":"g{group}","replicas":["s1"],"shards":"{shards}"}}"#));
    }
    cluster.execute(r#"{"balance":"on"}"#);
    let _two = cluster.start("s2");
    wait_until("s2 is the primary of some shards", || {
        (0..16).any(|shard| cluster.primary_of(shard).as_deref() == Some("s2"))
    });
}

#[test]
fn hot_shard_is_migrated_automatically() {
    let weights = LoadWeights { bytes: 0.0, requests: 1.0, cpu: 0.0, count: 0.0 };
    let options = ShardOptions { balance_ms: 200, balance_weights: weights, ..unlimited() };
    let cluster = Cluster::new(options);
    let _servers = ["s1", "s2"].map(|name| cluster.start(name));
    cluster.execute(r#"{"group":"g1","replicas":["s1"],"shards":"0-7"}"#);
    cluster.execute(r#"{"group":"g2","replicas":["s2"],"shards":"8-15"}"#);
    cluster.execute(r#"{"balance":"on"}"#);
    wait_until("the hot shards are separated", || {
        let [first, second] = [0, 1].map(|shard| cluster.primary_of(shard));
        first.is_some() && second.is_some() && first != second
    });
}

#[test]
fn load_is_balanced_on_demand() {
    let cluster = Cluster::new(unlimited());
    let _one = cluster.start("s1");
    cluster.execute(r#"{"group":"g1","replicas":["s1"]}"#);
    cluster.execute(r#"{"group":"g2","replicas":["s1"]}"#);
    wait_until("both groups have primaries", || {
        cluster.rows("groups").iter().all(|group| !group["primary"].is_null())
    });
    cluster.execute(r#"{"balance":"now"}"#);
    wait_until("the shards are balanced", || {
        cluster.rows("groups").iter().all(|group| group["shards"] == 8)
    });
}
