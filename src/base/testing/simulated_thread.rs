//! Threads in virtual time, so that a simulation can run blocking production code unchanged.
//!
//! A simulated thread is a coroutine that a task of its [`SimulatedMachine`] resumes. It runs until
//! it waits in [`crate::base::thread`] or on a [`crate::base::sync::Condvar`], so the schedule
//! depends only on the seed. A simulated thread must not wait while it holds a mutex that another
//! one needs. All simulated threads share one set of thread-local variables.
//!
//! The threads of a killed machine are unwound. Their destructors cannot be suspended, so each of
//! their waits times out at once.
#![allow(unsafe_code, clippy::unwrap_used)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::ptr::NonNull;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::simulated_machine::SimulatedMachine;
use crate::base::process::STACK;

/// Longest wait. Longer timeouts would overflow an `Instant`.
const FOREVER: Duration = Duration::from_secs(30 * 86_400);

enum Resumption {
    Poll(Waker),
    Unwind,
}

/// The panic payload that unwinds the threads of a killed machine.
struct Killed;

struct SimulatedThread {
    machine: SimulatedMachine,
    /// `None` while the thread is running.
    coroutine: Option<Coroutine<Resumption, (), ()>>,
}

struct RunningThread {
    id: u64,
    yielder: NonNull<Yielder<Resumption, ()>>,
    resumption: Resumption,
}

#[derive(Default)]
struct Scheduler {
    threads: BTreeMap<u64, SimulatedThread>,
    last_id: u64,
    /// The machines that have asked for a process ID, which is their index.
    processes: Vec<SimulatedMachine>,
}

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
    static SCHEDULER: RefCell<Scheduler> = RefCell::default();
    static RUNNING: RefCell<Option<RunningThread>> = const { RefCell::new(None) };
    /// Total time of the waits that could not be suspended.
    static SKIPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// From now on, threads that are started from this operating system thread are simulated.
pub(crate) fn enable() {
    IS_ENABLED.set(true);
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.get()
}

/// Starts a thread on the current machine, and returns its ID.
pub(in crate::base) fn spawn(body: impl FnOnce() + 'static) -> u64 {
    let id = SCHEDULER.with_borrow_mut(|scheduler| {
        scheduler.last_id += 1;
        scheduler.last_id
    });
    let Some(machine) = SimulatedMachine::current().filter(|machine| !machine.is_dead()) else {
        // The caller is a destructor of a killed process.
        return id;
    };
    let run = move |yielder: &Yielder<Resumption, ()>, resumption| {
        if let Resumption::Poll(_) = resumption {
            RUNNING.set(Some(RunningThread { id, yielder: yielder.into(), resumption }));
            // The panic hook reports a real panic to the simulation.
            drop(catch_unwind(AssertUnwindSafe(body)));
            RUNNING.set(None);
        }
    };
    let coroutine = Some(Coroutine::with_stack(DefaultStack::new(STACK).unwrap(), run));
    let thread = SimulatedThread { machine: machine.clone(), coroutine };
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.threads.insert(id, thread));
    let driver = std::future::poll_fn(move |cx| resume(id, Resumption::Poll(cx.waker().clone())));
    machine.spawn(driver);
    id
}

fn resume(id: u64, resumption: Resumption) -> Poll<()> {
    let take = |scheduler: &mut Scheduler| scheduler.threads.get_mut(&id)?.coroutine.take();
    let Some(mut coroutine) = SCHEDULER.with_borrow_mut(take) else { return Poll::Ready(()) };
    let caller = RUNNING.take();
    let result = coroutine.resume(resumption);
    RUNNING.set(caller);
    SCHEDULER.with_borrow_mut(|scheduler| match result {
        CoroutineResult::Yield(()) => {
            scheduler.threads.get_mut(&id).unwrap().coroutine = Some(coroutine);
            Poll::Pending
        }
        CoroutineResult::Return(()) => {
            scheduler.threads.remove(&id);
            Poll::Ready(())
        }
    })
}

/// Kills a machine and unwinds its threads.
pub(crate) fn kill(machine: &SimulatedMachine) {
    machine.kill();
    let ids: Vec<u64> = SCHEDULER.with_borrow(|scheduler| {
        let threads = scheduler.threads.iter();
        threads.filter(|(_, thread)| thread.machine == *machine).map(|(id, _)| *id).collect()
    });
    for id in ids {
        assert!(machine.enter(|| resume(id, Resumption::Unwind)).is_ready());
    }
}

pub(in crate::base) fn is_finished(id: u64) -> bool {
    SCHEDULER.with_borrow(|scheduler| !scheduler.threads.contains_key(&id))
}

pub(in crate::base) fn current() -> Option<u64> {
    RUNNING.with_borrow(|running| Some(running.as_ref()?.id))
}

/// Returns the process ID of the current machine.
pub(in crate::base) fn process_id() -> u32 {
    let machine = SimulatedMachine::current().unwrap();
    SCHEDULER.with_borrow_mut(|Scheduler { processes, .. }| {
        if !processes.contains(&machine) {
            processes.push(machine.clone());
        }
        processes.iter().position(|other| *other == machine).unwrap() as u32
    })
}

pub(in crate::base) fn has_exited(pid: u32) -> bool {
    SCHEDULER.with_borrow(|scheduler| scheduler.processes[pid as usize].is_dead())
}

pub(crate) fn can_suspend() -> bool {
    current().is_some() && !std::thread::panicking()
}

pub(in crate::base) fn now() -> Instant {
    let now = tokio::time::Instant::now().into_std();
    if can_suspend() { now } else { now + SKIPPED.get() }
}

/// Suspends the current thread until `event` completes or `timeout` has passed.
pub(crate) fn wait(timeout: Duration, event: impl Future<Output = ()>) {
    let timeout = timeout.min(FOREVER);
    if can_suspend() {
        // Without a minimum, a thread that polls would keep virtual time from advancing.
        let timeout = timeout.max(Duration::from_micros(1));
        _ = block_on(tokio::time::timeout(timeout, event));
    } else {
        SKIPPED.set(SKIPPED.get() + timeout);
    }
}

/// Suspends the current thread until `work` completes.
pub(crate) fn block_on<F: Future>(work: F) -> F::Output {
    let mut work = pin!(work);
    loop {
        let waker = RUNNING.with_borrow(|running| match &running.as_ref().unwrap().resumption {
            Resumption::Poll(waker) => Some(waker.clone()),
            Resumption::Unwind => None,
        });
        let Some(waker) = waker else { resume_unwind(Box::new(Killed)) };
        if let Poll::Ready(output) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        let running = RUNNING.take().unwrap();
        // SAFETY: `RUNNING` describes the coroutine that executes this code, and a yielder lives as
        // long as its coroutine's body.
        let resumption = unsafe { running.yielder.as_ref() }.suspend(());
        RUNNING.set(Some(RunningThread { resumption, ..running }));
    }
}
