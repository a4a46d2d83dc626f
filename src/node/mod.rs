//! The library's Rust interface: nodes, sessions, locks, gates, elections and orchestrators.
//!
//! [`Node::open`] opens a ledger and starts the thread that renews sessions and updates gates. A
//! [`Session`] holds locks. A [`Gate`] answers "do I still hold office?".

mod assemble;
#[cfg(feature = "cluster")]
mod calls;
#[cfg(feature = "cluster")]
pub mod catalog;
mod clocks;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod cluster_status;
mod context;
mod convert;
mod core;
mod delivery;
#[cfg(feature = "cluster")]
mod drain;
#[cfg(feature = "cluster")]
mod elected;
mod event;
mod eventfd;
mod gate;
mod granter;
mod history;
mod keeper;
#[cfg(feature = "cluster")]
mod ledger_events;
#[cfg(feature = "cluster")]
mod member;
mod once;
mod options;
#[cfg(feature = "cluster")]
pub mod orchestrator;
#[cfg(feature = "cluster")]
pub mod peers;
mod queue;
#[cfg(test)]
mod queue_model_test;
#[cfg(feature = "cluster")]
mod reader;
#[cfg(feature = "cluster")]
mod readiness;
#[cfg(feature = "cluster")]
mod report;
mod session;
#[cfg(feature = "cluster")]
pub mod shards;
#[cfg(feature = "cluster")]
mod simulation;
mod status;
mod stores;
mod subsystems;
mod switchover;
mod table_feed;
mod wake;
mod watch;

/// Lock types of `queue`. The model checker's test compiles `queue` with others.
mod sync {
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
}

#[cfg(feature = "cluster")]
pub use crate::client::Member;
#[cfg(feature = "cluster")]
pub use crate::consensus::SurvivorStatus;
#[cfg(feature = "cluster")]
pub use crate::engine::{SurvivorReport, inspect_survivor, recover_survivor};
pub use crate::ledger::{ClientUsage, LockMode, RIGHTS_MAX, WHY_MAX};
#[cfg(feature = "cluster")]
pub use crate::membership::{PeerChange, PeerState};
pub use clocks::ClockStatus;
#[cfg(feature = "cluster")]
pub use cluster::{GossipKeyChange, JOIN_TOKEN_TTL_MAX, JOIN_TOKEN_TTL_MIN};
#[cfg(feature = "cluster")]
pub use cluster_status::{ClusterStatus, LogStatus, PendingStatus, SurveyedMember};
pub use delivery::{EventListener, in_callback, set_in_callback};
#[cfg(feature = "cluster")]
pub use drain::DrainReport;
pub use event::{Event, LossReason};
pub use gate::Gate;
pub use granter::{Granter, OfficeLease, Promise};
pub use history::{EventScope, RecentEvent};
#[cfg(feature = "cluster")]
pub use ledger_events::{LedgerEvent, LedgerEvents};
pub use once::{JobTick, TICK_AHEAD_MAX};
pub use options::{
    Contenders, Holder, LOCK_DELAY_MAX, LocalHolder, LockInfo, LockOptions, LockTerms,
    METADATA_MAX, Renew, TTL_MAX, TTL_MIN, Waiter,
};
#[cfg(feature = "cluster")]
pub use peers::NodePeer;
#[cfg(feature = "cluster")]
pub(crate) use reader::{LevelReader, RangeOverview};
#[cfg(feature = "cluster")]
pub use readiness::NotReady;
#[cfg(feature = "cluster")]
pub(crate) use report::next_ticks;
#[cfg(feature = "cluster")]
pub use report::{
    BusyLock, GroupOverview, LedgerOverview, MemberAnswer, MoveOverview, NodeFigures, NodeReport,
    RouteOverview, ScheduleOverview,
};
pub use session::{AcquireId, Election, Grant, Leader, Leadership, Session};
#[cfg(feature = "cluster")]
pub use simulation::Simulation;
pub use status::{LockServiceStatus, NodeStatus};
pub use switchover::{GateOffice, Switchover};
pub use watch::{Watch, WatchEvent, WatchListener, WatchedHolder};

