//! Who owns a permit, who borrows it, and what each of them has written.
//!
//! # Problem
//! The layer that replies to a client is rarely the layer that writes. C cannot express that the
//! second only borrows the permit of the first, so this module checks it at run time.
//!
//! # Algorithm
//! An [`Owner`] holds the gate's permit. A [`Borrower`] has a view of that permit, and a pointer to
//! the owner's `Loan`, in which it records what it has written. To *bind* a permit, the owner moves
//! its loan to a table of the thread, where borrowers find it by gate.
//!
//! # Why it is safe
//! - Only the owner gets a verdict, and only from its own permit.
//! - An open borrow, a failure or a misuse makes the verdict uncertain.
//! - In a group, so does a party that has not said what it wrote. Otherwise the owner waits for the
//!   highest offset.
//! - Each loan has a unique ID, so a stale borrower cannot record into a later permit.

mod binding;
mod loan;
mod owner;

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

/// What one party, or several, have added to the log. Zeroed memory is `Unknown`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u64)]
pub(crate) enum Written {
    #[default]
    Unknown,
    Nothing,
    UpTo(u64),
}
