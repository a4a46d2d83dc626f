//! Tests the callback queue with the model checker loom, which explores the interleavings of two
//! producers, a consumer and a thread that closes the queue. The checker must also catch each
//! *mutant*, a deliberately introduced bug.
//!
//! The *descriptor* is the file descriptor that the host polls to learn that callbacks are queued.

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
#[path = "../queue.rs"]
mod queue;
use queue::CallbackQueue;

const NO_MUTANT: u8 = 0;
/// Mutant: the closing thread does not dequeue the items left after the consumer exits.
const NO_FINAL_DRAIN: u8 = 1;
/// Mutant: an item rejected by the closed queue is dropped instead of run.
const DROPPED: u8 = 2;
/// Mutant: the descriptor is made readable after the mutex is released.
const RAISED_LATE: u8 = 3;
const PRODUCERS: usize = 2;

struct QueueModel<const MUTANT: u8> {
    queue: CallbackQueue<usize>,
    runs: [AtomicUsize; PRODUCERS],
    /// State of the descriptor: 1 while it is readable, else 0.
    readable: AtomicUsize,
}

impl<const MUTANT: u8> QueueModel<MUTANT> {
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
            self.queue.push(item, || if MUTANT == RAISED_LATE { first = true } else { raise() });
        if first {
            raise();
        }
        if let Err(item) = pushed
            && MUTANT != DROPPED
        {
            self.run(item);
        }
    }

    fn take(&self) -> bool {
        let item = self.queue.take(|| self.readable.store(0, SeqCst));
        item.inspect(|item| self.run(*item)).is_some()
    }
}

fn producers<const MUTANT: u8>(model: &Arc<QueueModel<MUTANT>>) -> Vec<thread::JoinHandle<()>> {
    let spawn = |item| {
        let model = model.clone();
        thread::spawn(move || model.push(item))
    };
    (0..PRODUCERS).map(spawn).collect()
}

fn check(run: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(run);
}

/// Checks that each item runs exactly once while the queue is closed concurrently.
fn each_item_runs_once<const MUTANT: u8>() {
    check(|| {
        let model = QueueModel::<MUTANT>::new();
        let consumer = {
            let model = model.clone();
            thread::spawn(move || {
                if MUTANT == NO_FINAL_DRAIN {
                    // Exit after one item instead of when the queue is closed and empty.
                    return model.queue.wait().into_iter().for_each(|item| model.run(item));
                }
                while let Some(item) = model.queue.wait() {
                    model.run(item);
                }
            })
        };
        let producers = producers(&model);
        model.queue.close();
        consumer.join().unwrap();
        while MUTANT != NO_FINAL_DRAIN && model.take() {}
        producers.into_iter().for_each(|t| t.join().unwrap());
        assert!(
            model.runs.iter().all(|runs| runs.load(SeqCst) == 1),
            "each item runs once, whether it was queued or rejected"
        );
    });
}

/// Checks that the descriptor is readable if and only if items are queued.
fn readable_iff_items_are_queued<const MUTANT: u8>() {
    check(|| {
        let model = QueueModel::<MUTANT>::new();
        let producers = producers(&model);
        model.take();
        model.take();
        producers.into_iter().for_each(|t| t.join().unwrap());
        let has_queued = model.runs.iter().any(|runs| runs.load(SeqCst) == 0);
        assert_eq!(model.queue.is_empty(), !has_queued);
        assert_eq!(
            model.readable.load(SeqCst) == 1,
            has_queued,
            "readable if and only if items are queued"
        );
    });
}

#[test]
fn thread_delivery_runs_each_item_once() {
    each_item_runs_once::<NO_MUTANT>();
}

#[test]
fn descriptor_tracks_queue_state() {
    readable_iff_items_are_queued::<NO_MUTANT>();
}

#[test]
fn each_mutant_is_detected() {
    let is_detected = |run: fn()| catch_unwind(AssertUnwindSafe(run)).is_err();
    assert!(is_detected(each_item_runs_once::<NO_FINAL_DRAIN>), "no final drain");
    assert!(is_detected(each_item_runs_once::<DROPPED>), "dropped");
    assert!(is_detected(readable_iff_items_are_queued::<RAISED_LATE>), "raised late");
}
