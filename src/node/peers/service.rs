//! [`PeerService`]: the task that drives the failure detector.
//!
//! It runs on a runtime of the engine. It reads the socket before it looks at deadlines, so that an
//! answer that has arrived counts, however late the task runs.

use std::sync::{Arc, Mutex, mpsc as channel};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Result, Rng, SystemRng};
use crate::membership::{
    Detector, DetectorOptions, Directory, GossipInput, GossipOutputs, GossipRejection, ListedHost,
    MESSAGE_MAX, OwnListing, PeerChange, PeerRecord,
};
use crate::net::{DATAGRAM_MAX, DatagramSealer, Datagrams, DropCounts, DropReason, ENVELOPE};

const _: () = assert!(MESSAGE_MAX + ENVELOPE == DATAGRAM_MAX);

/// Most datagrams that are read before deadlines have their turn.
const TURN: usize = 256;
/// Rest after that many datagrams. Whoever floods the socket must not keep the engine from the
/// runtime's thread.
const REST: Duration = Duration::from_millis(10);
/// Most doubts that wait for the task.
const DOUBTS_MAX: usize = 256;
/// Shortest time between two requests for a newer directory, ms.
const ASK_EVERY_MS: u64 = 1_000;
/// Longest time for which closing waits until the socket is closed.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Settings of a [`PeerService`].
pub struct PeerSettings {
    /// Name of the cluster, the same on all processes. Datagrams of other clusters are dropped.
    pub cluster: String,
    /// Settings of the failure detector.
    pub detector: DetectorOptions,
    /// Clock that measures deadlines.
    pub clock: Arc<dyn Clock>,
    /// Called when peers have a newer directory or another key, at most once a second. Must not
    /// block.
    pub ask_for_directory: Box<dyn Fn() + Send + Sync>,
    /// Called with the name of a peer that has stopped answering. Must not block.
    pub on_silence: Box<dyn Fn(&str) + Send + Sync>,
}

/// Receives the present state of each peer, then every change, in order. It is called on a thread
/// of the library, which it must not block. It must not add or remove subscribers.
pub type PeerSubscriber = Box<dyn Fn(&PeerChange) + Send + Sync>;

struct PeerServiceState {
    detector: Detector,
    sealer: DatagramSealer,
    drops: DropCounts,
    sent: u64,
    received: u64,
    /// Time of the latest request for a newer directory, ms.
    asked_ms: Option<u64>,
}

#[derive(Default)]
struct PeerSubscribers {
    list: Vec<(u64, PeerSubscriber)>,
    last_id: u64,
    /// The task has ended, so that nothing will change any more.
    is_closed: bool,
}

/// State that the service shares with its task.
struct PeerServiceCore {
    state: Mutex<PeerServiceState>,
    /// Locked before `state`, and while subscribers are called: each of them sees one order.
    subscribers: Mutex<PeerSubscribers>,
    clock: Arc<dyn Clock>,
    ask_for_directory: Box<dyn Fn() + Send + Sync>,
    on_silence: Box<dyn Fn(&str) + Send + Sync>,
}

/// Gossip of one process. Any thread may use it. Dropping it ends gossip.
pub struct PeerService {
    core: Arc<PeerServiceCore>,
    /// Brings the names of peers that may be gone to the task. Dropped to end the task.
    doubts: Mutex<Option<mpsc::Sender<String>>>,
    /// Disconnected once the task has ended.
    ended: Mutex<channel::Receiver<()>>,
}

impl PeerService {
    /// Starts the task on `runtime`, for the process that the ledger lists as `own`. The sender of
    /// `directory` publishes every change of the ledger's list.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] when the system gives no random numbers.
    pub fn start(
        settings: PeerSettings,
        own: ListedHost,
        datagrams: Arc<dyn Datagrams>,
        runtime: Handle,
        directory: watch::Receiver<Arc<Directory>>,
    ) -> Result<PeerService> {
        let mut rng = SystemRng::new()?;
        let now_ms = settings.clock.boottime_ns() / NS_PER_MS;
        let state = PeerServiceState {
            detector: Detector::new(now_ms, settings.detector, &own, rng.next_u64()),
            sealer: DatagramSealer::new(&settings.cluster, &own.name, rng.next_u64()),
            drops: DropCounts::default(),
            sent: 0,
            received: 0,
            asked_ms: None,
        };
        let core = Arc::new(PeerServiceCore {
            state: Mutex::new(state),
            subscribers: Mutex::default(),
            clock: settings.clock,
            ask_for_directory: settings.ask_for_directory,
            on_silence: settings.on_silence,
        });
        let (doubts, doubted) = mpsc::channel(DOUBTS_MAX);
        let (end, ended) = channel::channel();
        let task = PeerTask { core: core.clone(), datagrams, _end: end };
        drop(runtime.spawn(task.run(directory, doubted)));
        Ok(PeerService { core, doubts: Mutex::new(Some(doubts)), ended: Mutex::new(ended) })
    }

