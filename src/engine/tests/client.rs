//! Client tests against members that use real threads, disks and sockets.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::raft::RaftTestCluster;
use crate::base::{Key, Result, SessionId, Status, SystemRng, Token};
use crate::client::ClusterLinkOptions;
use crate::engine::raft::RaftEngine;
use crate::engine::{Backend, ClientEngine, EventSink, LedgerReader};
use crate::ledger::{Event, Op, Outcome, Request, Spec, TerminationReason};
use crate::net::{AdminCommand, Tcp, TcpOptions, TransportSecurity};
use crate::waiting::{LIMIT, wait_until};

#[derive(Default)]
pub(crate) struct ClientEventLog(pub(crate) Mutex<Vec<Event>>);

impl EventSink for ClientEventLog {
    fn event(&self, event: Event) {
        self.0.lock().unwrap().push(event);
    }
    fn earlier_deadline(&self) {}
}

pub(crate) struct TestClient {
    pub(crate) engine: ClientEngine,
    pub(crate) events: Arc<ClientEventLog>,
    pub(crate) session: SessionId,
}

pub(crate) fn connect(cluster: &RaftTestCluster, name: &str, members: &[usize]) -> ConnectedClient {
    let addresses = members.iter().map(|i| cluster.address(*i)).collect();
    connect_to(addresses, name)
}

pub(crate) type ConnectedClient = (ClientEngine, Arc<ClientEventLog>);

fn connect_to(addresses: Vec<String>, name: &str) -> ConnectedClient {
    let events = Arc::new(ClientEventLog::default());
    let options = ClusterLinkOptions {
        cluster: "test".into(),
        name: name.into(),
        instance_id: 77,
        addresses,
        transport: Arc::new(Tcp(TcpOptions::default())),
        security: TransportSecurity::Loopback,
        secret: None,
        breaker: crate::net::BreakerSettings::default(),
        rng: Box::new(SystemRng::new().unwrap()),
        timeout: *LIMIT,
    };
    (ClientEngine::open(options, events.clone()).unwrap(), events)
}

impl TestClient {
    pub(crate) fn new((engine, events): ConnectedClient, secret: u128) -> TestClient {
        let op = Op::OpenSession { secret, name: format!("c{secret}"), ttl_ms: 600_000 };
        let Outcome::Session { id, .. } =
            engine.execute(&Request { session: SessionId(0), seq: 0, op }).unwrap()
        else {
            panic!("no session")
        };
        TestClient { engine, events, session: id }
    }

    pub(crate) fn run(&self, op: Op) -> Result<Outcome> {
        self.engine.execute(&Request { session: self.session, seq: 0, op })
    }

    pub(crate) fn try_acquire(&self, name: &str, req: u64) -> Option<Token> {
        match self.run(acquire(name, None, req)).unwrap() {
            Outcome::Granted { token, .. } => Some(token),
            Outcome::Held(_) => None,
            other => panic!("{other:?}"),
        }
    }

    /// Force-releases a lock. Retries, because the connected member may have stopped.
    fn force_release(&self, name: &str) {
        let op = Op::ForceRelease { key: key(name), token: None, delay_ms: None };
        let request = Request { session: SessionId(0), seq: 0, op };
        wait_until("the forced release", || self.engine.execute(&request).is_ok());
    }

