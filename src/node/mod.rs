//! The public Rust API: nodes, sessions, locks, gates, elections and orchestrators.
//!
//! [`Node::open`] opens a ledger and starts the keeper thread, which renews sessions and refreshes
//! gates. A [`Session`] holds locks. A [`Gate`] admits writes only while this process holds a valid
//! lease. The *host* is the application that embeds the library.

mod assemble;
#[cfg(feature = "cluster")]
pub(crate) mod change_check;
#[cfg(feature = "cluster")]
mod claim_clock;
mod clocks;
mod closing;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod cluster_settings;
pub(crate) mod context;
pub(crate) mod convert;
mod core;
pub(crate) mod delivery;
mod denials;
#[cfg(feature = "cluster")]
mod drain;
pub(crate) mod event;
mod eventfd;
pub(crate) mod eviction;
#[cfg(feature = "cluster")]
pub(crate) mod exit_lock;
#[cfg(feature = "cluster")]
mod exit_watch;
pub(crate) mod gate;
mod granter;
mod keeper;
mod once;
pub(crate) mod options;
#[cfg(feature = "cluster")]
pub mod peers;
#[cfg(feature = "cluster")]
pub(crate) mod planner_election;
mod queue;
#[cfg(feature = "cluster")]
mod readiness;
pub(crate) mod reports;
#[cfg(feature = "cluster")]
mod rpc;
#[cfg(feature = "cluster")]
pub(crate) mod server_links;
pub(crate) mod session;
mod stores;
pub(crate) mod subsystems;
pub(crate) mod table_feed;
#[cfg(test)]
mod tests;
pub(crate) mod wake;
mod watch;

/// Synchronization primitives for `queue`. `tests::queue_model` replaces them with the primitives
/// of loom, a concurrency model checker.
mod sync {
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
}

pub use crate::base::histogram::DurationSummary;
#[cfg(feature = "cluster")]
pub use crate::client::Member;
#[cfg(feature = "cluster")]
pub use crate::consensus::{MEMBERS_MAX, ProposalCounts, RaftMetrics};
#[cfg(feature = "cluster")]
pub use crate::consensus::{SnapshotFile, SnapshotStatus, SurvivorStatus};
pub use crate::engine::EngineKind;
#[cfg(feature = "cluster")]
pub use crate::engine::{
    RestoreOptions, RestoredMember, SurvivorReport, inspect_survivor, recover_survivor,
    restore_snapshot,
};
#[cfg(feature = "cluster")]
pub use crate::gossip::{PeerChange, PeerState};
pub use crate::ledger::HANDOVER_RECORD_MAX;
pub use crate::ledger::{ACL_MAX, ClientUsage, HistoryRange, LockMode, REVOKE_REASON_MAX};
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub use crate::net::{
    CertificateUsage, ChainExpiry, check_certificate, check_external_chain, is_renewal_due,
    parse_private_key, parse_signing_key,
};
#[cfg(feature = "cluster")]
pub use crate::net::{
    ChainLink, ClientCertificate, MemberHealth, NextRenewal, Revocations, SecurityMode,
};
pub use clocks::ClockStatus;
#[cfg(feature = "cluster")]
pub use cluster::{GossipKeyChange, JOIN_TOKEN_TTL_MAX, JOIN_TOKEN_TTL_MIN};
pub use delivery::{EventListener, in_callback, set_in_callback};
#[cfg(feature = "cluster")]
pub use drain::DrainReport;
pub use event::{Event, LossReason};
pub use gate::{Gate, HeartbeatReceiver, PendingGrant};
pub use granter::{Granter, IssuedLease, LeaseGrant};
pub use once::JobTick;
pub use options::{
    Contenders, Holder, LOCK_DELAY_MAX, LocalHolder, LockInfo, LockOptions, LockTerms,
    METADATA_MAX, Renew, TTL_MAX, TTL_MIN, Waiter,
};
#[cfg(feature = "cluster")]
pub use peers::NodePeer;
#[cfg(feature = "cluster")]
pub use readiness::NotReady;
#[cfg(feature = "cluster")]
pub use reports::cluster_status::{ClusterRole, ClusterStatus, LogStatus, PendingStatus};
pub use reports::gate_leases::{GateLease, LeaseState};
pub use reports::ledger_events;
#[cfg(feature = "cluster")]
pub use reports::ledger_leases::LedgerLease;
#[cfg(feature = "cluster")]
pub use reports::node_report::{NodeMetrics, NodeReport, ProcessInfo};
pub use reports::recent_events::{EventLevel, EventScope, RecentEvent};
pub use reports::status::{AclMode, LockServiceStatus, NodeLifecycle, NodeStatus};
pub use session::{AcquireId, Election, Grant, LOSSES_MAX, Leader, Leadership, Session};
pub use subsystems::{REPLICAS_RESERVE, SESSIONS_RESERVE};
#[cfg(feature = "cluster")]
pub(crate) use watch::WatchSource;
pub use watch::{Watch, WatchEvent, WatchListener, WatchedHolder};

