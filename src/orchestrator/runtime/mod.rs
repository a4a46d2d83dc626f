//! The per-node orchestrator runtime: dispatches scheduled work and executes its tasks.
//!
//! Nodes elect one driver by competing for a lock. The driver sends the ledger a proposal for each
//! run that should start. The lock only avoids redundant proposals. The ledger validates every
//! proposal, so two concurrent drivers cannot start a tick twice; see [`crate::ledger::schedules`].
//!
//! An orchestrator has two threads. The main thread dispatches work and manages this node's
//! attempts. The renewal thread only renews run leases. Neither blocks on the ledger: responses
//! arrive on other threads, which wake the main thread. Members and clients run the same code, but
//! a client starts its threads only with its first handler. The `worker` module has the state that
//! these threads share.

mod api;
mod attempt;
mod clock_report;
mod context;
mod declarations;
mod driver;
mod group_targets;
mod host;
mod json;
mod lease;
mod metrics;
mod pacing;
mod phase;
mod reads;
mod registration;
mod run_lock;
mod runner;
mod session_locks;
mod shutdown;
mod simulation;
mod tasks;
mod themis_api;
mod view;
mod worker;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

pub use self::run_lock::LOCK_TTL_MARGIN_MS;
pub use self::simulation::Simulation;
pub use api::{LIST_MAX, RunNow};
pub use context::{Pacing, TaskContext, TaskResult};
pub use host::TargetList;
pub use phase::Stop;

pub use crate::ledger::schedules::{
    FailureNotice, FoldPolicy, GapPolicy, MisfirePolicy, OverlapPolicy, PlacementPolicy,
    RetryPolicy, RunScope, RunState, Schedule, Task, TaskDependency, Throttle, ThrottleWindow,
    TimeWindow, WindowClosePolicy,
};

use self::attempt::Attempt;
use self::driver::ScheduleDriver;
use self::host::HostCallbacks;
use self::view::SessionView;
use self::worker::SharedWorker;
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::DurationSummary;
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::{Config, Error, Moment, Result, SessionId, Status, process};
use crate::engine::Engine;
use crate::ledger::schedules::{OrchOp, OrchOutcome, check_labels};
use crate::node::Node;
use crate::node::context::NodeContext;
use crate::node::planner_election::{PlannerElection, Proposal, propose};
use crate::node::session::Session;
use crate::node::subsystems::NodeSubsystem;
use crate::node::wake::{Deadline, WakeSignal};

/// Maximum sleep of the orchestrator's threads. Bounds the delay in noticing a wall clock step.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Host callback that returns a schedule's targets, or an error message. Each target comes with the
/// names of the nodes that hold the target.
pub type HostTopology = dyn Fn(&Schedule) -> std::result::Result<TargetList, String> + Send + Sync;
/// Host precondition for starting a run. Receives the schedule and the target. Returns `None` to
/// allow the start, or the reason to postpone it.
pub type Precondition = dyn Fn(&Schedule, &str) -> Option<String> + Send + Sync;

/// Advances a virtual clock by the given duration, stopping early once the condition is true.
pub(crate) type ClockAdvancer = dyn Fn(Duration, &dyn Fn() -> bool) + Send + Sync;

/// Handler for one task kind.
#[derive(Clone)]
pub enum Handler {
    /// A function that may block. Runs on its own thread or, with [`crate::node::Env::manual`],
    /// inside [`Orchestrator::step`]. A panic fails the try.
    Blocking(Arc<dyn Fn(&TaskContext) -> TaskResult + Send + Sync>),
    /// A function that must return immediately. Runs on the orchestrator's main thread. The task
    /// completes when any thread calls [`TaskContext::finish`].
    Deferred(Arc<dyn Fn(TaskContext) + Send + Sync>),
}

impl std::fmt::Debug for Handler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Handler::Blocking(_)) { "Blocking" } else { "Deferred" })
    }
}

