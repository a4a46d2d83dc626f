//! State shared by all components of a node. It holds no direct references to sessions or gates.
//!
//! A node is running, closed (shut down) or *poisoned*: disabled by a fatal error, after which
//! every call except status and close fails.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::delivery::HostDelivery;
use super::denials::DenialLog;
use super::event::Event;
use super::reports::recent_events::EventHistory;
use super::stores::SessionSecretStore;
use super::subsystems::SubsystemRegistry;
use super::wake::WakeSignal;
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::TimeHistogram;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Clock, Config, Error, Moment, NodeId, Result, Rng, Status, process};
use crate::engine::{Engine, StorageStatus};
use crate::gate::EpochStore;
use crate::ledger::gossip::GossipSecret;
use crate::ledger::replication::NodeState;

const RUNNING: u8 = 0;
const CLOSED: u8 = 1;
const POISONED: u8 = 2;

/// A node's engine, clock, settings, callback delivery and lifecycle state.
pub(crate) struct NodeContext {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) engine: Engine,
    pub(super) delivery: HostDelivery,
    pub(super) history: EventHistory,
    /// Latency of successful lock requests that were allowed to wait.
    pub(super) acquire_latency: TimeHistogram,
    pub(super) wake: Arc<WakeSignal>,
    pub(crate) epochs: Arc<dyn EpochStore>,
    pub(crate) subsystems: SubsystemRegistry,
    /// Stores the default session's secret, with which the next process can take the session over
    /// (see `stores`). `None` unless the `take_over` setting is enabled.
    secrets: Option<SessionSecretStore>,
    /// `None` if the setting `exit_dir` is `off`.
    #[cfg(feature = "cluster")]
    pub(crate) exit_directory: Option<super::ExitDirectory>,
    /// Thread for writes to the data directory. `None` in a node that starts no threads
    /// (`Env::manual`), where each job runs on the thread that submits it.
    disk_jobs: Option<Arc<WorkerPool>>,
    /// Threads for one-off jobs, which may block indefinitely in host code.
    pub(crate) workers: Arc<WorkerPool>,
    /// Sessions that the keeper must process in its next iteration, identified by their node-local
    /// serial numbers.
    pub(super) urgent_sessions: Mutex<BTreeSet<u64>>,
    /// Number of releases that await a response. Closing the node waits for them.
    pub(super) releases_in_flight: AtomicUsize,
    pub(super) denials: DenialLog,
    /// Set while a shard host, the component that serves this node's shards, is running.
    pub(crate) has_replication_hosts: AtomicBool,
    /// Set when the machine is restored or cloned, until the hosts have registered as new ones.
    pub(crate) has_restored_hosts: AtomicBool,
    /// Set once any orchestrator has asked to register as a worker.
    #[cfg(feature = "cluster")]
    pub(crate) has_joined_as_worker: AtomicBool,
    /// `None` until a shutdown waits for the cluster.
    pub(super) cluster_contact: Arc<Mutex<Option<super::closing::ClusterContact>>>,
    /// The last version issued in a `RoutingChanged` event.
    pub(crate) routing_version: std::sync::atomic::AtomicU64,
    /// Set from the start of `Node::drain` until `Node::undrain`, and while the node is closing.
    /// During that time, gates do not request their leases.
    pub(crate) draining: AtomicBool,
    /// Why the `ops_listen` endpoint is not serving health probes, if the endpoint has failed.
    pub(super) ops_listen_error: OnceLock<Arc<Mutex<Option<String>>>>,
    /// This node's state in the replication table, if it runs a shard host.
    pub(crate) shard_node_state: Mutex<Option<NodeState>>,
    /// The groups whose primary is this node, and cannot store writes.
    pub(crate) unwritable_groups: Mutex<BTreeSet<String>>,
    generation: u64,
    lifecycle: AtomicU8,
    poison_reason: OnceLock<String>,
    rng: Mutex<Box<dyn Rng>>,
}

/// Arguments of [`NodeContext::new`].
pub(super) struct ContextParts {
    pub(super) id: NodeId,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) rng: Box<dyn Rng>,
    pub(super) delivery: HostDelivery,
    pub(super) engine: Engine,
    pub(super) epochs: Arc<dyn EpochStore>,
    pub(super) secrets: Option<SessionSecretStore>,
    #[cfg(feature = "cluster")]
    pub(super) exit_directory: Option<super::ExitDirectory>,
    pub(super) wake: Arc<WakeSignal>,
    /// The node starts no threads; see [`super::Env`].
    pub(super) manual: bool,
}

/// Handle to the node's random number generator. The handle locks the generator separately for each
/// number.
pub(super) struct NodeRng<'a>(&'a NodeContext);

