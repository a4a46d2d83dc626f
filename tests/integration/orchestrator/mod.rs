//! The maintenance scheduler, in virtual time.

mod claims;
mod clock_skew;
mod fault_injection;
mod features;
mod lost_runs;
mod placement;
mod scheduling;
mod waiting;
mod workers;
