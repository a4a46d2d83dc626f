//! Context of a node: what every part of it needs. It knows none of them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::delivery::HostDelivery;
use super::event::Event;
use super::history::EventHistory;
use super::stores::SessionSecretStore;
use super::subsystems::SubsystemRegistry;
use super::wake::WakeSignal;
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::TimeHistogram;
use crate::base::process;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Clock, Config, Error, Moment, NodeId, Result, Rng, Status};
use crate::engine::{Engine, StorageStatus};
use crate::gate::EpochStore;
use crate::ledger::gossip::GossipSecret;
use crate::ledger::routes::NodeState;

const RUNNING: u8 = 0;
const CLOSED: u8 = 1;
const POISONED: u8 = 2;

/// Engine, clock and settings of a node, its delivery to the host, and whether it still accepts
/// calls.
pub(super) struct NodeContext {
    pub(super) id: NodeId,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) engine: Engine,
    pub(super) delivery: HostDelivery,
    /// The latest events.
    pub(super) history: EventHistory,
    /// Times from requests for locks that may wait to their grants.
    pub(super) acquire_times: TimeHistogram,
    pub(super) wake: Arc<WakeSignal>,
    /// Store for the epochs of gates.
    pub(super) epochs: Arc<dyn EpochStore>,
    pub(super) subsystems: SubsystemRegistry,
    /// Store for the secret of the node's own session, if the setting `take_over` asks for one.
    secrets: Option<SessionSecretStore>,
    /// Thread for writes to the data directory. `None` in a manually stepped node.
    disk_jobs: Option<Arc<WorkerPool>>,
    /// Threads for one-off jobs, which may block indefinitely in host code.
    pub(super) workers: Arc<WorkerPool>,
    /// Serial numbers of the sessions that the keeper must visit in its next round.
    pub(super) urgent_sessions: Mutex<BTreeSet<u64>>,
    /// Set while a host keeps shards on this node.
    pub(super) keeps_shards: AtomicBool,
    /// Set while the node hands over what it has, or is being closed: its gates campaign for no
    /// office.
    pub(super) draining: AtomicBool,
    /// Reason for which no probe is answered at the address of `ops_listen`.
    pub(super) ops_listen: OnceLock<Arc<Mutex<Option<String>>>>,
    /// Part that the table of shards gives this node, if a host keeps shards on it.
    pub(super) shard_duty: Mutex<Option<NodeState>>,
    generation: u64,
    life: AtomicU8,
    poison: OnceLock<String>,
    rng: Mutex<Box<dyn Rng>>,
}

/// Parts of which a [`NodeContext`] is made.
pub(super) struct ContextParts {
    pub(super) id: NodeId,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) rng: Box<dyn Rng>,
    pub(super) delivery: HostDelivery,
    pub(super) engine: Engine,
    pub(super) epochs: Arc<dyn EpochStore>,
    pub(super) secrets: Option<SessionSecretStore>,
    pub(super) wake: Arc<WakeSignal>,
    /// The node starts no threads; see [`super::Env`].
    pub(super) manual: bool,
}

/// Random numbers of a node. The generator is locked only while it gives one.
pub(super) struct NodeRng<'a>(&'a NodeContext);

impl Rng for NodeRng<'_> {
    fn next_u64(&mut self) -> u64 {
        self.0.with_rng(|rng| rng.next_u64())
    }
}

impl NodeContext {
    pub(super) fn new(parts: ContextParts) -> NodeContext {
        NodeContext {
            id: parts.id,
            config: parts.config,
            clock: parts.clock,
            engine: parts.engine,
            delivery: parts.delivery,
            history: EventHistory::default(),
            acquire_times: TimeHistogram::default(),
            wake: parts.wake,
            epochs: parts.epochs,
            subsystems: SubsystemRegistry::default(),
            secrets: parts.secrets,
            disk_jobs: (!parts.manual).then(|| WorkerPool::new("tenure-persist", 1)),
            workers: WorkerPool::unbounded("tenure-worker"),
            urgent_sessions: Mutex::default(),
            keeps_shards: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            ops_listen: OnceLock::new(),
            shard_duty: Mutex::default(),
            generation: process::generation(),
            life: AtomicU8::new(RUNNING),
            poison: OnceLock::new(),
            rng: Mutex::new(parts.rng),
        }
    }

    /// Returns whether the node accepts calls.
    #[inline]
    pub(super) fn is_running(&self) -> bool {
        process::is_generation(self.generation) && self.life.load(SeqCst) == RUNNING
    }

