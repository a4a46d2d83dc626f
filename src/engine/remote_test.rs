//! Tests of races between responses, events and client reconnection.
#![allow(clippy::unwrap_used)]

use super::super::client_test::{TestClient, acquire, connect, key};
use super::super::client_watches::PATTERNS_MAX;
use super::super::raft_test::RaftTestCluster;
use super::*;
use crate::waiting::{LIMIT, wait_until};

#[test]
fn a_wait_whose_end_was_told_over_the_former_connection_ends() {
    let place = RaftTestCluster::new(1);
    let member = place.open(0).unwrap();
    let client = TestClient::new(connect(&place, "c1", &[0]), 1);
    let other = TestClient::new(connect(&place, "c2", &[0]), 2);
    let token = other.try_acquire("k", 1).unwrap();
    let session = client.session;
    let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
    let (tell, told) = mpsc::channel();
    let queued = Box::new(move |request, answer| drop(tell.send((request, answer))));
    client.engine.link.submit(request, queued);
    let (request, answer) = told.recv_timeout(*LIMIT).unwrap();
    assert!(matches!(answer, Ok(Outcome::Queued { .. })), "{answer:?}");
    other.run(Op::Release { key: key("k"), token }).unwrap();
    // No completion is parked yet, so the event is effectively dropped.
    let is_grant = |event: &Event| matches!(event, Event::Granted { req: 2, .. });
    wait_until("the Granted event", || client.seen.0.lock().unwrap().iter().any(is_grant));
    let (front, op) = (&client.engine.front, SessionRequestId { session, req: 2 });
    let (tell, told) = mpsc::channel();
    front.delivery.park(op, Box::new(move |answer| drop(tell.send(answer))));
    let former = front.kept().connections;
    front.reconnected();
    front.asked(op, request, answer, former);
    let granted = told.recv_timeout(*LIMIT).unwrap();
    assert!(matches!(granted, Ok(Outcome::Granted { .. })), "{granted:?}");
    // A wait also completes if the cluster has discarded its result.
    let (tell, told) = mpsc::channel();
    front.delivery.park(op, Box::new(move |answer| drop(tell.send(answer))));
    let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
    front.asked(op, request, Ok(Outcome::Refused(Refusal::Forgotten)), former);
    let ended = told.recv_timeout(*LIMIT).unwrap();
    assert_eq!(ended.unwrap_err().status(), Status::Unavailable);
    drop(member);
}

#[test]
fn closing_a_client_closes_its_watches() {
    let place = RaftTestCluster::new(1);
    let (engine, _) = connect(&place, "c1", &[0]);
    let watch = engine.watch_later(KeyPattern::Key(key("k"))).unwrap().unwrap();
    engine.close();
    assert_eq!(watch.try_next().unwrap_err().status(), Status::Closed);
}

#[test]
fn watch_above_the_pattern_limit_receives_no_initial_state() {
    let place = RaftTestCluster::new(1);
    let _member = place.open(0).unwrap();
    let client = TestClient::new(connect(&place, "c1", &[0]), 1);
    client.try_acquire("k", 1).unwrap();
    let pattern = |n: usize| KeyPattern::Key(key(&n.to_string()));
    let _watches: Vec<_> =
        (0..PATTERNS_MAX).map(|n| client.engine.watch(pattern(n)).unwrap()).collect();
    let rejected = client.engine.watch_later(KeyPattern::Key(key("k"))).unwrap().unwrap();
    assert_eq!(rejected.next(Some(*LIMIT)).unwrap_err().status(), Status::Limit);
    // A pattern that is already watched does not count again.
    client.engine.watch(pattern(0)).unwrap();
}
