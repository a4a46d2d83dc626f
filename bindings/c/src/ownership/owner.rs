//! The owner of a permit, which alone gets a verdict.

use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tenure::gate::{
    GateRef, GroupPermit, Permit, PermitView, RouteDenial, RouteRef, Verdict, WriteCallback,
    WriteClass,
};
#[cfg(feature = "cluster")]
use tenure::replication::CopyPermit;

use super::loan::{Borrower, Loan};
use super::{Rejection, Written, binding};

/// The contents of a `tenure_permit`. Zeroed memory is a permit that has ended.
#[derive(Default)]
#[repr(C)]
pub struct Owner {
    epoch: u64,
    permit: Permit,
    /// Whether the verdict depends only on `permit` and `written`, which allows the fast path.
    is_plain: bool,
    /// Whether the write class needs no lease.
    is_exempt: bool,
    /// The shard for which the permit was issued, counted from 1.
    shard: Option<NonZeroU32>,
    /// What the owner itself has written.
    written: Written,
    /// Unused once the permit is bound.
    loan: Loan,
    bound_loan: Option<Arc<Loan>>,
    /// Takes the place of `permit` for a batch of a migration.
    #[cfg(feature = "cluster")]
    copy: Option<Box<CopyPermit>>,
}

/// The result of [`Owner::try_finish`].
pub(crate) enum Ending {
    Decided(Verdict),
    /// The permit has not ended, because the replicas must first confirm this offset.
    Awaits(u64),
}

impl Owner {
    /// Gives a new owner its permit.
    #[inline(always)]
    pub(crate) fn admit(&mut self, permit: Permit) {
        debug_assert!(self.permit.gate().is_none());
        self.epoch = permit.epoch();
        mem::forget(mem::replace(&mut self.permit, permit));
        self.is_plain = true;
    }

    pub(crate) fn enter(&mut self, gate: GateRef, class: WriteClass) -> Result<(), Rejection> {
        self.admit(gate.enter_class(class)?);
        self.is_exempt = matches!(class, WriteClass::Replication | WriteClass::Bootstrap);
        self.is_plain = !self.is_exempt;
        Ok(())
    }

