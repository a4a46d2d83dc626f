//! The orchestrator of a node: gives out the work of schedules, and runs their tasks.
//!
//! One node at a time gives out work: the holder of a lock. The lock only saves effort. The
//! ledger judges every proposal, so two such nodes at once start nothing twice.
//!
//! An orchestrator has two threads. The first one gives out work and does it, the second one
//! only sends renewals. Neither waits for an answer of the ledger: answers come on other
//! threads, and wake the first one.

mod clock_report;
mod context;
mod drive;
mod group_targets;
mod host;
mod json;
mod metrics;
mod phase;
mod run_lock;
mod runner;
mod themis_api;
mod verbs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

pub use context::{Stop, TaskContext, TaskResult};
pub use host::ShardList;
pub use verbs::RunNow;

pub use crate::ledger::schedules::{RunScope, RunState};

use self::clock_report::WallClockReport;
use self::drive::ScheduleDriver;
use self::host::ShardDirectory;
use self::metrics::OrchestratorMetrics;
use self::phase::HostAnswer;
use self::run_lock::RunLockService;
use self::runner::AttemptState;
use self::themis_api::ChangeRateLimiter;
use super::Node;
use super::elected::{PlannerElection, Proposal, propose};
use super::session::Session;
use super::subsystems::NodeSubsystem;
use super::wake::{Deadline, WakeSignal};
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::DurationSummary;
use crate::base::interrupt::{is_interrupted, receive_within};
use crate::base::sync::lock;
use crate::base::{Config, Error, Result, SessionId, Status, Token, process};
use crate::engine::Engine;
use crate::ledger::schedules::{OrchAnswer, OrchOp, Schedule, check_labels};

/// Longest sleep of the orchestrator's threads: the wall clock may be set meanwhile.
const LONGEST: Duration = Duration::from_secs(1);

/// Function of the host that names the shards for a schedule, each with the names of the nodes
/// that have it; or returns the reason why it cannot.
pub type HostTopology = dyn Fn(&Schedule) -> std::result::Result<ShardList, String> + Send + Sync;
/// Function of the host that returns the reason why a run must not start now; `None` if it may.
/// It is given the schedule and the target.
pub type HostGate = dyn Fn(&Schedule, &str) -> Option<String> + Send + Sync;

/// Function that advances a virtual clock by this time, or by less once the condition is true.
pub(in crate::node) type ClockAdvancer = dyn Fn(Duration, &dyn Fn() -> bool) + Send + Sync;

/// Handler for a kind of task.
#[derive(Clone)]
pub enum Handler {
    /// Function that may block. It is called on a thread of its own, or with
    /// [`super::Env::manual`] inside [`Orchestrator::step`]. A panic fails the try.
    Blocking(Arc<dyn Fn(&TaskContext) -> TaskResult + Send + Sync>),
    /// Function that returns at once. It is called on the orchestrator's thread.
    /// [`TaskContext::finish`] is called later, on any thread.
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
    /// Labels of this node, which schedules may ask for.
    pub labels: BTreeMap<String, String>,
    /// Version of this node, for which schedules may set a minimum.
    pub version: u32,
    /// Most runs at once on this node; 0 for no bound.
    pub capacity: u32,
    /// Allows this node to give out work.
    pub drive: bool,
    /// Duration of the ramp-up, which begins when this node begins to give out work. Until its
    /// end the node starts at most [`OrchestratorOptions::ramp_starts`] runs a second and
    /// worker.
    #[serde(rename = "ramp_up_ms", deserialize_with = "json::milliseconds")]
    pub ramp_up: Duration,
    /// Most starts a second and worker during the ramp-up.
    #[serde(skip)]
    pub ramp_starts: u32,
    /// Weaker mode for a host that comes from ThemisDB. The orchestrator has schedules and ticks
    /// of its own, kept in memory. Only the lock of [`Orchestrator::set_distributed_lock`]
    /// coordinates the nodes; at first these are the locks of this session. A tick can run on
    /// several nodes.
    pub lock_only: bool,
    /// Error that is added to this orchestrator's wall clock, ms, to show the effect of clock
    /// skew. A named weaker mode unless it is 0.
    pub wall_offset_ms: i64,
}

