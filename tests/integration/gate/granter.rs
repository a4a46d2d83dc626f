//! The granter API: issued leases, promotion, fencing of replaced granters, and durability.

use std::time::Duration;

use tenure::base::{Config, Rng, SeededRng, Status, VirtualClock};
use tenure::gate::Heartbeat;
use tenure::node::{Env, Gate, Granter, LeaseGrant, Node};

use crate::virtual_node::VirtualNode;
use crate::waiting::LIMIT;

const MS: u64 = 1_000_000;
const TTL: Duration = Duration::from_secs(3);
const NO_WAIT: Option<Duration> = Some(Duration::ZERO);

fn granter(node: &Node) -> Granter {
    node.granter(b"controller", Duration::from_secs(10), NO_WAIT).unwrap()
}

/// A node with a gate and an independent clock.
struct Server {
    node: Node,
    gate: Gate,
    clock: VirtualClock,
}

impl Server {
    fn new() -> Server {
        let clock = VirtualClock::new(77_000 * MS);
        let mut config = Config::new();
        config.set("delivery", "fd").unwrap();
        let env = Env {
            clock: std::sync::Arc::new(clock.clone()),
            rng: Box::new(SeededRng::new(9)),
            manual: true,
        };
        let node = Node::open_with(&config, env).unwrap();
        let gate = node.gate("master", &Config::new()).unwrap();
        Server { node, gate, clock }
    }

    fn accept(&self, lease: &LeaseGrant) -> bool {
        let heartbeat = Heartbeat {
            epoch: lease.epoch,
            ttl_ns: lease.ttl.as_nanos() as u64,
            nonce: lease.nonce,
        };
        self.gate.heartbeat(&heartbeat).is_ok()
    }

    fn is_serving(&self) -> bool {
        self.node.step();
        self.gate.enter().is_ok()
    }
}

#[test]
fn promotion_waits_for_the_previous_lease_to_expire() {
    let (v, a) = (VirtualNode::new(), Server::new());
    let granter = granter(&v.node);
    assert_eq!(granter.promote(b"shard", "a", None).unwrap(), 1);
    let lease = granter.heartbeat(b"shard", TTL, Some(a.gate.next_nonce().unwrap())).unwrap();
    assert_eq!((lease.epoch, lease.holder.as_str(), lease.ttl), (1, "a", TTL));
    // The reservation exceeds the TTL because each of the two clocks may drift by 1%.
    assert!(
        lease.reserved > TTL * 102 / 100 && lease.reserved < TTL * 103 / 100,
        "{:?}",
        lease.reserved
    );
    assert!(a.accept(&lease));
    assert!(a.is_serving());
    let early = granter.promote(b"shard", "b", None).unwrap_err();
    assert_eq!((early.status(), early.token()), (Status::TooEarly, 1));
    assert_eq!(Duration::from_millis(early.retry_after_ms()), lease.reserved);
    // `retry_after_ms` is accurate: 20 ms less is too early.
    let wait = early.retry_after_ms();
    for _ in 0..wait - 20 {
        v.clock.advance(MS);
        v.node.step();
    }
    assert_eq!(granter.promote(b"shard", "b", None).unwrap_err().status(), Status::TooEarly);
    a.clock.advance((wait - 20) * MS);
    assert!(!a.is_serving());
    v.advance(20);
    assert_eq!(granter.promote(b"shard", "b", None).unwrap(), 2);
    let p = granter.issued_lease(b"shard").unwrap().unwrap();
    assert_eq!(
        (p.holder.as_str(), p.epoch, p.remaining, p.term),
        ("b", 2, Duration::ZERO, granter.term())
    );
}

#[test]
fn acknowledged_step_down_allows_immediate_promotion() {
    let (v, a) = (VirtualNode::new(), Server::new());
    let granter = granter(&v.node);
    granter.promote(b"shard", "a", Some(41)).unwrap();
    assert!(
        a.accept(&granter.heartbeat(b"shard", TTL, Some(a.gate.next_nonce().unwrap())).unwrap())
    );
    a.gate.drain(Duration::from_secs(20)).unwrap();
    assert_eq!(granter.acknowledge(b"shard", 40).unwrap_err().token(), 41);
    assert_eq!(granter.promote(b"shard", "b", None).unwrap_err().status(), Status::TooEarly);
    granter.acknowledge(b"shard", 41).unwrap();
    assert_eq!(granter.heartbeat(b"shard", TTL, Some(1)).unwrap_err().status(), Status::NotHolder);
    assert_eq!(
        granter.promote(b"shard", "b", Some(41)).unwrap_err().status(),
        Status::InvalidArgument
    );
    assert_eq!(granter.promote(b"shard", "b", None).unwrap(), 42);
}

#[test]
fn replaced_granter_is_fenced_and_its_leases_are_honoured() {
    let (v, a) = (VirtualNode::new(), Server::new());
    let first = granter(&v.node);
    first.promote(b"shard", "a", None).unwrap();
    let lease = first.heartbeat(b"shard", TTL, Some(a.gate.next_nonce().unwrap())).unwrap();
    // The granter is paused after recording the lease but before sending it, and is replaced during
    // the pause.
    assert!(v.node.session().force_release(b"controller", Duration::ZERO).unwrap());
    let second = granter(&v.node);
    assert!(second.term() > first.term());
    for error in [
        first.heartbeat(b"shard", TTL, Some(1)).unwrap_err(),
        first.promote(b"shard", "c", None).unwrap_err(),
        first.acknowledge(b"shard", 1).unwrap_err(),
    ] {
        assert_eq!((error.status(), error.token()), (Status::Fenced, second.term().0));
    }
    let early = second.promote(b"shard", "b", None).unwrap_err();
    assert_eq!(early.status(), Status::TooEarly);
    // The old granter resumes and sends the lease. It arrives late, but within the reservation.
    a.clock.advance(2_000 * MS);
    v.advance(2_000);
    assert!(a.accept(&lease) && a.is_serving());
    assert_eq!(second.promote(b"shard", "b", None).unwrap_err().status(), Status::TooEarly);
    // After the reservation expires, the same message is rejected.
    a.clock.advance(1_100 * MS);
    v.advance(1_100);
    assert_eq!(second.promote(b"shard", "b", None).unwrap(), 2);
    assert!(!a.accept(&lease) && !a.is_serving());
}