use std::any::Any;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use self::clocks::ClockMonitor;
use self::context::{ContextParts, NodeContext};
use self::core::{NodeCore, NodeEventSink};
use self::delivery::{DeliveryMode, HostDelivery, check_may_block};
#[cfg(feature = "cluster")]
use self::exit_lock::ExitDirectory;
#[cfg(feature = "cluster")]
use self::exit_watch::ExitWatch;
#[cfg(feature = "cluster")]
use self::peers::{GossipSettings, NodePeers};
#[cfg(feature = "cluster")]
use self::reports::node_report::OperationsState;
#[cfg(feature = "cluster")]
use self::server_links::ServerLinks;
use self::stores::{MachineGenerationStore, TakeOverPolicy};
use self::wake::WakeSignal;
use crate::base::key::KEY_MAX;
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::worker_pool::WorkerPool;
use crate::base::{
    Clock, Config, Error, Key, NodeId, Result, Rng, Status, SystemClock, SystemRng, process,
};
use crate::engine::lock_service::plug::LockService;
use crate::engine::{Engine, LedgerReader};
use crate::gate::GateStatus;
use crate::ledger::KeyPattern;

/// A node's clock, random number generator and threading mode. Simulations substitute their own.
pub struct Env {
    /// Time source.
    pub clock: Arc<dyn Clock>,
    /// Random number generator for nonces and generated names.
    pub rng: Box<dyn Rng>,
    /// If set, no keeper thread is started and the caller drives the node with [`Node::step`].
    pub manual: bool,
}

impl Env {
    /// Returns an environment that uses the system clocks and random number generator.
    ///
    /// # Errors
    /// [`Status::Io`] if the system's random number generator is unavailable.
    pub fn system() -> Result<Env> {
        Ok(Env { clock: Arc::new(SystemClock), rng: Box::new(SystemRng::new()?), manual: false })
    }
}

/// A thread-safe handle to a running node. Clones share the node. Dropping the last clone calls
/// [`Node::close`] with a timeout of one second.
///
/// The following common errors apply to all calls on a node and on the objects that it opens:
/// [`Status::Closed`], [`Status::Poisoned`] or [`Status::Forked`] if this process can no longer use
/// the node, and [`Status::Unavailable`] if the ledger does not respond in time.
#[derive(Clone)]
pub struct Node(pub(crate) Arc<OpenNode>);

pub(crate) struct OpenNode {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) core: Arc<NodeCore>,
    session: Session,
    pub(crate) keeper: Mutex<Option<JoinHandle>>,
    in_doubt_claims: once::InDoubtClaims,
    /// Serializes calls of [`Node::drain`].
    drain_lock: Mutex<()>,
    /// Set by [`Node::attach`] and dropped when the node closes.
    companion: Mutex<Option<Box<dyn Any + Send>>>,
    #[cfg(feature = "cluster")]
    pub(crate) operations: OperationsState,
    #[cfg(feature = "cluster")]
    server_links: Option<Arc<ServerLinks>>,
    #[cfg(feature = "cluster")]
    exit_watch: Option<ExitWatch>,
}

/// A handle that does not keep the node open.
#[derive(Clone)]
pub(crate) struct WeakNode(Weak<OpenNode>);

impl WeakNode {
    pub(crate) fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(Node)
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.0.context.id).finish_non_exhaustive()
    }
}

/// Close timeout when the last handle is dropped without an explicit [`Node::close`].
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

