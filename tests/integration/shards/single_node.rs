//! The shards API on a single node.

use std::sync::Arc;

use tenure::base::Status;
use tenure::gate::{RouteDenial, Verdict};
use tenure::node::Node;
use tenure::replication::{GroupConfig, ReplicationOptions, Shards, parse_ranges};

use super::cluster::{MemoryHost, create};
use crate::real_time::stall_tolerant;
use crate::waiting::{LIMIT, wait_until};

fn open(host: &Arc<MemoryHost>) -> (Node, Shards) {
    let mut config = stall_tolerant();
    config.set("node_id", "n1").unwrap();
    let node = Node::open(&config).unwrap();
    let options = ReplicationOptions {
        address: "n1:6379".into(),
        max_groups: Some(2),
        ..ReplicationOptions::default()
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
    shards.define(16, &[], false).unwrap();
    assert_eq!(shards.locate(3).unwrap_err().status(), Status::Unavailable);
    create(&node, "g1", &["n1"], GroupConfig::new());
    create(&node, "g2", &["n1"], GroupConfig::new());
    let permit = wait_until("the group has a primary", || routes.enter(3).ok());
    assert!(permit.epoch() > 0);
    permit.extend(4).unwrap();
    assert_eq!(permit.finish_at(1, *LIMIT), Verdict::Held);
    let location = wait_until("the primary is known", || shards.locate(3).ok());
    assert_eq!((location.group.as_str(), location.address.as_str()), ("g1", "n1:6379"));
    wait_until("the other group has a primary", || {
        node.groups().status("g2").unwrap().primary.is_some()
    });
    let copying = host.block("copy_begin");
    let max_pause = Some(std::time::Duration::from_secs(20));
    let id = shards.migrate(&parse_ranges("0-7").unwrap(), "g2", max_pause).unwrap().unwrap();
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

    assert!(shards.define(0, &[], false).unwrap_err().message().contains("between 1 and 1048576"));
    shards.define(16, &[], false).unwrap();
    assert_eq!(shards.define(17, &[], false).unwrap_err().status(), Status::Misuse);
    let unknown = shards.migrate(&parse_ranges("0-16").unwrap(), "g1", None).unwrap_err();
    assert!(unknown.message().contains("group"));
    assert!(node.servers().evacuate("x").unwrap_err().message().contains("x is not registered"));
    assert_eq!(shards.wait(99, *LIMIT).unwrap_err().status(), Status::NotFound);
    let other = node.shards(Some(host.clone()), &ReplicationOptions::default());
    assert_eq!(other.unwrap_err().status(), Status::Misuse, "a node has one host");
    let reader = node.shards(None, &ReplicationOptions::default()).unwrap();
    assert_eq!(reader.ranges().unwrap().len(), 1);
    assert_eq!(reader.routes().unwrap_err().status(), Status::Misuse);
}
