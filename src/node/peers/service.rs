//! [`PeerService`]: the task that drives the failure detector (`crate::gossip`). The detector
//! learns its peers and encryption keys from the directory (see `directory`).
//!
//! The task runs on the engine's runtime. The task reads the socket before checking probe
//! deadlines. So even if the task is scheduled late, a probe whose response has already arrived
//! does not time out.

use std::sync::{Arc, Mutex, mpsc as channel};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Clock, Result, Rng, SystemRng, task, watch};
use crate::gossip::{
    Detector, DetectorOptions, Directory, GossipInput, GossipOutputs, GossipRejection, ListedHost,
    MESSAGE_MAX, OwnListing, PeerChange, PeerRecord,
};
use crate::net::{DATAGRAM_MAX, DatagramSealer, Datagrams, DropCounts, DropReason, ENVELOPE};

const _: () = assert!(MESSAGE_MAX + ENVELOPE == DATAGRAM_MAX);

/// Maximum number of datagrams read between deadline checks.
const RECEIVE_BATCH_MAX: usize = 256;
/// Pause after a full batch, so that a datagram flood cannot starve the engine of its runtime
/// thread.
const FLOOD_PAUSE: Duration = Duration::from_millis(10);
/// Capacity of the queue of probe requests.
const PROBE_QUEUE_CAPACITY: usize = 256;
/// Minimum interval between directory refresh requests.
const REFRESH_INTERVAL_MIN_MS: u64 = 1_000;
/// Maximum time that `close` waits for the socket to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Settings of a [`PeerService`].
pub struct PeerSettings {
    /// Name of the cluster, the same on all processes. Datagrams of other clusters are dropped.
    pub cluster: String,
    /// Failure detector settings.
    pub detector: DetectorOptions,
    /// Clock used for deadlines.
    pub clock: Arc<dyn Clock>,
    /// Requests a reread of the directory. Called at most once per second, when a peer has a newer
    /// directory or uses a key that this process does not know. Must not block.
    pub refresh_directory: Box<dyn Fn() + Send + Sync>,
    /// Called with the name of a peer that has become unreachable. Must not block.
    pub on_unreachable: Box<dyn Fn(&str) + Send + Sync>,
}

/// Receives each peer's current state, then every change in order. Runs on a library thread, and
/// must not block or add or remove subscribers.
pub type PeerSubscriber = Box<dyn Fn(&PeerChange) + Send + Sync>;

struct PeerServiceState {
    detector: Detector,
    sealer: DatagramSealer,
    /// Set while another process may have the sealer's key. Nothing is sent meanwhile.
    needs_rekey: bool,
    drops: DropCounts,
    sent: u64,
    received: u64,
    /// Time of the last directory refresh request.
    last_refresh_ms: Option<u64>,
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
    /// This mutex is locked before `state`. It is held while calling subscribers so that all
    /// subscribers see the changes in the same order.
    subscribers: Mutex<PeerSubscribers>,
    clock: Arc<dyn Clock>,
    refresh_directory: Box<dyn Fn() + Send + Sync>,
    on_unreachable: Box<dyn Fn(&str) + Send + Sync>,
}

/// The gossip section of a node's status.
#[derive(Clone, Debug, serde::Serialize)]
pub struct GossipStatus {
    /// Revision of the peer list.
    pub rev: u64,
    /// IDs of the installed keys.
    pub keys: Vec<u32>,
    /// ID of the key that encrypts outgoing datagrams.
    pub key: Option<u32>,
    /// Whether the peer list contains this process.
    pub listing: OwnListing,
    /// This process's own health score; lower is better.
    pub health: u64,
    /// Number of datagrams sent.
    pub sent: u64,
    /// Number of datagrams received.
    pub received: u64,
    /// Number of datagrams dropped, by reason.
    pub dropped: std::collections::BTreeMap<&'static str, u64>,
    /// Number of updates about peers that were ignored.
    pub skipped_claims: u64,
}

