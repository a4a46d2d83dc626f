//! Tests gossip between services that each have their own thread and UDP socket.
//!
//! Session IDs are written `n << 24`, because the upper 40 bits of a session ID hold the session's
//! sequence number, `n`. A peer's *incarnation* is the number that orders gossip reports about it.
//! The incarnations of session `n << 24` start at `n << 20`.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::base::sync::lock;
use crate::base::{Rng, SeededRng, SystemClock, watch};
use crate::gossip::OwnListing;
use crate::gossip::{
    DetectorOptions, Directory, KeyRing, ListedHost, PeerChange, PeerState, sample_messages,
};
use crate::net::{DatagramSealer, Datagrams, UdpDatagrams};
use crate::node::delivery::{DeliveryMode, HostDelivery};
use crate::node::peers::{PeerService, PeerSettings};
use crate::waiting::{LIMIT, scaled_ms, wait_until};

const KEY: [u8; 32] = [5; 32];

/// Returns detector options whose timeouts tolerate a brief stall of the test machine.
fn detector_options() -> DetectorOptions {
    DetectorOptions {
        interval_ms: scaled_ms(700),
        direct_timeout_ms: scaled_ms(300),
        indirect_timeout_ms: scaled_ms(300),
        indirect_probes: 3,
        suspicion_multiplier: 1,
        suspicion_min_ms: scaled_ms(600),
    }
}

/// UDP transport that drops 20% of outgoing datagrams.
struct LossyDatagrams(UdpDatagrams, Mutex<SeededRng>);

impl Datagrams for LossyDatagrams {
    fn address(&self) -> String {
        self.0.address()
    }

    fn send(&self, address: &str, datagram: &[u8]) {
        if lock(&self.1).below(5) != 0 {
            self.0.send(address, datagram);
        }
    }

    fn try_receive(&self, buffer: &mut [u8]) -> Option<usize> {
        self.0.try_receive(buffer)
    }

    fn readable(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        self.0.readable()
    }
}

struct TestPeer {
    service: PeerService,
    directory: watch::Sender<Arc<Directory>>,
    address: String,
    refreshes: Arc<AtomicU64>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl TestPeer {
    /// Starts a peer on `address`, with its own runtime.
    fn start(name: &str, address: &str, session: u64) -> TestPeer {
        TestPeer::start_with(name, address, session, |datagrams| Arc::new(datagrams))
    }

    fn start_with(
        name: &str,
        address: &str,
        session: u64,
        wrap: impl FnOnce(UdpDatagrams) -> Arc<dyn Datagrams>,
    ) -> TestPeer {
        let (sender, receiver) = mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            sender.send(runtime.handle().clone()).unwrap();
            drop(runtime.block_on(stopped));
        });
        let runtime = receiver.recv().unwrap();
        let datagrams = wrap(UdpDatagrams::bind(address, &runtime).unwrap());
        let (directory, directory_updates) = watch::channel(Arc::default());
        let refreshes = Arc::new(AtomicU64::new(0));
        let (address, count) = (datagrams.address(), refreshes.clone());
        let settings = PeerSettings {
            cluster: "c".into(),
            detector: detector_options(),
            clock: Arc::new(SystemClock),
            refresh_directory: Box::new(move || _ = count.fetch_add(1, SeqCst)),
            on_unreachable: Box::new(|_| {}),
        };
        let own = ListedHost { name: name.into(), address: address.clone(), session };
        let service =
            PeerService::start(settings, own, datagrams, runtime, directory_updates).unwrap();
        TestPeer { service, directory, address, refreshes, stop: Some(stop), thread: Some(thread) }
    }

    /// Stops the peer without announcing its departure.
    fn kill(&mut self) {
        drop(self.stop.take());
        self.thread.take().into_iter().for_each(|thread| thread.join().unwrap());
    }

    fn state_of(&self, name: &str) -> Option<PeerState> {
        self.service.peers().into_iter().find(|peer| peer.name == name).map(|peer| peer.state)
    }

    fn counter(&self, name: &str) -> u64 {
        serde_json::json!(self.service.status())[name].as_u64().unwrap()
    }

    fn dropped(&self, reason: &str) -> u64 {
        self.service.status().dropped.get(reason).copied().unwrap_or(0)
    }
}

