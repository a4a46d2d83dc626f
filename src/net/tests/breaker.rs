//! Tests of the circuit breaker, and of the pings that close it.

use super::super::simulated_network::SimulatedNetwork;
use super::simulation::process_on;
use super::*;

const HALF_SECOND: Duration = Duration::from_millis(500);
const HOUR: Duration = Duration::from_secs(3_600);

/// Issues 100 concurrent calls that must all fail, and returns the duration of each.
async fn concurrent_failing_calls(peer: &Peer) -> Vec<Duration> {
    let calls = (0..100).map(|_| {
        let peer = peer.clone();
        tokio::spawn(async move {
            let start = now();
            let failed =
                peer.call(ConnectionClass::Client, CallOptions::new(ECHO, HALF_SECOND), b"").await;
            assert_eq!(failed.unwrap_err().status(), Status::Unavailable);
            start.elapsed()
        })
    });
    let mut times = Vec::new();
    for call in calls.collect::<Vec<_>>() {
        times.push(call.await.unwrap());
    }
    times
}

#[test]
fn open_breaker_admits_one_call_per_cooldown() {
    simulate(async {
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(5)));
        let (mut a, mut b) = (process_on(&network, "a"), process_on(&network, "b"));
        // Keep the connections open throughout the partition.
        (a.settings.limits.dead_after, b.settings.limits.dead_after) = (HOUR, HOUR);
        let (a, b) = (a.build(), b.build());
        b.net.listen("b:1", AllowedParties::All).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
        let echo = CallOptions::new(ECHO, HALF_SECOND);
        for class in [ConnectionClass::Client, ConnectionClass::Control] {
            peer.call(class, echo, b"").await.unwrap();
        }
        network.cut("a", "b");
        assert!(peer.call(ConnectionClass::Client, echo, b"").await.is_err());
        assert!(a.net.status().unreachable.is_empty(), "one failure is not enough");
        concurrent_failing_calls(&peer).await;
        assert_eq!(a.net.status().unreachable, ["b"]);
        for cooldown in 0..3 {
            assert_eq!(
                concurrent_failing_calls(&peer).await,
                [Duration::ZERO; 100],
                "nothing is sent"
            );
            sleep((SECOND + SECOND / 4) * (1 << cooldown)).await;
            let tried = concurrent_failing_calls(&peer)
                .await
                .into_iter()
                .filter(|time| *time >= HALF_SECOND)
                .count();
            assert_eq!(tried, 1, "after cooldown {cooldown}");
        }
        // Raft traffic bypasses the breaker.
        let start = now();
        assert!(peer.call(ConnectionClass::Control, echo, b"").await.is_err());
        assert_eq!(start.elapsed(), HALF_SECOND);
        // The background ping detects recovery without any call.
        network.heal("a", "b");
        let start = now();
        wait_until_virtual("the breaker closes", || a.net.status().unreachable.is_empty()).await;
        assert!(start.elapsed() <= SECOND + SECOND / 10, "{:?}", start.elapsed());
        peer.call(ConnectionClass::Client, echo, b"").await.unwrap();
    });
}

#[test]
fn slow_peer_does_not_open_the_breaker() {
    simulate(async {
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(6)));
        let (a, b) = (process_on(&network, "a").build(), process_on(&network, "b").build());
        b.net.listen("b:1", AllowedParties::All).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
        let short_timeout = CallOptions::new(LATE, Duration::from_millis(10));
        for _ in 0..10 {
            let calls: Vec<_> = (0..20)
                .map(|_| {
                    let peer = peer.clone();
                    tokio::spawn(async move {
                        peer.call(ConnectionClass::Client, short_timeout, b"").await
                    })
                })
                .collect();
            for call in calls {
                assert!(call.await.unwrap().is_err());
            }
            assert!(a.net.status().unreachable.is_empty());
        }
        peer.call(ConnectionClass::Client, call_options(LATE), b"").await.unwrap();
    });
}

#[test]
fn recovered_peers_are_pinged_round_robin() {
    simulate(async {
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(7)));
        let mut a = process_on(&network, "a");
        a.settings.breaker.probe_interval = 10 * SECOND;
        // Disable keepalive pings.
        (a.settings.limits.ping_after, a.settings.limits.dead_after) = (HOUR, HOUR);
        let a = a.build();
        let (mut others, mut peers) = (Vec::new(), Vec::new());
        for i in 0..100 {
            let (name, address) = (format!("p{i}"), format!("p{i}:1"));
            let mut other = process_on(&network, &name);
            other.settings.limits.dead_after = HOUR;
            let other = other.build();
            other.net.listen(&address, AllowedParties::All).await.unwrap();
            peers.push(a.net.peer(Some(id(&name)), vec![address]));
            others.push((name, other));
        }
        // Five consecutive failures open a breaker. Reset the connection to each peer five times,
        // each time with a call outstanding.
        for _ in 0..5 {
            let calls: Vec<_> = peers
                .iter()
                .cloned()
                .map(|peer| {
                    tokio::spawn(async move {
                        peer.call(ConnectionClass::Client, call_options(NEVER), b"").await
                    })
                })
                .collect();
            wait_until_virtual("all handlers start", || {
                others.iter().all(|(_, other)| other.probe.running.load(SeqCst) == 1)
            })
            .await;
            others.iter().for_each(|(name, _)| network.reset("a", name));
            for call in calls {
                assert!(call.await.unwrap().is_err());
            }
            wait_until_virtual("all handlers stop", || {
                others.iter().all(|(_, other)| other.probe.running.load(SeqCst) == 0)
            })
            .await;
        }
        assert_eq!(a.net.status().unreachable.len(), 100);
        let start = now();
        let mut remaining = Vec::new();
        while remaining.last() != Some(&0) {
            assert!(start.elapsed() < 100 * SECOND, "{remaining:?}");
            sleep(10 * SECOND).await;
            remaining.push(a.net.status().unreachable.len());
        }
        assert_eq!(remaining, [84, 68, 52, 36, 20, 4, 0], "16 peers are pinged per interval");
    });
}
