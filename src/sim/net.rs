//! Simulated network between members. Each direction of each link can independently delay, drop,
//! duplicate and reorder messages, or be cut.
//!
//! It carries whole consensus messages. The framing and connection layers have their own simulated
//! network in [`crate::net`].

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
use crate::base::{Error, Result, Rng, SeededRng, Status};
use crate::consensus::{
    GoneFuture, MessageLane, PeerResponseFuture, PeerServer, PeerTransport, SimulatedMachine,
};

/// Time for both endpoints to detect a broken connection.
const NOTICED: Duration = Duration::from_millis(200);

/// One direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way {
    /// Whether all messages are dropped.
    pub cut: bool,
    /// Minimum and maximum delay in microseconds.
    pub delay: (u64, u64),
    /// Minimum and maximum extra delay for responses to forwarded requests, in microseconds. Does
    /// not affect elections.
    pub answers: (u64, u64),
    /// Messages dropped per thousand.
    pub lost: u64,
    /// Messages duplicated per thousand.
    pub doubled: u64,
    /// Messages per thousand that are delayed enough to be overtaken by other connections.
    pub overtaken: u64,
}

impl Default for Way {
    fn default() -> Way {
        Way { cut: false, delay: (100, 1_000), answers: (0, 0), lost: 0, doubled: 0, overtaken: 0 }
    }
}

#[derive(Clone)]
struct Served {
    server: PeerServer,
    machine: SimulatedMachine,
    /// Set when the member has stopped. It must send nothing afterwards.
    ended: Arc<Mutex<Option<Error>>>,
}

/// Orders a message after its predecessor on the same connection.
#[derive(Default)]
struct Turn {
    before: Option<oneshot::Receiver<()>>,
    /// Dropped when the receiver starts handling the message, or when the message is lost.
    begin: Option<oneshot::Sender<()>>,
}

/// Delivers the response to the caller.
type Tell = mpsc::UnboundedSender<Result<Bytes>>;

/// An ordered connection. Losing a message breaks it, and all later messages are also lost until
/// the endpoints detect the failure and reconnect.
#[derive(Default)]
struct Connection {
    /// Arrival time of the last message. Later messages cannot arrive earlier.
    last: Option<Instant>,
    /// Closed when the receiver starts handling the last message. The next message waits for this,
    /// which preserves order even between messages with the same arrival time.
    begun: Option<oneshot::Receiver<()>>,
    broken: bool,
    number: u64,
    asking: Vec<Tell>,
}

