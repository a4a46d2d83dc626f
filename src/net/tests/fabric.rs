//! Tests on the simulated network: partitions, packet loss, restarts and determinism.

use super::super::simulated_network::{LinkConditions, SimulatedNetwork};
use super::super::transport::{Duplex, TransportFuture};
use super::*;

pub struct ConnectedPair {
    pub fabric: SimulatedNetwork,
    pub a: NetProcess,
    pub b: NetProcess,
    pub peer: Peer,
}

pub fn on(fabric: &SimulatedNetwork, name: &str) -> NetProcessBuilder {
    let (transport, settings) = (fabric.host(name), NetSettings::default());
    NetProcessBuilder { transport, settings, ..NetProcessBuilder::tcp(name) }
}

pub fn two_hosts() -> ConnectedPair {
    let fabric = SimulatedNetwork::new(Box::new(SeededRng::new(3)));
    let (a, b) = (on(&fabric, "a").done(), on(&fabric, "b").done());
    let listening = b.net.clone();
    tokio::spawn(async move { listening.listen("b:1", AllowedParties::Everybody).await });
    let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
    ConnectedPair { fabric, a, b, peer }
}

fn short(method: Method) -> CallOptions {
    CallOptions::new(method, SECOND)
}

#[test]
fn a_cut_link_costs_the_deadline_and_heals() {
    simulate(async {
        let two = two_hosts();
        two.peer.call(ConnectionClass::Control, short(ECHO), b"1").await.unwrap();
        for one_way in [None, Some(("a", "b")), Some(("b", "a"))] {
            match one_way {
                None => two.fabric.cut("a", "b"),
                Some((from, to)) => two.fabric.cut_one_way(from, to),
            }
            let start = now();
            let error =
                two.peer.call(ConnectionClass::Control, short(ECHO), b"2").await.unwrap_err();
            assert_eq!(error.status(), Status::Unavailable);
            assert!(start.elapsed() <= SECOND + Duration::from_millis(1));
            // Once the link is marked down, calls fail immediately.
            wait_until_virtual("the link is down", || {
                matches!(two.peer.state(ConnectionClass::Control), LinkState::Down { .. })
            })
            .await;
            let start = now();
            assert!(two.peer.call(ConnectionClass::Control, short(ECHO), b"3").await.is_err());
            assert_eq!(start.elapsed(), Duration::ZERO);
            two.fabric.heal("a", "b");
            wait_until_virtual("the link is up", || {
                matches!(two.peer.state(ConnectionClass::Control), LinkState::Up(_))
            })
            .await;
            assert_eq!(
                two.peer.call(ConnectionClass::Control, short(ECHO), b"4").await.unwrap(),
                b"4"[..]
            );
        }
        assert!(two.fabric.delivered() > 0);
    });
}

#[test]
fn a_restarted_peer_is_found_again() {
    simulate(async {
        let ConnectedPair { fabric, a, b, peer } = two_hosts();
        peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
        fabric.crash("b");
        b.net.close().await;
        wait_until_virtual("the link is down", || {
            matches!(peer.state(ConnectionClass::Control), LinkState::Down { .. })
        })
        .await;
        assert_eq!(
            peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap_err().status(),
            Status::Unavailable
        );
        let mut again = on(&fabric, "b");
        again.hello.instance = 99;
        let again = again.done();
        again.net.listen("b:1", AllowedParties::Everybody).await.unwrap();
        // The incoming hello from `b` shows that it is back, so `a` skips its reconnect backoff.
        a.net.listen("a:1", AllowedParties::Everybody).await.unwrap();
        let back = again.net.peer(Some(id("a")), vec!["a:1".to_owned()]);
        back.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
        let start = now();
        wait_until_virtual("the link is up", || {
            matches!(peer.state(ConnectionClass::Control), LinkState::Up(_))
        })
        .await;
        assert!(start.elapsed() < Duration::from_millis(5), "{:?}", start.elapsed());
        peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
    });
}