/// Options of an orchestrator.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OrchestratorOptions {
    /// Labels of this node, matched against a schedule's `requires`.
    pub labels: BTreeMap<String, String>,
    /// Version of this node, compared with a schedule's `min_version`.
    pub version: u32,
    /// Maximum number of concurrent runs on this node; 0 for as many as the ledger allows. Each run
    /// needs a thread and renews a lease, so the default is lower.
    pub capacity: u32,
    /// Allows this node to become the driver, which dispatches work.
    pub drive: bool,
    /// Unsafe option for hosts that migrate from the ThemisDB database's own orchestrator: **a tick
    /// can run on several nodes**.
    ///
    /// The orchestrator keeps its own schedules and ticks in memory. Nodes coordinate only through
    /// the lock service of [`Orchestrator::set_distributed_lock`], which defaults to this session's
    /// locks.
    pub lock_only: bool,
    /// Offset added to this orchestrator's wall clock to simulate clock skew, in ms. A nonzero
    /// value is reported as an unsafe option.
    pub wall_offset_ms: i64,
}

impl Default for OrchestratorOptions {
    fn default() -> OrchestratorOptions {
        OrchestratorOptions {
            labels: BTreeMap::new(),
            version: 0,
            capacity: 256,
            drive: true,
            lock_only: false,
            wall_offset_ms: 0,
        }
    }
}

/// The state with which the main thread follows the ledger. It is apart from the worker's state,
/// because a plan can take long, and must hold up neither a handler nor a renewal.
struct LedgerFollower {
    /// `None` while the session is not open.
    view: Option<SessionView>,
    election: PlannerElection<ScheduleDriver>,
}

pub(crate) struct OrchestratorCore {
    session: Session,
    /// The host's node. In `lock_only` mode, `session` belongs to a private one.
    host: Arc<NodeContext>,
    options: OrchestratorOptions,
    manual: bool,
    clock_advancer: OnceLock<Arc<ClockAdvancer>>,
    worker: Arc<SharedWorker>,
    /// Lock order: before `worker`.
    follower: Mutex<LedgerFollower>,
    callbacks: Mutex<HostCallbacks>,
    wake: Arc<WakeSignal>,
    renewals: Arc<WakeSignal>,
}

/// A session's orchestrator handle. Thread-safe; clones refer to the same orchestrator.
///
/// Dropping the last clone closes the orchestrator without waiting. Its runs are signaled to stop.
/// If a run continues regardless, its lease is left to expire.
#[derive(Clone)]
pub struct Orchestrator(Arc<OpenOrchestrator>);

pub(crate) struct OpenOrchestrator {
    core: Arc<OrchestratorCore>,
    /// In `lock_only` mode, the private in-memory node that stores the schedules.
    private_node: Option<Node>,
    threads: Mutex<Vec<JoinHandle>>,
}

impl std::fmt::Debug for Orchestrator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Orchestrator")
            .field("node", &self.0.core.session.name())
            .finish_non_exhaustive()
    }
}

impl OrchestratorCore {
    /// Clears the session's `has_orchestrator` flag, so that another orchestrator can be opened on
    /// the session.
    fn release_session(&self) {
        if std::mem::take(&mut self.worker.lock().is_working) {
            self.session.state.has_orchestrator.store(false, SeqCst);
        }
    }
}

impl Drop for OrchestratorCore {
    fn drop(&mut self) {
        self.release_session();
        self.worker.lock().settle_all();
    }
}

impl Drop for OpenOrchestrator {
    fn drop(&mut self) {
        if self.core.begin_close() && self.core.is_worker() {
            self.core.deregister();
        }
        self.core.worker.lock().stop_all(Duration::ZERO, self.core.now());
        self.core.wake.stop();
        self.core.renewals.stop();
    }
}

impl NodeSubsystem for OpenOrchestrator {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        Orchestrator(self).close(timeout)
    }

    fn is_running_caller(&self) -> bool {
        runner::is_in_handler(&self.core)
    }

    fn drain_changed(&self) {
        self.core.wake.raise();
    }

    fn drain(&self, deadline: &Deadline) -> Vec<String> {
        self.core.drain(deadline)
    }

    fn start_lags(&self) -> Option<DurationSummary> {
        let metrics = &self.core.worker.lock().metrics;
        Some(metrics.lags.summary(metrics.lag_sum_ms))
    }
}

impl Node {
    /// Opens an orchestrator on the node's default session.
    ///
    /// # Errors
    /// See [`Session::orchestrator`].
    pub fn orchestrator(&self, options: OrchestratorOptions) -> Result<Orchestrator> {
        let manual = lock(&self.0.keeper).is_none();
        self.session().orchestrator(options, manual)
    }
}