    #[inline]
    pub(crate) fn enter_shard(&mut self, routes: RouteRef, shard: u32) -> Result<(), Rejection> {
        self.admit(routes.enter(shard)?.into_group_permit().untyped());
        self.shard = NonZeroU32::MIN.checked_add(shard);
        Ok(())
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn of_copy(copy: CopyPermit) -> Owner {
        Owner { epoch: copy.epoch(), copy: Some(Box::new(copy)), ..Owner::default() }
    }

    pub(crate) fn view(&self) -> PermitView {
        #[cfg(feature = "cluster")]
        if let Some(copy) = &self.copy {
            return copy.view();
        }
        self.permit.view()
    }

    fn gate(&self) -> Result<GateRef, Rejection> {
        self.view().gate().ok_or(Rejection::CLOSED)
    }

    /// Returns the loan, on which the verdict depends from now on.
    fn loan(&mut self) -> &Loan {
        self.is_plain = false;
        self.bound_loan.as_deref().unwrap_or(&self.loan)
    }

    pub(crate) fn extend(&self, routes: RouteRef, shard: u32) -> Result<(), Rejection> {
        let gate = self.gate()?;
        if self.is_exempt {
            return Err(Rejection::MISUSE);
        }
        // The first shard stays writable while it is frozen: its cutover waits for this permit.
        let is_first = self.shard.is_some_and(|first| first.get() - 1 == shard);
        if is_first || routes.gate(shard)?.untyped() == gate {
            return Ok(());
        }
        Err(RouteDenial::Away.into())
    }

    pub(crate) fn precommit(&mut self) -> Result<(), Rejection> {
        let view = self.view();
        self.loan().precommit(&view)
    }

    pub(crate) fn lend(&mut self, needs_lease: bool) -> Result<Borrower, Rejection> {
        self.gate()?;
        if needs_lease && self.is_exempt {
            return Err(self.loan().reject_client_write());
        }
        let view = self.view();
        let loan = self.loan();
        loan.open();
        loan.lend(view)
    }

    pub(crate) fn bind(&mut self) -> Result<(), Rejection> {
        let bound = match self.bound_loan {
            None => binding::bind(self.view(), self.is_exempt, &mut self.loan),
            Some(_) => Err(Rejection::misuse("cannot bind the permit: it is already bound")),
        };
        // If the host ignores an error, its writes borrow the permit of another request.
        self.bound_loan = Some(bound.map_err(|rejection| self.loan().fail(rejection))?);
        self.is_plain = false;
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn record(&mut self, written: Written) {
        self.written = self.written.max(written);
    }

    /// The fast path. Returns whether it has ended the permit as `Held`.
    #[inline(always)]
    pub(crate) fn finish_plain(&mut self, has_offset: bool) -> bool {
        if !self.is_plain {
            return false;
        }
        let Some(gate) = self.permit.gate() else { return false };
        if gate.is_group() && !(has_offset && gate.record_async(self.permit.epoch())) {
            return false;
        }
        self.permit.try_finish()
    }

    /// Ends the permit, unless its write must wait for replicas.
    pub(crate) fn try_finish(&mut self) -> Ending {
        if self.is_plain && self.permit.gate().is_some_and(|gate| !gate.is_group()) {
            return Ending::Decided(mem::take(&mut self.permit).finish());
        }
        match self.awaited_offset() {
            Ok(Some(offset)) => Ending::Awaits(offset),
            // A batch of a migration has no `permit`, so it is never `Held` without an offset.
            Ok(None) => Ending::Decided(self.take().permit.finish()),
            Err(_) => {
                self.leave();
                Ending::Decided(Verdict::Uncertain)
            }
        }
    }

    /// Returns the offset that the replicas must confirm, if any. Fails if the write must not be
    /// acknowledged.
    fn awaited_offset(&mut self) -> Result<Option<u64>, Rejection> {
        let gate = self.gate()?;
        if self.bound_loan.as_ref().is_some_and(|loan| !binding::is_bound_here(gate, loan)) {
            return Err(Rejection::misuse(
                "cannot acknowledge the write: its permit is bound to another thread",
            ));
        }
        let borrowed = self.loan().written()?;
        if !gate.is_group() {
            return Ok(None);
        }
        if self.is_exempt {
            return Err(Rejection::MISUSE);
        }
        if self.written == Written::Unknown || borrowed == Written::Unknown {
            return Err(Rejection::misuse(
                "cannot acknowledge the write: in a replica group, the owner of a permit and each \
                 borrower must record an offset, or that they have written nothing",
            ));
        }
        if let Written::UpTo(offset) = self.written.max(borrowed) {
            let is_async = self.permit.gate().is_some() && gate.record_async(self.permit.epoch());
            return Ok(if is_async { None } else { Some(offset) });
        }
        if self.bound_loan.is_none() && binding::has_ever_bound(gate) {
            return Err(Rejection::misuse(
                "cannot acknowledge the request: its writes may have borrowed another permit; on \
                 a thread that binds permits, bind this one too",
            ));
        }
        Ok(None)
    }

    /// Ends the permit after [`Ending::Awaits`].
    pub(crate) fn wait(self, offset: u64, timeout: Duration) -> Verdict {
        #[cfg(feature = "cluster")]
        if let Some(copy) = self.copy {
            return copy.finish_at(offset, timeout);
        }
        GroupPermit::from_untyped(self.permit).finish_at(offset, timeout)
    }

    /// Like [`Owner::wait`], without blocking.
    pub(crate) fn submit(self, offset: u64, timeout: Duration, done: WriteCallback) {
        #[cfg(feature = "cluster")]
        if let Some(copy) = self.copy {
            return copy.finish_at_async(offset, timeout, done);
        }
        GroupPermit::from_untyped(self.permit).finish_at_async(offset, timeout, done);
    }

    pub(crate) fn storage_failed(&mut self) {
        if let Ok(gate) = self.gate() {
            gate.count_storage_failure();
        }
        self.leave();
    }

    pub(crate) fn leave(&mut self) {
        drop(self.take());
    }

    /// Moves the permit out of the host's memory, and ends its binding and its borrows.
    pub(crate) fn take(&mut self) -> Owner {
        self.loan().close();
        self.bound_loan = None;
        mem::replace(self, Owner { epoch: self.epoch, ..Owner::default() })
    }
}
