//! What a node's data directory tells the next process about this one.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use crate::base::{Clock, Config, SystemClock};
use crate::gate::SharedGate;
use crate::node::Node;
use crate::node::stores::take_over_policy;

#[test]
fn exit_of_a_shared_gates_owner_does_not_end_its_lease() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::new();
    config.set("data_dir", directory.path().to_str().unwrap()).unwrap();
    config.set("take_over", "release").unwrap();
    let node = Node::open(&config).unwrap();
    node.wait_ready(Duration::from_secs(120)).unwrap();
    let ends_leases = || {
        let (_, secrets) = take_over_policy(&config, &node.0.context.engine, &SystemClock).unwrap();
        secrets.unwrap().takeover(false).unwrap().unwrap().predecessor_exited
    };
    assert_eq!(ends_leases(), SystemClock.origin_id() != 0);
    let gate = node.gate("master", &Config::new()).unwrap();
    gate.share(SharedGate::map(1).unwrap()).unwrap();
    assert!(!ends_leases());
}