impl Drop for TestPeer {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Stands in for the ledger's directory: addresses and sessions by name.
struct TestDirectory {
    rev: u64,
    hosts: BTreeMap<String, (String, u64)>,
    keys: KeyRing,
}

impl TestDirectory {
    fn new() -> TestDirectory {
        let keys = KeyRing { keys: vec![(1, KEY)], in_use: 1 };
        TestDirectory { rev: 0, hosts: BTreeMap::new(), keys }
    }

    fn register(&mut self, name: &str, address: &str, session: u64) {
        self.hosts.insert(name.into(), (address.into(), session));
    }

    fn publish<'a>(&mut self, peers: impl IntoIterator<Item = &'a TestPeer>) {
        self.rev += 1;
        let row = |(name, (address, session)): (&String, &(String, u64))| ListedHost {
            name: name.clone(),
            address: address.clone(),
            session: *session,
        };
        let directory = Arc::new(Directory {
            rev: self.rev,
            hosts: self.hosts.iter().map(row).collect(),
            departed: Vec::new(),
            keys: self.keys.clone(),
        });
        peers.into_iter().for_each(|peer| _ = peer.directory.send_replace(directory.clone()));
    }
}

#[test]
fn peers_detect_crash_departure_and_restart() {
    let names = ["a", "b", "c", "d"];
    let (mut list, mut peers) = (TestDirectory::new(), Vec::new());
    for (session, name) in (1..).zip(names) {
        let peer = TestPeer::start(name, "127.0.0.1:0", session << 24);
        list.register(name, &peer.address, session << 24);
        peers.push(peer);
    }
    list.publish(&peers);
    wait_until("all peers receive datagrams", || {
        peers.iter().all(|peer| peer.counter("received") > 5)
    });
    let sees = |peer: &TestPeer, name, state| peer.state_of(name) == Some(state);
    wait_until("b is alive", || sees(&peers[0], "b", PeerState::Alive));

    peers[1].kill();
    wait_until("b is declared dead", || {
        [0, 2, 3].iter().all(|i| sees(&peers[*i], "b", PeerState::Dead))
    });

    peers[2].service.close();
    wait_until("c has left", || [0, 3].iter().all(|i| sees(&peers[*i], "c", PeerState::Left)));

    // Killing `b` freed its port, so restart `b` on the same address.
    let address = peers[1].address.clone();
    peers[1] = TestPeer::start("b", &address, 9 << 24);
    list.register("b", &address, 9 << 24);
    list.publish(&peers);
    wait_until("b is alive again", || {
        [0, 3].iter().all(|i| sees(&peers[*i], "b", PeerState::Alive))
    });
    wait_until("the restarted b receives datagrams", || peers[1].counter("received") > 5);
    assert_eq!(peers[0].dropped("mac"), 0);
}

// Malformed datagrams.
#[test]
fn invalid_datagrams_are_counted_and_ignored() {
    let b = TestPeer::start("b", "127.0.0.1:0", 7 << 24);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(*LIMIT)).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let mut list = TestDirectory::new();
    list.register("a", &address, 3 << 24);
    list.register("b", &b.address, 7 << 24);
    list.publish([&b]);
    wait_until("b is registered", || b.service.status().listing == OwnListing::Listed);

    let mut a = DatagramSealer::new("c", "a", 1);
    a.set_keys(&[(1, KEY)], 1);
    // A ping from `a` that also claims that `b` has left.
    let ping = sample_messages().swap_remove(0);
    let send = |datagram: &[u8]| assert!(socket.send_to(datagram, &b.address).is_ok());
    let valid = a.seal("b", &ping).unwrap();
    send(&valid);
    let mut buffer = [0; 1_500];
    let (length, _) = socket.recv_from(&mut buffer).unwrap();
    assert!(a.open(&mut buffer[..length]).is_ok(), "the ping is acknowledged");
    let before = b.service.peers();

    let expect = |reason: &str, datagram: &[u8]| {
        let count = b.dropped(reason);
        // Resend until the datagram is counted, because even loopback can lose a datagram.
        wait_until(reason, || {
            send(datagram);
            std::thread::sleep(Duration::from_millis(10));
            b.dropped(reason) > count
        });
    };
    expect("replay", &valid);
    expect("mac", &a.seal("c", &ping).unwrap());
    let mut tampered = a.seal("b", &ping).unwrap();
    tampered[40] ^= 1;
    expect("mac", &tampered);
    expect("oversize", &[1; 1_400]);
    expect("version", &[2; 100]);
    expect("malformed", &[1; 10]);
    expect("malformed", &a.seal("b", b"?").unwrap());
    let mut other = DatagramSealer::new("c", "a", 2);
    other.set_keys(&[(2, KEY)], 2);
    let refreshes = b.refreshes.load(SeqCst);
    expect("key", &other.seal("b", &ping).unwrap());
    wait_until("a directory refresh is requested", || b.refreshes.load(SeqCst) > refreshes);

    let late = a.seal("b", &ping).unwrap();
    list.register("a", &address, 4 << 24);
    list.publish([&b]);
    wait_until("a has a new incarnation", || b.service.peers()[0].incarnation >= 4 << 20);
    expect("old_session", &late);
    list.hosts.remove("a");
    list.publish([&b]);
    wait_until("a is declared dead", || b.state_of("a") == Some(PeerState::Dead));
    expect("unlisted", &a.seal("b", &ping).unwrap());
    assert_eq!(before.len(), b.service.peers().len());
}