impl Default for OrchestratorOptions {
    fn default() -> OrchestratorOptions {
        OrchestratorOptions {
            labels: BTreeMap::new(),
            version: 0,
            capacity: 0,
            drive: true,
            ramp_up: Duration::from_secs(30),
            ramp_starts: 10,
            lock_only: false,
            wall_offset_ms: 0,
        }
    }
}

/// Registration as a worker in the ledger: the session, and the number of kinds of tasks.
#[derive(Default)]
struct WorkerRegistration {
    known: (SessionId, usize),
    /// Registration that was sent and is not answered yet.
    asked: Option<(SessionId, usize)>,
}

/// End of a try (run, token, task and result), on its way to the orchestrator's thread.
type TaskEnd = (u64, Token, usize, TaskResult);

pub(super) struct OrchestratorCore {
    session: Session,
    options: OrchestratorOptions,
    /// Set if this node can give out work and do it. A client cannot.
    works: bool,
    manual: bool,
    pass: OnceLock<Arc<ClockAdvancer>>,
    handlers: Mutex<BTreeMap<String, Handler>>,
    gates: Mutex<Vec<Arc<HostGate>>>,
    /// Number of calls of gates that have not returned.
    gate_calls: Arc<AtomicU32>,
    shards: Mutex<ShardDirectory>,
    joined: Mutex<WorkerRegistration>,
    dial: Mutex<WallClockReport>,
    election: Mutex<PlannerElection<ScheduleDriver>>,
    /// Second of BOOTTIME in which this node last planned, and the number of starts in it. Kept
    /// when the driver is dropped, so that the ramp-up's bound also holds for a node that is
    /// elected twice in a second.
    starts_in_second: Mutex<(u64, u64)>,
    /// Attempts by run and token. Sorted, so that those that begin at the same time do so in the
    /// same order in every run of a simulation.
    runs: Mutex<BTreeMap<(u64, u64), AttemptState>>,
    /// Attempts of this session that are not begun here: those that are over on this node, and
    /// those that the session had when this orchestrator was opened, because another one may
    /// have begun them. Their leases in the ledger run out.
    excluded_attempts: Mutex<BTreeSet<(u64, u64)>>,
    /// Set while the session is reserved for this orchestrator.
    claims_session: AtomicBool,
    ends: Mutex<Vec<TaskEnd>>,
    /// Service of the lock that is taken around each run.
    locks: Mutex<Option<Arc<RunLockService>>>,
    /// Answers of gates and of the lock service, on their way to the orchestrator's thread.
    lock_ends: Mutex<Vec<((u64, u64), HostAnswer)>>,
    churn: Mutex<ChangeRateLimiter>,
    /// Session and version at which the runs were read last.
    seen: Mutex<(SessionId, u64)>,
    figures: Mutex<OrchestratorMetrics>,
    wake: Arc<WakeSignal>,
    renewals: Arc<WakeSignal>,
    closed: AtomicBool,
}

/// The orchestrator of a session. Clones are the same orchestrator; any thread may use it.
/// Dropping the last clone closes it without waiting: its runs are told to stop, and the leases
/// of those that go on run out.
#[derive(Clone)]
pub struct Orchestrator(Arc<OpenOrchestrator>);

pub(in crate::node) struct OpenOrchestrator {
    shared: Arc<OrchestratorCore>,
    /// With `lock_only`: the node in memory that keeps the schedules.
    own: Option<Node>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for Orchestrator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Orchestrator")
            .field("node", &self.0.shared.session.name())
            .finish_non_exhaustive()
    }
}

impl OrchestratorCore {
    /// Allows another orchestrator to work under this session.
    fn leave_place(&self) {
        if self.claims_session.swap(false, SeqCst) {
            self.session.state.orchestrated.store(false, SeqCst);
        }
    }
}

impl Drop for OrchestratorCore {
    fn drop(&mut self) {
        self.leave_place();
    }
}

impl Drop for OpenOrchestrator {
    fn drop(&mut self) {
        if !self.shared.closed.swap(true, SeqCst) {
            self.shared.leave();
        }
        self.shared.tell_all(Stop::Closing);
        self.shared.wake.stop();
        self.shared.renewals.stop();
    }
}

impl NodeSubsystem for OpenOrchestrator {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        Orchestrator(self).close(timeout)
    }

    fn start_lags(&self) -> Option<DurationSummary> {
        let figures = lock(&self.shared.figures);
        Some(figures.lags.summary(figures.lag_sum_ms))
    }
}

