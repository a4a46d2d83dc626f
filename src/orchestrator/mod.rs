//! Scheduling logic: the planner, which works on a cached copy of the ledger's schedules. This
//! module has no threads and does no I/O.
//!
//! The *planner* decides which runs to start, and on which nodes.

mod backlog;
pub mod dag;
pub mod misfire;
pub mod parse;
pub mod place;
pub mod planner;
mod proposals;
pub mod themis;