impl OpenNode {
    fn close(&self, timeout: Duration) -> Result<()> {
        let (context, core) = (&self.context, &self.core);
        let deadline = wake::Deadline::after(timeout);
        context.draining.store(true, SeqCst);
        // Close subsystems, such as orchestrators, first. Their running jobs still need locks and
        // gates in order to finish and record a result.
        let secured = context.subsystems.close_all(&context.id, &deadline);
        core.gates.close_all();
        // Closing a session frees its leases for a successor, so in-flight writes must finish
        // first. If the writes do not finish in time, the sessions are left to expire.
        let finished =
            context.check().is_err() || deadline.poll_until(|| core.gates.release_idle_leases());
        #[cfg(feature = "cluster")]
        if let Some(peers) = core.peers.get() {
            peers.close();
        }
        let recorded = finished
            && (context.check().is_err()
                || close_sessions(core, &deadline)
                || context.is_cluster_gone());
        #[cfg(feature = "cluster")]
        if let Some(links) = &self.server_links {
            links.close();
        }
        #[cfg(feature = "cluster")]
        if let Some(watch) = &self.exit_watch {
            watch.stop();
        }
        let first = context.begin_close();
        core.end_waits();
        context.wake.stop();
        let keeper = lock(&self.keeper).take();
        if let Some(keeper) = keeper
            && keeper.join().is_err()
        {
            tracing::error!("the keeper thread panicked");
        }
        if first {
            context.workers.retire();
            context.stop_disk_jobs();
            context.engine.close();
            context.delivery.close();
        }
        let companion = lock(&self.companion).take();
        drop(companion);
        secured?;
        match (finished, recorded) {
            (true, true) => Ok(()),
            (true, false) => Err(Error::new(
                Status::Timeout,
                "timed out closing the sessions; the sessions are left to expire",
            )),
            (false, _) => Err(Error::new(
                Status::Timeout,
                "cannot release a gate's lease: writes are still in flight; the session is left \
                 to expire",
            )),
        }
    }
}

impl Drop for OpenNode {
    fn drop(&mut self) {
        if self.context.is_forked() {
            // A forked child has none of the node's threads and must not free the parent's locks.
            return;
        }
        if in_callback() {
            // Other threads may be waiting for this callback, so it must not block. The locks are
            // left to expire.
            self.core.gates.close_all();
            #[cfg(feature = "cluster")]
            if let Some(links) = &self.server_links {
                links.close();
            }
            self.context.begin_close();
            self.core.end_waits();
            self.context.wake.stop();
        } else if let Err(error) = self.close(DROP_TIMEOUT) {
            tracing::warn!(node = %self.context.id, %error, "cannot close the node on drop");
        }
    }
}

impl Node {
    /// Opens a node. The settings select its kind: a cluster client (`connect`), a cluster member
    /// (`listen` with `peers` or `seeds`), an etcd-backed node (`etcd`), a standalone durable node
    /// (`data_dir` alone), or otherwise an in-memory node.
    ///
    /// For a member, this returns as soon as it is listening. Use [`Node::wait_ready`] to wait for
    /// a quorum. Without a quorum, calls fail with [`Status::Unavailable`] after at most
    /// `request_timeout_ms`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for conflicting settings; one of the `Data...` statuses if the
    /// data directory is rejected (the message names the file); [`Status::Io`].
    pub fn open(config: &Config) -> Result<Node> {
        Node::open_with(config, Env::system()?)
    }

    /// Like [`Node::open`], but uses the clock, randomness and threading mode of `env`.
    ///
    /// # Errors
    /// See [`Node::open`].
    pub fn open_with(config: &Config, env: Env) -> Result<Node> {
        Node::open_with_optional_service(config, env, None)
    }

    /// Opens a node backed by a host-provided lock service, which also supplies the node ID. See
    /// `docs/guides/plug-ins.md` for service capabilities. The service is dropped after the node
    /// has closed and the last call into the service has returned.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `data_dir` or `listen` is set, `node_id` differs from the
    /// service's, or the capabilities are inconsistent; any error returned by the service.
    pub fn open_with_service(config: &Config, service: Arc<dyn LockService>) -> Result<Node> {
        Node::open_with_optional_service(config, Env::system()?, Some(service))
    }

