//! Releasing a gate's lease through the lock API.

use std::time::Duration;

use tenure::base::{Config, Status, Token};
use tenure::node::LockOptions;

use crate::virtual_node::VirtualNode;

// A handler for `RevokeRequested` may release whichever lock the event names.
#[test]
fn releasing_the_lease_closes_the_gate_and_waits_for_writes_in_flight() {
    let v = VirtualNode::new();
    let (session, gate) = (v.node.session(), v.node.gate("g", &Config::new()).unwrap());
    gate.hold(b"primary", Duration::from_secs(9)).unwrap();
    v.advance(20);
    let token = Token(gate.check().unwrap());
    let rival = v.node.open_session("rival", Duration::from_secs(9)).unwrap();
    rival.submit_acquire(b"primary", &LockOptions::default(), None, Box::new(drop)).unwrap();
    let holder = || session.holder(b"primary").unwrap().unwrap().node;

    assert_eq!(session.hand_over(b"primary", token, "rival").unwrap_err().status(), Status::Misuse);
    let permit = gate.enter().unwrap();
    session.release(b"primary", token).unwrap();
    v.advance(20);
    assert!(gate.check().is_err());
    assert_eq!(holder(), "n1");

    drop(permit);
    v.advance(20);
    assert_eq!(holder(), "rival");
}
