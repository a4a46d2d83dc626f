//! Tests of the circuit breaker, and of the pings that close it.

use super::super::simulated_network::SimulatedNetwork;
use super::fabric::on;
use super::*;

const HALF: Duration = Duration::from_millis(500);
const HOUR: Duration = Duration::from_secs(3_600);

/// Issues 100 concurrent calls that must all fail, and returns the duration of each.
async fn crowd(peer: &Peer) -> Vec<Duration> {
    let calls = (0..100).map(|_| {
        let peer = peer.clone();
        tokio::spawn(async move {
            let start = now();
            let failed =
                peer.call(ConnectionClass::Client, CallOptions::new(ECHO, HALF), b"").await;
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
fn a_process_that_is_silent_gets_one_call_after_each_pause() {
    simulate(async {
        let fabric = SimulatedNetwork::new(Box::new(SeededRng::new(5)));
        let (mut a, mut b) = (on(&fabric, "a"), on(&fabric, "b"));
        // Keep the connections open throughout the partition.
        (a.settings.limits.dead_after, b.settings.limits.dead_after) = (HOUR, HOUR);
        let (a, b) = (a.done(), b.done());
        b.net.listen("b:1", AllowedParties::Everybody).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
        let echo = CallOptions::new(ECHO, HALF);
        for class in [ConnectionClass::Client, ConnectionClass::Control] {
            peer.call(class, echo, b"").await.unwrap();
        }
        fabric.cut("a", "b");
        assert!(peer.call(ConnectionClass::Client, echo, b"").await.is_err());
        assert!(a.net.status().silent.is_empty(), "one failure is not enough");
        crowd(&peer).await;
        assert_eq!(a.net.status().silent, ["b"]);
        for pause in 0..3 {
            assert_eq!(crowd(&peer).await, [Duration::ZERO; 100], "nothing is sent");
            sleep((SECOND + SECOND / 4) * (1 << pause)).await;
            let tried = crowd(&peer).await.into_iter().filter(|time| *time >= HALF).count();
            assert_eq!(tried, 1, "after cooldown {pause}");
        }
        // Raft traffic bypasses the breaker.
        let start = now();
        assert!(peer.call(ConnectionClass::Control, echo, b"").await.is_err());
        assert_eq!(start.elapsed(), HALF);
        // The background ping detects recovery without any call.
        fabric.heal("a", "b");
        let start = now();
        wait_until_virtual("the breaker closes", || a.net.status().silent.is_empty()).await;
        assert!(start.elapsed() <= SECOND + SECOND / 10, "{:?}", start.elapsed());
        peer.call(ConnectionClass::Client, echo, b"").await.unwrap();
    });
}

#[test]
fn a_process_that_is_slow_gets_every_call() {
    simulate(async {
        let fabric = SimulatedNetwork::new(Box::new(SeededRng::new(6)));
        let (a, b) = (on(&fabric, "a").done(), on(&fabric, "b").done());
        b.net.listen("b:1", AllowedParties::Everybody).await.unwrap();
        let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
        let impatient = CallOptions::new(LATE, Duration::from_millis(10));
        for _ in 0..10 {
            let calls: Vec<_> = (0..20)
                .map(|_| {
                    let peer = peer.clone();
                    tokio::spawn(
                        async move { peer.call(ConnectionClass::Client, impatient, b"").await },
                    )
                })
                .collect();
            for call in calls {
                assert!(call.await.unwrap().is_err());
            }
            assert!(a.net.status().silent.is_empty());
        }
        peer.call(ConnectionClass::Client, ask(LATE), b"").await.unwrap();
    });
}

#[test]
fn processes_that_answer_again_are_found_in_turn() {
    simulate(async {
        let fabric = SimulatedNetwork::new(Box::new(SeededRng::new(7)));
        let mut a = on(&fabric, "a");
        a.settings.breaker.reach_interval = 10 * SECOND;
        // Disable keepalive pings.
        (a.settings.limits.ping_after, a.settings.limits.dead_after) = (HOUR, HOUR);
        let a = a.done();
        let (mut others, mut peers) = (Vec::new(), Vec::new());
        for i in 0..100 {
            let (name, address) = (format!("p{i}"), format!("p{i}:1"));
            let mut other = on(&fabric, &name);
            other.settings.limits.dead_after = HOUR;
            let other = other.done();
            other.net.listen(&address, AllowedParties::Everybody).await.unwrap();
            peers.push(a.net.peer(Some(id(&name)), vec![address]));
            others.push((name, other));
        }
        // Reset five consecutive connections, each with a call outstanding.
        for _ in 0..5 {
            let calls: Vec<_> = peers
                .iter()
                .cloned()
                .map(|peer| {
                    tokio::spawn(async move {
                        peer.call(ConnectionClass::Client, ask(NEVER), b"").await
                    })
                })
                .collect();
            wait_until_virtual("all handlers start", || {
                others.iter().all(|(_, other)| other.probe.running.load(SeqCst) == 1)
            })
            .await;
            others.iter().for_each(|(name, _)| fabric.reset("a", name));
            for call in calls {
                assert!(call.await.unwrap().is_err());
            }
            wait_until_virtual("all handlers stop", || {
                others.iter().all(|(_, other)| other.probe.running.load(SeqCst) == 0)
            })
            .await;
        }
        assert_eq!(a.net.status().silent.len(), 100);
        let start = now();
        let mut left = Vec::new();
        while left.last() != Some(&0) {
            assert!(start.elapsed() < 100 * SECOND, "{left:?}");
            sleep(10 * SECOND).await;
            left.push(a.net.status().silent.len());
        }
        assert_eq!(left, [84, 68, 52, 36, 20, 4, 0], "sixteen in each interval");
    });
}