use crate::engine::LedgerReader;
use std::any::Any;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use self::clocks::ClockMonitor;
use self::context::{ContextParts, NodeContext};
use self::core::{NodeCore, NodeEventSink};
use self::delivery::{DeliveryMode, HostDelivery, check_may_block};
#[cfg(feature = "cluster")]
use self::peers::{GossipSettings, NodePeers};
#[cfg(feature = "cluster")]
use self::report::OperationsState;
use self::stores::{MachineGenerationStore, TakeOverPolicy};
use self::wake::WakeSignal;
use crate::base::interrupt::{is_interrupted, receive_within};
use crate::base::key::KEY_MAX;
use crate::base::process;
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Clock, Config, Error, Key, NodeId, Result, Rng, Status, SystemClock, SystemRng};
use crate::gate::GateStatus;
use crate::ledger::KeyPattern;
use crate::plug::LockService;

/// Clocks, randomness and threading of a node. Simulations and virtual time replace them.
pub struct Env {
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Randomness for nonces and names.
    pub rng: Box<dyn Rng>,
    /// Starts no keeper thread: the caller runs the node's periodic work with [`Node::step`].
    pub manual: bool,
}

impl Env {
    /// The operating system's clocks and randomness.
    ///
    /// # Errors
    /// [`Status::Io`] when the system gives no randomness.
    pub fn system() -> Result<Env> {
        Ok(Env { clock: Arc::new(SystemClock), rng: Box::new(SystemRng::new()?), manual: false })
    }
}

/// A running node. Clones are the same node; any thread may use it. Dropping the last clone
/// closes the node as [`Node::close`] does, but waits for at most a second.
///
/// Errors common to all calls, here and on everything that a node opens: [`Status::Closed`],
/// [`Status::Poisoned`] and [`Status::Forked`] when the node has ended for this process, and
/// [`Status::Unavailable`] when the ledger cannot answer in time.
#[derive(Clone)]
pub struct Node(Arc<OpenNode>);

struct OpenNode {
    context: Arc<NodeContext>,
    core: Arc<NodeCore>,
    session: Session,
    keeper: Mutex<Option<JoinHandle<()>>>,
    unanswered_claims: once::UnansweredClaims,
    /// Held during [`Node::drain`].
    drains: Mutex<()>,
    /// Dropped once the node is closed.
    companion: Mutex<Option<Box<dyn Any + Send>>>,
    #[cfg(feature = "cluster")]
    operations: OperationsState,
}

/// A node that this handle does not keep open.
#[derive(Clone)]
pub(crate) struct WeakNode(Weak<OpenNode>);

impl WeakNode {
    /// Returns the node, unless its last handle was dropped.
    pub(crate) fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(Node)
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.0.context.id).finish_non_exhaustive()
    }
}

/// Longest wait, when the last handle is dropped without a close, until the end of the sessions
/// is recorded.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for an orchestrator's handlers when a node is closed, whatever its timeout. A
/// handler that is stuck must not keep the node open.
const ORCHESTRATORS_TIMEOUT: Duration = Duration::from_secs(30);

impl OpenNode {
    fn close(&self, timeout: Duration) -> Result<()> {
        let (context, core) = (&self.context, &self.core);
        let deadline = wake::Deadline::after(timeout);
        context.draining.store(true, SeqCst);
        // First, so that runs still have their locks and gates while they end and are recorded.
        context.subsystems.close_all(&context.id, (timeout / 2).min(ORCHESTRATORS_TIMEOUT));
        core.gates.close_all();
        // With its session an office is free, and a successor may write.
        let finished = context.check().is_err() || last_writes_end(core, &deadline);
        #[cfg(feature = "cluster")]
        if let Some(peers) = core.peers.get() {
            peers.close();
        }
        let recorded =
            finished && (context.check().is_err() || end_sessions(core, deadline.left()));
        let first = context.begin_close();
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
        match (finished, recorded) {
            (true, true) => Ok(()),
            (true, false) => {
                Err(Error::new(Status::Timeout, "the end of the sessions was not recorded in time"))
            }
            (false, _) => Err(Error::new(
                Status::Timeout,
                "writes are in flight through a gate that holds an office: its session expires by itself",
            )),
        }
    }
}

impl Drop for OpenNode {
    fn drop(&mut self) {
        if self.context.forked() {
            // A forked child has none of the node's threads and no right to the parent's locks.
            return;
        }
        if in_callback() {
            // This thread must not block, because others may be waiting for it. The locks expire
            // by themselves.
            self.core.gates.close_all();
            self.context.begin_close();
            self.context.wake.stop();
        } else if let Err(error) = self.close(DROP_TIMEOUT) {
            tracing::warn!(node = %self.context.id, %error, "closing a dropped node");
        }
    }
}

