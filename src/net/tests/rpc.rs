//! Tests of requests, events and limits.

use super::fabric::{ConnectedPair, two_hosts};
use super::*;

async fn pair() -> (NetProcess, NetProcess, Peer) {
    let (a, b) = (NetProcessBuilder::tcp("a").done(), NetProcessBuilder::tcp("b").done());
    let at = b.net.listen("127.0.0.1:0", AllowedParties::Everybody).await.unwrap();
    let peer = a.net.peer(Some(id("b")), vec![at]);
    (a, b, peer)
}

#[test]
fn answers_come_back_under_their_own_id() {
    run(async {
        let (_a, b, peer) = pair().await;
        let calls: Vec<_> = (0..200u32)
            .map(|i| {
                let peer = peer.clone();
                tokio::spawn(async move {
                    peer.call(ConnectionClass::Client, ask(ECHO), &i.to_le_bytes())
                        .await
                        .map(|body| (i, body))
                })
            })
            .collect();
        for call in calls {
            let (i, body) = call.await.unwrap().unwrap();
            assert_eq!(body, i.to_le_bytes()[..]);
        }
        assert_eq!(b.net.status().established, 1, "all calls share one connection");
        let error = peer.call(ConnectionClass::Client, ask(FAIL), b"").await.unwrap_err();
        assert_eq!((error.status(), error.token(), error.message()), (Status::Busy, 9, "taken"));
        let error = peer.call(ConnectionClass::Client, ask(PANIC), b"").await.unwrap_err();
        assert_eq!(error.status(), Status::Internal);
        assert_eq!(
            peer.call(ConnectionClass::Client, ask(ECHO), b"still").await.unwrap(),
            b"still"[..]
        );
    });
}

#[test]
fn large_bodies_pass_and_larger_ones_do_not() {
    run(async {
        let (_a, _b, peer) = pair().await;
        let body: Vec<u8> = (0..5 << 20).map(|i: u32| i as u8).collect();
        assert_eq!(peer.call(ConnectionClass::Bulk, ask(ECHO), &body).await.unwrap(), body);
        let over = vec![0; frame::PAYLOAD_MAX + 1];
        assert_eq!(
            peer.call(ConnectionClass::Bulk, ask(ECHO), &over).await.unwrap_err().status(),
            Status::Limit
        );
        // A request that exceeds the peer's cap for the method closes the connection. The next call
        // reconnects.
        let connection = peer.connection(ConnectionClass::Bulk, SECOND).await.unwrap();
        assert!(connection.call(ask(SMALL), &[0; 17]).await.is_err());
        connection.closed().await;
        assert_eq!(peer.call(ConnectionClass::Bulk, ask(SMALL), &[0; 16]).await.unwrap().len(), 16);
        // A response that exceeds the caller's cap also closes the connection.
        let capped = CallOptions { answer_cap: Some(10), ..ask(ECHO) };
        let error = peer.call(ConnectionClass::Bulk, capped, &[0; 11]).await.unwrap_err();
        assert!(error.message().contains("at most 10"), "{error}");
    });
}

// I-32.
#[test]
fn a_long_answer_comes_in_parts_and_short_ones_pass_it() {
    run(async {
        let (_a, _b, peer) = pair().await;
        let client = peer.connection(ConnectionClass::Client, 10 * SECOND).await.unwrap();
        let line: Vec<u8> = (0..=250).collect();
        let whole = line.repeat(20_000);
        let order = Mutex::new(Vec::new());
        let call = async |options, body: &[u8], expected: &[u8]| {
            assert!(client.call(options, body).await.unwrap() == expected);
            order.lock().unwrap().push(expected.len());
        };
        let long = CallOptions { answer_cap: Some(whole.len()), ..ask(LONG) };
        tokio::join!(call(long, &line, &whole), call(ask(ECHO), b"short", b"short"));
        assert_eq!(*order.lock().unwrap(), [5, whole.len()]);
        // A caller that has not raised `answer_cap` rejects the large response.
        assert_eq!(client.call(ask(LONG), &line).await.unwrap_err().status(), Status::Limit);
        client.closed().await;
    });
}

#[test]
fn a_dropped_call_ends_its_handler_and_so_does_a_deadline() {
    simulate(async {
        let ConnectedPair { fabric: _fabric, a: _a, b, peer } = two_hosts();
        let call = tokio::spawn({
            let peer = peer.clone();
            async move { peer.call(ConnectionClass::Client, ask(NEVER), b"").await }
        });
        wait_until_virtual("the handler starts", || b.probe.running.load(SeqCst) == 1).await;
        call.abort();
        wait_until_virtual("the handler is dropped", || b.probe.dropped.load(SeqCst) == 1).await;
        let error = peer
            .call(ConnectionClass::Client, CallOptions::new(NEVER, SECOND), b"")
            .await
            .unwrap_err();
        assert_eq!(error.status(), Status::Unavailable);
        assert!(error.message().contains("node b"), "{error}");
        wait_until_virtual("the deadline drops the handler", || b.probe.dropped.load(SeqCst) == 2)
            .await;
        let connection = peer.connection(ConnectionClass::Client, SECOND).await.unwrap();
        assert_eq!(connection.in_flight(), 0);
    });
}