impl Rng for NodeRng<'_> {
    fn next_u64(&mut self) -> u64 {
        self.0.with_rng(|rng| rng.next_u64())
    }

    fn secret(&mut self) -> Result<u128> {
        self.0.secret()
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
            acquire_latency: TimeHistogram::default(),
            wake: parts.wake,
            epochs: parts.epochs,
            subsystems: SubsystemRegistry::default(),
            secrets: parts.secrets,
            #[cfg(feature = "cluster")]
            exit_directory: parts.exit_directory,
            disk_jobs: (!parts.manual).then(|| WorkerPool::new("tenure-persist", 1)),
            workers: WorkerPool::unbounded("tenure-worker"),
            releases_in_flight: AtomicUsize::new(0),
            urgent_sessions: Mutex::default(),
            denials: DenialLog::default(),
            has_replication_hosts: AtomicBool::new(false),
            has_restored_hosts: AtomicBool::new(false),
            #[cfg(feature = "cluster")]
            has_joined_as_worker: AtomicBool::new(false),
            cluster_contact: Arc::default(),
            routing_version: Default::default(),
            draining: AtomicBool::new(false),
            ops_listen_error: OnceLock::new(),
            shard_node_state: Mutex::default(),
            unwritable_groups: Mutex::default(),
            generation: process::generation(),
            lifecycle: AtomicU8::new(RUNNING),
            poison_reason: OnceLock::new(),
            rng: Mutex::new(parts.rng),
        }
    }

    /// Returns whether the node accepts calls.
    #[inline]
    pub(super) fn is_running(&self) -> bool {
        process::is_generation(self.generation) && self.lifecycle.load(SeqCst) == RUNNING
    }

    /// Fails unless the node accepts calls.
    pub(crate) fn check(&self) -> Result<()> {
        process::check_generation(self.generation)?;
        match self.lifecycle.load(SeqCst) {
            RUNNING => Ok(()),
            CLOSED => Err(Error::new(Status::Closed, "the node has been closed")),
            _ => Err(Error::new(
                Status::Poisoned,
                format!("the node is poisoned: {}", self.poison_message().unwrap_or_default()),
            )),
        }
    }

    /// Delivers an event to the host and records it in the event history.
    pub(crate) fn emit(&self, event: Event) {
        self.history.record(&event, self.clock.realtime_ns() / NS_PER_MS);
        self.delivery.queue_event(event);
    }

    /// Records a cluster change in the event history.
    pub(super) fn record_cluster_change(&self, change: &str) {
        self.history.record_cluster_change(change, self.clock.realtime_ns() / NS_PER_MS);
    }

    /// Explains why a session is not open yet. If the cluster is unavailable, the message names the
    /// unreachable members, the causes and a remedy.
    #[cold]
    pub(super) fn explain_session_not_open(&self) -> String {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = self.engine.as_cluster() {
            return cluster.explain_unavailable().unwrap_or_else(|| {
                "the session is not open: the cluster has not responded yet, or the session has \
                 expired and is being reopened"
                    .to_owned()
            });
        }
        "the session is not open: it has expired and is being reopened".to_owned()
    }

    /// Returns the status of the node's storage. Returns `None` in a forked child, because reading
    /// the status takes a mutex. If another thread held that mutex during the fork, the child's
    /// copy stays locked forever.
    pub(super) fn storage(&self) -> Option<StorageStatus> {
        if self.is_forked() { None } else { self.engine.storage() }
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.config.number("request_timeout_ms").map_or(Duration::ZERO, Duration::from_millis)
    }

    pub(crate) fn is_forked(&self) -> bool {
        process::check_generation(self.generation).is_err()
    }

    /// Marks the node as closed. Returns true for the first caller only.
    pub(super) fn begin_close(&self) -> bool {
        self.lifecycle.swap(CLOSED, SeqCst) != CLOSED
    }

    /// Marks the node as poisoned. If the node is not running, returns false and changes nothing.
    pub(super) fn begin_poison(&self, reason: &str) -> bool {
        // The reason is stored first, because a call that sees the new state reports it.
        self.lifecycle.load(SeqCst) == RUNNING
            && self.poison_reason.set(reason.to_owned()).is_ok()
            && self.lifecycle.compare_exchange(RUNNING, POISONED, SeqCst, SeqCst).is_ok()
    }

    pub(super) fn poison_message(&self) -> Option<&str> {
        self.poison_reason.get().map(String::as_str)
    }

    pub(crate) fn with_rng<R>(&self, f: impl FnOnce(&mut dyn Rng) -> R) -> R {
        f(&mut **lock(&self.rng))
    }

    /// Like [`NodeContext::with_rng`], but holds the generator's lock only while one number is
    /// generated. Use it in long-running code.
    pub(super) fn rng(&self) -> NodeRng<'_> {
        NodeRng(self)
    }

    /// Returns when to retry, on `CLOCK_BOOTTIME`: after `limit`, less some [jitter](Rng::jitter).
    pub(super) fn retry_at_ns(&self, limit: Duration) -> u64 {
        self.now().boottime_ns.saturating_add(self.rng().jitter(limit).as_nanos() as u64)
    }

    /// Returns a number that tells one request from another. It may be predictable.
    pub(crate) fn nonce(&self) -> u128 {
        self.with_rng(|rng| (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64()))
    }

    /// See [`Rng::secret`].
    pub(super) fn secret(&self) -> Result<u128> {
        self.with_rng(|rng| rng.secret())
    }

    /// Generates a gossip encryption key.
    pub(super) fn gossip_secret(&self) -> Result<GossipSecret> {
        let mut secret = GossipSecret::default();
        for half in secret.0.chunks_exact_mut(16) {
            half.copy_from_slice(&self.secret()?.to_le_bytes());
        }
        Ok(secret)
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

    /// Drops the queued disk jobs and waits up to one second for the running job.
    pub(super) fn stop_disk_jobs(&self) {
        if let Some(pool) = &self.disk_jobs {
            pool.stop();
            pool.wait(Duration::from_secs(1));
        }
    }

    /// Returns whether [`NodeContext::persist_secret`] writes to disk for this session.
    pub(super) fn stores_secret_of(&self, session: &str) -> bool {
        self.secrets.is_some() && session == self.id.as_str()
    }

    /// Persists the default session's secret if `take_over` is enabled, so that the next process
    /// can take the session over. Must be called before the session is opened with that secret.
    /// Otherwise a crash could leave a live session whose secret is lost.
    pub(super) fn persist_secret(&self, session: &str, secret: u128) -> Result<()> {
        match &self.secrets {
            Some(secrets) if self.stores_secret_of(session) => secrets.put(secret),
            _ => Ok(()),
        }
    }

    pub(crate) fn now(&self) -> Moment {
        Moment::now(&*self.clock)
    }
}
