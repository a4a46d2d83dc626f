//! In-memory network for tests, with injectable delay, loss, partitions and connection resets.
//!
//! Connections behave like TCP: bytes arrive in order or not at all. A lost segment arrives after
//! the retransmission delay and holds up the segments behind it. A partitioned direction delivers
//! nothing, and its in-flight bytes arrive once the partition heals.
//!
//! All randomness comes from the test's RNG and all time from tokio's clock. With a paused clock,
//! runs with the same seed are identical.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::base::sync::lock;
use crate::base::{Error, Result, Rng, Status, simulated_thread};

use crate::net::now;
use crate::net::transport::{
    Duplex, InputWatch, Transport, TransportFuture, TransportListener, WatchedStream,
};

/// Maximum in-flight bytes per direction of a connection. Writers block at this limit.
const WINDOW: usize = 256 << 10;

/// Delay and loss for one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConditions {
    /// Minimum segment delay.
    pub delay_min: Duration,
    /// Maximum segment delay.
    pub delay_max: Duration,
    /// Number of segments per thousand that are lost and retransmitted.
    pub loss_per_mille: u16,
    /// Additional delay of a lost segment.
    pub retransmit: Duration,
}

impl Default for LinkConditions {
    fn default() -> LinkConditions {
        let delay = Duration::from_micros(50);
        LinkConditions {
            delay_min: delay,
            delay_max: delay,
            loss_per_mille: 0,
            retransmit: Duration::from_millis(200),
        }
    }
}

#[derive(Default)]
struct Pipe {
    from: String,
    to: String,
    segments: VecDeque<(Instant, VecDeque<u8>)>,
    bytes: usize,
    last: Option<Instant>,
    /// The writer has shut down. The reader sees EOF after the last byte.
    finished: bool,
    /// The connection was reset. Both sides see an error.
    broken: bool,
    reader: Option<Waker>,
    /// The thread that waits in [`InputWatch::wait`].
    borrower: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

struct AcceptQueue {
    listening: bool,
    /// ID of the latest listener. That of a crashed process may be dropped after its successor
    /// starts.
    listener: u64,
    dialled: VecDeque<(SimulatedStream, String)>,
    acceptor: Option<Waker>,
}

struct SimulatedNetworkState {
    rng: Box<dyn Rng>,
    default: LinkConditions,
    cut: BTreeSet<(String, String)>,
    /// Additional one-way delay of all links of a machine.
    latencies: BTreeMap<String, Duration>,
    listeners: BTreeMap<String, AcceptQueue>,
    pipes: BTreeMap<u64, Pipe>,
    next: u64,
    /// Connection attempts waiting for a partition to heal.
    blocked_dials: Vec<Waker>,
    delivered: u64,
}

impl SimulatedNetworkState {
    fn is_cut(&self, from: &str, to: &str) -> bool {
        !self.cut.is_empty() && self.cut.contains(&(from.to_owned(), to.to_owned()))
    }

    fn next_delay(&mut self, from: &str, to: &str) -> Duration {
        let latency = self.latencies.get(from).max(self.latencies.get(to)).copied();
        latency.unwrap_or_default() + self.random_delay()
    }

    fn random_delay(&mut self) -> Duration {
        let conditions = self.default;
        let spread = conditions.delay_max.saturating_sub(conditions.delay_min).as_nanos() as u64;
        let delay =
            conditions.delay_min + Duration::from_nanos(self.rng.below(spread.saturating_add(1)));
        if conditions.loss_per_mille > 0
            && self.rng.below(1000) < u64::from(conditions.loss_per_mille)
        {
            delay + conditions.retransmit
        } else {
            delay
        }
    }

    fn wake_all(&mut self) {
        self.blocked_dials.drain(..).for_each(Waker::wake);
        self.pipes.values_mut().for_each(Pipe::wake);
    }
}

/// A simulated network. Thread-safe, and clones share the same state.
#[derive(Clone)]
pub struct SimulatedNetwork(Arc<Mutex<SimulatedNetworkState>>);

impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        write!(f, "SimulatedNetwork({} pipes, cut {:?})", state.pipes.len(), state.cut)
    }
}

