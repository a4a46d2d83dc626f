//! The owner of a permit, which alone gets a verdict.

use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;

use tenure::gate::{
    GateRef, LogAccess, Permit, PermitView, RouteDenial, RouteRef, Verdict, WriteClass,
};
#[cfg(feature = "cluster")]
use tenure::replication::CopyPermit;

use super::loan::{Borrower, Loan, Progress};
use super::{Admission, Rejection, binding, pool};

/// The contents of a `tenure_permit`. Zeroed memory is a permit that has ended.
#[derive(Default)]
#[repr(C)]
pub struct Owner {
    epoch: u64,
    admission: Admission,
    /// Whether the verdict depends only on the gate's permit, which allows the fast path.
    is_plain: bool,
    /// Whether the write class needs no lease.
    is_exempt: bool,
    /// The shard for which the permit was issued, counted from 1.
    shard: Option<NonZeroU32>,
    is_bound: bool,
    /// Unused once there is a loan.
    progress: Progress,
    /// Set by the first borrow or binding.
    loan: Option<Arc<Loan>>,
}

/// The result of [`Owner::try_finish`].
pub(crate) enum Ending {
    Decided(Verdict),
    /// The permit has not ended, because the replicas must first confirm this access.
    Awaits(LogAccess),
}

impl Owner {
    /// Gives a new owner its permit.
    #[inline(always)]
    pub(crate) fn admit(&mut self, permit: Permit) {
        debug_assert!(self.admission.permit.gate().is_none());
        self.epoch = permit.epoch();
        mem::forget(mem::replace(&mut self.admission.permit, permit));
        self.is_plain = true;
    }

    pub(crate) fn enter(&mut self, gate: GateRef, class: WriteClass) -> Result<(), Rejection> {
        let reject =
            |reason| if gate.is_foreign() { Rejection::MISUSE } else { Rejection::from(reason) };
        self.admit(gate.enter_class(class).map_err(reject)?);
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
        let epoch = copy.epoch();
        let admission = Admission { copy: Some(Box::new(copy)), ..Admission::default() };
        Owner { epoch, admission, ..Owner::default() }
    }

    pub(crate) fn view(&self) -> PermitView {
        self.admission.view()
    }

    fn gate(&self) -> Result<GateRef, Rejection> {
        self.view().gate().ok_or(Rejection::CLOSED)
    }

    /// Returns the loan, on which the verdict depends from now on.
    fn loan(&mut self) -> &Arc<Loan> {
        self.is_plain = false;
        self.loan.get_or_insert_with(|| pool::share(|| Loan::new(mem::take(&mut self.progress))))
    }

    fn progress(&self) -> &Progress {
        self.loan.as_ref().map_or(&self.progress, |loan| &loan.progress)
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
        self.progress().precommit(&self.view()).inspect_err(|_| self.is_plain = false)
    }

    pub(crate) fn lend(&mut self, needs_lease: bool) -> Result<Borrower, Rejection> {
        self.gate()?;
        if needs_lease && self.is_exempt {
            return Err(self.progress().reject_client_write());
        }
        let view = self.view();
        self.loan().lend(view)
    }

    pub(crate) fn bind(&mut self) -> Result<(), Rejection> {
        self.gate()?;
        let bound = if mem::replace(&mut self.is_bound, true) {
            Err(Rejection::misuse("cannot bind the permit: it is already bound"))
        } else {
            binding::bind(self.view(), self.is_exempt, self.loan().clone())
        };
        // If the host ignores an error, its writes borrow the permit of another request.
        bound.map_err(|rejection| self.progress().fail(rejection))
    }

    /// The fast path. Returns whether it has ended the permit as `Held`.
    #[inline(always)]
    pub(crate) fn finish_plain(&mut self, access: Option<LogAccess>) -> bool {
        if !self.is_plain {
            return false;
        }
        let permit = &mut self.admission.permit;
        let Some(gate) = permit.gate() else { return false };
        if gate.is_group()
            && !access.is_some_and(|access| gate.record_async(permit.epoch(), access))
        {
            return false;
        }
        permit.try_finish()
    }

    /// Ends the permit, unless its request must wait for replicas.
    pub(crate) fn try_finish(&mut self, access: Option<LogAccess>) -> Ending {
        match self.awaited(access) {
            Ok(Some(access)) => Ending::Awaits(access),
            Ok(None) => Ending::Decided(self.take().permit.finish()),
            Err(_) => {
                self.leave();
                Ending::Decided(Verdict::Uncertain)
            }
        }
    }

    /// Returns what the replicas must confirm, if anything. Fails if the request must not be
    /// acknowledged.
    fn awaited(&self, own: Option<LogAccess>) -> Result<Option<LogAccess>, Rejection> {
        let gate = self.gate()?;
        if let Some(loan) = &self.loan {
            if loan.is_borrowed() {
                return Err(Rejection::misuse(
                    "cannot acknowledge the write: its permit is still borrowed",
                ));
            }
            if self.is_bound && !binding::is_bound_here(gate, loan) {
                return Err(Rejection::misuse(
                    "cannot acknowledge the write: its permit is not bound to this thread",
                ));
            }
            if loan.has_unknown_write() {
                return Err(Rejection::CLOSED);
            }
        }
        self.progress().check()?;
        if !gate.is_group() {
            return Ok(None);
        }
        if self.is_exempt {
            return Err(Rejection::MISUSE);
        }
        let Some(mut access) = own else {
            return Err(Rejection::misuse(
                "cannot acknowledge the request: in a replica group, a verdict needs the end of \
                 the log; call finish_at or finish_observed",
            ));
        };
        if let Some(loan) = &self.loan {
            access = loan.add_to(access);
        }
        // A batch of a migration has no such permit, and waits in either mode.
        let permit = &self.admission.permit;
        let is_async = permit.gate().is_some() && gate.record_async(permit.epoch(), access);
        Ok(if is_async { None } else { Some(access) })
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

    /// Ends the permit and its binding. Returns its admission, unless an open borrow keeps that.
    pub(crate) fn take(&mut self) -> Admission {
        let mut ended = mem::replace(self, Owner { epoch: self.epoch, ..Owner::default() });
        if let Some(loan) = ended.loan {
            loan.end_owner(&mut ended.admission);
        }
        ended.admission
    }
}