impl Node {
    /// Opens a node of the kind that the settings ask for: a client of a cluster (`connect`), a
    /// member of a cluster (`listen` with `peers` or `seeds`), a node over etcd (`etcd`), a node
    /// with a ledger on disk (`data_dir` alone), or else one in memory.
    ///
    /// A member is open once it runs and listens. It does not wait for the other members;
    /// [`Node::wait_ready`] does. While no majority can be reached, calls wait for at most
    /// `request_timeout_ms` and then fail with [`Status::Unavailable`].
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for settings that contradict each other, the `Data...` statuses
    /// for a directory that is refused (the message names the file), [`Status::Io`].
    pub fn open(config: &Config) -> Result<Node> {
        Node::open_with(config, Env::system()?)
    }

    /// As [`Node::open`], with the clocks, randomness and threading of `env`.
    ///
    /// # Errors
    /// As [`Node::open`].
    pub fn open_with(config: &Config, env: Env) -> Result<Node> {
        Node::open_in(config, env, None)
    }

    /// Opens a node over a lock service that the host provides. The node's id is the service's
    /// name for it. `docs/plug-ins.md` explains the capabilities of a service. The service is
    /// dropped once the node is closed and the last call of the service has returned.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for a `data_dir` or `listen`, for a `node_id` other than the
    /// service's, and for capabilities that contradict each other; errors of the service.
    pub fn open_with_service(config: &Config, service: Arc<dyn LockService>) -> Result<Node> {
        Node::open_in(config, Env::system()?, Some(service))
    }

    fn open_in(config: &Config, env: Env, service: Option<Arc<dyn LockService>>) -> Result<Node> {
        let make = |env: &mut Env, sink: Arc<NodeEventSink>| {
            let named = match config.get("node_id")? {
                "" => None,
                name => Some(NodeId::new(name)?),
            };
            let service = match (service, assemble::named_service(config, env)?) {
                (Some(_), Some(_)) => {
                    return Err(Error::invalid("etcd", "the node is given a lock service already"));
                }
                (given, named) => given.or(named),
            };
            match service {
                Some(service) => assemble::plugged(service, config, named, env, sink),
                None => assemble::engine(config, named, env, sink),
            }
        };
        process::with_enough_stack(|| Node::open_by(config, env, make))?
    }

    /// Opens a node over an engine that a simulation has made.
    #[cfg(test)]
    pub(crate) fn open_over(
        config: &Config,
        env: Env,
        make: impl FnOnce(Arc<dyn crate::engine::EventSink>) -> Result<(crate::engine::Engine, NodeId)>,
    ) -> Result<Node> {
        Node::open_by(config, env, |_, sink| make(sink))
    }

