//! Tests of [`ClusterLink`] against scripted members.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use tokio::sync::watch;

use crate::base::{Error, FeatureLevel, Key, Result, SeededRng, SessionId, Status, Token};
use crate::client::dispatch::SessionListener;
use crate::client::link::{ClusterLink, ClusterLinkOptions};
use crate::client::wire::{
    ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, EVENTS, SessionEvent,
    decode_request, encode_events, encode_response,
};
use crate::ledger::{LATEST_LEVEL_MARKER, Op, OpResult, Outcome, Request};
use crate::net::{
    self, Admission, AllowedParties, Connection, ConnectionClass, ConnectionHandler,
    ConnectionRejection, Hello, Net, NetSettings, Party, PartyRole, ResponseFuture, Tcp, Transport,
    TransportSecurity,
};
use crate::waiting::{LIMIT, wait_until};

const SESSION: SessionId = SessionId(7);

/// A fake member with no ledger.
#[derive(Default)]
struct ScriptedMember {
    /// The leader address that the member reports.
    leader: Mutex<Option<String>>,
    /// While this flag is set, the member closes any connection that sends `Attach`.
    closes_on_attach: AtomicBool,
    /// `OpenSession` requests block until this flag is true.
    may_open: watch::Sender<bool>,
    /// Number of `OpenSession` requests received.
    open_requests: AtomicU32,
    /// Number of `Attach` requests received.
    attach_requests: AtomicU32,
    /// Sessions attached to each connection, by connection ID.
    owned: Mutex<HashMap<u64, HashSet<SessionId>>>,
    last_connection: Mutex<Option<Connection>>,
}

impl ScriptedMember {
    fn attach(&self, connection: &Connection, sessions: impl IntoIterator<Item = SessionId>) {
        self.owned.lock().unwrap().entry(connection.id()).or_default().extend(sessions);
        *self.last_connection.lock().unwrap() = Some(connection.clone());
    }

    fn owns(&self, connection: &Connection, session: SessionId) -> bool {
        self.owned
            .lock()
            .unwrap()
            .get(&connection.id())
            .is_some_and(|owned| owned.contains(&session))
    }

    async fn run(&self, from: &Connection, request: &Request) -> OpResult {
        match request.op {
            Op::OpenSession { .. } => {
                self.open_requests.fetch_add(1, SeqCst);
                drop(self.may_open.subscribe().wait_for(|may_open| *may_open).await);
                self.attach(from, [SESSION]);
                Ok(Outcome::Session { id: SESSION, remaining_ms: 1000 })
            }
            Op::Tick => Ok(Outcome::Ticked),
            _ if self.owns(from, request.session) => {
                Ok(Outcome::Renewed { remaining_ms: 1000, clock_ms: 0 })
            }
            _ => Err((&Error::new(Status::Refused, "belongs to another client")).into()),
        }
    }

    async fn respond(&self, from: Connection, message: ClientRequest) -> Result<ClientResponse> {
        let (mut results, mut query_result) = (Vec::new(), None);
        match message {
            ClientRequest::Run { ops, .. } => {
                for request in &ops {
                    results.push(self.run(&from, request).await);
                }
            }
            ClientRequest::Attach { sessions } => {
                self.attach_requests.fetch_add(1, SeqCst);
                if self.closes_on_attach.load(SeqCst) {
                    from.close(Status::Unavailable.into());
                }
                self.attach(&from, sessions.into_iter().map(|(session, _)| session));
            }
            ClientRequest::Query(ClientQuery::Members) => {
                query_result = Some(ClientQueryResult::Members(1, Vec::new()))
            }
            _ => {}
        }
        Ok(ClientResponse { leader: self.leader.lock().unwrap().clone(), results, query_result })
    }
}

struct ScriptedService(Arc<ScriptedMember>);

impl ConnectionHandler for ScriptedService {
    fn handle(&self, from: Connection, request: net::IncomingRequest) -> ResponseFuture {
        let (script, decoded) = (self.0.clone(), decode_request(&request.body));
        Box::pin(
            async move { encode_response(&script.respond(from, decoded?).await?).map(Into::into) },
        )
    }
}

struct OpenAdmission;

impl Admission for OpenAdmission {
    fn admit(&self, _: &Hello) -> std::result::Result<(), ConnectionRejection> {
        Ok(())
    }
}

pub(super) fn member_net(
    name: &str,
    level: FeatureLevel,
    transport: Arc<dyn Transport>,
    handler: Arc<dyn ConnectionHandler>,
) -> Net {
    let hello = Hello {
        protocol: level.0,
        protocol_min: net::PROTOCOL_MIN,
        cluster: "c".into(),
        incarnation: 0,
        party: Party::Node(name.into()),
        role: PartyRole::Member,
        disk_id: 1,
        instance_id: 1,
        class: ConnectionClass::Client,
        to: None,
        address: String::new(),
        has_acl_file: Default::default(),
    };
    let net = Net::new(net::NetSetup {
        transport,
        security: TransportSecurity::Loopback,
        hello,
        settings: NetSettings::default(),
        handler,
        admission: Arc::new(OpenAdmission),
        rng: Box::new(SeededRng::new(1)),
    });
    net.unwrap()
}

/// Starts a scripted member. The last element of the result is its listen address.
async fn start_member(name: &str) -> (Net, Arc<ScriptedMember>, String) {
    start_member_at_level(name, FeatureLevel::CURRENT).await
}

