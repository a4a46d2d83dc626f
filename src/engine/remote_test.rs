//! Tests of races between responses, events and client reconnection.
#![allow(clippy::unwrap_used)]

use super::super::client_test::{TestClient, acquire, connect, key};
use super::super::client_watches::PATTERNS_MAX;
use super::super::raft_test::RaftTestCluster;
use super::*;
use crate::waiting::{LIMIT, wait_until};

#[test]
fn wait_completes_after_its_event_is_lost_in_a_reconnect() {
    let cluster = RaftTestCluster::new(1);
    let member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    let other = TestClient::new(connect(&cluster, "c2", &[0]), 2);
    let token = other.try_acquire("k", 1).unwrap();
    let session = client.session;
    let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
    let (sender, receiver) = mpsc::channel();
    let queued = Box::new(move |request, result| drop(sender.send((request, result))));
    client.engine.link.submit(request, queued);
    let (request, result) = receiver.recv_timeout(*LIMIT).unwrap();
    assert!(matches!(result, Ok(Outcome::Queued { .. })), "{result:?}");
    other.run(Op::Release { key: key("k"), token }).unwrap();
    // No completion callback is registered for the request yet, so the `Granted` event completes
    // nothing. This simulates an event that was lost in a reconnect.
    let is_grant = |event: &Event| matches!(event, Event::Granted { req: 2, .. });
    wait_until("the Granted event", || client.events.0.lock().unwrap().iter().any(is_grant));
    let (core, op) = (&client.engine.core, SessionRequestId { session, req: 2 });
    let (sender, receiver) = mpsc::channel();
    core.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
    let previous_count = core.state().connection_count;
    core.reconnected();
    core.on_acquire_response(op, request, result, previous_count);
    let granted = receiver.recv_timeout(*LIMIT).unwrap();
    assert!(matches!(granted, Ok(Outcome::Granted { .. })), "{granted:?}");
    // A wait also completes if the cluster has discarded its result.
    let (sender, receiver) = mpsc::channel();
    core.delivery.park(op, Box::new(move |result| drop(sender.send(result))));
    let request = Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) };
    core.on_acquire_response(
        op,
        request,
        Ok(Outcome::Rejected(Rejection::OutcomeEvicted)),
        previous_count,
    );
    let forgotten = receiver.recv_timeout(*LIMIT).unwrap();
    assert_eq!(forgotten.unwrap_err().status(), Status::Unavailable);
    drop(member);
}

#[test]
fn closing_a_client_closes_its_watches() {
    let cluster = RaftTestCluster::new(1);
    let (engine, _) = connect(&cluster, "c1", &[0]);
    let watch = engine.watch_async(KeyPattern::Key(key("k"))).unwrap().unwrap();
    engine.close();
    assert_eq!(watch.try_next().unwrap_err().status(), Status::Closed);
}

#[test]
fn watch_above_the_pattern_limit_receives_no_initial_state() {
    let cluster = RaftTestCluster::new(1);
    let _member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    client.try_acquire("k", 1).unwrap();
    let pattern = |n: usize| KeyPattern::Key(key(&n.to_string()));
    let _watches: Vec<_> =
        (0..PATTERNS_MAX).map(|n| client.engine.watch(pattern(n)).unwrap()).collect();
    let rejected = client.engine.watch_async(KeyPattern::Key(key("k"))).unwrap().unwrap();
    assert_eq!(rejected.next(Some(*LIMIT)).unwrap_err().status(), Status::Limit);
    // A second watch of the same pattern does not count against the limit.
    client.engine.watch(pattern(0)).unwrap();
}

#[test]
fn grant_that_overtakes_its_response_is_recorded() {
    let cluster = RaftTestCluster::new(1);
    let (engine, _) = connect(&cluster, "c1", &[0]);
    let session = SessionId(7);
    engine.core.state().sessions.insert(session, OwnedSession::default());
    // Run on the link's thread, so that the request cannot time out in between.
    let (sender, receiver) = mpsc::channel();
    let engine = Arc::new(engine);
    let shared = engine.clone();
    engine.link.after(Duration::ZERO, move || {
        shared.submit(
            &Request { session, seq: 0, op: acquire("k", Some(u64::MAX), 2) },
            Box::new(drop),
        );
        shared.core.events(vec![SessionEvent::Granted(session, 2, Token(9), 1_000)]);
        drop(shared);
        sender.send(()).unwrap();
    });
    receiver.recv_timeout(*LIMIT).unwrap();
    assert_eq!(engine.local_counts().unwrap().last_token, 9);
}

#[test]
fn grant_is_not_verified_once_the_host_gives_it_up() {
    let (session, token) = (SessionId(7), Token(9));
    for (op, remaining) in [
        (Op::Release { key: key("k"), token }, 0),
        (Op::Release { key: key("other"), token }, 1),
        (Op::Cancel { keys: vec![key("k")], req: 2 }, 0),
        (Op::Cancel { keys: vec![key("k")], req: 3 }, 1),
    ] {
        let mut state = ClientEngineState::default();
        state.sessions.insert(session, OwnedSession::default());
        state.record_grant(&Request { session, seq: 0, op: acquire("k", None, 2) }, token);
        state.record_request(&Request { session, seq: 0, op });
        assert_eq!(state.sessions[&session].held.len(), remaining);
    }
}