    fn open_by(
        config: &Config,
        mut env: Env,
        make: impl FnOnce(&mut Env, Arc<NodeEventSink>) -> Result<(crate::engine::Engine, NodeId)>,
    ) -> Result<Node> {
        process::watch_forks();
        #[cfg(feature = "cluster")]
        let gossip = GossipSettings::read(config)?;
        let mode =
            if config.get("delivery")? == "fd" { DeliveryMode::Fd } else { DeliveryMode::Thread };
        let delivery = HostDelivery::new(mode)?;
        let wake = Arc::new(WakeSignal::default());
        let sink = Arc::new(NodeEventSink::new(wake.clone()));
        let (engine, id) = make(&mut env, sink.clone())?;
        let epochs = stores::epochs(&engine);
        let (heritage, secrets) = stores::take_over_policy(config, &engine, &*env.clock)?;
        let watch = ClockMonitor::new(config, MachineGenerationStore::new(&engine))?;
        let keep = heritage == TakeOverPolicy::Keep;
        let mut takeover = secrets.as_ref().map_or(Ok(None), |store| store.takeover(keep))?;
        if let Some(takeover) = &mut takeover {
            // A cloned machine has the boot ID and the inodes of the original, which may still run.
            takeover.predecessor_exited &= !watch.restored;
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
            wake,
            manual: env.manual,
        });
        let core = Arc::new(NodeCore::new(context, watch));
        sink.connect(&core);
        let ttl_ms = u32::try_from(config.number("session_ttl_ms")?)
            .map_err(|_| Error::invalid("session_ttl_ms", "too long"))?;
        let session = core.own_session(ttl_ms, takeover)?;
        let keeper = if env.manual {
            None
        } else {
            let (weak, wake) = (Arc::downgrade(&core), core.context.wake.clone());
            Some(process::spawn("tenure-keep", move || keeper::run(&weak, &wake))?)
        };
        let context = core.context.clone();
        let node = OpenNode {
            context,
            core,
            session,
            keeper: Mutex::new(keeper),
            unanswered_claims: once::UnansweredClaims::default(),
            drains: Mutex::default(),
            companion: Mutex::default(),
            #[cfg(feature = "cluster")]
            operations: OperationsState::default(),
        };
        #[cfg(feature = "cluster")]
        if let Some(settings) = gossip {
            let _ = node.core.peers.set(NodePeers::open(&node.session, settings)?);
        }
        Ok(Node(Arc::new(node)))
    }

    /// Keeps a part that serves this node, and drops it once the node is closed. The part has a
    /// [`WeakNode`], so that it does not keep the node open.
    pub(crate) fn attach(&self, companion: Box<dyn Any + Send>) {
        *lock(&self.0.companion) = Some(companion);
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    /// Settings that the node was opened with.
    pub(crate) fn settings(&self) -> &Config {
        &self.0.context.config
    }

    /// This node's name.
    pub fn id(&self) -> &NodeId {
        &self.0.context.id
    }

    /// The node's own session, under which it holds its locks.
    pub fn session(&self) -> Session {
        self.0.session.clone()
    }

    /// Waits for at most `timeout` until the node can be used. A member or client of a cluster
    /// can be used once a majority is reachable and the node's session is open; any other node
    /// from the start.
    ///
    /// # Errors
    /// [`Status::Timeout`], with the members that cannot be reached; [`Status::Forbidden`] for a
    /// client without rights and [`Status::Limit`] for one whose share of sessions is used up, see
    /// [`Node::set_rights`]; [`Status::WouldDeadlock`] inside a callback; [`Status::Poisoned`] when
    /// the cluster has refused this node, with the reason.
    pub fn wait_ready(&self, timeout: Duration) -> Result<()> {
        self.0.session.wait_ready(timeout)
    }

    /// Opens a further session: another identity in this process, which the node renews like its
    /// own.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the name, which has the form of a node id, or the ttl. A
    /// client with a certificate can only open sessions of the name in it. [`Status::Limit`].
    pub fn open_session(&self, name: &str, ttl: Duration) -> Result<Session> {
        self.0.context.check()?;
        NodeId::from_argument("name", name)?;
        self.0.core.open_session(name.to_owned(), options::ttl_ms(ttl)?, None)
    }

    /// Opens a session in place of an old one, for example that of a process that has crashed or
    /// hangs. The old session ends, and its further requests are refused. `secret` is the old
    /// session's [`Session::secret`]: it proves that the caller owns that session.
    ///
    /// With `keep` the old session's locks become the new session's, each under a new and larger
    /// token; [`Session::inherited`] returns them. Without `keep` the locks are lost, and become
    /// free when their lock-delays are over.
    ///
    /// The leases of the old session's gates are never inherited. The old process may still be
    /// writing, so they stay unavailable for one TTL. A lock with a pending forced revocation is
    /// not inherited either.
    ///
    /// # Errors
    /// As [`Node::open_session`]; [`Status::Expired`] when the old session has ended;
    /// [`Status::Limit`] when it holds more than 4096 locks, the most that can move in one step.
    pub fn take_over(
        &self,
        name: &str,
        ttl: Duration,
        secret: u128,
        keep: bool,
    ) -> Result<Session> {
        self.0.context.check()?;
        NodeId::from_argument("name", name)?;
        let takeover = session::Takeover { secret, keep, predecessor_exited: false };
        self.0.core.open_session(name.to_owned(), options::ttl_ms(ttl)?, Some(takeover))
    }

    /// Opens a gate. `gate.*` settings in `over` take precedence over the node's.
    ///
    /// # Errors
    /// [`Status::Misuse`] when a gate of that name is open, [`Status::InvalidArgument`] for the
    /// name or the settings.
    pub fn gate(&self, name: &str, over: &Config) -> Result<Gate> {
        self.0.context.check()?;
        Gate::open(&self.0.core.gates, &self.0.session, name, over)
    }

    /// Returns the status of the open gate of this name; `None` if there is none. Works in every
    /// state.
    pub fn gate_status(&self, name: &str) -> Option<GateStatus> {
        Some(self.0.core.gates.named(name)?.status())
    }

    /// Makes this node a granter of offices. Waits for the lock `key` for at most `timeout`
    /// (`None`: without limit) and holds it with this ttl until [`Granter::resign`]. The node
    /// renews the lock.
    ///
    /// # Errors
    /// As [`Session::acquire_token`]; [`Status::Held`] for a timeout of zero.
    pub fn granter(&self, key: &[u8], ttl: Duration, timeout: Option<Duration>) -> Result<Granter> {
        self.0.context.check()?;
        Granter::open(self.0.session.clone(), key, ttl, timeout)
    }

    /// Lists the offices whose names begin with `prefix`, with the time that granters have
    /// promised to their holders. Sorted by name, at most `limit`.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn promises(&self, prefix: &[u8], limit: usize) -> Result<Vec<Promise>> {
        granter::promises(&self.0.context, prefix, limit)
    }

    /// Opens an orchestrator that works under the node's own session.
    ///
    /// # Errors
    /// As [`Session::orchestrator`].
    #[cfg(feature = "cluster")]
    pub fn orchestrator(
        &self,
        options: orchestrator::OrchestratorOptions,
    ) -> Result<orchestrator::Orchestrator> {
        let manual = lock(&self.0.keeper).is_none();
        self.session().orchestrator(options, manual)
    }

    /// Reports to all gates of this node that the host is alive: see the setting
    /// `gate.beat_timeout_ms`. Cheap; never blocks.
    pub fn beat(&self) {
        self.0.core.gates.iter().for_each(|g| g.beat());
    }

    /// Lists the locks whose names begin with `prefix`, sorted by name, at most `limit`.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn locks(&self, prefix: &[u8], limit: usize) -> Result<Vec<LockInfo>> {
        self.0.context.check()?;
        let found = self.0.context.engine.locks(prefix, None, limit)?;
        Ok(found
            .into_iter()
            .map(|i| LockInfo { key: Key::clone(&i.key), holders: options::holders(i) })
            .collect())
    }

    /// Watches the holder of the lock `key`. [`Watch::next`] returns the events.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the key, and the errors common to all calls.
    pub fn watch(&self, key: &[u8]) -> Result<Watch> {
        self.watch_pattern(KeyPattern::Key(Key::new(key)?))
    }

    /// Watches the holders of all locks whose names begin with `prefix`: at most 1024 bytes,
    /// empty for every lock.
    ///
    /// # Errors
    /// As [`Node::watch`].
    pub fn watch_prefix(&self, prefix: &[u8]) -> Result<Watch> {
        self.watch_pattern(pattern(prefix)?)
    }

    fn watch_pattern(&self, pattern: KeyPattern) -> Result<Watch> {
        let context = &self.0.context;
        context.check()?;
        Ok(Watch::new(context, context.engine.watch(pattern)?))
    }

    /// As [`Node::watch`], or as [`Node::watch_prefix`] if `prefix` is set. The events go to
    /// `listener`, on the thread that the setting `delivery` selects. A listener
    /// that panics misses that event only.
    ///
    /// # Errors
    /// As [`Node::watch`]; [`Status::Io`] when the system gives no thread.
    pub fn watch_with(&self, name: &[u8], prefix: bool, listener: WatchListener) -> Result<Watch> {
        let context = &self.0.context;
        context.check()?;
        let pattern = if prefix { pattern(name)? } else { KeyPattern::Key(Key::new(name)?) };
        context.delivery.start()?;
        Ok(Watch::to(context, context.engine.watch(pattern)?, listener))
    }

    /// Returns the node's status. Works in every state.
    pub fn status(&self) -> NodeStatus {
        status::of(&self.0.core)
    }

    /// Calls `listener` for every event from now on, on the thread that the setting `delivery`
    /// selects. Returns a number for [`Node::unsubscribe`]. The listener must not panic: a panic
    /// is caught, but other listeners may then miss the event.
    ///
    /// # Errors
    /// [`Status::Io`] when the system gives no thread.
    pub fn subscribe(&self, listener: EventListener) -> Result<u64> {
        self.0.context.check()?;
        self.0.context.delivery.subscribe(listener)
    }

    /// Ends a subscription. Returns false if there is none with this number. Once the call has
    /// returned, the listener is not running and will not run again. Inside a callback the call
    /// does not wait for a listener that is running.
    pub fn unsubscribe(&self, id: u64) -> bool {
        self.0.context.delivery.unsubscribe(id)
    }

    /// Returns a file descriptor that is readable while completions or events wait for
    /// [`Node::dispatch`]. The library owns the descriptor and closes it.
    ///
    /// # Errors
    /// [`Status::Misuse`] unless the node was opened with `delivery = fd`.
    pub fn event_fd(&self) -> Result<RawFd> {
        self.0.context.delivery.fd()
    }

    /// Runs up to `max` waiting completions and events on the calling thread. Returns their
    /// number.
    ///
    /// # Errors
    /// [`Status::Misuse`] unless the node was opened with `delivery = fd`,
    /// [`Status::WouldDeadlock`] inside a callback.
    pub fn dispatch(&self, max: usize) -> Result<usize> {
        process_check(&self.0.context)?;
        self.0.context.delivery.dispatch(max)
    }

    /// Runs one round of the keeper thread's work, for a node opened with [`Env::manual`].
    /// Returns the time until the next round is due.
    pub fn step(&self) -> Duration {
        Duration::from_nanos(keeper::step(&self.0.core, self.0.context.now()))
    }

    /// Returns the node's pool for one-off jobs. Language bindings use it to close a dropped node
    /// without blocking. The pool does not keep the node open.
    pub fn workers(&self) -> Arc<WorkerPool> {
        self.0.context.workers.clone()
    }

    /// Poisons the node: from now on its gates deny every write, and every call but status and
    /// close is refused. For a host that can no longer trust its own state, and for the C
    /// interface after a panic.
    pub fn poison(&self, why: &str) {
        self.0.core.poison(why);
    }

    /// Closes the node. Its orchestrators are closed first, within half of `timeout` and at most
    /// 30 s. Then its gates close, its sessions end (which frees their locks), its threads end,
    /// and everything queued for the host is delivered. Waits for at most `timeout` until the
    /// end of the sessions is recorded. A session whose end is not recorded in time expires by
    /// itself. Closing twice is no error.
    ///
    /// # Errors
    /// [`Status::WouldDeadlock`] inside a callback, [`Status::Timeout`], [`Status::Forked`].
    pub fn close(&self, timeout: Duration) -> Result<()> {
        process_check(&self.0.context)?;
        check_may_block()?;
        self.0.close(timeout)
    }
}