impl Session {
    /// Opens an orchestrator that works under this session's name. With `manual` it has no
    /// threads, and the caller runs it with [`Orchestrator::step`].
    ///
    /// # Errors
    /// The errors common to all calls; [`Status::InvalidArgument`] for labels that cannot be used;
    /// [`Status::Misuse`] over a host's lock service, and while another orchestrator of this session
    /// is open; [`Status::Io`] when the system gives no thread.
    pub fn orchestrator(&self, options: OrchestratorOptions, manual: bool) -> Result<Orchestrator> {
        self.context.check()?;
        check_labels(&options.labels)?;
        let orchestrator = if options.lock_only {
            self.alone(options, manual)
        } else {
            self.open_orchestrator(options, manual, None)
        }?;
        if orchestrator.0.shared.works && !manual {
            let component: Weak<OpenOrchestrator> = Arc::downgrade(&orchestrator.0);
            self.context.subsystems.add(component);
        }
        Ok(orchestrator)
    }

    /// Opens an orchestrator over a ledger of its own, with this session's locks around the
    /// runs.
    fn alone(&self, options: OrchestratorOptions, manual: bool) -> Result<Orchestrator> {
        if manual {
            return Err(Error::invalid(
                "lock_only",
                "a lock is taken by threads, and there are none",
            ));
        }
        let mut config = Config::new();
        config.set("node_id", self.name())?;
        let own = Node::open(&config)?;
        let orchestrator = own.session().open_orchestrator(options, false, Some(own))?;
        orchestrator.set_distributed_lock(Some(self.lock_service()))?;
        Ok(orchestrator)
    }

    fn open_orchestrator(
        &self,
        options: OrchestratorOptions,
        manual: bool,
        own: Option<Node>,
    ) -> Result<Orchestrator> {
        self.context.engine.check_stores("schedules")?;
        // A client reads and writes schedules. Only members read what is due.
        let works = !self.context.engine.is_client();
        // Two orchestrators of one session would both begin the runs that are given to it.
        if works && self.state.orchestrated.swap(true, SeqCst) {
            return Err(Error::new(
                Status::Misuse,
                format!("{} has an orchestrator already", self.name()),
            ));
        }
        let session = self.id();
        let left = self
            .context
            .engine
            .orch(move |state, _| state.runs_of(session).map(|r| (r.id, r.token.0)).collect())
            .unwrap_or_default();
        let wake = Arc::<WakeSignal>::default();
        let shared = Arc::new(OrchestratorCore {
            session: self.clone(),
            options,
            works,
            manual,
            pass: OnceLock::new(),
            handlers: Mutex::default(),
            gates: Mutex::default(),
            gate_calls: Arc::default(),
            shards: Mutex::default(),
            joined: Mutex::default(),
            dial: Mutex::default(),
            election: Mutex::new(PlannerElection::new(self.clone(), wake.clone(), manual)),
            starts_in_second: Mutex::default(),
            runs: Mutex::default(),
            excluded_attempts: Mutex::new(left),
            claims_session: AtomicBool::new(works),
            ends: Mutex::default(),
            locks: Mutex::default(),
            lock_ends: Mutex::default(),
            churn: Mutex::default(),
            seen: Mutex::new((SessionId(0), u64::MAX)),
            figures: Mutex::default(),
            wake,
            renewals: Arc::default(),
            closed: AtomicBool::new(false),
        });
        // A client neither gives out work nor does it, so it needs no threads.
        let threads_wanted = !manual && !shared.is_client();
        let weak = Arc::downgrade(&shared);
        self.context.subsystems.listen(Box::new(move |session| ring(&weak, session)));
        let mut threads = Vec::new();
        if threads_wanted {
            let (weak, wake) = (Arc::downgrade(&shared), shared.wake.clone());
            threads.push(process::spawn("tenure-orch", move || {
                turn(&weak, &wake, |shared| Duration::from_nanos(shared.step()).min(LONGEST))
            })?);
            let (weak, wake) = (Arc::downgrade(&shared), shared.renewals.clone());
            threads.push(process::spawn("tenure-lease", move || {
                turn(&weak, &wake, |shared| Duration::from_nanos(shared.renew_step()).min(LONGEST));
            })?);
        }
        Ok(Orchestrator(Arc::new(OpenOrchestrator { shared, own, threads: Mutex::new(threads) })))
    }
}