#[test]
fn events_reach_the_other_side_in_order() {
    run(async {
        let (a, b, peer) = pair().await;
        for i in 0..50u8 {
            peer.call(ConnectionClass::Client, ask(TICK), &[i]).await.unwrap();
        }
        wait_within(*LIMIT, "all events", || a.probe.events.lock().unwrap().len() == 50).await;
        assert!(a.probe.events.lock().unwrap().iter().map(|e| e[0]).eq(0..50));
        peer.connection(ConnectionClass::Client, SECOND)
            .await
            .unwrap()
            .send_event(TICK, b"up")
            .unwrap();
        wait_within(*LIMIT, "the client's event", || !b.probe.events.lock().unwrap().is_empty())
            .await;
        let accepted = b.net.connections().remove(0);
        assert_eq!(accepted.call(ask(ECHO), b"").await.unwrap_err().status(), Status::Misuse);
    });
}

// I-32.
#[test]
fn bounds_are_typed() {
    run(async {
        let mut build = NetProcessBuilder::tcp("b");
        build.settings.limits.in_flight = 4;
        let b = build.done();
        let a = NetProcessBuilder::tcp("a").done();
        let at = b.net.listen("127.0.0.1:0", AllowedParties::Everybody).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec![at]);
        let waiting: Vec<_> = (0..4)
            .map(|_| {
                let peer = peer.clone();
                tokio::spawn(
                    async move { peer.call(ConnectionClass::Client, ask(NEVER), b"").await },
                )
            })
            .collect();
        wait_within(*LIMIT, "four handlers start", || b.probe.running.load(SeqCst) == 4).await;
        let error = peer.call(ConnectionClass::Client, ask(ECHO), b"").await.unwrap_err();
        assert_eq!(error.status(), Status::Unavailable);
        assert!(error.message().contains("4 requests"), "{error}");
        waiting.iter().for_each(|call| call.abort());
        wait_within(*LIMIT, "all handlers stop", || b.probe.running.load(SeqCst) == 0).await;
        peer.call(ConnectionClass::Client, ask(ECHO), b"").await.unwrap();
    });
}

#[test]
fn closing_ends_what_waits() {
    run(async {
        let (a, b, peer) = pair().await;
        let call = tokio::spawn({
            let peer = peer.clone();
            async move { peer.call(ConnectionClass::Client, ask(NEVER), b"").await }
        });
        wait_within(*LIMIT, "the handler starts", || b.probe.running.load(SeqCst) == 1).await;
        a.net.close().await;
        assert_eq!(call.await.unwrap().unwrap_err().status(), Status::Closed);
        assert_eq!(a.net.status().connections, 0);
        wait_within(*LIMIT, "the handler stops", || b.probe.running.load(SeqCst) == 0).await;
        wait_within(*LIMIT, "the link is down", || {
            matches!(peer.state(ConnectionClass::Client), LinkState::Down { .. })
        })
        .await;
        assert_eq!(
            peer.call(ConnectionClass::Client, ask(ECHO), b"").await.unwrap_err().status(),
            Status::Closed
        );
        b.net.close().await;
        assert_eq!(b.probe.closed.lock().unwrap().len(), 1);
    });
}

#[test]
fn silent_connections_at_one_address_cost_nobody_a_place_at_another() {
    run(async {
        let (a, mut b) = (NetProcessBuilder::tcp("a").done(), NetProcessBuilder::tcp("b"));
        (b.settings.max_handshakes, b.settings.accept_timeout) = (1, 100 * SECOND);
        let b = b.done();
        let clients = b.net.listen("127.0.0.1:0", AllowedParties::Clients).await.unwrap();
        let nodes = b.net.listen("127.0.0.1:0", AllowedParties::Nodes).await.unwrap();
        let silent = tokio::net::TcpStream::connect(clients).await.unwrap();
        wait_within(*LIMIT, "the connection is accepted", || b.net.0.accepted.load(Relaxed) == 1)
            .await;
        let peer = a.net.peer(Some(id("b")), vec![nodes]);
        assert_eq!(peer.call(ConnectionClass::Control, ask(ECHO), b"x").await.unwrap(), b"x"[..]);
        let ended = tokio::time::timeout(SECOND / 10, silent.readable()).await;
        assert!(ended.is_err(), "the node's handshake evicted the client's");
    });
}
