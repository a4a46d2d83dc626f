//! Automatic group repair, node decommission and load balancing.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tenure::base::Result;
use tenure::node::Node;
use tenure::node::shards::{
    CopyProgress, LoadWeights, NodeLoad, ShardCommand, ShardCopy, ShardHost, ShardLoad,
    ShardOptions, ShardRange, Shards,
};

use crate::real_time::{stall_tolerant, unique_address};
use crate::waiting::{LIMIT, scaled_ms, wait_until};

/// A host without data that reports shards 0 and 1 as hot.
struct EmptyHost;

impl ShardHost for EmptyHost {
    fn follow(&self, _: &str, _: &str, _: &str, _: u64) -> Result<()> {
        Ok(())
    }
    fn lead(&self, _: &str, _: u64, _: Duration) -> Result<()> {
        Ok(())
    }
    fn position(&self, _: &str) -> Result<u64> {
        Ok(1)
    }
    fn acked(&self, _: &str, _: &str) -> Result<u64> {
        Ok(1)
    }
    fn copy_begin(&self, _: &ShardCopy) -> Result<()> {
        Ok(())
    }
    fn copy_poll(&self, _: &ShardCopy) -> Result<CopyProgress> {
        Ok(CopyProgress { done: 1, total: 1, lag: 0, reachable: true })
    }
    fn copy_finish(&self, _: &ShardCopy, _: u64, _: Duration) -> Result<()> {
        Ok(())
    }
    fn copy_cancel(&self, _: &ShardCopy) -> Result<()> {
        Ok(())
    }
    fn unpark(&self, _: &[ShardRange]) -> Result<()> {
        Ok(())
    }
    fn drop_shards(&self, _: &str, _: &[ShardRange], _: u64) -> Result<()> {
        Ok(())
    }
    fn drop_group(&self, _: &str) -> Result<()> {
        Ok(())
    }
    fn load(&self) -> Result<Option<NodeLoad>> {
        let load =
            |shard| ShardLoad { shard, bytes: 0, requests: if shard < 2 { 1_000 } else { 1 } };
        Ok(Some(NodeLoad { shards: (0..16).map(load).collect(), ..NodeLoad::default() }))
    }
}

/// A one-member cluster that stores the routing table. Servers connect to it as clients.
struct Cluster {
    address: String,
    options: ShardOptions,
    operator: Shards,
    _member: Node,
}

impl Cluster {
    /// Starts the member, and defines 16 shards.
    fn new(data_dir: &Path, options: ShardOptions) -> Cluster {
        let address = unique_address();
        let mut config = stall_tolerant();
        for (name, value) in [
            ("node_id", "m"),
            ("listen", &address),
            ("peers", &format!("m={address}")),
            ("data_dir", &data_dir.to_string_lossy()),
        ] {
            config.set(name, value).unwrap();
        }
        let member = Node::open(&config).unwrap();
        member.wait_ready(*LIMIT).unwrap();
        let operator = member.shards(None, &ShardOptions::default()).unwrap();
        operator.execute(ShardCommand::from_json(r#"{"define":16}"#).unwrap()).unwrap();
        // A busy machine may stall a server for longer than an ordinary lease.
        let options = ShardOptions { lease_ttl_ms: scaled_ms(30_000), ..options };
        Cluster { address, options, operator, _member: member }
    }

    fn start(&self, name: &str) -> (Node, Shards) {
        let mut config = stall_tolerant();
        for (setting, value) in [("node_id", name), ("connect", &self.address)] {
            config.set(setting, value).unwrap();
        }
        let node = Node::open(&config).unwrap();
        node.wait_ready(*LIMIT).unwrap();
        let shards = node.shards(Some(Arc::new(EmptyHost)), &self.options).unwrap();
        wait_until(name, || self.rows("nodes").iter().any(|row| row["name"] == name));
        (node, shards)
    }

    fn execute(&self, command: &str) {
        wait_until(command, || {
            self.operator.execute(ShardCommand::from_json(command).unwrap()).is_ok()
        });
    }

    fn rows(&self, query_name: &str) -> Vec<Value> {
        serde_json::from_str(&self.operator.query(query_name, "", 0).unwrap()).unwrap()
    }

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
    let dir = tempfile::tempdir().unwrap();
    let options =
        ShardOptions { replace_after_ms: 500, balance_ms: 300, ..ShardOptions::default() };
    let cluster = Cluster::new(dir.path(), options);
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
    three.0.close(*LIMIT).unwrap();
    wait_until("s4 replaces s3", || cluster.group_count("s4") == 2);
    wait_until("s3 has no replicas", || cluster.group_count("s3") == 0);

    // Until now, s1 has issued the repair commands.
    let _five = cluster.start("s5");
    one.0.close(*LIMIT).unwrap();
    wait_until("s5 replaces s1", || cluster.group_count("s5") == 2);
    wait_until("s1 has no replicas", || cluster.group_count("s1") == 0);
    wait_until("all shards have primaries", || {
        (0..16).all(|shard| cluster.primary_of(shard).is_some())
    });
}

#[test]
fn new_node_gets_shards_before_the_next_balance_round() {
    let dir = tempfile::tempdir().unwrap();
    let options = ShardOptions { balance_ms: 3_600_000, ..ShardOptions::default() };
    let cluster = Cluster::new(dir.path(), options);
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
    let dir = tempfile::tempdir().unwrap();
    let weights = LoadWeights { bytes: 0.0, requests: 1.0, cpu: 0.0, count: 0.0 };
    let options =
        ShardOptions { balance_ms: 200, balance_weights: weights, ..ShardOptions::default() };
    let cluster = Cluster::new(dir.path(), options);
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
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(dir.path(), ShardOptions::default());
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
