//! Simulated network between members. Each direction of each link can independently delay, drop,
//! duplicate and reorder messages, or be cut.
//!
//! The network carries whole consensus messages. Two members have a separate connection for each
//! lane. The framing and connection layers have their own simulated network in [`crate::net`].

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::counts::{Counts, Fault};
use super::trace::Trace;
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::{Error, Result, Rng, SeededRng, Status};
use crate::consensus::{
    ExitProbeFuture, MessageLane, PeerResponseFuture, PeerServer, PeerTransport,
};

/// Time for both endpoints to detect a broken connection.
const FAILURE_DETECTION_DELAY: Duration = Duration::from_millis(200);

/// One direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConfig {
    /// Whether all messages are dropped.
    pub is_cut: bool,
    /// Minimum and maximum delay in microseconds.
    pub delay: (u64, u64),
    /// Minimum and maximum extra delay, in microseconds, for responses to the client requests that
    /// a member forwards to the leader. This delay does not affect Raft elections.
    pub response_delay: (u64, u64),
    /// Messages dropped per thousand.
    pub loss_rate: u64,
    /// Messages duplicated per thousand.
    pub duplicate_rate: u64,
    /// Messages reordered per thousand. Such a message is delayed, so that messages on other
    /// connections overtake it.
    pub reorder_rate: u64,
}

impl Default for LinkConfig {
    fn default() -> LinkConfig {
        LinkConfig {
            is_cut: false,
            delay: (100, 1_000),
            response_delay: (0, 0),
            loss_rate: 0,
            duplicate_rate: 0,
            reorder_rate: 0,
        }
    }
}

#[derive(Clone)]
struct Endpoint {
    server: PeerServer,
    machine: SimulatedMachine,
    /// The error that stopped the member, if any. The member must send nothing afterwards.
    stop_error: Arc<Mutex<Option<Error>>>,
}

/// Orders a message after its predecessor on the same connection.
#[derive(Default)]
struct DeliveryOrder {
    predecessor: Option<oneshot::Receiver<()>>,
    /// Dropped when the destination starts handling the message, or when the message is lost.
    started_sender: Option<oneshot::Sender<()>>,
}

/// Delivers the response to the caller.
type ResponseSender = mpsc::UnboundedSender<Result<Bytes>>;

/// An ordered connection. Losing a message breaks the connection. All later messages are then also
/// lost, until the endpoints detect the failure and reconnect.
#[derive(Default)]
struct Connection {
    /// Arrival time of the last message. Later messages cannot arrive earlier.
    last_arrival: Option<Instant>,
    /// A channel that closes when the destination starts handling the last message. The next
    /// message waits for that, so even messages with the same arrival time stay in order.
    started_receiver: Option<oneshot::Receiver<()>>,
    is_broken: bool,
    generation: u64,
    pending: Vec<ResponseSender>,
}

struct State {
    rng: SeededRng,
    links: BTreeMap<(String, String), LinkConfig>,
    endpoints: BTreeMap<String, Endpoint>,
    connections: BTreeMap<(String, String, MessageLane), Connection>,
    violations: Vec<String>,
}

/// The network of a run. Clones share the same network.
#[derive(Clone)]
pub struct Net {
    state: Arc<Mutex<State>>,
    counts: Counts,
    trace: Trace,
}

impl Net {
    pub fn new(seed: u64, counts: Counts, trace: Trace) -> Net {
        let state = State {
            rng: SeededRng::new(seed),
            links: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            connections: BTreeMap::new(),
            violations: Vec::new(),
        };
        Net { state: Arc::new(Mutex::new(state)), counts, trace }
    }

    /// Returns the transport for member `name`.
    pub fn transport(&self, name: &str) -> Arc<dyn PeerTransport> {
        Arc::new(SimTransport { net: self.clone(), local_address: name.to_owned() })
    }

    /// Registers a process to serve requests at address `name`.
    pub fn serve(
        &self,
        name: &str,
        server: PeerServer,
        machine: &SimulatedMachine,
        stop_error: Arc<Mutex<Option<Error>>>,
    ) {
        let endpoint = Endpoint { server, machine: machine.clone(), stop_error };
        self.state.lock().unwrap().endpoints.insert(name.to_owned(), endpoint);
    }

    /// Unregisters the process at this address. Pending requests to that process fail.
    pub fn unregister(&self, name: &str) {
        let mut state = self.state.lock().unwrap();
        state.endpoints.remove(name);
        let connections = state.connections.iter_mut().filter(|((_, to, _), _)| to == name);
        let pending: Vec<ResponseSender> =
            connections.flat_map(|(_, c)| std::mem::take(&mut c.pending)).collect();
        // Notify peers only half of the time: a machine that loses power closes no connections.
        let others: Vec<PeerServer> = match state.rng.below(2) {
            0 => Vec::new(),
            _ => state.endpoints.values().map(|other| other.server.clone()).collect(),
        };
        others.iter().for_each(PeerServer::connection_lost);
        drop(tokio::spawn(async move {
            sleep(FAILURE_DETECTION_DELAY).await;
            fail_pending(pending);
        }));
    }