    fn open_with_optional_service(
        config: &Config,
        env: Env,
        service: Option<Arc<dyn LockService>>,
    ) -> Result<Node> {
        let config = &config.with_absolute_paths()?;
        let open_engine = |env: &mut Env, sink: Arc<NodeEventSink>| {
            let configured_id = match config.get("node_id")? {
                "" => None,
                name => Some(NodeId::new(name)?),
            };
            let service = match (service, assemble::configured_service(config, env)?) {
                (Some(_), Some(_)) => {
                    return Err(Error::invalid(
                        "etcd",
                        "cannot be combined with a host-provided lock service",
                    ));
                }
                (passed, configured) => passed.or(configured),
            };
            match service {
                Some(service) => {
                    assemble::open_on_lock_service(service, config, configured_id, env, sink)
                }
                None => assemble::engine(config, configured_id, env, sink),
            }
        };
        process::with_enough_stack(|| Node::build(config, env, open_engine))?
    }

    /// Opens a node on a test-supplied engine.
    #[cfg(test)]
    pub(crate) fn open_with_engine(
        config: &Config,
        env: Env,
        open_engine: impl FnOnce(Arc<dyn crate::engine::EventSink>) -> Result<(Engine, NodeId)>,
    ) -> Result<Node> {
        Node::build(config, env, |_, sink| open_engine(sink))
    }

    fn build(
        config: &Config,
        mut env: Env,
        open_engine: impl FnOnce(&mut Env, Arc<NodeEventSink>) -> Result<(Engine, NodeId)>,
    ) -> Result<Node> {
        process::watch_forks();
        #[cfg(feature = "cluster")]
        let gossip = GossipSettings::read(config)?;
        #[cfg(feature = "cluster")]
        let exit_directory = ExitDirectory::new(config)?;
        let mode =
            if config.get("delivery")? == "fd" { DeliveryMode::Fd } else { DeliveryMode::Thread };
        let delivery = HostDelivery::new(mode)?;
        let wake = Arc::new(WakeSignal::default());
        let sink = Arc::new(NodeEventSink::new(wake.clone()));
        let (engine, id) = open_engine(&mut env, sink.clone())?;
        engine.response_reader().into_iter().for_each(|r| delivery.read_responses_with(r.clone()));
        // Bind before the session opens, so that a failure leaves nothing in the ledger.
        #[cfg(feature = "cluster")]
        let server_links = ServerLinks::open(config, &engine)?;
        let epochs = stores::epochs(&engine);
        let (policy, secrets) = stores::take_over_policy(config, &engine, &*env.clock)?;
        let clock_monitor = ClockMonitor::new(config, MachineGenerationStore::new(&engine))?;
        let keep = policy == TakeOverPolicy::Keep;
        let mut takeover = secrets.as_ref().map_or(Ok(None), |store| store.takeover(keep))?;
        if let Some(takeover) = &mut takeover {
            // `predecessor_exited` means that the previous process on this data directory has
            // exited. That was inferred from the boot ID and the directory's inode. A cloned
            // machine has the same boot ID and inode as the original, but the process may still be
            // running on the original. The inference is therefore not valid on a clone.
            takeover.predecessor_exited &= !clock_monitor.restored;
        }
        let context = NodeContext::new(ContextParts {
            id,
            config: config.clone(),
            clock: env.clock,
            rng: env.rng,
            delivery,
            engine,
            epochs,
            secrets,
            #[cfg(feature = "cluster")]
            exit_directory,
            wake,
            manual: env.manual,
        });
        let core = Arc::new(NodeCore::new(context, clock_monitor));
        sink.connect(&core);
        let ttl_ms = u32::try_from(config.number("session_ttl_ms")?)
            .map_err(|_| Error::invalid("session_ttl_ms", "too long"))?;
        let session = core.open_default_session(ttl_ms, takeover)?;
        let keeper = if env.manual {
            None
        } else {
            let (weak, wake) = (Arc::downgrade(&core), core.context.wake.clone());
            Some(process::spawn("tenure-keep", move || keeper::run(&weak, &wake))?)
        };
        let context = core.context.clone();
        #[cfg(feature = "cluster")]
        let exit_watch = if env.manual { None } else { ExitWatch::start(&session)? };
        let node = OpenNode {
            context,
            core,
            session,
            keeper: Mutex::new(keeper),
            in_doubt_claims: once::InDoubtClaims::default(),
            drain_lock: Mutex::default(),
            companion: Mutex::default(),
            #[cfg(feature = "cluster")]
            operations: OperationsState::default(),
            #[cfg(feature = "cluster")]
            server_links,
            #[cfg(feature = "cluster")]
            exit_watch,
        };
        #[cfg(feature = "cluster")]
        if let Some(settings) = gossip {
            let _ = node.core.peers.set(NodePeers::open(&node.session, settings)?);
        }
        Ok(Node(Arc::new(node)))
    }