async fn start_member_at_level(
    name: &str,
    level: FeatureLevel,
) -> (Net, Arc<ScriptedMember>, String) {
    let script = Arc::new(ScriptedMember::default());
    let handler = Arc::new(ScriptedService(script.clone()));
    let net = member_net(name, level, Arc::new(Tcp::default()), handler);
    let address = net.listen("127.0.0.1:0", AllowedParties::All).await.unwrap();
    (net, script, address)
}

#[derive(Default)]
struct ClientProcess {
    sessions: Mutex<Vec<(SessionId, u128)>>,
    events_received: AtomicU32,
}

#[derive(Default)]
pub(super) struct ScriptedListener(Arc<ClientProcess>);

impl SessionListener for ScriptedListener {
    fn sessions(&self) -> Vec<(SessionId, u128)> {
        self.0.sessions.lock().unwrap().clone()
    }
    fn events(&self, events: Vec<SessionEvent>) {
        self.0.events_received.fetch_add(events.len() as u32, SeqCst);
    }
    fn reconnected(&self) {}
}

pub(super) fn link_options(
    addresses: &[&str],
    transport: Arc<dyn Transport>,
) -> ClusterLinkOptions {
    ClusterLinkOptions {
        cluster: "c".into(),
        name: "client".into(),
        instance_id: 1,
        addresses: addresses.iter().map(|address| address.to_string()).collect(),
        transport,
        security: TransportSecurity::Loopback,
        secret: None,
        breaker: crate::net::BreakerSettings::default(),
        rng: Box::new(SeededRng::new(2)),
        timeout: *LIMIT,
    }
}

/// Opens a link to the member at `address`. The link is leaked, so that a failing test terminates
/// even if the link hangs.
fn link(address: &str) -> (&'static ClusterLink, Arc<ClientProcess>) {
    let process = Arc::new(ClientProcess::default());
    let options = link_options(&[address], Arc::new(Tcp::default()));
    (
        Box::leak(Box::new(
            ClusterLink::open(options, Arc::new(ScriptedListener(process.clone()))).unwrap(),
        )),
        process,
    )
}

fn submit(
    link: &ClusterLink,
    process: &Arc<ClientProcess>,
    session: SessionId,
    op: Op,
) -> mpsc::Receiver<Result<Outcome>> {
    let ((sender, receiver), process) = (mpsc::channel(), process.clone());
    let done = move |_, result: Result<Outcome>| {
        if let Ok(Outcome::Session { id, .. }) = result {
            process.sessions.lock().unwrap().push((id, 1));
        }
        drop(sender.send(result));
    };
    link.submit(Request { session, seq: 0, op }, Box::new(done));
    receiver
}

#[test]
fn session_opened_on_previous_connection_is_reattached() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (start_member("a").await, start_member("b").await) });
    let (link, process) = link(&address);
    let opened = submit(
        link,
        &process,
        SessionId(0),
        Op::OpenSession { secret: 1, name: "s".into(), ttl_ms: 1000 },
    );
    wait_until("the OpenSession request arrives", || first.open_requests.load(SeqCst) > 0);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the client attaches to the second member", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attach_requests.load(SeqCst) > 0
    });
    first.may_open.send_replace(true);
    let Outcome::Session { id, .. } = opened.recv_timeout(*LIMIT).unwrap().unwrap() else {
        panic!("no session")
    };
    let renewed = submit(link, &process, id, Op::RenewSession).recv_timeout(*LIMIT).unwrap();
    assert!(matches!(renewed, Ok(Outcome::Renewed { .. })), "{renewed:?}");
    link.close();
}

#[test]
fn link_fails_over_from_suspected_member() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (start_member("a").await, start_member("b").await) });
    let (link, process) = link(&address);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the leader is used", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attach_requests.load(SeqCst) > 0
    });
    wait_until("the connection", || link.member().as_deref() == Some("b"));
    *first.leader.lock().unwrap() = None;
    link.fail_over_from("a");
    assert_eq!(link.member().as_deref(), Some("b"), "the current member is not the suspected one");
    link.fail_over_from("b");
    wait_until("the other member is used", || link.member().as_deref() == Some("a"));
    link.close();
}

#[test]
fn operation_unsupported_by_member_is_not_sent() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (_a, _, address) = runtime.block_on(start_member_at_level("a", FeatureLevel::FIRST));
    let (link, process) = link(&address);
    let key = Key::new(b"k").unwrap();
    let newer = Op::Annotate { key, token: Token(1), metadata: LATEST_LEVEL_MARKER.to_vec() };
    let rejected = submit(link, &process, SessionId(0), newer);
    let supported = submit(link, &process, SessionId(0), Op::Tick);
    let rejected = rejected.recv_timeout(*LIMIT).unwrap().unwrap_err();
    assert_eq!(rejected.status(), Status::Unsupported, "{rejected}");
    assert!(rejected.message().ends_with("upgrade a first"), "{rejected}");
    assert_eq!(supported.recv_timeout(*LIMIT).unwrap().unwrap(), Outcome::Ticked);
    link.close();
}

#[test]
fn failed_attach_falls_back_to_previous_member() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (start_member("a").await, start_member("b").await) });
    second.closes_on_attach.store(true, SeqCst);
    let (link, process) = link(&address);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the client attaches to the second member", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attach_requests.load(SeqCst) > 0
    });
    *first.leader.lock().unwrap() = None;
    let events = encode_events(&[SessionEvent::Granted(SESSION, 1, Token(1), 1000)]).unwrap();
    wait_until("events are received again", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        let connection = first.last_connection.lock().unwrap().clone().unwrap();
        drop(connection.send_event(EVENTS, &events));
        process.events_received.load(SeqCst) > 0
    });
    link.close();
}
