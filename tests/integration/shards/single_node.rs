//! The shards API on a single node.

use std::sync::Arc;

use tenure::base::Status;
use tenure::gate::{RouteDenial, Verdict};
use tenure::node::Node;
use tenure::replication::{ShardCommand, ShardOptions, Shards};

use super::cluster::MemoryHost;
use crate::real_time::stall_tolerant;
use crate::waiting::{LIMIT, scaled_ms, wait_until};

fn open(host: &Arc<MemoryHost>) -> (Node, Shards) {
    let mut config = stall_tolerant();
    config.set("node_id", "n1").unwrap();
    let node = Node::open(&config).unwrap();
    let options = ShardOptions {
        address: "n1:6379".into(),
        lease_ttl_ms: scaled_ms(30_000),
        max_groups: 2,
        ..ShardOptions::default()
    };
    let shards = node.shards(Some(host.clone()), &options).unwrap();
    shards.start().unwrap();
    (node, shards)
}

#[test]
fn single_node_migrates_shards_between_two_groups() {
    let host = Arc::new(MemoryHost::default());
    let (node, shards) = open(&host);
    let routes = shards.routes().unwrap();
    assert!(matches!(routes.enter(3), Err(RouteDenial::Unknown)));
    shards.execute(ShardCommand::from_json(r#"{"define":16}"#).unwrap()).unwrap();
    assert_eq!(shards.locate(3).unwrap_err().status(), Status::Unavailable);
    wait_until("the node is registered", || {
        shards
            .execute(
                ShardCommand::from_json(r#"{"group":"g1","replicas":["n1"],"shards":"0-15"}"#)
                    .unwrap(),
            )
            .ok()
    });
    shards
        .execute(ShardCommand::from_json(r#"{"group":"g2","replicas":["n1"]}"#).unwrap())
        .unwrap();
    let permit = wait_until("the group has a primary", || routes.enter(3).ok());
    assert!(permit.epoch() > 0);
    permit.extend(4).unwrap();
    assert_eq!(permit.finish_at(1, *LIMIT), Verdict::Held);
    let location = wait_until("the primary is known", || shards.locate(3).ok());
    assert_eq!((location.group.as_str(), location.address.as_str()), ("g1", "n1:6379"));
    wait_until("the other group has a primary", || {
        let groups = shards.query("groups", "", 0).unwrap();
        !groups.contains(r#""primary":null"#)
    });
    let copying = host.block("copy_begin");
    let id = shards
        .execute(
            ShardCommand::from_json(r#"{"migrate":"0-7","to":"g2","pause_ms":20000}"#).unwrap(),
        )
        .unwrap();
    wait_until("the copy starts", || host.count("copy_begin") == 1);
    // The migration waits for the in-flight write before it transfers the shard.
    let before = routes.enter(3).unwrap();
    let old = before.epoch();
    drop(copying);
    wait_until("the shard is fenced", || matches!(routes.enter(3), Err(RouteDenial::Frozen)));
    assert_eq!(
        routes.enter(8).unwrap().finish_at(1, *LIMIT),
        Verdict::Held,
        "other shards stay writable"
    );
    assert_eq!(before.extend(3), Ok(()), "the cutover waits for this permit");
    assert_eq!(before.extend(2), Err(RouteDenial::Frozen));
    let offset = host.append("g1", old);
    assert_eq!(before.finish_at(offset, *LIMIT), Verdict::Held);
    shards.wait(id, *LIMIT).unwrap();
    let permit = wait_until("the new owner writes", || routes.enter(3).ok());
    assert_ne!(permit.epoch(), old);
    assert!(matches!(permit.extend(8), Err(RouteDenial::Away)), "another group");
    drop(permit);
    let calls = host.calls();
    let index = |call: &str| calls.iter().position(|c| c == call).unwrap();
    let order = ["copy_begin g1", "copy_finish g1 at 2", "copy_end g1 completed", "drop_shards g1"];
    assert!(order.map(index).is_sorted(), "{calls:?}");
    shards.close(*LIMIT).unwrap();
    assert!(matches!(routes.enter(3), Err(RouteDenial::Gate(_))));
    node.close(*LIMIT).unwrap();
}

#[test]
fn rejected_commands_report_the_reason() {
    let host = Arc::new(MemoryHost::default());
    let (node, shards) = open(&host);
    let rejection =
        |command: &str| shards.execute(ShardCommand::from_json(command).unwrap()).unwrap_err();
    assert!(rejection(r#"{"define":0}"#).message().contains("between 1 and 1048576"));
    shards.execute(ShardCommand::from_json(r#"{"define":16}"#).unwrap()).unwrap();
    assert_eq!(rejection(r#"{"define":17}"#).status(), Status::Misuse);
    assert!(rejection(r#"{"migrate":"0-16","to":"g1"}"#).message().contains("group"));
    assert!(rejection(r#"{"evacuate":"x"}"#).message().contains("x is not registered"));
    let other = node.shards(Some(host.clone()), &ShardOptions::default());
    assert_eq!(other.unwrap_err().status(), Status::Misuse, "a node has one host");
    let reader = node.shards(None, &ShardOptions::default()).unwrap();
    assert_eq!(reader.query("ranges", "", 0).unwrap().matches("first").count(), 1);
    assert_eq!(reader.routes().unwrap_err().status(), Status::Misuse);
}
