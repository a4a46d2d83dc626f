//! Tests of cluster members, run with real threads, disks and sockets.

use crate::engine::{Backend, EventSink, LedgerReader};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::base::{Key, NodeId, Result, SessionId, Status, SystemClock, SystemRng, Token};
use crate::consensus::ElectionTiming;
use crate::engine::raft::{MemberOptions, RaftEngine, RaftOptions};
use crate::engine::testing::conversation::own_address;
use crate::ledger::{Event, KeyPattern, Op, Outcome, Params, Request, Spec};
use crate::net::TransportSecurity;
use crate::store::{DataDir, DirectoryOwner, create_files};
use crate::waiting::{LIMIT, scaled, wait_until};

struct NullSink;

impl EventSink for NullSink {
    fn event(&self, _: Event) {}
    fn earlier_deadline(&self) {}
    fn needs_events(&self) -> bool {
        false
    }
}

pub(crate) struct RaftTestCluster {
    dir: tempfile::TempDir,
    initial_members: Vec<(String, String)>,
}

impl RaftTestCluster {
    pub(crate) fn new(count: usize) -> RaftTestCluster {
        let held: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind((own_address(), 0)).unwrap()).collect();
        let address = |l: &TcpListener| l.local_addr().unwrap().to_string();
        let initial_members =
            held.iter().enumerate().map(|(i, l)| (format!("n{i}"), address(l))).collect();
        RaftTestCluster { dir: tempfile::tempdir().unwrap(), initial_members }
    }

    pub(crate) fn address(&self, i: usize) -> String {
        self.initial_members[i].1.clone()
    }

    pub(crate) fn open(&self, i: usize) -> Result<RaftEngine> {
        self.open_with(i, *LIMIT)
    }

    fn open_with(&self, i: usize, timeout: Duration) -> Result<RaftEngine> {
        let (name, listen) = self.initial_members[i].clone();
        let node = NodeId::new(&name).unwrap();
        let owner = DirectoryOwner {
            cluster_id: "test",
            node_id: Some(&node),
            create: true,
            marker: crate::store::MarkerUse::Standalone,
        };
        let path = self.dir.path().join(&name);
        let dir = DataDir::open(&path, &owner, &mut SystemRng::new()?, &mut |disk, id| {
            create_files(disk, id, 1 << 20)
        })?;
        let member = MemberOptions {
            addresses: crate::consensus::NodeAddresses { listen, ..Default::default() },
            advertise: String::new(),
            initial_members: self.initial_members.clone(),
            seeds: Vec::new(),
            bootstrap_expect: 0,
            join_token: None,
            tokens_required: false,
            security: TransportSecurity::Loopback,
            net: crate::net::NetSettings::default(),
            acl: Default::default(),
        };
        let options = RaftOptions {
            cluster: "test".into(),
            node,
            member: Some(member),
            previous_last_token: 0,
            is_temporary: false,
            params: Params::default(),
            timing: ElectionTiming {
                heartbeat: scaled(Duration::from_millis(60)),
                election_min: scaled(Duration::from_millis(300)),
                election_max: scaled(Duration::from_millis(600)),
            },
            timeout,
            segment_bytes: 1 << 20,
            snapshot_bytes: 8 << 20,
        };
        RaftEngine::open(dir, options, Arc::new(SystemClock), Arc::new(NullSink))
    }
}

fn request(session: SessionId, seq: u64, op: Op) -> Request {
    Request { session, seq, op }
}

fn open_session(engine: &RaftEngine) -> SessionId {
    let op = Op::OpenSession { secret: 7, name: "host".into(), ttl_ms: 600_000 };
    match engine.execute(&request(SessionId(0), 0, op)).unwrap() {
        Outcome::Session { id, .. } => id,
        other => panic!("{other:?}"),
    }
}

fn acquire(engine: &RaftEngine, session: SessionId, seq: u64, key: &str) -> Token {
    // The TTL outlasts any test, so no lock expires.
    let spec = Spec { ttl_ms: 600_000, ..Spec::default() };
    let op = Op::Acquire { key: Key::new(key.as_bytes()).unwrap(), spec, wait_ms: None, req: seq };
    match engine.execute(&request(session, seq, op)).unwrap() {
        Outcome::Granted { token, .. } => token,
        other => panic!("{other:?}"),
    }
}

fn release(engine: &RaftEngine, session: SessionId, key: &Key, token: Token) -> Result<Outcome> {
    engine.execute(&request(session, 0, Op::Release { key: key.clone(), token }))
}