impl SimulatedNetwork {
    /// Creates an empty network with [`LinkConditions::default`]. `rng` drives all random choices.
    pub fn new(rng: Box<dyn Rng>) -> SimulatedNetwork {
        SimulatedNetwork(Arc::new(Mutex::new(SimulatedNetworkState {
            rng,
            default: LinkConditions::default(),
            cut: BTreeSet::new(),
            latencies: BTreeMap::new(),
            listeners: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next: 0,
            blocked_dials: Vec::new(),
            delivered: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, SimulatedNetworkState> {
        // A poisoned lock means that the simulation has already failed. The state is then read only
        // for the failure message.
        lock(&self.0)
    }

    /// Returns the transport for a machine. The machine's addresses have the form `name:anything`.
    pub fn host(&self, name: &str) -> Arc<dyn Transport> {
        Arc::new(SimulatedHost { network: self.clone(), name: name.to_owned() })
    }

    /// Sets the conditions of all links.
    pub fn set_default(&self, conditions: LinkConditions) {
        self.state().default = conditions;
    }

    /// Adds a one-way delay to all links of a machine.
    pub fn set_latency(&self, host: &str, latency: Duration) {
        self.state().latencies.insert(host.to_owned(), latency);
    }

    /// Returns the delay that `set_latency` has added.
    pub fn latency(&self, host: &str) -> Duration {
        self.state().latencies.get(host).copied().unwrap_or_default()
    }

    /// Returns the time that a segment would take, or `None` if either direction is blocked.
    pub fn delay(&self, from: &str, to: &str) -> Option<Duration> {
        let mut state = self.state();
        if state.is_cut(from, to) || state.is_cut(to, from) {
            return None;
        }
        Some(state.next_delay(from, to))
    }

    /// Blocks all traffic from `from` to `to` until healed. The opposite direction is unaffected.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.state().cut.insert((from.to_owned(), to.to_owned()));
    }

    /// Blocks all data between two machines until healed.
    pub fn cut(&self, a: &str, b: &str) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Heals both directions between two machines.
    pub fn heal(&self, a: &str, b: &str) {
        let mut state = self.state();
        state.cut.remove(&(a.to_owned(), b.to_owned()));
        state.cut.remove(&(b.to_owned(), a.to_owned()));
        state.wake_all();
    }

    /// Heals every link.
    pub fn heal_all(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.wake_all();
    }

    /// Resets every connection between two machines, as a firewall might.
    pub fn reset(&self, a: &str, b: &str) {
        let between =
            |pipe: &Pipe| (pipe.from == a && pipe.to == b) || (pipe.from == b && pipe.to == a);
        self.break_where(between);
    }

    /// Simulates a process crash on `host`: resets its connections and closes its listeners. A peer
    /// that is cut off sees the reset once the link heals.
    pub fn crash(&self, host: &str) {
        self.break_where(|pipe| pipe.from == host || pipe.to == host);
        let mut unaccepted = Vec::new();
        let mut state = self.state();
        for (address, queue) in &mut state.listeners {
            if host_of(address) == host {
                queue.listening = false;
                unaccepted.append(&mut Vec::from(std::mem::take(&mut queue.dialled)));
            }
        }
        state.wake_all();
        // Release the lock first, because dropping a connection takes the same lock.
        drop(state);
        drop(unaccepted);
    }

    fn break_where(&self, is_affected: impl Fn(&Pipe) -> bool) {
        for pipe in self.state().pipes.values_mut().filter(|pipe| is_affected(pipe)) {
            pipe.broken = true;
            pipe.wake();
        }
    }

    /// Returns the total bytes delivered. Tests check the total, so that they cannot pass without
    /// any traffic.
    pub fn delivered(&self) -> u64 {
        self.state().delivered
    }
}

fn host_of(address: &str) -> &str {
    address.split_once(':').map_or(address, |(host, _)| host)
}

struct SimulatedHost {
    network: SimulatedNetwork,
    name: String,
}

impl SimulatedHost {
    /// Simulates the TCP handshake: waits one round trip, then until neither direction is
    /// partitioned.
    async fn handshake(&self, to: &str) {
        let delay = {
            let mut state = self.network.state();
            state.next_delay(&self.name, to) + state.next_delay(to, &self.name)
        };
        sleep(delay).await;
        poll_fn(|cx| {
            let mut state = self.network.state();
            if state.is_cut(&self.name, to) || state.is_cut(to, &self.name) {
                state.blocked_dials.push(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }
}

impl Transport for SimulatedHost {
    fn dial<'a>(&'a self, addresses: &'a [String]) -> TransportFuture<'a, Result<Box<dyn Duplex>>> {
        Box::pin(async move { Ok(self.dial_watched(addresses).await?.0) })
    }

    fn dial_watched<'a>(
        &'a self,
        addresses: &'a [String],
    ) -> TransportFuture<'a, Result<WatchedStream>> {
        let address = addresses[0].as_str();
        Box::pin(async move {
            let to = host_of(address);
            self.handshake(to).await;
            let mut state = self.network.state();
            let mut pipe = |from: &str, to: &str| {
                state.next += 1;
                let id = state.next;
                state.pipes.insert(
                    id,
                    Pipe { from: from.to_owned(), to: to.to_owned(), ..Pipe::default() },
                );
                id
            };
            let (outbound, inbound) = (pipe(&self.name, to), pipe(to, &self.name));
            let stream = |input, output, local: &str, remote: &str| SimulatedStream {
                local: local.to_owned(),
                remote: remote.to_owned(),
                network: self.network.clone(),
                input,
                output,
                timer: None,
                watch: Arc::new(SimulatedWatch {
                    network: self.network.clone(),
                    input,
                    task: Mutex::default(),
                    interruption: Notify::new(),
                }),
            };
            let (near, far) = (
                stream(inbound, outbound, &self.name, to),
                stream(outbound, inbound, to, &self.name),
            );
            let unaccepted = match state.listeners.get_mut(address) {
                Some(queue) if queue.listening => {
                    queue.dialled.push_back((far, self.name.clone()));
                    queue.acceptor.take().into_iter().for_each(Waker::wake);
                    None
                }
                _ => Some(far),
            };
            drop(state);
            match unaccepted {
                None => {
                    let watch = Arc::downgrade(&near.watch) as Weak<dyn InputWatch>;
                    Ok((Box::new(near) as Box<dyn Duplex>, Some(watch)))
                }
                Some(_) => Err(Error::new(
                    Status::Unavailable,
                    format!("cannot connect to {address}: connection refused"),
                )),
            }
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
    ) -> TransportFuture<'a, Result<Box<dyn TransportListener>>> {
        Box::pin(async move {
            // A simulated machine has one address.
            let address = &address.replace("0.0.0.0", &self.name);
            if host_of(address) != self.name {
                return Err(Error::invalid(
                    "listen",
                    format_args!("{address} is not an address of {}", self.name),
                ));
            }
            let mut state = self.network.state();
            state.next += 1;
            let id = state.next;
            let entry = state.listeners.entry(address.to_owned());
            let queue = entry.or_insert_with(|| AcceptQueue {
                listening: false,
                listener: id,
                dialled: VecDeque::new(),
                acceptor: None,
            });
            if std::mem::replace(&mut queue.listening, true) {
                return Err(Error::new(Status::Io, format!("{address} is in use")));
            }
            queue.listener = id;
            Ok(Box::new(SimulatedListener {
                id,
                network: self.network.clone(),
                address: address.to_owned(),
            }) as Box<dyn TransportListener>)
        })
    }

    fn is_port_closed<'a>(&'a self, address: &'a str) -> TransportFuture<'a, bool> {
        Box::pin(async move {
            self.handshake(host_of(address)).await;
            !self.network.state().listeners.get(address).is_some_and(|queue| queue.listening)
        })
    }

    fn is_local<'a>(&'a self, _: &'a str) -> TransportFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }
}

struct SimulatedListener {
    id: u64,
    network: SimulatedNetwork,
    address: String,
}

impl Drop for SimulatedListener {
    fn drop(&mut self) {
        let mut state = self.network.state();
        if state.listeners.get(&self.address).is_some_and(|queue| queue.listener != self.id) {
            return;
        }
        let queue = state.listeners.remove(&self.address);
        drop(state);
        // Drop outside the lock, because dropping an unaccepted connection takes the same lock.
        drop(queue);
    }
}

impl TransportListener for SimulatedListener {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn accept(&mut self) -> TransportFuture<'_, Result<(Box<dyn Duplex>, String)>> {
        Box::pin(poll_fn(|cx| {
            let mut state = self.network.state();
            let Some(queue) = state.listeners.get_mut(&self.address) else {
                return Poll::Pending;
            };
            match queue.dialled.pop_front() {
                Some((stream, from)) => {
                    Poll::Ready(Ok((Box::new(stream) as Box<dyn Duplex>, from)))
                }
                None => {
                    queue.acceptor = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        }))
    }
}

/// One end of a connection.
struct SimulatedStream {
    local: String,
    remote: String,
    network: SimulatedNetwork,
    input: u64,
    output: u64,
    timer: Option<Pin<Box<Sleep>>>,
    watch: Arc<SimulatedWatch>,
}

struct SimulatedWatch {
    network: SimulatedNetwork,
    input: u64,
    /// The waker of the stream's task, while the input is diverted.
    task: Mutex<Option<Waker>>,
    interruption: Notify,
}

impl SimulatedWatch {
    /// Returns when the next input arrives, if any is on its way.
    fn poll_arrival(&self, cx: &mut Context<'_>) -> Poll<Instant> {
        let mut state = self.network.state();
        let Some(pipe) = state.pipes.get_mut(&self.input) else { return Poll::Ready(now()) };
        pipe.borrower = Some(cx.waker().clone());
        pipe.segments.front().map_or(Poll::Pending, |(due, _)| Poll::Ready(*due))
    }
}

impl InputWatch for SimulatedWatch {
    fn divert(&self) {
        let reader = self.network.state().pipes.get_mut(&self.input).and_then(|p| p.reader.take());
        if reader.is_some() {
            *lock(&self.task) = reader;
        }
    }

    fn restore(&self) {
        lock(&self.task).take().into_iter().for_each(Waker::wake);
    }

    fn wait(&self, timeout: Duration) -> bool {
        let mut has_input = false;
        if simulated_thread::can_suspend() {
            simulated_thread::wait(timeout, async {
                let arrival =
                    async { sleep_until(poll_fn(|cx| self.poll_arrival(cx)).await).await };
                tokio::select! {
                    biased;
                    () = arrival => has_input = true,
                    () = self.interruption.notified() => {}
                }
            });
        }
        has_input
    }

    fn interrupt(&self) {
        self.interruption.notify_one();
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        let mut state = self.network.state();
        if let Some(output) = state.pipes.get_mut(&self.output) {
            output.finished = true;
            output.wake();
        }
        // From now on, the peer's writes fail.
        if let Some(mut input) = state.pipes.remove(&self.input) {
            input.wake();
        }
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let due = {
                let mut state = this.network.state();
                let state = &mut *state;
                let cut = state.is_cut(&this.remote, &this.local);
                let Some(pipe) = state.pipes.get_mut(&this.input) else {
                    return Poll::Ready(Err(reset()));
                };
                if pipe.broken && !cut {
                    return Poll::Ready(Err(reset()));
                }
                match pipe.segments.front_mut() {
                    None if pipe.finished && !cut => return Poll::Ready(Ok(())),
                    Some((due, bytes)) if !cut && *due <= now() => {
                        let part = bytes.as_slices().0;
                        let count = part.len().min(buf.remaining());
                        buf.put_slice(&part[..count]);
                        bytes.drain(..count);
                        if bytes.is_empty() {
                            pipe.segments.pop_front();
                        }
                        pipe.bytes -= count;
                        state.delivered += count as u64;
                        pipe.writer.take().into_iter().for_each(Waker::wake);
                        return Poll::Ready(Ok(()));
                    }
                    Some((due, _)) if !cut => {
                        pipe.reader = Some(cx.waker().clone());
                        *due
                    }
                    _ => {
                        pipe.reader = Some(cx.waker().clone());
                        return Poll::Pending;
                    }
                }
            };
            let timer = this.timer.insert(Box::pin(sleep_until(due)));
            std::task::ready!(timer.as_mut().poll(cx));
        }
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.state();
        let is_reset = state.pipes.get(&self.output).is_none_or(|pipe| pipe.broken);
        if is_reset && state.is_cut(&self.remote, &self.local) {
            return Poll::Ready(Ok(buf.len()));
        }
        let Some(pipe) = state.pipes.get(&self.output) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if pipe.broken || pipe.finished {
            return Poll::Ready(Err(reset()));
        }
        let space = WINDOW - pipe.bytes;
        let due = if space == 0 {
            None
        } else {
            Some(now() + state.next_delay(&self.local, &self.remote))
        };
        let Some(pipe) = state.pipes.get_mut(&self.output) else {
            return Poll::Ready(Err(reset()));
        };
        let Some(due) = due else {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let due = pipe.last.map_or(due, |last| due.max(last));
        let count = space.min(buf.len());
        pipe.last = Some(due);
        pipe.segments.push_back((due, buf[..count].iter().copied().collect()));
        pipe.bytes += count;
        pipe.reader.take().into_iter().chain(pipe.borrower.take()).for_each(Waker::wake);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(pipe) = self.network.state().pipes.get_mut(&self.output) {
            pipe.finished = true;
            pipe.wake();
        }
        Poll::Ready(Ok(()))
    }
}