fn pattern(prefix: &[u8]) -> Result<KeyPattern> {
    if prefix.len() > KEY_MAX {
        return Err(Error::invalid(
            "prefix",
            format_args!("{} bytes are above {KEY_MAX}", prefix.len()),
        ));
    }
    Ok(KeyPattern::Prefix(prefix.to_vec()))
}

fn process_check(context: &NodeContext) -> Result<()> {
    if context.forked() { Err(Status::Forked.into()) } else { Ok(()) }
}

/// Waits until the last write through a gate that holds an office has finished. Returns whether
/// it has.
fn last_writes_end(core: &NodeCore, deadline: &wake::Deadline) -> bool {
    while !core.gates.leave_offices() {
        if deadline.left().is_zero() || is_interrupted() {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Ends all sessions at once and waits for the answers. Returns false if some did not come in
/// time.
fn end_sessions(core: &NodeCore, timeout: Duration) -> bool {
    let (tx, rx) = std::sync::mpsc::channel();
    let mut waiting = 0;
    let sessions = core.session_list();
    // Cancelled before any session ends, because its locks would be granted to waiting requests
    // of the others.
    sessions.iter().for_each(|s| s.cancel_all());
    for state in sessions {
        let tx = tx.clone();
        if state.end(Box::new(move || _ = tx.send(()))) {
            waiting += 1;
        }
    }
    let wait = self::wake::Deadline::after(timeout);
    (0..waiting).all(|_| receive_within(&rx, wait.left()).is_ok())
}
