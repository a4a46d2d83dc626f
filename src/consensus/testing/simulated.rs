//! Simulation support: seeded randomness, and members that start no threads of their own.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;

use super::simulated_watch::OrderedWatch;
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::{Result, task};
use crate::consensus::change;
use crate::consensus::log::encoding;
use crate::consensus::log::testing::inspection::{ObservedEntry, ObservedPosition};
use crate::consensus::node::{Consensus, ConsensusParts, RunningMember};
use crate::consensus::options::ConsensusOptions;
use crate::consensus::types::Entry;

/// Observes the member on a machine. Each method is called before the member's applied state
/// changes.
pub(crate) trait MachineObserver: Send + Sync {
    /// The member is about to apply an entry.
    fn on_apply(&self, entry: &ObservedEntry);
    /// The member has stored a snapshot from the leader.
    fn on_install(&self, at: ObservedPosition);
}

fn observer() -> Option<Arc<dyn MachineObserver>> {
    SimulatedMachine::current()?.observer()
}

/// Notifies the machine's observer that the member is about to apply an entry.
pub(in crate::consensus) fn on_apply(entry: &Entry) {
    if let Some(observer) = observer()
        && let Ok(entry) = encoding::encode_entry(entry).and_then(|r| ObservedEntry::of(&r))
    {
        observer.on_apply(&entry);
    }
}

/// Notifies the machine's observer that the member has stored a snapshot from the leader.
pub(in crate::consensus) fn on_install(state: &change::ReplicatedState) {
    if let (Some(observer), Some(at)) = (observer(), state.applied) {
        observer.on_install(ObservedPosition::of(at));
    }
}

type SeededRuntime = DeterministicRng<TokioRuntime>;

/// The tokio runtime, with per-machine tasks and randomness derived from the machine's seed. Tasks
/// without a machine get tokio's default behaviour.
#[derive(Debug)]
pub struct SimulatedRuntime(TokioRuntime);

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
        task::spawn(future)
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
            Some(machine) => machine.next_seed(),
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
