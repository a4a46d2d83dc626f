//! Tests on the simulated network: partitions, packet loss, restarts and determinism.

use std::path::Path;

use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, SanType};
use rustls::pki_types::UnixTime;
use tempfile::NamedTempFile;

use super::super::simulated_network::{LinkConditions, SimulatedNetwork};
use super::super::transport::{Duplex, TransportFuture};
use super::super::trust::{CertificateUsage, Trust};
use super::*;

pub struct ConnectedPair {
    pub network: SimulatedNetwork,
    pub a: NetProcess,
    pub b: NetProcess,
    pub peer: Peer,
}

pub fn process_on(network: &SimulatedNetwork, name: &str) -> NetProcessBuilder {
    let (transport, settings) = (network.host(name), NetSettings::default());
    NetProcessBuilder { transport, settings, ..NetProcessBuilder::tcp(name) }
}

pub fn two_hosts() -> ConnectedPair {
    let network = SimulatedNetwork::new(Box::new(SeededRng::new(3)));
    let (a, b) = (process_on(&network, "a").build(), process_on(&network, "b").build());
    let listening = b.net.clone();
    tokio::spawn(async move { listening.listen("b:1", AllowedParties::All).await });
    let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
    ConnectedPair { network, a, b, peer }
}

fn short_call(method: Method) -> CallOptions {
    CallOptions::new(method, SECOND)
}

#[test]
fn partitioned_link_times_out_and_recovers() {
    simulate(async {
        let pair = two_hosts();
        pair.peer.call(ConnectionClass::Control, short_call(ECHO), b"1").await.unwrap();
        for one_way in [None, Some(("a", "b")), Some(("b", "a"))] {
            match one_way {
                None => pair.network.cut("a", "b"),
                Some((from, to)) => pair.network.cut_one_way(from, to),
            }
            let start = now();
            let error =
                pair.peer.call(ConnectionClass::Control, short_call(ECHO), b"2").await.unwrap_err();
            assert_eq!(error.status(), Status::Unavailable);
            assert!(start.elapsed() <= SECOND + Duration::from_millis(1));
            // Once the link is marked down, calls fail immediately.
            wait_until_virtual("the link is down", || {
                matches!(pair.peer.state(ConnectionClass::Control), LinkState::Down { .. })
            })
            .await;
            let start = now();
            assert!(
                pair.peer.call(ConnectionClass::Control, short_call(ECHO), b"3").await.is_err()
            );
            assert_eq!(start.elapsed(), Duration::ZERO);
            pair.network.heal("a", "b");
            wait_until_virtual("the link is up", || {
                matches!(pair.peer.state(ConnectionClass::Control), LinkState::Up(_))
            })
            .await;
            assert_eq!(
                pair.peer.call(ConnectionClass::Control, short_call(ECHO), b"4").await.unwrap(),
                b"4"[..]
            );
        }
        assert!(pair.network.delivered() > 0);
    });
}

#[test]
fn restarted_peer_is_reconnected() {
    simulate(async {
        let ConnectedPair { network, a, b, peer } = two_hosts();
        peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
        network.crash("b");
        b.net.close().await;
        wait_until_virtual("the link is down", || {
            matches!(peer.state(ConnectionClass::Control), LinkState::Down { .. })
        })
        .await;
        assert_eq!(
            peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap_err().status(),
            Status::Unavailable
        );
        let mut restarted = process_on(&network, "b");
        restarted.hello.instance_id = 99;
        let restarted = restarted.build();
        restarted.net.listen("b:1", AllowedParties::All).await.unwrap();
        // `b` connects to `a`. That shows that `b` is running again, so `a` skips its reconnect
        // backoff.
        a.net.listen("a:1", AllowedParties::All).await.unwrap();
        let back = restarted.net.peer(Some(id("a")), vec!["a:1".to_owned()]);
        back.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
        let start = now();
        wait_until_virtual("the link is up", || {
            matches!(peer.state(ConnectionClass::Control), LinkState::Up(_))
        })
        .await;
        assert!(start.elapsed() < Duration::from_millis(5), "{:?}", start.elapsed());
        peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
    });
}

