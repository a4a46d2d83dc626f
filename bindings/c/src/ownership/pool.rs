//! Each thread's pool of loans, which allocates only to grow.
//!
//! A loan is free when the pool has its only reference. Any thread can therefore free it without a
//! lock, and it outlives the pool's thread if it must.

use std::cell::RefCell;
use std::sync::Arc;

use super::loan::Loan;

const INITIAL_LOANS: usize = 4;

struct Pool {
    loans: Vec<Arc<Loan>>,
    /// The loan that was used last. In most servers, it or the next one is free.
    cursor: usize,
}

thread_local! {
    static POOL: RefCell<Pool> = const { RefCell::new(Pool { loans: Vec::new(), cursor: 0 }) };
}

impl Pool {
    fn store(&mut self, loan: Loan) -> Arc<Loan> {
        loop {
            let size = self.loans.len();
            for index in (self.cursor..size).chain(0..self.cursor) {
                if let Some(free) = Arc::get_mut(&mut self.loans[index]) {
                    *free = loan;
                    self.cursor = index;
                    return self.loans[index].clone();
                }
            }
            self.loans.resize_with(INITIAL_LOANS.max(2 * size), Arc::default);
            self.cursor = size;
        }
    }
}

/// Returns a shared reference to the loan that `create` returns.
pub(super) fn share(mut create: impl FnMut() -> Loan) -> Arc<Loan> {
    // A thread that is exiting has no pool.
    POOL.try_with(|pool| pool.borrow_mut().store(create())).unwrap_or_else(|_| Arc::new(create()))
}