impl Session {
    /// Opens an orchestrator that uses this session's name. If `manual` is set, it starts no
    /// threads and the caller drives it with [`Orchestrator::step`].
    ///
    /// # Errors
    /// - [`Status::InvalidArgument`] for invalid options, or for `lock_only` with `manual`.
    /// - [`Status::Unsupported`] on a lock service; [`Status::Misuse`] if the node is no client and
    ///   this session already has an open orchestrator. Neither applies with `lock_only`.
    /// - [`Status::Io`] if a thread cannot be spawned.
    /// - The common errors.
    pub fn orchestrator(&self, options: OrchestratorOptions, manual: bool) -> Result<Orchestrator> {
        self.context.check()?;
        check_labels(&options.labels)?;
        options.check()?;
        if options.lock_only {
            return self.open_lock_only(options, manual);
        }
        self.open_orchestrator(options, manual, &self.context, None)
    }

    /// Opens a `lock_only` orchestrator. It stores its schedules in a private in-memory ledger.
    /// During each run, it holds a lock under this session.
    fn open_lock_only(&self, options: OrchestratorOptions, manual: bool) -> Result<Orchestrator> {
        if manual {
            return Err(Error::invalid(
                "lock_only",
                "cannot be used in manual mode, because run locks need threads",
            ));
        }
        let mut config = Config::new();
        config.set("node_id", self.name())?;
        let private_node = Node::open(&config)?;
        let orchestrator = private_node.session().open_orchestrator(
            options,
            false,
            &self.context,
            Some(private_node),
        )?;
        orchestrator.set_distributed_lock(Some(self.lock_service()))?;
        Ok(orchestrator)
    }

    fn open_orchestrator(
        &self,
        options: OrchestratorOptions,
        manual: bool,
        host: &Arc<NodeContext>,
        private_node: Option<Node>,
    ) -> Result<Orchestrator> {
        self.context.engine.check_can_store("schedules")?;
        let wake = self.state.wake_on_open();
        let worker = SharedWorker::new(self.context.clock.clone(), options.wall_offset_ms);
        let election = PlannerElection::new(self.clone(), wake.clone(), manual);
        let core = Arc::new(OrchestratorCore {
            session: self.clone(),
            host: host.clone(),
            options,
            manual,
            clock_advancer: OnceLock::new(),
            worker: Arc::new(worker),
            follower: Mutex::new(LedgerFollower { view: None, election }),
            callbacks: Mutex::default(),
            wake,
            renewals: Arc::default(),
        });
        let threads = Mutex::default();
        let orchestrator = Orchestrator(Arc::new(OpenOrchestrator { core, private_node, threads }));
        // A client may want only to manage schedules.
        if !self.context.engine.is_client() {
            orchestrator.start_working()?;
        }
        Ok(orchestrator)
    }
}

impl Orchestrator {
    /// Lets the orchestrator execute runs and drive, unless it already does.
    fn start_working(&self) -> Result<()> {
        // `close` sets its flag before it takes this mutex, so it finds the threads.
        let (core, mut threads) = (&self.0.core, lock(&self.0.threads));
        core.check()?;
        if core.is_worker() {
            return Ok(());
        }
        // Two orchestrators on one session would both start the runs assigned to that session.
        if core.session.state.has_orchestrator.swap(true, SeqCst) {
            let message = format!(
                "cannot run jobs: {} already has an orchestrator that does; use that one",
                core.session.name()
            );
            return Err(Error::new(Status::Exists, message));
        }
        core.worker.lock().is_working = true;
        if core.manual {
            return Ok(());
        }
        let mut spawn = |name, wake: &Arc<WakeSignal>, step: fn(&Arc<OrchestratorCore>) -> u64| {
            let (weak, wake) = (Arc::downgrade(core), wake.clone());
            threads.push(process::spawn(name, move || run_loop(&weak, &wake, step))?);
            Ok(())
        };
        // Without the main thread, nothing registers or starts a run.
        spawn("tenure-lease", &core.renewals, OrchestratorCore::renew_step)
            .and_then(|()| spawn("tenure-orch", &core.wake, OrchestratorCore::step))
            .inspect_err(|_: &Error| core.release_session())?;
        let subsystem: Weak<OpenOrchestrator> = Arc::downgrade(&self.0);
        core.host.subsystems.add(subsystem);
        Ok(())
    }
}

