//! Tests of what operators see in a large fleet.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use crate::base::{Config, SeededRng, VirtualClock};
use crate::http::metrics::metrics;
use crate::ledger::replication::{
    GroupSpec, HostSpec, NodeSpec, ReplicationCommand, ReplicationMode, ReplicationOp,
};
use crate::node::{Env, Node};

#[test]
fn metrics_and_alerts_cover_a_thousand_unhealthy_groups() {
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    let env = Env { clock, rng: Box::new(SeededRng::new(7)), manual: true };
    let node = Node::open_with(&Config::new(), env).unwrap();
    let session_ttl = Duration::from_secs(60);
    let session = node.open_session("server", session_ttl).unwrap();
    let execute = |op: ReplicationOp| node.0.context.engine.execute_op(session.id(), op).unwrap();
    // The server never reports a position, so no group elects a primary.
    let host = HostSpec { modes: ReplicationMode::ALL.to_vec(), ..HostSpec::default() };
    let spec = NodeSpec { hosts: vec![host], session_ttl, ..NodeSpec::default() };
    execute(ReplicationOp::Join { spec: Box::new(spec), exited: None });
    for n in 0..1_000 {
        let command =
            ReplicationCommand::create_group(GroupSpec::new(&format!("g{n}"), ["server"]));
        execute(ReplicationOp::Command { command, expected: None, force: false });
    }
    let text = metrics(&node, false);
    let samples = |prefix| text.lines().filter(|line| line.starts_with(prefix)).count();
    assert_eq!(samples("tenure_group_has_primary{"), 1_000);
    assert_eq!(samples(r#"tenure_alert_active{id="group_no_primary""#), 1_000);
}