    /// Keeps `companion` alive until the node closes. The companion must refer to the node through
    /// a [`WeakNode`] to avoid a reference cycle.
    pub(crate) fn attach(&self, companion: Box<dyn Any + Send>) {
        *lock(&self.0.companion) = Some(companion);
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    pub(crate) fn settings(&self) -> &Config {
        &self.0.context.config
    }

    /// Returns the node ID.
    pub fn id(&self) -> &NodeId {
        &self.0.context.id
    }

    /// Returns the settings that the node was opened with. Their paths are absolute.
    pub fn config(&self) -> &Config {
        &self.0.context.config
    }

    /// Returns the node's default session, which holds the node's locks.
    pub fn session(&self) -> Session {
        self.0.session.clone()
    }

    /// Waits up to `timeout` for the node to become ready. A cluster member or client is ready once
    /// a quorum is reachable and its session is open. Other nodes are ready immediately.
    ///
    /// # Errors
    /// - [`Status::Timeout`]: the message lists the unreachable members.
    /// - [`Status::Forbidden`] if a client lacks permission, or [`Status::Limit`] if it has
    ///   exhausted its session quota. See [`Node::set_acl`].
    /// - [`Status::WouldDeadlock`] inside a callback.
    /// - [`Status::Poisoned`] if the cluster rejected this node. The message gives the reason.
    pub fn wait_ready(&self, timeout: Duration) -> Result<()> {
        self.0.session.wait_ready(timeout)
    }

    /// Opens an additional session, which acts as a separate lock owner in this process. The node
    /// renews it automatically. During an outage, the session opens later, as the default session
    /// does.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `name` is not a valid node ID or `ttl` is out of range;
    /// [`Status::Limit`]. A client with a certificate can only open sessions under the
    /// certificate's name.
    pub fn open_session(&self, name: &str, ttl: Duration) -> Result<Session> {
        self.0.context.check()?;
        NodeId::from_argument("name", name)?;
        self.0.core.open_session(name.to_owned(), options::ttl_ms(ttl)?, None)
    }

    /// Opens a session that replaces an existing one, such as that of a crashed or hung process.
    /// The old session is terminated and its later requests are rejected. `secret` is the old
    /// session's [`Session::secret`] and proves ownership.
    ///
    /// With `keep`, the old session's locks are transferred to the new session under new, higher
    /// tokens, and [`Session::inherited`] returns them. Otherwise the locks are lost and become
    /// available after their lock-delays (see [`LockOptions::lock_delay`]).
    ///
    /// Gate leases are never inherited. The old process may still be writing, so these leases
    /// remain unavailable for one TTL. A lock that is being forcibly revoked is not inherited
    /// either.
    ///
    /// # Errors
    /// See [`Node::open_session`]. Also [`Status::Expired`] if the old session no longer exists,
    /// and [`Status::Limit`] if `keep` is set and the old session holds more than 2048 locks, the
    /// maximum that can be transferred atomically.
    pub fn take_over(
        &self,
        name: &str,
        ttl: Duration,
        secret: u128,
        keep: bool,
    ) -> Result<Session> {
        self.0.context.check()?;
        NodeId::from_argument("name", name)?;
        let takeover = session::Takeover { secret, keep_locks: keep, predecessor_exited: false };
        self.0.core.open_session(name.to_owned(), options::ttl_ms(ttl)?, Some(takeover))
    }

    /// Opens a gate. The `gate.*` settings in `overrides` take precedence over the node's settings.
    ///
    /// # Errors
    /// [`Status::Exists`] if this node already has a gate with this name that has not been shut
    /// down; [`Status::InvalidArgument`] for an invalid name or setting.
    pub fn gate(&self, name: &str, overrides: &Config) -> Result<Gate> {
        self.0.context.check()?;
        if gate::group_of_gate(name).is_some() {
            let cause = "names that start with g/ are reserved for replica groups; write to a \
                         group through its replica, or choose another name";
            return Err(Error::invalid("gate", cause));
        }
        Gate::open(&self.0.core.gates, &self.0.session, name, overrides)
    }

    /// Returns the status of the named gate, or `None` if the gate does not exist or has been shut
    /// down. Works in any node state.
    pub fn gate_status(&self, name: &str) -> Option<GateStatus> {
        Some(self.0.core.gates.by_name(name)?.status())
    }

    /// Makes this node a granter, which issues leases to other nodes. Waits up to `timeout` for the
    /// lock `key` (`None` waits indefinitely), then holds and renews it with the given `ttl` until
    /// [`Granter::resign`].
    ///
    /// # Errors
    /// See [`Session::acquire_token`]. [`Status::Busy`] if `timeout` is zero and the lock is held.
    pub fn granter(&self, key: &[u8], ttl: Duration, timeout: Option<Duration>) -> Result<Granter> {
        self.0.context.check()?;
        Granter::open(self.0.session.clone(), key, ttl, timeout)
    }

    /// Lists up to `limit` granter-issued leases whose names start with `prefix`, sorted by name.
    /// Each entry includes the holder's remaining time.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn issued_leases(&self, prefix: &[u8], limit: usize) -> Result<Vec<IssuedLease>> {
        granter::issued_leases(&self.0.context, prefix, limit)
    }

