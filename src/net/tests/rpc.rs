//! Tests of requests, events and limits.

use super::simulation::{ConnectedPair, two_hosts};
use super::*;

async fn pair() -> (NetProcess, NetProcess, Peer) {
    let (a, b) = (NetProcessBuilder::tcp("a").build(), NetProcessBuilder::tcp("b").build());
    let at = b.net.listen("127.0.0.1:0", AllowedParties::All).await.unwrap();
    let peer = a.net.peer(Some(id("b")), vec![at]);
    (a, b, peer)
}

#[test]
fn responses_are_matched_by_request_id() {
    run(async {
        let (_a, b, peer) = pair().await;
        let calls: Vec<_> = (0..200u32)
            .map(|i| {
                let peer = peer.clone();
                tokio::spawn(async move {
                    peer.call(ConnectionClass::Client, call_options(ECHO), &i.to_le_bytes())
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
        let error = peer.call(ConnectionClass::Client, call_options(FAIL), b"").await.unwrap_err();
        assert_eq!((error.status(), error.token(), error.message()), (Status::Busy, 9, "taken"));
        let error = peer.call(ConnectionClass::Client, call_options(PANIC), b"").await.unwrap_err();
        assert_eq!(error.status(), Status::Internal);
        assert_eq!(
            peer.call(ConnectionClass::Client, call_options(ECHO), b"still").await.unwrap(),
            b"still"[..]
        );
    });
}

#[test]
fn payload_limits_are_enforced() {
    run(async {
        let (_a, _b, peer) = pair().await;
        let body: Vec<u8> = (0..5 << 20).map(|i: u32| i as u8).collect();
        assert_eq!(
            peer.call(ConnectionClass::Bulk, call_options(ECHO), &body).await.unwrap(),
            body
        );
        let oversized = vec![0; frame::PAYLOAD_MAX + 1];
        assert_eq!(
            peer.call(ConnectionClass::Bulk, call_options(ECHO), &oversized)
                .await
                .unwrap_err()
                .status(),
            Status::Limit
        );
        // A request that exceeds the peer's size limit for the method closes the connection. The
        // next call reconnects.
        let connection = peer.connection(ConnectionClass::Bulk, SECOND).await.unwrap();
        assert!(connection.call(call_options(SMALL), &[0; 17]).await.is_err());
        connection.closed().await;
        assert_eq!(
            peer.call(ConnectionClass::Bulk, call_options(SMALL), &[0; 16]).await.unwrap().len(),
            16
        );
        // A response that exceeds the caller's size limit also closes the connection.
        let capped = CallOptions { response_cap: Some(10), ..call_options(ECHO) };
        let error = peer.call(ConnectionClass::Bulk, capped, &[0; 11]).await.unwrap_err();
        assert!(error.message().contains("at most 10"), "{error}");
    });
}

#[test]
fn chunked_response_does_not_block_small_ones() {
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
        let long = CallOptions { response_cap: Some(whole.len()), ..call_options(LONG) };
        tokio::join!(call(long, &line, &whole), call(call_options(ECHO), b"short", b"short"));
        assert_eq!(*order.lock().unwrap(), [5, whole.len()]);
        // A caller that has not raised `response_cap` rejects the large response.
        assert_eq!(
            client.call(call_options(LONG), &line).await.unwrap_err().status(),
            Status::Limit
        );
        client.closed().await;
    });
}

#[test]
fn cancellation_and_timeout_abort_the_handler() {
    simulate(async {
        let ConnectedPair { network: _network, a: _a, b, peer } = two_hosts();
        let call = tokio::spawn({
            let peer = peer.clone();
            async move { peer.call(ConnectionClass::Client, call_options(NEVER), b"").await }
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
fn buffered_requests_are_served_after_a_pause_of_the_input() {
    simulate(async {
        let ConnectedPair { network: _network, a: _a, b, peer } = two_hosts();
        let connection = peer.connection(ConnectionClass::Client, SECOND).await.unwrap();
        *b.probe.input_pause.lock().unwrap() = Some(SECOND);
        let start = tokio::time::Instant::now();
        let call = async || {
            connection.call(CallOptions::new(ECHO, 5 * SECOND), b"x").await.unwrap();
            start.elapsed()
        };
        let (first, second) = tokio::join!(call(), call());
        assert!(first < SECOND, "responses are sent during the pause");
        assert!((SECOND..SECOND * 3 / 2).contains(&second), "{second:?}");
    });
}

#[test]
fn events_reach_the_other_side_in_order() {
    run(async {
        let (a, b, peer) = pair().await;
        for i in 0..50u8 {
            peer.call(ConnectionClass::Client, call_options(TICK), &[i]).await.unwrap();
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
        assert_eq!(
            accepted.call(call_options(ECHO), b"").await.unwrap_err().status(),
            Status::Misuse
        );
    });
}

#[test]
fn in_flight_limit_returns_unavailable() {
    run(async {
        let mut builder = NetProcessBuilder::tcp("b");
        builder.settings.limits.in_flight = 4;
        let b = builder.build();
        let a = NetProcessBuilder::tcp("a").build();
        let at = b.net.listen("127.0.0.1:0", AllowedParties::All).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec![at]);
        let waiting: Vec<_> = (0..4)
            .map(|_| {
                let peer = peer.clone();
                tokio::spawn(async move {
                    peer.call(ConnectionClass::Client, call_options(NEVER), b"").await
                })
            })
            .collect();
        wait_within(*LIMIT, "four handlers start", || b.probe.running.load(SeqCst) == 4).await;
        let error = peer.call(ConnectionClass::Client, call_options(ECHO), b"").await.unwrap_err();
        assert_eq!(error.status(), Status::Unavailable);
        assert!(error.message().contains("4 requests"), "{error}");
        waiting.iter().for_each(|call| call.abort());
        wait_within(*LIMIT, "all handlers stop", || b.probe.running.load(SeqCst) == 0).await;
        peer.call(ConnectionClass::Client, call_options(ECHO), b"").await.unwrap();
    });
}

#[test]
fn close_fails_outstanding_calls() {
    run(async {
        let (a, b, peer) = pair().await;
        let call = tokio::spawn({
            let peer = peer.clone();
            async move { peer.call(ConnectionClass::Client, call_options(NEVER), b"").await }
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
            peer.call(ConnectionClass::Client, call_options(ECHO), b"").await.unwrap_err().status(),
            Status::Closed
        );
        b.net.close().await;
        assert_eq!(b.probe.closed.lock().unwrap().len(), 1);
    });
}

#[test]
fn handshake_limit_is_per_listen_address() {
    run(async {
        let (a, mut b) = (NetProcessBuilder::tcp("a").build(), NetProcessBuilder::tcp("b"));
        (b.settings.max_handshakes, b.settings.handshake_timeout) = (1, 100 * SECOND);
        let b = b.build();
        let clients = b.net.listen("127.0.0.1:0", AllowedParties::Clients).await.unwrap();
        let nodes = b.net.listen("127.0.0.1:0", AllowedParties::Nodes).await.unwrap();
        let idle = tokio::net::TcpStream::connect(clients).await.unwrap();
        wait_within(*LIMIT, "the connection is accepted", || b.net.0.accepted.load(Relaxed) == 1)
            .await;
        let peer = a.net.peer(Some(id("b")), vec![nodes]);
        assert_eq!(
            peer.call(ConnectionClass::Control, call_options(ECHO), b"x").await.unwrap(),
            b"x"[..]
        );
        let closed = tokio::time::timeout(SECOND / 10, idle.readable()).await;
        assert!(closed.is_err(), "the node's handshake must not evict the client's handshake");
    });
}
