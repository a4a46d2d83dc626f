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
fn metrics_count_the_unhealthy_groups_that_they_do_not_list() {
    let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
    let env = Env { clock, rng: Box::new(SeededRng::new(7)), manual: true };
    let node = Node::open_with(&Config::new(), env).unwrap();
    let session_ttl = Duration::from_secs(60);
    let engine = &node.0.context.engine;
    // One server cannot have this many groups.
    let servers = ["s0", "s1"];
    let sessions = servers.map(|name| node.open_session(name, session_ttl).unwrap());
    let execute = |op: ReplicationOp| sessions[0].command(op).unwrap();
    // The servers never report a position, so no group elects a primary.
    let host = HostSpec { modes: ReplicationMode::ALL.to_vec(), ..HostSpec::default() };
    let spec = NodeSpec { hosts: vec![host], session_ttl, ..NodeSpec::default() };
    for session in &sessions {
        let join = ReplicationOp::Join { spec: Box::new(spec.clone()), exited: None };
        engine.execute_op(session.id(), join).unwrap();
    }
    for n in 0..1_100 {
        let command =
            ReplicationCommand::create_group(GroupSpec::new(&format!("g{n}"), [servers[n % 2]]));
        execute(ReplicationOp::Command { command, expected: None, force: false });
    }
    // Nothing about this group's condition earns it a place in the list.
    let pause = ReplicationCommand::Pause("g999".to_owned());
    execute(ReplicationOp::Command { command: pause, expected: None, force: false });

    let text = metrics(&node, false);
    let samples = |prefix| text.lines().filter(|line| line.starts_with(prefix)).count();
    assert_eq!(samples("tenure_group_has_primary{"), 200);
    assert_eq!(samples("tenure_group_failovers_total{"), 1_000);
    assert_eq!(samples(r#"tenure_alert_active{id="group_no_primary""#), 100);
    assert_eq!(samples(r#"tenure_alerts{id="group_no_primary"} 1100"#), 1);
    assert_eq!(samples(r#"tenure_groups{state="serving"} 0"#), 1);
    assert_eq!(samples("tenure_groups_under_replicated 1100"), 1);
    assert_eq!(samples(r#"tenure_group_paused{group="g999"}"#), 0);
    assert_eq!(samples(r#"tenure_alert_active{id="group_paused",node="",subject="g999"}"#), 1);
    assert!(text.lines().count() < 15_000);
}
