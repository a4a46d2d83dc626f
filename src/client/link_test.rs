//! Tests of [`ClusterLink`] against scripted members.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use tokio::sync::watch;

use super::dispatch::SessionListener;
use super::link::{ClusterLink, ClusterLinkOptions};
use super::wire::{
    ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, NEWS, SessionEvent,
    decode_request, encode_events, encode_response,
};
use crate::base::{Error, FeatureLevel, Key, Result, SessionId, Status, SystemRng, Token};
use crate::ledger::{LATEST, Op, OpResult, Outcome, Request};
use crate::net::{
    self, Admission, AllowedParties, Connection, ConnectionClass, ConnectionHandler,
    ConnectionRefusal, Hello, Net, NetSettings, Party, PartyRole, ResponseFuture, Tcp,
    TransportSecurity,
};
use crate::waiting::{LIMIT, wait_until};

const SESSION: SessionId = SessionId(7);

/// A fake member with no ledger.
#[derive(Default)]
struct ScriptedMember {
    /// The leader address that the member reports.
    leader: Mutex<Option<String>>,
    /// While set, the member closes any connection that sends `Attach`.
    breaks: AtomicBool,
    /// `OpenSession` requests block until this is set.
    opens: watch::Sender<bool>,
    /// Number of `OpenSession` requests received.
    openings: AtomicU32,
    /// Number of `Attach` requests received.
    attached: AtomicU32,
    /// Sessions attached to each connection.
    owned: Mutex<HashMap<u64, HashSet<SessionId>>>,
    last: Mutex<Option<Connection>>,
}

impl ScriptedMember {
    fn own(&self, connection: &Connection, sessions: impl IntoIterator<Item = SessionId>) {
        self.owned.lock().unwrap().entry(connection.number()).or_default().extend(sessions);
        *self.last.lock().unwrap() = Some(connection.clone());
    }

    fn owns(&self, connection: &Connection, session: SessionId) -> bool {
        self.owned
            .lock()
            .unwrap()
            .get(&connection.number())
            .is_some_and(|owned| owned.contains(&session))
    }

    async fn run(&self, from: &Connection, request: &Request) -> OpResult {
        match request.op {
            Op::OpenSession { .. } => {
                self.openings.fetch_add(1, SeqCst);
                drop(self.opens.subscribe().wait_for(|opens| *opens).await);
                self.own(from, [SESSION]);
                Ok(Outcome::Session { id: SESSION, remaining_ms: 1000 })
            }
            Op::Tick => Ok(Outcome::Ticked),
            _ if self.owns(from, request.session) => {
                Ok(Outcome::Renewed { remaining_ms: 1000, clock_ms: 0 })
            }
            _ => Err((&Error::new(Status::Refused, "belongs to another client")).into()),
        }
    }

    async fn answer(&self, from: Connection, ask: ClientRequest) -> Result<ClientResponse> {
        let (mut told, mut view) = (Vec::new(), None);
        match ask {
            ClientRequest::Run { ops, .. } => {
                for request in &ops {
                    told.push(self.run(&from, request).await);
                }
            }
            ClientRequest::Attach { sessions } => {
                self.attached.fetch_add(1, SeqCst);
                if self.breaks.load(SeqCst) {
                    from.close(Status::Unavailable.into());
                }
                self.own(&from, sessions.into_iter().map(|(session, _)| session));
            }
            ClientRequest::Query(ClientQuery::Members) => {
                view = Some(ClientQueryResult::Members(1, Vec::new()))
            }
            _ => {}
        }
        Ok(ClientResponse {
            leader: self.leader.lock().unwrap().clone(),
            results: told,
            query_result: view,
        })
    }
}

struct ScriptedService(Arc<ScriptedMember>);

impl ConnectionHandler for ScriptedService {
    fn handle(&self, from: Connection, request: net::IncomingRequest) -> ResponseFuture {
        let (script, ask) = (self.0.clone(), decode_request(&request.body));
        Box::pin(async move { encode_response(&script.answer(from, ask?).await?).map(Into::into) })
    }
}

struct OpenAdmission;

impl Admission for OpenAdmission {
    fn admit(&self, _: &Hello) -> std::result::Result<(), ConnectionRefusal> {
        Ok(())
    }
}

/// Starts a scripted member. The last element of the result is its listen address.
async fn member(name: &str) -> (Net, Arc<ScriptedMember>, String) {
    member_of(name, FeatureLevel::OWN).await
}

async fn member_of(name: &str, level: FeatureLevel) -> (Net, Arc<ScriptedMember>, String) {
    let script = Arc::new(ScriptedMember::default());
    let hello = Hello {
        protocol: level.0,
        protocol_min: net::PROTOCOL_MIN,
        cluster: "c".into(),
        lineage: 0,
        party: Party::Node(name.into()),
        role: PartyRole::Member,
        disk_id: 1,
        instance: 1,
        class: ConnectionClass::Client,
        to: None,
        address: String::new(),
    };
    let net = Net::new(net::NetSetup {
        transport: Arc::new(Tcp::default()),
        security: TransportSecurity::Loopback,
        hello,
        settings: NetSettings::default(),
        service: Arc::new(ScriptedService(script.clone())),
        admission: Arc::new(OpenAdmission),
        rng: Box::new(SystemRng::new().unwrap()),
    });
    let net = net.unwrap();
    let address = net.listen("127.0.0.1:0", AllowedParties::Everybody).await.unwrap();
    (net, script, address)
}