/// A process's gossip service. Thread-safe. Dropping it stops gossip.
pub struct PeerService {
    core: Arc<PeerServiceCore>,
    /// Sends the task the names of peers to probe. Dropping the sender stops the task.
    probes: Mutex<Option<mpsc::Sender<String>>>,
    /// This channel disconnects when the task exits.
    exited: Mutex<channel::Receiver<()>>,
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
            sealer: DatagramSealer::new(&settings.cluster, &own.name, rng.secret()? as u64),
            needs_rekey: false,
            drops: DropCounts::default(),
            sent: 0,
            received: 0,
            last_refresh_ms: None,
        };
        let core = Arc::new(PeerServiceCore {
            state: Mutex::new(state),
            subscribers: Mutex::default(),
            clock: settings.clock,
            refresh_directory: settings.refresh_directory,
            on_unreachable: settings.on_unreachable,
        });
        let (probes, probe_requests) = mpsc::channel(PROBE_QUEUE_CAPACITY);
        let (exit, exited) = channel::channel();
        let task = PeerTask { core: core.clone(), datagrams, _exit: exit };
        drop(task::spawn_on(&runtime, task.run(directory, probe_requests)));
        Ok(PeerService { core, probes: Mutex::new(Some(probes)), exited: Mutex::new(exited) })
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
            subscriber(&PeerChange { name, old: None, new: state, incarnation });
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
        let at = subscribers.list.iter().position(|(subscriber_id, _)| *subscriber_id == id);
        let removed = at.map(|at| subscribers.list.remove(at));
        drop(subscribers);
        drop(removed);
    }

    /// Returns the time at which a peer became unreachable from this process, was declared dead or
    /// left. The time is on the clock of [`PeerService::now_ms`]. Returns `None` if the peer is
    /// healthy or only suspected by other nodes.
    pub fn unreachable_since_ms(&self, name: &str) -> Option<u64> {
        lock(&self.core.state).detector.unreachable_since_ms(name)
    }

    /// Returns the service's current time (BOOTTIME), in ms.
    pub fn now_ms(&self) -> u64 {
        self.core.now_ms()
    }

    /// Probes a peer that may have failed. Call this, for example, when the connection to the peer
    /// closes, or when other nodes suspect a peer that this process depends on.
    pub fn probe(&self, name: &str) {
        if let Some(probes) = &*lock(&self.probes) {
            // If the queue is full, the task is so far behind that one more probe would not help.
            let _ = probes.try_send(name.to_owned());
        }
    }

    /// Rekeys this process's outgoing datagrams. Call it after the machine is restored or cloned,
    /// because two processes must never encrypt with the same key.
    pub fn rekey(&self) {
        if let Err(error) = lock(&self.core.state).rekey() {
            tracing::error!(%error, "cannot rekey gossip datagrams; sending none until it works");
        }
    }

    /// Returns the gossip status for monitoring: directory revision, key IDs, registration state,
    /// local health (0 is best), and counts of datagrams sent, received and dropped (by reason).
    pub fn status(&self) -> GossipStatus {
        let state = lock(&self.core.state);
        GossipStatus {
            rev: state.detector.rev(),
            keys: state.sealer.key_ids(),
            key: state.sealer.key_in_use(),
            listing: state.detector.listing(),
            health: state.detector.health(),
            sent: state.sent,
            received: state.received,
            dropped: state.drops.counts(),
            skipped_claims: state.detector.skipped_updates(),
        }
    }

    /// Announces this process's departure to some peers, closes the socket and drops the
    /// subscribers. Call it before closing the session. Blocks for at most one second. Idempotent.
    pub fn close(&self) {
        drop(lock(&self.probes).take());
        // Nothing is sent on this channel. It disconnects when the task exits.
        let _ = lock(&self.exited).recv_timeout(CLOSE_TIMEOUT);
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
    fn rekey(&mut self) -> Result<()> {
        self.needs_rekey = true;
        self.sealer.set_instance_id(SystemRng::new()?.secret()? as u64);
        self.needs_rekey = false;
        Ok(())
    }

    /// Decrypts a datagram and passes its message to the detector.
    fn receive(&mut self, now_ms: u64, datagram: &mut [u8]) -> GossipOutputs {
        self.received += 1;
        match self.sealer.open(datagram) {
            Ok(message) => self.detector.handle(now_ms, GossipInput::Message(message)),
            Err(reason) => {
                self.drops.record(reason);
                GossipOutputs {
                    is_directory_stale: reason == DropReason::Key,
                    ..GossipOutputs::default()
                }
            }
        }
    }

    fn apply_directory(&mut self, now_ms: u64, directory: &Directory) -> GossipOutputs {
        self.sealer.set_keys(&directory.keys.keys, directory.keys.in_use);
        self.detector.handle(now_ms, GossipInput::Directory(directory))
    }
}

