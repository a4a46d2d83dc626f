//! The state that a permit shares with its borrowers.

use std::mem;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use tenure::base::sync::lock;
use tenure::gate::{GateRef, LogAccess, PermitView};

use super::{Admission, Rejection};

/// The owner's share of [`Loan::parties`].
const OWNER: u32 = 1 << 31;

/// Whether a request may go on. Zeroed memory is a request that has not begun.
#[derive(Default)]
pub(super) struct Progress {
    /// The code of the [`Rejection`] that later borrowers get, or 0.
    failure: AtomicI32,
    has_precommitted: AtomicBool,
}

impl Progress {
    /// Makes the verdict uncertain, and rejects later borrowers.
    pub(super) fn fail(&self, rejection: Rejection) -> Rejection {
        self.failure.store(rejection.0, Relaxed);
        rejection
    }

    pub(super) fn check(&self) -> Result<(), Rejection> {
        match self.failure.load(Relaxed) {
            0 => Ok(()),
            code => Err(Rejection(code)),
        }
    }

    /// Checks the lease once. Stopping a request halfway would leave a partial transaction, whereas
    /// continuing at worst gives an uncertain verdict.
    pub(super) fn precommit(&self, permit: &PermitView) -> Result<(), Rejection> {
        if !self.has_precommitted.load(Relaxed) {
            self.check()?;
            permit.check().map_err(|reason| self.fail(reason.into()))?;
            self.has_precommitted.store(true, Relaxed);
        }
        Ok(())
    }

    /// Rejects a client write that has asked for the permit of an exempt write class.
    pub(super) fn reject_client_write(&self) -> Rejection {
        self.fail(Rejection::misuse(
            "cannot borrow the permit for a client write: it was issued for replication or \
             bootstrap, without a lease",
        ))
    }
}

/// The fields are atomic because borrowers may run on several threads.
#[derive(Default)]
pub(super) struct Loan {
    pub(super) progress: Progress,
    /// The number of open borrows, plus [`OWNER`] until the owner has ended.
    parties: AtomicU32,
    /// The highest offset that a borrower has recorded.
    offset: AtomicU64,
    has_written: AtomicBool,
    has_unknown_write: AtomicBool,
    /// Left by an owner that has ended before its borrowers. `parties` orders the two accesses, so
    /// the mutex never waits.
    orphan: Mutex<Admission>,
}

impl Loan {
    pub(super) fn new(progress: Progress) -> Loan {
        Loan { progress, parties: AtomicU32::new(OWNER), ..Loan::default() }
    }

    pub(super) fn has_owner(&self) -> bool {
        self.parties.load(Relaxed) >= OWNER
    }

    pub(super) fn is_borrowed(&self) -> bool {
        self.parties.load(Acquire) & !OWNER != 0
    }

    pub(super) fn lend(self: &Arc<Loan>, permit: PermitView) -> Result<Borrower, Rejection> {
        self.progress.check()?;
        // The owner of a bound permit can end on another thread at any time.
        self.parties
            .fetch_update(Relaxed, Relaxed, |parties| (parties >= OWNER).then_some(parties + 1))
            .map_err(|_| Rejection::CLOSED)?;
        Ok(Borrower { epoch: permit.epoch(), loan: Some(self.clone()), permit })
    }

    /// Ends the owner's part. Takes its admission if a borrow is still open.
    pub(super) fn end_owner(&self, admission: &mut Admission) {
        if self.parties.compare_exchange(OWNER, 0, AcqRel, Relaxed).is_err() {
            *lock(&self.orphan) = mem::take(admission);
            self.leave(OWNER);
        }
    }

    fn leave(&self, share: u32) {
        if self.parties.fetch_sub(share, AcqRel) == share {
            *lock(&self.orphan) = Admission::default();
        }
    }

    /// Returns whether a borrow has ended without saying what it has done.
    pub(super) fn has_unknown_write(&self) -> bool {
        self.has_unknown_write.load(Relaxed)
    }

    /// Adds what the borrowers have done to the owner's access. All borrows have ended.
    pub(super) fn add_to(&self, own: LogAccess) -> LogAccess {
        let offset = own.offset().max(self.offset.load(Relaxed));
        LogAccess::new(offset, own.has_written() || self.has_written.load(Relaxed))
    }
}

/// The contents of a `tenure_borrow`. Zeroed memory is a borrow that has ended.
#[derive(Default)]
#[repr(C)]
pub struct Borrower {
    epoch: u64,
    loan: Option<Arc<Loan>>,
    permit: PermitView,
}

impl Borrower {
    pub(crate) fn gate(&self) -> Option<GateRef> {
        self.loan.as_ref().and(self.permit.gate())
    }

    pub(crate) fn precommit(&self) -> Result<(), Rejection> {
        self.loan.as_ref().ok_or(Rejection::CLOSED)?.progress.precommit(&self.permit)
    }

    /// Ends the borrow. `None` means that its write was abandoned.
    pub(crate) fn end(&mut self, access: Option<LogAccess>) {
        let Some(loan) = self.loan.take() else { return };
        match access {
            None => loan.has_unknown_write.store(true, Relaxed),
            Some(access) => {
                loan.offset.fetch_max(access.offset(), Relaxed);
                if access.has_written() {
                    loan.has_written.store(true, Relaxed);
                }
            }
        }
        loan.leave(1);
    }

    pub(crate) fn storage_failed(&mut self) {
        if let Some((loan, gate)) = self.loan.as_ref().zip(self.permit.gate()) {
            gate.count_storage_failure();
            loan.progress.fail(Rejection::CLOSED);
        }
        self.end(None);
    }
}
