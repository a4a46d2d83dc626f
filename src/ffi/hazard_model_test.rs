//! Model-checks the hazard-pointer protocol over all interleavings of readers and a freeing thread.
//! Each *mutant* is a variant of the protocol that omits one step. The checker must find a failure
//! in every mutant.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::null_mut;

use loom::cell::UnsafeCell;
use loom::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use loom::sync::atomic::{AtomicPtr, AtomicUsize, fence};
use loom::sync::{Arc, Mutex};
use loom::thread;

use super::*;

shared_words!(AtomicPtr, AtomicUsize);

const SOUND: u8 = 0;
/// The reader does not reread the source after publishing its hazard pointer.
const NO_REREAD: u8 = 1;
/// The reader checks the retired count before its cleared slot is visible.
const NO_LIGHT_BARRIER: u8 = 2;
/// The freeing thread scans the hazard slots without a barrier.
const NO_HEAVY_BARRIER: u8 = 3;

/// The checker tracks every access to this object, and fails if an access happens during or after
/// destruction.
struct Object(UnsafeCell<bool>);

struct HazardModel<const MUTANT: u8> {
    source: AtomicPtr<Object>,
    hazards: Vec<AtomicPtr<Object>>,
    retired: Mutex<Vec<*mut Object>>,
    retired_count: AtomicUsize,
    destroyed: AtomicUsize,
    object: Box<Object>,
}

// SAFETY: this is the property under test.
unsafe impl<const MUTANT: u8> Sync for HazardModel<MUTANT> {}
// SAFETY: as above.
unsafe impl<const MUTANT: u8> Send for HazardModel<MUTANT> {}

impl<const MUTANT: u8> HazardModel<MUTANT> {
    fn new(readers: usize) -> Arc<Self> {
        let mut object = Box::new(Object(UnsafeCell::new(true)));
        Arc::new(HazardModel {
            source: AtomicPtr::new(&raw mut *object),
            hazards: (0..readers).map(|_| AtomicPtr::new(null_mut())).collect(),
            retired: Mutex::new(Vec::new()),
            retired_count: AtomicUsize::new(0),
            destroyed: AtomicUsize::new(0),
            object,
        })
    }

    fn reclaim(&self) {
        let used = |o| self.hazards.iter().any(|u| u.load(SeqCst) == o);
        let heavy = || {
            if MUTANT != NO_HEAVY_BARRIER {
                fence(SeqCst)
            }
        };
        let mut retired = self.retired.lock().unwrap();
        let free = match MUTANT {
            NO_HEAVY_BARRIER => collect(&mut retired, &self.retired_count, used, || {}, heavy),
            _ => collect(&mut retired, &self.retired_count, used, || fence(SeqCst), heavy),
        };
        drop(retired);
        for _ in free {
            self.object.0.with_mut(|alive| unsafe { *alive = false });
            self.destroyed.fetch_add(1, SeqCst);
        }
    }

    fn reader(&self, number: usize) {
        let hazard_slot = &self.hazards[number];
        let object = match MUTANT {
            NO_REREAD => {
                let object = self.source.load(Acquire);
                hazard_slot.swap(object, SeqCst);
                object
            }
            _ => protect(&self.source, hazard_slot, || fence(SeqCst)),
        };
        if !object.is_null() {
            self.object.0.with(|alive| assert!(unsafe { *alive }, "use after free"));
        }
        let light = || {
            if MUTANT != NO_LIGHT_BARRIER {
                fence(SeqCst)
            }
        };
        if leave(hazard_slot, &self.retired_count, light) {
            self.reclaim();
        }
    }

    fn free(&self) {
        unlink(&self.source, &mut self.retired.lock().unwrap(), &self.retired_count);
        self.reclaim();
    }
}

fn check_reclamation<const MUTANT: u8>(readers: usize) {
    let mut builder = loom::model::Builder::new();
    // With three threads, an unbounded check takes minutes.
    builder.preemption_bound = (readers > 1).then_some(2);
    builder.check(move || {
        let model = HazardModel::<MUTANT>::new(readers);
        let threads: Vec<_> = (0..readers)
            .map(|number| {
                let model = model.clone();
                thread::spawn(move || model.reader(number))
            })
            .collect();
        model.free();
        threads.into_iter().for_each(|t| t.join().unwrap());
        assert_eq!(model.destroyed.load(SeqCst), 1, "must be destroyed exactly once");
        assert_eq!(model.retired_count.load(Relaxed), 0);
    });
}

#[test]
fn sound_with_one_reader() {
    check_reclamation::<SOUND>(1);
}

#[test]
fn sound_with_two_readers() {
    check_reclamation::<SOUND>(2);
}

#[test]
fn every_mutant_is_detected() {
    let is_detected = |run: fn(usize)| catch_unwind(AssertUnwindSafe(|| run(1))).is_err();
    assert!(is_detected(check_reclamation::<NO_REREAD>), "missed mutant NO_REREAD");
    assert!(is_detected(check_reclamation::<NO_LIGHT_BARRIER>), "missed mutant NO_LIGHT_BARRIER");
    assert!(is_detected(check_reclamation::<NO_HEAVY_BARRIER>), "missed mutant NO_HEAVY_BARRIER");
}
