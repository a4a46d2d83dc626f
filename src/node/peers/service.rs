//! [`PeerService`]: the task that drives the failure detector.
//!
//! The task runs on the engine's runtime. It reads the socket before checking deadlines, so a
//! response that has already arrived still counts if the task is scheduled late.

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

/// Maximum number of datagrams read between deadline checks.
const TURN: usize = 256;
/// Pause after a full batch, so that a datagram flood cannot starve the engine of its runtime
/// thread.
const REST: Duration = Duration::from_millis(10);
/// Capacity of the queue of probe requests.
const DOUBTS_MAX: usize = 256;
/// Minimum interval between directory refresh requests.
const ASK_EVERY_MS: u64 = 1_000;
/// Maximum time that `close` waits for the socket to close.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Settings of a [`PeerService`].
pub struct PeerSettings {
    /// Name of the cluster, the same on all processes. Datagrams of other clusters are dropped.
    pub cluster: String,
    /// Failure detector settings.
    pub detector: DetectorOptions,
    /// Clock used for deadlines.
    pub clock: Arc<dyn Clock>,
    /// Called at most once per second when peers have a newer directory or an unknown key. Must not
    /// block.
    pub ask_for_directory: Box<dyn Fn() + Send + Sync>,
    /// Called with the name of a peer that has become unreachable. Must not block.
    pub on_silence: Box<dyn Fn(&str) + Send + Sync>,
}

/// Receives each peer's current state, then every change in order. Runs on a library thread, and
/// must not block or add or remove subscribers.
pub type PeerSubscriber = Box<dyn Fn(&PeerChange) + Send + Sync>;

struct PeerServiceState {
    detector: Detector,
    sealer: DatagramSealer,
    drops: DropCounts,
    sent: u64,
    received: u64,
    /// Time of the last directory refresh request.
    asked_ms: Option<u64>,
}

#[derive(Default)]
struct PeerSubscribers {
    list: Vec<(u64, PeerSubscriber)>,
    last_id: u64,
    /// Set once the task has exited.
    is_closed: bool,
}

/// State that the service shares with its task.
struct PeerServiceCore {
    state: Mutex<PeerServiceState>,
    /// Locked before `state`, and held while calling subscribers so that all see the same order.
    subscribers: Mutex<PeerSubscribers>,
    clock: Arc<dyn Clock>,
    ask_for_directory: Box<dyn Fn() + Send + Sync>,
    on_silence: Box<dyn Fn(&str) + Send + Sync>,
}

/// A process's gossip service. Thread-safe. Dropping it stops gossip.
pub struct PeerService {
    core: Arc<PeerServiceCore>,
    /// Sends the task the names of peers to probe. Dropping the sender stops the task.
    doubts: Mutex<Option<mpsc::Sender<String>>>,
    /// Disconnects when the task exits.
    ended: Mutex<channel::Receiver<()>>,
}

impl PeerService {
    /// Starts the task on `runtime`. `own` is this process's directory entry, and `directory` must
    /// receive every directory update from the ledger.
    ///
    /// # Errors
    /// [`crate::base::Status::Io`] if the system's random number generator is unavailable.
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

    /// Returns the peers, sorted by name.
    pub fn peers(&self) -> Vec<PeerRecord> {
        lock(&self.core.state).detector.peers(self.core.now_ms())
    }

    /// Adds a subscriber and returns its ID. The subscriber receives the current state before this
    /// returns, and is dropped when gossip stops.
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

    /// Removes a subscriber. It is never called after this returns.
    pub fn unwatch(&self, id: u64) {
        let mut subscribers = lock(&self.core.subscribers);
        let at = subscribers.list.iter().position(|(known, _)| *known == id);
        let removed = at.map(|at| subscribers.list.remove(at));
        drop(subscribers);
        drop(removed);
    }

    /// Returns when a peer became unreachable from this process, was declared dead or left, on the
    /// clock of [`PeerService::now_ms`]. Returns `None` if it is healthy or only suspected by other
    /// nodes.
    pub fn silent_since_ms(&self, name: &str) -> Option<u64> {
        lock(&self.core.state).detector.silent_since_ms(name)
    }

    /// Returns the service's current time (BOOTTIME), in ms.
    pub fn now_ms(&self) -> u64 {
        self.core.now_ms()
    }

    /// Probes a peer that may have failed, for example because its connection closed, or because
    /// others suspect it and this process depends on it.
    pub fn doubt(&self, name: &str) {
        if let Some(doubts) = &*lock(&self.doubts) {
            // If the queue is full, the task is so far behind that one more probe would not help.
            let _ = doubts.try_send(name.to_owned());
        }
    }

    /// Rekeys this process's outgoing datagrams. Call it after the machine is restored or cloned,
    /// because two processes must never encrypt with the same key.
    pub fn renew_key(&self) {
        match SystemRng::new() {
            Ok(mut rng) => lock(&self.core.state).sealer.renew(rng.next_u64()),
            Err(error) => tracing::error!(%error, "cannot rekey gossip datagrams"),
        }
    }

    /// Returns the gossip status for monitoring: directory revision, key IDs, registration state,
    /// local health (0 is best), and counts of datagrams sent, received and dropped (by reason).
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

    /// Announces this process's departure to some peers, closes the socket and drops the
    /// subscribers. Call it before closing the session. Blocks for at most one second. Idempotent.
    pub fn close(&self) {
        drop(lock(&self.doubts).take());
        // Nothing is sent on this channel. It disconnects when the task exits.
        let _ = lock(&self.ended).recv_timeout(CLOSE_WAIT);
    }
}

impl PeerServiceCore {
    fn now_ms(&self) -> u64 {
        self.clock.boottime_ns() / NS_PER_MS
    }

    /// Drops all current and future subscribers.
    fn close_subscribers(&self) {
        let mut subscribers = lock(&self.subscribers);
        subscribers.is_closed = true;
        let list = std::mem::take(&mut subscribers.list);
        drop(subscribers);
        drop(list);
    }
}

impl PeerServiceState {
    /// Decrypts a datagram and passes its message to the detector.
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

/// The service's task. Dropping it, directly or with its runtime, closes the socket.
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

    /// Processes up to [`TURN`] pending datagrams and returns their count.
    fn receive(&self) -> usize {
        let mut buffer = [0; DATAGRAM_MAX + 1];
        for count in 0..TURN {
            let Some(length) = self.datagrams.try_receive(&mut buffer) else { return count };
            self.step(|state, now_ms| state.receive(now_ms, &mut buffer[..length]));
        }
        TURN
    }

    /// Fires any expired deadline and returns the time until the next one.
    fn reach_deadline(&self) -> Duration {
        self.step(|state, now_ms| match state.detector.next_deadline_ms() {
            Some(due_ms) if due_ms <= now_ms => state.detector.on(now_ms, GossipInput::Deadline),
            _ => GossipOutputs::default(),
        });
        let due_ms = lock(&self.core.state).detector.next_deadline_ms();
        let due_ns = due_ms.map_or(u64::MAX, |ms| ms.saturating_mul(NS_PER_MS));
        Duration::from_nanos(due_ns.saturating_sub(self.core.clock.boottime_ns()))
    }

    /// Applies `input` to the state, then sends the resulting messages and notifications.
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