/// Wakes the orchestrator if a change in the ledger concerns it: a change of its session's runs,
/// or with 0 one for the node that gives out work. Returns false once the orchestrator is gone.
fn ring(shared: &Weak<OrchestratorCore>, session: SessionId) -> bool {
    let Some(shared) = shared.upgrade() else { return false };
    if session.0 == 0 || session == shared.session.id() {
        shared.wake.raise();
    }
    true
}

/// Body of the orchestrator's threads. It holds the orchestrator only while it works.
fn turn(
    shared: &Weak<OrchestratorCore>,
    wake: &WakeSignal,
    step: impl Fn(&Arc<OrchestratorCore>) -> Duration,
) {
    loop {
        let next = {
            let Some(shared) = shared.upgrade() else { return };
            if shared.session.context.check().is_err() {
                return;
            }
            step(&shared)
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

    fn is_client(&self) -> bool {
        self.engine().is_client()
    }

    /// Reading of this node's wall clock, UTC ms. Schedules go by [`OrchestratorCore::present_ms`].
    fn wall_ms(&self) -> i64 {
        let now_ms = i64::try_from(self.clock().realtime_ns() / NS_PER_MS).unwrap_or(i64::MAX);
        now_ms.saturating_add(self.options.wall_offset_ms)
    }

    fn local_ms(&self) -> u64 {
        self.clock().monotonic_ns() / NS_PER_MS
    }

    fn lot(&self) -> u64 {
        self.session.context.with_rng(|rng| rng.next_u64())
    }

    fn check(&self) -> Result<()> {
        self.session.context.check()?;
        if self.is_closed() {
            return Err(Error::new(Status::Closed, "the orchestrator has been closed"));
        }
        Ok(())
    }

    fn execute(&self, op: OrchOp) -> Result<OrchAnswer> {
        self.execute_as(SessionId(0), op)
    }

    fn execute_as(&self, session: SessionId, op: OrchOp) -> Result<OrchAnswer> {
        self.session.context.check()?;
        OrchOp::answer(self.engine().execute_op(session, op)?)
    }

    fn submit(&self, op: OrchOp) {
        self.engine().submit_op(SessionId(0), op, Box::new(|_| {}));
    }

    /// Sends an operation to the ledger, for `session` or with number 0 for no session. `done`
    /// receives the answer once, on any thread, possibly before this call returns. It is not
    /// called if the orchestrator is gone by then.
    fn ask_ledger(
        self: &Arc<Self>,
        session: SessionId,
        op: OrchOp,
        done: impl FnOnce(&Arc<OrchestratorCore>, Result<OrchAnswer>) + Send + 'static,
    ) {
        let weak = Arc::downgrade(self);
        propose(self.engine(), session, op, move |answer| {
            if let Some(shared) = weak.upgrade() {
                done(&shared, answer);
            }
        });
    }

    /// Runs one round of the first thread's work. Returns the time until the next one is due,
    /// ns.
    fn step(self: &Arc<Self>) -> u64 {
        if !self.works {
            return u64::MAX;
        }
        self.tell_time();
        self.join();
        let work = self.run_step();
        let drive = self.drive_step();
        // Work that this node has just been given is begun at once.
        let work = work.min(self.run_step());
        self.renewals.raise();
        work.min(drive)
    }

    fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }

    /// Registers this worker in the ledger, if it is not registered under its present session
    /// with all its handlers.
    fn join(self: &Arc<Self>) {
        let kinds: Vec<String> = lock(&self.handlers).keys().cloned().collect();
        let now = (self.session.id(), kinds.len());
        if now.0.0 == 0 || kinds.is_empty() || self.is_closed() {
            return;
        }
        {
            let mut joined = lock(&self.joined);
            if joined.known == now || joined.asked.is_some() {
                return;
            }
            joined.asked = Some(now);
        }
        let op = OrchOp::Join {
            kinds,
            labels: self.options.labels.clone(),
            version: self.options.version,
            capacity: self.options.capacity,
            now_ms: self.wall_ms(),
        };
        self.ask_ledger(now.0, op, move |shared, answer| shared.has_joined(now, answer));
    }

    fn has_joined(self: &Arc<Self>, who: (SessionId, usize), answer: Result<OrchAnswer>) {
        lock(&self.joined).asked = None;
        match answer {
            Ok(OrchAnswer::Done) => {
                lock(&self.joined).known = who;
                self.wake.raise();
                if self.is_closed() {
                    // The orchestrator was closed before its registration was answered.
                    self.leave();
                }
            }
            Ok(other) => tracing::warn!(
                node = self.session.name(),
                ?other,
                "the ledger does not take this worker"
            ),
            Err(error) => {
                tracing::warn!(node = self.session.name(), %error, "joining as a worker failed")
            }
        }
    }

    /// Stops taking work and giving it out, without waiting.
    fn leave(&self) {
        if !self.works || self.session.context.check().is_err() {
            return;
        }
        lock(&self.election).resign();
        let session = self.session.id();
        if session.0 != 0 {
            self.engine().submit_op(session, OrchOp::Leave, Box::new(|_| {}));
        }
    }

    fn definition_of(&self, id: &str) -> Option<Arc<Schedule>> {
        let id = id.to_owned();
        self.engine()
            .orch(move |state, _| state.schedule(&id).map(|e| e.definition.clone()))
            .ok()
            .flatten()
    }
}

impl Orchestrator {
    /// Runs one round of an orchestrator made with `manual`: gives out what is due, begins and
    /// ends runs, and sends renewals. Handlers that block are called inside it. Answers that the
    /// ledger gives later are taken in the next round. Returns the time until that is due.
    pub fn step(&self) -> Duration {
        let shared = &self.0.shared;
        let mut next = shared.step();
        // A task that has ended in this round may allow the next one to begin.
        while !lock(&shared.ends).is_empty() || !lock(&shared.lock_ends).is_empty() {
            next = shared.step();
        }
        Duration::from_nanos(next.min(shared.renew_step()))
    }

    /// Sets the function by which handlers that wait or rest let virtual time pass. Only the
    /// first call counts.
    pub(in crate::node) fn let_pass(&self, pass: Arc<ClockAdvancer>) {
        let _ = self.0.shared.pass.set(pass);
    }

    /// Closes the orchestrator: it takes no more work and tells its runs to stop. The ends of
    /// runs that stop within `timeout` are recorded. Closing twice is no error.
    ///
    /// # Errors
    /// [`Status::Timeout`] when handlers did not stop in time: their runs are lost when their
    /// leases end. [`Status::WouldDeadlock`] in a handler or a callback; nothing is closed then.
    pub fn close(&self, timeout: Duration) -> Result<()> {
        let shared = &self.0.shared;
        super::delivery::check_may_block()?;
        if runner::is_inside(shared) {
            let why = "a handler that closes its orchestrator would wait for itself: return, and close it from another thread";
            return Err(Error::new(Status::WouldDeadlock, why));
        }
        if shared.closed.swap(true, SeqCst) {
            return Ok(());
        }
        let deadline = Deadline::after(timeout);
        let session = shared.session.id();
        if shared.works && session.0 != 0 && shared.session.context.check().is_ok() {
            if shared.manual {
                let _ = shared.execute_as(session, OrchOp::Leave);
            } else {
                let (tell, told) = std::sync::mpsc::channel();
                shared.engine().submit_op(
                    session,
                    OrchOp::Leave,
                    Box::new(move |_| _ = tell.send(())),
                );
                // Runs are told before the wait, which takes all the time while there is no
                // majority.
                shared.tell_all(Stop::Closing);
                let _ = receive_within(&told, deadline.left());
            }
        }
        let mut left = shared.tell_all(Stop::Closing);
        let is_over = || deadline.left().is_zero() || is_interrupted();
        while left > 0 && !is_over() && shared.session.context.check().is_ok() {
            if self.0.shared.manual {
                self.step();
            } else {
                shared.wake.raise();
            }
            left = lock(&shared.runs).len();
            if left > 0 {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        lock(&shared.election).resign();
        shared.wake.stop();
        shared.renewals.stop();
        for thread in std::mem::take(&mut *lock(&self.0.threads)) {
            if thread.thread().id() != std::thread::current().id() {
                // A panic of that thread has been logged already.
                let _ = thread.join();
            }
        }
        shared.leave_place();
        if let Some(own) = &self.0.own {
            own.close(deadline.left())?;
        }
        if left == 0 {
            Ok(())
        } else {
            Err(Error::new(Status::Timeout, format!("{left} runs did not stop in time")))
        }
    }
}
