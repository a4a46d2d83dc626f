//! Who owns a permit, who borrows it, and what each of them has written.
//!
//! # Problem
//! The layer that replies to a client is rarely the layer that writes. C cannot express that the
//! second only borrows the permit of the first, so this module checks it at run time.
//!
//! # Algorithm
//! An [`Owner`] holds the gate's permit. Its first borrow takes a `Loan` from a pool. The owner and
//! each [`Borrower`] have a counted reference to that loan, in which the borrowers record what they
//! have done. To *bind* a permit, the owner puts a reference into a table of the thread, where
//! borrowers find it by gate.
//!
//! # Why it is safe
//! - Nothing points into the host's memory, so permits and borrows may move and end in any order.
//! - Only the owner gets a verdict, and only from its own permit.
//! - An open borrow, a failure or a misuse makes the verdict uncertain.
//! - An owner that ends before its borrowers leaves the gate's permit to the last of them, so a
//!   drain waits for their writes.

mod admission;
mod binding;
mod loan;
mod owner;
mod pool;

pub(crate) use admission::Admission;
pub(crate) use binding::borrow_bound;
pub(crate) use loan::Borrower;
pub(crate) use owner::{Ending, Owner};

use tenure::gate::{DenialReason, RouteDenial};

use crate::reason::tenure_reason;

/// A `tenure_reason` other than `None`.
#[derive(Clone, Copy)]
pub(crate) struct Rejection(i32);

impl Rejection {
    pub(crate) const CLOSED: Rejection = Rejection(tenure_reason::Closed as i32);
    pub(crate) const MISUSE: Rejection = Rejection(tenure_reason::Misuse as i32);
    pub(crate) const POISONED: Rejection = Rejection(tenure_reason::Poisoned as i32);
    const UNBOUND: Rejection = Rejection(tenure_reason::Unbound as i32);

    /// Logs a mistake of the host.
    #[cold]
    fn misuse(message: &str) -> Rejection {
        tracing::error!("{message}");
        Rejection::MISUSE
    }

    pub(crate) fn code(result: Result<(), Rejection>) -> i32 {
        result.err().map_or(tenure_reason::None as i32, |rejection| rejection.0)
    }
}

impl From<DenialReason> for Rejection {
    fn from(reason: DenialReason) -> Rejection {
        Rejection(reason as i32)
    }
}

impl From<RouteDenial> for Rejection {
    fn from(denial: RouteDenial) -> Rejection {
        Rejection(denial.code())
    }
}