#[derive(Default)]
struct ClientProcess {
    sessions: Mutex<Vec<(SessionId, u128)>>,
    heard: AtomicU32,
}

struct ScriptedListener(Arc<ClientProcess>);

impl SessionListener for ScriptedListener {
    fn sessions(&self) -> Vec<(SessionId, u128)> {
        self.0.sessions.lock().unwrap().clone()
    }
    fn news(&self, news: Vec<SessionEvent>) {
        self.0.heard.fetch_add(news.len() as u32, SeqCst);
    }
    fn reconnected(&self) {}
}

/// Opens a link to the member at `address`. The link is leaked, so that a failing test terminates
/// even if the link hangs.
fn link(address: &str) -> (&'static ClusterLink, Arc<ClientProcess>) {
    let process = Arc::new(ClientProcess::default());
    let options = ClusterLinkOptions {
        cluster: "c".into(),
        name: "client".into(),
        boot: 1,
        addresses: vec![address.to_owned()],
        transport: Arc::new(Tcp::default()),
        security: TransportSecurity::Loopback,
        secret: None,
        breaker: crate::net::BreakerSettings::default(),
        rng: Box::new(SystemRng::new().unwrap()),
        timeout: *LIMIT,
    };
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
    let ((tell, told), process) = (mpsc::channel(), process.clone());
    let done = move |_, answer: Result<Outcome>| {
        if let Ok(Outcome::Session { id, .. }) = answer {
            process.sessions.lock().unwrap().push((id, 1));
        }
        drop(tell.send(answer));
    };
    link.submit(Request { session, seq: 0, op }, Box::new(done));
    told
}

#[test]
fn a_session_that_was_opened_over_the_last_connection_goes_on_over_the_next() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (member("a").await, member("b").await) });
    let (link, process) = link(&address);
    let opened = submit(
        link,
        &process,
        SessionId(0),
        Op::OpenSession { nonce: 1, name: "s".into(), ttl_ms: 1000 },
    );
    wait_until("the OpenSession request arrives", || first.openings.load(SeqCst) > 0);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the client attaches to the second member", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attached.load(SeqCst) > 0
    });
    first.opens.send_replace(true);
    let Outcome::Session { id, .. } = opened.recv_timeout(*LIMIT).unwrap().unwrap() else {
        panic!("no session")
    };
    let renewed = submit(link, &process, id, Op::RenewSession).recv_timeout(*LIMIT).unwrap();
    assert!(matches!(renewed, Ok(Outcome::Renewed { .. })), "{renewed:?}");
    link.close();
}

#[test]
fn a_member_that_may_not_answer_is_left() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (member("a").await, member("b").await) });
    let (link, process) = link(&address);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the leader is used", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attached.load(SeqCst) > 0
    });
    wait_until("the connection", || link.member().as_deref() == Some("b"));
    *first.leader.lock().unwrap() = None;
    link.leave_member("a");
    assert_eq!(link.member().as_deref(), Some("b"), "the current member is not the suspected one");
    link.leave_member("b");
    wait_until("the other member is used", || link.member().as_deref() == Some("a"));
    link.close();
}

#[test]
fn an_operation_that_the_member_cannot_read_is_not_sent() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (_a, _, address) = runtime.block_on(member_of("a", FeatureLevel::FIRST));
    let (link, process) = link(&address);
    let key = Key::new(b"k").unwrap();
    let newer = Op::Annotate { key, token: Token(1), metadata: LATEST.to_vec() };
    let refused = submit(link, &process, SessionId(0), newer);
    let readable = submit(link, &process, SessionId(0), Op::Tick);
    let refused = refused.recv_timeout(*LIMIT).unwrap().unwrap_err();
    assert_eq!(refused.status(), Status::Unsupported, "{refused}");
    assert!(refused.message().ends_with("upgrade a first"), "{refused}");
    assert_eq!(readable.recv_timeout(*LIMIT).unwrap().unwrap(), Outcome::Ticked);
    link.close();
}

#[test]
fn a_member_that_breaks_off_leaves_the_link_with_the_one_before() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let ((_a, first, address), (_b, second, next)) =
        runtime.block_on(async { (member("a").await, member("b").await) });
    second.breaks.store(true, SeqCst);
    let (link, process) = link(&address);
    *first.leader.lock().unwrap() = Some(next);
    wait_until("the client attaches to the second member", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        second.attached.load(SeqCst) > 0
    });
    *first.leader.lock().unwrap() = None;
    let news = encode_events(&[SessionEvent::Granted(SESSION, 1, Token(1), 1000)]).unwrap();
    wait_until("events are received again", || {
        submit(link, &process, SessionId(0), Op::Tick).recv_timeout(*LIMIT).unwrap().unwrap();
        let asked = first.last.lock().unwrap().clone().unwrap();
        drop(asked.send_event(NEWS, &news));
        process.heard.load(SeqCst) > 0
    });
    link.close();
}