    fn wait(&self, name: &str, req: u64) -> mpsc::Receiver<Result<Outcome>> {
        let (sender, receiver) = mpsc::channel();
        let request =
            Request { session: self.session, seq: 0, op: acquire(name, Some(u64::MAX), req) };
        self.engine.submit(&request, Box::new(move |result| drop(sender.send(result))));
        receiver
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

pub(crate) fn acquire(name: &str, wait_ms: Option<u64>, req: u64) -> Op {
    Op::Acquire { key: key(name), spec: Spec { ttl_ms: 600_000, ..Spec::default() }, wait_ms, req }
}

/// Admitting each of these requests takes several slices.
#[test]
fn pipelined_operations_keep_their_order() {
    let cluster = RaftTestCluster::new(1);
    let _member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    let submit = |number| {
        let (sender, receiver) = mpsc::channel();
        let op = acquire(&format!("k{number}"), None, number);
        let request = Request { session: client.session, seq: 0, op };
        client.engine.submit(&request, Box::new(move |result| drop(sender.send(result))));
        receiver
    };
    let token = |receiver: mpsc::Receiver<Result<Outcome>>| match receiver.recv().unwrap() {
        Ok(Outcome::Granted { token, .. }) => token,
        other => panic!("{other:?}"),
    };
    let results = Vec::from_iter((0..4_096).map(submit));
    assert!(results.into_iter().map(token).is_sorted());
}

#[test]
fn client_acquires_releases_and_reads_locks() {
    let cluster = RaftTestCluster::new(3);
    let members: Vec<_> = (0..3).map(|i| cluster.open(i).unwrap()).collect();
    // One reachable member is enough: the client skips the dead address.
    let mut addresses = vec!["127.0.0.1:1".to_owned()];
    addresses.push(cluster.address(2));
    let client = TestClient::new(connect_to(addresses, "c1"), 1);
    let other = TestClient::new(connect(&cluster, "c2", &[0, 1]), 2);
    let token = client.try_acquire("k", 1).unwrap();
    assert_eq!(other.try_acquire("k", 1), None);
    let info = other.engine.lock(&key("k")).unwrap().unwrap();
    assert_eq!((info.holders[0].name.as_str(), info.holders[0].token), ("c1", token));
    assert_eq!(client.engine.locks(b"", None, 10).unwrap().len(), 1);
    wait_until("all members to be known", || client.engine.members().unwrap().1.len() == 3);
    let waiter = other.wait("k", 2);
    wait_until("the waiter to be queued", || {
        !client.engine.lock(&key("k")).unwrap().unwrap().waiters.is_empty()
    });
    assert_eq!(client.run(Op::Release { key: key("k"), token }).unwrap(), Outcome::Released);
    let Outcome::Granted { token: next, .. } = waiter.recv_timeout(*LIMIT).unwrap().unwrap() else {
        panic!("no grant")
    };
    assert!(next > token);
    client.force_release("k");
    let lost = Event::Lost {
        session: other.session,
        key: key("k"),
        token: next,
        reason: TerminationReason::Forced,
    };
    wait_until("the Lost event", || other.events.0.lock().unwrap().contains(&lost));
    assert!(client.events.0.lock().unwrap().is_empty(), "received another session's event");
    drop(members);
}

#[test]
fn session_rejects_other_clients() {
    let cluster = RaftTestCluster::new(1);
    let member = cluster.open(0).unwrap();
    let owner = TestClient::new(connect(&cluster, "owner", &[0]), 1);
    let token = owner.try_acquire("k", 1).unwrap();
    let other = TestClient::new(connect(&cluster, "other", &[0]), 2);
    for op in [Op::Release { key: key("k"), token }, Op::CloseSession, acquire("more", None, 9)] {
        let rejected =
            other.engine.execute(&Request { session: owner.session, seq: 0, op }).unwrap_err();
        assert_eq!(rejected.status(), Status::Refused, "{rejected}");
    }
    assert_eq!(owner.engine.lock(&key("k")).unwrap().unwrap().holders[0].token, token);
    let unknown_session =
        Request { session: SessionId(owner.session.0 + (9 << 24)), seq: 0, op: Op::RenewSession };
    assert_eq!(
        other.engine.execute(&unknown_session).unwrap(),
        Outcome::Rejected(crate::ledger::Rejection::NoSession)
    );
    drop(member);
}

#[test]
fn grant_and_loss_are_delivered_after_member_failover() {
    let cluster = RaftTestCluster::new(3);
    let mut members: Vec<Option<RaftEngine>> =
        (0..3).map(|i| Some(cluster.open(i).unwrap())).collect();
    let holder = TestClient::new(connect(&cluster, "c1", &[0, 1, 2]), 1);
    let token = holder.try_acquire("k", 1).unwrap();
    let kept = holder.try_acquire("kept", 2).unwrap();
    let other = TestClient::new(connect(&cluster, "c2", &[0, 1, 2]), 2);
    let waiter = other.wait("k", 7);
    wait_until("the waiter to be queued", || {
        holder.engine.lock(&key("k")).unwrap().is_some_and(|l| l.waiters.len() == 1)
    });
    let connected = wait_until("a connection", || other.engine.status().unwrap().member);
    let index = connected.0[1..].parse::<usize>().unwrap();
    members[index].take().unwrap().close();
    // While the member is down, `k` is granted to the waiter and `kept` is force-released. The
    // stopped member cannot deliver either event to its clients.
    holder.force_release("kept");
    assert!(matches!(holder.run(Op::Release { key: key("k"), token }).unwrap(), Outcome::Released));
    let Outcome::Granted { token: next, .. } = waiter.recv_timeout(*LIMIT).unwrap().unwrap() else {
        panic!("no grant")
    };
    assert!(next > token);
    let lost = Event::Lost {
        session: holder.session,
        key: key("kept"),
        token: kept,
        reason: TerminationReason::Forced,
    };
    wait_until("the Lost event", || holder.events.0.lock().unwrap().contains(&lost));
    let again = other.engine.lock(&key("k")).unwrap().unwrap();
    assert_eq!(
        (again.holders.len(), again.waiters.len(), again.holders[0].token),
        (1, 0, next),
        "the lock is granted exactly once"
    );
}

#[test]
fn operations_apply_once_across_leader_changes() {
    let cluster = RaftTestCluster::new(3);
    let members: Vec<_> = (0..3).map(|i| cluster.open(i).unwrap()).collect();
    let client = TestClient::new(connect(&cluster, "c1", &[0, 1, 2]), 1);
    let (cycles, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let worker = std::thread::spawn({
        let (cycles, stop) = (cycles.clone(), stop.clone());
        move || {
            let mut tokens = Vec::new();
            for n in (1..).take_while(|_| !stop.load(SeqCst)) {
                let name = format!("k{}", n % 7);
                // No other session takes this lock. If an acquire were applied twice, the second
                // attempt would find the lock held. If a release were applied twice, the second
                // attempt would be rejected.
                let token = client.try_acquire(&name, n).unwrap();
                tokens.push(token);
                let released = client.run(Op::Release { key: key(&name), token }).unwrap();
                assert_eq!(released, Outcome::Released);
                cycles.fetch_add(1, SeqCst);
            }
            tokens
        }
    });
    // Limit the number of transfers. Every short-lived Raft term doubles the election backoff, so
    // after many transfers an election could outlast the request timeout.
    for _ in 0..4 {
        wait_until("a leadership transfer", || {
            let mut leaders = members.iter().filter(|member| member.status().is_leader);
            leaders.any(|m| m.consensus().admin(AdminCommand::TransferLeader(None)).is_ok())
        });
        let before = cycles.load(SeqCst);
        wait_until("progress under the new leader", || {
            cycles.load(SeqCst) >= before + 8 || worker.is_finished()
        });
    }
    stop.store(true, SeqCst);
    let tokens = worker.join().unwrap();
    assert!(tokens.is_sorted_by(|a, b| a < b), "tokens strictly increase");
}

#[test]
fn client_without_members_reports_unavailable() {
    let mut options = ClusterLinkOptions {
        cluster: "test".into(),
        name: "c".into(),
        instance_id: 1,
        addresses: vec!["127.0.0.1:1".into(), "127.0.0.1:2".into()],
        transport: Arc::new(Tcp(TcpOptions::default())),
        security: TransportSecurity::Loopback,
        secret: None,
        breaker: crate::net::BreakerSettings::default(),
        rng: Box::new(SystemRng::new().unwrap()),
        timeout: Duration::from_millis(300),
    };
    options.name = "c9".into();
    let engine = ClientEngine::open(options, Arc::new(ClientEventLog::default())).unwrap();
    let op = Op::OpenSession { secret: 1, name: "c9".into(), ttl_ms: 1000 };
    let error = engine.execute(&Request { session: SessionId(0), seq: 0, op }).unwrap_err();
    assert_eq!(error.status(), Status::Unavailable);
    assert_eq!(engine.counts().unwrap_err().status(), Status::Unavailable);
    engine.close();
    assert_eq!(engine.counts().unwrap_err().status(), Status::Closed);
}

#[test]
fn every_watcher_receives_a_burst_of_changes_in_order() {
    let cluster = RaftTestCluster::new(1);
    let _member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    // More watchers than one turn serves, and more bytes than one slice sends.
    let watchers = Vec::from_iter((0..20).map(|n| connect(&cluster, &format!("w{n}"), &[0]).0));
    let pattern = || crate::ledger::KeyPattern::Prefix(b"k".to_vec());
    let watches = Vec::from_iter(watchers.iter().map(|engine| engine.watch(pattern()).unwrap()));
    let keys = Vec::from_iter((0..256).map(|n| key(&format!("k{n:03}"))));
    let spec = Spec { metadata: vec![7; 1_024], ttl_ms: 600_000, ..Spec::default() };
    client.run(Op::AcquireAll { keys: keys.clone(), spec, wait_ms: None, req: 1 }).unwrap();
    for watch in &watches {
        for key in &keys {
            assert_eq!(watch.next(Some(*LIMIT)).unwrap().unwrap().key, *key);
        }
    }
}

#[test]
fn lists_that_span_several_pages_are_complete() {
    let cluster = RaftTestCluster::new(1);
    let _member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    let (sender, receiver) = mpsc::channel();
    let open = |secret| Op::OpenSession { secret, name: format!("n{secret}"), ttl_ms: 600_000 };
    let claim =
        |n| crate::ledger::ClaimOp::Claim { job: key(&format!("{n}")), tick_ms: 1, nonce: 1 };
    let spec = Spec { metadata: vec![7; 1_024], ttl_ms: 600_000, ..Spec::default() };
    // Together, these requests name more keys than one message may.
    let lock = |req| {
        let keys = (0..256).map(|n| key(&format!("{req}/{n}"))).collect();
        Op::AcquireAll { keys, spec: spec.clone(), wait_ms: None, req }
    };
    let ops =
        (2..5_000).map(open).chain((0..600).map(|n| claim(n).into())).chain((0..12).map(lock));
    for op in ops {
        let (request, sender) = (Request { session: client.session, seq: 0, op }, sender.clone());
        client.engine.submit(&request, Box::new(move |result| drop(sender.send(result))));
    }
    drop(sender);
    receiver.iter().for_each(|result| _ = result.unwrap());
    assert_eq!(client.engine.sessions().unwrap().len(), 4_999);
    assert_eq!(client.engine.claims(b"", usize::MAX).unwrap().len(), 600);
    assert_eq!(client.engine.locks(b"", None, usize::MAX).unwrap().len(), 12 * 256);
    assert_eq!(client.engine.locks(b"", None, 1_000).unwrap().len(), 1_000);
}

#[cfg(linux_api)]
#[test]
fn waiting_thread_completes_its_own_request() {
    let cluster = RaftTestCluster::new(1);
    let _member = cluster.open(0).unwrap();
    let client = TestClient::new(connect(&cluster, "c1", &[0]), 1);
    // The link's thread may be quicker at times.
    wait_until("a completion on the caller's thread", || {
        let (sender, receiver) = mpsc::channel();
        let op = Op::Release { key: key("k"), token: Token(9) };
        let done = move |result| sender.send((std::thread::current().id(), result)).unwrap();
        client.engine.submit(&Request { session: client.session, seq: 0, op }, Box::new(done));
        client.engine.response_reader().unwrap().read(&mut || true);
        let (thread, result) = receiver.recv_timeout(*LIMIT).unwrap();
        assert_eq!(result.unwrap(), Outcome::NotHolder { current: Token(0) });
        thread == std::thread::current().id()
    });
}