#[test]
fn a_peer_that_nobody_asks_for_is_dialled_rarely_until_somebody_does() {
    simulate(async {
        let ConnectedPair { fabric, a, mut b, peer } = two_hosts();
        peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
        let (mut unasked, mut asked) = (Duration::ZERO, Duration::ZERO);
        for round in 1..=12 {
            fabric.crash("b");
            b.net.close().await;
            tokio::time::sleep((600 + 7 * round) * SECOND).await;
            let mut again = on(&fabric, "b");
            again.hello.instance = 100 + u128::from(round);
            b = again.done();
            b.net.listen("b:1", AllowedParties::Everybody).await.unwrap();
            let start = now();
            if round % 2 == 0 {
                peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
                asked += start.elapsed();
            } else {
                wait_within(60 * SECOND, "the peer is redialled", || a.net.is_connected("b")).await;
                unasked += start.elapsed();
            }
        }
        assert!(unasked > 20 * SECOND, "{unasked:?}");
        assert!(asked < SECOND, "{asked:?}");
    });
}

/// Runs a random scenario. Returns the time and the outcome of each call.
fn story(seed: u64) -> Vec<String> {
    let mut told = Vec::new();
    simulate(async {
        let fabric = SimulatedNetwork::new(Box::new(SeededRng::new(seed)));
        let delay_max = Duration::from_millis(40);
        fabric.set_default(LinkConditions {
            delay_max,
            loss_per_mille: 100,
            ..LinkConditions::default()
        });
        let (a, b) = (on(&fabric, "a").done(), on(&fabric, "b").done());
        b.net.listen("b:1", AllowedParties::Everybody).await.unwrap();
        let peer = a.net.peer(None, vec!["b:1".to_owned()]);
        let start = now();
        let mut rng = SeededRng::new(seed);
        for i in 0..60u8 {
            match rng.below(8) {
                0 => fabric.cut_one_way("a", "b"),
                1 => fabric.cut("a", "b"),
                2 => fabric.reset("a", "b"),
                3 | 4 => fabric.heal_all(),
                _ => {}
            }
            let answer = peer
                .call(
                    ConnectionClass::Control,
                    CallOptions::new(ECHO, Duration::from_millis(300)),
                    &[i],
                )
                .await;
            told.push(format!("{:?} {answer:?}", start.elapsed()));
        }
    });
    told
}

// I-36.
#[test]
fn a_seed_tells_the_same_story_twice() {
    let stories: Vec<_> = (0..5).map(|seed| (story(seed), story(seed))).collect();
    for (first, second) in &stories {
        assert_eq!(first, second);
        assert!(
            first.iter().any(|line| line.contains("Ok"))
                && first.iter().any(|line| line.contains("Err")),
            "{first:?}"
        );
    }
    assert_ne!(stories[0].0, stories[1].0);
}

/// A transport whose DNS lookups take five seconds, as when the first name server is down.
struct SlowResolver(Arc<dyn Transport>);

impl Transport for SlowResolver {
    fn resolve<'a>(&'a self, address: &'a str) -> TransportFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            sleep(5 * SECOND).await;
            self.0.resolve(address).await
        })
    }

    fn dial<'a>(&'a self, addresses: &'a [String]) -> TransportFuture<'a, Result<Box<dyn Duplex>>> {
        self.0.dial(addresses)
    }

    fn listen<'a>(
        &'a self,
        at: &'a str,
    ) -> TransportFuture<'a, Result<Box<dyn TransportListener>>> {
        self.0.listen(at)
    }

    fn is_refused<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        self.0.is_refused(address)
    }

    fn is_local<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        self.0.is_local(address)
    }
}

#[tokio::test(start_paused = true)]
async fn slow_dns_lookup_is_reported_and_still_connects() {
    let pair = two_hosts();
    let transport = Arc::new(SlowResolver(pair.fabric.host("c")));
    let process = NetProcessBuilder { transport, ..on(&pair.fabric, "c") }.done();
    let peer = process.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
    let error = peer.connection(ConnectionClass::Control, 4 * SECOND).await.unwrap_err();
    assert!(error.message().contains("DNS lookup of b:1"), "{error}");
    sleep(4 * SECOND).await;
    peer.call(ConnectionClass::Control, short(ECHO), b"").await.unwrap();
}