#[test]
fn link_that_reconnects_while_idle_serves_the_next_call() {
    for (idle_s, down_s, up_s) in [(5, 1, 35), (65, 1, 0), (65, 1, 35), (30, 100, 35)] {
        simulate(async {
            let pair = two_hosts();
            let call = || pair.peer.call(ConnectionClass::Control, short_call(ECHO), b"1");
            call().await.unwrap();
            sleep(idle_s * SECOND).await;
            pair.b.net.close().await;
            sleep(down_s * SECOND).await;
            let restarted = process_on(&pair.network, "b").build();
            restarted.net.listen("b:1", AllowedParties::All).await.unwrap();
            sleep(up_s * SECOND).await;
            for _ in 0..2 {
                call().await.unwrap();
            }
        });
    }
}

#[test]
fn idle_link_backs_off_until_the_next_call() {
    simulate(async {
        let ConnectedPair { network, a, mut b, peer } = two_hosts();
        peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
        let (mut idle_delay, mut on_demand_delay) = (Duration::ZERO, Duration::ZERO);
        for round in 1..=12 {
            network.crash("b");
            b.net.close().await;
            tokio::time::sleep((600 + 7 * round) * SECOND).await;
            let mut restarted = process_on(&network, "b");
            restarted.hello.instance_id = 100 + u128::from(round);
            b = restarted.build();
            b.net.listen("b:1", AllowedParties::All).await.unwrap();
            let start = now();
            if round % 2 == 0 {
                peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
                on_demand_delay += start.elapsed();
            } else {
                wait_within(60 * SECOND, "the peer is redialled", || a.net.is_connected("b")).await;
                idle_delay += start.elapsed();
            }
        }
        assert!(idle_delay > 20 * SECOND, "{idle_delay:?}");
        assert!(on_demand_delay < SECOND, "{on_demand_delay:?}");
    });
}

/// Runs a random scenario. Returns the time and the outcome of each call.
fn simulation_run(seed: u64) -> Vec<String> {
    let mut log = Vec::new();
    simulate(async {
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(seed)));
        let delay_max = Duration::from_millis(40);
        network.set_default(LinkConditions {
            delay_max,
            loss_per_mille: 100,
            ..LinkConditions::default()
        });
        let (a, b) = (process_on(&network, "a").build(), process_on(&network, "b").build());
        b.net.listen("b:1", AllowedParties::All).await.unwrap();
        let peer = a.net.peer(None, vec!["b:1".to_owned()]);
        let start = now();
        let mut rng = SeededRng::new(seed);
        for i in 0..60u8 {
            match rng.below(8) {
                0 => network.cut_one_way("a", "b"),
                1 => network.cut("a", "b"),
                2 => network.reset("a", "b"),
                3 | 4 => network.heal_all(),
                _ => {}
            }
            let response = peer
                .call(
                    ConnectionClass::Control,
                    CallOptions::new(ECHO, Duration::from_millis(300)),
                    &[i],
                )
                .await;
            log.push(format!("{:?} {response:?}", start.elapsed()));
        }
    });
    log
}

#[test]
fn same_seed_gives_the_same_run() {
    let runs: Vec<_> = (0..5).map(|seed| (simulation_run(seed), simulation_run(seed))).collect();
    for (first, second) in &runs {
        assert_eq!(first, second);
        assert!(
            first.iter().any(|line| line.contains("Ok"))
                && first.iter().any(|line| line.contains("Err")),
            "{first:?}"
        );
    }
    assert_ne!(runs[0].0, runs[1].0);
}

