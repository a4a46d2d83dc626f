//! Checks that no step of the ledger exceeds its budget, whatever clients have stored.
//!
//! A *step* is the work that a member does without yielding its thread: it admits a request,
//! applies a log entry or answers a query. The compiler instruments every basic block of this
//! program and its dependencies (see `scripts/cost.sh`). A count therefore misses no loop, and does
//! not depend on the speed of the machine. It omits the C library's comparisons of long strings.
//!
//! The program compiles `base` and `ledger` itself. They depend on no other layer, so an optimized
//! build takes a fraction of the time that the whole core would.
//!
//! Usage: tenure-cost [PART OF A CASE'S NAME]

#[allow(dead_code, unused_imports, unused_macros)]
#[path = "../../../src/base/mod.rs"]
mod base;
mod cases;
mod counter;
#[allow(dead_code, unused_imports)]
#[path = "../../../src/ledger/mod.rs"]
mod ledger;
mod load;
mod member;

use std::process::ExitCode;

use member::Member;

fn main() -> ExitCode {
    assert!(counter::is_instrumented(), "build this program with scripts/cost.sh");
    let filter = std::env::args().nth(1).unwrap_or_default();
    let mut status = ExitCode::SUCCESS;
    for (name, case) in cases::all().filter(|(name, _)| name.contains(&filter)) {
        let mut member = Member::new();
        case(&mut member);
        if !member.report(name) {
            status = ExitCode::FAILURE;
        }
    }
    status
}
