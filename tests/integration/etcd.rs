//! Tests against a real etcd server on the loopback interface. Run with `make test-all PARTS=etcd`.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tenure::base::{Config, Status};
use tenure::node::{Event, LockOptions, Node, Renew};
use tenure::plug::{AcquireOutcome, Etcd, HandoverService, LockService};

use crate::real_time::unique_address;
use crate::waiting::{LIMIT, scaled, wait_until};

/// One etcd member.
struct Server {
    process: Child,
    command: Command,
    address: String,
    _dir: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn unique_url() -> String {
    format!("http://{}", unique_address())
}

fn config(endpoints: &str) -> Config {
    let mut config = Config::new();
    config.set("etcd", endpoints).unwrap();
    config
}

/// Connects an adapter, and waits until etcd has a quorum.
fn adapter(config: &Config, node: &str) -> Etcd {
    let etcd = wait_until("etcd responds", || Etcd::connect(config, node).ok());
    wait_until("etcd has a leader", || etcd.holder(b"probe", *LIMIT).is_ok());
    etcd
}

impl Server {
    /// Starts the `etcd` on `PATH` as the member `index` of the cluster with the URLs `peers`.
    fn spawn(address: String, peers: &[String], index: usize, flags: &[String]) -> Server {
        let dir = tempfile::tempdir().unwrap();
        let cluster: Vec<_> =
            peers.iter().enumerate().map(|(i, url)| format!("m{i}={url}")).collect();
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(dir.path()).args(flags).args([
            format!("--name=m{index}"),
            format!("--listen-client-urls={address}"),
            format!("--advertise-client-urls={address}"),
            format!("--listen-peer-urls={}", peers[index]),
            format!("--initial-advertise-peer-urls={}", peers[index]),
            format!("--initial-cluster={}", cluster.join(",")),
        ]);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.unwrap_or_else(|error| {
            panic!("cannot start etcd: {error}; install it (Debian: etcd-server)")
        });
        Server { process, command, address, _dir: dir }
    }

    /// Starts a cluster of one member and waits until it responds.
    fn start() -> Server {
        let server = Server::spawn(unique_url(), &[unique_url()], 0, &[]);
        server.adapter("probe");
        server
    }