struct State {
    rng: SeededRng,
    ways: BTreeMap<(String, String), Way>,
    served: BTreeMap<String, Served>,
    connections: BTreeMap<(String, String, MessageLane), Connection>,
    broken: Vec<String>,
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
            ways: BTreeMap::new(),
            served: BTreeMap::new(),
            connections: BTreeMap::new(),
            broken: Vec::new(),
        };
        Net { state: Arc::new(Mutex::new(state)), counts, trace }
    }

    /// Returns the transport for member `name`.
    pub fn wire(&self, name: &str) -> Arc<dyn PeerTransport> {
        Arc::new(Wire { net: self.clone(), me: name.to_owned() })
    }

    /// Registers a process to serve requests at address `name`.
    pub fn serve(
        &self,
        name: &str,
        server: PeerServer,
        machine: &SimulatedMachine,
        ended: Arc<Mutex<Option<Error>>>,
    ) {
        let served = Served { server, machine: machine.clone(), ended };
        self.state.lock().unwrap().served.insert(name.to_owned(), served);
    }

    /// Unregisters the process at this address. Its pending requests fail.
    pub fn leave(&self, name: &str) {
        let mut state = self.state.lock().unwrap();
        state.served.remove(name);
        let connections = state.connections.iter_mut().filter(|((_, to, _), _)| to == name);
        let asking: Vec<Tell> =
            connections.flat_map(|(_, c)| std::mem::take(&mut c.asking)).collect();
        // Notify peers only half of the time: a machine that loses power closes no connections.
        let others: Vec<PeerServer> = match state.rng.below(2) {
            0 => Vec::new(),
            _ => state.served.values().map(|other| other.server.clone()).collect(),
        };
        others.iter().for_each(PeerServer::connection_lost);
        drop(tokio::spawn(async move {
            sleep(NOTICED).await;
            fail(asking);
        }));
    }

    /// Changes one direction of a link.
    pub fn set(&self, from: &str, to: &str, change: impl FnOnce(&mut Way)) {
        change(
            self.state.lock().unwrap().ways.entry((from.to_owned(), to.to_owned())).or_default(),
        );
    }

    /// Heals all network faults.
    pub fn heal(&self) {
        self.state.lock().unwrap().ways.clear();
    }

    /// I-18: returns a description of each message that a member sent after it had stopped.
    pub fn broken(&self) -> Vec<String> {
        self.state.lock().unwrap().broken.clone()
    }

    /// Records a violation if `from` sends a request after it has stopped.
    fn hears(&self, from: &str, to: &str) {
        let mut state = self.state.lock().unwrap();
        let ended = state.served.get(from).and_then(|served| served.ended.lock().unwrap().clone());
        if let Some(why) = ended {
            state.broken.push(format!("I-18: {from} sent a request to {to} after stopping: {why}"));
        }
    }

    fn way(&self, from: &str, to: &str) -> Way {
        self.state
            .lock()
            .unwrap()
            .ways
            .get(&(from.to_owned(), to.to_owned()))
            .copied()
            .unwrap_or_default()
    }

    /// Decides whether to drop a message.
    fn loses(&self, way: Way) -> bool {
        if way.cut {
            self.counts.add(Fault::Cut);
            return true;
        }
        let lost = way.lost > 0 && self.state.lock().unwrap().rng.below(1_000) < way.lost;
        if lost {
            self.counts.add(Fault::Loss);
        }
        lost
    }

    fn delay(&self, (from, to): (u64, u64)) -> Duration {
        Duration::from_micros(from + self.state.lock().unwrap().rng.below(to - from + 1))
    }

    /// Breaks a connection that lost a message, and schedules the reconnect.
    fn breaks(&self, connection: &(String, String, MessageLane), number: u64) {
        {
            let mut state = self.state.lock().unwrap();
            let state = state.connections.entry(connection.clone()).or_default();
            if state.number != number || std::mem::replace(&mut state.broken, true) {
                return;
            }
        }
        let (net, connection) = (self.clone(), connection.clone());
        drop(tokio::spawn(async move {
            sleep(NOTICED).await;
            let asking = {
                let mut state = net.state.lock().unwrap();
                if let Some(sender) = state.served.get(&connection.0) {
                    sender.server.connection_lost();
                }
                let state = state.connections.entry(connection).or_default();
                (state.broken, state.last, state.begun, state.number) =
                    (false, None, None, state.number + 1);
                std::mem::take(&mut state.asking)
            };
            fail(asking);
        }));
    }

    /// Returns the arrival time, connection generation and ordering of each copy of a request. The
    /// result is empty if the request is lost.
    fn arrivals(
        &self,
        from: &str,
        to: &str,
        lane: MessageLane,
        tell: &Tell,
    ) -> Vec<(Instant, u64, Turn)> {
        let (way, connection) = (self.way(from, to), (from.to_owned(), to.to_owned(), lane));
        let (number, broken) = {
            let mut state = self.state.lock().unwrap();
            let state = state.connections.entry(connection.clone()).or_default();
            state.asking.retain(|tell| !tell.is_closed());
            state.asking.push(tell.clone());
            (state.number, state.broken)
        };
        if broken || self.loses(way) {
            self.breaks(&connection, number);
            return Vec::new();
        }
        let mut at = Instant::now() + self.delay(way.delay);
        let mut state = self.state.lock().unwrap();
        if way.overtaken > 0 && state.rng.below(1_000) < way.overtaken {
            self.counts.add(Fault::Reorder);
            at += Duration::from_micros(5_000 + state.rng.below(30_000));
        }
        // Like a real connection, deliver messages in order and never duplicate client requests.
        let doubled =
            lane != MessageLane::Client && way.doubled > 0 && state.rng.below(1_000) < way.doubled;
        let (begin, begun) = oneshot::channel();
        let connection = state.connections.entry(connection).or_default();
        at = connection.last.map_or(at, |last| at.max(last));
        connection.last = Some(at);
        let mut all = vec![(
            at,
            number,
            Turn { before: connection.begun.replace(begun), begin: Some(begin) },
        )];
        if doubled {
            self.counts.add(Fault::Duplicate);
            all.push((
                at + Duration::from_micros(state.rng.below(50_000)),
                number,
                Turn::default(),
            ));
        }
        if at > Instant::now() + Duration::from_millis(5) {
            self.counts.add(Fault::Delay);
        }
        all
    }

    /// Delivers one copy of a request and returns its response to the caller.
    async fn carry(
        self,
        connection: (String, String, MessageLane),
        (at, number, turn): (Instant, u64, Turn),
        body: Bytes,
        tell: Tell,
    ) {
        let (from, to, lane) = connection.clone();
        sleep_until(at).await;
        if let Some(before) = turn.before {
            // Resolves when the previous message is being handled or has been lost.
            let _ = before.await;
        }
        if self.way(&from, &to).cut {
            self.counts.add(Fault::Cut);
            return self.breaks(&connection, number);
        }
        self.trace.note(format_args!("{from}>{to} {} {:08x}", body.len(), crc32c::crc32c(&body)));
        let served = self.state.lock().unwrap().served.get(&to).cloned();
        let answer = match served {
            None => Err(Error::new(Status::Io, "connection refused")),
            Some(served) => {
                let ended = served.ended.lock().unwrap().clone();
                let mut serving = pin!(served.machine.run(served.server.serve(None, body)));
                let mut begin = turn.begin;
                let answer = poll_fn(|cx| {
                    let polled = serving.as_mut().poll(cx);
                    drop(begin.take());
                    polled
                })
                .await;
                if answer.is_ok()
                    && let Some(why) = ended
                {
                    self.state
                        .lock()
                        .unwrap()
                        .broken
                        .push(format!("I-18: {to} responded to {from} after stopping: {why}"));
                }
                answer
            }
        };
        let back = self.way(&to, &from);
        if self.loses(back) {
            return self.breaks(&connection, number);
        }
        let mut delay = self.delay(back.delay);
        if lane == MessageLane::Client && back.answers.1 > 0 {
            self.counts.add(Fault::Delay);
            delay += self.delay(back.answers);
        }
        if back.overtaken > 0 && self.state.lock().unwrap().rng.below(1_000) < back.overtaken {
            self.counts.add(Fault::Reorder);
            delay += Duration::from_millis(20);
        }
        sleep(delay).await;
        if self.way(&to, &from).cut {
            self.counts.add(Fault::Cut);
            return self.breaks(&connection, number);
        }
        // The caller may have timed out, or may already have a response to a duplicate.
        drop(tell.send(answer));
    }
}

