//! The replicated state machine, driven directly with log entries.

mod budget;
mod encoding;
mod harness;
mod invariants;
mod issued_leases;
mod model;
mod model_check;
mod revocation;
