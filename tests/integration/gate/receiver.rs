//! The heartbeat receiver, in virtual time.

use std::time::Duration;

use tenure::base::{Config, Result, Status};
use tenure::gate::Verdict;
use tenure::node::{Gate, HeartbeatReceiver};

use crate::virtual_node::VirtualNode;

const TTL: Duration = Duration::from_secs(1);
/// The ID of a [`VirtualNode`].
const ME: &str = "n1";

fn open() -> (VirtualNode, Gate) {
    let v = VirtualNode::new();
    let gate = v.node.gate("writes", &Config::new()).unwrap();
    (v, gate)
}

fn status(result: Result<()>) -> Status {
    result.unwrap_err().status()
}

/// Returns the receiver of a connection that has granted the lease in `version`.
fn granted(gate: &Gate, version: u64) -> HeartbeatReceiver {
    let receiver = gate.heartbeat_receiver(None).unwrap();
    assert_eq!(status(receiver.receive(ME, version, TTL)), Status::Denied);
    receiver.receive(ME, version, TTL).unwrap();
    receiver
}

#[test]
fn version_zero_is_epoch_one() {
    let (_v, gate) = open();
    let receiver = granted(&gate, 0);
    assert_eq!(gate.check().unwrap(), 1);
    receiver.receive_unnamed(1, TTL).unwrap();
    assert_eq!(gate.check().unwrap(), 2);
    let stale = receiver.receive(ME, 0, TTL).unwrap_err();
    assert_eq!((stale.status(), stale.token()), (Status::Fenced, 2));
    assert_eq!(stale.message(), "election version mismatch: local=1, received=0");
    for version in [u64::MAX, i64::MAX as u64, 1 << 45] {
        assert_eq!(status(receiver.receive(ME, version, TTL)), Status::InvalidArgument);
        assert_eq!(status(receiver.receive("b", version, TTL)), Status::InvalidArgument);
    }
    assert_eq!(status(receiver.receive("", 1, TTL)), Status::InvalidArgument);
    assert_eq!(status(receiver.receive(ME, 1, Duration::MAX)), Status::InvalidArgument);
    assert_eq!(gate.check().unwrap(), 2);
}

#[test]
fn heartbeats_that_waited_during_a_pause_open_nothing() {
    let (v, gate) = open();
    let old = granted(&gate, 0);
    let accepted_before = gate.heartbeat_receiver(None).unwrap();
    v.freeze(5_000);
    let accepted_after = gate.heartbeat_receiver(None).unwrap();
    for receiver in [&old, &accepted_before, &accepted_after] {
        assert_eq!(status(receiver.receive(ME, 0, TTL)), Status::Denied);
        assert!(gate.enter().is_err());
    }
    // A controller that has not failed over sends another heartbeat after the reply.
    old.receive(ME, 0, TTL).unwrap();
    assert!(gate.enter().is_ok());
}

#[test]
fn lease_ends_a_ttl_after_the_previous_heartbeat() {
    let (v, gate) = open();
    let receiver = granted(&gate, 0);
    v.advance(600);
    receiver.receive(ME, 0, TTL).unwrap();
    assert!(gate.enter().is_ok());
    v.advance(400);
    assert!(gate.enter().is_err());
}

#[test]
fn another_name_closes_the_gate_and_never_grants() {
    let (_v, gate) = open();
    let receiver = granted(&gate, 1);
    assert_eq!(status(receiver.receive("b", 0, TTL)), Status::Fenced);
    assert!(gate.enter().is_ok(), "old news changes nothing");
    for _ in 0..3 {
        assert_eq!(status(receiver.receive("b", 2, TTL)), Status::Denied);
        assert!(gate.enter().unwrap_err().message().ends_with("superseded"));
    }
    assert_eq!(status(receiver.receive(ME, 1, TTL)), Status::Fenced);
    assert_eq!(status(receiver.receive(ME, 2, TTL)), Status::Fenced);
    assert_eq!(status(receiver.receive_unnamed(2, TTL)), Status::Fenced);
    receiver.receive(ME, 3, TTL).unwrap();
    assert_eq!(gate.check().unwrap(), 4);
}