    /// Sends a watchdog ping to every gate of this node; see the `gate.watchdog_timeout_ms`
    /// setting. Cheap and non-blocking.
    pub fn ping_watchdog(&self) {
        self.0.core.gates.iter().for_each(|g| g.ping_watchdog());
    }

    /// Lists up to `limit` locks whose names start with `prefix`, sorted by name.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn locks(&self, prefix: &[u8], limit: usize) -> Result<Vec<LockInfo>> {
        self.locks_after(prefix, None, limit)
    }

    /// Like [`Node::locks`], but starts after the key `after`. Use it to fetch the next page.
    ///
    /// # Errors
    /// The common errors; see [`Node`].
    pub fn locks_after(
        &self,
        prefix: &[u8],
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<LockInfo>> {
        self.0.context.check()?;
        let locks = self.0.context.engine.locks(prefix, after, limit)?;
        Ok(locks
            .into_iter()
            .map(|i| LockInfo { key: Key::clone(&i.key), holders: options::holders(i) })
            .collect())
    }

    /// Watches the lock `key` for holder changes. Read the events with [`Watch::next`].
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid key, and the common errors.
    pub fn watch(&self, key: &[u8]) -> Result<Watch> {
        self.watch_pattern(KeyPattern::Key(Key::new(key)?))
    }

    /// Watches all locks whose names start with `prefix` (at most 1024 bytes) for holder changes.
    /// An empty prefix matches every lock.
    ///
    /// # Errors
    /// See [`Node::watch`].
    pub fn watch_prefix(&self, prefix: &[u8]) -> Result<Watch> {
        self.watch_pattern(prefix_pattern(prefix)?)
    }

    fn watch_pattern(&self, pattern: KeyPattern) -> Result<Watch> {
        let context = &self.0.context;
        context.check()?;
        Ok(Watch::new(context, context.engine.watch(pattern)?))
    }

    /// Like [`Node::watch`], or [`Node::watch_prefix`] if `prefix` is set, but passes the events to
    /// `listener` on the thread selected by the `delivery` setting. If the listener panics, only
    /// that event is lost.
    ///
    /// # Errors
    /// See [`Node::watch`]. [`Status::Io`] if the delivery thread cannot be started.
    pub fn watch_with(&self, name: &[u8], prefix: bool, listener: WatchListener) -> Result<Watch> {
        let context = &self.0.context;
        context.check()?;
        let pattern = if prefix { prefix_pattern(name)? } else { KeyPattern::Key(Key::new(name)?) };
        Watch::with_listener(context, context.engine.watch(pattern)?, listener)
    }

    /// Returns the node's status. Works in any node state.
    pub fn status(&self) -> NodeStatus {
        reports::status::of(&self.0.core)
    }

    /// Subscribes `listener` to all future events and returns an ID for [`Node::unsubscribe`]. The
    /// listener runs on the thread selected by the `delivery` setting and must not panic: a panic
    /// is caught, but other listeners may miss the event.
    ///
    /// # Errors
    /// [`Status::Io`] if the delivery thread cannot be started.
    pub fn subscribe(&self, listener: EventListener) -> Result<u64> {
        self.0.context.check()?;
        self.0.context.delivery.subscribe(listener)
    }

    /// Cancels a subscription. Returns false if `id` is unknown. After this returns, the listener
    /// is not running and is never called again. The exception is a listener that unsubscribes
    /// itself: its current invocation continues.
    pub fn unsubscribe(&self, id: u64) -> bool {
        self.0.context.delivery.unsubscribe(id)
    }

    /// Returns a file descriptor that is readable while completions or events are waiting for
    /// [`Node::dispatch`]. The library owns the descriptor and closes it.
    ///
    /// # Errors
    /// [`Status::Misuse`] unless the node was opened with `delivery = fd`.
    pub fn event_fd(&self) -> Result<RawFd> {
        self.0.context.delivery.fd()
    }

    /// Runs up to `max` queued completions and events on the calling thread and returns how many
    /// ran.
    ///
    /// # Errors
    /// [`Status::Misuse`] unless the node was opened with `delivery = fd`;
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn dispatch(&self, max: usize) -> Result<usize> {
        check_not_forked(&self.0.context)?;
        self.0.context.delivery.dispatch(max)
    }

    /// Runs one iteration of the keeper loop on a node opened with [`Env::manual`]. Returns the
    /// time until the next iteration is due.
    pub fn step(&self) -> Duration {
        Duration::from_nanos(keeper::step(&self.0.core, self.0.context.now()))
    }

    /// Returns the node's pool for one-off jobs. Language bindings use it to close a dropped node
    /// without blocking. The pool does not keep the node open.
    pub fn workers(&self) -> Arc<WorkerPool> {
        self.0.context.workers.clone()
    }

    /// Poisons the node: its gates deny all writes, and every call fails, except the calls that
    /// read the status or close the node. Use this if the host can no longer trust its own state.
    /// The C API poisons the node after a panic.
    pub fn poison(&self, reason: &str) {
        self.0.core.poison(reason);
    }

    /// Returns the part of a close's `timeout` that running jobs get. It is all but 5 s, or all but
    /// 40 s if the node stores replicas, and at least half.
    pub fn jobs_timeout(&self, timeout: Duration) -> Duration {
        self.0.context.subsystems.jobs_timeout(timeout)
    }

    /// Shuts the node down. Idempotent.
    ///
    /// Orchestrators are closed first, within [`Node::jobs_timeout`], and the call fails if a
    /// handler remains. Replicas get four fifths of the remaining time, and the call fails if they
    /// could not secure their last writes. The node then shuts down its gates, closes its sessions
    /// (see [`Session::close`]), stops its threads and delivers all queued callbacks. The node
    /// waits up to `timeout` for the ledger to record that the sessions are closed. Any session not
    /// recorded as closed by then is left to expire. So are all sessions, without an error, if the
    /// cluster is silent for 1.8 s.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback, [`Status::Timeout`], [`Status::Forked`].
    pub fn close(&self, timeout: Duration) -> Result<()> {
        check_not_forked(&self.0.context)?;
        check_may_block()?;
        self.0.close(timeout)
    }
}