    /// Fails unless the node accepts calls.
    pub(super) fn check(&self) -> Result<()> {
        process::check_generation(self.generation)?;
        match self.life.load(SeqCst) {
            RUNNING => Ok(()),
            CLOSED => Err(Error::new(Status::Closed, "the node has been closed")),
            _ => Err(Error::new(
                Status::Poisoned,
                format!("the node is poisoned: {}", self.poison_text()),
            )),
        }
    }

    /// Delivers an event to the host, and remembers it for operators.
    pub(super) fn tell(&self, event: Event) {
        self.history.note(&event, self.clock.realtime_ns() / NS_PER_MS);
        self.delivery.event(event);
    }

    /// Remembers a change of the cluster for operators.
    pub(super) fn note_change(&self, change: &str) {
        self.history.note_change(change, self.clock.realtime_ns() / NS_PER_MS);
    }

    /// Explains why a session is not open yet: the members that are not reached, the reasons,
    /// and what to do about it.
    #[cold]
    pub(super) fn explain_unopened(&self) -> String {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = self.engine.as_cluster() {
            return cluster.explain_unavailable().unwrap_or_else(|| {
                "the session is not open: the cluster has not answered yet, or the session has \
                 expired and is being opened anew"
                    .to_owned()
            });
        }
        "the session is not open: it has expired and is being opened anew".to_owned()
    }

    /// Returns the state of the log. `None` in a forked child, where its locks may be held forever.
    pub(super) fn storage(&self) -> Option<StorageStatus> {
        if self.forked() { None } else { self.engine.storage() }
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.config.number("request_timeout_ms").map_or(Duration::ZERO, Duration::from_millis)
    }

    pub(super) fn forked(&self) -> bool {
        process::check_generation(self.generation).is_err()
    }

    /// Marks the node as closed. Returns true for the first caller only.
    pub(super) fn begin_close(&self) -> bool {
        self.life.swap(CLOSED, SeqCst) != CLOSED
    }

    /// Marks the node as poisoned: every call but status and close is refused from now on, with
    /// the cause `why`. Returns false, and does nothing, unless the node was running.
    pub(super) fn begin_poison(&self, why: &str) -> bool {
        let first = self.life.compare_exchange(RUNNING, POISONED, SeqCst, SeqCst).is_ok();
        if first {
            let _ = self.poison.set(why.to_owned());
        }
        first
    }

    pub(super) fn poison_text(&self) -> &str {
        self.poison.get().map_or("", String::as_str)
    }

    pub(super) fn with_rng<R>(&self, use_it: impl FnOnce(&mut dyn Rng) -> R) -> R {
        use_it(&mut **lock(&self.rng))
    }

    /// Returns the node's random numbers for a user who may take long between two of them.
    pub(super) fn rng(&self) -> NodeRng<'_> {
        NodeRng(self)
    }

    pub(super) fn nonce(&self) -> u128 {
        self.with_rng(|rng| rng.next_u128())
    }

    /// Makes a key for the datagrams of gossip.
    pub(super) fn gossip_secret(&self) -> GossipSecret {
        let mut secret = GossipSecret::default();
        for half in secret.0.chunks_exact_mut(16) {
            half.copy_from_slice(&self.nonce().to_le_bytes());
        }
        secret
    }

    /// Runs a job that waits for the disk, without blocking the calling thread.
    ///
    /// # Errors
    /// [`Status::Io`] if no thread can be started. The job is dropped.
    pub(super) fn run_disk_job(&self, job: impl FnOnce() + Send + 'static) -> Result<()> {
        let Some(pool) = &self.disk_jobs else {
            job();
            return Ok(());
        };
        pool.submit(Box::new(job))
    }

    /// Drops the queued disk jobs and waits briefly for the running one.
    pub(super) fn stop_disk_jobs(&self) {
        if let Some(pool) = &self.disk_jobs {
            pool.stop();
            pool.wait(Duration::from_secs(1));
        }
    }

    /// Returns whether [`NodeContext::remember_secret`] writes to disk for this session.
    pub(super) fn stores_secret_of(&self, session: &str) -> bool {
        self.secrets.is_some() && session == self.id.as_str()
    }

    /// Stores the nonce of the node's own session if the setting `take_over` asks for it, so
    /// that the next process can take the session over. Called before the session is opened with
    /// the nonce.
    pub(super) fn remember_secret(&self, session: &str, nonce: u128) -> Result<()> {
        match &self.secrets {
            Some(secrets) if self.stores_secret_of(session) => secrets.put(nonce),
            _ => Ok(()),
        }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::now(&*self.clock)
    }
}