#[test]
fn three_members_over_tcp() {
    let cluster = RaftTestCluster::new(3);
    let mut members: Vec<Option<RaftEngine>> =
        (0..3).map(|i| Some(cluster.open(i).unwrap())).collect();
    let session = open_session(members[2].as_ref().unwrap());
    let key = Key::new(b"k").unwrap();
    let token = acquire(members[0].as_ref().unwrap(), session, 1, "k");
    assert_eq!(members[1].as_ref().unwrap().lock(&key).unwrap().unwrap().holders[0].token, token);

    // A release on one member completes a wait on another.
    let (sender, receiver) = mpsc::channel();
    let waiting = request(
        session,
        2,
        Op::Acquire {
            key: key.clone(),
            spec: Spec { ttl_ms: 600_000, ..Spec::default() },
            wait_ms: Some(u64::MAX),
            req: 2,
        },
    );
    members[1].as_ref().unwrap().submit(&waiting, Box::new(move |r| sender.send(r).unwrap()));
    wait_until("the waiter is queued", || {
        members[0].as_ref().unwrap().lock(&key).unwrap().is_some_and(|l| l.waiters.len() == 1)
    });
    assert!(receiver.try_recv().is_err());
    // Retry, because a leader change can lose the response.
    wait_until("the lock is released", || {
        release(members[0].as_ref().unwrap(), session, &key, token).is_ok()
    });
    let Ok(Outcome::Granted { token: next, .. }) = receiver.recv_timeout(*LIMIT).unwrap() else {
        panic!("not granted")
    };
    assert!(next > token);

    // Stop the leader. Its grants survive, and the other members keep serving.
    let leader = wait_until("a leader", || {
        members.iter().position(|m| m.as_ref().unwrap().status().is_leader)
    });
    drop(members[leader].take());
    let other = members.iter().flatten().next().unwrap();
    let third = acquire(other, session, 3, "k3");
    assert!(third > next);
    assert_eq!(other.lock(&key).unwrap().unwrap().holders[0].token, next);

    // The old leader restarts with its data and catches up.
    members[leader] = Some(cluster.open(leader).unwrap());
    wait_until("the old leader catches up", || {
        members[leader].as_ref().unwrap().consensus().read_local(|l| l.counts().last_token)
            == third.0
    });

    // A full cluster restart loses nothing.
    members.clear();
    let members: Vec<RaftEngine> = (0..3).map(|i| cluster.open(i).unwrap()).collect();
    assert_eq!(members[0].lock(&key).unwrap().unwrap().holders[0].token, next);
    assert!(acquire(&members[1], session, 4, "k4") > third);

    // One member of three has no quorum.
    drop(members);
    let alone = cluster.open_with(0, Duration::from_millis(500)).unwrap();
    let rejected = alone.execute(&request(session, 5, Op::RenewSession)).unwrap_err();
    assert_eq!(rejected.status(), Status::Unavailable, "{rejected}");
}

#[test]
fn wiped_directory_is_not_recreated() {
    let cluster = RaftTestCluster::new(1);
    let engine = cluster.open(0).unwrap();
    let session = open_session(&engine);
    acquire(&engine, session, 1, "k");
    drop(engine);
    let dir: &Path = &cluster.dir.path().join("n0");
    std::fs::remove_dir_all(dir).unwrap();
    assert_eq!(cluster.open(0).unwrap_err().status(), Status::DataLost);
}

#[test]
fn member_needs_commits_only_with_watches_or_waiters() {
    let cluster = RaftTestCluster::new(1);
    let engine = cluster.open(0).unwrap();
    let session = open_session(&engine);
    assert!(!engine.needs_commits(), "no watch or waiter");
    let watch = engine.watch(KeyPattern::Prefix(b"k".to_vec())).unwrap();
    assert!(engine.needs_commits(), "a watch is open");
    drop(watch);
    assert!(!engine.needs_commits());
    let token = acquire(&engine, session, 1, "k");
    let (key, spec) = (Key::new(b"k").unwrap(), Spec { ttl_ms: 600_000, ..Spec::default() });
    let op = Op::Acquire { key: key.clone(), spec, wait_ms: Some(u64::MAX), req: 2 };
    let (sender, receiver) = mpsc::channel();
    engine.submit(&request(session, 2, op), Box::new(move |r| sender.send(r).unwrap()));
    assert!(engine.needs_commits(), "a request is waiting");
    release(&engine, session, &key, token).unwrap();
    assert!(matches!(receiver.recv_timeout(*LIMIT), Ok(Ok(Outcome::Granted { .. }))));
    wait_until("no waiter remains", || !engine.needs_commits());
}
