//! The permits that are bound to this thread.
//!
//! The table never points to a permit, so the host may move a bound permit, and a permit that ends
//! on the wrong thread leaves nothing dangling. The table allocates only to grow.

use std::cell::RefCell;
use std::sync::Arc;

use tenure::gate::{GateRef, PermitView};

use super::Rejection;
use super::loan::{Borrower, Loan};

/// The permit of one gate that this thread has bound last.
struct Binding {
    permit: PermitView,
    is_exempt: bool,
    /// The binding lasts while the loan has its owner.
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

pub(super) fn bind(permit: PermitView, is_exempt: bool, loan: Arc<Loan>) -> Result<(), Rejection> {
    let insert = |bindings: &RefCell<Vec<Binding>>| {
        let mut bindings = bindings.borrow_mut();
        bindings.retain(|entry| entry.loan.has_owner());
        if bindings.iter().any(|entry| entry.permit.gate() == permit.gate()) {
            return false;
        }
        bindings.push(Binding { permit, is_exempt, loan });
        true
    };
    match BINDINGS.try_with(insert) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Rejection::misuse(
            "cannot bind the permit: this thread has already bound a permit of the gate; with \
             fibers or coroutines, borrow explicitly",
        )),
        Err(_) => Err(Rejection::misuse("cannot bind the permit: its thread is exiting")),
    }
}

pub(super) fn is_bound_here(gate: GateRef, loan: &Arc<Loan>) -> bool {
    with_binding(gate, |entry| Arc::ptr_eq(&entry.loan, loan)) == Some(true)
}

pub(crate) fn borrow_bound(gate: GateRef, needs_lease: bool) -> Result<Borrower, Rejection> {
    let borrow = |entry: &mut Binding| {
        if !entry.loan.has_owner() {
            return Err(Rejection::UNBOUND);
        }
        if needs_lease && entry.is_exempt {
            return Err(entry.loan.progress.reject_client_write());
        }
        entry.loan.lend(entry.permit)
    };
    with_binding(gate, borrow).unwrap_or(Err(Rejection::UNBOUND))
}