/// Loop of both orchestrator threads. Holds a strong reference only during a step, so that a
/// sleeping thread does not keep the orchestrator alive.
fn run_loop(
    core: &Weak<OrchestratorCore>,
    wake: &WakeSignal,
    step: fn(&Arc<OrchestratorCore>) -> u64,
) {
    loop {
        let next = {
            let Some(core) = core.upgrade() else { return };
            if core.session.context.check().is_err() {
                return;
            }
            Duration::from_nanos(step(&core)).min(MAX_SLEEP)
        };
        if !wake.wait(next) {
            return;
        }
    }
}

impl OrchestratorCore {
    fn engine(&self) -> &Engine {
        &self.session.context.engine
    }

    fn is_worker(&self) -> bool {
        self.worker.lock().is_working
    }

    fn now(&self) -> Moment {
        self.worker.now()
    }

    /// Returns this node's estimate of cluster time, in Unix ms.
    fn cluster_time_ms(&self) -> i64 {
        self.worker.lock_now().1.cluster_ms
    }

    fn local_ms(&self) -> u64 {
        self.session.context.clock.monotonic_ns() / NS_PER_MS
    }

    fn random(&self) -> u64 {
        self.session.context.with_rng(|rng| rng.next_u64())
    }

    fn check(&self) -> Result<()> {
        self.session.context.check()?;
        if self.is_closed() {
            return Err(Error::new(Status::Closed, "the orchestrator is closed"));
        }
        Ok(())
    }

    fn execute(&self, op: OrchOp) -> Result<OrchOutcome> {
        self.session.context.check()?;
        OrchOp::parse_response(self.session.command(op)?)
    }

    fn execute_as(&self, session: SessionId, op: OrchOp) -> Result<OrchOutcome> {
        self.session.context.check()?;
        OrchOp::parse_response(self.engine().execute_op(session, op)?)
    }

    /// Submits an operation on behalf of `session` (0 for none). `done` receives the response once,
    /// on any thread, possibly before this call returns. `done` is not called if the orchestrator
    /// has been dropped by then.
    fn submit_with_callback(
        self: &Arc<Self>,
        session: SessionId,
        op: OrchOp,
        done: impl FnOnce(&Arc<OrchestratorCore>, Result<OrchOutcome>) + Send + 'static,
    ) {
        let weak = Arc::downgrade(self);
        propose(self.engine(), session, op, move |response| {
            if let Some(core) = weak.upgrade() {
                done(&core, response);
            }
        });
    }

    /// Runs one iteration of the main thread. Returns the time until the next iteration, in ns.
    fn step(self: &Arc<Self>) -> u64 {
        if !self.is_worker() {
            return u64::MAX;
        }
        self.report_time_if_due(false);
        self.follow_ledger();
        self.register_worker();
        self.declare_again();
        let mut next = self.run_step();
        loop {
            next = next.min(self.drive_step());
            // Immediately start any run that the driver has just assigned to this node.
            next = next.min(self.run_step());
            if !self.start_listings() {
                break;
            }
        }
        self.worker.lock().debug_check();
        self.renewals.raise();
        next
    }

    fn is_closed(&self) -> bool {
        self.worker.lock().is_closed
    }

    /// Marks the orchestrator as closed. Returns true for the first caller only.
    fn begin_close(&self) -> bool {
        !std::mem::replace(&mut self.worker.lock().is_closed, true)
    }
}

impl Orchestrator {
    /// Runs one iteration of a `manual` orchestrator: dispatches due work, starts and finishes
    /// runs, and sends lease renewals. Returns the time until the next call is due.
    ///
    /// Blocking handlers run inside this call. Ledger responses that arrive later are handled by
    /// the next call.
    pub fn step(&self) -> Duration {
        let core = &self.0.core;
        let mut next = core.step();
        // A task that finished in this iteration may unblock the next task.
        while core.is_worker() && core.worker.lock().attempts().any(Attempt::has_news) {
            next = core.step();
        }
        Duration::from_nanos(next.min(core.renew_step()))
    }

    /// Sets the function that advances virtual time when a handler sleeps. Only the first call has
    /// an effect.
    pub(crate) fn set_clock_advancer(&self, clock_advancer: Arc<ClockAdvancer>) {
        let _ = self.0.core.clock_advancer.set(clock_advancer);
    }
}
