//! Simulation support: machines that can be paused or killed, seeded randomness, and members that
//! start no threads of their own.
//!
//! A task inherits the [`SimulatedMachine`] of the task that spawned it. The tasks of a paused
//! machine are not polled, as after SIGSTOP. The tasks of a killed machine are never polled again.
//! Tasks without a machine run normally.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::change;
use super::encoding;
use super::log::inspection::{ObservedEntry, ObservedPosition};
use super::node::{Consensus, ConsensusParts, RunningMember};
use super::options::ConsensusOptions;
use super::simulated_watch::OrderedWatch;
use super::types::Entry;
use crate::base::sync::lock;
use crate::base::{Result, Rng, SeededRng};

tokio::task_local! {
    /// Machine of the current task.
    static CURRENT_MACHINE: SimulatedMachine;
}

/// Observes the member on a machine. Each method is called before the member's applied state
/// changes.
pub(crate) trait MachineObserver: Send + Sync {
    /// The member is about to apply an entry.
    fn on_apply(&self, entry: &ObservedEntry);
    /// The member has stored a snapshot from the leader.
    fn on_install(&self, at: ObservedPosition);
}

struct SimulatedMachineState {
    rng: SeededRng,
    paused: bool,
    dead: bool,
    /// Wakers of the tasks that became runnable while the machine was paused.
    waiting: Vec<Waker>,
    observer: Option<Arc<dyn MachineObserver>>,
}

/// A simulated machine that owns tasks. Clones refer to the same machine.
#[derive(Clone)]
pub(crate) struct SimulatedMachine(Arc<Mutex<SimulatedMachineState>>);

impl SimulatedMachine {
    pub fn new(seed: u64) -> SimulatedMachine {
        let state = SimulatedMachineState {
            rng: SeededRng::new(seed),
            paused: false,
            dead: false,
            waiting: Vec::new(),
            observer: None,
        };
        SimulatedMachine(Arc::new(Mutex::new(state)))
    }

    /// Sets the observer of the machine's member.
    pub fn set_observer(&self, observer: Arc<dyn MachineObserver>) {
        self.state().observer = Some(observer);
    }

    /// Returns the machine of the current task.
    pub fn current() -> Option<SimulatedMachine> {
        CURRENT_MACHINE.try_with(SimulatedMachine::clone).ok()
    }

    fn state(&self) -> MutexGuard<'_, SimulatedMachineState> {
        lock(&self.0)
    }

    /// Pauses all tasks of the machine until [`SimulatedMachine::resume`].
    pub fn pause(&self) {
        self.state().paused = true;
    }

    /// Resumes a paused machine.
    pub fn resume(&self) {
        let waiting = {
            let mut state = self.state();
            state.paused = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Kills the machine: none of its tasks ever runs again.
    pub fn kill(&self) {
        let mut state = self.state();
        state.dead = true;
        state.waiting.clear();
    }

    pub fn is_dead(&self) -> bool {
        self.state().dead
    }

    pub fn is_running(&self) -> bool {
        let state = self.state();
        !state.dead && !state.paused
    }

    /// Returns a future that runs `work` on this machine.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_MACHINE.scope(
            self.clone(),
            MachineFuture { machine: self.clone(), work: Some(Box::pin(work)) },
        )
    }

    /// Calls `body` synchronously, and makes this machine the current machine during the call.
    pub fn enter<T>(&self, body: impl FnOnce() -> T) -> T {
        CURRENT_MACHINE.sync_scope(self.clone(), body)
    }
}

fn observer() -> Option<Arc<dyn MachineObserver>> {
    SimulatedMachine::current()?.state().observer.clone()
}

/// Notifies the machine's observer that the member is about to apply an entry.
pub(super) fn on_apply(entry: &Entry) {
    if let Some(observer) = observer()
        && let Ok(entry) = encoding::encode_entry(entry).and_then(|r| ObservedEntry::of(&r))
    {
        observer.on_apply(&entry);
    }
}

/// Notifies the machine's observer that the member has stored a snapshot from the leader.
pub(super) fn on_install(state: &change::ReplicatedState) {
    if let (Some(observer), Some(at)) = (observer(), state.applied) {
        observer.on_install(ObservedPosition::of(at));
    }
}

struct MachineFuture<F> {
    machine: SimulatedMachine,
    /// `None` once the machine is dead. The future then never completes.
    work: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for MachineFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        {
            let mut state = this.machine.state();
            if state.dead {
                drop(state);
                this.work = None;
                return Poll::Pending;
            }
            if state.paused {
                state.waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
        }
        match &mut this.work {
            Some(work) => work.as_mut().poll(cx),
            None => Poll::Pending,
        }
    }
}

/// Spawns a task on the current task's machine.
pub(super) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_on(&Handle::current(), work)
}

/// Like [`spawn`], on the given runtime.
pub(super) fn spawn_on<F>(runtime: &Handle, work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match SimulatedMachine::current() {
        Some(machine) => runtime.spawn(machine.run(work)),
        None => runtime.spawn(work),
    }
}

type SeededRuntime = DeterministicRng<TokioRuntime>;

/// The tokio runtime, with per-machine tasks and randomness derived from the machine's seed. Tasks
/// without a machine get tokio's default behaviour.
#[derive(Debug)]
pub(super) struct SimulatedRuntime(TokioRuntime);

impl AsyncRuntime for SimulatedRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <SeededRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match SimulatedMachine::current() {
            Some(machine) => TokioRuntime::spawn(machine.run(future)),
            None => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = match SimulatedMachine::current() {
            Some(machine) => machine.state().rng.next_u64(),
            None => std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0),
        };
        // `DeterministicRng` seeds a generator only inside a `scope` future. This future creates
        // the generator and completes on its first poll.
        let mut future = std::pin::pin!(SeededRuntime::scope(seed, async {
            <SeededRuntime as AsyncRuntime>::thread_rng()
        }));
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(rng) => rng,
            Poll::Pending => unreachable!("the future never waits"),
        }
    }

    fn new(threads: usize) -> Self {
        SimulatedRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

impl Consensus {
    /// Opens a member that starts no threads. The member uses the calling task's runtime and
    /// machine.
    pub(crate) async fn open_inline(
        options: ConsensusOptions,
        parts: ConsensusParts,
    ) -> Result<Consensus> {
        let running =
            RunningMember::start(ConsensusOptions { inline: true, ..options }, parts).await?;
        Ok(Consensus::from_running(running.core))
    }
}