    /// Returns the peers, by name.
    pub fn peers(&self) -> Vec<PeerRecord> {
        lock(&self.core.state).detector.peers(self.core.now_ms())
    }

    /// Adds a subscriber, and returns its number. It is told the present before the call returns,
    /// and dropped when gossip ends.
    pub fn watch(&self, subscriber: PeerSubscriber) -> u64 {
        let mut subscribers = lock(&self.core.subscribers);
        for PeerRecord { name, state, incarnation, .. } in self.peers() {
            subscriber(&PeerChange { name, old: None, now: state, incarnation });
        }
        subscribers.last_id += 1;
        let id = subscribers.last_id;
        if subscribers.is_closed {
            drop(subscribers);
            drop(subscriber);
        } else {
            subscribers.list.push((id, subscriber));
        }
        id
    }

    /// Removes a subscriber. It is not called any more once this has returned.
    pub fn unwatch(&self, id: u64) {
        let mut subscribers = lock(&self.core.subscribers);
        let at = subscribers.list.iter().position(|(known, _)| *known == id);
        let removed = at.map(|at| subscribers.list.remove(at));
        drop(subscribers);
        drop(removed);
    }

    /// Returns the time since which a peer has not answered this process, or has been dead or gone, by
    /// the clock of [`PeerService::now_ms`]. `None` while it answers, and while only others suspect
    /// it.
    pub fn silent_since_ms(&self, name: &str) -> Option<u64> {
        lock(&self.core.state).detector.silent_since_ms(name)
    }

    /// Returns the time, ms.
    pub fn now_ms(&self) -> u64 {
        self.core.now_ms()
    }

    /// Pings a peer, because it may be gone: a connection to it has ended, or others suspect it and
    /// this process needs it.
    pub fn doubt(&self, name: &str) {
        if let Some(doubts) = &*lock(&self.doubts) {
            // While the task is that far behind, a doubt more or less changes nothing.
            let _ = doubts.try_send(name.to_owned());
        }
    }

    /// Changes the key of this process's datagrams. Call this when the machine was restored from an
    /// image or cloned: two processes must not seal with the same key.
    pub fn renew_key(&self) {
        match SystemRng::new() {
            Ok(mut rng) => lock(&self.core.state).sealer.renew(rng.next_u64()),
            Err(error) => tracing::error!(%error, "the key of datagrams was not renewed"),
        }
    }

    /// Returns the state of gossip, for people and monitoring: revision of the directory, ids of
    /// the keys, listing, local health (0 is best), datagrams sent, received and dropped by reason.
    pub fn status(&self) -> Value {
        let state = lock(&self.core.state);
        let listing = match state.detector.listing() {
            OwnListing::Missing => "missing",
            OwnListing::Listed => "listed",
            OwnListing::Replaced => "replaced",
        };
        json!({
            "rev": state.detector.rev(),
            "keys": state.sealer.key_ids(),
            "key": state.sealer.key_in_use(),
            "listing": listing,
            "health": state.detector.health(),
            "sent": state.sent,
            "received": state.received,
            "dropped": state.drops.counts(),
            "skipped_claims": state.detector.skipped_claims(),
        })
    }

    /// Tells some peers that this process leaves, and closes the socket. Call this before the
    /// session is closed. Waits for at most a second. Subscribers are dropped. Closing twice is no
    /// error.
    pub fn close(&self) {
        drop(lock(&self.doubts).take());
        // Nothing is ever sent: the wait ends with the task.
        let _ = lock(&self.ended).recv_timeout(CLOSE_WAIT);
    }
}

impl PeerServiceCore {
    fn now_ms(&self) -> u64 {
        self.clock.boottime_ns() / NS_PER_MS
    }

    /// Drops the subscribers, those that are added later included.
    fn close_subscribers(&self) {
        let mut subscribers = lock(&self.subscribers);
        subscribers.is_closed = true;
        let list = std::mem::take(&mut subscribers.list);
        drop(subscribers);
        drop(list);
    }
}

