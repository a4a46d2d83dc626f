//! The arguments of the write path, which takes pointers because a handle would be too slow.

use tenure::gate::{GateRef, RouteRef, Verdict};

use crate::guard::guard_write;
use crate::ownership::{Borrower, Owner, Rejection};
use crate::reason::verdict_to_c;

/// `const tenure_gate_ref *`.
pub type GateArg = Option<GateRef>;
/// `const tenure_routes *`.
pub type RoutesArg = Option<RouteRef>;
/// `tenure_permit *`.
pub type PermitArg = HostMemory<Owner>;
/// `tenure_borrow *`.
pub type BorrowArg = HostMemory<Borrower>;

/// Points to memory of the host that has room for a `T`, and holds one unless it is an output. Only
/// the caller of an exported function can create this value, and thereby vouches for the pointer.
#[repr(transparent)]
pub struct HostMemory<T>(*mut T);

impl<T: Default> HostMemory<T> {
    #[inline(always)]
    pub(crate) fn is_valid(&self) -> bool {
        !self.0.is_null() && self.0.is_aligned()
    }

    /// Initializes the memory, even after a rejection, and returns the reason.
    #[inline(always)]
    pub(crate) fn fill(self, create: impl FnOnce() -> Result<T, Rejection>) -> i32 {
        if !self.is_valid() {
            return Rejection::code(Err(Rejection::MISUSE));
        }
        // SAFETY: see the type.
        let write = |value: T| unsafe { self.0.write(value) };
        let result = guard_write(Err(Rejection::POISONED), || create().map(write));
        Rejection::code(result.inspect_err(|_| write(T::default())))
    }

    /// Runs `body`. Returns `fallback` for an invalid pointer, and after a panic.
    #[inline(always)]
    pub(crate) fn with<R>(self, fallback: R, body: impl FnOnce(&mut T) -> R) -> R {
        if !self.is_valid() {
            return fallback;
        }
        // SAFETY: see the type.
        guard_write(fallback, || body(unsafe { &mut *self.0 }))
    }

    /// Like [`HostMemory::with`], for a function that returns a `tenure_reason`.
    pub(crate) fn decide(self, body: impl FnOnce(&mut T) -> Result<(), Rejection>) -> i32 {
        Rejection::code(self.with(Err(Rejection::MISUSE), body))
    }

    /// Like [`HostMemory::with`], for a function that returns a `tenure_verdict`.
    #[inline(always)]
    pub(crate) fn verdict(self, body: impl FnOnce(&mut T) -> Verdict) -> i32 {
        verdict_to_c(self.with(Verdict::Uncertain, body))
    }
}

impl PermitArg {
    /// Returns the permit, or `None` for an invalid pointer.
    #[inline(always)]
    pub(crate) fn get(&mut self) -> Option<&mut Owner> {
        // SAFETY: see the type.
        self.is_valid().then(|| unsafe { &mut *self.0 })
    }

    /// Stores a permit that has ended, and returns it. Returns `None` for an invalid pointer.
    #[inline(always)]
    pub(crate) fn clear(&mut self) -> Option<&mut Owner> {
        if !self.is_valid() {
            return None;
        }
        // SAFETY: see the type. A zeroed `Owner` is valid.
        unsafe {
            self.0.write_bytes(0, 1);
            Some(&mut *self.0)
        }
    }

    /// Like [`HostMemory::fill`], but in place, which is much faster than a copy from the stack.
    #[inline(always)]
    pub(crate) fn open(mut self, enter: impl FnOnce(&mut Owner) -> Result<(), Rejection>) -> i32 {
        Rejection::code(match self.clear() {
            Some(owner) => guard_write(Err(Rejection::POISONED), || enter(owner)),
            None => Err(Rejection::MISUSE),
        })
    }
}