/// The service's task. The socket closes when the task is dropped, which also happens when its
/// runtime shuts down.
struct PeerTask {
    core: Arc<PeerServiceCore>,
    datagrams: Arc<dyn Datagrams>,
    /// Dropping this sender signals that the task has exited. The field is last, so the socket is
    /// closed by then.
    _exit: channel::Sender<()>,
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
        mut probes: mpsc::Receiver<String>,
    ) {
        directory.mark_changed();
        loop {
            let is_flooded = self.receive() == RECEIVE_BATCH_MAX;
            let pause = self.fire_deadline();
            let pause = if is_flooded { FLOOD_PAUSE } else { pause };
            tokio::select! {
                biased;
                target = probes.recv() => {
                    self.step(|state, now_ms| match &target {
                        Some(name) => state.detector.handle(now_ms, GossipInput::ExtraProbe(name)),
                        None => state.detector.handle(now_ms, GossipInput::Leave),
                    });
                    if target.is_none() {
                        return;
                    }
                }
                Ok(()) = directory.changed() => {
                    let latest = directory.borrow_and_update().clone();
                    self.step(|state, now_ms| state.apply_directory(now_ms, &latest));
                }
                () = self.datagrams.readable(), if !is_flooded => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Processes up to [`RECEIVE_BATCH_MAX`] pending datagrams and returns their count.
    fn receive(&self) -> usize {
        let mut buffer = [0; DATAGRAM_MAX + 1];
        for count in 0..RECEIVE_BATCH_MAX {
            let Some(length) = self.datagrams.try_receive(&mut buffer) else { return count };
            self.step(|state, now_ms| state.receive(now_ms, &mut buffer[..length]));
        }
        RECEIVE_BATCH_MAX
    }

    /// Notifies the detector if its deadline has passed. Returns the time until its next deadline.
    fn fire_deadline(&self) -> Duration {
        self.step(|state, now_ms| match state.detector.next_deadline_ms() {
            Some(due_ms) if due_ms <= now_ms => {
                state.detector.handle(now_ms, GossipInput::Deadline)
            }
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
            state.drops.record(match rejection {
                GossipRejection::Malformed => DropReason::Malformed,
                GossipRejection::OldSession => DropReason::OldSession,
                GossipRejection::Unlisted => DropReason::Unlisted,
            });
        }
        let may_send = !state.needs_rekey || state.rekey().is_ok();
        for outgoing in outputs.messages.into_iter().filter(|_| may_send) {
            if let Some(datagram) = state.sealer.seal(&outgoing.to, &outgoing.message) {
                self.datagrams.send(&outgoing.address, &datagram);
                state.sent += 1;
            }
        }
        let may_refresh = state
            .last_refresh_ms
            .is_none_or(|last_refresh_ms| last_refresh_ms + REFRESH_INTERVAL_MIN_MS <= now_ms);
        let should_refresh = outputs.is_directory_stale && may_refresh;
        if should_refresh {
            state.last_refresh_ms = Some(now_ms);
        }
        drop(state);
        for change in &outputs.changes {
            subscribers.list.iter().for_each(|(_, subscriber)| subscriber(change));
        }
        drop(subscribers);
        outputs.unreachable.iter().for_each(|name| (core.on_unreachable)(name));
        if should_refresh {
            (core.refresh_directory)();
        }
    }
}