    /// Starts a cluster of three members, and returns them with settings that list all three.
    fn start_three() -> (Vec<Server>, Config) {
        let peers = [unique_url(), unique_url(), unique_url()];
        let servers: Vec<_> = (0..3).map(|i| Server::spawn(unique_url(), &peers, i, &[])).collect();
        servers.iter().for_each(|server| drop(server.adapter("probe")));
        let addresses: Vec<_> = servers.iter().map(|server| server.address.as_str()).collect();
        let config = config(&addresses.join(","));
        (servers, config)
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    fn restart(&mut self) {
        self.kill();
        self.process = self.command.spawn().unwrap();
    }

    fn signal(&self, signal: libc::c_int) {
        // SAFETY: `kill` has no memory effects, and the child has not been reaped.
        assert_eq!(unsafe { libc::kill(self.process.id().try_into().unwrap(), signal) }, 0);
    }

    fn adapter(&self, node: &str) -> Etcd {
        adapter(&config(&self.address), node)
    }

    fn node(&self, id: &str) -> tenure::base::Result<Node> {
        let mut config = config(&self.address);
        config.set("node_id", id)?;
        config.set("session_ttl_ms", &scaled(Duration::from_secs(10)).as_millis().to_string())?;
        Node::open(&config)
    }

    /// Runs `etcdctl` and returns the words of its output.
    fn etcdctl(&self, arguments: &[&str]) -> Vec<String> {
        let mut command = Command::new("etcdctl");
        command.args(["--command-timeout=60s", "--dial-timeout=60s", "--endpoints", &self.address]);
        let output = command.args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().split_whitespace().map(str::to_owned).collect()
    }

    /// Returns Tenure's keys, oldest first.
    fn keys(&self) -> Vec<String> {
        self.etcdctl(&["get", "--prefix", "--keys-only", "--sort-by=CREATE", "tenure/locks/"])
    }

    /// Returns the keys of the holder and the waiters of the lock `k`, oldest first.
    fn queue(&self) -> Vec<String> {
        self.keys().into_iter().filter(|key| key.starts_with("tenure/locks/k/")).collect()
    }
}

/// A TTL that does not expire during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);

fn token(outcome: tenure::base::Result<AcquireOutcome>) -> u64 {
    match outcome.unwrap() {
        AcquireOutcome::Acquired { token } => token,
        held => panic!("the lock was not acquired: {held:?}"),
    }
}

fn manual(seconds: u64) -> LockOptions {
    LockOptions {
        ttl: scaled(Duration::from_secs(seconds)),
        renew: Renew::Manual,
        ..LockOptions::default()
    }
}

#[test]
#[ignore = "needs etcd"]
fn locks_are_exclusive_and_tokens_increase() {
    let server = Server::start();
    let (a, b) = (server.node("a").unwrap(), server.node("b").unwrap());
    assert_eq!(a.status().engine.as_str(), "lock_service");
    assert!(a.status().unsafe_options.is_empty(), "{:?}", a.status().unsafe_options);
    let (one, two) = (a.session(), b.session());
    let options = LockOptions::default();
    let mut last = 0;
    for _ in 0..5 {
        for (owner, rival) in [(&one, &two), (&two, &one)] {
            let token = owner.try_acquire_token(b"k\x00\xff", &options).unwrap();
            assert!(token.0 > last, "{token} after {last}");
            last = token.0;
            assert_eq!(
                rival.try_acquire_token(b"k\x00\xff", &options).unwrap_err().status(),
                Status::Busy
            );
            let holder = rival.holder(b"k\x00\xff").unwrap().unwrap();
            assert_eq!((holder.node.as_str(), holder.token), (owner.name(), token));
            owner.release(b"k\x00\xff", token).unwrap();
            assert_eq!(rival.holder(b"k\x00\xff").unwrap(), None);
            assert_eq!(owner.release(b"k\x00\xff", token).unwrap_err().status(), Status::NotHolder);
        }
    }
    // Keys that share a prefix are independent locks.
    let short = one.try_acquire_token(b"a", &options).unwrap();
    let long = two.try_acquire_token(b"a/b", &options).unwrap();
    one.release(b"a", short).unwrap();
    two.release(b"a/b", long).unwrap();
    a.close(*LIMIT).unwrap();
    b.close(*LIMIT).unwrap();
}

#[test]
#[ignore = "needs etcd"]
fn automatic_grant_is_renewed_and_manual_grant_expires() {
    let server = Server::start();
    let (a, b) = (server.node("a").unwrap(), server.node("b").unwrap());
    let (one, two) = (a.session(), b.session());
    let options = LockOptions { ttl: scaled(Duration::from_secs(8)), ..LockOptions::default() };
    let renewed = one.acquire_token(b"kept", &options, Some(*LIMIT)).unwrap();
    let losses = Arc::new(Mutex::new(Vec::new()));
    let sink = losses.clone();
    a.subscribe(Box::new(move |event| {
        if let Event::Lost { token, .. } = event {
            sink.lock().unwrap().push(*token);
        }
    }))
    .unwrap();
    let expiring = one.acquire_token(b"left", &manual(5), Some(*LIMIT)).unwrap();
    assert!(
        one.renew(b"left", expiring, scaled(Duration::from_secs(10))).unwrap()
            > scaled(Duration::from_secs(5)),
        "the renewal extends the lease"
    );
    let later = two.acquire_token(b"left", &options, Some(*LIMIT)).unwrap();
    assert!(later > expiring);
    assert!(!one.is_held(b"left", expiring), "two holders at once");
    wait_until("the loss is reported", || *losses.lock().unwrap() == [expiring]);
    assert_eq!(one.release(b"left", expiring).unwrap_err().status(), Status::NotHolder);
    assert!(two.is_held(b"left", later), "a stale release freed another holder's lock");
    assert!(one.is_held(b"kept", renewed), "an automatically renewed grant was lost");
    assert_eq!(two.try_acquire_token(b"kept", &options).unwrap_err().status(), Status::Busy);
    a.close(*LIMIT).unwrap();
    let freed = two.acquire_token(b"kept", &options, Some(*LIMIT)).unwrap();
    assert!(freed > renewed, "the lock of a closed node expires");
    b.close(*LIMIT).unwrap();
}

#[test]
#[ignore = "needs etcd"]
fn waiters_on_three_nodes_are_served_in_order() {
    let server = Server::start();
    let nodes: Vec<Node> = ["a", "b", "c"].iter().map(|id| server.node(id).unwrap()).collect();
    let options = LockOptions::default();
    let held = nodes[0].session().acquire_token(b"k", &options, Some(*LIMIT)).unwrap();
    let queue = Arc::new(Mutex::new(Vec::new()));
    let mut waiters = Vec::new();
    for (i, node) in nodes.iter().enumerate().skip(1) {
        let (session, queue, options) = (node.session(), queue.clone(), options.clone());
        waiters.push(thread::spawn(move || {
            let token = session.acquire_token(b"k", &options, Some(*LIMIT)).unwrap();
            queue.lock().unwrap().push((i, token));
            session.release(b"k", token).unwrap();
        }));
        // Each waiter has its own etcd key next to the holder's.
        wait_until("the waiter is queued", || server.queue().len() == i + 1);
    }
    nodes[0].session().release(b"k", held).unwrap();
    for waiter in waiters {
        waiter.join().unwrap();
    }
    let served = queue.lock().unwrap().clone();
    assert_eq!(served.iter().map(|(i, _)| *i).collect::<Vec<_>>(), [1, 2]);
    assert!(held < served[0].1 && served[0].1 < served[1].1);

    let (inside, max_inside, turns) =
        (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let workers: Vec<_> = nodes
        .iter()
        .map(|node| {
            let (session, options) = (node.session(), options.clone());
            let (inside, max_inside, turns) = (inside.clone(), max_inside.clone(), turns.clone());
            thread::spawn(move || {
                for _ in 0..10 {
                    let token = session.acquire_token(b"busy", &options, Some(*LIMIT)).unwrap();
                    max_inside.fetch_max(inside.fetch_add(1, SeqCst) + 1, SeqCst);
                    turns.fetch_add(1, SeqCst);
                    inside.fetch_sub(1, SeqCst);
                    session.release(b"busy", token).unwrap();
                }
            })
        })
        .collect();
    for worker in workers {
        worker.join().unwrap();
    }
    assert_eq!((max_inside.load(SeqCst), turns.load(SeqCst)), (1, 30));
    wait_until("all etcd keys are deleted", || server.keys().is_empty());
    for node in &nodes {
        node.close(*LIMIT).unwrap();
    }
}

#[test]
#[ignore = "needs etcd"]
fn gate_closes_within_its_ttl_when_etcd_dies() {
    let mut server = Server::start();
    let node = server.node("a").unwrap();
    let gate = node.gate("writes", &Config::new()).unwrap();
    let ttl = scaled(Duration::from_secs(6));
    gate.hold(b"lease", ttl).unwrap();
    let epoch = wait_until("the gate opens", || gate.check().ok());
    assert_eq!(node.session().holder(b"lease").unwrap().unwrap().token.0, epoch);
    server.kill();
    let killed_at = Instant::now();
    // The time is read before each check, so that a pause of this thread cannot inflate it.
    let mut open = killed_at;
    wait_until("the gate closes", || {
        let checked_at = Instant::now();
        let closed = gate.check().is_err();
        if !closed {
            open = checked_at;
        }
        closed
    });
    let open_for = open - killed_at;
    assert!(open_for < ttl + Duration::from_secs(1), "the gate was still open after {open_for:?}");
    let error = node.session().try_acquire_token(b"other", &LockOptions::default()).unwrap_err();
    assert_eq!(error.status(), Status::Unavailable);
    let _ = node.close(Duration::from_secs(1));
}

#[test]
fn error_names_every_unreachable_endpoint() {
    let urls = [unique_url(), unique_url()];
    let error = Node::open(&config(&urls.join(","))).err().unwrap();
    assert_eq!(error.status(), Status::Unavailable);
    for url in urls {
        assert!(error.message().contains(&format!("{url}: Connection refused")), "{error}");
    }
}

#[test]
fn inconsistent_settings_are_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let cases: [(&str, &[&str], &str); 6] = [
        ("https://db:2379", &[], "requires tls_ca"),
        ("http://db:2379", &["tls_ca"], "is not encrypted"),
        ("https://db:2379", &["tls_ca", "tls_cert"], "requires tls_key"),
        ("https://db:2379", &["tls_ca", "tls_cert", "tls_key"], "cannot be used with"),
        ("ftp://db:2379", &[], "must start with"),
        ("http://db:2379,", &[], "is not a valid URL"),
    ];
    for (endpoints, files, cause) in cases {
        let mut config = config(endpoints);
        for name in files {
            config.set(name, file.path().to_str().unwrap()).unwrap();
        }
        let error = Etcd::connect(&config, "a").unwrap_err();
        assert_eq!(error.status(), Status::InvalidArgument, "{error}");
        assert!(error.message().contains(cause), "{error}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn record_outlives_the_grant_and_only_the_holder_writes_it() {
    let server = Server::start();
    let (a, b) = (server.adapter("a"), server.adapter("b"));
    let handover = a.handover().unwrap();
    assert_eq!(handover.record(b"pg/main", *LIMIT).unwrap(), b"");
    let first = token(a.try_acquire(b"pg/main", LONG_TTL, *LIMIT));
    assert!(!a.set_record(b"pg/main", first + 1, b"wrong token", *LIMIT).unwrap());
    assert!(a.set_record(b"pg/main", first, b"old", *LIMIT).unwrap());
    assert!(a.set_record(b"pg/main", first, b"\x00\xff", *LIMIT).unwrap());
    assert!(a.renew(b"pg/main", first, LONG_TTL, *LIMIT).unwrap());
    assert!(a.release(b"pg/main", first, *LIMIT).unwrap());
    assert_eq!(server.keys(), ["tenure/locks/pg%2Fmain@handover"]);
    for name in [&b"pg"[..], b"pg/main", b"pg/main@handover"] {
        assert_eq!(b.holder(name, *LIMIT).unwrap(), None);
    }

    let second = token(b.try_acquire(b"pg/main", LONG_TTL, *LIMIT));
    assert!(!a.set_record(b"pg/main", first, b"stale", *LIMIT).unwrap());
    assert_eq!(b.record(b"pg/main", *LIMIT).unwrap(), b"\x00\xff");
    assert!(b.set_record(b"pg/main", second, b"", *LIMIT).unwrap());
    assert!(b.release(b"pg/main", second, *LIMIT).unwrap());
    assert!(server.keys().is_empty());
}

#[test]
#[ignore = "needs etcd"]
fn preempted_holder_keeps_the_lock_until_it_releases() {
    let server = Server::start();
    let (a, b) = (server.adapter("a"), server.adapter("b"));
    let first = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    b.preempt(b"k", first + 1, *LIMIT).unwrap();
    assert!(a.renew(b"k", first, LONG_TTL, *LIMIT).unwrap());
    for _ in 0..2 {
        b.preempt(b"k", first, *LIMIT).unwrap();
    }
    assert!(a.set_record(b"k", first, b"drained", *LIMIT).unwrap());
    for ttl in [LONG_TTL, 2 * LONG_TTL] {
        assert!(!a.renew(b"k", first, ttl, *LIMIT).unwrap());
    }
    let holder = b.holder(b"k", *LIMIT).unwrap().unwrap();
    assert_eq!((holder.node.as_str(), holder.token), ("a", first));
    assert!(a.release(b"k", first, *LIMIT).unwrap());

    let second = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    b.preempt(b"k", first, *LIMIT).unwrap();
    assert!(a.renew(b"k", second, LONG_TTL, *LIMIT).unwrap());
}

#[test]
#[ignore = "needs etcd"]
fn preempted_lease_expires_although_the_holder_keeps_renewing() {
    let server = Server::start();
    let (a, b) = (server.adapter("a"), server.adapter("b"));
    let ttl = scaled(Duration::from_secs(3));
    let held = token(a.try_acquire(b"k", ttl, *LIMIT));
    b.preempt(b"k", held, *LIMIT).unwrap();
    wait_until("the lease expires", || {
        assert!(!a.renew(b"k", held, ttl, *LIMIT).unwrap());
        b.holder(b"k", *LIMIT).unwrap().is_none()
    });
}

#[test]
#[ignore = "needs etcd"]
fn waiter_queues_again_after_its_lease_expires() {
    let server = Server::start();
    let (a, b) = (server.adapter("a"), server.adapter("b"));
    let first = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    let ttl = scaled(Duration::from_secs(3));
    let timed_out = b.acquire(b"k", ttl, Duration::from_millis(50)).unwrap();
    assert_eq!((timed_out, server.queue().len()), (AcquireOutcome::Held { token: first }, 1));

    let waiter = thread::spawn(move || token(b.acquire(b"k", ttl, *LIMIT)));
    let key = wait_until("the waiter is queued", || server.queue().get(1).cloned());
    server.etcdctl(&["lease", "revoke", key.strip_prefix("tenure/locks/k/").unwrap()]);
    wait_until("the waiter is queued again", || server.queue().len() == 2);
    assert!(a.release(b"k", first, *LIMIT).unwrap());
    assert!(waiter.join().unwrap() > first);
}

#[test]
#[ignore = "needs etcd"]
fn release_wakes_the_waiter_before_its_next_keep_alive() {
    let server = Server::start();
    let (a, b) = (server.adapter("a"), server.adapter("b"));
    let first = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    let waiter = thread::spawn(move || token(b.acquire(b"k", LONG_TTL, *LIMIT)));
    wait_until("the waiter is queued", || server.queue().len() == 2);
    assert!(a.release(b"k", first, *LIMIT).unwrap());
    assert!(waiter.join().unwrap() > first);
}

#[test]
#[ignore = "needs etcd"]
fn grant_survives_an_etcd_restart() {
    let mut server = Server::start();
    let a = server.adapter("a");
    let held = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    server.restart();
    assert!(wait_until("etcd responds", || a.renew(b"k", held, LONG_TTL, *LIMIT).ok()));
    assert!(a.release(b"k", held, *LIMIT).unwrap());
}

#[test]
#[ignore = "needs etcd"]
fn every_call_succeeds_while_one_of_three_members_is_down() {
    let (mut servers, config) = Server::start_three();
    let a = adapter(&config, "a");
    let held = token(a.try_acquire(b"k", LONG_TTL, *LIMIT));
    let use_cluster = |round: u8| {
        assert!(a.renew(b"k", held, LONG_TTL, *LIMIT).unwrap());
        assert!(a.set_record(b"k", held, &[round], *LIMIT).unwrap());
        let b = Etcd::connect(&config, "b").unwrap();
        assert_eq!(b.record(b"k", *LIMIT).unwrap(), [round]);
        let other = token(b.acquire(&[round], LONG_TTL, *LIMIT));
        assert!(b.release(&[round], other, *LIMIT).unwrap());
    };
    // A stopped process accepts connections and never responds, like a partitioned member. Stopping
    // each member in turn also stops the leader.
    for (round, server) in (0..).zip(&servers) {
        server.signal(libc::SIGSTOP);
        use_cluster(round);
        server.signal(libc::SIGCONT);
        server.adapter("probe");
    }
    servers[0].kill();
    use_cluster(3);
}

#[test]
#[ignore = "needs etcd"]
fn calls_with_short_timeouts_leave_an_unresponsive_member() {
    let (servers, config) = Server::start_three();
    let a = adapter(&config, "a");
    servers[0].signal(libc::SIGSTOP);
    wait_until("a call succeeds", || a.holder(b"k", Duration::from_millis(150)).is_ok());
}

#[test]
#[ignore = "needs etcd"]
fn mutual_tls_verifies_both_sides_and_follows_renewals() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, pem: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, pem).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .unwrap();
        path.to_str().unwrap().to_owned()
    };
    let new_ca = || {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    };
    let (address, issuer, key) = (unique_address(), new_ca(), KeyPair::generate().unwrap());
    let host = address.split(':').next().unwrap().to_owned();
    let params = CertificateParams::new([host]).unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let (ca, other_ca) = (write("ca", issuer.pem()), write("other", new_ca().pem()));
    let (cert, key) = (write("cert", certificate.pem()), write("key", key.serialize_pem()));
    let flags = [
        "--client-cert-auth".to_owned(),
        format!("--trusted-ca-file={ca}"),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
    ];
    let server = Server::spawn(format!("https://{address}"), &[unique_url()], 0, &flags);

    let mut config = config(&server.address);
    config.set("tls_ca", &ca).unwrap();
    let anonymous = config.clone();
    config.set("tls_cert", &cert).unwrap();
    config.set("tls_key", &key).unwrap();
    let running = adapter(&config, "probe");
    let node = Node::open(&config).unwrap();
    node.session().try_acquire_token(b"k", &LockOptions::default()).unwrap();
    node.close(*LIMIT).unwrap();

    assert_eq!(Node::open(&anonymous).err().unwrap().status(), Status::Unavailable);
    config.set("tls_ca", &other_ca).unwrap();
    let error = Node::open(&config).err().unwrap();
    assert!(error.message().contains("invalid peer certificate"), "{error}");

    drop(server);
    let (issuer, key) = (new_ca(), KeyPair::generate().unwrap());
    write("ca", issuer.pem());
    write("cert", params.signed_by(&key, &issuer).unwrap().pem());
    write("key", key.serialize_pem());
    let _server = Server::spawn(format!("https://{address}"), &[unique_url()], 0, &flags);
    wait_until("the client uses the new files", || running.holder(b"k", *LIMIT).is_ok());
}