    /// Changes one direction of a link.
    pub fn update_link(&self, from: &str, to: &str, change: impl FnOnce(&mut LinkConfig)) {
        change(
            self.state.lock().unwrap().links.entry((from.to_owned(), to.to_owned())).or_default(),
        );
    }

    /// Heals all network faults.
    pub fn heal(&self) {
        self.state.lock().unwrap().links.clear();
    }

    /// Returns a description of each message that a member sent after it had stopped.
    pub fn violations(&self) -> Vec<String> {
        self.state.lock().unwrap().violations.clone()
    }

    /// Records a violation if `from` sends a request after it has stopped.
    fn check_sender_running(&self, from: &str, to: &str) {
        let mut state = self.state.lock().unwrap();
        let stop_error = state
            .endpoints
            .get(from)
            .and_then(|endpoint| endpoint.stop_error.lock().unwrap().clone());
        if let Some(reason) = stop_error {
            state
                .violations
                .push(format!("{from} sent a request to {to} after stopping: {reason}"));
        }
    }

    fn link(&self, from: &str, to: &str) -> LinkConfig {
        self.state
            .lock()
            .unwrap()
            .links
            .get(&(from.to_owned(), to.to_owned()))
            .copied()
            .unwrap_or_default()
    }

    /// Decides whether to drop a message.
    fn should_drop(&self, link: LinkConfig) -> bool {
        if link.is_cut {
            self.counts.record_fault(Fault::LinkDown);
            return true;
        }
        let is_lost =
            link.loss_rate > 0 && self.state.lock().unwrap().rng.below(1_000) < link.loss_rate;
        if is_lost {
            self.counts.record_fault(Fault::Loss);
        }
        is_lost
    }

    fn random_delay(&self, (from, to): (u64, u64)) -> Duration {
        Duration::from_micros(from + self.state.lock().unwrap().rng.below(to - from + 1))
    }

    /// Breaks a connection that lost a message, and schedules the reconnect.
    fn break_connection(&self, connection: &(String, String, MessageLane), generation: u64) {
        {
            let mut state = self.state.lock().unwrap();
            let state = state.connections.entry(connection.clone()).or_default();
            if state.generation != generation || std::mem::replace(&mut state.is_broken, true) {
                return;
            }
        }
        let (net, connection) = (self.clone(), connection.clone());
        drop(tokio::spawn(async move {
            sleep(FAILURE_DETECTION_DELAY).await;
            let pending = {
                let mut state = net.state.lock().unwrap();
                if let Some(sender) = state.endpoints.get(&connection.0) {
                    sender.server.connection_lost();
                }
                let state = state.connections.entry(connection).or_default();
                (state.is_broken, state.last_arrival, state.started_receiver, state.generation) =
                    (false, None, None, state.generation + 1);
                std::mem::take(&mut state.pending)
            };
            fail_pending(pending);
        }));
    }

    /// Schedules a request. Returns no item if the request is lost, two if it is duplicated, and
    /// otherwise one. Each item holds the arrival time, the number of times that the connection has
    /// reconnected, and the delivery order.
    fn schedule_arrivals(
        &self,
        from: &str,
        to: &str,
        lane: MessageLane,
        responder: &ResponseSender,
    ) -> Vec<(Instant, u64, DeliveryOrder)> {
        let (link, connection) = (self.link(from, to), (from.to_owned(), to.to_owned(), lane));
        let (generation, is_broken) = {
            let mut state = self.state.lock().unwrap();
            let state = state.connections.entry(connection.clone()).or_default();
            state.pending.retain(|responder| !responder.is_closed());
            state.pending.push(responder.clone());
            (state.generation, state.is_broken)
        };
        if is_broken || self.should_drop(link) {
            self.break_connection(&connection, generation);
            return Vec::new();
        }
        let mut arrives_at = Instant::now() + self.random_delay(link.delay);
        let mut state = self.state.lock().unwrap();
        if link.reorder_rate > 0 && state.rng.below(1_000) < link.reorder_rate {
            self.counts.record_fault(Fault::Reorder);
            arrives_at += Duration::from_micros(5_000 + state.rng.below(30_000));
        }
        // Like a real connection, deliver messages in order. Client requests are never duplicated,
        // but other messages may be.
        let is_duplicated = lane != MessageLane::Client
            && link.duplicate_rate > 0
            && state.rng.below(1_000) < link.duplicate_rate;
        let (started_sender, started_receiver) = oneshot::channel();
        let connection = state.connections.entry(connection).or_default();
        arrives_at = connection.last_arrival.map_or(arrives_at, |last| arrives_at.max(last));
        connection.last_arrival = Some(arrives_at);
        let mut copies = vec![(
            arrives_at,
            generation,
            DeliveryOrder {
                predecessor: connection.started_receiver.replace(started_receiver),
                started_sender: Some(started_sender),
            },
        )];
        if is_duplicated {
            self.counts.record_fault(Fault::Duplicate);
            copies.push((
                arrives_at + Duration::from_micros(state.rng.below(50_000)),
                generation,
                DeliveryOrder::default(),
            ));
        }
        if arrives_at > Instant::now() + Duration::from_millis(5) {
            self.counts.record_fault(Fault::Delay);
        }
        copies
    }