#[test]
fn peer_that_misses_key_rotation_refreshes_and_rejoins() {
    let peers = ["a", "b", "c"].map(|name| {
        let lossy = |datagrams| -> Arc<dyn Datagrams> {
            Arc::new(LossyDatagrams(datagrams, Mutex::new(SeededRng::new(1))))
        };
        TestPeer::start_with(name, "127.0.0.1:0", 1 << 24, lossy)
    });
    let mut list = TestDirectory::new();
    for (name, peer) in ["a", "b", "c"].into_iter().zip(&peers) {
        list.register(name, &peer.address, 1 << 24);
    }
    list.publish(&peers);
    wait_until("all peers receive datagrams", || {
        peers.iter().all(|peer| peer.counter("received") > 5)
    });

    // `c` misses both directory updates: the switch to a new key, then the removal of the old one.
    list.keys = KeyRing { keys: vec![(1, KEY), (2, [6; 32])], in_use: 2 };
    list.publish(&peers[..2]);
    wait_until("a directory refresh is requested", || peers[2].refreshes.load(SeqCst) > 0);
    list.keys.keys.remove(0);
    list.publish(&peers[..2]);
    let sees = |name, state| peers[..2].iter().all(|peer| peer.state_of(name) == Some(state));
    wait_until("c is declared dead", || sees("c", PeerState::Dead));

    list.publish(&peers);
    wait_until("c is alive again", || sees("c", PeerState::Alive));
    wait_until("b is alive", || peers[0].state_of("b") == Some(PeerState::Alive));
}

#[test]
fn blocked_callback_does_not_stop_pings() {
    let peers = ["a", "b"].map(|name| TestPeer::start(name, "127.0.0.1:0", 1 << 24));
    let mut list = TestDirectory::new();
    list.register("a", &peers[0].address, 1 << 24);
    list.register("b", &peers[1].address, 1 << 24);

    let delivery = Arc::new(HostDelivery::new(DeliveryMode::Thread).unwrap());
    delivery.start().unwrap();
    let (release, released) = mpsc::channel::<()>();
    let (sender, receiver) = mpsc::channel::<PeerChange>();
    let (released, deliver) = (Arc::new(Mutex::new(released)), delivery.clone());
    peers[0].service.watch(Box::new(move |change| {
        let (change, sender, released) = (change.clone(), sender.clone(), released.clone());
        deliver.complete(Box::new(move || {
            sender.send(change).unwrap();
            let _ = lock(&released).recv();
        }));
    }));
    list.publish(&peers);
    let first = receiver.recv_timeout(*LIMIT).unwrap();
    assert_eq!((&*first.name, first.old, first.new), ("b", None, PeerState::Alive));
    // The callback blocks from here on.
    let count = peers[1].counter("received");
    wait_until("pings", || peers[1].counter("received") > count + 10);
    drop(release);
    peers[0].service.close();
    delivery.close();
}
