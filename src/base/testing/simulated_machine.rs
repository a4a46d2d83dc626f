//! [`SimulatedMachine`]: a set of tasks that a simulation can pause or kill.
//!
//! A task inherits the [`SimulatedMachine`] of the task that spawned it. The tasks of a paused
//! machine are not polled, as after SIGSTOP. The tasks of a killed machine are never polled again.
//! Tasks without a machine run normally.

use std::any::Any;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use crate::base::sync::lock;
use crate::base::{FeatureLevel, Rng, SeededRng, task};

tokio::task_local! {
    /// Machine of the current task.
    static CURRENT_MACHINE: SimulatedMachine;
}

/// The release that a machine runs. The last two change a rule of the elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SimulatedRelease {
    /// Supports the test-only feature level, and has the real rules.
    #[default]
    Unchanged,
    /// Lacks the test-only level.
    Old,
    /// Announces and accepts only this level, as the release that introduced it did.
    AtLevel(FeatureLevel),
    /// Applies the new rule from the test-only level on.
    Gated,
    /// Applies the new rule at every level, which is a bug.
    Ungated,
}

impl SimulatedRelease {
    /// Under the new rule, every election skips this many tokens. Among equal replicas, it also
    /// prefers the last in the group's list.
    pub const SKIPPED_TOKENS: u64 = 1 << 30;

    /// Returns the release of the current task's machine.
    pub fn current() -> SimulatedRelease {
        SimulatedMachine::current().map(|machine| machine.state().release).unwrap_or_default()
    }

    /// Returns whether the new rule applies to a ledger at this level.
    pub fn has_new_rule(self, level: FeatureLevel) -> bool {
        match self {
            SimulatedRelease::Unchanged | SimulatedRelease::Old | SimulatedRelease::AtLevel(_) => {
                false
            }
            SimulatedRelease::Gated => level >= FeatureLevel::CURRENT,
            SimulatedRelease::Ungated => true,
        }
    }
}

struct SimulatedMachineState {
    release: SimulatedRelease,
    rng: SeededRng,
    paused: bool,
    dead: bool,
    /// Wakers of the tasks that became runnable while the machine was paused.
    waiting: Vec<Waker>,
    observer: Option<Box<dyn Any + Send>>,
}

/// A simulated machine that owns tasks. Clones refer to the same machine.
#[derive(Clone)]
pub(crate) struct SimulatedMachine(Arc<Mutex<SimulatedMachineState>>);

impl PartialEq for SimulatedMachine {
    fn eq(&self, other: &SimulatedMachine) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl SimulatedMachine {
    pub fn new(seed: u64) -> SimulatedMachine {
        let state = SimulatedMachineState {
            release: SimulatedRelease::default(),
            rng: SeededRng::new(seed),
            paused: false,
            dead: false,
            waiting: Vec::new(),
            observer: None,
        };
        SimulatedMachine(Arc::new(Mutex::new(state)))
    }

    /// Sets the object to which a higher layer reports what happens on this machine.
    pub fn set_observer(&self, observer: impl Any + Send) {
        self.state().observer = Some(Box::new(observer));
    }

    pub fn observer<T: Any + Clone>(&self) -> Option<T> {
        self.state().observer.as_ref()?.downcast_ref().cloned()
    }

    pub fn set_release(&self, release: SimulatedRelease) {
        self.state().release = release;
    }

    pub fn next_seed(&self) -> u64 {
        self.state().rng.next_u64()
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

    /// Spawns a task of this machine.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.enter(|| task::spawn(work)));
    }

    /// Calls `body` synchronously, and makes this machine the current machine during the call.
    pub fn enter<T>(&self, body: impl FnOnce() -> T) -> T {
        CURRENT_MACHINE.sync_scope(self.clone(), body)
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