impl PeerServiceState {
    /// Opens a datagram and passes its message on.
    fn receive(&mut self, now_ms: u64, datagram: &mut [u8]) -> GossipOutputs {
        self.received += 1;
        match self.sealer.open(datagram) {
            Ok(message) => self.detector.on(now_ms, GossipInput::Message(message)),
            Err(reason) => {
                self.drops.note(reason);
                GossipOutputs { is_behind: reason == DropReason::Key, ..GossipOutputs::default() }
            }
        }
    }

    fn adopt(&mut self, now_ms: u64, directory: &Directory) -> GossipOutputs {
        self.sealer.set_keys(&directory.keys.keys, directory.keys.in_use);
        self.detector.on(now_ms, GossipInput::Directory(directory))
    }
}

/// Task of a service. Dropping it, also with its runtime, closes the socket.
struct PeerTask {
    core: Arc<PeerServiceCore>,
    datagrams: Arc<dyn Datagrams>,
    /// Dropped last, after the socket.
    _end: channel::Sender<()>,
}

impl Drop for PeerTask {
    fn drop(&mut self) {
        self.core.close_subscribers();
    }
}

impl PeerTask {
    async fn run(
        self,
        mut directory: watch::Receiver<Arc<Directory>>,
        mut doubts: mpsc::Receiver<String>,
    ) {
        directory.mark_changed();
        loop {
            let is_flooded = self.receive() == TURN;
            let pause = self.reach_deadline();
            let pause = if is_flooded { REST } else { pause };
            tokio::select! {
                biased;
                doubted = doubts.recv() => {
                    self.step(|state, now_ms| match &doubted {
                        Some(name) => state.detector.on(now_ms, GossipInput::Doubt(name)),
                        None => state.detector.on(now_ms, GossipInput::Leave),
                    });
                    if doubted.is_none() {
                        return;
                    }
                }
                Ok(()) = directory.changed() => {
                    let latest = directory.borrow_and_update().clone();
                    self.step(|state, now_ms| state.adopt(now_ms, &latest));
                }
                () = self.datagrams.readable(), if !is_flooded => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Reads what has arrived. Returns the number of datagrams, at most [`TURN`].
    fn receive(&self) -> usize {
        let mut buffer = [0; DATAGRAM_MAX + 1];
        for count in 0..TURN {
            let Some(length) = self.datagrams.try_receive(&mut buffer) else { return count };
            self.step(|state, now_ms| state.receive(now_ms, &mut buffer[..length]));
        }
        TURN
    }

    /// Handles what is due. Returns the time until the next deadline.
    fn reach_deadline(&self) -> Duration {
        self.step(|state, now_ms| match state.detector.next_deadline_ms() {
            Some(due_ms) if due_ms <= now_ms => state.detector.on(now_ms, GossipInput::Deadline),
            _ => GossipOutputs::default(),
        });
        let due_ms = lock(&self.core.state).detector.next_deadline_ms();
        let due_ns = due_ms.map_or(u64::MAX, |ms| ms.saturating_mul(NS_PER_MS));
        Duration::from_nanos(due_ns.saturating_sub(self.core.clock.boottime_ns()))
    }

    /// Lets `input` change the state, and carries out what follows from it.
    fn step(&self, input: impl FnOnce(&mut PeerServiceState, u64) -> GossipOutputs) {
        let core = &*self.core;
        let subscribers = lock(&core.subscribers);
        let now_ms = core.now_ms();
        let mut state = lock(&core.state);
        let outputs = input(&mut state, now_ms);
        for rejection in outputs.rejected {
            state.drops.note(match rejection {
                GossipRejection::Malformed => DropReason::Malformed,
                GossipRejection::Former => DropReason::Former,
                GossipRejection::Unlisted => DropReason::Unlisted,
            });
        }
        for outgoing in outputs.messages {
            if let Some(datagram) = state.sealer.seal(&outgoing.to, &outgoing.message) {
                self.datagrams.send(&outgoing.address, &datagram);
                state.sent += 1;
            }
        }
        let may_ask = state.asked_ms.is_none_or(|asked_ms| asked_ms + ASK_EVERY_MS <= now_ms);
        let asks = outputs.is_behind && may_ask;
        if asks {
            state.asked_ms = Some(now_ms);
        }
        drop(state);
        for change in &outputs.changes {
            subscribers.list.iter().for_each(|(_, subscriber)| subscriber(change));
        }
        drop(subscribers);
        outputs.silent.iter().for_each(|name| (core.on_silence)(name));
        if asks {
            (core.ask_for_directory)();
        }
    }
}
