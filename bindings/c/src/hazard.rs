//! Hazard pointers (Michael, IEEE TPDS 2004) for the handle table, which maps C handles to objects.
//! One thread may free an object while another thread, the reader, still uses the object. To keep
//! the object alive, the reader publishes the object's address in a per-thread *hazard slot*.
//! Freeing only *retires* the object: the object is removed from the table at once, and destroyed
//! when no hazard slot refers to it. The functions take their atomics and barriers as parameters,
//! so that the model checker (loom) can run the production code on simulated atomics and barriers.

use std::ptr::null_mut;
use std::sync::atomic::Ordering::{self, Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicPtr, AtomicUsize};

pub(crate) trait Pointer<T> {
    fn load(&self, order: Ordering) -> *mut T;
    fn store(&self, object: *mut T, order: Ordering);
    fn swap(&self, object: *mut T, order: Ordering) -> *mut T;
}

/// Number of objects that are retired but not yet destroyed.
pub(crate) trait Count {
    fn load(&self, order: Ordering) -> usize;
    fn add(&self, objects: usize);
    fn subtract(&self, objects: usize);
}

macro_rules! shared_words {
    ($pointer:ident, $count:ty) => {
        impl<T> Pointer<T> for $pointer<T> {
            #[inline(always)]
            fn load(&self, order: Ordering) -> *mut T {
                self.load(order)
            }
            #[inline(always)]
            fn store(&self, object: *mut T, order: Ordering) {
                self.store(object, order);
            }
            #[inline(always)]
            fn swap(&self, object: *mut T, order: Ordering) -> *mut T {
                self.swap(object, order)
            }
        }
        impl Count for $count {
            #[inline(always)]
            fn load(&self, order: Ordering) -> usize {
                self.load(order)
            }
            fn add(&self, objects: usize) {
                self.fetch_add(objects, SeqCst);
            }
            fn subtract(&self, objects: usize) {
                self.fetch_sub(objects, SeqCst);
            }
        }
    };
}
shared_words!(AtomicPtr, AtomicUsize);

/// Loads `source` and publishes the result in `hazard_slot`, which protects the object
/// until [`leave`].
///
/// `fence` is a memory fence that only the model checker needs, because the checker orders
/// sequentially consistent accesses only at fences.
#[inline(always)]
pub(crate) fn protect<T>(
    source: &impl Pointer<T>,
    hazard_slot: &impl Pointer<T>,
    fence: impl Fn(),
) -> *mut T {
    let mut object = source.load(Acquire);
    loop {
        // The swap is a full fence, so the hazard pointer is visible before `source` is reread.
        hazard_slot.swap(object, SeqCst);
        fence();
        let now = source.load(SeqCst);
        if now == object {
            return object;
        }
        object = now;
    }
}

/// Clears the hazard slot. Returns true if any retired objects exist. The caller must then call
/// [`collect`], because the caller may have been the last reader of one of them.
///
/// `light` is the cheap side of an asymmetric memory barrier. It orders memory accesses only
/// together with the expensive side, `heavy` in [`collect`].
#[inline(always)]
pub(crate) fn leave<T>(
    hazard_slot: &impl Pointer<T>,
    retired_count: &impl Count,
    light: impl Fn(),
) -> bool {
    hazard_slot.store(null_mut(), Release);
    light();
    retired_count.load(Relaxed) != 0
}

/// Retires the object in `source`.
pub(crate) fn unlink<T>(
    source: &impl Pointer<T>,
    retired: &mut Vec<*mut T>,
    retired_count: &impl Count,
) {
    retired.push(source.load(Relaxed));
    source.store(null_mut(), SeqCst);
    retired_count.add(1);
}

/// Removes and returns the retired objects that have no reader. The caller destroys them.
pub(crate) fn collect<T>(
    retired: &mut Vec<*mut T>,
    retired_count: &impl Count,
    used: impl Fn(*mut T) -> bool,
    fence: impl Fn(),
    heavy: impl Fn(),
) -> Vec<*mut T> {
    fence();
    let mut free: Vec<*mut T> = retired.extract_if(.., |o| !used(*o)).collect();
    if !retired.is_empty() {
        // If a reader clears its hazard slot before this barrier, the second scan below sees the
        // cleared slot. If a reader clears its slot after the barrier, that reader sees a nonzero
        // retired count, and collects the objects itself.
        heavy();
        free.extend(retired.extract_if(.., |o| !used(*o)));
    }
    retired_count.subtract(free.len());
    free
}

/// Model-checks the hazard-pointer protocol over all interleavings of readers and a freeing thread.
/// Each *mutant* is a variant of the protocol that omits one step. The checker must find a failure
/// in every mutant.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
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

    /// The checker tracks every access to this object, and fails if an access happens during or
    /// after destruction.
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
        assert!(
            is_detected(check_reclamation::<NO_LIGHT_BARRIER>),
            "missed mutant NO_LIGHT_BARRIER"
        );
        assert!(
            is_detected(check_reclamation::<NO_HEAVY_BARRIER>),
            "missed mutant NO_HEAVY_BARRIER"
        );
    }
}