/// The time that a DNS lookup takes, and the record that it finds.
type DnsAnswer = (Duration, Option<&'static str>);

/// A transport whose lookups get the answer that is set when they start.
struct ScriptedResolver(Arc<dyn Transport>, Mutex<DnsAnswer>);

impl ScriptedResolver {
    fn answer(&self, answer: DnsAnswer) {
        *self.1.lock().unwrap() = answer;
    }
}

impl Transport for ScriptedResolver {
    fn resolve<'a>(&'a self, _: &'a str) -> TransportFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let (delay, record) = *self.1.lock().unwrap();
            sleep(delay).await;
            record.map(|record| vec![record.to_owned()]).ok_or(Status::Unavailable.into())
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

    fn is_port_closed<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        self.0.is_port_closed(address)
    }

    fn is_local<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        self.0.is_local(address)
    }
}

fn with_resolver(pair: &ConnectedPair, answer: DnsAnswer) -> (Arc<ScriptedResolver>, NetProcess) {
    let dns = Arc::new(ScriptedResolver(pair.network.host("c"), Mutex::new(answer)));
    (dns.clone(), NetProcessBuilder { transport: dns, ..process_on(&pair.network, "c") }.build())
}

#[tokio::test(start_paused = true)]
async fn slow_dns_lookup_is_reported_and_still_connects() {
    // The second lookup outlasts the link's timeout.
    for (lookup_s, wait_s) in [(5, 4), (86_400, 29)] {
        let pair = two_hosts();
        let (dns, process) = with_resolver(&pair, (lookup_s * SECOND, Some("b:1")));
        let peer = process.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
        let error = peer.connection(ConnectionClass::Control, 4 * SECOND).await.unwrap_err();
        assert!(error.message().contains("DNS lookup of b:1"), "{error}");
        dns.answer((Duration::ZERO, Some("b:1")));
        sleep(wait_s * SECOND).await;
        peer.call(ConnectionClass::Control, short_call(ECHO), b"").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn first_connection_uses_the_last_records_while_dns_fails_or_hangs() {
    for failure_time in [Duration::ZERO, 86_400 * SECOND] {
        let pair = two_hosts();
        let (dns, process) = with_resolver(&pair, (Duration::ZERO, Some("a:9")));
        let peer = process.net.peer(Some(id("b")), vec!["name:1".to_owned()]);
        sleep(SECOND).await;
        dns.answer((Duration::ZERO, Some("b:1")));
        sleep(60 * SECOND).await;
        dns.answer((failure_time, None));
        sleep(3_600 * SECOND).await;
        peer.connection(ConnectionClass::Control, SECOND / 10).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn connection_uses_a_changed_record_at_once() {
    let pair = two_hosts();
    let (dns, process) = with_resolver(&pair, (Duration::ZERO, Some("a:9")));
    let peer = process.net.peer(Some(id("b")), vec!["name:1".to_owned()]);
    sleep(SECOND).await;
    dns.answer((SECOND / 100, Some("b:1")));
    peer.connection(ConnectionClass::Control, SECOND / 10).await.unwrap();
}

pub fn certificate_authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Gives a process a TLS certificate from `ca`, whose files are kept in `directory`.
pub fn with_tls(
    builder: NetProcessBuilder,
    ca: &CertifiedIssuer<'_, KeyPair>,
    directory: &Path,
) -> NetProcessBuilder {
    let Hello { cluster, party, .. } = &builder.hello;
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    let uri = match party {
        Party::Node(name) => format!("tenure://{cluster}/{name}"),
        Party::Client(name) => format!("tenure://{cluster}/client/{name}"),
    };
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    let write = |pem: String| {
        let (mut file, path) = NamedTempFile::new_in(directory).unwrap().keep().unwrap();
        std::io::Write::write_all(&mut file, pem.as_bytes()).unwrap();
        path
    };
    let files = TlsFiles {
        ca: write(ca.pem()),
        certificate: write(params.signed_by(&key, ca).unwrap().pem()),
        key: write(key.serialize_pem()),
        revoked: None,
    };
    let owner = TlsOwner { cluster: cluster.clone(), party: party.clone(), listens: true };
    let tls = Tls::open(files, owner, Arc::new(crate::base::SystemClock)).unwrap();
    NetProcessBuilder { security: TransportSecurity::Tls(Arc::new(tls)), ..builder }
}

#[tokio::test(start_paused = true)]
async fn aged_tls_connections_are_replaced_whether_busy_or_idle() {
    let (directory, ca) = (tempfile::tempdir().unwrap(), certificate_authority());
    let network = SimulatedNetwork::new(Box::new(SeededRng::new(3)));
    let [a, b] =
        ["a", "b"].map(|name| with_tls(process_on(&network, name), &ca, directory.path()).build());
    b.net.listen("b:1", AllowedParties::All).await.unwrap();
    let peer = a.net.peer(Some(id("b")), vec!["b:1".to_owned()]);
    let echo = || peer.call(ConnectionClass::Control, short_call(ECHO), b"");

    let first = peer.connection(ConnectionClass::Control, SECOND).await.unwrap();
    let stuck =
        tokio::spawn(async move { first.call(CallOptions::new(NEVER, 7_200 * SECOND), b"").await });
    for _ in 0..360 {
        echo().await.unwrap();
        sleep(10 * SECOND).await;
    }
    let error = stuck.await.unwrap().unwrap_err();
    assert!(error.message().contains("replaced because of its age"), "{error}");

    sleep(3_600 * SECOND).await;
    echo().await.unwrap();
    assert_eq!((a.net.status().established, a.net.status().connections), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn expired_client_is_forgotten_after_an_hour() {
    let (directory, ca) = (tempfile::tempdir().unwrap(), certificate_authority());
    let network = SimulatedNetwork::new(Box::new(SeededRng::new(3)));
    let a = with_tls(process_on(&network, "a"), &ca, directory.path()).build();
    let rejection = (a.net.0.tls().unwrap().own_expiry(), crate::net::now());
    a.net.0.expired_clients.lock().unwrap().insert("db".to_owned(), rejection);
    sleep(3_500 * SECOND).await;
    assert_eq!(a.net.status().client_certificates.len(), 1);
    sleep(200 * SECOND).await;
    assert_eq!(a.net.status().client_certificates, []);
}

#[test]
fn clock_that_steps_back_rejects_only_new_connections() {
    let (ca, key, mut trust) =
        (certificate_authority(), KeyPair::generate().unwrap(), Trust::default());
    trust.add_root(ca.der()).unwrap();
    let chain = [CertificateParams::default().signed_by(&key, &ca).unwrap().der().clone()];
    let open = trust.verify(&chain, CertificateUsage::Client, UnixTime::now()).unwrap();
    let past = UnixTime::since_unix_epoch(SECOND);
    assert_eq!(trust.check(&open, past), Ok(()));
    assert!(trust.verify(&chain, CertificateUsage::Client, past).is_err());
    assert!(trust.check_root_start(&open, past).is_err());
}

#[tokio::test(start_paused = true)]
async fn ca_is_removed_only_if_two_reads_agree() {
    let directory = tempfile::tempdir().unwrap();
    let (own, other) = (certificate_authority(), certificate_authority());
    let network = SimulatedNetwork::new(Box::new(SeededRng::new(3)));
    let a = with_tls(process_on(&network, "a"), &own, directory.path()).build();
    let mut files = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
    let bundle = files.find(|path| std::fs::read_to_string(path).unwrap() == own.pem()).unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI("tenure://tenure/b".try_into().unwrap())];
    let peer = [params.signed_by(&KeyPair::generate().unwrap(), &other).unwrap().der().clone()];
    let is_trusted_after = async |pem: String, time| {
        std::fs::write(&bundle, pem).unwrap();
        sleep(time).await;
        a.net.0.tls().unwrap().verify(&peer, CertificateUsage::Client).is_ok()
    };
    let interval = NetSettings::default().reload_interval;
    assert!(is_trusted_after(own.pem() + &other.pem(), interval + SECOND / 2).await);
    assert!(is_trusted_after(own.pem(), interval).await, "the file may be half written");
    assert!(is_trusted_after(own.pem() + &other.pem(), SECOND).await);
    assert!(!is_trusted_after(own.pem(), interval + SECOND).await);
}
