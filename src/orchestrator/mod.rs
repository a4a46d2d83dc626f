//! The maintenance scheduler. Start with [`Orchestrator`].
//!
//! The *planner* decides which runs to start, and on which nodes. It works on a cached copy of the
//! ledger's schedules, has no threads and does no I/O. The runtime executes its decisions.

#[doc(hidden)]
pub mod planner;
mod runtime;

pub use runtime::*;
