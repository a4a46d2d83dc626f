//! The permits that are bound to this thread.
//!
//! The table never points to a permit, so the host may move a bound permit, and a permit that ends
//! on the wrong thread leaves nothing dangling. An entry is reused, so only a thread's first
//! binding of a gate allocates.

use std::cell::RefCell;
use std::sync::Arc;

use tenure::gate::{GateRef, PermitView};

use super::Rejection;
use super::loan::{Borrower, Loan};

/// The permit of one gate that this thread has bound last.
struct Binding {
    permit: PermitView,
    is_exempt: bool,
    /// The permit has the only other reference, for as long as it is bound.
    loan: Arc<Loan>,
}

thread_local! {
    static BINDINGS: RefCell<Vec<Binding>> = const { RefCell::new(Vec::new()) };
}

fn with_binding<R>(gate: GateRef, body: impl FnOnce(&mut Binding) -> R) -> Option<R> {
    let find = |bindings: &RefCell<Vec<Binding>>| {
        bindings.borrow_mut().iter_mut().find(|entry| entry.permit.gate() == Some(gate)).map(body)
    };
    BINDINGS.try_with(find).ok()?
}

/// Moves a permit's loan into the table, and returns its new place.
pub(super) fn bind(
    permit: PermitView,
    is_exempt: bool,
    loan: &mut Loan,
) -> Result<Arc<Loan>, Rejection> {
    let gate = permit.gate().ok_or(Rejection::CLOSED)?;
    if !has_ever_bound(gate) {
        let entry = Binding { permit, is_exempt, loan: Arc::default() };
        BINDINGS
            .try_with(|bindings| bindings.borrow_mut().push(entry))
            .map_err(|_| Rejection::misuse("cannot bind the permit: its thread is exiting"))?;
    }
    let bound = with_binding(gate, |entry| {
        *Arc::get_mut(&mut entry.loan)? = std::mem::take(loan);
        entry.loan.open();
        entry.permit = permit;
        entry.is_exempt = is_exempt;
        Some(entry.loan.clone())
    });
    bound.flatten().ok_or_else(|| {
        Rejection::misuse(
            "cannot bind the permit: this thread has already bound a permit of the gate; with \
             fibers or coroutines, borrow explicitly",
        )
    })
}

pub(super) fn has_ever_bound(gate: GateRef) -> bool {
    with_binding(gate, |_| ()).is_some()
}

pub(super) fn is_bound_here(gate: GateRef, loan: &Arc<Loan>) -> bool {
    with_binding(gate, |entry| Arc::ptr_eq(&entry.loan, loan)) == Some(true)
}

pub(crate) fn borrow_bound(gate: GateRef, needs_lease: bool) -> Result<Borrower, Rejection> {
    let borrow = |entry: &mut Binding| {
        if Arc::strong_count(&entry.loan) == 1 {
            return Err(Rejection::UNBOUND);
        }
        if needs_lease && entry.is_exempt {
            return Err(entry.loan.reject_client_write());
        }
        entry.loan.lend(entry.permit)
    };
    with_binding(gate, borrow).unwrap_or(Err(Rejection::UNBOUND))
}