fn prefix_pattern(prefix: &[u8]) -> Result<KeyPattern> {
    if prefix.len() > KEY_MAX {
        return Err(Error::invalid(
            "prefix",
            format_args!("{} bytes exceed the limit of {KEY_MAX}", prefix.len()),
        ));
    }
    Ok(KeyPattern::Prefix(prefix.to_vec()))
}

pub(crate) fn check_not_forked(context: &NodeContext) -> Result<()> {
    if context.is_forked() { Err(Status::Forked.into()) } else { Ok(()) }
}

/// Closes all sessions concurrently. Returns false unless all responses arrive in time.
fn close_sessions(core: &NodeCore, deadline: &wake::Deadline) -> bool {
    let sessions = core.session_list();
    let pending = Arc::new(AtomicUsize::new(sessions.len()));
    // Cancel all waiting lock requests first. Otherwise closing one session could grant its locks
    // to another session that is also about to close.
    core.end_waits();
    for state in &sessions {
        let pending = pending.clone();
        Session::new(state.clone())
            .close_async(Box::new(move |_| _ = pending.fetch_sub(1, SeqCst)));
    }
    let context = &core.context;
    context.wait_for_cluster(deadline, || {
        pending.load(SeqCst) == 0 && context.releases_in_flight.load(SeqCst) == 0
    })
}
