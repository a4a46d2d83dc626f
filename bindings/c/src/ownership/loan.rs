//! The state that a permit shares with its borrowers.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64};

use tenure::gate::{GateRef, PermitView};

use super::{Rejection, Written};

/// The fields are atomic because borrowers may run on several threads.
#[derive(Default)]
pub(super) struct Loan {
    /// 0 while the permit has never been lent, and after it has ended.
    id: AtomicU64,
    /// The highest offset that a borrower has recorded, if `has_offset` is set.
    offset: AtomicU64,
    open_borrows: AtomicU32,
    /// The code of the [`Rejection`] that later borrowers get, or 0.
    failure: AtomicI32,
    has_offset: AtomicBool,
    has_unknown_write: AtomicBool,
    has_precommitted: AtomicBool,
}

fn unique_id() -> u64 {
    // Each thread reserves a block, so that writers do not share a cache line.
    const BLOCK: u64 = 1 << 20;
    static NEXT_BLOCK: AtomicU64 = AtomicU64::new(BLOCK);
    thread_local! {
        static NEXT: Cell<u64> = const { Cell::new(0) };
    }
    let mut id = NEXT.get();
    if id.is_multiple_of(BLOCK) {
        id = NEXT_BLOCK.fetch_add(BLOCK, Relaxed);
    }
    NEXT.set(id + 1);
    id
}

impl Loan {
    /// Lets the permit be borrowed.
    pub(super) fn open(&self) {
        if self.id.load(Relaxed) == 0 {
            self.id.store(unique_id(), Relaxed);
        }
    }

    /// Makes all borrowers stale.
    pub(super) fn close(&self) {
        self.id.store(0, Release);
    }

    /// Makes the verdict uncertain, and rejects later borrowers.
    pub(super) fn fail(&self, rejection: Rejection) -> Rejection {
        self.failure.store(rejection.0, Relaxed);
        rejection
    }

    fn check(&self) -> Result<(), Rejection> {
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

    pub(super) fn lend(&self, permit: PermitView) -> Result<Borrower, Rejection> {
        self.check()?;
        let id = self.id.load(Acquire);
        if id == 0 {
            return Err(Rejection::CLOSED);
        }
        self.open_borrows.fetch_add(1, Relaxed);
        Ok(Borrower { epoch: permit.epoch(), loan: Some(self.into()), id, permit })
    }

    /// Rejects a client write that has asked for the permit of an exempt write class.
    pub(super) fn reject_client_write(&self) -> Rejection {
        self.fail(Rejection::misuse(
            "cannot borrow the permit for a client write: it was issued for replication or \
             bootstrap, without a lease",
        ))
    }

    /// Returns what the borrowers have written, unless the permit must not be acknowledged.
    pub(super) fn written(&self) -> Result<Written, Rejection> {
        if self.open_borrows.load(Acquire) != 0 {
            return Err(Rejection::misuse(
                "cannot acknowledge the write: its permit is still borrowed, or was moved or bound \
                 while it was borrowed",
            ));
        }
        self.check()?;
        if self.has_unknown_write.load(Relaxed) {
            Ok(Written::Unknown)
        } else if self.has_offset.load(Relaxed) {
            Ok(Written::UpTo(self.offset.load(Relaxed)))
        } else {
            Ok(Written::Nothing)
        }
    }
}

/// The contents of a `tenure_borrow`. Zeroed memory is a borrow that has ended. The host keeps the
/// memory of the permit valid, or its thread alive if it is bound, until the borrow has ended.
#[derive(Default)]
#[repr(C)]
pub struct Borrower {
    epoch: u64,
    loan: Option<NonNull<Loan>>,
    id: u64,
    permit: PermitView,
}

impl Borrower {
    /// Returns `None` once the borrow or its permit has ended.
    fn loan(&self) -> Option<&Loan> {
        // SAFETY: guaranteed by the host, which owns every value of this type.
        let loan = unsafe { self.loan?.as_ref() };
        (loan.id.load(Acquire) == self.id).then_some(loan)
    }

    pub(crate) fn gate(&self) -> Option<GateRef> {
        self.loan().and(self.permit.gate())
    }

    pub(crate) fn precommit(&self) -> Result<(), Rejection> {
        self.loan().ok_or(Rejection::CLOSED)?.precommit(&self.permit)
    }

    pub(crate) fn end(&mut self, written: Written) {
        if let Some(loan) = self.loan() {
            match written {
                Written::Unknown => loan.has_unknown_write.store(true, Relaxed),
                Written::Nothing => {}
                Written::UpTo(offset) => {
                    loan.offset.fetch_max(offset, Relaxed);
                    loan.has_offset.store(true, Relaxed);
                }
            }
            loan.open_borrows.fetch_sub(1, Release);
        }
        self.loan = None;
    }

    pub(crate) fn storage_failed(&mut self) {
        if let Some((loan, gate)) = self.loan().zip(self.permit.gate()) {
            gate.count_storage_failure();
            loan.fail(Rejection::CLOSED);
        }
        self.end(Written::Unknown);
    }
}
