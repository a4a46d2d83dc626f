//! The maintenance scheduler, in virtual time.

mod claims;
mod clock_skew;
mod deployments;
mod failures;
mod fault_injection;
mod features;
mod fleet;
mod health;
mod limits;
mod lost_runs;
mod obstacles;
mod placement;
mod progress;
mod records;
mod scheduling;
mod waiting;
mod workers;
