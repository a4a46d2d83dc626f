//! Hazard pointers (Michael, IEEE TPDS 2004) for the handle table, which maps C handles to objects.
//! One thread may free an object while another thread, the reader, still uses the object. To keep
//! the object alive, the reader publishes the object's address in a per-thread *hazard slot*.
//! Freeing only *retires* the object: the object is removed from the table at once, and destroyed
//! when no hazard slot refers to it. The functions take their atomics and barriers as parameters,
//! so that the model checker (loom) can run the production code on simulated atomics and barriers.

use std::ptr::null_mut;
use std::sync::atomic::Ordering::{self, Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicPtr, AtomicUsize};

pub(super) trait Pointer<T> {
    fn load(&self, order: Ordering) -> *mut T;
    fn store(&self, object: *mut T, order: Ordering);
    fn swap(&self, object: *mut T, order: Ordering) -> *mut T;
}

/// Number of objects that are retired but not yet destroyed.
pub(super) trait Count {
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
pub(super) fn protect<T>(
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
pub(super) fn leave<T>(
    hazard_slot: &impl Pointer<T>,
    retired_count: &impl Count,
    light: impl Fn(),
) -> bool {
    hazard_slot.store(null_mut(), Release);
    light();
    retired_count.load(Relaxed) != 0
}

/// Retires the object in `source`.
pub(super) fn unlink<T>(
    source: &impl Pointer<T>,
    retired: &mut Vec<*mut T>,
    retired_count: &impl Count,
) {
    retired.push(source.load(Relaxed));
    source.store(null_mut(), SeqCst);
    retired_count.add(1);
}

/// Removes and returns the retired objects that have no reader. The caller destroys them.
pub(super) fn collect<T>(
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

#[cfg(test)]
#[path = "hazard_model_test.rs"]
mod model;