/// Fails pending requests with a connection error.
fn fail(asking: Vec<Tell>) {
    for tell in asking {
        // Callers that already have a response have dropped their receiver.
        let _ = tell.send(Err(Error::new(Status::Unavailable, "connection lost")));
    }
}

struct Wire {
    net: Net,
    me: String,
}

impl PeerTransport for Wire {
    fn is_gone(&self, _: &str, address: &str) -> GoneFuture {
        let (net, me, address) = (self.net.clone(), self.me.clone(), address.to_owned());
        Box::pin(async move {
            let ways = [net.way(&me, &address), net.way(&address, &me)];
            sleep(net.delay(ways[0].delay)).await;
            // Whatever cuts a link may also reject connections, so a live peer can appear dead.
            ways.iter().all(|way| way.cut)
                || !net.state.lock().unwrap().served.contains_key(&address)
        })
    }

    fn call(
        &self,
        _name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        limit: Duration,
    ) -> PeerResponseFuture {
        self.net.hears(&self.me, address);
        let body = Bytes::from(body);
        let (tell, mut told) = mpsc::unbounded_channel();
        for arrival in self.net.arrivals(&self.me, address, lane, &tell) {
            let connection = (self.me.clone(), address.to_owned(), lane);
            drop(tokio::spawn(self.net.clone().carry(
                connection,
                arrival,
                body.clone(),
                tell.clone(),
            )));
        }
        Box::pin(async move {
            // Keep a sender alive, so that a lost message causes a timeout instead of an immediate
            // error.
            let _tell = tell;
            match timeout(limit, told.recv()).await {
                Ok(Some(answer)) => answer,
                _ => Err(Error::new(Status::Unavailable, "request timed out")),
            }
        })
    }
}
