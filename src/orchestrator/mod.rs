//! Scheduling logic: calendars, and the planner, which works on a cached copy of the ledger's
//! schedules. This module has no threads and does no I/O.
//!
//! A *calendar* computes a schedule's fire times. The *planner* decides which runs to start, and on
//! which nodes.

mod backlog;
pub mod calendar;
pub mod dag;
pub mod misfire;
pub mod parse;
pub mod place;
pub mod planner;
mod proposals;
pub mod themis;