    /// Delivers one copy of a request and returns its response to the caller.
    async fn deliver(
        self,
        connection: (String, String, MessageLane),
        (arrives_at, generation, order): (Instant, u64, DeliveryOrder),
        body: Bytes,
        responder: ResponseSender,
    ) {
        let (from, to, lane) = connection.clone();
        sleep_until(arrives_at).await;
        if let Some(predecessor) = order.predecessor {
            // Resolves when the previous message is being handled or has been lost.
            let _ = predecessor.await;
        }
        if self.link(&from, &to).is_cut {
            self.counts.record_fault(Fault::LinkDown);
            return self.break_connection(&connection, generation);
        }
        self.trace.record(format_args!("{from}>{to} {} {:08x}", body.len(), crc32c::crc32c(&body)));
        let endpoint = self.state.lock().unwrap().endpoints.get(&to).cloned();
        let response = match endpoint {
            None => Err(Error::new(Status::Io, "connection refused")),
            Some(endpoint) => {
                let stop_error = endpoint.stop_error.lock().unwrap().clone();
                let mut serving = pin!(endpoint.machine.run(endpoint.server.serve(None, body)));
                let mut started_sender = order.started_sender;
                let response = poll_fn(|cx| {
                    let polled = serving.as_mut().poll(cx);
                    drop(started_sender.take());
                    polled
                })
                .await;
                if response.is_ok()
                    && let Some(reason) = stop_error
                {
                    self.state
                        .lock()
                        .unwrap()
                        .violations
                        .push(format!("{to} responded to {from} after stopping: {reason}"));
                }
                response
            }
        };
        let return_link = self.link(&to, &from);
        if self.should_drop(return_link) {
            return self.break_connection(&connection, generation);
        }
        let mut delay = self.random_delay(return_link.delay);
        if lane == MessageLane::Client && return_link.response_delay.1 > 0 {
            self.counts.record_fault(Fault::Delay);
            delay += self.random_delay(return_link.response_delay);
        }
        if return_link.reorder_rate > 0
            && self.state.lock().unwrap().rng.below(1_000) < return_link.reorder_rate
        {
            self.counts.record_fault(Fault::Reorder);
            delay += Duration::from_millis(20);
        }
        sleep(delay).await;
        if self.link(&to, &from).is_cut {
            self.counts.record_fault(Fault::LinkDown);
            return self.break_connection(&connection, generation);
        }
        // The caller may have timed out, or may already have a response to a duplicate.
        drop(responder.send(response));
    }
}

/// Fails pending requests with a connection error.
fn fail_pending(pending: Vec<ResponseSender>) {
    for responder in pending {
        // Callers that already have a response have dropped their receiver.
        let _ = responder.send(Err(Error::new(Status::Unavailable, "connection lost")));
    }
}

struct SimTransport {
    net: Net,
    local_address: String,
}

impl PeerTransport for SimTransport {
    fn has_exited(&self, _: &str, address: &str) -> ExitProbeFuture {
        let (net, me, address) = (self.net.clone(), self.local_address.clone(), address.to_owned());
        Box::pin(async move {
            let links = [net.link(&me, &address), net.link(&address, &me)];
            sleep(net.random_delay(links[0].delay)).await;
            // A firewall that cuts a link may also reject connections, so a live peer can appear
            // dead.
            links.iter().all(|link| link.is_cut)
                || !net.state.lock().unwrap().endpoints.contains_key(&address)
        })
    }

    fn call(
        &self,
        _name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        request_timeout: Duration,
    ) -> PeerResponseFuture {
        self.net.check_sender_running(&self.local_address, address);
        let body = Bytes::from(body);
        let (responder, mut receiver) = mpsc::unbounded_channel();
        for arrival in self.net.schedule_arrivals(&self.local_address, address, lane, &responder) {
            let connection = (self.local_address.clone(), address.to_owned(), lane);
            drop(tokio::spawn(self.net.clone().deliver(
                connection,
                arrival,
                body.clone(),
                responder.clone(),
            )));
        }
        Box::pin(async move {
            // Keep a sender alive, so that a lost message causes a timeout instead of an immediate
            // error.
            let _responder = responder;
            match timeout(request_timeout, receiver.recv()).await {
                Ok(Some(response)) => response,
                _ => Err(Error::new(Status::Unavailable, "request timed out")),
            }
        })
    }
}
