//! Model checks the callback queue with loom, exploring the interleavings of two producers, a
//! consumer and a thread that closes the queue. The checker must also catch each known mutant.

#![allow(clippy::unwrap_used, clippy::panic)]
// `queue.rs` is compiled a second time here, against loom's primitives.
#![allow(clippy::duplicate_mod)]

use std::panic::{AssertUnwindSafe, catch_unwind};

use loom::sync::Arc;
use loom::sync::atomic::AtomicUsize;
use loom::sync::atomic::Ordering::SeqCst;
use loom::thread;

mod sync {
    pub(super) use loom::sync::{Condvar, Mutex, MutexGuard};
    pub(super) use std::sync::PoisonError;
}
#[path = "queue.rs"]
mod queue;
use queue::CallbackQueue;

const SOUND: u8 = 0;
/// Mutant: the closing thread does not dequeue the items left after the consumer exits.
const NO_LAST_LOOK: u8 = 1;
/// Mutant: an item rejected by the closed queue is dropped instead of run.
const DROPPED: u8 = 2;
/// Mutant: the descriptor is made readable after the mutex is released.
const RAISED_LATE: u8 = 3;
const PUSHERS: usize = 2;

struct QueueModel<const MISTAKE: u8> {
    queue: CallbackQueue<usize>,
    runs: [AtomicUsize; PUSHERS],
    /// State of the descriptor: 1 while it is readable, else 0.
    readable: AtomicUsize,
}

impl<const MISTAKE: u8> QueueModel<MISTAKE> {
    fn new() -> Arc<Self> {
        let runs = [AtomicUsize::new(0), AtomicUsize::new(0)];
        Arc::new(QueueModel { queue: CallbackQueue::new(), runs, readable: AtomicUsize::new(0) })
    }

    fn run(&self, item: usize) {
        self.runs[item].fetch_add(1, SeqCst);
    }

    fn push(&self, item: usize) {
        let raise = || self.readable.store(1, SeqCst);
        let mut first = false;
        let pushed =
            self.queue.push(item, || if MISTAKE == RAISED_LATE { first = true } else { raise() });
        if first {
            raise();
        }
        if let Err(item) = pushed
            && MISTAKE != DROPPED
        {
            self.run(item);
        }
    }

    fn take(&self) -> bool {
        let item = self.queue.take(|| self.readable.store(0, SeqCst));
        item.inspect(|item| self.run(*item)).is_some()
    }
}

fn pushers<const MISTAKE: u8>(world: &Arc<QueueModel<MISTAKE>>) -> Vec<thread::JoinHandle<()>> {
    let one = |item| {
        let world = world.clone();
        thread::spawn(move || world.push(item))
    };
    (0..PUSHERS).map(one).collect()
}

fn check(run: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(run);
}

/// Checks that each item runs exactly once while the queue is closed concurrently.
fn each_item_runs_once<const MISTAKE: u8>() {
    check(|| {
        let world = QueueModel::<MISTAKE>::new();
        let runner = {
            let world = world.clone();
            thread::spawn(move || {
                if MISTAKE == NO_LAST_LOOK {
                    // Exit after one item instead of when the queue is closed and empty.
                    return world.queue.wait().into_iter().for_each(|item| world.run(item));
                }
                while let Some(item) = world.queue.wait() {
                    world.run(item);
                }
            })
        };
        let pushers = pushers(&world);
        world.queue.close();
        runner.join().unwrap();
        while MISTAKE != NO_LAST_LOOK && world.take() {}
        pushers.into_iter().for_each(|t| t.join().unwrap());
        assert!(
            world.runs.iter().all(|runs| runs.load(SeqCst) == 1),
            "each item runs once, whether it was queued or rejected"
        );
    });
}

/// Checks that the descriptor is readable if and only if items are queued.
fn what_waits_is_readable<const MISTAKE: u8>() {
    check(|| {
        let world = QueueModel::<MISTAKE>::new();
        let pushers = pushers(&world);
        world.take();
        world.take();
        pushers.into_iter().for_each(|t| t.join().unwrap());
        let waits = world.runs.iter().any(|runs| runs.load(SeqCst) == 0);
        assert_eq!(
            world.readable.load(SeqCst) == 1,
            waits,
            "readable if and only if items are queued"
        );
    });
}

#[test]
fn sound_with_a_thread() {
    each_item_runs_once::<SOUND>();
}

#[test]
fn sound_with_a_descriptor() {
    what_waits_is_readable::<SOUND>();
}

#[test]
fn each_mistake_is_found() {
    let found = |run: fn()| catch_unwind(AssertUnwindSafe(run)).is_err();
    assert!(found(each_item_runs_once::<NO_LAST_LOOK>), "no final drain");
    assert!(found(each_item_runs_once::<DROPPED>), "dropped");
    assert!(found(what_waits_is_readable::<RAISED_LATE>), "raised late");
}
