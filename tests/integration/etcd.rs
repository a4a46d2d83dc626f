//! Tests against a real etcd server on the loopback interface. Run with `make test-etcd`.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tenure::base::{Config, Status};
use tenure::node::{Event, LockOptions, Node, Renew};

use crate::real_time::unique_address;
use crate::waiting::{LIMIT, scaled, wait_until};

struct Server {
    process: Child,
    address: String,
    _dir: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn unique_url() -> String {
    format!("http://{}", unique_address())
}

impl Server {
    /// Starts the `etcd` on `PATH` and waits until it responds.
    fn start() -> Server {
        let dir = tempfile::tempdir().unwrap();
        let [address, peers] = [unique_url(), unique_url()];
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(dir.path()).args([
            "--listen-client-urls",
            &address,
            "--advertise-client-urls",
            &address,
        ]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}")]);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.unwrap_or_else(|error| {
            panic!("cannot start etcd: {error}; install it (Debian: etcd-server)")
        });
        let server = Server { process, address, _dir: dir };
        wait_until("etcd responds", || server.node("probe").is_ok());
        server
    }

    fn node(&self, id: &str) -> tenure::base::Result<Node> {
        let mut config = Config::new();
        config.set("etcd", &self.address)?;
        config.set("node_id", id)?;
        config.set("session_ttl_ms", &scaled(Duration::from_secs(10)).as_millis().to_string())?;
        Node::open(&config)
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
#[ignore = "needs etcd; run by make test-etcd"]
fn locks_are_exclusive_and_tokens_increase() {
    let server = Server::start();
    let (a, b) = (server.node("a").unwrap(), server.node("b").unwrap());
    assert_eq!(a.status().engine, "lock_service");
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
#[ignore = "needs etcd; run by make test-etcd"]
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
    assert!(freed > renewed, "closing the node releases the lock");
    b.close(*LIMIT).unwrap();
}

#[test]
#[ignore = "needs etcd; run by make test-etcd"]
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
        wait_until("the waiter is queued", || count_keys(&server) == i as i64 + 1);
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
    wait_until("all etcd keys are deleted", || count_keys(&server) == 0);
    for node in &nodes {
        node.close(*LIMIT).unwrap();
    }
}

/// Counts the lock keys in etcd.
fn count_keys(server: &Server) -> i64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = etcd_client::Client::connect([&server.address], None).await.unwrap();
        let options = etcd_client::GetOptions::new().with_prefix().with_count_only();
        client.get("tenure/locks/", Some(options)).await.unwrap().count()
    })
}

#[test]
#[ignore = "needs etcd; run by make test-etcd"]
fn gate_closes_within_its_ttl_when_etcd_dies() {
    let mut server = Server::start();
    let node = server.node("a").unwrap();
    let gate = node.gate("writes", &Config::new()).unwrap();
    let ttl = scaled(Duration::from_secs(6));
    gate.hold(b"lease", ttl).unwrap();
    let epoch = wait_until("the gate opens", || gate.check().ok());
    assert_eq!(node.session().holder(b"lease").unwrap().unwrap().token.0, epoch);
    server.process.kill().unwrap();
    server.process.wait().unwrap();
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
#[ignore = "needs etcd; run by make test-etcd"]
fn unreachable_server_is_reported() {
    let mut config = Config::new();
    config.set("etcd", &unique_url()).unwrap();
    let error = Node::open(&config).err().unwrap();
    assert_eq!(error.status(), Status::Unavailable);
    assert!(error.message().starts_with("etcd: "), "{error}");
}