#[test]
fn lease_without_a_nonce_is_recorded_but_opens_no_gate_by_itself() {
    let (v, a) = (VirtualNode::new(), Server::new());
    let granter = granter(&v.node);
    granter.promote(b"shard", "a", None).unwrap();
    let kept = Some(a.gate.next_nonce().unwrap());
    let lease = granter.heartbeat(b"shard", TTL, None).unwrap();
    assert!(!a.accept(&lease));
    assert!(a.accept(&LeaseGrant { nonce: kept, ..lease }));
    assert_eq!(granter.promote(b"shard", "b", None).unwrap_err().status(), Status::TooEarly);
}

#[test]
fn issued_leases_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new();
    config.set("data_dir", dir.path().join("data").to_str().unwrap()).unwrap();
    let node = Node::open(&config).unwrap();
    let before = granter(&node);
    before.promote(b"shard", "a", Some(7)).unwrap();
    before.heartbeat(b"shard", Duration::from_secs(3600), Some(1)).unwrap();
    node.close(*LIMIT).unwrap();

    let node = Node::open(&config).unwrap();
    let after = node.granter(b"controller", *LIMIT, Some(*LIMIT)).unwrap();
    assert!(after.term() > before.term());
    let early = after.promote(b"shard", "b", None).unwrap_err();
    assert_eq!((early.status(), early.token()), (Status::TooEarly, 7));
    assert!(early.retry_after_ms() > 1_800_000, "most of the hour remains");
    assert_eq!(node.issued_leases(b"", 10).unwrap().len(), 1);
    after.acknowledge(b"shard", 7).unwrap();
    assert_eq!(after.promote(b"shard", "b", None).unwrap(), 8);
    node.close(*LIMIT).unwrap();
}

/// Simulates two servers with up to 1% clock drift, granters that are replaced at random, and
/// delayed, duplicated and reordered messages. The servers never serve at the same time, and each
/// serves eventually.
#[test]
fn two_servers_never_serve_concurrently() {
    let base: u64 = std::env::var("TENURE_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1);
    let (mut served, mut early, mut late) = ([0u32; 2], 0, 0);
    for seed in base..base + 40 {
        let mut rng = SeededRng::new(seed);
        let mut pick = |n: u64| rng.next_u64() % n;
        let v = VirtualNode::new();
        let servers = [Server::new(), Server::new()];
        let drift: Vec<i64> = (0..2).map(|_| pick(19) as i64 - 9).collect();
        let mut granters = vec![granter(&v.node)];
        let mut in_transit: Vec<(usize, LeaseGrant)> = Vec::new();
        for _ in 0..400 {
            match pick(6) {
                0 => {
                    let to = pick(2) as usize;
                    let sender = &granters[pick(granters.len() as u64) as usize];
                    match sender.promote(b"shard", ["a", "b"][to], None) {
                        Err(e) if e.status() == Status::TooEarly => early += 1,
                        Err(e) => assert_eq!(e.status(), Status::Fenced, "seed {seed}: {e:?}"),
                        Ok(_) => {}
                    }
                }
                1 | 2 => {
                    let holder = v.node.issued_leases(b"", 1).unwrap().pop().map(|p| p.holder);
                    let to = usize::from(holder.as_deref() == Some("b"));
                    let nonce = servers[to].gate.next_nonce().unwrap();
                    let sender = &granters[pick(granters.len() as u64) as usize];
                    // Only a lease that the ledger recorded is sent.
                    if let Ok(lease) = sender.heartbeat(
                        b"shard",
                        Duration::from_millis(100 + pick(900)),
                        Some(nonce),
                    ) {
                        in_transit.push((to, lease));
                    }
                }
                3 if !in_transit.is_empty() => {
                    let at = pick(in_transit.len() as u64) as usize;
                    let (to, lease) =
                        if pick(2) == 0 { in_transit[at].clone() } else { in_transit.remove(at) };
                    late += u32::from(!servers[to].accept(&lease));
                }
                4 if pick(12) == 0 => {
                    v.node.session().force_release(b"controller", Duration::ZERO).unwrap();
                    granters.push(granter(&v.node));
                }
                _ => {
                    let ms = 1 + pick(60);
                    v.clock.advance(ms * MS);
                    v.node.step();
                    for (server, drift) in servers.iter().zip(&drift) {
                        server
                            .clock
                            .advance((ms * MS).saturating_add_signed(ms as i64 * 1_000 * drift));
                    }
                }
            }
            let serving = [servers[0].is_serving(), servers[1].is_serving()];
            assert!(serving != [true, true], "seed {seed}: both serve, drifts {drift:?} per mille");
            served[0] += u32::from(serving[0]);
            served[1] += u32::from(serving[1]);
        }
    }
    assert!(
        served[0] > 100 && served[1] > 100 && early > 100 && late > 20,
        "{served:?} {early} {late} from seed {base}"
    );
}
