//! The timing of hedged requests and retries, in virtual time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::link::{ScriptedListener, link_options, member_net};
use crate::base::{FeatureLevel, Result, SeededRng, SessionId, Status, task};
use crate::client::dispatch::{PendingOperation, RequestDispatcher, now};
use crate::client::link::{new_dispatcher, open_net};
use crate::client::wire::{
    ClientQuery, ClientRequest, ClientResponse, decode_request, encode_response,
};
use crate::ledger::{Op, Outcome, Request};
use crate::net::simulated_network::{LinkConditions, SimulatedNetwork};
use crate::net::{
    AllowedParties, Connection, ConnectionHandler, IncomingRequest, Net, ResponseFuture,
};

/// The default request timeout.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The behavior that all members share. They answer queries at once.
#[derive(Default)]
struct Members {
    commit_time: Duration,
    is_unavailable: AtomicBool,
    /// When each attempt of an operation arrived at any member.
    attempts: Mutex<Vec<Instant>>,
}

impl ConnectionHandler for Members {
    fn handle(&self, _: Connection, request: IncomingRequest) -> ResponseFuture {
        let mut response = ClientResponse { leader: None, results: Vec::new(), query_result: None };
        let mut delay = Duration::ZERO;
        if let ClientRequest::Run { .. } = decode_request(&request.body).unwrap() {
            self.attempts.lock().unwrap().push(now());
            if self.is_unavailable.load(SeqCst) {
                return Box::pin(async { Err(Status::Unavailable.into()) });
            }
            response.results.push(Ok(Outcome::Renewed { remaining_ms: 1_000, clock_ms: 0 }));
            delay = self.commit_time;
        }
        Box::pin(async move {
            sleep(delay).await;
            encode_response(&response).map(Into::into)
        })
    }
}

/// Two members and a client, which has measured one operation.
struct Rig {
    network: SimulatedNetwork,
    members: Arc<Members>,
    client: Arc<RequestDispatcher>,
    _nets: Vec<Net>,
}

impl Rig {
    async fn start(commit_time: Duration) -> Rig {
        let network = SimulatedNetwork::new(Box::new(SeededRng::new(1)));
        let members = Arc::new(Members { commit_time, ..Members::default() });
        let mut nets = Vec::new();
        for name in ["a", "b"] {
            let net = member_net(name, FeatureLevel::CURRENT, network.host(name), members.clone());
            net.listen(&format!("{name}:1"), AllowedParties::All).await.unwrap();
            nets.push(net);
        }
        let mut options = link_options(&["a:1", "b:1"], network.host("client"));
        options.timeout = TIMEOUT;
        let client = new_dispatcher(&options, Arc::new(ScriptedListener::default()));
        drop(client.net.set(open_net(options, &client).unwrap()));
        drop(task::spawn(client.clone().hand_over_overdue()));
        let rig = Rig { network, members, client, _nets: nets };
        rig.renew().await.unwrap();
        rig.members.attempts.lock().unwrap().clear();
        rig
    }

    fn send(&self, op: Op) -> oneshot::Receiver<Result<Outcome>> {
        let (sender, receiver) = oneshot::channel();
        let pending = PendingOperation {
            request: Request { session: SessionId(7), seq: 0, op },
            deadline: now() + TIMEOUT,
            done: Box::new(move |_, result| drop(sender.send(result))),
            attempts: 0,
        };
        self.client.start_batch(self.client.queue(), vec![pending], None);
        receiver
    }

    async fn renew(&self) -> Result<Outcome> {
        self.send(Op::RenewSession).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_silent_member_follows_the_latency() {
    for round_trip in [2, 80, 150].map(Duration::from_millis) {
        let rig = Rig::start(Duration::ZERO).await;
        let (delay_min, delay_max) = (round_trip / 2, round_trip / 2);
        rig.network.set_default(LinkConditions { delay_min, delay_max, ..Default::default() });
        rig.renew().await.unwrap();
        rig.network.cut("client", "a");
        let start = now();
        rig.renew().await.unwrap();
        // After the wait, the client must connect, attach its sessions and repeat the request.
        let limit = Duration::from_millis(400) + round_trip * 6;
        assert!(start.elapsed() < limit, "{round_trip:?}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_commits_between_quick_reads_are_not_hedged() {
    let rig = Rig::start(Duration::from_millis(1_200)).await;
    for _ in 0..10 {
        for _ in 0..20 {
            let read = ClientRequest::Query(ClientQuery::Members);
            rig.client.clone().send_with_retries(read).await.unwrap();
        }
        rig.renew().await.unwrap();
    }
    assert_eq!(rig.members.attempts.lock().unwrap().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn retries_have_jitter() {
    let rig = Rig::start(Duration::ZERO).await;
    rig.members.is_unavailable.store(true, SeqCst);
    assert_eq!(rig.renew().await.unwrap_err().status(), Status::Unavailable);
    let attempts = rig.members.attempts.lock().unwrap();
    let intervals: BTreeSet<_> = attempts.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(intervals.len() >= 8, "{intervals:?}");
}

#[tokio::test(start_paused = true)]
async fn stopped_borrower_delays_no_other_request() {
    for other in [Op::RenewSession, Op::Tick] {
        let commit_time = Duration::from_millis(20);
        let rig = Rig::start(commit_time).await;
        let _operation = rig.send(Op::Tick);
        let loan = rig.client.lend_input().unwrap();
        loan.input.divert();
        let start = now();
        rig.send(other.clone()).await.unwrap().unwrap();
        assert!(start.elapsed() < commit_time * 3 / 2, "{:?}", start.elapsed());
        drop(loan);
        let (_other, _operation) = (rig.send(other), rig.send(Op::Tick));
        assert!(rig.client.lend_input().is_none(), "a borrower could hold up the other response");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_sender_of_a_request_borrows_for_it() {
    let rig = Rig::start(Duration::from_millis(20)).await;
    let (_operation, client) = (rig.send(Op::Tick), rig.client.clone());
    assert!(std::thread::spawn(move || client.lend_input().is_none()).join().unwrap());
    assert!(rig.client.lend_input().is_some());
}

#[tokio::test(start_paused = true)]
async fn stopped_borrower_delays_an_operation_only_until_it_is_overdue() {
    let rig = Rig::start(Duration::ZERO).await;
    let (operation, start) = (rig.send(Op::Tick), now());
    let loan = rig.client.lend_input().unwrap();
    loan.input.divert();
    operation.await.unwrap().unwrap();
    assert!((100..110).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    assert_eq!(rig.members.attempts.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn closing_ends_a_first_attempt() {
    let rig = Rig::start(Duration::from_millis(20)).await;
    let mut operation = rig.send(Op::Tick);
    rig.client.close(&Status::Closed.into());
    assert_eq!(operation.try_recv().unwrap_err(), oneshot::error::TryRecvError::Closed);
}