/// Follows "Switchover" in docs/reference/heartbeats.md, and then abandons the switchover.
#[test]
fn another_name_in_the_current_version_ends_the_lease() {
    let (_v, gate) = open();
    let (timed_out, receiver) = (granted(&gate, 1), granted(&gate, 1));
    let permit = gate.enter().unwrap();
    assert_eq!(status(receiver.receive("b", 1, TTL)), Status::Denied);
    assert!(gate.enter().is_err());
    assert_eq!(permit.finish(), Verdict::Uncertain);

    // This heartbeat has waited in a connection that the controller has given up.
    assert_eq!(status(timed_out.receive(ME, 1, TTL)), Status::Denied);
    assert!(gate.enter().is_err());

    receiver.receive(ME, 1, TTL).unwrap();
    assert_eq!(gate.check().unwrap(), 2);
}

#[test]
fn another_name_lets_a_drain_retire_the_version() {
    let (_v, gate) = open();
    let receiver = granted(&gate, 1);
    let permit = gate.enter().unwrap();
    assert_eq!(status(gate.drain(Duration::ZERO)), Status::Timeout);
    assert_eq!(status(receiver.receive("b", 1, TTL)), Status::Denied);
    assert_eq!(permit.finish(), Verdict::Uncertain);
    gate.drain(Duration::ZERO).unwrap();
    assert_eq!(status(receiver.receive(ME, 1, TTL)), Status::Denied);
    receiver.receive(ME, 2, TTL).unwrap();
}

#[test]
fn given_name_replaces_the_node_id() {
    let (_v, gate) = open();
    let receiver = gate.heartbeat_receiver(Some("kv")).unwrap();
    assert_eq!(status(receiver.receive("kv", 0, TTL)), Status::Denied);
    receiver.receive("kv", 0, TTL).unwrap();
    assert_eq!(status(receiver.receive(ME, 1, TTL)), Status::Denied);
    assert!(gate.enter().is_err());
}

#[test]
fn first_heartbeat_after_a_reset_is_rejected() {
    let (_v, gate) = open();
    let receiver = granted(&gate, 0);
    gate.reset().unwrap();
    assert!(gate.enter().unwrap_err().message().ends_with("reset"));
    assert_eq!(status(receiver.receive(ME, 0, TTL)), Status::Denied);
    assert!(gate.enter().is_err());
    receiver.receive(ME, 0, TTL).unwrap();
}

#[test]
fn a_thousand_other_connections_do_not_cost_the_lease() {
    let (v, gate) = open();
    let receiver = granted(&gate, 0);
    for _ in 0..10 {
        for _ in 0..1_000 {
            let probe = gate.heartbeat_receiver(None).unwrap();
            assert_eq!(status(probe.receive(ME, 0, TTL)), Status::Denied);
        }
        v.advance(200);
        receiver.receive(ME, 0, TTL).unwrap();
        assert!(gate.enter().is_ok());
    }
}

/// The TTL and the timeout are those of "Rules of progress" in docs/reference/heartbeats.md.
#[test]
fn one_lost_heartbeat_or_reply_is_harmless() {
    for is_reply_lost in [false, true] {
        let (v, gate) = open();
        let mut receiver = granted(&gate, 0);
        for beat in 0..12 {
            if beat != 5 || is_reply_lost {
                assert_eq!(receiver.receive(ME, 0, TTL).is_ok(), beat != 6);
            }
            if beat == 5 {
                // After its timeout, the controller opens a new connection.
                receiver = gate.heartbeat_receiver(None).unwrap();
            }
            for _ in 0..20 {
                v.advance(10);
                assert!(gate.enter().is_ok(), "after heartbeat {beat}");
            }
        }
    }
}
